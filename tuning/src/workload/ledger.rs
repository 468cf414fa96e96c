//! What producers and readers observed, in a form that many threads and hosts can contribute to.
//!
//! A *stream* is the records of one producer in one partition, numbered from 0. Clients summarize what was acknowledged and
//! read as spans of consecutive numbers. Memory therefore grows with rebalances and faults, and not with the number of
//! records. A key belongs to one partition, so an ordered stream has ordered keys.
//!
//! Invariants:
//! 1. Within a span, numbers are consecutive and offsets increase.
//! 2. A reader has read every offset that one of its spans covers. Two spans whose offsets overlap
//!    are therefore a redelivery, and must agree.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The records of one producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stream {
    /// The index of the partition.
    pub partition: i32,
    /// The index of the producer.
    pub producer: u32,
}

/// One record of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The number of earlier records in the stream.
    pub number: u64,
    /// The offset in the partition.
    pub offset: i64,
}

/// Consecutive records of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub(super) stream: Stream,
    pub(super) first: Mark,
    pub(super) last: Mark,
}

impl Span {
    pub(super) fn numbers(&self) -> Range<u64> {
        // A corrupt record can have any number.
        self.first.number..self.last.number.saturating_add(1)
    }

    /// Whether the offsets are consecutive too, so that the offset of each record is known.
    pub(super) fn is_exact(&self) -> bool {
        self.last.offset.abs_diff(self.first.offset) == self.last.number - self.first.number
    }
}

/// Who read a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reader {
    /// The consumer group with this index.
    Group(usize),
    /// One pass over the whole log. It must find every record that was acknowledged, or that a group has read.
    Audit,
}

/// One observation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// The producer has sent this many records of the stream.
    Sent(Stream, u64),
    /// The records were acknowledged. The offsets of the span have no meaning.
    Acknowledged(Span),
    /// The acknowledgments named these offsets.
    Placed(Span),
    /// The records were read intact.
    Read(Reader, Span),
    /// The reader passed over these offsets of a partition. Members on other threads may have read them.
    Skipped(Reader, i32, Range<i64>),
    /// The reader received this offset of a partition after it had skipped it.
    Late(Reader, i32, i64),
    /// The record at this offset of a partition has a wrong value, key or partition.
    Corrupt(Reader, i32, i64),
}

/// Observations in any order. The concatenation of two ledgers is a ledger.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The observations.
    pub entries: Vec<Entry>,
}

/// The span of each stream that is still growing.
#[derive(Debug, Default)]
struct OpenSpans(BTreeMap<Stream, Span>);

impl OpenSpans {
    /// Adds a record, and returns the span that it ends. With `is_exact`, a gap in the offsets also ends a span.
    #[inline]
    fn extend(&mut self, stream: Stream, mark: Mark, is_exact: bool) -> Option<Span> {
        if let Some(span) = self.0.get_mut(&stream)
            && span.last.number.checked_add(1) == Some(mark.number)
            && (!is_exact || span.last.offset + 1 == mark.offset)
        {
            span.last = mark;
            return None;
        }
        let span = Span {
            stream,
            first: mark,
            last: mark,
        };
        self.0.insert(stream, span)
    }

    fn close(&mut self) -> impl Iterator<Item = Span> {
        std::mem::take(&mut self.0).into_values()
    }
}

/// Summarizes the acknowledgments of a producer. The ledger is complete after [`AckRecorder::flush`].
#[derive(Debug, Default)]
pub struct AckRecorder {
    acknowledged: OpenSpans,
    placed: OpenSpans,
}

impl AckRecorder {
    /// Adds an acknowledged record.
    #[inline]
    pub fn acknowledge(&mut self, stream: Stream, number: u64, ledger: &mut Ledger) {
        let mark = Mark { number, offset: 0 };
        let ended = self.acknowledged.extend(stream, mark, false);
        ledger.entries.extend(ended.map(Entry::Acknowledged));
    }

    /// Adds the offset at which an acknowledged record must be found. This costs an entry for each batch.
    pub fn place(&mut self, stream: Stream, mark: Mark, ledger: &mut Ledger) {
        let ended = self.placed.extend(stream, mark, true);
        ledger.entries.extend(ended.map(Entry::Placed));
    }

    /// Writes the open spans to `ledger`.
    pub fn flush(&mut self, ledger: &mut Ledger) {
        let entries = &mut ledger.entries;
        entries.extend(self.acknowledged.close().map(Entry::Acknowledged));
        entries.extend(self.placed.close().map(Entry::Placed));
    }
}

/// The progress of a reader in one partition.
#[derive(Debug, Default)]
struct Cursor {
    /// The offset after the latest record.
    next: i64,
    /// The highest value of `next`.
    end: i64,
    /// In ascending order.
    skipped: Vec<Range<i64>>,
}

impl Cursor {
    fn has_skipped(&self, offset: i64) -> bool {
        let index = self.skipped.partition_point(|gap| gap.end <= offset);
        self.skipped
            .get(index)
            .is_some_and(|gap| gap.contains(&offset))
    }
}

/// Summarizes what a reader receives on one thread. The ledger is complete after [`ReadRecorder::flush`].
#[derive(Debug)]
pub struct ReadRecorder {
    reader: Reader,
    is_exact: bool,
    open: OpenSpans,
    cursors: BTreeMap<i32, Cursor>,
}

impl ReadRecorder {
    /// With `is_exact`, the ledger has the offset of every record, which costs an entry for each batch.
    pub fn new(reader: Reader, is_exact: bool) -> Self {
        Self {
            reader,
            is_exact,
            open: OpenSpans::default(),
            cursors: BTreeMap::new(),
        }
    }

    /// Adds an intact record.
    #[inline]
    pub fn read(&mut self, stream: Stream, mark: Mark, ledger: &mut Ledger) {
        self.advance(stream.partition, mark.offset, ledger);
        if let Some(ended) = self.open.extend(stream, mark, self.is_exact) {
            ledger.entries.push(Entry::Read(self.reader, ended));
        }
    }

    /// Adds a record that matches no published one.
    pub fn read_corrupt(&mut self, partition: i32, offset: i64, ledger: &mut Ledger) {
        self.advance(partition, offset, ledger);
        let entry = Entry::Corrupt(self.reader, partition, offset);
        ledger.entries.push(entry);
    }

    /// Writes the open spans to `ledger`.
    pub fn flush(&mut self, ledger: &mut Ledger) {
        let spans = self.open.close();
        let entries = spans.map(|span| Entry::Read(self.reader, span));
        ledger.entries.extend(entries);
    }

    /// The offset after the highest one that was read, for each partition.
    pub fn ends(&self) -> impl Iterator<Item = (i32, i64)> {
        let cursors = self.cursors.iter();
        cursors.map(|(partition, cursor)| (*partition, cursor.end))
    }

    #[inline]
    fn advance(&mut self, partition: i32, offset: i64, ledger: &mut Ledger) {
        let reader = self.reader;
        let entries = &mut ledger.entries;
        let cursor = self.cursors.entry(partition).or_default();
        // After a rebalance, retention or compaction, invariant 2 requires new spans.
        if offset != cursor.next {
            let open = &mut self.open.0;
            let ended = open.extract_if(.., |stream, _| stream.partition == partition);
            entries.extend(ended.map(|(_, span)| Entry::Read(reader, span)));
        }
        if offset > cursor.end {
            cursor.skipped.push(cursor.end..offset);
            entries.push(Entry::Skipped(reader, partition, cursor.end..offset));
        } else if offset < cursor.end && cursor.has_skipped(offset) {
            entries.push(Entry::Late(reader, partition, offset));
        }
        cursor.next = offset.saturating_add(1);
        cursor.end = cursor.end.max(cursor.next);
    }
}

//! Judges a [`Ledger`]: a reader must receive every acknowledged record, in order and unmodified.
//!
//! Redelivery at the same offset is allowed, because a group resumes from its last commit after a consumer or coordinator
//! failure. The same record at two offsets is a fault, because it was stored twice.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::Serialize;

use super::ledger::{Entry, Ledger, Mark, Reader, Span, Stream};

/// Returns the key of the record with this number, in a topic that is compacted.
pub type KeyOf = fn(Stream, u64) -> u64;

/// A comparison of what one reader received with what was published.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DeliveryResult {
    /// Distinct records read.
    pub records: u64,
    /// Records read again at the same offset.
    pub redelivered: u64,
    /// Records that retention or compaction removed before they were read.
    pub expired: u64,
    /// Other records that the reader should have received, and did not.
    pub unread: u64,
    /// Records that appeared again at a different offset.
    pub duplicates: u64,
    /// Places where a record was stored or delivered after a later one of its producer and partition.
    pub out_of_order: u64,
    /// Records that do not match any published record.
    pub corrupt: u64,
    /// Places where acknowledgments and reads disagree about an offset, or where an audit found offsets without records.
    pub misplaced: u64,
    /// Where the first fault was found, other than an unread record.
    pub first_fault: Option<String>,
    /// The first records that were not read.
    pub first_unread: Option<String>,
}

/// A set of record numbers, as the start and the end of disjoint ranges.
#[derive(Debug, Default)]
struct Numbers(BTreeMap<u64, u64>);

impl Numbers {
    /// Returns how many of the numbers were present already.
    fn insert(&mut self, numbers: Range<u64>) -> u64 {
        let mut merged = numbers.clone();
        let mut present = 0;
        while let Some((&start, &end)) = self.0.range(..=numbers.end).next_back()
            && end >= numbers.start
        {
            self.0.remove(&start);
            present += end.min(numbers.end) - start.max(numbers.start);
            merged = merged.start.min(start)..merged.end.max(end);
        }
        self.0.insert(merged.start, merged.end);
        present
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    /// The parts of `numbers` that are not in the set.
    fn absent(&self, numbers: Range<u64>) -> Vec<Range<u64>> {
        let mut absent = Vec::new();
        let mut absent_end = numbers.end;
        let overlapping = self.0.range(..numbers.end).rev();
        for (&start, &end) in overlapping.take_while(|(_, end)| **end > numbers.start) {
            absent.push(end..absent_end);
            absent_end = start;
        }
        absent.push(numbers.start..absent_end);
        absent.retain(|range| !range.is_empty());
        absent.reverse();
        absent
    }
}

/// The entries of one stream that concern one reader.
#[derive(Debug, Default)]
struct History {
    sent: u64,
    expected: Numbers,
    read: Vec<Span>,
}

impl Ledger {
    /// Compares what `reader` received with what was published. With `key_of`, a record may be absent if the reader
    /// received a later one with its key.
    pub fn verify(&self, reader: Reader, key_of: Option<KeyOf>) -> DeliveryResult {
        let mut result = DeliveryResult::default();
        let mut streams: BTreeMap<Stream, History> = BTreeMap::new();
        let mut located = Vec::new();
        for entry in &self.entries {
            match *entry {
                Entry::Sent(stream, records) => {
                    let history = streams.entry(stream).or_default();
                    history.sent = history.sent.max(records);
                }
                Entry::Acknowledged(span) => {
                    let history = streams.entry(span.stream).or_default();
                    history.expected.insert(span.numbers());
                }
                Entry::Placed(span) => located.push(span),
                Entry::Read(by, span) if by == reader => {
                    streams.entry(span.stream).or_default().read.push(span);
                    located.push(span);
                }
                Entry::Read(_, span) if reader == Reader::Audit => {
                    let history = streams.entry(span.stream).or_default();
                    history.expected.insert(span.numbers());
                    located.push(span);
                }
                Entry::Skipped(Reader::Audit, partition, ref offsets)
                    if reader == Reader::Audit && key_of.is_none() =>
                {
                    result.misplaced += 1;
                    result.note(partition, &format!("no records at offsets {offsets:?}"));
                }
                Entry::Late(by, partition, offset) if by == reader => {
                    result.out_of_order += 1;
                    result.note(partition, &format!("offset {offset} was delivered late"));
                }
                Entry::Corrupt(by, partition, offset) if by == reader => {
                    result.corrupt += 1;
                    result.note(partition, &format!("offset {offset} is corrupt"));
                }
                Entry::Read(..) | Entry::Skipped(..) | Entry::Late(..) | Entry::Corrupt(..) => {}
            }
        }
        for (stream, mut history) in streams {
            let read = result.check_order(&mut history.read);
            result.check_sent(stream, history.sent, &read);
            result.check_delivery(stream, &history.expected, &read, key_of);
        }
        located.retain(Span::is_exact);
        result.check_offsets(&mut located);
        result
    }
}

impl DeliveryResult {
    /// Checks the spans of one stream, and returns the numbers that they contain.
    fn check_order(&mut self, spans: &mut [Span]) -> Numbers {
        let agree = |left: Mark, right: Mark| {
            left.offset.cmp(&right.offset) == left.number.cmp(&right.number)
        };
        spans.sort_unstable_by_key(|span| span.first.offset);
        let mut read = Numbers::default();
        let Some(mut furthest) = spans.first().copied() else {
            return read;
        };
        for span in spans {
            let numbers = span.numbers();
            let repeated = read.insert(numbers.clone());
            self.records += numbers.end - numbers.start - repeated;
            let fits = |mark| agree(mark, furthest.first) && agree(mark, furthest.last);
            if fits(span.first) && fits(span.last) {
                self.redelivered += repeated;
            } else if repeated > 0 {
                self.duplicates += repeated;
                self.note_span(span, "is a duplicate");
            } else {
                self.out_of_order += 1;
                self.note_span(span, "is out of order");
            }
            if span.last.offset > furthest.last.offset {
                furthest = *span;
            }
        }
        read
    }

    fn check_sent(&mut self, stream: Stream, sent: u64, read: &Numbers) {
        for numbers in read.ranges().filter(|numbers| numbers.end > sent) {
            let first = numbers.start.max(sent);
            self.corrupt += numbers.end - first;
            let producer = stream.producer;
            let fault = format!("record {first} of producer {producer} was never published");
            self.note(stream.partition, &fault);
        }
    }

    fn check_delivery(
        &mut self,
        stream: Stream,
        expected: &Numbers,
        read: &Numbers,
        key_of: Option<KeyOf>,
    ) {
        let mut latest = BTreeMap::new();
        if let Some(key_of) = key_of {
            let numbers = read.ranges().flatten();
            latest.extend(numbers.map(|number| (key_of(stream, number), number)));
        }
        for numbers in expected.ranges().flat_map(|numbers| read.absent(numbers)) {
            let superseded = key_of.map_or(0, |key_of| {
                let is_superseded = |number: &u64| {
                    let latest = latest.get(&key_of(stream, *number));
                    latest.is_some_and(|latest| latest > number)
                };
                numbers.clone().filter(is_superseded).count() as u64
            });
            let unread = numbers.end - numbers.start - superseded;
            self.expired += superseded;
            self.unread += unread;
            if unread > 0 && self.first_unread.is_none() {
                self.first_unread = Some(format!(
                    "partition {}: records {numbers:?} of producer {}",
                    stream.partition, stream.producer
                ));
            }
        }
    }

    /// Checks that exact spans give each offset one record, and each record one offset.
    fn check_offsets(&mut self, spans: &mut [Span]) {
        spans.sort_unstable_by_key(|span| (span.stream.partition, span.first.offset));
        let chunks = spans.chunk_by(|left, right| left.stream.partition == right.stream.partition);
        for partition in chunks {
            let fault = "shares its offset with another record";
            self.check_overlaps(partition, |mark| mark.offset.into(), fault);
        }
        spans.sort_unstable_by_key(|span| (span.stream, span.first.number));
        for stream in spans.chunk_by(|left, right| left.stream == right.stream) {
            let fault = "was also acknowledged or read at another offset";
            self.check_overlaps(stream, |mark| mark.number.into(), fault);
        }
    }

    /// Checks that exact spans agree where they overlap. They are sorted by the `position` of their first record.
    fn check_overlaps(&mut self, spans: &[Span], position: fn(Mark) -> i128, fault: &str) {
        let shift = |span: &Span| i128::from(span.first.offset) - i128::from(span.first.number);
        let Some(mut furthest) = spans.first() else {
            return;
        };
        for span in spans {
            let overlaps = position(span.first) <= position(furthest.last);
            if overlaps && (span.stream != furthest.stream || shift(span) != shift(furthest)) {
                self.misplaced += 1;
                self.note_span(span, fault);
            }
            if position(span.last) > position(furthest.last) {
                furthest = span;
            }
        }
    }

    fn note_span(&mut self, span: &Span, fault: &str) {
        let Mark { number, offset } = span.first;
        let producer = span.stream.producer;
        let fault = format!("record {number} of producer {producer} at offset {offset} {fault}");
        self.note(span.stream.partition, &fault);
    }

    fn note(&mut self, partition: i32, fault: &str) {
        self.first_fault
            .get_or_insert_with(|| format!("partition {partition}: {fault}"));
    }
}

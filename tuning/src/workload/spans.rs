//! Verifies delivery and order when producers and consumers run on different hosts.
//!
//! A *stream* is the records of one producer in one partition, numbered from 0. Producers summarize
//! what was acknowledged, and consumers what they read, as spans of consecutive numbers. Memory
//! therefore grows with rebalances and faults, and not with the number of records. A key belongs to
//! one partition, so an ordered stream has ordered keys.
//!
//! Invariants:
//! 1. Within a span, numbers are consecutive and offsets increase.
//! 2. A consumer has read every offset that one of its spans covers. Two spans whose offsets overlap
//!    are therefore a redelivery, and must agree.

use std::collections::BTreeMap;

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
    stream: Stream,
    first: Mark,
    last: Mark,
}

impl Span {
    fn records(&self) -> u64 {
        self.last.number.saturating_sub(self.first.number) + 1
    }
}

/// Builds the spans of one producer or consumer.
#[derive(Debug, Default)]
pub struct SpanRecorder {
    open: BTreeMap<Stream, Span>,
    next_offsets: BTreeMap<i32, i64>,
}

impl SpanRecorder {
    /// Adds an acknowledged record. A span that ends is appended to `closed`.
    #[inline]
    pub fn record_acknowledged(&mut self, stream: Stream, number: u64, closed: &mut Vec<Span>) {
        // The acknowledgment of a retry may have no offset, so only the numbers are compared.
        self.extend(stream, Mark { number, offset: 0 }, closed);
    }

    /// Adds a consumed record. Spans that end are appended to `closed`.
    #[inline]
    pub fn record_read(&mut self, stream: Stream, mark: Mark, closed: &mut Vec<Span>) {
        let expected = self.next_offsets.insert(stream.partition, mark.offset + 1);
        if expected != Some(mark.offset) {
            let ended = self
                .open
                .extract_if(.., |open, _| open.partition == stream.partition);
            closed.extend(ended.map(|(_, span)| span));
        }
        self.extend(stream, mark, closed);
    }

    /// Appends the remaining spans to `closed`.
    pub fn finish(self, closed: &mut Vec<Span>) {
        closed.extend(self.open.into_values());
    }

    #[inline]
    fn extend(&mut self, stream: Stream, mark: Mark, closed: &mut Vec<Span>) {
        match self.open.get_mut(&stream) {
            Some(span) if span.last.number.checked_add(1) == Some(mark.number) => span.last = mark,
            _ => closed.extend(self.open.insert(
                stream,
                Span {
                    stream,
                    first: mark,
                    last: mark,
                },
            )),
        }
    }
}

/// The comparison of the acknowledged records with the consumed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Acknowledged records that no consumer read.
    pub missing: u64,
    /// Places where a record follows a later one or a copy of itself, or where two reads disagree.
    pub out_of_order: u64,
    /// Where the first fault was found.
    pub first_fault: Option<String>,
}

impl Verification {
    /// Compares the spans of all producers with those of all consumers, in any order.
    pub fn of(acknowledged: &[Span], mut read: Vec<Span>) -> Self {
        let mut result = Self::default();
        read.sort_unstable_by_key(|span| (span.stream, span.first.offset));
        let mut streams = BTreeMap::new();
        for spans in read.chunk_by_mut(|left, right| left.stream == right.stream) {
            result.check_order(spans);
            spans.sort_unstable_by_key(|span| span.first.number);
            streams.insert(spans[0].stream, &*spans);
        }
        for span in acknowledged {
            result.check_delivery(span, streams.get(&span.stream).copied().unwrap_or_default());
        }
        result
    }

    /// `read` holds the spans of one stream, by offset.
    fn check_order(&mut self, read: &[Span]) {
        let agree = |left: Mark, right: Mark| {
            left.offset.cmp(&right.offset) == left.number.cmp(&right.number)
        };
        let mut furthest = read[0];
        for span in &read[1..] {
            let fits = |mark| agree(mark, furthest.first) && agree(mark, furthest.last);
            if !fits(span.first) || !fits(span.last) {
                self.out_of_order += 1;
                let Mark { number, offset } = span.first;
                self.note(
                    span.stream,
                    &format!("record {number} at offset {offset} is out of order"),
                );
            }
            if span.last.offset > furthest.last.offset {
                furthest = *span;
            }
        }
    }

    /// `read` holds the spans of the same stream, by number.
    fn check_delivery(&mut self, acknowledged: &Span, read: &[Span]) {
        let mut missing = acknowledged.records();
        let mut next = acknowledged.first.number;
        for span in read {
            let first = span.first.number.max(next);
            let last = span.last.number.min(acknowledged.last.number);
            if first <= last {
                missing -= last - first + 1;
                next = last + 1;
            }
        }
        self.acknowledged += acknowledged.records();
        self.missing += missing;
        if missing > 0 {
            self.note(acknowledged.stream, &format!("{missing} not read"));
        }
    }

    fn note(
        &mut self,
        Stream {
            partition,
            producer,
        }: Stream,
        fault: &str,
    ) {
        self.first_fault
            .get_or_insert_with(|| format!("partition {partition}, producer {producer}: {fault}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: Stream = Stream {
        partition: 3,
        producer: 7,
    };

    /// Two members read `log`. The first loses the partition at `revoked`, the second reads from
    /// `committed` to `returned`, and the first reads the rest.
    fn verify(
        acknowledged: &[u64],
        log: &[u64],
        [committed, revoked, returned]: [usize; 3],
    ) -> Verification {
        let mut sent = Vec::new();
        let mut read = Vec::new();
        let mut producer = SpanRecorder::default();
        for number in acknowledged {
            producer.record_acknowledged(STREAM, *number, &mut sent);
        }
        producer.finish(&mut sent);
        let first: Vec<usize> = (0..revoked).chain(returned..log.len()).collect();
        for offsets in [(committed..returned).collect(), first] {
            let mut member = SpanRecorder::default();
            for offset in offsets {
                let mark = Mark {
                    number: log[offset],
                    offset: offset as i64,
                };
                member.record_read(STREAM, mark, &mut read);
            }
            member.finish(&mut read);
        }
        Verification::of(&sent, read)
    }

    #[track_caller]
    fn assert_for_all_rebalances(
        acknowledged: &[u64],
        log: &[u64],
        missing: u64,
        is_ordered: bool,
    ) {
        for revoked in 0..=log.len() {
            for committed in 0..=revoked {
                for returned in committed..=log.len() {
                    let rebalances = [committed, revoked, returned];
                    let result = verify(acknowledged, log, rebalances);
                    assert_eq!(result.acknowledged, acknowledged.len() as u64);
                    assert_eq!(
                        (result.missing, result.out_of_order == 0),
                        (missing, is_ordered),
                        "{log:?} {rebalances:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn every_short_log_is_judged_correctly_across_rebalances() {
        // Record 2 was not acknowledged, so the log may or may not have it.
        let acknowledged = [0, 1, 3];
        for length in 0..=5 {
            for digits in 0..4_u64.pow(length) {
                let log: Vec<u64> = (0..length)
                    .map(|place| digits / 4_u64.pow(place) % 4)
                    .collect();
                let missing = acknowledged
                    .iter()
                    .filter(|number| !log.contains(number))
                    .count();
                let is_ordered = log.is_sorted_by(|left, right| left < right);
                assert_for_all_rebalances(&acknowledged, &log, missing as u64, is_ordered);
            }
        }
    }

    #[test]
    fn records_that_a_rebalance_skips_are_missing() {
        let log = [0, 1, 2, 3, 4];
        let result = verify(&log, &log, [3, 1, 5]);
        assert_eq!(
            result.first_fault.as_deref(),
            Some("partition 3, producer 7: 2 not read")
        );
    }

    #[test]
    fn interleaved_producers_need_one_span_each() {
        let mut member = SpanRecorder::default();
        let mut read = Vec::new();
        for offset in 0..100_000_u32 {
            let stream = Stream {
                producer: offset % 10,
                ..STREAM
            };
            let mark = Mark {
                number: (offset / 10).into(),
                offset: offset.into(),
            };
            member.record_read(stream, mark, &mut read);
        }
        member.finish(&mut read);
        assert_eq!(read.len(), 10);
    }

    #[test]
    fn one_loss_in_billions_is_found() {
        let mark = |number: u64| Mark {
            number,
            offset: number.cast_signed(),
        };
        let span = |first, last| Span {
            stream: STREAM,
            first: mark(first),
            last: mark(last),
        };
        let read = vec![span(3_000_000_001, 5_000_000_000), span(0, 2_999_999_999)];
        let result = Verification::of(&[span(0, 5_000_000_000)], read);
        assert_eq!((result.missing, result.out_of_order), (1, 0));
    }
}

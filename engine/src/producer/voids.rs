//! The *voids* of a partition: the offsets that have no message, because they have a transaction marker or an aborted record,
//! or because compaction has removed their record. A group that misses only voids has lost nothing.
//!
//! The deleted records cannot be examined, and a partition can have millions of voids, so they are kept as a summary of bounded size.
//! It is exact up to [`SPANS_MAX`] separate runs. Beyond that, neighboring runs are merged into a *span* with a count.
//!
//! Invariants:
//! 1. [`Voids::count`] never exceeds the true number, so a summary cannot hide a loss.
//! 2. Spans are ordered by their start. They may overlap, but no void is counted in two of them.

use alloc::vec::Vec;
use core::ops::Range;

use minicbor::{Decode, Encode};

use crate::encoding::bounded;
use crate::ids::Offset;

/// Maximum number of spans of a summary. Up to half of them describe deleted offsets.
pub(super) const SPANS_MAX: usize = 64;

/// Upper bound of the encoded size of a span, in bytes.
pub(super) const SPAN_BYTES_MAX: usize = 32;

/// A range of offsets, of which at least `count` are voids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Span {
    #[n(0)]
    start: Offset,
    #[n(1)]
    end: Offset,
    #[n(2)]
    count: u64,
    /// Retention deletes whole segments, so the last voids of a segment decide whether a group that had caught up has lost anything.
    #[n(3)]
    ends_segment: bool,
}

impl Span {
    fn len(self) -> u64 {
        self.end.get().saturating_sub(self.start.get())
    }

    /// The most by which the count of a part can be too low. It is zero if all offsets are voids.
    fn uncertainty(self) -> u64 {
        self.count.min(self.len().saturating_sub(self.count))
    }

    /// The part within `offsets`, unless all voids may lie outside of it.
    fn within(self, offsets: &Range<Offset>) -> Option<Self> {
        let mut part = Self {
            start: self.start.max(offsets.start),
            end: self.end.min(offsets.end),
            ..self
        };
        let outside = self.len() - part.len();
        part.count = self.count.min(self.len()).saturating_sub(outside);
        (part.count > 0).then_some(part)
    }

    fn merged(self, next: Self) -> Self {
        Self {
            start: self.start,
            end: self.end.max(next.end),
            count: self.count.saturating_add(next.count),
            ends_segment: self.ends_segment || next.ends_segment,
        }
    }
}

/// A summary of the voids of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Voids {
    #[cbor(n(0), decode_with = "bounded::<SPANS_MAX, _, _>")]
    spans: Vec<Span>,
    #[cbor(skip)]
    log_start: Offset,
}

impl Voids {
    /// Whether no void is known.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// A lower bound of the voids among `offsets`.
    pub fn count(&self, offsets: Range<Offset>) -> u64 {
        let parts = self.spans.iter().filter_map(|span| span.within(&offsets));
        let count = parts.map(|part| part.count).fold(0, u64::saturating_add);
        count.min(offsets.end.get().saturating_sub(offsets.start.get()))
    }

    /// An upper bound of the messages among `offsets`.
    pub fn messages(&self, offsets: Range<u64>) -> u64 {
        let voids = self.count(Offset(offsets.start)..Offset(offsets.end));
        offsets.end.saturating_sub(offsets.start) - voids
    }

    /// The number of consecutive voids that are known to precede `end`.
    pub(crate) fn run_before(&self, end: Offset) -> u64 {
        let offsets = Offset::ZERO..end;
        let parts = self.spans.iter().filter_map(|span| span.within(&offsets));
        let runs = parts.filter(|part| part.end == end && part.uncertainty() == 0);
        runs.map(Span::len).max().unwrap_or(0)
    }

    /// The summary of `offsets` alone.
    pub(crate) fn within(&self, offsets: Range<Offset>) -> Self {
        let parts = self.spans.iter().filter_map(|span| span.within(&offsets));
        Self {
            spans: parts.collect(),
            ..*self
        }
    }

    /// Adds `offsets`, which must all be voids that the summary does not have yet.
    pub(crate) fn add(&mut self, offsets: Range<Offset>) {
        self.add_some(offsets, 0);
    }

    /// Like [`Self::add`], except that `messages` of the offsets are not voids.
    pub(super) fn add_some(&mut self, offsets: Range<Offset>, messages: u64) {
        let length = offsets.end.get().saturating_sub(offsets.start.get());
        self.insert(Span {
            start: offsets.start,
            end: offsets.end,
            count: length.saturating_sub(messages),
            ends_segment: false,
        });
    }

    /// Adds the voids of `other`, which this summary must not have yet.
    pub(super) fn extend(&mut self, other: Self) {
        for span in other.spans {
            self.insert(span);
        }
    }

    /// Replaces what is known about `offsets` with what `other` knows about them.
    pub(crate) fn replace(&mut self, offsets: Range<Offset>, other: &Self) {
        if offsets.is_empty() {
            return;
        }
        let later = self.within(offsets.end..Offset(u64::MAX));
        *self = self.within(Offset::ZERO..offsets.start);
        self.extend(other.within(offsets));
        self.extend(later);
    }

    /// Records that a segment ends before `offset`.
    pub(crate) fn end_segment(&mut self, offset: Offset) {
        for span in &mut self.spans {
            span.ends_segment |= span.start < offset && offset <= span.end;
        }
    }

    /// Lets the oldest of the deleted offsets lose their detail first.
    pub(crate) fn set_log_start(&mut self, log_start: Offset) {
        self.log_start = log_start;
    }

    fn insert(&mut self, span: Span) {
        if span.count == 0 {
            return;
        }
        let index = self
            .spans
            .partition_point(|other| other.start <= span.start);
        self.spans.insert(index, span);
        // Adjacent runs merge without losing anything.
        for first in [Some(index), index.checked_sub(1)].into_iter().flatten() {
            if let Some([left, right]) = self.spans.get(first..first + 2)
                && left.merged(*right).uncertainty() == 0
            {
                self.merge(first);
            }
        }
        self.shrink_to(SPANS_MAX);
    }

    /// Merges spans until at most `spans_max` remain.
    pub(super) fn shrink_to(&mut self, spans_max: usize) {
        assert!(spans_max > 1, "a merge needs two spans");
        while self.spans.len() > spans_max {
            let is_deleted = |span: &&Span| span.end <= self.log_start;
            let deleted = self.spans.iter().take_while(is_deleted).count();
            let last = self.spans.len() - 1;
            let cost = |&first: &usize| {
                let merged = self.spans[first].merged(self.spans[first + 1]);
                // The next append may start a segment.
                let is_precious = merged.ends_segment || first + 1 == last;
                let uncertainty = merged.uncertainty();
                (is_precious && uncertainty > 0, uncertainty)
            };
            let cheapest = (deleted..last).min_by_key(cost);
            self.merge(cheapest.filter(|_| deleted <= spans_max / 2).unwrap_or(0));
        }
    }

    /// Merges the span at `first` with the next one.
    fn merge(&mut self, first: usize) {
        let next = self.spans.remove(first + 1);
        self.spans[first] = self.spans[first].merged(next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rng::Rng;

    fn range(start: u64, end: u64) -> Range<Offset> {
        Offset(start)..Offset(end)
    }

    #[test]
    fn count_is_exact_for_few_runs_and_never_too_high() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let length = if seed % 2 == 0 { 120 } else { 2_000 };
            let is_void = Vec::from_iter((0..length).map(|_| rng.between(0, 2) == 0));
            // The records of an aborted transaction are added after later markers.
            let mut voids = Voids::default();
            let mut late = Voids::default();
            for offset in (0..length).filter(|offset| is_void[*offset as usize]) {
                let summary = if offset % 3 == 0 {
                    &mut late
                } else {
                    &mut voids
                };
                summary.add(range(offset, offset + 1));
            }
            voids.set_log_start(Offset(rng.between(0, length)));
            voids.extend(late);
            let replaced = range(rng.between(0, length), rng.between(0, length));
            voids.replace(replaced, &voids.clone());
            assert!(voids.spans.len() <= SPANS_MAX);
            for _ in 0..50 {
                let start = rng.between(0, length);
                let end = rng.between(start, length);
                let part = &is_void[start as usize..end as usize];
                let actual = part.iter().filter(|is_void| **is_void).count() as u64;
                let count = voids.count(range(start, end));
                assert!(count <= actual, "seed {seed}: {count} of {actual}");
                assert!(length > 120 || count == actual, "seed {seed}");
            }
        }
    }

    #[test]
    fn last_marker_of_a_segment_stays_exact_among_many_transactions() {
        let mut voids = Voids::default();
        for marker in (1..20_000).step_by(2) {
            voids.add(range(marker, marker + 1));
            if marker % 2_000 == 1_999 {
                voids.end_segment(Offset(marker + 1));
            }
        }
        for end in (2_000..=20_000).step_by(2_000) {
            assert_eq!(voids.run_before(Offset(end)), 1, "{end}");
            assert_eq!(voids.messages(end - 1..end), 0, "{end}");
            assert_eq!(voids.messages(0..end), end / 2, "{end}");
        }
    }
}

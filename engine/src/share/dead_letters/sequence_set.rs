//! A bounded set of failure sequences.
//!
//! Invariant: the ranges neither overlap nor touch.

use alloc::collections::BTreeMap;

use minicbor::{Decode, Encode};

/// Maximum number of ranges, not counting the one that [`SequenceSet::fill_below`] adds.
pub(super) const RANGES_MAX: usize = 8_192;

/// Maps the start of each range to its exclusive end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(super) struct SequenceSet(#[n(0)] BTreeMap<u64, u64>);

impl SequenceSet {
    pub fn contains(&self, sequence: u64) -> bool {
        self.last_from(sequence)
            .is_some_and(|(_, end)| sequence < end)
    }

    /// Whether the set stays within its limit if `sequence` is added.
    pub fn has_capacity_for(&self, sequence: u64) -> bool {
        self.0.len() < RANGES_MAX
            || self
                .last_from(sequence.saturating_add(1))
                .is_some_and(|(_, end)| sequence <= end)
    }

    pub fn insert(&mut self, sequence: u64) {
        let mut start = sequence;
        let mut end = sequence.saturating_add(1);
        while let Some(other) = self.last_from(end).filter(|other| start <= other.1) {
            self.0.remove(&other.0);
            start = start.min(other.0);
            end = end.max(other.1);
        }
        self.0.insert(start, end);
    }

    /// Like [`Self::insert`], but forgets the lowest range to stay within the limit.
    pub fn insert_evicting(&mut self, sequence: u64) {
        if !self.has_capacity_for(sequence) {
            self.0.pop_first();
        }
        self.insert(sequence);
    }

    /// Frees capacity by adding all sequences below `floor`.
    pub fn fill_below(&mut self, floor: u64) {
        let end = self
            .last_from(floor)
            .map_or(floor, |(_, end)| end.max(floor));
        self.0 = self.0.split_off(&end);
        self.0.insert(0, end);
    }

    pub fn memory_bytes(&self) -> usize {
        // B-tree nodes are at least half full.
        self.0.len() * 2 * size_of::<(u64, u64)>()
    }

    /// The last range that starts at or before `sequence`.
    fn last_from(&self, sequence: u64) -> Option<(u64, u64)> {
        self.0
            .range(..=sequence)
            .next_back()
            .map(|(start, end)| (*start, *end))
    }
}

//! The latest settlements, which distinguish a repeated settlement from a stale one.

use alloc::collections::{BTreeMap, BTreeSet};

use super::entry::{SettledSet, SettlementKind};
use crate::share::{Holder, LeaseId};

/// The estimated memory of a settlement and its index entry, and of each range of its offsets.
const SETTLEMENT_BYTES: usize = 200;
const RANGE_BYTES: usize = 24;

/// The number of settlements that are kept regardless of the memory limit.
const SETTLEMENTS_MIN: usize = 16;

/// A lookup examines at most this many settlements of a holder.
const EXAMINED_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct RecentSettlements {
    pub by_sequence: BTreeMap<u64, SettledSet>,
    /// The lease, the first offset and the sequence number of each.
    by_holder: BTreeSet<(LeaseId, u64, u64)>,
    pub memory_bytes: usize,
}

impl RecentSettlements {
    /// How the holder has settled the message at `offset`.
    pub fn find(&self, Holder::Receipt(lease): Holder, offset: u64) -> Option<SettlementKind> {
        let keys = (lease, 0, 0)..=(lease, offset, u64::MAX);
        let candidates = self.by_holder.range(keys).rev().take(EXAMINED_MAX);
        let sequences = candidates.map(|(.., sequence)| sequence);
        let mut settled = sequences.map(|sequence| &self.by_sequence[sequence]);
        Some(settled.find(|set| set.offsets.contains(offset))?.kind)
    }

    /// Adds a settlement, and keeps the table at about the size of `settlements_max` that have one range each.
    pub(super) fn put(&mut self, sequence: u64, settled: SettledSet, settlements_max: usize) {
        self.remove(sequence);
        self.memory_bytes += memory_bytes(&settled);
        self.by_holder.insert(key_of(sequence, &settled));
        self.by_sequence.insert(sequence, settled);
        self.truncate(settlements_max * (SETTLEMENT_BYTES + RANGE_BYTES), 1);
    }

    /// Keeps the table a small part of the partition's memory, because an idle partition never frees it.
    /// No log entry is needed, since a repeated settlement changes nothing in either case.
    pub(super) fn shrink(&mut self, memory_bytes_max: usize) {
        self.truncate(memory_bytes_max / 64, SETTLEMENTS_MIN);
    }

    fn truncate(&mut self, bytes_max: usize, len_min: usize) {
        while self.memory_bytes > bytes_max
            && self.by_sequence.len() > len_min
            && let Some((&oldest, _)) = self.by_sequence.first_key_value()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, sequence: u64) {
        if let Some(settled) = self.by_sequence.remove(&sequence) {
            self.memory_bytes -= memory_bytes(&settled);
            self.by_holder.remove(&key_of(sequence, &settled));
        }
    }
}

fn memory_bytes(settled: &SettledSet) -> usize {
    SETTLEMENT_BYTES + settled.offsets.ranges().len() * RANGE_BYTES
}

fn key_of(sequence: u64, settled: &SettledSet) -> (LeaseId, u64, u64) {
    let first = settled.offsets.iter().next().unwrap_or(0);
    (settled.lease, first, sequence)
}

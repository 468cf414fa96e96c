//! The latest settlements, which distinguish a repeated settlement from a stale one.

use alloc::collections::{BTreeMap, BTreeSet};

use super::entry::{SettledSet, SettlementKind};
use crate::share::Holder;

/// The estimated memory of a settlement and its index entry, and of each range of its offsets.
const SETTLEMENT_BYTES: usize = 200;
const RANGE_BYTES: usize = 24;

/// The number of settlements that are kept regardless of the memory limit.
const SETTLEMENTS_MIN: usize = 16;

/// A lookup examines at most this many settlements of a holder.
const EXAMINED_MAX: usize = 256;

/// Whether the holder is a session, its id, the first offset and the sequence number.
type IndexKey = (bool, u64, u64, u64);

#[derive(Debug, Default)]
pub struct RecentSettlements {
    pub by_sequence: BTreeMap<u64, SettledSet>,
    by_holder: BTreeSet<IndexKey>,
    pub memory_bytes: usize,
}

impl RecentSettlements {
    /// How `holder` has last settled the message at `offset`.
    pub fn find(&self, holder: Holder, offset: u64) -> Option<SettlementKind> {
        let keys = index_key(holder, 0, 0)..=index_key(holder, offset, u64::MAX);
        let candidates = self.by_holder.range(keys).rev().take(EXAMINED_MAX);
        let sequences = candidates.map(|(.., sequence)| sequence);
        let found =
            sequences.filter(|sequence| self.by_sequence[sequence].offsets.contains(offset));
        Some(self.by_sequence[found.max()?].kind)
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

fn key_of(sequence: u64, settled: &SettledSet) -> IndexKey {
    let holder = settled
        .session
        .map_or(Holder::Receipt(settled.lease), Holder::Session);
    index_key(holder, settled.offsets.iter().next().unwrap_or(0), sequence)
}

fn index_key(holder: Holder, offset: u64, sequence: u64) -> IndexKey {
    match holder {
        Holder::Receipt(lease) => (false, lease.0, offset, sequence),
        Holder::Session(session) => (true, session.0, offset, sequence),
    }
}

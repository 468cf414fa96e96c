//! The dead letters that wait for the outbox, and the rate at which they were produced.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Range;

use super::entry::CopyRef;

const RATE_WINDOW_S: u64 = 60;
const ENTRY_BYTES: usize = 72;

#[derive(Debug, Default)]
pub struct DeadLetters {
    /// The source offset and the copy of each, by sequence.
    pub pending: BTreeMap<u64, (u64, CopyRef)>,
    /// The source offset and the sequence of each.
    by_offset: BTreeSet<(u64, u64)>,
    pub copy_bytes: u64,
    /// The number of dead letters in each recent second.
    pub per_second: BTreeMap<u64, u32>,
}

impl DeadLetters {
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.len() * ENTRY_BYTES
    }

    /// The copies of the messages at these source offsets. Those of one message are oldest first.
    pub fn copies_of(&self, offsets: Range<u64>) -> impl DoubleEndedIterator<Item = CopyRef> {
        let entries = self.by_offset.range((offsets.start, 0)..(offsets.end, 0));
        entries.map(|(_, sequence)| self.pending[sequence].1)
    }

    pub fn put(&mut self, sequence: u64, offset: u64, copy: CopyRef) {
        self.copy_bytes += copy.bytes as u64;
        if let Some((old_offset, old)) = self.pending.insert(sequence, (offset, copy)) {
            self.copy_bytes -= old.bytes as u64;
            self.by_offset.remove(&(old_offset, sequence));
        }
        self.by_offset.insert((offset, sequence));
    }

    pub fn remove_through(&mut self, sequence: u64) {
        while let Some(first) = self.pending.first_entry()
            && *first.key() <= sequence
        {
            let (removed, (offset, copy)) = first.remove_entry();
            self.by_offset.remove(&(offset, removed));
            self.copy_bytes -= copy.bytes as u64;
        }
    }

    pub fn set_rate(&mut self, second: u64, count: u32) {
        self.per_second.insert(second, count);
        // The wall clock can step in either direction.
        self.per_second
            .retain(|counted_second, _| counted_second.abs_diff(second) < RATE_WINDOW_S);
    }

    pub fn in_last_minute(&self, now_ms: u64) -> u64 {
        let recent = self
            .per_second
            .iter()
            .filter(|rate| rate.0.abs_diff(now_ms / 1_000) < RATE_WINDOW_S);
        recent.map(|(_, count)| u64::from(*count)).sum()
    }
}

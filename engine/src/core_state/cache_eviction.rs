//! The eviction policy of the tail cache, which serves consumers that keep up with a log.
//!
//! Every batch enters a probation queue that all logs share and that has a sixteenth of the cache.
//! It then moves to the protected queue if its partition has consumers or a responsive follower
//! still needs it. Other batches are evicted, so their memory is reused while it is still in the
//! CPU cache. Keeping every batch would write each new one into cold memory (`docs/performance.md`,
//! "Three zones").
//!
//! Invariants:
//! 1. The oldest batches of a log are evicted first, so its cached range has no gaps.
//! 2. A queue stays within its share of the cache. It may count batches that are already evicted.

use alloc::collections::VecDeque;

use super::CoreState;
use crate::ids::{Offset, PartitionId};

/// The probation queue's size is the cache size divided by this value.
const PROBATION_DIVISOR: usize = 16;

/// A partition counts as having consumers for this long after a read, in milliseconds.
const READER_IDLE_TIMEOUT_MS: u64 = 60_000;

/// The cached batches of all partitions, in arrival order.
#[derive(Debug, Default)]
pub(super) struct EvictionQueues {
    probation: Queue,
    protected: Queue,
    /// Total size of all tail caches, in bytes.
    pub bytes: usize,
}

#[derive(Debug, Default)]
struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
}

/// Batches that were appended together.
#[derive(Clone, Copy, Debug)]
struct Entry {
    partition: PartitionId,
    end: Offset,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes;
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes;
        Some(entry)
    }

    fn pop_above(&mut self, bytes_max: usize) -> Option<Entry> {
        match self.bytes > bytes_max {
            true => self.pop(),
            false => None,
        }
    }

    fn remove_partition(&mut self, partition: PartitionId) {
        self.entries.retain(|entry| entry.partition != partition);
        self.bytes = self.entries.iter().map(|entry| entry.bytes).sum();
    }
}

impl CoreState {
    /// The size of the tail cache, in bytes.
    pub fn tail_cache_bytes(&self) -> usize {
        self.cache.bytes
    }

    /// Accounts for newly cached batches, and evicts to stay within the cache size and the memory
    /// budget.
    pub(super) fn track_cached(&mut self, partition: PartitionId, bytes: usize) {
        let Some(end) = self
            .replicas
            .get(&partition)
            .map(|replica| replica.log.end())
        else {
            return;
        };
        if bytes > 0 {
            self.cache.bytes += bytes;
            self.cache.probation.push(Entry {
                partition,
                end,
                bytes,
            });
        }
        let cache_bytes = self.settings.tail_cache_bytes;
        let probation_bytes = cache_bytes / PROBATION_DIVISOR;
        while let Some(entry) = self.cache.probation.pop_above(probation_bytes) {
            match self.is_needed(&entry) {
                true => self.cache.protected.push(entry),
                false => self.evict_cached(&entry),
            }
        }
        while let Some(entry) = self
            .cache
            .protected
            .pop_above(cache_bytes - probation_bytes)
        {
            self.evict_cached(&entry);
        }
        // Reserve the growth from the budget, or shrink the cache if the budget is exhausted.
        self.sync_cache_reservation();
    }

    /// Whether a consumer or follower is likely to read these batches.
    fn is_needed(&self, entry: &Entry) -> bool {
        let Some(replica) = self.replicas.get(&entry.partition) else {
            return false;
        };
        let has_readers = replica
            .last_read_at
            .is_some_and(|read_at| self.step_started_at.ms_since(read_at) < READER_IDLE_TIMEOUT_MS);
        let earliest = self.lease_window_start();
        let mut followers = replica
            .leader_state()
            .into_iter()
            .flat_map(|leader| &leader.followers);
        has_readers
            || followers.any(|follower| {
                follower.has_responded_since(earliest) && follower.match_offset() < Some(entry.end)
            })
    }

    fn evict_cached(&mut self, entry: &Entry) {
        if let Some(replica) = self.replicas.get_mut(&entry.partition) {
            self.cache.bytes -= replica.evict_tail(entry.end);
        }
    }

    /// Evicts the oldest entry. Returns `false` if the cache is empty.
    pub(super) fn evict_oldest_cached(&mut self) -> bool {
        let evicted = self.evict_oldest_entry();
        self.sync_cache_reservation();
        evicted
    }

    fn evict_oldest_entry(&mut self) -> bool {
        let cache = &mut self.cache;
        let oldest = cache.protected.pop().or_else(|| cache.probation.pop());
        if let Some(entry) = &oldest {
            self.evict_cached(entry);
        }
        oldest.is_some()
    }

    /// Drops the entries of a replica that is being removed.
    pub(super) fn untrack_cached_partition(&mut self, partition: PartitionId, bytes: usize) {
        self.cache.bytes -= bytes;
        self.cache.probation.remove_partition(partition);
        self.cache.protected.remove_partition(partition);
        self.sync_cache_reservation();
    }

    /// Adjusts the budget reservation to the cache size, evicting entries if it cannot grow.
    pub(super) fn sync_cache_reservation(&mut self) {
        loop {
            let (cached, reserved) = (self.cache.bytes, self.counters.tail_reserved_bytes);
            if cached <= reserved {
                self.budget.release(reserved - cached);
                self.counters.tail_reserved_bytes = cached;
                return;
            }
            if self.budget.reserve(cached - reserved).is_ok() {
                self.counters.tail_reserved_bytes = cached;
                return;
            }
            if !self.evict_oldest_entry() {
                return;
            }
        }
    }
}

//! The eviction policy of the tail cache, which serves consumers that keep up with a log.
//!
//! Every batch enters a probation queue that all logs share and that has a sixteenth of the cache.
//! It then moves to the protected queue if its partition has consumers or a responsive follower
//! still needs it. Other batches are evicted, so their memory is reused while it is still in the
//! CPU cache. Keeping every batch would write each new one into cold memory.
//!
//! Invariants:
//! 1. The oldest batches of a log are evicted first, so its cached range has no gaps.
//! 2. A queue stays within its share of the cache. It may count batches that are already evicted.

use alloc::collections::VecDeque;

use super::readahead::Readahead;
use super::retained::Retained;
use crate::context::{Context, Memory};
use crate::ids::{Offset, PartitionId};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::partition::Partitions;

/// The probation queue's size is the cache size divided by this value.
const PROBATION_DIVISOR: usize = 16;

/// A larger cache takes so much of a machine's memory that it must account for all that its batches keep allocated.
/// The probation queue stops growing at this size.
const SMALL_CACHE_BYTES_MAX: usize = 512 << 20;

/// Bounds the pause in which a queue grows.
const ENTRIES_MAX: usize = 1_000_000;

/// A longer queue keeps the entries of a closed replica until they expire, because a scan would stall the core.
const SCANNED_ENTRIES_MAX: usize = 1 << 16;

/// The memory of a core that can be reclaimed: tail caches, in arrival order, readahead and retained reads.
#[derive(Debug, Default)]
pub(super) struct Cache {
    probation: Queue,
    protected: Queue,
    pub readahead: Readahead,
    pub retained: Retained,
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
        if self.bytes > bytes_max || self.entries.len() > ENTRIES_MAX {
            self.pop()
        } else {
            None
        }
    }

    fn remove_partition(&mut self, partition: PartitionId) {
        if self.entries.len() > SCANNED_ENTRIES_MAX {
            return;
        }
        self.entries.retain(|entry| entry.partition != partition);
        self.bytes = self.entries.iter().map(|entry| entry.bytes).sum();
    }
}

impl Entry {
    fn evict(self, partitions: &mut Partitions, memory: &mut Memory) {
        // The replica is missing if it was closed.
        if let Some(replica) = partitions.get_mut(self.partition) {
            replica.store.evict_tail(self.end, memory);
        }
    }
}

impl Cache {
    /// Tracks newly cached batches, and evicts to stay within the cache size and the memory budget.
    pub fn insert(
        &mut self,
        partition: PartitionId,
        end: Offset,
        bytes: usize,
        partitions: &mut Partitions,
        cx: &mut Context,
    ) {
        self.probation.push(Entry {
            partition,
            end,
            bytes,
        });
        let cache_bytes = cx.env.settings.tail_cache_bytes;
        let probation_bytes = cache_bytes.min(SMALL_CACHE_BYTES_MAX) / PROBATION_DIVISOR;
        while let Some(mut entry) = self.probation.pop_above(probation_bytes) {
            let replica = partitions.get(entry.partition);
            if let Some(replica) = replica
                && replica.expects_reads(entry.end, cx.env)
            {
                if cache_bytes > SMALL_CACHE_BYTES_MAX {
                    entry.bytes += replica.tail_overhead_bytes(entry.end, entry.bytes);
                }
                self.protected.push(entry)
            } else {
                entry.evict(partitions, cx.memory)
            }
        }
        while let Some(entry) = self.protected.pop_above(cache_bytes - probation_bytes) {
            entry.evict(partitions, cx.memory);
        }
        self.evict_served_for(0, partitions, cx.memory);
    }

    /// Evicts the oldest entries until `bytes` fit in the budget or nothing can be evicted.
    pub fn evict_for(&mut self, bytes: usize, partitions: &mut Partitions, memory: &mut Memory) {
        self.evict_served_for(bytes, partitions, memory);
        while !memory.fits(bytes) && self.readahead.evict_oldest(memory) {}
    }

    /// Retained reads go first, so that a consumer with a backlog cannot displace those that keep up.
    fn evict_served_for(&mut self, bytes: usize, partitions: &mut Partitions, memory: &mut Memory) {
        while !memory.fits(bytes) && self.retained.evict_oldest(memory) {}
        while !memory.fits(bytes)
            && let Some(entry) = self.protected.pop().or_else(|| self.probation.pop())
        {
            entry.evict(partitions, memory);
        }
    }

    pub fn on_closed(&mut self, partition: PartitionId, memory: &mut Memory) {
        self.probation.remove_partition(partition);
        self.protected.remove_partition(partition);
        self.readahead.on_closed(partition, memory);
        self.retained.evict_partition(partition, memory);
    }

    /// Drops the completed reads of a log, which may have records that its rewrite has removed.
    pub fn on_rewritten(&mut self, partition: PartitionId, memory: &mut Memory) {
        self.readahead.on_rewritten(partition, memory);
        self.retained.evict_partition(partition, memory);
    }

    pub fn expire_reads(&mut self, cx: &mut Context) {
        self.readahead.expire(cx);
        self.retained.expire(cx);
    }

    /// The part of the memory budget that is reserved for batches from the disk.
    pub fn read_bytes(&self) -> usize {
        self.readahead.reserved_bytes() + self.retained.reserved_bytes()
    }

    pub fn check_invariants(&self, cache_bytes: usize, checker: &mut Checker) {
        for queue in [&self.probation, &self.protected] {
            let sizes = checker.walk(&queue.entries).map(|entry| entry.bytes);
            invariant_eq!(2, queue.bytes, sizes.sum::<usize>());
        }
        let cached_bytes = self.probation.bytes + self.protected.bytes;
        invariant!(
            2,
            cached_bytes <= cache_bytes,
            "the queues have {cached_bytes} of {cache_bytes} bytes"
        );
        self.readahead.check_invariants();
        self.retained.check_invariants(checker);
    }
}

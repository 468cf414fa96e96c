//! An in-memory cache of a log's newest batches.
//!
//! Invariants:
//! 1. The cached batches are contiguous and end at the log end offset.
//! 2. Every cached batch is charged to the core's memory budget.

use alloc::collections::VecDeque;

use bytes::Bytes;

use crate::context::Memory;
use crate::ids::Offset;
use crate::invariants::{Checker, invariant_eq};
use crate::log::{BatchChunks, Log, LogPhase};

/// A read reserves space for at most this many batches, because its size limit may end it much earlier.
const CHUNKS_RESERVED_MAX: usize = 128;

/// An estimate of a batch's entries in this cache and in the eviction queue, with their spare capacity.
const BATCH_OVERHEAD_BYTES: usize = 192;

#[derive(Clone, Debug)]
struct TailBatch {
    first: Offset,
    end: Offset,
    bytes: Bytes,
}

/// The cached suffix of one log.
#[derive(Debug, Default)]
pub(super) struct TailCache {
    batches: VecDeque<TailBatch>,
    /// The size of the batches that the core's eviction queue does not know yet.
    new_bytes: usize,
}

impl TailCache {
    /// Adds the batch that was just appended to the log.
    #[inline(always)]
    pub fn push(&mut self, first: Offset, end: Offset, bytes: Bytes, memory: &mut Memory) {
        assert!(
            self.batches.back().is_none_or(|last| last.end == first),
            "offset gap in the tail cache"
        );
        memory.charge_tail(bytes.len());
        self.new_bytes += bytes.len();
        self.batches.push_back(TailBatch { first, end, bytes });
    }

    /// Whether batches were added since [`Self::take_new_bytes`].
    pub fn has_new_bytes(&self) -> bool {
        self.new_bytes > 0
    }

    /// The size of the batches that were added since the previous call.
    pub fn take_new_bytes(&mut self) -> usize {
        core::mem::take(&mut self.new_bytes)
    }

    /// Whether the cache starts at or before `offset`.
    pub fn covers(&self, offset: Offset) -> bool {
        self.batches
            .front()
            .is_some_and(|batch| batch.first <= offset)
    }

    /// Evicts batches that end at or before `end`.
    pub fn evict(&mut self, end: Offset, memory: &mut Memory) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.end <= end) {
            memory.release_tail(batch.bytes.len());
        }
    }

    /// Returns the overhead of the `bytes` of batches that end at `end`.
    pub fn overhead_bytes(&self, end: Offset, mut bytes: usize) -> usize {
        let count = self.batches.partition_point(|batch| batch.end <= end);
        let mut overhead_bytes = 0;
        for batch in self.batches.range(..count).rev() {
            if bytes < batch.bytes.len() {
                break;
            }
            bytes -= batch.bytes.len();
            overhead_bytes += BATCH_OVERHEAD_BYTES;
        }
        overhead_bytes
    }

    /// Removes batches that extend past `end`.
    pub fn truncate(&mut self, end: Offset, memory: &mut Memory) {
        while let Some(batch) = self.batches.pop_back_if(|batch| batch.end > end) {
            memory.release_tail(batch.bytes.len());
        }
    }

    /// Reads whole batches below `up_to`, starting with the one that contains `offset`. The first
    /// batch may exceed `bytes_max`. Returns `None` on a cache miss.
    pub fn read(&self, offset: Offset, bytes_max: usize, up_to: Offset) -> Option<BatchChunks> {
        if !self.covers(offset) {
            return None;
        }
        let start = self.batches.partition_point(|batch| batch.end <= offset);
        let end = self.batches.partition_point(|batch| batch.end <= up_to);
        let mut chunks =
            BatchChunks::with_capacity(end.saturating_sub(start).min(CHUNKS_RESERVED_MAX));
        let mut bytes = 0_usize;
        for batch in self.batches.range(start..) {
            let fits = chunks.is_empty() || bytes + batch.bytes.len() <= bytes_max;
            if batch.end > up_to || !fits {
                break;
            }
            bytes += batch.bytes.len();
            chunks.push(batch.bytes.clone());
        }
        Some(chunks)
    }

    /// See [`Replica::tail_bytes`](super::Replica::tail_bytes).
    pub fn bytes_in(&self, range: core::ops::Range<Offset>, bytes_enough: usize) -> Option<usize> {
        if !self.covers(range.start) {
            return None;
        }
        let start = self
            .batches
            .partition_point(|batch| batch.end <= range.start);
        let mut bytes = 0;
        for batch in self.batches.range(start..) {
            if batch.end > range.end || bytes >= bytes_enough {
                break;
            }
            bytes += batch.bytes.len();
        }
        Some(bytes)
    }

    pub fn check_invariants(&self, log: &Log, checker: &mut Checker) {
        let mut next = None;
        for batch in checker.walk(&self.batches) {
            invariant_eq!(1, batch.first, next.unwrap_or(batch.first));
            next = Some(batch.end);
        }
        // A reset empties the cache before the log.
        if log.phase() == LogPhase::Ready
            && let Some(end) = next
        {
            invariant_eq!(1, end, log.end());
        }
    }

    /// The size of the cached batches. Takes time proportional to their number.
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }
}

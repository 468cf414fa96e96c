//! Keeps the disk reads of partial fetches ([`FetchPartition::PARTIAL`]), whose readers return for the same batches.
//!
//! An HTTP fetch of 50 messages can end anywhere in a batch of thousands, and drops what other cores have read for it. A
//! readahead cannot serve the next fetch, because it starts after these batches and is served once.
//!
//! Invariants:
//! 1. The buffer of a range is reserved in the core's budget until the range is evicted.
//! 2. Apart from the newest one, the ranges take at most an eighth of the budget. The least recently used is evicted first.
//! 3. A range has only committed batches. It is used only in the leader epoch of its read, because `unsafe-recover`
//!    reuses offsets.
//!
//! [`FetchPartition::PARTIAL`]: crate::request::FetchPartition::PARTIAL

use alloc::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use crate::context::{Context, Memory};
use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::invariants::{Checker, invariant_eq};
use crate::log::BatchChunks;
use crate::partition::Replica;
use crate::time::Monotonic;

/// The ranges may take the memory budget divided by this value.
const BUDGET_DIVISOR: usize = 8;

/// Lifetime of an unused range, in milliseconds. It covers the time that a consumer takes to process a response.
const RETAINED_TTL_MS: u64 = 300_000;

/// After this many fetches that do not advance in a range, it no longer counts as a backlog. A consumer that is stuck in one
/// partition would otherwise never receive the others.
const REPEATS_MAX: u32 = 64;

/// The consecutive batches of one disk read.
#[derive(Debug)]
struct Range {
    batches: Bytes,
    end: Offset,
    epoch: LeaderEpoch,
    reserved_bytes: usize,
    used_at: Monotonic,
    /// The highest offset that a fetch has requested.
    position: Offset,
    /// The number of fetches since `position` has changed.
    repeats: u32,
}

/// The retained ranges of one core, by partition and first offset. They may overlap.
#[derive(Debug, Default)]
pub(super) struct Retained {
    ranges: BTreeMap<(PartitionId, Offset), Range>,
    reserved_bytes: usize,
}

impl Retained {
    /// Keeps the result of a disk read, and reserves its buffer, which the read has just released.
    pub fn insert(
        &mut self,
        replica: &Replica,
        batches: Bytes,
        reserved_bytes: usize,
        cx: &mut Context,
    ) {
        let start = headers(&batches).next().map(|header| header.base_offset);
        let start = start.and_then(Offset::from_wire);
        let end = headers(&batches).last().as_ref().map(end_of);
        let (start, end) = start.zip(end).expect("a read has returned no valid batch");
        let key = (replica.partition(), start);
        self.remove(key, cx.memory);
        let bytes_max = cx.memory.budget.limit_bytes() / BUDGET_DIVISOR;
        while self.reserved_bytes + reserved_bytes > bytes_max && self.evict_oldest(cx.memory) {}
        cx.memory.budget.charge(reserved_bytes);
        self.reserved_bytes += reserved_bytes;
        let range = Range {
            batches,
            end,
            epoch: replica.epoch(),
            reserved_bytes,
            used_at: cx.now,
            position: start,
            repeats: 0,
        };
        self.ranges.insert(key, range);
    }

    /// The range that contains `offset`, and its first offset.
    fn find(&mut self, replica: &Replica, offset: Offset) -> Option<(Offset, &mut Range)> {
        let partition = replica.partition();
        let earlier = (partition, Offset::ZERO)..=(partition, offset);
        let (&(_, start), range) = self.ranges.range_mut(earlier).next_back()?;
        (offset < range.end && range.epoch == replica.epoch()).then_some((start, range))
    }

    pub fn contains(&mut self, replica: &Replica, offset: Offset) -> bool {
        self.find(replica, offset).is_some()
    }

    /// Notes that a fetch starts at `offset`. Returns an estimate of the retained bytes that its reader has yet to process.
    pub fn on_fetch(&mut self, replica: &Replica, offset: Offset, now: Monotonic) -> usize {
        let Some((_, range)) = self.find(replica, offset) else {
            return 0;
        };
        range.used_at = now;
        if offset > range.position {
            range.position = offset;
            range.repeats = 0;
        } else if range.repeats == REPEATS_MAX {
            return 0;
        } else {
            range.repeats += 1;
        }
        let mut bytes = 0;
        let mut next = offset;
        while let Some((start, range)) = self.find(replica, next) {
            let before_end = |offset: Offset| u128::from(range.end.get() - offset.get());
            bytes += range.batches.len() as u128 * before_end(next) / before_end(start);
            next = range.end;
        }
        bytes as usize
    }

    /// Reads whole batches, starting with the one that contains `offset`. The first may exceed `bytes_max`. If the retained
    /// batches end before that limit, also returns the offset at which they do.
    pub fn read(
        &mut self,
        replica: &Replica,
        offset: Offset,
        bytes_max: usize,
    ) -> (BatchChunks, Option<Offset>) {
        let mut chunks = BatchChunks::new();
        let mut bytes = 0;
        let mut next = offset;
        while let Some((_, range)) = self.find(replica, next) {
            let mut skipped = 0;
            let mut taken = 0;
            for header in headers(&range.batches) {
                let batch_bytes = header.batch_bytes();
                if end_of(&header) <= next {
                    skipped += batch_bytes;
                } else if bytes == 0 || bytes + batch_bytes <= bytes_max {
                    taken += batch_bytes;
                    bytes += batch_bytes;
                } else {
                    break;
                }
            }
            chunks.extend((taken > 0).then(|| range.batches.slice(skipped..skipped + taken)));
            if skipped + taken < range.batches.len() || bytes >= bytes_max {
                return (chunks, None);
            }
            next = range.end;
        }
        (chunks, Some(next))
    }

    pub fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    pub fn expire(&mut self, cx: &mut Context) {
        let now = cx.now;
        self.evict_if(cx.memory, |_, range| {
            now >= range.used_at.plus_ms(RETAINED_TTL_MS)
        });
    }

    pub fn evict_partition(&mut self, partition: PartitionId, memory: &mut Memory) {
        self.evict_if(memory, |other, _| other == partition);
    }

    /// Evicts the least recently used range. Returns `false` if there is none.
    pub fn evict_oldest(&mut self, memory: &mut Memory) -> bool {
        let oldest = self.ranges.iter().min_by_key(|(_, range)| range.used_at);
        let Some((&key, _)) = oldest else {
            return false;
        };
        self.remove(key, memory);
        true
    }

    fn remove(&mut self, key: (PartitionId, Offset), memory: &mut Memory) {
        if let Some(range) = self.ranges.remove(&key) {
            self.reserved_bytes -= range.reserved_bytes;
            memory.budget.release(range.reserved_bytes);
        }
    }

    fn evict_if(&mut self, memory: &mut Memory, matches: impl Fn(PartitionId, &Range) -> bool) {
        for (_, range) in self
            .ranges
            .extract_if(.., |(partition, _), range| matches(*partition, range))
        {
            self.reserved_bytes -= range.reserved_bytes;
            memory.budget.release(range.reserved_bytes);
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let ranges = checker.walk(self.ranges.values());
        let sizes = ranges.map(|range| range.reserved_bytes);
        invariant_eq!(1, self.reserved_bytes, sizes.sum::<usize>());
    }
}

/// The headers of whole batches.
fn headers(mut batches: &[u8]) -> impl Iterator<Item = BatchHeader> {
    core::iter::from_fn(move || {
        let header = BatchHeader::parse(batches).ok()?;
        batches = batches.get(header.batch_bytes()..)?;
        Some(header)
    })
}

fn end_of(header: &BatchHeader) -> Offset {
    Offset::from_wire(header.next_offset()).expect("a stored batch has a negative offset")
}

//! The buffered ranges of the source partition. Any of them can be dropped and read again.
//!
//! Invariant 1: extents do not overlap, and an extent has every message in its offset range.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;

use super::batch::SourceBatch;
use crate::producer::Voids;
use crate::share::Message;
use crate::share::tables::window::Window;

/// The batches of one read. They share a buffer, and are therefore released together.
#[derive(Debug, Default)]
pub struct Extent {
    pub offsets: Range<u64>,
    pub batches: Vec<SourceBatch>,
    /// The offsets of the batches that a `read_committed` read has found aborted, in ascending order.
    pub aborted: Vec<Range<u64>>,
    pub bytes: usize,
}

/// The content of the source at an offset.
pub enum Lookup<'a> {
    Batch(&'a SourceBatch),
    /// There are only markers, aborted records or compacted offsets before this offset.
    Gap(u64),
    /// Retention has deleted the records before this offset.
    Deleted(u64),
    Uncached,
}

#[derive(Debug, Default)]
pub struct SourceCache {
    extents: BTreeMap<u64, Extent>,
    bytes: usize,
    /// The number of offsets in the extents.
    offsets: u64,
    /// The log start offset of the source, as of the latest read.
    pub log_start: u64,
    /// The deleted offsets that are known to have had no message.
    pub voids: Voids,
    /// The memory that the latest extent takes for each stored byte, rounded down.
    expansion: usize,
}

impl SourceCache {
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that this many offsets would take, if they are like the buffered ones.
    pub fn estimate_bytes(&self, offsets: u64) -> usize {
        let bytes = (self.bytes as u128 * u128::from(offsets)).checked_div(self.offsets.into());
        usize::try_from(bytes.unwrap_or(0)).unwrap_or(usize::MAX)
    }

    /// The size of a read whose batches would take about `memory_bytes` once they are decompressed.
    pub fn stored_bytes(&self, memory_bytes: usize) -> usize {
        memory_bytes / self.expansion.max(1)
    }

    /// The message at `offset`, if it is buffered.
    pub fn message(&self, offset: u64) -> Option<Message> {
        let Lookup::Batch(batch) = self.lookup(offset) else {
            return None;
        };
        // If compaction removed the record before the batch was read, this is a later one.
        let next = batch.messages(offset).next();
        next.filter(|message| message.offset.0 == offset)
    }

    /// Whether the record at `offset` is known to belong to an aborted transaction.
    pub fn is_aborted(&self, offset: u64) -> bool {
        self.extent(offset).is_some_and(|Extent { aborted, .. }| {
            let next = aborted.get(aborted.partition_point(|batch| batch.end <= offset));
            next.is_some_and(|batch| batch.contains(&offset))
        })
    }

    fn extent(&self, offset: u64) -> Option<&Extent> {
        let (_, extent) = self.extents.range(..=offset).next_back()?;
        extent.offsets.contains(&offset).then_some(extent)
    }

    /// The end of the extent that contains `offset`.
    pub fn extent_end(&self, offset: u64) -> Option<u64> {
        self.extent(offset).map(|extent| extent.offsets.end)
    }

    pub fn overlaps(&self, offsets: &Range<u64>) -> bool {
        let last = self.extents.range(..offsets.end).next_back();
        last.is_some_and(|(_, extent)| extent.offsets.end > offsets.start)
    }

    pub fn needs_read(&self, offset: u64) -> bool {
        offset >= self.log_start && self.extent(offset).is_none()
    }

    pub fn lookup(&self, offset: u64) -> Lookup<'_> {
        match self.extent(offset) {
            Some(Extent {
                offsets, batches, ..
            }) => match batches.get(batches.partition_point(|batch| batch.end() <= offset)) {
                Some(batch) if batch.start() <= offset => Lookup::Batch(batch),
                next => Lookup::Gap(next.map_or(offsets.end, SourceBatch::start)),
            },
            None if offset < self.log_start => Lookup::Deleted(self.log_start),
            None => Lookup::Uncached,
        }
    }

    /// Adds the result of a read at `requested`, without the offsets that are already cached.
    pub fn insert(&mut self, requested: u64, mut extent: Extent) {
        let offsets = &mut extent.offsets;
        if let Some((_, previous)) = self.extents.range(..=requested).next_back() {
            offsets.start = offsets.start.max(previous.offsets.end);
        }
        if let Some((&next, _)) = self.extents.range(requested..).next() {
            offsets.end = offsets.end.min(next);
        }
        offsets.start = offsets.start.max(self.log_start.min(requested));
        if offsets.contains(&requested) {
            let stored = extent.batches.iter().map(|batch| batch.stored.len());
            let decoded = extent.batches.iter().map(SourceBatch::decoded_bytes);
            self.expansion = 1 + decoded.sum::<usize>() / stored.sum::<usize>().max(1);
            self.bytes += extent.bytes;
            self.offsets += offsets.end - offsets.start;
            self.extents.insert(offsets.start, extent);
        }
    }

    pub fn release_below(&mut self, offset: u64) {
        while let Some((&start, first)) = self.extents.first_key_value()
            && first.offsets.end <= offset
        {
            self.remove(start);
        }
    }

    fn remove(&mut self, start: u64) {
        if let Some(extent) = self.extents.remove(&start) {
            self.bytes -= extent.bytes;
            self.offsets -= extent.offsets.end - extent.offsets.start;
        }
    }

    /// Evicts extents if the cache exceeds `bytes_max`. The `pinned` offsets are needed next and always
    /// stay, so that any limit permits progress.
    pub fn trim(&mut self, bytes_max: usize, pinned: &[Option<u64>], window: &Window) {
        if self.bytes <= bytes_max {
            return;
        }
        let mut candidates: Vec<_> = self
            .extents
            .values()
            .filter(|extent| {
                !pinned
                    .iter()
                    .flatten()
                    .any(|offset| extent.offsets.contains(offset))
            })
            .map(|extent| {
                let Range { start, end } = extent.offsets;
                // A pending message is certainly needed again, and a leased one only if it fails.
                let has_pending = window.next_queued(start).is_some_and(|next| next < end);
                let has_any = window.overlaps(&extent.offsets);
                (has_pending, has_any, Reverse(start))
            })
            .collect();
        candidates.sort_unstable();
        for (has_pending, _, Reverse(start)) in candidates {
            // Evicting more than necessary amortizes the sort.
            let target = if has_pending {
                bytes_max
            } else {
                bytes_max / 4 * 3
            };
            if self.bytes > target {
                self.remove(start);
            }
        }
    }
}

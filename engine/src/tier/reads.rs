//! Fetches and timestamp lookups in the remote tier.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::cache::{BlockLocation, Cache, INCONSISTENT, Miss};
use super::format::{Block, Extent, ObjectName};
use super::searches::{BlockQuery, Searches};
use crate::context::Context;
use crate::ids::{Offset, PartitionId};
use crate::log::{BatchChunks, FoundRecord, TimeQuery};
use crate::metadata::{Isolation, RemoteLog};
use crate::producer::{AbortedTransaction, aborted_in};
use crate::rejection::Rejection;

/// The number of blocks that are loaded ahead of a fetch.
const PREFETCH_BLOCKS: usize = 8;

/// The remote tier of one partition, as of its current manifest.
pub(super) struct Reader<'a, 'c> {
    pub cache: &'a mut Cache,
    pub id: PartitionId,
    pub log: RemoteLog,
    pub cx: &'a mut Context<'c>,
}

/// The batches that a fetch takes from one block.
struct BlockRead {
    batches: Bytes,
    /// The offset after them.
    end: Offset,
    /// False if a limit has cut off the rest of the block.
    ends_block: bool,
    /// The base offsets of the aborted ones, under `read_committed`.
    aborted: Vec<Offset>,
}

impl Cache {
    /// Reads whole batches, starting with the one that contains `offset`. Only the first may exceed `bytes_max` or end
    /// above `up_to`. Under `read_committed`, also returns their aborted transactions.
    pub fn read(
        &mut self,
        id: PartitionId,
        (offset, up_to): (Offset, Offset),
        bytes_max: usize,
        isolation: Isolation,
        cx: &mut Context,
    ) -> Result<(BatchChunks, Vec<AbortedTransaction>), Miss> {
        let mut reader = Reader::new(self, id, cx);
        let mut chunks = BatchChunks::new();
        let mut aborted = BTreeSet::new();
        let mut next = offset;
        let mut spare_bytes = bytes_max;
        let mut miss = None;
        // The first batch is returned even if it ends above `up_to`.
        while spare_bytes > 0 && (next == offset || next < up_to) {
            let read =
                match reader.read_block(next..up_to, spare_bytes, chunks.is_empty(), isolation) {
                    Ok(read) => read,
                    // A block is still loading or has failed. The fetch gets the batches before it.
                    Err(error) => {
                        miss = Some(error);
                        break;
                    }
                };
            aborted.extend(read.aborted);
            next = read.end;
            spare_bytes = spare_bytes.saturating_sub(read.batches.len());
            if !read.batches.is_empty() {
                chunks.push(read.batches);
            }
            if !read.ends_block {
                break;
            }
        }
        reader.prefetch(next);
        if chunks.is_empty() {
            return Err(miss.unwrap_or(INCONSISTENT));
        }
        if aborted.is_empty() {
            return Ok((chunks, Vec::new()));
        }
        let aborted = aborted_in(&chunks, |_, offset| aborted.contains(&offset));
        Ok((chunks, aborted))
    }

    /// Finds a remote record by timestamp, with the same result as a linear scan.
    pub fn find(
        &mut self,
        id: PartitionId,
        query: TimeQuery,
        searches: &mut Searches,
        cx: &mut Context,
    ) -> Result<Option<FoundRecord>, Miss> {
        let mut reader = Reader::new(self, id, cx);
        let timestamp_ms = match (query, reader.log.manifest) {
            _ if reader.log.is_stale => return Err(Miss::Failed(Rejection::OffsetNotAvailable)),
            (_, None) => return Ok(None),
            (TimeQuery::AtOrAfterMs(ms), Some(summary)) if ms > summary.max_timestamp_ms => {
                return Ok(None);
            }
            (TimeQuery::AtOrAfterMs(ms), _) => ms,
            (TimeQuery::Largest, _) => reader.max_timestamp_ms(searches)?.max(0),
        };
        let mut from = reader.log.start;
        // The match of the first block, segment or page may be below the log start.
        while let Some(location) = reader.next_block(&mut from, timestamp_ms)? {
            let block = reader.cache.block(id, &location, reader.cx)?;
            let query = BlockQuery {
                partition: id,
                block_end: location.block.end,
                from,
                timestamp_ms: Some(timestamp_ms),
            };
            if let Some(found) = searches.find(query, block)? {
                return Ok(Some(found));
            }
            from = location.block.end;
        }
        Ok(None)
    }
}

impl<'a, 'c> Reader<'a, 'c> {
    pub fn new(cache: &'a mut Cache, id: PartitionId, cx: &'a mut Context<'c>) -> Self {
        let log = cx.env.image.remote_log(id).unwrap_or_default();
        Self { cache, id, log, cx }
    }

    /// The pages and the segments of the manifest.
    pub fn extents(&mut self) -> Result<(&[Extent], &[Extent]), Miss> {
        let Some(name) = ObjectName::manifest_of(&self.log) else {
            return Ok((&[], &[]));
        };
        let manifest = self.cache.manifest(self.id, name, self.cx)?;
        Ok((&manifest.pages, &manifest.segments))
    }

    /// The first segment that ends above `from` and has a timestamp of at least `timestamp_ms`.
    pub fn next_segment(
        &mut self,
        mut from: Offset,
        timestamp_ms: i64,
    ) -> Result<Option<Extent>, Miss> {
        let find = |extents: &[Extent], from: Offset| {
            let later = &extents[extents.partition_point(|extent| extent.end <= from)..];
            let is_match =
                |extent: &&Extent| extent.end > from && extent.max_timestamp_ms >= timestamp_ms;
            later.iter().find(is_match).copied()
        };
        loop {
            // The pages list the older segments, and the manifest itself the newer ones.
            let (pages, segments) = self.extents()?;
            let Some(page) = find(pages, from) else {
                return Ok(find(segments, from));
            };
            match find(self.cache.page(self.id, &page, self.cx)?, from) {
                // The largest timestamp of the page is below `from`.
                None => from = page.end,
                found => return Ok(found),
            }
        }
    }

    /// Like [`Self::next_segment`], for a block. Advances `from` past the segments without a match.
    fn next_block(
        &mut self,
        from: &mut Offset,
        timestamp_ms: i64,
    ) -> Result<Option<BlockLocation>, Miss> {
        while let Some(segment) = self.next_segment(*from, timestamp_ms)? {
            let blocks = &self.cache.index(self.id, &segment, self.cx)?.blocks;
            let later = &blocks[blocks.partition_point(|block| block.end <= *from)..];
            let is_match =
                |block: &&Block| block.end > *from && block.max_timestamp_ms >= timestamp_ms;
            if let Some(block) = later.iter().find(is_match) {
                return Ok(Some(BlockLocation {
                    segment,
                    block: *block,
                }));
            }
            *from = segment.end;
        }
        Ok(None)
    }

    /// Reads from the block that contains the start of `offsets`. See [`slice()`] for the limits.
    fn read_block(
        &mut self,
        offsets: Range<Offset>,
        bytes_max: usize,
        is_first: bool,
        isolation: Isolation,
    ) -> Result<BlockRead, Miss> {
        let start = offsets.start;
        let location = self.block_at(start)?;
        let block = self.cache.block(self.id, &location, self.cx)?;
        let (batches, end) = slice(&block, offsets, bytes_max, is_first);
        let index = self.cache.index(self.id, &location.segment, self.cx)?;
        let mut aborted = Vec::new();
        if isolation == Isolation::ReadCommitted
            && let Some(positions) = index.aborted.get(&location.block.end)
        {
            // The index identifies an aborted batch by its position in the whole block.
            let whole = corelog_batch::batches(block).map_while(Result::ok);
            for (position, (header, _)) in whole.enumerate() {
                if header.base_offset >= end.to_wire() {
                    break;
                }
                if positions.contains(position) && header.next_offset() > start.to_wire() {
                    aborted.extend(Offset::from_wire(header.base_offset));
                }
            }
        }
        Ok(BlockRead {
            batches,
            end,
            ends_block: end == location.block.end,
            aborted,
        })
    }

    /// The error for an offset above the remote log is retriable, because the leader is about to correct that log.
    fn block_at(&mut self, mut offset: Offset) -> Result<BlockLocation, Miss> {
        if self.log.is_stale || offset >= self.log.end {
            return Err(Miss::Failed(Rejection::OffsetNotAvailable));
        }
        self.next_block(&mut offset, i64::MIN)?.ok_or(INCONSISTENT)
    }

    fn prefetch(&mut self, mut offset: Offset) {
        for _ in 0..PREFETCH_BLOCKS {
            match self.block_at(offset) {
                Ok(location) if self.cache.prefetch(self.id, &location, self.cx) => {
                    offset = location.block.end
                }
                _ => return,
            }
        }
    }

    /// The largest timestamp at or above the log start, or -1.
    ///
    /// The maximum of the page, segment and block that contain the log start may belong to a deleted record. Each of the three
    /// is therefore replaced by its parts.
    fn max_timestamp_ms(&mut self, searches: &mut Searches) -> Result<i64, Miss> {
        let start = self.log.start;
        let max_above = |extents: &[Extent]| {
            let whole = extents.iter().filter(|extent| extent.base > start);
            whole.map(|extent| extent.max_timestamp_ms).max()
        };
        let (pages, segments) = self.extents()?;
        let mut max = max_above(pages).max(max_above(segments));
        if let Some(page) = pages.iter().find(|page| page.end > start).copied() {
            max = max.max(max_above(self.cache.page(self.id, &page, self.cx)?));
        }
        let location = self.block_at(start)?;
        let blocks = &self
            .cache
            .index(self.id, &location.segment, self.cx)?
            .blocks;
        let later = blocks.iter().filter(|block| block.end > location.block.end);
        max = max.max(later.map(|block| block.max_timestamp_ms).max());
        // The first block is loaded only if it could change the result.
        if max.is_none_or(|max| max < location.block.max_timestamp_ms) {
            let block = self.cache.block(self.id, &location, self.cx)?;
            let query = BlockQuery {
                partition: self.id,
                block_end: location.block.end,
                from: start,
                timestamp_ms: None,
            };
            max = max.max(
                searches
                    .find(query, block)?
                    .map(|record| record.timestamp_ms),
            );
        }
        Ok(max.unwrap_or(-1))
    }
}

/// The batches of a block in `offsets` that fit in `bytes_max`, and the offset after them.
///
/// If `is_first`, one batch may exceed both limits, so that a consumer always makes progress (KIP-74).
fn slice(
    block: &Bytes,
    offsets: Range<Offset>,
    bytes_max: usize,
    is_first: bool,
) -> (Bytes, Offset) {
    let mut range = 0..0;
    let mut end = offsets.start;
    for (header, batch) in corelog_batch::batches(block.clone()).map_while(Result::ok) {
        let next = Offset::from_wire(header.next_offset()).unwrap_or_default();
        let fits = range.len() + batch.len() <= bytes_max && next <= offsets.end;
        if next <= offsets.start {
            range.end += batch.len();
            range.start = range.end;
        } else if fits || (is_first && range.is_empty()) {
            range.end += batch.len();
            end = next;
        } else {
            break;
        }
    }
    (block.slice(range), end)
}

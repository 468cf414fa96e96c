//! Divides the batches of a segment into blocks and parts, and builds its index.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::format::{BatchSet, Block, Extent, Kind, ObjectName, SegmentIndex, encode};
use crate::ids::{LeaderEpoch, Offset, ProducerId};
use crate::log::BatchChunks;
use crate::producer::batch_producer;

/// A block may be as large as the preceding ones divided by this number. Whatever the configured block size, the largest
/// segment then has fewer than 40,000 blocks, and its index fits in the cache.
const BLOCK_GROWTH_DIVISOR: u64 = 1_024;

/// An object to create.
pub(super) type Write = (ObjectName, Vec<Bytes>);

/// A segment that is being read from the local log.
#[derive(Debug)]
pub(super) struct Upload {
    segment: Extent,
    index: SegmentIndex,
    /// The offset of the next read.
    next: Offset,
    part_base: Offset,
    part: Vec<Bytes>,
    part_bytes: usize,
}

impl Upload {
    /// Starts the upload of `segment`, whose sizes and timestamps are not known yet.
    pub fn new(segment: Extent) -> Self {
        Self {
            segment,
            index: SegmentIndex::default(),
            next: segment.base,
            part_base: segment.base,
            part: Vec::new(),
            part_bytes: 0,
        }
    }

    /// The offsets that remain to be read.
    pub fn unread(&self) -> core::ops::Range<Offset> {
        self.next..self.segment.end
    }

    /// The size limit of the next read, in bytes.
    pub fn block_bytes(&self, configured: usize) -> usize {
        configured.max((self.segment.bytes / BLOCK_GROWTH_DIVISOR) as usize)
    }

    /// Adds the result of a read as one block. Returns its size, or `None` if it has no new batch.
    pub fn add(
        &mut self,
        chunks: BatchChunks,
        is_aborted: impl Fn(ProducerId, Offset) -> bool,
    ) -> Option<usize> {
        let mut block = Block {
            part_base: self.part_base,
            position: self.part_bytes as u32,
            max_timestamp_ms: -1,
            ..Block::default()
        };
        let mut aborted: Option<BatchSet> = None;
        let batches = chunks.iter().cloned().flat_map(corelog_batch::batches);
        for (index, batch) in batches.enumerate() {
            let (header, _) = batch.ok()?;
            let first = Offset::from_wire(header.base_offset)?;
            let epoch = LeaderEpoch::from_wire(header.leader_epoch).unwrap_or_default();
            if self.end_epoch() != Some(epoch) {
                self.index.epochs.push((epoch, first));
            }
            block.end = Offset::from_wire(header.next_offset())?;
            if header.attributes.is_control() || header.record_count == 0 {
                continue;
            }
            block.max_timestamp_ms = block.max_timestamp_ms.max(header.max_timestamp_ms);
            if header.attributes.is_transactional()
                && batch_producer(&header).is_some_and(|producer| is_aborted(producer.id, first))
            {
                aborted.get_or_insert_default().insert(index);
            }
        }
        if block.end <= self.next {
            return None;
        }
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        block.bytes = bytes as u32;
        block.crc = (chunks.iter()).fold(0, |crc, chunk| crc32c::crc32c_append(crc, chunk));
        self.segment.bytes += bytes as u64;
        self.segment.max_timestamp_ms = self.segment.max_timestamp_ms.max(block.max_timestamp_ms);
        self.next = block.end;
        self.part.extend(chunks);
        self.part_bytes += bytes;
        self.index.blocks.push(block);
        self.index
            .aborted
            .extend(aborted.map(|batches| (block.end, batches)));
        Some(bytes)
    }

    /// Returns the current part if it has at least `bytes_min` bytes or is the last.
    pub fn take_part(&mut self, bytes_min: usize) -> Option<Write> {
        if self.part.is_empty() || (self.part_bytes < bytes_min && self.next < self.segment.end) {
            return None;
        }
        let blocks = self.index.blocks.iter_mut().rev();
        for block in blocks.take_while(|block| block.part_base == self.part_base) {
            block.part_end = self.next;
        }
        (self.part_base, self.part_bytes) = (self.next, 0);
        let name = self.segment.part_name(self.index.blocks.last()?);
        Some((name, core::mem::take(&mut self.part)))
    }

    /// The leader epoch of the last batch so far.
    pub fn end_epoch(&self) -> Option<LeaderEpoch> {
        self.index.epochs.last().map(|epoch_start| epoch_start.0)
    }

    /// Returns the complete segment and its remaining objects. `producers` is the snapshot at its end.
    pub fn finish(&mut self, producers: Bytes) -> (Extent, Vec<Write>) {
        assert_eq!(self.next, self.segment.end, "incomplete upload");
        self.index.has_producers = !producers.is_empty();
        let mut writes = vec![(self.segment.name(Kind::Index), vec![encode(&self.index)])];
        if self.index.has_producers {
            writes.push((self.segment.name(Kind::Producers), vec![producers]));
        }
        (self.segment, writes)
    }
}

//! Divides the batches of a segment into blocks and parts, and builds its index.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::format::{Block, Extent, Kind, ObjectName, SegmentIndex, encode};
use crate::ids::{LeaderEpoch, Offset, ProducerId};
use crate::log::BatchChunks;
use crate::producer::batch_producer;

/// A block may be as large as the preceding ones divided by this number. Whatever the configured block size, the largest
/// segment then has fewer than 40,000 blocks, and its index fits in the cache.
const BLOCK_GROWTH_DIVISOR: u64 = 1_024;

/// The usual size of a read, in bytes. Publishes wait while the disk performs it and while the core computes its checksums.
const READ_BYTES: usize = 256 << 10;

/// A read has room for this many batches, because the incomplete one at its end is read again.
const READ_BATCHES_MIN: usize = 4;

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
    /// The size limits of the current block and of the current read, in bytes.
    block_bytes_max: usize,
    read_bytes_max: usize,
    /// The number of batches in the last block, if another read may extend it.
    open_batches: Option<usize>,
    last_batch_bytes: usize,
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
            block_bytes_max: 0,
            read_bytes_max: 0,
            open_batches: None,
            last_batch_bytes: 0,
        }
    }

    /// The offsets that remain to be read.
    pub fn unread(&self) -> core::ops::Range<Offset> {
        self.next..self.segment.end
    }

    /// Returns the size limit of the next read. It is at least `bytes_min`, unless that exceeds a block.
    pub fn plan_read(&mut self, block_bytes: usize, bytes_min: usize) -> usize {
        self.block_bytes_max =
            block_bytes.max((self.segment.bytes / BLOCK_GROWTH_DIVISOR) as usize);
        self.read_bytes_max = READ_BYTES
            .min(self.block_bytes_max.div_ceil(4))
            .max(self.last_batch_bytes * READ_BATCHES_MIN)
            .max(bytes_min)
            .min(self.block_bytes_max);
        self.read_bytes_max
    }

    /// Adds the result of a read to the last block if it fits, and otherwise as a new one. Returns its size, or `None` if
    /// it has no new batch. The upload cannot continue then.
    pub fn add(
        &mut self,
        chunks: BatchChunks,
        is_aborted: impl Fn(ProducerId, Offset) -> bool,
    ) -> Option<usize> {
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        let has_room = |last: &mut Block| {
            self.open_batches.is_some() && last.bytes as usize + bytes <= self.block_bytes_max
        };
        let extended = self.index.blocks.pop_if(has_room);
        let mut batch_count = extended.and(self.open_batches).unwrap_or(0);
        let mut aborted = extended.and_then(|block| self.index.aborted.remove(&block.end));
        let mut block = extended.unwrap_or(Block {
            part_base: self.part_base,
            position: self.part_bytes as u32,
            max_timestamp_ms: -1,
            ..Block::default()
        });
        for batch in chunks.iter().cloned().flat_map(corelog_batch::batches) {
            let (header, batch) = batch.ok()?;
            self.last_batch_bytes = batch.len();
            let index = batch_count;
            batch_count += 1;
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
        block.bytes += bytes as u32;
        let is_open = block.bytes as usize + self.read_bytes_max <= self.block_bytes_max;
        self.open_batches = is_open.then_some(batch_count);
        block.crc = (chunks.iter()).fold(block.crc, |crc, chunk| crc32c::crc32c_append(crc, chunk));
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

    /// Returns the current part if it has at least `bytes_min` bytes or is the last. It may grow by half to complete a block.
    pub fn take_part(&mut self, mut bytes_min: usize) -> Option<Write> {
        if self.open_batches.is_some() {
            bytes_min += bytes_min / 2;
        }
        if self.part.is_empty() || (self.part_bytes < bytes_min && self.next < self.segment.end) {
            return None;
        }
        let blocks = self.index.blocks.iter_mut().rev();
        for block in blocks.take_while(|block| block.part_base == self.part_base) {
            block.part_end = self.next;
        }
        self.part_base = self.next;
        self.part_bytes = 0;
        self.open_batches = None;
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use corelog_batch::{BatchBuilder, BatchOptions};

    use super::*;

    const BLOCK_BYTES: usize = 1 << 20;

    fn transactional_batch(offset: u64) -> Bytes {
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        });
        builder.append(1, None, Some(&[1; 10_000]), &[]).unwrap();
        let mut batch = builder.build().unwrap();
        batch[..8].copy_from_slice(&offset.to_be_bytes());
        batch.freeze()
    }

    #[test]
    fn small_reads_form_large_blocks_with_their_checksums_and_aborted_batches() {
        let batches = Vec::from_iter((0..300).map(transactional_batch));
        let is_aborted = |offset: u64| offset.is_multiple_of(7);
        let mut upload = Upload::new(Extent {
            end: Offset(300),
            ..Extent::default()
        });
        let mut parts = Vec::new();
        while !upload.unread().is_empty() {
            let bytes = upload.plan_read(BLOCK_BYTES, 0);
            assert_eq!(bytes, READ_BYTES);
            let unread = batches[upload.next.0 as usize..].iter().cloned();
            let read = unread.take(bytes / batches[0].len()).collect();
            upload.add(read, |_, offset| is_aborted(offset.0)).unwrap();
            parts.extend(upload.take_part(3 * BLOCK_BYTES / 2));
        }
        assert_eq!((upload.index.blocks.len(), parts.len()), (3, 2));
        let mut first = 0;
        for block in &upload.index.blocks {
            let name = upload.segment.part_name(block);
            let (_, part) = parts.iter().find(|part| part.0 == name).unwrap();
            let stored = block.read_from(&part.concat().into()).unwrap();
            assert!(stored == batches[first as usize..block.end.0 as usize].concat());
            for (index, offset) in (first..block.end.0).enumerate() {
                assert_eq!(
                    upload.index.aborted[&block.end].contains(index),
                    is_aborted(offset)
                );
            }
            first = block.end.0;
        }
        assert_eq!(upload.plan_read(BLOCK_BYTES, usize::MAX), BLOCK_BYTES);
    }
}

//! Stages the batches of an active segment and schedules their block writes.
//!
//! Adjacent batches share blocks, so unwritten data is tracked as byte ranges. A write covers whole
//! blocks of the first range whose first block is not being written. A batch that starts in such a
//! busy block waits for that write, which provides group commit. If enough data follows the busy
//! block, that data is written immediately, and the shared block is rewritten once it is free.
//!
//! Invariants:
//! 1. In-flight writes share no block with each other or with an in-flight extension.
//! 2. `durable_position` is a batch boundary below which all data is durable. Only truncation
//!    lowers it.
//! 3. `unwritten` and the `new_data` ranges of in-flight writes are disjoint, and together cover
//!    all bytes below `end` that are not yet on disk.
//! 4. Rewriting a block preserves its existing data and appends to it.
//! 5. An extension starts after all staged data.
//! 6. Preallocated space is released only past the last block of data, with no write in flight.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Bytes, BytesMut};

use super::settings::LogSettings;
use crate::disk::{OperationId, Preallocation};
use crate::ids::Offset;
use crate::limits::BLOCK_BYTES;

const BLOCK: u64 = BLOCK_BYTES as u64;

fn block_start(position: u64) -> u64 {
    position - position % BLOCK
}

fn block_end(position: u64) -> u64 {
    position.next_multiple_of(BLOCK)
}

/// A batch that is not durable yet.
#[derive(Clone, Debug)]
pub(super) struct StagedBatch {
    pub bytes: Bytes,
    pub base_offset: Offset,
    pub end_offset: Offset,
    pub position: u64,
}

impl StagedBatch {
    fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

#[derive(Debug)]
struct InFlightWrite {
    operation: OperationId,
    blocks: Range<u64>,
    new_data: Range<u64>,
}

/// A write to be issued.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlannedWrite {
    pub position: u64,
    pub parts: Vec<Bytes>,
    new_data: Range<u64>,
}

/// The bytes from the preceding block boundary to the durable position, which the next write must
/// include.
#[derive(Debug)]
enum PartialBlock {
    Cached(Bytes),
    OnDisk,
    Reading,
}

/// The write state of one active segment.
#[derive(Debug)]
pub(super) struct SegmentAppender {
    /// Base offset of the segment.
    pub base: Offset,
    /// Whether the segment file durably exists.
    pub created: bool,
    /// CRC-32C of the segment up to `end`, if known.
    pub crc: Option<u32>,
    /// Append time of the segment's first batch, in milliseconds.
    pub first_append_ms: Option<u64>,
    partial_block: PartialBlock,
    durable_position: u64,
    durable_offset: Offset,
    end: u64,
    end_offset: Offset,
    staged: VecDeque<StagedBatch>,
    unwritten: VecDeque<Range<u64>>,
    in_flight: Vec<InFlightWrite>,
    issued_to: u64,
    extended_to: u64,
    /// Upper bound of the preallocated range. Includes failed extensions, which may have allocated a part.
    allocated_to: u64,
    is_releasing: bool,
    extending: Option<(OperationId, Range<u64>)>,
    /// Moving average of recent write sizes. The last write alone is misleading, because a large
    /// batch often starts or ends with a single-block write.
    mean_write_bytes: usize,
}

impl SegmentAppender {
    /// Creates the appender for a segment that is durable up to `end`, in a file of `file_bytes`.
    pub fn new(base: Offset, end: u64, end_offset: Offset, file_bytes: u64) -> Self {
        Self {
            base,
            created: true,
            crc: (end == 0).then_some(0),
            first_append_ms: None,
            partial_block: if end.is_multiple_of(BLOCK) {
                PartialBlock::Cached(Bytes::new())
            } else {
                PartialBlock::OnDisk
            },
            durable_position: end,
            durable_offset: end_offset,
            end,
            end_offset,
            staged: VecDeque::new(),
            unwritten: VecDeque::new(),
            in_flight: Vec::new(),
            issued_to: block_end(end),
            extended_to: block_start(file_bytes),
            allocated_to: file_bytes,
            is_releasing: false,
            extending: None,
            mean_write_bytes: 0,
        }
    }

    /// Creates the appender for a segment whose file does not exist yet.
    pub fn without_file(base: Offset) -> Self {
        Self {
            created: false,
            ..Self::new(base, 0, base, 0)
        }
    }

    /// Records that the file was durably created with `zero_bytes` of zeros.
    pub fn on_created(&mut self, zero_bytes: u64) {
        self.created = true;
        self.extended_to = self.extended_to.max(zero_bytes);
        self.allocated_to = self.allocated_to.max(zero_bytes);
    }

    /// One past the last byte, durable or not.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// One past the last record, durable or not.
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// The position below which everything is durable.
    pub fn durable_position(&self) -> u64 {
        self.durable_position
    }

    /// The offset below which everything is durable.
    pub fn durable_offset(&self) -> Offset {
        self.durable_offset
    }

    /// Bytes that are not durable.
    pub fn staged_bytes(&self) -> u64 {
        self.end - self.durable_position
    }

    /// Whether all batches are durable and no write, extension or release is in flight.
    pub fn is_idle(&self) -> bool {
        self.is_settled() && self.extending.is_none() && !self.is_releasing
    }

    /// Whether all batches are durable and no data write is in flight.
    pub fn is_settled(&self) -> bool {
        self.staged.is_empty() && self.in_flight.is_empty()
    }

    /// The staged batches.
    pub fn staged(&self) -> &VecDeque<StagedBatch> {
        &self.staged
    }

    /// Adds a batch at the end.
    pub fn stage(&mut self, bytes: Bytes, end_offset: Offset) {
        assert!(
            end_offset > self.end_offset,
            "staged batch does not advance the end offset"
        );
        let start = self.end;
        self.end += bytes.len() as u64;
        self.staged.push_back(StagedBatch {
            bytes,
            base_offset: self.end_offset,
            end_offset,
            position: start,
        });
        self.end_offset = end_offset;
        match self.unwritten.back_mut() {
            Some(last) if last.end == start => last.end = self.end,
            _ => self.unwritten.push_back(start..self.end),
        }
    }

    /// Returns the position and length of the partial block if it must be read before the next
    /// write.
    pub fn start_partial_block_read(&mut self) -> Option<(u64, usize)> {
        if self.staged.is_empty() || !matches!(self.partial_block, PartialBlock::OnDisk) {
            return None;
        }
        self.partial_block = PartialBlock::Reading;
        let start = block_start(self.durable_position);
        Some((start, (self.durable_position - start) as usize))
    }

    /// Caches the partial block. Returns false if the read was short.
    pub fn on_partial_block_read(&mut self, bytes: &Bytes) -> bool {
        let length = (self.durable_position - block_start(self.durable_position)) as usize;
        if bytes.len() < length {
            return false;
        }
        self.partial_block = PartialBlock::Cached(Bytes::copy_from_slice(&bytes[..length]));
        true
    }

    /// Frees the partial block and the queues if the appender is idle. The block is reread on
    /// demand.
    pub fn release_buffers(&mut self) {
        if self.is_idle()
            && !self.durable_position.is_multiple_of(BLOCK)
            && !matches!(self.partial_block, PartialBlock::Reading)
        {
            self.partial_block = PartialBlock::OnDisk;
            self.staged = VecDeque::new();
            self.unwritten = VecDeque::new();
            self.in_flight = Vec::new();
        }
    }

    /// Returns the next write, if any. The caller must submit it and call
    /// [`SegmentAppender::on_write_issued`].
    pub fn plan_write(&mut self, settings: &LogSettings) -> Option<PlannedWrite> {
        if !self.created
            || self.is_releasing
            || !matches!(self.partial_block, PartialBlock::Cached(_))
        {
            return None;
        }
        if self.in_flight.len() >= settings.writes_in_flight_max.max(1) {
            return None;
        }
        let (index, new_data) = (0..self.unwritten.len()).find_map(|index| {
            Some((index, self.writable(self.unwritten.get(index)?, settings)?))
        })?;
        let range = self.unwritten.get(index)?.clone();
        self.unwritten.remove(index);
        // Insert the later range first, so that `index` remains valid.
        if new_data.end < range.end {
            self.unwritten.insert(index, new_data.end..range.end);
        }
        if range.start < new_data.start {
            self.unwritten.insert(index, range.start..new_data.start);
        }
        let position = block_start(new_data.start);
        Some(PlannedWrite {
            position,
            parts: self.parts(position..new_data.end),
            new_data,
        })
    }

    /// The part of an unwritten range that may be written now.
    fn writable(&self, range: &Range<u64>, settings: &LogSettings) -> Option<Range<u64>> {
        let start = if self.is_block_free(range.start) {
            range.start
        } else {
            let next_block = block_end(range.start);
            let end_min = next_block.saturating_add(settings.parallel_bytes_min.max(1) as u64);
            if range.end < end_min || !self.is_block_free(next_block) {
                return None;
            }
            next_block
        };
        let first_block = block_start(start);
        let write_bytes_max = (settings.write_bytes_max.max(BLOCK_BYTES) as u64 / BLOCK) * BLOCK;
        let mut end = range.end.min(first_block + write_bytes_max);
        if let Some((_, extension)) = &self.extending
            && first_block < extension.end
            && block_end(end) > extension.start
        {
            end = extension.start;
        }
        (end > start).then_some(start..end)
    }

    fn is_block_free(&self, position: u64) -> bool {
        self.in_flight
            .iter()
            .all(|pending| !pending.blocks.contains(&position))
    }

    /// Records that a planned write was submitted.
    pub fn on_write_issued(&mut self, operation: OperationId, write: PlannedWrite) {
        let blocks = write.position..block_end(write.new_data.end);
        let is_disjoint = self.in_flight.iter().all(|pending| {
            blocks.end <= pending.blocks.start || pending.blocks.end <= blocks.start
        });
        assert!(is_disjoint, "invariant 1: concurrent writes to one block");
        self.issued_to = self.issued_to.max(blocks.end);
        let bytes = (write.new_data.end - write.position) as usize;
        self.mean_write_bytes = match self.mean_write_bytes {
            0 => bytes,
            mean => (mean - mean / 8 + bytes / 8).max(1),
        };
        self.in_flight.push(InFlightWrite {
            operation,
            blocks,
            new_data: write.new_data,
        });
    }

    /// Completes a write and advances the durable position.
    pub fn on_written(&mut self, operation: OperationId) {
        self.in_flight
            .retain(|pending| pending.operation != operation);
        let written_to = self
            .in_flight
            .iter()
            .map(|pending| pending.new_data.start)
            .chain(self.unwritten.front().map(|range| range.start))
            .min()
            .unwrap_or(self.end);
        let durable_batches = self
            .staged
            .iter()
            .take_while(|batch| batch.end() <= written_to)
            .count();
        let Some(last) = durable_batches
            .checked_sub(1)
            .and_then(|index| self.staged.get(index))
        else {
            return;
        };
        let (durable_position, durable_offset) = (last.end(), last.end_offset);
        // Copy, so that a few bytes do not keep a large batch buffer alive.
        let mut partial_block =
            BytesMut::with_capacity((durable_position - block_start(durable_position)) as usize);
        for part in self.parts(block_start(durable_position)..durable_position) {
            partial_block.extend_from_slice(&part);
        }
        self.partial_block = PartialBlock::Cached(partial_block.freeze());
        self.staged.drain(..durable_batches);
        self.durable_position = durable_position;
        self.durable_offset = durable_offset;
    }

    /// Returns the buffers for `range`, which must not start before the partial block.
    fn parts(&self, range: Range<u64>) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let partial_start = block_start(self.durable_position);
        assert!(
            partial_start <= range.start,
            "range starts before the partial block"
        );
        if range.start < self.durable_position
            && let PartialBlock::Cached(partial_block) = &self.partial_block
        {
            let end = range.end.min(self.durable_position);
            parts.push(
                partial_block
                    .slice((range.start - partial_start) as usize..(end - partial_start) as usize),
            );
        }
        let first = self
            .staged
            .partition_point(|batch| batch.end() <= range.start);
        for batch in self.staged.range(first..) {
            if batch.position >= range.end {
                break;
            }
            let from = range.start.max(batch.position) - batch.position;
            let to = range.end.min(batch.end()) - batch.position;
            parts.push(batch.bytes.slice(from as usize..to as usize));
        }
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        assert_eq!(
            bytes as u64,
            range.end - range.start,
            "range is not fully buffered"
        );
        parts
    }

    /// Bytes allocated past the last block of data, including an extension in flight.
    pub fn preallocated_bytes(&self) -> u64 {
        self.allocated_to.saturating_sub(block_end(self.end))
    }

    /// The kind of preallocation that suits recent writes, with its smallest and largest step.
    pub fn extension_steps(&self, settings: &LogSettings) -> (Preallocation, (u64, u64)) {
        if self.mean_write_bytes < settings.extend_below_bytes {
            (Preallocation::ZeroFilled, settings.extend_bytes)
        } else {
            (Preallocation::Reserved, settings.reserve_bytes)
        }
    }

    /// Returns the file length that leaves `keep_bytes` preallocated. Writes wait for [`SegmentAppender::on_released`].
    pub fn start_release(&mut self, keep_bytes: u64) -> u64 {
        assert!(self.is_idle(), "invariant 6: release during a write");
        self.is_releasing = true;
        block_end(self.end) + block_start(keep_bytes)
    }

    /// The file has been truncated to `length_bytes`.
    pub fn on_released(&mut self, length_bytes: u64) {
        self.is_releasing = false;
        self.allocated_to = length_bytes;
        self.extended_to = self.extended_to.min(length_bytes);
    }

    /// The range to preallocate now, if any. It ends at most `limit_bytes` past the last block of data.
    pub fn plan_extension(
        &mut self,
        settings: &LogSettings,
        limit_bytes: u64,
    ) -> Option<(Range<u64>, Preallocation)> {
        if !self.created
            || self.is_releasing
            || self.extending.is_some()
            || self.mean_write_bytes == 0
        {
            return None;
        }
        let (space, (step_min, step_max)) = self.extension_steps(settings);
        // An extension for every write or two costs more than letting the writes grow the file.
        if limit_bytes / 4 < self.mean_write_bytes as u64 {
            return None;
        }
        let limit_bytes = block_start(limit_bytes);
        let from = self
            .extended_to
            .max(self.issued_to)
            .max(block_end(self.end));
        let step = block_end(from.clamp(step_min.max(BLOCK), step_max.max(BLOCK))).min(limit_bytes);
        let to = (from + step)
            .min(block_end(settings.segment_bytes_max))
            .min(block_end(self.end).saturating_add(limit_bytes));
        let headroom = from - block_end(self.end);
        // A write that overlaps an extension must wait for it. Reserving is faster than writing, so
        // starting further ahead keeps large writes from blocking.
        let from = match space {
            Preallocation::Reserved if headroom == 0 => block_end(from + step / 4),
            _ => from,
        };
        (headroom < step / 2 && from < to).then_some((from..to, space))
    }

    /// Records that a planned extension was submitted.
    pub fn on_extension_issued(&mut self, operation: OperationId, range: Range<u64>) {
        self.allocated_to = self.allocated_to.max(range.end);
        self.extending = Some((operation, range));
    }

    /// Completes the in-flight extension.
    pub fn on_extended(&mut self, succeeded: bool) {
        if let Some((_, range)) = self.extending.take() {
            if succeeded {
                self.extended_to = range.end;
            } else {
                // Suppresses retries until the next write.
                self.mean_write_bytes = 0;
            }
        }
    }

    /// Discards all data from the batch boundary `end`, which may be below the durable position. No
    /// write may be in flight.
    pub fn truncate(&mut self, end: u64, end_offset: Offset) {
        assert!(
            self.in_flight.is_empty(),
            "truncation with a write in flight"
        );
        let mut crc_known = end == self.end;
        self.staged.retain(|batch| batch.end() <= end);
        self.unwritten.retain_mut(|range| {
            range.end = range.end.min(end);
            range.start < range.end
        });
        if end < self.durable_position {
            self.durable_position = end;
            self.durable_offset = end_offset;
            self.partial_block = if end.is_multiple_of(BLOCK) {
                PartialBlock::Cached(Bytes::new())
            } else {
                PartialBlock::OnDisk
            };
        }
        self.end = end;
        self.end_offset = end_offset;
        self.issued_to = block_end(end);
        self.extended_to = block_start(end);
        self.allocated_to = end;
        if end == 0 {
            self.crc = Some(0);
            self.first_append_ms = None;
            crc_known = true;
        }
        if !crc_known {
            self.crc = None;
        }
    }
}

/// Extends the running CRC-32C `crc` with `batch`. `batch_crc` covers all but the first bytes of
/// the batch, so for a large batch the CRCs are combined without rereading it.
pub(super) fn add_batch_crc(crc: u32, batch: &[u8], batch_crc: u32) -> u32 {
    const COMBINE_BYTES_MIN: usize = 16 << 10;
    let covered = corelog_batch::CRC_COVERS_FROM;
    match batch.get(..covered) {
        Some(prefix) if batch.len() >= COMBINE_BYTES_MIN => {
            let shift = corelog_batch::CrcShift::for_length(batch.len() - covered);
            shift.combine(crc32c::crc32c_append(crc, prefix), batch_crc)
        }
        _ => crc32c::crc32c_append(crc, batch),
    }
}

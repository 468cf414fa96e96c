//! Stages the batches of an active segment and schedules their block writes.
//! A batch is *staged* while it is held in memory, from its append until it is durable.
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
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Buf, Bytes};
use corelog_base::disk::{DiskRequest, LogFile, Preallocation};
use corelog_base::ids::{Offset, Position};
use corelog_base::invariants::{Checker, invariant, invariant_eq};
use corelog_base::limits::{BLOCK_BYTES, EXTEND_BYTES_MIN};
use corelog_batch::{BatchHeader, CrcShift};

use super::append_buffer::IN_PLACE_BYTES_MIN;
use super::batch_check::{add_batch_crc, record_count};
use super::cursor::Cursor;
use super::io::LogIo;
use super::operations::SmallAppend;
use super::task::{AppendTask, Task};
use super::{DiskQueue, LogSettings, StepBytes};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The largest write that the journal may take over.
const JOURNALED_BYTES_MAX: u64 = 256 << 10;
/// Zeros spare each write an update of the file system's metadata. From this mean write size, they cost more than that update.
const ZERO_FILLED_WRITE_BYTES_MAX: usize = 8 << 10;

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
    /// The first of `bytes` again, in memory from which they need not be copied for a write. Usually empty.
    head: Bytes,
    pub start: Cursor,
    pub end_offset: Offset,
    /// The appender's `running_crc` before this batch.
    crc_before: u32,
}

impl StagedBatch {
    fn end(&self) -> u64 {
        self.start.position + self.bytes.len() as u64
    }
}

#[derive(Debug)]
struct InFlightWrite {
    blocks: Range<u64>,
    new_data: Range<u64>,
}

/// The bytes from the preceding block boundary to the durable position, which the next write must
/// include.
#[derive(Debug)]
enum PartialBlock {
    Cached(Vec<Bytes>),
    OnDisk,
    Reading,
}

impl PartialBlock {
    fn before(position: u64) -> Self {
        if position.is_multiple_of(BLOCK) {
            Self::Cached(Vec::new())
        } else {
            Self::OnDisk
        }
    }
}

/// The write state of one active segment.
#[derive(Debug)]
pub(super) struct SegmentAppender {
    /// Base offset of the segment.
    base: Offset,
    /// Whether the segment file durably exists.
    created: bool,
    /// A CRC-32C that ends at `end`, and covers at least the staged batches.
    running_crc: u32,
    /// Whether it covers the whole segment.
    is_crc_complete: bool,
    /// Append time of the segment's first batch, in milliseconds.
    first_append_ms: Option<u64>,
    partial_block: PartialBlock,
    durable_position: u64,
    durable_offset: Offset,
    /// The offset and position of the last batch that this appender has made durable.
    last_batch: Option<(Offset, u64)>,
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
    extending: Option<Range<u64>>,
    /// Moving average of recent write sizes. The last write alone is misleading, because a large
    /// batch often starts or ends with a single-block write.
    mean_write_bytes: usize,
    /// Whether the journal was in use at the last write. The segment is then written in larger pieces, which need no zeros.
    is_journaled: bool,
}

impl SegmentAppender {
    /// Creates the appender for a segment that is durable up to `end`, in a file of `file_bytes`.
    pub fn new(
        end: Cursor,
        file_bytes: u64,
        crc: Option<u32>,
        first_append_ms: Option<u64>,
    ) -> Self {
        let base = end.base;
        let end_offset = end.offset;
        let end = end.position;
        let crc = if end == 0 { Some(0) } else { crc };
        Self {
            base,
            created: true,
            running_crc: crc.unwrap_or(0),
            is_crc_complete: crc.is_some(),
            first_append_ms,
            partial_block: PartialBlock::before(end),
            durable_position: end,
            durable_offset: end_offset,
            last_batch: None,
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
            is_journaled: false,
        }
    }

    /// Creates the appender for a segment whose file does not exist yet.
    pub fn without_file(base: Offset) -> Self {
        Self {
            created: false,
            ..Self::new(Cursor::start_of(base), 0, None, None)
        }
    }

    pub fn base(&self) -> Offset {
        self.base
    }

    pub fn last_batch(&self) -> Option<(Offset, u64)> {
        self.last_batch
    }

    pub fn is_created(&self) -> bool {
        self.created
    }

    /// The CRC-32C of the segment up to its end, if known.
    pub fn crc(&self) -> Option<u32> {
        self.is_crc_complete.then_some(self.running_crc)
    }

    pub fn first_append_ms(&self) -> Option<u64> {
        self.first_append_ms
    }

    pub fn is_empty(&self) -> bool {
        self.end == 0
    }

    /// The end of the last batch, durable or not.
    pub fn end(&self) -> Cursor {
        Cursor::new(self.base, self.end_offset, self.end)
    }

    /// The location below which everything is durable.
    pub fn durable_end(&self) -> Cursor {
        Cursor::new(self.base, self.durable_offset, self.durable_position)
    }

    /// Whether the file exists and the appender is idle.
    pub fn is_flushed(&self) -> bool {
        self.created && self.is_idle()
    }

    /// Bytes that are not durable.
    #[inline]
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

    /// Stages a batch at the end. [`SegmentAppender::flush`] writes it, and takes its first bytes from `head`.
    #[inline]
    pub fn append(&mut self, header: &BatchHeader, bytes: Bytes, head: Bytes, time_ms: u64) {
        debug_assert!(bytes.starts_with(&head), "head differs from its batch");
        let start = self.end();
        let crc_before = self.running_crc;
        self.running_crc = add_batch_crc(crc_before, &bytes, header.crc);
        self.first_append_ms.get_or_insert(time_ms);
        self.end += bytes.len() as u64;
        self.end_offset = start.offset.plus(record_count(header));
        assert!(
            self.end_offset > start.offset,
            "staged batch does not advance the end offset"
        );
        self.staged.push_back(StagedBatch {
            bytes,
            head,
            start,
            end_offset: self.end_offset,
            crc_before,
        });
        match self.unwritten.back_mut() {
            Some(last) if last.end == start.position => last.end = self.end,
            _ => self.unwritten.push_back(start.position..self.end),
        }
    }

    /// Issues every request that is possible now. At most `preallocation_bytes` are allocated past
    /// the last block of data.
    pub fn flush(
        &mut self,
        settings: &LogSettings,
        preallocation_bytes: u64,
        io: &mut LogIo,
        queue: &mut dyn DiskQueue,
    ) {
        if !self.created {
            return self.create_file(io, queue);
        }
        let file = LogFile::Segment(self.base);
        // Direct I/O writes whole blocks, so the next write repeats the durable bytes of the last block. They are not
        // in memory after a restart, a truncation or an idle period.
        if !self.staged.is_empty() && matches!(self.partial_block, PartialBlock::OnDisk) {
            self.partial_block = PartialBlock::Reading;
            let start = block_start(self.durable_position);
            let length = (self.durable_position - start) as usize;
            let task = Task::Append(AppendTask::ReadPartialBlock);
            io.read(queue, task, file, start, length);
        }
        // The file is being truncated, which could cut off a write that completes first.
        if self.is_releasing {
            return;
        }
        while let Some(range) = self.start_write(settings) {
            let task = Task::Append(AppendTask::Write(range.start));
            io.write(queue, task, file, range.start, self.parts(range.clone()));
            // A later flush by the journal must not run out of space, so the range must be allocated.
            if matches!(&self.in_flight[..], [only] if only.new_data == (self.durable_position..self.end))
                && self.mean_write_bytes < settings.extend_below_bytes
                && range.end <= self.extended_to.min(range.start + JOURNALED_BYTES_MAX)
            {
                let is_tiny = self.mean_write_bytes < ZERO_FILLED_WRITE_BYTES_MAX;
                queue.operations().mark_small_append(SmallAppend {
                    from: self.durable_position,
                    crc: self.staged_crc(),
                    is_tiny,
                });
            }
        }
        if let Some((range, mode)) = self.plan_extension(settings, preallocation_bytes) {
            assert!(range.start >= self.end, "invariant 5: extension over data");
            let request = DiskRequest::Extend {
                file: io.file(file),
                from: Position(range.start),
                to: Position(range.end),
                mode,
            };
            io.submit(queue, Task::Append(AppendTask::Extend), request);
            self.allocated_to = self.allocated_to.max(range.end);
            self.extending = Some(range);
        }
    }

    /// The CRC-32C of the staged batches, of which there must be one.
    fn staged_crc(&self) -> u32 {
        // Combining is an exclusive or, so it also removes the earlier bytes from a CRC.
        let shift = CrcShift::for_length(self.staged_bytes() as usize);
        shift.combine(self.staged[0].crc_before, self.running_crc)
    }

    /// Creates the segment file, unless that is already in progress.
    pub fn create_file(&mut self, io: &mut LogIo, queue: &mut dyn DiskQueue) {
        let task = Task::Append(AppendTask::Create);
        if !io.is_running(task) {
            // Many logs never get a record.
            self.allocated_to = if self.is_empty() { 0 } else { EXTEND_BYTES_MIN };
            io.create(queue, task, LogFile::Segment(self.base), self.allocated_to);
        }
    }

    pub fn on_created(&mut self) {
        assert!(!self.created, "segment {} was created twice", self.base);
        self.created = true;
        self.extended_to = self.allocated_to;
    }

    /// Caches the partial block. Returns false if the read was short.
    pub fn on_partial_block_read(&mut self, bytes: &Bytes) -> bool {
        let length = (self.durable_position - block_start(self.durable_position)) as usize;
        if bytes.len() < length {
            return false;
        }
        self.partial_block = PartialBlock::Cached(vec![Bytes::copy_from_slice(&bytes[..length])]);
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

    /// Marks the next write as in flight, if one is possible, and returns its byte range.
    fn start_write(&mut self, settings: &LogSettings) -> Option<Range<u64>> {
        if !matches!(self.partial_block, PartialBlock::Cached(_))
            || self.in_flight.len() >= settings.writes_in_flight_max.max(1)
        {
            return None;
        }
        let (index, new_data) = (0..self.unwritten.len()).find_map(|index| {
            Some((index, self.writable(self.unwritten.get(index)?, settings)?))
        })?;
        let range = self.unwritten.remove(index)?;
        // Insert the later range first, so that `index` remains valid.
        if new_data.end < range.end {
            self.unwritten.insert(index, new_data.end..range.end);
        }
        if range.start < new_data.start {
            self.unwritten.insert(index, range.start..new_data.start);
        }
        let write = block_start(new_data.start)..new_data.end;
        let blocks = write.start..block_end(write.end);
        let is_disjoint = self.in_flight.iter().all(|pending| {
            blocks.end <= pending.blocks.start || pending.blocks.end <= blocks.start
        });
        assert!(is_disjoint, "invariant 1: concurrent writes to one block");
        self.issued_to = self.issued_to.max(blocks.end);
        let bytes = (write.end - write.start) as usize;
        self.mean_write_bytes = match self.mean_write_bytes {
            0 => bytes,
            mean => (mean - mean / 8 + bytes / 8).max(1),
        };
        self.in_flight.push(InFlightWrite { blocks, new_data });
        Some(write)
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
        // The disk may reorder concurrent requests, so the zeros of an extension could overwrite the data.
        if let Some(extension) = &self.extending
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

    /// Completes the write at `position`. Returns the durable end offset if it has advanced.
    ///
    /// Writes complete in any order. A batch is durable only once all earlier bytes are, because
    /// recovery stops at the first hole that a power loss leaves.
    pub fn on_written(&mut self, position: u64, is_journaled: bool) -> Option<Offset> {
        self.is_journaled = is_journaled;
        let mut writes = self.in_flight.iter();
        let index = writes.position(|write| write.blocks.start == position);
        self.in_flight.remove(index.expect("no write in flight"));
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
        // No batch becomes durable if this write has overtaken an earlier one, or covers only a part of a batch.
        let last = &self.staged[durable_batches.checked_sub(1)?];
        let durable_position = last.end();
        let durable_offset = last.end_offset;
        self.last_batch = Some((last.start.offset, last.start.position));
        let start = block_start(durable_position);
        let PartialBlock::Cached(partial_block) = &mut self.partial_block else {
            unreachable!("invariant 4: a write started without the partial block");
        };
        if start >= self.durable_position {
            partial_block.clear();
        }
        let durable = self.staged.drain(..durable_batches);
        for batch in durable.filter(|batch| batch.end() > start) {
            let mut bytes = batch.bytes;
            let is_large = bytes.len() >= IN_PLACE_BYTES_MIN;
            bytes.advance(start.saturating_sub(batch.start.position) as usize);
            // A few bytes must not keep a large batch in memory.
            if is_large {
                bytes = Bytes::copy_from_slice(&bytes);
            }
            partial_block.push(bytes);
        }
        let cached_bytes: usize = partial_block.iter().map(Bytes::len).sum();
        invariant_eq!(4, cached_bytes as u64, durable_position - start);
        self.durable_position = durable_position;
        self.durable_offset = durable_offset;
        Some(durable_offset)
    }

    /// Returns the buffers for `range`, which must not start before the partial block.
    fn parts(&self, range: Range<u64>) -> Vec<Bytes> {
        assert!(
            block_start(self.durable_position) <= range.start,
            "range starts before the partial block"
        );
        let partial_block = match &self.partial_block {
            PartialBlock::Cached(parts) if range.start < self.durable_position => &parts[..],
            _ => &[],
        };
        let mut parts = Vec::with_capacity(partial_block.len() + self.staged.len() + 1);
        parts.extend_from_slice(partial_block);
        let first = self
            .staged
            .partition_point(|batch| batch.end() <= range.start);
        for batch in self.staged.range(first..) {
            if batch.start.position >= range.end {
                break;
            }
            let from = (range.start.max(batch.start.position) - batch.start.position) as usize;
            let to = (range.end.min(batch.end()) - batch.start.position) as usize;
            let middle = batch.head.len().clamp(from, to);
            if from < middle {
                parts.push(batch.head.slice(from..middle));
            }
            if middle < to {
                parts.push(batch.bytes.slice(middle..to));
            }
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
    fn extension_steps(&self, settings: &LogSettings) -> (Preallocation, StepBytes) {
        let StepBytes { min, max } = settings.extend_bytes;
        if self.mean_write_bytes >= settings.extend_below_bytes {
            (Preallocation::Reserved, settings.reserve_bytes)
        } else if self.is_journaled || self.mean_write_bytes >= ZERO_FILLED_WRITE_BYTES_MAX {
            (
                Preallocation::Reserved,
                StepBytes {
                    min: min.max(max / 8),
                    max,
                },
            )
        } else {
            (Preallocation::ZeroFilled, settings.extend_bytes)
        }
    }

    /// The most bytes that the appender would preallocate: it extends when half a step is left.
    pub fn useful_preallocation(&self, settings: &LogSettings) -> u64 {
        let (_, steps) = self.extension_steps(settings);
        steps.max + steps.max / 2
    }

    /// Truncates the file so that `keep_bytes` remain preallocated. Writes wait for the completion.
    pub fn release(&mut self, keep_bytes: u64, io: &mut LogIo, queue: &mut dyn DiskQueue) {
        assert!(self.is_idle(), "invariant 6: release during a write");
        self.is_releasing = true;
        let length = block_end(self.end) + block_start(keep_bytes);
        let task = Task::Append(AppendTask::Release(length));
        io.truncate(queue, task, self.base, length);
    }

    /// The file has been truncated to `length_bytes`.
    pub fn on_released(&mut self, length_bytes: u64) {
        assert!(self.is_releasing, "no release in flight");
        self.is_releasing = false;
        self.allocated_to = length_bytes;
        self.extended_to = self.extended_to.min(length_bytes);
    }

    /// The range to preallocate now, if any. It ends at most `limit_bytes` past the last block of data.
    fn plan_extension(
        &self,
        settings: &LogSettings,
        limit_bytes: u64,
    ) -> Option<(Range<u64>, Preallocation)> {
        if self.extending.is_some() || self.mean_write_bytes == 0 {
            return None;
        }
        let (mut space, steps) = self.extension_steps(settings);
        // Zeros would multiply the bytes that the first records of a new topic write.
        if self.extended_to == 0 && space == Preallocation::ZeroFilled {
            space = Preallocation::Reserved;
        }
        // An extension for every write or two costs more than letting the writes grow the file.
        if limit_bytes / 4 < self.mean_write_bytes as u64 {
            return None;
        }
        let limit_bytes = block_start(limit_bytes);
        let from = self
            .extended_to
            .max(self.issued_to)
            .max(block_end(self.end));
        let step =
            block_end(from.clamp(steps.min.max(BLOCK), steps.max.max(BLOCK))).min(limit_bytes);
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

    /// Completes the in-flight extension.
    pub fn on_extended(&mut self, succeeded: bool) {
        let range = self.extending.take().expect("no extension in flight");
        if succeeded {
            self.extended_to = range.end;
        } else {
            // Suppresses retries until the next write.
            self.mean_write_bytes = 0;
        }
    }

    /// Discards all data from the batch boundary `end`, which may be below the durable position. No
    /// write may be in flight.
    pub fn truncate(&mut self, end: Cursor) {
        assert_eq!(end.base, self.base, "truncation of another segment");
        let end_offset = end.offset;
        let end = end.position;
        assert!(
            self.in_flight.is_empty(),
            "truncation with a write in flight"
        );
        if end == 0 {
            self.running_crc = 0;
            self.is_crc_complete = true;
            self.first_append_ms = None;
        } else if end != self.end {
            self.is_crc_complete = false;
            let first_discarded = self.staged.iter().find(|batch| batch.end() > end);
            self.running_crc = first_discarded.map_or(0, |batch| batch.crc_before);
        }
        self.staged.retain(|batch| batch.end() <= end);
        self.unwritten.retain_mut(|range| {
            range.end = range.end.min(end);
            range.start < range.end
        });
        if end < self.durable_position {
            self.durable_position = end;
            self.durable_offset = end_offset;
            self.last_batch = None;
            self.partial_block = PartialBlock::before(end);
        }
        self.end = end;
        self.end_offset = end_offset;
        self.issued_to = block_end(end);
        self.extended_to = block_start(end);
        self.allocated_to = end;
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let mut next = self.durable_end();
        for batch in checker.walk(&self.staged) {
            invariant_eq!(2, batch.start, next);
            next = Cursor::new(self.base, batch.end_offset, batch.end());
        }
        invariant_eq!(2, self.end(), next);

        let in_flight = self.in_flight.iter().map(|write| &write.blocks);
        let busy = in_flight.chain(&self.extending);
        invariant!(
            1,
            are_disjoint(busy),
            "writes {:?} and extension {:?} overlap",
            self.in_flight,
            self.extending
        );

        let staged = self.durable_position..self.end;
        let new_data = self.in_flight.iter().map(|write| &write.new_data);
        let mut pending = checker.walk(&self.unwritten).chain(new_data);
        let is_covered = staged.is_empty() || pending.clone().next().is_some();
        let is_valid = is_covered
            && are_disjoint(pending.clone())
            && pending.all(|range| staged.start <= range.start && range.end <= staged.end);
        invariant!(
            3,
            is_valid,
            "bytes {staged:?} are staged, with {:?} unwritten and writes {:?}",
            self.unwritten,
            self.in_flight
        );
    }
}

fn are_disjoint<'a>(mut ranges: impl Iterator<Item = &'a Range<u64>> + Clone) -> bool {
    while let Some(range) = ranges.next() {
        if ranges
            .clone()
            .any(|other| range.start < other.end && other.start < range.end)
        {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::harness::batch;

    fn with_staged_batch() -> SegmentAppender {
        let mut appender = SegmentAppender::without_file(Offset::ZERO);
        let bytes = batch(100, 1);
        let header = BatchHeader::parse(&bytes).expect("the batch is invalid");
        appender.append(&header, bytes, Bytes::new(), 0);
        appender.check_invariants(&mut Checker::default());
        appender
    }

    #[test]
    #[should_panic = "invariant 2 of corelog_log::appender"]
    fn durable_position_inside_a_batch_violates_an_invariant() {
        let mut appender = with_staged_batch();
        appender.durable_position += 1;
        appender.check_invariants(&mut Checker::default());
    }

    #[test]
    #[should_panic = "invariant 3 of corelog_log::appender"]
    fn staged_bytes_that_no_write_covers_violate_an_invariant() {
        let mut appender = with_staged_batch();
        appender.unwritten.clear();
        appender.check_invariants(&mut Checker::default());
    }

    /// Bytes that change after their validation would change a checksum that reads them again.
    #[test]
    fn checksums_of_the_segment_and_the_journal_are_derived_from_those_of_the_batches() {
        let mut appender = with_staged_batch();
        let mut intact = appender.staged[0].bytes.to_vec();
        for value_bytes in [1, 1_000, 70_000] {
            let mut bytes = batch(value_bytes, 2).to_vec();
            let header = BatchHeader::parse(&bytes).expect("the batch is invalid");
            intact.extend(&bytes);
            bytes[corelog_batch::CRC_COVERS_FROM..].fill(0);
            appender.append(&header, bytes.into(), Bytes::new(), 0);
        }
        assert_eq!(appender.crc(), Some(crc32c::crc32c(&intact)));

        let first = appender.staged.pop_front().expect("no batch");
        appender.durable_position = first.end();
        assert_eq!(
            appender.staged_crc(),
            crc32c::crc32c(&intact[first.bytes.len()..])
        );
    }
}

//! Reads complete batches from memory if they are staged (not yet durable), or else from a segment
//! through its index.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::ids::Offset;
use corelog_base::limits::{BLOCK_BYTES, FETCH_BYTES_MAX};
use corelog_batch::BatchHeader;

use crate::batch_check::{BatchCheck, check_batch, check_header, is_misplaced, next_offset};
use crate::cursor::{Chunk, Cursor};
use crate::progress::LogResult;
use crate::segment_set::SegmentSet;
use crate::status::Status;
use crate::store::Store;
use crate::task::Task;
use crate::{BatchChunks, DiskQueue, LogError, LogProgress, ReadId};

/// Maximum number of cached read end positions, which let sequential reads bypass the index.
const CURSORS_MAX: usize = 4;
/// A segment of at most this many bytes is read from its start.
const UNINDEXED_READ_BYTES_MAX: u64 = 64 << 10;

/// The arguments of [`crate::Log::read`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequest {
    pub offset: Offset,
    pub bytes_max: usize,
    pub up_to: Offset,
    pub mode: ReadMode,
}

/// How a read treats the batch that contains the requested offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// Return it even if it exceeds the byte limit.
    AtLeastOne,
    /// Like `AtLeastOne`, with low priority.
    Background,
    /// Fail rather than issue a read above the byte limit for it.
    Bounded,
    /// Only determine its position.
    Locate,
}

/// The disk reads in progress.
#[derive(Debug, Default)]
pub(super) struct BatchReads {
    pending: Vec<PendingRead>,
    /// The locations at which recent reads ended, oldest first.
    cursors: Vec<Cursor>,
}

#[derive(Debug)]
struct PendingRead {
    id: ReadId,
    base: Offset,
    request: ReadRequest,
    step: Step,
}

/// The next disk read to issue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadPlan {
    from: Cursor,
    length: usize,
    /// The position comes from an index file and is not yet verified.
    is_hint: bool,
}

impl ReadPlan {
    fn verified(from: Cursor, length: usize) -> Self {
        Self {
            from,
            length,
            is_hint: false,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Waits for the segment's index.
    AwaitingIndex,
    Planned(ReadPlan),
    Reading(ReadPlan),
}

/// The result of parsing one chunk of a segment.
enum ChunkOutcome {
    /// The batches to return, and the location of the batch after them.
    Served(Bytes, Cursor),
    /// The chunk was not sufficient, and the read continues with this step.
    Retry(Step),
}

impl BatchReads {
    pub fn start(&mut self, mut request: ReadRequest, store: &mut Store) -> ReadId {
        let id = store.status.next_read_id();
        request.bytes_max = request.bytes_max.min(FETCH_BYTES_MAX);
        if let Some(base) = store.segments.containing(request.offset) {
            self.pending.push(PendingRead {
                id,
                base,
                request,
                step: Step::AwaitingIndex,
            });
        } else {
            // Recovery has failed, so the log end is known only from the checkpoint.
            assert!(request.mode != ReadMode::Locate, "no segment to truncate");
            let start = Cursor::start_of(request.offset);
            let error = store.io.corrupt_batch(start, "segment file is missing");
            store.status.report(LogProgress::Read(id, Err(error)));
        }
        id
    }

    pub fn pins(&self, base: Offset) -> bool {
        self.pending.iter().any(|read| read.base == base)
    }

    pub fn awaited_indexes(&self) -> impl Iterator<Item = Offset> {
        self.pending.iter().filter_map(PendingRead::awaited_index)
    }

    pub fn planned_segments(&self) -> impl Iterator<Item = Offset> {
        let planned = self
            .pending
            .iter()
            .filter(|read| read.awaited_index().is_none());
        planned.map(|read| read.base)
    }

    pub fn on_replaced(&mut self, bases: &Range<Offset>) {
        self.cursors.retain(|cursor| !bases.contains(&cursor.base));
        for read in self
            .pending
            .iter_mut()
            .filter(|read| bases.contains(&read.base))
        {
            read.base = bases.start;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Issues every read whose file position is known.
    pub fn advance(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) {
        for read in &mut self.pending {
            let plan = match read.step {
                Step::Reading(_) => None,
                Step::Planned(plan) => Some(plan),
                Step::AwaitingIndex if store.segments.swap.blocks(read.base) => None,
                Step::AwaitingIndex => read.plan(&self.cursors, store),
            };
            if let Some(plan @ ReadPlan { from, length, .. }) = plan {
                let limit = store.segments.durable_end_of(read.base).position;
                let length = from.clamp_length(length.max(BLOCK_BYTES), limit);
                let task = match read.request.mode {
                    ReadMode::Background => Task::BackgroundRead(read.id),
                    _ => Task::Read(read.id),
                };
                store.io.read_at(queue, task, from, length);
                read.step = Step::Reading(plan);
            }
        }
    }

    /// Handles a completed disk read. Returns the result of a [`ReadMode::Locate`] read, and reports
    /// all others.
    pub fn on_read(
        &mut self,
        id: ReadId,
        chunk: LogResult<Chunk>,
        store: &mut Store,
    ) -> LogResult<Option<Cursor>> {
        let Some(index) = self.pending.iter().position(|read| read.id == id) else {
            return Ok(None); // A truncation or reset canceled the read.
        };
        let read = &mut self.pending[index];
        let chunk = chunk.map_err(|error| store.io.segment_error(read.base, error));
        let result = match chunk.and_then(|chunk| read.parse(&chunk, store)) {
            Ok(ChunkOutcome::Retry(step)) => {
                read.step = step;
                return Ok(None);
            }
            Ok(ChunkOutcome::Served(bytes, next)) => {
                self.cache_cursor(next);
                Ok((bytes, next))
            }
            Err(error) => Err(error),
        };
        let read = self.pending.swap_remove(index);
        if let Err(LogError::Corruption(_)) = result {
            store.status.report_corruption(read.base);
        }
        if read.request.mode == ReadMode::Locate {
            return result.map(|(_, cursor)| Some(cursor));
        }
        // Empty if `up_to` is within the first batch.
        let chunks = result.map(|(bytes, _)| Vec::from_iter((!bytes.is_empty()).then_some(bytes)));
        store.status.report(LogProgress::Read(id, chunks));
        Ok(None)
    }

    fn cache_cursor(&mut self, cursor: Cursor) {
        if self.cursors.contains(&cursor) {
            return;
        }
        if self.cursors.len() >= CURSORS_MAX {
            self.cursors.remove(0);
        }
        self.cursors.push(cursor);
    }

    pub fn evict_cursors(&mut self, base: Offset) {
        self.cursors.retain(|cursor| cursor.base != base);
    }

    pub fn cancel_from(&mut self, offset: Offset, status: &mut Status) {
        self.cursors.clear();
        let is_truncated = |read: &mut PendingRead| read.request.offset >= offset;
        for read in self.pending.extract_if(.., is_truncated) {
            let error = LogError::Truncated { offset };
            status.report(LogProgress::Read(read.id, Err(error)));
        }
    }

    /// Fails the reads that wait for the index of `base`. Returns `error` if one of them is a
    /// [`ReadMode::Locate`] read.
    pub fn fail_waiting(
        &mut self,
        base: Offset,
        error: &LogError,
        status: &mut Status,
    ) -> LogResult {
        let mut located = Ok(());
        let is_waiting = |read: &PendingRead| read.awaited_index() == Some(base);
        while let Some(index) = self.pending.iter().position(is_waiting) {
            let read = self.pending.swap_remove(index);
            match read.request.mode {
                ReadMode::Locate => located = Err(error.clone()),
                _ => status.report(LogProgress::Read(read.id, Err(error.clone()))),
            }
        }
        located
    }
}

impl ReadRequest {
    pub fn new(offset: Offset, bytes_max: usize, up_to: Offset, mode: ReadMode) -> Self {
        Self {
            offset,
            bytes_max,
            up_to,
            mode,
        }
    }

    /// Serves the request from the batches that are not durable yet.
    pub(super) fn read_staged(&self, segments: &SegmentSet) -> BatchChunks {
        let mut chunks = BatchChunks::new();
        let mut bytes = 0;
        let staged = segments.staged();
        for batch in staged.skip_while(|batch| batch.end_offset <= self.offset) {
            bytes += batch.bytes.len();
            if batch.end_offset > self.up_to || (!chunks.is_empty() && bytes > self.bytes_max) {
                break;
            }
            chunks.push(batch.bytes.clone());
        }
        chunks
    }
}

impl PendingRead {
    fn awaited_index(&self) -> Option<Offset> {
        (self.step == Step::AwaitingIndex).then_some(self.base)
    }

    /// Determines the file range to read. Returns `None` if the index must be loaded first.
    fn plan(&self, cursors: &[Cursor], store: &mut Store) -> Option<ReadPlan> {
        let segments = &mut store.segments;
        let base = self.base;
        let offset = self.request.offset;
        let bytes_max = self.request.bytes_max;
        let is_match = |cursor: &&Cursor| cursor.base == base && cursor.offset == offset;
        if let Some(cursor) = cursors.iter().find(is_match) {
            return Some(ReadPlan::verified(*cursor, bytes_max));
        }
        let durable_bytes = segments.durable_end_of(base).position;
        let Some(range) = segments.find_range(base, offset) else {
            let whole = ReadPlan::verified(Cursor::start_of(base), durable_bytes as usize);
            return (durable_bytes <= UNINDEXED_READ_BYTES_MAX).then_some(whole);
        };
        let from = Cursor::new(base, range.offset, range.position);
        let range_end = range.end_position.unwrap_or(durable_bytes);
        // Every batch starts within one interval of its index entry, however large the last one is.
        let skipped = if range.offset == offset {
            0
        } else {
            from.clamp_length(store.settings.index_interval_bytes as usize, range_end)
        };
        Some(ReadPlan {
            from,
            length: bytes_max + skipped,
            is_hint: segments[base].is_index_hint(),
        })
    }

    /// Skips the batches before the requested offset, then collects complete batches.
    fn parse(&self, chunk: &Chunk, store: &mut Store) -> LogResult<ChunkOutcome> {
        let Step::Reading(plan) = self.step else {
            unreachable!("read completed in step {:?}", self.step);
        };
        let request = self.request;
        let state = store.state.latest();
        let limit = store.segments.durable_end_of(self.base);
        let end = limit.offset.min(request.up_to);
        let is_locating = request.mode == ReadMode::Locate;
        // A position from an index file is trusted only after the batch header confirms it.
        let is_hint = |at: Cursor| plan.is_hint && at == plan.from;
        let check = |at: Cursor| check_batch(chunk.at(at), at.offset, state.epoch_at(at.offset));

        let mut cursor = plan.from;
        let first = loop {
            if is_locating && !is_hint(cursor) && cursor.offset == request.offset {
                return Ok(ChunkOutcome::Served(Bytes::new(), cursor));
            }
            if cursor.offset >= end {
                break BatchCheck::Invalid(format!("batches end before offset {}", request.offset));
            }
            match check_header(chunk.at(cursor), cursor.offset) {
                BatchCheck::Valid(header, bytes) if next_offset(&header) <= request.offset => {
                    // The body of a skipped batch need not be in the chunk.
                    if cursor.position + bytes as u64 > limit.position {
                        break BatchCheck::Incomplete(bytes);
                    }
                    cursor.skip(&header);
                }
                BatchCheck::Valid(header, _) if next_offset(&header) > limit.offset => {
                    break BatchCheck::Invalid(String::from("batch overlaps the next segment"));
                }
                // The batch is about to be truncated, so its body need not be valid.
                BatchCheck::Valid(..) if is_locating => {
                    return Ok(ChunkOutcome::Served(Bytes::new(), cursor));
                }
                BatchCheck::Valid(..) => break check(cursor),
                other => break other,
            }
        };

        let is_incomplete = matches!(first, BatchCheck::Incomplete(_));
        match chunk.within(first, cursor, limit.position) {
            mut next @ BatchCheck::Valid(..) => {
                let batches = chunk.at(cursor);
                let mut taken = 0;
                // An invalid batch after the first ends the result. The next read reports it.
                while let BatchCheck::Valid(header, bytes) = next
                    && next_offset(&header) <= end
                    && (taken == 0 || taken + bytes <= request.bytes_max)
                {
                    taken += bytes;
                    cursor.skip(&header);
                    if cursor.offset == end {
                        break;
                    }
                    next = check(cursor);
                }
                let batches = chunk.bytes.slice_ref(&batches[..taken]);
                Ok(ChunkOutcome::Served(batches, cursor))
            }
            BatchCheck::Incomplete(bytes) => {
                let bytes_max = request.bytes_max;
                if request.mode == ReadMode::Bounded && bytes > bytes_max {
                    let header = BatchHeader::parse(chunk.at(cursor)).ok().map(Box::new);
                    return Err(LogError::Oversized {
                        bytes,
                        bytes_max,
                        header,
                    });
                }
                let plan = ReadPlan::verified(cursor, bytes.max(bytes_max));
                Ok(ChunkOutcome::Retry(Step::Planned(plan)))
            }
            BatchCheck::Invalid(reason) => {
                if is_hint(cursor) && (is_incomplete || is_misplaced(&chunk.bytes, cursor.offset)) {
                    store.segments.reject_index(self.base);
                    return Ok(ChunkOutcome::Retry(Step::AwaitingIndex));
                }
                Err(store.io.corrupt_batch(cursor, reason))
            }
        }
    }
}

//! Reads complete batches from staged data, or from a segment through its index.

use alloc::string::String;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::Log;
use super::batch_check::{BatchCheck, check_header, is_misplaced, next_offset};
use super::operations::DiskQueue;
use super::progress::{BatchChunks, LogError, LogProgress, ReadId, ReadStatus};
use super::segment::Index;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{Offset, Position};
use crate::limits::{BLOCK_BYTES, FETCH_BYTES_MAX, INDEX_INTERVAL_BYTES};

/// Maximum number of cached read end positions, which let sequential reads bypass the index.
const CURSORS_MAX: usize = 4;
/// A segment of at most this many bytes is read from its start.
const UNINDEXED_READ_BYTES_MAX: u64 = 64 << 10;

/// The location of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub base: Offset,
    pub offset: Offset,
    pub position: u64,
}

/// A read in progress.
#[derive(Debug)]
pub(super) struct PendingRead {
    id: ReadId,
    base: Offset,
    offset: Offset,
    bytes_max: usize,
    up_to: Offset,
    /// The read only locates the batch that contains `offset`, for a truncation.
    is_locating: bool,
    /// See [`Log::read_bounded`].
    is_bounded: bool,
    step: Step,
}

/// The next disk read to issue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadPlan {
    /// The offset of the batch at `position`.
    expected: Offset,
    position: u64,
    length: usize,
    /// The position comes from an index file and is not yet verified.
    is_hint: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Waits for the segment's index.
    AwaitingIndex,
    Planned(ReadPlan),
    Reading(ReadPlan),
}

impl PendingRead {
    pub(super) fn pins(&self, base: Offset) -> bool {
        self.base == base
    }

    pub(super) fn waits_for_index(&self) -> Option<Offset> {
        (self.step == Step::AwaitingIndex).then_some(self.base)
    }
}

/// The result of parsing one chunk of a segment.
enum ChunkOutcome {
    /// The batches to return, with the locations of the first one and of the batch after the last.
    Served {
        bytes: Bytes,
        first: Cursor,
        next: Cursor,
    },
    /// No complete batch was found. Read at least `needed_bytes` at `from`.
    Incomplete { from: Cursor, needed_bytes: usize },
    /// The data is not the expected batch.
    Invalid {
        position: u64,
        reason: String,
        /// The chunk does not start with the expected batch.
        is_misplaced: bool,
    },
}

impl Log {
    /// Reads complete batches below `up_to`, starting with the one that contains `offset`.
    ///
    /// Returns at most `bytes_max` bytes, except that the first batch is returned even if it is
    /// larger. The result may be shorter, because a read crosses neither a segment boundary nor the
    /// durable end. It is empty only if no complete batch lies in the range. The CRC and epoch of
    /// every batch read from disk are verified.
    ///
    /// # Panics
    /// If `offset` is below [`Log::start`] or `up_to` is above [`Log::end`].
    pub fn read(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
        queue: &mut DiskQueue<'_>,
    ) -> ReadStatus<BatchChunks> {
        assert!(
            offset >= self.start(),
            "read at offset {offset} is below the log start"
        );
        assert!(
            up_to <= self.end(),
            "read up to offset {up_to} is past the log end"
        );
        if offset >= up_to {
            return ReadStatus::Ready(BatchChunks::new());
        }
        if offset >= self.durable_end() {
            return ReadStatus::Ready(self.read_staged(offset, bytes_max, up_to));
        }
        let id = self.start_read(offset, bytes_max, up_to, false);
        self.advance(queue);
        ReadStatus::Pending(id)
    }

    /// As [`Log::read`], but completes with [`LogError::Oversized`] instead of loading a first batch larger than
    /// `bytes_max` from disk, so that the caller can reserve memory for it first.
    pub fn read_bounded(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
        queue: &mut DiskQueue<'_>,
    ) -> ReadStatus<BatchChunks> {
        let status = self.read(offset, bytes_max, up_to, queue);
        if let ReadStatus::Pending(id) = status
            && let Some(read) = self.reads.iter_mut().rfind(|read| read.id == id)
        {
            read.is_bounded = true;
        }
        status
    }

    /// Starts a read that locates the batch containing `offset`, for a truncation.
    pub(super) fn locate(&mut self, offset: Offset) {
        self.start_read(offset, 1, self.durable_end(), true);
    }

    fn start_read(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
        is_locating: bool,
    ) -> ReadId {
        self.last_read_id += 1;
        let id = ReadId(self.last_read_id);
        self.reads.push(PendingRead {
            id,
            base: self.segment_containing(offset).unwrap_or(Offset::ZERO),
            offset,
            bytes_max: bytes_max.min(FETCH_BYTES_MAX),
            up_to,
            is_locating,
            is_bounded: false,
            step: Step::AwaitingIndex,
        });
        id
    }

    fn read_staged(&self, offset: Offset, bytes_max: usize, up_to: Offset) -> BatchChunks {
        let mut chunks = BatchChunks::new();
        let mut bytes = 0;
        let staged = self
            .appenders
            .iter()
            .flat_map(|appender| appender.staged().iter());
        for batch in staged.skip_while(|batch| batch.end_offset <= offset) {
            let exceeds_limit =
                batch.end_offset > up_to || (bytes > 0 && bytes + batch.bytes.len() > bytes_max);
            if exceeds_limit {
                break;
            }
            bytes += batch.bytes.len();
            chunks.push(batch.bytes.clone());
        }
        chunks
    }

    /// Issues every read whose file position is known.
    pub(super) fn advance_reads(&mut self, queue: &mut DiskQueue<'_>) {
        for index in 0..self.reads.len() {
            let Some(read) = self.reads.get(index) else {
                break;
            };
            let (base, id) = (read.base, read.id);
            let plan = match &read.step {
                Step::Reading(_) => continue,
                Step::Planned(plan) => Some(*plan),
                Step::AwaitingIndex => self.plan_read(base, read.offset, read.bytes_max),
            };
            let Some(mut plan) = plan else {
                continue;
            };
            let remaining = self.durable_end_of(base).0.saturating_sub(plan.position);
            let remaining = usize::try_from(remaining).unwrap_or(usize::MAX);
            plan.length = plan.length.max(BLOCK_BYTES).min(remaining);
            let request = DiskRequest::Read {
                file: self.file(LogFile::Segment(base)),
                position: Position(plan.position),
                length_bytes: plan.length,
            };
            let length = plan.length;
            self.submit(
                queue,
                PlannedRequest::foreground(Task::Read { id, length }, request),
            );
            if let Some(read) = self.reads.get_mut(index) {
                read.step = Step::Reading(plan);
            }
        }
    }

    /// Determines the file range to read. Returns `None` if the segment's index must be loaded
    /// first.
    fn plan_read(&mut self, base: Offset, offset: Offset, bytes_max: usize) -> Option<ReadPlan> {
        let cached = self
            .cursors
            .iter()
            .find(|cursor| cursor.base == base && cursor.offset == offset);
        if let Some(cursor) = cached {
            return Some(ReadPlan {
                expected: offset,
                position: cursor.position,
                length: bytes_max,
                is_hint: false,
            });
        }
        let durable_bytes = self.durable_end_of(base).0;
        self.index_clock += 1;
        let last_used = self.index_clock;
        let segment = self.segment_mut(base)?;
        if let Some(range) = segment
            .index
            .entries()
            .and_then(|index| index.floor(offset))
        {
            segment.index_last_used = last_used;
            let skipped = match range.offset == offset {
                true => 0,
                false => range.end_position.unwrap_or(durable_bytes) - range.position,
            };
            return Some(ReadPlan {
                expected: range.offset,
                position: range.position,
                // Every batch starts within one interval of its index entry, however large the last one is.
                length: bytes_max.saturating_add(skipped.min(INDEX_INTERVAL_BYTES) as usize),
                is_hint: matches!(
                    segment.index,
                    Index::Complete {
                        from_file: true,
                        ..
                    }
                ),
            });
        }
        (durable_bytes <= UNINDEXED_READ_BYTES_MAX).then_some(ReadPlan {
            expected: base,
            position: 0,
            length: durable_bytes as usize,
            is_hint: false,
        })
    }

    /// Handles a completed disk read.
    pub(super) fn on_read(&mut self, id: ReadId, bytes: Result<Bytes, DiskError>, length: usize) {
        let Some(index) = self.reads.iter().position(|read| read.id == id) else {
            return;
        };
        let Some(read) = self.reads.get(index) else {
            return;
        };
        let base = read.base;
        let Step::Reading(plan) = read.step else {
            return;
        };
        let outcome = match bytes {
            Ok(bytes) => {
                let is_short_read = bytes.len() < length;
                self.extract_batches(read, plan, &bytes, is_short_read)
            }
            Err(DiskError::Missing) => ChunkOutcome::Invalid {
                position: 0,
                reason: String::from("segment file is missing"),
                is_misplaced: false,
            },
            Err(error) => {
                let read = self.reads.swap_remove(index);
                return self.finish_read(read, Err(LogError::Disk(error)));
            }
        };
        match outcome {
            ChunkOutcome::Served { bytes, first, next } => {
                let read = self.reads.swap_remove(index);
                self.cache_cursor(next);
                if read.is_locating {
                    self.on_located(first);
                } else {
                    // Empty if `up_to` is within the first batch.
                    let chunks = core::iter::once(bytes).filter(|chunk| !chunk.is_empty());
                    self.finish_read(read, Ok(chunks.collect()));
                }
            }
            ChunkOutcome::Incomplete { needed_bytes, .. }
                if read.is_bounded && needed_bytes > read.bytes_max =>
            {
                let read = self.reads.swap_remove(index);
                self.finish_read(read, Err(LogError::Oversized(needed_bytes)));
            }
            ChunkOutcome::Incomplete { from, needed_bytes } => {
                if let Some(read) = self.reads.get_mut(index) {
                    read.step = Step::Planned(ReadPlan {
                        expected: from.offset,
                        position: from.position,
                        length: needed_bytes.max(read.bytes_max),
                        is_hint: false,
                    });
                }
            }
            ChunkOutcome::Invalid {
                is_misplaced: true, ..
            } if plan.is_hint => {
                // The index file is wrong. Rebuild the index from the segment.
                if let Some(segment) = self.segment_mut(base) {
                    segment.index = Index::OnDisk;
                    segment.needs_index_rebuild = true;
                }
                if let Some(read) = self.reads.get_mut(index) {
                    read.step = Step::AwaitingIndex;
                }
            }
            ChunkOutcome::Invalid {
                position, reason, ..
            } => {
                let error = self.corruption(LogFile::Segment(base), position, reason);
                let read = self.reads.swap_remove(index);
                self.report_corruption(base);
                self.finish_read(read, Err(error));
            }
        }
    }

    fn finish_read(&mut self, read: PendingRead, result: Result<BatchChunks, LogError>) {
        match result {
            Err(error) if read.is_locating => self.fail(error),
            result => self.outbox.push(LogProgress::Read(read.id, result)),
        }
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

    /// Fails all reads and lookups of records at or past `end`, to which the log was truncated.
    pub(super) fn cancel_reads_past(&mut self, end: Offset) {
        let outbox = &mut self.outbox;
        self.reads.retain(|read| {
            let is_kept = read.offset < end;
            if !is_kept {
                outbox.push(LogProgress::Read(read.id, Err(LogError::Truncated)));
            }
            is_kept
        });
        self.cancel_lookups_past(end);
    }

    /// Fails all reads that are waiting for the segment's index.
    pub(super) fn fail_segment_reads(&mut self, base: Offset, error: &LogError) {
        let mut index = 0;
        while let Some(read) = self.reads.get(index) {
            if read.base == base && read.step == Step::AwaitingIndex {
                let read = self.reads.swap_remove(index);
                self.finish_read(read, Err(error.clone()));
            } else {
                index += 1;
            }
        }
    }

    /// Skips the batches before the requested offset, then collects complete batches.
    fn extract_batches(
        &self,
        read: &PendingRead,
        plan: ReadPlan,
        bytes: &Bytes,
        is_short_read: bool,
    ) -> ChunkOutcome {
        let (limit, segment_end) = self.durable_end_of(read.base);
        let end = segment_end.min(read.up_to);
        let mut served: Option<(usize, Cursor)> = None;
        let mut consumed = 0;
        let mut expected = plan.expected;
        loop {
            let cursor = Cursor {
                base: read.base,
                offset: expected,
                position: plan.position + consumed as u64,
            };
            let rest = bytes.get(consumed..).unwrap_or_default();
            let located = || ChunkOutcome::Served {
                bytes: Bytes::new(),
                first: cursor,
                next: cursor,
            };
            // A position from an index file is trusted only after the batch header confirms it.
            let is_verified = consumed > 0 || !plan.is_hint;
            if read.is_locating && is_verified && expected == read.offset {
                return located();
            }
            let is_skipped = |header: &BatchHeader| next_offset(header) <= read.offset;
            let checked = match (served, check_header(rest, expected)) {
                _ if expected >= end => {
                    BatchCheck::Invalid(String::from("batches end before the requested offset"))
                }
                (None, BatchCheck::Valid(header, batch_bytes)) if is_skipped(&header) => {
                    if batch_bytes <= rest.len() {
                        consumed += batch_bytes;
                        expected = next_offset(&header);
                        continue;
                    }
                    BatchCheck::Incomplete(batch_bytes)
                }
                (None, BatchCheck::Valid(header, _)) if next_offset(&header) > segment_end => {
                    BatchCheck::Invalid(String::from("batch overlaps the next segment"))
                }
                // The batch is about to be truncated, so its body need not be valid.
                (None, BatchCheck::Valid(..)) if read.is_locating => return located(),
                (_, BatchCheck::Valid(..)) => self.check_stored(rest, expected),
                (_, other) => other,
            };
            match (checked, served) {
                (BatchCheck::Valid(header, batch_bytes), first) => {
                    let (start, first) = first.unwrap_or((consumed, cursor));
                    let taken = consumed - start;
                    let exceeds_limit = next_offset(&header) > end
                        || (taken > 0 && taken + batch_bytes > read.bytes_max);
                    if exceeds_limit {
                        return ChunkOutcome::Served {
                            bytes: bytes.slice(start..consumed),
                            first,
                            next: cursor,
                        };
                    }
                    served = Some((start, first));
                    consumed += batch_bytes;
                    expected = next_offset(&header);
                }
                (_, Some((start, first))) => {
                    return ChunkOutcome::Served {
                        bytes: bytes.slice(start..consumed),
                        first,
                        next: cursor,
                    };
                }
                (BatchCheck::Incomplete(needed_bytes), None) => {
                    if is_short_read || cursor.position + needed_bytes as u64 > limit {
                        return ChunkOutcome::Invalid {
                            position: cursor.position,
                            reason: String::from("segment ends in the middle of a batch"),
                            is_misplaced: consumed == 0,
                        };
                    }
                    return ChunkOutcome::Incomplete {
                        from: cursor,
                        needed_bytes,
                    };
                }
                (BatchCheck::Invalid(reason), None) => {
                    return ChunkOutcome::Invalid {
                        position: cursor.position,
                        reason,
                        is_misplaced: consumed == 0 && is_misplaced(rest, expected),
                    };
                }
            }
        }
    }
}

//! Repairs corrupt batches with copies from other replicas.
//!
//! 1. An active segment is closed first, so that appends do not write its blocks.
//! 2. The segment is validated from its start, and the first corrupt batch is requested
//!    ([`Log::batch_to_repair`]).
//! 3. The copy is written in place ([`Log::apply_repair`]), and validation continues.
//!
//! Invariants:
//! 1. Only committed batches are repaired. They are byte-identical on all replicas, so the copy
//!    fits exactly.
//! 2. Other data in the same blocks is written back unchanged.
//! 3. No repair write is in flight while a truncation or reset modifies the log's files.

use alloc::boxed::Box;

use bytes::Bytes;

use super::Log;
use super::batch_check::{BatchCheck, next_offset};
use super::operations::DiskQueue;
use super::progress::{LogPhase, LogProgress};
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskError, DiskRequest, LogFile};
use crate::ids::{Offset, Position};
use crate::limits::{BLOCK_BYTES, SCAN_READ_BYTES};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The repair of one segment.
#[derive(Debug)]
pub(super) struct Repair {
    /// Base offset of the segment.
    pub base: Offset,
    /// Position of the next batch, whose base offset is `expected`.
    position: u64,
    expected: Offset,
    /// Start position of the in-flight read.
    read_position: Option<u64>,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Validating batches, with this read size in bytes.
    Checking(usize),
    /// The next batch is corrupt, and a copy has been requested.
    AwaitingBatch,
    /// The copy has arrived. The blocks that it overlaps are read first.
    Received(Bytes),
    /// Writing the blocks, up to this file position.
    Writing(u64),
    /// Truncating the file to its original length.
    Trimming,
}

impl Log {
    /// Scans the segment at `base` and requests a copy of each corrupt batch. Reports `Repaired`
    /// once all batches are valid.
    ///
    /// Does nothing if another repair is in progress or the phase is not `Ready`. The next read of
    /// the corrupt data triggers another attempt.
    pub fn start_repair(&mut self, base: Offset, queue: &mut DiskQueue<'_>) {
        if self.phase != LogPhase::Ready || self.repair.is_some() || self.segment(base).is_none() {
            return;
        }
        if self
            .appenders
            .back()
            .is_some_and(|appender| appender.base == base)
        {
            self.state_writer.mark_dirty();
            self.roll();
        }
        self.repair = Some(Box::new(Repair {
            base,
            position: 0,
            expected: base,
            read_position: None,
            step: Step::Checking(SCAN_READ_BYTES),
        }));
        self.advance(queue);
    }

    /// Base offset of the corrupt batch that must be fetched from another replica.
    pub fn batch_to_repair(&self) -> Option<Offset> {
        let repair = self.repair.as_ref()?;
        repair.is_waiting().then_some(repair.expected)
    }

    /// Aborts a repair for which no replica has the batch. The next read of that batch triggers
    /// another attempt.
    pub fn abort_repair(&mut self) {
        self.repair.take_if(|repair| repair.is_waiting());
    }

    /// Supplies a copy of the corrupt batch, which the caller must know to be committed. Returns
    /// whether the copy is valid and was accepted.
    pub fn apply_repair(&mut self, batch: Bytes, queue: &mut DiskQueue<'_>) -> bool {
        let Some(offset) = self.batch_to_repair() else {
            return false;
        };
        let BatchCheck::Valid(header, batch_bytes) = self.check_stored(&batch, offset) else {
            return false;
        };
        let Some(mut repair) = self.repair.take() else {
            return false;
        };
        let (segment_bytes, end) = self.durable_end_of(repair.base);
        let fits = batch_bytes == batch.len()
            && repair.position + batch_bytes as u64 <= segment_bytes
            && next_offset(&header) <= end;
        if fits {
            repair.step = Step::Received(batch);
        }
        self.repair = Some(repair);
        self.advance(queue);
        fits
    }

    /// Advances the repair by one step.
    pub(super) fn advance_repair(&mut self, queue: &mut DiskQueue<'_>) {
        let is_busy = |task: &Task| matches!(task, Task::RepairRead { .. } | Task::RepairWrite);
        if self.repair.is_none() || self.is_rewriting() || self.has_task(is_busy) {
            return;
        }
        let Some(mut repair) = self.repair.take() else {
            return;
        };
        let base = repair.base;
        let is_closed = self.appender(base).is_none();
        let Some(segment) = self.segment(base) else {
            return;
        };
        if !is_closed || segment.is_closing || self.phase != LogPhase::Ready {
            self.repair = Some(repair);
            return;
        }
        let segment_bytes = segment.bytes;
        match &repair.step {
            Step::AwaitingBatch => {}
            Step::Checking(length) => {
                let (_, end) = self.durable_end_of(base);
                if repair.expected >= end && repair.position < segment_bytes {
                    // A crash left zero padding after the last batch.
                    let length = repair.position;
                    if let Some(segment) = self.segment_mut(base) {
                        segment.bytes = length;
                    }
                    self.trim(base, length, queue);
                    self.repair = Some(repair);
                    return;
                }
                if repair.expected >= end || repair.position >= segment_bytes {
                    self.outbox.push(LogProgress::Repaired(base));
                    return;
                }
                let remaining =
                    usize::try_from(segment_bytes - repair.position).unwrap_or(usize::MAX);
                let range = (repair.position, (*length).min(remaining));
                self.submit_repair_read(&mut repair, range, queue);
            }
            Step::Received(batch) => {
                let from = repair.position - repair.position % BLOCK;
                let to = (repair.position + batch.len() as u64).next_multiple_of(BLOCK);
                let length = (to.min(segment_bytes) - from) as usize;
                self.state_writer.mark_dirty();
                self.write_state(queue);
                if self.state_writer.allows_changes() {
                    self.submit_repair_read(&mut repair, (from, length), queue);
                }
            }
            Step::Writing(file_end) if *file_end > segment_bytes => {
                self.trim(base, segment_bytes, queue);
                repair.step = Step::Trimming;
            }
            // Verify the write by reading it back.
            Step::Writing(_) | Step::Trimming => {
                repair.step = Step::Checking(SCAN_READ_BYTES);
                self.repair = Some(repair);
                return self.advance_repair(queue);
            }
        }
        self.repair = Some(repair);
    }

    fn trim(&mut self, base: Offset, length_bytes: u64, queue: &mut DiskQueue<'_>) {
        let file = self.file(LogFile::Segment(base));
        let request = DiskRequest::Truncate { file, length_bytes };
        self.submit(
            queue,
            PlannedRequest::background(Task::RepairWrite, request),
        );
    }

    fn submit_repair_read(
        &mut self,
        repair: &mut Repair,
        (position, length): (u64, usize),
        queue: &mut DiskQueue<'_>,
    ) {
        repair.read_position = Some(position);
        let request = DiskRequest::Read {
            file: self.file(LogFile::Segment(repair.base)),
            position: Position(position),
            length_bytes: length,
        };
        let task = Task::RepairRead {
            base: repair.base,
            position,
            length,
        };
        self.submit(queue, PlannedRequest::background(task, request));
    }

    /// Handles the read of a chunk to validate, or of the blocks around the corrupt batch.
    pub(super) fn on_repair_read(
        &mut self,
        (base, position, length): (Offset, u64, usize),
        bytes: Result<Bytes, DiskError>,
        queue: &mut DiskQueue<'_>,
    ) {
        let is_awaited = |repair: &mut Box<Repair>| {
            repair.base == base
                && repair
                    .read_position
                    .take_if(|pending| *pending == position)
                    .is_some()
        };
        let Some(mut repair) = self.repair.take_if(is_awaited) else {
            return;
        };
        // The next read of the corrupt data restarts the repair.
        let Ok(bytes) = bytes else { return };
        repair.step = match repair.step {
            Step::Checking(_) => self.check_chunk(&mut repair, &bytes, length),
            Step::Received(batch) => {
                let start = (repair.position - position) as usize;
                let end = start + batch.len();
                let is_complete = bytes.len() == length && end <= length;
                if !is_complete || self.phase != LogPhase::Ready {
                    return;
                }
                let parts = alloc::vec![bytes.slice(..start), batch, bytes.slice(end..)];
                let request = DiskRequest::Write {
                    file: self.file(LogFile::Segment(base)),
                    position: Position(position),
                    parts,
                };
                self.submit(
                    queue,
                    PlannedRequest::background(Task::RepairWrite, request),
                );
                Step::Writing((position + length as u64).next_multiple_of(BLOCK))
            }
            other => other,
        };
        self.repair = Some(repair);
    }

    /// Advances to the first corrupt batch or to the end of the chunk.
    fn check_chunk(&mut self, repair: &mut Repair, bytes: &Bytes, length: usize) -> Step {
        let (segment_bytes, end) = self.durable_end_of(repair.base);
        let mut consumed = 0;
        while repair.expected < end {
            let rest = bytes.get(consumed..).unwrap_or_default();
            match self.check_stored(rest, repair.expected) {
                BatchCheck::Valid(header, batch_bytes) => {
                    consumed += batch_bytes;
                    repair.position += batch_bytes as u64;
                    repair.expected = next_offset(&header);
                }
                BatchCheck::Incomplete(needed_bytes)
                    if bytes.len() == length
                        && repair.position + needed_bytes as u64 <= segment_bytes =>
                {
                    return Step::Checking(needed_bytes.max(SCAN_READ_BYTES));
                }
                BatchCheck::Incomplete(_) | BatchCheck::Invalid(_) => {
                    self.outbox.push(LogProgress::RepairNeeded(repair.expected));
                    return Step::AwaitingBatch;
                }
            }
        }
        Step::Checking(SCAN_READ_BYTES)
    }

    /// Reports a corrupt segment, so that the owner can repair it from another replica.
    pub(super) fn report_corruption(&mut self, base: Offset) {
        let is_duplicate = |event: &LogProgress| *event == LogProgress::CorruptSegment(base);
        if self.phase == LogPhase::Ready && !self.outbox.iter().any(is_duplicate) {
            self.outbox.push(LogProgress::CorruptSegment(base));
        }
    }
}

impl Repair {
    /// Whether the repair is waiting for another replica. In that state it does not pin its
    /// segment.
    pub fn is_waiting(&self) -> bool {
        matches!(self.step, Step::AwaitingBatch)
    }
}

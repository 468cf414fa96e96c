//! Checkpoints and clean shutdown.
//!
//! 1. Wait until all earlier records are durable and all earlier segments are closed.
//! 2. Write the producer snapshot and the index files.
//! 3. Write the state slot that references them.
//! 4. Remove the previous snapshot.

use alloc::boxed::Box;

use bytes::Bytes;

use super::Log;
use super::appender::SegmentAppender;
use super::operations::DiskQueue;
use super::progress::{LogPhase, LogProgress};
use super::seal::encode_producers;
use super::state::Checkpoint;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::Offset;
use crate::limits::SCAN_READ_BYTES;

/// A checkpoint in progress.
#[derive(Debug)]
pub(super) struct PendingCheckpoint {
    checkpoint: Checkpoint,
    snapshot: Bytes,
    is_stop: bool,
    /// Offset of the producer snapshot that this checkpoint replaces.
    superseded_snapshot: Option<Offset>,
    step: Step,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Waiting,
    WritingFiles(usize),
    FilesWritten,
    WritingState(u64),
}

impl Log {
    /// Whether the log is ready and no checkpoint is in progress.
    pub fn can_checkpoint(&self) -> bool {
        self.phase == LogPhase::Ready && self.pending_checkpoint.is_none()
    }

    /// Whether enough bytes were appended, a segment was closed, or the producer snapshot was lost
    /// since the last checkpoint.
    pub fn checkpoint_due(&self) -> bool {
        self.can_checkpoint()
            && (self.bytes_since_checkpoint >= self.settings.checkpoint_bytes
                || self.has_closed_since_checkpoint
                || self.is_snapshot_lost)
    }

    /// Starts a checkpoint at the current [`Log::end`]. `producers_snapshot` is the producer table
    /// at that offset, or empty if there are no producers.
    ///
    /// The checkpoint is written once all earlier records are durable, and reports `Checkpointed`.
    /// Does nothing if a checkpoint is in progress or the log has no segment.
    pub fn checkpoint(&mut self, producers_snapshot: Bytes, queue: &mut DiskQueue<'_>) {
        if self.can_checkpoint() {
            if self.is_snapshot_lost {
                self.state_writer.mark_dirty();
            }
            self.plan_checkpoint(producers_snapshot, false);
            self.advance(queue);
        }
    }

    /// Flushes all appended batches, writes a checkpoint with the clean-shutdown mark, and reports
    /// `Stopped`. If there is nothing to write, the phase is `Stopped` on return.
    ///
    /// A recovering log stops immediately. A failed log remains failed.
    pub fn stop(&mut self, producers_snapshot: Bytes, queue: &mut DiskQueue<'_>) {
        match self.phase {
            LogPhase::Recovering => {
                self.recovery = None;
                self.phase = LogPhase::Stopped;
                self.outbox.push(LogProgress::Stopped);
            }
            LogPhase::Ready | LogPhase::Truncating => {
                // The snapshot may cover truncated batches. In that case the next startup scans the
                // log.
                let is_snapshot_valid = self.phase == LogPhase::Ready;
                self.phase = LogPhase::Stopping;
                self.pending_checkpoint = None;
                self.reset = self
                    .reset
                    .take()
                    .filter(|restart| restart.is_irreversible());
                if self.is_snapshot_lost {
                    self.state_writer.mark_dirty();
                }
                if is_snapshot_valid && !self.state_writer.state().clean {
                    self.plan_checkpoint(producers_snapshot, true);
                }
                self.advance(queue);
            }
            _ => {}
        }
    }

    fn plan_checkpoint(&mut self, snapshot: Bytes, is_stop: bool) {
        let Some(appender) = self.appenders.back() else {
            return;
        };
        let checkpoint = Checkpoint {
            offset: appender.end_offset(),
            segment: appender.base,
            position: appender.end(),
            crc: appender.crc,
            last_append_ms: self.last_append_ms,
            first_append_ms: appender.first_append_ms.unwrap_or(0),
            has_snapshot: !snapshot.is_empty(),
        };
        self.bytes_since_checkpoint = 0;
        self.has_closed_since_checkpoint = false;
        self.pending_checkpoint = Some(Box::new(PendingCheckpoint {
            checkpoint,
            snapshot,
            is_stop,
            superseded_snapshot: None,
            step: Step::Waiting,
        }));
    }

    /// Advances the pending checkpoint by one step.
    pub(super) fn advance_checkpoint(&mut self, queue: &mut DiskQueue<'_>) {
        let Some(pending) = &self.pending_checkpoint else {
            return;
        };
        match pending.step {
            // Without space to seal the earlier segments, skip the checkpoint and stop uncleanly.
            Step::Waiting if pending.is_stop && self.waits_for_space => {
                self.pending_checkpoint = None;
            }
            Step::Waiting => {
                if self.may_write_checkpoint(pending) {
                    self.write_checkpoint_files(queue);
                }
            }
            Step::WritingFiles(_) => {}
            Step::FilesWritten => self.write_checkpoint_state(queue),
            Step::WritingState(version) => {
                if self.state_writer.is_durable(version) {
                    self.finish_checkpoint();
                }
            }
        }
    }

    fn may_write_checkpoint(&self, pending: &PendingCheckpoint) -> bool {
        let checkpoint = &pending.checkpoint;
        let is_durable = self.durable_end() >= checkpoint.offset;
        let is_closed = !self
            .segments
            .iter()
            .any(|segment| segment.is_closing && segment.base < checkpoint.segment);
        let is_created = self
            .appender(checkpoint.segment)
            .is_none_or(|appender| appender.created);
        let is_quiescent = !pending.is_stop
            || (!self.is_rewriting()
                && self.appenders.len() == 1
                && self
                    .appenders
                    .iter()
                    .all(|appender| appender.created && appender.is_idle())
                && self.closing.is_none()
                && !self.is_removing_files);
        // Completions of a superseded checkpoint must not be attributed to this one.
        let snapshot = LogFile::Producers(checkpoint.offset);
        let has_conflicting_io = self.has_task(|task| match task {
            Task::CheckpointFile => true,
            Task::Remove { files } => files.contains(&snapshot),
            _ => false,
        });
        self.state_writer.allows_changes()
            && !has_conflicting_io
            && is_durable
            && is_closed
            && is_created
            && is_quiescent
            && (!self.needs_index_file(checkpoint)
                || self
                    .segment(checkpoint.segment)
                    .is_none_or(|segment| segment.index.complete().is_some()))
    }

    /// Whether rebuilding the index after a restart would take more than one read.
    fn needs_index_file(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.position > SCAN_READ_BYTES as u64
            && checkpoint.offset != self.state_writer.state().checkpoint.offset
            && self.appender(checkpoint.segment).is_some()
    }

    /// The segment whose index must be loaded before the checkpoint can write it.
    pub(super) fn checkpoint_awaiting_index(&self) -> Option<Offset> {
        let pending = self.pending_checkpoint.as_ref()?;
        let is_needed = pending.step == Step::Waiting && self.needs_index_file(&pending.checkpoint);
        is_needed.then_some(pending.checkpoint.segment)
    }

    fn write_checkpoint_files(&mut self, queue: &mut DiskQueue<'_>) {
        let Some(pending) = &self.pending_checkpoint else {
            return;
        };
        let checkpoint = pending.checkpoint;
        let snapshot = pending.snapshot.clone();
        let mut files = 0;
        let mut replace = |log: &mut Self, file: LogFile, content: Bytes| {
            let file = log.file(file);
            let request = DiskRequest::Replace { file, content };
            log.submit(
                queue,
                PlannedRequest::background(Task::CheckpointFile, request),
            );
            files += 1;
        };
        let is_new = checkpoint.offset != self.state_writer.state().checkpoint.offset;
        if checkpoint.has_snapshot && (is_new || self.is_snapshot_lost) {
            let content = encode_producers(checkpoint.offset, &snapshot);
            let file = LogFile::Producers(checkpoint.offset);
            // A checkpoint at the same offset that ran out of space may have queued this file for
            // removal.
            self.obsolete_files.retain(|obsolete| *obsolete != file);
            replace(self, file, content);
        }
        if self.needs_index_file(&checkpoint) {
            let encoded = self
                .segment(checkpoint.segment)
                .and_then(|segment| segment.index.complete())
                .map(|index| index.encode(checkpoint.position));
            if let Some((offsets, times)) = encoded {
                replace(self, LogFile::OffsetIndex(checkpoint.segment), offsets);
                replace(self, LogFile::TimeIndex(checkpoint.segment), times);
            }
        }
        if let Some(pending) = &mut self.pending_checkpoint {
            pending.step = if files == 0 {
                Step::FilesWritten
            } else {
                Step::WritingFiles(files)
            };
        }
        if files == 0 {
            self.write_checkpoint_state(queue);
        }
    }

    /// Handles the completed write of one checkpoint file.
    pub(super) fn on_checkpoint_file(&mut self) {
        if let Some(pending) = &mut self.pending_checkpoint
            && let Step::WritingFiles(files) = pending.step
        {
            pending.step = match files - 1 {
                0 => Step::FilesWritten,
                remaining => Step::WritingFiles(remaining),
            };
        }
    }

    /// Keeps the previous checkpoint because a file could not be written. A shutdown continues
    /// without the clean-shutdown mark.
    pub(super) fn on_checkpoint_failed(&mut self) {
        self.abort_checkpoint();
        self.has_closed_since_checkpoint = true;
    }

    /// Aborts the pending checkpoint, if any, and queues the unreferenced snapshot for removal.
    ///
    /// If the new state is already being written, the unreferenced snapshot is the previous one.
    /// The caller must not remove files until that state is durable.
    pub(super) fn abort_checkpoint(&mut self) {
        let Some(pending) = self.pending_checkpoint.take() else {
            return;
        };
        let checkpoint = pending.checkpoint;
        let unreferenced = match pending.step {
            Step::WritingState(_) => pending.superseded_snapshot,
            // A snapshot at the previous checkpoint's offset is still referenced by that
            // checkpoint.
            _ => Some(checkpoint.offset).filter(|offset| {
                checkpoint.has_snapshot && *offset != self.state_writer.state().checkpoint.offset
            }),
        };
        self.obsolete_files
            .extend(unreferenced.map(LogFile::Producers));
    }

    fn write_checkpoint_state(&mut self, queue: &mut DiskQueue<'_>) {
        let Some(pending) = &mut self.pending_checkpoint else {
            return;
        };
        let old = self.state_writer.state().checkpoint;
        let new = Checkpoint {
            // The snapshot of an offset is written once, unless it is lost.
            has_snapshot: if old.offset == pending.checkpoint.offset && !self.is_snapshot_lost {
                old.has_snapshot
            } else {
                pending.checkpoint.has_snapshot
            },
            ..pending.checkpoint
        };
        if old.has_snapshot && old.offset != new.offset {
            pending.superseded_snapshot = Some(old.offset);
        }
        let mut version = self.state_writer.update(|state| state.checkpoint = new);
        if pending.is_stop {
            version = self.state_writer.mark_clean();
        }
        pending.step = Step::WritingState(version);
        self.write_state(queue);
    }

    fn finish_checkpoint(&mut self) {
        if let Some(pending) = self.pending_checkpoint.take() {
            self.is_snapshot_lost = false;
            self.obsolete_files
                .extend(pending.superseded_snapshot.map(LogFile::Producers));
            self.outbox
                .push(LogProgress::Checkpointed(pending.checkpoint.offset));
        }
    }

    /// Completes the shutdown once no I/O is in flight.
    pub(super) fn finish_stop(&mut self) {
        let is_done = self.phase == LogPhase::Stopping
            && self.pending_checkpoint.is_none()
            && !self.is_rewriting()
            && self.tasks.is_empty()
            && self.appenders.iter().all(SegmentAppender::is_idle)
            && (self.state_writer.is_idle() || !self.state_writer.exists);
        if is_done {
            self.phase = LogPhase::Stopped;
            self.outbox.push(LogProgress::Stopped);
        }
    }
}

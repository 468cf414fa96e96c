//! Resets a follower's log to an empty log at the leader's log start offset.
//!
//! 1. Wait for in-flight I/O, then write the new producer snapshot next to the old files.
//! 2. Write the state with the new log start, epoch history and checkpoint, and a flag (the intent)
//!    that invalidates all other files.
//! 3. Remove the old files and create the first segment.
//! 4. Clear the intent.
//!
//! Step 2 is the commit point. A crash before it leaves the old log. After it, recovery completes
//! the reset.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Log;
use super::appender::SegmentAppender;
use super::operations::DiskQueue;
use super::progress::{LogPhase, LogProgress};
use super::seal::encode_producers;
use super::segment::Segment;
use super::state::{Checkpoint, DurableState};
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::Offset;
use crate::limits::EXTEND_BYTES_MIN;
use crate::partition::protocol::{EpochStart, LogStart};

/// A reset in progress.
#[derive(Debug)]
pub(super) struct Reset {
    start: LogStart,
    history: Vec<EpochStart>,
    snapshot: Bytes,
    append_time_ms: u64,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Waiting for in-flight I/O.
    Draining,
    /// Writing a state that no longer references the old snapshot at the same offset.
    DetachingSnapshot,
    /// The producer snapshot is being written.
    WritingSnapshot,
    SnapshotWritten,
    /// Waiting for the intent to become durable before removing these files.
    WritingIntent(Vec<LogFile>),
    Removing,
    Removed,
    /// The first segment is being created.
    Creating,
    /// Writing the state that clears the intent.
    ClearingIntent,
}

impl Reset {
    /// Whether the intent is durable or being written.
    pub fn is_irreversible(&self) -> bool {
        !matches!(
            self.step,
            Step::Draining
                | Step::DetachingSnapshot
                | Step::WritingSnapshot
                | Step::SnapshotWritten
        )
    }
}

impl Log {
    /// Discards everything except the promised epoch and continues at the leader's log start. The
    /// phase is `Truncating` until `Reset` is reported. A crash leaves either the old log or the
    /// new, empty one. The log need not have any files yet.
    ///
    /// If there is no space for the snapshot, the log reports `NoSpace` and returns to `Ready` with
    /// its old contents. The caller should retry later.
    ///
    /// `history` is the leader's epoch history up to `start`, including at least the newest such
    /// entry. `producers_snapshot` is the producer table at `start`, or empty if there are no
    /// producers. `append_time_ms` is the append time of the last batch before `start`.
    ///
    /// # Panics
    /// If the phase is not `Ready`, or if `history` is unordered, extends past `start`, or contains
    /// an epoch above the promised epoch.
    pub fn reset(
        &mut self,
        start: LogStart,
        history: &[EpochStart],
        producers_snapshot: Bytes,
        append_time_ms: u64,
        queue: &mut DiskQueue<'_>,
    ) {
        assert!(
            self.phase == LogPhase::Ready,
            "reset of a log that is not ready"
        );
        let is_in_order = history.is_sorted_by(|previous, next| {
            previous.epoch < next.epoch && previous.first_offset <= next.first_offset
        });
        assert!(is_in_order, "epoch history is out of order");
        let promised = self.promised();
        let is_in_bounds = start.epoch.is_none_or(|epoch| epoch <= promised)
            && history
                .last()
                .is_none_or(|last| last.first_offset <= start.offset && last.epoch <= promised);
        assert!(
            is_in_bounds,
            "epoch history exceeds the log start or the promised epoch"
        );
        self.phase = LogPhase::Truncating;
        self.needs_state_file = true;
        self.state_writer.mark_dirty();
        self.abort_checkpoint();
        self.reset = Some(Box::new(Reset {
            start,
            history: history.to_vec(),
            snapshot: producers_snapshot,
            append_time_ms,
            step: Step::Draining,
        }));
        self.advance(queue);
    }

    /// Handles the completion of one reset request.
    pub(super) fn on_reset_step(&mut self) {
        if let Some(reset) = &mut self.reset {
            match reset.step {
                Step::WritingSnapshot => reset.step = Step::SnapshotWritten,
                Step::Removing => reset.step = Step::Removed,
                _ => {}
            }
        }
    }

    /// Aborts a reset that has no space for its snapshot. The old log can still take part in
    /// elections.
    pub(super) fn on_reset_failed(&mut self) {
        self.reset = None;
        if self.phase == LogPhase::Truncating {
            self.phase = LogPhase::Ready;
            self.outbox.push(LogProgress::NoSpace);
        }
    }

    /// Advances the reset by one step, once the previous step's state update is durable.
    pub(super) fn advance_reset(&mut self, queue: &mut DiskQueue<'_>) {
        let may_advance =
            self.reset.is_some() && self.state_writer.allows_changes() && !self.is_changing_files();
        if !may_advance {
            return;
        }
        let Some(mut reset) = self.reset.take() else {
            return;
        };
        let base = reset.start.offset;
        reset.step = match reset.step {
            Step::Draining if reset.snapshot.is_empty() => self.record_reset_intent(&reset),
            Step::Draining if self.references_snapshot(base) => {
                let version = self.rewind_checkpoint();
                self.state_writer.barrier(version);
                self.obsolete_files
                    .retain(|file| *file != LogFile::Producers(base));
                Step::DetachingSnapshot
            }
            Step::Draining | Step::DetachingSnapshot => self.write_reset_snapshot(&reset, queue),
            Step::SnapshotWritten => self.record_reset_intent(&reset),
            Step::WritingIntent(obsolete) => {
                let request = DiskRequest::Remove {
                    partition: self.partition,
                    files: obsolete,
                };
                self.submit(
                    queue,
                    PlannedRequest::foreground(Task::ResetRemove, request),
                );
                Step::Removing
            }
            Step::Removed => {
                self.create_segment(base, queue);
                Step::Creating
            }
            Step::Creating => {
                let version = self.state_writer.update(|state| state.resetting = false);
                self.state_writer.barrier(version);
                Step::ClearingIntent
            }
            Step::ClearingIntent => {
                if self.phase == LogPhase::Truncating {
                    self.phase = LogPhase::Ready;
                }
                self.outbox.push(LogProgress::Reset(base));
                return;
            }
            waiting @ (Step::WritingSnapshot | Step::Removing) => waiting,
        };
        self.reset = Some(reset);
        self.write_state(queue);
    }

    fn references_snapshot(&self, offset: Offset) -> bool {
        let checkpoint = self.state_writer.state().checkpoint;
        checkpoint.has_snapshot && checkpoint.offset == offset
    }

    fn write_reset_snapshot(&mut self, reset: &Reset, queue: &mut DiskQueue<'_>) -> Step {
        let offset = reset.start.offset;
        let request = DiskRequest::Replace {
            file: self.file(LogFile::Producers(offset)),
            content: encode_producers(offset, &reset.snapshot),
        };
        self.submit(
            queue,
            PlannedRequest::foreground(Task::ResetSnapshot, request),
        );
        Step::WritingSnapshot
    }

    /// Resets the log in memory and records the intent in the state.
    fn record_reset_intent(&mut self, reset: &Reset) -> Step {
        let base = reset.start.offset;
        let old = self.state_writer.state().checkpoint;
        let mut obsolete = core::mem::take(&mut self.obsolete_files);
        obsolete.extend(old.has_snapshot.then_some(LogFile::Producers(old.offset)));
        if !reset.snapshot.is_empty() {
            obsolete.retain(|file| *file != LogFile::Producers(base));
        }
        for segment in &self.segments {
            obsolete.extend(Segment::files(segment.base));
        }
        self.closing = None;
        self.repair = None;
        self.cursors.clear();
        // The completion of a canceled job's read is ignored.
        self.index_job = None;
        self.cancel_reads_past(Offset::ZERO);
        self.segments.clear();
        self.segments.push_back(Segment::empty(base));
        self.appenders.clear();
        self.appenders
            .push_back(SegmentAppender::without_file(base));
        self.last_append_ms = reset.append_time_ms;
        self.bytes_since_checkpoint = 0;
        self.has_closed_since_checkpoint = false;
        self.is_snapshot_lost = false;
        self.reported_durable_end = base;
        self.reported_start = base;
        let version = self.state_writer.update(|state| {
            *state = DurableState {
                promised: state.promised,
                checkpoint: Checkpoint {
                    offset: base,
                    segment: base,
                    crc: Some(0),
                    last_append_ms: reset.append_time_ms,
                    has_snapshot: !reset.snapshot.is_empty(),
                    ..Checkpoint::default()
                },
                start: base,
                start_epoch: reset.start.epoch,
                resetting: true,
                history: reset.history.clone(),
                creator: state.creator,
                ..DurableState::new(state.partition, state.log_id)
            };
        });
        self.state_writer.barrier(version);
        Step::WritingIntent(obsolete)
    }

    /// Resumes a reset after a crash by removing all files except the state file and its snapshot.
    pub(super) fn recover_reset(&mut self, queue: &mut DiskQueue<'_>) {
        let checkpoint = self.state_writer.state().checkpoint;
        let is_kept = |file: &LogFile| {
            *file == LogFile::State
                || (checkpoint.has_snapshot && *file == LogFile::Producers(checkpoint.offset))
        };
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        let obsolete = recovery.take_files_except(is_kept);
        let request = DiskRequest::Remove {
            partition: self.partition,
            files: obsolete,
        };
        self.submit(
            queue,
            PlannedRequest::foreground(Task::RecoverReset, request),
        );
    }

    /// Creates the first segment after the old files are removed.
    pub(super) fn recreate_segment(&mut self, queue: &mut DiskQueue<'_>) {
        if self.recovery.is_some() {
            let request = DiskRequest::Create {
                file: self.file(LogFile::Segment(self.state_writer.state().start)),
                zeroed_bytes: EXTEND_BYTES_MIN,
            };
            self.submit(
                queue,
                PlannedRequest::foreground(Task::RecreateSegment, request),
            );
        }
    }

    /// Continues with normal recovery.
    pub(super) fn on_segment_recreated(&mut self, queue: &mut DiskQueue<'_>) {
        let file = LogFile::Segment(self.state_writer.state().start);
        if let Some(recovery) = &mut self.recovery {
            recovery.add_file(file, EXTEND_BYTES_MIN);
            self.recover_segments(queue);
        }
    }
}

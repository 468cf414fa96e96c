//! Crash-safe truncation of the log.
//!
//! 1. Locate the first batch to remove, and wait for in-flight writes.
//! 2. Durably record the target offset (the intent) in the state file, with the adjusted checkpoint
//!    and epoch history.
//! 3. Remove the later segments, then truncate the target segment.
//! 4. Clear the intent. If a crash occurs first, recovery completes the truncation.
//!
//! A producer snapshot above the target covers removed batches. In that case the checkpoint is
//! rewound to the oldest segment, without a snapshot, and recovery rebuilds the producer table from
//! the remaining batches.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Log;
use super::appender::SegmentAppender;
use super::index::SparseIndex;
use super::operations::DiskQueue;
use super::progress::{LogPhase, LogProgress};
use super::read::Cursor;
use super::segment::{Index, Segment};
use super::state::Checkpoint;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::Offset;
use crate::partition::protocol::mutations::{Rule, holds};

/// A truncation in progress.
#[derive(Debug)]
pub(super) struct Truncation {
    /// Target of a further truncation that was requested during this one.
    next: Option<Offset>,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Reading the segment to find the position of the batch.
    Locating,
    /// Waiting for in-flight I/O.
    Draining(Cursor),
    /// Waiting for the intent to become durable before removing these files.
    WritingIntent {
        version: u64,
        obsolete: Vec<LogFile>,
    },
    Removing,
    Truncating,
    /// Waiting for the state version that clears the intent.
    ClearingIntent(u64),
}

impl Log {
    /// Durably removes the batch that contains `to` and all later batches. The phase is
    /// `Truncating` until `Truncated` is reported. A checkpoint above the new end is rewound to the
    /// first segment and loses its snapshot, so the caller should take a new one soon
    /// ([`Log::checkpoint_due`]).
    ///
    /// If a truncation is already in progress, the lower target applies and `Truncated` is reported
    /// once.
    ///
    /// # Panics
    /// If the log is neither `Ready` nor already truncating, or if `to` is below the log start,
    /// including a requested log start that is not yet durable.
    pub fn truncate(&mut self, to: Offset, queue: &mut DiskQueue<'_>) {
        assert!(
            to >= self.state_writer.state().start,
            "truncation to offset {to} is below the log start"
        );
        if let Some(truncation) = &mut self.truncation {
            truncation.next = Some(truncation.next.map_or(to, |next| next.min(to)));
            return;
        }
        assert!(
            self.phase == LogPhase::Ready,
            "truncation of a log that is not ready"
        );
        if to >= self.end() {
            self.outbox.push(LogProgress::Truncated(self.end()));
            return;
        }
        self.phase = LogPhase::Truncating;
        self.abort_checkpoint();
        self.start_truncation(to);
        self.advance(queue);
    }

    fn start_truncation(&mut self, to: Offset) {
        let staged = self.appenders.iter().find_map(|appender| {
            let batch = appender
                .staged()
                .iter()
                .find(|batch| to < batch.end_offset)?;
            Some(Cursor {
                base: appender.base,
                offset: batch.base_offset,
                position: batch.position,
            })
        });
        let step = match staged {
            Some(cursor) if to >= self.durable_end() => Step::Draining(cursor),
            _ => {
                self.locate(to);
                Step::Locating
            }
        };
        self.truncation = Some(Box::new(Truncation { next: None, step }));
    }

    /// Whether a truncation or reset is in progress. No other operation may modify files during
    /// either.
    pub(super) fn is_rewriting(&self) -> bool {
        self.truncation.is_some() || self.reset.is_some()
    }

    /// Whether an in-flight request modifies the log's files or reads a block for the next write.
    pub(super) fn is_changing_files(&self) -> bool {
        self.has_task(|task| {
            matches!(
                task,
                Task::TruncateRemove
                    | Task::TruncateSegment
                    | Task::ResetSnapshot
                    | Task::ResetRemove
                    | Task::Close
                    | Task::CheckpointFile
                    | Task::Remove { .. }
                    | Task::CreateSegment { .. }
                    | Task::CreateState
                    | Task::Extend { .. }
                    | Task::Release { .. }
                    | Task::ReadPartialBlock { .. }
                    | Task::RepairWrite
            ) || (matches!(task, Task::WriteData { .. }) && holds(Rule::CompletedWrites))
        })
    }

    /// Records the position of the first batch to remove.
    pub(super) fn on_located(&mut self, cursor: Cursor) {
        if let Some(truncation) = &mut self.truncation {
            truncation.step = Step::Draining(cursor);
        }
    }

    /// Handles the completion of one truncation request.
    pub(super) fn on_truncation_step(&mut self) {
        let Some(mut truncation) = self.truncation.take() else {
            return;
        };
        truncation.step = match truncation.step {
            Step::Removing => Step::Truncating,
            Step::Truncating => self.clear_truncation_intent(),
            other => other,
        };
        self.truncation = Some(truncation);
    }

    fn clear_truncation_intent(&mut self) -> Step {
        let version = self.state_writer.update(|state| state.truncate_to = None);
        self.state_writer.barrier(version);
        Step::ClearingIntent(version)
    }

    /// Advances the truncation by one step.
    pub(super) fn advance_truncation(&mut self, queue: &mut DiskQueue<'_>) {
        if self.truncation.is_none() || self.is_changing_files() {
            return;
        }
        let Some(mut truncation) = self.truncation.take() else {
            return;
        };
        truncation.step = match truncation.step {
            Step::Locating => Step::Locating,
            Step::Draining(cursor) => self.record_truncation_intent(cursor),
            Step::WritingIntent { version, obsolete } if self.state_writer.is_durable(version) => {
                let request = DiskRequest::Remove {
                    partition: self.partition,
                    files: obsolete,
                };
                self.submit(
                    queue,
                    PlannedRequest::foreground(Task::TruncateRemove, request),
                );
                Step::Removing
            }
            Step::Truncating => match self.appenders.back() {
                Some(appender) if appender.created => {
                    let request = DiskRequest::Truncate {
                        file: self.file(LogFile::Segment(appender.base)),
                        length_bytes: appender.end(),
                    };
                    self.submit(
                        queue,
                        PlannedRequest::foreground(Task::TruncateSegment, request),
                    );
                    Step::Truncating
                }
                _ => self.clear_truncation_intent(),
            },
            Step::ClearingIntent(version) if self.state_writer.is_durable(version) => {
                if let Some(to) = truncation.next.filter(|to| *to < self.end()) {
                    self.start_truncation(to);
                    return self.advance_truncation(queue);
                }
                if self.phase == LogPhase::Truncating {
                    self.phase = LogPhase::Ready;
                }
                self.outbox.push(LogProgress::Truncated(self.end()));
                return;
            }
            waiting => waiting,
        };
        self.truncation = Some(truncation);
        self.write_state(queue);
    }

    /// Truncates the log in memory and records the intent in the state.
    fn record_truncation_intent(&mut self, cursor: Cursor) -> Step {
        let mut obsolete = Vec::new();
        self.closing = None;
        self.repair = None;
        self.cursors.clear();
        // The completion of a canceled job's read is ignored.
        self.index_job = self.index_job.take().filter(|job| job.base < cursor.base);
        while let Some(last) = self.segments.back()
            && last.base > cursor.base
        {
            // Newest first, so that the remaining segments always form a prefix.
            obsolete.extend(Segment::files(last.base));
            self.segments.pop_back();
        }
        // The target segment becomes active again, so its indexes and seal are obsolete.
        obsolete.extend(Segment::files(cursor.base).into_iter().skip(1));
        self.appenders
            .retain(|appender| appender.base <= cursor.base);
        match self
            .appenders
            .back_mut()
            .filter(|appender| appender.base == cursor.base)
        {
            Some(appender) => appender.truncate(cursor.position, cursor.offset),
            None => {
                let mut appender = SegmentAppender::new(
                    cursor.base,
                    cursor.position,
                    cursor.offset,
                    cursor.position,
                );
                appender.first_append_ms = Some(self.last_append_ms);
                self.appenders.push_back(appender);
            }
        }
        self.cancel_reads_past(cursor.offset);
        let last_append_ms = self.last_append_ms;
        if let Some(segment) = self.segment_mut(cursor.base) {
            segment.bytes = cursor.position;
            segment.is_closing = false;
            segment.max_timestamp_ms = None;
            segment.last_append_ms = Some(last_append_ms);
            segment.needs_index_rebuild = true;
            segment.index = match core::mem::replace(&mut segment.index, Index::OnDisk) {
                _ if cursor.position == 0 => Segment::empty(cursor.base).index,
                Index::OnDisk => Index::Partial {
                    position: cursor.position,
                    index: SparseIndex::new(cursor.base),
                },
                Index::Partial {
                    position,
                    mut index,
                } => {
                    index.truncate(cursor.position);
                    Index::Partial {
                        position: position.min(cursor.position),
                        index,
                    }
                }
                Index::Complete {
                    mut index,
                    from_file,
                } => {
                    index.truncate(cursor.position);
                    Index::Complete { index, from_file }
                }
            };
        }
        self.reported_durable_end = self.reported_durable_end.min(self.durable_end());
        if self.state_writer.state().checkpoint.offset > cursor.offset {
            self.rewind_checkpoint();
        }
        let version = self.state_writer.update(|state| {
            state.truncate_to = Some(cursor.offset);
            if holds(Rule::EntriesTruncatedWithLog) {
                state.truncate_history(cursor.offset);
            }
        });
        self.state_writer.barrier(version);
        Step::WritingIntent { version, obsolete }
    }

    /// Rewinds the checkpoint to the first segment, without a producer snapshot. The old snapshot
    /// is queued for removal, and the caller must ensure that the state is durable first.
    pub(super) fn rewind_checkpoint(&mut self) -> u64 {
        let old = self.state_writer.state().checkpoint;
        let first = self
            .segments
            .front()
            .map_or(old.segment, |first| first.base);
        if old.has_snapshot {
            self.obsolete_files.push(LogFile::Producers(old.offset));
            // Forces a new snapshot even if the next checkpoint has the same offset.
            self.is_snapshot_lost = true;
        }
        self.has_closed_since_checkpoint = true;
        let last_append_ms = self.last_append_ms;
        self.state_writer.update(|state| {
            state.checkpoint = Checkpoint {
                offset: first,
                segment: first,
                last_append_ms,
                crc: Some(0),
                ..Checkpoint::default()
            };
        })
    }
}

//! Dispatches disk completions and advances all pending operations of a log.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_batch::BatchHeader;

use super::operations::DiskQueue;
use super::progress::{LogError, LogPhase, LogProgress};
use super::removal::Removal;
use super::task::{ErrorPolicy, PlannedRequest, Task};
use super::{Log, state_writer::SlotWrite};
use crate::corruption::Corruption;
use crate::disk::{DiskError, DiskReply, DiskRequest, DiskResult, LogFile, OperationId};
use crate::ids::Position;
use crate::limits::EXTEND_BYTES_MIN;
use crate::time::Now;

impl Log {
    /// Handles the result of one of this log's disk requests. During recovery, `on_scanned`
    /// receives the header of every batch after the producer snapshot, in order, before
    /// [`LogProgress::Recovered`] is reported.
    pub fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader),
        queue: &mut DiskQueue<'_>,
        progress: &mut Vec<LogProgress>,
    ) {
        let Some(index) = self.tasks.iter().position(|(id, _)| *id == operation) else {
            return;
        };
        let (_, task) = self.tasks.swap_remove(index);
        match result {
            Ok(reply) => self.on_reply(task, operation, reply, now, on_scanned, queue),
            Err(error) => self.on_error(task, error, now, queue),
        }
        self.advance(queue);
        self.drain_progress(progress);
    }

    fn on_reply(
        &mut self,
        task: Task,
        operation: OperationId,
        reply: DiskReply,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader),
        queue: &mut DiskQueue<'_>,
    ) {
        if self.is_terminal() && !task.is_removal() && !task.is_read() {
            return;
        }
        let bytes = match reply {
            DiskReply::Bytes(bytes) => bytes,
            DiskReply::Files(files) => {
                if task == Task::List {
                    self.on_listed(files, queue);
                }
                return;
            }
            DiskReply::Done => Bytes::new(),
        };
        match task {
            Task::List => {}
            Task::ReadState => self.on_state_read(&bytes, queue),
            Task::RemoveBlank => self.finish_empty_recovery(),
            Task::ReadProducers => self.on_snapshot_read(&bytes, queue),
            Task::Rebuild { length } => self.on_rebuild(&bytes, length, on_scanned, queue),
            Task::Scan { length } => self.on_scan(&bytes, length, now, on_scanned, queue),
            Task::TruncateTail => self.on_tail_truncated(queue),
            Task::SyncRecovered => self.on_recovery_synced(now),
            Task::CreateState => self.state_writer.exists = true,
            Task::WriteState => {
                let is_new_version = self.state_writer.on_written();
                self.report_durable_state();
                if is_new_version {
                    self.outbox
                        .push(LogProgress::StateDurable(self.durable_epoch()));
                }
            }
            Task::CreateSegment { base } => {
                if let Some(appender) = self.appender_mut(base) {
                    appender.on_created(EXTEND_BYTES_MIN);
                }
                if !core::mem::replace(&mut self.is_initialized, true) {
                    self.outbox.push(LogProgress::Initialized);
                }
            }
            Task::ReadPartialBlock { base } => {
                let is_complete = self
                    .appender_mut(base)
                    .is_none_or(|appender| appender.on_partial_block_read(&bytes));
                if !is_complete {
                    self.fail_corrupt(
                        LogFile::Segment(base),
                        0,
                        "segment file ends before the log end",
                    );
                }
            }
            Task::WriteData { base } => {
                if let Some(appender) = self.appender_mut(base) {
                    appender.on_written(operation);
                }
                self.report_durable_end();
            }
            Task::Extend { base } => {
                if let Some(appender) = self.appender_mut(base) {
                    appender.on_extended(true);
                }
            }
            Task::Release { base, length_bytes } => {
                if let Some(appender) = self.appender_mut(base) {
                    appender.on_released(length_bytes);
                }
            }
            Task::Close => self.on_close_step(),
            Task::CheckpointFile => self.on_checkpoint_file(),
            Task::Remove { .. } => self.is_removing_files = false,
            Task::ReadSeal { base } => self.on_seal_read(base, Ok(&bytes), now),
            Task::LoadIndex { length } => self.on_index_bytes(Ok(bytes), length),
            Task::Read { id, length } => self.on_read(id, Ok(bytes), length),
            Task::Lookup { id, length } => self.on_lookup_read(id, Ok(bytes), length),
            Task::LookupYield { id } => self.on_lookup_resumed(id),
            Task::RepairRead {
                base,
                position,
                length,
            } => self.on_repair_read((base, position, length), Ok(bytes), queue),
            // `advance_repair` continues once no repair request is in flight.
            Task::RepairWrite => {}
            Task::TruncateRemove | Task::TruncateSegment => self.on_truncation_step(),
            Task::ResetSnapshot | Task::ResetRemove => self.on_reset_step(),
            Task::RecoverReset => self.recreate_segment(queue),
            Task::RecreateSegment => self.on_segment_recreated(queue),
            Task::RemoveState => self.removal = Removal::Directory,
            Task::RemoveDirectory => {
                self.phase = LogPhase::Removed;
                self.outbox.push(LogProgress::Removed);
            }
        }
    }

    fn on_error(&mut self, task: Task, error: DiskError, now: Now, queue: &mut DiskQueue<'_>) {
        match task.error_policy(&error) {
            ErrorPolicy::Propagate => match task {
                Task::ReadProducers => self.on_snapshot_read_error(error, queue),
                Task::ReadSeal { base } => self.on_seal_read(base, Err(error), now),
                Task::LoadIndex { length } => self.on_index_bytes(Err(error), length),
                Task::Read { id, length } => self.on_read(id, Err(error), length),
                Task::Lookup { id, length } => self.on_lookup_read(id, Err(error), length),
                Task::RepairRead {
                    base,
                    position,
                    length,
                } => self.on_repair_read((base, position, length), Err(error), queue),
                // A yield performs no I/O, so the error is irrelevant.
                Task::LookupYield { id } => self.on_lookup_resumed(id),
                // The directory does not exist.
                Task::RemoveState => self.removal = Removal::Directory,
                _ => {}
            },
            ErrorPolicy::Retry => {
                self.waits_for_space = true;
                match task {
                    Task::Extend { base } => {
                        if let Some(appender) = self.appender_mut(base) {
                            appender.on_extended(false);
                        }
                        self.outbox.push(LogProgress::NoSpace);
                    }
                    Task::Close => self.closing = None,
                    Task::CheckpointFile => self.on_checkpoint_failed(),
                    Task::ResetSnapshot => self.on_reset_failed(),
                    Task::Remove { files } => {
                        self.is_removing_files = false;
                        self.obsolete_files.extend(files);
                    }
                    _ => {}
                }
            }
            ErrorPolicy::Fatal => {
                let error = match (&task, error) {
                    (Task::ReadState, DiskError::Missing) => {
                        self.corruption(LogFile::State, 0, "state file is missing")
                    }
                    (_, error) => LogError::Disk(error),
                };
                self.fail(error);
            }
        }
    }

    /// Advances all pending operations. Each callee checks its own preconditions.
    pub(super) fn advance(&mut self, queue: &mut DiskQueue<'_>) {
        if self.removal != Removal::None {
            return self.advance_removal(queue);
        }
        if matches!(self.phase, LogPhase::Recovering | LogPhase::Stopped) {
            return;
        }
        if !self.is_terminal() {
            self.create_state(queue);
            self.write_state(queue);
            self.advance_truncation(queue);
            self.advance_reset(queue);
            self.write_batches(queue);
            self.close_segments(queue);
            self.advance_checkpoint(queue);
            self.advance_repair(queue);
            self.remove_segments(queue);
        }
        self.load_index(queue);
        self.advance_reads(queue);
        self.advance_lookups(queue);
        self.finish_stop();
    }

    /// Whether the log has permanently stopped writing.
    pub(super) fn is_terminal(&self) -> bool {
        matches!(
            self.phase,
            LogPhase::Failed | LogPhase::Corrupt | LogPhase::Stopped | LogPhase::Removed
        )
    }

    /// Submits a disk request and tracks it until completion.
    pub(super) fn submit(
        &mut self,
        queue: &mut DiskQueue<'_>,
        planned: PlannedRequest,
    ) -> OperationId {
        let operation = queue.push(self.partition, planned.request, planned.background);
        self.tasks.push((operation, planned.task));
        operation
    }

    /// Whether a request in flight may still change a file of the log.
    pub fn is_writing(&self) -> bool {
        self.has_task(|task| !task.is_read())
    }

    pub(super) fn has_task(&self, predicate: impl Fn(&Task) -> bool) -> bool {
        self.tasks.iter().any(|(_, task)| predicate(task))
    }

    fn create_state(&mut self, queue: &mut DiskQueue<'_>) {
        let is_due = !self.state_writer.exists
            && (self.needs_state_file || !self.appenders.is_empty())
            && !self.has_task(|task| *task == Task::CreateState);
        if is_due {
            let request = DiskRequest::Create {
                file: self.file(LogFile::State),
                // Allocate both slots now, so that a promise can be written even on a full disk.
                zeroed_bytes: super::state::STATE_FILE_BYTES as u64,
            };
            self.submit(
                queue,
                PlannedRequest::foreground(Task::CreateState, request),
            );
        }
    }

    pub(super) fn write_state(&mut self, queue: &mut DiskQueue<'_>) {
        let durable_end = self.durable_end();
        let Some(SlotWrite {
            position,
            bytes,
            is_mirror,
        }) = self.state_writer.plan_write(durable_end)
        else {
            return;
        };
        let request = DiskRequest::Write {
            file: self.file(LogFile::State),
            position: Position(position),
            parts: alloc::vec![Bytes::from(bytes)],
        };
        self.submit(
            queue,
            PlannedRequest {
                request,
                task: Task::WriteState,
                background: is_mirror,
            },
        );
    }

    /// Reports the durable end if it has advanced.
    pub(super) fn report_durable_end(&mut self) {
        let end = self.durable_end();
        if end > self.reported_durable_end {
            self.reported_durable_end = end;
            self.outbox.push(LogProgress::DurableEnd(end));
        }
    }

    pub(super) fn report_durable_state(&mut self) {
        let summary = *self.state_writer.durable();
        if summary.promised > self.reported_promise {
            self.reported_promise = summary.promised;
            self.outbox.push(LogProgress::Promised(summary.promised));
        }
        if summary.start.offset > self.reported_start {
            self.reported_start = summary.start.offset;
            self.outbox
                .push(LogProgress::LogStart(summary.start.offset));
        }
    }

    pub(super) fn corruption(
        &self,
        file: LogFile,
        position: u64,
        reason: impl Into<String>,
    ) -> LogError {
        LogError::Corruption(self.corruption_at(file, position, reason))
    }

    fn corruption_at(&self, file: LogFile, position: u64, reason: impl Into<String>) -> Corruption {
        Corruption {
            file: self.file(file),
            position: Position(position),
            reason: reason.into(),
        }
    }

    pub(super) fn fail_corrupt(&mut self, file: LogFile, position: u64, reason: impl Into<String>) {
        let error = self.corruption(file, position, reason);
        self.fail(error);
    }

    /// Fails the log because `file` is intact but has an unsupported format.
    pub(super) fn fail_unsupported(&mut self, file: LogFile, reason: impl Into<String>) {
        let error = LogError::Unsupported(self.corruption_at(file, 0, reason));
        self.fail(error);
    }

    /// Fails the log, which permanently stops all writes.
    pub(super) fn fail(&mut self, error: LogError) {
        if self.is_terminal() {
            return;
        }
        let is_unreadable = matches!(error, LogError::Corruption(_) | LogError::Unsupported(_))
            || self.recovery.is_some();
        self.phase = if is_unreadable {
            LogPhase::Corrupt
        } else {
            LogPhase::Failed
        };
        self.recovery = None;
        self.outbox.push(LogProgress::Failed(error));
    }
}

impl Task {
    fn is_removal(&self) -> bool {
        matches!(self, Self::RemoveState | Self::RemoveDirectory)
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(
            self,
            Self::RepairRead { .. }
                | Self::LoadIndex { .. }
                | Self::Read { .. }
                | Self::Lookup { .. }
                | Self::LookupYield { .. }
        )
    }
}

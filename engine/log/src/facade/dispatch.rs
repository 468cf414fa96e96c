//! Routes disk completions to the parts of a log, and decides which parts may issue requests.
//!
//! Invariants:
//! 1. A request that fails either stops the log or cancels its operation before any part advances.
//!    A part may therefore assume that a request that is no longer in flight has succeeded.
//! 2. At most one truncation or reset is in progress. It excludes appends, checkpoints, repairs,
//!    the removal of obsolete files and the start of a segment close.

use alloc::vec::Vec;

use corelog_base::disk::{DiskResult, OperationId};
use corelog_base::invariants::{Checker, invariant};
use corelog_base::time::Now;
use corelog_batch::BatchHeader;

use super::pins;
use crate::appender::SegmentAppender;
use crate::io::Reply;
use crate::progress::LogResult;
use crate::reader::ReaderEvent;
use crate::sealer::{CLOSING_SEGMENTS_MAX, Sealer};
use crate::task::Task;
use crate::truncation::TruncationStatus;
use crate::{DiskQueue, Log, LogError, LogPhase, LogProgress, retention};

impl Log {
    /// Handles the result of one of this log's disk requests. During recovery, `on_scanned`
    /// receives every batch after the producer snapshot, in order, before
    /// [`LogProgress::Recovered`] is reported.
    pub fn on_disk(
        &mut self,
        operation: OperationId,
        result: DiskResult,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader, &[u8]),
        queue: &mut dyn DiskQueue,
        progress: &mut Vec<LogProgress>,
    ) {
        let Some((task, result)) = self.store.io.complete(operation, result) else {
            return;
        };
        // After a failure, a write that was already in flight must not be reported as durable.
        let is_ignored = self.store.status.is_terminal()
            && result.is_ok()
            && !task.is_read()
            && !matches!(task, Task::Removal(_));
        if !is_ignored && let Err(error) = self.route(task, result, now, on_scanned, queue) {
            self.fail(error);
        }
        self.advance(queue);
        self.drain_progress(progress);
    }

    /// Passes a completion to the part that issued the request. A returned error is fatal.
    fn route(
        &mut self,
        task: Task,
        result: LogResult<Reply>,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader, &[u8]),
        queue: &mut dyn DiskQueue,
    ) -> LogResult {
        let store = &mut self.store;
        let is_disk_full = result.as_ref().is_err_and(LogError::is_disk_full);
        match task {
            Task::Append(task) => self.writer.on_disk(task, result, store)?,
            Task::Read(_)
            | Task::BackgroundRead(_)
            | Task::Lookup(_)
            | Task::LookupYield(_)
            | Task::LoadIndex => match self.reader.on_disk(task, result, store)? {
                Some(ReaderEvent::Located(cursor)) => {
                    let truncation = self.truncation.as_mut().expect("log is not truncating");
                    truncation.on_located(cursor);
                }
                Some(ReaderEvent::IndexUnavailable(base))
                    if self.checkpointer.awaited_index(store) == Some(base) =>
                {
                    self.checkpointer.on_failed(store);
                }
                _ => {}
            },
            Task::Recovery(task) => {
                // A stop, removal or failure abandons the recovery with its requests in flight.
                if let Some(recovery) = &mut self.recovery
                    && let Some(recovered) =
                        recovery.on_disk(task, result, now, on_scanned, store, queue)?
                {
                    self.recovery = None;
                    self.checkpointer.on_recovered(&recovered);
                    store.status.enter(LogPhase::Ready);
                    store.status.report(LogProgress::Recovered(recovered));
                }
            }
            Task::RepairRead => self.repairer.on_read(result, store, queue),
            Task::Rewrite | Task::Swap => self.rewriter.on_disk(result.map(drop), store)?,
            Task::RewriteYield => store.status.report(LogProgress::RewriteAdvanced),
            Task::ReadSeal(base) => retention::on_seal_read(base, result, now, store, queue),
            Task::RemoveObsolete => store.obsolete.on_removed(result.is_ok(), &mut store.io),
            Task::Removal(step) => self.removal = step.on_disk(result, store).or(self.removal),

            // These files are replaced atomically, so a full disk leaves the old version intact.
            Task::Close if is_disk_full => {
                store.io.back_off();
                self.sealer.cancel(&store.io);
            }
            Task::CheckpointFile if is_disk_full => {
                store.io.back_off();
                self.checkpointer.on_failed(store);
            }
            Task::StartSnapshot if is_disk_full => {
                // The log is intact, so it can still take part in elections, and retention can free space.
                store.io.back_off();
                if let Some(end) = self
                    .truncation
                    .as_ref()
                    .and_then(|truncation| truncation.reached)
                {
                    store.status.report(LogProgress::Truncated(end));
                }
                if store.status.phase() == LogPhase::Truncating {
                    store.status.report(LogProgress::NoSpace);
                }
                self.finish_truncation();
            }

            _ if result.is_err() => return result.map(drop),
            Task::CreateState => store.state.on_created(),
            Task::WriteState | Task::MirrorState => {
                let durable_end = store.segments.durable_end();
                store.state.on_written(durable_end, &mut store.status);
            }
            Task::Close => {
                if self
                    .sealer
                    .on_written(&mut store.segments, store.settings.cached_indexes_max)
                {
                    self.checkpointer.on_segment_sealed();
                }
            }
            // These operations continue in `advance` (invariant 1).
            Task::CheckpointFile | Task::StartSnapshot | Task::Truncate | Task::RepairWrite => {}
        }
        Ok(())
    }

    /// Lets each part issue the requests that have become possible.
    pub(super) fn advance(&mut self, queue: &mut dyn DiskQueue) {
        if let Some(removal) = self.removal {
            return removal.advance(&mut self.store, queue);
        }
        if matches!(self.phase(), LogPhase::Recovering | LogPhase::Stopped) {
            return;
        }
        let mut closing = None;
        if !self.store.status.is_terminal() {
            self.advance_writes(queue);
            closing = Sealer::awaited_index(&self.store.segments);
        }
        let is_truncating = self.is_truncating();
        let store = &mut self.store;
        let checkpoint = self.checkpointer.awaited_index(store);
        self.reader.advance(closing, checkpoint, store, queue);
        if !store.status.is_terminal() {
            // A lookup may just have left the segments that a swap is waiting for.
            self.rewriter.advance(&mut self.reader, store, queue);
        }
        let has_stopped = store.status.phase() == LogPhase::Stopping
            && !is_truncating
            && self.checkpointer.is_idle()
            && self.rewriter.is_idle()
            && store.io.is_idle()
            && store.state.is_idle()
            && store.segments.appenders().all(SegmentAppender::is_idle);
        if has_stopped {
            self.finish_stop();
        }
    }

    fn advance_writes(&mut self, queue: &mut dyn DiskQueue) {
        self.store.flush_state(queue);
        self.rewriter
            .advance(&mut self.reader, &mut self.store, queue);
        self.advance_truncation(queue);
        if self.is_truncating() {
            assert!(
                self.checkpointer.is_idle(),
                "invariant 2: checkpoint during a truncation"
            );
            self.store.flush_state(queue);
            return self.sealer.advance(false, &mut self.store, queue);
        }
        let store = &mut self.store;
        let has_backlog = store.segments.has_closing(CLOSING_SEGMENTS_MAX);
        if has_backlog {
            self.sealer.advance(true, store, queue);
        }
        // A close that cannot start, as on a full disk, must not block the log.
        if !has_backlog || self.sealer.is_idle() {
            self.writer.flush(store, queue);
            self.sealer.advance(true, store, queue);
        }
        let is_sealing = !self.sealer.is_idle() || !self.rewriter.is_idle();
        self.checkpointer.advance(is_sealing, store, queue);
        self.repairer.advance(store, queue);
        if store.obsolete.is_idle() && !store.io.is_backing_off() {
            while let Some(base) =
                retention::expire_first(pins(&self.reader, &self.repairer, &self.rewriter), store)
            {
                self.reader.on_segment_removed(base);
            }
            store.obsolete.flush(&mut store.io, queue);
        }
    }

    fn is_truncating(&self) -> bool {
        self.truncation.is_some() || self.reset.is_some()
    }

    /// Advances the truncation or reset, if any.
    fn advance_truncation(&mut self, queue: &mut dyn DiskQueue) {
        let reader = &mut self.reader;
        let store = &mut self.store;
        let checkpointer = &mut self.checkpointer;
        let status = match (&mut self.truncation, &mut self.reset) {
            (None, None) => return,
            (Some(truncation), None) => truncation.advance(reader, checkpointer, store, queue),
            (None, Some(reset)) => reset.advance(checkpointer, store, queue),
            (Some(_), Some(_)) => unreachable!("invariant 2: reset during a truncation"),
        };
        match status {
            TruncationStatus::Pending => {}
            TruncationStatus::Discarded(end) => {
                self.sealer.cancel(&store.io);
                self.repairer.cancel();
                reader.cancel_from(end, &mut store.status);
            }
            TruncationStatus::Done => self.finish_truncation(),
        }
    }

    fn finish_truncation(&mut self) {
        self.truncation = None;
        self.reset = None;
        // The log may have started to stop in the meantime.
        if self.phase() == LogPhase::Truncating {
            self.store.status.enter(LogPhase::Ready);
        }
    }

    pub(super) fn finish_stop(&mut self) {
        self.recovery = None;
        self.store.status.enter(LogPhase::Stopped);
        self.store.status.report(LogProgress::Stopped);
    }

    pub(super) fn fail(&mut self, error: LogError) {
        self.recovery = None;
        self.store.status.fail(error);
    }

    /// Panics if an invariant of the log or one of its parts is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        self.store.check_invariants(checker);
        let partition = self.partition();
        let phase = self.phase();
        invariant!(
            2,
            self.truncation.is_none() || self.reset.is_none(),
            "partition {partition} is both truncated and reset"
        );
        invariant!(
            2,
            !self.is_truncating() || phase != LogPhase::Ready,
            "partition {partition} accepts appends during a truncation"
        );
    }
}

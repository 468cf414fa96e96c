//! The log of one partition: a state machine on top of [`crate::disk`].
//!
//! The owner calls the methods of [`Log`] and passes each disk completion for this partition (see
//! [`OperationIds::finish`]) to [`Log::on_disk`], which reports the outcome as [`LogProgress`].
//! Progress made synchronously by other methods is returned by the next [`Log::drain_progress`].
//!
//! Lifecycle: [`Log::open`] → `Recovered` → [`Log::begin_epoch`] → [`Log::append`] … → `DurableEnd`
//! … → [`Log::stop`] → `Stopped`. A follower instead copies the leader's epoch history and batches
//! with [`Log::append_epoch_entry`] and [`Log::append_replicated`], and resolves divergence with
//! [`Log::truncate`], [`Log::remove_epochs`] or [`Log::reset`].
//!
//! Append path: `append` assigns offsets and stages the batches (`appender`) → the first append
//! durably creates the state file and a segment → any state change that the append depends on
//! becomes durable (`state_writer`) → whole blocks are written durably → the contiguous durable
//! prefix advances → `DurableEnd`.
//!
//! Invariants:
//! 1. Each offset is assigned once. Only a truncation or reset lowers the log end, and it is
//!    durable before the next append is written.
//! 2. No log file is modified while the state on disk carries the clean-shutdown mark.
//! 3. `DurableEnd` covers only a contiguous prefix of batches whose bytes, and whose files'
//!    directory entries, are confirmed to be on stable storage.
//! 4. The log end is determined by validating batches: magic, length, CRC, offset continuity and
//!    epoch. Any bytes after it are durably removed before the next append.
//! 5. The checkpoint offset is durable, and all segments before the checkpoint's segment are closed
//!    and sealed.
//! 6. After a durable write fails, the log issues no more writes.
//! 7. A segment is not removed while a read or lookup uses it.

mod append;
mod batch_check;
mod checkpoint;
mod close;
mod truncate;
mod epochs;
mod time_lookup;
mod follower;
mod frame;
mod index;
mod index_loader;
mod state_writer;
mod time_scan;
mod repair;
mod operations;
mod preallocation;
mod progress;
mod read;
mod producer_rebuild;
mod recovery;
mod removal;
mod reset;
mod retention;
mod scan;
mod seal;
mod segment;
mod settings;
mod state;
mod dispatch;
mod appender;
mod task;
#[cfg(test)]
pub(crate) mod tests;

pub use operations::{DiskQueue, OperationIds};
pub use preallocation::{PreallocationBudget, PreallocationSettings};
pub use progress::{
    Appended, BatchChunks, FoundRecord, LogError, LogPhase, LogProgress, ReadId, ReadStatus,
    Recovered, TimeQuery,
};
pub use settings::LogSettings;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::disk::{DiskRequest, FileId, LogFile, OperationId};
use crate::ids::{IncarnationId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::partition::protocol::LogStart;
use crate::time::Now;

use appender::SegmentAppender;
use checkpoint::PendingCheckpoint;
use close::PendingClose;
use index_loader::IndexJob;
use read::{Cursor, PendingRead};
use recovery::Recovery;
use removal::Removal;
use repair::Repair;
use reset::Reset;
use segment::Segment;
use state::DurableState;
use state_writer::StateWriter;
use task::Task;
use time_lookup::TimeLookup;
use truncate::Truncation;

/// One partition's log.
#[derive(Debug)]
pub struct Log {
    partition: PartitionId,
    log_id: LogId,
    settings: LogSettings,
    phase: LogPhase,
    tasks: Vec<(OperationId, Task)>,
    outbox: Vec<LogProgress>,
    state_writer: StateWriter,
    recovery: Option<Box<Recovery>>,
    /// All retained segments, ordered by base offset. The last ones belong to `appenders`.
    segments: VecDeque<Segment>,
    /// Segments that are still open or not yet created. Writes go to the first, appends to the
    /// last.
    appenders: VecDeque<SegmentAppender>,
    /// The state file must be created even if nothing is appended.
    needs_state_file: bool,
    is_initialized: bool,
    reported_durable_end: Offset,
    reported_promise: LeaderEpoch,
    reported_start: Offset,
    last_append_ms: u64,
    bytes_since_checkpoint: u64,
    has_closed_since_checkpoint: bool,
    /// The checkpoint's producer snapshot is corrupt or missing. The next checkpoint rewrites it.
    is_snapshot_lost: bool,
    closing: Option<PendingClose>,
    pending_checkpoint: Option<Box<PendingCheckpoint>>,
    /// A background operation ran out of disk space. [`Log::tick`] retries it.
    waits_for_space: bool,
    index_job: Option<IndexJob>,
    index_clock: u64,
    reads: Vec<PendingRead>,
    lookups: Vec<TimeLookup>,
    cursors: Vec<Cursor>,
    last_read_id: u64,
    repair: Option<Box<Repair>>,
    truncation: Option<Box<Truncation>>,
    /// Files that are queued for removal.
    obsolete_files: Vec<LogFile>,
    is_removing_files: bool,
    reset: Option<Box<Reset>>,
    removal: Removal,
    was_active: bool,
    /// Bytes that the [`PreallocationBudget`] lets this log preallocate. Unlimited without a budget.
    preallocation_grant: u64,
    /// Bytes appended since the last budget update for this log.
    unmetered_bytes: u64,
}

impl Log {
    /// Opens the log and starts recovery, which reports `Recovered` or `Failed`.
    ///
    /// `initialized` means that the metadata records the log as created on disk, so a missing or
    /// unreadable directory or state file is corruption. Otherwise no directory is expected, and
    /// none is created before the first append or [`Log::promise`].
    pub fn open(
        partition: PartitionId,
        log_id: LogId,
        initialized: bool,
        settings: LogSettings,
        queue: &mut DiskQueue<'_>,
    ) -> Self {
        let mut log = Self {
            partition,
            log_id,
            settings,
            phase: LogPhase::Recovering,
            tasks: Vec::new(),
            outbox: Vec::new(),
            state_writer: StateWriter::new(DurableState::new(partition, log_id)),
            recovery: Some(Box::new(Recovery::new(initialized))),
            segments: VecDeque::new(),
            appenders: VecDeque::new(),
            needs_state_file: false,
            is_initialized: false,
            reported_durable_end: Offset::ZERO,
            reported_promise: LeaderEpoch::ZERO,
            reported_start: Offset::ZERO,
            last_append_ms: 0,
            bytes_since_checkpoint: 0,
            has_closed_since_checkpoint: false,
            is_snapshot_lost: false,
            closing: None,
            pending_checkpoint: None,
            waits_for_space: false,
            index_job: None,
            index_clock: 0,
            reads: Vec::new(),
            lookups: Vec::new(),
            cursors: Vec::new(),
            last_read_id: 0,
            repair: None,
            truncation: None,
            obsolete_files: Vec::new(),
            is_removing_files: false,
            reset: None,
            removal: Removal::None,
            was_active: false,
            preallocation_grant: u64::MAX,
            unmetered_bytes: 0,
        };
        log.submit(
            queue,
            task::PlannedRequest::foreground(Task::List, DiskRequest::List { partition }),
        );
        log
    }

    /// Sets the broker incarnation to store if the log is created now, and the creator recorded in
    /// the metadata, if known. Must be called before the first disk completion.
    ///
    /// Recovery treats a log with a different creator as corrupt. Such a log comes from a disk that
    /// was removed before initialization finished, after which another log was created with the
    /// same id.
    pub fn with_creators(
        mut self,
        incarnation: IncarnationId,
        recorded_creator: Option<IncarnationId>,
    ) -> Self {
        self.state_writer.set_creator(incarnation);
        if let Some(recovery) = &mut self.recovery {
            recovery.creator = recorded_creator;
        }
        self
    }

    /// The broker incarnation that created or will create the log.
    pub fn creator(&self) -> IncarnationId {
        self.state_writer.state().creator
    }

    /// The partition.
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The log id.
    pub fn log_id(&self) -> LogId {
        self.log_id
    }

    /// The current lifecycle phase.
    pub fn phase(&self) -> LogPhase {
        self.phase
    }

    /// The settings.
    pub fn settings(&self) -> &LogSettings {
        &self.settings
    }

    /// Replaces the settings. They apply to subsequent operations.
    pub fn set_settings(&mut self, settings: LogSettings) {
        self.settings = settings;
    }

    /// The oldest retained offset. It advances only once the change is durable, so a crash cannot
    /// lower it.
    pub fn start(&self) -> Offset {
        self.log_start_offset().offset
    }

    /// The log start offset and the epoch of the preceding record.
    pub fn log_start_offset(&self) -> LogStart {
        let state = self.state_writer.state();
        match state.resetting {
            // The records from before the reset are no longer readable.
            true => state.log_start_offset(),
            false => self.state_writer.durable().start,
        }
    }

    /// One past the last record, durable or not.
    pub fn end(&self) -> Offset {
        self.appenders.back().map_or(
            self.state_writer.state().checkpoint.offset,
            SegmentAppender::end_offset,
        )
    }

    /// The offset below which everything is durable.
    pub fn durable_end(&self) -> Offset {
        self.appenders.front().map_or(
            self.state_writer.state().checkpoint.offset,
            SegmentAppender::durable_offset,
        )
    }

    /// Whether the directory, the state file and a segment durably exist.
    pub fn is_initialized(&self) -> bool {
        self.is_initialized
    }

    /// Bytes of all retained segments.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Bytes appended but not yet durable. The owner rejects publishes above
    /// [`STAGED_BYTES_PER_PARTITION_MAX`](crate::limits::STAGED_BYTES_PER_PARTITION_MAX).
    pub fn staged_bytes(&self) -> u64 {
        self.appenders
            .iter()
            .map(SegmentAppender::staged_bytes)
            .sum()
    }

    /// Time of the last append, in milliseconds. Only [`Log::reset`] lowers it. It may be
    /// overestimated after a crash.
    pub fn last_append_ms(&self) -> u64 {
        self.last_append_ms
    }

    /// Runs periodic maintenance: rolls the active segment by age, retries operations that ran out
    /// of space, and frees the buffers of an idle log. Cheap if there is no work. A call every few
    /// seconds suffices.
    pub fn tick(&mut self, now: Now, queue: &mut DiskQueue<'_>) {
        self.waits_for_space = false;
        if self.phase == LogPhase::Ready {
            self.roll_by_age(now);
            if !core::mem::take(&mut self.was_active)
                && let Some(appender) = self.appenders.front_mut()
            {
                appender.release_buffers();
            }
        }
        self.advance(queue);
    }

    /// Moves the progress events accumulated since the last call into `progress`.
    pub fn drain_progress(&mut self, progress: &mut Vec<LogProgress>) {
        progress.append(&mut self.outbox);
    }

    fn file(&self, file: LogFile) -> FileId {
        FileId {
            partition: self.partition,
            file,
        }
    }

    fn segment_index(&self, base: Offset) -> Option<usize> {
        self.segments
            .binary_search_by_key(&base, |segment| segment.base)
            .ok()
    }

    fn segment(&self, base: Offset) -> Option<&Segment> {
        self.segments.get(self.segment_index(base)?)
    }

    fn segment_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        let index = self.segment_index(base)?;
        self.segments.get_mut(index)
    }

    fn appender(&self, base: Offset) -> Option<&SegmentAppender> {
        self.appenders.iter().find(|appender| appender.base == base)
    }

    fn appender_mut(&mut self, base: Offset) -> Option<&mut SegmentAppender> {
        self.appenders
            .iter_mut()
            .find(|appender| appender.base == base)
    }

    /// Base offset of the segment that contains, or would contain, `offset`.
    fn segment_containing(&self, offset: Offset) -> Option<Offset> {
        let after = self
            .segments
            .partition_point(|segment| segment.base <= offset);
        Some(self.segments.get(after.checked_sub(1)?)?.base)
    }

    /// The end position and end offset of a segment's durable batches.
    fn durable_end_of(&self, base: Offset) -> (u64, Offset) {
        if let Some(appender) = self.appender(base) {
            return (appender.durable_position(), appender.durable_offset());
        }
        let index = self.segment_index(base);
        let bytes = index
            .and_then(|index| self.segments.get(index))
            .map_or(0, |segment| segment.bytes);
        let end = index
            .and_then(|index| self.segments.get(index + 1))
            .map_or(self.durable_end(), |next| next.base);
        (bytes, end)
    }
}

//! The public interface of a log. Each method checks the phase, delegates to a part, and then lets
//! `dispatch` issue the requests that have become possible.

mod compaction;
mod dispatch;
mod preallocation;

pub use compaction::ClosedSegment;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use crate::retention::RetentionBounds;
use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::{IncarnationId, LeaderEpoch, LogId, Offset, PartitionId};
use corelog_base::limits::RetentionLimits;
use corelog_base::time::Now;
use corelog_batch::BatchHeader;

use super::appender::SegmentAppender;
use super::checkpoint::Checkpointer;
use super::cursor::Cursor;
use super::io::LogIo;
use super::obsolete::ObsoleteFiles;
use super::reader::{ReadMode, ReadRequest, Reader};
use super::recovery::Recovery;
use super::repair::Repairer;
use super::reset::Reset;
use super::rewrite::Rewriter;
use super::sealer::Sealer;
use super::segment_set::SegmentSet;
use super::state::DurableState;
use super::state_file::StateFile;
use super::status::Status;
use super::store::Store;
use super::task::Removal;
use super::truncation::Truncation;
use super::writer::Writer;
use super::{
    Appended, BatchChunks, DiskQueue, FoundRecord, LogError, LogPhase, LogProgress, LogSettings,
    ReadStatus, TimeQuery, retention,
};
use crate::{BatchBuffer, EpochEnd, EpochStart, ExpectedFile, LogStart};

/// The closed segments from some offset on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ClosedBacklog {
    /// Their size. The part of the first segment is estimated.
    pub bytes: u64,
    /// The time of the last append to the first of them, if it is known.
    pub since_ms: Option<u64>,
}

/// One partition's log.
#[derive(Debug)]
pub struct Log {
    store: Store,
    writer: Writer,
    reader: Reader,
    sealer: Sealer,
    checkpointer: Checkpointer,
    repairer: Repairer,
    rewriter: Rewriter,
    recovery: Option<Box<Recovery>>,
    truncation: Option<Box<Truncation>>,
    reset: Option<Box<Reset>>,
    removal: Option<Removal>,
    /// Whether a batch was staged since the last flush.
    needs_flush: bool,
}

/// Lifecycle.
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
        queue: &mut dyn DiskQueue,
    ) -> Self {
        let mut io = LogIo::new(partition);
        Self {
            recovery: Some(Box::new(Recovery::start(initialized, &mut io, queue))),
            store: Store {
                settings,
                status: Status::new(),
                io,
                state: StateFile::new(DurableState::new(partition, log_id)),
                segments: SegmentSet::default(),
                obsolete: ObsoleteFiles::default(),
                has_found_segments: false,
            },
            writer: Writer::default(),
            reader: Reader::default(),
            sealer: Sealer::default(),
            checkpointer: Checkpointer::default(),
            repairer: Repairer::default(),
            rewriter: Rewriter::default(),
            truncation: None,
            reset: None,
            removal: None,
            needs_flush: false,
        }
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
        let recovery = self.recovery.as_mut().expect("recovery has already ended");
        recovery.set_creators(incarnation, recorded_creator);
        self
    }

    /// Makes recovery treat a log that ends below `floor` as corrupt. Must be called before the first disk completion.
    pub fn with_floor(mut self, floor: Offset) -> Self {
        let recovery = self.recovery.as_mut().expect("recovery has already ended");
        recovery.expect_floor(floor);
        self
    }

    /// The producer snapshot that a recovery in progress has read. It precedes the first scanned batch.
    pub fn recovering_snapshot(&self) -> Option<Bytes> {
        self.recovery.as_ref()?.snapshot()
    }

    /// The broker incarnation that created or will create the log. It is zero while unknown, as after a recovery that was
    /// stopped or could not read the state file.
    pub fn creator(&self) -> IncarnationId {
        self.store.state.latest().creator
    }

    /// Whether recovery has found a segment file, even if it then failed.
    pub fn has_found_segments(&self) -> bool {
        self.store.has_found_segments
    }

    /// The files whose absence would fail the next recovery, in order. A file is listed only after it has been created, and no
    /// longer once its removal can start. A log that is not ready lists none.
    pub fn required_files(&self) -> impl Iterator<Item = LogFile> {
        let Store {
            status, segments, ..
        } = &self.store;
        let is_stable = status.is_ready() && status.is_initialized() && self.removal.is_none();
        let bases = segments.iter().map(|segment| segment.base());
        let created = bases.filter(|base| {
            segments
                .appender(*base)
                .is_none_or(SegmentAppender::is_created)
        });
        let files = core::iter::once(LogFile::State).chain(created.map(LogFile::Segment));
        is_stable.then_some(files).into_iter().flatten()
    }

    /// The contents of one of the [`Log::required_files`]. A journal may still hold the end of a segment.
    pub fn expected_file(&self, file: LogFile) -> ExpectedFile {
        let Store {
            state, segments, ..
        } = &self.store;
        let is_rewriting =
            self.truncation.is_some() || self.reset.is_some() || !self.rewriter.is_idle();
        match file {
            LogFile::State => ExpectedFile::State {
                log_id: self.log_id(),
                sequence: state.mirrored_sequence(),
            },
            LogFile::Segment(base) if !is_rewriting => {
                let (bytes, last_batch) = match segments.appender(base) {
                    Some(appender) => (appender.durable_end().position, appender.last_batch()),
                    None => (
                        segments.get(base).map_or(0, |segment| segment.bytes()),
                        None,
                    ),
                };
                // A repair may merge expired batches into one placeholder.
                let last_batch = last_batch.filter(|(offset, _)| *offset >= state.latest().start);
                ExpectedFile::Segment {
                    base,
                    bytes,
                    last_batch,
                }
            }
            _ => ExpectedFile::Unknown,
        }
    }

    /// The partition.
    pub fn partition(&self) -> PartitionId {
        self.store.io.partition()
    }

    /// The log id.
    pub fn log_id(&self) -> LogId {
        self.store.state.latest().log_id
    }

    /// The current lifecycle phase.
    #[inline]
    pub fn phase(&self) -> LogPhase {
        self.store.status.phase()
    }

    /// The settings.
    pub fn settings(&self) -> &LogSettings {
        &self.store.settings
    }

    /// Replaces the settings. They apply to subsequent operations.
    pub fn set_settings(&mut self, settings: LogSettings) {
        self.store.settings = settings;
    }

    /// Whether the directory, the state file and a segment durably exist.
    pub fn is_initialized(&self) -> bool {
        self.store.status.is_initialized()
    }

    /// Whether a request in flight may still change a file of the log.
    pub fn is_writing(&self) -> bool {
        self.store.io.any(|task| !task.is_read())
    }

    /// Moves the progress events accumulated since the last call into `progress`.
    pub fn drain_progress(&mut self, progress: &mut Vec<LogProgress>) {
        self.store.status.drain_into(progress);
    }

    /// Creates the state file and the first segment, which must exist before the replica promises
    /// or acknowledges anything. Reports `Initialized` on completion. Does nothing if the log is
    /// already initialized.
    ///
    /// # Panics
    /// If the log is recovering.
    pub fn initialize(&mut self, queue: &mut dyn DiskQueue) {
        self.store.status.assert_recovered("initialize a log");
        if self.store.status.is_ready() && self.store.segments.active().is_none() {
            self.store.roll();
            self.advance(queue);
        }
    }

    /// Runs periodic maintenance: rolls the active segment by age, retries operations that ran out
    /// of space, and frees the buffers of an idle log. Cheap if there is no work. A call every few
    /// seconds suffices.
    pub fn tick(&mut self, now: Now, queue: &mut dyn DiskQueue) {
        self.store.io.end_backoff();
        if self.store.status.is_ready() {
            self.writer.tick(now, &mut self.store);
        }
        self.advance(queue);
    }

    /// Starts a new segment if the log is ready and its active one exceeds `bytes`. Returns whether it did.
    pub fn roll_above(&mut self, bytes: u64, queue: &mut dyn DiskQueue) -> bool {
        let active = self.store.segments.active();
        let is_due = self.store.status.is_ready()
            && active.is_some_and(|active| !active.is_empty() && active.end().position > bytes);
        if is_due {
            self.store.roll();
            self.advance(queue);
        }
        is_due
    }

    /// Whether a segment before the active one still waits for its seal.
    pub fn awaits_seal(&self) -> bool {
        let segments = &self.store.segments;
        segments.appenders().len() > 1 || segments.first_closing().is_some()
    }

    /// Flushes all appended batches, writes a checkpoint with the clean-shutdown mark, and reports
    /// `Stopped`. If there is nothing to write, the phase is `Stopped` on return.
    ///
    /// A recovering log stops immediately. A failed log remains failed.
    pub fn stop(&mut self, producers_snapshot: Bytes, queue: &mut dyn DiskQueue) {
        match self.phase() {
            LogPhase::Recovering => self.finish_stop(),
            phase @ (LogPhase::Ready | LogPhase::Truncating) => {
                // During a truncation, the snapshot may cover removed batches.
                let snapshot = (phase == LogPhase::Ready).then_some(producers_snapshot);
                self.store.status.enter(LogPhase::Stopping);
                self.reset.take_if(|reset| !reset.is_irreversible());
                self.rewriter.cancel(&self.store.io);
                self.checkpointer.stop(snapshot, &mut self.store);
                self.advance(queue);
            }
            _ => {}
        }
    }

    /// Removes the log of a deleted topic once no I/O is in flight, and reports `Removed`. Allowed
    /// in every phase. The caller must not start other operations afterward.
    pub fn remove(&mut self, queue: &mut dyn DiskQueue) {
        self.removal.get_or_insert(Removal::Directory);
        self.recovery = None;
        self.advance(queue);
    }

    /// Removes a log that has lost durable state or was marked lost, and reports `Removed`. The
    /// state file is durably removed first, so files left by a crash cannot be recovered as the
    /// original log.
    ///
    /// Allowed in every phase, including `Corrupt` and `Failed`. The phase becomes `Corrupt`, no
    /// other progress is reported, and the caller must not start other operations.
    pub fn discard(&mut self, queue: &mut dyn DiskQueue) {
        self.discard_with(Removal::State, queue);
    }

    /// Like [`Log::discard`], but keeps the files outside the partition's directory.
    pub fn set_aside(&mut self, queue: &mut dyn DiskQueue) {
        self.discard_with(Removal::SetAside, queue);
    }

    fn discard_with(&mut self, removal: Removal, queue: &mut dyn DiskQueue) {
        if self.phase() != LogPhase::Removed {
            self.store.status.enter(LogPhase::Corrupt);
            self.store.io.end_backoff();
            self.removal = Some(removal);
            self.remove(queue);
        }
    }

    /// Fails the log because the owner cannot decode the snapshot at `offset` despite a valid
    /// checksum. A newer or faulty build wrote it. No data is lost.
    pub fn reject_snapshot(&mut self, offset: Offset, reason: &impl fmt::Display) {
        let file = LogFile::Producers(offset);
        let cause = self.store.io.corruption(file, 0, format!("{reason}"));
        self.fail(LogError::Unsupported(cause));
    }

    /// Fails the log with [`super::Recovered::snapshot_lost`], because the owner needs state that the
    /// retained segments lack.
    pub fn reject_rebuild(&mut self, cause: LogError) {
        self.fail(cause);
    }

    /// Fails the log as corrupt. Used when a request would truncate committed records.
    pub fn mark_corrupt(&mut self, offset: Offset, reason: &str) {
        let base = self.store.segments.containing(offset).unwrap_or_default();
        self.fail(self.store.io.corrupt_batch(Cursor::start_of(base), reason));
    }
}

/// Offsets and sizes.
impl Log {
    /// The oldest retained offset. It advances only once the change is durable, so a crash cannot
    /// lower it.
    pub fn start(&self) -> Offset {
        self.log_start_offset().offset
    }

    /// The value of [`Self::start`] once all its changes are durable.
    pub fn next_start(&self) -> Offset {
        self.store.state.latest().start
    }

    /// The log start offset and the epoch of the preceding record.
    pub fn log_start_offset(&self) -> LogStart {
        self.store.state.log_start()
    }

    /// The log start, including a change that is not durable yet.
    #[cfg(test)]
    pub(super) fn requested_start(&self) -> Offset {
        self.store.state.latest().start
    }

    /// One past the last record, durable or not.
    #[inline]
    pub fn end(&self) -> Offset {
        self.store.segments.end()
    }

    /// The offset below which everything is durable.
    #[inline]
    pub fn durable_end(&self) -> Offset {
        self.store.segments.durable_end()
    }

    /// Bytes of all retained segments.
    pub fn bytes(&self) -> u64 {
        self.store.segments.bytes()
    }

    /// Like [`Log::bytes`], less an estimate for the deleted records of the first segment.
    pub fn retained_bytes(&self) -> u64 {
        self.bytes_from(self.start())
    }

    /// The size of the records at and above `offset`. The part of its segment is estimated.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        self.sizes_from(offset).map(|(_, bytes)| bytes).sum()
    }

    /// Like [`Log::bytes_from`], for the closed segments.
    pub fn closed_from(&self, offset: Offset) -> ClosedBacklog {
        let segments = &self.store.segments;
        let mut closed = self
            .sizes_from(offset)
            .filter(|(base, _)| segments.is_closed(*base))
            .peekable();
        let since_ms = closed
            .peek()
            .and_then(|(base, _)| segments[*base].last_append_ms());
        ClosedBacklog {
            bytes: closed.map(|(_, bytes)| bytes).sum(),
            since_ms,
        }
    }

    fn sizes_from(&self, offset: Offset) -> impl Iterator<Item = (Offset, u64)> {
        let segments = &self.store.segments;
        let first = segments.containing(offset).unwrap_or_default();
        segments
            .iter()
            .filter(move |segment| segment.base() >= first)
            .map(move |segment| {
                let base = segment.base();
                let bytes = segment.bytes();
                if offset <= base {
                    return (base, bytes);
                }
                let end = segments.after(base).unwrap_or(self.end());
                // During recovery, the log end can be below the last segment.
                let records = |offset: Offset| u128::from(offset.get().saturating_sub(base.get()));
                let deleted = u128::from(bytes) * records(offset.min(end)) / records(end).max(1);
                (base, bytes - deleted as u64)
            })
    }

    /// The end offset of the segment that contains `offset`, if that segment is closed.
    pub fn closed_end(&self, offset: Offset) -> Option<Offset> {
        let segments = &self.store.segments;
        let base = segments.containing(offset)?;
        if segments.is_closed(base) {
            segments.after(base)
        } else {
            None
        }
    }

    /// Whether `offset` is the first of a segment.
    pub fn starts_segment(&self, offset: Offset) -> bool {
        self.store.segments.containing(offset) == Some(offset)
    }

    /// The segment that contains `offset`, if it is closed. If its seal must be read first, a later call
    /// returns the result.
    pub fn closed_segment(
        &mut self,
        offset: Offset,
        queue: &mut dyn DiskQueue,
    ) -> Option<ClosedSegment> {
        if !self.store.status.is_ready() {
            return None;
        }
        let end = self.closed_end(offset)?;
        let base = self.store.segments.containing(offset)?;
        let append_ms = self.store.segments[base].last_append_ms();
        if append_ms.is_none() {
            retention::read_seal(base, &mut self.store.io, queue);
        }
        Some(ClosedSegment {
            base,
            end,
            bytes: self.store.segments[base].bytes(),
            last_append_ms: append_ms?,
        })
    }

    /// An upper bound of the append times up to `offset`, in milliseconds: that of the last batch in its segment.
    /// If the seal must be read first, a later call returns the result.
    pub fn append_time_bound_ms(
        &mut self,
        offset: Offset,
        queue: &mut dyn DiskQueue,
    ) -> Option<u64> {
        let segments = &self.store.segments;
        let latest_ms = self.last_append_ms();
        let Some(base) = segments.containing(offset) else {
            return Some(latest_ms);
        };
        match segments[base].last_append_ms() {
            Some(append_ms) => Some(append_ms.min(latest_ms)),
            None if self.store.status.is_ready() && segments.is_closed(base) => {
                retention::read_seal(base, &mut self.store.io, queue);
                None
            }
            None => Some(latest_ms),
        }
    }

    /// The lowest and the highest possible end of the records that were appended before `time_ms`. Only the last append to
    /// each segment has a time, which is unknown until its seal is read.
    pub fn appended_before(&self, time_ms: u64) -> (Offset, Offset) {
        let segments = &self.store.segments;
        let mut lowest = Offset::ZERO;
        for segment in segments.iter() {
            let end = segments.after(segment.base()).unwrap_or(self.end());
            match segment.last_append_ms() {
                Some(append_ms) if append_ms < time_ms => lowest = end,
                Some(_) => return (lowest, end),
                None => {}
            }
        }
        (lowest, self.end())
    }

    /// Bytes appended but not yet durable. The owner rejects publishes above
    /// [`STAGED_BYTES_PER_PARTITION_MAX`](corelog_base::limits::STAGED_BYTES_PER_PARTITION_MAX).
    #[inline]
    pub fn staged_bytes(&self) -> u64 {
        let mut bytes = 0;
        for appender in self.store.segments.appenders() {
            bytes += appender.staged_bytes();
        }
        bytes
    }

    /// Time of the last append, in milliseconds. Only [`Log::reset`] lowers it. It may be
    /// overestimated after a crash.
    pub fn last_append_ms(&self) -> u64 {
        self.store.segments.last_append_ms()
    }
}

/// Appends and reads.
impl Log {
    /// Assigns offsets to `batches` and stages them. [`Log::flush`] starts their durable write, which reports
    /// `DurableEnd` on completion.
    ///
    /// The headers are updated in place if the buffer is large and uniquely owned. Otherwise the buffer is
    /// copied once.
    ///
    /// # Panics
    /// If the phase is not `Ready` (the caller must wait for `Truncating` to end), or `epoch` is
    /// not [`Log::epoch`].
    pub fn append(&mut self, batches: BatchBuffer, epoch: LeaderEpoch, now: Now) -> Appended {
        self.store.status.assert_ready("append");
        let appended = self.writer.append(batches, epoch, now, &mut self.store);
        self.checkpointer.on_appended(&appended.bytes);
        self.needs_flush = true;
        appended
    }

    /// Issues the writes of the batches that were staged since the last call, so that they share one.
    pub fn flush(&mut self, queue: &mut dyn DiskQueue) {
        if core::mem::take(&mut self.needs_flush) {
            self.advance(queue);
        }
    }

    /// Limits the memory that the log may allocate ahead of its batches, in bytes. An idle log forgets the limit, and
    /// allocates nothing until it gets one.
    pub fn limit_buffer(&mut self, bytes: usize) {
        self.writer.limit_buffer(bytes);
    }

    /// Stages a batch whose offset and epoch were assigned by the leader. [`Log::flush`] writes it. Returns the staged
    /// bytes, which are a copy unless the batch is large.
    ///
    /// The caller must have validated the batch's magic, length, CRC and place in the log.
    /// `append_time_ms` is the leader's append time, and is ignored if it is earlier than the last
    /// one.
    ///
    /// # Panics
    /// If the phase is not `Ready`, the offsets do not continue from [`Log::end`], or the batch's
    /// epoch does not match the history.
    pub fn append_replicated(
        &mut self,
        header: &BatchHeader,
        bytes: Bytes,
        append_time_ms: u64,
        now: Now,
    ) -> Bytes {
        self.store.status.assert_ready("append");
        self.store.segments.advance_append_time(append_time_ms);
        self.checkpointer.on_appended(&bytes);
        self.needs_flush = true;
        self.writer.replicate(header, bytes, now, &mut self.store)
    }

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
        queue: &mut dyn DiskQueue,
    ) -> ReadStatus<BatchChunks> {
        let request = ReadRequest::new(offset, bytes_max, up_to, ReadMode::AtLeastOne);
        self.start_read(request, queue)
    }

    /// As [`Log::read`], but completes with [`LogError::Oversized`] instead of loading a first batch larger than
    /// `bytes_max` from disk, so that the caller can reserve memory for it first.
    pub fn read_bounded(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        up_to: Offset,
        queue: &mut dyn DiskQueue,
    ) -> ReadStatus<BatchChunks> {
        let request = ReadRequest::new(offset, bytes_max, up_to, ReadMode::Bounded);
        self.start_read(request, queue)
    }

    fn start_read(
        &mut self,
        request: ReadRequest,
        queue: &mut dyn DiskQueue,
    ) -> ReadStatus<BatchChunks> {
        let status = self.reader.read(request, &mut self.store);
        if let ReadStatus::Pending(_) = status {
            self.advance(queue);
        }
        status
    }

    /// Finds a record by timestamp in [start, `up_to`), with the same result as a linear scan. A
    /// timestamp of -1 means that the record has none, and never matches [`TimeQuery::Largest`].
    ///
    /// # Panics
    /// If `up_to` is above [`Log::durable_end`].
    pub fn find_by_timestamp(
        &mut self,
        query: TimeQuery,
        up_to: Offset,
        queue: &mut dyn DiskQueue,
    ) -> ReadStatus<Option<FoundRecord>> {
        let Some(id) = self.reader.find(query, up_to, &mut self.store) else {
            return ReadStatus::Ready(None);
        };
        self.advance(queue);
        ReadStatus::Pending(id)
    }
}

/// The epoch history and the promised epoch, on which leader election depends.
impl Log {
    /// The in-memory epoch history, oldest first.
    pub fn history(&self) -> impl Iterator<Item = EpochStart> + '_ {
        self.store.state.latest().history.iter().copied()
    }

    /// The log start offset to which the history was pruned. It may not be durable yet.
    pub fn pending_start(&self) -> Offset {
        self.store.state.latest().start
    }

    /// The epoch of the newest history entry.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        self.store.state.latest().epoch()
    }

    /// The epoch of the newest durable history entry, provided that all records before it are
    /// durable too. Returns `None` while that entry is being removed.
    pub fn durable_epoch(&self) -> Option<LeaderEpoch> {
        self.store.state.durable_epoch(self.durable_end())
    }

    /// The epoch of the last record, or of the record before log start; `None` if there never was
    /// one.
    pub fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        self.epoch_of(Offset(self.end().get().checked_sub(1)?))
    }

    /// The epoch of the record at `offset`, if the history covers it.
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.store.state.epoch_of(offset)
    }

    /// The newest epoch at or below `epoch` and its end offset, as in Kafka's OffsetForLeaderEpoch.
    /// Returns `None` if the history has no such epoch.
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.store.state.latest().end_of_epoch(epoch, self.end())
    }

    /// The highest epoch promised, durably or not.
    pub fn promised(&self) -> LeaderEpoch {
        self.store.state.latest().promised
    }

    /// The highest promised epoch in the state file, or zero if there is none.
    pub fn durable_promise(&self) -> LeaderEpoch {
        self.store.state.durable().promised
    }

    /// Whether all accepted batches, epoch entries, promises and truncations are durable. A replica
    /// responds to an election only in this state. False until the state file exists.
    ///
    /// The value becomes true only together with a [`LogProgress`] event that
    /// reports durability.
    pub fn is_settled(&self) -> bool {
        let store = &self.store;
        store.status.is_ready()
            && store.state.is_settled()
            && store.segments.appenders().all(SegmentAppender::is_settled)
    }

    /// Durably promises `epoch` and reports `Promised`. If a higher epoch is already promised, that
    /// epoch is reported and nothing changes.
    ///
    /// # Panics
    /// If the log is recovering, because the previous promise is not known yet.
    pub fn promise(&mut self, epoch: LeaderEpoch, queue: &mut dyn DiskQueue) {
        self.store.status.assert_recovered("promise an epoch");
        self.store.state.promise(epoch, &mut self.store.status);
        self.advance(queue);
    }

    /// Adopts the promise from the metadata record that assigns this log. It stays in memory until
    /// the log is initialized. Does nothing if a state file exists, because the file is
    /// authoritative.
    pub fn adopt_promise(&mut self, epoch: LeaderEpoch) {
        if self.store.status.is_ready() {
            self.store.state.adopt_promise(epoch);
        }
    }

    /// Promises `epoch` and adds an epoch entry at the log end. The entry is durable before any
    /// batch of the epoch is written. In an uninitialized log it stays in memory until the first
    /// append.
    ///
    /// The leader of a replicated partition must wait for [`Log::is_settled`] first. Otherwise a
    /// crash can lose earlier records, and the entry with them.
    ///
    /// # Panics
    /// If `epoch` is below the promised epoch or the newest entry, or if the log is recovering.
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch, queue: &mut dyn DiskQueue) {
        self.store.status.assert_recovered("begin an epoch");
        self.writer.on_leading();
        if self.store.state.begin_epoch(epoch, self.end()) {
            self.advance(queue);
        }
    }

    /// Adds the leader's `entry` to the epoch history. No batch is written until the entry is
    /// durable and `StateDurable` is reported. Does nothing if it is already the newest entry.
    ///
    /// # Panics
    /// Unless the phase is `Ready`, the entry starts at the log end, all earlier records are
    /// durable, and its epoch is above all other entries and at most the promised epoch.
    pub fn append_epoch_entry(&mut self, entry: EpochStart, queue: &mut dyn DiskQueue) {
        let store = &mut self.store;
        store.status.assert_ready("add an epoch entry");
        if store.state.append_epoch_entry(entry, &store.segments) {
            self.advance(queue);
        }
    }

    /// Removes `epochs` from the history. Other writes wait until the change is durable and
    /// `StateDurable` is reported. Does nothing if none of them is present. The epoch of the record
    /// before the log start is kept unless another entry covers the log start.
    ///
    /// # Panics
    /// If the phase is not `Ready`, or the log still has records of one of the epochs. Call
    /// [`Log::truncate`] with the entry's first offset beforehand.
    pub fn remove_epochs(&mut self, epochs: &[LeaderEpoch], queue: &mut dyn DiskQueue) {
        self.store.status.assert_ready("remove epochs");
        if self.store.state.remove_epochs(epochs, self.end()) {
            self.advance(queue);
        }
    }
}

/// Truncation and retention.
impl Log {
    /// Durably removes the batch that contains `to` and all later batches. The phase is
    /// `Truncating` until `Truncated` is reported. A checkpoint above the new end is rewound to the
    /// first segment, so the caller should take a new one soon ([`Log::checkpoint_due`]).
    /// `producers_at` encodes the producer table at an offset, as for [`Log::checkpoint`].
    ///
    /// If there is no space for that table, the log reports `NoSpace` and returns to `Ready` with
    /// its batches. The caller should retry later.
    ///
    /// If a truncation is already in progress, the lower target applies and `Truncated` is reported
    /// once.
    ///
    /// # Panics
    /// If the log is neither `Ready` nor already truncating, or if `to` is below the log start,
    /// including a requested log start that is not yet durable.
    pub fn truncate(
        &mut self,
        to: Offset,
        producers_at: impl FnOnce(Offset) -> Bytes,
        queue: &mut dyn DiskQueue,
    ) {
        let end = self.end();
        let store = &mut self.store;
        assert!(
            to >= store.state.latest().start,
            "truncation to offset {to} is below the log start"
        );
        if let Some(truncation) = &mut self.truncation {
            return truncation.lower_target(to);
        }
        store.status.assert_ready("truncate");
        if to >= end {
            return store.status.report(LogProgress::Truncated(end));
        }
        store.status.enter(LogPhase::Truncating);
        self.checkpointer.abort(store);
        self.rewriter.cancel(&store.io);
        let snapshot = producers_at(store.segments.first_base().unwrap_or_default());
        let truncation = Truncation::start(to, snapshot, &mut self.reader, store);
        self.truncation = Some(Box::new(truncation));
        self.advance(queue);
    }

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
        queue: &mut dyn DiskQueue,
    ) {
        self.store.status.enter(LogPhase::Truncating);
        self.checkpointer.abort(&mut self.store);
        self.rewriter.cancel(&self.store.io);
        let state = &mut self.store.state;
        let reset = Reset::start(start, history, producers_snapshot, append_time_ms, state);
        self.reset = Some(Box::new(reset));
        self.advance(queue);
    }

    /// Advances the log start to `offset`, capped at the durable end, and reports `LogStart`.
    /// Segments entirely below it are deleted. The log start never decreases.
    pub fn delete_before(&mut self, offset: Offset, queue: &mut dyn DiskQueue) {
        let start = offset.min(self.durable_end());
        let store = &mut self.store;
        if store.status.is_ready() && store.state.exists() {
            store.state.advance_start(start, &mut store.status);
            self.advance(queue);
        }
    }

    /// Deletes segments whose last append is older than the retention time, and segments without
    /// which the log still reaches the retention size. An expired active segment is rolled, so that
    /// a later call can delete it.
    ///
    /// If a segment's seal must be read first, a later call continues the work.
    pub fn apply_retention(&mut self, now: Now, queue: &mut dyn DiskQueue) {
        self.apply_retention_within(RetentionBounds::below(self.end()), now, queue);
    }

    /// The log start that [`Log::apply_retention_within`] would choose with other limits. Deletes nothing.
    pub fn retention_start(
        &mut self,
        limits: RetentionLimits,
        bounds: RetentionBounds,
        now: Now,
        queue: &mut dyn DiskQueue,
    ) -> Offset {
        self.store.status.assert_ready("apply retention");
        retention::find_start(limits, bounds, |_| false, now, &mut self.store, queue)
    }

    /// Like [`Log::apply_retention`], but keeps the log start within `bounds`. A
    /// replicated partition may delete only committed records.
    pub fn apply_retention_within(
        &mut self,
        bounds: RetentionBounds,
        now: Now,
        queue: &mut dyn DiskQueue,
    ) {
        if self.store.status.is_ready() {
            let is_pinned = pins(&self.reader, &self.repairer, &self.rewriter);
            retention::apply(bounds, is_pinned, now, &mut self.store, queue);
            self.advance(queue);
        }
    }
}

/// Checkpoints and repair.
impl Log {
    /// Whether the log is ready and no checkpoint is in progress.
    pub fn can_checkpoint(&self) -> bool {
        self.store.status.is_ready() && self.checkpointer.is_idle()
    }

    /// Whether enough bytes were appended, a segment was closed, or the producer snapshot was lost
    /// since the last checkpoint.
    pub fn checkpoint_due(&self) -> bool {
        self.can_checkpoint() && self.checkpointer.is_due(&self.store.settings)
    }

    /// Starts a checkpoint at the current [`Log::end`]. `producers_snapshot` is the producer table
    /// at that offset, or empty if there are no producers.
    ///
    /// The checkpoint is written once all earlier records are durable, and reports `Checkpointed`.
    /// Does nothing if a checkpoint is in progress or the log has no segment.
    pub fn checkpoint(&mut self, producers_snapshot: Bytes, queue: &mut dyn DiskQueue) {
        if self.can_checkpoint() {
            self.checkpointer.start(producers_snapshot, &mut self.store);
            self.advance(queue);
        }
    }

    /// Scans the segment at `base` and requests a copy of each corrupt batch. Reports `Repaired`
    /// once all batches are valid.
    ///
    /// Does nothing if another repair is in progress, the phase is not `Ready` or the log is
    /// compacted. The next read of the corrupt data triggers another attempt.
    pub fn start_repair(&mut self, base: Offset, queue: &mut dyn DiskQueue) {
        if !self.is_compacted() && self.repairer.start(base, &mut self.store) {
            self.advance(queue);
        }
    }

    /// Whether a repair is in progress.
    pub fn is_repairing(&self) -> bool {
        self.store.status.is_ready() && !self.repairer.is_idle()
    }

    /// An offset of the corrupt batch that must be fetched from another replica.
    pub fn batch_to_repair(&self) -> Option<Offset> {
        self.repairer.awaited_batch()
    }

    /// Aborts a repair for which no replica has the batch. The next read of that batch triggers
    /// another attempt.
    pub fn abort_repair(&mut self) {
        if self.repairer.awaited_batch().is_some() {
            self.repairer.cancel();
        }
    }

    /// Supplies a copy of the corrupt batch, which the caller must know to be committed. Returns
    /// whether the copy is valid and was accepted.
    pub fn apply_repair(&mut self, batch: Bytes, queue: &mut dyn DiskQueue) -> bool {
        let is_accepted = self.repairer.apply(batch, &self.store);
        if is_accepted {
            self.advance(queue);
        }
        is_accepted
    }
}

/// Tests whether the segment with a given base offset is in use.
fn pins(reader: &Reader, repairer: &Repairer, rewriter: &Rewriter) -> impl Fn(Offset) -> bool {
    move |base| reader.pins(base) || repairer.pins(base) || rewriter.pins(base)
}

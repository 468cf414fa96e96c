//! Log recovery at startup.
//!
//! 1. List the directory, then read the state file and the producer snapshot. If the snapshot is
//!    lost, `producer_rebuild` reads the batches below the checkpoint instead.
//! 2. Validate the batches above the checkpoint, segment by segment (`scan`).
//! 3. Truncate the stale tail, and sync the recovered files before treating them as durable.
//!
//! Steps 2 and 3 are skipped after a clean shutdown.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Log;
use super::appender::SegmentAppender;
use super::frame::FrameError;
use super::operations::DiskQueue;
use super::producer_rebuild::ProducerRebuild;
use super::progress::{LogPhase, LogProgress, Recovered};
use super::seal::PRODUCERS_FILE_BYTES_MAX;
use super::segment::Segment;
use super::state::{STATE_FILE_BYTES, Slots, read_slots};
use super::state_writer::StateWriter;
use super::task::{PlannedRequest, Task};
use crate::disk::{DiskRequest, LogFile};
use crate::ids::{IncarnationId, LeaderEpoch, Offset, Position};
use crate::partition::protocol::mutations::{Rule, holds};
use crate::time::Now;

/// A recovery in progress.
#[derive(Debug)]
pub(super) struct Recovery {
    initialized: bool,
    /// The broker incarnation that created the log, according to the metadata.
    pub(super) creator: Option<IncarnationId>,
    files: Vec<(LogFile, u64)>,
    pub(super) snapshot: Option<Bytes>,
    /// Set if the producer table must be rebuilt from the log.
    pub(super) rebuild: Option<ProducerRebuild>,
    /// Base offset of the segment being scanned.
    pub(super) segment: Offset,
    pub(super) position: u64,
    pub(super) expected: Offset,
    pub(super) crc: Option<u32>,
    pub(super) scanned: Vec<Offset>,
    pub(super) scanned_bytes: u64,
    pub(super) truncated_bytes: u64,
    /// Length of the last segment file after its stale tail is truncated.
    pub(super) file_bytes: u64,
    pub(super) obsolete: Vec<LogFile>,
    /// The number of final sync and remove requests in flight.
    pending_syncs: usize,
}

impl Recovery {
    pub(super) fn new(initialized: bool) -> Self {
        Self {
            initialized,
            creator: None,
            files: Vec::new(),
            snapshot: None,
            rebuild: None,
            segment: Offset::ZERO,
            position: 0,
            expected: Offset::ZERO,
            crc: None,
            scanned: Vec::new(),
            scanned_bytes: 0,
            truncated_bytes: 0,
            file_bytes: 0,
            obsolete: Vec::new(),
            pending_syncs: 0,
        }
    }

    pub(super) fn file_size(&self, file: LogFile) -> Option<u64> {
        self.files
            .iter()
            .find(|(name, _)| *name == file)
            .map(|(_, bytes)| *bytes)
    }

    /// Removes the files that do not match `is_kept` from the listing and returns them.
    pub(super) fn take_files_except(&mut self, is_kept: impl Fn(&LogFile) -> bool) -> Vec<LogFile> {
        let (kept, taken) = core::mem::take(&mut self.files)
            .into_iter()
            .partition(|(file, _)| is_kept(file));
        self.files = kept;
        let taken: Vec<(LogFile, u64)> = taken;
        taken.into_iter().map(|(file, _)| file).collect()
    }

    /// Records a file that was created after the directory was listed.
    pub(super) fn add_file(&mut self, file: LogFile, bytes: u64) {
        self.files.push((file, bytes));
    }

    fn segments(&self) -> Vec<(Offset, u64)> {
        let mut segments: Vec<(Offset, u64)> = self
            .files
            .iter()
            .filter_map(|(file, bytes)| match file {
                LogFile::Segment(base) => Some((*base, *bytes)),
                _ => None,
            })
            .collect();
        segments.sort_unstable();
        segments
    }
}

impl Log {
    /// Handles the directory listing. `files` is `None` if the directory does not exist.
    pub(super) fn on_listed(
        &mut self,
        files: Option<Vec<(LogFile, u64)>>,
        queue: &mut DiskQueue<'_>,
    ) {
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        let initialized = recovery.initialized;
        let has_directory = files.is_some();
        recovery.files = files.unwrap_or_default();
        let state_bytes = recovery.file_size(LogFile::State);
        let is_empty = recovery.files.is_empty();
        let has_segments = !recovery.segments().is_empty();
        match state_bytes {
            None if initialized || has_segments => {
                let reason = if has_directory {
                    "state file is missing"
                } else {
                    "partition directory is missing"
                };
                self.fail_corrupt(LogFile::State, 0, reason);
            }
            None if is_empty => self.finish_empty_recovery(),
            // Auxiliary files are meaningless without the state file, which is always created
            // first.
            None => self.remove_blank_directory(queue),
            Some(state_bytes) => {
                let length_bytes = STATE_FILE_BYTES.min(state_bytes as usize);
                if length_bytes == 0 {
                    return self.on_state_read(&Bytes::new(), queue);
                }
                let request = DiskRequest::Read {
                    file: self.file(LogFile::State),
                    position: Position::ZERO,
                    length_bytes,
                };
                self.submit(queue, PlannedRequest::foreground(Task::ReadState, request));
            }
        }
    }

    /// Removes a directory that holds no data, as left by a crash during the first append.
    fn remove_blank_directory(&mut self, queue: &mut DiskQueue<'_>) {
        let request = DiskRequest::RemoveDirectory {
            partition: self.partition,
        };
        self.submit(
            queue,
            PlannedRequest::foreground(Task::RemoveBlank, request),
        );
    }

    /// Completes the recovery of an uninitialized log that has no files.
    pub(super) fn finish_empty_recovery(&mut self) {
        if self.recovery.take().is_none() {
            return;
        }
        self.phase = LogPhase::Ready;
        self.outbox.push(LogProgress::Recovered(Recovered {
            start: Offset::ZERO,
            end: Offset::ZERO,
            epoch: None,
            promised: LeaderEpoch::ZERO,
            producers_snapshot: None,
            snapshot_offset: Offset::ZERO,
            snapshot_lost: None,
            scanned_bytes: 0,
            truncated_bytes: 0,
            clean: true,
        }));
    }

    /// Handles the contents of the state file.
    pub(super) fn on_state_read(&mut self, bytes: &Bytes, queue: &mut DiskQueue<'_>) {
        let Some(recovery) = &self.recovery else {
            return;
        };
        let (initialized, creator) = (recovery.initialized, recovery.creator);
        let has_segments = !recovery.segments().is_empty();
        let (state, sequence, slot) = match read_slots(bytes) {
            Slots::State {
                state,
                sequence,
                slot,
            } => (state, sequence, slot),
            // No promise is sent before the first segment exists.
            Slots::Blank | Slots::Torn(_) if !initialized && !has_segments => {
                return self.remove_blank_directory(queue);
            }
            Slots::Blank => return self.fail_corrupt(LogFile::State, 0, "state file is blank"),
            Slots::Invalid(FrameError::UnsupportedVersion(reason)) => {
                return self.fail_unsupported(LogFile::State, reason);
            }
            Slots::Torn(error) | Slots::Invalid(error) => {
                return self.fail_corrupt(LogFile::State, 0, error.into_reason());
            }
        };
        if state.partition != self.partition {
            let reason = format!("state file belongs to partition {}", state.partition);
            return self.fail_corrupt(LogFile::State, 0, reason);
        }
        if state.log_id != self.log_id {
            let reason = format!(
                "state file has log id {}, expected {}",
                state.log_id, self.log_id
            );
            return self.fail_corrupt(LogFile::State, 0, reason);
        }
        let is_known = state.creator != IncarnationId::ZERO;
        if let Some(creator) = creator.filter(|creator| is_known && *creator != state.creator) {
            let reason = format!(
                "log was created by broker incarnation {}, expected {creator}",
                state.creator
            );
            return self.fail_corrupt(LogFile::State, 0, reason);
        }
        self.state_writer = StateWriter::recovered(state, sequence, slot);
        self.reported_promise = self.state_writer.durable().promised;
        self.reported_start = self.state_writer.durable().start.offset;
        self.last_append_ms = self.state_writer.state().checkpoint.last_append_ms;
        match self.state_writer.state().resetting {
            true => self.recover_reset(queue),
            false => self.recover_segments(queue),
        }
    }

    pub(super) fn recover_segments(&mut self, queue: &mut DiskQueue<'_>) {
        if self.classify_files() {
            self.read_producers(queue);
        }
    }

    /// Separates retained segments from obsolete files. Returns false if the log is corrupt.
    fn classify_files(&mut self) -> bool {
        let Some(mut recovery) = self.recovery.take() else {
            return false;
        };
        let state = self.state_writer.state();
        let checkpoint = state.checkpoint;
        let mut segments = recovery.segments();
        // A crash interrupted the removal of segments below the durable log start.
        while let [(first, _), (next, _), ..] = segments[..]
            && next <= state.start
            && first < checkpoint.segment
        {
            segments.remove(0);
        }
        let last = segments.last().map(|(base, _)| *base);
        let is_kept = |file: &LogFile| match file {
            LogFile::State => true,
            LogFile::Producers(offset) => checkpoint.has_snapshot && *offset == checkpoint.offset,
            LogFile::Segment(base) | LogFile::OffsetIndex(base) | LogFile::TimeIndex(base) => {
                segments.iter().any(|(kept, _)| kept == base)
            }
            LogFile::Seal(base) => {
                Some(*base) != last && segments.iter().any(|(kept, _)| kept == base)
            }
        };
        recovery.obsolete = recovery
            .files
            .iter()
            .map(|(file, _)| *file)
            .filter(|file| !is_kept(file))
            .collect();
        let durable_end = state.durable_end;
        let error = match segments
            .iter()
            .find(|(base, _)| *base == checkpoint.segment)
        {
            None if segments.is_empty()
                && !recovery.initialized
                && checkpoint.offset == Offset::ZERO
                && durable_end == Offset::ZERO =>
            {
                None
            }
            None => Some((
                0,
                String::from("segment containing the checkpoint is missing"),
            )),
            Some((_, bytes)) if *bytes < checkpoint.position => {
                Some((*bytes, String::from("segment ends before the checkpoint")))
            }
            Some(_) if state.clean && last != Some(checkpoint.segment) => Some((
                0,
                String::from("unexpected segment after the clean-shutdown checkpoint"),
            )),
            Some(_) => None,
        };
        let lost_start = segments.first().filter(|(first, _)| *first > state.start);
        let error = error.map(|(position, reason)| (checkpoint.segment, position, reason));
        let error = error.or_else(|| {
            let reason = String::from("segment containing the log start is missing");
            lost_start.map(|_| (state.start, 0, reason))
        });
        self.segments = segments
            .iter()
            .map(|(base, bytes)| Segment::on_disk(*base, *bytes))
            .collect();
        self.recovery = Some(recovery);
        if let Some((segment, position, reason)) = error {
            self.fail_corrupt(LogFile::Segment(segment), position, reason);
            return false;
        }
        true
    }

    fn read_producers(&mut self, queue: &mut DiskQueue<'_>) {
        let checkpoint = self.state_writer.state().checkpoint;
        if !checkpoint.has_snapshot {
            return self.start_scan(None, queue);
        }
        let file = LogFile::Producers(checkpoint.offset);
        let size = self
            .recovery
            .as_ref()
            .and_then(|recovery| recovery.file_size(file));
        let Some(bytes) = size.filter(|bytes| (1..=PRODUCERS_FILE_BYTES_MAX).contains(bytes))
        else {
            return self.rebuild_producers(
                "producer snapshot is missing, empty or too large".into(),
                queue,
            );
        };
        let request = DiskRequest::Read {
            file: self.file(file),
            position: Position::ZERO,
            length_bytes: bytes as usize,
        };
        self.submit(
            queue,
            PlannedRequest::foreground(Task::ReadProducers, request),
        );
    }

    /// Continues recovery after the stale tail is truncated.
    pub(super) fn on_tail_truncated(&mut self, queue: &mut DiskQueue<'_>) {
        self.sync_recovered_files(queue);
    }

    /// Syncs the scanned segments, the state file and the directory, and removes obsolete files.
    pub(super) fn sync_recovered_files(&mut self, queue: &mut DiskQueue<'_>) {
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        let files = core::mem::take(&mut recovery.obsolete);
        let scanned = core::mem::take(&mut recovery.scanned);
        recovery.pending_syncs = scanned.len() + 2;
        let scanned = scanned.into_iter().map(LogFile::Segment);
        for file in scanned.chain([LogFile::State]) {
            let request = DiskRequest::Sync {
                file: self.file(file),
            };
            self.submit(
                queue,
                PlannedRequest::foreground(Task::SyncRecovered, request),
            );
        }
        let request = DiskRequest::Remove {
            partition: self.partition,
            files,
        };
        self.submit(
            queue,
            PlannedRequest::foreground(Task::SyncRecovered, request),
        );
    }

    /// Handles the completion of one sync or remove request.
    pub(super) fn on_recovery_synced(&mut self, _now: Now) {
        let Some(recovery) = &mut self.recovery else {
            return;
        };
        recovery.pending_syncs -= 1;
        if recovery.pending_syncs == 0 {
            self.finish_recovery(true);
        }
    }

    pub(super) fn finish_recovery(&mut self, was_scanned: bool) {
        let Some(recovery) = self.recovery.take() else {
            return;
        };
        let checkpoint = self.state_writer.state().checkpoint;
        let last_append_ms = self.last_append_ms;
        if let Some(segment) = self.segment_mut(recovery.segment) {
            segment.bytes = recovery.position;
            segment.last_append_ms = Some(last_append_ms);
            let mut appender = SegmentAppender::new(
                recovery.segment,
                recovery.position,
                recovery.expected,
                recovery.file_bytes,
            );
            appender.crc = recovery.crc;
            appender.first_append_ms = match recovery.position {
                0 => None,
                _ if checkpoint.segment == recovery.segment && checkpoint.first_append_ms > 0 => {
                    Some(checkpoint.first_append_ms)
                }
                // The actual time is unknown, so use an upper bound.
                _ => Some(last_append_ms),
            };
            self.appenders.push_back(appender);
            self.is_initialized = true;
        }
        self.obsolete_files.extend(recovery.obsolete);
        let state = self.state_writer.state();
        if state.truncate_to.is_some() || state.resetting {
            let version = self.state_writer.update(|state| {
                state.truncate_to = None;
                state.resetting = false;
            });
            self.state_writer.barrier(version);
        }
        self.drop_epochs_past_end();
        self.bytes_since_checkpoint = recovery.scanned_bytes;
        self.is_snapshot_lost = recovery.rebuild.is_some();
        let (snapshot_offset, snapshot_lost) = match recovery.rebuild {
            Some(rebuild) => (rebuild.from, Some(rebuild.error)),
            None => (checkpoint.offset, None),
        };
        self.reported_durable_end = self.end();
        self.phase = LogPhase::Ready;
        self.outbox.push(LogProgress::Recovered(Recovered {
            start: self.start(),
            end: self.end(),
            epoch: self.epoch(),
            promised: self.promised(),
            producers_snapshot: recovery.snapshot,
            snapshot_offset,
            snapshot_lost,
            scanned_bytes: recovery.scanned_bytes,
            truncated_bytes: recovery.truncated_bytes,
            clean: !was_scanned,
        }));
    }

    /// An epoch entry can become durable before the preceding records. If a crash loses those
    /// records, the entry starts past the log end and is dropped. The promise is kept.
    fn drop_epochs_past_end(&mut self) {
        let end = self.end();
        let history = &self.state_writer.state().history;
        let is_above = history.last().is_some_and(|last| last.first_offset > end);
        if is_above && holds(Rule::EntryOnceDurable) {
            let version = self
                .state_writer
                .update(|state| state.truncate_history(end));
            self.state_writer.barrier(version);
        }
    }
}

//! Log recovery at startup.
//!
//! 1. List the directory, then read the state file and the producer snapshot. If the snapshot is
//!    lost, `producer_rebuild` reads the batches below the checkpoint instead. Before that, complete
//!    the swap of a committed rewrite, and check the segments below the checkpoint (`verify`).
//! 2. Validate the batches above the checkpoint, segment by segment (`scan`).
//! 3. Truncate the stale tail, and sync the recovered files before treating them as durable.
//!
//! Steps 2 and 3 are skipped after a clean shutdown.
//!
//! The sync is needed because a killed process leaves writes that are readable but not durable. If
//! the log acknowledged them, a later power loss would lose acknowledged records. Recovery does not
//! write the state file, so a crash during recovery restarts it from the same checkpoint.

mod listing;
mod producer_rebuild;
mod scan;
mod verify;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::disk::{CONTROL_NAME, DiskRequest, LogFile};
use corelog_base::ids::{IncarnationId, Offset};
use corelog_base::limits::{EXTEND_BYTES_MIN, SCAN_READ_BYTES};
use corelog_base::time::Now;
use corelog_batch::BatchHeader;
use listing::Listing;
use producer_rebuild::ProducerRebuild;
use scan::TailScan;
use verify::SegmentCheck;

use super::cursor::{Chunk, Cursor};
use super::frame::FrameError;
use super::io::{LogIo, Reply};
use super::progress::LogResult;
use super::rewrite::swap_requests;
use super::seal::{PRODUCERS_FILE_BYTES_MAX, SEAL_FILE_BYTES, Seal, decode_producers};
use super::segment::Segment;
use super::segment_set::SegmentSet;
use super::state::{DurableState, STATE_FILE_BYTES, Slots, read_slots};
use super::state_file::StateFile;
use super::store::Store;
use super::task::Task;
use super::{DiskQueue, FLOORS_NAME, LogError, Recovered};
use crate::task::RecoveryTask;

/// The number of segments that a log checks at once, which hides the latency of the disk.
const CHECKS_MAX: usize = 16;

/// The result of recovery, or `None` while it waits for a request.
type Outcome = LogResult<Option<Recovered>>;

/// A recovery in progress. It loads the state and the segments into the [`Store`].
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// Whether the log exists on disk, according to the metadata.
    initialized: bool,
    /// The broker incarnation that created the log, according to the metadata.
    creator: Option<IncarnationId>,
    /// The running incarnation, which creates the log if it does not exist.
    incarnation: Option<IncarnationId>,
    /// The offset that the log must reach, according to its [`super::LogFloor`].
    floor: Offset,
    listing: Listing,
    /// The remaining requests of an interrupted swap, in reverse order.
    swap: Vec<DiskRequest>,
    /// The checks in progress, by base offset.
    checks: BTreeMap<Offset, SegmentCheck>,
    /// The next segment to check.
    unchecked: Option<Offset>,
    snapshot: Option<Bytes>,
    /// Set if the producer table must be rebuilt from the log.
    rebuild: Option<ProducerRebuild>,
    scan: TailScan,
    truncated_bytes: u64,
}

impl Recovery {
    pub fn start(initialized: bool, io: &mut LogIo, queue: &mut dyn DiskQueue) -> Self {
        let task = Task::Recovery(RecoveryTask::List);
        let partition = io.partition();
        io.submit(queue, task, DiskRequest::List { partition });
        Self {
            initialized,
            ..Self::default()
        }
    }

    pub fn snapshot(&self) -> Option<Bytes> {
        self.snapshot.clone()
    }

    pub fn set_creators(&mut self, incarnation: IncarnationId, creator: Option<IncarnationId>) {
        self.incarnation = Some(incarnation);
        self.creator = creator;
    }

    pub fn expect_floor(&mut self, floor: Offset) {
        self.floor = floor;
    }

    /// Handles a completion and issues the next request. An error ends the recovery.
    pub fn on_disk(
        &mut self,
        task: RecoveryTask,
        result: LogResult<Reply>,
        now: Now,
        on_scanned: &mut dyn FnMut(&BatchHeader, &[u8]),
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> Outcome {
        let reply = match (task, result) {
            (RecoveryTask::ReadSnapshot, Err(error)) => {
                self.rebuild = Some(ProducerRebuild::new(error, store));
                return self.read_batches(store, queue);
            }
            (RecoveryTask::ReadState, Err(error)) if error.is_missing_file() => {
                return corrupt_state("state file is missing", store);
            }
            (RecoveryTask::Verify(base), Err(_)) => {
                self.checks.remove(&base);
                return self.verify_next(store, queue);
            }
            (_, result) => result?,
        };
        match task {
            RecoveryTask::List => self.on_listed(reply.into_files(), store, queue),
            RecoveryTask::ReadState => self.on_state(&reply.into_chunk().bytes, store, queue),
            RecoveryTask::RemoveBlank => self.finish_new(store),
            RecoveryTask::ResetRemove => {
                let file = LogFile::Segment(store.state.latest().start);
                let task = Task::Recovery(RecoveryTask::ResetCreate);
                store.io.create(queue, task, file, EXTEND_BYTES_MIN);
                self.listing.set_size(file, EXTEND_BYTES_MIN);
                Ok(None)
            }
            RecoveryTask::ResetCreate => self.load_segments(store, queue),
            RecoveryTask::ReadStagedSeal(base) => {
                self.plan_swap(base, &reply.into_chunk().bytes, store)?;
                self.finish_swap(store, queue)
            }
            RecoveryTask::Swap => self.finish_swap(store, queue),
            RecoveryTask::Verify(base) => {
                let check = self.checks.get_mut(&base).expect("no check in progress");
                if !check.on_chunk(&reply.into_chunk(), store)? {
                    self.checks.remove(&base);
                    return self.verify_next(store, queue);
                }
                check.read(store, queue);
                Ok(None)
            }
            RecoveryTask::ReadSnapshot => self.on_snapshot(&reply.into_chunk().bytes, store, queue),
            RecoveryTask::Rebuild => {
                let rebuild = self.rebuild.as_mut().expect("no rebuild in progress");
                rebuild.on_chunk(&reply.into_chunk(), on_scanned, store)?;
                self.read_batches(store, queue)
            }
            RecoveryTask::Scan => {
                let chunk = reply.into_chunk();
                match self.scan.on_chunk(&chunk, now, on_scanned, store, queue)? {
                    Some(end) => self.truncate_tail(end, &chunk, store, queue),
                    None => Ok(None),
                }
            }
            RecoveryTask::TruncateTail => sync_files(store, queue),
            RecoveryTask::Sync if store.io.is_running(Task::Recovery(task)) => Ok(None),
            RecoveryTask::Sync => self.finish(false, store),
        }
    }

    /// Handles the directory listing. `files` is `None` if the directory does not exist.
    fn on_listed(
        &mut self,
        files: Option<Vec<(LogFile, u64)>>,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> Outcome {
        if files.is_none() && self.initialized {
            return corrupt_state("partition directory is missing", store);
        }
        self.listing = Listing::new(files.unwrap_or_default());
        store.has_found_segments = !self.listing.segments().is_empty();
        match self.listing.size(LogFile::State) {
            None if self.requires_state() => corrupt_state("state file is missing", store),
            None if self.listing.is_empty() => self.finish_new(store),
            // Auxiliary files are meaningless without the state file, which is always created
            // first.
            None | Some(0) => self.on_state(&[], store, queue),
            Some(bytes) => {
                let task = Task::Recovery(RecoveryTask::ReadState);
                let length = STATE_FILE_BYTES.min(bytes as usize);
                store.io.read(queue, task, LogFile::State, 0, length);
                Ok(None)
            }
        }
    }

    /// Ends the recovery of a log that has no files.
    fn finish_new(&mut self, store: &mut Store) -> Outcome {
        if let Some(incarnation) = self.incarnation {
            store.state.set_creator(incarnation);
        }
        self.finish(true, store)
    }

    /// Whether a missing state means data loss. No promise is sent before the first segment exists.
    fn requires_state(&self) -> bool {
        self.initialized || !self.listing.segments().is_empty()
    }

    /// Handles the contents of the state file.
    fn on_state(&mut self, bytes: &[u8], store: &mut Store, queue: &mut dyn DiskQueue) -> Outcome {
        match read_slots(bytes) {
            Slots::State {
                state,
                sequence,
                slot,
            } => {
                if let Some(reason) = self.identity_mismatch(&state, store.state.latest()) {
                    return corrupt_state(reason, store);
                }
                store.segments = SegmentSet::new(&state.checkpoint, &[]);
                store.state = StateFile::recovered(state, sequence, slot);
                if !store.state.latest().resetting {
                    return self.finish_swap(store, queue);
                }
                // The intent of a reset invalidates all segments.
                let files = self.listing.take_unreferenced(store.state.latest(), &[]);
                let task = Task::Recovery(RecoveryTask::ResetRemove);
                store.io.remove(queue, task, files);
                Ok(None)
            }
            Slots::Blank | Slots::Torn(_) if !self.requires_state() => {
                let task = Task::Recovery(RecoveryTask::RemoveBlank);
                store.io.remove_directory(queue, task, false);
                Ok(None)
            }
            Slots::Blank => corrupt_state("state file is blank", store),
            Slots::Invalid(FrameError::UnsupportedVersion(reason)) => {
                unsupported(LogFile::State, reason, store)
            }
            Slots::Torn(error) | Slots::Invalid(error) => corrupt_state(error.into_reason(), store),
        }
    }

    /// Describes the difference if the state file belongs to another log.
    fn identity_mismatch(&self, found: &DurableState, expected: &DurableState) -> Option<String> {
        let creator = self.creator.unwrap_or(found.creator);
        Some(if found.partition != expected.partition {
            let found = found.partition;
            let expected = expected.partition;
            format!("state file belongs to partition {found}, expected {expected}")
        } else if found.log_id != expected.log_id {
            let found = found.log_id;
            let expected = expected.log_id;
            format!("state file has log id {found}, expected {expected}")
        } else if found.creator != creator && found.creator != IncarnationId::ZERO {
            let found = found.creator;
            format!("log was created by broker incarnation {found}, expected {creator}")
        } else {
            return None;
        })
    }

    /// Completes a committed rewrite, if there is one, and then loads the segments.
    fn finish_swap(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) -> Outcome {
        if let Some(request) = self.swap.pop() {
            self.listing.apply(&request);
            store
                .io
                .submit(queue, Task::Recovery(RecoveryTask::Swap), request);
        } else if let Some(base) = self.listing.staged_seal() {
            let task = Task::Recovery(RecoveryTask::ReadStagedSeal(base));
            store
                .io
                .read(queue, task, LogFile::StagedSeal(base), 0, SEAL_FILE_BYTES);
        } else {
            return self.load_segments(store, queue);
        }
        Ok(None)
    }

    /// Handles the contents of the staged seal at `base`.
    fn plan_swap(&mut self, base: Offset, file: &[u8], store: &Store) -> LogResult {
        let staged = self.listing.size(LogFile::StagedSegment(base));
        let length = staged.or(self.listing.size(LogFile::Segment(base)));
        let is_valid = |seal: &Seal| {
            seal.base == base
                && Some(seal.length_bytes) == length
                && seal.end <= store.state.latest().checkpoint.segment
        };
        let Some(seal) = Seal::decode(file).filter(is_valid) else {
            let reason = "staged seal is corrupt or does not match its segment";
            let corruption = store.io.corruption(LogFile::StagedSeal(base), 0, reason);
            return Err(LogError::Corruption(corruption));
        };
        let bases = self.listing.segments().into_iter().map(|(base, _)| base);
        let run = bases.filter(|segment_base| (base..seal.end).contains(segment_base));
        let [unindex, rename, remove, rename_seal] = swap_requests(base, run, &store.io);
        let requests = [
            Some(rename_seal),
            Some(remove),
            staged.map(|_| rename),
            Some(unindex),
        ];
        self.swap.extend(requests.into_iter().flatten());
        Ok(())
    }

    /// Separates retained segments from obsolete files, then verifies them.
    fn load_segments(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) -> Outcome {
        let state = store.state.latest();
        let segments = self.listing.retained_segments(state);
        store.segments = SegmentSet::new(&state.checkpoint, &segments);
        listing::check_segments(self.initialized, store)?;
        let obsolete = self.listing.take_unreferenced(state, &segments);
        store.obsolete.extend(obsolete);
        self.unchecked = store.segments.first_base();
        self.verify_next(store, queue)
    }

    /// Starts the checks of the next segments. After the last one, reads the producer snapshot.
    fn verify_next(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) -> Outcome {
        while self.checks.len() < CHECKS_MAX
            && let Some(base) = self.unchecked
        {
            self.unchecked = store.segments.after(base);
            if let Some(check) = SegmentCheck::new(base, &self.listing, store) {
                check.read(store, queue);
                self.checks.insert(base, check);
            }
        }
        if !self.checks.is_empty() {
            return Ok(None);
        }
        let Some(file) = store.state.latest().checkpoint.snapshot_file() else {
            return self.read_batches(store, queue);
        };
        let reason = match self.listing.size(file) {
            Some(bytes @ 1..=PRODUCERS_FILE_BYTES_MAX) => {
                let task = Task::Recovery(RecoveryTask::ReadSnapshot);
                store.io.read(queue, task, file, 0, bytes as usize);
                return Ok(None);
            }
            Some(bytes) => format!(
                "producer snapshot has {bytes} bytes, expected 1 to {PRODUCERS_FILE_BYTES_MAX}"
            ),
            None => String::from("producer snapshot is missing"),
        };
        self.start_rebuild(reason, store, queue)
    }

    /// Handles the contents of the producer snapshot file.
    fn on_snapshot(
        &mut self,
        bytes: &Bytes,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> Outcome {
        let offset = store.state.latest().checkpoint.offset;
        match decode_producers(offset, bytes) {
            Ok(snapshot) => {
                self.snapshot = Some(snapshot);
                self.read_batches(store, queue)
            }
            // The file is intact, so this build must not overwrite it.
            Err(FrameError::UnsupportedVersion(reason)) => {
                unsupported(LogFile::Producers(offset), reason, store)
            }
            Err(error) => self.start_rebuild(error.into_reason(), store, queue),
        }
    }

    fn start_rebuild(
        &mut self,
        reason: String,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> Outcome {
        let file = LogFile::Producers(store.state.latest().checkpoint.offset);
        let cause = LogError::Corruption(store.io.corruption(file, 0, reason));
        self.rebuild = Some(ProducerRebuild::new(cause, store));
        self.read_batches(store, queue)
    }

    /// Continues the producer rebuild, if any, up to the checkpoint. Then starts the scan there.
    fn read_batches(&mut self, store: &mut Store, queue: &mut dyn DiskQueue) -> Outcome {
        if let Some(rebuild) = &self.rebuild
            && rebuild.read_next(store, queue)
        {
            return Ok(None);
        }
        self.scan = TailScan::new(store);
        let is_clean = store.state.latest().clean;
        if !is_clean && store.segments.first_base().is_some() {
            self.scan.read(SCAN_READ_BYTES, &mut store.io, queue);
            return Ok(None);
        }
        self.check_end(store.state.latest().checkpoint.cursor(), store)?;
        if is_clean {
            self.finish(true, store)
        } else {
            sync_files(store, queue)
        }
    }

    /// Removes all data after the log end, which is in `chunk`. Otherwise new appends could end
    /// where a stale batch starts, and the next recovery would accept that batch.
    fn truncate_tail(
        &mut self,
        end: Cursor,
        chunk: &Chunk,
        store: &mut Store,
        queue: &mut dyn DiskQueue,
    ) -> Outcome {
        self.check_end(end, store)?;
        // Only an interrupted truncation leaves later segments, or indexes that cover removed batches.
        if store.state.latest().truncate_to.is_some() {
            store.obsolete.extend(store.segments.remove_after(end.base));
        }
        let last_stale = chunk.at(end).iter().rposition(|byte| *byte != 0);
        self.truncated_bytes = last_stale.map_or(0, |last| last as u64 + 1);
        // Any unread rest of the file may contain stale data too.
        if last_stale.is_none() && chunk.is_end_of_file {
            return sync_files(store, queue);
        }
        self.listing.set_size(end.file(), end.position);
        let task = Task::Recovery(RecoveryTask::TruncateTail);
        store.io.truncate(queue, task, end.base, end.position);
        Ok(None)
    }

    /// Verifies that the valid batches, which stop at `end`, reach the log start and the floor.
    fn check_end(&self, end: Cursor, store: &Store) -> LogResult {
        let start = store.state.latest().start;
        let floor = self.floor;
        let offset = end.offset;
        if offset < start {
            let reason = format!("log starts at offset {start}, but valid batches end at {offset}");
            return corrupt_state(reason, store);
        }
        if offset < floor {
            let reason = format!(
                "valid batches end at offset {offset}, but {CONTROL_NAME}/{FLOORS_NAME} shows that the log had reached \
                 {floor}: this file is damaged, or it or its directory is an older copy"
            );
            return Err(store.io.corrupt_batch(end, reason));
        }
        Ok(())
    }

    fn finish(&mut self, clean: bool, store: &mut Store) -> Outcome {
        assert!(store.io.is_idle(), "recovery has a request in flight");
        if let Some(appender) = self.scan.appender(&self.listing, store) {
            store.segments.activate(appender);
            store.status.mark_initialized();
        }
        let start = store.state.log_start().offset;
        let end = store.segments.end();
        store.state.finish_recovery(end);
        let state = store.state.latest();
        assert!(
            start <= end && state.checkpoint.offset <= end,
            "recovered log ends at offset {end}, below its start or checkpoint"
        );
        let (rebuilt_from, snapshot_lost) =
            self.rebuild.take().map(ProducerRebuild::finish).unzip();
        Ok(Some(Recovered {
            start,
            end,
            epoch: state.epoch(),
            promised: state.promised,
            producers_snapshot: self.snapshot.take(),
            snapshot_offset: rebuilt_from.unwrap_or(state.checkpoint.offset),
            snapshot_lost,
            scanned_bytes: self.scan.scanned_bytes(),
            truncated_bytes: self.truncated_bytes,
            clean,
        }))
    }
}

/// Syncs the scanned segments, the state file and the directory, and removes obsolete files.
fn sync_files(store: &mut Store, queue: &mut dyn DiskQueue) -> Outcome {
    let task = Task::Recovery(RecoveryTask::Sync);
    let bases = store.segments.iter().map(Segment::base);
    let scanned = bases.filter(|base| *base >= store.state.latest().checkpoint.segment);
    for file in scanned.map(LogFile::Segment).chain([LogFile::State]) {
        let file = store.io.file(file);
        store.io.submit(queue, task, DiskRequest::Sync { file });
    }
    // A removal syncs the directory even if it has no files.
    store.io.remove(queue, task, store.obsolete.take());
    Ok(None)
}

fn corrupt_state<T>(reason: impl Into<String>, store: &Store) -> LogResult<T> {
    let corruption = store.io.corruption(LogFile::State, 0, reason);
    Err(LogError::Corruption(corruption))
}

fn unsupported(file: LogFile, reason: String, store: &Store) -> Outcome {
    Err(LogError::Unsupported(store.io.corruption(file, 0, reason)))
}

//! Updates the durable state of a log, and orders other writes after those updates.
//!
//! Invariants:
//! 1. At most one state file write is in flight.
//! 2. Every update clears the clean-shutdown mark, except for the checkpoint of a shutdown.
//! 3. Log files are modified only while [`StateFile::allows_changes`] is true: the state on disk
//!    is not marked clean, and the version that the modification depends on is durable.
//! 4. An entry returned by [`StateFile::durable_epoch`] survives every crash until it is explicitly
//!    removed or truncated.
//! 5. A promise is reported only once it is durable, and never decreases.
//! 6. A follower adds an epoch entry only once all earlier records are durable. Every entry is
//!    durable before any later record is written.
//! 7. A version is mirrored only after it is durable. A write stays within its slot.

use alloc::boxed::Box;

use bytes::Bytes;
use corelog_base::disk::LogFile;
use corelog_base::ids::{IncarnationId, LeaderEpoch, Offset};
use corelog_base::invariants::{Checker, invariant};
use corelog_base::mutations::{Rule, holds};

use super::io::LogIo;
use super::segment_set::SegmentSet;
use super::state::{Checkpoint, Compacted, DurableState, SLOT_BYTES, STATE_FILE_BYTES};
use super::status::Status;
use super::task::Task;
use super::{DiskQueue, LogProgress};
use crate::{EpochStart, LogStart};

/// The state fields whose durable values the log tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StateSummary {
    pub clean: bool,
    pub promised: LeaderEpoch,
    pub newest_epoch: Option<EpochStart>,
    pub start: LogStart,
    pub checkpoint_segment: Offset,
    pub clean_offset: Offset,
}

impl StateSummary {
    fn from_state(state: &DurableState) -> Self {
        Self {
            clean: state.clean,
            promised: state.promised,
            newest_epoch: state.history.last().copied(),
            start: state.log_start_offset(),
            checkpoint_segment: state.checkpoint.segment,
            clean_offset: state.clean_offset(),
        }
    }
}

#[derive(Debug)]
struct InFlightWrite {
    version: u64,
    summary: StateSummary,
}

/// The in-memory state and its progress toward durability. Each update creates a new version, and
/// one write can make several versions durable.
#[derive(Debug)]
pub(super) struct StateFile {
    state: DurableState,
    version: u64,
    durable_version: u64,
    mirrored_version: u64,
    /// Other files are not modified until this version is durable.
    barrier: u64,
    /// The last version that removed the newest epoch entry.
    epoch_removal_version: u64,
    in_flight: Option<Box<InFlightWrite>>,
    durable: StateSummary,
    reported_promise: LeaderEpoch,
    reported_start: Offset,
    sequence: u64,
    slot: usize,
    exists: bool,
    /// The file must be created if it does not exist.
    is_required: bool,
}

impl StateFile {
    /// The state of a log that has no state file yet.
    pub fn new(state: DurableState) -> Self {
        Self {
            state,
            version: 1,
            durable_version: 0,
            mirrored_version: 0,
            barrier: 1,
            epoch_removal_version: 0,
            in_flight: None,
            durable: StateSummary::default(),
            reported_promise: LeaderEpoch::ZERO,
            reported_start: Offset::ZERO,
            sequence: 0,
            slot: 1,
            exists: false,
            is_required: false,
        }
    }

    /// A state that was read from `slot`.
    pub fn recovered(state: DurableState, sequence: u64, slot: usize) -> Self {
        Self {
            durable: StateSummary::from_state(&state),
            durable_version: 1,
            // Both slots are known to match only after a clean shutdown.
            mirrored_version: u64::from(state.clean),
            reported_promise: state.promised,
            reported_start: state.start,
            sequence,
            slot,
            exists: true,
            ..Self::new(state)
        }
    }

    /// Sets the broker incarnation that creates the log.
    pub fn set_creator(&mut self, creator: IncarnationId) {
        self.state.creator = creator;
    }

    /// The latest state, which may not be durable yet.
    pub fn latest(&self) -> &DurableState {
        &self.state
    }

    /// The sequence number that both slots have reached.
    pub fn mirrored_sequence(&self) -> u64 {
        self.sequence
            .saturating_sub(1 + u64::from(self.in_flight.is_some()))
    }

    /// A summary of the last durable state.
    pub fn durable(&self) -> &StateSummary {
        &self.durable
    }

    pub fn exists(&self) -> bool {
        self.exists
    }

    /// Whether the log's files may be changed now.
    pub fn allows_changes(&self) -> bool {
        self.exists
            && self.durable_version >= self.barrier
            && !self.durable.clean
            && !self.state.clean
    }

    /// Whether `version` is durable.
    pub fn is_durable(&self, version: u64) -> bool {
        self.durable_version >= version
    }

    /// Whether the latest state is durable in at least one slot.
    pub fn is_settled(&self) -> bool {
        self.exists && self.durable_version == self.version
    }

    /// Whether no write is due: both slots hold the latest state, or there is no file.
    pub fn is_idle(&self) -> bool {
        !self.exists || self.mirrored_version == self.version
    }

    /// The log start that is visible to readers.
    pub fn log_start(&self) -> LogStart {
        if self.state.resetting {
            // The records from before the reset are no longer readable.
            self.state.log_start_offset()
        } else {
            self.durable.start
        }
    }

    /// The epoch of the record at `offset`, which may be the one before the log start.
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        for start in [self.log_start(), self.state.log_start_offset()] {
            if offset.plus(1) == start.offset {
                return start.epoch;
            }
        }
        self.state.epoch_at(offset)
    }

    /// The newest durable epoch. Returns `None` while the removal of an entry is pending.
    pub fn durable_epoch(&self, durable_end: Offset) -> Option<LeaderEpoch> {
        let newest = self.durable.newest_epoch?;
        // If a crash loses records before an epoch entry, recovery drops the entry too.
        let is_reached = newest.first_offset <= durable_end || !holds(Rule::EntryOnceDurable);
        (is_reached && self.is_durable(self.epoch_removal_version)).then_some(newest.epoch)
    }

    /// Changes the state and returns the version that carries the change.
    fn update(&mut self, update: impl FnOnce(&mut DurableState)) -> u64 {
        self.state.clean = false;
        let newest = self.state.history.last().copied();
        let promised = self.state.promised;
        update(&mut self.state);
        assert!(
            self.state.promised >= promised,
            "invariant 5: epoch {} is below the promised epoch {promised}",
            self.state.promised
        );
        self.version += 1;
        if newest.is_some_and(|newest| !self.state.history.contains(&newest)) {
            self.epoch_removal_version = self.version;
        }
        self.version
    }

    /// Blocks modifications of log files until the latest version is durable, and returns it.
    pub fn barrier(&mut self) -> u64 {
        self.barrier = self.version;
        self.version
    }

    /// Prepares for a modification of log files. The modification waits until the state file exists
    /// without the clean-shutdown mark, because recovery does not scan a log that has the mark.
    pub fn mark_dirty(&mut self) {
        self.is_required = true;
        if self.state.clean {
            self.update(|_| {});
            self.barrier();
        }
    }

    /// Makes a write due, unless one is already, because each write records the durable end.
    pub fn record_durable_end(&mut self) {
        if self.is_settled() && !self.state.clean {
            self.update(|_| {});
        }
    }

    /// Raises the promise to `epoch`, or else reports the durable promise again.
    pub fn promise(&mut self, epoch: LeaderEpoch, status: &mut Status) {
        self.is_required = true;
        if epoch > self.state.promised {
            self.update(|state| state.promised = epoch);
            self.barrier();
        } else {
            self.reported_promise = LeaderEpoch::ZERO;
            self.report(status);
        }
    }

    /// Raises the promise of a log that has no state file, without creating one.
    pub fn adopt_promise(&mut self, epoch: LeaderEpoch) {
        if !self.exists && epoch > self.state.promised {
            self.update(|state| state.promised = epoch);
        }
    }

    /// Promises `epoch` and starts it at `end`. Returns whether the state changed.
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch, end: Offset) -> bool {
        if self.state.epoch() == Some(epoch) && self.state.promised == epoch {
            return false;
        }
        self.update(|state| {
            state.promised = epoch;
            state.begin_epoch(epoch, end);
        });
        self.barrier();
        true
    }

    /// Adds an entry of the leader's history. Returns whether the state changed.
    pub fn append_epoch_entry(&mut self, entry: EpochStart, segments: &SegmentSet) -> bool {
        if self.state.history.last() == Some(&entry) {
            return false;
        }
        assert!(
            self.state.epoch().is_none_or(|last| last < entry.epoch),
            "epoch entry is not newer than the last entry"
        );
        assert!(
            entry.epoch <= self.state.promised,
            "epoch entry is above the promised epoch"
        );
        assert_eq!(
            entry.first_offset,
            segments.end(),
            "epoch entry does not start at the log end"
        );
        assert!(
            entry.first_offset == segments.durable_end() || !holds(Rule::EntryOnceDurable),
            "epoch entry added before the preceding records are durable"
        );
        self.is_required = true;
        self.update(|state| state.begin_epoch(entry.epoch, entry.first_offset));
        self.barrier();
        true
    }

    /// Removes epochs that have no records below `log_end`. Returns whether the state changed.
    pub fn remove_epochs(&mut self, epochs: &[LeaderEpoch], log_end: Offset) -> bool {
        for (index, entry) in self.state.history.iter().enumerate() {
            let next = self.state.history.get(index + 1);
            let end = next.map_or(log_end, |next| next.first_offset);
            let is_empty = end <= entry.first_offset.max(self.state.start);
            assert!(
                is_empty || !epochs.contains(&entry.epoch),
                "cannot remove an epoch that still has records"
            );
        }
        let mut updated = self.state.clone();
        updated.remove_epochs(epochs);
        if updated.history == self.state.history {
            return false;
        }
        self.update(|state| state.history = updated.history);
        self.barrier();
        true
    }

    /// Raises the log start to `start`, or else reports the durable log start again.
    pub fn advance_start(&mut self, start: Offset, status: &mut Status) {
        if start > self.state.start {
            self.update(|state| state.advance_start(start));
        } else {
            self.reported_start = Offset::ZERO;
            self.report(status);
        }
    }

    /// Replaces the checkpoint and returns the new version. `clean` sets the clean-shutdown mark.
    pub fn set_checkpoint(&mut self, checkpoint: Checkpoint, clean: bool) -> u64 {
        self.update(|state| (state.checkpoint, state.clean) = (checkpoint, clean))
    }

    /// Prepares for the first batch that differs from its original. Log files are not modified until this is durable.
    pub fn mark_compacted(&mut self) {
        if self.state.compacted.is_none() {
            self.set_compacted(Compacted::default());
            self.barrier();
        }
    }

    pub fn set_compacted(&mut self, compacted: Compacted) {
        self.update(|state| state.compacted = Some(compacted.into()));
    }

    /// Records the intent to truncate the log to `end`, and returns the new version.
    pub fn begin_truncation(&mut self, end: Offset) -> u64 {
        let checkpoint = self.state.checkpoint.offset;
        assert!(checkpoint <= end, "truncation below the checkpoint");
        self.update(|state| {
            state.truncate_to = Some(end);
            if let Some(compacted) = &mut state.compacted {
                compacted.truncate(end);
            }
            if holds(Rule::EntriesTruncatedWithLog) {
                state.truncate_history(end);
            }
        });
        self.barrier()
    }

    /// Records the intent to reset the log. Only its identity and the promise are kept.
    pub fn begin_reset(&mut self, start: LogStart, history: &[EpochStart], checkpoint: Checkpoint) {
        self.reported_start = start.offset;
        self.update(|state| {
            *state = DurableState {
                promised: state.promised,
                checkpoint,
                start: start.offset,
                start_epoch: start.epoch,
                resetting: true,
                history: history.to_vec(),
                creator: state.creator,
                ..DurableState::new(state.partition, state.log_id)
            };
        });
        self.barrier();
    }

    /// Records that a truncation or reset is complete, and returns the new version. Appends wait
    /// for it, because recovery would otherwise repeat the operation and remove them.
    pub fn clear_intent(&mut self) -> u64 {
        assert!(self.state.has_intent(), "no truncation or reset to finish");
        self.update(|state| (state.truncate_to, state.resetting) = (None, false));
        self.barrier()
    }

    /// Reconciles the state with a recovered log that ends at `end`.
    pub fn finish_recovery(&mut self, end: Offset) {
        if self.state.has_intent() {
            self.clear_intent();
        }
        // An epoch entry can become durable before the preceding records. If a crash loses those
        // records, the entry starts past the log end and is dropped. The promise is kept.
        let newest = self.state.history.last();
        if newest.is_some_and(|newest| newest.first_offset > end) && holds(Rule::EntryOnceDurable) {
            self.update(|state| state.truncate_history(end));
            self.barrier();
        }
    }

    /// Creates the file or writes the next slot, if either is due. The write records `durable_end`.
    pub fn flush(&mut self, durable_end: Offset, io: &mut LogIo, queue: &mut dyn DiskQueue) {
        if !self.exists && self.is_required && !io.is_running(Task::CreateState) {
            // Allocate both slots now, so that a promise can be written even on a full disk.
            let bytes = STATE_FILE_BYTES as u64;
            io.create(queue, Task::CreateState, LogFile::State, bytes);
        }
        if self.is_idle() || self.in_flight.is_some() {
            return;
        }
        let task = if self.is_settled() {
            Task::MirrorState
        } else {
            Task::WriteState
        };
        self.state.durable_end = durable_end;
        self.sequence += 1;
        self.slot = 1 - self.slot;
        self.in_flight = Some(Box::new(InFlightWrite {
            version: self.version,
            summary: StateSummary::from_state(&self.state),
        }));
        let position = (self.slot * SLOT_BYTES) as u64;
        let content = self.state.encode(self.sequence);
        invariant!(
            7,
            content.len() <= SLOT_BYTES,
            "the state has {} bytes",
            content.len()
        );
        let parts = alloc::vec![Bytes::from(content)];
        io.write(queue, task, LogFile::State, position, parts);
    }

    pub fn on_created(&mut self) {
        assert!(!self.exists, "state file was created twice");
        self.exists = true;
    }

    /// Completes the write in flight, and reports the values that became durable.
    pub fn on_written(&mut self, durable_end: Offset, status: &mut Status) {
        let write = self.in_flight.take().expect("no state write in flight");
        self.durable = write.summary;
        self.report(status);
        if self.durable_version == write.version {
            self.mirrored_version = write.version;
        } else {
            self.durable_version = write.version;
            status.report(LogProgress::StateDurable(self.durable_epoch(durable_end)));
        }
    }

    fn report(&mut self, status: &mut Status) {
        if self.durable.promised > self.reported_promise {
            self.reported_promise = self.durable.promised;
            status.report(LogProgress::Promised(self.reported_promise));
        }
        if self.durable.start.offset > self.reported_start {
            self.reported_start = self.durable.start.offset;
            status.report(LogProgress::LogStart(self.reported_start));
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.state.check_invariants(checker);
        let promises = [
            self.reported_promise,
            self.durable.promised,
            self.state.promised,
        ];
        invariant!(
            5,
            promises.is_sorted(),
            "the reported, durable and latest promises are {promises:?}"
        );
        let versions = [self.mirrored_version, self.durable_version, self.version];
        invariant!(
            7,
            versions.is_sorted(),
            "the mirrored, durable and latest versions are {versions:?}"
        );
    }
}

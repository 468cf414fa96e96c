//! Schedules writes of the state file and orders other writes after them.
//!
//! Invariants:
//! 1. At most one state file write is in flight.
//! 2. Every update clears the clean-shutdown mark. Only [`StateWriter::mark_clean`] sets it.
//! 3. Log files are modified only while [`StateWriter::allows_changes`] is true: the state on disk
//!    is not marked clean, and the version that the modification depends on is durable.

use alloc::vec::Vec;

use super::state::{DurableState, SLOT_BYTES};
use crate::ids::{IncarnationId, LeaderEpoch, Offset};
use crate::partition::protocol::{EpochStart, LogStart};

/// The state fields whose durable values the log tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StateSummary {
    pub clean: bool,
    pub promised: LeaderEpoch,
    pub newest_epoch: Option<EpochStart>,
    pub start: LogStart,
    pub checkpoint: Offset,
    pub checkpoint_segment: Offset,
}

impl StateSummary {
    fn from_state(state: &DurableState) -> Self {
        Self {
            clean: state.clean,
            promised: state.promised,
            newest_epoch: state.history.last().copied(),
            start: state.log_start_offset(),
            checkpoint: state.checkpoint.offset,
            checkpoint_segment: state.checkpoint.segment,
        }
    }
}

#[derive(Debug)]
struct InFlightWrite {
    version: u64,
    summary: StateSummary,
}

/// A write of one slot.
#[derive(Debug)]
pub(super) struct SlotWrite {
    pub position: u64,
    pub bytes: Vec<u8>,
    /// The write only copies an already durable version to the other slot.
    pub is_mirror: bool,
}

/// The in-memory state and its progress toward durability.
#[derive(Debug)]
pub(super) struct StateWriter {
    state: DurableState,
    version: u64,
    durable_version: u64,
    mirrored_version: u64,
    barrier: u64,
    /// The last version that removed the newest epoch entry.
    epoch_removal_version: u64,
    in_flight: Option<InFlightWrite>,
    durable: StateSummary,
    sequence: u64,
    slot: usize,
    /// Whether the state file exists.
    pub exists: bool,
}

impl StateWriter {
    /// Creates the writer for a log that has no state file yet.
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
            sequence: 0,
            slot: 1,
            exists: false,
        }
    }

    /// Creates the writer for a state that was read from `slot`.
    pub fn recovered(state: DurableState, sequence: u64, slot: usize) -> Self {
        Self {
            durable: StateSummary::from_state(&state),
            version: 1,
            durable_version: 1,
            // Both slots are known to match only after a clean shutdown.
            mirrored_version: u64::from(state.clean),
            state,
            barrier: 0,
            epoch_removal_version: 0,
            in_flight: None,
            sequence,
            slot,
            exists: true,
        }
    }

    /// Sets the broker incarnation that creates the log.
    pub fn set_creator(&mut self, creator: IncarnationId) {
        self.state.creator = creator;
    }

    /// The latest state, which may not be durable yet.
    pub fn state(&self) -> &DurableState {
        &self.state
    }

    /// A summary of the last durable state.
    pub fn durable(&self) -> &StateSummary {
        &self.durable
    }

    /// Changes the state and returns the version that carries the change.
    pub fn update(&mut self, update: impl FnOnce(&mut DurableState)) -> u64 {
        self.state.clean = false;
        let newest = self.state.history.last().copied();
        update(&mut self.state);
        self.version += 1;
        if newest.is_some_and(|newest| {
            !self
                .state
                .history
                .iter()
                .rev()
                .any(|entry| *entry == newest)
        }) {
            self.epoch_removal_version = self.version;
        }
        self.version
    }

    /// The newest durable epoch entry. Returns `None` while the removal of an entry is pending.
    pub fn durable_epoch(&self) -> Option<EpochStart> {
        self.durable
            .newest_epoch
            .filter(|_| self.is_durable(self.epoch_removal_version))
    }

    /// Sets the clean-shutdown mark. This must be the last update before shutdown.
    pub fn mark_clean(&mut self) -> u64 {
        self.state.clean = true;
        self.version += 1;
        self.version
    }

    /// Blocks modifications of log files until `version` is durable.
    pub fn barrier(&mut self, version: u64) {
        self.barrier = self.barrier.max(version);
    }

    /// Clears the clean-shutdown mark, if set, and blocks other writes until that is durable.
    pub fn mark_dirty(&mut self) {
        if self.state.clean {
            let version = self.update(|_| {});
            self.barrier(version);
        }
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

    /// Whether both slots hold the latest state and no write is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none()
            && self.durable_version == self.version
            && self.mirrored_version == self.version
    }

    /// Returns the next slot write, if one is due. The write records the current `durable_end`.
    pub fn plan_write(&mut self, durable_end: Offset) -> Option<SlotWrite> {
        if !self.exists || self.in_flight.is_some() {
            return None;
        }
        let is_mirror = self.durable_version == self.version;
        if is_mirror && self.mirrored_version == self.version {
            return None;
        }
        self.state.durable_end = durable_end;
        self.sequence += 1;
        self.slot = 1 - self.slot;
        self.in_flight = Some(InFlightWrite {
            version: self.version,
            summary: StateSummary::from_state(&self.state),
        });
        Some(SlotWrite {
            position: (self.slot * SLOT_BYTES) as u64,
            bytes: self.state.encode(self.sequence),
            is_mirror,
        })
    }

    /// Completes the in-flight write. Returns true if a new version became durable, and false for a
    /// mirror write.
    pub fn on_written(&mut self) -> bool {
        let Some(pending) = self.in_flight.take() else {
            return false;
        };
        let is_mirror = self.durable_version == pending.version;
        if is_mirror {
            self.mirrored_version = pending.version;
        }
        self.durable_version = pending.version;
        self.durable = pending.summary;
        !is_mirror
    }
}

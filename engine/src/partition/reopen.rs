//! Reopens failed logs.
//!
//! After a failed durable write, a log accepts no appends and serves only its durable records. It
//! is reopened with exponential backoff and recovers as at startup: data is read past all caches
//! and made durable again before it counts (`docs/replication.md`).
//!
//! Invariants:
//! 1. No operation that could modify the log's files is in flight when it is reopened.
//! 2. A replica never leads the same epoch twice. Batches that did not become durable locally may
//!    exist on other replicas with the same epoch and offset.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Replica;
use super::election::LeadershipEpochs;
use crate::ids::{LeaderEpoch, LogId, PartitionId, TopicId};
use crate::log::LogError;
use crate::partition_map::PartitionMap;
use crate::time::Monotonic;

/// Initial delay before reopening a log, in milliseconds. It doubles with each consecutive failure.
const REOPEN_BACKOFF_MS: u64 = 1_000;

/// Maximum delay before reopening a log, in milliseconds.
const REOPEN_BACKOFF_MS_MAX: u64 = 32_000;

/// The backoff of a failed log, and the replica state that must survive reopening.
#[derive(Clone, Copy, Debug)]
struct ReopenState {
    log_id: LogId,
    phase: Phase,
    leadership_epochs: LeadershipEpochs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The log is reopened without having failed.
    Saved,
    /// The log has failed, and is reopened at `due`.
    Waiting { backoff_ms: u64, due: Monotonic },
    /// The log has failed and was reopened, but has not completed a durable write since.
    Reopened { backoff_ms: u64 },
}

/// The failed logs of a core. An entry remains until the reopened log completes a durable write.
#[derive(Debug, Default)]
pub(super) struct FailedLogs {
    logs: BTreeMap<PartitionId, ReopenState>,
}

impl FailedLogs {
    /// Schedules reopening of a failed log. Of the errors during recovery, only I/O errors are
    /// retried, since the others would recur.
    pub fn schedule(
        &mut self,
        replica: &Replica,
        error: &LogError,
        was_recovering: bool,
        now: Monotonic,
    ) {
        let is_permanent = match error {
            LogError::Unsupported(_) => true,
            LogError::Corruption(_) | LogError::Truncated { .. } | LogError::Oversized { .. } => {
                was_recovering
            }
            LogError::Disk { .. } => false,
        };
        let id = replica.store.partition;
        let log_id = replica.store.log.log_id();
        if is_permanent || replica.store.is_marked_corrupt() {
            return self.remove(id);
        }
        let previous = self.logs.get(&id).filter(|state| state.log_id == log_id);
        let backoff_ms = match previous.map(|state| state.phase) {
            None | Some(Phase::Saved) => REOPEN_BACKOFF_MS,
            Some(Phase::Waiting { backoff_ms, .. } | Phase::Reopened { backoff_ms }) => {
                (2 * backoff_ms).min(REOPEN_BACKOFF_MS_MAX)
            }
        };
        let reopen = ReopenState {
            log_id,
            phase: Phase::Waiting {
                backoff_ms,
                due: now.plus_ms(backoff_ms),
            },
            leadership_epochs: replica.leadership_epochs,
        };
        self.logs.insert(id, reopen);
    }

    /// Saves the state of a replica that is reopened at once, without having failed.
    pub fn save(&mut self, replica: &Replica) {
        let state = ReopenState {
            log_id: replica.store.log.log_id(),
            phase: Phase::Saved,
            leadership_epochs: replica.leadership_epochs,
        };
        self.logs.insert(replica.partition(), state);
    }

    /// Drops what [`FailedLogs::save`] has stored, once the log has recovered or is gone.
    pub fn drop_saved(&mut self, id: PartitionId) {
        if self
            .logs
            .get(&id)
            .is_some_and(|state| state.phase == Phase::Saved)
        {
            self.remove(id);
        }
    }

    pub fn has_due(&self, now: Monotonic) -> bool {
        let mut logs = self.logs.values();
        logs.any(|state| matches!(state.phase, Phase::Waiting { due, .. } if due <= now))
    }

    /// Returns the logs that the caller must reopen now, and saves the state of their replicas. A log for which `take_slot`
    /// returns false stays due.
    pub fn take_due(
        &mut self,
        replicas: &PartitionMap<Box<Replica>>,
        now: Monotonic,
        mut take_slot: impl FnMut(&Replica) -> bool,
    ) -> Vec<PartitionId> {
        let mut due = Vec::new();
        self.logs.retain(|id, state| {
            let backoff_ms = match state.phase {
                Phase::Waiting { backoff_ms, due } if due <= now => backoff_ms,
                _ => return true,
            };
            let has_failed = |replica: &&Replica| {
                replica.store.log.log_id() == state.log_id && replica.store.has_failed()
            };
            let Some(replica) = replicas.get(id).map(Box::as_ref).filter(has_failed) else {
                // The log was discarded or deleted.
                return false;
            };
            // Invariant 1.
            if !replica.store.log.is_writing() && take_slot(replica) {
                state.phase = Phase::Reopened { backoff_ms };
                // The replica may have been elected since it failed.
                state.leadership_epochs = replica.leadership_epochs;
                due.push(*id);
            }
            true
        });
        due
    }

    /// The leadership epochs to restore into a reopened replica.
    pub fn leadership_epochs(&self, id: PartitionId, log_id: LogId) -> LeadershipEpochs {
        let previous = self.logs.get(&id).filter(|state| state.log_id == log_id);
        previous.map_or(LeadershipEpochs::default(), |state| state.leadership_epochs)
    }

    /// Records an election that completed while the partition had no open replica.
    pub fn set_elected(&mut self, id: PartitionId, epoch: Option<LeaderEpoch>) {
        if let Some(state) = self.logs.get_mut(&id) {
            state.leadership_epochs.elected = epoch;
        }
    }

    /// The partition's log, if it has failed. One that [`FailedLogs::save`] has stored does not count.
    pub fn failed_log(&self, id: PartitionId) -> Option<LogId> {
        let state = self.logs.get(&id)?;
        match state.phase {
            Phase::Waiting { .. } | Phase::Reopened { .. } => Some(state.log_id),
            Phase::Saved => None,
        }
    }

    pub fn contains(&self, id: PartitionId) -> bool {
        self.logs.contains_key(&id)
    }

    /// Whether no log is waiting for its backoff and all of them satisfy `is_open`.
    pub fn all_reopened(&self, is_open: impl Fn(PartitionId) -> bool) -> bool {
        let mut logs = self.logs.iter();
        logs.all(|(id, state)| !matches!(state.phase, Phase::Waiting { .. }) && is_open(*id))
    }

    pub fn remove(&mut self, id: PartitionId) {
        self.logs.remove(&id);
    }

    pub fn remove_topic(&mut self, topic: TopicId) {
        self.logs.retain(|id, _| id.topic != topic);
    }
}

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

use alloc::vec::Vec;

use super::CoreState;
use crate::effect::Effects;
use crate::ids::{LogId, PartitionId};
use crate::log::{LogError, LogPhase};
use crate::partition::{LeadershipEpochs, Replica};
use crate::rejection::Rejection;
use crate::time::{Monotonic, Now};

/// Initial delay before reopening a log, in milliseconds. It doubles with each consecutive failure.
const REOPEN_BACKOFF_MS: u64 = 1_000;

/// Maximum delay before reopening a log, in milliseconds.
const REOPEN_BACKOFF_MS_MAX: u64 = 32_000;

/// The backoff of a failed log, and the replica state that must survive reopening.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReopenState {
    log_id: LogId,
    backoff_ms: u64,
    /// When to reopen the log. `None` from reopening until the first durable write.
    due: Option<Monotonic>,
    pub(super) leadership_epochs: LeadershipEpochs,
}

impl CoreState {
    /// Schedules reopening of a failed log. Of the errors during recovery, only I/O errors are
    /// retried, since the others would recur.
    pub(super) fn schedule_reopen(
        &mut self,
        id: PartitionId,
        error: &LogError,
        was_recovering: bool,
        now: Now,
    ) {
        let is_permanent = match error {
            LogError::Unsupported(_) => true,
            LogError::Corruption(_) | LogError::Truncated | LogError::Oversized(_) => {
                was_recovering
            }
            LogError::Disk(_) => false,
        };
        let replica = self.replicas.get(&id);
        let replica = replica.filter(|replica| !is_permanent && !replica.is_marked_corrupt);
        let Some(replica) = replica else {
            self.reopens.remove(&id);
            return;
        };
        let log_id = replica.log.log_id();
        let previous = self.reopens.get(&id).filter(|state| state.log_id == log_id);
        let backoff_ms = previous.map_or(REOPEN_BACKOFF_MS, |state| {
            (2 * state.backoff_ms).min(REOPEN_BACKOFF_MS_MAX)
        });
        let reopen = ReopenState {
            log_id,
            backoff_ms,
            due: Some(now.monotonic.plus_ms(backoff_ms)),
            leadership_epochs: replica.leadership_epochs(),
        };
        self.reopens.insert(id, reopen);
    }

    /// Reopens the failed logs whose backoff has elapsed.
    pub(super) fn reopen_logs(&mut self, now: Now, effects: &mut Effects) {
        if self.stopping || self.reopens.is_empty() {
            return;
        }
        let is_due = |state: &ReopenState| state.due.is_some_and(|due| due <= now.monotonic);
        let due = self.reopens.iter().filter(|(_, state)| is_due(state));
        let due: Vec<(PartitionId, LogId)> = due.map(|(id, state)| (*id, state.log_id)).collect();
        for (id, log_id) in due {
            let has_stopped = |replica: &&Replica| {
                let phase = replica.log.phase();
                replica.log.log_id() == log_id
                    && matches!(phase, LogPhase::Failed | LogPhase::Corrupt)
            };
            match self.replicas.get(&id).filter(has_stopped) {
                // The log was discarded or deleted.
                None => {
                    self.reopens.remove(&id);
                }
                Some(replica) if replica.log.is_writing() => {}
                Some(_) => {
                    // The replica may have been elected since it failed.
                    let previous = self.detach_replica(id, Rejection::NotLeader, now, effects);
                    if let (Some(previous), Some(reopen)) = (previous, self.reopens.get_mut(&id)) {
                        reopen.due = None;
                        reopen.leadership_epochs = previous.leadership_epochs();
                    }
                    self.to_open.push_back(id);
                    self.counters.logs_reopened += 1;
                }
            }
        }
        self.open_next(now, effects);
    }

    /// Whether no log is waiting to be reopened and no coordinator to be reloaded.
    pub fn has_reopened(&self) -> bool {
        let mut coordinators = self.coordinators.values();
        let mut waiting = self.reopens.iter();
        let is_loaded = coordinators.all(|state| state.is_loaded() && !state.needs_reload());
        is_loaded
            && waiting.all(|(id, state)| {
                let is_open = |replica: &Replica| replica.log.phase() != LogPhase::Recovering;
                state.due.is_none() && self.replicas.get(id).is_some_and(is_open)
            })
    }

    /// The leadership epochs to restore into a reopened replica.
    pub(super) fn saved_leadership_epochs(
        &self,
        id: PartitionId,
        log_id: LogId,
    ) -> LeadershipEpochs {
        let previous = self.reopens.get(&id).filter(|state| state.log_id == log_id);
        previous.map_or(LeadershipEpochs::default(), |state| state.leadership_epochs)
    }

    /// Resets the backoff after a successful durable write.
    pub(super) fn reset_reopen_backoff(&mut self, id: PartitionId) {
        if !self.reopens.is_empty() {
            self.reopens.remove(&id);
        }
    }
}

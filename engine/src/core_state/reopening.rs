//! Logs that a fault has stopped, and that are opened again.
//!
//! A failed durable write is final for a log: it takes nothing more, and serves what was durable. After a pause it
//! is opened again as at a start: what stands on the disk is read past every cache and made durable anew before it
//! counts (`docs/REPLICATION.md`, "A disk that lost its memory"). Pauses grow as long as the disk goes on failing.
//!
//! Invariants:
//! 1. Nothing that could still change a file of the former log is in flight when it is opened again.
//! 2. An epoch that the replica has led is not led again: batches that never became durable here may stand on other
//!    disks, under the same epoch and offset.

use alloc::vec::Vec;

use super::CoreState;
use crate::effect::Effects;
use crate::identity::{LogId, PartitionId};
use crate::log::{LogFault, LogPhase};
use crate::rejection::Rejection;
use crate::replica::{Offices, Replica};
use crate::time::{Monotonic, Now};

/// A stopped log is opened again after this long, in milliseconds; twice as long each time that it fails again.
const REOPEN_MS: u64 = 1_000;

/// The longest pause, in milliseconds.
const REOPEN_MS_MAX: u64 = 32_000;

/// A log that has stopped, and what its replica must not forget over it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reopening {
    log_id: LogId,
    pause_ms: u64,
    /// When it is opened again; `None` once it is, until it has proved to work.
    due: Option<Monotonic>,
    pub(super) offices: Offices,
}

impl CoreState {
    /// A log has stopped. What recovery cannot read it does not read the next time either, unless the disk refused.
    pub(super) fn plan_reopening(
        &mut self,
        id: PartitionId,
        fault: &LogFault,
        was_recovering: bool,
        now: Now,
    ) {
        let is_final = match fault {
            LogFault::Unsupported(_) => true,
            LogFault::Corruption(_) | LogFault::CutOff | LogFault::Oversized(_) => was_recovering,
            LogFault::Disk(_) => false,
        };
        let replica = self.replicas.get(&id);
        let replica = replica.filter(|replica| !is_final && !replica.is_condemned);
        let Some(replica) = replica else {
            self.reopenings.remove(&id);
            return;
        };
        let log_id = replica.log.log_id();
        let former = self.reopenings.get(&id).filter(|one| one.log_id == log_id);
        let pause_ms = former.map_or(REOPEN_MS, |one| (2 * one.pause_ms).min(REOPEN_MS_MAX));
        let reopening = Reopening {
            log_id,
            pause_ms,
            due: Some(now.monotonic.plus_ms(pause_ms)),
            offices: replica.offices(),
        };
        self.reopenings.insert(id, reopening);
    }

    /// Opens the stopped logs again whose pause is over.
    pub(super) fn reopen_logs(&mut self, now: Now, effects: &mut Effects) {
        if self.stopping || self.reopenings.is_empty() {
            return;
        }
        let is_due = |one: &Reopening| one.due.is_some_and(|due| due <= now.monotonic);
        let due = self.reopenings.iter().filter(|(_, one)| is_due(one));
        let due: Vec<(PartitionId, LogId)> = due.map(|(id, one)| (*id, one.log_id)).collect();
        for (id, log_id) in due {
            let has_stopped = |replica: &&Replica| {
                let phase = replica.log.phase();
                replica.log.log_id() == log_id
                    && matches!(phase, LogPhase::Failed | LogPhase::Corrupt)
            };
            match self.replicas.get(&id).filter(has_stopped) {
                // It was thrown away, or deleted.
                None => {
                    self.reopenings.remove(&id);
                }
                Some(replica) if replica.log.is_writing() => {}
                Some(_) => {
                    // An election may have named it since it stopped.
                    let former = self.let_go(id, Rejection::NotLeader, now, effects);
                    if let (Some(former), Some(reopening)) = (former, self.reopenings.get_mut(&id))
                    {
                        reopening.due = None;
                        reopening.offices = former.offices();
                    }
                    self.to_open.push_back(id);
                    self.counters.logs_reopened += 1;
                }
            }
        }
        self.open_next(now, effects);
    }

    /// Whether no log waits to be opened, or read for its groups, again after a fault.
    pub fn has_reopened(&self) -> bool {
        let mut coordinators = self.coordinators.values();
        let mut waiting = self.reopenings.iter();
        let is_loaded = coordinators.all(|one| one.is_loaded() && !one.is_refused());
        is_loaded
            && waiting.all(|(id, one)| {
                let is_open = |replica: &Replica| replica.log.phase() != LogPhase::Recovering;
                one.due.is_none() && self.replicas.get(id).is_some_and(is_open)
            })
    }

    /// What the replica of a log that is opened again must not forget.
    pub(super) fn offices_before(&self, id: PartitionId, log_id: LogId) -> Offices {
        let former = self.reopenings.get(&id).filter(|one| one.log_id == log_id);
        former.map_or(Offices::default(), |one| one.offices)
    }

    /// Something of the log became durable: its next fault is a first one.
    pub(super) fn note_success(&mut self, id: PartitionId) {
        if !self.reopenings.is_empty() {
            self.reopenings.remove(&id);
        }
    }
}

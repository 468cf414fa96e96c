//! Discards and replaces logs that lost durable state or are no longer assigned to this broker.
//!
//! A log that lost a promise or acknowledged records is no longer the same replica. It is first
//! discarded durably, then reported to the controller until the metadata marks it lost. The broker
//! creates a replacement once the old directory is removed. The only replica of a partition is
//! never discarded.

use super::CoreState;
use crate::effect::{Effect, Effects};
use crate::ids::{IncarnationId, LogId, Offset, PartitionId};
use crate::log::{LogError, LogPhase};
use crate::metadata::MetadataRecord;
use crate::partition::protocol::ReplicaReport;
use crate::partition::{Replica, queue};
use crate::rejection::Rejection;
use crate::time::Now;

impl CoreState {
    /// Applies a metadata change that added a replica, removed one, or marked one lost.
    pub(super) fn reconcile_replicas(
        &mut self,
        partitions: &[PartitionId],
        now: Now,
        effects: &mut Effects,
    ) {
        for id in partitions {
            let current = self.replicas.get(id).map(|replica| replica.log.log_id());
            if current.is_some_and(|log_id| !self.is_in_metadata(*id, log_id)) {
                self.discard_replica(*id, Rejection::NotLeader, now, effects);
            }
            self.open_replacement(*id, now, effects);
        }
        self.invalidate_roles(partitions);
    }

    fn is_in_metadata(&self, id: PartitionId, log_id: LogId) -> bool {
        let metadata = self
            .image
            .partition(id)
            .and_then(|it| it.replica_of(log_id));
        metadata.is_some_and(|replica| !replica.marked_lost)
    }

    /// Opens the replica assigned to this core, unless one exists or its predecessor is still being
    /// removed.
    fn open_replacement(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let assigned = self.image.replica(id, self.settings.broker);
        let assigned = assigned.filter(|replica| replica.core == self.settings.core);
        let Some(log_id) = assigned.map(|replica| replica.log_id) else {
            return;
        };
        let is_busy = self.replicas.contains_key(&id)
            || self.removing.contains_key(&id)
            || self.to_open.contains(&id)
            || self.lost_logs.get(&id) == Some(&log_id);
        if !is_busy && !self.stopping {
            self.to_open.push_back(id);
            self.open_next(now, effects);
        }
    }

    /// Discards a corrupt log if other replicas can replace it. Returns whether it was discarded.
    pub(super) fn discard_if_corrupt(
        &mut self,
        id: PartitionId,
        error: &LogError,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let discards = self.replicas.contains_key(&id) && self.is_replaceable(id, error);
        if discards {
            self.discard_lost_log(id, now, effects);
        }
        discards
    }

    /// Whether the metadata names a different creator for this log ID. This happens when a disk is
    /// swapped during initialization and two logs are created. Unreplicated logs are exempt.
    pub(super) fn has_creator_mismatch(&self, id: PartitionId) -> bool {
        let replica = self.replicas.get(&id);
        let replica = replica.filter(|replica| replica.log.phase() != LogPhase::Recovering);
        let Some(log) = replica
            .filter(|replica| !replica.is_unreplicated())
            .map(|replica| &replica.log)
        else {
            return false;
        };
        let partition = self.image.partition(id);
        let assigned = partition.and_then(|metadata| metadata.replica_of(log.log_id()));
        assigned.is_some_and(|assigned| {
            let is_known = assigned.initialized
                && ![assigned.creator, log.creator()].contains(&IncarnationId::ZERO);
            is_known && assigned.creator != log.creator()
        })
    }

    /// Discards a log whose contents do not match its identity in the metadata.
    pub(super) fn discard_lost_log(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        if let Some(replica) = self.replicas.get(&id) {
            self.lost_logs.insert(id, replica.log.log_id());
            self.counters.replicas_lost += 1;
            self.discard_replica(id, Rejection::NotLeader, now, effects);
        }
    }

    /// Clears the directory of an uninitialized log that failed recovery, and returns whether it
    /// did.
    ///
    /// The files belong to a log that was removed while the broker was down, or to an interrupted
    /// initialization. The log has not promised or acknowledged anything, so it is safe to recreate
    /// it with the same ID.
    pub(super) fn clear_stale_directory(
        &mut self,
        id: PartitionId,
        error: &LogError,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let is_initialized = self.replicas.get(&id).is_none_or(Replica::is_initialized);
        if is_initialized || !self.is_replaceable(id, error) {
            return false;
        }
        self.discard_replica(id, Rejection::NotLeader, now, effects);
        true
    }

    /// Whether the log is corrupt and other replicas have its data.
    fn is_replaceable(&self, id: PartitionId, error: &LogError) -> bool {
        let is_only_voter = self
            .image
            .partition(id)
            .is_none_or(|partition| partition.has_sole_voter_on(self.settings.broker));
        // An I/O error may not recur after a restart.
        !is_only_voter && matches!(error, LogError::Corruption(_))
    }

    fn discard_replica(
        &mut self,
        id: PartitionId,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) {
        if let Some(mut replica) = self.detach_replica(id, rejection, now, effects) {
            let mut disk = queue(&mut self.operations, effects);
            replica.log.discard(&mut disk);
            self.removing.insert(id, replica);
        }
    }

    /// Removes a replica from the core's state and rejects its pending requests.
    pub(super) fn detach_replica(
        &mut self,
        id: PartitionId,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) -> Option<Replica> {
        self.reject_pending(id, rejection, now, effects);
        self.unload_coordinator(id, effects);
        let mut replica = self.replicas.remove(&id)?;
        self.producer_budget.release(id);
        self.recovering.remove(&id);
        let bytes = replica.evict_tail(Offset(u64::MAX));
        self.untrack_cached_partition(id, bytes);
        self.budget.release(replica.reserved_bytes);
        self.preallocation.remove(id);
        if let Some(scheduled) = replica.wake_at {
            self.replica_timers.remove(&(scheduled, id));
        }
        let waiting = replica.fetches.iter().copied().collect();
        self.abort_reads(id, waiting, now, effects);
        Some(replica)
    }

    /// Handles the completed removal of a log directory.
    pub(super) fn on_removed(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        self.removing.remove(&id);
        self.report_lost_log(id, now, effects);
        self.open_replacement(id, now, effects);
    }

    /// Reports a lost log to the controller, repeatedly until the metadata marks it lost.
    pub(super) fn report_lost_log(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(log_id) = self.lost_logs.get(&id).copied() else {
            return;
        };
        if !self.is_in_metadata(id, log_id) {
            self.lost_logs.remove(&id);
            return;
        }
        // Report only after the removal is durable, so that the log cannot reappear.
        if !self.removing.contains_key(&id) {
            let report = ReplicaReport::LogLost { log_id };
            effects.push(Effect::ReportToController(id, log_id, report));
            let retry_interval_ms = self.settings.replication.report_retry_ms;
            self.replica_timers
                .insert((now.monotonic.plus_ms(retry_interval_ms), id));
        }
    }

    /// Proposes marking the log as initialized, repeatedly until the metadata does so.
    pub(super) fn propose_log_initialized(
        &mut self,
        id: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let retry_interval_ms = self.settings.replication.report_retry_ms;
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let is_due = replica
            .init_proposed_at
            .is_none_or(|proposed_at| now.monotonic >= proposed_at.plus_ms(retry_interval_ms));
        if replica.is_initialized() || !replica.log.is_initialized() || !is_due {
            return;
        }
        replica.init_proposed_at = Some(now.monotonic);
        effects.push(Effect::Propose(MetadataRecord::LogInitialized {
            partition: id,
            log_id: replica.log.log_id(),
            creator: replica.log.creator(),
        }));
    }
}

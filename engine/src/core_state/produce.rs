//! The produce path, from admission to the response.

use alloc::vec::Vec;

use super::CoreState;
use crate::admission::{RequestClass, admit};
use crate::batch_validation::VerifiedBatches;
use crate::effect::Effects;
use crate::ids::PartitionId;
use crate::limits::PRODUCERS_PER_PARTITION_MAX;
use crate::partition::{AppendOutcome, PendingPublish, Replica, Waiter, queue};
use crate::producer::BatchStart;
use crate::rejection::Rejection;
use crate::request::{Publish, RequestId, Response};
use crate::time::{Monotonic, Now};

impl CoreState {
    pub(super) fn on_publish(
        &mut self,
        id: RequestId,
        publish: Publish,
        now: Now,
        effects: &mut Effects,
    ) {
        let (partition, start) = (publish.partition, publish.batches.start());
        if let Err(rejection) = self.start_publish(id, publish, now, effects) {
            self.track_rejected_batch(partition, start, rejection, now);
            self.reply(id, Err(rejection), effects);
        }
    }

    fn start_publish(
        &mut self,
        id: RequestId,
        publish: Publish,
        now: Now,
        effects: &mut Effects,
    ) -> Result<(), Rejection> {
        if self.stopping {
            return Err(Rejection::NotLeader);
        }
        admit(self.disk_level, RequestClass::Publish)?;
        let replica = self
            .replicas
            .get(&publish.partition)
            .ok_or_else(|| self.missing_replica_error(publish.partition))?;
        replica.check_leader()?;
        replica.check_epoch(publish.leader_epoch)?;
        self.check_control_lease(publish.partition)?;
        let waiter = if publish.ignores_min_insync {
            Waiter::Request(id)
        } else {
            replica.check_min_insync(&self.image, now.monotonic)?;
            Waiter::InSyncRequest(id)
        };
        self.check_producer_order(&publish, now)?;
        self.admit_producer(&publish, now)?;
        self.append_as_leader(
            publish.partition,
            publish.batches,
            waiter,
            publish.deadline,
            now,
            effects,
        )?;
        // A duplicate of a committed batch completes immediately.
        self.complete_committed(publish.partition, now, effects);
        Ok(())
    }

    /// An unknown producer may start at any sequence, but must not overtake its own rejected batch.
    fn check_producer_order(&mut self, publish: &Publish, now: Now) -> Result<(), Rejection> {
        if self.rejected_batches.is_empty() && !publish.follows_rejected {
            return Ok(());
        }
        let Some(start) = publish.batches.start() else {
            return Ok(());
        };
        let partition = publish.partition;
        let has_earlier = || {
            self.rejected_batches
                .has_earlier(partition, start, now.monotonic)
        };
        let is_known = |replica: &Replica| replica.knows_producer(start.producer.id);
        if !self.replicas.get(&partition).is_some_and(is_known)
            && (publish.follows_rejected || has_earlier())
        {
            return Err(start.out_of_order(None));
        }
        self.rejected_batches.remove(partition, start.producer.id);
        Ok(())
    }

    /// Throttles a producer that is new to the partition if its state does not fit.
    fn admit_producer(&mut self, publish: &Publish, now: Now) -> Result<(), Rejection> {
        let replicas = self.replicas.len();
        let replica = self.replicas.get_mut(&publish.partition);
        let (Some(start), Some(replica)) = (publish.batches.start(), replica) else {
            return Ok(());
        };
        let (table, budget) = (replica.producers_mut(), &mut self.producer_budget);
        if table.contains(start.producer.id) {
            return Ok(());
        }
        if table.len() >= PRODUCERS_PER_PARTITION_MAX
            && table.evict_idle(budget.idle_before_ms(now))
        {
            self.counters.producers_evicted += 1;
            budget.track(publish.partition, table);
        }
        match budget.admits(table, replicas) {
            true => Ok(()),
            false => Err(Rejection::TooManyProducers),
        }
    }

    /// Evicts idle producers, on leaders and followers, while memory for producer state is short.
    pub(super) fn evict_idle_producers(&mut self, now: Now) {
        let budget = &mut self.producer_budget;
        let idle_before_ms = budget.idle_before_ms(now);
        while let Some(partition) = budget.eviction_candidate(idle_before_ms) {
            // Tracking the table again also refreshes its age, which may have been stale.
            budget.release(partition);
            if let Some(table) = self
                .replicas
                .get_mut(&partition)
                .map(Replica::producers_mut)
            {
                self.counters.producers_evicted += u64::from(table.evict_idle(idle_before_ms));
                budget.track(partition, table);
            }
        }
    }

    fn track_rejected_batch(
        &mut self,
        partition: PartitionId,
        start: Option<BatchStart>,
        rejection: Rejection,
        now: Now,
    ) {
        if let Some(start) = start
            && rejection.is_retriable()
        {
            self.rejected_batches
                .record(partition, start, now.monotonic);
        }
    }

    /// Returns the error for a partition that has no replica on this core.
    pub(super) fn missing_replica_error(&self, partition: PartitionId) -> Rejection {
        if self.image.partition(partition).is_some() {
            // The log is not open yet, or another core owns it and the caller's metadata differs
            // from this core's.
            Rejection::NotLeader
        } else {
            Rejection::UnknownTopicOrPartition
        }
    }

    /// Appends batches for a client or a coordinator. Sends no responses, because a coordinator
    /// must not see other appends complete while its effects are being applied.
    pub(super) fn append_as_leader(
        &mut self,
        partition: PartitionId,
        batches: VerifiedBatches,
        waiter: Waiter,
        deadline: Monotonic,
        now: Now,
        effects: &mut Effects,
    ) -> Result<(), Rejection> {
        let (bytes, records) = (batches.bytes().len(), batches.record_count());
        let replica = self
            .replicas
            .get_mut(&partition)
            .ok_or(Rejection::NotLeader)?;
        let mut disk = queue(&mut self.operations, effects);
        let outcome = replica.append_as_leader(batches, waiter, deadline, now, &mut disk)?;
        self.counters.unknown_producers += core::mem::take(&mut replica.unknown_producers);
        if !replica.is_unreplicated() {
            self.dirty.insert(partition);
        }
        self.awaiting_commit.insert(partition);
        self.logs_to_poll.insert(partition);
        self.counters.publishes += 1;
        self.last_publish_at = now.monotonic;
        match outcome {
            AppendOutcome::Appended { tail_bytes } => {
                self.counters.records_in += records;
                self.counters.bytes_in += bytes as u64;
                self.track_cached(partition, tail_bytes);
            }
            AppendOutcome::Duplicate => self.counters.duplicate_publishes += 1,
        }
        Ok(())
    }

    /// Completes committed publishes and wakes parked fetches after the high watermark may have
    /// advanced.
    pub(super) fn on_high_watermark(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        self.complete_committed(partition, now, effects);
        self.wake_fetches(partition, now, effects);
    }

    /// Completes publishes that waited for more replicas than the quorum, and fails those for which too few are left.
    pub(super) fn resolve_min_insync_waiters(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        self.complete_committed(partition, now, effects);
        if let Some(replica) = self.replicas.get_mut(&partition)
            && replica
                .check_min_insync(&self.image, now.monotonic)
                .is_err()
        {
            let pending = replica.take_waiting_for_min_insync();
            let rejection = Rejection::NotEnoughReplicasAfterAppend;
            self.reject_all(partition, pending, rejection, now, effects);
        }
    }

    fn complete_committed(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        while let Some(replica) = self.replicas.get_mut(&partition) {
            let Some(pending) = replica.next_committed() else {
                if replica.pending_publishes() == 0 {
                    self.awaiting_commit.remove(&partition);
                }
                return;
            };
            self.complete_publish(partition, pending, Ok(()), now, effects);
        }
    }

    /// Fails all pending publishes and deletions of the partition.
    pub(super) fn reject_pending(
        &mut self,
        partition: PartitionId,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) {
        self.reject_deletions(partition, rejection, effects);
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let pending = replica.take_all_pending();
        self.awaiting_commit.remove(&partition);
        self.reject_all(partition, pending, rejection, now, effects);
    }

    pub(super) fn expire_publishes(&mut self, now: Now, effects: &mut Effects) {
        let partitions: Vec<PartitionId> = self.awaiting_commit.iter().copied().collect();
        for partition in partitions {
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            let expired = replica.take_expired(now.monotonic);
            self.counters.publish_timeouts += expired.len() as u64;
            self.reject_all(partition, expired, Rejection::RequestTimedOut, now, effects);
        }
    }

    pub(super) fn reject_all(
        &mut self,
        partition: PartitionId,
        pending: Vec<PendingPublish>,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) {
        for publish in pending {
            self.complete_publish(partition, publish, Err(rejection), now, effects);
        }
    }

    fn complete_publish(
        &mut self,
        partition: PartitionId,
        pending: PendingPublish,
        outcome: Result<(), Rejection>,
        now: Now,
        effects: &mut Effects,
    ) {
        if let Err(rejection) = outcome {
            self.track_rejected_batch(partition, pending.start, rejection, now);
        }
        match pending.waiter {
            Waiter::Request(id) | Waiter::InSyncRequest(id) => {
                if outcome.is_ok() {
                    let latencies = &mut self.counters.publish_latencies;
                    latencies.record(pending.accepted_at, now.monotonic);
                }
                let response = match outcome {
                    Ok(()) => Ok(Response::Published(pending.published)),
                    // Other replicas may still commit the batch.
                    Err(Rejection::NotLeader) => Err(Rejection::NotEnoughReplicasAfterAppend),
                    Err(rejection) => Err(rejection),
                };
                self.reply(id, response, effects);
            }
            Waiter::Coordinator(token) => {
                let outcome = outcome.map(|()| pending.published.first_offset);
                self.on_group_appended(partition, token, outcome, now, effects)
            }
        }
    }
}

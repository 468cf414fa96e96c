//! Publishes: from admission to the parked reply.

use alloc::vec::Vec;

use super::CoreState;
use crate::admission::{Load, admit};
use crate::effect::Effects;
use crate::identity::PartitionId;
use crate::limits::PRODUCERS_PER_PARTITION_MAX;
use crate::producer::BatchStart;
use crate::publish::VerifiedBatches;
use crate::rejection::Rejection;
use crate::replica::{Placed, Replica, Waiter, WaitingPublish, queue};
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
        if let Err(rejection) = self.begin_publish(id, publish, now, effects) {
            self.remember_refused(partition, start, rejection, now);
            self.reply(id, Err(rejection), effects);
        }
    }

    fn begin_publish(
        &mut self,
        id: RequestId,
        publish: Publish,
        now: Now,
        effects: &mut Effects,
    ) -> Result<(), Rejection> {
        if self.stopping {
            return Err(Rejection::NotLeader);
        }
        admit(self.level, Load::Publish)?;
        let replica = self
            .replicas
            .get(&publish.partition)
            .ok_or_else(|| self.absent(publish.partition))?;
        replica.check_leads()?;
        replica.check_epoch(publish.leader_epoch)?;
        self.check_control_lease(publish.partition)?;
        let waiter = if publish.ignores_min_insync {
            Waiter::Request(id)
        } else if replica.has_min_insync(&self.image, now.monotonic) {
            Waiter::InSyncRequest(id)
        } else {
            return Err(Rejection::NotEnoughReplicas);
        };
        self.check_order(&publish, now)?;
        self.admit_producer(&publish, now)?;
        self.place(
            publish.partition,
            publish.batches,
            waiter,
            publish.deadline,
            now,
            effects,
        )?;
        // A repeat of what is committed already is answered at once.
        self.answer_committed(publish.partition, now, effects);
        Ok(())
    }

    /// A producer that the partition does not know may begin anywhere, but not behind a batch of its own that was refused.
    fn check_order(&mut self, publish: &Publish, now: Now) -> Result<(), Rejection> {
        if self.refused.is_empty() && !publish.follows_refused {
            return Ok(());
        }
        let Some(start) = publish.batches.start() else {
            return Ok(());
        };
        let partition = publish.partition;
        let has_earlier = || self.refused.has_earlier(partition, start, now.monotonic);
        let is_known = |replica: &Replica| replica.knows_producer(start.producer.id);
        if !self.replicas.get(&partition).is_some_and(is_known)
            && (publish.follows_refused || has_earlier())
        {
            return Err(Rejection::OutOfOrderSequence);
        }
        self.refused.forget(partition, start.producer.id);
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
        if table.knows(start.producer.id) {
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

    fn remember_refused(
        &mut self,
        partition: PartitionId,
        start: Option<BatchStart>,
        rejection: Rejection,
        now: Now,
    ) {
        if let Some(start) = start
            && rejection.may_pass()
        {
            self.refused.remember(partition, start, now.monotonic);
        }
    }

    /// Why a partition has no replica here.
    pub(super) fn absent(&self, partition: PartitionId) -> Rejection {
        if self.image.partition(partition).is_some() {
            // Still to be opened, or owned by another core: the asker's metadata is not this core's.
            Rejection::NotLeader
        } else {
            Rejection::UnknownTopicOrPartition
        }
    }

    /// Appends to a partition of this core, for a client or for a coordinator. Answers nobody: a
    /// coordinator that is in the middle of its effects must not hear of other appends.
    pub(super) fn place(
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
        let placed = replica.place(batches, waiter, deadline, now, &mut disk)?;
        self.counters.unknown_producers += core::mem::take(&mut replica.unknown_producers);
        if !replica.is_alone() {
            self.stirred.insert(partition);
        }
        self.busy.insert(partition);
        self.touched.insert(partition);
        self.counters.publishes += 1;
        self.published_at = now.monotonic;
        match placed {
            Placed::Appended { tail_bytes } => {
                self.counters.records_in += records;
                self.counters.bytes_in += bytes as u64;
                self.remember_tail(partition, tail_bytes);
            }
            Placed::Repeat => self.counters.repeats += 1,
        }
        Ok(())
    }

    /// The watermark may have moved: answers the publishes it has passed, wakes the fetches that
    /// wait for it.
    pub(super) fn on_watermark(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        self.answer_committed(partition, now, effects);
        self.wake_fetches(partition, now, effects);
    }

    /// Completes publishes that waited for more replicas than the quorum, and fails those for which too few are left.
    pub(super) fn settle_min_insync(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        self.answer_committed(partition, now, effects);
        if let Some(replica) = self.replicas.get_mut(&partition)
            && !replica.has_min_insync(&self.image, now.monotonic)
        {
            let waiting = replica.take_waiting_for_min_insync();
            let rejection = Rejection::NotEnoughReplicasAfterAppend;
            self.refuse_all(partition, waiting, rejection, now, effects);
        }
    }

    fn answer_committed(&mut self, partition: PartitionId, now: Now, effects: &mut Effects) {
        while let Some(replica) = self.replicas.get_mut(&partition) {
            let Some(waiting) = replica.next_committed() else {
                if replica.waiting() == 0 {
                    self.busy.remove(&partition);
                }
                return;
            };
            self.answer_waiting(partition, waiting, Ok(()), now, effects);
        }
    }

    /// The log can no longer keep what it was given: everyone who waits hears so.
    pub(super) fn refuse_waiting(
        &mut self,
        partition: PartitionId,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) {
        self.refuse_deletions(partition, rejection, effects);
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let waiting = replica.take_all_waiting();
        self.busy.remove(&partition);
        self.refuse_all(partition, waiting, rejection, now, effects);
    }

    pub(super) fn refuse_overdue(&mut self, now: Now, effects: &mut Effects) {
        let busy: Vec<PartitionId> = self.busy.iter().copied().collect();
        for partition in busy {
            let Some(replica) = self.replicas.get_mut(&partition) else {
                continue;
            };
            let overdue = replica.take_overdue(now.monotonic);
            self.counters.timed_out += overdue.len() as u64;
            self.refuse_all(partition, overdue, Rejection::RequestTimedOut, now, effects);
        }
    }

    pub(super) fn refuse_all(
        &mut self,
        partition: PartitionId,
        waiting: Vec<WaitingPublish>,
        rejection: Rejection,
        now: Now,
        effects: &mut Effects,
    ) {
        for publish in waiting {
            self.answer_waiting(partition, publish, Err(rejection), now, effects);
        }
    }

    fn answer_waiting(
        &mut self,
        partition: PartitionId,
        waiting: WaitingPublish,
        outcome: Result<(), Rejection>,
        now: Now,
        effects: &mut Effects,
    ) {
        if let Err(rejection) = outcome {
            self.remember_refused(partition, waiting.start, rejection, now);
        }
        match waiting.waiter {
            Waiter::Request(id) | Waiter::InSyncRequest(id) => {
                if outcome.is_ok() {
                    let latencies = &mut self.counters.publish_latencies;
                    latencies.record(waiting.taken_at, now.monotonic);
                }
                let answer = match outcome {
                    Ok(()) => Ok(Response::Published(waiting.published)),
                    // Others may commit it yet.
                    Err(Rejection::NotLeader) => Err(Rejection::NotEnoughReplicasAfterAppend),
                    Err(rejection) => Err(rejection),
                };
                self.reply(id, answer, effects);
            }
            Waiter::Coordinator(token) => {
                let outcome = outcome.map(|()| waiting.published.first_offset);
                self.on_group_appended(partition, token, outcome, now, effects)
            }
        }
    }
}

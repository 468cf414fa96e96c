//! Admits the requests that modify a partition, and passes them to `Publishes`, `FinalRejections` and `Deletions`.

use alloc::vec::Vec;

use super::produce::Waiter;
use super::{PartitionEvent, Replica};
use crate::batch_validation::VerifiedBatches;
use crate::context::{Context, Environment};
use crate::ids::{Offset, RequestId};
use crate::log::LogPhase;
use crate::mutations::{Rule, holds};
use crate::partition::operation::Publish;
use crate::producer::RepeatedRecord;
use crate::rejection::Rejection;
use crate::time::Monotonic;

impl Replica {
    /// Starts deleting the records below `before`, or all committed records if it is `None`.
    pub(super) fn delete_records(
        &mut self,
        id: RequestId,
        before: Option<Offset>,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        self.check_leader_read(None, cx.env)?;
        // A new leader's high watermark can be stale, which would put committed offsets out of range.
        self.check_high_watermark()?;
        if self.store.log.phase() != LogPhase::Ready {
            return Err(Rejection::NotLeader);
        }
        let start = before.unwrap_or(self.store.high_watermark());
        if start > self.store.high_watermark() {
            return Err(self.store.out_of_range(start));
        }
        self.start_if_deferred(cx);
        self.deletions.push(id, start, cx.now);
        cx.scheduler.on_deletion_started(self.store.partition);
        self.advance_deletions(cx);
        Ok(())
    }

    /// Checks leadership, the leases and `min.insync.replicas` for a client's publish.
    #[inline(always)]
    pub(crate) fn check_publish(
        &self,
        publish: &Publish,
        env: &Environment,
    ) -> Result<(), Rejection> {
        self.check_leader()?;
        self.store.check_epoch(publish.leader_epoch)?;
        self.check_appendable()?;
        self.role.check_control_lease(env)?;
        self.check_remote_tier(env)?;
        // A group must be able to set a message aside, or it could not finish the messages that it holds.
        let is_dead_letter =
            || (publish.batches.start()).is_some_and(|start| start.producer.id.is_outbox());
        if self.store.refuses_publishes(env.now.monotonic) && !is_dead_letter() {
            return Err(Rejection::RetentionHeld);
        }
        if (self.role.leader()).is_some_and(|leader| leader.lacks_quorum_with_space(env)) {
            return Err(Rejection::StorageFull);
        }
        if publish.ignores_min_insync {
            return Ok(());
        }
        self.publishes
            .check_min_insync(&self.store, &self.role, env)
    }

    /// Checks that the log accepts appends. Until it does, the producer table may be incomplete, and an error
    /// derived from it would tell a producer that a stored batch is missing.
    pub(crate) fn check_appendable(&self) -> Result<(), Rejection> {
        let log = &self.store.log;
        let epoch = self.store.epoch;
        // A leader may only append while its epoch is its newest promised epoch.
        let has_newer_promise = log.promised() > epoch && holds(Rule::FencedLeader);
        let has_newer_entry = log.epoch().is_some_and(|latest| latest > epoch);
        match log.phase() {
            LogPhase::Ready if !has_newer_promise && !has_newer_entry => Ok(()),
            LogPhase::Failed | LogPhase::Corrupt => Err(Rejection::StorageError),
            LogPhase::Removed => Err(Rejection::UnknownTopicOrPartition),
            _ => Err(Rejection::NotLeader),
        }
    }

    /// Checks that the leader's own appends would be as durable as a publish with `acks=all`.
    pub(crate) fn check_writable(&self, env: &Environment) -> Result<(), Rejection> {
        self.role.check_control_lease(env)?;
        self.publishes.check_durability(&self.role)?;
        self.publishes
            .check_min_insync(&self.store, &self.role, env)
    }

    /// Appends `batches` without the `repeated` records, unless they are a duplicate. `waiter` gets its response once they are
    /// committed.
    ///
    /// # Errors
    /// If the replica cannot accept writes, is overloaded, or rejects the producer's epoch or
    /// sequence. The log and the producer table are then unchanged.
    pub(crate) fn append_as_leader(
        &mut self,
        batches: VerifiedBatches,
        repeated: Vec<RepeatedRecord>,
        waiter: Waiter,
        deadline: Monotonic,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        self.check_appendable()?;
        self.check_leader()?;
        self.publishes.check_durability(&self.role)?;
        let leader = self.role.leader();
        // The successor must acknowledge the whole log, which it might never do while the log keeps growing.
        if leader.is_some_and(|state| state.is_handing_over(cx.now)) {
            return Err(Rejection::NotLeader);
        }
        self.start_if_deferred(cx);
        let was_idle = self.publishes.is_empty();
        self.publishes
            .accept(&mut self.store, batches, repeated, waiter, deadline, cx)?;
        if !self.is_unreplicated() {
            cx.scheduler.mark_dirty(self.store.partition);
        }
        if was_idle {
            cx.scheduler.set_waiting(self.store.partition, true);
        }
        cx.peer_reads.on_publish(cx.now);
        cx.counters.publishes += 1;
        Ok(())
    }

    /// Tells a producer that its batch is not stored, once a quorum has confirmed that this replica still leads.
    pub(crate) fn reject_once_confirmed(
        &mut self,
        id: RequestId,
        rejection: Rejection,
        deadline: Monotonic,
        cx: &mut Context,
    ) {
        let leader = self.role.leader_mut();
        // Without other voters, no successor can have accepted the batch unnoticed.
        let Some(leader) = leader.filter(|leader| leader.has_other_voters()) else {
            return cx.acknowledge(id, Err(rejection));
        };
        self.final_rejections
            .push(id, rejection, deadline, leader, cx);
        // A deferred leader sends nothing, so no quorum would ever confirm it.
        self.start_if_deferred(cx);
        cx.scheduler.mark_dirty(self.store.partition);
        cx.scheduler.set_waiting(self.store.partition, true);
    }

    /// Completes committed publishes and wakes parked fetches.
    pub(super) fn on_high_watermark(&mut self, cx: &mut Context) {
        self.complete_committed(cx);
        self.store.notify(PartitionEvent::HighWatermark, cx);
    }

    pub(crate) fn complete_committed(&mut self, cx: &mut Context) {
        self.publishes.complete(&self.store, &self.role, cx);
        self.clear_waiting_if_idle(cx);
    }

    /// Fails all pending publishes and deletions, because the replica can no longer commit them.
    pub(super) fn reject_pending(&mut self, rejection: Rejection, cx: &mut Context) {
        self.deletions.reject_all(rejection, cx);
        self.final_rejections.reject_all(rejection, cx);
        self.publishes.reject(&self.store, |_| true, rejection, cx);
        self.clear_waiting_if_idle(cx);
    }

    /// Times out the pending requests. A deletion may also have become complete because a broker was fenced.
    pub(super) fn expire_requests(&mut self, cx: &mut Context) {
        self.publishes.expire(&self.store, cx);
        self.final_rejections.expire(&self.role, cx);
        self.advance_deletions(cx);
        self.clear_waiting_if_idle(cx);
    }

    /// Whether [`Self::complete_committed`] may have work to do.
    pub(crate) fn has_committed_publishes(&self) -> bool {
        self.publishes.has_committed_waiting(&self.store)
    }

    fn clear_waiting_if_idle(&self, cx: &mut Context) {
        if self.publishes.is_empty()
            && self.final_rejections.is_empty()
            && self.deletions.is_empty()
        {
            cx.scheduler.set_waiting(self.store.partition, false);
        }
    }

    pub(super) fn advance_deletions(&mut self, cx: &mut Context) {
        if !self.deletions.is_empty() {
            self.deletions.advance(&mut self.store, &mut self.role, cx);
            self.clear_waiting_if_idle(cx);
        }
    }
}

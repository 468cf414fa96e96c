//! Handles replication messages and drives a replica.
//!
//! The leader appends a batch ([`super::produce`]) and, in the same step, issues one durable write
//! and one [`PeerBody::Append`] per follower. A follower appends the batch and acknowledges it once
//! it is durable. When a quorum has the batch, the high watermark advances and the producer gets
//! its response.
//!
//! Every step that may affect a replica ends with [`Replica::STAGES`].

use alloc::vec::Vec;

use super::follower::FollowerState;
use super::protocol::validation::{LeaderMessage, MalformedMessage};
use super::protocol::{PeerBody, PeerMessage, ReplicaReport};
use super::repair::{apply_repair, serve_copy_request, serve_repair_request};
use super::{PartitionEvent, Replica, Role};
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId};
use crate::log::LogPhase;
use crate::metadata::Leadership;
use crate::mutations::{Rule, holds};
use crate::time::Monotonic;

/// Replica timers are rounded up to a multiple of this many milliseconds. This batches the messages
/// to each peer core and their responses, and bounds the wakeup rate of a core with thousands of
/// replicas.
const TIMER_GRANULARITY_MS: u64 = 10;

impl Replica {
    /// Together, these perform all work that the replica can currently do. The caller delivers the
    /// events of each stage before it runs the next. For example, the caches make space for queued
    /// appends before the last stage reserves it.
    pub(crate) const STAGES: [fn(&mut Self, &mut Context); 3] =
        [Self::reconcile_role, Self::advance, Self::transmit];

    /// Validates and queues an append or a reset from the leader of `epoch`.
    fn on_leader_message(
        &mut self,
        from: LogId,
        epoch: LeaderEpoch,
        validate: impl FnOnce() -> Result<LeaderMessage, MalformedMessage>,
        cx: &mut Context,
    ) {
        let phase = self.store.log.phase();
        if !matches!(phase, LogPhase::Ready | LogPhase::Truncating) {
            return;
        }
        let partition = self.store.metadata(cx.env);
        // A disk may have lost a promise across a restart while a deposed leader is still sending, so the epoch in the
        // metadata counts as promised too.
        let promised = if holds(Rule::RecordedPromise) {
            self.store.log.promised().max(partition.leader_epoch)
        } else {
            self.store.log.promised()
        };
        if epoch < promised && holds(Rule::KeptPromise) {
            return self.store.send(from, PeerBody::StaleEpoch { promised }, cx);
        }
        let is_wrong_leader = matches!(partition.leadership, Leadership::Held { log_id, .. }
            if partition.leader_epoch == epoch && log_id != from);
        let validated = if is_wrong_leader || self.role.leader_of(epoch).is_some() {
            Err(MalformedMessage("the sender does not lead the epoch"))
        } else {
            validate()
        };
        let message = match validated {
            Ok(message) => message,
            Err(error) => return self.reporter.reject(&self.store, from, error.0, cx),
        };
        let is_new = self
            .role
            .follower()
            .is_none_or(|follower| follower.epoch() < epoch);
        // A new leader's first message can arrive before the metadata record that announces it.
        if is_new || self.election_epoch.is_some() || !self.store.log.is_initialized() {
            self.step_down(cx);
            self.follow_epoch(epoch, cx.disk(self.store.partition));
        }
        let follower = self.role.follower_mut().expect("not a follower");
        if !follower.receive(message, &cx.env.link_contacts) {
            cx.counters.appends_dropped += 1;
        }
    }

    /// Applies the queued appends and acknowledges the durable ones.
    fn advance_follower(&mut self, cx: &mut Context) {
        let has_consumers = self.has_consumers(cx.now);
        let follower = self.role.follower_mut().expect("not a follower");
        let high_watermark = self.store.high_watermark();
        follower.apply(&mut self.store, &mut self.reporter, cx);
        let needed = follower.queued_bytes().saturating_sub(self.reserved_bytes);
        // An acknowledgment during an election could let the old leader commit records that the next one lacks.
        if self.election_epoch.is_none() {
            follower.acknowledge(&self.store, has_consumers, cx);
        }
        if !holds(Rule::OwnBatch) {
            self.on_high_watermark(cx);
        } else if self.store.high_watermark() > high_watermark {
            // Consumers in this zone may have fetches parked on this follower.
            self.store.notify(PartitionEvent::HighWatermark, cx);
        }
        if needed > 0 {
            self.store.notify(PartitionEvent::MemoryNeeded(needed), cx);
        }
    }

    /// Adjusts the memory reservation to the queued appends. If it cannot grow, their batches are
    /// dropped and the leader resends them.
    fn reserve_queued_appends(&mut self, cx: &mut Context) {
        let needed = self.role.follower().map_or(0, FollowerState::queued_bytes);
        let budget = &mut cx.memory.budget;
        let reserved = core::mem::replace(&mut self.reserved_bytes, needed);
        if needed <= reserved {
            budget.release(reserved - needed);
        } else if budget.reserve(needed - reserved).is_err() {
            budget.release(reserved);
            self.reserved_bytes = 0;
            let follower = self.role.follower_mut().expect("not a follower");
            follower.drop_queued_batches();
            cx.counters.appends_dropped += 1;
        }
    }

    /// A leader commits the records that a quorum has acknowledged, and completes their publishes.
    fn advance(&mut self, cx: &mut Context) {
        let leader = match &mut self.role {
            Role::Unreplicated => return,
            Role::Follower(_) => return self.advance_follower(cx),
            Role::Leader(leader) => leader,
        };
        leader.poll_handover(&self.store, cx.env);
        let was_current = leader.is_entry_committed();
        let awaits_min_insync = self.publishes.has_committed_waiting(&self.store);
        let has_advanced = leader.advance_high_watermark(&mut self.store, cx.now);
        // The response to a gap must precede that to the batch which closes it.
        self.final_rejections.report_confirmed(leader, cx);
        if has_advanced {
            self.on_high_watermark(cx);
            if !was_current {
                cx.deferred.on_started(self.store.partition);
                self.store.notify(PartitionEvent::LeaderReady, cx);
            }
        }
        // An acknowledgment from beyond the quorum can satisfy `min.insync.replicas` without moving the high watermark.
        if awaits_min_insync {
            self.complete_committed(cx);
            self.publishes
                .enforce_min_insync(&self.store, &self.role, cx);
        }
    }

    /// Sends the messages that are due to peers and to the controller.
    fn transmit(&mut self, cx: &mut Context) {
        self.review_agreement(cx);
        match self.role {
            Role::Unreplicated => return,
            Role::Leader(_) if self.is_deferred() => return,
            Role::Leader(_) => self.advance_deletions(cx),
            Role::Follower(_) => {}
        }
        if let Some(leader) = self.role.leader_mut() {
            leader.hold_back_followers(&self.store, cx.env);
        }
        // The last message before the silence must be able to confirm the log start.
        let may_quiesce = self.publishes.is_empty()
            && cx.now >= self.store.start_confirmable_at()
            && self.may_quiesce(cx.env);
        if let Some(leader) = self.role.leader_mut()
            && leader.replicate(&mut self.store, &mut self.peer_reads, may_quiesce, cx)
        {
            self.record_agreement(cx);
        }
        self.reserve_queued_appends(cx);
        self.reporter.propose_log_initialized(&self.store, cx);
        self.advance_segment_repair(cx);
        self.request_repair(cx);
        self.report_to_controller(cx);
        self.arm_timer(cx);
    }

    /// Handles a message from another replica. Inapplicable messages are dropped; the sender
    /// retries if necessary.
    pub(crate) fn on_peer(&mut self, message: PeerMessage, cx: &mut Context) {
        let PeerMessage { from, to, body, .. } = message;
        // The message may be for an earlier log of this broker that was lost or discarded, which is another replica.
        let is_recipient = to == self.store.log.log_id() || !holds(Rule::AcknowledgementOfLogId);
        if !is_recipient || self.is_unreplicated() {
            return;
        }
        match body {
            PeerBody::Append(append) => {
                let epoch = append.epoch;
                self.on_leader_message(from, epoch, || LeaderMessage::append(from, append), cx);
            }
            PeerBody::Reset(reset) => {
                self.on_leader_message(from, reset.epoch, || LeaderMessage::reset(from, reset), cx);
            }
            PeerBody::Acknowledge(ack) => {
                let from = self.acknowledging_log(from, cx.env);
                if let Some(leader) = self.role.leader_mut() {
                    leader.on_ack(&self.store, from, &ack, cx.now);
                }
            }
            PeerBody::RepairRequest { offset } => {
                serve_repair_request(&mut self.store, &mut self.peer_reads, from, offset, cx)
            }
            PeerBody::RepairResponse { batch } => apply_repair(&mut self.store, batch, cx),
            PeerBody::CopyRequest { offset } => {
                serve_copy_request(&mut self.store, &mut self.peer_reads, from, offset, cx)
            }
            PeerBody::CopyResponse {
                clean_offset,
                batches,
            } => self.on_copy(clean_offset, batches, cx),
            PeerBody::Quiesce(request) => self.on_quiesce(from, request, cx),
            PeerBody::Quiesced(response) => self.on_quiesced(from, response, cx),
            // The core handles it.
            PeerBody::Link(_) => return,
            PeerBody::Compaction(progress) => self.on_compaction_progress(from, progress),
            PeerBody::Diverge(response) => {
                if let Some(leader) = self.role.leader_of(response.epoch) {
                    leader.on_diverge(&self.store, from, &response, cx.now);
                }
            }
            // A follower has learned of an election that this broker's metadata may not show yet.
            PeerBody::StaleEpoch { promised } => {
                if self.store.epoch < promised && holds(Rule::FencedLeader) {
                    self.step_down(cx);
                }
            }
        }
        cx.scheduler.mark_dirty(self.store.partition);
    }

    /// The log to credit with an acknowledgment. This is the sender unless a test disables the
    /// rule.
    fn acknowledging_log(&self, from: LogId, env: &Environment) -> LogId {
        if holds(Rule::AcknowledgementOfLogId) {
            return from;
        }
        let partition = self.store.metadata(env);
        let broker = partition.replica_of(from).map(|replica| replica.broker);
        let mut voters = partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.elected);
        let voter = voters.find(|voter| Some(voter.broker) == broker);
        voter.map_or(from, |voter| voter.log_id)
    }

    /// Starts handing the leadership of `epoch` to the replica `to`.
    pub(super) fn start_handover(&mut self, epoch: LeaderEpoch, to: LogId, cx: &mut Context) {
        self.start_if_deferred(cx);
        if let Some(leader) = self.role.leader_of(epoch) {
            leader.request_handover(to, cx.now);
        }
        cx.scheduler.mark_dirty(self.store.partition);
    }

    /// Whether the replica has paused publishes to hand over `epoch`, or knows of a later epoch.
    pub fn is_leaving_epoch(&self, epoch: LeaderEpoch, now: Monotonic) -> bool {
        let leader = self.role.leader();
        self.store.epoch > epoch || leader.is_some_and(|leader| leader.is_handing_over(now))
    }

    /// Arms the replica's timer for its next heartbeat, retry or deadline.
    fn arm_timer(&mut self, cx: &mut Context) {
        let settings = &cx.env.settings.replication;
        let reported_at = self.reporter.oldest_sent_at(&self.store);
        let sent = reported_at.into_iter().chain(self.repair.requested_at());
        let retries = sent.map(|sent_at| sent_at.plus_ms(settings.report_retry_ms));
        let leader = self.role.leader();
        let due =
            leader.and_then(|leader| leader.next_deadline(&self.store, &self.reporter, settings));
        let due = match retries.chain(due).min() {
            None => return,
            Some(due) if due > cx.now => due,
            // Work that is already due must be blocked, so retry it later.
            Some(_) => cx.now.plus_ms(settings.heartbeat_ms),
        };
        let due = due.next_multiple_of_ms(TIMER_GRANULARITY_MS);
        if self.wake_at.is_none_or(|scheduled| due < scheduled) {
            self.cancel_timer(cx);
            self.wake_at = Some(due);
            cx.scheduler.arm_timer(self.store.partition, due);
        }
    }

    pub(super) fn cancel_timer(&mut self, cx: &mut Context) {
        if let Some(scheduled) = self.wake_at.take() {
            cx.scheduler.cancel_timer(self.store.partition, scheduled);
        }
    }

    fn report_to_controller(&mut self, cx: &mut Context) {
        let epoch = self.store.metadata(cx.env).leader_epoch;
        let has_led = self.leadership_epochs.has_led(epoch);
        let mut reports = match self.role.leader() {
            Some(leader) => leader.current_reports(&self.store, !self.publishes.is_empty(), cx.env),
            None if !self.store.is_assigned_leader(cx.env) => Vec::new(),
            // The broker's session is still alive, so without a report the controller would keep this replica as the
            // leader.
            None if self.store.has_failed() => Vec::from([ReplicaReport::Stuck { epoch }]),
            None if has_led || self.has_missed_promise(cx.env) => {
                Vec::from([ReplicaReport::Resigned { epoch }])
            }
            None => Vec::new(),
        };
        reports.extend(self.poll_promise(cx).map(ReplicaReport::Promised));
        self.reporter.submit(&self.store, reports, cx);
    }
}

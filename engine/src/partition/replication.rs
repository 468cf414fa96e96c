//! Handles replication messages and drives a replica.
//!
//! The leader appends a batch ([`super::produce`]) and, in the same step, issues one durable write
//! and one [`PeerBody::Append`] per follower. A follower appends the batch and acknowledges it once
//! it is durable. When a quorum has the batch, the high watermark advances and the producer gets
//! its response.
//!
//! Every step that may affect a replica ends with [`Replica::STAGES`].

use super::protocol::mutations::{Rule, holds};
use super::protocol::validation::LeaderMessage;
use super::protocol::{ControlRequest, PeerBody, PeerMessage};
use super::{Replica, Role};
use crate::context::{Context, Environment};
use crate::effect::Effect;
use crate::ids::LogId;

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

    fn advance(&mut self, cx: &mut Context) {
        match self.role {
            Role::Unreplicated => {}
            Role::Leader(_) => self.advance_leader(cx),
            Role::Follower(_) => self.advance_follower(cx),
        }
    }

    /// Sends the messages that are due to peers and to the controller.
    fn transmit(&mut self, cx: &mut Context) {
        match self.role {
            Role::Unreplicated => return,
            Role::Leader(_) => {
                self.advance_deletions(cx);
                self.send_to_followers(cx);
            }
            Role::Follower(_) => {}
        }
        self.reserve_queued_appends(cx);
        self.propose_log_initialized(cx);
        self.request_repair_batch(cx);
        self.report_to_controller(cx);
        self.arm_timer(cx);
    }

    /// Handles a message from another replica. Inapplicable messages are dropped; the sender
    /// retries if necessary.
    pub(crate) fn on_peer(&mut self, message: PeerMessage, cx: &mut Context) {
        let PeerMessage { from, to, body, .. } = message;
        let is_recipient = to == self.log.log_id() || !holds(Rule::AcknowledgementOfLogId);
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
                self.on_acknowledge(self.acknowledging_log(from, cx.env), &ack, cx.now);
            }
            PeerBody::RepairRequest { offset } => self.serve_repair_request(from, offset, cx),
            PeerBody::RepairResponse { batch } => self.apply_repair(batch, cx),
            PeerBody::Diverge(response) => self.on_diverge(from, &response, cx.now),
            PeerBody::StaleEpoch { promised } => {
                if self.epoch < promised && holds(Rule::FencedLeader) {
                    self.step_down(cx);
                }
            }
        }
        cx.scheduler.mark_dirty(self.partition);
    }

    /// The log to credit with an acknowledgment. This is the sender unless a test disables the
    /// rule.
    fn acknowledging_log(&self, from: LogId, env: &Environment) -> LogId {
        if holds(Rule::AcknowledgementOfLogId) {
            return from;
        }
        let voter_on_same_broker = || {
            let partition = self.metadata(env);
            let broker = partition.replica_of(from)?.broker;
            let mut replicas = partition.replicas.iter();
            replicas.find(|other| other.broker == broker && other.votes.elected)
        };
        voter_on_same_broker().map_or(from, |voter| voter.log_id)
    }

    /// Handles a request from the controller.
    pub(crate) fn on_control(&mut self, request: ControlRequest, cx: &mut Context) {
        let ControlRequest::Handover { epoch, to } = request;
        self.start_handover(epoch, to, cx.now, &cx.env.settings.replication);
        cx.scheduler.mark_dirty(self.partition);
    }

    /// Sends a message to another replica of the partition, if that replica is in the metadata.
    pub(super) fn send(&self, to: LogId, body: PeerBody, cx: &mut Context) {
        if let Some(recipient) = self.metadata(cx.env).replica_of(to) {
            cx.emit(Effect::Send {
                broker: recipient.broker,
                core: recipient.core,
                message: PeerMessage {
                    partition: self.partition,
                    from: self.log.log_id(),
                    to,
                    body,
                },
            });
        }
    }

    /// Arms the replica's timer for its next heartbeat, retry or deadline.
    fn arm_timer(&mut self, cx: &mut Context) {
        let settings = &cx.env.settings.replication;
        let due = match self.next_deadline(settings) {
            None => return,
            Some(due) if due > cx.now => due,
            // Work that is already due must be blocked, so retry it later.
            Some(_) => cx.now.plus_ms(settings.heartbeat_ms),
        };
        let due = due.next_multiple_of_ms(TIMER_GRANULARITY_MS);
        if self.wake_at.is_none_or(|scheduled| due < scheduled) {
            self.cancel_timer(cx);
            self.wake_at = Some(due);
            cx.scheduler.arm_timer(self.partition, due);
        }
    }

    pub(super) fn cancel_timer(&mut self, cx: &mut Context) {
        if let Some(scheduled) = self.wake_at.take() {
            cx.scheduler.cancel_timer(self.partition, scheduled);
        }
    }
}

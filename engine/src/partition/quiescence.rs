//! Lets the replicas of an idle partition stop their heartbeats, and rely on those of their cores ([`super::protocol::link`]).
//!
//! Invariants:
//! 1. A replica that has agreed to quiesce in its core's current generation still has the role and the epoch of that agreement,
//!    is not fenced, and its log has not failed.
//! 2. A follower agrees only if its log, its high watermark and its log start are those of the leader, and durable.

use super::protocol::link::LinkPeer;
use super::protocol::{CoreAddress, LinkMessage, PeerBody, PeerMessage, Quiesce};
use super::store::Store;
use super::{Replica, Role};
use crate::context::{Context, Environment, PartitionEffect};
use crate::ids::{LeaderEpoch, LogId};
use crate::invariants::invariant;
use crate::log::LogPhase;
use crate::mutations::{Rule, holds};
use crate::time::Monotonic;

/// A replica's agreement to let the heartbeats of its core speak for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreement {
    /// The generation of the replica's core.
    generation: u64,
    epoch: LeaderEpoch,
    is_leader: bool,
}

impl Store {
    /// The core of another replica of the partition.
    pub(super) fn address_of(&self, log_id: LogId, env: &Environment) -> Option<CoreAddress> {
        let replica = self.metadata(env).replica_of(log_id)?;
        Some(CoreAddress {
            broker: replica.broker,
            core: replica.core,
        })
    }
}

impl Replica {
    /// Whether the replica acts in its newest epoch, with a working log.
    fn is_active(&self) -> bool {
        let log = &self.store.log;
        let epoch = self.store.epoch;
        let has_role = match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => follower.epoch() == epoch,
            Role::Unreplicated => false,
        };
        has_role
            && self.election_epoch.is_none()
            && log.promised() == epoch
            && matches!(log.phase(), LogPhase::Ready | LogPhase::Stopping)
    }

    /// Whether the replica may make a new agreement.
    pub(super) fn may_quiesce(&self, env: &Environment) -> bool {
        self.is_active() && !self.is_role_stale && !env.is_stopping
    }

    pub(super) fn record_agreement(&mut self, cx: &Context) {
        self.compaction.on_agreement();
        self.agreement = Some(Agreement {
            generation: cx.links.generation(),
            epoch: self.store.epoch,
            is_leader: self.role.leader().is_some(),
        });
    }

    fn keeps(&self, agreement: Agreement) -> bool {
        self.is_active()
            && (agreement.epoch, agreement.is_leader)
                == (self.store.epoch, self.role.leader().is_some())
    }

    /// Establishes invariant 1 after a change of the replica.
    pub(super) fn review_agreement(&mut self, cx: &mut Context) {
        if self
            .agreement
            .is_some_and(|agreement| !self.keeps(agreement))
        {
            self.end_agreement(cx);
        }
    }

    pub(super) fn end_agreement(&mut self, cx: &mut Context) {
        if let Some(follower) = self.role.follower_mut() {
            follower.wake(&cx.env.link_contacts);
        }
        if let Some(agreement) = self.agreement.take()
            && holds(Rule::AgreementEndsWithRole)
        {
            cx.links.end_generation(agreement.generation);
        }
    }

    /// Handles the leader's request. There is no response unless the follower agrees, and the leader then sends a heartbeat.
    pub(super) fn on_quiesce(&mut self, from: LogId, request: Quiesce, cx: &mut Context) {
        self.review_agreement(cx);
        let may_agree = self.may_quiesce(cx.env)
            && request.epoch == self.store.epoch
            && self.store.metadata(cx.env).leader_epoch <= request.epoch;
        let (Some(address), Some(follower)) = (
            self.store.address_of(from, cx.env),
            self.role.follower_mut(),
        ) else {
            return;
        };
        let leader = LinkPeer {
            address,
            generation: request.generation,
        };
        if may_agree && follower.quiesce(&self.store, from, leader, &request, cx.now) {
            self.record_agreement(cx);
            let response = Quiesce {
                generation: cx.links.generation(),
                ..request
            };
            self.store.send(from, PeerBody::Quiesced(response), cx);
        }
    }

    pub(super) fn on_quiesced(&mut self, from: LogId, response: Quiesce, cx: &mut Context) {
        let leader = self.role.leader_of(response.epoch);
        if let Some(follower) = leader.and_then(|leader| leader.follower_mut(from)) {
            follower.on_quiesced(&response, cx.now);
        }
    }

    /// The followers for which this leader relies on the heartbeats of a link, each with the generation of its core.
    pub fn quiesced_followers(&self) -> impl Iterator<Item = (LogId, LinkPeer)> {
        let followers = self.role.followers().iter();
        followers.filter_map(|follower| Some((follower.log_id, follower.quiesced_peer()?)))
    }

    /// Whether the replica exchanges no heartbeats with any other.
    pub(super) fn is_quiesced(&self) -> bool {
        match self.role.follower() {
            Some(follower) => follower.is_quiesced(),
            None => self.quiesced_followers().count() == self.role.followers().len(),
        }
    }

    /// Whether a follower is quiesced, although the link no longer speaks for both replicas.
    pub(super) fn has_ended_agreement(&self, cx: &Context) -> bool {
        let mut followers = self.role.followers().iter();
        followers.any(|follower| follower.has_ended_agreement(cx.links, &cx.env.link_contacts))
    }

    pub(super) fn check_agreement(&self) {
        invariant!(
            1,
            self.agreement.is_none_or(|agreement| self.keeps(agreement)),
            "partition {} has {:?} in epoch {}",
            self.partition(),
            self.agreement,
            self.store.epoch
        );
    }
}

/// Sends the heartbeats of the core, if they are due.
pub(crate) fn send_link_heartbeats(cx: &mut Context) {
    let env = cx.env;
    let now = cx.now;
    let due = cx
        .links
        .take_due(&env.link_contacts, &env.settings.replication, now);
    for address in alloc::vec::Vec::from_iter(due) {
        send_link_message(address, now, None, cx);
    }
}

/// Responds if `message` is a heartbeat. The environment has already recorded it.
pub(crate) fn on_link_message(message: &LinkMessage, cx: &mut Context) {
    if message.responds_to.is_none() && !cx.env.is_stopping && cx.env.is_peer(message.from) {
        send_link_message(message.from, message.sent_at, Some(message.generation), cx);
    }
}

fn send_link_message(
    to: CoreAddress,
    sent_at: Monotonic,
    responds_to: Option<u64>,
    cx: &mut Context,
) {
    let message = LinkMessage {
        from: CoreAddress {
            broker: cx.env.settings.broker,
            core: cx.env.settings.core,
        },
        generation: cx.links.generation(),
        sent_at,
        responds_to,
    };
    cx.emit(PartitionEffect::Send {
        broker: to.broker,
        core: to.core,
        message: PeerMessage::of_link(message),
    });
}

//! Simulated group members. They join, sync, commit offsets, sleep past their session timeouts,
//! leave and rejoin, while their coordinator restarts or moves between brokers.
//!
//! The invariants are listed in [`crate::group_ledger`]. A failover preserves only acknowledged
//! commits and generations with delivered assignments, so join responses, session expiry and the
//! replacement of static members are checked only on a standalone broker.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_engine::group::{MemberHeartbeat, TopicAssignment};
use corelog_engine::ids::{Generation, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, GroupAction, GroupRequest, GroupResponse, Join, JoinOutcome, LeavingMember,
    MemberFence, OffsetFetch, OffsetToCommit, Request, RequestId, Response, Sync, Synced,
};
use corelog_engine::tenant::Principal;
use corelog_wire::consumer_protocol::{
    assigned_partitions, decode_assignment, encode_assignment, encode_subscription,
};

use super::combined::SOURCE_TOPIC;
use super::requests::{Outcome, PendingRequest, RequestKind};
use super::world::World;
use crate::features::Feature;
use crate::group_ledger::{GroupProtocol, RejectReason};
use crate::rng::Rng;
use crate::violation::{CheckResult, ensure};

/// A group whose members have no instance IDs.
pub(super) const DYNAMIC_GROUP: &str = "billing";
/// The group whose members have instance IDs (KIP-345), which survive client restarts.
pub(super) const STATIC_GROUP: &str = "static";
/// The group of simple consumers, which commit without joining.
pub(super) const SIMPLE_GROUP: &str = "simple";
/// A consumer group (KIP-848). Every third member joins like an HTTP member.
pub(super) const INCREMENTAL_GROUP: &str = "search";
/// A group whose members restart with either protocol, so that it migrates in both directions.
pub(super) const MIGRATING_GROUP: &str = "reports";
/// The session timeout in [`INCREMENTAL_GROUP`] and [`MIGRATING_GROUP`].
pub(super) const INCREMENTAL_SESSION_MS: u32 = 2_000;

/// Whether the coordinator may assign the group's partitions. They are then checked by owner, and not by generation.
fn has_member_epochs(group: &str) -> bool {
    matches!(group, INCREMENTAL_GROUP | MIGRATING_GROUP)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    /// Must join or rejoin.
    Unjoined,
    /// Has joined and must sync.
    Joined,
    /// Has received its assignment.
    Stable,
}

/// A group member or simple consumer.
#[derive(Debug)]
pub(super) struct Member {
    pub group: &'static str,
    number: u64,
    /// Whether it uses the protocol of KIP-848.
    uses_member_heartbeats: bool,
    requires_member_id: bool,
    /// Whether it rejoins after any error, instead of keeping its generation across a failover.
    rejoins_eagerly: bool,
    session_ms: u32,
    rebalance_ms: u32,
    join_count: u64,
    state: MemberState,
    fence: MemberFence,
    /// A previously valid generation and member ID.
    stale_fence: Option<MemberFence>,
    /// The members to assign partitions to. Empty unless this member is the leader.
    member_ids: Vec<String>,
    /// The assignment from ConsumerGroupHeartbeat.
    owned: BTreeSet<PartitionId>,
    /// The pending join or sync. Other requests are pipelined.
    in_flight: Option<RequestId>,
    /// The last time at which the coordinator may have renewed the session.
    last_contact_us: u64,
    sleeps_until_us: u64,
    /// Time of the last successful offset fetch in the stable state.
    pub served_at_us: u64,
}

/// The expectations for a group request, captured when it reaches a broker.
#[derive(Clone, Debug)]
pub enum PendingGroupRequest {
    /// A commit for a partition, numbered in order of arrival, and the reason why it must fail.
    Commit(PartitionId, u64, RejectReason),
    /// An offset fetch, with the newest commit per partition that clients had observed.
    OffsetFetch(BTreeMap<PartitionId, u64>),
    /// A sync of this member.
    Sync(MemberFence),
    /// A ConsumerGroupHeartbeat with this member ID.
    MemberHeartbeat(String),
    /// A join or sync whose client has disconnected.
    Abandoned,
    /// A join, heartbeat or leave request, or a request in transit.
    Other,
}

impl Member {
    pub(super) fn new(number: u64, group: &'static str, rng: &mut Rng) -> Self {
        Self {
            group,
            number,
            uses_member_heartbeats: group == INCREMENTAL_GROUP && number % 3 != 1,
            requires_member_id: rng.one_in(2),
            rejoins_eagerly: rng.one_in(2),
            session_ms: match group {
                INCREMENTAL_GROUP | MIGRATING_GROUP => INCREMENTAL_SESSION_MS,
                _ => rng.pick(&[500, 2_000, 10_000]),
            },
            rebalance_ms: rng.pick(&[1_000, 3_000]),
            join_count: 0,
            state: match group {
                SIMPLE_GROUP => MemberState::Stable,
                _ => MemberState::Unjoined,
            },
            fence: MemberFence {
                generation: Generation::ZERO,
                member_id: String::new(),
                instance_id: (group == STATIC_GROUP).then(|| format!("static-{number}")),
            },
            stale_fence: None,
            member_ids: Vec::new(),
            owned: BTreeSet::new(),
            in_flight: None,
            last_contact_us: 0,
            sleeps_until_us: 0,
            served_at_us: 0,
        }
    }

    /// The current identity and an earlier one, if it has them.
    pub(super) fn fences(&self) -> impl Iterator<Item = &MemberFence> {
        let current = (self.state == MemberState::Stable).then_some(&self.fence);
        let all = current.into_iter().chain(&self.stale_fence);
        all.filter(|fence| !fence.member_id.is_empty())
    }

    fn member_heartbeat(&mut self, principal: Principal) -> GroupAction {
        if self.fence.member_id.is_empty() {
            self.join_count += 1;
            self.fence.member_id = format!("member-{}-{}", self.number, self.join_count);
        }
        let mut member_epoch = self.fence.generation.0.cast_signed();
        if self.state == MemberState::Unjoined {
            member_epoch = MemberHeartbeat::JOIN;
            self.owned.clear();
        }
        GroupAction::MemberHeartbeat(Box::new(MemberHeartbeat {
            group_type: GroupType::Consumer,
            member_id: self.fence.member_id.clone(),
            member_epoch,
            rebalance_timeout_ms: Some(self.rebalance_ms),
            pattern: Some(".*".into()),
            owned: Some(self.owned.clone()),
            principal: Some(principal),
            ..MemberHeartbeat::default()
        }))
    }

    fn join(&mut self, topics: &[&str]) -> GroupAction {
        self.join_count += 1;
        let subscription = encode_subscription(topics.iter().copied()).unwrap_or_default();
        let action = match self.group {
            INCREMENTAL_GROUP => GroupAction::JoinIncrementally,
            _ => GroupAction::Join,
        };
        action(Join {
            member_id: self.fence.member_id.clone(),
            new_member_id: format!("member-{}-{}", self.number, self.join_count),
            instance_id: self.fence.instance_id.clone(),
            member_id_required: self.requires_member_id,
            session_timeout_ms: self.session_ms,
            rebalance_timeout_ms: self.rebalance_ms,
            protocol_type: String::from("consumer"),
            protocols: vec![(String::from("range"), subscription)],
            client_id: String::from("simulated"),
            client_host: String::from("nowhere"),
        })
    }

    /// A leader gives `assignment` to every member. A group with overlapping assignments cannot migrate, so the leader
    /// of [`MIGRATING_GROUP`] keeps it for itself.
    fn sync(&self, assignment: &Bytes) -> GroupAction {
        let assignment = |id: &String| {
            if self.group == MIGRATING_GROUP && *id != self.fence.member_id {
                (
                    id.clone(),
                    encode_assignment(&BTreeMap::new(), None).unwrap_or_default(),
                )
            } else {
                (id.clone(), assignment.clone())
            }
        };
        GroupAction::Sync(Sync {
            fence: self.fence.clone(),
            protocol_type: None,
            protocol: None,
            assignments: self.member_ids.iter().map(assignment).collect(),
        })
    }

    /// Discards the member ID and returns the identity that the member had.
    fn reset(&mut self) -> LeavingMember {
        self.state = MemberState::Unjoined;
        self.stale_fence = Some(self.fence.clone());
        LeavingMember {
            member_id: std::mem::take(&mut self.fence.member_id),
            instance_id: self.fence.instance_id.clone(),
        }
    }

    fn on_error(&mut self, rejection: Rejection) {
        match rejection {
            _ if self.group == SIMPLE_GROUP => return,
            Rejection::UnknownMember | Rejection::FencedInstanceId => self.fence.member_id.clear(),
            Rejection::IllegalGeneration(_)
            | Rejection::RebalanceInProgress
            | Rejection::FencedMemberEpoch => {}
            _ if self.rejoins_eagerly => {}
            _ => return,
        }
        self.state = MemberState::Unjoined;
    }
}

pub(super) fn partitions_of(topics: &[TopicAssignment]) -> impl Iterator<Item = PartitionId> {
    topics.iter().flat_map(|assignment| {
        assignment.partitions.iter().map(|index| PartitionId {
            topic: assignment.topic,
            partition: PartitionIndex(*index),
        })
    })
}

/// Builds a commit. Its offset is set to the commit's number on arrival at the coordinator.
fn commit(fence: Option<MemberFence>, partition: PartitionId) -> GroupAction {
    let offset = OffsetToCommit {
        partition,
        offset: Offset::ZERO.into(),
        leader_epoch: None,
        metadata: String::new(),
    };
    GroupAction::Commit(Commit {
        fence,
        offsets: vec![offset],
        is_reset: false,
    })
}

impl World {
    /// Runs one action of a group member.
    pub(super) fn run_member(&mut self, client: usize) -> CheckResult {
        let mut partitions = self.tenant_partitions();
        if let Some(member) = self.clients.member(client) {
            let group = member.group;
            partitions.retain(|id| !self.is_transaction_input(group, *id));
        }
        let sources = self.source_partitions();
        let principal = self.principal();
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        match member.in_flight {
            Some(id) if !self.in_liveness_phase && self.rng.one_in(20) => {
                // The client disconnects and abandons its request.
                member.in_flight = None;
                member.state = MemberState::Unjoined;
                if let Some(pending) = self.requests.get_mut(&id) {
                    pending.kind = RequestKind::Group(PendingGroupRequest::Abandoned);
                }
                return self.complete_early(id);
            }
            None if member.sleeps_until_us <= self.now_us => {}
            _ => return Ok(()),
        }
        let is_read_only = self.in_liveness_phase || partitions.is_empty();
        let choice = self.rng.below(if is_read_only { 9 } else { 20 });
        let action = match (member.state, choice) {
            (MemberState::Unjoined, _) | (_, 3..9) if member.uses_member_heartbeats => {
                member.member_heartbeat(principal)
            }
            (MemberState::Unjoined, _) => {
                let topics = self
                    .consensus
                    .image
                    .topics()
                    .filter(|topic| !topic.internal);
                member.join(&topics.map(|topic| topic.name.as_str()).collect::<Vec<_>>())
            }
            (MemberState::Joined, _)
                if self.plan.features.has(Feature::Growth) || member.group == MIGRATING_GROUP =>
            {
                let indexes = sources.iter().map(|id| id.partition.0).collect();
                let all = [(SOURCE_TOPIC.to_string(), indexes)].into();
                member.sync(&encode_assignment(&all, None).unwrap_or_default())
            }
            (MemberState::Joined, _) => member.sync(&Bytes::from_static(b"some")),
            (_, 0..3) => GroupAction::FetchOffsets(OffsetFetch {
                fence: None,
                partitions: None,
                requires_stable: false,
            }),
            (_, 3..9) if member.group == SIMPLE_GROUP => return Ok(()),
            _ if member.group == SIMPLE_GROUP => commit(None, self.rng.pick(&partitions)),
            (_, 3..9) => GroupAction::Heartbeat(member.fence.clone()),
            (_, 9) => {
                member.sleeps_until_us = self.now_us + self.rng.below(5_000_000);
                if member.group == STATIC_GROUP {
                    // A client restart loses the member ID.
                    member.reset();
                }
                return Ok(());
            }
            (_, 10 | 13) if member.group == MIGRATING_GROUP => {
                member.uses_member_heartbeats = self.rng.one_in(2);
                GroupAction::Leave(vec![member.reset()])
            }
            (_, 10) => GroupAction::Leave(vec![member.reset()]),
            (_, 11 | 12) if member.stale_fence.is_some() => {
                commit(member.stale_fence.clone(), self.rng.pick(&partitions))
            }
            _ => commit(Some(member.fence.clone()), self.rng.pick(&partitions)),
        };
        let group = member.group;
        let must_wait = matches!(
            action,
            GroupAction::Join(_)
                | GroupAction::JoinIncrementally(_)
                | GroupAction::Sync(_)
                | GroupAction::MemberHeartbeat(_)
        );
        let id = self.send_group_request(client, group, action);
        if must_wait && let Some(member) = self.clients.member(client) {
            member.in_flight = id;
        }
        Ok(())
    }

    fn send_group_request(
        &mut self,
        client: usize,
        group: &str,
        action: GroupAction,
    ) -> Option<RequestId> {
        let coordinator = self.consensus.image.group_coordinator(group)?;
        let route = self.route(coordinator)?;
        let kind = RequestKind::Group(PendingGroupRequest::Other);
        let pending = PendingRequest::new(client, route, coordinator, 4_000, kind);
        let request = GroupRequest {
            tenant: Some(self.plan.tenant_id()),
            coordinator,
            group: group.to_string(),
            action,
        };
        Some(self.send_request(pending, Request::Group(request)))
    }

    /// Captures the expectations for a group request when it reaches a broker, which need not be
    /// the coordinator.
    pub(super) fn on_group_request(
        &mut self,
        pending: &PendingRequest,
        request: &mut GroupRequest,
    ) -> RequestKind {
        let expected = match &mut request.action {
            GroupAction::FetchOffsets(_) => {
                let floors = self.groups.floors(&request.group);
                return RequestKind::Group(PendingGroupRequest::OffsetFetch(floors));
            }
            GroupAction::Commit(commit) => {
                let number = self
                    .groups
                    .next_commit_number(&request.group, commit.offsets[0].partition);
                let reason = self.required_rejection(pending, commit.fence.as_ref());
                let offset = &mut commit.offsets[0];
                offset.offset = Offset(number).into();
                offset.metadata = number.to_string();
                PendingGroupRequest::Commit(offset.partition, number, reason)
            }
            GroupAction::Sync(sync) => PendingGroupRequest::Sync(sync.fence.clone()),
            GroupAction::MemberHeartbeat(heartbeat) => {
                PendingGroupRequest::MemberHeartbeat(heartbeat.member_id.clone())
            }
            _ => PendingGroupRequest::Other,
        };
        if let Some(member) = self.clients.member(pending.client) {
            member.last_contact_us = self.now_us;
        }
        RequestKind::Group(expected)
    }

    /// Returns the reason why a commit arriving now must be rejected.
    fn required_rejection(
        &mut self,
        pending: &PendingRequest,
        fence: Option<&MemberFence>,
    ) -> RejectReason {
        let ready_us = self.broker(pending.broker).running_cores()[pending.core].ready_at_us;
        let (Some(fence), Some(member)) = (fence, self.clients.member(pending.client)) else {
            return RejectReason::NotRequired;
        };
        let is_own = member.fence.member_id == fence.member_id;
        // After a restart or a failure of the log, every member gets a full session timeout once the log is loaded.
        let session_us = u64::from(member.session_ms) * 1_000;
        let expiry_us = ready_us.map(|ready_us| ready_us.max(member.last_contact_us) + session_us);
        if self.groups.generation(member.group) > fence.generation.0
            || self
                .groups
                .has_lost_partition(member.group, &fence.member_id, fence.generation.0)
        {
            RejectReason::StaleGeneration
        } else if !self.plan.is_standalone() || member.group == MIGRATING_GROUP {
            // Like a failover, a migration can renew the sessions.
            RejectReason::NotRequired
        } else if is_own && expiry_us.is_some_and(|expiry_us| self.now_us > expiry_us) {
            RejectReason::SessionExpired
        } else if !is_own && member.group == STATIC_GROUP && member.state != MemberState::Unjoined {
            RejectReason::Replaced
        } else {
            RejectReason::NotRequired
        }
    }

    /// Checks a group response against the responses of this and all earlier coordinators.
    pub(super) fn check_group_response(
        &mut self,
        pending: &PendingRequest,
        expected: &PendingGroupRequest,
        result: Result<&GroupResponse, Rejection>,
    ) -> CheckResult {
        use PendingGroupRequest::{Abandoned, Commit, OffsetFetch, Other, Sync};
        let Some(member) = self.clients.member(pending.client) else {
            return Ok(());
        };
        if !matches!(expected, OffsetFetch(_)) {
            member.last_contact_us = self.now_us;
        }
        let group = member.group;
        let is_intact = self.ledger.is_intact(pending.partition) && !self.plan.expires_groups;
        let details = || format!("{group}: {result:?}");
        let must_serve = is_intact && !self.may_be_unavailable(pending.partition);
        for id in result
            .map(|response| self.assignment_in(response))
            .unwrap_or_default()
        {
            self.check_assigned(group, id)?;
        }
        if let Ok(response) = result {
            self.record_migration(group, response);
        }
        match (expected, result) {
            (Abandoned, _) => Ok(()),
            (_, Err(rejection)) => self.check_group_error(group, expected, rejection, must_serve),
            (&Commit(partition, number, reason), Ok(GroupResponse::Commit(parts))) => {
                ensure(
                    parts.len() == 1 && parts[0].0 == partition,
                    "a commit response has a result for each partition",
                    details,
                )?;
                match parts[0].1 {
                    Ok(()) if !is_intact => Ok(()),
                    Ok(()) => {
                        self.reach_on(partition, Feature::ConsumerGroups);
                        self.groups.record_commit(group, partition, number, reason)
                    }
                    Err(rejection) => {
                        self.check_group_error(group, expected, rejection, must_serve)
                    }
                }
            }
            (OffsetFetch(floors), Ok(GroupResponse::FetchOffsets(offsets))) => {
                // A deposed coordinator may serve stale offsets until its lease expires.
                if !is_intact || self.is_recently_deposed(pending) {
                    return Ok(());
                }
                let mut all = offsets.iter();
                ensure(
                    all.all(|stored| stored.metadata == stored.offset.0.to_string()),
                    "an offset is stored with its metadata",
                    details,
                )?;
                let seen = offsets
                    .iter()
                    .map(|stored| (stored.partition, stored.offset.0.cast_unsigned()));
                let is_deleted = |partition| self.consensus.image.partition(partition).is_none();
                self.groups
                    .check_offsets(group, floors, &seen.collect(), is_deleted)
            }
            (
                PendingGroupRequest::MemberHeartbeat(id),
                Ok(GroupResponse::MemberHeartbeat(status)),
            ) => {
                let epoch = status.member_epoch.cast_unsigned();
                if is_intact {
                    partitions_of(status.assignment.as_deref().unwrap_or_default()).try_for_each(
                        |partition| self.groups.record_owner(group, partition, id, epoch),
                    )
                } else {
                    Ok(())
                }
            }
            (Sync(fence), Ok(GroupResponse::Sync(Synced { assignment, .. })))
                if has_member_epochs(group) =>
            {
                let assignment = decode_assignment(assignment);
                ensure(assignment.is_ok(), "an assignment is well-formed", details)?;
                // The name may refer to a deleted topic, unless the group already knew the current one.
                for (topic, index) in assignment.iter().flat_map(assigned_partitions) {
                    if let Some(id) = self.partition_named(topic, index.cast_unsigned())
                        && is_intact
                        && self
                            .groups
                            .is_assigned_by(group, id.topic, fence.generation.0)
                    {
                        self.groups.record_owner(
                            group,
                            id,
                            &fence.member_id,
                            fence.generation.0,
                        )?;
                    }
                }
                Ok(())
            }
            (Sync(fence), Ok(GroupResponse::Sync(_))) => {
                self.groups.record_assignment(group, fence.generation.0);
                Ok(())
            }
            (Other, Ok(GroupResponse::Join(JoinOutcome::Joined(joined))))
                if is_intact && self.plan.is_standalone() && !has_member_epochs(group) =>
            {
                self.groups.record_join(
                    group,
                    joined.generation.0,
                    &joined.leader,
                    group == STATIC_GROUP,
                )
            }
            (
                Other,
                Ok(GroupResponse::Join(_) | GroupResponse::Heartbeat(()) | GroupResponse::Leave(_)),
            ) => Ok(()),
            _ => ensure(false, "the response type matches the request type", details),
        }
    }

    /// Records the protocol that a response reveals. Only a classic group has a leader.
    fn record_migration(&mut self, group: &str, response: &GroupResponse) {
        let (protocol, situation) = match response {
            GroupResponse::MemberHeartbeat(_) => {
                (GroupProtocol::Consumer, "migration to a consumer group")
            }
            GroupResponse::Join(JoinOutcome::Joined(joined)) if !joined.members.is_empty() => {
                (GroupProtocol::Classic, "migration to a classic group")
            }
            _ => return,
        };
        let previous = self.groups.replace_protocol(group, protocol);
        self.trace.cover_if(
            previous.is_some_and(|previous| previous != protocol),
            situation,
        );
    }

    /// The partitions that a response assigns.
    fn assignment_in(&self, response: &GroupResponse) -> Vec<PartitionId> {
        match response {
            GroupResponse::MemberHeartbeat(status) => {
                partitions_of(status.assignment.as_deref().unwrap_or_default()).collect()
            }
            GroupResponse::Sync(Synced { assignment, .. }) => {
                let assignment = decode_assignment(assignment).unwrap_or_default();
                assigned_partitions(&assignment)
                    .filter_map(|(topic, index)| self.partition_named(topic, index.cast_unsigned()))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn check_group_error(
        &mut self,
        group: &str,
        expected: &PendingGroupRequest,
        rejection: Rejection,
        must_serve: bool,
    ) -> CheckResult {
        let details = || format!("{group}: {rejection:?}");
        let is_definitive = match rejection {
            Rejection::RebalanceInProgress
            | Rejection::IllegalGeneration(_)
            | Rejection::UnknownMember => true,
            Rejection::FencedMemberEpoch | Rejection::StaleMemberEpoch => has_member_epochs(group),
            Rejection::FencedInstanceId => group == STATIC_GROUP,
            Rejection::UnknownTopicOrPartition => {
                matches!(expected, PendingGroupRequest::Commit(..))
            }
            _ => false,
        };
        match *expected {
            PendingGroupRequest::Commit(partition, number, _) if is_definitive => {
                self.groups.record_rejection(group, partition, number)
            }
            PendingGroupRequest::OffsetFetch(_) => ensure(
                !must_serve,
                "a coordinator with an intact partition serves its groups",
                details,
            )?,
            _ => {}
        }
        let is_transient = matches!(
            rejection,
            Rejection::CoordinatorLoading
                | Rejection::CoordinatorUnavailable
                | Rejection::NotCoordinator
                | Rejection::Overloaded
        );
        ensure(
            is_definitive || is_transient,
            "a group request succeeds or fails with a retriable error",
            details,
        )
    }

    /// Updates a member with the outcome of its request.
    pub(super) fn on_group_response(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        outcome: Outcome,
    ) {
        let Some(member) = self.clients.member(pending.client) else {
            return;
        };
        let is_awaited = member.in_flight.take_if(|request| *request == id).is_some();
        if !is_awaited && member.state != MemberState::Stable {
            return;
        }
        let response = match outcome {
            Outcome::Completed(Ok(Response::Group(response))) => response,
            Outcome::Completed(Err(rejection)) => return member.on_error(rejection),
            _ => return member.on_error(Rejection::RequestTimedOut),
        };
        match response {
            GroupResponse::Join(JoinOutcome::Joined(joined)) if is_awaited => {
                if member.fence.generation != Generation::ZERO && !member.fence.member_id.is_empty()
                {
                    member.stale_fence = Some(member.fence.clone());
                }
                let is_leader = joined.leader == joined.member_id;
                let members = if is_leader {
                    joined.members
                } else {
                    Vec::new()
                };
                member.member_ids = members.into_iter().map(|peer| peer.member_id).collect();
                member.fence.member_id = joined.member_id;
                member.fence.generation = joined.generation;
                member.state = MemberState::Joined;
            }
            GroupResponse::MemberHeartbeat(status)
                if is_awaited && !member.fence.member_id.is_empty() =>
            {
                let epoch = Generation(status.member_epoch.cast_unsigned());
                if epoch != member.fence.generation {
                    member.stale_fence = Some(member.fence.clone());
                }
                member.fence.generation = epoch;
                member.owned = partitions_of(&status.assignment.unwrap_or_default()).collect();
                member.state = MemberState::Stable;
            }
            GroupResponse::Join(JoinOutcome::MemberIdRequired(id)) if is_awaited => {
                member.fence.member_id = id
            }
            GroupResponse::Sync(_) => member.state = MemberState::Stable,
            GroupResponse::FetchOffsets(_) => member.served_at_us = self.now_us,
            _ => {}
        }
    }
}

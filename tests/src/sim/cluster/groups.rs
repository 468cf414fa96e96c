//! Members of a consumer group whose coordinator moves between brokers. They join, sync and commit
//! offsets. Some sleep past their session timeout and then commit, which must be rejected.
//!
//! The single-broker simulator covers the group protocol itself. This module checks that
//! generations with delivered assignments, and acknowledged commits, survive coordinator failover.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_engine::ids::{Generation, Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, GroupAction, GroupRequest, GroupResponse, Join, MemberFence, OffsetFetch,
    OffsetToCommit, Request, RequestId, RequestResult, Response, Sync,
};

use super::requests::{Outcome, PendingRequest, RequestKind};
use super::world::World;
use crate::sim::group_ledger::RejectReason;
use crate::sim::violation::{CheckResult, Violation, ensure};

/// The ID of the only group.
const GROUP: &str = "billing";

/// Session timeout, in milliseconds.
const SESSION_TIMEOUT_MS: u32 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    /// Must join or rejoin.
    Unjoined,
    /// Has joined and must sync.
    Joined,
    /// Has received its assignment.
    Stable,
}

/// A member of the group.
#[derive(Debug)]
pub(super) struct Member {
    number: u64,
    join_count: u64,
    state: MemberState,
    fence: MemberFence,
    is_leader: bool,
    member_ids: Vec<String>,
    in_flight: Option<RequestId>,
    sleeps_until_us: u64,
    /// Time of the last successful response in the stable state.
    pub served_at_us: u64,
}

/// An offset commit in flight.
#[derive(Clone, Copy, Debug)]
pub struct PendingCommit {
    /// The partition whose offset is committed.
    pub partition: PartitionId,
    /// Sequence number, in order of arrival at a coordinator.
    pub number: u64,
    /// The reason why the commit must be rejected, if any.
    pub reject_reason: RejectReason,
}

impl Member {
    pub(super) fn new(number: u64) -> Self {
        Self {
            number,
            join_count: 0,
            state: MemberState::Unjoined,
            fence: MemberFence {
                generation: Generation::ZERO,
                member_id: String::new(),
                instance_id: None,
            },
            is_leader: false,
            member_ids: Vec::new(),
            in_flight: None,
            sleeps_until_us: 0,
            served_at_us: 0,
        }
    }

    fn join(&mut self) -> GroupAction {
        self.join_count += 1;
        GroupAction::Join(Join {
            member_id: self.fence.member_id.clone(),
            new_member_id: format!("member-{}-{}", self.number, self.join_count),
            instance_id: None,
            member_id_required: false,
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: 1_000,
            protocol_type: String::from("consumer"),
            protocols: vec![(String::from("range"), Bytes::from_static(b"all"))],
            client_id: String::from("simulated"),
            client_host: String::from("nowhere"),
        })
    }

    fn sync(&mut self) -> GroupAction {
        let member_ids = std::mem::take(&mut self.member_ids);
        let assignment = |id: String| (id, Bytes::from_static(b"some"));
        let assignments = member_ids
            .into_iter()
            .filter(|_| self.is_leader)
            .map(assignment);
        GroupAction::Sync(Sync {
            fence: self.fence.clone(),
            protocol_type: None,
            protocol: None,
            assignments: assignments.collect(),
        })
    }
}

impl World {
    /// Runs one action of a group member.
    pub(super) fn run_member(&mut self, client: usize) {
        let now_us = self.now_us;
        let choice = self.rng.below(12);
        let sleep_us = self.rng.below(5_000_000);
        let partitions = self
            .consensus
            .image
            .topics()
            .filter(|topic| !topic.internal);
        let partitions = partitions.flat_map(|topic| topic.iter().map(|(id, _)| id));
        let partition = partitions.min();
        let in_liveness_phase = self.in_liveness_phase;
        let Some(member) = self.clients.member(client) else {
            return;
        };
        if member.in_flight.is_some() || member.sleeps_until_us > now_us {
            return;
        }
        let action = match (member.state, choice, partition) {
            (MemberState::Unjoined, ..) => member.join(),
            (MemberState::Joined, ..) => member.sync(),
            (MemberState::Stable, 0..6, Some(partition)) if !in_liveness_phase => {
                // The offset is set to the commit's sequence number on arrival at the coordinator.
                GroupAction::Commit(Commit {
                    fence: Some(member.fence.clone()),
                    offsets: vec![OffsetToCommit {
                        partition,
                        offset: Offset::ZERO,
                        leader_epoch: None,
                        metadata: String::new(),
                    }],
                })
            }
            (MemberState::Stable, 6, _) if !in_liveness_phase => {
                member.sleeps_until_us = now_us + sleep_us;
                return;
            }
            (MemberState::Stable, 7 | 8, _) => GroupAction::FetchOffsets(OffsetFetch {
                fence: None,
                partitions: None,
            }),
            (MemberState::Stable, ..) => GroupAction::Heartbeat(member.fence.clone()),
        };
        let id = self.send_group_request(client, action);
        if let Some(member) = self.clients.member(client) {
            member.in_flight = id;
        }
    }

    fn send_group_request(&mut self, client: usize, action: GroupAction) -> Option<RequestId> {
        let coordinator = self.consensus.image.group_coordinator(GROUP)?;
        let route = self.route(coordinator)?;
        let pending = PendingRequest {
            client,
            broker: route.broker,
            core: route.core,
            partition: coordinator,
            epoch: None,
            timeout_ms: 4_000,
            kind: RequestKind::Group(None, BTreeMap::new()),
        };
        let request = GroupRequest {
            coordinator,
            group: GROUP.to_string(),
            action,
        };
        Some(self.send_request(pending, Request::Group(request)))
    }

    /// Captures the expectations for a group request when it reaches a broker, which need not be
    /// the coordinator.
    pub(super) fn on_group_request(&mut self, request: &mut GroupRequest) -> RequestKind {
        let floors = self.groups.floors(GROUP);
        let GroupAction::Commit(commit) = &mut request.action else {
            return RequestKind::Group(None, floors);
        };
        let newest = self.groups.generation(GROUP);
        let generation = commit.fence.as_ref().map(|fence| fence.generation.0);
        let is_stale = generation.is_some_and(|generation| generation < newest);
        let number = self.groups.next_commit_number();
        let mut pending_commit = None;
        for offset in &mut commit.offsets {
            offset.offset = Offset(number);
            offset.metadata = number.to_string();
            pending_commit = Some(PendingCommit {
                partition: offset.partition,
                number,
                reject_reason: match is_stale {
                    true => RejectReason::StaleGeneration,
                    false => RejectReason::NotRequired,
                },
            });
        }
        RequestKind::Group(pending_commit, floors)
    }

    /// Checks a group response against the responses of this and all earlier coordinators.
    pub(super) fn check_group_response(
        &mut self,
        pending: &PendingRequest,
        pending_commit: Option<PendingCommit>,
        floors: &BTreeMap<PartitionId, u64>,
        result: &RequestResult,
    ) -> CheckResult {
        match result {
            Ok(Response::Group(GroupResponse::Committed(parts))) => {
                let outcome = parts.first().map(|(_, outcome)| *outcome);
                match (outcome, pending_commit) {
                    (Some(Ok(())), Some(commit)) => self.groups.record_commit(
                        GROUP,
                        commit.partition,
                        commit.number,
                        commit.reject_reason,
                    ),
                    _ => Ok(()),
                }
            }
            // A deposed coordinator may serve stale offsets until its lease expires.
            Ok(Response::Group(GroupResponse::Offsets(_))) if self.is_recently_deposed(pending) => {
                Ok(())
            }
            Ok(Response::Group(GroupResponse::Offsets(offsets))) => {
                let seen = offsets
                    .iter()
                    .map(|offset| (offset.partition, offset.offset.get()));
                let image = &self.consensus.image;
                let is_deleted = |partition| image.partition(partition).is_none();
                self.groups
                    .check_offsets(GROUP, floors, &seen.collect(), is_deleted)
            }
            Ok(Response::Group(_)) => Ok(()),
            Ok(response) => Err(Violation::new(
                "the response type matches the request type",
                format!("{response:?}"),
            )),
            Err(rejection) => {
                let is_expected = matches!(
                    rejection,
                    Rejection::RebalanceInProgress
                        | Rejection::IllegalGeneration(_)
                        | Rejection::UnknownMember
                        | Rejection::CoordinatorLoading
                        | Rejection::CoordinatorUnavailable
                        | Rejection::NotCoordinator
                        | Rejection::Overloaded
                );
                ensure(
                    is_expected,
                    "a group request succeeds or fails with a retriable error",
                    || format!("{rejection:?}"),
                )
            }
        }
    }

    /// Updates a member with the outcome of its request.
    pub(super) fn on_group_response(
        &mut self,
        id: RequestId,
        pending: &PendingRequest,
        outcome: Outcome,
    ) {
        let now_us = self.now_us;
        let Some(member) = self.clients.member(pending.client) else {
            return;
        };
        if member.in_flight != Some(id) {
            return;
        }
        member.in_flight = None;
        if member.state == MemberState::Stable && matches!(outcome, Outcome::Completed(Ok(_))) {
            member.served_at_us = now_us;
        }
        let Outcome::Completed(response) = outcome else {
            return;
        };
        match response {
            Ok(Response::Group(GroupResponse::Joined(joined))) => {
                member.is_leader = joined.leader == joined.member_id;
                member.fence.member_id = joined.member_id;
                member.fence.generation = joined.generation;
                let member_ids = joined.members.into_iter();
                member.member_ids = member_ids.map(|peer| peer.member_id).collect();
                member.state = MemberState::Joined;
            }
            Ok(Response::Group(GroupResponse::Synced { .. })) => {
                member.state = MemberState::Stable;
                let generation = member.fence.generation.0;
                self.groups.record_assignment(GROUP, generation);
            }
            Err(Rejection::UnknownMember) => {
                member.fence.member_id = String::new();
                member.state = MemberState::Unjoined;
            }
            Err(Rejection::IllegalGeneration(_) | Rejection::RebalanceInProgress) => {
                member.state = MemberState::Unjoined;
            }
            _ => {}
        }
    }
}

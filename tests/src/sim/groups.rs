//! Simulated group members. They join, sync, commit offsets, sleep past their session timeouts and
//! rejoin. Standalone consumers commit without joining.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_engine::effect::Event;
use corelog_engine::ids::{Generation, Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    Commit, GroupAction, GroupRequest, GroupResponse, Join, LeavingMember, MemberFence,
    OffsetFetch, OffsetToCommit, Request, RequestResult, Response, Sync,
};

use super::clients::{mismatched_response, unexpected_rejection};
use super::group_ledger::RejectReason;
use super::pending::PendingRequest;
use super::rng::Rng;
use super::violation::{CheckResult, Violation};
use super::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    /// Must join or rejoin.
    Unjoined,
    /// Awaits a join or sync response.
    Waiting,
    /// Has joined and must sync.
    Joined,
    /// Has received its assignment.
    Stable,
}

/// A group member or standalone consumer.
#[derive(Debug)]
pub(super) struct Member {
    group: &'static str,
    /// Commits offsets without joining.
    is_standalone: bool,
    requires_member_id: bool,
    /// The group instance ID (KIP-345), which survives client restarts.
    static_id: Option<String>,
    session_ms: u32,
    state: MemberState,
    member_id: String,
    generation: u32,
    is_leader: bool,
    member_ids: Vec<String>,
    /// A previously valid generation and member ID.
    stale_fence: Option<MemberFence>,
    /// Time of the last request or response, in microseconds.
    last_contact_us: u64,
    sleeps_until_us: u64,
    join_count: u64,
    number: u64,
}

/// Names of all groups.
const GROUPS: [&str; 3] = ["billing", "search", "fixed"];
/// The group whose members have static ids.
const STATIC_GROUP: &str = "fixed";

impl Member {
    pub(super) fn new(number: u64, rng: &mut Rng) -> Self {
        let is_standalone = rng.one_in(4);
        let group = match is_standalone {
            true => "alone",
            false => rng.pick(&GROUPS),
        };
        Self {
            group,
            is_standalone,
            requires_member_id: rng.one_in(2),
            static_id: (group == STATIC_GROUP).then(|| format!("static-{number}")),
            session_ms: rng.pick(&[500, 2_000, 10_000]),
            state: MemberState::Unjoined,
            member_id: String::new(),
            generation: 0,
            is_leader: false,
            member_ids: Vec::new(),
            stale_fence: None,
            last_contact_us: 0,
            sleeps_until_us: 0,
            join_count: 0,
            number,
        }
    }

    pub(super) fn rejoin(&mut self) {
        self.state = MemberState::Unjoined;
    }

    pub(super) fn group(&self) -> &'static str {
        self.group
    }

    /// Whether the member has its assignment or is standalone.
    pub(super) fn is_stable(&self) -> bool {
        self.is_standalone || self.state == MemberState::Stable
    }

    fn fence(&self) -> MemberFence {
        MemberFence {
            generation: Generation(self.generation),
            member_id: self.member_id.clone(),
            instance_id: self.static_id.clone(),
        }
    }
}

impl World {
    pub(super) fn run_member(&mut self, client: usize) -> CheckResult {
        let now_us = self.now_us;
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        if member.sleeps_until_us > now_us {
            return Ok(());
        }
        if member.state == MemberState::Waiting {
            return self.maybe_disconnect(client);
        }
        if member.is_standalone {
            return match self.in_liveness_phase {
                true => Ok(()),
                false if self.rng.one_in(3) => self.fetch_offsets(client, "alone"),
                false => self.commit_offset(client, None),
            };
        }
        match member.state {
            MemberState::Unjoined => self.join(client),
            MemberState::Joined => self.sync(client),
            MemberState::Stable => self.run_stable_member(client),
            MemberState::Waiting => Ok(()),
        }
    }

    /// Occasionally disconnects a waiting member, which abandons its request.
    fn maybe_disconnect(&mut self, client: usize) -> CheckResult {
        if self.in_liveness_phase || !self.rng.one_in(20) {
            return Ok(());
        }
        let is_own_request = |pending: &PendingRequest| matches!(pending, PendingRequest::Membership { client: sender } if *sender == client);
        let waiting = self
            .requests
            .iter()
            .find(|(_, pending)| is_own_request(pending));
        let Some(id) = waiting.map(|(id, _)| *id) else {
            return Ok(());
        };
        self.requests.insert(id, PendingRequest::Abandoned);
        if let Some(member) = self.clients.member(client) {
            member.rejoin();
        }
        self.record_trace(&[20, id.0], || format!("client abandons request {}", id.0));
        self.step(Event::CompleteEarly(id))
    }

    fn join(&mut self, client: usize) -> CheckResult {
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        member.join_count += 1;
        member.state = MemberState::Waiting;
        let join = Join {
            member_id: member.member_id.clone(),
            new_member_id: format!("member-{}-{}", member.number, member.join_count),
            instance_id: member.static_id.clone(),
            member_id_required: member.requires_member_id,
            session_timeout_ms: member.session_ms,
            rebalance_timeout_ms: 3_000,
            protocol_type: String::from("consumer"),
            protocols: vec![(String::from("range"), Bytes::from_static(b"all"))],
            client_id: String::from("simulated"),
            client_host: String::from("nowhere"),
        };
        self.send_group_request(
            client,
            GroupAction::Join(join),
            PendingRequest::Membership { client },
        )
    }

    fn sync(&mut self, client: usize) -> CheckResult {
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        member.state = MemberState::Waiting;
        let member_ids = std::mem::take(&mut member.member_ids);
        let assignment = |id: String| (id, Bytes::from_static(b"some"));
        let sync = Sync {
            fence: member.fence(),
            protocol_type: None,
            protocol: None,
            assignments: match member.is_leader {
                true => member_ids.into_iter().map(assignment).collect(),
                false => Vec::new(),
            },
        };
        self.send_group_request(
            client,
            GroupAction::Sync(sync),
            PendingRequest::Membership { client },
        )
    }

    fn run_stable_member(&mut self, client: usize) -> CheckResult {
        let now_us = self.now_us;
        let choice = self.rng.below(20);
        let sleep_us = self.rng.below(4_000_000);
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        let group = member.group;
        let fence = member.fence();
        match choice {
            0..7 => self.send_group_request(
                client,
                GroupAction::Heartbeat(fence),
                PendingRequest::Membership { client },
            ),
            7..14 if !self.in_liveness_phase => self.commit_offset(client, Some(fence)),
            14 | 15 => self.fetch_offsets(client, group),
            16 if !self.in_liveness_phase => {
                member.sleeps_until_us = now_us + sleep_us;
                if member.static_id.is_some() {
                    // Simulate a client restart, which loses the member ID.
                    member.stale_fence = Some(fence);
                    member.member_id = String::new();
                    member.rejoin();
                }
                Ok(())
            }
            17 if !self.in_liveness_phase => {
                let leaving = LeavingMember {
                    member_id: std::mem::take(&mut member.member_id),
                    instance_id: member.static_id.clone(),
                };
                member.state = MemberState::Unjoined;
                member.stale_fence = Some(fence);
                let action = GroupAction::Leave(vec![leaving]);
                self.send_group_request(client, action, PendingRequest::Membership { client })
            }
            18 | 19 if !self.in_liveness_phase => match member.stale_fence.clone() {
                Some(old) => self.commit_offset(client, Some(old)),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn commit_offset(&mut self, client: usize, fence: Option<MemberFence>) -> CheckResult {
        let topics = self.control.image.topics().filter(|topic| !topic.internal);
        let all: Vec<PartitionId> = topics
            .flat_map(|topic| topic.iter().map(|(id, _)| id))
            .collect();
        if all.is_empty() {
            return Ok(());
        }
        let partition = self.rng.pick(&all);
        let number = self.groups.next_commit_number();
        let reject_reason = self.required_rejection(client, fence.as_ref());
        let commit = Commit {
            fence,
            offsets: vec![OffsetToCommit {
                partition,
                offset: Offset(number),
                leader_epoch: None,
                metadata: number.to_string(),
            }],
        };
        let pending = PendingRequest::Commit {
            client,
            partition,
            number,
            reject_reason,
        };
        self.send_group_request(client, GroupAction::Commit(commit), pending)
    }

    /// Returns the reason why a commit arriving now must be rejected.
    fn required_rejection(&mut self, client: usize, fence: Option<&MemberFence>) -> RejectReason {
        let Some(fence) = fence else {
            return RejectReason::NotRequired;
        };
        let now_us = self.now_us;
        let ready_us = self
            .incarnation
            .as_ref()
            .and_then(|incarnation| incarnation.ready_at);
        let Some(member) = self.clients.member(client) else {
            return RejectReason::NotRequired;
        };
        let session_us = u64::from(member.session_ms) * 1_000;
        let is_own = member.member_id == fence.member_id;
        let last_contact_us = member.last_contact_us;
        let group = member.group;
        let is_replaced = member.static_id.is_some()
            && !is_own
            && !member.member_id.is_empty()
            && matches!(member.state, MemberState::Joined | MemberState::Stable);
        // After a broker restart, every member gets a full session timeout once the log is loaded.
        let has_expired =
            |ready_us: u64| now_us > ready_us + session_us && now_us > last_contact_us + session_us;
        if self.groups.generation(group) > fence.generation.0 {
            RejectReason::StaleGeneration
        } else if is_own && ready_us.is_some_and(has_expired) {
            RejectReason::SessionExpired
        } else if is_replaced {
            RejectReason::Replaced
        } else {
            RejectReason::NotRequired
        }
    }

    pub(super) fn fetch_offsets(&mut self, client: usize, group: &str) -> CheckResult {
        let floors = self.groups.floors(group);
        let query = OffsetFetch {
            fence: None,
            partitions: None,
        };
        let action = GroupAction::FetchOffsets(query);
        self.send_group_request(
            client,
            action,
            PendingRequest::OffsetFetch { client, floors },
        )
    }

    fn send_group_request(
        &mut self,
        client: usize,
        action: GroupAction,
        pending: PendingRequest,
    ) -> CheckResult {
        let now_us = self.now_us;
        let identifies_member = !matches!(action, GroupAction::FetchOffsets(_));
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        let group = member.group;
        if identifies_member {
            member.last_contact_us = now_us;
        }
        let Some(coordinator) = self.control.image.group_coordinator(group) else {
            return Ok(());
        };
        let request = GroupRequest {
            coordinator,
            group: group.to_string(),
            action,
        };
        self.send_request(Request::Group(request), pending)
    }

    /// Whether the group's coordinator partition is uncorrupted. If not, discards the group's
    /// history.
    fn is_group_intact(&mut self, group: &str) -> bool {
        let coordinator = self.control.image.group_coordinator(group);
        let is_intact = coordinator.is_some_and(|partition| self.is_intact(partition));
        if !is_intact {
            self.groups.remove(group);
        }
        is_intact
    }

    pub(super) fn on_membership(&mut self, client: usize, response: RequestResult) -> CheckResult {
        let now_us = self.now_us;
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        member.last_contact_us = now_us;
        let group = member.group;
        match response {
            Ok(Response::Group(GroupResponse::Joined(joined))) => {
                member.stale_fence = (member.generation > 0).then(|| member.fence());
                member.member_id = joined.member_id.clone();
                member.generation = joined.generation.0;
                member.is_leader = joined.leader == joined.member_id;
                member.member_ids = joined
                    .members
                    .into_iter()
                    .map(|peer| peer.member_id)
                    .collect();
                member.state = MemberState::Joined;
                if self.is_group_intact(group) {
                    let generation = joined.generation.0;
                    self.groups.record_join(
                        group,
                        generation,
                        &joined.leader,
                        group == STATIC_GROUP,
                    )?;
                }
                Ok(())
            }
            Ok(Response::Group(GroupResponse::MemberIdRequired(id))) => {
                member.member_id = id;
                member.state = MemberState::Unjoined;
                Ok(())
            }
            Ok(Response::Group(GroupResponse::Synced { .. })) => {
                member.state = MemberState::Stable;
                let generation = member.generation;
                if self.is_group_intact(group) {
                    self.groups.record_assignment(group, generation);
                }
                Ok(())
            }
            Ok(Response::Group(GroupResponse::Heartbeat | GroupResponse::Left(_))) => Ok(()),
            Ok(other) => Err(mismatched_response(&other)),
            Err(Rejection::UnknownMember | Rejection::FencedInstanceId) => {
                member.member_id = String::new();
                member.state = MemberState::Unjoined;
                Ok(())
            }
            Err(rejection) => {
                member.state = MemberState::Unjoined;
                self.check_group_rejection(client, rejection)
            }
        }
    }

    fn check_group_rejection(&mut self, client: usize, rejection: Rejection) -> CheckResult {
        match rejection {
            Rejection::RebalanceInProgress
            | Rejection::IllegalGeneration(_)
            | Rejection::UnknownMember
            | Rejection::FencedInstanceId
            | Rejection::CoordinatorLoading
            | Rejection::CoordinatorUnavailable
            | Rejection::NotCoordinator
            | Rejection::Overloaded => Ok(()),
            other => {
                let group = self
                    .clients
                    .member(client)
                    .map_or("", |member| member.group);
                match self.control.image.group_coordinator(group) {
                    Some(partition) => Err(unexpected_rejection(partition, other)),
                    None => Ok(()),
                }
            }
        }
    }

    pub(super) fn on_committed(
        &mut self,
        client: usize,
        partition: PartitionId,
        number: u64,
        reject_reason: RejectReason,
        response: RequestResult,
    ) -> CheckResult {
        let now_us = self.now_us;
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        member.last_contact_us = now_us;
        let group = member.group;
        let is_intact = self.is_group_intact(group);
        let outcome = match response {
            Ok(Response::Group(GroupResponse::Committed(parts))) => match parts.first() {
                Some((response_partition, outcome)) if *response_partition == partition => *outcome,
                _ => {
                    return Err(Violation::new(
                        "a commit response has a result for each partition",
                        group,
                    ));
                }
            },
            Ok(other) => return Err(mismatched_response(&other)),
            Err(rejection) => Err(rejection),
        };
        match outcome {
            Ok(()) if is_intact => {
                self.groups
                    .record_commit(group, partition, number, reject_reason)
            }
            Ok(()) => Ok(()),
            Err(rejection) => {
                let is_definitive = matches!(
                    rejection,
                    Rejection::IllegalGeneration(_)
                        | Rejection::UnknownMember
                        | Rejection::FencedInstanceId
                        | Rejection::RebalanceInProgress
                        | Rejection::UnknownTopicOrPartition
                );
                if is_definitive && is_intact {
                    self.groups.record_rejection(group, partition, number);
                }
                if let Some(member) = self.clients.member(client)
                    && !member.is_standalone
                    && member.state == MemberState::Stable
                    && rejection != Rejection::RebalanceInProgress
                {
                    member.state = MemberState::Unjoined;
                }
                match rejection {
                    Rejection::UnknownTopicOrPartition => Ok(()),
                    other => self.check_group_rejection(client, other),
                }
            }
        }
    }

    pub(super) fn on_offsets(
        &mut self,
        client: usize,
        floors: &BTreeMap<PartitionId, u64>,
        response: RequestResult,
    ) -> CheckResult {
        let Some(member) = self.clients.member(client) else {
            return Ok(());
        };
        let group = member.group;
        let offsets = match response {
            Ok(Response::Group(GroupResponse::Offsets(offsets))) => offsets,
            Ok(other) => return Err(mismatched_response(&other)),
            Err(rejection) => return self.check_group_rejection(client, rejection),
        };
        self.offset_fetch_successes += 1;
        if !self.is_group_intact(group) {
            return Ok(());
        }
        let mut seen = BTreeMap::new();
        for offset in offsets {
            let number = offset.metadata.parse::<u64>().unwrap_or(0);
            if number != offset.offset.get() {
                return Err(Violation::new(
                    "an offset is stored with its metadata",
                    format!("{group}: {offset:?}"),
                ));
            }
            seen.insert(offset.partition, number);
        }
        let image = &self.control.image;
        let is_deleted = |partition| image.partition(partition).is_none();
        self.groups.check_offsets(group, floors, &seen, is_deleted)
    }
}

//! A consumer group member. This module has the classic protocol, and `incremental` adds that of KIP-848.
//!
//! [`GroupMember::next_action`] first returns FindCoordinator, then JoinGroup, which the
//! coordinator delays until all members have joined, then SyncGroup, in which the group leader
//! submits all assignments. [`GroupMember::take_assignment`] returns this member's partitions. The
//! member then sends heartbeats, and rejoins when a response signals a rebalance.
//!
//! Invariants:
//! 1. One request is outstanding at a time. The next follows its response or failure.
//! 2. A commit carries the member id and generation of its assignment, so a stale member cannot
//!    overwrite the offsets of other members.
//! 3. When the coordinator moves, members rediscover it and keep their generation.
//! 4. An unresponsive coordinator is rediscovered after a timeout, even while a request is pending.

mod incremental;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use corelog_wire::consumer_protocol::{
    Assignment, Assignor, Subscriber, decode_assignment, decode_subscription, encode_assignment,
    encode_subscription,
};
use corelog_wire::{
    ConsumerGroupHeartbeatRequest, ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse,
    HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    LeaveGroupRequest, LeaveGroupResponse, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchRequestTopic,
    SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse, WireString,
};

use self::incremental::Reconciliation;
pub use self::settings::{GroupError, GroupProtocol, GroupSettings};
use super::metadata::{BrokerAddress, Metadata};
use super::{Rng, backoff_ms};

/// The Kafka protocol type of consumer groups.
pub(crate) const CONSUMER_PROTOCOL_TYPE: WireString = WireString::from_static("consumer");
const RANGE: WireString = WireString::from_static(Assignor::Range.name());
const GROUP_KEY_TYPE: i8 = 0;
/// Heartbeat intervals without a response after which the coordinator is rediscovered.
const COORDINATOR_TIMEOUT_INTERVALS: u64 = 2;
/// Lower bound of the coordinator timeout, to tolerate a slow coordinator.
const COORDINATOR_TIMEOUT_MS_MIN: u64 = 1_000;
/// Metadata refresh interval while a subscribed topic does not exist.
const MISSING_TOPIC_REFRESH_MS: u64 = 2_000;

/// An action that the transport must perform for a [`GroupMember`].
#[derive(Clone, Debug, PartialEq)]
pub enum GroupAction {
    /// Send to any broker, then call [`GroupMember::on_coordinator`].
    FindCoordinator(FindCoordinatorRequest),
    /// Send to the coordinator, then call [`GroupMember::on_join`]. The response can take up to the
    /// rebalance timeout.
    Join(JoinGroupRequest),
    /// The member needs the partition counts or ids of these topics. Refresh the metadata, then call
    /// [`GroupMember::on_metadata`].
    NeedMetadata(Vec<String>),
    /// Send to the coordinator, then call [`GroupMember::on_sync`].
    Sync(SyncGroupRequest),
    /// Send to the coordinator, then call [`GroupMember::on_heartbeat`].
    Heartbeat(HeartbeatRequest),
    /// Send to the coordinator, then call [`GroupMember::on_consumer_heartbeat`].
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest),
    /// Stop consuming these partitions, then call [`GroupMember::on_revoked`]. If a commit in between
    /// fails, ask for the action again, because the member may have been fenced.
    Revoke {
        /// Partitions whose positions can still be committed. The indexes are in ascending order.
        revoked: Assignment,
        /// Partitions that must not be committed, because the member was fenced or their topic was deleted.
        lost: Assignment,
    },
    /// No action is due before this time, in milliseconds.
    WaitUntil(u64),
}

#[derive(Debug)]
enum State {
    /// JoinGroup is due or in flight.
    Joining,
    /// Joined. Only the group leader has the members' subscriptions.
    Syncing { members: Option<Vec<Subscriber>> },
    /// The member has an assignment in the current generation.
    Stable { heartbeat_at_ms: u64 },
    /// The only state of a member that uses the consumer protocol.
    Incremental(Reconciliation),
}

/// The metadata on which the group leader based its assignment. A change triggers a rebalance.
#[derive(Debug)]
struct MetadataSnapshot {
    /// The partition count of each subscribed topic; zero if the topic does not exist.
    partition_counts: BTreeMap<String, u32>,
    refresh_at_ms: u64,
}

/// The state machine of a consumer group member.
///
/// ```no_run
/// use corelog_client::core::{GroupAction, GroupMember, GroupSettings};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let seed = 0;
/// let mut member = GroupMember::new(GroupSettings::new("billing", &["orders"]), seed);
/// match member.next_action(0)? {
///     GroupAction::FindCoordinator(request) => { /* send, then call `on_coordinator` */ }
///     GroupAction::WaitUntil(at_ms) => { /* read and process records */ }
///     _ => { /* likewise */ }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct GroupMember {
    settings: GroupSettings,
    state: State,
    coordinator: Option<BrokerAddress>,
    /// No request is sent before this time.
    retry_at_ms: u64,
    /// The coordinator is rediscovered if it has not responded by this time. `None` until one has been found.
    coordinator_deadline_ms: Option<u64>,
    member_id: WireString,
    generation: i32,
    protocol: WireString,
    assignment: Option<Assignment>,
    /// Set on the group leader once it has the metadata for this generation.
    snapshot: Option<MetadataSnapshot>,
    /// Failures since the last successful sync, heartbeat or commit.
    attempts: u32,
    rng: Rng,
}

impl GroupMember {
    /// Creates a member that has not joined yet. `seed` drives the backoff jitter and should differ
    /// between members. With [`GroupProtocol::Consumer`] it must be random, because it is also the member id.
    pub fn new(settings: GroupSettings, seed: u64) -> Self {
        let (state, member_id) = match settings.protocol {
            GroupProtocol::Classic => (State::Joining, String::new()),
            GroupProtocol::Consumer => (
                State::Incremental(Reconciliation::default()),
                format!("{seed:016x}"),
            ),
        };
        Self {
            settings,
            state,
            coordinator: None,
            retry_at_ms: 0,
            coordinator_deadline_ms: None,
            member_id: member_id.as_str().into(),
            generation: -1,
            protocol: RANGE,
            assignment: None,
            snapshot: None,
            attempts: 0,
            rng: Rng::new(seed),
        }
    }

    /// The coordinator's address, if it is known.
    pub fn coordinator(&self) -> Option<&BrokerAddress> {
        self.coordinator.as_ref()
    }

    /// The generation id or member epoch, or -1 if the member has none.
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// Whether a rebalance is in progress, in which case the previous assignment may be revoked.
    pub fn is_rebalancing(&self) -> bool {
        match &self.state {
            State::Joining | State::Syncing { .. } => true,
            State::Stable { .. } => false,
            State::Incremental(state) => self.generation < 0 || state.is_revoking(),
        }
    }

    /// Whether this member is in a generation with an assignment.
    pub fn is_stable(&self) -> bool {
        !self.is_rebalancing()
    }

    /// Whether the member is stable and knows of no further change to its assignment.
    pub fn is_settled(&self) -> bool {
        match &self.state {
            State::Incremental(state) => state.is_settled(),
            _ => self.is_stable(),
        }
    }

    fn is_incremental(&self) -> bool {
        matches!(self.state, State::Incremental(_))
    }

    /// Returns the next action to perform.
    ///
    /// # Errors
    /// [`GroupError`] if the subscription or assignment cannot be encoded. This cannot happen with
    /// valid topic names.
    pub fn next_action(&mut self, now_ms: u64) -> Result<GroupAction, GroupError> {
        if let Some(action) = self.discovery_action(now_ms) {
            return Ok(action);
        }
        match &self.state {
            State::Incremental(state) => Ok(self.incremental_action(state, now_ms)),
            State::Joining => self.join_request().map(GroupAction::Join),
            State::Syncing { members: None } => self.sync_request(&[], &[]).map(GroupAction::Sync),
            State::Syncing {
                members: Some(members),
            } => {
                let Some(snapshot) = &self.snapshot else {
                    let topics = subscribed_topics(members).into_iter().cloned().collect();
                    return Ok(GroupAction::NeedMetadata(topics));
                };
                let assignments = Assignor::Range.assign(members, |topic| {
                    let count = snapshot.partition_counts.get(topic).copied();
                    count.filter(|count| *count > 0)
                });
                self.sync_request(members, &assignments)
                    .map(GroupAction::Sync)
            }
            State::Stable { heartbeat_at_ms } if *heartbeat_at_ms > now_ms => {
                let Some(snapshot) = &self.snapshot else {
                    return Ok(GroupAction::WaitUntil(*heartbeat_at_ms));
                };
                if snapshot.refresh_at_ms <= now_ms {
                    let topics = snapshot.partition_counts.keys().cloned().collect();
                    return Ok(GroupAction::NeedMetadata(topics));
                }
                let next_ms = snapshot.refresh_at_ms.min(*heartbeat_at_ms);
                Ok(GroupAction::WaitUntil(next_ms))
            }
            State::Stable { .. } => Ok(GroupAction::Heartbeat(HeartbeatRequest {
                group_id: self.settings.group.as_str().into(),
                generation_id: self.generation,
                member_id: self.member_id.clone(),
                ..HeartbeatRequest::default()
            })),
        }
    }

    /// The time without a response after which the coordinator is rediscovered, in milliseconds.
    pub fn coordinator_timeout_ms(&self) -> u64 {
        let interval_ms = self.settings.heartbeat_interval_ms;
        let timeout_ms = interval_ms.saturating_mul(COORDINATOR_TIMEOUT_INTERVALS);
        timeout_ms.max(COORDINATOR_TIMEOUT_MS_MIN)
    }

    /// Returns the backoff or FindCoordinator request that must precede any request to the
    /// coordinator, or `None` if the coordinator is available.
    pub fn discovery_action(&self, now_ms: u64) -> Option<GroupAction> {
        if self.retry_at_ms > now_ms {
            return Some(GroupAction::WaitUntil(self.retry_at_ms));
        }
        if self.coordinator.is_some()
            && self
                .coordinator_deadline_ms
                .is_some_and(|deadline_ms| now_ms < deadline_ms)
        {
            return None;
        }
        Some(GroupAction::FindCoordinator(FindCoordinatorRequest {
            key: self.settings.group.as_str().into(),
            key_type: GROUP_KEY_TYPE,
            ..FindCoordinatorRequest::default()
        }))
    }

    /// Handles the end of a metadata refresh, even a failed one. If the partition counts have
    /// changed since the assignment, the group leader rejoins to trigger a rebalance.
    pub fn on_metadata(&mut self, metadata: &Metadata, now_ms: u64) {
        if self.is_incremental() {
            return self.resolve_topics(metadata, now_ms);
        }
        let refresh_at_ms = |partition_counts: &BTreeMap<String, u32>| {
            let max_age_ms = self.settings.metadata_max_age_ms;
            // A missing topic may be created at any time, so refresh sooner.
            let is_missing = partition_counts.values().any(|count| *count == 0);
            now_ms.saturating_add(if is_missing {
                max_age_ms.min(MISSING_TOPIC_REFRESH_MS)
            } else {
                max_age_ms
            })
        };
        match (&self.state, &mut self.snapshot) {
            (
                State::Syncing {
                    members: Some(members),
                },
                snapshot,
            ) => {
                let partition_counts =
                    partition_counts(metadata, subscribed_topics(members).into_iter());
                *snapshot = Some(MetadataSnapshot {
                    refresh_at_ms: refresh_at_ms(&partition_counts),
                    partition_counts,
                });
            }
            (State::Stable { .. }, Some(snapshot)) => {
                let current = partition_counts(metadata, snapshot.partition_counts.keys());
                snapshot.refresh_at_ms = refresh_at_ms(&current);
                if current != snapshot.partition_counts {
                    self.state = State::Joining;
                }
            }
            _ => {}
        }
    }

    /// Handles a FindCoordinator response.
    ///
    /// # Errors
    /// [`GroupError::Rejected`] for a non-retriable error code.
    pub fn on_coordinator(
        &mut self,
        response: &FindCoordinatorResponse,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        if !response.error_code.is_none() {
            return self.on_error("FindCoordinator", response.error_code, now_ms);
        }
        self.reset_coordinator_deadline(now_ms);
        if let State::Incremental(state) = &mut self.state {
            state.repeat_report();
        }
        self.coordinator = Some(BrokerAddress {
            host: response.host.to_string(),
            port: u16::try_from(response.port).unwrap_or(0),
            rack: None,
        });
        Ok(())
    }

    /// Handles a JoinGroup response.
    ///
    /// # Errors
    /// [`GroupError::Rejected`] for a non-retriable error code, or [`GroupError::Malformed`] if a
    /// member's subscription cannot be decoded.
    pub fn on_join(&mut self, response: JoinGroupResponse, now_ms: u64) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        match response.error_code {
            ErrorCode::NONE => {}
            // The coordinator assigns the id first, so that a lost response leaves no orphaned
            // member (KIP-394).
            ErrorCode::MEMBER_ID_REQUIRED => {
                self.member_id = response.member_id.detached();
                return Ok(());
            }
            code => return self.on_error("JoinGroup", code, now_ms),
        }
        self.member_id = response.member_id.detached();
        self.generation = response.generation_id;
        self.protocol = response.protocol_name.map_or(RANGE, |name| name.detached());
        let is_leader = response.leader == self.member_id;
        let members = if is_leader {
            let mut members = Vec::new();
            for member in response.members {
                members.push(Subscriber {
                    member_id: member.member_id.to_string(),
                    instance_id: member.group_instance_id.map(|id| id.to_string()),
                    topics: decode_subscription(&member.metadata).map_err(|_| self.malformed())?,
                });
            }
            Some(members)
        } else {
            None
        };
        self.snapshot = None;
        self.state = State::Syncing { members };
        Ok(())
    }

    /// Handles a SyncGroup response.
    ///
    /// # Errors
    /// [`GroupError::Rejected`] for a non-retriable error code, or [`GroupError::Malformed`] if the
    /// assignment cannot be decoded.
    pub fn on_sync(&mut self, response: SyncGroupResponse, now_ms: u64) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        if !response.error_code.is_none() {
            return self.on_error("SyncGroup", response.error_code, now_ms);
        }
        let assignment = decode_assignment(&response.assignment).map_err(|_| self.malformed())?;
        self.assignment = Some(assignment);
        self.attempts = 0;
        self.state = State::Stable {
            heartbeat_at_ms: now_ms.saturating_add(self.settings.heartbeat_interval_ms),
        };
        Ok(())
    }

    /// Handles a Heartbeat response.
    ///
    /// # Errors
    /// [`GroupError::Rejected`] for a non-retriable error code.
    pub fn on_heartbeat(&mut self, code: ErrorCode, now_ms: u64) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        if !code.is_none() {
            return self.on_error("Heartbeat", code, now_ms);
        }
        self.attempts = 0;
        if let State::Stable { heartbeat_at_ms } = &mut self.state {
            *heartbeat_at_ms = now_ms.saturating_add(self.settings.heartbeat_interval_ms);
        }
        Ok(())
    }

    /// Handles an OffsetCommit response.
    ///
    /// # Errors
    /// The error of the first failed partition: [`GroupError::StaleGeneration`] if the member's
    /// generation has ended, otherwise [`GroupError::Rejected`].
    pub fn on_commit(
        &mut self,
        response: &OffsetCommitResponse,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        // The caller knows topics by name, whichever version the request had.
        let mut codes = partitions.map(|partition| match partition.error_code {
            ErrorCode::UNKNOWN_TOPIC_ID => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            code => code,
        });
        let Some(code) = codes.find(|code| !code.is_none()) else {
            self.attempts = 0;
            return Ok(());
        };
        let generation = Some(self.generation).filter(|generation| *generation >= 0);
        match (code, &mut self.snapshot) {
            // The topic was deleted, or is not yet known to the coordinator. The group leader
            // refreshes its metadata.
            (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, Some(snapshot)) => {
                snapshot.refresh_at_ms = now_ms;
            }
            (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None) => {}
            _ => self.on_error("OffsetCommit", code, now_ms)?,
        }
        Err(match code {
            ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::STALE_MEMBER_EPOCH
            | ErrorCode::REBALANCE_IN_PROGRESS => GroupError::StaleGeneration {
                group: self.settings.group.clone(),
                generation,
                code,
            },
            code => self.rejected("OffsetCommit", code),
        })
    }

    /// Handles a LeaveGroup response.
    ///
    /// # Errors
    /// [`GroupError::Rejected`]. It is not an error if the member was already removed.
    pub fn on_leave(
        &mut self,
        response: &LeaveGroupResponse,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        let code = response.error_code;
        if code.is_none() || code == ErrorCode::UNKNOWN_MEMBER_ID {
            return Ok(());
        }
        let request = "LeaveGroup";
        self.on_error(request, code, now_ms)?;
        Err(self.rejected(request, code))
    }

    /// Handles a disconnect or a coordinator change: backs off, then rediscovers the coordinator.
    pub fn on_connection_lost(&mut self, now_ms: u64) {
        self.coordinator = None;
        self.back_off(now_ms);
    }

    /// Takes the assignment of a new generation. Each assignment is returned once.
    ///
    /// With the consumer protocol, it has only the added partitions, and is available after
    /// [`GroupMember::on_metadata`] and [`GroupMember::on_revoked`].
    pub fn take_assignment(&mut self) -> Option<Assignment> {
        self.assignment.take()
    }

    /// Builds the request for the committed offsets of the assigned partitions.
    pub fn offset_fetch_request(&self, assignment: &Assignment) -> OffsetFetchRequest {
        let topics = assignment
            .iter()
            .map(|(topic, partitions)| OffsetFetchRequestTopic {
                name: topic.as_str().into(),
                partition_indexes: partitions.iter().map(|index| index.cast_signed()).collect(),
            });
        OffsetFetchRequest {
            group_id: self.settings.group.as_str().into(),
            topics: Some(topics.collect()),
            ..OffsetFetchRequest::default()
        }
    }

    /// Builds an OffsetCommit request, or returns `None` if `positions` is empty. Each position is
    /// the offset after the last processed record.
    ///
    /// # Errors
    /// [`GroupError::StaleGeneration`] if the positions belong to a generation that has ended. The
    /// coordinator would otherwise attribute them to the next generation.
    pub fn commit_request<'a>(
        &self,
        positions: impl Iterator<Item = (&'a str, i32, i64)>,
    ) -> Result<Option<OffsetCommitRequest>, GroupError> {
        let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
        for (topic, partition_index, committed_offset) in positions {
            let partition = OffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                ..OffsetCommitRequestPartition::default()
            };
            match topics.last_mut() {
                Some(last) if last.name == *topic => last.partitions.push(partition),
                _ => topics.push(OffsetCommitRequestTopic {
                    name: topic.into(),
                    partitions: vec![partition],
                    ..OffsetCommitRequestTopic::default()
                }),
            }
        }
        if topics.is_empty() {
            return Ok(None);
        }
        if self.generation < 0 || matches!(self.state, State::Syncing { .. }) {
            let code = ErrorCode::REBALANCE_IN_PROGRESS;
            return Err(GroupError::StaleGeneration {
                group: self.settings.group.clone(),
                code,
                generation: None,
            });
        }
        Ok(Some(OffsetCommitRequest {
            group_id: self.settings.group.as_str().into(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.member_id.clone(),
            topics,
            ..OffsetCommitRequest::default()
        }))
    }

    /// Builds a LeaveGroup request if a classic member has an id. Leaving lets the group reassign its
    /// partitions immediately.
    pub fn leave_request(&self) -> Option<LeaveGroupRequest> {
        if self.member_id.is_empty() || self.is_incremental() {
            return None;
        }
        Some(LeaveGroupRequest {
            group_id: self.settings.group.as_str().into(),
            member_id: self.member_id.clone(),
            ..LeaveGroupRequest::default()
        })
    }

    fn join_request(&self) -> Result<JoinGroupRequest, GroupError> {
        let metadata = encode_subscription(self.settings.topics.iter().map(String::as_str))
            .map_err(|_| self.rejected("JoinGroup", ErrorCode::INVALID_TOPIC_EXCEPTION))?;
        Ok(JoinGroupRequest {
            group_id: self.settings.group.as_str().into(),
            session_timeout_ms: self.settings.session_timeout_ms,
            rebalance_timeout_ms: self.settings.rebalance_timeout_ms,
            member_id: self.member_id.clone(),
            protocol_type: CONSUMER_PROTOCOL_TYPE,
            protocols: vec![JoinGroupRequestProtocol {
                name: RANGE,
                metadata,
            }],
            ..JoinGroupRequest::default()
        })
    }

    fn sync_request(
        &self,
        members: &[Subscriber],
        assignments: &[Assignment],
    ) -> Result<SyncGroupRequest, GroupError> {
        let mut encoded = Vec::new();
        for (member, assignment) in members.iter().zip(assignments) {
            let assignment = encode_assignment(assignment, None).map_err(|_| self.malformed())?;
            encoded.push(SyncGroupRequestAssignment {
                member_id: member.member_id.as_str().into(),
                assignment,
            });
        }
        Ok(SyncGroupRequest {
            group_id: self.settings.group.as_str().into(),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            protocol_type: Some(CONSUMER_PROTOCOL_TYPE),
            protocol_name: Some(self.protocol.clone()),
            assignments: encoded,
            ..SyncGroupRequest::default()
        })
    }

    fn on_error(
        &mut self,
        request: &'static str,
        code: ErrorCode,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        if self.on_epoch_error(code, now_ms) {
            return Ok(());
        }
        match code {
            // The coordinator is still loading the group, so retry on the same broker.
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => self.back_off(now_ms),
            ErrorCode::UNKNOWN_MEMBER_ID => {
                self.member_id = WireString::default();
                self.generation = -1;
                self.state = State::Joining;
            }
            ErrorCode::ILLEGAL_GENERATION | ErrorCode::REBALANCE_IN_PROGRESS => {
                self.state = State::Joining;
            }
            code if code.is_retriable() => self.on_connection_lost(now_ms),
            code => return Err(self.rejected(request, code)),
        }
        Ok(())
    }

    fn rejected(&self, request: &'static str, code: ErrorCode) -> GroupError {
        GroupError::Rejected {
            group: self.settings.group.clone(),
            request,
            code,
        }
    }

    fn malformed(&self) -> GroupError {
        let group = self.settings.group.clone();
        GroupError::Malformed { group }
    }

    /// Any response, including an error, shows that the coordinator is alive.
    fn reset_coordinator_deadline(&mut self, now_ms: u64) {
        self.coordinator_deadline_ms = Some(now_ms.saturating_add(self.coordinator_timeout_ms()));
    }

    fn back_off(&mut self, now_ms: u64) {
        self.attempts = self.attempts.saturating_add(1);
        let settings = &self.settings;
        let initial_ms = settings.retry_backoff_ms;
        let max_ms = settings.retry_backoff_ms_max;
        let backoff_ms = backoff_ms(initial_ms, max_ms, self.attempts, &mut self.rng);
        self.retry_at_ms = now_ms.saturating_add(backoff_ms);
    }
}

/// The union of the members' subscriptions.
fn subscribed_topics(members: &[Subscriber]) -> BTreeSet<&String> {
    members.iter().flat_map(|member| &member.topics).collect()
}

/// The partition count of each topic; zero if the topic does not exist.
fn partition_counts<'t>(
    metadata: &Metadata,
    topics: impl Iterator<Item = &'t String>,
) -> BTreeMap<String, u32> {
    let count = |topic| metadata.partition_count(topic).map_or(0, u32::from);
    topics.map(|topic| (topic.clone(), count(topic))).collect()
}

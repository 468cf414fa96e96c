//! Membership with the consumer protocol, which rebalances incrementally (KIP-848).
//!
//! Heartbeat responses carry the member's target assignment. The member resolves its topic ids, revokes the
//! partitions that it must give up, takes the added ones, and reports the result in its next heartbeat.
//!
//! Invariants:
//! 1. A partition is reported as owned until the transport has revoked it. Only then can it get another owner.
//! 2. A fenced member owns no partition when it joins again, so old positions are never committed in a new epoch.
//! 3. Partitions are added only after all revocations, because a recreated topic has the name of the old one.

use std::collections::{BTreeMap, BTreeSet};

use corelog_wire::consumer_protocol::Assignment;
use corelog_wire::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ErrorCode, TopicIdPartitions,
    Uuid,
};

use super::{GroupAction, GroupError, GroupMember, State};
use crate::core::Metadata;

const REQUEST: &str = "ConsumerGroupHeartbeat";
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// Keeps a faulty coordinator from causing a busy loop.
const HEARTBEAT_INTERVAL_MS_MIN: u64 = 50;

/// A topic id and a partition index.
type PartitionId = (Uuid, u32);

/// The progress of a member towards its target assignment.
#[derive(Debug, Default)]
pub(super) struct Reconciliation {
    target: BTreeSet<PartitionId>,
    /// The partitions that were passed to the transport, with their topic names.
    owned: BTreeMap<PartitionId, String>,
    /// The subscribed topics as of the last metadata refresh.
    topic_names: BTreeMap<Uuid, String>,
    /// Whether `owned` has partitions outside `target`.
    is_revoking: bool,
    /// Whether the coordinator knows the subscription and `owned`, so that heartbeats can omit them.
    is_reported: bool,
    /// Whether the last heartbeat left the target unchanged.
    is_confirmed: bool,
    heartbeat_at_ms: u64,
    metadata_at_ms: Option<u64>,
}

impl Reconciliation {
    pub fn is_revoking(&self) -> bool {
        self.is_revoking
    }

    pub fn is_settled(&self) -> bool {
        self.is_confirmed && !self.is_revoking && self.metadata_at_ms.is_none()
    }

    /// Makes the next heartbeat complete. The coordinator then repeats a response that was lost.
    pub fn repeat_report(&mut self) {
        self.is_reported = false;
    }

    fn report_now(&mut self) {
        self.repeat_report();
        self.heartbeat_at_ms = 0;
    }

    fn set_target(&mut self, target: BTreeSet<PartitionId>) {
        self.is_revoking = self
            .owned
            .keys()
            .any(|partition| !target.contains(partition));
        self.is_confirmed = false;
        self.target = target;
    }

    fn revocation(&self, is_fenced: bool) -> GroupAction {
        let mut revoked = Assignment::new();
        let mut lost = Assignment::new();
        for (partition @ (topic_id, index), name) in &self.owned {
            if self.target.contains(partition) {
                continue;
            }
            // A commit names its topic, so the position in a deleted topic would apply to its successor.
            let is_lost = is_fenced || !self.topic_names.contains_key(topic_id);
            let partitions = if is_lost { &mut lost } else { &mut revoked };
            partitions.entry(name.clone()).or_default().push(*index);
        }
        GroupAction::Revoke { revoked, lost }
    }

    /// Takes the partitions of the target whose topics are known, and appends them to `added`.
    fn acquire(&mut self, added: &mut Assignment) {
        debug_assert!(!self.is_revoking, "invariant 3: revocations come first");
        let owned_before = self.owned.len();
        for partition @ (topic_id, index) in &self.target {
            if let Some(name) = self.topic_names.get(topic_id)
                && self.owned.insert(*partition, name.clone()).is_none()
            {
                added.entry(name.clone()).or_default().push(*index);
            }
        }
        if self.owned.len() > owned_before {
            self.report_now();
        }
    }

    fn owned_by_topic(&self) -> Vec<TopicIdPartitions> {
        let mut topics: Vec<TopicIdPartitions> = Vec::new();
        for &(topic_id, index) in self.owned.keys() {
            match topics.last_mut() {
                Some(last) if last.topic_id == topic_id => {
                    last.partitions.push(index.cast_signed())
                }
                _ => topics.push(TopicIdPartitions {
                    topic_id,
                    partitions: vec![index.cast_signed()],
                }),
            }
        }
        topics
    }
}

impl GroupMember {
    /// Handles a ConsumerGroupHeartbeat response.
    ///
    /// # Errors
    /// [`GroupError::Rejected`] for a non-retriable error code.
    pub fn on_consumer_heartbeat(
        &mut self,
        response: &ConsumerGroupHeartbeatResponse,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        let State::Incremental(state) = &mut self.state else {
            return Ok(());
        };
        if !response.error_code.is_none() {
            return self.on_error(REQUEST, response.error_code, now_ms);
        }
        if response.member_epoch <= JOIN_EPOCH {
            return self.on_error(REQUEST, ErrorCode::FENCED_MEMBER_EPOCH, now_ms);
        }
        let has_joined = self.generation < 0;
        self.generation = response.member_epoch;
        self.attempts = 0;
        let interval_ms = u64::try_from(response.heartbeat_interval_ms)
            .unwrap_or(0)
            .min(self.settings.heartbeat_interval_ms)
            .max(HEARTBEAT_INTERVAL_MS_MIN);
        state.heartbeat_at_ms = now_ms.saturating_add(interval_ms);
        state.is_reported = true;
        state.is_confirmed = !has_joined;
        if let Some(assignment) = &response.assignment {
            let target = partition_ids(&assignment.topic_partitions);
            if has_joined || target != state.target {
                state.set_target(target);
                state.metadata_at_ms = Some(now_ms);
            }
        }
        Ok(())
    }

    /// Confirms that the partitions of the last [`GroupAction::Revoke`] are no longer consumed.
    pub fn on_revoked(&mut self) {
        let State::Incremental(state) = &mut self.state else {
            return;
        };
        state
            .owned
            .retain(|partition, _| state.target.contains(partition));
        state.is_revoking = false;
        state.report_now();
        state.acquire(self.assignment.get_or_insert_default());
    }

    /// Builds the heartbeat with which a member of the consumer protocol leaves, if it may have joined.
    pub fn leave_heartbeat(&self) -> Option<ConsumerGroupHeartbeatRequest> {
        let has_found_coordinator = self.coordinator_deadline_ms.is_some();
        (self.is_incremental() && has_found_coordinator).then(|| self.heartbeat_in(LEAVE_EPOCH))
    }

    /// Handles the response to [`GroupMember::leave_heartbeat`].
    ///
    /// # Errors
    /// [`GroupError::Rejected`]. It is not an error if the member was already removed.
    pub fn on_leave_heartbeat(
        &mut self,
        response: &ConsumerGroupHeartbeatResponse,
        now_ms: u64,
    ) -> Result<(), GroupError> {
        self.reset_coordinator_deadline(now_ms);
        let code = response.error_code;
        if code.is_none() || ends_membership(code) {
            return Ok(());
        }
        self.on_error(REQUEST, code, now_ms)?;
        Err(self.rejected(REQUEST, code))
    }

    pub(super) fn incremental_action(&self, state: &Reconciliation, now_ms: u64) -> GroupAction {
        let metadata_at_ms = state.metadata_at_ms.unwrap_or(u64::MAX);
        if self.generation < 0 && state.is_revoking {
            state.revocation(true)
        } else if state.heartbeat_at_ms <= now_ms {
            GroupAction::ConsumerHeartbeat(self.heartbeat(state))
        } else if metadata_at_ms <= now_ms {
            GroupAction::NeedMetadata(self.settings.topics.clone())
        } else if state.is_revoking {
            state.revocation(false)
        } else {
            GroupAction::WaitUntil(state.heartbeat_at_ms.min(metadata_at_ms))
        }
    }

    /// Finds the names of the assigned topics. The broker that was asked may not know a new topic yet.
    pub(super) fn resolve_topics(&mut self, metadata: &Metadata, now_ms: u64) {
        let State::Incremental(state) = &mut self.state else {
            return;
        };
        let topics = self.settings.topics.iter();
        state.topic_names = topics
            .filter_map(|name| Some((metadata.topic(name)?.id, name.clone())))
            .collect();
        let is_unknown = |(topic_id, _): &PartitionId| !state.topic_names.contains_key(topic_id);
        let retry_at_ms = now_ms.saturating_add(self.settings.retry_backoff_ms_max.max(1));
        state.metadata_at_ms = state.target.iter().any(is_unknown).then_some(retry_at_ms);
        if !state.is_revoking {
            state.acquire(self.assignment.get_or_insert_default());
        }
    }

    /// Handles the errors that concern the member epoch. Returns whether `code` is one of them.
    pub(super) fn on_epoch_error(&mut self, code: ErrorCode, now_ms: u64) -> bool {
        let State::Incremental(state) = &mut self.state else {
            return false;
        };
        state.repeat_report();
        let is_member = self.generation >= 0;
        match code {
            ErrorCode::STALE_MEMBER_EPOCH | ErrorCode::REBALANCE_IN_PROGRESS => {}
            // In response to a join, this means that the group has another type.
            ErrorCode::GROUP_ID_NOT_FOUND if !is_member => return false,
            code if ends_membership(code) => {
                self.generation = -1;
                state.set_target(BTreeSet::new());
            }
            _ => return false,
        }
        state.report_now();
        if !is_member {
            self.back_off(now_ms);
        }
        true
    }

    fn heartbeat(&self, state: &Reconciliation) -> ConsumerGroupHeartbeatRequest {
        debug_assert!(
            self.generation >= 0 || state.owned.is_empty(),
            "invariant 2: a joining member owns {:?}",
            state.owned
        );
        let mut request = self.heartbeat_in(self.generation.max(JOIN_EPOCH));
        if !state.is_reported {
            let topics = self.settings.topics.iter();
            request.subscribed_topic_names =
                Some(topics.map(|name| name.as_str().into()).collect());
            request.rebalance_timeout_ms = self.settings.rebalance_timeout_ms;
            request.server_assignor = self.settings.server_assignor.as_deref().map(Into::into);
            request.topic_partitions = Some(state.owned_by_topic());
        }
        request
    }

    fn heartbeat_in(&self, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: self.settings.group.as_str().into(),
            member_id: self.member_id.clone(),
            member_epoch,
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }
}

fn ends_membership(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::GROUP_ID_NOT_FOUND
    )
}

fn partition_ids(topics: &[TopicIdPartitions]) -> BTreeSet<PartitionId> {
    let mut ids = BTreeSet::new();
    for topic in topics {
        let indexes = topic
            .partitions
            .iter()
            .filter_map(|index| u32::try_from(*index).ok());
        ids.extend(indexes.map(|index| (topic.topic_id, index)));
    }
    ids
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_wire::{
        FindCoordinatorResponse, HeartbeatAssignment, MetadataResponse, MetadataResponseTopic,
    };

    use super::*;
    use crate::core::{GroupProtocol, GroupSettings};

    const TOPIC_ID: Uuid = Uuid([1; 16]);
    const INTERVAL_MS: u64 = 2_000;

    fn by_id(topic_id: Uuid, partitions: &[i32]) -> Vec<TopicIdPartitions> {
        vec![TopicIdPartitions {
            topic_id,
            partitions: partitions.to_vec(),
        }]
    }

    fn by_name(partitions: &[u32]) -> Assignment {
        Assignment::from([("t".to_owned(), partitions.to_vec())])
    }

    fn assign(member: &mut GroupMember, topic_id: Uuid, partitions: &[i32]) {
        let response = ConsumerGroupHeartbeatResponse {
            member_epoch: 1,
            heartbeat_interval_ms: INTERVAL_MS as i32,
            assignment: Some(HeartbeatAssignment {
                topic_partitions: by_id(topic_id, partitions),
            }),
            ..ConsumerGroupHeartbeatResponse::default()
        };
        member.on_consumer_heartbeat(&response, 0).unwrap();
    }

    fn refresh(member: &mut GroupMember, topic_id: Uuid, now_ms: u64) {
        assert!(matches!(
            member.next_action(now_ms),
            Ok(GroupAction::NeedMetadata(_))
        ));
        let mut metadata = Metadata::default();
        metadata.apply(&MetadataResponse {
            topics: vec![MetadataResponseTopic {
                name: Some("t".into()),
                topic_id,
                ..MetadataResponseTopic::default()
            }],
            ..MetadataResponse::default()
        });
        member.on_metadata(&metadata, now_ms);
    }

    fn heartbeat(member: &mut GroupMember, now_ms: u64) -> ConsumerGroupHeartbeatRequest {
        match member.next_action(now_ms).unwrap() {
            GroupAction::ConsumerHeartbeat(request) => request,
            action => panic!("{action:?}"),
        }
    }

    fn new_member() -> GroupMember {
        let settings = GroupSettings {
            protocol: GroupProtocol::Consumer,
            ..GroupSettings::new("g", &["t"])
        };
        let mut member = GroupMember::new(settings, 0);
        member
            .on_coordinator(&FindCoordinatorResponse::default(), 0)
            .unwrap();
        member
    }

    fn owner_of_two_partitions() -> GroupMember {
        let mut member = new_member();
        assign(&mut member, TOPIC_ID, &[0, 1]);
        refresh(&mut member, TOPIC_ID, 0);
        assert_eq!(member.take_assignment(), Some(by_name(&[0, 1])));
        assign(&mut member, TOPIC_ID, &[0, 1]);
        member
    }

    #[test]
    fn partition_is_reported_as_owned_until_revoked() {
        let mut member = owner_of_two_partitions();
        assign(&mut member, TOPIC_ID, &[1, 2]);
        refresh(&mut member, TOPIC_ID, 0);
        assert_eq!(member.take_assignment(), None);
        assert_eq!(heartbeat(&mut member, INTERVAL_MS).topic_partitions, None);
        member
            .on_coordinator(&FindCoordinatorResponse::default(), 0)
            .unwrap();
        assert_eq!(
            heartbeat(&mut member, INTERVAL_MS).topic_partitions,
            Some(by_id(TOPIC_ID, &[0, 1]))
        );

        let revoke = GroupAction::Revoke {
            revoked: by_name(&[0]),
            lost: Assignment::new(),
        };
        assert_eq!(member.next_action(0), Ok(revoke));
        member.on_revoked();
        assert_eq!(member.take_assignment(), Some(by_name(&[2])));
        assert_eq!(
            heartbeat(&mut member, 0).topic_partitions,
            Some(by_id(TOPIC_ID, &[1, 2]))
        );
    }

    #[test]
    fn fenced_member_loses_its_partitions_before_joining_again() {
        let mut member = owner_of_two_partitions();
        let fenced = ConsumerGroupHeartbeatResponse {
            error_code: ErrorCode::FENCED_MEMBER_EPOCH,
            ..ConsumerGroupHeartbeatResponse::default()
        };
        member.on_consumer_heartbeat(&fenced, 0).unwrap();
        assert!(member.commit_request([("t", 0, 5)].into_iter()).is_err());
        let revoke = GroupAction::Revoke {
            revoked: Assignment::new(),
            lost: by_name(&[0, 1]),
        };
        assert_eq!(member.next_action(0), Ok(revoke));
        member.on_revoked();
        assert_eq!(heartbeat(&mut member, 0), heartbeat(&mut new_member(), 0));
    }

    #[test]
    fn partitions_of_a_recreated_topic_are_lost_and_added_again() {
        let mut member = owner_of_two_partitions();
        let new_id = Uuid([2; 16]);
        assign(&mut member, new_id, &[0, 1]);
        refresh(&mut member, new_id, 0);
        let revoke = GroupAction::Revoke {
            revoked: Assignment::new(),
            lost: by_name(&[0, 1]),
        };
        assert_eq!(member.next_action(0), Ok(revoke));
        member.on_revoked();
        assert_eq!(member.take_assignment(), Some(by_name(&[0, 1])));
    }

    #[test]
    fn unknown_topic_id_is_looked_up_again() {
        let mut member = new_member();
        assign(&mut member, TOPIC_ID, &[0]);
        refresh(&mut member, Uuid::ZERO, 0);
        assert_eq!(member.next_action(0), Ok(GroupAction::WaitUntil(1_000)));
        refresh(&mut member, TOPIC_ID, 1_000);
        assert_eq!(member.take_assignment(), Some(by_name(&[0])));
    }
}

//! Heartbeats and descriptions of consumer groups (KIP-848) and share groups (KIP-932). The share group
//! messages have a subset of the fields, so they are converted through the consumer group messages.

use corelog_engine::group::{MemberHeartbeat, MemberStatus, TopicAssignment};
use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::{GroupDescription, GroupState, MemberDescription};
use corelog_wire::{
    AUTHORIZED_OPERATIONS_UNKNOWN, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    DescribedAssignment, DescribedAssignmentTopic, DescribedConsumerGroup, DescribedConsumerMember,
    DescribedShareGroup, DescribedShareMember, ErrorCode, HeartbeatAssignment,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicIdPartitions, Uuid, WireString,
};

use super::groups::{generation_id, optional_string};

/// Maximum length of the member id of a share consumer, in bytes: a UUID in its canonical form.
pub const SHARE_MEMBER_ID_BYTES_MAX: usize = 36;

/// Converts a ConsumerGroupHeartbeat request. The caller adds the client's id and host.
///
/// # Errors
/// [`Rejection::InvalidRequest`] if an id is blank, or a joining member omits its partitions.
pub fn consumer_heartbeat(
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<MemberHeartbeat, Rejection> {
    let mut ids = [&request.group_id, &request.member_id]
        .into_iter()
        .chain(&request.instance_id)
        .chain(&request.rack_id);
    let is_joining = request.member_epoch == MemberHeartbeat::JOIN;
    if ids.any(|id| id.trim().is_empty()) || (is_joining && request.topic_partitions.is_none()) {
        return Err(Rejection::InvalidRequest);
    }
    let owned = request.topic_partitions.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|index| PartitionId {
                topic: TopicId(topic.topic_id.0),
                partition: PartitionIndex(index.cast_unsigned()),
            })
        });
        partitions.collect()
    });
    // An empty name is not an error, but names no topic.
    let topics = request.subscribed_topic_names.as_ref().map(|names| {
        let names = names.iter().filter(|name| !name.is_empty());
        names.map(WireString::to_string).collect()
    });
    Ok(MemberHeartbeat {
        group_type: GroupType::Consumer,
        member_id: request.member_id.to_string(),
        member_epoch: request.member_epoch,
        instance_id: optional_string(&request.instance_id),
        rack_id: optional_string(&request.rack_id),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => None,
            timeout_ms => Some(timeout_ms.max(0).cast_unsigned()),
        },
        topics,
        pattern: optional_string(&request.subscribed_topic_regex),
        assignor: optional_string(&request.server_assignor),
        owned,
        ..Default::default()
    })
}

/// Like [`consumer_heartbeat`], for ShareGroupHeartbeat.
///
/// # Errors
/// [`Rejection::InvalidRequest`] if an id is blank or too long, or a joining member names no topics.
pub fn share_heartbeat(request: ShareGroupHeartbeatRequest) -> Result<MemberHeartbeat, Rejection> {
    let topics = request.subscribed_topic_names.as_ref();
    let is_joining = request.member_epoch == MemberHeartbeat::JOIN;
    if request.member_id.len() > SHARE_MEMBER_ID_BYTES_MAX
        || (is_joining && topics.is_none_or(Vec::is_empty))
    {
        return Err(Rejection::InvalidRequest);
    }
    let common = ConsumerGroupHeartbeatRequest {
        group_id: request.group_id,
        topic_partitions: Some(Vec::new()),
        member_id: request.member_id,
        member_epoch: request.member_epoch,
        rack_id: request.rack_id,
        subscribed_topic_names: request.subscribed_topic_names,
        ..Default::default()
    };
    Ok(MemberHeartbeat {
        group_type: GroupType::Share,
        owned: None,
        ..consumer_heartbeat(&common)?
    })
}

/// The error code and message of a request to a coordinator. Clients retry only the three coordinator
/// errors, so other transient errors become COORDINATOR_NOT_AVAILABLE.
pub fn coordinator_error(error: DetailedRejection) -> (ErrorCode, Option<WireString>) {
    let code = match error.rejection {
        Rejection::NotCoordinator => ErrorCode::NOT_COORDINATOR,
        Rejection::CoordinatorLoading => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        other if other.is_retriable() => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        other => super::error_code(other),
    };
    (code, Some(error.detail.into()))
}

/// Builds the ConsumerGroupHeartbeat response.
pub fn consumer_response(
    member_id: WireString,
    result: Result<MemberStatus, DetailedRejection>,
) -> ConsumerGroupHeartbeatResponse {
    let topic = |assignment: &TopicAssignment| TopicIdPartitions {
        topic_id: Uuid(assignment.topic.0),
        partitions: indexes(assignment),
    };
    match result.map_err(coordinator_error) {
        Ok(status) => ConsumerGroupHeartbeatResponse {
            member_id: Some(member_id),
            member_epoch: status.member_epoch,
            heartbeat_interval_ms: status.heartbeat_interval_ms.cast_signed(),
            assignment: status.assignment.map(|topics| HeartbeatAssignment {
                topic_partitions: topics.iter().map(topic).collect(),
            }),
            ..Default::default()
        },
        Err((error_code, error_message)) => ConsumerGroupHeartbeatResponse {
            error_code,
            error_message,
            ..Default::default()
        },
    }
}

/// Builds the ShareGroupHeartbeat response.
pub fn share_response(
    member_id: WireString,
    mut result: Result<MemberStatus, DetailedRejection>,
) -> ShareGroupHeartbeatResponse {
    // franz-go would retry GROUP_ID_NOT_FOUND without a backoff, and never report it.
    if let Err(error) = &mut result
        && matches!(error.rejection, Rejection::WrongGroupType(_))
    {
        error.rejection = Rejection::InconsistentGroupProtocol;
    }
    let common = consumer_response(member_id, result);
    ShareGroupHeartbeatResponse {
        throttle_time_ms: 0,
        error_code: common.error_code,
        error_message: common.error_message,
        member_id: common.member_id,
        member_epoch: common.member_epoch,
        heartbeat_interval_ms: common.heartbeat_interval_ms,
        assignment: common.assignment,
    }
}

fn indexes(topic: &TopicAssignment) -> Vec<i32> {
    topic
        .partitions
        .iter()
        .map(|partition| partition.cast_signed())
        .collect()
}

/// Checks that a group exists and has the `expected` type.
///
/// # Errors
/// A rejection whose Kafka code is GROUP_ID_NOT_FOUND.
pub fn require_type(
    group: &GroupDescription,
    expected: GroupType,
) -> Result<(), DetailedRejection> {
    if group.state == GroupState::Dead {
        return Err(Rejection::GroupIdNotFound.into());
    }
    if group.group_type != expected {
        let detail = format!(
            "the group is a {} group, not a {} group",
            group.group_type.name(),
            expected.name()
        );
        return Err(DetailedRejection::new(
            Rejection::WrongGroupType(None),
            detail,
        ));
    }
    Ok(())
}

/// Builds the description of a group that must have the `expected` type.
pub fn described_group(
    group_id: WireString,
    expected: GroupType,
    result: Result<GroupDescription, Rejection>,
    operations: Option<i32>,
) -> DescribedConsumerGroup {
    let result = result
        .map_err(Into::into)
        .and_then(|group| require_type(&group, expected).map(|()| group));
    match result.map_err(coordinator_error) {
        Ok(group) => DescribedConsumerGroup {
            group_id,
            group_state: WireString::from_static(group.state.name()),
            group_epoch: generation_id(group.generation),
            assignment_epoch: group.assignment_epoch.map_or(0, generation_id),
            assignor_name: group.protocol.into(),
            members: group.members.into_iter().map(described_member).collect(),
            authorized_operations: operations.unwrap_or(AUTHORIZED_OPERATIONS_UNKNOWN),
            ..Default::default()
        },
        Err((error_code, error_message)) => DescribedConsumerGroup {
            error_code,
            error_message,
            group_id,
            ..Default::default()
        },
    }
}

fn described_member(member: MemberDescription) -> DescribedConsumerMember {
    let topic = |assignment: TopicAssignment| DescribedAssignmentTopic {
        topic_id: Uuid(assignment.topic.0),
        partitions: indexes(&assignment),
        topic_name: assignment.name.into(),
    };
    let assignment = |topics: Vec<TopicAssignment>| DescribedAssignment {
        topic_partitions: topics.into_iter().map(topic).collect(),
    };
    let details = member.details.unwrap_or_default();
    DescribedConsumerMember {
        member_id: member.member_id.into(),
        instance_id: member.instance_id.map(Into::into),
        rack_id: details.rack_id.map(Into::into),
        member_epoch: generation_id(details.epoch),
        client_id: member.client_id.into(),
        client_host: member.client_host.into(),
        subscribed_topic_names: details.topics.into_iter().map(Into::into).collect(),
        subscribed_topic_regex: details.pattern.map(Into::into),
        assignment: assignment(details.assignment),
        target_assignment: assignment(details.target),
        member_type: i8::from(!details.is_classic),
    }
}

/// Converts the result of [`described_group`] to a ShareGroupDescribe entry.
pub fn described_share_group(group: DescribedConsumerGroup) -> DescribedShareGroup {
    let member = |member: DescribedConsumerMember| DescribedShareMember {
        member_id: member.member_id,
        rack_id: member.rack_id,
        member_epoch: member.member_epoch,
        client_id: member.client_id,
        client_host: member.client_host,
        subscribed_topic_names: member.subscribed_topic_names,
        assignment: member.assignment,
    };
    DescribedShareGroup {
        error_code: group.error_code,
        error_message: group.error_message,
        group_id: group.group_id,
        group_state: group.group_state,
        group_epoch: group.group_epoch,
        assignment_epoch: group.assignment_epoch,
        assignor_name: group.assignor_name,
        members: group.members.into_iter().map(member).collect(),
        authorized_operations: group.authorized_operations,
    }
}

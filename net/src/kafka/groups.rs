//! Consumer group membership and administration.

use std::collections::BTreeSet;

use crate::operations::groups::JoiningClient;
use bytes::Bytes;
use corelog_engine::ids::Generation;
use corelog_engine::metadata::GroupType;
use corelog_engine::rejection::{DetailedRejection, GroupKind, Rejection};
use corelog_engine::request::{
    GroupDescription, GroupListing, GroupState, Join, JoinOutcome, LeavingMember, MemberFence,
    Sync, Synced,
};
use corelog_wire::{
    DescribedGroup, DescribedGroupMember, ErrorCode, JoinGroupRequest, JoinGroupResponse,
    JoinGroupResponseMember, LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest, ListedGroup,
    MemberResponse, SyncGroupRequest, SyncGroupResponse, WireString,
};

/// First JoinGroup version in which a new member must rejoin with its assigned id (KIP-394).
const MEMBER_ID_REQUIRED_MIN_VERSION: i16 = 4;
/// First LeaveGroup version that supports multiple members (KIP-345).
const BATCHED_LEAVE_MIN_VERSION: i16 = 3;
/// First SyncGroup version that names the group's protocol (KIP-559).
const SYNC_PROTOCOL_MIN_VERSION: i16 = 5;
/// First JoinGroup version that can instruct a rejoining static leader to skip assignment
/// (KIP-814).
const SKIP_ASSIGNMENT_MIN_VERSION: i16 = 9;

fn owned_string(wire: &WireString) -> String {
    wire.as_str().to_owned()
}

pub(super) fn optional_string(wire: &Option<WireString>) -> Option<String> {
    wire.as_ref().map(owned_string)
}

fn wire_string(text: String) -> WireString {
    WireString::from(text)
}

/// Builds the identity used to fence stale members.
pub fn member_fence(
    generation: i32,
    member_id: &WireString,
    instance_id: &Option<WireString>,
) -> MemberFence {
    MemberFence {
        generation: u32::try_from(generation).map_or(Generation::NONE, Generation),
        member_id: owned_string(member_id),
        instance_id: optional_string(instance_id),
    }
}

/// Converts a JoinGroup request to an engine request.
///
/// # Errors
/// [`Rejection::InvalidSessionTimeout`] for a negative session timeout.
pub fn join_request(
    request: &JoinGroupRequest,
    version: i16,
    client: JoiningClient,
) -> Result<Join, Rejection> {
    let session_timeout_ms =
        u32::try_from(request.session_timeout_ms).map_err(|_| Rejection::InvalidSessionTimeout)?;
    let protocol = |protocol: &corelog_wire::JoinGroupRequestProtocol| {
        (
            owned_string(&protocol.name),
            Bytes::copy_from_slice(&protocol.metadata),
        )
    };
    Ok(Join {
        member_id: owned_string(&request.member_id),
        new_member_id: client.new_member_id,
        instance_id: optional_string(&request.group_instance_id),
        member_id_required: version >= MEMBER_ID_REQUIRED_MIN_VERSION,
        session_timeout_ms,
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms)
            .unwrap_or(session_timeout_ms),
        protocol_type: owned_string(&request.protocol_type),
        protocols: request.protocols.iter().map(protocol).collect(),
        client_id: client.client_id,
        client_host: client.client_host,
    })
}

/// Builds the JoinGroup response for `member_id`. If the leader must skip assignment but `version`
/// cannot express that, the response does not identify it as the leader, as in Kafka. Its
/// assignment would be ignored.
pub fn join_response(
    member_id: String,
    version: i16,
    result: Result<JoinOutcome, Rejection>,
) -> JoinGroupResponse {
    let mut joined = match result {
        Ok(JoinOutcome::Joined(joined)) => joined,
        Ok(JoinOutcome::MemberIdRequired(assigned_id)) => {
            return join_error(assigned_id, Rejection::MemberIdRequired);
        }
        Err(Rejection::WrongGroupType(_)) => {
            return join_error(member_id, Rejection::InconsistentGroupProtocol);
        }
        Err(rejection) => return join_error(member_id, rejection),
    };
    if joined.skip_assignment && version < SKIP_ASSIGNMENT_MIN_VERSION {
        joined.leader.clear();
        joined.members.clear();
    }
    let member = |member: corelog_engine::request::JoinedMember| JoinGroupResponseMember {
        member_id: wire_string(member.member_id),
        group_instance_id: member.instance_id.map(wire_string),
        metadata: member.metadata,
    };
    JoinGroupResponse {
        generation_id: generation_id(joined.generation),
        protocol_type: Some(wire_string(joined.protocol_type)),
        protocol_name: Some(wire_string(joined.protocol)),
        leader: wire_string(joined.leader),
        skip_assignment: joined.skip_assignment,
        member_id: wire_string(joined.member_id),
        members: joined.members.into_iter().map(member).collect(),
        ..JoinGroupResponse::default()
    }
}

fn join_error(member_id: String, rejection: Rejection) -> JoinGroupResponse {
    JoinGroupResponse {
        error_code: group_error_code(rejection),
        member_id: wire_string(member_id),
        ..JoinGroupResponse::default()
    }
}

pub(super) fn generation_id(generation: Generation) -> i32 {
    i32::try_from(generation.get()).unwrap_or(i32::MAX)
}

/// Converts a SyncGroup request to an engine request.
///
/// # Errors
/// [`Rejection::InconsistentGroupProtocol`] if `version` requires the protocol and the request lacks it.
pub fn sync_request(request: &SyncGroupRequest, version: i16) -> Result<Sync, Rejection> {
    if version >= SYNC_PROTOCOL_MIN_VERSION
        && (request.protocol_type.is_none() || request.protocol_name.is_none())
    {
        return Err(Rejection::InconsistentGroupProtocol);
    }
    let assignment = |entry: &corelog_wire::SyncGroupRequestAssignment| {
        (
            owned_string(&entry.member_id),
            Bytes::copy_from_slice(&entry.assignment),
        )
    };
    Ok(Sync {
        fence: member_fence(
            request.generation_id,
            &request.member_id,
            &request.group_instance_id,
        ),
        protocol_type: optional_string(&request.protocol_type),
        protocol: optional_string(&request.protocol_name),
        assignments: request.assignments.iter().map(assignment).collect(),
    })
}

/// Builds the SyncGroup response.
pub fn sync_response(result: Result<Synced, Rejection>) -> SyncGroupResponse {
    match result {
        Ok(Synced {
            assignment,
            protocol_type,
            protocol,
        }) => SyncGroupResponse {
            protocol_type: Some(wire_string(protocol_type)),
            protocol_name: Some(wire_string(protocol)),
            assignment,
            ..SyncGroupResponse::default()
        },
        Err(rejection) => sync_error(rejection),
    }
}

fn sync_error(rejection: Rejection) -> SyncGroupResponse {
    SyncGroupResponse {
        error_code: member_error_code(rejection),
        ..SyncGroupResponse::default()
    }
}

/// Returns the members of a LeaveGroup request. Versions up to 2 have exactly one.
pub fn leaving_members(request: &LeaveGroupRequest, version: i16) -> Vec<LeavingMember> {
    if version < BATCHED_LEAVE_MIN_VERSION {
        return vec![LeavingMember {
            member_id: owned_string(&request.member_id),
            instance_id: None,
        }];
    }
    let member = |member: &corelog_wire::MemberIdentity| LeavingMember {
        member_id: owned_string(&member.member_id),
        instance_id: optional_string(&member.group_instance_id),
    };
    request.members.iter().map(member).collect()
}

/// Builds the LeaveGroup response for `members`.
pub fn leave_response(
    members: Vec<LeavingMember>,
    version: i16,
    result: Result<Vec<Result<(), Rejection>>, Rejection>,
) -> LeaveGroupResponse {
    let outcomes = match result {
        Ok(outcomes) => outcomes,
        Err(rejection) => return leave_error(rejection),
    };
    if version < BATCHED_LEAVE_MIN_VERSION {
        let rejection = outcomes.into_iter().find_map(Result::err);
        return rejection.map_or_else(LeaveGroupResponse::default, leave_error);
    }
    let member = |(member, outcome): (LeavingMember, Result<(), Rejection>)| MemberResponse {
        member_id: wire_string(member.member_id),
        group_instance_id: member.instance_id.map(wire_string),
        error_code: result_code(outcome),
    };
    LeaveGroupResponse {
        members: members.into_iter().zip(outcomes).map(member).collect(),
        ..LeaveGroupResponse::default()
    }
}

fn leave_error(rejection: Rejection) -> LeaveGroupResponse {
    LeaveGroupResponse {
        error_code: member_error_code(rejection),
        ..LeaveGroupResponse::default()
    }
}

/// Returns the error code for a group API. Consumers treat THROTTLING_QUOTA_EXCEEDED as fatal, so
/// overload is reported as COORDINATOR_NOT_AVAILABLE, which they retry.
pub fn group_error_code(rejection: Rejection) -> ErrorCode {
    match rejection {
        Rejection::Overloaded | Rejection::CredentialsStale => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        other => super::error_code(other),
    }
}

/// Like [`group_error_code`], for a request of a classic member. A share group has no such members.
pub fn member_error_code(rejection: Rejection) -> ErrorCode {
    match rejection {
        Rejection::WrongGroupType(_) => ErrorCode::UNKNOWN_MEMBER_ID,
        other => group_error_code(other),
    }
}

/// Like [`group_error_code`], but `NONE` on success.
pub fn result_code(result: Result<(), Rejection>) -> ErrorCode {
    result.err().map_or(ErrorCode::NONE, group_error_code)
}

/// First version of DescribeGroups that has an error for a group that does not exist (KIP-1043).
const GROUP_NOT_FOUND_MIN_VERSION: i16 = 6;

/// Builds the DescribeGroups entry for a group.
pub fn describe_result(
    group: WireString,
    version: i16,
    result: Result<GroupDescription, Rejection>,
    authorized_operations: Option<i32>,
) -> DescribedGroup {
    let description = match result {
        Ok(description) => description,
        Err(rejection) => return describe_error(group, rejection),
    };
    let missing = if description.state == GroupState::Dead {
        Some(Rejection::GroupIdNotFound.into())
    } else if description.group_type == GroupType::Share {
        // The Java client would fail to decode it as a consumer group.
        Some(Rejection::WrongGroupType(Some(GroupKind::Share)).for_group(&group))
    } else {
        None
    };
    if version >= GROUP_NOT_FOUND_MIN_VERSION
        && let Some(DetailedRejection { detail, .. }) = missing
    {
        return DescribedGroup {
            error_message: Some(detail.into()),
            group_state: WireString::from_static(GroupState::Dead.name()),
            ..describe_error(group, Rejection::GroupIdNotFound)
        };
    }
    let mut described = described_group(group, description);
    if let Some(operations) = authorized_operations {
        described.authorized_operations = operations;
    }
    described
}

fn described_group(group_id: WireString, description: GroupDescription) -> DescribedGroup {
    let member = |member: corelog_engine::request::MemberDescription| DescribedGroupMember {
        member_id: wire_string(member.member_id),
        group_instance_id: member.instance_id.map(wire_string),
        client_id: wire_string(member.client_id),
        client_host: wire_string(member.client_host),
        member_metadata: member.metadata,
        member_assignment: member.assignment,
    };
    DescribedGroup {
        group_id,
        group_state: WireString::from_static(description.state.name()),
        protocol_type: wire_string(description.protocol_type),
        protocol_data: wire_string(description.protocol),
        members: description.members.into_iter().map(member).collect(),
        ..DescribedGroup::default()
    }
}

fn describe_error(group_id: WireString, rejection: Rejection) -> DescribedGroup {
    DescribedGroup {
        error_code: group_error_code(rejection),
        group_id,
        ..DescribedGroup::default()
    }
}

/// The state and type filters of a ListGroups request, in lower case.
#[derive(Debug)]
pub struct GroupFilter {
    states: BTreeSet<String>,
    types: BTreeSet<String>,
}

impl GroupFilter {
    /// Collects the filters, so that their number does not multiply the number of groups.
    pub fn new(request: &ListGroupsRequest) -> Self {
        let lowercase =
            |names: &[WireString]| names.iter().map(|name| name.to_ascii_lowercase()).collect();
        Self {
            states: lowercase(&request.states_filter),
            types: lowercase(&request.types_filter),
        }
    }

    /// Whether a group matches both filters.
    pub fn matches(&self, group: &GroupListing) -> bool {
        let matches = |filter: &BTreeSet<String>, name: &str| {
            filter.is_empty() || filter.contains(&name.to_ascii_lowercase())
        };
        matches(&self.states, group.state.name()) && matches(&self.types, group.group_type.name())
    }
}

/// Builds the ListGroups entry for a group.
pub fn listed_group(group: GroupListing) -> ListedGroup {
    ListedGroup {
        group_id: wire_string(group.group),
        protocol_type: wire_string(group.protocol_type),
        group_state: WireString::from_static(group.state.name()),
        group_type: WireString::from_static(group.group_type.name()),
    }
}

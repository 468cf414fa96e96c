//! Consumer group membership and administration. Each request goes to the local core that owns the
//! group's offsets topic partition.

use corelog_engine::admission::Action;
use corelog_engine::ids::PartitionId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupAction, GroupRequest, GroupResponse, Request, Response};
use corelog_net::kafka::groups::{self, GroupResult, JoiningClient, result_code};
use corelog_net::kafka::unique_by;
use corelog_wire::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    LeaveGroupRequest, ListGroupsRequest, ListGroupsResponse, SyncGroupRequest, WireString,
};

use super::call::{Call, Pending, expect_response};
use crate::randomness::random_id;
use crate::shard::PendingResponse;

/// Submits a request to the group's coordinator.
///
/// # Errors
/// If the caller is not authorized, the group id is empty, or no coordinator is available.
pub(super) fn submit_to_group(
    call: &Call,
    group: &str,
    action: GroupAction,
) -> Result<PendingResponse, Rejection> {
    call.authorize(Action::UseGroup(group))?;
    if group.is_empty() {
        return Err(Rejection::InvalidGroupId);
    }
    let coordinator = call
        .shard
        .image(|image| image.group_coordinator(group))
        .ok_or(Rejection::CoordinatorUnavailable)?;
    Ok(submit_to_coordinator(call, coordinator, group, action))
}

fn submit_to_coordinator(
    call: &Call,
    coordinator: PartitionId,
    group: &str,
    action: GroupAction,
) -> PendingResponse {
    let request = GroupRequest {
        coordinator,
        group: group.to_owned(),
        action,
    };
    call.submit(coordinator, Request::Group(request))
}

/// Awaits the coordinator's response and maps partition errors to coordinator errors.
pub(super) async fn group_response(pending: Result<PendingResponse, Rejection>) -> GroupResult {
    let result = expect_response(pending?.await, |response| match response {
        Response::Group(response) => Some(response),
        _ => None,
    });
    result.map_err(|rejection| match rejection {
        Rejection::NotLeader | Rejection::UnknownTopicOrPartition => Rejection::NotCoordinator,
        // Consumers treat THROTTLING_QUOTA_EXCEEDED (89) as fatal, but retry this error in every
        // group API.
        Rejection::Overloaded => Rejection::CoordinatorUnavailable,
        other => other,
    })
}

/// JoinGroup: responds once the group's members have joined.
pub(super) fn join(
    call: Call,
    client_id: Option<WireString>,
    request: JoinGroupRequest,
) -> Pending {
    let client_id = client_id.map(|id| id.to_string()).unwrap_or_default();
    let joiner = JoiningClient {
        new_member_id: new_member_id(&client_id),
        client_id,
        client_host: format!("/{}", call.peer.ip()),
    };
    let pending = groups::join_request(&request, call.version, joiner)
        .and_then(|join| submit_to_group(&call, &request.group_id, GroupAction::Join(join)));
    let member_id = request.member_id.to_string();
    Pending::deferred(async move {
        let joined = groups::join_response(member_id, call.version, group_response(pending).await);
        call.respond(&joined)
    })
}

/// Generates a member id in Kafka's format: the client id followed by a random UUID.
fn new_member_id(client_id: &str) -> String {
    let id = u128::from_be_bytes(random_id());
    // A client id can be very long, and a prefix is enough to identify the client.
    let client: String = client_id.chars().take(100).collect();
    format!(
        "{client}-{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
        id >> 96,
        id >> 80 & 0xffff,
        id >> 64 & 0xffff,
        id >> 48 & 0xffff,
        id & 0xffff_ffff_ffff
    )
}

/// SyncGroup: responds once the group leader has sent the assignments.
pub(super) fn sync(call: Call, request: SyncGroupRequest) -> Pending {
    let pending = groups::sync_request(&request)
        .and_then(|sync| submit_to_group(&call, &request.group_id, GroupAction::Sync(sync)));
    Pending::deferred(
        async move { call.respond(&groups::sync_response(group_response(pending).await)) },
    )
}

/// Heartbeat.
pub(super) fn heartbeat(call: Call, request: HeartbeatRequest) -> Pending {
    let fence = groups::member_fence(
        request.generation_id,
        &request.member_id,
        &request.group_instance_id,
    );
    let pending = fence
        .and_then(|fence| submit_to_group(&call, &request.group_id, GroupAction::Heartbeat(fence)));
    Pending::deferred(async move {
        let error_code = result_code(&group_response(pending).await);
        call.respond(&HeartbeatResponse {
            error_code,
            ..HeartbeatResponse::default()
        })
    })
}

/// LeaveGroup.
pub(super) fn leave(call: Call, request: LeaveGroupRequest) -> Pending {
    let members = groups::leaving_members(&request, call.version);
    let pending = submit_to_group(
        &call,
        &request.group_id,
        GroupAction::Leave(members.clone()),
    );
    Pending::deferred(async move {
        call.respond(&groups::leave_response(
            members,
            call.version,
            group_response(pending).await,
        ))
    })
}

/// DescribeGroups.
pub(super) fn describe(call: Call, request: DescribeGroupsRequest) -> Pending {
    let pending: Vec<_> = unique_by(&request.groups, Clone::clone)
        .map(|group| {
            (
                group.detached(),
                submit_to_group(&call, group, GroupAction::Describe),
            )
        })
        .collect();
    Pending::deferred(async move {
        let mut response = DescribeGroupsResponse::default();
        for (group, pending) in pending {
            let described = groups::describe_result(
                group,
                call.version,
                group_response(pending).await,
                request.include_authorized_operations,
            );
            response.groups.push(described);
        }
        call.respond(&response)
    })
}

/// ListGroups: queries every coordinator on this broker, or on the virtual node that the client
/// connected to.
pub(super) fn list(call: Call, request: ListGroupsRequest) -> Pending {
    let broker = call.shard.settings().broker;
    let coordinators: Vec<PartitionId> = call.shard.image(|image| {
        let partitions = image
            .offsets_topic()
            .into_iter()
            .flat_map(|topic| topic.iter());
        let is_served = |id: &PartitionId| {
            let replica = image.replica(*id, broker);
            replica.is_some_and(|replica| call.serves(replica.core))
        };
        partitions
            .filter(|(id, partition)| partition.leader == broker && is_served(id))
            .map(|(id, _)| id)
            .collect()
    });
    let pending: Vec<PendingResponse> = coordinators
        .into_iter()
        .map(|coordinator| submit_to_coordinator(&call, coordinator, "", GroupAction::List))
        .collect();
    Pending::deferred(async move {
        let mut response = ListGroupsResponse::default();
        for pending in pending {
            match group_response(Ok(pending)).await {
                Ok(GroupResponse::Listed(groups)) => {
                    let visible = groups.into_iter().filter(|group| {
                        groups::matches_filters(&request, group)
                            && call.authorize(Action::UseGroup(&group.group)).is_ok()
                    });
                    response.groups.extend(visible.map(groups::listed_group));
                }
                other => response.error_code = result_code(&other),
            }
        }
        call.respond(&response)
    })
}

/// DeleteGroups.
pub(super) fn delete(call: Call, request: DeleteGroupsRequest) -> Pending {
    let names = request.groups_names.iter();
    let pending: Vec<_> = names
        .map(|group| {
            (
                group.detached(),
                submit_to_group(&call, group, GroupAction::Delete),
            )
        })
        .collect();
    Pending::deferred(async move {
        let mut response = DeleteGroupsResponse::default();
        for (group_id, pending) in pending {
            let error_code = result_code(&group_response(pending).await);
            response.results.push(DeletableGroupResult {
                group_id,
                error_code,
            });
        }
        call.respond(&response)
    })
}

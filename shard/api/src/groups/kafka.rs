//! Consumer group membership and administration.

pub mod heartbeats;
pub mod offsets;

use std::ops::ControlFlow;

use corelog_engine::operation::GroupOperation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupListing, Heartbeat, Leave};
use corelog_net::kafka::groups::{self, GroupFilter, group_error_code, result_code};
use corelog_net::kafka::unique_by;
use corelog_net::operations::groups::JoiningClient;
use corelog_runtime::tenants::collect_yielding;
use corelog_wire::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, ErrorCode, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    LeaveGroupRequest, ListGroupsRequest, ListGroupsResponse, ListedGroup, SyncGroupRequest,
    WireString,
};

use crate::kafka::call::{Call, Pending};
use crate::randomness::random_id;

/// Enqueues `operation` for the group's coordinator, unless it is invalid, and responds with the result
/// of `to_response`.
fn submit<O: GroupOperation + 'static, R: corelog_wire::Response>(
    call: Call,
    group: &str,
    operation: Result<O, Rejection>,
    to_response: impl FnOnce(Result<O::Response, Rejection>) -> R + 'static,
) -> Pending {
    let sent = operation.map(|operation| call.service.groups().call(group, operation));
    let result = async move { sent?.await };
    call.deferred(async move { to_response(result.await) })
}

/// JoinGroup: responds once the group's members have joined.
pub(crate) fn join(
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
    let member_id = request.member_id.to_string();
    let version = call.version;
    let join = groups::join_request(&request, version, joiner);
    submit(call, &request.group_id, join, move |result| {
        groups::join_response(member_id, version, result)
    })
}

/// Generates a member id in Kafka's format: the client id followed by a random UUID.
pub(crate) fn new_member_id(client_id: &str) -> String {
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
pub(crate) fn sync(call: Call, request: SyncGroupRequest) -> Pending {
    let sync = groups::sync_request(&request, call.version);
    submit(call, &request.group_id, sync, groups::sync_response)
}

/// Heartbeat.
pub(crate) fn heartbeat(call: Call, request: HeartbeatRequest) -> Pending {
    let fence = groups::member_fence(
        request.generation_id,
        &request.member_id,
        &request.group_instance_id,
    );
    submit(call, &request.group_id, Ok(Heartbeat(fence)), |result| {
        HeartbeatResponse {
            error_code: result.map_or_else(groups::member_error_code, |()| ErrorCode::NONE),
            ..HeartbeatResponse::default()
        }
    })
}

/// LeaveGroup.
pub(crate) fn leave(call: Call, request: LeaveGroupRequest) -> Pending {
    let members = groups::leaving_members(&request, call.version);
    let leave = Leave(members.clone());
    let version = call.version;
    submit(call, &request.group_id, Ok(leave), move |result| {
        groups::leave_response(members, version, result)
    })
}

/// DescribeGroups. Queries a few groups at a time, so that each has its memory before the next ones are read.
pub(crate) async fn describe(
    call: &Call,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let names = collect_yielding(unique_by(&request.groups, Clone::clone)).await;
    call.reserve_read().await;
    let with_operations = request.include_authorized_operations;
    let mut response = DescribeGroupsResponse::default();
    let mut remaining = names.as_slice();
    while !remaining.is_empty() {
        let (names, rest) = remaining.split_at(call.reserve_concurrent_reads(remaining.len()));
        remaining = rest;
        let results = call
            .service
            .groups()
            .describe_each(names.iter().map(|name| name.as_str()))
            .await;
        for (&name, result) in names.iter().zip(results) {
            let operations = with_operations.then(|| call.service.group_operations(name));
            let group = groups::describe_result(name.clone(), call.version, result, operations);
            response.groups.push(call.reserve_for(group).await);
        }
    }
    response
}

/// ListGroups: queries every coordinator on this broker, or on the virtual node that the client
/// connected to.
pub(crate) async fn list(call: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let mut response = ListGroupsResponse::default();
    let service = call.listing_service(request.is_cluster_wide);
    let filter = GroupFilter::new(&request);
    call.reserve_read().await;
    let visit = async |group: GroupListing| {
        if filter.matches(&group) {
            let listed = call.reserve_for(groups::listed_group(group)).await;
            response.groups.push(listed);
        }
        ControlFlow::Continue(())
    };
    if let Err(rejection) = service.groups().list("", visit).await {
        response.error_code = group_error_code(rejection);
    }
    if request.is_cluster_wide {
        let configured = service
            .group_settings()
            .configured_groups()
            .await
            .into_iter();
        response.groups.extend(configured.map(|group| ListedGroup {
            group_id: group.as_str().into(),
            ..ListedGroup::default()
        }));
    }
    response
}

/// DeleteGroups. As in Kafka, a repeated group has one result.
pub(crate) async fn delete(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let names = collect_yielding(unique_by(&request.groups_names, Clone::clone).cloned()).await;
    let results = call
        .service
        .groups()
        .delete_each(names.iter().map(|name| name.as_str()))
        .await;
    let entry = |(group_id, result)| DeletableGroupResult {
        group_id,
        error_code: result_code(result),
    };
    DeleteGroupsResponse {
        results: names.into_iter().zip(results).map(entry).collect(),
        ..DeleteGroupsResponse::default()
    }
}

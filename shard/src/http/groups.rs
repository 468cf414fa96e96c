//! `/v1/groups`: join, heartbeat, leave, list, describe, delete.

use std::collections::BTreeMap;

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::ids::PartitionId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupAction, GroupListing, GroupRequest, GroupResponse, GroupState, Join, Joined,
    LeavingMember, MemberFence, Request, Response, Sync,
};
use corelog_net::http::group::{
    HeartbeatBody, JoinBody, JoiningClient, LeaveBody, assign_as_leader, describe_group_response,
    join_response, list_groups_response,
};
use corelog_net::http::{HttpResponse, Page, Problem, parse_body};
use corelog_wire::consumer_protocol::{Assignment, decode_assignment};
use hyper::header::USER_AGENT;

use super::context::RequestContext;
use super::lag::partition_lags;
use crate::randomness::random_id;

/// Maximum number of `User-Agent` characters stored as a member's client id.
const CLIENT_ID_LENGTH_MAX: usize = 200;

/// Joins or rejoins the group and responds with the member's assignment.
pub(super) async fn join(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let client = JoiningClient {
        new_member_id: format!("http-{:032x}", u128::from_be_bytes(random_id())),
        client_id: client_id(context),
        client_host: context.client.to_string(),
    };
    let mut join = parse_body::<JoinBody>(&body)?.validate(client)?;
    let lease_ms = join.session_timeout_ms;
    let rebalance_ms = u64::from(join.rebalance_timeout_ms);
    let deadline = context.shard.now().monotonic.plus_ms(rebalance_ms);
    loop {
        let joined = join_once(context, group, &join).await?;
        match sync(context, group, &joined).await {
            Ok(assignment) => return Ok(join_response(&joined, &assignment, lease_ms)),
            // Another rebalance started between join and sync. The client does not know its member
            // id yet, so rejoin on its behalf until the rebalance timeout.
            Err(Rejection::RebalanceInProgress) if context.shard.now().monotonic < deadline => {
                join.member_id = joined.member_id;
            }
            Err(rejection) => {
                abort_join(context, group, &join, joined).await;
                return Err(rejection.into());
            }
        }
    }
}

/// Derives the client id from the `User-Agent` header.
fn client_id(context: &RequestContext) -> String {
    let agent = String::from_utf8_lossy(context.header(USER_AGENT).unwrap_or_default());
    agent.chars().take(CLIENT_ID_LENGTH_MAX).collect()
}

async fn join_once(
    context: &RequestContext,
    group: &str,
    join: &Join,
) -> Result<Joined, Rejection> {
    let joined = context.request_group(group, GroupAction::Join(join.clone()));
    match joined.await? {
        GroupResponse::Joined(joined) => Ok(joined),
        GroupResponse::MemberIdRequired(_) => Err(Rejection::MemberIdRequired),
        _ => Err(Rejection::CoordinatorUnavailable),
    }
}

/// Returns the member's assignment. If the member is the group leader, first computes and submits
/// all assignments.
async fn sync(
    context: &RequestContext,
    group: &str,
    joined: &Joined,
) -> Result<Assignment, Rejection> {
    let partitions = |topic: &str| {
        context
            .topic(topic)
            .ok()
            .map(|topic_info| topic_info.partitions)
    };
    let sync = Sync {
        fence: MemberFence {
            generation: joined.generation,
            member_id: joined.member_id.clone(),
            instance_id: None,
        },
        protocol_type: Some(joined.protocol_type.clone()),
        protocol: Some(joined.protocol.clone()),
        assignments: assign_as_leader(joined, partitions)?,
    };
    let synced = context
        .request_group(group, GroupAction::Sync(sync))
        .await?;
    let GroupResponse::Synced { assignment, .. } = synced else {
        return Err(Rejection::CoordinatorUnavailable);
    };
    decode_assignment(&assignment).map_err(|_| Rejection::InconsistentGroupProtocol)
}

/// Removes a new member whose sync failed. The client does not know the member id, so the member
/// would otherwise hold its partitions until the lease expires.
async fn abort_join(context: &RequestContext, group: &str, join: &Join, joined: Joined) {
    if join.member_id.is_empty() && join.instance_id.is_none() {
        let member = LeavingMember {
            member_id: joined.member_id,
            instance_id: None,
        };
        let _ = context
            .request_group(group, GroupAction::Leave(vec![member]))
            .await;
    }
}

/// Renews the member's lease.
pub(super) async fn heartbeat(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let fence = parse_body::<HeartbeatBody>(&body)?.fence()?;
    context
        .request_group(group, GroupAction::Heartbeat(fence))
        .await?;
    Ok(HttpResponse::no_content())
}

/// Removes the member from the group.
pub(super) async fn leave(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let member = parse_body::<LeaveBody>(&body)?.member()?;
    let left = context.request_group(group, GroupAction::Leave(vec![member]));
    if let GroupResponse::Left(left) = left.await? {
        for outcome in left {
            outcome?;
        }
    }
    Ok(HttpResponse::no_content())
}

/// Lists one page of groups in name order.
pub(super) async fn list(context: &RequestContext, page: &Page) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseCluster)?;
    context.admit(RequestClass::Other)?;
    let coordinators: Vec<PartitionId> = context.shard.image(|image| {
        let partitions = image
            .offsets_topic()
            .into_iter()
            .flat_map(|topic| topic.iter());
        partitions.map(|(partition, _)| partition).collect()
    });
    let responses = context.request_each(&coordinators, |coordinator| {
        Request::Group(GroupRequest {
            coordinator,
            group: String::new(),
            action: GroupAction::List,
        })
    });
    let mut groups: BTreeMap<String, GroupListing> = BTreeMap::new();
    for response in responses.await {
        let Response::Group(GroupResponse::Listed(listed)) = response? else {
            return Err(Rejection::CoordinatorUnavailable.into());
        };
        let is_after =
            |group: &GroupListing| page.after.as_ref().is_none_or(|name| group.group > *name);
        for group in listed.into_iter().filter(is_after) {
            groups.insert(group.group.clone(), group);
            // Keep one extra entry to detect whether another page follows.
            if groups.len() > page.size + 1 {
                groups.pop_last();
            }
        }
    }
    let has_more = groups.len() > page.size;
    let listed: Vec<GroupListing> = groups.into_values().take(page.size).collect();
    Ok(list_groups_response(&listed, has_more))
}

/// Describes the group's state, members and lag.
pub(super) async fn describe(
    context: &RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let described = context.request_group(group, GroupAction::Describe).await?;
    let GroupResponse::Described(description) = described else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    if description.state == GroupState::Dead {
        return Err(Rejection::GroupIdNotFound.into());
    }
    let lags = partition_lags(context, group, &description).await?;
    let now_ms = context.shard.now().wall.0;
    Ok(describe_group_response(group, &description, &lags, now_ms))
}

/// Removes an empty group and its offsets.
pub(super) async fn delete(context: &RequestContext, group: &str) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    context.request_group(group, GroupAction::Delete).await?;
    Ok(HttpResponse::no_content())
}

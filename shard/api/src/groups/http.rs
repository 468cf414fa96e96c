//! `/v1/groups`: join, heartbeat, leave, list, describe, delete.

pub mod backlog;
pub mod consequences;
pub mod fetch;
pub mod lag;
pub mod offsets;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use corelog_api::TenantPage;
use corelog_api::groups::{JoinRequest, LostOffsets, TopicDeadLetters, TopicOrder};
use corelog_api::tenants::TenantQuery;
use corelog_engine::group::GroupProgress;
use corelog_engine::metadata::{GroupType, Topic};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupListing, GroupState, Heartbeat, Joined, Leave, LeavingMember, MemberFence, Sync,
};
use corelog_engine::share::SubscriptionKind;
use corelog_net::http::group::{
    GroupEntry, TopicDetails, WithheldView, assign_as_leader, describe_group_response,
    join_response, list_groups_response, order_view, subscribed_topics, validate_heartbeat,
    validate_join, validate_leave, withheld_view,
};
use corelog_net::http::group_settings::{ChangeGroupSettingsRequest, group_settings_response};
use corelog_net::http::limits::ENTRY_BYTES;
use corelog_net::http::{HttpResponse, PageBuilder, Problem};
use corelog_net::operations::groups::JoiningClient;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::consumer_protocol::{Assignment, decode_assignment};

use self::lag::partition_lags;
use crate::http::context::{RequestContext, entry_work, offload_if_large};
use crate::randomness::random_id;
use crate::share::service::workers::has_worker;

/// How much larger a subscription or an assignment with the shortest names is once it is decoded.
const DECODED_FACTOR: usize = 16;

/// Joins or rejoins the group and responds with the member's assignment.
pub(crate) async fn join_group(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let client = JoiningClient {
        new_member_id: format!("http-{:032x}", u128::from_be_bytes(random_id())),
        client_id: context.client_id(),
        client_host: context.client.to_string(),
    };
    let mut request: JoinRequest = body.parse()?;
    let group_timeout_ms = context.service.group_settings().session_timeout_ms(group);
    request.session_timeout_ms = request.session_timeout_ms.or(group_timeout_ms);
    let mut join = validate_join(request, client)?;
    let lease_ms = join.session_timeout_ms;
    let rebalance_ms = u64::from(join.rebalance_timeout_ms);
    let deadline = context.shard.now().monotonic.plus_ms(rebalance_ms);
    let is_new_member = join.member_id.is_empty() && join.instance_id.is_none();
    let rejection = loop {
        let joined = match context
            .service
            .groups()
            .join_incrementally(group, &join)
            .await
        {
            Ok(joined) => joined,
            Err(rejection) => break rejection,
        };
        join.member_id.clone_from(&joined.member_id);
        match sync(context, group, &joined).await {
            Ok(assignment) => return Ok(join_response(&joined, &assignment, lease_ms)),
            // Another rebalance started between join and sync. The client does not know its member
            // id yet, so rejoin on its behalf until the rebalance timeout.
            Err(Rejection::RebalanceInProgress) if context.shard.now().monotonic < deadline => {}
            Err(rejection) => break rejection,
        }
    };
    // The client never learns the id of a new member whose join failed, so the member would hold its
    // partitions until the lease expires.
    if is_new_member && !join.member_id.is_empty() {
        let member = LeavingMember {
            member_id: join.member_id,
            instance_id: None,
        };
        let _ = context
            .service
            .groups()
            .call(group, Leave(vec![member]))
            .await;
    }
    Err(rejection.into())
}

/// The entries that a member with this encoded subscription or assignment counts as.
fn member_entries(encoded: &Bytes) -> usize {
    1 + encoded.len() * DECODED_FACTOR / ENTRY_BYTES
}

/// Returns the member's assignment. If the member is the group leader, first computes and submits
/// all assignments.
async fn sync(
    context: &RequestContext,
    group: &str,
    joined: &Joined,
) -> Result<Assignment, Rejection> {
    let sync = Sync {
        fence: MemberFence {
            generation: joined.generation,
            member_id: joined.member_id.clone(),
            instance_id: None,
        },
        protocol_type: Some(joined.protocol_type.clone()),
        protocol: Some(joined.protocol.clone()),
        assignments: assign(context, joined).await?,
    };
    let assignment = context.service.groups().call(group, sync).await?.assignment;
    decode_assignment(&assignment).map_err(|_| Rejection::InconsistentGroupProtocol)
}

/// Computes the assignments of a classic group. Only its leader has received the members.
async fn assign(
    context: &RequestContext,
    joined: &Joined,
) -> Result<Vec<(String, Bytes)>, Rejection> {
    if joined.members.is_empty() {
        return Ok(Vec::new());
    }
    let service = &context.service;
    let entries = joined
        .members
        .iter()
        .map(|member| member_entries(&member.metadata));
    context.reserve_entries(entries.sum()).await?;
    // The assignors take time proportional to the members times the topics.
    let joined = Arc::new(joined.clone());
    let shared = Arc::clone(&joined);
    let mut counts = BTreeMap::new();
    for topic in service
        .meter()
        .offload(move || subscribed_topics(&shared))
        .await
    {
        consume_budget().await;
        if let Ok(count) = service.topics().read(&topic, Topic::partition_count) {
            counts.insert(topic, count);
        }
    }
    let assign = move || assign_as_leader(&joined, |topic| counts.get(topic).copied());
    service.meter().offload(assign).await
}

/// Renews the member's lease.
pub(crate) async fn heartbeat(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let fence = validate_heartbeat(body.parse()?)?;
    context
        .service
        .groups()
        .call(group, Heartbeat(fence))
        .await?;
    Ok(HttpResponse::no_content())
}

/// Removes the member from the group.
pub(crate) async fn leave_group(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let member = validate_leave(body.parse()?)?;
    let left = context.service.groups().call(group, Leave(vec![member]));
    for outcome in left.await? {
        outcome?;
    }
    Ok(HttpResponse::no_content())
}

/// Lists one page of groups in name order.
pub(crate) async fn list_groups(
    context: &mut RequestContext,
    page: &TenantPage,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(page.tenant.as_deref())?;
    let mut builder = PageBuilder::new(page.size, GroupEntry::bytes);
    let visit = async |listing: GroupListing| {
        let topics = context.service.groups().listed_topics(&listing);
        builder.offer(listing.group.clone(), GroupEntry { listing, topics })
    };
    let after = page.after.as_deref().unwrap_or_default();
    context.service.groups().list(after, visit).await?;
    let mut listed = builder.finish();
    // The coordinator does not know of workers without an id.
    let listings = listed.entries.iter().map(|entry| &entry.listing);
    let empty = listings
        .filter(|group| group.group_type == GroupType::Share && group.state == GroupState::Empty);
    let empty = Vec::from_iter(empty.map(|listing| listing.group.clone()));
    let shares = context.service.share_groups();
    let active = shares.with_workers(empty.iter().map(String::as_str)).await;
    for GroupEntry { listing, .. } in &mut listed.entries {
        if active.contains(listing.group.as_str()) {
            listing.state = GroupState::Stable;
        }
    }
    let work = entry_work(listed.entries.len());
    let encode = move || list_groups_response(&listed);
    Ok(offload_if_large(&context.service, work, encode).await)
}

/// Describes the group's state, members and lag.
pub(crate) async fn describe_group(
    context: &mut RequestContext,
    group: &str,
    query: &TenantQuery,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(query.tenant.as_deref())?;
    let mut description = context.service.groups().describe(group).await?;
    if description.state == GroupState::Dead {
        return Err(Rejection::GroupIdNotFound.into());
    }
    let members = description.members.iter();
    let entries = members
        .map(|member| member_entries(&member.assignment))
        .sum();
    context.reserve_entries(entries).await?;
    let progress = context.service.groups().progress(group).await?;
    let (lags, net_rate, shares) =
        partition_lags(context, group, &description, &progress, entries).await?;
    // The coordinator does not know of workers without an id.
    if description.state == GroupState::Empty
        && lags.iter().flat_map(|lag| &lag.share).any(has_worker)
    {
        description.state = GroupState::Stable;
    }
    let work_by_topic = context.service.lag().work(group, &shares).await;
    let dead_letters = work_by_topic
        .into_iter()
        .map(|(topic, work)| TopicDeadLetters {
            topic,
            waiting: (!work.is_incomplete).then_some(work.dead_letters),
        });
    let topics = TopicDetails {
        dead_letters: dead_letters.collect(),
        lost_offsets: lost_offsets(context, &progress),
        withheld: withheld_partitions(context, progress).await,
        orders: orders(context, group)?,
    };
    let group = group.to_owned();
    let now_ms = context.shard.now().wall.0;
    let work = entry_work(entries + lags.len() + topics.withheld.len());
    let encode =
        move || describe_group_response(&group, &description, &lags, &topics, net_rate, now_ms);
    Ok(offload_if_large(&context.service, work, encode).await)
}

/// The order of a share group in each topic that the principal may describe.
fn orders(context: &RequestContext, group: &str) -> Result<Vec<TopicOrder>, Rejection> {
    let service = &context.service;
    let subscriptions = service.subscriptions();
    let mut subscribed = subscriptions.list(group)?;
    subscribed.retain(|subscribed| subscribed.kind != SubscriptionKind::Consumer);
    let mut orders = Vec::from_iter(subscribed.iter().filter_map(|subscribed| {
        let order = subscriptions.order(subscribed.retry_topic)?;
        service.catalog(|catalog| {
            let topic = catalog.unaudited().topic(subscribed.source).ok()?;
            Some(order_view(&topic.name, order))
        })
    }));
    orders.sort_by(|a, b| a.topic.cmp(&b.topic));
    Ok(orders)
}

/// The lost offsets of the topics that the principal may describe.
fn lost_offsets(context: &RequestContext, progress: &GroupProgress) -> Vec<LostOffsets> {
    let lost = progress.subscriptions.iter().filter_map(|found| {
        let time_ms = found.loss.as_ref()?.offsets_at_ms?;
        let topic = context
            .service
            .catalog(|catalog| Some(catalog.unaudited().topic(found.topic).ok()?.name.clone()))?;
        Some(LostOffsets { topic, time_ms })
    });
    lost.collect()
}

/// The withheld partitions of the topics that the principal may describe.
async fn withheld_partitions(
    context: &RequestContext,
    progress: GroupProgress,
) -> Vec<WithheldView> {
    let service = &context.service;
    let mut views = Vec::new();
    for withheld in progress.withheld {
        consume_budget().await;
        let view = service.catalog(|catalog| {
            let topic = catalog.unaudited().topic(withheld.partition.topic);
            topic.map(|topic| withheld_view(&topic.name, &withheld))
        });
        views.extend(view);
    }
    views
}

/// Removes an empty group with its offsets, subscriptions and settings.
pub(crate) async fn delete_group(
    context: &mut RequestContext,
    group: &str,
    query: &TenantQuery,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(query.tenant.as_deref())?;
    consequences::require_unchanged(context, group).await?;
    context.service.groups().delete(group).await?;
    Ok(HttpResponse::no_content())
}

/// Returns the group's explicit settings.
pub(crate) async fn describe_group_settings(
    context: &mut RequestContext,
    group: &str,
    query: &TenantQuery,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(query.tenant.as_deref())?;
    Ok(group_settings_response(
        group,
        &context.service.group_settings().explicit(group)?,
    ))
}

/// Changes the group's settings and returns them.
pub(crate) async fn change_group_settings(
    context: &mut RequestContext,
    group: &str,
    query: &TenantQuery,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    context.service = context.service.viewing(query.tenant.as_deref())?;
    let values = Vec::from_iter(body.parse::<ChangeGroupSettingsRequest>()?.settings);
    context
        .service
        .group_settings()
        .alter(group, values, false, false)
        .await?;
    describe_group_settings(context, group, query).await
}

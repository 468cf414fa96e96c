//! `/v1/topics`: create, list, describe, change, delete.

pub mod schemas;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use corelog_api::TenantPage;
use corelog_engine::catalog::Placement;
use corelog_engine::controller::{TopicChange, TopicPlan, TopicRequest};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{LogId, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::settings::{Partitioner, TopicSettings};
use corelog_engine::metadata::{Replica, Topic, Votes};
use corelog_engine::operation::{DescribeReplicas, ToLeader};
use corelog_engine::partition::query::{DescribeConflict, DescribeHotKeys};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::http::partitioner::{add_latest_conflict, placement_view};
use corelog_net::http::slots::slots_view;
use corelog_net::http::topics::{
    ChangeTopicRequest, CreateTopicRequest, PartitionState, ReplicaRole, ReplicaState, TopicInfo,
    alter_topic_response, create_topic_response, describe_topic_response, expected_tag,
    list_topics_response, topic_settings_response, topic_usage, topic_usage_response,
};
use corelog_net::http::{HttpResponse, Listed, Problem};
use corelog_runtime::tenants::collect_yielding;
use futures_lite::future::zip;
use hyper::header::IF_MATCH;

use crate::http::context::{RequestContext, entry_work, offload_if_large};

/// A page of topics ends once their settings have this many bytes.
const PAGE_SETTINGS_BYTES: usize = 1 << 20;

/// A page of sizes has few topics, because their names are collected before memory is reserved.
const USAGE_PAGE_TOPICS: usize = 200;

/// A page of sizes ends once its topics have this many partitions.
const USAGE_PAGE_PARTITIONS: usize = 5_000;

/// A partition with its replicas and hot keys counts as this many entries.
const PARTITION_ENTRIES: usize = 6;

pub(crate) async fn create_topic(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    Ok(create_topic_response(&create(context, false).await?))
}

pub(crate) async fn validate_topic(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    create(context, true).await?;
    Ok(HttpResponse::no_content())
}

async fn create(context: &mut RequestContext, validate_only: bool) -> Result<TopicInfo, Problem> {
    let body = context.read_json().await?;
    let requested: CreateTopicRequest = body.parse()?;
    let (tenant, name) = match requested.name.split_once('/') {
        Some((tenant, name)) if context.service.is_operator() => (Some(tenant), name),
        _ => (None, requested.name.as_str()),
    };
    let partitions = match requested.partitions.map(i32::try_from) {
        None => -1,
        Some(Ok(partitions)) => partitions,
        Some(Err(_)) => return Err(Rejection::InvalidPartitions.into()),
    };
    let replication_factor = match requested.replication_factor.map(i16::try_from) {
        None => -1,
        Some(Ok(factor)) => factor,
        Some(Err(_)) => return Err(Rejection::InvalidReplicationFactor.into()),
    };
    let configs = requested.settings.into_iter();
    let request = TopicRequest {
        name: name.to_owned(),
        partitions,
        replication_factor,
        configs: configs.map(|(key, value)| (key, Some(value))).collect(),
        validate_only,
        ..TopicRequest::default()
    };
    let owner = context.service.viewing(tenant).map_err(|error| {
        if error.rejection != Rejection::UnknownTenant {
            return error;
        }
        let detail = format!("a topic name may contain / only after a tenant, and {error}");
        DetailedRejection::new(Rejection::InvalidTopic, detail)
    })?;
    let plan = owner.topics().create(request).await?;
    let name = owner.viewed_topic(name.to_owned());
    Ok(info_from_plan(context, &name, &plan))
}

pub(crate) async fn change_topic(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let body = context.read_json().await?;
    let requested: ChangeTopicRequest = body.parse()?;
    let access = if requested.partitions.is_some() || !requested.move_slots.is_empty() {
        TopicAccess::Alter
    } else {
        TopicAccess::AlterConfigs
    };
    let (id, tag) = context
        .service
        .topics()
        .read_for(access, topic, |topic| (topic.id, topic.tag()))?;
    let change = TopicChange {
        topic: id,
        settings: requested.settings.into_iter().collect(),
        partitions: requested.partitions,
        moved_slots: requested.move_slots,
        expected: expected_tag(context.header(IF_MATCH), tag)?,
        validate_only: requested.validate_only,
        ..TopicChange::default()
    };
    let plan = context.service.topics().alter(change).await;
    let info = info_from_plan(context, topic, &plan?);
    Ok(alter_topic_response(&info, requested.validate_only))
}

/// Internal topics are not listed.
pub(crate) async fn list_topics(
    context: &mut RequestContext,
    page: &TenantPage,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(page.tenant.as_deref())?;
    let mut topics = Vec::new();
    let mut settings_bytes = 0;
    let mut has_more = false;
    let visit = |topic: &Topic| {
        if topic.internal {
            return ControlFlow::Continue(());
        }
        has_more = topics.len() == page.size || settings_bytes >= PAGE_SETTINGS_BYTES;
        if has_more {
            return ControlFlow::Break(());
        }
        let info = topic_info(context, &topic.name, topic);
        settings_bytes += info.settings.values().map(String::len).sum::<usize>();
        topics.push(info);
        ControlFlow::Continue(())
    };
    let after = page.after.as_deref().unwrap_or_default();
    context.service.topics().visit(after, visit).await?;
    let work = settings_bytes + entry_work(topics.len());
    let listed = Listed {
        entries: topics,
        has_more,
    };
    let encode = move || list_topics_response(&listed);
    Ok(offload_if_large(&context.service, work, encode).await)
}

/// Internal topics are not listed.
pub(crate) async fn list_topic_usage(
    context: &mut RequestContext,
    page: &TenantPage,
) -> Result<HttpResponse, Problem> {
    context.service = context.service.viewing(page.tenant.as_deref())?;
    let size = page.size.min(USAGE_PAGE_TOPICS);
    let mut topics = Vec::new();
    let mut partition_count = 0;
    let mut has_more = false;
    let visit = |topic: &Topic| {
        if topic.internal {
            return ControlFlow::Continue(());
        }
        has_more = topics.len() == size || partition_count >= USAGE_PAGE_PARTITIONS;
        if has_more {
            return ControlFlow::Break(());
        }
        partition_count += topic.partition_count() as usize;
        topics.push((topic.name.clone(), topic.id, topic.partition_count()));
        ControlFlow::Continue(())
    };
    let after = page.after.as_deref().unwrap_or_default();
    context.service.topics().visit(after, visit).await?;
    let entries = topics.len() + partition_count;
    context.reserve_entries(entries).await?;
    let mut partitions = Vec::with_capacity(partition_count);
    for &(_, topic, count) in &topics {
        let indexes = (0..count).map(PartitionIndex);
        partitions.extend(indexes.map(|partition| PartitionId { topic, partition }));
    }
    let described = context.service.partitions().describe(&partitions).await;
    let mut described = described.into_iter();
    let usages = topics
        .into_iter()
        .map(|(name, id, count)| topic_usage(name, id, described.by_ref().take(count as usize)));
    Ok(topic_usage_response(Listed {
        entries: usages.collect(),
        has_more,
    }))
}

pub(crate) async fn describe_topic_settings(
    context: &RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let topics = context.service.topics();
    let described = topics.read_for(TopicAccess::DescribeConfigs, topic, |topic| {
        topic.settings.describe(topic.partitioner)
    })?;
    Ok(topic_settings_response(described))
}

pub(crate) async fn describe_topic(
    context: &RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let mut info = context
        .service
        .topics()
        .read_administered(topic, |found| TopicInfo {
            slots: found.slot_map.as_deref().map(slots_view),
            placement: found.checked_hashes().map(placement_view),
            ..topic_info(context, topic, found)
        })?;
    let entries = PARTITION_ENTRIES * info.partitions as usize;
    context.reserve_entries(entries).await?;
    let partitions: Vec<PartitionId> = (0..info.partitions)
        .map(|partition| PartitionId {
            topic: info.id,
            partition: PartitionIndex(partition),
        })
        .collect();
    // Run all concurrently, because each waits for unavailable leaders.
    let described = context.service.partitions().describe(&partitions);
    let match_offsets = context
        .service
        .partitions()
        .call_each(partitions.iter().map(|id| Ok(DescribeReplicas(*id))));
    let shows_keys = context.service.topics().permits_hot_keys(info.id);
    let queried = if shows_keys { &partitions[..] } else { &[] };
    let hot_keys = context
        .service
        .partitions()
        .call_each(queried.iter().map(|id| Ok(ToLeader(*id, DescribeHotKeys))));
    let checked = if info.placement.is_some() {
        &partitions[..]
    } else {
        &[]
    };
    let conflicts = context
        .service
        .partitions()
        .call_each(checked.iter().map(|id| Ok(ToLeader(*id, DescribeConflict))));
    let ((described, responses), (hot_keys, conflicts)) =
        zip(zip(described, match_offsets), zip(hot_keys, conflicts)).await;
    if let Some(placement) = &mut info.placement {
        add_latest_conflict(placement, conflicts.into_iter().flatten().flatten());
    }
    let states: Vec<PartitionState> = partitions
        .iter()
        .map(|id| id.partition)
        .zip(described)
        .collect();
    let view = context.shard.cluster_view();
    let replicas = partitions.iter().zip(responses).map(|(id, response)| {
        let match_offsets = response.unwrap_or_default();
        context
            .service
            .catalog(|catalog| replica_states(catalog.placement(), &view, *id, &match_offsets))
    });
    let replicas = collect_yielding(replicas).await;
    let encode = move || describe_topic_response(&info, &states, &replicas, &hot_keys);
    Ok(offload_if_large(&context.service, entry_work(entries), encode).await)
}

/// Returns the placement, role and progress of a partition's replicas, using the match offsets
/// reported by its leader.
fn replica_states(
    placement: Placement<'_>,
    view: &ClusterView,
    id: PartitionId,
    match_offsets: &[(LogId, Option<Offset>)],
) -> Vec<ReplicaState> {
    let Some(partition) = placement.partition(id) else {
        return Vec::new();
    };
    let leader = if placement.has_outdated_leader(view, id, partition) {
        None
    } else {
        placement
            .active_leader(partition)
            .map(|replica| replica.log_id)
    };
    let state = |replica: &Replica| {
        let match_offset = match_offsets
            .iter()
            .find(|(log_id, _)| *log_id == replica.log_id);
        let broker = placement.broker(replica.broker);
        ReplicaState {
            broker: replica.broker.get(),
            zone: broker.map(|broker| broker.zone.clone()).unwrap_or_default(),
            core: replica.core.get(),
            role: match replica {
                replica if replica.marked_lost => ReplicaRole::Lost,
                replica if leader == Some(replica.log_id) => ReplicaRole::Leader,
                replica if replica.votes == Votes::default() => ReplicaRole::Learner,
                _ => ReplicaRole::Voter,
            }
            .into(),
            match_offset: match_offset
                .and_then(|(_, match_offset)| *match_offset)
                .map(Offset::get),
            in_sync: placement.is_in_sync(view, id, partition, replica),
        }
    };
    partition.replicas.iter().map(state).collect()
}

pub(crate) async fn delete_topic(
    context: &RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    let (id, tag) = context
        .service
        .topics()
        .read_for(TopicAccess::Delete, topic, |topic| (topic.id, topic.tag()))?;
    let expected = expected_tag(context.header(IF_MATCH), tag)?;
    context.service.topics().delete(id, expected).await?;
    Ok(HttpResponse::no_content())
}

fn info_from_plan(context: &RequestContext, name: &str, plan: &TopicPlan) -> TopicInfo {
    TopicInfo {
        name: name.to_owned(),
        id: plan.topic,
        partitions: plan.partitions,
        durability: plan.settings.durability,
        settings: explicit_settings(context, name, &plan.settings, plan.partitioner),
        tag: plan.tag(),
        slots: None,
        placement: None,
    }
}

fn topic_info(context: &RequestContext, name: &str, topic: &Topic) -> TopicInfo {
    TopicInfo {
        name: name.to_owned(),
        id: topic.id,
        partitions: topic.partition_count(),
        durability: topic.settings.durability,
        settings: explicit_settings(context, name, &topic.settings, topic.partitioner),
        tag: topic.tag(),
        slots: None,
        placement: None,
    }
}

/// Returns the settings that were set explicitly, or none if the principal may not see them.
fn explicit_settings(
    context: &RequestContext,
    topic: &str,
    settings: &TopicSettings,
    partitioner: Partitioner,
) -> BTreeMap<String, String> {
    if !context
        .service
        .permits(Action::Topic(TopicAccess::DescribeConfigs, topic))
    {
        return BTreeMap::new();
    }
    settings.explicit_values(partitioner)
}

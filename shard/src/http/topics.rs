//! `/v1/topics`: create, list, describe, change, delete.

use std::collections::BTreeMap;

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::controller::{TopicChange, TopicPlan, TopicRequest};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{LogId, Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::settings::SettingDescription;
use corelog_engine::metadata::{DetailedRejection, Image, Replica, Topic, TopicTag, Votes};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_net::http::topics::{
    ChangeTopicBody, CreateTopicBody, PartitionState, ReplicaState, TopicInfo,
    alter_topic_response, create_topic_response, describe_topic_response, expected_tag,
    list_topics_response,
};
use corelog_net::http::{HttpResponse, Page, Problem, parse_body};
use futures_lite::future::zip;
use hyper::header::IF_MATCH;

use super::context::RequestContext;

/// Converts a controller error to a problem response that includes its details.
pub(super) fn rejection_problem(rejection: DetailedRejection) -> Problem {
    Problem::rejected(rejection.rejection).with_detail(rejection.detail)
}

/// `POST /v1/topics`.
pub(super) async fn create(context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    context.admit(RequestClass::Creation)?;
    let body = context.read_body(1).await?;
    let requested: CreateTopicBody = parse_body(&body)?;
    context.authorize(Action::AlterTopic(&requested.name))?;
    let partitions = match requested.partitions.map(i32::try_from) {
        None => -1,
        Some(Ok(partitions)) => partitions,
        Some(Err(_)) => return Err(Rejection::InvalidPartitions.into()),
    };
    let configs = requested.settings.into_iter();
    let request = TopicRequest {
        tenant: context.principal.tenant.clone(),
        name: requested.name.clone(),
        partitions,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: configs.map(|(key, value)| (key, Some(value))).collect(),
        validate_only: false,
    };
    let plan = context.shard.create_topic(request).await;
    let plan = plan.map_err(rejection_problem)?;
    Ok(create_topic_response(&contract_from_plan(
        &requested.name,
        &plan,
    )))
}

/// `PATCH /v1/topics/{topic}`.
pub(super) async fn change(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::AlterTopic(topic))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let requested: ChangeTopicBody = parse_body(&body)?;
    let (id, tag) = topic_id_and_tag(context, topic)?;
    let change = TopicChange {
        topic: id,
        settings: requested.settings.into_iter().collect(),
        partitions: requested.partitions,
        expected: expected_tag(context.header(IF_MATCH), tag)?,
        validate_only: requested.validate_only,
        ..TopicChange::default()
    };
    let plan = context.shard.alter_topic(change).await;
    let contract = contract_from_plan(topic, &plan.map_err(rejection_problem)?);
    Ok(alter_topic_response(&contract, requested.validate_only))
}

/// `GET /v1/topics`. Internal topics are not listed.
pub(super) fn list(context: &RequestContext, page: &Page) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseCluster)?;
    context.admit(RequestClass::Other)?;
    let mut contracts: Vec<TopicInfo> = context.image(|image, tenant| {
        let is_after = |topic: &&Topic| page.after.as_ref().is_none_or(|name| topic.name > *name);
        let listed = image.topics_of(tenant).filter(|topic| !topic.internal);
        let on_page = listed.filter(is_after).take(page.size + 1);
        on_page.map(contract).collect()
    });
    let has_more = contracts.len() > page.size;
    contracts.truncate(page.size);
    Ok(list_topics_response(&contracts, has_more))
}

/// `GET /v1/topics/{topic}`.
pub(super) async fn describe(
    context: &RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::ReadTopic(topic))?;
    context.admit(RequestClass::Other)?;
    let contract = context
        .image(|image, tenant| image.topic_named(tenant, topic).map(contract))
        .ok_or(Rejection::UnknownTopicOrPartition)?;
    let partitions: Vec<PartitionId> = (0..contract.partitions)
        .map(|partition| PartitionId {
            topic: contract.id,
            partition: PartitionIndex(partition),
        })
        .collect();
    // Run both concurrently, because each waits for unavailable leaders.
    let described = context.describe_partitions(&partitions);
    let match_offsets = context.request_each(&partitions, Request::DescribeReplicas);
    let (described, responses) = zip(described, match_offsets).await;
    let states: Vec<PartitionState> = partitions
        .iter()
        .map(|id| id.partition)
        .zip(described)
        .collect();
    let view = context.shard.cluster_view();
    let replicas: Vec<Vec<ReplicaState>> = partitions
        .iter()
        .zip(responses)
        .map(|(id, response)| {
            let match_offsets = match response {
                Ok(Response::Replicas(match_offsets)) => match_offsets,
                _ => Vec::new(),
            };
            context.image(|image, _| replica_states(image, &view, *id, &match_offsets))
        })
        .collect();
    Ok(describe_topic_response(&contract, &states, &replicas))
}

/// Returns the placement, role and progress of a partition's replicas, using the match offsets
/// reported by its leader.
fn replica_states(
    image: &Image,
    view: &ClusterView,
    id: PartitionId,
    match_offsets: &[(LogId, Option<Offset>)],
) -> Vec<ReplicaState> {
    let Some(partition) = image.partition(id) else {
        return Vec::new();
    };
    let leader = image.active_leader(partition).map(|replica| replica.log_id);
    let state = |replica: &Replica| {
        let match_offset = match_offsets
            .iter()
            .find(|(log_id, _)| *log_id == replica.log_id);
        let broker = image.broker(replica.broker);
        ReplicaState {
            broker: replica.broker.get(),
            zone: broker.map(|broker| broker.zone.clone()).unwrap_or_default(),
            core: replica.core.get(),
            role: match replica {
                replica if replica.marked_lost => "lost",
                replica if leader == Some(replica.log_id) => "leader",
                replica if replica.votes == Votes::default() => "learner",
                _ => "voter",
            },
            match_offset: match_offset
                .and_then(|(_, match_offset)| *match_offset)
                .map(Offset::get),
            in_sync: view.is_in_sync(image, id, partition, replica),
        }
    };
    partition.replicas.iter().map(state).collect()
}

/// `DELETE /v1/topics/{topic}`.
pub(super) async fn delete(context: &RequestContext, topic: &str) -> Result<HttpResponse, Problem> {
    context.authorize(Action::AlterTopic(topic))?;
    context.admit(RequestClass::Other)?;
    let (id, tag) = topic_id_and_tag(context, topic)?;
    let expected = expected_tag(context.header(IF_MATCH), tag)?;
    let deleted = context.shard.delete_topic(id, expected).await;
    deleted.map_err(rejection_problem)?;
    Ok(HttpResponse::no_content())
}

/// Returns the topic's id and its current entity tag.
fn topic_id_and_tag(
    context: &RequestContext,
    topic: &str,
) -> Result<(TopicId, TopicTag), Rejection> {
    let found = context.image(|image, tenant| {
        let found = image.topic_named(tenant, topic);
        found.map(|found| (found.id, found.tag()))
    });
    found.ok_or(Rejection::UnknownTopicOrPartition)
}

fn contract_from_plan(name: &str, plan: &TopicPlan) -> TopicInfo {
    TopicInfo {
        name: name.to_owned(),
        id: plan.topic,
        partitions: plan.partitions,
        durability: plan.settings.durability,
        settings: explicit_settings(plan.settings.describe(plan.partitioner)),
        tag: plan.tag(),
    }
}

fn contract(topic: &Topic) -> TopicInfo {
    TopicInfo {
        name: topic.name.clone(),
        id: topic.id,
        partitions: topic.partition_count(),
        durability: topic.settings.durability,
        settings: explicit_settings(topic.settings.describe(topic.partitioner)),
        tag: topic.tag(),
    }
}

/// Returns the settings that were set explicitly.
fn explicit_settings(settings: Vec<SettingDescription>) -> BTreeMap<String, String> {
    let overrides = settings.into_iter().filter(|setting| !setting.is_default);
    overrides
        .map(|setting| (setting.name.to_owned(), setting.value))
        .collect()
}

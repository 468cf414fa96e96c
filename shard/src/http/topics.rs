//! `/v1/topics`: create, list, describe, change, delete.

use std::collections::BTreeMap;

use corelog_engine::admission::{Action, Load};
use corelog_engine::health::ClusterView;
use corelog_engine::identity::{LogId, Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::metadata::decisions::{TopicChange, TopicPlan, TopicRequest};
use corelog_engine::metadata::settings::SettingDescription;
use corelog_engine::metadata::{Image, Refusal, Replica, Topic, TopicTag, Votes};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_net::http::topics::{
    ChangeTopicBody, CreateTopicBody, PartitionState, ReplicaState, TopicContract, expected_tag,
    topic_answer, topic_changed_answer, topic_created_answer, topics_answer,
};
use corelog_net::http::{Answer, Page, Problem, parse_body};
use futures_lite::future::zip;
use hyper::header::IF_MATCH;

use super::exchange::Exchange;

/// A refusal by the control plane, with its reason.
pub(super) fn refused(refusal: Refusal) -> Problem {
    Problem::rejected(refusal.rejection).with_detail(refusal.detail)
}

/// `POST /v1/topics`.
pub(super) async fn create(exchange: &mut Exchange) -> Result<Answer, Problem> {
    exchange.admit(Load::Creation)?;
    let body = exchange.read_body(1).await?;
    let wanted: CreateTopicBody = parse_body(&body)?;
    exchange.authorize(Action::AlterTopic(&wanted.name))?;
    let partitions = match wanted.partitions.map(i32::try_from) {
        None => -1,
        Some(Ok(partitions)) => partitions,
        Some(Err(_)) => return Err(Rejection::InvalidPartitions.into()),
    };
    let configs = wanted.settings.into_iter();
    let request = TopicRequest {
        tenant: exchange.principal.tenant.clone(),
        name: wanted.name.clone(),
        partitions,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: configs.map(|(key, value)| (key, Some(value))).collect(),
        validate_only: false,
    };
    let plan = exchange.shard.create_topic(request).await;
    let plan = plan.map_err(refused)?;
    Ok(topic_created_answer(&planned(&wanted.name, &plan)))
}

/// `PATCH /v1/topics/{topic}`.
pub(super) async fn change(exchange: &mut Exchange, topic: &str) -> Result<Answer, Problem> {
    exchange.authorize(Action::AlterTopic(topic))?;
    exchange.admit(Load::Other)?;
    let body = exchange.read_body(1).await?;
    let wanted: ChangeTopicBody = parse_body(&body)?;
    let (id, tag) = known(exchange, topic)?;
    let change = TopicChange {
        topic: id,
        settings: wanted.settings.into_iter().collect(),
        partitions: wanted.partitions,
        expected: expected_tag(exchange.header(IF_MATCH), tag)?,
        validate_only: wanted.validate_only,
        ..TopicChange::default()
    };
    let plan = exchange.shard.change_topic(change).await;
    let contract = planned(topic, &plan.map_err(refused)?);
    Ok(topic_changed_answer(&contract, wanted.validate_only))
}

/// `GET /v1/topics`. The broker's own topics are not listed.
pub(super) fn list(exchange: &Exchange, page: &Page) -> Result<Answer, Problem> {
    exchange.authorize(Action::UseCluster)?;
    exchange.admit(Load::Other)?;
    let mut contracts: Vec<TopicContract> = exchange.image(|image, tenant| {
        let is_after = |topic: &&Topic| page.after.as_ref().is_none_or(|name| topic.name > *name);
        let listed = image.topics_of(tenant).filter(|topic| !topic.internal);
        let on_page = listed.filter(is_after).take(page.size + 1);
        on_page.map(contract).collect()
    });
    let more = contracts.len() > page.size;
    contracts.truncate(page.size);
    Ok(topics_answer(&contracts, more))
}

/// `GET /v1/topics/{topic}`.
pub(super) async fn describe(exchange: &Exchange, topic: &str) -> Result<Answer, Problem> {
    exchange.authorize(Action::ReadTopic(topic))?;
    exchange.admit(Load::Other)?;
    let contract = exchange
        .image(|image, tenant| image.topic_named(tenant, topic).map(contract))
        .ok_or(Rejection::UnknownTopicOrPartition)?;
    let partitions: Vec<PartitionId> = (0..contract.partitions)
        .map(|partition| PartitionId {
            topic: contract.id,
            partition: PartitionIndex(partition),
        })
        .collect();
    // Both at once: leaders that are gone are waited for.
    let described = exchange.describe_each(&partitions);
    let ends = exchange.ask_each(&partitions, Request::DescribeReplicas);
    let (described, answers) = zip(described, ends).await;
    let states: Vec<PartitionState> = partitions
        .iter()
        .map(|id| id.partition)
        .zip(described)
        .collect();
    let view = exchange.shard.cluster_view();
    let replicas: Vec<Vec<ReplicaState>> = partitions
        .iter()
        .zip(answers)
        .map(|(id, answer)| {
            let ends = match answer {
                Ok(Response::Replicas(ends)) => ends,
                _ => Vec::new(),
            };
            exchange.image(|image, _| replica_states(image, &view, *id, &ends))
        })
        .collect();
    Ok(topic_answer(&contract, &states, &replicas))
}

/// Where the copies of a partition are, and how far, by what its leader knows.
fn replica_states(
    image: &Image,
    view: &ClusterView,
    id: PartitionId,
    ends: &[(LogId, Option<Offset>)],
) -> Vec<ReplicaState> {
    let Some(partition) = image.partition(id) else {
        return Vec::new();
    };
    let leader = image.leader_in_office(partition).map(|one| one.log_id);
    let state = |replica: &Replica| {
        let end = ends.iter().find(|(log_id, _)| *log_id == replica.log_id);
        let broker = image.broker(replica.broker);
        ReplicaState {
            broker: replica.broker.get(),
            zone: broker.map(|broker| broker.zone.clone()).unwrap_or_default(),
            core: replica.core.get(),
            role: match replica {
                replica if replica.struck => "lost",
                replica if leader == Some(replica.log_id) => "leader",
                replica if replica.votes == Votes::default() => "learner",
                _ => "voter",
            },
            agreed_end: end.and_then(|(_, end)| *end).map(Offset::get),
            in_sync: view.is_in_sync(image, id, partition, replica),
        }
    };
    partition.replicas.iter().map(state).collect()
}

/// `DELETE /v1/topics/{topic}`.
pub(super) async fn delete(exchange: &Exchange, topic: &str) -> Result<Answer, Problem> {
    exchange.authorize(Action::AlterTopic(topic))?;
    exchange.admit(Load::Other)?;
    let (id, tag) = known(exchange, topic)?;
    let expected = expected_tag(exchange.header(IF_MATCH), tag)?;
    let deleted = exchange.shard.delete_topic(id, expected).await;
    deleted.map_err(refused)?;
    Ok(Answer::done())
}

/// The topic, and what stands for its present state.
fn known(exchange: &Exchange, topic: &str) -> Result<(TopicId, TopicTag), Rejection> {
    let known = exchange.image(|image, tenant| {
        let known = image.topic_named(tenant, topic);
        known.map(|known| (known.id, known.tag()))
    });
    known.ok_or(Rejection::UnknownTopicOrPartition)
}

fn planned(name: &str, plan: &TopicPlan) -> TopicContract {
    TopicContract {
        name: name.to_owned(),
        id: plan.topic,
        partitions: plan.partitions,
        durability: plan.settings.durability,
        settings: explicit(plan.settings.describe(plan.partitioner)),
        tag: plan.tag(),
    }
}

fn contract(topic: &Topic) -> TopicContract {
    TopicContract {
        name: topic.name.clone(),
        id: topic.id,
        partitions: topic.partition_count(),
        durability: topic.settings.durability,
        settings: explicit(topic.settings.describe(topic.partitioner)),
        tag: topic.tag(),
    }
}

/// The settings that somebody asked for.
fn explicit(settings: Vec<SettingDescription>) -> BTreeMap<String, String> {
    let asked_for = settings.into_iter().filter(|setting| !setting.is_default);
    asked_for
        .map(|setting| (setting.name.to_owned(), setting.value))
        .collect()
}

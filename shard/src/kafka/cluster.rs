//! Cluster discovery: ApiVersions, Metadata, DescribeTopicPartitions, DescribeCluster, FindCoordinator.

use std::collections::BTreeMap;

use corelog_engine::catalog::Catalog;
use corelog_engine::controller::TopicRequest;
use corelog_engine::metadata::Topic;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::{GroupAccess, TransactionAccess};
use corelog_net::kafka::cluster::{self, CoordinatorKind};
use corelog_net::kafka::{TopicKey, describe_partitions, node_id, transactions, unique_by};
use corelog_runtime::tenants::{ENTRIES_PER_POLL, collect_yielding, consume_budget};
use corelog_wire::{
    ApiVersionsRequest, ApiVersionsResponse, Coordinator, DescribeClusterRequest,
    DescribeClusterResponse, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, MetadataResponseTopic, Uuid, WireString,
};

use super::call::{Call, Pending};
use crate::shard::Shard;

/// First version of FindCoordinator with a list of keys (KIP-699).
pub(super) const KEY_LIST_FROM: i16 = 4;

/// ApiVersions: returns the supported versions and the cluster's features.
pub(super) fn api_versions(shard: &Shard, request: &ApiVersionsRequest) -> ApiVersionsResponse {
    let mut response = ApiVersionsResponse::answering(request);
    if shard.supports_transactions() {
        transactions::advertise(&mut response);
    }
    response
}

/// Metadata: returns brokers, topics and leaders. If both the request and the broker allow
/// auto-creation, missing topics are created first and included in the response.
pub(super) fn metadata(call: Call, request: MetadataRequest) -> Pending {
    let with_operations = request.include_topic_authorized_operations;
    if request.requests_all_topics(call.version) {
        let topics = call.service.catalog(|catalog| {
            let entry = |topic| topic_entry(&call, catalog, topic, with_operations);
            catalog.topics().map(entry).collect()
        });
        return call.ready(&metadata_response(&call, &request, topics));
    }
    let listed_topics = request.topics.as_deref().unwrap_or_default();
    let requested: Vec<MetadataRequestTopic> =
        unique_by(listed_topics, topic_key).cloned().collect();
    let auto_create = request.allow_auto_topic_creation && call.shard.settings().auto_create_topics;
    let needs_creation = |topic| auto_create && missing_topic(&call, topic).is_some();
    if requested.len() <= ENTRIES_PER_POLL && !requested.iter().any(needs_creation) {
        let topics = requested
            .iter()
            .map(|topic| describe(&call, topic, with_operations))
            .collect();
        return call.ready(&metadata_response(&call, &request, topics));
    }
    Pending::deferred(async move {
        let mut rejections = BTreeMap::new();
        for topic in requested.iter().filter(|_| auto_create) {
            consume_budget().await;
            let Some(name) = missing_topic(&call, topic) else {
                continue;
            };
            match create(&call, &name).await {
                Ok(()) | Err(Rejection::TopicAlreadyExists) => {}
                Err(rejection) => {
                    rejections.insert(name, rejection);
                }
            }
        }
        let topic = |requested: &MetadataRequestTopic| {
            let rejection = requested
                .name
                .as_ref()
                .and_then(|name| rejections.get_key_value(name));
            match rejection {
                Some((name, rejection)) => {
                    cluster::metadata_topic_error(Some(name.clone()), Uuid::ZERO, *rejection)
                }
                None => describe(&call, requested, with_operations),
            }
        };
        let topics = collect_yielding(requested.iter().map(topic)).await;
        call.respond(&metadata_response(&call, &request, topics))
    })
}

fn metadata_response(
    call: &Call,
    request: &MetadataRequest,
    topics: Vec<MetadataResponseTopic>,
) -> MetadataResponse {
    let settings = call.shard.settings();
    let mut response = MetadataResponse {
        brokers: call
            .service
            .catalog(|catalog| cluster::metadata_brokers(catalog.placement(), call.addressing)),
        cluster_id: Some(WireString::from(settings.cluster.as_str())),
        controller_id: node_id(settings.controller_id()),
        topics,
        ..MetadataResponse::default()
    };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = call.service.cluster_operations();
    }
    response
}

pub(super) fn topic_key(topic: &MetadataRequestTopic) -> TopicKey {
    match &topic.name {
        Some(name) => TopicKey::Name(name.clone()),
        None => TopicKey::new(&WireString::default(), topic.topic_id, true),
    }
}

fn describe(
    call: &Call,
    requested: &MetadataRequestTopic,
    with_operations: bool,
) -> MetadataResponseTopic {
    let described = call.service.catalog(|catalog| {
        let topic = match &requested.name {
            Some(name) => cluster::find_topic(catalog, name)?,
            None => catalog.topic(&topic_key(requested))?,
        };
        Ok(topic_entry(call, catalog, topic, with_operations))
    });
    described.unwrap_or_else(|rejection| {
        cluster::metadata_topic_error(requested.name.clone(), requested.topic_id, rejection)
    })
}

fn topic_entry(
    call: &Call,
    catalog: Catalog<'_>,
    topic: &Topic,
    with_operations: bool,
) -> MetadataResponseTopic {
    let view = call.shard.cluster_view();
    cluster::metadata_topic(catalog, &view, call.addressing, topic, with_operations)
}

fn missing_topic(call: &Call, requested: &MetadataRequestTopic) -> Option<WireString> {
    let name = requested.name.as_ref()?;
    let error = call
        .service
        .catalog(|catalog| catalog.unaudited().topic(name).err())?;
    (error == Rejection::UnknownTopicOrPartition && check_topic_name(name).is_ok())
        .then(|| name.clone())
}

async fn create(call: &Call, name: &str) -> Result<(), Rejection> {
    let request = TopicRequest {
        name: name.to_owned(),
        partitions: -1,
        replication_factor: -1,
        ..TopicRequest::default()
    };
    let created = call.service.create_topic(request).await;
    created.map(drop).map_err(|rejection| rejection.rejection)
}

/// DescribeCluster: returns the brokers without topic metadata.
pub(super) fn describe_cluster(
    call: &Call,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    /// The endpoint type of brokers, as opposed to controllers (KIP-919).
    const ENDPOINT_TYPE_BROKER: i8 = 1;
    let settings = call.shard.settings();
    let with_operations = request.include_cluster_authorized_operations;
    let mut response = call.service.catalog(|catalog| {
        let controller = settings.controller_id();
        cluster::describe_cluster(
            catalog.placement(),
            call.addressing,
            &settings.cluster,
            controller,
            with_operations.then(|| call.service.cluster_operations()),
        )
    });
    if request.endpoint_type != ENDPOINT_TYPE_BROKER {
        response.error_code = ErrorCode::MISMATCHED_ENDPOINT_TYPE;
        response.error_message = Some(WireString::from_static(
            "this listener supports only the broker endpoint type",
        ));
    }
    response
}

/// DescribeTopicPartitions (KIP-966): describes topics by name, paginated by partition.
pub(super) fn describe_topic_partitions(
    call: &Call,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let view = call.shard.cluster_view();
    call.service
        .catalog(|catalog| describe_partitions::describe(catalog, &view, call.addressing, &request))
}

/// FindCoordinator: returns the broker that coordinates each group or transactional id.
pub(super) fn find_coordinator(call: Call, request: FindCoordinatorRequest) -> Pending {
    Pending::deferred(async move {
        let kind = CoordinatorKind::from_code(request.key_type);
        if call.version < KEY_LIST_FROM {
            let found = coordinator(&call, kind, request.key).await;
            return call.respond(&cluster::single_coordinator_response(found));
        }
        let mut response = FindCoordinatorResponse::default();
        for key in request.coordinator_keys {
            consume_budget().await;
            response
                .coordinators
                .push(coordinator(&call, kind, key).await);
        }
        call.respond(&response)
    })
}

async fn coordinator(call: &Call, kind: CoordinatorKind, key: WireString) -> Coordinator {
    let service = &call.service;
    let partition = match kind {
        CoordinatorKind::Group => service
            .require_group(GroupAccess::Describe, &key)
            .and_then(|()| service.coordinator(&key)),
        CoordinatorKind::Transaction => {
            service
                .require_transaction_coordinator(TransactionAccess::Describe, &key)
                .await
        }
        CoordinatorKind::Other => Err(Rejection::InvalidRequest),
    };
    let node = service.catalog(|catalog| {
        cluster::find_coordinator(catalog.placement(), call.addressing, partition?)
    });
    cluster::coordinator_entry(key, node)
}

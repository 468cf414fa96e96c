//! Cluster discovery: ApiVersions, Metadata, DescribeTopicPartitions, DescribeCluster, FindCoordinator.

pub mod configs;
pub mod failover;
pub mod quorum;
pub mod replicas;

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::catalog::Catalog;
use corelog_engine::ids::TopicId;
use corelog_engine::metadata::Topic;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::{GroupAccess, TopicAccess, TransactionAccess};
use corelog_engine::transaction::ID_BYTES_MAX;
use corelog_net::kafka::cluster::{self, CoordinatorKind};
use corelog_net::kafka::describe_partitions::Page;
use corelog_net::kafka::{TopicKey, node_id, unique_by};
use corelog_runtime::tenants::{collect_yielding, consume_budget, consume_entries};
use corelog_wire::{
    ApiVersionsRequest, ApiVersionsResponse, Coordinator, DescribeClusterRequest,
    DescribeClusterResponse, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, MetadataResponseTopic, Uuid, WireString,
};

use crate::kafka::call::Call;
use crate::service::catalog::read_slot_map;

/// First version of FindCoordinator with a list of keys (KIP-699).
const KEY_LIST_FROM: i16 = 4;

/// First version of Metadata whose response may have a null topic name.
const NULL_NAME_FROM: i16 = 12;

/// The memory of a partition in a Metadata response and its encoding, in bytes.
const PARTITION_BYTES: usize = 256;

/// ApiVersions: returns the supported versions and the cluster's features.
pub(crate) fn api_versions(request: &ApiVersionsRequest) -> ApiVersionsResponse {
    let mut response = ApiVersionsResponse::answering(request);
    cluster::advertise_features(&mut response);
    response
}

/// Metadata: returns brokers, topics and leaders. If both the request and the broker allow
/// auto-creation, missing topics are created first and included in the response.
///
/// With `hides_paused`, the partitions that a cutover has paused have no leader. A producer then queues their records in
/// order, whereas it could reorder or fail those that are rejected.
pub(crate) async fn metadata(
    call: &Call,
    request: MetadataRequest,
    hides_paused: bool,
) -> MetadataResponse {
    let with_operations = request.include_topic_authorized_operations;
    let mut topics = if request.requests_all_topics(call.version) {
        all_topics(call, with_operations).await
    } else {
        requested_topics(call, &request).await
    };
    if hides_paused {
        topics
            .iter_mut()
            .for_each(|topic| hide_paused_leaders(call, topic));
    }
    metadata_response(call, &request, topics)
}

fn hide_paused_leaders(call: &Call, topic: &mut MetadataResponseTopic) {
    read_slot_map(&call.shard, TopicId(topic.topic_id.0), |map| {
        let Some(map) = map else {
            return;
        };
        for partition in &mut topic.partitions {
            if map.is_paused(partition.partition_index.unsigned_abs()) {
                partition.error_code = corelog_wire::ErrorCode::LEADER_NOT_AVAILABLE;
                partition.leader_id = -1;
            }
        }
    });
}

async fn all_topics(call: &Call, with_operations: bool) -> Vec<MetadataResponseTopic> {
    let keys = || call.service.topics().ids().into_iter().map(TopicKey::Id);
    failover::wait_for_topics(call, std::iter::once_with(keys).flatten()).await;
    let mut topics = Vec::new();
    for key in keys() {
        reserve_topic(call, &key).await;
        topics.extend(call.service.catalog(|catalog| {
            let topic = catalog.unaudited().topic(&key).ok()?;
            Some(topic_entry(call, catalog, topic, with_operations))
        }));
    }
    topics
}

async fn requested_topics(call: &Call, request: &MetadataRequest) -> Vec<MetadataResponseTopic> {
    let listed = request.topics.as_deref().unwrap_or_default();
    let requested = collect_yielding(unique_by(listed, topic_key)).await;
    failover::wait_for_topics(call, requested.iter().copied().map(topic_key)).await;
    let auto_create =
        request.allow_auto_topic_creation && call.service.cluster().auto_creates_topics();
    let mut rejections = BTreeMap::new();
    if auto_create {
        for topic in requested.iter() {
            consume_budget().await;
            let Some(name) = missing_topic(call, topic_key(topic)) else {
                continue;
            };
            let created = call.service.topics().create_with_defaults(&name).await;
            match created.map_err(|error| error.rejection) {
                Ok(()) | Err(Rejection::TopicAlreadyExists) => {}
                Err(rejection) => {
                    rejections.insert(TopicKey::Name(name), rejection);
                }
            }
        }
    }
    let mut topics = Vec::with_capacity(requested.len());
    for topic in requested {
        let key = topic_key(topic);
        reserve_topic(call, &key).await;
        topics.push(match rejections.get(&key) {
            Some(rejection) => topic_error(call, &key, *rejection),
            None => describe(call, &key, request.include_topic_authorized_operations),
        });
    }
    topics
}

/// Reserves the memory for the partitions of a topic, if the principal may describe it.
async fn reserve_topic(call: &Call, key: &TopicKey) {
    let partitions = call.service.catalog(|catalog| {
        let topic = catalog.unaudited().topic(key);
        topic.map_or(0, |topic| topic.partitions.len())
    });
    call.reserve(partitions * PARTITION_BYTES).await;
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

/// As in Kafka, an id takes precedence over the name (KIP-516). With an id, librdkafka sends a null name and the Java
/// client an empty one.
fn topic_key(topic: &MetadataRequestTopic) -> TopicKey {
    match &topic.name {
        Some(name) if topic.topic_id == Uuid::ZERO => TopicKey::Name(name.clone()),
        _ => TopicKey::Id(TopicId(topic.topic_id.0)),
    }
}

fn describe(call: &Call, key: &TopicKey, with_operations: bool) -> MetadataResponseTopic {
    let described = call.service.catalog(|catalog| {
        let topic = match key {
            TopicKey::Name(name) => cluster::find_topic(catalog, name)?,
            TopicKey::Id(_) => catalog.topic(key)?,
        };
        Ok(topic_entry(call, catalog, topic, with_operations))
    });
    described.unwrap_or_else(|rejection| topic_error(call, key, rejection))
}

fn topic_error(call: &Call, key: &TopicKey, rejection: Rejection) -> MetadataResponseTopic {
    let name = match key {
        TopicKey::Id(_) if call.version >= NULL_NAME_FROM => None,
        _ => Some(key.name()),
    };
    cluster::metadata_topic_error(name, key.id(), rejection)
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

fn missing_topic(call: &Call, key: TopicKey) -> Option<WireString> {
    let TopicKey::Name(name) = key else {
        return None;
    };
    let error = call
        .service
        .catalog(|catalog| catalog.unaudited().topic(&name).err())?;
    (error == Rejection::UnknownTopicOrPartition && check_topic_name(&name).is_ok()).then_some(name)
}

/// DescribeCluster: returns the brokers without topic metadata.
pub(crate) fn describe_cluster(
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
            request.include_fenced_brokers,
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
pub(crate) async fn describe_topic_partitions(
    call: &Call,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let keys: Vec<TopicKey> = if request.topics.is_empty() {
        call.service
            .topics()
            .ids()
            .into_iter()
            .map(TopicKey::Id)
            .collect()
    } else {
        let names = BTreeSet::from_iter(request.topics.iter().map(|topic| &topic.name));
        names.into_iter().cloned().map(TopicKey::Name).collect()
    };
    call.reserve_read().await;
    let mut page = Page::new(&request, call.addressing);
    for key in keys {
        // Each operation that a topic allows is a check of its own.
        consume_entries(TopicAccess::ALL.len()).await;
        let view = call.shard.cluster_view();
        call.service
            .catalog(|catalog| page.add(catalog, &view, &key));
        if page.is_full() {
            break;
        }
    }
    page.finish()
}

/// FindCoordinator: returns the broker that coordinates each group or transactional id.
pub(crate) async fn find_coordinator(
    call: &Call,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let kind = CoordinatorKind::from_code(request.key_type);
    if call.version < KEY_LIST_FROM {
        failover::wait_for_coordinators(call, kind, std::slice::from_ref(&request.key)).await;
        return cluster::single_coordinator_response(coordinator(call, kind, request.key).await);
    }
    failover::wait_for_coordinators(call, kind, &request.coordinator_keys).await;
    let mut response = FindCoordinatorResponse::default();
    for key in request.coordinator_keys {
        consume_budget().await;
        response
            .coordinators
            .push(coordinator(call, kind, key).await);
    }
    response
}

async fn coordinator(call: &Call, kind: CoordinatorKind, key: WireString) -> Coordinator {
    let service = &call.service;
    let partition = match kind {
        CoordinatorKind::Group => service
            .require_group(GroupAccess::Describe, &key)
            .and_then(|()| service.coordinator(&key)),
        CoordinatorKind::Transaction => {
            service
                .transactions()
                .require_coordinator(TransactionAccess::Describe, &key)
                .await
        }
        CoordinatorKind::Other => Err(Rejection::InvalidRequest),
    };
    let node = service.catalog(|catalog| {
        cluster::find_coordinator(catalog.placement(), call.addressing, partition?)
    });
    let mut entry = cluster::coordinator_entry(key, node);
    if kind == CoordinatorKind::Transaction && entry.error_code == ErrorCode::INVALID_REQUEST {
        let message = format!("a transactional id must be 1 to {ID_BYTES_MAX} bytes long");
        entry.error_message = Some(message.into());
    }
    entry
}

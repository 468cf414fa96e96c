//! Cluster discovery: ApiVersions, Metadata, DescribeCluster and FindCoordinator.

use corelog_engine::catalog::{Catalog, Placement};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, CoreIndex, PartitionId};
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::metadata::{Partition, Replica, Topic};
use corelog_engine::rejection::Rejection;
use corelog_wire::{
    ApiVersionsResponse, Coordinator, DescribeClusterBroker, DescribeClusterResponse, ErrorCode,
    FinalizedFeatureKey, FindCoordinatorResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic, SupportedFeatureKey,
    TRANSACTION_VERSION_FEATURE, Uuid, WireString,
};

use super::{Addressing, Node, error_code};

/// The features of Kafka whose behavior corelog has, with their levels (KIP-584).
const FEATURES: [(&str, i16); 4] = [
    // The consumer protocol (KIP-848).
    ("group.version", 1),
    // 4.2-IV0. Tools derive Kafka's version from it, and disable functions at a level that they do not know.
    // The next level stands for streams groups, which corelog lacks.
    ("metadata.version", 28),
    // Share groups (KIP-932) with dead letters (KIP-1191).
    ("share.version", 2),
    // One producer epoch per transaction (KIP-890).
    (TRANSACTION_VERSION_FEATURE, 2),
];

/// Adds the supported and the finalized features to an ApiVersions response.
pub fn advertise_features(response: &mut ApiVersionsResponse) {
    for (name, level) in FEATURES {
        response.supported_features.push(SupportedFeatureKey {
            name: WireString::from_static(name),
            min_version: level,
            max_version: level,
        });
        response.finalized_features.push(FinalizedFeatureKey {
            name: WireString::from_static(name),
            max_version_level: level,
            min_version_level: level,
        });
    }
    // The finalized features never change.
    response.finalized_features_epoch = 1;
}

/// Builds the broker list of a Metadata response.
pub fn metadata_brokers(
    placement: Placement<'_>,
    addressing: Addressing,
) -> Vec<MetadataResponseBroker> {
    let broker = |node: Node| MetadataResponseBroker {
        node_id: node.id,
        host: node.host,
        port: node.port,
        rack: Some(node.rack),
    };
    let nodes = addressing.nodes(placement);
    nodes.into_iter().map(broker).collect()
}

/// Looks up a topic by name for a metadata response.
///
/// # Errors
/// [`Rejection::InvalidTopic`] if no topic can have the name, or the error of the lookup.
pub fn find_topic<'a>(catalog: Catalog<'a>, name: &str) -> Result<&'a Topic, Rejection> {
    catalog.topic(name).map_err(|rejection| {
        check_topic_name(name).map_or_else(|invalid| invalid.rejection, |()| rejection)
    })
}

/// Builds the Metadata entry for a topic.
pub fn metadata_topic(
    catalog: Catalog<'_>,
    view: &ClusterView,
    addressing: Addressing,
    topic: &Topic,
    include_authorized_operations: bool,
) -> MetadataResponseTopic {
    let placement = catalog.placement();
    let mut response = MetadataResponseTopic {
        name: Some(WireString::from(&*catalog.name(topic))),
        topic_id: Uuid(*topic.id.bytes()),
        is_internal: topic.internal,
        partitions: topic
            .iter()
            .map(|(id, partition)| metadata_partition(placement, view, addressing, partition, id))
            .collect(),
        ..MetadataResponseTopic::default()
    };
    if let Some(table) = topic.key_routing().map(|routing| routing.table) {
        let ranges = table.ranges().iter();
        let (first_slots, partitions) = ranges
            .map(|range| {
                (
                    range.first_slot.cast_signed(),
                    range.partition.cast_signed(),
                )
            })
            .unzip();
        response.slot_table = corelog_wire::MetadataSlotTable {
            partition_count: table.partitions().get().cast_signed(),
            hash_seed: table.seed().cast_signed(),
            first_slots,
            partitions,
            key_hash: table.hash() as i8,
        };
    }
    if let Some(bytes_max) = topic.settings.inline_bytes_max() {
        // A value that is within the setting must also fit a batch, together with a typical key and headers.
        let capacity = topic.settings.max_message_bytes.saturating_sub(1 << 10);
        response.inline_bytes_max = capacity.min(bytes_max as u32).cast_signed();
    }
    if include_authorized_operations {
        response.topic_authorized_operations = catalog.operations(topic);
    }
    response
}

fn metadata_partition(
    placement: Placement<'_>,
    view: &ClusterView,
    addressing: Addressing,
    partition: &Partition,
    id: PartitionId,
) -> MetadataResponsePartition {
    let is_live = |replica: &&Replica| {
        let broker = placement.broker(replica.broker);
        broker.is_some_and(|broker| !broker.fenced)
    };
    let replicas = || {
        partition
            .replicas
            .iter()
            .filter(|replica| !replica.marked_lost)
    };
    let nodes = |replicas: &mut dyn Iterator<Item = &Replica>| -> Vec<i32> {
        replicas
            .map(|replica| addressing.replica_node_id(placement, replica))
            .collect()
    };
    // The view does not affect the leader: a client may reach a leader that this broker cannot.
    let leader = placement.active_leader(partition).filter(is_live);
    let leader = leader.filter(|leader| addressing.has_listener(placement, leader.broker));
    MetadataResponsePartition {
        error_code: match leader {
            Some(_) => ErrorCode::NONE,
            None => ErrorCode::LEADER_NOT_AVAILABLE,
        },
        partition_index: i32::try_from(id.partition.get()).unwrap_or(i32::MAX),
        leader_id: leader.map_or(-1, |leader| addressing.replica_node_id(placement, leader)),
        leader_epoch: partition.leader_epoch.to_wire(),
        replica_nodes: nodes(&mut replicas()),
        isr_nodes: nodes(
            &mut replicas().filter(|replica| placement.is_in_sync(view, id, partition, replica)),
        ),
        offline_replicas: nodes(
            &mut replicas().filter(|replica| !placement.is_online(view, replica.broker)),
        ),
    }
}

/// Builds the Metadata error entry for a topic.
pub fn metadata_topic_error(
    name: Option<WireString>,
    topic_id: Uuid,
    rejection: Rejection,
) -> MetadataResponseTopic {
    MetadataResponseTopic {
        error_code: error_code(rejection),
        name,
        topic_id,
        ..MetadataResponseTopic::default()
    }
}

/// Builds a DescribeCluster response with the controller and the nodes, on request also the fenced ones (KIP-1073).
pub fn describe_cluster(
    placement: Placement<'_>,
    addressing: Addressing,
    cluster: &str,
    controller: BrokerId,
    authorized_operations: Option<i32>,
    includes_fenced: bool,
) -> DescribeClusterResponse {
    let listed = placement
        .brokers()
        .filter(|(_, broker)| !broker.fenced || includes_fenced && !broker.is_decommissioned());
    let brokers = listed.flat_map(|(id, broker)| {
        let nodes = addressing.nodes_of(placement, id);
        nodes.map(move |node| DescribeClusterBroker {
            broker_id: node.id,
            host: node.host,
            port: node.port,
            rack: Some(node.rack),
            is_fenced: broker.fenced,
        })
    });
    let mut response = DescribeClusterResponse {
        cluster_id: WireString::from(cluster),
        controller_id: addressing.node_id(placement, controller, CoreIndex::ZERO),
        brokers: brokers.collect(),
        ..DescribeClusterResponse::default()
    };
    if let Some(operations) = authorized_operations {
        response.cluster_authorized_operations = operations;
    }
    response
}

/// The key type of a FindCoordinator request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorKind {
    /// A consumer group.
    Group,
    /// A transactional id.
    Transaction,
    /// An unsupported key type.
    Other,
}

impl CoordinatorKind {
    /// Decodes the `key_type` field.
    pub const fn from_code(code: i8) -> Self {
        match code {
            0 => Self::Group,
            1 => Self::Transaction,
            _ => Self::Other,
        }
    }
}

/// Returns the node that leads a coordinator's partition.
///
/// # Errors
/// [`Rejection::CoordinatorUnavailable`] if the partition has no leader.
pub fn find_coordinator(
    placement: Placement<'_>,
    addressing: Addressing,
    partition: PartitionId,
) -> Result<Node, Rejection> {
    placement
        .partition(partition)
        .and_then(|partition| placement.active_leader(partition))
        .and_then(|leader| addressing.node(placement, leader.broker, leader.core))
        .ok_or(Rejection::CoordinatorUnavailable)
}

/// Builds the FindCoordinator entry for one key, as used in version 4 and later.
pub fn coordinator_entry(key: WireString, result: Result<Node, Rejection>) -> Coordinator {
    match result {
        Ok(node) => Coordinator {
            key,
            node_id: node.id,
            host: node.host,
            port: node.port,
            ..Coordinator::default()
        },
        Err(rejection) => Coordinator {
            key,
            node_id: -1,
            port: -1,
            error_code: error_code(rejection),
            error_message: Some(WireString::from_static(rejection.text())),
            ..Coordinator::default()
        },
    }
}

/// Builds the single-key FindCoordinator response of versions 0 to 3.
pub fn single_coordinator_response(result: Coordinator) -> FindCoordinatorResponse {
    FindCoordinatorResponse {
        error_code: result.error_code,
        error_message: result.error_message,
        node_id: result.node_id,
        host: result.host,
        port: result.port,
        ..FindCoordinatorResponse::default()
    }
}

//! `/v1/cluster`: broker status, and admin operations on replica placement and leadership.

use corelog_api::cluster as api;
use corelog_engine::controller::{AdminCommand, misplaced_replicas, missing_replicas};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::recovery::Recovery;
use corelog_engine::metadata::{Address, Image, Topic};
use corelog_engine::rejection::Rejection;

use super::HttpResponse;
use crate::endpoint::Endpoint;
use crate::kafka::EXTERNAL_LISTENER;

pub use corelog_api::cluster::{ClusterChange, PartitionCounts, RecoveryRecord};

/// Counts the partitions of `image` by their state in `view`.
pub fn count_partitions(image: &Image, view: &ClusterView) -> PartitionCounts {
    let missing = missing_replicas(image);
    let mut counts = PartitionCounts {
        misplaced_replicas: misplaced_replicas(image) as u64,
        ..PartitionCounts::default()
    };
    for (id, partition) in image.partitions() {
        let replicas = partition.replicas.iter();
        let in_sync = replicas.filter(|replica| view.is_in_sync(image, id, partition, replica));
        counts.partitions += 1;
        counts.leaderless += u64::from(view.active_leader(image, id, partition).is_none());
        let has_missing_replicas = missing.iter().any(|(missing_id, _)| *missing_id == id);
        let is_under_replicated =
            has_missing_replicas || in_sync.count() < partition.replication_factor();
        counts.under_replicated += u64::from(is_under_replicated);
    }
    counts
}

/// Builds the response to `GET /v1/cluster`.
pub fn cluster_response(image: &Image, cluster: &str, view: &ClusterView) -> HttpResponse {
    let format_address = |address: &Address| Endpoint::from(address).to_string();
    let brokers = image.brokers().map(|(id, broker)| api::Broker {
        id: id.get(),
        zone: broker.zone.clone(),
        pool: broker.pool.clone(),
        state: match broker {
            broker if broker.is_decommissioned() => api::BrokerState::Removed,
            broker if broker.fenced => api::BrokerState::Down,
            _ if !view.is_online(image, id) => api::BrokerState::Unreachable,
            broker if broker.draining => api::BrokerState::Draining,
            broker if broker.cordoned => api::BrokerState::Cordoned,
            _ => api::BrokerState::Up,
        }
        .into(),
        kafka: broker.address("kafka").map(format_address),
        external_kafka: broker.address(EXTERNAL_LISTENER).map(format_address),
        http: broker.address("http").map(format_address),
        cores: broker.cores(),
        replicas: broker.replica_count(),
        leader_count: broker.leader_count(),
        feature_level_max: broker.feature_levels.max.0,
    });
    let body = api::Cluster {
        cluster: cluster.to_owned(),
        controller_id: view.controller.map(BrokerId::get),
        feature_level: image.feature_level().0,
        brokers: brokers.collect(),
        recoveries: image.recoveries().iter().map(recovery_record).collect(),
        partitions: count_partitions(image, view),
    };
    HttpResponse::json(200, &body)
}

/// The audit record of a recovery.
pub fn recovery_record(recovery: &Recovery) -> RecoveryRecord {
    let request = &recovery.request;
    RecoveryRecord {
        time_ms: request.time.0,
        operator: request.operator.clone(),
        reason: request.reason.clone(),
        previous_cluster: request.previous_cluster.to_string(),
        cluster: request.cluster.to_string(),
        survivors: request.survivors.iter().map(|id| id.get()).collect(),
        lost_brokers: recovery.lost_brokers.iter().map(|id| id.get()).collect(),
        metadata_index: recovery.metadata_index,
        unclean_partitions: recovery.unclean_partitions,
        offline_partitions: recovery.offline_partitions,
    }
}

/// Converts a change to a controller command. `topic` is the metadata for [`ClusterChange::partition`].
///
/// # Errors
/// [`Rejection::UnknownTopicOrPartition`].
pub fn admin_command(
    change: &ClusterChange,
    topic: Option<&Topic>,
) -> Result<AdminCommand, Rejection> {
    let resolve_partition = |index: u32| {
        let unknown = Rejection::UnknownTopicOrPartition;
        let topic = topic.ok_or(unknown)?;
        let partition = PartitionIndex(index);
        topic.partition(partition).ok_or(unknown)?;
        Ok(PartitionId {
            topic: topic.id,
            partition,
        })
    };
    let broker = BrokerId;
    Ok(match change {
        ClusterChange::MoveLeader { partition, to, .. } => AdminCommand::MoveLeader {
            partition: resolve_partition(*partition)?,
            to: broker(*to),
        },
        ClusterChange::MoveReplica {
            partition,
            from,
            to,
            ..
        } => AdminCommand::MoveReplica {
            partition: resolve_partition(*partition)?,
            from: broker(*from),
            to: broker(*to),
        },
        ClusterChange::AddReplica { partition, to, .. } => AdminCommand::AddReplica {
            partition: resolve_partition(*partition)?,
            to: broker(*to),
        },
        ClusterChange::Reassign {
            partition,
            replicas,
            ..
        } => AdminCommand::Reassign {
            partition: resolve_partition(*partition)?,
            replicas: replicas.iter().copied().map(broker).collect(),
        },
        ClusterChange::CancelMoves { partition, .. } => AdminCommand::CancelMoves {
            partition: resolve_partition(*partition)?,
        },
        ClusterChange::Cordon { broker: id } | ClusterChange::Uncordon { broker: id } => {
            AdminCommand::Cordon {
                broker: broker(*id),
                cordoned: matches!(change, ClusterChange::Cordon { .. }),
            }
        }
        ClusterChange::SetPool { broker: id, pool } => AdminCommand::SetPool {
            broker: broker(*id),
            pool: pool.clone(),
        },
        ClusterChange::Decommission { broker: id } => AdminCommand::Decommission(broker(*id)),
        ClusterChange::UnsafeRecover {
            partition,
            survivors,
            accept_loss_from,
            ..
        } => AdminCommand::UnsafeRecover {
            partition: resolve_partition(*partition)?,
            survivors: survivors.iter().copied().map(broker).collect(),
            accept_loss_from: Offset(*accept_loss_from),
        },
    })
}

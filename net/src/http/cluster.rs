//! `/v1/cluster`: broker status, and admin operations on replica placement and leadership.

use corelog_engine::controller::{AdminCommand, misplaced_replicas, missing_replicas};
use corelog_engine::health::ClusterView;
use corelog_engine::ids::{BrokerId, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::recovery::Recovery;
use corelog_engine::metadata::{Address, Image, Topic};
use corelog_engine::rejection::Rejection;
use serde::{Deserialize, Serialize};

use super::HttpResponse;
#[cfg(test)]
use super::openapi::schema;
use crate::endpoint::Endpoint;
use crate::kafka::EXTERNAL_LISTENER;

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Cluster))]
pub(super) struct ClusterBody<'a> {
    cluster: &'a str,
    #[cfg_attr(test, schema(required))]
    controller_id: Option<u32>,
    feature_level: u32,
    brokers: Vec<BrokerBody<'a>>,
    recoveries: Vec<RecoveryRecord>,
    #[serde(flatten)]
    #[cfg_attr(test, schema(inline))]
    partitions: PartitionCounts,
}

/// Cluster-wide partition counts by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct PartitionCounts {
    /// Total number of partitions.
    pub partitions: u64,
    /// Partitions without a leader that can commit.
    pub leaderless: u64,
    /// Partitions with fewer in-sync replicas than their replication factor.
    pub under_replicated: u64,
    /// Replicas on brokers outside their tenant's pool.
    pub misplaced_replicas: u64,
}

impl PartitionCounts {
    /// Counts the partitions of `image` by their state in `view`.
    pub fn compute(image: &Image, view: &ClusterView) -> Self {
        let missing = missing_replicas(image);
        let mut counts = Self {
            misplaced_replicas: misplaced_replicas(image) as u64,
            ..Self::default()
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
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Broker))]
struct BrokerBody<'a> {
    id: u32,
    zone: &'a str,
    #[cfg_attr(test, schema(required))]
    pool: Option<&'a str>,
    state: BrokerState,
    #[cfg_attr(test, schema(required))]
    kafka: Option<String>,
    #[cfg_attr(test, schema(required))]
    external_kafka: Option<String>,
    #[cfg_attr(test, schema(required))]
    http: Option<String>,
    cores: u16,
    replicas: u32,
    leader_count: u32,
    feature_level_max: u32,
}

#[derive(PartialEq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum BrokerState {
    Up,
    Down,
    Unreachable,
    Cordoned,
    Draining,
    Removed,
}

/// Builds the response to `GET /v1/cluster`.
pub fn cluster_response(image: &Image, cluster: &str, view: &ClusterView) -> HttpResponse {
    let format_address = |address: &Address| Endpoint::from(address).to_string();
    let brokers = image.brokers().map(|(id, broker)| BrokerBody {
        id: id.get(),
        zone: &broker.zone,
        pool: broker.pool.as_deref(),
        state: match broker {
            broker if broker.is_decommissioned() => BrokerState::Removed,
            broker if broker.fenced => BrokerState::Down,
            _ if !view.is_online(image, id) => BrokerState::Unreachable,
            broker if broker.draining => BrokerState::Draining,
            broker if broker.cordoned => BrokerState::Cordoned,
            _ => BrokerState::Up,
        },
        kafka: broker.address("kafka").map(format_address),
        external_kafka: broker.address(EXTERNAL_LISTENER).map(format_address),
        http: broker.address("http").map(format_address),
        cores: broker.cores(),
        replicas: broker.replica_count(),
        leader_count: broker.leader_count(),
        feature_level_max: broker.feature_levels.max.0,
    });
    let body = ClusterBody {
        cluster,
        controller_id: view.controller.map(BrokerId::get),
        feature_level: image.feature_level().0,
        brokers: brokers.collect(),
        recoveries: image.recoveries().iter().map(Into::into).collect(),
        partitions: PartitionCounts::compute(image, view),
    };
    HttpResponse::json(200, &body)
}

/// The audit record of a cluster recovery.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[allow(missing_docs, reason = "the fields are documented on `Recovery`")]
pub struct RecoveryRecord {
    pub time_ms: u64,
    pub operator: String,
    pub reason: String,
    pub previous_cluster: String,
    pub cluster: String,
    pub survivors: Vec<u32>,
    pub lost_brokers: Vec<u32>,
    pub metadata_index: u64,
    pub unclean_partitions: u32,
    pub offline_partitions: u32,
}

impl From<&Recovery> for RecoveryRecord {
    fn from(recovery: &Recovery) -> Self {
        let request = &recovery.request;
        Self {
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
}

/// The body of `POST /v1/cluster/changes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterChange {
    /// Transfers the leadership of a partition to another broker.
    MoveLeader {
        /// The partition's topic.
        #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The broker id of the new leader.
        to: u32,
    },
    /// Moves a replica to another broker.
    MoveReplica {
        /// The partition's topic.
        #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The source broker.
        from: u32,
        /// The destination broker.
        to: u32,
    },
    /// Adds a replica to a partition.
    AddReplica {
        /// The partition's topic.
        #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The broker that will host the replica.
        to: u32,
    },
    /// Adds, moves, removes and reorders replicas until the partition has exactly these.
    Reassign {
        /// The partition's topic.
        #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The target brokers, the preferred leader first.
        #[cfg_attr(test, schema(max_items = 100))]
        replicas: Vec<u32>,
    },
    /// Cancels pending moves whose new replicas are not voters yet.
    CancelMoves {
        /// The partition's topic.
        #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
    },
    /// Stops assigning new replicas and leaders to a broker.
    Cordon {
        /// The broker.
        broker: u32,
    },
    /// Makes a broker eligible for replicas and leaders again.
    Uncordon {
        /// The broker.
        broker: u32,
    },
    /// Dedicates a broker to the tenants of a pool. Replicas then move to match.
    SetPool {
        /// The broker.
        broker: u32,
        /// The pool, or null to share the broker among the tenants without one.
        pool: Option<String>,
    },
    /// Moves all replicas and leaders off a broker.
    Decommission {
        /// The broker.
        broker: u32,
    },
    /// Recovers a partition from its surviving replicas. Records may be lost.
    UnsafeRecover {
        /// The partition's topic.
        #[cfg_attr(test, schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The brokers with the surviving replicas. The brokers of all other replicas must be
        /// offline.
        #[cfg_attr(test, schema(max_items = 100))]
        survivors: Vec<u32>,
        /// The first offset whose loss is accepted.
        accept_loss_from: u64,
    },
}

impl ClusterChange {
    /// Returns the topic and number of the affected partition, if any.
    pub fn partition(&self) -> Option<(&str, u32)> {
        match self {
            Self::MoveLeader {
                topic, partition, ..
            }
            | Self::MoveReplica {
                topic, partition, ..
            }
            | Self::AddReplica {
                topic, partition, ..
            }
            | Self::Reassign {
                topic, partition, ..
            }
            | Self::CancelMoves {
                topic, partition, ..
            }
            | Self::UnsafeRecover {
                topic, partition, ..
            } => Some((topic, *partition)),
            Self::Cordon { .. }
            | Self::Uncordon { .. }
            | Self::SetPool { .. }
            | Self::Decommission { .. } => None,
        }
    }

    /// Converts the change to a controller command. `topic` is the metadata for [`Self::partition`].
    ///
    /// # Errors
    /// [`Rejection::UnknownTopicOrPartition`].
    pub fn to_admin_command(&self, topic: Option<&Topic>) -> Result<AdminCommand, Rejection> {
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
        Ok(match self {
            Self::MoveLeader { partition, to, .. } => AdminCommand::MoveLeader {
                partition: resolve_partition(*partition)?,
                to: broker(*to),
            },
            Self::MoveReplica {
                partition,
                from,
                to,
                ..
            } => AdminCommand::MoveReplica {
                partition: resolve_partition(*partition)?,
                from: broker(*from),
                to: broker(*to),
            },
            Self::AddReplica { partition, to, .. } => AdminCommand::AddReplica {
                partition: resolve_partition(*partition)?,
                to: broker(*to),
            },
            Self::Reassign {
                partition,
                replicas,
                ..
            } => AdminCommand::Reassign {
                partition: resolve_partition(*partition)?,
                replicas: replicas.iter().copied().map(broker).collect(),
            },
            Self::CancelMoves { partition, .. } => AdminCommand::CancelMoves {
                partition: resolve_partition(*partition)?,
            },
            Self::Cordon { broker: id } | Self::Uncordon { broker: id } => AdminCommand::Cordon {
                broker: broker(*id),
                cordoned: matches!(self, Self::Cordon { .. }),
            },
            Self::SetPool { broker: id, pool } => AdminCommand::SetPool {
                broker: broker(*id),
                pool: pool.clone(),
            },
            Self::Decommission { broker: id } => AdminCommand::Decommission(broker(*id)),
            Self::UnsafeRecover {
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
}

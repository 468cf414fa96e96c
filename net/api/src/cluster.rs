//! The cluster: brokers, health, metrics and the placement of replicas.

use serde::{Deserialize, Serialize};

use crate::listing::listing;
use crate::open::Open;
#[cfg(feature = "openapi")]
use crate::schema;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Cluster {
    pub cluster: String,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub controller_id: Option<u32>,
    pub feature_level: u32,
    /// The brokers that vote in the controller quorum. Empty if they are unknown.
    pub voters: Vec<u32>,
    pub brokers: Vec<Broker>,
    pub recoveries: Vec<RecoveryRecord>,
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub partitions: PartitionCounts,
}

impl Cluster {
    /// The brokers that have not been removed.
    pub fn members(&self) -> impl Iterator<Item = &Broker> {
        let brokers = self.brokers.iter();
        brokers.filter(|broker| broker.state != BrokerState::Removed)
    }
}

/// Cluster-wide partition counts by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionCounts {
    /// Total number of partitions.
    pub partitions: u64,
    /// Partitions without a leader that can commit.
    pub leaderless: u64,
    /// Partitions whose leadership is being transferred. They count as leaderless instead if that takes more than about 3 s.
    pub changing_leader: u64,
    /// Partitions with fewer in-sync replicas than their replication factor.
    pub under_replicated: u64,
    /// Partitions of topics whose replication factor is being raised. They count until the topic has its final durability.
    pub raising_replication: u64,
    /// Replicas on brokers outside their tenant's pool.
    pub misplaced_replicas: u64,
    /// Partitions that are led outside their topic's `corelog.leader.zone`.
    pub misplaced_leaders: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Broker {
    pub id: u32,
    pub zone: String,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub pool: Option<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = BrokerState))]
    pub state: Open<BrokerState>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub kafka: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub external_kafka: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub http: Option<String>,
    pub cores: u16,
    pub replicas: u32,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub leader_count: Option<u32>,
    pub feature_level_max: u32,
    /// What must happen before the broker can be switched off. Null unless it was decommissioned, and empty once that is complete.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub decommission_waits_for: Option<Vec<String>>,
    /// The predicted time until the first of its drives is full. Null unless free space is shrinking.
    pub disk_full_in_ms: Option<u64>,
    /// Why stopping the broker now could stop publishes, or why it could not start again. Empty if it can be stopped.
    pub stop_blockers: Vec<String>,
}

/// The state of a broker. If several apply, it is the first of them in this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BrokerState {
    /// It was decommissioned, has no replicas and has stopped.
    Removed,
    /// Its session with the controller has ended.
    Down,
    /// It does not respond, and there is no controller to end its session.
    Unreachable,
    /// It hands over its leaders in a controlled shutdown.
    Stopping,
    /// An operator is moving its replicas and its controller vote to other brokers.
    Decommissioning,
    /// An operator keeps leaders off it.
    Drained,
    /// The controller keeps leaders off it, because it is much slower than the others.
    Demoted,
    /// An operator keeps new replicas and leaders off it.
    Cordoned,
    /// It is running, without restrictions.
    Up,
}

/// The audit record of a cluster recovery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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

/// The body of `POST /v1/cluster/changes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterChange {
    /// Transfers the leadership of a partition to another broker.
    MoveLeader {
        /// The partition's topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The broker id of the new leader.
        to: u32,
    },
    /// Moves a replica to another broker.
    MoveReplica {
        /// The partition's topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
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
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The broker that will host the replica.
        to: u32,
    },
    /// Adds, moves, removes and reorders replicas until the partition has exactly these.
    Reassign {
        /// The partition's topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The target brokers, the preferred leader first.
        #[cfg_attr(feature = "openapi", schema(max_items = 100))]
        replicas: Vec<u32>,
    },
    /// Cancels pending moves whose new replicas are not voters yet.
    CancelMoves {
        /// The partition's topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
    },
    /// Lets automatic rebalancing move the replicas of a partition again that were placed by hand.
    Unpin {
        /// The partition's topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
    },
    /// Stops assigning new replicas and leaders to a broker.
    Cordon {
        /// The broker.
        broker: u32,
    },
    /// Makes a cordoned broker eligible for replicas and leaders again.
    CancelCordon {
        /// The broker.
        broker: u32,
    },
    /// Moves all leaders off a broker and keeps them away, also across restarts. Its replicas stay.
    Drain {
        /// The broker.
        broker: u32,
    },
    /// Returns the leaders to a drained broker.
    CancelDrain {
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
    /// Lets a decommissioning broker keep its remaining replicas, and receive new ones.
    CancelDecommission {
        /// The broker.
        broker: u32,
    },
    /// Recovers a partition from its surviving replicas. Records may be lost.
    UnsafeRecover {
        /// The partition's topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The partition number.
        partition: u32,
        /// The brokers with the surviving replicas. The brokers of all other replicas must be
        /// offline.
        #[cfg_attr(feature = "openapi", schema(max_items = 100))]
        survivors: Vec<u32>,
        /// The first offset whose loss is accepted.
        accept_loss_from: u64,
    },
    /// Moves replicas until the brokers of each zone and pool are even.
    Rebalance {},
    /// Discards the unfinished moves of a rebalance, and suspends automatic rebalancing until the next `rebalance`.
    CancelRebalance {},
    /// Adds replicas to all partitions of a topic.
    RaiseReplication {
        /// The topic.
        #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
        topic: String,
        /// The new replication factor, at most the number of zones if the topic is `two-zones`.
        #[cfg_attr(feature = "openapi", schema(maximum = 255))]
        replication_factor: u8,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum HealthStatus {
    Healthy,
    Degraded,
    Unavailable,
}

/// The health of the cluster, as observed by one broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterHealth {
    #[cfg_attr(feature = "openapi", schema(value_type = HealthStatus))]
    pub status: Open<HealthStatus>,
    pub broker_id: u32,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub controller_id: Option<u32>,
    /// What causes the `status`, and the brokers on which an operator has not ended an operation.
    pub problems: Vec<String>,
    /// The next step for each of the `problems`, in the same order.
    pub remedies: Vec<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = SurvivedFailure))]
    pub survives: Open<SurvivedFailure>,
    /// The running brokers that have no `stop_blockers`. Stop one at a time.
    pub stoppable_brokers: Vec<u32>,
}

/// The largest further failure after which the controller and all partitions would still accept writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SurvivedFailure {
    /// The loss of some broker would stop writes.
    Nothing,
    /// The loss of any one broker.
    Broker,
    /// The loss of any one zone.
    Zone,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlacementList {
    pub topics: Vec<TopicPlacement>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicPlacement {
    /// Qualified with the tenant, except in the tenant `default`.
    pub name: String,
    /// Whether the broker manages the topic.
    pub internal: bool,
    /// Indexed by partition number.
    pub partitions: Vec<PartitionPlacement>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionPlacement {
    /// The broker that leads the partition, or null if no leader can commit.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub leader: Option<u32>,
    pub replicas: Vec<ReplicaPlacement>,
    /// Whether the replicas were placed by hand, so that automatic rebalancing leaves them. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaPlacement {
    pub broker: u32,
    pub core: u16,
    pub in_sync: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Health {
    #[cfg_attr(feature = "openapi", schema(pattern = "^ok$"))]
    pub status: String,
}

impl ClusterChange {
    /// Returns the topic and number of the first affected partition, if any.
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
            | Self::Unpin { topic, partition }
            | Self::CancelMoves {
                topic, partition, ..
            }
            | Self::UnsafeRecover {
                topic, partition, ..
            } => Some((topic, *partition)),
            Self::RaiseReplication { topic, .. } => Some((topic, 0)),
            Self::Cordon { .. }
            | Self::CancelCordon { .. }
            | Self::Drain { .. }
            | Self::CancelDrain { .. }
            | Self::SetPool { .. }
            | Self::Rebalance {}
            | Self::CancelRebalance {}
            | Self::Decommission { .. }
            | Self::CancelDecommission { .. } => None,
        }
    }
}

listing!(PlacementList, topics: TopicPlacement, next_page_token);

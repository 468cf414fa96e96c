//! `/v1/cluster`: the brokers, and what operators change about who keeps and leads what.

use corelog_engine::controller::Wish;
use corelog_engine::health::ClusterView;
use corelog_engine::identity::{BrokerId, Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::decisions::missing_replicas;
use corelog_engine::metadata::recovery::Recovery;
use corelog_engine::metadata::{Address, Image, Topic};
use corelog_engine::rejection::Rejection;
use serde::{Deserialize, Serialize};

use super::Answer;
use crate::endpoint::Endpoint;
use crate::kafka::EXTERNAL_LISTENER;

#[derive(Serialize)]
struct ClusterBody<'a> {
    cluster: &'a str,
    control_leader: Option<u32>,
    brokers: Vec<BrokerBody<'a>>,
    recoveries: Vec<RecoveryRecord>,
    #[serde(flatten)]
    partitions: PartitionSums,
}

/// How the partitions of a cluster stand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PartitionSums {
    /// All of them.
    pub partitions: u64,
    /// Partitions without a leader that can commit.
    pub leaderless: u64,
    /// Partitions with fewer in-sync replicas than their replication factor.
    pub under_replicated: u64,
}

impl PartitionSums {
    /// Counts the partitions of `image` by their state in `view`.
    pub fn of(image: &Image, view: &ClusterView) -> Self {
        let missing = missing_replicas(image);
        let mut sums = Self::default();
        for (id, partition) in image.partitions() {
            let replicas = partition.replicas.iter();
            let in_sync = replicas.filter(|replica| view.is_in_sync(image, id, partition, replica));
            sums.partitions += 1;
            sums.leaderless += u64::from(view.active_leader(image, id, partition).is_none());
            let is_narrow = missing.iter().any(|(narrow, _)| *narrow == id);
            let lacks_some = is_narrow || in_sync.count() < partition.places();
            sums.under_replicated += u64::from(lacks_some);
        }
        sums
    }
}

#[derive(Serialize)]
struct BrokerBody<'a> {
    id: u32,
    zone: &'a str,
    state: &'static str,
    kafka: Option<String>,
    external_kafka: Option<String>,
    http: Option<String>,
    cores: u16,
    replicas: u32,
    leads: u32,
}

/// To `GET /v1/cluster`.
pub fn cluster_answer(image: &Image, cluster: &str, view: &ClusterView) -> Answer {
    let reached = |address: &Address| Endpoint::from(address).to_string();
    let brokers = image.brokers().map(|(id, broker)| BrokerBody {
        id: id.get(),
        zone: &broker.zone,
        state: match broker {
            broker if broker.has_left() => "removed",
            broker if broker.fenced => "down",
            _ if !view.is_online(image, id) => "unreachable",
            broker if broker.draining => "draining",
            broker if broker.cordoned => "cordoned",
            _ => "up",
        },
        kafka: broker.address("kafka").map(reached),
        external_kafka: broker.address(EXTERNAL_LISTENER).map(reached),
        http: broker.address("http").map(reached),
        cores: broker.cores(),
        replicas: broker.replica_count(),
        leads: broker.lead_count(),
    });
    let body = ClusterBody {
        cluster,
        control_leader: view.controller.map(BrokerId::get),
        brokers: brokers.collect(),
        recoveries: image.recoveries().iter().map(Into::into).collect(),
        partitions: PartitionSums::of(image, view),
    };
    Answer::json(200, &body)
}

/// The JSON form of a [`Recovery`] audit record.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterChange {
    /// Another broker leads a partition.
    MoveLeader {
        /// The partition's topic.
        topic: String,
        /// Its number.
        partition: u32,
        /// Who is to lead it.
        to: u32,
    },
    /// A replica goes to another broker.
    MoveReplica {
        /// The partition's topic.
        topic: String,
        /// Its number.
        partition: u32,
        /// Where the replica is.
        from: u32,
        /// Where it goes.
        to: u32,
    },
    /// A partition gets one replica more.
    AddReplica {
        /// The partition's topic.
        topic: String,
        /// Its number.
        partition: u32,
        /// Where it goes.
        to: u32,
    },
    /// Adds, moves, removes and reorders replicas until the partition has exactly these.
    Reassign {
        /// The partition's topic.
        topic: String,
        /// The partition number.
        partition: u32,
        /// The target brokers, the preferred leader first.
        replicas: Vec<u32>,
    },
    /// Replicas that are on their way, and have no vote yet, go no further.
    CancelMoves {
        /// The partition's topic.
        topic: String,
        /// Its number.
        partition: u32,
    },
    /// A broker gets no new replicas and no leaders.
    Cordon {
        /// The broker.
        broker: u32,
    },
    /// A broker may get replicas and leaders again.
    Uncordon {
        /// The broker.
        broker: u32,
    },
    /// Everything on a broker goes elsewhere.
    Decommission {
        /// The broker.
        broker: u32,
    },
    /// A partition goes on with what is left of it, and records may be lost.
    UnsafeRecover {
        /// The partition's topic.
        topic: String,
        /// Its number.
        partition: u32,
        /// The brokers whose copies it goes on with. All others must be off.
        survivors: Vec<u32>,
        /// Records from here on may be lost.
        lost_from: u64,
    },
}

impl ClusterChange {
    /// The topic that it names.
    pub fn topic(&self) -> Option<&str> {
        match self {
            Self::MoveLeader { topic, .. }
            | Self::MoveReplica { topic, .. }
            | Self::AddReplica { topic, .. }
            | Self::Reassign { topic, .. }
            | Self::CancelMoves { topic, .. }
            | Self::UnsafeRecover { topic, .. } => Some(topic),
            Self::Cordon { .. } | Self::Uncordon { .. } | Self::Decommission { .. } => None,
        }
    }

    /// What the control plane is asked. `topic` is the one that it names.
    ///
    /// # Errors
    /// [`Rejection::UnknownTopicOrPartition`].
    pub fn wish(&self, topic: Option<&Topic>) -> Result<Wish, Rejection> {
        let find = |number: u32| {
            let unknown = Rejection::UnknownTopicOrPartition;
            let topic = topic.ok_or(unknown)?;
            let partition = PartitionIndex(number);
            topic.partition(partition).ok_or(unknown)?;
            Ok(PartitionId {
                topic: topic.id,
                partition,
            })
        };
        let broker = BrokerId;
        Ok(match self {
            Self::MoveLeader { partition, to, .. } => Wish::MoveLeader {
                partition: find(*partition)?,
                to: broker(*to),
            },
            Self::MoveReplica {
                partition,
                from,
                to,
                ..
            } => Wish::MoveReplica {
                partition: find(*partition)?,
                from: broker(*from),
                to: broker(*to),
            },
            Self::AddReplica { partition, to, .. } => Wish::AddReplica {
                partition: find(*partition)?,
                to: broker(*to),
            },
            Self::Reassign {
                partition,
                replicas,
                ..
            } => Wish::Reassign {
                partition: find(*partition)?,
                replicas: replicas.iter().copied().map(broker).collect(),
            },
            Self::CancelMoves { partition, .. } => Wish::CancelMoves {
                partition: find(*partition)?,
            },
            Self::Cordon { broker: id } | Self::Uncordon { broker: id } => Wish::Cordon {
                broker: broker(*id),
                cordoned: matches!(self, Self::Cordon { .. }),
            },
            Self::Decommission { broker: id } => Wish::Decommission(broker(*id)),
            Self::UnsafeRecover {
                partition,
                survivors,
                lost_from,
                ..
            } => Wish::UnsafeRecover {
                partition: find(*partition)?,
                survivors: survivors.iter().copied().map(broker).collect(),
                lost_from: Offset(*lost_from),
            },
        })
    }
}

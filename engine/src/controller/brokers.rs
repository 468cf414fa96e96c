//! Broker registration, producer ids and log initialization.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::placement::spread_over_cores;
use crate::disk::DiskLevel;
use crate::ids::{
    BrokerId, IncarnationId, LeaderEpoch, LogId, Offset, PartitionId, Producer, ProducerEpoch,
    TenantId,
};
use crate::metadata::record::{Address, BrokerRegistered, LossAccepted, MetadataRecord};
use crate::metadata::recovery::{LEADER_EPOCH_GAP, PRODUCER_ID_GAP};
use crate::metadata::{
    BROKER_ADDRESSES_MAX, Broker, CORES_MAX, Durability, FAULT_TOLERANT_REPLICAS, FeatureRange,
    HostedReplica, Image, Partition, STRING_BYTES_MAX, Topic,
};
use crate::rejection::{DetailedRejection, Rejection};

/// The registration request of a starting broker.
#[derive(Clone, Debug)]
pub struct BrokerStart {
    /// The broker id.
    pub broker: BrokerId,
    /// A random id generated at each start.
    pub incarnation: IncarnationId,
    /// The broker's zone.
    pub zone: String,
    /// The number of cores.
    pub cores: u16,
    /// The advertised listener addresses.
    pub addresses: Vec<Address>,
}

/// Returns the records that register a broker and its new incarnation, and redistribute its
/// replicas if the core count changed. Every partition that it led then gets a new epoch.
///
/// # Errors
/// [`Rejection::InvalidRequest`] for an invalid core count, too many addresses or an overlong name;
/// [`Rejection::UnsupportedVersion`] if this build does not support the cluster's feature level.
pub fn start_broker(
    image: &Image,
    start: &BrokerStart,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    start_broker_with_levels(image, start, FeatureRange::SUPPORTED)
}

/// Like [`start_broker`], for a broker that supports `feature_levels`.
///
/// # Errors
/// See [`start_broker`].
pub fn start_broker_with_levels(
    image: &Image,
    start: &BrokerStart,
    feature_levels: FeatureRange,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    check_start(start)?;
    feature_levels
        .check(start.broker, image.feature_level())
        .map_err(|error| {
            DetailedRejection::new(Rejection::UnsupportedVersion, error.to_string())
        })?;
    let mut records = Vec::new();
    let registered = image.broker(start.broker);
    if registered.is_some_and(|broker| broker.cores() != start.cores) {
        records.push(spread_over_cores(image, start.broker, start.cores));
    }
    let is_unchanged = registered.is_some_and(|broker| {
        broker.zone == start.zone
            && broker.addresses == start.addresses
            && broker.feature_levels == feature_levels
    });
    if !is_unchanged {
        records.push(MetadataRecord::BrokerRegistered(BrokerRegistered {
            broker: start.broker,
            zone: start.zone.clone(),
            cores: start.cores,
            addresses: start.addresses.clone(),
            feature_levels,
        }));
    }
    records.push(MetadataRecord::BrokerStarted {
        broker: start.broker,
        incarnation: start.incarnation,
    });
    // A new cluster has no version to roll back to. Every other one waits for `finalize_upgrade`.
    let level = feature_levels.max;
    if level > image.feature_level() && image.brokers().next().is_none() {
        records.push(MetadataRecord::FeatureLevel { level });
    }
    Ok(records)
}

/// Marks the replicas of a broker that was rolled back or has lost a journal as lost. They may lack acknowledged records,
/// so they must not count in an election. The last voter of a partition is kept: no better copy exists.
pub fn mark_replicas_lost(image: &Image, broker: BrokerId) -> Vec<MetadataRecord> {
    let mark = |(id, partition): (PartitionId, &Partition)| {
        let replica = partition
            .replica_on(broker)
            .filter(|replica| replica.initialized)?;
        let has_other_voter = partition.has_voter_besides(broker);
        has_other_voter.then(|| mark_lost(id, replica.log_id))
    };
    image
        .topics()
        .flat_map(Topic::iter)
        .filter_map(mark)
        .collect()
}

/// Marks a log as lost, unless it has become the last voter by the time that the record is applied.
pub(super) fn mark_lost(partition: PartitionId, log_id: LogId) -> MetadataRecord {
    MetadataRecord::LogMarkedLost {
        partition,
        log_id,
        keeps_last_voter: true,
    }
}

/// The initialized logs on `broker` that no other broker could replace.
pub fn last_replicas(image: &Image, broker: BrokerId) -> impl Iterator<Item = HostedReplica<'_>> {
    image.replicas_on(broker).filter(move |hosted| {
        hosted.replica.initialized && !hosted.partition.has_voter_besides(broker)
    })
}

/// A loss of data that an operator has accepted while its broker was stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcceptedLoss {
    /// The partitions that continue from what the broker still has.
    pub partitions: BTreeSet<PartitionId>,
    /// Whether the metadata store is an older copy.
    pub is_rolled_back: bool,
}

/// Returns the records that mark the partitions as after an unsafe recovery. They must directly precede those of
/// [`start_broker`], which gives each partition its leader. After a rollback, they also skip the leader epochs and producer
/// ids that the logs may already contain.
pub fn accept_loss(image: &Image, broker: BrokerId, loss: &AcceptedLoss) -> Vec<MetadataRecord> {
    let epochs = if loss.is_rolled_back {
        LEADER_EPOCH_GAP
    } else {
        1
    };
    let affected = image.replicas_on(broker).filter(|hosted| {
        loss.partitions.contains(&hosted.id)
            || (loss.is_rolled_back && !hosted.partition.has_voter_besides(broker))
    });
    let records = affected.map(|hosted| {
        MetadataRecord::LossAccepted(LossAccepted {
            partition: hosted.id,
            epoch: LeaderEpoch(hosted.partition.leader_epoch.0.saturating_add(epochs)),
            voters: alloc::vec![hosted.replica.log_id],
            accept_loss_from: Offset::ZERO,
        })
    });
    let mut records = Vec::from_iter(records);
    if loss.is_rolled_back {
        records.extend(grant_producer_ids(image, broker, PRODUCER_ID_GAP).unwrap_or_default());
    }
    records
}

/// Whether `broker` keeps the files of a former replica, on a drive with the level `disk`.
///
/// A lost log is kept until it has been replaced, because the other replicas may have lost more. Its successor may need
/// the space, so a drive that is low keeps it only while the partition lacks a leader or two other voters that are up.
pub fn keeps_former_replica(
    image: &Image,
    id: PartitionId,
    broker: BrokerId,
    disk: DiskLevel,
) -> bool {
    let Some(partition) = image.partition(id) else {
        return false;
    };
    let is_up = |broker| image.broker(broker).is_some_and(|info| !info.fenced);
    let intact = partition.replicas.iter().filter(|replica| {
        replica.votes.established && !replica.marked_lost && is_up(replica.broker)
    });
    let is_at_risk = intact.count() < 2 || image.active_leader(partition).is_none();
    partition.has_lost_replica_on(broker) && (disk == DiskLevel::Normal || is_at_risk)
}

fn check_start(start: &BrokerStart) -> Result<(), DetailedRejection> {
    let is_too_long = |text: &str| text.len() > STRING_BYTES_MAX;
    let is_address_too_long =
        |address: &Address| is_too_long(&address.listener) || is_too_long(&address.host);
    let detail = if start.cores == 0 {
        "a broker requires at least one core"
    } else if start.cores > CORES_MAX {
        "core count exceeds the limit of 1024"
    } else if start.addresses.len() > BROKER_ADDRESSES_MAX {
        "too many advertised addresses"
    } else if is_too_long(&start.zone) || start.addresses.iter().any(is_address_too_long) {
        "a zone, listener or host name is too long"
    } else {
        return Ok(());
    };
    Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
}

/// Returns the internal partitions with fewer than three replicas for which a broker in an unused failure
/// domain can host another. Such partitions were created when the cluster had fewer of these.
pub fn missing_replicas(image: &Image) -> Vec<PartitionId> {
    let is_single_zone = image.zone_count() == 1;
    let internal = image.topics().filter(|topic| topic.is_cluster_wide());
    let next = |(id, partition): (PartitionId, &Partition)| {
        if partition.replication_factor() >= FAULT_TOLERANT_REPLICAS {
            return None;
        }
        let may_share =
            is_single_zone && image.topic(id.topic)?.settings.durability != Durability::TwoZones;
        let is_free = |broker: BrokerId| {
            partition.replicas.iter().all(|replica| {
                replica.broker != broker
                    && (may_share || image.zone_of(replica.broker) != image.zone_of(broker))
            })
        };
        let has_host = image.brokers().any(|(broker, info)| {
            info.incarnation.is_some() && !info.fenced && !info.is_cordoned() && is_free(broker)
        });
        has_host.then_some(id)
    };
    internal.flat_map(Topic::iter).filter_map(next).collect()
}

/// Grants the next `count` producer ids to a broker.
///
/// # Errors
/// [`Rejection::InvalidRequest`] if the broker is unknown, `count` is zero, or ids have run out.
pub fn grant_producer_ids(
    image: &Image,
    broker: BrokerId,
    count: u64,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let reject = |detail: String| Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
    if image.broker(broker).is_none() {
        return reject(format!("broker {broker} is unknown"));
    }
    let first = image.next_producer_id();
    match first.0.checked_add(count) {
        Some(end) if count > 0 && end <= i64::MAX as u64 => {}
        _ => {
            return reject(
                "cannot grant producer ids: the block is empty or the ids are exhausted"
                    .to_string(),
            );
        }
    }
    Ok(alloc::vec![MetadataRecord::ProducerIdBlockGranted {
        broker,
        first,
        count,
    }])
}

/// Returns the producer with an epoch above all issued ones, so that no two callers get the same
/// epoch.
///
/// Returns `None` if the latest epoch is no longer known or the epochs are exhausted. The maximum
/// epoch is never issued, because repeated requests with the preceding epoch would share it.
///
/// # Errors
/// [`Rejection::UnknownProducer`] if the id was never granted to `tenant`.
pub fn bump_producer_epoch(
    image: &Image,
    tenant: TenantId,
    producer: Producer,
) -> Result<Option<Producer>, DetailedRejection> {
    let Some(newest) = image.newest_producer(tenant, producer.id) else {
        return Err(DetailedRejection::new(
            Rejection::UnknownProducer,
            format!("producer id {} was never issued", producer.id),
        ));
    };
    let recovery = image.recoveries().last();
    let predates_recovery =
        recovery.is_some_and(|recovery| producer.id < recovery.first_producer_id);
    // If two instances got the same epoch, the records of one would be dropped as duplicates of the other's.
    if predates_recovery || image.is_producer_epoch_evicted(tenant, producer.id) {
        return Ok(None);
    }
    let epoch = newest.epoch.max(producer.epoch).get().saturating_add(1);
    let bumped = Producer {
        id: producer.id,
        epoch: ProducerEpoch(epoch),
    };
    Ok((bumped.epoch < ProducerEpoch::MAX).then_some(bumped))
}

/// Returns the record that marks a log as initialized by `creator`, or no record if it is already
/// initialized. The record applies only while `proposer` is the incarnation of the log's broker.
///
/// # Errors
/// [`Rejection::UnknownTopicOrPartition`] if the partition has no such log.
pub fn initialize_log(
    image: &Image,
    partition: PartitionId,
    log_id: LogId,
    creator: IncarnationId,
    proposer: IncarnationId,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let found = image.partition(partition).and_then(|found| {
        let mut replicas = found.replicas.iter();
        replicas.find(|replica| replica.log_id == log_id)
    });
    match found {
        None => Err(DetailedRejection::new(
            Rejection::UnknownTopicOrPartition,
            format!("partition {partition} has no replica with log id {log_id}"),
        )),
        Some(replica) if replica.initialized => Ok(Vec::new()),
        Some(_) => Ok(alloc::vec![MetadataRecord::LogInitialized {
            partition,
            log_id,
            creator,
            proposer,
        }]),
    }
}

/// Rejects a change that applies only to a member.
pub(super) fn reject_removed(broker: BrokerId, image: &Image) -> Result<(), DetailedRejection> {
    if !image.broker(broker).is_some_and(Broker::is_decommissioned) {
        return Ok(());
    }
    let detail = format!(
        "broker {broker} is removed; to use it again, start it and run `corelog cluster decommission {broker} --cancel`"
    );
    Err(DetailedRejection::new(Rejection::InvalidRequest, detail))
}

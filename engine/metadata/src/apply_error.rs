//! Errors from applying a metadata record.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use corelog_base::ids::{
    BrokerId, CoreIndex, LeaderEpoch, LogId, PartitionId, ProducerId, TopicId,
};
use corelog_base::limits::TOPIC_PARTITIONS_MAX;
use corelog_base::rejection::{DetailedRejection, StaleEpoch};

use super::{BROKERS_MAX, FeatureLevel, FeatureRange, REPLICAS_MAX, TopicTag};

/// The reason a record was rejected, leaving the image unchanged. A record may be planned on an
/// older image than it is applied to, so concurrent changes surface as these errors.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages below explain the fields")]
pub enum ApplyError {
    /// The cluster has reached [`BROKERS_MAX`].
    TooManyBrokers(BrokerId),
    /// No such broker.
    UnknownBroker(BrokerId),
    /// No such topic.
    UnknownTopic(TopicId),
    /// The topic changed after the record was computed.
    TopicChanged {
        topic: TopicId,
        expected: TopicTag,
        actual: TopicTag,
    },
    /// The topic's name is taken.
    TopicNameTaken(String),
    /// The topic's id is taken.
    TopicIdTaken(TopicId),
    /// No such partition.
    UnknownPartition(PartitionId),
    /// The partition has no replica with this log.
    UnknownLog(PartitionId, LogId),
    /// A voter cannot be removed.
    ReplicaIsVoter(PartitionId, LogId),
    /// The only remaining voter cannot be marked as lost.
    LastVoter(PartitionId, LogId),
    /// A new topic has no key slots.
    NoSlots(TopicId),
    /// The topic would have no partitions, or too many.
    InvalidPartitionCount(TopicId, usize),
    /// The replicas of a new partition are invalid.
    InvalidAssignment(PartitionId, Vec<BrokerId>),
    /// A replica cannot be placed on this broker and core.
    InvalidReplica(PartitionId, BrokerId, CoreIndex),
    /// These voters cannot be removed without a replacement.
    InvalidRetirement {
        partition: PartitionId,
        retiring: Vec<LogId>,
        required: usize,
    },
    /// An unsafe recovery has a stale epoch or invalid voters.
    InvalidRecovery(PartitionId, LeaderEpoch, Vec<LogId>),
    /// A registration has a different core count. Only `CoresChanged` may change it.
    CoreCountMismatch {
        broker: BrokerId,
        registered: u16,
        requested: u16,
    },
    /// A replica would be left on a core that no longer exists.
    CoreMissing(PartitionId, BrokerId, CoreIndex),
    /// The broker's new zone has another voter of this partition.
    ZoneConflict(BrokerId, PartitionId),
    /// A producer id block is empty, too large or does not start at the next free id.
    ProducerIdConflict {
        first: ProducerId,
        count: u64,
        next: ProducerId,
    },
    /// The producer id was never granted.
    UnknownProducer(ProducerId),
    /// An epoch bump does not exceed the current epoch.
    StaleProducerEpoch(StaleEpoch),
    /// The record would lower the feature level.
    FeatureLevelDowngrade {
        level: FeatureLevel,
        current: FeatureLevel,
    },
    /// The record requires a higher feature level than the cluster has.
    FeatureLevelTooLow {
        required: FeatureLevel,
        current: FeatureLevel,
    },
    /// A broker does not support the current or the proposed feature level.
    IncompatibleBroker {
        broker: BrokerId,
        supported: FeatureRange,
        level: FeatureLevel,
    },
    /// The cluster has reached a feature level that this build does not support.
    UnsupportedFeatureLevel(FeatureLevel),
    /// The partition has reached the maximum leader epoch.
    EpochsExhausted(PartitionId),
    /// A precondition on a tenant, user, ACL or quota failed.
    Tenant(DetailedRejection),
    /// A precondition on a subscription, a redrive, a cutover or a group's settings failed.
    Delivery(DetailedRejection),
    /// A cluster setting is invalid.
    Config(DetailedRejection),
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooManyBrokers(broker) => write!(
                f,
                "cannot register broker {broker}: the limit is {BROKERS_MAX} brokers"
            ),
            Self::UnknownBroker(broker) => write!(f, "broker {broker} is unknown"),
            Self::UnknownTopic(topic) => write!(f, "topic id {topic} does not exist"),
            Self::TopicChanged {
                topic,
                expected,
                actual,
            } => write!(
                f,
                "topic {topic} was changed concurrently: expected tag {:08x}, found {:08x}",
                expected.0, actual.0
            ),
            Self::TopicNameTaken(name) => write!(f, "topic {name} already exists"),
            Self::TopicIdTaken(topic) => write!(f, "topic id {topic} already exists"),
            Self::UnknownPartition(partition) => write!(f, "partition {partition} does not exist"),
            Self::UnknownLog(partition, log) => {
                write!(f, "partition {partition} has no replica with log id {log}")
            }
            Self::ReplicaIsVoter(partition, log) => write!(
                f,
                "cannot remove log {log} of partition {partition}: it is a voter"
            ),
            Self::LastVoter(partition, log) => write!(
                f,
                "cannot mark log {log} of partition {partition} as lost: it is the last voter"
            ),
            Self::NoSlots(topic) => write!(f, "topic {topic} has no key slots"),
            Self::InvalidPartitionCount(topic, count) => write!(
                f,
                "topic {topic} would have {count} partitions; the range is 1 to \
                 {TOPIC_PARTITIONS_MAX}"
            ),
            Self::InvalidAssignment(partition, brokers) => write!(
                f,
                "cannot assign partition {partition} to {brokers:?}: it needs 1 to {REPLICAS_MAX} \
                 replicas, including the leader, on existing cores of different brokers, and \
                 in different zones if its durability is two-zones"
            ),
            Self::InvalidReplica(partition, broker, core) => write!(
                f,
                "cannot add a replica of partition {partition} on core {core} of broker {broker}: \
                 the core does not exist, or the replica conflicts with an existing one"
            ),
            Self::InvalidRetirement {
                partition,
                retiring,
                required,
            } => write!(
                f,
                "cannot remove {retiring:?} from partition {partition}: another replica change is \
                 in progress, or fewer than {required} replicas would remain"
            ),
            Self::InvalidRecovery(partition, epoch, voters) => write!(
                f,
                "cannot recover partition {partition} in epoch {epoch} from {voters:?}: the epoch \
                 must be new, and the voters intact and in different zones"
            ),
            Self::CoreCountMismatch {
                broker,
                registered,
                requested,
            } => write!(
                f,
                "broker {broker} is registered with {registered} cores, not {requested}"
            ),
            Self::CoreMissing(partition, broker, core) => write!(
                f,
                "partition {partition} would be left on removed core {core} of broker {broker}"
            ),
            Self::ZoneConflict(broker, partition) => write!(
                f,
                "broker {broker} cannot change its zone: partition {partition} has another \
                 replica there; decommission the broker first"
            ),
            Self::ProducerIdConflict { first, count, next } => write!(
                f,
                "cannot grant {count} producer ids from {first}: the next free id is {next}"
            ),
            Self::UnknownProducer(id) => write!(f, "producer id {id} was never granted"),
            Self::StaleProducerEpoch(stale) => stale.fmt(f),
            Self::FeatureLevelDowngrade { level, current } => write!(
                f,
                "cannot lower the feature level from {current} to {level}"
            ),
            Self::FeatureLevelTooLow { required, current } => write!(
                f,
                "the change requires feature level {required}, but the cluster is at level \
                 {current}; upgrade all brokers first, and run `corelog cluster finalize-upgrade`"
            ),
            Self::IncompatibleBroker {
                broker,
                supported,
                level,
            } => write!(
                f,
                "broker {broker} supports feature levels {} to {}, but the cluster requires level \
                 {level}; run a corelog version that supports it",
                supported.min, supported.max
            ),
            Self::UnsupportedFeatureLevel(level) => write!(
                f,
                "the metadata requires feature level {level}, but this build supports up to {}; \
                 use a newer corelog",
                FeatureRange::SUPPORTED.max
            ),
            Self::Tenant(error) | Self::Delivery(error) | Self::Config(error) => error.fmt(f),
            Self::EpochsExhausted(partition) => {
                write!(f, "partition {partition} has exhausted its leader epochs")
            }
        }
    }
}

impl core::error::Error for ApplyError {}

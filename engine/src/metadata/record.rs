//! Metadata records and their encoding.
//!
//! A record is `kind u8, version u8, length u32, crc32c u32, body`. Numbers are little-endian. The
//! checksum covers the three preceding fields and the body. Each kind is versioned separately.

use alloc::string::String;
use alloc::vec::Vec;

use super::codec::{DecodeError, Reader, Writer};
use super::election_records::{
    ElectionStarted, LeaderAssigned, LossAccepted, decode_epoch, decode_log_ids, decode_option_log,
    encode_epoch, encode_log_ids, encode_option_log,
};
use super::settings::TopicSettings;
use super::topic_records::{decode_assignments, encode_assignments};
use super::{BROKER_ADDRESSES_MAX, CORES_MAX, FEATURE_LEVEL_SUPPORTED, REPLICAS_MAX, TopicTag};
use crate::ids::{
    BrokerId, CoreIndex, IncarnationId, LeaderEpoch, LogId, PartitionId, PartitionIndex, Producer,
    ProducerEpoch, ProducerId, TopicId,
};

pub use super::topic_records::{PartitionAssignment, ReplicaAssignment, TopicCreated};

/// Maximum size of a record body in bytes. Large enough for a `CoresChanged` record that lists
/// every replica of a broker.
pub const RECORD_BODY_BYTES_MAX: usize = 8 << 20;

const HEADER_BYTES: usize = 10;

/// One change to the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataRecord {
    /// Sets the cluster feature level, which determines the records that may follow.
    FeatureLevel {
        /// The level.
        level: u16,
    },
    /// Registers a broker, or updates its addresses or zone.
    BrokerRegistered(BrokerRegistered),
    /// A broker started. Every partition that it led needs a new leader epoch.
    BrokerStarted {
        /// The broker.
        broker: BrokerId,
        /// The new incarnation.
        incarnation: IncarnationId,
    },
    /// Changes a broker's core count and redistributes its replicas.
    CoresChanged {
        /// The broker.
        broker: BrokerId,
        /// The new core count.
        cores: u16,
        /// The core of each replica that moves.
        placements: Vec<(PartitionId, CoreIndex)>,
    },
    /// Creates a topic.
    TopicCreated(TopicCreated),
    /// Deletes a topic with its partitions and their logs.
    TopicDeleted {
        /// The topic.
        topic: TopicId,
        /// If set, the record applies only while the topic has this tag.
        expected: Option<TopicTag>,
    },
    /// Replaces a topic's settings and adds partitions atomically, unless another change was committed first.
    TopicChanged {
        /// The topic.
        topic: TopicId,
        /// The tag of the state from which the change was computed.
        expected: TopicTag,
        /// The complete new settings.
        settings: TopicSettings,
        /// The new partitions, if any.
        added: Vec<PartitionAssignment>,
    },
    /// Replaces a topic's settings.
    TopicSettingsChanged {
        /// The topic.
        topic: TopicId,
        /// The complete new settings.
        settings: TopicSettings,
    },
    /// Adds partitions to a topic.
    PartitionsAdded {
        /// The topic.
        topic: TopicId,
        /// The new partitions, numbered after the existing ones.
        partitions: Vec<PartitionAssignment>,
        /// The topic's new slot count.
        slots: u32,
    },
    /// A replica's log is ready for its first append. After this record, a missing log means data
    /// loss and must not be recreated as empty.
    LogInitialized {
        /// The partition.
        partition: PartitionId,
        /// The replica's log.
        log_id: LogId,
        /// The incarnation that created the log, which the log also stores. It distinguishes the
        /// log from one with the same id on a previously removed disk.
        creator: IncarnationId,
    },
    /// Grants a block of producer ids to a broker.
    ProducerIdBlockGranted {
        /// The broker.
        broker: BrokerId,
        /// The first id.
        first: ProducerId,
        /// The number of ids.
        count: u64,
    },
    /// Bumps a producer's epoch, which fences its older epochs.
    ProducerEpochBumped(Producer),
    /// Starts leader elections in new epochs.
    ElectionsStarted(Vec<ElectionStarted>),
    /// Completes elections by assigning their leaders.
    LeadersAssigned(Vec<LeaderAssigned>),
    /// The epoch entries of these epochs are committed, so their voters become the established
    /// sets.
    EpochsEstablished(Vec<(PartitionId, LeaderEpoch)>),
    /// Adds a learner to a partition.
    ReplicaAdded {
        /// The partition.
        partition: PartitionId,
        /// The new replica. Its log id must be unused.
        replica: ReplicaAssignment,
        /// The log that the learner replaces once it has caught up, or `None` for an additional
        /// voter.
        replaces: Option<LogId>,
    },
    /// Removes a non-voting replica and its log.
    ReplicaRemoved {
        /// The partition.
        partition: PartitionId,
        /// The replica's log.
        log_id: LogId,
    },
    /// A reassignment has reordered the replicas and chosen the voters to remove.
    ReplicasReassigned {
        /// The partition.
        partition: PartitionId,
        /// The replicas on these brokers come first, in this order.
        order: Vec<BrokerId>,
        /// The voters to remove without a replacement. The removal of any other voter is canceled.
        retiring: Vec<LogId>,
    },
    /// Excludes a log that lost durable state from all quorums.
    LogMarkedLost {
        /// The partition.
        partition: PartitionId,
        /// The log.
        log_id: LogId,
    },
    /// Forces a partition to continue without a quorum.
    LossAccepted(LossAccepted),
    /// Cordons or uncordons a broker. A cordoned broker is avoided for new replicas and leaders.
    BrokerCordoned {
        /// The broker.
        broker: BrokerId,
        /// Whether the broker is cordoned.
        cordoned: bool,
        /// Whether its replicas move to other brokers. Ignored unless `cordoned` is set.
        draining: bool,
    },
    /// Fences a broker whose session ended, or unfences one whose heartbeats resumed.
    BrokerFenced {
        /// The broker.
        broker: BrokerId,
        /// The incarnation. The record has no effect if the broker has restarted since.
        incarnation: IncarnationId,
        /// Whether the broker is considered down.
        fenced: bool,
    },
}

/// A broker's registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRegistered {
    /// The broker.
    pub broker: BrokerId,
    /// The broker's zone. The replicas of a partition are placed in different zones.
    pub zone: String,
    /// The number of cores.
    pub cores: u16,
    /// The advertised address of each listener.
    pub addresses: Vec<Address>,
}

/// The advertised address of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The listener: `kafka`, `http`, `peer`.
    pub listener: String,
    /// The host name or IP address advertised to clients.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

const FEATURE_LEVEL: u8 = 1;
const BROKER_REGISTERED: u8 = 2;
const BROKER_STARTED: u8 = 3;
const CORES_CHANGED: u8 = 4;
const TOPIC_CREATED: u8 = 5;
const TOPIC_DELETED: u8 = 6;
const TOPIC_SETTINGS_CHANGED: u8 = 7;
const PARTITIONS_ADDED: u8 = 8;
const LOG_INITIALIZED: u8 = 9;
const PRODUCER_ID_BLOCK_GRANTED: u8 = 10;
const PRODUCER_EPOCH_BUMPED: u8 = 11;
const ELECTIONS_STARTED: u8 = 12;
const LEADERS_ASSIGNED: u8 = 13;
const EPOCHS_ESTABLISHED: u8 = 14;
const REPLICA_ADDED: u8 = 15;
const REPLICA_REMOVED: u8 = 16;
const LOG_MARKED_LOST: u8 = 17;
const LOSS_ACCEPTED: u8 = 18;
const BROKER_CORDONED: u8 = 19;
const BROKER_FENCED: u8 = 20;
const REPLICAS_REASSIGNED: u8 = 21;
const TOPIC_CHANGED: u8 = 22;

/// The name and newest supported version of a record kind.
fn describe_kind(kind: u8) -> Result<(&'static str, u8), DecodeError> {
    Ok(match kind {
        FEATURE_LEVEL => ("metadata record FeatureLevel", 1),
        BROKER_REGISTERED => ("metadata record BrokerRegistered", 1),
        BROKER_STARTED => ("metadata record BrokerStarted", 1),
        CORES_CHANGED => ("metadata record CoresChanged", 1),
        TOPIC_CREATED => ("metadata record TopicCreated", 2),
        TOPIC_DELETED => ("metadata record TopicDeleted", 2),
        TOPIC_CHANGED => ("metadata record TopicChanged", 1),
        TOPIC_SETTINGS_CHANGED => ("metadata record TopicSettingsChanged", 2),
        PARTITIONS_ADDED => ("metadata record PartitionsAdded", 1),
        LOG_INITIALIZED => ("metadata record LogInitialized", 2),
        PRODUCER_ID_BLOCK_GRANTED => ("metadata record ProducerIdBlockGranted", 1),
        PRODUCER_EPOCH_BUMPED => ("metadata record ProducerEpochBumped", 1),
        ELECTIONS_STARTED => ("metadata record ElectionsStarted", 1),
        LEADERS_ASSIGNED => ("metadata record LeadersAssigned", 1),
        EPOCHS_ESTABLISHED => ("metadata record EpochsEstablished", 1),
        REPLICA_ADDED => ("metadata record ReplicaAdded", 1),
        REPLICA_REMOVED => ("metadata record ReplicaRemoved", 1),
        REPLICAS_REASSIGNED => ("metadata record ReplicasReassigned", 1),
        LOG_MARKED_LOST => ("metadata record LogMarkedLost", 1),
        LOSS_ACCEPTED => ("metadata record LossAccepted", 1),
        BROKER_CORDONED => ("metadata record BrokerCordoned", 1),
        BROKER_FENCED => ("metadata record BrokerFenced", 1),
        unknown => return Err(DecodeError::UnknownKind(unknown)),
    })
}

impl MetadataRecord {
    /// Encodes the record with its header.
    ///
    /// # Panics
    /// If a string or list exceeds its limit. Callers validate this when they build the record.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Writer::default();
        let (kind, version) = self.encode_body(&mut body);
        let body = body.0;
        assert!(
            body.len() <= RECORD_BODY_BYTES_MAX,
            "metadata record exceeds RECORD_BODY_BYTES_MAX"
        );
        let mut out = Writer(Vec::with_capacity(HEADER_BYTES + body.len()));
        out.u8(kind);
        out.u8(version);
        out.u32(body.len() as u32);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out.0), &body);
        out.u32(crc);
        out.bytes(&body);
        out.0
    }

    /// Decodes exactly one record.
    ///
    /// # Errors
    /// [`DecodeError`] if the input is malformed, has trailing bytes or has a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (record, rest) = Self::decode_first(bytes)?;
        if rest.is_empty() {
            Ok(record)
        } else {
            Err(DecodeError::TrailingBytes("a metadata record"))
        }
    }

    /// Decodes the first of several concatenated records and returns it with the remaining bytes.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed or has a newer version.
    pub fn decode_first(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let mut header = Reader::new(bytes, "a metadata record");
        let kind = header.u8()?;
        let version = header.u8()?;
        let length = header.u32()? as usize;
        let crc = header.u32()?;
        if length > RECORD_BODY_BYTES_MAX {
            return header.invalid();
        }
        let body = header.take(length)?;
        let covered = bytes.get(..HEADER_BYTES - 4).unwrap_or_default();
        if crc32c::crc32c_append(crc32c::crc32c(covered), body) != crc {
            return Err(DecodeError::Checksum("a metadata record"));
        }
        let (context, supported) = describe_kind(kind)?;
        if version > supported {
            return Err(DecodeError::UnsupportedVersion {
                context,
                version: version.into(),
                supported: supported.into(),
            });
        }
        let mut reader = Reader::new(body, context);
        if version == 0 {
            return reader.invalid();
        }
        let record = Self::decode_body(kind, version, &mut reader)?;
        reader.finish()?;
        let rest = bytes.get(HEADER_BYTES + length..).unwrap_or_default();
        Ok((record, rest))
    }

    fn encode_body(&self, out: &mut Writer) -> (u8, u8) {
        match self {
            Self::FeatureLevel { level } => {
                out.u16(*level);
                (FEATURE_LEVEL, 1)
            }
            Self::BrokerRegistered(registered) => {
                registered.encode(out);
                (BROKER_REGISTERED, 1)
            }
            Self::BrokerStarted {
                broker,
                incarnation,
            } => {
                out.u32(broker.0);
                out.bytes(&incarnation.0);
                (BROKER_STARTED, 1)
            }
            Self::CoresChanged {
                broker,
                cores,
                placements,
            } => {
                out.u32(broker.0);
                out.u16(*cores);
                out.count(placements.len());
                for (partition, core) in placements {
                    encode_partition_id(*partition, out);
                    out.u16(core.0);
                }
                (CORES_CHANGED, 1)
            }
            Self::TopicCreated(created) => {
                created.encode(out);
                (TOPIC_CREATED, created.settings.record_version())
            }
            Self::TopicDeleted { topic, expected } => {
                out.bytes(&topic.0);
                let Some(expected) = expected else {
                    return (TOPIC_DELETED, 1);
                };
                out.u32(expected.0);
                (TOPIC_DELETED, 2)
            }
            Self::TopicChanged {
                topic,
                expected,
                settings,
                added,
            } => {
                out.bytes(&topic.0);
                out.u32(expected.0);
                settings.encode(out);
                encode_assignments(added, out);
                (TOPIC_CHANGED, 1)
            }
            Self::TopicSettingsChanged { topic, settings } => {
                out.bytes(&topic.0);
                settings.encode(out);
                (TOPIC_SETTINGS_CHANGED, settings.record_version())
            }
            Self::PartitionsAdded {
                topic,
                partitions,
                slots,
            } => {
                out.bytes(&topic.0);
                out.u32(*slots);
                encode_assignments(partitions, out);
                (PARTITIONS_ADDED, 1)
            }
            Self::LogInitialized {
                partition,
                log_id,
                creator,
            } => {
                encode_partition_id(*partition, out);
                out.bytes(&log_id.0);
                out.bytes(&creator.0);
                (LOG_INITIALIZED, 2)
            }
            Self::ProducerIdBlockGranted {
                broker,
                first,
                count,
            } => {
                out.u32(broker.0);
                out.u64(first.0);
                out.u64(*count);
                (PRODUCER_ID_BLOCK_GRANTED, 1)
            }
            Self::ProducerEpochBumped(Producer { id, epoch }) => {
                out.u64(id.0);
                out.u16(epoch.0);
                (PRODUCER_EPOCH_BUMPED, 1)
            }
            Self::ElectionsStarted(elections) => {
                out.count(elections.len());
                elections.iter().for_each(|election| election.encode(out));
                (ELECTIONS_STARTED, 1)
            }
            Self::LeadersAssigned(leaders) => {
                out.count(leaders.len());
                leaders.iter().for_each(|leader| leader.encode(out));
                (LEADERS_ASSIGNED, 1)
            }
            Self::EpochsEstablished(epochs) => {
                out.count(epochs.len());
                for (partition, epoch) in epochs {
                    encode_partition_id(*partition, out);
                    encode_epoch(*epoch, out);
                }
                (EPOCHS_ESTABLISHED, 1)
            }
            Self::ReplicaAdded {
                partition,
                replica,
                replaces,
            } => {
                encode_partition_id(*partition, out);
                replica.encode(out);
                encode_option_log(*replaces, out);
                (REPLICA_ADDED, 1)
            }
            Self::ReplicaRemoved { partition, log_id } => {
                encode_partition_id(*partition, out);
                out.bytes(&log_id.0);
                (REPLICA_REMOVED, 1)
            }
            Self::ReplicasReassigned {
                partition,
                order,
                retiring,
            } => {
                encode_partition_id(*partition, out);
                out.count(order.len());
                order.iter().for_each(|broker| out.u32(broker.0));
                encode_log_ids(retiring, out);
                (REPLICAS_REASSIGNED, 1)
            }
            Self::LogMarkedLost { partition, log_id } => {
                encode_partition_id(*partition, out);
                out.bytes(&log_id.0);
                (LOG_MARKED_LOST, 1)
            }
            Self::LossAccepted(loss) => {
                loss.encode(out);
                (LOSS_ACCEPTED, 1)
            }
            Self::BrokerCordoned {
                broker,
                cordoned,
                draining,
            } => {
                out.u32(broker.0);
                out.bool(*cordoned);
                out.bool(*draining);
                (BROKER_CORDONED, 1)
            }
            Self::BrokerFenced {
                broker,
                incarnation,
                fenced,
            } => {
                out.u32(broker.0);
                out.bytes(&incarnation.0);
                out.bool(*fenced);
                (BROKER_FENCED, 1)
            }
        }
    }

    fn decode_body(kind: u8, version: u8, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match kind {
            FEATURE_LEVEL => Self::FeatureLevel {
                level: decode_feature_level(reader)?,
            },
            BROKER_REGISTERED => Self::BrokerRegistered(BrokerRegistered::decode(reader)?),
            BROKER_STARTED => Self::BrokerStarted {
                broker: BrokerId(reader.u32()?),
                incarnation: IncarnationId(reader.array()?),
            },
            CORES_CHANGED => {
                let broker = BrokerId(reader.u32()?);
                let cores = reader.u16()?;
                let count = reader.count(22)?;
                if cores > CORES_MAX {
                    return reader.invalid();
                }
                let mut placements = Vec::with_capacity(count);
                for _ in 0..count {
                    placements.push((decode_partition_id(reader)?, CoreIndex(reader.u16()?)));
                }
                Self::CoresChanged {
                    broker,
                    cores,
                    placements,
                }
            }
            TOPIC_CREATED => Self::TopicCreated(TopicCreated::decode(reader)?),
            TOPIC_DELETED => Self::TopicDeleted {
                topic: TopicId(reader.array()?),
                expected: match version {
                    1 => None,
                    _ => Some(TopicTag(reader.u32()?)),
                },
            },
            TOPIC_CHANGED => Self::TopicChanged {
                topic: TopicId(reader.array()?),
                expected: TopicTag(reader.u32()?),
                settings: TopicSettings::decode(reader)?,
                added: decode_assignments(reader)?,
            },
            TOPIC_SETTINGS_CHANGED => Self::TopicSettingsChanged {
                topic: TopicId(reader.array()?),
                settings: TopicSettings::decode(reader)?,
            },
            PARTITIONS_ADDED => Self::PartitionsAdded {
                topic: TopicId(reader.array()?),
                slots: reader.u32()?,
                partitions: decode_assignments(reader)?,
            },
            LOG_INITIALIZED => Self::LogInitialized {
                partition: decode_partition_id(reader)?,
                log_id: LogId(reader.array()?),
                creator: match version {
                    1 => IncarnationId::ZERO,
                    _ => IncarnationId(reader.array()?),
                },
            },
            PRODUCER_ID_BLOCK_GRANTED => Self::ProducerIdBlockGranted {
                broker: BrokerId(reader.u32()?),
                first: ProducerId(reader.u64()?),
                count: reader.u64()?,
            },
            PRODUCER_EPOCH_BUMPED => Self::ProducerEpochBumped(decode_producer(reader)?),
            ELECTIONS_STARTED => {
                let count = reader.count(ElectionStarted::BYTES_MIN)?;
                let elections = (0..count).map(|_| ElectionStarted::decode(reader));
                Self::ElectionsStarted(elections.collect::<Result<_, _>>()?)
            }
            LEADERS_ASSIGNED => {
                let count = reader.count(LeaderAssigned::BYTES)?;
                let leaders = (0..count).map(|_| LeaderAssigned::decode(reader));
                Self::LeadersAssigned(leaders.collect::<Result<_, _>>()?)
            }
            EPOCHS_ESTABLISHED => {
                let count = reader.count(24)?;
                let epochs =
                    (0..count).map(|_| Ok((decode_partition_id(reader)?, decode_epoch(reader)?)));
                Self::EpochsEstablished(epochs.collect::<Result<_, _>>()?)
            }
            REPLICA_ADDED => Self::ReplicaAdded {
                partition: decode_partition_id(reader)?,
                replica: ReplicaAssignment::decode(reader)?,
                replaces: decode_option_log(reader)?,
            },
            REPLICA_REMOVED => Self::ReplicaRemoved {
                partition: decode_partition_id(reader)?,
                log_id: LogId(reader.array()?),
            },
            REPLICAS_REASSIGNED => {
                let partition = decode_partition_id(reader)?;
                let count = reader.count(4)?;
                if count > REPLICAS_MAX {
                    return reader.invalid();
                }
                let order = (0..count).map(|_| reader.u32().map(BrokerId));
                Self::ReplicasReassigned {
                    partition,
                    order: order.collect::<Result<_, _>>()?,
                    retiring: decode_log_ids(reader)?,
                }
            }
            LOG_MARKED_LOST => Self::LogMarkedLost {
                partition: decode_partition_id(reader)?,
                log_id: LogId(reader.array()?),
            },
            LOSS_ACCEPTED => Self::LossAccepted(LossAccepted::decode(reader)?),
            BROKER_CORDONED => Self::BrokerCordoned {
                broker: BrokerId(reader.u32()?),
                cordoned: reader.bool()?,
                draining: reader.bool()?,
            },
            BROKER_FENCED => Self::BrokerFenced {
                broker: BrokerId(reader.u32()?),
                incarnation: IncarnationId(reader.array()?),
                fenced: reader.bool()?,
            },
            unknown => return Err(DecodeError::UnknownKind(unknown)),
        })
    }
}

impl BrokerRegistered {
    pub(crate) fn encode(&self, out: &mut Writer) {
        assert!(
            self.addresses.len() <= BROKER_ADDRESSES_MAX,
            "address count exceeds BROKER_ADDRESSES_MAX"
        );
        out.u32(self.broker.0);
        out.string(&self.zone);
        out.u16(self.cores);
        out.count(self.addresses.len());
        for address in &self.addresses {
            out.string(&address.listener);
            out.string(&address.host);
            out.u16(address.port);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let broker = BrokerId(reader.u32()?);
        let zone = reader.string()?;
        let cores = reader.u16()?;
        let count = reader.count(6)?;
        if count > BROKER_ADDRESSES_MAX || cores > CORES_MAX {
            return reader.invalid();
        }
        let mut addresses = Vec::with_capacity(count);
        for _ in 0..count {
            addresses.push(Address {
                listener: reader.string()?,
                host: reader.string()?,
                port: reader.u16()?,
            });
        }
        Ok(Self {
            broker,
            zone,
            cores,
            addresses,
        })
    }
}

pub(super) fn decode_producer(reader: &mut Reader<'_>) -> Result<Producer, DecodeError> {
    let (id, epoch) = (ProducerId(reader.u64()?), ProducerEpoch(reader.u16()?));
    if id.0 > i64::MAX as u64 || epoch > ProducerEpoch::MAX {
        return reader.invalid();
    }
    Ok(Producer { id, epoch })
}

pub(super) fn encode_partition_id(partition: PartitionId, out: &mut Writer) {
    out.bytes(&partition.topic.0);
    out.u32(partition.partition.0);
}

pub(super) fn decode_partition_id(reader: &mut Reader<'_>) -> Result<PartitionId, DecodeError> {
    Ok(PartitionId {
        topic: TopicId(reader.array()?),
        partition: PartitionIndex(reader.u32()?),
    })
}

/// An unsupported level is an error and must not be skipped, because this build would misinterpret
/// the records that follow.
pub(crate) fn decode_feature_level(reader: &mut Reader<'_>) -> Result<u16, DecodeError> {
    let level = reader.u16()?;
    if level > FEATURE_LEVEL_SUPPORTED {
        return Err(DecodeError::UnsupportedVersion {
            context: "the cluster's feature level",
            version: level,
            supported: FEATURE_LEVEL_SUPPORTED,
        });
    }
    Ok(level)
}

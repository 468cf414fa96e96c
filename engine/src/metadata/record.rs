//! One change of metadata, and its bytes.
//!
//! A record is `kind u8, version u8, length u32, crc32c u32, body`; numbers are little-endian, the
//! checksum covers the three fields before it and the body. Each kind has a version of its own.

use alloc::string::String;
use alloc::vec::Vec;

use super::codec::{DecodeError, Reader, Writer};
use super::election_records::{
    ElectionBegun, LeaderAppointed, LossAccepted, decode_epoch, decode_log_ids, decode_option_log,
    encode_epoch, encode_log_ids, encode_option_log,
};
use super::settings::TopicSettings;
use super::topic_records::{decode_assignments, encode_assignments};
use super::{BROKER_ADDRESSES_MAX, CORES_MAX, FEATURE_LEVEL_SUPPORTED, REPLICAS_MAX, TopicTag};
use crate::identity::{
    BrokerId, CoreIndex, LeaderEpoch, LogId, PartitionId, PartitionIndex, ProcessId, Producer,
    ProducerEpoch, ProducerId, TopicId,
};

pub use super::topic_records::{PartitionAssignment, ReplicaAssignment, TopicCreated};

/// Longest body of one record, in bytes: the cores of every partition that a broker may hold.
pub const RECORD_BODY_BYTES_MAX: usize = 8 << 20;

const HEAD_BYTES: usize = 10;

/// One change of metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataRecord {
    /// From now on records up to this cluster feature level may appear.
    FeatureLevel {
        /// The level.
        level: u16,
    },
    /// A broker is known, or its addresses or zone have changed.
    BrokerRegistered(BrokerRegistered),
    /// A broker's process has started: every partition that it leads enters a new leader epoch.
    BrokerStarted {
        /// The broker.
        broker: BrokerId,
        /// This start of it.
        process: ProcessId,
    },
    /// A broker has another number of cores, and all its replicas have a core among them.
    CoresChanged {
        /// The broker.
        broker: BrokerId,
        /// How many it has now.
        cores: u16,
        /// The core of each replica that moves.
        placements: Vec<(PartitionId, CoreIndex)>,
    },
    /// A topic exists.
    TopicCreated(TopicCreated),
    /// A topic, its partitions and their logs are gone.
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
    /// A topic has other settings.
    TopicSettingsChanged {
        /// The topic.
        topic: TopicId,
        /// All of them.
        settings: TopicSettings,
    },
    /// A topic has more partitions.
    PartitionsAdded {
        /// The topic.
        topic: TopicId,
        /// The new ones, following the last.
        partitions: Vec<PartitionAssignment>,
        /// The topic's slots from now on.
        slots: u32,
    },
    /// A replica's log is about to have its first append: a log that is missing after this is a
    /// loss, never new.
    LogBegun {
        /// The partition.
        partition: PartitionId,
        /// The replica's log.
        log_id: LogId,
        /// The process that made it, as the log itself says: a disk that was taken out before may hold another log
        /// of the same id.
        maker: ProcessId,
    },
    /// Producer ids that one broker may hand out.
    ProducerIdBlockGranted {
        /// The broker.
        broker: BrokerId,
        /// The first.
        first: ProducerId,
        /// How many.
        count: u64,
    },
    /// A producer goes on in this epoch of its id, and older ones are fenced.
    ProducerRaised(Producer),
    /// Partitions enter new epochs, whose leaders are still to be found.
    ElectionsBegun(Vec<ElectionBegun>),
    /// Elections are over.
    LeadersAppointed(Vec<LeaderAppointed>),
    /// These epochs' entries are committed: their voters are the established ones.
    EpochsEstablished(Vec<(PartitionId, LeaderEpoch)>),
    /// A partition has one more replica, which learns and does not vote.
    ReplicaAdded {
        /// The partition.
        partition: PartitionId,
        /// The replica; no log had its id before.
        replica: ReplicaAssignment,
        /// The log whose place it takes once it has caught up; `None`: it becomes one voter more.
        replaces: Option<LogId>,
    },
    /// A replica that does not vote is gone, and its log with it.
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
        /// The voters to remove without a replacement. The removal of any other voter is cancelled.
        retiring: Vec<LogId>,
    },
    /// A log has forgotten what it had promised, and counts nowhere from now on.
    LogStruck {
        /// The partition.
        partition: PartitionId,
        /// The log.
        log_id: LogId,
    },
    /// A partition goes on with fewer copies than the rules ask for.
    LossAccepted(LossAccepted),
    /// A broker is to get no new replicas and no leaders, or may get them again.
    BrokerCordoned {
        /// The broker.
        broker: BrokerId,
        /// Whether it is.
        cordoned: bool,
        /// Whether what it keeps goes elsewhere, too. Only of a cordoned one.
        draining: bool,
    },
    /// A broker's process counts as dead, or has been heard again.
    BrokerFenced {
        /// The broker.
        broker: BrokerId,
        /// The process; the record changes nothing once there is a later one.
        process: ProcessId,
        /// Whether it counts as dead.
        fenced: bool,
    },
}

/// A broker and where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRegistered {
    /// The broker.
    pub broker: BrokerId,
    /// Where it stands; replicas of one partition stand in different zones.
    pub zone: String,
    /// How many cores it has.
    pub cores: u16,
    /// Where it is reached, listener by listener.
    pub addresses: Vec<Address>,
}

/// Where one listener of a broker is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The listener: `kafka`, `http`, `peer`.
    pub listener: String,
    /// Host name or IP address, as clients are told.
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
const LOG_BEGUN: u8 = 9;
const PRODUCER_ID_BLOCK_GRANTED: u8 = 10;
const PRODUCER_RAISED: u8 = 11;
const ELECTIONS_BEGUN: u8 = 12;
const LEADERS_APPOINTED: u8 = 13;
const EPOCHS_ESTABLISHED: u8 = 14;
const REPLICA_ADDED: u8 = 15;
const REPLICA_REMOVED: u8 = 16;
const LOG_STRUCK: u8 = 17;
const LOSS_ACCEPTED: u8 = 18;
const BROKER_CORDONED: u8 = 19;
const BROKER_FENCED: u8 = 20;
const REPLICAS_REASSIGNED: u8 = 21;
const TOPIC_CHANGED: u8 = 22;

/// Name and newest version of a kind.
fn kind_known(kind: u8) -> Result<(&'static str, u8), DecodeError> {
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
        LOG_BEGUN => ("metadata record LogBegun", 2),
        PRODUCER_ID_BLOCK_GRANTED => ("metadata record ProducerIdBlockGranted", 1),
        PRODUCER_RAISED => ("metadata record ProducerRaised", 1),
        ELECTIONS_BEGUN => ("metadata record ElectionsBegun", 1),
        LEADERS_APPOINTED => ("metadata record LeadersAppointed", 1),
        EPOCHS_ESTABLISHED => ("metadata record EpochsEstablished", 1),
        REPLICA_ADDED => ("metadata record ReplicaAdded", 1),
        REPLICA_REMOVED => ("metadata record ReplicaRemoved", 1),
        REPLICAS_REASSIGNED => ("metadata record ReplicasReassigned", 1),
        LOG_STRUCK => ("metadata record LogStruck", 1),
        LOSS_ACCEPTED => ("metadata record LossAccepted", 1),
        BROKER_CORDONED => ("metadata record BrokerCordoned", 1),
        BROKER_FENCED => ("metadata record BrokerFenced", 1),
        unknown => return Err(DecodeError::UnknownKind(unknown)),
    })
}

impl MetadataRecord {
    /// The record's bytes.
    ///
    /// # Panics
    /// If a string or list in it is beyond its limit; whoever makes a record keeps to them.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Writer::default();
        let (kind, version) = self.encode_body(&mut body);
        let body = body.0;
        assert!(
            body.len() <= RECORD_BODY_BYTES_MAX,
            "a metadata record is bounded where it is made"
        );
        let mut out = Writer(Vec::with_capacity(HEAD_BYTES + body.len()));
        out.u8(kind);
        out.u8(version);
        out.u32(body.len() as u32);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out.0), &body);
        out.u32(crc);
        out.bytes(&body);
        out.0
    }

    /// The record that these bytes are, no more and no less.
    ///
    /// # Errors
    /// See [`DecodeError`]; a newer version is refused by name.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (record, rest) = Self::decode_first(bytes)?;
        if rest.is_empty() {
            Ok(record)
        } else {
            Err(DecodeError::TrailingBytes("a metadata record"))
        }
    }

    /// The first of several records that stand one behind the other, and the bytes behind it.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn decode_first(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let mut head = Reader::new(bytes, "a metadata record");
        let kind = head.u8()?;
        let version = head.u8()?;
        let length = head.u32()? as usize;
        let crc = head.u32()?;
        if length > RECORD_BODY_BYTES_MAX {
            return head.invalid();
        }
        let body = head.take(length)?;
        let covered = bytes.get(..HEAD_BYTES - 4).unwrap_or_default();
        if crc32c::crc32c_append(crc32c::crc32c(covered), body) != crc {
            return Err(DecodeError::Checksum("a metadata record"));
        }
        let (what, supported) = kind_known(kind)?;
        if version > supported {
            return Err(DecodeError::Newer {
                what,
                version: version.into(),
                supported: supported.into(),
            });
        }
        let mut from = Reader::new(body, what);
        if version == 0 {
            return from.invalid();
        }
        let record = Self::decode_body(kind, version, &mut from)?;
        from.finish()?;
        let rest = bytes.get(HEAD_BYTES + length..).unwrap_or_default();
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
            Self::BrokerStarted { broker, process } => {
                out.u32(broker.0);
                out.bytes(&process.0);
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
            Self::LogBegun {
                partition,
                log_id,
                maker,
            } => {
                encode_partition_id(*partition, out);
                out.bytes(&log_id.0);
                out.bytes(&maker.0);
                (LOG_BEGUN, 2)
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
            Self::ProducerRaised(Producer { id, epoch }) => {
                out.u64(id.0);
                out.u16(epoch.0);
                (PRODUCER_RAISED, 1)
            }
            Self::ElectionsBegun(elections) => {
                out.count(elections.len());
                elections.iter().for_each(|election| election.encode(out));
                (ELECTIONS_BEGUN, 1)
            }
            Self::LeadersAppointed(leaders) => {
                out.count(leaders.len());
                leaders.iter().for_each(|leader| leader.encode(out));
                (LEADERS_APPOINTED, 1)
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
            Self::LogStruck { partition, log_id } => {
                encode_partition_id(*partition, out);
                out.bytes(&log_id.0);
                (LOG_STRUCK, 1)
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
                process,
                fenced,
            } => {
                out.u32(broker.0);
                out.bytes(&process.0);
                out.bool(*fenced);
                (BROKER_FENCED, 1)
            }
        }
    }

    fn decode_body(kind: u8, version: u8, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match kind {
            FEATURE_LEVEL => Self::FeatureLevel {
                level: decode_feature_level(from)?,
            },
            BROKER_REGISTERED => Self::BrokerRegistered(BrokerRegistered::decode(from)?),
            BROKER_STARTED => Self::BrokerStarted {
                broker: BrokerId(from.u32()?),
                process: ProcessId(from.array()?),
            },
            CORES_CHANGED => {
                let broker = BrokerId(from.u32()?);
                let cores = from.u16()?;
                let count = from.count(22)?;
                if cores > CORES_MAX {
                    return from.invalid();
                }
                let mut placements = Vec::with_capacity(count);
                for _ in 0..count {
                    placements.push((decode_partition_id(from)?, CoreIndex(from.u16()?)));
                }
                Self::CoresChanged {
                    broker,
                    cores,
                    placements,
                }
            }
            TOPIC_CREATED => Self::TopicCreated(TopicCreated::decode(from)?),
            TOPIC_DELETED => Self::TopicDeleted {
                topic: TopicId(from.array()?),
                expected: match version {
                    1 => None,
                    _ => Some(TopicTag(from.u32()?)),
                },
            },
            TOPIC_CHANGED => Self::TopicChanged {
                topic: TopicId(from.array()?),
                expected: TopicTag(from.u32()?),
                settings: TopicSettings::decode(from)?,
                added: decode_assignments(from)?,
            },
            TOPIC_SETTINGS_CHANGED => Self::TopicSettingsChanged {
                topic: TopicId(from.array()?),
                settings: TopicSettings::decode(from)?,
            },
            PARTITIONS_ADDED => Self::PartitionsAdded {
                topic: TopicId(from.array()?),
                slots: from.u32()?,
                partitions: decode_assignments(from)?,
            },
            LOG_BEGUN => Self::LogBegun {
                partition: decode_partition_id(from)?,
                log_id: LogId(from.array()?),
                maker: match version {
                    1 => ProcessId::ZERO,
                    _ => ProcessId(from.array()?),
                },
            },
            PRODUCER_ID_BLOCK_GRANTED => Self::ProducerIdBlockGranted {
                broker: BrokerId(from.u32()?),
                first: ProducerId(from.u64()?),
                count: from.u64()?,
            },
            PRODUCER_RAISED => Self::ProducerRaised(decode_producer(from)?),
            ELECTIONS_BEGUN => {
                let count = from.count(ElectionBegun::BYTES_MIN)?;
                let elections = (0..count).map(|_| ElectionBegun::decode(from));
                Self::ElectionsBegun(elections.collect::<Result<_, _>>()?)
            }
            LEADERS_APPOINTED => {
                let count = from.count(LeaderAppointed::BYTES)?;
                let leaders = (0..count).map(|_| LeaderAppointed::decode(from));
                Self::LeadersAppointed(leaders.collect::<Result<_, _>>()?)
            }
            EPOCHS_ESTABLISHED => {
                let count = from.count(24)?;
                let epochs =
                    (0..count).map(|_| Ok((decode_partition_id(from)?, decode_epoch(from)?)));
                Self::EpochsEstablished(epochs.collect::<Result<_, _>>()?)
            }
            REPLICA_ADDED => Self::ReplicaAdded {
                partition: decode_partition_id(from)?,
                replica: ReplicaAssignment::decode(from)?,
                replaces: decode_option_log(from)?,
            },
            REPLICA_REMOVED => Self::ReplicaRemoved {
                partition: decode_partition_id(from)?,
                log_id: LogId(from.array()?),
            },
            REPLICAS_REASSIGNED => {
                let partition = decode_partition_id(from)?;
                let count = from.count(4)?;
                if count > REPLICAS_MAX {
                    return from.invalid();
                }
                let order = (0..count).map(|_| from.u32().map(BrokerId));
                Self::ReplicasReassigned {
                    partition,
                    order: order.collect::<Result<_, _>>()?,
                    retiring: decode_log_ids(from)?,
                }
            }
            LOG_STRUCK => Self::LogStruck {
                partition: decode_partition_id(from)?,
                log_id: LogId(from.array()?),
            },
            LOSS_ACCEPTED => Self::LossAccepted(LossAccepted::decode(from)?),
            BROKER_CORDONED => Self::BrokerCordoned {
                broker: BrokerId(from.u32()?),
                cordoned: from.bool()?,
                draining: from.bool()?,
            },
            BROKER_FENCED => Self::BrokerFenced {
                broker: BrokerId(from.u32()?),
                process: ProcessId(from.array()?),
                fenced: from.bool()?,
            },
            unknown => return Err(DecodeError::UnknownKind(unknown)),
        })
    }
}

impl BrokerRegistered {
    pub(crate) fn encode(&self, out: &mut Writer) {
        assert!(
            self.addresses.len() <= BROKER_ADDRESSES_MAX,
            "a broker's addresses are bounded where they are configured"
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

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let broker = BrokerId(from.u32()?);
        let zone = from.string()?;
        let cores = from.u16()?;
        let count = from.count(6)?;
        if count > BROKER_ADDRESSES_MAX || cores > CORES_MAX {
            return from.invalid();
        }
        let mut addresses = Vec::with_capacity(count);
        for _ in 0..count {
            addresses.push(Address {
                listener: from.string()?,
                host: from.string()?,
                port: from.u16()?,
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

pub(super) fn decode_producer(from: &mut Reader<'_>) -> Result<Producer, DecodeError> {
    let (id, epoch) = (ProducerId(from.u64()?), ProducerEpoch(from.u16()?));
    if id.0 > i64::MAX as u64 || epoch > ProducerEpoch::MAX {
        return from.invalid();
    }
    Ok(Producer { id, epoch })
}

pub(super) fn encode_partition_id(partition: PartitionId, out: &mut Writer) {
    out.bytes(&partition.topic.0);
    out.u32(partition.partition.0);
}

pub(super) fn decode_partition_id(from: &mut Reader<'_>) -> Result<PartitionId, DecodeError> {
    Ok(PartitionId {
        topic: TopicId(from.array()?),
        partition: PartitionIndex(from.u32()?),
    })
}

/// A level above what this build knows must stop it, not be skipped: the records that the level
/// allows would be misread.
pub(crate) fn decode_feature_level(from: &mut Reader<'_>) -> Result<u16, DecodeError> {
    let level = from.u16()?;
    if level > FEATURE_LEVEL_SUPPORTED {
        return Err(DecodeError::Newer {
            what: "the cluster's feature level",
            version: level,
            supported: FEATURE_LEVEL_SUPPORTED,
        });
    }
    Ok(level)
}

//! The snapshot format of the image: magic, version, length and checksum, followed by the brokers
//! and topics.

use alloc::vec::Vec;

use super::codec::{DecodeError, Reader, Writer};
use super::election_records::{decode_epoch, decode_option_log, encode_epoch, encode_option_log};
use super::image::{Broker, Image, Partition, Replica, Topic};
use super::record::{BrokerRegistered, decode_feature_level, decode_producer};
use super::recovery::Recovery;
use super::settings::{Partitioner, TopicSettings};
use super::votes::{Leadership, Votes};
use super::{BROKERS_MAX, PRODUCER_EPOCHS_MAX, REPLICAS_TOTAL_MAX};
use crate::ids::{BrokerId, CoreIndex, IncarnationId, LogId, ProducerId, TopicId};
use crate::limits::TOPIC_PARTITIONS_MAX;

const MAGIC: [u8; 8] = *b"CLOGIMAG";
/// Format history:
/// 1. No elections. Each partition is led by its only voter.
/// 2. Adds elections.
/// 3. Adds fenced brokers, the cores of former replicas and the creator of each log.
/// 4. Adds topic settings that are stored by name.
/// 5. Adds the audit records of recoveries.
const VERSION: u16 = 5;
const HEADER_BYTES: usize = 22;
const CONTEXT: &str = "the metadata snapshot";
const PARTITION_BYTES_MIN: usize = 9;
const TOPIC_BYTES_MIN: usize = 60;
const BROKER_BYTES_MIN: usize = 13;
/// Set in the byte of a replica's votes while the replica is retiring.
const RETIRING: u8 = 1 << 3;

impl Image {
    /// Encodes the image. Equal images produce identical bytes.
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let mut body = Writer::default();
        body.u16(self.feature_level);
        body.u64(self.next_producer_id.0);
        body.count(self.producer_epochs.len());
        for (id, epoch) in &self.producer_epochs {
            body.u64(id.0);
            body.u16(epoch.0);
        }
        body.count(self.brokers.len());
        for (&id, broker) in &self.brokers {
            encode_broker(id, broker, &mut body);
        }
        body.count(self.topics.len());
        for topic in self.topics.values() {
            encode_topic(topic, &mut body);
        }
        body.count(self.recoveries.len());
        for recovery in &self.recoveries {
            recovery.encode(&mut body);
        }
        let body = body.0;
        let mut out = Writer(Vec::with_capacity(HEADER_BYTES + body.len()));
        out.bytes(&MAGIC);
        out.u16(VERSION);
        out.u64(body.len() as u64);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out.0), &body);
        out.u32(crc);
        out.bytes(&body);
        out.0
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// [`DecodeError`] if the snapshot is malformed, has a newer version or violates an invariant
    /// of the image.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut header = Reader::new(bytes, CONTEXT);
        if header.array::<8>()? != MAGIC {
            return header.invalid();
        }
        let version = header.u16()?;
        if version > VERSION {
            return Err(DecodeError::UnsupportedVersion {
                context: CONTEXT,
                version,
                supported: VERSION,
            });
        }
        if version == 0 {
            return header.invalid();
        }
        let length = header.u64()?;
        let crc = header.u32()?;
        let length = usize::try_from(length).or_else(|_| header.invalid())?;
        let body = header.take(length)?;
        header.finish()?;
        let covered = bytes.get(..HEADER_BYTES - 4).unwrap_or_default();
        if crc32c::crc32c_append(crc32c::crc32c(covered), body) != crc {
            return Err(DecodeError::Checksum(CONTEXT));
        }
        decode_body(body, version)
    }
}

fn decode_body(body: &[u8], version: u16) -> Result<Image, DecodeError> {
    let mut reader = Reader::new(body, CONTEXT);
    let mut image = Image {
        feature_level: decode_feature_level(&mut reader)?,
        next_producer_id: ProducerId(reader.u64()?),
        ..Image::default()
    };
    if image.next_producer_id.0 > i64::MAX as u64 {
        return reader.invalid();
    }
    if version > 1 {
        let count = reader.count(10)?;
        for _ in 0..count.min(PRODUCER_EPOCHS_MAX + 1) {
            let bumped = decode_producer(&mut reader)?;
            image.producer_epochs.insert(bumped.id, bumped.epoch);
        }
        if count > PRODUCER_EPOCHS_MAX || image.producer_epochs.len() != count {
            return reader.invalid();
        }
    }
    let broker_count = reader.count(BROKER_BYTES_MIN)?;
    if broker_count > BROKERS_MAX {
        return reader.invalid();
    }
    for _ in 0..broker_count {
        let (id, broker) = decode_broker(&mut reader, version)?;
        if image.brokers.insert(id, broker).is_some() {
            return reader.invalid();
        }
    }
    for _ in 0..reader.count(TOPIC_BYTES_MIN)? {
        let mut topic = decode_topic(&mut reader, version)?;
        if version == 1 {
            image.assign_v1_leaders(&mut topic);
        }
        let is_intact = |replica: &&Replica| !replica.marked_lost;
        for replica in topic
            .partitions
            .iter()
            .flat_map(|p| &p.replicas)
            .filter(is_intact)
        {
            match image.core_count_mut(replica.broker, replica.core) {
                Some(count) => *count += 1,
                None => return reader.invalid(),
            }
        }
        for partition in &topic.partitions {
            match image.leader_count_mut(partition.leader) {
                Some(leader_count) => *leader_count += 1,
                None => return reader.invalid(),
            }
        }
        if image.topics.contains_key(&topic.id)
            || image.topic_named(&topic.tenant, &topic.name).is_some()
        {
            return reader.invalid();
        }
        let names = image.tenants.entry(topic.tenant.clone()).or_default();
        names.insert(&topic.name, topic.id);
        image.topics.insert(topic.id, topic);
    }
    if version > 4 {
        for _ in 0..reader.count(Recovery::BYTES_MIN)? {
            image.recoveries.push(Recovery::decode(&mut reader)?);
        }
    }
    reader.finish()?;
    Ok(image)
}

fn encode_broker(id: BrokerId, broker: &Broker, out: &mut Writer) {
    let registered = BrokerRegistered {
        broker: id,
        zone: broker.zone.clone(),
        cores: broker.cores(),
        addresses: broker.addresses.clone(),
    };
    registered.encode(out);
    out.bool(broker.incarnation.is_some());
    if let Some(incarnation) = broker.incarnation {
        out.bytes(&incarnation.0);
    }
    out.bool(broker.cordoned);
    out.bool(broker.draining);
    out.bool(broker.fenced);
}

fn decode_broker(reader: &mut Reader<'_>, version: u16) -> Result<(BrokerId, Broker), DecodeError> {
    let registered = BrokerRegistered::decode(reader)?;
    let incarnation = match reader.bool()? {
        false => None,
        true => Some(IncarnationId(reader.array()?)),
    };
    let broker = Broker {
        zone: registered.zone,
        addresses: registered.addresses,
        incarnation,
        cordoned: version > 1 && reader.bool()?,
        draining: version > 1 && reader.bool()?,
        fenced: version > 2 && reader.bool()?,
        leader_count: 0,
        replicas_per_core: alloc::vec![0; usize::from(registered.cores)],
    };
    Ok((registered.broker, broker))
}

fn encode_topic(topic: &Topic, out: &mut Writer) {
    out.bytes(&topic.id.0);
    out.string(&topic.tenant);
    out.string(&topic.name);
    topic.partitioner.encode(out);
    out.u32(topic.slots);
    out.bool(topic.internal);
    topic.settings.encode(out);
    out.count(topic.partitions.len());
    for partition in &topic.partitions {
        encode_partition(partition, out);
    }
}

fn encode_partition(partition: &Partition, out: &mut Writer) {
    out.u32(partition.leader.0);
    encode_epoch(partition.leader_epoch, out);
    match partition.leadership {
        Leadership::Vacant => out.u8(0),
        Leadership::Held {
            log_id,
            incarnation,
        } => {
            out.u8(1);
            out.bytes(&log_id.0);
            out.bytes(&incarnation.0);
        }
    }
    encode_epoch(partition.established_epoch, out);
    out.bool(partition.loss_epoch.is_some());
    if let Some(epoch) = partition.loss_epoch {
        encode_epoch(epoch, out);
    }
    out.u8(partition.replicas.len() as u8);
    for replica in &partition.replicas {
        out.u32(replica.broker.0);
        out.bytes(&replica.log_id.0);
        out.u16(replica.core.0);
        out.bool(replica.initialized);
        out.bytes(&replica.creator.0);
        out.u8(replica.votes.bits() | if replica.retiring { RETIRING } else { 0 });
        out.bool(replica.marked_lost);
        encode_option_log(replica.replaces, out);
    }
    out.count(partition.former_cores.len());
    for (broker, core) in &partition.former_cores {
        out.u32(broker.0);
        out.u16(core.0);
    }
}

fn decode_topic(reader: &mut Reader<'_>, version: u16) -> Result<Topic, DecodeError> {
    let mut topic = Topic {
        id: TopicId(reader.array()?),
        tenant: reader.string()?,
        name: reader.string()?,
        partitioner: Partitioner::decode(reader)?,
        slots: reader.u32()?,
        internal: reader.bool()?,
        settings: TopicSettings::decode(reader)?,
        partitions: Vec::new(),
    };
    let count = reader.count(PARTITION_BYTES_MIN)?;
    if topic.slots == 0 || count == 0 || count > TOPIC_PARTITIONS_MAX as usize {
        return reader.invalid();
    }
    topic.partitions.reserve_exact(count);
    for _ in 0..count {
        topic.partitions.push(decode_partition(reader, version)?);
    }
    Ok(topic)
}

fn decode_partition(reader: &mut Reader<'_>, version: u16) -> Result<Partition, DecodeError> {
    let leader = BrokerId(reader.u32()?);
    let leader_epoch = decode_epoch(reader)?;
    let leadership = match version {
        1 => Leadership::Vacant,
        _ if !reader.bool()? => Leadership::Vacant,
        _ => Leadership::Held {
            log_id: LogId(reader.array()?),
            incarnation: IncarnationId(reader.array()?),
        },
    };
    let established_epoch = match version {
        1 => leader_epoch,
        _ => decode_epoch(reader)?,
    };
    let has_loss = version > 1 && reader.bool()?;
    let loss_epoch = if has_loss {
        Some(decode_epoch(reader)?)
    } else {
        None
    };
    let count = usize::from(reader.u8()?);
    if count > REPLICAS_TOTAL_MAX {
        return reader.invalid();
    }
    let mut replicas = Vec::with_capacity(count);
    for _ in 0..count {
        replicas.push(decode_replica(reader, version)?);
    }
    let former_count = if version > 2 { reader.count(6)? } else { 0 };
    if former_count > BROKERS_MAX {
        return reader.invalid();
    }
    let mut former_cores = Vec::with_capacity(former_count);
    for _ in 0..former_count {
        former_cores.push((BrokerId(reader.u32()?), CoreIndex(reader.u16()?)));
    }
    Ok(Partition {
        leader,
        leader_epoch,
        leadership,
        established_epoch,
        loss_epoch,
        replicas: replicas.into_boxed_slice(),
        former_cores: former_cores.into_boxed_slice(),
    })
}

fn decode_replica(reader: &mut Reader<'_>, version: u16) -> Result<Replica, DecodeError> {
    let mut replica = Replica {
        broker: BrokerId(reader.u32()?),
        log_id: LogId(reader.array()?),
        core: CoreIndex(reader.u16()?),
        initialized: reader.bool()?,
        creator: match version {
            1 | 2 => IncarnationId::ZERO,
            _ => IncarnationId(reader.array()?),
        },
        votes: Votes::ALL,
        marked_lost: false,
        retiring: false,
        replaces: None,
    };
    if version > 1 {
        let bits = reader.u8()?;
        replica.retiring = bits & RETIRING != 0;
        replica.votes = match Votes::from_bits(bits & !RETIRING) {
            Some(votes) => votes,
            None => return reader.invalid(),
        };
        replica.marked_lost = reader.bool()?;
        replica.replaces = decode_option_log(reader)?;
    }
    Ok(replica)
}

impl Image {
    /// Version 1 stored no leader assignments. The latest incarnation of the leader's broker was
    /// implied.
    fn assign_v1_leaders(&self, topic: &mut Topic) {
        for partition in &mut topic.partitions {
            let incarnation = self
                .broker(partition.leader)
                .and_then(|broker| broker.incarnation);
            let leader = partition.replica_on(partition.leader);
            if let (Some(incarnation), Some(leader)) = (incarnation, leader) {
                partition.leadership = Leadership::Held {
                    log_id: leader.log_id,
                    incarnation,
                };
            }
        }
    }
}

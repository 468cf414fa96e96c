//! The whole image as bytes: magic, version, length, checksum, then brokers and topics.

use alloc::vec::Vec;

use super::codec::{DecodeError, Reader, Writer};
use super::election_records::{decode_epoch, decode_option_log, encode_epoch, encode_option_log};
use super::image::{Broker, Image, Partition, Replica, Topic};
use super::record::{BrokerRegistered, decode_feature_level, decode_producer};
use super::recovery::Recovery;
use super::settings::{Partitioner, TopicSettings};
use super::votes::{Office, Votes};
use super::{BROKERS_MAX, PRODUCERS_RAISED_MAX, REPLICAS_KEPT_MAX};
use crate::identity::{BrokerId, CoreIndex, LogId, ProcessId, ProducerId, TopicId};
use crate::limits::TOPIC_PARTITIONS_MAX;

const MAGIC: [u8; 8] = *b"CLOGIMAG";
/// Version 1 knew no elections: its partitions were led by their only voter. Version 2 knew neither fenced brokers,
/// nor the cores of former replicas, nor who made a log. Version 4 added topic settings that are stored by name.
/// Version 5 added the audit records of recoveries.
const VERSION: u16 = 5;
const HEAD_BYTES: usize = 22;
const WHAT: &str = "the snapshot of the metadata image";
const PARTITION_BYTES_MIN: usize = 9;
const TOPIC_BYTES_MIN: usize = 60;
const BROKER_BYTES_MIN: usize = 13;
/// Set in the byte of a replica's votes while the replica is retiring.
const RETIRING: u8 = 1 << 3;

impl Image {
    /// The image as bytes, equal for equal images.
    pub fn encode_snapshot(&self) -> Vec<u8> {
        let mut body = Writer::default();
        body.u16(self.feature_level);
        body.u64(self.next_producer_id.0);
        body.count(self.raised_producers.len());
        for (id, epoch) in &self.raised_producers {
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
        let mut out = Writer(Vec::with_capacity(HEAD_BYTES + body.len()));
        out.bytes(&MAGIC);
        out.u16(VERSION);
        out.u64(body.len() as u64);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out.0), &body);
        out.u32(crc);
        out.bytes(&body);
        out.0
    }

    /// The image that these bytes are.
    ///
    /// # Errors
    /// See [`DecodeError`]; a newer version is refused by name, and what breaks an invariant of the
    /// image is invalid.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut head = Reader::new(bytes, WHAT);
        if head.array::<8>()? != MAGIC {
            return head.invalid();
        }
        let version = head.u16()?;
        if version > VERSION {
            return Err(DecodeError::Newer {
                what: WHAT,
                version,
                supported: VERSION,
            });
        }
        if version == 0 {
            return head.invalid();
        }
        let length = head.u64()?;
        let crc = head.u32()?;
        let length = usize::try_from(length).or_else(|_| head.invalid())?;
        let body = head.take(length)?;
        head.finish()?;
        let covered = bytes.get(..HEAD_BYTES - 4).unwrap_or_default();
        if crc32c::crc32c_append(crc32c::crc32c(covered), body) != crc {
            return Err(DecodeError::Checksum(WHAT));
        }
        decode_body(body, version)
    }
}

fn decode_body(body: &[u8], version: u16) -> Result<Image, DecodeError> {
    let mut from = Reader::new(body, WHAT);
    let mut image = Image {
        feature_level: decode_feature_level(&mut from)?,
        next_producer_id: ProducerId(from.u64()?),
        ..Image::default()
    };
    if image.next_producer_id.0 > i64::MAX as u64 {
        return from.invalid();
    }
    if version > 1 {
        let count = from.count(10)?;
        for _ in 0..count.min(PRODUCERS_RAISED_MAX + 1) {
            let raised = decode_producer(&mut from)?;
            image.raised_producers.insert(raised.id, raised.epoch);
        }
        if count > PRODUCERS_RAISED_MAX || image.raised_producers.len() != count {
            return from.invalid();
        }
    }
    let broker_count = from.count(BROKER_BYTES_MIN)?;
    if broker_count > BROKERS_MAX {
        return from.invalid();
    }
    for _ in 0..broker_count {
        let (id, broker) = decode_broker(&mut from, version)?;
        if image.brokers.insert(id, broker).is_some() {
            return from.invalid();
        }
    }
    for _ in 0..from.count(TOPIC_BYTES_MIN)? {
        let mut topic = decode_topic(&mut from, version)?;
        if version == 1 {
            image.appoint_only_voters(&mut topic);
        }
        let live = |replica: &&Replica| !replica.struck;
        for replica in topic
            .partitions
            .iter()
            .flat_map(|p| &p.replicas)
            .filter(live)
        {
            match image.core_count_mut(replica.broker, replica.core) {
                Some(count) => *count += 1,
                None => return from.invalid(),
            }
        }
        for partition in &topic.partitions {
            match image.lead_count_mut(partition.leader) {
                Some(leads) => *leads += 1,
                None => return from.invalid(),
            }
        }
        if image.topics.contains_key(&topic.id)
            || image.topic_named(&topic.tenant, &topic.name).is_some()
        {
            return from.invalid();
        }
        let names = image.tenants.entry(topic.tenant.clone()).or_default();
        names.insert(&topic.name, topic.id);
        image.topics.insert(topic.id, topic);
    }
    if version > 4 {
        for _ in 0..from.count(Recovery::BYTES_MIN)? {
            image.recoveries.push(Recovery::decode(&mut from)?);
        }
    }
    from.finish()?;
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
    out.bool(broker.process.is_some());
    if let Some(process) = broker.process {
        out.bytes(&process.0);
    }
    out.bool(broker.cordoned);
    out.bool(broker.draining);
    out.bool(broker.fenced);
}

fn decode_broker(from: &mut Reader<'_>, version: u16) -> Result<(BrokerId, Broker), DecodeError> {
    let registered = BrokerRegistered::decode(from)?;
    let process = match from.bool()? {
        false => None,
        true => Some(ProcessId(from.array()?)),
    };
    let broker = Broker {
        zone: registered.zone,
        addresses: registered.addresses,
        process,
        cordoned: version > 1 && from.bool()?,
        draining: version > 1 && from.bool()?,
        fenced: version > 2 && from.bool()?,
        leads: 0,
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
    match partition.office {
        Office::Vacant => out.u8(0),
        Office::Held { log_id, process } => {
            out.u8(1);
            out.bytes(&log_id.0);
            out.bytes(&process.0);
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
        out.bool(replica.begun);
        out.bytes(&replica.maker.0);
        out.u8(replica.votes.bits() | if replica.retiring { RETIRING } else { 0 });
        out.bool(replica.struck);
        encode_option_log(replica.replaces, out);
    }
    out.count(partition.former_cores.len());
    for (broker, core) in &partition.former_cores {
        out.u32(broker.0);
        out.u16(core.0);
    }
}

fn decode_topic(from: &mut Reader<'_>, version: u16) -> Result<Topic, DecodeError> {
    let mut topic = Topic {
        id: TopicId(from.array()?),
        tenant: from.string()?,
        name: from.string()?,
        partitioner: Partitioner::decode(from)?,
        slots: from.u32()?,
        internal: from.bool()?,
        settings: TopicSettings::decode(from)?,
        partitions: Vec::new(),
    };
    let count = from.count(PARTITION_BYTES_MIN)?;
    if topic.slots == 0 || count == 0 || count > TOPIC_PARTITIONS_MAX as usize {
        return from.invalid();
    }
    topic.partitions.reserve_exact(count);
    for _ in 0..count {
        topic.partitions.push(decode_partition(from, version)?);
    }
    Ok(topic)
}

fn decode_partition(from: &mut Reader<'_>, version: u16) -> Result<Partition, DecodeError> {
    let leader = BrokerId(from.u32()?);
    let leader_epoch = decode_epoch(from)?;
    let office = match version {
        1 => Office::Vacant,
        _ if !from.bool()? => Office::Vacant,
        _ => Office::Held {
            log_id: LogId(from.array()?),
            process: ProcessId(from.array()?),
        },
    };
    let established_epoch = match version {
        1 => leader_epoch,
        _ => decode_epoch(from)?,
    };
    let has_loss = version > 1 && from.bool()?;
    let loss_epoch = if has_loss {
        Some(decode_epoch(from)?)
    } else {
        None
    };
    let count = usize::from(from.u8()?);
    if count > REPLICAS_KEPT_MAX {
        return from.invalid();
    }
    let mut replicas = Vec::with_capacity(count);
    for _ in 0..count {
        replicas.push(decode_replica(from, version)?);
    }
    let former = if version > 2 { from.count(6)? } else { 0 };
    if former > BROKERS_MAX {
        return from.invalid();
    }
    let mut former_cores = Vec::with_capacity(former);
    for _ in 0..former {
        former_cores.push((BrokerId(from.u32()?), CoreIndex(from.u16()?)));
    }
    Ok(Partition {
        leader,
        leader_epoch,
        office,
        established_epoch,
        loss_epoch,
        replicas: replicas.into_boxed_slice(),
        former_cores: former_cores.into_boxed_slice(),
    })
}

fn decode_replica(from: &mut Reader<'_>, version: u16) -> Result<Replica, DecodeError> {
    let mut replica = Replica {
        broker: BrokerId(from.u32()?),
        log_id: LogId(from.array()?),
        core: CoreIndex(from.u16()?),
        begun: from.bool()?,
        maker: match version {
            1 | 2 => ProcessId::ZERO,
            _ => ProcessId(from.array()?),
        },
        votes: Votes::ALL,
        struck: false,
        retiring: false,
        replaces: None,
    };
    if version > 1 {
        let bits = from.u8()?;
        replica.retiring = bits & RETIRING != 0;
        replica.votes = match Votes::from_bits(bits & !RETIRING) {
            Some(votes) => votes,
            None => return from.invalid(),
        };
        replica.struck = from.bool()?;
        replica.replaces = decode_option_log(from)?;
    }
    Ok(replica)
}

impl Image {
    /// What version 1 left unsaid: who led was the process that ran last.
    fn appoint_only_voters(&self, topic: &mut Topic) {
        for partition in &mut topic.partitions {
            let process = self
                .broker(partition.leader)
                .and_then(|broker| broker.process);
            let leader = partition.replica_on(partition.leader);
            if let (Some(process), Some(leader)) = (process, leader) {
                partition.office = Office::Held {
                    log_id: leader.log_id,
                    process,
                };
            }
        }
    }
}

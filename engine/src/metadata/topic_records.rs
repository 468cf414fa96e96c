//! Records for new topics and replica assignments, and their encoding.

use alloc::string::String;
use alloc::vec::Vec;

use super::REPLICAS_MAX;
use super::codec::{DecodeError, Reader, Writer};
use super::settings::{Partitioner, TopicSettings};
use crate::ids::{BrokerId, CoreIndex, LogId, TopicId};

/// The complete definition of a new topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicCreated {
    /// The unique id. A recreated topic gets a new one.
    pub topic: TopicId,
    /// The owning tenant.
    pub tenant: String,
    /// The name, unique within the tenant.
    pub name: String,
    /// The hash that maps keys to partitions.
    pub partitioner: Partitioner,
    /// The number of key slots. Slot `s` belongs to partition `s % partitions`.
    pub slots: u32,
    /// Whether the broker manages the topic. Clients cannot write to an internal topic.
    pub internal: bool,
    /// The topic's settings.
    pub settings: TopicSettings,
    /// The partitions, in index order.
    pub partitions: Vec<PartitionAssignment>,
}

/// The replicas of a new partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionAssignment {
    /// The initial leader.
    pub leader: BrokerId,
    /// The replicas, including the leader's.
    pub replicas: Vec<ReplicaAssignment>,
}

/// A new replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAssignment {
    /// The hosting broker.
    pub broker: BrokerId,
    /// The unique id of the replica's log.
    pub log_id: LogId,
    /// The core that owns the replica.
    pub core: CoreIndex,
}

impl TopicCreated {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes(&self.topic.0);
        out.string(&self.tenant);
        out.string(&self.name);
        self.partitioner.encode(out);
        out.u32(self.slots);
        out.bool(self.internal);
        self.settings.encode(out);
        encode_assignments(&self.partitions, out);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            topic: TopicId(reader.array()?),
            tenant: reader.string()?,
            name: reader.string()?,
            partitioner: Partitioner::decode(reader)?,
            slots: reader.u32()?,
            internal: reader.bool()?,
            settings: TopicSettings::decode(reader)?,
            partitions: decode_assignments(reader)?,
        })
    }
}

impl ReplicaAssignment {
    pub(super) fn encode(&self, out: &mut Writer) {
        out.u32(self.broker.0);
        out.bytes(&self.log_id.0);
        out.u16(self.core.0);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            broker: BrokerId(reader.u32()?),
            log_id: LogId(reader.array()?),
            core: CoreIndex(reader.u16()?),
        })
    }
}

pub(super) fn encode_assignments(partitions: &[PartitionAssignment], out: &mut Writer) {
    out.count(partitions.len());
    for partition in partitions {
        assert!(
            partition.replicas.len() <= REPLICAS_MAX,
            "replica count exceeds REPLICAS_MAX"
        );
        out.u32(partition.leader.0);
        out.u8(partition.replicas.len() as u8);
        for replica in &partition.replicas {
            replica.encode(out);
        }
    }
}

pub(super) fn decode_assignments(
    reader: &mut Reader<'_>,
) -> Result<Vec<PartitionAssignment>, DecodeError> {
    let count = reader.count(5)?;
    if count > crate::limits::TOPIC_PARTITIONS_MAX as usize {
        return reader.invalid();
    }
    let mut partitions = Vec::with_capacity(count);
    for _ in 0..count {
        let leader = BrokerId(reader.u32()?);
        let replica_count = usize::from(reader.u8()?);
        if replica_count > REPLICAS_MAX {
            return reader.invalid();
        }
        let mut replicas = Vec::with_capacity(replica_count);
        for _ in 0..replica_count {
            replicas.push(ReplicaAssignment::decode(reader)?);
        }
        partitions.push(PartitionAssignment { leader, replicas });
    }
    Ok(partitions)
}

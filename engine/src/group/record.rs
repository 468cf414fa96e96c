//! The record format of the offsets topic. It is specific to corelog; `kafka_format` converts it for Kafka clients.
//!
//! A key consists of a magic byte, version, kind and key fields. A value consists of a magic byte,
//! version and value fields. Integers and lengths are unsigned LEB128 varints, and a negative offset is
//! stored as its two's complement. The enclosing batch provides framing and the checksum.
//! Every length is checked against the remaining input before memory is allocated, so a malformed
//! record only causes an error.
//!
//! | kind | key fields | value |
//! |---|---|---|
//! | 1 | group | generation, protocol, members and assignments; null deletes the group and its offsets |
//! | 2 | group, partition | a committed offset; null deletes it |
//! | 3 | group | the highest reserved generation |
//! | 4 | topic | null: deletes the topic's offsets and subscriptions in every group |
//! | 5, 6 | | null: marks the beginning and end of a snapshot |
//! | 7 | group, partition, producer id | a pending offset; null deletes it |
//! | 8 | | null: changes nothing |
//! | 9 | group | the log ends at which its members started to read; null deletes them |
//! | 10 | group, topic | a subscription, from feature level 7; null deletes it |
//!
//! The high bit of the kind is set for records copied into a snapshot. The next bit is set if the
//! group is preceded by the id of its tenant, which is omitted for the tenant `default`.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::id::GroupId;
use super::transactions::PendingKey;
use super::{GroupRecord, ReplayError};
use crate::ids::{
    Generation, GroupOffset, LeaderEpoch, Offset, PartitionId, PartitionIndex, ProducerId,
    TenantId, TopicId, TransactionSerial,
};

const KEY_MAGIC: u8 = 0xC7;
const VALUE_MAGIC: u8 = 0xC8;
const VERSION: u8 = 1;
const SNAPSHOT_FLAG: u8 = 0x80;
const TENANT_FLAG: u8 = 0x40;

/// The magic byte and version of a value whose fields are CBOR: a consumer or share group, or a subscription.
pub(super) const CBOR_HEADER: [u8; 2] = [VALUE_MAGIC, 2];

/// Minimum encoded size of a member, in bytes. Bounds the member count that a record can declare.
const MEMBER_BYTES_MIN: usize = 8;

/// Maximum number of items to preallocate based on a declared count. Longer lists grow during
/// decoding.
const RESERVED_ITEMS_MAX: usize = 256;

/// A decoded record key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Group(GroupId),
    Offset(GroupId, PartitionId),
    Generation(GroupId),
    Topic(TopicId),
    SnapshotBegin,
    SnapshotEnd,
    Pending(GroupId, PendingKey),
    Barrier,
    Starts(GroupId),
    Subscription(GroupId, TopicId),
}

/// The value of a group record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordedGroup {
    pub generation: Generation,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: Option<String>,
    /// When the group became empty, or `None` if it has members.
    pub empty_since_ms: Option<u64>,
    pub members: Vec<RecordedMember>,
}

/// A member in a group record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordedMember {
    pub member_id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    pub protocols: Vec<(String, Bytes)>,
    pub assignment: Bytes,
}

/// A committed offset, in memory and in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoredOffset {
    pub offset: GroupOffset,
    pub leader_epoch: Option<LeaderEpoch>,
    pub metadata: String,
    pub commit_time_ms: u64,
    /// Whether a mirror has written the offset. It is stored as a last field, and only if it is set.
    pub is_copied: bool,
}

/// An offset of an open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingOffset {
    pub serial: TransactionSerial,
    /// Orders the requests that wrote the group's pending offsets.
    pub order: u64,
    pub offset: StoredOffset,
}

impl Key {
    /// Encodes the key. `in_snapshot` marks a record copied into a snapshot.
    pub(super) fn encode(&self, in_snapshot: bool) -> Bytes {
        let mut out = Vec::with_capacity(48);
        let kind = match self {
            Self::Group(_) => 1,
            Self::Offset(..) => 2,
            Self::Generation(_) => 3,
            Self::Topic(_) => 4,
            Self::SnapshotBegin => 5,
            Self::SnapshotEnd => 6,
            Self::Pending(..) => 7,
            Self::Barrier => 8,
            Self::Starts(_) => 9,
            Self::Subscription(..) => 10,
        };
        out.extend_from_slice(&[
            KEY_MAGIC,
            VERSION,
            if in_snapshot {
                kind | SNAPSHOT_FLAG
            } else {
                kind
            },
        ]);
        match self {
            Self::Group(group) | Self::Generation(group) | Self::Starts(group) => {
                put_group(&mut out, group);
            }
            Self::Offset(group, partition) => {
                put_group(&mut out, group);
                put_partition(&mut out, *partition);
            }
            Self::Pending(
                group,
                PendingKey {
                    partition,
                    producer,
                },
            ) => {
                put_group(&mut out, group);
                put_partition(&mut out, *partition);
                put_varint(&mut out, producer.get());
            }
            Self::Subscription(group, topic) => {
                put_group(&mut out, group);
                out.extend_from_slice(topic.bytes());
            }
            Self::Topic(topic) => out.extend_from_slice(topic.bytes()),
            Self::SnapshotBegin | Self::SnapshotEnd | Self::Barrier => {}
        }
        Bytes::from(out)
    }

    /// Returns the key and whether the record is part of a snapshot.
    pub(super) fn decode(bytes: &Bytes) -> Result<(Self, bool), ReplayError> {
        let mut reader = Reader::open(bytes, KEY_MAGIC, "record key")?;
        let kind = reader.byte()?;
        let key = match kind & !SNAPSHOT_FLAG {
            kind if kind & !TENANT_FLAG == 1 => Self::Group(reader.group(kind)?),
            kind if kind & !TENANT_FLAG == 2 => {
                Self::Offset(reader.group(kind)?, reader.partition()?)
            }
            kind if kind & !TENANT_FLAG == 3 => Self::Generation(reader.group(kind)?),
            4 => Self::Topic(reader.topic()?),
            5 => Self::SnapshotBegin,
            6 => Self::SnapshotEnd,
            kind if kind & !TENANT_FLAG == 7 => Self::Pending(
                reader.group(kind)?,
                PendingKey {
                    partition: reader.partition()?,
                    producer: ProducerId(reader.varint()?),
                },
            ),
            8 => Self::Barrier,
            kind if kind & !TENANT_FLAG == 9 => Self::Starts(reader.group(kind)?),
            kind if kind & !TENANT_FLAG == 10 => {
                Self::Subscription(reader.group(kind)?, reader.topic()?)
            }
            _ => return Err(reader.malformed()),
        };
        reader.expect_end()?;
        Ok((key, kind & SNAPSHOT_FLAG != 0))
    }

    /// Builds a tombstone or a snapshot marker with this key.
    pub(super) fn without_value(&self) -> GroupRecord {
        GroupRecord {
            key: self.encode(false),
            value: None,
            is_superseded: false,
        }
    }

    /// Builds a record with this key and `value`.
    pub(super) fn with_value(&self, value: Bytes) -> GroupRecord {
        GroupRecord {
            key: self.encode(false),
            value: Some(value),
            is_superseded: false,
        }
    }

    /// Builds a record with this key and `value` for use in a snapshot.
    pub(super) fn snapshot_record(&self, value: Bytes) -> GroupRecord {
        GroupRecord {
            key: self.encode(true),
            value: Some(value),
            is_superseded: false,
        }
    }
}

impl RecordedGroup {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = value_header();
        put_varint(&mut out, u64::from(self.generation.get()));
        put_bytes(&mut out, self.protocol_type.as_bytes());
        put_bytes(&mut out, self.protocol.as_bytes());
        put_optional_string(&mut out, self.leader.as_deref());
        put_varint(
            &mut out,
            self.empty_since_ms.map_or(0, |ms| ms.saturating_add(1)),
        );
        put_varint(&mut out, self.members.len() as u64);
        for member in &self.members {
            put_bytes(&mut out, member.member_id.as_bytes());
            put_optional_string(&mut out, member.instance_id.as_deref());
            put_bytes(&mut out, member.client_id.as_bytes());
            put_bytes(&mut out, member.client_host.as_bytes());
            put_varint(&mut out, u64::from(member.session_timeout_ms));
            put_varint(&mut out, u64::from(member.rebalance_timeout_ms));
            put_varint(&mut out, member.protocols.len() as u64);
            for (name, metadata) in &member.protocols {
                put_bytes(&mut out, name.as_bytes());
                put_bytes(&mut out, metadata);
            }
            put_bytes(&mut out, &member.assignment);
        }
        Bytes::from(out)
    }

    /// Decodes a group. Metadata and assignments are slices of `bytes`.
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, ReplayError> {
        let mut reader = Reader::open(bytes, VALUE_MAGIC, "group record")?;
        let generation = reader.generation()?;
        let protocol_type = reader.string()?;
        let protocol = reader.string()?;
        let leader = reader.optional_string()?;
        let empty_since_ms = reader.varint()?.checked_sub(1);
        let count = reader.count(MEMBER_BYTES_MIN)?;
        let mut members = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            members.push(RecordedMember::decode(&mut reader)?);
        }
        reader.expect_end()?;
        Ok(Self {
            generation,
            protocol_type,
            protocol,
            leader,
            empty_since_ms,
            members,
        })
    }
}

impl RecordedMember {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, ReplayError> {
        let member_id = reader.string()?;
        let instance_id = reader.optional_string()?;
        let client_id = reader.string()?;
        let client_host = reader.string()?;
        let session_timeout_ms = reader.varint_u32()?;
        let rebalance_timeout_ms = reader.varint_u32()?;
        let count = reader.count(2)?;
        let mut protocols = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            protocols.push((reader.string()?, reader.blob()?));
        }
        Ok(Self {
            member_id,
            instance_id,
            client_id,
            client_host,
            session_timeout_ms,
            rebalance_timeout_ms,
            protocols,
            assignment: reader.blob()?,
        })
    }
}

impl StoredOffset {
    pub(super) fn encode(&self) -> Bytes {
        self.encode_after(value_header())
    }

    fn encode_after(&self, mut out: Vec<u8>) -> Bytes {
        put_varint(&mut out, self.offset.0.cast_unsigned());
        let epoch = self
            .leader_epoch
            .map_or(0, |epoch| u64::from(epoch.get()) + 1);
        put_varint(&mut out, epoch);
        put_varint(&mut out, self.commit_time_ms);
        put_bytes(&mut out, self.metadata.as_bytes());
        if self.is_copied {
            put_varint(&mut out, 1);
        }
        Bytes::from(out)
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, ReplayError> {
        Self::decode_rest(Reader::open(bytes, VALUE_MAGIC, "offset record")?)
    }

    fn decode_rest(mut reader: Reader<'_>) -> Result<Self, ReplayError> {
        let offset = GroupOffset(reader.varint()?.cast_signed());
        let leader_epoch = match reader.varint()?.checked_sub(1) {
            None => None,
            Some(epoch) => Some(LeaderEpoch(
                u32::try_from(epoch).map_err(|_| reader.malformed())?,
            )),
        };
        let commit_time_ms = reader.varint()?;
        let metadata = reader.string()?;
        let is_copied = reader.remaining() > 0;
        if is_copied && reader.varint()? != 1 {
            return Err(reader.malformed());
        }
        reader.expect_end()?;
        Ok(Self {
            is_copied,
            offset,
            leader_epoch,
            metadata,
            commit_time_ms,
        })
    }
}

impl PendingOffset {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = value_header();
        put_varint(&mut out, self.serial.get());
        put_varint(&mut out, self.order);
        self.offset.encode_after(out)
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, ReplayError> {
        let mut reader = Reader::open(bytes, VALUE_MAGIC, "pending offset record")?;
        let serial = TransactionSerial(reader.varint()?);
        let order = reader.varint()?;
        if order > i64::MAX as u64 {
            return Err(reader.malformed());
        }
        Ok(Self {
            serial,
            order,
            offset: StoredOffset::decode_rest(reader)?,
        })
    }
}

/// Encodes the value of a generation record.
pub(super) fn encode_generation(generation: Generation) -> Bytes {
    let mut out = value_header();
    put_varint(&mut out, u64::from(generation.get()));
    Bytes::from(out)
}

/// Decodes the value of a generation record.
pub(super) fn decode_generation(bytes: &Bytes) -> Result<Generation, ReplayError> {
    let mut reader = Reader::open(bytes, VALUE_MAGIC, "generation record")?;
    let generation = reader.generation()?;
    reader.expect_end()?;
    Ok(generation)
}

/// Encodes the value of a record of starts.
pub(super) fn encode_starts(starts: impl Iterator<Item = (PartitionId, Offset)>) -> Bytes {
    let mut out = value_header();
    for (partition, offset) in starts {
        put_partition(&mut out, partition);
        put_varint(&mut out, offset.get());
    }
    Bytes::from(out)
}

/// Decodes the value of a record of starts.
pub(super) fn decode_starts(bytes: &Bytes) -> Result<Vec<(PartitionId, Offset)>, ReplayError> {
    let mut reader = Reader::open(bytes, VALUE_MAGIC, "record of starts")?;
    let mut starts = Vec::new();
    while reader.remaining() > 0 {
        let partition = reader.partition()?;
        let offset = Offset::from_wire(reader.varint()?.cast_signed());
        starts.push((partition, offset.ok_or_else(|| reader.malformed())?));
    }
    Ok(starts)
}

fn value_header() -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.extend_from_slice(&[VALUE_MAGIC, VERSION]);
    out
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a group to a key that ends with its kind.
fn put_group(key: &mut Vec<u8>, group: &GroupId) {
    if group.tenant != TenantId::ZERO {
        *key.last_mut().expect("the key has no kind") |= TENANT_FLAG;
        put_varint(key, u64::from(group.tenant.get()));
    }
    put_bytes(key, group.name.as_bytes());
}

fn put_partition(out: &mut Vec<u8>, partition: PartitionId) {
    out.extend_from_slice(partition.topic.bytes());
    put_varint(out, u64::from(partition.partition.get()));
}

fn put_optional_string(out: &mut Vec<u8>, text: Option<&str>) {
    match text {
        None => out.push(0),
        Some(text) => {
            out.push(1);
            put_bytes(out, text.as_bytes());
        }
    }
}

/// Reads the fields of a key or value sequentially.
struct Reader<'a> {
    bytes: &'a Bytes,
    position: usize,
    kind: &'static str,
}

impl<'a> Reader<'a> {
    /// Checks magic and version.
    fn open(bytes: &'a Bytes, magic: u8, kind: &'static str) -> Result<Self, ReplayError> {
        let mut reader = Self {
            bytes,
            position: 0,
            kind,
        };
        if reader.byte()? != magic {
            return Err(reader.malformed());
        }
        match reader.byte()? {
            0 => Err(reader.malformed()),
            VERSION => Ok(reader),
            version => Err(ReplayError::NewerVersion { kind, version }),
        }
    }

    fn malformed(&self) -> ReplayError {
        ReplayError::Malformed {
            kind: self.kind,
            position: self.position,
            bytes: self.bytes.len(),
        }
    }

    fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    fn byte(&mut self) -> Result<u8, ReplayError> {
        let byte = *self
            .bytes
            .get(self.position)
            .ok_or_else(|| self.malformed())?;
        self.position += 1;
        Ok(byte)
    }

    fn varint(&mut self) -> Result<u64, ReplayError> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7F);
            if shift == 63 && part > 1 {
                return Err(self.malformed());
            }
            number |= part << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(self.malformed())
    }

    fn varint_u32(&mut self) -> Result<u32, ReplayError> {
        let number = self.varint()?;
        u32::try_from(number).map_err(|_| self.malformed())
    }

    fn generation(&mut self) -> Result<Generation, ReplayError> {
        match self.varint_u32()? {
            generation if generation <= i32::MAX as u32 => Ok(Generation(generation)),
            _ => Err(self.malformed()),
        }
    }

    /// Reads an item count and checks that the remaining input holds at least `item_bytes_min`
    /// bytes per item.
    fn count(&mut self, item_bytes_min: usize) -> Result<usize, ReplayError> {
        let count = usize::try_from(self.varint()?).map_err(|_| self.malformed())?;
        if count > self.remaining() / item_bytes_min {
            return Err(self.malformed());
        }
        Ok(count)
    }

    fn blob(&mut self) -> Result<Bytes, ReplayError> {
        let length = self.count(1)?;
        let blob = self.bytes.slice(self.position..self.position + length);
        self.position += length;
        Ok(blob)
    }

    fn string(&mut self) -> Result<String, ReplayError> {
        let length = self.count(1)?;
        let bytes = &self.bytes[self.position..self.position + length];
        let text = core::str::from_utf8(bytes).map_err(|_| self.malformed())?;
        self.position += length;
        Ok(String::from(text))
    }

    fn optional_string(&mut self) -> Result<Option<String>, ReplayError> {
        match self.byte()? {
            0 => Ok(None),
            1 => self.string().map(Some),
            _ => Err(self.malformed()),
        }
    }

    fn group(&mut self, kind: u8) -> Result<GroupId, ReplayError> {
        let tenant = match kind & TENANT_FLAG {
            0 => TenantId::ZERO,
            _ => TenantId(self.varint_u32()?),
        };
        Ok(GroupId::new(tenant, &self.string()?))
    }

    fn topic(&mut self) -> Result<TopicId, ReplayError> {
        let mut id = [0; 16];
        for byte in &mut id {
            *byte = self.byte()?;
        }
        Ok(TopicId(id))
    }

    fn partition(&mut self) -> Result<PartitionId, ReplayError> {
        Ok(PartitionId {
            topic: self.topic()?,
            partition: PartitionIndex(self.varint_u32()?),
        })
    }

    fn expect_end(&self) -> Result<(), ReplayError> {
        if self.remaining() == 0 {
            Ok(())
        } else {
            Err(self.malformed())
        }
    }
}

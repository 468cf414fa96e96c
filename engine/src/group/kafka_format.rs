//! Converts records of the offsets topic to Kafka's format, for tools that learn of commits by reading the topic.
//!
//! | stored record | Kafka's key | Kafka's value |
//! |---|---|---|
//! | committed offset | `OffsetCommitKey` (1) | `OffsetCommitValue`, version 3 |
//! | classic or consumer group | `GroupMetadataKey` (2) | `GroupMetadataValue`, version 1, or 3 with static members |
//!
//! The versions are old so that more tools can read them: Burrow 1.2 knows no later ones. The offsets of a transaction
//! appear when it commits. Kafka's keys have no tenant, so only the groups of the topic's own tenant are converted.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes};

use super::id::GroupId;
use super::incremental::IncrementalGroup;
use super::record::{CBOR_HEADER, Key, RecordedGroup, StoredOffset};
use super::{GroupRecord, ReplayError};
use crate::ids::{LeaderEpoch, PartitionId, TenantId, TopicId};

/// The name of the header that stores [`GroupRecord::is_superseded`]. Replay ignores it.
pub const SUPERSEDED_HEADER: &[u8] = b"superseded";

const OFFSET_KEY_TYPE: i16 = 1;
const GROUP_KEY_TYPE: i16 = 2;
const OFFSET_VERSION: i16 = 3;
const GROUP_VERSION: i16 = 1;
const STATIC_GROUP_VERSION: i16 = 3;

/// A record of `__consumer_offsets` as Kafka writes it.
#[derive(Debug)]
pub struct KafkaRecord {
    group: GroupId,
    partition: Option<PartitionId>,
    /// The encoded value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

impl KafkaRecord {
    /// Converts a record that was written at `timestamp_ms`. Returns `None` if Kafka clients must not see it.
    ///
    /// # Errors
    /// If the record cannot be decoded.
    pub fn from_stored(
        stored: &GroupRecord,
        timestamp_ms: i64,
    ) -> Result<Option<Self>, ReplayError> {
        let (group, partition) = match Key::decode(&stored.key)? {
            (Key::Offset(group, partition), _) => (group, Some(partition)),
            (Key::Group(group), _) => (group, None),
            _ => return Ok(None),
        };
        if stored.is_superseded || group.tenant != TenantId::ZERO {
            return Ok(None);
        }
        let value = match &stored.value {
            None => None,
            Some(value) if partition.is_some() => Some(offset_value(&StoredOffset::decode(value)?)),
            Some(value) if value.starts_with(&CBOR_HEADER) => {
                let group = IncrementalGroup::decode_record(value)?;
                if group.is_share() {
                    return Ok(None);
                }
                Some(group_value(&group.describe_as_record(), timestamp_ms))
            }
            Some(value) => Some(group_value(&RecordedGroup::decode(value)?, timestamp_ms)),
        };
        Ok(Some(Self {
            group,
            partition,
            value,
        }))
    }

    /// Encodes the key. Returns `None` for an offset whose topic has no name, because it was deleted.
    pub fn key<'a>(&self, topic_name: impl FnOnce(TopicId) -> Option<&'a str>) -> Option<Vec<u8>> {
        let mut key = Vec::new();
        key.put_i16(self.partition.map_or(GROUP_KEY_TYPE, |_| OFFSET_KEY_TYPE));
        put_string(&mut key, &self.group.name);
        if let Some(id) = self.partition {
            put_string(&mut key, topic_name(id.topic)?);
            key.put_u32(id.partition.get());
        }
        Some(key)
    }
}

fn offset_value(stored: &StoredOffset) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_i16(OFFSET_VERSION);
    out.put_i64(stored.offset.0);
    out.put_i32(stored.leader_epoch.map_or(-1, LeaderEpoch::to_wire));
    put_string(&mut out, &stored.metadata);
    out.put_u64(stored.commit_time_ms);
    out
}

fn group_value(group: &RecordedGroup, timestamp_ms: i64) -> Vec<u8> {
    let is_static = group
        .members
        .iter()
        .any(|member| member.instance_id.is_some());
    let protocol = (!group.members.is_empty()).then_some(group.protocol.as_str());
    let mut out = Vec::new();
    out.put_i16(if is_static {
        STATIC_GROUP_VERSION
    } else {
        GROUP_VERSION
    });
    put_string(&mut out, &group.protocol_type);
    out.put_u32(group.generation.get());
    put_nullable_string(&mut out, protocol);
    put_nullable_string(&mut out, group.leader.as_deref());
    if is_static {
        out.put_i64(timestamp_ms);
    }
    out.put_u32(group.members.len() as u32);
    for member in &group.members {
        put_string(&mut out, &member.member_id);
        if is_static {
            put_nullable_string(&mut out, member.instance_id.as_deref());
        }
        put_string(&mut out, &member.client_id);
        put_string(&mut out, &member.client_host);
        out.put_u32(member.rebalance_timeout_ms);
        out.put_u32(member.session_timeout_ms);
        let chosen = member
            .protocols
            .iter()
            .find(|(name, _)| *name == group.protocol);
        let subscription = chosen.map_or_else(Bytes::new, |(_, metadata)| metadata.clone());
        put_bytes(&mut out, &subscription);
        put_bytes(&mut out, &member.assignment);
    }
    out
}

/// The coordinator limits all strings to a few kibibytes.
fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn put_nullable_string(out: &mut Vec<u8>, text: Option<&str>) {
    match text {
        Some(text) => put_string(out, text),
        None => out.put_i16(-1),
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

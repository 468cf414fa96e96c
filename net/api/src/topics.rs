//! Topics, their partitions and the deletion of messages.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::settings;
use crate::listing::listing;
use crate::open::Open;
use crate::problem::ItemProblem;
#[cfg(feature = "openapi")]
use crate::schema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    OneDisk,
    TwoBrokers,
    TwoZones,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRole {
    Leader,
    Voter,
    Learner,
    Lost,
}

/// The body of `POST /v1/topics`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateTopicRequest {
    /// The topic name. An operator can create a topic of another tenant as `TENANT/TOPIC`.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
    pub name: String,
    /// The partition count. If absent, the broker's default applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::PartitionCount>))]
    pub partitions: Option<u32>,
    /// The number of replicas of each partition. If absent, the broker chooses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 32767))]
    pub replication_factor: Option<u16>,
    /// Settings by name, as in Kafka's topic configuration.
    #[serde(default, deserialize_with = "settings")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicSettings))]
    pub settings: BTreeMap<String, String>,
}

/// The body of `PATCH /v1/topics/{topic}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeTopicRequest {
    /// Settings to change, by name. Null restores the broker's default.
    #[serde(default, deserialize_with = "settings")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicSettingChanges))]
    pub settings: BTreeMap<String, Option<String>>,
    /// The new partition count.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::PartitionCount>))]
    pub partitions: Option<u32>,
    /// Slots of a `routed` topic to move to one new partition, instead of `partitions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub move_slots: Vec<u32>,
    /// Whether to validate the request without applying it.
    #[serde(default)]
    pub validate_only: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Topic<'a> {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::QualifiedTopicName))]
    pub name: Cow<'a, str>,
    #[cfg_attr(feature = "openapi", schema(pattern = "^[0-9a-f]{32}$"))]
    pub id: String,
    pub partitions: u32,
    #[cfg_attr(feature = "openapi", schema(value_type = Durability))]
    pub durability: Open<Durability>,
    pub settings: Cow<'a, BTreeMap<String, String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicList<'a> {
    pub topics: Vec<Topic<'a>>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<Cow<'a, str>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicDescription<'a> {
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub topic: Topic<'a>,
    pub partition_states: Vec<PartitionState<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline, nullable = false))]
    pub slots: Option<Slots>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline, nullable = false))]
    pub placement: Option<KeyPlacement>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionState<'a> {
    pub partition: u32,
    /// The broker that leads the partition, or null if no leader can commit.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub leader: Option<u32>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub log: Option<PartitionLog>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub error: Option<ItemProblem>,
    pub replicas: Cow<'a, [ReplicaState]>,
    /// The hottest first. Absent without Read on the topic, or if the leader did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub hot_keys: Option<Vec<HotKey<'a>>>,
}

/// The state of one replica.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaState {
    /// The broker that hosts the replica.
    pub broker: u32,
    /// The broker's zone.
    pub zone: String,
    /// The core that owns the replica.
    pub core: u16,
    /// `leader`, `voter`, `learner` (still catching up), or `lost`.
    #[cfg_attr(feature = "openapi", schema(value_type = ReplicaRole))]
    pub role: Open<ReplicaRole>,
    /// The offset up to which the replica durably matches the leader's log, if it has
    /// reported to the leader.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub match_offset: Option<u64>,
    /// Whether the replica is an online voter that keeps up with the leader.
    pub in_sync: bool,
}

/// A key with a large share of its partition's recent writes. The rates are estimated from a sample.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HotKey<'a> {
    /// The first 128 bytes of the key, if they are UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub message_key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Base64))]
    pub message_key_base64: Option<String>,
    /// The length of the whole key.
    pub key_bytes: u64,
    pub records_per_s: u64,
    /// The rate after compression.
    pub bytes_per_s: u64,
    /// The key's share of the partition's load.
    pub percent: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionLog {
    pub leader_epoch: u32,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The first offset of the oldest open transaction, or the high watermark.
    pub last_stable_offset: u64,
    pub log_end_offset: u64,
    /// The size of the local log.
    pub log_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline, nullable = false))]
    pub remote: Option<RemoteLog>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline, nullable = false))]
    pub compaction: Option<Compaction>,
}

/// The progress of compaction in a partition that is or was compacted.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Compaction {
    /// Below this offset, the leader has at most one message per key.
    pub clean_offset: u64,
    /// The offset up to which all replicas have compacted. Tombstones are removed only below it.
    pub horizon_offset: u64,
    /// The estimated size of the messages from the clean offset.
    pub dirty_bytes: u64,
}

/// The remote tier of a tiered partition.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RemoteLog {
    /// The oldest offset of the local log.
    pub local_start_offset: u64,
    /// The first offset that is not uploaded.
    pub end_offset: u64,
    /// The size of the remote segments.
    pub bytes: u64,
    /// The size of the closed segments that await upload.
    pub pending_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicSettingList {
    /// The settings, sorted by name.
    pub settings: Vec<TopicSetting>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicSetting {
    pub name: String,
    /// The value in effect.
    pub value: String,
    /// False if the value was set for this topic.
    pub is_default: bool,
    pub read_only: bool,
    pub description: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicUsageList {
    pub topics: Vec<TopicUsage>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

/// Sums over the available partitions of a topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicUsage {
    pub name: String,
    pub id: String,
    pub partitions: u32,
    /// The partitions that the sums omit.
    pub unavailable_partitions: u32,
    /// The size of the leaders' local logs.
    pub log_bytes: u64,
    /// The size of the segments in the object store, some of which are also local.
    pub remote_bytes: u64,
    /// The sum of the high watermarks. Its growth is the rate of messages and transaction markers.
    pub published_offsets: u64,
}

/// Present if the topic has the `routed` partitioner or has had a cutover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Slots {
    /// The number of cutovers so far.
    pub epoch: u32,
    /// The seed of the `routed` hash.
    pub hash_seed: u32,
    /// The slots of a `routed` topic. Each range ends where the next one starts.
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub ranges: Vec<SlotRange>,
    /// One entry for each added partition and each partition from which it took slots.
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub cutovers: Vec<Cutover>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SlotRange {
    pub first_slot: u32,
    pub partition: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Cutover {
    pub epoch: u32,
    pub partition: u32,
    pub source: u32,
    /// A group reads `partition` after it has finished `source` below this offset. Null while the slots are paused.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub offset: Option<u64>,
}

/// Present if the topic checks keys with the hashes of Kafka clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyPlacement {
    /// The partitioners that agree with every stored key. The broker places keys with the first.
    pub partitioners: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline, nullable = false))]
    pub conflict: Option<PartitionerConflict>,
}

/// The latest publish with another partitioner that a current leader has rejected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionerConflict {
    /// The partitioner that the producer seems to use: murmur2, crc32, fnv1a or custom.
    pub partitioner: String,
    pub rejected_at_ms: u64,
    /// The error that the producer received, with the remedy.
    pub detail: String,
}

/// The request body.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DeleteMessagesRequest {
    pub offsets: Vec<DeleteBefore>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DeleteBefore {
    pub partition: u32,
    pub offset: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeleteMessagesResponse {
    pub offsets: Vec<DeleteResult>,
    pub failed: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeleteResult {
    pub partition: u32,
    #[cfg_attr(feature = "openapi", schema(value_type = DeleteStatus))]
    pub status: Open<DeleteStatus>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub log_start_offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub error: Option<ItemProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DeleteStatus {
    Deleted,
    Rejected,
}

/// The body of `messages:preview-deletion`. Without settings and offsets, it describes the deletion of the topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PreviewDeletionRequest {
    /// Settings to change, by name. Null restores the broker's default.
    #[serde(default, deserialize_with = "settings")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicSettingChanges))]
    pub settings: BTreeMap<String, Option<String>>,
    /// The offsets of `messages:delete`, instead of settings.
    #[serde(default)]
    pub offsets: Vec<DeleteBefore>,
}

/// What would be deleted. The counts are upper bounds, because they include offsets without a message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeletionPreview {
    pub messages: u64,
    /// The estimated size of one replica of the messages.
    pub bytes: u64,
    /// The affected partitions that the counts omit.
    pub unavailable_partitions: u32,
    /// The groups that have not processed all of the messages, the one that is furthest behind first.
    pub groups: Vec<UnprocessedMessages>,
    /// The groups whose dead letters are among the messages, each with the most that it may not have redriven.
    pub unredriven: Vec<UnprocessedMessages>,
    /// For the deletion of the topic, the groups that have dead letters from it, which could no longer be redriven.
    #[serde(default)]
    pub orphaned: Vec<UnprocessedMessages>,
    /// Whether there may be further such groups, which the caller may not describe or the broker has not examined.
    pub has_unknown_groups: bool,
    /// Whether retention would no longer wait for the topic's groups.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub ends_wait: bool,
    /// Whether the change lowers a limit, and `retention.ms` would wait for the topic's groups.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub waits: bool,
    /// The same in words, for a person who must confirm the change. Null if it deletes nothing.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub warning: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UnprocessedMessages {
    pub group: String,
    pub messages: u64,
}

listing!(TopicUsageList, topics: TopicUsage, next_page_token);
listing!(TopicList<'static>, topics: Topic<'static>, next_page_token);
listing!(DeleteMessagesResponse, offsets: DeleteResult);

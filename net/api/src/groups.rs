//! Groups: descriptions, membership, settings and offsets.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::settings;
use crate::listing::listing;
use crate::messages::Isolation;
use crate::open::Open;
use crate::problem::ItemProblem;
#[cfg(feature = "openapi")]
use crate::schema;
use crate::share::{SourcePosition, Stall};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum GroupType {
    Classic,
    Consumer,
    Share,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum GroupState {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Assigning,
    Reconciling,
    Stable,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupList<'a> {
    pub groups: Vec<GroupSummary<'a>>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<Cow<'a, str>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupSummary<'a> {
    pub group: Cow<'a, str>,
    #[serde(rename = "type")]
    #[cfg_attr(feature = "openapi", schema(value_type = GroupType))]
    pub group_type: Open<GroupType>,
    #[cfg_attr(feature = "openapi", schema(value_type = GroupState))]
    pub state: Open<GroupState>,
    pub protocol_type: Cow<'a, str>,
    /// The topics in which the group has committed offsets or leased messages. Null if there are more than 16, or if the caller
    /// may not describe the group.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>, required))]
    pub topics: Option<Cow<'a, [String]>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Group<'a> {
    pub group: Cow<'a, str>,
    #[serde(rename = "type")]
    #[cfg_attr(feature = "openapi", schema(value_type = GroupType))]
    pub group_type: Open<GroupType>,
    #[cfg_attr(feature = "openapi", schema(value_type = GroupState))]
    pub state: Open<GroupState>,
    pub generation: u32,
    pub protocol_type: Cow<'a, str>,
    pub protocol: Cow<'a, str>,
    pub members: Vec<Member<'a>>,
    /// The sum over the partitions. Null, like the other figures of the lag, if a partition has an error.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub lag_records: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub lag_bytes: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub lag_ms: Option<u64>,
    /// An estimate of the records that workers could start now. In a share group, it excludes those that are leased, delayed
    /// or behind their key. In a consumer group, it is the lag up to the first open transaction. Unavailable partitions count as zero.
    pub ready_records: u64,
    /// The rest of the lag that is not leased, by what it waits for. More workers do not help with these records.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub blocked: Vec<BlockedRecords>,
    /// Records per second by which the lag shrinks. Negative if it grows.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub net_records_per_s: Option<f64>,
    /// The lag without paused keys, divided by the net rate. Null unless the lag is zero or shrinks.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub catch_up_ms: Option<u64>,
    pub partitions: Vec<PartitionLag<'a>>,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub withheld: Cow<'a, [WithheldPartition]>,
    /// The order of a share group in each of its topics.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub orders: Cow<'a, [TopicOrder]>,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub lost_offsets: Cow<'a, [LostOffsets]>,
    /// The dead letters of each topic from which the group has leased or dead-lettered messages.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub dead_letters: Cow<'a, [TopicDeadLetters]>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicDeadLetters {
    pub topic: String,
    /// An estimate of those that were neither redriven, skipped nor discarded. Null while a partition is unavailable.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub waiting: Option<u64>,
}

/// A topic whose offsets an abandoned consumer group has lost at a limit on groups or offsets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LostOffsets {
    pub topic: String,
    /// When they were deleted, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// The order in which a share group receives the messages of a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicOrder {
    pub topic: String,
    /// `none`, `version`, `key` or `partition`, as in `corelog.order`.
    pub order: String,
    #[cfg_attr(feature = "openapi", schema(value_type = OrderSource))]
    pub source: Open<OrderSource>,
}

/// Whether the group sets its order, the topic, or neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum OrderSource {
    Group,
    Topic,
    Default,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Member<'a> {
    pub member_id: Cow<'a, str>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub instance_id: Option<Cow<'a, str>>,
    pub client_id: Cow<'a, str>,
    pub client_host: Cow<'a, str>,
    /// Null if the member does not use the consumer protocol.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub assignment: Option<Vec<TopicAssignment>>,
    /// Null unless the member of a share group holds messages.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub holding: Option<Holding<'a>>,
}

/// The messages that are leased to a member, and the position of the one that it has held the longest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Holding<'a> {
    pub messages: u64,
    pub topic: Cow<'a, str>,
    pub partition: u32,
    pub offset: u64,
    /// The time since that message was leased.
    pub age_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicAssignment {
    pub topic: String,
    pub partitions: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartitionLag<'a> {
    pub topic: Cow<'a, str>,
    pub partition: u32,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub committed_offset: Option<u64>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub lag: Option<Lag>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<SharePartition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub error: Option<ItemProblem>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Lag {
    pub log_start_offset: u64,
    pub high_watermark: u64,
    pub lag_records: u64,
    /// An estimate from the average size of a record.
    pub lag_bytes: u64,
    /// The age of the oldest unprocessed record, by its timestamp. Null if it is unknown.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub lag_ms: Option<u64>,
    /// Messages that retention deleted before the group had committed them. Markers and aborted or compacted records do not count.
    pub expired_records: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SharePartition {
    /// Whether the group receives only the redriven dead letters of another group.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub shadow: bool,
    /// An estimate of the messages that workers could lease now.
    pub ready: u64,
    pub leased: u64,
    pub retrying: u64,
    pub delayed: u64,
    pub paused_keys: u64,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required))]
    pub held_keys: u64,
    /// The size of the messages that the group stores because they wait for their key.
    pub lane_bytes: u64,
    pub dead_letters_pending: u64,
    pub source_cursor: u64,
    #[cfg_attr(feature = "openapi", schema(required, value_type = Option<Stall>))]
    pub stall: Option<Open<Stall>>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub waits_for: Option<SourcePosition>,
    pub delivered: u64,
    pub redelivered: u64,
    pub acked: u64,
    pub nacked: u64,
    pub leases_expired: u64,
    pub dead_lettered: u64,
    pub skipped: u64,
    pub expired: u64,
    pub redriven: u64,
}

/// The records of a group that wait for the same reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BlockedRecords {
    /// `paused_key`, `scheduled`, `transaction`, `queued`, or the name of a stall.
    pub reason: String,
    pub records: u64,
    /// The reason in words.
    pub cause: String,
    /// Null if the wait is part of normal delivery.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub remedy: Option<String>,
}

/// An added partition that a consumer group gets once it has finished the source up to the cutover offset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WithheldPartition {
    pub topic: String,
    pub partition: u32,
    pub source: u32,
    /// Null until the leader of the source has recorded it.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub cutover_offset: Option<u64>,
    pub position: u64,
}

/// The body of `members:join`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<schema::TopicName>))]
    pub topics: Vec<String>,
    /// The member's lease; the group's `consumer.session.timeout.ms` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::SessionTimeout>))]
    pub session_timeout_ms: Option<u32>,
    /// How long a rebalance waits for the member; the session timeout by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::SessionTimeout>))]
    pub rebalance_timeout_ms: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    /// Makes the member static, so that it keeps its partitions if it restarts within its lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub instance_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JoinResponse {
    pub member_id: String,
    pub generation: u32,
    pub lease_ms: u32,
    pub assignment: Vec<TopicAssignment>,
}

/// The body of `members:heartbeat`. The response has no content.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HeartbeatRequest {
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub member_id: String,
    pub generation: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
}

/// The body of `members:leave`. The response has no content.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
}

/// The body of `PATCH /v1/groups/{group}/settings`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeGroupSettingsRequest {
    /// Settings to change, by name. Null restores the default, or the topic's value.
    #[serde(deserialize_with = "settings")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::GroupSettingChanges))]
    pub settings: BTreeMap<String, Option<String>>,
}

/// The settings of a group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupSettingsResponse {
    /// The group id.
    pub group: String,
    /// The explicitly set settings.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::GroupSettings))]
    pub settings: BTreeMap<String, String>,
}

/// The body of a commit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CommitRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::TopicName>))]
    pub topic: Option<String>,
    pub offsets: Vec<OffsetEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub member_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct OffsetEntry {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::TopicName>))]
    pub topic: Option<String>,
    pub partition: u32,
    pub offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    /// Ignored. Accepted so that the `next_offsets` of a fetch can be passed back unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Uint64>))]
    pub high_watermark: Option<u64>,
    /// Ignored, like `high_watermark`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Uint64>))]
    pub last_stable_offset: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CommitResponse<'a> {
    pub offsets: Vec<CommitResult<'a>>,
    pub failed: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CommitResult<'a> {
    pub topic: Cow<'a, str>,
    pub partition: u32,
    pub offset: u64,
    #[cfg_attr(feature = "openapi", schema(value_type = CommitStatus))]
    pub status: Open<CommitStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub error: Option<ItemProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CommitStatus {
    Stored,
    Rejected,
}

/// The body of a reset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResetRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: String,
    pub to: ResetTarget,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<schema::PartitionIndex>>))]
    pub partitions: Option<Vec<u32>>,
    /// The group must be a share group, and is created as one if it does not exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share: bool,
    #[serde(default)]
    pub dry_run: bool,
}

/// The position to reset to: `"earliest"`, `"latest"`, `{"offset": N}`, `{"time_ms": N}`, `{"group": ID}` or `{"offsets": [...]}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ResetTarget {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// An explicit offset.
    Offset(u64),
    /// The first record at or after this timestamp, in milliseconds since the Unix epoch, or the
    /// high watermark if there is none.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Uint64))]
    TimeMs(u64),
    /// The position of another group: the committed offset of a consumer group, or the oldest unfinished message of a share group.
    Group(String),
    /// An explicit offset for each partition to reset.
    Offsets(Vec<PartitionOffset>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PartitionOffset {
    pub partition: u32,
    pub offset: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResetResponse<'a> {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: Cow<'a, str>,
    pub dry_run: bool,
    pub offsets: Cow<'a, [ResetOffset]>,
    /// In a dry run, an upper bound of the unprocessed messages that the group would skip, including pending retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped_messages: Option<u64>,
    /// In a dry run, the work that the reset would discard or deliver again, for a person who must confirm it. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consequences: Option<String>,
    /// Signs of running consumers that are not members of the group, each with its consequence and remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// What the deletion of a group would discard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupDeletionPreview {
    /// The unprocessed messages, retries, dead letters, skips and running clients, for a person who must confirm the deletion.
    /// Null if there are none, or if the group has members and cannot be deleted.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub warning: Option<String>,
}

/// The result of a reset or dry run for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResetOffset {
    /// The partition.
    pub partition: u32,
    /// The previously committed offset.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub previous_offset: Option<u64>,
    /// The new offset.
    pub offset: u64,
}

listing!(GroupList<'static>, groups: GroupSummary<'static>, next_page_token);

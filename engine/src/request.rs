//! Requests to a core, and their responses. A request covers only state that one core owns: the
//! service layer splits a client request by owner and merges the responses.
//!
//! Brokers also forward these requests to peers that may run the previous version, so new enum
//! variants must be added last.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::batch_validation::VerifiedBatches;
use crate::ids::{
    BrokerId, Generation, LeaderEpoch, LogId, Offset, PartitionId, Producer, Sequence,
};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// Correlates a request with its response. Chosen by the caller, and unique on the target core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub u64);

/// A request to the core that owns the partition or coordinates the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Append to a partition. Completes when the topic's durability requirement is met.
    Publish(Publish),
    /// Read from partitions of this core, optionally waiting for data.
    Fetch(Fetch),
    /// Look up an offset by timestamp, or the earliest or latest offset.
    FindOffset(FindOffset),
    /// Look up the end offset of a leader epoch.
    FindEpochEnd(FindEpochEnd),
    /// Return the offsets and size of a partition.
    DescribePartition(PartitionId),
    /// A request to a group coordinator on this core.
    Group(GroupRequest),
    /// Return the replication progress of a partition's replicas, as seen by its leader.
    DescribeReplicas(PartitionId),
    /// Delete the records before this offset, or all committed records if it is `None`.
    DeleteRecords(PartitionId, Option<Offset>),
    /// List the active producers of a partition.
    DescribeProducers(PartitionId),
}

/// A response, or an error that applies to the entire request.
pub type RequestResult = Result<Response, Rejection>;

/// The response to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// Response to [`Request::Publish`].
    Published(Published),
    /// Response to [`Request::Fetch`].
    Fetched(Vec<FetchedPartition>),
    /// Response to [`Request::FindOffset`].
    OffsetFound(FoundOffset),
    /// Response to [`Request::FindEpochEnd`]. `None` if the epoch history does not cover the epoch.
    EpochEnd(Option<EpochEnd>),
    /// Response to [`Request::DescribePartition`].
    Partition(PartitionDescription),
    /// Response to [`Request::Group`].
    Group(GroupResponse),
    /// Response to [`Request::DescribeReplicas`]: for the leader and each follower, the offset up
    /// to which it durably matches the leader's log, or `None` if it has not reported one.
    Replicas(Vec<(LogId, Option<Offset>)>),
    /// Response to [`Request::DeleteRecords`]: the new log start offset.
    RecordsDeleted(Offset),
    /// Response to [`Request::DescribeProducers`]: all tracked producers, ordered by id.
    Producers(Vec<ActiveProducer>),
}

/// One partition's part of a publish.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Publish {
    /// The target partition.
    pub partition: PartitionId,
    /// The producer's batches, validated on the core that received them.
    pub batches: VerifiedBatches,
    /// The current leader epoch according to the client, if provided.
    pub leader_epoch: Option<LeaderEpoch>,
    /// When the request times out. Its outcome is then unknown.
    pub deadline: Monotonic,
    /// Whether an earlier batch of this producer was rejected before it reached this core and has
    /// not been resent ([`crate::producer::RejectedBatches`]).
    #[serde(skip)]
    pub follows_rejected: bool,
    /// Set for `acks=0` and `acks=1`, to which `min.insync.replicas` does not apply. A majority is still required.
    /// Not serialized, because Kafka requests are never forwarded.
    #[serde(skip)]
    pub ignores_min_insync: bool,
}

/// The durability of an acknowledged publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// On stable storage of one broker.
    OneDisk,
    /// On stable storage in two zones.
    TwoZones,
}

impl Durability {
    /// The number of voting replicas that a partition needs to acknowledge a publish.
    pub const fn min_replicas(self) -> usize {
        match self {
            Self::OneDisk => 1,
            Self::TwoZones => 2,
        }
    }

    /// The name used in topic configuration and in responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OneDisk => "one-disk",
            Self::TwoZones => "two-zones",
        }
    }
}

/// The acknowledgment of a stored publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// The offset of the first record. For a duplicate, the offset of the original.
    pub first_offset: Offset,
    /// The oldest retained offset.
    pub log_start_offset: Offset,
    /// The broker's append time if the topic uses `LogAppendTime`.
    pub append_time_ms: Option<u64>,
    /// The leader epoch in which the records were appended.
    pub leader_epoch: LeaderEpoch,
    /// The durability that the acknowledgment guarantees.
    pub durability: Durability,
    /// Whether the batch was a duplicate of one already stored.
    pub is_duplicate: bool,
}

/// A read over partitions of one core.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetch {
    /// The partitions, in the order in which they are served. The caller rotates the order between
    /// requests.
    pub partitions: Vec<FetchPartition>,
    /// The fetch completes as soon as this many bytes are available. 0 and 1 both mean any data.
    pub bytes_min: usize,
    /// Maximum total size of the batches. The first batch is returned even if it is larger.
    pub bytes_max: usize,
    /// When the fetch completes regardless of the available data.
    pub wait_until: Monotonic,
    /// The consumer's zone, if it can be redirected to a replica in that zone (KIP-392). Not
    /// serialized, because the leader must serve a forwarded fetch.
    #[serde(skip)]
    pub client_zone: Option<String>,
}

/// One partition of a [`Fetch`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FetchPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The fetch offset. The entire batch that contains it is returned.
    pub offset: Offset,
    /// Maximum number of bytes from this partition.
    pub bytes_max: usize,
    /// The current leader epoch according to the client, if provided (KIP-320).
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the last record that the caller fetched, for divergence detection (KIP-595).
    pub last_fetched_epoch: Option<LeaderEpoch>,
}

/// One partition of a fetch response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FetchedPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The records or an error.
    pub result: Result<Fetched, FetchRejection>,
}

/// Records of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetched {
    /// The high watermark: the first offset that is not yet readable.
    pub high_watermark: Offset,
    /// The oldest retained offset.
    pub log_start_offset: Offset,
    /// Complete batches in offset order, sharing the underlying buffers.
    pub batches: Vec<Bytes>,
    /// The point at which the caller's log diverges from this one. If set, `batches` is empty.
    pub diverging: Option<EpochEnd>,
    /// A broker in the consumer's zone that has the requested records. If set, `batches` is empty.
    #[serde(skip)]
    pub preferred_replica: Option<BrokerId>,
}

/// A fetch error for one partition, with the readable offset range.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FetchRejection {
    /// The error.
    pub rejection: Rejection,
    /// The oldest retained offset, if known.
    pub log_start_offset: Option<Offset>,
    /// The high watermark, if known.
    pub high_watermark: Option<Offset>,
}

/// Looks up one offset of one partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FindOffset {
    /// The partition.
    pub partition: PartitionId,
    /// The offset to look up.
    pub query: OffsetQuery,
    /// The current leader epoch according to the client, if provided.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The target of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OffsetQuery {
    /// The oldest retained record (Kafka: -2).
    Earliest,
    /// The high watermark (Kafka: -1).
    Latest,
    /// The record with the highest timestamp (Kafka: -3).
    MaxTimestamp,
    /// The first record with a timestamp at or after this one, in milliseconds since the Unix
    /// epoch.
    AtOrAfterMs(u64),
}

/// The response to [`FindOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundOffset {
    /// The offset, or `None` if no record matches the timestamp.
    pub offset: Option<Offset>,
    /// The record's timestamp, for lookups by timestamp.
    pub timestamp_ms: Option<u64>,
    /// The record's leader epoch.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// Looks up the end offset of a partition's leader epoch (KIP-101, KIP-320).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FindEpochEnd {
    /// The partition.
    pub partition: PartitionId,
    /// The epoch to look up.
    pub epoch: LeaderEpoch,
    /// The current leader epoch according to the client, if provided.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// A leader epoch and its end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochEnd {
    /// The highest epoch that is less than or equal to the requested one.
    pub epoch: LeaderEpoch,
    /// The exclusive end offset of that epoch.
    pub end: Offset,
}

/// The offsets and size of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionDescription {
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The oldest retained offset.
    pub log_start_offset: Offset,
    /// The first offset not yet readable.
    pub high_watermark: Offset,
    /// The log end offset, including uncommitted records.
    pub log_end_offset: Offset,
    /// The size of the retained log in bytes, excluding preallocated space.
    pub log_bytes: u64,
}

/// The state of a producer in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveProducer {
    /// The producer id and its latest epoch.
    pub producer: Producer,
    /// The sequence of the last record, if known.
    pub last_sequence: Option<Sequence>,
    /// The time of the last append, in milliseconds since the Unix epoch.
    pub appended_ms: u64,
}

/// A group request, sent to the core that owns the group's partition of the offsets topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupRequest {
    /// The partition of the offsets topic that stores the group.
    pub coordinator: PartitionId,
    /// The group id. Empty only for [`GroupAction::List`].
    pub group: String,
    /// The operation.
    pub action: GroupAction,
}

/// A group operation. Membership uses Kafka's classic protocol (join, sync, heartbeat, leave).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupAction {
    /// Join or rejoin the group. Waits for the other members.
    Join(Join),
    /// Receive the assignment, which the group leader provides in its own sync. Waits for the
    /// leader.
    Sync(Sync),
    /// Renew the member's session.
    Heartbeat(MemberFence),
    /// Remove members from the group.
    Leave(Vec<LeavingMember>),
    /// Commit offsets.
    Commit(Commit),
    /// Read committed offsets.
    FetchOffsets(OffsetFetch),
    /// Describe the group's state and members.
    Describe,
    /// List all groups of this coordinator partition.
    List,
    /// Remove an empty group and its offsets.
    Delete,
    /// Delete committed offsets of an empty group.
    DeleteOffsets(Vec<PartitionId>),
    /// Delete committed offsets. The caller has verified that no member of the given generation
    /// subscribes to their topics.
    DeleteUnsubscribedOffsets(Generation, Vec<PartitionId>),
}

/// A JoinGroup request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Join {
    /// Empty for a member that has no id yet.
    pub member_id: String,
    /// The id to assign if the member is new. The caller generates it randomly.
    pub new_member_id: String,
    /// The group instance id of a static member, which is stable across restarts (KIP-345).
    pub instance_id: Option<String>,
    /// Whether a new member must rejoin with its assigned id (KIP-394; JoinGroup version 4 and
    /// later).
    pub member_id_required: bool,
    /// The member is removed if it sends no heartbeat for this long.
    pub session_timeout_ms: u32,
    /// How long a rebalance waits for the member to rejoin.
    pub rebalance_timeout_ms: u32,
    /// The protocol type, such as "consumer".
    pub protocol_type: String,
    /// The supported protocols with their metadata, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
    /// The client id. Used only in group descriptions.
    pub client_id: String,
    /// The client host. Used only in group descriptions.
    pub client_host: String,
}

/// A SyncGroup request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sync {
    /// The requesting member.
    pub fence: MemberFence,
    /// If given, must match the group's.
    pub protocol_type: Option<String>,
    /// If given, must match the group's.
    pub protocol: Option<String>,
    /// From the leader: an assignment for each member.
    pub assignments: Vec<(String, Bytes)>,
}

/// Identifies a member and its generation, so that stale members can be fenced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFence {
    /// The generation.
    pub generation: Generation,
    /// The member id.
    pub member_id: String,
    /// The group instance id of a static member.
    pub instance_id: Option<String>,
}

/// A member in a LeaveGroup request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeavingMember {
    /// The member id. May be empty for a static member.
    pub member_id: String,
    /// The group instance id of a static member.
    pub instance_id: Option<String>,
}

/// An OffsetCommit request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// The committing member. `None` for an admin client or a standalone consumer, which may commit
    /// only while the group is empty.
    pub fence: Option<MemberFence>,
    /// The offsets to commit.
    pub offsets: Vec<OffsetToCommit>,
}

/// The offset to commit for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetToCommit {
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to process.
    pub offset: Offset,
    /// The epoch of the last processed record, if known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Opaque client metadata.
    pub metadata: String,
}

/// An OffsetFetch request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OffsetFetch {
    /// The requesting member, if provided.
    pub fence: Option<MemberFence>,
    /// The partitions to read, or `None` for all partitions with committed offsets.
    pub partitions: Option<Vec<PartitionId>>,
}

/// The response to a [`GroupAction`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupResponse {
    /// Response to [`GroupAction::Join`].
    Joined(Joined),
    /// The client must rejoin with this member id ([`Rejection::MemberIdRequired`]).
    MemberIdRequired(String),
    /// Response to [`GroupAction::Sync`].
    Synced {
        /// The member's assignment.
        assignment: Bytes,
        /// The group's protocol type.
        protocol_type: String,
        /// The chosen protocol.
        protocol: String,
    },
    /// Response to [`GroupAction::Heartbeat`].
    Heartbeat,
    /// Response to [`GroupAction::Leave`], with one result per member.
    Left(Vec<Result<(), Rejection>>),
    /// Response to [`GroupAction::Commit`], with one result per partition.
    Committed(Vec<(PartitionId, Result<(), Rejection>)>),
    /// Response to [`GroupAction::FetchOffsets`]. Partitions without a committed offset are
    /// omitted.
    Offsets(Vec<CommittedOffset>),
    /// Response to [`GroupAction::Describe`]. An unknown group is `Dead` and has no members.
    Described(GroupDescription),
    /// Response to [`GroupAction::List`].
    Listed(Vec<GroupListing>),
    /// Response to [`GroupAction::Delete`].
    Deleted,
    /// Response to an offset deletion, with one result per partition.
    OffsetsDeleted(Vec<(PartitionId, Result<(), Rejection>)>),
}

/// A successful JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The new generation.
    pub generation: Generation,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen protocol.
    pub protocol: String,
    /// The member id of the group leader, which computes the assignment.
    pub leader: String,
    /// The caller's member id.
    pub member_id: String,
    /// All members with their metadata. Empty unless the caller is the leader.
    pub members: Vec<JoinedMember>,
    /// Whether the leader is a restarted static member that must not compute a new assignment
    /// (KIP-814).
    pub skip_assignment: bool,
}

/// A member in the group leader's JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedMember {
    /// The member id.
    pub member_id: String,
    /// The group instance id of a static member.
    pub instance_id: Option<String>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to process.
    pub offset: Offset,
    /// The leader epoch provided with the commit.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The metadata provided with the commit.
    pub metadata: String,
    /// The commit time, in milliseconds since the Unix epoch.
    pub commit_time_ms: u64,
}

/// The state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupState {
    /// No members.
    Empty,
    /// Waiting for members to join.
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
    /// No such group.
    Dead,
}

impl GroupState {
    /// The name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
}

/// A group, as described to administrators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupDescription {
    /// The group state.
    pub state: GroupState,
    /// The current generation.
    pub generation: Generation,
    /// The protocol type; empty if there is none.
    pub protocol_type: String,
    /// The chosen protocol; empty if there is none.
    pub protocol: String,
    /// The members.
    pub members: Vec<MemberDescription>,
}

/// A member, as described to administrators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberDescription {
    /// The member id.
    pub member_id: String,
    /// The group instance id of a static member.
    pub instance_id: Option<String>,
    /// The client id from the member's join request.
    pub client_id: String,
    /// The host that the member connected from.
    pub client_host: String,
    /// The member's metadata for the chosen protocol.
    pub metadata: Bytes,
    /// The member's current assignment.
    pub assignment: Bytes,
}

/// A group in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupListing {
    /// The group id.
    pub group: String,
    /// The protocol type.
    pub protocol_type: String,
    /// The group state.
    pub state: GroupState,
}

/// Enforces the size limit of a fetch response that is assembled from several cores (KIP-74).
#[derive(Debug)]
pub struct ResponseLimit {
    bytes_max: usize,
    bytes: usize,
}

impl ResponseLimit {
    /// A limit of `bytes_max` bytes of batches.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
        }
    }

    /// Drops a partition's batches if they do not fit. The first non-empty partition is always kept, so that a consumer
    /// makes progress.
    pub fn apply(&mut self, fetched: &mut Fetched) {
        let total = self.bytes + fetched.batches.iter().map(Bytes::len).sum::<usize>();
        if self.bytes == 0 || total <= self.bytes_max {
            self.bytes = total;
        } else {
            fetched.batches.clear();
        }
    }
}

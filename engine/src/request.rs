//! Requests to a core, and their responses. A request covers only state that one core owns: the
//! service layer splits a client request by owner and merges the responses.
//!
//! Brokers also forward these requests to peers that may run the previous version, so changes must
//! follow the rules of [`crate::encoding`].

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use crate::batch_validation::VerifiedBatches;
use crate::encoding::byte_strings;
use crate::group::{MemberDetails, MemberHeartbeat, MemberStatus};
use crate::ids::{
    BrokerId, Generation, GroupOffset, LeaderEpoch, LogId, Offset, PartitionId, TenantId,
};
use crate::metadata::{Durability, FeatureLevel, GroupType, Isolation, OffsetQuery};
use crate::objects::{ObjectAction, ObjectResponse, ReferenceBounds};
use crate::partition::gaps::NextRecord;
use crate::partition::query::{Query, QueryResponse};
use crate::partition::readers::ReaderId;
use crate::rejection::Rejection;
use crate::share::{ShareAction, ShareFetch, ShareFetched, ShareResponse};
use crate::time::Monotonic;
use crate::transaction::{
    AbortedTransaction, Marker, TransactionRef, TransactionRequest, TransactionResponse,
    TransactionalCommit,
};

/// Correlates a request with its response. Chosen by the caller, and unique on the target core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct RequestId(pub u64);

/// A request to the core that owns the partition or coordinates the group.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Request {
    /// Append to a partition. Completes when the topic's durability requirement is met.
    #[n(0)]
    Publish(#[n(0)] Publish),
    /// Read from partitions of this core, optionally waiting for data.
    #[n(1)]
    Fetch(#[n(0)] Fetch),
    /// Look up an offset by timestamp, or the earliest or latest offset.
    #[n(2)]
    FindOffset(#[n(0)] FindOffset),
    /// Look up the end offset of a leader epoch.
    #[n(3)]
    FindEpochEnd(#[n(0)] FindEpochEnd),
    /// Return the offsets and size of a partition.
    #[n(4)]
    DescribePartition(#[n(0)] PartitionId),
    /// A request to a group coordinator on this core.
    #[n(5)]
    Group(#[n(0)] GroupRequest),
    /// Return the replication progress of a partition's replicas, as seen by its leader.
    #[n(6)]
    DescribeReplicas(#[n(0)] PartitionId),
    /// Delete the records before this offset, or all committed records if it is `None`.
    #[n(7)]
    DeleteRecords(#[n(0)] PartitionId, #[n(1)] Option<Offset>),
    /// Read state from the memory of a partition's leader.
    #[n(8)]
    Query(#[n(0)] PartitionId, #[n(1)] Query),
    /// Lease messages from retry logs of this core.
    #[n(9)]
    ShareFetch(#[n(0)] ShareFetch),
    /// An operation on a retry log.
    #[n(10)]
    Share(#[n(0)] PartitionId, #[n(1)] ShareAction),
    /// An operation on a partition of the object catalog.
    #[n(11)]
    Object(#[n(0)] PartitionId, #[n(1)] alloc::boxed::Box<ObjectAction>),
    /// Return the bounds of the payload references in a partition. Only for brokers.
    #[n(12)]
    ReferenceBounds(#[n(0)] PartitionId),
    /// A request to the transaction coordinator that leads this partition.
    #[n(13)]
    Transaction(
        #[n(0)] PartitionId,
        #[n(1)] alloc::boxed::Box<TransactionRequest>,
    ),
    /// End a transaction in a partition. The response is that of a publish.
    #[n(14)]
    Marker(#[n(0)] PartitionId, #[n(1)] Marker),
    /// Find the first record that this fetch would deliver from each partition, without waiting for one. Only for brokers.
    /// Requires feature level 10.
    #[n(15)]
    FindRecords(#[n(0)] Fetch),
}

impl Request {
    /// When a broker that sends this request at `now` considers it lost: ten seconds after its own timeout.
    pub fn response_deadline(&self, now: Monotonic) -> Monotonic {
        let timeout = match self {
            Self::Publish(publish) => publish.deadline,
            Self::Fetch(fetch) => fetch.wait_until,
            _ => now,
        };
        timeout.max(now).plus_ms(10_000)
    }
}

/// A response, or an error that applies to the entire request.
pub type RequestResult = Result<Response, Rejection>;

/// The response to a [`Request`].
#[derive(Clone, Debug, Encode, Decode)]
pub enum Response {
    /// Response to [`Request::Publish`].
    #[n(0)]
    Published(#[n(0)] Published),
    /// Response to [`Request::Fetch`].
    #[n(1)]
    Fetched(#[n(0)] Vec<FetchedPartition>),
    /// Response to [`Request::FindOffset`].
    #[n(2)]
    OffsetFound(#[n(0)] FoundOffset),
    /// Response to [`Request::FindEpochEnd`]. `None` if the epoch history does not cover the epoch.
    #[n(3)]
    EpochEnd(#[n(0)] Option<EpochEnd>),
    /// Response to [`Request::DescribePartition`].
    #[n(4)]
    Partition(#[n(0)] PartitionDescription),
    /// Response to [`Request::Group`].
    #[n(5)]
    Group(#[n(0)] GroupResponse),
    /// Response to [`Request::DescribeReplicas`]: for the leader and each follower, the offset up
    /// to which it durably matches the leader's log, or `None` if it has not reported one.
    #[n(6)]
    Replicas(#[n(0)] Vec<(LogId, Option<Offset>)>),
    /// Response to [`Request::DeleteRecords`]: the new log start offset.
    #[n(7)]
    RecordsDeleted(#[n(0)] Offset),
    /// Response to [`Request::Query`].
    #[n(8)]
    Query(#[n(0)] QueryResponse),
    /// Response to [`Request::ShareFetch`].
    #[n(9)]
    ShareFetched(#[n(0)] Vec<ShareFetched>),
    /// Response to [`Request::Share`].
    #[n(10)]
    Share(#[n(0)] alloc::boxed::Box<ShareResponse>),
    /// Response to [`Request::Object`].
    #[n(11)]
    Object(#[n(0)] ObjectResponse),
    /// Response to [`Request::ReferenceBounds`].
    #[n(12)]
    ReferenceBounds(#[n(0)] ReferenceBounds),
    /// Response to [`Request::Transaction`].
    #[n(13)]
    Transaction(#[n(0)] TransactionResponse),
    /// Response to [`Request::FindRecords`]. Partitions that cannot be read are omitted.
    #[n(14)]
    RecordsFound(#[n(0)] Vec<NextRecord>),
}

/// One partition's part of a publish.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Publish {
    /// The target partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The producer's batches, validated on the core that received them.
    #[n(1)]
    pub batches: VerifiedBatches,
    /// The current leader epoch according to the client, if provided.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// When the request times out. Its outcome is then unknown.
    #[n(3)]
    pub deadline: Monotonic,
    /// Whether an earlier batch of this producer was rejected before it reached this core and has
    /// not been resent ([`crate::producer::RejectedBatches`]).
    #[cbor(skip)]
    pub follows_rejected: bool,
    /// Set for `acks=0` and `acks=1`, to which `min.insync.replicas` does not apply. A majority is still required.
    /// Not serialized, because Kafka requests are never forwarded.
    #[cbor(skip)]
    pub ignores_min_insync: bool,
    /// The transaction of a transactional batch.
    #[n(4)]
    pub transaction: Option<alloc::boxed::Box<TransactionRef>>,
    /// Set by the partition's core once the coordinator has confirmed the transaction.
    #[cbor(skip)]
    pub serial: Option<crate::ids::TransactionSerial>,
    /// `None` if the topic had no key routing on the core that received the publish.
    #[n(5)]
    pub key_check: Option<crate::metadata::slots::KeyCheck>,
}

/// The acknowledgment of a stored publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Published {
    /// The offset of the first record. For a duplicate, the offset of the original.
    #[n(0)]
    pub first_offset: Offset,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// The broker's append time if the topic uses `LogAppendTime`.
    #[n(2)]
    pub append_time_ms: Option<u64>,
    /// The leader epoch in which the records were appended.
    #[n(3)]
    pub leader_epoch: LeaderEpoch,
    /// The durability that the acknowledgment guarantees.
    #[n(4)]
    pub durability: Durability,
    /// Whether the batch was a duplicate of one already stored.
    #[n(5)]
    pub is_duplicate: bool,
}

/// A read over partitions of one core.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Fetch {
    /// The partitions, in the order in which they are served. The caller rotates the order between
    /// requests.
    #[n(0)]
    pub partitions: Vec<FetchPartition>,
    /// The fetch completes as soon as this many bytes are available. 0 and 1 both mean any data.
    #[n(1)]
    pub bytes_min: usize,
    /// Maximum total size of the batches. The first batch is returned even if it is larger.
    #[n(2)]
    pub bytes_max: usize,
    /// When the fetch completes regardless of the available data.
    #[n(3)]
    pub wait_until: Monotonic,
    /// The consumer's zone, if it can be redirected to a replica in that zone (KIP-392). Not
    /// serialized, because the leader must serve a forwarded fetch.
    #[cbor(skip)]
    pub client_zone: Option<String>,
    /// Which records are readable.
    #[cbor(n(4), skip_if = "Isolation::is_uncommitted")]
    pub isolation: Isolation,
    /// The client, if it may be a member of a consumer group.
    #[n(5)]
    pub reader: Option<ReaderId>,
}

/// One partition of a [`Fetch`].
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FetchPartition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The fetch offset. The entire batch that contains it is returned.
    #[n(1)]
    pub offset: Offset,
    /// Maximum number of bytes from this partition.
    #[n(2)]
    pub bytes_max: usize,
    /// The current leader epoch according to the client, if provided (KIP-320).
    #[n(3)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the last record that the caller fetched, for divergence detection (KIP-595).
    #[n(4)]
    pub last_fetched_epoch: Option<LeaderEpoch>,
}

/// One partition of a fetch response.
#[derive(Clone, Debug, Encode, Decode)]
pub struct FetchedPartition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The records or an error.
    #[n(1)]
    pub result: Result<Fetched, FetchRejection>,
}

/// Records of one partition.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Fetched {
    /// The high watermark: the first offset that is not yet readable.
    #[n(0)]
    pub high_watermark: Offset,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// Complete batches in offset order, sharing the underlying buffers.
    #[cbor(n(2), with = "byte_strings")]
    pub batches: Vec<Bytes>,
    /// The point at which the caller's log diverges from this one. If set, `batches` is empty.
    #[n(3)]
    pub diverging: Option<EpochEnd>,
    /// A broker in the consumer's zone that has the requested records. If set, `batches` is empty.
    #[cbor(skip)]
    pub preferred_replica: Option<BrokerId>,
    /// The last stable offset, if it is below the high watermark.
    #[n(4)]
    pub last_stable_offset: Option<Offset>,
    /// The aborted transactions of `batches`, in offset order. Empty unless the fetch is `read_committed`.
    #[cbor(n(5), skip_if = "Vec::is_empty")]
    pub aborted: Vec<AbortedTransaction>,
}

impl Fetched {
    /// The last stable offset.
    pub fn stable_end(&self) -> Offset {
        self.last_stable_offset.unwrap_or(self.high_watermark)
    }

    /// The filter that hides the markers and the aborted batches of this response.
    pub fn visibility(&self) -> corelog_batch::transaction::Visibility {
        let aborted = self.aborted.iter().map(|transaction| {
            (
                transaction.producer.get() as i64,
                transaction.first_offset.to_wire(),
            )
        });
        corelog_batch::transaction::Visibility::new(aborted)
    }
}

/// A fetch error for one partition, with the readable offset range.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FetchRejection {
    /// The error.
    #[n(0)]
    pub rejection: Rejection,
    /// The oldest retained offset, if known.
    #[n(1)]
    pub log_start_offset: Option<Offset>,
    /// The high watermark, if known.
    #[n(2)]
    pub high_watermark: Option<Offset>,
}

/// Looks up one offset of one partition.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FindOffset {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The offset to look up.
    #[n(1)]
    pub query: OffsetQuery,
    /// The current leader epoch according to the client, if provided.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// Which records are readable.
    #[cbor(n(3), skip_if = "Isolation::is_uncommitted")]
    pub isolation: Isolation,
    /// The client, if it may be a member of a consumer group.
    #[n(4)]
    pub reader: Option<ReaderId>,
}

/// The response to [`FindOffset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FoundOffset {
    /// The offset, or `None` if no record matches the timestamp.
    #[n(0)]
    pub offset: Option<Offset>,
    /// The record's timestamp, for lookups by timestamp.
    #[n(1)]
    pub timestamp_ms: Option<u64>,
    /// The record's leader epoch.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
}

/// Looks up the end offset of a partition's leader epoch (KIP-101, KIP-320).
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub struct FindEpochEnd {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The epoch to look up.
    #[n(1)]
    pub epoch: LeaderEpoch,
    /// The current leader epoch according to the client, if provided.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
}

/// A leader epoch and its end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EpochEnd {
    /// The highest epoch that is less than or equal to the requested one.
    #[n(0)]
    pub epoch: LeaderEpoch,
    /// The exclusive end offset of that epoch.
    #[n(1)]
    pub end: Offset,
}

/// The offsets and size of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PartitionDescription {
    /// The current leader epoch.
    #[n(0)]
    pub leader_epoch: LeaderEpoch,
    /// The oldest retained offset.
    #[n(1)]
    pub log_start_offset: Offset,
    /// The first offset not yet readable.
    #[n(2)]
    pub high_watermark: Offset,
    /// The log end offset, including uncommitted records.
    #[n(3)]
    pub log_end_offset: Offset,
    /// The size of the local log in bytes, excluding preallocated space.
    #[n(4)]
    pub log_bytes: u64,
    /// The remote tier, if the partition is tiered.
    #[n(5)]
    pub remote: Option<RemoteDescription>,
    /// The last stable offset, if it is below the high watermark.
    #[n(6)]
    pub last_stable_offset: Option<Offset>,
    /// The progress of compaction, if the partition is or was compacted.
    #[n(7)]
    pub compaction: Option<crate::partition::compaction::CompactionDescription>,
}

impl PartitionDescription {
    /// The last stable offset.
    pub fn stable_end(&self) -> Offset {
        self.last_stable_offset.unwrap_or(self.high_watermark)
    }
}

/// The remote tier of a partition. It has the offsets from the log start offset to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RemoteDescription {
    /// The oldest offset of the local tier.
    #[n(0)]
    pub local_start: Offset,
    /// The first offset that is not uploaded yet.
    #[n(1)]
    pub end: Offset,
    /// The size of the remote segments, in bytes.
    #[n(2)]
    pub bytes: u64,
    /// The size of the closed segments that wait for their upload, in bytes.
    #[n(3)]
    pub pending_bytes: u64,
    /// The time of the last append to the oldest of them, in milliseconds since the Unix epoch, if known.
    #[n(4)]
    pub pending_since_ms: Option<u64>,
}

/// A group request, sent to the core that owns the group's partition of the offsets topic.
#[derive(Clone, Debug, Encode, Decode)]
pub struct GroupRequest {
    /// The partition of the offsets topic that stores the group.
    #[n(0)]
    pub coordinator: PartitionId,
    /// The group id. Empty only for a listing.
    #[n(1)]
    pub group: String,
    /// The operation.
    #[n(2)]
    pub action: GroupAction,
    /// The group's tenant. `None`, which builds without tenants send, is the tenant `default`.
    #[n(3)]
    pub tenant: Option<TenantId>,
}

impl GroupRequest {
    /// The group's tenant.
    pub fn tenant(&self) -> TenantId {
        self.tenant.unwrap_or_default()
    }
}

/// A group operation.
#[derive(Clone, Debug, Encode, Decode)]
pub enum GroupAction {
    /// Join or rejoin the group. Waits for the other members.
    #[n(0)]
    Join(#[n(0)] Join),
    /// Receive the assignment, which the group leader provides in its own sync. Waits for the
    /// leader.
    #[n(1)]
    Sync(#[n(0)] Sync),
    /// Renew the member's session.
    #[n(2)]
    Heartbeat(#[n(0)] MemberFence),
    /// Remove members from the group.
    #[n(3)]
    Leave(#[n(0)] Vec<LeavingMember>),
    /// Commit offsets.
    #[n(4)]
    Commit(#[n(0)] Commit),
    /// Read committed offsets.
    #[n(5)]
    FetchOffsets(#[n(0)] OffsetFetch),
    /// Describe the group's state and members.
    #[n(6)]
    Describe,
    /// List the tenant's groups in this coordinator partition.
    #[n(7)]
    List,
    /// Remove an empty group and its offsets.
    #[n(8)]
    Delete,
    /// Delete committed offsets of an empty group.
    #[n(9)]
    DeleteOffsets(#[n(0)] Vec<PartitionId>),
    /// Delete committed offsets. The caller has verified that no member of the given generation
    /// subscribes to their topics.
    #[n(10)]
    DeleteUnsubscribedOffsets(#[n(0)] Generation, #[n(1)] Vec<PartitionId>),
    /// List the groups of all tenants in this coordinator partition. Never forwarded.
    #[n(11)]
    ListAll,
    /// Join, stay in or leave a consumer group (KIP-848) or a share group (KIP-932).
    #[n(12)]
    MemberHeartbeat(#[n(0)] alloc::boxed::Box<MemberHeartbeat>),
    /// Create a share group, unless it exists.
    #[n(13)]
    ClaimShareGroup,
    /// Like [`Self::Join`], for an HTTP member. Converts a classic group to a consumer group if possible.
    #[n(14)]
    JoinIncrementally(#[n(0)] Join),
    /// Commit offsets as part of a transaction. The response is that of [`Self::Commit`].
    #[n(15)]
    CommitInTransaction(#[n(0)] alloc::boxed::Box<TransactionalCommit>),
    /// Apply or discard the offsets of a transaction. Only for brokers.
    #[n(16)]
    EndTransaction(#[n(0)] Marker),
    /// Like [`Self::List`], for a bounded number of the groups that follow this id, in order. The
    /// response is empty only if none follows.
    #[n(17)]
    ListAfter(#[n(0)] String),
    /// Describe the added partitions that are withheld from the group.
    #[n(18)]
    DescribeProgress,
}

impl GroupAction {
    /// Whether the action applies to the coordinator instead of one group.
    pub const fn is_listing(&self) -> bool {
        matches!(self, Self::List | Self::ListAfter(_) | Self::ListAll)
    }

    /// The feature level that every coordinator needs to replay the action's records, if there is one.
    pub fn min_feature_level(&self) -> Option<FeatureLevel> {
        match self {
            Self::MemberHeartbeat(_) | Self::ClaimShareGroup | Self::JoinIncrementally(_) => {
                Some(FeatureLevel::DELIVERY)
            }
            Self::ListAfter(_) => Some(FeatureLevel::HARDENING),
            Self::DescribeProgress => Some(FeatureLevel::KEY_ORDER),
            Self::Commit(commit) if commit.has_negative_offset() => Some(FeatureLevel::HARDENING),
            Self::CommitInTransaction(request) if request.commit.has_negative_offset() => {
                Some(FeatureLevel::HARDENING)
            }
            _ => None,
        }
    }
}

/// A JoinGroup request.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Join {
    /// Empty for a member that has no id yet.
    #[n(0)]
    pub member_id: String,
    /// The id to assign if the member is new. The caller generates it randomly.
    #[n(1)]
    pub new_member_id: String,
    /// The group instance id of a static member, which is stable across restarts (KIP-345).
    #[n(2)]
    pub instance_id: Option<String>,
    /// Whether a new member must rejoin with its assigned id (KIP-394; JoinGroup version 4 and
    /// later).
    #[n(3)]
    pub member_id_required: bool,
    /// The member is removed if it sends no heartbeat for this long.
    #[n(4)]
    pub session_timeout_ms: u32,
    /// How long a rebalance waits for the member to rejoin.
    #[n(5)]
    pub rebalance_timeout_ms: u32,
    /// The protocol type, such as "consumer".
    #[n(6)]
    pub protocol_type: String,
    /// The supported protocols with their metadata, in order of preference.
    #[cbor(n(7), with = "byte_strings")]
    pub protocols: Vec<(String, Bytes)>,
    /// The client id. Used only in group descriptions.
    #[n(8)]
    pub client_id: String,
    /// The client host. Used only in group descriptions.
    #[n(9)]
    pub client_host: String,
}

/// A SyncGroup request.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Sync {
    /// The requesting member.
    #[n(0)]
    pub fence: MemberFence,
    /// If given, must match the group's.
    #[n(1)]
    pub protocol_type: Option<String>,
    /// If given, must match the group's.
    #[n(2)]
    pub protocol: Option<String>,
    /// From the leader: an assignment for each member.
    #[cbor(n(3), with = "byte_strings")]
    pub assignments: Vec<(String, Bytes)>,
}

/// Identifies a member and its generation, so that stale members can be fenced.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MemberFence {
    /// The generation.
    #[n(0)]
    pub generation: Generation,
    /// The member id.
    #[n(1)]
    pub member_id: String,
    /// The group instance id of a static member.
    #[n(2)]
    pub instance_id: Option<String>,
}

/// A member in a LeaveGroup request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeavingMember {
    /// The member id. May be empty for a static member.
    #[n(0)]
    pub member_id: String,
    /// The group instance id of a static member.
    #[n(1)]
    pub instance_id: Option<String>,
}

/// An OffsetCommit request.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Commit {
    /// The committing member. `None` for an admin client or a standalone consumer, which may commit
    /// only while the group is empty. An empty group ignores a member with [`Generation::NONE`].
    #[n(0)]
    pub fence: Option<MemberFence>,
    /// The offsets to commit.
    #[n(1)]
    pub offsets: Vec<OffsetToCommit>,
}

impl Commit {
    /// Whether the caller claims no generation, and may therefore commit to an empty group. A consumer of the KIP-848
    /// protocol chooses its own member id, and sends it even if it never joins.
    pub fn is_standalone(&self) -> bool {
        self.fence
            .as_ref()
            .is_none_or(|fence| fence.generation == Generation::NONE)
    }

    fn has_negative_offset(&self) -> bool {
        let mut offsets = self.offsets.iter();
        offsets.any(|entry| entry.offset.position().is_none())
    }
}

/// The offset to commit for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OffsetToCommit {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The next offset to process.
    #[n(1)]
    pub offset: GroupOffset,
    /// The epoch of the last processed record, if known.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// Opaque client metadata.
    #[n(3)]
    pub metadata: String,
}

/// An OffsetFetch request.
#[derive(Clone, Debug, Encode, Decode)]
pub struct OffsetFetch {
    /// The requesting member, if provided.
    #[n(0)]
    pub fence: Option<MemberFence>,
    /// The partitions to read, or `None` for all partitions with committed offsets.
    #[n(1)]
    pub partitions: Option<Vec<PartitionId>>,
    /// Whether the request fails while a transaction may change one of the offsets (KIP-447).
    #[cbor(n(2), skip_if = "is_false")]
    pub requires_stable: bool,
}

fn is_false(value: &bool) -> bool {
    !value
}

/// The response to a [`GroupAction`].
#[derive(Clone, Debug, Encode, Decode)]
pub enum GroupResponse {
    /// Response to [`GroupAction::Join`].
    #[n(0)]
    Joined(#[n(0)] Joined),
    /// The client must rejoin with this member id ([`Rejection::MemberIdRequired`]).
    #[n(1)]
    MemberIdRequired(#[n(0)] String),
    /// Response to [`GroupAction::Sync`].
    #[n(2)]
    Synced {
        /// The member's assignment.
        #[cbor(n(0), with = "byte_strings")]
        assignment: Bytes,
        /// The group's protocol type.
        #[n(1)]
        protocol_type: String,
        /// The chosen protocol.
        #[n(2)]
        protocol: String,
    },
    /// Response to [`GroupAction::Heartbeat`].
    #[n(3)]
    Heartbeat,
    /// Response to [`GroupAction::Leave`], with one result per member.
    #[n(4)]
    Left(#[n(0)] Vec<Result<(), Rejection>>),
    /// Response to [`GroupAction::Commit`], with one result per partition.
    #[n(5)]
    Committed(#[n(0)] Vec<(PartitionId, Result<(), Rejection>)>),
    /// Response to [`GroupAction::FetchOffsets`]. Partitions without a committed offset are
    /// omitted.
    #[n(6)]
    Offsets(#[n(0)] Vec<CommittedOffset>),
    /// Response to [`GroupAction::Describe`]. An unknown group is `Dead` and has no members.
    #[n(7)]
    Described(#[n(0)] GroupDescription),
    /// Response to [`GroupAction::List`] or [`GroupAction::ListAfter`].
    #[n(8)]
    Listed(#[n(0)] Vec<GroupListing>),
    /// Response to [`GroupAction::Delete`].
    #[n(9)]
    Deleted,
    /// Response to an offset deletion, with one result per partition.
    #[n(10)]
    OffsetsDeleted(#[n(0)] Vec<(PartitionId, Result<(), Rejection>)>),
    /// Response to [`GroupAction::ListAll`].
    #[n(11)]
    ListedAll(#[n(0)] Vec<(TenantId, String)>),
    /// Response to [`GroupAction::MemberHeartbeat`].
    #[n(12)]
    MemberStatus(#[n(0)] MemberStatus),
    /// Response to [`GroupAction::ClaimShareGroup`].
    #[n(13)]
    Claimed,
    /// Response to [`GroupAction::EndTransaction`].
    #[n(14)]
    TransactionEnded,
    /// Response to [`GroupAction::DescribeProgress`].
    #[n(15)]
    Progress(#[n(0)] crate::group::GroupProgress),
}

/// A successful JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Joined {
    /// The new generation.
    #[n(0)]
    pub generation: Generation,
    /// The group's protocol type.
    #[n(1)]
    pub protocol_type: String,
    /// The chosen protocol.
    #[n(2)]
    pub protocol: String,
    /// The member id of the group leader, which computes the assignment.
    #[n(3)]
    pub leader: String,
    /// The caller's member id.
    #[n(4)]
    pub member_id: String,
    /// All members with their metadata. Empty unless the caller is the leader.
    #[n(5)]
    pub members: Vec<JoinedMember>,
    /// Whether the leader is a restarted static member that must not compute a new assignment
    /// (KIP-814).
    #[n(6)]
    pub skip_assignment: bool,
}

/// A member in the group leader's JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct JoinedMember {
    /// The member id.
    #[n(0)]
    pub member_id: String,
    /// The group instance id of a static member.
    #[n(1)]
    pub instance_id: Option<String>,
    /// The member's metadata for the chosen protocol.
    #[cbor(n(2), with = "byte_strings")]
    pub metadata: Bytes,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CommittedOffset {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The next offset to process.
    #[n(1)]
    pub offset: GroupOffset,
    /// The leader epoch provided with the commit.
    #[n(2)]
    pub leader_epoch: Option<LeaderEpoch>,
    /// The metadata provided with the commit.
    #[n(3)]
    pub metadata: String,
    /// The commit time, in milliseconds since the Unix epoch.
    #[n(4)]
    pub commit_time_ms: u64,
}

/// The state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GroupState {
    /// No members.
    #[n(0)]
    Empty,
    /// Waiting for members to join.
    #[n(1)]
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    #[n(2)]
    CompletingRebalance,
    /// Every member has an assignment.
    #[n(3)]
    Stable,
    /// No such group.
    #[n(4)]
    Dead,
    /// The coordinator has yet to compute the target assignment for the group epoch (KIP-848).
    #[n(5)]
    Assigning,
    /// Members are moving to the target assignment (KIP-848).
    #[n(6)]
    Reconciling,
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
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
        }
    }
}

/// A group, as described to administrators.
#[derive(Clone, Debug, Encode, Decode)]
pub struct GroupDescription {
    /// The group state.
    #[n(0)]
    pub state: GroupState,
    /// The current generation, or the group epoch.
    #[n(1)]
    pub generation: Generation,
    /// The protocol type; empty if there is none.
    #[n(2)]
    pub protocol_type: String,
    /// The chosen protocol or assignor; empty if there is none.
    #[n(3)]
    pub protocol: String,
    /// The members.
    #[n(4)]
    pub members: Vec<MemberDescription>,
    /// The group type.
    #[cbor(n(5), skip_if = "GroupType::is_classic")]
    pub group_type: GroupType,
    /// The group epoch of the target assignment. `None` for a classic group.
    #[n(6)]
    pub assignment_epoch: Option<Generation>,
}

/// A member, as described to administrators.
#[derive(Clone, Debug, Encode, Decode)]
pub struct MemberDescription {
    /// The member id.
    #[n(0)]
    pub member_id: String,
    /// The group instance id of a static member.
    #[n(1)]
    pub instance_id: Option<String>,
    /// The client id from the member's join request.
    #[n(2)]
    pub client_id: String,
    /// The host that the member connected from.
    #[n(3)]
    pub client_host: String,
    /// The member's metadata for the chosen protocol.
    #[cbor(n(4), with = "byte_strings")]
    pub metadata: Bytes,
    /// The member's current assignment.
    #[cbor(n(5), with = "byte_strings")]
    pub assignment: Bytes,
    /// `None` in a classic group.
    #[n(6)]
    pub details: Option<MemberDetails>,
}

/// A group in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupListing {
    /// The group id.
    #[n(0)]
    pub group: String,
    /// The protocol type.
    #[n(1)]
    pub protocol_type: String,
    /// The group state.
    #[n(2)]
    pub state: GroupState,
    /// The group type.
    #[cbor(n(3), skip_if = "GroupType::is_classic")]
    pub group_type: GroupType,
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
            fetched.aborted.clear();
        }
    }
}

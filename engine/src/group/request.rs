//! The requests to a group coordinator, and their responses.
//!
//! Brokers forward them to peers that may run the previous version, so changes must follow the rules of
//! [`crate::encoding`].

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use minicbor::{Decode, Encode};

use super::{GroupProgress, MemberDetails, MemberHeartbeat, MemberStatus};
use crate::encoding::byte_strings;
use crate::ids::{
    Generation, GroupOffset, LeaderEpoch, Offset, PartitionId, Producer, TenantId, TopicId,
    TransactionSerial,
};
use crate::metadata::GroupType;
use crate::producer::{Marker, TransactionRef, Voids};
use crate::rejection::Rejection;
use crate::request_table::{RetrySafety, Rules, requests};
use crate::tenant::GroupAccess;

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

/// What a principal must be allowed to do for a request to a group coordinator. Unless stated otherwise, the group must be
/// of its own tenant.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Access the group. An operator or a monitor may also describe that of another tenant.
    Group(GroupAccess),
    /// Describe the group. An operator may name another tenant even after the control lease, for the lag metrics.
    Offsets,
    /// Read the group, describe the subscribed topics, and be the principal that the heartbeat names.
    Member(&'a MemberHeartbeat),
    /// Read the group and the topics of the offsets.
    Commit(&'a Commit),
    /// Like `Commit`, and write to the transactional id.
    TransactionalCommit(&'a TransactionalCommit),
    /// Delete the group, and read the topics of these partitions.
    DeleteOffsets(&'a [PartitionId]),
    /// Nothing, because the service filters the response. An operator or a monitor may name another tenant.
    Listing,
    /// Describe the cluster. The request covers all tenants.
    DescribeCluster,
    /// Only brokers may send the request.
    Brokers,
}

requests! {
    /// A group operation.
    pub enum GroupAction: Rules<Access<'_>>;
    /// The response to a [`GroupAction`].
    pub enum GroupResponse;

    /// Joins or rejoins the group. Waits for the other members.
    #[n(0)]
    Join(#[n(0)] join: Join) as Join -> JoinOutcome {
        access: Access::Group(GroupAccess::Read),
        retry: RetrySafety::Idempotent,
    }

    /// Returns the assignment, which the group leader provides in its own sync. Waits for the leader.
    #[n(1)]
    Sync(#[n(0)] sync: Sync) as Sync -> Synced {
        access: Access::Group(GroupAccess::Read),
        retry: RetrySafety::Idempotent,
    }

    /// Renews a member's session.
    #[n(2)]
    Heartbeat(#[n(0)] fence: MemberFence) -> () {
        access: Access::Group(GroupAccess::Read),
        retry: RetrySafety::Idempotent,
    }

    /// Removes members from the group, and returns one result per member.
    #[n(3)]
    Leave(#[n(0)] members: Vec<LeavingMember>) -> Vec<Result<(), Rejection>> {
        access: Access::Group(GroupAccess::Read),
        retry: RetrySafety::Idempotent,
    }

    /// Commits offsets.
    #[n(4)]
    Commit(#[n(0)] commit: Commit) as Commit -> PartitionResults {
        access: Access::Commit(commit),
        retry: RetrySafety::Idempotent,
    }

    /// Returns committed offsets. Partitions without one are omitted.
    #[n(5)]
    FetchOffsets(#[n(0)] fetch: OffsetFetch) as OffsetFetch -> Vec<CommittedOffset> {
        access: Access::Offsets,
        retry: RetrySafety::ReadOnly,
    }

    /// Returns the group's state and members. An unknown group is `Dead` and has no members.
    #[n(6)]
    DescribeGroup -> GroupDescription {
        access: Access::Group(GroupAccess::Describe),
        retry: RetrySafety::ReadOnly,
    }

    /// Removes an empty group and its offsets.
    #[n(8)]
    DeleteGroup -> () {
        access: Access::Group(GroupAccess::Delete),
        retry: RetrySafety::Idempotent,
    }

    /// Deletes committed offsets. The caller has verified that no member of the given generation subscribes to their
    /// topics. Without a generation, the group must be empty.
    #[n(9)]
    DeleteOffsets(#[n(0)] partitions: Vec<PartitionId>, #[n(1)] generation: Option<Generation>) -> PartitionResults {
        access: Access::DeleteOffsets(partitions),
        retry: RetrySafety::Idempotent,
    }

    /// Lists the groups of all tenants in this coordinator partition. Never forwarded.
    #[n(11)]
    ListAll -> Vec<(TenantId, String)> {
        access: Access::DescribeCluster,
        retry: RetrySafety::ReadOnly,
    }

    /// Joins, stays in or leaves a consumer group (KIP-848) or a share group (KIP-932).
    #[n(12)]
    MemberHeartbeat(#[n(0)] heartbeat: Box<MemberHeartbeat>) as MemberHeartbeat -> MemberStatus {
        access: Access::Member(heartbeat),
        retry: RetrySafety::Idempotent,
    }

    /// Durably creates a share group, unless it exists. Fails with [`Rejection::WrongGroupType`] if a group of another type
    /// has the id.
    #[n(13)]
    ClaimShareGroup -> () {
        access: Access::Group(GroupAccess::Read),
        retry: RetrySafety::Idempotent,
    }

    /// Like [`Join`], for an HTTP member. Converts a classic group to a consumer group if possible.
    #[n(14)]
    JoinIncrementally(#[n(0)] join: Join) like Join {
        access: Access::Group(GroupAccess::Read),
        retry: RetrySafety::Idempotent,
    }

    /// Commits offsets as part of a transaction.
    #[n(15)]
    CommitInTransaction(#[n(0)] commit: Box<TransactionalCommit>) as TransactionalCommit like Commit {
        access: Access::TransactionalCommit(commit),
        retry: RetrySafety::Idempotent,
    }

    /// Applies or discards the offsets of a transaction.
    #[n(16)]
    EndTransaction(#[n(0)] marker: Marker) -> () {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
    }

    /// Lists a bounded number of the tenant's groups that follow this id, in order. The response is empty only if none follows.
    #[n(17)]
    ListAfter(#[n(0)] after: String) -> Vec<GroupListing> {
        access: Access::Listing,
        retry: RetrySafety::ReadOnly,
    }

    /// Describes the group's subscriptions, and the added partitions that are withheld from it.
    #[n(18)]
    DescribeProgress -> GroupProgress {
        access: Access::Offsets,
        retry: RetrySafety::ReadOnly,
    }

    /// Returns the lowest positions in these sorted partitions, of the consumer groups for which retention waits.
    #[n(30)]
    FindPositions(#[n(0)] partitions: Vec<PartitionId>) -> Vec<GroupPosition> {
        access: Access::Brokers,
        retry: RetrySafety::ReadOnly,
    }

    /// Tells the consumer groups what retention has deleted after one of them gave way, sorted by partition. It needs feature
    /// level 7.
    #[n(31)]
    ReportDeleted(#[n(0)] deleted: Vec<DeletedRecords>) -> () {
        access: Access::Brokers,
        retry: RetrySafety::Idempotent,
    }
}

impl GroupAction {
    /// Whether the action applies to the coordinator instead of one group.
    pub const fn is_listing(&self) -> bool {
        matches!(
            self,
            Self::ListAfter(_) | Self::ListAll | Self::FindPositions(_) | Self::ReportDeleted(_)
        )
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
    /// Whether this is an offset reset or the commit of a mirror, which is no sign of a running consumer.
    #[cbor(n(2), skip_if = "crate::encoding::is_false")]
    pub is_reset: bool,
}

impl Commit {
    /// Whether the caller claims no generation, and may therefore commit to an empty group. A consumer of the KIP-848
    /// protocol chooses its own member id, and sends it even if it never joins.
    pub fn is_standalone(&self) -> bool {
        self.fence
            .as_ref()
            .is_none_or(|fence| fence.generation == Generation::NONE)
    }
}

/// Commits offsets as part of a transaction (TxnOffsetCommit). They take effect with its commit.
#[derive(Clone, Debug, Encode, Decode)]
pub struct TransactionalCommit {
    /// The transaction.
    #[n(0)]
    pub transaction: TransactionRef,
    /// The producer.
    #[n(1)]
    pub producer: Producer,
    /// The offsets, and the member that fences them (KIP-447).
    #[n(2)]
    pub commit: Commit,
    /// Set by the group's core once the transaction coordinator has confirmed the transaction.
    #[cbor(skip)]
    pub serial: Option<TransactionSerial>,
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
    #[cbor(n(2), skip_if = "crate::encoding::is_false")]
    pub requires_stable: bool,
}

/// The response to [`Join`].
#[derive(Clone, Debug, Encode, Decode)]
pub enum JoinOutcome {
    /// The member has joined.
    #[n(0)]
    Joined(#[n(0)] Joined),
    /// The client must join again with this member id (KIP-394).
    #[n(1)]
    MemberIdRequired(#[n(0)] String),
}

/// The response to [`Sync`].
#[derive(Clone, Debug, Encode, Decode)]
pub struct Synced {
    /// The member's assignment.
    #[cbor(n(0), with = "byte_strings")]
    pub assignment: Bytes,
    /// The group's protocol type.
    #[n(1)]
    pub protocol_type: String,
    /// The chosen protocol.
    #[n(2)]
    pub protocol: String,
}

/// The result for each partition of a commit or an offset deletion.
pub type PartitionResults = Vec<(PartitionId, Result<(), Rejection>)>;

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

/// The position of a consumer group in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupPosition {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The group id.
    #[n(1)]
    pub group: String,
    /// The next offset to process.
    #[n(2)]
    pub offset: Offset,
    /// Whether the group gives way when space is short, because nobody has used it for days.
    #[n(3)]
    pub is_abandoned: bool,
    /// Whether the group has no commit at all, and therefore holds only recent messages.
    #[cbor(n(4), skip_if = "crate::encoding::is_false")]
    pub is_uncommitted: bool,
}

/// Records that retention has deleted.
#[derive(Clone, Debug, Encode, Decode)]
pub struct DeletedRecords {
    /// Their partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The first offset.
    #[n(1)]
    pub start: Offset,
    /// The offset after the last.
    #[n(2)]
    pub end: Offset,
    /// The offsets among them that had no message.
    #[n(3)]
    pub voids: Voids,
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
    /// Milliseconds since a client that is not a member last fetched or committed offsets at this coordinator.
    #[n(7)]
    pub standalone_idle_ms: Option<u64>,
}

impl GroupDescription {
    /// The members that prevent a reset. An HTTP worker is not among them, because it stays listed after it has stopped.
    pub fn blocking_members(&self) -> impl Iterator<Item = &MemberDescription> {
        self.members.iter().filter(|member| {
            self.group_type != GroupType::Share
                || !member.member_id.starts_with(super::HTTP_WORKER_PREFIX)
        })
    }

    /// Whether there are [`Self::blocking_members`].
    pub fn has_blocking_members(&self) -> bool {
        self.blocking_members().next().is_some()
    }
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
    /// The topics with committed offsets or a subscription. `None` if they exceed [`Self::TOPICS_MAX`].
    #[n(4)]
    pub topics: Option<Vec<TopicId>>,
}

impl GroupListing {
    /// Maximum number of topics that a listing names for one group.
    pub const TOPICS_MAX: usize = 16;
}

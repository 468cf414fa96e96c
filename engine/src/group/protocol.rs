//! Requests and responses of groups whose partitions the coordinator assigns: consumer groups
//! (KIP-848) and share groups (KIP-932).

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::ids::{Generation, PartitionId, TopicId};
use crate::metadata::GroupType;
use crate::tenant::Principal;

/// A ConsumerGroupHeartbeat or ShareGroupHeartbeat request. An optional field is `None` if it has
/// not changed since the member's previous heartbeat.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct MemberHeartbeat {
    /// [`GroupType::Consumer`] or [`GroupType::Share`].
    #[n(0)]
    pub group_type: GroupType,
    /// The member id, which the caller chooses (KIP-1082). Must not be empty.
    #[n(1)]
    pub member_id: String,
    /// The member epoch, [`Self::JOIN`], [`Self::LEAVE`] or [`Self::LEAVE_TEMPORARILY`].
    #[n(2)]
    pub member_epoch: i32,
    /// The group instance id of a static member. Consumer groups only.
    #[n(3)]
    pub instance_id: Option<String>,
    /// The client's rack. Used only in group descriptions.
    #[n(4)]
    pub rack_id: Option<String>,
    /// How long the member may take to revoke partitions. Required to join a consumer group.
    #[n(5)]
    pub rebalance_timeout_ms: Option<u32>,
    /// The names of the subscribed topics.
    #[n(6)]
    pub topics: Option<BTreeSet<String>>,
    /// Subscribes to the topics whose entire name matches this regular expression. An empty string
    /// removes the pattern. Consumer groups only.
    #[n(7)]
    pub pattern: Option<String>,
    /// The preferred assignor, `uniform` or `range`. Consumer groups only.
    #[n(8)]
    pub assignor: Option<String>,
    /// The partitions that the member is consuming. Consumer groups only.
    #[n(9)]
    pub owned: Option<BTreeSet<PartitionId>>,
    /// The client id. Used only in group descriptions.
    #[n(10)]
    pub client_id: String,
    /// The client host. Used only in group descriptions.
    #[n(11)]
    pub client_host: String,
    /// The pattern matches only topics that this principal may describe. Set by the service layer.
    #[n(12)]
    pub principal: Option<Principal>,
}

impl MemberHeartbeat {
    /// The epoch of a member that joins, or rejoins after it was fenced.
    pub const JOIN: i32 = 0;
    /// The epoch of a member that leaves.
    pub const LEAVE: i32 = -1;
    /// The epoch of a static member that shuts down and keeps its partitions until its session expires.
    pub const LEAVE_TEMPORARILY: i32 = -2;
}

/// The response to [`MemberHeartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MemberStatus {
    /// The epoch for the member's next requests, or the negative epoch with which it left.
    #[n(0)]
    pub member_epoch: i32,
    /// The delay until the next heartbeat.
    #[n(1)]
    pub heartbeat_interval_ms: u32,
    /// The partitions that the member may consume, or `None` if they have not changed.
    #[n(2)]
    pub assignment: Option<Vec<TopicAssignment>>,
}

/// A member's partitions of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TopicAssignment {
    /// The topic id.
    #[n(0)]
    pub topic: TopicId,
    /// The topic name.
    #[n(1)]
    pub name: String,
    /// The partition indexes, in ascending order.
    #[n(2)]
    pub partitions: Vec<u32>,
}

/// The part of a member's description that classic groups do not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MemberDetails {
    /// The member epoch.
    #[n(0)]
    pub epoch: Generation,
    /// The client's rack.
    #[n(1)]
    pub rack_id: Option<String>,
    /// The topics that the member subscribes to by name.
    #[n(2)]
    pub topics: Vec<String>,
    /// The subscribed regular expression.
    #[n(3)]
    pub pattern: Option<String>,
    /// The partitions that the member may consume.
    #[n(4)]
    pub assignment: Vec<TopicAssignment>,
    /// The partitions that the member will have after the rebalance.
    #[n(5)]
    pub target: Vec<TopicAssignment>,
    /// Whether the member uses the classic protocol (KIP-1099).
    #[n(6)]
    pub is_classic: bool,
}

//! Membership of consumer groups: FindCoordinator, JoinGroup, SyncGroup, Heartbeat, LeaveGroup.

use bytes::Bytes;

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

structures! {
    /// Requests the coordinator of a group (type 0) or a transactional id (type 1).
    FindCoordinatorRequest {
        key: WireString [0..=3] or reject, text;
        key_type: i8 [1..] or reject;
        coordinator_keys: Vec<WireString> [4..] or reject;
    }

    /// Up to version 3, the top-level fields hold one coordinator. Later versions use
    /// `coordinators` (KIP-699).
    FindCoordinatorResponse {
        throttle_time_ms: i32 [1..];
        error_code: ErrorCode [0..=3];
        error_message: Option<WireString> [1..=3] null [1..=3];
        node_id: i32 [0..=3];
        host: WireString [0..=3];
        port: i32 [0..=3];
        coordinators: Vec<Coordinator> [4..];
    }

    /// The coordinator of one key.
    Coordinator {
        key: WireString [4..];
        node_id: i32 [4..];
        host: WireString [4..];
        port: i32 [4..];
        error_code: ErrorCode [4..];
        error_message: Option<WireString> [4..] null [4..];
    }

    /// Joins or rejoins a group.
    JoinGroupRequest {
        group_id: WireString [0..];
        session_timeout_ms: i32 [0..];
        /// -1 in version 0, which uses the session timeout instead.
        rebalance_timeout_ms: i32 [1..] default [-1];
        member_id: WireString [0..];
        group_instance_id: Option<WireString> [5..] null [5..] or reject;
        protocol_type: WireString [0..];
        protocols: Vec<JoinGroupRequestProtocol> [0..];
        reason: Option<WireString> [8..] null [8..], text;
    }

    /// An assignment protocol that the member supports. The metadata is opaque to the group
    /// protocol.
    JoinGroupRequestProtocol {
        name: WireString [0..];
        metadata: Bytes [0..];
    }

    /// The new generation. Only the group leader receives the member list.
    JoinGroupResponse {
        throttle_time_ms: i32 [2..];
        error_code: ErrorCode [0..];
        generation_id: i32 [0..] default [-1];
        protocol_type: Option<WireString> [7..] null [7..];
        /// `None` is sent as an empty name below version 7.
        protocol_name: Option<WireString> [0..] null [7..];
        leader: WireString [0..];
        /// Whether the leader should skip computing an assignment (KIP-814).
        skip_assignment: bool [9..];
        member_id: WireString [0..];
        members: Vec<JoinGroupResponseMember> [0..];
    }

    /// A member and its metadata, sent to the group leader.
    JoinGroupResponseMember {
        member_id: WireString [0..];
        group_instance_id: Option<WireString> [5..] null [5..];
        metadata: Bytes [0..];
    }

    /// Requests the member's assignment. The leader's request contains the assignments of all
    /// members.
    SyncGroupRequest {
        group_id: WireString [0..];
        generation_id: i32 [0..];
        member_id: WireString [0..];
        group_instance_id: Option<WireString> [3..] null [3..] or reject;
        protocol_type: Option<WireString> [5..] null [5..];
        protocol_name: Option<WireString> [5..] null [5..];
        assignments: Vec<SyncGroupRequestAssignment> [0..];
    }

    /// The assignment of one member.
    SyncGroupRequestAssignment {
        member_id: WireString [0..];
        assignment: Bytes [0..];
    }

    /// The member's assignment.
    SyncGroupResponse {
        throttle_time_ms: i32 [1..];
        error_code: ErrorCode [0..];
        protocol_type: Option<WireString> [5..] null [5..];
        protocol_name: Option<WireString> [5..] null [5..];
        assignment: Bytes [0..];
    }

    /// Keeps a member's session alive.
    HeartbeatRequest {
        group_id: WireString [0..];
        generation_id: i32 [0..];
        member_id: WireString [0..];
        group_instance_id: Option<WireString> [3..] null [3..] or reject;
    }

    /// Reports whether the membership is still valid.
    HeartbeatResponse {
        throttle_time_ms: i32 [1..];
        error_code: ErrorCode [0..];
    }

    /// Leaves a group: one member up to version 2, several from 3 on (KIP-345).
    LeaveGroupRequest {
        group_id: WireString [0..];
        member_id: WireString [0..=2] or reject;
        members: Vec<MemberIdentity> [3..] or reject;
    }

    /// A member to remove from the group.
    MemberIdentity {
        member_id: WireString [3..];
        group_instance_id: Option<WireString> [3..] null [3..];
        reason: Option<WireString> [5..] null [5..];
    }

    /// The overall result and, since version 3, the result for each member.
    LeaveGroupResponse {
        throttle_time_ms: i32 [1..];
        error_code: ErrorCode [0..];
        members: Vec<MemberResponse> [3..];
    }

    /// The outcome for one member.
    MemberResponse {
        member_id: WireString [3..];
        group_instance_id: Option<WireString> [3..] null [3..];
        error_code: ErrorCode [3..];
    }
}

//! Leader election and reassignment: ElectLeaders, AlterPartitionReassignments,
//! ListPartitionReassignments.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

structures! {
    /// Triggers leader elections (KIP-183, KIP-460).
    ElectLeadersRequest {
        /// 0 for a preferred election, or 1 for an unclean election, which can lose records.
        election_type: i8 [1..];
        /// `None` for all partitions.
        topic_partitions: Option<Vec<ElectLeadersTopic>> [0..] null [0..];
        timeout_ms: i32 [0..] default [60_000];
    }

    /// Partitions of one topic.
    ElectLeadersTopic {
        topic: WireString [0..];
        partitions: Vec<i32> [0..];
    }

    /// The outcome for each partition.
    ElectLeadersResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [1..];
        replica_election_results: Vec<ReplicaElectionResult> [0..];
    }

    /// The outcome for one topic.
    ReplicaElectionResult {
        topic: WireString [0..];
        partition_result: Vec<PartitionElectionResult> [0..];
    }

    /// The outcome for one partition.
    PartitionElectionResult {
        partition_id: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }

    /// Reassigns partitions to other brokers (KIP-455).
    AlterPartitionReassignmentsRequest {
        timeout_ms: i32 [0..] default [60_000];
        /// Whether the number of replicas may change (KIP-860).
        allow_replication_factor_change: bool [1..] default [true];
        topics: Vec<ReassignableTopic> [0..];
    }

    /// Partitions of one topic.
    ReassignableTopic {
        name: WireString [0..];
        partitions: Vec<ReassignablePartition> [0..];
    }

    /// The target replicas of one partition.
    ReassignablePartition {
        partition_index: i32 [0..];
        /// `None` cancels the ongoing reassignment.
        replicas: Option<Vec<i32>> [0..] null [0..];
    }

    /// The outcome for each partition.
    AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32 [0..];
        allow_replication_factor_change: bool [1..] default [true];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        responses: Vec<ReassignableTopicResponse> [0..];
    }

    /// The outcome for one topic.
    ReassignableTopicResponse {
        name: WireString [0..];
        partitions: Vec<ReassignablePartitionResponse> [0..];
    }

    /// The outcome for one partition.
    ReassignablePartitionResponse {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }

    /// Lists ongoing reassignments (KIP-455).
    ListPartitionReassignmentsRequest {
        timeout_ms: i32 [0..] default [60_000];
        /// `None` for all partitions.
        topics: Option<Vec<ListPartitionReassignmentsTopic>> [0..] null [0..];
    }

    /// Partitions of one topic.
    ListPartitionReassignmentsTopic {
        name: WireString [0..];
        partition_indexes: Vec<i32> [0..];
    }

    /// The ongoing reassignments.
    ListPartitionReassignmentsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        topics: Vec<OngoingTopicReassignment> [0..];
    }

    /// The ongoing reassignments of one topic.
    OngoingTopicReassignment {
        name: WireString [0..];
        partitions: Vec<OngoingPartitionReassignment> [0..];
    }

    /// The current replicas of a partition, and those being added and removed.
    OngoingPartitionReassignment {
        partition_index: i32 [0..];
        replicas: Vec<i32> [0..];
        adding_replicas: Vec<i32> [0..];
        removing_replicas: Vec<i32> [0..];
    }
}

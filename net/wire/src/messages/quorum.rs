//! The metadata quorum: DescribeQuorum (KIP-595, KIP-836, KIP-853).

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::{Uuid, WireString};

structures! {
    /// Requests the replication state of the metadata log.
    DescribeQuorumRequest {
        topics: Vec<DescribeQuorumRequestTopic> [0..];
    }

    /// The metadata topic, `__cluster_metadata`.
    DescribeQuorumRequestTopic {
        topic_name: WireString [0..];
        partitions: Vec<DescribeQuorumRequestPartition> [0..];
    }

    /// The metadata partition, 0.
    DescribeQuorumRequestPartition {
        partition_index: i32 [0..];
    }

    /// The replication state of the metadata log.
    DescribeQuorumResponse {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [2..] null [2..];
        topics: Vec<QuorumTopic> [0..];
        nodes: Vec<QuorumNode> [2..];
    }

    /// The partitions of one requested topic.
    QuorumTopic {
        topic_name: WireString [0..];
        partitions: Vec<QuorumPartition> [0..];
    }

    /// The leader and the replicas of one partition.
    QuorumPartition {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [2..] null [2..];
        leader_id: i32 [0..];
        leader_epoch: i32 [0..];
        high_watermark: i64 [0..];
        current_voters: Vec<QuorumReplica> [0..];
        observers: Vec<QuorumReplica> [0..];
    }

    /// The progress of one replica. An unknown offset or timestamp is -1.
    QuorumReplica {
        replica_id: i32 [0..];
        replica_directory_id: Uuid [2..];
        log_end_offset: i64 [0..];
        last_fetch_timestamp: i64 [1..] default [-1];
        last_caught_up_timestamp: i64 [1..] default [-1];
    }

    /// The endpoints of one voter.
    QuorumNode {
        node_id: i32 [2..];
        listeners: Vec<QuorumListener> [2..];
    }

    /// One endpoint.
    QuorumListener {
        name: WireString [2..];
        host: WireString [2..];
        /// The bits of an unsigned 16-bit port number.
        port: i16 [2..];
    }
}

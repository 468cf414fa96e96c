//! Partitions and log directories: DescribeTopicPartitions, DescribeLogDirs, DescribeProducers,
//! AlterReplicaLogDirs.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::messages::AUTHORIZED_OPERATIONS_UNKNOWN;
use crate::primitives::{Uuid, WireString};

structures! {
    /// Requests one page of topics and partitions (KIP-966).
    DescribeTopicPartitionsRequest {
        /// An empty list requests all topics.
        topics: Vec<DescribeTopicPartitionsRequestTopic> [0..];
        response_partition_limit: i32 [0..] default [2_000];
        cursor: Option<TopicPartitionsCursor> [0..] null [0..];
    }

    /// A topic by name.
    DescribeTopicPartitionsRequestTopic {
        name: WireString [0..];
    }

    /// The first partition of a page.
    TopicPartitionsCursor {
        topic_name: WireString [0..];
        partition_index: i32 [0..];
    }

    /// Topics and their partitions, ordered by topic name.
    DescribeTopicPartitionsResponse {
        throttle_time_ms: i32 [0..];
        topics: Vec<DescribeTopicPartitionsResponseTopic> [0..];
        /// `None` on the last page.
        next_cursor: Option<TopicPartitionsCursor> [0..] null [0..];
    }

    /// A topic and some of its partitions.
    DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode [0..];
        name: Option<WireString> [0..] null [0..];
        topic_id: Uuid [0..];
        is_internal: bool [0..];
        partitions: Vec<DescribeTopicPartitionsResponsePartition> [0..];
        topic_authorized_operations: i32 [0..] default [AUTHORIZED_OPERATIONS_UNKNOWN];
    }

    /// A partition, its leader and its replicas.
    DescribeTopicPartitionsResponsePartition {
        error_code: ErrorCode [0..];
        partition_index: i32 [0..];
        leader_id: i32 [0..];
        leader_epoch: i32 [0..] default [-1];
        replica_nodes: Vec<i32> [0..];
        isr_nodes: Vec<i32> [0..];
        /// This field and `last_known_elr` are never encoded as null, because the Java admin client
        /// would throw an exception.
        eligible_leader_replicas: Vec<i32> [0..] null [0..];
        last_known_elr: Vec<i32> [0..] null [0..];
        offline_replicas: Vec<i32> [0..];
    }

    /// Requests a broker's log directories and their replicas.
    DescribeLogDirsRequest {
        /// `None` requests all topics.
        topics: Option<Vec<DescribableLogDirTopic>> [0..] null [0..];
    }

    /// Partitions of one topic.
    DescribableLogDirTopic {
        topic: WireString [0..];
        partitions: Vec<i32> [0..];
    }

    /// The broker's log directories.
    DescribeLogDirsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [3..];
        results: Vec<DescribeLogDirsResult> [0..];
    }

    /// A log directory with its replicas, capacity and free space.
    DescribeLogDirsResult {
        error_code: ErrorCode [0..];
        log_dir: WireString [0..];
        topics: Vec<DescribeLogDirsTopic> [0..];
        total_bytes: i64 [4..] default [-1];
        usable_bytes: i64 [4..] default [-1];
        is_cordoned: bool [5..];
    }

    /// The logs of one topic.
    DescribeLogDirsTopic {
        name: WireString [0..];
        partitions: Vec<DescribeLogDirsPartition> [0..];
    }

    /// The log of one partition.
    DescribeLogDirsPartition {
        partition_index: i32 [0..];
        /// Size of the log in bytes.
        partition_size: i64 [0..];
        /// Number of committed records missing from the log.
        offset_lag: i64 [0..];
        /// Whether this log will replace the current log in another directory.
        is_future_key: bool [0..];
    }

    /// Requests the active producers of partitions (KIP-664).
    DescribeProducersRequest {
        topics: Vec<DescribeProducersRequestTopic> [0..];
    }

    /// Partitions of one topic.
    DescribeProducersRequestTopic {
        name: WireString [0..];
        partition_indexes: Vec<i32> [0..];
    }

    /// The producers of each partition.
    DescribeProducersResponse {
        throttle_time_ms: i32 [0..];
        topics: Vec<DescribeProducersResponseTopic> [0..];
    }

    /// The partitions of one topic.
    DescribeProducersResponseTopic {
        name: WireString [0..];
        partitions: Vec<DescribeProducersResponsePartition> [0..];
    }

    /// The producers of one partition.
    DescribeProducersResponsePartition {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        active_producers: Vec<ProducerDescription> [0..];
    }

    /// The state of a producer in one partition.
    ProducerDescription {
        producer_id: i64 [0..];
        producer_epoch: i32 [0..];
        last_sequence: i32 [0..] default [-1];
        last_timestamp: i64 [0..] default [-1];
        coordinator_epoch: i32 [0..];
        current_txn_start_offset: i64 [0..] default [-1];
    }

    /// Moves replicas between the log directories of one broker (KIP-113).
    AlterReplicaLogDirsRequest {
        dirs: Vec<AlterReplicaLogDir> [0..];
    }

    /// A target directory and the replicas to move into it.
    AlterReplicaLogDir {
        path: WireString [0..], text;
        topics: Vec<DescribableLogDirTopic> [0..];
    }

    /// The result for each replica.
    AlterReplicaLogDirsResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<AlterReplicaLogDirTopicResult> [0..];
    }

    /// The results for one topic.
    AlterReplicaLogDirTopicResult {
        topic_name: WireString [0..];
        partitions: Vec<AlterReplicaLogDirPartitionResult> [0..];
    }

    /// The result for one replica.
    AlterReplicaLogDirPartitionResult {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
    }
}

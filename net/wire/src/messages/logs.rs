//! What partitions and their logs hold: DescribeTopicPartitions, DescribeLogDirs, DescribeProducers.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::messages::AUTHORIZED_OPERATIONS_UNKNOWN;
use crate::primitives::{Uuid, WireString};

structures! {
    /// Asks for topics and their partitions, part by part (KIP-966).
    DescribeTopicPartitionsRequest {
        /// An empty list asks for all.
        topics: Vec<DescribeTopicPartitionsRequestTopic> [0..];
        response_partition_limit: i32 [0..] default [2_000];
        cursor: Option<TopicPartitionsCursor> [0..] null [0..];
    }

    /// A topic by name.
    DescribeTopicPartitionsRequestTopic {
        name: WireString [0..];
    }

    /// Where to go on.
    TopicPartitionsCursor {
        topic_name: WireString [0..];
        partition_index: i32 [0..];
    }

    /// Topics and their partitions, in order of their names.
    DescribeTopicPartitionsResponse {
        throttle_time_ms: i32 [0..];
        topics: Vec<DescribeTopicPartitionsResponseTopic> [0..];
        /// `None` once there is no more.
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
        /// Never sent as null, on which the Java admin client throws; so too the next one.
        eligible_leader_replicas: Vec<i32> [0..] null [0..];
        last_known_elr: Vec<i32> [0..] null [0..];
        offline_replicas: Vec<i32> [0..];
    }

    /// Asks what the broker keeps, and where.
    DescribeLogDirsRequest {
        /// `None` asks for all.
        topics: Option<Vec<DescribableLogDirTopic>> [0..] null [0..];
    }

    /// Partitions of one topic.
    DescribableLogDirTopic {
        topic: WireString [0..];
        partitions: Vec<i32> [0..];
    }

    /// The folders that logs lie in.
    DescribeLogDirsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [3..];
        results: Vec<DescribeLogDirsResult> [0..];
    }

    /// A folder, its logs and its room.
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

    /// A log.
    DescribeLogDirsPartition {
        partition_index: i32 [0..];
        /// In bytes.
        partition_size: i64 [0..];
        /// Committed records that the log lacks.
        offset_lag: i64 [0..];
        /// Whether it is to take the place of a log in another folder.
        is_future_key: bool [0..];
    }

    /// Asks who publishes to partitions (KIP-664).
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

    /// A producer, as a partition knows it.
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
        path: WireString [0..];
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

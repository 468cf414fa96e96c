//! Administration of topics: CreateTopics, DeleteTopics, CreatePartitions, DeleteRecords.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::{Uuid, WireString};

impl DeleteTopicsRequest {
    /// Versions above 5 have no list of names (KIP-516).
    pub(crate) fn version_limit(&self) -> Option<i16> {
        (!self.topic_names.is_empty()).then_some(5)
    }
}

structures! {
    /// Topics to create.
    CreateTopicsRequest {
        topics: Vec<CreatableTopic> [0..];
        timeout_ms: i32 [0..] default [60_000];
        validate_only: bool [1..] or reject;
    }

    /// A topic to create.
    CreatableTopic {
        name: WireString [0..];
        /// -1 to use the broker's default or derive the value from `assignments`.
        num_partitions: i32 [0..];
        /// -1 to use the broker's default or derive the value from `assignments`.
        replication_factor: i16 [0..];
        assignments: Vec<CreatableReplicaAssignment> [0..];
        configs: Vec<CreatableTopicConfig> [0..];
    }

    /// Brokers for the replicas of one partition.
    CreatableReplicaAssignment {
        partition_index: i32 [0..];
        broker_ids: Vec<i32> [0..];
    }

    /// A setting of the new topic.
    CreatableTopicConfig {
        name: WireString [0..];
        value: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each topic.
    CreateTopicsResponse {
        throttle_time_ms: i32 [2..];
        topics: Vec<CreatableTopicResult> [0..];
    }

    /// The outcome for one topic.
    CreatableTopicResult {
        name: WireString [0..];
        topic_id: Uuid [7..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [1..] null [1..];
        topic_config_error_code: ErrorCode [5..] tag [0];
        num_partitions: i32 [5..] default [-1];
        replication_factor: i16 [5..] default [-1];
        /// Never encoded as null, because the Java admin client would throw an exception. Null is
        /// decoded as empty.
        configs: Vec<CreatableTopicConfigs> [5..] null [5..];
    }

    /// A setting of the created topic (KIP-525).
    CreatableTopicConfigs {
        name: WireString [5..];
        value: Option<WireString> [5..] null [5..];
        read_only: bool [5..];
        config_source: i8 [5..] default [-1];
        is_sensitive: bool [5..];
    }

    /// Topics to delete.
    DeleteTopicsRequest {
        topics: Vec<DeleteTopicState> [6..] or reject;
        topic_names: Vec<WireString> [0..=5] or reject;
        timeout_ms: i32 [0..];
    }

    /// A topic identified by name, or by id if the name is null.
    DeleteTopicState {
        name: Option<WireString> [6..] null [6..];
        topic_id: Uuid [6..];
    }

    /// The outcome for each topic.
    DeleteTopicsResponse {
        throttle_time_ms: i32 [1..];
        responses: Vec<DeletableTopicResult> [0..];
    }

    /// The outcome for one topic.
    DeletableTopicResult {
        name: Option<WireString> [0..] null [6..];
        topic_id: Uuid [6..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [5..] null [5..];
    }

    /// Adds partitions to topics.
    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic> [0..];
        timeout_ms: i32 [0..];
        validate_only: bool [0..];
    }

    /// The new partition count of one topic.
    CreatePartitionsTopic {
        name: WireString [0..];
        count: i32 [0..];
        assignments: Option<Vec<CreatePartitionsAssignment>> [0..] null [0..];
    }

    /// Brokers for the replicas of one new partition.
    CreatePartitionsAssignment {
        broker_ids: Vec<i32> [0..];
    }

    /// The outcome for each topic.
    CreatePartitionsResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<CreatePartitionsTopicResult> [0..];
    }

    /// The outcome for one topic.
    CreatePartitionsTopicResult {
        name: WireString [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }

    /// Records to delete from the start of partitions.
    DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic> [0..];
        timeout_ms: i32 [0..];
    }

    /// The partitions of one topic.
    DeleteRecordsTopic {
        name: WireString [0..];
        partitions: Vec<DeleteRecordsPartition> [0..];
    }

    /// The new log start offset of one partition, or -1 for the high watermark.
    DeleteRecordsPartition {
        partition_index: i32 [0..];
        offset: i64 [0..];
    }

    /// The outcome for each partition.
    DeleteRecordsResponse {
        throttle_time_ms: i32 [0..];
        topics: Vec<DeleteRecordsTopicResult> [0..];
    }

    /// The partitions of one topic.
    DeleteRecordsTopicResult {
        name: WireString [0..];
        partitions: Vec<DeleteRecordsPartitionResult> [0..];
    }

    /// The outcome for one partition.
    DeleteRecordsPartitionResult {
        partition_index: i32 [0..];
        low_watermark: i64 [0..];
        error_code: ErrorCode [0..];
    }
}

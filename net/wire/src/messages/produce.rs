//! The Produce request and response.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::{Records, Uuid, WireString};

structures! {
    /// Record batches to append. Versions 0 to 2 use legacy message formats and are not supported.
    ProduceRequest {
        transactional_id: Option<WireString> [3..] null [3..] or reject;
        /// 1 and -1 request a response, and 0 does not. Other values fail with
        /// INVALID_REQUIRED_ACKS.
        acks: i16 [0..];
        timeout_ms: i32 [0..];
        topic_data: Vec<TopicProduceData> [0..];
    }

    /// The partitions of one topic.
    TopicProduceData {
        name: WireString [0..=12] or reject;
        topic_id: Uuid [13..] or reject;
        partition_data: Vec<PartitionProduceData> [0..];
    }

    /// The batches for one partition.
    PartitionProduceData {
        index: i32 [0..];
        records: Records [0..] null [0..];
    }

    /// The outcome for each partition.
    ProduceResponse {
        responses: Vec<TopicProduceResponse> [0..];
        throttle_time_ms: i32 [1..];
        /// Addresses of the leaders named in `current_leader` (KIP-951).
        node_endpoints: Vec<NodeEndpoint> [10..] tag [0];
    }

    /// The partitions of one topic.
    TopicProduceResponse {
        name: WireString [0..=12];
        topic_id: Uuid [13..];
        partition_responses: Vec<PartitionProduceResponse> [0..];
    }

    /// The outcome for one partition.
    PartitionProduceResponse {
        index: i32 [0..];
        error_code: ErrorCode [0..];
        base_offset: i64 [0..];
        /// -1 unless the topic uses `LogAppendTime`.
        log_append_time_ms: i64 [2..] default [-1];
        log_start_offset: i64 [5..] default [-1];
        record_errors: Vec<BatchIndexAndErrorMessage> [8..];
        error_message: Option<WireString> [8..] null [8..];
        current_leader: LeaderIdAndEpoch [10..] tag [0];
        /// A corelog extension: the records that the topic's deduplication window has left out, by ascending index.
        repeated_records: Vec<RepeatedRecord> [9..] tag [10000];
    }

    /// A record whose key and message id were already stored, and the position of that message.
    RepeatedRecord {
        batch_index: i32 [9..];
        partition: i32 [9..];
        offset: i64 [9..];
    }

    /// A record that caused its batch to be rejected (KIP-467).
    BatchIndexAndErrorMessage {
        batch_index: i32 [8..];
        batch_index_error_message: Option<WireString> [8..] null [8..];
    }

    /// The current leader according to the responding broker (KIP-951; KIP-595 for Fetch).
    LeaderIdAndEpoch {
        leader_id: i32 [0..] default [-1];
        leader_epoch: i32 [0..] default [-1];
    }

    /// The address of a partition leader referenced in the response (KIP-951).
    NodeEndpoint {
        node_id: i32 [0..];
        host: WireString [0..];
        port: i32 [0..];
        rack: Option<WireString> [0..] null [0..];
    }
}

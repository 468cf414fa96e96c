//! Delivery to share groups (KIP-932): ShareFetch and ShareAcknowledge.
//!
//! Tags from 10000 are corelog extensions, which let the native client work without a share session.
//! Such a request lists all its partitions, and its member id and epoch are ignored.

use bytes::Bytes;

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::messages::{LeaderIdAndEpoch, NodeEndpoint, TopicIdPartitions};
use crate::primitives::{Records, Uuid, WireString};

/// The `share_session_epoch` that opens a session.
pub const SHARE_SESSION_OPEN: i32 = 0;

/// The `share_session_epoch` that closes a session.
pub const SHARE_SESSION_CLOSE: i32 = -1;

/// The `start_timestamp` of a request that leaves the start position to the group's settings.
pub const START_TIMESTAMP_UNSET: i64 = i64::MIN;

impl AcknowledgementBatch {
    /// The client found no record at the offset.
    pub const GAP: i8 = 0;
    /// The record was processed.
    pub const ACCEPT: i8 = 1;
    /// Processing failed, and a retry may succeed.
    pub const RELEASE: i8 = 2;
    /// Processing failed permanently.
    pub const REJECT: i8 = 3;
    /// The record is still being processed (KIP-1222). Requires `is_renew_ack`.
    pub const RENEW: i8 = 4;
}

impl ShareFetchPartitionData {
    /// The records are independent.
    pub const UNORDERED: i8 = 0;
    /// The records of each key are ordered, and those without a key are independent.
    pub const KEY_ORDER: i8 = 1;
    /// All records are ordered.
    pub const PARTITION_ORDER: i8 = 2;
}

structures! {
    /// Acknowledges records and acquires new ones.
    ShareFetchRequest {
        group_id: WireString [0..] null [0..];
        member_id: WireString [0..] null [0..];
        /// Counts the ShareFetch and ShareAcknowledge requests of the session, and wraps around to 1.
        share_session_epoch: i32 [0..];
        max_wait_ms: i32 [0..];
        min_bytes: i32 [0..];
        max_bytes: i32 [0..] default [i32::MAX];
        max_records: i32 [1..];
        batch_size: i32 [1..];
        /// 0 lets the broker exceed `max_records` to complete a batch, and 1 does not (KIP-1206).
        share_acquire_mode: i8 [2..] or reject;
        /// The request renews records and acquires none, so its limits and its wait must be zero.
        is_renew_ack: bool [2..] or reject;
        /// Partitions to add to the session, and acknowledgments.
        topics: Vec<ShareRequestTopic> [0..];
        forgotten_topics_data: Vec<TopicIdPartitions> [0..];
        /// The duration of new leases, or 0 for the group's setting.
        lease_ms: i32 [0..] tag [10000];
        /// Leases records without a session and returns receipts. Allows no acknowledgments.
        use_receipts: bool [0..] tag [10001];
        /// Waits for available records without a session, and leases none.
        probe: bool [0..] tag [10002];
        /// Where the group starts in topics that it has not read. As in ListOffsets, -2 is the earliest
        /// offset, -1 the latest, and other values are Unix times in milliseconds.
        start_timestamp: i64 [0..] tag [10003] default [START_TIMESTAMP_UNSET];
        /// The most consecutive records of one ordered key, with `use_receipts`. 0 means 1.
        max_run_length: i32 [0..] tag [10004];
    }

    /// The partitions of one topic.
    ShareRequestTopic {
        topic_id: Uuid [0..];
        partitions: Vec<ShareRequestPartition> [0..];
    }

    /// A partition and its acknowledgments, which ascend without overlap.
    ShareRequestPartition {
        partition_index: i32 [0..];
        acknowledgement_batches: Vec<AcknowledgementBatch> [0..];
    }

    /// The outcomes of an inclusive range of offsets.
    AcknowledgementBatch {
        first_offset: i64 [0..];
        last_offset: i64 [0..];
        /// One type for the whole range, or one for each offset.
        acknowledge_types: Vec<i8> [0..];
        /// The error text of released and rejected records.
        error: WireString [0..] tag [10000], text;
        /// The delay of released records, or -1 for the group's backoff.
        delay_ms: i64 [0..] tag [10001] default [-1];
        /// The duration of renewed leases, or 0 for the group's setting.
        lease_ms: i32 [0..] tag [10002];
        /// Released records were not processed, so the attempt does not count.
        is_return: bool [0..] tag [10003];
        /// The receipt of the records, with `use_receipts`.
        receipt: Bytes [0..] tag [10004];
    }

    /// The acquired records and the results of the acknowledgments.
    ShareFetchResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        acquisition_lock_timeout_ms: i32 [1..];
        responses: Vec<ShareFetchTopicResponse> [0..];
        node_endpoints: Vec<NodeEndpoint> [0..];
    }

    /// The partitions of one topic.
    ShareFetchTopicResponse {
        topic_id: Uuid [0..];
        partitions: Vec<ShareFetchPartitionData> [0..];
    }

    /// The result for one partition.
    ShareFetchPartitionData {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        acknowledge_error_code: ErrorCode [0..];
        acknowledge_error_message: Option<WireString> [0..] null [0..];
        current_leader: LeaderIdAndEpoch [0..];
        /// Whole batches, which may contain records that were not acquired.
        records: Records [0..];
        acquired_records: Vec<AcquiredRecords> [0..];
        /// Settles any of the acquired records, with `use_receipts`.
        receipt: Bytes [0..] tag [10000];
        /// An estimate of the records that are still available, with `use_receipts` or `probe`.
        available: i32 [0..] tag [10001];
        /// The record's previous lease expired, so it may have crashed its worker. With `use_receipts`.
        is_isolated: bool [0..] tag [10002];
        /// Which of the acquired records must be processed in order, with `use_receipts`.
        order: i8 [0..] tag [10003];
    }

    /// An inclusive range of offsets that is leased to the member.
    AcquiredRecords {
        first_offset: i64 [0..];
        last_offset: i64 [0..];
        /// The delivery attempt, from 1.
        delivery_count: i16 [0..];
        /// The Unix time of the first delivery, with `use_receipts`.
        first_seen_ms: i64 [0..] tag [10000];
    }

    /// Acknowledges records.
    ShareAcknowledgeRequest {
        group_id: WireString [0..] null [0..];
        member_id: WireString [0..] null [0..];
        share_session_epoch: i32 [0..];
        is_renew_ack: bool [2..] or reject;
        topics: Vec<ShareRequestTopic> [0..];
        /// Each batch has a receipt and one type, and no session is needed. Batches may be in any order.
        use_receipts: bool [0..] tag [10000];
    }

    /// The results of the acknowledgments.
    ShareAcknowledgeResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        acquisition_lock_timeout_ms: i32 [2..];
        responses: Vec<ShareAcknowledgeTopicResponse> [0..];
        node_endpoints: Vec<NodeEndpoint> [0..];
    }

    /// The partitions of one topic.
    ShareAcknowledgeTopicResponse {
        topic_id: Uuid [0..];
        partitions: Vec<ShareAcknowledgePartitionData> [0..];
    }

    /// The result for one partition.
    ShareAcknowledgePartitionData {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        current_leader: LeaderIdAndEpoch [0..];
        /// The result of each batch, with `use_receipts`. Empty if `error_code` applies to all of them.
        batch_error_codes: Vec<ErrorCode> [0..] tag [10000];
    }
}

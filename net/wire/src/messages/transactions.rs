//! Transactions (KIP-98, KIP-447, KIP-890) and their administration (KIP-664).

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

/// The feature whose finalized level 2 lets clients use the protocol of KIP-890.
pub const TRANSACTION_VERSION_FEATURE: &str = "transaction.version";

structures! {
    /// Adds partitions to a transaction. Kafka uses versions 4 and later only between brokers.
    AddPartitionsToTxnRequest {
        transactional_id: WireString [0..];
        producer_id: i64 [0..];
        producer_epoch: i16 [0..];
        topics: Vec<AddPartitionsToTxnTopic> [0..];
    }

    /// The partitions of one topic.
    AddPartitionsToTxnTopic {
        name: WireString [0..];
        partitions: Vec<i32> [0..];
    }

    /// The outcome for each partition. Either all partitions are added or none.
    AddPartitionsToTxnResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<TxnTopicResult> [0..];
    }

    /// The outcomes for one topic, in AddPartitionsToTxn, TxnOffsetCommit and WriteTxnMarkers.
    TxnTopicResult {
        name: WireString [0..];
        partitions: Vec<TxnPartitionResult> [0..];
    }

    /// The outcome for one partition.
    TxnPartitionResult {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
    }

    /// Adds the offsets of a group to a transaction.
    AddOffsetsToTxnRequest {
        transactional_id: WireString [0..];
        producer_id: i64 [0..];
        producer_epoch: i16 [0..];
        group_id: WireString [0..];
    }

    /// The outcome.
    AddOffsetsToTxnResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
    }

    /// Commits or aborts a transaction. Version 5 also bumps the producer's epoch.
    EndTxnRequest {
        transactional_id: WireString [0..];
        producer_id: i64 [0..];
        producer_epoch: i16 [0..];
        committed: bool [0..];
    }

    /// The outcome, and the producer's identity for its next transaction.
    EndTxnResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        producer_id: i64 [5..] default [-1];
        producer_epoch: i16 [5..] default [-1];
    }

    /// Writes transaction markers. Administrators use it to abort a hanging transaction.
    WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker> [0..];
    }

    /// A marker and the partitions that receive it.
    WritableTxnMarker {
        producer_id: i64 [0..];
        producer_epoch: i16 [0..];
        /// True for a commit.
        transaction_result: bool [0..];
        topics: Vec<WritableTxnMarkerTopic> [0..];
        coordinator_epoch: i32 [0..];
        transaction_version: i8 [2..];
    }

    /// The partitions of one topic.
    WritableTxnMarkerTopic {
        name: WireString [0..];
        partition_indexes: Vec<i32> [0..];
    }

    /// The outcome for each marker.
    WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult> [0..];
    }

    /// The outcome of one marker in each of its partitions.
    WritableTxnMarkerResult {
        producer_id: i64 [0..];
        topics: Vec<TxnTopicResult> [0..];
    }

    /// Commits offsets as part of a transaction. Version 5 also adds the group to the transaction.
    TxnOffsetCommitRequest {
        transactional_id: WireString [0..];
        group_id: WireString [0..];
        producer_id: i64 [0..];
        producer_epoch: i16 [0..];
        /// The generation of a classic group, or the member epoch (KIP-848).
        generation_id: i32 [3..] default [-1] or reject;
        member_id: WireString [3..] or reject;
        group_instance_id: Option<WireString> [3..] null [3..] or reject;
        topics: Vec<TxnOffsetCommitRequestTopic> [0..];
    }

    /// The partitions of one topic.
    TxnOffsetCommitRequestTopic {
        name: WireString [0..];
        partitions: Vec<TxnOffsetCommitRequestPartition> [0..];
    }

    /// The offset to commit for one partition.
    TxnOffsetCommitRequestPartition {
        partition_index: i32 [0..];
        committed_offset: i64 [0..];
        committed_leader_epoch: i32 [2..] default [-1];
        committed_metadata: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each partition.
    TxnOffsetCommitResponse {
        throttle_time_ms: i32 [0..];
        topics: Vec<TxnTopicResult> [0..];
    }

    /// Describes transactional ids.
    DescribeTransactionsRequest {
        transactional_ids: Vec<WireString> [0..];
    }

    /// The state of each transactional id.
    DescribeTransactionsResponse {
        throttle_time_ms: i32 [0..];
        transaction_states: Vec<DescribedTransaction> [0..];
    }

    /// A transactional id and its latest transaction.
    DescribedTransaction {
        error_code: ErrorCode [0..];
        transactional_id: WireString [0..];
        transaction_state: WireString [0..];
        transaction_timeout_ms: i32 [0..];
        /// -1 if the producer has not started a transaction.
        transaction_start_time_ms: i64 [0..];
        producer_id: i64 [0..];
        producer_epoch: i16 [0..];
        /// The partitions that have no marker yet.
        topics: Vec<DescribedTransactionTopic> [0..];
    }

    /// The partitions of one topic.
    DescribedTransactionTopic {
        topic: WireString [0..];
        partitions: Vec<i32> [0..];
    }

    /// Lists the transactional ids that a broker coordinates. An empty filter matches all.
    ListTransactionsRequest {
        state_filters: Vec<WireString> [0..];
        producer_id_filters: Vec<i64> [0..];
        /// Selects transactions that started more than this many milliseconds ago (KIP-994).
        duration_filter: i64 [1..] default [-1] or reject;
        /// A regular expression for the whole id (KIP-1152).
        transactional_id_pattern: Option<WireString> [2..] null [2..] or reject, text;
        /// A corelog extension: lists the ids of all brokers, and reports an error if a coordinator is unavailable.
        is_cluster_wide: bool [0..] tag [10000] or reject;
    }

    /// The transactional ids that match all filters.
    ListTransactionsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        unknown_state_filters: Vec<WireString> [0..];
        transaction_states: Vec<ListedTransaction> [0..];
    }

    /// A transactional id.
    ListedTransaction {
        transactional_id: WireString [0..];
        producer_id: i64 [0..];
        transaction_state: WireString [0..];
    }
}

//! Committed offsets of consumer groups: OffsetCommit, OffsetFetch, OffsetDelete.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::{Uuid, WireString};

impl OffsetCommitRequest {
    /// Versions above 9 need the id of every topic (KIP-848).
    pub(crate) fn version_limit(&self) -> Option<i16> {
        let mut topics = self.topics.iter();
        topics
            .any(|topic| topic.topic_id == Uuid::ZERO)
            .then_some(9)
    }
}

structures! {
    /// Commits offsets for a group.
    OffsetCommitRequest {
        group_id: WireString [0..];
        generation_id_or_member_epoch: i32 [1..] default [-1];
        member_id: WireString [1..];
        group_instance_id: Option<WireString> [7..] null [7..] or reject;
        retention_time_ms: i64 [2..=4] default [-1];
        topics: Vec<OffsetCommitRequestTopic> [0..];
    }

    /// The partitions of one topic.
    OffsetCommitRequestTopic {
        name: WireString [0..=9];
        topic_id: Uuid [10..];
        partitions: Vec<OffsetCommitRequestPartition> [0..];
        /// A corelog extension: if not empty, the request fails unless this is the `corelog.mirror.source` of the topic.
        mirror_source: WireString [8..=9] tag [10000] or reject;
    }

    /// The offset to commit for one partition.
    OffsetCommitRequestPartition {
        partition_index: i32 [0..];
        committed_offset: i64 [0..];
        committed_leader_epoch: i32 [6..] default [-1];
        committed_metadata: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each partition.
    OffsetCommitResponse {
        throttle_time_ms: i32 [3..];
        topics: Vec<OffsetCommitResponseTopic> [0..];
    }

    /// The partitions of one topic.
    OffsetCommitResponseTopic {
        name: WireString [0..=9];
        topic_id: Uuid [10..];
        partitions: Vec<OffsetCommitResponsePartition> [0..];
    }

    /// The outcome for one partition.
    OffsetCommitResponsePartition {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
    }

    /// Requests committed offsets, for one group up to version 7 and for multiple groups since
    /// version 8 (KIP-709).
    OffsetFetchRequest {
        group_id: WireString [0..=7] or reject;
        /// `None` requests all topics (since version 2).
        topics: Option<Vec<OffsetFetchRequestTopic>> [0..=7] null [2..=7];
        groups: Vec<OffsetFetchRequestGroup> [8..] or reject;
        require_stable: bool [7..] or reject;
    }

    /// The partitions of one topic, up to version 7.
    OffsetFetchRequestTopic {
        name: WireString [0..=7];
        partition_indexes: Vec<i32> [0..=7];
    }

    /// One group, from version 8 on.
    OffsetFetchRequestGroup {
        group_id: WireString [8..];
        member_id: Option<WireString> [9..] null [9..];
        member_epoch: i32 [9..] default [-1];
        /// `None` requests all topics.
        topics: Option<Vec<OffsetFetchRequestTopics>> [8..] null [8..];
    }

    /// The partitions of one topic, from version 8 on.
    OffsetFetchRequestTopics {
        name: WireString [8..=9] or reject;
        topic_id: Uuid [10..] or reject;
        partition_indexes: Vec<i32> [8..];
    }

    /// The committed offsets.
    OffsetFetchResponse {
        throttle_time_ms: i32 [3..];
        topics: Vec<OffsetFetchResponseTopic> [0..=7];
        error_code: ErrorCode [2..=7];
        groups: Vec<OffsetFetchResponseGroup> [8..];
    }

    /// The partitions of one topic, up to version 7.
    OffsetFetchResponseTopic {
        name: WireString [0..=7];
        partitions: Vec<OffsetFetchResponsePartition> [0..=7];
    }

    /// The committed offset of one partition, up to version 7. Offset -1 without an error means
    /// that no offset is committed or the group is unknown.
    OffsetFetchResponsePartition {
        partition_index: i32 [0..=7];
        committed_offset: i64 [0..=7] default [-1];
        committed_leader_epoch: i32 [5..=7] default [-1];
        metadata: Option<WireString> [0..=7] null [0..=7];
        error_code: ErrorCode [0..=7];
    }

    /// One group, from version 8 on.
    OffsetFetchResponseGroup {
        group_id: WireString [8..];
        topics: Vec<OffsetFetchResponseTopics> [8..];
        error_code: ErrorCode [8..];
    }

    /// The partitions of one topic, from version 8 on.
    OffsetFetchResponseTopics {
        name: WireString [8..=9];
        topic_id: Uuid [10..];
        partitions: Vec<OffsetFetchResponsePartitions> [8..];
    }

    /// The committed offset of one partition, since version 8. Offset -1 without an error means
    /// that no offset is committed or the group is unknown.
    OffsetFetchResponsePartitions {
        partition_index: i32 [8..];
        committed_offset: i64 [8..] default [-1];
        committed_leader_epoch: i32 [8..] default [-1];
        metadata: Option<WireString> [8..] null [8..];
        error_code: ErrorCode [8..];
    }

    /// Deletes committed offsets of a group (KIP-496).
    OffsetDeleteRequest {
        group_id: WireString [0..];
        topics: Vec<OffsetDeleteRequestTopic> [0..];
    }

    /// Partitions of one topic.
    OffsetDeleteRequestTopic {
        name: WireString [0..];
        partitions: Vec<OffsetDeleteRequestPartition> [0..];
    }

    /// A partition.
    OffsetDeleteRequestPartition {
        partition_index: i32 [0..];
    }

    /// The outcome for the group, and for each partition.
    OffsetDeleteResponse {
        error_code: ErrorCode [0..];
        throttle_time_ms: i32 [0..];
        topics: Vec<OffsetDeleteResponseTopic> [0..];
    }

    /// The partitions of one topic.
    OffsetDeleteResponseTopic {
        name: WireString [0..];
        partitions: Vec<OffsetDeleteResponsePartition> [0..];
    }

    /// The outcome for one partition.
    OffsetDeleteResponsePartition {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
    }
}

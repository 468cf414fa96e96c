//! Start offsets of share groups (KIP-932): DescribeShareGroupOffsets, AlterShareGroupOffsets and
//! DeleteShareGroupOffsets.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::{Uuid, WireString};

structures! {
    /// Requests the start offsets and the lag of share groups.
    DescribeShareGroupOffsetsRequest {
        groups: Vec<DescribeShareOffsetsGroup> [0..];
    }

    /// The partitions of one group.
    DescribeShareOffsetsGroup {
        group_id: WireString [0..];
        /// `None` requests all topics of the group.
        topics: Option<Vec<DescribeShareOffsetsTopic>> [0..] null [0..];
    }

    /// The partitions of one topic.
    DescribeShareOffsetsTopic {
        topic_name: WireString [0..];
        partitions: Vec<i32> [0..];
    }

    /// The offsets of each group.
    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..];
        groups: Vec<DescribedShareOffsetsGroup> [0..];
    }

    /// The offsets of one group.
    DescribedShareOffsetsGroup {
        group_id: WireString [0..];
        topics: Vec<DescribedShareOffsetsTopic> [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        /// A corelog extension, in response to an empty list of topics. It also covers a consumer group.
        work: Vec<GroupWork> [0..] tag [10000];
    }

    /// The state of a group in one topic that its offsets do not describe.
    GroupWork {
        topic_name: WireString [0..];
        /// An estimate of those that were neither redriven nor skipped.
        dead_letters: i64 [0..];
        leased: i64 [0..];
        /// The losses at which a key or a partition waits.
        gaps: i64 [0..];
        /// Whether the figures omit an unavailable partition.
        is_incomplete: bool [0..];
    }

    /// The offsets of one topic.
    DescribedShareOffsetsTopic {
        topic_name: WireString [0..];
        topic_id: Uuid [0..];
        partitions: Vec<DescribedShareOffsetsPartition> [0..];
        /// A corelog extension: whether a restart at the start offsets may deliver a message that was skipped.
        may_repeat_skipped: bool [0..] tag [10000];
    }

    /// The position of the group in one partition.
    DescribedShareOffsetsPartition {
        partition_index: i32 [0..];
        /// The oldest unfinished record, or -1 if the group does not read the partition.
        start_offset: i64 [0..] default [-1];
        leader_epoch: i32 [0..] default [-1];
        /// The number of unfinished records, or -1 if it is unknown (KIP-1226).
        lag: i64 [1..] default [-1];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        /// A corelog extension: whether the group receives only the messages of shadow redrives.
        is_shadow: bool [0..] tag [10000];
        /// A corelog extension: whether a finished message is not in its dead-letter topic yet.
        has_pending_dead_letters: bool [0..] tag [10001];
        /// A corelog extension: whether the group may hold a delayed or failed message that is no longer in the topic.
        has_deleted_messages: bool [0..] tag [10002];
    }

    /// Sets the start offsets of a share group without members.
    AlterShareGroupOffsetsRequest {
        group_id: WireString [0..];
        topics: Vec<AlterShareOffsetsTopic> [0..];
    }

    /// The partitions of one topic.
    AlterShareOffsetsTopic {
        topic_name: WireString [0..];
        partitions: Vec<AlterShareOffsetsPartition> [0..];
        /// A corelog extension: if not empty, the request fails unless this is the `corelog.mirror.source` of the topic.
        mirror_source: WireString [0..] tag [10000];
    }

    /// The new start offset of one partition.
    AlterShareOffsetsPartition {
        partition_index: i32 [0..];
        start_offset: i64 [0..];
    }

    /// The outcome for the group, and for each partition.
    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        responses: Vec<AlteredShareOffsetsTopic> [0..];
    }

    /// The partitions of one topic.
    AlteredShareOffsetsTopic {
        topic_name: WireString [0..];
        topic_id: Uuid [0..];
        partitions: Vec<AlteredShareOffsetsPartition> [0..];
    }

    /// The outcome for one partition.
    AlteredShareOffsetsPartition {
        partition_index: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }

    /// Deletes the state that a share group without members has for topics.
    DeleteShareGroupOffsetsRequest {
        group_id: WireString [0..];
        topics: Vec<DeleteShareOffsetsTopic> [0..];
    }

    /// A topic.
    DeleteShareOffsetsTopic {
        topic_name: WireString [0..];
    }

    /// The outcome for the group, and for each topic.
    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        responses: Vec<DeletedShareOffsetsTopic> [0..];
    }

    /// The outcome for one topic.
    DeletedShareOffsetsTopic {
        topic_name: WireString [0..];
        topic_id: Uuid [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }
}

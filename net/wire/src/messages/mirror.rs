//! Mirrors of topics in another cluster: DescribeMirror, GrowMirror and AppendMirror. All are corelog extensions, not part
//! of Apache Kafka. See `docs/mirror.md`.

use bytes::Bytes;

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::{Records, Uuid, WireString};

structures! {
    /// Requests the settings, slots and offsets of topics. Any broker serves it.
    DescribeMirrorRequest {
        topics: Vec<WireString> [0..];
        /// Requests only the id and `key_placement` of each topic, which need no query to its leaders.
        is_placement_only: bool [0..] tag [0];
    }

    /// One result for each distinct name.
    DescribeMirrorResponse {
        throttle_time_ms: i32 [0..];
        topics: Vec<DescribedMirrorTopic> [0..];
    }

    /// A source or a mirror.
    DescribedMirrorTopic {
        name: WireString [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        topic_id: Uuid [0..];
        settings: Vec<DescribedMirrorSetting> [0..];
        /// Equal for topics that map keys to partitions in the same way. -1 without a slot map.
        slot_version: i64 [0..] default [-1];
        /// The value for GrowMirror. Empty without a slot map, and while a cutover is paused.
        slot_map: Bytes [0..];
        /// All partitions, in order.
        partitions: Vec<DescribedMirrorPartition> [0..];
        /// The value for GrowMirror, which identifies the partitioner and its remaining candidates. 0 if there is none.
        /// Under `auto`, it has one bit for each candidate.
        key_placement: i8 [0..] tag [0];
    }

    /// The effective value of a topic setting.
    DescribedMirrorSetting {
        name: WireString [0..];
        value: WireString [0..];
        is_default: bool [0..];
    }

    /// The offsets of a partition, according to its leader.
    DescribedMirrorPartition {
        error_code: ErrorCode [0..];
        log_start_offset: i64 [0..];
        high_watermark: i64 [0..];
        log_end_offset: i64 [0..];
        /// The highest offset that a group must reach before it reads an added partition, or 0.
        cutover_offset: i64 [0..];
        /// The estimated size of the retained records, in bytes.
        size: i64 [0..];
        /// Whether the leader rejects publishes, has no open transaction and has committed its whole log.
        is_settled: bool [0..];
    }

    /// Gives a mirror the partition count, the partitioner and the slot map of its source. Any broker serves it.
    GrowMirrorRequest {
        topic: WireString [0..];
        /// Must be the topic's `corelog.mirror.source`.
        source_id: Uuid [0..];
        partitions: i32 [0..];
        /// Empty if the source has no slot map.
        slot_map: Bytes [0..];
        /// As in the description of the source.
        key_placement: i8 [0..] tag [0];
    }

    /// The outcome.
    GrowMirrorResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }

    /// Appends batches at their own offsets, to partitions that the broker leads.
    AppendMirrorRequest {
        timeout_ms: i32 [0..];
        partitions: Vec<AppendMirrorPartition> [0..];
    }

    /// The batches for one partition.
    AppendMirrorPartition {
        topic: WireString [0..];
        partition: i32 [0..];
        /// Must be the topic's `corelog.mirror.source`.
        source_id: Uuid [0..];
        /// Up to 1,024 consecutive batches without a producer, which start at the log end offset.
        records: Records [0..];
    }

    /// The outcomes, in the order of the request.
    AppendMirrorResponse {
        throttle_time_ms: i32 [0..];
        partitions: Vec<AppendedMirrorPartition> [0..];
    }

    /// The outcome for one partition. Success means that the batches are committed.
    AppendedMirrorPartition {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
    }
}

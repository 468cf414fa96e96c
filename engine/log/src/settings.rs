//! Per-log settings, derived from the topic and broker configuration.

use corelog_base::limits::{
    CHECKPOINT_INTERVAL_BYTES, EXTEND_BYTES_MAX, EXTEND_BYTES_MIN, INDEX_INTERVAL_BYTES,
    RESERVE_BYTES_MAX, RESERVE_BYTES_MIN, SEGMENT_BYTES_DEFAULT, WRITE_BYTES_MAX,
};

/// The range of sizes in which a segment is preallocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepBytes {
    /// The smallest step.
    pub min: u64,
    /// The largest step.
    pub max: u64,
}

/// Settings of one log. All can be changed at runtime with [`super::Log::set_settings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// A segment rolls before it would grow past this (topic setting `segment.bytes`).
    pub segment_bytes_max: u64,
    /// A segment rolls when its first batch is this old by append time (`segment.ms`).
    pub segment_ms: u64,
    /// A segment rolls up to this much earlier (`segment.jitter.ms`).
    pub segment_jitter_ms: u64,
    /// Closed segments are deleted when their last append is this old (`retention.ms`). `None`
    /// means no limit.
    pub retention_ms: Option<u64>,
    /// Closed segments are deleted while the log is larger than this (`retention.bytes`). `None`
    /// means no limit.
    pub retention_bytes: Option<u64>,
    /// Whether `cleanup.policy` includes `compact`.
    pub compacts: bool,
    /// Minimum number of bytes between two index entries. Must be positive. A read at a random offset passes over up to this many bytes.
    pub index_interval_bytes: u32,
    /// Maximum number of closed segments whose index stays in memory. At least one.
    pub cached_indexes_max: u16,
    /// A checkpoint is due after this many appended bytes.
    pub checkpoint_bytes: u64,
    /// Maximum number of concurrent durable writes per log. At least one.
    pub writes_in_flight_max: usize,
    /// Maximum size of one durable write.
    pub write_bytes_max: usize,
    /// Minimum bytes beyond a block that is being written to start a concurrent write. Smaller
    /// amounts wait and are coalesced (group commit).
    pub parallel_bytes_min: usize,
    /// While the mean write size is below this, the journal may take over writes, and space is preallocated in the
    /// steps of `extend_bytes`. It is filled with zeros only for direct writes of less than 8 KiB.
    pub extend_below_bytes: usize,
    /// The preallocation step for small writes.
    pub extend_bytes: StepBytes,
    /// The preallocation step for large writes, which only reserves extents.
    pub reserve_bytes: StepBytes,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            segment_bytes_max: SEGMENT_BYTES_DEFAULT,
            segment_ms: 7 * 24 * 3_600_000,
            segment_jitter_ms: 0,
            retention_ms: Some(7 * 24 * 3_600_000),
            retention_bytes: None,
            compacts: false,
            index_interval_bytes: INDEX_INTERVAL_BYTES,
            cached_indexes_max: 2,
            checkpoint_bytes: CHECKPOINT_INTERVAL_BYTES,
            writes_in_flight_max: 4,
            write_bytes_max: WRITE_BYTES_MAX,
            parallel_bytes_min: 256 << 10,
            extend_below_bytes: 64 << 10,
            extend_bytes: StepBytes {
                min: EXTEND_BYTES_MIN,
                max: EXTEND_BYTES_MAX,
            },
            reserve_bytes: StepBytes {
                min: RESERVE_BYTES_MIN,
                max: RESERVE_BYTES_MAX,
            },
        }
    }
}

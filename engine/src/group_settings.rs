//! The settings of the group coordinators of a core.
//!
//! The limits on groups, memory and requests apply to all coordinators of a core together
//! ([`crate::group::GroupLoad`]). The limits on appends apply per coordinator, because each one waits for
//! writes to its own partition. A core has at most `coordinator_partitions` coordinators.

use core::ops::RangeInclusive;

use crate::limits;

/// Group coordinator settings and limits, besides the cluster settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long an empty group waits for more members after the first one joins, in milliseconds
    /// (Kafka: `group.initial.rebalance.delay.ms`).
    pub initial_rebalance_delay_ms: u64,
    /// How long unused offsets are retained unless they hold unread messages, in milliseconds (Kafka:
    /// `offsets.retention.minutes`).
    pub offsets_retention_ms: u64,
    /// A consumer group abandons a topic that it has neither read nor committed to for this many milliseconds. A group without
    /// any commit holds messages of at most this age.
    pub abandoned_after_ms: u64,
    /// How long a group with no members, offsets and subscriptions is retained, in milliseconds.
    pub empty_group_retention_ms: u64,
    /// No offsets or groups expire for this many milliseconds after loading, so that a wall clock
    /// that was wrong at startup can be corrected first. Members get as long to return to a topic whose offsets are due to expire.
    pub expiry_grace_ms: u64,
    /// Accepted session timeouts, in milliseconds.
    pub session_timeout_ms: RangeInclusive<u32>,
    /// Maximum total size of the member ids, protocols and metadata of one group, in bytes.
    pub group_members_bytes_max: usize,
    /// Maximum memory of all groups on one core, including members and offsets, in bytes.
    pub bytes_max: usize,
    /// Maximum size of one append, in bytes.
    pub append_bytes_max: usize,
    /// Maximum number of in-flight appends.
    pub appends_waiting_max: usize,
    /// Maximum total size of in-flight appends, in bytes.
    pub append_bytes_waiting_max: usize,
    /// Maximum number of pending requests per core.
    pub requests_waiting_max: usize,
    /// A snapshot is due after this many bytes of records, or after the size of the previous snapshot
    /// if that is larger.
    pub snapshot_interval_bytes: u64,
    /// Target size of one snapshot part, in bytes. A single group record may exceed it.
    pub snapshot_part_bytes: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            initial_rebalance_delay_ms: 100,
            offsets_retention_ms: 7 * 24 * 3_600_000,
            abandoned_after_ms: 3 * 24 * 3_600_000,
            empty_group_retention_ms: 600_000,
            expiry_grace_ms: 600_000,
            session_timeout_ms: limits::SESSION_TIMEOUT_MS,
            group_members_bytes_max: 4 << 20,
            bytes_max: 256 << 20,
            append_bytes_max: 6 << 20,
            appends_waiting_max: limits::PUBLISHES_WAITING_PER_PARTITION_MAX / 2,
            append_bytes_waiting_max: limits::STAGED_BYTES_PER_PARTITION_MAX / 2,
            requests_waiting_max: 100_000,
            snapshot_interval_bytes: 16 << 20,
            snapshot_part_bytes: 1 << 20,
        }
    }
}

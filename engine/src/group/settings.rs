//! The fixed limits and intervals of groups.

/// Maximum length of a group id, member id, instance id, protocol name or client id, in bytes.
/// Longer values are rejected, except for client ids and hosts, which are informational and are
/// truncated.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Maximum number of protocols per member.
pub const PROTOCOLS_MAX: usize = 64;

/// Generations reserved in the log at a time.
pub const GENERATION_BLOCK: u32 = 64;

/// Delay before retrying a failed append that the coordinator initiated, in milliseconds.
pub const RETRY_MS: u64 = 1_000;

/// Maximum number of group timers processed per tick. If more have expired, the next tick is due
/// immediately.
pub const WAKES_PER_TICK_MAX: usize = 256;

/// A part of a listing ends with the group that reaches this size, in bytes.
pub const LISTED_BYTES_MAX: usize = 32 << 10;

/// Maximum number of expired offsets removed by one append.
pub const REMOVALS_PER_APPEND_MAX: usize = 4_096;

/// Maximum number of partitions that a consumer or share group subscribes to.
pub const GROUP_PARTITIONS_MAX: usize = 200_000;

/// The heartbeat interval in consumer and share groups, in milliseconds.
pub const HEARTBEAT_INTERVAL_MS: u32 = 3_000;

/// The heartbeat interval of a member that has not reached its target assignment, in milliseconds.
pub const RECONCILING_INTERVAL_MS: u32 = 250;

/// After a run, a group's assignor pauses for 1 ms per this number of partitions and subscriptions.
pub const ASSIGNMENT_ITEMS_PER_MS: usize = 100;

/// Limits the rate at which one group writes its record.
pub const RECORD_BYTES_PER_MS: usize = 4_096;

/// Marks the user data that an HTTP member adds to its assignment as the leader of a classic group.
pub const HTTP_USER_DATA_PREFIX: &[u8] = b"http";

/// The id of a share member that stands for an HTTP worker is this text, followed by the `worker_id`. Brokers send its heartbeats,
/// and it never leaves, so its membership does not prove that it still runs.
pub const HTTP_WORKER_PREFIX: &str = "http:";

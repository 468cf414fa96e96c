//! Replication settings.

use crate::limits::{CATCH_UP_READ_BYTES, CATCH_UP_WINDOW_BYTES, REPLICATION_WINDOW_BYTES};

/// Settings of all replicas of a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationSettings {
    /// Maximum interval between messages from a leader to a follower, in milliseconds.
    pub heartbeat_ms: u64,
    /// Delay before a new high watermark is sent to an otherwise idle follower with consumers, in milliseconds.
    /// Timer coalescing adds up to 10 ms.
    pub high_watermark_delay_ms: u64,
    /// A leader serves requests while a quorum has responded to a message sent within this period,
    /// in milliseconds.
    pub leader_lease_ms: u64,
    /// A leader that cannot commit for this long reports it to the controller, in milliseconds.
    pub commit_timeout_ms: u64,
    /// Maximum time that a leadership handover blocks publishes, in milliseconds.
    pub handover_ms: u64,
    /// Retry interval for reports to the controller, in milliseconds.
    pub report_retry_ms: u64,
    /// Maximum unacknowledged bytes in flight to one follower.
    pub window_bytes: usize,
    /// The window for batches read from disk, in bytes. Many followers may catch up over one link
    /// at once.
    pub catch_up_window_bytes: usize,
    /// Maximum bytes in one append, unless a single batch is larger.
    pub append_bytes: usize,
    /// The logs of a replicated topic with more partitions are created in the background, or at their
    /// first write.
    pub eager_partitions_max: u32,
    /// The number of such partitions that a leader's core creates concurrently in the background.
    pub background_starts_max: usize,
}

impl ReplicationSettings {
    /// Lengthens the timeouts for brokers that are up to `round_trip_ms` apart. The lease is unchanged, because it should end
    /// before the broker's session even if the controller expects no delay.
    #[must_use]
    pub fn with_round_trip(mut self, round_trip_ms: u64) -> Self {
        // The last acknowledgment, the report, and the commit and delivery of the election, each with a retransmission.
        self.handover_ms += 8 * round_trip_ms;
        self.report_retry_ms += 4 * round_trip_ms;
        self
    }
}

impl Default for ReplicationSettings {
    fn default() -> Self {
        Self {
            heartbeat_ms: 500,
            high_watermark_delay_ms: 10,
            leader_lease_ms: 2_500,
            commit_timeout_ms: 10_000,
            handover_ms: 2_000,
            report_retry_ms: 500,
            window_bytes: REPLICATION_WINDOW_BYTES,
            catch_up_window_bytes: CATCH_UP_WINDOW_BYTES,
            append_bytes: CATCH_UP_READ_BYTES,
            eager_partitions_max: 1_024,
            background_starts_max: 32,
        }
    }
}

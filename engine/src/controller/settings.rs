//! Controller configuration.

/// The controller's timeouts and concurrency limits.
#[derive(Clone, Debug)]
pub struct ControllerSettings {
    /// Milliseconds without a heartbeat after which a broker is considered down.
    pub session_ms: u64,
    /// Milliseconds after which an undecided election restarts in a new epoch. The timeout doubles
    /// with each failure, up to a factor of 32.
    pub election_ms: u64,
    /// Milliseconds to wait for the promises of the other live voters once an election has a
    /// quorum.
    pub promise_wait_ms: u64,
    /// Milliseconds after which a proposal that is not in the metadata is considered lost.
    pub proposal_ms: u64,
    /// Milliseconds after which a leadership transfer is abandoned, leaving the leader unchanged.
    pub handover_ms: u64,
    /// Milliseconds that a broker must be down before its replicas are replaced.
    pub replace_after_ms: u64,
    /// Milliseconds that a broker must be live before leaders are rebalanced to it, or overloaded
    /// before leaders are moved away from it.
    pub balance_after_ms: u64,
    /// Milliseconds after which an admin command that is not in the metadata times out.
    pub command_timeout_ms: u64,
    /// Maximum concurrent leadership transfers for rebalancing. Those that even out the leader counts
    /// have this limit for every three brokers.
    pub leader_moves_max: usize,
    /// Maximum partitions with a learner before further replacements wait. Lost logs and partitions
    /// that cannot commit are exempt.
    pub learners_max: usize,
    /// No replica is moved to a broker that already holds this many.
    pub partitions_per_broker_max: u32,
    /// Whether retry logs move to the brokers and the leader of their source partitions.
    pub colocate_retry_logs: bool,
    /// Whether followers move to less loaded cores and brokers.
    pub balance_replicas: bool,
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            session_ms: 3_000,
            election_ms: 1_000,
            promise_wait_ms: 100,
            proposal_ms: 2_000,
            handover_ms: 5_000,
            replace_after_ms: 30 * 60 * 1_000,
            balance_after_ms: 60_000,
            command_timeout_ms: 30_000,
            leader_moves_max: 4,
            learners_max: 100,
            partitions_per_broker_max: crate::limits::BROKER_PARTITIONS_MAX,
            colocate_retry_logs: true,
            balance_replicas: true,
        }
    }
}

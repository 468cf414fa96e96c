//! Controller configuration.

use super::placement::ReplicaLimits;
use crate::metadata::Config;

/// The controller's timeouts and concurrency limits.
#[derive(Clone, Debug)]
pub struct ControllerSettings {
    /// The cluster settings with which the broker was started. The controller applies the stored values to its copy.
    pub config: Config,
    /// The longest expected round trip between two brokers, in milliseconds. Zero within a region.
    pub round_trip_ms: u64,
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
}

impl ControllerSettings {
    /// The part of `learners_max` that optional moves and higher replication factors leave to replacements.
    pub(super) fn reserved_learners(&self) -> usize {
        self.learners_max / 4
    }

    /// The limits on the replicas of a broker.
    pub(super) fn replica_limits(&self) -> ReplicaLimits {
        ReplicaLimits::new(&self.config)
    }

    /// Lengthens the timeouts for brokers that are up to `round_trip_ms` apart.
    #[must_use]
    pub fn with_round_trip(mut self, round_trip_ms: u64) -> Self {
        self.round_trip_ms = round_trip_ms;
        // A heartbeat may need a new connection.
        self.session_ms += 4 * round_trip_ms;
        // Raft sends a broker one request at a time, so a voter may learn of an election one round trip late.
        self.promise_wait_ms += 2 * round_trip_ms;
        self.election_ms += 4 * round_trip_ms;
        self.proposal_ms += 4 * round_trip_ms;
        self.handover_ms += 8 * round_trip_ms;
        self
    }
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            config: Config::default(),
            round_trip_ms: 0,
            session_ms: 3_000,
            election_ms: 1_000,
            promise_wait_ms: 100,
            proposal_ms: 2_000,
            handover_ms: 5_000,
            balance_after_ms: 60_000,
            command_timeout_ms: 30_000,
            leader_moves_max: 4,
            learners_max: 100,
        }
    }
}

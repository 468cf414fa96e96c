//! Controller configuration.

use super::TopicLimits;
use crate::metadata::{ClusterConfig, ClusterSetting};

/// The controller's timeouts and concurrency limits.
#[derive(Clone, Debug)]
pub struct ControllerSettings {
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
    /// Milliseconds that a demoted broker must be free of symptoms. Each relapse doubles it.
    pub demotion_recovery_ms: u64,
    /// Whether retry logs move to the brokers and the leader of their source partitions.
    pub colocate_retry_logs: bool,
    /// Whether replicas move automatically to even out cores and brokers.
    pub balance_replicas: bool,
}

impl ControllerSettings {
    /// These settings, overridden by those in the metadata.
    pub fn with_config(&self, config: ClusterConfig<'_>) -> Self {
        let mut settings = self.clone();
        config.apply(
            ClusterSetting::DemotionRecoveryMs,
            &mut settings.demotion_recovery_ms,
        );
        config.apply(
            ClusterSetting::PartitionsPerBrokerMax,
            &mut settings.partitions_per_broker_max,
        );
        config.apply(
            ClusterSetting::ColocateRetryLogs,
            &mut settings.colocate_retry_logs,
        );
        config.apply(
            ClusterSetting::ReplicaReplacementDelayMs,
            &mut settings.replace_after_ms,
        );
        config.apply(
            ClusterSetting::BalanceReplicas,
            &mut settings.balance_replicas,
        );
        settings
    }
}

impl ControllerSettings {
    /// The part of `learners_max` that rebalances and higher replication factors leave to replacements.
    pub(super) fn reserved_learners(&self) -> usize {
        self.learners_max / 4
    }

    /// The limits on the replicas of a broker.
    pub(super) fn replica_limits(&self) -> TopicLimits {
        TopicLimits {
            partitions_per_broker_max: self.partitions_per_broker_max,
            ..TopicLimits::default()
        }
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
            round_trip_ms: 0,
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
            demotion_recovery_ms: 30_000,
            colocate_retry_logs: true,
            balance_replicas: true,
        }
    }
}

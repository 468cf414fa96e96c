//! Times and bounds of the controller's decisions.

/// How long the controller waits, and how much it has under way at a time.
#[derive(Clone, Debug)]
pub struct ControllerSettings {
    /// A broker that was not heard for this long counts as dead, in milliseconds.
    pub session_ms: u64,
    /// An election without a decision goes on in another epoch after this long, in milliseconds; after further
    /// ones in vain the waits double, up to 32 times as long.
    pub election_ms: u64,
    /// Once the answers to an election suffice, those of other living voters are waited for this long, in
    /// milliseconds.
    pub answers_ms: u64,
    /// A proposal that the metadata does not show by then counts as lost, in milliseconds.
    pub proposal_ms: u64,
    /// A planned move of a leader is given up after this long, in milliseconds, and nothing has changed then.
    pub handover_ms: u64,
    /// What a dead broker keeps is copied elsewhere after this long, in milliseconds.
    pub replace_after_ms: u64,
    /// A broker gets leaders back this long after its session began, in milliseconds.
    pub balance_after_ms: u64,
    /// An operator's wish that the metadata does not show by then is answered as timed out, in milliseconds.
    pub wish_ms: u64,
    /// Most leaders that are moved at a time to spread them evenly.
    pub moves_max: usize,
    /// Most partitions that have learners before another replica is copied. Lost logs, and partitions that can store nothing, do not wait.
    pub learners_max: usize,
    /// No replica is moved to a broker that already holds this many.
    pub partitions_per_broker_max: u32,
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            session_ms: 3_000,
            election_ms: 1_000,
            answers_ms: 100,
            proposal_ms: 2_000,
            handover_ms: 5_000,
            replace_after_ms: 30 * 60 * 1_000,
            balance_after_ms: 60_000,
            wish_ms: 30_000,
            moves_max: 4,
            learners_max: 100,
            partitions_per_broker_max: crate::limits::BROKER_PARTITIONS_MAX,
        }
    }
}

//! The plan and the progress of a rebalance, as operators see them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::controller::placement::Usage;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::RebalanceState;

/// The move of a replica to another broker of its zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaMove {
    /// The partition.
    #[n(0)]
    pub partition: PartitionId,
    /// The source.
    #[n(1)]
    pub from: BrokerId,
    /// The target.
    #[n(2)]
    pub to: BrokerId,
    /// The replica and the retry logs that follow it.
    #[n(3)]
    pub usage: Usage,
}

/// The effect of a plan on one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct UsageChange {
    /// The usage once the moves in progress have finished.
    #[n(0)]
    pub before: Usage,
    /// The usage after the planned moves.
    #[n(1)]
    pub after: Usage,
}

/// What a rebalance would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RebalancePlan {
    /// The brokers that take part.
    #[n(0)]
    pub brokers: BTreeMap<BrokerId, UsageChange>,
    /// The first 1,000 moves.
    #[n(1)]
    pub moves: Vec<ReplicaMove>,
    /// The sum of all moves.
    #[n(2)]
    pub total: Usage,
    /// The time that the busiest target needs at its rate limit, in milliseconds.
    #[n(3)]
    pub copy_ms: u64,
}

/// The progress of the current rebalance, or the result of the last one. A new controller counts from zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RebalanceProgress {
    /// The state in the metadata.
    #[n(0)]
    pub state: RebalanceState,
    /// The sum of all moves, except those that were given up.
    #[n(1)]
    pub total: Usage,
    /// The finished moves, and the bytes that the others have copied.
    #[n(2)]
    pub done: Usage,
    /// The number of moves in progress.
    #[n(3)]
    pub copying: u64,
    /// The time left at the recent pace, in milliseconds. `None` if there was no recent progress.
    #[n(4)]
    pub remaining_ms: Option<u64>,
    /// A broker that may delay the rebalance, because it is down, silent, drained or demoted.
    #[n(5)]
    pub waits_for: Option<BrokerId>,
}

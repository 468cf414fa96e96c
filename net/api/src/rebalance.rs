//! Replica balancing. [`ClusterChange`](crate::cluster::ClusterChange) starts and cancels a rebalance.

use serde::{Deserialize, Serialize};

use crate::open::Open;

/// `cancelled` also suspends automatic rebalancing, until an operator starts the next rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RebalanceState {
    Idle,
    Running,
    Cancelled,
}

/// The sum over some replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaUsage {
    pub replicas: u64,
    /// The size of the local logs.
    pub bytes: u64,
    /// The written bytes, plus 100 for each record.
    pub load_bytes_per_s: u64,
}

/// The progress of a rebalance. A new controller counts from zero.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Rebalance {
    #[cfg_attr(feature = "openapi", schema(value_type = RebalanceState))]
    pub state: Open<RebalanceState>,
    pub total: ReplicaUsage,
    pub done: ReplicaUsage,
    /// The number of moves in progress.
    pub copying: u64,
    /// The time left at the recent pace, or null if there was no recent progress.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub remaining_ms: Option<u64>,
    /// A broker that may delay the rebalance, because it is down, silent, drained or demoted.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub waits_for_broker: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RebalancePlan {
    /// The brokers that take part.
    pub brokers: Vec<PlannedBroker>,
    /// The first 1,000 moves.
    pub moves: Vec<PlannedMove>,
    pub total: ReplicaUsage,
    /// The time that the busiest target needs at its rate limit.
    pub copy_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlannedBroker {
    pub id: u32,
    pub zone: String,
    pub before: ReplicaUsage,
    pub after: ReplicaUsage,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlannedMove {
    /// Qualified with the tenant, except in the tenant `default`.
    pub topic: String,
    pub partition: u32,
    pub from: u32,
    pub to: u32,
    pub bytes: u64,
}

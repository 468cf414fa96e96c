//! A tenant's use of its quotas.

use alloc::collections::BTreeMap;

use crate::tenant::Quota;

/// A tenant's use of one quota across the cluster. The counters restart with each broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The current rate or amount, in the unit of the quota.
    pub used: u64,
    /// The total time for which the quota delayed requests, in milliseconds.
    pub throttled_ms: u64,
    /// The number of requests and connections that the quota rejected.
    pub rejections: u64,
}

/// The use of every quota except [`Quota::BurstMs`], whether or not it has a limit.
pub type TenantUsage = BTreeMap<Quota, Usage>;

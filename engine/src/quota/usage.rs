//! A tenant's use of its quotas.

use alloc::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::ids::TenantId;
use crate::tenant::Quota;

/// A tenant's use of one quota. The counters restart with each broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage {
    /// The current rate or amount, in the unit of the quota.
    #[n(0)]
    pub used: u64,
    /// The total time for which the quota delayed requests, in milliseconds.
    #[n(1)]
    pub throttled_ms: u64,
    /// The number of requests and connections that the quota rejected.
    #[n(2)]
    pub rejections: u64,
}

/// The use of every quota except [`Quota::BurstMs`], whether or not it has a limit.
pub type TenantUsage = BTreeMap<Quota, Usage>;

/// The usage of all tenants. Entries that would be zero take no space.
#[derive(Clone, Debug, Default)]
pub struct UsageTable(pub(super) BTreeMap<(TenantId, Quota), Usage>);

impl UsageTable {
    /// A tenant's use of a quota.
    pub fn get(&self, tenant: TenantId, quota: Quota) -> Usage {
        self.0.get(&(tenant, quota)).copied().unwrap_or_default()
    }

    /// Adds to every field of an entry.
    pub fn add(&mut self, tenant: TenantId, quota: Quota, usage: Usage) {
        if usage != Usage::default() {
            let sum = self.0.entry((tenant, quota)).or_default();
            sum.used = sum.used.saturating_add(usage.used);
            sum.throttled_ms = sum.throttled_ms.saturating_add(usage.throttled_ms);
            sum.rejections = sum.rejections.saturating_add(usage.rejections);
        }
    }

    /// Adds to [`Usage::used`].
    pub fn add_used(&mut self, tenant: TenantId, quota: Quota, used: u64) {
        let usage = Usage {
            used,
            ..Usage::default()
        };
        self.add(tenant, quota, usage);
    }

    /// The entries, ordered by tenant.
    pub fn iter(&self) -> impl Iterator<Item = (TenantId, Quota, Usage)> {
        self.0.iter().map(|(key, usage)| (key.0, key.1, *usage))
    }
}

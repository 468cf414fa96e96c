//! The usage of the whole cluster, and the admission rules that depend on it.

use alloc::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::{Rate, RateLimit, UsageTable};
use crate::ids::TenantId;
use crate::rejection::Rejection;
use crate::tenant::{Priority, Quota, Registry, Tenant};

/// The burst allowance of a client id, and of a tenant without [`Quota::BurstMs`], in milliseconds.
pub const BURST_MS_DEFAULT: u64 = 1_000;

/// The restrictions on tenants between a low and a full disk ([`crate::disk::DiskLevel`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum DiskPressure {
    /// Publishes are not restricted.
    #[default]
    #[n(0)]
    None,
    /// Low-priority tenants have no burst allowance for publishes.
    #[n(1)]
    NoBursts,
    /// In addition, the publishes of over-quota tenants are rejected.
    #[n(2)]
    RejectOverQuota,
}

/// Quota usage as observed by one broker.
#[derive(Debug, Default)]
pub struct QuotaView {
    /// The usage on all brokers.
    pub cluster: UsageTable,
    /// The usage on this broker.
    pub broker: UsageTable,
    /// The tokens that this broker has charged since it started, and its counters.
    pub totals: UsageTable,
    /// The pressure on this broker's disk.
    pub disk_pressure: DiskPressure,
    /// The highest pressure on the drives and the other brokers that have leaders of each tenant.
    pub(super) tenant_pressure: BTreeMap<TenantId, DiskPressure>,
    /// The tenants whose publishes this broker has recently throttled.
    pub(super) throttled: BTreeSet<TenantId>,
}

impl QuotaView {
    /// The limit that currently applies to a tenant, or `None` if the rate is unlimited.
    pub fn limit(&self, tenant: &Tenant, rate: Rate) -> Option<RateLimit> {
        let value = *tenant.quotas.get(&rate.quota())?;
        let has_no_burst = matches!(rate, Rate::IngressBytes | Rate::IngressMessages)
            && tenant.priority == Priority::Low
            && self.pressure(tenant.id) >= DiskPressure::NoBursts;
        let burst_ms = match tenant.quotas.get(&Quota::BurstMs) {
            _ if has_no_burst => 0,
            burst_ms => burst_ms.copied().unwrap_or(BURST_MS_DEFAULT),
        };
        Some(RateLimit::new(rate, value, burst_ms))
    }

    /// Checks whether a tenant may store more data, after `recent_bytes` that this view does not include.
    ///
    /// # Errors
    /// [`Rejection::QuotaExceeded`] at the quota of stored bytes. Under disk pressure,
    /// [`Rejection::DiskPressure`] if the tenant has used 90% of that quota or exceeds an ingress quota.
    pub fn admit_publish(&self, tenant: &Tenant, recent_bytes: u64) -> Result<(), Rejection> {
        let mut is_nearly_full = false;
        if let Some(&limit) = tenant.quotas.get(&Quota::StoredBytes) {
            let stored = self.cluster.get(tenant.id, Quota::StoredBytes).used;
            let used = stored.saturating_add(recent_bytes);
            if used >= limit {
                return Err(Rejection::quota_exceeded(Quota::StoredBytes, limit, used));
            }
            is_nearly_full = is_nearly_used_up(used, limit);
        }
        if self.pressure(tenant.id) == DiskPressure::RejectOverQuota
            && (is_nearly_full || self.throttled.contains(&tenant.id))
        {
            return Err(Rejection::DiskPressure);
        }
        Ok(())
    }

    /// Checks that `bytes` more fit in an amount quota, after `recent_bytes` that this view does not include.
    ///
    /// # Errors
    /// [`Rejection::QuotaExceeded`], with the usage before the addition.
    pub fn admit_bytes(
        &self,
        tenant: &Tenant,
        quota: Quota,
        recent_bytes: u64,
        bytes: u64,
    ) -> Result<(), Rejection> {
        let used = self
            .cluster
            .get(tenant.id, quota)
            .used
            .saturating_add(recent_bytes);
        match tenant.quotas.get(&quota) {
            Some(&limit) if used.saturating_add(bytes) > limit => {
                Err(Rejection::quota_exceeded(quota, limit, used))
            }
            _ => Ok(()),
        }
    }

    /// How many more bytes each tenant with a quota of stored bytes may store.
    pub fn storage_headroom(&self, registry: &Registry) -> impl Iterator<Item = (TenantId, u64)> {
        let stored = self
            .cluster
            .iter()
            .filter(|usage| usage.1 == Quota::StoredBytes);
        stored.filter_map(|(id, quota, usage)| {
            let limit = registry.tenant(id)?.quotas.get(&quota)?;
            Some((id, limit.saturating_sub(usage.used)))
        })
    }

    /// The quotas of bytes to which abandoned groups give way, because their tenants have nearly used them up.
    pub fn nearly_full_quotas(&self, registry: &Registry) -> BTreeSet<(TenantId, Quota)> {
        let nearly_full = self.cluster.iter().filter_map(|(id, quota, usage)| {
            let is_held = matches!(
                quota,
                Quota::StoredBytes | Quota::TieredBytes | Quota::PayloadBytes
            );
            let limit = *registry.tenant(id)?.quotas.get(&quota)?;
            (is_held && is_nearly_used_up(usage.used, limit)).then_some((id, quota))
        });
        nearly_full.collect()
    }

    fn pressure(&self, tenant: TenantId) -> DiskPressure {
        let own = self.tenant_pressure.get(&tenant).copied();
        self.disk_pressure.max(own.unwrap_or_default())
    }
}

/// Whether a tenant has used 90% of a quota.
pub fn is_nearly_used_up(used: u64, limit: u64) -> bool {
    used >= limit - limit / 10
}

/// How many of its `local` running and waiting requests a core may run, if the other cores of the
/// cluster have `remote` requests. At least one runs, so that no core starves.
pub fn in_flight_share(limit: u64, local: u64, remote: u64) -> u64 {
    let share = limit.saturating_mul(local) / local.saturating_add(remote).max(1);
    share.max(1).min(limit)
}

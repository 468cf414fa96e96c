//! Metrics of the schedulers that share a core among tenants.

use std::collections::BTreeMap;
use std::fmt;

use corelog_engine::fairness::QueueUsage;
use corelog_engine::ids::{CoreIndex, TenantId};

use super::exposition::Exposition;
use super::tenants::TenantLimits;
use crate::mesh::CoreReport;

/// Maximum tenants with series. Those with the most CPU time are exported.
const TENANTS_MAX: usize = 1_000;

/// The sums of one tenant over all cores.
#[derive(Debug, Default)]
pub(super) struct TenantTotals {
    cpu_us: u64,
    waiting_tasks: u64,
    disk_bytes: u64,
    waiting_operations: u64,
}

/// The tenants by name.
#[derive(Debug, Default)]
pub(super) struct SchedulingMetrics(pub Vec<(String, TenantTotals)>);

impl SchedulingMetrics {
    pub fn collect(
        tenants: &BTreeMap<TenantId, TenantLimits>,
        cores: &[(CoreIndex, CoreReport)],
    ) -> Self {
        let mut totals = BTreeMap::<TenantId, TenantTotals>::new();
        for (_, core) in cores {
            for &QueueUsage {
                tenant,
                total_cost: cpu_ns,
                waiting,
            } in &core.tenant_cpu
            {
                let totals = totals.entry(tenant).or_default();
                totals.cpu_us += cpu_ns / 1_000;
                totals.waiting_tasks += waiting as u64;
            }
            for &QueueUsage {
                tenant,
                total_cost: bytes,
                waiting,
            } in &core.tenant_disk
            {
                let totals = totals.entry(tenant).or_default();
                totals.disk_bytes += bytes;
                totals.waiting_operations += waiting as u64;
            }
        }
        let mut tenants = Vec::from_iter(
            tenants
                .iter()
                .map(|(id, tenant)| (tenant.name.clone(), totals.remove(id).unwrap_or_default())),
        );
        tenants.sort_by_key(|(_, totals)| std::cmp::Reverse(totals.cpu_us));
        tenants.truncate(TENANTS_MAX);
        Self(tenants)
    }

    pub fn encode(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let by_tenant = |value: fn(&TenantTotals) -> u64| {
            self.0
                .iter()
                .map(move |(name, totals)| (vec![("tenant", name.clone())], value(totals)))
        };
        out.counters(
            "corelog_scheduler_cpu_microseconds",
            "CPU time charged to the tenant's share",
            by_tenant(|totals| totals.cpu_us),
        )?;
        out.counters(
            "corelog_scheduler_disk_bytes",
            "Disk reads and writes charged to the tenant's share",
            by_tenant(|totals| totals.disk_bytes),
        )?;
        out.gauges(
            "corelog_scheduler_waiting_tasks",
            "Tasks that wait for the tenant's share of a core",
            by_tenant(|totals| totals.waiting_tasks),
        )?;
        out.gauges(
            "corelog_scheduler_waiting_disk_operations",
            "Operations that wait for the tenant's share of the disk",
            by_tenant(|totals| totals.waiting_operations),
        )
    }
}

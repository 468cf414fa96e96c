//! The latency histograms by core, by stage and by tenant.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::mem::take;

use corelog_engine::ids::{CoreIndex, TenantId};
use corelog_engine::rejection::Rejection;
use corelog_net::operations::performance::PublishLatency;

use super::exposition::Exposition;
use crate::latency::LatencyReport;
use crate::mesh::CoreReport;
use crate::service::Service;

/// Maximum tenants with series. Those with the most CPU time are exported.
const TENANTS_MAX: usize = 100;

#[derive(Debug)]
pub(super) struct LatencyMetrics {
    pub cores: Vec<(CoreIndex, LatencyReport)>,
}

/// The latencies of some tenants.
#[derive(Debug, Default)]
pub(super) struct TenantLatencies {
    pub names: BTreeMap<TenantId, String>,
    /// The parts to add up. A tenant without samples has none.
    pub parts: Vec<(TenantId, PublishLatency)>,
}

impl LatencyMetrics {
    /// Asks only the cores that have reported, so that a stalled one does not delay the scrape again.
    pub async fn collect(
        service: &Service,
        cores: &[(CoreIndex, CoreReport)],
        cores_expected: u16,
    ) -> Result<(Self, TenantLatencies), Rejection> {
        let mut cpu_us = BTreeMap::<TenantId, u64>::new();
        for usage in cores.iter().flat_map(|(_, core)| &core.tenant_cpu) {
            *cpu_us.entry(usage.tenant).or_default() += usage.total_cost / 1_000;
        }
        let tenant_names: BTreeMap<TenantId, String> = service.cluster().describe(|image| {
            let mut tenants = Vec::from_iter(image.registry().tenants());
            tenants.sort_by_cached_key(|tenant| Reverse(cpu_us.get(&tenant.id)));
            let busiest = tenants.into_iter().take(TENANTS_MAX);
            busiest
                .map(|tenant| (tenant.id, tenant.name.clone()))
                .collect()
        })?;
        let cores = cores.iter().map(|(index, _)| *index).collect();
        let tenants = tenant_names.keys().copied().collect();
        let mut cores = service.performance().core_latencies(cores, tenants).await?;
        let of_tenants = if cores.len() == usize::from(cores_expected) {
            let parts = cores
                .iter_mut()
                .flat_map(|(_, report)| take(&mut report.tenants));
            TenantLatencies {
                names: tenant_names,
                parts: parts.collect(),
            }
        } else {
            TenantLatencies::default()
        };
        Ok((Self { cores }, of_tenants))
    }

    /// The work of [`Self::encode`], in entries of a few hundred bytes.
    pub fn entries(&self) -> usize {
        100 * self.cores.len()
    }

    pub fn encode(&self, cores_expected: u16, out: &mut Exposition<'_>) -> fmt::Result {
        let by_core = || {
            let cores = self.cores.iter();
            cores.map(|(index, report)| (vec![("core", index.to_string())], report))
        };
        out.latencies(
            "corelog_publish_duration_seconds",
            "Time from the arrival of a publish request to its acknowledgment",
            by_core().map(|(labels, report)| (labels, &report.publish.total)),
        )?;
        out.latencies(
            "corelog_fetch_duration_seconds",
            "Time from the start of a fetch, or its wake-up by new records, to its response",
            by_core().map(|(labels, report)| (labels, &report.fetch)),
        )?;
        if self.cores.len() < usize::from(cores_expected) {
            return Ok(());
        }
        let mut sum = LatencyReport::default();
        for (_, report) in &self.cores {
            sum.merge(report);
        }
        let stages = sum.publish.stages();
        out.latencies(
            "corelog_publish_stage_duration_seconds",
            "Time that publish requests spent in the stage: `queue`, `collection`, `disk` or `replication`",
            stages.map(|(stage, times)| (vec![("stage", stage.to_owned())], times)),
        )
    }
}

impl TenantLatencies {
    /// Those of the principal's tenant, which has the id `tenant`. They are empty if a core does not respond.
    pub async fn of_own(service: &Service, tenant: TenantId) -> Self {
        let Ok(latency) = service.performance().latency(None).await else {
            return Self::default();
        };
        Self {
            names: latency
                .tenant
                .map(|name| (tenant, name))
                .into_iter()
                .collect(),
            parts: vec![(tenant, latency.publish)],
        }
    }

    /// The work of [`Self::encode`], in entries of a few hundred bytes.
    pub fn entries(&self) -> usize {
        10 * (self.names.len() + self.parts.len())
    }

    pub fn encode(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let mut sums = BTreeMap::<TenantId, PublishLatency>::new();
        for (tenant, part) in &self.parts {
            sums.entry(*tenant).or_default().merge(part);
        }
        let zero = PublishLatency::default();
        let by_tenant = || {
            let names = self.names.iter();
            names.map(|(id, name)| (("tenant", name.clone()), sums.get(id).unwrap_or(&zero)))
        };
        out.latencies(
            "corelog_tenant_publish_duration_seconds",
            "Time from the arrival of a publish request to its acknowledgment, for the 100 busiest tenants",
            by_tenant().map(|(tenant, latency)| (vec![tenant], &latency.total)),
        )?;
        out.counters(
            "corelog_tenant_publish_stage_microseconds",
            "Time that the tenant's publish requests spent in the stage",
            by_tenant().flat_map(|(tenant, latency)| {
                latency.stages().map(|(stage, times)| {
                    let labels = vec![tenant.clone(), ("stage", stage.to_owned())];
                    (labels, times.sum_us)
                })
            }),
        )
    }
}

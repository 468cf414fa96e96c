//! Usage, limits, throttling and rejections per tenant.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use corelog_engine::ids::TenantId;
use corelog_engine::quota::{QuotaView, Usage, UsageTable};
use corelog_engine::tenant::{Quota, Quotas, Tenant};

use super::exposition::{Exposition, Labels};

/// The quota, name and help text of the counter of each rate.
const RATE_COUNTERS: [(Quota, &str, &str); 7] = [
    (
        Quota::IngressMessagesPerS,
        "corelog_tenant_ingress_records",
        "Records received from the tenant",
    ),
    (
        Quota::IngressBytesPerS,
        "corelog_tenant_ingress_bytes",
        "Bytes of batches received from the tenant",
    ),
    (
        Quota::EgressBytesPerS,
        "corelog_tenant_egress_bytes",
        "Bytes of batches fetched by the tenant",
    ),
    (
        Quota::RequestCpuPercent,
        "corelog_tenant_cpu_microseconds",
        "CPU time spent on the tenant's connections",
    ),
    (
        Quota::ProducerIdsPerS,
        "corelog_tenant_producer_ids",
        "Producer ids allocated to the tenant",
    ),
    (
        Quota::UploadBytesPerS,
        "corelog_tenant_upload_bytes",
        "Bytes of large payloads that the tenant uploaded through this broker",
    ),
    (
        Quota::DownloadBytesPerS,
        "corelog_tenant_download_bytes",
        "Bytes of large payloads that the tenant downloaded through this broker",
    ),
];

/// The quotas that can hold back a tenant without a limit of its own: by the limit of a client id, or because of full disks.
const IMPLICIT_QUOTAS: [Quota; 3] = [
    Quota::IngressBytesPerS,
    Quota::EgressBytesPerS,
    Quota::StoredBytes,
];

/// The values of one scrape.
#[derive(Debug)]
pub(super) struct TenantMetrics {
    pub view: Arc<QuotaView>,
    pub tenants: BTreeMap<TenantId, TenantLimits>,
}

/// The name and the quotas of a tenant.
#[derive(Debug)]
pub(super) struct TenantLimits {
    pub name: String,
    pub quotas: Quotas,
}

impl TenantLimits {
    /// Whether `quota` can delay or reject the tenant's requests.
    fn is_subject_to(&self, quota: Quota) -> bool {
        quota != Quota::BurstMs
            && (self.quotas.contains_key(&quota) || IMPLICIT_QUOTAS.contains(&quota))
    }
}

impl TenantMetrics {
    pub fn new<'t>(view: Arc<QuotaView>, tenants: impl IntoIterator<Item = &'t Tenant>) -> Self {
        let tenants = tenants.into_iter().map(|tenant| {
            (
                tenant.id,
                TenantLimits {
                    name: tenant.name.clone(),
                    quotas: tenant.quotas.clone(),
                },
            )
        });
        Self {
            view,
            tenants: tenants.collect(),
        }
    }

    pub fn encode(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let QuotaView { broker, totals, .. } = &*self.view;
        for (quota, name, help) in RATE_COUNTERS {
            let samples = self.tenants.iter().map(|(id, tenant)| {
                let labels = vec![("tenant", tenant.name.clone())];
                (labels, totals.get(*id, quota).used)
            });
            out.counters(name, help, samples)?;
        }
        let limits = self
            .tenants
            .values()
            .flat_map(|TenantLimits { name, quotas }| {
                quotas
                    .iter()
                    .map(|(quota, limit)| (labels(name, *quota), *limit))
            });
        out.gauges(
            "corelog_tenant_quota_limit",
            "The tenant's limit for the whole cluster",
            limits,
        )?;
        out.gauges(
            "corelog_tenant_quota_usage",
            "The tenant's current rate or amount on this broker",
            self.entries(broker)
                .map(|(labels, usage)| (labels, usage.used)),
        )?;
        out.counters(
            "corelog_tenant_throttled_milliseconds",
            "Time for which the quota delayed requests",
            self.entries(totals)
                .map(|(labels, usage)| (labels, usage.throttled_ms)),
        )?;
        out.counters(
            "corelog_tenant_rejections",
            "Requests and connections that the quota rejected",
            self.entries(totals)
                .map(|(labels, usage)| (labels, usage.rejections)),
        )
    }

    pub fn encode_disk_pressure(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.gauges(
            "corelog_disk_pressure",
            "1 if low-priority tenants have no bursts, 2 if over-quota tenants are also rejected",
            [(Vec::new(), self.view.disk_pressure as u64)],
        )
    }

    /// The quotas that each tenant has used or is subject to. Series for all would multiply the size of a scrape.
    fn entries(&self, table: &UsageTable) -> impl Iterator<Item = (Labels, Usage)> {
        self.tenants.iter().flat_map(move |(id, tenant)| {
            Quota::ALL.into_iter().filter_map(move |quota| {
                let usage = table.get(*id, quota);
                let is_exported = usage != Usage::default() || tenant.is_subject_to(quota);
                is_exported.then(|| (labels(&tenant.name, quota), usage))
            })
        })
    }
}

fn labels(tenant: &str, quota: Quota) -> Labels {
    vec![("tenant", tenant.into()), ("quota", quota.name().into())]
}

//! The series that belong to a tenant. They are all that a scrape by the tenant returns.
//!
//! Invariant: such a scrape has no value of the broker or of another tenant, and only the topics and groups that the
//! principal may describe.

use std::collections::BTreeSet;
use std::fmt;

use corelog_engine::ids::CoreIndex;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::{Tenant, TopicAccess};

use super::exposition::Exposition;
use super::group_lags::{GroupLags, group_lags};
use super::latency::TenantLatencies;
use super::logs::{LogMetrics, collect_log_metrics};
use super::scheduling::SchedulingMetrics;
use super::tenants::TenantMetrics;
use crate::mesh::CoreReport;
use crate::service::Service;

/// The series of all tenants or of one.
#[derive(Debug)]
pub(super) struct TenantSeries {
    pub usage: TenantMetrics,
    pub scheduling: SchedulingMetrics,
    pub latencies: TenantLatencies,
    pub logs: LogMetrics,
    pub group_lags: GroupLags,
}

impl TenantSeries {
    /// The series of all tenants, for an operator or a monitor. Those of the groups are empty.
    pub fn of_all(
        service: &Service,
        cores: &[(CoreIndex, CoreReport)],
        latencies: TenantLatencies,
    ) -> Result<Self, Rejection> {
        let (usage, logs) = service.cluster().describe(|image| {
            (
                TenantMetrics::new(service.shard.quotas.view(), image.registry().tenants()),
                collect_log_metrics(cores, |id| image.topic(id)),
            )
        })?;
        Ok(Self::without_groups(service, cores, usage, latencies, logs))
    }

    /// The series of the principal's tenant.
    pub async fn of_own(service: &Service) -> Result<Self, DetailedRejection> {
        // This rejects a principal without the permission before the cores do any work.
        let (id, usage) = service.tenants().read(None, |tenant: &Tenant| {
            let usage = TenantMetrics::new(service.shard.quotas.view(), [tenant]);
            (tenant.id, usage)
        })?;
        let cores = service.cluster().core_reports().await;
        let latencies = if has_all_cores(service, &cores) {
            TenantLatencies::of_own(service, id).await
        } else {
            TenantLatencies::default()
        };
        let partitions = cores.iter().flat_map(|(_, core)| core.partitions.keys());
        let topics = BTreeSet::from_iter(partitions.map(|id| id.topic));
        let catalog = service.catalog_of(TopicAccess::Describe, topics).await;
        let logs = catalog
            .read(|catalog| collect_log_metrics(&cores, |id| catalog.unaudited().topic(id).ok()));
        let mut series = Self::without_groups(service, &cores, usage, latencies, logs);
        series.group_lags = group_lags(service, &cores).await;
        // After a revocation, the topics and groups would be missing without an error.
        service.require_session()?;
        Ok(series)
    }

    fn without_groups(
        service: &Service,
        cores: &[(CoreIndex, CoreReport)],
        usage: TenantMetrics,
        latencies: TenantLatencies,
        logs: LogMetrics,
    ) -> Self {
        let scheduling = if has_all_cores(service, cores) {
            SchedulingMetrics::collect(&usage.tenants, cores)
        } else {
            SchedulingMetrics::default()
        };
        Self {
            usage,
            scheduling,
            latencies,
            logs,
            group_lags: GroupLags::default(),
        }
    }

    /// The size of the text, in entries of a few hundred bytes.
    pub fn entries(&self) -> usize {
        self.logs.partitions.len()
            + self.logs.topics.len()
            + self.latencies.entries()
            + self.group_lags.offsets.len()
            + 4 * self.group_lags.series.len()
            + 4 * self.usage.tenants.len()
    }

    pub fn omissions(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let omitted = [
            ("partition", self.logs.omitted_partitions),
            ("topic", self.logs.omitted_topics),
            ("group", self.group_lags.omitted_groups),
            ("committed_offset", self.group_lags.omitted_offsets),
        ];
        out.gauges(
            "corelog_metrics_omitted",
            "Objects whose series are missing from this scrape",
            omitted.map(|(kind, count)| (vec![("kind", kind.to_owned())], count as u64)),
        )
    }
}

fn has_all_cores(service: &Service, cores: &[(CoreIndex, CoreReport)]) -> bool {
    cores.len() == usize::from(service.shard.settings().cores)
}

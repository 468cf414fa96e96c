//! `/metrics` in the OpenMetrics text format. A test generates `docs/metrics.md` from the help texts.
//!
//! Invariants:
//! 1. Names begin with `corelog_` and end with their unit; counters end with `_total`.
//! 2. Cardinality is bounded. Partitions, topics and committed offsets are limited to 1,000 each, and
//!    group lags to 1,250. `corelog_metrics_omitted` counts the rest.
//! 3. A counter is exported from zero, because Prometheus sees no increase in the first sample of a series. The exception is
//!    a label with an open set of values, such as an error code.
//! 4. A sum over the cores is omitted unless all have responded. Prometheus would take a smaller sum for a reset.

pub mod alerts;
pub mod service;
pub mod attention;
mod authentication;
mod compaction;
mod drives;
mod journal;
mod exposition;
mod faults;
mod group_lags;
mod groups;
mod health;
mod latency;
mod logs;
mod requests;
mod store;
mod tenant_series;
mod tenants;
mod scheduling;
mod selection;
mod tls;
mod transactions;
pub mod upgrade;

use std::fmt;

use bytes::Bytes;
use corelog_engine::disk::DiskLevel;
use corelog_engine::ids::CoreIndex;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_net::http::cluster::{PartitionCounts, count_partitions};
use corelog_net::http::{HttpResponse, Problem, metrics_response};
use corelog_runtime::core::blocking;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;

use self::exposition::{Exposition, Labels};
use self::group_lags::group_lags;
use self::health::HealthMetrics;
use self::latency::LatencyMetrics;
use self::tenant_series::TenantSeries;
use crate::http::context::{RequestContext, UNPAGED_BYTES_MAX, offload_if_large};
use crate::mesh::CoreReport;
use crate::service::Service;
use crate::tls::files::FileStatus;

/// The output of one entry, such as a partition.
const ENTRY_OUTPUT_BYTES: usize = 500;

/// The values of one scrape by an operator or a monitor.
#[derive(Debug)]
struct Snapshot {
    cores: Vec<(CoreIndex, CoreReport)>,
    cores_expected: u16,
    latency: LatencyMetrics,
    partition_sums: PartitionCounts,
    health: HealthMetrics,
    tenants: TenantSeries,
    resident_bytes: Option<u64>,
    uptime_seconds: u64,
    /// By listener.
    tls_files: [(&'static str, FileStatus); 2],
    control_faults: std::sync::Arc<corelog_control::FaultCounters>,
    broker: String,
    zone: String,
    cluster: String,
    recoveries: u64,
    store: Option<corelog_store::Store>,
    /// The time of the scrape, in milliseconds since the Unix epoch.
    now_ms: u64,
}

/// Returns all metrics to an operator or a monitor, and those of its tenant to another principal.
pub(crate) async fn metrics(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let service = &context.service;
    let text = if service.sees_all_tenants() {
        let mut snapshot = Snapshot::collect(service).await?;
        snapshot.tenants.group_lags = group_lags(service, &snapshot.cores).await;
        let bytes = (snapshot.latency.entries() + snapshot.tenants.entries()) * ENTRY_OUTPUT_BYTES;
        offload_if_large(service, bytes, move || encode_snapshot(snapshot)).await
    } else {
        // Only these scrapes wait for memory, because an operator needs the metrics most when none is left.
        context.reserve_listing(UNPAGED_BYTES_MAX).await?;
        let series = TenantSeries::of_own(service)
            .await
            .map_err(explain_denial)?;
        let bytes = series.entries() * ENTRY_OUTPUT_BYTES;
        offload_if_large(service, bytes, move || encode_snapshot(series)).await
    };
    let text = text.map_err(|_| Rejection::Overloaded)?;
    Ok(metrics_response(Bytes::from(text)))
}

fn explain_denial(error: DetailedRejection) -> Problem {
    match error.rejection {
        Rejection::ClusterAuthorizationFailed(_) => Problem::rejected(error.rejection).with_detail(
            "reading the metrics requires the role admin, monitor or operator, or an ACL that allows \
             describe_configs on the cluster",
        ),
        _ => error.into(),
    }
}

impl Snapshot {
    /// Everything but the series of the groups, for which other brokers must be asked.
    async fn collect(service: &Service) -> Result<Self, Rejection> {
        let shard = &service.shard;
        let cores = service.cluster().core_reports().await;
        let health = HealthMetrics::collect(shard, service).await?;
        let (recoveries, partition_sums) = service.cluster().describe(|image| {
            let recoveries = image.recoveries().len() as u64;
            (recoveries, count_partitions(image, &health.view))
        })?;
        let settings = shard.settings();
        let (latency, of_tenants) =
            LatencyMetrics::collect(service, &cores, settings.cores).await?;
        let tls = shard.tls().state();
        Ok(Self {
            cores_expected: settings.cores,
            latency,
            partition_sums,
            health,
            tenants: TenantSeries::of_all(service, &cores, of_tenants)?,
            resident_bytes: blocking(resident_bytes).await,
            // The monotonic clock starts with the process.
            uptime_seconds: shard.now().monotonic.0 / 1_000_000,
            tls_files: [
                ("client", tls.client.status.clone()),
                ("peer", tls.peer.status.clone()),
            ],
            control_faults: settings.control_faults.clone(),
            broker: settings.broker.to_string(),
            zone: settings.startup.zone.clone(),
            cluster: settings.cluster.clone(),
            recoveries,
            store: settings.store.clone(),
            now_ms: shard.now().wall.0,
            cores,
        })
    }
}

fn encode_snapshot(snapshot: impl Collector) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(snapshot));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

/// The resident set size of the process.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1_024)
}

/// Writes some metrics.
#[derive(Debug)]
enum Part {
    /// Those of the broker and the cluster.
    Broker(fn(&Snapshot, &mut Exposition<'_>) -> fmt::Result),
    /// Those that a tenant also gets.
    Tenant(fn(&TenantSeries, &mut Exposition<'_>) -> fmt::Result),
}

impl Part {
    fn encode(&self, snapshot: &Snapshot, out: &mut Exposition<'_>) -> fmt::Result {
        match self {
            Self::Broker(encode) => encode(snapshot, out),
            Self::Tenant(encode) => encode(&snapshot.tenants, out),
        }
    }
}

/// All metrics, under their headings in `docs/metrics.md`.
const SECTIONS: &[(&str, &[Part])] = {
    use Part::{Broker, Tenant};
    &[
        ("Broker", &[Broker(Snapshot::process)]),
        (
            "Cluster",
            &[
                Broker(Snapshot::cluster),
                Broker(|snapshot, out| snapshot.health.encode(out)),
            ],
        ),
        (
            "Publishing and fetching",
            &[
                Broker(Snapshot::publishes),
                Broker(Snapshot::reads),
                Broker(|snapshot, out| snapshot.latency.encode(snapshot.cores_expected, out)),
                Tenant(|series, out| series.latencies.encode(out)),
            ],
        ),
        (
            "Groups",
            &[Tenant(TenantSeries::groups), Broker(Snapshot::deliveries)],
        ),
        ("Transactions", &[Broker(Snapshot::transactions)]),
        (
            "Requests and errors",
            &[
                Broker(Snapshot::protocols),
                Broker(Snapshot::faults),
                Broker(Snapshot::control_faults),
            ],
        ),
        ("Authentication", &[Broker(Snapshot::authentication)]),
        (
            "Handshakes and certificates",
            &[Broker(Snapshot::handshakes), Broker(Snapshot::certificates)],
        ),
        ("Memory and disk", &[Broker(Snapshot::resources)]),
        (
            "Drives",
            &[
                Broker(Snapshot::drive_space),
                Broker(Snapshot::drive_activity),
            ],
        ),
        ("Journal", &[Broker(Snapshot::journal)]),
        ("Compaction", &[Broker(Snapshot::compaction)]),
        (
            "Object store",
            &[Broker(Snapshot::store_requests), Broker(Snapshot::tiering)],
        ),
        (
            "Tenants",
            &[
                Tenant(|series, out| series.usage.encode(out)),
                Broker(|snapshot, out| snapshot.tenants.usage.encode_disk_pressure(out)),
                Tenant(|series, out| series.scheduling.encode(out)),
            ],
        ),
        (
            "Topics and partitions",
            &[Tenant(TenantSeries::omissions), Tenant(TenantSeries::logs)],
        ),
    ]
};

fn parts() -> impl Iterator<Item = &'static Part> {
    SECTIONS.iter().flat_map(|(_, parts)| *parts)
}

impl Collector for Snapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Exposition::Text(encoder);
        parts().try_for_each(|part| part.encode(self, &mut out))
    }
}

impl Collector for TenantSeries {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Exposition::Text(encoder);
        parts().try_for_each(|part| match part {
            Part::Broker(_) => Ok(()),
            Part::Tenant(encode) => encode(self, &mut out),
        })
    }
}

impl Snapshot {
    /// Whether sums over the cores may be exported (invariant 4).
    fn has_all_cores(&self) -> bool {
        self.cores.len() == usize::from(self.cores_expected)
    }

    /// Returns one sample per core, labeled with the core index.
    fn by_core<'s>(
        &'s self,
        value: impl Fn(&CoreReport) -> u64 + 's,
    ) -> impl Iterator<Item = (Labels, u64)> + 's {
        let cores = self.cores.iter();
        cores.map(move |(index, core)| (vec![("core", index.to_string())], value(core)))
    }

    fn process(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let build = vec![
            ("version", String::from(env!("CARGO_PKG_VERSION"))),
            ("broker", self.broker.clone()),
            ("zone", self.zone.clone()),
            ("cluster", self.cluster.clone()),
        ];
        out.gauges(
            "corelog_build_info",
            "Build version and broker identity; always 1",
            [(build, 1)],
        )?;
        let backends = self.cores.iter().map(|(index, core)| {
            let backend = String::from(core.io_backend.name());
            (vec![("core", index.to_string()), ("backend", backend)], 1)
        });
        out.gauges(
            "corelog_io_backend_info",
            "The I/O backend of the core, `io_uring` or `epoll`; always 1",
            backends,
        )?;
        out.gauges(
            "corelog_cluster_recoveries",
            "Times the control plane was rebuilt with `corelog cluster recover`",
            [(Vec::new(), self.recoveries)],
        )?;
        out.gauges(
            "corelog_process_uptime_seconds",
            "Time since the process started",
            [(Vec::new(), self.uptime_seconds)],
        )?;
        let resident = self.resident_bytes.map(|bytes| (Vec::new(), bytes));
        out.gauges(
            "corelog_process_resident_bytes",
            "Resident memory of the process",
            resident,
        )?;
        out.gauges(
            "corelog_cores",
            "Cores that the broker was started with",
            [(Vec::new(), u64::from(self.cores_expected))],
        )?;
        out.gauges(
            "corelog_core_ready",
            "1 if the core is ready to serve all of its partitions",
            self.by_core(|core| u64::from(core.is_ready)),
        )?;
        out.counters(
            "corelog_core_busy_microseconds",
            "CPU time of the core's thread, including busy polling",
            self.by_core(|core| core.busy_us),
        )?;
        out.gauges(
            "corelog_logs_opened",
            "Open logs on the core",
            self.by_core(|core| core.open_logs as u64),
        )?;
        out.gauges(
            "corelog_logs",
            "Logs that the core owns",
            self.by_core(|core| core.logs as u64),
        )
    }

    fn resources(&self, out: &mut Exposition<'_>) -> fmt::Result {
        out.gauges(
            "corelog_memory_budget_used_bytes",
            "Memory used by in-flight requests and the tail cache",
            self.by_core(|core| core.budget_used_bytes as u64),
        )?;
        out.gauges(
            "corelog_memory_budget_limit_bytes",
            "Memory limit for in-flight requests and the tail cache",
            self.by_core(|core| core.budget_bytes as u64),
        )?;
        out.gauges(
            "corelog_tail_cache_bytes",
            "Size of the recent batches cached in memory",
            self.by_core(|core| core.tail_cache_bytes as u64),
        )?;
        out.gauges(
            "corelog_preallocated_bytes",
            "Disk space allocated ahead of log data",
            self.by_core(|core| core.preallocated_bytes),
        )?;
        out.gauges(
            "corelog_connections_limit",
            "Client connections above which only admin requests are served",
            self.by_core(|core| core.connections_max as u64),
        )?;
        let connections = self.cores.iter().flat_map(|(index, core)| {
            let sample = |protocol: &str, count: usize| {
                let labels = vec![
                    ("core", index.to_string()),
                    ("protocol", String::from(protocol)),
                ];
                (labels, count as u64)
            };
            [
                sample("kafka", core.kafka_connections),
                sample("http", core.http_connections),
            ]
        });
        out.gauges("corelog_connections", "Open connections", connections)?;
        let operations = self.cores.iter().flat_map(|(index, core)| {
            let sample = |state: &str, count: usize| {
                let labels = vec![("core", index.to_string()), ("state", String::from(state))];
                (labels, count as u64)
            };
            [
                sample("in_flight", core.disk_operations.in_flight),
                sample("waiting", core.disk_operations.waiting),
            ]
        });
        out.gauges(
            "corelog_disk_operations",
            "Disk operations that are in flight or queued",
            operations,
        )?;
        let level = self.cores.iter().map(|(_, core)| core.disk_level).max();
        let levels = [
            ("normal", DiskLevel::Normal),
            ("low", DiskLevel::Low),
            ("full", DiskLevel::Full),
        ];
        let levels = levels.map(|(name, candidate)| {
            let labels = vec![("level", String::from(name))];
            (labels, u64::from(level == Some(candidate)))
        });
        out.gauges(
            "corelog_disk_level",
            "1 for the current level of the best drive: `normal`, `low` (gets no new replicas) or `full` (rejects publishes)",
            levels,
        )
    }
}

#[cfg(test)]
mod tests;

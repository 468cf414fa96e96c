//! `/metrics` in the OpenMetrics text format. A test generates `docs/metrics.md` from the help texts.
//!
//! Invariants:
//! 1. Names begin with `corelog_` and end with their unit; counters end with `_total`.
//! 2. Cardinality is bounded. Partitions, topics and committed offsets are limited to 1,000 each, and
//!    group lags to 1,250. `corelog_metrics_omitted` counts the rest.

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
use corelog_engine::rejection::Rejection;
use corelog_net::http::cluster::{PartitionCounts, count_partitions};
use corelog_net::http::{HttpResponse, Problem, metrics_response};
use corelog_runtime::core::blocking;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;

use self::exposition::{Exposition, Labels};
use self::group_lags::{GroupLags, group_lags};
use self::health::HealthMetrics;
use self::latency::LatencyMetrics;
use self::logs::{LogMetrics, collect_log_metrics};
use self::scheduling::SchedulingMetrics;
use self::tenants::TenantMetrics;
use crate::http::context::{RequestContext, offload_if_large};
use crate::mesh::CoreReport;
use crate::tls::files::FileStatus;

/// The values of one scrape.
#[derive(Debug)]
struct Snapshot {
    cores: Vec<(CoreIndex, CoreReport)>,
    cores_expected: u16,
    scheduling: SchedulingMetrics,
    latency: LatencyMetrics,
    logs: LogMetrics,
    group_lags: GroupLags,
    partition_sums: PartitionCounts,
    health: HealthMetrics,
    tenants: TenantMetrics,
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

/// Collects and encodes the metrics of all cores.
pub(crate) async fn metrics(context: &RequestContext) -> Result<HttpResponse, Problem> {
    let shard = &context.shard;
    let service = &context.service;
    // The first call rejects other principals than operators and monitors before the cores do any work.
    let recoveries = service
        .cluster()
        .describe(|image| image.recoveries().len() as u64);
    let recoveries = recoveries.map_err(|rejection| match rejection {
        Rejection::ClusterAuthorizationFailed(_) => Problem::rejected(rejection)
            .with_detail("reading the metrics requires the role monitor or operator"),
        _ => Problem::rejected(rejection),
    })?;
    let cores = service.cluster().core_reports().await;
    let health = HealthMetrics::collect(shard, service).await?;
    let (logs, partition_sums) = service.cluster().describe(|image| {
        (
            collect_log_metrics(image, &cores),
            count_partitions(image, &health.view),
        )
    })?;
    let scheduling = service
        .cluster()
        .describe(|image| SchedulingMetrics::collect(image.registry(), &cores))?;
    let group_lags = group_lags(service, &cores).await;
    let settings = shard.settings();
    let tls = shard.tls().state();
    let snapshot = Snapshot {
        cores_expected: settings.cores,
        scheduling,
        latency: LatencyMetrics::collect(service, &cores).await?,
        logs,
        group_lags,
        partition_sums,
        health,
        tenants: service
            .cluster()
            .describe(|image| TenantMetrics::new(shard.quotas.view(), image.registry()))?,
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
    };
    // Each entry produces a few hundred bytes of output.
    let Snapshot {
        logs, group_lags, ..
    } = &snapshot;
    let bytes = (logs.partitions.len()
        + logs.topics.len()
        + snapshot.latency.entries()
        + group_lags.offsets.len()
        + 4 * group_lags.series.len()
        + 4 * snapshot.tenants.tenants.len())
        * 500;
    let text = offload_if_large(service, bytes, move || encode_snapshot(snapshot)).await;
    let text = text.map_err(|_| Rejection::Overloaded)?;
    Ok(metrics_response(Bytes::from(text)))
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

/// Writes some metrics of a snapshot.
type Encode = fn(&Snapshot, &mut Exposition<'_>) -> fmt::Result;

/// All metrics, under their headings in `docs/metrics.md`.
const SECTIONS: &[(&str, &[Encode])] = &[
    ("Broker", &[Snapshot::process]),
    (
        "Cluster",
        &[Snapshot::cluster, |snapshot, out| {
            snapshot.health.encode(out)
        }],
    ),
    (
        "Publishing and fetching",
        &[Snapshot::publishes, Snapshot::reads, |snapshot, out| {
            snapshot.latency.encode(snapshot.cores_expected, out)
        }],
    ),
    ("Groups", &[Snapshot::groups]),
    ("Transactions", &[Snapshot::transactions]),
    (
        "Requests and errors",
        &[
            Snapshot::protocols,
            Snapshot::faults,
            Snapshot::control_faults,
        ],
    ),
    ("Authentication", &[Snapshot::authentication]),
    (
        "Handshakes and certificates",
        &[Snapshot::handshakes, Snapshot::certificates],
    ),
    ("Memory and disk", &[Snapshot::resources]),
    ("Drives", &[Snapshot::drive_space, Snapshot::drive_activity]),
    ("Journal", &[Snapshot::journal]),
    ("Compaction", &[Snapshot::compaction]),
    (
        "Object store",
        &[Snapshot::store_requests, Snapshot::tiering],
    ),
    (
        "Tenants",
        &[
            |snapshot, out| snapshot.tenants.encode(out),
            |snapshot, out| snapshot.scheduling.encode(out),
        ],
    ),
    (
        "Topics and partitions",
        &[Snapshot::omissions, Snapshot::logs],
    ),
];

impl Collector for Snapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Exposition { encoder };
        let mut parts = SECTIONS.iter().flat_map(|(_, parts)| *parts);
        parts.try_for_each(|encode| encode(self, &mut out))
    }
}

impl Snapshot {
    /// Returns one sample per core, labeled with the core index.
    fn by_core<'s>(
        &'s self,
        value: impl Fn(&CoreReport) -> u64 + 's,
    ) -> impl Iterator<Item = (Labels, u64)> + 's {
        let cores = self.cores.iter();
        cores.map(move |(index, core)| (vec![("core", index.to_string())], value(core)))
    }

    fn omissions(&self, out: &mut Exposition<'_>) -> fmt::Result {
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

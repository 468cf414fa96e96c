#[path = "../../../../tests/harness/src/reference.rs"]
mod regions;

use std::collections::{BTreeSet, HashMap};

use corelog_engine::disk::DiskLevel;
use corelog_engine::disk_space::SpaceReport;
use corelog_engine::health::{ClusterView, DriveHealth};
use corelog_engine::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, PartitionIndex, TenantId, TopicId,
};
use corelog_engine::load::Traffic;
use corelog_engine::quota::QuotaView;
use corelog_engine::request::PartitionDescription;
use corelog_engine::tenant::Quota;
use corelog_net::operations::payloads::Direction;

use self::regions::{assert_generated, code, table};
use super::group_lags::{CommittedOffset, GroupLags, GroupMetrics};
use super::latency::TenantLatencies;
use super::logs::{LogMetrics, PartitionMetrics, TopicTotals};
use super::scheduling::SchedulingMetrics;
use super::tenants::{TenantLimits, TenantMetrics};
use super::*;
use crate::counters::{AdmissionRejection, CloseReason, Counter, CounterValues, PastEndOutcome};
use crate::latency::{Latencies, Sample, Selection};
use crate::mesh::ReplicaActivity;

fn latency() -> (LatencyMetrics, TenantLatencies) {
    let sample = Sample {
        total_us: 700,
        stages: Default::default(),
    };
    let mut latencies = Latencies::default();
    assert!(latencies.record_publish(TenantId(1), sample));
    let report = latencies.report(&Selection::Broker([TenantId(1)].into()));
    let of_tenants = TenantLatencies {
        names: [(TenantId(1), "shop".into())].into(),
        parts: vec![(TenantId(1), report.tenants[&TenantId(1)].clone()); 2],
    };
    let cores = vec![(CoreIndex(0), report.clone()), (CoreIndex(1), report)];
    (LatencyMetrics { cores }, of_tenants)
}

pub(super) fn snapshot() -> Snapshot {
    let partition = PartitionId {
        topic: TopicId([1; 16]),
        partition: PartitionIndex(0),
    };
    let activity = ReplicaActivity {
        ingress: Traffic {
            records: 20,
            bytes: 3_000,
        },
        load: 0,
        follower_lag: 8,
    };
    let mut report = CoreReport {
        is_ready: true,
        open_logs: 3,
        logs: 4,
        counters: Default::default(),
        shard_counters: CounterValues::from([
            (Counter::KafkaConnectionError(CloseReason::Body), 4),
            (Counter::HttpConnectionError(CloseReason::Header), 1),
            (Counter::HttpResponse("publish", 2), 6),
            (Counter::KafkaUnsupported(Some(24)), 1),
            (Counter::KafkaRequest("Fetch"), 5),
            (Counter::HttpError("stale_receipt"), 1),
            (Counter::KafkaError("JoinGroup", "INVALID_REQUEST"), 1),
            (Counter::ProduceError("NOT_LEADER_OR_FOLLOWER"), 1),
            (Counter::Rejected(AdmissionRejection::ExceedsBudget), 1),
            (Counter::Authentication("PLAIN"), 1),
            (Counter::AuthenticationFailure("PLAIN", "invalid"), 1),
            (Counter::SessionClosed("revoked"), 1),
            (Counter::AnonymousRequest, 1),
            (Counter::Reauthentication, 1),
            (Counter::CredentialVerification, 1),
            (Counter::KeySetLoadFailure, 1),
            (Counter::BudgetWait, 3),
            (Counter::FailoverWait, 1),
            (Counter::SearchedBytes, 1),
            (Counter::SearchSkip, 1),
            (Counter::TraceState("known"), 1),
            (Counter::CommitWindow, 1),
            (Counter::InboxWait, 1),
            (Counter::ForwardingConnection, 1),
            (Counter::LeaseReturned, 1),
            (Counter::ShareCoreRequest, 1),
            (Counter::PayloadUrl(Direction::Upload, "broker"), 1),
            (Counter::PayloadTransfer(Direction::Download, "success"), 1),
            (Counter::CommitPastEnd(PastEndOutcome::Stored), 2),
        ]),
        io_backend: corelog_runtime::IoBackend::Epoll,
        budget_used_bytes: 10,
        budget_bytes: 20,
        tail_cache_bytes: 5,
        hot_keys: Vec::new(),
        load: 0,
        leader_load: 0,
        producer_state_bytes: 0,
        producer_state_bytes_max: 0,
        preallocated_bytes: 0,
        connections_max: 9,
        kafka_connections: 1,
        http_connections: 2,
        partitions: HashMap::new(),
        activity: HashMap::from([(partition, activity)]),
        share_stalls: Vec::new(),
        share_memory_bytes: 0,
        open_transactions: 2,
        oldest_transaction_ms: 7_500,
        io_totals: Default::default(),
        busy_us: 0,
        tenant_cpu: Vec::new(),
        tenant_disk: Vec::new(),
        drives: Vec::new(),
        disk_operations: corelog_shard::disk_queue::QueueDepths {
            in_flight: 128,
            waiting: 6,
        },
        disk_level: DiskLevel::Low,
    };
    let counters = &mut report.counters;
    counters.publishes = 7;
    report.counters.record_rejection(Rejection::Overloaded);
    report.counters.record_rejection(Rejection::Overloaded);
    let log = PartitionDescription {
        leader_epoch: LeaderEpoch(1),
        log_start_offset: Offset(10),
        high_watermark: Offset(30),
        log_end_offset: Offset(30),
        log_bytes: 4_000,
        remote: None,
        compaction: None,
        last_stable_offset: None,
        deleted_voids: 0,
        held: None,
    };
    let tenant = || ("tenant", String::from("t"));
    let topic = || ("topic", String::from("a\"b"));
    let mut view = ClusterView::default();
    view.controller = Some(BrokerId(2));
    let vitals = view.vitals.insert(Default::default());
    vitals.read_ms = Some(Default::default());
    let losses = &mut vitals.loss_permille;
    losses.entry(BrokerId(2)).or_default().typical = 25;
    let mut usage = QuotaView::default();
    for quota in Quota::ALL {
        usage.totals.add_used(TenantId(1), quota, 7);
    }
    usage.broker.add_used(TenantId(1), Quota::Groups, 2);
    let (latency, latencies) = latency();
    Snapshot {
        tenants: TenantSeries {
            latencies,
            scheduling: SchedulingMetrics(vec![Default::default()]),
            logs: LogMetrics {
                partitions: vec![(
                    vec![tenant(), topic(), ("partition", String::from("0"))],
                    PartitionMetrics { log, activity },
                )],
                topics: vec![(vec![tenant(), topic()], TopicTotals::default())],
                omitted_partitions: 11,
                omitted_topics: 0,
            },
            group_lags: GroupLags {
                series: vec![GroupMetrics {
                    tenant: String::from("t"),
                    group: String::from("g"),
                    topic: topic().1,
                    records: 9,
                    age_ms: Some(1),
                    net_rate: Some(3.0),
                    share: Some(Default::default()),
                    ..GroupMetrics::default()
                }],
                offsets: vec![CommittedOffset {
                    tenant: TenantId(1),
                    series: 0,
                    partition: 2,
                    offset: Offset(21),
                    lag: 9,
                }],
                ..GroupLags::default()
            },
            usage: TenantMetrics {
                view: usage.into(),
                tenants: [(
                    TenantId(1),
                    TenantLimits {
                        name: "shop".into(),
                        quotas: [(Quota::Groups, 5)].into(),
                    },
                )]
                .into(),
            },
        },
        tls_files: ["client", "peer"].map(|listener| {
            (
                listener,
                FileStatus {
                    expiries: vec![("tls_certificate_file", 1)],
                    ..FileStatus::default()
                },
            )
        }),
        control_faults: Default::default(),
        cores: vec![(CoreIndex(0), report.clone()), (CoreIndex(1), report)],
        cores_expected: 2,
        latency,
        partition_sums: PartitionCounts {
            partitions: 5,
            leaderless: 1,
            changing_leader: 0,
            under_replicated: 2,
            raising_replication: 0,
            misplaced_replicas: 0,
            misplaced_leaders: 0,
        },
        health: HealthMetrics {
            view: view.into(),
            state: Some(corelog_api::cluster::BrokerState::Up),
            drives: vec![DriveHealth {
                incoming_bytes: 0,
                id: Default::default(),
                path: String::from("/mnt/a"),
                state: Default::default(),
                is_draining: false,
                space: Some(SpaceReport {
                    capacity_bytes: 9,
                    free_bytes: 4,
                    full_in_ms: Some(90_000),
                    ..SpaceReport::default()
                }),
            }],
            dropped_audit_entries: vec![("denied", 1)],
            ..HealthMetrics::default()
        },
        resident_bytes: Some(1),
        uptime_seconds: 60,
        broker: String::from("1"),
        recoveries: 0,
        store: None,
        now_ms: 0,
        zone: String::from("a"),
        cluster: String::from("c"),
    }
}

fn exposed() -> String {
    encode_snapshot(snapshot()).unwrap()
}

#[test]
fn counters_gauges_and_labels_are_exposed() {
    let text = exposed();
    for line in [
        "# TYPE corelog_publishes counter",
        "corelog_publishes_total{core=\"1\"} 7",
        "corelog_request_errors_total{core=\"0\",reason=\"throttling_quota_exceeded\"} 2",
        "corelog_connection_errors_total{core=\"0\",protocol=\"kafka\",reason=\"malformed_body\"} 4",
        "corelog_http_requests_total{core=\"1\",route=\"publish\",status=\"2xx\"} 6",
        "corelog_kafka_requests_total{core=\"1\",api=\"Fetch\"} 5",
        "corelog_memory_budget_waits_total{core=\"0\"} 3",
        "corelog_disk_operations{core=\"1\",state=\"waiting\"} 6",
        "corelog_disk_level{level=\"low\"} 1",
        "corelog_disk_level{level=\"full\"} 0",
        "corelog_connections{core=\"0\",protocol=\"http\"} 2",
        "corelog_partition_high_watermark{tenant=\"t\",topic=\"a\\\"b\",partition=\"0\"} 30",
        "corelog_partition_published_records_total{tenant=\"t\",topic=\"a\\\"b\",partition=\"0\"} 20",
        "corelog_partition_published_bytes_total{tenant=\"t\",topic=\"a\\\"b\",partition=\"0\"} 3000",
        "corelog_partition_follower_lag_records{tenant=\"t\",topic=\"a\\\"b\",partition=\"0\"} 8",
        "corelog_group_committed_offset{tenant=\"t\",group=\"g\",topic=\"a\\\"b\",partition=\"2\"} 21",
        "corelog_metrics_omitted{kind=\"partition\"} 11",
        "corelog_group_lag_records{tenant=\"t\",group=\"g\",topic=\"a\\\"b\"} 9",
        "# TYPE corelog_publish_duration_seconds histogram",
        "corelog_publish_duration_seconds_sum{core=\"0\"} 0.0007",
        "corelog_publish_duration_seconds_count{core=\"0\"} 1",
        "corelog_publish_duration_seconds_bucket{le=\"0.0005\",core=\"0\"} 0",
        "corelog_publish_duration_seconds_bucket{le=\"0.001\",core=\"0\"} 1",
        "corelog_publish_duration_seconds_bucket{le=\"+Inf\",core=\"0\"} 1",
        "corelog_publish_stage_duration_seconds_sum{stage=\"queue\"} 0.0014",
        "corelog_tenant_publish_duration_seconds_count{tenant=\"shop\"} 2",
        "corelog_tenant_publish_stage_microseconds_total{tenant=\"shop\",stage=\"queue\"} 1400",
        "corelog_cluster_under_replicated_partitions 2",
        "corelog_follower_lag_records{core=\"1\"} 8",
        "corelog_process_resident_bytes 1",
        "corelog_controller_id 2",
        "corelog_oldest_open_transaction_seconds{core=\"0\"} 7",
        "corelog_disk_free_bytes 4",
        "corelog_drive_full_in_seconds{drive=\"/mnt/a\"} 90",
        "corelog_link_loss_ratio{peer=\"2\"} 0.025",
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

/// The names of the counters that have a sample in `snapshot`.
fn sampled_counters(snapshot: Snapshot) -> BTreeSet<String> {
    let text = encode_snapshot(snapshot).unwrap();
    let names = text
        .lines()
        .filter_map(|line| line.split(['{', ' ']).next());
    let counters = names.filter_map(|name| name.strip_prefix("corelog_")?.strip_suffix("_total"));
    counters.map(String::from).collect()
}

#[test]
fn counters_exist_before_their_first_event() {
    let mut idle = snapshot();
    for (_, core) in &mut idle.cores {
        core.counters = Default::default();
        core.shard_counters.clear();
    }
    idle.tenants.usage.view = Default::default();
    idle.tenants.latencies.parts.clear();
    idle.tenants.scheduling = SchedulingMetrics::collect(&idle.tenants.usage.tenants, &idle.cores);
    let missing = &sampled_counters(snapshot()) - &sampled_counters(idle);
    let with_open_labels = [
        "authentication_failures",
        "authentications",
        "http_errors",
        "http_requests",
        "kafka_errors",
        "kafka_requests",
        "kafka_unsupported_requests",
        "payload_urls",
        "produce_errors",
        "sessions_closed",
    ];
    assert_eq!(Vec::from_iter(missing), with_open_labels);
}

#[test]
fn sums_over_the_cores_need_all_cores() {
    let mut partial = snapshot();
    partial.cores.pop();
    let missing = &sampled_counters(snapshot()) - &sampled_counters(partial);
    let sums = [
        "drive_errors",
        "drive_written_bytes",
        "handshake_failures",
        "handshakes",
        "partitioner_conflicts",
        "remote_read_failures",
    ];
    assert_eq!(Vec::from_iter(missing), sums);
}

#[test]
fn tenant_gets_exactly_the_series_with_a_tenant() {
    let has_tenant =
        |line: &&str| line.contains("tenant=\"") || line.starts_with("corelog_metrics_omitted");
    let own = encode_snapshot(snapshot().tenants).unwrap();
    assert_eq!(
        Vec::from_iter(own.lines().filter(|line| !line.starts_with('#'))),
        Vec::from_iter(exposed().lines().filter(has_tenant))
    );
}

#[test]
fn partitions_that_need_attention_precede_busy_and_idle_ones() {
    let idle = snapshot().tenants.logs.partitions[0].1;
    let [mut busy, mut lagging, mut blocked] = [idle; 3];
    busy.activity.load = u64::MAX;
    lagging.activity.follower_lag = 5_000;
    blocked.log.last_stable_offset = Some(Offset(29));
    assert!(idle.priority() < busy.priority());
    assert!(busy.priority() < lagging.priority().min(blocked.priority()));
}

/// The metrics of one of the [`SECTIONS`].
#[derive(Debug)]
struct Section(&'static [Part]);

impl Collector for Section {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshot = snapshot();
        let mut out = Exposition::Text(encoder);
        self.0
            .iter()
            .try_for_each(|part| part.encode(&snapshot, &mut out))
    }
}

/// Describes a metric family, given the text that follows its `# HELP`. The labels are those of its first sample.
fn reference_row(family: &str) -> [String; 3] {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
    let sample = lines.find(|line| line.starts_with(name));
    let sample = sample.unwrap_or_else(|| panic!("`snapshot` needs a sample of {name}"));
    let pairs = sample
        .split(['{', ','])
        .filter_map(|pair| pair.split_once('='));
    let labels = Vec::from_iter(pairs.map(|(label, _)| code(label)));
    let (suffix, note) = match kind {
        "counter" => ("_total", ""),
        "histogram" => ("", " (histogram)"),
        _ => ("", ""),
    };
    [
        code(&format!("{name}{suffix}")),
        labels.join(", "),
        format!("{help}{note}"),
    ]
}

#[test]
fn reference_lists_the_metrics() {
    let sections = SECTIONS.iter().map(|&(heading, parts)| {
        let text = encode_snapshot(Section(parts)).unwrap();
        let rows = text.split("# HELP ").skip(1).map(reference_row);
        let header = ["Metric", "Labels", "Meaning"];
        format!("## {heading}\n\n{}", table(header, rows))
    });
    assert_generated(
        "docs/metrics.md",
        "metrics",
        &Vec::from_iter(sections).join("\n"),
    );
}

#[test]
fn resident_bytes_reports_process_memory() {
    assert!(resident_bytes().unwrap() > 1 << 20);
}

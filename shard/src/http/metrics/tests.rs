use std::collections::{BTreeSet, HashMap};

use corelog_engine::disk::DiskLevel;
use corelog_engine::health::ClusterView;
use corelog_engine::identity::{BrokerId, LeaderEpoch, Offset};
use corelog_engine::request::PartitionDescription;
use corelog_engine::time::Monotonic;

use super::logs::TopicSums;
use super::*;
use crate::counts::{Count, Counted, EndReason, PastEnd, ShardRefusal};
use crate::uring::directory::Space;

const REFERENCE: &str = include_str!("../../../../docs/metrics.md");

fn snapshot() -> Snapshot {
    let mut report = CoreReport {
        is_ready: true,
        opened: (3, 4),
        counters: Default::default(),
        counted: Counted::from([
            (Count::KafkaEnded(EndReason::Body), 4),
            (Count::HttpEnded(EndReason::Header), 1),
            (Count::Answered("publish", 2), 6),
            (Count::KafkaUnsupported(Some(24)), 1),
            (Count::KafkaRequest("Fetch"), 5),
            (Count::Refused(ShardRefusal::AboveBudget), 1),
            (Count::BudgetWait, 3),
            (Count::FailoverWait, 1),
            (Count::CommitPastEnd(PastEnd::Stored), 2),
        ]),
        io_backend: crate::IoBackend::Epoll,
        budget_bytes: (10, 20),
        tail_cache_bytes: 5,
        producer_state_bytes: (0, 0),
        preallocated_bytes: 0,
        connections_max: 9,
        connections: (1, 2),
        partitions: HashMap::new(),
        follower_lag: 8,
        disk_operations: (128, 6),
        disk_level: DiskLevel::Low,
    };
    let counters = &mut report.counters;
    counters
        .publish_latencies
        .record(Monotonic(0), Monotonic(700));
    counters.publishes = 7;
    report.counters.reject(Rejection::Overloaded);
    report.counters.reject(Rejection::Overloaded);
    let held = PartitionDescription {
        leader_epoch: LeaderEpoch(1),
        log_start: Offset(10),
        watermark: Offset(30),
        log_end: Offset(30),
        log_bytes: 4_000,
    };
    let topic = || ("topic", String::from("a\"b"));
    let mut view = ClusterView::default();
    view.controller = Some(BrokerId(2));
    Snapshot {
        control_faults: Default::default(),
        cores: vec![(CoreIndex(0), report.clone()), (CoreIndex(1), report)],
        cores_expected: 2,
        logs: Logs {
            partitions: vec![(vec![topic(), ("partition", String::from("0"))], held)],
            topics: vec![(vec![topic()], TopicSums::default())],
        },
        group_lags: vec![(vec![("group", String::from("g")), topic()], 9)],
        partition_sums: PartitionSums {
            partitions: 5,
            leaderless: 1,
            under_replicated: 2,
        },
        health: HealthMetrics {
            view: view.into(),
            space: Some(Space {
                total_bytes: 9,
                available_bytes: 4,
            }),
            ..HealthMetrics::default()
        },
        resident_bytes: Some(1),
        broker: String::from("1"),
        recoveries: 0,
        zone: String::from("a"),
        cluster: String::from("c"),
    }
}

fn exposed() -> String {
    expose(snapshot()).unwrap()
}

#[test]
fn counters_gauges_and_labels_are_exposed() {
    let text = exposed();
    for line in [
        "# TYPE corelog_publishes counter",
        "corelog_publishes_total{core=\"1\"} 7",
        "corelog_refusals_total{core=\"0\",reason=\"throttling_quota_exceeded\"} 2",
        "corelog_connections_ended_total{core=\"0\",face=\"kafka\",reason=\"malformed_body\"} 4",
        "corelog_http_requests_total{core=\"1\",route=\"publish\",status=\"2xx\"} 6",
        "corelog_kafka_requests_total{core=\"1\",api=\"Fetch\"} 5",
        "corelog_budget_waits_total{core=\"0\"} 3",
        "corelog_disk_operations{core=\"1\",state=\"waiting\"} 6",
        "corelog_disk_level{level=\"low\"} 1",
        "corelog_disk_level{level=\"full\"} 0",
        "corelog_connections{core=\"0\",face=\"http\"} 2",
        "corelog_partition_watermark_offset{topic=\"a\\\"b\",partition=\"0\"} 30",
        "corelog_group_lag_records{group=\"g\",topic=\"a\\\"b\"} 9",
        "# TYPE corelog_publish_duration_seconds histogram",
        "corelog_publish_duration_seconds_sum{core=\"0\"} 0.0007",
        "corelog_publish_duration_seconds_count{core=\"0\"} 1",
        "corelog_publish_duration_seconds_bucket{le=\"0.0005\",core=\"0\"} 0",
        "corelog_publish_duration_seconds_bucket{le=\"0.001\",core=\"0\"} 1",
        "corelog_publish_duration_seconds_bucket{le=\"+Inf\",core=\"0\"} 1",
        "corelog_cluster_under_replicated_partitions 2",
        "corelog_follower_lag_records{core=\"1\"} 8",
        "corelog_process_resident_bytes 1",
        "corelog_controller_id 2",
        "corelog_disk_free_bytes 4",
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

#[test]
fn every_metric_is_in_the_reference_and_every_one_there_exists() {
    let text = exposed();
    let name_of = |line: &str| {
        let name = line.split(['{', ' ']).next().unwrap_or("");
        // A histogram has several.
        let end = name.find("_seconds_").map(|at| at + "_seconds".len());
        name[..end.unwrap_or(name.len())].to_owned()
    };
    let exposed: BTreeSet<String> = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(name_of)
        .collect();
    let rows = REFERENCE
        .lines()
        .filter(|line| line.starts_with("| `corelog_"));
    let cells = rows.filter_map(|line| line.split('|').nth(1));
    let documented: BTreeSet<String> = cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .map(str::to_owned)
        .collect();
    assert_eq!(exposed, documented);
}

#[test]
fn the_process_knows_what_it_takes() {
    assert!(resident_bytes().unwrap() > 1 << 20);
}

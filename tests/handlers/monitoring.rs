//! Each metric of the dashboard and the alerts rises under the load that should raise it.
//!
//! A list has metrics without their prefix `corelog_`. `NAME:TEXT` selects the series that contain the text. The sum of a
//! histogram must rise, and not only its count.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use corelog_fixture::{Broker, Cluster};
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_node::AutoOr;
use corelog_steps::native_client::transactions::leave_open;
use corelog_steps::partitions::{commit, grow};
use corelog_steps::security::authorization::two_tenants;
use corelog_steps::security::batch;
use corelog_steps::tiering::{Partition, SEGMENT_BYTES, TOPIC, alter, overwrite, segments};
use corelog_wire::{PartitionProduceData, ProduceRequest, TopicProduceData};
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::security::Setup;

const SECOND: Duration = Duration::from_secs(1);

const RUNNING: &str = "build_info cores core_ready process_resident_bytes process_uptime_seconds drive_free_bytes
    memory_budget_limit_bytes producer_state_limit_bytes connections_limit quorum_available quorum_voters
    quorum_reachable_voters controller_id controller_active";
const PUBLISHES: &str = "publishes_total published_records_total published_bytes_total publish_duration_seconds
    publish_stage_duration_seconds partition_published_records_total partition_published_bytes_total partition_high_watermark
    partition_last_stable_offset topic_log_bytes journal_appends_total journal_writes_total memory_budget_used_bytes
    leader_load_bytes_per_second replica_load_bytes_per_second topic_hot_key_records_per_second topic_hot_key_bytes_per_second
    tenant_ingress_records_total tenant_ingress_bytes_total tenant_cpu_microseconds_total scheduler_cpu_microseconds_total
    anonymous_requests_total";
const RETRIES: &str = "duplicate_publishes_total producer_state_bytes";
const FETCHES: &str =
    "fetched_bytes_total fetch_duration_seconds cache_hits_total tenant_egress_bytes_total";
const INVALID_FETCHES: &str = "request_errors_total:offset_out_of_range";
const LAG: &str =
    "group_lag_records group_lag_bytes group_lag_seconds group_retention_used_percent";
const COMMITS: &str = "group_committed_offset group_catch_up_seconds";
const LOSSES: &str = "group_expired_records";
const MEMBERS: &str =
    "group_rebalances_started_total group_rebalances_completed_total group_members_evicted_total";
const GROWTH: &str = "cutover_proposals_total";
const FAILURES: &str = "share_messages:leased share_events_total:dead_lettered share_paused_keys";
const REDRIVES: &str = "share_events_total:redriven";
const PAUSES: &str = "share_stalled_partitions";
const OPEN_TRANSACTIONS: &str =
    "open_transactions oldest_open_transaction_seconds topic_unstable_records";
const ENDED_TRANSACTIONS: &str =
    "transactions_committed_total transactions_aborted_total transactions_fenced_total
    transactions_timed_out_total";
const DIRTY_LOGS: &str = "compaction_dirty_bytes";
const COMPACTION: &str =
    "compaction_passes_total compaction_read_bytes_total compaction_written_bytes_total
    compaction_full_maps_total";
const CORRUPTION: &str = "compaction_failures_total";
const TIERING: &str =
    "store_requests_total store_written_bytes_total store_read_bytes_total topic_remote_bytes";
const UPLOADS: &str =
    "payload_urls_total upload_sessions_opened_total upload_sessions_expired_total";
const SCRUBBING: &str = "scrubbed_bytes_total";
const REPLICATION: &str = "timed_out_publishes_total publish_stage_duration_seconds:replication";
const WRONG_CLOCK: &str = "clock_skew_seconds";
const CLOCK_STEP: &str = "clock_expiry_lag_seconds";
const LOGINS: &str =
    "authentications_total authentication_failures_total:invalid_password handshakes_total:tls
    connections:kafka admission_rejections_total:unauthorized";
const QUOTAS: &str = "tenant_quota_limit tenant_quota_usage tenant_rejections_total tenant_throttled_milliseconds_total";
const CONTENTION: &str =
    "disk_operations:waiting scheduler_waiting_disk_operations journal_overflows_total
    publish_stage_duration_seconds:collection";
const UNWRITABLE_FILES: &str = "journal_failures_total audit_entries_dropped_total:admin";

const LOADS: &[&str] = &[
    RUNNING,
    PUBLISHES,
    RETRIES,
    FETCHES,
    INVALID_FETCHES,
    LAG,
    COMMITS,
    LOSSES,
    MEMBERS,
    GROWTH,
    FAILURES,
    REDRIVES,
    PAUSES,
    OPEN_TRANSACTIONS,
    ENDED_TRANSACTIONS,
    DIRTY_LOGS,
    COMPACTION,
    CORRUPTION,
    TIERING,
    UPLOADS,
    SCRUBBING,
    REPLICATION,
    WRONG_CLOCK,
    CLOCK_STEP,
    LOGINS,
    QUOTAS,
    CONTENTION,
    UNWRITABLE_FILES,
];

/// The metrics that the test of their fault or program checks: its file, and their names with `*` after any part that it omits.
const ELSEWHERE: &[(&str, &str)] = &[
    ("../tools/canary/src/tests", "canary_order_violations_total"),
    ("handlers/delivery/holds", "group_held_bytes"),
    ("handlers/payloads/http", "payload_transfers_total"),
    ("handlers/payloads/tenants", "tenant_upload_bytes_total tenant_download_bytes_total"),
    ("handlers/security/tokens", "jwks_load_failures_total"),
    ("handlers/tiering", "scrub_errors_total batches_repaired_total"),
    ("steps/src/security/tls", "handshake_failures_total"),
    (
        "system/canary",
        "canary_*published_total canary_*acknowledged_total canary_*failed_total canary_*losses_total canary_*duplicates_total
        canary_*latency_seconds canary_*broker_covered canary_*oldest_pending_seconds canary_*last_violation_timestamp_seconds
        canary_*last_reconciliation_timestamp_seconds canary_*pending_messages",
    ),
    ("system/compaction", "compaction_lagging_partitions"),
    ("system/crashes/lost_files", "replicas_lost_total journals_lost_total"),
    ("system/drives/faults", "drive_state log_failures_total drive_full_in_seconds"),
    ("system/health/hazards", "cluster_restart_hazards"),
    ("system/health/mod", "cluster_leaderless_partitions cluster_offline_brokers"),
    (
        "system/health/series",
        "follower_lag_records partition_*follower_lag_records cluster_under_replicated_partitions leaderships_acquired_total
        metrics_omitted",
    ),
    ("system/health/sick_brokers", "broker_sick"),
    (
        "system/mirror",
        "mirror_bytes_total mirror_compared_timestamp_seconds mirror_problems mirror_lag_bytes mirror_lag_seconds
        mirror_skipped_records_total",
    ),
    ("system/security/fairness", "disk_reads_total scheduler_waiting_tasks"),
    ("system/security/tls", "tls_*files_invalid tls_*certificate_expiry_timestamp_seconds"),
    (
        "system/tiering/failures",
        "disk_level store_request_failures_total remote_read_failures_total remote_upload_lag_bytes remote_upload_lag_seconds
        orphaned_objects_deleted_total",
    ),
    ("system/zones/balancing", "core_moves_total"),
    ("system/zones/pools", "cluster_misplaced_replicas"),
];

fn read(path: &str) -> String {
    fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn name_of(selector: &str) -> &str {
    selector.split(':').next().unwrap()
}

#[test]
fn every_monitored_metric_is_listed() {
    let selectors = LOADS.iter().flat_map(|list| list.split_whitespace());
    let mut listed = BTreeSet::from_iter(selectors.map(|selector| name_of(selector).to_owned()));
    for (file, names) in ELSEWHERE {
        let source = read(&format!("tests/{file}.rs"));
        for name in names.split_whitespace() {
            let is_checked = source.contains(name.rsplit('*').next().unwrap());
            assert!(is_checked, "{file} no longer checks {name}");
            listed.insert(name.replace('*', ""));
        }
    }
    let text = read("docs/monitoring/dashboard.json") + &read("docs/monitoring/alerts.yaml");
    let words = text.split(|character: char| !character.is_alphanumeric() && character != '_');
    let names = words.filter_map(|word| word.trim_end_matches("_bucket").strip_prefix("corelog_"));
    let missing = BTreeSet::from_iter(names.filter(|name| !listed.contains(*name)));
    assert!(missing.is_empty(), "add a load that raises {missing:?}");
}

/// The `/metrics` of all brokers.
#[derive(Default)]
struct Scrape(String);

impl Scrape {
    fn of(cluster: &Cluster) -> Self {
        let bodies = cluster.brokers.iter().map(|broker| {
            let response = broker.http().unwrap().request("GET", "/metrics", b"");
            String::from_utf8(response.unwrap().body).unwrap()
        });
        Self(bodies.collect())
    }

    fn sum(&self, selector: &str) -> f64 {
        let (name, text) = selector.split_once(':').unwrap_or((selector, ""));
        let values = self.0.lines().filter_map(|line| {
            let rest = line.strip_prefix("corelog_")?.strip_prefix(name)?;
            let rest = rest.strip_prefix("_sum").unwrap_or(rest);
            let (labels, value) = rest.rsplit_once(' ')?;
            let is_selected =
                (labels.is_empty() || labels.starts_with('{')) && labels.contains(text);
            is_selected.then(|| value.parse::<f64>().unwrap())
        });
        values.sum()
    }

    /// Repeats `load` until each metric of `list` has been higher than in this scrape.
    #[track_caller]
    fn assert_rise(&self, cluster: &Cluster, list: &str, load: impl Fn()) {
        let flat = RefCell::new(Vec::from_iter(list.split_whitespace()));
        let observe = || {
            load();
            let now = Self::of(cluster);
            let mut flat = flat.borrow_mut();
            flat.retain(|selector| now.sum(selector) <= self.sum(selector));
            flat.clone()
        };
        wait::for_state(observe, Vec::is_empty);
    }
}

/// Runs `start` once, and then `load` while seconds pass, until the metrics of `list` have risen.
#[track_caller]
fn assert_raises(cluster: &Cluster, list: &str, start: impl FnOnce(), load: impl Fn()) {
    let before = Scrape::of(cluster);
    start();
    before.assert_rise(cluster, list, || {
        load();
        cluster.clock.jump(2 * SECOND);
    });
}

fn nothing() {}

#[test]
fn publishes_and_fetches() {
    let fixture = Fixture::standalone();
    let cluster = &fixture.cluster;
    fixture.create_topic("wide", 16, json!({}));
    let value = "x".repeat(10_000);
    assert_raises(cluster, PUBLISHES, nothing, || {
        let small = (0..16).map(|partition| json!({ "partition": partition, "payload": "x" }));
        fixture.publish_json("wide", small.collect());
        fixture.publish("wide", &[("hot", value.as_str()); 50]);
    });

    fixture.create_topic("t", 1, json!({}));
    let mut body = fixture.post("/v1/producers", json!({}));
    body["messages"] = json!([{ "partition": 0, "sequence": 0, "payload": value }]);
    assert_raises(cluster, RETRIES, nothing, || {
        fixture.post("/v1/topics/t/messages:publish", body.clone());
    });
    let fetch = |offset| {
        let mut kafka = fixture.broker().kafka().unwrap();
        kafka.fetch("t", 0, offset).unwrap();
    };
    assert_raises(cluster, FETCHES, nothing, || {
        fixture.publish("t", &[("key", "text")]);
        fetch(1);
    });
    assert_raises(cluster, INVALID_FETCHES, nothing, || fetch(1 << 40));
}

#[test]
fn consumer_groups() {
    let fixture = Fixture::standalone();
    let cluster = &fixture.cluster;
    fixture.create_topic("t", 1, json!({ "retention.ms": "3600000" }));
    let created_at_ms = cluster.clock.now_ms() - 600_000;
    let message =
        json!({ "message_key": "key", "payload": "text", "created_at_ms": created_at_ms });
    fixture.publish_json("t", json!(vec![message; 1_000]));
    let commit = |offset| commit(&fixture, "g", json!({}), 0, offset);
    assert_raises(cluster, LAG, || commit(0), nothing);
    let offset = Cell::new(0);
    assert_raises(cluster, COMMITS, nothing, || {
        offset.update(|offset| offset + 1);
        commit(offset.get());
    });
    assert_raises(cluster, LOSSES, nothing, || {
        let offsets = json!({ "offsets": [{ "partition": 0, "offset": 1_000 }] });
        fixture.post("/v1/topics/t/messages:delete", offsets);
    });
    let join = || {
        let body = json!({ "topics": ["t"], "session_timeout_ms": 5_000 });
        fixture.post("/v1/groups/silent/members:join", body);
    };
    assert_raises(cluster, MEMBERS, join, nothing);
}

#[test]
fn share_groups() {
    let fixture = Fixture::standalone();
    let cluster = &fixture.cluster;
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("a", "fails"), ("b", "leased")]);
    let fail = || {
        let leased = fixture.lease("g", "t", 2);
        fixture.nack("g", &leased[..1], "permanent", "invalid");
    };
    assert_raises(cluster, FAILURES, fail, nothing);
    assert_raises(cluster, REDRIVES, nothing, || {
        fixture.request("POST", "/v1/groups/g/redrives", &json!({ "topic": "t" }));
    });
    assert_raises(cluster, PAUSES, nothing, || {
        let pause = json!({ "settings": { "corelog.paused": "true" } });
        fixture.call("PATCH", "/v1/groups/g/settings", &pause);
    });
    assert_raises(cluster, GROWTH, || grow(&fixture, 2), nothing);
}

#[test]
fn transactions() {
    let fixture = Fixture::standalone();
    let cluster = &fixture.cluster;
    fixture.create_topic("orders", 1, json!({}));
    let open = |id| leave_open(&fixture.broker().kafka_address(), id, 0..1);
    assert_raises(cluster, OPEN_TRANSACTIONS, || open("fenced"), nothing);
    let end = || {
        let body = json!({ "messages": [{ "topic": "orders", "payload": "text" }] });
        fixture.post("/v1/transactions/fenced", body);
        open("abandoned");
        cluster.clock.jump(60 * SECOND);
    };
    assert_raises(cluster, ENDED_TRANSACTIONS, end, nothing);
}

#[test]
fn compaction() {
    let cluster = Cluster::of_one(Broker::start_with(|options| {
        options.settings.compaction_map_bytes_per_core = 1 << 10;
        options.settings.journal_bytes_per_core = AutoOr::Value(0);
        options.settings.config.scrub_bytes_per_s_per_core = 0;
    }));
    let fixture = Fixture { cluster };
    let cluster = &fixture.cluster;
    let settings = json!({ "cleanup.policy": "compact", "max.compaction.lag.ms": "60000" });
    fixture.create_topic("t", 1, settings);
    let publish = || {
        let keys = (0..500).chain(0..100);
        let messages = keys.map(|key| json!({ "message_key": key.to_string(), "payload": "" }));
        fixture.publish_json("t", messages.collect());
    };
    assert_raises(cluster, DIRTY_LOGS, publish, nothing);
    assert_raises(
        cluster,
        COMPACTION,
        || cluster.clock.jump(60 * SECOND),
        nothing,
    );

    fixture.create_topic(
        TOPIC,
        1,
        json!({ "segment.bytes": SEGMENT_BYTES.to_string() }),
    );
    Partition { tag: "a", end: 0 }.append(&fixture, 300);
    let segment = segments(&fixture, 0).remove(0);
    wait::until("the segment is sealed", || {
        segment.with_extension("seal").exists()
    });
    overwrite(&segment, 30_000, 0xff);
    let compact = || alter(&fixture, json!({ "cleanup.policy": "compact" }));
    assert_raises(cluster, CORRUPTION, compact, nothing);
}

#[test]
fn object_store() {
    let cluster = Cluster::of_one(Broker::start_with(|options| {
        options.settings.config.object_sweep_interval_ms = 1_000;
        options.settings.config.object_url_ttl_ms = 1_000;
        options.settings.config.object_grace_ms = 2_000;
        options.settings.config.scrub_interval_ms = 500;
    }));
    let fixture = Fixture { cluster };
    let cluster = &fixture.cluster;
    let tier = || Partition::create(&fixture, "a").append(&fixture, 300);
    assert_raises(cluster, TIERING, tier, nothing);
    let open = || {
        let body = json!({ "size": 1, "sha256": "0".repeat(64) });
        fixture.post(&format!("/v1/topics/{TOPIC}/uploads"), body);
    };
    assert_raises(cluster, UPLOADS, open, nothing);
    fixture.create_topic("t", 1, json!({ "segment.ms": "1" }));
    assert_raises(cluster, SCRUBBING, nothing, || {
        fixture.publish("t", &[("key", "text")])
    });
}

#[test]
fn clocks() {
    let fixture = Fixture::standalone();
    let cluster = &fixture.cluster;
    let step = || fixture.broker().clock.set_wall_error_ms(2 * 86_400_000);
    assert_raises(cluster, WRONG_CLOCK, step, nothing);
    let wait_for_hours = || cluster.clock.jump(12 * 3_600 * SECOND);
    assert_raises(cluster, CLOCK_STEP, wait_for_hours, nothing);
}

/// The clock is not moved, because that could cause a failover.
#[test]
fn distant_replicas() {
    let (_links, cluster) = Cluster::start_with_distant_zone(20, |options| options.cores = 1);
    let fixture = Fixture { cluster };
    let cluster = &fixture.cluster;
    Scrape::default().assert_rise(cluster, RUNNING, nothing);
    fixture.create_topic("t", 1, json!({}));
    cluster.move_leader("t", 0, 2);
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 1,
        topic_data: vec![TopicProduceData {
            name: "t".into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: batch(1, 1).into(),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    Scrape::of(cluster).assert_rise(cluster, REPLICATION, || {
        let mut leader = cluster.brokers[2].kafka().unwrap();
        leader.request(&request, 9).unwrap();
        leader.produce("t", 0, batch(1, 1)).unwrap();
    });
}

#[test]
fn logins_and_quotas() {
    let secured = Setup::standalone().tls().start();
    let cluster = &secured.cluster;
    let user = secured.create_user("default", "nobody", "user");
    let before = Scrape::of(cluster);
    let _connection = secured.kafka(0, &user);
    before.assert_rise(cluster, LOGINS, || {
        let wrong = secured.anonymous().with_password("nobody", "wrong");
        assert!(Connection::open_as(&secured.bootstrap(), &wrong).is_err());
        secured.request(0, &user, "GET", "/v1/cluster", &Value::Null);
    });

    secured.create_tenant("shop");
    let owner = secured.create_user("shop", "owner", "admin");
    secured.create_topic("owner", "t", 1);
    let before = Scrape::of(cluster);
    let quotas = json!({ "partitions": 1, "ingress_bytes_per_s": 100_000 });
    secured.set_quotas("shop", &quotas);
    before.assert_rise(cluster, QUOTAS, || {
        let topic = json!({ "name": "more", "partitions": 2 });
        secured.request(0, &owner, "POST", "/v1/topics", &topic);
        let mut kafka = secured.kafka(0, &owner);
        kafka.produce("t", 0, batch(1, 50_000)).unwrap();
    });
}

#[test]
fn contention() {
    let setup = Setup::standalone().cores(1).configure(|options| {
        options.settings.commit_window_us = 50_000;
        options.settings.shared_disk_window_bytes = 64 << 10;
        options.settings.journal_bytes_per_core = AutoOr::Value(16 << 10);
        options.settings.journal_partitions_min = AutoOr::Value(1);
    });
    let secured = two_tenants(setup);
    let cluster = &secured.cluster;
    let before = Scrape::of(cluster);
    thread::scope(|scope| {
        // The producers stop when this is dropped, also by a panic.
        let running = Arc::new(());
        for (user, value_bytes) in [("shop", 12_000); 4].into_iter().chain([("bank", 900_000)]) {
            let mut kafka = secured.kafka(0, &secured.user(user));
            let running = Arc::downgrade(&running);
            let records = batch(1, value_bytes);
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    kafka.produce("orders", 0, records.clone()).unwrap();
                }
            });
        }
        before.assert_rise(cluster, CONTENTION, nothing);
    });
}

#[test]
fn unwritable_files() {
    let cluster = Cluster::of_one(Broker::start_with(|options| {
        options.settings.journal_partitions_min = AutoOr::Value(1);
    }));
    let fixture = Fixture { cluster };
    let cluster = &fixture.cluster;
    let replace_with_files = || {
        for name in ["audit", "journal"] {
            let path = fixture.broker().data_directory().join(name);
            // The broker may create the directory again in between.
            wait::until("the directory is replaced", || {
                let _ = fs::remove_dir_all(&path);
                fs::write(&path, "").is_ok()
            });
        }
        fixture.create_topic("t", 1, json!({}));
    };
    assert_raises(cluster, UNWRITABLE_FILES, replace_with_files, || {
        fixture.publish("t", &[("key", "text")]);
    });
}

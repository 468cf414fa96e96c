//! Mirrors between two clusters, as specified in `docs/mirror.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_harness::broker::{Broker, binary};
use corelog_harness::zones::records;
use corelog_harness::{http, wait};
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::transactions::create_sparse_topic;
use corelog_steps::kafka::transactions::Producer;
use corelog_steps::partitions::{grow, key_of};
use corelog_steps::security::{OPERATOR, batch};
use corelog_wire::{
    AlterShareGroupOffsetsRequest, AlterShareOffsetsPartition, AlterShareOffsetsTopic,
    DescribeMirrorRequest, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListGroupsRequest,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::load::Load;
use crate::security::Setup;

/// A `corelog mirror` process, which is killed on drop.
pub struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn command(arguments: &str, source: Option<&Fixture>, target: &Fixture) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.arg("mirror").args(arguments.split(' '));
    for (flag, fixture) in [("--source", source), ("--target", Some(target))] {
        command.args(
            fixture
                .iter()
                .flat_map(|fixture| [flag.into(), fixture.cluster.addresses().join(",")]),
        );
    }
    command
}

pub fn start(source: &Fixture, target: &Fixture) -> Running {
    let mut command = command("run * --interval 100ms", Some(source), target);
    Running(command.spawn().unwrap())
}

/// Starts a mirror with a metrics listener, and returns the file with its messages.
fn start_logged(source: &Fixture, target: &Fixture) -> (Running, PathBuf) {
    let log = target.broker().log_path().with_file_name("mirror.log");
    let arguments = "run * --interval 100ms --metrics-listen 127.0.0.1:0";
    let mut command = command(arguments, Some(source), target);
    command.stderr(fs::File::create(&log).unwrap());
    (Running(command.spawn().unwrap()), log)
}

fn connect_to_metrics(log: &Path) -> http::Connection {
    let messages = fs::read_to_string(log).unwrap();
    let (_, url) = messages.split_once("metrics on http://").unwrap();
    http::Connection::open(url.split_once('/').unwrap().0).unwrap()
}

#[track_caller]
fn wait_for_metric(log: &Path, name: &str) {
    wait::until(name, || connect_to_metrics(log).counter(name).unwrap() > 0);
}

#[track_caller]
fn wait_for_message(log: &Path, message: &str) {
    wait::for_state(
        || fs::read_to_string(log).unwrap(),
        |text| text.contains(message),
    );
}

fn partition_state(fixture: &Fixture, topic: &str, partition: usize) -> Value {
    let path = format!("/v1/topics/{topic}");
    fixture.request("GET", &path, &Value::Null).1["partition_states"][partition].clone()
}

fn rows(output: &Output) -> Vec<Value> {
    let lines = str::from_utf8(&output.stdout).unwrap().lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[track_caller]
fn succeed(arguments: &str, source: Option<&Fixture>, target: &Fixture) -> Vec<Value> {
    let output = command(arguments, source, target)
        .arg("--json")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    rows(&output)
}

/// Returns the messages of a command that must exit with 1.
#[track_caller]
fn fail(arguments: &str, source: &Fixture, target: &Fixture) -> String {
    let output = command(arguments, Some(source), target).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn status(source: &Fixture, target: &Fixture) -> Vec<Value> {
    rows(
        &command("status * --json", Some(source), target)
            .output()
            .unwrap(),
    )
}

#[track_caller]
fn wait_until_copied(source: &Fixture, target: &Fixture) {
    let is_copied = |row: &Value| row["state"] == "mirroring" && row["records"] == 0;
    wait::for_state(
        || status(source, target),
        |rows| !rows.is_empty() && rows.iter().all(is_copied),
    );
}

/// The committed messages of a topic, without the fields that differ between clusters.
fn read(fixture: &Fixture, topic: &str, count: usize) -> Vec<Value> {
    let group = format!("reader-{topic}");
    let settings = json!({ "share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "corelog.order": "none" });
    fixture.call(
        "PATCH",
        &format!("/v1/groups/{group}/settings"),
        &json!({ "settings": settings }),
    );
    let fields = [
        "partition",
        "offset",
        "message_id",
        "message_key",
        "timestamp_ms",
        "payload",
    ];
    let messages = fixture.lease(&group, topic, count).into_iter();
    let mut messages =
        Vec::from_iter(messages.map(|message| json!(fields.map(|name| message[name].clone()))));
    messages.sort_by_key(|message| (message[0].as_u64(), message[1].as_u64()));
    messages
}

fn publish_error(fixture: &Fixture, topic: &str) -> String {
    let body = json!({ "messages": [{ "payload": "rejected" }] });
    let path = format!("/v1/topics/{topic}/messages:publish");
    fixture.request("POST", &path, &body).1.to_string()
}

fn committed(fixture: &Fixture, group: &str) -> Value {
    let path = format!("/v1/groups/{group}");
    fixture.request("GET", &path, &Value::Null).1["partitions"][0]["committed_offset"].clone()
}

#[test]
fn mirror_preserves_offsets_ids_groups_settings_and_payloads() {
    let source = Fixture::standalone();
    let target = Fixture::standalone();
    source.create_topic("orders", 1, json!({ "retention.ms": "86400123" }));
    source.publish(
        "orders",
        &[("a", "deleted"), ("a", "deleted"), ("a", "kept")],
    );
    // These records have no message id.
    let mut producer = Producer::new(&source.cluster.addresses(), "payer", 0);
    producer.run("init add write commit add write abort add write commit");
    let deletion = json!({ "offsets": [{ "partition": 0, "offset": 2 }] });
    source.post("/v1/topics/orders/messages:delete", deletion);
    let commit = json!({ "topic": "orders", "offsets": [{ "partition": 0, "offset": 4 }] });
    source.post("/v1/groups/billing/offsets:commit", commit);

    source.create_topic("videos", 1, json!({ "corelog.inline.max.bytes": "262144" }));
    let video = "frame ".repeat(100_000);
    let mut file = target.broker().data_directory();
    file.set_file_name("video");
    fs::write(&file, &video).unwrap();
    let cli = |fixture: &Fixture, arguments: &[&str]| {
        let mut command = Command::new(binary().unwrap());
        let output = command
            .args(arguments)
            .args(["-b", &fixture.broker().kafka_address()])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    cli(
        &source,
        &[
            "publish",
            "videos",
            "--payload-file",
            file.to_str().unwrap(),
        ],
    );

    source.create_topic("jobs", 1, json!({ "corelog.order": "key" }));
    let settings = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    source.call("PATCH", "/v1/groups/workers/settings", &settings);
    source.publish("jobs", &[("a", "done"), ("b", "poison"), ("b", "waiting")]);
    let leased = source.lease("workers", "jobs", 2);
    source.ack("workers", &leased[..1]);
    source.nack("workers", &leased[1..], "permanent", "invalid");

    let before = status(&source, &target);
    let orders = before.iter().find(|row| row["topic"] == "orders").unwrap();
    assert_eq!(
        (&orders["state"], &orders["records"]),
        (&json!("missing"), &json!(7))
    );
    assert!(
        orders["bytes"].as_u64() > Some(0) && orders["seconds"].is_f64(),
        "{orders}"
    );

    let mirror = start(&source, &target);
    wait_until_copied(&source, &target);
    wait::for_state(|| committed(&target, "billing"), |offset| *offset == 4);
    wait::for_state(|| committed(&target, "workers"), |offset| *offset == 1);
    // A negative offset replaces the copied one, so that the group also resets in the target.
    let mut kafka = source.broker().kafka().unwrap();
    kafka.commit("billing", "orders", 0, -2).unwrap();
    let mut kafka = target.broker().kafka().unwrap();
    wait::until("the negative offset is copied", || {
        kafka.committed("billing", "orders", 0).unwrap() == -2
    });
    let change = json!({ "partitions": 2, "settings": { "retention.ms": "86400456" } });
    source.call("PATCH", "/v1/topics/orders", &change);
    wait::for_state(
        || target.get("/v1/topics/orders"),
        |topic| {
            let partitions = &topic["partition_states"];
            topic.to_string().contains("86400456")
                && partitions[1].is_object()
                && partitions[0]["log_start_offset"] == 2
        },
    );
    drop(mirror);

    assert!(publish_error(&target, "orders").contains("topic_read_only"));
    let growth = target.request("PATCH", "/v1/topics/orders", &json!({ "partitions": 3 }));
    assert_eq!(growth.1["type"], "topic_read_only");
    assert_eq!(read(&target, "orders", 3), read(&source, "orders", 3));
    assert_eq!(
        target.get("/v1/groups/workers/settings")["settings"],
        settings["settings"]
    );
    // The failed message is delivered again, before the next one of its key.
    assert_eq!(payloads(&target.lease("workers", "jobs", 1)), ["poison"]);
    drop(source);
    let copy = cli(
        &target,
        &[
            "consume", "videos", "--from", "earliest", "-n", "1", "--format", "%v",
        ],
    );
    assert!(copy == video.as_bytes());
}

#[test]
fn switchover_loses_nothing_in_either_direction() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    east.create_topic("orders", 1, json!({ "corelog.partitioner": "routed" }));
    east.publish("orders", &[("a", "1"), ("b", "2")]);
    let forward = start(&east, &west);
    wait_until_copied(&east, &west);
    east.call("PATCH", "/v1/topics/orders", &json!({ "partitions": 2 }));
    east.publish("orders", &[("a", "3"), ("b", "4"), ("c", "5"), ("d", "6")]);

    // An open transaction cancels the switchover.
    let mut producer = Producer::new(&east.cluster.addresses(), "payer", 0);
    producer.run("init add write");
    let canceled = command("switchover orders --timeout 2s", Some(&east), &west)
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&canceled.stderr).contains("canceled"),
        "{canceled:?}"
    );
    east.publish("orders", &[("a", "7")]);
    producer.run("commit add");

    let _backward = start(&west, &east);
    succeed("switchover orders", Some(&east), &west);
    // The marker of this empty transaction must not take an offset of the new primary.
    assert!(
        producer
            .run("write abort")
            .starts_with("POLICY_VIOLATION ok")
    );
    assert!(publish_error(&east, "orders").contains("topic_read_only"));
    let slots = |fixture: &Fixture| fixture.get("/v1/topics/orders")["slots"].take();
    assert_eq!(slots(&west), slots(&east));
    west.publish("orders", &[("a", "8"), ("d", "9")]);
    drop(forward);

    succeed("switchover orders", Some(&west), &east);
    assert!(publish_error(&west, "orders").contains("topic_read_only"));
    let consume = |fixture: &Fixture| {
        let mut command = Command::new(binary().unwrap());
        command.args([
            "consume",
            "orders",
            "--from",
            "earliest",
            "--exit-at-end",
            "--format",
            "%p %o %v\n",
        ]);
        let output = command
            .args(["-b", &fixture.broker().kafka_address()])
            .output()
            .unwrap();
        let mut lines = Vec::from_iter(
            String::from_utf8(output.stdout)
                .unwrap()
                .lines()
                .map(String::from),
        );
        lines.sort();
        lines
    };
    assert_eq!((consume(&east).len(), consume(&east)), (10, consume(&west)));
}

#[test]
fn switchover_repeats_the_messages_of_a_moved_key_in_order() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    east.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let paused = key_of(0, 2);
    let moved = key_of(1, 2);
    east.publish("t", &[(&paused, "poison"), (&moved, "first")]);
    let leased = east.lease("g", "t", 2);
    east.nack("g", &leased[..1], "permanent", "invalid");
    east.ack("g", &leased[1..]);
    grow(&east, 2);
    east.publish("t", &[(&moved, "second")]);
    east.ack("g", &east.lease("g", "t", 1));

    let _mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    succeed("switchover t --yes", Some(&east), &west);
    west.publish("t", &[(&moved, "third")]);
    let repeated = west.lease("g", "t", 2);
    assert_eq!(payloads(&repeated), ["poison", "first"]);
    west.ack("g", &repeated);
    assert_eq!(payloads(&west.lease("g", "t", 1)), ["second"]);
}

#[test]
fn switchover_repeats_a_skipped_message_only_if_that_is_accepted() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    let skip = |topic, key| {
        east.post(
            "/v1/groups/g/keys:skip",
            json!({ "topic": topic, "message_key": key }),
        )
    };
    for topic in ["accepted", "resumed"] {
        east.create_topic(topic, 1, json!({ "corelog.order": "key" }));
        east.publish(topic, &[("a", "paused"), ("b", "skipped")]);
        east.nack("g", &east.lease("g", topic, 2), "permanent", "invalid");
        skip(topic, "b");
    }
    let _mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    let rejected = command("switchover resumed --yes", Some(&east), &west)
        .output()
        .unwrap();
    let error = String::from_utf8(rejected.stderr).unwrap();
    assert!(error.contains("--accept-repeats"), "{error}");

    skip("resumed", "a");
    east.publish("resumed", &[("b", "next")]);
    succeed("switchover resumed", Some(&east), &west);
    assert_eq!(payloads(&west.lease("g", "resumed", 1)), ["next"]);
    succeed(
        "switchover accepted --accept-repeats --yes",
        Some(&east),
        &west,
    );
    assert_eq!(
        payloads(&west.lease("g", "accepted", 2)),
        ["paused", "skipped"]
    );
}

#[test]
fn switchover_asks_before_it_strands_work_or_revives_a_canceled_message() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    for topic in ["failed", "reminders"] {
        east.create_topic(topic, 1, json!({}));
    }
    east.publish("failed", &[("a", "poison"), ("b", "slow")]);
    let leased = east.lease("g", "failed", 2);
    east.nack("g", &leased[..1], "permanent", "invalid");
    let delayed = json!({ "payload": "later", "delay_ms": 3_600_000 });
    east.publish_json("reminders", json!([delayed, delayed]));
    assert!(east.poll("g", "reminders", 1).is_empty());
    let cancel = json!({ "topic": "reminders", "partition": 0, "offset": 1 });
    east.post("/v1/groups/g/keys:skip", cancel);
    let _mirror = start(&east, &west);
    wait_until_copied(&east, &west);

    assert!(fail("switchover reminders", &east, &west).contains("--accept-repeats"));
    let refusal = fail("switchover failed", &east, &west);
    for part in ["1 dead letter(s) and 1 leased message(s)", "--yes"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    east.ack("g", &leased[1..]);
    east.post("/v1/groups/g/redrives", json!({ "topic": "failed" }));
    east.ack("g", &east.lease("g", "failed", 1));
    succeed("switchover failed", Some(&east), &west);
}

#[test]
fn switchover_ignores_skips_and_resets_that_it_would_not_repeat() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    east.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let pause = |payload| {
        east.publish("t", &[("a", payload)]);
        east.nack("g", &east.lease("g", "t", 1), "permanent", "invalid");
    };
    pause("reset");
    east.post(
        "/v1/groups/g/offsets:reset",
        json!({ "topic": "t", "to": "latest" }),
    );
    pause("skipped");
    east.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "t", "message_key": "a" }),
    );
    pause("paused");

    let _mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    succeed("switchover t --yes", Some(&east), &west);
    assert_eq!(payloads(&west.lease("g", "t", 1)), ["paused"]);
}

#[test]
fn forced_promotion_reports_the_tail_and_failback_detects_divergence() {
    let mut east = Fixture::standalone();
    let west = Fixture::standalone();
    for topic in ["complete", "orders"] {
        east.create_topic(topic, 1, json!({}));
        east.publish(topic, &[("a", "copied")]);
    }
    let mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    drop(mirror);
    east.publish("orders", &[("a", "lost"), ("a", "lost")]);
    east.create_topic("unmirrored", 1, json!({}));
    for fixture in [&east, &west] {
        fixture.create_topic("corelog-canary", 1, json!({}));
    }
    east.cluster.brokers[0].kill9().unwrap();

    assert!(
        !command("promote *", None, &west)
            .output()
            .unwrap()
            .status
            .success()
    );
    let promoted = succeed("promote * --force", None, &west);
    assert_eq!(
        promoted[1],
        json!({ "topic": "orders", "partition": 0, "may_be_missing_from": 1 })
    );
    for topic in ["complete", "orders"] {
        west.publish(topic, &[("a", "new"), ("a", "new"), ("a", "new")]);
    }

    east.cluster.start_stopped().unwrap();
    let swapped = command("failback *", Some(&east), &west).output().unwrap();
    assert!(!swapped.status.success());
    west.publish("complete", &[("a", "still writable")]);
    let diverged = command("failback * --json", Some(&west), &east)
        .output()
        .unwrap();
    let range = json!({ "partition": 0, "from_offset": 1, "to_offset": 3 });
    let expected = [
        json!({ "topic": "complete", "state": "mirror", "divergence": [] }),
        json!({ "topic": "orders", "state": "diverged", "divergence": [range] }),
        json!({ "topic": "unmirrored", "state": "unpromoted", "divergence": [] }),
    ];
    assert_eq!(
        (diverged.status.code(), rows(&diverged)),
        (Some(1), expected.into())
    );
    assert!(publish_error(&east, "orders").contains("topic_read_only"));

    let states = status(&west, &east)
        .into_iter()
        .map(|row| row["state"].clone());
    assert_eq!(
        Vec::from_iter(states),
        ["mirroring", "frozen", "target-only"]
    );
    assert!(fail("status orders", &west, &east).contains("--delete-diverged"));
    fail("status nothing", &west, &east);
    fail("failback complete unmirrored", &west, &east);
    east.call("DELETE", "/v1/topics/unmirrored", &Value::Null);

    succeed("failback orders --delete-diverged", Some(&west), &east);
    let _mirror = start(&west, &east);
    wait_until_copied(&west, &east);
    succeed("switchover *", Some(&west), &east);
    assert_eq!(read(&east, "orders", 4), read(&west, "orders", 4));
}

#[test]
fn mirror_copies_backlogs_of_local_tiered_and_compacted_topics() {
    let source = Fixture::standalone();
    let target = Fixture::standalone();
    let tiered = json!({ "remote.storage.enable": "true", "local.retention.bytes": "0", "segment.bytes": "3000000" });
    let mut kafka = source.broker().kafka().unwrap();
    let mut end = 0;
    source.create_topic("local", 1, json!({}));
    source.create_topic("tiered", 1, tiered);
    // The changes of the record size make the estimated offsets first too high and then too low.
    for (batches, records) in [(6, 200), (12, 20), (6, 100)] {
        for _ in 0..batches {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for offset in end..end + records {
                let value = offset.to_string() + &" ".repeat(500_000 / records as usize);
                let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
                builder
                    .append(now_ms, None, Some(value.as_bytes()), &[])
                    .unwrap();
            }
            let batch = builder.build().unwrap().freeze();
            for topic in ["local", "tiered"] {
                assert_eq!(
                    kafka.produce(topic, 0, batch.clone()).unwrap().base_offset,
                    end
                );
            }
            end += records;
        }
    }
    let has_remote_records =
        |partition: &Value| partition["remote"]["local_start_offset"].as_i64() > Some(0);
    wait::for_state(|| partition_state(&source, "tiered", 0), has_remote_records);
    create_sparse_topic(&source, "prices");

    let (mirror, log) = start_logged(&source, &target);
    wait_until_copied(&source, &target);
    wait::for_state(|| partition_state(&target, "tiered", 0), has_remote_records);
    let scrape = || {
        let response = connect_to_metrics(&log).request("GET", "/metrics", &[]);
        String::from_utf8(response.unwrap().body).unwrap()
    };
    wait_for_metric(&log, "corelog_mirror_bytes_total");
    wait_for_metric(&log, "corelog_mirror_compared_timestamp_seconds");
    for line in [
        "corelog_mirror_records_total{topic=\"prices\"} 3\n",
        "corelog_mirror_lag_records{topic=\"tiered\"} 0\n",
        "corelog_mirror_problems 0\n",
    ] {
        wait::for_state(scrape, |metrics| metrics.contains(line));
    }

    // A restarted mirror compares its last records with those of the source.
    drop(mirror);
    for topic in ["local", "tiered", "prices"] {
        source.publish(topic, &[("e", "e1")]);
    }
    let _mirror = start(&source, &target);
    wait_until_copied(&source, &target);
    for topic in ["local", "tiered"] {
        let [original, copy] = [&source, &target]
            .map(|fixture| records::read(&fixture.cluster.addresses(), topic, 0, end + 1));
        assert!(original == copy, "topic {topic} differs");
    }
    assert_eq!(read(&target, "prices", 4), read(&source, "prices", 4));
}

#[test]
fn documented_permissions_suffice_for_a_mirror_and_a_switchover() {
    let target_permissions = [
        ("topic", "create read write alter alter_configs delete"),
        ("group", "read alter_configs"),
    ];
    let source_permissions = [
        ("topic", "read describe_configs"),
        ("group", "describe describe_configs"),
    ];
    let acls = |permissions: [(&str, &str); 2]| {
        let acls = permissions.into_iter().flat_map(|(resource_type, operations)| {
            operations.split(' ').map(move |operation| {
                json!({ "user": "mirror", "operation": operation, "resource_type": resource_type, "resource": "*" })
            })
        });
        json!({ "acls": Vec::from_iter(acls) })
    };
    let [east, west] = [source_permissions, target_permissions].map(|permissions| {
        let secured = Setup::standalone().tls().start();
        secured.create_user("default", "mirror", "user");
        secured.change("POST", "/v1/tenants/default/acls", &acls(permissions));
        secured
    });
    let profiles = [&east, &west].map(|secured| secured.profile("mirror"));
    let mirror = |arguments: &str| {
        let mut command = Command::new(binary().unwrap());
        command.arg("mirror").args(arguments.split(' '));
        command.arg("--source").arg(&profiles[0]);
        command.arg("--target").arg(&profiles[1]);
        command
    };
    let file = east.file("video");
    let video = "frame ".repeat(100_000);
    fs::write(&file, &video).unwrap();
    let mut upload = east.cli(OPERATOR, "publish orders --payload-file");
    let mut download = west.cli(OPERATOR, "consume orders --from earliest -n 1 --format %v");
    let source = Fixture {
        cluster: east.cluster,
    };
    let target = Fixture {
        cluster: west.cluster,
    };

    source.create_topic("orders", 1, json!({ "corelog.inline.max.bytes": "262144" }));
    source.publish("orders", &[("a", "deleted")]);
    let settings = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    source.call("PATCH", "/v1/groups/workers/settings", &settings);
    source.ack("workers", &source.lease("workers", "orders", 1));
    let commit = json!({ "topic": "orders", "offsets": [{ "partition": 0, "offset": 1 }] });
    source.post("/v1/groups/billing/offsets:commit", commit);
    assert!(upload.arg(file).status().unwrap().success());

    let _mirror = Running(mirror("run * --interval 100ms").spawn().unwrap());
    for group in ["billing", "workers"] {
        wait::for_state(|| committed(&target, group), |offset| *offset == 1);
    }
    let deletion = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    source.post("/v1/topics/orders/messages:delete", deletion);
    let change = json!({ "partitions": 2, "settings": { "retention.ms": "86400456" } });
    source.call("PATCH", "/v1/topics/orders", &change);
    wait::for_state(
        || target.get("/v1/topics/orders"),
        |topic| {
            let partitions = &topic["partition_states"];
            topic.to_string().contains("86400456")
                && partitions[1].is_object()
                && partitions[0]["log_start_offset"] == 1
        },
    );
    assert!(mirror("status *").status().unwrap().success());

    source.post("/v1/tenants/default/acls", acls(target_permissions));
    assert!(mirror("switchover *").status().unwrap().success());
    assert!(download.output().unwrap().stdout == video.as_bytes());
    let copied = target.get("/v1/groups/workers/settings");
    assert_eq!(copied["settings"], settings["settings"]);
}

#[test]
fn promotion_extends_a_partition_to_its_cutover_offset() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    // Under this contract, the added partition waits until its source has reached the cutover offset.
    let configs = json!({ "corelog.partitioner": "routed", "corelog.order": "partition" });
    east.create_topic("orders", 1, configs);
    east.publish("orders", &[("a", "copied")]);
    // The open transaction keeps the mirror of partition 0 below the cutover offset.
    let mut producer = Producer::new(&east.cluster.addresses(), "payer", 0);
    producer.run("init add write");
    east.publish("orders", &[("a", "lost")]);
    let mirror = start(&east, &west);
    let end = |partition| partition_state(&west, "orders", partition)["high_watermark"].clone();
    wait::for_state(|| end(0), |offset| *offset == 1);
    east.call("PATCH", "/v1/topics/orders", &json!({ "partitions": 2 }));
    let moved = json!([{ "partition": 1, "payload": "moved" }]);
    wait::until("the cutover is complete", || {
        let path = "/v1/topics/orders/messages:publish";
        east.request("POST", path, &json!({ "messages": moved })).1["failed"] == 0
    });
    wait::for_state(|| end(1), |offset| *offset == 1);
    drop(mirror);

    let promoted = succeed("promote * --force", None, &west);
    assert_eq!(promoted[0]["may_be_missing_from"], 1);
    assert_eq!(end(0), 3);
    let settings = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    west.call("PATCH", "/v1/groups/workers/settings", &settings);
    for payload in ["copied", "moved"] {
        let leased = west.lease("workers", "orders", 1);
        assert_eq!(payloads(&leased), [payload]);
        west.ack("workers", &leased);
    }
}

#[test]
fn interrupted_switchover_is_completed_once_the_dead_letters_are_stored() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    for topic in ["audit", "failed", "jobs"] {
        east.create_topic(topic, 1, json!({}));
    }
    let settings =
        json!({ "share.auto.offset.reset": "earliest", "corelog.dead_letter.topic": "failed" });
    east.call(
        "PATCH",
        "/v1/groups/workers/settings",
        &json!({ "settings": settings }),
    );
    east.call("DELETE", "/v1/topics/failed", &Value::Null);
    east.publish("jobs", &[("a", "poison")]);
    let leased = east.lease("workers", "jobs", 1);
    east.nack("workers", &leased, "permanent", "invalid");
    let (_mirror, log) = start_logged(&east, &west);
    wait_for_message(&log, "its dead letters are not stored yet");
    assert_eq!(committed(&west, "workers"), Value::Null);
    wait_until_copied(&east, &west);

    // The pending dead letter holds up the switchover, which is killed after it has frozen the topics.
    let mut switchover = command("switchover * --yes --timeout 10m", Some(&east), &west);
    let switchover = Running(switchover.spawn().unwrap());
    wait::for_state(
        || east.get("/v1/topics/jobs").to_string(),
        |description| description.contains(&"0".repeat(32)),
    );
    drop(switchover);
    assert!(publish_error(&west, "jobs").contains("topic_read_only"));
    // This leaves a topic as an interruption after its promotion does.
    succeed("promote audit --force", None, &west);

    east.create_topic("failed", 1, json!({}));
    wait::for_state(
        || partition_state(&west, "failed", 0),
        |partition| partition["high_watermark"] == 1,
    );
    assert_eq!(succeed("switchover * --yes", Some(&east), &west).len(), 3);
    assert!(
        status(&west, &east)
            .iter()
            .all(|row| row["state"] == "mirroring")
    );
    assert_eq!(committed(&west, "workers"), 1);

    // The promoted cluster has the source's dead letter as a record, but lists only its own.
    assert_eq!(read(&west, "failed", 1)[0][5], "poison");
    west.publish("jobs", &[("b", "new")]);
    west.nack(
        "workers",
        &west.lease("workers", "jobs", 1),
        "permanent",
        "invalid",
    );
    wait::for_state(
        || west.get("/v1/groups/workers/dead-letters?topic=jobs")["dead_letters"].take(),
        |letters| payloads(letters.as_array().unwrap()) == ["new"],
    );
}

#[test]
fn switchover_that_is_killed_while_its_target_is_frozen_can_be_repeated() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    east.create_topic("orders", 1, json!({}));
    let _mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    let wait_until_frozen = |fixture: &Fixture| {
        wait::for_state(
            || fixture.get("/v1/topics/orders").to_string(),
            |description| description.contains(&"0".repeat(32)),
        );
    };
    let limit_promotions = |bytes: &str| {
        let change = json!({ "settings": { "max.message.bytes": bytes } });
        west.call("PATCH", "/v1/topics/corelog-promotions", &change);
    };

    // An open transaction holds up the switchover until the target can no longer store its promotion.
    let mut producer = Producer::new(&east.cluster.addresses(), "payer", 0);
    producer.run("init add write");
    let mut switchover = command("switchover * --timeout 10m", Some(&east), &west);
    let switchover = Running(switchover.spawn().unwrap());
    wait_until_frozen(&east);
    limit_promotions("100");
    producer.run("commit");
    wait_until_frozen(&west);
    drop(switchover);
    for fixture in [&east, &west] {
        assert!(publish_error(fixture, "orders").contains("topic_read_only"));
    }

    limit_promotions("100000");
    let commit = json!({ "topic": "orders", "offsets": [{ "partition": 0, "offset": 1 }] });
    east.post("/v1/groups/billing/offsets:commit", commit);
    succeed("switchover *", Some(&east), &west);
    assert_eq!(committed(&west, "billing"), 1);
    assert_eq!(status(&west, &east)[0]["state"], "mirroring");
    assert_eq!(read(&west, "orders", 1), read(&east, "orders", 1));
    west.publish("orders", &[("a", "new")]);
}

/// The responses of a lagging partition arrive together, and have more payloads than a broker accepts in one append.
/// Needs `CORELOG_LONG=1`.
#[test]
fn backlog_with_payloads_in_consecutive_responses_is_copied() {
    if !crate::is_long() {
        return;
    }
    let source = Fixture::standalone();
    let target = Fixture::standalone();
    source.create_topic("videos", 1, json!({ "corelog.inline.max.bytes": "1024" }));
    let mut http = source.broker().http().unwrap();
    let mut kafka = source.broker().kafka().unwrap();
    // Ordinary records come first, so that the mirror has many fetches in flight when it reaches the payloads.
    for round in 0..24 {
        kafka.produce("videos", 0, batch(100, 9_000)).unwrap();
        if round >= 16 {
            for index in 0..9 {
                let path = "/v1/topics/videos/messages:publish";
                let header = "content-type: application/octet-stream\r\n";
                let payload = format!("{round}-{index} ").repeat(500);
                let response = http.request_with("POST", path, header, payload.as_bytes());
                assert_eq!(response.unwrap().status, 200);
            }
        }
    }
    let (_mirror, log) = start_logged(&source, &target);
    wait_until_copied(&source, &target);
    let messages = fs::read_to_string(log).unwrap();
    assert!(!messages.contains("INVALID_RECORD"), "{messages}");
    let [original, copy] = [&source, &target].map(|fixture| {
        let mut command = Command::new(binary().unwrap());
        command.args("consume videos --from earliest --exit-at-end --format %o:%v -b".split(' '));
        let output = command
            .arg(fixture.broker().kafka_address())
            .output()
            .unwrap();
        assert!(output.status.success());
        output.stdout
    });
    assert!(original == copy && copy.ends_with(b"23-8 "));
}

#[test]
fn metrics_show_the_lag_and_the_records_that_the_source_has_deleted() {
    let source = Fixture::standalone();
    let target = Fixture::standalone();
    source.create_topic("orders", 1, json!({}));
    source.publish("orders", &[("a", "copied")]);
    let (_mirror, log) = start_logged(&source, &target);
    wait_until_copied(&source, &target);
    let limit = |bytes: Value| {
        let quotas = json!({ "stored_bytes": bytes });
        target.call("PATCH", "/v1/tenants/default/quotas", &quotas);
    };
    limit(json!(1));
    wait::until("the mirror falls behind", || {
        source.publish("orders", &[("a", "late")]);
        let lag = connect_to_metrics(&log).counter("corelog_mirror_lag_seconds");
        lag.unwrap() > 0
    });
    wait_for_metric(&log, "corelog_mirror_lag_bytes");

    let end = partition_state(&source, "orders", 0)["high_watermark"].take();
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": end }] });
    source.post("/v1/topics/orders/messages:delete", offsets);
    source.publish("orders", &[("a", "kept")]);
    limit(Value::Null);
    wait_for_metric(&log, "corelog_mirror_skipped_records_total");
}

#[test]
fn mirror_stops_if_the_source_loses_copied_records() {
    let mut source = Fixture::standalone();
    let target = Fixture::standalone();
    source.create_topic("orders", 1, json!({}));
    source.publish("orders", &[("a", "kept")]);
    let data = source.broker().data_directory();
    let backup = data.with_file_name("backup");
    source.cluster.brokers[0].stop().unwrap();
    let copied = Command::new("cp").arg("-a").args([&data, &backup]).status();
    assert!(copied.unwrap().success());
    source.cluster.start_stopped().unwrap();
    source.publish("orders", &[("a", "lost")]);
    let (_mirror, log) = start_logged(&source, &target);
    wait_until_copied(&source, &target);

    source.cluster.brokers[0].kill9().unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(backup, data).unwrap();
    source.cluster.start_stopped().unwrap();
    wait_for_message(&log, "it ends at offset 2, but the source at 1");
    assert_eq!(status(&source, &target)[0]["state"], "diverged");
    source.publish("orders", &[("a", "new")]);
    wait_for_message(&log, "offset 1 has another record in the source");
    wait_for_metric(&log, "corelog_mirror_problems");
    // Both clusters now have the same offsets.
    assert_eq!(status(&source, &target)[0]["state"], "diverged");
    assert!(fail("switchover *", &source, &target).contains("the source has lost"));
    let stored = records::read(&target.cluster.addresses(), "orders", 0, 2);
    assert_eq!(stored, [(0, "kept".into()), (1, "lost".into())]);
    succeed("promote * --force", None, &target);
    let failback = command("failback * --json", Some(&target), &source).output();
    let range = json!({ "partition": 0, "from_offset": 0, "to_offset": 2 });
    assert_eq!(rows(&failback.unwrap())[0]["divergence"], json!([range]));
}

#[test]
fn switchover_requires_a_complete_target_that_can_store_its_promotion() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    for topic in ["expired", "orders"] {
        east.create_topic(topic, 1, json!({}));
    }
    east.publish("orders", &[("a", "deleted"), ("a", "kept")]);
    let old = json!({ "payload": "old", "created_at_ms": 1_000 });
    let messages = json!({ "messages": [old, old] });
    east.post("/v1/topics/expired/messages:publish", messages);
    let commit = json!({ "topic": "orders", "offsets": [{ "partition": 0, "offset": 0 }] });
    east.post("/v1/groups/abandoned/offsets:commit", commit);
    let mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    drop(mirror);
    for topic in ["expired", "orders"] {
        let deletion = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
        west.post(&format!("/v1/topics/{topic}/messages:delete"), deletion);
    }
    let set = |fixture: &Fixture, topic: &str, settings: Value| {
        let path = format!("/v1/topics/{topic}");
        fixture.call("PATCH", &path, &json!({ "settings": settings }));
    };
    wait::for_state(
        || status(&east, &west),
        |rows| {
            rows.len() == 2 && rows[0]["state"] == "mirroring" && rows[1]["state"] == "incomplete"
        },
    );
    assert!(fail("switchover orders", &east, &west).contains("--accept-deleted"));
    // Old timestamps do not prove that the source's retention covers what a size limit has deleted.
    set(&west, "expired", json!({ "retention.bytes": "1000000000" }));
    wait::for_state(
        || status(&east, &west),
        |rows| rows[0]["state"] == "incomplete",
    );

    west.publish("corelog-promotions", &[("junk", "junk")]);
    set(
        &west,
        "corelog-promotions",
        json!({ "max.message.bytes": "100" }),
    );
    fail(
        "switchover orders --accept-deleted --timeout 1s",
        &east,
        &west,
    );
    east.publish("orders", &[("a", "still writable")]);
    set(
        &west,
        "corelog-promotions",
        json!({ "max.message.bytes": "100000" }),
    );
    let _mirror = start(&east, &west);
    succeed("switchover orders --accept-deleted", Some(&east), &west);
    wait::for_state(|| committed(&west, "abandoned"), |offset| *offset == 1);
}

#[test]
fn switchover_is_canceled_by_a_new_topic_or_a_forced_promotion() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    for topic in ["orders", "visits"] {
        east.create_topic(topic, 1, json!({}));
    }
    let _mirror = start(&east, &west);
    let mut producer = Producer::new(&east.cluster.addresses(), "payer", 0);
    producer.run("init");
    // An open transaction holds up the switchover until `action` is done.
    let mut interfere = |action: &dyn Fn()| {
        wait_until_copied(&east, &west);
        producer.run("add write");
        let topics = status(&east, &west);
        let orders = topics.iter().find(|row| row["topic"] == "orders").unwrap();
        assert!(orders["partitions"][0]["seconds"].is_f64(), "{orders}");
        let mut switchover = command("switchover *", Some(&east), &west);
        let switchover = switchover.stderr(Stdio::piped()).spawn().unwrap();
        wait::for_state(
            || east.get("/v1/topics/visits").to_string(),
            |description| description.contains(&"0".repeat(32)),
        );
        action();
        producer.run("commit");
        let output = switchover.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        east.publish("visits", &[("a", "writable again")]);
        String::from_utf8(output.stderr).unwrap()
    };
    let error = interfere(&|| {
        east.create_topic("late", 1, json!({}));
    });
    assert!(error.contains("topic late was created during"), "{error}");
    let error = interfere(&|| drop(succeed("promote orders --force", None, &west)));
    assert!(error.contains("run `corelog mirror failback`"), "{error}");
    assert!(publish_error(&east, "orders").contains("topic_read_only"));
}

/// The `corelog.mirror.source` of a mirror of the topic `orders`.
fn source_id(fixture: &Fixture) -> String {
    let request = DescribeMirrorRequest {
        topics: vec!["orders".into()],
        ..DescribeMirrorRequest::default()
    };
    let response = fixture.broker().kafka().unwrap().request(&request, 0);
    response.unwrap().topics[0].topic_id.to_string()
}

/// Moves the consumer group `billing` and the share group `workers` in `orders` like a mirror of `source`, and waits until their
/// coordinators respond with `expected`.
#[track_caller]
fn write_offsets(
    fixture: &Fixture,
    source: &str,
    partitions: i32,
    offset: i64,
    expected: ErrorCode,
) {
    let commits = (0..partitions).map(|partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_offset: offset,
        ..OffsetCommitRequestPartition::default()
    });
    let commit = OffsetCommitRequest {
        group_id: "billing".into(),
        topics: vec![OffsetCommitRequestTopic {
            name: "orders".into(),
            partitions: commits.collect(),
            mirror_source: source.into(),
            ..OffsetCommitRequestTopic::default()
        }],
        ..OffsetCommitRequest::default()
    };
    let resets = (0..partitions).map(|partition_index| AlterShareOffsetsPartition {
        partition_index,
        start_offset: offset,
    });
    let reset = AlterShareGroupOffsetsRequest {
        group_id: "workers".into(),
        topics: vec![AlterShareOffsetsTopic {
            topic_name: "orders".into(),
            partitions: resets.collect(),
            mirror_source: source.into(),
        }],
    };
    for is_share in [false, true] {
        let send = |broker: &Broker| {
            let mut kafka = broker.kafka().unwrap();
            if !is_share {
                let response = kafka.request(&commit, 8).unwrap();
                return Vec::from_iter(
                    response.topics[0]
                        .partitions
                        .iter()
                        .map(|partition| partition.error_code),
                );
            }
            let response = kafka.request(&reset, 0).unwrap();
            match response.responses.first() {
                Some(topic) => Vec::from_iter(
                    topic
                        .partitions
                        .iter()
                        .map(|partition| partition.error_code),
                ),
                None => vec![response.error_code],
            }
        };
        wait::for_state(
            || Vec::from_iter(fixture.cluster.brokers.iter().map(send)),
            |responses| {
                responses
                    .iter()
                    .any(|codes| codes.iter().all(|code| *code == expected))
            },
        );
    }
}

/// Sets `share.auto.offset.reset` of the group `workers` like a mirror of `source`, and waits for the response `expected`.
#[track_caller]
fn write_setting(fixture: &Fixture, source: &str, value: Option<&str>, expected: ErrorCode) {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalAlterConfigsResource {
            resource_type: 32,
            resource_name: "workers".into(),
            configs: vec![IncrementalAlterableConfig {
                name: "share.auto.offset.reset".into(),
                config_operation: value.is_none().into(),
                value: value.map(Into::into),
            }],
        }],
        validate_only: false,
        mirror_source: source.into(),
        mirror_topic: "orders".into(),
    };
    wait::for_state(
        || {
            fixture
                .broker()
                .kafka()
                .unwrap()
                .request(&request, 1)
                .unwrap()
        },
        |response| response.responses[0].error_code == expected,
    );
}

#[test]
fn promoted_topic_rejects_the_group_offsets_of_a_mirror() {
    let east = Fixture::standalone();
    let mut west = Fixture::zones();
    east.create_topic("orders", 3, json!({}));
    let messages = (0..6).map(|index| json!({ "partition": index % 3, "payload": "order" }));
    east.publish_json("orders", messages.collect());
    let mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    drop(mirror);
    let source = source_id(&east);
    let frozen = "0".repeat(32);
    let offsets = |west: &Fixture| ["billing", "workers"].map(|group| committed(west, group));
    write_offsets(&west, &source, 3, 1, ErrorCode::NONE);
    write_setting(&west, &source, None, ErrorCode::NONE);
    write_offsets(&west, &frozen, 3, 0, ErrorCode::INVALID_REQUEST);
    wait::for_state(|| offsets(&west), |offsets| *offsets == [1, 1]);

    write_offsets(&east, "", 3, 2, ErrorCode::NONE);
    succeed("switchover orders", Some(&east), &west);
    for stale in [&source, &frozen] {
        write_offsets(&west, stale, 3, 1, ErrorCode::INVALID_REQUEST);
        write_setting(&west, stale, Some("earliest"), ErrorCode::INVALID_REQUEST);
    }
    wait::for_state(|| offsets(&west), |offsets| *offsets == [2, 2]);

    // A mirror learns from this listing that the listings of the brokers are incomplete.
    let request = ListGroupsRequest {
        is_cluster_wide: true,
        ..ListGroupsRequest::default()
    };
    let list = |broker: &Broker| broker.kafka().unwrap().request(&request, 5).unwrap();
    for broker in &west.cluster.brokers {
        wait::for_state(
            || list(broker),
            |response| response.error_code.is_none() && response.groups.len() == 2,
        );
    }
    for broker in &mut west.cluster.brokers[1..] {
        broker.kill9().unwrap();
    }
    wait::for_state(
        || list(west.broker()),
        |response| !response.error_code.is_none(),
    );
}

#[test]
fn switchover_copies_groups_completely_or_fails() {
    let east = Fixture::standalone();
    let west = Fixture::standalone();
    let settings = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    for group in ["reminders", "unstarted"] {
        east.call("PATCH", &format!("/v1/groups/{group}/settings"), &settings);
    }
    for topic in ["jobs", "orders"] {
        east.create_topic(topic, 1, json!({ "retention.ms": "604800000" }));
    }
    east.publish("orders", &[("a", "1"), ("a", "2")]);
    let jobs = json!([
        { "message_key": "a", "payload": "tomorrow", "delay_ms": 86_400_000 },
        { "message_key": "b", "payload": "now" },
    ]);
    east.publish_json("jobs", jobs);
    east.ack("reminders", &east.lease("reminders", "jobs", 1));
    let mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    wait::for_state(
        || {
            west.request("GET", "/v1/groups/unstarted/settings", &Value::Null)
                .1
        },
        |copy| copy["settings"] == settings["settings"],
    );
    drop(mirror);

    // The short timeout may also cancel an attempt for another reason.
    let wait_for_failure = |topic: &str, message: &str| {
        let arguments = format!("switchover {topic} --timeout 500ms");
        wait::for_state(
            || fail(&arguments, &east, &west),
            |output| output.contains(message),
        );
    };
    // Unlike a purge, retention leaves the group its copy of the delayed message.
    let retention = json!({ "settings": { "retention.ms": "3000" } });
    east.call("PATCH", "/v1/topics/jobs", &retention);
    wait::for_state(
        || east.request("GET", "/v1/topics/jobs", &Value::Null).1,
        |topic| topic["partition_states"][0]["log_start_offset"] == 2,
    );
    wait_for_failure("jobs", "group reminders has a delayed or failed message");
    // The command fails before it freezes the source, instead of waiting for its timeout.
    let mut switchover = command("switchover jobs --timeout 1h", Some(&east), &west);
    let mut switchover = Running(switchover.spawn().unwrap());
    let exit = wait::for_value("the switchover ends", || switchover.0.try_wait().unwrap());
    assert_eq!(exit.code(), Some(1));

    // The group has no committed offset yet.
    let mut producer = Producer::new(&east.cluster.addresses(), "payer", 0);
    producer.run("init group offset");
    wait_for_failure("orders", "group payer has offsets in an open transaction");
    producer.run("commit");

    // A switchover is interrupted after a mirror has written old offsets and both topics have been frozen.
    write_offsets(&east, "", 1, 2, ErrorCode::NONE);
    write_offsets(&west, &source_id(&east), 1, 1, ErrorCode::NONE);
    let frozen = json!({ "settings": { "corelog.mirror.source": "0".repeat(32) } });
    for fixture in [&east, &west] {
        fixture.call("PATCH", "/v1/topics/orders", &frozen);
    }
    succeed("switchover orders", Some(&east), &west);
    let offsets = ["billing", "workers", "payer"].map(|group| committed(&west, group));
    assert_eq!(offsets, [2, 2, 1]);
}

#[test]
fn mirror_stores_each_record_once_despite_crashes_and_a_second_process() {
    let mut source = Fixture::zones();
    let mut target = Fixture::zones();
    source.create_topic("orders", 3, json!({}));
    let load = Load::start(&source.cluster.addresses(), "orders", 3);
    let mut mirrors = vec![start(&source, &target), start(&source, &target)];
    let copied = |target: &Fixture| {
        let topic = target.request("GET", "/v1/topics/orders", &Value::Null).1;
        [0, 1, 2].map(|partition| topic["partition_states"][partition]["high_watermark"].as_i64())
    };
    for round in 0..3 {
        let before = copied(&target);
        wait::for_state(
            || copied(&target),
            |now| (0..3).all(|partition| now[partition] > before[partition].max(Some(0))),
        );
        match round {
            0 => target.cluster.brokers[0].kill9().unwrap(),
            1 => source.cluster.brokers[1].kill9().unwrap(),
            _ => mirrors = vec![start(&source, &target)],
        }
    }
    load.check();
    wait_until_copied(&source, &target);
    drop(mirrors);
    for (partition, end) in (0..).zip(copied(&source)) {
        let [original, copy] = [&source, &target].map(|fixture| {
            records::read(
                &fixture.cluster.addresses(),
                "orders",
                partition,
                end.unwrap(),
            )
        });
        assert!(original == copy, "partition {partition} differs");
    }
}

//! Mirrors between two clusters, as specified in `docs/mirror.md`.

use std::process::{Child, Command, Output};

use corelog_tests::broker::binary;
use corelog_tests::wait;
use corelog_tests::zones::load::Load;
use serde_json::{Value, json};

use crate::delivery::{Fixture, payloads};
use crate::kafka::transactions::Producer;

/// A `corelog mirror run`, which is killed on drop.
struct Running(Child);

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
                .flat_map(|it| [flag.into(), it.cluster.addresses().join(",")]),
        );
    }
    command
}

fn start(source: &Fixture, target: &Fixture) -> Running {
    let mut command = command("run * --interval 100ms", Some(source), target);
    Running(command.spawn().unwrap())
}

fn rows(output: &Output) -> Vec<Value> {
    let lines = str::from_utf8(&output.stdout).unwrap().lines();
    lines.map(|it| serde_json::from_str(it).unwrap()).collect()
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

fn status(source: &Fixture, target: &Fixture) -> Vec<Value> {
    rows(
        &command("status * --json", Some(source), target)
            .output()
            .unwrap(),
    )
}

#[track_caller]
fn wait_until_copied(source: &Fixture, target: &Fixture) {
    let is_copied = |it: &Value| it["state"] == "mirroring" && it["records"] == 0;
    wait::for_state(
        || status(source, target),
        |it| !it.is_empty() && it.iter().all(is_copied),
    );
}

/// The committed messages of a topic, without the fields that differ between clusters.
fn read(fixture: &Fixture, topic: &str, count: usize) -> Vec<Value> {
    let group = format!("reader-{topic}");
    let settings =
        json!({ "share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed" });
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
        Vec::from_iter(messages.map(|it| json!(fields.map(|name| it[name].clone()))));
    messages.sort_by_key(|it| (it[0].as_u64(), it[1].as_u64()));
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
    let (source, target) = (Fixture::standalone(), Fixture::standalone());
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

    source.create_topic("videos", 1, json!({}));
    let video = "frame ".repeat(100_000);
    let mut file = target.broker().data_directory();
    file.set_file_name("video");
    std::fs::write(&file, &video).unwrap();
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

    source.create_topic("jobs", 1, json!({ "corelog.on_failure": "pause-key" }));
    let settings = json!({ "settings": { "share.auto.offset.reset": "earliest" } });
    source.call("PATCH", "/v1/groups/workers/settings", &settings);
    source.publish("jobs", &[("a", "done"), ("b", "poison"), ("b", "waiting")]);
    let leased = source.lease("workers", "jobs", 2);
    source.ack("workers", &leased[..1]);
    source.nack("workers", &leased[1..], "permanent", "invalid");

    let before = status(&source, &target);
    let orders = before.iter().find(|it| it["topic"] == "orders").unwrap();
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
    wait::for_state(|| committed(&target, "billing"), |it| *it == 4);
    wait::for_state(|| committed(&target, "workers"), |it| *it == 1);
    let change = json!({ "partitions": 2, "settings": { "retention.ms": "86400456" } });
    source.call("PATCH", "/v1/topics/orders", &change);
    wait::for_state(
        || target.get("/v1/topics/orders"),
        |it| {
            let partitions = &it["partition_states"];
            it.to_string().contains("86400456")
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
    let (east, west) = (Fixture::standalone(), Fixture::standalone());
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
fn forced_promotion_reports_the_tail_and_failback_detects_divergence() {
    let (mut east, west) = (Fixture::standalone(), Fixture::standalone());
    for topic in ["complete", "orders"] {
        east.create_topic(topic, 1, json!({}));
        east.publish(topic, &[("a", "copied")]);
    }
    let mirror = start(&east, &west);
    wait_until_copied(&east, &west);
    drop(mirror);
    east.publish("orders", &[("a", "lost"), ("a", "lost")]);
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
    ];
    assert_eq!(
        (diverged.status.code(), rows(&diverged)),
        (Some(1), expected.into())
    );
    assert!(publish_error(&east, "orders").contains("topic_read_only"));

    succeed("failback orders --delete-diverged", Some(&west), &east);
    let _mirror = start(&west, &east);
    wait_until_copied(&west, &east);
    succeed("switchover *", Some(&west), &east);
    assert_eq!(read(&east, "orders", 4), read(&west, "orders", 4));
}

#[test]
fn mirror_stores_each_record_once_despite_crashes_and_a_second_process() {
    let (mut source, mut target) = (Fixture::zones(), Fixture::zones());
    source.create_topic("orders", 3, json!({}));
    let load = Load::start(&source.cluster.addresses(), "orders", 3);
    let mut mirrors = vec![start(&source, &target), start(&source, &target)];
    let copied = |target: &Fixture| {
        let topic = target.request("GET", "/v1/topics/orders", &Value::Null).1;
        [0, 1, 2].map(|it| topic["partition_states"][it]["high_watermark"].as_i64())
    };
    for round in 0..3 {
        let before = copied(&target);
        wait::for_state(
            || copied(&target),
            |now| (0..3).all(|it| now[it] > before[it].max(Some(0))),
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
        let [original, copy] = [&source, &target].map(|it| {
            corelog_tests::zones::load::read(
                &it.cluster.addresses(),
                "orders",
                partition,
                end.unwrap(),
            )
        });
        assert!(original == copy, "partition {partition} differs");
    }
}

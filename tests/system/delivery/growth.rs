//! Share groups on a topic that grows, as specified in `docs/partitions.md`.

use std::collections::BTreeMap;

use corelog_client::batch::partition_for_key;
use corelog_harness::wait;
use serde_json::{Value, json};

use super::{Fixture, payloads};

const KEYS: usize = 40;

/// Requests `total` partitions until the topic has them.
fn grow(fixture: &Fixture, topic: &str, total: u64) {
    let path = format!("/v1/topics/{topic}");
    wait::until("the partitions are added", || {
        fixture.request("PATCH", &path, &json!({ "partitions": total }));
        fixture.get(&path)["partitions"] == total
    });
}

/// Publishes one message for each of [`KEYS`] keys.
fn publish_to_all_keys(fixture: &Fixture, topic: &str, payload: &str) {
    let message = |index| json!({ "message_key": format!("k{index}"), "payload": payload });
    fixture.publish_json(topic, (0..KEYS).map(message).collect());
}

fn version(message: &Value) -> [u64; 2] {
    ["epoch", "offset"].map(|field| message["version"][field].as_u64().unwrap())
}

#[test]
fn versions_of_a_key_ascend_while_its_topic_grows() {
    let fixture = Fixture::standalone();
    for topic in ["murmur2", "routed"] {
        let settings =
            json!({ "corelog.on_failure": "converge-by-version", "corelog.partitioner": topic });
        fixture.create_topic(topic, 2, settings);
        let mut versions = BTreeMap::new();
        for total in [2, 4, 8] {
            grow(&fixture, topic, total);
            publish_to_all_keys(&fixture, topic, "value");
            // The earlier messages stay leased, and hold nothing back.
            for message in fixture.lease("sink", topic, KEYS) {
                let key = message["message_key"].to_string();
                let previous = versions.insert(key, version(&message));
                assert!(previous < Some(version(&message)), "{message}");
            }
        }
    }
    let (_, problem) = fixture.request("PATCH", "/v1/topics/murmur2", &json!({ "partitions": 9 }));
    assert!(problem.to_string().contains("multiple of 8"), "{problem}");
}

/// The keys that murmur2 maps to partition 3 of 4, and so to partition 1 of 2.
fn keys_that_move_twice() -> impl Iterator<Item = String> {
    let keys = (0..).map(|index| format!("moved-{index}"));
    keys.filter(|key| partition_for_key(key.as_bytes(), 4.try_into().unwrap()) == 3)
}

/// Polls, without receiving a message, until the group `g` lists `count` held keys of the topic `t`.
#[track_caller]
fn await_held_keys(fixture: &Fixture, count: usize) -> Vec<Value> {
    wait::for_value("the keys are held", || {
        assert_eq!(fixture.poll("g", "t", 10), [Value::Null; 0]);
        let listed = fixture.get("/v1/groups/g/paused-keys?topic=t");
        let mut keys = listed["paused"].as_array().unwrap().clone();
        keys.retain(|key| !key["waits_for"].is_null());
        (keys.len() == count).then_some(keys)
    })
}

/// Leases and acknowledges `count` messages of the group `g`, which must have this payload.
#[track_caller]
fn finish(fixture: &Fixture, count: usize, payload: &str) {
    let messages = fixture.lease("g", "t", count);
    assert_eq!(payloads(&messages), vec![payload; count]);
    fixture.ack("g", &messages);
}

fn run(fixture: &Fixture, script: &str) -> String {
    crate::readme::run(script, &fixture.cluster.addresses().join(","))
}

/// Grows twice beside a paused and a delayed key. `fail` restarts or stops brokers.
fn only_unfinished_keys_wait(mut fixture: Fixture, fail: fn(&mut Fixture)) {
    fixture.create_topic("t", 1, json!({ "corelog.on_failure": "pause-key" }));
    let mut keys = keys_that_move_twice();
    let (paused, delayed) = (keys.next().unwrap(), keys.next().unwrap());
    let messages = json!([
        { "message_key": paused, "payload": "first" },
        { "message_key": delayed, "payload": "first", "delay_ms": 3_600_000 },
    ]);
    fixture.publish_json("t", messages);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    for (total, payload) in [(2, "second"), (4, "third")] {
        grow(&fixture, "t", total);
        fixture.publish("t", &[(&paused, payload), (&delayed, payload)]);
        publish_to_all_keys(&fixture, "t", "other");
        finish(&fixture, KEYS, "other");
    }
    let held = await_held_keys(&fixture, 4);
    assert_eq!(held[2]["partition"], 3);
    assert_eq!(held[2]["message_key"], *paused);
    assert_eq!(held[2]["waits_for"], json!({ "partition": 0, "offset": 0 }));
    let described = run(&fixture, "corelog group describe g");
    assert!(described.contains("t/3 holds 2 keys"), "{described}");
    let listed = run(&fixture, "corelog group paused g --topic t");
    assert!(listed.contains("held for partition 0 offset 1"), "{listed}");

    fail(&mut fixture);
    assert_eq!(await_held_keys(&fixture, 4), held);
    publish_to_all_keys(&fixture, "t", "other");
    finish(&fixture, KEYS, "other");
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "t", "message_key": paused }),
    );
    finish(&fixture, 1, "second");
    finish(&fixture, 1, "third");
    await_held_keys(&fixture, 2);
    fixture.post(
        "/v1/groups/g/keys:skip",
        json!({ "topic": "t", "message_key": delayed }),
    );
    finish(&fixture, 1, "second");
    finish(&fixture, 1, "third");
}

#[test]
fn only_unfinished_keys_wait_across_a_restart() {
    only_unfinished_keys_wait(Fixture::standalone(), Fixture::restart);
}

#[test]
fn only_unfinished_keys_wait_across_a_zone_failure() {
    only_unfinished_keys_wait(Fixture::zones(), |fixture| {
        fixture.move_leader("t", 2);
        fixture.cluster.brokers[2].kill9().unwrap();
    });
}

#[test]
fn source_with_too_many_keys_to_list_holds_back_only_those() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.on_failure": "pause-key" }));
    let keys = Vec::from_iter(keys_that_move_twice().take(1_500));
    for keys in keys.chunks(500) {
        let delayed = |key| json!({ "message_key": key, "payload": "old", "delay_ms": 3_600_000 });
        fixture.publish_json("t", keys.iter().map(delayed).collect());
    }
    grow(&fixture, "t", 4);
    fixture.publish("t", &[(&keys[0], "new"), (&keys[1_499], "new")]);
    publish_to_all_keys(&fixture, "t", "other");
    finish(&fixture, KEYS, "other");
    await_held_keys(&fixture, 2);
}

#[test]
fn moved_key_keeps_its_order_through_a_redrive_and_a_reset() {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.on_failure": "pause-key", "corelog.partitioner": "routed" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("hot", "1"), ("hot", "2")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    let moved = run(&fixture, "corelog topic alter t --move-key hot");
    assert!(moved.contains("the new partition 1"), "{moved}");
    let repeated = run(
        &fixture,
        "corelog topic alter t --move-key hot 2>&1 || true",
    );
    assert!(repeated.contains("already has partition 1"), "{repeated}");
    fixture.publish("t", &[("hot", "3")]);
    await_held_keys(&fixture, 1);
    await_dead_letters(&fixture, 1);
    fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
    for payload in ["1", "2", "3"] {
        finish(&fixture, 1, payload);
    }

    fixture.post(
        "/v1/groups/g/offsets:reset",
        json!({ "topic": "t", "to": "earliest" }),
    );
    for payload in ["1", "2"] {
        let replayed = fixture.lease("g", "t", 1);
        assert_eq!(payloads(&replayed), [payload]);
        await_held_keys(&fixture, 1);
        fixture.ack("g", &replayed);
    }
    finish(&fixture, 1, "3");
}

#[test]
fn reset_of_a_source_alone_holds_its_keys_again() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.on_failure": "pause-key" }));
    let key = keys_that_move_twice().next().unwrap();
    for (total, payload) in [(1, "first"), (2, "second"), (4, "third")] {
        grow(&fixture, "t", total);
        fixture.publish("t", &[(&key, payload)]);
        finish(&fixture, 1, payload);
    }
    fixture.post(
        "/v1/groups/g/offsets:reset",
        json!({ "topic": "t", "to": "earliest", "partitions": [0] }),
    );
    fixture.publish("t", &[(&key, "fourth")]);
    let replayed = fixture.lease("g", "t", 1);
    assert_eq!(payloads(&replayed), ["first"]);
    assert_eq!(await_held_keys(&fixture, 1)[0]["partition"], 3);
    fixture.ack("g", &replayed);
    finish(&fixture, 1, "fourth");
}

#[test]
fn delayed_message_that_blocks_its_key_is_listed_and_skipped() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.on_failure": "pause-key" }));
    let delayed = json!([{ "message_key": "alice", "payload": "late", "delay_ms": 3_600_000 }]);
    fixture.publish_json("t", delayed);
    fixture.publish("t", &[("alice", "next"), ("bob", "other")]);
    finish(&fixture, 1, "other");
    let entry = &fixture.get("/v1/groups/g/paused-keys?topic=t")["paused"][0];
    assert_eq!(entry["message_key"], "alice", "{entry}");
    assert_eq!(entry["waiting"], 1, "{entry}");
    assert!(entry["error_class"].is_null() && entry["retry_at_ms"].is_u64());
    let listed = run(&fixture, "corelog group paused g --topic t");
    assert!(listed.contains("(delayed)"), "{listed}");
    run(&fixture, "corelog group skip g --topic t --key alice");
    finish(&fixture, 1, "next");
}

fn await_dead_letters(fixture: &Fixture, count: usize) {
    wait::until("the dead letters are published", || {
        let listed = fixture.get("/v1/groups/g/dead-letters?topic=t");
        listed["dead_letters"].as_array().unwrap().len() == count
    });
}

#[test]
fn shadow_group_in_an_added_partition_does_not_wait_for_its_source() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.on_failure": "pause-key" }));
    fixture.publish("t", &[("leased", "old")]);
    fixture.lease("g", "t", 1);
    grow(&fixture, "t", 2);
    fixture.publish("t", &[(&keys_that_move_twice().next().unwrap(), "new")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    await_dead_letters(&fixture, 1);
    fixture.post(
        "/v1/groups/g/redrives",
        json!({ "topic": "t", "shadow_group": "shadow" }),
    );
    let redriven = fixture.lease("shadow", "t", 1);
    assert_eq!(redriven[0]["partition"], 1);
}

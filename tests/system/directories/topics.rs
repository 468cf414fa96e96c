//! What topics store beside their records: deduplication windows, cutovers, slots, remote segments and a mirror's source.

use std::process::Command;

use corelog_cluster::BrokerProcess;
use corelog_harness::broker::binary;
use corelog_harness::scratch::Scratch;
use corelog_harness::wait;
use corelog_steps::delivery::growth::grow;
use corelog_steps::delivery::payloads;
use corelog_steps::group_growth::withheld;
use corelog_steps::partitions::{key_of, wait_for_cutover};
use corelog_steps::payloads::LARGE_BYTES;
use serde_json::{Value, json};

use super::{HOUR_MS, Kind, Site, is_first_release};
use crate::delivery::Fixture;

#[rustfmt::skip]
pub const KINDS: &[Kind] = &[
    Kind { name: "deduplicated", write: write_window, check: check_window, check_later: Some(check_window_later) },
    Kind { name: "grown", write: write_grown, check: check_grown, check_later: None },
    Kind { name: "routed", write: write_routed, check: check_routed, check_later: None },
    Kind { name: "versioned", write: write_versioned, check: check_versioned, check_later: None },
    Kind { name: "objects", write: write_objects, check: check_objects, check_later: Some(assert_objects) },
    Kind { name: "mirrored", write: write_mirror, check: check_mirror, check_later: None },
];

/// Publishes one message, and returns its result.
#[track_caller]
fn publish(fixture: &Fixture, topic: &str, message: Value) -> Value {
    let path = format!("/v1/topics/{topic}/messages:publish");
    fixture.post(&path, json!({ "messages": [message] }))["messages"][0].take()
}

fn pay(site: &Site, id: &str) -> Value {
    let message = json!({ "message_key": "a", "message_id": id, "payload": "100" });
    publish(&site.zones, "deduplicated", message)["status"].take()
}

/// A window with the id of a deleted message, which only the producer snapshot has, and that of a retained one.
fn write_window(site: &Site) -> Value {
    let queue = site.queue("deduplicated").create("key");
    queue.configure_topic(json!({ "corelog.deduplication.window.ms": HOUR_MS.to_string() }));
    assert_eq!(pay(site, "deleted"), "stored");
    queue.expire_messages();
    assert_eq!(pay(site, "retained"), "stored");
    Value::Null
}

fn check_window(site: &Site, _: &Value) {
    let statuses = ["deleted", "retained", "new"].map(|id| pay(site, id));
    assert_eq!(statuses, ["duplicate", "duplicate", "stored"]);
}

fn check_window_later(site: &Site) {
    // Only a snapshot has the times of the ids. The window of one that is replayed from a segment may start again.
    wait::for_state(|| pay(site, "deleted"), |status| status == "stored");
}

fn commit(fixture: &Fixture, group: &str, topic: &str, offset: u64) {
    let body = json!({ "topic": topic, "offsets": [{ "partition": 0, "offset": offset }] });
    fixture.post(&format!("/v1/groups/{group}/offsets:commit"), body);
}

/// Publishes a message before and after its key moves to partition 1.
fn move_key(site: &Site, name: &'static str, before_growth: impl FnOnce()) {
    let key = key_of(1, 2);
    site.zones.publish(name, &[(&key, "before")]);
    before_growth();
    grow(&site.zones, name, 2);
    wait_for_cutover(&site.zones, name);
    site.zones.publish(name, &[(&key, "after")]);
}

/// An ordered topic whose added partition waits for a share group and for a consumer group.
fn write_grown(site: &Site) -> Value {
    let queue = site.queue("grown").create("key");
    move_key(site, "grown", || {
        queue.reject(&["before"]);
        commit(&site.zones, "grown-readers", "grown", 0);
    });
    assert_eq!(site.zones.poll("grown", "grown", 10), [Value::Null; 0]);
    queue.await_paused(&["/waits_for/offset"], json!([[null], [0]]));
    site.zones.get("/v1/topics/grown")["slots"].take()
}

fn check_grown(site: &Site, slots: &Value) {
    let queue = site.queue("grown");
    assert_slots(site, "grown", slots);
    queue.await_paused(
        &["/partition", "/waits_for/offset"],
        json!([[0, null], [1, 0]]),
    );
    assert_eq!(site.zones.poll("grown", "grown", 10), [Value::Null; 0]);
    queue.post("redrives", json!({}));
    queue.finish(&["before"]);
    assert_eq!(queue.finish(&["after"])[0]["partition"], 1);

    let readers = || withheld(&site.zones, "grown-readers");
    wait::for_state(readers, |withheld| withheld[0]["cutover_offset"] == 1);
    for payload in ["before", "after"] {
        let messages = wait::for_value(payload, || {
            let fetch = json!({ "topic": "grown", "max_wait_ms": 300 });
            Some(site.zones.fetch("grown-readers", fetch)).filter(|messages| !messages.is_empty())
        });
        assert_eq!(payloads(&messages), [payload]);
        commit(&site.zones, "grown-readers", "grown", 1);
    }
}

#[track_caller]
fn assert_slots(site: &Site, topic: &str, stored: &Value) {
    let slots = site.zones.get(&format!("/v1/topics/{topic}"))["slots"].take();
    for field in ["epoch", "hash_seed", "ranges", "cutovers"] {
        assert!(
            !stored[field].is_null() && slots[field] == stored[field],
            "{slots}, not {stored}"
        );
    }
}

/// The partitions that a publish chooses for some keys.
fn route_keys(site: &Site) -> Value {
    Value::from_iter((0..40).map(|number| {
        let message = json!({ "message_key": format!("k{number}"), "payload": "" });
        publish(&site.zones, "routed", message)["partition"].take()
    }))
}

/// A routed topic that has grown from two partitions to three.
fn write_routed(site: &Site) -> Value {
    let settings = json!({ "corelog.order": "key", "corelog.partitioner": "routed" });
    site.zones.create_topic("routed", 2, settings);
    route_keys(site);
    grow(&site.zones, "routed", 3);
    wait_for_cutover(&site.zones, "routed");
    json!({ "partitions": route_keys(site), "slots": site.zones.get("/v1/topics/routed")["slots"] })
}

fn check_routed(site: &Site, stored: &Value) {
    assert_slots(site, "routed", &stored["slots"]);
    assert_eq!(route_keys(site), stored["partitions"]);
}

/// A versioned topic that has grown. The group has not received the message from before that.
fn write_versioned(site: &Site) -> Value {
    site.queue("versioned").create("version");
    move_key(site, "versioned", || {});
    let mut messages = site.zones.lease("first-versions", "versioned", 2);
    messages.sort_by_key(|message| message["partition"].as_u64());
    versions(&messages)
}

fn versions(messages: &[Value]) -> Value {
    Value::from_iter(messages.iter().map(|message| message["version"].clone()))
}

fn check_versioned(site: &Site, stored: &Value) {
    assert_ne!(stored[0], stored[1]);
    let messages = site.queue("versioned").finish(&["before", "after"]);
    assert_eq!(versions(&messages), *stored);
}

/// The payloads of the topic `objects`. Only the first is above the inline limit, and only the last two are on the drives.
fn object_payloads() -> [Vec<u8>; 5] {
    [
        (1, LARGE_BYTES),
        (2, 40_000),
        (3, 40_000),
        (4, 40_000),
        (5, 10),
    ]
    .map(|(byte, size)| vec![byte; size])
}

fn publish_raw(fixture: &Fixture, payload: &[u8]) {
    let path = "/v1/topics/objects/messages:publish";
    let header = "content-type: application/octet-stream\r\n";
    wait::until("the payload is published", || {
        let mut http = fixture.broker().http().unwrap();
        let response = http.request_with("POST", path, header, payload).unwrap();
        assert!(
            matches!(response.status, 200 | 503),
            "{:?}",
            response.json()
        );
        response.status == 200
    });
}

/// Waits until a message of partition 0 can be read, and compares its payload.
#[track_caller]
pub fn assert_payload(fixture: &Fixture, topic: &str, offset: usize, payload: &[u8]) {
    let path = format!("/v1/topics/{topic}/partitions/0/messages/{offset}");
    let response = wait::for_value(&path, || {
        let mut http = fixture.broker().http().unwrap();
        let response = http.request_with("GET", &path, "accept: application/octet-stream\r\n", &[]);
        response.ok().filter(|response| response.status != 503)
    });
    assert!(
        response.body == payload,
        "{path}: status {}",
        response.status
    );
}

/// A tiered topic with a large payload, in the store of the zones and in the default store of the standalone broker.
fn write_objects(site: &Site) -> Value {
    for fixture in [&site.zones, &site.standalone] {
        let mut settings = json!({ "segment.bytes": "65536", "remote.storage.enable": "true", "local.retention.bytes": "1" });
        if !is_first_release(fixture) {
            settings["corelog.inline.max.bytes"] = json!("262144");
        }
        fixture.create_topic("objects", 1, settings);
        for payload in object_payloads() {
            publish_raw(fixture, &payload);
        }
        wait::for_state(
            || fixture.get("/v1/topics/objects")["partition_states"][0].take(),
            |state| state["remote"]["local_start_offset"] == 3,
        );
    }
    Value::Null
}

fn assert_objects(site: &Site) {
    for fixture in [&site.zones, &site.standalone] {
        for (offset, payload) in object_payloads().iter().enumerate() {
            assert_payload(fixture, "objects", offset, payload);
        }
    }
}

/// Also asserts that a topic that holds references goes on storing them.
fn check_objects(site: &Site, _: &Value) {
    assert_objects(site);
    for fixture in [&site.zones, &site.standalone] {
        let is_opt_in = |setting: &Value| {
            setting["name"] == "corelog.inline.max.bytes" && setting["value"] == "262144"
        };
        wait::for_state(
            || fixture.get("/v1/topics/objects/settings")["settings"].take(),
            |settings| settings.as_array().unwrap().iter().any(is_opt_in),
        );
        publish_raw(fixture, &vec![6; LARGE_BYTES]);
        let read = json!({ "positions": [{ "partition": 0, "offset": 5 }], "max_wait_ms": 10_000 });
        let messages = fixture.post("/v1/topics/objects/messages:read", read)["messages"].take();
        assert_eq!(messages[0]["payload_ref"]["size"], LARGE_BYTES);
    }
}

/// Waits until the zones have this end offset of the topic `mirrored`, and its group has reached it.
fn await_copy(site: &Site, end: u64) {
    let get = |path| site.zones.request("GET", path, &Value::Null).1;
    wait::for_state(
        || get("/v1/topics/mirrored"),
        |topic| topic["partition_states"][0]["high_watermark"] == end,
    );
    wait::for_state(
        || get("/v1/groups/mirrored-readers"),
        |group| group["partitions"][0]["committed_offset"] == end,
    );
}

/// Publishes and commits on the standalone broker, and runs a mirror until the zones have both.
fn mirror(site: &Site, payload: &str) {
    let message = json!({ "message_key": "a", "payload": payload });
    let offset = publish(&site.standalone, "mirrored", message)["offset"]
        .as_u64()
        .unwrap();
    commit(&site.standalone, "mirrored-readers", "mirrored", offset + 1);
    let mut command = Command::new(binary().unwrap());
    command.args(["mirror", "run", "mirrored", "--interval", "100ms"]);
    for (flag, fixture) in [("--source", &site.standalone), ("--target", &site.zones)] {
        command.args([flag, &fixture.cluster.addresses().join(",")]);
    }
    let scratch = Scratch::new("mirror").unwrap();
    let mut process = BrokerProcess::new(scratch.path().join("mirror.log"));
    process.spawn(command).unwrap();
    await_copy(site, offset + 1);
}

fn write_mirror(site: &Site) -> Value {
    site.standalone.create_topic("mirrored", 1, json!({}));
    mirror(site, "first");
    Value::Null
}

fn check_mirror(site: &Site, _: &Value) {
    await_copy(site, 1);
    let body = json!({ "messages": [{ "payload": "rejected" }] });
    let error = site
        .zones
        .error("/v1/topics/mirrored/messages:publish", body);
    assert_eq!(error, "topic_read_only");
    mirror(site, "second");
    assert_payload(&site.zones, "mirrored", 0, b"first");
    assert_payload(&site.zones, "mirrored", 1, b"second");
}

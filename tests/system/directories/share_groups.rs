//! What retry logs and dead-letter topics store. Each kind has a topic and a share group with its own name.

use corelog_harness::wait;
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use serde_json::{Value, json};

use super::{HOUR_MS, Kind, Site};
use crate::delivery::Fixture;

#[rustfmt::skip]
pub const KINDS: &[Kind] = &[
    Kind { name: "lanes", write: write_lanes, check: check_lanes, check_later: Some(check_lanes_later) },
    Kind { name: "leases", write: write_leases, check: check_leases, check_later: None },
    Kind { name: "delays", write: write_delays, check: check_delays, check_later: Some(check_delays_later) },
    Kind { name: "skips", write: write_skips, check: check_skips, check_later: Some(check_skips_later) },
    Kind { name: "gaps", write: write_gaps, check: check_gaps, check_later: None },
    Kind { name: "dead-letters", write: write_dead_letters, check: check_dead_letters, check_later: None },
    Kind { name: "pending-letters", write: write_pending_letters, check: check_pending_letters, check_later: None },
    Kind { name: "redrives", write: write_redrives, check: check_redrives, check_later: None },
    Kind { name: "discards", write: write_discards, check: check_discards, check_later: None },
    Kind { name: "workers", write: write_workers, check: check_workers, check_later: Some(check_workers_later) },
];

/// A topic, and the group that has its name.
#[derive(Clone, Copy)]
pub struct Queue<'a> {
    fixture: &'a Fixture,
    name: &'static str,
}

impl Site {
    pub fn queue(&self, name: &'static str) -> Queue<'_> {
        Queue {
            fixture: &self.zones,
            name,
        }
    }
}

impl Queue<'_> {
    /// Creates the topic with one partition.
    pub fn create(self, order: &str) -> Self {
        let settings = json!({ "corelog.order": order, "corelog.partitioner": "murmur2" });
        self.fixture.create_topic(self.name, 1, settings);
        self
    }

    pub fn configure_topic(self, settings: Value) {
        let path = format!("/v1/topics/{}", self.name);
        self.fixture
            .call("PATCH", &path, &json!({ "settings": settings }));
    }

    pub fn configure_group(self, settings: Value) {
        let path = format!("/v1/groups/{}/settings", self.name);
        self.fixture
            .call("PATCH", &path, &json!({ "settings": settings }));
    }

    #[track_caller]
    pub fn publish(self, messages: &[(&str, &str)]) {
        self.fixture.publish(self.name, messages);
    }

    /// Leases the next messages, which must have these payloads.
    #[track_caller]
    pub fn lease(self, expected: &[&str]) -> Vec<Value> {
        let mut messages = self.fixture.lease(self.name, self.name, expected.len());
        messages.sort_by_key(|message| (message["partition"].as_u64(), message["offset"].as_u64()));
        assert_eq!(payloads(&messages), expected);
        messages
    }

    /// Like [`Self::lease`], and acknowledges them.
    #[track_caller]
    pub fn finish(self, expected: &[&str]) -> Vec<Value> {
        let messages = self.lease(expected);
        self.fixture.ack(self.name, &messages);
        messages
    }

    /// Like [`Self::lease`], and fails them permanently.
    #[track_caller]
    pub fn reject(self, expected: &[&str]) {
        self.fixture
            .nack(self.name, &self.lease(expected), "permanent", "invalid");
    }

    /// Asserts that the group delivers a new message of a new key, and nothing else.
    #[track_caller]
    pub fn assert_nothing_else_is_ready(self) {
        self.publish(&[("probe", "probe")]);
        self.finish(&["probe"]);
        assert_eq!(
            self.fixture.poll(self.name, self.name, 10),
            [Value::Null; 0]
        );
    }

    /// Posts a request of the group that concerns the topic.
    #[track_caller]
    pub fn post(self, operation: &str, mut body: Value) -> Value {
        body["topic"] = json!(self.name);
        self.fixture
            .post(&format!("/v1/groups/{}/{operation}", self.name), body)
    }

    /// Waits until these fields of the entries of a listing have the expected values.
    #[track_caller]
    fn await_list(self, operation: &str, list: &str, fields: &[&str], expected: Value) {
        let path = format!("/v1/groups/{0}/{operation}?topic={0}", self.name);
        let observe = || {
            let listed = self.fixture.get(&path);
            let select = |entry: &Value| {
                Value::from_iter(fields.iter().map(|field| entry.pointer(field).cloned()))
            };
            Value::from_iter(listed[list].as_array().unwrap().iter().map(select))
        };
        wait::for_state(observe, |found| *found == expected);
    }

    /// `expected` has a list of `fields` for each paused key.
    #[track_caller]
    pub fn await_paused(self, fields: &[&str], expected: Value) {
        self.await_list("paused-keys", "paused", fields, expected);
    }

    /// `expected` has the payload of each dead letter, and whether it was redriven.
    #[track_caller]
    fn await_dead_letters(self, expected: Value) {
        let fields = ["/payload", "/redriven"];
        self.await_list("dead-letters", "dead_letters", &fields, expected);
    }

    /// Waits until the delivery state of partition 0 satisfies `condition`.
    #[track_caller]
    fn await_state(self, condition: impl Fn(&Value) -> bool) {
        let path = format!("/v1/groups/{}", self.name);
        let observe = || self.fixture.get(&path)["partitions"][0]["share"].take();
        wait::for_state(observe, condition);
    }

    /// Lets retention delete all messages of the topic.
    pub fn expire_messages(self) {
        self.configure_topic(json!({ "retention.bytes": "0", "segment.ms": "100" }));
        let path = format!("/v1/topics/{}", self.name);
        wait::for_state(
            || self.fixture.get(&path)["partition_states"][0].take(),
            |state| {
                state["log_start_offset"].is_u64()
                    && state["log_start_offset"] == state["high_watermark"]
            },
        );
        self.configure_topic(json!({ "retention.bytes": null, "segment.ms": null }));
    }
}

/// A key that a dead letter pauses. Its messages exist only in its lane.
fn write_lanes(site: &Site) -> Value {
    let queue = site.queue("lanes").create("key");
    queue.publish(&[("a", "poison")]);
    queue.reject(&["poison"]);
    queue.publish(&[("a", "second"), ("a", "third"), ("b", "done")]);
    queue.finish(&["done"]);
    queue.await_paused(&["/waiting"], json!([[2]]));
    queue.await_state(|state| state["lane_bytes"].as_u64() > Some(0));
    queue.await_dead_letters(json!([["poison", false]]));
    queue.expire_messages();
    Value::Null
}

fn check_lanes(site: &Site, _: &Value) {
    let queue = site.queue("lanes");
    let fields = ["/message_key", "/offset", "/error", "/waiting", "/lost"];
    queue.await_paused(&fields, json!([["a", 0, "invalid", 2, 0]]));
    queue.await_dead_letters(json!([["poison", false]]));
    queue.publish(&[("a", "fourth")]);
    queue.assert_nothing_else_is_ready();
    let wrong_offset = json!({ "topic": "lanes", "message_key": "a", "offset": 1 });
    let (_, problem) = site
        .zones
        .request("POST", "/v1/groups/lanes/keys:skip", &wrong_offset);
    assert!(
        problem.to_string().contains("nothing was skipped"),
        "{problem}"
    );
    queue.post("redrives", json!({}));
    queue.finish(&["poison"]);
    queue.finish(&["second"]);
}

fn check_lanes_later(site: &Site) {
    let queue = site.queue("lanes");
    queue.finish(&["third"]);
    queue.finish(&["fourth"]);
    queue.await_dead_letters(json!([["poison", true]]));
}

fn write_leases(site: &Site) -> Value {
    let queue = site.queue("leases").create("key");
    queue.publish(&[("a", "held"), ("b", "abandoned"), ("a", "next")]);
    queue.lease(&["held", "abandoned"])[0]["receipt"].take()
}

fn check_leases(site: &Site, receipt: &Value) {
    let queue = site.queue("leases");
    queue.assert_nothing_else_is_ready();
    let settled = site.zones.ack("leases", &[json!({ "receipt": receipt })]);
    assert_eq!(settled["results"][0]["status"], "applied");
    queue.finish(&["next"]);
    queue.await_state(|state| state["leased"] == 1);
}

/// A delayed message with a successor, and a retry.
fn write_delays(site: &Site) -> Value {
    let queue = site.queue("delays").create("key");
    let delayed = json!([{ "message_key": "a", "payload": "delayed", "delay_ms": HOUR_MS }]);
    site.zones.publish_json("delays", delayed);
    queue.publish(&[("a", "next"), ("b", "retried")]);
    let failure = json!({ "error": "busy", "delay_ms": HOUR_MS });
    site.zones
        .settle("delays", "nack", &queue.lease(&["retried"]), failure);
    queue.await_state(|state| state["delayed"] == 1 && state["retrying"] == 1);
    Value::Null
}

fn check_delays(site: &Site, _: &Value) {
    let queue = site.queue("delays");
    queue.assert_nothing_else_is_ready();
    queue.await_state(|state| state["delayed"] == 1 && state["retrying"] == 1);
}

fn check_delays_later(site: &Site) {
    let queue = site.queue("delays");
    let messages = queue.finish(&["delayed", "retried"]);
    assert_eq!([&messages[0]["attempt"], &messages[1]["attempt"]], [1, 2]);
    assert!(
        messages[1]["last_error"].to_string().contains("busy"),
        "{messages:?}"
    );
    queue.finish(&["next"]);
}

/// A skipped dead letter and a canceled delay, each with a successor.
fn write_skips(site: &Site) -> Value {
    let queue = site.queue("skips").create("key");
    let delayed = json!([{ "message_key": "a", "payload": "canceled", "delay_ms": HOUR_MS }]);
    site.zones.publish_json("skips", delayed);
    queue.publish(&[
        ("b", "skipped"),
        ("a", "after canceled"),
        ("b", "after skipped"),
    ]);
    queue.reject(&["skipped"]);
    queue.await_dead_letters(json!([["skipped", false]]));
    queue.post("keys:skip", json!({ "partition": 0, "offset": 0 }));
    queue.post("keys:skip", json!({ "message_key": "b", "offset": 1 }));
    Value::Null
}

fn check_skips(site: &Site, _: &Value) {
    let queue = site.queue("skips");
    queue.finish(&["after canceled", "after skipped"]);
    let preview = queue.post("redrives", json!({ "dry_run": true }));
    assert_eq!(
        [&preview["matched"], &preview["eligible"]],
        [1, 0],
        "{preview}"
    );
}

fn check_skips_later(site: &Site) {
    site.queue("skips").assert_nothing_else_is_ready();
}

fn write_gaps(site: &Site) -> Value {
    let queue = site.queue("gaps").create("key");
    // At this limit, the group reads nothing.
    queue.configure_topic(json!({ "corelog.dead_letter.max.per.minute": "1" }));
    queue.publish(&[("dead", "dead")]);
    queue.reject(&["dead"]);
    queue.publish(&[("a", "lost"), ("b", "lost")]);
    queue.expire_messages();
    queue.await_state(|state| state["stall"] == "gap");
    queue.configure_topic(json!({ "corelog.dead_letter.max.per.minute": null }));
    queue.publish(&[("a", "after the gap")]);
    Value::Null
}

fn check_gaps(site: &Site, _: &Value) {
    let queue = site.queue("gaps");
    queue.await_paused(&["/offset", "/lost"], json!([[0, 0], [1, 2]]));
    assert_eq!(site.zones.poll("gaps", "gaps", 10), [Value::Null; 0]);
    queue.post("keys:skip", json!({ "partition": 0 }));
    queue.finish(&["after the gap"]);
}

/// Dead letters of an unordered topic: one is redriven and finished, one is corrected and queued, and one waits.
fn write_dead_letters(site: &Site) -> Value {
    let queue = site.queue("dead-letters").create("none");
    queue.publish(&[("a", "redriven"), ("b", "wrong"), ("c", "waiting")]);
    for payload in ["redriven", "wrong", "waiting"] {
        queue.reject(&[payload]);
    }
    queue.await_dead_letters(json!([
        ["redriven", false],
        ["wrong", false],
        ["waiting", false]
    ]));
    queue.post("redrives", json!({ "message_key": "a" }));
    queue.finish(&["redriven"]);
    let correction =
        json!({ "dead_letter_partition": 0, "dead_letter_offset": 1, "payload": "corrected" });
    queue.post("dead-letters:correct", correction);
    Value::Null
}

fn check_dead_letters(site: &Site, _: &Value) {
    let queue = site.queue("dead-letters");
    queue.await_dead_letters(json!([
        ["redriven", true],
        ["wrong", true],
        ["waiting", false]
    ]));
    queue.finish(&["corrected"]);
    queue.assert_nothing_else_is_ready();
    queue.post("redrives", json!({}));
    assert_eq!(queue.finish(&["waiting"])[0]["offset"], 2);
    queue.assert_nothing_else_is_ready();
}

/// A dead letter that waits in the retry log, because the configured dead-letter topic was deleted.
fn write_pending_letters(site: &Site) -> Value {
    let queue = site.queue("pending-letters").create("none");
    site.queue("failures").create("none");
    queue.configure_group(json!({ "corelog.dead_letter.topic": "failures" }));
    queue.publish(&[("a", "pending")]);
    let leased = queue.lease(&["pending"]);
    site.zones
        .call("DELETE", "/v1/topics/failures", &Value::Null);
    site.zones
        .nack("pending-letters", &leased, "permanent", "invalid");
    queue.await_state(|state| state["dead_letters_pending"] == 1);
    Value::Null
}

fn check_pending_letters(site: &Site, _: &Value) {
    let queue = site.queue("pending-letters");
    queue.await_state(|state| state["dead_letters_pending"] == 1);
    site.queue("failures").create("none");
    queue.await_dead_letters(json!([["pending", false]]));
}

/// The payloads of a redrive, which takes a second for each.
const REDRIVEN: [&str; 6] = ["again"; 6];

/// A redrive that is paused after its first message.
fn write_redrives(site: &Site) -> Value {
    let queue = site.queue("redrives").create("none");
    queue.publish(&REDRIVEN.map(|payload| ("a", payload)));
    queue.reject(&REDRIVEN);
    queue.await_dead_letters(json!(REDRIVEN.map(|payload| (payload, false))));
    let id = queue.post("redrives", json!({ "rate_per_s": 1 }))["id"].take();
    queue.finish(&REDRIVEN[..1]);
    let pause = format!(
        "/v1/groups/redrives/redrives/{}:pause",
        id.as_str().unwrap()
    );
    assert_eq!(
        site.zones.call("POST", &pause, &Value::Null)["state"],
        "paused"
    );
    id
}

fn check_redrives(site: &Site, id: &Value) {
    let queue = site.queue("redrives");
    let path = format!("/v1/groups/redrives/redrives/{}", id.as_str().unwrap());
    let redrive = site.zones.get(&path);
    assert!(
        redrive["state"] == "paused" && redrive["rate_per_s"] == 1,
        "{redrive}"
    );
    site.zones
        .call("POST", &format!("{path}:resume"), &Value::Null);
    let messages = queue.finish(&REDRIVEN[1..]);
    assert!(
        messages
            .iter()
            .zip(1..)
            .all(|(message, offset)| message["offset"] == offset),
        "{messages:?}"
    );
    wait::for_state(
        || site.zones.get(&path),
        |redrive| redrive["state"] == "completed",
    );
    queue.assert_nothing_else_is_ready();
}

/// A discarded dead letter and an open one, in a topic that is no longer the group's dead-letter topic.
fn write_discards(site: &Site) -> Value {
    let queue = site.queue("discards").create("key");
    for (key, payload) in [("a", "open"), ("b", "discarded")] {
        queue.publish(&[(key, payload)]);
        queue.reject(&[payload]);
    }
    queue.await_dead_letters(json!([["open", false], ["discarded", false]]));
    let discarded = queue.post("dead-letters:discard", json!({ "from_offset": 1 }));
    assert_eq!(discarded["discarded"], 1);
    site.queue("later-failures").create("none");
    queue.configure_group(json!({ "corelog.dead_letter.topic": "later-failures" }));
    Value::Null
}

fn check_discards(site: &Site, _: &Value) {
    let queue = site.queue("discards");
    queue.await_paused(&["/message_key"], json!([["a"]]));
    queue.configure_group(json!({ "corelog.dead_letter.topic": null }));
    let statuses = json!([["waiting"], ["discarded"]]);
    queue.await_list("dead-letters", "dead_letters", &["/status"], statuses);
    queue.post("redrives", json!({}));
    queue.finish(&["open"]);
    queue.assert_nothing_else_is_ready();
}

/// A message that was returned with a delay, and the lease of a named worker.
fn write_workers(site: &Site) -> Value {
    let queue = site.queue("workers").create("key");
    queue.publish(&[("a", "returned")]);
    let delay = json!({ "delay_ms": HOUR_MS });
    site.zones
        .settle("workers", "return", &queue.lease(&["returned"]), delay);
    queue.publish(&[("b", "held")]);
    let fetch = json!({ "topic": "workers", "worker_id": "packer", "lease_ms": LONG_LEASE_MS });
    wait::for_value("the worker has a lease", || {
        site.zones.fetch("workers", fetch.clone()).pop()
    })
}

fn check_workers(site: &Site, held: &Value) {
    site.queue("workers").assert_nothing_else_is_ready();
    let renewal = json!({ "worker_id": "packer", "lease_ms": LONG_LEASE_MS });
    let renewed = site.zones.post("/v1/groups/workers/leases:renew", renewal);
    assert_eq!(renewed["renewed"], 1, "{renewed}");
    site.zones.ack("workers", std::slice::from_ref(held));
}

fn check_workers_later(site: &Site) {
    assert_eq!(site.queue("workers").finish(&["returned"])[0]["attempt"], 1);
}

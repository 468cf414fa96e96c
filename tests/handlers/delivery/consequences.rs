//! What a deletion, a reset or a purge says that it would discard or revive, and the workers that prevent a deletion.

mod previews;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::delivery::LONG_LEASE_MS;
use corelog_steps::message;
use corelog_wire::*;
use serde_json::{Value, json};

use super::Fixture;

fn deletion_warning(fixture: &Fixture, group: &str) -> Value {
    fixture.get(&format!("/v1/groups/{group}/deletion-preview"))["warning"].take()
}

fn reset_consequences(fixture: &Fixture, to: Value) -> Value {
    let reset = json!({ "topic": "t", "to": to, "dry_run": true });
    fixture.post("/v1/groups/g/offsets:reset", reset)["consequences"].take()
}

#[track_caller]
fn assert_mentions(text: &Value, present: &[&str], absent: &[&str]) {
    let text = text.as_str().unwrap_or_default();
    assert!(present.iter().all(|part| text.contains(part)), "{text}");
    assert!(!absent.iter().any(|part| text.contains(part)), "{text}");
}

/// Lets the HTTP workers count as stopped.
fn idle(fixture: &Fixture) {
    fixture.cluster.clock.advance(Duration::from_secs(46));
}

#[test]
fn group_is_not_deleted_while_an_http_worker_fetches() {
    for (fixture, wait_ms) in [(Fixture::standalone(), 0), (Fixture::zones(), 5_000)] {
        fixture.create_topic("t", 3, json!({}));
        fixture.publish("t", &[("a", "done")]);
        fixture.ack("g", &fixture.lease("g", "t", 1));
        let fetch = json!({ "topic": "t", "lease_ms": LONG_LEASE_MS, "max_wait_ms": wait_ms });
        let is_stopped = AtomicBool::new(false);
        let (repeated, (_, refusal)) = thread::scope(|scope| {
            let worker = scope.spawn(|| {
                let mut messages = Vec::new();
                while !is_stopped.load(Ordering::Relaxed) {
                    messages.extend(fixture.fetch("g", fetch.clone()));
                    thread::sleep(Duration::from_millis(50));
                }
                messages
            });
            let response = fixture.request("DELETE", "/v1/groups/g", &Value::Null);
            is_stopped.store(true, Ordering::Relaxed);
            (worker.join().unwrap(), response)
        });
        assert!(refusal.to_string().contains("non_empty_group"), "{refusal}");
        assert!(repeated.is_empty());
        assert_mentions(&deletion_warning(&fixture, "g"), &["create it again"], &[]);
        fixture.call("DELETE", "/v1/groups/g", &Value::Null);
    }
}

#[test]
fn deletion_reset_and_purge_name_the_work_that_they_would_discard() {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "corelog.retry.backoff.ms": "300000" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("a", "done")]);
    fixture.ack("g", &fixture.lease("g", "t", 1));
    idle(&fixture);
    assert_eq!(deletion_warning(&fixture, "g"), Value::Null);
    assert_eq!(reset_consequences(&fixture, json!("earliest")), Value::Null);

    fixture.publish("t", &[("b", "skipped"), ("c", "paused")]);
    fixture.nack("g", &fixture.lease("g", "t", 2), "permanent", "invalid");
    let skip = json!({ "topic": "t", "message_key": "b" });
    fixture.post("/v1/groups/g/keys:skip", skip);
    wait::until("the dead letters are stored", || {
        fixture.get("/v1/groups/g")["partitions"][0]["share"]["dead_letters_pending"] == 0
    });
    fixture.publish("t", &[("d", "retried"), ("e", "leased")]);
    fixture.nack("g", &fixture.lease("g", "t", 2)[..1], "transient", "busy");

    let work = ["1 dead letter", "1 lease", "retry or redrive of 1 message"];
    let skips = ["skipped or canceled"];
    let warning = deletion_warning(&fixture, "g");
    assert_mentions(&warning, &work, &[]);
    assert_mentions(&warning, &["up to 3 messages", skips[0]], &[]);
    let to_earliest = reset_consequences(&fixture, json!("earliest"));
    assert_mentions(&to_earliest, &work, &["not processed"]);
    assert_mentions(&to_earliest, &skips, &[]);
    let to_latest = reset_consequences(&fixture, json!("latest"));
    assert_mentions(&to_latest, &work, &skips);
    assert_mentions(&to_latest, &["up to 3 messages"], &[]);

    let purge = |offset: u64| {
        let offsets = json!({ "offsets": [{ "partition": 0, "offset": offset }] });
        fixture.post("/v1/topics/t/messages:preview-deletion", offsets)["warning"].take()
    };
    let purged = [
        "retry or redrive of up to 1 message",
        "up to 1 leased message",
    ];
    assert_mentions(&purge(5), &purged, &[]);
    assert_mentions(&purge(2), &["up to 2 messages"], &purged);

    // The skip still holds after a reset that does not undo it.
    let reset = json!({ "topic": "t", "to": "latest" });
    fixture.post("/v1/groups/g/offsets:reset", reset);
    let to_earliest = reset_consequences(&fixture, json!("earliest"));
    assert_mentions(&to_earliest, &skips, &work);
}

#[test]
fn dead_letters_of_a_group_without_lag_are_named() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "none" }));
    fixture.publish("t", &[("a", "poison")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    wait::until("the dead letter is stored", || {
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters"][0].is_object()
    });
    let dead_letter = ["1 dead letter"];
    assert_mentions(&deletion_warning(&fixture, "g"), &dead_letter, &[]);
    let to_earliest = reset_consequences(&fixture, json!("earliest"));
    assert_mentions(&to_earliest, &dead_letter, &[]);
    assert_eq!(reset_consequences(&fixture, json!("latest")), Value::Null);

    let mut kafka = Connection::open(&fixture.cluster.addresses()[0]).unwrap();
    let group = DescribeShareOffsetsGroup {
        group_id: "g".into(),
        topics: Some(Vec::new()),
    };
    let request = message!(DescribeShareGroupOffsetsRequest { groups: [group] });
    let work = &kafka.request(&request, 1).unwrap().groups[0].work[0];
    assert_eq!((work.topic_name.as_str(), work.dead_letters), ("t", 1));

    // A purge keeps the dead letter, and the deletion of the empty topic does not.
    let purge = json!({ "offsets": [{ "partition": 0, "offset": 1 }] });
    let preview = |body| fixture.post("/v1/topics/t/messages:preview-deletion", body);
    assert_mentions(&preview(purge.clone())["warning"], &[], &dead_letter);
    fixture.post("/v1/topics/t/messages:delete", purge);
    assert_mentions(&preview(json!({}))["warning"], &dead_letter, &["no group"]);
}

#[test]
fn purge_below_the_log_start_names_the_copies_that_it_removes() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    let delayed = json!({ "payload": "later", "delay_ms": 36_000_000 });
    fixture.publish_json("t", json!([delayed, { "payload": "now" }]));
    fixture.ack("g", &fixture.lease("g", "t", 1));
    let retention = json!({ "settings": { "retention.ms": "10000" } });
    fixture.call("PATCH", "/v1/topics/t", &retention);
    fixture.cluster.clock.advance_until("the log is empty", || {
        fixture.get("/v1/topics/t")["partition_states"][0]["log_start_offset"] == 2
    });
    let purge = json!({ "offsets": [{ "partition": 0, "offset": 2 }] });
    let preview = fixture.post("/v1/topics/t/messages:preview-deletion", purge);
    assert_mentions(&preview["warning"], &["group g has not processed 1"], &[]);
}

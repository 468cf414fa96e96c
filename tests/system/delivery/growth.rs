//! Share groups on a topic that grows, as specified in `docs/partitions.md`.

use corelog_steps::delivery::growth::{
    KEYS, await_dead_letters, await_held_keys, finish, grow, keys_that_move_twice,
    publish_to_all_keys,
};
use corelog_steps::delivery::payloads;
use serde_json::json;

use super::Fixture;

fn run(fixture: &Fixture, script: &str) -> String {
    crate::readme::run(script, &fixture.cluster.addresses().join(","))
}

/// Grows twice beside a paused and a delayed key. `fail` restarts or stops brokers.
fn only_unfinished_keys_wait(mut fixture: Fixture, fail: fn(&mut Fixture)) {
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let mut keys = keys_that_move_twice();
    let paused = keys.next().unwrap();
    let delayed = keys.next().unwrap();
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
    assert_eq!(listed.matches("(delayed until ").count(), 2, "{listed}");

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
fn moved_key_keeps_its_order_through_a_redrive_and_a_reset() {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "corelog.partitioner": "routed" });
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
    let described = run(&fixture, "corelog topic describe t");
    assert!(described.contains("CUTOVER OFFSET"), "{described}");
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
fn delayed_message_that_blocks_its_key_is_listed_and_skipped() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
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
    run(&fixture, "corelog group skip g --topic t --key alice --yes");
    finish(&fixture, 1, "next");
}

//! The isolation of suspects for HTTP workers that identify themselves.

use corelog_harness::wait;
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use serde_json::{Value, json};

use super::Fixture;

fn fetch(fixture: &Fixture, worker: &str, lease_ms: u64, wait_ms: u64) -> Vec<Value> {
    let body = json!({ "topic": "jobs", "worker_id": worker, "lease_ms": lease_ms, "max_wait_ms": wait_ms });
    fixture.fetch("workers", body)
}

fn lease(fixture: &Fixture, worker: &str, lease_ms: u64) -> Vec<Value> {
    wait::for_value("a message is leased", || {
        Some(fetch(fixture, worker, lease_ms, 300)).filter(|messages| !messages.is_empty())
    })
}

fn publish(fixture: &Fixture, partition: u32, payload: &str) {
    let messages = json!([{ "partition": partition, "payload": payload }]);
    fixture.publish_json("jobs", messages);
}

#[test]
fn worker_gets_a_suspect_only_while_it_holds_nothing_else() {
    let fixture = Fixture::zones();
    fixture.create_topic("jobs", 3, json!({ "corelog.retry.max.attempts": "1" }));
    publish(&fixture, 1, "held");
    let held = lease(&fixture, "first", LONG_LEASE_MS);
    publish(&fixture, 0, "suspect");
    for _ in 0..2 {
        lease(&fixture, "crashed", 100);
    }
    for _ in 0..8 {
        assert!(fetch(&fixture, "first", LONG_LEASE_MS, 300).is_empty());
    }
    let receipts = json!({ "receipts": [held[0]["receipt"]] });
    fixture.post("/v1/groups/workers/messages:ack", receipts);
    assert_eq!(payloads(&lease(&fixture, "first", 100)), ["suspect"]);
    wait::until("the suspect is dead-lettered", || {
        fetch(&fixture, "first", 100, 300);
        let group = fixture.get("/v1/groups/workers");
        group["partitions"][0]["share"]["dead_lettered"] == 1
    });
}

#[test]
fn suspect_is_not_leased_to_a_fetch_whose_client_may_have_left() {
    let fixture = Fixture::standalone();
    fixture.create_topic("jobs", 2, json!({}));
    publish(&fixture, 0, "suspect");
    lease(&fixture, "crashed", 100);
    lease(&fixture, "crashed", 4_000);
    // The fetch ends when the suspect is due, which is more than a second later.
    assert!(fetch(&fixture, "second", LONG_LEASE_MS, 20_000).is_empty());
    assert_eq!(lease(&fixture, "second", LONG_LEASE_MS)[0]["attempt"], 3);
}

//! Messages that retention, DeleteRecords or compaction removes before a share group has finished them.

use corelog_harness::wait;
use corelog_harness::zones::leader;
use corelog_steps::delivery::payloads;
use corelog_steps::delivery::removal::{compacted, has_record};
use serde_json::{Value, json};

use super::Fixture;

fn delete_before(fixture: &Fixture, offset: u64) {
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": offset }] });
    fixture.post("/v1/topics/t/messages:delete", offsets);
}

fn expired_records(fixture: &Fixture) -> Value {
    fixture.get("/v1/groups/g")["partitions"][0]["expired_records"].clone()
}

/// Waits until the unfinished messages are in the retry log, where they count with the overhead of a copy.
fn wait_for_copies(fixture: &Fixture, count: u64) {
    wait::until("the messages are copied", || {
        fixture.get("/v1/groups/g")["lag_bytes"].as_u64() > Some(150 * count)
    });
}

/// Rejects the first message and releases the second, and expects a dead letter and a retry.
fn expect_dead_letter_and_retry(fixture: &Fixture, leased: &[Value]) {
    fixture.nack("g", &leased[..1], "permanent", "");
    fixture.nack("g", &leased[1..], "transient", "");
    wait::until("the message is retried", || {
        payloads(&fixture.poll("g", "t", 10)).contains(&"retry")
    });
    wait::until("the dead letter is stored", || {
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters"][0]["payload"] == "dead"
    });
    assert_eq!(expired_records(fixture), 0);
}

/// The same after a purge of both messages, which leaves nothing to retry.
fn expect_dead_letter_without_retry(fixture: &Fixture, leased: &[Value]) {
    fixture.nack("g", &leased[..1], "permanent", "");
    fixture.nack("g", &leased[1..], "transient", "");
    fixture.publish("t", &[("b", "later")]);
    let later = fixture.lease("g", "t", 1);
    assert_eq!(payloads(&later), ["later"]);
    fixture.ack("g", &later);
    wait::until("the dead letter is stored", || {
        fixture.get("/v1/groups/g/dead-letters?topic=t")["dead_letters"][0]["payload"] == "dead"
    });
    assert_eq!(
        fixture.get("/v1/groups/g")["partitions"][0]["share"]["retrying"],
        0
    );
}

#[test]
fn message_that_is_deleted_during_its_lease_survives_a_restart() {
    let mut fixture = Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "corelog.retry.backoff.ms": "10" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("a", "dead"), ("b", "retry")]);
    let leased = fixture.lease("g", "t", 2);
    delete_before(&fixture, 2);
    wait_for_copies(&fixture, 2);
    // An extension is committed after the copies.
    fixture.settle("g", "extend", &leased, json!({ "lease_ms": 600_000 }));
    fixture.restart();
    expect_dead_letter_without_retry(&fixture, &leased);
}

/// Needs `CORELOG_LONG=1`: on an overloaded machine, an unplanned failover can precede the copies.
#[test]
fn message_that_is_deleted_during_its_lease_survives_a_failover() {
    if !crate::is_long() {
        return;
    }
    let mut fixture = Fixture::zones();
    let settings = json!({ "corelog.order": "key", "corelog.retry.backoff.ms": "10" });
    fixture.create_topic("t", 1, settings);
    fixture.publish("t", &[("a", "dead"), ("b", "retry")]);
    fixture.cluster.wait_fully_replicated().unwrap();
    let leased = fixture.lease("g", "t", 2);
    delete_before(&fixture, 2);
    wait_for_copies(&fixture, 2);
    fixture.settle("g", "extend", &leased, json!({ "lease_ms": 600_000 }));

    let addresses = fixture.cluster.addresses();
    let address = wait::for_value("the leader", || leader(&addresses, "t", 0));
    let index = addresses.iter().position(|other| *other == address);
    fixture.cluster.brokers[index.unwrap()].kill9().unwrap();
    expect_dead_letter_without_retry(&fixture, &leased);
}

#[test]
fn message_that_is_compacted_during_its_lease_survives_a_restart() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, compacted("none"));
    fixture.publish("t", &[("a", "dead"), ("b", "retry")]);
    let leased = fixture.lease("g", "t", 2);
    wait_for_copies(&fixture, 2);
    fixture.settle("g", "extend", &leased, json!({ "lease_ms": 600_000 }));
    fixture.publish("t", &[("a", "new"), ("b", "new")]);
    wait::until("the records are removed", || !has_record(&fixture, 1));
    fixture.restart();
    expect_dead_letter_and_retry(&fixture, &leased);
}

#[test]
fn message_that_is_leased_before_a_restart_survives_a_later_deletion() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.retry.backoff.ms": "10" }));
    fixture.publish("t", &[("a", "dead"), ("b", "retry")]);
    let leased = fixture.lease("g", "t", 2);
    fixture.restart();
    wait_for_copies(&fixture, 2);
    delete_before(&fixture, 2);
    expect_dead_letter_without_retry(&fixture, &leased);
}

#[test]
fn delay_that_leaves_too_little_retention_is_rejected() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "retention.ms": "60000" }));
    let delayed = |delay_ms| json!([{ "payload": "x", "delay_ms": delay_ms }]);
    fixture.publish_json("t", delayed(54_000));
    let body = json!({ "messages": delayed(54_001) });
    let (status, problem) = fixture.request("POST", "/v1/topics/t/messages:publish", &body);
    assert_eq!(status, 400, "{problem}");
    assert!(problem.to_string().contains("retention.ms"), "{problem}");

    let script = "corelog publish t x --delay 1h 2>&1 || true";
    let printed = crate::readme::run(script, &fixture.cluster.addresses().join(","));
    assert!(printed.contains("retention.ms"), "{printed}");
    assert!(printed.contains("ms after the latest"), "{printed}");
    assert!(!has_record(&fixture, 1));
}

/// Applies `retention` to a delayed message that no worker has fetched.
fn loss_is_reported_without_a_fetch(retention: Value) {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "segment.ms": "300" }));
    fixture.poll("g", "t", 1);
    // The restart ends the reads that follow a fetch.
    fixture.restart();
    fixture.publish_json("t", json!([{ "payload": "x", "delay_ms": 3_600_000 }]));
    fixture.call("PATCH", "/v1/topics/t", &json!({ "settings": retention }));
    wait::until("the loss is reported", || expired_records(&fixture) == 1);

    let address = fixture.cluster.addresses().join(",");
    let described = crate::readme::run("corelog group describe g", &address);
    assert!(described.contains("t/0 has lost 1 message"), "{described}");
    wait::until("the metric has the loss", || {
        let mut http = fixture.broker().http().unwrap();
        let metrics = http.request("GET", "/metrics", b"").unwrap().body;
        String::from_utf8_lossy(&metrics).contains("topic=\"t\",event=\"expired\"} 1\n")
    });
}

#[test]
fn loss_to_a_lowered_retention_is_reported_without_a_fetch() {
    loss_is_reported_without_a_fetch(json!({ "retention.ms": "1" }));
}

#[test]
fn loss_to_size_retention_is_reported_without_a_fetch() {
    loss_is_reported_without_a_fetch(json!({ "retention.bytes": "0" }));
}

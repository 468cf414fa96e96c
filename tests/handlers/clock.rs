//! Deadlines of minutes and days, on the clock of the fixture.

use std::time::Duration;

use corelog_steps::delivery::payloads;
use serde_json::{Value, json};

use crate::delivery::Fixture;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

fn lease_for_two_minutes(fixture: &Fixture) -> Vec<Value> {
    let fetch = json!({ "topic": "jobs", "lease_ms": 120_000, "max_wait_ms": 20_000 });
    fixture.fetch("workers", fetch)
}

#[test]
fn message_is_delivered_again_after_its_lease_expires() {
    let fixture = Fixture::standalone();
    fixture.create_topic("jobs", 1, json!({ "corelog.retry.backoff.ms": "1" }));
    fixture.publish("jobs", &[("key", "job")]);
    assert_eq!(lease_for_two_minutes(&fixture)[0]["attempt"], 1);

    fixture.cluster.clock.advance(MINUTE);
    assert!(fixture.poll("workers", "jobs", 1).is_empty());

    fixture.cluster.clock.advance(MINUTE);
    let again = fixture.lease("workers", "jobs", 1);
    assert_eq!(again[0]["attempt"], 2);
    assert_eq!(again[0]["last_error"]["error_class"], "lease_expired");
}

fn delayed_message_is_delivered_when_it_is_due(fixture: &Fixture) {
    fixture.create_topic(
        "jobs",
        1,
        json!({ "retention.ms": (7 * DAY).as_millis().to_string() }),
    );
    let message = json!({ "payload": "later", "delay_ms": 2 * DAY.as_millis() });
    fixture.publish_json("jobs", json!([message]));
    assert!(fixture.poll("workers", "jobs", 1).is_empty());

    fixture.cluster.clock.jump(DAY);
    assert!(fixture.poll("workers", "jobs", 1).is_empty());

    fixture.cluster.clock.jump(DAY);
    assert_eq!(payloads(&fixture.lease("workers", "jobs", 1)), ["later"]);
}

#[test]
fn delay_ends_on_one_broker() {
    delayed_message_is_delivered_when_it_is_due(&Fixture::standalone());
}

#[test]
fn delay_ends_on_three_zones() {
    delayed_message_is_delivered_when_it_is_due(&Fixture::zones());
}

#[test]
fn silent_member_is_removed_after_its_session_timeout() {
    let fixture = Fixture::standalone();
    fixture.create_topic("orders", 1, json!({}));
    let join = json!({ "topics": ["orders"], "session_timeout_ms": 90_000 });
    let joined = fixture.post("/v1/groups/g/members:join", join);

    fixture.cluster.clock.advance(MINUTE);
    assert_eq!(fixture.get("/v1/groups/g")["state"], "Stable");

    fixture.cluster.clock.advance(MINUTE);
    let member = json!({ "member_id": joined["member_id"], "generation": joined["generation"] });
    assert_eq!(
        fixture.error("/v1/groups/g/members:heartbeat", member),
        "unknown_member_id"
    );
}

#[test]
fn records_are_deleted_after_the_retention_time() {
    let fixture = Fixture::standalone();
    let retention_ms = (7 * DAY).as_millis().to_string();
    fixture.create_topic("orders", 1, json!({ "retention.ms": retention_ms }));
    fixture.publish("orders", &[("key", "old")]);
    let log_start =
        || fixture.get("/v1/topics/orders")["partition_states"][0]["log_start_offset"].take();
    let clock = fixture.cluster.clock;

    clock.jump(6 * DAY);
    clock.advance(MINUTE);
    assert_eq!(log_start(), 0);

    clock.jump(2 * DAY);
    clock.advance_until("the record is deleted", || log_start() == 1);
}

#[test]
fn each_broker_has_its_own_clock() {
    let [ahead, other] = [(); 2].map(|()| Fixture::standalone());
    ahead.cluster.clock.jump(DAY);
    let tomorrow_ms = ahead.cluster.clock.now_ms();

    let [ahead_ms, other_ms] = [ahead, other].map(|fixture| {
        fixture.create_topic("orders", 1, json!({}));
        fixture.publish("orders", &[("key", "now")]);
        let messages = fixture.fetch("g", json!({ "topic": "orders" }));
        messages[0]["timestamp_ms"].as_u64().unwrap()
    });
    assert!((other_ms + 1..=ahead_ms).contains(&tomorrow_ms));
}

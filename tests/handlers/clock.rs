//! Deadlines of minutes and days on the clock of the fixture, and wrong clocks.

use std::time::Duration;

use corelog_client::batch::Codec;
use corelog_client::core::{ProducerRecord, ProducerSettings};
use corelog_client::tokio::Producer;
use corelog_harness::wait;
use corelog_steps::delivery::payloads;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::connect;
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

fn delays_last_their_duration_around_a_sleep(fixture: &Fixture) {
    const HOUR_MS: u64 = 3_600_000;
    let clock = fixture.cluster.clock;
    fixture.create_topic("jobs", 1, json!({}));
    let publish = |payload, delay_ms| {
        fixture.publish_json(
            "jobs",
            json!([{ "payload": payload, "delay_ms": delay_ms }]),
        );
    };
    let finish = |payload| {
        let messages = fixture.lease("workers", "jobs", 1);
        assert_eq!(payloads(&messages), [payload]);
        fixture.ack("workers", &messages);
        assert!(fixture.poll("workers", "jobs", 1).is_empty());
    };
    publish("before", HOUR_MS);
    assert!(fixture.poll("workers", "jobs", 1).is_empty());

    clock.sleep(DAY / 3);
    // The brokers have probably not compared their clocks yet.
    publish("after", HOUR_MS);
    finish("before");
    clock.jump(50 * MINUTE);
    assert!(fixture.poll("workers", "jobs", 1).is_empty());
    clock.jump(10 * MINUTE);
    finish("after");
}

#[test]
fn one_broker_counts_a_sleep_toward_delays() {
    delays_last_their_duration_around_a_sleep(&Fixture::standalone());
}

#[test]
fn three_zones_count_a_sleep_toward_delays() {
    delays_last_their_duration_around_a_sleep(&Fixture::zones());
}

#[test]
fn delay_of_the_rust_client_does_not_depend_on_its_clock() {
    // The client stays on the clock of the system.
    for broker_ahead_ms in [TWO_DAYS_MS, -TWO_DAYS_MS] {
        let fixture = Fixture::standalone();
        let clock = fixture.cluster.clock;
        (fixture.cluster.brokers[0].clock).set_wall_error_ms(broker_ahead_ms);
        wait::until("the step is noticed", || {
            !clock_problems(&fixture).is_empty()
        });
        clock.jump(20 * MINUTE);
        clock.advance_until("the step is adopted", || {
            !clock_problems(&fixture).concat().contains("has a clock")
        });
        fixture.create_topic("jobs", 1, json!({}));
        block_on(async {
            let client = connect(&fixture.broker().kafka_address()).await;
            let settings = ProducerSettings {
                codec: Codec::Zstd,
                ..ProducerSettings::default()
            };
            let producer = Producer::start(client, settings);
            let delayed = |delay_ms| ProducerRecord {
                value: Some(b"later"),
                delay_ms: Some(delay_ms),
                ..ProducerRecord::to("jobs")
            };
            producer.publish(&delayed(3_600_000)).await.unwrap();
            for too_long_ms in [DAY.as_millis() as u64, u64::MAX] {
                producer.publish(&delayed(too_long_ms)).await.unwrap_err();
            }
        });
        assert!(fixture.poll("workers", "jobs", 1).is_empty());
        clock.jump(50 * MINUTE);
        assert!(fixture.poll("workers", "jobs", 1).is_empty());
        clock.jump(10 * MINUTE);
        let messages = fixture.lease("workers", "jobs", 1);
        assert_eq!(payloads(&messages), ["later"]);
        // A forwarded copy must not be delayed again.
        assert!(!messages[0].to_string().contains("corelog.delay-ms"));
    }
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

const TWO_DAYS_MS: i64 = 2 * 86_400_000;

fn log_starts(fixture: &Fixture) -> Vec<u64> {
    let topic = fixture.get("/v1/topics/orders");
    let states = topic["partition_states"].as_array().unwrap().iter();
    states
        .filter_map(|state| state["log_start_offset"].as_u64())
        .collect()
}

fn clock_problems(fixture: &Fixture) -> Vec<String> {
    let health = fixture.get("/v1/cluster/health");
    let problems = health["problems"].as_array().unwrap().iter();
    let problems = problems.map(|problem| problem.as_str().unwrap().to_owned());
    problems
        .filter(|problem| problem.contains("clock"))
        .collect()
}

/// Makes the clock of each broker wrong in turn, while it leads the partition.
fn wrong_clock_has_no_effect(fixture: &Fixture) {
    let cluster = &fixture.cluster;
    fixture.create_topic(
        "orders",
        1,
        json!({ "message.timestamp.type": "LogAppendTime" }),
    );
    fixture.publish_json(
        "orders",
        json!([{ "payload": "later", "delay_ms": 3_600_000 }]),
    );
    for (index, broker) in cluster.brokers.iter().enumerate() {
        if cluster.brokers.len() > 1 {
            cluster.move_leader("orders", 0, index);
        }
        broker.clock.set_wall_error_ms(TWO_DAYS_MS);
        let expected = format!("broker {} has a clock that is 172", index + 1);
        wait::for_state(
            || clock_problems(fixture),
            |problems| problems.len() == 1 && problems[0].starts_with(&expected),
        );
        cluster.clock.advance(Duration::from_secs(3));
        fixture.publish("orders", &[("key", "now")]);
        let messages = fixture.lease("workers", "orders", 1);
        assert_eq!(payloads(&messages), ["now"]);
        assert!(messages[0]["timestamp_ms"].as_u64().unwrap() <= cluster.clock.now_ms());
        fixture.ack("workers", &messages);
        assert_eq!(log_starts(fixture), [0]);
        broker.clock.set_wall_error_ms(0);
        wait::for_state(|| clock_problems(fixture), Vec::is_empty);
    }
}

#[test]
fn wrong_clock_of_any_one_broker_deletes_releases_and_stamps_nothing() {
    wrong_clock_has_no_effect(&Fixture::zones());
}

#[test]
fn standalone_broker_ignores_a_short_step() {
    wrong_clock_has_no_effect(&Fixture::standalone());
}

#[test]
fn standalone_broker_postpones_deletions_after_a_lasting_step() {
    let fixture = Fixture::standalone();
    let clock = fixture.cluster.clock;
    fixture.create_topic("orders", 1, json!({}));
    fixture.publish("orders", &[("key", "old")]);
    fixture.cluster.brokers[0]
        .clock
        .set_wall_error_ms(TWO_DAYS_MS);
    wait::until("the step is noticed", || {
        !clock_problems(&fixture).is_empty()
    });
    // Producers on the same machine already have the new time.
    let timestamp_ms = clock.now_ms() + TWO_DAYS_MS as u64;
    fixture.publish_json(
        "orders",
        json!([{ "payload": "new", "created_at_ms": timestamp_ms }]),
    );

    clock.jump(DAY / 2);
    clock.advance_until("the step is adopted", || {
        clock_problems(&fixture)
            .concat()
            .contains("postpones deletions")
    });
    clock.advance(MINUTE);
    assert_eq!(log_starts(&fixture), [0]);

    clock.jump(DAY);
    clock.advance_until("the records are deleted", || log_starts(&fixture) == [2]);
    wait::for_state(|| clock_problems(&fixture), Vec::is_empty);
}

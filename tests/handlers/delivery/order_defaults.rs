//! Where the order of a share group comes from, as specified in `docs/delivery.md`.

use std::time::Duration;

use corelog_client::transport::Runtime;
use corelog_harness::wait;
use corelog_steps::delivery::kafka::Member;
use corelog_steps::delivery::native_client::consumer;
use corelog_steps::delivery::{LONG_LEASE_MS, payloads};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::Fixture;
use crate::runtimes::on_both_runtimes;

const ORDER: &str = "corelog.order";
const HOUR_MS: u64 = 3_600_000;

/// The order of a group in each of its topics, with its source.
fn orders(fixture: &Fixture, group: &str) -> Vec<String> {
    let described = fixture.get(&format!("/v1/groups/{group}"));
    let text = |entry: &Value| {
        ["topic", "order", "source"]
            .map(|name| entry[name].as_str().unwrap())
            .join(" ")
    };
    described["orders"]
        .as_array()
        .unwrap()
        .iter()
        .map(text)
        .collect()
}

fn set_order(fixture: &Fixture, path: &str, order: Value) -> (u16, Value) {
    fixture.request("PATCH", path, &json!({ "settings": { ORDER: order } }))
}

fn publish_delayed(fixture: &Fixture, key: &str, payload: &str) {
    fixture.publish_json(
        "t",
        json!([{ "message_key": key, "payload": payload, "delay_ms": HOUR_MS }]),
    );
}

#[test]
fn new_group_keeps_key_order_through_a_dead_letter_and_its_redrive() {
    for start in [Fixture::standalone, Fixture::zones] {
        let fixture = start();
        fixture.create_topic("t", 1, json!({}));
        fixture.publish("t", &[("a", "a1"), ("a", "a2"), ("b", "b1")]);
        let leased = fixture.lease("g", "t", 2);
        assert_eq!(payloads(&leased), ["a1", "b1"]);
        assert_eq!(orders(&fixture, "g"), ["t key default"]);
        fixture.nack("g", &leased[..1], "permanent", "bug");
        assert!(fixture.poll("g", "t", 1).is_empty());

        fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
        for payload in ["a1", "a2"] {
            let leased = fixture.lease("g", "t", 1);
            assert_eq!(payloads(&leased), [payload]);
            fixture.ack("g", &leased);
        }
    }
}

#[test]
fn setting_of_the_group_beats_that_of_the_topic_which_beats_the_default() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ ORDER: "none" }));
    fixture.publish("t", &[("a", "a1"), ("a", "a2")]);
    assert_eq!(
        set_order(&fixture, "/v1/groups/ledger/settings", json!("key")).0,
        200
    );
    assert_eq!(payloads(&fixture.lease("indexer", "t", 2)), ["a1", "a2"]);
    assert_eq!(payloads(&fixture.lease("ledger", "t", 1)), ["a1"]);
    assert!(fixture.poll("ledger", "t", 1).is_empty());
    assert_eq!(orders(&fixture, "indexer"), ["t none topic"]);
    assert_eq!(orders(&fixture, "ledger"), ["t key group"]);

    assert_eq!(
        set_order(&fixture, "/v1/groups/ledger/settings", json!("auto")).0,
        200
    );
    assert_eq!(payloads(&fixture.lease("ledger", "t", 1)), ["a2"]);
    assert_eq!(set_order(&fixture, "/v1/topics/t", Value::Null).0, 200);
    assert_eq!(orders(&fixture, "indexer"), ["t key default"]);
}

#[test]
fn first_fetch_of_a_kafka_consumer_leaves_its_group_unordered() {
    let fixture = Fixture::standalone();
    type Start = fn(&mut Member);
    let starts: [(&'static str, Start); 3] = [
        ("fetched", |_| {}),
        ("joined", Member::join),
        ("reset", |member| {
            assert_eq!(member.reset(0), ErrorCode::NONE)
        }),
    ];
    fixture.create_topic("later", 1, json!({}));
    for (name, start) in starts {
        fixture.create_topic(name, 1, json!({}));
        fixture.publish(name, &[("a", "a1"), ("a", "a2")]);
        let mut member = Member::new(fixture.broker().kafka().unwrap(), name);
        start(&mut member);
        assert_eq!(member.acquire(2), [(0, 1), (1, 1)], "{name}");

        assert!(fixture.poll(name, "later", 1).is_empty());
        let mut expected = [format!("{name} none default"), "later none default".into()];
        expected.sort();
        assert_eq!(orders(&fixture, name), expected);
    }
}

#[test]
fn kafka_consumer_does_not_change_the_order_of_a_started_group() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "a1"), ("a", "a2"), ("b", "b1")]);
    let mut member = Member::new(fixture.broker().kafka().unwrap(), "t");
    assert_eq!(member.reset(0), ErrorCode::NONE);
    assert_eq!(payloads(&fixture.lease("t", "t", 1)), ["a1"]);
    assert_eq!(member.acquire(1), [(2, 1)]);
    assert_eq!(orders(&fixture, "t"), ["t key default"]);
}

on_both_runtimes!(group_of_the_native_client_keeps_key_order());
async fn group_of_the_native_client_keeps_key_order<R: Runtime>() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "a1")]);
    let mut reader = consumer::<R>(&fixture, "t", LONG_LEASE_MS).await;
    let fetched = reader.fetch(1, wait::TIMEOUT.as_millis() as u64).await;
    assert_eq!(fetched.unwrap().len(), 1);
    assert_eq!(orders(&fixture, "t"), ["t key default"]);
}

#[test]
fn default_order_accepts_any_partition_and_growth() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 2, json!({}));
    assert!(fixture.poll("g", "t", 1).is_empty());
    fixture.call("PATCH", "/v1/topics/t", &json!({ "partitions": 3 }));
    let message = |partition| json!({ "message_key": "a", "payload": "x", "partition": partition });
    fixture.publish_json("t", (0..3).map(message).collect());
    assert_eq!(fixture.lease("g", "t", 3).len(), 3);
}

#[test]
fn delayed_message_joins_its_key_only_when_it_is_due() {
    let mut fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    publish_delayed(&fixture, "a", "reminder");
    fixture.publish("t", &[("a", "a1"), ("a", "a2")]);
    let first = fixture.lease("g", "t", 1);
    assert_eq!(payloads(&first), ["a1"]);
    fixture.ack("g", &first);
    fixture.cluster.brokers[0].restart();

    fixture
        .cluster
        .clock
        .advance(Duration::from_millis(HOUR_MS - 10_000));
    let running = fixture.lease("g", "t", 1);
    assert_eq!(payloads(&running), ["a2"]);
    fixture.publish("t", &[("a", "a3")]);
    fixture.cluster.clock.advance(Duration::from_secs(11));
    assert!(fixture.poll("g", "t", 1).is_empty());
    fixture.ack("g", &running);

    let reminder = fixture.lease("g", "t", 1);
    assert_eq!(payloads(&reminder), ["reminder"]);
    fixture.nack("g", &reminder, "permanent", "bug");
    assert!(fixture.poll("g", "t", 1).is_empty());
    fixture.post("/v1/groups/g/redrives", json!({ "topic": "t" }));
    for payload in ["reminder", "a3"] {
        let leased = fixture.lease("g", "t", 1);
        assert_eq!(payloads(&leased), [payload]);
        fixture.ack("g", &leased);
    }
}

#[test]
fn delayed_message_holds_back_its_key_where_the_order_is_set() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    set_order(&fixture, "/v1/groups/strict/settings", json!("key"));
    publish_delayed(&fixture, "a", "reminder");
    fixture.publish("t", &[("a", "a1"), ("b", "b1")]);
    assert_eq!(payloads(&fixture.lease("strict", "t", 1)), ["b1"]);
    assert!(fixture.poll("strict", "t", 1).is_empty());

    assert_eq!(payloads(&fixture.lease("default", "t", 2)), ["a1", "b1"]);
    let reminder = json!({ "topic": "t", "message_key": "a", "partition": 0, "offset": 0 });
    fixture.post("/v1/groups/default/keys:skip", reminder);
    let described = fixture.get("/v1/groups/default");
    assert_eq!(described["partitions"][0]["share"]["delayed"], 0);
}

#[test]
fn order_of_a_group_is_not_changed_while_a_key_is_paused_or_after_a_cutover() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    fixture.publish("t", &[("a", "a1")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "bug");
    for path in ["/v1/groups/g/settings", "/v1/topics/t"] {
        let (status, problem) = set_order(&fixture, path, json!("none"));
        assert!(
            status == 400 && problem.to_string().contains("has 1 paused key"),
            "{problem}"
        );
    }
    // The order stays the same.
    assert_eq!(set_order(&fixture, "/v1/topics/t", json!("key")).0, 200);

    fixture.create_topic(
        "grown",
        1,
        json!({ ORDER: "key", "corelog.partitioner": "murmur2" }),
    );
    assert!(fixture.poll("h", "grown", 1).is_empty());
    fixture.call("PATCH", "/v1/topics/grown", &json!({ "partitions": 2 }));
    let (status, problem) = set_order(&fixture, "/v1/groups/h/settings", json!("none"));
    assert!(
        status == 400 && problem.to_string().contains("cutover"),
        "{problem}"
    );
}

#[test]
fn paused_key_is_skipped_although_an_earlier_delayed_message_has_joined_it() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({}));
    publish_delayed(&fixture, "a", "reminder");
    fixture.publish("t", &[("a", "a1"), ("a", "a2")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "bug");
    fixture
        .cluster
        .clock
        .advance(Duration::from_millis(HOUR_MS));
    fixture.settle("g", "return", &fixture.lease("g", "t", 1), json!({}));

    let key = json!({ "topic": "t", "message_key": "a" });
    assert_eq!(
        fixture.post("/v1/groups/g/keys:skip", key)["skipped"][0]["offset"],
        1
    );
    for payload in ["reminder", "a2"] {
        let leased = fixture.lease("g", "t", 1);
        assert_eq!(payloads(&leased), [payload]);
        fixture.ack("g", &leased);
    }
}

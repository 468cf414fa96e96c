//! The deduplication window, as specified in `docs/topics.md`.

use std::time::Duration;

use corelog_client::batch::Codec;
use corelog_client::core::{ProducerRecord, ProducerSettings};
use corelog_client::tokio::Producer;
use corelog_fixture::{Broker, Cluster};
use corelog_harness::wait;
use corelog_node::AutoOr;
use corelog_steps::delivery::payloads;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::{connect, grow, key_of};
use serde_json::{Value, json};

use super::Fixture;

const PUBLISH: &str = "/v1/topics/t/messages:publish";

fn settings() -> Value {
    json!({ "corelog.order": "key", "corelog.deduplication.window.ms": "3600000" })
}

/// Publishes messages whose payload is their id. Returns `status partition/offset` for each.
fn publish(fixture: &Fixture, key: &str, ids: &[&str]) -> Vec<String> {
    let message = |id| json!({ "message_key": key, "message_id": id, "payload": id });
    let body = json!({ "messages": Vec::from_iter(ids.iter().map(message)) });
    let response = fixture.post(PUBLISH, body);
    let results = response["messages"].as_array().unwrap().iter();
    let text = |result: &Value| {
        let status = result["status"].as_str().unwrap();
        format!("{status} {}/{}", result["partition"], result["offset"])
    };
    results.map(text).collect()
}

/// Acknowledges the messages of a share group until it has received `count`.
fn receive(fixture: &Fixture, count: usize) -> Vec<String> {
    let mut received = Vec::new();
    while received.len() < count {
        let messages = fixture.lease("g", "t", 1);
        received.extend(payloads(&messages).into_iter().map(str::to_owned));
        fixture.ack("g", &messages);
    }
    received
}

#[test]
fn repeated_message_is_stored_once_across_cutovers() {
    let fixture = Fixture::zones();
    fixture.create_topic("t", 1, settings());
    let key = key_of(3, 4);
    assert_eq!(publish(&fixture, &key, &["a"]), ["stored 0/0"]);
    assert_eq!(
        publish(&fixture, &key, &["a", "b", "b"]),
        ["duplicate 0/0", "stored 0/2", "duplicate 0/2"]
    );
    grow(&fixture, 2);
    assert_eq!(
        publish(&fixture, &key, &["c", "a"]),
        ["stored 1/0", "duplicate 0/0"]
    );
    grow(&fixture, 4);
    assert_eq!(
        publish(&fixture, &key, &["b", "c"]),
        ["duplicate 0/2", "duplicate 1/0"]
    );
    assert_eq!(publish(&fixture, &key, &["d"]), ["stored 3/0"]);
    assert_eq!(receive(&fixture, 4), ["a", "b", "c", "d"]);
}

#[test]
fn new_window_is_in_effect_on_a_distant_leader_after_the_response() {
    let (_links, cluster) = Cluster::start_with_distant_zone(400, |options| options.cores = 1);
    let fixture = Fixture { cluster };
    fixture.create_topic("t", 1, json!({}));
    fixture.cluster.move_leader("t", 0, 2);
    publish(&fixture, "k", &["first"]);
    let mut leader = fixture.cluster.brokers[2].http().unwrap();
    let message = json!({ "message_key": "k", "message_id": "a", "payload": "" });
    let body = json!({ "messages": [message, message] }).to_string();

    fixture.call("PATCH", "/v1/topics/t", &json!({ "settings": settings() }));
    let response = leader.request("POST", PUBLISH, body.as_bytes()).unwrap();
    let response: Value = response.json().unwrap();
    assert_eq!(response["messages"][1]["status"], "duplicate", "{response}");
}

#[test]
fn idempotent_producer_continues_after_a_compressed_batch_of_duplicates() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, settings());
    publish(&fixture, "k", &["a"]);
    let settings = ProducerSettings {
        codec: Codec::Lz4,
        ..ProducerSettings::default()
    };
    let receipts = block_on(async {
        let client = connect(&fixture.cluster.addresses().join(",")).await;
        let producer = Producer::start(client, settings);
        let mut receipts = Vec::new();
        for id in ["a", "b", "b", "c"] {
            let record = ProducerRecord {
                key: Some(b"k"),
                value: Some(id.as_bytes()),
                message_id: Some(id),
                ..ProducerRecord::to("t")
            };
            let receipt = producer.publish(&record).await.unwrap();
            receipts.push((receipt.is_duplicate, receipt.offset.unwrap()));
        }
        receipts
    });
    assert_eq!(receipts, [(true, 0), (false, 2), (true, 2), (false, 4)]);
    assert_eq!(receive(&fixture, 3), ["a", "b", "c"]);
    let duplicates = fixture.broker().counter("corelog_duplicate_messages_total");
    assert_eq!(duplicates.unwrap(), 2);
}

#[test]
fn full_window_rejects_new_messages_until_earlier_ones_expire() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, settings());
    publish(&fixture, "k", &["a"]);
    let filler = json!({ "messages": vec![json!({ "message_key": "k", "payload": "" }); 1_000] });
    let mut responses = (0..=100).map(|_| fixture.request("POST", PUBLISH, &filler));
    let (status, problem) = responses.find(|(status, _)| *status != 200).unwrap();
    assert_eq!(
        (status, &problem["type"]),
        (429, &json!("deduplication_window_full"))
    );
    assert_eq!(publish(&fixture, "k", &["a"]), ["duplicate 0/0"]);

    fixture.cluster.clock.jump(Duration::from_secs(3_700));
    wait::until("the window ends", || {
        fixture.request("POST", PUBLISH, &filler).0 == 200
    });
    assert!(publish(&fixture, "k", &["a"])[0].starts_with("stored"));
}

#[test]
fn added_partition_remembers_only_the_messages_of_its_keys() {
    for (partitioner, before, after) in [("routed", 4, 5), ("crc32", 1, 2)] {
        // The windows can have 900 messages, which is less than twice those of the sources.
        let broker = Broker::start_with(|options| {
            options.cores = 1;
            options.settings.producer_state_bytes_per_core = AutoOr::Value(800 * 320);
        });
        let fixture = Fixture {
            cluster: Cluster::of_one(broker),
        };
        let mut settings = settings();
        settings["corelog.partitioner"] = json!(partitioner);
        fixture.create_topic("t", before, settings);
        let publish_all = |keys: u32, id: &str, status: &str| {
            let message = |key: u32| json!({ "message_key": key.to_string(), "message_id": id, "payload": "" });
            let body = json!({ "messages": Vec::from_iter((0..keys).map(message)) });
            for result in fixture.post(PUBLISH, body)["messages"].as_array().unwrap() {
                assert_eq!(result["status"], status, "{partitioner}: {result}");
            }
        };
        publish_all(500, "a", "stored");
        grow(&fixture, after);
        publish_all(50, "b", "stored");
        publish_all(500, "a", "duplicate");
    }
}

#[test]
fn window_excludes_what_it_cannot_deduplicate() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, settings());
    for (name, value) in [
        ("corelog.order", "none"),
        ("cleanup.policy", "compact"),
        ("compression.type", "zstd"),
    ] {
        let change = json!({ "settings": { name: value } });
        let (_, problem) = fixture.request("PATCH", "/v1/topics/t", &change);
        assert!(
            problem.to_string().contains("deduplication.window"),
            "{problem}"
        );
    }
    let keyless = json!({ "messages": [{ "message_id": "a", "payload": "" }] });
    assert_eq!(fixture.error(PUBLISH, keyless), "invalid_record");
}

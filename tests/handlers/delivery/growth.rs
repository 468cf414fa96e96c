//! Share groups on a topic that grows, as specified in `docs/partitions.md`.

use std::collections::BTreeMap;

use corelog_harness::wait;
use corelog_steps::delivery::growth::{
    KEYS, await_dead_letters, await_held_keys, finish, grow, keys_that_move_twice,
    publish_to_all_keys,
};
use corelog_steps::delivery::payloads;
use corelog_wire::{
    AlterShareGroupOffsetsRequest, AlterShareOffsetsPartition, AlterShareOffsetsTopic,
};
use serde_json::{Value, json};

use super::Fixture;

fn version(message: &Value) -> [u64; 2] {
    ["epoch", "offset"].map(|field| message["version"][field].as_u64().unwrap())
}

#[test]
fn versions_of_a_key_ascend_while_its_topic_grows() {
    let fixture = Fixture::standalone();
    for topic in ["murmur2", "routed"] {
        let settings = json!({ "corelog.order": "version", "corelog.partitioner": topic });
        fixture.create_topic(topic, 2, settings);
        let mut versions = BTreeMap::new();
        for total in [2, 4, 8] {
            grow(&fixture, topic, total);
            publish_to_all_keys(&fixture, topic, "value");
            // The earlier messages stay leased, and hold nothing back.
            for message in fixture.lease("sink", topic, KEYS) {
                let key = message["message_key"].to_string();
                let previous = versions.insert(key, version(&message));
                assert!(previous < Some(version(&message)), "{message}");
            }
        }
    }
    let (_, problem) = fixture.request("PATCH", "/v1/topics/murmur2", &json!({ "partitions": 9 }));
    assert!(problem.to_string().contains("multiple of 8"), "{problem}");
}

#[test]
fn moved_key_waits_for_a_source_that_is_still_changing_its_order() {
    let key = keys_that_move_twice().next().unwrap();
    for (from, to) in [
        ("none", "key"),
        ("none", "partition"),
        ("key", "partition"),
        ("partition", "key"),
    ] {
        let fixture = Fixture::standalone();
        fixture.create_topic("t", 1, json!({ "corelog.order": from }));
        fixture.publish("t", &[(&key, "first"), (&key, "second")]);
        let first = fixture.lease("g", "t", 1);
        let order = json!({ "settings": { "corelog.order": to } });
        fixture.call("PATCH", "/v1/topics/t", &order);
        grow(&fixture, "t", 2);
        fixture.publish("t", &[(&key, "third")]);
        let assert_waits = || {
            let fetch = json!({ "topic": "t", "lease_ms": 60_000, "max_wait_ms": 250 });
            assert_eq!(
                fixture.fetch("g", fetch),
                [Value::Null; 0],
                "{from} to {to}"
            );
        };
        assert_waits();

        fixture.ack("g", &first);
        let second = fixture.lease("g", "t", 1);
        assert_eq!(payloads(&second), ["second"], "{from} to {to}");
        assert_waits();
        fixture.ack("g", &second);
        finish(&fixture, 1, "third");
    }
}

#[test]
fn source_with_too_many_keys_to_list_holds_back_only_those() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let keys = Vec::from_iter(keys_that_move_twice().take(1_500));
    for keys in keys.chunks(500) {
        let delayed = |key| json!({ "message_key": key, "payload": "old", "delay_ms": 3_600_000 });
        fixture.publish_json("t", keys.iter().map(delayed).collect());
    }
    grow(&fixture, "t", 4);
    fixture.publish("t", &[(&keys[0], "new"), (&keys[1_499], "new")]);
    publish_to_all_keys(&fixture, "t", "other");
    finish(&fixture, KEYS, "other");
    await_held_keys(&fixture, 2);
}

#[test]
fn held_key_is_listed_while_its_source_is_unavailable() {
    let mut fixture = Fixture::zones();
    let unreplicated = json!({ "settings": { "default_replication_factor": "1" } });
    fixture.call("PATCH", "/v1/cluster/config", &unreplicated);
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let key = keys_that_move_twice().next().unwrap();
    let delayed = json!([{ "message_key": key, "payload": "old", "delay_ms": 3_600_000 }]);
    fixture.publish_json("t", delayed);
    grow(&fixture, "t", 2);
    fixture.publish("t", &[(&key, "new")]);
    await_held_keys(&fixture, 1);
    let first_page = "/v1/groups/g/paused-keys?topic=t";
    let later_page = format!("{first_page}&page_token=1:0");
    wait::until("the delivery time is listed", || {
        fixture.get(&later_page)["paused"][0]["retry_at_ms"].is_u64()
    });

    let topic = fixture.get("/v1/topics/t");
    let [source, added] = [0, 1].map(|index| {
        let replica = &topic["partition_states"][index]["replicas"][0];
        replica["broker"].as_u64().unwrap() as usize
    });
    assert_ne!(source, added);
    drop(fixture.cluster.brokers.remove(source - 1));
    let held = &fixture.get(&later_page)["paused"][0];
    assert_eq!(held["waits_for"], json!({ "partition": 0, "offset": 0 }));
    assert_eq!(held["retry_at_ms"], Value::Null);
    // The source may have paused keys of its own.
    let mut http = fixture.broker().http().unwrap();
    assert_eq!(http.request("GET", first_page, b"").unwrap().status, 503);
}

#[test]
fn reset_of_a_source_alone_holds_its_keys_again() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    let key = keys_that_move_twice().next().unwrap();
    for (total, payload) in [(1, "first"), (2, "second"), (4, "third")] {
        grow(&fixture, "t", total);
        fixture.publish("t", &[(&key, payload)]);
        finish(&fixture, 1, payload);
    }
    fixture.post(
        "/v1/groups/g/offsets:reset",
        json!({ "topic": "t", "to": "earliest", "partitions": [0] }),
    );
    fixture.publish("t", &[(&key, "fourth")]);
    let replayed = fixture.lease("g", "t", 1);
    assert_eq!(payloads(&replayed), ["first"]);
    assert_eq!(await_held_keys(&fixture, 1)[0]["partition"], 3);
    fixture.ack("g", &replayed);
    finish(&fixture, 1, "fourth");
}

#[test]
fn shadow_group_in_an_added_partition_does_not_wait_for_its_source() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("leased", "old")]);
    fixture.lease("g", "t", 1);
    grow(&fixture, "t", 2);
    fixture.publish("t", &[(&keys_that_move_twice().next().unwrap(), "new")]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    await_dead_letters(&fixture, 1);
    fixture.post(
        "/v1/groups/g/redrives",
        json!({ "topic": "t", "shadow_group": "shadow" }),
    );
    let redriven = fixture.lease("shadow", "t", 1);
    assert_eq!(redriven[0]["partition"], 1);
}

#[test]
fn added_partition_is_not_reset_if_its_source_cannot_be() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    grow(&fixture, "t", 2);
    publish_to_all_keys(&fixture, "t", "old");
    finish(&fixture, KEYS, "old");
    let reset = |partition_index, start_offset| AlterShareOffsetsPartition {
        partition_index,
        start_offset,
    };
    let request = AlterShareGroupOffsetsRequest {
        group_id: "g".into(),
        topics: vec![AlterShareOffsetsTopic {
            topic_name: "t".into(),
            partitions: vec![reset(0, 1_000_000), reset(1, 0)],
            ..AlterShareOffsetsTopic::default()
        }],
    };
    let mut kafka = fixture.broker().kafka().unwrap();
    let response = kafka.request(&request, 0).unwrap();
    let added = &response.responses[0].partitions[1];
    assert!(!added.error_code.is_none(), "{response:?}");
    publish_to_all_keys(&fixture, "t", "new");
    finish(&fixture, KEYS, "new");
}

//! Share groups on a topic that grows, as specified in `docs/partitions.md`.

use std::collections::BTreeMap;

use corelog_tests::wait;
use serde_json::{Value, json};

use super::Fixture;

const KEYS: usize = 40;

/// Requests `total` partitions until the topic has them.
fn grow(fixture: &Fixture, topic: &str, total: u64) {
    let path = format!("/v1/topics/{topic}");
    wait::until("the partitions are added", || {
        fixture.request("PATCH", &path, &json!({ "partitions": total }));
        fixture.get(&path)["partitions"] == total
    });
}

/// Publishes one message for each of [`KEYS`] keys.
fn publish_to_all_keys(fixture: &Fixture, topic: &str, payload: &str) {
    let message = |index| json!({ "message_key": format!("k{index}"), "payload": payload });
    fixture.publish_json(topic, (0..KEYS).map(message).collect());
}

fn version(message: &Value) -> [u64; 2] {
    ["epoch", "offset"].map(|field| message["version"][field].as_u64().unwrap())
}

#[test]
fn versions_of_a_key_ascend_while_its_topic_grows() {
    let fixture = Fixture::standalone();
    for topic in ["murmur2", "routed"] {
        let settings =
            json!({ "corelog.on_failure": "converge-by-version", "corelog.partitioner": topic });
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

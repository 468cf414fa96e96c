//! Steps of the tests of partitioners, on the topic `t`.

use corelog_batch::KeyHash;
use corelog_harness::wait;
use serde_json::json;

use crate::delivery::Fixture;
use crate::deployment::Deployment;
use crate::partitions::grow;

pub const TOPIC: &str = "/v1/topics/t";
pub const PUBLISH: &str = "/v1/topics/t/messages:publish";

pub fn create_ordered(fixture: &Fixture<impl Deployment>, partitions: usize) {
    fixture.create_topic("t", partitions, json!({ "corelog.order": "key" }));
}

pub fn partition(hash: KeyHash, key: &str, count: u32) -> u32 {
    hash.of(key.as_bytes()) % count
}

/// Keys that the three hashes put in three different partitions of `count`.
pub fn disputed_keys(count: u32) -> impl Iterator<Item = String> {
    (0..).map(|number| format!("k{number}")).filter(move |key| {
        let [java, librdkafka, sarama] = KeyHash::ALL.map(|hash| partition(hash, key, count));
        java != librdkafka && librdkafka != sarama && sarama != java
    })
}

pub fn high_watermarks(fixture: &Fixture<impl Deployment>) -> Vec<u64> {
    let topic = fixture.get(TOPIC);
    let states = topic["partition_states"].as_array().unwrap().iter();
    Vec::from_iter(states.map(|state| state["high_watermark"].as_u64().unwrap()))
}

/// Adds partitions, and waits until they accept records.
pub fn grow_completely(fixture: &Fixture<impl Deployment>, total: u32) {
    grow(fixture, total.into());
    let messages = (0..total).map(|index| json!({ "partition": index, "payload": "unkeyed" }));
    let body = json!({ "messages": Vec::from_iter(messages) });
    wait::until("every partition accepts records", || {
        fixture.request("POST", PUBLISH, &body).1["failed"] == 0
    });
}

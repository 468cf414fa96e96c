//! Steps of the tests of share groups on a topic that grows.

use corelog_client::batch::partition_for_key;
use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::{Fixture, payloads};
use crate::deployment::Deployment;

pub const KEYS: usize = 40;

/// Requests `total` partitions until the topic has them. Names murmur2 if the stored keys do not show their partitioner.
pub fn grow(fixture: &Fixture<impl Deployment>, topic: &str, total: u64) {
    let path = format!("/v1/topics/{topic}");
    wait::until("the partitions are added", || {
        let (_, response) = fixture.request("PATCH", &path, &json!({ "partitions": total }));
        if response["type"] == "invalid_config" {
            let settings = json!({ "corelog.partitioner": "murmur2" });
            let named = json!({ "partitions": total, "settings": settings });
            fixture.request("PATCH", &path, &named);
        }
        fixture.get(&path)["partitions"] == total
    });
}

/// Publishes one message for each of [`KEYS`] keys.
pub fn publish_to_all_keys(fixture: &Fixture<impl Deployment>, topic: &str, payload: &str) {
    let message = |index| json!({ "message_key": format!("k{index}"), "payload": payload });
    fixture.publish_json(topic, (0..KEYS).map(message).collect());
}

/// The keys that murmur2 maps to partition 3 of 4, and so to partition 1 of 2.
pub fn keys_that_move_twice() -> impl Iterator<Item = String> {
    let keys = (0..).map(|index| format!("moved-{index}"));
    keys.filter(|key| partition_for_key(key.as_bytes(), 4.try_into().unwrap()) == 3)
}

/// Polls, without receiving a message, until the group `g` lists `count` held keys of the topic `t`.
#[track_caller]
pub fn await_held_keys(fixture: &Fixture<impl Deployment>, count: usize) -> Vec<Value> {
    wait::for_value("the keys are held", || {
        assert_eq!(fixture.poll("g", "t", 10), [Value::Null; 0]);
        let listed = fixture.get("/v1/groups/g/paused-keys?topic=t");
        let mut keys = listed["paused"].as_array().unwrap().clone();
        keys.retain(|key| !key["waits_for"].is_null());
        (keys.len() == count).then_some(keys)
    })
}

/// Leases and acknowledges `count` messages of the group `g`, which must have this payload.
#[track_caller]
pub fn finish(fixture: &Fixture<impl Deployment>, count: usize, payload: &str) {
    let messages = fixture.lease("g", "t", count);
    assert_eq!(payloads(&messages), vec![payload; count]);
    fixture.ack("g", &messages);
}

pub fn await_dead_letters(fixture: &Fixture<impl Deployment>, count: usize) {
    wait::until("the dead letters are published", || {
        let listed = fixture.get("/v1/groups/g/dead-letters?topic=t");
        listed["dead_letters"].as_array().unwrap().len() == count
    });
}

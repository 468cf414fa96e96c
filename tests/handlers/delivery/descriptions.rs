//! The topics and the catch-up time of groups.

use std::time::Duration;

use serde_json::{Value, json};

use super::Fixture;

#[test]
fn list_of_groups_names_up_to_sixteen_topics_of_each() {
    let fixture = Fixture::standalone();
    let listed = |index: usize| fixture.get("/v1/groups")["groups"][index]["topics"].take();
    let topics = Vec::from_iter(('a'..='q').map(String::from));
    for (index, topic) in topics.iter().enumerate() {
        if index > 0 {
            assert_eq!(listed(0), json!(topics[..index]));
        }
        fixture.create_topic(topic, 2, json!({}));
        let reset = json!({ "topic": topic, "to": "earliest" });
        fixture.post("/v1/groups/readers/offsets:reset", reset);
    }
    assert_eq!(listed(0), Value::Null);

    fixture.publish("b", &[("key", "job")]);
    fixture.lease("workers", "b", 1);
    assert_eq!(listed(1), json!(["b"]));
}

#[test]
fn catch_up_time_omits_the_messages_of_paused_keys() {
    let fixture = Fixture::standalone();
    fixture.create_topic("t", 1, json!({ "corelog.order": "key" }));
    fixture.publish("t", &[("paused", "job"); 100]);
    fixture.nack("g", &fixture.lease("g", "t", 1), "permanent", "invalid");
    fixture.publish("t", &[("a", "job"), ("b", "job")]);
    let leased = fixture.lease("g", "t", 2);
    assert_eq!(fixture.get("/v1/groups/g")["lag_records"], 102);

    fixture.ack("g", &leased[..1]);
    fixture.cluster.clock.advance(Duration::from_secs(1));
    let group = fixture.get("/v1/groups/g");
    let ms_per_record = 1_000.0 / group["net_records_per_s"].as_f64().unwrap();
    let records = group["catch_up_ms"].as_f64().unwrap() / ms_per_record;
    assert_eq!(records.round() as u64, 1, "{group}");

    fixture.ack("g", &leased[1..]);
    assert_eq!(fixture.get("/v1/groups/g")["catch_up_ms"], Value::Null);
}

//! One key has one partition, whichever clients publish, as specified in `docs/partitions.md`.

use corelog_batch::KeyHash;
use corelog_client::core::{ProducerRecord, ProducerSettings, PublishError};
use corelog_client::tokio::Producer;
use corelog_harness::wait;
use corelog_steps::native_client::block_on;
use corelog_steps::partitions::connect;
use corelog_steps::placement::{
    create_ordered, disputed_keys, grow_completely, high_watermarks, partition,
};
use serde_json::{Value, json};

use crate::delivery::Fixture;

/// Publishes over the Kafka protocol, like a client that has chosen `partition`.
fn publish_to(fixture: &Fixture, key: &str, partition: u32) -> Result<(), PublishError> {
    let bootstrap = fixture.cluster.addresses().join(",");
    let record = ProducerRecord {
        partition: Some(partition.cast_signed()),
        key: Some(key.as_bytes()),
        value: Some(b"value"),
        ..ProducerRecord::to("t")
    };
    block_on(async {
        let producer = Producer::start(connect(&bootstrap).await, ProducerSettings::default());
        producer.publish(&record).await.map(drop)
    })
}

#[test]
fn one_of_several_racing_partitioners_wins_in_three_zones() {
    let fixture = Fixture::zones();
    create_ordered(&fixture, 6);
    fixture.cluster.spread_leaders("t", 6);
    let key = &disputed_keys(6).next().unwrap();
    let fixture = &fixture;
    let results = std::thread::scope(|scope| {
        let publish = |hash| scope.spawn(move || publish_to(fixture, key, partition(hash, key, 6)));
        KeyHash::ALL
            .map(publish)
            .map(|thread| thread.join().unwrap())
    });
    let stored = results.iter().filter(|result| result.is_ok());
    assert_eq!(stored.count(), 1, "{results:?}");
    assert_eq!(high_watermarks(fixture).iter().sum::<u64>(), 1);
}

/// Fails one message of each key in the topic `jobs`, and returns the dead letters so far.
fn dead_letter(fixture: &Fixture, keys: &[String]) -> Vec<Value> {
    let messages = Vec::from_iter(keys.iter().map(|key| (key.as_str(), "job")));
    fixture.publish("jobs", &messages);
    let leased = fixture.lease("g", "jobs", keys.len());
    fixture.nack("g", &leased, "permanent", "broken");
    let list = || {
        let page = fixture.get("/v1/groups/g/dead-letters?topic=jobs");
        page["dead_letters"].as_array().unwrap().clone()
    };
    wait::until("the dead letters are stored", || {
        let listed = list();
        let is_listed = |key: &String| listed.iter().any(|entry| entry["message_key"] == *key);
        keys.iter().all(is_listed)
    });
    list()
}

#[test]
fn dead_letters_follow_the_partitioner_of_their_topic_in_three_zones() {
    let fixture = Fixture::zones();
    fixture.create_topic("jobs", 2, json!({}));
    create_ordered(&fixture, 3);
    fixture.cluster.spread_leaders("t", 3);
    let first = disputed_keys(3).next().unwrap();
    publish_to(&fixture, &first, partition(KeyHash::Crc32, &first, 3)).unwrap();
    let settings = json!({
        "corelog.dead_letter.topic": "t",
        "share.auto.offset.reset": "earliest",
    });
    let change = json!({ "settings": settings });
    fixture.call("PATCH", "/v1/groups/g/settings", &change);

    let keys = Vec::from_iter((0..24).map(|number| format!("job-{number}")));
    let (early, late) = keys.split_at(12);
    dead_letter(&fixture, early);
    grow_completely(&fixture, 6);
    let listed = dead_letter(&fixture, late);
    assert_eq!(listed.len(), keys.len());
    for entry in &listed {
        let key = entry["message_key"].as_str().unwrap();
        let is_early = early.iter().any(|other| other == key);
        let owner = partition(KeyHash::Crc32, key, if is_early { 3 } else { 6 });
        assert_eq!(entry["dead_letter_partition"], owner, "{key}");
    }

    let redrive = json!({ "topic": "jobs", "rate_per_s": 1_000 });
    fixture.post("/v1/groups/g/redrives", redrive);
    fixture.lease("g", "jobs", keys.len());
}

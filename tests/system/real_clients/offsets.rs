//! Offset commits that only some clients send.

use corelog_harness::clients::{Client, Load, installed};
use corelog_harness::wait;
use serde_json::json;

use super::cluster::ClusterFixture;

const LOAD: Load = Load {
    topic: "orders",
    prefix: "order",
    codecs: &["none"],
    count: 99,
    pause_ms: 0,
};

/// Starts a broker, to which the client produces [`LOAD`]. `None` if the client is not installed.
fn start(name: &str) -> Option<(ClusterFixture, &'static Client)> {
    let client = installed().into_iter().find(|client| client.name == name)?;
    let cluster = ClusterFixture::standalone();
    cluster.create_topic(LOAD.topic, 1);
    client.produce(&cluster.bootstrap_servers, &LOAD);
    Some((cluster, client))
}

/// kafkajs resets its position by committing -2.
#[test]
#[ignore = "requires the full client matrix"]
fn kafkajs_resumes_after_retention_has_passed_its_offset() {
    let Some((cluster, client)) = start("kafkajs") else {
        return;
    };
    let mut kafka = cluster.brokers()[0].kafka().unwrap();
    kafka.commit("late", LOAD.topic, 0, 10).unwrap();
    let offsets = json!({ "offsets": [{ "partition": 0, "offset": 40 }] });
    let path = format!("/v1/topics/{}/messages:delete", LOAD.topic);
    cluster.http().post(&path, &offsets).unwrap();
    let mut consumer = client.consume(&cluster.bootstrap_servers, LOAD.topic, Some("late"));
    consumer.wait_for_records(60);
    assert_eq!(consumer.close()[0].offset, 40);
}

/// With the consumer protocol, librdkafka sends its own member id even if it only uses `assign()`.
#[test]
#[ignore = "requires the Python clients"]
fn librdkafka_commits_without_joining() {
    let Some((cluster, client)) = start("confluent-kafka") else {
        return;
    };
    let client = client.with_consumer_protocol().unwrap();
    let mut consumer = client.consume(&cluster.bootstrap_servers, LOAD.topic, None);
    consumer.wait_for_records(LOAD.len());
    let mut kafka = cluster.brokers()[0].kafka().unwrap();
    wait::until("the driver's default group has the offset", || {
        kafka.committed("none", LOAD.topic, 0).unwrap() == 100
    });
    consumer.close();
}

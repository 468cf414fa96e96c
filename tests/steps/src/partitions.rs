//! Growing a topic, and members that read it.

use std::time::Duration;

use corelog_client::batch::partition_for_key;
use corelog_client::core::{ConsumerSettings, GroupSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::ClientSettings;
use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::Fixture;
use crate::deployment::Deployment;

pub async fn connect(bootstrap: &str) -> Client {
    loop {
        match Client::connect(bootstrap, ClientSettings::default()).await {
            Ok(client) => return client,
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// A member of a classic group, which uses the Kafka protocol.
pub async fn classic_member(bootstrap: &str, group: &str, start: StartAt) -> Consumer {
    classic_member_with(bootstrap, group, start, ConsumerSettings::default()).await
}

/// Like [`classic_member`], with other settings.
pub async fn classic_member_with(
    bootstrap: &str,
    group: &str,
    start: StartAt,
    settings: ConsumerSettings,
) -> Consumer {
    let mut consumer = Consumer::new(connect(bootstrap).await, settings);
    let settings = GroupSettings {
        session_timeout_ms: 6_000,
        heartbeat_interval_ms: 100,
        metadata_max_age_ms: 200,
        ..GroupSettings::new(group, &["t"])
    };
    consumer.join(settings, start);
    consumer
}

/// A key that murmur2 maps to `partition` of `count`.
pub fn key_of(partition: u32, count: u32) -> String {
    let mut keys = (0..).map(|number| format!("k{number}"));
    keys.find(|key| partition_for_key(key.as_bytes(), count.try_into().unwrap()) == partition)
        .unwrap()
}

/// Requests `total` partitions until the topic has them.
pub fn grow(fixture: &Fixture<impl Deployment>, total: u64) {
    crate::delivery::growth::grow(fixture, "t", total);
}

pub fn commit(
    fixture: &Fixture<impl Deployment>,
    group: &str,
    mut body: Value,
    partition: u32,
    offset: u64,
) {
    body["topic"] = json!("t");
    body["offsets"] = json!([{ "partition": partition, "offset": offset }]);
    fixture.post(&format!("/v1/groups/{group}/offsets:commit"), body);
}

pub fn wait_for_cutover(fixture: &Fixture<impl Deployment>, topic: &str) {
    wait::until("the cutover is complete", || {
        let topic = fixture.get(&format!("/v1/topics/{topic}"));
        let mut cutovers = topic["slots"]["cutovers"].as_array().unwrap().iter();
        cutovers.all(|cutover| cutover["offset"].is_u64())
    });
}

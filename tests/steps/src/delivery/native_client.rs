//! Steps of the tests of the native share consumer.

use std::time::{Duration, Instant};

use corelog_client::core::{ShareSettings, StartAt};
use corelog_client::transport::{Client, ClientSettings, Runtime, ShareConsumer};
use corelog_harness::wait;
use serde_json::json;

use crate::delivery::Fixture;
use crate::deployment::Deployment;

pub async fn connect<R: Runtime>(fixture: &Fixture<impl Deployment>) -> Client<R> {
    Client::connect(
        &fixture.cluster.addresses().join(","),
        ClientSettings::default(),
    )
    .await
    .unwrap()
}

/// Consumes a topic in the group of the same name.
pub async fn consumer<R: Runtime>(
    fixture: &Fixture<impl Deployment>,
    topic: &str,
    lease_ms: u64,
) -> ShareConsumer<R> {
    let settings = ShareSettings {
        start: Some(StartAt::Earliest),
        lease_ms: Some(lease_ms as u32),
        ..ShareSettings::new(topic, &[topic])
    };
    ShareConsumer::new(connect(fixture).await, settings)
}

pub async fn sleep<R: Runtime>(duration_ms: u64) {
    R::sleep_until(Instant::now() + Duration::from_millis(duration_ms)).await;
}

pub async fn until<R: Runtime>(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + wait::TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        sleep::<R>(5).await;
    }
}

/// Creates an ordered topic with the payloads `0..count`, spread over `keys` keys.
pub fn fill(
    fixture: &Fixture<impl Deployment>,
    topic: &str,
    partitions: usize,
    keys: usize,
    count: usize,
) {
    fixture.create_topic(
        topic,
        partitions,
        json!({ "corelog.order": "key", "corelog.retry.backoff.ms": "10" }),
    );
    let message = |number: usize| json!({ "message_key": (number % keys).to_string(), "payload": number.to_string() });
    fixture.publish_json(topic, (0..count).map(message).collect());
}

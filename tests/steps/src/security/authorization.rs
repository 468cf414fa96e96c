//! Tenants, their requests and the audit log.

use std::fs;

use corelog_harness::wait;
use corelog_wire::{FetchPartition, FetchRequest, FetchTopic};
use serde_json::{Value, json};

use crate::deployment::{Deployment, TestBroker};
use crate::message;
use crate::security::{Secured, Setup, password};

pub fn fetch_request(topic: &str, offset: i64, wait_ms: i32) -> FetchRequest {
    let partition = message!(FetchPartition {
        fetch_offset: offset,
        partition_max_bytes: 65_536
    });
    let topic = message!(FetchTopic {
        topic: topic,
        partitions: [partition]
    });
    message!(FetchRequest {
        max_wait_ms: wait_ms,
        min_bytes: 1,
        topics: [topic]
    })
}

/// Waits until the audit logs have an entry with the fields of each of `expected`.
pub fn assert_audited(secured: &Secured<impl Deployment>, expected: &[Value]) {
    let missing = || {
        let directories = secured
            .cluster
            .brokers()
            .iter()
            .map(|broker| broker.data_directory().join("audit"));
        let files = directories
            .flat_map(|directory| [directory.join("admin.log"), directory.join("denied.log")]);
        let text: String = files.flat_map(fs::read_to_string).collect();
        assert!(
            !text.contains(&password("")),
            "the audit log contains a password"
        );
        let entries: Vec<Value> = text
            .lines()
            .flat_map(serde_json::from_str::<Value>)
            .collect();
        let is_logged = |fields: &Value| {
            entries.iter().any(|entry| {
                fields
                    .as_object()
                    .unwrap()
                    .iter()
                    .all(|(name, value)| entry[name] == *value)
            })
        };
        Vec::from_iter(expected.iter().filter(|fields| !is_logged(fields)))
    };
    wait::for_state(missing, Vec::is_empty);
}

/// Creates the tenants `shop` and `bank`, each with an admin of the same name and a topic `orders`.
pub fn two_tenants<D: Deployment>(setup: Setup<D>) -> Secured<D> {
    let secured = setup.start();
    for name in ["shop", "bank"] {
        secured.create_tenant(name);
        secured.create_user(name, name, "admin");
        secured.create_topic(name, "orders", 1);
    }
    secured
}

/// Publishes as an idempotent producer, and returns the type of the error or null.
pub fn publish_as(
    secured: &Secured<impl Deployment>,
    user: &str,
    producer: &Value,
    partition: usize,
    topic: &str,
) -> Value {
    let mut body = producer.clone();
    body["messages"] = json!([{ "partition": partition, "sequence": 0, "payload": user }]);
    let path = format!("/v1/topics/{topic}/messages:publish");
    secured
        .request(0, &secured.user(user), "POST", &path, &body)
        .json()
        .unwrap()["type"]
        .take()
}

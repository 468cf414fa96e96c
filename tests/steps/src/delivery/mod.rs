//! Requests for share groups over HTTP.

pub mod conformance;
pub mod dead_letters;
pub mod growth;
pub mod http;
pub mod kafka;
pub mod native_client;
pub mod removal;
pub mod subscriptions;
pub mod transactions;

use corelog_harness::wait;
use serde_json::{Value, json};

use crate::deployment::{Deployment, TestBroker};

/// A lease that does not expire during a test, in milliseconds.
pub const LONG_LEASE_MS: u64 = 600_000;

/// A cluster, and HTTP requests to its first running broker.
pub struct Fixture<D> {
    pub cluster: D,
}

impl<D: Deployment> Fixture<D> {
    /// Starts one broker with two cores.
    pub fn standalone() -> Self {
        Self {
            cluster: D::start_standalone(),
        }
    }

    /// Starts three brokers.
    pub fn zones() -> Self {
        Self {
            cluster: D::start_zones(),
        }
    }

    /// The first running broker.
    pub fn broker(&self) -> &D::Broker {
        let mut brokers = self.cluster.brokers().iter();
        brokers.find(|broker| broker.is_running()).unwrap()
    }

    /// Returns the status and the body, retrying while the cluster is unavailable. `Null` sends no body.
    #[track_caller]
    pub fn request(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        wait::for_value(path, || {
            let response = self
                .broker()
                .http()
                .and_then(|mut connection| connection.request(method, path, body.as_bytes()));
            let response = response.unwrap_or_else(|error| panic!("{path}: {error}"));
            (!matches!(response.status, 503 | 504))
                .then(|| (response.status, response.json().unwrap_or_default()))
        })
    }

    /// Sends a request that must succeed.
    #[track_caller]
    pub fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, response) = self.request(method, path, body);
        assert!(status < 300, "{method} {path}: {response}");
        response
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.call("GET", path, &Value::Null)
    }

    #[track_caller]
    pub fn post(&self, path: &str, body: Value) -> Value {
        self.call("POST", path, &body)
    }

    /// Sends a `POST` that must fail, and returns the problem's `type`.
    #[track_caller]
    pub fn error(&self, path: &str, body: Value) -> String {
        let (status, problem) = self.request("POST", path, &body);
        assert!(status >= 400, "{path}: {problem}");
        problem["type"].as_str().unwrap().to_owned()
    }

    /// Creates a topic and waits for its leaders. `settings` maps names to strings.
    #[track_caller]
    pub fn create_topic(&self, name: &str, partitions: usize, settings: Value) {
        self.post(
            "/v1/topics",
            json!({ "name": name, "partitions": partitions, "settings": settings }),
        );
        wait::for_state(
            || {
                self.request("GET", &format!("/v1/topics/{name}"), &Value::Null)
                    .1
            },
            |topic| {
                (0..partitions)
                    .all(|index| topic["partition_states"][index]["high_watermark"].is_u64())
            },
        );
    }

    /// Publishes pairs of key and payload.
    #[track_caller]
    pub fn publish(&self, topic: &str, messages: &[(&str, &str)]) {
        let messages = messages
            .iter()
            .map(|(key, payload)| json!({ "message_key": key, "payload": payload }));
        self.publish_json(topic, messages.collect());
    }

    /// Publishes an array of messages.
    #[track_caller]
    pub fn publish_json(&self, topic: &str, messages: Value) {
        let response = self.post(
            &format!("/v1/topics/{topic}/messages:publish"),
            json!({ "messages": messages }),
        );
        assert_eq!(response["failed"], 0, "{response}");
    }

    /// Returns the messages of one fetch.
    #[track_caller]
    pub fn fetch(&self, group: &str, body: Value) -> Vec<Value> {
        let response = self.post(&format!("/v1/groups/{group}/messages:fetch"), body);
        response["messages"].as_array().unwrap().clone()
    }

    /// Reads all pages of a search, which must skip nothing. Returns the messages and the last page.
    #[track_caller]
    pub fn search(&self, topic: &str, mut body: Value) -> (Vec<Value>, Value) {
        let mut messages = Vec::new();
        loop {
            let page = self.post(&format!("/v1/topics/{topic}/messages:search"), body.clone());
            assert_eq!(page["errors"], json!([]));
            messages.extend_from_slice(page["messages"].as_array().unwrap());
            if page["next_cursor"].is_null() {
                return (messages, page);
            }
            body["cursor"] = page["next_cursor"].clone();
        }
    }

    /// Leases up to `count` messages with one short wait.
    #[track_caller]
    pub fn poll(&self, group: &str, topic: &str, count: usize) -> Vec<Value> {
        self.fetch(group, json!({ "topic": topic, "lease_ms": LONG_LEASE_MS, "max_messages": count, "max_wait_ms": 300 }))
    }

    /// Waits until `count` messages are leased.
    #[track_caller]
    pub fn lease(&self, group: &str, topic: &str, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        wait::until("the messages are leased", || {
            messages.extend(self.poll(group, topic, count - messages.len()));
            messages.len() == count
        });
        messages
    }

    /// Sends `messages:{verb}` with the receipts of `messages` added to `body`. All must succeed.
    #[track_caller]
    pub fn settle(&self, group: &str, verb: &str, messages: &[Value], mut body: Value) -> Value {
        body["receipts"] = receipts(messages);
        let response = self.post(&format!("/v1/groups/{group}/messages:{verb}"), body);
        assert_eq!(response["failed"], 0, "{response}");
        response
    }

    #[track_caller]
    pub fn ack(&self, group: &str, messages: &[Value]) -> Value {
        self.settle(group, "ack", messages, json!({}))
    }

    /// Reports a `transient` or `permanent` failure.
    #[track_caller]
    pub fn nack(&self, group: &str, messages: &[Value], class: &str, error: &str) -> Value {
        self.settle(
            group,
            "nack",
            messages,
            json!({ "error_class": class, "error": error }),
        )
    }
}

pub fn receipts(messages: &[Value]) -> Value {
    messages
        .iter()
        .map(|message| message["receipt"].clone())
        .collect()
}

pub fn payloads(messages: &[Value]) -> Vec<&str> {
    messages
        .iter()
        .map(|message| message["payload"].as_str().unwrap())
        .collect()
}

//! The resources that HTTP requests refer to, so that they get past validation to their real work.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use corelog_harness::wait;
use corelog_net::http::RouteSpec;
use corelog_net::http::limits::{NAME_BYTES_MAX, RECEIPTS_MAX};
use serde_json::{Value, json};

use super::{ADMIN, Fixture, TENANT};
use crate::is_long;

/// The user that requests change and delete.
const VICTIM: &str = "victim";

/// The tenant that the operator changes and deletes.
const SPARE_TENANT: &str = "spare";

/// The body of an upload, and its SHA-256 digest.
pub const PAYLOAD: &str = "test";
const PAYLOAD_SHA256: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

/// Brokers with resources that have the longest names.
pub struct Resources {
    pub fixture: Fixture,
    pub topic: String,
    /// The partition count of `topic`.
    pub partitions: usize,
    pub consumer_group: String,
    pub share_group: String,
    /// The values that the current route needs instead of the usual ones, by field.
    prepared: RefCell<BTreeMap<&'static str, Vec<String>>>,
    /// How many groups have been named.
    groups: Cell<usize>,
}

impl Resources {
    pub fn create(fixture: Fixture) -> Self {
        let resources = Self {
            fixture,
            topic: topic_name('t'),
            partitions: if is_long() { 200 } else { 4 },
            consumer_group: "c".repeat(NAME_BYTES_MAX),
            share_group: "s".repeat(NAME_BYTES_MAX),
            prepared: RefCell::default(),
            groups: Cell::new(0),
        };
        let secured = &resources.fixture.secured;
        let topic = &resources.topic;
        secured.create_user(TENANT, VICTIM, "user");
        secured.create_topic(ADMIN, topic, resources.partitions);
        resources.publish(topic, &json!({ "payload": "x", "partition": 0 }), 500);
        let commit = json!({ "topic": topic, "offsets": [{ "partition": 0, "offset": 0 }] });
        let path = format!("/v1/groups/{}/offsets:commit", resources.consumer_group);
        resources.post(&path, &commit);
        // The first transactional id creates the coordinators' topic.
        resources.post("/v1/transactions/first", &Value::Null);
        resources.fail_one_message(topic);
        resources.await_dead_letter(topic);
        resources
    }

    /// The value of a field or a parameter, in the list entry at `index`.
    pub fn existing(&self, route: &RouteSpec, field: &str, index: usize) -> Option<String> {
        let field = match field {
            "topics" => "topic",
            "receipt" => "receipts",
            other => other,
        };
        if let Some(values) = self.prepared.borrow().get(field) {
            return Some(values[index % values.len()].clone());
        }
        let shared = [
            "ack",
            "return",
            "extend",
            "renew",
            "retry",
            "keys",
            "dead-letters",
            "redrives",
        ];
        let is_share_route = shared.iter().any(|word| route.path.contains(word));
        Some(match field {
            "topic" => self.topic.clone(),
            // A second member would wait for the first one to give up partitions.
            "group" if route.label == "join_group" => self.new_group(),
            "group" if is_share_route => self.share_group.clone(),
            "group" => self.consumer_group.clone(),
            "tenant" => TENANT.into(),
            "user" => VICTIM.into(),
            "name" if route.label == "validate_topic" => topic_name('v'),
            "method" => "DELETE".into(),
            "path" => format!("/v1/topics/{}", self.topic),
            "host" => "*".into(),
            "password_hashes" => {
                let (bits, key) =
                    [(256, "A".repeat(43) + "="), (512, "A".repeat(86) + "==")][index % 2].clone();
                format!("SCRAM-SHA-{bits}$4096:AAAA${key}:{key}")
            }
            "resource" => format!("{index:r>255}"),
            _ => return None,
        })
    }

    /// Creates what the next requests need. `form` is the schema of their body, and `focus` the name
    /// of the field that they exercise. Both are empty for a request without a JSON body.
    pub fn prepare(&self, route: &RouteSpec, form: &Value, focus: &str) {
        self.prepared.borrow_mut().clear();
        let mut required = form["required"].as_array().into_iter().flatten();
        if required.clone().any(|name| name == "producer_id") {
            let producer = self.post("/v1/producers", &json!({}));
            self.set("producer_id", &producer["producer_id"]);
        }
        if required.any(|name| name == "member_id" || name == "instance_id") {
            self.prepare_member();
        }
        match (route.label, focus) {
            ("fetch", "lease_ms") => {
                self.set("group", &json!(self.share_group));
                self.prepare_queue();
            }
            ("fetch", "settlements") => {
                self.set("group", &json!(self.share_group));
                self.prepare_receipts(1_000);
            }
            ("ack" | "nack" | "return_messages" | "extend", "receipts") => {
                self.prepare_receipts(if is_long() { RECEIPTS_MAX } else { 1_000 });
            }
            ("ack" | "nack" | "return_messages" | "extend", _) => self.prepare_receipts(1),
            ("list_paused_keys", _) => {
                let topic = self.prepare_topic('p', &json!({ "corelog.order": "key" }));
                let message = json!({ "payload": "x", "message_key": "\u{1}".repeat(1_000) });
                self.publish(&topic, &message, 1);
                self.fail_one_message(&topic);
            }
            ("retry_messages", _) => {
                let topic = self.prepare_topic('n', &json!({ "corelog.order": "key" }));
                self.publish(&topic, &json!({ "payload": "x" }), 1);
                self.lease(&topic, 1);
            }
            ("skip_key" | "skip_matching_keys", _) => self.set("topic", &json!(topic_name('p'))),
            ("correct_dead_letter", "payload") => {
                let topic = self.prepare_topic('c', &json!({}));
                self.publish(&topic, &json!({ "payload": "x" }), 1);
                self.fail_one_message(&topic);
                self.await_dead_letter(&topic);
            }
            ("change_topic", "move_slots") => {
                self.prepare_topic('r', &json!({ "corelog.partitioner": "routed" }));
            }
            ("put_object", _) => self.set_token(&self.open_upload()),
            ("get_object", _) => {
                let path = format!("/v1/topics/{}/downloads", self.topic);
                self.set_token(&self.post(&path, &json!({ "object": self.store_object() })));
            }
            ("create_download", "object") => self.set("object", &self.store_object()),
            (_, "upload_id") => self.set("upload_id", &self.store_object()),
            ("describe_redrive" | "pause_redrive" | "resume_redrive" | "cancel_redrive", _) => {
                let listed = self.send("GET", &self.share_path("redrives"), &Value::Null);
                self.set("id", &listed.unwrap()["redrives"][0]["id"]);
            }
            ("change_tenant" | "change_quotas" | "delete_tenant", _) => {
                self.set("tenant", &json!(SPARE_TENANT));
            }
            ("abort_restore", _) => self.set("topic_id", &json!("3".repeat(32))),
            ("check_store", _) => self.set("topic", &json!(format!("{TENANT}/{}", self.topic))),
            ("create_tenant", "") => self.fixture.secured.create_tenant(SPARE_TENANT),
            _ => {}
        }
    }

    fn prepare_member(&self) {
        let group = self.new_group();
        let instance_id = json!("i".repeat(NAME_BYTES_MAX));
        let join = json!({ "topics": [self.topic], "instance_id": instance_id });
        let member = self.post(&format!("/v1/groups/{group}/members:join"), &join);
        self.set("group", &json!(group));
        self.set("instance_id", &instance_id);
        self.set("member_id", &member["member_id"]);
        self.set("generation", &member["generation"]);
    }

    fn prepare_receipts(&self, count: usize) {
        let topic = self.prepare_queue();
        self.publish(&topic, &json!({ "payload": "x" }), count);
        let receipts = self.lease(&topic, count);
        self.prepared.borrow_mut().insert("receipts", receipts);
    }

    /// A topic whose group keeps delivering although all messages are nacked.
    fn prepare_queue(&self) -> String {
        self.prepare_topic('q', &json!({ "corelog.outage.max.ms": "0" }))
    }

    /// Replaces the usual topic with another, which is created unless it exists.
    fn prepare_topic(&self, letter: char, settings: &Value) -> String {
        let name = topic_name(letter);
        let path = format!("/v1/topics/{name}");
        if self.send("GET", &path, &Value::Null).is_none() {
            let topic = json!({ "name": name, "partitions": 1, "settings": settings });
            self.post("/v1/topics", &topic);
            self.fixture.secured.wait_everywhere(ADMIN, &path, |topic| {
                topic["partition_states"][0]["high_watermark"].is_u64()
            });
        }
        self.set("topic", &json!(name));
        name
    }

    fn set(&self, field: &'static str, value: &Value) {
        let text = value.as_str().map_or(value.to_string(), str::to_owned);
        self.prepared.borrow_mut().insert(field, vec![text]);
    }

    fn set_token(&self, signed: &Value) {
        self.set("token", &json!(token(signed)));
    }

    fn new_group(&self) -> String {
        let number = self.groups.replace(self.groups.get() + 1);
        format!("{number:m>NAME_BYTES_MAX$}")
    }

    fn open_upload(&self) -> Value {
        let upload = json!({ "size": PAYLOAD.len(), "sha256": PAYLOAD_SHA256 });
        self.post(&format!("/v1/topics/{}/uploads", self.topic), &upload)
    }

    /// Uploads and publishes a payload, and returns its id.
    fn store_object(&self) -> Value {
        let secured = &self.fixture.secured;
        let session = self.open_upload();
        let mut http = secured.http(self.fixture.entry, &secured.anonymous());
        let path = format!("/v1/objects/{}", token(&session));
        let response = http.request_with("PUT", &path, "", PAYLOAD.as_bytes());
        assert_eq!(response.unwrap().status, 204);
        let id = &session["upload_id"];
        self.publish(&self.topic, &json!({ "upload_id": id }), 1);
        id.clone()
    }

    fn publish(&self, topic: &str, message: &Value, count: usize) {
        let messages = json!({ "messages": vec![message; count] });
        self.post(&format!("/v1/topics/{topic}/messages:publish"), &messages);
    }

    /// Leases messages to the share group, and returns their receipts.
    fn lease(&self, topic: &str, count: usize) -> Vec<String> {
        let mut receipts = Vec::new();
        wait::until("the messages are leased", || {
            let fetch = json!({
                "topic": topic, "from": "earliest", "lease_ms": 600_000,
                "max_messages": count - receipts.len(), "max_wait_ms": 1_000,
            });
            let leased = self.post(&self.share_path("messages:fetch"), &fetch);
            for message in leased["messages"].as_array().unwrap() {
                receipts.push(message["receipt"].as_str().unwrap().to_owned());
            }
            receipts.len() >= count
        });
        receipts
    }

    fn fail_one_message(&self, topic: &str) {
        let nack = json!({ "receipts": self.lease(topic, 1), "error_class": "permanent" });
        self.post(&self.share_path("messages:nack"), &nack);
    }

    fn await_dead_letter(&self, topic: &str) {
        let path = self.share_path(&format!("dead-letters?topic={topic}"));
        wait::until("the dead letter is stored", || {
            let listed = self.send("GET", &path, &Value::Null);
            listed.is_some_and(|listed| listed["dead_letters"][0].is_object())
        });
    }

    fn share_path(&self, suffix: &str) -> String {
        format!("/v1/groups/{}/{suffix}", self.share_group)
    }

    #[track_caller]
    fn post(&self, path: &str, body: &Value) -> Value {
        let response = self.send("POST", path, body);
        response.unwrap_or_else(|| panic!("{path} was not found"))
    }

    /// Sends a request as the admin, and retries while the cluster is unavailable. `None` for status 404.
    #[track_caller]
    fn send(&self, method: &str, path: &str, body: &Value) -> Option<Value> {
        let fixture = &self.fixture;
        let response = wait::for_value(path, || {
            let secured = &fixture.secured;
            let response = secured.request(fixture.entry, &fixture.admin(), method, path, body);
            (response.status != 503).then_some(response)
        });
        let status = response.status;
        let body = response.json().unwrap_or_default();
        assert!(status < 300 || status == 404, "{method} {path}: {body}");
        (status < 300).then_some(body)
    }
}

fn topic_name(letter: char) -> String {
    letter.to_string().repeat(249)
}

/// The token in the URL of an upload or a download.
fn token(signed: &Value) -> &str {
    signed["url"].as_str().unwrap().rsplit('/').next().unwrap()
}

//! `dev --demo`: sample topics, groups and traffic, generated through the HTTP API.
//!
//! Invariants:
//! 1. The demo changes only topics, groups, tenants and users whose names start with `demo`.
//! 2. Retention bounds the size of every topic that the demo creates.
//! 3. A failed request is not fatal. The demo continues on the next broker and recreates what was deleted.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use corelog_client::admin::{AdminClient, AdminSettings, Login};
use corelog_client::api::{Body, Operation};
use corelog_tools::{Error, StopRequest};
use serde_json::{Value, json};

use crate::secret::random_password;

/// The interval at which the demo publishes and consumes.
const TICK: Duration = Duration::from_millis(250);
/// The most ticks that one step makes up for.
const STEP_SCALE_MAX: f64 = 8.0;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The number of consecutive failures at which the demo prints the error.
const REPORTED_FAILURES: u32 = 15;
/// The period of the order rate, in ticks. The slow group falls behind during its first two thirds.
const CYCLE_TICKS: u64 = 360;
/// A payment to this account fails on every attempt, and pauses its key.
const CLOSED_ACCOUNT: &str = "account-13";

/// Starts the demo on a thread of its own, which ends with the process or once `stop` is requested.
/// `addresses` are HTTP listeners, and `warn` receives an error that persists.
///
/// # Errors
/// If the thread or the password of the demo's tenant cannot be created.
pub fn start(
    addresses: Vec<String>,
    operator: AdminSettings,
    stop: &StopRequest,
    warn: Box<dyn Fn(&str) + Send>,
) -> Result<(), Error> {
    let password = random_password()?;
    let shop = AdminSettings {
        login: Login::Password {
            user: "demo-shop".into(),
            password: password.clone(),
        },
        ..operator.clone()
    };
    let demo = Demo {
        addresses,
        shop: AdminClient::new(Vec::new(), shop),
        operator: AdminClient::new(Vec::new(), operator),
        password,
        tick: 0,
        stepped_at: Instant::now(),
        sequence: 0,
    };
    let stop = stop.clone();
    let thread = thread::Builder::new().name("demo".into());
    thread
        .spawn(move || demo.run(&stop, &warn))
        .map(drop)
        .map_err(|error| Error::io("failed to start the demo", &error))
}

struct Demo {
    /// The HTTP addresses of the brokers. Requests go to the first one.
    addresses: Vec<String>,
    operator: AdminClient,
    /// The admin of the second tenant.
    shop: AdminClient,
    password: String,
    tick: u64,
    stepped_at: Instant,
    /// The number of the last generated order.
    sequence: u64,
}

impl Demo {
    fn run(mut self, stop: &StopRequest, warn: &dyn Fn(&str)) {
        let (mut is_prepared, mut failures) = (false, 0_u32);
        while !stop.is_requested() {
            let started_at = Instant::now();
            let prepared = if is_prepared { Ok(()) } else { self.prepare() };
            let result = prepared.and_then(|()| self.step());
            is_prepared = result.is_ok();
            match result {
                Ok(()) => {
                    failures = 0;
                    thread::sleep(TICK.saturating_sub(started_at.elapsed()));
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    if failures == REPORTED_FAILURES {
                        warn(&format!("the demo keeps retrying: {error}"));
                    }
                    self.addresses.rotate_left(1);
                    thread::sleep(RETRY_BACKOFF);
                }
            }
        }
    }

    /// Sends a request and returns the response body. Some errors are expected: a resource exists
    /// from an earlier run (409), retention has passed a group (416), or a quota is reached (429).
    fn send(
        &self,
        client: &AdminClient,
        method: &'static str,
        path: &str,
        body: &Value,
    ) -> Result<Value, String> {
        let address = self.addresses.first().ok_or("there is no broker")?;
        let path = format!("/v1/{path}");
        let body = Body {
            media_type: "application/json",
            bytes: body.to_string().into_bytes(),
        };
        let operation = Operation::raw(method, path.clone(), Some(body));
        let reply = client
            .send(address, &operation, REQUEST_TIMEOUT)
            .map_err(|error| format!("{method} {path} failed: {error}"))?;
        let body: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        match reply.status.as_u16() {
            200..300 | 409 | 416 | 429 => Ok(body),
            status => Err(format!("{method} {path} returned {status}: {body}")),
        }
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        self.send(&self.operator, "POST", path, body)
    }

    /// Creates the resources that do not exist.
    fn prepare(&self) -> Result<(), String> {
        let topic = |name: &str, partitions: u32, contract: &str| {
            let settings = json!({
                "retention.bytes": "33554432",
                "segment.bytes": "8388608",
                "corelog.on_failure": contract,
                "corelog.retry.max.attempts": "3",
            });
            json!({ "name": name, "partitions": partitions, "settings": settings })
        };
        self.post("topics", &topic("demo-orders", 8, "dead-letter"))?;
        self.post("topics", &topic("demo-payments", 4, "pause-key"))?;
        // The default dead-letter topic has no size limit.
        self.post("topics", &topic("demo-failures", 1, "dead-letter"))?;
        let settings = json!({ "settings": { "corelog.dead_letter.topic": "demo-failures" } });
        let path = "groups/demo-ledger/settings";
        self.send(&self.operator, "PATCH", path, &settings)?;

        let quotas = json!({
            "ingress_messages_per_s": 200,
            "ingress_bytes_per_s": 65_536,
            "partitions": 10,
            "stored_bytes": 268_435_456,
        });
        self.post("tenants", &json!({ "name": "demo-shop", "quotas": quotas }))?;
        let user = json!({ "name": "demo-shop", "tenant": "demo-shop", "role": "admin" });
        self.post("users", &user)?;
        let password = json!({ "password": self.password });
        self.send(&self.operator, "PATCH", "users/demo-shop", &password)?;
        let clicks = topic("demo-clicks", 4, "dead-letter");
        self.send(&self.shop, "POST", "topics", &clicks).map(drop)
    }

    fn step(&mut self) -> Result<(), String> {
        // A slow machine takes larger steps, so that the hot key keeps its rate.
        let elapsed = std::mem::replace(&mut self.stepped_at, Instant::now()).elapsed();
        let scale = elapsed.div_duration_f64(TICK).clamp(1.0, STEP_SCALE_MAX);
        let scaled = |count: u64| (count as f64 * scale) as u64;
        let orders = self.orders(scaled(self.wave(180, 320)));
        self.post("topics/demo-orders/messages:publish", &orders)?;
        self.post("topics/demo-payments/messages:publish", &self.payments())?;
        let path = "topics/demo-clicks/messages:publish";
        self.send(&self.shop, "POST", path, &self.clicks())?;
        self.consume("demo-shipping", scaled(1_000))?;
        let is_slow = self.tick % CYCLE_TICKS < CYCLE_TICKS * 2 / 3;
        self.consume("demo-analytics", scaled(if is_slow { 100 } else { 700 }))?;
        self.settle_payments()?;
        self.tick += 1;
        Ok(())
    }

    /// A value that oscillates between `low` and `high`, twice per cycle.
    fn wave(&self, low: u64, high: u64) -> u64 {
        let phase = (self.tick % CYCLE_TICKS) as f64 / CYCLE_TICKS as f64;
        let level = (1.0 + (2.0 * std::f64::consts::TAU * phase).sin()) / 2.0;
        low + ((high - low) as f64 * level) as u64
    }

    /// Three of five orders have the same key, which is enough to be reported as hot.
    fn orders(&mut self, count: u64) -> Value {
        let first = self.sequence + 1;
        self.sequence += count;
        let orders = (first..=self.sequence).map(|order| {
            let customer = match order % 5 {
                0..3 => String::from("customer-42"),
                _ => format!("customer-{}", 100 + order * 7_919 % 901),
            };
            let item = ["hat", "bike", "boat", "kite"][(order % 4) as usize];
            let payload = json!({
                "order": order,
                "customer": customer,
                "items": [{ "name": item, "quantity": 1 + order % 3 }],
                "total_cents": 500 + order * 3_571 % 20_000,
                "currency": "EUR",
            });
            json!({
                "message_key": customer,
                "payload": payload.to_string(),
                "headers": { "content-type": "application/json" },
            })
        });
        json!({ "messages": orders.collect::<Vec<_>>() })
    }

    fn payments(&self) -> Value {
        let payment = |account: String| {
            let payload = json!({ "account": account, "amount_cents": 100 + self.tick % 9_900 });
            json!({ "message_key": account, "payload": payload.to_string() })
        };
        let accounts =
            (0..5).map(|index| format!("account-{}", 100 + (self.tick * 5 + index) % 200));
        let mut payments: Vec<Value> = accounts.map(payment).collect();
        if self.tick.is_multiple_of(40) {
            payments.push(payment(CLOSED_ACCOUNT.into()));
        }
        // A message without a key becomes a dead letter without pausing anything.
        if self.tick.is_multiple_of(80) {
            payments.push(json!({ "payload": "amount=1,000" }));
        }
        json!({ "messages": payments })
    }

    /// The rate exceeds the tenant's quota at its peaks.
    fn clicks(&self) -> Value {
        let clicks = (0..self.wave(25, 60)).map(|index| {
            let visitor = format!("visitor-{}", (self.tick + index) % 500);
            json!({ "message_key": visitor, "payload": format!("GET /products/{index}") })
        });
        json!({ "messages": clicks.collect::<Vec<_>>() })
    }

    /// Fetches orders from the group's committed offsets and commits the new ones. The group has no
    /// members, so that a user can reset its offsets.
    fn consume(&self, group: &str, messages_max: u64) -> Result<(), String> {
        let (topic, path) = ("demo-orders", format!("groups/{group}"));
        let fetch = json!({ "topic": topic, "max_messages": messages_max });
        let fetched = self.post(&format!("{path}/messages:fetch"), &fetch)?;
        // Retention can pass a committed offset, and the partition then restarts at its log start.
        let mut offsets = BTreeMap::new();
        for (list, field) in [("next_offsets", "offset"), ("errors", "log_start_offset")] {
            for entry in fetched[list].as_array().into_iter().flatten() {
                if let Some((partition, offset)) =
                    entry["partition"].as_u64().zip(entry[field].as_u64())
                {
                    offsets.insert(
                        partition,
                        json!({ "partition": partition, "offset": offset }),
                    );
                }
            }
        }
        if offsets.is_empty() {
            return Ok(());
        }
        let commit = json!({ "topic": topic, "offsets": Vec::from_iter(offsets.into_values()) });
        self.post(&format!("{path}/offsets:commit"), &commit)
            .map(drop)
    }

    /// Works as a share group. A redriven message succeeds, because its attempts continue to count.
    fn settle_payments(&self) -> Result<(), String> {
        let fetch = json!({ "topic": "demo-payments", "lease_ms": 30_000 });
        let fetched = self.post("groups/demo-ledger/messages:fetch", &fetch)?;
        let (mut succeeded, mut closed, mut malformed) = (Vec::new(), Vec::new(), Vec::new());
        for message in fetched["messages"].as_array().into_iter().flatten() {
            let receipts = match (message["message_key"].as_str(), message["attempt"].as_u64()) {
                (None, Some(1)) => &mut malformed,
                (Some(CLOSED_ACCOUNT), Some(..=3)) => &mut closed,
                _ => &mut succeeded,
            };
            receipts.push(&message["receipt"]);
        }
        let invalid = json!({ "error_class": "permanent", "error": "the payload is not JSON" });
        for (verb, receipts, mut body) in [
            ("ack", succeeded, json!({})),
            (
                "nack",
                closed,
                json!({ "error": "the bank declined: account closed" }),
            ),
            ("nack", malformed, invalid),
        ] {
            if !receipts.is_empty() {
                body["receipts"] = json!(receipts);
                self.post(&format!("groups/demo-ledger/messages:{verb}"), &body)?;
            }
        }
        Ok(())
    }
}

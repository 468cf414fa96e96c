//! `dev --demo`: sample topics, groups and traffic, generated through the HTTP API.
//!
//! Invariants:
//! 1. The demo changes only topics, groups, tenants and users whose names start with `demo`.
//! 2. Retention bounds the size of every topic that the demo creates.
//! 3. A failed request is not fatal. The demo continues on the next broker and recreates what was deleted.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use corelog_client::admin::{AdminClient, AdminSettings, Login};
use corelog_client::api::groups::{ChangeGroupSettingsRequest, CommitRequest, OffsetEntry};
use corelog_client::api::messages::FetchRequest;
use corelog_client::api::problem::Problem;
use corelog_client::api::publish::{Headers, PublishHeader, PublishMessage, PublishRequest};
use corelog_client::api::share::{AckRequest, NackClass, NackRequest};
use corelog_client::api::tenants::{CreateTenantRequest, QuotaChanges};
use corelog_client::api::topics::CreateTopicRequest;
use corelog_client::api::users::{ChangeUserRequest, CreateUserRequest, Role};
use corelog_client::api::{Field, Operation, Text, operations};
use corelog_tools::{Error, StopRequest};
use serde_json::json;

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

/// The result of a request that has not failed unexpectedly.
enum Outcome<T> {
    Done(T),
    /// A resource exists from an earlier run (409), retention has passed a group (416), or a quota is reached (429).
    Declined(Problem),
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
        let mut is_prepared = false;
        let mut failures = 0_u32;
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

    /// Sends a request to the current broker.
    fn send<T>(
        &self,
        client: &AdminClient,
        operation: &Operation<T>,
    ) -> Result<Outcome<T>, String> {
        let address = self.addresses.first().ok_or("there is no broker")?;
        let failure = |cause: &dyn Display| {
            format!(
                "{} {} failed: {cause}",
                operation.method(),
                operation.target()
            )
        };
        let reply = client
            .send(address, operation, REQUEST_TIMEOUT)
            .map_err(|error| failure(&error))?;
        if reply.status.is_success() {
            let response = operation.decode(&reply.body);
            return response.map(Outcome::Done).map_err(|error| failure(&error));
        }
        match reply.problem() {
            Some(problem) if matches!(problem.status, 409 | 416 | 429) => {
                Ok(Outcome::Declined(problem))
            }
            Some(problem) => Err(failure(&problem.message())),
            None => Err(failure(&reply.status)),
        }
    }

    /// Sends a request as the operator.
    fn call<T>(&self, operation: &Operation<T>) -> Result<Outcome<T>, String> {
        self.send(&self.operator, operation)
    }

    /// Creates the resources that do not exist.
    fn prepare(&self) -> Result<(), String> {
        let create_topic = |name: &str, partitions: u32, contract: &str| {
            let settings = [
                ("retention.bytes", "33554432"),
                ("segment.bytes", "8388608"),
                ("corelog.order", contract),
                ("corelog.retry.max.attempts", "3"),
            ];
            operations::create_topic(&CreateTopicRequest {
                name: name.into(),
                partitions: Some(partitions),
                replication_factor: None,
                settings: settings
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
            })
        };
        self.call(&create_topic("demo-orders", 8, "none"))?;
        self.call(&create_topic("demo-payments", 4, "key"))?;
        // The default dead-letter topic has no size limit.
        self.call(&create_topic("demo-failures", 1, "none"))?;
        let settings = [(
            "corelog.dead_letter.topic".into(),
            Some("demo-failures".into()),
        )]
        .into();
        self.call(&operations::change_group_settings(
            "demo-ledger",
            &ChangeGroupSettingsRequest { settings },
        ))?;

        let quotas = [
            ("ingress_messages_per_s", 200),
            ("ingress_bytes_per_s", 65_536),
            ("partitions", 10),
            ("stored_bytes", 268_435_456),
        ];
        self.call(&operations::create_tenant(&CreateTenantRequest {
            name: "demo-shop".into(),
            quotas: QuotaChanges(
                quotas
                    .map(|(name, limit)| (name.into(), Some(limit)))
                    .into(),
            ),
            ..CreateTenantRequest::default()
        }))?;
        self.call(&operations::create_user(&CreateUserRequest {
            name: "demo-shop".into(),
            tenant: Some("demo-shop".into()),
            role: Some(Role::Admin),
            password: Field::Absent,
        }))?;
        let password = ChangeUserRequest {
            password: self.password.as_str().into(),
            ..ChangeUserRequest::default()
        };
        self.call(&operations::change_user("demo-shop", &password))?;
        self.send(&self.shop, &create_topic("demo-clicks", 4, "none"))
            .map(drop)
    }

    fn publish(
        &self,
        client: &AdminClient,
        topic: &str,
        messages: Vec<PublishMessage<'_>>,
    ) -> Result<(), String> {
        let request = PublishRequest {
            messages,
            ..PublishRequest::default()
        };
        self.send(client, &operations::publish(topic, &request))
            .map(drop)
    }

    fn step(&mut self) -> Result<(), String> {
        // A slow machine takes larger steps, so that the hot key keeps its rate.
        let elapsed = std::mem::replace(&mut self.stepped_at, Instant::now()).elapsed();
        let scale = elapsed.div_duration_f64(TICK).clamp(1.0, STEP_SCALE_MAX);
        let scaled = |count: u64| (count as f64 * scale) as u64;
        let orders = self.orders(scaled(self.wave(180, 320)));
        self.publish(&self.operator, "demo-orders", orders)?;
        self.publish(&self.operator, "demo-payments", self.payments())?;
        self.publish(&self.shop, "demo-clicks", self.clicks())?;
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
    fn orders(&mut self, count: u64) -> Vec<PublishMessage<'static>> {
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
            let content_type = PublishHeader {
                name: Text("content-type".into()),
                value: "application/json".into(),
                value_base64: Field::Absent,
            };
            PublishMessage {
                headers: Headers(vec![content_type]),
                ..keyed_message(customer, payload.to_string())
            }
        });
        orders.collect()
    }

    fn payments(&self) -> Vec<PublishMessage<'static>> {
        let payment = |account: String| {
            let payload = json!({ "account": account, "amount_cents": 100 + self.tick % 9_900 });
            keyed_message(account, payload.to_string())
        };
        let accounts =
            (0..5).map(|index| format!("account-{}", 100 + (self.tick * 5 + index) % 200));
        let mut payments: Vec<_> = accounts.map(payment).collect();
        if self.tick.is_multiple_of(40) {
            payments.push(payment(CLOSED_ACCOUNT.into()));
        }
        // A message without a key becomes a dead letter without pausing anything.
        if self.tick.is_multiple_of(80) {
            payments.push(PublishMessage {
                payload: "amount=1,000".into(),
                ..PublishMessage::default()
            });
        }
        payments
    }

    /// The rate exceeds the tenant's quota at its peaks.
    fn clicks(&self) -> Vec<PublishMessage<'static>> {
        let clicks = (0..self.wave(25, 60)).map(|index| {
            let visitor = format!("visitor-{}", (self.tick + index) % 500);
            keyed_message(visitor, format!("GET /products/{index}"))
        });
        clicks.collect()
    }

    /// Fetches orders from the group's committed offsets and commits the new ones. The group has no
    /// members, so that a user can reset its offsets.
    fn consume(&self, group: &str, messages_max: u64) -> Result<(), String> {
        let topic = Some(String::from("demo-orders"));
        let fetch = FetchRequest {
            topic: topic.clone(),
            max_messages: Some(messages_max as u32),
            ..FetchRequest::default()
        };
        // Retention can pass a committed offset, and the partition then restarts at its log start.
        let offsets: BTreeMap<u32, u64> = match self.call(&operations::fetch(group, &fetch))? {
            Outcome::Done(fetched) => {
                let next = fetched
                    .next_offsets
                    .iter()
                    .map(|next| (next.partition, next.offset));
                let errors = fetched.errors.iter();
                let restarts =
                    errors.filter_map(|error| Some((error.partition, error.log_start_offset?)));
                next.chain(restarts).collect()
            }
            Outcome::Declined(problem) => {
                let retained = problem.retained().into_iter();
                retained
                    .map(|range| (range.partition, range.log_start_offset))
                    .collect()
            }
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let entries = offsets.into_iter().map(|(partition, offset)| OffsetEntry {
            partition,
            offset,
            ..OffsetEntry::default()
        });
        let commit = CommitRequest {
            topic,
            offsets: entries.collect(),
            ..CommitRequest::default()
        };
        self.call(&operations::commit_offsets(group, &commit))
            .map(drop)
    }

    /// Works as a share group. A redriven message succeeds, because its attempts continue to count.
    fn settle_payments(&self) -> Result<(), String> {
        let group = "demo-ledger";
        let fetch = FetchRequest {
            topic: Some("demo-payments".into()),
            lease_ms: Some(30_000),
            ..FetchRequest::default()
        };
        let Outcome::Done(fetched) = self.call(&operations::fetch(group, &fetch))? else {
            return Ok(());
        };
        let mut succeeded = Vec::new();
        let mut closed = Vec::new();
        let mut malformed = Vec::new();
        for message in fetched.messages {
            let Some(delivery) = message.delivery else {
                continue;
            };
            let receipts = match (message.message_key.as_deref(), delivery.attempt) {
                (None, 1) => &mut malformed,
                (Some(CLOSED_ACCOUNT), ..=3) => &mut closed,
                _ => &mut succeeded,
            };
            receipts.push(delivery.receipt);
        }
        if !succeeded.is_empty() {
            self.call(&operations::ack(
                group,
                &AckRequest {
                    receipts: succeeded,
                },
            ))?;
        }
        for (receipts, class, error) in [
            (
                closed,
                NackClass::Transient,
                "the bank declined: account closed",
            ),
            (malformed, NackClass::Permanent, "the payload is not JSON"),
        ] {
            if !receipts.is_empty() {
                let nack = NackRequest {
                    receipts,
                    error_class: Some(class),
                    error: Some(error.into()),
                    delay_ms: None,
                };
                self.call(&operations::nack(group, &nack))?;
            }
        }
        Ok(())
    }
}

fn keyed_message(key: String, payload: String) -> PublishMessage<'static> {
    PublishMessage {
        message_key: key.into(),
        payload: payload.into(),
        ..PublishMessage::default()
    }
}

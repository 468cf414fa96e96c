//! Steps of the tests of workers on the HTTP API.

use corelog_harness::wait;
use serde_json::{Value, json};

use crate::delivery::{Fixture, LONG_LEASE_MS, payloads};
use crate::deployment::{Deployment, TestBroker};

pub const DAY_MS: u64 = 86_400_000;

/// A topic and a group with the same name.
pub struct Queue<'a, D> {
    pub fixture: &'a Fixture<D>,
    pub name: &'a str,
}

impl<'a, D: Deployment> Queue<'a, D> {
    /// Refers to a topic that exists.
    pub fn open(fixture: &'a Fixture<D>, name: &'a str) -> Self {
        Self { fixture, name }
    }

    pub fn create(
        fixture: &'a Fixture<D>,
        name: &'a str,
        partitions: usize,
        contract: &str,
    ) -> Self {
        fixture.create_topic(
            name,
            partitions,
            json!({
                "corelog.order": contract,
                "corelog.retry.backoff.ms": "10",
                // The retention must exceed the delays of the tests.
                "retention.ms": (7 * DAY_MS).to_string(),
            }),
        );
        Self::open(fixture, name)
    }

    pub fn path(&self, route: &str) -> String {
        format!("/v1/groups/{}/{route}", self.name)
    }

    /// Leases exactly the messages with these payloads, and returns them in that order.
    #[track_caller]
    pub fn expect(&self, expected: &[&str]) -> Vec<Value> {
        let mut messages = self.fixture.lease(self.name, self.name, expected.len());
        messages.extend(self.fixture.fetch(
            self.name,
            json!({ "topic": self.name, "lease_ms": LONG_LEASE_MS }),
        ));
        messages.sort_by_key(|message| message["payload"].to_string());
        assert_eq!(payloads(&messages), expected);
        messages
    }

    #[track_caller]
    pub fn expect_nothing(&self) {
        assert_eq!(
            payloads(&self.fixture.poll(self.name, self.name, 1)),
            [""; 0]
        );
    }

    #[track_caller]
    pub fn error(&self, route: &str, body: Value) -> String {
        self.fixture.error(&self.path(route), body)
    }

    pub fn describe(&self) -> Value {
        self.fixture.get(&format!("/v1/groups/{}", self.name))
    }

    pub fn paused(&self, query: &str) -> Value {
        self.fixture
            .get(&self.path(&format!("paused-keys?topic={}{query}", self.name)))
    }

    /// Waits until the group's coordinator exports a value in `range`.
    #[track_caller]
    pub fn await_metric(&self, name: &str, label: &str, range: impl std::ops::RangeBounds<u64>) {
        let series = format!(
            "corelog_{name}{{tenant=\"default\",group=\"{0}\",topic=\"{0}\"{label}}} ",
            self.name
        );
        let scrape = || {
            self.fixture.cluster.brokers().iter().find_map(|broker| {
                let body = broker
                    .http()
                    .unwrap()
                    .request("GET", "/metrics", b"")
                    .unwrap()
                    .body;
                String::from_utf8(body)
                    .unwrap()
                    .lines()
                    .find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
            })
        };
        wait::for_state(scrape, |value| {
            value.is_some_and(|value| range.contains(&value))
        });
    }
}

//! Runs admin client calls and asserts their results.

use std::thread;
use std::time::{Duration, Instant};

use corelog_harness::clients::{Admin, Client};
use serde_json::Value;

use super::cluster::ClusterFixture;

/// Transient error codes: a topic or leader is not yet known to a broker (3, 5, 6, 78), the
/// coordinator is moving (14, 15, 16), or a member has not yet left its group (68).
const RETRIABLE_CODES: [i64; 8] = [3, 5, 6, 14, 15, 16, 68, 78];

/// Calls without side effects, which are always safe to retry.
const READ_ONLY_CALLS: [&str; 4] = ["offsets", "config", "groups", "describe-group"];

pub struct AdminChecker {
    name: &'static str,
    admin: Admin,
    /// How long to retry. As in Kafka, metadata changes and new leaders reach other brokers
    /// asynchronously, and not every client retries by itself.
    timeout: Duration,
}

impl AdminChecker {
    pub fn new(client: &Client, cluster: &ClusterFixture) -> Self {
        Self {
            name: client.name,
            admin: client.admin(&cluster.bootstrap_servers),
            timeout: cluster.propagation_timeout(),
        }
    }

    pub fn expect(&mut self, call: &str, expected: Result<Value, i64>) {
        self.expect_that(call, |response| *response == expected);
    }

    pub fn expect_that(&mut self, call: &str, predicate: impl Fn(&Result<Value, i64>) -> bool) {
        let is_read_only = call
            .split(' ')
            .next()
            .is_some_and(|verb| READ_ONLY_CALLS.contains(&verb));
        let deadline = Instant::now() + self.timeout;
        loop {
            let response = self.admin.call(call);
            if predicate(&response) {
                return;
            }
            let can_retry =
                is_read_only || matches!(&response, Err(code) if RETRIABLE_CODES.contains(code));
            let name = self.name;
            assert!(
                can_retry && Instant::now() < deadline,
                "{name}: {call}: {response:?}"
            );
            thread::sleep(Duration::from_millis(50));
        }
    }

    pub fn close(self) {
        self.admin.close();
    }
}

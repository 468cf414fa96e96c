//! Kills the workers of `examples/sqlite/` around their commits, and checks the business results.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Output};

use corelog_harness::scratch::Scratch;
use serde_json::json;

use super::Fixture;

struct Example {
    fixture: Fixture,
    directory: Scratch,
    script: &'static str,
}

impl Example {
    fn start(script: &'static str, contract: &str) -> Self {
        let fixture = Fixture::standalone();
        let settings = json!({ "corelog.order": contract, "corelog.retry.backoff.ms": "10", "corelog.retry.backoff.max.ms": "10", "corelog.retry.max.attempts": "100" });
        fixture.create_topic("events", 1, settings);
        Self {
            fixture,
            directory: Scratch::new("sqlite").unwrap(),
            script,
        }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        Command::new("timeout")
            .args(["120", "python3", "-B"])
            .arg(format!(
                "{}/examples/sqlite/{}",
                env!("CARGO_MANIFEST_DIR"),
                self.script
            ))
            .arg(format!(
                "--url=http://{}",
                self.fixture.broker().http_address()
            ))
            .arg("events")
            .arg(self.directory.path().join("business.db"))
            .args(arguments)
            .output()
            .unwrap()
    }

    #[track_caller]
    fn crash(&self, point: &str) {
        let output = self.run(&["--lease-ms=500", "--crash", point]);
        assert_eq!(output.status.signal(), Some(libc::SIGKILL), "{output:?}");
    }

    /// Processes the remaining messages, and checks an outcome and the final state.
    #[track_caller]
    fn drain(&self, outcome: &str, state: &str) {
        let output = self.run(&["--drain"]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text.contains(outcome),
            "{output:?}"
        );
        assert_eq!(text.lines().last(), Some(state));
    }

    /// Publishes one deposit per case, and kills the worker while it processes that deposit.
    fn check_deposits(&self, cases: &[(&str, &str)]) {
        for ((point, outcome), total) in cases.iter().zip(1..) {
            self.fixture
                .publish("events", &[("a", r#"{"account": "a", "amount": 1}"#)]);
            self.crash(point);
            self.drain(outcome, &format!("{{'a': {total}}}"));
        }
    }
}

#[test]
#[ignore = "requires the Python clients"]
fn idempotent_sink_applies_each_message_once() {
    let example = Example::start("idempotent_sink.py", "none");
    example.check_deposits(&[
        ("before-commit", "applied (attempt 2)"),
        ("after-commit", "duplicate (attempt 2)"),
    ]);
    example.fixture.publish("events", &[("a", "not JSON")]);
    example.drain("failed: expected a JSON object", "{'a': 2}");
}

#[test]
#[ignore = "requires the Python clients"]
fn outbox_charges_once_and_reconciles_unknown_outcomes() {
    Example::start("outbox.py", "key").check_deposits(&[
        ("before-commit", "recorded (attempt 2)"),
        ("after-commit", "duplicate (attempt 2)"),
        ("before-call", "was UNKNOWN: not charged"),
        ("after-call", "was UNKNOWN: already charged"),
    ]);
}

#[test]
#[ignore = "requires the Python clients"]
fn versioned_sink_rejects_a_retry_that_was_overtaken() {
    let example = Example::start("versioned_sink.py", "version");
    let fixture = &example.fixture;
    let publish = |status: &str| {
        fixture.publish("events", &[("7", &json!({ "status": status }).to_string())])
    };
    publish("new");
    example.crash("before-commit");
    example.drain("applied (attempt 2)", "{'7': 'new'}");

    publish("paid");
    let overtaken = fixture.lease("sqlite", "events", 1);
    publish("shipped");
    example.crash("after-commit");
    fixture.nack("sqlite", &overtaken, "transient", "timeout");
    example.drain(
        &format!("{} stale", overtaken[0]["message_id"].as_str().unwrap()),
        "{'7': 'shipped'}",
    );
}

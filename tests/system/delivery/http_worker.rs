//! The worker of `examples/http/`, and its requests while a partition is unavailable.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command};

use corelog_harness::scratch::Scratch;
use corelog_harness::{wait, zones};
use serde_json::{Value, json};

use super::Fixture;

const WORKER: &str = include_str!("../../../examples/http/worker.py");

/// Replaces the handler. It logs each attempt, holds `slow` until a file exists, and fails the first attempt of `flaky`.
const HANDLER: &str = r#"with open("handled", "a") as log:
        log.write(f"{message['payload']}/{message['attempt']}\n")
    while message["payload"] == "slow" and not os.path.exists("release"):
        time.sleep(0.01)
    assert (message["payload"], message["attempt"]) != ("flaky", 1)"#;

const LEASE_MS: u64 = 4_000;

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn worker_of_the_guide_runs_other_keys_while_it_holds_one() {
    let fixture = Fixture::zones();
    let settings = json!({ "corelog.order": "key", "corelog.retry.backoff.ms": "3600000", "corelog.retry.backoff.max.ms": "3600000" });
    fixture.create_topic("orders", 3, settings);
    let mut source = WORKER.to_owned();
    for (old, new) in [
        (
            r#"print(f"shipped {message['payload']}", flush=True)"#,
            HANDLER,
        ),
        ("30_000", &LEASE_MS.to_string()),
        ("time.sleep(10)", "time.sleep(0.2)"),
    ] {
        assert!(source.contains(old), "{old}");
        source = source.replace(old, new);
    }
    let scratch = Scratch::new("http-worker").unwrap();
    let mut command = Command::new("python3");
    command.args(["-c", &source]).current_dir(scratch.path());
    command.env(
        "CORELOG_URL",
        format!("http://{}", fixture.broker().http_address()),
    );
    let _worker = Process(command.spawn().unwrap());
    let corelog = |arguments: &str| {
        crate::readme::run(
            &format!("corelog {arguments}"),
            &fixture.cluster.addresses().join(","),
        )
    };
    let await_handled = |prefixes: &[&str], expected: &[&str]| {
        let handled = || {
            let log = fs::read_to_string(scratch.path().join("handled")).unwrap_or_default();
            let lines = log
                .lines()
                .filter(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)));
            Vec::from_iter(lines.map(str::to_owned))
        };
        wait::for_state(handled, |lines| lines == expected);
    };

    fixture.publish(
        "orders",
        &[
            ("a", "slow"),
            ("a", "second"),
            ("b", "flaky"),
            ("b", "follower"),
        ],
    );
    let payloads = Vec::from_iter((0..20).map(|index| format!("quick-{index}")));
    fixture.publish(
        "orders",
        &Vec::from_iter(payloads.iter().map(|payload| ("c", &**payload))),
    );
    let first_attempts = Vec::from_iter(payloads.iter().map(|payload| format!("{payload}/1")));
    await_handled(
        &["quick"],
        &Vec::from_iter(first_attempts.iter().map(String::as_str)),
    );
    wait::for_state(
        || fixture.get("/v1/groups/shipping")["members"][0]["holding"].take(),
        |holding| holding["messages"] == 1 && holding["age_ms"].as_u64() > Some(LEASE_MS + 1_000),
    );
    let description = corelog("group describe shipping");
    let row = description.lines().find(|line| line.starts_with("http:"));
    assert!(
        row.is_some_and(|row| row.contains("Python-urllib") && row.contains("orders/")),
        "{description}"
    );

    await_handled(&["f"], &["flaky/1"]);
    assert_eq!(
        corelog("group retry shipping --key b"),
        "group shipping retries 1 message now\n"
    );
    await_handled(&["f"], &["flaky/1", "flaky/2", "follower/1"]);
    await_handled(&["s"], &["slow/1"]);
    fs::write(scratch.path().join("release"), "").unwrap();
    await_handled(&["s"], &["slow/1", "second/1"]);
    wait::for_state(
        || fixture.get("/v1/groups/shipping"),
        |group| group["lag_records"] == 0,
    );
}

#[test]
fn requests_of_a_worker_report_an_unavailable_partition() {
    let mut fixture = Fixture::zones();
    // A broker that has just started may not get partitions yet.
    fixture.create_topic("replicated", 3, json!({}));
    fixture.cluster.wait_fully_replicated().unwrap();
    fixture
        .cluster
        .create_topic_with_replicas("jobs", 3, 1)
        .unwrap();
    let messages = [0, 1, 2].map(|partition| json!({ "partition": partition, "payload": "x" }));
    fixture.publish_json("jobs", json!(messages));
    let held = fixture.lease("workers", "jobs", 3);
    let addresses = fixture.cluster.addresses();
    let leaders = [0, 1, 2].map(|partition| zones::leader(&addresses, "jobs", partition).unwrap());
    assert_eq!(BTreeSet::from_iter(&leaders).len(), 3, "{leaders:?}");
    fixture.cluster.brokers[2].kill9().unwrap();

    let renewal = json!({ "worker_id": "one", "lease_ms": 60_000 });
    wait::for_state(
        || fixture.post("/v1/groups/workers/leases:renew", renewal.clone()),
        |response| response["errors"].as_array().unwrap().len() == 1,
    );
    let send = |verb: &str, body: Value| {
        let path = format!("/v1/groups/workers/messages:{verb}");
        let response =
            fixture
                .broker()
                .http()
                .unwrap()
                .request("POST", &path, body.to_string().as_bytes());
        let problem = response.unwrap().json().unwrap();
        assert!(
            problem["retry"].is_string() && problem["retry"] != "never",
            "{problem}"
        );
        problem
    };
    let acks = held
        .iter()
        .map(|message| json!({ "receipt": message["receipt"], "outcome": "ack" }));
    let problem = send(
        "fetch",
        json!({ "topic": "jobs", "lease_ms": 60_000, "settlements": Vec::from_iter(acks) }),
    );
    let results = problem["results"].as_array().unwrap().iter();
    assert_eq!(
        results
            .filter(|result| result["status"] == "applied")
            .count(),
        2,
        "{problem}"
    );
    let problem = send("retry", json!({}));
    assert!(
        problem["detail"].to_string().contains("repeat the request"),
        "{problem}"
    );
}

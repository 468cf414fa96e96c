//! `corelog canary` reports nothing during failures that lose nothing, and reports each injected loss.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use corelog_harness::broker::{Broker, Options, binary, free_ports};
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::{BrokerSpec, TestCluster, get_json};
use corelog_harness::{http, wait};
use serde_json::{Value, json};

use crate::readme;
use crate::security::cli::SecureDev;

/// The default topic and group.
const NAME: &str = "corelog-canary";
const FAST: &str = "--interval 100ms --reconcile-interval 300ms --timeout 60s";

/// A canary with its state directory. Its process is killed on drop.
struct Canary {
    bootstrap: String,
    scratch: Scratch,
    address: String,
    child: Option<Child>,
}

impl Canary {
    fn new(bootstrap: String) -> Self {
        let [port] = free_ports().unwrap();
        Self {
            bootstrap,
            scratch: Scratch::new("canary").unwrap(),
            address: format!("127.0.0.1:{port}"),
            child: None,
        }
    }

    fn command(&self, flags: &str) -> Command {
        let mut command = Command::new(binary().unwrap());
        command.args(["canary", "--json", "-b", &self.bootstrap]);
        command.args(["--metrics-listen", &self.address, "--state-dir"]);
        command
            .arg(self.scratch.path())
            .args(flags.split_whitespace());
        command
    }

    fn start(&mut self, flags: &str) {
        let child = self.command(flags).stdout(Stdio::null()).spawn();
        self.child = Some(child.unwrap());
    }

    fn kill9(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Runs for a second, and returns the summary. The exit code must agree with `violations`, which
    /// are the expected kinds of losses and of duplicates in the log. Leaders that have moved and
    /// messages that have expired depend on timing, so the code must only agree with the summary.
    #[track_caller]
    fn run(&self, flags: &str, violations: &[&str]) -> Value {
        let flags = format!("{FAST} --duration 1s {flags}");
        let output = self.command(&flags).output().unwrap();
        let summary: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let counts = ["losses", "duplicates"].map(|field| summary[field].as_object());
        let counts = counts.into_iter().flatten().flatten();
        let found = counts.filter(|(kind, count)| **count != 0 && *kind != "redelivered");
        let found: Vec<&str> = found.map(|(kind, _)| kind.as_str()).collect();
        let is_unchecked = summary["uncovered_brokers"] != json!([])
            || summary["unverified"] != json!({ "evicted": 0, "expired": 0 });
        let code = match violations {
            [] if is_unchecked => 3,
            [] => 0,
            _ => 1,
        };
        let actual = (found.as_slice(), output.status.code());
        assert_eq!(actual, (violations, Some(code)), "{output:?}");
        assert_eq!(summary["order_violations"], 0, "{output:?}");
        assert_eq!(summary["is_complete"], true, "{output:?}");
        summary
    }

    /// The series without the prefix of their names. Empty if the canary does not respond.
    fn metrics(&self) -> BTreeMap<String, f64> {
        let response = http::Connection::open(&self.address)
            .and_then(|mut connection| connection.request("GET", "/metrics", b""));
        let text =
            String::from_utf8(response.map_or(Vec::new(), |response| response.body)).unwrap();
        let series = text.lines().filter_map(|line| {
            let (name, value) = line.strip_prefix("corelog_canary_")?.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        series.collect()
    }

    /// The sum of the series that start with `prefix`.
    fn sum(&self, prefix: &str) -> f64 {
        let series = self.metrics().into_iter();
        let matching = series.filter(|(name, _)| name.starts_with(prefix));
        matching.map(|(_, value)| value).sum()
    }

    #[track_caller]
    fn wait_for_increase(&self, prefix: &str, amount: f64) {
        let target = self.sum(prefix) + amount;
        wait::until(prefix, || self.sum(prefix) >= target);
    }

    /// Waits until messages of `broker` complete all stages and are verified.
    #[track_caller]
    fn wait_for_broker(&self, broker: usize) {
        let series = format!("latency_seconds_count{{stage=\"end_to_end\",broker=\"{broker}\"}}");
        self.wait_for_increase(&series, 2.0);
        self.wait_for_increase("verified_total", 1.0);
    }

    #[track_caller]
    fn assert_no_violation(&self) {
        let metrics = self.metrics();
        for kind in ["loss", "duplicate", "order"] {
            let name = format!("last_violation_timestamp_seconds{{kind=\"{kind}\"}}");
            assert_eq!(metrics.get(&name), Some(&0.0), "{metrics:#?}");
        }
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        self.kill9();
    }
}

/// A standalone broker on which a canary has completed a clean run.
fn after_clean_run() -> (Broker, Canary, u64) {
    let broker = Broker::start(Options::default()).unwrap();
    let canary = Canary::new(broker.kafka_address());
    let summary = canary.run("", &[]);
    let count = summary["published"].as_u64().unwrap();
    assert!(summary["acknowledged"] == count && summary["verified"] == count);
    assert_eq!(summary["uncovered_brokers"], json!([]));
    (broker, canary, count)
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(status.unwrap().success());
}

#[test]
fn broker_failures_and_a_canary_crash_raise_no_alarm() {
    let mut cluster = TestCluster::start().unwrap();
    cluster.wait_fully_replicated().unwrap();
    let mut canary = Canary::new(cluster.addresses().join(","));
    let flags = "--interval 100ms --reconcile-interval 300ms --timeout 2s --window 5s";
    canary.start(flags);
    (1..=3).for_each(|broker| canary.wait_for_broker(broker));
    assert_eq!(canary.sum("broker_covered"), 3.0);
    for name in [
        "published_total",
        "acknowledged_total",
        "last_reconciliation_timestamp_seconds",
    ] {
        assert!(canary.sum(name) > 0.0, "{name}");
    }

    cluster.brokers[0].kill9().unwrap();
    canary.wait_for_increase("verified_total", 30.0);
    // Without a majority, publishes fail or have unknown outcomes.
    cluster.brokers[1].kill9().unwrap();
    canary.wait_for_increase("failed_total", 3.0);
    canary.assert_no_violation();

    canary.kill9();
    canary.start(flags);
    cluster.start_stopped().unwrap();
    canary.wait_for_increase("latency_seconds_count{stage=\"end_to_end\"", 30.0);
    canary.wait_for_increase("verified_total", 30.0);
    canary.assert_no_violation();

    canary.kill9();
    canary.run("", &[]);
}

#[test]
fn failure_to_start_exits_with_3_and_is_printed_once() {
    let scratch = Scratch::new("canary").unwrap();
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = format!("--metrics-listen {}", busy.local_addr().unwrap());
    // A listener on the default port would print its address as a further line.
    for (flags, cause) in [("", "127.0.0.1:1"), (listen.as_str(), "failed to listen")] {
        let mut command = Command::new(binary().unwrap());
        command.args("canary -b 127.0.0.1:1 --duration 1s --timeout 1s".split(' '));
        command.args(flags.split_whitespace());
        let output = command.current_dir(scratch.path()).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let actual = (output.status.code(), errors.lines().count());
        assert_eq!(actual, (Some(3), 1), "{errors}");
        assert!(errors.contains(cause), "{errors}");
    }
}

#[test]
fn broker_without_a_partition_gets_one() {
    let specs = ["a", "b", "c", "a"].map(BrokerSpec::in_zone);
    let cluster = TestCluster::start_brokers(specs.to_vec()).unwrap();
    cluster.create_topic(NAME, 1).unwrap();
    let mut canary = Canary::new(cluster.addresses().join(","));
    canary.start(FAST);
    // Either broker 1 or broker 4 has no replica, as if it had just been added.
    let metadata = cluster.brokers[0].kafka().unwrap().metadata().unwrap();
    let mut topics = metadata.topics.iter();
    let topic = topics
        .find(|topic| topic.name.as_deref() == Some(NAME))
        .unwrap();
    let replicas = &topic
        .partitions
        .iter()
        .find(|partition| partition.partition_index == 0);
    let added = (1..=4).find(|id| !replicas.unwrap().replica_nodes.contains(id));
    canary.wait_for_broker(added.unwrap() as usize);
    wait::until("two brokers are covered", || {
        canary.sum("broker_covered") >= 2.0
    });
    let series = canary.metrics().into_keys();
    assert_eq!(
        series
            .filter(|name| name.starts_with("broker_covered"))
            .count(),
        4
    );
    canary.assert_no_violation();
}

#[test]
fn deleted_records_and_topics_are_losses_that_are_reported_once() {
    let (broker, mut canary, count) = after_clean_run();
    let delete = format!("corelog topic delete-records {NAME} --partition 0 --before latest --yes");
    readme::run(&delete, &broker.kafka_address());
    let first = canary.run("", &["deleted"]);
    assert_eq!(first["losses"]["deleted"], count);

    readme::run(
        &format!("corelog topic delete {NAME} --yes"),
        &broker.kafka_address(),
    );
    let second = canary.run("", &["commit", "missing"]);
    assert_eq!(second["losses"]["missing"], first["acknowledged"]);

    // The alert needs the time of the loss after a restart.
    canary.start(FAST);
    let last_loss = "last_violation_timestamp_seconds{kind=\"loss\"}";
    wait::until("the time of the loss", || canary.sum(last_loss) > 0.0);
    canary.wait_for_broker(1);
    assert_eq!(canary.sum("losses_total"), 0.0);
}

#[test]
fn retention_is_not_a_loss() {
    let flags = "--window 1s --retention 2s";
    let broker = Broker::start(Options::default()).unwrap();
    let canary = Canary::new(broker.kafka_address());
    // On a slow machine, some messages expire before they are verified.
    let count = canary.run(flags, &[])["acknowledged"].as_i64().unwrap();
    wait::until("retention deletes the records", || {
        let fetched = broker.kafka().unwrap().fetch(NAME, 0, count);
        fetched.unwrap().log_start_offset == count
    });
    canary.run(flags, &[]);
}

#[test]
fn data_directory_rollback_is_a_loss() {
    let (mut broker, canary, _) = after_clean_run();
    let backup = Scratch::new("canary-backup").unwrap();
    broker.stop().unwrap();
    copy(&broker.data_directory(), backup.path());
    broker.restart().unwrap();
    let later = canary.run("", &[]);

    broker.stop().unwrap();
    fs::remove_dir_all(broker.data_directory()).unwrap();
    copy(backup.path(), &broker.data_directory());
    broker.restart().unwrap();
    let summary = canary.run("", &["commit", "missing"]);
    assert_eq!(summary["losses"]["missing"], later["acknowledged"]);
}

#[test]
fn lost_results_and_lost_commits_are_losses() {
    let (broker, canary, count) = after_clean_run();
    fs::remove_file(canary.scratch.path().join("results.redb")).unwrap();
    let first = canary.run("", &["result"]);
    assert_eq!(first["losses"]["result"], count);

    let mut connection = broker.kafka().unwrap();
    connection.commit(NAME, NAME, 0, count as i64).unwrap();
    let second = canary.run("", &["commit"]);
    assert_eq!(second["duplicates"]["redelivered"], first["acknowledged"]);
}

#[test]
fn corrupt_batch_without_another_replica_is_a_loss() {
    let (mut broker, canary, _) = after_clean_run();
    // A slow run may publish only one batch, and the corrupt one must not be the last.
    canary.run("", &[]);
    let topic = get_json(&broker, &format!("/v1/topics/{NAME}")).unwrap();
    let first = format!("corelog consume {NAME} --from earliest --max-records 1");
    let value = readme::run(&first, &broker.kafka_address());
    let value = value.trim().as_bytes();
    broker.stop().unwrap();
    let partition = format!("topics/{}/0", topic["id"].as_str().unwrap());
    let files = fs::read_dir(broker.data_directory().join(partition)).unwrap();
    let mut files = files.map(|entry| entry.unwrap().path());
    let segment = files
        .find(|path| path.extension() == Some("log".as_ref()))
        .unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let position = bytes
        .windows(value.len())
        .position(|window| window == value);
    bytes[position.unwrap()] ^= 1;
    fs::write(&segment, bytes).unwrap();
    broker.restart().unwrap();
    canary.run("", &["corrupt"]);
}

#[test]
fn commit_that_is_lost_during_an_assignment_is_a_loss() {
    let broker = Broker::start(Options::default()).unwrap();
    let mut canary = Canary::new(broker.kafka_address());
    // The canary publishes one message, so no later commit hides the loss.
    canary.start("--interval 1h --reconcile-interval 100ms --timeout 60s");
    wait::until("the first commit", || canary.sum("verified_total") > 0.0);
    let path = format!("/v1/groups/{NAME}");
    wait::until("the canary finds the loss", || {
        let group = get_json(&broker, &path).unwrap();
        let commit = json!({
            "member_id": group["members"][0]["member_id"],
            "generation": group["generation"],
            "topic": NAME,
            "offsets": [{ "partition": 0, "offset": 0 }],
        });
        // This fails during a rebalance.
        let _ = (broker.http().unwrap()).post(&format!("{path}/offsets:commit"), &commit);
        canary.sum("losses_total{kind=\"commit\"}") > 0.0
    });
}

#[test]
fn running_canary_reports_a_second_copy() {
    let (broker, mut canary, _) = after_clean_run();
    canary.start(FAST);
    canary.wait_for_broker(1);
    let first = format!("corelog consume {NAME} --from earliest --max-records 1");
    let value = readme::run(&first, &broker.kafka_address());
    let id = value.split(' ').next();
    let value = value.trim();
    let body = json!({ "messages": [{ "payload": value, "message_id": id }] });
    let path = format!("/v1/topics/{NAME}/messages:publish");
    broker.http().unwrap().post(&path, &body).unwrap();
    let copies = || canary.sum("duplicates_total{kind=\"stored_twice\"}");
    wait::until("the canary finds the copy", || copies() > 0.0);
    canary.wait_for_increase("verified_total", 10.0);
    assert_eq!((copies(), canary.sum("losses_total")), (1.0, 0.0));
    assert!(canary.sum("last_violation_timestamp_seconds{kind=\"duplicate\"}") > 0.0);
}

/// Also runs the documented commands that grant access, in a tenant with TLS and SASL.
#[test]
fn unconsumed_messages_are_pending_until_the_group_skips_them() {
    let [kafka, http] = free_ports().unwrap();
    let bootstrap = format!("127.0.0.1:{kafka}");
    let mut canary = Canary::new(bootstrap.clone());
    let scratch = Scratch::new("canary-secure").unwrap();
    let ports = format!("--kafka-port {kafka} --http-port {http}");
    let _dev = SecureDev::start(&scratch.path().join("data"), &ports);
    let directory = scratch.path().display();
    let shell = |profile: &str, script: &str| {
        let script = format!("cd '{directory}'; export CORELOG_PROFILE={profile}\n{script}");
        readme::run(&script, &bootstrap);
    };
    let tenant = "corelog tenant create shop
        corelog user create alice --tenant shop --admin --write-profile alice.toml";
    shell("data/admin.toml", tenant);
    let (_, section) =
        (include_str!("../../docs/canary.md").split_once("## Grant access")).unwrap();
    let grant = section.split("```").nth(1).unwrap();
    shell("alice.toml", grant.strip_prefix("sh").unwrap());
    let profile = format!("--profile {directory}/canary.toml");

    let denial = format!("--user canary --operation read --group {NAME} --deny");
    shell("alice.toml", &format!("corelog acl create {denial}"));
    canary.start(&format!("{FAST} {profile}"));
    wait::until("a message is pending", || {
        canary.sum("pending_messages") > 0.0 && canary.sum("oldest_pending_seconds") > 0.0
    });
    canary.kill9();
    let flags = format!("--duration 1s --interval 100ms --timeout 5s {profile}");
    let output = canary.command(&flags).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let stalled: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(stalled["pending"] != 0 && stalled["violations"] == 0);

    shell("alice.toml", &format!("corelog acl delete {denial}"));
    let skip = format!("corelog group reset {NAME} --topic {NAME} --to latest --yes");
    shell("alice.toml", &skip);
    let summary = canary.run(&profile, &["skipped"]);
    assert!(summary["losses"]["skipped"].as_u64() >= stalled["pending"].as_u64());
    assert_eq!(summary["verified"], summary["acknowledged"]);
}

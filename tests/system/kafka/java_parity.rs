//! Runs `tests/clients/java/parity/`, which calls every public method of the Java clients on corelog and on Apache Kafka.

use std::path::Path;
use std::process::Command;

use corelog_harness::clients::PROGRAMS_VARIABLE;
use corelog_harness::scratch::Scratch;
use corelog_steps::security::{OPERATOR, password};
use serde_json::json;

use crate::native_client::kafka::Kafka;
use crate::security::Setup;

const DOCUMENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/kafka.md");

/// Kafka has its own default for topics, its coordinators start quickly, and its leases and transactions can expire
/// within seconds.
const KAFKA_SETTINGS: [&str; 6] = [
    "min.insync.replicas=1",
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=3",
    "share.coordinator.state.topic.num.partitions=1",
    "group.share.min.record.lock.duration.ms=1000",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
];

#[test]
#[ignore = "requires Apache Kafka"]
fn java_clients_differ_from_apache_kafka_only_as_documented() {
    let scratch = Scratch::new("corelog-parity").unwrap();
    let recording = |name: &str| scratch.path().join(name).display().to_string();
    let password = password(OPERATOR);
    let record = |name, brokers: &str| {
        run(&["record", &recording(name), brokers, OPERATOR, &password]);
    };

    let settings = KAFKA_SETTINGS.join(" --set ");
    let user = format!("--user {OPERATOR}:{password} --super-user {OPERATOR}");
    let Some(kafka) = Kafka::launch(&format!("{user} --set {settings}")) else {
        return;
    };
    record("kafka", kafka.info("sasl_plaintext"));
    drop(kafka);

    let corelog = Setup::zones().start();
    // An overloaded machine can starve one broker. The cases compare leaders, which would move away from it.
    // Topics are created on first use, as Kafka does by default.
    let change =
        json!({ "settings": { "demote_sick_brokers": "false", "auto_create_topics": "true" } });
    corelog.change("PATCH", "/v1/cluster/config", &change);
    record("corelog", &corelog.bootstrap());
    let [expected, actual] = ["kafka", "corelog"].map(recording);
    run(&["compare", &expected, &actual, DOCUMENT]);
}

fn run(arguments: &[&str]) {
    let programs = std::env::var_os(PROGRAMS_VARIABLE).unwrap();
    let output = Command::new(Path::new(&programs).join("java-parity"))
        .args(arguments)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&output.stderr),
        String::from_utf8_lossy(&output.stdout)
    );
}

//! Runs the scenarios of `tests/clients/scenarios/`, in which unmodified third-party software uses
//! transactions and compacted topics while brokers are killed.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use corelog_harness::broker::{Broker, Options, binary};
use corelog_harness::clients::PROGRAMS_VARIABLE;
use corelog_harness::scratch::Scratch;
use corelog_harness::zones::TestCluster;

/// Runs a scenario, and kills and restarts brokers at its request.
fn run(mut cluster: TestCluster, arguments: &[&str]) {
    let scratch = Scratch::new("corelog-ecosystem").unwrap();
    let programs = std::env::var_os(PROGRAMS_VARIABLE).unwrap();
    let mut scenario = Command::new(Path::new(&programs).join("scenario"))
        .arg(cluster.addresses().join(","))
        .arg(scratch.path())
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(std::fs::File::create(scratch.path().join("stderr")).unwrap())
        .spawn()
        .unwrap();
    let mut replies = scenario.stdin.take().unwrap();
    for request in BufReader::new(scenario.stdout.take().unwrap()).lines() {
        let request = request.unwrap();
        if let Some(index) = request.strip_prefix("kill ") {
            let index: usize = index.parse().unwrap();
            cluster.brokers[index].kill9().unwrap();
        } else {
            assert_eq!(request, "restart");
            cluster.start_stopped().unwrap();
            if cluster.brokers.len() > 1 {
                cluster.wait_fully_replicated().unwrap();
            }
        }
        writeln!(replies).unwrap();
    }
    let status = scenario.wait().unwrap();
    let output = std::fs::read_to_string(scratch.path().join("stderr")).unwrap();
    assert!(status.success(), "{arguments:?}: {status}\n{output}");
}

/// Runs one scenario at a time, because several JVMs would overload a small machine.
fn run_in_three_zones(arguments: &[&str]) {
    static RUNNING: Mutex<()> = Mutex::new(());
    let _guard = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    run(TestCluster::start().unwrap(), arguments);
}

#[test]
#[ignore = "requires the Python clients"]
fn librdkafka_transforms_exactly_once_on_one_broker() {
    let broker = Broker::start(Options::default()).unwrap();
    run(
        TestCluster::standalone(broker),
        &["transform", "confluent-kafka"],
    );
}

#[test]
#[ignore = "requires the full client matrix"]
fn librdkafka_transforms_exactly_once_in_three_zones() {
    run_in_three_zones(&["transform", "confluent-kafka"]);
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn java_client_transforms_exactly_once() {
    run_in_three_zones(&["transform", "java"]);
}

#[test]
#[ignore = "requires the full client matrix, the Go clients"]
fn franz_go_transforms_exactly_once() {
    run_in_three_zones(&["transform", "franz-go"]);
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn kafka_streams_counts_exactly_once_and_restores_its_state() {
    run_in_three_zones(&["word_count", "streams"]);
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn kafka_streams_reads_an_ordered_topic_that_has_grown() {
    run_in_three_zones(&["word_count_after_cutover", "streams"]);
}

#[test]
#[ignore = "requires the full client matrix"]
fn quix_streams_counts_exactly_once_and_restores_its_state() {
    run_in_three_zones(&["word_count", "quix"]);
}

#[test]
#[ignore = "requires the full client matrix, Maven"]
fn flink_counts_exactly_once_and_resumes_from_a_checkpoint() {
    run_in_three_zones(&["word_count", "flink"]);
}

#[test]
#[ignore = "requires the full client matrix, Apache Kafka"]
fn migration_guide_leads_from_kafka_to_ordered_retries_and_back() {
    run_in_three_zones(&["migration", binary().unwrap().to_str().unwrap()]);
}

#[test]
#[ignore = "requires the full client matrix, Maven, PostgreSQL"]
fn debezium_delivers_every_change() {
    run_in_three_zones(&["debezium"]);
}

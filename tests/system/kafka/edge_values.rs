//! Runs `tests/clients/edge_values/`, which compares the responses of corelog and Apache Kafka to edge values.

use std::process::Command;

use corelog_harness::broker::{Broker, Options};

use crate::native_client::kafka::Kafka;

const PROGRAM: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/clients/edge_values/main.py"
);

/// Kafka's coordinators start quickly and assign without a delay.
const KAFKA_SETTINGS: [&str; 9] = [
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "group.coordinator.append.linger.ms=0",
    "share.coordinator.append.linger.ms=0",
    "group.consumer.assignment.interval.ms=0",
    "group.share.assignment.interval.ms=0",
    "group.consumer.assignor.offload.enable=false",
    "group.share.assignor.offload.enable=false",
];

#[test]
#[ignore = "requires Apache Kafka"]
fn edge_values_differ_from_apache_kafka_only_as_documented() {
    let arguments = KAFKA_SETTINGS.map(|setting| format!("--set {setting}"));
    let Some(kafka) = Kafka::start_with(&arguments.join(" ")) else {
        return;
    };
    let broker = Broker::start(Options::default()).unwrap();
    let status = Command::new("python3")
        .args(["-B", PROGRAM])
        .args(["--schemas", kafka.info("schemas")])
        .args(["--kafka", kafka.info("plaintext")])
        .args(["--corelog", &broker.kafka_address()])
        .status()
        .unwrap();
    assert!(status.success(), "the output above lists the differences");
}

//! Kafka transactions across a failover and over many epochs, and the responses of Apache Kafka to the shared cases.

use std::fs;

use corelog_harness::wait;
use corelog_harness::zones::TestCluster;
use corelog_steps::kafka::TOPIC;
use corelog_steps::kafka::transactions::{
    CASES_FILE, Producer, TRANSACTION, check_listings, run_cases,
};
use corelog_steps::message;
use corelog_wire::EndTxnRequest;

use super::Fixture;
use crate::is_long;
use crate::native_client::kafka::Kafka;

#[test]
#[ignore = "requires Apache Kafka"]
fn apache_kafka_matches_the_cases() {
    // The records have timestamps in 1970.
    let arguments = "--set offsets.topic.num.partitions=1 --set transaction.state.log.num.partitions=1 \
                     --set transaction.abort.timed.out.transaction.cleanup.interval.ms=200 \
                     --set log.retention.ms=-1 --set log.roll.ms=9000000000000";
    let Some(kafka) = Kafka::start_with(arguments) else {
        return;
    };
    let (recorded, mismatches) = run_cases(kafka.info("plaintext"), false);
    match std::env::var_os("CORELOG_UPDATE") {
        Some(_) => fs::write(CASES_FILE, recorded).unwrap(),
        None => assert!(mismatches.is_empty(), "\n{}", mismatches.join("\n")),
    }
    check_listings(kafka.info("plaintext"));
}

#[test]
fn producer_gets_a_new_id_when_its_epochs_are_exhausted() {
    if !is_long() {
        return;
    }
    let mut fixture = Fixture::start();
    let mut producer = Producer::new(&[fixture.broker.kafka_address()], "exhausted", 0);
    producer.run("init");
    let (id, mut epoch) = producer.identities[0];
    while epoch < i16::MAX - 2 {
        let request = message!(EndTxnRequest {
            transactional_id: "exhausted",
            producer_id: id,
            producer_epoch: epoch
        });
        let response = fixture.kafka.request(&request, 5).unwrap();
        assert_eq!(
            (response.producer_id, response.producer_epoch),
            (id, epoch + 1)
        );
        epoch += 1;
    }
    producer.identities.push((id, epoch));
    assert_eq!(
        producer.run("write/12 commit/5 old:commit/5 old:write/12 write/12 commit/5"),
        "ok new same INVALID_PRODUCER_ID_MAPPING ok new | CompleteCommit, stable 4/4, records [1, 2], offset -1"
    );
    assert!(matches!(producer.identities[2], (new, 0) if new != id));
}

#[test]
fn open_transaction_survives_a_coordinator_failover() {
    let mut zones = TestCluster::start().unwrap();
    zones.create_topic(TOPIC, 1).unwrap();
    let mut producer = Producer::new(&zones.addresses(), "failover", 0);
    assert_eq!(
        producer.run("init write/12 abort/5 write/12 offset/5"),
        "new ok new ok ok | Ongoing, stable 2/3, records [], offset UNSTABLE_OFFSET_COMMIT"
    );
    let coordinator = wait::for_value("the coordinator", || producer.locate(Some(TRANSACTION)));
    let index = zones
        .addresses()
        .iter()
        .position(|address| *address == coordinator)
        .unwrap();
    zones.brokers[index].kill9().unwrap();
    assert_eq!(
        producer.run("old:write/12 write/12 commit/5"),
        "INVALID_PRODUCER_EPOCH ok new | CompleteCommit, stable 5/5, records [2, 4], offset 3"
    );
}

//! Transactions at the level of Kafka requests.

use std::collections::BTreeMap;

use corelog_fixture::Broker;
use corelog_harness::{http, message_api};
use corelog_steps::kafka::TOPIC;
use corelog_steps::kafka::transactions::{Producer, check_listings, run_cases};
use corelog_steps::message;
use corelog_wire::{ErrorCode, OffsetFetchRequest};

use super::Fixture;

#[test]
fn corelog_matches_the_cases() {
    let broker = Broker::start();
    let (_, mismatches) = run_cases(&broker.kafka_address(), true);
    assert!(mismatches.is_empty(), "\n{}", mismatches.join("\n"));
    check_listings(&broker.kafka_address());
}

#[test]
fn fetch_session_reports_a_new_last_stable_offset() {
    let mut fixture = Fixture::start();
    let mut producer = Producer::new(&[fixture.broker.kafka_address()], "session", 0);
    producer.run("init write/12");
    let mut request = producer.fetch_request();
    request.session_epoch = 0;
    request.topics[0].partitions[0].fetch_offset = 1;
    let mut fetch = || {
        let response = fixture.kafka.request(&request, 12).unwrap();
        request.session_id = response.session_id;
        request.session_epoch += 1;
        let partitions = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions);
        Vec::from_iter(
            partitions.map(|partition| (partition.last_stable_offset, partition.high_watermark)),
        )
    };
    assert_eq!((fetch(), fetch()), (vec![(0, 1)], vec![]));
    producer.run("commit/5");
    assert_eq!(fetch(), [(2, 2)]);
}

#[test]
fn only_partitions_with_pending_offsets_are_unstable() {
    let mut fixture = Fixture::start();
    fixture.kafka.commit("pending", TOPIC, 0, 0).unwrap();
    let mut http = http::Connection::open(&fixture.broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "stable", 1).unwrap();
    fixture.kafka.commit("pending", "stable", 0, 0).unwrap();
    Producer::new(&[fixture.broker.kafka_address()], "pending", 0).run("init offset/5");
    let request = message!(OffsetFetchRequest {
        group_id: "pending",
        topics: None,
        require_stable: true
    });
    let response = fixture.kafka.request(&request, 7).unwrap();
    let topics = response.topics.iter();
    let offsets = BTreeMap::from_iter(topics.map(|topic| {
        (
            topic.name.as_str(),
            (
                topic.partitions[0].error_code,
                topic.partitions[0].committed_offset,
            ),
        )
    }));
    let expected = [
        (TOPIC, (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1)),
        ("stable", (ErrorCode::NONE, 0)),
    ];
    assert_eq!(
        (response.error_code, offsets),
        (ErrorCode::NONE, expected.into())
    );
}

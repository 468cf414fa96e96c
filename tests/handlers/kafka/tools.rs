//! What Kafka's tools rely on: record errors, the format of the offsets topic, and ListOffsets 0.

use corelog_batch::{BatchBuilder, BatchOptions, HeaderRef};
use corelog_fixture::Broker;
use corelog_harness::{message_api, wait};
use corelog_steps::kafka::tools::{
    OFFSETS_TOPIC, check_offsets_topic, check_record_errors, read_offsets_topic,
};
use corelog_steps::kafka::transactions::Producer;
use corelog_steps::kafka::{TOPIC, create_topic};
use corelog_steps::message;
use corelog_steps::security::OPERATOR;
use corelog_wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use serde_json::Value;

use super::Fixture;
use crate::security::Setup;

fn with_one_coordinator() -> Fixture {
    Fixture::new(Broker::start_with(|options| {
        options.settings.coordinator_partitions = 1
    }))
}

#[test]
fn rejected_batch_names_every_invalid_record_up_to_the_limit_of_a_request() {
    let mut fixture = Fixture::start();
    check_record_errors(&mut fixture.kafka);

    let header = |name: &'static str| HeaderRef {
        key: name.as_bytes(),
        value: Some(b"x"),
    };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for headers in [
        vec![header("corelog.deliver-at")],
        vec![header("other")],
        vec![header("corelog.message-id"); 2],
        vec![header("corelog.upload-id")],
    ] {
        builder.append(1, None, None, &headers).unwrap();
    }
    let response = fixture
        .kafka
        .produce(TOPIC, 0, builder.build().unwrap().freeze())
        .unwrap();
    let listed = response.record_errors.iter().map(|error| error.batch_index);
    assert_eq!(Vec::from_iter(listed), [0, 2, 3]);

    create_topic(
        &mut fixture.kafka,
        "keyed",
        &[("cleanup.policy", "compact")],
    );
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..40_000 {
        builder.append(1, None, None, &[]).unwrap();
    }
    let partition = message!(PartitionProduceData {
        records: builder.build().unwrap().freeze()
    });
    let topic = message!(TopicProduceData {
        name: "keyed",
        partition_data: vec![partition; 3]
    });
    let request = message!(ProduceRequest {
        acks: -1_i16,
        topic_data: [topic]
    });
    let response = fixture.kafka.request(&request, 9).unwrap();
    let counts = response.responses[0]
        .partition_responses
        .iter()
        .map(|partition| {
            let errors = &partition.record_errors;
            let messages = errors
                .iter()
                .filter(|error| error.batch_index_error_message.is_some());
            (errors.len(), messages.count())
        });
    assert_eq!(Vec::from_iter(counts), [(40_000, 256), (25_536, 0), (1, 1)]);
}

#[test]
fn offsets_topic_shows_commits_and_deletions_but_no_open_or_aborted_transaction() {
    let mut fixture = with_one_coordinator();
    check_offsets_topic(&mut fixture.kafka);
    let earlier = read_offsets_topic(&mut fixture.kafka).len();
    let mut producer = Producer::new(&[fixture.broker.kafka_address()], "t", 0);
    producer.run("init group offset abort group offset commit group offset");
    assert_eq!(
        read_offsets_topic(&mut fixture.kafka)[earlier..],
        ["t orders/0 = 2"]
    );
}

#[test]
fn reader_of_the_offsets_topic_keeps_its_size_limit_and_survives_a_snapshot() {
    const PARTITIONS: i32 = 32;
    let mut fixture = with_one_coordinator();
    let mut http = fixture.broker.http().unwrap();
    message_api::create_topic(&mut http, "wide", 32).unwrap();
    // The keys of this group make the coordinator compress its batches.
    let group = "g".repeat(1_000);
    let metadata = "m".repeat(4_000);
    let partitions = (0..PARTITIONS).map(|partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_metadata: Some(metadata.as_str().into()),
        ..Default::default()
    });
    let topic = message!(OffsetCommitRequestTopic {
        name: "wide",
        partitions: Vec::from_iter(partitions)
    });
    let commit = message!(OffsetCommitRequest {
        group_id: group.as_str(),
        topics: [topic]
    });
    let partition = message!(FetchPartition {
        partition_max_bytes: 8_000
    });
    let topic = message!(FetchTopic {
        topic: OFFSETS_TOPIC,
        partitions: [partition]
    });
    let fetch = message!(FetchRequest { topics: [topic] });

    wait::until("a snapshot replaces the start of the log", || {
        for _ in 0..10 {
            fixture.kafka.request(&commit, 8).unwrap();
        }
        let response = fixture.kafka.request(&fetch, 12).unwrap();
        let fetched = &response.responses[0].partitions[0];
        assert_eq!(fetched.error_code, ErrorCode::NONE);
        assert!(fetched.records.to_bytes().len() < 14_000);
        fetched.log_start_offset > 0
    });
    let records = read_offsets_topic(&mut fixture.kafka);
    for index in 0..PARTITIONS {
        assert!(records.contains(&format!("{group} wide/{index} = 0")));
    }
}

#[test]
fn offsets_topic_omits_other_tenants_and_deleted_topics_and_requires_an_operator() {
    let secured = Setup::standalone()
        .configure(|options| options.settings.coordinator_partitions = 1)
        .start();
    secured.create_tenant("shop");
    secured.create_user("shop", "alice", "admin");
    secured.create_user("default", "bob", "admin");
    for (user, topic, offset) in [
        ("bob", TOPIC, 1),
        ("bob", "deleted", 2),
        ("alice", TOPIC, 3),
    ] {
        secured.create_topic(user, topic, 1);
        let mut kafka = secured.kafka(0, &secured.user(user));
        wait::until("the commit is stored", || {
            kafka.commit("g", topic, 0, offset).is_ok()
        });
        let fetched = kafka.fetch(OFFSETS_TOPIC, 0, 0).unwrap();
        assert_ne!(fetched.error_code, ErrorCode::NONE);
    }
    secured.call("bob", "DELETE", "/v1/topics/deleted", &Value::Null);
    let mut operator = secured.kafka(0, &secured.user(OPERATOR));
    wait::until("only one commit remains", || {
        read_offsets_topic(&mut operator) == ["g orders/0 = 1"]
    });
}

#[test]
fn first_version_of_list_offsets_returns_the_ends_of_a_log() {
    let mut fixture = Fixture::start();
    fixture.publish(3);
    for (timestamp, code, offsets) in [
        (-2_i64, ErrorCode::NONE, vec![0]),
        (-1, ErrorCode::NONE, vec![3]),
        (1, ErrorCode::UNSUPPORTED_VERSION, vec![]),
    ] {
        let partition = message!(ListOffsetsPartition {
            timestamp: timestamp
        });
        let topic = message!(ListOffsetsTopic {
            name: TOPIC,
            partitions: [partition]
        });
        let request = message!(ListOffsetsRequest { topics: [topic] });
        let response = fixture.kafka.request(&request, 0).unwrap();
        let found = &response.topics[0].partitions[0];
        assert_eq!(
            (found.error_code, &found.old_style_offsets),
            (code, &offsets)
        );
    }
}

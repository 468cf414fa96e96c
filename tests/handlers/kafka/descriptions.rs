//! Admin requests that describe topics, log directories and producers.

use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::Broker;
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::kafka::TOPIC;
use corelog_steps::message;
use corelog_wire::{
    ApiVersionsRequest, DescribeLogDirsRequest, DescribeProducersRequest,
    DescribeProducersRequestTopic, DescribeTopicPartitionsRequest, ErrorCode, MetadataRequest,
    MetadataRequestTopic,
};

use super::Fixture;

#[test]
fn described_partitions_and_log_dirs_match_metadata() {
    let mut fixture = Fixture::start();
    fixture.publish(3);
    let kafka = &mut fixture.kafka;
    let mut request = DescribeTopicPartitionsRequest {
        response_partition_limit: 4,
        ..DescribeTopicPartitionsRequest::default()
    };
    let mut described = Vec::new();
    loop {
        let page = kafka.request(&request, 0).unwrap();
        for topic in page.topics {
            assert_eq!(topic.error_code, ErrorCode::NONE);
            let name = topic.name.unwrap().to_string();
            let partitions = topic.partitions.into_iter();
            described.extend(
                partitions.map(|partition| {
                    (name.clone(), partition.partition_index, partition.leader_id)
                }),
            );
        }
        match page.next_cursor {
            Some(next) => request.cursor = Some(next),
            None => break,
        }
    }
    let topics = kafka
        .request(&MetadataRequest::default(), 12)
        .unwrap()
        .topics;
    let mut expected = Vec::new();
    for topic in topics {
        let name = topic.name.unwrap().to_string();
        let partitions = topic.partitions.into_iter();
        expected.extend(
            partitions
                .map(|partition| (name.clone(), partition.partition_index, partition.leader_id)),
        );
    }
    assert!(expected.len() > 4 && expected.contains(&(TOPIC.to_owned(), 0, 1)));
    assert_eq!(described, expected);

    let mut directories = kafka
        .request(&DescribeLogDirsRequest::default(), 4)
        .unwrap();
    let directory = directories.results.remove(0);
    assert!(directories.results.is_empty() && directory.log_dir.starts_with('/'));
    assert!(directory.total_bytes >= directory.usable_bytes && directory.usable_bytes > 0);
    let logs = directory.topics.iter().map(|topic| topic.partitions.len());
    assert_eq!(logs.sum::<usize>(), expected.len());
    let test_topic = directory.topics.iter().find(|topic| topic.name == TOPIC);
    assert!(test_topic.unwrap().partitions[0].partition_size > 0);
}

#[test]
fn describe_producers_lists_active_producers() {
    let mut fixture = Fixture::start();
    let (producer_id, producer_epoch) = fixture.kafka.init_producer().unwrap();
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        ..BatchOptions::default()
    });
    for _ in 0..3 {
        builder.append(1, None, Some(b"v"), &[]).unwrap();
    }
    let batch = builder.build().unwrap().freeze();
    let produced = fixture.kafka.produce(TOPIC, 0, batch).unwrap();
    assert_eq!(produced.error_code, ErrorCode::NONE);
    let request = DescribeProducersRequest {
        topics: vec![DescribeProducersRequestTopic {
            name: TOPIC.into(),
            partition_indexes: vec![0, 1],
        }],
    };
    let mut response = fixture.kafka.request(&request, 0).unwrap();
    let partitions = response.topics.remove(0).partitions;
    let [producer] = partitions[0].active_producers.as_slice() else {
        panic!("{partitions:?}")
    };
    assert_eq!(
        (producer.producer_id, producer.last_sequence),
        (producer_id, 2)
    );
    assert_eq!(producer.producer_epoch, i32::from(producer_epoch));
    assert!(producer.last_timestamp > 1_700_000_000_000);
    assert_eq!(producer.current_txn_start_offset, -1);
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(partitions[1].error_code, unknown);
}

#[test]
fn every_replica_describes_the_producers() {
    let fixture = crate::delivery::Fixture::zones();
    let cluster = &fixture.cluster;
    fixture.create_topic(TOPIC, 1, serde_json::json!({}));
    cluster.move_leader(TOPIC, 0, 0);
    let mut leader = cluster.brokers[0].kafka().unwrap();
    let producer = wait::for_value("the producer has an id", || leader.init_producer().ok());
    wait::until("the batch is stored", || {
        let batch = corelog_harness::zones::records::batch(producer, 0);
        leader
            .produce(TOPIC, 0, batch)
            .unwrap()
            .error_code
            .is_none()
    });
    let topic = message!(DescribeProducersRequestTopic {
        name: TOPIC,
        partition_indexes: [0]
    });
    let request = message!(DescribeProducersRequest { topics: [topic] });
    for broker in &cluster.brokers {
        let mut kafka = broker.kafka().unwrap();
        wait::until("the replica lists the producer", || {
            let response = kafka.request(&request, 0).unwrap();
            let active = &response.topics[0].partitions[0].active_producers;
            active
                .iter()
                .map(|active| active.producer_id)
                .eq([producer.0])
        });
    }
}

#[test]
fn features_name_the_kafka_version_and_the_group_protocols() {
    let request = message!(ApiVersionsRequest {
        client_software_name: "a",
        client_software_version: "1"
    });
    let response = Fixture::start().kafka.request(&request, 3).unwrap();
    let finalized = response.finalized_features.iter();
    let finalized =
        Vec::from_iter(finalized.map(|feature| (feature.name.as_str(), feature.max_version_level)));
    assert_eq!(
        finalized,
        [
            ("group.version", 1),
            ("metadata.version", 28),
            ("share.version", 2),
            ("transaction.version", 2)
        ]
    );
    let supported = response.supported_features.iter();
    assert!(
        supported
            .map(|feature| (feature.name.as_str(), feature.max_version))
            .eq(finalized)
    );
}

/// Requests metadata for one topic and returns the topic's error code.
fn request_metadata(
    kafka: &mut Connection,
    name: &str,
    allow_auto_topic_creation: bool,
) -> ErrorCode {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some(name.into()),
            ..MetadataRequestTopic::default()
        }]),
        allow_auto_topic_creation,
        ..MetadataRequest::default()
    };
    kafka.request(&request, 12).unwrap().topics[0].error_code
}

#[test]
fn topic_is_auto_created_if_broker_and_client_allow_it() {
    let fixture = Fixture::new(Broker::start_with(|options| {
        options.settings.config.auto_create_topics = true
    }));
    let kafka = &mut Connection::open(&fixture.broker.kafka_address()).unwrap();
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(request_metadata(kafka, "new", false), unknown);
    assert_eq!(request_metadata(kafka, "new", true), ErrorCode::NONE);
    assert_eq!(request_metadata(kafka, "new", false), ErrorCode::NONE);
    assert_eq!(
        request_metadata(kafka, "n/w", true),
        ErrorCode::INVALID_TOPIC_EXCEPTION
    );
}

#[test]
fn misspelled_topic_is_not_created_by_default() {
    let fixture = Fixture::start();
    let kafka = &mut Connection::open(&fixture.broker.kafka_address()).unwrap();
    assert_eq!(
        request_metadata(kafka, "new", true),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
    let topics = kafka
        .request(&MetadataRequest::default(), 12)
        .unwrap()
        .topics;
    let listed = topics
        .iter()
        .map(|topic| (topic.name.as_deref().unwrap(), topic.is_internal));
    let listed: Vec<(&str, bool)> = listed.collect();
    assert_eq!(listed, [("__consumer_offsets", true), (TOPIC, false)]);
}

/// Compares API keys and version ranges, and ignores the names in the table.
#[test]
fn advertised_api_versions_match_documentation() {
    let document = include_str!("../../../docs/kafka.md");
    let table = document.split("| served | key | versions |").nth(1);
    let rows = table.unwrap().lines().skip(2);
    let rows = rows.take_while(|line| line.starts_with('|'));
    let documented: Vec<String> = rows
        .map(|row| {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            format!("{} {}", cells[2], cells[3])
        })
        .collect();
    let mut fixture = Fixture::start();
    let versions = fixture
        .kafka
        .request(&ApiVersionsRequest::default(), 3)
        .unwrap();
    let advertised = versions.api_keys.iter();
    let advertised: Vec<String> = advertised
        .map(|api| format!("{} {}-{}", api.api_key, api.min_version, api.max_version))
        .collect();
    assert_eq!(documented, advertised);
}

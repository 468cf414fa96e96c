//! Kafka producers of any library are made to refresh their metadata while a source still accepts their moved keys.

use std::time::Duration;

use bytes::Bytes;
use corelog_client::batch::{BatchBuilder, BatchOptions};
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_steps::partitions::{grow, key_of, wait_for_cutover};
use corelog_wire::{
    ApiVersionsRequest, ErrorCode, PartitionProduceData, ProduceRequest, TopicProduceData,
};
use serde_json::json;

use crate::delivery::Fixture;

const UNKNOWN_LIBRARY: &str = "another-library";

fn start() -> Fixture {
    let fixture = Fixture::standalone();
    let settings = json!({ "corelog.order": "key", "corelog.partitioner": "murmur2" });
    fixture.create_topic("t", 1, settings);
    fixture
}

fn connect_as(fixture: &Fixture, library: &'static str) -> Connection {
    let versions = ApiVersionsRequest {
        client_software_name: library.into(),
        client_software_version: "1.0".into(),
    };
    let mut connection = fixture.broker().kafka().unwrap();
    connection.request(&versions, 3).unwrap();
    connection
}

/// A batch whose key leaves partition 0 in the cutover.
fn moving_batch(options: BatchOptions) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    let key = key_of(1, 2);
    builder.append(1, Some(key.as_bytes()), None, &[]).unwrap();
    builder.build().unwrap().freeze()
}

fn produce(connection: &mut Connection, options: BatchOptions) -> ErrorCode {
    let response = connection.produce("t", 0, moving_batch(options));
    response.unwrap().error_code
}

fn stored(fixture: &Fixture) -> u64 {
    let topic = fixture.get("/v1/topics/t");
    let end = &topic["partition_states"][0]["high_watermark"];
    end.as_u64().unwrap()
}

/// Publishes one record and starts a cutover. Returns once that has closed the producer's connection.
fn grow_beside(fixture: &Fixture, library: &'static str) {
    let mut producer = connect_as(fixture, library);
    assert!(produce(&mut producer, BatchOptions::default()).is_none());
    grow(fixture, 2);
    wait::until("the connection is closed", || producer.metadata().is_err());
}

#[test]
fn cutover_closes_the_connections_of_producers_only() {
    for library in ["apache-kafka-java", "sarama", UNKNOWN_LIBRARY] {
        let fixture = start();
        let mut other = connect_as(&fixture, library);
        grow_beside(&fixture, library);
        other.metadata().unwrap();
        fixture.cluster.clock.jump(Duration::from_secs(10));
        wait_for_cutover(&fixture, "t");
    }
}

#[test]
fn idempotent_producer_that_returns_with_old_metadata_gets_a_harmless_error() {
    let fixture = start();
    let identity = connect_as(&fixture, UNKNOWN_LIBRARY).init_producer();
    let (producer_id, producer_epoch) = identity.unwrap();
    grow_beside(&fixture, UNKNOWN_LIBRARY);
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        ..BatchOptions::default()
    };
    let mut producer = connect_as(&fixture, UNKNOWN_LIBRARY);
    let codes = [(); 2].map(|()| produce(&mut producer, options));
    assert_eq!(codes, [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::NONE]);
    assert_eq!(stored(&fixture), 2);
    // It must queue the records of the added partition.
    let topics = producer.metadata().unwrap().topics;
    let topic = topics
        .iter()
        .find(|topic| topic.name.as_deref() == Some("t"));
    assert_eq!(topic.unwrap().partitions[1].leader_id, -1);
}

#[test]
fn other_producer_that_keeps_its_old_metadata_is_refused_once_and_disconnected() {
    let fixture = start();
    grow_beside(&fixture, UNKNOWN_LIBRARY);
    let mut producer = connect_as(&fixture, UNKNOWN_LIBRARY);
    let mut acknowledged = 1;
    let error = wait::for_value("a batch is refused", || {
        let code = produce(&mut producer, BatchOptions::default());
        acknowledged += u64::from(code.is_none());
        (!code.is_none()).then_some(code)
    });
    assert_eq!(error, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    // The client may refresh on this connection, but nothing may overtake the retry.
    producer.metadata().unwrap();
    let later = producer.produce("t", 0, moving_batch(BatchOptions::default()));
    assert!(later.is_err());
    assert_eq!(stored(&fixture), acknowledged);
    let mut producer = connect_as(&fixture, UNKNOWN_LIBRARY);
    assert!(produce(&mut producer, BatchOptions::default()).is_none());
}

#[test]
fn producer_without_acknowledgments_loses_nothing_to_the_disconnect() {
    let fixture = start();
    let request = ProduceRequest {
        acks: 0,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: "t".into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: moving_batch(BatchOptions::default()).into(),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    let mut producer = connect_as(&fixture, UNKNOWN_LIBRARY);
    producer.send(&request, 9).unwrap();
    wait::until("the record is stored", || stored(&fixture) == 1);
    grow(&fixture, 2);
    assert!(producer.receive::<ProduceRequest>(9).is_err());
    producer.send(&request, 9).unwrap();
    wait::until("the late record is stored", || stored(&fixture) == 2);
}

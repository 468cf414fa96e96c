//! Idempotent producers: the order of batches in flight, and throttling.

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_fixture::Broker;
use corelog_harness::{http, kafka, message_api};
use corelog_node::AutoOr;
use corelog_steps::kafka::TOPIC;
use corelog_steps::message;
use corelog_wire::{
    ErrorCode, InitProducerIdRequest, PartitionProduceData, ProduceRequest, TopicProduceData,
};

use super::Fixture;

fn batch((producer_id, producer_epoch): (i64, i16), base_sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(b"v"), &[]).unwrap();
    builder.build().unwrap().freeze()
}

#[test]
fn batch_cannot_overtake_one_rejected_before_topic_creation() {
    let mut fixture = Fixture::start();
    let producer = fixture.kafka.init_producer().unwrap();
    let mut produce = |sequence| {
        let response = fixture
            .kafka
            .produce("late", 0, batch(producer, sequence))
            .unwrap();
        (response.error_code, response.base_offset)
    };
    assert_eq!(produce(0), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1));
    let mut http = http::Connection::open(&fixture.broker.http_address()).unwrap();
    message_api::create_topic(&mut http, "late", 1).unwrap();
    assert_eq!(produce(1), (ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1));
    assert_eq!(produce(0), (ErrorCode::NONE, 0));
    assert_eq!(produce(1), (ErrorCode::NONE, 1));
}

#[test]
fn response_lists_consecutive_entries_of_a_topic_together() {
    let mut fixture = Fixture::start();
    let entry = |name: &str| {
        let partition = message!(PartitionProduceData {
            records: batch((-1, -1), -1)
        });
        message!(TopicProduceData {
            name: name,
            partition_data: [partition]
        })
    };
    // The second value of `acks` is invalid, and rejects the whole request.
    for acks in [-1_i16, 2] {
        let request = message!(ProduceRequest {
            acks: acks,
            timeout_ms: 30_000,
            topic_data: ["absent", "absent", TOPIC, TOPIC, "absent"].map(entry)
        });
        let topics = fixture.kafka.request(&request, 9).unwrap().responses;
        let sizes = topics.iter().map(|topic| topic.partition_responses.len());
        assert_eq!(Vec::from_iter(sizes), [2, 2, 1]);
    }
}

#[test]
fn idempotent_producer_gets_a_new_id_whatever_id_it_names() {
    let mut fixture = Fixture::start();
    let first = fixture.kafka.init_producer().unwrap();
    let mut producers = vec![first];
    for (producer_id, producer_epoch) in [(0, 0), (0, 0), first, (i64::MIN, i16::MIN)] {
        let request = InitProducerIdRequest {
            producer_id,
            producer_epoch,
            ..InitProducerIdRequest::default()
        };
        let response = fixture.kafka.request(&request, 4).unwrap();
        assert_eq!(response.error_code, ErrorCode::NONE);
        assert!(producers.iter().all(|(id, _)| *id != response.producer_id));
        producers.push((response.producer_id, response.producer_epoch));
    }
    for sequence in [0, 1] {
        for producer in &producers {
            let response = fixture.kafka.produce(TOPIC, 0, batch(*producer, sequence));
            assert_eq!(response.unwrap().error_code, ErrorCode::NONE);
        }
    }
}

#[test]
fn new_producers_are_throttled_on_kafka_and_http_at_the_memory_limit() {
    let broker = Broker::start_with(|options| {
        options.settings.producer_state_bytes_per_core = AutoOr::Value(320)
    });
    let mut http = http::Connection::open(&broker.http_address()).unwrap();
    let mut kafka = kafka::Connection::open(&broker.kafka_address()).unwrap();
    message_api::create_topic(&mut http, "t", 1).unwrap();
    message_api::publish(&mut http, "t", &[("key", "no producer id")]).unwrap();
    let [active, new] = [(); 2].map(|()| kafka.init_producer().unwrap());
    let mut produce = |producer, sequence| {
        let response = kafka.produce("t", 0, batch(producer, sequence)).unwrap();
        (response.error_code, response.base_offset)
    };
    assert_eq!(produce(active, 0), (ErrorCode::NONE, 1));
    assert_eq!(produce(new, 0), (ErrorCode::NOT_ENOUGH_REPLICAS, -1));

    let mut body = http.post("/v1/producers", &serde_json::json!({})).unwrap();
    body["messages"] = serde_json::json!([{ "partition": 0, "sequence": 0, "payload": "a" }]);
    let path = "/v1/topics/t/messages:publish";
    let response = http
        .request("POST", path, body.to_string().as_bytes())
        .unwrap();
    assert_eq!(response.status, 429);
    assert!(response.header("retry-after").is_some());
    assert_eq!(response.json().unwrap()["type"], "too_many_producers");

    assert_eq!(produce(active, 0), (ErrorCode::NONE, 1));
    assert_eq!(produce(active, 1), (ErrorCode::NONE, 2));
    assert_eq!(broker.counter("corelog_producer_state_bytes").unwrap(), 320);
}

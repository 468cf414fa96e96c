//! Steps that `tests/handlers/faults.rs` and `tests/system/faults.rs` share.

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec};
use corelog_harness::kafka;
use corelog_wire::{ErrorCode, FetchPartition, FetchRequest, FetchTopic};

use crate::deployment::TestBroker;
use crate::kafka::TOPIC;

/// A batch of one record.
pub fn batch(producer: Option<(i64, i16)>, sequence: i32, value: &[u8]) -> Bytes {
    let (producer_id, producer_epoch) = producer.unwrap_or((-1, -1));
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence: sequence,
        ..BatchOptions::default()
    });
    builder
        .append(1_700_000_000_000, None, Some(value), &[])
        .unwrap();
    builder.build().unwrap().freeze()
}

/// Publishes one batch and returns its base offset.
pub fn publish(kafka: &mut kafka::Connection, partition: i32, batch: Bytes) -> i64 {
    let response = kafka.produce(TOPIC, partition, batch).unwrap();
    assert_eq!(response.error_code, ErrorCode::NONE);
    response.base_offset
}

pub fn fetch_request(bytes_max: i32, partitions: Vec<FetchPartition>) -> FetchRequest {
    FetchRequest {
        max_wait_ms: 100,
        min_bytes: 1,
        max_bytes: bytes_max,
        topics: vec![FetchTopic {
            topic: TOPIC.into(),
            partitions,
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

/// Requests the next producer id and epoch, as a fenced producer does.
pub fn bump(broker: &impl TestBroker, (id, epoch): (i64, i16)) -> (i64, i16) {
    let body = serde_json::json!({ "producer_id": id, "producer_epoch": epoch });
    let granted = broker.http().unwrap().post("/v1/producers", &body).unwrap();
    let number = |name: &str| granted[name].as_i64().unwrap();
    (
        number("producer_id"),
        number("producer_epoch").try_into().unwrap(),
    )
}

/// Generates a deterministic pseudorandom payload of 100 kB.
pub fn payload_for(seed: i64) -> Vec<u8> {
    let mut state = seed.unsigned_abs().wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(100_000);
    while bytes.len() < 100_000 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_be_bytes());
    }
    bytes
}

/// A batch of one record that compresses well.
pub fn batch_with_codec(codec: Codec) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..BatchOptions::default()
    });
    builder
        .append(1_700_000_000_000, Some(b"key"), Some(&[7; 500]), &[])
        .unwrap();
    builder.build().unwrap().freeze()
}

//! Admin requests that alter configs, add partitions and delete records.

use corelog_steps::kafka::TOPIC;
use corelog_wire::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, ErrorCode};

use super::Fixture;

#[test]
fn record_deletion_survives_restart() {
    let mut fixture = Fixture::start();
    // A deletion can end at a batch boundary or inside a batch.
    for _ in 0..3 {
        fixture.publish(2);
    }
    assert_eq!(delete_before(&mut fixture, 3), (ErrorCode::NONE, 3));
    assert_eq!(delete_before(&mut fixture, 1), (ErrorCode::NONE, 3));
    assert_eq!(
        delete_before(&mut fixture, 7).0,
        ErrorCode::OFFSET_OUT_OF_RANGE
    );
    let deleted = fixture.kafka.fetch(TOPIC, 0, 2).unwrap();
    assert_eq!(deleted.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    fixture.kill_and_restart();
    let first = fixture.kafka.fetch(TOPIC, 0, 3).unwrap();
    assert_eq!(
        (first.error_code, first.log_start_offset),
        (ErrorCode::NONE, 3)
    );
    assert_eq!(delete_before(&mut fixture, -1), (ErrorCode::NONE, 6));
}

/// Deletes the topic's records before `offset`. Returns the error code and the new log start
/// offset.
fn delete_before(fixture: &mut Fixture, offset: i64) -> (ErrorCode, i64) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: TOPIC.into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset,
            }],
        }],
        timeout_ms: 30_000,
    };
    let mut response = fixture.kafka.request(&request, 2).unwrap();
    let outcome = response.topics.remove(0).partitions.remove(0);
    (outcome.error_code, outcome.low_watermark)
}

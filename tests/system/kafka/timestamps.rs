//! Topics with `message.timestamp.type=LogAppendTime`.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, verify_stored_batch};
use corelog_steps::kafka::{TOPIC, create_topic};
use corelog_wire::{ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::Fixture;

fn now_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(since_epoch.as_millis()).unwrap()
}

fn batch(codec: Codec, timestamp_ms: i64) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec,
        ..BatchOptions::default()
    });
    for _ in 0..3 {
        builder
            .append(timestamp_ms, None, Some(b"value"), &[])
            .unwrap();
    }
    builder.build().unwrap().freeze()
}

/// The offset and timestamp of the first record at or after `timestamp`.
fn offset_for_timestamp(fixture: &mut Fixture, topic: &str, timestamp: i64) -> (i64, i64) {
    let request = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: topic.into(),
            partitions: vec![ListOffsetsPartition {
                timestamp,
                current_leader_epoch: -1,
                ..ListOffsetsPartition::default()
            }],
        }],
        ..ListOffsetsRequest::default()
    };
    let mut response = fixture.kafka.request(&request, 7).unwrap();
    let found = response.topics.remove(0).partitions.remove(0);
    (found.offset, found.timestamp)
}

#[test]
fn log_append_time_is_set_on_every_batch() {
    const APPEND_TIME_TOPIC: &str = "stamped";
    let mut fixture = Fixture::start();
    let append_time = [("message.timestamp.type", "LogAppendTime")];
    let created = create_topic(&mut fixture.kafka, APPEND_TIME_TOPIC, &append_time);
    assert_eq!(created.error_code, ErrorCode::NONE);
    // Use timestamps in the distant past, and further in the future than a CreateTime topic
    // accepts.
    let future_ms = now_ms() + 30 * 24 * 3_600_000;
    let batches = [(Codec::None, 7), (Codec::Lz4, 7), (Codec::Zstd, future_ms)];
    let mut appended = Vec::new();
    for (codec, producer_ms) in batches {
        let before_ms = now_ms();
        let sent = batch(codec, producer_ms);
        let produced = fixture.kafka.produce(APPEND_TIME_TOPIC, 0, sent).unwrap();
        assert_eq!(produced.error_code, ErrorCode::NONE, "{codec:?}");
        let append_time_ms = produced.log_append_time_ms;
        assert!(
            (before_ms..=now_ms()).contains(&append_time_ms),
            "{append_time_ms}"
        );
        let fetched = fixture
            .kafka
            .fetch(APPEND_TIME_TOPIC, 0, produced.base_offset)
            .unwrap();
        let header = verify_stored_batch(&fetched.records.to_bytes()).unwrap();
        assert!(header.attributes.is_log_append_time());
        assert_eq!(
            (header.max_timestamp_ms, header.codec()),
            (append_time_ms, Ok(codec))
        );
        appended.push((produced.base_offset, append_time_ms));
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    for after_restart in [false, true] {
        if after_restart {
            fixture.kill_and_restart();
        }
        for (offset, timestamp_ms) in &appended {
            assert_eq!(
                offset_for_timestamp(&mut fixture, APPEND_TIME_TOPIC, *timestamp_ms),
                (*offset, *timestamp_ms)
            );
        }
        assert_eq!(
            offset_for_timestamp(&mut fixture, APPEND_TIME_TOPIC, now_ms() + 1_000),
            (-1, -1)
        );
    }

    let rejected = fixture
        .kafka
        .produce(TOPIC, 0, batch(Codec::None, future_ms));
    assert_eq!(rejected.unwrap().error_code, ErrorCode::INVALID_TIMESTAMP);
    let produced = fixture
        .kafka
        .produce(TOPIC, 0, batch(Codec::None, 7))
        .unwrap();
    assert_eq!(
        (produced.error_code, produced.log_append_time_ms),
        (ErrorCode::NONE, -1)
    );
}

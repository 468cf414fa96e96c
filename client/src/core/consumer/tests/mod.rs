#![allow(clippy::unwrap_used, clippy::panic)]

mod followers;
mod ordering;

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchHeader, BatchOptions, stamp};
use corelog_wire::{
    FetchableTopicResponse, ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    Records,
};

use super::*;

fn metadata() -> Metadata {
    metadata_with(Uuid::ZERO)
}

fn metadata_with(topic_id: Uuid) -> Metadata {
    let mut metadata = Metadata::default();
    metadata.apply(&MetadataResponse {
        brokers: vec![MetadataResponseBroker {
            node_id: 1,
            host: "h".into(),
            port: 9092,
            rack: None,
        }],
        topics: vec![MetadataResponseTopic {
            name: Some("t".into()),
            topic_id,
            partitions: (0..3)
                .map(|partition_index| MetadataResponsePartition {
                    partition_index,
                    leader_id: 1,
                    ..MetadataResponsePartition::default()
                })
                .collect(),
            ..MetadataResponseTopic::default()
        }],
        ..MetadataResponse::default()
    });
    metadata
}

fn batch(base_offset: i64, records: i64, control: bool) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        control,
        ..BatchOptions::default()
    });
    for offset in base_offset..base_offset + records {
        let value = offset.to_be_bytes();
        builder.append(1_000, None, Some(&value), &[]).unwrap();
    }
    let mut batch = builder.build().unwrap();
    stamp(&mut batch, base_offset, 0);
    batch.freeze()
}

fn fetch_response(partition_index: i32, error_code: ErrorCode, records: &[Bytes]) -> FetchResponse {
    FetchResponse {
        responses: vec![FetchableTopicResponse {
            topic: "t".into(),
            partitions: vec![FetchPartitionData {
                partition_index,
                error_code,
                high_watermark: 100,
                log_start_offset: 40,
                records: Records::from(Bytes::from(records.concat())),
                ..FetchPartitionData::default()
            }],
            ..FetchableTopicResponse::default()
        }],
        ..FetchResponse::default()
    }
}

fn always_ready(_: i32) -> bool {
    true
}

fn consumer_at(offset: i64) -> ConsumerCore {
    let mut consumer = ConsumerCore::new(ConsumerSettings::default(), 0);
    consumer.assign("t", 0, StartAt::Offset(offset));
    consumer
}

/// Completes one fetch with `response` and returns the request.
fn fetch(consumer: &mut ConsumerCore, response: FetchResponse) -> FetchRequest {
    let fetch = consumer
        .next_fetch(&metadata(), 1_000_000, always_ready)
        .unwrap();
    consumer.on_fetch(fetch.id, response, 1_000_000);
    fetch.request
}

fn fetch_offset(request: &FetchRequest) -> i64 {
    request.topics[0].partitions[0].fetch_offset
}

fn drain_offsets(consumer: &mut ConsumerCore) -> Vec<i64> {
    let mut offsets = Vec::new();
    while let Some(batch) = consumer.next_records().unwrap() {
        offsets.extend(
            batch
                .records
                .iter()
                .map(|record| record.offset(&batch.header)),
        );
    }
    offsets
}

#[test]
fn records_below_position_are_skipped() {
    let mut consumer = consumer_at(12);
    let none = ErrorCode::NONE;
    fetch(
        &mut consumer,
        fetch_response(0, none, &[batch(10, 5, false)]),
    );
    assert_eq!(drain_offsets(&mut consumer), [12, 13, 14]);
    let positions: Vec<_> = consumer.positions().collect();
    assert_eq!(positions, [("t", 0, 15)]);
}

#[test]
fn prefetch_continues_after_buffered_batches() {
    let mut consumer = consumer_at(0);
    let complete = [batch(0, 3, false), batch(3, 2, false)];
    fetch(&mut consumer, fetch_response(0, ErrorCode::NONE, &complete));
    let next = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    assert_eq!(fetch_offset(&next.request), 5);
    assert!(
        consumer.next_fetch(&metadata(), 0, always_ready).is_none(),
        "only one fetch may be in flight"
    );
    assert_eq!(drain_offsets(&mut consumer), [0, 1, 2, 3, 4]);
}

#[test]
fn truncated_batch_is_refetched() {
    let mut consumer = consumer_at(0);
    let truncated = [batch(0, 3, false), batch(3, 2, false).slice(..70)];
    fetch(
        &mut consumer,
        fetch_response(0, ErrorCode::NONE, &truncated),
    );
    assert_eq!(drain_offsets(&mut consumer), [0, 1, 2]);
    let next = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    assert_eq!(fetch_offset(&next.request), 3);
}

#[test]
fn control_batch_is_skipped() {
    let mut consumer = consumer_at(0);
    let batches = [batch(0, 1, true), batch(1, 1, false)];
    fetch(&mut consumer, fetch_response(0, ErrorCode::NONE, &batches));
    assert_eq!(drain_offsets(&mut consumer), [1]);
}

#[test]
fn position_passes_invisible_batches_with_the_last_record_before_them() {
    let mut consumer = consumer_at(0);
    let batches = [batch(0, 1, true), batch(1, 2, false), batch(3, 97, true)];
    fetch(&mut consumer, fetch_response(0, ErrorCode::NONE, &batches));
    let lags = |consumer: &ConsumerCore| Vec::from_iter(consumer.lags().map(|lag| lag.2));
    assert_eq!(lags(&consumer), [99]);
    assert!(
        consumer
            .next_records_with(|_, _| Some(1))
            .unwrap()
            .is_some()
    );
    assert_eq!(lags(&consumer), [98]);
    assert!(consumer.next_records().unwrap().is_some());
    assert!(consumer.is_at_end());
}

#[test]
fn empty_compacted_batch_is_skipped() {
    let mut consumer = consumer_at(0);
    let mut header = BatchHeader::parse(&batch(0, 4, false)).unwrap();
    header.length = 49;
    header.record_count = 0;
    let mut empty = header.to_bytes();
    let crc = crc32c::crc32c(&empty[corelog_batch::CRC_COVERS_FROM..]);
    empty[17..21].copy_from_slice(&crc.to_be_bytes());
    let batches = [Bytes::copy_from_slice(&empty), batch(4, 1, false)];
    fetch(&mut consumer, fetch_response(0, ErrorCode::NONE, &batches));
    assert_eq!(drain_offsets(&mut consumer), [4]);
}

#[test]
fn corrupt_batch_stops_partition_at_its_base_offset() {
    let mut consumer = consumer_at(0);
    let mut corrupt = batch(1, 1, false).to_vec();
    let last = corrupt.len() - 1;
    corrupt[last] ^= 1;
    let batches = [batch(0, 1, false), corrupt.into(), batch(2, 1, false)];
    fetch(&mut consumer, fetch_response(0, ErrorCode::NONE, &batches));
    assert!(consumer.next_records().unwrap().is_some());
    let error = consumer.next_records().unwrap_err();
    assert!(matches!(error, FetchError::Batch { offset: 1, .. }));
    assert!(consumer.next_records().unwrap().is_none());
    assert!(
        consumer
            .next_fetch(&metadata(), 1_000_000, always_ready)
            .is_none()
    );
}

#[test]
fn out_of_range_offset_reports_log_range_or_resets() {
    let mut consumer = consumer_at(7);
    let out_of_range = || fetch_response(0, ErrorCode::OFFSET_OUT_OF_RANGE, &[]);
    fetch(&mut consumer, out_of_range());
    assert_eq!(
        consumer.next_records().unwrap_err(),
        FetchError::OutOfRange {
            topic: "t".into(),
            partition: 0,
            offset: 7,
            log_start_offset: Some(40),
            high_watermark: Some(100),
        }
    );
    let mut consumer = ConsumerCore::new(
        ConsumerSettings {
            reset_to: Some(StartAt::Earliest),
            ..ConsumerSettings::default()
        },
        0,
    );
    consumer.assign("t", 0, StartAt::Offset(7));
    fetch(&mut consumer, out_of_range());
    let query = consumer
        .next_offset_query(&metadata(), 1_000_000, always_ready)
        .unwrap();
    assert_eq!(query.request.topics[0].partitions[0].timestamp, EARLIEST);
}

fn offsets_response(partition_index: i32, offset: i64) -> ListOffsetsResponse {
    ListOffsetsResponse {
        topics: vec![ListOffsetsTopicResponse {
            name: "t".into(),
            partitions: vec![ListOffsetsPartitionResponse {
                partition_index,
                offset,
                ..ListOffsetsPartitionResponse::default()
            }],
        }],
        ..ListOffsetsResponse::default()
    }
}

#[test]
fn timestamp_after_last_record_starts_at_log_end_unless_records_arrive_meanwhile() {
    for (rechecked, expected) in [(-1, 33), (30, 30)] {
        let mut consumer = ConsumerCore::new(ConsumerSettings::default(), 0);
        consumer.assign("t", 0, StartAt::Time(5_000));
        for (timestamp, offset) in [(5_000, -1), (LATEST, 33), (5_000, rechecked)] {
            let query = consumer
                .next_offset_query(&metadata(), 0, always_ready)
                .unwrap();
            assert_eq!(query.request.topics[0].partitions[0].timestamp, timestamp);
            consumer.on_offsets(query.id, &offsets_response(0, offset), 0);
        }
        let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
        assert_eq!(fetch_offset(&fetch.request), expected);
    }
}

#[test]
fn recreated_topic_is_consumed_from_earliest() {
    let [old, new] = [1, 2].map(|number| metadata_with(Uuid([number; 16])));
    let deleted = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    // Either the broker reports the deletion, or the consumer has been idle for too long.
    for (code, response_ms, retry_ms) in [(deleted, 100, 900), (ErrorCode::NONE, 100, 5_000)] {
        let mut consumer = consumer_at(5);
        let sent = consumer.next_fetch(&old, 0, always_ready).unwrap();
        consumer.on_fetch(sent.id, fetch_response(0, code, &[]), response_ms);
        consumer.take_metadata_refresh(response_ms - 1);
        assert!(consumer.next_fetch(&old, retry_ms, always_ready).is_none());
        assert!(consumer.take_metadata_refresh(retry_ms));
        let query = consumer
            .next_offset_query(&new, retry_ms, always_ready)
            .unwrap();
        consumer.on_offsets(query.id, &offsets_response(0, 0), retry_ms);
        let sent = consumer.next_fetch(&new, retry_ms, always_ready).unwrap();
        assert_eq!(fetch_offset(&sent.request), 0);
    }
}

#[test]
fn unchanged_topic_id_keeps_position() {
    let metadata = metadata_with(Uuid([1; 16]));
    let mut consumer = consumer_at(5);
    let sent = consumer.next_fetch(&metadata, 0, always_ready).unwrap();
    consumer.on_fetch(sent.id, fetch_response(0, ErrorCode::NONE, &[]), 500);
    let sent = consumer.next_fetch(&metadata, 501, always_ready).unwrap();
    consumer.on_fetch(sent.id, fetch_response(0, ErrorCode::NONE, &[]), 600);
    assert!(
        consumer
            .next_fetch(&metadata, 9_000, always_ready)
            .is_none()
    );
    assert!(consumer.take_metadata_refresh(9_000));
    let sent = consumer.next_fetch(&metadata, 9_000, always_ready).unwrap();
    assert_eq!(fetch_offset(&sent.request), 5);
}

#[test]
fn leader_change_triggers_backoff_and_metadata_refresh() {
    let mut consumer = consumer_at(0);
    let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    let not_leader = fetch_response(0, ErrorCode::NOT_LEADER_OR_FOLLOWER, &[]);
    consumer.on_fetch(fetch.id, not_leader, 0);
    assert!(consumer.take_metadata_refresh(0));
    assert!(consumer.next_fetch(&metadata(), 49, always_ready).is_none());
    assert!(
        consumer
            .next_fetch(&metadata(), 100, always_ready)
            .is_some()
    );
}

#[test]
fn response_for_unassigned_partition_is_ignored() {
    let mut consumer = consumer_at(0);
    let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    consumer.unassign("t", 0);
    consumer.assign("t", 0, StartAt::Offset(50));
    let late = fetch_response(0, ErrorCode::NONE, &[batch(0, 3, false)]);
    consumer.on_fetch(fetch.id, late, 0);
    assert!(drain_offsets(&mut consumer).is_empty());
    let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    assert_eq!(fetch_offset(&fetch.request), 50);
}

#[test]
fn full_buffer_blocks_fetching() {
    let mut consumer = ConsumerCore::new(
        ConsumerSettings {
            buffered_bytes_max: 10,
            ..ConsumerSettings::default()
        },
        0,
    );
    consumer.assign("t", 0, StartAt::Offset(0));
    let single_batch = [batch(0, 1, false)];
    fetch(
        &mut consumer,
        fetch_response(0, ErrorCode::NONE, &single_batch),
    );
    assert!(consumer.next_fetch(&metadata(), 0, always_ready).is_none());
    assert_eq!(drain_offsets(&mut consumer), [0]);
    assert!(consumer.next_fetch(&metadata(), 0, always_ready).is_some());
}

#[test]
fn end_is_reached_at_high_watermark() {
    let mut consumer = consumer_at(99);
    assert!(!consumer.is_at_end());
    let last = [batch(99, 1, false)];
    fetch(&mut consumer, fetch_response(0, ErrorCode::NONE, &last));
    assert!(!consumer.is_at_end());
    drain_offsets(&mut consumer);
    assert!(consumer.is_at_end());
}

#[test]
fn paused_partition_delivers_nothing_until_resumed() {
    let mut consumer = consumer_at(0);
    consumer.assign("t", 1, StartAt::Offset(0));
    let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    consumer.pause("t", 0).unwrap();
    assert_eq!(Vec::from_iter(consumer.paused()), [("t", 0)]);
    let mut both = fetch_response(0, ErrorCode::NONE, &[batch(0, 2, false)]);
    let other_response = fetch_response(1, ErrorCode::NONE, &[batch(0, 1, false)]);
    both.responses.extend(other_response.responses);
    consumer.on_fetch(fetch.id, both, 0);
    assert_eq!(
        drain_offsets(&mut consumer),
        [0],
        "only the unpaused partition delivers records"
    );
    let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    assert_eq!(fetch.request.topics[0].partitions.len(), 1);
    assert_eq!(fetch.request.topics[0].partitions[0].partition, 1);
    consumer.resume("t", 0).unwrap();
    assert_eq!(drain_offsets(&mut consumer), [0, 1]);
}

#[test]
fn evicted_batches_of_paused_partition_are_refetched() {
    let settings = ConsumerSettings {
        buffered_bytes_max: 10,
        ..ConsumerSettings::default()
    };
    let mut consumer = ConsumerCore::new(settings, 0);
    consumer.assign("t", 0, StartAt::Offset(0));
    let single_batch = || fetch_response(0, ErrorCode::NONE, &[batch(0, 1, false)]);
    fetch(&mut consumer, single_batch());
    consumer.pause("t", 0).unwrap();
    consumer.assign("t", 1, StartAt::Offset(7));
    let request = fetch(&mut consumer, fetch_response(1, ErrorCode::NONE, &[]));
    assert_eq!(fetch_offset(&request), 7);
    consumer.unassign("t", 1);
    consumer.resume("t", 0).unwrap();
    assert_eq!(fetch_offset(&fetch(&mut consumer, single_batch())), 0);
    assert_eq!(drain_offsets(&mut consumer), [0]);
}

#[test]
fn seek_discards_buffered_and_in_flight_data() {
    let mut consumer = consumer_at(0);
    let single_batch = |offset| fetch_response(0, ErrorCode::NONE, &[batch(offset, 1, false)]);
    fetch(&mut consumer, single_batch(0));
    let late = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    consumer.seek("t", 0, StartAt::Offset(40)).unwrap();
    consumer.on_fetch(late.id, single_batch(1), 0);
    assert!(drain_offsets(&mut consumer).is_empty());
    assert_eq!(fetch_offset(&fetch(&mut consumer, single_batch(40))), 40);
    assert_eq!(drain_offsets(&mut consumer), [40]);
}

#[test]
fn seek_resolves_offset_and_keeps_partition_paused() {
    let mut consumer = consumer_at(0);
    consumer.pause("t", 0).unwrap();
    consumer.seek("t", 0, StartAt::Latest).unwrap();
    let query = consumer
        .next_offset_query(&metadata(), 0, always_ready)
        .unwrap();
    consumer.on_offsets(query.id, &offsets_response(0, 33), 0);
    assert!(consumer.next_fetch(&metadata(), 0, always_ready).is_none());
    assert_eq!(consumer.wake_at_ms(), None);
    assert_eq!(Vec::from_iter(consumer.positions()), [("t", 0, 33)]);
    consumer.resume("t", 0).unwrap();
    let fetch = consumer.next_fetch(&metadata(), 0, always_ready).unwrap();
    assert_eq!(fetch_offset(&fetch.request), 33);
}

#[test]
fn pause_resume_and_seek_require_assignment() {
    let mut consumer = consumer_at(0);
    let error = FetchError::NotAssigned {
        topic: "t".into(),
        partition: 1,
    };
    assert_eq!(consumer.pause("t", 1), Err(error.clone()));
    assert_eq!(consumer.resume("t", 1), Err(error.clone()));
    assert_eq!(consumer.seek("t", 1, StartAt::Earliest), Err(error));
}

#[test]
fn backoff_grows_on_failure_and_resets_on_success() {
    let mut consumer = consumer_at(0);
    let mut now_ms = 0;
    let mut backoffs_ms = Vec::new();
    for _ in 0..10 {
        let fetch = consumer
            .next_fetch(&metadata(), now_ms, always_ready)
            .unwrap();
        consumer.on_failed(fetch.id, now_ms);
        let wake_ms = consumer.wake_at_ms().unwrap();
        backoffs_ms.push(wake_ms - now_ms);
        now_ms = wake_ms;
    }
    assert!((50..=100).contains(&backoffs_ms[0]), "{backoffs_ms:?}");
    assert!((500..=1_000).contains(&backoffs_ms[9]), "{backoffs_ms:?}");
    let fetch = consumer
        .next_fetch(&metadata(), now_ms, always_ready)
        .unwrap();
    consumer.on_fetch(fetch.id, fetch_response(0, ErrorCode::NONE, &[]), now_ms);
    assert_eq!(consumer.wake_at_ms(), Some(0));
}

#[test]
fn metadata_refresh_backs_off_without_leader() {
    let mut consumer = consumer_at(0);
    let no_leaders = Metadata::default();
    let refreshes = (0..10_000).filter(|now_ms| {
        assert!(
            consumer
                .next_fetch(&no_leaders, *now_ms, always_ready)
                .is_none()
        );
        consumer.take_metadata_refresh(*now_ms)
    });
    let refreshes = refreshes.count();
    assert!(
        (10..=25).contains(&refreshes),
        "{refreshes} metadata refreshes in 10 s"
    );
}

#[test]
fn fetch_includes_current_leader_epoch() {
    let mut consumer = consumer_at(0);
    let mut metadata = metadata();
    let mut update = MetadataResponse {
        topics: vec![MetadataResponseTopic {
            name: Some("t".into()),
            partitions: vec![MetadataResponsePartition {
                leader_id: 1,
                leader_epoch: 4,
                ..MetadataResponsePartition::default()
            }],
            ..MetadataResponseTopic::default()
        }],
        ..MetadataResponse::default()
    };
    metadata.apply(&update);
    let fetch = consumer.next_fetch(&metadata, 0, always_ready).unwrap();
    assert_eq!(
        fetch.request.topics[0].partitions[0].current_leader_epoch,
        4
    );
    let fenced = fetch_response(0, ErrorCode::FENCED_LEADER_EPOCH, &[]);
    consumer.on_fetch(fetch.id, fenced, 0);
    assert!(consumer.take_metadata_refresh(0));
    update.topics[0].partitions[0].leader_epoch = 5;
    metadata.apply(&update);
    let fetch = consumer.next_fetch(&metadata, 100, always_ready).unwrap();
    assert_eq!(
        fetch.request.topics[0].partitions[0].current_leader_epoch,
        5
    );
}

#[test]
fn unreachable_broker_does_not_block_other_partitions() {
    let mut consumer = consumer_at(0);
    consumer.assign("t", 1, StartAt::Offset(0));
    let metadata = ordering::metadata_with_distinct_leaders();
    let fetch = consumer.next_fetch(&metadata, 0, |broker| broker == 1);
    assert_eq!(fetch.unwrap().broker, 1);
    let fetch = consumer.next_fetch(&metadata, 0, |broker| broker == 1);
    assert!(fetch.is_none());
    assert_eq!(
        consumer.wake_at_ms(),
        Some(0),
        "the skipped partition is still due"
    );
}

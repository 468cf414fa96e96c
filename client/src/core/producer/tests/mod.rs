#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeSet;

use corelog_batch::{BatchHeader, BatchLimits, Codec, partition_for_key, verify_producer_batch};
use corelog_wire::{
    ErrorCode, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};

use super::*;

mod faults;
mod guarantees;

const PARTITIONS: u32 = 4;
const BROKERS: [i32; 2] = [1, 2];
const SEED: u128 = 0xff;

/// Even partitions are led by broker 1, odd ones by broker 2.
fn metadata() -> Metadata {
    metadata_with_leaders(|partition| 1 + partition % 2)
}

fn metadata_with_leaders(leader: fn(i32) -> i32) -> Metadata {
    let mut metadata = Metadata::default();
    metadata.apply(&MetadataResponse {
        brokers: BROKERS
            .map(|node_id| MetadataResponseBroker {
                node_id,
                host: "h".into(),
                port: 9092,
                rack: None,
            })
            .to_vec(),
        topics: vec![MetadataResponseTopic {
            name: Some("t".into()),
            partitions: (0..PARTITIONS as i32)
                .map(|partition_index| MetadataResponsePartition {
                    partition_index,
                    leader_id: leader(partition_index),
                    ..MetadataResponsePartition::default()
                })
                .collect(),
            ..MetadataResponseTopic::default()
        }],
        ..MetadataResponse::default()
    });
    metadata
}

fn producer(settings: ProducerSettings) -> ProducerCore {
    let mut producer = ProducerCore::new(settings, SEED);
    producer.set_topic("t", NonZeroU32::new(PARTITIONS).unwrap());
    assert!(producer.producer_id_request().is_some());
    producer.on_producer_id(Ok((100, 0)));
    producer
}

/// A producer with one acknowledged record in each partition, so every next sequence is 1.
fn established_producer(settings: ProducerSettings, metadata: &Metadata) -> ProducerCore {
    let mut producer = producer(settings);
    (0..PARTITIONS as i32).for_each(|partition| {
        publish_to(&mut producer, partition, 0);
    });
    while let Some(send) = producer.next_request(metadata, 0) {
        producer.on_response(send.id, &response_to(&send, |_| ErrorCode::NONE), 0);
    }
    assert_eq!(outcomes(&mut producer).len(), PARTITIONS as usize);
    producer
}

fn no_linger() -> ProducerSettings {
    ProducerSettings {
        linger_ms: 0,
        retry_backoff_ms: 10,
        ..ProducerSettings::default()
    }
}

fn publish_to(producer: &mut ProducerCore, partition: i32, now_ms: u64) -> PublishId {
    let record = ProducerRecord {
        partition: Some(partition),
        value: Some(b"value"),
        ..ProducerRecord::to("t")
    };
    producer.publish(&record, 0, now_ms).unwrap()
}

/// Headers of a request's batches, by partition.
fn headers(send: &OutgoingProduce) -> Vec<(i32, BatchHeader)> {
    let partitions = send
        .request
        .topic_data
        .iter()
        .flat_map(|t| &t.partition_data);
    partitions
        .map(|data| {
            let batch = data.records.to_bytes();
            let header = verify_producer_batch(&batch, &BatchLimits::default()).unwrap();
            (data.index, header)
        })
        .collect()
}

fn response_to(send: &OutgoingProduce, code: impl Fn(i32) -> ErrorCode) -> ProduceResponse {
    let partition_responses = headers(send)
        .into_iter()
        .map(|(index, _)| PartitionProduceResponse {
            index,
            error_code: code(index),
            base_offset: 50,
            ..PartitionProduceResponse::default()
        })
        .collect();
    ProduceResponse {
        responses: vec![TopicProduceResponse {
            name: "t".into(),
            partition_responses,
            ..TopicProduceResponse::default()
        }],
        ..ProduceResponse::default()
    }
}

fn outcomes(producer: &mut ProducerCore) -> Vec<BatchOutcome> {
    std::iter::from_fn(|| producer.next_outcome()).collect()
}

#[test]
fn batch_lingers_unless_full_or_flushed() {
    let settings = ProducerSettings {
        linger_ms: 10,
        batch_bytes_max: 200,
        ..ProducerSettings::default()
    };
    let mut producer = producer(settings);
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    assert!(producer.next_request(&metadata, 9).is_none());
    assert_eq!(producer.wake_after_ms(9), Some(10));
    assert!(producer.next_request(&metadata, 10).is_some());

    for _ in 0..20 {
        publish_to(&mut producer, 2, 10);
    }
    let full = producer.next_request(&metadata, 10).unwrap();
    assert_eq!(headers(&full)[0].0, 2);

    publish_to(&mut producer, 1, 10);
    producer.flush();
    let flushed = producer.next_request(&metadata, 10).unwrap();
    assert_eq!((flushed.broker, headers(&flushed)[0].0), (2, 1));
}

/// Models a script that starts a new producer for each record.
#[test]
fn single_record_producers_use_all_partitions() {
    let mut used = BTreeSet::new();
    for seed in 0..40 {
        let mut producer = ProducerCore::new(no_linger(), seed);
        let metadata = metadata();
        producer.set_topic("t", NonZeroU32::new(PARTITIONS).unwrap());
        producer.producer_id_request().unwrap();
        producer.on_producer_id(Ok((100, 0)));
        producer.publish(&ProducerRecord::to("t"), 0, 0).unwrap();
        let send = producer.next_request(&metadata, 0).unwrap();
        used.extend(headers(&send).into_iter().map(|(partition, _)| partition));
    }
    assert_eq!(used.len(), PARTITIONS as usize);
}

#[test]
fn requests_group_batches_by_leader() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    (0..4).for_each(|partition| {
        publish_to(&mut producer, partition, 0);
    });
    let mut seen = Vec::new();
    while let Some(send) = producer.next_request(&metadata, 0) {
        let mut partitions: Vec<i32> = headers(&send).iter().map(|(index, _)| *index).collect();
        partitions.sort_unstable();
        seen.push((send.broker, partitions));
    }
    seen.sort();
    assert_eq!(seen, [(1, vec![0, 2]), (2, vec![1, 3])]);
}

#[test]
fn keys_use_kafka_default_partitioner() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    let record = ProducerRecord {
        key: Some(b"foobar"),
        ..ProducerRecord::to("t")
    };
    producer.publish(&record, 0, 0).unwrap();
    let send = producer.next_request(&metadata, 0).unwrap();
    let expected = partition_for_key(b"foobar", NonZeroU32::new(PARTITIONS).unwrap());
    assert_eq!(headers(&send)[0].0, expected as i32);
}

#[test]
fn acknowledged_batch_reports_record_offsets() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    let ids = [
        publish_to(&mut producer, 0, 0),
        publish_to(&mut producer, 0, 0),
    ];
    let send = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(send.id, &response_to(&send, |_| ErrorCode::NONE), 1);
    let completed = outcomes(&mut producer);
    assert_eq!(completed.len(), 1);
    let records: Vec<_> = completed[0].records().collect();
    assert_eq!(records.len(), ids.len());
    for (index, (record, id)) in records.into_iter().zip(ids).enumerate() {
        assert_eq!(record.id, id);
        let receipt = record.result.unwrap();
        assert_eq!(receipt.offset, Some(50 + index as i64));
        assert_eq!(receipt.durability, Durability::Unspecified);
    }
    assert_eq!(producer.buffered_bytes(), 0);
}

#[test]
fn duplicate_sequence_is_success() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let send = producer.next_request(&metadata, 0).unwrap();
    let duplicate = response_to(&send, |_| ErrorCode::DUPLICATE_SEQUENCE_NUMBER);
    producer.on_response(send.id, &duplicate, 1);
    let completed = outcomes(&mut producer);
    assert!(matches!(completed[0].outcome, Outcome::Stored { .. }));
}

#[test]
fn sequences_count_records_and_survive_retries() {
    let metadata = metadata();
    let mut producer = established_producer(no_linger(), &metadata);
    publish_to(&mut producer, 0, 0);
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    publish_to(&mut producer, 0, 1);
    let second = producer.next_request(&metadata, 1).unwrap();
    assert_eq!(headers(&first)[0].1.base_sequence, 1);
    assert_eq!(headers(&second)[0].1.base_sequence, 3);

    // The first batch gets a retriable error, so the second is out of order.
    let not_leader = response_to(&first, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
    producer.on_response(first.id, &not_leader, 2);
    assert!(producer.take_metadata_refresh(2));
    let out_of_order = response_to(&second, |_| ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    producer.on_response(second.id, &out_of_order, 3);
    publish_to(&mut producer, 0, 3);
    assert!(
        producer.next_request(&metadata, 3).is_none(),
        "the partition is backing off"
    );

    let retry: Vec<i32> = (0..3)
        .map(|_| {
            headers(&producer.next_request(&metadata, 12).unwrap())[0]
                .1
                .base_sequence
        })
        .collect();
    assert_eq!(
        retry,
        [1, 3, 4],
        "retries are sent in sequence order before the new batch"
    );
    assert!(outcomes(&mut producer).is_empty());
}

#[test]
fn confirmed_leader_hint_ends_the_backoff() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let send = producer.next_request(&metadata, 0).unwrap();
    let mut response = response_to(&send, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
    response.responses[0].partition_responses[0]
        .current_leader
        .leader_id = 2;
    producer.on_response(send.id, &response, 1);
    assert!(producer.take_metadata_refresh(1));
    assert!(producer.next_request(&metadata, 1).is_none());
    let moved = metadata_with_leaders(|_| 2);
    assert_eq!(producer.next_request(&moved, 1).unwrap().broker, 2);
}

#[test]
fn retried_errors_and_lost_responses_are_counted() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let unsent = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(unsent.id, false, 0);
    let lost = producer.next_request(&metadata, 100).unwrap();
    producer.on_send_failed(lost.id, true, 100);
    let rejected = producer.next_request(&metadata, 200).unwrap();
    let code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
    producer.on_response(rejected.id, &response_to(&rejected, |_| code), 200);
    assert_eq!(producer.lost_responses(), 1);
    assert_eq!(*producer.error_counts(), [(code, 1)].into());
}

#[test]
fn new_batch_does_not_overtake_retry() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(first.id, true, 0);
    publish_to(&mut producer, 0, 0);
    assert!(producer.next_request(&metadata, 5).is_none());
    let retry = producer.next_request(&metadata, 10).unwrap();
    assert_eq!(headers(&retry)[0].1.base_sequence, 0);
}

/// Otherwise, a transient rejection of the first batch could let the second overtake it.
#[test]
fn pipelining_starts_after_first_acknowledgment() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    publish_to(&mut producer, 0, 0);
    assert!(producer.next_request(&metadata, 0).is_none());
    let not_leader = response_to(&first, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
    producer.on_response(first.id, &not_leader, 1);
    let retry = producer.next_request(&metadata, 20).unwrap();
    assert_eq!(headers(&retry)[0].1.base_sequence, 0);
    assert!(producer.next_request(&metadata, 20).is_none());
    producer.on_response(retry.id, &response_to(&retry, |_| ErrorCode::NONE), 21);
    let second = producer.next_request(&metadata, 21).unwrap();
    assert_eq!(headers(&second)[0].1.base_sequence, 1);
}

/// The partition may have forgotten the producer, and would then accept the second batch without the first.
#[test]
fn pipelining_needs_a_new_acknowledgment_after_an_idle_period() {
    let metadata = metadata();
    let mut producer = established_producer(no_linger(), &metadata);
    let now_ms = 60_000;
    publish_to(&mut producer, 0, now_ms);
    let first = producer.next_request(&metadata, now_ms).unwrap();
    publish_to(&mut producer, 0, now_ms);
    assert!(producer.next_request(&metadata, now_ms).is_none());
    producer.on_response(first.id, &response_to(&first, |_| ErrorCode::NONE), now_ms);
    producer.next_request(&metadata, now_ms).unwrap();
    publish_to(&mut producer, 0, now_ms);
    producer.next_request(&metadata, now_ms).unwrap();
}

#[test]
fn at_most_five_batches_of_a_partition_are_in_flight() {
    let settings = ProducerSettings {
        batches_in_flight_per_partition_max: 50,
        requests_in_flight_per_broker_max: 50,
        ..no_linger()
    };
    let metadata = metadata();
    let mut producer = established_producer(settings, &metadata);
    let mut sent = 0;
    for _ in 0..10 {
        publish_to(&mut producer, 0, 0);
        sent += usize::from(producer.next_request(&metadata, 0).is_some());
    }
    assert_eq!(sent, 5);
}

#[test]
fn non_retriable_error_fails_batch_and_bumps_epoch() {
    let metadata = metadata();
    let mut producer = established_producer(no_linger(), &metadata);
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    publish_to(&mut producer, 0, 0);
    let second = producer.next_request(&metadata, 0).unwrap();
    let rejected = response_to(&first, |_| ErrorCode::MESSAGE_TOO_LARGE);
    producer.on_response(first.id, &rejected, 1);
    assert!(
        producer.next_request(&metadata, 20).is_none(),
        "the epoch bump waits for the in-flight batch"
    );
    let gap = response_to(&second, |_| ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    producer.on_response(second.id, &gap, 20);
    let retry = producer.next_request(&metadata, 20).unwrap();
    let header = headers(&retry)[0].1;
    let identity = (header.producer_id, header.producer_epoch);
    assert_eq!((identity, header.base_sequence), ((100, 1), 0));
    let completed = outcomes(&mut producer);
    assert_eq!(completed.len(), 1);
    assert!(matches!(
        completed[0].outcome,
        Outcome::Failed(PublishFailure::Rejected { .. })
    ));
}

/// The broker rejects any batch that contains the record "5" and enforces sequence order.
#[test]
fn invalid_record_does_not_fail_other_records() {
    let codecs = [Codec::None, Codec::Zstd];
    let codec_count = if cfg!(feature = "compression") { 2 } else { 1 };
    for codec in codecs.into_iter().take(codec_count) {
        let settings = ProducerSettings {
            linger_ms: 10,
            codec,
            ..no_linger()
        };
        let mut producer = producer(settings);
        let metadata = metadata();
        for value in [b"0", b"1", b"2", b"3", b"4", b"5", b"6", b"7", b"8"] {
            let record = ProducerRecord {
                partition: Some(0),
                value: Some(value),
                ..ProducerRecord::to("t")
            };
            producer.publish(&record, u64::from(value[0]), 0).unwrap();
        }
        let mut stored = Vec::new();
        let mut expected = (0, 0);
        while let Some(send) = producer.next_request(&metadata, 10) {
            let batch = send.request.topic_data[0].partition_data[0]
                .records
                .to_bytes();
            let (_, header) = headers(&send)[0];
            if header.producer_epoch > expected.0 {
                expected = (header.producer_epoch, 0);
            }
            assert_eq!((header.producer_epoch, header.base_sequence), expected);
            let body = corelog_batch::decompress(&batch, 10_000).unwrap();
            let records = corelog_batch::record_refs(&header, &body);
            let values: Vec<u8> = records
                .map(|entry| entry.unwrap().value.unwrap()[0])
                .collect();
            let code = if values.contains(&b'5') {
                ErrorCode::INVALID_TIMESTAMP
            } else {
                expected.1 += header.record_count;
                stored.extend(values);
                ErrorCode::NONE
            };
            producer.on_response(send.id, &response_to(&send, |_| code), 10);
        }
        assert_eq!(stored, b"01234678", "{codec}");
        let completed = outcomes(&mut producer);
        let rejected = completed.iter().flat_map(BatchOutcome::records);
        let rejected: Vec<u64> = rejected
            .filter(|entry| entry.result.is_err())
            .map(|entry| entry.tag)
            .collect();
        assert_eq!(rejected, [u64::from(b'5')], "{codec}");
        assert_eq!(producer.buffered_bytes(), 0);
    }
}

/// A sequence gap in one partition must not fail unconfirmed batches of other partitions.
#[test]
fn epoch_bump_affects_only_one_partition() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    publish_to(&mut producer, 1, 0);
    let rejected = producer.next_request(&metadata, 0).unwrap();
    let lost = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(
        rejected.id,
        &response_to(&rejected, |_| ErrorCode::MESSAGE_TOO_LARGE),
        0,
    );
    producer.on_send_failed(lost.id, true, 0);
    publish_to(&mut producer, 0, 0);
    let mut epochs = BTreeMap::new();
    while let Some(send) = producer.next_request(&metadata, 20) {
        for (partition, header) in headers(&send) {
            epochs.insert(partition, header.producer_epoch);
        }
    }
    assert_eq!(epochs, BTreeMap::from([(0, 1), (1, 0)]));
    assert_eq!(
        outcomes(&mut producer).len(),
        1,
        "only the rejected batch completes"
    );
}

#[test]
fn epoch_exhaustion_requests_new_producer_id() {
    let mut producer = ProducerCore::new(no_linger(), SEED);
    let metadata = metadata();
    producer.set_topic("t", NonZeroU32::new(PARTITIONS).unwrap());
    producer.producer_id_request().unwrap();
    producer.on_producer_id(Ok((100, i16::MAX)));
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(
        first.id,
        &response_to(&first, |_| ErrorCode::MESSAGE_TOO_LARGE),
        0,
    );
    publish_to(&mut producer, 0, 0);
    assert!(producer.next_request(&metadata, 0).is_none());
    producer.producer_id_request().unwrap();
    producer.on_producer_id(Ok((101, 0)));
    let second = producer.next_request(&metadata, 0).unwrap();
    let header = headers(&second)[0].1;
    assert_eq!((header.producer_id, header.base_sequence), (101, 0));
}

#[test]
fn unconfirmed_batch_is_not_resent_in_new_epoch() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let lost = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(lost.id, true, 0);
    let retry = producer.next_request(&metadata, 10).unwrap();
    let unknown_producer = response_to(&retry, |_| ErrorCode::UNKNOWN_PRODUCER_ID);
    producer.on_response(retry.id, &unknown_producer, 10);
    assert!(producer.next_request(&metadata, 1_000).is_none());
    let completed = outcomes(&mut producer);
    let expected = Outcome::Unknown(PublishFailure::ProducerStateLost);
    assert_eq!(completed[0].outcome, expected);
}

#[test]
fn expired_batch_is_unknown_if_sent_and_failed_otherwise() {
    let settings = ProducerSettings {
        delivery_timeout_ms: 100,
        ..no_linger()
    };
    let mut producer = producer(settings);
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let lost = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(lost.id, true, 95);
    // This record is never sent, because its partition has no leader.
    publish_to(&mut producer, 1, 0);
    assert!(producer.next_request(&Metadata::default(), 100).is_none());
    let completed = outcomes(&mut producer);
    let outcome_of = |partition: i32| {
        let found = completed.iter().find(|entry| entry.partition == partition);
        &found.unwrap().outcome
    };
    assert!(matches!(
        outcome_of(0),
        Outcome::Unknown(PublishFailure::TimedOut { .. })
    ));
    assert!(matches!(
        outcome_of(1),
        Outcome::Failed(PublishFailure::TimedOut { .. })
    ));
    assert!(producer.is_drained());
}

#[test]
fn broker_message_is_reported_after_fencing_or_a_timeout() {
    for code in [
        ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::NOT_ENOUGH_REPLICAS,
    ] {
        let mut producer = producer(no_linger());
        publish_to(&mut producer, 0, 0);
        let send = producer.next_request(&metadata(), 0).unwrap();
        let mut response = response_to(&send, |_| code);
        response.responses[0].partition_responses[0].error_message = Some("t/0: details".into());
        producer.on_response(send.id, &response, 1);
        producer.next_request(&metadata(), 3_600_000);
        let record = outcomes(&mut producer)[0].records().next().unwrap();
        assert!(
            record
                .result
                .unwrap_err()
                .to_string()
                .ends_with("t/0: details")
        );
    }
}

#[test]
fn fenced_producer_rejects_records() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let send = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(
        send.id,
        &response_to(&send, |_| ErrorCode::PRODUCER_FENCED),
        1,
    );
    assert_eq!(outcomes(&mut producer).len(), 1);
    let record = ProducerRecord {
        value: None,
        timestamp_ms: 1,
        ..ProducerRecord::to("t")
    };
    assert_eq!(producer.publish(&record, 0, 2), Err(EnqueueError::Closed));
}

#[test]
fn full_buffer_rejects_records_until_batch_completes() {
    let settings = ProducerSettings {
        buffered_bytes_max: 400,
        ..no_linger()
    };
    let mut producer = producer(settings);
    let metadata = metadata();
    let value = [0_u8; 250];
    let record = ProducerRecord {
        partition: Some(0),
        value: Some(&value),
        ..ProducerRecord::to("t")
    };
    producer.publish(&record, 0, 0).unwrap();
    assert_eq!(
        producer.publish(&record, 0, 0),
        Err(EnqueueError::BufferFull {
            buffered_bytes_max: 400
        })
    );
    let send = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(send.id, &response_to(&send, |_| ErrorCode::NONE), 1);
    producer.publish(&record, 0, 1).unwrap();
}

#[test]
fn invalid_records_return_specific_errors() {
    let mut producer = producer(ProducerSettings {
        batch_bytes_max: 100,
        ..no_linger()
    });
    let value = vec![0_u8; 32 << 20];
    let record = ProducerRecord {
        partition: Some(9),
        value: Some(&value),
        ..ProducerRecord::to("t")
    };
    let rejected = |record: &ProducerRecord<'_>, producer: &mut ProducerCore| {
        producer.publish(record, 0, 0).unwrap_err()
    };
    assert!(matches!(
        rejected(&record, &mut producer),
        EnqueueError::UnknownPartition { partition: 9, .. }
    ));
    let record = ProducerRecord {
        partition: Some(0),
        ..record
    };
    assert!(matches!(
        rejected(&record, &mut producer),
        EnqueueError::TooLarge { .. }
    ));
    let record = ProducerRecord {
        topic: "other",
        ..record
    };
    assert_eq!(rejected(&record, &mut producer), EnqueueError::UnknownTopic);
    let name = "t".repeat(40_000);
    let record = ProducerRecord {
        topic: &name,
        ..record
    };
    assert_eq!(
        rejected(&record, &mut producer),
        EnqueueError::InvalidTopicName { name_bytes: 40_000 },
        "an oversized topic name must not trigger a lookup"
    );
}

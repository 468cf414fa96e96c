#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeSet;

use corelog_batch::{BatchHeader, BatchLimits, Codec, partition_for_key, verify_producer_batch};
use corelog_wire::{
    ErrorCode, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};

use super::*;

mod any_connection;
mod promises;

const PARTITIONS: u32 = 4;
const BROKERS: [i32; 2] = [1, 2];
const SEED: u128 = 0xff;

/// Even partitions are led by broker 1, odd ones by broker 2.
fn metadata() -> Metadata {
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
                    leader_id: 1 + partition_index % 2,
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

/// One that every partition has acknowledged a record of: the next sequence is 1 everywhere.
fn known_producer(settings: ProducerSettings, metadata: &Metadata) -> ProducerCore {
    let mut producer = producer(settings);
    (0..PARTITIONS as i32).for_each(|partition| {
        publish_to(&mut producer, partition, 0);
    });
    while let Some(send) = producer.next_request(metadata, 0) {
        producer.on_response(send.id, &answer(&send, |_| ErrorCode::NONE), 0);
    }
    assert_eq!(outcomes(&mut producer).len(), PARTITIONS as usize);
    producer
}

fn at_once() -> ProducerSettings {
    ProducerSettings {
        linger_ms: 0,
        retry_backoff_ms: 10,
        ..ProducerSettings::default()
    }
}

fn publish_to(producer: &mut ProducerCore, partition: i32, now_ms: u64) -> PublishId {
    let record = RecordToPublish {
        partition: Some(partition),
        value: Some(b"value"),
        ..RecordToPublish::to("t")
    };
    producer.publish(&record, 0, now_ms).unwrap()
}

/// Headers of a request's batches, by partition.
fn headers(send: &ProduceToSend) -> Vec<(i32, BatchHeader)> {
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

fn answer(send: &ProduceToSend, code: impl Fn(i32) -> ErrorCode) -> ProduceResponse {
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
fn a_batch_lingers_unless_it_is_full_or_flushed() {
    let settings = ProducerSettings {
        linger_ms: 10,
        batch_bytes_max: 200,
        ..ProducerSettings::default()
    };
    let (mut producer, metadata) = (producer(settings), metadata());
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

/// A script that publishes line by line starts a producer for each.
#[test]
fn producers_of_one_record_each_use_all_partitions() {
    let mut used = BTreeSet::new();
    for random in 0..40 {
        let (mut producer, metadata) = (ProducerCore::new(at_once(), random), metadata());
        producer.set_topic("t", NonZeroU32::new(PARTITIONS).unwrap());
        producer.producer_id_request().unwrap();
        producer.on_producer_id(Ok((100, 0)));
        producer.publish(&RecordToPublish::to("t"), 0, 0).unwrap();
        let send = producer.next_request(&metadata, 0).unwrap();
        used.extend(headers(&send).into_iter().map(|(partition, _)| partition));
    }
    assert_eq!(used.len(), PARTITIONS as usize);
}

#[test]
fn a_request_carries_the_batches_of_one_broker() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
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
fn keys_go_where_every_kafka_client_puts_them() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    let record = RecordToPublish {
        key: Some(b"foobar"),
        ..RecordToPublish::to("t")
    };
    producer.publish(&record, 0, 0).unwrap();
    let send = producer.next_request(&metadata, 0).unwrap();
    let expected = partition_for_key(b"foobar", NonZeroU32::new(PARTITIONS).unwrap());
    assert_eq!(headers(&send)[0].0, expected as i32);
}

#[test]
fn an_acknowledged_batch_tells_its_offset_and_its_records() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    let ids = [
        publish_to(&mut producer, 0, 0),
        publish_to(&mut producer, 0, 0),
    ];
    let send = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(send.id, &answer(&send, |_| ErrorCode::NONE), 1);
    let told = outcomes(&mut producer);
    assert_eq!(told.len(), 1);
    let records: Vec<_> = told[0].records().collect();
    assert_eq!(records.len(), ids.len());
    for (index, (record, id)) in records.into_iter().zip(ids).enumerate() {
        assert_eq!(record.id, id);
        let receipt = record.result.unwrap();
        assert_eq!(receipt.offset, Some(50 + index as i64));
        assert_eq!(receipt.durability, Durability::NotTold);
    }
    assert_eq!(producer.buffered_bytes(), 0);
}

#[test]
fn a_repeat_that_the_broker_recognised_is_a_success() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    publish_to(&mut producer, 0, 0);
    let send = producer.next_request(&metadata, 0).unwrap();
    let duplicate = answer(&send, |_| ErrorCode::DUPLICATE_SEQUENCE_NUMBER);
    producer.on_response(send.id, &duplicate, 1);
    let told = outcomes(&mut producer);
    assert!(matches!(told[0].outcome, Outcome::Yes { .. }));
}

#[test]
fn sequences_count_records_and_stay_with_a_batch_that_is_sent_again() {
    let metadata = metadata();
    let mut producer = known_producer(at_once(), &metadata);
    publish_to(&mut producer, 0, 0);
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    publish_to(&mut producer, 0, 1);
    let second = producer.next_request(&metadata, 1).unwrap();
    assert_eq!(headers(&first)[0].1.base_sequence, 1);
    assert_eq!(headers(&second)[0].1.base_sequence, 3);

    // The first is refused for now, so the second comes too early.
    let moved = answer(&first, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
    producer.on_response(first.id, &moved, 2);
    assert!(producer.take_metadata_wanted(2));
    let early = answer(&second, |_| ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    producer.on_response(second.id, &early, 3);
    publish_to(&mut producer, 0, 3);
    assert!(producer.next_request(&metadata, 3).is_none(), "it rests");

    let again: Vec<i32> = (0..3)
        .map(|_| {
            headers(&producer.next_request(&metadata, 12).unwrap())[0]
                .1
                .base_sequence
        })
        .collect();
    assert_eq!(
        again,
        [1, 3, 4],
        "in the order of their sequences, the new one last"
    );
    assert!(outcomes(&mut producer).is_empty());
}

#[test]
fn no_new_batch_overtakes_one_that_waits_to_be_sent_again() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(first.id, true, 0);
    publish_to(&mut producer, 0, 0);
    assert!(producer.next_request(&metadata, 5).is_none());
    let again = producer.next_request(&metadata, 10).unwrap();
    assert_eq!(headers(&again)[0].1.base_sequence, 0);
}

/// The second batch of a new producer could take the place of the first, which was refused for a moment.
#[test]
fn nothing_follows_the_first_batch_before_the_partition_has_it() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    publish_to(&mut producer, 0, 0);
    assert!(producer.next_request(&metadata, 0).is_none());
    let moved = answer(&first, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
    producer.on_response(first.id, &moved, 1);
    let again = producer.next_request(&metadata, 20).unwrap();
    assert_eq!(headers(&again)[0].1.base_sequence, 0);
    assert!(producer.next_request(&metadata, 20).is_none());
    producer.on_response(again.id, &answer(&again, |_| ErrorCode::NONE), 21);
    let second = producer.next_request(&metadata, 21).unwrap();
    assert_eq!(headers(&second)[0].1.base_sequence, 1);
}

#[test]
fn at_most_five_batches_of_a_partition_are_in_flight() {
    let settings = ProducerSettings {
        batches_in_flight_per_partition_max: 50,
        requests_in_flight_per_broker_max: 50,
        ..at_once()
    };
    let metadata = metadata();
    let mut producer = known_producer(settings, &metadata);
    let mut sent = 0;
    for _ in 0..10 {
        publish_to(&mut producer, 0, 0);
        sent += usize::from(producer.next_request(&metadata, 0).is_some());
    }
    assert_eq!(sent, 5);
}

#[test]
fn a_final_refusal_is_no_and_what_follows_starts_over_in_another_epoch() {
    let metadata = metadata();
    let mut producer = known_producer(at_once(), &metadata);
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    publish_to(&mut producer, 0, 0);
    let second = producer.next_request(&metadata, 0).unwrap();
    let refused = answer(&first, |_| ErrorCode::MESSAGE_TOO_LARGE);
    producer.on_response(first.id, &refused, 1);
    assert!(
        producer.next_request(&metadata, 20).is_none(),
        "one is still on its way"
    );
    let gap = answer(&second, |_| ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    producer.on_response(second.id, &gap, 20);
    let again = producer.next_request(&metadata, 20).unwrap();
    let header = headers(&again)[0].1;
    let identity = (header.producer_id, header.producer_epoch);
    assert_eq!((identity, header.base_sequence), ((100, 1), 0));
    let told = outcomes(&mut producer);
    assert_eq!(told.len(), 1);
    assert!(matches!(
        told[0].outcome,
        Outcome::No(PublishFailure::Refused { .. })
    ));
}

/// The broker refuses whatever holds the record "5", and takes batches only in the order of their sequences.
#[test]
fn a_refused_record_takes_no_other_with_it() {
    let codecs = [Codec::None, Codec::Zstd];
    let known = if cfg!(feature = "compression") { 2 } else { 1 };
    for codec in codecs.into_iter().take(known) {
        let settings = ProducerSettings {
            linger_ms: 10,
            codec,
            ..at_once()
        };
        let (mut producer, metadata) = (producer(settings), metadata());
        for value in [b"0", b"1", b"2", b"3", b"4", b"5", b"6", b"7", b"8"] {
            let record = RecordToPublish {
                partition: Some(0),
                value: Some(value),
                ..RecordToPublish::to("t")
            };
            producer.publish(&record, u64::from(value[0]), 0).unwrap();
        }
        let (mut stored, mut expected) = (Vec::new(), (0, 0));
        while let Some(send) = producer.next_request(&metadata, 10) {
            let batch = send.request.topic_data[0].partition_data[0]
                .records
                .to_bytes();
            let (_, header) = headers(&send)[0];
            if header.producer_epoch > expected.0 {
                expected = (header.producer_epoch, 0);
            }
            assert_eq!((header.producer_epoch, header.base_sequence), expected);
            let body = corelog_batch::open(&batch, 10_000).unwrap();
            let records = corelog_batch::record_refs(&header, &body);
            let values: Vec<u8> = records.map(|one| one.unwrap().value.unwrap()[0]).collect();
            let code = if values.contains(&b'5') {
                ErrorCode::INVALID_TIMESTAMP
            } else {
                expected.1 += header.record_count;
                stored.extend(values);
                ErrorCode::NONE
            };
            producer.on_response(send.id, &answer(&send, |_| code), 10);
        }
        assert_eq!(stored, b"01234678", "{codec}");
        let told = outcomes(&mut producer);
        let refused = told.iter().flat_map(BatchOutcome::records);
        let refused: Vec<u64> = refused
            .filter(|one| one.result.is_err())
            .map(|one| one.tag)
            .collect();
        assert_eq!(refused, [u64::from(b'5')], "{codec}");
        assert_eq!(producer.buffered_bytes(), 0);
    }
}

/// What one partition lost is no reason to doubt the others.
#[test]
fn one_partition_starts_over_alone() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    publish_to(&mut producer, 0, 0);
    publish_to(&mut producer, 1, 0);
    let refused = producer.next_request(&metadata, 0).unwrap();
    let lost = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(
        refused.id,
        &answer(&refused, |_| ErrorCode::MESSAGE_TOO_LARGE),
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
    assert_eq!(outcomes(&mut producer).len(), 1, "the refused one alone");
}

#[test]
fn another_producer_id_is_asked_for_when_the_epochs_are_used_up() {
    let (mut producer, metadata) = (ProducerCore::new(at_once(), SEED), metadata());
    producer.set_topic("t", NonZeroU32::new(PARTITIONS).unwrap());
    producer.producer_id_request().unwrap();
    producer.on_producer_id(Ok((100, i16::MAX)));
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(
        first.id,
        &answer(&first, |_| ErrorCode::MESSAGE_TOO_LARGE),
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
fn a_batch_that_may_be_stored_is_never_sent_in_another_epoch() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    publish_to(&mut producer, 0, 0);
    let lost = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(lost.id, true, 0);
    let again = producer.next_request(&metadata, 10).unwrap();
    let forgotten = answer(&again, |_| ErrorCode::UNKNOWN_PRODUCER_ID);
    producer.on_response(again.id, &forgotten, 10);
    assert!(producer.next_request(&metadata, 1_000).is_none());
    let told = outcomes(&mut producer);
    let expected = Outcome::Unknown(PublishFailure::ProducerStateLost);
    assert_eq!(told[0].outcome, expected);
}

#[test]
fn the_delivery_timeout_says_no_or_unknown_by_what_was_sent() {
    let settings = ProducerSettings {
        delivery_timeout_ms: 100,
        ..at_once()
    };
    let (mut producer, metadata) = (producer(settings), metadata());
    publish_to(&mut producer, 0, 0);
    let lost = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(lost.id, true, 95);
    // Never sent: its partition's leader is gone.
    publish_to(&mut producer, 1, 0);
    assert!(producer.next_request(&Metadata::default(), 100).is_none());
    let told = outcomes(&mut producer);
    let of = |partition: i32| {
        let found = told.iter().find(|one| one.partition == partition);
        &found.unwrap().outcome
    };
    assert!(matches!(
        of(0),
        Outcome::Unknown(PublishFailure::TimedOut { .. })
    ));
    assert!(matches!(
        of(1),
        Outcome::No(PublishFailure::TimedOut { .. })
    ));
    assert!(producer.is_settled());
}

#[test]
fn a_fenced_producer_ends_and_takes_no_more() {
    let (mut producer, metadata) = (producer(at_once()), metadata());
    publish_to(&mut producer, 0, 0);
    let send = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(send.id, &answer(&send, |_| ErrorCode::PRODUCER_FENCED), 1);
    assert_eq!(outcomes(&mut producer).len(), 1);
    let record = RecordToPublish {
        value: None,
        timestamp_ms: 1,
        ..RecordToPublish::to("t")
    };
    assert_eq!(producer.publish(&record, 0, 2), Err(PublishRefusal::Ended));
}

#[test]
fn a_full_buffer_refuses_and_has_room_after_an_outcome() {
    let settings = ProducerSettings {
        buffered_bytes_max: 400,
        ..at_once()
    };
    let (mut producer, metadata) = (producer(settings), metadata());
    let value = [0_u8; 250];
    let record = RecordToPublish {
        partition: Some(0),
        value: Some(&value),
        ..RecordToPublish::to("t")
    };
    producer.publish(&record, 0, 0).unwrap();
    assert_eq!(
        producer.publish(&record, 0, 0),
        Err(PublishRefusal::Full {
            buffered_bytes_max: 400
        })
    );
    let send = producer.next_request(&metadata, 0).unwrap();
    producer.on_response(send.id, &answer(&send, |_| ErrorCode::NONE), 1);
    producer.publish(&record, 0, 1).unwrap();
}

#[test]
fn records_that_can_never_be_taken_are_refused_by_name() {
    let mut producer = producer(ProducerSettings {
        batch_bytes_max: 100,
        ..at_once()
    });
    let value = vec![0_u8; 32 << 20];
    let record = RecordToPublish {
        partition: Some(9),
        value: Some(&value),
        ..RecordToPublish::to("t")
    };
    let refused = |record: &RecordToPublish<'_>, producer: &mut ProducerCore| {
        producer.publish(record, 0, 0).unwrap_err()
    };
    assert!(matches!(
        refused(&record, &mut producer),
        PublishRefusal::PartitionUnknown { partition: 9, .. }
    ));
    let record = RecordToPublish {
        partition: Some(0),
        ..record
    };
    assert!(matches!(
        refused(&record, &mut producer),
        PublishRefusal::TooLarge { .. }
    ));
    let record = RecordToPublish {
        topic: "other",
        ..record
    };
    assert_eq!(
        refused(&record, &mut producer),
        PublishRefusal::TopicUnknown
    );
    let name = "t".repeat(40_000);
    let record = RecordToPublish {
        topic: &name,
        ..record
    };
    assert_eq!(
        refused(&record, &mut producer),
        PublishRefusal::TopicName { name_bytes: 40_000 },
        "a name that no request can carry is not looked up"
    );
}

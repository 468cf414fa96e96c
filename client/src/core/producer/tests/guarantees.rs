//! Tests of topic settings, message ids, deadlines and backoff.

use corelog_batch::{decompress, record_refs};

use super::*;

fn apply_settings(producer: &mut ProducerCore, settings: &[(&str, &str)]) {
    producer.set_topic_settings("t", settings.iter().copied());
}

/// Headers of the records of a request's first batch.
fn record_headers(send: &OutgoingProduce) -> Vec<Vec<(String, String)>> {
    let batch = send.request.topic_data[0].partition_data[0]
        .records
        .to_bytes();
    let header = BatchHeader::parse(&batch).unwrap();
    let body = decompress(&batch, 1 << 20).unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    record_refs(&header, &body)
        .map(|record| {
            let record = record.unwrap();
            let headers = record.headers;
            headers
                .map(|header| (text(header.key), text(header.value.unwrap())))
                .collect()
        })
        .collect()
}

fn receipts(producer: &mut ProducerCore, send: &OutgoingProduce) -> Vec<Receipt> {
    producer.on_response(send.id, &response_to(send, |_| ErrorCode::NONE), 1);
    let reported = outcomes(producer);
    reported
        .iter()
        .flat_map(BatchOutcome::records)
        .map(|record| record.result.unwrap())
        .collect()
}

#[test]
fn recreated_topic_rejects_removed_partitions() {
    let mut producer = ProducerCore::new(ProducerSettings::default(), 7);
    producer.set_topic("t", NonZeroU32::new(8).unwrap());
    producer.on_topic_recreated("t", NonZeroU32::new(2).unwrap());
    let out_of_range = ProducerRecord {
        partition: Some(2),
        ..ProducerRecord::to("t")
    };
    let rejected = producer.publish(&out_of_range, 0, 0).unwrap_err();
    assert!(
        matches!(
            rejected,
            EnqueueError::UnknownPartition { partitions: 2, .. }
        ),
        "{rejected:?}"
    );
}

#[test]
fn receipt_reports_topic_durability() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    for (settings, expected) in [
        (&[][..], Durability::Unspecified),
        (&[("flush.messages", "1")][..], Durability::Unspecified),
        (
            &[("corelog.durability", "one-disk")][..],
            Durability::OneDisk,
        ),
        (
            &[("corelog.durability", "two-zones")][..],
            Durability::TwoZones,
        ),
        (
            &[("corelog.durability", "unrecognized")][..],
            Durability::Unspecified,
        ),
    ] {
        apply_settings(&mut producer, settings);
        publish_to(&mut producer, 0, 0);
        let send = producer.next_request(&metadata, 0).unwrap();
        assert_eq!(receipts(&mut producer, &send)[0].durability, expected);
    }
}

#[test]
fn unsupported_partitioner_rejects_keyed_records() {
    let mut producer = producer(no_linger());
    let keyed = ProducerRecord {
        key: Some(b"k"),
        ..ProducerRecord::to("t")
    };
    apply_settings(&mut producer, &[("corelog.partitioner", "murmur2")]);
    producer.publish(&keyed, 0, 0).unwrap();
    apply_settings(&mut producer, &[("corelog.partitioner", "routed")]);
    let rejected = producer.publish(&keyed, 0, 0).unwrap_err();
    assert!(rejected.to_string().contains("\"routed\""), "{rejected}");
    publish_to(&mut producer, 0, 0);
    producer.publish(&ProducerRecord::to("t"), 0, 0).unwrap();
}

#[test]
fn message_id_is_generated_unless_supplied() {
    let mut producer = producer(no_linger());
    let metadata = metadata();
    let record = ProducerRecord {
        partition: Some(0),
        ..ProducerRecord::to("t")
    };
    let forwarded_headers = [HeaderRef {
        key: b"corelog.message-id",
        value: Some(b"forwarded-id"),
    }];
    producer.publish(&record, 0, 0).unwrap();
    let with_id = ProducerRecord {
        message_id: Some("order-4711"),
        ..record
    };
    producer.publish(&with_id, 0, 0).unwrap();
    let forwarded = ProducerRecord {
        headers: &forwarded_headers,
        ..record
    };
    producer.publish(&forwarded, 0, 0).unwrap();
    let generated = "c0e1061d0000000000000000000000ff";
    let copied_headers = [HeaderRef {
        value: Some(generated.as_bytes()),
        ..forwarded_headers[0]
    }];
    for message_id in [None, Some(generated)] {
        let copy = ProducerRecord {
            headers: &copied_headers,
            message_id,
            ..record
        };
        producer.publish(&copy, 0, 0).unwrap();
    }
    let send = producer.next_request(&metadata, 0).unwrap();
    let ids: Vec<_> = record_headers(&send)
        .into_iter()
        .map(|headers| {
            assert_eq!(headers.len(), 1);
            assert_eq!(headers[0].0, "corelog.message-id");
            headers[0].1.clone()
        })
        .collect();
    let of_copy = "c0e1061d000000000000000000000102";
    assert_eq!(
        ids,
        [generated, "order-4711", "forwarded-id", of_copy, generated]
    );
    let receipts = receipts(&mut producer, &send);
    let reported: Vec<_> = receipts.iter().map(|receipt| receipt.message_id).collect();
    let parse = |id| Some(MessageId(u128::from_str_radix(id, 16).unwrap()));
    assert_eq!(
        reported,
        [parse(generated), None, None, parse(of_copy), None]
    );

    for length in [0, 257] {
        let id = "x".repeat(length);
        let rejected = ProducerRecord {
            message_id: Some(&id),
            ..record
        };
        assert!(matches!(
            producer.publish(&rejected, 0, 0),
            Err(EnqueueError::InvalidMessageId { .. })
        ));
    }
}

#[test]
fn message_id_generation_can_be_disabled() {
    let settings = ProducerSettings {
        message_ids: false,
        ..no_linger()
    };
    let mut producer = producer(settings);
    let metadata = metadata();
    publish_to(&mut producer, 0, 0);
    let send = producer.next_request(&metadata, 0).unwrap();
    assert_eq!(record_headers(&send), [vec![]]);
}

/// The record expires at its own deadline, without waiting for the request timeout.
#[test]
fn record_timeout_expires_while_request_is_in_flight() {
    let metadata = metadata();
    let mut producer = established_producer(no_linger(), &metadata);
    let short_timeout = ProducerRecord {
        partition: Some(0),
        timeout_ms: Some(100),
        ..ProducerRecord::to("t")
    };
    producer.publish(&short_timeout, 0, 0).unwrap();
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    let second = producer.next_request(&metadata, 0).unwrap();
    assert_eq!(producer.wake_after_ms(0), Some(100));
    assert!(producer.next_request(&metadata, 99).is_none());
    assert!(outcomes(&mut producer).is_empty());
    assert!(producer.next_request(&metadata, 100).is_none());
    let reported = outcomes(&mut producer);
    assert_eq!(reported.len(), 1, "the second record has a later deadline");
    assert!(matches!(reported[0].outcome, Outcome::Unknown(_)));
    producer.on_response(first.id, &response_to(&first, |_| ErrorCode::NONE), 101);
    producer.on_response(second.id, &response_to(&second, |_| ErrorCode::NONE), 101);
    assert_eq!(outcomes(&mut producer).len(), 1);
    assert!(producer.is_drained());
}

#[test]
fn backoff_grows_and_differs_between_producers() {
    let retried_at = |seed: u128| {
        let settings = ProducerSettings {
            linger_ms: 0,
            ..ProducerSettings::default()
        };
        let mut producer = ProducerCore::new(settings, seed);
        let metadata = metadata();
        producer.set_topic("t", NonZeroU32::new(PARTITIONS).unwrap());
        producer.producer_id_request().unwrap();
        producer.on_producer_id(Ok((100, 0)));
        publish_to(&mut producer, 0, 0);
        let mut times = Vec::new();
        for now_ms in 0..20_000 {
            if let Some(send) = producer.next_request(&metadata, now_ms) {
                times.push(now_ms);
                let not_leader = response_to(&send, |_| ErrorCode::NOT_LEADER_OR_FOLLOWER);
                producer.on_response(send.id, &not_leader, now_ms);
            }
        }
        times
    };
    let times = retried_at(1);
    let backoffs: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    for (backoff, max) in backoffs.iter().zip([100, 200, 400, 800, 1_000, 1_000]) {
        assert!((max / 2..=max).contains(backoff), "{backoffs:?}");
    }
    assert_ne!(times, retried_at(2));
}

#[test]
fn metadata_refresh_is_immediate_then_backs_off() {
    let mut producer = producer(ProducerSettings::default());
    let metadata = Metadata::default();
    publish_to(&mut producer, 0, 0);
    let mut refresh_times = Vec::new();
    for now_ms in 5..5_000 {
        producer.next_request(&metadata, now_ms);
        if producer.take_metadata_refresh(now_ms) {
            refresh_times.push(now_ms);
        }
    }
    assert_eq!(refresh_times[0], 5);
    assert!((5..15).contains(&refresh_times.len()), "{refresh_times:?}");
}

/// Adding partitions remaps keys, but queued records keep their order.
#[test]
fn adding_partitions_preserves_pending_records() {
    let metadata = metadata();
    let mut producer = established_producer(no_linger(), &metadata);
    publish_to(&mut producer, 0, 0);
    let first = producer.next_request(&metadata, 0).unwrap();
    producer.on_send_failed(first.id, true, 0);
    publish_to(&mut producer, 0, 0);
    producer.set_topic("t", NonZeroU32::new(2 * PARTITIONS).unwrap());
    publish_to(&mut producer, 0, 0);
    let mut sequences = Vec::new();
    while let Some(send) = producer.next_request(&metadata, 20) {
        sequences.push(headers(&send)[0].1.base_sequence);
    }
    assert_eq!(sequences, [1, 2]);
    let record = ProducerRecord {
        key: Some(b"foobar"),
        ..ProducerRecord::to("t")
    };
    producer.publish(&record, 0, 20).unwrap();
    let rejected = ProducerRecord {
        partition: Some(2 * PARTITIONS as i32),
        ..record
    };
    producer.publish(&rejected, 0, 20).unwrap_err();
}

/// The sticky partition must also rotate when batches are sent before they are full.
#[test]
fn keyless_records_fill_batches_and_use_all_partitions() {
    let settings = ProducerSettings {
        batch_bytes_max: 4_096,
        ..no_linger()
    };
    let record = ProducerRecord {
        value: Some(&[7; 100]),
        ..ProducerRecord::to("t")
    };
    let mut producer = producer(settings);
    let metadata = metadata();
    for burst in [1, 100] {
        let mut used = BTreeMap::new();
        for _ in 0..8 {
            (0..burst).for_each(|_| {
                producer.publish(&record, 0, 0).unwrap();
            });
            while let Some(send) = producer.next_request(&metadata, 0) {
                for (partition, header) in headers(&send) {
                    *used.entry(partition).or_insert(0) += header.record_count;
                }
                producer.on_response(send.id, &response_to(&send, |_| ErrorCode::NONE), 0);
            }
        }
        assert_eq!(used.len(), PARTITIONS as usize, "{used:?}");
        let min = used.values().min().unwrap();
        let max = used.values().max().unwrap();
        assert!(max - min <= 25, "{used:?}");
    }
    let batches = outcomes(&mut producer);
    let full = batches.iter().filter(|batch| batch.record_count() > 10);
    assert!(full.count() >= 8 * 4, "{batches:?}");
}

/// The first batch was stored although its response was lost. The next two follow their key to the new partition.
#[test]
fn cutover_moves_only_the_records_that_are_not_stored() {
    let metadata = metadata();
    let mut producer = established_producer(no_linger(), &metadata);
    let table = |ranges| corelog_batch::SlotTable::from_parts(PARTITIONS, 0, ranges).unwrap();
    let key = (0_u8..)
        .map(|byte| [byte])
        .find(|key| table(Vec::new()).partition_of(key) == 0)
        .unwrap();
    let record = ProducerRecord {
        key: Some(&key),
        ..ProducerRecord::to("t")
    };
    let [lost, rejected, later] = [1, 2, 3].map(|tag| {
        producer.publish(&record, tag, 0).unwrap();
        producer.next_request(&metadata, 0).unwrap()
    });
    producer.on_send_failed(lost.id, true, 0);
    let codes = [
        ErrorCode::INVALID_PARTITIONS,
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
    ];
    for (send, code) in [rejected, later].iter().zip(codes) {
        producer.on_response(send.id, &response_to(send, |_| code), 0);
    }
    assert!(producer.take_metadata_refresh(0));
    let all_slots = corelog_batch::SlotRange {
        first_slot: 0,
        partition: 3,
    };
    producer.set_slot_table("t", &table(vec![all_slots]));
    producer.publish(&record, 4, 0).unwrap();
    let mut sent = Vec::new();
    while let Some(send) = producer.next_request(&metadata, 100) {
        sent.extend(
            headers(&send)
                .iter()
                .map(|batch| (batch.0, batch.1.record_count)),
        );
        producer.on_response(send.id, &response_to(&send, |_| ErrorCode::NONE), 100);
    }
    assert_eq!(sent, [(0, 1), (3, 3)]);
    let outcomes = outcomes(&mut producer);
    let records = outcomes.iter().flat_map(BatchOutcome::records);
    let stored = Vec::from_iter(
        records
            .filter(|record| record.result.is_ok())
            .map(|record| record.tag),
    );
    assert_eq!(stored, [1, 2, 3, 4]);
    assert!(producer.is_drained());
}

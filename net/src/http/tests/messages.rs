//! Tests for converting record batches to messages.

use bytes::{Bytes, BytesMut};
use corelog_batch::headers::OBJECT;
use corelog_batch::payload::PayloadRef;
use corelog_batch::{
    BatchBuilder, BatchOptions, Batches, Codec, HeaderRef, batches as split, stamp,
};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::super::publish::PublishBody;
use super::super::{BatchReadError, Message, MessageReader, NextBatch, parse_body, plan_publish};
use super::{context, stored_batch, stored_batch_with};

const PARTITION: PartitionId = PartitionId {
    topic: TopicId([0xab; 16]),
    partition: PartitionIndex(3),
};

fn read_from(
    reader: &mut MessageReader,
    offset: u64,
    batches: &[Bytes],
) -> (u64, Option<BatchReadError>) {
    let mut next = Offset(offset);
    for batch in batches {
        let mut batches = split(batch.clone());
        match read_all(reader, &mut next, &mut batches) {
            Ok(()) => {}
            Err(error) => return (next.get(), Some(error)),
        }
    }
    (next.get(), None)
}

/// Reads with a budget of one byte per step, to exercise every yield point.
fn read_all(
    reader: &mut MessageReader,
    next: &mut Offset,
    batches: &mut Batches,
) -> Result<(), BatchReadError> {
    loop {
        let mut batch = match reader.next_batch(*next, batches)? {
            NextBatch::Pending(batch) => batch,
            NextBatch::End(end) => {
                *next = end;
                return Ok(());
            }
        };
        *next = batch.start_offset();
        let body = loop {
            if let Some(body) = batch.decompress_step(1)? {
                break body;
            }
        };
        *next = reader.read_records("orders", PARTITION, &batch, body)?;
    }
}

fn read(offset: u64, messages_max: usize, batches: &[Bytes]) -> (Vec<Message>, u64) {
    let mut reader = MessageReader::new(messages_max, usize::MAX);
    let (next, error) = read_from(&mut reader, offset, batches);
    assert_eq!(error, None);
    (reader.into_messages(), next)
}

fn offsets(messages: &[Message]) -> Vec<u64> {
    messages
        .iter()
        .map(|message| message.offset.get())
        .collect()
}

fn to_json(message: &Message) -> Value {
    serde_json::to_value(message).unwrap()
}

#[test]
fn read_can_start_and_end_mid_batch() {
    for codec in Codec::ALL {
        let batches = [
            stored_batch(10, codec, &[b"0", b"1", b"2"]),
            stored_batch(13, codec, &[b"3", b"4", b"5"]),
        ];
        let (messages, next) = read(11, 3, &batches);
        assert_eq!(
            (offsets(&messages), next),
            (vec![11, 12, 13], 14),
            "{codec}"
        );
        let (messages, next) = read(14, 3, &batches);
        assert_eq!((offsets(&messages), next), (vec![14, 15], 16), "{codec}");
    }
}

#[test]
fn concatenated_batches_are_read_up_to_incomplete_tail() {
    let mut joined = BytesMut::from(&stored_batch(10, Codec::None, &[b"0", b"1"])[..]);
    joined.extend_from_slice(&stored_batch(12, Codec::None, &[b"2"])[..]);
    let truncated_len = joined.len() - 1;
    let whole = joined.freeze();
    assert_eq!(read(10, 9, std::slice::from_ref(&whole)).1, 13);
    let (messages, next) = read(10, 9, &[whole.slice(..truncated_len)]);
    assert_eq!((offsets(&messages), next), (vec![10, 11], 12));
}

#[test]
fn control_batches_and_compacted_gaps_are_skipped() {
    let control = BatchOptions {
        control: true,
        producer_id: 1,
        producer_epoch: 0,
        base_sequence: 0,
        ..BatchOptions::default()
    };
    let batches = [
        stored_batch_with(10, control, &[b"commit"]),
        // 11 to 19 have been compacted away.
        stored_batch(20, Codec::None, &[b"a"]),
    ];
    let (messages, next) = read(10, 9, &batches);
    assert_eq!((offsets(&messages), next), (vec![20], 21));
    assert_eq!(
        read(10, 9, &batches[..1]).1,
        11,
        "a control batch must advance the offset"
    );
    assert_eq!(
        read(30, 9, &batches),
        (vec![], 30),
        "records before the requested offset must be skipped"
    );
}

#[test]
fn size_limit_applies_to_all_but_first_record() {
    let batch = [stored_batch(
        0,
        Codec::None,
        &[&[b'x'; 100], &[b'y'; 100], b"z"],
    )];
    let mut reader = MessageReader::new(9, 10);
    assert_eq!(read_from(&mut reader, 0, &batch).0, 1);
    assert!(reader.is_full());
    assert_eq!(
        read_from(&mut reader, 7, &[]).0,
        7,
        "a full reader must not advance other partitions"
    );
    let mut reader = MessageReader::new(9, 150);
    assert_eq!(
        read_from(&mut reader, 0, &batch).0,
        1,
        "a later, smaller record must not be returned out of order"
    );
    let mut reader = MessageReader::new(9, 1_000);
    assert_eq!(read_from(&mut reader, 0, &batch).0, 3);
    assert!(!reader.is_full());
}

/// A batch of equal records without a key.
fn batch_of(records: usize, value: &[u8], headers: &[HeaderRef<'_>]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for _ in 0..records {
        builder.append(1, None, Some(value), headers).unwrap();
    }
    builder.build().unwrap().freeze()
}

const EMPTY_HEADER: HeaderRef<'static> = HeaderRef {
    key: b"",
    value: None,
};

#[test]
fn empty_headers_and_escapes_count_toward_the_size_limit() {
    for batch in [
        batch_of(50, b"", &[EMPTY_HEADER; 200]),
        batch_of(50, &[0; 1_000], &[]),
    ] {
        let mut reader = MessageReader::new(50, 10_000);
        read_from(&mut reader, 0, &[batch]);
        let estimate = reader.json_bytes();
        let json = serde_json::to_vec(&reader.into_messages()).unwrap();
        assert!((15_000..=estimate).contains(&json.len()) && estimate < 22_000);
    }
}

#[test]
fn large_payload_of_control_characters_is_returned_as_base64() {
    for (byte, field) in [(0, "payload_base64"), (b'"', "payload")] {
        let (messages, _) = read(0, 1, &[batch_of(1, &vec![byte; 300_000], &[])]);
        assert!(to_json(&messages[0])[field].is_string());
    }
}

#[test]
fn only_the_last_object_header_is_a_reference() {
    let foreign = PayloadRef::default().upload_id();
    let headers = [foreign.as_bytes(), b"-"].map(|value| HeaderRef {
        key: OBJECT.as_bytes(),
        value: Some(value),
    });
    let (messages, _) = read(0, 1, &[batch_of(1, b"v", &headers)]);
    assert_eq!(messages[0].reference(), None);
    let listed = json!([{ "name": OBJECT, "value": "-" }]);
    assert_eq!(to_json(&messages[0])["headers"], listed);
}

#[test]
fn decompression_error_stops_read_and_reports_next_offset() {
    let good = stored_batch(10, Codec::None, &[b"0", b"1"]);
    let mut corrupt = BytesMut::from(&stored_batch(12, Codec::Gzip, &[b"2", b"3"])[..]);
    let end = corrupt.len() - 12;
    corrupt[end..].fill(0xee);
    stamp(&mut corrupt, 12, 1);
    let mut reader = MessageReader::new(9, usize::MAX);
    let (next, error) = read_from(&mut reader, 10, &[good, corrupt.freeze()]);
    let error = error.unwrap();
    assert_eq!(next, 12);
    assert_eq!((error.base_offset, error.next_offset), (12, 14));
    assert_eq!(error.rejection(), Rejection::CorruptMessage);
    assert!(
        error
            .to_string()
            .contains("the next batch starts at offset 14")
    );
    assert_eq!(offsets(&reader.into_messages()), [10, 11]);
}

#[test]
fn invalid_record_discards_entire_batch() {
    let mut corrupt = BytesMut::from(&stored_batch(5, Codec::None, &[b"0", b"1"])[..]);
    let last = corrupt.len() - 1;
    corrupt.truncate(last);
    let length = (last - 12) as u32;
    corrupt[8..12].copy_from_slice(&length.to_be_bytes());
    let mut reader = MessageReader::new(9, usize::MAX);
    let (next, error) = read_from(&mut reader, 5, &[corrupt.freeze()]);
    assert_eq!((next, error.is_some()), (5, true));
    assert!(reader.into_messages().is_empty());
}

#[test]
fn envelope_has_wrapped_sequences_and_the_encryption_of_a_payload() {
    let payload = PayloadRef {
        encryption: "aws:kms".into(),
        ..PayloadRef::default()
    };
    let reference = payload.upload_id();
    let object = HeaderRef {
        key: OBJECT.as_bytes(),
        value: Some(reference.as_bytes()),
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: 7,
        producer_epoch: 2,
        base_sequence: i32::MAX,
        ..BatchOptions::default()
    });
    builder.append(1, None, None, &[]).unwrap();
    builder.append(1, None, None, &[object]).unwrap();
    let mut reader = MessageReader::new(9, usize::MAX).with_envelopes(true);
    read_from(&mut reader, 0, &[builder.build().unwrap().freeze()]);

    let messages = reader.into_messages();
    let [plain, large] = [0, 1].map(|index| to_json(&messages[index])["envelope"].take());
    assert_eq!(plain["sequence"], i32::MAX);
    assert_eq!(plain["payload_encryption"], Value::Null);
    assert_eq!(large["sequence"], 0);
    assert_eq!(large["payload_encryption"], "aws:kms");
}

#[test]
fn utf8_is_returned_as_text_and_binary_as_base64() {
    let batch = stored_batch(0, Codec::None, &["é\n".as_bytes(), b"\xff\0"]);
    let (messages, _) = read(0, 9, &[batch]);
    assert_eq!(
        to_json(&messages[0]),
        json!({"topic": "orders", "partition": 3, "offset": 0, "timestamp_ms": 1000, "message_key": "k",
               "message_id": "abababababababababababababababab-3-0", "headers": [{"name": "h", "value": "1"}], "payload": "é\n"})
    );
    let binary = to_json(&messages[1]);
    assert_eq!(binary["payload_base64"], "/wA=");
    assert!(binary.get("payload").is_none());
}

#[test]
fn published_messages_round_trip() {
    let text = json!({"messages": [
        {"payload": "a", "message_key": "k", "message_id": "m", "headers": [{"name": "x", "value": "1"}, {"name": "x", "value": null}]},
        {"payload": null, "message_key_base64": "/w==", "message_id": "n"},
        {"payload_base64": "gA==", "message_id": "o", "headers": [{"name": "y", "value_base64": "gA=="}]},
    ]})
    .to_string();
    let mut context = context();
    context.partitions = std::num::NonZeroU32::MIN;
    let body: PublishBody<'_> = parse_body(text.as_bytes()).unwrap();
    let plan = plan_publish(&body, &context).unwrap();
    let (messages, _) = read(0, 9, std::slice::from_ref(&plan.batches[0].bytes));
    let fetched: Vec<Value> = messages.iter().map(to_json).collect();
    assert_eq!(fetched[0]["message_id"], "m");
    assert_eq!(
        fetched[0]["headers"],
        json!([{"name": "x", "value": "1"}, {"name": "x", "value": null}])
    );
    assert_eq!(
        (&fetched[1]["payload"], &fetched[1]["message_key_base64"]),
        (&Value::Null, &json!("/w=="))
    );
    assert_eq!(fetched[2]["payload_base64"], "gA==");
    assert_eq!(
        fetched[2]["headers"],
        json!([{"name": "y", "value_base64": "gA=="}])
    );
    // A fetched message can be republished.
    for message in fetched {
        let mut republished = message.as_object().unwrap().clone();
        for field in ["topic", "offset", "timestamp_ms"] {
            republished.remove(field);
        }
        republished.remove("partition");
        let text = json!({"messages": [republished]}).to_string();
        let body: PublishBody<'_> = parse_body(text.as_bytes()).unwrap();
        assert!(plan_publish(&body, &context).is_ok());
    }
}

proptest! {
    #[test]
    fn incremental_reads_return_each_record_once(
        counts in proptest::collection::vec(1_usize..6, 1..6),
        messages_max in 1_usize..5,
        bytes_max in 1_usize..40,
    ) {
        let mut batches = Vec::new();
        let mut end = 0;
        for count in counts {
            batches.push(stored_batch(end, Codec::None, &vec![&b"value"[..]; count]));
            end += count as i64;
        }
        let mut seen = Vec::new();
        let mut next = 0;
        while next < end as u64 {
            let mut reader = MessageReader::new(messages_max, bytes_max);
            let (advanced_to, error) = read_from(&mut reader, next, &batches);
            prop_assert_eq!(error, None);
            prop_assert!(advanced_to > next, "every read must make progress");
            seen.extend(offsets(&reader.into_messages()));
            next = advanced_to;
        }
        prop_assert_eq!(seen, (0..end as u64).collect::<Vec<u64>>());
    }

    #[test]
    fn reading_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), at in 0_usize..100, byte in any::<u8>()) {
        let mut reader = MessageReader::new(9, 1_000);
        let _ = read_from(&mut reader, 0, &[Bytes::from(bytes)]);
        let mut batch = BytesMut::from(&stored_batch(0, Codec::Lz4, &[b"abc", b"def"])[..]);
        let at = at % batch.len();
        batch[at] = byte;
        let _ = read_from(&mut reader, 0, &[batch.freeze()]);
    }
}

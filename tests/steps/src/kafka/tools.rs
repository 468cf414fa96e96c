//! Behavior that Kafka's tools rely on. The checks run against corelog and against Apache Kafka.

use bytes::{Buf, Bytes};
use corelog_batch::{BatchBuilder, BatchOptions, Codec};
use corelog_harness::kafka::Connection;
use corelog_harness::wait;
use corelog_wire::{DeleteGroupsRequest, ErrorCode, FindCoordinatorRequest, WireString};

use super::create_topic;
use crate::message;

pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// A timestamp in the year 3000.
const FUTURE_MS: i64 = 32_503_680_000_000;

/// A rejected batch names each invalid record (KIP-467).
pub fn check_record_errors(kafka: &mut Connection) {
    create_topic(kafka, "compacted", &[("cleanup.policy", "compact")]);
    let key = Some(&b"k"[..]);
    let valid = (1, key);
    let keyless = (1, None);
    let future = (FUTURE_MS, key);
    let both = (FUTURE_MS, None);
    for codec in [Codec::None, Codec::Gzip] {
        for (records, code, indexes) in [
            ([keyless, valid, keyless], ErrorCode::INVALID_RECORD, [0, 2]),
            (
                [valid, future, future],
                ErrorCode::INVALID_TIMESTAMP,
                [1, 2],
            ),
            (
                [keyless, future, valid],
                ErrorCode::INVALID_TIMESTAMP,
                [0, 1],
            ),
            ([valid, both, keyless], ErrorCode::INVALID_RECORD, [1, 2]),
        ] {
            let mut builder = BatchBuilder::new(BatchOptions {
                codec,
                ..BatchOptions::default()
            });
            for (timestamp_ms, key) in records {
                builder.append(timestamp_ms, key, Some(b"v"), &[]).unwrap();
            }
            let batch = builder.build().unwrap().freeze();
            let response = wait::for_value("the partition has a leader", || {
                let response = kafka.produce("compacted", 0, batch.clone()).unwrap();
                (!response.error_code.is_retriable()).then_some(response)
            });
            let errors = &response.record_errors;
            let listed = Vec::from_iter(errors.iter().map(|error| error.batch_index));
            assert_eq!(
                (response.error_code, listed),
                (code, indexes.to_vec()),
                "{records:?}"
            );
            assert!(
                errors
                    .iter()
                    .all(|error| error.batch_index_error_message.is_some())
            );
        }
    }
}

/// Commits and deletions appear in an offsets topic with one partition.
pub fn check_offsets_topic(kafka: &mut Connection) {
    create_topic(kafka, "watched", &[]);
    wait::until("the coordinator is ready", || {
        kafka
            .request(&message!(FindCoordinatorRequest { key: "g" }), 3)
            .unwrap();
        kafka.commit("g", "watched", 0, 5).is_ok()
    });
    kafka.commit("g", "watched", 0, 8).unwrap();
    let deletion = message!(DeleteGroupsRequest {
        groups_names: [WireString::from("g")]
    });
    assert_eq!(
        kafka.request(&deletion, 2).unwrap().results[0].error_code,
        ErrorCode::NONE
    );
    assert_eq!(
        read_offsets_topic(kafka),
        [
            "g watched/0 = 5",
            "g watched/0 = 8",
            "g watched/0 deleted",
            "g deleted"
        ]
    );
}

/// Describes the records of the first partition. Like an old client, it advances only by the records that it receives.
pub fn read_offsets_topic(kafka: &mut Connection) -> Vec<String> {
    try_read_offsets_topic(kafka).unwrap()
}

/// Like [`read_offsets_topic`], for a broker that may not be the leader.
pub fn try_read_offsets_topic(kafka: &mut Connection) -> Result<Vec<String>, ErrorCode> {
    let mut next = 0;
    let mut described = Vec::new();
    wait::for_value("the reader reaches the end", || {
        let fetched = kafka.fetch(OFFSETS_TOPIC, 0, next).unwrap();
        if fetched.error_code != ErrorCode::NONE {
            return Some(Err(fetched.error_code));
        }
        for batch in corelog_batch::batches(fetched.records.to_bytes()) {
            let (header, batch) = batch.unwrap();
            corelog_batch::verify_stored_batch(&batch).unwrap();
            let body = corelog_batch::decompress(&batch, 1 << 24).unwrap();
            for record in corelog_batch::records(&header, body).map(Result::unwrap) {
                next = record.offset(&header) + 1;
                if !header.attributes.is_control() {
                    described.push(describe(record.key.unwrap(), record.value));
                }
            }
        }
        (next == fetched.high_watermark).then_some(Ok(()))
    })?;
    Ok(described)
}

fn describe(mut key: Bytes, value: Option<Bytes>) -> String {
    let key_type = key.get_i16();
    let mut subject = string(&mut key);
    if key_type == 1 {
        subject += &format!(" {}/{}", string(&mut key), key.get_i32());
    }
    assert!(
        matches!(key_type, 1 | 2) && key.is_empty(),
        "{key_type} {subject}"
    );
    match value.map(|value| value.slice(size_of::<i16>()..)) {
        None => format!("{subject} deleted"),
        Some(mut fields) if key_type == 1 => format!("{subject} = {}", fields.get_i64()),
        Some(mut fields) => format!("{subject}: {}", string(&mut fields)),
    }
}

fn string(bytes: &mut Bytes) -> String {
    let length = bytes.get_u16().into();
    String::from_utf8(bytes.split_to(length).to_vec()).unwrap()
}

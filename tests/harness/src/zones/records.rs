//! Single records, for tests that send and read each one themselves.

use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::{
    BatchBuilder, BatchOptions, batches, decompress, records, verify_stored_batch,
};
use corelog_tuning::workload::{RecordGenerator, RecordId};
use corelog_wire::ErrorCode;

use super::leader;
use crate::kafka::Connection;

const VALUE_BYTES: usize = 200;
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

static VALUES: LazyLock<RecordGenerator> =
    LazyLock::new(|| RecordGenerator::new(VALUE_BYTES, 0, 0.0));

/// The value of a producer's record `number`.
pub fn value(number: usize) -> Bytes {
    let id = RecordId {
        producer: 0,
        sequence: number as u64,
    };
    VALUES.value(id).into()
}

/// Encodes a producer's record `number` as a batch.
pub fn batch(producer: (i64, i16), number: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: producer.0,
        producer_epoch: producer.1,
        base_sequence: number as i32,
        ..BatchOptions::default()
    });
    let appended = builder.append(1_700_000_000_000, None, Some(&value(number)), &[]);
    assert!(
        appended.is_ok(),
        "failed to add a record to the batch: {appended:?}"
    );
    let built = builder.build();
    built.map(bytes::BytesMut::freeze).unwrap_or_default()
}

/// Reads all `(offset, value)` pairs of a partition, at least up to `end`.
///
/// # Panics
/// If reading takes more than a minute, or a batch is invalid.
pub fn read(addresses: &[String], topic: &str, partition: i32, end: i64) -> Vec<(i64, Bytes)> {
    let started_at = Instant::now();
    let mut stored = Vec::new();
    let mut next = 0;
    loop {
        assert!(
            started_at.elapsed() < Duration::from_secs(60),
            "timed out reading {topic} up to offset {end}"
        );
        let fetched = leader(addresses, topic, partition)
            .and_then(|address| Connection::open(&address).ok())
            .and_then(|mut connection| connection.fetch(topic, partition, next).ok());
        let Some(data) = fetched.filter(|data| data.error_code == ErrorCode::NONE) else {
            thread::sleep(RETRY_BACKOFF);
            continue;
        };
        let bytes = data.records.to_bytes();
        if bytes.is_empty() && next >= end {
            return stored;
        }
        let records = decode_records(bytes.clone());
        assert!(
            records.is_ok(),
            "{topic}/{partition} at {next}: {records:?}"
        );
        stored.extend(
            records
                .into_iter()
                .flatten()
                .filter(|(offset, _)| *offset >= next),
        );
        next = end_offset(bytes).unwrap_or(next);
    }
}

/// Verifies fetched batches, and returns their offsets and values. Ignores a trailing partial batch, which a
/// fetch may return.
fn decode_records(bytes: Bytes) -> Result<Vec<(i64, Bytes)>, String> {
    let mut stored = Vec::new();
    for batch in batches(bytes) {
        let (_, batch) = match batch {
            Err(error) if error.is_incomplete() && !stored.is_empty() => break,
            other => other.map_err(|error| format!("invalid batch: {error}"))?,
        };
        let with_context = |error: &dyn std::fmt::Display| {
            format!("invalid batch after {} records: {error}", stored.len())
        };
        let header = verify_stored_batch(&batch).map_err(|error| with_context(&error))?;
        let body =
            decompress(&batch, DECOMPRESSED_BYTES_MAX).map_err(|error| with_context(&error))?;
        let mut batch_records = Vec::new();
        for record in records(&header, body) {
            let record = record.map_err(|error| with_context(&error))?;
            batch_records.push((record.offset(&header), record.value.unwrap_or_default()));
        }
        if i32::try_from(batch_records.len()) != Ok(header.record_count) {
            return Err(with_context(&format!(
                "decoded {} of {} records",
                batch_records.len(),
                header.record_count
            )));
        }
        stored.extend(batch_records);
    }
    Ok(stored)
}

/// The offset after the last complete batch, whose records compaction may have removed.
fn end_offset(bytes: Bytes) -> Option<i64> {
    let last = batches(bytes).map_while(Result::ok).last();
    last.map(|(header, _)| header.next_offset())
}

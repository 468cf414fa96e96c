//! Verifies a broker's data against the history that clients observed.

use std::collections::{BTreeMap, HashMap};
use std::io;

use bytes::Bytes;
use corelog_batch::{batches, decompress, records, verify_stored_batch};
use corelog_tuning::workload::{
    DeliveryTracker, ReadOutcome, RecordGenerator, RecordId, RecordPosition,
};
use corelog_wire::ErrorCode;

use super::ledger::{History, RecordLocation};
use super::load::RECORDS;
use super::{GROUP, PARTITIONS, TOPIC};
use crate::kafka::Connection;

const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// A record fetched from the broker.
#[derive(Clone, Debug)]
pub struct StoredRecord {
    /// Record offset.
    pub offset: i64,
    /// Record key.
    pub key: Bytes,
    /// Record value.
    pub value: Bytes,
}

/// The contents of a workload's records.
#[derive(Debug)]
pub struct RecordFormat {
    /// Generates the values.
    pub values: RecordGenerator,
    /// The key of a record, which is empty if it has none.
    pub key: fn(RecordId) -> String,
}

impl RecordFormat {
    /// The identity of a record, or `None` if its key or value is corrupt.
    pub fn identify(&self, record: &StoredRecord) -> Option<RecordId> {
        let id = self.values.read(&record.value)?;
        (record.key == (self.key)(id)).then_some(id)
    }
}

/// Verifies, decompresses and decodes fetched batches. Ignores a trailing partial batch, which a
/// fetch may return.
///
/// # Errors
/// Returns a message that identifies the invalid batch.
pub fn decode_records(bytes: Bytes) -> Result<Vec<StoredRecord>, String> {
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
            batch_records.push(StoredRecord {
                offset: record.offset(&header),
                key: record.key.unwrap_or_default(),
                value: record.value.unwrap_or_default(),
            });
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
pub fn end_offset(bytes: Bytes) -> Option<i64> {
    let last = batches(bytes).map_while(Result::ok).last();
    last.map(|(header, _)| header.next_offset())
}

/// Reads a partition from offset 0 to its high watermark.
///
/// # Errors
/// Fails if a request fails. Incorrect responses are added to `violations` instead.
pub fn read_partition(
    connection: &mut Connection,
    partition: i32,
    violations: &mut Vec<String>,
) -> io::Result<Vec<StoredRecord>> {
    let mut stored: Vec<StoredRecord> = Vec::new();
    let mut next = 0;
    loop {
        let fetched = connection.fetch(TOPIC, partition, next)?;
        if fetched.error_code != ErrorCode::NONE {
            violations.push(format!(
                "partition {partition} at {next}: {:?}",
                fetched.error_code
            ));
            return Ok(stored);
        }
        match decode_records(fetched.records.to_bytes()) {
            Ok(records) => {
                stored.extend(records.into_iter().filter(|record| record.offset >= next))
            }
            Err(error) => {
                violations.push(format!("partition {partition} at {next}: {error}"));
                return Ok(stored);
            }
        }
        let end = end_offset(fetched.records.to_bytes()).unwrap_or(next);
        if end >= fetched.high_watermark {
            return Ok(stored);
        }
        if end == next {
            violations.push(format!(
                "partition {partition}: no record at offset {next}, below the high watermark"
            ));
            return Ok(stored);
        }
        next = end;
    }
}

/// Returns the violations of `history`, which was recorded before the broker's last start. The
/// workload may still be running.
///
/// # Errors
/// Fails if a request fails.
pub fn check(
    kafka_address: &str,
    history: &History,
    current_history: &dyn Fn() -> History,
) -> io::Result<Vec<String>> {
    let mut violations = history.violations.clone();
    let mut connection = Connection::open(kafka_address)?;
    let mut partitions = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let records = read_partition(&mut connection, partition, &mut violations)?;
        partitions.insert(partition, records);
    }
    // The log may hold records that were sent after `history` was recorded.
    let attempted = current_history().attempted;
    violations.extend(check_records(&RECORDS, &partitions, history, attempted));
    for (partition, commits) in &history.commits {
        let committed = connection.committed(GROUP, TOPIC, *partition)?;
        if let Some(expected) = commits.acknowledged
            && committed < expected
        {
            violations.push(format!(
                "partition {partition}: commit of offset {expected} was acknowledged, but the \
                 broker returns {committed}"
            ));
        }
    }
    Ok(violations)
}

/// Compares whole partitions with the records that clients acknowledged, read and `attempted`.
/// Describes those that are lost, changed, duplicated, out of order or were never published.
pub fn check_records(
    format: &RecordFormat,
    partitions: &BTreeMap<i32, Vec<StoredRecord>>,
    history: &History,
    mut attempted: DeliveryTracker,
) -> Vec<String> {
    let mut violations = Vec::new();
    let mut stored: BTreeMap<RecordLocation, Option<RecordId>> = BTreeMap::new();
    let mut latest: HashMap<&[u8], RecordLocation> = HashMap::new();
    for (&partition, records) in partitions {
        for (expected_offset, record) in (0..).zip(records) {
            let location = (partition, record.offset);
            if record.offset != expected_offset && !history.is_compacted {
                violations.push(format!(
                    "found {location:?}, expected offset {expected_offset}"
                ));
                break;
            }
            let position = RecordPosition {
                partition: partition as usize,
                offset: record.offset,
            };
            let id = format.identify(record);
            let fault = match attempted.record_read(0, position, id) {
                ReadOutcome::New => None,
                ReadOutcome::Duplicate | ReadOutcome::Redelivered => Some("is a duplicate"),
                ReadOutcome::OutOfOrder => Some("is out of order"),
                ReadOutcome::Corrupt => Some("was never published"),
            };
            violations.extend(fault.map(|fault| format!("{location:?} {fault}")));
            stored.insert(location, id);
            latest.insert(&record.key, location);
        }
    }
    for (kind, expected) in [("acknowledged", &history.stored), ("read", &history.seen)] {
        let mismatched = expected
            .iter()
            .filter(|(location, id)| match stored.get(*location) {
                None if history.is_compacted => {
                    latest.get((format.key)(**id).as_bytes()) < Some(*location)
                }
                found => found != Some(&Some(**id)),
            });
        violations.extend(
            mismatched
                .take(10)
                .map(|(location, _)| match stored.get(location) {
                    None => format!("{location:?} was {kind} but is lost"),
                    Some(_) => format!("{location:?} was {kind} but now holds a different record"),
                }),
        );
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash::ledger::Ledger;

    /// Checks a log with these sequences, after 0 and 1 were acknowledged and 2 was attempted.
    fn violations(sequences: &[u64]) -> String {
        let ledger = Ledger::new(1, 1);
        let attempted = [(); 3].map(|()| ledger.next_record(0));
        ledger.record_acknowledgement(0, 0, &attempted[..2]);
        let records = (0..).zip(sequences).map(|(offset, &sequence)| {
            let id = RecordId {
                producer: 0,
                sequence,
            };
            StoredRecord {
                offset,
                key: (RECORDS.key)(id).into(),
                value: RECORDS.values.value(id).into(),
            }
        });
        let partitions = BTreeMap::from([(0, records.collect())]);
        let history = ledger.history();
        check_records(&RECORDS, &partitions, &history, history.attempted.clone()).join("; ")
    }

    #[test]
    fn only_the_acknowledged_records_and_an_attempted_one_pass() {
        assert_eq!(violations(&[0, 1]), "");
        assert_eq!(violations(&[0, 1, 2]), "");
        assert!(violations(&[0]).contains("is lost"));
        assert!(violations(&[0, 2]).contains("a different record"));
        assert!(violations(&[0, 1, 1]).contains("a duplicate"));
        assert!(violations(&[0, 2, 1]).contains("out of order"));
        assert!(violations(&[0, 1, 3]).contains("never published"));
    }
}

//! Finds all invalid records of a rejected batch (KIP-467). Validation itself judges a batch by its totals, so valid
//! batches do not pay for this pass.

use alloc::vec::Vec;

use corelog_batch::payload::check_for_storage;
use corelog_batch::{BatchError, BatchHeader, NO_TIMESTAMP, RecordError, RecordRef, headers};

use super::{PublishRejection, PublishRules};
use crate::rejection::Rejection;

/// How many more invalid records a response may list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InvalidRecordLimit {
    /// The number of indexes.
    pub indexes: usize,
    /// The number of causes, whose messages are much larger than a small record.
    pub causes: usize,
}

impl InvalidRecordLimit {
    /// The limit for all batches of one request.
    pub const REQUEST: Self = Self {
        indexes: 65_536,
        causes: 256,
    };
}

/// The records of a batch that would be rejected in any batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InvalidRecords {
    /// Their zero-based positions in the batch, in ascending order.
    pub indexes: Vec<u32>,
    /// Why the first of them are invalid.
    pub causes: Vec<PublishRejection>,
}

impl InvalidRecords {
    /// Checks each record of the decompressed `body`, up to the first one that cannot be decoded. Also returns the
    /// first timestamp error, which in Kafka determines the error code of the batch.
    pub(super) fn find(
        header: &BatchHeader,
        body: &[u8],
        rules: &PublishRules,
        limit: InvalidRecordLimit,
    ) -> (Self, Option<PublishRejection>) {
        let mut found = Self::default();
        let mut timestamp_error = None;
        let mut lengths = corelog_batch::record_lengths(body);
        let indexes = 0..header.record_count.unsigned_abs();
        for (index, record) in indexes.zip(corelog_batch::record_refs(header, body)) {
            if found.indexes.len() == limit.indexes {
                break;
            }
            let bytes = lengths.next().unwrap_or(0);
            let result = match record {
                Ok(record) => check_record(header, index, &record, bytes, rules),
                Err(error) => Err(error.into()),
            };
            let Err(cause) = result else {
                continue;
            };
            found.indexes.push(index);
            if found.causes.len() < limit.causes {
                found.causes.push(cause);
            }
            if cause.rejection == Rejection::InvalidTimestamp {
                timestamp_error.get_or_insert(cause);
            }
        }
        (found, timestamp_error)
    }
}

fn check_record(
    header: &BatchHeader,
    index: u32,
    record: &RecordRef<'_>,
    bytes: usize,
    rules: &PublishRules,
) -> Result<(), PublishRejection> {
    let invalid = |cause| PublishRejection::from(BatchError::Record { index, cause });
    check_for_storage(record, rules.generated_ids).map_err(invalid)?;
    rules.check_size(bytes, header.codec()?).map_err(invalid)?;
    if rules.requires_keys && record.key.is_none() {
        return Err(invalid(RecordError::NullKey));
    }
    let timestamp_ms = record.timestamp_ms(header);
    if timestamp_ms != NO_TIMESTAMP {
        rules.check_timestamps(timestamp_ms, timestamp_ms)?;
    }
    let time_ms = headers::delivery_time_ms(record.headers.clone(), rules.received.0);
    rules.check_delay(time_ms, core::iter::once(bytes))
}

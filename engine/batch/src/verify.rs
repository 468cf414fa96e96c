//! Validates batches received from producers or read from a log.
//!
//! Neither check decompresses the body, so a valid batch may still have an undecodable body or an
//! incorrect record count. [`crate::decompress()`] and [`crate::scan_records`] detect those errors.

use crate::codec::Codec;
use crate::error::BatchError;
use crate::header::{BatchHeader, CRC_COVERS_FROM, NO_PRODUCER_ID, NO_TIMESTAMP};
use crate::varint::RECORD_BYTES_MIN;

/// Limits on a batch from a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// Maximum batch size in bytes, including the header.
    pub batch_bytes_max: usize,
    /// Maximum number of records in a batch. Offsets advance by the record count, which the size of
    /// a compressed batch does not bound. This limit prevents a tiny batch from consuming billions
    /// of offsets.
    pub records_max: i32,
}

/// Largest batch that a broker stores, in bytes: the upper bound of `max.message.bytes`.
pub const BATCH_BYTES_MAX: usize = 32 << 20;

/// Largest decompressed body of a batch that a broker stores, in bytes.
pub const BATCH_DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// Largest message that a share group can retry or delay, in bytes. It must fit into a batch of the
/// retry log together with its history and other entries.
pub const COPY_BYTES_MAX: usize = BATCH_BYTES_MAX - (1 << 20);

impl Default for BatchLimits {
    /// Kafka's default `max.message.bytes` (1 MiB and a 12-byte prefix), and 2^20 records.
    fn default() -> Self {
        BatchLimits {
            batch_bytes_max: 1024 * 1024 + 12,
            records_max: 1 << 20,
        }
    }
}

/// Validates a batch from a producer: size, length, CRC, and then the rules that Kafka's
/// `LogValidator` applies to client batches. `bytes` must be exactly one batch.
///
/// Timestamps are rejected only if they are below -1. As in Kafka, the base timestamp may exceed
/// the max timestamp, because some clients send a max timestamp of -1. Without a producer id, the
/// producer epoch and sequence are ignored, because clients send either -1 or 0.
///
/// # Errors
///
/// The first failed check. [`BatchError::kind`] gives the error to return to the producer.
#[inline]
pub fn verify_producer_batch(
    bytes: &[u8],
    limits: &BatchLimits,
) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    let batch_bytes = header.batch_bytes();
    if batch_bytes > limits.batch_bytes_max {
        return Err(BatchError::TooLarge {
            batch_bytes,
            batch_bytes_max: limits.batch_bytes_max,
        });
    }
    verify_length_and_checksum(&header, bytes)?;
    let codec = header.codec()?;
    let attributes = header.attributes;
    if attributes.is_control() {
        return Err(BatchError::ControlFromProducer);
    }
    if attributes.is_log_append_time() {
        return Err(BatchError::LogAppendTimeFromProducer);
    }
    if attributes.has_delete_horizon() {
        return Err(BatchError::DeleteHorizonFromProducer);
    }
    if header.record_count <= 0 || header.last_offset_delta != header.record_count - 1 {
        return Err(count_error(&header));
    }
    if header.record_count > limits.records_max {
        return Err(BatchError::TooManyRecords {
            record_count: header.record_count,
            records_max: limits.records_max,
        });
    }
    verify_count_fits(&header, codec)?;
    for timestamp_ms in [header.base_timestamp_ms, header.max_timestamp_ms] {
        if timestamp_ms < NO_TIMESTAMP {
            return Err(BatchError::Timestamp { timestamp_ms });
        }
    }
    verify_producer(&header)?;
    Ok(header)
}

/// Validates a batch from a log: length, CRC and header consistency. `bytes` must be exactly one
/// batch. Accepts control batches and compacted batches, which have fewer records than offsets and
/// may be empty.
///
/// The CRC does not cover the base offset and leader epoch, so the caller must check their
/// continuity with the previous batch.
///
/// # Errors
///
/// The first failed check.
pub fn verify_stored_batch(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    verify_length_and_checksum(&header, bytes)?;
    let codec = header.codec()?;
    if header.record_count < 0
        || header.last_offset_delta < 0
        || header.record_count - 1 > header.last_offset_delta
    {
        return Err(count_error(&header));
    }
    let next_offset = header
        .base_offset
        .checked_add(i64::from(header.last_offset_delta) + 1);
    if header.base_offset < 0 || next_offset.is_none() {
        return Err(BatchError::Offsets {
            base_offset: header.base_offset,
            last_offset_delta: header.last_offset_delta,
        });
    }
    verify_count_fits(&header, codec)?;
    if header.producer_id < NO_PRODUCER_ID {
        return Err(producer_error(&header));
    }
    Ok(header)
}

#[inline]
fn verify_length_and_checksum(header: &BatchHeader, bytes: &[u8]) -> Result<(), BatchError> {
    let batch_bytes = header.batch_bytes();
    if bytes.len() < batch_bytes {
        return Err(BatchError::Incomplete {
            needed_bytes: batch_bytes,
            available_bytes: bytes.len(),
        });
    }
    if bytes.len() > batch_bytes {
        return Err(BatchError::BytesAfterBatch {
            batch_bytes,
            available_bytes: bytes.len(),
        });
    }
    let computed = crc32c::crc32c(bytes.get(CRC_COVERS_FROM..).unwrap_or_default());
    if computed != header.crc {
        return Err(BatchError::Checksum {
            stored: header.crc,
            computed,
        });
    }
    Ok(())
}

/// Each record takes at least [`RECORD_BYTES_MIN`] bytes, which bounds the count of an uncompressed batch.
#[inline]
fn verify_count_fits(header: &BatchHeader, codec: Codec) -> Result<(), BatchError> {
    let records = usize::try_from(header.record_count).unwrap_or(0);
    if codec == Codec::None && records > header.body_bytes() / RECORD_BYTES_MIN {
        return Err(BatchError::CountExceedsBody {
            record_count: header.record_count,
            body_bytes: header.body_bytes(),
        });
    }
    Ok(())
}

#[inline]
fn verify_producer(header: &BatchHeader) -> Result<(), BatchError> {
    let complete = header.producer_epoch >= 0 && header.base_sequence >= 0;
    if header.producer_id < NO_PRODUCER_ID || (header.has_producer_id() && !complete) {
        return Err(producer_error(header));
    }
    if header.attributes.is_transactional() && !header.has_producer_id() {
        return Err(BatchError::TransactionWithoutProducer);
    }
    Ok(())
}

fn count_error(header: &BatchHeader) -> BatchError {
    BatchError::Count {
        record_count: header.record_count,
        last_offset_delta: header.last_offset_delta,
    }
}

fn producer_error(header: &BatchHeader) -> BatchError {
    BatchError::Producer {
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
    }
}

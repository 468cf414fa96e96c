//! Sets the broker-assigned header fields of an accepted batch.

use crate::error::BatchError;
use crate::header::{
    ATTRIBUTES_AT, Attributes, BatchHeader, CRC_AT, CRC_COVERS_FROM, HEADER_BYTES, LEADER_EPOCH_AT,
    MAX_TIMESTAMP_AT,
};

/// Sets the base offset and leader epoch. The CRC covers neither field, so it remains valid.
///
/// # Panics
///
/// If `batch` is shorter than a header. Verify the batch first.
#[inline]
pub fn stamp(batch: &mut [u8], base_offset: i64, leader_epoch: i32) {
    assert!(
        batch.len() >= HEADER_BYTES,
        "cannot stamp a batch shorter than its header"
    );
    batch[..8].copy_from_slice(&base_offset.to_be_bytes());
    batch[LEADER_EPOCH_AT..LEADER_EPOCH_AT + 4].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Sets the timestamp type to `LogAppendTime`, sets the max timestamp, which then applies to all
/// records, and recomputes the CRC. `batch` must be exactly one batch.
///
/// # Panics
///
/// If `batch` is shorter than a header. Verify the batch first.
pub fn stamp_log_append_time(batch: &mut [u8], timestamp_ms: i64) {
    assert!(
        batch.len() >= HEADER_BYTES,
        "cannot stamp a batch shorter than its header"
    );
    batch[ATTRIBUTES_AT + 1] |= Attributes::LOG_APPEND_TIME as u8;
    batch[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&timestamp_ms.to_be_bytes());
    let crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
}

/// Makes a batch part of a producer's transaction, and recomputes the CRC. `batch` must be exactly one batch.
///
/// # Errors
///
/// If the header is invalid.
pub fn stamp_transactional(
    batch: &mut [u8],
    (producer_id, producer_epoch): (i64, i16),
    base_sequence: i32,
) -> Result<(), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let header = BatchHeader {
        attributes: header.attributes.with_transactional(true),
        producer_id,
        producer_epoch,
        base_sequence,
        ..header
    };
    batch[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
    let crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

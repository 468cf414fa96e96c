//! Validation of a stored batch against its expected offset.

use alloc::format;
use alloc::string::String;

use corelog_base::ids::{LeaderEpoch, Offset};
use corelog_base::limits::BATCH_BYTES_MAX;
use corelog_batch::{BatchError, BatchHeader};

/// The result of validating the bytes at a log position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BatchCheck {
    /// The expected batch and its size in bytes.
    Valid(BatchHeader, usize),
    /// The input ends within the batch. Holds the total number of bytes needed.
    Incomplete(usize),
    /// The bytes are not a valid batch, or not the expected one.
    Invalid(String),
}

/// Validates the magic, length, CRC and base offset of the first batch in `bytes`. Zero is a valid
/// CRC. The CRC does not cover the leader epoch, which is compared with `epoch` if that is known.
pub(super) fn check_batch(
    bytes: &[u8],
    expected: Offset,
    epoch: Option<LeaderEpoch>,
) -> BatchCheck {
    let batch = match check_header(bytes, expected) {
        BatchCheck::Valid(_, length) if length <= bytes.len() => &bytes[..length],
        BatchCheck::Valid(_, length) => return BatchCheck::Incomplete(length),
        other => return other,
    };
    match (corelog_batch::verify_stored_batch(batch), epoch) {
        (Ok(header), Some(epoch)) if header.leader_epoch != epoch.to_wire() => {
            let found = header.leader_epoch;
            BatchCheck::Invalid(format!("batch has leader epoch {found}, expected {epoch}"))
        }
        (Ok(header), _) => BatchCheck::Valid(header, batch.len()),
        (Err(error), _) => BatchCheck::Invalid(format!("invalid batch: {error}")),
    }
}

/// Like [`check_batch`], but omits the CRC check. Used for batches that are skipped.
pub(super) fn check_header(bytes: &[u8], expected: Offset) -> BatchCheck {
    match BatchHeader::parse(bytes) {
        Ok(header) => match validate_header(&header, expected) {
            Ok(()) => BatchCheck::Valid(header, header.batch_bytes()),
            Err(reason) => BatchCheck::Invalid(reason),
        },
        Err(BatchError::Incomplete { needed_bytes, .. }) => BatchCheck::Incomplete(needed_bytes),
        Err(error) => BatchCheck::Invalid(format!("invalid batch header: {error}")),
    }
}

/// Whether an index entry points to the wrong position. False if the expected header is present,
/// even if the batch body is corrupt.
pub(super) fn is_misplaced(bytes: &[u8], expected: Offset) -> bool {
    !matches!(check_header(bytes, expected), BatchCheck::Valid(..))
}

/// The offset at which the batch after this one begins.
pub(super) fn next_offset(header: &BatchHeader) -> Offset {
    // `validate_header` has established that the offset is in range.
    Offset::from_wire(header.next_offset()).unwrap_or(Offset::ZERO)
}

fn validate_header(header: &BatchHeader, expected: Offset) -> Result<(), String> {
    if header.base_offset != expected.to_wire() {
        return Err(format!(
            "batch has base offset {}, expected {expected}",
            header.base_offset
        ));
    }
    if header.last_offset_delta < 0 || header.next_offset() <= header.base_offset {
        return Err(format!(
            "invalid last offset delta {}",
            header.last_offset_delta
        ));
    }
    if header.batch_bytes() > BATCH_BYTES_MAX {
        return Err(format!(
            "batch of {} bytes exceeds the limit of {BATCH_BYTES_MAX}",
            header.batch_bytes()
        ));
    }
    Ok(())
}

/// Extends the running CRC-32C `crc` with `batch`. `batch_crc` covers all but the first bytes of
/// the batch, so only those are read.
#[inline]
pub(super) fn add_batch_crc(crc: u32, batch: &[u8], batch_crc: u32) -> u32 {
    let (prefix, covered) = batch.split_at(corelog_batch::CRC_COVERS_FROM);
    let shift = corelog_batch::CrcShift::for_length(covered.len());
    shift.combine(crc32c::crc32c_append(crc, prefix), batch_crc)
}

/// The number of offsets that a batch occupies.
pub(super) fn record_count(header: &BatchHeader) -> u64 {
    u64::from(header.last_offset_delta.unsigned_abs()) + 1
}

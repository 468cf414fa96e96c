//! Validation of a stored batch against its expected offset.

use alloc::format;
use alloc::string::String;

use corelog_batch::{BatchError, BatchHeader};

use crate::ids::Offset;
use crate::limits::BATCH_BYTES_MAX;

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
/// CRC.
pub(super) fn check_batch(bytes: &[u8], expected: Offset) -> BatchCheck {
    let header = match BatchHeader::parse(bytes) {
        Ok(header) => header,
        Err(BatchError::Incomplete { needed_bytes, .. }) => {
            return BatchCheck::Incomplete(needed_bytes);
        }
        Err(error) => return BatchCheck::Invalid(format!("invalid batch header: {error}")),
    };
    if let Err(reason) = validate_header(&header, expected) {
        return BatchCheck::Invalid(reason);
    }
    let batch_bytes = header.batch_bytes();
    let Some(batch) = bytes.get(..batch_bytes) else {
        return BatchCheck::Incomplete(batch_bytes);
    };
    match corelog_batch::verify_stored_batch(batch) {
        Ok(header) => BatchCheck::Valid(header, batch_bytes),
        Err(error) => BatchCheck::Invalid(format!("invalid batch: {error}")),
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

//! Full validation of untrusted batches and their records in a single call.

use bytes::Bytes;

use crate::decompression::decompress;
use crate::error::BatchError;
use crate::records::scan_records;
use crate::split::batches;
use crate::verify::verify_stored_batch;

/// Totals for the batches that passed [`verify_all`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerifiedTotals {
    /// Number of batches.
    pub batches: u64,
    /// Number of records.
    pub records: u64,
    /// Total size of the batches in bytes.
    pub bytes: usize,
}

/// Splits `bytes` into batches, verifies each one, decompresses it to at most `output_bytes_max`
/// bytes and decodes every record.
///
/// # Errors
///
/// The first error, together with the totals for the preceding batches.
pub fn verify_all(
    bytes: Bytes,
    output_bytes_max: usize,
) -> Result<VerifiedTotals, (VerifiedTotals, BatchError)> {
    let mut totals = VerifiedTotals::default();
    for batch in batches(bytes) {
        let result = batch.and_then(|(_, batch)| {
            let header = verify_stored_batch(&batch)?;
            let body = decompress(&batch, output_bytes_max)?;
            scan_records(&header, &body)?;
            Ok(header)
        });
        match result {
            Ok(header) => {
                totals.batches += 1;
                // `verify_stored_batch` has rejected a negative count.
                totals.records += u64::try_from(header.record_count).unwrap_or(0);
                totals.bytes += header.batch_bytes();
            }
            Err(error) => return Err((totals, error)),
        }
    }
    Ok(totals)
}

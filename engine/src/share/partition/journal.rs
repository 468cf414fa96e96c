//! Collects entries into batches for the retry log, and reads them back.

use alloc::string::{String, ToString};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, decompress, record_refs, verify_stored_batch};

use super::entry::Entry;
use crate::limits::BATCH_BYTES_MAX;

#[derive(Debug, Default)]
pub(super) struct Journal {
    batch: Option<BatchBuilder>,
    /// The log offset of the next entry.
    pub next_offset: u64,
}

impl Journal {
    /// The size of the open batch.
    pub fn batch_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, BatchBuilder::bytes)
    }

    /// Adds an entry to the open batch and returns its log offset.
    pub fn push(&mut self, entry: &Entry) -> u64 {
        let batch = self.batch.get_or_insert_with(|| {
            let options = BatchOptions {
                batch_bytes_max: usize::MAX,
                ..BatchOptions::default()
            };
            BatchBuilder::with_capacity(options, 256)
        });
        let result = batch.append(0, None, Some(&entry.to_bytes()), &[]);
        assert!(result.is_ok(), "failed to encode a transition: {result:?}");
        self.next_offset += 1;
        self.next_offset - 1
    }

    /// Closes the open batch.
    pub fn take_batch(&mut self, now_ms: u64) -> Option<Bytes> {
        let mut batch = self.batch.take()?.build().ok()?;
        corelog_batch::stamp_log_append_time(&mut batch, now_ms as i64);
        Some(batch.freeze())
    }
}

/// Calls `visit` with the log offset and the bytes of each entry in concatenated batches.
pub(super) fn read_entries(
    batches: &Bytes,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    for batch in corelog_batch::batches(batches.clone()) {
        let (header, batch) = batch.map_err(|error| error.to_string())?;
        let body = verify_stored_batch(&batch)
            .and_then(|_| decompress(&batch, BATCH_BYTES_MAX))
            .map_err(|error| error.to_string())?;
        for record in record_refs(&header, &body) {
            let record = record.map_err(|error| error.to_string())?;
            let offset = u64::try_from(record.offset(&header)).map_err(|_| "negative offset")?;
            visit(offset, record.value.unwrap_or_default())?;
        }
    }
    Ok(())
}

//! Collects entries into batches for the retry log, and reads them back.

use alloc::string::{String, ToString};
use core::ops::Range;

use bytes::{Bytes, BytesMut};
use corelog_batch::{
    BatchBuilder, BatchHeader, BatchOptions, Codec, Compression, HEADER_BYTES, decompress,
    recompress, record_refs, verify_stored_batch,
};

use super::Tables;
use super::entry::{Entry, FORMAT};
use crate::encoding;
use crate::limits::BATCH_BYTES_MAX;
use crate::share::Message;

/// Compressing or decompressing a larger batch in one step would stall the core.
const COMPRESSED_BYTES_MAX: usize = 512 << 10;

const COMPRESSION: Compression = Compression {
    codec: Codec::Zstd,
    level: Some(1),
};

#[derive(Debug, Default)]
pub struct Journal {
    batch: Option<BatchBuilder>,
    /// The log offset of the next entry.
    pub next_offset: u64,
    /// Whether the open batch is to be compressed.
    pub compresses: bool,
}

impl Journal {
    /// The size of the open batch.
    pub fn batch_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, BatchBuilder::bytes)
    }

    /// Adds an entry to the open batch, and applies it.
    pub fn write(&mut self, entry: Entry, tables: &mut Tables) {
        let mut bytes = encoding::encode(&entry, 1);
        bytes[0] = FORMAT;
        let batch = self.batch.get_or_insert_with(|| {
            let options = BatchOptions {
                batch_bytes_max: usize::MAX,
                ..BatchOptions::default()
            };
            BatchBuilder::with_capacity(options, 256)
        });
        let result = batch.append(0, None, Some(&bytes), &[]);
        assert!(result.is_ok(), "failed to encode a transition: {result:?}");
        tables.apply(self.next_offset, entry);
        self.next_offset += 1;
    }

    /// Closes the open batch, and returns it with its uncompressed size.
    pub fn take_batch(&mut self, now_ms: u64) -> Option<(Bytes, usize)> {
        let mut batch = self.batch.take()?.build().ok()?;
        let uncompressed_bytes = batch.len();
        if core::mem::take(&mut self.compresses) && uncompressed_bytes <= COMPRESSED_BYTES_MAX {
            batch = compressed(&batch).unwrap_or(batch);
        }
        corelog_batch::stamp_log_append_time(&mut batch, now_ms as i64);
        Some((batch.freeze(), uncompressed_bytes))
    }
}

/// Returns `None` unless compression saves a quarter of the batch.
fn compressed(batch: &[u8]) -> Option<BytesMut> {
    let header = BatchHeader::parse(batch).ok()?;
    let result = recompress(header, &batch[HEADER_BYTES..], COMPRESSION).ok()?;
    (result.len() <= batch.len() / 4 * 3).then_some(result)
}

/// Calls `visit` with the log offset and the bytes of each record in concatenated batches, unless the offsets of its batch are not wanted.
pub fn read_records(
    batches: &Bytes,
    is_wanted: impl Fn(Range<u64>) -> bool,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    for batch in corelog_batch::batches(batches.clone()) {
        let (header, batch) = batch.map_err(|error| error.to_string())?;
        let first = header.base_offset as u64;
        if !is_wanted(first..first.max(header.next_offset() as u64)) {
            continue;
        }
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

/// The copies at the `wanted` log offsets in concatenated batches. `wanted` tells whether a range has such an offset.
pub fn read_copies(
    batches: &Bytes,
    wanted: impl Fn(Range<u64>) -> bool,
    mut found: impl FnMut(u64, Option<Message>),
) -> Result<(), String> {
    read_records(batches, &wanted, |offset, bytes| {
        if wanted(offset..offset + 1) {
            found(
                offset,
                Entry::parse(bytes)?.pop().and_then(Entry::into_copy),
            );
        }
        Ok(())
    })
}

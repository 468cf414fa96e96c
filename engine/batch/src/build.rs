//! Builds record batches.
//!
//! Invariants:
//!
//! 1. [`BatchBuilder::bytes_with`] is exact: it equals [`BatchBuilder::bytes`] after the same
//!    append.
//! 2. A rejected append leaves the builder unchanged.
//! 3. For uncompressed batches, appending allocates only to grow the buffer, and building does not
//!    copy the records.

use std::error::Error;
use std::fmt;
use std::io::ErrorKind;

use bytes::{Bytes, BytesMut};

use crate::codec::Codec;
use crate::codecs::compress;
use crate::header::{
    Attributes, BatchHeader, CRC_COVERS_FROM, HEADER_BYTES, LENGTH_PREFIX_BYTES, NO_LEADER_EPOCH,
    NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP,
};
use crate::header_ref::HeaderRef;
use crate::varint::{put_nullable, put_varlong, varlong_bytes};

/// Batch-level settings of a [`BatchBuilder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchOptions {
    /// The compression codec, applied when the batch is built.
    pub codec: Codec,
    /// Maximum uncompressed batch size in bytes, including the header. Capped at 2^31 - 1.
    pub batch_bytes_max: usize,
    /// Producer id, or [`NO_PRODUCER_ID`].
    pub producer_id: i64,
    /// Producer epoch, or [`NO_PRODUCER_EPOCH`].
    pub producer_epoch: i16,
    /// Sequence of the first record, or [`NO_SEQUENCE`].
    pub base_sequence: i32,
    /// Whether the batch belongs to a transaction.
    pub transactional: bool,
    /// Whether the records are transaction markers; brokers only.
    pub control: bool,
}

impl Default for BatchOptions {
    /// Uncompressed, at most 1 MiB, no producer id.
    fn default() -> Self {
        BatchOptions {
            codec: Codec::None,
            batch_bytes_max: 1024 * 1024,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence: NO_SEQUENCE,
            transactional: false,
            control: false,
        }
    }
}

/// An error from appending a record or building a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildError {
    /// The record does not fit. Build this batch and start a new one. If the builder is empty, the
    /// record alone exceeds the limit.
    Full {
        /// Batch size in bytes, including the rejected record.
        bytes_with: usize,
        /// The limit.
        batch_bytes_max: usize,
    },
    /// The timestamp is below -1, or too far from the first record's.
    Timestamp {
        /// The timestamp in milliseconds.
        timestamp_ms: i64,
    },
    /// The batch has no records.
    Empty,
    /// Compression failed: memory is exhausted, or the codec is not compiled in.
    Compress {
        /// The codec.
        codec: Codec,
        /// Size of the uncompressed records.
        body_bytes: usize,
        /// The underlying error.
        cause: ErrorKind,
    },
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full {
                bytes_with,
                batch_bytes_max,
            } => write!(
                f,
                "batch size of {bytes_with} bytes would exceed the limit of {batch_bytes_max} bytes"
            ),
            Self::Timestamp { timestamp_ms } => {
                write!(f, "timestamp {timestamp_ms} is out of range")
            }
            Self::Empty => f.write_str("batch must contain at least one record"),
            Self::Compress {
                codec,
                body_bytes,
                cause,
            } => write!(
                f,
                "failed to compress {body_bytes} bytes with {codec}: {cause}"
            ),
        }
    }
}

impl Error for BuildError {}

/// Accumulates records and encodes them as a batch.
#[derive(Debug)]
pub struct BatchBuilder {
    options: BatchOptions,
    /// Space for the header, followed by the records.
    buffer: Vec<u8>,
    record_count: i32,
    last_offset_delta: i32,
    next_offset_delta: i32,
    base_timestamp_ms: i64,
    max_timestamp_ms: i64,
}

/// A codec and its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The codec.
    pub codec: Codec,
    /// The gzip or zstd level; `None` selects the default. Other codecs ignore it.
    pub level: Option<i32>,
}

/// Encodes a batch with another codec. `body` is the decompressed body that belongs to `header`.
/// Only the codec, the length and the CRC of the header change.
///
/// # Errors
///
/// [`BuildError::Compress`] if the codec fails.
pub fn recompress(
    mut header: BatchHeader,
    body: &[u8],
    Compression { codec, level }: Compression,
) -> Result<BytesMut, BuildError> {
    let failed = compress_error(codec, body.len());
    let mut batch = vec![0; HEADER_BYTES];
    compress(codec, level, body, &mut batch).map_err(|error| failed(error.kind()))?;
    batch.shrink_to_fit();
    header.length = i32::try_from(batch.len() - LENGTH_PREFIX_BYTES)
        .map_err(|_| failed(ErrorKind::FileTooLarge))?;
    header.attributes.0 &= !Attributes::CODEC_MASK;
    header.attributes.0 |= Attributes::with_codec(codec).0;
    Ok(with_header(batch, header))
}

/// An uncompressed batch with `header` and these encoded records, which are copied once.
pub fn assemble<'a>(
    mut header: BatchHeader,
    records: impl Iterator<Item = &'a [u8]> + Clone,
) -> Bytes {
    let bytes = HEADER_BYTES + records.clone().map(<[u8]>::len).sum::<usize>();
    let mut batch = Vec::with_capacity(bytes);
    batch.resize(HEADER_BYTES, 0);
    records.for_each(|record| batch.extend_from_slice(record));
    header.length = (bytes - LENGTH_PREFIX_BYTES) as i32;
    header.attributes.0 &= !Attributes::CODEC_MASK;
    with_header(batch, header).freeze()
}

fn compress_error(codec: Codec, body_bytes: usize) -> impl Fn(ErrorKind) -> BuildError {
    move |cause| BuildError::Compress {
        codec,
        body_bytes,
        cause,
    }
}

/// Writes `header` and the CRC into the space left at the start of `batch`.
pub(crate) fn with_header(mut batch: Vec<u8>, mut header: BatchHeader) -> BytesMut {
    batch[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
    header.crc = crc32c::crc32c(&batch[CRC_COVERS_FROM..]);
    batch[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
    // The buffer is uniquely owned, so this conversion does not copy.
    BytesMut::from(Bytes::from(batch))
}

impl BatchBuilder {
    /// Creates an empty builder whose buffer grows on demand.
    pub fn new(options: BatchOptions) -> BatchBuilder {
        BatchBuilder::with_capacity(options, HEADER_BYTES)
    }

    /// Like [`Self::new`], but preallocates `capacity_bytes` for the header and records, capped at
    /// the batch size limit.
    pub fn with_capacity(options: BatchOptions, capacity_bytes: usize) -> BatchBuilder {
        let limit = options.batch_bytes_max.min(i32::MAX as usize);
        let options = BatchOptions {
            batch_bytes_max: limit,
            ..options
        };
        let mut buffer = Vec::with_capacity(capacity_bytes.min(limit).max(HEADER_BYTES));
        buffer.resize(HEADER_BYTES, 0);
        BatchBuilder {
            options,
            buffer,
            record_count: 0,
            last_offset_delta: -1,
            next_offset_delta: 0,
            base_timestamp_ms: NO_TIMESTAMP,
            max_timestamp_ms: NO_TIMESTAMP,
        }
    }

    /// Number of records appended.
    pub fn record_count(&self) -> i32 {
        self.record_count
    }

    /// Whether the batch has no records.
    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Current uncompressed batch size in bytes.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Largest timestamp so far in milliseconds; -1 without records.
    pub fn max_timestamp_ms(&self) -> i64 {
        self.max_timestamp_ms
    }

    /// Size of the batch, before compression, if this record were appended.
    pub fn bytes_with(
        &self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[HeaderRef<'_>],
    ) -> usize {
        let delta = self.timestamp_delta(timestamp_ms).unwrap_or(i64::MAX);
        let (fields, _) = self.field_bytes(delta, key, value, headers.iter().copied());
        self.bytes() + record_bytes(fields)
    }

    /// Sets the offset delta of the next record, which leaves a gap as in a compacted batch. Producers
    /// cannot send such a batch. Returns `false` if the delta would decrease or exceed 2^30.
    pub fn skip_to(&mut self, offset_delta: u64) -> bool {
        let is_valid = (self.next_offset_delta as u64..=1 << 30).contains(&offset_delta);
        if is_valid {
            self.next_offset_delta = offset_delta as i32;
        }
        is_valid
    }

    /// Appends a record and returns its offset delta.
    ///
    /// # Errors
    ///
    /// [`BuildError::Full`] or [`BuildError::Timestamp`]. The batch is left unchanged.
    pub fn append(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[HeaderRef<'_>],
    ) -> Result<i32, BuildError> {
        self.append_with(timestamp_ms, key, value, headers.iter().copied())
    }

    /// Like [`Self::append`], but takes the headers from an iterator, such as that of another
    /// record. The iterator is traversed twice.
    ///
    /// # Errors
    ///
    /// See [`Self::append`].
    pub fn append_with<'h>(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = HeaderRef<'h>> + Clone,
    ) -> Result<i32, BuildError> {
        let timestamp_delta = self
            .timestamp_delta(timestamp_ms)
            .ok_or(BuildError::Timestamp { timestamp_ms })?;
        let (field_bytes, header_count) =
            self.field_bytes(timestamp_delta, key, value, headers.clone());
        let bytes_with = self.bytes() + record_bytes(field_bytes);
        if bytes_with > self.options.batch_bytes_max {
            return Err(BuildError::Full {
                bytes_with,
                batch_bytes_max: self.options.batch_bytes_max,
            });
        }
        let offset_delta = self.next_offset_delta;
        let buffer = &mut self.buffer;
        buffer.reserve(bytes_with - buffer.len());
        put_varlong(buffer, field_bytes as i64);
        buffer.push(NO_ATTRIBUTES);
        put_varlong(buffer, timestamp_delta);
        put_varlong(buffer, i64::from(offset_delta));
        put_nullable(buffer, key);
        put_nullable(buffer, value);
        put_varlong(buffer, header_count as i64);
        for header in headers {
            put_nullable(buffer, Some(header.key));
            put_nullable(buffer, header.value);
        }
        assert_eq!(
            self.bytes(),
            bytes_with,
            "encoded record size differs from the computed size"
        );
        if self.record_count == 0 {
            self.base_timestamp_ms = timestamp_ms;
        }
        self.max_timestamp_ms = self.max_timestamp_ms.max(timestamp_ms);
        self.record_count += 1;
        self.last_offset_delta = offset_delta;
        self.next_offset_delta += 1;
        Ok(offset_delta)
    }

    /// Encodes the batch with base offset 0 and no leader epoch. [`crate::stamp()`] sets both.
    ///
    /// # Errors
    ///
    /// [`BuildError::Empty`] if there are no records, or [`BuildError::Compress`] if compression
    /// fails.
    pub fn build(mut self) -> Result<BytesMut, BuildError> {
        self.compress_records()?;
        self.finish()
    }

    /// Like [`Self::build`], but leaves the records uncompressed if compression fails.
    ///
    /// # Errors
    ///
    /// [`BuildError::Empty`] if there are no records.
    pub fn build_or_uncompressed(mut self) -> Result<BytesMut, BuildError> {
        if self.compress_records().is_err() {
            self.options.codec = Codec::None;
        }
        self.finish()
    }

    fn compress_records(&mut self) -> Result<(), BuildError> {
        let codec = self.options.codec;
        if codec != Codec::None && self.record_count > 0 {
            let mut out = Vec::with_capacity(HEADER_BYTES + self.buffer.len() / 2);
            out.resize(HEADER_BYTES, 0);
            let records = &self.buffer[HEADER_BYTES..];
            let failed = compress_error(codec, records.len());
            compress(codec, None, records, &mut out).map_err(|error| failed(error.kind()))?;
            i32::try_from(out.len()).map_err(|_| failed(ErrorKind::FileTooLarge))?;
            self.buffer = out;
        }
        Ok(())
    }

    fn finish(self) -> Result<BytesMut, BuildError> {
        if self.record_count == 0 {
            return Err(BuildError::Empty);
        }
        let codec = self.options.codec;
        let batch = self.buffer;
        let header = BatchHeader {
            base_offset: 0,
            // Appending and compressing both limit the size to `i32::MAX`.
            length: (batch.len() - LENGTH_PREFIX_BYTES) as i32,
            leader_epoch: NO_LEADER_EPOCH,
            crc: 0,
            attributes: Attributes::with_codec(codec)
                .with_transactional(self.options.transactional)
                .with_control(self.options.control),
            last_offset_delta: self.last_offset_delta,
            base_timestamp_ms: self.base_timestamp_ms,
            max_timestamp_ms: self.max_timestamp_ms,
            producer_id: self.options.producer_id,
            producer_epoch: self.options.producer_epoch,
            base_sequence: self.options.base_sequence,
            record_count: self.record_count,
        };
        Ok(with_header(batch, header))
    }

    fn timestamp_delta(&self, timestamp_ms: i64) -> Option<i64> {
        if timestamp_ms < NO_TIMESTAMP {
            return None;
        }
        if self.record_count == 0 {
            return Some(0);
        }
        timestamp_ms.checked_sub(self.base_timestamp_ms)
    }

    /// Returns the encoded size of a record, excluding its length prefix, and its header count.
    fn field_bytes<'h>(
        &self,
        timestamp_delta: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = HeaderRef<'h>>,
    ) -> (usize, usize) {
        let mut header_count = 0_usize;
        let mut header_bytes = 0_usize;
        for header in headers {
            header_count += 1;
            header_bytes += nullable_bytes(Some(header.key)) + nullable_bytes(header.value);
        }
        let bytes = 1
            + varlong_bytes(timestamp_delta)
            + varlong_bytes(i64::from(self.next_offset_delta))
            + nullable_bytes(key)
            + nullable_bytes(value)
            + length_bytes(header_count)
            + header_bytes;
        (bytes, header_count)
    }
}

/// The format defines no record attributes.
const NO_ATTRIBUTES: u8 = 0;

/// Encoded size of a record, including its length prefix.
#[inline]
fn record_bytes(field_bytes: usize) -> usize {
    length_bytes(field_bytes) + field_bytes
}

#[inline]
fn nullable_bytes(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| length_bytes(bytes.len()) + bytes.len())
}

/// Encoded size of a length prefix. An in-memory length always fits in an `i64`.
#[inline]
fn length_bytes(length: usize) -> usize {
    varlong_bytes(length as i64)
}

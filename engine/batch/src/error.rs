//! Batch validation errors and their mapping to Kafka error codes.

use std::error::Error;
use std::fmt;

use crate::codec::Codec;
use crate::limits::{APPLICATION_HEADERS_MAX, DEAD_LETTER_HEADERS_MAX};

/// The Kafka error that a broker returns for a rejected batch.
///
/// If the CRC matches, the error is permanent, because the same bytes would be rejected again. Only
/// corruption in transit is worth retrying, and `CORRUPT_MESSAGE` is the only one of these codes
/// that clients retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BatchErrorKind {
    /// `CORRUPT_MESSAGE` (2): the length or CRC is invalid. On disk, this indicates the end of the
    /// log or corruption.
    CorruptMessage,
    /// `MESSAGE_TOO_LARGE` (10): the batch or its decompressed body exceeds a limit.
    MessageTooLarge,
    /// `INVALID_TIMESTAMP` (32): a timestamp or timestamp type that a producer may not send.
    InvalidTimestamp,
    /// `UNSUPPORTED_COMPRESSION_TYPE` (76): the codec is unknown or not compiled in.
    UnsupportedCompression,
    /// `INVALID_RECORD` (87): the batch is intact but violates the format.
    InvalidRecord,
}

/// An error in a batch, its body or one of its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchError {
    /// The input ends before the batch does. At the end of a fetch response or a log, this does not
    /// imply corruption.
    Incomplete {
        /// Size of the batch, or of the header if the batch size is not yet known.
        needed_bytes: usize,
        /// Size of the input.
        available_bytes: usize,
    },
    /// The length field is too small for a batch header.
    Length {
        /// The field as read.
        length: i32,
    },
    /// Bytes follow a batch where exactly one was expected.
    BytesAfterBatch {
        /// Size of the batch.
        batch_bytes: usize,
        /// Size of the input.
        available_bytes: usize,
    },
    /// The magic byte is not 2.
    Magic {
        /// The byte as read.
        magic: i8,
    },
    /// The CRC-32C does not match.
    Checksum {
        /// CRC in the header.
        stored: u32,
        /// CRC computed from the batch.
        computed: u32,
    },
    /// The batch is larger than the limit.
    TooLarge {
        /// Size of the batch.
        batch_bytes: usize,
        /// The limit.
        batch_bytes_max: usize,
    },
    /// The record count exceeds the limit.
    TooManyRecords {
        /// Record count in the header.
        record_count: i32,
        /// The limit.
        records_max: i32,
    },
    /// The attributes specify an unknown codec.
    UnknownCodec {
        /// The three codec bits of the attributes.
        code: u8,
    },
    /// Record count and last offset delta contradict each other, or one of them is out of range.
    Count {
        /// Record count in the header.
        record_count: i32,
        /// Last offset delta in the header.
        last_offset_delta: i32,
    },
    /// The body is too short for the record count.
    CountExceedsBody {
        /// Record count in the header.
        record_count: i32,
        /// Size of the uncompressed body.
        body_bytes: usize,
    },
    /// The offsets of a stored batch are negative or overflow.
    Offsets {
        /// First offset.
        base_offset: i64,
        /// Last offset delta in the header.
        last_offset_delta: i32,
    },
    /// The combination of producer id, epoch and sequence is invalid.
    Producer {
        /// Producer id.
        producer_id: i64,
        /// Producer epoch.
        producer_epoch: i16,
        /// First sequence.
        base_sequence: i32,
    },
    /// A transactional batch without a producer id.
    TransactionWithoutProducer,
    /// A producer sent a control batch.
    ControlFromProducer,
    /// A producer set the log-append-time bit.
    LogAppendTimeFromProducer,
    /// A producer set the delete-horizon bit.
    DeleteHorizonFromProducer,
    /// A timestamp below -1.
    Timestamp {
        /// The timestamp in milliseconds.
        timestamp_ms: i64,
    },
    /// A timestamp is outside the range that the topic accepts.
    TimestampRange {
        /// The timestamp, in milliseconds since the Unix epoch.
        timestamp_ms: i64,
        /// The earliest and the latest valid timestamp.
        valid_ms: (i64, i64),
    },
    /// A record is delayed for longer than the topic permits.
    DeliveryTime {
        /// The delivery time, in milliseconds since the Unix epoch.
        deliver_at_ms: u64,
        /// The latest valid delivery time.
        deliver_at_ms_max: u64,
    },
    /// A publish to one partition has no batch, or too many.
    BatchCount {
        /// The limit.
        batches_max: usize,
    },
    /// The decompressed body would exceed the size limit.
    OutputLimit {
        /// The limit.
        output_bytes_max: usize,
    },
    /// The body cannot be decompressed.
    Body {
        /// The codec in the header.
        codec: Codec,
        /// The underlying error.
        cause: BodyError,
    },
    /// A record cannot be decoded.
    Record {
        /// Zero-based index of the record in the batch.
        index: u32,
        /// The underlying error.
        cause: RecordError,
    },
}

/// An error in a compressed batch body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyError {
    /// The stream ends unexpectedly.
    Truncated,
    /// The stream has trailing bytes. They are rejected because decoders handle them
    /// inconsistently.
    BytesAfterStream,
    /// The stream violates the codec's format.
    Malformed(&'static str),
    /// The crate was built without the `compression` feature.
    CompressionDisabled,
}

/// An error in an encoded record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// The body ends inside the record, or before the last record.
    Truncated,
    /// A variable-length integer is too long or out of range.
    Varint,
    /// This length is negative (other than -1 for null) or extends past the end of the record.
    Length(i32),
    /// This header count is negative or more than the rest of the record can hold.
    HeaderCount(i32),
    /// A header without a key.
    HeaderKey,
    /// The record's declared length exceeds the size of its fields by this many bytes.
    BytesAfterFields(u32),
    /// This many bytes follow the last record.
    BytesAfterLastRecord(u32),
    /// An offset delta does not increase, or exceeds the batch's last offset delta.
    OffsetDelta {
        /// The record's offset delta.
        delta: i32,
        /// The lowest and the highest valid offset delta.
        valid: (i32, i32),
    },
    /// A record for a compacted topic has no key.
    NullKey,
    /// A producer published the reference to a large payload in place of the payload.
    ForwardedReference,
    /// A header that must be unique occurs more than once.
    RepeatedHeader(&'static str),
    /// The record exceeds [`APPLICATION_HEADERS_MAX`] or [`DEAD_LETTER_HEADERS_MAX`].
    TooManyHeaders,
    /// A record with an upload id has a value, the id is malformed, or the batch has too many uploads.
    Upload,
    /// A record of a compressed batch is larger than the topic allows.
    TooLarge {
        /// Size of the decompressed record.
        bytes: u32,
        /// The limit.
        bytes_max: u32,
    },
    /// A record for an ordered topic is too large for a dead letter.
    TooLargeToRedrive {
        /// Size of the decompressed record.
        bytes: u32,
        /// The limit.
        bytes_max: u32,
    },
}

impl BatchError {
    /// Returns the corresponding Kafka error.
    pub fn kind(&self) -> BatchErrorKind {
        match self {
            Self::Incomplete { .. } | Self::Length { .. } | Self::Checksum { .. } => {
                BatchErrorKind::CorruptMessage
            }
            Self::TooLarge { .. } | Self::TooManyRecords { .. } | Self::OutputLimit { .. } => {
                BatchErrorKind::MessageTooLarge
            }
            Self::UnknownCodec { .. }
            | Self::Body {
                cause: BodyError::CompressionDisabled,
                ..
            } => BatchErrorKind::UnsupportedCompression,
            Self::LogAppendTimeFromProducer
            | Self::Timestamp { .. }
            | Self::TimestampRange { .. } => BatchErrorKind::InvalidTimestamp,
            Self::BytesAfterBatch { .. }
            | Self::BatchCount { .. }
            | Self::DeliveryTime { .. }
            | Self::Magic { .. }
            | Self::Count { .. }
            | Self::CountExceedsBody { .. }
            | Self::Offsets { .. }
            | Self::Producer { .. }
            | Self::TransactionWithoutProducer
            | Self::ControlFromProducer
            | Self::DeleteHorizonFromProducer
            | Self::Body { .. }
            | Self::Record { .. } => BatchErrorKind::InvalidRecord,
        }
    }

    /// Whether the input ended in the middle of a batch, as it can at the end of a fetch response
    /// or a log.
    pub fn is_incomplete(&self) -> bool {
        matches!(self, Self::Incomplete { .. })
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Incomplete {
                needed_bytes,
                available_bytes,
            } => write!(
                f,
                "incomplete batch: expected {needed_bytes} bytes, got {available_bytes}"
            ),
            Self::Length { length } => {
                write!(f, "batch length {length} is too small for a batch header")
            }
            Self::BytesAfterBatch {
                batch_bytes,
                available_bytes,
            } => write!(
                f,
                "expected exactly one batch of {batch_bytes} bytes, got {available_bytes} bytes"
            ),
            Self::Magic { magic } => write!(
                f,
                "unsupported magic {magic}; only record batches with magic 2 are accepted \
                 (Kafka 0.11 and later)"
            ),
            Self::Checksum { stored, computed } => write!(
                f,
                "CRC-32C mismatch: stored {stored:#010x}, computed {computed:#010x}"
            ),
            Self::TooLarge {
                batch_bytes,
                batch_bytes_max,
            } => write!(
                f,
                "batch size of {batch_bytes} bytes exceeds the limit of {batch_bytes_max} \
                 bytes; send smaller batches"
            ),
            Self::TooManyRecords {
                record_count,
                records_max,
            } => write!(
                f,
                "batch record count {record_count} exceeds the limit of {records_max}"
            ),
            Self::UnknownCodec { code } => {
                write!(
                    f,
                    "unknown compression codec {code}; use none, gzip, snappy, lz4 or zstd"
                )
            }
            Self::Count {
                record_count,
                last_offset_delta,
            } => write!(
                f,
                "invalid combination of record count {record_count} and last offset delta {last_offset_delta}"
            ),
            Self::CountExceedsBody {
                record_count,
                body_bytes,
            } => write!(
                f,
                "batch body of {body_bytes} bytes is too short for {record_count} records"
            ),
            Self::Offsets {
                base_offset,
                last_offset_delta,
            } => write!(
                f,
                "batch offsets out of range: base offset {base_offset}, last offset delta {last_offset_delta}"
            ),
            Self::Producer {
                producer_id,
                producer_epoch,
                base_sequence,
            } => write!(
                f,
                "invalid combination of producer id {producer_id}, epoch {producer_epoch} and \
                 sequence {base_sequence}"
            ),
            Self::TransactionWithoutProducer => {
                f.write_str("transactional batch has no producer id")
            }
            Self::ControlFromProducer => f.write_str("producers must not send control batches"),
            Self::LogAppendTimeFromProducer => {
                f.write_str("producers must not set the timestamp type to LogAppendTime")
            }
            Self::DeleteHorizonFromProducer => {
                f.write_str("producers must not set a delete horizon")
            }
            Self::Timestamp { timestamp_ms } => {
                write!(
                    f,
                    "invalid timestamp {timestamp_ms}: must be non-negative, or -1 for none"
                )
            }
            Self::TimestampRange {
                timestamp_ms,
                valid_ms: (earliest, latest),
            } => write!(
                f,
                "timestamp {timestamp_ms} is outside the accepted range of {} to {latest}; check \
                 the producer's clock and the topic's message.timestamp settings",
                earliest.max(&0)
            ),
            Self::DeliveryTime {
                deliver_at_ms,
                deliver_at_ms_max,
            } => write!(
                f,
                "the delivery time {deliver_at_ms} is {} ms after the latest permitted one, {deliver_at_ms_max}; a delay must be \
                 at most 30 days and at most 90% of the topic's retention.ms, so shorten it or raise retention.ms",
                deliver_at_ms.saturating_sub(*deliver_at_ms_max)
            ),
            Self::BatchCount { batches_max } => write!(
                f,
                "expected at least 1 and at most {batches_max} batches per partition"
            ),
            Self::OutputLimit { output_bytes_max } => write!(
                f,
                "decompressed batch exceeds the limit of {output_bytes_max} bytes; send smaller batches"
            ),
            Self::Body { codec, cause } => write!(f, "failed to decompress {codec} batch: {cause}"),
            Self::Record { index, cause } => write!(f, "invalid record at index {index}: {cause}"),
        }
    }
}

impl Error for BatchError {}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated => f.write_str("unexpected end of stream"),
            Self::BytesAfterStream => f.write_str("trailing bytes after the stream"),
            Self::Malformed(reason) => write!(f, "{reason}"),
            Self::CompressionDisabled => {
                f.write_str("this program was built without the `compression` feature")
            }
        }
    }
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated => f.write_str("unexpected end of data"),
            Self::Varint => f.write_str("varint out of range"),
            Self::Length(length) => write!(f, "length {length} is out of range"),
            Self::HeaderCount(count) => write!(f, "header count {count} is out of range"),
            Self::HeaderKey => f.write_str("header key is null"),
            Self::NullKey => f.write_str("a topic with compaction or a deduplication window requires a key on every record"),
            Self::ForwardedReference => f.write_str(
                "the record has corelog.object but not the payload; download the payload and publish or upload it again",
            ),
            Self::RepeatedHeader(name) => {
                write!(f, "the header {name} may occur only once; remove the others")
            }
            Self::TooManyHeaders => write!(
                f,
                "header count exceeds the limit of {APPLICATION_HEADERS_MAX}, or of \
                 {DEAD_LETTER_HEADERS_MAX} for corelog.dlq.*; send fewer headers"
            ),
            Self::Upload => f.write_str(
                "corelog.upload-id must be the id of an upload session, on a record without a value, and at most 1024 per batch",
            ),
            Self::BytesAfterFields(bytes) => write!(f, "{bytes} bytes after the last field"),
            Self::BytesAfterLastRecord(bytes) => write!(f, "{bytes} bytes after the last record"),
            Self::OffsetDelta {
                delta,
                valid: (min, max),
            } => write!(f, "offset delta is {delta}, expected {min} to {max}"),
            Self::TooLarge { bytes, bytes_max } => write!(
                f,
                "size of {bytes} bytes exceeds max.decompressed.message.bytes ({bytes_max})"
            ),
            Self::TooLargeToRedrive { bytes, bytes_max } => write!(
                f,
                "uncompressed size of {bytes} bytes exceeds the limit of an ordered topic ({bytes_max}), because its \
                 dead letter could not be redriven; split the message, or upload it as a large payload"
            ),
        }
    }
}

//! Kafka record batches (format v2): parsing, validation, decompression and construction.
//!
//! corelog uses the same batch format in produce requests, on disk, in replication and in fetch
//! responses. This crate reads and writes that format. It performs no I/O, reads no clock and does
//! not depend on the broker.
//!
//! Process untrusted input in this order:
//!
//! 1. [`batches`] splits concatenated batches without copying and detects an incomplete last batch.
//! 2. [`verify_producer_batch`] or [`verify_stored_batch`] validates one batch, including its
//!    CRC-32C.
//! 3. [`stamp()`] sets the base offset and leader epoch of an accepted batch. The CRC covers
//!    neither.
//! 4. [`decompress()`] decompresses the body up to a size limit. [`Decompressor`] does so
//!    incrementally.
//! 5. [`records()`], [`record_refs`] or [`scan_records`] reads the records of the decompressed
//!    body.
//!
//! Invariants of every module:
//!
//! 1. No input causes a panic. Exceptions are documented under "Panics" and apply to slices that
//!    the caller must have verified.
//! 2. A length, count or size declared by the input is checked against the available bytes or a
//!    caller-supplied limit before memory is allocated for it.
//! 3. Validity depends on the magic byte, length and CRC together. Zero is a valid CRC.
//!
//! Source: Kafka's protocol guide, "Record Batch" and "Record" (KIP-98; KIP-82 for headers).
//!
//! Without the `compression` feature, compressed batches can be verified but not decompressed.
// Some items are used only by the codecs.
#![cfg_attr(not(feature = "compression"), allow(dead_code))]

mod build;
mod checksum;
mod codec;
#[cfg_attr(not(feature = "compression"), path = "codecs_disabled.rs")]
mod codecs;
pub mod compaction;
mod error;
mod header;
mod header_ref;
pub mod headers;
mod decompression;
mod limits;
mod output;
mod partitioner;
pub mod payload;
mod records;
mod slot_table;
mod split;
mod stamp;
pub mod transaction;
mod varint;
mod verify;
mod deep_validation;

pub use build::{BatchBuilder, BatchOptions, BuildError, Compression, assemble, recompress};
pub use checksum::CrcShift;
pub use codec::Codec;
pub use decompression::{DecompressStatus, Decompressor, decompress};
pub use deep_validation::{VerifiedTotals, verify_all};
pub use error::{BatchError, BatchErrorKind, BodyError, RecordError};
pub use header::{
    Attributes, BatchHeader, CRC_COVERS_FROM, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC,
    NO_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP,
    peek_batch_bytes,
};
pub use header_ref::HeaderRef;
pub use partitioner::{KeyHash, murmur2, partition_for_key, to_positive};
pub use records::{
    Header, HeaderRefs, Record, RecordHeaders, RecordRef, RecordRefs, RecordScan, Records,
    record_lengths, record_refs, records, scan_records,
};
pub use slot_table::{ROUTED_SLOTS, SlotRange, SlotTable};
pub use split::{Batches, batches};
pub use stamp::{stamp, stamp_log_append_time, stamp_transactional};
pub use varint::RECORD_BYTES_MIN;
pub use verify::{
    BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, BatchLimits, COPY_BYTES_MAX,
    verify_producer_batch, verify_stored_batch,
};

//! Validates producer batches once, on the core that received them.
//!
//! Invariants:
//! 1. A [`VerifiedBatches`] holds complete, consecutive batches. Each has a valid magic, length and
//!    CRC-32C, a known codec, and records that can be parsed, are within the size limit and pass
//!    [`corelog_batch::headers::check`].
//! 2. It is constructed only by [`BatchValidator`] (for clients), by
//!    [`VerifiedBatches::from_internal`] (for the broker's own records), or by deserializing
//!    batches that another broker has validated.
//! 3. Mirrored batches have consecutive offsets, no producer and no transaction. They are never forwarded.
//! 4. Other batches of clients have no header that only a broker may set, except for the references to their uploads.
//!
//! A compressed batch is decompressed incrementally for validation, because an unreadable batch
//! would stop every consumer at its offset. It is stored as the producer built it unless the topic
//! sets `compression.type`, or it has uploads or headers that must be removed.

mod invalid_records;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU32;

use bytes::Bytes;
use corelog_batch::compaction::{BatchFilter, Filtered, empty_batch, placeholder};
use corelog_batch::headers::delivery_time_ms;
use corelog_batch::payload::{
    GeneratedIds, PayloadRef, UPLOADS_PER_BATCH_MAX, rewrite_for_storage,
};
use corelog_batch::{
    BatchError, BatchErrorKind, BatchHeader, BatchLimits, Codec, Compression, DecompressStatus,
    Decompressor, KeyHash, RecordError,
};
use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

pub use invalid_records::{InvalidRecordLimit, InvalidRecords};

use crate::ids::TopicId;
use crate::limits::{BATCH_BYTES_MAX, BATCH_DECOMPRESSED_BYTES_MAX, COPY_BYTES_MAX, DELAY_MS_MAX};
use crate::log::{BatchBuffer, VerifiedBatch};
use crate::metadata::placement::KeyChecker;
use crate::metadata::slots::{KeyCheck, KeyRouting};
use crate::metadata::{TimestampType, TopicSettings};
use crate::mutations::{Rule, holds};
use crate::producer::{BatchStart, RepeatedRecord, batch_producer};
use crate::rejection::Rejection;
use crate::time::Wall;

/// The memory that a retry log needs for a parked message in addition to its record, in bytes.
pub(crate) const PARKED_MESSAGE_BYTES: usize = 184;

/// Largest record of an ordered topic, in bytes. It leaves room for the failure history in the copy of the message.
pub(crate) const ORDERED_RECORD_BYTES_MAX: usize = COPY_BYTES_MAX - (16 << 10);

/// Maximum number of batches in one publish to one partition.
pub const BATCHES_PER_PUBLISH_MAX: usize = 1_024;

/// The answer to a [`VerifiedBatches::inquiry`] about records that the partition does not have.
pub const NOT_STORED: Rejection = Rejection::InvalidRecord;

/// The highest end offset of mirrored batches. It leaves room for the publishes after a promotion.
const MIRRORED_OFFSET_MAX: i64 = 1 << 52;
/// The most offsets that the mirrored batches of one publish can cover. A segment has room for about as many.
pub const MIRRORED_SPAN_MAX: u64 = i32::MAX as u64;
/// The most distinct payloads in the mirrored batches of one publish.
const MIRRORED_PAYLOADS_MAX: usize = 64;

/// One or more complete producer batches whose structure, checksum and records have been validated.
#[derive(Clone, Debug)]
pub struct VerifiedBatches {
    bytes: Bytes,
    batches: Vec<VerifiedBatch>,
    summary: Summary,
    references: Option<Box<References>>,
    mirror_source: Option<Box<TopicId>>,
}

/// What the path of a publish asks about its batches several times.
#[derive(Clone, Copy, Debug)]
struct Summary {
    records: u64,
    start: Option<BatchStart>,
}

impl Summary {
    #[inline]
    fn of(batches: &[VerifiedBatch]) -> Self {
        let records = |batch: &VerifiedBatch| u64::from(batch.header.record_count.unsigned_abs());
        match batches {
            [only] => Self {
                records: records(only),
                start: BatchStart::from_header(&only.header),
            },
            _ => Self {
                records: batches.iter().map(records).sum(),
                start: None,
            },
        }
    }
}

/// The payloads that the records of a publish refer to.
#[derive(Clone, Debug, Default)]
struct References {
    payloads: Vec<PayloadRef>,
    are_copies: bool,
}

impl VerifiedBatches {
    /// The payloads that must be pinned before the batches are appended.
    #[inline]
    pub fn references(&self) -> &[PayloadRef] {
        self.references
            .as_ref()
            .map_or(&[], |references| &references.payloads)
    }

    /// The topic of another cluster from which the batches were copied. They must then keep their offsets.
    #[inline]
    pub fn mirror_source(&self) -> Option<TopicId> {
        self.mirror_source.as_deref().copied()
    }

    /// Whether the references were copied from stored messages, and not supplied by a client.
    pub fn has_copies(&self) -> bool {
        self.references
            .as_ref()
            .is_some_and(|references| references.are_copies)
    }

    /// Finds the references of uncompressed batches that the broker built from stored messages.
    #[must_use]
    pub fn with_references(mut self) -> Self {
        let mut payloads = Vec::new();
        for batch in &self.batches {
            let body = &self.bytes[batch.start + corelog_batch::HEADER_BYTES..batch.end];
            let records = corelog_batch::record_refs(&batch.header, body).map_while(Result::ok);
            payloads.extend(records.filter_map(|record| PayloadRef::from_headers(record.headers)));
        }
        let are_copies = true;
        self.references = (!payloads.is_empty()).then(|| {
            Box::new(References {
                payloads,
                are_copies,
            })
        });
        self
    }

    /// The concatenated batches.
    #[inline]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The batches, in order.
    #[inline]
    pub fn batches(&self) -> &[VerifiedBatch] {
        &self.batches
    }

    /// The total number of records. Only mirrored batches can occupy more offsets than that.
    #[inline]
    pub fn record_count(&self) -> u64 {
        self.summary.records
    }

    /// The number of offsets that have no record.
    #[inline]
    pub fn skipped_offsets(&self) -> u64 {
        let skipped = |batch: &VerifiedBatch| {
            i64::from(batch.header.last_offset_delta) + 1 - i64::from(batch.header.record_count)
        };
        self.batches.iter().map(skipped).sum::<i64>().unsigned_abs()
    }

    /// The producer and base sequence, if this is a single batch with a producer id. Idempotent
    /// producers send one batch per publish.
    #[inline]
    pub fn start(&self) -> Option<BatchStart> {
        self.summary.start
    }

    /// Replaces the producer's timestamps with the broker's append time, for topics that use
    /// `LogAppendTime`. The checksum covers the timestamp, so it is recomputed.
    #[must_use]
    pub fn with_append_time(self, append_time_ms: u64) -> Self {
        let timestamp = i64::try_from(append_time_ms).unwrap_or(i64::MAX);
        let mut bytes = match self.bytes.try_into_mut() {
            Ok(unique) => unique,
            Err(shared) => bytes::BytesMut::from(&shared[..]),
        };
        let mut batches = self.batches;
        for batch in &mut batches {
            let range = &mut bytes[batch.start..batch.end];
            corelog_batch::stamp_log_append_time(range, timestamp);
            if let Ok(header) = BatchHeader::parse(range) {
                batch.header = header;
            }
        }
        Self {
            bytes: bytes.freeze(),
            batches,
            summary: self.summary,
            references: self.references,
            mirror_source: self.mirror_source,
        }
    }

    /// Removes records from a single uncompressed batch. It keeps its offsets and sequences, as after a compaction.
    ///
    /// # Errors
    /// [`Rejection::InvalidRecord`] if a peer has forwarded records that cannot be parsed.
    pub(crate) fn without(self, removed: &[RepeatedRecord]) -> Result<Self, Rejection> {
        let mut removed = removed.iter().peekable();
        let mut budget_bytes = isize::MAX;
        let filtered = BatchFilter::new(&self.bytes, BATCH_BYTES_MAX).and_then(|mut filter| {
            filter.advance(&mut budget_bytes, |record| {
                let index = record.offset_delta.unsigned_abs();
                removed.next_if(|next| next.index == index).is_none()
            })
        });
        match filtered {
            Ok(Some(Filtered::Changed(batch))) => Ok(Self::from_internal(batch)),
            Ok(Some(Filtered::Empty)) => {
                Ok(Self::from_internal(empty_batch(&self.batches[0].header)))
            }
            _ => Err(Rejection::InvalidRecord),
        }
    }

    /// Whether every batch uses `codec`.
    #[inline]
    pub fn uses_codec(&self, codec: Codec) -> bool {
        self.batches
            .iter()
            .all(|batch| batch.header.codec() == Ok(codec))
    }

    /// The same records with another compression. This can take seconds, so it must not run on a core's thread.
    ///
    /// # Errors
    /// [`Rejection::MessageTooLarge`] if a batch grows beyond `batch_bytes_max`; [`Rejection::Overloaded`] if the encoder fails.
    pub fn recompress(
        mut self,
        compression: Compression,
        batch_bytes_max: usize,
    ) -> Result<Self, PublishRejection> {
        let mut bytes = bytes::BytesMut::new();
        for batch in &mut self.batches {
            let original = self.bytes.slice(batch.start..batch.end);
            let body = corelog_batch::decompress(&original, BATCH_DECOMPRESSED_BYTES_MAX)?;
            let encoded = corelog_batch::recompress(batch.header, &body, compression)
                .map_err(|_| Rejection::Overloaded)?;
            let batch_bytes = encoded.len();
            if batch_bytes > batch_bytes_max {
                return Err(BatchError::TooLarge {
                    batch_bytes,
                    batch_bytes_max,
                }
                .into());
            }
            batch.header = BatchHeader::parse(&encoded)?;
            batch.start = bytes.len();
            batch.end = bytes.len() + batch_bytes;
            bytes.unsplit(encoded);
        }
        self.bytes = bytes.freeze();
        Ok(self)
    }

    /// Returns the buffer and the batch ranges without cloning, so that a uniquely owned buffer
    /// stays uniquely owned.
    #[inline]
    pub fn into_buffer(self) -> BatchBuffer {
        BatchBuffer {
            bytes: self.bytes,
            batches: self.batches,
        }
    }

    /// A publish that stores nothing, and only asks whether the partition has the producer's `count` records from `start`.
    ///
    /// The rules of a topic may have changed since a producer's first attempt, whose response was lost. The leader answers an
    /// inquiry as it would the duplicate, or with [`NOT_STORED`]. It needs feature level 7.
    pub fn inquiry(start: BatchStart, count: NonZeroU32) -> Self {
        // The types of these numbers keep them within the range of their fields.
        let header = BatchHeader {
            producer_id: start.producer.id.get() as i64,
            producer_epoch: start.producer.epoch.get() as i16,
            base_sequence: start.sequence.get() as i32,
            ..placeholder(0, i32::try_from(count.get() - 1).unwrap_or(i32::MAX), 0)
        };
        Self::from_internal(empty_batch(&header))
    }

    /// Whether this is an [`Self::inquiry`]. No client can publish a batch that has a producer but no records.
    #[inline]
    pub fn is_inquiry(&self) -> bool {
        self.summary.records == 0 && self.summary.start.is_some()
    }

    /// Wraps one batch that the broker built itself.
    ///
    /// # Panics
    /// If the batch is invalid, which indicates a bug in the batch builder.
    pub fn from_internal(batch: Bytes) -> Self {
        let header = match corelog_batch::verify_stored_batch(&batch) {
            Ok(header) => header,
            Err(error) => panic_invalid_internal_batch(&error),
        };
        let batches = alloc::vec![VerifiedBatch {
            header,
            start: 0,
            end: batch.len()
        }];
        Self {
            bytes: batch,
            summary: Summary::of(&batches),
            batches,
            references: None,
            mirror_source: None,
        }
    }
}

/// Encodes only the bytes, or the array `[bytes, are_copies, payloads]` if there are references.
impl<C> Encode<C> for VerifiedBatches {
    fn encode<W: encode::Write>(
        &self,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        let Some(references) = &self.references else {
            return encoder.bytes(&self.bytes)?.ok();
        };
        encoder
            .array(3)?
            .bytes(&self.bytes)?
            .bool(references.are_copies)?;
        encoder.array(references.payloads.len() as u64)?;
        (references.payloads.iter())
            .try_for_each(|payload| reference::encode(payload, encoder, &mut ()))
    }
}

/// Verifies checksums and lengths again. The records were already validated by the broker that
/// received them from the producer.
impl<C> Decode<'_, C> for VerifiedBatches {
    fn decode(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Self, decode::Error> {
        let has_references = decoder.datatype()? == minicbor::data::Type::Array;
        if has_references && decoder.array()? != Some(3) {
            return Err(decode::Error::message(
                "a publish with references must have three fields",
            ));
        }
        let bytes = Bytes::copy_from_slice(decoder.bytes()?);
        let mut references = None;
        if has_references {
            let are_copies = decoder.bool()?;
            // An array of indefinite length fails the limit check.
            let count = decoder.array()?.unwrap_or(u64::MAX);
            crate::encoding::check_limit("reference count", count, UPLOADS_PER_BATCH_MAX as u64)?;
            let payloads = (0..count).map(|_| reference::decode(decoder, &mut ()));
            let payloads = payloads.collect::<Result<_, _>>()?;
            references = Some(Box::new(References {
                payloads,
                are_copies,
            }));
        }
        let mut batches = Vec::new();
        let mut start = 0;
        for batch in corelog_batch::batches(bytes.clone()) {
            let (_, batch) = batch.map_err(decode::Error::message)?;
            let header =
                corelog_batch::verify_stored_batch(&batch).map_err(decode::Error::message)?;
            let end = start + batch.len();
            batches.push(VerifiedBatch { header, start, end });
            start = end;
        }
        if !(1..=BATCHES_PER_PUBLISH_MAX).contains(&batches.len()) {
            return Err(decode::Error::message(
                "batch count of a publish is zero or exceeds the limit",
            ));
        }
        Ok(Self {
            bytes,
            summary: Summary::of(&batches),
            batches,
            references,
            mirror_source: None,
        })
    }
}

#[allow(clippy::panic)]
fn panic_invalid_internal_batch(error: &BatchError) -> ! {
    panic!("internally built batch is invalid: {error}")
}

/// The limits that a publish is validated against.
#[derive(Clone, Copy, Debug)]
pub struct PublishRules {
    /// Largest batch (topic setting `max.message.bytes`).
    pub batch_bytes_max: usize,
    /// Largest batch after decompression, in bytes.
    pub decompressed_bytes_max: usize,
    /// Largest record of a compressed batch, in bytes (`max.decompressed.message.bytes`).
    pub decompressed_record_bytes_max: usize,
    /// Whether every record must fit into a dead letter, because it pauses its key until it is redriven.
    pub is_ordered: bool,
    /// Maximum number of batches. A Kafka produce request has one per partition.
    pub batches_max: usize,
    /// The time of the publish, at which its relative delays start.
    pub received: Wall,
    /// Earliest and latest valid timestamp, inclusive, in milliseconds since the Unix epoch.
    pub timestamps_ms: (i64, i64),
    /// Latest valid `corelog.deliver-at` header, in milliseconds since the Unix epoch.
    pub deliver_at_ms_max: u64,
    /// The compression of stored batches; `None` keeps the producer's.
    pub compression: Option<Compression>,
    /// Whether every record must have a key, because the topic is compacted or has a deduplication window.
    pub requires_keys: bool,
    /// Whether the records keep the message ids that corelog has generated. Those of a mirror always do.
    pub generated_ids: GeneratedIds,
    /// Set for the batches of a mirror, which are validated as stored batches and may have the broker's headers.
    pub mirror_source: Option<TopicId>,
}

impl PublishRules {
    /// Accepts every publish that a log can store.
    pub const PERMISSIVE: Self = Self {
        batch_bytes_max: BATCH_BYTES_MAX,
        decompressed_bytes_max: BATCH_DECOMPRESSED_BYTES_MAX,
        decompressed_record_bytes_max: usize::MAX,
        is_ordered: false,
        batches_max: BATCHES_PER_PUBLISH_MAX,
        received: Wall(0),
        timestamps_ms: (i64::MIN, i64::MAX),
        deliver_at_ms_max: u64::MAX,
        compression: None,
        requires_keys: false,
        generated_ids: GeneratedIds::Intended,
        mirror_source: None,
    };

    /// The rules for publishing one batch to a topic at the time zero. See [`Self::at`].
    pub fn for_topic(settings: &TopicSettings) -> Self {
        // A delayed message is only in the topic until a group has read it, which a paused or a later group has not. The
        // last tenth of the retention is left for workers to process them.
        let delay_ms_max = match settings.retention().ms {
            Some(ms) if holds(Rule::DelayWithinRetention) => DELAY_MS_MAX.min(ms - ms / 10),
            _ => DELAY_MS_MAX,
        };
        Self {
            batch_bytes_max: settings.max_message_bytes as usize,
            decompressed_bytes_max: BATCH_DECOMPRESSED_BYTES_MAX,
            decompressed_record_bytes_max: settings.max_decompressed_bytes(),
            is_ordered: settings.contract().is_ordered(),
            batches_max: 1,
            received: Wall(0),
            timestamps_ms: match settings.timestamp_type {
                TimestampType::CreateTime => (
                    settings.timestamp_before_max_ms().saturating_neg(),
                    settings.timestamp_after_max_ms(),
                ),
                TimestampType::LogAppendTime => Self::PERMISSIVE.timestamps_ms,
            },
            deliver_at_ms_max: delay_ms_max,
            compression: settings.compression(),
            requires_keys: settings.is_compacted() || settings.deduplication_window_ms() > 0,
            generated_ids: GeneratedIds::Intended,
            mirror_source: None,
        }
    }

    /// Turns the rules for the time zero into those for `now`.
    #[inline]
    #[must_use]
    pub fn at(mut self, now: Wall) -> Self {
        debug_assert_eq!(self.received, Wall(0), "the rules are for another time");
        let (earliest_ms, latest_ms) = &mut self.timestamps_ms;
        if *earliest_ms != i64::MIN {
            *earliest_ms = earliest_ms.saturating_add_unsigned(now.0);
        }
        *latest_ms = latest_ms.saturating_add_unsigned(now.0);
        self.deliver_at_ms_max = self.deliver_at_ms_max.saturating_add(now.0);
        self.received = now;
        self
    }

    /// Checks the decompressed size of a record in a batch with `codec`.
    fn check_size(&self, record_bytes: usize, codec: Codec) -> Result<(), RecordError> {
        let bytes = record_bytes as u32;
        if record_bytes > self.decompressed_record_bytes_max && codec != Codec::None {
            let bytes_max = self.decompressed_record_bytes_max as u32;
            return Err(RecordError::TooLarge { bytes, bytes_max });
        }
        if record_bytes > ORDERED_RECORD_BYTES_MAX && self.is_ordered {
            let bytes_max = ORDERED_RECORD_BYTES_MAX as u32;
            return Err(RecordError::TooLargeToRedrive { bytes, bytes_max });
        }
        Ok(())
    }

    fn check_timestamps(&self, min_ms: i64, max_ms: i64) -> Result<(), PublishRejection> {
        let valid_ms = self.timestamps_ms;
        let (earliest_ms, latest_ms) = valid_ms;
        let too_early = Some(min_ms).filter(|ms| *ms < earliest_ms);
        let too_late = Some(max_ms).filter(|ms| *ms > latest_ms);
        if let Some(timestamp_ms) = too_early.or(too_late) {
            return Err(BatchError::TimestampRange {
                timestamp_ms,
                valid_ms,
            }
            .into());
        }
        Ok(())
    }

    /// `deliver_at_ms` is 0 without a delay, and `u64::MAX` for a malformed one. A delayed message is
    /// copied to a retry log, so every record of a batch with a delay must fit into one.
    fn check_delay(
        &self,
        deliver_at_ms: u64,
        mut record_lengths: impl Iterator<Item = usize>,
    ) -> Result<(), PublishRejection> {
        let is_too_large = |bytes| bytes + PARKED_MESSAGE_BYTES > COPY_BYTES_MAX;
        let cannot_be_parked = deliver_at_ms > 0 && record_lengths.any(is_too_large);
        let is_too_late = deliver_at_ms > self.deliver_at_ms_max;
        let is_malformed = deliver_at_ms == u64::MAX;
        if is_too_late && !is_malformed {
            return Err(PublishRejection {
                rejection: Rejection::InvalidDelay,
                error: Some(BatchError::DeliveryTime {
                    deliver_at_ms,
                    deliver_at_ms_max: self.deliver_at_ms_max,
                }),
            });
        }
        if is_too_late || cannot_be_parked {
            return Err(Rejection::InvalidDelay.into());
        }
        Ok(())
    }
}

/// A rejected publish, with details for diagnosing the producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishRejection {
    /// The error returned to the client.
    pub rejection: Rejection,
    /// The batch error that caused the rejection, if any.
    pub error: Option<BatchError>,
}

impl fmt::Display for PublishRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            Some(error) => error.fmt(f),
            None => self.rejection.fmt(f),
        }
    }
}

impl From<Rejection> for PublishRejection {
    fn from(rejection: Rejection) -> Self {
        Self {
            rejection,
            error: None,
        }
    }
}

impl From<BatchError> for PublishRejection {
    fn from(error: BatchError) -> Self {
        let rejection = match error.kind() {
            BatchErrorKind::CorruptMessage => Rejection::CorruptMessage,
            BatchErrorKind::MessageTooLarge => Rejection::MessageTooLarge,
            BatchErrorKind::UnsupportedCompression => Rejection::UnsupportedCompressionType,
            BatchErrorKind::InvalidTimestamp => Rejection::InvalidTimestamp,
            BatchErrorKind::InvalidRecord => Rejection::InvalidRecord,
        };
        Self {
            rejection,
            error: Some(error),
        }
    }
}

/// The result of one validation step.
#[derive(Debug)]
pub enum Progress {
    /// More data remains to be decompressed; call [`BatchValidator::step`] again.
    More,
    /// All batches are valid.
    Done(VerifiedBatches),
}

/// Validates a publish incrementally, so that a large compressed batch does not block its core.
#[derive(Debug)]
pub struct BatchValidator {
    bytes: Bytes,
    rules: PublishRules,
    batches: Vec<VerifiedBatch>,
    decompressor: Option<Decompressor>,
    decompressed_bytes: usize,
    /// The position in `bytes` up to which the batches and their records are valid.
    checked_end: usize,
    has_wrong_max_timestamp: bool,
    /// The codec of a batch that was decompressed to remove headers.
    removed_codec: Option<Codec>,
    references: Option<Box<References>>,
    keys: Option<KeyChecker>,
    invalid_record_limit: InvalidRecordLimit,
    invalid_records: Option<Box<InvalidRecords>>,
}

impl BatchValidator {
    /// Creates a validator for `bytes`, the record batches published to one partition.
    #[inline(always)]
    pub fn new(bytes: Bytes, rules: PublishRules) -> Self {
        Self {
            bytes,
            rules,
            batches: Vec::with_capacity(1),
            decompressor: None,
            decompressed_bytes: 0,
            checked_end: 0,
            has_wrong_max_timestamp: false,
            removed_codec: None,
            references: None,
            keys: None,
            invalid_record_limit: InvalidRecordLimit::default(),
            invalid_records: None,
        }
    }

    /// Also checks whether `routing` maps every key to `partition`. A foreign key is not a validation error, because only
    /// the leader knows whether the batch was stored before the key moved. `client_default` is the default hash of the
    /// producer's client library, if that is known.
    pub fn check_keys(
        &mut self,
        routing: KeyRouting,
        partition: u32,
        client_default: Option<KeyHash>,
    ) {
        self.keys = Some(KeyChecker::new(routing, partition, client_default));
    }

    /// Also finds all invalid records of a batch that is rejected, up to `limit`.
    #[inline]
    pub fn list_invalid_records(&mut self, limit: InvalidRecordLimit) {
        self.invalid_record_limit = limit;
    }

    /// The result of [`Self::list_invalid_records`], once the validation has failed.
    #[inline]
    pub fn take_invalid_records(&mut self) -> Option<Box<InvalidRecords>> {
        self.invalid_records.take()
    }

    /// The result of [`Self::check_keys`], once the validation is done.
    #[inline]
    pub fn key_check(&self) -> Option<KeyCheck> {
        self.keys.as_ref().map(KeyChecker::result)
    }

    /// The compression that the validated batches must have when they are stored, unless they can stay as they are.
    #[inline]
    pub fn compression(&self) -> Option<Compression> {
        let restored = self
            .removed_codec
            .map(|codec| Compression { codec, level: None });
        self.rules.compression.or(restored)
    }

    /// The bytes decompressed so far, including those of a batch that was rejected.
    #[inline]
    pub fn decompressed_bytes(&self) -> usize {
        self.decompressed_bytes
    }

    /// Whether the validator holds part of a decompressed batch.
    #[inline]
    pub fn is_decompressing(&self) -> bool {
        self.decompressor.is_some()
    }

    /// Frees a partly decompressed batch. The next step starts that batch again.
    pub fn release_memory(&mut self) {
        if let Some(decompressor) = self.decompressor.take() {
            self.decompressed_bytes -= decompressor.decompressed_bytes();
            self.batches.pop();
        }
    }

    /// Continues validation, decompressing up to approximately `budget_bytes`. A step that resumes a batch
    /// ends with it, which lets the caller wait without holding decompressed data.
    ///
    /// # Errors
    /// The first validation failure. No batch of the publish may then be appended.
    pub fn step(&mut self, mut budget_bytes: usize) -> Result<Progress, PublishRejection> {
        let is_resumed = self.is_decompressing();
        loop {
            if let Some(mut decompressor) = self.decompressor.take() {
                let earlier_bytes = decompressor.decompressed_bytes();
                let status = decompressor.advance(budget_bytes);
                self.decompressed_bytes += decompressor.decompressed_bytes() - earlier_bytes;
                match status? {
                    DecompressStatus::Pending => {
                        self.decompressor = Some(decompressor);
                        return Ok(Progress::More);
                    }
                    DecompressStatus::Done(body) => {
                        self.validate_records(&body)?;
                        budget_bytes = budget_bytes.saturating_sub(body.len());
                        // The step does not end before a batch that exceeds `batches_max`. `begin_batch` rejects it
                        // at once, so that the caller does not wait while it holds a rewritten, uncompressed batch.
                        let has_next = self.checked_end < self.bytes.len()
                            && self.batches.len() < self.rules.batches_max;
                        if (budget_bytes == 0 || is_resumed) && has_next {
                            return Ok(Progress::More);
                        }
                    }
                }
                continue;
            }
            if self.checked_end == self.bytes.len() {
                return self.finish();
            }
            self.begin_batch()?;
        }
    }

    /// Verifies the header and checksum of the next batch. Validates its records if it is
    /// uncompressed, and otherwise starts to decompress it.
    fn begin_batch(&mut self) -> Result<(), PublishRejection> {
        let batches_max = self.rules.batches_max.min(BATCHES_PER_PUBLISH_MAX);
        if self.batches.len() == batches_max {
            return Err(BatchError::BatchCount { batches_max }.into());
        }
        let start = self.checked_end;
        let declared_bytes = BatchHeader::parse(&self.bytes[start..])?.batch_bytes();
        // A truncated batch is passed on as it is, and fails the length check below.
        let end = self.bytes.len().min(start + declared_bytes);
        let batch = self.bytes.slice(start..end);
        let limits = BatchLimits {
            batch_bytes_max: self.rules.batch_bytes_max,
            ..BatchLimits::default()
        };
        let header = match self.rules.mirror_source {
            None => corelog_batch::verify_producer_batch(&batch, &limits)?,
            Some(_) => self.verify_mirrored(&batch, &limits)?,
        };
        // These ids are reserved for the dead-letter outboxes of the brokers.
        if batch_producer(&header).is_some_and(|producer| producer.id.is_outbox()) {
            return Err(Rejection::UnknownProducer.into());
        }
        self.batches.push(VerifiedBatch { header, start, end });
        if header.codec()? == Codec::None {
            self.validate_records(&batch[corelog_batch::HEADER_BYTES..])
        } else {
            self.decompressor = Some(Decompressor::new(
                &batch,
                self.rules.decompressed_bytes_max,
            )?);
            Ok(())
        }
    }

    /// Verifies a batch that was copied from another cluster, and enforces invariant 3.
    fn verify_mirrored(
        &self,
        batch: &[u8],
        limits: &BatchLimits,
    ) -> Result<BatchHeader, PublishRejection> {
        if batch.len() > limits.batch_bytes_max {
            return Err(Rejection::MessageTooLarge.into());
        }
        let header = corelog_batch::verify_stored_batch(batch)?;
        if header.record_count > limits.records_max {
            return Err(BatchError::TooManyRecords {
                record_count: header.record_count,
                records_max: limits.records_max,
            }
            .into());
        }
        let previous = self.batches.last().map(|batch| batch.header.next_offset());
        let first = self
            .batches
            .first()
            .map_or(header, |first| first.header)
            .base_offset;
        let is_valid = !header.has_producer_id()
            && !header.attributes.is_transactional()
            && !header.attributes.is_control()
            && header.next_offset().abs_diff(first) <= MIRRORED_SPAN_MAX
            && header.base_timestamp_ms.min(header.max_timestamp_ms) >= corelog_batch::NO_TIMESTAMP
            && header.next_offset() <= MIRRORED_OFFSET_MAX
            && previous.is_none_or(|next_offset| next_offset == header.base_offset);
        is_valid
            .then_some(header)
            .ok_or(Rejection::InvalidRecord.into())
    }

    /// Like [`Self::accept_records`], but also lists the invalid records of a rejected batch.
    #[inline(always)]
    fn validate_records(&mut self, body: &[u8]) -> Result<(), PublishRejection> {
        let Err(error) = self.accept_records(body) else {
            return Ok(());
        };
        // A client splits a batch that is too large, unless the response blames its records.
        if error.rejection == Rejection::MessageTooLarge {
            return Err(error);
        }
        let Some(batch) = self.batches.last() else {
            return Err(error);
        };
        let (invalid, timestamp_error) =
            InvalidRecords::find(&batch.header, body, &self.rules, self.invalid_record_limit);
        self.invalid_records = (!invalid.indexes.is_empty()).then(|| Box::new(invalid));
        // As in Kafka, an invalid timestamp in any record determines the error code of the batch.
        Err(timestamp_error.unwrap_or(error))
    }

    /// Checks the records of the last batch, whose uncompressed body is `body`, and collects their
    /// payload references. A batch of a client is rewritten in `bytes` if it has uploads, relative delays, copied ids
    /// or headers that only a broker may set.
    fn accept_records(&mut self, body: &[u8]) -> Result<(), PublishRejection> {
        let Some(batch) = self.batches.last_mut() else {
            return Err(Rejection::InvalidRecord.into());
        };
        let scan = corelog_batch::scan_records(&batch.header, body)?;
        let ids = self.rules.generated_ids;
        let has_copied_ids = scan.has_generated_ids && ids == GeneratedIds::Copied;
        let is_rewritten = self.rules.mirror_source.is_none()
            && (scan.has_uploads
                || scan.has_relative_delays
                || has_copied_ids
                || scan.reserved_header_at.is_some());
        // Headers that are removed do not count toward the limits.
        if !is_rewritten && let Some(error) = scan.header_error {
            return Err(error.into());
        }
        let codec = batch.header.codec()?;
        // No record is larger than the body, so an ordinary batch needs no pass over its records.
        if self.rules.check_size(body.len(), codec).is_err() {
            for (index, bytes) in (0..).zip(corelog_batch::record_lengths(body)) {
                let checked = self.rules.check_size(bytes, codec);
                checked.map_err(|cause| BatchError::Record { index, cause })?;
            }
        }
        if self.rules.requires_keys && scan.null_keys > 0 {
            let records = corelog_batch::record_refs(&batch.header, body);
            let index = records
                .flatten()
                .take_while(|record| record.key.is_some())
                .count() as u32;
            let cause = RecordError::NullKey;
            return Err(BatchError::Record { index, cause }.into());
        }
        if let Some(checker) = &mut self.keys {
            let records = corelog_batch::record_refs(&batch.header, body).flatten();
            checker.observe(records.filter_map(|record| record.key));
        }
        self.rules
            .check_timestamps(scan.min_timestamp_ms, scan.max_timestamp_ms)?;
        let received_ms = self.rules.received.0;
        let deliver_at_ms_max = if scan.has_relative_delays {
            let records = corelog_batch::record_refs(&batch.header, body).flatten();
            let times_ms = records.map(|record| delivery_time_ms(record.headers, received_ms));
            times_ms.max().unwrap_or(0)
        } else {
            scan.deliver_at_ms_max
        };
        if deliver_at_ms_max > 0 {
            self.rules
                .check_delay(deliver_at_ms_max, corelog_batch::record_lengths(body))?;
        }
        if self.rules.mirror_source.is_some() {
            if scan.reserved_header_at.is_some() {
                let records = corelog_batch::record_refs(&batch.header, body).flatten();
                let payloads =
                    records.filter_map(|record| PayloadRef::from_headers(record.headers));
                let references = &mut self.references.get_or_insert_default().payloads;
                for payload in payloads {
                    // Any number of records may share a payload.
                    if !references.contains(&payload) {
                        references.push(payload);
                    }
                    if references.len() > MIRRORED_PAYLOADS_MAX {
                        return Err(Rejection::InvalidRecord.into());
                    }
                }
            }
        } else if scan.reserved_header_at.is_some() && !holds(Rule::ForwardedHeadersRemoved) {
            // Reached only in a build with the `broken-rules` feature.
            return Err(Rejection::InvalidRecord.into());
        } else if is_rewritten {
            let bytes_max = if scan.has_uploads {
                // The batch grows by its references, and because it is no longer compressed.
                (2 * self.rules.batch_bytes_max + (1 << 20)).min(BATCH_BYTES_MAX)
            } else {
                self.removed_codec = self
                    .removed_codec
                    .or((codec != Codec::None).then_some(codec));
                BATCH_BYTES_MAX
            };
            let (stored, payloads) =
                rewrite_for_storage(&batch.header, body, bytes_max, received_ms, ids)?;
            if !payloads.is_empty() {
                let references = &mut self.references.get_or_insert_default().payloads;
                references.extend(payloads);
                if references.len() > UPLOADS_PER_BATCH_MAX {
                    return Err(Rejection::InvalidRecord.into());
                }
            }
            let before = &self.bytes[..batch.start];
            let after = &self.bytes[batch.end..];
            self.bytes = if before.is_empty() && after.is_empty() {
                stored.clone()
            } else {
                [before, &stored, after].concat().into()
            };
            batch.header = BatchHeader::parse(&stored)?;
            batch.end = batch.start + stored.len();
        }
        self.checked_end = batch.end;
        if !is_rewritten && batch.header.max_timestamp_ms != scan.max_timestamp_ms {
            batch.header.max_timestamp_ms = scan.max_timestamp_ms;
            self.has_wrong_max_timestamp = true;
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<Progress, PublishRejection> {
        if self.batches.is_empty() {
            let batches_max = self.rules.batches_max;
            return Err(BatchError::BatchCount { batches_max }.into());
        }
        let mut batches = core::mem::take(&mut self.batches);
        let mut bytes = core::mem::take(&mut self.bytes);
        if self.has_wrong_max_timestamp {
            bytes = rewrite_max_timestamps(&bytes, &mut batches);
        }
        assert_eq!(
            batches.last().map(|batch| batch.end),
            Some(bytes.len()),
            "unvalidated bytes after the last batch"
        );
        let references = self.references.take();
        Ok(Progress::Done(VerifiedBatches {
            bytes,
            summary: Summary::of(&batches),
            batches,
            references,
            mirror_source: self.rules.mirror_source.map(Box::new),
        }))
    }
}

/// Writes the actual max timestamp into each batch and recomputes its checksum, as Kafka brokers
/// do. Some clients leave the field unset, and timestamp lookups rely on it.
fn rewrite_max_timestamps(bytes: &[u8], batches: &mut [VerifiedBatch]) -> Bytes {
    const CRC: core::ops::Range<usize> = 17..21;
    const MAX_TIMESTAMP: core::ops::Range<usize> = 35..43;
    let mut out = bytes.to_vec();
    for batch in batches {
        let Some(range) = out.get_mut(batch.start..batch.end) else {
            continue;
        };
        range[MAX_TIMESTAMP].copy_from_slice(&batch.header.max_timestamp_ms.to_be_bytes());
        let crc = crc32c::crc32c(&range[corelog_batch::CRC_COVERS_FROM..]);
        range[CRC].copy_from_slice(&crc.to_be_bytes());
        batch.header.crc = crc;
    }
    Bytes::from(out)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use corelog_batch::{BatchBuilder, BatchOptions};

    const RULES: PublishRules = PublishRules {
        decompressed_bytes_max: BATCH_DECOMPRESSED_BYTES_MAX,
        batch_bytes_max: 1 << 20,
        decompressed_record_bytes_max: 1_000,
        is_ordered: false,
        batches_max: 2,
        received: Wall(0),
        timestamps_ms: (0, 1_000_000),
        deliver_at_ms_max: 0,
        compression: None,
        requires_keys: false,
        generated_ids: GeneratedIds::Intended,
        mirror_source: None,
    };

    fn batch(codec: Codec, timestamps: &[i64], value: &[u8]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            codec,
            ..BatchOptions::default()
        });
        for timestamp in timestamps {
            builder
                .append(*timestamp, Some(b"k"), Some(value), &[])
                .unwrap();
        }
        builder.build().unwrap().to_vec()
    }

    fn validate(bytes: Vec<u8>) -> Result<VerifiedBatches, Rejection> {
        let mut validator = BatchValidator::new(Bytes::from(bytes), RULES);
        for _ in 0..10_000 {
            if let Progress::Done(batches) = validator
                .step(64)
                .map_err(|rejection| rejection.rejection)?
            {
                return Ok(batches);
            }
        }
        panic!("validation did not terminate")
    }

    #[test]
    fn oversized_record_is_rejected_for_every_codec() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            assert!(
                validate(batch(codec, &[1, 2], &[7; 900])).is_ok(),
                "{codec:?}"
            );
            let rejected = validate(batch(codec, &[1, 2], &[7; 1_000]));
            assert_eq!(rejected.unwrap_err(), Rejection::InvalidRecord, "{codec:?}");
        }
    }

    #[test]
    fn decompression_budget_spans_batches() {
        let bytes = batch(Codec::Snappy, &[1], &[7; 400]).repeat(4);
        let mut validator = BatchValidator::new(bytes.into(), PublishRules::PERMISSIVE);
        assert!(matches!(validator.step(1_000), Ok(Progress::More)));
        assert!(matches!(validator.step(1_000), Ok(Progress::More)));
        assert!(!validator.is_decompressing());
        assert!(matches!(validator.step(1_000), Ok(Progress::Done(_))));
    }

    #[test]
    fn decompression_is_counted_once_and_also_for_a_rejected_batch() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let bytes = Bytes::from(batch(codec, &[1], &[7; 300_000]));
            let mut validator = BatchValidator::new(bytes, RULES);
            assert!(matches!(validator.step(100_000), Ok(Progress::More)));
            validator.release_memory();
            assert!(!validator.is_decompressing());
            assert!(validator.step(usize::MAX).is_err());
            assert!((300_000..300_100).contains(&validator.decompressed_bytes()));
        }
    }

    #[test]
    fn header_rules_apply_to_producers_and_mirrors() {
        use corelog_batch::headers::{APPLICATION_HEADERS_MAX, MESSAGE_ID, OBJECT};
        let too_many = Some(RecordError::TooManyHeaders);
        let repeated = |name| Some(RecordError::RepeatedHeader(name));
        for (name, count, cause) in [
            ("", APPLICATION_HEADERS_MAX, None),
            ("", APPLICATION_HEADERS_MAX + 1, too_many),
            (MESSAGE_ID, 2, repeated(MESSAGE_ID)),
            (OBJECT, 2, repeated(OBJECT)),
        ] {
            let header = corelog_batch::HeaderRef {
                key: name.as_bytes(),
                value: None,
            };
            let mut builder = BatchBuilder::new(BatchOptions::default());
            let headers = alloc::vec![header; count];
            builder.append(1, None, None, &[]).unwrap();
            builder.append(1, None, None, &headers).unwrap();
            let batch = builder.build().unwrap().freeze();
            for mirror_source in [None, Some(TopicId([1; 16]))] {
                let rules = PublishRules {
                    mirror_source,
                    ..PublishRules::PERMISSIVE
                };
                let result = BatchValidator::new(batch.clone(), rules).step(usize::MAX);
                // A producer's references are removed.
                let cause = if name != OBJECT || mirror_source.is_some() {
                    cause
                } else {
                    None
                };
                let expected = cause.map(|cause| BatchError::Record { index: 1, cause }.into());
                assert_eq!(result.err(), expected);
            }
        }
    }

    #[test]
    fn corrupt_compressed_body_is_rejected() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let mut bytes = batch(codec, &[1, 2, 3], &[7; 100]);
            let end = bytes.len();
            bytes[end - 9..].fill(0xff);
            let crc = crc32c::crc32c(&bytes[21..]);
            bytes[17..21].copy_from_slice(&crc.to_be_bytes());
            assert!(validate(bytes).is_err(), "{codec:?}");
        }
    }

    #[test]
    fn timestamp_too_far_in_future_is_rejected() {
        let latest_ms = 1_000_000;
        assert!(validate(batch(Codec::None, &[latest_ms], b"v")).is_ok());
        assert_eq!(
            validate(batch(Codec::None, &[1, latest_ms + 1], b"v")).unwrap_err(),
            Rejection::InvalidTimestamp
        );
    }

    #[test]
    fn delayed_record_must_fit_into_a_retry_log() {
        for (bytes, is_valid) in [(COPY_BYTES_MAX - 1_000, true), (COPY_BYTES_MAX, false)] {
            let mut builder = BatchBuilder::new(BatchOptions {
                batch_bytes_max: BATCH_BYTES_MAX,
                ..BatchOptions::default()
            });
            let delay = corelog_batch::HeaderRef {
                key: corelog_batch::headers::DELIVER_AT.as_bytes(),
                value: Some(b"1"),
            };
            let value = alloc::vec![0; bytes];
            builder.append(1, None, Some(&value), &[delay]).unwrap();
            let batch = builder.build().unwrap().freeze();
            let result = BatchValidator::new(batch, PublishRules::PERMISSIVE).step(usize::MAX);
            let rejection = result.err().map(|error| error.rejection);
            assert_eq!(rejection, (!is_valid).then_some(Rejection::InvalidDelay));
        }
    }

    #[test]
    fn record_of_an_ordered_topic_must_fit_into_a_dead_letter() {
        let fitting = ORDERED_RECORD_BYTES_MAX - 100;
        for (order, codec, sizes, is_valid) in [
            ("key", Codec::None, &[fitting, 1_000][..], true),
            ("key", Codec::None, &[1, COPY_BYTES_MAX - 1_000], false),
            ("partition", Codec::Zstd, &[COPY_BYTES_MAX], false),
            ("none", Codec::None, &[COPY_BYTES_MAX], true),
        ] {
            let mut builder = BatchBuilder::new(BatchOptions {
                codec,
                batch_bytes_max: BATCH_BYTES_MAX,
                ..BatchOptions::default()
            });
            for bytes in sizes {
                let value = alloc::vec![0; *bytes];
                builder.append(1, None, Some(&value), &[]).unwrap();
            }
            let configs = [("corelog.order".into(), Some(order.into()))];
            let (settings, _) = TopicSettings::default().with_configs(&configs).unwrap();
            let rules = PublishRules {
                batch_bytes_max: BATCH_BYTES_MAX,
                ..PublishRules::for_topic(&settings).at(Wall(1))
            };
            let batch = builder.build().unwrap().freeze();
            match BatchValidator::new(batch, rules).step(usize::MAX) {
                Ok(_) => assert!(is_valid, "{order} {sizes:?}"),
                Err(error) => assert!(
                    !is_valid && alloc::format!("{error}").contains("ordered topic"),
                    "{order} {sizes:?}: {error}"
                ),
            }
        }
    }

    #[test]
    fn wrong_max_timestamp_is_corrected() {
        let mut bytes = batch(Codec::None, &[5, 9, 7], b"v");
        bytes[35..43].copy_from_slice(&(-1_i64).to_be_bytes());
        let crc = crc32c::crc32c(&bytes[21..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        let checked = validate(bytes).unwrap();
        let header = corelog_batch::verify_stored_batch(checked.bytes()).unwrap();
        assert_eq!(header.max_timestamp_ms, 9);
        assert_eq!(checked.batches()[0].header, header);
    }

    #[test]
    fn excess_and_truncated_batches_are_rejected() {
        let single = batch(Codec::None, &[1], b"v");
        let three = [single.clone(), single.clone(), single.clone()].concat();
        assert_eq!(validate(three).unwrap_err(), Rejection::InvalidRecord);
        assert_eq!(
            validate([single.clone(), single.clone()].concat())
                .unwrap()
                .batches()
                .len(),
            2
        );
        assert!(validate(Vec::new()).is_err());
        for end in 1..single.len() {
            assert!(validate(single[..end].to_vec()).is_err());
        }
    }
}

/// Encodes a payload reference as its upload id, for use with `#[cbor(with)]`.
pub(crate) mod reference {
    use minicbor::encode::{Error, Write};
    use minicbor::{Decoder, Encoder};

    use super::PayloadRef;

    pub fn encode<C, W: Write>(
        reference: &PayloadRef,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), Error<W::Error>> {
        encoder.str(&reference.upload_id())?.ok()
    }

    pub fn decode<C>(
        decoder: &mut Decoder<'_>,
        _: &mut C,
    ) -> Result<PayloadRef, minicbor::decode::Error> {
        PayloadRef::from_upload_id(decoder.str()?.as_bytes())
            .ok_or_else(|| minicbor::decode::Error::message("malformed payload reference"))
    }
}

//! Converts fetched batches into batches for a mirror.
//!
//! Invariants:
//! 1. The output covers every offset once, in order. Markers, aborted records and removed records become placeholders.
//! 2. The output has no producer ids, which are valid only in the source.
//! 3. A record without a message id gets the one that the source derives from its topic id, partition and offset,
//!    unless its batch has a record that an id could take above a limit of the target.
//! 4. A record with a large payload refers to the copy in the target.
//! 5. Every record passes [`headers::check`].

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_batch::compaction::{empty_batch, placeholder, without_producer};
use corelog_batch::headers::{self, MESSAGE_ID, OBJECT, derived_message_id};
use corelog_batch::payload::{ObjectId, PayloadRef};
use corelog_batch::transaction::Visibility;
use corelog_batch::{
    BATCH_DECOMPRESSED_BYTES_MAX, BatchBuilder, BatchHeader, BatchOptions, COPY_BYTES_MAX, Codec,
    HEADER_BYTES, HeaderRef, NO_LEADER_EPOCH, NO_TIMESTAMP, RecordRef, record_refs,
};
use corelog_client::wire::FetchPartitionData;

use crate::error::MirrorError;

/// A record above this size gets no message id, in bytes. A smaller one stays below the limits for a batch and for a delayed
/// message, even with an id and without any gain from compression.
const EXTENDED_BYTES_MAX: usize = COPY_BYTES_MAX - (1 << 20);
/// A batch that is encoded again ends after this many bytes, before compression.
const ENCODED_BYTES_MAX: usize = 1 << 20;
/// The most offsets that one batch covers.
const SPAN_MAX: i64 = 1 << 30;

/// The copies in the target, by the id of the source's object.
pub type Copies = BTreeMap<ObjectId, PayloadRef>;

/// The batches of a fetch response.
#[derive(Debug, Default)]
pub struct Fetched {
    /// The verified batches that a `read_committed` consumer sees.
    pub visible: Vec<(BatchHeader, Bytes)>,
    /// The base offset of the first batch.
    pub start: Option<i64>,
    /// The offset after the last batch, or 0.
    pub end: i64,
}

impl Fetched {
    /// # Errors
    /// If a batch is corrupt.
    pub fn new(data: &FetchPartitionData) -> Result<Self, MirrorError> {
        let aborted = data.aborted_transactions.iter().flatten();
        let mut visibility = Visibility::new(
            aborted.map(|transaction| (transaction.producer_id, transaction.first_offset)),
        );
        let mut fetched = Self::default();
        for batch in corelog_batch::batches(data.records.to_bytes()) {
            let (_, batch) = batch.map_err(invalid)?;
            let header = corelog_batch::verify_stored_batch(&batch).map_err(invalid)?;
            fetched.start.get_or_insert(header.base_offset);
            fetched.end = header.next_offset();
            if visibility.is_visible(&header, &batch) && header.record_count > 0 {
                fetched.visible.push((header, batch));
            }
        }
        Ok(fetched)
    }

    /// The base offset of the batch that contains `offset`, if its records from there might not fit once they are
    /// compressed again.
    ///
    /// # Errors
    /// If that batch cannot be decoded.
    pub fn indivisible_batch_at(&self, offset: i64) -> Result<Option<i64>, MirrorError> {
        for (header, batch) in &self.visible {
            if (header.base_offset + 1..header.next_offset()).contains(&offset)
                && header.codec() != Ok(Codec::None)
                && has_large_record(&decompress(batch)?)
            {
                return Ok(Some(header.base_offset));
            }
        }
        Ok(None)
    }

    /// Calls `visit` for the records from `offset`, until it returns false.
    ///
    /// # Errors
    /// If a batch cannot be decoded.
    pub fn visit(
        &self,
        offset: i64,
        mut visit: impl FnMut(&BatchHeader, &RecordRef<'_>) -> bool,
    ) -> Result<(), MirrorError> {
        for (header, batch) in self
            .visible
            .iter()
            .filter(|(header, _)| header.next_offset() > offset)
        {
            let body = decompress(batch)?;
            for record in record_refs(header, &body) {
                let record = record.map_err(invalid)?;
                if record.offset(header) >= offset && !visit(header, &record) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// The parts of a record that are the same in both clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub offset: i64,
    pub timestamp_ms: i64,
    digest: u64,
}

impl Fingerprint {
    pub fn new(header: &BatchHeader, record: &RecordRef<'_>) -> Self {
        use std::hash::{DefaultHasher, Hash, Hasher};
        let mut hasher = DefaultHasher::new();
        let payload = PayloadRef::from_headers(record.headers.clone());
        let value = payload
            .as_ref()
            .map(|payload| &payload.sha256[..])
            .or(record.value);
        (record.key, value).hash(&mut hasher);
        Self {
            offset: record.offset(header),
            timestamp_ms: record.timestamp_ms(header).max(NO_TIMESTAMP),
            digest: hasher.finish(),
        }
    }
}

/// The converted batches of one partition.
#[derive(Debug)]
pub struct Converter {
    source_id: [u8; 16],
    partition: u32,
    /// The offset after the last batch.
    pub end: i64,
    pub batches: Vec<Bytes>,
    pub records: u64,
    pub bytes: usize,
}

impl Converter {
    /// Starts at `offset`.
    pub fn new(source_id: [u8; 16], partition: i32, offset: i64) -> Self {
        Self {
            source_id,
            partition: partition.unsigned_abs(),
            end: offset,
            batches: Vec::new(),
            records: 0,
            bytes: 0,
        }
    }

    /// Covers the offsets up to `offset` with placeholders.
    pub fn skip_to(&mut self, offset: i64) {
        while self.end < offset {
            let span = (offset - self.end).min(SPAN_MAX);
            let header = placeholder(self.end, (span - 1) as i32, NO_LEADER_EPOCH);
            self.emit(empty_batch(&header), self.end + span, 0);
        }
    }

    /// Adds the batches that follow these.
    pub fn extend(&mut self, next: Self) {
        self.end = next.end;
        self.records += next.records;
        self.bytes += next.bytes;
        self.batches.extend(next.batches);
    }

    fn emit(&mut self, batch: Bytes, end: i64, records: i32) {
        debug_assert!(
            BatchHeader::parse(&batch)
                .is_ok_and(|header| header.base_offset == self.end && header.next_offset() == end),
            "invariant 1 of the crate: a converted batch does not cover the offsets {}..{end}",
            self.end
        );
        self.end = end;
        self.records += u64::from(records.unsigned_abs());
        self.bytes += batch.len();
        self.batches.push(batch);
    }

    /// Converts the part of a batch that follows the earlier ones. Stops before the first record whose payload is not
    /// in `copies`, and returns whether the batch is complete.
    ///
    /// # Errors
    /// If the batch cannot be decoded or encoded.
    pub fn push(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        copies: &Copies,
    ) -> Result<bool, MirrorError> {
        if header.next_offset() <= self.end {
            return Ok(true);
        }
        let body = decompress(batch)?;
        let is_near_limit = has_large_record(&body);
        let needs_id = |record: &RecordRef<'_>| !is_near_limit && !has_id(record);
        let mut is_portable = header.base_offset >= self.end;
        for record in record_refs(header, &body) {
            let record = record.map_err(invalid)?;
            is_portable = is_portable
                && !needs_id(&record)
                && PayloadRef::from_headers(record.headers.clone()).is_none();
        }
        if is_portable {
            self.skip_to(header.base_offset);
            let batch = without_producer(*header, batch);
            self.emit(batch, header.next_offset(), header.record_count);
            return Ok(true);
        }
        let options = BatchOptions {
            codec: header.codec().map_err(invalid)?,
            batch_bytes_max: HEADER_BYTES + BATCH_DECOMPRESSED_BYTES_MAX,
            ..BatchOptions::default()
        };
        let start = self.end;
        let mut open = None::<(i64, BatchBuilder)>;
        let mut base_timestamp_ms = 0;
        let records = record_refs(header, &body).map_while(Result::ok);
        for record in records.filter(|record| record.offset(header) >= start) {
            let offset = record.offset(header);
            let copy = match PayloadRef::from_headers(record.headers.clone()) {
                None => None,
                Some(payload) => match copies.get(&payload.id) {
                    Some(copy) => Some((copy.to_json(), copy.upload_id())),
                    None => return self.finish(header, open).map(|()| false),
                },
            };
            let timestamp_ms = record.timestamp_ms(header).max(NO_TIMESTAMP);
            let is_full = |(base, builder): &mut (i64, BatchBuilder)| {
                builder.bytes() + record.content_bytes() > ENCODED_BYTES_MAX
                    || timestamp_ms.checked_sub(base_timestamp_ms).is_none()
                    || !builder.skip_to((offset - *base).unsigned_abs())
            };
            let full = open.take_if(is_full);
            self.finish(header, full)?;
            let id = needs_id(&record)
                .then(|| derived_message_id(&self.source_id, self.partition, offset as u64));
            let object = copy.as_ref().map(|(_, upload_id)| upload_id.as_bytes());
            let headers = record.headers.clone().map(|header| HeaderRef {
                key: header.key,
                value: if header.key == OBJECT.as_bytes() {
                    object.or(header.value)
                } else {
                    header.value
                },
            });
            let id = id.as_ref().map(|id| HeaderRef {
                key: MESSAGE_ID.as_bytes(),
                value: Some(id.as_bytes()),
            });
            let value = copy
                .as_ref()
                .map(|(reference, _)| reference.as_bytes())
                .or(record.value);
            let headers = headers::without_repeats(headers.chain(id));
            let (_, builder) = open.get_or_insert_with(|| {
                base_timestamp_ms = timestamp_ms;
                (offset, BatchBuilder::new(options))
            });
            let appended = builder.append_with(timestamp_ms, record.key, value, headers);
            appended.map_err(invalid)?;
        }
        self.finish(header, open).map(|()| true)
    }

    /// Encodes records of the batch with the header `source`.
    fn finish(
        &mut self,
        source: &BatchHeader,
        open: Option<(i64, BatchBuilder)>,
    ) -> Result<(), MirrorError> {
        let Some((base, builder)) = open else {
            return Ok(());
        };
        let mut batch = builder.build().map_err(invalid)?;
        corelog_batch::stamp(&mut batch, base, NO_LEADER_EPOCH);
        if source.attributes.is_log_append_time() {
            corelog_batch::stamp_log_append_time(&mut batch, source.max_timestamp_ms);
        }
        let header = BatchHeader::parse(&batch).map_err(invalid)?;
        self.skip_to(base);
        self.emit(batch.freeze(), header.next_offset(), header.record_count);
        Ok(())
    }
}

fn decompress(batch: &Bytes) -> Result<Bytes, MirrorError> {
    corelog_batch::decompress(batch, BATCH_DECOMPRESSED_BYTES_MAX).map_err(invalid)
}

/// Whether a decompressed batch has a record that is certain to fit only in its original encoding.
fn has_large_record(body: &Bytes) -> bool {
    corelog_batch::record_lengths(body).any(|bytes| bytes > EXTENDED_BYTES_MAX)
}

fn has_id(record: &RecordRef<'_>) -> bool {
    headers::message_id(record.headers.clone()).is_some()
}

fn invalid(error: impl std::fmt::Display) -> MirrorError {
    MirrorError::new(format!("failed to convert a batch: {error}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A compacted, compressed batch of a producer, with records at the offsets 10, 12 and 15. The last has a payload.
    fn source() -> (BatchHeader, Bytes) {
        let mut builder = BatchBuilder::new(BatchOptions {
            codec: Codec::Lz4,
            producer_id: 7,
            producer_epoch: 0,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        });
        let object = PayloadRef::default().upload_id();
        for (delta, name, value) in [(0, "a", ""), (2, MESSAGE_ID, "own"), (5, OBJECT, &object)] {
            let header = HeaderRef {
                key: name.as_bytes(),
                value: Some(value.as_bytes()),
            };
            builder.skip_to(delta);
            builder
                .append(9, Some(b"k"), Some(b"v"), &[header])
                .unwrap();
        }
        let mut batch = builder.build().unwrap();
        corelog_batch::stamp(&mut batch, 10, 3);
        (BatchHeader::parse(&batch).unwrap(), batch.freeze())
    }

    /// The offset, the message id and the object of each record. Checks invariants 1 and 2.
    fn decode(converter: &Converter, start: i64) -> Vec<(i64, String, Option<ObjectId>)> {
        let mut end = start;
        let mut found = Vec::new();
        for batch in &converter.batches {
            let header = corelog_batch::verify_stored_batch(batch).unwrap();
            assert_eq!((header.base_offset, header.producer_id), (end, -1));
            end = header.next_offset();
            let body = corelog_batch::decompress(batch, 1 << 20).unwrap();
            found.extend(
                record_refs(&header, &body)
                    .map(Result::unwrap)
                    .map(|record| {
                        let id = corelog_batch::headers::last(record.headers.clone(), MESSAGE_ID)
                            .unwrap();
                        assert_eq!(headers::check(record.headers.clone()), Ok(()));
                        let object = PayloadRef::from_headers(record.headers.clone())
                            .map(|payload| payload.id);
                        (
                            record.offset(&header),
                            String::from_utf8(id.into()).unwrap(),
                            object,
                        )
                    }),
            );
        }
        assert_eq!(end, converter.end);
        found
    }

    #[test]
    fn batch_that_an_id_could_take_above_a_limit_is_not_extended() {
        let value = vec![0; EXTENDED_BYTES_MAX];
        let mut builder = BatchBuilder::new(BatchOptions {
            batch_bytes_max: corelog_batch::BATCH_BYTES_MAX,
            ..BatchOptions::default()
        });
        builder.append(9, None, None, &[]).unwrap();
        builder.append(9, None, Some(&value), &[]).unwrap();
        let batch = builder.build().unwrap().freeze();
        let header = BatchHeader::parse(&batch).unwrap();
        for start in [0, 1] {
            let mut converter = Converter::new([1; 16], 4, start);
            assert!(converter.push(&header, &batch, &Copies::new()).unwrap());
            assert!(converter.end == 2 && converter.bytes <= batch.len());
        }
    }

    #[test]
    fn timestamps_whose_difference_overflows_are_in_separate_batches() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for timestamp_ms in [0, NO_TIMESTAMP, i64::MAX] {
            builder.append(timestamp_ms, None, None, &[]).unwrap();
        }
        let batch = builder.build().unwrap().freeze();
        let mut converter = Converter::new([1; 16], 0, 1);
        let pushed = converter.push(&BatchHeader::parse(&batch).unwrap(), &batch, &Copies::new());
        assert!(pushed.unwrap());
        assert_eq!(decode(&converter, 1).len(), 2);
    }

    #[test]
    fn conversion_resumes_at_any_offset_and_waits_for_payloads() {
        let (header, batch) = source();
        let copy = PayloadRef {
            id: ObjectId([5; 16]),
            ..PayloadRef::default()
        };
        let copies = Copies::from([(ObjectId::default(), copy.clone())]);
        let id = |offset| derived_message_id(&[1; 16], 4, offset);
        let all = [
            (10, id(10), None),
            (12, "own".into(), None),
            (15, id(15), Some(copy.id)),
        ];
        for start in 0..=15 {
            let mut converter = Converter::new([1; 16], 4, start);
            assert!(!converter.push(&header, &batch, &Copies::new()).unwrap());
            assert!(converter.end <= 15);
            assert!(converter.push(&header, &batch, &copies).unwrap());
            converter.skip_to(5 * SPAN_MAX);
            let expected = Vec::from_iter(all.iter().filter(|record| record.0 >= start).cloned());
            assert_eq!(decode(&converter, start), expected);
        }
    }
}

//! Decodes the records of a decompressed batch body.
//!
//! Invariants:
//!
//! 1. Every returned record is fully validated: its key, value and headers are in bounds, and its
//!    fields fill its declared length exactly.
//! 2. Offset deltas strictly increase and never exceed the batch's last offset delta. In a verified
//!    producer batch (count = last delta + 1), they are therefore consecutive from 0.
//! 3. Record iterators report no lower size bound, because the record count is untrusted and
//!    `collect` would preallocate for it.

use std::iter::FusedIterator;

use bytes::Bytes;

use crate::error::{BatchError, RecordError};
use crate::header::{BatchHeader, NO_TIMESTAMP};
use crate::header_ref::HeaderRef;
use crate::headers::{self, DELIVER_AT, number};
use crate::varint::{Reader, put_nullable};

/// A record that borrows its fields from the body.
#[derive(Clone, Debug)]
pub struct RecordRef<'a> {
    /// Offset relative to the batch's base offset.
    pub offset_delta: i32,
    /// Milliseconds after the batch's base timestamp; may be negative.
    pub timestamp_delta: i64,
    /// The key, or `None` if it is null.
    pub key: Option<&'a [u8]>,
    /// Value; `None` is a tombstone on a compacted topic.
    pub value: Option<&'a [u8]>,
    /// The validated headers.
    pub headers: HeaderRefs<'a>,
}

impl RecordRef<'_> {
    /// Total size of the key, value, header keys and header values in bytes, excluding framing.
    pub fn content_bytes(&self) -> usize {
        let headers: usize = self
            .headers
            .clone()
            .map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len))
            .sum();
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len) + headers
    }

    /// Offset of the record.
    pub fn offset(&self, header: &BatchHeader) -> i64 {
        offset(header, self.offset_delta)
    }

    /// Timestamp of the record in milliseconds. With `LogAppendTime`, this is the batch's max
    /// timestamp.
    pub fn timestamp_ms(&self, header: &BatchHeader) -> i64 {
        timestamp_ms(header, self.timestamp_delta)
    }
}

/// A record whose fields share the body's memory.
#[derive(Clone, Debug)]
pub struct Record {
    /// Offset relative to the batch's base offset.
    pub offset_delta: i32,
    /// Milliseconds after the batch's base timestamp; may be negative.
    pub timestamp_delta: i64,
    /// The key, or `None` if it is null.
    pub key: Option<Bytes>,
    /// Value; `None` is a tombstone on a compacted topic.
    pub value: Option<Bytes>,
    /// The validated headers.
    pub headers: RecordHeaders,
}

impl Record {
    /// Offset of the record.
    pub fn offset(&self, header: &BatchHeader) -> i64 {
        offset(header, self.offset_delta)
    }

    /// Timestamp of the record in milliseconds. With `LogAppendTime`, this is the batch's max
    /// timestamp.
    pub fn timestamp_ms(&self, header: &BatchHeader) -> i64 {
        timestamp_ms(header, self.timestamp_delta)
    }
}

/// A record header that shares the body's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The header name. UTF-8 by convention, but not validated.
    pub key: Bytes,
    /// The value, or `None` if it is null.
    pub value: Option<Bytes>,
}

/// Iterator over the validated headers of a record.
#[derive(Clone, Debug)]
pub struct HeaderRefs<'a> {
    reader: Reader<'a>,
    remaining: usize,
}

impl<'a> Iterator for HeaderRefs<'a> {
    type Item = HeaderRef<'a>;

    fn next(&mut self) -> Option<HeaderRef<'a>> {
        self.remaining = self.remaining.checked_sub(1)?;
        read_header(&mut self.reader).ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // The count was validated when the record was decoded.
        (self.remaining, Some(self.remaining))
    }
}

impl ExactSizeIterator for HeaderRefs<'_> {}

/// The validated headers of a record, sharing the body's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordHeaders {
    bytes: Bytes,
    count: usize,
}

impl<'a> FromIterator<HeaderRef<'a>> for RecordHeaders {
    fn from_iter<I: IntoIterator<Item = HeaderRef<'a>>>(headers: I) -> Self {
        let mut bytes = Vec::new();
        let mut count = 0;
        for header in headers {
            crate::varint::put_nullable(&mut bytes, Some(header.key));
            crate::varint::put_nullable(&mut bytes, header.value);
            count += 1;
        }
        let bytes = bytes.into();
        Self { bytes, count }
    }
}

impl RecordHeaders {
    /// Validates the output of [`Self::encoded`]. Returns `None` if it is malformed.
    pub fn from_encoded(bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(&bytes);
        let mut count = 0;
        while reader.remaining() > 0 {
            read_header(&mut reader).ok()?;
            count += 1;
        }
        Some(Self { bytes, count })
    }

    /// The headers as they are encoded in a record, without their count.
    pub fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    /// The first `count` headers.
    #[must_use]
    pub fn prefix(&self, count: usize) -> Self {
        let mut rest = self.refs();
        let count = rest.by_ref().take(count).count();
        let bytes = self
            .bytes
            .slice(..self.bytes.len() - rest.reader.remaining());
        Self { bytes, count }
    }

    /// A copy without the headers that have this name.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        let mut bytes = Vec::new();
        let mut count = 0;
        for header in self.refs().filter(|header| header.key != name.as_bytes()) {
            put_nullable(&mut bytes, Some(header.key));
            put_nullable(&mut bytes, header.value);
            count += 1;
        }
        let bytes = bytes.into();
        Self { bytes, count }
    }

    /// Number of headers.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the record has no headers.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Iterates over borrowed headers.
    pub fn refs(&self) -> HeaderRefs<'_> {
        HeaderRefs {
            reader: Reader::new(&self.bytes),
            remaining: self.count,
        }
    }

    /// Iterates over headers that share the body's memory.
    pub fn iter(&self) -> impl Iterator<Item = Header> + '_ {
        self.refs().map(|header| Header {
            key: self.bytes.slice_ref(header.key),
            value: header.value.map(|value| self.bytes.slice_ref(value)),
        })
    }
}

/// Iterates over the records of a decompressed body without copying or allocating.
///
/// Iteration stops after the first error. If there is no error, the body contained exactly the
/// number of records declared in the header.
pub fn record_refs<'a>(header: &BatchHeader, body: &'a [u8]) -> RecordRefs<'a> {
    RecordRefs {
        reader: Reader::new(body),
        cursor: Cursor::new(header),
    }
}

/// Like [`record_refs`], but yields owned records that share the body's memory.
pub fn records(header: &BatchHeader, body: Bytes) -> Records {
    Records {
        position: 0,
        cursor: Cursor::new(header),
        body,
    }
}

/// The iteration state and the valid offset deltas for the next record.
#[derive(Clone, Debug)]
struct Cursor {
    index: u32,
    record_count: u32,
    offset_delta_min: i32,
    last_offset_delta: i32,
    ended: bool,
}

impl Cursor {
    fn new(header: &BatchHeader) -> Self {
        Cursor {
            index: 0,
            record_count: u32::try_from(header.record_count).unwrap_or(0),
            offset_delta_min: 0,
            last_offset_delta: header.last_offset_delta,
            ended: false,
        }
    }

    #[inline(always)]
    fn next<'a>(&mut self, reader: &mut Reader<'a>) -> Option<Result<RecordRef<'a>, BatchError>> {
        if self.ended {
            return None;
        }
        if self.index == self.record_count {
            self.ended = true;
            return self.check_end(reader).err().map(Err);
        }
        let start = *reader;
        let record = self.advance(reader);
        self.ended = record.is_none();
        Some(record.ok_or_else(|| self.clone().explain(start)))
    }

    /// Reads the next record, or returns `None` if it is invalid. Carrying the error through would double the time of a scan.
    #[inline(always)]
    fn advance<'a>(&mut self, reader: &mut Reader<'a>) -> Option<RecordRef<'a>> {
        let record = self.read(reader).ok()?;
        self.offset_delta_min = record.offset_delta.saturating_add(1);
        self.index += 1;
        Some(record)
    }

    /// The error of the record at `reader`, which [`Self::advance`] has refused.
    #[cold]
    #[inline(never)]
    fn explain(self, mut reader: Reader<'_>) -> BatchError {
        match self.read(&mut reader) {
            Err(cause) => self.error(cause),
            Ok(_) => unreachable!("a valid record was refused"),
        }
    }

    #[inline(always)]
    fn read<'a>(&self, reader: &mut Reader<'a>) -> Result<RecordRef<'a>, RecordError> {
        let record = read_record(reader)?;
        let delta = record.offset_delta;
        if delta < self.offset_delta_min || delta > self.last_offset_delta {
            let valid = (self.offset_delta_min, self.last_offset_delta);
            return Err(RecordError::OffsetDelta { delta, valid });
        }
        Ok(record)
    }

    #[inline(always)]
    fn check_end(&self, reader: &Reader<'_>) -> Result<(), BatchError> {
        match reader.remaining() {
            0 => Ok(()),
            bytes => Err(self.error(RecordError::BytesAfterLastRecord(bytes as u32))),
        }
    }

    fn error(&self, cause: RecordError) -> BatchError {
        BatchError::Record {
            index: self.index,
            cause,
        }
    }
}

/// Iterator over borrowed records; see [`record_refs`].
#[derive(Clone, Debug)]
pub struct RecordRefs<'a> {
    reader: Reader<'a>,
    cursor: Cursor,
}

impl RecordRefs<'_> {
    /// The size of the records that have not been returned yet, in bytes.
    pub fn remaining_bytes(&self) -> usize {
        self.reader.remaining()
    }
}

impl<'a> Iterator for RecordRefs<'a> {
    type Item = Result<RecordRef<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.cursor.next(&mut self.reader)
    }
}

impl FusedIterator for RecordRefs<'_> {}

/// Iterator over records that share the body's memory; see [`records()`].
#[derive(Clone, Debug)]
pub struct Records {
    body: Bytes,
    position: usize,
    cursor: Cursor,
}

/// A record with its encoding.
pub(crate) struct EncodedRecord<'a> {
    pub record: RecordRef<'a>,
    pub encoded: &'a [u8],
    /// The encoding of all records before it.
    pub earlier: &'a [u8],
}

impl Records {
    pub(crate) fn next_encoded(&mut self) -> Option<Result<EncodedRecord<'_>, BatchError>> {
        let (earlier, rest) = self.body.split_at_checked(self.position)?;
        let mut reader = Reader::new(rest);
        let record = self.cursor.next(&mut reader)?;
        let encoded = &rest[..rest.len() - reader.remaining()];
        self.position += encoded.len();
        Some(record.map(|record| EncodedRecord {
            record,
            encoded,
            earlier,
        }))
    }
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut reader = Reader::new(self.body.get(self.position..).unwrap_or_default());
        let record = self.cursor.next(&mut reader)?;
        self.position = self.body.len() - reader.remaining();
        Some(record.map(|record| Record {
            offset_delta: record.offset_delta,
            timestamp_delta: record.timestamp_delta,
            key: record.key.map(|key| self.body.slice_ref(key)),
            value: record.value.map(|value| self.body.slice_ref(value)),
            headers: RecordHeaders {
                bytes: self.body.slice_ref(record.headers.reader.rest()),
                count: record.headers.remaining,
            },
        }))
    }
}

impl FusedIterator for Records {}

#[inline(always)]
fn read_record<'a>(body: &mut Reader<'a>) -> Result<RecordRef<'a>, RecordError> {
    let length = body.length()?.map_err(RecordError::Length)?;
    if length > body.remaining() {
        return Err(RecordError::Truncated);
    }
    let mut reader = Reader::new(body.take(length)?);
    // Record attributes are currently unused. Kafka also ignores them.
    reader.byte()?;
    let timestamp_delta = reader.varlong()?;
    let offset_delta = reader.varint()?;
    let key = reader.nullable_bytes()?;
    let value = reader.nullable_bytes()?;
    let count = reader.length()?.map_err(RecordError::HeaderCount)?;
    // A header needs at least two bytes for its key and value lengths.
    if count > reader.remaining() / 2 {
        return Err(RecordError::HeaderCount(count as i32));
    }
    let headers = HeaderRefs {
        reader,
        remaining: count,
    };
    if reader.remaining() > 0 {
        check_headers(reader, count)?;
    }
    Ok(RecordRef {
        offset_delta,
        timestamp_delta,
        key,
        value,
        headers,
    })
}

/// Checks that `count` headers fill the rest of a record.
fn check_headers(mut reader: Reader<'_>, count: usize) -> Result<(), RecordError> {
    for _ in 0..count {
        read_header(&mut reader)?;
    }
    match reader.remaining() {
        0 => Ok(()),
        bytes => Err(RecordError::BytesAfterFields(bytes as u32)),
    }
}

fn read_header<'a>(reader: &mut Reader<'a>) -> Result<HeaderRef<'a>, RecordError> {
    let key = reader.nullable_bytes()?.ok_or(RecordError::HeaderKey)?;
    let value = reader.nullable_bytes()?;
    Ok(HeaderRef { key, value })
}

fn offset(header: &BatchHeader, offset_delta: i32) -> i64 {
    header.base_offset.saturating_add(i64::from(offset_delta))
}

fn timestamp_ms(header: &BatchHeader, timestamp_delta: i64) -> i64 {
    if header.attributes.is_log_append_time() {
        header.max_timestamp_ms
    } else {
        header.base_timestamp_ms.saturating_add(timestamp_delta)
    }
}

/// Statistics collected by [`scan_records`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordScan {
    /// Smallest timestamp in milliseconds; `i64::MAX` if no record has a timestamp.
    pub min_timestamp_ms: i64,
    /// Largest timestamp in milliseconds; -1 without records.
    pub max_timestamp_ms: i64,
    /// Number of records without a key. Compacted topics reject such records.
    pub null_keys: u32,
    /// The latest [`DELIVER_AT`] header in milliseconds; 0 without one, and `u64::MAX` if one is malformed.
    pub deliver_at_ms_max: u64,
    /// Whether a record has the header [`headers::DELAY_MS`].
    pub has_relative_delays: bool,
    /// Whether a record has the header [`crate::headers::UPLOAD_ID`].
    pub has_uploads: bool,
    /// Whether a record has a header for which [`headers::is_generated_id`] holds.
    pub has_generated_ids: bool,
    /// Offset delta of the first record with a header that only a broker may set.
    pub reserved_header_at: Option<i32>,
    /// The error for the first record that fails [`headers::check`]. Such a record can be read, but
    /// must not be stored.
    pub header_error: Option<BatchError>,
}

/// Validates every record of a decompressed body and collects statistics. Does not allocate.
///
/// # Errors
///
/// [`BatchError::Record`] for the first invalid record.
pub fn scan_records(header: &BatchHeader, body: &[u8]) -> Result<RecordScan, BatchError> {
    let mut scan = RecordScan {
        min_timestamp_ms: i64::MAX,
        max_timestamp_ms: NO_TIMESTAMP,
        null_keys: 0,
        deliver_at_ms_max: 0,
        has_relative_delays: false,
        has_uploads: false,
        has_generated_ids: false,
        reserved_header_at: None,
        header_error: None,
    };
    let (mut cursor, mut reader) = (Cursor::new(header), Reader::new(body));
    while cursor.index < cursor.record_count {
        let start = reader;
        let Some(record) = cursor.advance(&mut reader) else {
            return Err(cursor.explain(start));
        };
        if record.headers.remaining > 0 {
            scan.add_headers(
                record.headers.clone(),
                cursor.index - 1,
                record.offset_delta,
            );
        }
        let timestamp_ms = record.timestamp_ms(header);
        if timestamp_ms != NO_TIMESTAMP {
            scan.min_timestamp_ms = scan.min_timestamp_ms.min(timestamp_ms);
        }
        scan.max_timestamp_ms = scan.max_timestamp_ms.max(timestamp_ms);
        scan.null_keys += u32::from(record.key.is_none());
    }
    cursor.check_end(&reader)?;
    Ok(scan)
}

impl RecordScan {
    /// Notes the headers of the record with this index and offset delta.
    #[inline(never)]
    fn add_headers(&mut self, all: HeaderRefs<'_>, index: u32, offset_delta: i32) {
        if all.len() > 1
            && let Err(cause) = headers::check(all.clone())
        {
            self.header_error
                .get_or_insert(BatchError::Record { index, cause });
        }
        for HeaderRef { key, value } in all {
            self.has_relative_delays |= key == headers::DELAY_MS.as_bytes();
            self.has_uploads |= key == headers::UPLOAD_ID.as_bytes();
            self.has_generated_ids |= headers::is_generated_id(HeaderRef { key, value });
            if headers::is_reserved(key) {
                self.reserved_header_at.get_or_insert(offset_delta);
            }
            if key == DELIVER_AT.as_bytes() {
                let time_ms = value.and_then(number).unwrap_or(u64::MAX);
                self.deliver_at_ms_max = self.deliver_at_ms_max.max(time_ms);
            }
        }
    }
}

/// The length field of each record in a decompressed body, in bytes. Stops at a malformed record.
pub fn record_lengths(body: &[u8]) -> impl Iterator<Item = usize> {
    let mut reader = Reader::new(body);
    std::iter::from_fn(move || {
        let length = reader.length().ok()?.ok()?;
        reader.take(length).ok().map(<[u8]>::len)
    })
}

//! Conversion of fetched record batches to messages, and of messages to JSON.
//!
//! Invariants:
//!
//! 1. [`MessageReader::read_records`] returns the start offset for the next read. Every earlier
//!    record was returned, precedes the requested offset, is not selected, or is not visible.
//! 2. A batch decompresses to at most `BATCH_DECOMPRESSED_BYTES_MAX` bytes. A larger or unreadable
//!    batch ends the read of its partition and does not affect other partitions.
//! 3. Headers stay encoded until they are written as JSON. A message counts toward the size limit with at
//!    least half of its JSON, so that empty headers and escapes are not free.
//! 4. A reader with a filter starts no batch after [`SCAN_BYTES_MAX`], however few records match.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use base64::display::Base64Display;
use bytes::Bytes;
use corelog_api::messages::{Delivery, Envelope, MessageTransaction};
use corelog_batch::payload::PayloadRef;
use corelog_batch::transaction::Visibility;
use corelog_batch::{
    BatchError, BatchErrorKind, BatchHeader, Batches, Codec, DecompressStatus, Decompressor,
    HeaderRef, Record, RecordHeaders, headers, records,
};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::limits::BATCH_DECOMPRESSED_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::share::LeasedRange;
use serde::{Serialize, Serializer};

use super::MESSAGE_ID_HEADER;
use super::body::BASE64;
use super::filter::Filter;
use super::limits::SCAN_BYTES_MAX;
use super::payloads::PayloadLink;

/// The JSON of a header with an empty name and a null value, in bytes.
const HEADER_JSON_BYTES: usize = r#"{"name":"","value":null},"#.len();

/// The approximate size of a message's field names, position and receipt in JSON, in bytes.
const MESSAGE_JSON_BYTES: usize = 384;

/// The approximate size of an envelope in JSON, in bytes.
const ENVELOPE_JSON_BYTES: usize = 288;

/// The HTTP representation of a record. Its byte fields are slices of the decompressed batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp, or `None` if the producer did not set one.
    pub timestamp_ms: Option<u64>,
    /// The key.
    pub key: Option<Bytes>,
    /// See [`headers::stable_message_id`]. Only a dead letter without content may have none.
    pub message_id: Option<String>,
    /// All headers of the record. The JSON omits those that it has fields for.
    pub headers: RecordHeaders,
    /// The payload; `None` is a tombstone.
    pub payload: Option<Bytes>,
    /// Replaces `payload` in the response, for a message with a [reference](Self::reference).
    pub payload_ref: Option<Box<PayloadLink>>,
    /// The receipt and history, if a share group leased the message.
    pub delivery: Option<Box<Delivery>>,
    /// How the record is stored, if the request asks for that.
    pub envelope: Option<Box<Envelope>>,
    /// The outcome of the record's transaction, in a search.
    pub transaction: Option<MessageTransaction>,
}

impl Message {
    /// The large payload to which the message refers.
    pub fn reference(&self) -> Option<PayloadRef> {
        PayloadRef::from_headers(self.headers.refs())
    }

    /// Copies the content, so that the message no longer keeps its batch in memory.
    pub fn detach(&mut self) {
        self.key = self.key.as_deref().map(Bytes::copy_from_slice);
        self.payload = self.payload.as_deref().map(Bytes::copy_from_slice);
        self.headers = self.headers.refs().collect();
    }

    /// The capacity for the message in a response buffer. It is enough unless there are many escapes or headers.
    pub(super) fn capacity_bytes(&self) -> usize {
        let content = self.key.iter().chain(&self.payload).map(Bytes::len);
        MESSAGE_JSON_BYTES + self.topic.len() + content.sum::<usize>().div_ceil(3) * 4
    }

    /// The headers that the JSON has no fields for.
    fn listed_headers(&self) -> impl Iterator<Item = HeaderRef<'_>> + Clone {
        let has_id = headers::message_id(self.headers.refs()).is_some();
        let has_field = move |name: &[u8]| {
            (has_id && name == MESSAGE_ID_HEADER.as_bytes())
                || (self.delivery.is_some() && headers::is_delivery_header(name))
        };
        headers::without_repeats(self.headers.refs()).filter(move |header| !has_field(header.key))
    }
}

/// The key, the payload and the headers of a record.
#[derive(Clone, Copy)]
pub(super) struct Content<'a> {
    pub key: Option<&'a [u8]>,
    pub payload: Option<&'a [u8]>,
    pub headers: &'a RecordHeaders,
}

impl Content<'_> {
    fn fields(&self) -> impl Iterator<Item = &[u8]> {
        let headers = self.headers.refs();
        let headers = headers.flat_map(|header| [Some(header.key), header.value]);
        [self.key, self.payload]
            .into_iter()
            .chain(headers)
            .flatten()
    }

    fn bytes(&self) -> usize {
        self.fields().map(<[u8]>::len).sum()
    }

    /// Whether text is returned as base64 if escapes would double its size. A control character takes six
    /// bytes in JSON.
    fn avoids_escapes(&self) -> bool {
        const ESCAPED_BYTES_MAX: usize = 256 << 10;
        self.bytes() > ESCAPED_BYTES_MAX
    }

    /// The size of the content in JSON. It is up to a third too low for base64, which is not detected.
    fn field_json_bytes(&self) -> usize {
        let avoids_escapes = self.avoids_escapes();
        let fields = self.fields().map(|field| match escaped_bytes(field) {
            bytes if avoids_escapes && bytes > 2 * field.len() => field.len().div_ceil(3) * 4,
            bytes => bytes,
        });
        fields.sum::<usize>() + self.headers.len() * HEADER_JSON_BYTES
    }

    /// The approximate size of a message with this content in JSON.
    pub fn json_bytes(&self) -> usize {
        MESSAGE_JSON_BYTES + self.field_json_bytes()
    }
}

/// An upper bound on the size of `text` in a JSON string.
fn escaped_bytes(text: &[u8]) -> usize {
    let added_bytes = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1_u8,
        0..0x20 => 5,
        _ => 0,
    };
    // The sum of a chunk fits in a byte, which lets the compiler vectorize it.
    let chunks = text.chunks(32);
    let added =
        chunks.map(|chunk| usize::from(chunk.iter().map(added_bytes).fold(0, u8::wrapping_add)));
    text.len() + added.sum::<usize>()
}

/// A failure to decode a fetched batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchReadError {
    /// The offset at which reading stopped.
    pub base_offset: u64,
    /// The base offset of the next batch. A consumer can resume there to skip the unreadable batch.
    pub next_offset: u64,
    /// The cause.
    pub error: BatchError,
}

impl BatchReadError {
    /// Returns the error to report to the client.
    pub fn rejection(&self) -> Rejection {
        match self.error.kind() {
            BatchErrorKind::MessageTooLarge => Rejection::MessageTooLarge,
            BatchErrorKind::UnsupportedCompression => Rejection::UnsupportedCompressionType,
            BatchErrorKind::CorruptMessage
            | BatchErrorKind::InvalidTimestamp
            | BatchErrorKind::InvalidRecord => Rejection::CorruptMessage,
        }
    }
}

impl fmt::Display for BatchReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "failed to read the batch at offset {}: {}; the next batch starts at offset {}",
            self.base_offset, self.error, self.next_offset
        )
    }
}

/// What a reader has read, whether it matched or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scanned {
    /// The number of records.
    pub messages: u64,
    /// The size of the batches, or of their decompressed records if that is larger.
    pub bytes: u64,
}

/// Which transactional records a reader returns, and how it labels them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Transactions {
    /// The visible ones, without an outcome.
    #[default]
    Unlabeled,
    /// The committed ones of a `read_committed` fetch.
    Committed,
    /// The committed and the aborted ones of a `read_committed` fetch.
    Decided,
    /// Those from the last stable offset on.
    Undecided,
}

impl Transactions {
    fn outcome(self, header: &BatchHeader, is_visible: bool) -> Option<MessageTransaction> {
        if !header.attributes.is_transactional() || header.attributes.is_control() {
            return None;
        }
        match (self, is_visible) {
            (Self::Unlabeled, _) | (Self::Committed, false) => None,
            (Self::Committed | Self::Decided, true) => Some(MessageTransaction::Committed),
            (Self::Decided, false) => Some(MessageTransaction::Aborted),
            (Self::Undecided, _) => Some(MessageTransaction::Undecided),
        }
    }
}

/// Collects messages from multiple partitions, up to a count limit and a size limit.
#[derive(Debug, Default)]
pub struct MessageReader {
    messages: Vec<Message>,
    messages_max: usize,
    bytes: usize,
    bytes_max: usize,
    /// After each message, the approximate size of all messages so far in JSON.
    json_ends: Vec<usize>,
    /// The selected ranges that the reader has not passed.
    selection: Option<VecDeque<LeasedRange>>,
    visibility: Visibility,
    filter: Option<Arc<Filter>>,
    has_envelopes: bool,
    /// The first offset that is not read.
    end: Option<Offset>,
    transactions: Transactions,
    scanned: Scanned,
}

impl MessageReader {
    /// Creates a reader for at most `messages_max` messages whose keys, payloads and headers total
    /// at most `bytes_max` bytes (invariant 3). The first message is accepted even if it is larger.
    pub fn new(messages_max: usize, bytes_max: usize) -> Self {
        Self {
            messages_max,
            bytes_max,
            ..Self::default()
        }
    }

    pub(super) fn with_filter(self, filter: Option<Arc<Filter>>) -> Self {
        Self { filter, ..self }
    }

    pub(super) fn with_envelopes(self, has_envelopes: bool) -> Self {
        Self {
            has_envelopes,
            ..self
        }
    }

    pub(super) fn with_transactions(self, transactions: Transactions) -> Self {
        Self {
            transactions,
            ..self
        }
    }

    /// Prepares for the next fetch of a search.
    pub(super) fn scan_until(&mut self, end: Offset, transactions: Transactions) {
        self.end = Some(end);
        self.transactions = transactions;
    }

    /// What has been read so far.
    pub const fn scanned(&self) -> Scanned {
        self.scanned
    }

    /// Skips the records outside these ascending ranges from now on.
    pub fn select(&mut self, ranges: Vec<LeasedRange>) {
        self.selection = Some(ranges.into());
    }

    /// Sets the aborted transactions of the partition that is read next.
    pub fn set_visibility(&mut self, visibility: Visibility) {
        self.visibility = visibility;
    }

    /// The messages collected so far.
    pub fn messages_mut(&mut self) -> &mut [Message] {
        &mut self.messages
    }

    /// Whether the reader accepts no further batch (invariant 4).
    pub const fn is_full(&self) -> bool {
        self.has_all_messages() || (self.filter.is_some() && self.scanned.bytes >= SCAN_BYTES_MAX)
    }

    fn is_past_end(&self, offset: Offset) -> bool {
        self.end.is_some_and(|end| offset >= end)
    }

    const fn has_all_messages(&self) -> bool {
        self.messages.len() >= self.messages_max || self.bytes >= self.bytes_max
    }

    /// The approximate size of the collected messages in JSON.
    pub fn json_bytes(&self) -> usize {
        self.json_ends.last().copied().unwrap_or(0)
    }

    /// Stops accepting messages, and keeps only the first `count`. Returns the offset of the first
    /// message that was dropped.
    pub fn close_at(&mut self, count: usize) -> Option<Offset> {
        let dropped = self.messages.get(count).map(|message| message.offset);
        self.truncate(count);
        self.messages_max = self.messages.len();
        dropped
    }

    fn truncate(&mut self, count: usize) {
        self.messages.truncate(count);
        self.json_ends.truncate(count);
    }

    /// Returns the collected messages.
    pub fn into_messages(self) -> Vec<Message> {
        self.messages
    }

    /// Returns the next visible batch with records at or after `start_offset`. `batches` must be
    /// verified batches from the log. An incomplete final batch is left for the next read.
    ///
    /// # Errors
    /// [`BatchReadError`] if a batch is invalid, which ends the read of this partition.
    pub fn next_batch(
        &mut self,
        start_offset: Offset,
        batches: &mut Batches,
    ) -> Result<NextBatch, BatchReadError> {
        let mut start_offset = start_offset;
        while !self.is_full() && !self.is_past_end(start_offset) {
            let (header, bytes) = match batches.next() {
                None => break,
                Some(Ok(batch)) => batch,
                Some(Err(error)) if error.is_incomplete() => break,
                Some(Err(error)) => return Err(read_error_at(start_offset, start_offset, error)),
            };
            let Some(end_offset) = Offset::from_wire(header.next_offset()) else {
                let error = BatchError::Offsets {
                    base_offset: header.base_offset,
                    last_offset_delta: header.last_offset_delta,
                };
                return Err(read_error_at(start_offset, start_offset, error));
            };
            let is_visible = self.visibility.is_visible(&header, &bytes);
            if end_offset <= start_offset {
                continue;
            }
            let transaction = self.transactions.outcome(&header, is_visible);
            if (!is_visible && transaction.is_none()) || header.record_count == 0 {
                self.scanned.bytes += bytes.len() as u64;
                start_offset = end_offset;
                continue;
            }
            let decompressor = Decompressor::new(&bytes, BATCH_DECOMPRESSED_BYTES_MAX)
                .map_err(|error| read_error_at(start_offset, end_offset, error))?;
            return Ok(NextBatch::Pending(Box::new(PendingBatch {
                header,
                start_offset,
                end_offset,
                decompressor,
                transaction,
            })));
        }
        Ok(NextBatch::End(start_offset))
    }

    /// Collects the records of a decompressed batch and returns the next offset to read (invariant
    /// 1).
    ///
    /// # Errors
    /// [`BatchReadError`] if a record is invalid. All records of the batch are then discarded, and
    /// the read of this partition ends.
    pub fn read_records(
        &mut self,
        topic: &str,
        partition: PartitionId,
        batch: &PendingBatch,
        body: Bytes,
    ) -> Result<Offset, BatchReadError> {
        let header = &batch.header;
        let count_before = self.messages.len();
        let bytes_before = self.bytes;
        self.scanned.bytes += body.len().max(header.batch_bytes()) as u64;
        for record in records(header, body) {
            let record = record.map_err(|error| {
                self.truncate(count_before);
                self.bytes = bytes_before;
                batch.read_error(error)
            })?;
            let Some(offset) = Offset::from_wire(record.offset(header)) else {
                continue;
            };
            if offset < batch.start_offset {
                continue;
            }
            if let Some(ranges) = &mut self.selection {
                while ranges
                    .pop_front_if(|range| ends_before(range, offset))
                    .is_some()
                {}
                match ranges.front() {
                    Some(range) if range.first <= offset => {}
                    Some(_) => continue,
                    None => break,
                }
            }
            if self.has_all_messages() || self.is_past_end(offset) {
                return Ok(offset);
            }
            if let Some(filter) = &self.filter
                && !filter.matches((partition, offset), header, &record)
            {
                self.scanned.messages += 1;
                continue;
            }
            let content = Content {
                key: record.key.as_deref(),
                payload: record.value.as_deref(),
                headers: &record.headers,
            };
            let json_bytes =
                content.field_json_bytes() + usize::from(self.has_envelopes) * ENVELOPE_JSON_BYTES;
            let record_bytes = content.bytes().max(json_bytes / 2);
            if !self.messages.is_empty() && self.bytes + record_bytes > self.bytes_max {
                // Mark the reader as full so that it does not accept a later, smaller record.
                self.bytes = self.bytes.max(self.bytes_max);
                return Ok(offset);
            }
            self.bytes += record_bytes;
            self.json_ends
                .push(self.json_bytes() + MESSAGE_JSON_BYTES + topic.len() + json_bytes);
            self.scanned.messages += 1;
            let envelope = self.has_envelopes.then(|| envelope_of(header, &record));
            self.messages.push(Message {
                envelope: envelope.map(Box::new),
                transaction: batch.transaction,
                ..record_to_message(topic, partition, offset, header, record)
            });
        }
        Ok(batch.end_offset)
    }
}

/// The result of [`MessageReader::next_batch`].
#[derive(Debug)]
pub enum NextBatch {
    /// A batch to decompress and read.
    Pending(Box<PendingBatch>),
    /// The read has ended. Contains the start offset for the next read.
    End(Offset),
}

/// A fetched batch that is being decompressed for a [`MessageReader`].
#[derive(Debug)]
pub struct PendingBatch {
    header: BatchHeader,
    start_offset: Offset,
    end_offset: Offset,
    decompressor: Decompressor,
    transaction: Option<MessageTransaction>,
}

impl PendingBatch {
    /// Returns the offset to resume from if no record of this batch is read.
    pub const fn start_offset(&self) -> Offset {
        self.start_offset
    }

    /// Returns the memory allocated for decompressed output so far, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.decompressor.output_memory_bytes()
    }

    /// Returns the additional memory used by `body`, in bytes. This is zero for an uncompressed
    /// batch, whose body is a slice of the fetched data.
    pub fn body_memory_bytes(&self, body: &Bytes) -> usize {
        match self.header.codec() {
            Ok(Codec::None) | Err(_) => 0,
            Ok(_) => body.len(),
        }
    }

    /// Decompresses about `budget_bytes` more bytes. Returns the body once it is complete.
    ///
    /// # Errors
    /// [`BatchReadError`] if the batch is corrupt or too large (invariant 2).
    pub fn decompress_step(
        &mut self,
        budget_bytes: usize,
    ) -> Result<Option<Bytes>, BatchReadError> {
        match self.decompressor.advance(budget_bytes) {
            Ok(DecompressStatus::Pending) => Ok(None),
            Ok(DecompressStatus::Done(body)) => Ok(Some(body)),
            Err(error) => Err(self.read_error(error)),
        }
    }

    fn read_error(&self, error: BatchError) -> BatchReadError {
        read_error_at(self.start_offset, self.end_offset, error)
    }
}

/// Whether all of `range` precedes `offset`.
fn ends_before(range: &LeasedRange, offset: Offset) -> bool {
    range.first.get().saturating_add(range.count.into()) <= offset.get()
}

fn read_error_at(base: Offset, next: Offset, error: BatchError) -> BatchReadError {
    BatchReadError {
        base_offset: base.get(),
        next_offset: next.get(),
        error,
    }
}

fn record_to_message(
    topic: &str,
    source: PartitionId,
    offset: Offset,
    header: &BatchHeader,
    record: Record,
) -> Message {
    let topic_id = source.topic.bytes();
    let partition = source.partition;
    let id = headers::stable_message_id(
        record.headers.refs(),
        topic_id,
        partition.get(),
        offset.get(),
    );
    Message {
        topic: topic.to_owned(),
        partition,
        offset,
        timestamp_ms: u64::try_from(record.timestamp_ms(header)).ok(),
        key: record.key,
        message_id: Some(id.into_owned()),
        headers: record.headers,
        payload: record.value,
        payload_ref: None,
        delivery: None,
        envelope: None,
        transaction: None,
    }
}

fn envelope_of(header: &BatchHeader, record: &Record) -> Envelope {
    let has_producer = header.has_producer_id();
    // Sequence numbers wrap to zero.
    let sequence = header.base_sequence.wrapping_add(record.offset_delta) & i32::MAX;
    let timestamp_type = if header.attributes.is_log_append_time() {
        "LogAppendTime"
    } else {
        "CreateTime"
    };
    Envelope {
        producer_id: header.producer_id.try_into().ok(),
        producer_epoch: if has_producer {
            u16::try_from(header.producer_epoch).ok()
        } else {
            None
        },
        sequence: (has_producer && header.base_sequence >= 0).then_some(sequence.cast_unsigned()),
        transactional: header.attributes.is_transactional(),
        leader_epoch: header.leader_epoch.try_into().ok(),
        timestamp_type: timestamp_type.into(),
        compression: header.codec().unwrap_or(Codec::None).name().into(),
        batch_offset: header.base_offset.cast_unsigned(),
        batch_crc32c: format!("{:08x}", header.crc),
        payload_encryption: PayloadRef::from_headers(record.headers.refs())
            .map(|payload| payload.encryption)
            .filter(|encryption| !encryption.is_empty()),
    }
}

/// Has the JSON of a [`corelog_api::messages::Message`], and borrows all of its content.
#[derive(Serialize)]
struct MessageView<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_key: PlainField<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_key_base64: Option<Base64<'a>>,
    message_id: Option<&'a str>,
    headers: HeaderList<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: PlainField<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<Base64<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_ref: Option<&'a PayloadLink>,
    #[serde(skip_serializing_if = "Option::is_none")]
    envelope: Option<&'a Envelope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<MessageTransaction>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    delivery: Option<&'a Delivery>,
}

#[derive(Serialize)]
struct HeaderView<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: PlainField<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_base64: Option<Base64<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: PlainField<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<Base64<'a>>,
}

/// A field that is omitted, null or a string.
type PlainField<'a> = Option<Option<&'a str>>;

/// Bytes that are serialized as a base64 string, without an intermediate copy.
struct Base64<'a>(&'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &BASE64))
    }
}

/// Returns the plain field for valid UTF-8 or null, and the base64 field for any other bytes. See
/// [`Content::avoids_escapes`].
fn encode_bytes(
    bytes: Option<&[u8]>,
    avoids_escapes: bool,
) -> (PlainField<'_>, Option<Base64<'_>>) {
    let Some(bytes) = bytes else {
        return (Some(None), None);
    };
    match str::from_utf8(bytes) {
        Ok(text) if !avoids_escapes || escaped_bytes(bytes) <= 2 * bytes.len() => {
            (Some(Some(text)), None)
        }
        _ => (None, Some(Base64(bytes))),
    }
}

impl Serialize for Message {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let content = Content {
            key: self.key.as_deref(),
            payload: self.payload.as_deref(),
            headers: &self.headers,
        };
        let avoids_escapes = content.avoids_escapes();
        let (message_key, message_key_base64) = encode_bytes(content.key, avoids_escapes);
        let (payload, payload_base64) = match self.payload_ref {
            Some(_) => (None, None),
            None => encode_bytes(content.payload, avoids_escapes),
        };
        let view = MessageView {
            topic: &self.topic,
            partition: self.partition.get(),
            offset: self.offset.get(),
            timestamp_ms: self.timestamp_ms,
            message_key,
            message_key_base64,
            message_id: self.message_id.as_deref(),
            headers: HeaderList {
                message: self,
                avoids_escapes,
            },
            payload,
            payload_base64,
            payload_ref: self.payload_ref.as_deref(),
            envelope: self.envelope.as_deref(),
            transaction: self.transaction,
            delivery: self.delivery.as_deref(),
        };
        view.serialize(serializer)
    }
}

struct HeaderList<'a> {
    message: &'a Message,
    avoids_escapes: bool,
}

impl Serialize for HeaderList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let headers = self.message.listed_headers();
        serializer.collect_seq(headers.map(|header| {
            let (name, name_base64) = encode_bytes(Some(header.key), self.avoids_escapes);
            let (value, value_base64) = encode_bytes(header.value, self.avoids_escapes);
            HeaderView {
                name,
                name_base64,
                value,
                value_base64,
            }
        }))
    }
}

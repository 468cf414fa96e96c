//! References to payloads in object storage.
//!
//! A producer publishes an uploaded payload as a record without a value and with the header
//! [`UPLOAD_ID`]. The broker stores that record with the header [`OBJECT`] instead, and with
//! [`PayloadRef::to_json`] as its value. Both headers have [`PayloadRef::upload_id`] as their value.

use std::fmt;

use bytes::Bytes;

use crate::NO_TIMESTAMP;
use crate::headers::{self, DELAY_MS, DELIVER_AT, OBJECT, UPLOAD_ID};
use crate::{
    BatchBuilder, BatchError, BatchHeader, BatchOptions, BuildError, HeaderRef, RecordError,
    RecordRef, record_refs,
};

/// Largest payload, in bytes.
pub const PAYLOAD_BYTES_MAX: u64 = 100 << 20;
/// Maximum number of uploads that one batch publishes.
pub const UPLOADS_PER_BATCH_MAX: usize = 1_024;
/// Longest [`PayloadRef::encryption`], in bytes.
pub const ENCRYPTION_BYTES_MAX: usize = 160;

/// Identifies a payload within its cluster. It is displayed as 32 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId(pub [u8; 16]);

impl ObjectId {
    /// The inverse of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectId({self})")
    }
}

/// A payload in object storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PayloadRef {
    /// The object.
    pub id: ObjectId,
    /// The size in bytes.
    pub size: u64,
    /// The SHA-256 digest.
    pub sha256: [u8; 32],
    /// The server-side encryption of the store, such as `AES256`, or empty. See [`is_valid_encryption`].
    pub encryption: String,
}

impl PayloadRef {
    /// The text form: `{id}.{size}.{sha256}`, followed by `.{encryption}` unless that is empty.
    pub fn upload_id(&self) -> String {
        let separator = if self.encryption.is_empty() { "" } else { "." };
        let id = self.id;
        let size = self.size;
        let sha256 = hex(&self.sha256);
        format!("{id}.{size}.{sha256}{separator}{}", self.encryption)
    }

    /// The inverse of [`Self::upload_id`].
    pub fn from_upload_id(text: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(text).ok()?.splitn(4, '.');
        Some(Self {
            id: ObjectId::parse(fields.next()?)?,
            size: (fields.next()?.parse().ok()).filter(|size| *size <= PAYLOAD_BYTES_MAX)?,
            sha256: parse_hex(fields.next()?)?,
            encryption: Some(fields.next().unwrap_or_default())
                .filter(|encryption| is_valid_encryption(encryption))?
                .into(),
        })
    }

    /// The payload that a stored record refers to, if any.
    pub fn from_headers<'a>(headers: impl IntoIterator<Item = HeaderRef<'a>>) -> Option<Self> {
        Self::from_upload_id(headers::last(headers, OBJECT)?)
    }

    /// Whether a record with this value has no content other than the reference.
    pub fn is_only_content(&self, value: Option<&[u8]>) -> bool {
        value.is_none_or(|value| value == self.to_json().as_bytes())
    }

    /// The value of a stored record: `{"id", "size", "sha256", "encryption"}`. The last is null if
    /// the store does not encrypt.
    pub fn to_json(&self) -> String {
        let id = self.id;
        let size = self.size;
        let sha256 = hex(&self.sha256);
        let encryption = match self.encryption.as_str() {
            "" => "null".into(),
            text => format!("\"{text}\""),
        };
        format!(r#"{{"id":"{id}","size":{size},"sha256":"{sha256}","encryption":{encryption}}}"#)
    }
}

/// Whether `text` has at most [`ENCRYPTION_BYTES_MAX`] visible ASCII characters that need no escape in JSON.
pub fn is_valid_encryption(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\');
    text.len() <= ENCRYPTION_BYTES_MAX && text.bytes().all(is_plain)
}

/// Formats bytes as lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses exactly `2 * N` hexadecimal digits.
pub fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else {
        return None;
    };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut bytes = [0; N];
    for (byte, &[high, low]) in bytes.iter_mut().zip(pairs) {
        *byte = (digit(high)? << 4 | digit(low)?) as u8;
    }
    (pairs.len() == N).then_some(bytes)
}

fn is_upload(header: &HeaderRef<'_>) -> bool {
    header.key == UPLOAD_ID.as_bytes()
}

/// What a [generated id](headers::is_generated_id) in a published record means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeneratedIds {
    /// It was copied from another record, and is removed.
    Copied,
    /// The publisher is corelog itself, which has already removed the copied ones.
    Intended,
}

fn own_headers<'a>(
    record: &RecordRef<'a>,
    ids: GeneratedIds,
) -> impl Iterator<Item = HeaderRef<'a>> + Clone + use<'a> {
    headers::without_forwarded(record.headers.clone())
        .filter(|header| header.key != OBJECT.as_bytes() && header.key != DELAY_MS.as_bytes())
        .filter(move |header| ids == GeneratedIds::Intended || !headers::is_generated_id(*header))
}

/// Checks the headers of one record of a producer, and returns its upload.
///
/// # Errors
/// The record errors of [`rewrite_for_storage`].
pub fn check_for_storage(
    record: &RecordRef<'_>,
    ids: GeneratedIds,
) -> Result<Option<PayloadRef>, RecordError> {
    headers::check(own_headers(record, ids))?;
    if record.headers.clone().any(|header| is_upload(&header)) {
        let upload_id = headers::last(record.headers.clone(), UPLOAD_ID);
        return match upload_id.and_then(PayloadRef::from_upload_id) {
            Some(upload) if record.value.is_none_or(<[u8]>::is_empty) => Ok(Some(upload)),
            _ => Err(RecordError::Upload),
        };
    }
    match PayloadRef::from_headers(record.headers.clone()) {
        Some(reference) if reference.is_only_content(record.value) => {
            Err(RecordError::ForwardedReference)
        }
        _ => Ok(None),
    }
}

/// Re-encodes a producer's batch, without compression, so that it has no copied id and no header that only a broker may set, and its
/// uploads become references. A [`DELAY_MS`] becomes a delivery time, counted from `received_ms`, which is also the timestamp
/// of such a record if it has none. `body` is the decompressed body. Returns the batch and the references.
///
/// # Errors
/// [`RecordError::Upload`] for an invalid upload, [`RecordError::ForwardedReference`] for a record that would lose its
/// payload, the errors of [`headers::check`], and [`BatchError::TooLarge`] above `batch_bytes_max`.
pub fn rewrite_for_storage(
    header: &BatchHeader,
    body: &[u8],
    batch_bytes_max: usize,
    received_ms: u64,
    ids: GeneratedIds,
) -> Result<(Bytes, Vec<PayloadRef>), BatchError> {
    let mut builder = BatchBuilder::new(BatchOptions {
        batch_bytes_max,
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        transactional: header.attributes.is_transactional(),
        ..BatchOptions::default()
    });
    let invalid = |index| BatchError::Record {
        index,
        cause: RecordError::Upload,
    };
    let mut references = Vec::new();
    for (index, record) in (0..).zip(record_refs(header, body)) {
        let record = record?;
        let upload =
            check_for_storage(&record, ids).map_err(|cause| BatchError::Record { index, cause })?;
        let stored = upload
            .as_ref()
            .map(|reference| (reference.to_json(), reference.upload_id()));
        references.extend(upload);
        if references.len() > UPLOADS_PER_BATCH_MAX {
            return Err(invalid(index));
        }
        let value = stored
            .as_ref()
            .map(|stored| stored.0.as_bytes())
            .or(record.value);
        let added = stored.as_ref().map(|stored| HeaderRef {
            key: OBJECT.as_bytes(),
            value: Some(stored.1.as_bytes()),
        });
        let delay_end = headers::delay_end_ms(record.headers.clone(), received_ms);
        let delay_end = delay_end.map(|time_ms| time_ms.to_string());
        let deliver_at = delay_end.as_ref().map(|text| HeaderRef {
            key: DELIVER_AT.as_bytes(),
            value: Some(text.as_bytes()),
        });
        let is_replaced = |header: &HeaderRef<'_>| {
            is_upload(header) || (delay_end.is_some() && header.key == DELIVER_AT.as_bytes())
        };
        let kept = own_headers(&record, ids).filter(|header| !is_replaced(header));
        let timestamp_ms = match record.timestamp_ms(header) {
            NO_TIMESTAMP if delay_end.is_some() => received_ms.cast_signed(),
            timestamp_ms => timestamp_ms,
        };
        let headers = kept.chain(added).chain(deliver_at);
        let appended = builder.append_with(timestamp_ms, record.key, value, headers);
        appended.map_err(|error| match error {
            BuildError::Full { bytes_with, .. } => BatchError::TooLarge {
                batch_bytes: bytes_with,
                batch_bytes_max,
            },
            _ => invalid(index),
        })?;
    }
    let batch = builder.build().map_err(|_| invalid(0))?;
    Ok((batch.freeze(), references))
}

//! Payloads that are kept in the object store, and the errors of their transfers.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use corelog_batch::payload::PayloadRef;
use corelog_batch::{RecordHeaders, headers};
use corelog_wire::{ErrorCode, WireString};

/// A lower bound on the encoded size of a `corelog.object` header, which holds an id and a digest.
const HEADER_BYTES_MIN: usize = headers::OBJECT.len() + 16 + 32;

/// A payload in the object store, to which a record refers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPayload {
    /// The topic that contains the record.
    pub topic: WireString,
    /// The size in bytes.
    pub size: u64,
    /// The SHA-256 digest.
    pub sha256: [u8; 32],
    /// The value of the record's `corelog.object` header.
    pub object: Bytes,
}

impl StoredPayload {
    /// Returns the payload that a record of `topic` refers to, or `None` if its value is inline or
    /// has already been loaded.
    pub fn of(topic: &WireString, record_headers: &RecordHeaders) -> Option<Self> {
        // Most records have only a message id, and need no parsing.
        if record_headers.encoded().len() < HEADER_BYTES_MIN {
            return None;
        }
        let reference = PayloadRef::from_headers(record_headers.refs())?;
        let object = headers::last(record_headers.refs(), headers::OBJECT)?;
        Some(Self {
            topic: topic.clone(),
            size: reference.size,
            sha256: reference.sha256,
            object: Bytes::copy_from_slice(object),
        })
    }
}

/// Why the transfer of a payload failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PayloadErrorKind {
    /// The brokers or the object store are unreachable or failing. A later attempt may succeed.
    Unavailable,
    /// The broker rejected the request with this code, for example because of an ACL or a quota.
    Rejected(ErrorCode),
    /// The object does not exist, or a broker reports it as lost.
    Missing,
    /// The bytes do not have the expected size or SHA-256 digest.
    Corrupt,
    /// The application's source or destination failed.
    Local,
}

/// A failed upload or download.
#[derive(Clone, PartialEq, Eq)]
pub struct PayloadError {
    kind: PayloadErrorKind,
    message: Arc<str>,
}

impl PayloadError {
    /// Creates an error. `message` is its complete text.
    pub fn new(kind: PayloadErrorKind, message: impl fmt::Display) -> Self {
        let message = message.to_string().into();
        Self { kind, message }
    }

    /// The cause.
    pub fn kind(&self) -> PayloadErrorKind {
        self.kind
    }

    /// Whether a later attempt may succeed.
    pub fn is_retriable(&self) -> bool {
        self.kind == PayloadErrorKind::Unavailable
    }
}

impl fmt::Display for PayloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Delegates to `Display`, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for PayloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for PayloadError {}

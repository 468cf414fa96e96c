//! The record headers that corelog defines. Numbers are decimal text, and times are milliseconds
//! since the Unix epoch. If a name other than [`MESSAGE_ID`] is repeated, its last value applies.
//!
//! A share group sets the *delivery headers* when it re-encodes a record. A broker rejects them in a
//! publish, and removes those that an earlier version accepted.

use std::str::FromStr;

use crate::records::HeaderRef;

/// The id of a message, which retries, dead letters and redrives keep.
pub const MESSAGE_ID: &str = "corelog.message-id";
/// The time before which share groups do not deliver the message.
pub const DELIVER_AT: &str = "corelog.deliver-at";

/// Set by a producer on a record without a value, to publish an uploaded payload ([`crate::payload`]).
pub const UPLOAD_ID: &str = "corelog.upload-id";
/// Set by the broker on a record whose payload is in object storage ([`crate::payload`]).
pub const OBJECT: &str = "corelog.object";

/// Delivery header: the attempt, from 1. The count continues after a redrive.
pub const ATTEMPT: &str = "corelog.attempt";
/// Delivery header: the time of the first delivery.
pub const FIRST_SEEN_MS: &str = "corelog.first-seen-ms";
/// Delivery header: the error text of the previous attempt.
pub const LAST_ERROR: &str = "corelog.last-error";
/// Delivery header: `transient`, `permanent` or `lease_expired`.
pub const LAST_ERROR_CLASS: &str = "corelog.last-error-class";
/// Delivery header: the number of redrives, if there were any.
pub const REDRIVES: &str = "corelog.redrives";
/// Delivery header under the contract `converge-by-version`: `{slot epoch}:{source offset}`.
pub const VERSION: &str = "corelog.version";

/// The headers that follow the message's own headers in a dead letter, in this order.
pub mod dead_letter {
    /// The group in which the message failed.
    pub const GROUP: &str = "corelog.dlq.group";
    /// The source topic.
    pub const TOPIC: &str = "corelog.dlq.topic";
    /// The source partition.
    pub const PARTITION: &str = "corelog.dlq.partition";
    /// The source offset.
    pub const OFFSET: &str = "corelog.dlq.offset";
    /// The timestamp of the source record.
    pub const TIMESTAMP_MS: &str = "corelog.dlq.timestamp-ms";
    /// The time of the first delivery.
    pub const FIRST_SEEN_MS: &str = "corelog.dlq.first-seen-ms";
    /// The number of failed attempts.
    pub const ATTEMPTS: &str = "corelog.dlq.attempts";
    /// The number of earlier redrives.
    pub const REDRIVES: &str = "corelog.dlq.redrives";
    /// Numbers the dead letters of one group and source partition.
    pub const SEQUENCE: &str = "corelog.dlq.sequence";
    /// The class of the last error.
    pub const ERROR_CLASS: &str = "corelog.dlq.error-class";
    /// One header per recorded failure, oldest first: `{attempt} {time} {class} {error text}`.
    pub const FAILURE: &str = "corelog.dlq.failure";
    /// Present if the key, value and headers were omitted because no batch can hold them.
    pub const CONTENT_OMITTED: &str = "corelog.dlq.content-omitted";
    /// Authenticates the key, the value and all preceding headers.
    pub const MAC: &str = "corelog.dlq.mac";
}

/// Whether `name` is a delivery header.
pub fn is_delivery_header(name: &[u8]) -> bool {
    [
        ATTEMPT,
        FIRST_SEEN_MS,
        LAST_ERROR,
        LAST_ERROR_CLASS,
        REDRIVES,
        VERSION,
    ]
    .iter()
    .any(|it| it.as_bytes() == name)
}

/// Whether only a broker may set `name`: [`OBJECT`], a delivery header or a dead-letter header.
pub fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(b"corelog.")
        && (name == OBJECT.as_bytes()
            || name.starts_with(b"corelog.dlq.")
            || is_delivery_header(name))
}

/// The id of a message without a [`MESSAGE_ID`] header: `{topic id in hex}-{partition}-{offset}`.
pub fn derived_message_id(topic_id: &[u8; 16], partition: u32, offset: u64) -> String {
    format!(
        "{:032x}-{partition}-{offset}",
        u128::from_be_bytes(*topic_id)
    )
}

/// The value of the last header with this name.
pub fn last<'a>(headers: impl IntoIterator<Item = HeaderRef<'a>>, name: &str) -> Option<&'a [u8]> {
    let matching = headers.into_iter().filter(|it| it.key == name.as_bytes());
    matching.last()?.value
}

/// Parses a decimal header value.
pub fn number<T: FromStr>(value: &[u8]) -> Option<T> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// Parses a [`VERSION`] into the slot epoch and the source offset.
pub fn parse_version(value: &[u8]) -> Option<(u32, u64)> {
    let (epoch, offset) = str::from_utf8(value).ok()?.split_once(':')?;
    Some((epoch.parse().ok()?, offset.parse().ok()?))
}

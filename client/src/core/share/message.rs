//! Leased messages and the outcomes of their deliveries.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;

use bytes::Bytes;
use corelog_batch::{RecordHeaders, headers};
use corelog_wire::{AcknowledgementBatch, ErrorCode, Uuid, WireString};

use super::DeliveryId;
use crate::core::{PayloadError, StoredPayload};

/// The longest error text that a broker accepts.
const ERROR_BYTES_MAX: usize = 1_024;

/// A message that is leased to a share consumer.
#[derive(Clone, Debug)]
pub struct Message {
    /// The topic.
    pub topic: WireString,
    /// The partition.
    pub partition: i32,
    /// The offset, which retries and redrives keep.
    pub offset: i64,
    /// The record timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The key.
    pub key: Option<Bytes>,
    /// The value.
    pub value: Option<Bytes>,
    /// The headers, including those that the broker adds.
    pub headers: RecordHeaders,
    /// The delivery attempt, from 1. It continues to count after a redrive.
    pub attempt: u32,
    /// The time of the first delivery, in milliseconds since the Unix epoch.
    pub first_seen_ms: i64,
    /// Whether this message is suspected of crashing workers, and is therefore the only one that the consumer holds.
    pub is_isolated: bool,
    pub(super) topic_id: Uuid,
    pub(crate) delivery: DeliveryId,
}

/// Orders the messages of one key. A sink can reject a write whose version is below the stored one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageVersion {
    /// Increases when the key moves to another partition.
    pub epoch: u32,
    /// The offset of the message.
    pub offset: u64,
}

impl Message {
    /// The message id, which is the same for every attempt. If the producer set none, it is derived
    /// from the topic id, partition and offset.
    pub fn id(&self) -> Cow<'_, str> {
        let partition = self.partition.cast_unsigned();
        let offset = self.offset.cast_unsigned();
        headers::stable_message_id(self.headers.refs(), &self.topic_id.0, partition, offset)
    }

    /// The error text of the previous attempt.
    pub fn last_error(&self) -> Option<&str> {
        if self.attempt > 1 {
            self.text_header(headers::LAST_ERROR)
        } else {
            None
        }
    }

    /// The version, if the topic has `corelog.order=version`.
    pub fn version(&self) -> Option<MessageVersion> {
        let (epoch, offset) = headers::parse_version(self.header(headers::VERSION)?)?;
        Some(MessageVersion { epoch, offset })
    }

    /// The payload in the object store that the application must read in place of `value`. It is always
    /// `None` unless [`ShareSettings::load_payloads`](super::ShareSettings::load_payloads) is `false`.
    pub fn stored_payload(&self) -> Option<StoredPayload> {
        StoredPayload::of(&self.topic, &self.headers)
    }

    /// Whether the value is null, as opposed to a stored payload that was not loaded.
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none() && self.stored_payload().is_none()
    }

    /// The value of the last header with this name.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        headers::last(self.headers.refs(), name)
    }

    fn text_header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.header(name)?).ok()
    }
}

/// A negative acknowledgment. Error texts are truncated to 1,024 bytes.
///
/// Every error type converts to a transient `Nack`, so a handler can use `?`. The exception is a
/// retriable [`PayloadError`], also as the source of another error: it becomes [`Nack::unprocessed`], so
/// that an outage of the object store uses no attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nack {
    class: NackClass,
    error: WireString,
    delay_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NackClass {
    Transient,
    Permanent,
    Unprocessed,
    Unavailable,
    Gap,
}

impl Nack {
    /// The message is retried after a backoff, or dead-lettered after its last attempt.
    pub fn transient(error: impl AsRef<str>) -> Self {
        Self::new(NackClass::Transient, error.as_ref())
    }

    /// The message is dead-lettered without a retry.
    pub fn permanent(error: impl AsRef<str>) -> Self {
        Self::new(NackClass::Permanent, error.as_ref())
    }

    /// The message is available again immediately, and the attempt does not count.
    pub fn unprocessed() -> Self {
        Self::new(NackClass::Unprocessed, "")
    }

    /// Like [`Nack::unprocessed`], for a handler that can process no message at present. A `Worker` then reports `reason` as a
    /// stall and leases only a probe about once a second, until the handler of a probe has another result.
    pub fn unavailable(reason: impl AsRef<str>) -> Self {
        Self::new(NackClass::Unavailable, reason.as_ref())
    }

    /// Makes the message wait this long, with the later messages of its ordered key. The delay replaces the backoff of a
    /// transient failure, and an unprocessed message still uses no attempt. The broker rejects more than 30 days.
    #[must_use]
    pub fn with_delay_ms(self, delay_ms: u64) -> Self {
        Self {
            delay_ms: (self.class != NackClass::Permanent).then_some(delay_ms),
            ..self
        }
    }

    /// The leased offset has no record: it is a transaction marker, or compaction removed it (KIP-932).
    pub(super) fn gap() -> Self {
        Self::new(NackClass::Gap, "")
    }

    fn new(class: NackClass, error: &str) -> Self {
        let error = error[..error.floor_char_boundary(ERROR_BYTES_MAX)].into();
        Self {
            class,
            error,
            delay_ms: None,
        }
    }

    pub(super) fn is_failure(&self) -> bool {
        matches!(self.class, NackClass::Transient | NackClass::Permanent)
    }

    /// The reason of [`Nack::unavailable`].
    pub(crate) fn unavailability(&self) -> Option<&str> {
        (self.class == NackClass::Unavailable).then_some(self.error.as_str())
    }

    /// Encodes the outcome, without offsets and receipt.
    pub(super) fn to_batch(&self) -> AcknowledgementBatch {
        AcknowledgementBatch {
            acknowledge_types: vec![match self.class {
                NackClass::Permanent => AcknowledgementBatch::REJECT,
                NackClass::Gap => AcknowledgementBatch::GAP,
                NackClass::Transient | NackClass::Unprocessed | NackClass::Unavailable => {
                    AcknowledgementBatch::RELEASE
                }
            }],
            error: self.error.clone(),
            delay_ms: self
                .delay_ms
                .map_or(-1, |delay_ms| delay_ms.try_into().unwrap_or(i64::MAX)),
            is_return: matches!(self.class, NackClass::Unprocessed | NackClass::Unavailable),
            ..AcknowledgementBatch::default()
        }
    }
}

impl<E: Error + 'static> From<E> for Nack {
    fn from(error: E) -> Self {
        let first: &(dyn Error + 'static) = &error;
        let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
        if causes.any(|cause| cause.downcast_ref().is_some_and(PayloadError::is_retriable)) {
            Self::unprocessed()
        } else {
            Self::transient(error.to_string())
        }
    }
}

/// A lease that ended without a confirmed settlement. The message may be delivered again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostLease {
    /// The topic.
    pub topic: WireString,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// How the lease ended.
    pub reason: LossReason,
}

/// How a lease was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossReason {
    /// The lease was not settled or extended in time.
    Expired,
    /// The lease had already ended on the broker.
    Stale,
    /// The broker rejected the settlement or extension for another reason.
    Rejected(ErrorCode),
    /// No broker confirmed the settlement, which may have been applied.
    Unconfirmed,
}

impl fmt::Display for LostLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{} offset {}: ",
            self.topic, self.partition, self.offset
        )?;
        match self.reason {
            LossReason::Expired => f.write_str("the lease expired"),
            LossReason::Stale => f.write_str("the lease has ended"),
            LossReason::Rejected(code) => {
                write!(f, "the broker rejected the settlement with {code}")
            }
            LossReason::Unconfirmed => f.write_str("no broker confirmed the settlement"),
        }?;
        f.write_str("; the message may be delivered again")
    }
}

/// The number of deliveries by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    /// Confirmed acknowledgments.
    pub acked: u64,
    /// Confirmed transient and permanent failures.
    pub nacked: u64,
    /// Lost leases.
    pub lost: u64,
}

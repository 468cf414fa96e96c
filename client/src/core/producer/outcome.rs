//! Delivery outcomes of records and batches.

use std::fmt;
use std::sync::Arc;

use corelog_wire::{ErrorCode, WireString};

use super::message_id::MessageId;
use super::record::EnqueueError;
use crate::core::PayloadError;

/// Identifies a record within one producer. Ids increase from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PublishId(pub u64);

/// The guarantee of an acknowledgment, from the topic's `corelog.durability` setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Durability {
    /// The broker reported no durability level, or an unrecognized one. Acknowledged records may
    /// not be on disk yet.
    #[default]
    Unspecified,
    /// On stable storage on one broker.
    OneDisk,
    /// On stable storage on two brokers, which may be in one zone.
    TwoBrokers,
    /// On stable storage in two zones.
    TwoZones,
}

impl Durability {
    pub(super) fn from_name(name: &str) -> Self {
        match name {
            "one-disk" => Self::OneDisk,
            "two-brokers" => Self::TwoBrokers,
            "two-zones" => Self::TwoZones,
            _ => Self::Unspecified,
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unspecified => "unspecified",
            Self::OneDisk => "one-disk",
            Self::TwoBrokers => "two-brokers",
            Self::TwoZones => "two-zones",
        })
    }
}

/// The cause of a failed or unconfirmed publish. Cloning does not allocate.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishFailure {
    /// The producer did not accept the record.
    NotEnqueued(EnqueueError),
    /// The broker returned a non-retriable error.
    Rejected {
        /// The error code.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<WireString>,
    },
    /// The delivery timeout expired.
    TimedOut {
        /// The topic.
        topic: Arc<str>,
        /// The partition, if one had been selected.
        partition: Option<i32>,
        /// The delivery timeout in milliseconds.
        timeout_ms: u64,
        /// The last error returned by the broker, if any.
        last_error: Option<ErrorCode>,
        /// The broker's message for that error.
        message: Option<WireString>,
    },
    /// A connection failed with this TLS or SASL error.
    Authentication(Arc<str>),
    /// The request for a producer id failed with this protocol error.
    NoProducerId(Arc<str>),
    /// The broker lost this producer's state, so it could not deduplicate a retry.
    ProducerStateLost,
    /// The producer was fenced or closed.
    Closed,
    /// The value could not be uploaded to the object store.
    Upload(PayloadError),
    /// The transaction was aborted, or an earlier operation of it failed or was canceled.
    TransactionAborted,
}

impl fmt::Display for PublishFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotEnqueued(error) => fmt::Display::fmt(error, f),
            Self::Rejected {
                code,
                message: Some(message),
            } => write!(f, "rejected by the broker: {code}: {message}"),
            Self::Rejected {
                code:
                    code @ (ErrorCode::TOPIC_AUTHORIZATION_FAILED
                    | ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
                message: None,
            } => write!(
                f,
                "rejected by the broker: {code}; publishing requires a write ACL for the topic \
                 and a role other than monitor"
            ),
            Self::Rejected {
                code,
                message: None,
            } => write!(f, "rejected by the broker: {code}"),
            Self::TimedOut {
                topic,
                partition,
                timeout_ms,
                last_error,
                message,
            } => {
                write!(
                    f,
                    "delivery timeout expired after {timeout_ms} ms for {topic}"
                )?;
                if let Some(partition) = partition {
                    write!(f, "/{partition}")?;
                }
                let Some(code) = last_error else {
                    return f.write_str("; check that the partition leader is reachable");
                };
                write!(f, "; last error: {code}")?;
                message.iter().try_for_each(|text| write!(f, ": {text}"))
            }
            Self::Upload(error) => fmt::Display::fmt(error, f),
            Self::Authentication(reason) => f.write_str(reason),
            Self::NoProducerId(reason) => write!(f, "failed to obtain a producer id: {reason}"),
            Self::ProducerStateLost => f.write_str(
                "the broker lost this producer's state; check whether the record was stored \
                 before retrying",
            ),
            Self::Closed => f.write_str("the producer was fenced or closed"),
            Self::TransactionAborted => f.write_str(
                "the transaction was aborted, or an earlier operation of it failed or was canceled",
            ),
        }
    }
}

/// The outcome of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The batch is stored with the topic's durability.
    Stored {
        /// The offset of the first record. `None` if the broker detected a duplicate but no longer
        /// had its offset.
        base_offset: Option<i64>,
        /// The topic's durability as of the producer's last settings refresh.
        durability: Durability,
    },
    /// The batch was not stored and will not be.
    Failed(PublishFailure),
    /// The batch may have been stored, but no attempt was confirmed.
    Unknown(PublishFailure),
}

/// The location and durability of a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The partition.
    pub partition: i32,
    /// The offset. `None` if the broker detected a duplicate but no longer had its offset.
    pub offset: Option<i64>,
    /// The guarantee of the acknowledgment.
    pub durability: Durability,
    /// The generated message id. `None` if the caller supplied an id or generation is disabled.
    pub message_id: Option<MessageId>,
    /// Whether the topic's deduplication window already had a message with this key and message id. The record was then not
    /// stored again, and `partition` and `offset` are those of that message.
    pub is_duplicate: bool,
}

/// A publish that failed or has an unknown outcome.
#[derive(Clone, PartialEq, Eq)]
pub enum PublishError {
    /// The record was not stored and will not be. It is safe to publish it again.
    Failed(PublishFailure),
    /// The record may have been stored. Publishing it again may create a duplicate.
    Unknown(PublishFailure),
}

impl PublishError {
    /// The underlying cause.
    pub fn failure(&self) -> &PublishFailure {
        match self {
            Self::Failed(failure) | Self::Unknown(failure) => failure,
        }
    }
}

impl fmt::Display for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(failure) => write!(f, "not stored: {failure}"),
            Self::Unknown(failure) => write!(f, "outcome unknown: {failure}"),
        }
    }
}

/// Delegates to `Display`, because an error returned from `main` is printed with `Debug`.
impl fmt::Debug for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for PublishError {}

impl From<EnqueueError> for PublishError {
    fn from(error: EnqueueError) -> Self {
        Self::Failed(PublishFailure::NotEnqueued(error))
    }
}

/// Per-record state needed to report the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingRecord {
    pub id: PublishId,
    pub tag: u64,
    /// Whether the producer generated the message id.
    pub has_generated_id: bool,
    /// Whether the caller chose the partition.
    pub has_explicit_partition: bool,
}

/// The outcome of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordOutcome {
    /// The id returned when the record was enqueued.
    pub id: PublishId,
    /// The tag that the caller supplied with the record.
    pub tag: u64,
    /// The receipt or the error.
    pub result: Result<Receipt, PublishError>,
}

/// A completed batch. [`BatchOutcome::records`] returns the outcome of each record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchOutcome {
    /// The topic.
    pub topic: WireString,
    /// The partition.
    pub partition: i32,
    /// The outcome shared by all records in the batch.
    pub outcome: Outcome,
    pub(super) entries: Vec<PendingRecord>,
    pub(super) first_message_id: u128,
    /// The records that the broker has left out, by ascending index.
    pub(super) repeated: Vec<Repeated>,
}

/// A record of a batch, and the position of the stored message that it repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Repeated {
    pub index: i32,
    pub partition: i32,
    pub offset: i64,
}

impl BatchOutcome {
    /// The number of records in the batch.
    pub fn record_count(&self) -> usize {
        self.entries.len()
    }

    /// Iterates over the record outcomes in offset order, without allocating.
    pub fn records(&self) -> impl ExactSizeIterator<Item = RecordOutcome> + '_ {
        self.entries.iter().enumerate().map(|(index, entry)| {
            let found =
                (self.repeated).binary_search_by_key(&(index as i32), |record| record.index);
            let original = found.ok().map(|found| &self.repeated[found]);
            let result = match &self.outcome {
                Outcome::Stored {
                    base_offset,
                    durability,
                } => Ok(Receipt {
                    partition: original.map_or(self.partition, |original| original.partition),
                    offset: original
                        .map(|original| original.offset)
                        .or(base_offset.map(|base| base.saturating_add(index as i64))),
                    is_duplicate: original.is_some(),
                    durability: *durability,
                    message_id: entry
                        .has_generated_id
                        .then(|| MessageId::generate(self.first_message_id, entry.id.0)),
                }),
                Outcome::Failed(failure) => Err(PublishError::Failed(failure.clone())),
                Outcome::Unknown(failure) => Err(PublishError::Unknown(failure.clone())),
            };
            RecordOutcome {
                id: entry.id,
                tag: entry.tag,
                result,
            }
        })
    }
}

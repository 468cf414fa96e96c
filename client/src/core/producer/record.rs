//! Producer records and enqueue errors.

use std::fmt;

use corelog_batch::headers::{DELAY_MS, DELIVER_AT};
use corelog_batch::{HeaderRef, NO_TIMESTAMP};
use corelog_wire::WireString;

use super::message_id::MESSAGE_ID_BYTES_MAX;

/// The largest batch that a topic can be configured to accept (`max.message.bytes`).
pub(crate) const BATCH_BYTES_MAX: usize = corelog_batch::BATCH_BYTES_MAX;

/// A record to publish. Its bytes are copied into the batch.
///
/// ```
/// use corelog_client::core::ProducerRecord;
///
/// let record = ProducerRecord {
///     key: Some(b"customer-7"),
///     value: Some(b"one tea"),
///     ..ProducerRecord::to("orders")
/// };
/// # assert_eq!(record.topic, "orders");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct ProducerRecord<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition. If `None`, it is derived from the key, or chosen by the producer if there is
    /// no key.
    pub partition: Option<i32>,
    /// The key. Records with the same key are stored in order.
    pub key: Option<&'a [u8]>,
    /// The value. `None` is a tombstone, which deletes its key from a compacted topic.
    pub value: Option<&'a [u8]>,
    /// Headers.
    pub headers: &'a [HeaderRef<'a>],
    /// The creation time in milliseconds since the Unix epoch. The transport's producer replaces -1
    /// with the current time. With `delay_ms`, the broker does.
    pub timestamp_ms: i64,
    /// A message id of 1 to 256 bytes. If `None`, the producer generates one unless its settings
    /// disable that. Set it to pass on a generated id, which is removed from `headers`.
    pub message_id: Option<&'a str>,
    /// Overrides the producer's delivery timeout, in milliseconds. Records share a batch only if
    /// their deadlines are close, so mixing timeouts within a partition reduces throughput.
    pub timeout_ms: Option<u64>,
    /// Share groups receive the record no earlier than this time, in milliseconds since the Unix epoch
    /// and at most 30 days ahead. Other consumers receive it immediately.
    pub deliver_at_ms: Option<u64>,
    /// Like `deliver_at_ms`, which it overrides, but in milliseconds from the record's arrival at the
    /// broker. It does not depend on the clock of this machine.
    pub delay_ms: Option<u64>,
}

impl<'a> ProducerRecord<'a> {
    /// Creates an empty record for `topic`. Set other fields with struct update syntax.
    pub const fn to(topic: &'a str) -> Self {
        Self {
            topic,
            partition: None,
            key: None,
            value: None,
            headers: &[],
            timestamp_ms: NO_TIMESTAMP,
            message_id: None,
            timeout_ms: None,
            deliver_at_ms: None,
            delay_ms: None,
        }
    }

    /// An upper bound on the encoded size in bytes, excluding the message id header.
    pub(super) fn bytes_max(&self) -> usize {
        /// Lengths, attributes, timestamp and offset of a record.
        const FIELDS_BYTES_MAX: usize = 40;
        /// The key length and the value length.
        const HEADER_FIELDS_BYTES_MAX: usize = 10;
        /// The decimal digits of a `u64`.
        const DIGITS_MAX: usize = 20;
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers: usize = self
            .headers
            .iter()
            .map(|header| header.key.len() + length(header.value) + HEADER_FIELDS_BYTES_MAX)
            .sum();
        let delays: usize = self
            .delay_headers()
            .map(|(name, _)| name.len() + DIGITS_MAX + HEADER_FIELDS_BYTES_MAX)
            .sum();
        FIELDS_BYTES_MAX + length(self.key) + length(self.value) + headers + delays
    }

    /// The names and values of the headers that delay the record.
    pub(super) fn delay_headers(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let headers = [(DELIVER_AT, self.deliver_at_ms), (DELAY_MS, self.delay_ms)];
        (headers.into_iter()).filter_map(|(name, value)| Some((name, value?)))
    }
}

/// Maximum length of a topic name, as in Kafka.
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// The reason that the producer did not accept a record. The record is not buffered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EnqueueError {
    /// The buffer is full. Retry after pending records complete.
    BufferFull {
        /// The limit.
        buffered_bytes_max: usize,
    },
    /// The producer has no metadata for the topic. See [`super::ProducerCore::set_topic`].
    UnknownTopic,
    /// The topic name is empty or too long.
    InvalidTopicName {
        /// The length of the name in bytes.
        name_bytes: usize,
    },
    /// The topic has no such partition.
    UnknownPartition {
        /// The requested partition.
        partition: i32,
        /// The topic's partition count.
        partitions: u32,
    },
    /// The topic uses a partitioner that this client does not implement.
    UnsupportedPartitioner {
        /// The value of the topic's `corelog.partitioner` setting.
        partitioner: WireString,
    },
    /// The record exceeds the maximum batch size.
    TooLarge {
        /// Size of a batch with only this record.
        batch_bytes: usize,
        /// The limit.
        batch_bytes_max: usize,
    },
    /// The timestamp is below -1, or its delta within the batch is too large.
    InvalidTimestamp {
        /// The timestamp.
        timestamp_ms: i64,
    },
    /// The message id is empty or too long.
    InvalidMessageId {
        /// The length of the id in bytes.
        message_id_bytes: usize,
    },
    /// The producer was fenced or closed. Create a new producer.
    Closed,
}

impl EnqueueError {
    /// The error for an unregistered topic. A name of invalid length must not be looked up, because
    /// it could fail the Metadata request for all topics.
    pub(super) fn for_unknown_topic(topic: &str) -> Self {
        match topic.len() {
            1..=TOPIC_NAME_BYTES_MAX => Self::UnknownTopic,
            name_bytes => Self::InvalidTopicName { name_bytes },
        }
    }
}

impl fmt::Display for EnqueueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BufferFull { buffered_bytes_max } => write!(
                f,
                "producer buffer is full (limit {buffered_bytes_max} bytes); wait for pending \
                 records to complete"
            ),
            Self::UnknownTopic => f.write_str("unknown topic; create it first"),
            Self::InvalidTopicName { name_bytes } => write!(
                f,
                "topic name must be 1 to {TOPIC_NAME_BYTES_MAX} bytes long, got {name_bytes}"
            ),
            Self::UnknownPartition {
                partition,
                partitions,
            } => write!(
                f,
                "partition {partition} does not exist; the topic's partition count is {partitions}"
            ),
            Self::UnsupportedPartitioner { partitioner } => write!(
                f,
                "the topic uses the unsupported partitioner \"{partitioner}\"; specify a \
                 partition or upgrade the client"
            ),
            Self::TooLarge {
                batch_bytes,
                batch_bytes_max,
            } => write!(
                f,
                "the record needs a batch of {batch_bytes} bytes, but the limit is {batch_bytes_max}; split the record"
            ),
            Self::InvalidTimestamp { timestamp_ms } => {
                write!(
                    f,
                    "timestamp {timestamp_ms} is out of range; use milliseconds since the Unix epoch"
                )
            }
            Self::InvalidMessageId { message_id_bytes } => write!(
                f,
                "message id must be 1 to {MESSAGE_ID_BYTES_MAX} bytes long, got {message_id_bytes}"
            ),
            Self::Closed => f.write_str("the producer was fenced or closed; create a new producer"),
        }
    }
}

impl std::error::Error for EnqueueError {}

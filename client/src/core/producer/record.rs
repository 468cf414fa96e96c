//! A record to publish, and why it may not be taken.

use std::fmt;

use corelog_batch::{HeaderRef, NO_TIMESTAMP};
use corelog_wire::WireString;

use super::message_id::MESSAGE_ID_BYTES_MAX;

/// The largest batch that a topic can be configured to accept (`max.message.bytes`).
pub(super) const BATCH_BYTES_MAX: usize = 32 << 20;

/// A record to publish. Its bytes are copied into the batch.
///
/// ```
/// use corelog_client::core::RecordToPublish;
///
/// let record = RecordToPublish {
///     key: Some(b"customer-7"),
///     value: Some(b"one tea"),
///     ..RecordToPublish::to("orders")
/// };
/// # assert_eq!(record.topic, "orders");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct RecordToPublish<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition; `None` leaves it to the key, and without a key to the producer.
    pub partition: Option<i32>,
    /// The key: records of one key keep their order.
    pub key: Option<&'a [u8]>,
    /// The value.
    pub value: Option<&'a [u8]>,
    /// Headers.
    pub headers: &'a [HeaderRef<'a>],
    /// When it was made, in milliseconds since 1970. -1: now, as the producer on sockets sees it.
    pub timestamp_ms: i64,
    /// The message's id, where the caller has one: 1 to 256 bytes. `None`: the producer makes one, if its
    /// settings say so.
    pub message_id: Option<&'a str>,
    /// How long the outcome may take, in milliseconds; `None`: as the producer's settings say. Records of one
    /// partition share batches only if their ends lie close together, so alternating ones cost throughput.
    pub timeout_ms: Option<u64>,
}

impl<'a> RecordToPublish<'a> {
    /// An empty record for this topic; set the fields that it has.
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
        }
    }

    /// The most bytes that it takes in a batch, without an id that is made for it.
    pub(super) fn bytes_max(&self) -> usize {
        /// Lengths, attributes, timestamp and offset of a record.
        const FIELDS_BYTES_MAX: usize = 40;
        /// Two lengths.
        const HEADER_FIELDS_BYTES_MAX: usize = 10;
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers: usize = self
            .headers
            .iter()
            .map(|header| header.key.len() + length(header.value) + HEADER_FIELDS_BYTES_MAX)
            .sum();
        FIELDS_BYTES_MAX + length(self.key) + length(self.value) + headers
    }
}

/// Longest name of a topic, here and in Kafka.
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Why a record was not taken. Nothing of it is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishRefusal {
    /// Too many bytes wait for their outcome: wait for some, then try again.
    Full {
        /// The limit.
        buffered_bytes_max: usize,
    },
    /// The topic's partitions are not known yet: tell them with [`super::ProducerCore::set_topic`].
    TopicUnknown,
    /// No topic can have this name.
    TopicName {
        /// Its length.
        name_bytes: usize,
    },
    /// The topic has no such partition.
    PartitionUnknown {
        /// The partition asked for.
        partition: i32,
        /// Partitions that there are.
        partitions: u32,
    },
    /// The topic places keys in a way that this client does not know.
    PartitionerUnknown {
        /// Its name, as the topic's `corelog.partitioner` says it.
        partitioner: WireString,
    },
    /// The record alone is larger than a batch may be.
    TooLarge {
        /// Size of a batch with only this record.
        batch_bytes: usize,
        /// The limit.
        batch_bytes_max: usize,
    },
    /// The timestamp is below -1 or too far from others.
    Timestamp {
        /// The timestamp.
        timestamp_ms: i64,
    },
    /// The message's id is empty or too long.
    MessageId {
        /// Its length.
        message_id_bytes: usize,
    },
    /// The producer was fenced or closed; make a new one.
    Ended,
}

impl PublishRefusal {
    /// That of a topic which is not known. Names that no request could carry are not looked up: they would keep all others
    /// from it.
    pub(super) fn unknown(topic: &str) -> Self {
        match topic.len() {
            1..=TOPIC_NAME_BYTES_MAX => Self::TopicUnknown,
            name_bytes => Self::TopicName { name_bytes },
        }
    }
}

impl fmt::Display for PublishRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full { buffered_bytes_max } => write!(
                f,
                "{buffered_bytes_max} bytes wait for their outcome already; wait for some"
            ),
            Self::TopicUnknown => f.write_str("the topic is not known; create it first"),
            Self::TopicName { name_bytes } => write!(
                f,
                "a topic's name has 1 to {TOPIC_NAME_BYTES_MAX} bytes, and this one has {name_bytes}"
            ),
            Self::PartitionUnknown {
                partition,
                partitions,
            } => write!(
                f,
                "there is no partition {partition}; the topic has {partitions}"
            ),
            Self::PartitionerUnknown { partitioner } => write!(
                f,
                "the topic places keys by \"{partitioner}\", which this client does not know; name the \
                 partition, or take a newer client"
            ),
            Self::TooLarge {
                batch_bytes,
                batch_bytes_max,
            } => write!(
                f,
                "the record needs a batch of {batch_bytes} bytes, but the limit is {batch_bytes_max}; split the record"
            ),
            Self::Timestamp { timestamp_ms } => {
                write!(
                    f,
                    "timestamp {timestamp_ms} is out of range; give milliseconds since 1970"
                )
            }
            Self::MessageId { message_id_bytes } => write!(
                f,
                "a message's id has 1 to {MESSAGE_ID_BYTES_MAX} bytes, and this one has {message_id_bytes}"
            ),
            Self::Ended => f.write_str("the producer was fenced or closed; make a new one"),
        }
    }
}

impl std::error::Error for PublishRefusal {}

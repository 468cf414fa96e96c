//! Fetching and reading messages.
//!
//! A broker encodes messages directly from record batches, so it substitutes its own type for the `Messages` of a
//! [`FetchResponse`].

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::open::Open;
use crate::parameter::Query;
use crate::payloads::PayloadLink;
pub use crate::problem::PartitionError;
#[cfg(feature = "openapi")]
use crate::schema;
use crate::share::{SettleResult, Settlement};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    #[default]
    ReadUncommitted,
    ReadCommitted,
}

/// The body of a fetch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FetchRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::TopicName>))]
    pub topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<schema::TopicName>>))]
    pub topics: Option<Vec<String>>,
    /// 500 by default. It may be 0 if there are `settlements`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u32>,
    /// Limits the keys, payloads and headers; 1 MiB by default. The first message may exceed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<usize>,
    /// How long to wait for a message; 0 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_wait_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<FetchFrom>,
    /// `read_committed` by default, which skips aborted transactions and stops at the oldest open one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// Leases the messages for this long, which makes the group a share group.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::LeaseDuration>))]
    pub lease_ms: Option<u64>,
    /// With `lease_ms`, an id that is unique to the process. The group lists it as a member, `leases:renew` finds its leases, and
    /// its crash is blamed on the right message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub worker_id: Option<String>,
    /// With `lease_ms`, the most consecutive messages of one ordered key; 1 by default. The worker must process them in order,
    /// and stop the key at its first failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub max_run_length: Option<u32>,
    /// With `lease_ms`, the outcomes of earlier deliveries. They take effect before the fetch waits. After an error, send them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settlements: Vec<Settlement>,
    /// Offsets to read from in place of the committed ones.
    #[serde(default)]
    pub positions: Vec<Position>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub member_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// Adds the `envelope` to each message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub envelope: Option<bool>,
}

/// The body of a read without a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReadRequest {
    pub positions: Vec<Position>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_wait_ms: Option<u64>,
    /// `read_committed` by default, which skips aborted transactions and stops at the oldest open one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<MessageFilter>,
    /// Adds the `envelope` to each message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub envelope: Option<bool>,
}

/// Selects the messages that meet all given conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MessageFilter {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub message_key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<HeaderFilter>,
    /// Occurs in the key, the payload or a header value. Case matters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The earliest timestamp, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_ms: Option<u64>,
    /// The first timestamp that is excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_ms: Option<u64>,
}

/// A header that a message must have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HeaderFilter {
    #[cfg_attr(feature = "openapi", schema(max_length = 1024))]
    pub name: String,
    /// Any value matches if this is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// The start position for a partition without a committed offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum FetchFrom {
    /// The log start offset.
    #[default]
    Earliest,
    /// The high watermark, or the last stable offset for `read_committed`.
    Latest,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Position {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::TopicName>))]
    pub topic: Option<String>,
    pub partition: u32,
    pub offset: u64,
    /// Ignored. Accepted so that the `next_offsets` of a fetch can be passed back unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Uint64>))]
    pub high_watermark: Option<u64>,
    /// Ignored, like `high_watermark`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Uint64>))]
    pub last_stable_offset: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(bound = ""))]
pub struct FetchResponse<'a, Messages = Vec<Message>> {
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Message>))]
    pub messages: Messages,
    pub next_offsets: Vec<NextOffset<'a>>,
    pub errors: Vec<PartitionError<'a>>,
    /// The result of each of the request's `settlements`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settled: Vec<SettleResult>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NextOffset<'a> {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: Cow<'a, str>,
    pub partition: u32,
    pub offset: u64,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub high_watermark: Option<u64>,
    /// Only for `read_committed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub last_stable_offset: Option<u64>,
}

/// A record. Bytes that are not valid UTF-8 are returned in the corresponding `_base64` field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Message {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub timestamp_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Base64))]
    pub message_key_base64: Option<String>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub message_id: Option<String>,
    pub headers: Vec<Header>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Base64))]
    pub payload_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub payload_ref: Option<PayloadLink>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub envelope: Option<Envelope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<MessageTransaction>, nullable = false))]
    pub transaction: Option<Open<MessageTransaction>>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub delivery: Option<Delivery>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Header {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Base64))]
    pub name_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Base64))]
    pub value_base64: Option<String>,
}

/// How a message is stored. Most fields are those of its record batch (KIP-98).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Envelope {
    /// Null, like the epoch and the sequence, unless the producer is idempotent.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub producer_id: Option<u64>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub producer_epoch: Option<u16>,
    /// The sequence number of this message.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub sequence: Option<u32>,
    pub transactional: bool,
    /// The epoch of the leader that stored the batch.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub leader_epoch: Option<u32>,
    /// `CreateTime` or `LogAppendTime`.
    pub timestamp_type: Cow<'static, str>,
    /// `none`, `gzip`, `snappy`, `lz4` or `zstd`.
    pub compression: Cow<'static, str>,
    /// The first offset of the batch.
    pub batch_offset: u64,
    /// The CRC-32C of the batch, as 8 hex digits.
    pub batch_crc32c: String,
    /// The server-side encryption of a large payload, such as `AES256`.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub payload_encryption: Option<String>,
}

/// The outcome of the transaction that wrote a message. A search, a trace and the read of one offset report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum MessageTransaction {
    Committed,
    Aborted,
    /// This transaction or an earlier one of the partition is open.
    Undecided,
}

/// The fields that a share group adds to a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Delivery {
    /// Settles this delivery, on any broker.
    pub receipt: String,
    /// The number of the delivery, from 1.
    pub attempt: u32,
    /// The Unix time of the first delivery.
    pub first_seen_ms: u64,
    pub last_error: Option<LastError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LastError {
    pub error_class: String,
    pub error: String,
}

/// Orders the messages of a key, by epoch and then by offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Version {
    pub epoch: u64,
    pub offset: u64,
}

/// How to read one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default, deny_unknown_fields)]
pub struct MessageQuery {
    /// A message of an open or aborted transaction is returned only with `read_uncommitted`. With `read_committed`, neither is
    /// any other message after the start of an open transaction.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub isolation: Option<Isolation>,
    /// Adds the `envelope` to the message.
    pub envelope: bool,
}

impl Query for MessageQuery {}

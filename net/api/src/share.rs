//! Share groups: settlements, renewals, retries and paused keys.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::field::Field;
use crate::listing::listing;
use crate::open::Open;
use crate::parameter::Query;
use crate::problem::{ItemProblem, PartitionError, Problem};
#[cfg(feature = "openapi")]
use crate::schema;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ErrorClass {
    Transient,
    Permanent,
    LeaseExpired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Stall {
    Paused,
    FailedMessage,
    StateLimit,
    DeadLetterRate,
    DeadLetterTopic,
    Unreadable,
    Draining,
    Gap,
    Outage,
    OrderChange,
    DiskSpace,
}

/// The body of `messages:ack`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AckRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Receipts))]
    pub receipts: Vec<String>,
}

/// The body of `messages:return`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReturnRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Receipts))]
    pub receipts: Vec<String>,
    /// The time until the next delivery, for which the later messages of an ordered key also wait; 0 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

/// The body of `messages:nack`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NackRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Receipts))]
    pub receipts: Vec<String>,
    /// `transient` by default. A `permanent` failure is dead-lettered without a retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_class: Option<NackClass>,
    /// Truncated to 1,024 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The time until the retry, in place of the backoff. The failure still uses an attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum NackClass {
    Transient,
    Permanent,
}

/// The body of `messages:extend`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ExtendRequest {
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Receipts))]
    pub receipts: Vec<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = schema::LeaseDuration))]
    pub lease_ms: u64,
}

/// The outcome of a delivery, which a fetch reports before it leases more messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Settlement {
    pub receipt: String,
    pub outcome: SettlementOutcome,
    /// For a nack; `transient` by default. A `permanent` failure is dead-lettered without a retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_class: Option<NackClass>,
    /// For a nack. Truncated to 1,024 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// For a nack or a return, the time until the next delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

/// Each has the effect of the operation with that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SettlementOutcome {
    Ack,
    Nack,
    Return,
}

/// The body of `leases:renew`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RenewRequest {
    /// The `worker_id` of the fetches. Only the leases of the same user are renewed.
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub worker_id: String,
    /// The leases now end after this time.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::LeaseDuration))]
    pub lease_ms: u64,
    /// A lease that began longer ago is left to expire, because the response to its fetch may have been lost; 10 minutes by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RenewResponse<'a> {
    /// The number of messages whose leases were renewed.
    pub renewed: u64,
    /// The number of messages whose leases keep their deadlines, because of `max_age_ms` or `corelog.lease.max.ms`.
    pub not_renewed: u64,
    /// The partitions in which nothing is known to have been renewed.
    pub errors: Vec<PartitionError<'a>>,
}

/// The body of `messages:retry`. Without fields, it selects all topics of the group that the caller may read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RetryRequest<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::TopicName>))]
    pub topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Needs a topic with `corelog.order=key`, or `partition` on one with `corelog.order=partition`.
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub message_key: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub message_key_base64: Field<'a>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RetryResponse {
    /// The number of messages that waited after a nack, an expired lease or a return with a delay, and are now due.
    pub retried: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettleResponse {
    pub results: Vec<SettleResult>,
    pub failed: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettleResult {
    #[cfg_attr(feature = "openapi", schema(value_type = SettleStatus))]
    pub status: Open<SettleStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub error: Option<ItemProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SettleStatus {
    Applied,
    Duplicate,
    Pending,
    Rejected,
}

/// The parameters of a listing of paused keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default, deny_unknown_fields)]
pub struct PausedQuery {
    /// The topic.
    #[cfg_attr(feature = "openapi", param(inline, required = true, value_type = schema::TopicName))]
    pub topic: String,
    /// Only this key. Keys are compared by their first 256 bytes, and a page before the last may then be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key_base64: Option<String>,
    /// The `next_page_token` of the previous page.
    #[cfg_attr(feature = "openapi", param(pattern = "^[0-9]{1,9}:[0-9]{1,19}$"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
    /// Maximum number of entries per page.
    #[cfg_attr(feature = "openapi", param(minimum = 1, maximum = 1000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_size: Option<u32>,
}

impl PausedQuery {
    /// The first page of the paused keys of `topic`.
    pub fn of(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            ..Self::default()
        }
    }
}

impl Query for PausedQuery {}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PausedKeyList {
    pub paused: Vec<PausedKey>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

/// What blocks a key or a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum KeyState {
    /// Its message has failed, and is retried at `retry_at_ms`.
    Retrying,
    /// A worker has returned its message with a delay, until `retry_at_ms`.
    Deferred,
    /// Its message was redriven, and waits for a worker.
    Redriven,
    /// A worker has its message.
    Leased,
    /// Its message waits for a redrive or a skip.
    DeadLettered,
    /// The producer has delayed its message until `retry_at_ms`.
    Delayed,
    /// It has the unfinished message `waits_for` in an earlier partition.
    Held,
    /// Its next messages, which `lost` counts, were deleted before the group had a copy.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PausedKey {
    pub partition: u32,
    pub offset: u64,
    #[cfg_attr(feature = "openapi", schema(required, value_type = KeyState))]
    pub state: Option<Open<KeyState>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub message_key: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::Base64))]
    pub message_key_base64: Option<String>,
    pub since_ms: u64,
    /// 0 if the message has not failed, for example because its producer or a worker has delayed it.
    pub attempts: u32,
    #[cfg_attr(feature = "openapi", schema(required, value_type = Option<ErrorClass>))]
    pub error_class: Option<Open<ErrorClass>>,
    pub error: String,
    /// The number of messages that wait behind this one.
    pub waiting: u64,
    /// For a gap, the number of messages that were deleted before the group had a copy.
    pub lost: u64,
    /// When the message is delivered next. Null once it is dead-lettered.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub retry_at_ms: Option<u64>,
    /// For a key that is held in an added partition, its oldest unfinished message in the earlier partition.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub waits_for: Option<SourcePosition>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SourcePosition {
    pub partition: u32,
    pub offset: u64,
}

/// The body of `keys:skip`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SkipRequest<'a> {
    /// The topic.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: String,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub message_key: Field<'a>,
    #[serde(borrow, default, skip_serializing_if = "Field::is_absent")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<schema::Base64>))]
    pub message_key_base64: Field<'a>,
    /// Defaults to the partition to which a publish assigns the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Skips the message only if it has this offset, so that a repeated request cannot skip the next one.
    /// The offset of a delayed message cancels it, on any topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The `lost` of the paused key at `offset`. If more messages have been lost since it was listed, nothing is skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
}

impl SkipRequest<'_> {
    pub(crate) const fn has_offset(&self) -> bool {
        self.offset.is_some()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SkipResponse {
    pub skipped: Vec<SkippedMessage>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SkippedMessage {
    pub partition: u32,
    pub offset: u64,
}

/// The body of `keys:skip-matching`. It selects dead-lettered messages that block a key or a partition, and an absent
/// filter matches all of them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SkipMatchingRequest {
    /// The topic.
    #[cfg_attr(feature = "openapi", schema(value_type = schema::TopicName))]
    pub topic: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The beginning of the key, of at most 256 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_class: Option<ErrorClass>,
    /// Text within the first 128 bytes of the last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_contains: Option<String>,
    /// The earliest `since_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_ms: Option<u64>,
    /// The exclusive end of `since_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_ms: Option<u64>,
    /// Only the messages at these positions, of which there may be 1,000. With those that a dry run has listed, the request
    /// skips nothing that has failed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<SourcePosition>>, max_items = 1000))]
    pub only: Option<BTreeSet<SourcePosition>>,
    /// Lists the matching keys without skipping them.
    #[serde(default)]
    pub dry_run: bool,
    /// The `next_page_token` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}

impl SkipMatchingRequest {
    pub(crate) const fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

impl Problem {
    /// The result for each receipt, after a settlement in which all were rejected.
    pub fn settle_results(&self) -> Vec<SettleResult> {
        self.list("results")
    }
}

listing!(PausedKeyList, paused: PausedKey, next_page_token);
listing!(SkipResponse, skipped: SkippedMessage);

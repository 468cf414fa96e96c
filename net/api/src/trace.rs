//! Tracing messages through the groups of their topic (`docs/search.md`).

use serde::{Deserialize, Serialize};

use crate::messages::MessageTransaction;
use crate::open::Open;
use crate::search::{SearchProgress, SearchScope};
use crate::share::{ErrorClass, SourcePosition};

/// The body of a trace. It has a key, a message id, or a partition with an offset.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TraceRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// Reads only this partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Selects the message at this offset of `partition`, even if it was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// Reads all partitions, even if the key or the id points to some.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_partitions: Option<bool>,
    /// The earliest timestamp, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_ms: Option<u64>,
    /// The first timestamp that is excluded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_ms: Option<u64>,
    /// Examines only this group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a trace. It may be empty although more pages follow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TracePage {
    /// Ordered by partition, and then by offset. The first page also has the removed messages.
    pub messages: Vec<TracedMessage>,
    /// What is gone or could not be examined.
    pub notes: Vec<String>,
    /// Null on the last page.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_cursor: Option<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = SearchScope))]
    pub scope: Open<SearchScope>,
    pub progress: SearchProgress,
}

/// A message, and what has happened to it in each group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TracedMessage {
    pub partition: u32,
    pub offset: u64,
    pub timestamp_ms: Option<u64>,
    /// Null if it was removed with the message.
    pub message_id: Option<String>,
    pub message_key: Option<String>,
    /// Replaces `message_key` if the key is not UTF-8.
    pub message_key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<MessageTransaction>))]
    pub transaction: Option<Open<MessageTransaction>>,
    /// Whether the topic no longer has the message.
    pub removed: bool,
    /// The groups that the caller may describe, by name.
    pub groups: Vec<GroupTrace>,
}

/// What has happened to a message in one group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupTrace {
    pub group: String,
    /// Whether it is a share group rather than a consumer group.
    pub share: bool,
    #[cfg_attr(feature = "openapi", schema(value_type = TraceState))]
    pub state: Open<TraceState>,
    /// Explains the state to a person, and names the evidence that is gone.
    pub detail: String,
    /// The number of deliveries, if it is known.
    pub attempts: Option<u32>,
    /// The delivery time, the time of the retry or the end of the lease, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// The message that must be finished first.
    pub blocked_by: Option<SourcePosition>,
    /// The steps that are still known, oldest first.
    pub events: Vec<TraceEvent>,
    /// Alternatives, of which the first is preferred.
    pub remedies: Vec<TraceRemedy>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TraceState {
    Unread,
    Delayed,
    Leased,
    Retrying,
    Blocked,
    DeadLettered,
    Redriven,
    Done,
    Skipped,
    Expired,
    Unknown,
}

/// A step in the life of a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceEvent {
    #[cfg_attr(feature = "openapi", schema(value_type = TraceEventKind))]
    pub kind: Open<TraceEventKind>,
    /// In Unix milliseconds. Null if the time is no longer known.
    pub at_ms: Option<u64>,
    pub attempt: Option<u32>,
    #[cfg_attr(feature = "openapi", schema(value_type = Option<ErrorClass>))]
    pub error_class: Option<Open<ErrorClass>>,
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TraceEventKind {
    Delivered,
    Failed,
    DeadLettered,
    Redriven,
}

/// A command that unblocks the message, or shows why it waits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TraceRemedy {
    pub description: String,
    /// Quoted for a POSIX shell. It has no connection flags.
    pub command: String,
}

//! Searching the messages of a topic (`docs/search.md`).

use serde::{Deserialize, Serialize};

use crate::messages::{Isolation, Message, MessageFilter, PartitionError};
use crate::open::Open;

/// The body of a search.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SearchRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<MessageFilter>,
    /// Reads exactly these partitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<Vec<u32>>,
    /// Reads all partitions, even if the key or the id points to some.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_partitions: Option<bool>,
    /// Ends each partition at its first timestamp that is this far past `to_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lateness_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// Adds the `envelope` to each message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub envelope: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<usize>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a search. It may be empty although more pages follow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(bound = ""))]
pub struct SearchPage<Messages = Vec<Message>> {
    /// Ordered by partition, and then by offset.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Message>))]
    pub messages: Messages,
    /// Null on the last page.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_cursor: Option<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = SearchScope))]
    pub scope: Open<SearchScope>,
    pub progress: SearchProgress,
    /// What this page could not read and has skipped.
    pub errors: Vec<PartitionError<'static>>,
}

/// Which partitions a search reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SearchScope {
    All,
    /// Those that the request lists.
    Requested,
    /// The only ones that have accepted the key.
    Key,
    /// The one that a derived message id names.
    MessageId,
}

/// The progress over all pages so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SearchProgress {
    /// The number of partitions in the scope.
    pub partitions: u32,
    pub partitions_done: u32,
    /// From 0 to 100. Each partition has the same weight.
    pub percent: u32,
    /// The messages that were compared with the filter.
    pub scanned_messages: u64,
    /// The size of the batches that were read, after decompression.
    pub scanned_bytes: u64,
}

//! Transactions.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::groups::OffsetEntry;
use crate::listing::listing;
use crate::open::Open;
use crate::publish::PublishMessage;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum TransactionState {
    Empty,
    Ongoing,
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

/// The messages and offsets of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TransactionRequest<'a> {
    #[serde(borrow, default)]
    pub messages: Vec<PublishMessage<'a>>,
    /// The group whose offsets are committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub group: Option<String>,
    #[serde(default)]
    pub offsets: Vec<OffsetEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(min_length = 1))]
    pub member_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// From the previous response. The request then fails if the id has been used since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(maximum = 32767))]
    pub producer_epoch: Option<u16>,
    /// When the transaction is aborted if the broker that serves the request fails; 60,000 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u32>,
}

impl TransactionRequest<'_> {
    /// Whether the request only fences earlier producers.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.offsets.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransactionResult<'a> {
    #[cfg_attr(feature = "openapi", schema(value_type = TransactionOutcome))]
    pub outcome: Open<TransactionOutcome>,
    pub producer_id: u64,
    pub producer_epoch: u16,
    pub messages: Vec<CommittedMessage<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TransactionOutcome {
    Committed,
    Empty,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CommittedMessage<'a> {
    pub topic: Cow<'a, str>,
    pub partition: u32,
    pub offset: u64,
    pub message_id: Cow<'a, str>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransactionSummary<'a> {
    pub transactional_id: Cow<'a, str>,
    #[cfg_attr(feature = "openapi", schema(value_type = TransactionState))]
    pub state: Open<TransactionState>,
    pub producer_id: u64,
    pub producer_epoch: u16,
    pub timeout_ms: u32,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub started_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransactionList<'a> {
    pub transactions: Vec<TransactionSummary<'a>>,
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_page_token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Transaction<'a> {
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(inline))]
    pub summary: TransactionSummary<'a>,
    pub partitions: Vec<TransactionPartition>,
    pub groups: Vec<Cow<'a, str>>,
}

/// A partition that has no marker of a transaction yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransactionPartition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OpenTransactionList<'a> {
    pub transactions: Vec<OpenTransaction<'a>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OpenTransaction<'a> {
    pub first_offset: u64,
    pub producer_id: u64,
    pub producer_epoch: u16,
    /// Null if the transaction is hanging, or if the client may not describe its id.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub transactional_id: Option<Cow<'a, str>>,
    /// Whether no coordinator will end the transaction.
    pub hanging: bool,
}

listing!(OpenTransactionList<'static>, transactions: OpenTransaction<'static>);
listing!(TransactionList<'static>, transactions: TransactionSummary<'static>, next_page_token);

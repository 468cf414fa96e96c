//! Transactions.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::groups::OffsetEntry;
use crate::listing::listing;
use crate::open::Open;
use crate::operation::{Operation, resource_path, topic_path};
use crate::publish::PublishMessage;

/// Publishes messages and commits offsets atomically.
pub fn run(id: &str, request: &TransactionRequest<'_>) -> Operation<TransactionResult<'static>> {
    let is_empty = request.messages.is_empty() && request.offsets.is_empty();
    Operation::post(resource_path("/v1/transactions", id, ""), request).repeatable_if(is_empty)
}

/// Lists the transactional ids.
pub fn list() -> Operation<TransactionList<'static>> {
    Operation::get("/v1/transactions")
}

/// Describes a transactional id and its last transaction.
pub fn describe(id: &str) -> Operation<Transaction<'static>> {
    Operation::get(resource_path("/v1/transactions", id, ""))
}

/// Fences the producer of a transactional id and aborts its transaction.
pub fn abort(id: &str) -> Operation<()> {
    Operation::delete(resource_path("/v1/transactions", id, ""))
}

/// Lists the open transactions of a partition.
pub fn list_open(topic: &str, partition: u32) -> Operation<OpenTransactionList<'static>> {
    Operation::get(topic_path(
        topic,
        &format!("/partitions/{partition}/transactions"),
    ))
}

/// Aborts the hanging transaction that starts at an offset.
pub fn abort_hanging(topic: &str, partition: u32, offset: u64) -> Operation<()> {
    Operation::delete(topic_path(
        topic,
        &format!("/partitions/{partition}/transactions/{offset}"),
    ))
}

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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u32>,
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

listing!(TransactionList<'static>, transactions: TransactionSummary<'static>, next_page_token);

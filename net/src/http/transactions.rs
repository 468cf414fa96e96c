//! `/v1/transactions`: a whole transaction in one request, and the administration of transactions.
//!
//! Invariant: an error of a transaction has the `outcome` `aborted` only if none of its messages and offsets
//! can take effect. Otherwise the outcome is `unknown`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use corelog_api::transactions as api;
use corelog_batch::stamp_transactional;
use corelog_engine::ids::{Offset, Producer};
use corelog_engine::rejection::Rejection;
use corelog_engine::transaction::{OpenTransaction, TIMEOUT_MS_MAX, TransactionDescription};

use super::enums::ToApi;
use super::limits::TOPICS_MAX;
use super::offsets::{CommitRequest, validate_commit};
use super::page::Listed;
use super::problem::{HttpError, Problem};
use super::publish_plan::{Entry, PublishContext, PublishPlan, plan_messages};
use super::response::HttpResponse;
use crate::operations::transactions::TransactionOwner;

pub use corelog_api::transactions::TransactionPartition;

/// Kafka's default transaction timeout, in milliseconds.
const TIMEOUT_MS_DEFAULT: u32 = 60_000;

/// A validated transaction, without its messages.
#[derive(Debug)]
pub struct TransactionRequest {
    /// The topics of the messages, in ascending order.
    pub topics: Vec<String>,
    /// The group and its offsets.
    pub commit: Option<(String, CommitRequest)>,
    /// The producer that the id must still have.
    pub current: Option<Producer>,
    /// The transaction timeout, in milliseconds.
    pub timeout_ms: u32,
}

/// Performs the validation that does not depend on broker state.
///
/// # Errors
///
/// 400 for a message without a topic, too many topics, an invalid timeout or producer, offsets without a
/// group, or any error of [`validate_commit`].
pub fn validate_transaction(
    body: api::TransactionRequest<'_>,
) -> Result<TransactionRequest, Problem> {
    let mut topics = BTreeSet::new();
    for (index, message) in body.messages.iter().enumerate() {
        let missing = || Problem::invalid(format!("message {index}: topic is required"));
        topics.insert(message.topic.as_ref().ok_or_else(missing)?.0.as_ref());
    }
    if topics.len() > TOPICS_MAX {
        return Err(Problem::invalid(format!(
            "a transaction can publish to at most {TOPICS_MAX} topics"
        )));
    }
    let timeout_ms = body.timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT);
    if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        return Err(Rejection::InvalidTransactionTimeout.into());
    }
    let has_member =
        body.member_id.is_some() || body.generation.is_some() || body.instance_id.is_some();
    let commit = corelog_api::groups::CommitRequest {
        topic: None,
        offsets: body.offsets,
        member_id: body.member_id,
        generation: body.generation,
        instance_id: body.instance_id,
    };
    let commit = match body.group {
        Some(group) if group.is_empty() => return Err(Rejection::InvalidGroupId.into()),
        Some(group) => Some((group, validate_commit(commit)?)),
        None if commit.offsets.is_empty() && !has_member => None,
        None => return Err(Problem::invalid("offsets and a member require a group")),
    };
    Ok(TransactionRequest {
        topics: topics.into_iter().map(str::to_owned).collect(),
        commit,
        current: super::producers::producer(body.producer_id, body.producer_epoch)?,
        timeout_ms,
    })
}

/// Builds the batches, which have no producer until [`assign_producer`]. `contexts` has an entry for each
/// of the validated `topics`.
///
/// # Errors
///
/// The error of the first message that is malformed or rejected.
pub fn plan_transaction(
    body: &api::TransactionRequest<'_>,
    topics: &[String],
    contexts: &[PublishContext],
) -> Result<PublishPlan, Problem> {
    let messages = body.messages.iter().map(|message| {
        let name = message.topic.as_ref().map_or("", |name| name.0.as_ref());
        let topic = topics.partition_point(|topic| topic.as_str() < name);
        Entry {
            message,
            raw_payload: None,
            topic,
            context: &contexts[topic],
        }
    });
    let plan = plan_messages(messages, None)?;
    for (index, message) in plan.messages.iter().enumerate() {
        if let Some(error) = &message.rejection {
            let detail = format!("message {index}: {}", error.detail);
            return Err(Problem::rejected(error.rejection).with_detail(detail));
        }
    }
    Ok(plan)
}

/// Makes the batches the first ones of `producer`, in its transaction.
pub fn assign_producer(plan: &mut PublishPlan, producer: Producer) {
    let identity = (producer.id.get() as i64, producer.epoch.get() as i16);
    let mut sequences = BTreeMap::new();
    for batch in &mut plan.batches {
        let sequence = sequences.entry((batch.topic, batch.partition)).or_insert(0);
        let mut bytes = BytesMut::from(std::mem::take(&mut batch.bytes));
        let stamped = stamp_transactional(&mut bytes, identity, *sequence);
        assert!(stamped.is_ok(), "a planned batch must have a valid header");
        batch.bytes = bytes.freeze();
        *sequence += batch.messages.len() as i32;
    }
}

/// Marks the error of a transaction that has no effect.
pub fn aborted(problem: Problem) -> Problem {
    problem.with_extension("outcome", &"aborted")
}

/// The error for a commit that may have taken effect.
pub fn outcome_unknown(cause: Rejection) -> Problem {
    let problem = Problem::rejected(cause).with_kind(HttpError::OutcomeUnknown);
    let problem = problem.with_detail(cause.to_string()).without_retry();
    problem.with_extension("outcome", &"unknown")
}

/// The error for an abort in one partition, if the coordinator of `owner` knows the transaction.
pub fn not_hanging(owner: &TransactionOwner) -> Problem {
    let detail = match owner.id() {
        Some(id) => format!("abort it in all partitions with DELETE /v1/transactions/{id}"),
        None => "you may not describe its transactional id; wait for its timeout, or ask an admin to abort it".into(),
    };
    Problem::rejected(Rejection::InvalidTxnState)
        .with_kind(HttpError::TransactionNotHanging)
        .with_detail(detail)
}

/// The error for an abort in one partition, if no open transaction starts at `offset`.
pub fn no_open_transaction(offset: Offset) -> Problem {
    Problem::rejected(Rejection::TransactionalIdNotFound)
        .with_kind(HttpError::NoSuchTransaction)
        .with_detail(format!("no open transaction starts at offset {offset}"))
}

/// Returns 200 with the producer for the next request and the position of each message. `first_offsets` has
/// an entry for each batch.
pub fn transaction_response(
    request: &TransactionRequest,
    plan: &PublishPlan,
    first_offsets: &[Offset],
    producer: Producer,
) -> HttpResponse {
    let mut messages = BTreeMap::new();
    for (batch, first_offset) in plan.batches.iter().zip(first_offsets) {
        for (offset, &index) in (first_offset.get()..).zip(&batch.messages) {
            let message = api::CommittedMessage {
                topic: request.topics[batch.topic].as_str().into(),
                partition: batch.partition.get(),
                offset,
                message_id: plan.messages[index as usize].message_id.as_str().into(),
            };
            messages.insert(index, message);
        }
    }
    let result = api::TransactionResult {
        outcome: if messages.is_empty() && request.commit.is_none() {
            api::TransactionOutcome::Empty.into()
        } else {
            api::TransactionOutcome::Committed.into()
        },
        producer_id: producer.id.get(),
        producer_epoch: producer.epoch.get(),
        messages: messages.into_values().collect(),
    };
    HttpResponse::json(200, &result)
}

fn summary(description: &TransactionDescription) -> api::TransactionSummary<'_> {
    api::TransactionSummary {
        transactional_id: description.id.as_str().into(),
        state: description.state.to_api(),
        producer_id: description.producer.id.get(),
        producer_epoch: description.producer.epoch.get(),
        timeout_ms: description.timeout_ms,
        started_ms: description.started_ms,
    }
}

/// Returns 200 with one page of the transactional ids.
pub fn list_transactions_response(transactions: &Listed<TransactionDescription>) -> HttpResponse {
    let list = api::TransactionList {
        transactions: transactions.entries.iter().map(summary).collect(),
        next_page_token: transactions.next_token(|transaction| &transaction.id),
    };
    HttpResponse::json(200, &list)
}

/// Returns 200 with a transactional id and those participants that the client may see.
pub fn describe_transaction_response(
    description: &TransactionDescription,
    partitions: Vec<TransactionPartition>,
    groups: Vec<&str>,
) -> HttpResponse {
    let details = api::Transaction {
        summary: summary(description),
        partitions,
        groups: groups.into_iter().map(Into::into).collect(),
    };
    HttpResponse::json(200, &details)
}

/// Returns 200 with the open transactions of a partition, each given with its owner.
pub fn open_transactions_response(
    open: &[(OpenTransaction, Option<TransactionOwner>)],
) -> HttpResponse {
    let transactions = open
        .iter()
        .map(|(transaction, owner)| api::OpenTransaction {
            first_offset: transaction.first_offset.get(),
            producer_id: transaction.producer.id.get(),
            producer_epoch: transaction.producer.epoch.get(),
            transactional_id: owner
                .as_ref()
                .and_then(TransactionOwner::id)
                .map(Into::into),
            hanging: owner.is_none(),
        });
    let transactions = transactions.collect();
    HttpResponse::json(200, &api::OpenTransactionList { transactions })
}

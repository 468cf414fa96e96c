//! Produce.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use corelog_batch::BatchError;
use corelog_engine::batch_validation::{InvalidRecords, PublishRejection};
use corelog_engine::producer::ConnectionOrder;
use corelog_engine::rejection::Rejection;
use corelog_engine::time::{Monotonic, Now};
use corelog_net::kafka::TopicKey;
use corelog_net::kafka::produce::{
    PartitionResult, ProducePlan, check_records, partition_error, partition_success, record_errors,
    response,
};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::ErrorCode;

use super::service::{PendingPublish, Produce, ProduceTarget};
use crate::cluster::kafka::failover::{current_leader, wait_for_leader};
use crate::counters::Counter;
use crate::kafka::call::{Call, Disconnect, Pending, ResponseAction};
use crate::kafka::client_library::Kind;
use crate::kafka::refresh::Refresh;

/// First version whose error responses include the current leader (KIP-951).
const LEADER_TAGS_FROM: i16 = 10;

/// The version that reports a partition outside the transaction as TRANSACTION_ABORTABLE. Later ones add it (KIP-890).
const ABORTABLE_VERSION: i16 = 11;

struct PendingPartition {
    topic: usize,
    index: i32,
    /// Whether the topic is ordered and the batch has no sequence number, so that a later batch could overtake its retry.
    may_reorder: bool,
    /// Whether the response is an error that makes the producer refresh its metadata, unless the batch fails anyway.
    prompts_refresh: bool,
    outcome: Result<PendingPublish, PublishRejection>,
    invalid_records: Option<Box<InvalidRecords>>,
}

/// Publishes to each partition independently. A successful response means that the topic's
/// durability level was reached, regardless of `acks`.
///
/// # Errors
/// If the request body is malformed.
pub(crate) async fn produce(
    order: &RefCell<ConnectionOrder<(TopicKey, i32)>>,
    refresh: Rc<Refresh>,
    call: Call,
    body: Bytes,
) -> Result<Pending, Disconnect> {
    let mut plan = ProducePlan::decode(body.clone(), call.version)?;
    // The log takes over a buffer that is not shared. The last batch would then keep the whole frame in the cache.
    let frame = (plan.partitions.len() > 1).then_some(body);
    let now = call.shard.now();
    let library = &refresh.library;
    let has_topic = |id| {
        let mut keys = plan.topics.iter();
        call.service.catalog(|catalog| {
            keys.any(|key| (catalog.unaudited().topic(key)).is_ok_and(|topic| topic.id == id))
        })
    };
    let is_refused = refresh.on_produce(plan.acks, has_topic);
    let mut admitted = if is_refused {
        Err(Rejection::NotLeader)
    } else {
        admit(&call, &mut plan, now)
    };
    let ProducePlan {
        acks,
        topics,
        partitions,
        ..
    } = plan;
    let mut submitted = Vec::with_capacity(partitions.len());
    // The last topic that was authorized, and one of its partitions.
    let mut authorized: Option<(usize, ProduceTarget)> = None;
    for planned in partitions {
        consume_budget().await;
        let topic = planned.topic;
        let index = planned.index;
        let Some(key) = topics.get(topic) else {
            continue;
        };
        let order_key = || (key.clone(), index);
        let submission = order
            .borrow()
            .begin(order_key, &planned.records, now.monotonic);
        let is_idempotent = submission.is_idempotent();
        let mut may_reorder = false;
        let outcome = async {
            let produce = admitted.as_mut().map_err(|rejection| *rejection)?;
            let known = authorized.as_ref().filter(|(known, _)| *known == topic);
            let target = match known.and_then(|(_, target)| target.sibling(index)) {
                Some(target) => target,
                None => authorized
                    .insert((topic, produce.target(key, index)?))
                    .1
                    .clone(),
            };
            let target = target.with_client_default(library.default_hash());
            let target = target.with_grace(library.grace_ms());
            may_reorder = target.is_ordered() && !is_idempotent;
            check_records(&planned.records, call.version)?;
            produce
                .submit(target, planned.records, submission.follows_rejected)
                .await
        };
        let outcome = outcome.await;
        let rejection = outcome.as_ref().err().map(|error| error.rejection);
        // The leader never sees a batch that is rejected here, so the producer's later batches must tell it that one is
        // missing.
        order.borrow_mut().finish(order_key, submission, rejection);
        let key_check = admitted.as_mut().ok().and_then(Produce::take_key_check);
        let is_reminded = key_check
            .is_some_and(|(id, check)| refresh.on_batch(id, check, is_idempotent, &call.shard));
        submitted.push(PendingPartition {
            topic,
            index,
            may_reorder,
            prompts_refresh: is_refused || (is_reminded && outcome.is_ok()),
            outcome,
            invalid_records: admitted
                .as_mut()
                .ok()
                .and_then(Produce::take_invalid_records),
        });
    }
    if let Ok(produce) = &mut admitted {
        produce.dispatch().await;
    }
    Ok(Pending::deferred(async move {
        let action = build_response(&call, acks, topics, submitted, &refresh, now.monotonic).await;
        // Releases the memory of recompressed batches.
        drop((admitted, frame));
        action
    }))
}

/// Performs the checks that apply to the whole request.
fn admit(call: &Call, plan: &mut ProducePlan, now: Now) -> Result<Produce, Rejection> {
    if !(-1..=1).contains(&plan.acks) {
        return Err(Rejection::InvalidRequiredAcks);
    }
    // The records were discarded as they arrived, because the request exceeds the memory budget.
    if call.is_oversized {
        return Err(Rejection::RecordListTooLarge);
    }
    if let Some(rejection) = call.throttle.rejection {
        return Err(call.service.meter().count(rejection));
    }
    let mut produce =
        call.service
            .publisher()
            .begin(call.arrived_at, now, plan.timeout_ms, plan.acks != -1)?;
    if let Some(transaction) = plan.transaction.take() {
        produce.set_transaction(transaction)?;
    }
    produce.list_invalid_records();
    Ok(produce)
}

async fn build_response(
    call: &Call,
    acks: i16,
    topics: Vec<TopicKey>,
    submitted: Vec<PendingPartition>,
    refresh: &Refresh,
    received_at: Monotonic,
) -> ResponseAction {
    let mut partition_responses = Vec::with_capacity(submitted.len());
    let mut error = None;
    for PendingPartition {
        topic,
        index,
        may_reorder,
        prompts_refresh,
        outcome,
        invalid_records,
    } in submitted
    {
        consume_budget().await;
        let outcome = match outcome {
            Ok(pending) => pending.response().await,
            Err(error) => Err(error),
        };
        let has_moved_key = outcome
            .as_ref()
            .is_err_and(|error| error.rejection == Rejection::WrongPartition);
        let outcome = outcome.map_err(|error| match error.rejection {
            // Clients retry a paused batch, and without a sequence number a later batch could be stored first. They do
            // not retry this error.
            Rejection::SlotPaused if may_reorder => Rejection::WrongPartition.into(),
            _ => error,
        });
        let rejection = outcome.as_ref().err().map(|failure| failure.rejection);
        error = error.or(rejection);
        // A leader hint would spare the client the refresh.
        let has_leader_moved = rejection == Some(Rejection::NotLeader) && !prompts_refresh;
        // With `acks=0`, only the end of the connection tells the client to move.
        if has_leader_moved
            && acks != 0
            && let Some(key) = topics.get(topic)
        {
            wait_for_leader(call, key, index, received_at).await;
        }
        let needs_leader_hint = has_leader_moved && call.version >= LEADER_TAGS_FROM;
        let leader = topics
            .get(topic)
            .filter(|key| {
                needs_leader_hint
                    && refresh
                        .library
                        .benefits_from_hint(partition_count(call, key))
            })
            .and_then(|topic| current_leader(call, topic, index));
        let mut response = match &outcome {
            Ok(stored) => partition_success(index, stored),
            Err(error) => partition_error(index, error),
        };
        if rejection == Some(Rejection::RetentionHeld)
            && let Some(key) = topics.get(topic)
            && let Some(detail) = Box::pin(call.service.partitions().explain_hold(key, index)).await
        {
            response.error_message = Some(detail.into());
        }
        // Only the Rust client can use the object store instead.
        if refresh.library.kind() == Kind::Native
            && let Err(failure) = &outcome
            && let Some(BatchError::TooLarge {
                batch_bytes,
                batch_bytes_max,
            }) = failure.error
        {
            let message = format!(
                "the batch has {batch_bytes} bytes, but the topic's max.message.bytes is {batch_bytes_max}; raise that, or set \
                 corelog.inline.max.bytes on the topic so that larger payloads go to the object store (object_store_url)"
            );
            response.error_message = Some(message.into());
        }
        if let Some(invalid) = invalid_records {
            response.record_errors = record_errors(&invalid);
        }
        if response.error_code == ErrorCode::INVALID_TXN_STATE && call.version == ABORTABLE_VERSION
        {
            response.error_code = ErrorCode::TRANSACTION_ABORTABLE;
        }
        // As for a paused batch, a later one could overtake the retry.
        if may_reorder && rejection == Some(Rejection::DeduplicationWindowFull) {
            response.error_code = ErrorCode::POLICY_VIOLATION;
        }
        if has_moved_key && let Some(key) = topics.get(topic) {
            log_moved_key(call, key);
        }
        // Without a leader hint, which would spare the client the refresh.
        if has_moved_key && refresh.take_late_error(call.shard.now().monotonic) {
            response.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        }
        // The batch is stored, so later ones cannot overtake it, and its retry succeeds as a duplicate.
        if outcome.is_ok() && prompts_refresh {
            response.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        }
        if !response.error_code.is_none() {
            let counter = Counter::ProduceError(response.error_code.name());
            call.shard.counters.increment(counter);
        }
        partition_responses.push(PartitionResult {
            topic,
            response,
            leader,
        });
    }
    match (acks, error) {
        (0, None) => ResponseAction::NoResponse,
        (0, Some(rejection)) => ResponseAction::Close(Disconnect::Acks0Rejected(rejection)),
        _ => call.respond(&response(&topics, partition_responses)),
    }
}

fn partition_count(call: &Call, key: &TopicKey) -> usize {
    call.service.catalog(|catalog| {
        catalog
            .unaudited()
            .topic(key)
            .map_or(0, |topic| topic.partitions.len())
    })
}

/// Most clients drop the message of a produce error, so the log is the only place that explains it.
fn log_moved_key(call: &Call, key: &TopicKey) {
    let name = call.service.catalog(|catalog| {
        let topic = catalog.topic(key).ok()?;
        Some(topic.name.to_string())
    });
    tracing::info!(
        topic = name,
        client = %call.peer,
        "rejected a publish with a key of another partition, as happens after partitions are added; the producer must refresh its \
         metadata and send the records again (docs/partitions.md)"
    );
}

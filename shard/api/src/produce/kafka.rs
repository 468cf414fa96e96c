//! Produce.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use corelog_batch::BatchError;
use corelog_engine::batch_validation::{InvalidRecords, PublishRejection};
use corelog_engine::intake::LARGE_PUBLISH_BYTES;
use corelog_engine::producer::ConnectionOrder;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_engine::time::Monotonic;
use corelog_net::kafka::TopicKey;
use corelog_net::kafka::produce::{
    ProducePlan, ResponseBuilder, check_records, partition_error, partition_success, record_errors,
};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::{clock, end_stage};
use corelog_wire::ErrorCode;

use super::service::{Produce, ProduceTarget};
use crate::cluster::kafka::failover::{current_leader, wait_for_leader};
use crate::counters::Counter;
use crate::kafka::call::{Call, Disconnect, Pending, ResponseAction};
use crate::kafka::client_library::Kind;
use crate::kafka::refresh::Refresh;

/// First version whose error responses include the current leader (KIP-951).
const LEADER_TAGS_FROM: i16 = 10;

/// The version that reports a partition outside the transaction as TRANSACTION_ABORTABLE. Later ones add it (KIP-890).
const ABORTABLE_VERSION: i16 = 11;

/// The entry of one partition in a request.
#[derive(Clone, Copy)]
struct Entry {
    topic: usize,
    index: i32,
    /// Whether the topic is ordered and the batch has no sequence number, so that a later batch could overtake its retry.
    may_reorder: bool,
    /// Whether the response is an error that makes the producer refresh its metadata, unless the batch fails anyway.
    prompts_refresh: bool,
}

/// Why a batch has failed.
struct Failure {
    error: PublishRejection,
    invalid_records: Option<Box<InvalidRecords>>,
}

/// A request whose batches are dispatched.
struct Started {
    call: Call,
    refresh: Rc<Refresh>,
    acks: i16,
    topics: Vec<TopicKey>,
    received_at: Monotonic,
}

/// Publishes to each partition independently. A successful response means that the topic's
/// durability level was reached, regardless of `acks`. `frame` is kept until then.
pub(crate) async fn produce(
    order: &RefCell<ConnectionOrder<(TopicKey, i32)>>,
    refresh: &Rc<Refresh>,
    call: Call,
    mut plan: ProducePlan,
    frame: Option<Bytes>,
) -> Pending {
    let received_at = clock::monotonic();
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
        admit(&call, &mut plan, received_at)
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
        let (topic, index) = (planned.topic, planned.index);
        let key = &topics[topic];
        let order_key = || (key.clone(), index);
        let submission = order
            .borrow()
            .begin(order_key, &planned.records, received_at);
        let is_idempotent = submission.is_idempotent();
        let mut entry = Entry {
            topic,
            index,
            may_reorder: false,
            prompts_refresh: is_refused,
        };
        let outcome = 'submit: {
            let produce = match &mut admitted {
                Ok(produce) => produce,
                Err(rejection) => break 'submit Err(Failure::of(*rejection)),
            };
            let is_known = |(known, target): &mut (usize, ProduceTarget)| {
                *known == topic && target.select(index)
            };
            let is_known = authorized.as_mut().is_some_and(is_known);
            let target = match &mut authorized {
                Some((_, target)) if is_known => target,
                unknown => match produce.target(key, index) {
                    Ok(target) => &mut unknown.insert((topic, target)).1,
                    Err(rejection) => break 'submit Err(Failure::of(rejection)),
                },
            };
            target.set_library(library.default_hash(), library.grace_ms());
            entry.may_reorder = target.is_ordered() && !is_idempotent;
            if let Err(rejection) = check_records(&planned.records, call.version) {
                break 'submit Err(Failure::of(rejection));
            }
            // The request is now decoded and authorized, and its batches remain.
            if submitted.is_empty() && call.covered_bytes < 2 * LARGE_PUBLISH_BYTES {
                end_stage().await;
            }
            let outcome = produce
                .submit(target, planned.records, submission.follows_rejected)
                .await;
            if let Some((id, check)) = produce.take_key_check() {
                let is_reminded = refresh.on_batch(id, check, is_idempotent, &call.shard);
                entry.prompts_refresh |= is_reminded && outcome.is_ok();
            }
            outcome.map_err(|error| {
                let invalid_records = produce.take_invalid_records();
                Box::new(Failure {
                    error,
                    invalid_records,
                })
            })
        };
        let rejection = outcome
            .as_ref()
            .err()
            .map(|failure| failure.error.rejection);
        // The leader never sees a batch that is rejected here, so the producer's later batches must tell it that one is
        // missing.
        order.borrow_mut().finish(order_key, submission, rejection);
        submitted.push((entry, outcome));
    }
    if let Ok(produce) = &mut admitted {
        produce.dispatch().await;
    }
    let started = Started {
        call,
        refresh: Rc::clone(refresh),
        acks,
        topics,
        received_at,
    };
    Pending::deferred(async move {
        let _frame = &frame;
        let mut response = ResponseBuilder::new(&started.topics, submitted.len());
        let mut first_rejection = None;
        for (entry, outcome) in submitted {
            consume_budget().await;
            let outcome = match (outcome, &mut admitted) {
                (Ok(pending), Ok(produce)) => produce.result(pending).await.map_err(Failure::of),
                (Err(failure), _) => Err(failure),
                (Ok(_), Err(_)) => unreachable!("a rejected request has submitted a batch"),
            };
            match outcome {
                Ok(stored) if entry.prompts_refresh => {
                    started.add_reminder(&mut response, entry, &stored)
                }
                Ok(stored) => response.add(entry.topic, partition_success(entry.index, &stored)),
                Err(failure) => {
                    // Boxing keeps the state of this rare case out of every request's future.
                    let added = Box::pin(started.add_failure(&mut response, entry, *failure));
                    first_rejection = first_rejection.or(Some(added.await));
                }
            }
        }
        match (started.acks, first_rejection) {
            (0, None) => ResponseAction::NoResponse,
            (0, Some(rejection)) => ResponseAction::Close(Disconnect::Acks0Rejected(rejection)),
            _ => started.call.respond(response.response()),
        }
    })
}

impl Failure {
    fn of(error: impl Into<PublishRejection>) -> Box<Self> {
        Box::new(Self {
            error: error.into(),
            invalid_records: None,
        })
    }
}

/// Performs the checks that apply to the whole request.
fn admit(call: &Call, plan: &mut ProducePlan, now: Monotonic) -> Result<Produce, Rejection> {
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

impl Started {
    /// Adds a stored batch with an error. Later batches cannot overtake it, and its retry succeeds as a duplicate.
    #[cold]
    fn add_reminder(&self, response: &mut ResponseBuilder<'_>, entry: Entry, stored: &Published) {
        let mut partition = partition_success(entry.index, stored);
        partition.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        self.count_error(partition.error_code);
        response.add_error(entry.topic, partition, None);
    }

    /// Adds a batch that has failed, and returns the reason.
    async fn add_failure(
        &self,
        response: &mut ResponseBuilder<'_>,
        entry: Entry,
        failure: Failure,
    ) -> Rejection {
        let Self { call, refresh, .. } = self;
        let (key, index) = (&self.topics[entry.topic], entry.index);
        let has_moved_key = failure.error.rejection == Rejection::WrongPartition;
        let error = match failure.error.rejection {
            // Clients retry a paused batch, and without a sequence number a later batch could be stored first. They do
            // not retry this error.
            Rejection::SlotPaused if entry.may_reorder => Rejection::WrongPartition.into(),
            _ => failure.error,
        };
        let rejection = error.rejection;
        // A leader hint would spare the client the refresh.
        let has_leader_moved = rejection == Rejection::NotLeader && !entry.prompts_refresh;
        // With `acks=0`, only the end of the connection tells the client to move.
        if has_leader_moved && self.acks != 0 {
            wait_for_leader(call, key, index, self.received_at).await;
        }
        let needs_leader_hint = has_leader_moved
            && call.version >= LEADER_TAGS_FROM
            && refresh
                .library
                .benefits_from_hint(partition_count(call, key));
        let leader = needs_leader_hint.then(|| current_leader(call, key, index));
        let mut partition = partition_error(index, &error);
        if rejection == Rejection::RetentionHeld
            && let Some(detail) = call.service.partitions().explain_hold(key, index).await
        {
            partition.error_message = Some(detail.into());
        }
        // Only the Rust client can use the object store instead.
        if refresh.library.kind() == Kind::Native
            && let Some(BatchError::TooLarge {
                batch_bytes,
                batch_bytes_max,
            }) = error.error
        {
            let message = format!(
                "the batch has {batch_bytes} bytes, but the topic's max.message.bytes is {batch_bytes_max}; raise that, or set \
                 corelog.inline.max.bytes on the topic so that larger payloads go to the object store (object_store_url)"
            );
            partition.error_message = Some(message.into());
        }
        if let Some(invalid) = failure.invalid_records {
            partition.record_errors = record_errors(&invalid);
        }
        if partition.error_code == ErrorCode::INVALID_TXN_STATE && call.version == ABORTABLE_VERSION
        {
            partition.error_code = ErrorCode::TRANSACTION_ABORTABLE;
        }
        // As for a paused batch, a later one could overtake the retry.
        if entry.may_reorder && rejection == Rejection::DeduplicationWindowFull {
            partition.error_code = ErrorCode::POLICY_VIOLATION;
        }
        if has_moved_key {
            log_moved_key(call, key);
            // Without a leader hint, which would spare the client the refresh.
            if refresh.take_late_error(clock::monotonic()) {
                partition.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
            }
        }
        self.count_error(partition.error_code);
        response.add_error(entry.topic, partition, leader.flatten());
        rejection
    }

    fn count_error(&self, code: ErrorCode) {
        if !code.is_none() {
            self.call
                .shard
                .counters
                .increment(Counter::ProduceError(code.name()));
        }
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

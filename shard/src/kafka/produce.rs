//! Produce: validates each partition's batch on the receiving core, then submits it to the owning
//! core.

use std::rc::Rc;

use bytes::Bytes;
use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::batch_validation::{PublishRejection, PublishRules};
use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::Leadership;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, Response};
use corelog_engine::time::Monotonic;
use corelog_net::kafka::produce::{
    PartitionResult, PlannedPartition, ProducePlan, check_records, partition_error,
    partition_success, response,
};
use corelog_net::kafka::{Node, TopicKey, resolve_partition};

use super::call::{Call, Disconnect, Pending, ResponseAction, expect_response};
use super::connection::Connection;
use crate::reservation::Reservation;
use crate::shard::PendingResponse;

/// First version whose error responses include the current leader (KIP-951).
const LEADER_TAGS_FROM: i16 = 10;

/// State shared by the partitions of one request.
struct RequestContext {
    deadline: Monotonic,
    acks: i16,
    /// Memory for batches that grew when they were recompressed.
    reservations: Vec<Reservation>,
}

struct PendingPartition {
    topic: usize,
    index: i32,
    partition: Option<PartitionId>,
    outcome: Result<PendingResponse, PublishRejection>,
}

/// Publishes to each partition independently. A successful response means that the topic's
/// durability level was reached, regardless of `acks`.
///
/// # Errors
/// If the request body is malformed.
pub(super) async fn produce(
    connection: &Connection,
    call: Call,
    body: Bytes,
) -> Result<Pending, Disconnect> {
    let plan = ProducePlan::decode(body, call.version)?;
    let allowed = admit(&call, &plan);
    let now = call.shard.now().monotonic;
    let mut context = RequestContext {
        deadline: now.plus_ms(plan.timeout_ms),
        acks: plan.acks,
        reservations: Vec::new(),
    };
    let ProducePlan {
        topics, partitions, ..
    } = plan;
    let mut submitted = Vec::with_capacity(partitions.len());
    for planned in partitions {
        let (topic, index) = (planned.topic, planned.index);
        let Some(key) = topics.get(topic) else {
            continue;
        };
        let (order, order_key) = (&connection.producer_order, || (key.clone(), index));
        let submission = order.borrow().begin(order_key, &planned.records, now);
        let (partition, outcome) = match allowed {
            Ok(()) => {
                submit_batch(
                    &call,
                    key,
                    planned,
                    &mut context,
                    submission.follows_rejected,
                )
                .await
            }
            Err(rejection) => (None, Err(rejection.into())),
        };
        let rejection = match &outcome {
            Ok(pending) => pending.rejection(),
            Err(error) => Some(error.rejection),
        };
        order.borrow_mut().finish(order_key, submission, rejection);
        submitted.push(PendingPartition {
            topic,
            index,
            partition,
            outcome,
        });
    }
    Ok(Pending::deferred(build_response(
        call, context, topics, submitted,
    )))
}

/// Performs the checks that apply to the whole request.
fn admit(call: &Call, plan: &ProducePlan) -> Result<(), Rejection> {
    if !(-1..=1).contains(&plan.acks) {
        return Err(Rejection::InvalidRequiredAcks);
    }
    if plan.is_transactional {
        return Err(Rejection::TransactionalIdAuthorizationFailed);
    }
    if call.is_oversized {
        return Err(Rejection::RecordListTooLarge);
    }
    call.admit(RequestClass::Publish)
}

async fn submit_batch(
    call: &Call,
    key: &TopicKey,
    planned: PlannedPartition,
    context: &mut RequestContext,
    follows_rejected: bool,
) -> (
    Option<PartitionId>,
    Result<PendingResponse, PublishRejection>,
) {
    let (partition, rules) = match resolve_target(call, key, planned.index) {
        Ok(found) => found,
        Err(rejection) => return (None, Err(rejection.into())),
    };
    let records = planned.records;
    if let Err(rejection) = check_records(&records, call.version) {
        return (Some(partition), Err(rejection.into()));
    }
    let pending = match call
        .shard
        .prepare_batches(records, rules, &mut context.reservations)
        .await
    {
        Ok(batches) => {
            let publish = Publish {
                partition,
                batches,
                leader_epoch: None,
                deadline: context.deadline,
                ignores_min_insync: context.acks != -1,
                follows_rejected,
            };
            Ok(call.submit(partition, Request::Publish(publish)))
        }
        Err(rejection) => Err(rejection),
    };
    (Some(partition), pending)
}

fn resolve_target(
    call: &Call,
    key: &TopicKey,
    index: i32,
) -> Result<(PartitionId, PublishRules), Rejection> {
    let wall = call.shard.now().wall;
    call.shard.image(|image| {
        let topic = key.find(image, call.tenant())?;
        call.authorize(Action::WriteTopic(&topic.name))?;
        let partition = resolve_partition(topic, index)?;
        let rules = PublishRules::for_topic(&topic.settings, wall);
        Ok((partition, rules))
    })
}

async fn build_response(
    call: Call,
    context: RequestContext,
    topics: Vec<TopicKey>,
    submitted: Vec<PendingPartition>,
) -> ResponseAction {
    let mut partition_responses = Vec::with_capacity(submitted.len());
    let mut error = None;
    for PendingPartition {
        topic,
        index,
        partition,
        outcome,
    } in submitted
    {
        let outcome = match outcome {
            Ok(pending) => expect_response(pending.await, |response| match response {
                Response::Published(published) => Some(published),
                _ => None,
            })
            .map_err(PublishRejection::from),
            Err(error) => Err(error),
        };
        let rejection = outcome.as_ref().err().map(|failure| failure.rejection);
        error = error.or(rejection);
        let needs_leader_hint =
            rejection == Some(Rejection::NotLeader) && call.version >= LEADER_TAGS_FROM;
        let leader = partition
            .filter(|_| needs_leader_hint)
            .and_then(|partition| current_leader(&call, partition));
        let response = match &outcome {
            Ok(stored) => partition_success(index, stored),
            Err(error) => partition_error(index, error),
        };
        partition_responses.push(PartitionResult {
            topic,
            response,
            leader,
        });
    }
    match (context.acks, error) {
        (0, None) => ResponseAction::NoResponse,
        (0, Some(rejection)) => ResponseAction::Close(Disconnect::Acks0Rejected(rejection)),
        _ => call.respond(&response(&topics, partition_responses)),
    }
}

/// Returns the partition's leader node and leader epoch.
pub(super) fn current_leader(call: &Call, partition: PartitionId) -> Option<(Node, i32)> {
    let shard = Rc::clone(&call.shard);
    shard.image(|image| {
        let metadata = image.partition(partition)?;
        let replica = image.replica(partition, metadata.leader)?;
        let node = call
            .addressing()
            .node(image, replica.broker, replica.core)?;
        // During an election, the latest epoch belongs to the next leader. If it were reported with
        // the old leader, clients would ignore the new leader's update.
        let epoch = match metadata.leadership {
            Leadership::Vacant => metadata.established_epoch,
            Leadership::Held { .. } => metadata.leader_epoch,
        };
        Some((node, epoch.to_wire()))
    })
}

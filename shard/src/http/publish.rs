//! `POST /v1/topics/{topic}/messages:publish`.

use std::num::NonZeroU32;

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::batch_validation::PublishRules;
use corelog_engine::ids::PartitionId;
use corelog_engine::limits::{BATCH_BYTES_MAX, INLINE_BYTES_MAX};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{self as engine, Publish, Published, Request, Response};
use corelog_net::http::publish::PublishBody;
use corelog_net::http::{
    HttpResponse, MessageParameters, Problem, PublishContext, is_raw_payload, parse_body,
    plan_publish, publish_response,
};
use hyper::header::CONTENT_TYPE;

use super::context::{RequestContext, next_request_number, offload_if_large};
use crate::randomness::random_id;
use crate::shard::PendingResponse;

/// Publish timeout. Messages that are not acknowledged in time get the status `unknown`.
const PUBLISH_TIMEOUT_MS: u64 = 30_000;

/// Largest batch built from a request, even if the topic allows larger ones.
const PLANNED_BATCH_BYTES_MAX: usize = 8 << 20;

/// The data is in memory twice: as the body and as the batches built from it.
const MEMORY_FACTOR: usize = 2;

/// Publishes the messages and responds with the outcome of each.
pub(super) async fn publish(
    context: &mut RequestContext,
    topic: &str,
    parameters: &MessageParameters,
) -> Result<HttpResponse, Problem> {
    let is_payload = is_raw_payload(context.header(CONTENT_TYPE));
    if !is_payload && !parameters.is_empty() {
        return Err(Problem::invalid(
            "query parameters are only allowed with a raw payload (content type \
             application/octet-stream or text/plain)",
        ));
    }
    context.authorize(Action::WriteTopic(topic))?;
    context.admit(RequestClass::Publish)?;
    let topic_info = context.topic(topic)?;
    let partitions =
        NonZeroU32::new(topic_info.partitions).ok_or(Rejection::UnknownTopicOrPartition)?;
    let body = context.read_body(MEMORY_FACTOR).await?;
    let shard = &context.shard;
    let now = shard.now();
    let rules = shard.image(|image| {
        let topic = image.topic(topic_info.id)?;
        Some(PublishRules::for_topic(&topic.settings, now.wall))
    });
    let rules = rules.ok_or(Rejection::UnknownTopicOrPartition)?;
    let publish_context = PublishContext {
        partitions,
        batch_bytes_max: rules.batch_bytes_max.min(PLANNED_BATCH_BYTES_MAX),
        timestamp_range_ms: rules.timestamps_ms,
        inline_bytes_max: INLINE_BYTES_MAX,
        now: now.wall,
        unkeyed_partition_seed: next_request_number(),
        message_id_seed: u128::from_be_bytes(random_id()),
    };
    let parameters = parameters.clone();
    let planned = offload_if_large(body.len(), move || {
        let body = if is_payload {
            PublishBody::from_raw_payload(&parameters, &body)
        } else {
            parse_body(&body)?
        };
        plan_publish(&body, &publish_context)
    });
    let mut plan = planned.await?;
    // The plan filled batches up to the topic's limit. The overhead of a codec must not get them rejected.
    let rules = PublishRules {
        batch_bytes_max: BATCH_BYTES_MAX,
        ..rules
    };
    let mut reservations = Vec::new();
    let deadline = now.monotonic.plus_ms(PUBLISH_TIMEOUT_MS);
    // A publish cannot be retried after a leader change, because its outcome is unknown. Wait for
    // the leaders with a retriable request first, then publish once.
    if shard.settings().peers.is_some() {
        let partitions = plan.batches.iter().map(|batch| PartitionId {
            topic: topic_info.id,
            partition: batch.partition,
        });
        context
            .describe_partitions(&partitions.collect::<Vec<_>>())
            .await;
    }
    // Submit all batches, which fixes their order in each partition, before awaiting any response.
    let mut pending: Vec<Result<PendingResponse, Rejection>> =
        Vec::with_capacity(plan.batches.len());
    for batch in &mut plan.batches {
        // Move the buffer instead of cloning it: with a single owner, the base offset and epoch are
        // written in place.
        let bytes = std::mem::take(&mut batch.bytes);
        let partition = PartitionId {
            topic: topic_info.id,
            partition: batch.partition,
        };
        let validated = shard.prepare_batches(bytes, rules, &mut reservations).await;
        pending.push(match validated {
            Ok(batches) => Ok(shard.send_to_leader(
                partition,
                Request::Publish(Publish {
                    partition,
                    batches,
                    leader_epoch: None,
                    deadline,
                    follows_rejected: false,
                    ignores_min_insync: false,
                }),
            )),
            Err(rejection) => Err(rejection.rejection),
        });
    }
    let mut outcomes: Vec<Result<Published, Rejection>> = Vec::with_capacity(pending.len());
    for pending in pending {
        outcomes.push(match pending {
            Ok(pending) => publish_result(pending.await),
            Err(rejection) => Err(rejection),
        });
    }
    Ok(publish_response(&plan, &outcomes))
}

fn publish_result(response: engine::RequestResult) -> Result<Published, Rejection> {
    match response? {
        Response::Published(published) => Ok(published),
        _ => Err(Rejection::RequestTimedOut),
    }
}

//! `POST /v1/topics/{topic}/messages:publish`.

use std::num::NonZeroU32;

use bytes::Bytes;
use corelog_batch::payload::PayloadRef;
use corelog_engine::ids::TopicId;
use corelog_engine::limits::INLINE_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::time::Wall;
use corelog_net::http::publish::PublishBody;
use corelog_net::http::{
    HttpResponse, MessageParameters, Problem, PublishContext, is_raw_payload, parse_body,
    plan_publish, publish_response,
};
use hyper::header::CONTENT_TYPE;

use super::context::{RequestContext, next_request_number, offload_if_large};
use super::{payloads, throttle};
use crate::randomness::random_id;
use crate::service::Service;

/// Publish timeout. Messages that are not acknowledged in time get the status `unknown`.
pub(super) const PUBLISH_TIMEOUT_MS: u64 = 30_000;

/// Largest batch built from a request, even if the topic allows larger ones.
const PLANNED_BATCH_BYTES_MAX: usize = 8 << 20;

/// The data is in memory twice: as the body and as the batches built from it.
pub(super) const MEMORY_FACTOR: usize = 2;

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
    // Reject the request before its body is read, if possible.
    context
        .service
        .publish_rules(topic, context.shard.now().wall)?;
    let bytes_max = raw_bytes_max(context, topic, parameters).unwrap_or(usize::MAX);
    let size = context.content_length();
    let is_announced_large = is_payload && size.is_some_and(|size| size > bytes_max as u64);
    let body = match is_announced_large {
        true => Bytes::new(),
        false => context.read_prefix(MEMORY_FACTOR, bytes_max).await?,
    };
    let mut upload_id = None;
    let body = if is_announced_large || body.len() > bytes_max {
        // An invalid message must not leave an object behind.
        let (_, publish_context) =
            publish_context(&context.service, topic, context.shard.now().wall)?;
        let placeholder = PayloadRef::default().upload_id();
        let plan = plan_publish(
            &PublishBody::from_upload(parameters, &placeholder),
            &publish_context,
        )?;
        if plan.batches.is_empty() {
            return Ok(publish_response(&plan, &[]));
        }
        upload_id = Some(Box::pin(upload(context, topic, size, body)).await?);
        Bytes::new()
    } else {
        if size.is_none() {
            throttle::admit_chunked(&context.service, body.len()).await?;
        }
        body
    };
    let (service, now) = (&context.service, context.shard.now());
    let (topic, publish_context) = publish_context(service, topic, now.wall)?;
    let parameters = parameters.clone();
    let planned = offload_if_large(service, body.len(), move || {
        let body = match &upload_id {
            Some(upload_id) => PublishBody::from_upload(&parameters, upload_id),
            None if is_payload => PublishBody::from_raw_payload(&parameters, &body),
            None => parse_body(&body)?,
        };
        plan_publish(&body, &publish_context)
    });
    let mut plan = planned.await?;
    let mut produce = service.produce(now, PUBLISH_TIMEOUT_MS, false)?;
    let partitions = plan.batches.iter().map(|batch| batch.partition);
    service.wait_for_leaders(topic, partitions).await;
    // Submit all batches, which fixes their order in each partition, before awaiting any response.
    let mut pending = Vec::with_capacity(plan.batches.len());
    for batch in &mut plan.batches {
        // Move the buffer instead of cloning it: with a single owner, the base offset and epoch are
        // written in place.
        let bytes = std::mem::take(&mut batch.bytes);
        pending.push(match produce.target(topic, batch.partition.get()) {
            Ok(target) => {
                produce
                    .submit(target.allow_codec_overhead(), bytes, false)
                    .await
            }
            // The topic was deleted during the wait, and the client knows it by name.
            Err(Rejection::UnknownTopicId) => Err(Rejection::UnknownTopicOrPartition.into()),
            Err(rejection) => Err(rejection.into()),
        });
    }
    let mut outcomes = Vec::with_capacity(pending.len());
    for pending in pending {
        let outcome = async { pending?.response().await }.await;
        outcomes.push(outcome.map_err(|error| error.rejection));
    }
    Ok(publish_response(&plan, &outcomes))
}

/// The size of the largest raw payload that is stored inline. `None` for a JSON body, or if the client
/// may not publish to the topic.
pub(super) fn raw_bytes_max(
    context: &RequestContext,
    topic: &str,
    parameters: &MessageParameters,
) -> Option<usize> {
    is_raw_payload(context.header(CONTENT_TYPE)).then_some(())?;
    let capacity = INLINE_BYTES_MAX.saturating_sub(parameters.record_bytes());
    Some(context.service.inline_bytes_max(topic)?.min(capacity))
}

/// Streams a raw payload to the object store, and returns its upload id.
async fn upload(
    context: &mut RequestContext,
    topic: &str,
    size: Option<u64>,
    prefix: Bytes,
) -> Result<String, Problem> {
    let mut streamed = context.service.start_streamed_upload(topic, size).await?;
    payloads::receive(context, prefix, &mut streamed.upload).await?;
    Ok(context.service.finish_streamed_upload(streamed).await?)
}

pub(super) fn publish_context(
    service: &Service,
    name: &str,
    now: Wall,
) -> Result<(TopicId, PublishContext), Problem> {
    let (topic, partitions, rules) = service.publish_rules(name, now)?;
    let context = PublishContext {
        partitions: NonZeroU32::new(partitions).ok_or(Rejection::UnknownTopicOrPartition)?,
        batch_bytes_max: rules.batch_bytes_max.min(PLANNED_BATCH_BYTES_MAX),
        timestamp_range_ms: rules.timestamps_ms,
        inline_bytes_max: INLINE_BYTES_MAX,
        requires_keys: rules.requires_keys,
        now,
        unkeyed_partition_seed: next_request_number(),
        message_id_seed: u128::from_be_bytes(random_id()),
    };
    Ok((topic, context))
}

//! `POST /v1/topics/{topic}/messages:publish`.

pub mod producers;
mod refusals;

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use corelog_batch::BatchHeader;
use corelog_batch::payload::PayloadRef;
use corelog_engine::ids::{PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::request::Published;
use corelog_engine::share::Contract;
use corelog_net::http::publish::PublishBody;
use corelog_net::http::publish::{batch_overhead_bytes, message_too_large};
use corelog_net::http::{
    HttpResponse, JsonBody, MessageParameters, PlannedBatch, Problem, PublishContext,
    is_raw_payload, plan_publish, publish_response,
};
use corelog_runtime::tenants::consume_budget;
use corelog_runtime::{clock, sleep};
use hyper::header::CONTENT_TYPE;

use super::service::{Produce, ProduceTarget, WritableTopic};
use crate::http::context::{
    QUOTA_DELAY_MS_MAX, RequestContext, body_work, entry_work, next_request_number,
    offload_if_large,
};
use crate::payloads;
use crate::randomness::random_id;
use crate::service::Service;

/// Publish timeout. Messages that are not acknowledged in time get the status `unknown`.
pub(crate) const PUBLISH_TIMEOUT_MS: u64 = 30_000;

/// How long a request waits for paused slots, in milliseconds. A cutover may include a grace period and a failover.
pub(crate) const CUTOVER_WAIT_MS: u64 = 25_000;

/// How long a request waits for a leader that may cancel its handover and resume without an election, in milliseconds.
const HANDOVER_WAIT_MS: u64 = 5_000;

/// The first delay before paused messages are published again.
pub(crate) const CUTOVER_BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The longest such delay.
pub(crate) const CUTOVER_BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Publishes the messages and responds with the outcome of each.
pub(crate) async fn publish(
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
    context.service.publisher().topic(topic)?;
    let bytes_max = raw_bytes_max(context, topic, parameters).unwrap_or(usize::MAX);
    let size = context.content_length();
    let is_announced_large = is_payload && size.is_some_and(|size| size > bytes_max as u64);
    let body = if is_announced_large {
        Bytes::new()
    } else {
        context.read_prefix(bytes_max).await?
    };
    let content = if is_announced_large || body.len() > bytes_max {
        let (_, publish_context) = publish_context(&context.service, topic)?;
        let limits = context.service.publisher().payload_limits(topic);
        if limits.is_none_or(|limits| limits.inline_bytes_max.is_none()) {
            let bytes = size.unwrap_or(body.len() as u64);
            return Err(message_too_large(bytes, publish_context.batch_bytes_max).into());
        }
        // An invalid message must not leave an object behind.
        let placeholder = PayloadRef::default().upload_id();
        let plan = plan_publish(
            &PublishBody::from_upload(parameters, &placeholder),
            &publish_context,
        )?;
        if plan.batches.is_empty() {
            return Ok(publish_response(&plan, &[]));
        }
        let uploaded = Box::pin(upload(context, topic, size, body)).await?;
        context.restart_clock();
        Content::Uploaded(uploaded)
    } else {
        if size.is_none() {
            admit_chunked(&context.service, body.len()).await?;
            context.restart_clock();
        }
        if is_payload {
            Content::Payload(body)
        } else {
            Content::Json(context.admit_json(body).await?)
        }
    };
    let service = &context.service;
    let now = context.shard.now();
    let name = topic;
    context.shard.last_needed_at.set(now.monotonic);
    let writable = service.publisher().topic(name)?;
    let topic = writable.id;
    let keeps_key_order = writable.keeps_key_order;
    let mut current = plan_context(writable)?;
    let source = Source {
        content,
        parameters: parameters.clone(),
    };
    // Only a topic whose keys or leaders may move needs the body again.
    let may_replan = current.routing.is_some() || keeps_key_order || !service.is_standalone();
    let retained = may_replan.then(|| source.clone());
    let first = current.clone();
    let planned = offload_if_large(service, source.work(), move || {
        plan_publish(&source.parse()?, &first)
    });
    let mut plan = planned.await?;
    let mut produce =
        service
            .publisher()
            .begin(context.arrived_at, now.monotonic, PUBLISH_TIMEOUT_MS, false)?;
    let mut outcomes = Vec::with_capacity(plan.batches.len());
    let mut backoff = CUTOVER_BACKOFF_MIN;
    let mut repeated = BTreeSet::new();
    let may_resume = || {
        !service.is_standalone()
            && !context.shard.is_stopping()
            && context.shard.now().monotonic.ms_since(now.monotonic) < HANDOVER_WAIT_MS
    };
    loop {
        let batches = &mut plan.batches[outcomes.len()..];
        let sent = send(
            service,
            &mut produce,
            topic,
            &current,
            batches,
            may_resume,
            &repeated,
        );
        outcomes.extend(sent.await);
        let Some(source) = &retained else { break };
        if !outcomes
            .iter()
            .any(|outcome| awaits_cutover(outcome, &current))
            || context.shard.now().monotonic >= now.monotonic.plus_ms(CUTOVER_WAIT_MS)
        {
            break;
        }
        sleep(backoff).await;
        backoff = CUTOVER_BACKOFF_MAX.min(2 * backoff);
        let next = publish_context(service, name);
        let Some((_, next)) = next.ok().filter(|(id, _)| *id == topic) else {
            break;
        };
        let results = std::mem::take(&mut plan.batches).into_iter().zip(outcomes);
        let (rejected, kept): (Vec<_>, Vec<_>) =
            results.partition(|(_, outcome)| awaits_cutover(outcome, &current));
        (plan.batches, outcomes) = kept.into_iter().unzip();
        let rejected = Vec::from_iter(rejected.into_iter().map(|(batch, _)| batch));
        if !service.is_standalone() {
            repeated.extend(rejected.iter().map(|batch| batch.partition));
        }
        current.partitions = next.partitions;
        current.routing = next.routing;
        let source = source.clone();
        let current = current.clone();
        let planned = offload_if_large(service, source.work(), move || {
            plan.replan(&rejected, &source.parse()?, &current)?;
            Ok::<_, Problem>(plan)
        });
        plan = planned.await?;
    }
    for (batch, outcome) in plan.batches.iter().zip(&mut outcomes) {
        // Only the producer can restore the order, so it gets an error that makes it resend its oldest batch.
        let is_gap = matches!(outcome, Err(Rejection::OutOfOrderSequence(_)));
        if is_gap && repeated.contains(&batch.partition) {
            *outcome = Err(Rejection::NotLeader);
        }
        if *outcome == Err(Rejection::RetentionHeld)
            && let Some(detail) = Box::pin(
                service
                    .partitions()
                    .explain_hold(topic, batch.partition.get()),
            )
            .await
        {
            for &index in &batch.messages {
                let explained = DetailedRejection::new(Rejection::RetentionHeld, detail.clone());
                plan.messages[index as usize].rejection = Some(explained);
            }
        }
    }
    if plan
        .messages
        .first()
        .is_some_and(|first| first.start.is_some())
    {
        refusals::find_stored(service, &mut produce, topic, &mut plan, &mut outcomes).await;
    }
    let work = entry_work(plan.messages.len());
    Ok(offload_if_large(service, work, move || publish_response(&plan, &outcomes)).await)
}

/// The messages of a request, before they are parsed.
#[derive(Clone)]
struct Source {
    content: Content,
    parameters: MessageParameters,
}

#[derive(Clone)]
enum Content {
    Json(JsonBody),
    Payload(Bytes),
    /// The upload id of a payload in the object store.
    Uploaded(String),
}

impl Source {
    fn parse(&self) -> Result<PublishBody<'_>, Problem> {
        Ok(match &self.content {
            Content::Json(body) => body.parse()?,
            Content::Payload(payload) => PublishBody::from_raw_payload(&self.parameters, payload),
            Content::Uploaded(upload_id) => PublishBody::from_upload(&self.parameters, upload_id),
        })
    }

    fn work(&self) -> usize {
        match &self.content {
            Content::Json(body) => body_work(body),
            Content::Payload(payload) => payload.len(),
            Content::Uploaded(_) => 0,
        }
    }
}

/// Whether a batch was not stored, and may succeed once a cutover is complete and its partitions have leaders.
fn awaits_cutover(outcome: &Result<Published, Rejection>, planned: &PublishContext) -> bool {
    match outcome {
        Err(Rejection::SlotPaused) => true,
        Err(Rejection::NotLeader | Rejection::UnknownTopicOrPartition) => planned.routing.is_some(),
        _ => false,
    }
}

/// The error of the unsent batches that follow one with this outcome in its partition, or `None` if they may be sent.
fn error_of_successors(
    outcome: &Result<Published, Rejection>,
    planned: &PublishContext,
) -> Option<Rejection> {
    match *outcome.as_ref().err()? {
        // The batch is stored.
        Rejection::DuplicateSequence => None,
        // These concern the partition, and its batches are repeated together.
        rejection @ (Rejection::SlotPaused
        | Rejection::NotLeader
        | Rejection::UnknownTopicOrPartition
        | Rejection::WrongPartition
        | Rejection::PartitionerConflict(_)
        | Rejection::PartitionerUndecided
        | Rejection::DeduplicationWindowFull
        | Rejection::RetentionHeld) => Some(rejection),
        _ => (planned.order != Contract::DeadLetter).then_some(Rejection::EarlierMessageFailed),
    }
}

/// Publishes batches that were built with the context `planned`, and returns their outcomes. While `may_resume` holds, a
/// batch may be repeated to the leader that has rejected it.
///
/// A leader also uses `NotLeader` to make an unknown producer resend its oldest batch, which the broker cannot do in its place.
/// The batches of the `repeated` partitions are therefore marked, so that the leader accepts them only if it can check the sequence.
async fn send(
    service: &Service,
    produce: &mut Produce,
    topic: TopicId,
    planned: &PublishContext,
    batches: &mut [PlannedBatch],
    may_resume: impl Fn() -> bool,
    repeated: &BTreeSet<PartitionIndex>,
) -> Vec<Result<Published, Rejection>> {
    let partitions = batches.iter().map(|batch| batch.partition);
    service
        .partitions()
        .wait_for_leaders(topic, partitions)
        .await;
    let ids = batches.iter().map(|batch| PartitionId {
        topic,
        partition: batch.partition,
    });
    let leaders = service.cluster().watch_leaders(ids).await;
    let mut outcomes = vec![Err(Rejection::SlotPaused); batches.len()];
    let mut unsent = Vec::from_iter(0..batches.len());
    // A pause or a failure can end between two batches, so with a slot table or an order each partition gets one batch per round.
    let is_pipelined = planned.routing.is_none() && planned.order == Contract::DeadLetter;
    while !unsent.is_empty() {
        let mut seen = BTreeSet::new();
        let is_next = |index: &mut usize| is_pipelined || seen.insert(batches[*index].partition);
        let round = Vec::from_iter(unsent.extract_if(.., is_next));
        // Submit all batches, which fixes their order in each partition, before awaiting any response.
        let mut pending = Vec::with_capacity(round.len());
        let target = ProduceTarget::find(service, topic).map(|target| {
            target
                .routed_by(planned.routing.clone())
                .allow_codec_overhead()
        });
        for &index in &round {
            consume_budget().await;
            // Move the buffer instead of cloning it: with a single owner, the base offset and epoch are
            // written in place.
            let bytes = std::mem::take(&mut batches[index].bytes);
            let follows_rejected = repeated.contains(&batches[index].partition)
                && BatchHeader::parse(&bytes).is_ok_and(|header| header.base_sequence > 0);
            pending.push(match &target {
                // The next leader would store it ahead of an earlier batch that the previous one rejects.
                Ok(_) if leaders.is_outdated(index) => Err(Rejection::NotLeader.into()),
                Ok(target) => {
                    produce
                        .submit(target, batches[index].partition, bytes, follows_rejected)
                        .await
                }
                // The topic was deleted during the wait, and the client knows it by name.
                Err(Rejection::UnknownTopicId) => Err(Rejection::UnknownTopicOrPartition.into()),
                Err(rejection) => Err((*rejection).into()),
            });
        }
        produce.dispatch().await;
        produce.until_answered().await;
        for (index, pending) in round.into_iter().zip(pending) {
            consume_budget().await;
            let pending = pending.map_err(|error| error.rejection);
            let outcome = pending.and_then(|pending| produce.result(pending).cloned());
            if let Some(rejection) = error_of_successors(&outcome, planned) {
                let follows =
                    |other: &mut usize| batches[*other].partition == batches[index].partition;
                (unsent.extract_if(.., follows)).for_each(|later| outcomes[later] = Err(rejection));
            }
            outcomes[index] = outcome;
        }
    }
    let mut settled = BTreeSet::new();
    let mut interrupted = BTreeSet::new();
    for (PlannedBatch { partition, .. }, outcome) in batches.iter().zip(&mut outcomes) {
        match outcome {
            Err(Rejection::NotLeader) => {
                interrupted.insert(*partition);
            }
            // The gap is the earlier batch of this request.
            Err(Rejection::OutOfOrderSequence(_)) if interrupted.contains(partition) => {
                *outcome = Err(Rejection::NotLeader);
            }
            _ => {}
        }
    }
    // A handover is a pause too. A batch is sent again only with all later ones of its partition, which keeps their order.
    for (index, outcome) in outcomes.iter_mut().enumerate().rev() {
        let partition = batches[index].partition;
        let may_repeat = *outcome == Err(Rejection::NotLeader)
            && planned.routing.is_none()
            && !settled.contains(&partition);
        if may_repeat && (leaders.has_changed(index).await || may_resume()) {
            *outcome = Err(Rejection::SlotPaused);
        } else {
            settled.insert(partition);
        }
    }
    outcomes
}

/// The size above which a raw payload is uploaded or refused, and therefore not buffered. `None` for a JSON body, or if the client
/// may not publish to the topic.
pub(crate) fn raw_bytes_max(
    context: &RequestContext,
    topic: &str,
    parameters: &MessageParameters,
) -> Option<usize> {
    is_raw_payload(context.header(CONTENT_TYPE)).then_some(())?;
    let limits = context.service.publisher().payload_limits(topic)?;
    let batch_bytes_max = limits.batch_bytes_max;
    Some(
        limits
            .inline_bytes_max
            .map_or(batch_bytes_max, |bytes_max| {
                bytes_max.min(batch_bytes_max.saturating_sub(batch_overhead_bytes(parameters)))
            }),
    )
}

/// Streams a raw payload to the object store, and returns its upload id.
async fn upload(
    context: &mut RequestContext,
    topic: &str,
    size: Option<u64>,
    prefix: Bytes,
) -> Result<String, Problem> {
    let mut streamed = context
        .service
        .payloads()
        .start_streamed_upload(topic, size)
        .await?;
    payloads::http::receive(context, prefix, &mut streamed.upload).await?;
    Ok(context
        .service
        .payloads()
        .finish_streamed_upload(streamed)
        .await?)
}

pub(crate) fn publish_context(
    service: &Service,
    name: &str,
) -> Result<(TopicId, PublishContext), Problem> {
    let topic = service.publisher().topic(name)?;
    Ok((topic.id, plan_context(topic)?))
}

fn plan_context(topic: WritableTopic) -> Result<PublishContext, Rejection> {
    let rules = topic.rules;
    let now = rules.received;
    Ok(PublishContext {
        partitions: NonZeroU32::new(topic.partitions).ok_or(Rejection::UnknownTopicOrPartition)?,
        routing: topic.routing,
        order: topic.order,
        batch_bytes_max: rules.batch_bytes_max,
        timestamp_range_ms: rules.timestamps_ms,
        delay_ms_max: rules.deliver_at_ms_max.saturating_sub(now.0),
        requires_keys: rules.requires_keys,
        now,
        unkeyed_partition_seed: next_request_number(),
        message_id_seed: u128::from_be_bytes(random_id()),
    })
}

/// Admits a publish without `Content-Length` once its size is known.
pub(crate) async fn admit_chunked(service: &Service, bytes: usize) -> Result<(), Rejection> {
    let meter = service.meter();
    let deadline = clock::monotonic().plus_ms(QUOTA_DELAY_MS_MAX);
    let paid = meter.prepay_publish(bytes as u64, deadline).await;
    paid.map_err(|rejection| meter.count(rejection))
}

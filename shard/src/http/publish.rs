//! `POST /v1/topics/{topic}/messages:publish`.

use std::num::NonZeroU32;

use corelog_engine::admission::{Action, Load};
use corelog_engine::identity::PartitionId;
use corelog_engine::limits::{BATCH_BYTES_MAX, INLINE_BYTES_MAX};
use corelog_engine::publish::PublishRules;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{self as engine, Publish, Published, Request, Response};
use corelog_net::http::publish::PublishBody;
use corelog_net::http::{
    Answer, MessageParameters, Problem, PublishContext, is_payload, parse_body, plan_publish,
    publish_answer,
};
use hyper::header::CONTENT_TYPE;

use super::exchange::{Exchange, compute, next_number};
use crate::randomness::random_id;
use crate::shard::Asked;

/// How long a publish may take before its messages are answered `unknown`.
const PUBLISH_WAIT_MS: u64 = 30_000;

/// Largest batch built from a request, even if the topic allows larger ones.
const PLANNED_BATCH_BYTES_MAX: usize = 8 << 20;

/// The body, and the batches built from it.
const COPIES: usize = 2;

/// Stores the messages and answers what became of each.
pub(super) async fn publish(
    exchange: &mut Exchange,
    topic: &str,
    parameters: &MessageParameters,
) -> Result<Answer, Problem> {
    let is_payload = is_payload(exchange.header(CONTENT_TYPE));
    if !is_payload && !parameters.is_empty() {
        return Err(Problem::invalid(
            "query parameters describe a message whose payload is the body as it is, of the type \
             application/octet-stream or text/plain",
        ));
    }
    exchange.authorize(Action::WriteTopic(topic))?;
    exchange.admit(Load::Publish)?;
    let facts = exchange.topic(topic)?;
    let partitions = NonZeroU32::new(facts.partitions).ok_or(Rejection::UnknownTopicOrPartition)?;
    let body = exchange.read_body(COPIES).await?;
    let shard = &exchange.shard;
    let now = shard.now();
    let rules = shard.image(|image| {
        let topic = image.topic(facts.id)?;
        Some(PublishRules::for_topic(&topic.settings, now.wall))
    });
    let rules = rules.ok_or(Rejection::UnknownTopicOrPartition)?;
    let context = PublishContext {
        partitions,
        batch_bytes_max: rules.batch_bytes_max.min(PLANNED_BATCH_BYTES_MAX),
        timestamps_ms: rules.timestamps_ms,
        inline_bytes_max: INLINE_BYTES_MAX,
        now: now.wall,
        unkeyed: next_number(),
        message_id_seed: u128::from_be_bytes(random_id()),
    };
    let parameters = parameters.clone();
    let planned = compute(body.len(), move || {
        let body = if is_payload {
            PublishBody::of_payload(&parameters, &body)
        } else {
            parse_body(&body)?
        };
        plan_publish(&body, &context)
    });
    let mut plan = planned.await?;
    // The plan filled batches up to the topic's limit. The overhead of a codec must not get them rejected.
    let rules = PublishRules {
        batch_bytes_max: BATCH_BYTES_MAX,
        ..rules
    };
    let mut reservations = Vec::new();
    let deadline = now.monotonic.plus_ms(PUBLISH_WAIT_MS);
    // Whether a publish was stored is not known when its leader changes, so it is asked once, of somebody who leads.
    if shard.settings().peers.is_some() {
        let partitions = plan.batches.iter().map(|batch| PartitionId {
            topic: facts.id,
            partition: batch.partition,
        });
        exchange
            .describe_each(&partitions.collect::<Vec<_>>())
            .await;
    }
    // All batches have their place in their partitions' order before any is waited for.
    let mut asked: Vec<Result<Asked, Rejection>> = Vec::with_capacity(plan.batches.len());
    for batch in &mut plan.batches {
        // Taken, not cloned: a buffer with one owner is stamped in place.
        let bytes = std::mem::take(&mut batch.bytes);
        let partition = PartitionId {
            topic: facts.id,
            partition: batch.partition,
        };
        let inspected = shard.inspect(bytes, rules, &mut reservations).await;
        asked.push(match inspected {
            Ok(batches) => Ok(shard.ask_leader(
                partition,
                Request::Publish(Publish {
                    partition,
                    batches,
                    leader_epoch: None,
                    deadline,
                    follows_refused: false,
                    ignores_min_insync: false,
                }),
            )),
            Err(refusal) => Err(refusal.rejection),
        });
    }
    let mut outcomes: Vec<Result<Published, Rejection>> = Vec::with_capacity(asked.len());
    for asked in asked {
        outcomes.push(match asked {
            Ok(asked) => stored(asked.await),
            Err(rejection) => Err(rejection),
        });
    }
    Ok(publish_answer(&plan, &outcomes))
}

fn stored(answer: engine::Answer) -> Result<Published, Rejection> {
    match answer? {
        Response::Published(published) => Ok(published),
        _ => Err(Rejection::RequestTimedOut),
    }
}

//! Finds the refused messages of an idempotent producer that an earlier attempt has stored.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;

use bytes::Bytes;
use corelog_engine::ids::{PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_net::http::{PlannedBatch, PublishPlan};
use corelog_runtime::tenants::consume_budget;

use crate::produce::service::{Inquiry, Produce, ProduceTarget};
use crate::service::Service;

/// Adds a batch and an outcome for each refused message that is stored, or may be.
///
/// Each round asks about one message of each partition. The messages after one that is not stored cannot be stored either.
pub(super) async fn find_stored(
    service: &Service,
    produce: &mut Produce,
    topic: TopicId,
    plan: &mut PublishPlan,
    outcomes: &mut Vec<Result<Published, Rejection>>,
) {
    let mut refused = refused_messages(plan, outcomes);
    while !refused.is_empty()
        && let Ok(target) = ProduceTarget::find(service, topic)
    {
        let mut asked = Vec::new();
        for (partition, mut indexes) in std::mem::take(&mut refused) {
            consume_budget().await;
            if let Some(index) = indexes.pop_front()
                && let Some(start) = plan.messages[index as usize].start
                && let Some(inquiry) = produce
                    .inquire(&target, partition, start, NonZeroU32::MIN)
                    .await
            {
                asked.push((partition, index, inquiry, indexes));
            }
        }
        produce.dispatch().await;
        produce.until_answered().await;
        for (partition, index, inquiry, later) in asked {
            let Some(outcome) = produce.answer(inquiry) else {
                continue;
            };
            let mut messages = vec![index];
            match outcome {
                Ok(_) | Err(Rejection::DuplicateSequence) => _ = refused.insert(partition, later),
                // The leader cannot tell now, so the producer must repeat all of them.
                Err(_) => messages.extend(later),
            }
            for &index in &messages {
                plan.messages[index as usize].rejection = None;
            }
            plan.batches.push(PlannedBatch {
                topic: 0,
                partition,
                bytes: Bytes::new(),
                messages,
            });
            outcomes.push(outcome.cloned());
        }
    }
}

/// The failed messages of each partition, from the first that needs an inquiry.
fn refused_messages(
    plan: &PublishPlan,
    outcomes: &[Result<Published, Rejection>],
) -> BTreeMap<PartitionIndex, VecDeque<u32>> {
    let planned = (0..).zip(&plan.messages);
    let mut errors = BTreeMap::from_iter(
        planned.filter_map(|(index, message)| Some((index, message.rejection.as_ref()?.rejection))),
    );
    for (batch, outcome) in plan.batches.iter().zip(outcomes) {
        if let Err(rejection) = outcome {
            errors.extend(batch.messages.iter().map(|index| (*index, *rejection)));
        }
    }
    let mut refused = BTreeMap::<_, VecDeque<u32>>::new();
    for (index, rejection) in errors {
        let partition = plan.messages[index as usize].partition;
        if Inquiry::is_needed(rejection) || refused.contains_key(&partition) {
            refused.entry(partition).or_default().push_back(index);
        }
    }
    refused
}

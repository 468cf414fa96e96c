//! The response to a publish request, with one result per message.

use std::collections::BTreeMap;

use corelog_api::publish as api;
use corelog_engine::metadata::Durability;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;

use super::enums::ToApi;
use super::problem::{Problem, all_rejected, item_problem};
use super::publish_plan::PublishPlan;
use super::response::HttpResponse;

/// Builds the response from the engine's result for each batch, given in plan order.
///
/// # Panics
///
/// If `outcomes` and the plan's batches differ in length.
pub fn publish_response(
    plan: &PublishPlan,
    outcomes: &[Result<Published, Rejection>],
) -> HttpResponse {
    assert_eq!(
        plan.batches.len(),
        outcomes.len(),
        "expected one outcome per planned batch"
    );
    let mut views: Vec<api::PublishResult<'_>> = plan
        .messages
        .iter()
        .map(|message| {
            let rejection = message.rejection.as_ref();
            api::PublishResult {
                status: api::PublishStatus::Rejected.into(),
                partition: message.partition.get(),
                offset: None,
                message_id: Some(message.message_id.as_str().into()),
                error: rejection
                    .map(|error| item_problem(error.rejection, Some(error.detail.clone()))),
            }
        })
        .collect();
    for (batch, outcome) in plan.batches.iter().zip(outcomes) {
        for (offset_delta, &index) in (0_u64..).zip(&batch.messages) {
            let (Some(view), Some(message)) = (
                views.get_mut(index as usize),
                plan.messages.get(index as usize),
            ) else {
                unreachable!("planned batch contains an out-of-range message index")
            };
            apply_outcome(view, outcome, offset_delta);
            if view.status == api::PublishStatus::Duplicate && !message.has_explicit_id {
                view.message_id = None;
            }
        }
    }
    let failed = views.iter().filter(|view| view.error.is_some()).count();
    if failed == views.len()
        && let Some(rejected) = all_rejected(rejections(plan, outcomes))
    {
        let held = views
            .first()
            .and_then(|view| view.error.as_ref()?.detail.clone());
        return match held
            .filter(|_| rejected.first == Rejection::RetentionHeld && !rejected.is_mixed)
        {
            // Clients show the detail of the request, and not those of its messages.
            Some(detail) => Problem::rejected(rejected.first)
                .with_detail(detail)
                .into_response_with(&BTreeMap::from([("messages", &views)])),
            None => rejected.into_response("messages", &views),
        };
    }
    // Report the weakest durability achieved. For an old duplicate it is unknown, but at least one
    // disk.
    let stored = outcomes.iter().flatten();
    let durability = stored
        .map(|published| published.durability)
        .min_by_key(|durability| match durability {
            Durability::OneDisk => 1,
            Durability::TwoBrokers => 2,
            Durability::TwoZones => 3,
        });
    let body = api::PublishResponse {
        messages: views,
        failed,
        durability: durability.unwrap_or(Durability::OneDisk).to_api(),
    };
    HttpResponse::json(200, &body)
}

/// The error of each message, in request order, except those that only result from another.
fn rejections(
    plan: &PublishPlan,
    outcomes: &[Result<Published, Rejection>],
) -> Vec<Option<Rejection>> {
    let planned = plan
        .messages
        .iter()
        .map(|message| message.rejection.as_ref());
    let mut rejections = Vec::from_iter(planned.map(|error| error.map(|error| error.rejection)));
    for (batch, outcome) in plan.batches.iter().zip(outcomes) {
        for &index in &batch.messages {
            rejections[index as usize] = outcome.as_ref().err().copied();
        }
    }
    rejections.retain(|rejection| *rejection != Some(Rejection::EarlierMessageFailed));
    rejections
}

fn apply_outcome(
    view: &mut api::PublishResult<'_>,
    outcome: &Result<Published, Rejection>,
    offset_delta: u64,
) {
    // The outcome of an inquiry replaces that of the refused message.
    let explanation = view.error.take().and_then(|error| error.detail);
    match outcome {
        Ok(published) => {
            let repeated = &published.repeated;
            let found = repeated.binary_search_by_key(&offset_delta, |record| record.index.into());
            if let Ok(index) = found {
                view.status = api::PublishStatus::Duplicate.into();
                view.partition = repeated[index].partition.get();
                view.offset = Some(repeated[index].offset.get());
                return;
            }
            view.status = if published.is_duplicate {
                api::PublishStatus::Duplicate
            } else {
                api::PublishStatus::Stored
            }
            .into();
            view.offset = Some(published.first_offset.plus(offset_delta).get());
        }
        // The batch is already stored, but its offset is no longer tracked.
        Err(Rejection::DuplicateSequence) => view.status = api::PublishStatus::Duplicate.into(),
        Err(rejection) => {
            view.status = if outcome_is_unknown(*rejection) {
                api::PublishStatus::Unknown
            } else {
                api::PublishStatus::Rejected
            }
            .into();
            view.error = Some(item_problem(*rejection, explanation));
        }
    }
}

/// Whether the records may be in the log despite the error: the request timed out, or recovery may
/// still find a failed write.
const fn outcome_is_unknown(rejection: Rejection) -> bool {
    matches!(
        rejection,
        Rejection::RequestTimedOut
            | Rejection::NotEnoughReplicasAfterAppend
            | Rejection::StorageError
    )
}

//! The response to a publish request, with one result per message.

use corelog_engine::metadata::Durability;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use serde::Serialize;

#[cfg(test)]
use super::openapi::schema;
use super::problem::{ItemProblem, all_rejected};
use super::publish_plan::PublishPlan;
use super::response::HttpResponse;

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct PublishResponse<'a> {
    messages: Vec<PublishResult<'a>>,
    failed: usize,
    #[cfg_attr(test, schema(value_type = schema::Durability))]
    durability: &'static str,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct PublishResult<'a> {
    status: PublishStatus,
    partition: u32,
    #[cfg_attr(test, schema(required))]
    offset: Option<u64>,
    #[cfg_attr(test, schema(required))]
    message_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    error: Option<ItemProblem>,
    #[serde(skip)]
    rejection: Option<Rejection>,
}

#[derive(PartialEq, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum PublishStatus {
    Stored,
    Duplicate,
    Rejected,
    Unknown,
}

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
    let mut views: Vec<PublishResult<'_>> = plan
        .messages
        .iter()
        .map(|message| {
            let rejection = message.rejection.as_ref();
            PublishResult {
                status: PublishStatus::Rejected,
                partition: message.partition.get(),
                offset: None,
                message_id: Some(&message.message_id),
                error: rejection.map(|r| ItemProblem::new(r.rejection, Some(r.detail.clone()))),
                rejection: rejection.map(|r| r.rejection),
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
            if view.status == PublishStatus::Duplicate && !message.has_explicit_id {
                view.message_id = None;
            }
        }
    }
    if let Some(rejected) = all_rejected(views.iter().map(|view| view.rejection)) {
        return rejected.into_response("messages", &views);
    }
    let failed = views.iter().filter(|view| view.rejection.is_some()).count();
    // Report the weakest durability achieved. For an old duplicate it is unknown, but at least one
    // disk.
    let stored = outcomes.iter().flatten();
    let durability = stored
        .map(|published| published.durability)
        .min_by_key(|durability| match durability {
            Durability::OneDisk => 1,
            Durability::TwoZones => 2,
        });
    let body = PublishResponse {
        messages: views,
        failed,
        durability: durability.unwrap_or(Durability::OneDisk).name(),
    };
    HttpResponse::json(200, &body)
}

fn apply_outcome(
    view: &mut PublishResult<'_>,
    outcome: &Result<Published, Rejection>,
    offset_delta: u64,
) {
    match outcome {
        Ok(published) => {
            view.status = if published.is_duplicate {
                PublishStatus::Duplicate
            } else {
                PublishStatus::Stored
            };
            view.offset = Some(published.first_offset.plus(offset_delta).get());
        }
        // The batch is already stored, but its offset is no longer tracked.
        Err(Rejection::DuplicateSequence) => view.status = PublishStatus::Duplicate,
        Err(rejection) => {
            view.status = if outcome_is_unknown(*rejection) {
                PublishStatus::Unknown
            } else {
                PublishStatus::Rejected
            };
            view.error = Some(ItemProblem::new(*rejection, None));
            view.rejection = Some(*rejection);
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

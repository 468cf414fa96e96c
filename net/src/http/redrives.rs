//! `/v1/groups/{group}/redrives`, `dead-letters:correct` and `dead-letters:discard`.

use std::collections::BTreeMap;

use base64::Engine as _;
use bytes::Bytes;
use corelog_api::dead_letters as api;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{
    DeadLetterFilter, REDRIVE_KEY_BYTES_MAX, RedriveId, RedriveProgress, RedriveState,
    TENANT_REDRIVE_RATE_MAX,
};

use super::body::BASE64;
use super::dead_letters::Selection;
use super::enums::ToApi;
use super::fetch::validate_offset;
use super::limits::PAGE_SIZE_MAX;
use super::publish_plan::decode_field;
use super::{HttpResponse, Problem};
use crate::operations::{PagePosition, PositionPage};

pub use crate::operations::dead_letters::{
    CorrectionRequest, CountedRanges, DiscardRequest, Discarded, RedriveDescription, RedriveRequest,
};
pub use corelog_api::dead_letters::{EmptyRequest, RedrivePreview, RedriveScope};

const RATE_DEFAULT: u32 = 100;
pub(super) const RATE_MAX: u64 = TENANT_REDRIVE_RATE_MAX as u64;

/// Validates the body.
///
/// # Errors
/// 400 if the rate or a filter is invalid.
pub fn validate_redrive(body: api::RedriveRequest) -> Result<RedriveRequest, Problem> {
    let rate_per_s = body.rate_per_s.unwrap_or(RATE_DEFAULT);
    if !(1..=RATE_MAX).contains(&rate_per_s.into()) {
        return Err(Problem::invalid(format!(
            "rate_per_s must be between 1 and {RATE_MAX}, got {rate_per_s}"
        )));
    }
    let (selection, counted) = validate_scoped(body.selection(), body.scope)?;
    let key_bytes = selection.filter.key.as_ref().map_or(0, |key| key.len());
    if key_bytes > REDRIVE_KEY_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "the key has {key_bytes} bytes, and the limit is {REDRIVE_KEY_BYTES_MAX}; filter by offset instead"
        )));
    }
    Ok(RedriveRequest {
        selection,
        counted,
        rate_per_s,
        dry_run: body.dry_run.unwrap_or_default(),
        shadow_group: body.shadow_group,
    })
}

/// Validates a selection together with the scope of its dry run, if the request has one.
fn validate_scoped(
    mut selection: api::Selection,
    scope: Option<RedriveScope>,
) -> Result<(Selection, Option<CountedRanges>), Problem> {
    let Some(scope) = scope else {
        return Ok((Selection::validate(selection)?, None));
    };
    // The offsets refer to the topic of the dry run, even if the group uses another one now. Without ranges, it did not exist.
    if let Some(counted) = scope.dead_letter_topic.filter(|_| !scope.ranges.is_empty())
        && *selection
            .dead_letter_topic
            .get_or_insert_with(|| counted.clone())
            != counted
    {
        return Err(Problem::invalid(
            "dead_letter_topic differs from the one in scope; repeat the dry run with it",
        ));
    }
    let mut counted = CountedRanges::new();
    for range in &scope.ranges {
        let offsets = (
            validate_offset(range.start_offset)?,
            validate_offset(range.end_offset)?,
        );
        counted.insert(PartitionIndex(range.partition), offsets);
    }
    Ok((Selection::validate(selection)?, Some(counted)))
}

/// Validates the body of `dead-letters:correct`.
///
/// # Errors
/// 400 if the payload is missing or malformed.
pub fn validate_correction(body: api::CorrectionRequest<'_>) -> Result<CorrectionRequest, Problem> {
    let decoded =
        decode_field(&body.payload, &body.payload_base64, "payload").map_err(Problem::invalid)?;
    let payload = decoded
        .as_deref()
        .ok_or_else(|| Problem::invalid("payload or payload_base64 is required"))?;
    Ok(CorrectionRequest {
        selection: Selection {
            topic: body.topic,
            dead_letter_topic: body.dead_letter_topic,
            filter: DeadLetterFilter::default(),
        },
        position: PagePosition {
            partition: PartitionIndex(body.dead_letter_partition),
            offset: validate_offset(body.dead_letter_offset)?,
        },
        payload: Bytes::copy_from_slice(payload),
    })
}

/// Validates the body of `dead-letters:discard`.
///
/// # Errors
/// 400 if a filter or the page token is invalid.
pub fn validate_discard(body: api::DiscardRequest) -> Result<DiscardRequest, Problem> {
    let (selection, counted) = validate_scoped(body.selection(), body.scope)?;
    Ok(DiscardRequest {
        selection,
        counted,
        start: PositionPage::parse(body.page_token.as_deref(), None, PAGE_SIZE_MAX)?.start,
        dry_run: body.dry_run.unwrap_or_default(),
    })
}

/// Builds the response to `dead-letters:discard`.
pub fn discard_response(discarded: &Discarded, dry_run: bool) -> HttpResponse {
    let response = api::DiscardResponse {
        discarded: discarded.count,
        dry_run,
        scope: redrive_scope(Some(discarded.dead_letter_topic.clone()), &discarded.ranges),
        last_failed_ms: discarded.last_failed_ms,
        next_page_token: discarded.next.map(PagePosition::token),
    };
    HttpResponse::json(200, &response)
}

/// Parses the id in a path.
///
/// # Errors
/// 404 if it is not a hexadecimal number.
pub fn parse_redrive_id(text: &str) -> Result<RedriveId, Rejection> {
    u64::from_str_radix(text, 16)
        .map(RedriveId)
        .map_err(|_| Rejection::UnknownRedrive)
}

/// Describes a scope. `ranges` has the start and end offset of each partition.
pub fn redrive_scope(
    dead_letter_topic: Option<String>,
    ranges: &[(Offset, Offset)],
) -> RedriveScope {
    let ranges = ranges
        .iter()
        .zip(0..)
        .map(|((start, end), partition)| api::ScopeRange {
            partition,
            start_offset: start.get(),
            end_offset: end.get(),
        });
    RedriveScope {
        dead_letter_topic,
        ranges: ranges.collect(),
    }
}

fn filter_view(filter: &DeadLetterFilter) -> api::DeadLetterFilter {
    let key = filter.key.as_ref().map(|key| key.as_slice());
    let text = key.and_then(|key| str::from_utf8(key).ok());
    api::DeadLetterFilter {
        from_ms: filter.from_ms,
        to_ms: filter.to_ms,
        error_class: filter.error_class.map(ToApi::to_api),
        message_key: text.map(Into::into),
        message_key_base64: if text.is_none() {
            key.map(|key| BASE64.encode(key))
        } else {
            None
        },
        partition: filter.partition,
        from_offset: filter.from_offset.map(Offset::get),
        to_offset: filter.to_offset.map(Offset::get),
    }
}

fn progress_view(partitions: &[Option<RedriveProgress>]) -> api::RedriveProgress {
    let known = || partitions.iter().flatten();
    let total =
        |count: fn(&RedriveProgress) -> u64| known().map(count).fold(0, u64::saturating_add);
    // Several retry logs read the same partition of the dead-letter topic.
    let mut expired = BTreeMap::new();
    for (partition, &count) in known().flat_map(|progress| &progress.expired) {
        let largest = expired.entry(partition).or_insert(count);
        *largest = count.max(*largest);
    }
    api::RedriveProgress {
        redriven: total(|progress| progress.redriven),
        ignored: total(|progress| progress.ignored),
        deferred: total(|progress| progress.deferred),
        expired: expired.into_values().fold(0, u64::saturating_add),
        partitions: partitions.len(),
        partitions_completed: known().filter(|progress| progress.is_complete).count(),
        partitions_unavailable: partitions.len() - known().count(),
    }
}

fn redrive_view(group: &str, description: RedriveDescription) -> api::Redrive {
    let redrive = &description.redrive;
    let progress = progress_view(&description.partitions);
    let state = match description.state() {
        RedriveState::Running => api::RedriveState::Running,
        RedriveState::Paused => api::RedriveState::Paused,
        RedriveState::Canceled => api::RedriveState::Canceled,
        RedriveState::Completed
            if progress.redriven == 0 && progress.partitions_unavailable == 0 =>
        {
            api::RedriveState::NothingRedriven
        }
        RedriveState::Completed => api::RedriveState::Completed,
    };
    api::Redrive {
        id: format!("{:016x}", redrive.id.0),
        state: state.into(),
        group: group.to_owned(),
        topic: description.topic,
        shadow_group: Some(description.receiving_group).filter(|receiver| receiver != group),
        rate_per_s: redrive.rate_per_s,
        created_ms: redrive.created_ms,
        filter: filter_view(&redrive.filter),
        scope: redrive_scope(description.dead_letter_topic, &redrive.ranges),
        progress,
        dead_letters_pending: description.pending,
    }
}

/// Builds a response with one redrive of `group`.
pub fn redrive_response(status: u16, group: &str, description: RedriveDescription) -> HttpResponse {
    HttpResponse::json(status, &redrive_view(group, description))
}

/// Builds the response to `GET redrives`.
pub fn redrives_response(group: &str, descriptions: Vec<RedriveDescription>) -> HttpResponse {
    let redrives = descriptions
        .into_iter()
        .map(|description| redrive_view(group, description))
        .collect();
    HttpResponse::json(200, &api::RedriveList { redrives })
}

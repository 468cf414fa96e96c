//! `/v1/groups/{group}/redrives`.

use std::collections::BTreeMap;

use base64::Engine as _;
use corelog_engine::ids::Offset;
use corelog_engine::rejection::Rejection;
use corelog_engine::share::{
    DeadLetterFilter, REDRIVE_KEY_BYTES_MAX, RedriveId, RedriveProgress, RedriveState,
    TENANT_REDRIVE_RATE_MAX,
};
use serde::{Deserialize, Serialize};

use super::body::{BASE64, json_enum};
use super::dead_letters::{ErrorClassName, Selection, with_selection};
#[cfg(test)]
use super::openapi::schema;
use super::{HttpResponse, Problem};
pub use crate::operations::dead_letters::{RedriveDescription, RedriveRequest};

const RATE_DEFAULT: u32 = 100;
const RATE_MAX: u64 = TENANT_REDRIVE_RATE_MAX as u64;

json_enum!(RedriveStateName: RedriveState { Running, Paused, Canceled, Completed });

with_selection! {
    /// The body of `POST redrives`.
    #[cfg_attr(test, derive(utoipa::ToSchema), schema(as = RedriveRequest))]
    pub struct RedriveBody {
        #[cfg_attr(test, schema(schema_with = schema::integer_or_null::<1, RATE_MAX>))]
        rate_per_s: Option<u32>,
        /// Counts the matching dead letters without delivering them.
        dry_run: Option<bool>,
        /// Delivers to this group instead, and changes nothing in the real one.
        shadow_group: Option<String>,
    }
}

impl RedriveBody {
    /// Validates the body.
    ///
    /// # Errors
    /// 400 if the rate or a filter is invalid.
    pub fn validate(self) -> Result<RedriveRequest, Problem> {
        let rate_per_s = self.rate_per_s.unwrap_or(RATE_DEFAULT);
        if !(1..=RATE_MAX).contains(&rate_per_s.into()) {
            return Err(Problem::invalid(format!(
                "rate_per_s must be between 1 and {RATE_MAX}, got {rate_per_s}"
            )));
        }
        let selection = self.selection()?;
        let key_bytes = selection.filter.key.as_ref().map_or(0, |key| key.len());
        if key_bytes > REDRIVE_KEY_BYTES_MAX {
            return Err(Problem::invalid(format!(
                "the key has {key_bytes} bytes, and the limit is {REDRIVE_KEY_BYTES_MAX}; filter by offset instead"
            )));
        }
        Ok(RedriveRequest {
            selection,
            rate_per_s,
            dry_run: self.dry_run.unwrap_or_default(),
            shadow_group: self.shadow_group,
        })
    }
}

/// The body of a request without parameters.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = EmptyRequest))]
#[serde(deny_unknown_fields)]
pub struct EmptyBody {}

/// Parses the id in a path.
///
/// # Errors
/// 404 if it is not a hexadecimal number.
pub fn parse_redrive_id(text: &str) -> Result<RedriveId, Rejection> {
    u64::from_str_radix(text, 16)
        .map(RedriveId)
        .map_err(|_| Rejection::UnknownRedrive)
}

/// The offsets of the dead-letter topic when the request was made.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RedriveScope {
    /// Null if the topic was deleted.
    #[cfg_attr(test, schema(required))]
    dead_letter_topic: Option<String>,
    ranges: Vec<ScopeRange>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ScopeRange {
    partition: u32,
    start_offset: u64,
    end_offset: u64,
}

impl RedriveScope {
    /// `ranges` has the start and end offset of each partition.
    pub fn new(dead_letter_topic: Option<String>, ranges: &[(Offset, Offset)]) -> Self {
        let ranges = ranges
            .iter()
            .zip(0..)
            .map(|((start, end), partition)| ScopeRange {
                partition,
                start_offset: start.get(),
                end_offset: end.get(),
            });
        Self {
            dead_letter_topic,
            ranges: ranges.collect(),
        }
    }
}

/// The response to a dry run.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RedrivePreview {
    /// Always true.
    pub dry_run: bool,
    /// The scope that a redrive would have.
    pub scope: RedriveScope,
    /// The number of dead letters that match the filter.
    pub matched: usize,
    /// How many of them a redrive has already delivered.
    pub already_redriven: usize,
    /// How many of them a redrive would deliver now. It ignores the others, for example after a skip or a reset.
    pub eligible: usize,
    /// Whether the counts are incomplete, because the scope is large or a retry log is unavailable.
    pub truncated: bool,
    /// Dead letters of the group and topic that are not included, because the dead-letter topic has not accepted them yet.
    pub dead_letters_pending: u64,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Redrive))]
pub(super) struct RedriveView {
    id: String,
    group: String,
    topic: String,
    #[cfg_attr(test, schema(required))]
    shadow_group: Option<String>,
    state: RedriveStateName,
    rate_per_s: u32,
    created_ms: u64,
    filter: FilterView,
    scope: RedriveScope,
    progress: ProgressView,
    /// Dead letters of the group and topic that are not included, because the dead-letter topic has not accepted them yet.
    /// Only in the response that starts the redrive.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letters_pending: Option<u64>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DeadLetterFilter))]
struct FilterView {
    from_ms: Option<u64>,
    to_ms: Option<u64>,
    error_class: Option<ErrorClassName>,
    message_key: Option<String>,
    message_key_base64: Option<String>,
    partition: Option<u32>,
    from_offset: Option<u64>,
    to_offset: Option<u64>,
}

impl FilterView {
    fn new(filter: &DeadLetterFilter) -> Self {
        let key = filter.key.as_ref().map(|key| key.as_slice());
        let text = key.and_then(|key| str::from_utf8(key).ok());
        Self {
            from_ms: filter.from_ms,
            to_ms: filter.to_ms,
            error_class: filter.error_class.map(Into::into),
            message_key: text.map(Into::into),
            message_key_base64: key.filter(|_| text.is_none()).map(|key| BASE64.encode(key)),
            partition: filter.partition,
            from_offset: filter.from_offset.map(Offset::get),
            to_offset: filter.to_offset.map(Offset::get),
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = RedriveProgress))]
struct ProgressView {
    /// Dead letters that were made available to the group again.
    redriven: u64,
    /// Matching dead letters that were already redriven, skipped or reset.
    ignored: u64,
    /// Matching dead letters that need another redrive with a wider filter.
    deferred: u64,
    /// Records of the scope that were deleted before they were read.
    expired: u64,
    partitions: usize,
    partitions_completed: usize,
    /// Source partitions that are missing from the counts.
    partitions_unavailable: usize,
}

impl ProgressView {
    fn new(partitions: &[Option<RedriveProgress>]) -> Self {
        let known = || partitions.iter().flatten();
        let total =
            |count: fn(&RedriveProgress) -> u64| known().map(count).fold(0, u64::saturating_add);
        // Several retry logs read the same partition of the dead-letter topic.
        let mut expired = BTreeMap::new();
        for (partition, &count) in known().flat_map(|progress| &progress.expired) {
            let largest = expired.entry(partition).or_insert(count);
            *largest = count.max(*largest);
        }
        Self {
            redriven: total(|progress| progress.redriven),
            ignored: total(|progress| progress.ignored),
            deferred: total(|progress| progress.deferred),
            expired: expired.into_values().fold(0, u64::saturating_add),
            partitions: partitions.len(),
            partitions_completed: known().filter(|progress| progress.is_complete).count(),
            partitions_unavailable: partitions.len() - known().count(),
        }
    }
}

impl RedriveView {
    fn new(group: &str, description: RedriveDescription) -> Self {
        let redrive = &description.redrive;
        Self {
            id: format!("{:016x}", redrive.id.0),
            state: description.state().into(),
            group: group.to_owned(),
            topic: description.topic,
            shadow_group: Some(description.receiving_group).filter(|receiver| receiver != group),
            rate_per_s: redrive.rate_per_s,
            created_ms: redrive.created_ms,
            filter: FilterView::new(&redrive.filter),
            scope: RedriveScope::new(description.dead_letter_topic, &redrive.ranges),
            progress: ProgressView::new(&description.partitions),
            dead_letters_pending: description.pending,
        }
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct RedriveList {
    redrives: Vec<RedriveView>,
}

/// Builds a response with one redrive of `group`.
pub fn redrive_response(status: u16, group: &str, description: RedriveDescription) -> HttpResponse {
    HttpResponse::json(status, &RedriveView::new(group, description))
}

/// Builds the response to `GET redrives`.
pub fn redrives_response(group: &str, descriptions: Vec<RedriveDescription>) -> HttpResponse {
    let redrives = descriptions
        .into_iter()
        .map(|description| RedriveView::new(group, description))
        .collect();
    HttpResponse::json(200, &RedriveList { redrives })
}

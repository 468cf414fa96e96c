//! `GET /v1/groups/{group}/paused-keys`, `POST /v1/groups/{group}/keys:skip` and `keys:skip-matching`.

use base64::Engine as _;
use corelog_api::share as api;
pub use corelog_api::share::PausedQuery;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::share::{
    KeyState, LISTED_ERROR_BYTES_MAX, LISTED_KEY_BYTES_MAX, PausedKey, SourcePosition,
};

use super::body::BASE64;
use super::dead_letters::decode_key;
use super::enums::{ToApi, ToEngine};
use super::fetch::validate_offset;
use super::limits::PAGE_SIZE_DEFAULT;
use super::publish_plan::decode_field;
use super::{HttpResponse, Problem};
use crate::operations::{PagePosition, PositionPage};

/// Returns the requested page of paused keys.
///
/// # Errors
/// 400 without a topic, or for an invalid token or size.
pub fn paused_page(query: &PausedQuery) -> Result<PositionPage, Problem> {
    if query.topic.is_empty() {
        return Err(Problem::invalid("the query parameter topic is required"));
    }
    let size = query.page_size.map(|size| size as usize);
    PositionPage::parse(query.page_token.as_deref(), size, PAGE_SIZE_DEFAULT)
}

/// The key that a listing selects, truncated like the listed ones.
///
/// # Errors
/// 400 if it is malformed.
pub fn listed_key(query: &PausedQuery) -> Result<Option<Vec<u8>>, Problem> {
    let mut key = decode_key(
        query.message_key.as_deref(),
        query.message_key_base64.as_deref(),
    )?;
    if let Some(key) = &mut key {
        key.truncate(LISTED_KEY_BYTES_MAX);
    }
    Ok(key)
}

pub(super) fn source_position(position: SourcePosition) -> api::SourcePosition {
    position_view(position.partition, position.offset)
}

fn position_view(partition: PartitionIndex, offset: Offset) -> api::SourcePosition {
    api::SourcePosition {
        partition: partition.get(),
        offset: offset.get(),
    }
}

/// Returns 200 with the entries, and the token of the page that starts at `next`.
pub fn paused_response(
    entries: &[(PartitionIndex, PausedKey)],
    next: Option<PagePosition>,
) -> HttpResponse {
    let paused = entries.iter().map(|(partition, paused)| {
        let key = paused.key.as_ref().map(|key| key.as_slice());
        let message_key = key.map(str::from_utf8).transpose().ok();
        let binary_key = if message_key.is_none() { key } else { None };
        api::PausedKey {
            partition: partition.get(),
            offset: paused.offset.get(),
            state: Some(paused.state().to_api()),
            message_key: message_key.map(|key| key.map(str::to_owned)),
            message_key_base64: binary_key.map(|key| BASE64.encode(key)),
            since_ms: paused.since_ms,
            attempts: paused.attempts,
            error_class: (paused.attempts > 0).then(|| paused.error_class.to_api()),
            error: paused.error.clone(),
            waiting: paused.waiting,
            lost: paused.lost,
            retry_at_ms: paused.retry_at_ms,
            waits_for: paused.waits_for.map(source_position),
        }
    });
    HttpResponse::json(
        200,
        &api::PausedKeyList {
            paused: paused.collect(),
            next_page_token: next.map(PagePosition::token),
        },
    )
}

/// The message that an [`api::SkipRequest`] gives up.
#[derive(Debug)]
pub struct SkipTarget {
    /// The partition.
    pub partition: u32,
    /// The paused key, or `None` for a paused partition.
    pub key: Option<Vec<u8>>,
    /// The offset that the message must have.
    pub offset: Option<Offset>,
}

/// Returns the partition and the key, in a topic with this many partitions.
///
/// # Errors
/// 400 if the key is malformed, neither a key nor a partition is given, or `lost` is given without an offset.
pub fn skip_target(body: &api::SkipRequest<'_>, partitions: u32) -> Result<SkipTarget, Problem> {
    let key = decode_field(&body.message_key, &body.message_key_base64, "message_key")
        .map_err(Problem::invalid)?;
    if body.lost.is_some() && body.offset.is_none() {
        return Err(Problem::invalid(
            "lost requires the offset of the paused key",
        ));
    }
    let by_key = || {
        Some(corelog_batch::partition_for_key(
            key.as_deref()?,
            partitions.try_into().ok()?,
        ))
    };
    let partition = body
        .partition
        .or_else(by_key)
        .ok_or_else(|| Problem::invalid("message_key or partition is required"))?;
    Ok(SkipTarget {
        partition,
        key: key.as_deref().map(<[u8]>::to_vec),
        offset: body.offset.map(validate_offset).transpose()?,
    })
}

/// Returns 200 with the position of the skipped message.
pub fn skip_response(partition: u32, offset: Offset) -> HttpResponse {
    let skipped = vec![api::SkippedMessage {
        partition,
        offset: offset.get(),
    }];
    HttpResponse::json(200, &api::SkipResponse { skipped })
}

/// Returns the page of paused keys that the request examines.
///
/// # Errors
/// 400 for an invalid token, too many positions, or a filter that is longer than the listed part of a key or an error.
pub fn skip_matching_page(body: &api::SkipMatchingRequest) -> Result<PositionPage, Problem> {
    for (name, filter, bytes_max) in [
        ("key_prefix", &body.key_prefix, LISTED_KEY_BYTES_MAX),
        (
            "error_contains",
            &body.error_contains,
            LISTED_ERROR_BYTES_MAX,
        ),
    ] {
        let bytes = filter.as_ref().map_or(0, String::len);
        if bytes > bytes_max {
            return Err(Problem::invalid(format!(
                "{name} must be at most {bytes_max} bytes long, got {bytes}"
            )));
        }
    }
    if let Some(only) = body
        .only
        .as_ref()
        .filter(|only| only.len() > PAGE_SIZE_DEFAULT)
    {
        return Err(Problem::invalid(format!(
            "only may have {PAGE_SIZE_DEFAULT} positions, got {}; send one request for each page of the dry run",
            only.len()
        )));
    }
    for position in body.only.iter().flatten() {
        validate_offset(position.offset)?;
    }
    PositionPage::parse(body.page_token.as_deref(), None, PAGE_SIZE_DEFAULT)
}

/// The first position at or after `from` that the request may select.
pub fn next_selectable(
    body: &api::SkipMatchingRequest,
    from: PagePosition,
) -> Option<PagePosition> {
    let Some(only) = &body.only else {
        return Some(from);
    };
    let found = only
        .range(position_view(from.partition, from.offset)..)
        .next()?;
    Some(PagePosition {
        partition: PartitionIndex(found.partition),
        offset: Offset(found.offset),
    })
}

/// Whether `paused` waits for a dead letter that the request selects. This ignores `body.partition`.
pub fn is_selected(
    body: &api::SkipMatchingRequest,
    partition: PartitionIndex,
    paused: &PausedKey,
) -> bool {
    let has_prefix = |prefix: &String| {
        paused
            .key
            .as_ref()
            .is_some_and(|key| key.starts_with(prefix.as_bytes()))
    };
    paused.state() == KeyState::DeadLettered
        && body
            .only
            .as_ref()
            .is_none_or(|only| only.contains(&position_view(partition, paused.offset)))
        && body.key_prefix.as_ref().is_none_or(has_prefix)
        && body
            .error_class
            .is_none_or(|class| paused.error_class == class.to_engine())
        && body
            .error_contains
            .as_ref()
            .is_none_or(|text| paused.error.contains(text))
        && body.from_ms.is_none_or(|from| from <= paused.since_ms)
        && body.to_ms.is_none_or(|to| paused.since_ms < to)
}

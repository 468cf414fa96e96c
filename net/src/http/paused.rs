//! `GET /v1/groups/{group}/paused-keys` and `POST /v1/groups/{group}/keys:skip`.

use base64::Engine as _;
use corelog_api::share as api;
pub use corelog_api::share::PausedQuery;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::share::{PausedKey, SourcePosition};

use super::body::BASE64;
use super::enums::ToApi;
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

pub(super) fn source_position(position: SourcePosition) -> api::SourcePosition {
    api::SourcePosition {
        partition: position.partition.get(),
        offset: position.offset.get(),
    }
}

/// Returns 200 with the first `size` entries. The entry after them starts the next page.
pub fn paused_response(entries: &[(PartitionIndex, PausedKey)], size: usize) -> HttpResponse {
    let paused = entries.iter().take(size).map(|(partition, paused)| {
        let key = paused.key.as_ref().map(|key| key.as_slice());
        let message_key = key.map(str::from_utf8).transpose().ok();
        let binary_key = if message_key.is_none() { key } else { None };
        api::PausedKey {
            partition: partition.get(),
            offset: paused.offset.get(),
            message_key: message_key.map(|key| key.map(str::to_owned)),
            message_key_base64: binary_key.map(|key| BASE64.encode(key)),
            since_ms: paused.since_ms,
            attempts: paused.attempts,
            error_class: (paused.attempts > 0).then(|| paused.error_class.to_api()),
            error: paused.error.clone(),
            waiting: paused.waiting,
            retry_at_ms: paused.retry_at_ms,
            waits_for: paused.waits_for.map(source_position),
        }
    });
    let next = entries.get(size).map(|(partition, paused)| PagePosition {
        partition: *partition,
        offset: paused.offset,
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
/// 400 if the key is malformed, or neither a key nor a partition is given.
pub fn skip_target(body: &api::SkipRequest<'_>, partitions: u32) -> Result<SkipTarget, Problem> {
    let key = decode_field(&body.message_key, &body.message_key_base64, "message_key")
        .map_err(Problem::invalid)?;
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

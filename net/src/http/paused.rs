//! `GET /v1/groups/{group}/paused-keys` and `POST /v1/groups/{group}/keys:skip`.

use bytes::Bytes;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::share::{PausedKey, SourcePosition};
use serde::{Deserialize, Serialize};

use super::limits::PAGE_SIZE_DEFAULT;
use super::messages::{Base64, PlainField, encode_bytes};
#[cfg(test)]
use super::openapi::schema;
use super::publish_plan::decode_field;
use super::router::{FromTarget, Target};
use super::{Field, HttpResponse, Problem, query};

/// The parameters of a listing of paused keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default, deny_unknown_fields)]
pub struct PausedQuery {
    /// The topic.
    #[cfg_attr(test, param(inline, required = true, value_type = schema::TopicName))]
    pub topic: String,
    /// The `next_page_token` of the previous page.
    #[cfg_attr(test, param(pattern = "^[0-9]{1,9}:[0-9]{1,19}$"))]
    page_token: Option<String>,
    /// Maximum number of entries per page.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000))]
    page_size: Option<u32>,
}

impl FromTarget for PausedQuery {
    fn from_target(target: &mut Target<'_>, _: &str) -> Result<Self, Problem> {
        query::parse(target.take_query())
    }
}

impl PausedQuery {
    /// Returns the first partition, the first offset and the size of the page.
    ///
    /// # Errors
    /// 400 without a topic, or for an invalid token or size.
    pub fn page(&self) -> Result<(PartitionIndex, Offset, usize), Problem> {
        if self.topic.is_empty() {
            return Err(Problem::invalid("the query parameter topic is required"));
        }
        let size = self
            .page_size
            .map_or(PAGE_SIZE_DEFAULT, |size| size as usize);
        if !(1..=PAGE_SIZE_DEFAULT).contains(&size) {
            return Err(Problem::invalid(format!(
                "page_size must be between 1 and {PAGE_SIZE_DEFAULT}, got {size}"
            )));
        }
        let token = self.page_token.as_deref().unwrap_or("0:0").split_once(':');
        let start =
            token.and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
        let (partition, offset) = start.ok_or_else(|| {
            Problem::invalid("page_token must be the next_page_token of a previous page")
        })?;
        Ok((PartitionIndex(partition), Offset(offset), size))
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct PausedKeyList<'a> {
    paused: Vec<PausedKeyView<'a>>,
    #[cfg_attr(test, schema(required))]
    next_page_token: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = PausedKey))]
struct PausedKeyView<'a> {
    partition: u32,
    offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    message_key: PlainField<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = schema::Base64))]
    message_key_base64: Option<Base64<'a>>,
    since_ms: u64,
    attempts: u32,
    #[cfg_attr(test, schema(required))]
    error_class: Option<&'static str>,
    error: &'a str,
    waiting: u64,
    #[cfg_attr(test, schema(required))]
    retry_at_ms: Option<u64>,
    #[cfg_attr(test, schema(required))]
    waits_for: Option<SourcePositionView>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = SourcePosition))]
pub(super) struct SourcePositionView {
    partition: u32,
    offset: u64,
}

impl SourcePositionView {
    pub(super) fn new(position: SourcePosition) -> Self {
        Self {
            partition: position.partition.get(),
            offset: position.offset.get(),
        }
    }
}

/// Returns 200 with the first `size` entries. The entry after them starts the next page.
pub fn paused_response(entries: &[(PartitionIndex, PausedKey)], size: usize) -> HttpResponse {
    let keys = Vec::from_iter(
        entries
            .iter()
            .take(size)
            .map(|(_, paused)| paused.key.as_ref().map(|key| Bytes::copy_from_slice(key))),
    );
    let paused = entries.iter().zip(&keys).map(|((partition, paused), key)| {
        let (message_key, message_key_base64) = encode_bytes(key.as_deref(), false);
        PausedKeyView {
            partition: partition.get(),
            offset: paused.offset.get(),
            message_key,
            message_key_base64,
            since_ms: paused.since_ms,
            attempts: paused.attempts,
            error_class: (paused.attempts > 0).then(|| paused.error_class.name()),
            error: &paused.error,
            waiting: paused.waiting,
            retry_at_ms: paused.retry_at_ms,
            waits_for: paused.waits_for.map(SourcePositionView::new),
        }
    });
    let next_page_token = entries
        .get(size)
        .map(|(partition, paused)| format!("{partition}:{}", paused.offset));
    HttpResponse::json(
        200,
        &PausedKeyList {
            paused: paused.collect(),
            next_page_token,
        },
    )
}

/// The body of `keys:skip`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = SkipRequest))]
#[serde(deny_unknown_fields)]
pub struct SkipBody<'a> {
    /// The topic.
    #[cfg_attr(test, schema(value_type = schema::TopicName))]
    pub topic: String,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<String>))]
    message_key: Field<'a>,
    #[serde(borrow, default)]
    #[cfg_attr(test, schema(value_type = Option<schema::Base64>))]
    message_key_base64: Field<'a>,
    /// Defaults to the partition to which a publish assigns the key.
    partition: Option<u32>,
}

impl SkipBody<'_> {
    /// Whether the request names a partition.
    pub fn has_partition(&self) -> bool {
        self.partition.is_some()
    }

    /// Returns the partition and the key, in a topic with this many partitions.
    ///
    /// # Errors
    /// 400 if the key is malformed, or neither a key nor a partition is given.
    pub fn target(&self, partitions: u32) -> Result<(u32, Option<Vec<u8>>), Problem> {
        let key = decode_field(&self.message_key, &self.message_key_base64, "message_key")
            .map_err(Problem::invalid)?;
        let by_key = || {
            Some(corelog_batch::partition_for_key(
                key.as_deref()?,
                partitions.try_into().ok()?,
            ))
        };
        let partition = self
            .partition
            .or_else(by_key)
            .ok_or_else(|| Problem::invalid("message_key or partition is required"))?;
        Ok((partition, key.as_deref().map(<[u8]>::to_vec)))
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct SkipResponse {
    skipped: Vec<SkippedMessage>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct SkippedMessage {
    partition: u32,
    offset: u64,
}

/// Returns 200 with the position of the skipped message.
pub fn skip_response(partition: u32, offset: Offset) -> HttpResponse {
    let skipped = vec![SkippedMessage {
        partition,
        offset: offset.get(),
    }];
    HttpResponse::json(200, &SkipResponse { skipped })
}

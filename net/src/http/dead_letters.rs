//! `GET /v1/groups/{group}/dead-letters` and `POST /v1/groups/{group}/messages:dead-letter`.

use base64::Engine as _;
use corelog_batch::payload::PayloadRef;
use corelog_engine::ids::{Offset, PartitionIndex};
use corelog_engine::share::{DeadLetter, DeadLetterFilter, ERROR_BYTES_MAX, ErrorClass, Settled};
use serde::{Deserialize, Serialize};

use super::body::{BASE64, json_enum};
use super::fetch::{member_fence, validate_offset};
use super::limits::{PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX};
use super::messages::{Content, Message};
use super::payloads::PayloadLink;
use super::router::{FromTarget, Target};
use super::{HttpResponse, Problem, query};
#[cfg(test)]
use super::{messages::MessageView, openapi::schema};

json_enum!(ErrorClassName: ErrorClass { Transient, Permanent, LeaseExpired });

/// Defines a request with the fields of a [`Selection`]. `serde(flatten)` supports neither
/// `deny_unknown_fields` nor numbers in a query.
macro_rules! with_selection {
    ($(#[$($attribute:tt)*])* $visibility:vis struct $name:ident { $($fields:tt)* }) => {
        #[derive(Debug, Deserialize)]
        $(#[$($attribute)*])*
        #[serde(deny_unknown_fields)]
        $visibility struct $name {
            /// The source topic.
            topic: String,
            /// A former dead-letter topic of the group, to read instead of the current one.
            dead_letter_topic: Option<String>,
            /// The earliest failure time, in milliseconds since the Unix epoch.
            from_ms: Option<u64>,
            /// The exclusive end of the failure times.
            to_ms: Option<u64>,
            error_class: Option<ErrorClassName>,
            message_key: Option<String>,
            message_key_base64: Option<String>,
            /// The source partition.
            partition: Option<u32>,
            /// The first source offset.
            from_offset: Option<u64>,
            /// The exclusive end of the source offsets.
            to_offset: Option<u64>,
            $($fields)*
        }

        impl $name {
            fn selection(&self) -> Result<Selection, Problem> {
                use $crate::http::dead_letters::{decode_key, validate_time};
                use $crate::http::fetch::validate_offset;
                let key = decode_key(self.message_key.as_deref(), self.message_key_base64.as_deref())?;
                Ok(Selection {
                    topic: self.topic.clone(),
                    dead_letter_topic: self.dead_letter_topic.clone(),
                    filter: DeadLetterFilter {
                        from_ms: self.from_ms.map(validate_time).transpose()?,
                        to_ms: self.to_ms.map(validate_time).transpose()?,
                        error_class: self.error_class.map(Into::into),
                        key: key.map(Into::into),
                        partition: self.partition,
                        from_offset: self.from_offset.map(validate_offset).transpose()?,
                        to_offset: self.to_offset.map(validate_offset).transpose()?,
                    },
                })
            }
        }
    };
}
pub use crate::operations::dead_letters::{
    DeadLetterEntry, DeadLetterPage, DeadLetterQuery, DeadLetterRequest, PagePosition, Selection,
};
pub(super) use with_selection;

pub(super) fn decode_key(
    text: Option<&str>,
    base64: Option<&str>,
) -> Result<Option<Vec<u8>>, Problem> {
    match (text, base64) {
        (text, None) => Ok(text.map(Vec::from)),
        (None, Some(encoded)) => BASE64
            .decode(encoded)
            .map(Some)
            .map_err(|_| Problem::invalid("message_key_base64 is not valid base64")),
        _ => Err(Problem::invalid(
            "specify either message_key or message_key_base64, not both",
        )),
    }
}

pub(super) fn validate_time(ms: u64) -> Result<u64, Problem> {
    i64::try_from(ms).map(|_| ms).map_err(|_| {
        Problem::invalid(format!(
            "from_ms and to_ms must be at most 2^63 - 1, got {ms}"
        ))
    })
}

with_selection! {
    #[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
    pub(super) struct DeadLetterParameters {
        /// Maximum number of dead letters per page.
        #[cfg_attr(test, param(inline, value_type = Option<schema::PageSize>))]
        page_size: Option<usize>,
        /// The `next_page_token` of the previous page.
        page_token: Option<String>,
    }
}

/// The unparsed query of `GET dead-letters`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterQueryString(String);

impl FromTarget for DeadLetterQueryString {
    fn from_target(target: &mut Target<'_>, _: &str) -> Result<Self, Problem> {
        Ok(Self(target.take_query().to_owned()))
    }
}

impl DeadLetterQueryString {
    /// Parses and validates the query.
    ///
    /// # Errors
    /// 400 if `topic` is missing, or a parameter is unknown or invalid.
    pub fn validate(&self) -> Result<DeadLetterQuery, Problem> {
        let parameters: DeadLetterParameters = query::parse(&self.0)?;
        let page_size = parameters.page_size.unwrap_or(PAGE_SIZE_DEFAULT);
        if !(1..=PAGE_SIZE_MAX).contains(&page_size) {
            return Err(Problem::invalid(format!(
                "page_size must be between 1 and {PAGE_SIZE_MAX}, got {page_size}"
            )));
        }
        let start = parameters.page_token.as_deref().map(|token| {
            parse_token(token).ok_or_else(|| {
                Problem::invalid("page_token must be the next_page_token of the previous page")
            })
        });
        Ok(DeadLetterQuery {
            selection: parameters.selection()?,
            start: start.transpose()?,
            page_size,
        })
    }
}

fn parse_token(token: &str) -> Option<PagePosition> {
    let (partition, offset) = token.split_once('-')?;
    Some((
        PartitionIndex(partition.parse().ok()?),
        Offset::from_wire(offset.parse().ok()?)?,
    ))
}

/// The approximate size of an entry in JSON.
pub fn entry_json_bytes(entry: &DeadLetterEntry) -> usize {
    let message = &entry.dead_letter.message;
    let content = Content {
        key: message.key.as_deref(),
        payload: message.value.as_deref(),
        headers: &message.headers,
    };
    let failures = message.history.failures.iter();
    content.json_bytes() + failures.map(|failure| failure.error.len()).sum::<usize>()
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct DeadLetterList {
    dead_letter_topic: String,
    dead_letters: Vec<DeadLetterView>,
    /// Null on the last page. Earlier pages may be empty.
    #[cfg_attr(test, schema(required))]
    next_page_token: Option<String>,
    /// Dead letters of the group and topic that are not included, because the dead-letter topic has not accepted them yet.
    /// Null after the first page.
    #[cfg_attr(test, schema(required))]
    dead_letters_pending: Option<u64>,
}

/// A failed message at its source position, with its history.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DeadLetter))]
struct DeadLetterView {
    #[serde(flatten)]
    #[cfg_attr(test, schema(inline, value_type = MessageView))]
    message: Message,
    attempts: u32,
    first_seen_ms: u64,
    failed_ms: u64,
    error_class: ErrorClassName,
    error: String,
    /// The first failure and the last seven.
    history: Vec<AttemptView>,
    /// The number of redrives before this failure.
    redrives: u32,
    /// Whether this dead letter was redriven. Null while that is unknown.
    #[cfg_attr(test, schema(required))]
    redriven: Option<bool>,
    /// Whether the message was too large to be copied.
    content_omitted: bool,
    dead_letter_partition: u32,
    dead_letter_offset: u64,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = FailedAttempt))]
struct AttemptView {
    attempt: u32,
    failed_ms: u64,
    error_class: ErrorClassName,
    error: String,
}

impl DeadLetterView {
    fn new(topic: &str, entry: DeadLetterEntry) -> Self {
        let DeadLetter {
            position,
            partition,
            is_content_omitted,
            message,
            ..
        } = entry.dead_letter;
        let reference = PayloadRef::from_headers(message.headers.refs());
        let payload_ref = reference
            .zip(entry.payload_url)
            .map(|(reference, url)| Box::new(PayloadLink::new(&reference, url)));
        let message_id = message.id().map(str::to_owned);
        let last = message.history.last_failure();
        let history = message.history.failures.iter().map(|failure| AttemptView {
            attempt: failure.attempt,
            failed_ms: failure.at_ms,
            error_class: failure.class.into(),
            error: failure.error.clone(),
        });
        Self {
            message: Message {
                topic: topic.to_owned(),
                partition: PartitionIndex(partition),
                offset: message.offset,
                timestamp_ms: u64::try_from(message.timestamp_ms).ok(),
                key: message.key,
                message_id,
                headers: message.headers,
                payload: message.value,
                payload_ref,
                delivery: None,
            },
            attempts: message.history.attempts,
            first_seen_ms: message.history.first_seen_ms,
            failed_ms: last.map_or(0, |failure| failure.at_ms),
            error_class: last
                .map_or(ErrorClass::Permanent, |failure| failure.class)
                .into(),
            error: last
                .map(|failure| failure.error.clone())
                .unwrap_or_default(),
            history: history.collect(),
            redrives: message.history.redrives,
            redriven: entry.is_redriven,
            content_omitted: is_content_omitted,
            dead_letter_partition: entry.stored_in.get(),
            dead_letter_offset: position.get(),
        }
    }
}

/// Builds the response to `GET dead-letters` for the source topic `topic`.
pub fn dead_letters_response(topic: &str, page: DeadLetterPage) -> HttpResponse {
    let list = DeadLetterList {
        dead_letter_topic: page.dead_letter_topic,
        dead_letters_pending: page.pending,
        dead_letters: page
            .entries
            .into_iter()
            .map(|entry| DeadLetterView::new(topic, entry))
            .collect(),
        next_page_token: page
            .next
            .map(|(partition, offset)| format!("{partition}-{offset}")),
    };
    HttpResponse::json(200, &list)
}

/// The body of `messages:dead-letter`.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DeadLetterRequest))]
#[serde(deny_unknown_fields)]
pub struct DeadLetterBody {
    topic: String,
    partition: u32,
    offset: u64,
    #[cfg_attr(test, schema(schema_with = schema::string_or_null::<ERROR_BYTES_MAX>))]
    error: Option<String>,
    member_id: Option<String>,
    generation: Option<u32>,
    instance_id: Option<String>,
}

impl DeadLetterBody {
    /// Validates the body.
    ///
    /// # Errors
    /// 400 if the offset or the error text is too large, or the member is incomplete.
    pub fn validate(self) -> Result<DeadLetterRequest, Problem> {
        let error = self.error.unwrap_or_default();
        if error.len() > ERROR_BYTES_MAX {
            return Err(Problem::invalid(format!(
                "error must be at most {ERROR_BYTES_MAX} bytes long, got {}",
                error.len()
            )));
        }
        Ok(DeadLetterRequest {
            topic: self.topic,
            partition: PartitionIndex(self.partition),
            offset: validate_offset(self.offset)?,
            error,
            fence: member_fence(self.member_id, self.generation, self.instance_id)?,
        })
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct DeadLetterResponse {
    #[cfg_attr(test, schema(pattern = "^(stored|duplicate)$"))]
    status: &'static str,
}

/// Builds the response to `messages:dead-letter`.
pub fn dead_letter_response(settled: Settled) -> HttpResponse {
    let status = match settled {
        Settled::Applied | Settled::Pending => "stored",
        Settled::Duplicate => "duplicate",
    };
    HttpResponse::json(200, &DeadLetterResponse { status })
}

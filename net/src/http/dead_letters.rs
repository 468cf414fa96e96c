//! `GET /v1/groups/{group}/dead-letters` and `POST /v1/groups/{group}/messages:dead-letter`.

use base64::Engine as _;
use corelog_api::dead_letters as api;
use corelog_batch::payload::PayloadRef;
use corelog_engine::ids::PartitionIndex;
use corelog_engine::share::{
    DeadLetter, DeadLetterFilter, DeadLetterState, ERROR_BYTES_MAX, ErrorClass, Settled,
};

use super::body::BASE64;
use super::enums::{ToApi, ToEngine};
use super::fetch::{member_fence, validate_offset};
use super::filter::validate_time;
use super::limits::PAGE_SIZE_MAX;
use super::messages::{Content, Message};
use super::payloads::payload_link;
use super::{HttpResponse, Problem};
use crate::operations::{PagePosition, PositionPage};

pub use crate::operations::dead_letters::{
    DeadLetterEntry, DeadLetterPage, DeadLetterQuery, DeadLetterRequest, Selection,
};

impl Selection {
    pub(super) fn validate(selection: api::Selection) -> Result<Self, Problem> {
        let key = decode_key(
            selection.message_key.as_deref(),
            selection.message_key_base64.as_deref(),
        )?;
        Ok(Self {
            topic: selection.topic,
            dead_letter_topic: selection.dead_letter_topic,
            filter: DeadLetterFilter {
                from_ms: selection.from_ms.map(validate_time).transpose()?,
                to_ms: selection.to_ms.map(validate_time).transpose()?,
                error_class: selection.error_class.map(ToEngine::to_engine),
                key: key.map(Into::into),
                partition: selection.partition,
                from_offset: selection.from_offset.map(validate_offset).transpose()?,
                to_offset: selection.to_offset.map(validate_offset).transpose()?,
            },
        })
    }
}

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

impl DeadLetterQuery {
    /// Validates the query.
    ///
    /// # Errors
    /// 400 if a parameter is invalid.
    pub fn validate(parameters: &api::DeadLetterQuery) -> Result<Self, Problem> {
        let token = parameters.page_token.as_deref();
        Ok(Self {
            page: PositionPage::parse(token, parameters.page_size, PAGE_SIZE_MAX)?,
            selection: Selection::validate(parameters.selection())?,
            is_open: parameters.open,
        })
    }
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

fn dead_letter_view(topic: &str, entry: DeadLetterEntry) -> api::DeadLetter<Message> {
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
        .map(|(reference, url)| Box::new(payload_link(&reference, url)));
    let message_id = message.id().map(str::to_owned);
    let last = message.history.last_failure();
    let history = message
        .history
        .failures
        .iter()
        .map(|failure| api::FailedAttempt {
            attempt: failure.attempt,
            failed_ms: failure.at_ms,
            error_class: failure.class.to_api(),
            error: failure.error.clone(),
        });
    api::DeadLetter {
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
            envelope: None,
            transaction: None,
        },
        attempts: message.history.attempts,
        first_seen_ms: message.history.first_seen_ms,
        failed_ms: last.map_or(0, |failure| failure.at_ms),
        error_class: last
            .map_or(ErrorClass::Permanent, |failure| failure.class)
            .to_api(),
        error: last
            .map(|failure| failure.error.clone())
            .unwrap_or_default(),
        history: history.collect(),
        redrives: message.history.redrives,
        redriven: entry.state.map(|state| state == DeadLetterState::Redriven),
        status: entry.state.map(ToApi::to_api),
        content_omitted: is_content_omitted,
        dead_letter_partition: entry.stored_in.get(),
        dead_letter_offset: position.get(),
    }
}

/// Builds the response to `GET dead-letters` for the source topic `topic`.
pub fn dead_letters_response(topic: &str, page: DeadLetterPage) -> HttpResponse {
    let list = api::DeadLetterList {
        dead_letter_topic: page.dead_letter_topic,
        other_dead_letter_topics: page.other_topics,
        dead_letters_pending: page.pending,
        dead_letters: page
            .entries
            .into_iter()
            .map(|entry| dead_letter_view(topic, entry))
            .collect(),
        next_page_token: page.next.map(PagePosition::token),
    };
    HttpResponse::json(200, &list)
}

/// Validates the body.
///
/// # Errors
/// 400 if the offset or the error text is too large, or the member is incomplete.
pub fn validate_dead_letter(body: api::DeadLetterRequest) -> Result<DeadLetterRequest, Problem> {
    let error = body.error.unwrap_or_default();
    if error.len() > ERROR_BYTES_MAX {
        return Err(Problem::invalid(format!(
            "error must be at most {ERROR_BYTES_MAX} bytes long, got {}",
            error.len()
        )));
    }
    Ok(DeadLetterRequest {
        topic: body.topic,
        partition: PartitionIndex(body.partition),
        offset: validate_offset(body.offset)?,
        error,
        fence: member_fence(body.member_id, body.generation, body.instance_id)?,
    })
}

/// Builds the response to `messages:dead-letter`.
pub fn dead_letter_response(settled: Settled) -> HttpResponse {
    let status = match settled {
        Settled::Applied | Settled::Pending => api::DeadLetterStatus::Stored,
        Settled::Duplicate => api::DeadLetterStatus::Duplicate,
    };
    HttpResponse::json(
        200,
        &api::DeadLetterResponse {
            status: status.into(),
        },
    )
}

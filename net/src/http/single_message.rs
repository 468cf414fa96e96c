//! `GET /v1/topics/{topic}/partitions/{partition}/messages/{offset}`: reads one message as JSON or
//! as a raw payload.

use bytes::Bytes;
pub use corelog_api::messages::MessageQuery;
use corelog_engine::ids::Offset;
use corelog_engine::rejection::Rejection;

use super::fetch::{FetchedPartition, retained_ranges};
use super::head::{OCTET_STREAM, TEXT_PLAIN};
use super::messages::Message;
use super::problem::{HttpError, Problem};
use super::response::HttpResponse;

/// The requested representation of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageFormat {
    /// The full message, including its key and headers.
    Json,
    /// Only the payload, with the given media type.
    Payload(&'static str),
}

/// The format for each supported media type and media range.
const FORMATS: &[(&str, MessageFormat)] = &[
    ("*/*", MessageFormat::Json),
    ("application/*", MessageFormat::Json),
    ("application/json", MessageFormat::Json),
    (OCTET_STREAM, MessageFormat::Payload(OCTET_STREAM)),
    (TEXT_PLAIN, MessageFormat::Payload(TEXT_PLAIN)),
    ("text/*", MessageFormat::Payload(TEXT_PLAIN)),
];

impl MessageFormat {
    /// Selects the format with the highest quality value in the `accept` header. The first entry
    /// wins a tie.
    ///
    /// # Errors
    /// 406 if no supported media type is acceptable.
    pub fn negotiate(accept: Option<&[u8]>) -> Result<Self, Problem> {
        let Some(accept) = accept else {
            return Ok(Self::Json);
        };
        let accept = String::from_utf8_lossy(accept).to_ascii_lowercase();
        let mut best = None;
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media_type = parts.next().unwrap_or_default();
            let quality = parts.find_map(|fetched| fetched.strip_prefix("q=")?.parse().ok());
            let quality: f32 = quality.unwrap_or(1.0);
            let format = FORMATS.iter().find(|(name, _)| *name == media_type);
            if let Some((_, format)) = format
                && quality > best.map_or(0.0, |(quality, _)| quality)
            {
                best = Some((quality, *format));
            }
        }
        best.map(|(_, format)| format)
            .ok_or_else(|| Problem::http(HttpError::NotAcceptable))
    }
}

/// Builds the response from the result of a fetch at `offset`: 200 with the message or its payload,
/// or 204 if the payload of a tombstone is requested.
///
/// # Errors
/// 416 if the offset is outside the readable range; 404 if the offset has no visible message, as
/// with a transaction marker; otherwise the partition's fetch error.
pub fn message_response(
    offset: Offset,
    format: MessageFormat,
    messages: &[Message],
    partitions: &[FetchedPartition],
) -> Result<HttpResponse, Problem> {
    match messages.first().filter(|first| first.offset == offset) {
        Some(message) => Ok(encode_message(message, format)),
        None => Err(not_found(offset, partitions)),
    }
}

fn encode_message(message: &Message, format: MessageFormat) -> HttpResponse {
    match (format, &message.payload) {
        (MessageFormat::Json, _) => {
            HttpResponse::json_with_capacity(200, message, message.capacity_bytes())
        }
        (MessageFormat::Payload(_), None) => HttpResponse::no_content(),
        (MessageFormat::Payload(media_type), Some(payload)) => HttpResponse {
            status: 200,
            content_type: Some(media_type),
            body: Bytes::clone(payload),
            ..HttpResponse::no_content()
        },
    }
}

fn not_found(offset: Offset, partitions: &[FetchedPartition]) -> Problem {
    let fetched = partitions.first();
    let rejection = fetched.and_then(|fetched| fetched.rejection.clone());
    let high_watermark = fetched.and_then(|fetched| fetched.high_watermark);
    let stable_end = fetched.and_then(|fetched| fetched.last_stable_offset);
    let problem = match rejection {
        Some((rejection, detail)) => Problem::rejected(rejection)
            .with_detail(detail.or(rejection.detail()).unwrap_or_default()),
        None if high_watermark.is_some_and(|high_watermark| offset >= high_watermark) => {
            Rejection::OffsetOutOfRange(None).into()
        }
        None if let Some(end) = stable_end.filter(|end| offset >= *end) => {
            let detail = format!(
                "the transaction that starts at offset {end} is still open; retry after it has ended"
            );
            Problem::rejected(Rejection::OffsetOutOfRange(None))
                .with_kind(HttpError::TransactionOpen)
                .with_detail(detail)
        }
        None => Problem::http(HttpError::NoSuchMessage),
    };
    match retained_ranges(partitions) {
        retained if retained.is_empty() => problem,
        retained => problem.with_retained(&retained),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use corelog_engine::ids::PartitionIndex;

    use super::*;

    #[test]
    fn negotiation_selects_highest_quality_format() {
        let format = |accept: &str| MessageFormat::negotiate(Some(accept.as_bytes()));
        assert_eq!(MessageFormat::negotiate(None).unwrap(), MessageFormat::Json);
        for (accept, expected) in [
            ("*/*", MessageFormat::Json),
            ("application/json", MessageFormat::Json),
            (
                "Application/Octet-Stream",
                MessageFormat::Payload(OCTET_STREAM),
            ),
            ("text/plain, */*;q=0.1", MessageFormat::Payload(TEXT_PLAIN)),
            ("text/plain;q=0.5, application/*;q=0.8", MessageFormat::Json),
            ("text/html, text/*", MessageFormat::Payload(TEXT_PLAIN)),
        ] {
            assert_eq!(format(accept).unwrap(), expected, "{accept}");
        }
        for accept in ["text/html", "", "application/json;q=0"] {
            assert_eq!(format(accept).unwrap_err().status(), 406, "{accept}");
        }
    }

    fn message(payload: Option<&'static [u8]>) -> Message {
        Message {
            delivery: None,
            envelope: None,
            transaction: None,
            payload_ref: None,
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(7),
            timestamp_ms: None,
            key: None,
            message_id: None,
            headers: Default::default(),
            payload: payload.map(Bytes::from_static),
        }
    }

    #[test]
    fn raw_payload_is_unchanged_and_tombstone_returns_204() {
        let response = |payload, format| {
            message_response(Offset(7), format, &[message(payload)], &[]).unwrap()
        };
        let octets = MessageFormat::Payload(OCTET_STREAM);
        let payload = response(Some(b"\xff\0"), octets);
        assert_eq!((payload.status, &payload.body[..]), (200, &b"\xff\0"[..]));
        assert_eq!(payload.content_type, Some("application/octet-stream"));
        assert_eq!(response(None, octets).status, 204);
        assert_eq!(response(None, MessageFormat::Json).status, 200);
    }

    #[test]
    fn missing_message_returns_404_and_out_of_range_returns_416() {
        let status = |offset, rejection: Option<Rejection>| {
            let fetched = FetchedPartition {
                topic: "t".into(),
                partition: PartitionIndex(0),
                next_offset: None,
                log_start_offset: Some(Offset(5)),
                high_watermark: Some(Offset(9)),
                last_stable_offset: None,
                rejection: rejection.map(|rejection| (rejection, None)),
            };
            let later_messages = [message(None)];
            let response = message_response(
                Offset(offset),
                MessageFormat::Json,
                &later_messages,
                &[fetched],
            );
            response.unwrap_err().status()
        };
        assert_eq!(status(6, None), 404);
        assert_eq!(status(9, None), 416);
        assert_eq!(status(4, Some(Rejection::OffsetOutOfRange(None))), 416);
        assert_eq!(status(6, Some(Rejection::NotLeader)), 503);
    }
}

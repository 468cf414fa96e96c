//! Validation of request headers before the body is read.

use std::mem::replace;

use corelog_api::{BodyKind, Route};
pub(super) use corelog_api::{JSON, OCTET_STREAM, TEXT_PLAIN};
use corelog_batch::payload::PAYLOAD_BYTES_MAX;
use corelog_engine::rejection::Rejection;

use super::limits::{HEAD_BYTES_MAX, HEADERS_MAX, PATH_BYTES_MAX, QUERY_BYTES_MAX, body_bytes_max};
use super::payloads::payload_too_large;
use super::problem::{HttpError, Problem};
use crate::auth::LOGIN_BYTES_MAX;

/// The unparsed request headers that describe the body.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestHead<'a> {
    /// `content-type`.
    pub content_type: Option<&'a [u8]>,
    /// `content-encoding`.
    pub content_encoding: Option<&'a [u8]>,
    /// `content-length`, unless the body is chunked.
    pub content_length: Option<u64>,
    /// `expect`.
    pub expect: Option<&'a [u8]>,
}

/// Headers that may appear at most once. With duplicates, a proxy and the broker could use
/// different values.
const SINGLETON_HEADERS: [&str; 5] = [
    "host",
    "content-type",
    "content-encoding",
    "expect",
    "if-match",
];

/// Rejects ambiguous request headers. `headers` yields lowercase names and their values. Only
/// HTTP/1.0 may omit `host` (RFC 9112, section 3.2).
///
/// # Errors
///
/// 400 for a missing or duplicate header; 501 for a transfer coding other than `chunked`.
pub fn check_headers<'a>(
    is_http_1_0: bool,
    headers: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Result<(), Problem> {
    let mut seen = [false; SINGLETON_HEADERS.len()];
    for (name, value) in headers {
        let mut singleton = SINGLETON_HEADERS.iter().zip(&mut seen);
        let singleton = singleton.find(|(singleton, _)| **singleton == name);
        if singleton.is_some_and(|(_, seen)| replace(seen, true)) {
            let detail = format!("duplicate {name} header");
            return Err(Problem::invalid(detail));
        }
        if name == "transfer-encoding" && !value.trim_ascii().eq_ignore_ascii_case(b"chunked") {
            return Err(Problem::http(HttpError::NotImplemented));
        }
    }
    let [has_host, ..] = seen;
    if has_host || is_http_1_0 {
        return Ok(());
    }
    Err(Problem::invalid("HTTP/1.1 requests require a host header"))
}

/// Rejects an unacceptable body based on the headers alone. A chunked body has no declared length,
/// so the caller must enforce the route's `body_bytes_max` while reading and respond with
/// [`body_too_large`].
///
/// # Errors
///
/// 413 if the declared length exceeds the route's limit; 415 for an unsupported media type, a JSON
/// charset other than UTF-8, or a compressed body; 417 for an expectation other than
/// `100-continue`.
pub fn check_head(head: &RequestHead<'_>, route: &Route) -> Result<(), Problem> {
    let body_bytes_max = body_bytes_max(route);
    if let Some(expect) = head.expect
        && !expect.eq_ignore_ascii_case(b"100-continue")
    {
        return Err(Problem::http(HttpError::ExpectationFailed));
    }
    let is_payload = match route.spec().body {
        Some(BodyKind::Publish) => is_raw_payload(head.content_type),
        Some(BodyKind::Object) => true,
        _ => false,
    };
    match head.content_length.unwrap_or(0) {
        length if is_payload && length > PAYLOAD_BYTES_MAX => {
            return Err(payload_too_large(Some(length)).into());
        }
        length if !is_payload && length > body_bytes_max as u64 => {
            return Err(body_too_large(length, body_bytes_max));
        }
        _ => {}
    }
    // The content type is irrelevant on routes without a body.
    if body_bytes_max == 0 {
        return Ok(());
    }
    if let Some(encoding) = head.content_encoding
        && !encoding.trim_ascii().eq_ignore_ascii_case(b"identity")
    {
        return Err(
            unsupported_media_type().with_detail("compressed request bodies are not supported")
        );
    }
    match head.content_type {
        Some(content_type)
            if !is_payload && !matches_media_type(content_type, route.spec().media_types()) =>
        {
            let types = route.spec().media_types().join(" or ");
            Err(unsupported_media_type().with_detail(format!("content-type must be {types}")))
        }
        _ => Ok(()),
    }
}

/// Whether a publish body is the raw payload of one message.
pub fn is_raw_payload(content_type: Option<&[u8]>) -> bool {
    content_type
        .is_some_and(|content_type| matches_media_type(content_type, &[OCTET_STREAM, TEXT_PLAIN]))
}

/// Returns the 413 error for a body that exceeds the route's limit. `bytes` is its declared size, or what has arrived of it.
pub fn body_too_large(bytes: u64, body_bytes_max: usize) -> Problem {
    let problem = Problem::rejected(Rejection::RecordListTooLarge);
    if body_bytes_max == 0 {
        return problem.with_detail(String::from(
            "this request takes no body; send it without one",
        ));
    }
    problem.with_detail(format!(
        "request body of at least {bytes} bytes exceeds the limit of {body_bytes_max} bytes; \
         send a smaller request"
    ))
}

/// Returns the error for input that cannot be parsed as HTTP/1.1. A `status` of 414 or 431 is
/// preserved; any other becomes 400.
pub fn malformed_request(status: u16) -> Problem {
    match status {
        414 => uri_too_long(),
        431 => Problem::http(HttpError::RequestHeaderFieldsTooLarge)
        .with_detail(format!(
            "the limit is {HEADERS_MAX} headers and {HEAD_BYTES_MAX} bytes, or {LOGIN_BYTES_MAX} bytes \
             if the broker requires authentication"
        )),
        _ => Problem::invalid("malformed HTTP/1.1 request"),
    }
}

/// Returns the 414 error for a path or query that exceeds its limit.
pub(super) fn uri_too_long() -> Problem {
    Problem::http(HttpError::UriTooLong).with_detail(format!(
        "the limit is {PATH_BYTES_MAX} bytes for the path and {QUERY_BYTES_MAX} bytes for the query"
    ))
}

/// Returns the 408 error for a slow or stalled body. The request had no effect and is safe to
/// retry.
pub fn body_timeout() -> Problem {
    Problem::rejected(Rejection::RequestTimedOut).with_kind(HttpError::RequestTimeout)
}

fn unsupported_media_type() -> Problem {
    Problem::http(HttpError::UnsupportedMediaType)
}

/// Whether `content_type` is one of `media_types`. JSON may only declare the UTF-8 charset (RFC
/// 8259). Plain text may declare any charset, because it is stored as raw bytes.
fn matches_media_type(content_type: &[u8], media_types: &[&str]) -> bool {
    let mut parts = content_type.split(|&byte| byte == b';');
    let base_type = parts.next().unwrap_or_default().trim_ascii();
    let is_match = |media_type: &&str| base_type.eq_ignore_ascii_case(media_type.as_bytes());
    media_types.iter().any(is_match)
        && parts.all(|parameter| {
            let mut pair = parameter.splitn(2, |&byte| byte == b'=');
            let name = pair.next().unwrap_or_default().trim_ascii();
            let value = pair.next().unwrap_or_default().trim_ascii();
            !name.eq_ignore_ascii_case(b"charset")
                || base_type.eq_ignore_ascii_case(TEXT_PLAIN.as_bytes())
                || value.eq_ignore_ascii_case(b"utf-8")
                || value.eq_ignore_ascii_case(b"\"utf-8\"")
        })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::super::router::route;
    use super::*;

    fn status(head: RequestHead<'_>) -> Option<u16> {
        check_head(&head, &Route::CreateTopic)
            .err()
            .map(|problem| problem.status())
    }

    fn with_type(content_type: &'static str) -> RequestHead<'static> {
        RequestHead {
            content_type: Some(content_type.as_bytes()),
            ..RequestHead::default()
        }
    }

    #[test]
    fn ambiguous_headers_are_rejected() {
        let status = |is_http_1_0, head: &'static str| {
            let lines = head.lines().map(|line| line.split_once(": ").unwrap());
            let lines = lines.map(|(name, value)| (name, value.as_bytes()));
            check_headers(is_http_1_0, lines)
                .err()
                .map(|problem| problem.status())
        };
        for (head, expected) in [
            ("host: a\ntransfer-encoding: Chunked", None),
            ("host: a\naccept: a\naccept: b", None),
            ("accept: a", Some(400)),
            ("host: a\nhost: a", Some(400)),
            ("host: a\ncontent-type: a\ncontent-type: a", Some(400)),
            ("host: a\ntransfer-encoding: gzip, chunked", Some(501)),
            (
                "host: a\ntransfer-encoding: gzip\ntransfer-encoding: chunked",
                Some(501),
            ),
        ] {
            assert_eq!(status(false, head), expected, "{head}");
        }
        assert_eq!(status(true, "accept: a"), None);
        assert_eq!(status(true, "host: a\nhost: b"), Some(400));
    }

    #[test]
    fn utf8_json_or_missing_content_type_is_accepted() {
        assert_eq!(status(RequestHead::default()), None);
        for accepted in [
            "application/json",
            "Application/JSON; charset=UTF-8",
            "application/json ;charset=\"utf-8\"; profile=x",
        ] {
            assert_eq!(status(with_type(accepted)), None, "{accepted}");
        }
    }

    #[test]
    fn other_types_and_compressed_bodies_are_415() {
        for rejected in [
            "application/x-www-form-urlencoded",
            "text/plain",
            "",
            "application/json; charset=latin1",
            "application/jsonl",
        ] {
            assert_eq!(status(with_type(rejected)), Some(415), "{rejected}");
        }
        let head = RequestHead {
            content_encoding: Some(b"gzip"),
            ..RequestHead::default()
        };
        assert_eq!(status(head), Some(415));
    }

    #[test]
    fn raw_payload_and_merge_patch_are_accepted_only_on_their_routes() {
        let publish = route("POST", "/v1/topics/t/messages:publish", None).unwrap();
        let change = route("PATCH", "/v1/topics/t", None).unwrap();
        for (content_type, publish_accepts, patch_accepts) in [
            ("application/json", true, true),
            ("application/octet-stream", true, false),
            ("text/plain; charset=latin1", true, false),
            ("application/merge-patch+json", false, true),
            ("text/html", false, false),
        ] {
            let head = with_type(content_type);
            assert_eq!(check_head(&head, &publish).is_ok(), publish_accepts);
            assert_eq!(check_head(&head, &change).is_ok(), patch_accepts);
            let is_json = content_type.contains("json");
            assert_eq!(
                is_raw_payload(head.content_type),
                publish_accepts && !is_json
            );
        }
        assert!(!is_raw_payload(None));
    }

    #[test]
    fn error_for_an_oversized_body_has_its_size() {
        let head = RequestHead {
            content_length: Some(200_000_000),
            ..RequestHead::default()
        };
        let put_object = route("PUT", "/v1/objects/token", None).unwrap();
        for route in [Route::CreateTopic, put_object] {
            let result = check_head(&head, &route);
            assert!(result.is_err_and(|problem| problem.detail().contains("200000000 bytes")));
        }
    }

    #[test]
    fn content_length_over_limit_returns_413() {
        let with_length = |length| RequestHead {
            content_length: Some(length),
            ..RequestHead::default()
        };
        let max = body_bytes_max(&Route::CreateTopic) as u64;
        assert_eq!(status(with_length(max)), None);
        assert_eq!(status(with_length(max + 1)), Some(413));
        let empty_html_body = RequestHead {
            content_length: Some(0),
            ..with_type("text/html")
        };
        assert!(check_head(&empty_html_body, &Route::Live).is_ok());
        assert!(check_head(&with_length(1), &Route::Live).is_err());
    }

    #[test]
    fn expect_supports_only_100_continue() {
        let expecting = |expect: &'static [u8]| RequestHead {
            expect: Some(expect),
            ..RequestHead::default()
        };
        assert_eq!(status(expecting(b"100-Continue")), None);
        assert_eq!(status(expecting(b"gold")), Some(417));
    }
}

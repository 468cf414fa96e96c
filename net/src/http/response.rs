//! HTTP responses, ready to be written to a connection.

use bytes::Bytes;
use corelog_api::cluster as api;
use corelog_engine::rejection::Rejection;
use serde::Serialize;

use super::problem::{HttpError, Problem};

/// The status, headers and body of a response. The body is fully buffered, so its length is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The `content-type` header, or `None` if there is no body.
    pub content_type: Option<&'static str>,
    /// The `retry-after` header, in seconds.
    pub retry_after_s: Option<u32>,
    /// The `allow` header, set for status 405 and for `OPTIONS` requests.
    pub allow: Option<&'static str>,
    /// The `etag` header.
    pub etag: Option<String>,
    /// The `type` of the problem in the body, or `None` if the response is not a problem.
    pub error_type: Option<&'static str>,
    /// The body.
    pub body: Bytes,
}

impl HttpResponse {
    /// Creates a response with a JSON body.
    pub fn json(status: u16, body: &impl Serialize) -> Self {
        Self::json_with_capacity(status, body, 128)
    }

    /// Like [`Self::json`], for a body of about `capacity_bytes`. A buffer that grows can take twice the memory.
    pub fn json_with_capacity(status: u16, body: &impl Serialize, capacity_bytes: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity_bytes);
        // All body types have string keys, and writing to memory cannot fail.
        let Ok(()) = serde_json::to_writer(&mut bytes, body) else {
            unreachable!("response body must be serializable as JSON")
        };
        Self {
            status,
            content_type: Some("application/json"),
            retry_after_s: None,
            allow: None,
            etag: None,
            error_type: None,
            body: Bytes::from(bytes),
        }
    }

    /// Creates a 204 response, as used for delete, heartbeat and leave requests.
    pub const fn no_content() -> Self {
        Self {
            status: 204,
            content_type: None,
            retry_after_s: None,
            allow: None,
            etag: None,
            error_type: None,
            body: Bytes::new(),
        }
    }
}

/// Builds the response to `OPTIONS`, which lists the allowed methods.
pub fn options_response(allow: &'static str) -> HttpResponse {
    HttpResponse {
        allow: Some(allow),
        ..HttpResponse::no_content()
    }
}

/// Builds the response to `GET /health/live` or `GET /health/ready`: 200 with `{"status":"ok"}`, or
/// 503 with the reason.
pub fn health_response(state: Result<(), &str>) -> HttpResponse {
    match state {
        Ok(()) => HttpResponse::json(
            200,
            &api::Health {
                status: "ok".into(),
            },
        ),
        Err(reason) => Problem::rejected(Rejection::CoordinatorLoading)
            .with_kind(HttpError::NotReady)
            .with_detail(reason)
            .into_response(),
    }
}

/// Builds the response to `GET /metrics` from the OpenMetrics exposition `text`.
pub const fn metrics_response(text: Bytes) -> HttpResponse {
    HttpResponse {
        status: 200,
        content_type: Some("application/openmetrics-text; version=1.0.0; charset=utf-8"),
        retry_after_s: None,
        allow: None,
        etag: None,
        error_type: None,
        body: text,
    }
}

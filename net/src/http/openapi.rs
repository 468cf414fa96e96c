//! `GET /v1/openapi.json`: the OpenAPI 3.1 description of the HTTP API.
//!
//! The document is derived from the operations and types of `corelog_api`. Derived schema
//! code is expensive to optimize, so only tests compile it, and the broker serves a checked-in
//! copy. Regenerate the copy with `CORELOG_UPDATE=1 cargo test -p corelog-net openapi`.

#[cfg(test)]
pub(super) mod document;
#[cfg(test)]
pub(super) mod generators;
#[cfg(test)]
pub(super) mod schema;

use bytes::Bytes;

use super::head::JSON;
use super::response::HttpResponse;

/// Builds the response to `GET /v1/openapi.json`.
pub fn openapi_response() -> HttpResponse {
    HttpResponse {
        status: 200,
        content_type: Some(JSON),
        body: Bytes::from_static(include_bytes!("openapi/generated.json")),
        ..HttpResponse::no_content()
    }
}

//! A request to one route, with the type of its response.

use std::fmt;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::verbatim::Verbatim;

/// An encoded request whose successful response is a `T`.
pub struct Operation<T> {
    method: &'static str,
    target: String,
    body: Option<Body>,
    is_repeatable: bool,
    decode: fn(&[u8]) -> serde_json::Result<T>,
}

/// The body of a request. It may contain a password, so it does not implement `Debug`.
#[derive(Clone)]
pub struct Body {
    /// The `Content-Type` header.
    pub media_type: &'static str,
    /// The content.
    pub bytes: Vec<u8>,
}

impl<T> Operation<T> {
    /// The method, in upper case.
    pub const fn method(&self) -> &'static str {
        self.method
    }

    /// The percent-encoded path and query.
    pub fn target(&self) -> &str {
        &self.target
    }

    /// The body, if the request has one.
    pub const fn body(&self) -> Option<&Body> {
        self.body.as_ref()
    }

    /// Whether a client may send the request again when its outcome is unknown.
    pub const fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }

    /// Decodes the body of a successful response.
    ///
    /// # Errors
    /// If the body is not a `T`.
    pub fn decode(&self, body: &[u8]) -> serde_json::Result<T> {
        (self.decode)(body)
    }

    /// Adds a query parameter, such as `page_token` or `page_size`.
    #[must_use]
    pub fn with_parameter(self, name: &str, value: &str) -> Self {
        self.with_query(&[(name, value)])
    }

    pub(crate) fn with_query(mut self, parameters: &impl Serialize) -> Self {
        let Ok(query) = serde_urlencoded::to_string(parameters) else {
            unreachable!("query parameters must be strings, numbers or enums")
        };
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target = format!("{}{separator}{query}", self.target);
        self
    }

    pub(crate) const fn repeatable_if(mut self, is_repeatable: bool) -> Self {
        self.is_repeatable = is_repeatable;
        self
    }

    pub(crate) fn with_bytes(mut self, bytes: Vec<u8>) -> Self {
        let media_type = "application/octet-stream";
        self.body = Some(Body { media_type, bytes });
        self
    }

    fn with_json(mut self, request: &impl Serialize) -> Self {
        let Ok(bytes) = serde_json::to_vec(request) else {
            unreachable!("request body must be serializable as JSON")
        };
        let media_type = "application/json";
        self.body = Some(Body { media_type, bytes });
        self
    }
}

impl<T: DeserializeOwned> Operation<T> {
    /// The same request, with a response that keeps its unknown fields.
    pub fn verbatim(self) -> Operation<Verbatim<T>> {
        Operation {
            body: self.body,
            is_repeatable: self.is_repeatable,
            ..Operation::new(self.method, self.target)
        }
    }

    pub(crate) fn new(method: &'static str, path: impl Into<String>) -> Self {
        Self {
            method,
            target: path.into(),
            body: None,
            is_repeatable: true,
            decode: decode_json,
        }
    }

    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self::new("GET", path)
    }

    pub(crate) fn post(path: impl Into<String>, request: &impl Serialize) -> Self {
        Self::new("POST", path).with_json(request)
    }

    pub(crate) fn patch(path: impl Into<String>, request: &impl Serialize) -> Self {
        Self::new("PATCH", path).with_json(request)
    }

    pub(crate) fn delete(path: impl Into<String>) -> Self {
        Self::new("DELETE", path)
    }
}

impl Operation<Vec<u8>> {
    /// A `GET` whose response is not JSON.
    pub(crate) fn get_bytes(path: &str) -> Self {
        Self {
            method: "GET",
            target: path.to_owned(),
            body: None,
            is_repeatable: true,
            decode: |body| Ok(body.to_vec()),
        }
    }
}

impl<T> Clone for Operation<T> {
    fn clone(&self) -> Self {
        Self {
            method: self.method,
            target: self.target.clone(),
            body: self.body.clone(),
            is_repeatable: self.is_repeatable,
            decode: self.decode,
        }
    }
}

/// Omits the body, and the token of a signed URL, which is a credential.
impl<T> fmt::Debug for Operation<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = if self.target.starts_with(SIGNED_PATH_PREFIX) {
            SIGNED_PATH_PREFIX
        } else {
            &self.target
        };
        write!(formatter, "{} {target}", self.method)
    }
}

/// The path of a signed URL, up to its token.
pub const SIGNED_PATH_PREFIX: &str = "/v1/objects/";

/// A response without content is decoded like `null`, which is the JSON of `()`.
fn decode_json<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(if body.is_empty() { b"null" } else { body })
}

/// The path of the resource `name` in `collection`, followed by `suffix`.
pub(crate) fn resource_path(collection: &str, name: &str, suffix: &str) -> String {
    let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
    format!("{collection}/{name}{suffix}")
}

pub(crate) fn topic_path(topic: &str, suffix: &str) -> String {
    resource_path("/v1/topics", topic, suffix)
}

pub(crate) fn group_path(group: &str, suffix: &str) -> String {
    resource_path("/v1/groups", group, suffix)
}

pub(crate) fn tenant_path(tenant: &str, suffix: &str) -> String {
    resource_path("/v1/tenants", tenant, suffix)
}

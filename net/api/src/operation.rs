//! A request to one route, with the type of its response.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::changes::ChangePreview;
use crate::parameter::{Argument, Encoded, encode_query};
use crate::verbatim::Verbatim;

/// The media type of most bodies.
pub const JSON: &str = "application/json";
/// The media type of a raw payload.
pub const OCTET_STREAM: &str = "application/octet-stream";
/// The media type of a raw payload that is text.
pub const TEXT_PLAIN: &str = "text/plain";

/// An encoded request whose successful response is a `T`.
pub struct Operation<T> {
    method: &'static str,
    target: String,
    body: Option<Body>,
    if_match: Option<String>,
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

    /// The `If-Match` header, if the request has one.
    pub fn if_match(&self) -> Option<&str> {
        self.if_match.as_deref()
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
    pub fn with_parameter(mut self, name: &str, value: &str) -> Self {
        append_query(&mut self.target, &encode_query(&[(name, value)]));
        self
    }

    /// Confines the request to what its [preview](crate::operations::preview) has counted.
    #[must_use]
    pub fn as_counted(mut self, preview: &ChangePreview) -> Self {
        self.if_match.clone_from(&preview.if_match);
        match &preview.body {
            Some(body) => self.with_body(body),
            None => self,
        }
    }

    /// The same request, with a response that is not decoded.
    pub fn undecoded(self) -> Operation<Raw> {
        self.with_response()
    }

    pub(crate) fn new(method: &'static str, path_template: &str) -> Self
    where
        T: ResponseBody,
    {
        Self {
            method,
            target: path_template.to_owned(),
            body: None,
            if_match: None,
            is_repeatable: true,
            decode: T::decode,
        }
    }

    pub(crate) fn with_argument(mut self, name: &str, argument: impl Argument) -> Self {
        add_argument(&mut self.target, name, argument.encode());
        self
    }

    pub(crate) fn with_body<B: RequestBody>(mut self, request: &B) -> Self {
        self.body = Some(request.encode());
        self
    }

    pub(crate) const fn repeatable_if(mut self, is_repeatable: bool) -> Self {
        self.is_repeatable = is_repeatable;
        self
    }

    /// The same request, with another type of response.
    pub(crate) fn with_response<U: ResponseBody>(self) -> Operation<U> {
        Operation {
            method: self.method,
            target: self.target,
            body: self.body,
            if_match: self.if_match,
            is_repeatable: self.is_repeatable,
            decode: U::decode,
        }
    }
}

impl<T: DeserializeOwned> Operation<T> {
    /// The same request, with a response that keeps its unknown fields.
    pub fn verbatim(self) -> Operation<Verbatim<T>> {
        self.with_response()
    }
}

impl<T> Clone for Operation<T> {
    fn clone(&self) -> Self {
        Self {
            method: self.method,
            target: self.target.clone(),
            body: self.body.clone(),
            if_match: self.if_match.clone(),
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

fn add_argument(target: &mut String, name: &str, argument: Encoded) {
    match argument {
        Encoded::Segment(segment) => *target = target.replace(&format!("{{{name}}}"), &segment),
        Encoded::Query(query) => append_query(target, &query),
    }
}

fn append_query(target: &mut String, query: &str) {
    target.push(if target.contains('?') { '&' } else { '?' });
    target.push_str(query);
}

/// A body that is sent or received as it is, instead of as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Raw(pub Vec<u8>);

pub(crate) trait RequestBody {
    fn encode(&self) -> Body;
}

impl<T: Serialize> RequestBody for T {
    fn encode(&self) -> Body {
        let Ok(bytes) = serde_json::to_vec(self) else {
            unreachable!("request body must be serializable as JSON")
        };
        Body {
            media_type: JSON,
            bytes,
        }
    }
}

impl RequestBody for Raw {
    fn encode(&self) -> Body {
        Body {
            media_type: OCTET_STREAM,
            bytes: self.0.clone(),
        }
    }
}

pub(crate) trait ResponseBody: Sized {
    fn decode(body: &[u8]) -> serde_json::Result<Self>;
}

impl<T: DeserializeOwned> ResponseBody for T {
    /// A response without content is decoded like `null`, which is the JSON of `()`.
    fn decode(body: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(if body.is_empty() { b"null" } else { body })
    }
}

impl ResponseBody for Raw {
    fn decode(body: &[u8]) -> serde_json::Result<Self> {
        Ok(Self(body.to_vec()))
    }
}

//! The error response format: problem details (RFC 9457) with extension members.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_api::problem as api;
use corelog_engine::rejection::{DetailedRejection, GroupKind, Rejection, Retry};
use corelog_engine::tenant::Principal;
use serde::Serialize;

use super::enums::ToApi;
use super::limits::DETAIL_BYTES_MAX;
use super::response::HttpResponse;

pub use corelog_api::problem::RetainedRange;

/// The media type of every error response.
pub const PROBLEM_CONTENT_TYPE: &str = "application/problem+json";

macro_rules! http_errors {
    ($($name:ident, $status:literal, $kind:literal, $title:literal;)*) => {
        /// An error that only the HTTP API has.
        #[derive(Clone, Copy, Debug)]
        pub(super) enum HttpError {
            $($name,)*
        }

        impl HttpError {
            #[cfg(test)]
            pub(super) const ALL: &[Self] = &[$(Self::$name,)*];

            /// The status, the `type` and the title.
            pub(super) const fn describe(self) -> (u16, &'static str, &'static str) {
                match self { $(Self::$name => ($status, $kind, $title),)* }
            }
        }
    };
}

http_errors! {
    CrossOriginRequest, 403, "cross_origin_request", "requests from web pages of another origin are not allowed";
    ExpectationFailed, 417, "expectation_failed", "only the 100-continue expectation is supported";
    HostNotAllowed, 403, "host_not_allowed", "the host name is not allowed without credentials";
    InvalidSignedUrl, 403, "invalid_signed_url", "the signed URL is invalid, has expired or does not permit this method; request a new URL";
    MethodNotAllowed, 405, "method_not_allowed", "method not allowed for this path; see the allow header";
    NoSchemaRegistry, 404, "no_schema_registry", "no schema registry is configured";
    NoSuchMessage, 404, "no_such_message", "no message exists at this offset; it may be a transaction marker, aborted or compacted";
    NoSuchRoute, 404, "no_such_route", "unknown path; see docs/http.md for the available endpoints";
    NoSuchSchema, 404, "no_such_schema", "unknown schema";
    NoSuchTransaction, 404, "no_such_transaction", "no such open transaction";
    NotAcceptable, 406, "not_acceptable", "accept must allow application/json, application/octet-stream or text/plain";
    NotImplemented, 501, "not_implemented", "only the chunked transfer coding is supported";
    NotReady, 503, "not_ready", "the broker is not ready; retry shortly";
    OutcomeUnknown, 504, "outcome_unknown", "the transaction may have committed; repeat the request with an empty body, then resume from the group's committed offsets";
    RequestHeaderFieldsTooLarge, 431, "request_header_fields_too_large", "request headers exceed the count or size limit";
    RequestTimeout, 408, "request_timeout", "timed out reading the request body; retry the request";
    SchemaRegistryFailed, 502, "schema_registry_failed", "the lookup in the schema registry failed";
    TlsRequired, 403, "tls_required", "the connection is not encrypted";
    TransactionNotHanging, 409, "transaction_not_hanging", "the transaction is not hanging";
    TransactionOpen, 416, "transaction_open", "the offset is at or above the last stable offset";
    UnsupportedMediaType, 415, "unsupported_media_type", "unsupported media type; send JSON as application/json in UTF-8, for example with curl --json";
    UriTooLong, 414, "uri_too_long", "the path or the query is too long";
}

/// The `retry-after` value for transient errors, in seconds. One second is the header's resolution
/// and exceeds the broker's internal retry delays.
const RETRY_AFTER_S: u32 = 1;

/// An error response: the body of an [`api::Problem`], and the values of its headers.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    kind: &'static str,
    title: &'static str,
    status: u16,
    detail: String,
    kafka_code: i16,
    retry: Retry,
    /// The delay that a quota asks for, or 0. The header is at least [`RETRY_AFTER_S`].
    retry_after_s: u16,
    allow: Option<&'static str>,
    /// The actual type of a group that has the wrong one.
    group_kind: Option<GroupKind>,
    extensions: BTreeMap<String, serde_json::Value>,
}

impl Problem {
    /// Creates a problem from an engine error.
    pub fn rejected(rejection: Rejection) -> Self {
        Self {
            kind: rejection.label(),
            title: rejection.text(),
            status: rejection.http_status(),
            detail: rejection.detail().unwrap_or_default(),
            kafka_code: rejection.kafka_code(),
            retry: rejection.retry(),
            retry_after_s: match rejection {
                Rejection::Throttled(Some(quota)) => {
                    u16::try_from(quota.retry_after_ms.div_ceil(1_000)).unwrap_or(u16::MAX)
                }
                _ => 0,
            },
            allow: None,
            group_kind: match rejection {
                Rejection::WrongGroupType(actual) => actual,
                _ => None,
            },
            extensions: BTreeMap::new(),
        }
    }

    /// Creates a 400 problem for an invalid request.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::rejected(Rejection::InvalidRequest).with_detail(detail)
    }

    /// Creates a problem for a request that is invalid in a way that is specific to HTTP.
    pub(super) fn http(error: HttpError) -> Self {
        Self::rejected(Rejection::InvalidRequest).with_kind(error)
    }

    /// Converts the problem to an HTTP-specific error. The Kafka error code and the retry class are unchanged.
    pub(super) fn with_kind(mut self, error: HttpError) -> Self {
        (self.status, self.kind, self.title) = error.describe();
        self
    }

    /// Sets the detail message, truncated to [`DETAIL_BYTES_MAX`].
    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        if self.detail.len() > DETAIL_BYTES_MAX {
            let end = self.detail.floor_char_boundary(DETAIL_BYTES_MAX);
            self.detail.truncate(end);
            self.detail.push('…');
        }
        self
    }

    /// Adds the user and the remedy to a denied access to a topic, a group or a transactional id. Other problems are unchanged.
    #[must_use]
    pub fn with_denied_user(self, principal: &Principal) -> Self {
        let denials = [
            Rejection::TopicAuthorizationFailed,
            Rejection::GroupAuthorizationFailed,
            Rejection::TransactionalIdAuthorizationFailed,
        ];
        if !denials.iter().any(|denial| denial.label() == self.kind) {
            return self;
        }
        let reason = match self.detail() {
            "" => self.title,
            detail => detail,
        };
        let Principal { name, tenant, .. } = principal;
        let detail = format!(
            "{reason} (user {name} of tenant {tenant}); `corelog whoami --permissions` shows \
             what the user's role and ACLs allow"
        );
        self.with_detail(detail)
    }

    /// Names the group of the request if it has the wrong type. Other problems are unchanged.
    #[must_use]
    pub fn with_group(self, group: Option<&str>) -> Self {
        match (self.group_kind, group) {
            (Some(actual), Some(group)) => self.with_detail(actual.explain(group)),
            _ => self,
        }
    }

    /// Adds the readable offset ranges as the `retained` member.
    #[must_use]
    pub fn with_retained(self, retained: &[RetainedRange]) -> Self {
        self.with_extension("retained", &retained)
    }

    /// Tells the client not to repeat the request.
    pub(super) fn without_retry(mut self) -> Self {
        self.retry = Retry::Never;
        self
    }

    /// Adds the `allow` header of a 405.
    pub(super) fn with_allow(mut self, allow: &'static str) -> Self {
        self.allow = Some(allow);
        self
    }

    /// Adds an extension member.
    pub(super) fn with_extension(mut self, name: &'static str, value: &impl Serialize) -> Self {
        let Ok(value) = serde_json::to_value(value) else {
            unreachable!("extension member must be serializable as JSON")
        };
        self.extensions.insert(name.to_owned(), value);
        self
    }

    /// The status code.
    pub const fn status(&self) -> u16 {
        self.status
    }

    /// The `type` member, which is also the metric label.
    pub const fn kind(&self) -> &'static str {
        self.kind
    }

    /// The detail message, which may be empty.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Converts the problem to a response.
    pub fn into_response(self) -> HttpResponse {
        self.into_response_with(&())
    }

    /// Like [`Self::into_response`], with the fields of `members` as further extension members. A
    /// long list is encoded directly, because it would be many times larger as an extension.
    pub(super) fn into_response_with(self, members: &impl Serialize) -> HttpResponse {
        #[derive(Serialize)]
        struct Extended<'a, T> {
            #[serde(flatten)]
            problem: api::Problem,
            #[serde(flatten)]
            members: &'a T,
        }
        let problem = self.body();
        let json = HttpResponse::json(self.status, &Extended { problem, members });
        HttpResponse {
            content_type: Some(PROBLEM_CONTENT_TYPE),
            retry_after_s: self
                .is_transient()
                .then_some(RETRY_AFTER_S.max(self.retry_after_s.into())),
            allow: self.allow,
            error_type: Some(self.kind),
            ..json
        }
    }

    /// Whether the same request may succeed after a delay. Errors that require a refresh do not
    /// qualify, because the client must change the request. The exception is 503, for which the
    /// broker repeats the lookup itself.
    const fn is_transient(&self) -> bool {
        matches!(self.retry, Retry::Later) || self.status == 503
    }

    /// Returns the serialized body.
    pub fn to_bytes(&self) -> Bytes {
        HttpResponse::json(self.status, &self.body()).body
    }

    fn body(&self) -> api::Problem {
        api::Problem {
            kind: self.kind.into(),
            title: self.title.into(),
            status: self.status,
            detail: self.detail.clone(),
            kafka_code: self.kafka_code,
            retry: self.retry.to_api(),
            extensions: self.extensions.clone(),
        }
    }
}

impl From<DetailedRejection> for Problem {
    fn from(error: DetailedRejection) -> Self {
        Self::rejected(error.rejection).with_detail(error.detail)
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        Self::rejected(rejection)
    }
}

/// The error for one message or partition of a request.
pub(super) fn item_problem(rejection: Rejection, detail: Option<String>) -> api::ItemProblem {
    api::ItemProblem {
        kind: rejection.label().into(),
        title: rejection.text().into(),
        detail: detail.or_else(|| rejection.detail()),
        kafka_code: rejection.kafka_code(),
        retry: rejection.retry().to_api(),
    }
}

/// Summarizes the errors if there is at least one item and every item was rejected. An item
/// that succeeded is `None`.
pub(super) fn all_rejected(
    items: impl IntoIterator<Item = Option<Rejection>>,
) -> Option<AllRejected> {
    let mut first = None;
    let mut is_mixed = false;
    for item in items {
        let rejection = item?;
        // Errors of the same variant count as equal, whatever their fields are.
        is_mixed |= first.get_or_insert(rejection).index() != rejection.index();
    }
    first.map(|first| AllRejected { first, is_mixed })
}

/// A summary of a request in which every item was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AllRejected {
    pub(super) first: Rejection,
    /// Whether the items failed with different errors.
    pub(super) is_mixed: bool,
}

impl AllRejected {
    /// Responds with the first error, and with `items` in the extension `member`.
    pub(super) fn into_response(self, member: &str, items: &impl Serialize) -> HttpResponse {
        let members = BTreeMap::from([(member, items)]);
        self.into_problem(member).into_response_with(&members)
    }

    /// Creates a problem for the first error, which refers to the extension `member` for the others.
    pub(super) fn into_problem(self, member: &str) -> Problem {
        let problem = Problem::rejected(self.first);
        if self.is_mixed {
            problem.with_detail(format!(
                "all items were rejected for different reasons; this is the first error, and \
                 `{member}` lists all of them"
            ))
        } else {
            problem
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn problem_includes_code_status_label_and_retry_class() {
        for &rejection in Rejection::ALL {
            let response = Problem::rejected(rejection)
                .with_detail("why")
                .into_response();
            assert_eq!(response.status, rejection.http_status());
            assert_eq!(response.content_type, Some("application/problem+json"));
            assert_eq!(
                response.retry_after_s.is_some(),
                rejection.retry() == Retry::Later || rejection.http_status() == 503
            );
            let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            assert_eq!(body["type"], rejection.label());
            assert_eq!(body["title"], rejection.text());
            assert_eq!(body["status"], rejection.http_status());
            assert_eq!(body["detail"], "why");
            assert_eq!(body["kafka_code"], rejection.kafka_code());
            assert!(["never", "after_refresh", "later"].contains(&body["retry"].as_str().unwrap()));
        }
    }

    #[test]
    fn long_detail_is_truncated_at_char_boundary() {
        let problem = Problem::invalid("é".repeat(DETAIL_BYTES_MAX));
        assert!(problem.detail().len() <= DETAIL_BYTES_MAX + '…'.len_utf8());
        assert!(problem.detail().ends_with("é…"));
    }

    #[test]
    fn problem_includes_retained_ranges() {
        let problem =
            Problem::rejected(Rejection::OffsetOutOfRange(None)).with_retained(&[RetainedRange {
                topic: "orders".into(),
                partition: 3,
                log_start_offset: 7,
                high_watermark: 9,
            }]);
        let body: serde_json::Value = serde_json::from_slice(&problem.to_bytes()).unwrap();
        assert_eq!(body["retained"][0]["log_start_offset"], 7);
        assert_eq!(body["retained"][0]["high_watermark"], 9);
    }

    #[test]
    fn all_rejected_requires_every_item_to_fail() {
        use Rejection::{MessageTooLarge, Overloaded};
        assert_eq!(all_rejected([]), None);
        assert_eq!(all_rejected([Some(Overloaded), None]), None);
        let all = all_rejected([Some(Overloaded), Some(Overloaded)]).unwrap();
        assert_eq!((all.first, all.is_mixed), (Overloaded, false));
        let all = all_rejected([Some(MessageTooLarge), Some(Overloaded)]).unwrap();
        assert_eq!((all.first, all.is_mixed), (MessageTooLarge, true));
    }
}

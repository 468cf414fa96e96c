//! Routes a request to its handler and converts the result to a hyper response.

use std::cell::Cell;
use std::rc::Rc;

use corelog_api::{Memory, Priority, match_route};
use corelog_engine::rejection::Rejection;
use corelog_net::http::limits::{ENTRY_BYTES, PAGE_BYTES_MAX, PAGE_SIZE_DEFAULT, body_bytes_max};
use corelog_net::http::{
    HttpResponse, Problem, RequestHead, Route, check_head, check_headers, malformed_request, route,
};
use corelog_runtime::Stream;
use futures_util::future::LocalBoxFuture;
use hyper::body::Incoming;
use hyper::header::{
    ALLOW, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, EXPECT, HeaderMap,
    HeaderName, HeaderValue, RETRY_AFTER, TRANSFER_ENCODING, X_CONTENT_TYPE_OPTIONS,
};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode, Version};

use super::{handlers, throttle};
use crate::connection_limit::ConnectionSlot;
use crate::counters::Counter;
use crate::http::body::{BodyLimits, ResponseBody};
use crate::http::context::{RequestContext, UNPAGED_BYTES_MAX};
use crate::quotas::ConnectionPermit;
use crate::randomness::random_id;
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::shard::Shard;

/// Correlates client and broker logs. An id supplied by the client is reused.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Metric label for requests that match no route.
const NO_ROUTE: &str = "none";

/// Maximum length of a client-supplied request id.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Handles one request and returns its response.
pub(super) async fn serve_request(
    shard: Rc<Shard>,
    service: &Service,
    stream: &Stream,
    slot: &ConnectionSlot,
    permit: &Cell<Option<ConnectionPermit>>,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    service.assign_task();
    let (parts, body) = request.into_parts();
    let id = request_id(&parts.headers);
    let has_body = has_body(&parts);
    let is_read = parts.method == Method::GET;
    let mut response_stream = None;
    let (label, api_response, reservation, closes_connection) =
        match parse_head(&shard, service, stream, parts, body) {
            Ok((route, _)) if !slot.admit(is_admin(&route)) => {
                shard.reject_connection();
                let detail = "the broker has reached connections_per_core_max; retry later";
                let problem = Problem::rejected(Rejection::Overloaded).with_detail(detail);
                (route.spec().label, problem.into_response(), None, true)
            }
            Ok((route, mut context)) => {
                let result = match throttle::admit(service, permit, &route, &mut context).await {
                    Ok(admitted) => {
                        let (permit, _prepayment) = admitted.unzip();
                        context.permit = permit;
                        context.restart_clock();
                        let result = handle(&route, &mut context).await;
                        context.permit = None;
                        result.and_then(|response| {
                            if listing_bytes_max(&route).is_some() {
                                context.admit_listing(response.body.len())?;
                            }
                            Ok(response)
                        })
                    }
                    Err(rejection) => Err(rejection.into()),
                };
                let is_revoked = service.is_revoked();
                context.closes_connection |= is_revoked;
                // A listing omits what the principal may not see, which is everything after a revocation.
                let result = if is_revoked && is_read {
                    context.response_stream = None;
                    Err(Rejection::CredentialsStale.into())
                } else {
                    result
                };
                let result = result.map_err(|problem| {
                    problem
                        .with_denied_user(context.service.principal())
                        .with_group(route.path_name("group"))
                });
                if let Err(problem) = &result {
                    // The error of an invalid body can quote a password in it.
                    let detail = (problem.status() != 400).then(|| problem.detail());
                    tracing::debug!(
                        request = ?id,
                        route = route.spec().label,
                        status = problem.status(),
                        kind = problem.kind(),
                        detail,
                        "HTTP request rejected"
                    );
                }
                let api_response = result.unwrap_or_else(Problem::into_response);
                if context.has_unread_body {
                    context.drain_body().await;
                }
                response_stream = context.response_stream.take();
                let reservation = context.take_reservation(api_response.body.len());
                (
                    route.spec().label,
                    api_response,
                    reservation,
                    context.has_unread_body || context.closes_connection,
                )
            }
            Err((label, problem)) => (label, problem.into_response(), None, has_body),
        };
    let status_class = u8::try_from(api_response.status / 100).unwrap_or_default();
    shard
        .counters
        .increment(Counter::HttpResponse(label, status_class));
    if let Some(error_type) = api_response.error_type {
        shard.counters.increment(Counter::HttpError(error_type));
    }
    let response = build_response(
        api_response,
        reservation,
        id,
        closes_connection || shard.is_leaving(),
    );
    response.map(|buffered| response_stream.unwrap_or(buffered))
}

/// Rejects a request before it is routed. Its body stays unread, so the connection closes.
pub(super) fn reject_unrouted(
    shard: &Shard,
    headers: &HeaderMap,
    problem: Problem,
) -> Response<ResponseBody> {
    shard.counters.increment(Counter::HttpResponse(
        NO_ROUTE,
        (problem.status() / 100) as u8,
    ));
    shard.counters.increment(Counter::HttpError(problem.kind()));
    build_response(problem.into_response(), None, request_id(headers), true)
}

/// Determines the route without reading the body. An error includes the route's
/// metric label.
fn parse_head(
    shard: &Rc<Shard>,
    service: &Service,
    stream: &Stream,
    parts: Parts,
    body: Incoming,
) -> Result<(Route, RequestContext), (&'static str, Problem)> {
    let header_lines = parts.headers.iter();
    let header_lines = header_lines.map(|(name, value)| (name.as_str(), value.as_bytes()));
    check_headers(parts.version == Version::HTTP_10, header_lines)
        .map_err(|problem| (NO_ROUTE, problem))?;
    let uri = &parts.uri;
    let route = route(parts.method.as_str(), uri.path(), uri.query())
        .map_err(|problem| (NO_ROUTE, problem))?;
    let bytes_max = body_bytes_max(&route);
    let header = |name: HeaderName| parts.headers.get(name).map(HeaderValue::as_bytes);
    // Transfer-Encoding overrides Content-Length (RFC 9112, section 6.3).
    let content_length = if parts.headers.contains_key(TRANSFER_ENCODING) {
        None
    } else {
        header(CONTENT_LENGTH)
    };
    let content_length = content_length
        .and_then(|length| str::from_utf8(length).ok())
        .and_then(|length| length.parse().ok());
    let head = RequestHead {
        content_type: header(CONTENT_TYPE),
        content_encoding: header(CONTENT_ENCODING),
        content_length,
        expect: header(EXPECT),
    };
    check_head(&head, &route).map_err(|problem| (route.spec().label, problem))?;
    let rules = BodyLimits {
        content_length,
        bytes_max,
        prefix_bytes_max: usize::MAX,
        is_admin: is_admin(&route),
    };
    let context = RequestContext {
        shard: Rc::clone(shard),
        service: service.clone(),
        arrived_at: corelog_runtime::clock::monotonic(),
        client: stream.peer_address().ip(),
        stream: stream.clone(),
        has_unread_body: has_body(&parts),
        headers: parts.headers,
        body: (bytes_max > 0).then_some((body, rules)),
        closes_connection: false,
        body_reservation: None,
        expansion_pool: match route.spec().memory {
            Memory::Records => Pool::Expansions,
            Memory::Entries | Memory::Page | Memory::Unpaged => Pool::Descriptions,
        },
        expansion_reservation: Cell::new(None),
        response_reservation: None,
        response_stream: None,
        permit: None,
    };
    Ok((route, context))
}

async fn handle(route: &Route, context: &mut RequestContext) -> Result<HttpResponse, Problem> {
    if *route != Route::Live {
        let is_diagnostic = matches!(
            route,
            Route::Ready | Route::ClusterHealth | Route::Metrics | Route::ListFindings
        );
        context.service.check_control_lease(is_diagnostic)?;
    }
    if let Some(bytes_max) = listing_bytes_max(route) {
        context.reserve_listing(bytes_max).await?;
    }
    // The requests of publishers and consumers are awaited in place, which saves an allocation.
    match route {
        Route::Publish { topic, parameters } => handlers::publish(context, topic, parameters).await,
        Route::Fetch { group } => handlers::fetch(context, group).await,
        Route::Ack { group } => handlers::ack(context, group).await,
        Route::Nack { group } => handlers::nack(context, group).await,
        Route::Extend { group } => handlers::extend(context, group).await,
        Route::CommitOffsets { group } => handlers::commit_offsets(context, group).await,
        Route::Heartbeat { group } => handlers::heartbeat(context, group).await,
        _ => boxed_handler(route, context).await,
    }
}

/// Starts the handler that has the name of the operation. This does not compile if an operation has none.
fn boxed_handler<'a>(
    route: &'a Route,
    context: &'a mut RequestContext,
) -> LocalBoxFuture<'a, Result<HttpResponse, Problem>> {
    macro_rules! call {
        ($handler:ident($($parameter:ident)*)) => {
            boxed(move || handlers::$handler(context, $($parameter),*))
        };
    }
    match_route!(route, call)
}

/// Puts a handler on the heap, so that it enlarges neither the future of every request nor
/// the stack frame of [`boxed_handler`].
#[inline(never)]
fn boxed<'a, F: Future + 'a>(handler: impl FnOnce() -> F) -> LocalBoxFuture<'a, F::Output> {
    Box::pin(handler())
}

/// The memory that a route needs at most to read state whose size is unknown beforehand.
fn listing_bytes_max(route: &Route) -> Option<usize> {
    match route.spec().memory {
        Memory::Entries | Memory::Records => None,
        Memory::Page => Some(page_bytes_max(
            route.page_size().unwrap_or(PAGE_SIZE_DEFAULT),
        )),
        Memory::Unpaged => Some(UNPAGED_BYTES_MAX),
    }
}

/// The memory of a page of `size` entries and of its encoding.
const fn page_bytes_max(size: usize) -> usize {
    2 * (size * ENTRY_BYTES + PAGE_BYTES_MAX)
}

/// Whether the route is served even when connections or memory are exhausted.
fn is_admin(route: &Route) -> bool {
    route.spec().priority == Priority::Admin
}

/// Whether the headers announce a body.
fn has_body(parts: &Parts) -> bool {
    let length = parts.headers.get(CONTENT_LENGTH);
    parts.headers.contains_key(TRANSFER_ENCODING) || length.is_some_and(|length| length != "0")
}

fn build_response(
    api_response: HttpResponse,
    reservation: Option<Reservation>,
    id: HeaderValue,
    closes_connection: bool,
) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::new(api_response.body, reservation));
    *response.status_mut() =
        StatusCode::from_u16(api_response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(REQUEST_ID, id);
    // A browser must not run a tenant's payload as a page of the console's origin.
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if let Some(content_type) = api_response.content_type {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    if let Some(seconds) = api_response.retry_after_s {
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    if let Some(tag) = api_response
        .etag
        .and_then(|tag| HeaderValue::try_from(tag).ok())
    {
        headers.insert(ETAG, tag);
    }
    if let Some(allow) = api_response.allow {
        headers.insert(ALLOW, HeaderValue::from_static(allow));
    }
    if closes_connection {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Rewrites the bodiless response that hyper generates for a malformed request in the API's
/// standard error format. Returns `None` if `bare` was not generated by hyper.
pub(super) fn expand_parse_error(bare: &[u8]) -> Option<Vec<u8>> {
    let head = str::from_utf8(bare).ok()?.strip_suffix("\r\n\r\n")?;
    let (status_line, header_lines) = head.split_once("\r\n")?;
    if header_lines.contains(REQUEST_ID.as_str()) {
        return None;
    }
    let status = status_line.split(' ').nth(1)?.parse().ok()?;
    let id = request_id(&HeaderMap::new());
    tracing::debug!(request = ?id, status, "malformed HTTP request rejected");
    let api_response = malformed_request(status).into_response();
    let body = api_response.body.clone();
    let mut expanded = format!("{status_line}\r\ncontent-length: {}\r\n", body.len());
    let date = header_lines
        .split("\r\n")
        .find(|line| line.starts_with("date:"));
    if let Some(line) = date {
        expanded += &format!("{line}\r\n");
    }
    for (name, value) in build_response(api_response, None, id, true).headers() {
        expanded += &format!("{name}: {}\r\n", value.to_str().ok()?);
    }
    Some([expanded.as_bytes(), b"\r\n", &body].concat())
}

/// Returns the next value of a per-core counter that starts at a random value.
fn next_id() -> u128 {
    thread_local! {
        static NEXT: Cell<u128> = Cell::new(u128::from_be_bytes(random_id()));
    }
    NEXT.with(|next| next.replace(next.get().wrapping_add(1)))
}

fn request_id(headers: &HeaderMap) -> HeaderValue {
    let provided = headers.get(REQUEST_ID).filter(|id| {
        let bytes = id.as_bytes();
        (1..=REQUEST_ID_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
    });
    provided.cloned().unwrap_or_else(|| {
        let digits = format!("{:032x}", next_id());
        HeaderValue::from_str(&digits).unwrap_or(HeaderValue::from_static("-"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_id(id: &'static str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(REQUEST_ID, HeaderValue::from_static(id));
        headers
    }

    #[test]
    fn client_request_id_is_echoed() {
        assert_eq!(request_id(&with_id("abc-1")), "abc-1");
    }

    #[test]
    fn missing_or_invalid_request_id_is_replaced() {
        let long: &'static str = "x".repeat(REQUEST_ID_BYTES_MAX + 1).leak();
        for headers in [HeaderMap::new(), with_id(""), with_id("a b"), with_id(long)] {
            let id = request_id(&headers);
            assert_eq!(id.len(), 32, "{id:?}");
            assert!(id.as_bytes().iter().all(u8::is_ascii_hexdigit));
        }
        assert_ne!(request_id(&HeaderMap::new()), request_id(&HeaderMap::new()));
    }

    #[test]
    fn only_hyper_parse_errors_are_expanded() {
        let bare = b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\ndate: today\r\n\r\n";
        let expanded =
            String::from_utf8(expand_parse_error(bare).unwrap_or_default()).unwrap_or_default();
        let (head, body) = expanded.split_once("\r\n\r\n").unwrap_or_default();
        assert!(head.starts_with("HTTP/1.1 431 Request Header Fields Too Large\r\n"));
        for line in [
            "\r\ndate: today",
            "\r\nconnection: close",
            "\r\nx-request-id: ",
            "\r\ncontent-type: application/problem+json",
            &format!("\r\ncontent-length: {}", body.len()),
        ] {
            assert_eq!(head.matches(line).count(), 1, "{line} in {head}");
        }
        assert!(body.contains("\"status\":431"), "{body}");
        assert_eq!(expand_parse_error(expanded.as_bytes()), None);
        let no_content = b"HTTP/1.1 204 No Content\r\nx-request-id: 1\r\n\r\n";
        assert_eq!(expand_parse_error(no_content), None);
    }

    #[test]
    fn response_sets_headers_and_connection_close() {
        let problem = Problem::rejected(Rejection::Overloaded);
        let id = HeaderValue::from_static("1");
        let response = build_response(problem.into_response(), None, id.clone(), true);
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.headers()[CONNECTION], "close");
        let response = build_response(HttpResponse::no_content(), None, id, false);
        assert_eq!(response.status(), 204);
        assert!(!response.headers().contains_key(CONTENT_TYPE));
        assert!(!response.headers().contains_key(CONNECTION));
    }
}

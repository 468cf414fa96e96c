//! From a request's head to its handler, and from the handler's answer to the response.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;

use corelog_engine::admission::Principal;
use corelog_engine::rejection::Rejection;
use corelog_net::http::{
    Answer, Head, Problem, Route, check_head, check_lines, interface_answer, no_request,
    options_answer, route,
};
use hyper::body::Incoming;
use hyper::header::{
    ALLOW, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, EXPECT, HeaderMap,
    HeaderName, HeaderValue, RETRY_AFTER, TRANSFER_ENCODING,
};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode, Version};

use super::body::{AnswerBody, BodyRules};
use super::exchange::Exchange;
use super::{
    cluster, fetch, groups, health, messages, metrics, offsets, producers, publish, topics,
};
use crate::connection_limit::ConnectionSlot;
use crate::counts::Count;
use crate::randomness::random_id;
use crate::reservation::Reservation;
use crate::shard::Shard;

/// Names a request in logs on both sides: the client's own where it sends one.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Counts requests that belong to no route.
const NO_ROUTE: &str = "none";

/// The longest request id that is taken over from a client, in bytes.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Answers one request.
pub(super) async fn answer(
    shard: Rc<Shard>,
    client: IpAddr,
    slot: &ConnectionSlot,
    request: Request<Incoming>,
) -> Response<AnswerBody> {
    let (parts, body) = request.into_parts();
    let id = request_id(&parts.headers);
    let has_more = has_more(&parts);
    let (label, answer, held, is_body_left) = match begin(&shard, client, parts, body) {
        Ok((route, _)) if !slot.admit(is_admin(&route)) => {
            shard.reject_connection();
            let detail = "the broker has reached connections_per_core_max; retry later";
            let problem = Problem::rejected(Rejection::Overloaded).with_detail(detail);
            (route.label(), problem.into_answer(), None, true)
        }
        Ok((route, mut exchange)) => {
            let handled = handle(&route, &mut exchange).await;
            if let Err(problem) = &handled {
                tracing::debug!(
                    request = ?id,
                    route = route.label(),
                    status = problem.status(),
                    kind = problem.kind(),
                    detail = problem.detail(),
                    "a request was refused"
                );
            }
            let answer = handled.unwrap_or_else(Problem::into_answer);
            if exchange.is_body_left {
                exchange.pass_over_body().await;
            }
            let held = exchange.answer_held.take();
            (route.label(), answer, held, exchange.is_body_left)
        }
        Err((label, problem)) => (label, problem.into_answer(), None, has_more),
    };
    let hundreds = u8::try_from(answer.status / 100).unwrap_or_default();
    shard.counts.count(Count::Answered(label, hundreds));
    respond(answer, held, id, is_body_left || shard.is_stopping())
}

/// Tells what is asked and by whom; the body is not touched. A refusal comes with the route's label.
fn begin(
    shard: &Rc<Shard>,
    client: IpAddr,
    parts: Parts,
    body: Incoming,
) -> Result<(Route, Exchange), (&'static str, Problem)> {
    let lines = parts.headers.iter();
    let lines = lines.map(|(name, value)| (name.as_str(), value.as_bytes()));
    check_lines(parts.version == Version::HTTP_10, lines).map_err(|problem| (NO_ROUTE, problem))?;
    let uri = &parts.uri;
    let route = route(parts.method.as_str(), uri.path(), uri.query())
        .map_err(|problem| (NO_ROUTE, problem))?;
    let bytes_max = route.body_bytes_max();
    let header = |name: HeaderName| parts.headers.get(name).map(HeaderValue::as_bytes);
    let content_length = header(CONTENT_LENGTH)
        .filter(|_| !parts.headers.contains_key(TRANSFER_ENCODING))
        .and_then(|length| str::from_utf8(length).ok())
        .and_then(|length| length.parse().ok());
    let head = Head {
        content_type: header(CONTENT_TYPE),
        content_encoding: header(CONTENT_ENCODING),
        content_length,
        expect: header(EXPECT),
    };
    check_head(&head, &route).map_err(|problem| (route.label(), problem))?;
    let rules = BodyRules {
        stated_bytes: content_length,
        bytes_max,
        copies: 1,
        is_admin: is_admin(&route),
    };
    let exchange = Exchange {
        shard: Rc::clone(shard),
        principal: Principal::anonymous(),
        client,
        is_body_left: has_more(&parts),
        headers: parts.headers,
        body: (bytes_max > 0).then_some((body, rules)),
        body_held: None,
        answer_held: None,
    };
    Ok((route, exchange))
}

async fn handle(route: &Route, exchange: &mut Exchange) -> Result<Answer, Problem> {
    match route {
        Route::CreateTopic => topics::create(exchange).await,
        Route::ListTopics(page) => topics::list(exchange, page),
        Route::DescribeTopic { topic } => topics::describe(exchange, topic).await,
        Route::ChangeTopic { topic } => topics::change(exchange, topic).await,
        Route::DeleteTopic { topic } => topics::delete(exchange, topic).await,
        Route::Publish { topic, parameters } => publish::publish(exchange, topic, parameters).await,
        Route::DeleteMessages { topic } => messages::delete(exchange, topic).await,
        Route::ReadMessage {
            topic,
            partition,
            offset,
        } => messages::read(exchange, topic, *partition, *offset).await,
        Route::InitProducer => producers::init(exchange).await,
        Route::Fetch { group } => fetch::fetch(exchange, group).await,
        Route::CommitOffsets { group } => offsets::commit(exchange, group).await,
        Route::ResetOffsets { group } => offsets::reset(exchange, group).await,
        Route::JoinGroup { group } => groups::join(exchange, group).await,
        Route::Heartbeat { group } => groups::heartbeat(exchange, group).await,
        Route::LeaveGroup { group } => groups::leave(exchange, group).await,
        Route::ListGroups(page) => groups::list(exchange, page).await,
        Route::DescribeGroup { group } => groups::describe(exchange, group).await,
        Route::DeleteGroup { group } => groups::delete(exchange, group).await,
        Route::DescribeCluster => cluster::describe(exchange),
        Route::ClusterHealth => cluster::health(exchange),
        Route::ChangeCluster => cluster::change(exchange).await,
        Route::DescribeInterface => Ok(interface_answer()),
        Route::Options { allow } => Ok(options_answer(allow)),
        Route::Live => Ok(health::live()),
        Route::Ready => Ok(health::ready(&exchange.shard).await),
        Route::Metrics => metrics::metrics(&exchange.shard).await,
    }
}

/// Whether the route is served even when connections or memory are exhausted.
fn is_admin(route: &Route) -> bool {
    !matches!(
        route,
        Route::Publish { .. }
            | Route::Fetch { .. }
            | Route::ReadMessage { .. }
            | Route::JoinGroup { .. }
    )
}

/// Whether a body follows the head.
fn has_more(parts: &Parts) -> bool {
    let length = parts.headers.get(CONTENT_LENGTH);
    parts.headers.contains_key(TRANSFER_ENCODING) || length.is_some_and(|length| length != "0")
}

fn respond(
    answer: Answer,
    held: Option<Reservation>,
    id: HeaderValue,
    is_last: bool,
) -> Response<AnswerBody> {
    let mut response = Response::new(AnswerBody::new(answer.body, held));
    *response.status_mut() =
        StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(REQUEST_ID, id);
    if let Some(content_type) = answer.content_type {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    if let Some(seconds) = answer.retry_after_s {
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    if let Some(tag) = answer.etag.and_then(|tag| HeaderValue::try_from(tag).ok()) {
        headers.insert(ETAG, tag);
    }
    if let Some(allow) = answer.allow {
        headers.insert(ALLOW, HeaderValue::from_static(allow));
    }
    if is_last {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Hyper refuses bytes that are no request by itself, with a head alone. This is that refusal in the shape of every other;
/// `None` for an answer that has it.
pub(super) fn whole_refusal(bare: &[u8]) -> Option<Vec<u8>> {
    let head = str::from_utf8(bare).ok()?.strip_suffix("\r\n\r\n")?;
    let (status_line, lines) = head.split_once("\r\n")?;
    if lines.contains(REQUEST_ID.as_str()) {
        return None;
    }
    let status = status_line.split(' ').nth(1)?.parse().ok()?;
    let id = request_id(&HeaderMap::new());
    tracing::debug!(request = ?id, status, "what is no request was refused");
    let answer = no_request(status).into_answer();
    let body = answer.body.clone();
    let mut whole = format!("{status_line}\r\ncontent-length: {}\r\n", body.len());
    let date = lines.split("\r\n").find(|line| line.starts_with("date:"));
    if let Some(line) = date {
        whole += &format!("{line}\r\n");
    }
    for (name, value) in respond(answer, None, id, true).headers() {
        whole += &format!("{name}: {}\r\n", value.to_str().ok()?);
    }
    Some([whole.as_bytes(), b"\r\n", &body].concat())
}

/// Random bits of this core's own, and how many ids it has given.
fn next_id() -> u128 {
    thread_local! {
        static NEXT: Cell<u128> = Cell::new(u128::from_be_bytes(random_id()));
    }
    NEXT.with(|next| next.replace(next.get().wrapping_add(1)))
}

fn request_id(headers: &HeaderMap) -> HeaderValue {
    let named = headers.get(REQUEST_ID).filter(|id| {
        let bytes = id.as_bytes();
        (1..=REQUEST_ID_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
    });
    named.cloned().unwrap_or_else(|| {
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
    fn the_clients_own_request_id_comes_back() {
        assert_eq!(request_id(&with_id("abc-1")), "abc-1");
    }

    #[test]
    fn a_request_id_that_is_missing_or_unfit_for_a_log_is_replaced() {
        let long: &'static str = "x".repeat(REQUEST_ID_BYTES_MAX + 1).leak();
        for headers in [HeaderMap::new(), with_id(""), with_id("a b"), with_id(long)] {
            let id = request_id(&headers);
            assert_eq!(id.len(), 32, "{id:?}");
            assert!(id.as_bytes().iter().all(u8::is_ascii_hexdigit));
        }
        assert_ne!(request_id(&HeaderMap::new()), request_id(&HeaderMap::new()));
    }

    #[test]
    fn a_bare_refusal_becomes_whole_and_an_answer_stays_as_it_is() {
        let bare = b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\ndate: today\r\n\r\n";
        let whole = String::from_utf8(whole_refusal(bare).unwrap_or_default()).unwrap_or_default();
        let (head, body) = whole.split_once("\r\n\r\n").unwrap_or_default();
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
        assert_eq!(whole_refusal(whole.as_bytes()), None);
        let done = b"HTTP/1.1 204 No Content\r\nx-request-id: 1\r\n\r\n";
        assert_eq!(whole_refusal(done), None);
    }

    #[test]
    fn an_answer_keeps_its_headers_and_says_when_the_broker_is_stopping() {
        let problem = Problem::rejected(Rejection::Overloaded);
        let id = HeaderValue::from_static("1");
        let response = respond(problem.into_answer(), None, id.clone(), true);
        assert_eq!(response.status(), 429);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.headers()[CONNECTION], "close");
        let response = respond(Answer::done(), None, id, false);
        assert_eq!(response.status(), 204);
        assert!(!response.headers().contains_key(CONTENT_TYPE));
        assert!(!response.headers().contains_key(CONNECTION));
    }
}

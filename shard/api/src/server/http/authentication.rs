//! Determines the identity of each HTTP request before it is routed and before its body is read.

use std::rc::Rc;

use corelog_net::auth::Credentials;
use corelog_net::http::Problem;
use corelog_net::http::authentication::{check_host, check_origin, parse_authorization};
use corelog_net::http::payloads::{SIGNED_PATH_PREFIX, invalid_url};
use corelog_net::operations::payloads::Direction;
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CONNECTION, HOST, HeaderName, HeaderValue, ORIGIN, WWW_AUTHENTICATE,
};
use hyper::{Method, Request, Response, StatusCode};

use super::console::{ConsoleFiles, ROUTE_LABEL};
use super::dispatch::reject_unrouted;
use crate::authentication::Session;
use crate::counters::{AdmissionRejection, Counter};
use crate::http::body::ResponseBody;
use crate::service::{Routing, Service};
use crate::shard::Shard;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");
const BASIC_CHALLENGE: HeaderValue =
    HeaderValue::from_static("Basic realm=\"corelog\", charset=\"UTF-8\"");
const BEARER_CHALLENGE: HeaderValue = HeaderValue::from_static("Bearer realm=\"corelog\"");

/// Passes the request to `serve` with the service of its sender, or rejects it. The files of the
/// console need no credentials.
pub(super) async fn authenticated(
    shard: &Shard,
    console: &ConsoleFiles,
    session: &Rc<Session>,
    request: Request<Incoming>,
    serve: impl AsyncFnOnce(Service, Request<Incoming>) -> Response<ResponseBody>,
) -> Response<ResponseBody> {
    let settings = shard.settings();
    // A Basic challenge makes a browser open its own dialog, also for a script that has a login form.
    let is_script = request.headers().contains_key(REQUESTED_WITH);
    let file = console.respond(&request);
    let mut response =
        match file.map(|file| require_known_host(shard, session, &request).map(|()| file)) {
            Some(Err(problem)) => reject_unrouted(shard, request.headers(), problem),
            Some(Ok(file)) => {
                let status_class = (file.status().as_u16() / 100) as u8;
                let counter = Counter::HttpResponse(ROUTE_LABEL, status_class);
                shard.counters.increment(counter);
                file
            }
            None => match identify(shard, session, &request).await {
                Ok(service) => serve(service, request).await,
                Err(problem) => reject_unrouted(shard, request.headers(), problem),
            },
        };
    let is_challenge = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    if is_challenge {
        if !is_script {
            headers.append(WWW_AUTHENTICATE, BASIC_CHALLENGE);
        }
        if is_script || settings.startup.accepts_tokens() {
            headers.append(WWW_AUTHENTICATE, BEARER_CHALLENGE);
        }
    }
    // An unauthenticated connection gets one request, which bounds the bytes that it can have parsed.
    if settings.startup.requires_authentication() && session.user().is_none() {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn identify(
    shard: &Shard,
    session: &Rc<Session>,
    request: &Request<Incoming>,
) -> Result<Service, Problem> {
    if let Some(token) = request.uri().path().strip_prefix(SIGNED_PATH_PREFIX) {
        match *request.method() {
            Method::PUT => return accept_token(shard, session, token, Direction::Upload),
            Method::GET | Method::HEAD => {
                return accept_token(shard, session, token, Direction::Download);
            }
            _ => {}
        }
    }
    let header = |name: HeaderName| request.headers().get(name).map(HeaderValue::as_bytes);
    let count = |_: &Problem| {
        shard
            .counters
            .record_rejection(AdmissionRejection::CrossOrigin)
    };
    let host = header(HOST).unwrap_or_default();
    check_origin(host, header(ORIGIN), header(SEC_FETCH_SITE)).inspect_err(count)?;
    if let Some(header) = header(AUTHORIZATION) {
        return log_in(session, header).await;
    }
    if matches!(request.uri().path(), "/health/live" | "/health/ready") {
        require_known_host(shard, session, request)?;
        return Ok(session.anonymous(Routing::Cluster));
    }
    let service = session.log_in_implicitly(Routing::Cluster)?;
    require_known_host(shard, session, request)?;
    if !session.has_certificate() {
        shard.counters.increment(Counter::AnonymousRequest);
    }
    Ok(service)
}

/// Rejects a request without credentials that may come from a web page after DNS rebinding. The client's address does not tell,
/// because behind a published port or a proxy, a browser on the same machine does not arrive from loopback.
fn require_known_host(
    shard: &Shard,
    session: &Session,
    request: &Request<Incoming>,
) -> Result<(), Problem> {
    if session.has_certificate() {
        return Ok(());
    }
    let host = request.headers().get(HOST).map(HeaderValue::as_bytes);
    check_host(host.unwrap_or_default(), &shard.settings().allowed_hosts).inspect_err(|_| {
        shard
            .counters
            .record_rejection(AdmissionRejection::CrossOrigin)
    })
}

/// A browser does not add the token by itself, so requests from other origins need no protection.
fn accept_token(
    shard: &Shard,
    session: &Session,
    token: &str,
    direction: Direction,
) -> Result<Service, Problem> {
    let grant = shard
        .url_signer()
        .verify(token, direction, shard.now().wall.0);
    grant
        .and_then(|grant| session.accept_grant(grant).ok_or_else(invalid_url))
        .inspect_err(|problem| {
            shard
                .counters
                .increment(Counter::PayloadTransfer(direction, problem.kind()))
        })
}

async fn log_in(session: &Rc<Session>, header: &[u8]) -> Result<Service, Problem> {
    let mut buffer = Vec::new();
    let parsed = session
        .check_transport()
        .and(parse_authorization(header, &mut buffer));
    let credentials = parsed.map_err(|error| session.record_failure("none", "", error))?;
    let (mechanism, user) = match credentials {
        Credentials::Password { user, .. } => ("Basic", user),
        Credentials::Token(_) => ("Bearer", ""),
    };
    let login = session.verify(mechanism, credentials).await;
    let service = login.and_then(|login| session.log_in(mechanism, login, Routing::Cluster));
    Ok(service.map_err(|error| session.record_failure(mechanism, user, error))?)
}

//! A blocking client for the HTTP API, which administers the cluster, tenants, groups and dead letters.
//!
//! [`AdminClient`] sends the operations of [`api`](crate::api). In async code, call it from a blocking task.
//!
//! ```no_run
//! use corelog_client::admin::{AdminClient, AdminSettings};
//! use corelog_client::api::operations;
//!
//! let admin = AdminClient::new(vec!["127.0.0.1:8080".into()], AdminSettings::default());
//! for broker in admin.call(&operations::describe_cluster())?.brokers {
//!     println!("broker {} is {}", broker.id, broker.state);
//! }
//! # Ok::<(), corelog_client::admin::AdminError>(())
//! ```

mod error;
mod settings;

#[cfg(test)]
mod tests;

use std::thread;
use std::time::{Duration, Instant};

use corelog_api::problem::Problem;
use corelog_api::search::{SearchPage, SearchRequest};
use corelog_api::trace::{TracePage, TraceRequest};
use corelog_api::{Body, Listing, Operation, Verbatim, operations};
use serde::de::DeserializeOwned;
use ureq::Agent;
use ureq::http::{Request, StatusCode, header};

pub use self::error::{AdminError, BrokerFailure, FailureCause};
pub use self::settings::{AdminSettings, Login, TokenSource, load_tls};
use crate::transport::is_loopback;

/// Allows for a dead letter of the largest size in which every byte is escaped.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;
/// Timeout for a request that a broker serves from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// The HTTP API of one cluster. Each request opens its own connection, and uses no proxy and follows no redirect.
#[derive(Clone, Debug)]
pub struct AdminClient {
    addresses: Vec<String>,
    settings: AdminSettings,
}

/// A response with any status.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The status code.
    pub status: StatusCode,
    /// The `Retry-After` header.
    pub retry_after: Option<Duration>,
    /// The body, which [`Operation::decode`] decodes after a success.
    pub body: Vec<u8>,
}

impl Reply {
    /// The error in the body, if it is a problem (RFC 9457).
    pub fn problem(&self) -> Option<Problem> {
        serde_json::from_slice(&self.body).ok()
    }

    fn require_problem(&self, address: &str) -> Result<Box<Problem>, AdminError> {
        self.problem().map(Box::new).ok_or_else(|| {
            let text = str::from_utf8(&self.body).unwrap_or_default();
            let line = text.split(char::is_control).next().unwrap_or_default();
            AdminError::UnexpectedResponse {
                address: address.to_owned(),
                status: self.status,
                excerpt: format!("{line:.200}"),
            }
        })
    }
}

/// An [`Operation`] without the type of its response, so that the code that sends it is compiled once.
#[derive(Clone, Copy)]
struct Outgoing<'a> {
    method: &'static str,
    target: &'a str,
    body: Option<&'a Body>,
    if_match: Option<&'a str>,
    is_repeatable: bool,
}

impl<'a> Outgoing<'a> {
    fn of<T>(operation: &'a Operation<T>) -> Self {
        Self {
            method: operation.method(),
            target: operation.target(),
            body: operation.body(),
            if_match: operation.if_match(),
            is_repeatable: operation.is_repeatable(),
        }
    }
}

fn invalid_json(error: serde_json::Error) -> AdminError {
    AdminError::InvalidResponse(ureq::Error::Json(error).into_io())
}

impl AdminClient {
    /// Creates a client for the brokers at these `HOST:PORT` addresses, which it tries in order.
    pub fn new(addresses: Vec<String>, settings: AdminSettings) -> Self {
        Self {
            addresses,
            settings,
        }
    }

    /// The addresses that the client was created with.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// A client with the same settings for one broker, such as for its metrics.
    #[must_use]
    pub fn for_broker(&self, address: &str) -> Self {
        Self::new(vec![address.to_owned()], self.settings.clone())
    }

    /// Sends a request to the first broker that is ready. Retries while the cluster is unavailable, as during a failover,
    /// and while the tenant is throttled. A request that is not [repeatable](Operation::is_repeatable) is retried only if it
    /// cannot have been applied.
    ///
    /// # Errors
    /// Any [`AdminError`]. A broker that does not respond is reported only if no other one does.
    pub fn call<T>(&self, operation: &Operation<T>) -> Result<T, AdminError> {
        let body = self.call_with_retry(Outgoing::of(operation))?;
        operation.decode(&body).map_err(invalid_json)
    }

    fn call_with_retry(&self, operation: Outgoing<'_>) -> Result<Vec<u8>, AdminError> {
        let deadline = Instant::now() + self.settings.retry_timeout;
        loop {
            match self.call_first_ready(operation) {
                Err(AdminError::Rejected(problem))
                    if problem.status == StatusCode::SERVICE_UNAVAILABLE.as_u16()
                        && operation.is_repeatable
                        && Instant::now() < deadline =>
                {
                    thread::sleep(RETRY_BACKOFF);
                }
                result => return result,
            }
        }
    }

    /// Requests the pages of a listing one at a time, as the iterator advances. It ends after an error.
    pub fn pages<L: Listing + DeserializeOwned>(
        &self,
        operation: Operation<L>,
    ) -> impl Iterator<Item = Result<Verbatim<L>, AdminError>> {
        let first = operation.verbatim();
        self.follow_pages(first.clone(), move |page| {
            Some(
                first
                    .clone()
                    .with_parameter("page_token", page.next_page_token()?),
            )
        })
    }

    /// Sends `first`, and then the request that `next_after` derives from each response, until there is none or one fails.
    fn follow_pages<T>(
        &self,
        first: Operation<T>,
        mut next_after: impl FnMut(&T) -> Option<Operation<T>>,
    ) -> impl Iterator<Item = Result<T, AdminError>> {
        let mut next = Some(first);
        std::iter::from_fn(move || {
            let page = self.call(&next.take()?);
            next = page.as_ref().ok().and_then(&mut next_after);
            Some(page)
        })
    }

    /// Searches a topic one page at a time, as the iterator advances. It ends after an error. Dropping it cancels the search.
    ///
    /// A page may be empty. Its `errors` list the offsets that the search has skipped.
    pub fn search(
        &self,
        topic: &str,
        mut request: SearchRequest,
    ) -> impl Iterator<Item = Result<SearchPage, AdminError>> {
        self.follow_pages(operations::search_messages(topic, &request), move |page| {
            request.cursor = Some(page.next_cursor.clone()?);
            Some(operations::search_messages(topic, &request))
        })
    }

    /// Traces messages one page at a time, like [`Self::search`]. The `notes` of a page state what it could not examine.
    pub fn trace(
        &self,
        topic: &str,
        mut request: TraceRequest,
    ) -> impl Iterator<Item = Result<TracePage, AdminError>> {
        self.follow_pages(operations::trace_messages(topic, &request), move |page| {
            request.cursor = Some(page.next_cursor.clone()?);
            Some(operations::trace_messages(topic, &request))
        })
    }

    /// Collects the items of all pages of a listing.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub fn list<L: Listing + DeserializeOwned>(
        &self,
        operation: Operation<L>,
    ) -> Result<Vec<Verbatim<L::Item>>, AdminError> {
        let mut items = Vec::new();
        for page in self.pages(operation) {
            items.extend(page?.verbatim_items());
        }
        Ok(items)
    }

    /// Asks each broker in turn for its view of the cluster, since brokers disagree during an outage. Returns the response
    /// with the lowest `rank`, and stops at rank 0. A body of type `T` is accepted with any status.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] if no broker returns a `T`, and errors of the credentials and quotas.
    pub fn call_best<T>(
        &self,
        operation: &Operation<T>,
        rank: impl Fn(&T) -> u8,
    ) -> Result<T, AdminError> {
        let mut responses = Vec::new();
        let mut failures = Vec::new();
        for address in &self.addresses {
            let cause =
                match self.send_until_admitted(address, Outgoing::of(operation), STATUS_TIMEOUT) {
                    Ok(reply) => match operation.decode(&reply.body) {
                        Ok(response) if rank(&response) == 0 => return Ok(response),
                        Ok(response) => {
                            responses.push(response);
                            continue;
                        }
                        Err(error) => match reply.problem() {
                            Some(problem) => FailureCause::Problem(Box::new(problem)),
                            None => FailureCause::Io(ureq::Error::Json(error).into_io()),
                        },
                    },
                    Err(AdminError::Connection { error, .. }) => FailureCause::Io(error),
                    Err(AdminError::InvalidResponse(error)) => FailureCause::Io(error),
                    Err(error) => return Err(error),
                };
            failures.push(BrokerFailure {
                address: address.clone(),
                cause,
            });
        }
        let best = responses.into_iter().min_by_key(rank);
        best.ok_or_else(|| self.unavailable(failures))
    }

    /// Sends a request to one broker, once. Use it to observe failures that [`Self::call`] would hide.
    ///
    /// # Errors
    /// [`AdminError::Connection`], [`AdminError::InvalidResponse`], and errors of the [`Login`]. A response with an error
    /// status is returned as `Ok`.
    pub fn send<T>(
        &self,
        address: &str,
        operation: &Operation<T>,
        timeout: Duration,
    ) -> Result<Reply, AdminError> {
        self.send_once(address, Outgoing::of(operation), timeout)
    }

    fn send_once(
        &self,
        address: &str,
        operation: Outgoing<'_>,
        timeout: Duration,
    ) -> Result<Reply, AdminError> {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(timeout))
            .max_redirects(0)
            .proxy(None);
        let (scheme, config) = match &self.settings.tls {
            Some(tls) => ("https", config.tls_config(tls.clone())),
            None => ("http", config),
        };
        let mut request = Request::builder()
            .method(operation.method)
            .uri(format!("{scheme}://{address}{}", operation.target));
        if let Some(authorization) = self.settings.login.authorization()? {
            let is_protected = self.settings.tls.is_some() || is_loopback(address);
            if !is_protected && !self.settings.allow_plaintext_credentials {
                return Err(AdminError::TlsRequired {
                    address: address.to_owned(),
                });
            }
            request = request.header(header::AUTHORIZATION, authorization);
        }
        if let Some(tag) = operation.if_match {
            request = request.header(header::IF_MATCH, tag);
        }
        let agent = config.build().new_agent();
        let exchange = || match operation.body {
            None => agent.run(request.body(())?),
            Some(body) => {
                let request = request.header(header::CONTENT_TYPE, body.media_type);
                agent.run(request.body(body.bytes.as_slice())?)
            }
        };
        let mut response = exchange().map_err(|error| AdminError::Connection {
            address: address.to_owned(),
            error: error.into_io(),
        })?;

        let status = response.status();
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let seconds = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
        let body = match body.read_to_vec() {
            Ok(body) => body,
            Err(error) if status.is_success() => {
                return Err(AdminError::InvalidResponse(error.into_io()));
            }
            // The status of an error is useful without its body.
            Err(_) => Vec::new(),
        };
        Ok(Reply {
            status,
            retry_after: seconds.map(Duration::from_secs),
            body,
        })
    }

    fn call_first_ready(&self, operation: Outgoing<'_>) -> Result<Vec<u8>, AdminError> {
        let mut failures = Vec::new();
        for address in &self.addresses {
            // The error of the request itself would not show whether the broker has received it.
            if !operation.is_repeatable
                && let Err(AdminError::Connection { address, error }) =
                    self.send(address, &operations::live(), STATUS_TIMEOUT)
            {
                let cause = FailureCause::Io(error);
                failures.push(BrokerFailure { address, cause });
                continue;
            }
            let cause =
                match self.send_until_admitted(address, operation, self.settings.request_timeout) {
                    Ok(reply) if reply.status.is_success() => return Ok(reply.body),
                    Ok(reply) => match reply.require_problem(address)? {
                        problem if problem.kind == "not_ready" => FailureCause::Problem(problem),
                        problem => return Err(AdminError::Rejected(problem)),
                    },
                    Err(AdminError::Connection { error, .. }) if operation.is_repeatable => {
                        FailureCause::Io(error)
                    }
                    Err(error) => return Err(error),
                };
            failures.push(BrokerFailure {
                address: address.clone(),
                cause,
            });
        }
        Err(self.unavailable(failures))
    }

    /// Repeats a request after `Retry-After` while it is throttled. Fails if the broker denies access, as all others would.
    fn send_until_admitted(
        &self,
        address: &str,
        operation: Outgoing<'_>,
        timeout: Duration,
    ) -> Result<Reply, AdminError> {
        let mut waited = Duration::ZERO;
        loop {
            let reply = self.send_once(address, operation, timeout)?;
            match reply.status {
                StatusCode::UNAUTHORIZED => {
                    return Err(self
                        .settings
                        .login
                        .rejected(reply.require_problem(address)?));
                }
                StatusCode::FORBIDDEN => {
                    return Err(AdminError::Forbidden(reply.require_problem(address)?));
                }
                StatusCode::TOO_MANY_REQUESTS => {
                    let retry_after = reply
                        .retry_after
                        .unwrap_or(Duration::from_secs(1))
                        .max(RETRY_BACKOFF);
                    waited = waited.saturating_add(retry_after);
                    if waited > self.settings.throttle_timeout {
                        let problem = reply.require_problem(address)?;
                        return Err(AdminError::Throttled {
                            problem,
                            retry_after,
                        });
                    }
                    thread::sleep(retry_after);
                }
                _ => return Ok(reply),
            }
        }
    }

    fn unavailable(&self, failures: Vec<BrokerFailure>) -> AdminError {
        AdminError::Unavailable {
            failures,
            uses_tls: self.settings.tls.is_some(),
        }
    }
}

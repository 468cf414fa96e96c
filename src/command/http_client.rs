//! The command line's client for the broker HTTP API.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use corelog_client::wire::{DescribeConfigsRequest, DescribeConfigsResource};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::Body;
use ureq::http::{Response, StatusCode, header};

use super::Bootstrap;
use crate::failure::Failure;
use crate::profile::{Profile, tls_remedy};
use crate::signals::runtime;
use crate::table::plain_text;

/// Request timeout. Must exceed the time that a broker waits for the rest of the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for looking up a broker's HTTP address, in milliseconds.
const DISCOVERY_TIMEOUT_MS: u64 = 1_000;
/// The same timeout if a TLS handshake or a login is needed.
const SECURE_DISCOVERY_TIMEOUT_MS: u64 = 5_000;
/// The broker setting that holds the advertised HTTP address.
const HTTP_ADDRESS_SETTING: &str = "corelog.http";
/// The resource type of a broker in DescribeConfigs.
const RESOURCE_BROKER: i8 = 4;
/// Maximum total wait for a request that exceeds a quota.
const THROTTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request is retried during a leadership change.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a request that a broker serves from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for a dead letter of the largest size in which every byte is escaped.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;
/// Delay between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// The `--http` flag.
#[derive(Args, Clone, Debug)]
pub struct HttpAddress {
    /// HTTP addresses of brokers, as a comma-separated list of HOST:PORT that is tried in order.
    /// Discovered through the bootstrap brokers by default.
    #[arg(long, env = "CORELOG_HTTP")]
    http: Option<String>,
}

/// The connection flags of a command that uses only the HTTP API.
#[derive(Args, Clone, Debug)]
pub struct ConnectionArguments {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

impl ConnectionArguments {
    /// Like [`HttpAddress::discover`], but blocking.
    pub fn discover(&self) -> Result<HttpBrokers, Failure> {
        runtime()?.block_on(self.address.discover(&self.bootstrap))
    }

    /// Connects over the Kafka protocol.
    pub async fn connect(&self) -> Result<Client, Failure> {
        self.bootstrap.connect().await
    }

    /// The effective profile.
    pub fn profile(&self) -> Result<Profile, Failure> {
        self.address.profile(&self.bootstrap)
    }
}

/// The HTTP addresses of a cluster, and the credentials for them.
#[derive(Clone, Debug)]
pub struct HttpBrokers {
    addresses: Vec<String>,
    profile: Profile,
}

impl HttpAddress {
    fn profile(&self, bootstrap: &Bootstrap) -> Result<Profile, Failure> {
        let mut profile = bootstrap.profile()?.clone();
        profile.http = self.http.clone().or(profile.http);
        Ok(profile)
    }

    /// Returns the configured addresses, or discovers them over the Kafka protocol.
    pub async fn discover(&self, bootstrap: &Bootstrap) -> Result<HttpBrokers, Failure> {
        let profile = self.profile(bootstrap)?;
        let addresses = match &profile.http {
            Some(configured) => super::parse_addresses("--http", configured, 8080)?,
            None => fetch_http_addresses(bootstrap).await?,
        };
        Ok(HttpBrokers { addresses, profile })
    }
}

async fn fetch_http_addresses(bootstrap: &Bootstrap) -> Result<Vec<String>, Failure> {
    let brokers = bootstrap.connect().await?.metadata().brokers().clone();
    let mut settings = bootstrap.client_settings()?;
    settings.connect_timeout_ms = match (&settings.tls, &settings.credentials) {
        (None, None) => DISCOVERY_TIMEOUT_MS,
        _ => SECURE_DISCOVERY_TIMEOUT_MS,
    };
    settings.request_timeout_ms = settings.connect_timeout_ms;
    for address in brokers.values() {
        bootstrap
            .profile()?
            .check_destination(&address.host_port())?;
    }
    // Query the brokers concurrently, because some may be down.
    let lookups = brokers.iter().map(|(id, address)| {
        tokio::spawn(fetch_http_address(
            *id,
            address.host_port(),
            settings.clone(),
        ))
    });
    let mut addresses = Vec::new();
    for lookup in lookups.collect::<Vec<_>>() {
        addresses.extend(lookup.await.ok().flatten());
    }
    if addresses.is_empty() {
        Err(Failure::new(
            "no broker responded at its advertised Kafka address; pass an HTTP address with --http HOST:PORT",
        ))
    } else {
        Ok(addresses)
    }
}

/// Fetches the HTTP address that a broker advertises, the only broker setting that needs no ACL.
async fn fetch_http_address(
    broker: i32,
    kafka: String,
    settings: ClientSettings,
) -> Option<String> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: RESOURCE_BROKER,
            resource_name: broker.to_string().as_str().into(),
            configuration_keys: Some(vec![HTTP_ADDRESS_SETTING.into()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let mut client = Client::connect(&kafka, settings).await.ok()?;
    let configs = client.call(&request).await.ok()?.results.pop()?.configs;
    let setting = configs
        .into_iter()
        .find(|setting| setting.name.as_str() == HTTP_ADDRESS_SETTING)?;
    Some(setting.value?.to_string())
}

/// An error response body (RFC 9457).
#[derive(Debug, Deserialize)]
struct Problem {
    #[serde(rename = "type")]
    kind: String,
    title: String,
    detail: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum BodyOrProblem<T> {
    Body(T),
    Problem(Problem),
}

impl Problem {
    /// Formats the error with a command-line remedy, if one is known.
    fn into_message(self) -> String {
        let message = self.detail.unwrap_or(self.title);
        let remedy = match self.kind.as_str() {
            "unknown_topic_or_partition" => {
                return "no such topic or partition; `corelog topic list` shows the topics and their \
                 partition counts (partitions are numbered from 0)"
                    .to_owned();
            }
            "group_id_not_found" => "`corelog group list` shows the existing groups",
            "not_paused" => "`corelog group paused` shows the paused keys",
            "non_empty_group" => "stop its consumers first, and let their leases expire",
            "unknown_tenant" => "`corelog tenant list` shows the existing tenants",
            "unknown_user" => "`corelog user list` shows the existing users",
            _ if message.contains("requires TLS") => "pass --profile, --ca-file or --tls",
            _ => return message,
        };
        format!("{message}; {remedy}")
    }
}

impl HttpBrokers {
    /// Sends a `GET` and decodes the JSON response.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        decode_response(self.send_with_retry("GET", path, None)?)
    }

    /// Fetches all pages of a collection, such as `users`.
    pub fn list(&self, collection: &str) -> Result<Vec<Value>, Failure> {
        self.pages(
            &format!("/v1/{collection}"),
            Value::Null,
            collection,
            usize::MAX,
        )
    }

    /// Collects the array `field` of each page, until there are more than `limit` items. The non-null
    /// fields of `query` are the query parameters.
    pub fn pages(
        &self,
        path: &str,
        query: Value,
        field: &str,
        limit: usize,
    ) -> Result<Vec<Value>, Failure> {
        self.inspect_pages(path, query, field, limit, |_| {})
    }

    /// Like [`Self::pages`], and passes each page to `inspect`.
    pub fn inspect_pages(
        &self,
        path: &str,
        mut query: Value,
        field: &str,
        limit: usize,
        inspect: impl Fn(&Value),
    ) -> Result<Vec<Value>, Failure> {
        let mut items = Vec::new();
        loop {
            let mut target = path.to_owned();
            for (name, value) in query
                .as_object()
                .into_iter()
                .flatten()
                .filter(|(_, value)| !value.is_null())
            {
                let separator = if target == path { '?' } else { '&' };
                target += &format!(
                    "{separator}{name}={}",
                    encode_path_segment(&plain_text(value))
                );
            }
            let page: Value = self.get(&target)?;
            inspect(&page);
            items.extend(page[field].as_array().into_iter().flatten().cloned());
            match page["next_page_token"].as_str() {
                Some(token) if items.len() <= limit => query["page_token"] = token.into(),
                _ => return Ok(items),
            }
        }
    }

    /// Sends a `GET` to one broker and returns the body as text.
    pub fn get_text(&self, address: &str, path: &str) -> Result<String, Failure> {
        let broker = Self {
            addresses: vec![address.to_owned()],
            profile: self.profile.clone(),
        };
        let text = broker
            .send_with_retry("GET", path, None)?
            .body_mut()
            .read_to_string();
        text.map_err(|error| Failure::new(format!("failed to read the broker's response: {error}")))
    }

    /// Sends a `GET` to each broker in turn and returns the response with the lowest `rank`, stopping at rank 0.
    /// Brokers disagree during an outage. A body of type `T` is also accepted with status 503.
    pub fn get_best<T: DeserializeOwned>(
        &self,
        path: &str,
        rank: impl Fn(&T) -> u8,
    ) -> Result<T, Failure> {
        let (mut responses, mut errors) = (Vec::new(), Vec::new());
        for address in &self.addresses {
            let response = self.send(address, "GET", path, None, STATUS_TIMEOUT)?;
            match response.and_then(|mut response| response.body_mut().read_json()) {
                Ok(BodyOrProblem::Body(body)) if rank(&body) == 0 => return Ok(body),
                Ok(BodyOrProblem::Body(body)) => responses.push(body),
                Ok(BodyOrProblem::Problem(problem)) => {
                    errors.push((address, io::Error::other(problem.into_message())));
                }
                Err(error) => errors.push((address, error.into_io())),
            }
        }
        responses
            .into_iter()
            .min_by_key(rank)
            .ok_or_else(|| self.no_usable_broker(&errors))
    }

    /// Sends a `POST` and decodes the JSON response.
    pub fn post_json<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, Failure> {
        decode_response(self.send_with_retry("POST", path, Some(body))?)
    }

    /// Sends a `POST` and ignores the response body.
    pub fn post(&self, path: &str, body: &Value) -> Result<(), Failure> {
        self.send_with_retry("POST", path, Some(body)).map(drop)
    }

    /// Sends a `PATCH` and decodes the JSON response.
    pub fn patch_json<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, Failure> {
        decode_response(self.send_with_retry("PATCH", path, Some(body))?)
    }

    /// Sends a `PATCH` and ignores the response body.
    pub fn patch(&self, path: &str, body: &Value) -> Result<(), Failure> {
        self.send_with_retry("PATCH", path, Some(body)).map(drop)
    }

    /// Sends a `DELETE`.
    pub fn delete(&self, path: &str) -> Result<(), Failure> {
        self.send_with_retry("DELETE", path, None).map(drop)
    }

    /// Tries the brokers in order, and retries while the cluster is unavailable, as during failover.
    fn send_with_retry(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response<Body>, Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        'retry: loop {
            let mut errors = Vec::new();
            for address in &self.addresses {
                let mut response = match self.send(address, method, path, body, REQUEST_TIMEOUT)? {
                    Ok(response) if response.status().is_success() => return Ok(response),
                    Ok(response) => response,
                    Err(error) => {
                        errors.push((address, error.into_io()));
                        continue;
                    }
                };
                let problem = read_problem(address, &mut response)?;
                if problem.kind == "not_ready" {
                    errors.push((address, io::Error::other(problem.into_message())));
                } else if response.status() == StatusCode::SERVICE_UNAVAILABLE
                    && Instant::now() < deadline
                {
                    thread::sleep(RETRY_BACKOFF);
                    continue 'retry;
                } else {
                    return Err(Failure::new(problem.into_message()));
                }
            }
            return Err(self.no_usable_broker(&errors));
        }
    }

    /// Sends a request to one broker, and repeats it after `Retry-After` while it is throttled. The
    /// inner error concerns only this broker, and the outer error all of them.
    fn send(
        &self,
        address: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<Result<Response<Body>, ureq::Error>, Failure> {
        self.profile.check_destination(address)?;
        let mut waited = Duration::ZERO;
        loop {
            let mut response = match self
                .profile
                .http_access()?
                .send(address, method, path, body, timeout)
            {
                Ok(response) => response,
                Err(error) => return Ok(Err(error)),
            };
            let remedy = match (response.status(), &self.profile.user) {
                (StatusCode::UNAUTHORIZED, Some(user)) => {
                    format!("check the password of user {user}")
                }
                (StatusCode::UNAUTHORIZED, None) if self.profile.has_login() => {
                    "check that the token is valid and names an existing user".into()
                }
                (StatusCode::UNAUTHORIZED, None) => {
                    "pass credentials with --profile or CORELOG_PROFILE".into()
                }
                (StatusCode::FORBIDDEN, _) => "`corelog whoami` shows your user and role".into(),
                (StatusCode::TOO_MANY_REQUESTS, _) => {
                    let seconds = response.headers().get(header::RETRY_AFTER);
                    let seconds = seconds.and_then(|value| value.to_str().ok()?.parse().ok());
                    let delay = Duration::from_secs(seconds.unwrap_or(1)).max(RETRY_BACKOFF);
                    waited = waited.saturating_add(delay);
                    if waited <= THROTTLE_TIMEOUT {
                        // The connection counts toward the tenant's quota.
                        drop(response);
                        thread::sleep(delay);
                        continue;
                    }
                    format!("retry in {delay:?}; `corelog quota describe` shows the limits")
                }
                _ => return Ok(Ok(response)),
            };
            let message = read_problem(address, &mut response)?.into_message();
            return Err(Failure::new(format!("{message}; {remedy}")));
        }
    }

    fn no_usable_broker(&self, errors: &[(&String, io::Error)]) -> Failure {
        let remedy = errors.iter().find_map(|(_, error)| tls_remedy(error));
        let is_refused = errors
            .iter()
            .all(|(_, error)| error.kind() == io::ErrorKind::ConnectionRefused);
        let tls_hint = if is_refused || remedy.is_some() {
            ""
        } else if self.profile.uses_tls() {
            ", or pass --tls=false if the port does not use TLS"
        } else {
            ", or pass --profile or --tls if the port requires TLS"
        };
        let remedy = remedy.unwrap_or(
            "specify one with --http HOST:PORT, using the HTTP port (8080 by default) rather than the Kafka port",
        );
        let errors: Vec<_> = errors
            .iter()
            .map(|(address, error)| format!("{address}: {error}"))
            .collect();
        Failure::new(format!(
            "no broker is available over HTTP ({}); {remedy}{tls_hint}",
            errors.join(", ")
        ))
    }
}

fn read_problem(address: &str, response: &mut Response<Body>) -> Result<Problem, Failure> {
    let text = response.body_mut().read_to_string().unwrap_or_default();
    serde_json::from_str(&text).map_err(|_| {
        let line = text.split(char::is_control).next().unwrap_or_default();
        Failure::new(format!(
            "{address} returned {}: {line:.200}",
            response.status()
        ))
    })
}

fn decode_response<T: DeserializeOwned>(mut response: Response<Body>) -> Result<T, Failure> {
    let body = response
        .body_mut()
        .with_config()
        .limit(RESPONSE_BYTES_MAX)
        .read_json();
    body.map_err(|error| Failure::new(format!("failed to read the broker's response: {error}")))
}

/// Percent-encodes a name for use as a URL path segment.
pub fn encode_path_segment(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

//! The command line's client for the broker HTTP API.

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::tokio::Client;
use corelog_client::transport::ClientSettings;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};

use super::Bootstrap;
use crate::failure::Failure;

/// Request timeout. Must exceed the time that a broker waits for the rest of the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for looking up a broker's HTTP address, in milliseconds.
const DISCOVERY_TIMEOUT_MS: u64 = 1_000;
/// How long a request is retried during a leadership change.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a request that a broker serves from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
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

/// The HTTP addresses of a cluster.
#[derive(Clone, Debug)]
pub struct HttpBrokers(Vec<String>);

impl HttpAddress {
    /// Returns the configured addresses, or discovers them over the Kafka protocol.
    pub async fn discover(&self, bootstrap: &Bootstrap) -> Result<HttpBrokers, Failure> {
        if let Some(configured) = &self.http {
            return super::parse_addresses("--http", configured, 8080).map(HttpBrokers);
        }
        let client = bootstrap.connect().await?;
        let brokers = client.metadata().brokers().iter();
        // Query the brokers concurrently, because some may be down.
        let lookups =
            brokers.map(|(id, address)| tokio::spawn(fetch_http_address(*id, address.host_port())));
        let mut addresses = Vec::new();
        for lookup in lookups.collect::<Vec<_>>() {
            addresses.extend(lookup.await.ok().flatten());
        }
        match addresses.is_empty() {
            false => Ok(HttpBrokers(addresses)),
            true => Err(Failure::new(
                "no broker responded at its advertised Kafka address; pass an HTTP address with --http HOST:PORT",
            )),
        }
    }
}

/// Fetches the HTTP address that a broker advertises.
async fn fetch_http_address(broker: i32, kafka: String) -> Option<String> {
    let settings = ClientSettings {
        connect_timeout_ms: DISCOVERY_TIMEOUT_MS,
        request_timeout_ms: DISCOVERY_TIMEOUT_MS,
        ..ClientSettings::default()
    };
    let mut client = Client::connect(&kafka, settings).await.ok()?;
    let settings = client.broker_settings(broker).await.ok()?;
    let mut settings = settings.into_iter();
    settings.find(|(name, _)| name == "corelog.http")?.1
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
            "non_empty_group" => "stop its consumers first",
            _ => return message,
        };
        format!("{message}: {remedy}")
    }
}

impl HttpBrokers {
    /// Sends a `GET` and decodes the JSON response.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        decode_response(
            self.send_with_retry(|agent, base| agent.get(format!("{base}{path}")).call())?,
        )
    }

    /// Sends a `GET` to each broker in turn and returns the response with the lowest `rank`, stopping at rank 0.
    /// Brokers disagree during an outage. A body of type `T` is accepted with any HTTP status.
    pub fn get_best<T: DeserializeOwned>(
        &self,
        path: &str,
        rank: impl Fn(&T) -> u8,
    ) -> Result<T, Failure> {
        let agent = agent(STATUS_TIMEOUT);
        let (mut responses, mut errors) = (Vec::new(), Vec::new());
        for address in &self.0 {
            let response = agent.get(format!("http://{address}{path}")).call();
            match response.and_then(|mut response| response.body_mut().read_json()) {
                Ok(BodyOrProblem::Body(body)) if rank(&body) == 0 => return Ok(body),
                Ok(BodyOrProblem::Body(body)) => responses.push(body),
                Ok(BodyOrProblem::Problem(problem)) => {
                    errors.push(format!("{address}: {}", problem.into_message()))
                }
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        responses
            .into_iter()
            .min_by_key(rank)
            .ok_or_else(|| no_usable_broker(&errors))
    }

    /// Sends a `POST` and decodes the JSON response.
    pub fn post_json<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, Failure> {
        decode_response(
            self.send_with_retry(|agent, base| {
                agent.post(format!("{base}{path}")).send_json(body)
            })?,
        )
    }

    /// Sends a `DELETE`.
    pub fn delete(&self, path: &str) -> Result<(), Failure> {
        self.send_with_retry(|agent, base| agent.delete(format!("{base}{path}")).call())
            .map(drop)
    }

    /// Sends a `PATCH` with a JSON body.
    pub fn patch(&self, path: &str, body: &Value) -> Result<(), Failure> {
        self.send_with_retry(|agent, base| agent.patch(format!("{base}{path}")).send_json(body))
            .map(drop)
    }

    /// Sends a `POST` that has no response body.
    pub fn post(&self, path: &str, body: &Value) -> Result<(), Failure> {
        self.send_with_retry(|agent, base| agent.post(format!("{base}{path}")).send_json(body))
            .map(drop)
    }

    fn send_with_retry(
        &self,
        send: impl Fn(&Agent, &str) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.send_once(&send) {
                Err((true, _)) if Instant::now() < deadline => thread::sleep(RETRY_BACKOFF),
                response => return response.map_err(|(_, failure)| failure),
            }
        }
    }

    /// Tries each broker once. The flag in the error is true if the failure is retriable, as during
    /// failover from a crashed broker.
    fn send_once(
        &self,
        send: impl Fn(&Agent, &str) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, (bool, Failure)> {
        let agent = agent(REQUEST_TIMEOUT);
        let mut errors = Vec::new();
        for address in &self.0 {
            match send(&agent, &format!("http://{address}")) {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(mut response) => {
                    let status = response.status();
                    let problem = response.body_mut().read_json::<Problem>();
                    let is_starting = problem
                        .as_ref()
                        .is_ok_and(|problem| problem.kind == "not_ready");
                    let is_retriable = status == StatusCode::SERVICE_UNAVAILABLE && problem.is_ok();
                    let message = problem.map_or_else(
                        |_| format!("{address} returned {status}"),
                        Problem::into_message,
                    );
                    if !is_starting {
                        return Err((is_retriable, Failure::new(message)));
                    }
                    errors.push(format!("{address}: {message}"));
                }
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        Err((false, no_usable_broker(&errors)))
    }
}

fn no_usable_broker(errors: &[String]) -> Failure {
    Failure::new(format!(
        "no broker is available over HTTP ({}); specify one with --http HOST:PORT, using the \
         HTTP port (8080 by default) rather than the Kafka port",
        errors.join(", ")
    ))
}

fn decode_response<T: DeserializeOwned>(mut response: Response<Body>) -> Result<T, Failure> {
    let body = response.body_mut().read_json();
    body.map_err(|error| Failure::new(format!("failed to read the broker's response: {error}")))
}

/// Sends a `GET` to one broker and returns the body as text.
pub fn get_text(address: &str, path: &str) -> Result<String, Failure> {
    HttpBrokers(vec![address.to_owned()])
        .send_with_retry(|agent, base| agent.get(format!("{base}{path}")).call())?
        .body_mut()
        .read_to_string()
        .map_err(|error| Failure::new(format!("failed to read the broker's response: {error}")))
}

/// Percent-encodes a name for use as a URL path segment.
pub fn encode_path_segment(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Creates an HTTP client that connects directly, ignoring proxy environment variables.
pub fn agent(timeout: Duration) -> Agent {
    let settings = Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(timeout))
        .proxy(None);
    settings.build().new_agent()
}

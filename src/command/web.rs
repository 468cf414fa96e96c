//! What the command line asks of a broker over HTTP.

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

/// Longer than a broker waits for the rest of its cluster.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a broker may take to say where it is reached over HTTP, in milliseconds.
const ADDRESS_PATIENCE_MS: u64 = 1_000;
/// So long a cluster that changes its leaders is asked again.
const CHANGE_PATIENCE: Duration = Duration::from_secs(15);
/// Timeout for a request that a broker serves from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The rest in between.
const CHANGE_REST: Duration = Duration::from_millis(250);

/// Which broker to ask over HTTP.
#[derive(Args, Clone, Debug)]
pub struct HttpAddress {
    /// Brokers to ask over HTTP, the first that answers: HOST:PORT, or several separated by commas. Without it the
    /// bootstrap brokers tell.
    #[arg(long, env = "CORELOG_HTTP")]
    http: Option<String>,
}

/// Where a cluster is reached over HTTP.
#[derive(Clone, Debug)]
pub struct HttpBrokers(Vec<String>);

impl HttpAddress {
    /// The addresses given, or those that the brokers of the cluster tell.
    pub async fn find(&self, bootstrap: &Bootstrap) -> Result<HttpBrokers, Failure> {
        if let Some(given) = &self.http {
            return super::parse_addresses("--http", given).map(HttpBrokers);
        }
        let client = bootstrap.connect().await?;
        let brokers = client.metadata().brokers().iter();
        // Side by side: some of them may be down.
        let asked = brokers.map(|(id, address)| tokio::spawn(http_of(*id, address.host_port())));
        let mut found = Vec::new();
        for told in asked.collect::<Vec<_>>() {
            found.extend(told.await.ok().flatten());
        }
        match found.is_empty() {
            false => Ok(HttpBrokers(found)),
            true => Err(Failure::new(
                "no broker responded at its advertised Kafka address; pass an HTTP address with --http HOST:PORT",
            )),
        }
    }
}

/// Where a broker says that it is reached over HTTP.
async fn http_of(broker: i32, kafka: String) -> Option<String> {
    let settings = ClientSettings {
        connect_timeout_ms: ADDRESS_PATIENCE_MS,
        request_timeout_ms: ADDRESS_PATIENCE_MS,
        ..ClientSettings::default()
    };
    let mut client = Client::connect(&kafka, settings).await.ok()?;
    let settings = client.broker_settings(broker).await.ok()?;
    let mut settings = settings.into_iter();
    settings.find(|(name, _)| name == "corelog.http")?.1
}

/// What a refusal says (RFC 9457).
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
    /// What is wrong, and what to do about it on a command line.
    fn told(self) -> String {
        let told = self.detail.unwrap_or(self.title);
        let remedy = match self.kind.as_str() {
            "unknown_topic_or_partition" => {
                return "there is no such topic, or no such partition of it: `corelog topic list` shows the topics and how many \
                        partitions each has, counted from 0"
                    .to_owned();
            }
            "group_id_not_found" => "`corelog group list` shows what there is",
            "non_empty_group" => "stop its consumers first",
            _ => return told,
        };
        format!("{told}: {remedy}")
    }
}

impl HttpBrokers {
    /// The answer to a `GET`.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        read(self.ask(|agent, base| agent.get(format!("{base}{path}")).call())?)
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
                    errors.push(format!("{address}: {}", problem.told()))
                }
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        responses
            .into_iter()
            .min_by_key(rank)
            .ok_or_else(|| no_usable_broker(&errors))
    }

    /// The answer to a `POST` with this body.
    pub fn post_for<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, Failure> {
        read(self.ask(|agent, base| agent.post(format!("{base}{path}")).send_json(body))?)
    }

    /// Has what is at this path deleted.
    pub fn delete(&self, path: &str) -> Result<(), Failure> {
        self.ask(|agent, base| agent.delete(format!("{base}{path}")).call())
            .map(drop)
    }

    /// Changes what is at this path.
    pub fn patch(&self, path: &str, body: &Value) -> Result<(), Failure> {
        self.ask(|agent, base| agent.patch(format!("{base}{path}")).send_json(body))
            .map(drop)
    }

    /// Sends a body that is answered without one.
    pub fn post(&self, path: &str, body: &Value) -> Result<(), Failure> {
        self.ask(|agent, base| agent.post(format!("{base}{path}")).send_json(body))
            .map(drop)
    }

    fn ask(
        &self,
        send: impl Fn(&Agent, &str) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, Failure> {
        let give_up = Instant::now() + CHANGE_PATIENCE;
        loop {
            match self.ask_once(&send) {
                Err((true, _)) if Instant::now() < give_up => thread::sleep(CHANGE_REST),
                answer => return answer.map_err(|(_, failure)| failure),
            }
        }
    }

    /// A failure comes with whether it may pass: others may be about to take over from a broker that has just died.
    fn ask_once(
        &self,
        send: impl Fn(&Agent, &str) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, (bool, Failure)> {
        let agent = agent(PATIENCE);
        let mut unreached = Vec::new();
        for address in &self.0 {
            match send(&agent, &format!("http://{address}")) {
                Ok(answer) if answer.status().is_success() => return Ok(answer),
                Ok(mut refused) => {
                    let status = refused.status();
                    let problem = refused.body_mut().read_json::<Problem>();
                    let is_starting = problem
                        .as_ref()
                        .is_ok_and(|problem| problem.kind == "not_ready");
                    let may_pass = status == StatusCode::SERVICE_UNAVAILABLE && problem.is_ok();
                    let why = problem
                        .map_or_else(|_| format!("{address} answered {status}"), Problem::told);
                    if !is_starting {
                        return Err((may_pass, Failure::new(why)));
                    }
                    unreached.push(format!("{address}: {why}"));
                }
                Err(error) => unreached.push(format!("{address}: {error}")),
            }
        }
        Err((false, no_usable_broker(&unreached)))
    }
}

fn no_usable_broker(errors: &[String]) -> Failure {
    Failure::new(format!(
        "no broker is available over HTTP ({}); name one with --http HOST:PORT, whose port is 8080 by default and not Kafka's",
        errors.join(", ")
    ))
}

fn read<T: DeserializeOwned>(mut answer: Response<Body>) -> Result<T, Failure> {
    let body = answer.body_mut().read_json();
    body.map_err(|error| Failure::new(format!("the broker's answer: {error}")))
}

/// The text that one broker answers.
pub fn text_at(address: &str, path: &str) -> Result<String, Failure> {
    HttpBrokers(vec![address.to_owned()])
        .ask(|agent, base| agent.get(format!("{base}{path}")).call())?
        .body_mut()
        .read_to_string()
        .map_err(|error| Failure::new(format!("the broker's answer: {error}")))
}

/// A name as a part of a path.
pub fn in_path(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Asks nobody but whom it is told to, whatever the environment says of proxies.
pub fn agent(patience: Duration) -> Agent {
    let settings = Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(patience))
        .proxy(None);
    settings.build().new_agent()
}

//! HTTP requests that count the errors that they receive.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::admin::{AdminClient, AdminError, AdminSettings, Login};
use corelog_client::api::payloads::SignedToken;
use corelog_client::api::problem::{Problem, Retry};
use corelog_client::api::topics::CreateTopicRequest;
use corelog_client::api::{Operation, Raw, SIGNED_PATH_PREFIX, operations};
use corelog_tools::Error;

/// Longer than any election, so that a request is rarely abandoned.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a condition that takes seconds on an idle machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls `probe` until it returns a value. `subject` completes "waiting for".
pub async fn wait_for<T>(
    subject: &str,
    probe: impl AsyncFnMut() -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    wait_within(WAIT_TIMEOUT, subject, probe).await
}

/// Like [`wait_for`], with another timeout.
pub async fn wait_within<T>(
    timeout: Duration,
    subject: &str,
    mut probe: impl AsyncFnMut() -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let started_at = Instant::now();
    loop {
        if let Some(value) = probe().await? {
            return Ok(value);
        }
        if started_at.elapsed() > timeout {
            let seconds = timeout.as_secs();
            return Err(Error::new(format!(
                "timed out after {seconds} s waiting for {subject}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls `condition` until it holds.
pub async fn wait_until(
    subject: &str,
    mut condition: impl AsyncFnMut() -> Result<bool, Error>,
) -> Result<(), Error> {
    wait_for(subject, async || Ok(condition().await?.then_some(()))).await
}

/// A request for a topic with these settings.
pub fn topic_request(name: &str, partitions: u32, settings: &[(&str, &str)]) -> CreateTopicRequest {
    let settings = settings
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()));
    CreateTopicRequest {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: None,
        settings: settings.collect(),
    }
}

/// The failed requests of some clients.
#[derive(Debug, Default)]
pub struct HttpErrors {
    /// Error responses, by problem type.
    pub by_type: BTreeMap<String, u64>,
    /// Requests that may have reached a broker, and got no response.
    pub unanswered: u64,
    /// The latest failure, for error messages.
    pub last: Option<String>,
}

/// A response, or with status 0 the reason why there was none.
#[derive(Debug)]
pub struct Reply<T> {
    pub status: u16,
    pub body: String,
    /// The decoded body of a success.
    pub content: Option<T>,
    /// The decoded body of an error.
    pub problem: Option<Problem>,
}

impl<T> Reply<T> {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The problem type, or an empty string.
    pub fn error_type(&self) -> &str {
        self.problem.as_ref().map_or("", |problem| &problem.kind)
    }

    pub fn is_retriable(&self) -> bool {
        let is_final = |problem: &Problem| problem.retry == Retry::Never;
        !self.is_success() && !self.problem.as_ref().is_some_and(is_final)
    }

    /// Fails unless the response is an error of this type.
    pub fn require_error(&self, error_type: &str) -> Result<(), Error> {
        if self.error_type() == error_type {
            Ok(())
        } else {
            Err(Error::new(format!(
                "expected the error {error_type}, but got status {}: {:.300}",
                self.status, self.body
            )))
        }
    }
}

/// The HTTP API of one broker, as one user.
#[derive(Clone)]
pub struct Api {
    pub access: AdminSettings,
    pub address: String,
    pub errors: Rc<RefCell<HttpErrors>>,
}

impl Api {
    /// Sends a request once.
    pub async fn send<T: 'static>(&self, operation: &Operation<T>) -> Reply<T> {
        let client = AdminClient::new(Vec::new(), self.access.clone());
        let address = self.address.clone();
        let request = operation.clone();
        let exchange =
            tokio::task::spawn_blocking(move || client.send(&address, &request, REQUEST_TIMEOUT));
        let result = exchange.await;
        let is_refused = matches!(&result, Ok(Err(AdminError::Connection { error, .. }))
            if error.kind() == std::io::ErrorKind::ConnectionRefused);
        let unanswered = |reason: String| Reply {
            status: 0,
            body: reason,
            content: None,
            problem: None,
        };
        let reply = match result {
            Ok(Ok(reply)) => Reply {
                status: reply.status.as_u16(),
                body: String::from_utf8_lossy(&reply.body).into_owned(),
                content: if reply.status.is_success() {
                    operation.decode(&reply.body).ok()
                } else {
                    None
                },
                problem: if !reply.status.is_success() {
                    reply.problem()
                } else {
                    None
                },
            },
            Ok(Err(error)) => unanswered(error.to_string()),
            Err(error) => unanswered(error.to_string()),
        };
        if !reply.is_success() {
            let mut errors = self.errors.borrow_mut();
            errors.last = Some(failure(operation, &reply));
            match reply.status {
                0 => errors.unanswered += u64::from(!is_refused),
                _ => *errors.by_type.entry(reply.error_type().into()).or_default() += 1,
            }
        }
        reply
    }

    /// Repeats a request until it succeeds or fails permanently.
    pub async fn retry<T: 'static>(&self, operation: &Operation<T>) -> Result<Reply<T>, Error> {
        let subject = format!("{} {}", operation.method(), operation.target());
        wait_for(&subject, async || {
            let reply = self.send(operation).await;
            Ok((!reply.is_retriable()).then_some(reply))
        })
        .await
    }

    /// Like [`Api::retry`], but fails unless the request succeeds.
    pub async fn call<T: 'static>(&self, operation: &Operation<T>) -> Result<T, Error> {
        self.call_all(operation, |_| 0).await
    }

    /// Like [`Api::call`], for a request with several items. It also fails if the response counts `failed` items.
    pub async fn call_all<T: 'static>(
        &self,
        operation: &Operation<T>,
        failed: fn(&T) -> usize,
    ) -> Result<T, Error> {
        let reply = self.retry(operation).await?;
        let error = Error::new(failure(operation, &reply));
        reply
            .content
            .filter(|content| failed(content) == 0)
            .ok_or(error)
    }

    /// Publishes a raw payload to partition 0, and returns its offset.
    pub async fn publish_payload(
        &self,
        topic: &str,
        message_id: Option<u64>,
        payload: &str,
    ) -> Result<u64, Error> {
        let mut operation =
            operations::publish_payload(topic, payload.into()).with_parameter("partition", "0");
        if let Some(id) = message_id {
            operation = operation.with_parameter("message_id", &id.to_string());
        }
        wait_for(&format!("a publish to {topic}"), async || {
            let response = self.send(&operation).await.content;
            Ok(response.and_then(|response| response.messages.first()?.offset))
        })
        .await
    }

    /// Uploads `payload` to a signed URL of this broker.
    pub async fn upload(&self, url: &str, payload: &str) -> Reply<()> {
        let operation = operations::put_object(&signed_token(url), &Raw(payload.into()));
        self.anonymous().send(&operation).await
    }

    /// Downloads a payload from a signed URL of this broker.
    pub async fn download(&self, url: &str) -> Reply<Raw> {
        let operation = operations::get_object(&signed_token(url));
        self.anonymous().send(&operation).await
    }

    fn anonymous(&self) -> Self {
        let mut anonymous = self.clone();
        anonymous.access.login = Login::Anonymous;
        anonymous
    }

    /// Deletes a topic. A failure leaves only a little data behind, so it is ignored.
    pub async fn delete_topic(&self, name: &str) {
        self.send(&operations::delete_topic(name)).await;
    }

    /// Deletes a group, and ignores a failure.
    pub async fn delete_group(&self, name: &str) {
        self.send(&operations::delete_group(name)).await;
    }
}

fn signed_token(url: &str) -> SignedToken {
    let (_, token) = url.split_once(SIGNED_PATH_PREFIX).unwrap_or_default();
    SignedToken(token.to_owned())
}

fn failure<T>(operation: &Operation<T>, reply: &Reply<T>) -> String {
    format!(
        "{} {} failed with status {}: {:.300}",
        operation.method(),
        operation.target(),
        reply.status,
        reply.body
    )
}

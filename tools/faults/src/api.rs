//! HTTP requests that count the errors that they receive.
//!
//! The fault matrix checks the JSON that other languages see, and sends invalid requests, so it does not use the broker's types.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::admin::{AdminClient, AdminError, AdminSettings, Login};
use corelog_client::api::{Body, Operation};
use corelog_tools::Error;
use serde_json::Value;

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

/// The items of a JSON array, or none for any other value.
pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// A JSON integer, or 0 for any other value.
pub fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// A JSON string, or an empty one for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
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
pub struct Reply {
    pub status: u16,
    pub body: String,
    /// Null unless the body is JSON.
    pub json: Value,
}

impl Reply {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The problem type, or an empty string.
    pub fn error_type(&self) -> &str {
        if self.is_success() {
            ""
        } else {
            text(&self.json["type"])
        }
    }

    pub fn is_retriable(&self) -> bool {
        !self.is_success() && self.json["retry"] != "never"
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
    /// Sends a request once, with the media type and the bytes of its body.
    pub async fn send_bytes(
        &self,
        method: &'static str,
        path: &str,
        body: Option<(&'static str, Vec<u8>)>,
    ) -> Reply {
        let client = AdminClient::new(Vec::new(), self.access.clone());
        let address = self.address.clone();
        let body = body.map(|(media_type, bytes)| Body { media_type, bytes });
        let operation = Operation::raw(method, path.to_owned(), body);
        let exchange =
            tokio::task::spawn_blocking(move || client.send(&address, &operation, REQUEST_TIMEOUT));
        let result = exchange.await;
        let is_refused = matches!(&result, Ok(Err(AdminError::Connection { error, .. }))
            if error.kind() == std::io::ErrorKind::ConnectionRefused);
        let (status, body) = match result {
            Ok(Ok(reply)) => (
                reply.status.as_u16(),
                String::from_utf8_lossy(&reply.body).into_owned(),
            ),
            Ok(Err(error)) => (0, error.to_string()),
            Err(error) => (0, error.to_string()),
        };
        let json = body.parse().unwrap_or_default();
        let reply = Reply { status, body, json };
        if !reply.is_success() {
            let mut errors = self.errors.borrow_mut();
            errors.last = Some(format!("{method} {path}: {status} {:.300}", reply.body));
            match status {
                0 => errors.unanswered += u64::from(!is_refused),
                _ => *errors.by_type.entry(reply.error_type().into()).or_default() += 1,
            }
        }
        reply
    }

    /// Sends a request once. A null `body` is omitted.
    pub async fn send(&self, method: &'static str, path: &str, body: &Value) -> Reply {
        let body = (!body.is_null()).then(|| ("application/json", body.to_string().into_bytes()));
        self.send_bytes(method, path, body).await
    }

    /// Repeats a request until it succeeds or fails permanently.
    pub async fn retry(
        &self,
        method: &'static str,
        path: &str,
        body: &Value,
    ) -> Result<Reply, Error> {
        wait_for(&format!("{method} {path}"), async || {
            let reply = self.send(method, path, body).await;
            Ok((!reply.is_retriable()).then_some(reply))
        })
        .await
    }

    /// Like [`Api::retry`], but fails unless all items of the request succeed.
    pub async fn call(
        &self,
        method: &'static str,
        path: &str,
        body: &Value,
    ) -> Result<Value, Error> {
        let reply = self.retry(method, path, body).await?;
        if !reply.is_success() || number(&reply.json["failed"]) > 0 {
            return Err(Error::new(format!(
                "{method} {path} failed with status {}: {:.300}",
                reply.status, reply.body
            )));
        }
        Ok(reply.json)
    }

    pub async fn get(&self, path: &str) -> Result<Value, Error> {
        self.call("GET", path, &Value::Null).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Result<Value, Error> {
        self.call("POST", path, &body).await
    }

    /// Publishes a raw payload, and returns its offset. `query` is the request's query string.
    pub async fn publish_raw(&self, topic: &str, query: &str, payload: &str) -> Result<u64, Error> {
        let path = format!("/v1/topics/{topic}/messages:publish?{query}");
        wait_for(&format!("a publish to {topic}"), async || {
            let body = ("application/octet-stream", payload.as_bytes().to_vec());
            let reply = self.send_bytes("POST", &path, Some(body)).await;
            Ok(reply.json["messages"][0]["offset"]
                .as_u64()
                .filter(|_| reply.is_success()))
        })
        .await
    }

    /// Uploads `payload` to a signed URL of this broker, or downloads from it.
    pub async fn transfer(&self, url: &str, payload: Option<&str>) -> Reply {
        let mut anonymous = self.clone();
        anonymous.access.login = Login::Anonymous;
        let path = url.find("/v1/").map_or(url, |start| &url[start..]);
        let body = payload.map(|payload| ("application/octet-stream", payload.as_bytes().to_vec()));
        let method = if body.is_some() { "PUT" } else { "GET" };
        anonymous.send_bytes(method, path, body).await
    }

    /// Deletes topics and groups. Failures leave only a little data behind, so they are ignored.
    pub async fn delete(&self, collection: &str, names: &[&str]) {
        for name in names {
            let path = format!("/v1/{collection}/{name}");
            self.send("DELETE", &path, &Value::Null).await;
        }
    }
}

//! Sends requests to the handler, and reports how each ended.
//!
//! Invariants:
//! 1. A request goes only to the host of the URL: there is no proxy, and no redirect is followed.
//! 2. No text of an [`Exchange`] has a secret.

use std::error::Error;
use std::io;
use std::iter::successors;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use corelog_node::redact_urls;
use reqwest::header::{CONTENT_LENGTH, HeaderMap, LOCATION, RETRY_AFTER};
use reqwest::{Body, Certificate, Client, Method, Request, Response, StatusCode, Url, redirect};

use super::PostArguments;
use super::credentials::{Credentials, Secrets};
use crate::command::spool::Spool;
use crate::failure::Failure;
use crate::output::Output;
use crate::units::format_duration_ms;

const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// A response with more headers is invalid.
const RESPONSE_HEADERS_MAX: usize = 1_000;
/// Many servers close a connection after five idle seconds. A request that is sent at that moment would use an attempt.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// A response is read up to this size, so that its connection can be used again.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// This many bytes from the start of a response become the error text.
const EXCERPT_BYTES_MAX: usize = 900;
/// The size of one read from a spooled payload.
const CHUNK_BYTES: u64 = 64 << 10;

/// How a request ended.
pub enum Exchange {
    Response {
        status: StatusCode,
        retry_after: Option<String>,
        /// The target of a redirect, or else the start of the body. Empty for a success.
        excerpt: String,
    },
    /// There was no connection, so the handler has not seen the message.
    NotSent(String),
    /// The server speaks another protocol.
    NotHttp(String),
    /// The request timed out or lost its connection.
    Interrupted(String),
}

pub struct Endpoint {
    client: Client,
    url: Url,
    credentials: Credentials,
    timeout_ms: u64,
}

impl Endpoint {
    pub fn new(url: &str, arguments: &PostArguments, output: Output) -> Result<Self, Failure> {
        let mut url = parse_url(url)?;
        let credentials = Credentials::new(&mut url, arguments.header_file.as_deref(), output)?;
        // This fails only if a provider is already installed.
        #[allow(deprecated, reason = "the alternative to ring needs a slow C build")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let timeout = Duration::from_millis(arguments.timeout);
        let builder = Client::builder()
            .user_agent(concat!("corelog/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .redirect(redirect::Policy::none())
            // The default policy copies every request, for errors that only HTTP/2 has.
            .retry(reqwest::retry::never())
            .http1_only()
            .http1_max_headers(RESPONSE_HEADERS_MAX)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .timeout(timeout)
            // This must expire first, or a host that is down would look like a slow handler.
            .connect_timeout(CONNECT_TIMEOUT_MAX.min(timeout / 2));
        let builder = match (url.scheme(), &arguments.post_ca_file) {
            ("https", Some(file)) => builder.tls_certs_only(read_certificates(file)?),
            ("https", None) => builder,
            // A container may have no trust store, and plain HTTP needs none.
            (_, None) => builder.tls_certs_only([]),
            (_, Some(_)) => {
                return Err(Failure::usage(
                    "--post-ca-file has no effect on an http:// URL; use https:// or omit the flag",
                ));
            }
        };
        let client = builder.build().map_err(|error| {
            Failure::new(format!(
                "failed to load the CA certificates for --post: {}; install ca-certificates, or pass a valid --post-ca-file",
                root_cause(&error)
            ))
        })?;
        Ok(Self {
            client,
            url,
            credentials,
            timeout_ms: arguments.timeout,
        })
    }

    /// The URL without its secrets.
    pub fn name(&self) -> String {
        self.url.origin().ascii_serialization() + self.url.path()
    }

    /// Sends one request. `spool` replaces `value`.
    pub async fn post(
        &self,
        mut headers: HeaderMap,
        value: Bytes,
        spool: Option<Spool>,
    ) -> Exchange {
        let secrets = self.credentials.current();
        for (name, value) in &secrets.headers {
            headers.append(name, value.clone());
        }
        let (size, body) = match spool {
            Some(spool) => (spool.size, stream(spool)),
            None => (value.len() as u64, value.into()),
        };
        // Many servers refuse a request without a length, which the library omits for an empty or streamed body.
        headers.insert(CONTENT_LENGTH, size.into());
        let mut request = Request::new(Method::POST, self.url.clone());
        *request.headers_mut() = headers;
        *request.body_mut() = Some(body);
        match self.client.execute(request).await {
            Ok(response) => read_response(response, &secrets).await,
            Err(error) => self.classify(&error.without_url()),
        }
    }

    fn classify(&self, error: &reqwest::Error) -> Exchange {
        let cause = root_cause(error);
        let is_malformed = |cause: &(dyn Error + 'static)| {
            cause.downcast_ref().is_some_and(hyper::Error::is_parse)
        };
        if error.is_connect() || error.is_builder() {
            Exchange::NotSent(cause)
        } else if error.is_timeout() {
            let timeout = format_duration_ms(self.timeout_ms);
            Exchange::Interrupted(format!("no response within {timeout}"))
        } else if causes(error).any(is_malformed) {
            Exchange::NotHttp(cause)
        } else {
            Exchange::Interrupted(format!("the connection was lost: {cause}"))
        }
    }
}

fn parse_url(text: &str) -> Result<Url, Failure> {
    let problem = match Url::parse(text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => return Ok(url),
        Ok(_) => "it does not start with http:// or https://".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::usage(format!(
        "the URL of --post is invalid: {problem}; use one such as http://127.0.0.1:8000/orders"
    )))
}

fn read_certificates(file: &Path) -> Result<Vec<Certificate>, Failure> {
    let pem = corelog_text::read_pem(file);
    let problem = match pem.map(|pem| Certificate::from_pem_bundle(&pem)) {
        Ok(Ok(certificates)) if !certificates.is_empty() => return Ok(certificates),
        Ok(_) => "it has no valid certificate; the file must be in PEM format".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::usage(format!(
        "failed to read --post-ca-file {}: {problem}",
        file.display()
    )))
}

/// A body that holds one chunk of the payload in memory at a time.
fn stream(spool: Spool) -> Body {
    let positions = (0..spool.size).step_by(CHUNK_BYTES as usize);
    let chunks = positions.map(move |position| {
        let mut chunk = vec![0; (spool.size - position).min(CHUNK_BYTES) as usize];
        spool.file.read_exact_at(&mut chunk, position)?;
        Ok::<_, io::Error>(chunk)
    });
    Body::wrap_stream(futures_util::stream::iter(chunks))
}

async fn read_response(mut response: Response, secrets: &Secrets) -> Exchange {
    let status = response.status();
    let mut body = Vec::new();
    // The status decides, even if the rest of the response is lost.
    while body.len() < RESPONSE_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    let header = |name| response.headers().get(name)?.to_str().ok();
    let excerpt = match header(LOCATION) {
        _ if status.is_success() => String::new(),
        Some(target) if status.is_redirection() => format!("to {}", redact_urls(target)),
        _ => String::from_utf8_lossy(&body).trim().to_owned(),
    };
    Exchange::Response {
        status,
        retry_after: header(RETRY_AFTER).map(String::from),
        excerpt: secrets.redact(&excerpt, EXCERPT_BYTES_MAX),
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&cause| cause.source())
}

/// The outer errors only name the layers of the library.
fn root_cause(error: &reqwest::Error) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

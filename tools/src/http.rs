//! Blocking requests to a broker's HTTP API.

use std::time::Duration;

use serde_json::Value;
use ureq::http::{HeaderValue, Request, Response, header};
use ureq::tls::TlsConfig;
use ureq::{Agent, Body};

/// TLS settings and credentials. The default is plaintext and anonymous.
#[derive(Clone, Debug, Default)]
pub struct HttpAccess {
    /// `None` for plaintext.
    pub tls: Option<TlsConfig>,
    /// The `Authorization` header, which must be marked as sensitive.
    pub authorization: Option<HeaderValue>,
}

impl HttpAccess {
    /// Sends a request to `HOST:PORT`, without following redirects or using a proxy.
    ///
    /// # Errors
    /// Connection errors and timeouts. A response with an error status is returned as `Ok`.
    pub fn send(
        &self,
        address: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<Response<Body>, ureq::Error> {
        let body = body.map(|body| ("application/json", body.to_string().into_bytes()));
        self.send_bytes(address, method, path, body, timeout)
    }

    /// Like [`HttpAccess::send`], with the media type and the bytes of the body.
    ///
    /// # Errors
    /// See [`HttpAccess::send`].
    pub fn send_bytes(
        &self,
        address: &str,
        method: &str,
        path: &str,
        body: Option<(&str, Vec<u8>)>,
        timeout: Duration,
    ) -> Result<Response<Body>, ureq::Error> {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(timeout))
            .max_redirects(0)
            .proxy(None);
        let (scheme, config) = match &self.tls {
            Some(tls) => ("https", config.tls_config(tls.clone())),
            None => ("http", config),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{scheme}://{address}{path}"));
        if let Some(value) = &self.authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let agent = config.build().new_agent();
        match body {
            None => agent.run(request.body(())?),
            Some((media_type, body)) => {
                let request = request.header(header::CONTENT_TYPE, media_type);
                agent.run(request.body(body)?)
            }
        }
    }

    /// Returns the body of a successful `GET`, waiting at most two seconds.
    pub fn probe(&self, address: &str, path: &str) -> Option<String> {
        let response = self.send(address, "GET", path, None, Duration::from_secs(2));
        let mut response = response
            .ok()
            .filter(|response| response.status().is_success())?;
        response.body_mut().read_to_string().ok()
    }

    /// Whether the broker passes its readiness check, which needs no credentials.
    pub fn is_ready(&self, address: &str) -> bool {
        let anonymous = Self {
            tls: self.tls.clone(),
            authorization: None,
        };
        anonymous.probe(address, "/health/ready").is_some()
    }
}

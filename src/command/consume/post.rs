//! `consume --post`: the *forwarder*, which sends each message to an HTTP handler. `docs/handlers.md` specifies it.

mod credentials;
mod endpoint;
mod event;
mod monitor;
mod outcome;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use corelog_client::core::{Message, Nack};
use corelog_client::transport::WorkerEvent;
use reqwest::header::HeaderValue;

use self::endpoint::Endpoint;
use self::monitor::Monitor;
use self::outcome::{Outcome, Rules};
use crate::command::spool::Spool;
use crate::failure::Failure;
use crate::output::Output;
use crate::units::{BYTES, MILLISECONDS};

/// How much longer than the timeout of its requests a shutdown waits for them.
const DRAIN_MARGIN_MS: u64 = 1_000;

/// The flags of `consume` for an HTTP handler.
#[derive(Args, Debug)]
#[command(next_help_heading = "HTTP handlers")]
pub struct PostArguments {
    /// Send each message to this URL in a POST request. A 2xx response acknowledges the message, 422 dead-letters it,
    /// 429 with Retry-After hands it back without using an attempt, and any other response retries it.
    ///
    /// The body is the payload. The headers are ce-id, ce-partitionkey, ce-topic, ce-partition, ce-offset, ce-attempt
    /// and ce-time, and corelog-header-NAME for each header of the message. Their values are percent-encoded.
    /// While the application is unreachable, messages use no attempts.
    // This is not parsed here, because clap would print an invalid URL with its password.
    #[arg(long, value_name = "URL", requires = "share")]
    #[arg(conflicts_with_all = ["exec", "format", "print_key", "key_delimiter"])]
    post: Option<String>,
    /// How long a request may take, including the transfer of its body.
    #[arg(
        long,
        value_name = "DURATION",
        requires = "post",
        default_value = "30s"
    )]
    #[arg(value_parser = MILLISECONDS.range(10..=43_200_000_u64))]
    timeout: u64,
    /// Add the `Name: value` lines of this file to each request. The values are treated as secrets, and changes
    /// apply within a second.
    #[arg(long, value_name = "FILE", requires = "post")]
    header_file: Option<PathBuf>,
    /// The Content-Type of messages that have no valid content-type header.
    #[arg(
        long,
        value_name = "TYPE",
        requires = "post",
        default_value = "application/octet-stream"
    )]
    #[arg(value_parser = parse_content_type)]
    content_type: HeaderValue,
    /// The most bytes that the id, key and headers of a message take in a request. Those that do not fit are omitted.
    #[arg(long, value_name = "SIZE", requires = "post", default_value = "6KiB")]
    #[arg(value_parser = BYTES.range(1_024..=1_usize << 20))]
    max_header_bytes: usize,
    /// Verify an HTTPS handler with the CA certificates in this PEM file instead of those of the system.
    #[arg(long, value_name = "FILE", requires = "post")]
    post_ca_file: Option<PathBuf>,
    /// Serve /metrics and /health on this address, such as 127.0.0.1:9464.
    #[arg(
        long,
        alias = "metrics-listen",
        value_name = "ADDRESS",
        requires = "post"
    )]
    listen: Option<SocketAddr>,
}

fn parse_content_type(text: &str) -> Result<HeaderValue, &'static str> {
    event::media_type(text.as_bytes()).ok_or("expected a media type such as application/json")
}

/// The handler of a worker with `--post`.
pub struct Forwarder<'a> {
    arguments: &'a PostArguments,
    endpoint: Endpoint,
    rules: Rules,
    monitor: Monitor,
    output: Output,
}

impl<'a> Forwarder<'a> {
    /// Checks the URL and reads the files. Returns `None` without `--post`.
    pub fn new(
        arguments: &'a PostArguments,
        delay_ms_max: u64,
        output: Output,
    ) -> Result<Option<Self>, Failure> {
        let Some(url) = &arguments.post else {
            return Ok(None);
        };
        let endpoint = Endpoint::new(url, arguments, output)?;
        Ok(Some(Self {
            arguments,
            rules: Rules::new(endpoint.name(), delay_ms_max),
            endpoint,
            monitor: Monitor::new(),
            output,
        }))
    }

    /// Starts the listener of `--listen`, if there is one.
    pub async fn listen(&self) -> Result<(), Failure> {
        if let Some(address) = self.arguments.listen {
            self.output.note(&self.monitor.listen(address).await?);
        }
        Ok(())
    }

    pub fn drain_timeout_ms(&self) -> u64 {
        self.arguments.timeout + DRAIN_MARGIN_MS
    }

    pub fn on_event(&self, event: &WorkerEvent) {
        self.monitor.on_event(event);
    }

    /// Sends one message and converts the result to a settlement. `spool` replaces the message's value.
    pub async fn forward(&self, message: &Message, spool: Option<Spool>) -> Result<(), Nack> {
        let PostArguments {
            content_type,
            max_header_bytes,
            ..
        } = self.arguments;
        let headers = event::headers(message, content_type, *max_header_bytes);
        let request = self.monitor.start_request();
        let value = message.value.clone().unwrap_or_default();
        let exchange = self.endpoint.post(headers, value, spool).await;
        let outcome = self.rules.outcome(exchange);
        request.finish(&outcome);
        if let Outcome::Failed(error) | Outcome::Rejected(error) = &outcome {
            self.output.note(&format!(
                "{}/{} offset {}: attempt {} failed ({})",
                message.topic,
                message.partition,
                message.offset,
                message.attempt,
                error.lines().next().unwrap_or_default()
            ));
        }
        outcome.into_settlement()
    }
}

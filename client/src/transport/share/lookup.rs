//! A connection for short requests that are retried in the background.

use std::task::{Context, Poll, ready};

use corelog_wire::Request;

use crate::core::ResponseFrame;
use crate::transport::client::{Client, LOOKUP_TIMEOUT_MS};
use crate::transport::leaders::{ConnectionEvent, LeaderConnections};
use crate::transport::{ClientError, Runtime};

/// The key of the only connection.
const KEY: i32 = 0;

/// Sends one request at a time. After a failure it backs off and doubles its timeout.
#[derive(Debug)]
pub(super) struct LookupConnection<R: Runtime> {
    connections: LeaderConnections<R, ()>,
    address: String,
    /// Selects the broker for requests that any broker can serve.
    rotation: usize,
    /// The start of the current attempt, which includes connecting.
    since_ms: Option<u64>,
    failures: u32,
    retry_at_ms: u64,
}

impl<R: Runtime> LookupConnection<R> {
    pub fn new() -> Self {
        Self {
            connections: LeaderConnections::new(),
            address: String::new(),
            rotation: 0,
            since_ms: None,
            failures: 0,
            retry_at_ms: 0,
        }
    }

    /// Whether no request is in flight and the backoff has elapsed.
    pub fn is_available(&self, now_ms: u64) -> bool {
        self.connections.requests_in_flight(KEY) == 0 && self.retry_at_ms <= now_ms
    }

    /// Sends a request to `address` or to any broker. Returns `false` if the connection is not open
    /// yet; the caller then repeats the call.
    pub fn send<Q: Request>(
        &mut self,
        client: &Client<R>,
        address: Option<&str>,
        request: &Q,
    ) -> Result<bool, ClientError> {
        let known = client.addresses();
        let any = known.get(self.rotation % known.len().max(1));
        let address = address.or(any.map(String::as_str)).unwrap_or_default();
        if self.address != address {
            self.connections.close(KEY);
            address.clone_into(&mut self.address);
        }
        self.since_ms.get_or_insert(client.clock.now_ms());
        if !self
            .connections
            .is_ready_at(client, KEY, || Some(address.to_owned()))
        {
            return Ok(false);
        }
        self.connections
            .send(KEY, (), request, u64::MAX)
            .map(|()| true)
    }

    /// Returns a response, or `None` once the connection has opened. Registers no timer.
    pub fn poll(
        &mut self,
        client: &mut Client<R>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<ResponseFrame>, ClientError>> {
        let timeout_ms =
            (LOOKUP_TIMEOUT_MS << self.failures.min(10)).min(client.settings.request_timeout_ms);
        let is_overdue = self
            .since_ms
            .is_some_and(|since_ms| since_ms + timeout_ms <= client.clock.now_ms());
        let event = self.connections.poll(client, context);
        if event.is_pending() && is_overdue {
            let address = self.address.clone();
            return Poll::Ready(Err(ClientError::Timeout {
                address,
                operation: "a lookup",
                timeout_ms,
            }));
        }
        Poll::Ready(match ready!(event) {
            ConnectionEvent::Connected => Ok(None),
            ConnectionEvent::Response { response, .. } => Ok(Some(response)),
            ConnectionEvent::Unreachable { error, .. } => Err(error),
            ConnectionEvent::Disconnected(_) => Err(ClientError::Disconnected {
                address: self.address.clone(),
                error: std::io::ErrorKind::ConnectionAborted.into(),
            }),
        })
    }

    /// Decodes a response, which completes the attempt.
    pub fn decode<Q: Request>(&mut self, frame: ResponseFrame) -> Result<Q::Response, ClientError> {
        let response = frame.decode::<Q>().map_err(|error| ClientError::Protocol {
            address: self.address.clone(),
            error,
        })?;
        self.since_ms = None;
        self.failures = 0;
        Ok(response)
    }

    /// Closes the connection and selects the next broker. Must be called after an error.
    pub fn fail_over(&mut self, client: &mut Client<R>) {
        self.connections.close(KEY);
        self.rotation = self.rotation.wrapping_add(1);
        self.since_ms = None;
        self.failures = self.failures.saturating_add(1);
        self.retry_at_ms = client
            .clock
            .now_ms()
            .saturating_add(client.backoff_ms(self.failures));
    }
}

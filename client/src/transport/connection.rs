//! A socket connection to one broker.
//!
//! A broker that reports a throttle time stops reading from the connection for that long (KIP-219).
//! The client adds no delay of its own, and excludes that time from its request timeouts.

use std::collections::VecDeque;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use corelog_wire::{EncodedBytes, Request, Response};
use tokio::io::{AsyncReadExt, AsyncWrite};

#[cfg(feature = "credentials")]
use super::authenticator::Authenticator;
use super::client::ClientSettings;
use super::clock::Clock;
use super::error::ClientError;
use super::runtime::{Runtime, timeout_at};
use super::stream::Stream;
use crate::core::{Connection, ConnectionSettings, RequestId, ResponseFrame, SupportedVersions};

/// Maximum number of chunks per vectored write.
const CHUNKS_PER_WRITE: usize = 64;

/// A timeout noticed this long after its deadline means that the caller was not polling.
const LATE_POLL_THRESHOLD: Duration = Duration::from_millis(250);

/// Maximum number of times that a late poll restarts the connect timeout.
const LATE_POLLS_MAX: usize = 3;

/// The longest throttle time that extends a timeout, so that a faulty broker cannot disable timeouts.
const THROTTLE_MS_MAX: u64 = 600_000;

/// Connects, negotiates API versions and authenticates within the connect timeout.
pub async fn open<R: Runtime>(
    address: String,
    settings: ClientSettings,
) -> Result<BrokerConnection<R>, ClientError> {
    let timeout_ms = settings.connect_timeout_ms;
    let mut connecting = pin!(BrokerConnection::open_without_timeout(&address, settings));
    for _ in 0..=LATE_POLLS_MAX {
        let deadline = Clock::default().instant(timeout_ms);
        if let Some(opened) = timeout_at::<R, _>(deadline, connecting.as_mut()).await {
            return opened;
        }
        // After a late poll the delay is the caller's, not the broker's, so restart the timeout.
        if deadline.elapsed() < LATE_POLL_THRESHOLD {
            break;
        }
    }
    Err(ClientError::Timeout {
        address: address.clone(),
        operation: "connection setup",
        timeout_ms,
    })
}

/// Opens the TCP stream and performs the TLS handshake, if configured.
async fn connect<R: Runtime>(
    address: &str,
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))] settings: &ClientSettings,
) -> Result<Stream<R::Stream>, ClientError> {
    let connect_error = |error| ClientError::Connect {
        address: address.to_owned(),
        error,
    };
    let stream = R::connect(address).await.map_err(connect_error)?;
    #[cfg(feature = "tls")]
    if let Some(tls) = &settings.tls {
        let handshake = tls.handshake(address, stream).await;
        return match handshake {
            Ok(stream) => Ok(Stream::Tls(Box::new(stream))),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(ClientError::Tls {
                address: address.to_owned(),
                error,
            }),
            Err(error) => Err(connect_error(error)),
        };
    }
    #[cfg(feature = "credentials")]
    if settings.credentials.is_some()
        && !settings.allow_plaintext_credentials
        && !is_loopback(address)
    {
        return Err(ClientError::Authentication {
            address: address.to_owned(),
            error: crate::core::SaslError::TlsRequired,
        });
    }
    Ok(Stream::Plain(stream))
}

#[cfg(feature = "credentials")]
pub(crate) fn is_loopback(address: &str) -> bool {
    // In a URL, `localhost:80@host` names another host.
    address
        .strip_prefix("localhost:")
        .is_some_and(|port| port.parse::<u16>().is_ok())
        || address
            .parse()
            .is_ok_and(|socket_address: std::net::SocketAddr| socket_address.ip().is_loopback())
}

/// A broker connection with negotiated API versions.
///
/// [`BrokerConnection::send`] queues a request, which is written while
/// [`BrokerConnection::receive`] is polled. Receiving is cancel safe: the next call resumes any
/// partial read or write. The connection re-authenticates as needed (KIP-368).
pub struct BrokerConnection<R: Runtime> {
    address: String,
    stream: Stream<R::Stream>,
    core: Connection,
    /// Chunks that have not been written yet.
    outgoing: VecDeque<Bytes>,
    /// Whether the stream may have buffered output.
    needs_flush: bool,
    /// Whether any bytes were written after connection setup.
    has_written: bool,
    clock: Clock,
    throttled_until_ms: u64,
    #[cfg(feature = "credentials")]
    authenticator: Option<Authenticator<R>>,
}

/// Omits the buffers, which may contain credentials.
impl<R: Runtime> fmt::Debug for BrokerConnection<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BrokerConnection")
            .field("address", &self.address)
            .field("requests_in_flight", &self.requests_in_flight())
            .finish_non_exhaustive()
    }
}

impl<R: Runtime> BrokerConnection<R> {
    /// Connects to `host:port` and negotiates API versions.
    ///
    /// # Errors
    /// [`ClientError::Connect`], [`ClientError::Timeout`], or an error from the handshake.
    pub async fn open(
        address: &str,
        connection: ConnectionSettings,
        timeout_ms: u64,
    ) -> Result<Self, ClientError> {
        let settings = ClientSettings {
            connection,
            connect_timeout_ms: timeout_ms,
            ..ClientSettings::default()
        };
        open(address.to_owned(), settings).await
    }

    /// Like [`Self::open`], with the TLS configuration, credentials and timeout of `settings`.
    ///
    /// # Errors
    /// As [`Self::open`], or a TLS or authentication error.
    pub async fn open_with(address: &str, settings: ClientSettings) -> Result<Self, ClientError> {
        open(address.to_owned(), settings).await
    }

    async fn open_without_timeout(
        address: &str,
        settings: ClientSettings,
    ) -> Result<Self, ClientError> {
        let stream = connect::<R>(address, &settings).await?;
        let mut connection = Self {
            address: address.to_owned(),
            stream,
            core: Connection::new(settings.connection),
            outgoing: VecDeque::new(),
            needs_flush: false,
            has_written: false,
            clock: Clock::default(),
            throttled_until_ms: 0,
            #[cfg(feature = "credentials")]
            authenticator: None,
        };
        connection.negotiate_versions().await?;
        #[cfg(feature = "credentials")]
        if let Some(credentials) = settings.credentials {
            connection.authenticator = Some(Authenticator::new(credentials));
            while !(connection.authenticator.as_ref()).is_some_and(Authenticator::is_authenticated)
            {
                poll_fn(|context| connection.poll_step(context)).await?;
            }
        }
        connection.has_written = false;
        Ok(connection)
    }

    async fn negotiate_versions(&mut self) -> Result<(), ClientError> {
        let request = self.core.start_handshake();
        let mut bytes = self.map_protocol_error(request)?;
        loop {
            self.queue(bytes);
            let response = self.receive().await?;
            let result = self.core.on_api_versions(response);
            match self.map_protocol_error(result)? {
                None => return Ok(()),
                Some(fallback) => bytes = fallback,
            }
        }
    }

    /// The broker's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The API versions that the broker supports.
    pub fn versions(&self) -> Option<&SupportedVersions> {
        self.core.versions()
    }

    /// Whether another request may be queued.
    pub fn can_send(&self) -> bool {
        self.core.can_send()
    }

    /// The number of requests awaiting a response.
    pub fn requests_in_flight(&self) -> usize {
        self.core.requests_in_flight()
    }

    /// Whether any byte of any request may have reached the broker.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// The remaining time for which the broker throttles this connection, in milliseconds, according to
    /// the responses passed to [`BrokerConnection::decode`].
    pub fn throttle_ms(&self) -> u64 {
        self.throttled_until_ms.saturating_sub(self.clock.now_ms())
    }

    /// Records the throttle time of a response.
    pub(super) fn on_throttle(&mut self, throttle_time_ms: i32) {
        if let Ok(throttle_ms @ 1..) = u64::try_from(throttle_time_ms) {
            let until_ms = self.clock.now_ms() + throttle_ms.min(THROTTLE_MS_MAX);
            self.throttled_until_ms = self.throttled_until_ms.max(until_ms);
        }
    }

    /// Queues a request. It is written when the connection is polled for responses.
    ///
    /// # Errors
    /// [`ClientError::Protocol`]. The connection remains usable.
    pub fn send<Q: Request>(&mut self, request: &Q) -> Result<RequestId, ClientError> {
        let (id, bytes) = {
            let encoded = self.core.request(request);
            self.map_protocol_error(encoded)?
        };
        self.queue(bytes);
        Ok(id)
    }

    /// Waits for the next response. Responses arrive in request order.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`], [`ClientError::Protocol`], or an authentication error. The
    /// connection must then be dropped. The broker may have processed the in-flight requests.
    pub async fn receive(&mut self) -> Result<ResponseFrame, ClientError> {
        poll_fn(|context| self.poll_response(context)).await
    }

    /// The polling form of [`BrokerConnection::receive`], for multiplexing connections.
    ///
    /// # Errors
    /// See [`BrokerConnection::receive`].
    pub fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<ResponseFrame, ClientError>> {
        loop {
            if let Some(response) = ready!(self.poll_step(context))? {
                return Poll::Ready(Ok(response));
            }
        }
    }

    /// Reads one response. Returns `None` if it belongs to a SASL exchange.
    fn poll_step(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<ResponseFrame>, ClientError>> {
        #[cfg(feature = "credentials")]
        if let Some(authenticator) = &mut self.authenticator {
            let started = authenticator.try_start(context, &mut self.core, &mut self.outgoing);
            started.map_err(|error| error.at(&self.address))?;
        }
        let frame = ready!(self.poll_frame(context))?;
        #[cfg(feature = "credentials")]
        if let Some(authenticator) = &mut self.authenticator {
            let other = authenticator.on_response(frame, &mut self.core, &mut self.outgoing);
            return Poll::Ready(other.map_err(|error| error.at(&self.address)));
        }
        Poll::Ready(Ok(Some(frame)))
    }

    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<ResponseFrame, ClientError>> {
        loop {
            if let Err(error) = self.write(context) {
                return Poll::Ready(Err(self.map_io_error(error)));
            }
            let next = self.core.next_response();
            if let Some(response) = self.map_protocol_error(next)? {
                return Poll::Ready(Ok(response));
            }
            // `read_buf` is cancel safe, so dropping the future loses no data.
            let read = pin!(self.stream.read_buf(self.core.read_buffer())).poll(context);
            match ready!(read) {
                Ok(0) => {
                    let error = io::Error::from(io::ErrorKind::UnexpectedEof);
                    return Poll::Ready(Err(self.map_io_error(error)));
                }
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(self.map_io_error(error))),
            }
        }
    }

    /// Sends a request and waits for its response. The timeout starts after any throttle time.
    ///
    /// # Errors
    /// [`ClientError::Timeout`], or any error from [`BrokerConnection::send`] and
    /// [`BrokerConnection::receive`].
    ///
    /// # Panics
    /// If other requests are in flight.
    pub async fn call<Q: Request>(
        &mut self,
        request: &Q,
        timeout_ms: u64,
    ) -> Result<Q::Response, ClientError> {
        assert_eq!(
            self.core.requests_in_flight(),
            0,
            "call requires an idle connection"
        );
        let deadline = Clock::default().instant(timeout_ms.saturating_add(self.throttle_ms()));
        let response = timeout_at::<R, _>(deadline, self.round_trip(request)).await;
        response.unwrap_or_else(|| {
            Err(ClientError::Timeout {
                address: self.address.clone(),
                operation: Q::API.name(),
                timeout_ms,
            })
        })
    }

    async fn round_trip<Q: Request>(&mut self, request: &Q) -> Result<Q::Response, ClientError> {
        self.send(request)?;
        let response = self.receive().await?;
        self.decode::<Q>(response)
    }

    /// Decodes a response and records its throttle time.
    ///
    /// # Errors
    /// [`ClientError::Protocol`] if the response is malformed.
    pub fn decode<Q: Request>(
        &mut self,
        response: ResponseFrame,
    ) -> Result<Q::Response, ClientError> {
        let response = self.map_protocol_error(response.decode::<Q>())?;
        self.on_throttle(response.throttle_time_ms());
        Ok(response)
    }

    fn queue(&mut self, bytes: EncodedBytes) {
        #[cfg(feature = "credentials")]
        if let Some(authenticator) = &mut self.authenticator {
            return authenticator.queue(bytes, &mut self.outgoing);
        }
        self.outgoing.extend(bytes.into_chunks());
    }

    /// Writes queued chunks until the stream would block.
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while !self.outgoing.is_empty() {
            let mut slices = [IoSlice::new(&[]); CHUNKS_PER_WRITE];
            let mut count = 0;
            for (slice, chunk) in slices.iter_mut().zip(&self.outgoing) {
                *slice = IoSlice::new(chunk);
                count += 1;
            }
            let slices = slices.get(..count).unwrap_or_default();
            match Pin::new(&mut self.stream).poll_write_vectored(context, slices) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(written)) => self.advance(written),
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Poll::Ready(Err(error)) => return Err(error),
            }
        }
        if self.needs_flush {
            match Pin::new(&mut self.stream).poll_flush(context) {
                Poll::Pending => {}
                Poll::Ready(flushed) => {
                    flushed?;
                    self.needs_flush = false;
                }
            }
        }
        Ok(())
    }

    fn advance(&mut self, mut written: usize) {
        self.has_written = true;
        self.needs_flush = true;
        while let Some(chunk) = self.outgoing.front_mut() {
            if written < chunk.len() {
                chunk.advance(written);
                return;
            }
            written -= chunk.len();
            self.outgoing.pop_front();
        }
    }

    fn map_io_error(&self, error: io::Error) -> ClientError {
        // Only TLS returns `InvalidData`. A rejected client certificate surfaces on the first read.
        #[cfg(feature = "tls")]
        if error.kind() == io::ErrorKind::InvalidData && self.core.versions().is_none() {
            return ClientError::Tls {
                address: self.address.clone(),
                error,
            };
        }
        ClientError::Disconnected {
            address: self.address.clone(),
            error,
        }
    }

    fn map_protocol_error<T>(
        &self,
        result: Result<T, crate::core::ConnectionError>,
    ) -> Result<T, ClientError> {
        result.map_err(|error| ClientError::Protocol {
            address: self.address.clone(),
            error,
        })
    }
}

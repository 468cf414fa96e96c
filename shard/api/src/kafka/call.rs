//! The request context and the result types of Kafka handlers.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;

use corelog_engine::partition::readers::ReaderId;
use corelog_engine::rejection::Rejection;
use corelog_net::auth::AuthError;
use corelog_net::kafka::Addressing;
use corelog_runtime::tenants::consume_bytes;
use corelog_wire::WireString;
use corelog_wire::frame::{FrameError, HeaderError, encode_throttled_response};
use corelog_wire::{ApiKey, DecodeError, EncodedBytes, Limit, Value};

use super::response_memory::ResponseMemory;
use super::throttle::Throttle;
use crate::counters::{CloseReason, Counter};
use crate::reservation::{DESCRIPTION_DIVISOR, Reservation};
use crate::service::{Routing, Service};
use crate::shard::Shard;

/// A read of unknown size first reserves the budget divided by this number, so that a tenant has at most
/// eight in progress. The limits on what is stored bound each of them.
const READ_DIVISOR: usize = 8 * DESCRIPTION_DIVISOR;

/// The most of those reads that one request has in progress.
const CONCURRENT_READS_MAX: usize = 4;

/// What all requests of a connection have in common.
pub(crate) struct Caller {
    /// The core that serves the connection.
    pub shard: Rc<Shard>,
    /// Performs operations on behalf of the client.
    pub service: Service,
    /// The client's address.
    pub peer: SocketAddr,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// How brokers and cores map to Kafka nodes on this connection.
    pub addressing: Addressing,
    /// The memory for the part of a response that its request does not cover.
    pub response_memory: ResponseMemory,
}

/// The context of one Kafka request. It dereferences to its [`Caller`].
#[derive(Clone)]
pub(crate) struct Call {
    pub caller: Rc<Caller>,
    /// When the first bytes of the request were read, plus its wait for the tenant's quotas.
    pub arrived_at: corelog_engine::time::Monotonic,
    /// The API version of the request.
    pub version: i16,
    /// Echoed in the response header.
    pub correlation_id: i32,
    /// The request exceeded the memory budget, and its records were discarded.
    pub is_oversized: bool,
    /// The decision of the tenant's quotas.
    pub throttle: Throttle,
    /// The size of the response that the reservations of the request cover, in bytes.
    pub covered_bytes: usize,
}

impl std::ops::Deref for Call {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

/// The action that the writer task takes for a completed request.
pub(crate) enum ResponseAction {
    /// Send this frame. The reservation, if any, covers the buffers that the frame references.
    Send(EncodedBytes, Option<Reservation>),
    /// Send no response (`acks=0`).
    NoResponse,
    /// Close the connection.
    Close(Disconnect),
}

/// A handler's immediate or deferred result. Responses are sent in request order.
pub(crate) enum Pending {
    /// The result is available.
    Ready(Box<ResponseAction>),
    /// The result is produced by a future, which is first polled after all earlier responses are
    /// sent.
    Deferred(Pin<Box<dyn Future<Output = ResponseAction>>>),
}

impl Pending {
    /// Wraps an available result.
    pub fn ready(action: ResponseAction) -> Self {
        Self::Ready(Box::new(action))
    }

    /// Wraps a future that produces the result.
    pub fn deferred(response: impl Future<Output = ResponseAction> + 'static) -> Self {
        Self::Deferred(Box::pin(response))
    }
}

/// The response of any API, for code that is compiled once for all of them.
pub(crate) trait ErasedResponse {
    /// See [`Value::heap_bytes`].
    fn memory_bytes(&self) -> usize;

    /// See [`Call::respond`].
    fn respond_to(&self, call: &Call) -> ResponseAction;
}

impl<R: corelog_wire::Response> ErasedResponse for R {
    fn memory_bytes(&self) -> usize {
        self.heap_bytes()
    }

    fn respond_to(&self, call: &Call) -> ResponseAction {
        call.respond(self)
    }
}

/// The reason a connection was closed. It is small, because every step of a request returns it.
#[derive(Debug)]
pub(crate) enum Disconnect {
    /// The client closed the connection.
    ClientClosed,
    /// The idle timeout expired.
    Idle,
    /// A partially received frame timed out.
    SlowSender,
    /// The client read its responses too slowly.
    SlowReader,
    /// Socket I/O failed.
    Io(std::io::Error),
    /// The frame length is invalid.
    Frame(Box<FrameError>),
    /// The request header is malformed, or its API key or version is unsupported.
    Header(Box<HeaderError>),
    /// The request body is malformed.
    Body(Box<DecodeError>),
    /// The request exceeds a limit, and no response can report that.
    Limit(Box<Limit>),
    /// A SASL request arrived outside an exchange.
    UnexpectedApi(ApiKey),
    /// The client failed to authenticate.
    Authentication(Box<AuthError>),
    /// A frame of this many bytes exceeds the core's memory budget.
    TooLarge(usize),
    /// A data request arrived on a connection above the connection limit.
    ConnectionLimit,
    /// The tenant has reached its `connections` quota.
    ConnectionQuota(Box<Rejection>),
    /// A Produce request with `acks=0` was rejected. Closing the connection is the protocol's only
    /// way to signal this.
    Acks0Rejected(Box<Rejection>),
    /// The control lease has ended. No error code is retriable in every API, but a closed connection is.
    StaleCredentials,
    /// The credentials of the session were revoked.
    Revoked,
    /// A response could not be encoded.
    Encode(Box<corelog_wire::EncodeError>),
    /// A topic that the client publishes to has had a cutover. The end of the connection makes it refresh its metadata.
    Cutover,
    /// The broker is shutting down.
    Stopping,
}

impl Disconnect {
    /// The API key of the request, if the broker does not support that API or its version.
    pub fn unsupported_api_key(&self) -> Option<i16> {
        let Self::Header(error) = self else {
            return None;
        };
        match **error {
            HeaderError::UnknownApiKey { api_key, .. } => Some(api_key),
            HeaderError::UnsupportedVersion { api, .. } => Some(api.code()),
            HeaderError::Malformed(_) => None,
        }
    }

    /// Whether a request was malformed, unsupported or too large, while the connection still works.
    pub const fn is_invalid_request(&self) -> bool {
        matches!(
            self,
            Self::Frame(_)
                | Self::Header(_)
                | Self::Body(_)
                | Self::Limit(_)
                | Self::UnexpectedApi(_)
                | Self::TooLarge(_)
        )
    }

    /// The reason to record in metrics, or `None` if it is not a client error.
    pub fn metric_reason(&self) -> Option<CloseReason> {
        Some(match self {
            Self::Frame(_) | Self::TooLarge(_) | Self::Limit(_) => CloseReason::TooLarge,
            Self::Header(error) if matches!(**error, HeaderError::Malformed(_)) => {
                CloseReason::Header
            }
            Self::Header(_) | Self::UnexpectedApi(_) => CloseReason::Unsupported,
            Self::Body(_) => CloseReason::Body,
            Self::SlowSender => CloseReason::SlowSender,
            Self::SlowReader => CloseReason::SlowReader,
            Self::Acks0Rejected(_) => CloseReason::Acks0Rejected,
            Self::ConnectionLimit
            | Self::ConnectionQuota(_)
            | Self::ClientClosed
            | Self::Authentication(_)
            | Self::Idle
            | Self::Io(_)
            | Self::Encode(_)
            | Self::StaleCredentials
            | Self::Revoked
            | Self::Cutover
            | Self::Stopping => {
                return None;
            }
        })
    }
}

impl From<std::io::Error> for Disconnect {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::UnexpectedEof => Self::ClientClosed,
            _ => Self::Io(error),
        }
    }
}

impl From<AuthError> for Disconnect {
    fn from(error: AuthError) -> Self {
        Self::Authentication(error.into())
    }
}

impl From<DecodeError> for Disconnect {
    fn from(error: DecodeError) -> Self {
        Self::Body(error.into())
    }
}

impl From<HeaderError> for Disconnect {
    fn from(error: HeaderError) -> Self {
        Self::Header(error.into())
    }
}

impl From<corelog_wire::EncodeError> for Disconnect {
    fn from(error: corelog_wire::EncodeError) -> Self {
        Self::Encode(error.into())
    }
}

impl fmt::Display for Disconnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClientClosed => f.write_str("closed by the client"),
            Self::ConnectionLimit => f.write_str("connection limit reached"),
            Self::ConnectionQuota(rejection) => write!(f, "{rejection}"),
            Self::Idle => f.write_str("idle timeout expired"),
            Self::SlowSender => f.write_str("timed out reading a request frame"),
            Self::SlowReader => f.write_str("timed out sending a response"),
            Self::Io(error) => write!(f, "I/O error: {error}"),
            Self::Frame(error) => write!(f, "malformed frame: {error}"),
            Self::Header(error) => write!(f, "malformed or unsupported request header: {error}"),
            Self::Body(error) => write!(f, "malformed request body: {error}"),
            Self::Limit(limit) => write!(f, "{limit}"),
            Self::UnexpectedApi(api) => write!(f, "{} outside a SASL exchange", api.name()),
            Self::Authentication(error) => write!(f, "authentication failed: {error}"),
            Self::TooLarge(bytes) => {
                write!(f, "frame of {bytes} bytes exceeds the core's memory budget")
            }
            Self::Acks0Rejected(rejection) => {
                write!(f, "produce request with acks=0 rejected: {rejection}")
            }
            Self::StaleCredentials => f.write_str("the control lease has ended"),
            Self::Revoked => f.write_str("the user's credentials have changed"),
            Self::Encode(error) => write!(f, "failed to encode response: {error}"),
            Self::Cutover => f.write_str("the producer must learn of added partitions"),
            Self::Stopping => f.write_str("the broker is shutting down"),
        }
    }
}

impl Call {
    /// Checks that the session may still be served.
    pub fn check_session(&self, api: ApiKey) -> Result<(), Disconnect> {
        if self.service.is_revoked() {
            return Err(Disconnect::Revoked);
        }
        // `corelog cluster health` finds the HTTP listeners with these requests.
        let is_diagnostic = matches!(
            api,
            ApiKey::ApiVersions | ApiKey::Metadata | ApiKey::DescribeConfigs
        );
        let lease = self.service.check_control_lease(is_diagnostic);
        lease.map_err(|_| Disconnect::StaleCredentials)
    }

    /// The broker's external HTTP address, if it has one and the client uses the external listener.
    pub fn external_http(&self) -> Option<String> {
        if self.addressing == Addressing::External {
            self.shard.settings().external_http.clone()
        } else {
            None
        }
    }

    /// The service for a listing of all coordinators, or else of those on the client's node.
    pub fn listing_service(&self, is_cluster_wide: bool) -> Service {
        if is_cluster_wide {
            self.service.with_routing(Routing::ClusterWithoutRetries)
        } else {
            self.service.clone()
        }
    }

    /// The id under which group coordinators know this client.
    pub fn reader(&self, client_id: Option<WireString>) -> ReaderId {
        let host = format!("/{}", self.peer.ip());
        ReaderId::of_client(&client_id.unwrap_or_default(), &host)
    }

    /// Waits until the response may grow by `bytes`, and yields in proportion. Only a deferred handler
    /// may call this.
    pub async fn reserve(&self, bytes: usize) {
        consume_bytes(bytes).await;
        self.response_memory.add(bytes);
        self.reserve_total(self.response_memory.bytes()).await;
    }

    /// Like [`Self::reserve`], before a read of unknown size. The next parts use this memory.
    pub async fn reserve_read(&self) {
        self.reserve_read_of(usize::MAX).await;
    }

    /// After [`Self::reserve_read`], returns how many of `count` reads may start together: one, and more while half of
    /// the memory for descriptions remains free.
    pub fn reserve_concurrent_reads(&self, count: usize) -> usize {
        let memory = &self.response_memory;
        let try_reserve = |reads: &usize| {
            let bytes = memory.bytes() + reads * self.assumed_read_bytes();
            memory.try_grow_to(&self.shard, bytes, self.covered_bytes)
        };
        let further = (2..=count.min(CONCURRENT_READS_MAX)).take_while(try_reserve);
        1 + further.count()
    }

    /// Like [`Self::reserve_read`], for a result of at most `bytes_max`.
    pub async fn reserve_read_of(&self, bytes_max: usize) {
        let assumed = self.assumed_read_bytes();
        self.reserve_total(self.response_memory.bytes() + assumed.min(bytes_max))
            .await;
    }

    /// Like [`Self::reserve`], for a part of the response and its encoding.
    pub async fn reserve_for<T: Value>(&self, part: T) -> T {
        self.reserve(2 * (size_of::<T>() + part.heap_bytes())).await;
        part
    }

    fn assumed_read_bytes(&self) -> usize {
        self.shard.settings().resources.memory_bytes / READ_DIVISOR
    }

    async fn reserve_total(&self, bytes: usize) {
        let memory = &self.response_memory;
        memory.grow_to(&self.shard, bytes, self.covered_bytes).await;
    }

    /// Like [`Self::respond`], for a deferred handler. Waits for the memory that it has not reserved.
    pub async fn reserve_and_respond(&self, response: &dyn ErasedResponse) -> ResponseAction {
        self.reserve_total(2 * response.memory_bytes()).await;
        let mut action = response.respond_to(self);
        if let ResponseAction::Send(encoded, reservation) = &mut action {
            *reservation = self
                .response_memory
                .finish(&self.shard, encoded.bytes_len());
        }
        action
    }

    /// Encodes `response` in the API version of the request.
    pub fn respond<R: corelog_wire::Response>(&self, response: &R) -> ResponseAction {
        self.respond_with_reservation(response, None)
    }

    /// Like [`Self::respond`], but holds `reservation` until the response is sent.
    pub fn respond_with_reservation<R: corelog_wire::Response>(
        &self,
        response: &R,
        reservation: Option<Reservation>,
    ) -> ResponseAction {
        let throttle_time_ms = self.throttle.time_ms(&self.service);
        let encoded = encode_throttled_response(
            self.correlation_id,
            self.version,
            response,
            throttle_time_ms,
        );
        self.send_encoded(R::API, encoded, reservation)
    }

    /// Sends an encoded response, unless it has an error and the session has ended.
    pub fn send_encoded(
        &self,
        api: ApiKey,
        encoded: Result<EncodedBytes, corelog_wire::EncodeError>,
        reservation: Option<Reservation>,
    ) -> ResponseAction {
        match encoded {
            Ok(encoded) => {
                if let Some(code) = encoded.first_error_code() {
                    // The session may have ended during the request, and a client would take the error as final.
                    if let Err(reason) = self.check_session(api) {
                        return ResponseAction::Close(reason);
                    }
                    let counter = Counter::KafkaError(api.name(), code.name());
                    self.shard.counters.increment(counter);
                }
                ResponseAction::Send(encoded, reservation)
            }
            Err(error) => {
                tracing::warn!(%error, version = self.version, "failed to encode response");
                ResponseAction::Close(error.into())
            }
        }
    }

    /// Encodes `response` as an immediate result.
    pub fn ready<R: corelog_wire::Response>(&self, response: &R) -> Pending {
        Pending::ready(self.respond(response))
    }

    /// Encodes the output of `response` as a deferred result.
    pub fn deferred<R: corelog_wire::Response>(
        self,
        response: impl Future<Output = R> + 'static,
    ) -> Pending {
        Pending::deferred(async move { self.reserve_and_respond(&response.await).await })
    }
}

//! The per-request context. Gives a handler access to the service, the headers and the body.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_net::http::Problem;
use corelog_runtime::{Stream, timeout};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};

use super::body::{BodyLimits, ResponseBody, read_body};
use crate::quotas::RequestPermit;
use crate::reservation::Reservation;
use crate::service::Service;
use crate::shard::Shard;

/// Maximum bytes processed without yielding. More would delay the core's other connections.
pub(super) const INLINE_WORK_BYTES_MAX: usize = 512 << 10;

/// The body of a rejected request is drained up to this size. A larger body closes the connection.
const DRAIN_BYTES_MAX: u64 = 256 << 10;

/// Timeout for draining the body of a rejected request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static REQUEST_COUNTER: Cell<u32> = const { Cell::new(0) };
}

/// Increments and returns a wrapping per-core counter, used for round-robin choices.
pub(super) fn next_request_number() -> u32 {
    REQUEST_COUNTER.with(|counter| {
        counter.set(counter.get().wrapping_add(1));
        counter.get()
    })
}

/// The state of one in-flight request.
pub(super) struct RequestContext {
    /// The core that serves the connection.
    pub(super) shard: Rc<Shard>,
    /// Performs operations on behalf of the client.
    pub(super) service: Service,
    /// The client's IP address.
    pub(super) client: IpAddr,
    /// The connection, which only hyper reads and writes.
    pub(super) stream: Stream,
    /// The request headers.
    pub(super) headers: HeaderMap,
    /// The body, until it is read.
    pub(super) body: Option<(Incoming, BodyLimits)>,
    /// Whether part of the body may be unread. If so, the response carries `Connection: close`.
    pub(super) has_unread_body: bool,
    /// Whether the connection closes after the response because it exceeds the tenant's quota.
    pub(super) closes_connection: bool,
    /// Memory reserved for the request body.
    pub(super) body_reservation: Option<Reservation>,
    /// Memory reserved for the response until it is sent.
    pub(super) response_reservation: Option<Reservation>,
    /// Replaces the body of the handler's response.
    pub(super) response_stream: Option<ResponseBody>,
    /// Counts the request against the tenant's `in_flight_requests`.
    pub(super) permit: Option<RequestPermit>,
}

impl RequestContext {
    /// Returns the value of a request header.
    pub(super) fn header(&self, name: HeaderName) -> Option<&[u8]> {
        self.headers.get(name).map(HeaderValue::as_bytes)
    }

    /// The announced size of the body, until the body is read.
    pub(super) fn content_length(&self) -> Option<u64> {
        self.body.as_ref()?.1.content_length
    }

    /// Reads the body, reserving `memory_factor` times its size for processing.
    pub(super) async fn read_body(&mut self, memory_factor: usize) -> Result<Bytes, Problem> {
        self.read_prefix(memory_factor, usize::MAX).await
    }

    /// Like [`Self::read_body`], but stops once it has more than `bytes_max` bytes. The rest stays unread.
    pub(super) async fn read_prefix(
        &mut self,
        memory_factor: usize,
        bytes_max: usize,
    ) -> Result<Bytes, Problem> {
        let Some((mut body, mut limits)) = self.body.take() else {
            return Ok(Bytes::new());
        };
        (limits.memory_factor, limits.prefix_bytes_max) = (memory_factor, bytes_max);
        let read = read_body(&self.shard, &mut body, &limits).await?;
        self.body_reservation = Some(read.reservation);
        self.has_unread_body = read.bytes.len() > bytes_max;
        self.body = self.has_unread_body.then_some((body, limits));
        Ok(read.bytes)
    }

    /// Discards a small unread body, so that the connection can be reused after an error response.
    pub(super) async fn drain_body(&mut self) {
        let Some((mut body, limits)) = self.body.take() else {
            return;
        };
        if limits
            .content_length
            .is_none_or(|bytes| bytes > DRAIN_BYTES_MAX)
        {
            return;
        }
        let drain = async {
            while let Some(Ok(_)) = body.frame().await {}
            body.is_end_stream()
        };
        self.has_unread_body = !timeout(DRAIN_TIMEOUT, drain).await.unwrap_or(false);
    }
}

/// Runs `work` inline, or on the blocking pool if it processes enough bytes to stall the reactor.
pub(super) async fn offload_if_large<T: Send + 'static>(
    service: &Service,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes > INLINE_WORK_BYTES_MAX {
        service.meter().offload(work).await
    } else {
        work()
    }
}

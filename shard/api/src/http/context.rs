//! The per-request context. Gives a handler access to the service, the headers and the body.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::rejection::Rejection;
use corelog_engine::time::Monotonic;
use corelog_net::http::limits::ENTRY_BYTES;
use corelog_net::http::{JsonBody, Problem};
use corelog_runtime::{Stream, timeout};
use futures_util::future::LocalBoxFuture;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::{HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use serde::de::DeserializeOwned;

use super::body::{BodyLimits, RESERVE_TIMEOUT, ResponseBody, read_body};
use crate::quotas::RequestPermit;
use crate::reservation::{Pool, Reservation};
use crate::service::Service;
use crate::shard::Shard;

/// Maximum bytes processed without yielding. More would delay the core's other connections.
pub(crate) const INLINE_WORK_BYTES_MAX: usize = 512 << 10;

/// Processing an entry takes about as long as processing this many bytes of a payload.
const ENTRY_WORK_BYTES: usize = 256;

/// The entries of a request may use this much memory without a reservation, so that small requests
/// do not wait for large ones.
const UNRESERVED_BYTES: usize = 128 * ENTRY_BYTES;

/// A response up to this size is sent without a reservation.
const UNRESERVED_RESPONSE_BYTES: usize = 16 << 10;

/// The service asks the cores about up to this many partitions at a time.
const FAN_OUT_MAX: usize = 1_000;

/// The memory of one such pending request, in bytes.
const FAN_OUT_BYTES: usize = 2 << 10;

/// How many small listings fill their pool.
const CONCURRENT_LISTINGS: usize = 8;

/// The memory for reading state that has no pages. The largest is a group, with 4 MiB for its members
/// and 16 MiB for the metadata of its offsets.
pub(crate) const UNPAGED_BYTES_MAX: usize = 20 << 20;

/// How long a request may queue with the tenant's delayed Kafka requests, in milliseconds.
pub(crate) const QUOTA_DELAY_MS_MAX: u64 = 1_000;

/// The body of a rejected request is drained up to this size. A larger body closes the connection.
const DRAIN_BYTES_MAX: u64 = 256 << 10;

/// Timeout for draining the body of a rejected request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of `User-Agent` characters stored as a member's client id.
const CLIENT_ID_LENGTH_MAX: usize = 200;

thread_local! {
    static REQUEST_COUNTER: Cell<u32> = const { Cell::new(0) };
}

/// Increments and returns a wrapping per-core counter, used for round-robin choices.
pub(crate) fn next_request_number() -> u32 {
    REQUEST_COUNTER.with(|counter| {
        counter.set(counter.get().wrapping_add(1));
        counter.get()
    })
}

/// The state of one in-flight request.
pub(crate) struct RequestContext {
    /// The core that serves the connection.
    pub(crate) shard: Rc<Shard>,
    /// Performs operations on behalf of the client.
    pub(crate) service: Service,
    /// The time from which the latency of a publish is measured.
    pub(crate) arrived_at: Monotonic,
    /// The client's IP address.
    pub(crate) client: IpAddr,
    /// The connection, which only hyper reads and writes.
    pub(crate) stream: Stream,
    /// The request headers.
    pub(crate) headers: HeaderMap,
    /// The body, until it is read.
    pub(crate) body: Option<(Incoming, BodyLimits)>,
    /// Whether part of the body may be unread. If so, the response carries `Connection: close`.
    pub(crate) has_unread_body: bool,
    /// Whether the connection closes after the response because it exceeds the tenant's quota.
    pub(crate) closes_connection: bool,
    /// Memory reserved for the request body.
    pub(crate) body_reservation: Option<Reservation>,
    /// The pool of `expansion_reservation`.
    pub(crate) expansion_pool: Pool,
    /// Memory reserved for the stored state that the request expands into.
    pub(crate) expansion_reservation: Cell<Option<Reservation>>,
    /// Memory reserved for the response until it is sent.
    pub(crate) response_reservation: Option<Reservation>,
    /// Replaces the body of the handler's response.
    pub(crate) response_stream: Option<ResponseBody>,
    /// Counts the request against the tenant's `in_flight_requests`.
    pub(crate) permit: Option<RequestPermit>,
}

impl RequestContext {
    /// Excludes the time so far from the latency, because a quota or an upload has determined it.
    pub(crate) fn restart_clock(&mut self) {
        self.arrived_at = corelog_runtime::clock::monotonic();
    }

    /// Returns the value of a request header.
    pub(crate) fn header(&self, name: HeaderName) -> Option<&[u8]> {
        self.headers.get(name).map(HeaderValue::as_bytes)
    }

    /// The client id of a group member, which is derived from the `User-Agent` header.
    pub(crate) fn client_id(&self) -> String {
        let agent = String::from_utf8_lossy(self.header(USER_AGENT).unwrap_or_default());
        agent.chars().take(CLIENT_ID_LENGTH_MAX).collect()
    }

    /// The announced size of the body, until the body is read.
    pub(crate) fn content_length(&self) -> Option<u64> {
        let (_, limits) = self.body.as_ref()?;
        limits.content_length
    }

    /// Reads a JSON body, checks its limits, and reserves the memory for its entries.
    ///
    /// The future is boxed so that its code is not repeated in each handler.
    pub(crate) fn read_json(&mut self) -> LocalBoxFuture<'_, Result<JsonBody, Problem>> {
        Box::pin(async move {
            let bytes = self.read_prefix(usize::MAX).await?;
            self.admit_json(bytes).await
        })
    }

    /// Like [`Self::read_json`], for a body that has been read.
    pub(crate) async fn admit_json(&mut self, bytes: Bytes) -> Result<JsonBody, Problem> {
        let body = offload_if_large(&self.service, bytes.len(), || JsonBody::check(bytes)).await?;
        if let Some(reservation) = &mut self.body_reservation
            && body.memory_bytes() > UNRESERVED_BYTES
        {
            let bytes = reservation.bytes() + body.memory_bytes();
            if self.shard.exceeds_budget(bytes) {
                let limit = self.shard.settings().resources.memory_bytes;
                return Err(
                    Problem::rejected(Rejection::RecordListTooLarge).with_detail(format!(
                        "the entries of the request need {bytes} bytes of memory, and the limit \
                     memory_bytes_per_core is {limit}; split the request"
                    )),
                );
            }
            grow(reservation, bytes).await?;
        }
        Ok(body)
    }

    /// Reads a JSON body and converts it with `validate`.
    pub(crate) async fn parse<B: DeserializeOwned, T: Send + 'static>(
        &mut self,
        validate: impl FnOnce(B) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let body = self.read_json().await?;
        offload_if_large(&self.service, body_work(&body), move || {
            validate(body.parse()?)
        })
        .await
    }

    /// Waits until memory for `count` entries of stored state, such as partitions, and for their
    /// requests to the cores is reserved in total.
    pub(crate) async fn reserve_entries(&self, count: usize) -> Result<(), Rejection> {
        let bytes = count.saturating_mul(ENTRY_BYTES);
        if bytes <= UNRESERVED_BYTES {
            return Ok(());
        }
        let fan_out_bytes = count.min(FAN_OUT_MAX) * FAN_OUT_BYTES;
        self.reserve(bytes.saturating_add(fan_out_bytes)).await
    }

    /// Like [`Self::reserve_entries`], for committing offsets. Each is stored with the group's id.
    pub(crate) async fn reserve_offsets(&self, group: &str, count: usize) -> Result<(), Rejection> {
        self.reserve_entries(count + 2 * count * group.len() / ENTRY_BYTES)
            .await
    }

    /// Releases all but the memory of `count` entries.
    pub(crate) fn retain_entries(&self, count: usize) {
        if let Some(mut reservation) = self.expansion_reservation.take() {
            reservation.shrink_to(count * ENTRY_BYTES);
            self.expansion_reservation.set(Some(reservation));
        }
    }

    /// More than the pool holds reserves all of it, so that large state stays readable.
    async fn reserve(&self, bytes: usize) -> Result<(), Rejection> {
        let bytes = bytes.min(self.shard.pools.limit(self.expansion_pool));
        let held = self.expansion_reservation.take();
        let mut reservation =
            held.unwrap_or_else(|| Reservation::new(&self.shard.pools, self.expansion_pool));
        let grown = grow(&mut reservation, bytes).await;
        self.expansion_reservation.set(Some(reservation));
        grown
    }

    /// Reserves memory for state of up to `bytes_max`, whose size is unknown until it has been read.
    ///
    /// The request waits only for a part that its tenant is guaranteed. The rest is charged before
    /// the read starts, so the tenant's next listings wait for it.
    pub(crate) async fn reserve_listing(&self, bytes_max: usize) -> Result<(), Rejection> {
        let pool_bytes = self.shard.pools.limit(self.expansion_pool);
        self.reserve(pool_bytes / CONCURRENT_LISTINGS).await?;
        if let Some(mut reservation) = self.expansion_reservation.take() {
            reservation.charge(
                bytes_max
                    .min(pool_bytes)
                    .saturating_sub(reservation.bytes()),
            );
            self.expansion_reservation.set(Some(reservation));
        }
        Ok(())
    }

    /// Releases what a listing does not need, once it is known to have `count` entries.
    pub(crate) fn shrink_listing(&self, count: usize) {
        let bytes_min = self.shard.pools.limit(self.expansion_pool) / CONCURRENT_LISTINGS;
        self.retain_entries(count.max(bytes_min.div_ceil(ENTRY_BYTES)));
    }

    /// Rejects a listing of `bytes` that exceeds the tenant's guarantee while other tenants hold the pool.
    pub(crate) fn admit_listing(&mut self, bytes: usize) -> Result<(), Problem> {
        match self.expansion_reservation.get_mut() {
            Some(reservation) if !reservation.may_keep(bytes) => {
                Err(Problem::rejected(Rejection::Overloaded).with_detail(format!(
                    "no memory is available for a response of {bytes} bytes; retry later, or request a smaller page if the route has pages"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the reservation to hold until a response of `bytes` is sent. It is in the pool that
    /// admitted the request, so a client that does not read its responses cannot repeat it forever.
    pub(crate) fn take_reservation(&mut self, bytes: usize) -> Option<Reservation> {
        let records = self.response_reservation.take();
        let records_bytes = records.as_ref().map_or(0, Reservation::bytes);
        if bytes <= records_bytes.max(UNRESERVED_RESPONSE_BYTES) {
            return records;
        }
        let mut reservation = records
            .or_else(|| self.expansion_reservation.take())
            .or_else(|| self.body_reservation.take())
            .unwrap_or_else(|| Reservation::new(&self.shard.pools, self.expansion_pool));
        reservation.resize(bytes);
        Some(reservation)
    }

    /// Reads the body, but stops once it has more than `bytes_max` bytes. The rest stays unread.
    pub(crate) async fn read_prefix(&mut self, bytes_max: usize) -> Result<Bytes, Problem> {
        let Some((mut body, mut limits)) = self.body.take() else {
            return Ok(Bytes::new());
        };
        limits.prefix_bytes_max = bytes_max;
        let read = read_body(&self.shard, &mut body, &limits).await?;
        self.body_reservation = Some(read.reservation);
        self.has_unread_body = read.bytes.len() > bytes_max;
        self.body = self.has_unread_body.then_some((body, limits));
        Ok(read.bytes)
    }

    /// Discards a small unread body, so that the connection can be reused after an error response.
    pub(crate) async fn drain_body(&mut self) {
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

/// Waits a limited time until `reservation` holds `bytes`.
async fn grow(reservation: &mut Reservation, bytes: usize) -> Result<(), Rejection> {
    let grown = timeout(RESERVE_TIMEOUT, reservation.grow_to(bytes)).await;
    reservation.finish();
    grown.ok_or(Rejection::Overloaded)
}

/// The work of processing `count` entries, in the unit of [`offload_if_large`].
pub(crate) const fn entry_work(count: usize) -> usize {
    count.saturating_mul(ENTRY_WORK_BYTES)
}

/// The work of parsing a body, in the unit of [`offload_if_large`].
pub(crate) fn body_work(body: &JsonBody) -> usize {
    body.text_bytes() + entry_work(body.memory_bytes() / ENTRY_BYTES)
}

/// Runs `work` inline, or on the blocking pool if it processes enough bytes to stall the reactor.
pub(crate) async fn offload_if_large<T: Send + 'static>(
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

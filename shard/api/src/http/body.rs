//! Request and response bodies. A request body is read under memory and time limits. A response
//! body holds its memory reservation until it is sent.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use corelog_engine::rejection::Rejection;
use corelog_net::http::{Problem, body_timeout, body_too_large};
use corelog_runtime::channel::Receiver;
use corelog_runtime::{clock, timeout};
use futures_lite::stream::{self, BoxedLocal, StreamExt};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::reservation::{ADMIN_REQUEST_BYTES, Pool, Reservation};
use crate::shard::Shard;

/// Maximum wait for the next chunk of a body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum transfer rate of a body in bytes per second, after a grace period of [`READ_TIMEOUT`].
pub(crate) const RATE_BYTES_MIN: u64 = 64 << 10;

/// How long a request waits for memory before it is rejected.
pub(crate) const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The data is in memory twice: as the body, and as the strings or batches built from it.
const MEMORY_FACTOR: usize = 2;

/// Size of the first reservation for a body. Each later step doubles the reservation.
const FIRST_STEP_BYTES: usize = 64 << 10;

/// Limits for reading a request body.
pub(crate) struct BodyLimits {
    /// The `Content-Length` header, if present.
    pub(crate) content_length: Option<u64>,
    /// Maximum body size.
    pub(crate) bytes_max: usize,
    /// Reading stops once more than this many bytes have arrived.
    pub(crate) prefix_bytes_max: usize,
    /// Whether the first [`ADMIN_REQUEST_BYTES`] are read without reserving memory.
    pub(crate) is_admin: bool,
}

/// A request body with its memory reservation.
pub(crate) struct ReservedBody {
    /// The complete body, unless it is longer than [`BodyLimits::prefix_bytes_max`].
    pub(crate) bytes: Bytes,
    /// Released when the request completes.
    pub(crate) reservation: Reservation,
}

/// Enforces the minimum transfer rate of a body. Only the time spent waiting for the client counts.
#[derive(Default)]
pub(crate) struct ClientPace {
    bytes: u64,
    waited_us: u64,
}

impl ClientPace {
    /// Returns the next chunk of a request body. Trailers are ignored.
    pub(crate) async fn read(&mut self, body: &mut Incoming) -> Result<Option<Bytes>, Problem> {
        while let Some(frame) = self
            .wait(READ_TIMEOUT, body.frame())
            .await
            .ok_or_else(body_timeout)?
        {
            let frame = frame.map_err(|error| {
                Problem::invalid(format!("failed to read the request body: {error}"))
            })?;
            if let Ok(data) = frame.into_data() {
                self.bytes += data.len() as u64;
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Waits for `send`, which queues `bytes` of a response body. `None` if the client is too slow.
    pub(crate) async fn write<T>(
        &mut self,
        bytes: usize,
        send: impl Future<Output = T>,
    ) -> Option<T> {
        self.bytes += bytes as u64;
        // The socket's write timeout detects a client that stops reading.
        self.wait(Duration::MAX, send).await
    }

    async fn wait<T>(&mut self, limit: Duration, step: impl Future<Output = T>) -> Option<T> {
        let allowed = READ_TIMEOUT + Duration::from_millis(self.bytes * 1_000 / RATE_BYTES_MIN);
        let remaining = allowed.checked_sub(Duration::from_micros(self.waited_us))?;
        let start = clock::monotonic();
        let result = timeout(limit.min(remaining), step).await;
        self.waited_us += clock::monotonic().0 - start.0;
        result
    }
}

/// Rejects a body that can never fit the core's budget.
fn check_budget(shard: &Shard, bytes: usize) -> Result<(), Problem> {
    if shard.exceeds_budget(bytes.saturating_mul(MEMORY_FACTOR)) {
        let budget = shard.settings().resources.memory_bytes;
        return Err(body_too_large(bytes as u64, budget / MEMORY_FACTOR));
    }
    Ok(())
}

/// Waits a limited time for the memory that `bytes` of a body need.
async fn grow(
    reservation: &mut Reservation,
    bytes: usize,
    limits: &BodyLimits,
) -> Result<(), Rejection> {
    let exempt = if limits.is_admin {
        ADMIN_REQUEST_BYTES
    } else {
        0
    };
    let bytes = bytes.saturating_sub(exempt).saturating_mul(MEMORY_FACTOR);
    timeout(RESERVE_TIMEOUT, reservation.grow_to(bytes))
        .await
        .ok_or(Rejection::Overloaded)
}

/// Reads the body. Fails if it is too large, too slow or incomplete, or if no memory
/// becomes available.
pub(crate) async fn read_body(
    shard: &Rc<Shard>,
    body: &mut Incoming,
    limits: &BodyLimits,
) -> Result<ReservedBody, Problem> {
    let content_length = match limits.content_length {
        Some(length) if length <= limits.bytes_max as u64 => length as usize,
        Some(length) => return Err(body_too_large(length, limits.bytes_max)),
        None => 0,
    };
    check_budget(shard, content_length)?;
    let size_bound = limits
        .content_length
        .map_or(limits.bytes_max.min(limits.prefix_bytes_max), |_| {
            content_length
        });
    let mut reservation = Reservation::new(
        &shard.pools,
        Pool::for_request(size_bound.saturating_mul(MEMORY_FACTOR)),
    );
    // Reserve memory as data arrives, because announcing a length costs the sender nothing.
    let mut reserved_bytes = content_length.min(FIRST_STEP_BYTES);
    grow(&mut reservation, reserved_bytes, limits).await?;
    let mut pace = ClientPace::default();
    let mut buffer = BytesMut::new();
    while buffer.len() <= limits.prefix_bytes_max
        && let Some(data) = pace.read(body).await?
    {
        let needed_bytes = buffer.len().saturating_add(data.len());
        if needed_bytes > limits.bytes_max {
            return Err(body_too_large(needed_bytes as u64, limits.bytes_max));
        }
        check_budget(shard, needed_bytes)?;
        if needed_bytes > reserved_bytes {
            let step = needed_bytes
                .saturating_sub(reserved_bytes)
                .max(reserved_bytes)
                .max(FIRST_STEP_BYTES);
            let remaining_bytes = content_length.saturating_sub(reserved_bytes);
            let step = if remaining_bytes > 0 {
                step.min(remaining_bytes)
            } else {
                step
            };
            reserved_bytes = reserved_bytes.saturating_add(step);
            grow(&mut reservation, reserved_bytes, limits).await?;
        }
        if buffer.is_empty() && data.len() == content_length {
            reservation.finish();
            return Ok(ReservedBody {
                bytes: data,
                reservation,
            });
        }
        buffer.reserve(
            reserved_bytes
                .saturating_sub(buffer.len())
                .min(limits.bytes_max),
        );
        buffer.extend_from_slice(&data);
    }
    reservation.finish();
    Ok(ReservedBody {
        bytes: buffer.freeze(),
        reservation,
    })
}

/// A response body of known length.
pub(crate) enum ResponseBody {
    /// A single frame, until it is sent.
    Buffered(Option<ResponseBytes>),
    /// Chunks, and the number of bytes that are still due.
    Streamed(BoxedLocal<ResponseBytes>, u64),
}

/// Response data with its memory reservation.
pub(crate) struct ResponseBytes {
    bytes: Bytes,
    _reservation: Option<Reservation>,
}

impl ResponseBytes {
    pub(crate) fn new(bytes: Bytes, reservation: Option<Reservation>) -> Self {
        Self {
            bytes,
            _reservation: reservation,
        }
    }
}

impl ResponseBody {
    pub(crate) fn new(bytes: Bytes, reservation: Option<Reservation>) -> Self {
        Self::Buffered((!bytes.is_empty()).then(|| ResponseBytes::new(bytes, reservation)))
    }

    /// A body of `size` bytes that arrive in a channel.
    pub(crate) fn streamed(chunks: Receiver<ResponseBytes>, size: u64) -> Self {
        let next = |chunks: Receiver<_>| async move { Some((chunks.recv().await.ok()?, chunks)) };
        Self::Streamed(stream::unfold(chunks, next).boxed_local(), size)
    }

    fn remaining_bytes(&self) -> u64 {
        match self {
            Self::Buffered(bytes) => bytes.as_ref().map_or(0, |chunk| chunk.bytes.len() as u64),
            Self::Streamed(_, bytes) => *bytes,
        }
    }
}

impl Body for ResponseBody {
    type Data = ResponseBytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<ResponseBytes>, Infallible>>> {
        let next = match &mut *self {
            Self::Buffered(bytes) => bytes.take(),
            Self::Streamed(chunks, remaining) => ready!(chunks.poll_next(context))
                .inspect(|chunk| *remaining -= chunk.bytes.len() as u64),
        };
        Poll::Ready(next.map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining_bytes() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining_bytes())
    }
}

impl Buf for ResponseBytes {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

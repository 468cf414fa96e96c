//! Serves one HTTP connection with hyper and enforces the idle and request head timeouts. On broker
//! shutdown, the connection closes after the current response.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use corelog_net::auth::LOGIN_BYTES_MAX;
use corelog_net::http::limits::HEAD_BYTES_MAX;
use corelog_runtime::clock::monotonic;
use corelog_runtime::http::HttpStream;
use corelog_runtime::{Stream, sleep, tenants, timeout};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper::server::conn::http1;
use hyper::service::service_fn;

use super::authentication::authenticated;
use super::console::ConsoleFiles;
use super::dispatch::{expand_parse_error, serve_request};
use super::write_buffer::BufferedStream;
use crate::authentication::Session;
use crate::connection_limit::ConnectionSlot;
use crate::counters::{CloseReason, Counter};
use crate::http::body::RATE_BYTES_MIN;
use crate::server::write_pace::WritePace;
use crate::shard::Shard;

/// A connection without a request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Time allowed for the request head, measured from its first byte.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long input is drained after the last response, so that a client that is still sending
/// receives the response instead of a TCP reset.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Size of the buffer used to drain input.
const LINGER_READ_BYTES: usize = 16 << 10;

/// Maximum size of one body read.
const READ_BYTES_MAX: usize = 64 << 10;

/// The connection state, which determines the timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Waiting for the first byte of a request.
    Idle,
    /// Waiting for the rest of the request head.
    Head,
    /// Running the handler, which enforces its own timeouts.
    Handler,
    /// The client has read a response too slowly, so the connection closes.
    Stalled,
}

/// Serves a connection until it closes.
pub async fn serve(
    shard: &Rc<Shard>,
    console: &ConsoleFiles,
    stream: Stream,
    slot: &ConnectionSlot,
    session: &Rc<Session>,
) {
    let phase = Rc::new(Cell::new(Phase::Idle));
    let client = stream.peer_address().ip();
    let mut output = BufferedStream::new(HttpStream::new(stream.clone()));
    let io = TimedStream {
        inner: output.clone(),
        phase: Rc::clone(&phase),
        timer: None,
        pace: WritePace::new(RATE_BYTES_MIN),
    };
    let head_bytes_max = if shard.settings().startup.requires_authentication() {
        LOGIN_BYTES_MAX
    } else {
        HEAD_BYTES_MAX
    };
    // Counts the connection against the quota of its tenant.
    let permit = &Cell::new(None);
    let handler = service_fn(|request| {
        phase.set(Phase::Handler);
        let phase = Rc::clone(&phase);
        let stream = &stream;
        async move {
            // hyper serves several pipelined requests in one poll.
            tenants::yield_if_due().await;
            let serve = async |service, request| {
                serve_request(Rc::clone(shard), &service, stream, slot, permit, request).await
            };
            let response = authenticated(shard, console, session, request, serve).await;
            phase.set(Phase::Idle);
            Ok::<_, Infallible>(response)
        }
    });
    let mut connection = pin!(
        http1::Builder::new()
            .max_header_size(head_bytes_max)
            .max_buf_size(READ_BYTES_MAX)
            // A client may shut down its write side and still wait for the response.
            .half_close(true)
            .serve_connection(io, handler)
    );
    let mut stopping = pin!(shard.until_stopping());
    let mut shutdown_started = false;
    let mut was_idle = false;
    let result = poll_fn(|context| {
        let should_shut_down = !shutdown_started && stopping.as_mut().poll(context).is_ready();
        let is_idle = phase.get() == Phase::Idle;
        if should_shut_down {
            shutdown_started = true;
            // Closes the connection after the in-flight response, or immediately if there is none.
            connection.as_mut().graceful_shutdown();
        }
        let result = connection.as_mut().poll(context);
        if let Poll::Ready(Err(error)) = &result
            && error.is_parse()
        {
            output.replace_last(expand_parse_error);
        }
        was_idle |= should_shut_down && is_idle && result.is_ready();
        match output.poll_send(context) {
            // The client can no longer receive responses.
            Poll::Ready(Err(_)) if result.is_pending() => Poll::Ready(Ok(())),
            _ => result,
        }
    })
    .await;
    // Flush the remainder of the last response.
    let _ = poll_fn(|context| output.poll_send(context)).await;
    if let Err(error) = result {
        if let Some(reason) = close_reason(&error, phase.get()) {
            shard
                .counters
                .increment(Counter::HttpConnectionError(reason));
        }
        tracing::debug!(%client, %error, "HTTP connection closed with an error");
    }
    // An idle connection has no response that a reset could discard.
    if !was_idle {
        linger(&stream).await;
    }
}

/// The reason to record in metrics, or `None` if the client did not cause the error.
fn close_reason(error: &hyper::Error, phase: Phase) -> Option<CloseReason> {
    if phase == Phase::Stalled {
        return Some(CloseReason::SlowReader);
    }
    if error.is_parse_too_large() {
        return Some(CloseReason::TooLarge);
    }
    if error.is_parse() {
        return Some(CloseReason::Header);
    }
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref());
    let timed_out = cause.is_some_and(|cause: &io::Error| cause.kind() == io::ErrorKind::TimedOut);
    (timed_out && phase == Phase::Head).then_some(CloseReason::SlowSender)
}

/// Shuts down the write side and discards further input.
async fn linger(stream: &Stream) {
    // Fails only if the connection is already closed, in which case the read returns immediately.
    let _ = stream.shutdown_write();
    let mut discarded = vec![0; LINGER_READ_BYTES];
    let drain = async {
        while stream
            .read(&mut discarded)
            .await
            .is_ok_and(|count| count > 0)
        {}
    };
    let _ = timeout(LINGER_TIMEOUT, drain).await;
}

/// The timeout of one phase.
struct PhaseTimer {
    phase: Phase,
    expiry: Pin<Box<dyn Future<Output = ()>>>,
}

/// A stream whose reads fail with `TimedOut` when the idle or request head timeout expires. So do its
/// writes if the client reads too slowly.
struct TimedStream {
    inner: BufferedStream,
    phase: Rc<Cell<Phase>>,
    timer: Option<PhaseTimer>,
    pace: WritePace,
}

impl TimedStream {
    /// Passes on the result of a write, unless the client is too slow.
    fn check_pace(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        // The connection is not idle while the client is reading a response.
        self.timer = None;
        let is_too_slow = match &written {
            Poll::Ready(Ok(bytes)) => {
                self.pace.add_bytes(*bytes);
                self.pace
                    .deadline()
                    .is_some_and(|deadline| monotonic() > deadline)
            }
            Poll::Ready(Err(error)) => error.kind() == io::ErrorKind::TimedOut,
            Poll::Pending => {
                self.pace.start_waiting(monotonic());
                false
            }
        };
        if is_too_slow {
            self.phase.set(Phase::Stalled);
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        written
    }

    /// Ready once the current phase has timed out.
    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let phase = self.phase.get();
        let limit = match phase {
            Phase::Idle => IDLE_TIMEOUT,
            Phase::Head => HEAD_TIMEOUT,
            Phase::Handler | Phase::Stalled => {
                self.timer = None;
                return Poll::Pending;
            }
        };
        let timer = match &mut self.timer {
            Some(timer) if timer.phase == phase => timer,
            other => other.insert(PhaseTimer {
                phase,
                expiry: Box::pin(sleep(limit)),
            }),
        };
        timer.expiry.as_mut().poll(context)
    }
}

impl Read for TimedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = Pin::new(&mut this.inner).poll_read(context, cursor);
        if read.is_ready() {
            if this.phase.get() == Phase::Idle {
                this.phase.set(Phase::Head);
            }
            return read;
        }
        this.poll_timeout(context)
            .map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Write for TimedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.inner).poll_write(context, bytes);
        this.check_pace(written)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // hyper flushes once it has written all that it holds.
        this.pace.reset();
        Pin::new(&mut this.inner).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.inner).poll_write_vectored(context, slices);
        this.check_pace(written)
    }
}

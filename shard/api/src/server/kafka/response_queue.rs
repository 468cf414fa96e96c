//! The in-flight requests of one connection, in arrival order.
//!
//! Invariants:
//! 1. At most [`REQUESTS_MAX`] requests are in flight, and their total size is within the
//!    configured limit unless there is only one. The reader waits for capacity before it reserves
//!    memory for the next frame, which applies backpressure to the client.
//! 2. No request starts while a barrier is in flight ([`super::dispatch::is_barrier`]).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use corelog_engine::fairness::Share;

use crate::kafka::call::Pending;
use crate::produce::kafka::Publishing;
use crate::quotas::RequestPermit;
use crate::reservation::Reservation;
use crate::shard::InFlightGuard;

/// Maximum in-flight requests per connection.
const REQUESTS_MAX: usize = 64;

/// The source of a response.
pub(super) enum Reply {
    /// A Produce request, which needs no future of its own.
    Produce(Box<Publishing>),
    Other(Pending),
}

impl Reply {
    /// Whether the writer has work to do. Otherwise `context` is woken later.
    #[inline]
    fn poll_progress(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Produce(publishing) => publishing.poll_answered(context),
            Self::Other(Pending::Ready(_)) => Poll::Ready(()),
            Self::Other(Pending::Deferred(response)) => {
                let action = ready!(response.as_mut().poll(context));
                *self = Self::Other(Pending::ready(action));
                Poll::Ready(())
            }
        }
    }
}

/// A request whose response has not been sent yet.
pub(super) struct InFlightRequest {
    /// The tenant that the writer task works for.
    pub share: Share,
    /// The eventual response.
    pub reply: Reply,
    /// Memory reserved for the request until its response is sent.
    pub reservation: Reservation,
    /// Memory reserved for the entries of the request, if it has many.
    pub entry_reservation: Option<Box<Reservation>>,
    /// Size of the request frame.
    pub bytes: usize,
    /// Whether later requests must wait for this one.
    pub is_barrier: bool,
    /// Counts the request as in flight on the shard until its response is sent.
    pub in_flight_guard: InFlightGuard,
    /// Counts the request as in flight for its tenant.
    pub quota_permit: Option<RequestPermit>,
}

#[derive(Default)]
struct QueueState {
    queue: VecDeque<InFlightRequest>,
    /// In-flight requests: those in the queue plus the one that the writer is processing.
    requests: usize,
    bytes: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
    is_closed: bool,
    /// The newest request is a barrier.
    ends_with_barrier: bool,
}

/// The queue shared by a connection's reader and writer tasks.
#[derive(Clone)]
pub(super) struct ResponseQueue {
    state: Rc<RefCell<QueueState>>,
    bytes_max: usize,
}

impl ResponseQueue {
    /// Creates a queue that admits up to `bytes_max` bytes of requests.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            state: Rc::default(),
            bytes_max,
        }
    }

    /// Whether no request is in flight.
    pub fn is_idle(&self) -> bool {
        self.state.borrow().requests == 0
    }

    /// Waits until a request of `bytes` may be read. Returns `false` if the queue is closed.
    pub fn wait_for_capacity(&self, bytes: usize) -> impl Future<Output = bool> {
        poll_fn(move |context| {
            let mut state = self.state.borrow_mut();
            if state.is_closed {
                return Poll::Ready(false);
            }
            let fits = !state.ends_with_barrier
                && state.requests < REQUESTS_MAX
                && state.bytes + bytes <= self.bytes_max;
            if fits || state.requests == 0 {
                return Poll::Ready(true);
            }
            state.reader = Some(context.waker().clone());
            Poll::Pending
        })
    }

    /// Adds the next request.
    pub fn push(&self, mut request: InFlightRequest) {
        // The writer waits only if all earlier responses are sent. It sleeps on until this one has made progress.
        let writer = self.state.borrow_mut().writer.take();
        let writer = writer.filter(|waker| {
            let progress = request.reply.poll_progress(&mut Context::from_waker(waker));
            progress.is_ready()
        });
        let mut state = self.state.borrow_mut();
        debug_assert!(
            state.requests == 0 || !state.ends_with_barrier,
            "invariant 2: a request follows a barrier"
        );
        state.requests += 1;
        state.ends_with_barrier = request.is_barrier;
        state.bytes += request.bytes;
        state.queue.push_back(request);
        self.check_invariants(&state);
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    /// Waits for the oldest queued request and removes it.
    pub fn next(&self) -> impl Future<Output = InFlightRequest> {
        poll_fn(|context| {
            let mut state = self.state.borrow_mut();
            match state.queue.pop_front() {
                Some(request) => Poll::Ready(request),
                None => {
                    state.writer = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
    }

    /// Waits until all responses are sent or the queue is closed. Only the reader task may call
    /// this.
    pub async fn drained(&self) {
        poll_fn(|context| {
            let mut state = self.state.borrow_mut();
            if state.is_closed || state.requests == 0 {
                return Poll::Ready(());
            }
            state.reader = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Closes the queue: no further responses will be sent.
    pub fn close(&self) {
        let mut state = self.state.borrow_mut();
        state.is_closed = true;
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    /// Releases the capacity of a completed request of size `bytes`.
    pub fn complete(&self, bytes: usize) {
        let mut state = self.state.borrow_mut();
        state.requests -= 1;
        state.bytes -= bytes;
        self.check_invariants(&state);
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    /// Asserts invariant 1 in debug builds.
    fn check_invariants(&self, state: &QueueState) {
        debug_assert!(
            state.queue.len() <= state.requests && state.requests <= REQUESTS_MAX,
            "invariant 1: {} requests are in flight",
            state.requests
        );
        debug_assert!(
            state.requests == 1 || state.bytes <= self.bytes_max,
            "invariant 1: {} bytes are in flight",
            state.bytes
        );
    }
}

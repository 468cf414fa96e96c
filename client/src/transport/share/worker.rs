//! Runs an async handler for each message of a share consumer.
//!
//! Invariants:
//! 1. The worker requests only as many messages as it can start immediately. From ordered topics, where a key's next message
//!    takes a round trip, or if asked to, it also requests those that it expects to finish within a fraction of a second.
//! 2. A handler is dropped as soon as its lease is lost, before any handler is started or polled.
//! 3. While its [`Pace`] is limited, the worker leases nothing in advance.

use std::num::NonZeroU32;
use std::pin::pin;
use std::task::Context;

use super::ShareConsumer;
use super::handlers::Handlers;
use super::pace::Pace;
use crate::core::share::{DeliveryId, PROBE_WAIT_MS, Settlement};
use crate::core::{LostLease, Message, Nack, ShareCounts};
use crate::transport::{ClientError, Runtime};

/// Fetching pauses at this many leases per handler slot, which bounds the unconfirmed settlements.
const LEASES_PER_SLOT_MAX: usize = 4;
/// The most messages that are leased in advance.
const PREFETCH_MAX: usize = 4_096;

/// A condition that the worker handles itself, and that an application may want to log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkerEvent {
    /// A lease was lost. If its handler was still running, it was canceled.
    LeaseLost(LostLease),
    /// The worker is retrying after this error, or probing after this [`Nack::unavailable`].
    Stalled(String),
    /// The retries have succeeded.
    Resumed,
}

/// Runs handlers concurrently, extends their leases and settles their messages in batches.
///
/// Handlers run within the future of [`Worker::run`], so they can borrow local state and need not be
/// `Send`. They must not block the thread. A handler whose lease is lost is canceled by dropping its
/// future. The handlers of an ordered key run one after the other.
///
/// ```no_run
/// use corelog_client::core::{Message, Nack};
/// use corelog_client::tokio::{ShareConsumer, Worker};
///
/// async fn bill(message: Message) -> Result<(), Nack> {
///     let order = message.value.ok_or(Nack::permanent("the order is empty"))?;
///     println!("{}", str::from_utf8(&order)?);
///     Ok(())
/// }
///
/// # fn example(consumer: ShareConsumer) {
/// tokio::spawn(Worker::new(consumer, 64).run(bill, std::future::pending()));
/// # }
/// ```
#[derive(Debug)]
#[must_use]
pub struct Worker<R: Runtime, E = fn(WorkerEvent)> {
    consumer: ShareConsumer<R>,
    limits: Limits,
    on_event: E,
}

#[derive(Debug)]
struct Limits {
    concurrency: usize,
    /// The number of handlers that may still be started.
    messages: u64,
    idle_timeout_ms: u64,
    shutdown_timeout_ms: u64,
    pace: Pace<DeliveryId>,
}

/// What keeps a worker from processing messages.
#[derive(Debug, PartialEq, Eq)]
enum Stall {
    Consumer,
    /// Each new reason is reported, because it may need another remedy.
    Handler(String),
}

impl<R: Runtime> Worker<R> {
    /// Creates a worker that runs up to `concurrency` handlers at a time, and at least one.
    pub fn new(consumer: ShareConsumer<R>, concurrency: usize) -> Self {
        let limits = Limits {
            concurrency: concurrency.max(1),
            messages: u64::MAX,
            idle_timeout_ms: u64::MAX,
            shutdown_timeout_ms: 30_000,
            pace: Pace::new(),
        };
        Self {
            consumer,
            limits,
            on_event: drop,
        }
    }
}

impl<R: Runtime, E: FnMut(WorkerEvent)> Worker<R, E> {
    /// Stops after this many deliveries. Each attempt counts, but [`Nack::unavailable`] does not.
    pub fn messages_max(mut self, messages: u64) -> Self {
        self.limits.messages = messages;
        self
    }

    /// Starts at most this many handlers a second, evenly spaced. After a pause, those of a tenth of a second may start
    /// together. The other messages are not leased meanwhile, so other workers can take them.
    pub fn rate_max(mut self, per_second: NonZeroU32) -> Self {
        self.limits.pace.limit_rate(per_second);
        self
    }

    /// Leases up to a quarter of a second of work in advance from unordered topics too. Otherwise each handler waits for a
    /// fetch, which limits fast ones. Other workers cannot take those messages, and a crash lets their leases expire.
    pub fn prefetch_unordered(mut self) -> Self {
        self.consumer.fetcher.prefetches_unordered = true;
        self
    }

    /// Stops once no handler has run for this long and all leaders report no available messages.
    /// Delayed messages and pending retries may remain.
    pub fn idle_timeout_ms(mut self, timeout_ms: u64) -> Self {
        self.limits.idle_timeout_ms = timeout_ms;
        self
    }

    /// Sets how long a shutdown waits for running handlers; 30 seconds by default. They are then
    /// canceled, which counts as a transient failure.
    pub fn shutdown_timeout_ms(mut self, timeout_ms: u64) -> Self {
        self.limits.shutdown_timeout_ms = timeout_ms;
        self
    }

    /// Calls `on_event` for lost leases and stalls.
    pub fn on_event<F: FnMut(WorkerEvent)>(self, on_event: F) -> Worker<R, F> {
        Worker {
            consumer: self.consumer,
            limits: self.limits,
            on_event,
        }
    }

    /// Calls `handler` for each message until `shutdown` completes or a limit is reached. `Ok`
    /// acknowledges the message, and a panic in the future is a transient failure. Before it returns,
    /// the worker waits for the running handlers and their settlements, and leaves the group.
    ///
    /// # Errors
    /// An error of [`ShareConsumer::fetch`], which also starts a shutdown.
    pub async fn run<F: Future<Output = Result<(), Nack>>>(
        mut self,
        mut handler: impl FnMut(Message) -> F,
        shutdown: impl Future<Output = ()>,
    ) -> Result<ShareCounts, ClientError> {
        let mut shutdown = pin!(shutdown);
        let mut running = Handlers::new();
        let mut lost = 0;
        self.consumer.leases.is_auto_extended = true;
        let mut result = Ok(());
        let mut is_stopping = false;
        let mut stall = None;
        let mut active_at_ms = self.consumer.now_ms();
        let mut cancel_at_ms = None;
        loop {
            if is_stopping && cancel_at_ms.is_none() {
                self.limits.messages = 0;
                cancel_at_ms = Some(self.consumer.after_ms(self.limits.shutdown_timeout_ms));
            }
            if lost != self.consumer.counts().lost {
                lost = self.consumer.counts().lost;
                running.retain(|id| self.consumer.leases.contains(id));
            }
            self.start_handlers(&mut running, &mut handler);
            running.poll(|id, settlement| self.finish(id, settlement, is_stopping));
            self.report(&mut stall);

            let now_ms = self.consumer.now_ms();
            if self.consumer.leases.count() > 0 || stall.is_some() {
                active_at_ms = now_ms + 1;
            }
            let last_probe_ms = active_at_ms
                .saturating_add(self.limits.idle_timeout_ms.saturating_sub(PROBE_WAIT_MS));
            let is_finished =
                self.limits.messages == 0 || self.consumer.fetcher.is_empty_since(last_probe_ms);
            let must_cancel = cancel_at_ms.is_some_and(|at_ms| now_ms >= at_ms);
            if (is_finished && running.count() == 0) || must_cancel {
                break;
            }

            // The handlers may have taken a while.
            self.consumer.leases.review(now_ms);
            let has_lost = lost != self.consumer.counts().lost;
            let capacity = self.plan_fetch(running.count(), now_ms);
            let wake_at_ms = self.limits.pace.wake_at_ms(now_ms);
            let until_ms = wake_at_ms.min(cancel_at_ms.unwrap_or(u64::MAX));
            let can_start = self.openings(running.count(), now_ms) > 0
                && (self.consumer.leases.buffered() > 0 || self.consumer.queue.has_loaded());
            let mut has_yielded = false;
            let is_interrupted = |context: &mut Context<'_>| {
                if !is_stopping && shutdown.as_mut().poll(context).is_ready() {
                    is_stopping = true;
                    return true;
                }
                let is_woken = can_start || has_lost || running.is_woken(context.waker());
                // A handler that wakes itself must not starve the runtime's I/O and timers.
                if is_woken && !has_yielded {
                    context.waker().wake_by_ref();
                }
                std::mem::replace(&mut has_yielded, true) && is_woken
            };
            result = result.and(self.consumer.step(capacity, until_ms, is_interrupted).await);
            is_stopping |= result.is_err();
        }
        running.retain(|id| {
            let nack = Nack::transient("the handler was canceled by a shutdown");
            self.consumer.settle(id, Err(nack));
            false
        });
        result = result.and(self.consumer.shut_down().await);
        self.report(&mut stall);
        result.map(|()| self.consumer.counts())
    }

    /// The number of handlers that the concurrency and the pace allow to start now.
    fn openings(&self, running: usize, now_ms: u64) -> usize {
        (self.limits.concurrency - running).min(self.limits.pace.permits(now_ms))
    }

    /// Sets the prefetch, and returns the number of messages that could be started now.
    fn plan_fetch(&mut self, running: usize, now_ms: u64) -> usize {
        let concurrency = self.limits.concurrency;
        let openings = self.openings(running, now_ms);
        let fetcher = &mut self.consumer.fetcher;
        let lookahead = if self.limits.pace.is_limited() {
            0
        } else {
            fetcher.lookahead(&self.consumer.leases)
        };
        let prefetch = concurrency.saturating_mul(lookahead).min(PREFETCH_MAX);
        let leases_max = concurrency
            .saturating_mul(LEASES_PER_SLOT_MAX)
            .saturating_add(2 * prefetch);
        if self.consumer.leases.count() >= leases_max {
            return 0;
        }
        let messages = self.limits.messages.try_into().unwrap_or(usize::MAX);
        let capacity = openings.min(messages);
        fetcher.prefetch = prefetch.min(messages - capacity);
        capacity
    }

    fn start_handlers<F: Future<Output = Settlement>>(
        &mut self,
        running: &mut Handlers<F>,
        handler: &mut impl FnMut(Message) -> F,
    ) {
        let now_ms = self.consumer.now_ms();
        while (self.limits.messages == 0 || self.openings(running.count(), now_ms) > 0)
            && let Some(message) = self.consumer.next_message()
        {
            let id = message.delivery;
            if self.limits.messages == 0 {
                self.consumer.settle(id, Err(Nack::unprocessed()));
                continue;
            }
            self.limits.messages -= 1;
            self.limits.pace.on_started(id, now_ms);
            running.start(id, handler(message));
        }
    }

    fn finish(&mut self, id: DeliveryId, settlement: Settlement, is_stopping: bool) {
        if let Some(reason) = settlement.as_ref().err().and_then(Nack::unavailability) {
            self.limits.pace.suspend(id, reason, self.consumer.now_ms());
            self.limits.messages += u64::from(!is_stopping);
        } else {
            self.limits.pace.on_finished(id);
        }
        self.consumer.settle(id, settlement);
    }

    fn report(&mut self, reported: &mut Option<Stall>) {
        for lost in self.consumer.leases.take_lost() {
            (self.on_event)(WorkerEvent::LeaseLost(lost));
        }
        let of_handler = self.limits.pace.stall_reason();
        let (stall, reason) = match self.consumer.stall_reason() {
            Some(reason) => (Some(Stall::Consumer), Some(reason)),
            None => (of_handler.map(String::from).map(Stall::Handler), of_handler),
        };
        if *reported != stall {
            *reported = stall;
            (self.on_event)(reason.map_or(WorkerEvent::Resumed, |reason| {
                WorkerEvent::Stalled(reason.into())
            }));
        }
    }
}

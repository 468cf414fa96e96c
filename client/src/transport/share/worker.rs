//! Runs an async handler for each message of a share consumer.
//!
//! Invariants:
//! 1. The worker requests only as many messages as it can start immediately. From ordered topics, where a key's next message
//!    takes a round trip, it also requests those that it expects to finish within a fraction of a second.
//! 2. A handler is dropped as soon as its lease is lost, before any handler is started or polled.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::ShareConsumer;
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
    /// The worker is retrying after this error.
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
}

impl<R: Runtime> Worker<R> {
    /// Creates a worker that runs up to `concurrency` handlers at a time, and at least one.
    pub fn new(consumer: ShareConsumer<R>, concurrency: usize) -> Self {
        let limits = Limits {
            concurrency: concurrency.max(1),
            messages: u64::MAX,
            idle_timeout_ms: u64::MAX,
            shutdown_timeout_ms: 30_000,
        };
        Self {
            consumer,
            limits,
            on_event: drop,
        }
    }
}

impl<R: Runtime, E: FnMut(WorkerEvent)> Worker<R, E> {
    /// Stops after this many deliveries. Each attempt counts.
    pub fn messages_max(mut self, messages: u64) -> Self {
        self.limits.messages = messages;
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
        let mut running = Handlers {
            futures: BTreeMap::new(),
        };
        let mut result = Ok(());
        let mut is_stopping = false;
        let mut is_stalled = false;
        let mut active_at_ms = self.consumer.now_ms();
        let mut cancel_at_ms = None;
        loop {
            if is_stopping && cancel_at_ms.is_none() {
                self.limits.messages = 0;
                cancel_at_ms = Some(self.consumer.after_ms(self.limits.shutdown_timeout_ms));
            }
            running
                .futures
                .retain(|id, _| self.consumer.leases.contains(*id));
            self.start_handlers(&mut running, &mut handler);
            let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            running.futures.retain(|id, handler| {
                handler
                    .poll(&task)
                    .map(|settlement| self.consumer.settle(*id, settlement))
                    .is_pending()
            });
            self.report(&mut is_stalled);

            let now_ms = self.consumer.now_ms();
            if self.consumer.leases.count() > 0 || is_stalled {
                active_at_ms = now_ms + 1;
            }
            let last_probe_ms = active_at_ms
                .saturating_add(self.limits.idle_timeout_ms.saturating_sub(PROBE_WAIT_MS));
            let is_finished =
                self.limits.messages == 0 || self.consumer.fetcher.is_empty_since(last_probe_ms);
            let must_cancel = cancel_at_ms.is_some_and(|at_ms| now_ms >= at_ms);
            if (is_finished && running.futures.is_empty()) || must_cancel {
                break;
            }

            self.consumer.leases.extend_due(now_ms);
            let capacity = self.plan_fetch(&running);
            let can_start = running.futures.len() < self.limits.concurrency
                && (self.consumer.fetcher.has_buffered() || self.consumer.queue.has_loaded());
            let woken = &mut running;
            let mut has_yielded = false;
            let is_interrupted = |context: &mut Context<'_>| {
                if !is_stopping && shutdown.as_mut().poll(context).is_ready() {
                    is_stopping = true;
                    return true;
                }
                let is_woken = can_start || woken.futures.values().any(Handler::is_woken);
                // A handler that wakes itself must not starve the runtime's I/O and timers.
                if is_woken && !has_yielded {
                    context.waker().wake_by_ref();
                }
                std::mem::replace(&mut has_yielded, true) && is_woken
            };
            result = result.and(
                self.consumer
                    .step(capacity, cancel_at_ms.unwrap_or(u64::MAX), is_interrupted)
                    .await,
            );
            is_stopping |= result.is_err();
        }
        for id in running.futures.into_keys() {
            self.consumer.settle(
                id,
                Err(Nack::transient("the handler was canceled by a shutdown")),
            );
        }
        result = result.and(self.consumer.shut_down().await);
        self.report(&mut is_stalled);
        result.map(|()| self.consumer.counts())
    }

    /// Sets the prefetch, and returns the number of messages that could be started now.
    fn plan_fetch<F>(&mut self, running: &Handlers<F>) -> usize {
        let Limits {
            concurrency,
            messages,
            ..
        } = self.limits;
        let fetcher = &mut self.consumer.fetcher;
        let prefetch = concurrency
            .saturating_mul(fetcher.lookahead())
            .min(PREFETCH_MAX);
        let leases_max = concurrency
            .saturating_mul(LEASES_PER_SLOT_MAX)
            .saturating_add(2 * prefetch);
        if self.consumer.leases.count() >= leases_max {
            return 0;
        }
        let messages = messages.try_into().unwrap_or(usize::MAX);
        let capacity = (concurrency - running.futures.len()).min(messages);
        fetcher.set_prefetch(prefetch.min(messages - capacity));
        capacity
    }

    fn start_handlers<F>(
        &mut self,
        running: &mut Handlers<F>,
        handler: &mut impl FnMut(Message) -> F,
    ) {
        let consumer = &mut self.consumer;
        while (self.limits.messages == 0 || running.futures.len() < self.limits.concurrency)
            && let Some(message) = consumer.next_message()
        {
            let id = message.delivery;
            if self.limits.messages == 0 {
                consumer.settle(id, Err(Nack::unprocessed()));
                continue;
            }
            self.limits.messages -= 1;
            running.futures.insert(
                id,
                Handler {
                    future: Box::pin(handler(message)),
                    signal: None,
                },
            );
        }
    }

    fn report(&mut self, is_stalled: &mut bool) {
        for lost in self.consumer.leases.take_lost() {
            (self.on_event)(WorkerEvent::LeaseLost(lost));
        }
        let reason = self.consumer.stall_reason();
        if std::mem::replace(is_stalled, reason.is_some()) != reason.is_some() {
            (self.on_event)(reason.map_or(WorkerEvent::Resumed, |reason| {
                WorkerEvent::Stalled(reason.into())
            }));
        }
    }
}

/// The running handlers.
struct Handlers<F> {
    futures: BTreeMap<DeliveryId, Handler<F>>,
}

/// A future with its own waker, so that one event does not poll all handlers.
struct Handler<F> {
    future: Pin<Box<F>>,
    signal: Option<Arc<WakeSignal>>,
}

struct WakeSignal {
    is_set: AtomicBool,
    task: Waker,
}

impl Wake for WakeSignal {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F: Future<Output = Settlement>> Handler<F> {
    fn is_woken(&self) -> bool {
        self.signal
            .as_ref()
            .is_none_or(|signal| signal.is_set.load(Ordering::Acquire))
    }

    fn poll(&mut self, task: &Waker) -> Poll<Settlement> {
        self.signal.take_if(|signal| !signal.task.will_wake(task));
        let signal = self.signal.get_or_insert_with(|| {
            Arc::new(WakeSignal {
                is_set: AtomicBool::new(true),
                task: task.clone(),
            })
        });
        if !signal.is_set.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(signal));
        let poll = || self.future.as_mut().poll(&mut Context::from_waker(&waker));
        catch_unwind(AssertUnwindSafe(poll)).unwrap_or_else(|payload| {
            let text = payload.downcast_ref::<String>().map(String::as_str);
            let text = text
                .or(payload.downcast_ref::<&str>().copied())
                .unwrap_or_default();
            Poll::Ready(Err(Nack::transient(format!(
                "the handler panicked: {text}"
            ))))
        })
    }
}

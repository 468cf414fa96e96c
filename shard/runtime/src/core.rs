//! Starts core threads, and provides task spawning and timers on them.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{io, thread};

use async_task::FallibleTask;
use futures_lite::future::{block_on, poll_once};

use crate::channel::ReplyReceiver;
use crate::reactor::Reactor;
use crate::tasks::{self, Metadata, Priority};
use crate::timers::Sleep;
use crate::{blocking_pool, ring, running_task, test_clock};
use pin_project_lite::pin_project;

pub use crate::blocking_pool::blocking;
pub use crate::reactor::CoreOptions;
pub use crate::tasks::{end_stage, yield_now};

/// The stack of a core. An unoptimized build copies a handler's future at each level of calls, which
/// comes close to the default of 2 MiB. Untouched pages use no memory.
const STACK_BYTES: usize = 16 << 20;

/// The polling interval of [`CoreHandle::wait_for_reply`].
const REPLY_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// A running core.
#[derive(Debug)]
pub struct CoreHandle<T> {
    thread: thread::JoinHandle<Option<T>>,
}

impl<T> CoreHandle<T> {
    /// Waits for the core to exit and returns its output.
    ///
    /// # Errors
    /// If the core thread panicked.
    pub fn join(self) -> io::Result<T> {
        let output = self.thread.join().ok().flatten();
        output.ok_or_else(|| io::Error::other("core thread panicked"))
    }

    /// Blocks until the core replies. Returns `None` if it drops the sender or exits first.
    pub fn wait_for_reply<A>(&self, mut receiver: ReplyReceiver<A>) -> Option<A> {
        loop {
            let response = block_on(poll_once(&mut receiver));
            if let Some(response) = response {
                return response.ok();
            }
            if self.is_finished() {
                return None;
            }
            thread::sleep(REPLY_POLL_INTERVAL);
        }
    }

    /// Whether the core has exited.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Starts a core: a thread with a reactor that runs the future returned by `main` to completion.
///
/// The core then drops its remaining tasks and waits for submitted disk operations.
///
/// # Errors
/// If the thread or the reactor cannot be created, for example because io_uring is required but
/// unavailable, or the CPU does not exist.
pub fn run_core<G, F, T>(options: CoreOptions, main: G) -> io::Result<CoreHandle<T>>
where
    G: FnOnce() -> F + Send + 'static,
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let (started_tx, started_rx) = std::sync::mpsc::sync_channel::<io::Result<()>>(1);
    let builder = thread::Builder::new()
        .name(options.name.clone())
        .stack_size(STACK_BYTES);
    let thread = builder.spawn(test_clock::inherit(move || {
        let reactor = match Reactor::start(&options) {
            Ok(reactor) => reactor,
            Err(error) => {
                let _ = started_tx.send(Err(error));
                return None;
            }
        };
        let _ = started_tx.send(Ok(()));
        Some(reactor.run(main()))
    }))?;
    match started_rx.recv() {
        Ok(Ok(())) => Ok(CoreHandle { thread }),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::other("core thread exited during startup")),
    }
}

/// The number of disk operations and blocking jobs in flight on this core.
pub fn in_flight() -> usize {
    ring::disk_operations() + blocking_pool::in_flight()
}

/// A handle to a task on this core. Dropping it cancels the task; see [`Task::detach`].
#[derive(Debug)]
#[must_use = "dropping a task cancels it; call `detach` to keep it running"]
pub struct Task<T> {
    task: FallibleTask<T, Metadata>,
}

impl<T: 'static> Task<T> {
    /// Lets the task run to completion without a handle.
    pub fn detach(self) {
        self.task.detach();
    }

    /// Cancels the task and waits for it to stop. Returns its output if it had already completed.
    pub async fn cancel(self) -> Option<T> {
        self.task.cancel().await
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match ready!(Pin::new(&mut self.task).poll(context)) {
            Some(output) => Poll::Ready(output),
            // The core is shutting down and will also drop the awaiting task.
            None => Poll::Pending,
        }
    }
}

/// Spawns a foreground task on this core.
///
/// # Panics
/// If this thread is not a core.
#[inline(always)]
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    let task = tasks::spawn(Priority::Foreground, future);
    Task { task }
}

/// Spawns a background task on this core. Background tasks get a tenth of the CPU time while
/// foreground tasks are ready, and must call [`yield_now`] between short units of work.
///
/// # Panics
/// If this thread is not a core.
pub fn spawn_background<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    let task = tasks::spawn(Priority::Background, future);
    Task { task }
}

/// Waits until `duration` has elapsed.
pub async fn sleep(duration: Duration) {
    Sleep::new(duration).await;
}

/// Returns the output of `future`, or drops it and returns `None` after `duration`.
///
/// I/O that completed before the deadline takes precedence, even if the core was stalled past it.
#[inline(always)]
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout {
        future,
        duration,
        timer: None,
        has_expired: false,
    }
}

pin_project! {
    /// The future of [`timeout`]. Its timer starts when the inner future first waits.
    #[must_use = "the future does nothing unless it is awaited"]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        duration: Duration,
        timer: Option<Sleep>,
        has_expired: bool,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Option<F::Output>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(context) {
            return Poll::Ready(Some(output));
        }
        if !*this.has_expired {
            let timer = this.timer.get_or_insert_with(|| Sleep::new(*this.duration));
            std::task::ready!(Pin::new(timer).poll(context));
            *this.has_expired = true;
            // At the end of a time slice, the inner future may have yielded instead of taking I/O that has completed.
            if running_task::has_slice_ended() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Poll::Ready(None)
    }
}

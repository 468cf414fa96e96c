//! A pinned thread with its reactor, and what a task on it may ask for.

use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use async_task::FallibleTask;
use futures_lite::future::{block_on, poll_once};

use crate::uring::backend::IoBackend;
use crate::uring::channel::ReplyReceiver;
use crate::uring::reactor::Reactor;
use crate::uring::tasks::{self, Class};
use crate::uring::timers::Sleep;
use crate::uring::{calls, ring};

pub use crate::uring::calls::blocking;
pub use crate::uring::tasks::next_turn;

/// How often an answer of a core is looked for by a thread that is none.
const ANSWER_LOOK: Duration = Duration::from_micros(200);

/// Makes a type neither `Send` nor `Sync`. Required for every handle into a thread-local table.
pub(super) type ThreadBound = PhantomData<*const ()>;

/// How one core is run.
#[derive(Clone, Debug)]
pub struct CoreOptions {
    /// The CPU to pin the thread to; `None` leaves it to the scheduler.
    pub cpu: Option<usize>,
    /// How long to look for work before sleeping, in microseconds. 50 cuts a round trip between
    /// cores tenfold; must be 0 where reactors outnumber CPUs (see `placement`).
    pub spin_us: u64,
    /// Registered memory for disk I/O, in bytes. It counts against the locked-memory limit.
    pub io_memory_bytes: usize,
    /// What the ring takes in one call into the kernel; more than that takes another one.
    pub ring_depth: u32,
    /// The kernel interface for I/O.
    pub io_backend: IoBackend,
    /// The thread's name.
    pub name: String,
}

impl Default for CoreOptions {
    fn default() -> Self {
        Self {
            cpu: None,
            spin_us: 0,
            io_memory_bytes: 16 << 20,
            ring_depth: 256,
            io_backend: IoBackend::Auto,
            name: String::from("core"),
        }
    }
}

/// A running core.
#[derive(Debug)]
pub struct CoreHandle<T> {
    thread: thread::JoinHandle<Option<T>>,
}

impl<T> CoreHandle<T> {
    /// Waits for the core's end.
    ///
    /// # Errors
    /// If the core's thread panicked.
    pub fn join(self) -> io::Result<T> {
        let ended = self.thread.join().ok().flatten();
        ended.ok_or_else(|| io::Error::other("a core's thread panicked"))
    }

    /// What the core answers, blocking this thread; `None` if it has ended without a word.
    pub fn answer<A>(&self, mut wait: ReplyReceiver<A>) -> Option<A> {
        loop {
            let answer = block_on(poll_once(&mut wait));
            if let Some(answer) = answer {
                return answer.ok();
            }
            if self.is_finished() {
                return None;
            }
            thread::sleep(ANSWER_LOOK);
        }
    }

    /// Whether the core has ended.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Starts a core: a thread with a reactor that runs the future made by `main` to its end.
///
/// Tasks that still wait then are dropped, with all they hold; disk operations that were submitted are waited for.
///
/// # Errors
/// If the thread or its reactor cannot be made: io_uring is required and unavailable, or there is no such CPU.
pub fn run_core<G, F, T>(options: CoreOptions, main: G) -> io::Result<CoreHandle<T>>
where
    G: FnOnce() -> F + Send + 'static,
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let (started, start) = std::sync::mpsc::sync_channel::<io::Result<()>>(1);
    let builder = thread::Builder::new().name(options.name.clone());
    let thread = builder.spawn(move || {
        let reactor = match Reactor::start(&options) {
            Ok(reactor) => reactor,
            Err(error) => {
                let _ = started.send(Err(error));
                return None;
            }
        };
        let _ = started.send(Ok(()));
        Some(reactor.run(main()))
    })?;
    match start.recv() {
        Ok(Ok(())) => Ok(CoreHandle { thread }),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::other("a core's thread ended before it started")),
    }
}

/// Whether this thread is a core's, between its first and its last turn.
pub(super) fn on_core() -> bool {
    tasks::are_open()
}

/// Disk operations, and calls that block, which were begun on this core and have not ended.
pub fn in_flight() -> usize {
    ring::disk_operations() + calls::in_flight()
}

/// A future running on this core. Dropping it cancels the future; [`Task::detach`] lets it run on.
#[derive(Debug)]
#[must_use = "a task dropped is a task cancelled; detach it to let it run"]
pub struct Task<T> {
    task: FallibleTask<T, Class>,
}

impl<T: 'static> Task<T> {
    /// Lets the task run to its end without anyone waiting for it.
    pub fn detach(self) {
        self.task.detach();
    }

    /// Cancels the task and waits until it no longer runs; its output if it had ended already.
    pub async fn cancel(self) -> Option<T> {
        self.task.cancel().await
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match ready!(Pin::new(&mut self.task).poll(context)) {
            Some(output) => Poll::Ready(output),
            // The core ends, and whoever waits here is dropped as well.
            None => Poll::Pending,
        }
    }
}

/// Starts a future on this core, as foreground work.
///
/// # Panics
/// If this thread is not a core.
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    let task = tasks::start(Class::Foreground, future);
    Task { task }
}

/// Starts a future on this core, as background work, which gets a tenth of the CPU while foreground work is ready to run.
/// Such work runs in short turns: [`next_turn`] between pieces.
///
/// # Panics
/// If this thread is not a core.
pub fn spawn_background<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    let task = tasks::start(Class::Background, future);
    Task { task }
}

/// Waits for this long.
pub async fn sleep(duration: Duration) {
    Sleep::new(duration).await;
}

/// The future's output, or `None` if it did not come within `duration`; the future is dropped then.
///
/// I/O that completed before the deadline takes precedence, even if the core was stalled past it.
pub async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let late = async {
        sleep(duration).await;
        None
    };
    futures_lite::future::or(async { Some(future.await) }, late).await
}

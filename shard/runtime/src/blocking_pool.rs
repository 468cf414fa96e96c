//! Per-core thread pools for blocking calls.
//!
//! A core with several drives has separate pools for each, so that one that hangs cannot occupy the threads of the others.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle, LocalKey};

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::channel::{Receiver, SendError, Sender, bounded, reply};
use crate::tasks::yield_now;

/// Maximum number of general-purpose threads per core. Threads start on demand.
const THREADS_MAX: usize = 8;

/// Maximum number of file I/O threads per core, which is the disk queue depth of the epoll backend.
const DISK_THREADS_MAX: usize = 32;

/// Capacity of a pool's job queue. Callers wait while it is full.
const QUEUED_JOBS_MAX: usize = 1_024;

type Job = Box<dyn FnOnce() + Send>;

struct ThreadPool {
    name: String,
    /// The affinity of the pool's threads. They would otherwise inherit the core's CPU and compete
    /// with it.
    cpus: CpuSet,
    sender: Sender<Job>,
    receiver: Arc<Mutex<Receiver<Job>>>,
    threads: Vec<JoinHandle<()>>,
    threads_max: usize,
    /// Whether a failure to start a thread was logged. Under a process limit it recurs on every call.
    has_warned: bool,
    /// The number of jobs that are queued or running.
    in_flight: Arc<AtomicUsize>,
}

type PoolKey = LocalKey<RefCell<Vec<ThreadPool>>>;

thread_local! {
    /// The index of the pools that the running future uses. Zero is for work that belongs to no drive.
    static SELECTED: Cell<usize> = const { Cell::new(0) };
    static GENERAL: RefCell<Vec<ThreadPool>> = const { RefCell::new(Vec::new()) };
    /// File I/O of the epoll backend. A separate pool keeps appends from queueing behind slow calls such as deletions.
    static DISK: RefCell<Vec<ThreadPool>> = const { RefCell::new(Vec::new()) };
}

/// Creates the pools of this core, whose threads will run on `cpus`.
pub(super) fn open(name: &str, cpus: CpuSet) {
    for (pool, suffix, threads_max) in [
        (&GENERAL, "calls", THREADS_MAX),
        (&DISK, "disk", DISK_THREADS_MAX),
    ] {
        let (sender, receiver) = bounded(QUEUED_JOBS_MAX);
        pool.with_borrow_mut(|pools| {
            pools.push(ThreadPool {
                name: format!("{name}-{suffix}"),
                cpus,
                sender,
                receiver: Arc::new(Mutex::new(receiver)),
                threads: Vec::new(),
                threads_max,
                has_warned: false,
                in_flight: Arc::default(),
            })
        });
    }
}

/// The thread pools of one drive on this core. The default is the core's shared pools.
#[derive(Clone, Copy, Debug, Default)]
pub struct DrivePools(usize);

impl DrivePools {
    /// Creates pools whose threads start on demand.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub fn create(name: &str) -> Self {
        let index = GENERAL.with_borrow(Vec::len);
        open(name, cpus());
        Self(index)
    }

    /// The pools of the running future.
    pub(super) fn current() -> Self {
        Self(SELECTED.get())
    }

    /// Runs `future`, whose blocking calls use these pools.
    pub async fn scope<F: Future + Unpin>(self, mut future: F) -> F::Output {
        poll_fn(|context| {
            let previous = SELECTED.replace(self.0);
            let poll = std::pin::Pin::new(&mut future).poll(context);
            SELECTED.set(previous);
            poll
        })
        .await
    }
}

/// Waits for all queued jobs and joins the threads.
pub(super) fn close() {
    for thread_pool in [GENERAL.take(), DISK.take()].into_iter().flatten() {
        drop(thread_pool.sender);
        for thread in thread_pool.threads {
            // A panic has already been reported.
            let _ = thread.join();
        }
    }
}

/// The number of queued or running jobs of this core.
pub(super) fn in_flight() -> usize {
    let count = |pools: &Vec<ThreadPool>| -> usize {
        pools
            .iter()
            .map(|pool| pool.in_flight.load(Ordering::Acquire))
            .sum()
    };
    GENERAL.with_borrow(count) + DISK.with_borrow(count)
}

/// Runs a blocking function on the core's thread pool.
///
/// Once queued, the job runs even if this future is dropped.
///
/// # Panics
/// If this thread is not a core, or the job panics.
pub async fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    run_in(&GENERAL, job).await
}

/// Like [`blocking`], on the pool for file reads, writes and syncs.
pub(super) async fn disk_io<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    let mut operation = pin!(run_in(&DISK, job));
    let mut has_yielded = false;
    let output = poll_fn(|context| {
        let poll = operation.as_mut().poll(context);
        has_yielded |= poll.is_pending();
        poll
    })
    .await;
    // Yield as an io_uring operation does, so that a loop over a fast disk cannot starve other tasks.
    if !has_yielded {
        yield_now().await;
    }
    output
}

async fn run_in<T: Send + 'static>(
    pool: &'static PoolKey,
    job: impl FnOnce() -> T + Send + 'static,
) -> T {
    let reservation = pool.with_borrow_mut(|pools| match pools.get_mut(SELECTED.get()) {
        Some(thread_pool) => thread_pool.reserve(),
        None => unreachable!("blocking pool used outside a core thread"),
    });
    let Some((sender, guard)) = reservation else {
        // No thread could be started. Stalling the core is better than failing.
        return job();
    };
    let (result_tx, result_rx) = reply();
    let job: Job = Box::new(move || {
        let output = job();
        drop(guard);
        // The caller may have been dropped.
        let _ = result_tx.send(output);
    });
    if let Err(SendError::Full(job)) = sender.try_send(job) {
        let _ = sender.send(job).await;
    }
    drop(sender);
    match result_rx.await {
        Ok(output) => output,
        Err(closed) => unreachable!("blocking job panicked: {closed}"),
    }
}

/// The CPU affinity for the auxiliary threads of this core.
///
/// # Panics
/// If this thread is not a core.
pub(super) fn cpus() -> CpuSet {
    GENERAL.with_borrow(|pools| match pools.first() {
        Some(thread_pool) => thread_pool.cpus,
        None => unreachable!("blocking pool used outside a core thread"),
    })
}

/// Sets the affinity of the current thread. On failure the thread shares the core's CPU.
pub(super) fn set_affinity(cpus: &CpuSet) {
    let _ = sched_setaffinity(None, cpus);
}

/// One idle thread waits on the channel and the others on the lock, which is released before the
/// job runs.
fn next_job(receiver: &Mutex<Receiver<Job>>) -> Option<Job> {
    let receiver = receiver.lock().unwrap_or_else(PoisonError::into_inner);
    receiver.recv_blocking().ok()
}

/// Decrements the in-flight count when a job completes, panics or is dropped.
struct InFlightGuard(Arc<AtomicUsize>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ThreadPool {
    /// Counts a new job, starts a thread if needed, and returns the queue. Returns `None` if the
    /// pool has no thread.
    fn reserve(&mut self) -> Option<(Sender<Job>, InFlightGuard)> {
        let in_flight = self.in_flight.fetch_add(1, Ordering::AcqRel) + 1;
        let guard = InFlightGuard(Arc::clone(&self.in_flight));
        if self.threads.len() < in_flight.min(self.threads_max) {
            match self.start_thread() {
                Ok(thread) => self.threads.push(thread),
                Err(_) if self.has_warned => {}
                Err(error) => {
                    self.has_warned = true;
                    tracing::warn!(%error, "failed to start a blocking pool thread");
                }
            }
        }
        (!self.threads.is_empty()).then(|| (self.sender.clone(), guard))
    }

    fn start_thread(&self) -> io::Result<JoinHandle<()>> {
        let receiver = Arc::clone(&self.receiver);
        let cpus = self.cpus;
        let builder = thread::Builder::new().name(self.name.clone());
        builder.spawn(move || {
            set_affinity(&cpus);
            while let Some(job) = next_job(&receiver) {
                job();
            }
        })
    }
}

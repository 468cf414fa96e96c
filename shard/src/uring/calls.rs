//! Calls that would block a core: threads beside it make them.

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle, LocalKey};

use futures_lite::future::poll_once;
use rustix::thread::{CpuSet, sched_setaffinity};

use crate::uring::channel::{Receiver, SendError, Sender, bounded, reply};
use crate::uring::tasks::next_turn;

/// Threads of each core. They are started as they are needed.
const THREADS_MAX: usize = 8;

/// Maximum number of file I/O threads per core, which is the disk queue depth of the epoll backend.
const DISK_THREADS_MAX: usize = 32;

/// Calls that may wait for a thread; whoever has more waits for room.
const WAITING_MAX: usize = 1_024;

type Call = Box<dyn FnOnce() + Send>;

struct Calls {
    name: String,
    /// Where the threads may run. Not where the core does: they would take its time.
    cpus: CpuSet,
    sender: Sender<Call>,
    receiver: Arc<Mutex<Receiver<Call>>>,
    threads: Vec<JoinHandle<()>>,
    threads_max: usize,
    /// Whether a failure to start a thread was logged. Under a process limit it recurs on every call.
    has_warned: bool,
    /// Calls that were asked for and have not ended.
    open: Arc<AtomicUsize>,
}

type Pool = LocalKey<RefCell<Option<Calls>>>;

thread_local! {
    static CALLS: RefCell<Option<Calls>> = const { RefCell::new(None) };
    /// File I/O of the epoll backend. A separate pool keeps appends from queueing behind slow calls such as deletions.
    static DISK: RefCell<Option<Calls>> = const { RefCell::new(None) };
}

/// Lets this core have calls made, on those CPUs.
pub(super) fn open(name: &str, cpus: CpuSet) {
    for (pool, suffix, threads_max) in [
        (&CALLS, "calls", THREADS_MAX),
        (&DISK, "disk", DISK_THREADS_MAX),
    ] {
        let (sender, receiver) = bounded(WAITING_MAX);
        pool.set(Some(Calls {
            name: format!("{name}-{suffix}"),
            cpus,
            sender,
            receiver: Arc::new(Mutex::new(receiver)),
            threads: Vec::new(),
            threads_max,
            has_warned: false,
            open: Arc::default(),
        }));
    }
}

/// Waits for all calls that were asked for.
pub(super) fn close() {
    for calls in [CALLS.take(), DISK.take()].into_iter().flatten() {
        drop(calls.sender);
        for thread in calls.threads {
            // A panic has already been reported.
            let _ = thread.join();
        }
    }
}

/// Calls of this core that have not ended.
pub(super) fn in_flight() -> usize {
    let count = |calls: &Option<Calls>| {
        calls
            .as_ref()
            .map_or(0, |calls| calls.open.load(Ordering::Acquire))
    };
    CALLS.with_borrow(count) + DISK.with_borrow(count)
}

/// Makes a call that blocks on one of the core's threads for that purpose.
///
/// Once it is in line it is made, also when this future is dropped.
///
/// # Panics
/// If this thread is not a core, or the call panics.
pub async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    run_in(&CALLS, call).await
}

/// Like [`blocking`], on the pool for file reads, writes and syncs.
pub(super) async fn disk_io<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let mut operation = pin!(run_in(&DISK, call));
    let Some(output) = poll_once(&mut operation).await else {
        return operation.await;
    };
    // Yield as an io_uring operation does, so that a loop over a fast disk cannot starve other tasks.
    next_turn().await;
    output
}

async fn run_in<T: Send + 'static>(
    pool: &'static Pool,
    call: impl FnOnce() -> T + Send + 'static,
) -> T {
    let line = pool.with_borrow_mut(|calls| match calls {
        Some(calls) => calls.begin(),
        None => unreachable!("blocking calls are for cores"),
    });
    let Some((sender, counted)) = line else {
        // The system gives no thread at all: better late than not.
        return call();
    };
    let (answer, answered) = reply();
    let call: Call = Box::new(move || {
        let output = call();
        drop(counted);
        // Whoever asked may be gone.
        let _ = answer.send(output);
    });
    if let Err(SendError::Full(call)) = sender.try_send(call) {
        let _ = sender.send(call).await;
    }
    drop(sender);
    match answered.await {
        Ok(output) => output,
        Err(closed) => unreachable!("a call that blocks has panicked: {closed}"),
    }
}

/// Where threads beside this core may run.
///
/// # Panics
/// If this thread is not a core.
pub(super) fn cpus() -> CpuSet {
    CALLS.with_borrow(|calls| match calls {
        Some(calls) => calls.cpus,
        None => unreachable!("threads beside a core are started by it"),
    })
}

/// Lets this thread run there. Where that fails it shares the core's CPU.
pub(super) fn run_on(cpus: &CpuSet) {
    let _ = sched_setaffinity(None, cpus);
}

/// Whoever holds the lock waits for a call, the others for the lock. Nobody makes a call with it.
fn next_call(receiver: &Mutex<Receiver<Call>>) -> Option<Call> {
    let receiver = receiver.lock().unwrap_or_else(PoisonError::into_inner);
    receiver.recv_blocking().ok()
}

/// Counts a call out when it has ended, however it did.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Calls {
    /// Counts a call in, and says where it goes; `None` if there is no thread for it.
    fn begin(&mut self) -> Option<(Sender<Call>, Counted)> {
        let open = self.open.fetch_add(1, Ordering::AcqRel) + 1;
        let counted = Counted(Arc::clone(&self.open));
        if self.threads.len() < open.min(self.threads_max) {
            match self.start_thread() {
                Ok(thread) => self.threads.push(thread),
                Err(_) if self.has_warned => {}
                Err(error) => {
                    self.has_warned = true;
                    tracing::warn!(%error, "a thread for calls that block was not started");
                }
            }
        }
        (!self.threads.is_empty()).then(|| (self.sender.clone(), counted))
    }

    fn start_thread(&self) -> io::Result<JoinHandle<()>> {
        let (receiver, cpus) = (Arc::clone(&self.receiver), self.cpus);
        let builder = thread::Builder::new().name(self.name.clone());
        builder.spawn(move || {
            run_on(&cpus);
            while let Some(call) = next_call(&receiver) {
                call();
            }
        })
    }
}

//! Threads for CPU-intensive work that unauthenticated peers can trigger.
//!
//! Each core has one thread per [`Worker`], started on demand, so a flood of one kind of work does not delay the others.
//!
//! Invariants:
//! 1. A job never runs on a core, even if no thread can be started.
//! 2. At most [`QUEUED_JOBS_MAX`] jobs wait for a thread.
//! 3. After a burst of [`BURST`], a thread uses at most one part in [`DUTY_CYCLE`] of a CPU.

use std::cell::RefCell;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use std::{fmt, io, thread};

use crate::channel::reply;
use crate::{blocking_pool, clock, test_clock};

const QUEUED_JOBS_MAX: usize = 256;

/// CPU time that an idle thread may use without pausing.
const BURST: Duration = Duration::from_millis(100);

/// A low priority is not enough: the thread would still use up a container's CPU quota.
const DUTY_CYCLE: u32 = 4;

/// Leaves the thread a tenth of a CPU that it shares with a saturated core, so that clients can still connect.
const NICE: i32 = 10;

type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The threads exit when the core drops these senders.
    static QUEUES: RefCell<[Option<SyncSender<Job>>; 3]> = RefCell::default();
}

/// A kind of work with its own thread and queue on each core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Worker {
    /// Password hashing and token verification, at low priority.
    Passwords,
    /// TLS handshakes of clients, at low priority.
    ClientHandshakes,
    /// TLS handshakes between brokers, at normal priority because a failover waits for them.
    PeerHandshakes,
}

/// The worker's queue is full, or its thread could not be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerBusy;

impl fmt::Display for WorkerBusy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("too many handshakes or logins are in progress; retry later")
    }
}

impl std::error::Error for WorkerBusy {}

impl Worker {
    /// Runs `job` on the worker's thread. The job is skipped if this future is dropped before the job starts.
    ///
    /// # Errors
    /// [`WorkerBusy`], without waiting.
    ///
    /// # Panics
    /// If this thread is not a core.
    pub async fn run<T: Send + 'static>(
        self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkerBusy> {
        let (result_tx, result_rx) = reply();
        self.submit(Box::new(move || {
            if !result_tx.is_closed() {
                let _ = result_tx.send(job());
            }
        }))?;
        result_rx.await.map_err(|_| WorkerBusy)
    }

    fn submit(self, job: Job) -> Result<(), WorkerBusy> {
        QUEUES.with_borrow_mut(|queues| {
            let queue = match &mut queues[self as usize] {
                Some(queue) => queue,
                vacant => vacant.insert(self.start().map_err(|_| WorkerBusy)?),
            };
            queue.try_send(job).map_err(|_| WorkerBusy)
        })
    }

    fn start(self) -> io::Result<SyncSender<Job>> {
        let name = match self {
            Self::Passwords => "passwords",
            Self::ClientHandshakes => "client-tls",
            Self::PeerHandshakes => "peer-tls",
        };
        let (sender, jobs) = sync_channel(QUEUED_JOBS_MAX);
        let cpus = blocking_pool::cpus();
        let main = test_clock::inherit(move || {
            blocking_pool::set_affinity(&cpus);
            if self != Self::PeerHandshakes {
                lower_priority();
            }
            run_paced(jobs);
        });
        thread::Builder::new().name(name.into()).spawn(main)?;
        Ok(sender)
    }
}

fn run_paced(jobs: Receiver<Job>) {
    let now = || Duration::from_micros(clock::monotonic().0);
    // The time at which the CPU time used so far is within the duty cycle.
    let mut repaid_at = now();
    for job in jobs {
        let started_at = now();
        let used_before_ns = clock::thread_cpu_ns();
        job();
        let used = Duration::from_nanos(clock::thread_cpu_ns().saturating_sub(used_before_ns));
        repaid_at = repaid_at.max(started_at) + used * DUTY_CYCLE;
        thread::sleep(repaid_at.saturating_sub(now() + BURST * DUTY_CYCLE));
    }
}

/// With `SCHED_BATCH`, waking this thread does not preempt a core (sched(7)). A sandbox may deny both calls.
#[allow(unsafe_code)]
fn lower_priority() {
    // SAFETY: zero is valid for every field of `sched_param`, which outlives the call that reads it.
    unsafe {
        let parameters: libc::sched_param = std::mem::zeroed();
        libc::pthread_setschedparam(
            libc::pthread_self(),
            libc::SCHED_BATCH,
            &raw const parameters,
        );
    }
    // On Linux, the nice value is a property of the thread.
    let _ = rustix::process::nice(NICE);
}

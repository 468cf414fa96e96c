//! The event loop of a core. Each iteration runs the ready tasks, submits their I/O and collects
//! completions in one system call, and sleeps if there is no work.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::{sched_getaffinity, sched_setaffinity};

use crate::affinity::cpu_set;
use crate::backend::IoBackend;
use crate::tasks::{self, Priority, RemoteHandle};
use crate::test_clock::Follower;
use crate::thread_bound::ThreadBound;
use crate::yielding::YieldSchedule;
use crate::{blocking_pool, clock, memory, ring, timers};

/// An arbitrary upper bound on one sleep. Correctness does not depend on it.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Options for [`crate::run_core`].
#[derive(Clone, Debug)]
pub struct CoreOptions {
    /// The CPU to pin the thread to; `None` leaves it to the scheduler.
    pub cpu: Option<usize>,
    /// The CPUs of the core's thread pools and io_uring workers. If empty, the pools inherit the caller's affinity.
    pub worker_cpus: Vec<usize>,
    /// Gives the calling thread an allocator arena of its own. Runs once the thread is pinned.
    pub create_arena: Option<fn() -> io::Result<()>>,
    /// How long to busy-poll before sleeping, in microseconds. A value of 50 makes a round trip
    /// between cores ten times faster. Must be 0 if there are more reactors than CPUs.
    pub busy_poll_us: u64,
    /// Registered memory for disk I/O, in bytes. It counts against the locked-memory limit.
    pub io_memory_bytes: usize,
    /// The size of the submission queue. A larger burst of operations takes several system calls.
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
            worker_cpus: Vec::new(),
            create_arena: None,
            busy_poll_us: 0,
            io_memory_bytes: 16 << 20,
            ring_depth: 256,
            io_backend: IoBackend::Auto,
            name: String::from("core"),
        }
    }
}

/// The reactor of this thread.
pub(super) struct Reactor {
    remote: Arc<RemoteHandle>,
    spin: Duration,
    _thread: ThreadBound,
}

impl Reactor {
    /// Initializes the runtime on the current thread.
    ///
    /// # Errors
    /// If io_uring is required but unavailable, or the CPU does not exist.
    #[allow(unsafe_code)]
    pub(super) fn start(options: &CoreOptions) -> io::Result<Self> {
        let pool_cpus = if options.worker_cpus.is_empty() {
            sched_getaffinity(None)?
        } else {
            cpu_set(&options.worker_cpus)?
        };
        if let Some(cpu) = options.cpu {
            pin(cpu)?;
        }
        if let Some(create_arena) = options.create_arena
            && let Err(error) = create_arena()
        {
            tracing::warn!(%error, "failed to create an allocator arena; the core may use memory of other NUMA nodes");
        }
        // The ring reads this eventfd, and polls it for readiness like a socket.
        let event = Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?);
        let reactor = Self {
            remote: tasks::open(Arc::clone(&event)),
            spin: Duration::from_micros(options.busy_poll_us),
            _thread: PhantomData,
        };
        let memory = memory::open(options.io_memory_bytes);
        // SAFETY: `Reactor::drop` closes the ring before it releases the memory.
        unsafe { ring::open(options.io_backend, options.ring_depth, event, memory) }?;
        blocking_pool::open(&options.name, pool_cpus);
        if !options.worker_cpus.is_empty()
            && let Err(error) = ring::confine_workers(&pool_cpus)
        {
            tracing::warn!(%error, "failed to set the CPU affinity of io_uring workers, which requires Linux 5.14");
        }
        Ok(reactor)
    }

    /// Runs `main` and the tasks it spawns until `main` completes.
    pub(super) fn run<T: 'static>(self, main: impl Future<Output = T> + 'static) -> T {
        let output = Rc::new(Cell::new(None));
        let output_slot = Rc::clone(&output);
        let main = async move { output_slot.set(Some(main.await)) };
        tasks::spawn(Priority::Foreground, main).detach();
        if let Some(follower) = Follower::of_this_thread() {
            tasks::spawn(Priority::Foreground, follow_test_clock(follower)).detach();
        }
        let mut yields = YieldSchedule::default();
        loop {
            let start_ns = clock::monotonic_ns();
            let end_ns = tasks::run_ready(start_ns);
            if let Some(output) = output.take() {
                return output;
            }
            if yields.record_run(start_ns, end_ns) && ring::disk_operations() > 0 {
                std::thread::yield_now();
                yields.record_yield(end_ns, clock::monotonic_ns());
            }
            if !tasks::has_ready_tasks(&self.remote) {
                self.wait();
            } else if ring::needs_submit() {
                ring::submit(None);
            }
            ring::dispatch_completions();
            if let Some(now_us) = timers::expired() {
                // Everything that arrived before `now_us` is queued ahead of the timeouts.
                ring::drain();
                tasks::queue_remote_wakeups();
                timers::fire(now_us);
            }
        }
    }

    /// Waits for a completion, a remote wakeup or the next timer.
    fn wait(&self) {
        if self.poll_for_work() {
            return;
        }
        ring::arm_wakeup();
        if self.remote.prepare_to_sleep() {
            ring::submit(Some(until_next_timer()));
            self.remote.mark_awake();
        }
    }

    /// Returns whether work is available, busy-polling for the configured duration.
    fn poll_for_work(&self) -> bool {
        let spin = (!self.spin.is_zero()).then(|| self.spin.min(until_next_timer()));
        let deadline_us = spin.map(|spin| clock::monotonic().0 + spin.as_micros() as u64);
        loop {
            if self.remote.has_wakeups() || ring::has_completions() {
                return true;
            }
            if deadline_us.is_none_or(|deadline_us| clock::monotonic().0 >= deadline_us) {
                return false;
            }
            if ring::needs_submit() {
                ring::submit(None);
            } else {
                std::hint::spin_loop();
            }
        }
    }
}

/// Ends the reactor's sleep after each jump of the clock.
async fn follow_test_clock(mut follower: Follower) {
    loop {
        follower.next_jump().await;
        // One iteration fires the timers, and the next one runs their tasks.
        tasks::yield_now().await;
        tasks::yield_now().await;
    }
}

fn until_next_timer() -> Duration {
    timers::until_next().map_or(SLEEP_MAX, |until| until.min(SLEEP_MAX))
}

impl Drop for Reactor {
    /// Drops all tasks, then waits for in-flight I/O and blocking jobs.
    fn drop(&mut self) {
        tasks::close(&self.remote);
        ring::close();
        blocking_pool::close();
        memory::close();
    }
}

/// Pins the current thread to `cpu`.
fn pin(cpu: usize) -> io::Result<()> {
    let pinned = sched_setaffinity(None, &cpu_set(&[cpu])?);
    pinned.map_err(|error| io::Error::other(format!("failed to pin thread to CPU {cpu}: {error}")))
}

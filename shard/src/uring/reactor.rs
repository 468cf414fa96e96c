//! What a core's thread does from its beginning to its end: run what is ready, hand over what came of it to the kernel in
//! one call, which also brings the answers, and sleep when there is nothing to do.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::uring::core::{CoreOptions, ThreadBound};
use crate::uring::tasks::{Class, Home};
use crate::uring::{calls, clock, memory, ring, tasks, timers};

/// The longest sleep. Nothing depends on it.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// The reactor of this thread.
pub(super) struct Reactor {
    home: Arc<Home>,
    spin: Duration,
    _thread: ThreadBound,
}

impl Reactor {
    /// Makes this thread a core.
    ///
    /// # Errors
    /// If io_uring is required and unavailable, or there is no such CPU.
    #[allow(unsafe_code)]
    pub(super) fn start(options: &CoreOptions) -> io::Result<Self> {
        let anywhere = sched_getaffinity(None)?;
        if let Some(cpu) = options.cpu {
            pin(cpu)?;
        }
        // The event is read by the ring, which then waits for it as for a socket.
        let event = Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?);
        let reactor = Self {
            home: tasks::open(Arc::clone(&event)),
            spin: Duration::from_micros(options.spin_us),
            _thread: PhantomData,
        };
        let memory = memory::open(options.io_memory_bytes);
        // SAFETY: the reactor's end closes the ring before the memory.
        unsafe { ring::open(options, event, memory) }?;
        calls::open(&options.name, anywhere);
        Ok(reactor)
    }

    /// Runs the future, and all tasks that come of it, until it ends.
    pub(super) fn run<T: 'static>(self, main: impl Future<Output = T> + 'static) -> T {
        let output = Rc::new(Cell::new(None));
        let told = Rc::clone(&output);
        let main = async move { told.set(Some(main.await)) };
        tasks::start(Class::Foreground, main).detach();
        loop {
            tasks::run_some();
            if let Some(output) = output.take() {
                return output;
            }
            if !tasks::are_ready(&self.home) {
                self.wait();
            } else if ring::is_due() {
                ring::hand_over(None);
            }
            ring::take_answers();
            if let Some(now_us) = timers::expired() {
                // Everything that arrived before `now_us` is queued ahead of the timeouts.
                ring::drain();
                tasks::queue_remote_wakeups();
                timers::fire(now_us);
            }
        }
    }

    /// Waits until there is something to do.
    fn wait(&self) {
        if self.finds_work() {
            return;
        }
        ring::await_event();
        if self.home.fall_asleep() {
            ring::hand_over(Some(until_next_timer()));
            self.home.wake_up();
        }
    }

    /// Looks for something to do: once, or as long as a core is to spin.
    fn finds_work(&self) -> bool {
        let spin = (!self.spin.is_zero()).then(|| self.spin.min(until_next_timer()));
        let end_us = spin.map(|spin| clock::monotonic().0 + spin.as_micros() as u64);
        loop {
            if self.home.is_called() || ring::has_answers() {
                return true;
            }
            if end_us.is_none_or(|end_us| clock::monotonic().0 >= end_us) {
                return false;
            }
            if ring::is_due() {
                ring::hand_over(None);
            } else {
                std::hint::spin_loop();
            }
        }
    }
}

fn until_next_timer() -> Duration {
    timers::until_next().map_or(SLEEP_MAX, |until| until.min(SLEEP_MAX))
}

impl Drop for Reactor {
    /// Drops all tasks, and waits for what was handed to the kernel and to other threads.
    fn drop(&mut self) {
        tasks::close(&self.home);
        ring::close();
        calls::close();
        memory::close();
    }
}

/// Lets this thread run on one CPU only.
fn pin(cpu: usize) -> io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(io::Error::other(format!("there is no CPU {cpu}")));
    }
    let mut only = CpuSet::new();
    only.set(cpu);
    let pinned = sched_setaffinity(None, &only);
    pinned.map_err(|error| io::Error::other(format!("CPU {cpu}: {error}")))
}

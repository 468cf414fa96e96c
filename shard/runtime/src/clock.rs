//! Clocks. The rest of this crate reads the time only through this module.

use std::cell::Cell;
use std::sync::OnceLock;

use corelog_base::time::{ClusterTime, Monotonic, Now, Wall};

use crate::test_clock::{self, skipped_us, wall_shift_us};

/// The moment that [`monotonic`] counts from: the first reading in this process, in nanoseconds.
static ORIGIN_NS: OnceLock<u64> = OnceLock::new();

/// The value from which [`slept_ms`] counts, in nanoseconds.
static SLEEP_ORIGIN_NS: OnceLock<i128> = OnceLock::new();

thread_local! {
    /// Set on the threads of cores.
    static CLUSTER_TIME: Cell<Option<ClusterTime>> = const { Cell::new(None) };
    /// When the scheduler began to poll the running task, unless it is a background task.
    pub(super) static POLL_START_NS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Monotonic time in microseconds, comparable across all threads of a broker.
pub fn monotonic() -> Monotonic {
    Monotonic((monotonic_ns() / 1_000).saturating_add(skipped_us()))
}

/// Like [`monotonic`], but does not read the clock in a task. The result is then the time at which the task last resumed, which
/// is at most one time slice ago.
#[inline]
pub fn resumed_at() -> Monotonic {
    match POLL_START_NS.get() {
        Some(start_ns) => Monotonic((start_ns / 1_000).saturating_add(skipped_us())),
        None => monotonic(),
    }
}

/// Monotonic time in nanoseconds, for measuring work. It excludes the time that a test has skipped.
pub(super) fn monotonic_ns() -> u64 {
    // The arithmetic of `Instant` takes longer than the reading.
    let origin_ns = *ORIGIN_NS.get_or_init(|| read_ns(libc::CLOCK_MONOTONIC));
    read_ns(libc::CLOCK_MONOTONIC).saturating_sub(origin_ns)
}

/// The clocks of the system. The wall time is zero if the clock is set before the Unix epoch.
pub fn system() -> Now {
    let wall_us = read_ns(libc::CLOCK_REALTIME) / 1_000;
    let wall = Wall(wall_us.saturating_add_signed(wall_shift_us()) / 1_000);
    Now::new(monotonic(), wall)
}

/// The time for which the machine has been suspended since the first call, in milliseconds. [`monotonic`] excludes it.
pub fn slept_ms() -> u64 {
    // In this order, a preemption between the two readings cannot look like a sleep.
    let boot_ns = read_ns(libc::CLOCK_BOOTTIME);
    let slept_ns = i128::from(boot_ns) - i128::from(read_ns(libc::CLOCK_MONOTONIC));
    let origin_ns = *SLEEP_ORIGIN_NS.get_or_init(|| slept_ns);
    u64::try_from((slept_ns - origin_ns) / 1_000_000).unwrap_or(0) + test_clock::slept_ms()
}

/// Makes [`now`] and [`wall`] return the cluster time on this thread.
pub fn set_cluster_time(time: ClusterTime) {
    CLUSTER_TIME.set(Some(time));
}

/// Both clocks, read together. The wall time is the cluster time on a core, and that of [`system`] on other threads.
pub fn now() -> Now {
    let system = system();
    CLUSTER_TIME
        .get()
        .map_or(system, |time| time.correct(system))
}

/// The wall time of [`now`].
pub fn wall() -> Wall {
    now().wall
}

/// Like [`wall`], but includes a sleep that the cluster time has yet to follow. A delay that starts at this time is not cut
/// short when it does.
pub fn wall_after_sleep() -> Wall {
    correct_after_sleep(system())
}

/// The value of [`wall_after_sleep`] for a recent result of [`system`].
pub fn correct_after_sleep(system: Now) -> Wall {
    let Some(time) = CLUSTER_TIME.get() else {
        return system.wall;
    };
    let wall = time.correct(system).wall;
    if wall == system.wall {
        return wall;
    }
    Wall(wall.0 + slept_ms().saturating_sub(time.slept_ms))
}

/// Measures how long the machine takes for something. Unlike [`monotonic`], it does not follow the clock of a test.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(std::time::Instant);

impl Stopwatch {
    /// Starts measuring.
    pub fn start() -> Self {
        Self(std::time::Instant::now())
    }

    /// The time since the start.
    pub fn elapsed(self) -> std::time::Duration {
        self.0.elapsed()
    }

    /// The milliseconds since the start.
    pub fn elapsed_ms(self) -> u32 {
        u32::try_from(self.0.elapsed().as_millis()).unwrap_or(u32::MAX)
    }
}

/// CPU time consumed by this thread, in nanoseconds.
pub fn thread_cpu_ns() -> u64 {
    read_ns(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// CPU time consumed by this process, including its kernel worker threads, in nanoseconds.
pub fn process_cpu_ns() -> u64 {
    read_ns(libc::CLOCK_PROCESS_CPUTIME_ID)
}

#[allow(unsafe_code)]
fn read_ns(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer refers to a valid `timespec`. The call cannot fail for these clocks, and
    // a failure would leave it zeroed.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    u64::try_from(time.tv_sec).map_or(0, |seconds| {
        seconds
            .wrapping_mul(1_000_000_000)
            .wrapping_add(time.tv_nsec as u64)
    })
}

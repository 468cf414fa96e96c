//! Clocks. The rest of this crate reads the time only through this module.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_base::time::{Monotonic, Now, Wall};

use crate::test_clock::skipped_us;

/// The moment that [`monotonic`] counts from: the first reading in this process.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Monotonic time in microseconds, comparable across all threads of a broker.
pub fn monotonic() -> Monotonic {
    Monotonic((monotonic_ns() / 1_000).saturating_add(skipped_us()))
}

/// Monotonic time in nanoseconds, for measuring work. It excludes the time that a test has skipped.
pub(super) fn monotonic_ns() -> u64 {
    let origin = *ORIGIN.get_or_init(Instant::now);
    u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Wall-clock time in milliseconds since the Unix epoch, or zero if the clock is set before it.
pub fn wall() -> Wall {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let since_epoch = since_epoch.saturating_add(Duration::from_micros(skipped_us()));
    Wall(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Both clocks, read together.
pub fn now() -> Now {
    Now {
        monotonic: monotonic(),
        wall: wall(),
    }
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
    cpu_ns(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// CPU time consumed by this process, including its kernel worker threads, in nanoseconds.
pub fn process_cpu_ns() -> u64 {
    cpu_ns(libc::CLOCK_PROCESS_CPUTIME_ID)
}

#[allow(unsafe_code)]
fn cpu_ns(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer refers to a valid `timespec`. The call cannot fail for these clocks, and
    // a failure would leave it zeroed.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

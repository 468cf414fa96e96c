//! A clock that a test can move forward, for brokers that run inside the test process.
//!
//! A [`TestClock`] is the system's clock plus the time that the test has skipped. It applies to the thread that has
//! entered it, and to the threads that this one starts through [`inherit`]. Brokers with different clocks can therefore
//! share a process. The `corelog` binary never creates one, and pays one thread-local read for each reading of the time.
//!
//! Invariants:
//! 1. The monotonic clock never moves backward.
//! 2. [`TestClock::jump`] returns only after every [`Follower`] has reacted to the jump or was dropped.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use slab::Slab;

thread_local! {
    static CURRENT: Cell<Option<TestClock>> = const { Cell::new(None) };
}

/// A handle to a clock that runs at the normal speed and can also jump forward.
#[derive(Clone, Copy, Debug)]
pub struct TestClock {
    shared: &'static Shared,
    /// The milliseconds by which the wall clock is wrong.
    wall_error_ms: &'static AtomicI64,
}

#[derive(Debug, Default)]
struct Shared {
    skipped_us: AtomicU64,
    slept_ms: AtomicU64,
    followers: Mutex<Slab<Progress>>,
    has_progressed: Condvar,
}

/// The state of one [`Follower`].
#[derive(Debug)]
struct Progress {
    /// The skipped time to which it has reacted.
    handled_us: u64,
    waker: Option<Waker>,
}

impl TestClock {
    /// Creates a clock that shows the system's time. Its hundred bytes are never freed, so that reading it needs no
    /// reference count.
    pub fn start() -> Self {
        Self {
            shared: Box::leak(Box::default()),
            wall_error_ms: Box::leak(Box::default()),
        }
    }

    /// A clock that jumps together with this one, but has its own [`Self::set_wall_error_ms`].
    #[must_use]
    pub fn for_another_machine(self) -> Self {
        Self {
            wall_error_ms: Box::leak(Box::default()),
            ..self
        }
    }

    /// Steps the wall clock alone, so that it is ahead by `error_ms`.
    pub fn set_wall_error_ms(self, error_ms: i64) {
        self.wall_error_ms.store(error_ms, Ordering::SeqCst);
    }

    /// Moves the wall clock and the boot clock forward, but not the monotonic clock, as when the machine is suspended.
    pub fn sleep(self, duration: Duration) {
        let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        self.shared
            .slept_ms
            .fetch_add(duration_ms, Ordering::SeqCst);
    }

    /// Runs `action` with this clock as the clock of the current thread.
    pub fn enter<T>(self, action: impl FnOnce() -> T) -> T {
        let previous = CURRENT.replace(Some(self));
        let output = action();
        CURRENT.set(previous);
        output
    }

    /// Moves the monotonic and the wall clock forward, and blocks until the timers that became due have fired.
    pub fn jump(self, duration: Duration) {
        let mut followers = self.followers();
        let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let target_us = self.skipped_us().saturating_add(duration_us);
        self.shared.skipped_us.store(target_us, Ordering::SeqCst);
        let wakers = followers
            .iter_mut()
            .filter_map(|(_, progress)| progress.waker.take());
        let wakers = Vec::from_iter(wakers);
        // Waking a task of a runtime that has stopped drops its follower, which takes the lock.
        drop(followers);
        wakers.into_iter().for_each(Waker::wake);
        let is_behind = |followers: &mut Slab<Progress>| {
            followers
                .iter()
                .any(|(_, progress)| progress.handled_us < target_us)
        };
        drop(
            self.shared
                .has_progressed
                .wait_while(self.followers(), is_behind),
        );
    }

    #[inline]
    fn skipped_us(self) -> u64 {
        self.shared.skipped_us.load(Ordering::SeqCst)
    }

    fn followers(self) -> MutexGuard<'static, Slab<Progress>> {
        self.shared
            .followers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// The time that the clock of this thread has skipped, in microseconds.
#[inline]
pub(crate) fn skipped_us() -> u64 {
    CURRENT.get().map_or(0, TestClock::skipped_us)
}

/// The time that the clock of this thread has slept, in milliseconds.
pub(crate) fn slept_ms() -> u64 {
    let slept_ms = |clock: TestClock| clock.shared.slept_ms.load(Ordering::SeqCst);
    CURRENT.get().map_or(0, slept_ms)
}

/// How far the wall clock of this thread is ahead of the system's, in microseconds.
pub(crate) fn wall_shift_us() -> i64 {
    CURRENT.get().map_or(0, |clock| {
        let error_us = clock
            .wall_error_ms
            .load(Ordering::SeqCst)
            .saturating_mul(1_000);
        error_us.saturating_add_unsigned(clock.skipped_us() + slept_ms() * 1_000)
    })
}

/// Wraps the main function of a new thread, so that it uses the clock of the current thread.
pub fn inherit<T>(main: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let clock = CURRENT.get();
    move || {
        CURRENT.set(clock);
        main()
    }
}

/// Wakes a task whose timers must be checked again after a jump.
#[derive(Debug)]
pub struct Follower {
    clock: TestClock,
    key: usize,
    /// The skipped time at the last return from [`Follower::next_jump`].
    seen_us: u64,
}

impl Follower {
    /// Follows the clock of this thread. Returns `None` if that is the system's clock.
    pub fn of_this_thread() -> Option<Self> {
        let clock = CURRENT.get()?;
        let mut followers = clock.followers();
        let seen_us = clock.skipped_us();
        let key = followers.insert(Progress {
            handled_us: seen_us,
            waker: None,
        });
        Some(Self {
            clock,
            key,
            seen_us,
        })
    }

    /// Reports that the previous jump is handled, and waits for the next one. This is cancel safe.
    pub async fn next_jump(&mut self) {
        poll_fn(|context| {
            let mut followers = self.clock.followers();
            let skipped_us = self.clock.skipped_us();
            if skipped_us > self.seen_us {
                self.seen_us = skipped_us;
                return Poll::Ready(());
            }
            followers[self.key] = Progress {
                handled_us: self.seen_us,
                waker: Some(context.waker().clone()),
            };
            self.clock.shared.has_progressed.notify_all();
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let progress = self.clock.followers().remove(self.key);
        self.clock.shared.has_progressed.notify_all();
        drop(progress);
    }
}

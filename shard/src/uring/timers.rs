//! What waits for a time on this core.
//!
//! Invariant: a timer completes only through [`fire`], which the reactor calls after it has delivered pending I/O. Comparing
//! deadlines with the clock instead would time out reads whose data arrived while the core was stalled.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::uring::clock;
use crate::uring::core::ThreadBound;

thread_local! {
    static TIMERS: RefCell<Timers> =
        const { RefCell::new(Timers { waiting: BTreeMap::new(), next: 0, fired_us: 0 }) };
}

#[derive(Default)]
struct Timers {
    /// By when they are due, in microseconds of the monotonic clock, then by their order.
    waiting: BTreeMap<(u64, u64), Waker>,
    next: u64,
    /// Timers due at or before this time have fired.
    fired_us: u64,
}

/// How long until the first timer is due; `None` if there is none.
pub(super) fn until_next() -> Option<Duration> {
    let first = TIMERS.with_borrow(|timers| timers.waiting.keys().next().copied());
    let (due_us, _) = first?;
    Some(Duration::from_micros(
        due_us.saturating_sub(clock::monotonic().0),
    ))
}

/// The current time in microseconds, if a timer has expired.
pub(super) fn expired() -> Option<u64> {
    let (due_us, _) = TIMERS.with_borrow(|timers| timers.waiting.keys().next().copied())?;
    Some(clock::monotonic().0).filter(|now_us| due_us <= *now_us)
}

/// Completes the timers that are due at `now_us`.
pub(super) fn fire(now_us: u64) {
    TIMERS.with_borrow_mut(|timers| timers.fired_us = now_us);
    let due = || {
        TIMERS.with_borrow_mut(|timers| {
            let first = timers.waiting.first_entry()?;
            (first.key().0 <= now_us).then(|| first.remove())
        })
    };
    while let Some(waker) = due() {
        waker.wake();
    }
}

/// A future of a time.
#[derive(Debug)]
pub(super) struct Sleep {
    due_us: u64,
    place: Option<u64>,
    _thread: ThreadBound,
}

impl Sleep {
    pub(super) fn new(duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self {
            due_us: clock::monotonic().0.saturating_add(micros),
            place: None,
            _thread: PhantomData,
        }
    }

    fn forget(&mut self) {
        if let Some(place) = self.place.take() {
            let key = (self.due_us, place);
            // A thread that ends has no timers left.
            let waker = TIMERS.try_with(|timers| timers.borrow_mut().waiting.remove(&key));
            drop(waker);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if TIMERS.with_borrow(|timers| timers.fired_us) >= self.due_us {
            self.forget();
            return Poll::Ready(());
        }
        let due_us = self.due_us;
        let replaced = TIMERS.with_borrow_mut(|timers| {
            let place = *self.place.get_or_insert_with(|| {
                timers.next += 1;
                timers.next
            });
            let known = timers.waiting.get(&(due_us, place));
            if known.is_some_and(|known| known.will_wake(context.waker())) {
                return None;
            }
            let waker = context.waker().clone();
            timers.waiting.insert((due_us, place), waker)
        });
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.forget();
    }
}

//! The timers of a core.
//!
//! Invariant: a timer completes only through [`fire`], which the reactor calls after it has
//! delivered pending I/O. Comparing deadlines with the clock instead would time out reads whose
//! data arrived while the core was stalled.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::clock;
use crate::thread_bound::ThreadBound;

thread_local! {
    static TIMERS: RefCell<Timers> =
        const { RefCell::new(Timers { waiting: BTreeMap::new(), last_id: 0, fired_us: 0 }) };
}

#[derive(Default)]
struct Timers {
    /// Keyed by deadline, in monotonic microseconds, and then by registration order.
    waiting: BTreeMap<(u64, u64), Waker>,
    last_id: u64,
    /// Timers due at or before this time have fired.
    fired_us: u64,
}

/// How long until the first timer is due; `None` if there is none.
pub(super) fn until_next() -> Option<Duration> {
    let first = TIMERS.with_borrow(|timers| timers.waiting.keys().next().copied());
    let (deadline_us, _) = first?;
    Some(Duration::from_micros(
        deadline_us.saturating_sub(clock::monotonic().0),
    ))
}

/// The current time in microseconds, if a timer has expired.
pub(super) fn expired() -> Option<u64> {
    let (deadline_us, _) = TIMERS.with_borrow(|timers| timers.waiting.keys().next().copied())?;
    Some(clock::monotonic().0).filter(|now_us| deadline_us <= *now_us)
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

/// A future that completes at a deadline.
#[derive(Debug)]
pub struct Sleep {
    deadline_us: u64,
    /// Its id in the table of timers, and the waker there.
    registration: Option<(u64, Waker)>,
    _thread: ThreadBound,
}

impl Sleep {
    /// Starts a timer that expires after `duration`.
    pub fn new(duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self {
            deadline_us: clock::monotonic().0.saturating_add(micros),
            registration: None,
            _thread: PhantomData,
        }
    }

    fn deregister(&mut self) {
        if let Some((id, _)) = self.registration.take() {
            let key = (self.deadline_us, id);
            // The timer table may already be destroyed during thread exit.
            let waker = TIMERS.try_with(|timers| timers.borrow_mut().waiting.remove(&key));
            drop(waker);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if TIMERS.with_borrow(|timers| timers.fired_us) >= self.deadline_us {
            self.deregister();
            return Poll::Ready(());
        }
        let id = match &self.registration {
            Some((_, waker)) if waker.will_wake(context.waker()) => return Poll::Pending,
            Some((id, _)) => *id,
            None => TIMERS.with_borrow_mut(|timers| {
                timers.last_id += 1;
                timers.last_id
            }),
        };
        let (key, waker) = ((self.deadline_us, id), context.waker());
        self.registration = Some((id, waker.clone()));
        let replaced = TIMERS.with_borrow_mut(|timers| timers.waiting.insert(key, waker.clone()));
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.deregister();
    }
}

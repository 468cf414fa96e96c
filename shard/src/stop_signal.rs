//! A stop notification for the tasks of one core.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A one-shot signal that completes all current and future waiters.
#[derive(Debug, Default)]
pub struct StopSignal {
    is_triggered: Cell<bool>,
    next_id: Cell<u64>,
    waiters: RefCell<HashMap<u64, Waker>>,
}

impl StopSignal {
    /// Whether the signal has been triggered.
    pub fn is_triggered(&self) -> bool {
        self.is_triggered.get()
    }

    /// Triggers the signal and wakes all waiters.
    pub fn trigger(&self) {
        self.is_triggered.set(true);
        // Release the borrow first, because a woken task may drop its waiter immediately.
        let waiters = self.waiters.take();
        waiters.into_values().for_each(Waker::wake);
    }

    /// Completes once the signal is triggered.
    pub fn wait(self: &Rc<Self>) -> StopWait {
        let id = self.next_id.get();
        self.next_id.set(id.wrapping_add(1));
        StopWait {
            signal: Rc::clone(self),
            id,
            registered: None,
        }
    }
}

/// The future returned by [`StopSignal::wait`]. Dropping it deregisters its waker.
#[derive(Debug)]
pub struct StopWait {
    signal: Rc<StopSignal>,
    id: u64,
    /// A connection polls this future for each of its requests, and its waker rarely changes.
    registered: Option<Waker>,
}

impl Future for StopWait {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.signal.is_triggered() {
            return Poll::Ready(());
        }
        let waker = context.waker();
        if !self
            .registered
            .as_ref()
            .is_some_and(|registered| registered.will_wake(waker))
        {
            self.register(waker);
        }
        Poll::Pending
    }
}

impl StopWait {
    fn register(&mut self, waker: &Waker) {
        self.registered = Some(waker.clone());
        self.signal
            .waiters
            .borrow_mut()
            .insert(self.id, waker.clone());
    }
}

impl Drop for StopWait {
    fn drop(&mut self) {
        let waker = self.signal.waiters.borrow_mut().remove(&self.id);
        drop(waker);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    fn is_ready(waiter: Pin<&mut StopWait>) -> bool {
        waiter
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }

    #[test]
    fn signal_completes_existing_and_later_waiters() {
        let signal = Rc::new(StopSignal::default());
        let mut early = pin!(signal.wait());
        assert!(!is_ready(early.as_mut()));
        signal.trigger();
        assert!(is_ready(early.as_mut()));
        assert!(is_ready(pin!(signal.wait())));
    }

    #[test]
    fn dropped_waiter_is_deregistered() {
        let signal = Rc::new(StopSignal::default());
        {
            let mut waiter = pin!(signal.wait());
            assert!(!is_ready(waiter.as_mut()));
            assert!(!is_ready(waiter.as_mut()));
            assert_eq!(signal.waiters.borrow().len(), 1);
        }
        assert!(signal.waiters.borrow().is_empty());
    }
}

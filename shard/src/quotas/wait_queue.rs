//! The order in which one tenant's requests on one core wait for a quota.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use corelog_engine::time::Monotonic;
use corelog_runtime::{clock, timeout};

/// A FIFO queue of tasks. A connection has at most one entry, so the connection limit bounds it.
#[derive(Default)]
pub(super) struct WaitQueue(RefCell<BTreeMap<u64, Option<Waker>>>);

impl WaitQueue {
    pub fn len(&self) -> u64 {
        self.0.borrow().len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub fn join(&self) -> Ticket<'_> {
        let mut entries = self.0.borrow_mut();
        let number = entries.last_key_value().map_or(0, |(last, _)| last + 1);
        entries.insert(number, None);
        Ticket {
            queue: self,
            number,
        }
    }

    pub fn wake_first(&self) {
        if let Some(waker) = self
            .0
            .borrow_mut()
            .values_mut()
            .next()
            .and_then(Option::take)
        {
            waker.wake();
        }
    }
}

/// A position in a [`WaitQueue`], released on drop.
pub(super) struct Ticket<'a> {
    queue: &'a WaitQueue,
    number: u64,
}

impl Ticket<'_> {
    pub fn is_first(&self) -> bool {
        self.queue.0.borrow().keys().next() == Some(&self.number)
    }

    /// Waits for [`WaitQueue::wake_first`] or `deadline`. May return early.
    pub async fn wait(&self, deadline: Monotonic) {
        let mut is_registered = false;
        let woken = poll_fn(|context| {
            if std::mem::replace(&mut is_registered, true) {
                return Poll::Ready(());
            }
            let waker = Some(context.waker().clone());
            self.queue.0.borrow_mut().insert(self.number, waker);
            Poll::Pending
        });
        let remaining_us = deadline.0.saturating_sub(clock::monotonic().0);
        timeout(Duration::from_micros(remaining_us.max(1_000)), woken).await;
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let was_first = self.is_first();
        self.queue.0.borrow_mut().remove(&self.number);
        if was_first {
            self.queue.wake_first();
        }
    }
}

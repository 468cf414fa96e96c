//! A semaphore for the tasks of one core. It serves tenants by weight, and each tenant in FIFO order.
//!
//! Invariant: the number of permits is constant, even if a task is dropped while it waits for or
//! holds one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use corelog_engine::fairness::{FairQueue, Share};
use corelog_runtime::channel::{LocalReply, local_reply};
use corelog_runtime::tenants;

/// Limits the number of tasks that run an operation concurrently.
#[derive(Debug)]
pub struct Semaphore {
    permits: usize,
    available: Cell<usize>,
    waiters: RefCell<FairQueue<(Share, LocalReply<Permit>)>>,
}

/// A permit, released on drop.
#[derive(Debug)]
pub struct Permit(Option<Rc<Semaphore>>);

impl Semaphore {
    /// Creates a semaphore with the given number of permits.
    pub fn new(permits: usize) -> Rc<Self> {
        Rc::new(Self {
            permits,
            available: Cell::new(permits),
            waiters: RefCell::default(),
        })
    }

    /// Takes a permit if one is available now.
    pub fn try_acquire(self: &Rc<Self>) -> Option<Permit> {
        self.available.set(self.available.get().checked_sub(1)?);
        Some(Permit(Some(Rc::clone(self))))
    }

    /// Waits for a permit.
    pub async fn acquire(self: &Rc<Self>) -> Permit {
        if let Some(permit) = self.try_acquire() {
            return permit;
        }
        let (reply, permit) = local_reply();
        let share = tenants::current();
        self.waiters
            .borrow_mut()
            .push_back(share.tenant, (share, reply));
        self.check_invariants();
        // The fallback is unreachable: `self` keeps the semaphore alive, and it replies to every
        // waiter.
        permit.await.unwrap_or(Permit(None))
    }

    /// Asserts in debug builds that no permit was created, and that none is withheld from a waiter.
    fn check_invariants(&self) {
        let available = self.available.get();
        debug_assert!(
            available <= self.permits,
            "{available} of {} permits are available",
            self.permits
        );
        debug_assert!(
            available == 0 || self.waiters.borrow().is_empty(),
            "a task waits although a permit is available"
        );
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(semaphore) = self.0.take() else {
            return;
        };
        loop {
            let next = semaphore.waiters.borrow_mut().pop();
            let Some((share, next)) = next else {
                semaphore.available.set(semaphore.available.get() + 1);
                return semaphore.check_invariants();
            };
            semaphore.waiters.borrow_mut().charge(share, 1);
            match next.send(Permit(Some(Rc::clone(&semaphore)))) {
                Ok(()) => return,
                // The waiter was canceled.
                Err(mut permit) => drop(permit.0.take()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::panic)]

    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn permits_are_granted_in_order_and_never_leak() {
        let semaphore = Semaphore::new(1);
        let mut context = Context::from_waker(Waker::noop());
        let mut first = Box::pin(semaphore.acquire());
        let Poll::Ready(permit) = first.as_mut().poll(&mut context) else {
            panic!("a permit should be available");
        };
        let mut canceled = Box::pin(semaphore.acquire());
        let mut canceled_after_grant = Box::pin(semaphore.acquire());
        let mut last = pin!(semaphore.acquire());
        assert!(canceled.as_mut().poll(&mut context).is_pending());
        assert!(
            canceled_after_grant
                .as_mut()
                .poll(&mut context)
                .is_pending()
        );
        assert!(last.as_mut().poll(&mut context).is_pending());
        drop(canceled);
        drop(permit);
        assert!(last.as_mut().poll(&mut context).is_pending());
        // This waiter is dropped after the grant but before it receives the permit.
        drop(canceled_after_grant);
        let Poll::Ready(permit) = last.as_mut().poll(&mut context) else {
            panic!("the permit leaked");
        };
        drop(permit);
        assert_eq!(semaphore.available.get(), 1);
    }
}

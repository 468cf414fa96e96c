//! A first-come, first-served pool of bytes for reservations that grow while a request arrives.
//!
//! A plain FIFO semaphore deadlocks when partly received requests fill it and all need more. Here the
//! oldest waiter may overdraw the pool instead, so one request can always complete.
//!
//! Invariants:
//! 1. Waiters are served in ticket order, so small reservations cannot starve a large one.
//! 2. At most one ticket holds the overdraft. It never waits.
//! 3. The overdraft is granted only while usage is within the limit. Waiters therefore hold no more than
//!    the limit together, and the oldest proceeds at the latest when all complete requests are released.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};

/// Identifies a reservation. Older reservations have lower tickets.
pub type Ticket = u64;

/// Byte accounting and wait queue of one pool.
#[derive(Debug, Default)]
pub struct MemoryPool {
    limit: usize,
    used: usize,
    last_ticket: Ticket,
    overdraft: Option<Ticket>,
    waiters: BTreeMap<Ticket, Waker>,
}

impl MemoryPool {
    /// Creates an unused pool of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    /// Issues the ticket of a new reservation.
    pub fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Whether `bytes` more stay within the limit.
    pub fn fits(&self, bytes: usize) -> bool {
        self.used.saturating_add(bytes) <= self.limit
    }

    /// Takes `bytes`, or queues the ticket until it succeeds or [`MemoryPool::finish`] is called.
    pub fn poll_acquire(&mut self, ticket: Ticket, bytes: usize, waker: &Waker) -> Poll<()> {
        if self.overdraft != Some(ticket) {
            let is_first = self.waiters.range(..ticket).next().is_none();
            let may_overdraw = self.overdraft.is_none() && self.fits(0);
            if !(is_first && (self.fits(bytes) || may_overdraw)) {
                self.waiters.insert(ticket, waker.clone());
                return Poll::Pending;
            }
            if !self.fits(bytes) {
                self.overdraft = Some(ticket);
            }
        }
        self.charge(bytes);
        if self.waiters.remove(&ticket).is_some() {
            self.wake_first();
        }
        Poll::Ready(())
    }

    /// Takes `bytes` without waiting, even above the limit.
    pub fn charge(&mut self, bytes: usize) {
        self.used += bytes;
    }

    /// The ticket needs no more bytes: it leaves the queue and gives up the overdraft.
    pub fn finish(&mut self, ticket: Ticket) {
        self.waiters.remove(&ticket);
        self.overdraft.take_if(|holder| *holder == ticket);
        self.wake_first();
    }

    /// Ends a reservation that holds `bytes`.
    pub fn release(&mut self, ticket: Ticket, bytes: usize) {
        self.used -= bytes;
        self.finish(ticket);
    }

    fn wake_first(&self) {
        if let Some((_, waker)) = self.waiters.first_key_value() {
            waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(pool: &mut MemoryPool, ticket: Ticket, bytes: usize) -> bool {
        pool.poll_acquire(ticket, bytes, Waker::noop()).is_ready()
    }

    #[test]
    fn small_reservations_do_not_overtake_a_large_one() {
        let mut pool = MemoryPool::new(100);
        pool.charge(110);
        assert!(!acquire(&mut pool, 1, 90));
        pool.release(0, 20);
        assert!(!acquire(&mut pool, 2, 1));
        assert!(acquire(&mut pool, 1, 90));
        pool.release(1, 90);
        assert!(acquire(&mut pool, 2, 1));
    }

    #[test]
    fn partial_requests_that_fill_the_pool_complete_one_at_a_time() {
        let mut pool = MemoryPool::new(100);
        assert!(acquire(&mut pool, 1, 50) && acquire(&mut pool, 2, 50));
        assert!(acquire(&mut pool, 2, 50));
        assert!(!acquire(&mut pool, 1, 80));
        assert!(acquire(&mut pool, 2, 50));
        pool.finish(2);
        assert!(!acquire(&mut pool, 1, 80));
        pool.release(2, 150);
        assert!(acquire(&mut pool, 1, 80));
    }

    #[test]
    fn canceled_waiter_does_not_block_the_queue() {
        let mut pool = MemoryPool::new(100);
        pool.charge(101);
        assert!(!acquire(&mut pool, 1, 1) && !acquire(&mut pool, 2, 1));
        pool.release(0, 101);
        pool.release(1, 0);
        assert!(acquire(&mut pool, 2, 1));
    }
}

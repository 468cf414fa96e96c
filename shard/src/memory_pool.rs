//! A pool of bytes for reservations that grow while a request arrives, with one queue per tenant.
//!
//! A plain FIFO semaphore deadlocks when partly received requests fill it and all need more. Here a
//! tenant's oldest waiter may overdraw the pool instead, so one request can always complete. The
//! limit is a [`SharedLimit`], so a tenant whose requests are stalled leaves memory for the others.
//!
//! Invariants:
//! 1. A tenant's waiters are served in ticket order, so small reservations cannot starve a large one.
//!    They never queue behind the waiters of another tenant.
//! 2. At most one ticket per tenant, and [`OVERDRAFTS_MAX`] in total, hold an overdraft. They never wait.
//! 3. An overdraft is granted only while the tenant is within its limit, or has no request left that
//!    could complete without one. A waiter therefore proceeds at the latest when all complete
//!    requests are released.
//! 4. A tenant gets its *guaranteed bytes* whatever the others hold, until all together hold
//!    [`GUARANTEED_TOTAL_FACTOR`] times the limit.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};

use corelog_engine::fairness::SharedLimit;
use corelog_engine::ids::TenantId;

/// Maximum concurrent overdrafts. Each can be as large as one request.
const OVERDRAFTS_MAX: usize = 3;

/// See invariant 4. Overdrafts account for at most half of it.
const GUARANTEED_TOTAL_FACTOR: usize = 6;

/// Identifies a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub tenant: TenantId,
    /// Older reservations have lower numbers.
    number: u64,
}

#[derive(Debug)]
struct Waiter {
    waker: Waker,
    held_bytes: usize,
    missing_bytes: usize,
}

/// The waiters of one tenant, and the bytes that they hold together.
#[derive(Debug, Default)]
struct WaitQueue {
    waiters: BTreeMap<u64, Waiter>,
    held_bytes: usize,
}

/// Byte accounting and wait queues of one pool.
#[derive(Debug)]
pub struct MemoryPool {
    limit: usize,
    guaranteed_bytes: usize,
    usage: SharedLimit,
    last_ticket: u64,
    overdrafts: Vec<Ticket>,
    /// Has no empty queues.
    queues: BTreeMap<TenantId, WaitQueue>,
}

impl MemoryPool {
    /// Creates an unused pool of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            guaranteed_bytes: 0,
            usage: SharedLimit::new(limit),
            last_ticket: 0,
            overdrafts: Vec::new(),
            queues: BTreeMap::new(),
        }
    }

    /// Guarantees each tenant `bytes` (invariant 4).
    pub const fn guarantee(&mut self, bytes: usize) {
        self.guaranteed_bytes = bytes;
    }

    /// The size of the pool, in bytes.
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// The bytes in use, counting at most the limit for each tenant.
    pub fn capped_bytes(&self) -> usize {
        self.usage.capped_total()
    }

    /// Issues the ticket of a new reservation.
    #[inline]
    pub fn ticket(&mut self, tenant: TenantId) -> Ticket {
        self.last_ticket += 1;
        Ticket {
            tenant,
            number: self.last_ticket,
        }
    }

    /// Whether `bytes` more stay within the tenant's limit or its guaranteed bytes.
    pub fn fits(&self, tenant: TenantId, bytes: usize) -> bool {
        self.usage.fits(tenant, bytes) || self.is_guaranteed(tenant, bytes)
    }

    /// Whether the tenant may keep a charge of `bytes` for as long as its client likes. That is not
    /// so if only its guarantee has admitted it, and the charge is larger.
    pub fn may_keep(&self, tenant: TenantId, bytes: usize) -> bool {
        let others = self.usage.capped_total() - self.usage.used(tenant).min(self.limit);
        bytes <= self.guaranteed_bytes || others / 2 <= self.limit
    }

    fn is_guaranteed(&self, tenant: TenantId, bytes: usize) -> bool {
        self.guaranteed_bytes > 0
            && self.usage.used(tenant).saturating_add(bytes) <= self.guaranteed_bytes
            && self.usage.capped_total() / GUARANTEED_TOTAL_FACTOR < self.limit
    }

    /// Adds `bytes` to the `held_bytes` of a ticket, or queues the ticket until it succeeds or
    /// [`MemoryPool::finish`] is called.
    #[inline]
    pub fn poll_acquire(
        &mut self,
        ticket: Ticket,
        held_bytes: usize,
        bytes: usize,
        waker: &Waker,
    ) -> Poll<()> {
        let Ticket { tenant, number } = ticket;
        if !self.overdrafts.contains(&ticket) {
            let queue = self.queues.get(&tenant);
            let is_first = queue.is_none_or(|queue| queue.waiters.range(..number).next().is_none());
            let fits = self.fits(tenant, bytes);
            if !(is_first && (fits || self.may_overdraw(tenant))) {
                let waiter = Waiter {
                    waker: waker.clone(),
                    held_bytes,
                    missing_bytes: bytes,
                };
                let queue = self.queues.entry(tenant).or_default();
                queue.held_bytes += held_bytes;
                match queue.waiters.insert(number, waiter) {
                    Some(previous) => queue.held_bytes -= previous.held_bytes,
                    // This may have been the tenant's last request that could complete.
                    None => self.wake(),
                }
                self.check_invariants(tenant);
                return Poll::Pending;
            }
            if !fits {
                self.overdrafts.push(ticket);
            }
        }
        self.charge(tenant, bytes);
        if self.dequeue(ticket).is_some() {
            self.wake();
        }
        self.check_invariants(tenant);
        Poll::Ready(())
    }

    /// Takes `bytes` without waiting, even above the limit.
    pub fn charge(&mut self, tenant: TenantId, bytes: usize) {
        self.usage.add(tenant, bytes);
    }

    /// The ticket needs no more bytes: it leaves the queue and gives up its overdraft.
    #[inline]
    pub fn finish(&mut self, ticket: Ticket) {
        if !self.queues.is_empty() || !self.overdrafts.is_empty() {
            self.withdraw(ticket);
        }
    }

    fn withdraw(&mut self, ticket: Ticket) {
        self.dequeue(ticket);
        self.overdrafts.retain(|holder| *holder != ticket);
        self.wake();
        self.check_invariants(ticket.tenant);
    }

    /// Takes back `bytes` of a reservation that is not waiting, or ends one that holds them.
    pub fn release(&mut self, ticket: Ticket, bytes: usize) {
        self.usage.release(ticket.tenant, bytes);
        self.finish(ticket);
    }

    fn may_overdraw(&self, tenant: TenantId) -> bool {
        let held_by_waiters = self.queues.get(&tenant).map_or(0, |queue| queue.held_bytes);
        let is_blocked = held_by_waiters == self.usage.used(tenant);
        self.overdrafts.len() < OVERDRAFTS_MAX
            && self.overdrafts.iter().all(|holder| holder.tenant != tenant)
            && (self.usage.fits(tenant, 0)
                || (is_blocked && self.usage.capped_total() / 2 <= self.limit))
    }

    fn dequeue(&mut self, Ticket { tenant, number }: Ticket) -> Option<Waiter> {
        let queue = self.queues.get_mut(&tenant)?;
        let waiter = queue.waiters.remove(&number)?;
        queue.held_bytes -= waiter.held_bytes;
        if queue.waiters.is_empty() {
            self.queues.remove(&tenant);
        }
        Some(waiter)
    }

    /// Wakes each tenant's first waiter if it can proceed. The run queue orders them by their shares.
    fn wake(&self) {
        for (&tenant, queue) in &self.queues {
            if let Some((_, waiter)) = queue.waiters.first_key_value()
                && (self.fits(tenant, waiter.missing_bytes) || self.may_overdraw(tenant))
            {
                waiter.waker.wake_by_ref();
            }
        }
    }

    /// Asserts invariant 2 for the tenant whose state has changed, in debug builds.
    fn check_invariants(&self, tenant: TenantId) {
        if !cfg!(debug_assertions) {
            return;
        }
        assert!(
            self.overdrafts.len() <= OVERDRAFTS_MAX,
            "invariant 2: too many overdrafts"
        );
        let mut holders = self
            .overdrafts
            .iter()
            .filter(|holder| holder.tenant == tenant);
        let holder = holders.next();
        assert!(
            holders.next().is_none(),
            "invariant 2: a tenant has several overdrafts"
        );
        if let Some(queue) = self.queues.get(&tenant) {
            assert!(!queue.waiters.is_empty(), "an empty queue was kept");
            assert!(
                holder.is_none_or(|holder| !queue.waiters.contains_key(&holder.number)),
                "invariant 2: the holder of an overdraft waits"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: TenantId = TenantId(0);
    const B: TenantId = TenantId(1);

    fn ticket(tenant: TenantId, number: u64) -> Ticket {
        Ticket { tenant, number }
    }

    fn acquire(pool: &mut MemoryPool, ticket: Ticket, bytes: usize) -> bool {
        pool.poll_acquire(ticket, 0, bytes, Waker::noop())
            .is_ready()
    }

    #[test]
    fn small_reservations_do_not_overtake_a_large_one() {
        let mut pool = MemoryPool::new(100);
        pool.charge(A, 110);
        assert!(!acquire(&mut pool, ticket(A, 1), 90));
        pool.release(ticket(A, 0), 20);
        assert!(!acquire(&mut pool, ticket(A, 2), 1));
        assert!(acquire(&mut pool, ticket(A, 1), 90));
        pool.release(ticket(A, 1), 90);
        assert!(acquire(&mut pool, ticket(A, 2), 1));
    }

    #[test]
    fn partial_requests_that_fill_the_pool_complete_one_at_a_time() {
        let mut pool = MemoryPool::new(100);
        assert!(acquire(&mut pool, ticket(A, 1), 50) && acquire(&mut pool, ticket(A, 2), 50));
        assert!(acquire(&mut pool, ticket(A, 2), 50));
        assert!(!acquire(&mut pool, ticket(A, 1), 80));
        assert!(acquire(&mut pool, ticket(A, 2), 50));
        pool.finish(ticket(A, 2));
        assert!(!acquire(&mut pool, ticket(A, 1), 80));
        pool.release(ticket(A, 2), 150);
        assert!(acquire(&mut pool, ticket(A, 1), 80));
    }

    #[test]
    fn canceled_waiter_does_not_block_the_queue() {
        let mut pool = MemoryPool::new(100);
        pool.charge(A, 101);
        assert!(!acquire(&mut pool, ticket(A, 1), 1) && !acquire(&mut pool, ticket(A, 2), 1));
        pool.release(ticket(A, 0), 101);
        pool.release(ticket(A, 1), 0);
        assert!(acquire(&mut pool, ticket(A, 2), 1));
    }

    #[test]
    fn stalled_tenant_with_an_overdraft_blocks_only_itself() {
        let mut pool = MemoryPool::new(100);
        assert!(acquire(&mut pool, ticket(A, 1), 100) && acquire(&mut pool, ticket(A, 2), 500));
        assert!(!acquire(&mut pool, ticket(A, 3), 1));
        assert!(acquire(&mut pool, ticket(B, 4), 20) && acquire(&mut pool, ticket(B, 5), 90));
        assert!(!acquire(&mut pool, ticket(B, 6), 1));
    }

    #[test]
    fn partial_requests_complete_although_another_tenant_lowered_their_limit() {
        let mut pool = MemoryPool::new(100);
        assert!(acquire(&mut pool, ticket(A, 1), 50) && acquire(&mut pool, ticket(A, 2), 50));
        assert!(acquire(&mut pool, ticket(B, 3), 20));
        let mut grow = |number| {
            pool.poll_acquire(ticket(A, number), 50, 10, Waker::noop())
                .is_ready()
        };
        assert_eq!(
            [grow(1), grow(1), grow(2), grow(1)],
            [false, false, false, true]
        );
    }

    #[test]
    fn tenant_gets_its_guaranteed_bytes_beside_stalled_tenants() {
        let mut pool = MemoryPool::new(100);
        pool.guarantee(25);
        for tenant in (1..=3).map(TenantId) {
            assert!(acquire(&mut pool, ticket(tenant, 1), 500) && pool.may_keep(tenant, 500));
            pool.finish(ticket(tenant, 1));
        }
        assert!(!acquire(&mut pool, ticket(A, 1), 26));
        pool.release(ticket(A, 1), 0);
        assert!(acquire(&mut pool, ticket(A, 2), 20) && acquire(&mut pool, ticket(A, 3), 5));
        assert!(!acquire(&mut pool, ticket(A, 4), 1));
        assert!(pool.may_keep(A, 25) && !pool.may_keep(A, 26));

        for tenant in (4..100).map(TenantId) {
            assert_eq!(acquire(&mut pool, ticket(tenant, 1), 25), tenant.0 < 15);
        }
        assert_eq!(pool.usage.capped_total(), 600);
    }

    #[test]
    fn usage_is_bounded_for_any_number_of_tenants() {
        let mut pool = MemoryPool::new(100);
        for tenant in (0..100).map(TenantId) {
            acquire(&mut pool, ticket(tenant, 1), 30);
            pool.finish(ticket(tenant, 1));
        }
        assert_eq!(pool.usage.capped_total(), 210);
    }
}

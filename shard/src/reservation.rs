//! Reservations in a core's memory budget.
//!
//! Requests and responses wait in separate pools. In a single queue, a response could wait behind a request
//! that needs the memory which sending that response would free. Granted bytes are also charged to the
//! engine's budget, where they evict cached batches and hold back disk reads.
//!
//! Invariants:
//! 1. Dropping a reservation releases its bytes and its place in the queue.
//! 2. A task that holds response memory never waits for any pool, so waits cannot form a cycle.
//! 3. A reservation belongs to the tenant of the task that created it.
//! 4. With several tenants, reservations take at most five eighths of the engine's budget, however
//!    large they are. Stalled clients would otherwise stop the reads of all tenants.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use corelog_runtime::tenants;

use crate::core_context::CoreContext;
use crate::counters::Counter;
use crate::memory_pool::{MemoryPool, Ticket};

/// Each connection may have one admin request of up to this size in flight without waiting for memory.
pub const ADMIN_REQUEST_BYTES: usize = 64 << 10;

/// Requests of at least this size use [`Pool::LargeRequests`].
const LARGE_REQUEST_BYTES: usize = 4 << 20;

/// [`Pool::Descriptions`] holds the budget divided by this number.
pub const DESCRIPTION_DIVISOR: usize = 8;

/// Each tenant is guaranteed the size of [`Pool::Descriptions`] divided by this number.
const GUARANTEE_DIVISOR: usize = 4;

/// [`Pool::Transfers`] holds the budget divided by this number.
const TRANSFER_DIVISOR: usize = 4;

/// [`Pool::Expansions`] holds the budget divided by this number.
const EXPANSION_DIVISOR: usize = 4;

/// The part of the budget that a reservation uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// Client requests, until their response is sent.
    Requests,
    /// Separate, so that slow senders of large requests do not block small ones.
    LargeRequests,
    /// Fetched records, until they are sent.
    Responses,
    /// The decoded entries of Kafka requests that have many, and their results.
    Entries,
    /// The same for Kafka fetches. Separate, so that long polls do not block other requests.
    FetchEntries,
    /// Large responses other than records, from the time they are built until they are sent.
    Descriptions,
    /// Incremental fetch sessions.
    FetchSessions,
    /// Large payloads that are streamed to or from the object store.
    Transfers,
    /// The partitions of HTTP fetches. Separate, so that long polls do not block other requests.
    Expansions,
    /// Never waits, so its users bound themselves: for example, one admin request or peer frame per connection.
    Unqueued,
}

impl Pool {
    /// The pool for a client request of `bytes`.
    pub fn for_request(bytes: usize) -> Self {
        if bytes < LARGE_REQUEST_BYTES {
            Self::Requests
        } else {
            Self::LargeRequests
        }
    }
}

/// The pools of one core, indexed by [`Pool`].
#[derive(Debug)]
pub struct Pools {
    context: Rc<CoreContext>,
    pools: [RefCell<MemoryPool>; 10],
    budget_bytes: usize,
    reserved_bytes: Cell<usize>,
    /// The part of `reserved_bytes` that is charged to the engine's budget.
    charged_bytes: Cell<usize>,
}

impl Pools {
    /// Divides a budget. The remaining sixteenth is left for replication and disk reads.
    /// Entries, descriptions, transfers and expansions have no part of their own, and displace cached batches.
    pub(crate) fn new(context: &Rc<CoreContext>) -> Rc<Self> {
        let budget_bytes = context.settings.resources.memory_bytes;
        let part = budget_bytes / 16;
        let limits = [
            4 * part,
            4 * part,
            6 * part,
            2 * part,
            4 * part,
            budget_bytes / DESCRIPTION_DIVISOR,
            part,
            budget_bytes / TRANSFER_DIVISOR,
            budget_bytes / EXPANSION_DIVISOR,
            usize::MAX,
        ];
        let mut pools = limits.map(MemoryPool::new);
        let descriptions = &mut pools[Pool::Descriptions as usize];
        descriptions.guarantee(descriptions.limit() / GUARANTEE_DIVISOR);
        Rc::new(Self {
            context: Rc::clone(context),
            pools: pools.map(RefCell::new),
            budget_bytes,
            reserved_bytes: Cell::new(0),
            charged_bytes: Cell::new(0),
        })
    }

    /// Reserves `bytes` in `pool`, waiting behind earlier reservations of that pool.
    pub async fn reserve(self: &Rc<Self>, pool: Pool, bytes: usize) -> Reservation {
        let mut reservation = Reservation::new(self, pool);
        reservation.grow_to(bytes).await;
        reservation.finish();
        reservation
    }

    /// Whether `bytes` more fit in the budget, after evicting cached batches if necessary.
    fn budget_fits(&self, bytes: usize) -> bool {
        let bytes = bytes.saturating_add(self.uncharged_bytes());
        let mut state = self.context.state.borrow_mut();
        state
            .reserve(bytes)
            .map(|()| state.budget().release(bytes))
            .is_ok()
    }

    /// Changes the total of all reservations, and updates the engine's budget.
    fn update_total(&self, change: impl FnOnce(usize) -> usize) {
        let mut state = self.context.state.borrow_mut();
        let mut bytes = change(self.reserved_bytes.get());
        self.reserved_bytes.set(bytes);
        let charged_max = self.charged_bytes_max();
        if bytes > charged_max && state.image().has_several_tenants() {
            bytes = charged_max;
        }
        match self.charged_bytes.replace(bytes) {
            previous if previous < bytes => state.charge(bytes - previous),
            previous => state.budget().release(previous - bytes),
        }
        if cfg!(debug_assertions) {
            self.check_invariants(state.image().has_several_tenants());
        }
    }

    /// The size of a pool, in bytes.
    pub fn limit(&self, pool: Pool) -> usize {
        self.get(pool).limit()
    }

    /// The size of [`Pool::Transfers`].
    pub fn transfer_bytes(&self) -> usize {
        self.budget_bytes / TRANSFER_DIVISOR
    }

    /// Reserved bytes that the engine's budget does not include (invariant 4).
    pub(crate) fn uncharged_bytes(&self) -> usize {
        self.reserved_bytes.get() - self.charged_bytes.get()
    }

    #[inline]
    fn get(&self, pool: Pool) -> RefMut<'_, MemoryPool> {
        self.pools[pool as usize].borrow_mut()
    }

    /// Asserts that the total covers what the pools have granted, and invariant 4.
    fn check_invariants(&self, has_several_tenants: bool) {
        let reserved = self.reserved_bytes.get();
        let charged = self.charged_bytes.get();
        let granted: usize = self
            .pools
            .iter()
            .map(|pool| pool.borrow().capped_bytes())
            .sum();
        assert!(
            granted <= reserved,
            "invariant 1: the pools hold {granted} bytes, but only {reserved} are reserved"
        );
        assert!(
            charged <= reserved,
            "invariant 1: released bytes are still charged"
        );
        assert!(
            !has_several_tenants || charged <= self.charged_bytes_max(),
            "invariant 4: reservations take {charged} bytes of the engine's budget"
        );
    }

    /// See invariant 4.
    const fn charged_bytes_max(&self) -> usize {
        self.budget_bytes / 8 * 5
    }
}

/// Bytes of a core's budget, released on drop.
#[derive(Debug)]
pub struct Reservation {
    pools: Rc<Pools>,
    pool: Pool,
    ticket: Ticket,
    bytes: usize,
}

impl Reservation {
    /// An empty reservation. Its position in the pool's queue is fixed now.
    #[inline(always)]
    pub fn new(pools: &Rc<Pools>, pool: Pool) -> Self {
        let ticket = pools.get(pool).ticket(tenants::current().tenant);
        Self {
            pools: Rc::clone(pools),
            pool,
            ticket,
            bytes: 0,
        }
    }

    /// Accounts for `bytes` without waiting. While the pool is over its limit, other reservations wait.
    pub fn charged(pools: &Rc<Pools>, pool: Pool, bytes: usize) -> Self {
        let mut reservation = Self::new(pools, pool);
        reservation.charge(bytes);
        reservation
    }

    /// Adds `bytes` without waiting, like [`Self::charged`].
    pub fn charge(&mut self, bytes: usize) {
        self.pool().charge(self.ticket.tenant, bytes);
        self.pools.update_total(|total| total + bytes);
        self.bytes += bytes;
    }

    /// Reserves `bytes` if the pool has capacity for them now.
    pub fn try_new(pools: &Rc<Pools>, pool: Pool, bytes: usize) -> Option<Self> {
        let fits = pools.get(pool).fits(tenants::current().tenant, bytes);
        fits.then(|| Self::charged(pools, pool, bytes))
    }

    /// Grows to `bytes` if half of the pool remains for the tenant's other requests. Returns whether the reservation
    /// holds that many. It is meant for memory that only speeds a request up.
    pub fn try_grow_if_idle(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let headroom = self.pool().limit() / 2;
        let fits = more == 0 || self.pool().fits(self.ticket.tenant, more + headroom);
        if fits {
            self.charge(more);
        }
        fits
    }

    /// Adds `bytes` if the core's budget as a whole has capacity for them now. With several tenants,
    /// the tenant's part of the pool is also sufficient.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let tenant = self.ticket.tenant;
        let has_grown = self.pools.budget_fits(bytes)
            || (self.pool != Pool::Unqueued
                && self
                    .pools
                    .context
                    .image(|image| image.has_several_tenants())
                && self.pool().fits(tenant, bytes));
        if has_grown {
            self.charge(bytes);
        }
        has_grown
    }

    /// Waits until the reservation holds at least `bytes`. After the last call, or after canceling one,
    /// the caller must call [`Reservation::finish`] or drop the reservation.
    #[inline]
    pub fn grow_to(&mut self, bytes: usize) -> impl Future<Output = ()> {
        let mut has_waited = false;
        poll_fn(move |context| self.poll_grow_to(bytes, &mut has_waited, context.waker()))
    }

    fn poll_grow_to(&mut self, bytes: usize, has_waited: &mut bool, waker: &Waker) -> Poll<()> {
        let more = bytes.saturating_sub(self.bytes);
        if more == 0 {
            return Poll::Ready(());
        }
        let poll = self
            .pool()
            .poll_acquire(self.ticket, self.bytes, more, waker);
        if poll.is_ready() {
            self.pools.update_total(|total| total + more);
            self.bytes = bytes;
        } else if !std::mem::replace(has_waited, true) {
            self.pools.context.counters.increment(Counter::BudgetWait);
        }
        poll
    }

    /// The reserved bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the size to that of memory which is already in use, without waiting.
    pub fn resize(&mut self, bytes: usize) {
        // The new reservation exists before the old one is dropped, so no waiter gets ahead.
        *self = Self::charged(&self.pools, self.pool, bytes);
    }

    /// Releases all but `bytes`, and keeps the position in the pool's queue.
    pub fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes);
        if excess > 0 {
            self.pool().release(self.ticket, excess);
            self.pools.update_total(|total| total - excess);
            self.bytes = bytes;
        }
    }

    /// Whether the tenant may hold `bytes` of this pool until a client has read them.
    pub fn may_keep(&self, bytes: usize) -> bool {
        self.pool().may_keep(self.ticket.tenant, bytes)
    }

    /// Declares that the reservation will not wait again.
    #[inline]
    pub fn finish(&mut self) {
        self.pool().finish(self.ticket);
    }

    #[inline]
    fn pool(&self) -> RefMut<'_, MemoryPool> {
        self.pools.get(self.pool)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool().release(self.ticket, self.bytes);
        self.pools.update_total(|total| total - self.bytes);
    }
}

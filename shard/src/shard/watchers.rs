//! Delivers the changes of watched partitions to the connections that read them ([`corelog_engine::fetch_interest`]).
//!
//! Invariant: the partitions that a connection remembers are reserved in the pool of fetch sessions.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use corelog_engine::fetch_interest::{FetchInterest, PARTITION_BYTES};
use corelog_engine::request::{Change, WatcherId};

use super::Shard;
use crate::counters::{AdmissionRejection, Counter};
use crate::mesh::ToCore;
use crate::randomness::random_id;
use crate::reservation::{Pool, Reservation};

/// The connections of one core that have a [`FetchWatcher`].
#[derive(Default)]
pub(super) struct Watchers {
    by_number: RefCell<HashMap<u64, Rc<Shared>>>,
    last_number: Cell<u64>,
}

struct Shared {
    interest: RefCell<FetchInterest>,
    /// Whether the waiting fetch can continue.
    is_ready: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

/// The partitions that one connection reads. Only one fetch may use it at a time.
pub struct FetchWatcher {
    shard: Rc<Shard>,
    number: u64,
    shared: Rc<Shared>,
    reservation: RefCell<Reservation>,
}

impl std::fmt::Debug for FetchWatcher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "FetchWatcher({})", self.number)
    }
}

impl FetchWatcher {
    /// Registers a connection of the current task's tenant.
    pub fn new(shard: &Rc<Shard>) -> Self {
        let number = shard.watchers.last_number.get() + 1;
        shard.watchers.last_number.set(number);
        let id = WatcherId {
            core: shard.core(),
            number,
        };
        let shared = Rc::new(Shared {
            interest: RefCell::new(FetchInterest::new(
                id,
                u128::from_le_bytes(random_id()) as u64,
            )),
            is_ready: Cell::new(false),
            waker: Cell::new(None),
        });
        shard
            .watchers
            .by_number
            .borrow_mut()
            .insert(number, Rc::clone(&shared));
        Self {
            shard: Rc::clone(shard),
            number,
            shared,
            reservation: RefCell::new(Reservation::new(&shard.pools, Pool::FetchSessions)),
        }
    }

    /// Adjusts the reservation to a fetch of this many partitions. Forgets all partitions if the memory is not available.
    pub fn reserve(&self, partitions: usize) -> bool {
        let mut reservation = self.reservation.borrow_mut();
        let bytes = partitions * PARTITION_BYTES;
        let fits = reservation.try_grow_if_idle(bytes);
        if !fits {
            self.interest().clear();
        }
        reservation.shrink_to(if fits { bytes } else { 0 });
        fits
    }

    /// Whether it has memory for any partitions.
    pub(super) fn is_reserved(&self) -> bool {
        self.reservation.borrow().bytes() > 0
    }

    /// The state of the connection. It must not be borrowed across an `.await`.
    pub fn interest(&self) -> RefMut<'_, FetchInterest> {
        self.shared.interest.borrow_mut()
    }

    /// Completes once changes after this call let the waiting fetch continue.
    pub fn changed(&self) -> impl Future<Output = ()> {
        self.shared.is_ready.set(false);
        poll_fn(|context| {
            if self.shared.is_ready.get() {
                return Poll::Ready(());
            }
            self.shared.waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
    }
}

impl Drop for FetchWatcher {
    fn drop(&mut self) {
        self.shard
            .watchers
            .by_number
            .borrow_mut()
            .remove(&self.number);
    }
}

impl Shard {
    /// Passes changes to a connection of any core of this broker.
    pub(super) fn notify(&self, watcher: WatcherId, changes: Vec<Change>) {
        if watcher.core != self.core() {
            // If the inbox is full, the partitions are read once their watches have expired.
            let inbox = &self.cores[usize::from(watcher.core.get())];
            if !self.has_room(inbox) || inbox.try_send(ToCore::Changes(watcher, changes)).is_err() {
                self.counters
                    .increment(Counter::Rejected(AdmissionRejection::CoreQueueFull));
            }
        } else if let Some(shared) = self.watchers.by_number.borrow().get(&watcher.number)
            && shared.interest.borrow_mut().on_changes(&changes)
        {
            shared.is_ready.set(true);
            shared.waker.take().into_iter().for_each(Waker::wake);
        }
    }
}

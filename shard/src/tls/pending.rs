//! Limits the handshakes in progress on one core, fairly among source addresses.
//!
//! Invariants:
//! 1. At most `capacity` handshakes are pending. A new one is always admitted, and evicts the oldest handshake of the
//!    address that has the most, so stalled connections cannot lock out other clients.
//! 2. An address has at most [`JOBS_PER_ADDRESS`] jobs at the worker, which therefore serves addresses in rotation.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use corelog_runtime::timeout;
use futures_lite::future::or;

use crate::semaphore::{Permit, Semaphore};
use crate::stop_signal::StopSignal;

const JOBS_PER_ADDRESS: usize = 2;

#[derive(Default)]
pub(super) struct PendingHandshakes {
    capacity: usize,
    count: Cell<usize>,
    next_id: Cell<u64>,
    sources: RefCell<BTreeMap<IpAddr, Source>>,
}

struct Source {
    /// Eviction signals by handshake id, which increases with time.
    handshakes: BTreeMap<u64, Rc<StopSignal>>,
    jobs: Rc<Semaphore>,
}

/// The slot of one handshake, freed on drop.
pub(super) struct HandshakeSlot {
    pending: Rc<PendingHandshakes>,
    address: IpAddr,
    id: u64,
    eviction: Rc<StopSignal>,
    jobs: Rc<Semaphore>,
}

impl PendingHandshakes {
    pub(super) fn new(capacity: usize) -> Rc<Self> {
        Rc::new(Self {
            capacity,
            ..Self::default()
        })
    }

    pub(super) fn admit(self: &Rc<Self>, address: IpAddr) -> HandshakeSlot {
        if self.count.get() == self.capacity
            && let Some((address, id)) = self.next_to_evict()
            && let Some(eviction) = self.remove(address, id)
        {
            eviction.trigger();
        }
        assert!(
            self.count.get() < self.capacity,
            "too many pending handshakes"
        );
        self.count.set(self.count.get() + 1);
        let id = self.next_id.replace(self.next_id.get() + 1);
        let mut sources = self.sources.borrow_mut();
        let source = sources.entry(address).or_insert_with(|| Source {
            handshakes: BTreeMap::new(),
            jobs: Semaphore::new(JOBS_PER_ADDRESS),
        });
        HandshakeSlot {
            pending: Rc::clone(self),
            address,
            id,
            eviction: Rc::clone(source.handshakes.entry(id).or_default()),
            jobs: Rc::clone(&source.jobs),
        }
    }

    fn next_to_evict(&self) -> Option<(IpAddr, u64)> {
        let sources = self.sources.borrow();
        let candidates = sources.iter().filter_map(|(address, source)| {
            let oldest = *source.handshakes.keys().next()?;
            Some((Reverse(source.handshakes.len()), oldest, *address))
        });
        candidates.min().map(|(_, id, address)| (address, id))
    }

    fn remove(&self, address: IpAddr, id: u64) -> Option<Rc<StopSignal>> {
        let mut sources = self.sources.borrow_mut();
        let handshakes = &mut sources.get_mut(&address)?.handshakes;
        let eviction = handshakes.remove(&id)?;
        if handshakes.is_empty() {
            sources.remove(&address);
        }
        self.count.set(self.count.get() - 1);
        Some(eviction)
    }
}

impl HandshakeSlot {
    /// Runs `handshake`. Fails with `TimedOut` after `limit`, and with `ResourceBusy` on eviction.
    pub(super) async fn run<T>(
        &self,
        limit: Duration,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let evicted = async {
            self.eviction.wait().await;
            Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "too many pending handshakes",
            ))
        };
        timeout(limit, or(handshake, evicted))
            .await
            .ok_or(ErrorKind::TimedOut)?
    }

    /// Waits until the handshake may submit a job to the worker.
    pub(super) async fn job_permit(&self) -> Permit {
        self.jobs.acquire().await
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.pending.remove(self.address, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_evicts_only_its_own_handshakes() {
        let pending = PendingHandshakes::new(3);
        let slots = [1, 2, 2, 2, 3].map(|host| pending.admit(IpAddr::from([10, 0, 0, host])));
        let evicted = slots.each_ref().map(|slot| slot.eviction.is_triggered());
        assert_eq!(evicted, [false, true, true, false, false]);
        drop(slots);
        assert_eq!(
            (pending.count.get(), pending.sources.borrow().len()),
            (0, 0)
        );
    }
}

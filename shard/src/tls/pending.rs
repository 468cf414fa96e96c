//! Limits the handshakes in progress on one core, fairly among source addresses.
//!
//! Invariants:
//! 1. At most `capacity` handshakes are pending. A new one is always admitted, and evicts the oldest handshake of the
//!    address that has the most, so stalled connections cannot lock out other clients.
//! 2. An address has at most [`JOBS_PER_ADDRESS`] jobs at the worker, which therefore serves addresses in rotation.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use corelog_control::pending::source_of;
use corelog_runtime::timeout;
use futures_lite::future::or;

use crate::connection_limit::PendingConnections;
use crate::semaphore::{Permit, Semaphore};
use crate::stop_signal::StopSignal;

const JOBS_PER_ADDRESS: usize = 2;

#[derive(Default)]
pub(super) struct PendingHandshakes {
    capacity: usize,
    connections: RefCell<PendingConnections<IpAddr>>,
    jobs: RefCell<BTreeMap<IpAddr, Rc<Semaphore>>>,
}

/// The slot of one handshake, freed on drop.
pub(super) struct HandshakeSlot {
    pending: Rc<PendingHandshakes>,
    source: IpAddr,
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
        let eviction = Rc::default();
        let mut connections = self.connections.borrow_mut();
        let (source, id) = connections.insert(source_of(address), Rc::clone(&eviction));
        connections.shrink_to(self.capacity);
        let mut jobs = self.jobs.borrow_mut();
        let jobs = jobs
            .entry(source)
            .or_insert_with(|| Semaphore::new(JOBS_PER_ADDRESS));
        HandshakeSlot {
            pending: Rc::clone(self),
            source,
            id,
            eviction,
            jobs: Rc::clone(jobs),
        }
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
        let mut connections = self.pending.connections.borrow_mut();
        connections.remove((self.source, self.id));
        if !connections.contains(self.source) {
            self.pending.jobs.borrow_mut().remove(&self.source);
        }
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
        assert!(pending.jobs.borrow().is_empty());
    }
}

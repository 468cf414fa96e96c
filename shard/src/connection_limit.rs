//! The connection limit of one core, with a reserve for health and admin requests.
//!
//! The purpose of a connection is unknown when it is accepted. Above the limit it therefore gets a reserve
//! slot, in which only admin requests are served. When the reserve is full, the tenant that has the most
//! of it loses its least recently used connection, so idle clients cannot lock an operator out. Each protocol
//! has its own reserve, so reconnecting Kafka clients cannot displace HTTP health checks.
//!
//! If authentication is required, a new connection is pending: it takes neither kind of slot, and can only
//! displace other pending connections. The oldest one of the source that has the most is closed first.
//!
//! Invariants:
//! 1. At most `regular_max` regular slots, and `reserve_max` reserve slots per protocol, are taken.
//! 2. Pending connections use the descriptors of free regular slots and of one more reserve.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use corelog_control::pending::source_of;
use corelog_engine::ids::TenantId;

use crate::stop_signal::{StopSignal, StopWait};

/// Bounds the memory of a core's pending connections.
const PENDING_MAX: usize = 1024;

/// The protocol of a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The Kafka wire protocol.
    Kafka,
    /// HTTP/1.1.
    Http,
}

/// A source and a protocol.
type Source = (IpAddr, usize);

/// The tenant of a connection, or `None` for operators.
type Owner = Option<TenantId>;

/// The eviction signals of pending or reserve connections, by source and order of arrival.
#[derive(Debug)]
pub(crate) struct PendingConnections<S = Source> {
    by_source: BTreeMap<S, BTreeMap<u64, Rc<StopSignal>>>,
    count: usize,
    last_id: u64,
}

impl<S> Default for PendingConnections<S> {
    fn default() -> Self {
        Self {
            by_source: BTreeMap::new(),
            count: 0,
            last_id: 0,
        }
    }
}

impl<S: Copy + Ord> PendingConnections<S> {
    pub(crate) fn contains(&self, source: S) -> bool {
        self.by_source.contains_key(&source)
    }

    /// Evicts connections until at most `capacity` remain.
    pub(crate) fn shrink_to(&mut self, capacity: usize) {
        while self.count > capacity
            && let Some(eviction) = self.pop_from_largest_source()
        {
            eviction.trigger();
        }
    }

    pub(crate) fn insert(&mut self, source: S, eviction: Rc<StopSignal>) -> (S, u64) {
        self.last_id += 1;
        self.count += 1;
        self.by_source
            .entry(source)
            .or_default()
            .insert(self.last_id, eviction);
        (source, self.last_id)
    }

    pub(crate) fn remove(&mut self, (source, id): (S, u64)) -> Option<Rc<StopSignal>> {
        let connections = self.by_source.get_mut(&source)?;
        let eviction = connections.remove(&id)?;
        if connections.is_empty() {
            self.by_source.remove(&source);
        }
        self.count -= 1;
        Some(eviction)
    }

    fn pop_from_largest_source(&mut self) -> Option<Rc<StopSignal>> {
        let sources = self.by_source.iter();
        let ranks = sources
            .filter_map(|(source, all)| Some((Reverse(all.len()), *all.keys().next()?, *source)));
        let (_, oldest, source) = ranks.min()?;
        self.remove((source, oldest))
    }
}

/// The connection slots of one core.
#[derive(Debug, Default)]
pub struct ConnectionLimit {
    regular_max: usize,
    reserve_max: usize,
    regular: Cell<usize>,
    /// Eviction signals by protocol, least recently used first.
    reserve: [RefCell<PendingConnections<Owner>>; 2],
    pending: RefCell<PendingConnections>,
}

/// The slot of one connection, freed on drop.
pub struct ConnectionSlot {
    limit: Rc<ConnectionLimit>,
    protocol: usize,
    is_regular: Cell<bool>,
    owner: Cell<Owner>,
    reserved: Cell<Option<(Owner, u64)>>,
    pending: Cell<Option<(Source, u64)>>,
    eviction: Rc<StopSignal>,
}

impl ConnectionLimit {
    /// Creates a limit with all slots free.
    pub fn new(regular_max: usize, reserve_max: usize) -> Rc<Self> {
        Rc::new(Self {
            regular_max,
            reserve_max,
            ..Self::default()
        })
    }

    /// Assigns a slot to a new connection, evicting a reserve connection if necessary.
    pub fn accept(self: &Rc<Self>, protocol: Protocol) -> ConnectionSlot {
        let slot = self.new_slot(protocol);
        slot.admit(true);
        slot
    }

    /// Registers a connection that has yet to authenticate, evicting another such connection if necessary.
    pub fn accept_pending(self: &Rc<Self>, protocol: Protocol, client: IpAddr) -> ConnectionSlot {
        let slot = self.new_slot(protocol);
        let mut pending = self.pending.borrow_mut();
        let source = (source_of(client), slot.protocol);
        slot.pending
            .set(Some(pending.insert(source, Rc::clone(&slot.eviction))));
        let capacity = PENDING_MAX.min(self.regular_max - self.regular.get() + self.reserve_max);
        pending.shrink_to(capacity);
        drop(pending);
        self.check_invariants();
        slot
    }

    fn new_slot(self: &Rc<Self>, protocol: Protocol) -> ConnectionSlot {
        ConnectionSlot {
            limit: Rc::clone(self),
            protocol: protocol as usize,
            is_regular: Cell::new(false),
            owner: Cell::new(None),
            reserved: Cell::new(None),

            pending: Cell::new(None),
            eviction: Rc::default(),
        }
    }

    /// Asserts invariant 1 and the bound on pending connections in debug builds.
    fn check_invariants(&self) {
        debug_assert!(
            self.regular.get() <= self.regular_max,
            "invariant 1: too many regular slots are taken"
        );
        debug_assert!(
            self.reserve
                .iter()
                .all(|reserve| reserve.borrow().count <= self.reserve_max),
            "invariant 1: too many reserve slots are taken"
        );
        debug_assert!(
            self.pending.borrow().count <= PENDING_MAX.min(self.regular_max + self.reserve_max),
            "invariant 2: too many connections are pending"
        );
    }
}

impl ConnectionSlot {
    /// Whether the connection has yet to authenticate.
    pub fn is_pending(&self) -> bool {
        self.pending.get().is_some()
    }

    /// Moves a pending connection that has authenticated to a regular or reserve slot.
    /// `tenant` is `None` for an operator.
    pub fn promote(&self, tenant: Option<TenantId>) {
        self.owner.set(tenant);
        if let Some(key) = self.pending.take() {
            self.limit.pending.borrow_mut().remove(key);
            self.admit(true);
        }
    }

    /// Whether the connection may serve a request. Moves it to a regular slot if one has become free.
    pub fn admit(&self, is_admin: bool) -> bool {
        if self.is_regular.get() {
            return true;
        }
        if self.is_pending() {
            return is_admin;
        }
        self.leave_reserve();
        let limit = &self.limit;
        if limit.regular.get() < limit.regular_max {
            limit.regular.set(limit.regular.get() + 1);
            self.is_regular.set(true);
            limit.check_invariants();
            return true;
        }
        let mut reserve = limit.reserve[self.protocol].borrow_mut();
        let key = reserve.insert(self.owner.get(), Rc::clone(&self.eviction));
        self.reserved.set(Some(key));
        reserve.shrink_to(limit.reserve_max);
        drop(reserve);
        limit.check_invariants();
        is_admin
    }

    /// Completes when the connection must close to make room for a newer one.
    pub fn evicted(&self) -> StopWait {
        self.eviction.wait()
    }

    fn leave_reserve(&self) {
        if let Some(key) = self.reserved.take() {
            self.limit.reserve[self.protocol].borrow_mut().remove(key);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if let Some(key) = self.pending.get() {
            self.limit.pending.borrow_mut().remove(key);
        } else if self.is_regular.get() {
            self.limit.regular.set(self.limit.regular.get() - 1);
        } else {
            self.leave_reserve();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unauthenticated_flood_displaces_only_its_own_source() {
        let limit = ConnectionLimit::new(1, 2);
        let accept =
            |address: &str| limit.accept_pending(Protocol::Kafka, address.parse().unwrap());
        let [regular, reserve, pending] = ["10.0.0.1"; 3].map(accept);
        regular.promote(None);
        reserve.promote(None);
        let flood: Vec<_> = (0..100)
            .map(|host| accept(&format!("2001:db8::{host}")))
            .collect();
        let is_open = |slot: &ConnectionSlot| !slot.eviction.is_triggered();
        assert!([&regular, &reserve, &pending].into_iter().all(is_open));
        assert_eq!(flood.iter().position(is_open), Some(99));
        drop((flood, pending));
        assert_eq!(limit.pending.borrow().count, 0);
    }

    #[test]
    fn reserve_evicts_the_least_recently_used_connection_of_the_same_protocol() {
        let limit = ConnectionLimit::new(1, 2);
        let [regular, active, idle] = [Protocol::Kafka; 3].map(|protocol| limit.accept(protocol));
        let http = limit.accept(Protocol::Http);
        assert!(active.admit(true));
        let newest = limit.accept(Protocol::Kafka);
        let evicted = [&regular, &active, &idle, &http].map(|slot| slot.eviction.is_triggered());
        assert_eq!(evicted, [false, false, true, false]);
        assert!(!newest.admit(false));
        drop(regular);
        assert!(newest.admit(false));
    }

    #[test]
    fn tenant_that_floods_the_reserve_displaces_only_itself() {
        let limit = ConnectionLimit::new(0, 4);
        let log_in = |tenant: Option<u32>| {
            let slot = limit.accept_pending(Protocol::Kafka, [10, 0, 0, 1].into());
            slot.promote(tenant.map(TenantId));
            slot
        };
        let is_open = |slot: &ConnectionSlot| !slot.eviction.is_triggered();
        let quiet = [None, Some(1)].map(log_in);
        let flood = [Some(2); 10].map(log_in);
        assert!(quiet.iter().all(is_open));
        assert_eq!(flood.iter().position(is_open), Some(8));
    }
}

//! The connection limit of one core, with a reserve for health and admin requests.
//!
//! The purpose of a connection is unknown when it is accepted. Above the limit it therefore gets a reserve
//! slot, in which only admin requests are served. When the reserve is full, its least recently used
//! connection is closed, so idle clients cannot lock an operator out. Each protocol has its own reserve,
//! so reconnecting Kafka clients cannot displace HTTP health checks.
//!
//! Invariant: at most `regular_max` regular slots, and `reserve_max` reserve slots per protocol, are taken.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use crate::mesh::Protocol;
use crate::stop_signal::{StopSignal, StopWait};

/// The connection slots of one core.
#[derive(Debug, Default)]
pub struct ConnectionLimit {
    regular_max: usize,
    reserve_max: usize,
    regular: Cell<usize>,
    /// Eviction signals by protocol, least recently used first.
    reserve: [RefCell<VecDeque<Rc<StopSignal>>>; 2],
}

/// The slot of one connection, freed on drop.
#[derive(Debug)]
pub struct ConnectionSlot {
    limit: Rc<ConnectionLimit>,
    protocol: usize,
    is_regular: Cell<bool>,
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
        let slot = ConnectionSlot {
            limit: Rc::clone(self),
            protocol: protocol as usize,
            is_regular: Cell::new(false),
            eviction: Rc::default(),
        };
        slot.admit(true);
        slot
    }
}

impl ConnectionSlot {
    /// Whether the connection may serve a request. Moves it to a regular slot if one has become free.
    pub fn admit(&self, is_admin: bool) -> bool {
        if self.is_regular.get() {
            return true;
        }
        self.leave_reserve();
        let limit = &self.limit;
        if limit.regular.get() < limit.regular_max {
            limit.regular.set(limit.regular.get() + 1);
            self.is_regular.set(true);
            return true;
        }
        let mut reserve = limit.reserve[self.protocol].borrow_mut();
        reserve.push_back(Rc::clone(&self.eviction));
        if reserve.len() > limit.reserve_max
            && let Some(oldest) = reserve.pop_front()
        {
            oldest.trigger();
        }
        is_admin
    }

    /// Completes when the connection must close to make room for a newer one.
    pub fn evicted(&self) -> StopWait {
        self.eviction.wait()
    }

    fn leave_reserve(&self) {
        let mut reserve = self.limit.reserve[self.protocol].borrow_mut();
        reserve.retain(|other| !Rc::ptr_eq(other, &self.eviction));
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if self.is_regular.get() {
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
}

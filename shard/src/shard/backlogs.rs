//! Holds the forwarded publishes for cores whose inboxes are full.
//!
//! A forwarding connection carries the requests for all cores of this broker, so it must not wait for one of them.
//!
//! Invariants:
//! 1. The publishes for a core enter its inbox in order. None bypasses a backlog.
//! 2. A core has a backlog exactly while a task is draining it.
//! 3. A backlog has room for all requests that the other brokers may have pending for its core. Only reconnections
//!    can exceed that. The backlog then takes nothing until it is empty, so that no publish overtakes a rejected one.

use std::cell::RefCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use corelog_engine::ids::CoreIndex;
use corelog_runtime::spawn_local;

use super::Shard;
use crate::counters::AdmissionRejection;
use crate::forwarding::PENDING_PER_CORE_MAX;
use crate::mesh::ToCore;

/// The messages that wait for room in the inboxes of other cores.
#[derive(Default)]
pub(super) struct Backlogs(RefCell<BTreeMap<CoreIndex, Backlog>>);

struct Backlog<T = ToCore> {
    messages: VecDeque<T>,
    capacity: usize,
    /// Whether a message was dropped, after which the backlog takes no more (invariant 3).
    has_overflowed: bool,
}

impl<T> Backlog<T> {
    /// Returns false if the message is dropped.
    fn push(&mut self, message: T) -> bool {
        if self.has_overflowed || self.messages.len() >= self.capacity {
            self.has_overflowed = true;
            return false;
        }
        self.messages.push_back(message);
        true
    }
}

impl Shard {
    /// Sends a message to another core, now or once its inbox has room. Returns false if it is dropped at once. If it is
    /// dropped later, its reply channel closes.
    pub(super) fn send_in_order(self: &Rc<Self>, core: CoreIndex, message: ToCore) -> bool {
        let Some(inbox) = self.open_inbox(core) else {
            return false;
        };
        match self.backlogs.0.borrow_mut().entry(core) {
            Entry::Vacant(_) if self.has_room(inbox) => {
                let key = message.deferral_key();
                inbox.try_send_with_key(message, key).is_ok()
            }
            Entry::Vacant(entry) => {
                entry.insert(Backlog {
                    messages: VecDeque::from([message]),
                    capacity: self.backlog_capacity(),
                    has_overflowed: false,
                });
                spawn_local(Rc::clone(self).drain_backlog(core)).detach();
                true
            }
            Entry::Occupied(entry) => {
                let is_queued = entry.into_mut().push(message);
                if !is_queued {
                    self.counters
                        .record_rejection(AdmissionRejection::CoreQueueFull);
                }
                is_queued
            }
        }
    }

    /// A broker with more cores than this one has several connections to this core.
    fn backlog_capacity(&self) -> usize {
        let connections: usize = self.image(|image| {
            let cores = image
                .brokers()
                .map(|(_, broker)| usize::from(broker.cores()));
            cores.map(|cores| cores.div_ceil(self.cores.len())).sum()
        });
        connections * PENDING_PER_CORE_MAX
    }

    async fn drain_backlog(self: Rc<Self>, core: CoreIndex) {
        let next = || {
            self.backlogs
                .0
                .borrow_mut()
                .get_mut(&core)?
                .messages
                .pop_front()
        };
        while let Some(inbox) = self.inbox_for_publish(core).await
            && let Some(message) = next()
        {
            let _ = inbox.send(message).await;
        }
        self.backlogs.0.borrow_mut().remove(&core);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_message_overtakes_a_dropped_one() {
        let mut backlog = Backlog {
            messages: VecDeque::new(),
            capacity: 2,
            has_overflowed: false,
        };
        assert_eq!(
            [1, 2, 3].map(|message| backlog.push(message)),
            [true, true, false]
        );
        assert_eq!(backlog.messages.pop_front(), Some(1));
        assert!(!backlog.push(4));
        assert_eq!(backlog.messages, [2]);
    }
}

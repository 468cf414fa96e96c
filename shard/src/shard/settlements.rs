//! Lets the acknowledgments of a ShareFetch share a step with its leases.
//!
//! A log has one write in flight for its last block, so in separate steps the fetch would wait for two writes in a row.
//!
//! Invariant: a settlement is held for at most one turn of the run queue, and only publishes and peer messages overtake it.

use std::rc::Rc;

use corelog_engine::effect::Event;
use corelog_engine::fairness::Share;
use corelog_engine::request::Request;
use corelog_runtime::{spawn_local, tenants};

use super::Shard;

/// Maximum number of held settlements.
const HELD_MAX: usize = 64;

impl Shard {
    /// Passes a settlement of the tenant `share` to the engine, after the running task has had the chance to send a fetch.
    pub(super) fn hold_settlement(self: &Rc<Self>, settlement: Event, share: Share) {
        let held = self.settlements.borrow().len();
        // Under contention, the next step could be charged to another tenant.
        if held == HELD_MAX || tenants::record_activity(share) {
            return self.step(settlement);
        }
        self.flush_intake();
        self.settlements.borrow_mut().push(settlement);
        if held == 0 {
            let shard = Rc::clone(self);
            spawn_local(async move {
                tenants::assign(share);
                shard.release_settlements();
            })
            .detach();
        }
    }

    /// Whether `event` is a fetch that leases first from a log with a held settlement. The writes of different logs overlap anyway.
    pub(super) fn joins_settlements(&self, event: &Event) -> bool {
        let Event::Request {
            request: Request::ShareFetch(fetch),
            ..
        } = event
        else {
            return false;
        };
        let has_same_log = |held: &Event| match held {
            Event::Request {
                request: Request::Share(log, _),
                ..
            } => fetch.logs.first() == Some(log),
            _ => false,
        };
        fetch.lease.is_some() && self.settlements.borrow().iter().any(has_same_log)
    }

    /// Gives each held settlement its own step.
    pub(super) fn release_settlements(self: &Rc<Self>) {
        for settlement in self.settlements.take() {
            self.step(settlement);
        }
    }
}

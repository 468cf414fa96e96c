//! Passes publishes to the engine when its [`Intake`] decides so, and returns their results.
//!
//! While a tenant's commit window is open, the publishes that other cores send for it stay in the inbox and do not wake this
//! core. The window ends with a message to the same inbox, so that they all precede it.
//!
//! Invariants:
//! 1. Only a fetch overtakes a waiting publish. Other requests, metadata records and the shutdown follow it.
//! 2. A step has the publishes of one tenant, which is charged for it.
//! 3. The inbox defers messages only while a task exists that will resume it.

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::effect::Effects;
use corelog_engine::fairness::Share;
use corelog_engine::ids::TenantId;
use corelog_engine::intake::{Arrival, Decision, GROUP_PUBLISHES_MAX, Intake, WindowId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    GroupResult, Publish, Published, RequestId, RequestResult, Response,
};
use corelog_engine::time::Monotonic;
use corelog_runtime::{clock, end_stage, sleep, spawn_local, tenants};

use super::{Responder, Shard};
use crate::counters::Counter;
use crate::mesh::ToCore;

/// Who receives the results of a group of publishes.
pub(super) enum Recipient {
    /// The sender of the group.
    Group(Responder<GroupResult>),
    /// The sender of a [`Request::Publish`](corelog_engine::request::Request::Publish).
    Single(Responder<RequestResult>),
}

impl Recipient {
    fn send(self, result: GroupResult) {
        match self {
            Self::Group(responder) => responder.send(result),
            Self::Single(responder) => responder.send(
                result
                    .and_then(|mut results| results.swap_remove(0))
                    .map(Response::Published),
            ),
        }
    }
}

impl Shard {
    /// Passes publishes of the tenant `share` to the engine, now or together with later ones.
    pub(super) fn collect(
        self: &Rc<Self>,
        publishes: Vec<Publish>,
        recipient: Recipient,
        share: Share,
        sent_at: Monotonic,
    ) {
        // A faulty peer may send a group of any size.
        if !(1..=GROUP_PUBLISHES_MAX).contains(&publishes.len()) {
            return recipient.send(Err(Rejection::InvalidRequest));
        }
        let arrival = Arrival {
            tenant: share.tenant,
            at: sent_at,
            is_contended: tenants::record_activity(share),
        };
        let decision = self.intake.borrow_mut().add(publishes, recipient, arrival);
        match decision {
            Decision::Handle => self.handle_publishes(share.tenant),
            Decision::Open(window, end) => {
                spawn_local(Rc::clone(self).run_window(window, end, share)).detach()
            }
            Decision::Joined => {}
        }
    }

    async fn run_window(self: Rc<Self>, window: WindowId, end: Option<Monotonic>, share: Share) {
        tenants::assign(share);
        if let Some(end) = end {
            self.counters.increment(Counter::CommitWindow);
            let inbox = &self.cores[usize::from(self.core().get())];
            let key = share.tenant.get();
            inbox.defer(key);
            sleep(Duration::from_micros(
                end.0.saturating_sub(clock::monotonic().0),
            ))
            .await;
            inbox.resume(key);
            // A core that is stopping may no longer read its inbox.
            if !self.is_stopping() && inbox.try_send(ToCore::CloseWindow(window, share)).is_ok() {
                return;
            }
        } else {
            // The requests that have arrived meanwhile are read in one stage and validated in the next. Without waiting for
            // both, they would need a second write.
            end_stage().await;
            end_stage().await;
        }
        self.close_window(window);
    }

    pub(super) fn close_window(self: &Rc<Self>, window: WindowId) {
        let due = self.intake.borrow_mut().close(window);
        due.into_iter()
            .for_each(|tenant| self.handle_publishes(tenant));
    }

    /// Handles the waiting publishes of all tenants.
    pub(super) fn flush_intake(self: &Rc<Self>) {
        let waiting_tenant = || self.intake.borrow().waiting_tenant();
        while let Some(tenant) = waiting_tenant() {
            self.handle_publishes(tenant);
        }
    }

    fn handle_publishes(self: &Rc<Self>, tenant: TenantId) {
        self.run_step(|state, effects| {
            state.step_publishes(self.intake.borrow_mut().take(tenant), clock::now(), effects)
        });
    }

    /// Takes the acknowledgments of the intake's publishes out of `effects`, and answers the groups that they complete.
    pub(super) fn acknowledge_publishes(&self, effects: &mut Effects) {
        let mut intake = self.intake.borrow_mut();
        effects.take_acknowledgments(|id, published| {
            if !Intake::<Recipient>::owns(id) {
                return false;
            }
            let repeated = std::mem::take(&mut published.repeated);
            if let Some((recipient, results)) = intake.on_result(
                id,
                Ok(Published {
                    repeated,
                    ..*published
                }),
            ) {
                recipient.send(Ok(results));
            }
            true
        });
    }

    pub(super) fn respond_to_publish(&self, id: RequestId, response: RequestResult) {
        if let Some((recipient, results)) = self.intake.borrow_mut().on_response(id, response) {
            recipient.send(Ok(results));
        }
    }
}

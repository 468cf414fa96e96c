//! Delivers requests to a core of this broker or another. The service layer chooses the core.

use std::rc::Rc;

use corelog_engine::effect::Event;
use corelog_engine::ids::CoreIndex;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, RequestId};
use corelog_engine::tenant::Principal;
use corelog_runtime::channel::{SendError, local_reply, reply};
use corelog_runtime::tenants;

use super::pending::ResponseState;
use super::{CORE_SHIFT, PendingResponse, Responder, Shard};
use crate::counters::AdmissionRejection;
use crate::forwarding::Origin;
use crate::mesh::{Owner, ToCore};

impl Shard {
    fn next_request_id(&self) -> RequestId {
        let counter = self.next_id.get();
        self.next_id.set(counter + 1);
        RequestId(u64::from(self.context.core.get()) << CORE_SHIFT | counter)
    }

    /// Sends a request to a core of this broker.
    pub fn send_to_core(self: &Rc<Self>, core: CoreIndex, request: Request) -> PendingResponse {
        let id = self.next_request_id();
        if core == self.context.core {
            let (reply_to, receiver) = local_reply();
            self.responders
                .borrow_mut()
                .insert(id, Responder::Local(reply_to));
            self.submit(id, request, tenants::current());
            return PendingResponse {
                shard: Some(Rc::clone(self)),
                owner: Owner {
                    broker: self.context.settings.broker,
                    core,
                },
                id,
                state: ResponseState::Local(receiver),
            };
        }
        // During shutdown, a core does not read messages that arrive after the one that ends its
        // loop.
        let inbox = self.cores.get(usize::from(core.get()));
        let Some(inbox) = inbox.filter(|_| !self.is_stopping()) else {
            return PendingResponse::rejected(Rejection::NotLeader);
        };
        let (reply_to, receiver) = reply();
        match inbox.try_send(ToCore::Request {
            id,
            request,
            reply: reply_to,
            share: tenants::current(),
        }) {
            Ok(()) => PendingResponse {
                shard: Some(Rc::clone(self)),
                owner: Owner {
                    broker: self.context.settings.broker,
                    core,
                },
                id,
                state: ResponseState::Remote(receiver),
            },
            Err(SendError::Full(_)) => {
                self.counters
                    .record_rejection(AdmissionRejection::CoreQueueFull);
                PendingResponse::rejected(Rejection::Overloaded)
            }
            Err(SendError::Closed(_)) => PendingResponse::rejected(Rejection::NotLeader),
        }
    }

    /// Sends a request to a core of any broker. Another broker authorizes it again for `principal`.
    pub fn send_to_owner(
        self: &Rc<Self>,
        owner: Owner,
        request: Request,
        principal: &Principal,
    ) -> PendingResponse {
        self.send_from(Origin::Client(principal), owner, request)
    }

    pub(crate) fn send_from(
        self: &Rc<Self>,
        origin: Origin<'_>,
        owner: Owner,
        request: Request,
    ) -> PendingResponse {
        match &self.context.settings.peers {
            Some(peers) if owner.broker != self.context.settings.broker => {
                let id = self.next_request_id();
                match self
                    .forwarder
                    .send_request(peers, owner, id, request, origin)
                {
                    Ok(receiver) => {
                        PendingResponse::forwarded(Rc::clone(self), owner, id, receiver)
                    }
                    Err(rejection) => PendingResponse::rejected(rejection),
                }
            }
            _ => self.send_to_core(owner.core, request),
        }
    }

    /// Completes a fetch that is waiting on a core of this broker.
    pub(crate) fn complete_early(self: &Rc<Self>, core: CoreIndex, id: RequestId) {
        if core == self.context.core {
            self.step(Event::CompleteEarly(id));
        } else if let Some(inbox) = self.cores.get(usize::from(core.get())) {
            // If the inbox is full, the fetch completes at its own deadline.
            let _ = inbox.try_send(ToCore::CompleteEarly(id, tenants::current()));
        }
    }
}

//! Delivers requests to a core of this broker or another. The service layer chooses the core.

use std::rc::Rc;
use std::time::Duration;

use corelog_engine::effect::Event;
use corelog_engine::fairness::Share;
use corelog_engine::ids::CoreIndex;
use corelog_engine::partition::mirror::MirrorFence;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Publish, Request, RequestId};
use corelog_engine::tenant::Principal;
use corelog_runtime::channel::{SendError, Sender, local_reply, reply};
use corelog_runtime::{clock, sleep, tenants};

use super::pending::ResponseState;
use super::{CORE_SHIFT, PendingGroup, PendingResponse, Recipient, Responder, Shard};
use crate::counters::{AdmissionRejection, Counter};
use crate::forwarding::Origin;
use crate::mesh::{Owner, ToCore};

/// How long a publish waits before it looks at a full inbox again.
const FULL_INBOX_DELAY: Duration = Duration::from_millis(2);

impl Shard {
    fn next_request_id(&self) -> RequestId {
        let counter = self.next_id.get();
        self.next_id.set(counter + 1);
        RequestId(u64::from(self.context.core.get()) << CORE_SHIFT | counter)
    }

    /// The inbox of another core. During shutdown, a core does not read messages that arrive after the one that ends its loop.
    pub(super) fn open_inbox(&self, core: CoreIndex) -> Option<&Sender<ToCore>> {
        if self.is_stopping() {
            return None;
        }
        self.cores.get(usize::from(core.get()))
    }

    fn pending(
        self: &Rc<Self>,
        core: CoreIndex,
        id: RequestId,
        state: ResponseState,
    ) -> PendingResponse {
        PendingResponse {
            shard: Some(Rc::clone(self)),
            owner: Owner {
                broker: self.context.settings.broker,
                core,
            },
            id,
            state,
        }
    }

    /// Whether publishes and changes of watched partitions may enter an inbox.
    pub(super) fn has_room(&self, inbox: &Sender<ToCore>) -> bool {
        inbox.len() < self.settings().inbox_bulk_messages || inbox.is_closed()
    }

    /// The inbox of another core, once it has room for a publish. Publishes wait instead of being rejected, so that a later
    /// one cannot overtake them.
    pub(super) async fn inbox_for_publish(&self, core: CoreIndex) -> Option<&Sender<ToCore>> {
        let inbox = self.open_inbox(core)?;
        if !self.has_room(inbox) {
            self.counters.increment(Counter::InboxWait);
        }
        while !self.has_room(inbox) && !self.is_stopping() {
            sleep(FULL_INBOX_DELAY).await;
        }
        self.open_inbox(core)
    }

    /// Sends a request to a core of this broker, unless its inbox is full.
    pub fn send_to_core(self: &Rc<Self>, core: CoreIndex, request: Request) -> PendingResponse {
        self.send_as(tenants::current(), core, request, None)
    }

    /// Like [`Shard::send_to_core`], but that core rejects the request unless its metadata satisfies `fence`.
    pub fn send_fenced(
        self: &Rc<Self>,
        core: CoreIndex,
        request: Request,
        fence: &MirrorFence,
    ) -> PendingResponse {
        self.send_as(tenants::current(), core, request, Some(fence))
    }

    fn send_as(
        self: &Rc<Self>,
        share: Share,
        core: CoreIndex,
        request: Request,
        fence: Option<&MirrorFence>,
    ) -> PendingResponse {
        let id = self.next_request_id();
        if core == self.context.core {
            let (reply_to, receiver) = local_reply();
            self.submit(id, request, Responder::Local(reply_to), share, fence);
            return self.pending(core, id, ResponseState::Local(receiver));
        }
        let Some(inbox) = self.open_inbox(core) else {
            return PendingResponse::rejected(Rejection::NotLeader);
        };
        let (reply, receiver) = reply();
        match inbox.try_send(ToCore::Request {
            id,
            request,
            reply,
            share,
            fence: fence.cloned().map(Box::new),
        }) {
            Ok(()) => self.pending(core, id, ResponseState::Remote(receiver)),
            Err(SendError::Full(_)) => {
                self.counters
                    .record_rejection(AdmissionRejection::CoreQueueFull);
                PendingResponse::rejected(Rejection::Overloaded)
            }
            Err(SendError::Closed(_)) => PendingResponse::rejected(Rejection::NotLeader),
        }
    }

    /// Sends a request that another broker has forwarded to the core of its partition.
    pub fn relay(self: &Rc<Self>, request: Request) -> PendingResponse {
        let broker = self.context.settings.broker;
        let owner = self.image(|image| Some(image.replica(request.partition()?, broker)?.core));
        let core = match &request {
            Request::Publishes(core, _) => *core,
            Request::Fetch(fetch) if fetch.session.is_some() => self.core(),
            _ => owner.unwrap_or(self.core()),
        };
        let Some(first) = request.publishes().first() else {
            return self.send_to_core(core, request);
        };
        // One connection serves all tenants, but each has its own commit window.
        let share = self.image(|image| image.share_of_topic(first.partition.topic));
        let is_local = core == self.core();
        let id = self.next_request_id();
        let (message, state) = match request {
            Request::Publishes(_, publishes) if is_local => {
                return self.pending(
                    core,
                    id,
                    ResponseState::Group(self.publish_as(share, publishes)),
                );
            }
            request if is_local => return self.send_as(share, core, request, None),
            Request::Publishes(_, publishes) => {
                let (reply, receiver) = reply();
                let sent_at = clock::resumed_at();
                (
                    ToCore::Publishes {
                        publishes,
                        reply,
                        share,
                        sent_at,
                    },
                    ResponseState::Group(PendingGroup::Remote(receiver)),
                )
            }
            request => {
                let (reply, receiver) = reply();
                (
                    ToCore::Request {
                        id,
                        request,
                        reply,
                        share,
                        fence: None,
                    },
                    ResponseState::Publishing(receiver),
                )
            }
        };
        if !self.send_in_order(core, message) {
            return PendingResponse::rejected(Rejection::NotLeader);
        }
        self.pending(core, id, state)
    }

    /// Passes a group of publishes to this core.
    #[inline]
    pub fn publish_here(self: &Rc<Self>, publishes: Vec<Publish>) -> PendingGroup {
        self.publish_as(tenants::current(), publishes)
    }

    fn publish_as(self: &Rc<Self>, share: Share, publishes: Vec<Publish>) -> PendingGroup {
        let (reply, receiver) = local_reply();
        let recipient = Recipient::Group(Responder::Local(reply));
        self.collect(publishes, recipient, share, clock::resumed_at());
        PendingGroup::Local(receiver)
    }

    /// Sends a group of publishes to another core of this broker. Waits while its inbox is full.
    ///
    /// # Errors
    /// [`Rejection::NotLeader`] if the broker is stopping. The group is then not sent.
    pub async fn send_publishes(
        &self,
        core: CoreIndex,
        publishes: Vec<Publish>,
    ) -> Result<PendingGroup, Rejection> {
        debug_assert_ne!(core, self.core(), "a core sends publishes to itself");
        let share = tenants::current();
        let sent_at = clock::resumed_at();
        let (reply, receiver) = reply();
        let message = ToCore::Publishes {
            publishes,
            reply,
            share,
            sent_at,
        };
        let key = message.deferral_key();
        let inbox = self
            .inbox_for_publish(core)
            .await
            .ok_or(Rejection::NotLeader)?;
        let sent = inbox.send_with_key(message, key).await;
        sent.map(|()| PendingGroup::Remote(receiver))
            .map_err(|_| Rejection::NotLeader)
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

    /// Enqueues a request for `owner`, and forwards it on behalf of `origin` if that core is on another broker.
    pub fn send_from(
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
            _ => match origin {
                Origin::Mirror(_, fence) => self.send_fenced(owner.core, request, fence),
                Origin::Client(_) | Origin::Broker(_) => self.send_to_core(owner.core, request),
            },
        }
    }

    /// Completes a fetch that is waiting on a core of this broker.
    pub fn complete_early(self: &Rc<Self>, core: CoreIndex, id: RequestId) {
        if core == self.context.core {
            if !self.sessions.complete_early(id) {
                self.step(Event::CompleteEarly(id));
            }
        } else if let Some(inbox) = self.cores.get(usize::from(core.get())) {
            // If the inbox is full, the fetch completes at its own deadline.
            let _ = inbox.try_send(ToCore::CompleteEarly(id, tenants::current()));
        }
    }
}

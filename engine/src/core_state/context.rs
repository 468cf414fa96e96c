//! The context of the subsystems that use the request types of all layers.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

use super::calls::{Caller, Calls};
use crate::context::{Context, Environment, PartitionEffect, Resources};
use crate::effect::{CallId, Effect, Effects};
use crate::ids::{PartitionId, TopicId};
use crate::request::{Change, Request, RequestId, RequestResult, WatcherId};

/// Adds responses and calls to the [`Context`] of the partition layer, to which it dereferences.
pub(super) struct CoreContext<'a> {
    shared: Context<'a>,
    pub calls: &'a mut Calls,
    effects: &'a mut Vec<Effect>,
}

impl<'a> CoreContext<'a> {
    pub fn new(
        env: &'a Environment,
        resources: &'a mut Resources,
        calls: &'a mut Calls,
        effects: &'a mut Effects,
    ) -> Self {
        Self {
            shared: resources.context(env, &mut effects.ordered),
            calls,
            effects: &mut effects.others,
        }
    }

    fn push(&mut self, effect: Effect) {
        self.shared.emit(PartitionEffect::Placeholder);
        self.effects.push(effect);
    }

    /// Responds to a request, and counts the response if it is an error.
    pub fn reply(&mut self, id: RequestId, response: RequestResult) {
        if let Err(rejection) = &response {
            self.shared.counters.record_rejection(*rejection);
        }
        self.reply_uncounted(id, response);
    }

    /// Like [`Self::reply`], for a response that no client receives.
    pub fn reply_uncounted(&mut self, id: RequestId, response: RequestResult) {
        self.push(Effect::Reply { id, response });
    }

    /// Sends a request to the leader of `target`. The response or a timeout is routed to `caller`.
    pub fn call(&mut self, caller: Caller, target: PartitionId, request: Request) {
        let deadline = request.response_deadline(self.shared.now);
        let id = self.call_without_response(target, request);
        self.calls
            .start(id, caller, target, deadline, self.shared.env);
    }

    /// Sends a request to the leader of `target`, and ignores the response.
    pub fn call_without_response(&mut self, target: PartitionId, request: Request) -> CallId {
        let id = CallId(self.shared.next_id());
        self.push(Effect::Call {
            id,
            partition: target,
            request: Box::new(request),
        });
        id
    }

    /// See [`Effect::Notify`].
    pub fn notify(&mut self, watcher: WatcherId, changes: Vec<Change>) {
        self.push(Effect::Notify(watcher, changes));
    }

    /// See [`Effect::CreateDeadLetterTopic`].
    pub fn create_dead_letter_topic(&mut self, retry_topic: TopicId) {
        self.push(Effect::CreateDeadLetterTopic(retry_topic));
    }
}

impl<'a> Deref for CoreContext<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.shared
    }
}

impl<'a> DerefMut for CoreContext<'a> {
    fn deref_mut(&mut self) -> &mut Context<'a> {
        &mut self.shared
    }
}

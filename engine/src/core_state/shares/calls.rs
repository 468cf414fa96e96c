//! The requests that retry logs have sent to partition leaders.
//!
//! Invariant: a call ends exactly once, with a response, a timeout or the unloading of its retry log.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::context::Context;
use crate::effect::{CallId, Effect};
use crate::ids::{LeaderEpoch, PartitionId};
use crate::request::Request;
use crate::share::CallToken;
use crate::time::Monotonic;

#[derive(Debug)]
struct Call {
    log: PartitionId,
    token: CallToken,
    target: PartitionId,
    target_epoch: Option<LeaderEpoch>,
    deadline: Monotonic,
}

/// The calls in progress on one core.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pending: BTreeMap<CallId, Call>,
    next_id: u64,
}

impl Calls {
    pub fn send(
        &mut self,
        log: PartitionId,
        token: CallToken,
        target: PartitionId,
        request: Box<Request>,
        cx: &mut Context,
    ) {
        let id = CallId(self.next_id);
        self.next_id += 1;
        let call = Call {
            log,
            token,
            target,
            target_epoch: epoch_of(target, cx),
            deadline: request.response_deadline(cx.now),
        };
        self.pending.insert(id, call);
        cx.emit(Effect::Call {
            id,
            partition: target,
            request,
        });
    }

    /// Ends a call and returns its sender, unless it has already ended.
    pub fn finish(&mut self, id: CallId) -> Option<(PartitionId, CallToken)> {
        self.pending.remove(&id).map(|call| (call.log, call.token))
    }

    pub fn cancel_all_of(&mut self, log: PartitionId) {
        self.pending.retain(|_, call| call.log != log);
    }

    /// The calls that have timed out, or were sent to a former leader, which may never respond.
    pub fn overdue(&self, cx: &Context) -> Vec<CallId> {
        let is_overdue =
            |call: &Call| call.deadline <= cx.now || epoch_of(call.target, cx) != call.target_epoch;
        self.pending
            .iter()
            .filter(|(_, call)| is_overdue(call))
            .map(|(id, _)| *id)
            .collect()
    }
}

fn epoch_of(partition: PartitionId, cx: &Context) -> Option<LeaderEpoch> {
    Some(cx.env.image.partition(partition)?.leader_epoch)
}

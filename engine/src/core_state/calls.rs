//! The requests that the subsystems of a core have sent to partition leaders, and who receives each response.
//!
//! Invariant: a call ends exactly once, with a response, a timeout or the unloading of its sender.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::held::QueueId;
use crate::context::Environment;
use crate::effect::CallId;
use crate::ids::{LeaderEpoch, PartitionId};
use crate::objects::Ticket;
use crate::time::Monotonic;

/// The owner of a call, with what it needs to continue after the response.
#[derive(Debug)]
pub(super) enum Caller {
    /// The first write of the queue, which waits for its transaction coordinator.
    Verification(QueueId),
    /// The held publish with this ticket, which waits for the catalog.
    Pin(QueueId, Ticket),
    /// The leader of this compacted partition, which asks its retry logs for their cursors.
    ShareCursor(PartitionId),
    /// The survey of the groups for which retention waits.
    Survey(super::surveys::Question),
    /// The leader of this added partition, which asks a source for its recent messages.
    Inheritance(PartitionId),
    /// The purge of a deleted topic, which asks this partition of the catalog.
    Purge(PartitionId),
    /// The loader or the state machine of an internal log.
    Log(LogKind, PartitionId, Purpose),
}

/// The kinds of internal logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogKind {
    Groups,
    Catalog,
    Transactions,
    Retry,
}

/// Why an internal log has made a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// A read of the log itself, for its loader.
    Load,
    /// A call of its state machine, which has chosen this token.
    Machine(u64),
}

#[derive(Debug)]
struct PendingCall {
    caller: Caller,
    target: PartitionId,
    target_epoch: Option<LeaderEpoch>,
    deadline: Monotonic,
}

/// The calls in progress on one core.
#[derive(Debug, Default)]
pub(super) struct Calls {
    pending: BTreeMap<CallId, PendingCall>,
}

impl Calls {
    pub fn start(
        &mut self,
        id: CallId,
        caller: Caller,
        target: PartitionId,
        deadline: Monotonic,
        env: &Environment,
    ) {
        let call = PendingCall {
            caller,
            target,
            target_epoch: epoch_of(target, env),
            deadline,
        };
        self.pending.insert(id, call);
    }

    /// Ends a call and returns its owner, unless it has already ended.
    pub fn finish(&mut self, id: CallId) -> Option<Caller> {
        self.pending.remove(&id).map(|call| call.caller)
    }

    /// Ends the calls of an internal log that is unloaded.
    pub fn cancel_all_of(&mut self, log: PartitionId) {
        self.pending
            .retain(|_, call| !matches!(call.caller, Caller::Log(_, sender, _) if sender == log));
    }

    /// The calls that have timed out, or were sent to a former leader, which may never respond. At shutdown, all calls.
    pub fn overdue(&self, env: &Environment) -> Vec<CallId> {
        let is_overdue = |call: &PendingCall| {
            call.deadline <= env.now.monotonic
                || env.is_stopping
                || epoch_of(call.target, env) != call.target_epoch
        };
        self.pending
            .iter()
            .filter(|(_, call)| is_overdue(call))
            .map(|(id, _)| *id)
            .collect()
    }
}

fn epoch_of(partition: PartitionId, env: &Environment) -> Option<LeaderEpoch> {
    Some(env.image.partition(partition)?.leader_epoch)
}

//! Delays a final rejection of a publish until a quorum has confirmed the leader.
//!
//! A sequence gap, a key of another partition or a read-only topic tells a producer that its batch is not stored, so the
//! producer may send the records again under a new epoch or elsewhere. A former leader that is still within its lease lacks
//! the batches that its successor has accepted, and would thereby cause duplicates.
//!
//! Invariants:
//! 1. A rejection is reported only after a quorum has responded to a message that was sent after the batch arrived, and the
//!    epoch entry is committed. Until then, a predecessor that has the batch could still be elected again.
//! 2. Only a leader has pending rejections. They are in the order of arrival.

use alloc::collections::VecDeque;

use super::Role;
use super::leader::LeaderState;
use crate::context::Context;
use crate::ids::RequestId;
use crate::invariants::{Checker, invariant};
use crate::limits::PUBLISHES_WAITING_PER_PARTITION_MAX;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// A publish that was rejected, and has no response yet.
#[derive(Clone, Copy, Debug)]
struct PendingRejection {
    id: RequestId,
    rejection: Rejection,
    /// Only messages that were sent after the batch arrived have at least this timestamp.
    probed_at: Monotonic,
    deadline: Monotonic,
}

/// The rejections that a replica has not reported yet.
#[derive(Debug, Default)]
pub(super) struct FinalRejections {
    pending: VecDeque<PendingRejection>,
}

impl FinalRejections {
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Schedules a heartbeat to every follower, and holds `rejection` until a quorum responds.
    pub fn push(
        &mut self,
        id: RequestId,
        rejection: Rejection,
        deadline: Monotonic,
        leader: &mut LeaderState,
        cx: &mut Context,
    ) {
        if self.pending.len() >= PUBLISHES_WAITING_PER_PARTITION_MAX {
            return cx.acknowledge(id, Err(Rejection::Overloaded));
        }
        self.pending.push_back(PendingRejection {
            id,
            rejection,
            probed_at: leader.heartbeat_all(cx.now),
            deadline,
        });
    }

    /// Reports the rejections for which a quorum has responded.
    pub fn report_confirmed(&mut self, leader: &LeaderState, cx: &mut Context) {
        let is_confirmed = |held: &mut PendingRejection| {
            leader.is_entry_committed() && leader.has_quorum_contact_since(held.probed_at)
        };
        while let Some(held) = self.pending.pop_front_if(is_confirmed) {
            cx.acknowledge(held.id, Err(held.rejection));
        }
    }

    /// Sends producers to another broker if their deadline has passed or the lease has ended.
    pub fn expire(&mut self, role: &Role, cx: &mut Context) {
        let has_lease = role.check_lease(cx.env).is_ok();
        self.pending.retain(|held| {
            let keeps_waiting = has_lease && cx.now < held.deadline;
            if !keeps_waiting {
                cx.acknowledge(held.id, Err(Rejection::NotLeader));
            }
            keeps_waiting
        });
    }

    pub fn reject_all(&mut self, rejection: Rejection, cx: &mut Context) {
        for held in self.pending.drain(..) {
            cx.acknowledge(held.id, Err(rejection));
        }
    }

    pub fn check_invariants(&self, role: &Role, checker: &mut Checker) {
        let times = checker.walk(&self.pending).map(|held| held.probed_at);
        invariant!(
            2,
            times.is_sorted() && (self.is_empty() || role.leader().is_some()),
            "the pending rejections are {:?}",
            self.pending
        );
    }
}

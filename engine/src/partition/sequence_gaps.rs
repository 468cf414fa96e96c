//! Delays the report of a sequence gap until a quorum has confirmed the leader.
//!
//! The error tells a producer that its batch is not stored, so the producer may send the records again under a new
//! epoch. A former leader that is still within its lease lacks the batches that its successor has accepted, and
//! would thereby cause duplicates.
//!
//! Invariants:
//! 1. A gap is reported only after a quorum has responded to a message that was sent after the batch arrived, and the
//!    epoch entry is committed. Until then, a predecessor that has the batch could still be elected again.
//! 2. Only a leader has pending gaps. They are in the order of arrival.

use alloc::collections::VecDeque;

use super::Role;
use super::leader::LeaderState;
use crate::context::Context;
use crate::ids::RequestId;
use crate::invariants::{Checker, invariant};
use crate::limits::PUBLISHES_WAITING_PER_PARTITION_MAX;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// A publish that was rejected as out of order, and has no response yet.
#[derive(Clone, Copy, Debug)]
struct PendingGap {
    id: RequestId,
    rejection: Rejection,
    /// Only messages that were sent after the batch arrived have at least this timestamp.
    probed_at: Monotonic,
    deadline: Monotonic,
}

/// The sequence gaps that a replica has not reported yet.
#[derive(Debug, Default)]
pub(super) struct SequenceGaps {
    pending: VecDeque<PendingGap>,
}

impl SequenceGaps {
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
        self.pending.push_back(PendingGap {
            id,
            rejection,
            probed_at: leader.heartbeat_all(cx.now),
            deadline,
        });
    }

    /// Reports the gaps for which a quorum has responded.
    pub fn report_confirmed(&mut self, leader: &LeaderState, cx: &mut Context) {
        let is_confirmed = |gap: &mut PendingGap| {
            leader.is_entry_committed() && leader.has_quorum_contact_since(gap.probed_at)
        };
        while let Some(gap) = self.pending.pop_front_if(is_confirmed) {
            cx.acknowledge(gap.id, Err(gap.rejection));
        }
    }

    /// Sends producers to another broker if their deadline has passed or the lease has ended.
    pub fn expire(&mut self, role: &Role, cx: &mut Context) {
        let has_lease = role.check_lease(cx.env).is_ok();
        self.pending.retain(|gap| {
            let keeps_waiting = has_lease && cx.now < gap.deadline;
            if !keeps_waiting {
                cx.acknowledge(gap.id, Err(Rejection::NotLeader));
            }
            keeps_waiting
        });
    }

    pub fn reject_all(&mut self, rejection: Rejection, cx: &mut Context) {
        for gap in self.pending.drain(..) {
            cx.acknowledge(gap.id, Err(rejection));
        }
    }

    pub fn check_invariants(&self, role: &Role, checker: &mut Checker) {
        let times = checker.walk(&self.pending).map(|gap| gap.probed_at);
        invariant!(
            2,
            times.is_sorted() && (self.is_empty() || role.leader().is_some()),
            "the pending gaps are {:?}",
            self.pending
        );
    }
}

//! Deletes the oldest records of a partition on request (Kafka's DeleteRecords).
//!
//! Invariants:
//! 1. Only the leader accepts a deletion, and only for committed records.
//! 2. The response is sent once the new log start offset is durable on the leader, on every live
//!    voter and on at least a quorum, so the next election passes it on to its leader.
//! 3. A tiered partition records the offset in the metadata first.

use alloc::vec::Vec;

use super::Role;
use super::protocol::progress::FollowerProgress;
use super::store::Store;
use crate::context::{Acknowledgment, Context};
use crate::ids::{Offset, RequestId};
use crate::limits::DELETION_WAIT_MS;
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// A request that waits for the replicas' log start offsets to reach `start`.
#[derive(Clone, Copy, Debug)]
struct PendingDeletion {
    id: RequestId,
    start: Offset,
    deadline: Monotonic,
    /// A follower that acknowledges a message sent at or after this time has the new log start
    /// offset. Set once the offset is durable locally.
    announced_at: Option<Monotonic>,
}

impl PendingDeletion {
    pub fn complete(self, result: Result<Acknowledgment, Rejection>, cx: &mut Context) {
        cx.scheduler.on_deletion_completed();
        cx.acknowledge(self.id, result);
    }
}

/// The pending DeleteRecords requests of a replica.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    pending: Vec<PendingDeletion>,
}

impl Deletions {
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn push(&mut self, id: RequestId, start: Offset, now: Monotonic) {
        self.pending.push(PendingDeletion {
            id,
            start,
            deadline: now.plus_ms(DELETION_WAIT_MS),
            announced_at: None,
        });
    }

    /// Advances the log start offset to the highest requested value, and responds to completed and
    /// expired requests.
    pub fn advance(&mut self, store: &mut Store, role: &mut Role, cx: &mut Context) {
        let Some(target) = self.pending.iter().map(|deletion| deletion.start).max() else {
            return;
        };
        match store.tiering().governing() {
            Some(remote) if remote.start < target && store.log_start() < target => {
                store.propose_start(target, cx)
            }
            _ => store.advance_log_start(target, cx),
        }
        let start = store.log.start().min(store.log_start());
        let env = cx.env;
        let is_exempt = |follower: &FollowerProgress| {
            !follower.is_voter || store.live_broker_of(follower.log_id, env).is_none()
        };
        for mut deletion in core::mem::take(&mut self.pending) {
            let mut followers = role.followers().iter();
            // A follower does not advance its log start offset past its own high watermark.
            if deletion.start <= start
                && deletion.announced_at.is_none()
                && followers
                    .all(|follower| follower.has_reached(deletion.start) || is_exempt(follower))
            {
                let leader = role.leader_mut();
                deletion.announced_at =
                    Some(leader.map_or(cx.now, |leader| leader.heartbeat_all(cx.now)));
                cx.scheduler.mark_dirty(store.partition);
            }
            let mut followers = role.followers().iter();
            let voters_responded = |since| match role.leader() {
                Some(leader) => {
                    let has_stored = |follower: &FollowerProgress| {
                        follower.has_stored_start(deletion.start, since)
                    };
                    leader.has_quorum(has_stored)
                        && followers.all(|follower| has_stored(follower) || is_exempt(follower))
                }
                None => matches!(role, Role::Unreplicated),
            };
            if deletion.announced_at.is_some_and(voters_responded) {
                deletion.complete(Ok(Acknowledgment::RecordsDeleted(start)), cx);
            } else if deletion.deadline <= cx.now {
                deletion.complete(Err(Rejection::RequestTimedOut), cx);
            } else {
                self.pending.push(deletion);
            }
        }
    }

    pub fn reject_all(&mut self, rejection: Rejection, cx: &mut Context) {
        for deletion in self.pending.drain(..) {
            deletion.complete(Err(rejection), cx);
        }
    }

    pub fn len(&self) -> usize {
        self.pending.len()
    }
}

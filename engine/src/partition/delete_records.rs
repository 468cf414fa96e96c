//! Deletes the oldest records of a partition on request (Kafka's DeleteRecords).
//!
//! Invariants:
//! 1. Only the leader accepts a deletion, and only for committed records.
//! 2. The response is sent once the new log start offset is durable on the leader, on every live
//!    voter and on at least a quorum, so the next leader does not restore the records. A voter that
//!    was down learns the offset from the first message it receives. If it is elected before that,
//!    it serves the records again (`docs/limits.md`).

use super::Replica;
use super::protocol::progress::FollowerProgress;
use crate::context::{Context, Environment};
use crate::ids::Offset;
use crate::limits::DELETION_WAIT_MS;
use crate::log::LogPhase;
use crate::rejection::Rejection;
use crate::request::{RequestId, Response};
use crate::time::Monotonic;

/// A request that waits for the replicas' log start offsets to reach `start`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingDeletion {
    id: RequestId,
    start: Offset,
    deadline: Monotonic,
    /// A follower that responds to a message sent at or after this time has the new log start
    /// offset. Set once the offset is durable locally.
    announced_at: Option<Monotonic>,
}

impl PendingDeletion {
    fn complete(self, result: Result<Response, Rejection>, cx: &mut Context) {
        cx.scheduler.on_deletion_completed();
        cx.reply(self.id, result);
    }
}

impl Replica {
    /// Starts deleting the records below `before`, or all committed records if it is `None`.
    pub(super) fn delete_records(
        &mut self,
        id: RequestId,
        before: Option<Offset>,
        cx: &mut Context,
    ) -> Result<(), Rejection> {
        self.check_leader_read(None, cx.env)?;
        self.check_high_watermark()?;
        if self.log.phase() != LogPhase::Ready {
            return Err(Rejection::NotLeader);
        }
        let start = before.unwrap_or(self.high_watermark());
        if start > self.high_watermark() {
            return Err(self.out_of_range(start));
        }
        self.deletions.push(PendingDeletion {
            id,
            start,
            deadline: cx.now.plus_ms(DELETION_WAIT_MS),
            announced_at: None,
        });
        cx.scheduler.on_deletion_started(self.partition);
        self.advance_deletions(cx);
        Ok(())
    }

    /// Advances the log start offset to the highest requested value, and responds to completed and
    /// expired requests.
    pub(super) fn advance_deletions(&mut self, cx: &mut Context) {
        let Some(target) = self.deletions.iter().map(|it| it.start).max() else {
            return;
        };
        self.advance_log_start(target, cx.disk(self.partition));
        let (start, env) = (self.log.start(), cx.env);
        for mut deletion in core::mem::take(&mut self.deletions) {
            // A follower does not advance its log start offset past its own high watermark.
            if deletion.start <= start
                && deletion.announced_at.is_none()
                && self.all_live_voters(env, |it| it.match_offset() >= Some(deletion.start))
            {
                deletion.announced_at = Some(self.heartbeat_followers(cx.now));
                cx.scheduler.mark_dirty(self.partition);
            }
            let announced_at = deletion.announced_at;
            if announced_at.is_some_and(|since| self.live_voters_responded_since(since, env)) {
                deletion.complete(Ok(Response::RecordsDeleted(start)), cx);
            } else if deletion.deadline <= cx.now {
                deletion.complete(Err(Rejection::RequestTimedOut), cx);
            } else {
                self.deletions.push(deletion);
            }
        }
        self.clear_waiting_if_idle(cx);
    }

    /// Whether every live voter, and at least a quorum, has responded to a message sent at or after
    /// `since`.
    fn live_voters_responded_since(&self, since: Monotonic, env: &Environment) -> bool {
        let Some(leader) = self.leader_state() else {
            return self.is_unreplicated();
        };
        leader.has_quorum_contact_since(since)
            && self.all_live_voters(env, |it| it.has_responded_since(since))
    }

    fn all_live_voters(&self, env: &Environment, test: impl Fn(&FollowerProgress) -> bool) -> bool {
        let mut voters = self.followers().iter().filter(|it| it.is_voter);
        voters.all(|it| test(it) || self.live_broker_of(it.log_id, env).is_none())
    }

    pub(super) fn reject_deletions(&mut self, rejection: Rejection, cx: &mut Context) {
        for deletion in self.deletions.drain(..) {
            deletion.complete(Err(rejection), cx);
        }
    }
}

//! Deletes the oldest records of a partition on request (Kafka's DeleteRecords).
//!
//! Invariants:
//! 1. Only the leader accepts a deletion, and only for committed records.
//! 2. The response is sent once the new log start offset is durable on the leader, on every live
//!    voter and on at least a quorum, so the next leader does not restore the records. A voter that
//!    was down learns the offset from the first message it receives. If it is elected before that,
//!    it serves the records again (`docs/limits.md`).

use alloc::vec::Vec;

use super::CoreState;
use crate::effect::Effects;
use crate::ids::{LogId, Offset, PartitionId};
use crate::limits::{DELETION_WAIT_MS, DELETIONS_WAITING_MAX};
use crate::log::LogPhase;
use crate::partition::queue;
use crate::rejection::Rejection;
use crate::request::{RequestId, Response};
use crate::time::{Monotonic, Now};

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

impl CoreState {
    /// Deletes the records below `before`, or all committed records if it is `None`.
    pub(super) fn on_delete_records(
        &mut self,
        id: RequestId,
        partition: PartitionId,
        before: Option<Offset>,
        now: Now,
        effects: &mut Effects,
    ) {
        match self.first_offset_to_keep(partition, before) {
            Ok(start) => {
                let waiting = self.deletions.entry(partition).or_default();
                waiting.push(PendingDeletion {
                    id,
                    start,
                    deadline: now.monotonic.plus_ms(DELETION_WAIT_MS),
                    announced_at: None,
                });
                self.advance_deletions(partition, now, effects);
            }
            Err(rejection) => self.reply(id, Err(rejection), effects),
        }
    }

    fn first_offset_to_keep(
        &self,
        partition: PartitionId,
        before: Option<Offset>,
    ) -> Result<Offset, Rejection> {
        let waiting = self.deletions.values().map(Vec::len);
        if waiting.sum::<usize>() >= DELETIONS_WAITING_MAX {
            return Err(Rejection::Overloaded);
        }
        let replica = self.readable_leader(partition)?;
        replica.check_high_watermark()?;
        if replica.log.phase() != LogPhase::Ready {
            return Err(Rejection::NotLeader);
        }
        let high_watermark = replica.high_watermark();
        let start = before.unwrap_or(high_watermark);
        if start > high_watermark {
            return Err(Rejection::out_of_range(
                start,
                replica.log.start(),
                high_watermark,
            ));
        }
        Ok(start)
    }

    /// Advances the log start offset to the highest requested value, and responds to completed and
    /// expired requests.
    pub(super) fn advance_deletions(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return self.reject_deletions(
                partition,
                self.missing_replica_error(partition),
                effects,
            );
        };
        let Some(mut waiting) = self.deletions.remove(&partition) else {
            return;
        };
        let target = waiting.iter().map(|deletion| deletion.start).max();
        let mut disk = queue(&mut self.operations, effects);
        replica.advance_log_start(target.unwrap_or_default(), &mut disk);
        let start = replica.log.start();
        for deletion in &mut waiting {
            // A follower does not advance its log start offset past its own high watermark.
            if deletion.start <= start
                && deletion.announced_at.is_none()
                && self.live_voters_reached(partition, deletion.start)
                && let Some(replica) = self.replicas.get_mut(&partition)
            {
                deletion.announced_at = Some(replica.heartbeat_followers(now.monotonic));
                self.dirty.insert(partition);
            }
        }
        let is_complete = |deletion: &PendingDeletion| {
            let announced_at = deletion.announced_at;
            announced_at.is_some_and(|since| self.live_voters_responded_since(partition, since))
        };
        let (completed, pending): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_complete);
        let (expired, pending): (Vec<_>, Vec<_>) = pending
            .into_iter()
            .partition(|deletion| deletion.deadline <= now.monotonic);
        if !pending.is_empty() {
            self.deletions.insert(partition, pending);
        }
        for deletion in completed {
            self.reply(deletion.id, Ok(Response::RecordsDeleted(start)), effects);
        }
        for deletion in expired {
            self.reply(deletion.id, Err(Rejection::RequestTimedOut), effects);
        }
        self.logs_to_poll.insert(partition);
    }

    /// Whether every live voter, and at least a quorum, has responded to a message sent at or after
    /// `since`.
    fn live_voters_responded_since(&self, id: PartitionId, since: Monotonic) -> bool {
        let Some(replica) = self.replicas.get(&id) else {
            return false;
        };
        let Some(leader) = replica.leader_state() else {
            return replica.is_unreplicated();
        };
        let mut voters = leader.followers.iter().filter(|follower| follower.is_voter);
        leader.has_quorum_contact_since(since)
            && voters.all(|follower| {
                follower.has_responded_since(since) || !self.is_replica_live(id, follower.log_id)
            })
    }

    /// Whether every live voter has all records below `end`.
    fn live_voters_reached(&self, id: PartitionId, end: Offset) -> bool {
        let leader = self.replicas.get(&id).and_then(|it| it.leader_state());
        let mut voters = leader.into_iter().flat_map(|leader| &leader.followers);
        voters.all(|follower| {
            !follower.is_voter
                || follower.match_offset() >= Some(end)
                || !self.is_replica_live(id, follower.log_id)
        })
    }

    fn is_replica_live(&self, id: PartitionId, log: LogId) -> bool {
        let replica = self.image.partition(id).and_then(|it| it.replica_of(log));
        let broker = replica.and_then(|it| self.image.broker(it.broker));
        broker.is_some_and(|broker| !broker.fenced)
    }

    /// Rechecks all pending deletions, since a broker may have been fenced or a deadline may have
    /// passed.
    pub(super) fn advance_all_deletions(&mut self, now: Now, effects: &mut Effects) {
        let partitions: Vec<PartitionId> = self.deletions.keys().copied().collect();
        for partition in partitions {
            self.advance_deletions(partition, now, effects);
        }
    }

    /// Fails the partition's pending deletions after a log failure or a loss of leadership.
    pub(super) fn reject_deletions(
        &mut self,
        partition: PartitionId,
        rejection: Rejection,
        effects: &mut Effects,
    ) {
        for deletion in self.deletions.remove(&partition).unwrap_or_default() {
            self.reply(deletion.id, Err(rejection), effects);
        }
    }
}

//! Deleting the oldest records of a partition because somebody asks for it (Kafka's DeleteRecords).
//!
//! Invariants:
//! 1. Only what is committed can be deleted, by whoever leads.
//! 2. The answer leaves once the new log start is durable here, and at every voter whose broker is up and at a quorum at
//!    least: whoever leads next does not bring these records back. A voter that was down learns of it with the first thing that it is
//!    told; if it is elected before that, it serves them again (`docs/LIMITS.md`).

use alloc::vec::Vec;

use super::CoreState;
use crate::effect::Effects;
use crate::identity::{LogId, Offset, PartitionId};
use crate::limits::{DELETION_WAIT_MS, DELETIONS_WAITING_MAX};
use crate::log::LogPhase;
use crate::rejection::Rejection;
use crate::replica::queue;
use crate::request::{RequestId, Response};
use crate::time::{Monotonic, Now};

/// Somebody who waits until a log starts at least here, wherever it is kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingDeletion {
    id: RequestId,
    start: Offset,
    deadline: Monotonic,
    /// Followers that answer something sent at this time or later have the new start, too. Known once it is durable here.
    told_from: Option<Monotonic>,
}

impl CoreState {
    /// Deletes what lies before `before`; `None`: all that is committed.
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
                waiting.push(WaitingDeletion {
                    id,
                    start,
                    deadline: now.monotonic.plus_ms(DELETION_WAIT_MS),
                    told_from: None,
                });
                self.settle_deletions(partition, now, effects);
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
        replica.check_watermark()?;
        if replica.log.phase() != LogPhase::Ready {
            return Err(Rejection::NotLeader);
        }
        let watermark = replica.watermark();
        let start = before.unwrap_or(watermark);
        if start > watermark {
            return Err(Rejection::OffsetOutOfRange);
        }
        Ok(start)
    }

    /// Moves the log start as far as somebody waits for it, and answers those whose wait is over.
    pub(super) fn settle_deletions(
        &mut self,
        partition: PartitionId,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return self.refuse_deletions(partition, self.absent(partition), effects);
        };
        let Some(mut waiting) = self.deletions.remove(&partition) else {
            return;
        };
        let wanted = waiting.iter().map(|one| one.start).max();
        let mut disk = queue(&mut self.operations, effects);
        replica.start_at(wanted.unwrap_or_default(), &mut disk);
        let start = replica.log.start();
        for one in &mut waiting {
            // A follower moves its log start no further than it knows to be committed.
            if one.start <= start
                && one.told_from.is_none()
                && self.has_everywhere(partition, one.start)
                && let Some(replica) = self.replicas.get_mut(&partition)
            {
                one.told_from = Some(replica.ask_followers(now.monotonic));
                self.stirred.insert(partition);
            }
        }
        let is_over = |one: &WaitingDeletion| {
            let told_from = one.told_from;
            told_from.is_some_and(|since| self.is_known_everywhere(partition, since))
        };
        let (over, still): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_over);
        let (late, still): (Vec<_>, Vec<_>) = still
            .into_iter()
            .partition(|one| one.deadline <= now.monotonic);
        if !still.is_empty() {
            self.deletions.insert(partition, still);
        }
        for one in over {
            self.reply(one.id, Ok(Response::RecordsDeleted(start)), effects);
        }
        for one in late {
            self.reply(one.id, Err(Rejection::RequestTimedOut), effects);
        }
        self.touched.insert(partition);
    }

    /// Whether every voter whose broker is up, and a quorum at least, has answered something sent at `since` or later.
    fn is_known_everywhere(&self, id: PartitionId, since: Monotonic) -> bool {
        let Some(replica) = self.replicas.get(&id) else {
            return false;
        };
        let Some(leading) = replica.leading() else {
            return replica.is_alone();
        };
        let mut voters = leading.followers.iter().filter(|one| one.votes);
        leading.is_heard_since(since)
            && voters.all(|one| one.has_answered_since(since) || !self.is_up(id, one.log_id))
    }

    /// Whether every voter whose broker is up holds all records below `end`.
    fn has_everywhere(&self, id: PartitionId, end: Offset) -> bool {
        let leading = self.replicas.get(&id).and_then(|it| it.leading());
        let mut voters = leading.into_iter().flat_map(|own| &own.followers);
        voters
            .all(|one| !one.votes || one.acknowledged() >= Some(end) || !self.is_up(id, one.log_id))
    }

    fn is_up(&self, id: PartitionId, log: LogId) -> bool {
        let known = self.image.partition(id).and_then(|it| it.replica_of(log));
        let broker = known.and_then(|it| self.image.broker(it.broker));
        broker.is_some_and(|broker| !broker.fenced)
    }

    /// Looks after everybody who waits for a deletion: brokers may be known to be down now, or it takes too long.
    pub(super) fn settle_all_deletions(&mut self, now: Now, effects: &mut Effects) {
        let partitions: Vec<PartitionId> = self.deletions.keys().copied().collect();
        for partition in partitions {
            self.settle_deletions(partition, now, effects);
        }
    }

    /// The log does not get there, or not as its leader's.
    pub(super) fn refuse_deletions(
        &mut self,
        partition: PartitionId,
        rejection: Rejection,
        effects: &mut Effects,
    ) {
        for one in self.deletions.remove(&partition).unwrap_or_default() {
            self.reply(one.id, Err(rejection), effects);
        }
    }
}

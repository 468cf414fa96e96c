//! What a leader remembers of its epoch: its followers, what is committed, how long it may serve.
//!
//! Invariants:
//! 1. Only acknowledgements of this epoch by logs on record count, and only once they hold the epoch's entry.
//! 2. An end counts as committed when a quorum of the epoch's voters holds everything below it durably.

use alloc::vec::Vec;

use super::follower::Follower;
use crate::identity::{LeaderEpoch, LogId, Offset};
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::metadata::{Partition, VoterSet, commit_quorum};
use crate::time::Monotonic;

/// A planned move of the leader: no batches are taken until it is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandOver {
    /// Who is to lead next.
    pub to: LogId,
    /// If it has not everything by then, all goes on as before.
    pub until: Monotonic,
}

/// See the module.
#[derive(Debug)]
pub struct Leading {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// When this replica became the leader.
    pub elected_at: Monotonic,
    /// How many voters must hold a batch.
    quorum: usize,
    /// The number of voters, including the leader and lost replicas.
    voters: usize,
    /// All other logs on record that are not struck, learners too.
    pub followers: Vec<Follower>,
    /// Whether a quorum holds the epoch's entry: from then on the watermark is the true one.
    pub is_entry_committed: bool,
    /// Whether the metadata knows that.
    pub is_established: bool,
    /// When something was committed last, or nothing waited for it.
    pub committed_at: Monotonic,
    /// A move of the leader that is under way.
    pub hand_over: Option<HandOver>,
}

impl Leading {
    /// An office that begins: nothing is known of the followers. `end` is where the leader's log ends.
    pub fn new(
        log_id: LogId,
        partition: &Partition,
        epoch: LeaderEpoch,
        end: Offset,
        now: Monotonic,
    ) -> Self {
        let mut leading = Self {
            epoch,
            elected_at: now,
            quorum: 0,
            voters: 0,
            followers: Vec::new(),
            is_entry_committed: false,
            is_established: false,
            committed_at: now,
            hand_over: None,
        };
        leading.follow_record(log_id, partition, end);
        leading
    }

    /// Learners come and go, and logs are struck; the epoch's voters stay.
    pub fn follow_record(&mut self, log_id: LogId, partition: &Partition, end: Offset) {
        self.voters = partition.voters(VoterSet::Elected).count();
        self.quorum = commit_quorum(self.voters);
        let on_record = |log: LogId| partition.replica_of(log).filter(|replica| !replica.struck);
        self.followers
            .retain(|follower| on_record(follower.log_id).is_some());
        for replica in partition.replicas.iter().filter(|replica| !replica.struck) {
            if replica.log_id == log_id {
                continue;
            }
            let votes = replica.votes.elected;
            match self.follower_mut(replica.log_id) {
                Some(follower) => follower.votes = votes,
                None => self
                    .followers
                    .push(Follower::new(replica.log_id, votes, end)),
            }
        }
    }

    /// The follower of that log.
    pub fn follower_mut(&mut self, log_id: LogId) -> Option<&mut Follower> {
        self.followers
            .iter_mut()
            .find(|follower| follower.log_id == log_id)
    }

    /// Up to where a quorum holds the log durably; `None` before it holds the epoch's entry. `own` is the
    /// leader's own durable end, once that entry is durable there.
    pub fn committed_end(&self, own: Option<Offset>) -> Option<Offset> {
        self.end_held_by(self.quorum, own)
    }

    /// The number of voters that `min_insync` requires, if that is more than a quorum. As in Kafka, the setting is capped
    /// at the replication factor.
    pub fn required_above_quorum(&self, min_insync: usize) -> Option<usize> {
        Some(min_insync.min(self.voters)).filter(|required| *required > self.quorum)
    }

    /// The voting followers that lag by at most [`REPLICA_LAG_MS_MAX`]. A new leader assumes that none lags.
    pub fn current_followers(&self, now: Monotonic) -> impl Iterator<Item = &Follower> {
        let is_new = now.ms_since(self.elected_at) <= REPLICA_LAG_MS_MAX;
        let voters = self.followers.iter().filter(|follower| follower.votes);
        voters.filter(move |follower| is_new || follower.is_in_sync(now))
    }

    /// As [`Leading::committed_end`], for the given number of voters.
    pub fn end_held_by(&self, voters: usize, own: Option<Offset>) -> Option<Offset> {
        let followers = self.followers.iter().filter(|follower| follower.votes);
        let ends = own
            .into_iter()
            .chain(followers.filter_map(Follower::acknowledged));
        let is_held = |end: &Offset| ends.clone().filter(|other| other >= end).count() >= voters;
        ends.clone().filter(is_held).max()
    }

    /// Whether others vote, too: then leases bound how long it serves.
    pub fn has_other_voters(&self) -> bool {
        self.quorum > 1
    }

    /// Whether a quorum, the leader included, answered something that was sent at `earliest` or later.
    pub fn is_heard_since(&self, earliest: Monotonic) -> bool {
        let answered = self
            .followers
            .iter()
            .filter(|follower| follower.votes && follower.has_answered_since(earliest))
            .count();
        answered + 1 >= self.quorum
    }

    /// All followers are to be told something at once. Only what they are told from now on carries the time that this
    /// comes back with, or a later one.
    pub fn ask_all(&mut self, now: Monotonic) -> Monotonic {
        let stamps = self.followers.iter().map(Follower::last_stamp);
        let last = stamps.fold(now, Monotonic::max);
        for follower in &mut self.followers {
            follower.ask_after(last);
        }
        Monotonic(last.0 + 1)
    }

    /// Whether a planned move keeps it from taking batches now.
    pub fn is_handing_over(&self, now: Monotonic) -> bool {
        self.hand_over.is_some_and(|plan| now < plan.until)
    }
}

//! The leader's state for one epoch: follower progress, the commit quorum and the lease.
//!
//! Invariants:
//! 1. An acknowledgment counts only if it is for this epoch and comes from a log that is in the
//!    metadata and has the epoch entry.
//! 2. An offset is committed when all records below it are durable on a quorum of the epoch's
//!    voters.

use alloc::vec::Vec;

use super::progress::FollowerProgress;
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::metadata::{Partition, VoterSet, commit_quorum};
use crate::time::Monotonic;

/// A planned leadership transfer. The leader rejects publishes while it is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The next leader.
    pub to: LogId,
    /// The time at which the handover is canceled and publishes resume.
    pub deadline: Monotonic,
}

/// The volatile state of a leader in one epoch.
#[derive(Debug)]
pub struct LeaderState {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// When this replica became the leader.
    pub elected_at: Monotonic,
    /// The number of voters required for a commit.
    quorum: usize,
    /// The number of voters, including the leader and lost replicas.
    voters: usize,
    /// All other replicas that are not marked lost, including learners.
    pub followers: Vec<FollowerProgress>,
    /// Whether a quorum has the epoch entry. Only then is the high watermark current.
    pub is_entry_committed: bool,
    /// Whether the metadata records that the epoch entry is committed.
    pub is_established: bool,
    /// The last time that the high watermark advanced or no records were uncommitted.
    pub committed_at: Monotonic,
    /// The handover in progress, if any.
    pub handover: Option<Handover>,
}

impl LeaderState {
    /// Creates the state of a new leader with log end offset `end`. All followers start in the
    /// probing state.
    pub fn new(
        log_id: LogId,
        partition: &Partition,
        epoch: LeaderEpoch,
        end: Offset,
        now: Monotonic,
    ) -> Self {
        let mut leader = Self {
            epoch,
            elected_at: now,
            quorum: 0,
            voters: 0,
            followers: Vec::new(),
            is_entry_committed: false,
            is_established: false,
            committed_at: now,
            handover: None,
        };
        leader.sync_followers(log_id, partition, end);
        leader
    }

    /// Updates the followers from the metadata. Within an epoch the voter set is fixed, but
    /// learners can change and logs can be marked lost.
    pub fn sync_followers(&mut self, log_id: LogId, partition: &Partition, end: Offset) {
        self.voters = partition.voters(VoterSet::Elected).count();
        self.quorum = commit_quorum(self.voters);
        let in_metadata = |log: LogId| {
            partition
                .replica_of(log)
                .filter(|replica| !replica.marked_lost)
        };
        self.followers
            .retain(|follower| in_metadata(follower.log_id).is_some());
        for replica in partition
            .replicas
            .iter()
            .filter(|replica| !replica.marked_lost)
        {
            if replica.log_id == log_id {
                continue;
            }
            let is_voter = replica.votes.elected;
            match self.follower_mut(replica.log_id) {
                Some(follower) => follower.is_voter = is_voter,
                None => self
                    .followers
                    .push(FollowerProgress::new(replica.log_id, is_voter, end)),
            }
        }
    }

    /// The progress of the follower with this log ID.
    pub fn follower_mut(&mut self, log_id: LogId) -> Option<&mut FollowerProgress> {
        self.followers
            .iter_mut()
            .find(|follower| follower.log_id == log_id)
    }

    /// The offset up to which the log is durable on a quorum, or `None` until a quorum has the
    /// epoch entry. `local_end` is the leader's durable end offset, once the entry is durable
    /// locally.
    pub fn committed_end(&self, local_end: Option<Offset>) -> Option<Offset> {
        self.end_replicated_to(self.quorum, local_end)
    }

    /// The number of voters that `min_insync` requires, if that is more than a quorum. As in Kafka, the setting is capped
    /// at the replication factor.
    pub fn required_above_quorum(&self, min_insync: usize) -> Option<usize> {
        Some(min_insync.min(self.voters)).filter(|required| *required > self.quorum)
    }

    /// The voting followers that lag by at most [`REPLICA_LAG_MS_MAX`]. A new leader assumes that none lags.
    pub fn in_sync_followers(&self, now: Monotonic) -> impl Iterator<Item = &FollowerProgress> {
        let is_new = now.ms_since(self.elected_at) <= REPLICA_LAG_MS_MAX;
        let voters = self.followers.iter().filter(|follower| follower.is_voter);
        voters.filter(move |follower| is_new || follower.is_in_sync(now))
    }

    /// Like [`LeaderState::committed_end`], for the given number of voters.
    pub fn end_replicated_to(&self, voters: usize, local_end: Option<Offset>) -> Option<Offset> {
        let followers = self.followers.iter().filter(|follower| follower.is_voter);
        let ends = local_end
            .into_iter()
            .chain(followers.filter_map(FollowerProgress::match_offset));
        let is_replicated =
            |end: &Offset| ends.clone().filter(|other| other >= end).count() >= voters;
        ends.clone().filter(is_replicated).max()
    }

    /// Whether there are other voters. Leases only apply if there are.
    pub fn has_other_voters(&self) -> bool {
        self.quorum > 1
    }

    /// Whether a quorum, including the leader, responded to a message sent at or after `earliest`.
    pub fn has_quorum_contact_since(&self, earliest: Monotonic) -> bool {
        let responded = self
            .followers
            .iter()
            .filter(|follower| follower.is_voter && follower.has_responded_since(earliest))
            .count();
        responded + 1 >= self.quorum
    }

    /// Schedules an immediate message to every follower. Only messages sent after this call have a
    /// timestamp at or after the returned one.
    pub fn heartbeat_all(&mut self, now: Monotonic) -> Monotonic {
        let timestamps = self.followers.iter().map(FollowerProgress::last_timestamp);
        let last = timestamps.fold(now, Monotonic::max);
        for follower in &mut self.followers {
            follower.schedule_heartbeat(last);
        }
        Monotonic(last.0 + 1)
    }

    /// Whether a handover currently blocks publishes.
    pub fn is_handing_over(&self, now: Monotonic) -> bool {
        self.handover
            .is_some_and(|handover| now < handover.deadline)
    }
}

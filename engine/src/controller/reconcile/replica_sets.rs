//! Replica set changes (`docs/replication.md`).
//!
//! A replica is replaced when it is marked lost, when its broker is draining or has been down too long, or for
//! a `relocation`:
//! - The controller adds a learner as its successor.
//! - The leader reports that the learner has caught up, and an election promotes the learner to
//!   voter.
//! - Once that epoch is established, the replaced replica has no vote and is removed.
//!
//! The image records each stage, so a new controller can resume the change.
//!
//! Invariants:
//! 1. A set changes by one voter, and only while no other change is pending.
//! 2. A retiring voter is removed last, and only while every remaining voter is available and in sync.

use alloc::vec;
use alloc::vec::Vec;

use super::{PartitionReconciler, Pause, Requeue};
use crate::controller::decisions::Decisions;
use crate::controller::moves::{
    is_obsolete, removal_record, replace_after_drive_failure, replace_replica,
};
use crate::controller::promotion_pace::Spacing;
use crate::controller::relocation;
use crate::controller::view::View;
use crate::ids::{LeaderEpoch, LogId, PartitionId};
use crate::metadata::{
    ElectionStarted, MetadataRecord, Partition, Replica, VoterSet, commit_quorum,
};
use crate::mutations::{Rule, holds};
use crate::partition::protocol::ControlRequest;
use crate::time::Monotonic;

/// How long a report that a voter is in sync stays valid. The leader repeats it twice a second.
const IN_SYNC_REPORT_TTL_MS: u64 = 1_000;

/// How long a change of the voters waits for the leader to complete its publishes, in milliseconds. The leader pauses for
/// longer, so it does not resume just before the election.
const PAUSE_WAIT_MS: u64 = 1_500;

impl PartitionReconciler {
    /// The voters of the next epoch.
    pub(super) fn next_voters(
        &self,
        id: PartitionId,
        partition: &Partition,
        view: &View<'_>,
    ) -> Vec<LogId> {
        let voters = |set| -> Vec<LogId> {
            let voters = partition.voters(set);
            voters.map(|voter| voter.log_id).collect()
        };
        if let Some(changed) = self.changed_voters(id, partition, view) {
            return changed;
        }
        if partition.is_pending() {
            // Available voters in excess of the commit quorum. Negative if the set cannot commit.
            let spare_voters = |set| {
                let voters = partition.voters(set);
                let available = voters
                    .clone()
                    .filter(|voter| self.is_available(voter, view));
                available.count() as i64 - commit_quorum(voters.count()) as i64
            };
            // Complete or withdraw the change, depending on which set has more spare voters.
            // Alternate after each failed election.
            let prefers_new_set =
                spare_voters(VoterSet::Assigned) >= spare_voters(VoterSet::Established);
            return if prefers_new_set == self.failed_elections.is_multiple_of(2) {
                voters(VoterSet::Assigned)
            } else {
                voters(VoterSet::Established)
            };
        }
        voters(VoterSet::Established)
    }

    /// The established set with a caught-up learner added or substituted for a voter. Failing that,
    /// the established set without a retiring voter.
    fn changed_voters(
        &self,
        id: PartitionId,
        partition: &Partition,
        view: &View<'_>,
    ) -> Option<Vec<LogId>> {
        let established = || {
            partition
                .replicas
                .iter()
                .filter(|replica| replica.votes.established)
        };
        let has_leader = view.leader(partition).is_some();
        let may_change = !partition.is_pending() || !holds(Rule::OneChange);
        if !may_change || self.failed_elections > 0 {
            return None;
        }
        // Postpone other changes while the successor of a lost voter catches up, because the sets
        // would have no spare voter.
        let is_lost = |log: LogId| {
            established().any(|replica| replica.log_id == log && !self.is_intact(replica))
        };
        let replaces_lost = |replica: &Replica| replica.replaces.is_some_and(is_lost);
        let mut replicas = partition.replicas.iter();
        let is_replacing_lost =
            replicas.any(|replica| replaces_lost(replica) && self.is_available(replica, view));
        let learners = partition.replicas.iter().filter(|replica| {
            self.caught_up.contains_key(&replica.log_id)
                && !replica.retiring
                && !replica.votes.any()
                && self.is_available(replica, view)
                && (!is_replacing_lost || replaces_lost(replica))
        });
        let with_learner = |learner: &Replica| -> Option<Vec<LogId>> {
            let replaced = established().find(|replica| Some(replica.log_id) == learner.replaces);
            // Without a leader, the election may need the replaced voter's promise, and that voter
            // may have the newest log.
            if !has_leader && replaced.is_some_and(|replica| self.is_available(replica, view)) {
                return None;
            }
            let remaining =
                established().filter(|replica| Some(replica.log_id) != learner.replaces);
            let mut voters: Vec<LogId> = remaining.map(|replica| replica.log_id).collect();
            voters.push(learner.log_id);
            Some(voters)
        };
        // A set that cannot commit would never be established.
        let is_viable = |voters: &Vec<LogId>| {
            let voting = partition.replicas.iter();
            let voting = voting.filter(|replica| voters.contains(&replica.log_id));
            let intact = voting.filter(|replica| self.is_intact(replica)).count();
            intact >= commit_quorum(voters.len())
                && view.image.may_elect(&ElectionStarted {
                    partition: id,
                    epoch: LeaderEpoch(self.epoch.0.saturating_add(1)),
                    voters: voters.clone(),
                })
        };
        let shrunk = self.without_retiring_voter(id, partition, view);
        learners
            .filter_map(with_learner)
            .chain(shrunk)
            .find(is_viable)
    }

    /// The established set without one retiring voter, if invariant 2 allows its removal.
    fn without_retiring_voter(
        &self,
        id: PartitionId,
        partition: &Partition,
        view: &View<'_>,
    ) -> Option<Vec<LogId>> {
        let voters = partition.voters(VoterSet::Established);
        // Unavailable voters are removed first, so that each intermediate set can commit.
        let retiring = voters.clone().filter(|replica| replica.retiring);
        let retiring = retiring.min_by_key(|replica| self.is_available(replica, view))?;
        let mut remaining = partition
            .replicas
            .iter()
            .filter(|replica| !replica.retiring);
        let required = view
            .image
            .topic(id.topic)?
            .settings
            .durability
            .min_replicas();
        let leader = view.leader(partition)?;
        let is_in_sync = |replica: &Replica| {
            let reported_at = self.caught_up.get(&replica.log_id);
            replica.log_id == leader.log_id
                || reported_at.is_some_and(|at| view.now.ms_since(*at) < IN_SYNC_REPORT_TTL_MS)
        };
        let is_safe = remaining.clone().count() >= required
            && remaining.all(|replica| {
                replica.votes.established && self.is_available(replica, view) && is_in_sync(replica)
            });
        let others = voters
            .map(|replica| replica.log_id)
            .filter(|log| *log != retiring.log_id);
        is_safe.then(|| others.collect())
    }

    /// Starts an election that changes the voters, if a change is ready. A leader that leaves the
    /// set hands over first, so that records that only it has cannot block the election. One that stays pauses.
    pub(super) fn change_voters<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        leader: &'a Replica,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Option<Requeue> {
        let Some(voters) = self.changed_voters(id, partition, view) else {
            // The change may have been withdrawn. The leader then resumes by itself.
            self.pause = Pause::NotRequested;
            return None;
        };
        // Leadership transfers do not wait, and neither does a partition without records.
        let may_wait = leader.initialized && self.handover_target.is_none() && !self.wants_handover;
        if may_wait && let Some(spacing) = self.spacing(partition, &voters, view) {
            let brokers = partition.replicas.iter().filter_map(|replica| {
                Some((replica.broker, view.image.broker(replica.broker)?.cores()))
            });
            let reserve = || out.promotions.reserve(brokers, spacing, view.now);
            let promotion_at = *self.promotion_at.get_or_insert_with(reserve);
            if view.now < promotion_at {
                return Some(Requeue::At(promotion_at));
            }
        }
        if voters.contains(&leader.log_id) {
            if let Some(deadline) = self.pause_leader(id, partition, leader, view, out) {
                return Some(Requeue::At(deadline));
            }
            return Some(self.start_election_with_backoff(id, partition, view, out));
        }
        if self.handover.is_none() {
            let successor = self.choose_preferred(id, partition, &voters, view, out)?;
            self.handover_target = Some(successor.log_id);
        }
        None
    }

    /// Asks the leader to complete its publishes, whose outcome an election would leave unknown. Returns the time until
    /// which the election waits for that, or `None` if it may start.
    fn pause_leader(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        leader: &Replica,
        view: &View<'_>,
        out: &mut Decisions<'_>,
    ) -> Option<Monotonic> {
        // Without a quorum, only the election lets the partition commit again.
        if !leader.initialized || !self.may_commit(partition, VoterSet::Elected, view) {
            return None;
        }
        match self.pause {
            Pause::NotRequested => {
                let request = ControlRequest::Handover {
                    epoch: self.epoch,
                    to: leader.log_id,
                };
                out.send_request(leader, id, request);
                let deadline = view.now.plus_ms(PAUSE_WAIT_MS);
                self.pause = Pause::Requested { deadline };
                Some(deadline)
            }
            Pause::Requested { deadline } if view.now < deadline => Some(deadline),
            // The request was lost, or the leader cannot commit. Neither may block a repair.
            Pause::Requested { .. } => None,
            Pause::Confirmed => None,
        }
    }

    /// The pace of the election of `voters`. Only the exchange of a voter waits, and only while the partition can commit
    /// and all its brokers are up.
    fn spacing(&self, partition: &Partition, voters: &[LogId], view: &View<'_>) -> Option<Spacing> {
        let replicas = || partition.replicas.iter();
        if voters.len() != partition.voters(VoterSet::Established).count()
            || !self.may_commit(partition, VoterSet::Established, view)
            || !replicas().all(|replica| view.is_live(replica.broker))
        {
            None
        } else if replicas().all(|replica| self.is_intact(replica)) {
            Some(Spacing::MOVE)
        } else {
            Some(Spacing::REPAIR)
        }
    }

    /// The records that remove the next obsolete replica or add the next successor.
    pub(super) fn change_replicas<'a>(
        &self,
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Option<Vec<MetadataRecord>> {
        if partition.is_pending() {
            return None;
        }
        let mut replicas = partition.replicas.iter();
        if let Some(obsolete) = replicas.find(|replica| is_obsolete(id, partition, replica, view)) {
            return Some(vec![removal_record(id, obsolete)]);
        }
        let to_replace = partition.replicas.iter().filter(|replica| {
            let mut others = partition.replicas.iter();
            // A replica that an unsafe recovery left on a dead broker is replaced without waiting for that broker.
            let is_abandoned =
                partition.loss_epoch.is_some() && out.occupancy.is_abandoned(replica);
            (view.needs_successor(replica) || is_abandoned)
                && !replica.retiring
                && !others.any(|other| other.replaces == Some(replica.log_id) && !other.marked_lost)
        });
        for replica in Vec::from_iter(to_replace) {
            if self.reported_missing.contains_key(&replica.log_id)
                && let Some(record) = replace_after_drive_failure(id, partition, replica, view, out)
            {
                return Some(vec![record]);
            }
            // Routine moves must not delay the repair of a lost log or of a partition that cannot
            // commit.
            let is_urgent =
                replica.marked_lost || !self.may_commit(partition, VoterSet::Elected, view);
            let must_wait = replica.votes.any() && out.learners_left == 0 && !is_urgent;
            if !must_wait && let Some(records) = replace_replica(id, partition, replica, view, out)
            {
                return Some(records);
            }
        }
        if !view.is_settled(partition) {
            return None;
        }
        // Each completed move takes an election, which should have a spare voter.
        if !partition
            .replicas
            .iter()
            .all(|replica| self.is_available(replica, view))
        {
            return None;
        }
        relocation::start_next(id, partition, view, out).map(|record| vec![record])
    }
}

//! Changing who keeps a partition (`docs/REPLICATION.md`).
//!
//! The life of a replica that goes: it is struck, its broker drains or is dead for long → a learner is added
//! that names it → the leader says that the learner has caught up → an election gives the learner its vote →
//! that epoch is established → the former replica has no vote and is removed. All of it can be read from the
//! image, so that any controller goes on with it.
//!
//! Invariants:
//! 1. A set changes by one voter, and only while no other change is pending.
//! 2. Replicas go to the zone of the one whose place they take, or to a zone that has none of the partition.
//! 3. A retiring voter is removed last, and only while every remaining voter is available.

use alloc::vec;
use alloc::vec::Vec;

use super::agenda::Next;
use super::decisions::Decisions;
use super::open_partition::OpenPartition;
use super::view::View;
use crate::identity::{BrokerId, LeaderEpoch, LogId, PartitionId};
use crate::metadata::{ElectionBegun, MetadataRecord, Partition, Replica, VoterSet, commit_quorum};
use crate::replication::rules::{Rule, holds};

impl OpenPartition {
    /// Who votes in the next epoch.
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
            // How many voters could die before a set commits nothing: below zero if that is so by now.
            let to_spare = |set| {
                let voters = partition.voters(set);
                let living = voters.clone().filter(|voter| self.is_there(voter, view));
                living.count() as i64 - commit_quorum(voters.count()) as i64
            };
            // A change is finished or withdrawn: whichever has more to go on with, or the other one after an
            // election in vain.
            let finishes = to_spare(VoterSet::Appointed) >= to_spare(VoterSet::Established);
            return if finishes == self.vain.is_multiple_of(2) {
                voters(VoterSet::Appointed)
            } else {
                voters(VoterSet::Established)
            };
        }
        voters(VoterSet::Established)
    }

    /// The established set with a learner that has caught up: beside the others, or in the place of one. Otherwise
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
                .filter(|one| one.votes.established)
        };
        let has_leader = view.leader(partition).is_some();
        let is_free = !partition.is_pending() || !holds(Rule::OneChange);
        if !is_free || self.vain > 0 {
            return None;
        }
        // While a voter is lost and its successor learns, nobody moves who need not: the sets would have no voter to
        // spare.
        let is_lost =
            |log: LogId| established().any(|one| one.log_id == log && !self.is_whole(one));
        let replaces_lost = |one: &Replica| one.replaces.is_some_and(is_lost);
        let mut replicas = partition.replicas.iter();
        let is_mending = replicas.any(|one| replaces_lost(one) && self.is_there(one, view));
        let learners = partition.replicas.iter().filter(|one| {
            self.caught_up.contains(&one.log_id)
                && !one.retiring
                && !one.votes.any()
                && self.is_there(one, view)
                && (!is_mending || replaces_lost(one))
        });
        let with = |learner: &Replica| -> Option<Vec<LogId>> {
            let replaced = established().find(|one| Some(one.log_id) == learner.replaces);
            // Without a leader the answer of the one replaced may be needed, and may name itself.
            if !has_leader && replaced.is_some_and(|one| self.is_there(one, view)) {
                return None;
            }
            let stay = established().filter(|one| Some(one.log_id) != learner.replaces);
            let mut voters: Vec<LogId> = stay.map(|one| one.log_id).collect();
            voters.push(learner.log_id);
            Some(voters)
        };
        // A set that cannot commit would never be established.
        let may_vote = |voters: &Vec<LogId>| {
            let voting = partition.replicas.iter();
            let voting = voting.filter(|one| voters.contains(&one.log_id));
            let whole = voting.filter(|one| self.is_whole(one)).count();
            whole >= commit_quorum(voters.len())
                && view.image.may_elect(&ElectionBegun {
                    partition: id,
                    epoch: LeaderEpoch(self.epoch.0.saturating_add(1)),
                    voters: voters.clone(),
                })
        };
        let shrunk = self.without_retiring_voter(id, partition, view);
        learners.filter_map(with).chain(shrunk).find(may_vote)
    }

    /// The established set without one retiring voter, if invariant 3 allows its removal.
    fn without_retiring_voter(
        &self,
        id: PartitionId,
        partition: &Partition,
        view: &View<'_>,
    ) -> Option<Vec<LogId>> {
        let voters = partition.voters(VoterSet::Established);
        // Unavailable voters are removed first, so that each intermediate set can commit.
        let retiring = voters.clone().filter(|one| one.retiring);
        let retiring = retiring.min_by_key(|one| self.is_there(one, view))?;
        let mut remaining = partition.replicas.iter().filter(|one| !one.retiring);
        let required = view
            .image
            .topic(id.topic)?
            .settings
            .durability
            .min_replicas();
        let is_safe = view.leader(partition).is_some()
            && remaining.clone().count() >= required
            && remaining.all(|one| one.votes.established && self.is_there(one, view));
        let others = voters
            .map(|one| one.log_id)
            .filter(|log| *log != retiring.log_id);
        is_safe.then(|| others.collect())
    }

    /// Gives a learner that has caught up its vote. If the leader is the one that goes, somebody is to take over
    /// from it first, so that nothing it holds alone stands in the way.
    pub(super) fn change_voters<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        leader: &'a Replica,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Option<Next> {
        let voters = self.changed_voters(id, partition, view)?;
        if voters.contains(&leader.log_id) {
            return Some(self.begin_paced(id, partition, view, out));
        }
        if self.handover.is_none() {
            let heir = self.choose_preferred(partition, &voters, view, out)?;
            self.wanted = Some(heir.log_id);
        }
        None
    }

    /// The next replica that goes for good, or that comes for one that is to go.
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
        if let Some(gone) = replicas.find(|one| has_no_place(partition, one, view)) {
            return Some(vec![removed(id, gone)]);
        }
        let to_replace = partition.replicas.iter().filter(|one| {
            let mut others = partition.replicas.iter();
            (view.needs_successor(one) || is_abandoned(partition, one, view))
                && !one.retiring
                && !others.any(|other| other.replaces == Some(one.log_id) && !other.struck)
        });
        for replica in to_replace {
            // Those who only move keep nobody waiting whose log is lost, or who can store nothing before.
            let is_urgent = replica.struck || !self.may_commit(partition, VoterSet::Elected, view);
            if let Some(records) = succeed(id, partition, (replica, is_urgent), view, out) {
                return Some(records);
            }
        }
        None
    }
}

/// Whether a replica without a vote can never get one: it has retired, or its place is taken.
pub(super) fn has_no_place(partition: &Partition, replica: &Replica, view: &View<'_>) -> bool {
    let zone = |broker| view.image.broker(broker).map(|known| &known.zone);
    let is_taken_by = |voter: &Replica| {
        let is_in_zone = zone(voter.broker) == zone(replica.broker);
        let is_successor = voter.replaces == Some(replica.log_id);
        is_successor || (is_in_zone && replica.replaces != Some(voter.log_id))
    };
    let mut voters = partition.replicas.iter().filter(|one| one.votes.any());
    !replica.votes.any() && (replica.retiring || voters.any(is_taken_by))
}

/// Whether an unsafe recovery left this replica on a dead broker. It is replaced without waiting for that broker.
fn is_abandoned(partition: &Partition, replica: &Replica, view: &View<'_>) -> bool {
    partition.loss_epoch.is_some()
        && !replica.votes.any()
        && replica.replaces.is_none()
        && !view.is_live(replica.broker)
}

/// Another replica in the place of one that is to go. A learner goes at once, a voter when its successor votes.
fn succeed<'a>(
    id: PartitionId,
    partition: &'a Partition,
    (replica, is_urgent): (&Replica, bool),
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<Vec<MetadataRecord>> {
    let votes = replica.votes.any();
    if votes && out.learners_left == 0 && !is_urgent {
        return None;
    }
    let broker = place_successor(partition, replica, view, out)?;
    let added = MetadataRecord::ReplicaAdded {
        partition: id,
        replica: out.assign(view, partition, broker)?,
        replaces: if votes {
            Some(replica.log_id)
        } else {
            replica.replaces
        },
    };
    if !votes {
        return Some(vec![removed(id, replica), added]);
    }
    out.learners_left = out.learners_left.saturating_sub(1);
    Some(vec![added])
}

/// Where the successor of a replica goes: to its own broker if only its log is lost; else to another one of
/// its zone; else to a zone that has none of the partition.
pub(super) fn place_successor<'a>(
    partition: &'a Partition,
    former: &Replica,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<BrokerId> {
    if former.struck && view.is_live(former.broker) && !view.is_draining(former.broker) {
        return Some(former.broker);
    }
    let zone = |broker| view.image.broker(broker).map(|known| &known.zone);
    let own_zone = zone(former.broker);
    let fits = |broker| may_succeed(partition, former, broker, view);
    out.least_loaded(view, |broker| fits(broker) && zone(broker) == own_zone)
        .or_else(|| out.least_loaded(view, fits))
}

/// Whether a broker may keep the successor of a replica.
pub(super) fn may_succeed(
    partition: &Partition,
    former: &Replica,
    broker: BrokerId,
    view: &View<'_>,
) -> bool {
    let zone = |broker| view.image.broker(broker).map(|known| &known.zone);
    let mut others = partition.replicas.iter().filter(|other| {
        let is_replaced = other.log_id == former.log_id || Some(other.log_id) == former.replaces;
        !is_replaced && (other.votes.any() || !other.struck)
    });
    view.takes_replicas(broker)
        && partition.replica_on(broker).is_none()
        && others.all(|other| zone(other.broker) != zone(broker))
}

pub(super) fn removed(id: PartitionId, replica: &Replica) -> MetadataRecord {
    MetadataRecord::ReplicaRemoved {
        partition: id,
        log_id: replica.log_id,
    }
}

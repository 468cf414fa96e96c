//! Replica set changes (`docs/replication.md`).
//!
//! A replica is replaced when it is marked lost, or when its broker is draining, has been down
//! too long or is outside the tenant's pool:
//! - The controller adds a learner as its successor.
//! - The leader reports that the learner has caught up, and an election promotes the learner to
//!   voter.
//! - Once that epoch is established, the replaced replica has no vote and is removed.
//!
//! The image records each stage, so a new controller can resume the change.
//!
//! Invariants:
//! 1. A set changes by one voter, and only while no other change is pending.
//! 2. A successor is placed in the zone of the replica it replaces, or in a zone without a replica
//!    of the partition. Only the successor of a voter that shares its zone may go to any zone.
//! 3. A retiring voter is removed last, and only while every remaining voter is available and in sync.

use alloc::vec;
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::leader_zones::ZoneMove;
use super::pools::{Pool, PoolFit};
use super::promotion_pace::Spacing;
use super::reconcile::{PartitionReconciler, Pause};
use super::relocation::Relocation;
use super::retry_logs::source_of;
use super::view::View;
use super::work_queue::Requeue;
use crate::ids::{BrokerId, LeaderEpoch, LogId, PartitionId};
use crate::metadata::{
    ElectionStarted, MetadataRecord, Partition, Replica, VoterSet, Votes, commit_quorum,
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

    /// The established set without one retiring voter, if invariant 3 allows its removal.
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
            (view.needs_successor(replica) || is_abandoned(partition, replica, view))
                && !replica.retiring
                && !others.any(|other| other.replaces == Some(replica.log_id) && !other.marked_lost)
        });
        for replica in to_replace {
            if self.reported_missing.contains_key(&replica.log_id)
                && let Some(record) = replace_after_drive_failure(id, partition, replica, view, out)
            {
                return Some(vec![record]);
            }
            // Routine moves must not delay the repair of a lost log or of a partition that cannot
            // commit.
            let is_urgent =
                replica.marked_lost || !self.may_commit(partition, VoterSet::Elected, view);
            if let Some(records) = replace_replica(id, partition, (replica, is_urgent), view, out) {
                return Some(records);
            }
        }
        if out.learners_left == 0 || !view.is_settled(partition) {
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
        if let Some(planned) = Relocation::find(id, partition, view, &out.targets)
            && let Some(record) = planned.start(view, out)
        {
            return Some(vec![record]);
        }
        if let Some(planned) = ZoneMove::find(id, partition, view)
            && let Some(record) = planned.start(view, out)
        {
            return Some(vec![record]);
        }
        let added = movable_to_pool(id, partition, view)
            .find_map(|replica| move_to_pool(id, partition, replica, view, out))?;
        Some(vec![added])
    }
}

/// The replicas that a broker with a better [`PoolFit`] has room for.
pub(super) fn movable_to_pool<'a>(
    id: PartitionId,
    partition: &'a Partition,
    view: &View<'_>,
) -> impl Iterator<Item = &'a Replica> {
    let pool = Pool::of_partition(view.image, id);
    // A colocated retry log leaves a broker only after its source. Otherwise it could take the last room and then move back.
    let source = if view.settings.config.colocate_retry_logs {
        source_of(view.image, id)
    } else {
        None
    };
    partition.replicas.iter().filter(move |replica| {
        let mut brokers = view.image.brokers();
        pool.fit(replica.broker) != PoolFit::Own
            && source.is_none_or(|source| view.image.replica(source, replica.broker).is_none())
            && brokers.any(|(broker, _)| is_better_host(pool, partition, replica, broker, view))
    })
}

fn is_better_host(
    pool: Pool<'_>,
    partition: &Partition,
    replica: &Replica,
    broker: BrokerId,
    view: &View<'_>,
) -> bool {
    pool.fit(broker) < pool.fit(replica.broker)
        && can_host_successor(partition, replica, broker, view)
        && view.has_spare_room(broker)
}

/// The record that starts to move a voter to a broker with a better [`PoolFit`], in the same zone if possible.
fn move_to_pool<'a>(
    id: PartitionId,
    partition: &'a Partition,
    replica: &Replica,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<MetadataRecord> {
    let pool = Pool::of_partition(view.image, id);
    let zone = &view.image.broker(replica.broker)?.zone;
    let target = out.choose_broker(view, id, zone, |broker| {
        is_better_host(pool, partition, replica, broker, view)
    })?;
    out.start_optional_move(view, id, replica, target)
}

/// Whether a non-voting replica can never become a voter, because it retired or another voter
/// displaced it.
pub(super) fn is_obsolete(
    id: PartitionId,
    partition: &Partition,
    replica: &Replica,
    view: &View<'_>,
) -> bool {
    let image = view.image;
    let may_share_zone = || {
        let established = partition.voters(VoterSet::Established);
        let staying = established.filter(|voter| Some(voter.log_id) != replica.replaces);
        let next = Vec::from_iter(staying.chain([replica]).map(|voter| voter.broker));
        image.shared_zones(next.iter().copied()) > 0
            && image.allows_voters(id.topic, partition, &next)
    };
    let is_displaced_by = |voter: &Replica| {
        let is_in_zone = image.zone_of(voter.broker) == image.zone_of(replica.broker);
        let is_successor = voter.replaces == Some(replica.log_id);
        is_successor || (is_in_zone && replica.replaces != Some(voter.log_id) && !may_share_zone())
    };
    let mut voters = partition.replicas.iter().filter(|other| other.votes.any());
    !replica.votes.any() && (replica.retiring || voters.any(is_displaced_by))
}

/// Whether the replica is a learner that would replace a voter which can stay.
pub(super) fn is_optional_copy(partition: &Partition, replica: &Replica, view: &View<'_>) -> bool {
    let source = replica.replaces.and_then(|log| partition.replica_of(log));
    let can_stay = |source: &Replica| {
        source.votes == Votes::ALL && !source.marked_lost && !view.needs_successor(source)
    };
    !replica.votes.any() && source.is_some_and(can_stay)
}

/// Whether an unsafe recovery left this replica on a dead broker. It is replaced without waiting for that broker.
fn is_abandoned(partition: &Partition, replica: &Replica, view: &View<'_>) -> bool {
    partition.loss_epoch.is_some()
        && !replica.votes.any()
        && replica.replaces.is_none()
        && !view.is_live(replica.broker)
}

/// The records that add a successor for `replica`. A learner is removed immediately, and a voter
/// after its successor is promoted.
fn replace_replica<'a>(
    id: PartitionId,
    partition: &'a Partition,
    (replica, is_urgent): (&Replica, bool),
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<Vec<MetadataRecord>> {
    let is_voter = replica.votes.any();
    if is_voter && out.learners_left == 0 && !is_urgent {
        return None;
    }
    let Some(broker) = place_successor(id, partition, replica, view, out) else {
        let is_withdrawn =
            view.is_draining(replica.broker) && is_optional_copy(partition, replica, view);
        return is_withdrawn.then(|| vec![removal_record(id, replica)]);
    };
    let added = MetadataRecord::ReplicaAdded {
        partition: id,
        replica: out.assign_replica(view, id, broker)?,
        replaces: if is_voter {
            Some(replica.log_id)
        } else {
            replica.replaces
        },
    };
    if !is_voter {
        return Some(vec![removal_record(id, replica), added]);
    }
    out.learners_left = out.learners_left.saturating_sub(1);
    Some(vec![added])
}

/// Adds the successor of a voter whose drive has failed. Its broker has lost capacity, so it competes with the others of its zone.
fn replace_after_drive_failure<'a>(
    id: PartitionId,
    partition: &'a Partition,
    lost: &Replica,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<MetadataRecord> {
    if !lost.marked_lost || !lost.votes.any() {
        return None;
    }
    let zone_of = |broker| view.image.broker(broker).map(|info| &info.zone);
    let zone = zone_of(lost.broker)?;
    let broker = out.choose_broker(view, id, zone, |broker| {
        zone_of(broker) == Some(zone) && can_host_successor(partition, lost, broker, view)
    })?;
    Some(MetadataRecord::ReplicaAdded {
        partition: id,
        replica: out.assign_replica(view, id, broker)?,
        replaces: Some(lost.log_id),
    })
}

/// Chooses the broker for a successor. In order of preference: the same broker if only the log was
/// lost, another broker in the same zone, or a broker in a zone without a replica of the partition.
/// The tenant's pool takes precedence over the zone.
pub(super) fn place_successor<'a>(
    id: PartitionId,
    partition: &'a Partition,
    replaced: &Replica,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<BrokerId> {
    let can_stay =
        replaced.marked_lost && view.is_live(replaced.broker) && !view.is_draining(replaced.broker);
    if can_stay && out.targets.missing_bytes(id, replaced.broker) == 0 {
        return Some(replaced.broker);
    }
    let zone = &view.image.broker(replaced.broker)?.zone;
    let chosen = out.choose_broker(view, id, zone, |broker| {
        can_host_successor(partition, replaced, broker, view)
    });
    // The lost log may occupy the missing space. Its successor pauses if the disk is still too small.
    chosen.or(can_stay.then_some(replaced.broker))
}

pub(super) fn can_host_successor(
    partition: &Partition,
    replaced: &Replica,
    broker: BrokerId,
    view: &View<'_>,
) -> bool {
    let zone = |broker| view.image.zone_of(broker);
    let is_replaced = |other: &Replica| {
        other.log_id == replaced.log_id || Some(other.log_id) == replaced.replaces
    };
    let others = || {
        partition
            .replicas
            .iter()
            .filter(|other| !is_replaced(other))
    };
    let is_zone_free = others()
        .filter(|other| other.votes.any() || !other.marked_lost)
        .all(|other| zone(other.broker) != zone(broker));
    let shares_its_zone = || {
        let staying = others().filter(|other| other.votes.established);
        let all = partition.voting_brokers(VoterSet::Established);
        view.image.shared_zones(staying.map(|voter| voter.broker)) < view.image.shared_zones(all)
            || is_additional_copy_in_zone(partition, replaced, view)
    };
    view.accepts_replicas(broker)
        && partition.replica_on(broker).is_none()
        && (is_zone_free || shares_its_zone())
}

/// Whether the replica is a learner that raises the replication factor above the number of zones.
fn is_additional_copy_in_zone(partition: &Partition, replica: &Replica, view: &View<'_>) -> bool {
    !replica.votes.any()
        && replica.replaces.is_none()
        && partition.voters(VoterSet::Established).count() >= view.image.zone_count()
}

pub(super) fn removal_record(id: PartitionId, replica: &Replica) -> MetadataRecord {
    MetadataRecord::ReplicaRemoved {
        partition: id,
        log_id: replica.log_id,
    }
}

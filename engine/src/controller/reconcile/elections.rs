//! Leader elections (`docs/replication.md`).
//!
//! Invariants:
//! 1. A leader is proposed only if fence quorums of the established and the assigned voter set have
//!    promised its epoch, and no member of those quorums has a newer log. Further promises may be
//!    ignored, because every quorum gives the same guarantee.
//! 2. An election starts only if fence quorums are live. Otherwise it could not complete and would
//!    only fence healthy followers.
//! 3. Failed elections of a partition are retried with exponential backoff.
//! 4. A leader starts its log at or above the log start offset of every member of those quorums.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{PartitionReconciler, Requeue};
use crate::controller::decisions::Decisions;
use crate::controller::placement::{Affinity, LeaderCost};
use crate::controller::view::View;
use crate::ids::{BrokerId, LeaderEpoch, LogId, Offset, PartitionId};
use crate::metadata::{ElectionStarted, LeaderAssigned, Partition, Replica};
use crate::mutations::{Rule, holds};
use crate::partition::protocol::Promised;

/// Number of consecutive elections before the backoff applies.
const ATTEMPTS_WITHOUT_BACKOFF: u32 = 3;

const BACKOFF_DOUBLINGS_MAX: u32 = 5;

/// The timeout of an election that changes the voters is doubled at least this many times.
const VOTER_CHANGE_DOUBLINGS: u32 = 2;

/// A log's last epoch and durable end offset. The highest rank in a fence quorum has every
/// committed record.
type Rank = (Option<LeaderEpoch>, Offset);

impl PartitionReconciler {
    /// Advances the election in progress: assigns a leader if the promises allow it, or else waits
    /// or starts another epoch.
    pub(super) fn advance_election<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Requeue {
        if is_uninitialized(partition) {
            return self.assign_without_promises(id, partition, view, out);
        }
        // A replica that promised a higher epoch cannot follow a leader of this one.
        let mut promises = self.promises.values();
        let is_superseded = promises.any(|promise| promise.promised.epoch > self.epoch);
        if is_superseded || partition.is_election_invalidated() {
            return self.start_election_with_backoff(id, partition, view, out);
        }
        if let Some(leader) = self.choose_leader(id, partition, view, out) {
            let since = *self.quorum_since.get_or_insert(view.now);
            let until = since.plus_ms(view.settings.promise_wait_ms);
            if view.now < until && self.awaits_promises(partition, view) {
                return Requeue::At(until);
            }
            out.preferred_leaders
                .extend(self.preferred_promise(partition, view));
            out.occupancy
                .transfer_leader(id, partition.leader, leader.broker);
            out.assign_leader(leader);
            return self.await_proposal(view);
        }
        self.quorum_since = None;
        // After a timeout, the next election reverts to the established set. A voter change
        // therefore gets a longer timeout, or it would never succeed when promises are slow.
        let doublings = if elects_established(partition) {
            0
        } else {
            VOTER_CHANGE_DOUBLINGS
        };
        let timeout_ms = self
            .backoff_ms(view)
            .max(view.settings.election_ms << doublings);
        let deadline = self.epoch_since.plus_ms(timeout_ms);
        if view.now < deadline {
            return Requeue::At(deadline);
        }
        let preferred = self.preferred_promise(partition, view);
        let next = self.start_election(id, partition, view, out);
        if next != Requeue::OnEvent {
            out.preferred_leaders.extend(preferred);
            self.failed_elections = self.failed_elections.saturating_add(1);
        }
        next
    }

    /// The broker that was meant to win the election, and whether it has promised the epoch.
    fn preferred_promise(
        &self,
        partition: &Partition,
        view: &View<'_>,
    ) -> Option<(BrokerId, bool)> {
        let preferred = partition.replica_of(self.preferred?)?;
        Some((
            preferred.broker,
            self.valid_promise(preferred, view).is_some(),
        ))
    }

    /// Starts an election, or waits for the backoff after repeated failures.
    pub(super) fn start_election_with_backoff<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Requeue {
        let earliest = self.epoch_since.plus_ms(self.backoff_ms(view));
        if self.attempts >= ATTEMPTS_WITHOUT_BACKOFF && view.now < earliest {
            return Requeue::At(earliest);
        }
        self.start_election(id, partition, view, out)
    }

    /// Starts an election if enough voters are available to complete it.
    pub(super) fn start_election<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Requeue {
        let promised = self.promises.values().map(|promise| promise.promised.epoch);
        let newest = promised.fold(self.epoch, LeaderEpoch::max);
        let election = ElectionStarted {
            partition: id,
            epoch: LeaderEpoch(newest.0.saturating_add(1)),
            voters: self.next_voters(id, partition, view),
        };
        let can_promise =
            |voter: &Replica| self.is_available(responder_for(partition, voter), view);
        let can_complete = partition.has_fence_quorum(can_promise);
        let leader = self.choose_preferred(id, partition, &election.voters, view, out);
        let (true, Some(leader)) = (can_complete && view.image.may_elect(&election), leader) else {
            return Requeue::OnEvent;
        };
        self.preferred = Some(leader.log_id);
        out.occupancy
            .transfer_leader(id, partition.leader, leader.broker);
        match leader_assignment(id, leader, election.epoch, view) {
            Some(leader) if is_uninitialized(partition) => {
                out.elect_immediately(election, without_promises(leader));
            }
            _ => out.elect(election),
        }
        self.await_proposal(view)
    }

    /// Assigns the leader of a partition that has no initialized log and so needs no promises.
    fn assign_without_promises<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Requeue {
        let elected = partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.elected);
        let elected: Vec<LogId> = elected.map(|voter| voter.log_id).collect();
        let leader = self.choose_preferred(id, partition, &elected, view, out);
        let leader = leader.and_then(|leader| leader_assignment(id, leader, self.epoch, view));
        let Some(leader) = leader else {
            return Requeue::OnEvent;
        };
        out.occupancy
            .transfer_leader(id, partition.leader, leader.broker);
        out.assign_leader(without_promises(leader));
        self.await_proposal(view)
    }

    /// The preferred leader among equally ranked replicas: the handover target, then the current
    /// leader, then the cheapest broker.
    pub(in crate::controller) fn choose_preferred<'a>(
        &self,
        id: PartitionId,
        partition: &'a Partition,
        voters: &[LogId],
        view: &View<'_>,
        out: &Decisions<'_>,
    ) -> Option<&'a Replica> {
        let ready = self.handover.filter(|handover| handover.is_ready);
        let handover_target = ready.map(|handover| handover.to);
        let current = view.leader(partition).map(|leader| leader.log_id);
        let candidates = partition
            .replicas
            .iter()
            .filter(|replica| voters.contains(&replica.log_id) && self.is_available(replica, view));
        candidates.max_by_key(|candidate| {
            let log = Some(candidate.log_id);
            (
                !self.is_stuck(candidate.log_id),
                log == handover_target,
                log == current,
                is_existing_voter(candidate),
                Reverse(view.exclusion(candidate.broker)),
                self.tie_breaker(id, candidate, view, out),
            )
        })
    }

    /// Prefers brokers that are fit to lead, and then the cheapest.
    fn tie_breaker(
        &self,
        id: PartitionId,
        candidate: &Replica,
        view: &View<'_>,
        out: &Decisions<'_>,
    ) -> (bool, Reverse<LeaderCost>) {
        let affinity = Affinity::of_partition(view.image, id);
        let cost = out.occupancy.leader_cost(affinity, candidate.broker);
        (view.is_fit(candidate.broker), Reverse(cost))
    }

    /// Chooses a leader that satisfies invariant 1, preferring the newest log.
    fn choose_leader(
        &self,
        id: PartitionId,
        partition: &Partition,
        view: &View<'_>,
        out: &Decisions<'_>,
    ) -> Option<LeaderAssigned> {
        let rank = |replica: &Replica| -> Option<Rank> {
            let promise = self.valid_promise(replica, view)?;
            Some((promise.history_epoch, promise.durable_end))
        };
        let elected = || {
            partition
                .replicas
                .iter()
                .filter(|candidate| candidate.votes.elected)
        };
        // The new set lacks an existing voter only when a sole voter is being replaced.
        let has_existing_voter = elected().any(is_existing_voter);
        let candidates = elected().filter(|candidate| {
            let candidate_rank = rank(candidate);
            let is_counted = |other: &Replica| {
                let is_ignored = !other.votes.elected && !holds(Rule::PickOfAll);
                let other = rank(responder_for(partition, other));
                other.is_some() && (other <= candidate_rank || is_ignored)
            };
            (is_existing_voter(candidate) || !has_existing_voter)
                && view.is_live(candidate.broker)
                && candidate_rank.is_some()
                && partition.has_fence_quorum(is_counted)
        });
        let best = candidates.max_by_key(|candidate| {
            (
                !self.is_stuck(candidate.log_id),
                rank(candidate),
                Reverse(view.exclusion(candidate.broker)),
                Some(candidate.log_id) == self.preferred,
                self.tie_breaker(id, candidate, view, out),
            )
        })?;
        Some(LeaderAssigned {
            log_start: self.missed_log_start(partition, best, view),
            ..leader_assignment(id, best, self.epoch, view)?
        })
    }

    /// The highest log start offset of the promises, if it is above that of `leader`.
    fn missed_log_start(
        &self,
        partition: &Partition,
        leader: &Replica,
        view: &View<'_>,
    ) -> Option<Offset> {
        let own = self.valid_promise(leader, view)?;
        // An unsafe recovery reuses offsets, so those of a log from before it can denote newer records.
        let shares_offsets = |other: &&Promised| {
            other.history_epoch >= partition.loss_epoch || other.history_epoch == own.history_epoch
        };
        let highest = partition
            .replicas
            .iter()
            .filter_map(|replica| self.valid_promise(replica, view))
            .filter(shares_offsets)
            .map(|promise| promise.log_start)
            .max()?
            .min(own.durable_end);
        (highest > own.log_start).then_some(highest)
    }

    /// Whether the promise of an available voter is outstanding.
    fn awaits_promises(&self, partition: &Partition, view: &View<'_>) -> bool {
        let mut voters = partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.any());
        voters.any(|voter| {
            self.is_available(voter, view) && self.valid_promise(voter, view).is_none()
        })
    }

    fn backoff_ms(&self, view: &View<'_>) -> u64 {
        view.settings.election_ms << self.attempts.saturating_sub(1).min(BACKOFF_DOUBLINGS_MAX)
    }
}

/// Whether no log of the partition is initialized, so no replica has promised or acknowledged
/// anything.
fn is_uninitialized(partition: &Partition) -> bool {
    partition
        .replicas
        .iter()
        .all(|replica| !replica.initialized)
}

/// Whether the election in progress keeps the established voters.
fn elects_established(partition: &Partition) -> bool {
    let mut replicas = partition.replicas.iter();
    replicas.all(|replica| replica.votes.elected == replica.votes.established)
}

/// Whether the replica was a voter before this election.
fn is_existing_voter(replica: &Replica) -> bool {
    replica.votes.established || replica.votes.assigned
}

/// The replica whose promise counts for `voter`. This is `voter` itself unless a mutation test
/// disables the rule.
fn responder_for<'a>(partition: &'a Partition, voter: &'a Replica) -> &'a Replica {
    if holds(Rule::ResponseOfLogId) {
        return voter;
    }
    partition.replica_on(voter.broker).unwrap_or(voter)
}

fn without_promises(leader: LeaderAssigned) -> LeaderAssigned {
    LeaderAssigned {
        without_promises: true,
        ..leader
    }
}

/// The record that makes `replica` the leader of `epoch`, or `None` if its broker is down.
fn leader_assignment(
    id: PartitionId,
    replica: &Replica,
    epoch: LeaderEpoch,
    view: &View<'_>,
) -> Option<LeaderAssigned> {
    Some(LeaderAssigned {
        partition: id,
        epoch,
        broker: replica.broker,
        log_id: replica.log_id,
        incarnation: view.live_incarnation(replica.broker)?,
        without_promises: false,
        log_start: None,
    })
}

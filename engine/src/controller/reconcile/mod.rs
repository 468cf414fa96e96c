//! Reconciles one partition: collects its replicas' reports and decides the next change.
//!
//! When a leader fails:
//! - Its session expires, and [`PartitionReconciler::reconcile`] finds no live leader.
//! - `elections` proposes a new epoch. Once that record is applied, the voters send their promises.
//! - The controller proposes a leader, which takes over and reports when its epoch entry is
//!   committed.
//! - The controller records the epoch as established, and the partition leaves the work queue.
//!
//! Invariants:
//! 1. Decisions are based on the current image. The state here only adds reports that the image
//!    does not reflect yet.
//! 2. At most one proposal per partition is in flight. It is repeated only after it is considered
//!    lost.

mod elections;
mod replica_sets;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::view::View;
use crate::ids::{BrokerId, IncarnationId, LeaderEpoch, LogId, PartitionId};
use crate::metadata::{
    LeaderExclusion, Leadership, MetadataRecord, Partition, Replica, VoterSet, commit_quorum,
};
use crate::mutations::{Rule, holds};
use crate::partition::protocol::{ControlRequest, Promised, ReplicaReport};
use crate::time::Monotonic;

/// How long elections avoid a stuck leader, meaning one that could not commit.
const STUCK_EXCLUSION_MS: u64 = 60_000;

/// The exclusion when every voter is stuck, for example on full disks. It is longer because
/// changing leaders does not help.
const ALL_STUCK_EXCLUSION_MS: u64 = 10 * STUCK_EXCLUSION_MS;

/// How long a stuck report can trigger an election. It expires because the leader may recover.
const STUCK_REPORT_TTL_MS: u64 = 1_000;

/// A leader that has not committed its epoch entry within this time is considered stuck.
const ESTABLISH_TIMEOUT_MS: u64 = 10_000;

/// Retry interval while a partition waits for a broker that can host a replica.
const RECHECK_INTERVAL_MS: u64 = 10_000;

/// Retry interval while a partition waits for the number of learners to drop below the limit.
const LEARNER_LIMIT_RETRY_MS: u64 = 1_000;

/// When an urgent handover request is repeated, in milliseconds after the first. A leader ignores it while its log is opening. The
/// last repeat precedes the end of the pause that the first request may have started, so it cannot start a second one.
const HANDOVER_REPEATS_MS: [u64; 4] = [200, 500, 1_000, 1_600];

/// A promise more than this far above the epoch in the metadata is ignored. Honoring it could
/// exhaust the partition's epochs.
const EPOCHS_AHEAD_MAX: u32 = 1 << 20;

/// When to reconcile a partition again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requeue {
    /// At this time, or earlier if an event affects the partition.
    At(Monotonic),
    /// When an event affects the partition.
    OnEvent,
    /// The partition needs no more work and leaves the queue.
    Never,
}

/// The controller's volatile state for a partition with pending work.
#[derive(Debug)]
pub(super) struct PartitionReconciler {
    /// The next reconciliation time, maintained by the work queue.
    pub(super) wake: Option<Monotonic>,
    /// The last observed leader epoch, and when it was first observed.
    pub(super) epoch: LeaderEpoch,
    pub(super) epoch_since: Monotonic,
    /// Epochs started since the last established epoch.
    pub(super) attempts: u32,
    /// Consecutive elections that timed out without a leader.
    pub(super) failed_elections: u32,
    /// The latest promise of each log.
    pub(super) promises: BTreeMap<LogId, ReceivedPromise>,
    /// When the promises first sufficed to choose a leader.
    pub(super) quorum_since: Option<Monotonic>,
    /// The preferred leader among equally ranked replicas.
    pub(super) preferred: Option<LogId>,
    /// The earliest time for another proposal.
    pub(super) next_proposal_at: Monotonic,
    /// Consecutive proposals that had no effect.
    pub(super) rejected_proposals: u32,
    /// Whether the partition has a learner that counts toward `learners_max`.
    pub(super) has_learner: bool,
    /// Logs that lost durable state and are not yet marked lost in the metadata.
    reported_lost: BTreeSet<LogId>,
    /// The logs whose files this incarnation of their broker has not found, or has on a failed drive.
    pub(super) reported_missing: BTreeMap<LogId, IncarnationId>,
    /// Leaders that could not commit, with the time of their last report.
    stuck: BTreeMap<LogId, Monotonic>,
    /// Whether all voters were stuck at the same time and stuck reports have continued since.
    all_voters_stuck: bool,
    /// The log that has reported the commit of the current epoch's entry. It counts only if that log leads.
    epoch_committed_by: Option<LogId>,
    /// Whether the current leader can no longer lead its epoch.
    has_resigned: bool,
    /// Whether the current leader has asked for a transfer, whose target is not chosen yet.
    pub(super) wants_handover: bool,
    /// Followers that have caught up with the current leader, with the time of the last report.
    pub(super) caught_up: BTreeMap<LogId, Monotonic>,
    /// The time reserved for the election that completes a move or a repair.
    pub(super) promotion_at: Option<Monotonic>,
    /// The pause of publishes before an election that changes the voters and keeps the leader.
    pub(super) pause: Pause,
    /// The requested target of a leadership transfer.
    pub(super) handover_target: Option<LogId>,
    /// Whether an operator or an evacuation waits for the transfer.
    is_handover_urgent: bool,
    /// The target of the last transfer that timed out.
    pub(super) failed_target: Option<LogId>,
    pub(super) handover: Option<Handover>,
    /// The earliest time for another leadership transfer.
    pub(super) next_handover_at: Monotonic,
}

/// A promise and the time it was first received.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedPromise {
    pub(super) promised: Promised,
    since: Monotonic,
}

/// The progress of a request to the leader to reject new publishes and complete the accepted ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    NotRequested,
    /// The election waits for the leader until this time.
    Requested {
        deadline: Monotonic,
    },
    Confirmed,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    /// The target replica.
    pub(super) to: LogId,
    /// The current leader's broker.
    pub(super) from_broker: BrokerId,
    pub(super) to_broker: BrokerId,
    pub(super) is_ready: bool,
    pub(super) started_at: Monotonic,
    /// How often the request was repeated.
    repeats: usize,
}

impl PartitionReconciler {
    pub(super) fn new(partition: &Partition, now: Monotonic) -> Self {
        Self {
            wake: None,
            epoch: partition.leader_epoch,
            epoch_since: now,
            attempts: 0,
            failed_elections: 0,
            promises: BTreeMap::new(),
            quorum_since: None,
            preferred: None,
            next_proposal_at: Monotonic::default(),
            rejected_proposals: 0,
            has_learner: false,
            reported_lost: BTreeSet::new(),
            reported_missing: BTreeMap::new(),
            stuck: BTreeMap::new(),
            all_voters_stuck: false,
            epoch_committed_by: None,
            has_resigned: false,
            wants_handover: false,
            caught_up: BTreeMap::new(),
            promotion_at: None,
            pause: Pause::NotRequested,
            handover_target: None,
            is_handover_urgent: false,
            failed_target: None,
            handover: None,
            next_handover_at: Monotonic::default(),
        }
    }

    /// Records a report that passed [`is_relevant`].
    pub(super) fn record_report(&mut self, log_id: LogId, report: ReplicaReport, now: Monotonic) {
        match report {
            ReplicaReport::Promised(promised) => {
                let existing = self.promises.get(&log_id).filter(|existing| {
                    let previous = &existing.promised;
                    (previous.epoch, previous.incarnation) == (promised.epoch, promised.incarnation)
                });
                let since = existing.map_or(now, |existing| existing.since);
                self.promises
                    .insert(log_id, ReceivedPromise { promised, since });
            }
            ReplicaReport::Established { .. } => self.epoch_committed_by = Some(log_id),
            ReplicaReport::Stuck { .. } => {
                self.stuck.insert(log_id, now);
            }
            ReplicaReport::Resigned { .. } => self.has_resigned = true,
            ReplicaReport::HandoverWanted { .. } => self.wants_handover = true,
            ReplicaReport::CaughtUp { learner, .. } => {
                self.caught_up.insert(learner, now);
            }
            ReplicaReport::LogLost { log_id } => {
                self.reported_lost.insert(log_id);
            }
            ReplicaReport::LogMissing { incarnation } => {
                self.reported_missing.insert(log_id, incarnation);
            }
            ReplicaReport::HandoverReady { to, .. } => {
                if let Pause::Requested { .. } = self.pause {
                    self.pause = Pause::Confirmed;
                }
                // The leader may have paused for the previous target before it learned of the next.
                if let Some(handover) = &mut self.handover
                    && (handover.to == to || self.failed_target == Some(to))
                {
                    handover.to = to;
                    handover.is_ready = true;
                }
            }
        }
    }

    /// Takes the next action for the partition and returns when to reconcile it again.
    pub(super) fn reconcile<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Requeue {
        self.sync_with_image(partition, view.now);
        if view.now < self.next_proposal_at {
            return Requeue::At(self.next_proposal_at);
        }
        let lost = self.log_to_mark_lost(partition);
        if let Some(log_id) = lost.or_else(|| self.dispensable_missing_log(partition, view)) {
            let record = super::brokers::mark_lost(id, log_id);
            return self.propose(vec![record], view, out);
        }
        match view.leader(partition) {
            Some(leader) => self.reconcile_with_leader(id, partition, leader, view, out),
            None if partition.leadership == Leadership::Vacant => {
                self.advance_election(id, partition, view, out)
            }
            None => self.start_election_with_backoff(id, partition, view, out),
        }
    }

    /// Drops state that has expired or that the image has superseded.
    pub(super) fn sync_with_image(&mut self, partition: &Partition, now: Monotonic) {
        if self.epoch != partition.leader_epoch {
            self.epoch = partition.leader_epoch;
            self.epoch_since = now;
            self.attempts = self.attempts.saturating_add(1);
            self.quorum_since = None;
            self.epoch_committed_by = None;
            self.has_resigned = false;
            self.wants_handover = false;
            self.caught_up.clear();
            self.promotion_at = None;
            self.pause = Pause::NotRequested;
            self.handover = None;
            self.handover_target = None;
            self.is_handover_urgent = false;
        }
        if partition.leadership != Leadership::Vacant {
            self.failed_elections = 0;
        }
        if partition.established_epoch == partition.leader_epoch {
            self.attempts = 0;
        }
        let mut replicas = partition.replicas.iter();
        // The replacement of a lost log does not count toward the learner limit.
        let is_lost = |log| {
            partition
                .replica_of(log)
                .is_some_and(|replaced| replaced.marked_lost)
        };
        self.has_learner = replicas.any(|replica| {
            !replica.votes.any() && !replica.marked_lost && !replica.replaces.is_some_and(is_lost)
        });
        let is_electing = partition.leadership == Leadership::Vacant;
        self.promises.retain(|_, promise| {
            promise.promised.epoch > self.epoch
                || (is_electing && promise.promised.epoch == self.epoch)
        });
        self.reported_missing
            .retain(|log, _| partition.replica_of(*log).is_some());
        self.reported_lost.retain(|log| {
            let replica = partition.replica_of(*log);
            replica.is_some_and(|replica| !replica.marked_lost)
        });
        let mut voters = partition.voters(VoterSet::Elected);
        self.all_voters_stuck = if self.all_voters_stuck {
            // Cleared once the stuck reports have stopped for a while.

            let last = self.stuck.values().max();
            last.is_some_and(|reported_at| now.ms_since(*reported_at) < STUCK_EXCLUSION_MS)
        } else {
            voters.all(|voter| self.is_stuck(voter.log_id)) && !self.stuck.is_empty()
        };
        let exclusion_ms = if self.all_voters_stuck {
            ALL_STUCK_EXCLUSION_MS
        } else {
            STUCK_EXCLUSION_MS
        };
        self.stuck
            .retain(|_, reported_at| now.ms_since(*reported_at) < exclusion_ms);
    }

    /// The next log to mark lost. Voters are left unmarked if no intact voter remains, because an
    /// operator must then decide.
    fn log_to_mark_lost(&self, partition: &Partition) -> Option<LogId> {
        let mut voters = partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.any());
        let has_intact_voter = voters.any(|voter| self.is_intact(voter));
        let mut lost = self.reported_lost.iter().copied();
        lost.find(|log| {
            let replica = partition.replica_of(*log);
            has_intact_voter || replica.is_some_and(|replica| !replica.votes.any())
        })
    }

    /// Reconciles a partition that has a live leader.
    fn reconcile_with_leader<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        leader: &'a Replica,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Requeue {
        if partition.established_epoch < self.epoch
            && self.epoch_committed_by == Some(leader.log_id)
        {
            out.establish(id, self.epoch);
            return self.await_proposal(view);
        }
        let establish_deadline = self.epoch_since.plus_ms(ESTABLISH_TIMEOUT_MS);
        if partition.established_epoch < self.epoch && establish_deadline <= view.now {
            self.stuck.insert(leader.log_id, view.now);
        }
        let needs_election = self.has_resigned || self.has_higher_promise(view);
        if needs_election || self.can_replace_stuck_leader(partition, leader, view) {
            return self.start_election_with_backoff(id, partition, view, out);
        }
        let may_commit = self.may_commit(partition, VoterSet::Elected, view);
        // If the new set lost a voter before its first commit, revert to the established set. A
        // third set is not allowed.
        let can_withdraw =
            partition.is_pending() && self.may_commit(partition, VoterSet::Established, view);
        if (!may_commit && can_withdraw) || self.can_other_set_commit(partition, leader, view) {
            return self.start_election_with_backoff(id, partition, view, out);
        }
        let is_unfinished = partition.established_epoch < self.epoch && holds(Rule::OneChange);
        if is_unfinished && may_commit {
            return Requeue::At(establish_deadline.max(view.now.plus_ms(RECHECK_INTERVAL_MS)));
        }
        if let Some(records) = self.change_replicas(id, partition, view, out) {
            return self.propose(records, view, out);
        }
        if let Some(next) = self.change_voters(id, partition, leader, view, out) {
            return next;
        }
        if !may_commit {
            return Requeue::At(view.now.plus_ms(RECHECK_INTERVAL_MS));
        }
        if core::mem::take(&mut self.wants_handover) && self.handover.is_none() {
            let voters = partition
                .voters(VoterSet::Elected)
                .map(|voter| voter.log_id);
            let others = Vec::from_iter(voters.filter(|log| *log != leader.log_id));
            if let Some(successor) = self.choose_preferred(id, partition, &others, view, out) {
                self.request_urgent_handover(successor.log_id);
            }
        }
        if let Some(next) = self.advance_handover(id, partition, leader, view, out) {
            return next;
        }
        self.requeue_idle(partition, view, out)
    }

    /// Whether a follower promised an epoch above the leader's and so cannot follow. The image may
    /// be lagging, so the promise must be at least one election timeout old.
    fn has_higher_promise(&self, view: &View<'_>) -> bool {
        self.promises.values().any(|promise| {
            let waited_ms = view.now.ms_since(promise.since);
            promise.promised.epoch > self.epoch && waited_ms >= view.settings.election_ms
        })
    }

    /// Whether a commit quorum of `set` is intact and either live or expected to return. Otherwise
    /// the epoch cannot be established, and a learner must first replace a lost voter.
    pub(super) fn may_commit(&self, partition: &Partition, set: VoterSet, view: &View<'_>) -> bool {
        let voters = partition.voters(set);
        let may_return =
            |voter: &&Replica| view.is_live(voter.broker) || !view.needs_successor(voter);
        let intact = voters.clone().filter(|voter| self.is_intact(voter));
        intact.filter(may_return).count() >= commit_quorum(voters.count())
    }

    /// Whether the leader is stuck and the other voters can elect a replica that was not recently
    /// stuck. Each voter is thus tried as leader only once. A previously stuck replica still counts
    /// as a follower.
    fn can_replace_stuck_leader(
        &self,
        partition: &Partition,
        leader: &Replica,
        view: &View<'_>,
    ) -> bool {
        let can_lead =
            |replica: &Replica| self.is_available(replica, view) && !self.is_stuck(replica.log_id);
        let mut elected = partition
            .replicas
            .iter()
            .filter(|replica| replica.votes.elected);
        let can_follow =
            |replica: &Replica| replica.log_id != leader.log_id && self.is_available(replica, view);
        self.recently_reported_stuck(leader, view)
            && partition.has_fence_quorum(can_follow)
            && elected.any(can_lead)
    }

    fn recently_reported_stuck(&self, leader: &Replica, view: &View<'_>) -> bool {
        let reported_at = self.stuck.get(&leader.log_id);
        reported_at.is_some_and(|reported_at| view.now.ms_since(*reported_at) < STUCK_REPORT_TTL_MS)
    }

    /// Whether the leader is stuck for lack of available voters while the other set of a pending
    /// change has a quorum. An election then withdraws or completes the change.
    fn can_other_set_commit(
        &self,
        partition: &Partition,
        leader: &Replica,
        view: &View<'_>,
    ) -> bool {
        let can_commit = |set| {
            let voters = partition.voters(set);
            let available = voters
                .clone()
                .filter(|voter| self.is_available(voter, view));
            available.count() >= commit_quorum(voters.count())
        };
        partition.is_pending()
            && self.recently_reported_stuck(leader, view)
            && !can_commit(VoterSet::Elected)
            && (can_commit(VoterSet::Established) || can_commit(VoterSet::Assigned))
    }

    /// Transfers the leadership without the backoff that balancing observes.
    pub(super) fn request_urgent_handover(&mut self, to: LogId) {
        self.handover_target = Some(to);
        self.is_handover_urgent = true;
    }

    /// Requests, completes or times out a leadership transfer. Returns `None` if there is no
    /// transfer.
    fn advance_handover<'a>(
        &mut self,
        id: PartitionId,
        partition: &'a Partition,
        leader: &'a Replica,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) -> Option<Requeue> {
        if let Some(handover) = self.handover {
            if handover.is_ready {
                return Some(self.start_election(id, partition, view, out));
            }
            let repeat_ms = HANDOVER_REPEATS_MS.get(handover.repeats);
            let repeat_ms = if self.is_handover_urgent {
                repeat_ms
            } else {
                None
            };
            // A sick leader may be unable to take part in a handover.
            if handover.repeats == HANDOVER_REPEATS_MS.len()
                && view.exclusion(leader.broker) == Some(LeaderExclusion::Demoted)
            {
                self.stuck.insert(leader.log_id, view.now);
                if self.can_replace_stuck_leader(partition, leader, view) {
                    return Some(self.start_election(id, partition, view, out));
                }
            }
            let wait_ms = repeat_ms.copied().unwrap_or(view.settings.handover_ms);
            let due = handover.started_at.plus_ms(wait_ms);
            if view.now < due {
                return Some(Requeue::At(due));
            }
            if repeat_ms.is_some() {
                let epoch = self.epoch;
                let to = handover.to;
                let repeats = handover.repeats + 1;
                self.handover = Some(Handover {
                    repeats,
                    ..handover
                });
                out.send_request(leader, id, ControlRequest::Handover { epoch, to });
                return Some(Requeue::At(view.now));
            }
            self.failed_target = Some(handover.to);
            self.is_handover_urgent = false;
            self.handover = None;
            self.handover_target = None;
            self.next_handover_at = view.now.plus_ms(view.settings.handover_ms);
        }
        let to = self
            .handover_target
            .and_then(|to| partition.replica_of(to))?;
        if to.log_id == leader.log_id || !self.is_available(to, view) || self.is_stuck(to.log_id) {
            self.handover_target = None;
            return None;
        }
        if view.now < self.next_handover_at && !self.is_handover_urgent {
            return Some(Requeue::At(self.next_handover_at));
        }
        self.handover = Some(Handover {
            to: to.log_id,
            from_broker: leader.broker,
            to_broker: to.broker,
            is_ready: false,
            started_at: view.now,
            repeats: 0,
        });
        let request = ControlRequest::Handover {
            epoch: self.epoch,
            to: to.log_id,
        };
        out.send_request(leader, id, request);
        Some(Requeue::At(view.now.plus_ms(HANDOVER_REPEATS_MS[0])))
    }

    /// Schedules a partition that needs no action now. It stays queued until its temporary state
    /// expires.
    fn requeue_idle(&self, partition: &Partition, view: &View<'_>, out: &Decisions<'_>) -> Requeue {
        let stuck = self.stuck.values().max().copied();
        let oldest_promise = self.promises.values().map(|promise| promise.since).min();
        let stuck_until = stuck.map(|reported_at| reported_at.plus_ms(STUCK_EXCLUSION_MS));
        let expires_at = stuck_until.unwrap_or_default().max(self.next_handover_at);
        if let Some(since) = oldest_promise {
            return Requeue::At(since.plus_ms(view.settings.election_ms));
        }
        if !view.is_settled(partition) {
            let has_capacity = out.learners_left > 0;
            let wait_ms = if has_capacity {
                RECHECK_INTERVAL_MS
            } else {
                LEARNER_LIMIT_RETRY_MS
            };
            return Requeue::At(view.now.plus_ms(wait_ms));
        }
        if partition
            .replicas
            .iter()
            .any(|replica| self.is_missing(replica, view))
        {
            return Requeue::At(view.now.plus_ms(RECHECK_INTERVAL_MS));
        }
        if !self.reported_lost.is_empty() {
            return Requeue::OnEvent;
        }
        if view.now < expires_at {
            // A replica may have to move before then, and the scan leaves a scheduled partition alone.
            return Requeue::At(expires_at.min(view.now.plus_ms(RECHECK_INTERVAL_MS)));
        }
        Requeue::Never
    }

    pub(super) fn propose(
        &mut self,
        records: Vec<MetadataRecord>,
        view: &View<'_>,
        out: &mut Decisions<'_>,
    ) -> Requeue {
        out.propose(records);
        self.await_proposal(view)
    }

    /// Blocks further proposals until the current one is applied or times out.
    pub(super) fn await_proposal(&mut self, view: &View<'_>) -> Requeue {
        self.next_proposal_at = view.now.plus_ms(view.settings.proposal_ms);
        Requeue::At(self.next_proposal_at)
    }

    /// The replica's promise for the current election, if it is still valid.
    pub(super) fn valid_promise(&self, replica: &Replica, view: &View<'_>) -> Option<&Promised> {
        let promise = self.promises.get(&replica.log_id)?;
        let is_current_incarnation =
            view.image.broker(replica.broker)?.incarnation == Some(promise.promised.incarnation);
        let is_current_epoch = promise.promised.epoch == self.epoch;
        let is_valid = self.is_intact(replica) && is_current_incarnation && is_current_epoch;
        is_valid.then_some(&promise.promised)
    }

    /// Whether the replica is not known to have lost durable state.
    pub(super) fn is_intact(&self, replica: &Replica) -> bool {
        !replica.marked_lost && !self.reported_lost.contains(&replica.log_id)
    }

    /// Whether the replica is intact and its broker is live.
    pub(super) fn is_available(&self, replica: &Replica, view: &View<'_>) -> bool {
        self.is_intact(replica) && view.is_live(replica.broker)
    }

    /// Extends the exclusion of a replica whose drive may still be slow, unless another replica is stuck too.
    pub(super) fn keep_stuck(&mut self, log: LogId, now: Monotonic) {
        if self.stuck.len() == 1
            && let Some(reported_at) = self.stuck.get_mut(&log)
        {
            // The report remains too old to trigger an election.
            *reported_at = reported_at.plus_ms(
                now.ms_since(*reported_at)
                    .saturating_sub(STUCK_REPORT_TTL_MS),
            );
        }
    }

    /// Lets a replica lead again whose disk is no longer full.
    pub(super) fn clear_stuck(&mut self, log: LogId) {
        self.stuck.remove(&log);
    }

    pub(super) fn is_stuck(&self, log: LogId) -> bool {
        self.stuck.contains_key(&log)
    }

    /// Logs that lost durable state and are not yet marked lost.
    pub(super) fn reported_lost_logs(
        &self,
        partition: &Partition,
        view: &View<'_>,
    ) -> BTreeSet<LogId> {
        let lost = self.reported_lost.iter().copied();
        let missing = partition
            .replicas
            .iter()
            .filter(|replica| self.is_missing(replica, view));
        lost.chain(missing.map(|replica| replica.log_id)).collect()
    }

    /// Whether the log was reported missing, unless its broker has restarted since and may have its disk back.
    fn is_missing(&self, replica: &Replica, view: &View<'_>) -> bool {
        let reporter = self.reported_missing.get(&replica.log_id);
        !replica.marked_lost
            && reporter
                .is_some_and(|reporter| view.live_incarnation(replica.broker) == Some(*reporter))
    }

    /// A missing log without which the partition can elect a leader. Any other keeps its vote, because its drive may return.
    fn dispensable_missing_log(&self, partition: &Partition, view: &View<'_>) -> Option<LogId> {
        let can_promise =
            |replica: &Replica| self.is_available(replica, view) && !self.is_missing(replica, view);
        let dispensable = partition.replicas.iter().find(|replica| {
            self.is_missing(replica, view)
                && (!replica.votes.any() || partition.has_fence_quorum(can_promise))
        });
        dispensable.map(|replica| replica.log_id)
    }
}

/// Whether a report applies to the partition's current state in the image.
pub(super) fn is_relevant(
    partition: &Partition,
    log_id: LogId,
    report: &ReplicaReport,
    incarnation_of: impl Fn(BrokerId) -> Option<IncarnationId>,
) -> bool {
    let Some(reporter) = partition.replica_of(log_id) else {
        return false;
    };
    let is_leader_of = |epoch: LeaderEpoch| {
        partition.is_led_by(reporter.log_id) && epoch == partition.leader_epoch
    };
    match report {
        ReplicaReport::Promised(promised) => {
            let newest = partition.leader_epoch;
            let is_electing =
                partition.leadership == Leadership::Vacant && promised.epoch == newest;
            let is_ahead = promised.epoch > newest
                && promised.epoch.0 <= newest.0.saturating_add(EPOCHS_AHEAD_MAX);
            !reporter.marked_lost
                && incarnation_of(reporter.broker) == Some(promised.incarnation)
                && (is_electing || is_ahead)
        }
        ReplicaReport::Established { epoch } => {
            // The new leader may apply its assignment before the controller does. Clients would wait for the report's retry.
            let is_early =
                partition.leadership == Leadership::Vacant && *epoch == partition.leader_epoch;
            (is_leader_of(*epoch) || is_early) && partition.established_epoch < *epoch
        }
        ReplicaReport::Stuck { epoch } | ReplicaReport::Resigned { epoch } => is_leader_of(*epoch),
        ReplicaReport::CaughtUp { epoch, learner } => {
            let learner = partition.replica_of(*learner);
            is_leader_of(*epoch)
                && learner.is_some_and(|learner| {
                    !learner.marked_lost
                        && (!learner.votes.any() || partition.stays_after_shrinking(learner))
                })
        }
        ReplicaReport::LogLost { log_id } => {
            let lost = partition.replica_of(*log_id);
            lost.is_some_and(|replica| !replica.marked_lost)
        }
        ReplicaReport::LogMissing { incarnation } => {
            !reporter.marked_lost && incarnation_of(reporter.broker) == Some(*incarnation)
        }
        ReplicaReport::HandoverReady { epoch, .. } | ReplicaReport::HandoverWanted { epoch } => {
            is_leader_of(*epoch)
        }
    }
}

//! The leader's state for one epoch: follower progress, the commit quorum and the lease.
//!
//! Leases bound how long an isolated leader serves stale reads. Safety does not depend on them,
//! because a record is only reported as committed once a quorum stores it.
//!
//! Invariants:
//! 1. An acknowledgment counts only if it is for this epoch and comes from a log that is in the
//!    metadata and has the epoch entry.
//! 2. An offset is committed when all records below it are durable on a quorum of the epoch's
//!    voters.
//! 3. The log has promised the epoch, and no follower matches beyond its end.

use alloc::vec::Vec;

use super::Role;
use super::peer_reads::PeerReads;
use super::protocol::progress::{FollowerProgress, LeaderOffsets};
use super::protocol::{Acknowledge, Diverge, ReplicaReport, ReplicationSettings};
use super::reports::Reporter;
use super::sender::Sender;
use super::store::Store;
use crate::context::{Context, Environment};
use crate::disk::DiskLevel;
use crate::drive::DriveState;
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::invariants::{Checker, invariant, invariant_eq};
use crate::limits::REPLICA_LAG_MS_MAX;
use crate::metadata::{ClusterSetting, Partition, Topic, VoterSet, commit_quorum};
use crate::mutations::{Rule, holds};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// A leader that was deferred has this multiple of `commit_timeout_ms` for its first commit.
const STARTUP_TIMEOUT_FACTOR: u64 = 3;

/// How long a handover waits for the responses to accepted publishes, whose outcome the election would leave unknown.
const HANDOVER_SETTLE_MS: u64 = 500;

/// A leadership transfer that waits for its target to catch up. Publishes continue.
#[derive(Clone, Copy, Debug)]
struct HandoverRequest {
    to: LogId,
    received_at: Monotonic,
}

/// A planned leadership transfer. The leader rejects publishes while it is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Handover {
    /// The next leader. That is this replica if the election only changes the voters.
    to: LogId,
    started_at: Monotonic,
    /// The time at which the handover is canceled and publishes resume.
    deadline: Monotonic,
}

/// The progress of a leader whose log is created late ([`super::deferred`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Startup {
    /// The log has no files, and the followers have not been contacted.
    Deferred,
    /// The replicas are creating their logs.
    Starting,
    /// The epoch entry is committed, or the leader was never deferred.
    #[default]
    Done,
}

/// The volatile state of a leader in one epoch.
#[derive(Debug, Default)]
pub struct LeaderState {
    /// The epoch.
    epoch: LeaderEpoch,
    /// When this replica became the leader, or when it started if it was deferred.
    elected_at: Monotonic,
    /// The number of voters required for a commit.
    quorum: usize,
    /// The number of voters, including the leader and lost replicas.
    voters: usize,
    /// All other replicas that are not marked lost, including learners.
    followers: Vec<FollowerProgress>,
    /// Whether a quorum has the epoch entry. Only then is the high watermark current.
    is_entry_committed: bool,
    /// Whether the metadata records that the epoch entry is committed.
    is_established: bool,
    /// The last time that the high watermark advanced or no records were uncommitted.
    committed_at: Monotonic,
    /// Whether no records were uncommitted after the last step. A quiesced leader has no steps until that changes.
    was_all_committed: bool,
    handover_request: Option<HandoverRequest>,
    /// The handover in progress, if any.
    handover: Option<Handover>,
    pub(super) startup: Startup,
}

impl LeaderState {
    /// Creates the state of a new leader. All followers start in the probing state.
    pub(super) fn new(store: &Store, partition: &Partition, now: Monotonic) -> Self {
        let mut leader = Self {
            epoch: store.epoch,
            elected_at: now,
            committed_at: now,
            ..Self::default()
        };
        leader.sync_followers(store, partition);
        leader
    }

    /// Updates the followers from the metadata. Within an epoch the voter set is fixed, but
    /// learners can change and logs can be marked lost.
    pub(super) fn sync_followers(&mut self, store: &Store, partition: &Partition) {
        let log_id = store.log.log_id();
        let end = store.log.end();
        self.voters = partition.voters(VoterSet::Elected).count();
        self.quorum = commit_quorum(self.voters);
        let replicas = || {
            partition
                .replicas
                .iter()
                .filter(|replica| !replica.marked_lost)
        };
        let is_listed = |log_id| replicas().any(|replica| replica.log_id == log_id);
        self.followers.retain(|follower| is_listed(follower.log_id));
        for replica in replicas().filter(|replica| replica.log_id != log_id) {
            let id = replica.log_id;
            let is_voter = replica.votes.elected;
            match self.follower_mut(id) {
                Some(follower) => follower.is_voter = is_voter,
                None => self
                    .followers
                    .push(FollowerProgress::new(id, is_voter, end)),
            }
        }
    }

    /// The progress of the follower with this log ID.
    pub fn follower_mut(&mut self, log_id: LogId) -> Option<&mut FollowerProgress> {
        self.followers
            .iter_mut()
            .find(|follower| follower.log_id == log_id)
    }

    /// The number of voters that `min_insync` requires, if that is more than a quorum. As in Kafka, the setting is capped
    /// at the replication factor.
    pub fn required_above_quorum(&self, min_insync: usize) -> Option<usize> {
        Some(min_insync.min(self.voters)).filter(|required| *required > self.quorum)
    }

    fn voting(&self) -> impl Iterator<Item = &FollowerProgress> + Clone {
        self.followers.iter().filter(|follower| follower.is_voter)
    }

    /// The voting followers that lag by at most [`REPLICA_LAG_MS_MAX`]. A new leader assumes that none lags.
    pub(super) fn in_sync_followers(
        &self,
        env: &Environment,
    ) -> impl Iterator<Item = &FollowerProgress> {
        let now = env.now.monotonic;
        let is_new = self.is_new(now);
        self.voting()
            .filter(move |follower| is_new || follower.is_in_sync(&env.link_contacts, now))
    }

    /// The offset up to which the log is durable on this many voters, or `None` until they have the
    /// epoch entry. `local_end` is the leader's durable end offset, once its own entry is durable.
    pub fn end_replicated_to(&self, voters: usize, local_end: Option<Offset>) -> Option<Offset> {
        let matched = self.voting().filter_map(FollowerProgress::match_offset);
        let ends = local_end.into_iter().chain(matched);
        let mut replicated = None;
        for end in ends.clone() {
            if Some(end) > replicated
                && ends.clone().filter(|other| *other >= end).count() >= voters
            {
                replicated = Some(end);
            }
        }
        replicated
    }

    /// Whether there are other voters. Leases only apply if there are.
    pub fn has_other_voters(&self) -> bool {
        self.quorum > 1
    }

    /// Whether a quorum, including the leader, responded to a message sent at or after `earliest`.
    pub fn has_quorum_contact_since(&self, earliest: Monotonic) -> bool {
        self.has_quorum(|follower| follower.has_responded_since(earliest))
    }

    /// Whether the leader and the voting followers that meet `condition` form a quorum.
    pub(super) fn has_quorum(&self, condition: impl Fn(&FollowerProgress) -> bool) -> bool {
        self.voting().filter(|follower| condition(follower)).count() + 1 >= self.quorum
    }

    /// Whether a quorum, including the leader, has been in contact within the lease.
    fn has_lease(&self, env: &Environment) -> bool {
        let earliest = env.lease_window_start();
        let in_contact = self
            .voting()
            .filter(|follower| follower.has_contact_since(earliest, &env.link_contacts));
        in_contact.count() + 1 >= self.quorum
    }

    /// Whether a commit would need a follower whose disk is full.
    pub(super) fn lacks_quorum_with_space(&self, env: &Environment) -> bool {
        self.voting().any(FollowerProgress::lacks_space)
            && !self.has_quorum(|follower| {
                !follower.lacks_space()
                    && follower.has_contact_since(env.lease_window_start(), &env.link_contacts)
            })
    }

    /// Stops sending batches to the followers that lack space, so that they keep their reserves and fall out of sync.
    ///
    /// Like the leader, they use their reserves for the logs of the coordinators, and for what a partition writes while it rejects
    /// publishes: the publishes in flight, transaction markers and the progress of groups.
    pub(super) fn hold_back_followers(&mut self, store: &Store, env: &Environment) {
        let may_use_reserves = self.followers.iter().any(FollowerProgress::lacks_space)
            && (env.image.topic(store.partition.topic)).is_some_and(Topic::is_cluster_wide);
        let rejects_publishes = store.lacks_space(env) || self.lacks_quorum_with_space(env);
        for follower in &mut self.followers {
            let has_committed =
                follower.is_voter && follower.next_offset() >= store.high_watermark();
            follower.is_held_back = follower.lacks_space()
                && !may_use_reserves
                && !(rejects_publishes && has_committed);
        }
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

    pub(super) fn is_entry_committed(&self) -> bool {
        self.is_entry_committed
    }

    pub(super) fn is_new(&self, now: Monotonic) -> bool {
        self.startup == Startup::Deferred || now.ms_since(self.elected_at) <= REPLICA_LAG_MS_MAX
    }

    /// Whether the leader was just elected and waits for the first responses of its followers.
    pub(super) fn is_taking_over(&self, now: Monotonic) -> bool {
        !self.is_entry_committed && now.ms_since(self.elected_at) < crate::failover::WINDOW_MS
    }

    /// Whether the leader serves requests although its epoch entry is not committed yet.
    pub(super) fn is_provisional(&self) -> bool {
        self.startup != Startup::Done
    }

    /// Ends the deferral, and starts the timeouts of a new leader.
    pub(super) fn start(&mut self, now: Monotonic) {
        self.startup = Startup::Starting;
        self.followers
            .iter_mut()
            .for_each(FollowerProgress::await_creation);
        self.elected_at = now;
        self.committed_at = now;
    }

    pub(super) fn set_established(&mut self, is_established: bool) {
        self.is_established = is_established;
    }

    /// Handles an acknowledgment from the follower with log ID `from`.
    pub(super) fn on_ack(&mut self, store: &Store, from: LogId, ack: &Acknowledge, now: Monotonic) {
        let epoch = self.epoch;
        let is_current_epoch = ack.epoch == epoch || !holds(Rule::AcknowledgementOfEpoch);
        // A follower cannot match beyond the leader's log end.
        if !is_current_epoch || ack.end > store.log.end() {
            return;
        }
        if let Some(follower) = self.follower_mut(from) {
            follower.on_acknowledge(ack, epoch, now);
            follower.track_lag(store.high_watermark(), now);
        }
    }

    /// Handles a follower's report that it lacks the record preceding an append.
    pub(super) fn on_diverge(
        &mut self,
        store: &Store,
        from: LogId,
        reply: &Diverge,
        now: Monotonic,
    ) {
        let local_epoch_end = reply
            .last_epoch
            .and_then(|epoch| store.log.end_of_epoch(epoch));
        let start = store.log.start();
        let oldest = store.log.history().next();
        let history_start = oldest.map_or(start, |oldest| oldest.first_offset);
        if let Some(follower) = self.follower_mut(from) {
            follower.on_diverge(reply, local_epoch_end, start, history_start, now);
        }
    }

    /// Advances the high watermark to the offset that is durable on a quorum. Returns whether it
    /// advanced or the epoch entry became committed. Also cancels an expired handover.
    pub(super) fn advance_high_watermark(&mut self, store: &mut Store, now: Monotonic) -> bool {
        self.handover.take_if(|handover| handover.deadline <= now);
        let quorum_end = self.end_replicated_to(self.quorum, store.local_match_offset());
        let is_fenced = store.log.promised() > store.epoch && holds(Rule::FencedLeader);
        let committed = store.committed();
        let end = store.log.end();
        // This replica has promised a newer epoch, whose leader may lack the records that late acknowledgments cover.
        if is_fenced {
            return false;
        }
        // Until a quorum has the epoch entry, a later leader can overwrite even the records that are on a quorum (Raft
        // paper, figure 8).
        let Some(quorum_end) = quorum_end else {
            return false;
        };
        // Once the epoch is established, only its voters can pass the log start on to the next leader.
        if !self.is_entry_committed && quorum_end < store.log.start() {
            return false;
        }
        let has_advanced = quorum_end > committed || !self.is_entry_committed;
        // Idle time must not count toward the commit timeout, or the first publish after a pause would make the leader
        // report that it is stuck.
        if has_advanced || committed == end || self.was_all_committed {
            self.committed_at = now;
        }
        self.was_all_committed = committed.max(quorum_end) == end;
        self.is_entry_committed = true;
        self.startup = Startup::Done;
        store.commit(quorum_end);
        has_advanced
    }

    /// Starts a leadership handover to `to` if that replica catches up within `handover_ms`.
    pub(super) fn request_handover(&mut self, to: LogId, received_at: Monotonic) {
        if self.handover.is_none() {
            self.handover_request = Some(HandoverRequest { to, received_at });
        }
    }

    /// Starts the requested handover once its target responds and is within one append of the log end. Publishes are then
    /// rejected for at most `handover_ms`. A leader that is its own target starts at once.
    pub(super) fn poll_handover(&mut self, store: &Store, env: &Environment) {
        let Some(HandoverRequest { to, received_at }) = self.handover_request else {
            return;
        };
        let now = env.now.monotonic;
        let settings = &env.settings.replication;
        // The progress of a follower that has restarted looks current until it responds.
        let recently = Monotonic(received_at.0.saturating_sub(2_000 * settings.heartbeat_ms));
        let is_ready = |follower: &FollowerProgress| {
            follower.log_id == to
                && follower.has_contact_since(recently, &env.link_contacts)
                && follower.is_in_sync(&env.link_contacts, now)
                && follower.is_nearly_caught_up(&store.leader_offsets(), settings, now)
        };
        // The target is down or lagging. Blocking publishes for it would only make the partition unavailable.
        if now.ms_since(received_at) >= settings.handover_ms {
            self.handover_request = None;
        } else if to == store.log.log_id() || self.followers.iter().any(is_ready) {
            self.handover_request = None;
            self.handover = Some(Handover {
                to,
                started_at: now,
                deadline: now.plus_ms(settings.handover_ms),
            });
        }
    }

    /// Sends each follower the messages that are due and fit in its window. Returns whether one was asked to quiesce.
    pub(super) fn replicate(
        &mut self,
        store: &mut Store,
        reads: &mut PeerReads,
        may_quiesce: bool,
        cx: &mut Context,
    ) -> bool {
        let mut has_asked = false;
        for follower in &mut self.followers {
            follower.review_quiescence(&store.leader_offsets(), cx.links, &cx.env.link_contacts);
            let mut sender = Sender::new(follower, store);
            has_asked |= may_quiesce && sender.try_quiesce(cx);
            while sender.send_next(reads, cx) {}
        }
        has_asked
    }

    /// The reports that the leader's current state calls for.
    pub(super) fn current_reports(
        &self,
        store: &Store,
        has_pending_publishes: bool,
        env: &Environment,
    ) -> Vec<ReplicaReport> {
        let now = env.now.monotonic;
        let settings = &env.settings.replication;
        let partition = store.metadata(env);
        let epoch = self.epoch;
        let mut reports = Vec::new();
        let target = self.promotion_target(store);
        if self.is_entry_committed && !self.is_established {
            reports.push(ReplicaReport::Established { epoch });
        }
        let is_overdue = now >= self.commit_deadline(settings);
        // A full or stalled drive blocks publishes, so leadership should move to another replica.
        let drive = env.drive(store.drive);
        let is_blocked = drive.level == DiskLevel::Full || drive.state == DriveState::Stalled;
        let is_slow = drive.is_slow && env.image.config().flag(ClusterSetting::DemoteSickBrokers);
        if ((is_blocked || is_slow) && self.has_other_voters())
            || (self.waits_for_commit(store) && is_overdue)
        {
            reports.push(ReplicaReport::Stuck { epoch });
        }
        // Reporting all voters or none keeps a blocked reassignment silent.
        let may_shrink = partition.is_shrinking()
            && self.followers.iter().all(|follower| {
                partition
                    .replica_of(follower.log_id)
                    .is_none_or(|replica| replica.retiring)
                    || follower.keeps_up(&target, &env.link_contacts, now)
            });
        for follower in &self.followers {
            let learner = follower.log_id;
            let is_ready = partition.replica_of(learner).is_some_and(|replica| {
                if replica.votes.any() {
                    may_shrink && partition.stays_after_shrinking(replica)
                } else {
                    self.may_promote(follower, &target, now)
                }
            });
            if follower.is_lost() {
                reports.push(ReplicaReport::LogLost { log_id: learner });
            } else if is_ready {
                reports.push(ReplicaReport::CaughtUp { epoch, learner });
            }
        }
        if let Some(Handover { to, started_at, .. }) = self.handover
            && self.is_handing_over(now)
        {
            let is_ready = if to == store.log.log_id() {
                !has_pending_publishes
            } else {
                // A publish that still waits although the successor has it depends on a slow disk or a lagging follower.
                let is_settled =
                    !has_pending_publishes || now.ms_since(started_at) >= HANDOVER_SETTLE_MS;
                let mut followers = self.followers.iter();
                let successor = followers.find(|follower| follower.log_id == to);
                is_settled
                    && successor
                        .is_some_and(|successor| successor.match_offset() == Some(target.end))
            };
            if is_ready {
                reports.push(ReplicaReport::HandoverReady { epoch, to });
            }
        }
        reports
    }

    fn may_promote(
        &self,
        learner: &FollowerProgress,
        target: &LeaderOffsets,
        now: Monotonic,
    ) -> bool {
        learner.is_caught_up(target)
            || (self.is_established && learner.keeps_up_at_distance(target, now))
    }

    /// The offsets that a learner must reach to become a voter: all committed records.
    ///
    /// Until its epoch entry is committed, the leader only knows that those records precede the
    /// entry, so it uses the entry's offset. Otherwise a two-replica partition that lost one log
    /// would deadlock, because its leader cannot commit until the learner votes.
    fn promotion_target(&self, store: &Store) -> LeaderOffsets {
        let mut target = store.leader_offsets();
        if !self.is_entry_committed
            && let Some(entry) = store.log.history().last()
        {
            target.high_watermark = target.high_watermark.max(entry.first_offset);
        }
        target
    }

    /// When the leader reports that it cannot commit. Thousands may be creating their logs, and elections would add to that work.
    fn commit_deadline(&self, settings: &ReplicationSettings) -> Monotonic {
        let factor = if self.is_provisional() {
            STARTUP_TIMEOUT_FACTOR
        } else {
            1
        };
        self.committed_at
            .plus_ms(settings.commit_timeout_ms * factor)
    }

    fn waits_for_commit(&self, store: &Store) -> bool {
        !self.is_entry_committed || store.committed() < store.log.end()
    }

    /// The time of the next heartbeat or timeout, if any.
    pub(super) fn next_deadline(
        &self,
        store: &Store,
        reporter: &Reporter,
        settings: &ReplicationSettings,
    ) -> Option<Monotonic> {
        let log = store.leader_offsets();
        let followers = self.followers.iter();
        let stuck = self.commit_deadline(settings);
        let waits = self.waits_for_commit(store) && !reporter.has_reported_stuck();
        followers
            .filter_map(|follower| follower.next_deadline(&log, settings))
            .chain(waits.then_some(stuck))
            .chain(
                self.followers
                    .iter()
                    .filter_map(|follower| follower.copy.resume_at()),
            )
            .chain(self.handover.map(|handover| handover.deadline))
            .min()
    }

    pub(super) fn check_invariants(&self, store: &Store, checker: &mut Checker) {
        let partition = store.partition;
        let end = store.log.end();
        let promised = store.log.promised();
        invariant_eq!(3, self.epoch, store.epoch);
        invariant!(
            3,
            self.epoch <= promised,
            "partition {partition} is led in epoch {}, but has promised {promised}",
            self.epoch
        );
        for follower in checker.walk(&self.followers) {
            follower.check_invariants(checker);
            invariant!(
                3,
                follower.match_offset().is_none_or(|matched| matched <= end),
                "partition {partition} ends at {end}, but has {follower:?}"
            );
            invariant!(
                2,
                follower.log_id != store.log.log_id(),
                "the leader of partition {partition} counts as its own follower"
            );
        }
        invariant_eq!(2, self.quorum, commit_quorum(self.voters));
    }
}

impl Role {
    /// The leader state, if the replica leads a replicated partition.
    pub fn leader(&self) -> Option<&LeaderState> {
        match self {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(super) fn leader_mut(&mut self) -> Option<&mut LeaderState> {
        match self {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// The leader state, if the replica leads `epoch`.
    pub(super) fn leader_of(&mut self, epoch: LeaderEpoch) -> Option<&mut LeaderState> {
        self.leader_mut().filter(|leader| leader.epoch == epoch)
    }

    /// The progress of the other replicas. Empty unless this replica is the leader.
    pub(super) fn followers(&self) -> &[FollowerProgress] {
        self.leader().map_or(&[], |leader| &leader.followers)
    }

    /// Checks that a quorum has responded to the leader within the lease. A sole voter always
    /// passes. So does a provisional leader whose metadata was current within the lease.
    pub(crate) fn check_lease(&self, env: &Environment) -> Result<(), Rejection> {
        let earliest = env.lease_window_start();
        match self.leader() {
            // The followers may not have created their logs yet, so current metadata stands in for their responses.
            Some(leader) if leader.is_provisional() && env.metadata_current_at >= earliest => {
                Ok(())
            }
            Some(leader) if !leader.has_lease(env) => Err(Rejection::NotLeader),
            _ => Ok(()),
        }
    }

    /// Like [`Role::check_lease`], but also requires a recent controller response. Used for
    /// publishes.
    #[inline]
    pub(super) fn check_control_lease(&self, env: &Environment) -> Result<(), Rejection> {
        self.check_lease(env)?;
        if !env.has_control_lease() && self.leads_other_voters() {
            Err(Rejection::NotLeader)
        } else {
            Ok(())
        }
    }

    pub(super) fn leads_other_voters(&self) -> bool {
        self.leader()
            .is_some_and(|leader| leader.has_other_voters())
    }
}

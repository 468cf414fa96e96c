//! The replica's side of an election: promising an epoch, becoming the leader and stepping down.
//!
//! Role changes are level-triggered. The replica reads the metadata again whenever the metadata or
//! its log may have changed, so it does not depend on the timing of any record.

use alloc::boxed::Box;

use super::protocol::Promised;
use super::protocol::follower::FollowerState;
use super::protocol::leader::LeaderState;
use super::protocol::mutations::{Rule, holds};
use super::{PartitionEvent, Replica, Role};
use crate::context::{Context, Environment};
use crate::ids::{IncarnationId, LeaderEpoch, LogId, Offset};
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::{Leadership, Partition};
use crate::rejection::Rejection;

/// Leadership state that must survive reopening a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeadershipEpochs {
    /// The newest epoch that this broker incarnation has led.
    pub last_led: Option<LeaderEpoch>,
    /// The newest epoch assigned by an election. Only for such an epoch does the controller wait
    /// for the epoch entry to commit. A new partition, or one whose sole voter restarted, gets its
    /// leader without an election.
    pub elected: Option<LeaderEpoch>,
}

/// The role that the metadata assigns to a replica in the current leader epoch.
#[derive(Clone, Copy, Debug)]
pub(super) enum TargetRole {
    /// Promise the epoch of an ongoing election.
    Promise,
    /// Lead the epoch.
    Lead,
    /// Lead the epoch. No other replica exists, and the controller expects no report.
    LeadUnreplicated,
    /// Follow the current or future leader.
    Follow,
}

impl TargetRole {
    /// Returns `None` if the metadata does not list the log.
    pub fn new(
        partition: &Partition,
        log_id: LogId,
        epochs: LeadershipEpochs,
        env: &Environment,
    ) -> Option<Self> {
        let assigned = partition.replica_of(log_id)?;
        let is_only_voter = partition.has_sole_voter_on(env.settings.broker);
        let is_own_incarnation =
            |incarnation| incarnation == env.settings.incarnation || !holds(Rule::LeadershipOnce);
        Some(match partition.leadership {
            Leadership::Vacant if assigned.votes.any() || !holds(Rule::ResponseOfLogId) => {
                Self::Promise
            }
            Leadership::Held {
                log_id: leader,
                incarnation,
            } if leader == log_id && (is_only_voter || is_own_incarnation(incarnation)) => {
                let mut others = partition.replicas.iter().filter(|other| !other.marked_lost);
                let has_others = others.any(|other| other.log_id != log_id);
                let was_elected = epochs.elected == Some(partition.leader_epoch);
                match is_only_voter && !has_others && !was_elected {
                    true => Self::LeadUnreplicated,
                    false => Self::Lead,
                }
            }
            _ => Self::Follow,
        })
    }
}

impl Replica {
    /// Schedules [`Replica::reconcile_role`] after the partition's metadata changed.
    pub(super) fn invalidate_role(&mut self, cx: &mut Context) {
        self.is_role_stale = true;
        cx.scheduler.mark_dirty(self.partition);
    }

    /// Handles the metadata record that marks the current epoch entry as committed.
    pub(super) fn on_established(&mut self, cx: &mut Context) {
        if let Some(leader) = self.leader_of(self.metadata(cx.env).leader_epoch) {
            leader.is_established = true;
        }
        self.invalidate_role(cx);
    }

    /// Moves the replica to its target role, as far as the state of its log allows.
    pub(super) fn reconcile_role(&mut self, cx: &mut Context) {
        if !self.is_role_stale || self.log.phase() == LogPhase::Recovering {
            return;
        }
        self.is_role_stale = false;
        let partition = self.metadata(cx.env);
        let (epoch, log_id, end) = (partition.leader_epoch, self.log.log_id(), self.log.end());
        let target = TargetRole::new(partition, log_id, self.leadership_epochs, cx.env);
        match (target, self.leader_of(epoch)) {
            (None, _) => {}
            (Some(TargetRole::Promise), _) => {
                if holds(Rule::FencedLeader) {
                    self.step_down(cx);
                }
                self.begin_promise(epoch);
            }
            (Some(TargetRole::Follow), _) => {
                self.end_election(epoch);
                self.drop_stale_appends(epoch);
                if self.epoch < epoch || self.is_unreplicated() {
                    self.step_down(cx);
                }
            }
            (Some(TargetRole::Lead | TargetRole::LeadUnreplicated), Some(leader)) => {
                leader.sync_followers(log_id, partition, end);
            }
            (Some(TargetRole::Lead), None) => self.is_role_stale = !self.try_become_leader(cx),
            (Some(TargetRole::LeadUnreplicated), None) => {
                self.election_epoch = None;
                self.epoch = epoch;
                self.role = Role::Unreplicated;
                self.notify(PartitionEvent::LeaderReady, cx);
            }
        }
    }

    /// Joins the election for `epoch`. The replica stops accepting older appends, acknowledging and
    /// committing.
    fn begin_promise(&mut self, epoch: LeaderEpoch) {
        if self
            .election_epoch
            .is_none_or(|election_epoch| election_epoch < epoch)
        {
            self.election_epoch = Some(epoch);
            self.epoch = self.epoch.max(epoch);
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.queue.clear();
        }
    }

    /// The epoch of the ongoing election, until its leader is known.
    pub fn election_epoch(&self) -> Option<LeaderEpoch> {
        self.election_epoch
    }

    /// Ends an election for `epoch` or an older one, because `epoch` has started.
    pub(super) fn end_election(&mut self, epoch: LeaderEpoch) {
        self.election_epoch.take_if(|election| *election <= epoch);
    }

    /// Drops queued appends from epochs below `metadata_epoch`, just as new ones are rejected.
    fn drop_stale_appends(&mut self, metadata_epoch: LeaderEpoch) {
        if let Role::Follower(follower) = &mut self.role
            && follower.epoch < metadata_epoch
            && holds(Rule::RecordedPromise)
        {
            follower.queue.clear();
        }
    }

    /// Advances the promise, and returns the report for the controller once it is durable.
    ///
    /// `must_initialize` means that other replicas are initialized, so this log must create its
    /// files before it can promise. The report stays accurate because the log does not change until
    /// the epoch has a leader.
    pub(super) fn poll_promise(
        &mut self,
        incarnation: IncarnationId,
        must_initialize: bool,
        queue: &mut DiskQueue<'_>,
    ) -> Option<Promised> {
        let epoch = self.election_epoch?;
        if self.log.phase() != LogPhase::Ready {
            return None;
        }
        if !self.is_initialized {
            self.make_promise(epoch, queue);
            if must_initialize {
                self.log.initialize(queue);
            }
            return None;
        }
        // A submitted write cannot be canceled.
        let writes_completed = self.log.is_settled() || !holds(Rule::CompletedWrites);
        if !writes_completed {
            return None;
        }
        self.make_promise(epoch, queue);
        let promised = match holds(Rule::DurablePromise) {
            true => self.log.durable_promise(),
            false => self.log.promised(),
        };
        let history_epoch = match holds(Rule::EntryInResponse) {
            true => self.log.durable_epoch(),
            false => self.log.last_record_epoch(),
        };
        let durable_end = match holds(Rule::EndInResponse) {
            true => self.log.durable_end(),
            false => Offset::ZERO,
        };
        // Report a newer promise too, because only an election above it can succeed.
        (promised >= epoch).then_some(Promised {
            epoch: promised,
            incarnation,
            history_epoch,
            durable_end,
        })
    }

    /// Returns whether the replica can lead `epoch`, which the metadata assigns to this log and
    /// incarnation. An uninitialized log has not reported any promise, so it promises here.
    fn prepare_leadership(
        &mut self,
        epoch: LeaderEpoch,
        is_only_voter: bool,
        queue: &mut DiskQueue<'_>,
    ) -> bool {
        let has_led = self.leadership_epochs.last_led >= Some(epoch) && holds(Rule::LeadershipOnce);
        if self.log.phase() != LogPhase::Ready || has_led {
            return false;
        }
        if is_only_voter {
            return self.log.promised() <= epoch;
        }
        if !self.is_initialized {
            self.make_promise(epoch, queue);
            return self.log.promised() == epoch && self.log.end() == self.log.durable_end();
        }
        self.log.promised() == epoch && self.log.durable_promise() == epoch && self.log.is_settled()
    }

    /// Becomes the leader of a replicated partition, writes the epoch entry and starts probing the
    /// followers. Returns `false` if the replica cannot lead yet.
    fn try_become_leader(&mut self, cx: &mut Context) -> bool {
        let partition = self.metadata(cx.env);
        let (epoch, now) = (partition.leader_epoch, cx.now);
        let is_only_voter = partition.has_sole_voter_on(cx.env.settings.broker);
        let queue = cx.disk(self.partition);
        if !self.prepare_leadership(epoch, is_only_voter, queue) {
            return false;
        }
        self.preserve_high_watermark();
        self.election_epoch = None;
        self.leadership_epochs.last_led = Some(epoch);
        self.epoch = epoch;
        self.log.begin_epoch(epoch, queue);
        self.log.initialize(queue);
        let mut leader = LeaderState::new(self.log.log_id(), partition, epoch, self.log.end(), now);
        let was_elected = self.leadership_epochs.elected == Some(epoch);
        leader.is_established = epoch == LeaderEpoch::ZERO || (is_only_voter && !was_elected);
        self.role = Role::Leader(Box::new(leader));
        cx.counters.leaderships_acquired += 1;
        true
    }

    /// Gives up leadership and fails pending requests, so that clients retry on the new leader.
    pub(super) fn step_down(&mut self, cx: &mut Context) {
        if matches!(self.role, Role::Follower(_)) {
            return;
        }
        self.preserve_high_watermark();
        self.role = Role::Follower(Box::new(FollowerState::new(self.log.promised())));
        cx.counters.leaderships_lost += 1;
        if holds(Rule::OwnBatch) {
            self.reject_pending(Rejection::NotLeader, cx);
        }
        self.notify(PartitionEvent::SteppedDown, cx);
    }

    /// Carries the high watermark over a role change.
    fn preserve_high_watermark(&mut self) {
        self.committed = self.high_watermark();
        self.truncation_floor.advance(self.committed, self.epoch);
    }
}

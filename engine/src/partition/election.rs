//! The replica's side of an election: promising an epoch, becoming the leader and stepping down.
//!
//! Role changes are level-triggered. The replica reads the metadata again whenever the metadata or
//! its log may have changed, so it does not depend on the timing of any record.

use alloc::boxed::Box;

use super::follower::FollowerState;
use super::leader::LeaderState;
use super::protocol::Promised;
use super::{PartitionEvent, Replica, Role};
use crate::context::{Context, Environment};
use crate::ids::{LeaderEpoch, LogId, Offset};
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::{Leadership, Partition};
use crate::mutations::{Rule, holds};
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

impl LeadershipEpochs {
    /// Whether this broker incarnation has led `epoch` or a later one.
    pub fn has_led(self, epoch: LeaderEpoch) -> bool {
        self.last_led.is_some_and(|last_led| last_led >= epoch)
    }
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
        // A restarted leader must not resume its epoch. Followers may have batches that it never flushed, and it would
        // assign their offsets again.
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
                if is_only_voter && !has_others && !was_elected {
                    Self::LeadUnreplicated
                } else {
                    Self::Lead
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
        self.end_agreement(cx);
        cx.scheduler.mark_dirty(self.store.partition);
    }

    /// Handles the metadata record that marks the current epoch entry as committed.
    pub(super) fn on_established(&mut self, cx: &mut Context) {
        let epoch = self.store.metadata(cx.env).leader_epoch;
        if let Some(leader) = self.role.leader_of(epoch) {
            leader.set_established(true);
        }
        self.invalidate_role(cx);
    }

    /// Moves the replica to its target role, as far as the state of its log allows.
    pub(super) fn reconcile_role(&mut self, cx: &mut Context) {
        if !self.is_role_stale || self.store.log.phase() == LogPhase::Recovering {
            return;
        }
        self.is_role_stale = false;
        let partition = self.store.metadata(cx.env);
        let epoch = partition.leader_epoch;
        let log_id = self.store.log.log_id();
        let target = TargetRole::new(partition, log_id, self.leadership_epochs, cx.env);
        let leads = matches!(
            target,
            Some(TargetRole::Lead | TargetRole::LeadUnreplicated)
        );
        if leads && self.skips_to_remote_end(epoch, cx) {
            self.is_role_stale = true;
            return;
        }
        match (target, self.role.leader_of(epoch)) {
            (None, _) => {}
            (Some(TargetRole::Promise), _) => {
                if holds(Rule::FencedLeader) {
                    self.step_down(cx);
                }
                // From here on, the replica stops accepting older appends, acknowledging and committing.
                if self.election_epoch.is_none_or(|known| known < epoch) {
                    self.election_epoch = Some(epoch);
                    self.store.epoch = self.store.epoch.max(epoch);
                }
                // Queued appends of the old leader would change the log after the promise has reported its end.
                if let Role::Follower(follower) = &mut self.role {
                    follower.clear_queue();
                }
            }
            (Some(TargetRole::Follow), _) => {
                self.election_epoch.take_if(|election| *election <= epoch);
                // Queued appends from older epochs are dropped, just as new ones are rejected.
                let stale = self
                    .role
                    .follower_mut()
                    .filter(|follower| follower.epoch() < epoch);
                if holds(Rule::RecordedPromise)
                    && let Some(follower) = stale
                {
                    follower.clear_queue();
                }
                if self.store.epoch < epoch || self.is_unreplicated() {
                    self.step_down(cx);
                }
            }
            (Some(TargetRole::Lead | TargetRole::LeadUnreplicated), Some(leader)) => {
                leader.sync_followers(&self.store, partition);
            }
            (Some(TargetRole::Lead), None) => self.is_role_stale = !self.try_become_leader(cx),
            (Some(TargetRole::LeadUnreplicated), None) => {
                self.election_epoch = None;
                self.store.epoch = epoch;
                self.set_role(Role::Unreplicated);
                self.store.notify(PartitionEvent::LeaderReady, cx);
            }
        }
    }

    /// The epoch of the ongoing election, until its leader is known.
    pub fn election_epoch(&self) -> Option<LeaderEpoch> {
        self.election_epoch
    }

    /// Advances the promise, and returns the report for the controller once it is durable.
    ///
    /// If other replicas are initialized, this log must create its files before it can promise. The
    /// report stays accurate because the log does not change until the epoch has a leader.
    pub(super) fn poll_promise(&mut self, cx: &mut Context) -> Option<Promised> {
        let epoch = self.election_epoch?;
        let env = cx.env;
        let queue = cx.disk(self.store.partition);
        if self.store.log.phase() != LogPhase::Ready {
            return None;
        }
        if !self.store.is_initialized() {
            self.store.make_promise(epoch, queue);
            let replicas = &self.store.metadata(env).replicas;
            if replicas.iter().any(|replica| replica.initialized) {
                self.store.log.initialize(queue);
            }
            return None;
        }
        // A submitted write cannot be canceled.
        if !self.store.log.is_settled() && holds(Rule::CompletedWrites) {
            return None;
        }
        self.store.make_promise(epoch, queue);
        let (promised, _) = self.store.durable_state();
        let history_epoch = if holds(Rule::EntryInResponse) {
            self.store.log.durable_epoch()
        } else {
            self.store.log.last_record_epoch()
        };
        let durable_end = if holds(Rule::EndInResponse) {
            self.store.log.durable_end()
        } else {
            Offset::ZERO
        };
        // Report a newer promise too, because only an election above it can succeed.
        (promised >= epoch).then_some(Promised {
            epoch: promised,
            incarnation: env.settings.incarnation,
            history_epoch,
            durable_end,
            log_start: self.store.log.start(),
        })
    }

    /// Whether the log was initialized without having promised the current epoch, which it can then never lead. That happens
    /// if it was assigned the epoch without an election while its creation had failed.
    pub(super) fn has_missed_promise(&self, env: &Environment) -> bool {
        let partition = self.store.metadata(env);
        self.store.log.phase() == LogPhase::Ready
            && self.store.is_initialized()
            && self.store.log.promised() < partition.leader_epoch
            && !partition.has_sole_voter_on(env.settings.broker)
    }

    /// Becomes the leader of a replicated partition, writes the epoch entry and starts probing the
    /// followers. Returns `false` if the replica cannot lead yet.
    fn try_become_leader(&mut self, cx: &mut Context) -> bool {
        let partition = self.store.metadata(cx.env);
        let epoch = partition.leader_epoch;
        let now = cx.now;
        let is_only_voter = partition.has_sole_voter_on(cx.env.settings.broker);
        // The replica has missed a deletion, and must not serve those records again.
        let start = partition
            .elected_log_start
            .unwrap_or_default()
            .min(self.store.log.durable_end());
        if self.store.log.start() < start && holds(Rule::LogStartAdopted) {
            self.store.advance_log_start(start, cx);
            return false;
        }
        let queue = cx.disk(self.store.partition);
        // A log that was reopened after a failed write may have lost batches that followers have in this epoch.
        let has_led = self.leadership_epochs.has_led(epoch) && holds(Rule::LeadershipOnce);
        let promised = self.store.log.promised();
        let log = &self.store.log;
        let can_lead = if log.phase() != LogPhase::Ready || has_led {
            false
        } else if is_only_voter {
            promised <= epoch
        } else if self.store.is_initialized() {
            promised == epoch && log.durable_promise() == epoch && log.is_settled()
        } else {
            // An uninitialized log has not reported any promise, so it promises here.
            self.store.make_promise(epoch, queue);
            self.log().promised() == epoch && self.log().end() == self.log().durable_end()
        };
        if !can_lead {
            return false;
        }
        self.store.preserve_high_watermark();
        self.election_epoch = None;
        self.leadership_epochs.last_led = Some(epoch);
        self.store.epoch = epoch;
        self.store.log.begin_epoch(epoch, queue);
        let mut leader = LeaderState::new(&self.store, partition, now);
        let was_elected = self.leadership_epochs.elected == Some(epoch);
        leader.set_established(
            epoch == partition.established_epoch || (is_only_voter && !was_elected),
        );
        self.set_role(Role::Leader(Box::new(leader)));
        self.initialize_or_defer(cx);
        cx.counters.leaderships_acquired += 1;
        true
    }

    /// Gives up leadership and fails pending requests, so that clients retry on the new leader.
    pub(super) fn step_down(&mut self, cx: &mut Context) {
        if matches!(self.role, Role::Follower(_)) {
            return;
        }
        self.store.preserve_high_watermark();
        let follower = FollowerState::new(self.store.log.promised());
        self.set_role(Role::Follower(Box::new(follower)));
        cx.counters.leaderships_lost += 1;
        // The next leader may put other batches at these offsets, so the high watermark no longer proves that the
        // pending publishes are stored.
        if holds(Rule::OwnBatch) {
            self.reject_pending(Rejection::NotLeader, cx);
        }
        self.store.notify(PartitionEvent::SteppedDown, cx);
    }

    /// Promises and follows `epoch`. The match offset is zero in a new epoch.
    pub(super) fn follow_epoch(&mut self, epoch: LeaderEpoch, queue: &mut dyn DiskQueue) {
        self.election_epoch.take_if(|election| *election <= epoch);
        if self
            .role
            .follower()
            .is_none_or(|follower| follower.epoch() < epoch)
        {
            self.set_role(Role::Follower(Box::new(FollowerState::new(epoch))));
        }
        self.store.epoch = self.store.epoch.max(epoch);
        self.store.make_promise(epoch, queue);
        self.store.log.initialize(queue);
    }

    fn set_role(&mut self, role: Role) {
        self.role = role;
        self.store.set_unreplicated(self.is_unreplicated());
    }
}

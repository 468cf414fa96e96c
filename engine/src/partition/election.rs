//! The replica's side of an election: promising an epoch, becoming the leader and stepping down.

use alloc::boxed::Box;

use super::{Replica, Role};
use crate::ids::{IncarnationId, LeaderEpoch, Offset};
use crate::log::{DiskQueue, LogPhase};
use crate::metadata::Partition;
use crate::partition::protocol::Promised;
use crate::partition::protocol::follower::FollowerState;
use crate::partition::protocol::leader::LeaderState;
use crate::partition::protocol::mutations::{Rule, holds};
use crate::time::Monotonic;

/// Leadership state that must survive reopening a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeadershipEpochs {
    /// The newest epoch that this broker incarnation has led.
    pub last_led: Option<LeaderEpoch>,
    /// The newest epoch assigned by an election.
    pub elected: Option<LeaderEpoch>,
}

impl Replica {
    /// The replica's leadership state in this broker incarnation.
    pub fn leadership_epochs(&self) -> LeadershipEpochs {
        LeadershipEpochs {
            last_led: self.last_led_epoch,
            elected: self.elected_epoch,
        }
    }

    /// Restores leadership state after the log was reopened, so that no epoch is led twice.
    pub fn restore_leadership_epochs(&mut self, leadership_epochs: LeadershipEpochs) {
        self.last_led_epoch = leadership_epochs.last_led;
        self.elected_epoch = leadership_epochs.elected;
    }

    /// Joins the election for `epoch`. The replica stops accepting older appends, acknowledging and
    /// committing.
    pub fn begin_promise(&mut self, epoch: LeaderEpoch) {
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

    /// Ends the election because it has a leader or a newer epoch has started.
    pub fn end_promise(&mut self) {
        self.election_epoch = None;
    }

    /// Drops queued appends from epochs below `metadata_epoch`, just as new ones are rejected.
    pub fn drop_stale_appends(&mut self, metadata_epoch: LeaderEpoch) {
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
    pub fn poll_promise(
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
    pub fn prepare_leadership(
        &mut self,
        epoch: LeaderEpoch,
        is_only_voter: bool,
        queue: &mut DiskQueue<'_>,
    ) -> bool {
        let has_led = self.last_led_epoch >= Some(epoch) && holds(Rule::LeadershipOnce);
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

    /// Becomes the leader of `epoch` in a replicated partition. Writes the epoch entry immediately
    /// and starts probing the followers.
    pub fn become_leader(
        &mut self,
        epoch: LeaderEpoch,
        partition: &Partition,
        now: Monotonic,
        queue: &mut DiskQueue<'_>,
    ) {
        self.preserve_high_watermark();
        self.election_epoch = None;
        self.last_led_epoch = Some(epoch);
        self.epoch = epoch;
        self.log.begin_epoch(epoch, queue);
        self.log.initialize(queue);
        let leader = LeaderState::new(self.log.log_id(), partition, epoch, self.log.end(), now);
        self.role = Role::Leader(Box::new(leader));
    }

    /// Becomes the leader of `epoch` as the only replica.
    pub fn become_unreplicated_leader(&mut self, epoch: LeaderEpoch) {
        self.election_epoch = None;
        self.epoch = epoch;
        self.role = Role::Unreplicated;
    }

    /// Gives up leadership and becomes a follower.
    pub fn step_down(&mut self) {
        if !matches!(self.role, Role::Follower(_)) {
            self.preserve_high_watermark();
            self.role = Role::Follower(Box::new(FollowerState::new(self.log.promised())));
        }
    }

    /// Carries the high watermark over a role change.
    fn preserve_high_watermark(&mut self) {
        self.committed = self.high_watermark();
        self.truncation_floor.advance(self.committed, self.epoch);
    }
}

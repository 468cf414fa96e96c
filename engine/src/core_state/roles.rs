//! Reconciles each replica's role with the metadata.
//!
//! Reconciliation is level-triggered. It reads the image again whenever the image or the log may
//! have changed, so it does not depend on the timing of any record.

use super::CoreState;
use crate::effect::Effects;
use crate::ids::{LeaderEpoch, LogId, PartitionId};
use crate::log::LogPhase;
use crate::metadata::Leadership;
use crate::partition::protocol::mutations::{Rule, holds};
use crate::partition::{MetadataEpochs, queue};
use crate::rejection::Rejection;
use crate::time::Now;

/// The role that the metadata assigns to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetRole {
    /// Promise the epoch of an ongoing election.
    Promise(LeaderEpoch),
    /// Lead the epoch.
    Lead {
        epoch: LeaderEpoch,
        /// No other replica has to promise the epoch or store records.
        is_only_voter: bool,
        /// No other replica exists, and the controller expects no report.
        is_unreplicated: bool,
    },
    /// Follow the current or future leader.
    Follow(LeaderEpoch),
}

impl CoreState {
    /// The partition's epochs according to the metadata.
    pub(super) fn metadata_epochs(&self, id: PartitionId) -> Option<MetadataEpochs> {
        let partition = self.image.partition(id)?;
        Some(MetadataEpochs {
            epoch: partition.leader_epoch,
            loss_epoch: partition.loss_epoch,
        })
    }

    fn target_role(&self, id: PartitionId, log_id: LogId) -> Option<TargetRole> {
        let partition = self.image.partition(id)?;
        let assigned = partition.replica_of(log_id)?;
        let epoch = partition.leader_epoch;
        let is_only_voter = partition.has_sole_voter_on(self.settings.broker);
        let is_own_incarnation =
            |incarnation| incarnation == self.settings.incarnation || !holds(Rule::LeadershipOnce);
        Some(match partition.leadership {
            Leadership::Vacant if assigned.votes.any() || !holds(Rule::ResponseOfLogId) => {
                TargetRole::Promise(epoch)
            }
            Leadership::Held {
                log_id: leader,
                incarnation,
            } if leader == log_id && (is_only_voter || is_own_incarnation(incarnation)) => {
                let mut others = partition.replicas.iter().filter(|other| !other.marked_lost);
                let has_others = others.any(|other| other.log_id != log_id);
                TargetRole::Lead {
                    epoch,
                    is_only_voter,
                    is_unreplicated: is_only_voter && !has_others && !self.was_elected(id, epoch),
                }
            }
            _ => TargetRole::Follow(epoch),
        })
    }

    /// Whether `epoch` was assigned by an election. Only then does the controller wait for the
    /// epoch entry to commit. A new partition, or one whose sole voter restarted, gets its leader
    /// without an election.
    fn was_elected(&self, id: PartitionId, epoch: LeaderEpoch) -> bool {
        let elected_epoch = match (self.replicas.get(&id), self.reopens.get(&id)) {
            (Some(replica), _) => replica.elected_epoch,
            (None, Some(reopen)) => reopen.leadership_epochs.elected,
            (None, None) => None,
        };
        elected_epoch == Some(epoch)
    }

    /// Handles completed elections for these partitions.
    pub(super) fn on_leaders_assigned(&mut self, partitions: &[PartitionId]) {
        for id in partitions {
            let metadata = self.image.partition(*id);
            let Some(epoch) = metadata.map(|metadata| metadata.leader_epoch) else {
                continue;
            };
            if let Some(replica) = self.replicas.get_mut(id) {
                replica.elected_epoch = Some(epoch);
            } else if let Some(reopen) = self.reopens.get_mut(id) {
                reopen.leadership_epochs.elected = Some(epoch);
            }
        }
        self.invalidate_roles(partitions);
    }

    /// Handles the metadata record that marks these partitions' epoch entries as committed.
    pub(super) fn on_established(&mut self, partitions: &[PartitionId]) {
        for id in partitions {
            let metadata = self.image.partition(*id);
            let replica = self.replicas.get_mut(id);
            let leader = replica.and_then(|replica| replica.leader_state_mut());
            if let (Some(metadata), Some(leader)) = (metadata, leader)
                && leader.epoch == metadata.leader_epoch
            {
                leader.is_established = true;
            }
        }
        self.invalidate_roles(partitions);
    }

    /// Whether the local replica is the leader and the only replica in the metadata.
    pub(super) fn is_unreplicated_leader(&self, id: PartitionId, log_id: LogId) -> bool {
        matches!(
            self.target_role(id, log_id),
            Some(TargetRole::Lead {
                is_unreplicated: true,
                ..
            })
        )
    }

    /// Schedules role reconciliation after these partitions' metadata changed.
    pub(super) fn invalidate_roles(&mut self, partitions: &[PartitionId]) {
        for partition in partitions {
            if let Some(replica) = self.replicas.get_mut(partition) {
                replica.is_role_stale = true;
                self.dirty.insert(*partition);
            }
        }
    }

    /// Moves a replica to its target role, as far as the state of its log allows.
    pub(super) fn reconcile_role(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        if !replica.is_role_stale || replica.log.phase() == LogPhase::Recovering {
            return;
        }
        let is_done = match self.target_role(id, replica.log.log_id()) {
            None => true,
            Some(TargetRole::Promise(epoch)) => {
                if holds(Rule::FencedLeader) {
                    self.step_down(id, now, effects);
                }
                self.begin_promise(id, epoch);
                true
            }
            Some(TargetRole::Lead {
                epoch,
                is_only_voter,
                is_unreplicated,
            }) => self.try_become_leader(id, epoch, (is_only_voter, is_unreplicated), now, effects),
            Some(TargetRole::Follow(epoch)) => {
                self.become_follower(id, epoch, now, effects);
                true
            }
        };
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.is_role_stale = !is_done;
        }
    }

    fn begin_promise(&mut self, id: PartitionId, epoch: LeaderEpoch) {
        if let Some(replica) = self.replicas.get_mut(&id) {
            replica.begin_promise(epoch);
        }
    }

    fn become_follower(
        &mut self,
        id: PartitionId,
        epoch: LeaderEpoch,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if replica
            .election_epoch()
            .is_some_and(|promised| promised <= epoch)
        {
            replica.end_promise();
        }
        replica.drop_stale_appends(epoch);
        if replica.epoch() < epoch || replica.is_unreplicated() {
            self.step_down(id, now, effects);
        }
    }

    /// Returns `false` if the replica cannot lead yet.
    fn try_become_leader(
        &mut self,
        id: PartitionId,
        epoch: LeaderEpoch,
        (is_only_voter, is_unreplicated): (bool, bool),
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let is_established =
            epoch == LeaderEpoch::ZERO || (is_only_voter && !self.was_elected(id, epoch));
        let Some(partition) = self.image.partition(id) else {
            return true;
        };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return true;
        };
        let end = replica.log.end();
        let log_id = replica.log.log_id();
        if let Some(leader) = replica
            .leader_state_mut()
            .filter(|state| state.epoch == epoch)
        {
            leader.sync_followers(log_id, partition, end);
            return true;
        }
        if is_unreplicated {
            replica.become_unreplicated_leader(epoch);
            self.load_coordinator_if_leader(id, now, effects);
            return true;
        }
        let mut disk = queue(&mut self.operations, effects);
        if !replica.prepare_leadership(epoch, is_only_voter, &mut disk) {
            return false;
        }
        replica.become_leader(epoch, partition, now.monotonic, &mut disk);
        if let Some(leader) = replica.leader_state_mut() {
            leader.is_established = is_established;
        }
        self.counters.leaderships_acquired += 1;
        true
    }

    /// Gives up leadership and fails pending requests, so that clients retry on the new leader.
    pub(super) fn step_down(&mut self, id: PartitionId, now: Now, effects: &mut Effects) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if replica.follower_state().is_some() {
            return;
        }
        replica.step_down();
        self.counters.leaderships_lost += 1;
        if holds(Rule::OwnBatch) {
            self.reject_pending(id, Rejection::NotLeader, now, effects);
        }
        self.unload_coordinator(id, effects);
        self.release_fetches(id, now, effects);
    }
}

//! Applies elections and replica set changes to the image (`docs/replication.md`).
//!
//! Preconditions are checked when a record is applied. A record for many partitions skips those
//! whose preconditions no longer hold.
//!
//! Invariants:
//! 1. A leader epoch never decreases and is assigned at most one leader.
//! 2. The elected set is the established set or the pending set. If no set is pending, it may also
//!    differ from the established set by one added, removed or replaced voter.
//! 3. A set that has had a leader stays pending until a later epoch is established, regardless of
//!    elections in between.
//! 4. Every set is one that [`Image::allows_voters`].
//! 5. A log that is marked lost never becomes leader, and an election that may have counted its
//!    promise assigns no leader.
//! 6. A retiring replica has no successor.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::ids::{BrokerId, LeaderEpoch, LogId, PartitionId};
use corelog_base::mutations::{Rule, holds};

use crate::image::{Image, Partition, Replica};
use crate::record::{ElectionStarted, LeaderAssigned, LossAccepted, ReplicaAssignment};
use crate::votes::{Leadership, VoterSet, Votes};
use crate::{Applied, ApplyError, REPLICAS_MAX, REPLICAS_TOTAL_MAX};

impl Image {
    pub(super) fn start_elections(&mut self, elections: &[ElectionStarted]) -> Applied {
        let mut changed = Vec::new();
        for election in elections {
            if !self.may_elect(election) {
                continue;
            }
            if let Some(partition) = self.partition_mut(election.partition) {
                partition.leader_epoch = election.epoch;
                partition.leadership = Leadership::Vacant;
                for replica in &mut partition.replicas {
                    replica.votes.elected = election.voters.contains(&replica.log_id);
                }
                changed.push(election.partition);
            }
        }
        Applied::Elections(changed)
    }

    /// Whether the image allows `election` to start.
    pub fn may_elect(&self, election: &ElectionStarted) -> bool {
        let Some(partition) = self.partition(election.partition) else {
            return false;
        };
        let proposed: BTreeSet<LogId> = election.voters.iter().copied().collect();
        let set =
            |set| -> BTreeSet<LogId> { partition.voters(set).map(|voter| voter.log_id).collect() };
        let established = set(VoterSet::Established);
        let assigned = set(VoterSet::Assigned);
        let is_known = proposed == established || proposed == assigned;
        // A joining log must be initialized, or it could not promise. A successor must not vote
        // alongside the voter it replaces, and a replaced voter must not rejoin.
        let may_join = |log: &LogId| {
            let is_eligible = |replica: &&Replica| {
                let keeps_replaced_voter =
                    replica.replaces.is_some_and(|log| proposed.contains(&log));
                let mut voters = partition.voters(VoterSet::Established);
                !keeps_replaced_voter && voters.all(|voter| voter.replaces != Some(replica.log_id))
            };
            let replica = partition.replica_of(*log);
            let replica = replica.filter(|replica| replica.initialized && !replica.marked_lost);
            replica.is_some_and(|replica| is_eligible(&replica))
        };
        let may_change = !partition.is_pending() || !holds(Rule::OneChange);
        let is_single_change = may_change
            && proposed.len() <= REPLICAS_MAX
            && proposed.difference(&established).count() <= 1
            && established.difference(&proposed).count() <= 1
            && proposed.difference(&established).all(may_join)
            && self.are_spread(election.partition, partition, &proposed);
        election.epoch > partition.leader_epoch
            && election.epoch.0 <= i32::MAX as u32
            && !proposed.is_empty()
            && proposed.len() == election.voters.len()
            && (is_known || is_single_change)
    }

    fn are_spread(&self, id: PartitionId, partition: &Partition, logs: &BTreeSet<LogId>) -> bool {
        let broker_of = |log: &LogId| Some(partition.replica_of(*log)?.broker);
        let brokers: Option<Vec<BrokerId>> = logs.iter().map(broker_of).collect();
        brokers.is_some_and(|brokers| self.allows_voters(id.topic, partition, &brokers))
    }

    /// A partition that would have too many voters in `zone` if `broker` moved there. `None`
    /// if the broker is already in that zone.
    pub(super) fn find_zone_conflict(&self, zone: &str, broker: BrokerId) -> Option<PartitionId> {
        if self.zone_of(broker)? == zone {
            return None;
        }
        self.partitions()
            .find(|(id, partition)| !self.allows_zone_change(id.topic, partition, broker, zone))
            .map(|(id, _)| id)
    }

    pub(super) fn assign_leaders(&mut self, assigned: &[LeaderAssigned]) -> Applied {
        let mut changed = Vec::new();
        for leader in assigned {
            let is_current_incarnation = self
                .broker(leader.broker)
                .is_some_and(|broker| broker.incarnation == Some(leader.incarnation));
            let Some(partition) = self.partition_mut(leader.partition) else {
                continue;
            };
            let may_lead = |replica: &Replica| {
                replica.votes.elected && !replica.marked_lost && replica.broker == leader.broker
            };
            // An uninitialized log has not promised or acknowledged anything.
            let is_promised = !leader.without_promises
                || partition
                    .replicas
                    .iter()
                    .all(|replica| !replica.initialized);
            let is_electing = partition.leader_epoch == leader.epoch
                && partition.leadership == Leadership::Vacant;
            let is_valid = is_current_incarnation
                && is_promised
                && (is_electing || !holds(Rule::CheckedOnApply))
                && !partition.is_election_invalidated()
                && partition.replica_of(leader.log_id).is_some_and(may_lead);
            if is_valid {
                let previous = core::mem::replace(&mut partition.leader, leader.broker);
                partition.leadership = Leadership::Held {
                    log_id: leader.log_id,
                    incarnation: leader.incarnation,
                };
                partition.elected_log_start = leader.log_start;
                let mut replicas = partition.replicas.iter();
                let changes_voters =
                    replicas.any(|replica| replica.votes.elected != replica.votes.established);
                if changes_voters || !holds(Rule::PendingThoughWithdrawn) {
                    for replica in &mut partition.replicas {
                        replica.votes.assigned = replica.votes.elected;
                    }
                }
                self.transfer_leader_count(previous, leader.broker);
                changed.push(leader.partition);
            }
        }
        Applied::Leaders(changed)
    }

    pub(super) fn establish_epochs(&mut self, epochs: &[(PartitionId, LeaderEpoch)]) -> Applied {
        let mut changed = Vec::new();
        for (id, epoch) in epochs {
            let Some(partition) = self.partition_mut(*id) else {
                continue;
            };
            let is_new = partition.established_epoch < *epoch;
            if is_new
                && partition.leader_epoch == *epoch
                && partition.leadership != Leadership::Vacant
            {
                partition.established_epoch = *epoch;
                partition.elected_log_start = None;
                for replica in &mut partition.replicas {
                    replica.votes.established = replica.votes.elected;
                    replica.votes.assigned = replica.votes.elected;
                }
                changed.push(*id);
            }
        }
        Applied::Established(changed)
    }

    /// Adds a learner.
    pub(super) fn add_replica(
        &mut self,
        id: PartitionId,
        added: &ReplicaAssignment,
        replaces: Option<LogId>,
    ) -> Result<Applied, ApplyError> {
        let has_core = self
            .broker(added.broker)
            .is_some_and(|broker| added.core.0 < broker.cores());
        let partition = self.partition(id);
        let partition = partition.ok_or(ApplyError::UnknownPartition(id))?;
        // A replica can have only one successor.
        let is_replaceable = |log| {
            let mut replicas = partition.replicas.iter();
            partition.replica_of(log).is_some()
                && replicas.all(|other| other.replaces != Some(log) || other.marked_lost)
        };
        let is_valid = has_core
            && partition.replicas.len() < REPLICAS_TOTAL_MAX
            && replaces.is_none_or(is_replaceable)
            && partition.replica_on(added.broker).is_none()
            && partition
                .core_on(added.broker)
                .is_none_or(|core| core == added.core)
            && partition.replica_of(added.log_id).is_none();
        if !is_valid {
            return Err(ApplyError::InvalidReplica(id, added.broker, added.core));
        }
        if let Some(partition) = self.partition_mut(id) {
            let learner = Replica {
                votes: Votes::default(),
                replaces,
                ..Replica::voter(added)
            };
            let mut replicas = core::mem::take(&mut partition.replicas).into_vec();
            for replica in &mut replicas {
                replica.retiring &= Some(replica.log_id) != replaces;
            }
            replicas.push(learner);
            partition.replicas = replicas.into_boxed_slice();
        }
        if let Some(count) = self.core_count_mut(added.broker, added.core) {
            *count += 1;
        }
        Ok(Applied::Replicas(id))
    }

    /// Sets the replica order and the retiring voters. The durability is checked again here because the topic or the
    /// replica set may have changed since the record was planned.
    pub(super) fn reassign(
        &mut self,
        id: PartitionId,
        order: &[BrokerId],
        retiring: &[LogId],
        lowers_durability: bool,
    ) -> Result<Applied, ApplyError> {
        let found = self.topic(id.topic).zip(self.partition(id));
        let (topic, partition) = found.ok_or(ApplyError::UnknownPartition(id))?;
        let durability = if lowers_durability {
            topic.lowest_durability()
        } else {
            topic.settings.durability
        };
        let required = durability.min_replicas();
        let may_retire = |log: &LogId| {
            let is_settled =
                |replica: &Replica| replica.votes == Votes::ALL && replica.replaces.is_none();
            partition.replica_of(*log).is_some_and(is_settled)
                && partition
                    .replicas
                    .iter()
                    .all(|other| other.replaces != Some(*log))
        };
        let mut changed = partition.clone();
        for voter in changed
            .replicas
            .iter_mut()
            .filter(|replica| replica.votes.any())
        {
            voter.retiring = retiring.contains(&voter.log_id);
        }
        if !retiring.iter().all(may_retire)
            || (!retiring.is_empty() && changed.replication_factor() < required)
        {
            return Err(ApplyError::InvalidRetirement {
                partition: id,
                retiring: retiring.to_vec(),
                required,
            });
        }
        let rank = |replica: &Replica| order.iter().position(|broker| *broker == replica.broker);
        changed
            .replicas
            .sort_by_key(|replica| rank(replica).unwrap_or(usize::MAX));
        let lowered = if durability == topic.settings.durability {
            Applied::Nothing
        } else {
            let mut settings = topic.settings.clone();
            settings.durability = durability;
            self.change_topic(id.topic, topic.tag(), &settings, &[])?
        };
        if let Some(partition) = self.partition_mut(id) {
            *partition = changed;
        }
        let parts = [lowered.parts(), &[Applied::Replicas(id)]].concat();
        Ok(Applied::from_parts(parts))
    }

    /// Removes a replica, which must not be a voter.
    pub(super) fn remove_replica(
        &mut self,
        id: PartitionId,
        log_id: LogId,
    ) -> Result<Applied, ApplyError> {
        let partition = self.partition_mut(id);
        let partition = partition.ok_or(ApplyError::UnknownPartition(id))?;
        let replica = partition.replica_of(log_id).copied();
        let replica = replica.ok_or(ApplyError::UnknownLog(id, log_id))?;
        if replica.votes.any() {
            return Err(ApplyError::ReplicaIsVoter(id, log_id));
        }
        let mut replicas = core::mem::take(&mut partition.replicas).into_vec();
        replicas.retain(|replica| replica.log_id != log_id);
        for successor in &mut replicas {
            successor.replaces = successor.replaces.filter(|previous| *previous != log_id);
        }
        partition.replicas = replicas.into_boxed_slice();
        if !replica.marked_lost {
            partition.add_former_core(&replica);
            self.release_core(&replica);
        }
        Ok(Applied::Replicas(id))
    }

    /// Excludes a log that lost durable state from all quorums. An election in progress may have
    /// counted its promise, so the election restarts in a new epoch.
    pub(super) fn mark_log_lost(
        &mut self,
        id: PartitionId,
        log_id: LogId,
        keeps_last_voter: bool,
    ) -> Result<Applied, ApplyError> {
        let partition = self.partition_mut(id);
        let partition = partition.ok_or(ApplyError::UnknownPartition(id))?;
        let is_last_voter = partition.replica_of(log_id).is_some_and(|replica| {
            replica.votes.any()
                && !replica.marked_lost
                && !partition.has_voter_besides(replica.broker)
        });
        if keeps_last_voter && is_last_voter {
            return Err(ApplyError::LastVoter(id, log_id));
        }
        let mut replicas = partition.replicas.iter_mut();
        let replica = replicas.find(|replica| replica.log_id == log_id);
        let replica = replica.ok_or(ApplyError::UnknownLog(id, log_id))?;
        if replica.marked_lost {
            return Ok(Applied::Nothing);
        }
        replica.marked_lost = true;
        let replica = *replica;
        partition.add_former_core(&replica);
        let is_voter = replica.votes.established || replica.votes.assigned;
        let restarts_election = is_voter && partition.leadership == Leadership::Vacant;
        if restarts_election {
            let next = (partition.leader_epoch.0 + 1).min(i32::MAX as u32);
            partition.leader_epoch = LeaderEpoch(next);
        }
        self.release_core(&replica);
        if restarts_election {
            return Ok(Applied::Elections(alloc::vec![id]));
        }
        Ok(Applied::Replicas(id))
    }

    fn release_core(&mut self, replica: &Replica) {
        if let Some(count) = self.core_count_mut(replica.broker, replica.core) {
            *count -= 1;
        }
    }

    pub(super) fn transfer_leader_count(&mut self, previous: BrokerId, leader: BrokerId) {
        for (broker, delta) in [(previous, -1), (leader, 1)] {
            if let Some(leader_count) = self.leader_count_mut(broker) {
                *leader_count = leader_count.saturating_add_signed(delta);
            }
        }
    }

    /// Forces a new voter set. This bypasses the protocol's safety rules, so it requires an
    /// explicit command and is recorded permanently in `loss_epoch`.
    pub(super) fn accept_loss(&mut self, loss: &LossAccepted) -> Result<Applied, ApplyError> {
        let id = loss.partition;
        let partition = self.partition(id);
        let partition = partition.ok_or(ApplyError::UnknownPartition(id))?;
        let proposed: BTreeSet<LogId> = loss.voters.iter().copied().collect();
        let is_intact = |log: &LogId| {
            partition
                .replica_of(*log)
                .is_some_and(|replica| !replica.marked_lost)
        };
        let is_valid = loss.epoch > partition.leader_epoch
            && loss.epoch.0 <= i32::MAX as u32
            && (1..=REPLICAS_MAX).contains(&proposed.len())
            && proposed.len() == loss.voters.len()
            && proposed.iter().all(is_intact)
            && self.are_spread(id, partition, &proposed);
        if !is_valid {
            return Err(ApplyError::InvalidRecovery(
                id,
                loss.epoch,
                loss.voters.clone(),
            ));
        }
        if let Some(partition) = self.partition_mut(id) {
            partition.leader_epoch = loss.epoch;
            partition.leadership = Leadership::Vacant;
            partition.loss_epoch = Some(loss.epoch);
            for replica in &mut partition.replicas {
                let is_voter = proposed.contains(&replica.log_id);
                replica.votes = if is_voter {
                    Votes::ALL
                } else {
                    Votes::default()
                };
                replica.retiring &= !is_voter;
                // A replica that remains a voter is no longer being replaced.
                replica.replaces = replica.replaces.filter(|log| !proposed.contains(log));
            }
        }
        Ok(Applied::Elections(alloc::vec![id]))
    }

    pub(super) fn partition_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        let topic = self.topics.get_mut(&id.topic)?;
        topic.partitions.get_mut(id.partition.0 as usize)
    }
}

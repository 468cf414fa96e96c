//! How elections and changes of replica sets change the image (`docs/REPLICATION.md`).
//!
//! A record about many partitions changes those that it still fits, and passes over the others: its condition
//! is judged here, where it is applied, not where it was decided.
//!
//! Invariants:
//! 1. An epoch on record never falls, and is given a leader once.
//! 2. The elected set is the established one, the pending one or, while nothing is pending, another by one
//!    voter added, removed or replaced.
//! 3. A set that has had a leader stays pending until a later epoch is established, whatever was elected since.
//! 4. No set has two voters in a zone.
//! 5. A log that is struck is never appointed, nor is a leader whose election may have counted its answer.
//! 6. A retiring replica has no successor.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::apply::{Applied, ApplyError};
use super::election_records::{ElectionBegun, LeaderAppointed, LossAccepted};
use super::image::{Image, Partition, Replica};
use super::record::ReplicaAssignment;
use super::votes::{Office, VoterSet, Votes};
use super::{PRODUCERS_RAISED_MAX, REPLICAS_KEPT_MAX, REPLICAS_MAX};
use crate::identity::{BrokerId, LeaderEpoch, LogId, PartitionId, Producer};
use crate::replication::rules::{Rule, holds};

impl Image {
    pub(super) fn begin_elections(&mut self, begun: &[ElectionBegun]) -> Applied {
        let mut changed = Vec::new();
        for election in begun {
            if !self.may_elect(election) {
                continue;
            }
            if let Some(partition) = self.partition_mut(election.partition) {
                partition.leader_epoch = election.epoch;
                partition.office = Office::Vacant;
                for replica in &mut partition.replicas {
                    replica.votes.elected = election.voters.contains(&replica.log_id);
                }
                changed.push(election.partition);
            }
        }
        Applied::Elections(changed)
    }

    /// Whether an election may begin, as far as the records say.
    pub fn may_elect(&self, election: &ElectionBegun) -> bool {
        let Some(partition) = self.partition(election.partition) else {
            return false;
        };
        let wanted: BTreeSet<LogId> = election.voters.iter().copied().collect();
        let set =
            |set| -> BTreeSet<LogId> { partition.voters(set).map(|voter| voter.log_id).collect() };
        let (established, appointed) = (set(VoterSet::Established), set(VoterSet::Appointed));
        let is_known = wanted == established || wanted == appointed;
        // A log that has begun holds what it was taught; one that has not could not even promise. A learner comes
        // in the place of the one it replaces, not beside it, and a voter that was replaced does not come back.
        let may_join = |log: &LogId| {
            let has_place = |replica: &&Replica| {
                let is_beside = replica.replaces.is_some_and(|log| wanted.contains(&log));
                let mut voters = partition.voters(VoterSet::Established);
                !is_beside && voters.all(|voter| voter.replaces != Some(replica.log_id))
            };
            let replica = partition.replica_of(*log);
            let replica = replica.filter(|replica| replica.begun && !replica.struck);
            replica.is_some_and(|replica| has_place(&replica))
        };
        let is_free = !partition.is_pending() || !holds(Rule::OneChange);
        let is_one_step = is_free
            && wanted.len() <= REPLICAS_MAX
            && wanted.difference(&established).count() <= 1
            && established.difference(&wanted).count() <= 1
            && wanted.difference(&established).all(may_join)
            && self.stand_in_different_zones(partition, &wanted);
        election.epoch > partition.leader_epoch
            && election.epoch.0 <= i32::MAX as u32
            && !wanted.is_empty()
            && wanted.len() == election.voters.len()
            && (is_known || is_one_step)
    }

    fn stand_in_different_zones(&self, partition: &Partition, logs: &BTreeSet<LogId>) -> bool {
        let zone_of = |log: &LogId| {
            let replica = partition.replica_of(*log)?;
            Some(self.broker(replica.broker)?.zone.as_str())
        };
        let zones: BTreeSet<Option<&str>> = logs.iter().map(zone_of).collect();
        zones.len() == logs.len() && !zones.contains(&None)
    }

    /// A partition in one of whose sets `broker` votes beside another broker of `zone`. None if the broker
    /// stands there already.
    pub(super) fn partition_with_voter_in(
        &self,
        zone: &str,
        broker: BrokerId,
    ) -> Option<PartitionId> {
        let known = self.broker(broker)?;
        if known.zone == zone {
            return None;
        }
        let stands_there = |other: &Replica| {
            let other = self.broker(other.broker);
            other.is_some_and(|other| other.zone == zone)
        };
        let meets = |partition: &Partition| {
            let mut own = partition.replicas.iter().filter(|own| own.broker == broker);
            own.any(|own| {
                let mut others = partition.replicas.iter();
                others.any(|other| {
                    other.broker != broker && own.votes.meet(other.votes) && stands_there(other)
                })
            })
        };
        self.partitions()
            .find(|(_, partition)| meets(partition))
            .map(|(id, _)| id)
    }

    pub(super) fn appoint_leaders(&mut self, appointed: &[LeaderAppointed]) -> Applied {
        let mut changed = Vec::new();
        for leader in appointed {
            let runs = self
                .broker(leader.broker)
                .is_some_and(|broker| broker.process == Some(leader.process));
            let Some(partition) = self.partition_mut(leader.partition) else {
                continue;
            };
            let may_lead = |replica: &Replica| {
                replica.votes.elected && !replica.struck && replica.broker == leader.broker
            };
            // Whoever has not begun has promised and acknowledged nothing yet.
            let is_promised =
                !leader.without_promises || partition.replicas.iter().all(|replica| !replica.begun);
            let is_electing =
                partition.leader_epoch == leader.epoch && partition.office == Office::Vacant;
            let fits = runs
                && is_promised
                && (is_electing || !holds(Rule::JudgedWhereApplied))
                && !partition.is_election_spoilt()
                && partition.replica_of(leader.log_id).is_some_and(may_lead);
            if fits {
                let former = core::mem::replace(&mut partition.leader, leader.broker);
                partition.office = Office::Held {
                    log_id: leader.log_id,
                    process: leader.process,
                };
                let mut replicas = partition.replicas.iter();
                let is_other = replicas.any(|one| one.votes.elected != one.votes.established);
                if is_other || !holds(Rule::PendingThoughWithdrawn) {
                    for replica in &mut partition.replicas {
                        replica.votes.appointed = replica.votes.elected;
                    }
                }
                self.count_lead(former, leader.broker);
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
            if is_new && partition.leader_epoch == *epoch && partition.office != Office::Vacant {
                partition.established_epoch = *epoch;
                for replica in &mut partition.replicas {
                    replica.votes.established = replica.votes.elected;
                    replica.votes.appointed = replica.votes.elected;
                }
                changed.push(*id);
            }
        }
        Applied::Established(changed)
    }

    /// A learner: it has the log's id from now on, and no vote.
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
        let partition = partition.ok_or(ApplyError::PartitionUnknown(id))?;
        // Two learners for one place could never both have it.
        let is_free = |log| {
            let mut replicas = partition.replicas.iter();
            partition.replica_of(log).is_some()
                && replicas.all(|other| other.replaces != Some(log) || other.struck)
        };
        let fits = has_core
            && partition.replicas.len() < REPLICAS_KEPT_MAX
            && replaces.is_none_or(is_free)
            && partition.replica_on(added.broker).is_none()
            && partition
                .core_on(added.broker)
                .is_none_or(|core| core == added.core)
            && partition.replica_of(added.log_id).is_none();
        if !fits {
            return Err(ApplyError::AssignmentImpossible(id.topic));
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
    ) -> Result<Applied, ApplyError> {
        let required = self
            .topic(id.topic)
            .map(|topic| topic.settings.durability.min_replicas());
        let found = self.partition_mut(id).zip(required);
        let (partition, required) = found.ok_or(ApplyError::PartitionUnknown(id))?;
        let may_retire = |log: &LogId| {
            let is_settled = |one: &Replica| one.votes == Votes::ALL && one.replaces.is_none();
            partition.replica_of(*log).is_some_and(is_settled)
                && partition
                    .replicas
                    .iter()
                    .all(|other| other.replaces != Some(*log))
        };
        let mut changed = partition.clone();
        for voter in changed.replicas.iter_mut().filter(|one| one.votes.any()) {
            voter.retiring = retiring.contains(&voter.log_id);
        }
        if !retiring.iter().all(may_retire) || (!retiring.is_empty() && changed.places() < required)
        {
            return Err(ApplyError::AssignmentImpossible(id.topic));
        }
        let rank = |one: &Replica| order.iter().position(|broker| *broker == one.broker);
        changed
            .replicas
            .sort_by_key(|one| rank(one).unwrap_or(usize::MAX));
        *partition = changed;
        Ok(Applied::Replicas(id))
    }

    /// Only a replica without a vote goes.
    pub(super) fn remove_replica(
        &mut self,
        id: PartitionId,
        log_id: LogId,
    ) -> Result<Applied, ApplyError> {
        let partition = self.partition_mut(id);
        let partition = partition.ok_or(ApplyError::PartitionUnknown(id))?;
        let replica = partition.replica_of(log_id).copied();
        let replica = replica.ok_or(ApplyError::LogUnknown(id, log_id))?;
        if replica.votes.any() {
            return Err(ApplyError::LogVotes(id, log_id));
        }
        let mut replicas = core::mem::take(&mut partition.replicas).into_vec();
        replicas.retain(|replica| replica.log_id != log_id);
        for successor in &mut replicas {
            successor.replaces = successor.replaces.filter(|former| *former != log_id);
        }
        partition.replicas = replicas.into_boxed_slice();
        if !replica.struck {
            partition.note_former(&replica);
            self.release_core(&replica);
        }
        Ok(Applied::Replicas(id))
    }

    /// The log has forgotten something that it had promised: it counts nowhere any more. An election that is
    /// under way may have counted its answer, so it goes on in another epoch, with other promises.
    pub(super) fn strike_log(
        &mut self,
        id: PartitionId,
        log_id: LogId,
    ) -> Result<Applied, ApplyError> {
        let partition = self.partition_mut(id);
        let partition = partition.ok_or(ApplyError::PartitionUnknown(id))?;
        let mut replicas = partition.replicas.iter_mut();
        let replica = replicas.find(|replica| replica.log_id == log_id);
        let replica = replica.ok_or(ApplyError::LogUnknown(id, log_id))?;
        if replica.struck {
            return Ok(Applied::Nothing);
        }
        replica.struck = true;
        let replica = *replica;
        partition.note_former(&replica);
        let counts = replica.votes.established || replica.votes.appointed;
        let is_void = counts && partition.office == Office::Vacant;
        if is_void {
            let next = (partition.leader_epoch.0 + 1).min(i32::MAX as u32);
            partition.leader_epoch = LeaderEpoch(next);
        }
        self.release_core(&replica);
        if is_void {
            return Ok(Applied::Elections(alloc::vec![id]));
        }
        Ok(Applied::Replicas(id))
    }

    fn release_core(&mut self, replica: &Replica) {
        if let Some(count) = self.core_count_mut(replica.broker, replica.core) {
            *count -= 1;
        }
    }

    pub(super) fn count_lead(&mut self, former: BrokerId, leader: BrokerId) {
        for (broker, step) in [(former, -1), (leader, 1)] {
            if let Some(leads) = self.lead_count_mut(broker) {
                *leads = leads.saturating_add_signed(step);
            }
        }
    }

    /// The one change that the protocol does not hold safe: it is asked for by name, and marked for good.
    pub(super) fn accept_loss(&mut self, loss: &LossAccepted) -> Result<Applied, ApplyError> {
        let id = loss.partition;
        let partition = self.partition(id);
        let partition = partition.ok_or(ApplyError::PartitionUnknown(id))?;
        let wanted: BTreeSet<LogId> = loss.voters.iter().copied().collect();
        let is_there = |log: &LogId| {
            partition
                .replica_of(*log)
                .is_some_and(|replica| !replica.struck)
        };
        let fits = loss.epoch > partition.leader_epoch
            && loss.epoch.0 <= i32::MAX as u32
            && (1..=REPLICAS_MAX).contains(&wanted.len())
            && wanted.len() == loss.voters.len()
            && wanted.iter().all(is_there)
            && self.stand_in_different_zones(partition, &wanted);
        if !fits {
            return Err(ApplyError::AssignmentImpossible(id.topic));
        }
        if let Some(partition) = self.partition_mut(id) {
            partition.leader_epoch = loss.epoch;
            partition.office = Office::Vacant;
            partition.loss_epoch = Some(loss.epoch);
            for replica in &mut partition.replicas {
                let votes = wanted.contains(&replica.log_id);
                replica.votes = if votes { Votes::ALL } else { Votes::default() };
                replica.retiring &= !votes;
                // Whoever votes beside its former self has a place of its own.
                replica.replaces = replica.replaces.filter(|log| !wanted.contains(log));
            }
        }
        Ok(Applied::Elections(alloc::vec![id]))
    }

    /// A producer's epochs are counted here, so that no two brokers give out the same one.
    pub(super) fn raise_producer(&mut self, raised: Producer) -> Result<Applied, ApplyError> {
        let is_granted = raised.id < self.next_producer_id;
        let known = self.raised_producers.get(&raised.id);
        if !is_granted || known.is_some_and(|known| *known >= raised.epoch) {
            return Err(ApplyError::ProducerIdsTaken {
                next: self.next_producer_id,
            });
        }
        self.raised_producers.insert(raised.id, raised.epoch);
        // Ids grow, so the smallest is the one that was given out first.
        while self.raised_producers.len() > PRODUCERS_RAISED_MAX {
            self.raised_producers.pop_first();
        }
        Ok(Applied::ProducerRaised(raised))
    }

    fn partition_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        let topic = self.topics.get_mut(&id.topic)?;
        topic.partitions.get_mut(id.partition.0 as usize)
    }
}

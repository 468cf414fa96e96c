//! Batches the decisions of one pass, so that one record covers many partitions.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::placement::{BrokerUsage, Need, Obstacle, Occupancy, Vacancy};
use super::promotion_pace::PromotionPace;
use super::protocol::ControllerEffect;
use super::view::View;
use super::waiting::WaitingPlacements;
use crate::ids::{BrokerId, LeaderEpoch, LogId, PartitionId, RandomId};
use crate::metadata::{
    ElectionStarted, LeaderAssigned, MetadataRecord, Replica, ReplicaAssignment,
};
use crate::partition::protocol::ControlRequest;
use crate::rejection::DetailedRejection;

/// Keeps an entry of the metadata log within a few hundred kilobytes.
pub(super) const PARTITIONS_PER_RECORD_MAX: usize = 4_000;

/// The decisions of one pass.
pub(super) struct Decisions<'a> {
    random_id: RandomId<'a>,
    /// Includes the replicas and leaders that this pass has chosen.
    pub(super) occupancy: Occupancy<'a>,
    /// How many more partitions may get a learner.
    pub(super) learners_left: usize,
    /// Outlasts the pass.
    pub(super) waiting: WaitingPlacements,
    /// Also outlasts the pass.
    pub(super) promotions: PromotionPace,
    /// For each election that has ended or timed out, the broker that was meant to win it and whether that has promised the epoch.
    pub(super) preferred_leaders: Vec<(BrokerId, bool)>,
    elections: Vec<ElectionStarted>,
    /// Elections of empty partitions, whose leaders are assigned in the same entry.
    immediate: Vec<(ElectionStarted, LeaderAssigned)>,
    leaders: Vec<LeaderAssigned>,
    established: Vec<(PartitionId, LeaderEpoch)>,
    effects: Vec<ControllerEffect>,
}

impl<'a> Decisions<'a> {
    pub(super) fn new(
        occupancy: Occupancy<'a>,
        learners_left: usize,
        random_id: RandomId<'a>,
    ) -> Self {
        Self {
            random_id,
            occupancy,
            learners_left,
            waiting: WaitingPlacements::default(),
            promotions: PromotionPace::default(),
            preferred_leaders: Vec::new(),
            elections: Vec::new(),
            immediate: Vec::new(),
            leaders: Vec::new(),
            established: Vec::new(),
            effects: Vec::new(),
        }
    }

    pub(super) fn elect(&mut self, election: ElectionStarted) {
        self.elections.push(election);
    }

    pub(super) fn elect_immediately(&mut self, election: ElectionStarted, leader: LeaderAssigned) {
        self.immediate.push((election, leader));
    }

    pub(super) fn assign_leader(&mut self, leader: LeaderAssigned) {
        self.leaders.push(leader);
    }

    pub(super) fn establish(&mut self, partition: PartitionId, epoch: LeaderEpoch) {
        self.established.push((partition, epoch));
    }

    /// Proposes records for one partition or broker as a separate entry, which succeeds or fails
    /// independently.
    pub(super) fn propose(&mut self, records: Vec<MetadataRecord>) {
        self.effects.push(ControllerEffect::Propose(records));
    }

    pub(super) fn send_request(
        &mut self,
        replica: &Replica,
        partition: PartitionId,
        request: ControlRequest,
    ) {
        self.effects.push(ControllerEffect::SendRequest {
            broker: replica.broker,
            core: replica.core,
            partition,
            request,
        });
    }

    pub(super) fn respond(&mut self, id: u64, result: Result<(), DetailedRejection>) {
        self.effects.push(ControllerEffect::Respond { id, result });
    }

    /// Whether an optional copy may start. The last learners are left to replacements.
    pub(super) fn has_spare_learners(&self, view: &View<'_>) -> bool {
        self.learners_left > view.settings.reserved_learners()
    }

    /// See [`Occupancy::choose_broker`]. Without a broker, the replica is reported as waiting.
    pub(super) fn choose_broker(
        &mut self,
        vacancy: Vacancy<'_>,
        view: &View<'_>,
        accepts: impl Fn(&Occupancy<'a>, BrokerId) -> bool,
    ) -> Option<BrokerId> {
        match self.occupancy.choose_broker(vacancy, accepts) {
            Ok(broker) => Some(broker),
            Err(short_broker) => {
                self.waiting.on_failed(vacancy.id, short_broker, view.now);
                None
            }
        }
    }

    /// The record that starts a copy to `broker`. Every move and every additional replica starts here, and `replica_sets`
    /// completes it. The caller checks the constraints, of which only `partitions_per_broker_max` has no exception.
    pub(super) fn add_learner(
        &mut self,
        id: PartitionId,
        broker: BrokerId,
        replaced: Option<&Replica>,
    ) -> Result<MetadataRecord, Obstacle> {
        let replica = self.assign_replica(id, broker)?;
        let from = replaced.map(|replaced| replaced.broker);
        self.occupancy.add_copy(id, from, broker);
        self.learners_left = self.learners_left.saturating_sub(1);
        self.waiting.on_placed(id);
        Ok(MetadataRecord::ReplicaAdded {
            partition: id,
            replica,
            replaces: replaced.map(|replaced| replaced.log_id),
        })
    }

    /// Chooses the core and the log id of a new replica.
    pub(super) fn assign_replica(
        &mut self,
        id: PartitionId,
        broker: BrokerId,
    ) -> Result<ReplicaAssignment, Obstacle> {
        if !self.occupancy.has_room(broker, Need::Required) {
            return Err(Obstacle::ReplicaLimit);
        }
        let core = self.occupancy.assign_core(id, broker);
        Ok(ReplicaAssignment {
            broker,
            core: core.ok_or(Obstacle::Unavailable)?,
            log_id: LogId((self.random_id)()),
        })
    }

    /// Converts the decisions into effects. Returns [`Occupancy::into_usage`].
    pub(super) fn flush(
        self,
        effects: &mut Vec<ControllerEffect>,
    ) -> BTreeMap<BrokerId, BrokerUsage> {
        let propose = |records| ControllerEffect::Propose(records);
        for leaders in self.leaders.chunks(PARTITIONS_PER_RECORD_MAX) {
            effects.push(propose(vec![MetadataRecord::LeadersAssigned(
                leaders.to_vec(),
            )]));
        }
        for elections in self.elections.chunks(PARTITIONS_PER_RECORD_MAX) {
            effects.push(propose(vec![MetadataRecord::ElectionsStarted(
                elections.to_vec(),
            )]));
        }
        for chunk in self.immediate.chunks(PARTITIONS_PER_RECORD_MAX) {
            let (elections, leaders) = chunk.iter().cloned().unzip();
            effects.push(propose(vec![
                MetadataRecord::ElectionsStarted(elections),
                MetadataRecord::LeadersAssigned(leaders),
            ]));
        }
        for epochs in self.established.chunks(PARTITIONS_PER_RECORD_MAX) {
            effects.push(propose(vec![MetadataRecord::EpochsEstablished(
                epochs.to_vec(),
            )]));
        }
        effects.extend(self.effects);
        self.occupancy.into_usage()
    }
}

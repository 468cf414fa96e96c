//! What one turn has decided, gathered so that one record carries what concerns many partitions.

use alloc::vec;
use alloc::vec::Vec;

use super::ControllerEffect;
use super::view::{LeadCounts, View};
use crate::identity::{BrokerId, LeaderEpoch, PartitionId};
use crate::metadata::decisions::{Loads, RandomId};
use crate::metadata::{
    ElectionBegun, LeaderAppointed, MetadataRecord, Partition, ReplicaAssignment,
};
use crate::replication::ControlRequest;

/// Most partitions in one record, so that no entry of the metadata log grows beyond a few hundred kilobytes.
pub(super) const PARTITIONS_PER_RECORD_MAX: usize = 4_000;

/// What a turn has decided.
pub(super) struct Decisions<'a> {
    random_id: RandomId<'a>,
    /// Loads of brokers, with what this turn has placed on them; made when first asked for.
    loads: Option<Loads<'a>>,
    /// How many more partitions may get a learner.
    pub(super) learners_left: usize,
    pub(super) leads: LeadCounts,
    elections: Vec<ElectionBegun>,
    /// Elections of partitions without any data, and who wins them.
    outright: Vec<(ElectionBegun, LeaderAppointed)>,
    leaders: Vec<LeaderAppointed>,
    established: Vec<(PartitionId, LeaderEpoch)>,
    effects: Vec<ControllerEffect>,
}

impl<'a> Decisions<'a> {
    pub(super) fn new(leads: LeadCounts, learners_left: usize, random_id: RandomId<'a>) -> Self {
        Self {
            random_id,
            loads: None,
            learners_left,
            leads,
            elections: Vec::new(),
            outright: Vec::new(),
            leaders: Vec::new(),
            established: Vec::new(),
            effects: Vec::new(),
        }
    }

    pub(super) fn elect(&mut self, election: ElectionBegun) {
        self.elections.push(election);
    }

    pub(super) fn elect_outright(&mut self, election: ElectionBegun, leader: LeaderAppointed) {
        self.outright.push((election, leader));
    }

    pub(super) fn appoint(&mut self, leader: LeaderAppointed) {
        self.leaders.push(leader);
    }

    pub(super) fn establish(&mut self, partition: PartitionId, epoch: LeaderEpoch) {
        self.established.push((partition, epoch));
    }

    /// Records about one partition or broker, which stand or fall by themselves.
    pub(super) fn propose(&mut self, records: Vec<MetadataRecord>) {
        self.effects.push(ControllerEffect::Propose(records));
    }

    pub(super) fn ask(
        &mut self,
        replica: &crate::metadata::Replica,
        partition: PartitionId,
        request: ControlRequest,
    ) {
        self.effects.push(ControllerEffect::Ask {
            broker: replica.broker,
            core: replica.core,
            partition,
            request,
        });
    }

    pub(super) fn answer(&mut self, id: u64, result: Result<(), crate::metadata::Refusal>) {
        self.effects.push(ControllerEffect::Answer { id, result });
    }

    /// The least loaded of the brokers that fit.
    pub(super) fn least_loaded(
        &mut self,
        view: &View<'a>,
        fits: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        self.loads(view).least_loaded(fits)
    }

    /// A new replica of a partition on this broker, if it has room.
    pub(super) fn assign(
        &mut self,
        view: &View<'a>,
        partition: &Partition,
        broker: BrokerId,
    ) -> Option<ReplicaAssignment> {
        let loads = self
            .loads
            .get_or_insert_with(|| Loads::new(view.image, view.settings.partitions_per_broker_max));
        let core = partition.core_on(broker);
        loads.assign(broker, core, self.random_id).ok()
    }

    fn loads(&mut self, view: &View<'a>) -> &mut Loads<'a> {
        self.loads
            .get_or_insert_with(|| Loads::new(view.image, view.settings.partitions_per_broker_max))
    }

    /// Turns all of it into effects.
    pub(super) fn flush(self, effects: &mut Vec<ControllerEffect>) {
        let propose = |records| ControllerEffect::Propose(records);
        for leaders in self.leaders.chunks(PARTITIONS_PER_RECORD_MAX) {
            effects.push(propose(vec![MetadataRecord::LeadersAppointed(
                leaders.to_vec(),
            )]));
        }
        for elections in self.elections.chunks(PARTITIONS_PER_RECORD_MAX) {
            effects.push(propose(vec![MetadataRecord::ElectionsBegun(
                elections.to_vec(),
            )]));
        }
        for won in self.outright.chunks(PARTITIONS_PER_RECORD_MAX) {
            let (elections, leaders) = won.iter().cloned().unzip();
            effects.push(propose(vec![
                MetadataRecord::ElectionsBegun(elections),
                MetadataRecord::LeadersAppointed(leaders),
            ]));
        }
        for epochs in self.established.chunks(PARTITIONS_PER_RECORD_MAX) {
            effects.push(propose(vec![MetadataRecord::EpochsEstablished(
                epochs.to_vec(),
            )]));
        }
        effects.extend(self.effects);
    }
}

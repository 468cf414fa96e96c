//! Batches the decisions of one pass, so that one record covers many partitions.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::ControllerEffect;
use super::placement::BrokerLoads;
use super::pools::tenant_of;
use super::promotion_pace::PromotionPace;
use super::rebalance::Targets;
use super::retry_logs::source_of;
use super::view::{LeaderCounts, View};
use super::waiting::WaitingPlacements;
use crate::health::SpaceShortage;
use crate::ids::{BrokerId, LeaderEpoch, PartitionId, RandomId};
use crate::metadata::{
    ElectionStarted, LeaderAssigned, MetadataRecord, Replica, ReplicaAssignment,
};
use crate::partition::protocol::ControlRequest;
use crate::rejection::{DetailedRejection, Rejection};

/// Keeps an entry of the metadata log within a few hundred kilobytes.
pub(super) const PARTITIONS_PER_RECORD_MAX: usize = 4_000;

/// The decisions of one pass.
pub(super) struct Decisions<'a> {
    random_id: RandomId<'a>,
    /// Broker loads, including the replicas placed in this pass. Computed on first use.
    loads: Option<BrokerLoads<'a>>,
    /// How many more partitions may get a learner.
    pub(super) learners_left: usize,
    pub(super) leader_counts: LeaderCounts,
    /// The measured usage of the brokers, which outlasts the pass.
    pub(super) targets: Targets,
    /// Also outlasts the pass.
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
        leader_counts: LeaderCounts,
        learners_left: usize,
        random_id: RandomId<'a>,
    ) -> Self {
        Self {
            random_id,
            loads: None,
            learners_left,
            leader_counts,
            targets: Targets::default(),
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

    /// The best eligible broker with the disk space for a new replica. Without measurements, it is the one with the fewest replicas.
    pub(super) fn choose_broker(
        &mut self,
        view: &View<'a>,
        id: PartitionId,
        zone: &str,
        is_eligible: impl Fn(BrokerId) -> bool,
    ) -> Option<BrokerId> {
        let loads = Self::loads(&mut self.loads, view, id);
        let missing_bytes = |broker| self.targets.missing_bytes(id, broker);
        let mut candidates = loads.candidates(zone, |broker| {
            is_eligible(broker) && missing_bytes(broker) == 0
        });
        if candidates.is_empty() {
            candidates = loads.candidates(zone, is_eligible);
            if candidates.is_empty() || !ignores_space(view, id) {
                let brokers = candidates.iter().map(|(broker, _)| *broker);
                let nearest = brokers.min_by_key(|broker| missing_bytes(*broker));
                self.waiting.on_failed(id, nearest, view.now);
                return None;
            }
        }
        let (emptiest, _) = *candidates.first()?;
        self.targets
            .choose(id, &candidates, view)
            .or(Some(emptiest))
    }

    /// Checks that a new replica fits on the disk of `broker`, beside the copies in progress.
    pub(super) fn check_space(
        &self,
        view: &View<'_>,
        id: PartitionId,
        broker: BrokerId,
    ) -> Result<(), DetailedRejection> {
        let missing_bytes = self.targets.missing_bytes(id, broker);
        if missing_bytes == 0 || ignores_space(view, id) {
            return Ok(());
        }
        let shortage = SpaceShortage {
            broker,
            missing_bytes,
        };
        let detail = format!(
            "a replica of {id} does not fit: {shortage}; free space or choose another broker"
        );
        Err(DetailedRejection::new(Rejection::PolicyViolation, detail))
    }

    /// Like [`View::has_spare_room`], but also counts the replicas that these decisions have placed, and the disk space.
    pub(super) fn has_spare_room(
        &mut self,
        view: &View<'a>,
        id: PartitionId,
        broker: BrokerId,
    ) -> bool {
        Self::loads(&mut self.loads, view, id).has_spare_room(broker)
            && self.targets.missing_bytes(id, broker) == 0
    }

    /// Places a new replica on `broker`. Returns `None` if the broker has no capacity.
    pub(super) fn assign_replica(
        &mut self,
        view: &View<'a>,
        id: PartitionId,
        broker: BrokerId,
    ) -> Option<ReplicaAssignment> {
        let source = if view.settings.config.colocate_retry_logs {
            source_of(view.image, id)
        } else {
            None
        };
        let source_core = source
            .and_then(|source| view.image.replica(source, broker))
            .map(|replica| replica.core);
        let partition = view.image.partition(id)?;
        let loads = Self::loads(&mut self.loads, view, id);
        if !loads.has_room(broker) {
            return None;
        }
        let required = partition.core_on(broker).or(source_core);
        let core = required.or_else(|| loads.core_like_leader(broker, partition));
        let replica = loads.assign(broker, core, self.random_id).ok()?;
        self.targets.on_placed(id, broker);
        self.waiting.on_placed(id);
        Some(replica)
    }

    /// The record that starts an optional move of `source` to `target`, unless that would use the target's reserves for dead letters.
    pub(super) fn start_optional_move(
        &mut self,
        view: &View<'a>,
        id: PartitionId,
        source: &Replica,
        target: BrokerId,
    ) -> Option<MetadataRecord> {
        if !self.has_spare_room(view, id, target) {
            return None;
        }
        let replica = self.assign_replica(view, id, target)?;
        self.learners_left -= 1;
        self.targets.on_leaving(id, source.broker);
        Some(MetadataRecord::ReplicaAdded {
            partition: id,
            replica,
            replaces: Some(source.log_id),
        })
    }

    fn loads<'l>(
        cache: &'l mut Option<BrokerLoads<'a>>,
        view: &View<'a>,
        id: PartitionId,
    ) -> &'l mut BrokerLoads<'a> {
        let tenant = tenant_of(view.image, id);
        let loads = cache.get_or_insert_with(|| {
            BrokerLoads::new(view.image, tenant, view.settings.replica_limits())
        });
        loads.select_tenant(tenant);
        loads
    }

    /// Converts the decisions into effects.
    pub(super) fn flush(self, effects: &mut Vec<ControllerEffect>) {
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
    }
}

/// The logs of the coordinators are small, and all groups depend on them.
fn ignores_space(view: &View<'_>, id: PartitionId) -> bool {
    let topic = view.image.topic(id.topic);
    topic.is_some_and(|topic| topic.is_cluster_wide())
}

//! Replica placement. Replicas are placed on brokers in different zones, each on the core with the
//! fewest replicas. The lower id breaks ties, so placement is deterministic.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::RandomId;
use crate::ids::{BrokerId, CoreIndex, LogId};
use crate::metadata::record::{PartitionAssignment, ReplicaAssignment};
use crate::metadata::{DetailedRejection, Image};
use crate::rejection::Rejection;

/// Replica counts per broker and core, updated with each placement.
#[derive(Debug)]
pub(super) struct BrokerLoads<'a> {
    brokers: BTreeMap<BrokerId, BrokerLoad<'a>>,
    /// Maximum replicas per broker.
    replicas_max: u32,
}

#[derive(Debug)]
struct BrokerLoad<'a> {
    zone: &'a str,
    cordoned: bool,
    draining: bool,
    fenced: bool,
    cores: Vec<u32>,
    replicas: u32,
    leaders: u32,
    /// Leaders among the partitions being placed.
    new_leaders: u32,
}

impl BrokerLoad<'_> {
    /// Whether new replicas and leaders should prefer other brokers.
    fn is_avoided(&self) -> bool {
        self.cordoned || self.fenced
    }
}

impl<'a> BrokerLoads<'a> {
    pub(super) fn new(image: &'a Image, replicas_max: u32) -> Self {
        let load = |broker: &'a crate::metadata::Broker| BrokerLoad {
            zone: &broker.zone,
            cordoned: broker.cordoned,
            draining: broker.draining,
            fenced: broker.fenced,
            cores: broker.replicas_per_core().to_vec(),
            replicas: broker.replica_count(),
            leaders: broker.leader_count(),
            new_leaders: 0,
        };
        let brokers = image.brokers().filter(|(_, broker)| broker.cores() > 0);
        Self {
            brokers: brokers.map(|(id, broker)| (id, load(broker))).collect(),
            replicas_max,
        }
    }

    /// The number of zones with a broker that is not draining, which bounds the replication factor.
    pub(super) fn zone_count(&self) -> usize {
        let candidates = self.brokers.values().filter(|load| !load.draining);
        let zones: BTreeSet<&str> = candidates.map(|load| load.zone).collect();
        zones.len()
    }

    /// Chooses the least loaded brokers in distinct zones for a partition, leader first. The leader
    /// is the broker with the fewest leaders of this topic, then overall. Cordoned and fenced
    /// brokers are a last resort: omitting them would lower the replication factor permanently.
    pub(super) fn choose_brokers(&mut self, replication_factor: usize) -> Vec<BrokerId> {
        let candidates = self.brokers.iter().filter(|(_, load)| !load.draining);
        let mut by_load: Vec<_> = candidates
            .map(|(&id, load)| (load.is_avoided(), load.replicas, id))
            .collect();
        by_load.sort_unstable();
        let mut zones: Vec<&str> = Vec::new();
        let mut chosen: Vec<((bool, u32, u32), BrokerId)> = Vec::new();
        for (is_avoided, _, id) in by_load {
            let Some(load) = self.brokers.get(&id) else {
                continue;
            };
            if chosen.len() < replication_factor && !zones.contains(&load.zone) {
                zones.push(load.zone);
                chosen.push(((is_avoided, load.new_leaders, load.leaders), id));
            }
        }
        chosen.sort_unstable();
        chosen.into_iter().map(|(_, id)| id).collect()
    }

    /// Places a partition on these brokers, led by the first.
    pub(super) fn place(
        &mut self,
        brokers: &[BrokerId],
        random_id: RandomId<'_>,
    ) -> Result<PartitionAssignment, DetailedRejection> {
        let Some(&leader) = brokers.first() else {
            return Err(DetailedRejection::new(
                Rejection::InvalidReplicaAssignment,
                "a partition requires at least one replica",
            ));
        };
        let mut replicas = Vec::with_capacity(brokers.len());
        for &broker in brokers {
            replicas.push(self.assign(broker, None, random_id)?);
        }
        if let Some(load) = self.brokers.get_mut(&leader) {
            load.leaders += 1;
            load.new_leaders += 1;
        }
        Ok(PartitionAssignment { leader, replicas })
    }

    /// The least loaded eligible broker that has capacity.
    pub(super) fn least_loaded(&self, is_eligible: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
        let eligible = self
            .brokers
            .iter()
            .filter(|(id, load)| load.replicas < self.replicas_max && is_eligible(**id));
        let least_loaded = eligible.min_by_key(|(_, load)| load.replicas);
        least_loaded.map(|(id, _)| *id)
    }

    /// Places a replica on `broker`, either on `core` or on the core with the fewest replicas.
    ///
    /// # Errors
    /// If the broker or core is unknown, or the broker has reached its partition limit.
    pub(super) fn assign(
        &mut self,
        broker: BrokerId,
        core: Option<CoreIndex>,
        random_id: RandomId<'_>,
    ) -> Result<ReplicaAssignment, DetailedRejection> {
        Ok(ReplicaAssignment {
            broker,
            log_id: LogId(random_id()),
            core: self.allocate_core(broker, core)?,
        })
    }

    fn allocate_core(
        &mut self,
        broker: BrokerId,
        required: Option<CoreIndex>,
    ) -> Result<CoreIndex, DetailedRejection> {
        let Some(load) = self.brokers.get_mut(&broker) else {
            return Err(DetailedRejection::new(
                Rejection::InvalidReplicaAssignment,
                format!("broker {broker} is unknown"),
            ));
        };
        if load.replicas >= self.replicas_max {
            return Err(DetailedRejection::new(
                Rejection::InvalidPartitions,
                format!(
                    "broker {broker} would hold more than {} partitions; delete topics or raise partitions_per_broker_max",
                    self.replicas_max
                ),
            ));
        }
        let least_loaded = load
            .cores
            .iter_mut()
            .zip(0..)
            .filter(|(_, core)| required.is_none_or(|required| required.0 == *core))
            .min_by_key(|(count, _)| **count);
        let Some((count, core)) = least_loaded else {
            return Err(DetailedRejection::new(
                Rejection::InvalidReplicaAssignment,
                format!("broker {broker} has no such core"),
            ));
        };
        *count += 1;
        load.replicas += 1;
        Ok(CoreIndex(core))
    }
}

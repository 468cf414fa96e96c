//! Where the replicas of new partitions go: brokers of different zones, and on each of them the core
//! that owns the fewest replicas. Ties go to the smaller number, so equal images place equally.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::RandomId;
use crate::identity::{BrokerId, CoreIndex, LogId};
use crate::metadata::record::{PartitionAssignment, ReplicaAssignment};
use crate::metadata::{Image, Refusal};
use crate::rejection::Rejection;

/// The replicas that each core of each broker owns, as placements are added.
#[derive(Debug)]
pub(crate) struct Loads<'a> {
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
    leads: u32,
    /// Of the partitions that are placed now.
    new_leads: u32,
}

impl BrokerLoad<'_> {
    /// Whether others are better off with what is new.
    fn is_away(&self) -> bool {
        self.cordoned || self.fenced
    }
}

impl<'a> Loads<'a> {
    pub(crate) fn new(image: &'a Image, replicas_max: u32) -> Self {
        let load = |broker: &'a crate::metadata::Broker| BrokerLoad {
            zone: &broker.zone,
            cordoned: broker.cordoned,
            draining: broker.draining,
            fenced: broker.fenced,
            cores: broker.replicas_per_core().to_vec(),
            replicas: broker.replica_count(),
            leads: broker.lead_count(),
            new_leads: 0,
        };
        let brokers = image.brokers().filter(|(_, broker)| broker.cores() > 0);
        Self {
            brokers: brokers.map(|(id, broker)| (id, load(broker))).collect(),
            replicas_max,
        }
    }

    /// How many zones have brokers that are there to stay: the most replicas that a partition can have.
    pub(super) fn zone_count(&self) -> usize {
        let staying = self.brokers.values().filter(|load| !load.draining);
        let zones: BTreeSet<&str> = staying.map(|load| load.zone).collect();
        zones.len()
    }

    /// Chooses brokers for one more partition: the least loaded ones, in different zones; of these
    /// the one leads that leads least of the same topic, and then of all. Cordoned ones, and those that are
    /// down, only where a zone has no other: fewer copies would be fewer for good.
    pub(super) fn choose(&mut self, replication_factor: usize) -> Vec<BrokerId> {
        let staying = self.brokers.iter().filter(|(_, load)| !load.draining);
        let mut by_load: Vec<_> = staying
            .map(|(&id, load)| (load.is_away(), load.replicas, id))
            .collect();
        by_load.sort_unstable();
        let mut zones: Vec<&str> = Vec::new();
        let mut chosen: Vec<((bool, u32, u32), BrokerId)> = Vec::new();
        for (is_away, _, id) in by_load {
            let Some(load) = self.brokers.get(&id) else {
                continue;
            };
            if chosen.len() < replication_factor && !zones.contains(&load.zone) {
                zones.push(load.zone);
                chosen.push(((is_away, load.new_leads, load.leads), id));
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
    ) -> Result<PartitionAssignment, Refusal> {
        let Some(&leader) = brokers.first() else {
            return Err(Refusal::new(
                Rejection::InvalidReplicaAssignment,
                "a partition needs a replica",
            ));
        };
        let mut replicas = Vec::with_capacity(brokers.len());
        for &broker in brokers {
            replicas.push(self.assign(broker, None, random_id)?);
        }
        if let Some(load) = self.brokers.get_mut(&leader) {
            load.leads += 1;
            load.new_leads += 1;
        }
        Ok(PartitionAssignment { leader, replicas })
    }

    /// The least loaded of the brokers that fit and have room.
    pub(crate) fn least_loaded(&self, fits: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
        let fitting = self
            .brokers
            .iter()
            .filter(|(id, load)| load.replicas < self.replicas_max && fits(**id));
        let least = fitting.min_by_key(|(_, load)| load.replicas);
        least.map(|(id, _)| *id)
    }

    /// Places one replica on this broker, on this core or the one that owns the fewest.
    ///
    /// # Errors
    /// If the broker is unknown or has no room.
    pub(crate) fn assign(
        &mut self,
        broker: BrokerId,
        core: Option<CoreIndex>,
        random_id: RandomId<'_>,
    ) -> Result<ReplicaAssignment, Refusal> {
        Ok(ReplicaAssignment {
            broker,
            log_id: LogId(random_id()),
            core: self.take_core(broker, core)?,
        })
    }

    fn take_core(
        &mut self,
        broker: BrokerId,
        wanted: Option<CoreIndex>,
    ) -> Result<CoreIndex, Refusal> {
        let Some(load) = self.brokers.get_mut(&broker) else {
            return Err(Refusal::new(
                Rejection::InvalidReplicaAssignment,
                format!("broker {broker} is unknown"),
            ));
        };
        if load.replicas >= self.replicas_max {
            return Err(Refusal::new(
                Rejection::InvalidPartitions,
                format!(
                    "broker {broker} would hold more than {} partitions; delete topics or raise partitions_per_broker_max",
                    self.replicas_max
                ),
            ));
        }
        let least = load
            .cores
            .iter_mut()
            .zip(0..)
            .filter(|(_, core)| wanted.is_none_or(|wanted| wanted.0 == *core))
            .min_by_key(|(count, _)| **count);
        let Some((count, core)) = least else {
            return Err(Refusal::new(
                Rejection::InvalidReplicaAssignment,
                format!("broker {broker} has no such core"),
            ));
        };
        *count += 1;
        load.replicas += 1;
        Ok(CoreIndex(core))
    }
}

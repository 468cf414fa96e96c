//! The cost of a leader on a broker, and the transfers that lower it.
//!
//! The goals are, in order: the tenant's pool, the topic's zone, an even load, an even count for each tenant, and an even
//! count overall.
//!
//! Invariants:
//! 1. A transfer improves one goal and worsens no earlier one, so the transfers terminate.
//! 2. A transfer for the counts may not leave a difference in load of half the size that starts a transfer for load.

use super::affinity::{Affinity, Fit};
use super::imbalance::{are_leaders_uneven, load_tolerance};
use super::occupancy::{Occupancy, Scope};
use crate::ids::{BrokerId, PartitionId};

/// Ranks the brokers that could lead a partition, the best first. An election applies it only to replicas that can lead safely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderCost {
    is_avoided: bool,
    fit: Fit,
    /// Zero unless the partition is new.
    pub(super) turn: Turn,
    leaders: i64,
    broker: BrokerId,
}

/// The leaders that decide whose turn it is to lead a new partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// Those of the same request on the broker.
    pub of_request: u32,
    /// Those of the same request on the replica's core. Leaders and cores both rotate, so with 3 replicas and 6 cores,
    /// 2 cores would otherwise get all leaders.
    pub on_core: u32,
    pub of_tenant: i64,
}

impl Occupancy<'_> {
    pub fn leader_cost(&self, affinity: Affinity<'_>, broker: BrokerId) -> LeaderCost {
        let host = self.hosts.get(&broker);
        LeaderCost {
            is_avoided: host.is_none_or(|host| host.is_avoided()),
            fit: affinity.fit(broker),
            turn: Turn::default(),
            leaders: host.map_or(0, |host| host.leaders),
            broker,
        }
    }

    /// Whether a transfer between two brokers of equal fit evens out the counts, without making the topic or the load uneven.
    pub fn evens_out_leaders(&mut self, id: PartitionId, from: BrokerId, to: BrokerId) -> bool {
        let image = self.image;
        let tenant = match image.topic(id.topic) {
            Some(topic) if image.has_several_tenants() => Scope::Tenant(&topic.tenant),
            _ => Scope::Cluster,
        };
        let mut counts = |scope| [from, to].map(|broker| self.leaders(scope, broker));
        let is_uneven = |[high, low]: [i64; 2]| are_leaders_uneven(high, low);
        let is_no_worse = |[high, low]: [i64; 2]| high > low;
        let of_tenant = counts(tenant);
        let is_better =
            is_uneven(of_tenant) || (is_no_worse(of_tenant) && is_uneven(counts(Scope::Cluster)));
        is_better
            && is_no_worse(counts(Scope::Topic(id.topic)))
            && self.keeps_load_even(id, from, to)
    }

    /// See invariant 2.
    fn keeps_load_even(&self, id: PartitionId, from: BrokerId, to: BrokerId) -> bool {
        let load = self.leader_load(id, from);
        let source = self.led_load(from).saturating_sub(load);
        let target = self.led_load(to).saturating_add(load);
        load == 0 || target.saturating_sub(source) < load_tolerance(target) / 2
    }
}

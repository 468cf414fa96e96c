//! The cost of a replica on a broker, and the choice of the cheapest broker.
//!
//! The cost is, in this order: the [`Penalty`], the rise in the imbalance if the size of the replica is known, the tenant's
//! replicas on the broker, and all replicas on it.

use alloc::vec::Vec;

use super::affinity::{Affinity, PoolFit};
use super::constraints::{Obstacle, Vacancy};
use super::imbalance::Shares;
use super::occupancy::{Host, Occupancy};
use super::usage::Usage;
use crate::disk::DiskLevel;
use crate::ids::BrokerId;
use crate::metadata::Partition;

/// What speaks against a broker, the weightiest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Penalty {
    /// The partition's other replicas in the broker's zone.
    replicas_in_zone: usize,
    pool: PoolFit,
    /// Whether a successor would be in another zone than the replica that it replaces.
    changes_zone: bool,
    disk_level: DiskLevel,
    is_avoided: bool,
    /// Whether the replica would use the reserves for dead letters.
    is_full: bool,
    /// Whether a retry log would be on a broker without its source.
    is_apart_from_source: bool,
    is_outside_leader_zone: bool,
}

/// What the cost depends on, apart from the broker.
struct Demand<'a> {
    affinity: Affinity<'a>,
    /// The zone of each other replica of the partition.
    zones: Vec<&'a str>,
    replaced_zone: Option<&'a str>,
    source: Option<&'a Partition>,
    /// `None` for a replica that is placed by count.
    usage: Option<Usage>,
}

impl<'a> Occupancy<'a> {
    /// The cheapest broker that meets the constraints and `accepts`.
    ///
    /// # Errors
    /// If there is none. The error is the broker that lacks the fewest bytes, if one lacks nothing else.
    pub fn choose_broker(
        &mut self,
        vacancy: Vacancy<'_>,
        accepts: impl Fn(&Self, BrokerId) -> bool,
    ) -> Result<BrokerId, Option<BrokerId>> {
        let image = self.image;
        let id = vacancy.id;
        let affinity = Affinity::of_partition(image, id);
        self.count_tenant(affinity.tenant);
        let mut demand = self.demand(affinity, vacancy.others().map(|other| other.broker));
        demand.replaced_zone = vacancy.replaced.and_then(|old| image.zone_of(old.broker));
        demand.source = self.colocated_source(id);
        if !self.is_cluster_wide(id) {
            demand.usage = Some(self.sizes.of_partition(id));
        }

        let missing_bytes = |host: &Host<'_>| self.missing_bytes(&[id], host.id);
        let (fitting, short): (Vec<_>, Vec<_>) = self
            .hosts
            .values()
            .filter(|host| accepts(self, host.id) && self.needs_only_space(vacancy, host.id))
            .partition(|host| missing_bytes(host) == 0);
        let candidates = if fitting.is_empty() && self.is_cluster_wide(id) {
            &short
        } else {
            &fitting
        };
        self.cheapest(&demand, candidates.iter().copied())
            .ok_or_else(|| {
                let nearest = short.iter().min_by_key(|host| missing_bytes(host));
                nearest.map(|host| host.id)
            })
    }

    /// Whether the broker meets the constraints, or would if it had the space.
    pub fn needs_only_space(&self, vacancy: Vacancy<'_>, broker: BrokerId) -> bool {
        matches!(
            self.check(vacancy, broker),
            Ok(()) | Err(Obstacle::Space(_))
        )
    }

    /// The cheapest of the brokers that `accepts`, for an empty replica beside those on `others`.
    ///
    /// Only brokers that are being decommissioned are ruled out. The other constraints are penalties here, because omitting
    /// a replica would lower the replication factor permanently. The caller checks the limits and the space of the result.
    pub fn choose_broker_beside(
        &mut self,
        affinity: Affinity<'a>,
        others: &[BrokerId],
        accepts: impl Fn(&Self, BrokerId) -> bool,
    ) -> Option<BrokerId> {
        self.count_tenant(affinity.tenant);
        let demand = self.demand(affinity, others.iter().copied());
        let candidates = self.hosts.values().filter(|host| {
            !host.info.is_decommissioning()
                && host.info.cores() > 0
                && !others.contains(&host.id)
                && accepts(self, host.id)
        });
        self.cheapest(&demand, candidates)
    }

    fn demand(&self, affinity: Affinity<'a>, others: impl Iterator<Item = BrokerId>) -> Demand<'a> {
        let image = self.image;
        Demand {
            affinity,
            zones: others.filter_map(|other| image.zone_of(other)).collect(),
            replaced_zone: None,
            source: None,
            usage: None,
        }
    }

    fn penalty(&self, demand: &Demand<'_>, host: &Host<'_>) -> Penalty {
        let zone = host.info.zone.as_str();
        let fit = demand.affinity.fit_of(host.info);
        Penalty {
            replicas_in_zone: demand.zones.iter().filter(|other| **other == zone).count(),
            pool: fit.pool,
            changes_zone: demand
                .replaced_zone
                .is_some_and(|replaced| replaced != zone),
            disk_level: host.disk_level(),
            is_avoided: host.is_avoided(),
            is_full: self.is_full(host),
            is_apart_from_source: demand
                .source
                .is_some_and(|source| source.replica_on(host.id).is_none()),
            is_outside_leader_zone: fit.is_outside_leader_zone,
        }
    }

    fn cheapest<'s>(
        &'s self,
        demand: &Demand<'_>,
        candidates: impl Iterator<Item = &'s Host<'a>>,
    ) -> Option<BrokerId> {
        let rated = Vec::from_iter(candidates.map(|host| (self.penalty(demand, host), host)));
        let lowest = rated.iter().map(|(penalty, _)| *penalty).min()?;
        let best = rated.iter().filter(|(penalty, _)| *penalty == lowest);
        let best = Vec::from_iter(best.map(|(_, host)| *host));

        let increases = demand.usage.and_then(|usage| increases(&best, usage));
        let costs = best.iter().enumerate().map(|(index, host)| {
            let increase = increases.as_ref().map_or(0.0, |increases| increases[index]);
            let of_tenant = self.tenant_replicas(demand.affinity.tenant, host.id);
            let of_tenant = of_tenant.map_or(0, |counts| counts.total);
            (increase, (of_tenant, host.replicas.total), host.id)
        });
        let cheapest =
            costs.min_by(|left, right| left.0.total_cmp(&right.0).then(left.1.cmp(&right.1)));
        cheapest.map(|(.., id)| id)
    }
}

/// By how much a replica on each of the `hosts` would raise their imbalance, or `None` if one has not reported.
fn increases(hosts: &[&Host<'_>], usage: Usage) -> Option<Vec<f64>> {
    let mut brokers = Vec::new();
    for host in hosts {
        let mut measured = host.measured?;
        // The count is more recent than the report.
        measured.used.replicas = host.replicas.total.into();
        brokers.push(measured);
    }
    let shares = Shares::new(&brokers);
    let increases = brokers.iter().map(|broker| shares.increase(broker, usage));
    Some(increases.collect())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::controller::{TopicDefaults, start_broker};
    use crate::tenant::DEFAULT_TENANT;
    use crate::tests::metadata::{BROKER, apply_all, image_with_broker, start};

    #[test]
    fn broker_with_full_cores_is_the_last_candidate() {
        let mut image = image_with_broker(1);
        let large = BrokerId(2);
        let records = start_broker(&image, &start(large, 1, 2)).unwrap();
        apply_all(&mut image, &records);
        let defaults = TopicDefaults {
            replicas_per_core_max: 1,
            ..TopicDefaults::default()
        };
        let mut occupancy = defaults.occupancy(&image, defaults.replica_limits());
        for broker in [BROKER, large] {
            occupancy.add_replica(DEFAULT_TENANT, broker, None);
        }
        let affinity = Affinity::new(&image, DEFAULT_TENANT, None);
        let mut choose = |others| occupancy.choose_broker_beside(affinity, others, |_, _| true);
        assert_eq!(choose(&[]), Some(large));
        assert_eq!(choose(core::slice::from_ref(&large)), Some(BROKER));
    }
}

//! Replica placement. The replicas of a partition are spread evenly over the zones. Within that constraint,
//! placement prefers the tenant's pool, then the brokers with disk space, then the brokers and cores with the fewest replicas of the
//! tenant, then those with the fewest replicas overall. The lower id breaks ties, so placement is
//! deterministic. If the measured load of the cores is uneven, the partitions of a request take turns,
//! starting with the least loaded core.
//!
//! The replicas of a partition get the same core index unless that would load the cores unevenly. Otherwise the replication
//! links between two brokers would grow with the square of their cores.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use super::ReplicaLimits;
use super::load_balance::is_uneven;
use super::pools::{Pool, PoolFit};
use crate::disk::DiskLevel;
use crate::ids::{BrokerId, CoreIndex, LogId, RandomId};
use crate::load::{ClusterDisks, ClusterLoad};
use crate::metadata::record::{PartitionAssignment, ReplicaAssignment};
use crate::metadata::{Broker, Image, Partition, commit_quorum};
use crate::rejection::{DetailedRejection, Rejection};

/// Load is ignored for a core with this many replicas, plus a quarter, more than the emptiest core. A
/// leader stays on its core, whereas the load may be temporary.
const CORE_SKEW_REPLICAS: u32 = 8;

/// A tenant with more partitions is placed by the counts of all tenants. It already has replicas everywhere, and visiting them
/// for each new topic would take quadratic time.
const COUNTED_PARTITIONS_MAX: usize = 4_096;

/// Replica counts per broker and core, updated with each placement.
#[derive(Debug)]
pub(super) struct BrokerLoads<'a> {
    image: &'a Image,
    /// The tenant whose replicas are being placed.
    tenant: &'a str,
    /// The counts of the tenants that have been selected so far.
    tenants: BTreeMap<&'a str, TenantLoad>,
    brokers: BTreeMap<BrokerId, BrokerLoad<'a>>,
    limits: ReplicaLimits,
}

#[derive(Debug, Default)]
struct TenantLoad {
    replicas: BTreeMap<BrokerId, u32>,
    leaders: BTreeMap<BrokerId, u32>,
    cores: BTreeMap<(BrokerId, CoreIndex), u32>,
}

impl TenantLoad {
    fn count(image: &Image, tenant: &str) -> Self {
        let mut load = Self::default();
        let partitions = || image.topics_of(tenant).flat_map(|topic| &topic.partitions);
        if !image.has_several_tenants() || partitions().nth(COUNTED_PARTITIONS_MAX).is_some() {
            for (id, broker) in image.brokers() {
                let nonzero = |count: u32| (count > 0).then_some((id, count));
                load.replicas.extend(nonzero(broker.replica_count()));
                load.leaders.extend(nonzero(broker.leader_count()));
                let cores = broker
                    .replicas_per_core()
                    .iter()
                    .zip(0..)
                    .filter(|core| *core.0 > 0);
                load.cores
                    .extend(cores.map(|(count, core)| ((id, CoreIndex(core)), *count)));
            }
            return load;
        }
        for partition in partitions() {
            *load.leaders.entry(partition.leader).or_default() += 1;
            for replica in partition
                .replicas
                .iter()
                .filter(|replica| !replica.marked_lost)
            {
                load.add_replica(replica.broker, replica.core);
            }
        }
        load
    }

    fn add_replica(&mut self, broker: BrokerId, core: CoreIndex) {
        *self.replicas.entry(broker).or_default() += 1;
        *self.cores.entry((broker, core)).or_default() += 1;
    }
}

#[derive(Debug)]
struct BrokerLoad<'a> {
    zone: &'a str,
    cordoned: bool,
    draining: bool,
    fenced: bool,
    is_excluded: bool,
    disk_level: DiskLevel,
    /// Whether the partitions being placed prefer a leader in another zone.
    is_outside_leader_zone: bool,
    cores: Vec<u32>,
    replicas: u32,
    leaders: u32,
    /// Leaders among the partitions being placed, in total and by core.
    new_leaders: u32,
    new_core_leaders: BTreeMap<CoreIndex, u32>,
    new_core_replicas: BTreeMap<usize, u32>,
    /// The load of each core. Empty unless it was uneven.
    core_loads: Vec<u64>,
}

impl BrokerLoad<'_> {
    /// Whether new replicas and leaders should prefer other brokers.
    fn is_avoided(&self) -> bool {
        self.cordoned || self.fenced || self.is_excluded
    }

    /// The core for the tenant's next replica on this broker, which has the given id.
    fn least_loaded_core(&self, id: BrokerId, tenant: &TenantLoad) -> Option<CoreIndex> {
        let cores = self.cores.iter().zip((0..).map(CoreIndex));
        let least = cores.min_by_key(|(count, core)| (tenant.cores.get(&(id, *core)), **count));
        least.map(|(_, core)| core)
    }
}

impl<'a> BrokerLoads<'a> {
    pub(super) fn new(image: &'a Image, tenant: &'a str, limits: ReplicaLimits) -> Self {
        let load = |broker: &'a Broker| BrokerLoad {
            zone: &broker.zone,
            cordoned: broker.is_cordoned(),
            draining: broker.is_decommissioning(),
            fenced: broker.fenced,
            is_outside_leader_zone: false,
            is_excluded: broker.leader_exclusion().is_some(),
            disk_level: DiskLevel::Normal,
            cores: broker.replicas_per_core().to_vec(),
            replicas: broker.replica_count(),
            leaders: broker.leader_count(),
            new_leaders: 0,
            new_core_leaders: BTreeMap::new(),
            core_loads: Vec::new(),
            new_core_replicas: BTreeMap::new(),
        };
        let brokers = image.brokers().filter(|(_, broker)| broker.cores() > 0);
        Self {
            brokers: brokers.map(|(id, broker)| (id, load(broker))).collect(),
            limits,
            image,
            tenant,
            tenants: [(tenant, TenantLoad::count(image, tenant))].into(),
        }
    }

    /// Makes [`Self::place`] consider the measured load of the cores.
    pub(super) fn with_measured(mut self, reports: &ClusterLoad) -> Self {
        for (id, report) in reports {
            let loads = report.cores.iter();
            if let Some(broker) = self.brokers.get_mut(id)
                && broker.cores.len() == loads.len()
                && let Some((high, low)) = loads.clone().max().zip(loads.min())
                && is_uneven(*high, *low)
            {
                broker.core_loads.clone_from(&report.cores);
            }
        }
        self
    }

    /// Makes placement avoid the brokers that are short of disk space.
    pub(super) fn with_disks(mut self, disks: &ClusterDisks) -> Self {
        for (id, disk) in disks {
            if let Some(broker) = self.brokers.get_mut(id) {
                broker.disk_level = disk.level();
            }
        }
        self
    }

    pub(super) fn has_disk_space(&self, broker: BrokerId) -> bool {
        let load = self.brokers.get(&broker);
        load.is_some_and(|load| load.disk_level == DiskLevel::Normal)
    }

    /// Replaces each broker that is short of disk space with the emptiest one of its zone and pool that is not.
    pub(super) fn avoid_short_disks(&self, brokers: &mut [BrokerId]) {
        let pool = Pool::of_tenant(self.image, self.tenant);
        for index in 0..brokers.len() {
            let short = brokers[index];
            if self.has_disk_space(short) {
                continue;
            }
            let substitutes = self.brokers.iter().filter(|(id, load)| {
                Some(load.zone) == self.image.zone_of(short)
                    && pool.fit(**id) <= pool.fit(short)
                    && self.has_disk_space(**id)
                    && !load.is_avoided()
                    && !self.is_full(load)
                    && !brokers.contains(id)
            });
            if let Some((id, _)) = substitutes.min_by_key(|(_, load)| load.replicas) {
                brokers[index] = *id;
            }
        }
    }

    /// Checks that a commit quorum of each partition that has been `placed` has disk space. A minority without it is no worse
    /// than one that is down.
    pub(super) fn check_disk_space(
        &self,
        placed: &[PartitionAssignment],
    ) -> Result<(), DetailedRejection> {
        for PartitionAssignment { replicas, .. } in placed {
            let brokers = replicas.iter().map(|replica| replica.broker);
            let short = BTreeSet::from_iter(
                brokers
                    .filter(|id| !self.has_disk_space(*id))
                    .map(BrokerId::get),
            );
            if replicas.len() - short.len() < commit_quorum(replicas.len()) {
                let short = Vec::from_iter(short);
                let detail = format!(
                    "cannot create topics or partitions while disk space is low on brokers {short:?}; \
                     free space, delete topics or lower their retention"
                );
                return Err(DetailedRejection::new(Rejection::PolicyViolation, detail));
            }
        }
        Ok(())
    }

    /// Makes [`Self::choose_brokers`] put a replica and the leader in `zone`.
    pub(super) fn with_leader_zone(mut self, zone: Option<&str>) -> Self {
        for broker in self.brokers.values_mut() {
            broker.is_outside_leader_zone = zone.is_some_and(|zone| zone != broker.zone);
        }
        self
    }

    /// The least loaded core for the replicas of a partition, if the load of any of the brokers is
    /// uneven. All replicas get the same index, so that partitions share replication links.
    fn choose_core(&self, brokers: &[BrokerId]) -> Option<CoreIndex> {
        let brokers = || brokers.iter().filter_map(|id| self.brokers.get(id));
        let cores = brokers()
            .find(|broker| !broker.core_loads.is_empty())?
            .cores
            .len();
        if brokers().any(|broker| broker.cores.len() != cores) {
            return None;
        }
        let replicas = |core: usize| {
            brokers()
                .map(|broker| broker.cores[core])
                .max()
                .unwrap_or(0)
        };
        let fewest = (0..cores).map(replicas).min()?;
        let limit = fewest + fewest / 4 + CORE_SKEW_REPLICAS;
        let candidates = (0..cores).filter(|core| replicas(*core) < limit);
        let core = candidates.min_by_key(|&core| {
            let loads = brokers().filter_map(|broker| broker.core_loads.get(core).copied());
            // The load of the new partitions is unknown, and may exceed all present load.
            let placed = brokers()
                .filter_map(|broker| broker.new_core_replicas.get(&core))
                .max();
            (placed, loads.fold(0, u64::saturating_add), replicas(core))
        })?;
        Some(CoreIndex(core as u16))
    }

    /// Returns `core`, which another replica has on the broker `other`, unless `broker` has another number of cores or too many
    /// replicas on that one. It may have a quarter more than the least loaded core, plus `slack`.
    fn aligned_core(
        &self,
        broker: BrokerId,
        other: BrokerId,
        core: CoreIndex,
        slack: u32,
    ) -> Option<CoreIndex> {
        let load = self.brokers.get(&broker)?;
        let tenant = &self.tenants[self.tenant];
        if load.cores.len() != self.brokers.get(&other)?.cores.len() {
            return None;
        }
        let counts = |core: CoreIndex| {
            let of_tenant = tenant.cores.get(&(broker, core)).copied().unwrap_or(0);
            Some([of_tenant, *load.cores.get(usize::from(core.0))?])
        };
        let mut pairs = counts(core)?
            .into_iter()
            .zip(counts(load.least_loaded_core(broker, tenant)?)?);
        pairs
            .all(|(count, least)| count <= least + least / 4 + slack)
            .then_some(core)
    }

    /// The core on `broker` for an additional replica of a partition, if it can have the index of the leader's.
    pub(super) fn core_like_leader(
        &self,
        broker: BrokerId,
        partition: &Partition,
    ) -> Option<CoreIndex> {
        let core = partition.core_on(partition.leader)?;
        let leader = self.brokers.get(&partition.leader)?;
        // An empty broker receives its replicas in any order, and will have about as many as the leader's.
        let slack = leader.replicas / leader.cores.len() as u32 / 4;
        self.aligned_core(broker, partition.leader, core, slack)
    }

    /// Selects the tenant of the following placements.
    pub(super) fn select_tenant(&mut self, tenant: &'a str) {
        self.tenant = tenant;
        let entry = self.tenants.entry(tenant);
        entry.or_insert_with(|| TenantLoad::count(self.image, tenant));
    }

    /// Chooses the least loaded brokers, in distinct zones if there are enough, for a partition, leader first. The leader
    /// is the broker with the fewest leaders of this topic, then of this topic on the replica's core,
    /// then of the tenant, then overall.
    /// Cordoned and fenced brokers and those short of disk space are a last resort within the pool, and other pools come after
    /// them: omitting these brokers would lower the replication factor permanently.
    pub(super) fn choose_brokers(&self, replication_factor: usize) -> Vec<BrokerId> {
        let pool = Pool::of_tenant(self.image, self.tenant);
        let tenant = &self.tenants[self.tenant];
        let candidates = self.brokers.iter().filter(|(_, load)| !load.draining);
        let mut ranked: Vec<(PoolFit, _, _)> = candidates
            .map(|(id, load)| (pool.fit(*id), id, load))
            .collect();
        ranked.sort_by_key(|&(fit, id, load)| {
            (
                fit,
                load.disk_level,
                load.is_avoided(),
                self.is_full(load),
                load.is_outside_leader_zone,
                tenant.replicas.get(id),
                load.replicas,
            )
        });
        let mut chosen: Vec<(PoolFit, &BrokerId, &BrokerLoad)> = Vec::new();
        while chosen.len() < replication_factor {
            let in_zone = |zone| chosen.iter().filter(|(.., load)| load.zone == zone).count();
            let Some(best) = (0..ranked.len()).min_by_key(|index| in_zone(ranked[*index].2.zone))
            else {
                break;
            };
            chosen.push(ranked.remove(best));
        }
        chosen.sort_by_cached_key(|&(fit, id, load)| {
            // Leaders and cores both rotate. With 3 replicas and 6 cores, 2 cores would get all leaders.
            let core = load.least_loaded_core(*id, tenant);
            let on_core = core.and_then(|core| load.new_core_leaders.get(&core));
            let leaders = (
                load.new_leaders,
                on_core,
                tenant.leaders.get(id),
                load.leaders,
            );
            (
                load.fenced,
                load.disk_level,
                load.is_avoided(),
                fit,
                load.is_outside_leader_zone,
                leaders,
                id,
            )
        });
        chosen.into_iter().map(|(_, id, _)| *id).collect()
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
        let mut replicas: Vec<ReplicaAssignment> = Vec::with_capacity(brokers.len());
        let core = self.choose_core(brokers);
        for &broker in brokers {
            let leader = replicas.first();
            let core = core.or_else(|| self.aligned_core(broker, leader?.broker, leader?.core, 0));
            replicas.push(self.assign(broker, core, random_id)?);
        }
        if let Some(load) = self.brokers.get_mut(&leader) {
            load.leaders += 1;
            load.new_leaders += 1;
            *load.new_core_leaders.entry(replicas[0].core).or_default() += 1;
        }
        let tenant = self.tenants.entry(self.tenant).or_default();
        *tenant.leaders.entry(leader).or_default() += 1;
        Ok(PartitionAssignment { leader, replicas })
    }

    /// Whether a new replicated partition would exceed a limit of this broker.
    fn is_full(&self, load: &BrokerLoad) -> bool {
        self.limits.room(load.cores.len() as u16, load.replicas) == 0
    }

    /// Whether `broker` can take another replica without using its reserves for dead letters.
    pub(super) fn has_spare_room(&self, broker: BrokerId) -> bool {
        let load = self.brokers.get(&broker);
        load.is_some_and(|load| !self.is_full(load))
    }

    /// Whether `broker` is below `partitions_per_broker_max`. Replacements and an operator's moves have only this limit,
    /// so that a full cluster can still be repaired.
    pub(super) fn has_room(&self, broker: BrokerId) -> bool {
        let load = self.brokers.get(&broker);
        load.is_some_and(|load| load.replicas < self.limits.partitions_per_broker_max)
    }

    /// Counts the retry logs that `subscriptions` will get on the brokers of the partitions that have been `placed`.
    pub(super) fn add_retry_logs(&mut self, placed: &[PartitionAssignment], subscriptions: u32) {
        for replica in placed.iter().flat_map(|partition| &partition.replicas) {
            if let Some(load) = self.brokers.get_mut(&replica.broker) {
                load.replicas += subscriptions;
            }
        }
    }

    /// Checks the brokers of the partitions that have been `placed`. The limit per core applies only to replicated partitions.
    pub(super) fn check_limits(
        &self,
        placed: &[PartitionAssignment],
    ) -> Result<(), DetailedRejection> {
        for partition in placed {
            for replica in &partition.replicas {
                self.check_broker(replica.broker, partition.replicas.len() > 1)?;
            }
        }
        Ok(())
    }

    fn check_broker(&self, broker: BrokerId, is_replicated: bool) -> Result<(), DetailedRejection> {
        let load = &self.brokers[&broker];
        let replicas = load.replicas;
        let limit = self.limits.lowest(load.cores.len() as u16, is_replicated);
        if replicas <= limit.replicas() {
            return Ok(());
        }
        let remedy = limit.remedy();
        let current = self.image.broker(broker).map_or(0, Broker::replica_count);
        let detail = format!(
            "broker {broker} would hold {replicas} replicas, but its limit is {limit}; it has {current}, and each \
             subscription adds one per partition; use fewer partitions, delete topics or groups, or {remedy}"
        );
        Err(DetailedRejection::new(
            Rejection::MetadataLimitReached,
            detail,
        ))
    }

    /// The eligible brokers with capacity and their numbers of replicas, the emptiest first. They are from the best pool that has
    /// any, and if possible from `zone` and below the limits for new partitions.
    pub(super) fn candidates(
        &self,
        zone: &str,
        is_eligible: impl Fn(BrokerId) -> bool,
    ) -> Vec<(BrokerId, u32)> {
        let pool = Pool::of_tenant(self.image, self.tenant);
        let tenant = &self.tenants[self.tenant];
        let eligible = self
            .brokers
            .iter()
            .filter(|(id, _)| self.has_room(**id) && is_eligible(**id));
        let mut candidates = Vec::from_iter(eligible.map(|(id, load)| (*id, load.replicas)));
        let rank = |id: &BrokerId| {
            let load = &self.brokers[id];
            (pool.fit(*id), load.zone != zone, self.is_full(load))
        };
        let best = candidates.iter().map(|(id, _)| rank(id)).min();
        candidates.retain(|(id, _)| Some(rank(id)) == best);
        candidates.sort_by_key(|(id, replicas)| (tenant.replicas.get(id), *replicas));
        candidates
    }

    /// Places a replica on `broker`, either on `core` or on the least loaded core.
    ///
    /// # Errors
    /// If the broker or core is unknown. The caller checks the limits.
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
        let tenant = self.tenants.entry(self.tenant).or_default();
        let core = required.or_else(|| load.least_loaded_core(broker, tenant));
        let Some(core) = core.filter(|core| usize::from(core.0) < load.cores.len()) else {
            return Err(DetailedRejection::new(
                Rejection::InvalidReplicaAssignment,
                format!("broker {broker} has no such core"),
            ));
        };
        load.cores[usize::from(core.0)] += 1;
        load.replicas += 1;
        *load.new_core_replicas.entry(core.0.into()).or_default() += 1;
        tenant.add_replica(broker, core);
        Ok(core)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::controller::{TopicRequest, start_broker};
    use crate::tenant::DEFAULT_TENANT;
    use crate::tests::metadata::tenants::create_tenant;
    use crate::tests::metadata::{
        BROKER, apply_all, create, image_with_broker, request, sequential_ids, start,
    };

    #[test]
    fn broker_with_full_cores_is_the_last_candidate() {
        let mut image = image_with_broker(2);
        let small = BrokerId(2);
        let records = start_broker(&image, &start(small, 1, 1)).unwrap();
        apply_all(&mut image, &records);
        let limits = ReplicaLimits {
            replicas_per_core_max: 1,
            ..ReplicaLimits::default()
        };
        let mut loads = BrokerLoads::new(&image, DEFAULT_TENANT, limits);
        for broker in [BROKER, small] {
            loads.allocate_core(broker, None).unwrap();
        }
        assert_eq!(loads.candidates("", |_| true), [(BROKER, 1)]);
        assert_eq!(loads.candidates("", |id| id == small), [(small, 1)]);
    }

    #[test]
    fn partitions_of_a_large_tenant_are_not_counted() {
        let mut image = image_with_broker(2);
        let ids = &mut sequential_ids();
        apply_all(&mut image, &[create_tenant("shop").into()]);
        let small = TopicRequest {
            tenant: "shop".into(),
            ..request("small", 3)
        };
        create(&mut image, &small, ids);
        create(
            &mut image,
            &request("large", COUNTED_PARTITIONS_MAX as i32 + 1),
            ids,
        );
        let replicas = |tenant| TenantLoad::count(&image, tenant).replicas[&BROKER];
        assert_eq!(replicas("shop"), 3);
        let all = image.broker(BROKER).map(|broker| broker.replica_count());
        assert_eq!(Some(replicas(DEFAULT_TENANT)), all);
    }
}

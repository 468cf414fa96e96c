//! Chooses the core of a replica: the one with the fewest replicas of the tenant, and then overall.
//!
//! The replicas of a partition get the same core index unless that core is crowded. Otherwise the replication
//! links between two brokers would grow with the square of their cores.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::affinity::source_of;
use super::imbalance::are_loads_uneven;
use super::occupancy::{Host, Occupancy, ReplicaCounts};
use crate::ids::{BrokerId, CoreIndex, PartitionId};
use crate::metadata::{HostedReplica, Image, MetadataRecord, Partition};

/// The slack of a core that is chosen for its low load. A leader stays on its core, whereas the load may be temporary.
const IDLE_CORE_SLACK: u32 = 7;

/// Whether a core with `count` replicas has over a quarter more than `base`, plus `slack`.
fn is_crowded(count: u32, base: u32, slack: u32) -> bool {
    count > base + base / 4 + slack
}

impl<'a> Occupancy<'a> {
    /// Returns a function that gives the replicas of the tenant, and of all tenants, on a core of `host`.
    fn core_counts<'s>(
        &'s self,
        tenant: &str,
        host: &'s Host<'_>,
    ) -> impl Fn(CoreIndex) -> [u32; 2] + use<'s> {
        let of_tenant = self.tenant_replicas(tenant, host.id);
        let all = &host.replicas;
        move |core| {
            let of_tenant = of_tenant.map_or(0, |counts| counts.on_core(core));
            [of_tenant, all.on_core(core)]
        }
    }

    /// `None` if the broker has no cores.
    pub(super) fn emptiest_core(&self, tenant: &str, broker: BrokerId) -> Option<CoreIndex> {
        let host = self.hosts.get(&broker)?;
        let counts = self.core_counts(tenant, host);
        let cores = (0..host.info.cores()).map(CoreIndex);
        cores.min_by_key(|core| counts(*core))
    }

    /// Returns `core`, which the broker `leader` uses, unless `broker` has another number of cores or that one is crowded. Otherwise the emptiest core.
    pub(super) fn core_like(
        &self,
        tenant: &str,
        broker: BrokerId,
        leader: BrokerId,
        core: CoreIndex,
        slack: u32,
    ) -> Option<CoreIndex> {
        let host = self.hosts.get(&broker)?;
        let emptiest = self.emptiest_core(tenant, broker)?;
        let counts = self.core_counts(tenant, host);
        let mut pairs = counts(core).into_iter().zip(counts(emptiest));
        let is_alike = self.hosts.get(&leader)?.info.cores() == host.info.cores();
        if is_alike && !pairs.any(|(count, fewest)| is_crowded(count, fewest, slack)) {
            Some(core)
        } else {
            Some(emptiest)
        }
    }

    /// Chooses the core for another replica of an existing partition, and counts the replica. `None` if `broker` has no such core.
    pub fn assign_core(&mut self, id: PartitionId, broker: BrokerId) -> Option<CoreIndex> {
        let tenant = &self.image.topic(id.topic)?.tenant;
        let partition = self.image.partition(id)?;
        self.count_tenant(tenant);
        let source = self.colocated_source(id);
        let beside_source = source.and_then(|source| source.replica_on(broker));
        let core = if let Some(required) = partition.core_on(broker) {
            required
        } else if let Some(source) = beside_source {
            source.core
        } else if let Some(core) = partition.core_on(partition.leader) {
            // An empty broker receives its replicas in any order, and will have about as many as the leader's.
            let leader = self.hosts.get(&partition.leader)?;
            let slack = leader.replicas.total / u32::from(leader.info.cores().max(1)) / 4;
            self.core_like(tenant, broker, leader.id, core, slack)?
        } else {
            self.emptiest_core(tenant, broker)?
        };
        if core.0 >= self.hosts.get(&broker)?.info.cores() {
            return None;
        }
        self.add_replica(tenant, broker, Some(core));
        Some(core)
    }

    /// One core index for all replicas of a new partition, if the load of the cores of one of the `brokers` is uneven.
    ///
    /// The load of new partitions is unknown, and may exceed all present load. They therefore take turns, starting with the
    /// least loaded core. `placed` has those of the same request.
    pub(super) fn idlest_core(
        &self,
        brokers: &[BrokerId],
        placed: &BTreeMap<BrokerId, ReplicaCounts>,
    ) -> Option<CoreIndex> {
        let hosts = || brokers.iter().filter_map(|id| self.hosts.get(id));
        let uneven = Vec::from_iter(hosts().filter_map(|host| self.uneven_core_loads(host)));
        let cores = uneven.first()?.len() as u16;
        if hosts().any(|host| host.info.cores() != cores) {
            return None;
        }
        let cores = (0..cores).map(CoreIndex);
        let replicas = |core| hosts().fold(0, |most, host| host.replicas.on_core(core).max(most));
        let fewest = cores.clone().map(replicas).min()?;
        let candidates = cores.filter(|core| !is_crowded(replicas(*core), fewest, IDLE_CORE_SLACK));
        candidates.min_by_key(|&core| {
            let placed = brokers.iter().filter_map(|id| placed.get(id));
            let turns = placed.fold(0, |most, counts| counts.on_core(core).max(most));
            let loads = uneven.iter().map(|loads| loads[usize::from(core.0)]);
            (turns, loads.fold(0, u64::saturating_add), replicas(core))
        })
    }

    fn uneven_core_loads(&self, host: &Host<'_>) -> Option<&'a [u64]> {
        let loads = &self.load.get(&host.id)?.cores;
        // The report may be from before a restart with another number of cores.
        let is_current = loads.len() == usize::from(host.info.cores());
        let is_uneven = are_loads_uneven(*loads.iter().max()?, *loads.iter().min()?);
        (is_current && is_uneven).then_some(loads.as_slice())
    }
}

/// Assigns a broker's replicas to its cores evenly. No data moves, because paths do not include the core. A replica prefers
/// the index that its partition has on a broker with as many cores. A retry log gets the core of its source.
pub fn spread_over_cores(image: &Image, broker: BrokerId, cores: u16) -> MetadataRecord {
    let sources = image
        .replicas_on(broker)
        .filter(|hosted| source_of(image, hosted.id).is_none());
    let mean = sources.count().div_ceil(cores.into()) as u32;
    let mut counts = alloc::vec![0_u32; cores.into()];
    let is_alike = |other| {
        other != broker
            && image
                .broker(other)
                .is_some_and(|info| info.cores() == cores)
    };
    let mut choose = |partition: &Partition| {
        let aligned = partition
            .replicas
            .iter()
            .find(|replica| is_alike(replica.broker));
        let has_room = |core: &usize| {
            let count = counts.get(*core);
            count.is_some_and(|count| !is_crowded(count + 1, mean, 0))
        };
        let aligned = aligned
            .map(|replica| usize::from(replica.core.0))
            .filter(has_room);
        let core = aligned
            .or_else(|| (0..counts.len()).min_by_key(|core| counts[*core]))
            .unwrap_or(0);
        counts[core] += 1;
        CoreIndex(core as u16)
    };
    let mut assigned = BTreeMap::new();
    let place = |HostedReplica { id, partition, .. }| {
        let entry = assigned.entry(source_of(image, id).unwrap_or(id));
        (id, *entry.or_insert_with(|| choose(partition)))
    };
    let placements = image.replicas_on(broker).map(place).collect();
    MetadataRecord::CoresChanged {
        broker,
        cores,
        placements,
    }
}

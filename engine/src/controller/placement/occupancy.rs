//! What each broker holds, including the choices that are not in the image yet.
//!
//! The totals of the brokers are copied from the image. Counts that need a visit of partitions are made on first use.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::affinity::source_of;
use super::limits::ReplicaLimits;
use super::usage::{BrokerUsage, Measurements, Sizes};
use crate::disk::DiskLevel;
use crate::ids::{BrokerId, CoreIndex, PartitionId, TopicId};
use crate::load::{ClusterDisks, ClusterLoad};
use crate::metadata::{Broker, Config, Image, Partition, Topic};

/// A tenant with more partitions is placed by the counts of all tenants. It already has replicas everywhere, and visiting them
/// for each new topic would take quadratic time.
const COUNTED_PARTITIONS_MAX: usize = 4_096;

static NO_SIZES: Sizes = Sizes {
    partitions: BTreeMap::new(),
    brokers: BTreeMap::new(),
};

/// Replicas on one broker.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaCounts {
    pub total: u32,
    by_core: Vec<u32>,
}

impl ReplicaCounts {
    pub fn on_core(&self, core: CoreIndex) -> u32 {
        self.by_core.get(usize::from(core.0)).copied().unwrap_or(0)
    }

    pub fn add(&mut self, core: Option<CoreIndex>) {
        self.total += 1;
        if let Some(core) = core {
            let index = usize::from(core.0);
            if self.by_core.len() <= index {
                self.by_core.resize(index + 1, 0);
            }
            self.by_core[index] += 1;
        }
    }
}

/// A broker and what it holds.
#[derive(Clone, Debug)]
pub(super) struct Host<'a> {
    pub id: BrokerId,
    pub info: &'a Broker,
    pub is_up: bool,
    pub replicas: ReplicaCounts,
    pub leaders: i64,
    /// The write load of those leaders.
    pub led_load: u64,
    /// `None` without a report.
    pub measured: Option<BrokerUsage>,
}

impl Host<'_> {
    /// Whether new replicas and leaders should prefer other brokers.
    pub fn is_avoided(&self) -> bool {
        !self.is_up || self.info.is_cordoned() || self.info.leader_exclusion().is_some()
    }

    /// A broker without a report counts as having space.
    pub fn disk_level(&self) -> DiskLevel {
        self.measured
            .map_or(DiskLevel::Normal, |measured| measured.disk.level())
    }
}

/// A set of partitions whose leaders should be spread evenly. Retry logs are in none, because they follow their sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope<'a> {
    Cluster,
    Tenant(&'a str),
    Topic(TopicId),
}

#[derive(Clone, Debug, Default)]
struct LeaderCounts {
    /// Until the leaders in the image are counted, `by_broker` has only the changes.
    includes_image: bool,
    by_broker: BTreeMap<BrokerId, i64>,
}

/// The model of the cluster for one request, or for one pass of the controller.
#[derive(Clone, Debug)]
pub struct Occupancy<'a> {
    pub(super) image: &'a Image,
    pub(super) limits: ReplicaLimits,
    pub(super) colocates_retry_logs: bool,
    pub(super) load: &'a ClusterLoad,
    pub(super) sizes: &'a Sizes,
    pub(super) hosts: BTreeMap<BrokerId, Host<'a>>,
    /// `None` for a tenant that is placed by the counts of all tenants.
    tenants: BTreeMap<&'a str, Option<BTreeMap<BrokerId, ReplicaCounts>>>,
    leaders: BTreeMap<Scope<'a>, LeaderCounts>,
}

impl<'a> Occupancy<'a> {
    /// The model that any broker can make. A broker is up unless it is fenced.
    pub fn of_image(
        image: &'a Image,
        config: &Config,
        limits: ReplicaLimits,
        load: &'a ClusterLoad,
        disks: &ClusterDisks,
    ) -> Self {
        let hosts = image.brokers().map(|(id, info)| {
            let host = Host {
                id,
                info,
                is_up: !info.fenced,
                replicas: ReplicaCounts {
                    total: info.replica_count(),
                    by_core: info.replicas_per_core().to_vec(),
                },
                leaders: info.leader_count().into(),
                led_load: load.get(&id).map_or(0, |report| report.led),
                measured: disks
                    .get(&id)
                    .map(|disk| BrokerUsage::new(info.cores(), *disk)),
            };
            (id, host)
        });
        Self {
            image,
            limits,
            colocates_retry_logs: config.colocate_retry_logs,
            load,
            sizes: &NO_SIZES,
            hosts: hosts.collect(),
            tenants: BTreeMap::new(),
            leaders: BTreeMap::new(),
        }
    }

    /// The model of the controller, which also knows the sessions of the brokers and the sizes of the logs.
    pub fn of_controller(
        image: &'a Image,
        config: &Config,
        measurements: &'a Measurements,
        is_live: impl Fn(BrokerId) -> bool,
    ) -> Self {
        let Measurements { load, sizes } = measurements;
        let limits = ReplicaLimits::new(config);
        let mut occupancy = Self::of_image(image, config, limits, load, &ClusterDisks::new());
        occupancy.sizes = sizes;
        for host in occupancy.hosts.values_mut() {
            host.is_up = is_live(host.id);
            host.measured = sizes.brokers.get(&host.id).copied();
        }
        occupancy
    }

    /// The next value of [`Sizes::brokers`], so that later passes see the space that this one has taken.
    pub fn into_usage(self) -> BTreeMap<BrokerId, BrokerUsage> {
        let hosts = self.hosts.into_values();
        hosts
            .filter_map(|host| Some((host.id, host.measured?)))
            .collect()
    }

    /// The number of replicas on `broker`.
    pub fn replicas(&self, broker: BrokerId) -> u32 {
        let host = self.hosts.get(&broker);
        host.map_or(0, |host| host.replicas.total)
    }

    /// The write load of the partitions that `broker` leads.
    pub fn led_load(&self, broker: BrokerId) -> u64 {
        self.hosts.get(&broker).map_or(0, |host| host.led_load)
    }

    /// Whether the broker's disk is full, and the replicas that are leaving it do not free enough.
    pub fn must_shed(&self, broker: BrokerId) -> bool {
        let measured = self.hosts.get(&broker).and_then(|host| host.measured);
        measured.is_some_and(|measured| measured.must_shed())
    }

    /// The partition whose replicas and cores the partition `id` should share.
    pub fn colocated_source(&self, id: PartitionId) -> Option<&'a Partition> {
        if !self.colocates_retry_logs {
            return None;
        }
        self.image.partition(source_of(self.image, id)?)
    }

    /// Counts the replicas of a tenant for [`Self::tenant_replicas`]. Returns `false` if it is the only tenant or a large one.
    pub(super) fn count_tenant(&mut self, tenant: &'a str) -> bool {
        let image = self.image;
        let counts = self.tenants.entry(tenant).or_insert_with(|| {
            let partitions = || image.topics_of(tenant).flat_map(|topic| &topic.partitions);
            if !image.has_several_tenants() || partitions().nth(COUNTED_PARTITIONS_MAX).is_some() {
                return None;
            }
            let mut counts: BTreeMap<_, ReplicaCounts> = BTreeMap::new();
            let replicas = partitions().flat_map(|partition| &partition.replicas);
            for replica in replicas.filter(|replica| !replica.marked_lost) {
                let on_broker = counts.entry(replica.broker).or_default();
                on_broker.add(Some(replica.core));
            }
            Some(counts)
        });
        counts.is_some()
    }

    /// The replicas of a tenant on `broker`. `None` if it has none there, or is not counted.
    pub(super) fn tenant_replicas(&self, tenant: &str, broker: BrokerId) -> Option<&ReplicaCounts> {
        self.tenants.get(tenant)?.as_ref()?.get(&broker)
    }

    /// Counts a new replica. It has no core if it is only expected.
    pub fn add_replica(&mut self, tenant: &'a str, broker: BrokerId, core: Option<CoreIndex>) {
        self.count_tenant(tenant);
        if let Some(Some(counts)) = self.tenants.get_mut(tenant) {
            counts.entry(broker).or_default().add(core);
        }
        if let Some(host) = self.hosts.get_mut(&broker) {
            host.replicas.add(core);
        }
    }

    /// Counts the bytes and the load of a partition that is copied to the broker `to`, and may leave the broker `from`.
    pub fn add_copy(&mut self, id: PartitionId, from: Option<BrokerId>, to: BrokerId) {
        let usage = self.sizes.of_partition(id);
        if let Some(target) = self.measured_mut(to) {
            target.used.add(usage);
            target.expect_bytes(usage.bytes);
        }
        if let Some(source) = from.and_then(|from| self.measured_mut(from)) {
            source.shed_bytes(usage.bytes);
        }
    }

    fn measured_mut(&mut self, broker: BrokerId) -> Option<&mut BrokerUsage> {
        self.hosts.get_mut(&broker)?.measured.as_mut()
    }

    /// The number of partitions in `scope` that `broker` leads.
    pub fn leaders(&mut self, scope: Scope<'a>, broker: BrokerId) -> i64 {
        let image = self.image;
        let counts = self.leaders.entry(scope).or_default();
        if !counts.includes_image {
            counts.includes_image = true;
            count_leaders(image, scope, &mut counts.by_broker);
        }
        counts.by_broker.get(&broker).copied().unwrap_or(0)
    }

    /// Counts the leader of a new partition.
    pub(super) fn add_leader(&mut self, tenant: &'a str, broker: BrokerId) {
        self.change_leaders(&[Scope::Cluster, Scope::Tenant(tenant)], broker, 1);
    }

    /// Counts a change of the leader.
    pub fn transfer_leader(&mut self, id: PartitionId, from: BrokerId, to: BrokerId) {
        let Some(topic) = self.image.topic(id.topic) else {
            return;
        };
        let scopes = [
            Scope::Cluster,
            Scope::Tenant(&topic.tenant),
            Scope::Topic(topic.id),
        ];
        let scopes: &[Scope<'a>] = if topic.is_retry_topic() { &[] } else { &scopes };
        self.change_leaders(scopes, from, -1);
        self.change_leaders(scopes, to, 1);
        let load = self.leader_load(id, from);
        if let Some(source) = self.hosts.get_mut(&from) {
            source.led_load = source.led_load.saturating_sub(load);
        }
        if let Some(target) = self.hosts.get_mut(&to) {
            target.led_load = target.led_load.saturating_add(load);
        }
    }

    fn change_leaders(&mut self, scopes: &[Scope<'a>], broker: BrokerId, change: i64) {
        for scope in scopes {
            let counts = self.leaders.entry(*scope).or_default();
            *counts.by_broker.entry(broker).or_default() += change;
        }
        if let Some(host) = self.hosts.get_mut(&broker) {
            host.leaders += change;
        }
    }

    /// The write load of a partition, as its `leader` has reported it.
    pub(super) fn leader_load(&self, id: PartitionId, leader: BrokerId) -> u64 {
        let report = self.load.get(&leader);
        report.map_or(0, |report| report.of_leader(id))
    }
}

/// Adds the leaders of `scope` in the image to `counts`.
fn count_leaders(image: &Image, scope: Scope<'_>, counts: &mut BTreeMap<BrokerId, i64>) {
    let mut add = |topic: &Topic, each: i64| {
        for partition in &topic.partitions {
            *counts.entry(partition.leader).or_default() += each;
        }
    };
    match scope {
        Scope::Cluster => {
            image.retry_topics().for_each(|topic| add(topic, -1));
            for (id, broker) in image.brokers() {
                *counts.entry(id).or_default() += i64::from(broker.leader_count());
            }
        }
        Scope::Tenant(tenant) => image
            .topics_of(tenant)
            .filter(|topic| !topic.is_retry_topic())
            .for_each(|topic| add(topic, 1)),
        Scope::Topic(id) => image.topic(id).into_iter().for_each(|topic| add(topic, 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::TopicRequest;
    use crate::tenant::DEFAULT_TENANT;
    use crate::tests::metadata::tenants::create_tenant;
    use crate::tests::metadata::{
        BROKER, apply_all, create, image_with_broker, request, sequential_ids,
    };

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
        let large = request("large", COUNTED_PARTITIONS_MAX as i32 + 1);
        create(&mut image, &large, ids);
        let measurements = Measurements::default();
        let mut occupancy =
            Occupancy::of_controller(&image, &Config::default(), &measurements, |_| true);
        assert!(occupancy.count_tenant("shop"));
        let replicas = occupancy.tenant_replicas("shop", BROKER);
        assert_eq!(replicas.map(|counts| counts.total), Some(3));
        assert!(!occupancy.count_tenant(DEFAULT_TENANT));
    }
}

//! Where a topic belongs: on the brokers of its tenant's pool, and with its leaders in its leader zone.
//!
//! Tenants without a pool share the brokers without a label. The leader zone is `corelog.leader.zone`, or `coordinator_zone`
//! for the coordinators. A retry log belongs with its source.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{
    Broker, ClusterConfigChange, ClusterSetting, Image, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, Topic,
    TopicSettings,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::tenant::DEFAULT_TENANT;

/// How well a broker suits a tenant, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolFit {
    /// The broker and the tenant have the same pool, or both have none.
    Own,
    /// Only the tenant has a pool.
    Shared,
    /// The broker is dedicated to other tenants.
    Foreign,
}

/// How well a broker suits a topic, best first. Balancing never makes a leader's fit worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fit {
    pub pool: PoolFit,
    pub is_outside_leader_zone: bool,
}

/// The pool and the leader zone of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Affinity<'a> {
    image: &'a Image,
    pub tenant: &'a str,
    pool: Option<&'a str>,
    leader_zone: Option<&'a str>,
}

impl<'a> Affinity<'a> {
    pub fn new(image: &'a Image, tenant: &'a str, leader_zone: Option<&'a str>) -> Self {
        let registered = image.registry().tenant_named(tenant);
        Self {
            image,
            tenant,
            pool: registered.and_then(|tenant| tenant.pool.as_deref()),
            leader_zone,
        }
    }

    pub fn of_topic(image: &'a Image, topic: &'a Topic) -> Self {
        Self::new(image, &topic.tenant, leader_zone(image, topic))
    }

    pub fn of_partition(image: &'a Image, id: PartitionId) -> Self {
        match image.topic(id.topic) {
            Some(topic) => Self::of_topic(image, topic),
            None => Self::new(image, DEFAULT_TENANT, None),
        }
    }

    /// An unknown broker has the worst fit.
    pub fn fit(&self, broker: BrokerId) -> Fit {
        match self.image.broker(broker) {
            Some(broker) => self.fit_of(broker),
            None => Fit {
                pool: PoolFit::Foreign,
                is_outside_leader_zone: true,
            },
        }
    }

    pub(super) fn fit_of(&self, broker: &Broker) -> Fit {
        Fit {
            pool: match broker.pool.as_deref() {
                pool if pool == self.pool => PoolFit::Own,
                None => PoolFit::Shared,
                Some(_) => PoolFit::Foreign,
            },
            is_outside_leader_zone: self.leader_zone.is_some_and(|zone| zone != broker.zone),
        }
    }
}

fn leader_zone<'a>(image: &'a Image, topic: &'a Topic) -> Option<&'a str> {
    if topic.internal && (topic.name == OFFSETS_TOPIC || topic.name == TRANSACTIONS_TOPIC) {
        let (_, zone) = image
            .config()
            .values(ClusterSetting::CoordinatorZone)
            .next()?;
        return (!zone.is_empty()).then_some(zone);
    }
    topic.settings.leader_zone()
}

/// The source partition of a retry log, or `None` for any other partition.
pub fn source_of(image: &Image, id: PartitionId) -> Option<PartitionId> {
    let topic = image.subscription(id.topic)?.source;
    Some(PartitionId { topic, ..id })
}

/// The number of replicas outside their tenant's pool. It reaches zero once all moves have finished,
/// unless a pool lacks a zone or capacity.
pub fn misplaced_replicas(image: &Image) -> usize {
    let counts = image.topics().map(|topic| {
        let affinity = Affinity::of_topic(image, topic);
        let replicas = topic
            .partitions
            .iter()
            .flat_map(|partition| &partition.replicas);
        replicas
            .filter(|replica| affinity.fit(replica.broker).pool != PoolFit::Own)
            .count()
    });
    counts.sum()
}

/// The number of partitions that are led outside the leader zone of their topic.
pub fn leaders_outside_zone(image: &Image) -> usize {
    let topics = image
        .topics()
        .filter(|topic| leader_zone(image, topic).is_some());
    let counts = topics.map(|topic| {
        let affinity = Affinity::of_topic(image, topic);
        let leaders = topic.partitions.iter().map(|partition| partition.leader);
        leaders
            .filter(|leader| affinity.fit(*leader).is_outside_leader_zone)
            .count()
    });
    counts.sum()
}

/// Rejects a new leader zone that has no broker, because a misspelled one would silently have no effect.
pub fn check_leader_zone(
    image: &Image,
    previous: &TopicSettings,
    settings: &TopicSettings,
) -> Result<(), DetailedRejection> {
    let changed = settings
        .leader_zone()
        .filter(|zone| previous.leader_zone() != Some(*zone));
    changed.map_or(Ok(()), |zone| {
        check_zone(image, "corelog.leader.zone", zone)
    })
}

/// Like [`check_leader_zone`], for a normalized change of the cluster settings.
pub fn check_coordinator_zone(
    image: &Image,
    change: &ClusterConfigChange,
) -> Result<(), DetailedRejection> {
    let key = ClusterSetting::CoordinatorZone.name();
    match change.values.iter().find(|(name, _)| name == key) {
        Some((_, Some(zone))) if !zone.is_empty() => check_zone(image, key, zone),
        _ => Ok(()),
    }
}

fn check_zone(image: &Image, key: &str, zone: &str) -> Result<(), DetailedRejection> {
    let brokers = image
        .brokers()
        .filter(|(_, broker)| !broker.is_decommissioned());
    let zones = BTreeSet::from_iter(brokers.map(|(_, broker)| broker.zone.as_str()));
    if zones.contains(zone) {
        return Ok(());
    }
    let detail = format!(
        "{key} is \"{zone}\", but no broker is in that zone; the zones are {}",
        Vec::from_iter(zones).join(", ")
    );
    Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
}

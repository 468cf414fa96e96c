//! The preferred leader zone of a topic (`corelog.leader.zone`) and of the coordinators (`coordinator_zone`).
//!
//! The zone ranks the replicas that could lead safely. It never delays an election, and comes after the tenant's pool and
//! before the balance of counts and load. A partition without a replica in the zone moves one there, unless it is pinned.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::pools::{Pool, PoolFit};
use super::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{
    ClusterConfigChange, ClusterSetting, Image, MetadataRecord, OFFSETS_TOPIC, Partition, Replica,
    TRANSACTIONS_TOPIC, Topic, TopicSettings,
};
use crate::rejection::{DetailedRejection, Rejection};

/// How well a broker suits the leadership of a partition, best first. Balancing never makes it worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaderFit {
    pool: PoolFit,
    is_outside_zone: bool,
}

impl LeaderFit {
    pub(super) fn of(image: &Image, id: PartitionId, broker: BrokerId) -> Self {
        Self {
            pool: Pool::of_partition(image, id).fit(broker),
            is_outside_zone: is_outside_leader_zone(image, id, broker),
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

/// The move of a replica into the leader zone of a settled partition that has none there.
pub(super) struct ZoneMove<'a> {
    id: PartitionId,
    zone: &'a str,
    source: &'a Replica,
}

impl<'a> ZoneMove<'a> {
    /// Returns the move if it is needed and has a target.
    pub(super) fn find(id: PartitionId, partition: &'a Partition, view: &View<'a>) -> Option<Self> {
        let image = view.image;
        let replicas = &partition.replicas;
        let topic = image.topic(id.topic)?;
        let zone = leader_zone(image, topic)?;
        let is_inside = |replica: &Replica| !is_outside_leader_zone(image, id, replica.broker);
        // A retry log follows its source.
        if partition.pinned || topic.is_retry_topic() || replicas.iter().any(is_inside) {
            return None;
        }
        let pool = Pool::of_partition(image, id);
        let source = replicas
            .iter()
            .max_by_key(|replica| (pool.fit(replica.broker), replica.broker != partition.leader))?;
        let planned = Self { id, zone, source };
        let has_target = image
            .brokers()
            .any(|(broker, _)| planned.accepts(broker, view));
        has_target.then_some(planned)
    }

    /// The pool must not become worse, or else the replica would move back.
    fn accepts(&self, broker: BrokerId, view: &View<'_>) -> bool {
        let pool = Pool::of_partition(view.image, self.id);
        !is_outside_leader_zone(view.image, self.id, broker)
            && view.accepts_leaders(broker)
            && view.has_spare_room(broker)
            && pool.fit(broker) <= pool.fit(self.source.broker)
    }

    /// The record that starts the move, unless too many replicas are being copied or the zone is full.
    pub(super) fn start(self, view: &View<'a>, out: &mut Decisions<'a>) -> Option<MetadataRecord> {
        if out.learners_left <= view.settings.reserved_learners() {
            return None;
        }
        let target = out.choose_broker(view, self.id, self.zone, |broker| {
            self.accepts(broker, view)
        })?;
        out.start_optional_move(view, self.id, self.source, target)
    }
}

/// Whether the partition's topic prefers a zone other than that of `broker`.
pub(super) fn is_outside_leader_zone(image: &Image, id: PartitionId, broker: BrokerId) -> bool {
    let zone = image
        .topic(id.topic)
        .and_then(|topic| leader_zone(image, topic));
    zone.is_some_and(|zone| {
        image
            .broker(broker)
            .is_some_and(|broker| broker.zone != zone)
    })
}

/// The number of partitions that are led outside the leader zone of their topic.
pub fn leaders_outside_zone(image: &Image) -> usize {
    let topics = image
        .topics()
        .filter(|topic| leader_zone(image, topic).is_some());
    let partitions = topics.flat_map(|topic| topic.iter());
    partitions
        .filter(|(id, partition)| is_outside_leader_zone(image, *id, partition.leader))
        .count()
}

/// Rejects a new leader zone that has no broker, because a misspelled one would silently have no effect.
pub(super) fn check_leader_zone(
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
pub(super) fn check_coordinator_zone(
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

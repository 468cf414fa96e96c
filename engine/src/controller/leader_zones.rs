//! The preferred leader zone of a topic (`corelog.leader.zone`).
//!
//! The zone ranks the replicas that could lead safely. It never delays an election, and comes after the tenant's pool and
//! before the balance of counts and load.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::pools::{Pool, PoolFit};
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Image, TopicSettings};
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

/// Whether the partition's topic prefers a zone other than that of `broker`.
pub(super) fn is_outside_leader_zone(image: &Image, id: PartitionId, broker: BrokerId) -> bool {
    let zone = image
        .topic(id.topic)
        .and_then(|topic| topic.settings.leader_zone());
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
        .filter(|topic| topic.settings.leader_zone().is_some());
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
    let Some(zone) = changed else {
        return Ok(());
    };
    let brokers = image
        .brokers()
        .filter(|(_, broker)| !broker.is_decommissioned());
    let zones = BTreeSet::from_iter(brokers.map(|(_, broker)| broker.zone.as_str()));
    if zones.contains(zone) {
        return Ok(());
    }
    let detail = format!(
        "corelog.leader.zone is \"{zone}\", but no broker is in that zone; the zones are {}",
        Vec::from_iter(zones).join(", ")
    );
    Err(DetailedRejection::new(Rejection::InvalidConfig, detail))
}

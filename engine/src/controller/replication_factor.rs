//! Raises the replication factor of topics to their targets in the metadata. An operator sets a target, and so does a third zone.
//!
//! Invariants:
//! 1. A partition gets one replica at a time, in a zone that has none.
//! 2. A target is removed once it is reached, so it does not undo a later reassignment.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::admin::add_replica;
use super::decisions::Decisions;
use super::view::View;
use crate::ids::{PartitionId, TopicId};
use crate::limits::CORE_REPLICAS_MAX;
use crate::metadata::{
    Durability, FeatureLevel, Image, MetadataRecord, Partition, REPLICAS_MAX, Setting, Topic,
    VoterSet,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::time::Monotonic;

/// The record that sets the target of a topic. `replicas_max` is the limit per broker.
pub(super) fn request(
    image: &Image,
    id: TopicId,
    factor: u8,
    replicas_max: u32,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let reject = |detail: String| {
        Err(DetailedRejection::new(
            Rejection::InvalidReplicationFactor,
            detail,
        ))
    };
    let topic = image.topic(id).ok_or(Rejection::UnknownTopicOrPartition)?;
    let (name, current) = (&topic.name, topic.min_replication_factor());
    let max = image.zone_count().min(REPLICAS_MAX);
    if let Err(error) = image.require_feature_level(FeatureLevel::OPERATIONS) {
        reject(error.to_string())
    } else if topic.internal {
        reject(format!(
            "topic {name} is internal, and gets its replicas automatically"
        ))
    } else if usize::from(factor) < current {
        reject(format!(
            "topic {name} has {current} replicas, which is more than {factor}; remove replicas with `corelog cluster reassign`"
        ))
    } else if usize::from(factor) > max {
        reject(format!(
            "replication factor {factor} exceeds the maximum of {max}: each replica needs its own zone"
        ))
    } else {
        check_capacity(image, topic, factor, replicas_max)?;
        Ok(vec![MetadataRecord::ReplicationRequested {
            topic: id,
            factor,
        }])
    }
}

/// Checks that the zones have room for the new replicas, in addition to those of earlier targets.
fn check_capacity(
    image: &Image,
    topic: &Topic,
    factor: u8,
    replicas_max: u32,
) -> Result<(), DetailedRejection> {
    let mut room: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, broker) in image
        .brokers()
        .filter(|(_, broker)| !broker.draining && !broker.cordoned)
    {
        let capacity = replicas_max.min(u32::from(broker.cores()) * CORE_REPLICAS_MAX);
        let free = capacity.saturating_sub(broker.replica_count());
        *room.entry(&broker.zone).or_default() += free as usize;
    }
    for (other, target) in image.replication_targets() {
        if other.id != topic.id {
            reserve_replicas(image, other, target, &mut room);
        }
    }
    match reserve_replicas(image, topic, factor, &mut room) {
        0 => Ok(()),
        excess => Err(DetailedRejection::new(
            Rejection::MetadataLimitReached,
            format!(
                "with replication factor {factor}, {excess} replicas of topic {} and its retry logs would exceed the limit \
                 of {CORE_REPLICAS_MAX} per core or partitions_per_broker_max ({replicas_max}); delete topics or groups, \
                 add cores or brokers, or raise that setting",
                topic.name
            ),
        )),
    }
}

/// Deducts the replicas that a topic and its retry logs lack from the `room` of the zones. Returns the number that do not fit.
fn reserve_replicas(
    image: &Image,
    topic: &Topic,
    factor: u8,
    room: &mut BTreeMap<&str, usize>,
) -> usize {
    let topics = [topic].into_iter().chain(image.retry_topics_on(topic.id));
    let mut excess = 0;
    for partition in topics.flat_map(|topic| &topic.partitions) {
        let is_used = |zone: &str| {
            let replicas = partition.replicas.iter();
            let mut brokers = replicas.filter_map(|replica| image.broker(replica.broker));
            brokers.any(|broker| broker.zone == zone)
        };
        let mut zones = Vec::from_iter(room.iter_mut().filter(|(zone, _)| !is_used(zone)));
        zones.sort_by_key(|(_, free)| **free);
        let missing = usize::from(factor).saturating_sub(partition.replication_factor());
        for (_, free) in zones.into_iter().rev().take(missing) {
            excess += usize::from(*free == 0);
            *free = free.saturating_sub(1);
        }
    }
    excess
}

/// Whether the topic has this replication factor or will get it.
pub(super) fn is_requested(image: &Image, id: TopicId, factor: u8) -> bool {
    match image.replication_target(id) {
        Some(target) => target == factor,
        None => image
            .topic(id)
            .is_some_and(|topic| topic.min_replication_factor() == usize::from(factor)),
    }
}

/// Schedules the passes over the topics that have a target.
#[derive(Debug, Default)]
pub(super) struct ReplicationRaiser {
    next_pass: Monotonic,
}

impl ReplicationRaiser {
    pub(super) fn step<'a>(&mut self, view: &View<'a>, out: &mut Decisions<'a>) {
        let image = view.image;
        if view.now < self.next_pass || image.replication_targets().next().is_none() {
            return;
        }
        // By then the proposals of this pass are in the image, or lost.
        self.next_pass = view.now.plus_ms(view.settings.proposal_ms);
        let zones = image.zone_count();
        for (topic, target) in image.replication_targets() {
            // A zone may have been decommissioned since the request.
            let factor = usize::from(target).min(zones);
            // Retry logs follow their sources, and share their durability.
            let topics = [topic].into_iter().chain(image.retry_topics_on(topic.id));
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            if partitions.all(|partition| partition.voters(VoterSet::Established).count() >= factor)
            {
                out.propose(completion(topic, target, factor));
                continue;
            }
            for (id, partition) in topic.iter() {
                if out.learners_left > view.settings.reserved_learners()
                    && partition.replication_factor() < factor
                    && view.is_settled(partition)
                    && let Some(records) = add_in_free_zone(id, partition, view, out)
                {
                    out.learners_left -= 1;
                    out.propose(records);
                }
            }
        }
    }
}

fn add_in_free_zone<'a>(
    id: PartitionId,
    partition: &Partition,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Option<Vec<MetadataRecord>> {
    let zone = |broker| view.image.broker(broker).map(|info| &info.zone);
    let broker = out.choose_broker(view, id, "", |broker| {
        let mut replicas = partition.replicas.iter();
        view.accepts_replicas(broker)
            && replicas.all(|replica| zone(replica.broker) != zone(broker))
    })?;
    add_replica(id, broker, view, out).ok()
}

/// Raises the default durability, and then removes the target. With two replicas the durability stays, so that a zone that was
/// added by mistake can be removed again.
fn completion(topic: &Topic, target: u8, factor: usize) -> Vec<MetadataRecord> {
    let mut settings = topic.settings.clone();
    if factor > Durability::TwoZones.min_replicas()
        && !settings.explicit.contains(Setting::Durability)
    {
        settings.durability = Durability::TwoZones;
    }
    vec![if settings == topic.settings {
        MetadataRecord::ReplicationReached {
            topic: topic.id,
            factor: target,
        }
    } else {
        MetadataRecord::TopicChanged {
            topic: topic.id,
            expected: topic.tag(),
            settings,
            added: Vec::new(),
        }
    }]
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::controller::{TopicRequest, start_broker};
    use crate::ids::BrokerId;
    use crate::tenant::DEFAULT_TENANT;
    use crate::tests::metadata::{
        self, apply_all, create, image_with_broker, sequential_ids, start,
    };

    #[test]
    fn raise_requires_room_in_enough_zones() {
        let (mut image, ids) = (image_with_broker(2), &mut sequential_ids());
        for (broker, cores) in [(2, 1), (3, 2)] {
            let records = start_broker(&image, &start(BrokerId(broker), 1, cores));
            apply_all(&mut image, &records.unwrap());
        }
        let [first, second] = ["first", "second"].map(|name| {
            let unreplicated = TopicRequest {
                replication_factor: 1,
                ..metadata::request(name, 6_300)
            };
            create(&mut image, &unreplicated, ids);
            image.topic_named(DEFAULT_TENANT, name).unwrap().id
        });
        assert!(request(&image, second, 3, u32::MAX).is_ok());
        assert!(request(&image, second, 3, 8_400).is_ok());
        let error = request(&image, second, 3, 8_399).unwrap_err();
        assert!(error.to_string().contains(" 3 replicas"), "{error}");

        // The replicas of the first topic count before they exist.
        let records = request(&image, first, 3, u32::MAX).unwrap();
        apply_all(&mut image, &records);
        let error = request(&image, second, 3, u32::MAX).unwrap_err();
        assert_eq!(error.rejection, Rejection::MetadataLimitReached);
        assert!(error.to_string().contains(" 600 replicas"), "{error}");
        assert!(request(&image, second, 2, u32::MAX).is_ok());
        assert!(request(&image, first, 3, u32::MAX).is_ok());
    }
}

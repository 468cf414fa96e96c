//! Raises the replication factor of topics to their targets in the metadata. An operator sets a target, and so does a third
//! failure domain. Also raises the default durability of topics whose replicas have spread over new zones.
//!
//! Invariants:
//! 1. A partition gets one replica at a time, in a zone that has none if there is one.
//! 2. A target is removed once it is reached, so it does not undo a later reassignment.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::decisions::Decisions;
use super::moves::add_next_replica;
use super::placement::{Affinity, Need, Occupancy, ReplicaLimits};
use super::view::View;
use crate::ids::{BrokerId, TopicId};
use crate::load::{ClusterDisks, ClusterLoad};
use crate::metadata::{
    Broker, Config, Durability, FAULT_TOLERANT_REPLICAS, Image, MetadataRecord, Partition, Setting,
    Topic, VoterSet,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::time::Monotonic;

/// The record that sets the target of a topic.
pub(super) fn request(
    image: &Image,
    id: TopicId,
    factor: u8,
    limits: ReplicaLimits,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let reject = |detail: String| {
        Err(DetailedRejection::new(
            Rejection::InvalidReplicationFactor,
            detail,
        ))
    };
    let topic = image.topic(id).ok_or(Rejection::UnknownTopicOrPartition)?;
    let name = &topic.name;
    let current = topic.min_replication_factor();
    let max = image.replicas_max(topic.settings.durability);
    if topic.internal {
        reject(format!(
            "topic {name} is internal, and gets its replicas automatically"
        ))
    } else if usize::from(factor) < current {
        reject(format!(
            "topic {name} has {current} replicas, which is more than {factor}; remove replicas with `corelog cluster reassign`"
        ))
    } else if usize::from(factor) > max {
        let reason = if max < image.replicas_max(Durability::TwoBrokers) {
            "each replica needs its own zone, unless corelog.durability is two-brokers"
        } else {
            "each replica needs its own broker"
        };
        reject(format!(
            "replication factor {factor} exceeds the maximum of {max}: {reason}"
        ))
    } else {
        check_capacity(image, topic, factor, limits)?;
        Ok(vec![MetadataRecord::ReplicationRequested {
            topic: id,
            factor,
        }])
    }
}

/// Checks that the brokers have room for the new replicas, in addition to those of earlier targets.
fn check_capacity(
    image: &Image,
    topic: &Topic,
    factor: u8,
    limits: ReplicaLimits,
) -> Result<(), DetailedRejection> {
    let load = ClusterLoad::new();
    let mut occupancy = Occupancy::of_image(
        image,
        &Config::default(),
        limits,
        &load,
        &ClusterDisks::new(),
    );
    for (other, target) in image.replication_targets() {
        if other.id != topic.id {
            reserve_replicas(image, other, target, &mut occupancy);
        }
    }
    let Some(Excess { replicas, broker }) = reserve_replicas(image, topic, factor, &mut occupancy)
    else {
        return Ok(());
    };
    let limit = limits.lowest(image.broker(broker).map_or(0, Broker::cores), true);
    let detail = format!(
        "with replication factor {factor}, {replicas} replicas of topic {} and its retry logs do not fit: the limit of \
         broker {broker} is {limit}; delete topics or groups, start brokers of the tenant's pool or cancel their cordons, or {}",
        topic.name,
        limit.remedy()
    );
    Err(DetailedRejection::new(
        Rejection::MetadataLimitReached,
        detail,
    ))
}

/// The new replicas that do not fit.
struct Excess {
    replicas: usize,
    /// The broker that would get the first of them.
    broker: BrokerId,
}

/// Places the replicas that a topic and its retry logs lack, as [`add_next_replica`] will.
///
/// The room in other pools does not help, because it first fills the tenant's pool beyond these limits.
fn reserve_replicas<'a>(
    image: &'a Image,
    topic: &'a Topic,
    factor: u8,
    occupancy: &mut Occupancy<'a>,
) -> Option<Excess> {
    let affinity = Affinity::of_topic(image, topic);
    let topics = [topic].into_iter().chain(image.retry_topics_on(topic.id));
    let mut excess = None;
    for partition in topics.flat_map(|topic| &topic.partitions) {
        let mut used = Vec::from_iter(partition.replicas.iter().map(|replica| replica.broker));
        for _ in partition.replication_factor()..usize::from(factor) {
            let Some(broker) = expected_broker(image, affinity, &used, occupancy) else {
                break;
            };
            if !occupancy.has_room(broker, Need::Optional) {
                let first = Excess {
                    replicas: 0,
                    broker,
                };
                excess.get_or_insert(first).replicas += 1;
            }
            occupancy.add_replica(&topic.tenant, broker, None);
            used.push(broker);
        }
    }
    excess
}

/// The broker that will get a replica beside those on `used`.
fn expected_broker<'a>(
    image: &Image,
    affinity: Affinity<'a>,
    used: &[BrokerId],
    occupancy: &mut Occupancy<'a>,
) -> Option<BrokerId> {
    let best = occupancy.choose_broker_beside(affinity, used, |_, _| true)?;
    if occupancy.accepts_replicas(best) {
        return Some(best);
    }
    // The replica waits for a broker that is cordoned or down only if another would make it share a zone.
    let shares_zone = |broker| {
        used.iter()
            .any(|id| image.zone_of(*id) == image.zone_of(broker))
    };
    let available = occupancy.choose_broker_beside(affinity, used, Occupancy::accepts_replicas);
    match available {
        Some(other) if shares_zone(best) || !shares_zone(other) => Some(other),
        _ => Some(best),
    }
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
    next_durability_pass: Monotonic,
}

impl ReplicationRaiser {
    pub(super) fn step<'a>(&mut self, view: &View<'a>, out: &mut Decisions<'a>) {
        let image = view.image;
        // By then the proposals of a pass are in the image, or lost.
        let next_pass = view.now.plus_ms(view.settings.proposal_ms);
        if self.next_durability_pass <= view.now {
            self.next_durability_pass = next_pass;
            for topic in image.topics().filter(|topic| has_spread_out(image, topic)) {
                out.propose(vec![with_durability(topic, Durability::TwoZones)]);
            }
        }
        if view.now < self.next_pass || image.replication_targets().next().is_none() {
            return;
        }
        self.next_pass = next_pass;
        for (topic, target) in image.replication_targets() {
            // A zone may have been decommissioned since the request.
            let factor = usize::from(target).min(image.replicas_max(topic.settings.durability));
            // Retry logs follow their sources, and share their durability.
            let topics = [topic].into_iter().chain(image.retry_topics_on(topic.id));
            let mut partitions = topics.flat_map(|topic| &topic.partitions);
            if partitions.all(|partition| partition.voters(VoterSet::Established).count() >= factor)
            {
                out.propose(vec![completion(image, topic, target, factor)]);
                continue;
            }
            for (id, partition) in topic.iter() {
                if out.has_spare_learners(view)
                    && partition.replication_factor() < factor
                    && view.is_settled(partition)
                {
                    add_next_replica(id, partition, view, out);
                }
            }
        }
    }
}

/// Whether the durability is below `two-zones` only because the topic had too few zones or replicas, and each replica now has its own zone.
fn has_spread_out(image: &Image, topic: &Topic) -> bool {
    let is_spread = |partition: &Partition| {
        partition.voters(VoterSet::Established).count() >= FAULT_TOLERANT_REPLICAS
            && image.spans_zones(partition)
    };
    let is_below = match topic.settings.durability {
        // A reduction to one replica lowers the durability before it removes the voters.
        Durability::OneDisk => {
            !topic.internal && !topic.partitions.iter().any(Partition::is_shrinking)
        }
        Durability::TwoBrokers => true,
        Durability::TwoZones => false,
    };
    is_below
        && !topic.settings.explicit.contains(Setting::Durability)
        && !topic.is_retry_topic()
        && image.replication_target(topic.id).is_none()
        && topic.partitions.iter().all(is_spread)
        && (image.retry_topics_on(topic.id)).all(|logs| logs.partitions.iter().all(is_spread))
}

/// Raises the default durability, and then removes the target. With two replicas the durability stays, so that a zone that was
/// added by mistake can be removed again.
fn completion(image: &Image, topic: &Topic, target: u8, factor: usize) -> MetadataRecord {
    let topics = [topic].into_iter().chain(image.retry_topics_on(topic.id));
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    let durability = if partitions.all(|partition| image.spans_zones(partition)) {
        Durability::TwoZones
    } else {
        Durability::TwoBrokers
    };
    if factor >= FAULT_TOLERANT_REPLICAS
        && !topic.settings.explicit.contains(Setting::Durability)
        && topic.settings.durability != durability
    {
        with_durability(topic, durability)
    } else {
        MetadataRecord::ReplicationReached {
            topic: topic.id,
            factor: target,
        }
    }
}

fn with_durability(topic: &Topic, durability: Durability) -> MetadataRecord {
    let mut settings = topic.settings.clone();
    settings.durability = durability;
    MetadataRecord::TopicChanged {
        topic: topic.id,
        expected: topic.tag(),
        settings,
        added: Vec::new(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::controller::{TopicRequest, start_broker};
    use crate::metadata::BrokerMode;
    use crate::tenant::DEFAULT_TENANT;
    use crate::tests::metadata::{
        self, apply_all, create, image_with_broker, sequential_ids, start,
    };

    #[test]
    fn raise_requires_room_in_enough_zones() {
        let mut image = image_with_broker(2);
        let ids = &mut sequential_ids();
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
        assert!(request(&image, second, 3, ReplicaLimits::default()).is_ok());
        let limits = |partitions_per_broker_max| ReplicaLimits {
            partitions_per_broker_max,
            ..ReplicaLimits::default()
        };
        // Each broker needs 8,400 outside the reserve.
        assert!(request(&image, second, 3, limits(9_333)).is_ok());
        let error = request(&image, second, 3, limits(9_332)).unwrap_err();
        for text in [" 3 replicas", "broker 3 is 8399 (it keeps 933 more"] {
            assert!(error.to_string().contains(text), "{error}");
        }

        // The replicas of the first topic count before they exist.
        let records = request(&image, first, 3, ReplicaLimits::default()).unwrap();
        apply_all(&mut image, &records);
        let error = request(&image, second, 3, ReplicaLimits::default()).unwrap_err();
        assert_eq!(error.rejection, Rejection::MetadataLimitReached);
        for text in [" 600 replicas", "is 12000 (12000 per core)"] {
            assert!(error.to_string().contains(text), "{error}");
        }
        assert!(request(&image, second, 2, ReplicaLimits::default()).is_ok());
        assert!(request(&image, first, 3, ReplicaLimits::default()).is_ok());
    }

    /// Broker 1 holds two topics of 10,000 partitions, and broker 2 has room for 12,000 replicas. The first topic has
    /// a target of two replicas. Returns the second.
    fn cluster_with_a_small_second_zone() -> (Image, TopicId) {
        let mut image = image_with_broker(2);
        let ids = &mut sequential_ids();
        let [first, second] = ["first", "second"].map(|name| {
            create(&mut image, &metadata::request(name, 10_000), ids);
            image.topic_named(DEFAULT_TENANT, name).unwrap().id
        });
        let records = start_broker(&image, &start(BrokerId(2), 1, 1));
        apply_all(&mut image, &records.unwrap());
        let records = request(&image, first, 2, ReplicaLimits::default()).unwrap();
        apply_all(&mut image, &records);
        (image, second)
    }

    fn add_large_broker_to_second_zone(image: &mut Image) -> BrokerId {
        let mut start = start(BrokerId(3), 1, 64);
        start.zone = "zone-2".into();
        let records = start_broker(image, &start);
        apply_all(image, &records.unwrap());
        start.broker
    }

    fn cordon(image: &mut Image, broker: BrokerId) {
        let record = MetadataRecord::BrokerModeChanged {
            broker,
            from: BrokerMode::Active,
            to: BrokerMode::Cordoned,
        };
        apply_all(image, &[record]);
    }

    fn assert_excess(image: &Image, topic: TopicId, replicas: usize) {
        let error = request(image, topic, 2, ReplicaLimits::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains(&format!(" {replicas} replicas")), "{error}");
    }

    #[test]
    fn raise_does_not_count_the_room_in_other_pools() {
        let (mut image, topic) = cluster_with_a_small_second_zone();
        let broker = add_large_broker_to_second_zone(&mut image);
        assert!(request(&image, topic, 2, ReplicaLimits::default()).is_ok());

        let pool = Some("gold".into());
        apply_all(
            &mut image,
            &[MetadataRecord::BrokerPoolChanged { broker, pool }],
        );
        assert_excess(&image, topic, 8_000);

        // A pool never reduces the number of zones.
        cordon(&mut image, BrokerId(2));
        assert!(request(&image, topic, 2, ReplicaLimits::default()).is_ok());
    }

    #[test]
    fn raise_counts_cordoned_brokers_only_as_a_last_resort() {
        let (mut image, topic) = cluster_with_a_small_second_zone();
        let mut with_large_broker = image.clone();
        let large = add_large_broker_to_second_zone(&mut with_large_broker);
        cordon(&mut with_large_broker, large);
        assert_excess(&with_large_broker, topic, 8_000);

        cordon(&mut image, BrokerId(2));
        assert_excess(&image, topic, 8_000);
    }

    #[test]
    fn raise_does_not_count_the_room_of_a_broker_that_is_down() {
        let (mut image, topic) = cluster_with_a_small_second_zone();
        let broker = add_large_broker_to_second_zone(&mut image);
        let record = MetadataRecord::BrokerFenced {
            broker,
            incarnation: image.broker(broker).unwrap().incarnation.unwrap(),
            fenced: true,
        };
        apply_all(&mut image, &[record]);
        assert_excess(&image, topic, 8_000);
    }
}

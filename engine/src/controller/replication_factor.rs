//! Raises the replication factor of topics to their targets in the metadata. An operator sets a target, and so does a third zone.
//!
//! Invariants:
//! 1. A partition gets one replica at a time, in a zone that has none.
//! 2. A target is removed once it is reached, so it does not undo a later reassignment.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::admin::add_replica;
use super::decisions::Decisions;
use super::view::View;
use crate::ids::{PartitionId, TopicId};
use crate::metadata::{
    Durability, FeatureLevel, Image, MetadataRecord, Partition, REPLICAS_MAX, Setting, Topic,
    VoterSet,
};
use crate::rejection::{DetailedRejection, Rejection};
use crate::time::Monotonic;

/// The record that sets the target of a topic.
pub(super) fn request(
    image: &Image,
    id: TopicId,
    factor: u8,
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
        Ok(vec![MetadataRecord::ReplicationRequested {
            topic: id,
            factor,
        }])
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

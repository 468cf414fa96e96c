//! Plans the reassignment of a partition to an ordered list of brokers (KIP-455).
//!
//! The plan is one metadata entry that adds the learners, marks surplus voters as retiring and sets the replica
//! order. `replica_sets` then changes one voter at a time, so a new controller continues from the image alone.
//!
//! Invariants:
//! 1. The whole target is validated before any record is proposed.
//! 2. A reassignment never leaves fewer replicas than the topic's durability requires.
//! 3. The durability is lowered only by the record that starts the reassignment.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::moves::{is_obsolete, removal_record};
use super::placement::{Need, Obstacle};
use super::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{Image, MetadataRecord, Partition, REPLICAS_MAX, Replica, Votes};
use crate::rejection::{DetailedRejection, Rejection};

/// Validates `target` as the replica list of a partition, and returns the partition. With `lowers_durability`, the list
/// only needs to satisfy [`crate::metadata::Topic::lowest_durability`].
///
/// # Errors
/// - [`Rejection::UnknownTopicOrPartition`];
/// - [`Rejection::InvalidReplicaAssignment`] if the list is empty or too long, names an unknown broker, or has two
///   replicas in one zone where [`Image::allows_voters`] does not;
/// - [`Rejection::InvalidReplicationFactor`] if the topic needs more replicas.
pub fn validate_reassignment<'a>(
    image: &'a Image,
    id: PartitionId,
    target: &[BrokerId],
    lowers_durability: bool,
) -> Result<&'a Partition, DetailedRejection> {
    let found = image.topic(id.topic).zip(image.partition(id));
    let (topic, partition) = found.ok_or(Rejection::UnknownTopicOrPartition)?;
    let count = target.len();
    if !(1..=REPLICAS_MAX).contains(&count) {
        return Err(invalid(format!(
            "a partition has 1 to {REPLICAS_MAX} replicas, but {count} brokers are listed"
        )));
    }
    let is_spread = image.allows_voters(id.topic, partition, target);
    for (index, &broker) in target.iter().enumerate() {
        let broker_zone = image
            .zone_of(broker)
            .ok_or_else(|| invalid(format!("broker {broker} does not exist")))?;
        let earlier = &target[..index];
        if earlier.contains(&broker) {
            return Err(invalid(format!("broker {broker} is listed twice")));
        }
        let is_in_zone = |other: &&BrokerId| image.zone_of(**other) == Some(broker_zone);
        if !is_spread && let Some(other) = earlier.iter().find(is_in_zone) {
            return Err(invalid(format!(
                "brokers {other} and {broker} are both in zone {broker_zone}; list one broker per zone. \
                 A topic with more replicas than zones needs corelog.durability=two-brokers"
            )));
        }
    }
    let durability = if lowers_durability {
        topic.lowest_durability()
    } else {
        topic.settings.durability
    };
    let detail = if topic.is_cluster_wide() && count < partition.replication_factor() {
        format!(
            "cannot reduce the replication factor of internal topic {} from {} to {count}",
            topic.name,
            partition.replication_factor()
        )
    } else if count < durability.min_replicas() {
        format!(
            "topic {} has corelog.durability={}, which requires {} replicas, but {count} is listed; list more brokers \
             or set corelog.durability=one-disk first",
            topic.name,
            durability.name(),
            durability.min_replicas()
        )
    } else {
        return Ok(partition);
    };
    Err(DetailedRejection::new(
        Rejection::InvalidReplicationFactor,
        detail,
    ))
}

/// The records that start the reassignment, replacing any earlier one. Empty while a voter change must finish first.
pub(super) fn plan<'a>(
    id: PartitionId,
    target: &[BrokerId],
    lowers_durability: bool,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let partition = validate_reassignment(view.image, id, target, lowers_durability)?;
    let replicas = || partition.replicas.iter();
    let is_changing = |replica: &Replica| replica.votes.any() && replica.votes != Votes::ALL;
    if replicas().any(|replica| is_changing(replica) || is_obsolete(id, partition, replica, view)) {
        return Ok(Vec::new());
    }
    let same_zone = |replica, other| view.image.zone_of(replica) == view.image.zone_of(other);
    // Replacing a voter from outside its zone, although a target broker is in it, could put two voters there.
    let is_useful = |learner: &&Replica| {
        let replaced = learner.replaces.and_then(|log| partition.replica_of(log));
        let mut others = target.iter().filter(|other| **other != learner.broker);
        !learner.marked_lost
            && target.contains(&learner.broker)
            && !replaced.is_some_and(|voter| others.any(|other| same_zone(*other, voter.broker)))
    };
    let (kept, dropped): (Vec<_>, Vec<_>) =
        replicas().partition(|replica| replica.votes.any() || is_useful(replica));
    let mut records: Vec<_> = dropped
        .iter()
        .map(|replica| removal_record(id, replica))
        .collect();

    let mut leaving = kept.clone();
    leaving.retain(|replica| {
        !target.contains(&replica.broker)
            && kept
                .iter()
                .all(|other| other.replaces != Some(replica.log_id))
    });
    let joining = target
        .iter()
        .filter(|broker| kept.iter().all(|replica| replica.broker != **broker));
    let pair_in_zone = |&broker| {
        let index = leaving
            .iter()
            .position(|replica| same_zone(replica.broker, broker));
        (broker, index.map(|index| leaving.remove(index)))
    };
    for (broker, replaced) in joining.map(pair_in_zone).collect::<Vec<_>>() {
        let reject =
            |obstacle: Obstacle| obstacle.reject(id, broker, Rejection::InvalidReplicaAssignment);
        // The zones were validated for the whole target.
        out.occupancy
            .check_broker(id, broker, Need::Required)
            .map_err(reject)?;
        let replaced = replaced.or_else(|| leaving.pop());
        records.push(
            out.add_learner(id, broker, replaced.as_ref())
                .map_err(reject)?,
        );
    }
    records.push(MetadataRecord::ReplicasReassigned {
        partition: id,
        order: target.to_vec(),
        retiring: leaving.iter().map(|replica| replica.log_id).collect(),
        lowers_durability,
    });
    Ok(records)
}

fn invalid(detail: String) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidReplicaAssignment, detail)
}

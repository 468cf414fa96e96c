//! The records that start the replacement or the addition of a replica. `replica_sets` completes these changes.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::decisions::Decisions;
use super::placement::{Obstacle, Vacancy};
use super::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{MetadataRecord, Partition, REPLICAS_MAX, Replica, VoterSet, Votes};
use crate::rejection::{DetailedRejection, Rejection};

/// The records that add a successor for `replica`. A learner is removed immediately, and a voter
/// after its successor is promoted.
pub(super) fn replace_replica(
    id: PartitionId,
    partition: &Partition,
    replica: &Replica,
    view: &View<'_>,
    out: &mut Decisions<'_>,
) -> Option<Vec<MetadataRecord>> {
    let Some(broker) = place_successor(id, partition, replica, view, out) else {
        let is_withdrawn =
            view.is_draining(replica.broker) && is_optional_copy(partition, replica, view);
        return is_withdrawn.then(|| vec![removal_record(id, replica)]);
    };
    if replica.votes.any() {
        return Some(vec![out.add_learner(id, broker, Some(replica)).ok()?]);
    }
    let voter = replica.replaces.and_then(|log| partition.replica_of(log));
    let added = out.add_learner(id, broker, voter).ok()?;
    Some(vec![removal_record(id, replica), added])
}

/// Adds the successor of a voter whose drive has failed. Its broker has lost capacity, so it competes with the others of its zone.
pub(super) fn replace_after_drive_failure(
    id: PartitionId,
    partition: &Partition,
    lost: &Replica,
    view: &View<'_>,
    out: &mut Decisions<'_>,
) -> Option<MetadataRecord> {
    if !lost.marked_lost || !lost.votes.any() {
        return None;
    }
    let zone = view.image.zone_of(lost.broker);
    let vacancy = Vacancy::successor(id, partition, lost);
    let broker = out.choose_broker(vacancy, view, |_, broker| {
        view.image.zone_of(broker) == zone
    })?;
    out.add_learner(id, broker, Some(lost)).ok()
}

/// Chooses the broker for a successor: the same broker if only the log was lost, and otherwise the cheapest.
pub(super) fn place_successor(
    id: PartitionId,
    partition: &Partition,
    replaced: &Replica,
    view: &View<'_>,
    out: &mut Decisions<'_>,
) -> Option<BrokerId> {
    let can_stay =
        replaced.marked_lost && view.is_live(replaced.broker) && !view.is_draining(replaced.broker);
    if can_stay && out.occupancy.missing_bytes(&[id], replaced.broker) == 0 {
        return Some(replaced.broker);
    }
    let vacancy = Vacancy::successor(id, partition, replaced);
    let chosen = out.choose_broker(vacancy, view, |_, _| true);
    // The lost log may occupy the missing space. Its successor pauses if the disk is still too small.
    chosen.or(can_stay.then_some(replaced.broker))
}

/// The records that add a replica on the broker `to`. Empty while an obsolete replica must be removed first.
pub(super) fn add_replica(
    id: PartitionId,
    partition: &Partition,
    to: BrokerId,
    view: &View<'_>,
    out: &mut Decisions<'_>,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let vacancy = Vacancy::additional(id, partition);
    let in_the_way = out.occupancy.replica_in_the_way(vacancy, to);
    if in_the_way.is_some_and(|other| is_obsolete(id, partition, other, view)) {
        return Ok(Vec::new());
    }
    let reject = |obstacle: Obstacle| obstacle.reject(id, to, Rejection::InvalidRequest);
    out.occupancy.check(vacancy, to).map_err(reject)?;
    if partition.replication_factor() >= REPLICAS_MAX {
        let detail = format!("{id} already has the maximum of {REPLICAS_MAX} replicas");
        return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
    }
    // The check has passed, so a replica that is in the way is abandoned.
    let mut records = Vec::from_iter(in_the_way.map(|other| removal_record(id, other)));
    records.push(out.add_learner(id, to, None).map_err(reject)?);
    Ok(records)
}

/// Proposes one more replica on the cheapest broker, in a zone that has none if there is one. Does nothing without a broker.
pub(super) fn add_next_replica(
    id: PartitionId,
    partition: &Partition,
    view: &View<'_>,
    out: &mut Decisions<'_>,
) {
    let zone = |broker| view.image.zone_of(broker);
    let must_share = partition.replication_factor() >= view.image.zone_count();
    let chosen = out.choose_broker(Vacancy::additional(id, partition), view, |_, broker| {
        let mut replicas = partition.replicas.iter();
        must_share || replicas.all(|replica| zone(replica.broker) != zone(broker))
    });
    if let Some(broker) = chosen
        && let Ok(records) = add_replica(id, partition, broker, view, out)
        && !records.is_empty()
    {
        out.propose(records);
    }
}

/// Whether a non-voting replica can never become a voter, because it retired or another voter
/// displaced it.
pub(super) fn is_obsolete(
    id: PartitionId,
    partition: &Partition,
    replica: &Replica,
    view: &View<'_>,
) -> bool {
    let image = view.image;
    let may_share_zone = || {
        let established = partition.voters(VoterSet::Established);
        let staying = established.filter(|voter| Some(voter.log_id) != replica.replaces);
        let next = Vec::from_iter(staying.chain([replica]).map(|voter| voter.broker));
        image.shared_zones(next.iter().copied()) > 0
            && image.allows_voters(id.topic, partition, &next)
    };
    let is_displaced_by = |voter: &Replica| {
        let is_in_zone = image.zone_of(voter.broker) == image.zone_of(replica.broker);
        let is_successor = voter.replaces == Some(replica.log_id);
        is_successor || (is_in_zone && replica.replaces != Some(voter.log_id) && !may_share_zone())
    };
    let mut voters = partition.replicas.iter().filter(|other| other.votes.any());
    !replica.votes.any() && (replica.retiring || voters.any(is_displaced_by))
}

/// Whether the replica is a learner that would replace a voter which can stay.
pub(super) fn is_optional_copy(partition: &Partition, replica: &Replica, view: &View<'_>) -> bool {
    let source = replica.replaces.and_then(|log| partition.replica_of(log));
    let can_stay = |source: &Replica| {
        source.votes == Votes::ALL && !source.marked_lost && !view.needs_successor(source)
    };
    !replica.votes.any() && source.is_some_and(can_stay)
}

pub(super) fn removal_record(id: PartitionId, replica: &Replica) -> MetadataRecord {
    MetadataRecord::ReplicaRemoved {
        partition: id,
        log_id: replica.log_id,
    }
}

//! The optional moves of a settled partition, each of which takes a replica to a broker with a lower penalty.
//!
//! Invariants:
//! 1. No move makes the pool worse, and only a move to a better pool may worsen anything else, so the moves terminate.
//! 2. A replica leaves a full disk only for a broker of the same zone, and only until enough bytes are leaving.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::decisions::Decisions;
use super::placement::{Affinity, Need, Occupancy, PoolFit, Vacancy};
use super::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{MetadataRecord, Partition, Replica};

/// Why a replica should move, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    FullDisk,
    SharedZone,
    /// The partition has no replica in its leader zone.
    LeaderZone,
    Pool,
}

/// A replica that should move.
pub(super) struct Relocation<'a> {
    pub cause: Cause,
    source: &'a Replica,
    vacancy: Vacancy<'a>,
    affinity: Affinity<'a>,
}

/// The moves that are needed and have a target, the most urgent first. The target may lack the space, which
/// [`start_next`] then reports.
pub(super) fn wanted<'a>(
    id: PartitionId,
    partition: &'a Partition,
    view: &View<'a>,
    occupancy: &Occupancy<'_>,
) -> Vec<Relocation<'a>> {
    let affinity = Affinity::of_partition(view.image, id);
    let followed = occupancy.colocated_source(id);
    let is_free = !partition.pinned && followed.is_none();
    let shares_zone = view.image.has_shared_zone(partition);
    let is_outside = |replica: &Replica| affinity.fit(replica.broker).is_outside_leader_zone;
    let lacks_leader_zone =
        partition.replicas.iter().all(is_outside) && view.image.subscription(id.topic).is_none();
    let mut moves = Vec::new();
    for source in &partition.replicas {
        // A colocated retry log leaves a broker only after its source. Otherwise it could take the last room and then move back.
        let is_held = followed.is_some_and(|followed| followed.replica_on(source.broker).is_some());
        let is_misplaced = affinity.fit(source.broker).pool != PoolFit::Own;
        let causes = [
            (
                Cause::FullDisk,
                is_free && occupancy.must_shed(source.broker),
            ),
            (Cause::SharedZone, is_free && shares_zone),
            (Cause::LeaderZone, is_free && lacks_leader_zone),
            (Cause::Pool, is_misplaced && !is_held),
        ];
        for (cause, _) in causes.into_iter().filter(|(_, applies)| *applies) {
            let vacancy = Vacancy {
                need: Need::Optional,
                ..Vacancy::successor(id, partition, source)
            };
            moves.push(Relocation {
                cause,
                source,
                vacancy,
                affinity,
            });
        }
    }
    moves.retain(|planned| {
        view.image.brokers().any(|(broker, _)| {
            planned.is_helped_by(broker, view, occupancy)
                && occupancy.needs_only_space(planned.vacancy, broker)
        })
    });
    moves.sort_by_key(|planned| {
        let broker = planned.source.broker;
        (
            planned.cause,
            Reverse(affinity.fit(broker).pool),
            broker == partition.leader,
            Reverse(occupancy.replicas(broker)),
        )
    });
    moves
}

/// The record that starts the most urgent move, unless too many replicas are being copied or no target has the space.
pub(super) fn start_next(
    id: PartitionId,
    partition: &Partition,
    view: &View<'_>,
    out: &mut Decisions<'_>,
) -> Option<MetadataRecord> {
    if !out.has_spare_learners(view) {
        return None;
    }
    let moves = wanted(id, partition, view, &out.occupancy);
    moves.iter().find_map(|planned| {
        let target = out.choose_broker(planned.vacancy, view, |occupancy, broker| {
            planned.is_helped_by(broker, view, occupancy)
        })?;
        out.add_learner(id, target, Some(planned.source)).ok()
    })
}

impl Relocation<'_> {
    fn is_helped_by(&self, target: BrokerId, view: &View<'_>, occupancy: &Occupancy<'_>) -> bool {
        let image = view.image;
        let source = self.source.broker;
        let from = self.affinity.fit(source);
        let to = self.affinity.fit(target);
        let replicas_in_zone_of = |broker| {
            let replicas = self.vacancy.partition.replicas.iter();
            replicas
                .filter(|replica| image.zone_of(replica.broker) == image.zone_of(broker))
                .count()
        };
        let helps = match self.cause {
            // A full disk is reported anyway, so the move does not wait for space.
            Cause::FullDisk => {
                image.zone_of(target) == image.zone_of(source)
                    && occupancy.missing_bytes(&[self.vacancy.id], target) == 0
            }
            Cause::SharedZone => replicas_in_zone_of(target) + 1 < replicas_in_zone_of(source),
            Cause::LeaderZone => !to.is_outside_leader_zone && view.accepts_leaders(target),
            Cause::Pool => to.pool < from.pool,
        };
        helps && to.pool <= from.pool
    }
}

//! Moves that restore the redundancy of a settled partition: off a full disk, and out of a zone that has several of its replicas.
//!
//! Invariants:
//! 1. A replica leaves a full disk only for a broker of the same zone, and only until enough bytes are leaving.
//! 2. A move between zones makes the spread more even, and no move makes the pool worse, so the moves terminate.

use super::decisions::Decisions;
use super::pools::Pool;
use super::rebalance::Targets;
use super::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::{MetadataRecord, Partition, Replica};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    FullDisk,
    SharedZone,
}

/// A replica that should move.
pub(super) struct Relocation<'a> {
    id: PartitionId,
    partition: &'a Partition,
    source: &'a Replica,
    cause: Cause,
}

impl<'a> Relocation<'a> {
    /// Returns a move that is needed and has a target.
    pub(super) fn find(
        id: PartitionId,
        partition: &'a Partition,
        view: &View<'a>,
        targets: &Targets,
    ) -> Option<Self> {
        let is_shared = view.image.has_shared_zone(partition);
        let needed = partition.replicas.iter().flat_map(|source| {
            let full = targets.must_shed(source.broker).then_some(Cause::FullDisk);
            let causes = full
                .into_iter()
                .chain(is_shared.then_some(Cause::SharedZone));
            causes.map(move |cause| Self {
                id,
                partition,
                source,
                cause,
            })
        });
        // A colocated retry log follows its source.
        let follows_source = || {
            view.settings.config.colocate_retry_logs && view.image.subscription(id.topic).is_some()
        };
        let possible = needed.filter(|planned| {
            let mut brokers = view.image.brokers().map(|(broker, _)| broker);
            !partition.pinned
                && !follows_source()
                && brokers.any(|broker| {
                    // The lack of space for a better spread is reported, whereas a full disk is reported anyway.
                    planned.accepts(broker, view)
                        && (planned.cause == Cause::SharedZone
                            || targets.missing_bytes(id, broker) == 0)
                })
        });
        possible.max_by_key(|planned| {
            let broker = view.image.broker(planned.source.broker);
            (
                planned.cause == Cause::FullDisk,
                broker.map(|broker| broker.replica_count()),
            )
        })
    }

    fn accepts(&self, broker: BrokerId, view: &View<'_>) -> bool {
        let image = view.image;
        let replicas_in_zone_of = |broker| {
            let replicas = self.partition.replicas.iter();
            replicas
                .filter(|replica| image.zone_of(replica.broker) == image.zone_of(broker))
                .count()
        };
        let is_in_zone = image.zone_of(broker) == image.zone_of(self.source.broker);
        let helps = match self.cause {
            Cause::FullDisk => is_in_zone,
            Cause::SharedZone => {
                !is_in_zone
                    && replicas_in_zone_of(broker) + 1 < replicas_in_zone_of(self.source.broker)
            }
        };
        let fit = |broker| Pool::of_partition(image, self.id).fit(broker);
        helps
            && self.partition.replica_on(broker).is_none()
            && view.accepts_replicas(broker)
            && view.has_spare_room(broker)
            && fit(broker) <= fit(self.source.broker)
    }

    /// The record that starts the move, unless too many replicas are being copied or no target has the space.
    pub(super) fn start(self, view: &View<'a>, out: &mut Decisions<'a>) -> Option<MetadataRecord> {
        if out.learners_left <= view.settings.reserved_learners() {
            return None;
        }
        let target = out.choose_broker(view, self.id, "", |broker| self.accepts(broker, view))?;
        out.start_optional_move(view, self.id, self.source, target)
    }
}

//! The new replicas for which the controller has found no broker. The cluster's health reports them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::placement::{Need, Occupancy};
use super::view::View;
use crate::health::{PlacementReport, SpaceShortage, WAITING_PARTITIONS_MAX, WaitingReplicas};
use crate::ids::{BrokerId, PartitionId};
use crate::time::Monotonic;

/// A move that is optional is attempted about once a second. It is no longer wanted after this long without an attempt.
const OPTIONAL_ATTEMPT_TTL_MS: u64 = 5_000;

/// Like [`OPTIONAL_ATTEMPT_TTL_MS`], for a replacement, which is attempted every ten seconds.
const ATTEMPT_TTL_MS: u64 = 15_000;

#[derive(Clone, Copy, Debug)]
struct FailedAttempt {
    /// The broker that would get the replica if it had the disk space.
    short_broker: Option<BrokerId>,
    at: Monotonic,
}

/// The last failed attempt of each partition.
#[derive(Debug, Default)]
pub(super) struct WaitingPlacements(BTreeMap<PartitionId, FailedAttempt>);

impl WaitingPlacements {
    pub(super) fn on_failed(
        &mut self,
        id: PartitionId,
        short_broker: Option<BrokerId>,
        at: Monotonic,
    ) {
        self.0.insert(id, FailedAttempt { short_broker, at });
    }

    pub(super) fn on_placed(&mut self, id: PartitionId) {
        self.0.remove(&id);
    }

    pub(super) fn expire(&mut self, now: Monotonic) {
        self.0
            .retain(|_, attempt| now.ms_since(attempt.at) < ATTEMPT_TTL_MS);
    }

    /// Whether the partition waits only for disk space.
    pub(super) fn lacks_space(&self, id: PartitionId) -> bool {
        self.0
            .get(&id)
            .is_some_and(|attempt| attempt.short_broker.is_some())
    }

    /// Groups the partitions by their cause. `is_current` gets each with the time of its last attempt.
    pub(super) fn summarize(
        &self,
        occupancy: &Occupancy<'_>,
        is_current: impl Fn(PartitionId, Monotonic) -> bool,
    ) -> Vec<WaitingReplicas> {
        let mut groups: BTreeMap<Option<BrokerId>, Vec<PartitionId>> = BTreeMap::new();
        for (id, attempt) in self
            .0
            .iter()
            .filter(|(id, attempt)| is_current(**id, attempt.at))
        {
            groups.entry(attempt.short_broker).or_default().push(*id);
        }
        let summaries = groups.into_iter().map(|(broker, ids)| WaitingReplicas {
            count: ids.len() as u64,
            shortage: broker.map(|broker| SpaceShortage {
                broker,
                missing_bytes: occupancy.missing_bytes(&ids, broker),
            }),
            partitions: ids.into_iter().take(WAITING_PARTITIONS_MAX).collect(),
        });
        // Space may have become free since the last attempt.
        summaries
            .filter(|group| {
                group
                    .shortage
                    .is_none_or(|shortage| shortage.missing_bytes > 0)
            })
            .collect()
    }

    /// What keeps replicas from being placed.
    pub(super) fn report(&self, view: &View<'_>) -> PlacementReport {
        let occupancy = view.occupancy();
        let is_current = |id, attempted_at| {
            view.image.partition(id).is_some_and(|partition| {
                !view.is_settled(partition)
                    || view.now.ms_since(attempted_at) < OPTIONAL_ATTEMPT_TTL_MS
            })
        };
        let brokers = view.image.brokers().map(|(id, _)| id);
        PlacementReport {
            waiting: self.summarize(&occupancy, is_current),
            brokers_at_limit: brokers
                .filter(|id| view.accepts_replicas(*id) && !occupancy.has_room(*id, Need::Optional))
                .collect(),
        }
    }
}

//! Adds replicas to internal topics as zones join the cluster, and spreads them over the brokers of each zone.
//!
//! The first broker creates the internal topics with one replica. The cluster cannot survive the
//! loss of that broker until they span all zones, and only brokers with replicas can coordinate groups and transactions.
//!
//! Invariants:
//! 1. A move lowers the difference between two brokers of a zone, so the moves terminate.
//! 2. One replica moves at a time, and only while all internal partitions are settled and their brokers are up.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::admin::add_replica;
use super::decisions::Decisions;
use super::pools::Pool;
use super::view::View;
use super::{missing_replicas, reassignment};
use crate::ids::{BrokerId, PartitionId};
use crate::load::ClusterLoad;
use crate::metadata::{Partition, RebalanceState, Topic};
use crate::time::Monotonic;

/// Interval between two checks while replicas are missing.
const CHECK_INTERVAL_MS: u64 = 500;

/// Schedules the checks for missing replicas.
#[derive(Debug, Default)]
pub(super) struct InternalTopics {
    next_check: Option<Monotonic>,
}

impl InternalTopics {
    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.next_check
    }

    /// Requests a check. A scheduled check keeps its time, so that its proposals can commit first.
    pub(super) fn schedule(&mut self, now: Monotonic) {
        self.next_check.get_or_insert(now);
    }

    /// Proposes one more replica for each partition that lacks some, or else a move.
    pub(super) fn process_due<'a>(
        &mut self,
        reports: &ClusterLoad,
        view: &View<'a>,
        out: &mut Decisions<'a>,
    ) {
        if self.next_check.take_if(|due| *due <= view.now).is_none() {
            return;
        }
        for (partition, broker) in missing_replicas(view.image) {
            self.next_check = Some(view.now.plus_ms(CHECK_INTERVAL_MS));
            // If the broker is unreachable or full, the next check tries again.
            if let Ok(records) = add_replica(partition, broker, view, out) {
                out.propose(records);
            }
        }
        if self.next_check.is_none()
            && view.settings.balance_replicas
            && view.image.rebalance() == RebalanceState::Idle
            && let Some((id, brokers)) = next_move(reports, view)
            && let Ok(records) = reassignment::plan(id, &brokers, view, out)
        {
            self.next_check = Some(view.now.plus_ms(CHECK_INTERVAL_MS));
            out.propose(records);
        }
    }
}

/// A partition and its new replica list, if a broker has at least two replicas of an internal topic more than another in its zone.
fn next_move(reports: &ClusterLoad, view: &View<'_>) -> Option<(PartitionId, Vec<BrokerId>)> {
    let topics = || view.image.topics().filter(|topic| topic.is_cluster_wide());
    let is_stable = |partition: &Partition| {
        let mut replicas = partition.replicas.iter();
        view.is_settled(partition) && replicas.all(|replica| view.accepts_leaders(replica.broker))
    };
    if !topics().flat_map(|topic| &topic.partitions).all(is_stable) {
        return None;
    }
    topics().find_map(|topic| {
        let (from, to) = most_uneven_brokers(topic, reports, view)?;
        // The move of a follower interrupts no group.
        let hosted = topic
            .iter()
            .filter(|(_, partition)| partition.replica_on(from).is_some());
        let (id, partition) = hosted.min_by_key(|(_, partition)| partition.leader == from)?;
        let brokers = partition.target_brokers().into_iter();
        Some((
            id,
            brokers
                .map(|broker| if broker == from { to } else { broker })
                .collect(),
        ))
    })
}

/// The brokers of one zone and pool with the most and the fewest replicas of a topic, if a move would bring them closer.
fn most_uneven_brokers(
    topic: &Topic,
    reports: &ClusterLoad,
    view: &View<'_>,
) -> Option<(BrokerId, BrokerId)> {
    let mut counts: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for replica in topic
        .partitions
        .iter()
        .flat_map(|partition| &partition.replicas)
    {
        *counts.entry(replica.broker).or_default() += 1;
    }
    let pool = Pool::of_tenant(view.image, &topic.tenant);
    let place = |id| {
        (
            view.image.broker(id).map(|broker| &broker.zone),
            pool.fit(id),
        )
    };
    let moves = counts.iter().filter_map(|(&from, &count)| {
        let targets = view.image.brokers().filter(|&(to, broker)| {
            place(to) == place(from)
                && view.accepts_leaders(to)
                && reports
                    .get(&to)
                    .is_some_and(|report| report.spare_bytes > 0)
                && broker.replica_count() < view.settings.partitions_per_broker_max
        });
        let (fewest, to) = targets
            .map(|(to, _)| (counts.get(&to).copied().unwrap_or(0), to))
            .min()?;
        (count >= fewest + 2).then(|| (count - fewest, from, to))
    });
    moves.max().map(|(_, from, to)| (from, to))
}

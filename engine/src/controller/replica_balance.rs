//! Moves followers away from cores and brokers whose measured write load stays above that of others (`docs/load.md`).
//! From [`FeatureLevel::OPERATIONS`], `rebalance` makes the moves between brokers instead.
//!
//! Invariants:
//! 1. A move lowers the higher of the two loads by a margin, so the reverse move does not qualify.
//! 2. A move starts only after a lasting imbalance, and restarts that wait. The next decision therefore uses new measurements.
//! 3. At most one replica of a partition moves at a time, and only while the brokers of the others are up.
//! 4. A move between brokers stays within the zone and the tenant's pool. It starts only while no replica is being copied.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::load_balance::gain;
use super::pools::{Pool, tenant_of};
use super::reassignment;
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, CoreIndex, PartitionId};
use crate::load::{BrokerLoad, ClusterLoad, FollowerLoad, WINDOW_MS};
use crate::metadata::{FeatureLevel, Partition, Setting};
use crate::partition::protocol::ControlRequest;
use crate::time::Monotonic;

/// A move between brokers copies the log, so it waits this multiple of `balance_after_ms`.
const COPY_DELAY_FACTOR: u64 = 10;

/// The history that keeps replicas from moving back and forth.
#[derive(Debug, Default)]
pub(super) struct ReplicaBalancer {
    /// Since when each broker has continuously had a follower that should move to another core, or to another broker.
    uneven_cores: BTreeMap<BrokerId, Monotonic>,
    overloaded: BTreeMap<BrokerId, Monotonic>,
    /// The start of each recent move. A round adds at most one entry per broker.
    moved: BTreeMap<PartitionId, Monotonic>,
    next_round: Monotonic,
}

impl ReplicaBalancer {
    /// Starts the moves that are due.
    pub(super) fn step<'a>(
        &mut self,
        reports: &ClusterLoad,
        view: &View<'a>,
        queue: &WorkQueue,
        out: &mut Decisions<'a>,
    ) {
        let (now, delay_ms) = (view.now, view.settings.balance_after_ms);
        if now < self.next_round || !view.settings.balance_replicas {
            return;
        }
        self.next_round = now.plus_ms(WINDOW_MS);
        self.moved.retain(|_, at| now.ms_since(*at) < delay_ms);
        let (uneven_cores, overloaded) = (
            core::mem::take(&mut self.uneven_cores),
            core::mem::take(&mut self.overloaded),
        );
        let mut is_copying = queue.learner_count() > 0;
        for (&broker, report) in reports {
            let followers = Vec::from_iter(report.followers.iter().filter_map(|follower| {
                let id = follower.partition;
                let partition = view.image.partition(id).filter(|partition| {
                    partition.leader != broker
                        && view.is_settled(partition)
                        && partition
                            .replicas
                            .iter()
                            .all(|replica| view.is_live(replica.broker))
                })?;
                (!queue.contains(id) && !self.moved.contains_key(&id))
                    .then_some((follower, partition))
            }));
            let core_moves = followers
                .iter()
                .filter_map(|follower| core_move(broker, report, *follower, view));
            if let Some((_, id, to)) = core_moves.max() {
                let since = uneven_cores.get(&broker).copied().unwrap_or(now);
                match view
                    .image
                    .replica(id, broker)
                    .filter(|_| now.ms_since(since) >= delay_ms)
                {
                    Some(replica) => {
                        out.send_request(replica, id, ControlRequest::MoveToCore(to));
                        self.moved.insert(id, now);
                    }
                    None => _ = self.uneven_cores.insert(broker, since),
                }
            }
            if view.image.feature_level() >= FeatureLevel::OPERATIONS {
                continue;
            }
            let followers = followers
                .iter()
                .filter(|follower| !is_copying && !self.moved.contains_key(&follower.0.partition));
            let broker_moves =
                followers.filter_map(|follower| broker_move(broker, reports, *follower, view));
            if let Some((_, id, brokers)) = broker_moves.max() {
                let since = overloaded.get(&broker).copied().unwrap_or(now);
                if now.ms_since(since) < COPY_DELAY_FACTOR * delay_ms {
                    self.overloaded.insert(broker, since);
                } else if let Ok(records) = reassignment::plan(id, &brokers, view, out) {
                    out.propose(records);
                    self.moved.insert(id, now);
                    self.overloaded.clear();
                    is_copying = true;
                }
            }
        }
    }
}

/// The merit, the partition and the target of a follower's move to the least loaded core.
fn core_move(
    broker: BrokerId,
    report: &BrokerLoad,
    (follower, partition): (&FollowerLoad, &Partition),
    view: &View<'_>,
) -> Option<((u64, u64), PartitionId, CoreIndex)> {
    // The other replicas must be able to commit while this one is stopped.
    let min_insync = view
        .image
        .topic(follower.partition.topic)?
        .settings
        .integer(Setting::MinInsyncReplicas);
    if partition.replicas.len() as i64 <= min_insync.max(2) {
        return None;
    }
    let cores = 0..view.image.broker(broker)?.cores();
    let (low, to) = report.cores.iter().zip(cores).min()?;
    let high = *report
        .cores
        .get(usize::from(partition.replica_on(broker)?.core.0))?;
    let gain = gain(high, *low, follower.load, follower.load)?;
    (view.image.feature_level() >= FeatureLevel::CORE_MOVES).then_some((
        (high, gain),
        follower.partition,
        CoreIndex(to),
    ))
}

/// The merit, the partition and the new replica list of a follower's move to another broker. Loads are compared per core.
fn broker_move(
    from: BrokerId,
    reports: &ClusterLoad,
    (follower, partition): (&FollowerLoad, &Partition),
    view: &View<'_>,
) -> Option<(u64, PartitionId, Vec<BrokerId>)> {
    let per_core = |report: &BrokerLoad, load: u64| load / report.cores.len().max(1) as u64;
    let mean = |report: &BrokerLoad| {
        per_core(
            report,
            report.cores.iter().copied().fold(0, u64::saturating_add),
        )
    };
    let zone = |id| view.image.broker(id).map(|broker| &broker.zone);
    let (source, pool) = (
        &reports[&from],
        Pool::of_tenant(view.image, tenant_of(view.image, follower.partition)),
    );
    partition.replica_on(from)?;
    let targets = reports.iter().filter(|&(&to, report)| {
        zone(to) == zone(from)
            && to != from
            && report.spare_bytes / 2 > follower.bytes
            && view.accepts_leaders(to)
            && pool.fit(to) == pool.fit(from)
    });
    let gains = targets.filter_map(|(&to, target)| {
        let [removed, added] = [source, target].map(|report| per_core(report, follower.load));
        Some((gain(mean(source), mean(target), removed, added)?, to))
    });
    let (gain, to) = gains.max()?;
    let replace = |broker| if broker == from { to } else { broker };
    Some((
        gain,
        follower.partition,
        partition
            .target_brokers()
            .into_iter()
            .map(replace)
            .collect(),
    ))
}

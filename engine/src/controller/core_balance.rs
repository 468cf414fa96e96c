//! Moves followers away from cores whose measured write load stays above that of their broker's other cores (`docs/load.md`).
//!
//! Invariants:
//! 1. A move lowers the higher of the two loads by a margin, so the reverse move does not qualify.
//! 2. A move starts only after a lasting imbalance, and restarts that wait. The next decision therefore uses new measurements.
//! 3. At most one replica of a partition moves at a time, and only while the brokers of the others are up.

use alloc::collections::BTreeMap;

use super::decisions::Decisions;
use super::load_balance::gain;
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, CoreIndex, PartitionId};
use crate::load::{BrokerLoad, ClusterLoad, FollowerLoad, WINDOW_MS};
use crate::metadata::{Partition, Setting};
use crate::partition::protocol::ControlRequest;
use crate::time::Monotonic;

/// The history that keeps replicas from moving back and forth.
#[derive(Debug, Default)]
pub(super) struct CoreBalancer {
    /// Since when each broker has continuously had a follower that should move to another core.
    uneven_cores: BTreeMap<BrokerId, Monotonic>,
    /// The start of each recent move. A round adds at most one entry per broker.
    moved: BTreeMap<PartitionId, Monotonic>,
    next_round: Monotonic,
}

impl CoreBalancer {
    /// Starts the moves that are due.
    pub(super) fn step<'a>(
        &mut self,
        reports: &ClusterLoad,
        view: &View<'a>,
        queue: &WorkQueue,
        out: &mut Decisions<'a>,
    ) {
        let now = view.now;
        let delay_ms = view.settings.balance_after_ms;
        if now < self.next_round || !view.settings.config.balance_replicas {
            return;
        }
        self.next_round = now.plus_ms(WINDOW_MS);
        self.moved.retain(|_, at| now.ms_since(*at) < delay_ms);
        let uneven_cores = core::mem::take(&mut self.uneven_cores);
        for (&broker, report) in reports {
            let followers = report.followers.iter().filter_map(|follower| {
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
            });
            let core_moves =
                followers.filter_map(|follower| core_move(broker, report, follower, view));
            if let Some((_, id, to)) = core_moves.max() {
                let since = uneven_cores.get(&broker).copied().unwrap_or(now);
                match view.image.replica(id, broker) {
                    Some(replica) if now.ms_since(since) >= delay_ms => {
                        out.send_request(replica, id, ControlRequest::MoveToCore(to));
                        self.moved.insert(id, now);
                    }
                    _ => _ = self.uneven_cores.insert(broker, since),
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
    Some(((high, gain), follower.partition, CoreIndex(to)))
}

//! Moves leaders away from brokers whose measured write load stays above that of others.
//!
//! Load takes precedence over the leader counts that `balance` equalizes. The thresholds keep the
//! two from undoing each other's moves.
//!
//! Invariants:
//! 1. A move for load starts only after its broker has been overloaded for `balance_after_ms`. It
//!    lowers the higher load of the two brokers, so the reverse move does not qualify.
//! 2. A move for counts may not leave a difference in load of half the size that starts a move for load.
//! 3. A partition that has moved for load stays on its new leader for [`PIN_MS`].
//! 4. Without current reports, or below [`DIFFERENCE_MIN`], load has no effect.
//! 5. A saturated broker reports a low load. A broker whose load has not risen after a transfer therefore gets no further leaders
//!    for [`PIN_MS`].

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::leader_zones::LeaderFit;
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, LogId, PartitionId};
use crate::load::{ClusterLoad, WINDOW_MS};
use crate::metadata::Partition;
use crate::time::Monotonic;

/// Smaller differences between the loads of two brokers or cores are ignored.
const DIFFERENCE_MIN: u64 = 1_000_000;

const PIN_MS: u64 = 10 * 60_000;

/// The time after a transfer by which the reports cover only the new leader.
const MEASURED_MS: u64 = 3 * WINDOW_MS;

/// Whether the load `high` exceeds `low` by a quarter of itself, and by enough to matter.
pub(super) fn is_uneven(high: u64, low: u64) -> bool {
    high.saturating_sub(low) >= DIFFERENCE_MIN.max(high / 4)
}

/// By how much the higher of two loads falls if `removed` leaves `high` and `added` joins `low`, if that is worth a move.
pub(super) fn gain(high: u64, low: u64, removed: u64, added: u64) -> Option<u64> {
    // The margin keeps measurement noise from justifying the reverse move.
    let margin = high.checked_sub(low)?.checked_sub(added)?;
    (is_uneven(high, low) && margin >= high / 8).then_some(removed.min(margin))
}

/// A transfer of leadership.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub partition: PartitionId,
    pub from: BrokerId,
    pub to: BrokerId,
}

/// A transfer that would even out the load.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    partition: PartitionId,
    load: u64,
    to: BrokerId,
    log_id: LogId,
}

#[derive(Clone, Copy, Debug)]
struct RecentMove {
    to: BrokerId,
    started_at: Monotonic,
}

/// The load that a broker should at least lead after a transfer.
#[derive(Clone, Copy, Debug)]
struct ExpectedLoad {
    load: u64,
    transferred_at: Monotonic,
}

/// The load reports, and the history that keeps leaders from moving back and forth.
#[derive(Debug, Default)]
pub(super) struct LoadBalancer {
    reports: ClusterLoad,
    /// Since when each broker has continuously had a leader that should move.
    overloaded_since: BTreeMap<BrokerId, Monotonic>,
    /// `leader_moves_max` per window bounds the entries.
    moved: BTreeMap<PartitionId, RecentMove>,
    /// The targets of recent moves.
    expected: BTreeMap<BrokerId, ExpectedLoad>,
    next_round: Monotonic,
}

impl LoadBalancer {
    pub(super) fn set_reports(&mut self, reports: ClusterLoad) {
        self.reports = reports;
    }

    pub(super) fn reports(&self) -> &ClusterLoad {
        &self.reports
    }

    /// Starts the leadership transfers that are due.
    pub(super) fn step(&mut self, view: &View<'_>, queue: &mut WorkQueue) {
        let now = view.now;
        if now < self.next_round {
            return;
        }
        self.next_round = now.plus_ms(WINDOW_MS);
        self.moved
            .retain(|_, moved| now.ms_since(moved.started_at) < PIN_MS);
        let mut led: BTreeMap<_, _> = self
            .reports
            .iter()
            .map(|(id, report)| (*id, report.led))
            .collect();
        self.expected.retain(|id, expected| {
            let age_ms = now.ms_since(expected.transferred_at);
            age_ms < MEASURED_MS
                || (age_ms < PIN_MS && led.get(id).is_some_and(|led| *led < expected.load))
        });
        let mut brokers = Vec::from_iter(led.keys().copied());
        brokers.sort_by_key(|id| Reverse(led[id]));
        let transfers = queue
            .iter()
            .filter(|(_, partition)| partition.handover_target.is_some());
        let mut moves_left = view
            .settings
            .leader_moves_max
            .saturating_sub(transfers.count());
        let previous = core::mem::take(&mut self.overloaded_since);
        for from in brokers {
            while let Some(best) = self.best_move(from, &led, view, queue) {
                let Candidate {
                    partition: id,
                    load,
                    to,
                    log_id,
                } = best;
                let since = previous.get(&from).copied().unwrap_or(now);
                self.overloaded_since.insert(from, since);
                let is_due =
                    moves_left > 0 && now.ms_since(since) >= view.settings.balance_after_ms;
                if !is_due {
                    break;
                }
                let Some(partition) = view.image.partition(id) else {
                    break;
                };
                queue.enqueue(id, partition, now).handover_target = Some(log_id);
                self.moved.insert(
                    id,
                    RecentMove {
                        to,
                        started_at: now,
                    },
                );
                let expected = self.expected.entry(to).or_insert(ExpectedLoad {
                    load: led[&to],
                    transferred_at: now,
                });
                expected.load = expected.load.saturating_add(load / 2);
                led.entry(from)
                    .and_modify(|total| *total = total.saturating_sub(load));
                led.entry(to)
                    .and_modify(|total| *total = total.saturating_add(load));
                moves_left -= 1;
            }
        }
    }

    /// The move that brings `from` closest to another broker.
    fn best_move(
        &self,
        from: BrokerId,
        led: &BTreeMap<BrokerId, u64>,
        view: &View<'_>,
        queue: &WorkQueue,
    ) -> Option<Candidate> {
        let high = led[&from];
        if !led.values().any(|low| is_uneven(high, *low)) {
            return None;
        }
        let moves = self.reports[&from]
            .leaders
            .iter()
            .filter_map(|&(id, load)| {
                let partition = view.image.partition(id).filter(|partition| {
                    partition.leader == from
                        && view.is_settled(partition)
                        && !self.is_pinned(id, partition, view)
                })?;
                let fit = |broker| LeaderFit::of(view.image, id, broker);
                let targets = partition.replicas.iter().filter(|replica| {
                    view.accepts_leaders(replica.broker)
                        && fit(replica.broker) == fit(from)
                        && self
                            .expected
                            .get(&replica.broker)
                            .is_none_or(|expected| expected.transferred_at == view.now)
                });
                let (low, target) = targets
                    .filter_map(|replica| {
                        Some((*led.get(&replica.broker)?, (replica.broker, replica.log_id)))
                    })
                    .min()?;
                let gain = gain(high, low, load, load)?;
                (!queue.contains(id)).then_some((Reverse(gain), id, load, target))
            });
        let (_, partition, load, (to, log_id)) = moves.min()?;
        Some(Candidate {
            partition,
            load,
            to,
            log_id,
        })
    }

    /// A transfer that failed is repeated after `balance_after_ms`.
    fn is_pinned(&self, id: PartitionId, partition: &Partition, view: &View<'_>) -> bool {
        self.moved.get(&id).is_some_and(|moved| {
            partition.leader == moved.to
                || view.now.ms_since(moved.started_at) < view.settings.balance_after_ms
        })
    }

    /// Whether a move for counts may transfer the partition to `to`, in addition to the `planned` moves.
    pub(super) fn permits(
        &self,
        (id, partition): (PartitionId, &Partition),
        to: BrokerId,
        planned: &[Transfer],
        view: &View<'_>,
    ) -> bool {
        if self.is_pinned(id, partition, view) {
            return false;
        }
        let load_of = |id, from| {
            self.reports
                .get(&from)
                .map_or(0, |report| report.of_leader(id))
        };
        if load_of(id, partition.leader) == 0 {
            return true;
        }
        let proposed = Transfer {
            partition: id,
            from: partition.leader,
            to,
        };
        let [source, target] = [partition.leader, to].map(|broker| {
            let moves = planned.iter().copied().chain([proposed]);
            let led = self.reports.get(&broker).map_or(0, |report| report.led);
            moves.fold(
                led,
                |led,
                 Transfer {
                     partition: id,
                     from,
                     to,
                 }| match broker {
                    _ if broker == from => led.saturating_sub(load_of(id, from)),
                    _ if broker == to => led.saturating_add(load_of(id, from)),
                    _ => led,
                },
            )
        });
        target.saturating_sub(source) < DIFFERENCE_MIN.max(target / 4) / 2
    }
}

//! Evens out the measured write load (`docs/load.md`): leaders move to other brokers, and followers to other cores of their broker.
//!
//! Invariants:
//! 1. A move starts only after its broker has had one to make for `balance_after_ms`. It lowers the higher of the two loads by
//!    a margin, so the reverse move does not qualify.
//! 2. A partition that has moved for load stays on its new leader for [`PIN_MS`].
//! 3. A saturated broker reports a low load. A broker whose load has not risen after a transfer therefore gets no further leaders
//!    for [`PIN_MS`].
//! 4. At most one follower of a partition moves at a time, and only while the brokers of all replicas are up. The move restarts
//!    its broker's wait, so the next decision uses new measurements.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::decisions::Decisions;
use super::placement::{Affinity, Occupancy, are_loads_uneven, load_gain};
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, CoreIndex, PartitionId};
use crate::load::{BrokerLoad, FollowerLoad, WINDOW_MS};
use crate::metadata::{Partition, Replica};
use crate::partition::protocol::ControlRequest;
use crate::time::Monotonic;

const PIN_MS: u64 = 10 * 60_000;

/// The time after a transfer by which the reports cover only the new leader.
const MEASURED_MS: u64 = 3 * WINDOW_MS;

/// A transfer of leadership that would even out the load.
struct LeaderMove<'a> {
    id: PartitionId,
    partition: &'a Partition,
    load: u64,
    to: &'a Replica,
    gain: u128,
}

/// The move of a follower to the least loaded core of its broker.
struct CoreMove<'a> {
    id: PartitionId,
    replica: &'a Replica,
    to: CoreIndex,
    /// The load of the follower's present core.
    core_load: u64,
    gain: u128,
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

/// The history that keeps leaders and followers from moving back and forth.
#[derive(Debug, Default)]
pub(super) struct LoadBalancer {
    /// Since when each broker has continuously had a leader that should move.
    overloaded_since: BTreeMap<BrokerId, Monotonic>,
    /// `leader_moves_max` per window bounds the entries.
    moved_leaders: BTreeMap<PartitionId, RecentMove>,
    /// The targets of recent transfers.
    expected: BTreeMap<BrokerId, ExpectedLoad>,
    /// Since when each broker has continuously had a follower that should move.
    uneven_cores_since: BTreeMap<BrokerId, Monotonic>,
    /// The start of each recent move. A round adds at most one entry per broker.
    moved_followers: BTreeMap<PartitionId, Monotonic>,
    next_round: Monotonic,
}

impl LoadBalancer {
    /// Starts the moves that are due.
    pub(super) fn step(&mut self, view: &View<'_>, queue: &mut WorkQueue, out: &mut Decisions<'_>) {
        if view.now < self.next_round {
            return;
        }
        self.next_round = view.now.plus_ms(WINDOW_MS);
        self.expire(view);
        self.move_leaders(view, queue);
        if view.settings.config.balance_replicas {
            self.move_followers(view, queue, out);
        }
    }

    /// Whether the partition must keep its leader (invariant 2). A transfer that failed is repeated after `balance_after_ms`.
    pub(super) fn is_pinned(
        &self,
        id: PartitionId,
        partition: &Partition,
        view: &View<'_>,
    ) -> bool {
        self.moved_leaders
            .get(&id)
            .is_some_and(|moved| partition.leader == moved.to || !view.has_lasted(moved.started_at))
    }

    fn expire(&mut self, view: &View<'_>) {
        self.moved_leaders
            .retain(|_, moved| view.now.ms_since(moved.started_at) < PIN_MS);
        self.moved_followers.retain(|_, at| !view.has_lasted(*at));
        self.expected.retain(|id, expected| {
            let age_ms = view.now.ms_since(expected.transferred_at);
            let report = view.measured.load.get(id);
            let is_saturated = report.is_some_and(|report| report.led < expected.load);
            age_ms < MEASURED_MS || (age_ms < PIN_MS && is_saturated)
        });
    }

    fn move_leaders(&mut self, view: &View<'_>, queue: &mut WorkQueue) {
        let now = view.now;
        let mut occupancy = view.occupancy();
        let mut brokers = Vec::from_iter(view.measured.load.keys().copied());
        brokers.sort_by_key(|id| Reverse(occupancy.led_load(*id)));
        let transfers = queue
            .iter()
            .filter(|(_, partition)| partition.handover_target.is_some());
        let mut moves_left = view
            .settings
            .leader_moves_max
            .saturating_sub(transfers.count());
        let previous = core::mem::take(&mut self.overloaded_since);
        for from in brokers {
            while let Some(best) = self.best_leader_move(from, &occupancy, view, queue) {
                let since = previous.get(&from).copied().unwrap_or(now);
                self.overloaded_since.insert(from, since);
                if moves_left == 0 || !view.has_lasted(since) {
                    break;
                }
                moves_left -= 1;
                let to = best.to.broker;
                queue.enqueue(best.id, best.partition, now).handover_target = Some(best.to.log_id);
                let moved = RecentMove {
                    to,
                    started_at: now,
                };
                self.moved_leaders.insert(best.id, moved);
                let expected = self.expected.entry(to).or_insert(ExpectedLoad {
                    load: occupancy.led_load(to),
                    transferred_at: now,
                });
                expected.load = expected.load.saturating_add(best.load / 2);
                occupancy.transfer_leader(best.id, from, to);
            }
        }
    }

    /// The transfer away from the broker `from` that lowers the imbalance most.
    fn best_leader_move<'a>(
        &self,
        from: BrokerId,
        occupancy: &Occupancy<'_>,
        view: &View<'a>,
        queue: &WorkQueue,
    ) -> Option<LeaderMove<'a>> {
        let reports = &view.measured.load;
        let high = occupancy.led_load(from);
        let mut loads = reports.keys().map(|id| occupancy.led_load(*id));
        if !loads.any(|low| are_loads_uneven(high, low)) {
            return None;
        }
        let may_receive = |broker| {
            let expected = self.expected.get(&broker);
            reports.contains_key(&broker)
                && view.accepts_leaders(broker)
                && expected.is_none_or(|expected| expected.transferred_at == view.now)
        };
        let moves = reports[&from].leaders.iter().filter_map(|&(id, load)| {
            let partition = idle_partition(id, view, queue)?;
            if partition.leader != from || self.is_pinned(id, partition, view) {
                return None;
            }
            let affinity = Affinity::of_partition(view.image, id);
            let targets = partition.replicas.iter().filter(|replica| {
                may_receive(replica.broker) && affinity.fit(replica.broker) == affinity.fit(from)
            });
            let to = targets.min_by_key(|to| (occupancy.led_load(to.broker), to.broker))?;
            Some(LeaderMove {
                id,
                partition,
                load,
                to,
                gain: load_gain(high, occupancy.led_load(to.broker), load)?,
            })
        });
        moves.min_by_key(|planned| (Reverse(planned.gain), planned.id))
    }

    fn move_followers(&mut self, view: &View<'_>, queue: &WorkQueue, out: &mut Decisions<'_>) {
        let previous = core::mem::take(&mut self.uneven_cores_since);
        for (&broker, report) in &view.measured.load {
            let followers = report.followers.iter();
            let best = followers
                .filter(|follower| !self.moved_followers.contains_key(&follower.partition))
                .filter_map(|follower| core_move(broker, report, follower, view, queue))
                .max_by_key(|planned| (planned.core_load, planned.gain, planned.id));
            let Some(best) = best else { continue };
            let since = previous.get(&broker).copied().unwrap_or(view.now);
            if view.has_lasted(since) {
                out.send_request(best.replica, best.id, ControlRequest::MoveToCore(best.to));
                self.moved_followers.insert(best.id, view.now);
            } else {
                self.uneven_cores_since.insert(broker, since);
            }
        }
    }
}

/// The partition, unless the controller has other work for it.
fn idle_partition<'a>(
    id: PartitionId,
    view: &View<'a>,
    queue: &WorkQueue,
) -> Option<&'a Partition> {
    let partition = view.image.partition(id)?;
    (view.is_settled(partition) && !queue.contains(id)).then_some(partition)
}

fn core_move<'a>(
    broker: BrokerId,
    report: &BrokerLoad,
    follower: &FollowerLoad,
    view: &View<'a>,
    queue: &WorkQueue,
) -> Option<CoreMove<'a>> {
    let id = follower.partition;
    let partition = idle_partition(id, view, queue)?;
    // The other replicas must be able to commit while this one is stopped.
    let settings = &view.image.topic(id.topic)?.settings;
    let required = settings.min_insync_replicas().max(2);
    let replicas = &partition.replicas;
    let are_all_up = replicas.iter().all(|replica| view.is_live(replica.broker));
    if partition.leader == broker || !are_all_up || replicas.len() <= required {
        return None;
    }
    let replica = partition.replica_on(broker)?;
    let cores = 0..view.image.broker(broker)?.cores();
    let (low, to) = report.cores.iter().zip(cores).min()?;
    let core_load = *report.cores.get(usize::from(replica.core.0))?;
    Some(CoreMove {
        id,
        replica,
        to: CoreIndex(to),
        core_load,
        gain: load_gain(core_load, *low, follower.load)?,
    })
}

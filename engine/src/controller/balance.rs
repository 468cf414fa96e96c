//! An incremental scan of all partitions. It finds work that no event triggers and rebalances
//! leaders after a broker returns. Each scan also updates the brokers' fenced state in the
//! metadata.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::decisions::Decisions;
use super::leader_zones::{LeaderFit, ZoneMove, is_outside_leader_zone};
use super::load_balance::{LoadBalancer, Transfer};
use super::pools::tenant_of;
use super::rebalance::Targets;
use super::relocation::Relocation;
use super::replica_sets::movable_to_pool;
use super::view::{LeaderCounts, View};
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, LogId, PartitionId, TopicId};
use crate::metadata::{MetadataRecord, Partition, Replica};
use crate::time::Monotonic;

const PARTITIONS_PER_STEP_MAX: usize = 1_000;

/// Interval between the steps of one scan.
const STEP_INTERVAL_MS: u64 = 100;

/// Minimum interval between the starts of two scans.
const SCAN_INTERVAL_MS: u64 = 1_000;

/// A broker that leads `n` partitions may lead up to `1 + n / IMBALANCE_DIVISOR` more than another
/// before leaders move.
const IMBALANCE_DIVISOR: i64 = 20;

/// This many times more leaders may move to their topic's zone at once. Until then, each publish crosses the regions twice.
const ZONE_MOVES_FACTOR: usize = 8;

/// The position and schedule of the scan.
#[derive(Debug)]
pub(super) struct PartitionScan {
    next_step: Monotonic,
    next_scan: Monotonic,
    cursor: Option<PartitionId>,
}

impl PartitionScan {
    pub(super) fn new(now: Monotonic) -> Self {
        Self {
            next_step: now.plus_ms(SCAN_INTERVAL_MS),
            next_scan: now.plus_ms(SCAN_INTERVAL_MS),
            cursor: None,
        }
    }

    pub(super) fn next_step(&self) -> Monotonic {
        self.next_step
    }

    /// Visits the next partitions and queues those that need work. Returns whether a new scan
    /// started. Settled retry logs are added to `retry_logs` instead of being balanced.
    pub(super) fn step(
        &mut self,
        view: &View<'_>,
        load: &LoadBalancer,
        targets: &Targets,
        queue: &mut WorkQueue,
        retry_logs: &mut Vec<PartitionId>,
    ) -> bool {
        if view.now < self.next_step {
            return false;
        }
        let is_new_scan = self.cursor.is_none();
        if is_new_scan {
            self.next_scan = view.now.plus_ms(SCAN_INTERVAL_MS);
        }
        let mut balancer = LeaderBalancer::default();
        for (id, state) in queue.iter() {
            if let Some(handover) = state.handover
                && view.image.subscription(id.topic).is_none()
            {
                balancer.add_move(id, handover.from_broker, handover.to_broker, view);
            }
        }
        // The leaders that return after a zone failure grow with the cluster.
        let moves_max = view.settings.leader_moves_max * (view.image.brokers().count() / 3).max(1);
        let partitions = view.image.partitions_after(self.cursor);
        let mut visited = 0;
        let mut last = None;
        for (id, partition) in partitions.take(PARTITIONS_PER_STEP_MAX) {
            visited += 1;
            last = Some(id);
            if !view.is_settled(partition)
                || movable_to_pool(id, partition, view).next().is_some()
                || Relocation::find(id, partition, view, targets).is_some()
                || ZoneMove::find(id, partition, view).is_some()
            {
                if !queue.is_scheduled(id) {
                    queue.enqueue(id, partition, view.now);
                }
            } else if view.image.subscription(id.topic).is_some() {
                retry_logs.push(id);
            } else if balancer.transfers.len() < moves_max * urgency(id, partition, view)
                && !queue.contains(id)
                && let Some(to) = balancer.plan_move(id, partition, load, view)
            {
                queue.enqueue(id, partition, view.now).handover_target = Some(to);
            }
        }
        self.cursor = if visited == PARTITIONS_PER_STEP_MAX {
            last
        } else {
            None
        };
        self.next_step = if self.cursor.is_some() {
            view.now.plus_ms(STEP_INTERVAL_MS)
        } else {
            self.next_scan.max(view.now.plus_ms(STEP_INTERVAL_MS))
        };
        is_new_scan
    }
}

/// The factor by which a move of the partition's leader may exceed the limit of concurrent moves.
fn urgency(id: PartitionId, partition: &Partition, view: &View<'_>) -> usize {
    let is_outside = |broker| is_outside_leader_zone(view.image, id, broker);
    let can_lead =
        |replica: &Replica| !is_outside(replica.broker) && view.accepts_leaders(replica.broker);
    if is_outside(partition.leader) && partition.replicas.iter().any(can_lead) {
        ZONE_MOVES_FACTOR
    } else {
        1
    }
}

/// Proposes a record for each broker whose fenced state in the image differs from its session. This
/// lets the next controller know how long a broker has been down, and keeps clients away from it.
pub(super) fn update_fencing(view: &View<'_>, out: &mut Decisions<'_>) {
    for (id, broker) in view.image.brokers() {
        let fenced = !view.is_live(id);
        if broker.fenced != fenced
            && let Some(incarnation) = broker.incarnation
        {
            out.propose(vec![MetadataRecord::BrokerFenced {
                broker: id,
                incarnation,
                fenced,
            }]);
        }
    }
}

/// A set of partitions whose leaders should be spread evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope<'a> {
    Tenant(&'a str),
    Topic(TopicId),
    /// Subtracted from the totals, because these leaders follow others.
    RetryLogs,
}

/// Plans the leader moves of one step of the scan.
///
/// The goals are, in order: leaders in their tenant's pool and their topic's zone, an even spread for each tenant, and an
/// even spread overall. A move improves one goal and worsens no earlier one, so the moves terminate.
/// Within a pool, [`LoadBalancer`] can veto a move.
#[derive(Debug, Default)]
struct LeaderBalancer<'a> {
    totals: LeaderCounts,
    /// Leaders per broker according to the image, counted on first use.
    counts: BTreeMap<Scope<'a>, BTreeMap<BrokerId, i64>>,
    /// The moves that are planned or in progress.
    transfers: Vec<Transfer>,
    /// The scopes of each entry of `transfers`.
    scopes: Vec<[Scope<'a>; 2]>,
}

impl<'a> LeaderBalancer<'a> {
    /// Returns the voter that should take over as leader, if any.
    fn plan_move(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        load: &LoadBalancer,
        view: &View<'a>,
    ) -> Option<LogId> {
        let may_lead = |replica: &&Replica| {
            replica.broker != partition.leader && view.accepts_leaders(replica.broker)
        };
        let candidates = partition.replicas.iter().filter(may_lead);
        let targets: Vec<_> = candidates
            .filter(|replica| self.is_improvement(id, [partition.leader, replica.broker], view))
            .collect();
        let fit = |broker| LeaderFit::of(view.image, id, broker);
        let is_permitted = |to: BrokerId| {
            fit(to) < fit(partition.leader)
                || load.permits((id, partition), to, &self.transfers, view)
        };
        let target = targets
            .iter()
            .filter(|replica| is_permitted(replica.broker))
            .min_by_key(|replica| {
                (
                    fit(replica.broker),
                    self.totals.get(replica.broker, view.image),
                    replica.broker,
                )
            })?;
        self.add_move(id, partition.leader, target.broker, view);
        Some(target.log_id)
    }

    fn add_move(&mut self, id: PartitionId, from: BrokerId, to: BrokerId, view: &View<'a>) {
        let scopes = [
            Scope::Tenant(tenant_of(view.image, id)),
            Scope::Topic(id.topic),
        ];
        self.scopes.push(scopes);
        self.transfers.push(Transfer {
            partition: id,
            from,
            to,
        });
        self.totals.transfer(from, to);
    }

    /// Whether leadership should move from the first broker to the second.
    fn is_improvement(&mut self, id: PartitionId, brokers: [BrokerId; 2], view: &View<'a>) -> bool {
        let tenant = tenant_of(view.image, id);
        let [from, to] = brokers.map(|broker| LeaderFit::of(view.image, id, broker));
        if from != to {
            return to < from;
        }
        let is_uneven = |[from, to]: [i64; 2]| from - to > 1 + from / IMBALANCE_DIVISOR;
        let is_no_worse = |[from, to]: [i64; 2]| from > to;
        let retry_logs = self.count(Scope::RetryLogs, brokers, view);
        let totals =
            [0, 1].map(|index| self.totals.get(brokers[index], view.image) - retry_logs[index]);
        let of_tenant = if view.image.has_several_tenants() {
            self.count(Scope::Tenant(tenant), brokers, view)
        } else {
            totals
        };
        (is_uneven(of_tenant) || (is_uneven(totals) && is_no_worse(of_tenant)))
            && is_no_worse(self.count(Scope::Topic(id.topic), brokers, view))
    }

    /// The number of leaders in `scope` on each broker after the planned moves.
    fn count(&mut self, scope: Scope<'a>, brokers: [BrokerId; 2], view: &View<'_>) -> [i64; 2] {
        let counts = self.counts.entry(scope).or_insert_with(|| {
            let topics: Vec<_> = match scope {
                Scope::Tenant(tenant) => view
                    .image
                    .topics_of(tenant)
                    .filter(|topic| !topic.is_retry_topic())
                    .collect(),
                Scope::RetryLogs => view.image.retry_topics().collect(),
                Scope::Topic(id) => view.image.topic(id).into_iter().collect(),
            };
            let mut counts = BTreeMap::new();
            for partition in topics.iter().flat_map(|topic| &topic.partitions) {
                *counts.entry(partition.leader).or_default() += 1;
            }
            counts
        });
        brokers.map(|broker| {
            let moves = self
                .transfers
                .iter()
                .zip(&self.scopes)
                .filter(|(_, scopes)| scopes.contains(&scope));
            let deltas = moves.map(|(transfer, _)| {
                i64::from(transfer.to == broker) - i64::from(transfer.from == broker)
            });
            counts.get(&broker).copied().unwrap_or_default() + deltas.sum::<i64>()
        })
    }
}

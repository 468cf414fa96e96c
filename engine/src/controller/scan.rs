//! An incremental scan of all partitions. It finds work that no event triggers and rebalances
//! leaders after a broker returns. Each scan also updates the brokers' fenced state in the
//! metadata.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::decisions::Decisions;
use super::load_balance::LoadBalancer;
use super::placement::{Affinity, Occupancy};
use super::relocation;
use super::view::View;
use super::work_queue::WorkQueue;
use crate::ids::PartitionId;
use crate::metadata::{MetadataRecord, Partition, Replica};
use crate::time::Monotonic;

const PARTITIONS_PER_STEP_MAX: usize = 1_000;

/// Interval between the steps of one scan.
const STEP_INTERVAL_MS: u64 = 100;

/// Minimum interval between the starts of two scans.
const SCAN_INTERVAL_MS: u64 = 1_000;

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
        // It counts the transfers as finished, whereas the elections of this pass count them when they start.
        let mut occupancy = view.occupancy();
        let mut transfers = 0;
        for (id, state) in queue.iter() {
            if let Some(handover) = state.handover
                && view.image.subscription(id.topic).is_none()
            {
                occupancy.transfer_leader(id, handover.from_broker, handover.to_broker);
                transfers += 1;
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
                || !relocation::wanted(id, partition, view, &occupancy).is_empty()
            {
                if !queue.is_scheduled(id) {
                    queue.enqueue(id, partition, view.now);
                }
            } else if view.image.subscription(id.topic).is_some() {
                retry_logs.push(id);
            } else if transfers < moves_max * urgency(id, partition, view)
                && !queue.contains(id)
                && let Some(to) = better_leader(id, partition, load, view, &mut occupancy)
            {
                queue.enqueue(id, partition, view.now).handover_target = Some(to.log_id);
                occupancy.transfer_leader(id, partition.leader, to.broker);
                transfers += 1;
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

/// The voter that should take over as leader, if any.
fn better_leader<'p>(
    id: PartitionId,
    partition: &'p Partition,
    load: &LoadBalancer,
    view: &View<'_>,
    occupancy: &mut Occupancy<'_>,
) -> Option<&'p Replica> {
    let affinity = Affinity::of_partition(view.image, id);
    let from = partition.leader;
    let candidates = partition
        .replicas
        .iter()
        .filter(|replica| replica.broker != from && view.accepts_leaders(replica.broker));
    let targets = Vec::from_iter(candidates.filter(|replica| {
        match affinity.fit(replica.broker).cmp(&affinity.fit(from)) {
            Ordering::Less => true,
            Ordering::Equal => {
                !load.is_pinned(id, partition, view)
                    && occupancy.evens_out_leaders(id, from, replica.broker)
            }
            Ordering::Greater => false,
        }
    }));
    let targets = targets.into_iter();
    targets.min_by_key(|replica| occupancy.leader_cost(affinity, replica.broker))
}

/// The factor by which a move of the partition's leader may exceed the limit of concurrent moves.
fn urgency(id: PartitionId, partition: &Partition, view: &View<'_>) -> usize {
    let affinity = Affinity::of_partition(view.image, id);
    let is_outside = |broker| affinity.fit(broker).is_outside_leader_zone;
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

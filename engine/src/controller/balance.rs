//! An incremental scan of all partitions. It finds work that no event triggers and rebalances
//! leaders after a broker returns. Each scan also updates the brokers' fenced state in the
//! metadata.

use alloc::collections::BTreeMap;
use alloc::vec;

use super::decisions::Decisions;
use super::view::{LeaderCounts, View};
use super::work_queue::WorkQueue;
use crate::ids::{BrokerId, LogId, PartitionId, TopicId};
use crate::metadata::{Image, MetadataRecord, Partition, Topic};
use crate::time::Monotonic;

const PARTITIONS_PER_STEP_MAX: usize = 1_000;

/// Interval between the steps of one scan.
const STEP_INTERVAL_MS: u64 = 100;

/// Minimum interval between the starts of two scans.
const SCAN_INTERVAL_MS: u64 = 1_000;

/// A broker that leads `n` partitions may lead up to `1 + n / IMBALANCE_DIVISOR` more than another
/// before leaders move.
const IMBALANCE_DIVISOR: i64 = 20;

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
    /// started.
    pub(super) fn step(&mut self, view: &View<'_>, queue: &mut WorkQueue) -> bool {
        if view.now < self.next_step {
            return false;
        }
        let is_new_scan = self.cursor.is_none();
        if is_new_scan {
            self.next_scan = view.now.plus_ms(SCAN_INTERVAL_MS);
        }
        let (mut leader_counts, mut moves) = (LeaderCounts::default(), 0);
        let mut topic_counts = TopicLeaderCounts::default();
        for handover in queue.iter().filter_map(|(_, state)| state.handover) {
            leader_counts.transfer(handover.brokers.0, handover.brokers.1);
            moves += 1;
        }
        let partitions = view.image.partitions_after(self.cursor);
        let (mut visited, mut last) = (0, None);
        for (id, partition) in partitions.take(PARTITIONS_PER_STEP_MAX) {
            visited += 1;
            last = Some(id);
            if !view.is_settled(partition) {
                if !queue.is_scheduled(id) {
                    queue.enqueue(id, partition, view.now);
                }
            } else if moves < view.settings.leader_moves_max
                && !queue.contains(id)
                && let Some(to) =
                    rebalance_target(id, partition, view, &mut leader_counts, &mut topic_counts)
            {
                moves += 1;
                queue.enqueue(id, partition, view.now).handover_target = Some(to);
            }
        }
        self.cursor = last.filter(|_| visited == PARTITIONS_PER_STEP_MAX);
        self.next_step = if self.cursor.is_some() {
            view.now.plus_ms(STEP_INTERVAL_MS)
        } else {
            self.next_scan.max(view.now.plus_ms(STEP_INTERVAL_MS))
        };
        is_new_scan
    }
}

/// Proposes a record for each broker whose fenced state in the image differs from its session. This
/// lets the next controller know how long a broker has been down, and keeps clients away from it.
pub(super) fn update_fencing(view: &View<'_>, out: &mut Decisions<'_>) {
    for (id, broker) in view.image.brokers() {
        let fenced = !view.is_live(id);
        if let Some(incarnation) = broker.incarnation.filter(|_| broker.fenced != fenced) {
            out.propose(vec![MetadataRecord::BrokerFenced {
                broker: id,
                incarnation,
                fenced,
            }]);
        }
    }
}

/// Leaders per broker within one topic, used to balance each topic's traffic as well.
#[derive(Debug, Default)]
struct TopicLeaderCounts {
    topic: Option<TopicId>,
    counts: BTreeMap<BrokerId, i64>,
}

impl TopicLeaderCounts {
    /// The scan is ordered by topic, so caching the last topic is enough to count each topic once.
    fn for_topic(&mut self, topic: TopicId, image: &Image) -> &mut BTreeMap<BrokerId, i64> {
        if self.topic != Some(topic) {
            self.topic = Some(topic);
            self.counts.clear();
            for (_, partition) in image.topic(topic).into_iter().flat_map(Topic::iter) {
                *self.counts.entry(partition.leader).or_default() += 1;
            }
        }
        &mut self.counts
    }
}

/// Returns the voter that should take over as leader. Its broker must lead significantly fewer
/// partitions than the current leader's, and fewer of this topic.
fn rebalance_target(
    id: PartitionId,
    partition: &Partition,
    view: &View<'_>,
    leader_counts: &mut LeaderCounts,
    topic_counts: &mut TopicLeaderCounts,
) -> Option<LogId> {
    let leader_count = |leader_counts: &LeaderCounts, broker| leader_counts.get(broker, view.image);
    let may_lead = |broker| {
        let since = view.sessions.live_since(broker);
        let is_stable =
            since.is_some_and(|since| view.now.ms_since(since) >= view.settings.balance_after_ms);
        is_stable && view.accepts_replicas(broker)
    };
    let voters = partition
        .replicas
        .iter()
        .filter(|replica| may_lead(replica.broker));
    let target = voters
        .min_by_key(|replica| (leader_count(leader_counts, replica.broker), replica.broker))?;
    let current = leader_count(leader_counts, partition.leader);
    let fewest = leader_count(leader_counts, target.broker);
    if current - fewest <= 1 + current / IMBALANCE_DIVISOR {
        return None;
    }
    let counts = topic_counts.for_topic(id.topic, view.image);
    let count = |broker| counts.get(broker).copied().unwrap_or_default();
    if count(&target.broker) >= count(&partition.leader) {
        return None;
    }
    *counts.entry(partition.leader).or_default() -= 1;
    *counts.entry(target.broker).or_default() += 1;
    leader_counts.transfer(partition.leader, target.broker);
    Some(target.log_id)
}

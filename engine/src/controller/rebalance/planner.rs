//! Divides the cluster into groups of brokers, and plans the moves of each.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::group::{Candidate, Group, Member};
use super::report::{RebalancePlan, ReplicaMove, Usage, UsageChange};
use crate::controller::retry_logs::source_of;
use crate::controller::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::load::ClusterSizes;
use crate::metadata::{ClusterSetting, Topic};

/// Planning ends when every broker is this close to its fair share.
const TOLERANCE: f64 = 0.03;

/// An automatic rebalance needs a broker that is this far from its fair share.
const UNEVEN: f64 = 0.1;

/// It must also remove this fraction of the cost, which a partition that is too large to be evened out may dominate.
const IMPROVEMENT_MIN: f64 = 0.1;

/// One part in this many of a target's spare space remains for the growth of its logs.
const HEADROOM_DIVISOR: u64 = 5;

/// A broker may be down for this multiple of `balance_after_ms`, so that a restart does not change the plan.
const ABSENCE_FACTOR: u64 = 10;

const LISTED_MOVES_MAX: usize = 1_000;

/// The usage of the partitions that have more than an empty log.
#[derive(Debug, Default)]
pub(super) struct PartitionUsage(BTreeMap<PartitionId, Usage>);

impl PartitionUsage {
    const EMPTY_LOG: Usage = Usage {
        replicas: 1,
        bytes: 0,
        load: 0,
    };

    /// A retry log that follows its source counts toward it.
    pub fn new(sizes: &ClusterSizes, view: &View<'_>) -> Self {
        let logs = sizes.values().flat_map(|report| &report.leaders);
        let logs = logs.map(|log| {
            (
                log.partition,
                Usage {
                    bytes: log.bytes,
                    load: log.load,
                    ..Self::EMPTY_LOG
                },
            )
        });
        let mut usage = Self(logs.collect());
        let retry_topics = view
            .image
            .retry_topics()
            .filter(|_| view.settings.colocate_retry_logs);
        for (id, _) in retry_topics.flat_map(Topic::iter) {
            let log = usage.get(id);
            if let Some(source) = source_of(view.image, id) {
                usage.0.entry(source).or_insert(Self::EMPTY_LOG).add(log);
            }
        }
        usage
    }

    pub fn get(&self, id: PartitionId) -> Usage {
        self.0.get(&id).copied().unwrap_or(Self::EMPTY_LOG)
    }
}

/// Whether a broker has been down for so long that a rebalance no longer waits for it.
pub(super) fn is_gone(broker: BrokerId, view: &View<'_>) -> bool {
    let limit_ms = view
        .settings
        .balance_after_ms
        .saturating_mul(ABSENCE_FACTOR);
    let since = view.sessions.down_since(broker);
    view.is_down_too_long(broker) || since.is_some_and(|since| view.now.ms_since(since) >= limit_ms)
}

/// The brokers that give and receive replicas.
pub(super) fn participants(view: &View<'_>) -> BTreeSet<BrokerId> {
    let brokers = view.image.brokers().map(|(id, _)| id);
    brokers.filter(|id| view.accepts_replicas(*id)).collect()
}

/// Whether a plan leaves pinned partitions where they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pins {
    #[default]
    Keep,
    Ignore,
}

/// A model of the cluster, which yields the moves that even it out. It borrows nothing, so it can run in portions or on another thread.
#[derive(Debug, Default)]
pub struct RebalancePlanner {
    pins: Pins,
    groups: Vec<Group>,
    /// The groups before this one have no more moves.
    current: usize,
    initial_costs: Vec<f64>,
    usage: BTreeMap<BrokerId, Usage>,
    bytes_per_s: BTreeMap<BrokerId, u64>,
}

impl RebalancePlanner {
    /// Moves in progress count as finished.
    pub(super) fn new(
        sizes: &ClusterSizes,
        usage: &PartitionUsage,
        pins: Pins,
        view: &View<'_>,
    ) -> Self {
        let mut planner = Self {
            pins,
            ..Self::default()
        };
        for id in participants(view) {
            let rate = view
                .image
                .config_of(id)
                .integer(ClusterSetting::ReplicaCopyRate);
            planner.bytes_per_s.insert(id, rate.unsigned_abs());
            planner.usage.insert(id, Usage::default());
        }
        let topics = view.image.topics();
        let topics =
            topics.filter(|topic| !(topic.is_retry_topic() && view.settings.colocate_retry_logs));
        let (internal, others): (Vec<_>, Vec<_>) =
            topics.partition(|topic| topic.is_cluster_wide());
        for topic in internal {
            planner.add_groups(&[topic], sizes, usage, view);
        }
        planner.add_groups(&others, sizes, usage, view);
        planner.initial_costs = planner.groups.iter().map(Group::cost).collect();
        planner
    }

    /// Adds a group for each zone and pool. An internal topic is spread by count alone, so that all brokers share the coordinators.
    fn add_groups(
        &mut self,
        topics: &[&Topic],
        sizes: &ClusterSizes,
        usage: &PartitionUsage,
        view: &View<'_>,
    ) {
        let is_internal = topics.iter().any(|topic| topic.is_cluster_wide());
        let mut members = BTreeMap::new();
        for (id, broker) in view
            .image
            .brokers()
            .filter(|(id, _)| self.usage.contains_key(id))
        {
            let disk = sizes.get(&id).map(|report| report.disk).unwrap_or_default();
            let slots = view
                .settings
                .partitions_per_broker_max
                .saturating_sub(broker.replica_count());
            let room = Usage {
                replicas: slots.into(),
                bytes: disk.spare_bytes - disk.spare_bytes / HEADROOM_DIVISOR,
                load: 0,
            };
            let cores = if is_internal { 1 } else { broker.cores() };
            members.insert(id, Member::new(id, cores, disk.capacity_bytes, room));
        }
        for (id, partition) in topics.iter().flat_map(|topic| topic.iter()) {
            let usage = if is_internal {
                PartitionUsage::EMPTY_LOG
            } else {
                usage.get(id)
            };
            for replica in partition
                .replicas
                .iter()
                .filter(|replica| !partition.is_leaving(replica))
            {
                if let Some(member) = members.get_mut(&replica.broker) {
                    let is_leader = partition.leader == replica.broker;
                    let may_move = replica.votes.established
                        && !replica.marked_lost
                        && (self.pins == Pins::Ignore || !partition.pinned);
                    member.add(
                        Candidate {
                            partition: id,
                            usage,
                            is_leader,
                        },
                        may_move,
                    );
                    self.usage.entry(replica.broker).or_default().add(usage);
                }
            }
        }
        let mut places: BTreeMap<_, Vec<Member>> = BTreeMap::new();
        for (id, broker) in view.image.brokers() {
            places
                .entry((&broker.zone, &broker.pool))
                .or_default()
                .extend(members.remove(&id));
        }
        let tolerance = if is_internal { 0.0 } else { TOLERANCE };
        let groups = places.into_values().filter(|members| members.len() > 1);
        self.groups
            .extend(groups.map(|members| Group::new(members, tolerance)));
    }

    /// Whether a broker is far enough from its fair share for an automatic rebalance, and a move would help.
    pub(super) fn finds_imbalance(mut self) -> bool {
        self.groups
            .iter_mut()
            .any(|group| group.exceeds(UNEVEN) && group.next_move().is_some())
    }

    /// Whether the moves so far justify an automatic rebalance.
    pub(super) fn is_worthwhile(&self) -> bool {
        let mut groups = self.groups.iter().zip(&self.initial_costs);
        groups.any(|(group, initial)| {
            initial - group.cost() > (initial * IMPROVEMENT_MIN).max(UNEVEN * UNEVEN / 2.0)
        })
    }

    /// Plans all moves, in time proportional to their number.
    pub fn into_plan(mut self) -> RebalancePlan {
        let brokers = self.usage.iter().map(|(&id, &before)| {
            (
                id,
                UsageChange {
                    before,
                    after: before,
                },
            )
        });
        let mut plan = RebalancePlan {
            brokers: brokers.collect(),
            ..RebalancePlan::default()
        };
        let mut received: BTreeMap<BrokerId, Usage> = BTreeMap::new();
        for planned in self.by_ref() {
            plan.total.add(planned.usage);
            plan.brokers
                .entry(planned.from)
                .or_default()
                .after
                .subtract(planned.usage);
            plan.brokers
                .entry(planned.to)
                .or_default()
                .after
                .add(planned.usage);
            received.entry(planned.to).or_default().add(planned.usage);
            if plan.moves.len() < LISTED_MOVES_MAX {
                plan.moves.push(planned);
            }
        }
        let times = received.iter().filter_map(|(id, usage)| {
            usage
                .bytes
                .saturating_mul(1_000)
                .checked_div(self.bytes_per_s[id])
        });
        plan.copy_ms = times.max().unwrap_or(0);
        plan
    }
}

impl Iterator for RebalancePlanner {
    type Item = ReplicaMove;

    fn next(&mut self) -> Option<ReplicaMove> {
        loop {
            match self.groups.get_mut(self.current)?.next_move() {
                Some(planned) => return Some(planned),
                None => self.current += 1,
            }
        }
    }
}

//! Plans the moves of all groups of brokers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::group::Group;
use super::report::{RebalancePlan, ReplicaMove, UsageChange};
use crate::controller::placement::Usage;
use crate::controller::view::View;
use crate::ids::BrokerId;
use crate::metadata::{ClusterSetting, Image};

/// An automatic rebalance needs a broker that is this far from its fair share.
const UNEVEN: f64 = 0.1;

/// It must also remove this fraction of the cost, which a partition that is too large to be evened out may dominate.
const IMPROVEMENT_MIN: f64 = 0.1;

/// A broker may be down for this multiple of `balance_after_ms`, so that a restart does not change the plan.
const ABSENCE_FACTOR: u64 = 10;

const LISTED_MOVES_MAX: usize = 1_000;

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

/// A model of the cluster, which yields the moves that even it out. It borrows nothing, so it can run in portions or on another thread.
#[derive(Debug, Default)]
pub struct RebalancePlanner {
    groups: Vec<Group>,
    /// The groups before this one have no more moves.
    current: usize,
    initial_costs: Vec<f64>,
    usage: BTreeMap<BrokerId, Usage>,
    bytes_per_s: BTreeMap<BrokerId, u64>,
}

impl RebalancePlanner {
    pub(super) fn new(groups: Vec<Group>, usage: BTreeMap<BrokerId, Usage>, image: &Image) -> Self {
        let rate = |id| image.config_of(id).integer(ClusterSetting::ReplicaCopyRate);
        Self {
            current: 0,
            initial_costs: groups.iter().map(Group::cost).collect(),
            bytes_per_s: usage
                .keys()
                .map(|&id| (id, rate(id).unsigned_abs()))
                .collect(),
            groups,
            usage,
        }
    }

    /// See [`Group::sort_next`].
    pub(super) fn sort_next(&mut self) -> Option<usize> {
        self.groups.iter_mut().find_map(Group::sort_next)
    }

    /// Whether a broker is far enough from its fair share for an automatic rebalance, and a move would help. Consumes that move.
    pub(super) fn finds_imbalance(&mut self) -> bool {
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

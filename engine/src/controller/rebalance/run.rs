//! Performs the planned moves, a few at a time, as reassignments.
//!
//! Invariants:
//! 1. A partition has one move at a time, which starts only while all its replicas are voters on live brokers.
//! 2. A run leaves a quarter of `learners_max` to other replica changes.
//! 3. `total` is the sum of the finished, the active and the waiting moves.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use super::planner::is_gone;
use super::report::{RebalanceProgress, ReplicaMove};
use crate::controller::decisions::Decisions;
use crate::controller::moves::removal_record;
use crate::controller::placement::{Sizes, Usage};
use crate::controller::reassignment;
use crate::controller::view::View;
use crate::ids::{BrokerId, PartitionId};
use crate::invariants::{Checker, invariant_eq};
use crate::load::ClusterSizes;
use crate::metadata::{Partition, RebalanceState};
use crate::time::Monotonic;

/// The most concurrent moves to one broker.
const MOVES_PER_TARGET_MAX: usize = 16;

/// The waiting moves of each target that one pass examines.
const ATTEMPTS_PER_TARGET_MAX: usize = 4 * MOVES_PER_TARGET_MAX;

/// For the time left, the metadata changes of a move count as this many copied bytes.
const MOVE_OVERHEAD_BYTES: u64 = 64 << 10;

/// The time left follows the pace over this many size reports, so that it reflects a new rate limit.
const PACE_SAMPLES: usize = 20;

#[derive(Debug)]
struct ActiveMove {
    planned: ReplicaMove,
    /// When the last proposal counts as lost.
    retry_at: Monotonic,
    /// Whether the image has had the new replica.
    is_recorded: bool,
    copied_bytes: u64,
}

enum Outcome {
    Active,
    Finished,
    Waiting,
    GivenUp,
}

/// The moves of one rebalance.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// By target.
    waiting: BTreeMap<BrokerId, VecDeque<ReplicaMove>>,
    active: BTreeMap<PartitionId, ActiveMove>,
    /// The brokers that have run out of spare disk space.
    full: BTreeSet<BrokerId>,
    total: Usage,
    finished: Usage,
    /// The [`work`] that was done at recent times.
    pace: VecDeque<(Monotonic, u64)>,
}

fn work(usage: Usage) -> u64 {
    usage
        .bytes
        .saturating_add(usage.replicas.saturating_mul(MOVE_OVERHEAD_BYTES))
}

/// Whether two brokers have the same zone and pool.
fn are_peers(from: BrokerId, to: BrokerId, view: &View<'_>) -> bool {
    let place = |id| {
        view.image
            .broker(id)
            .map(|broker| (&broker.zone, &broker.pool))
    };
    from != to && place(from) == place(to)
}

impl Run {
    /// Takes over the moves in progress that a previous controller may have started.
    pub fn adopt(&mut self, sizes: &Sizes, view: &View<'_>) {
        let topics = view.image.topics().filter(|topic| !topic.is_retry_topic());
        for (id, partition) in topics.flat_map(|topic| topic.iter()) {
            let planned = partition.replicas.iter().find_map(|replica| {
                let source = partition.replica_of(replica.replaces?)?;
                let from = source.broker;
                let to = replica.broker;
                (are_peers(from, to, view) && !view.needs_successor(source)).then(|| ReplicaMove {
                    partition: id,
                    from,
                    to,
                    usage: sizes.of_partition(id),
                })
            });
            if !self.active.contains_key(&id)
                && let Some(planned) = planned
            {
                self.total.add(planned.usage);
                self.active.insert(
                    id,
                    ActiveMove {
                        planned,
                        retry_at: view.now,
                        is_recorded: true,
                        copied_bytes: 0,
                    },
                );
            }
        }
    }

    pub fn push(&mut self, planned: ReplicaMove) {
        self.total.add(planned.usage);
        self.waiting
            .entry(planned.to)
            .or_default()
            .push_back(planned);
    }

    pub fn clear_waiting(&mut self) {
        for planned in core::mem::take(&mut self.waiting).into_values().flatten() {
            self.total.subtract(planned.usage);
        }
    }

    /// Forgets the finished moves. Those still active after a cancellation count toward the next rebalance.
    pub fn reset_progress(&mut self) {
        self.total.subtract(core::mem::take(&mut self.finished));
        self.pace.clear();
    }

    pub fn is_finished(&self) -> bool {
        self.active.is_empty() && self.waiting.values().all(VecDeque::is_empty)
    }

    pub fn on_sizes(&mut self, sizes: &ClusterSizes, now: Monotonic) {
        let full = sizes
            .iter()
            .filter(|(_, report)| report.disk.spare_bytes == 0);
        self.full = full.map(|(id, _)| *id).collect();
        for log in sizes.values().flat_map(|report| &report.learners) {
            if let Some(active) = self.active.get_mut(&log.partition) {
                active.copied_bytes = log.bytes.min(active.planned.usage.bytes);
            }
        }
        if self.pace.len() == PACE_SAMPLES {
            self.pace.pop_front();
        }
        self.pace.push_back((now, work(self.done())));
    }

    fn done(&self) -> Usage {
        let copied = self.active.values().map(|active| active.copied_bytes);
        Usage {
            bytes: copied.fold(self.finished.bytes, u64::saturating_add),
            ..self.finished
        }
    }

    pub fn progress(
        &self,
        state: RebalanceState,
        waits_for: Option<BrokerId>,
    ) -> RebalanceProgress {
        let done = self.done();
        let samples = self.pace.front().zip(self.pace.back());
        let remaining_ms = samples.and_then(|((first_at, first), (last_at, last))| {
            let remaining = u128::from(work(self.total).saturating_sub(work(done)));
            let scaled = remaining * u128::from(last_at.ms_since(*first_at));
            u64::try_from(scaled.checked_div(last.saturating_sub(*first).into())?).ok()
        });
        RebalanceProgress {
            state,
            total: self.total,
            done,
            waits_for: if state == RebalanceState::Running {
                waits_for
            } else {
                None
            },
            copying: self.active.len() as u64,
            remaining_ms: if state == RebalanceState::Running {
                remaining_ms
            } else {
                None
            },
        }
    }

    /// Accounts for the moves that have ended, and withdraws those that should not continue.
    pub fn review(&mut self, view: &View<'_>, out: &mut Decisions<'_>) {
        self.active.retain(|_, active| {
            let planned = active.planned;
            match active.review(self.full.contains(&planned.to), view, out) {
                Outcome::Active => return true,
                Outcome::Finished => self.finished.add(planned.usage),
                Outcome::Waiting => self
                    .waiting
                    .entry(planned.to)
                    .or_default()
                    .push_back(planned),
                Outcome::GivenUp => self.total.subtract(planned.usage),
            }
            false
        });
    }

    /// Starts waiting moves. The targets get equal parts of the limit, so that all fill at once.
    pub fn start_moves<'a>(&mut self, view: &View<'a>, out: &mut Decisions<'a>) {
        self.waiting.retain(|_, queue| !queue.is_empty());
        let limit = view.settings.learners_max - view.settings.reserved_learners();
        let per_target = (limit / self.waiting.len().max(1)).clamp(1, MOVES_PER_TARGET_MAX);
        for (to, queue) in &mut self.waiting {
            let mut incoming = self
                .active
                .values()
                .filter(|active| active.planned.to == *to)
                .count();
            let mut attempts = queue.len().min(ATTEMPTS_PER_TARGET_MAX);
            while attempts > 0
                && incoming < per_target
                && self.active.len() < limit
                && out.has_spare_learners(view)
                && let Some(planned) = queue.pop_front()
            {
                attempts -= 1;
                let outcome = match view.image.partition(planned.partition) {
                    _ if self.active.contains_key(&planned.partition) => Outcome::Waiting,
                    Some(partition) if !self.full.contains(to) => {
                        start(planned, partition, view, out)
                    }
                    _ => Outcome::GivenUp,
                };
                match outcome {
                    Outcome::Active => {
                        incoming += 1;
                        let retry_at = view.now.plus_ms(view.settings.proposal_ms);
                        self.active.insert(
                            planned.partition,
                            ActiveMove {
                                planned,
                                retry_at,
                                is_recorded: false,
                                copied_bytes: 0,
                            },
                        );
                    }
                    Outcome::Finished => self.finished.add(planned.usage),
                    Outcome::Waiting => queue.push_back(planned),
                    Outcome::GivenUp => self.total.subtract(planned.usage),
                }
            }
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let active = self.active.values().map(|active| &active.planned);
        let mut replicas =
            self.finished.replicas + active.map(|planned| planned.usage.replicas).sum::<u64>();
        for queue in self.waiting.values() {
            replicas += checker
                .walk(queue)
                .map(|planned| planned.usage.replicas)
                .sum::<u64>();
        }
        invariant_eq!(3, self.total.replicas, replicas);
    }
}

fn start<'a>(
    planned: ReplicaMove,
    partition: &'a Partition,
    view: &View<'a>,
    out: &mut Decisions<'a>,
) -> Outcome {
    let ReplicaMove { from, to, .. } = planned;
    let mut brokers = partition
        .replicas
        .iter()
        .map(|replica| replica.broker)
        .chain([to]);
    if partition.pinned || brokers.clone().any(|broker| is_gone(broker, view)) {
        return Outcome::GivenUp;
    }
    if !view.is_settled(partition)
        || view.exclusion(to).is_some()
        || !brokers.all(|broker| view.is_live(broker))
    {
        return Outcome::Waiting;
    }
    if partition.replica_on(to).is_some() {
        return Outcome::Finished;
    }
    if partition.replica_on(from).is_none() || !are_peers(from, to, view) {
        return Outcome::GivenUp;
    }
    let brokers = partition.target_brokers().into_iter();
    let brokers = Vec::from_iter(brokers.map(|broker| if broker == from { to } else { broker }));
    let Ok(records) = reassignment::plan(planned.partition, &brokers, false, view, out) else {
        return Outcome::GivenUp;
    };
    out.propose(records);
    Outcome::Active
}

impl ActiveMove {
    fn review(
        &mut self,
        is_target_full: bool,
        view: &View<'_>,
        out: &mut Decisions<'_>,
    ) -> Outcome {
        let ReplicaMove {
            partition: id, to, ..
        } = self.planned;
        let Some(partition) = view
            .image
            .partition(id)
            .filter(|partition| !partition.pinned)
        else {
            return Outcome::GivenUp;
        };
        let Some(replica) = partition.replica_on(to) else {
            return if self.is_recorded {
                Outcome::GivenUp
            } else if view.now < self.retry_at {
                Outcome::Active
            } else {
                Outcome::Waiting
            };
        };
        if !core::mem::replace(&mut self.is_recorded, true) {
            self.retry_at = view.now;
        }
        let Some(source) = replica.replaces.and_then(|log| partition.replica_of(log)) else {
            return Outcome::Finished;
        };
        let should_stop = view.image.rebalance() == RebalanceState::Cancelled
            || is_target_full
            || is_gone(to, view);
        if should_stop && view.needs_successor(source) {
            // The copy has become a repair, which continues by itself.
            return Outcome::GivenUp;
        }
        if should_stop && !replica.votes.any() && self.retry_at <= view.now {
            self.retry_at = view.now.plus_ms(view.settings.proposal_ms);
            out.propose(vec![removal_record(id, replica)]);
        }
        Outcome::Active
    }
}

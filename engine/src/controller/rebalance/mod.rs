//! Evens out the replicas, the bytes and the load of the brokers of each zone and pool (`docs/load.md`).
//!
//! The metadata records only whether a rebalance is running. The controller plans it from the image and the sizes of the logs, so
//! a new controller plans the rest again.
//!
//! Invariants:
//! 1. A move starts only in [`RebalanceState::Running`], and stays within its zone and pool.
//! 2. A plan is based on reports of all live brokers, and is not made while a broker may be restarting.
//! 3. An automatic rebalance starts only after a lasting imbalance, during which the brokers did not change.
//! 4. No move of a pinned partition starts or is withdrawn. Only an operator removes pins.

mod group;
mod model;
mod planner;
mod report;
mod run;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use alloc::{format, vec};

pub use self::model::ModelBuilder;
use self::model::Pins;
pub use self::planner::RebalancePlanner;
use self::planner::{is_gone, participants};
pub use self::report::{RebalancePlan, RebalanceProgress, ReplicaMove, UsageChange};
use self::run::Run;
use super::decisions::Decisions;
use super::placement::Sizes;
use super::protocol::AdminCommand;
use super::view::View;
use crate::ids::BrokerId;
use crate::invariants::Checker;
use crate::load::{ClusterSizes, WINDOW_MS};
use crate::metadata::{Image, MetadataRecord, RebalanceState};
use crate::rejection::{DetailedRejection, Rejection};
use crate::time::Monotonic;

const PASS_INTERVAL_MS: u64 = 100;

/// The pause between two portions of a model.
const PORTION_INTERVAL_MS: u64 = 10;

/// Bounds the time for which planning delays the controller's other work.
const PLANNED_MOVES_PER_PASS_MAX: usize = 2_000;

/// Unless the brokers have changed, an imbalance must last this multiple of `balance_after_ms`, because it may be temporary.
const DRIFT_DELAY_FACTOR: u64 = 10;

/// The interval between size reports during a rebalance.
const PROGRESS_INTERVAL_MS: u64 = 1_000;

/// The interval between size reports grows by a millisecond per this many partitions.
const PARTITIONS_PER_INTERVAL_MS: u64 = 5;

/// The records with which an operator changes the state to `to`.
pub(super) fn change_state(image: &Image, to: RebalanceState) -> Vec<MetadataRecord> {
    let unpin = (to == RebalanceState::Running).then_some(MetadataRecord::PartitionsUnpinned);
    let from = image.rebalance();
    unpin
        .into_iter()
        .chain([MetadataRecord::RebalanceChanged { from, to }])
        .collect()
}

/// The record that pins the partition whose replicas `command` places, unless it is pinned already.
pub(super) fn missing_pin(image: &Image, command: &AdminCommand) -> Option<MetadataRecord> {
    let (AdminCommand::MoveReplica { partition, .. }
    | AdminCommand::AddReplica { partition, .. }
    | AdminCommand::Reassign { partition, .. }) = command
    else {
        return None;
    };
    let is_missing = !image.partition(*partition)?.pinned;
    is_missing.then_some(MetadataRecord::PartitionPinned(*partition))
}

/// A live broker without a report.
fn unreported(sizes: &ClusterSizes, view: &View<'_>) -> Option<BrokerId> {
    let mut brokers = view.image.brokers().map(|(id, _)| id);
    brokers.find(|id| view.is_live(*id) && !sizes.contains_key(id))
}

/// The controller's volatile state for rebalancing.
#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    /// The participants at the last report.
    brokers: BTreeSet<BrokerId>,
    /// Whether they have been even, or have had a plan.
    has_settled: bool,
    uneven_since: Option<Monotonic>,
    /// The model of the last report, until it is complete.
    model: Option<ModelBuilder>,
    /// Whether that report meets invariant 2. Otherwise the model only updates the [`Sizes`].
    may_plan: bool,
    /// Whether the current rebalance has a plan for `brokers`.
    is_planned: bool,
    /// An unfinished plan. Outside a rebalance, it only decides whether one starts.
    planner: Option<RebalancePlanner>,
    run: Run,
    /// Whether the moves of the previous controller have yet to be adopted.
    has_inherited_moves: bool,
    waits_for: Option<BrokerId>,
    next_pass: Option<Monotonic>,
}

impl Rebalancer {
    pub(super) fn new(image: &Image) -> Self {
        Self {
            has_inherited_moves: image.rebalance() == RebalanceState::Running,
            ..Self::default()
        }
    }

    pub(super) fn next_wake(&self) -> Option<Monotonic> {
        self.next_pass
    }

    pub(super) fn on_state_changed(&mut self, state: RebalanceState, now: Monotonic) {
        self.model = None;
        self.planner = None;
        self.is_planned = false;
        self.uneven_since = None;
        self.next_pass = Some(now);
        self.run.clear_waiting();
        if state == RebalanceState::Running {
            self.run.reset_progress();
        }
    }

    pub(super) fn on_sizes(&mut self, sizes: ClusterSizes, view: &View<'_>) {
        self.run.on_sizes(&sizes, view.now);
        let ids = || {
            view.image
                .brokers()
                .filter(|(_, broker)| !broker.is_cordoned())
                .map(|(id, _)| id)
        };
        let restarting =
            ids().find(|id| view.sessions.down_since(*id).is_some() && !is_gone(*id, view));
        let silent = unreported(&sizes, view);
        let missing = restarting.or(silent);
        self.waits_for = missing.or_else(|| ids().find(|id| view.exclusion(*id).is_some()));
        self.uneven_since.take_if(|_| restarting.is_some());
        self.next_pass.get_or_insert(view.now);
        if silent.is_some() {
            return;
        }
        let brokers = participants(view);
        if restarting.is_none() && brokers != self.brokers {
            self.brokers = brokers;
            self.model = None;
            // The model counts only the moves that have started.
            self.planner = None;
            self.run.clear_waiting();
            self.has_settled = false;
            self.is_planned = false;
            self.uneven_since = None;
        }
        if self.model.is_none() {
            self.may_plan = restarting.is_none();
            self.model = Some(ModelBuilder::new(sizes, Pins::Keep, view));
        }
    }

    fn on_model(&mut self, planner: RebalancePlanner, sizes: &Sizes, view: &View<'_>) {
        match view.image.rebalance() {
            RebalanceState::Running if !self.is_planned => {
                if core::mem::take(&mut self.has_inherited_moves) {
                    self.run.adopt(sizes, view);
                }
                self.run.clear_waiting();
                self.planner = Some(planner);
                self.is_planned = true;
                self.has_settled = true;
            }
            RebalanceState::Idle if view.settings.config.balance_replicas => {
                self.watch(planner, view)
            }
            _ => {}
        }
    }

    /// Starts a trial plan once the conditions of invariant 3 hold.
    fn watch(&mut self, mut planner: RebalancePlanner, view: &View<'_>) {
        // The replicas of such a broker will return or be replaced, which changes the balance.
        let is_changing = view.image.brokers().any(|(id, broker)| {
            broker.replica_count() > 0
                && (broker.is_decommissioning()
                    || !view.is_live(id)
                    || view.exclusion(id).is_some())
        });
        if is_changing {
            self.uneven_since = None;
            return;
        }
        if !planner.finds_imbalance() {
            self.uneven_since = None;
            self.has_settled = true;
            return;
        }
        let factor = if self.has_settled {
            DRIFT_DELAY_FACTOR
        } else {
            1
        };
        let since = *self.uneven_since.get_or_insert(view.now);
        if view.now.ms_since(since) >= view.settings.balance_after_ms.saturating_mul(factor) {
            self.planner.get_or_insert(planner);
        }
    }

    /// Builds the next portion of the model if a pass is due. Returns the sizes once it is complete.
    pub(super) fn advance_model(&mut self, view: &View<'_>) -> Option<Sizes> {
        if self.next_pass.is_none_or(|due| view.now < due) {
            return None;
        }
        let (planner, sizes) = self.model.take_if(|model| model.advance(view))?.finish();
        if self.may_plan {
            self.on_model(planner, &sizes, view);
        }
        Some(sizes)
    }

    pub(super) fn step<'a>(&mut self, view: &View<'a>, out: &mut Decisions<'a>) {
        if self.next_pass.take_if(|due| *due <= view.now).is_none() {
            return;
        }
        let from = view.image.rebalance();
        if from != RebalanceState::Running && core::mem::take(&mut self.has_inherited_moves) {
            self.run.adopt(&Sizes::default(), view);
        }
        self.run.review(view, out);
        let next_state = if from == RebalanceState::Running {
            self.advance_run(view, out).then_some(RebalanceState::Idle)
        } else {
            self.run.clear_waiting();
            self.advance_trial().then_some(RebalanceState::Running)
        };
        // The next report repeats a lost proposal.
        if let Some(to) = next_state {
            out.propose(vec![MetadataRecord::RebalanceChanged { from, to }]);
        }
        if self.model.is_some() {
            self.next_pass = Some(view.now.plus_ms(PORTION_INTERVAL_MS));
        } else if self.planner.is_some() || !self.run.is_finished() {
            self.next_pass = Some(view.now.plus_ms(PASS_INTERVAL_MS));
        }
    }

    /// Returns whether the rebalance is complete.
    fn advance_run<'a>(&mut self, view: &View<'a>, out: &mut Decisions<'a>) -> bool {
        if let Some(planner) = &mut self.planner {
            let moves = Vec::from_iter(planner.take(PLANNED_MOVES_PER_PASS_MAX));
            if moves.len() < PLANNED_MOVES_PER_PASS_MAX {
                self.planner = None;
            }
            moves.into_iter().for_each(|planned| self.run.push(planned));
        }
        self.run.start_moves(view, out);
        self.is_planned && self.planner.is_none() && self.run.is_finished()
    }

    /// Returns whether a rebalance should start.
    fn advance_trial(&mut self) -> bool {
        let Some(mut planner) = self.planner.take() else {
            return false;
        };
        let has_more = planner.nth(PLANNED_MOVES_PER_PASS_MAX).is_some();
        if planner.is_worthwhile() {
            return true;
        }
        if has_more {
            self.planner = Some(planner);
        } else {
            self.uneven_since = None;
            self.has_settled = true;
        }
        false
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        self.run.check_invariants(checker);
    }

    /// How often the controller needs the sizes of the logs at present, in milliseconds. `None` with a single broker.
    pub(super) fn sizes_interval_ms(&self, image: &Image) -> Option<u64> {
        let brokers = || {
            image
                .brokers()
                .map(|(_, broker)| broker)
                .filter(|broker| !broker.is_decommissioning())
        };
        let has_choice = brokers().count() > image.zone_count();
        let has_new_broker = image.brokers().any(|(id, broker)| {
            !broker.fenced && !broker.is_cordoned() && !self.brokers.contains(&id)
        });
        if has_choice && has_new_broker && self.waits_for.is_none() {
            return Some(PROGRESS_INTERVAL_MS);
        }
        let base_ms = match image.rebalance() {
            RebalanceState::Running if !self.is_planned && self.waits_for.is_none() => {
                return Some(PROGRESS_INTERVAL_MS);
            }
            RebalanceState::Running => PROGRESS_INTERVAL_MS,
            // Every new replica is checked against the model, even if no rebalance may start.
            RebalanceState::Idle | RebalanceState::Cancelled if image.brokers().count() > 1 => {
                WINDOW_MS
            }
            RebalanceState::Idle | RebalanceState::Cancelled => return None,
        };
        let partitions: u64 = brokers()
            .map(|broker| u64::from(broker.leader_count()))
            .sum();
        Some(base_ms + partitions / PARTITIONS_PER_INTERVAL_MS)
    }

    pub(super) fn progress(&self, image: &Image) -> RebalanceProgress {
        self.run.progress(image.rebalance(), self.waits_for)
    }
}

/// Starts the model for a dry run.
pub(super) fn dry_run_model(
    sizes: &ClusterSizes,
    view: &View<'_>,
) -> Result<ModelBuilder, DetailedRejection> {
    if let Some(broker) = unreported(sizes, view) {
        let detail = format!(
            "broker {broker} did not report the sizes of its logs; check `corelog cluster health` and retry"
        );
        return Err(DetailedRejection::new(Rejection::RequestTimedOut, detail));
    }
    let pins = match view.image.rebalance() {
        RebalanceState::Running => Pins::Keep,
        RebalanceState::Idle | RebalanceState::Cancelled => Pins::Ignore,
    };
    Ok(ModelBuilder::new(sizes.clone(), pins, view))
}

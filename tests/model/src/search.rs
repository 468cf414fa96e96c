//! Breadth-first search of the state space, within a time and memory budget.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Property};

use super::protocol::{Action, Bounds, Protocol};
use super::state::{State, Violation};

/// Resource limits for a search.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Time limit. Time during which the process is suspended does not count.
    pub seconds: u64,
    /// Maximum number of stored states. One million take about 100 MB.
    pub states: usize,
    /// Number of worker threads.
    pub threads: usize,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Number of distinct states reached.
    pub states: usize,
    /// Number of steps from the initial state to the farthest state.
    pub depth: usize,
    /// Elapsed time.
    pub seconds: f64,
    /// How the search ended.
    pub verdict: Verdict,
}

/// How a search ended.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// The invariants hold in every state within the bounds. Lists the coverage properties that
    /// were never reached; the result is meaningful only if the list is empty.
    Complete(Vec<&'static str>),
    /// The budget was exhausted before all states were visited. The result is inconclusive.
    Incomplete,
    /// An invariant is violated. Contains the counterexample and its final state.
    Violated(Violation, Vec<(State, Action)>, Box<State>),
    /// The search itself failed.
    Failed,
}

/// Adapts the protocol to the `stateright` checker.
struct CheckedModel {
    protocol: Protocol,
    /// Set when the budget is exhausted. States then have no successors, which ends the search.
    is_exhausted: AtomicBool,
}

/// Interval between budget checks.
const TICK: Duration = Duration::from_millis(5);

const SAFETY_PROPERTY: &str = "the invariants hold";

impl Model for CheckedModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.protocol.initial_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.is_exhausted.load(Ordering::Relaxed) {
            self.protocol.enabled_actions(state, actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.protocol.next_state(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let bounds = &self.protocol.bounds;
        let mut properties = vec![
            Property::always(SAFETY_PROPERTY, |_, state: &State| {
                state.violation.is_none()
            }),
            Property::sometimes("the last epoch fills the log", |model: &Self, state| {
                let Bounds {
                    epochs, batches, ..
                } = model.protocol.bounds;
                let last = state.committed.epoch_before(batches);
                state.committed.end() == batches && last == epochs
            }),
        ];
        if bounds.changes > 0 {
            properties.push(Property::sometimes(
                "the last change is established",
                |model: &Self, state| {
                    let bounds = &model.protocol.bounds;
                    let (_, pending) = model.protocol.voter_sets(state);
                    state.changes == bounds.changes && pending.is_none()
                },
            ));
        }
        if bounds.disk_losses > 0 {
            properties.push(Property::sometimes(
                "all permitted disk losses occur",
                |model: &Self, state: &State| state.losses == model.protocol.bounds.disk_losses,
            ));
        }
        properties
    }
}

/// Searches until an invariant is violated, all states are visited, or the budget is exhausted.
pub fn search(protocol: Protocol, budget: Budget) -> Outcome {
    let start = Instant::now();
    let checked_model = CheckedModel {
        protocol,
        is_exhausted: AtomicBool::new(false),
    };
    let mut checker = checked_model
        .checker()
        .threads(budget.threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs();
    let mut remaining = Duration::from_secs(budget.seconds);
    let handles = checker.handles();
    while handles.iter().any(|handle| !handle.is_finished()) {
        thread::sleep(TICK);
        remaining = remaining.saturating_sub(TICK);
        if remaining.is_zero() || checker.unique_state_count() > budget.states {
            checker.model().is_exhausted.store(true, Ordering::Relaxed);
        }
    }
    let has_failed = handles.into_iter().any(|handle| handle.join().is_err());
    let seconds = start.elapsed().as_secs_f64();
    // Clear the flag, because reconstructing a counterexample replays its actions.
    let is_exhausted = checker.model().is_exhausted.swap(false, Ordering::Relaxed);
    let mut discoveries = checker.discoveries();
    let verdict = if has_failed {
        Verdict::Failed
    } else if let Some(path) = discoveries.remove(SAFETY_PROPERTY) {
        let mut steps = path.into_vec();
        match steps.pop() {
            Some((last, _)) if let Some(violation) = last.violation => {
                let steps = steps.into_iter();
                let steps = steps.filter_map(|(state, action)| Some((state, action?)));
                Verdict::Violated(violation, steps.collect(), Box::new(last))
            }
            _ => Verdict::Failed,
        }
    } else if is_exhausted {
        Verdict::Incomplete
    } else {
        let properties = checker.model().properties();
        let names = properties.iter().map(|property| property.name);
        Verdict::Complete(
            names
                .filter(|name| *name != SAFETY_PROPERTY && !discoveries.contains_key(name))
                .collect(),
        )
    };
    Outcome {
        states: checker.unique_state_count(),
        depth: checker.max_depth().saturating_sub(1),
        seconds,
        verdict,
    }
}

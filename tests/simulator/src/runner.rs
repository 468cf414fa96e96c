//! Executes runs and formats the commands that replay them.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use clap::ValueEnum;
use corelog_engine::mutations::{Rule, holds};

use super::cluster::plan::{Mode, Plan};
use super::cluster::scenarios::Scenario;
use super::cluster::world::World;
use super::features::{Features, Selection};
use super::mutants::Mutant;
use super::rng::Rng;
use super::trace::Trace;
use super::violation::Violation;

/// The invariant that a panic in the engine or the virtual disk violates.
pub const INVARIANT_NO_PANIC: &str = "no assertion fails";

/// The cluster and the source of its requests and faults.
#[derive(Clone, Copy, Debug)]
pub enum Workload {
    /// A random run of one broker's logs and consumer groups, optionally with a fixed fault mode and a mutant.
    Standalone(Option<Mode>, Option<Mutant>),
    /// A random run of the logs and consumer groups of three or four brokers.
    Replicated(usize),
    /// A random run of one, three or four brokers with a random subset of all features.
    Combined(usize, Selection),
    /// A variant of a scenario. The seed determines unscripted choices such as latencies.
    Scenario(&'static Scenario, u64),
}

impl Scenario {
    /// Returns a workload for each variant.
    pub fn workloads(&'static self) -> impl Iterator<Item = Workload> {
        (0..self.variants).map(move |variant| Workload::Scenario(self, variant))
    }
}

/// The inputs of a run. Displays as the command that replays it, including the broken rule.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// The workload.
    pub workload: Workload,
    /// The seed of all random choices.
    pub seed: u64,
    /// Makes a random safety phase ten times as long.
    pub is_long: bool,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The first invariant violation, if any.
    pub violation: Option<Violation>,
    /// The features that the run enabled.
    pub features: Features,
    /// The events up to the violation or the end of the run.
    pub trace: Trace,
}

impl Run {
    /// Creates a run of normal length.
    pub fn new(workload: Workload, seed: u64) -> Self {
        Self {
            workload,
            seed,
            is_long: false,
        }
    }

    /// Executes both phases. The trace has lines only if `keep_trace` is set.
    pub fn execute(&self, keep_trace: bool) -> Outcome {
        self.execute_until(keep_trace, Arc::default())
    }

    /// Like [`Run::execute`], but ends with a violation as soon as `is_canceled` is set.
    pub fn execute_until(&self, keep_trace: bool, is_canceled: Arc<AtomicBool>) -> Outcome {
        let mut rng = Rng::new(self.seed);
        let mut plan = match self.workload {
            Workload::Standalone(mode, mutant) => {
                Plan::standalone(mode, &mut rng).with_mutant(mutant)
            }
            Workload::Replicated(brokers) => {
                // Gives each cluster size its own plans.
                rng = Rng::new(self.seed ^ ((brokers as u64) << 56));
                Plan::replicated(brokers, &mut rng)
            }
            Workload::Combined(brokers, selection) => {
                rng = Rng::new(self.seed ^ ((brokers as u64) << 48));
                Plan::combined(brokers, selection.choose(&mut rng), &mut rng)
            }
            Workload::Scenario(scenario, _) => (scenario.plan)(),
        };
        plan.steps *= if self.is_long { 10 } else { 1 };
        if self.seed % 8 == 7 && !matches!(self.workload, Workload::Scenario(..)) {
            plan.defer_logs(&mut rng);
        }
        if self.seed % 7 == 6 && !matches!(self.workload, Workload::Scenario(..)) {
            plan.use_drives(rng.pick(&[2, 3]));
        }
        let features = plan.features;
        let mut world = World::new(plan, rng, Trace::new(keep_trace));
        world.is_canceled = is_canceled;
        let result = catch_unwind(AssertUnwindSafe(|| {
            world.boot()?;
            if let Workload::Scenario(scenario, variant) = self.workload {
                (scenario.run)(&mut world, variant)?;
                return world.finish_scenario();
            }
            world.run()?;
            world.check_liveness()
        }));
        let result = result.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(Violation::new(INVARIANT_NO_PANIC, text.unwrap_or_default()))
        });
        Outcome {
            violation: result.err(),
            features,
            trace: world.trace,
        }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cargo run -p corelog-simulator --bin sim")?;
        match Rule::ALL.into_iter().find(|rule| !holds(*rule)) {
            Some(rule) => write!(f, " --features broken-rules -- --broken-rule {rule:?}")?,
            None => f.write_str(" --")?,
        }
        match self.workload {
            Workload::Standalone(mode, mutant) => {
                f.write_str(" --basic --brokers 1")?;
                if let Some(mode) = mode.and_then(|mode| mode.to_possible_value()) {
                    write!(f, " --mode {}", mode.get_name())?;
                }
                if let Some(mutant) = mutant.and_then(|mutant| mutant.to_possible_value()) {
                    write!(f, " --mutant {}", mutant.get_name())?;
                }
            }
            Workload::Replicated(brokers) => write!(f, " --basic --brokers {brokers}")?,
            Workload::Combined(brokers, Selection { required, excluded }) => {
                write!(f, " --brokers {brokers}")?;
                for (flag, features) in [("with", required), ("without", excluded)] {
                    if !features.is_empty() {
                        write!(f, " --{flag} {features}")?;
                    }
                }
            }
            Workload::Scenario(scenario, variant) => {
                write!(f, " --scenario {} --variant {variant}", scenario.name)?
            }
        }
        let long = if self.is_long { " --long" } else { "" };
        write!(f, "{long} --seed {} --trace", self.seed)
    }
}

/// Returns a run whose violation contains `expected`, and cancels the runs that are in progress then.
pub fn find_violation(runs: impl Iterator<Item = Run> + Send, expected: &str) -> Option<Run> {
    let is_found = Arc::new(AtomicBool::new(false));
    search(runs, None, |run| {
        let violation = run.execute_until(false, Arc::clone(&is_found)).violation?;
        let is_expected = violation.to_string().contains(expected);
        (is_expected && !is_found.swap(true, Ordering::Relaxed)).then_some(run)
    })
}

/// Calls `visit` for each run in parallel until it returns a value. `threads` defaults to the
/// number of CPUs.
pub fn search<T: Send + Sync>(
    runs: impl Iterator<Item = Run> + Send,
    threads: Option<usize>,
    visit: impl Fn(Run) -> Option<T> + Sync,
) -> Option<T> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let runs = Mutex::new(runs);
    let found = OnceLock::new();
    let next = || match found.get() {
        Some(_) => None,
        None => runs.lock().ok()?.next(),
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.unwrap_or(cpus).max(1) {
            scope.spawn(|| {
                if let Some(value) = std::iter::from_fn(next).find_map(&visit) {
                    let _ = found.set(value);
                }
            });
        }
    });
    found.into_inner()
}

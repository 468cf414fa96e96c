//! Scripted runs. They cover the "Replication" table in `docs/faults.md`, the schedules in
//! `docs/replication.md`, protocol mutations that random runs miss, manual recovery, and precisely
//! timed disk faults.
//!
//! Scenarios check the same invariants as random runs and end with a liveness phase.

pub mod control_rules;
pub mod disks;
pub mod faults;
pub mod operators;
pub mod producers;
pub mod rules;
pub mod schedules;
mod script;

pub use script::PublishHandle;

use super::plan::Plan;
use super::world::World;
use crate::sim::Outcome;
use crate::sim::rng::Rng;
use crate::sim::trace::Trace;
use crate::sim::violation::CheckResult;

/// A scripted run.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name accepted by `sim --scenario`.
    pub name: &'static str,
    /// The fault, rule or schedule under test.
    pub description: &'static str,
    /// Number of variants, which typically differ in the timing of a fault.
    pub variants: u64,
    /// Builds the initial configuration.
    pub plan: fn() -> Plan,
    /// Runs the given variant.
    pub run: fn(&mut World, u64) -> CheckResult,
}

/// All scenarios, grouped by module.
pub const SCENARIOS: &[&[Scenario]] = &[
    faults::SCENARIOS,
    schedules::SCENARIOS,
    rules::SCENARIOS,
    control_rules::SCENARIOS,
    operators::SCENARIOS,
    disks::SCENARIOS,
    producers::SCENARIOS,
];

/// Runs one variant of a scenario. `seed` determines unscripted choices such as latencies.
///
/// # Panics
/// If an engine assertion fails.
pub fn run(scenario: &Scenario, variant: u64, seed: u64, keep_trace: bool) -> Outcome {
    let plan = (scenario.plan)();
    let mut world = World::new(plan, Rng::new(seed), Trace::new(keep_trace));
    let result = world
        .boot()
        .and_then(|()| (scenario.run)(&mut world, variant))
        .and_then(|()| world.finish_scenario());
    Outcome {
        events: world.trace.events(),
        trace_hash: world.trace.hash(),
        violation: result.err(),
        trace: world.trace.lines().to_vec(),
    }
}

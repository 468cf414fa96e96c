//! Scripted runs. They cover bugs known from similar systems, difficult schedules of the replication
//! protocol, mutations that random runs miss, manual recovery, and precisely
//! timed disk faults.
//!
//! Scenarios check the same invariants as random runs and end with a liveness phase.

pub mod control_rules;
pub mod delivery;
pub mod disks;
pub mod drives;
pub mod failovers;
pub mod faults;
pub mod growth;
pub mod objects;
pub mod operators;
pub mod producers;
pub mod regions;
pub mod rebalance;
pub mod regressions;
pub mod restarts;
pub mod rules;
pub mod schedules;
mod script;
pub mod sickness;
pub mod support;
pub mod transactions;
pub mod weeks;

pub use script::PublishHandle;

use super::plan::Plan;
use super::world::World;
use crate::violation::CheckResult;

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
const SCENARIOS: &[&[Scenario]] = &[
    faults::SCENARIOS,
    schedules::SCENARIOS,
    rules::SCENARIOS,
    control_rules::SCENARIOS,
    operators::SCENARIOS,
    rebalance::SCENARIOS,
    disks::SCENARIOS,
    drives::SCENARIOS,
    sickness::SCENARIOS,
    producers::SCENARIOS,
    growth::SCENARIOS,
    failovers::SCENARIOS,
    support::SCENARIOS,
    objects::SCENARIOS,
    transactions::SCENARIOS,
    delivery::SCENARIOS,
    weeks::SCENARIOS,
    regions::SCENARIOS,
    restarts::SCENARIOS,
    regressions::SCENARIOS,
];

/// Returns all scenarios.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter().copied().flatten()
}

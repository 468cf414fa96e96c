//! Runs where each step is written down: one for each row of "Replication" in `docs/FAULTS.md`, one for each
//! schedule at the end of `docs/REPLICATION.md`, one for each rule whose loss random runs do not notice, what operators
//! do where nothing goes on by itself, and what disks do at the worst moment.
//!
//! All rules of a random run are held here, too; at the end everything has to come right.

pub mod control_rules;
pub mod disks;
pub mod faults;
pub mod operators;
pub mod producers;
pub mod rules;
pub mod schedules;
mod script;

pub use script::Sending;

use super::plan::Plan;
use super::world::World;
use crate::sim::Outcome;
use crate::sim::chance::Chance;
use crate::sim::trace::Trace;
use crate::sim::violation::Checked;

/// One run that is written down.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// What it is made for: a row or a schedule.
    pub about: &'static str,
    /// In how many ways it can go: at which step something happens.
    pub variants: u64,
    /// What it begins with.
    pub plan: fn() -> Plan,
    /// What happens, in that variant.
    pub play: fn(&mut World, u64) -> Checked,
}

/// All of them.
pub const SCENARIOS: &[&[Scenario]] = &[
    faults::SCENARIOS,
    schedules::SCENARIOS,
    rules::SCENARIOS,
    control_rules::SCENARIOS,
    operators::SCENARIOS,
    disks::SCENARIOS,
    producers::SCENARIOS,
];

/// Plays one variant of a scenario. `seed` decides what is not written down: how long things take.
///
/// # Panics
/// If the engine does.
pub fn play(scenario: &Scenario, variant: u64, seed: u64, keeps_trace: bool) -> Outcome {
    let plan = (scenario.plan)();
    let mut world = World::new(plan, Chance::new(seed), Trace::new(keeps_trace));
    let played = world
        .boot()
        .and_then(|()| (scenario.play)(&mut world, variant))
        .and_then(|()| world.end_well());
    Outcome {
        events: world.trace.events(),
        trace_hash: world.trace.hash(),
        violation: played.err(),
        trace: world.trace.lines().to_vec(),
    }
}

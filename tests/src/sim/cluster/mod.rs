//! Deterministic cluster simulator. Runs the real core states and controllers of three or four
//! brokers on virtual disks, clocks and a virtual network. The seed determines the workload and the
//! faults. Only metadata consensus is replaced by a model ([`consensus`]).
//!
//! A run has two phases. The safety phase injects [`faults`]:
//!
//! - process kills between any two effects, and power loss;
//! - lost, delayed, duplicated and reordered messages, and one-way or two-way network partitions;
//! - stalled, full, failing, corrupted and wiped disks;
//! - clock steps and drift;
//! - controller failovers that leave a stale controller, leadership transfers and replica moves.
//!
//! Faults never destroy data that a healthy majority needs ([`fault_budget`]). In the [`liveness`]
//! phase faults stop, one broker may stay down permanently, and the cluster must recover in bounded
//! time.
//!
//! The invariants are listed in [`invariants`], which inspects replicas after every step, and in
//! [`crate::sim::ledger`], which checks responses to clients.
//!
//! [`scenarios`] are scripted runs.
//!
//! Runs are reproducible: the same seed produces the same [`Outcome::trace_hash`].

pub mod requests;
pub mod broker;
mod clients;
pub mod consensus;
mod control_plane;
pub mod fault_budget;
mod trace_format;
mod liveness;
mod groups;
pub mod known_seeds;
pub mod faults;
pub mod network;
pub mod plan;
mod process;
mod producers;
mod consumers;
pub mod scenarios;
pub mod log_inspection;
mod bootstrap;
pub mod invariants;
pub mod world;

use plan::{Options, Plan};
use world::World;

pub use crate::sim::Outcome;
use crate::sim::rng::Rng;
use crate::sim::trace::Trace;

/// Runs one seed.
///
/// # Panics
/// If an engine assertion fails.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut rng = Rng::new(seed);
    let plan = Plan::new(options, &mut rng);
    let mut world = World::new(plan, rng, Trace::new(options.keep_trace));
    let result = world.boot().and_then(|()| world.run());
    let violation = result.and_then(|()| world.check_liveness()).err();
    Outcome {
        events: world.trace.events(),
        trace_hash: world.trace.hash(),
        violation,
        trace: world.trace.lines().to_vec(),
    }
}

//! Deterministic single-broker simulator. Runs the real core state with a virtual clock, a virtual
//! disk and a stub control plane. The seed determines the workload, crashes and faults.
//!
//! A run has two phases. The safety phase kills the process between any two effects, tears and
//! reorders writes, fails disk requests, fills the disk, steps the clock, and deletes and recreates
//! topics. Media mode adds bit flips and lost or misdirected writes. In the liveness phase faults
//! stop, and the broker must recover in bounded time.
//!
//! The invariants are listed in [`ledger`] and [`group_ledger`]. A partition affected by a media
//! fault may lose data, reject requests or stop, but must never serve data that was not published
//! to it. All other partitions must satisfy every invariant.
//!
//! Runs are reproducible: the same seed produces the same [`Outcome::trace_hash`].

mod pending;
pub mod batches;
pub mod cluster;
pub mod rng;
mod clients;
pub mod control_plane;
pub(crate) mod trace_format;
pub mod disk;
mod liveness;
pub mod faults;
pub mod group_ledger;
pub mod known_seeds;
pub mod ledger;
mod groups;
pub mod plan;
pub(crate) mod producer_state;
mod producers;
mod consumers;
pub mod mutants;
pub mod trace;
pub mod violation;
pub mod world;

use std::ops::RangeInclusive;

use plan::{Options, Plan};
use rng::Rng;
use trace::Trace;
use violation::Violation;
use world::World;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// Number of core steps.
    pub events: u64,
    /// Hash of the trace. Identical runs have the same hash.
    pub trace_hash: u64,
    /// The first invariant violation, if any.
    pub violation: Option<Violation>,
    /// The trace lines. Empty unless requested.
    pub trace: Vec<String>,
}

impl Outcome {
    /// Asserts that the run violated no invariant.
    ///
    /// # Panics
    /// If the run has a violation.
    pub fn assert_no_violation(&self, seed: u64, context: &str) {
        let violation = self.violation.as_ref().map(ToString::to_string);
        assert_eq!(violation, None, "seed {seed} ({context})");
    }
}

/// Asserts that a simulator is deterministic. `run` must keep the trace lines.
///
/// # Panics
/// If a seed produces two different traces, runs 100 steps or fewer, or produces the same trace as
/// the next seed.
pub fn assert_deterministic(seeds: RangeInclusive<u64>, run: impl Fn(u64) -> Outcome) {
    for seed in seeds {
        let (first, second) = (run(seed), run(seed));
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert!(first.events > 100, "seed {seed} ran too few steps");
        let other = run(seed + 1);
        assert_ne!(
            first.trace_hash, other.trace_hash,
            "consecutive seeds produced the same trace"
        );
    }
}

/// Runs one seed.
///
/// # Panics
/// If an engine assertion fails.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut rng = Rng::new(seed);
    let plan = Plan::new(options, &mut rng);
    let mut world = World::new(plan, rng, Trace::new(options.keep_trace));
    let violation = world.run().and_then(|()| world.check_liveness()).err();
    Outcome {
        events: world.trace.events(),
        trace_hash: world.trace.hash(),
        violation,
        trace: world.trace.lines().to_vec(),
    }
}

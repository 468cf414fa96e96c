//! Checks the engine's invariants in the single-broker simulator, and that the simulator is
//! deterministic and detects mutants.

use corelog_tests::sim;
use corelog_tests::sim::known_seeds::KNOWN_SEEDS;
use corelog_tests::sim::mutants::Mutant;
use corelog_tests::sim::plan::Options;

#[test]
fn same_seed_produces_same_trace() {
    let options = Options {
        keep_trace: true,
        ..Options::default()
    };
    sim::assert_deterministic(1..=6, |seed| sim::run(seed, &options));
}

#[test]
fn regression_seeds_pass() {
    for (seed, description) in KNOWN_SEEDS {
        sim::run(*seed, &Options::default()).assert_no_violation(*seed, description);
    }
}

#[test]
fn first_fifty_seeds_pass() {
    for seed in 1..=50 {
        sim::run(seed, &Options::default()).assert_no_violation(seed, "seed sweep");
    }
}

#[test]
fn every_mutant_is_detected() {
    // Leaves a margin: every mutant has been detected within 8 seeds.
    const SEEDS_MAX: u64 = 24;
    for mutant in Mutant::ALL {
        let options = Options {
            mutant: Some(mutant),
            ..Options::default()
        };
        let is_detected = (1..=SEEDS_MAX).any(|seed| sim::run(seed, &options).violation.is_some());
        assert!(
            is_detected,
            "mutant {mutant:?} was not detected in {SEEDS_MAX} seeds"
        );
    }
}

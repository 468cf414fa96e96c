//! Checks the replication invariants and the determinism of the cluster simulator.

use corelog_tests::sim;
use corelog_tests::sim::cluster;
use corelog_tests::sim::cluster::known_seeds::KNOWN_SEEDS;
use corelog_tests::sim::cluster::plan::Options;
use corelog_tests::sim::cluster::scenarios::{self, SCENARIOS};

#[test]
fn same_seed_produces_same_trace() {
    let options = Options {
        keep_trace: true,
        ..Options::default()
    };
    sim::assert_deterministic(1..=4, |seed| cluster::run(seed, &options));
}

#[test]
fn regression_seeds_pass() {
    for (seed, description) in KNOWN_SEEDS {
        cluster::run(*seed, &Options::default()).assert_no_violation(*seed, description);
    }
}

#[test]
fn all_scenario_variants_pass() {
    let is_long = std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1");
    let seeds = if is_long { 10 } else { 1 };
    let mut violations = Vec::new();
    for scenario in SCENARIOS.iter().copied().flatten() {
        for variant in 0..scenario.variants {
            for seed in 1..=seeds {
                let run = || scenarios::run(scenario, variant, seed, false).violation;
                match std::panic::catch_unwind(run) {
                    Ok(None) => {}
                    Ok(Some(violation)) => violations.push(format!(
                        "{}, variant {variant}, seed {seed}: {violation}",
                        scenario.name
                    )),
                    Err(_) => violations.push(format!(
                        "{}, variant {variant}, seed {seed}: panicked",
                        scenario.name
                    )),
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

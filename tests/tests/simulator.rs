//! Seed sweeps, scenarios and mutants of the simulator. `CORELOG_LONG=1` selects the long sweeps.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Mutex;

use clap::ValueEnum;
use corelog_tests::sim::cluster::plan::Mode;
use corelog_tests::sim::cluster::scenarios::{self, Scenario};
use corelog_tests::sim::mutants::Mutant;
use corelog_tests::sim::{INVARIANT_NO_PANIC, Run, Workload, search};

/// The simulator makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const STANDALONE: Workload = Workload::Standalone(None, None);

/// Returns the situations that the runs reached.
fn sweep(workloads: &[Workload], seeds: u64, long_seeds: u64) -> BTreeSet<&'static str> {
    let coverage = Mutex::new(BTreeSet::new());
    let is_long = std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1");
    let seeds = 1..=if is_long { long_seeds } else { seeds };
    let runs = seeds.flat_map(|seed| workloads.iter().map(move |it| Run::new(*it, seed)));
    let failure = search(runs, None, |run| {
        let outcome = run.execute(false);
        coverage.lock().unwrap().extend(outcome.trace.coverage());
        Some(format!("{}\nreplay: {run}", outcome.violation?))
    });
    assert!(failure.is_none(), "{}", failure.unwrap_or_default());
    coverage.into_inner().unwrap()
}

/// The part of the sweeps that `./test quick` runs.
#[test]
fn first_seeds_of_every_workload_pass() {
    let workloads = [
        STANDALONE,
        Workload::Replicated(3),
        Workload::Delivery(3),
        Workload::Cutovers(3),
        Workload::Objects(3),
        Workload::Transactions(3),
    ];
    sweep(&workloads, 5, 5);
}

#[test]
fn one_broker_survives_random_faults() {
    sweep(&[STANDALONE], 2_000, 200_000);
}

#[test]
fn three_brokers_survive_random_faults() {
    let coverage = sweep(&[Workload::Replicated(3)], 900, 50_000);
    let mut missing = vec!["move between cores", "step with several events"];
    missing.retain(|situation| !coverage.contains(situation));
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

#[test]
fn four_brokers_survive_random_faults() {
    sweep(&[Workload::Replicated(4)], 900, 50_000);
}

#[test]
fn share_groups_survive_random_faults() {
    let coverage = sweep(&[1, 3, 4].map(Workload::Delivery), 60, 5_000);
    let mut missing = vec![
        "dead-letter",
        "converge-by-version",
        "pause-key",
        "pause-partition",
        "local source",
        "remote source",
        "delayed message",
        "expired message",
        "retry after retention",
        "isolated delivery",
        "ended session",
        "lease limit",
        "stale receipt",
        "duplicate settlement",
        "unknown settlement",
        "settlement under disk pressure",
        "skip",
        "skip of a leased message",
        "reset",
        "redriven delivery",
        "repeated redrive",
        "resumed redrive",
        "shadow delivery",
        "dead letter after a redrive",
        "duplicate dead-letter publish",
        "unavailable dead-letter topic",
        "recreated dead-letter topic",
        "dead-letter rate limit",
        "state limit",
        "source rescan",
        "replay from a snapshot",
    ];
    missing.retain(|situation| !coverage.contains(situation));
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

#[test]
fn cutovers_keep_key_order_despite_random_faults() {
    let coverage = sweep(&[1, 3, 4].map(Workload::Cutovers), 20, 5_000);
    let mut missing = vec![
        "repeated cutover",
        "moved slot",
        "rejected moved key",
        "draining",
        "delivery of a moved key",
        "assignment of an added partition",
    ];
    missing.retain(|situation| !coverage.contains(situation));
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

#[test]
fn object_storage_survives_random_faults() {
    let coverage = sweep(&[1, 3, 4].map(Workload::Objects), 40, 5_000);
    let mut missing = vec![
        "store outage",
        "effect after a failure",
        "damaged write",
        "failed upload or sweep",
        "proposal of a deposed leader",
        "manifest with pages",
        "remote read",
        "remote timestamp lookup",
        "remote retention",
        "DeleteRecords in the remote tier",
        "DeleteRecords inside a batch",
        "tiering enabled",
        "tiering disabled",
        "recreated topic",
        "purged topic",
        "deleted orphan",
        "listing with several pages",
        "scrubbed segment",
        "streamed upload",
        "late upload",
        "rejected upload",
        "expired session",
        "published payload",
        "payload lookup",
        "dead letter with a payload",
        "payload delivered after retention",
        "deleted payload",
    ];
    missing.retain(|situation| !coverage.contains(situation));
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

#[test]
fn transactions_and_compaction_survive_random_faults() {
    let coverage = sweep(&[1, 3, 4].map(Workload::Transactions), 30, 5_000);
    let mut missing = vec![
        "commit with protocol 1",
        "commit with protocol 2",
        "abort with protocol 1",
        "abort with protocol 2",
        "transaction timeout",
        "abort by a successor",
        "rejected commit",
        "illegal transition",
        "fenced request",
        "write of a zombie",
        "committed offset",
        "pending offset",
        "offsets of a stale generation",
        "repeated marker",
        "duplicate marker",
        "marker without records",
        "hidden aborted batch on a follower",
        "hidden aborted batch in the remote tier",
        "removed superseded record",
        "removed aborted record",
        "removed tombstone",
        "removed marker",
        "full key map",
        "failed compaction",
        "crash during a rewrite",
        "crash during a swap",
        "copy of a compacted log",
        "repair of a compacted log",
        "retry after compaction",
    ];
    missing.retain(|situation| !coverage.contains(situation));
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

#[test]
fn all_scenario_variants_pass() {
    let workloads: Vec<Workload> = scenarios::all().flat_map(Scenario::workloads).collect();
    sweep(&workloads, 1, 10);
}

#[test]
fn every_mutant_is_detected() {
    // The subtlest mutants are detected by about one seed in twelve.
    const SEEDS_MAX: u64 = 120;
    let mut survivors = Mutant::value_variants().to_vec();
    survivors.retain(|mutant| {
        let workload = Workload::Standalone(None, Some(*mutant));
        let detection = (1..=SEEDS_MAX).find_map(|seed| {
            let invariant = Run::new(workload, seed).execute(false).violation?.invariant;
            (invariant != INVARIANT_NO_PANIC).then_some((seed, invariant))
        });
        println!("{mutant:?}: {detection:?}");
        detection.is_none()
    });
    assert_eq!(survivors, [], "not detected in {SEEDS_MAX} seeds");
}

#[test]
fn same_seed_produces_same_trace() {
    for workload in [
        STANDALONE,
        Workload::Replicated(3),
        Workload::Replicated(4),
        Workload::Delivery(3),
        Workload::Cutovers(3),
        Workload::Objects(3),
        Workload::Transactions(3),
    ] {
        let mut previous_hash = 0;
        for seed in 1..=6 {
            let run = Run::new(workload, seed);
            let (first, second) = (run.execute(true).trace, run.execute(true).trace);
            assert_eq!(first.lines(), second.lines(), "{run}");
            assert_eq!(first.hash(), second.hash(), "{run}");
            assert!(first.events() > 100, "too few steps: {run}");
            assert_ne!(first.hash(), previous_hash, "the seed is ignored: {run}");
            previous_hash = first.hash();
        }
    }
}

#[test]
fn replay_command_reproduces_the_trace() {
    for workload in [
        Workload::Standalone(Some(Mode::Crash), Some(Mutant::LostTick)),
        Workload::Standalone(Some(Mode::Media), None),
        Workload::Delivery(1),
        Workload::Cutovers(1),
        Workload::Objects(1),
        Workload::Transactions(1),
        Workload::Replicated(4),
        scenarios::all()
            .flat_map(Scenario::workloads)
            .last()
            .unwrap(),
    ] {
        let run = Run::new(workload, 7);
        let command = run.to_string();
        let arguments = command.split_once(" -- ").unwrap().1.split(' ');
        let output = Command::new(env!("CARGO_BIN_EXE_sim"))
            .args(arguments)
            .output();
        let expected = run.execute(true).trace.lines().join("\n");
        assert!(
            output.unwrap().stdout.starts_with(expected.as_bytes()),
            "{run}"
        );
    }
}

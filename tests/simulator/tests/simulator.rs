//! Seed sweeps, scenarios and mutants of the simulator. The long sweeps use the `sim` program.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::process::Command;
use std::sync::{Arc, Mutex};

use clap::ValueEnum;
use corelog_simulator::cluster::plan::Mode;
use corelog_simulator::cluster::scenarios::{self, Scenario};
use corelog_simulator::features::{Feature, PairCoverage, Selection};
use corelog_simulator::mutants::Mutant;
use corelog_simulator::{Run, Workload, find_violation, search};

/// The simulator makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const STANDALONE: Workload = Workload::Standalone(None, None);

/// Situations that the runs with combined features must reach, and the features that lead to them.
struct Area {
    required: &'static [Feature],
    optional: &'static [Feature],
    situations: &'static [&'static str],
}

const AREAS: &[Area] = &[
    Area {
        required: &[Feature::ShareGroups],
        optional: &[Feature::Delays, Feature::Retention],
        situations: &[
            "local source",
            "remote source",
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
            "skip by offset",
            "paused group",
            "redrive of a continued key",
            "skip of a leased message",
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
            "repeated source read",
            "lane",
            "run",
            "outage",
            "replay from a snapshot",
        ],
    },
    Area {
        required: &[Feature::Growth],
        optional: &[Feature::ShareGroups, Feature::ConsumerGroups],
        situations: &[
            "growth without a cutover",
            "repeated cutover",
            "conflicting partitioner",
            "partitioner other than murmur2",
            "group that commits its last record",
            "group that starts at the end",
            "start at the end after a failover",
            "moved slot",
            "rejected moved key",
            "draining",
            "upgrade",
            "held key",
            "delivery of a moved key",
            "assignment of an added partition",
        ],
    },
    Area {
        required: &[Feature::Deduplication, Feature::Growth],
        optional: &[],
        situations: &["repetition of a moved key", "retry of a repetition"],
    },
    Area {
        required: &[Feature::ConsumerGroups],
        optional: &[],
        situations: &[
            "migration to a consumer group",
            "migration to a classic group",
        ],
    },
    Area {
        required: &[Feature::Tiering],
        optional: &[
            Feature::Retention,
            Feature::DeleteRecords,
            Feature::SettingChanges,
        ],
        situations: &[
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
        ],
    },
    Area {
        required: &[Feature::Payloads],
        optional: &[
            Feature::ShareGroups,
            Feature::Delays,
            Feature::Retention,
            Feature::Compaction,
        ],
        situations: &[
            "streamed upload",
            "late upload",
            "rejected upload",
            "expired session",
            "published payload",
            "payload lookup",
            "dead letter with a payload",
            "payload delivered after retention",
            "deleted payload",
            "deleted payload of a compacted topic",
        ],
    },
    Area {
        required: &[Feature::Transactions],
        optional: &[Feature::ConsumerGroups, Feature::Growth, Feature::Tiering],
        situations: &[
            "abort after a rejected write",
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
        ],
    },
    Area {
        required: &[Feature::SettingChanges, Feature::ShareGroups],
        optional: &[Feature::Compaction, Feature::Growth],
        situations: &[
            "changed contract",
            "changed contract of a share group",
            "order change",
            "delivery in a stricter order",
            "compaction enabled",
            "compaction disabled",
        ],
    },
    Area {
        required: &[Feature::Compaction, Feature::Transactions],
        optional: &[],
        situations: &[
            "removed superseded record",
            "removed aborted record",
            "removed tombstone",
            "removed marker",
            "full key map",
            "failed compaction",
            "crash during a rewrite",
            "crash during a swap",
            "copy of a compacted log",
            "retry after compaction",
        ],
    },
];

/// What the runs of a sweep have reached.
#[derive(Default)]
struct Coverage {
    situations: BTreeSet<&'static str>,
    pairs: PairCoverage,
}

impl Coverage {
    /// Runs each workload with each seed, and panics at the first violation.
    fn add(&mut self, workloads: &[Workload], seeds: RangeInclusive<u64>) {
        let coverage = Mutex::new(self);
        let runs = seeds.flat_map(|seed| {
            workloads
                .iter()
                .map(move |workload| Run::new(*workload, seed))
        });
        let failure = search(runs, None, |run| {
            let outcome = run.execute(false);
            let mut coverage = coverage.lock().unwrap();
            coverage.situations.extend(outcome.trace.coverage());
            coverage.pairs.add(outcome.trace.reached());
            Some(format!(
                "{:?}: {}\nreplay: {run}",
                outcome.features, outcome.violation?
            ))
        });
        assert!(failure.is_none(), "{}", failure.unwrap_or_default());
    }

    /// The features to force for each missing pair, and for each area with a missing situation.
    fn remedies(&self) -> Vec<Selection> {
        let mut selections = Vec::new();
        for pair in self.pairs.missing() {
            let mut selection = Selection::with(&pair);
            if selection.required.has_any(&Feature::CONTRACTS) {
                selection.required.insert(Feature::ShareGroups);
            }
            selections.push(selection.and_at_most(&[]));
        }
        for area in AREAS {
            if self.missing_in(area).next().is_some() {
                selections.push(Selection::with(area.required).and_at_most(area.optional));
            }
        }
        selections
    }

    fn missing_in(&self, area: &Area) -> impl Iterator<Item = &'static str> {
        let situations = area.situations.iter().copied();
        situations.filter(|situation| !self.situations.contains(situation))
    }
}

fn combined(brokers: usize) -> Workload {
    Workload::Combined(brokers, Selection::default())
}

/// Returns the situations that the runs reached.
fn sweep(workloads: &[Workload], seeds: u64) -> BTreeSet<&'static str> {
    let mut coverage = Coverage::default();
    coverage.add(workloads, 1..=seeds);
    coverage.situations
}

/// All of `seeds` with `CORELOG_LONG=1`, and otherwise a tenth.
fn scaled(seeds: u64) -> u64 {
    let is_long = std::env::var("CORELOG_LONG").is_ok_and(|long| long == "1");
    if is_long { seeds } else { seeds / 10 }
}

/// The part of the sweeps that `./test quick` runs.
#[test]
fn first_seeds_of_every_workload_pass() {
    sweep(&[STANDALONE, Workload::Replicated(3)], 5);
    sweep(&[combined(3)], 6);
}

#[test]
fn one_broker_survives_random_faults() {
    sweep(&[STANDALONE], scaled(1_000));
}

/// Further seeds run while a rare situation is missing.
#[test]
fn three_brokers_survive_random_faults() {
    const SEEDS_MAX: u64 = 900;
    const SEEDS_PER_ROUND: u64 = 30;
    let mut coverage = Coverage::default();
    let mut missing = vec!["move between cores", "step with several events"];
    let mut seeds = 0;
    while seeds < scaled(SEEDS_MAX) || (seeds < SEEDS_MAX && !missing.is_empty()) {
        let round = seeds + 1..=seeds + SEEDS_PER_ROUND;
        coverage.add(&[Workload::Replicated(3)], round);
        missing.retain(|situation| !coverage.situations.contains(situation));
        seeds += SEEDS_PER_ROUND;
    }
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

#[test]
fn four_brokers_survive_random_faults() {
    sweep(&[Workload::Replicated(4)], scaled(300));
}

/// After the seeds with random features, further ones force those of the pairs and situations that are missing.
#[test]
fn combined_features_survive_random_faults() {
    const FORCED_SEEDS_MAX: u64 = 300;
    let mut coverage = Coverage::default();
    coverage.add(&[1, 3, 4].map(combined), 1..=24);
    for seed in 1..=FORCED_SEEDS_MAX {
        let remedies = coverage.remedies().into_iter();
        let workloads = remedies
            .flat_map(|selection| [1, 3].map(|brokers| Workload::Combined(brokers, selection)));
        coverage.add(&Vec::from_iter(workloads), seed..=seed);
    }
    println!("{}", coverage.pairs);
    let pairs = coverage.pairs.missing();
    let situations = Vec::from_iter(AREAS.iter().flat_map(|area| coverage.missing_in(area)));
    assert!(
        pairs.is_empty() && situations.is_empty(),
        "no run reached {pairs:?} and {situations:?}"
    );
}

#[test]
fn all_scenario_variants_pass() {
    let workloads: Vec<Workload> = scenarios::all().flat_map(Scenario::workloads).collect();
    let coverage = sweep(&workloads, 1);
    // Only about one random run in a hundred reaches this.
    assert!(coverage.contains("repair of a compacted log"));
}

/// Further seeds run while a situation is missing.
#[test]
fn groups_lose_nothing_over_weeks() {
    const SEEDS_MAX: u64 = 30;
    let weeks = scenarios::all().filter(|scenario| scenario.name.starts_with("weeks-"));
    let workloads = Vec::from_iter(weeks.flat_map(Scenario::workloads));
    let mut coverage = Coverage::default();
    let mut missing = vec![
        "group that gives way",
        "unread messages beyond the retention of offsets",
        "growth over weeks",
        "publish refused for held data",
        "stall for disk space",
    ];
    for seed in 1..=SEEDS_MAX {
        if seed <= scaled(SEEDS_MAX) || !missing.is_empty() {
            coverage.add(&workloads, seed..=seed);
            missing.retain(|situation| !coverage.situations.contains(situation));
        }
    }
    assert!(missing.is_empty(), "no run reached {missing:?}");
}

/// The invariant that a mutant must violate.
fn broken_invariant(mutant: Mutant) -> &'static str {
    match mutant {
        Mutant::LostSegmentWrite
        | Mutant::UnsyncedWrite
        | Mutant::IgnoredIoError
        | Mutant::ExtraSegmentRemoval
        | Mutant::MisdirectedWrite
        | Mutant::OverlappingPreallocation => "a replica has all batches below its high watermark",
        Mutant::LostStateWrite | Mutant::UnsyncedDirectory | Mutant::IncompleteListing => {
            "a log stops only after a disk fault"
        }
        Mutant::TornReplace | Mutant::EmptyProducerSnapshot => {
            "producer state is rebuilt only after a disk fault"
        }
        Mutant::SkippedTruncation => "a sealed segment contains only complete batches",
        Mutant::CorruptRead => "a read returns a storage error only after a disk fault",
        Mutant::LostCompletion | Mutant::LostTick | Mutant::NonMonotonicClock => {
            "a healthy majority recovers in bounded time"
        }
        Mutant::EarlyAcknowledgment => "an offset is assigned only once",
        Mutant::FetchGap => "offsets are contiguous",
        Mutant::ReusedEpoch => "at most one incarnation leads an epoch",
    }
}

#[test]
fn every_mutant_is_detected() {
    const SEEDS_MAX: u64 = 120;
    let mut survivors = Mutant::value_variants().to_vec();
    survivors.retain(|mutant| {
        // Media faults would excuse some of the violations.
        let workload = Workload::Standalone(Some(Mode::Crash), Some(*mutant));
        let runs = (1..=SEEDS_MAX).map(|seed| Run::new(workload, seed));
        let found = find_violation(runs, broken_invariant(*mutant));
        found.inspect(|run| println!("detected by {run}")).is_none()
    });
    assert_eq!(survivors, [], "not detected in {SEEDS_MAX} seeds");
}

#[test]
fn canceled_run_ends_early() {
    let outcome = Run::new(combined(3), 1).execute_until(false, Arc::new(true.into()));
    assert_eq!(
        outcome.violation.unwrap().invariant,
        "the run is not canceled"
    );
}

#[test]
fn same_seed_produces_same_trace() {
    for workload in [
        STANDALONE,
        Workload::Replicated(3),
        Workload::Replicated(4),
        combined(3),
    ] {
        let mut previous_hash = 0;
        for seed in 1..=6 {
            let run = Run::new(workload, seed);
            let first = run.execute(true).trace;
            let second = run.execute(true).trace;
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
        combined(1),
        Workload::Combined(
            1,
            Selection::with(&[Feature::Growth, Feature::PauseKey]).and_at_most(&[Feature::Tenants]),
        ),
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

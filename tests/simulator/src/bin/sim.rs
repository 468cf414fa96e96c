//! Command-line runner for the simulator.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
#[cfg(feature = "broken-rules")]
use corelog_engine::mutations::{Rule, break_rule};
use corelog_simulator::cluster::plan::Mode;
use corelog_simulator::cluster::scenarios;
use corelog_simulator::features::{Feature, Features, PairCoverage, Selection};
use corelog_simulator::mutants::Mutant;
use corelog_simulator::{Run, Workload, search};
use tikv_jemallocator::Jemalloc;

/// The simulator makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Runs the simulator over a range of seeds, and reports the first invariant violation and the situations and
/// pairs of features that the runs reached.
#[derive(Parser)]
struct Arguments {
    /// Cluster sizes to run with each seed: 1, 3 or 4.
    #[arg(long, value_delimiter = ',', default_value = "1,3,4")]
    brokers: Vec<usize>,
    /// Force these features on. Each seed enables a random subset of the others.
    #[arg(long, value_enum, value_delimiter = ',')]
    with: Vec<Feature>,
    /// Force these features off.
    #[arg(long, value_enum, value_delimiter = ',')]
    without: Vec<Feature>,
    /// Force off all features that --with does not name. The contract stays random unless it names one.
    #[arg(long)]
    only: bool,
    /// Run only logs and consumer groups, with shorter runs and more faults.
    #[arg(long, conflicts_with_all = ["with", "without", "only"])]
    basic: bool,
    /// List the scripted scenarios and their variants, then exit.
    #[arg(long)]
    list: bool,
    /// Run all variants of this scenario with each seed; `all` selects every scenario.
    #[arg(long, conflicts_with_all = ["brokers", "basic", "with", "without", "only"])]
    scenario: Option<String>,
    /// Run only this variant of the scenario.
    #[arg(long, requires = "scenario")]
    variant: Option<usize>,
    /// The first seed.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(..1 << 62))]
    seed: u64,
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..1 << 62))]
    seeds: u64,
    /// Print the trace of a single run, or of the failing run.
    #[arg(long)]
    trace: bool,
    /// Run ten times as many events per seed.
    #[arg(long)]
    long: bool,
    /// Fault mode of a single broker; derived from the seed by default.
    #[arg(long, value_enum, requires = "basic")]
    mode: Option<Mode>,
    /// Enable this mutant in a single broker, which should cause an invariant violation.
    #[arg(long, value_enum, requires = "basic")]
    mutant: Option<Mutant>,
    /// Disable this safety rule in every broker, which should cause an invariant violation.
    #[cfg(feature = "broken-rules")]
    #[arg(long, value_parser = parse_rule)]
    broken_rule: Option<Rule>,
    /// Ignore violations that do not contain this text.
    #[arg(long, default_value = "")]
    matching: String,
    /// Number of seeds to run in parallel; the number of CPUs by default.
    #[arg(long)]
    threads: Option<usize>,
    /// Continue after a violation and list all failing seeds.
    #[arg(long)]
    all: bool,
}

#[cfg(feature = "broken-rules")]
fn parse_rule(name: &str) -> Result<Rule, String> {
    let found = Rule::ALL
        .into_iter()
        .find(|rule| format!("{rule:?}") == name);
    found.ok_or_else(|| format!("unknown rule; expected one of {:?}", Rule::ALL))
}

fn selection(arguments: &Arguments) -> Result<Selection, &'static str> {
    let selection = Selection {
        required: Features::of(&arguments.with),
        excluded: Features::of(&arguments.without),
    };
    if selection.required.has_any(&arguments.without) {
        return Err("--with and --without name the same feature");
    }
    // A run has one of several forced contracts.
    let forced = selection.required.iter();
    let mut others = forced
        .clone()
        .filter(|one| !Feature::CONTRACTS.contains(one));
    if !others.all(|one| forced.clone().all(|other| one.combines_with(other))) {
        return Err("--with names features that a topic cannot combine");
    }
    Ok(if arguments.only {
        selection.and_at_most(&[])
    } else {
        selection
    })
}

fn workloads(arguments: &Arguments) -> Result<Vec<Workload>, &'static str> {
    let Some(name) = &arguments.scenario else {
        let mode = arguments.mode;
        let mutant = arguments.mutant;
        let selection = selection(arguments)?;
        let workload = |brokers: &usize| match brokers {
            1 | 3 | 4 if !arguments.basic => Ok(Workload::Combined(*brokers, selection)),
            1 => Ok(Workload::Standalone(mode, mutant)),
            _ if mode.is_some() || mutant.is_some() => Err("--mode and --mutant need --brokers 1"),
            3 | 4 => Ok(Workload::Replicated(*brokers)),
            _ => Err("--brokers must be 1, 3 or 4"),
        };
        return arguments.brokers.iter().map(workload).collect();
    };
    let selected: Vec<Workload> = scenarios::all()
        .filter(|scenario| name == "all" || scenario.name == name)
        .flat_map(|scenario| scenario.workloads().enumerate())
        .filter(|(variant, _)| arguments.variant.is_none_or(|only| only == *variant))
        .map(|(_, workload)| workload)
        .collect();
    if selected.is_empty() {
        Err("unknown scenario or variant; run `sim --list` to list them")
    } else {
        Ok(selected)
    }
}

/// Prints a line and ignores errors, because stdout may be a closed pipe.
fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        for scenario in scenarios::all() {
            let name = scenario.name;
            let last = scenario.variants - 1;
            print(&format!(
                "{name}, variants 0 to {last}: {}",
                scenario.description
            ));
        }
        return ExitCode::SUCCESS;
    }
    let workloads = match workloads(&arguments) {
        Ok(workloads) => workloads,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(2);
        }
    };
    let count = arguments.seeds.saturating_mul(workloads.len() as u64);
    if arguments.trace && count > 1 {
        eprintln!("{count} runs requested; --trace prints only failing runs");
    }
    #[cfg(feature = "broken-rules")]
    break_rule(arguments.broken_rule);
    let is_long = arguments.long;
    let runs = (arguments.seed..arguments.seed + arguments.seeds).flat_map(|seed| {
        workloads.iter().map(move |&workload| Run {
            workload,
            seed,
            is_long,
        })
    });
    let [done, events, violations] = [0; 3].map(AtomicU64::new);
    let coverage = Mutex::new(BTreeMap::<&str, u64>::new());
    let pairs = Mutex::new(PairCoverage::default());
    search(runs, arguments.threads, |run| {
        let outcome = run.execute(arguments.trace);
        for situation in outcome.trace.coverage() {
            *coverage.lock().ok()?.entry(situation).or_default() += 1;
        }
        pairs.lock().ok()?.add(outcome.trace.reached());
        events.fetch_add(outcome.trace.events(), Ordering::Relaxed);
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if done.is_multiple_of(50) && std::io::stderr().is_terminal() {
            eprint!("{done} of {count} runs\r");
        }
        let violation = outcome.violation.map(|violation| violation.to_string());
        let violation = violation.filter(|text| text.contains(&arguments.matching));
        // Keeps the output of one run together.
        let _stdout = std::io::stdout().lock();
        if violation.is_some() || count == 1 {
            outcome.trace.lines().iter().for_each(|line| print(line));
        }
        let seed = run.seed;
        let features = outcome.features;
        print(&format!(
            "seed {seed} {features:?}: {}\nreplay: {run}",
            violation?
        ));
        violations.fetch_add(1, Ordering::Relaxed);
        (!arguments.all).then_some(())
    });
    for (situation, runs) in coverage.into_inner().unwrap_or_default() {
        print(&format!("{runs:>8} {situation}"));
    }
    if matches!(workloads[..], [Workload::Combined(..), ..]) {
        print(&pairs.into_inner().unwrap_or_default().to_string());
    }
    let [done, events, violations] = [done, events, violations].map(AtomicU64::into_inner);
    print(&format!(
        "{done} runs, {events} events, {violations} violations"
    ));
    ExitCode::from(u8::from(violations > 0))
}

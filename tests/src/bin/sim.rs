//! Command-line runner for the simulators.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clap::{Parser, ValueEnum};
#[cfg(feature = "broken-rules")]
use corelog_engine::partition::protocol::mutations::{Rule, break_rule};
use corelog_tests::sim::cluster;
use corelog_tests::sim::cluster::scenarios::{self, SCENARIOS, Scenario};
use corelog_tests::sim::mutants::Mutant;
use corelog_tests::sim::plan::{Mode, Options};
#[cfg(feature = "broken-rules")]
use corelog_tests::sim::violation::Violation;
use corelog_tests::sim::{self, Outcome};
use tikv_jemallocator::Jemalloc;

/// The simulators make many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Runs the single-broker or cluster simulator over a range of seeds and reports the first
/// invariant violation.
#[derive(Parser)]
struct Arguments {
    /// Simulate a cluster and its control plane instead of a single broker.
    #[arg(long)]
    cluster: bool,
    /// List the scripted scenarios and their variants, then exit.
    #[arg(long)]
    list: bool,
    /// Run all variants of this scenario with each seed; `all` selects every scenario.
    #[arg(long, requires = "cluster", value_parser = parse_scenario)]
    scenario: Option<ScenarioSelection>,
    /// Run only this variant of the scenario.
    #[arg(long, requires = "scenario")]
    variant: Option<u64>,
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
    /// Fault mode; derived from the seed by default.
    #[arg(long, value_enum, conflicts_with = "cluster")]
    mode: Option<ModeArgument>,
    /// Enable this mutant, which should cause an invariant violation.
    #[arg(long, value_enum, conflicts_with = "cluster")]
    tooth: Option<Mutant>,
    /// Disable this replication rule in every replica, which should cause an invariant violation.
    #[cfg(feature = "broken-rules")]
    #[arg(long, requires = "cluster", value_parser = parse_rule)]
    broken_rule: Option<Rule>,
    /// Run until a violation contains this text, ignoring other violations.
    #[cfg(feature = "broken-rules")]
    #[arg(long, requires = "broken_rule")]
    expects: Option<String>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 2)]
    threads: u64,
    /// Continue after a violation and list all failing seeds.
    #[arg(long)]
    all: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum ModeArgument {
    Crash,
    Media,
}

#[cfg(feature = "broken-rules")]
fn parse_rule(name: &str) -> Result<Rule, String> {
    let found = Rule::ALL
        .into_iter()
        .find(|rule| format!("{rule:?}") == name);
    found.ok_or_else(|| format!("unknown rule; expected one of {:?}", Rule::ALL))
}

/// The scenarios selected by `--scenario`.
#[derive(Clone, Debug)]
struct ScenarioSelection(Vec<Scenario>);

fn parse_scenario(name: &str) -> Result<ScenarioSelection, String> {
    let all = || SCENARIOS.iter().copied().flatten().copied();
    let selected: Vec<Scenario> = all()
        .filter(|scenario| name == "all" || scenario.name == name)
        .collect();
    if selected.is_empty() {
        return Err(String::from(
            "unknown scenario; run `sim --list` to list the scenarios",
        ));
    }
    Ok(ScenarioSelection(selected))
}

thread_local! {
    static CURRENT_RUN: std::cell::Cell<Run> = const { std::cell::Cell::new(Run { scenario: None, seed: 0 }) };
}

/// A seed, optionally combined with a scenario variant.
#[derive(Clone, Copy)]
struct Run {
    scenario: Option<(Scenario, u64)>,
    seed: u64,
}

impl std::fmt::Display for Run {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some((scenario, variant)) = self.scenario {
            write!(formatter, "{}, variant {variant}, ", scenario.name)?;
        }
        write!(formatter, "seed {}", self.seed)
    }
}

/// All requested runs, ordered by scenario variant and then by seed.
struct Runs {
    scenarios: Vec<Option<(Scenario, u64)>>,
    first_seed: u64,
    seeds: u64,
}

impl Runs {
    fn new(arguments: &Arguments) -> Result<Self, String> {
        let selected = match &arguments.scenario {
            None => vec![None],
            Some(ScenarioSelection(scenarios)) => {
                let is_selected = |variant: &u64| {
                    arguments
                        .variant
                        .is_none_or(|requested| requested == *variant)
                };
                let variants = scenarios.iter().flat_map(|scenario| {
                    let variants = (0..scenario.variants).filter(is_selected);
                    variants.map(move |variant| Some((*scenario, variant)))
                });
                variants.collect()
            }
        };
        match selected.is_empty() {
            true => Err(String::from(
                "unknown scenario variant; run `sim --list` to list the variants",
            )),
            false => Ok(Self {
                scenarios: selected,
                first_seed: arguments.seed,
                seeds: arguments.seeds,
            }),
        }
    }

    fn count(&self) -> u64 {
        self.seeds.saturating_mul(self.scenarios.len() as u64)
    }

    fn get(&self, number: u64) -> Option<Run> {
        let index = usize::try_from(number / self.seeds).ok()?;
        Some(Run {
            scenario: *self.scenarios.get(index)?,
            seed: self.first_seed + number % self.seeds,
        })
    }
}

fn list_scenarios() {
    let mut out = std::io::stdout().lock();
    for scenario in SCENARIOS.iter().copied().flatten() {
        let Scenario {
            name,
            description,
            variants,
            ..
        } = scenario;
        let _ = writeln!(out, "{name}, variants 0 to {}: {description}", variants - 1);
    }
}

/// Progress shared by the worker threads.
#[derive(Default)]
struct Progress {
    next: AtomicU64,
    done: AtomicU64,
    events: AtomicU64,
    violations: AtomicU64,
    should_stop: AtomicBool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        list_scenarios();
        return ExitCode::SUCCESS;
    }
    let runs = match Runs::new(&arguments) {
        Ok(runs) => runs,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(2);
        }
    };
    if arguments.trace && runs.count() > 1 {
        eprintln!(
            "{} runs requested; --trace prints only failing runs",
            runs.count()
        );
    }
    #[cfg(feature = "broken-rules")]
    let print_panics = arguments.expects.is_none();
    #[cfg(not(feature = "broken-rules"))]
    let print_panics = true;
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if print_panics {
            eprintln!("{}: engine assertion failed", CURRENT_RUN.get());
            default_hook(panic);
        }
    }));
    #[cfg(feature = "broken-rules")]
    break_rule(arguments.broken_rule);
    let progress = Progress::default();
    std::thread::scope(|scope| {
        for thread in 0..arguments.threads.clamp(1, runs.count()) {
            let (arguments, progress, runs) = (&arguments, &progress, &runs);
            scope.spawn(move || run_all(arguments, runs, progress, thread == 0));
        }
    });
    let violations = progress.violations.load(Ordering::Relaxed);
    // Ignore errors: stdout may be a closed pipe.
    let _ = writeln!(
        std::io::stdout(),
        "{} runs, {} events, {violations} violations",
        progress.done.load(Ordering::Relaxed),
        progress.events.load(Ordering::Relaxed),
    );
    #[cfg(feature = "broken-rules")]
    if arguments.expects.is_some() {
        return ExitCode::from(u8::from(violations == 0));
    }
    if violations == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_one(run: Run, arguments: &Arguments) -> Outcome {
    let seed = run.seed;
    if let Some((scenario, variant)) = run.scenario {
        return scenarios::run(&scenario, variant, seed, arguments.trace);
    }
    if arguments.cluster {
        let options = cluster::plan::Options {
            keep_trace: arguments.trace,
            is_long: arguments.long,
        };
        return cluster::run(seed, &options);
    }
    let options = Options {
        keep_trace: arguments.trace,
        is_long: arguments.long,
        mode: arguments.mode.map(|mode| match mode {
            ModeArgument::Crash => Mode::Crash,
            ModeArgument::Media => Mode::Media,
        }),
        mutant: arguments.tooth,
    };
    sim::run(seed, &options)
}

/// Executes a run. Without the `broken-rules` feature, no outcome is filtered out.
#[cfg(not(feature = "broken-rules"))]
fn run_filtered(run: Run, arguments: &Arguments) -> Option<Outcome> {
    Some(run_one(run, arguments))
}

/// Executes a run. Returns `None` if `--expects` is set and the run has no matching violation.
#[cfg(feature = "broken-rules")]
fn run_filtered(run: Run, arguments: &Arguments) -> Option<Outcome> {
    let Some(expected) = &arguments.expects else {
        return Some(run_one(run, arguments));
    };
    let outcome = std::panic::catch_unwind(|| run_one(run, arguments));
    // Treat a failed engine assertion as an invariant violation.
    let outcome = outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        let description = text.unwrap_or_default();
        Outcome {
            events: 0,
            trace_hash: 0,
            violation: Some(Violation::new("engine assertion", description)),
            trace: Vec::new(),
        }
    });
    let is_expected = |violation: &Violation| violation.to_string().contains(expected.as_str());
    outcome
        .violation
        .as_ref()
        .is_some_and(is_expected)
        .then_some(outcome)
}

fn run_all(arguments: &Arguments, runs: &Runs, progress: &Progress, show_progress: bool) {
    let is_terminal = std::io::stderr().is_terminal();
    while !progress.should_stop.load(Ordering::Relaxed) {
        let number = progress.next.fetch_add(1, Ordering::Relaxed);
        let Some(run) = runs.get(number) else {
            return;
        };
        CURRENT_RUN.set(run);
        let Some(outcome) = run_filtered(run, arguments) else {
            continue;
        };
        let done = progress.done.fetch_add(1, Ordering::Relaxed) + 1;
        progress.events.fetch_add(outcome.events, Ordering::Relaxed);
        if show_progress && is_terminal && done % 50 < 2 {
            eprint!("\r{done} of {} runs", runs.count());
            let _ = std::io::stderr().flush();
        }
        let print_trace = arguments.trace && runs.count() == 1;
        if outcome.violation.is_some() || print_trace {
            print(run, &outcome, arguments);
        }
        if outcome.violation.is_some() {
            progress.violations.fetch_add(1, Ordering::Relaxed);
            progress
                .should_stop
                .fetch_or(!arguments.all, Ordering::Relaxed);
        }
    }
}

fn print(run: Run, outcome: &Outcome, arguments: &Arguments) {
    let mut out = std::io::stdout().lock();
    for line in &outcome.trace {
        let _ = writeln!(out, "{line}");
    }
    if let Some(violation) = &outcome.violation {
        let _ = writeln!(out, "{run}: {violation} (after {} events)", outcome.events);
        let cluster = if arguments.cluster { " --cluster" } else { "" };
        let long = if arguments.long { " --long" } else { "" };
        let scenario_flags = run
            .scenario
            .map_or_else(String::new, |(scenario, variant)| {
                format!(" --scenario {} --variant {variant}", scenario.name)
            });
        let _ = writeln!(
            out,
            "replay: cargo run --release -p corelog-tests --bin sim --{cluster}{long}{scenario_flags} --seed {} --trace",
            run.seed
        );
    }
}

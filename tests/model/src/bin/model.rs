//! Model-checks the replication protocol. The invariants must hold with all rules enabled, and
//! disabling any one rule must produce a violation.

use std::process::ExitCode;

use corelog_model::cases::{LONG_SAFETY_CASES, MUTANTS, Mutant, SAFETY_CASES, protocol};
use corelog_model::display;
use corelog_model::protocol::Bounds;
use corelog_model::search::{Budget, Outcome, Verdict, search};

const USAGE: &str =
    "model [--long] [--seconds N] [--threads N]   run all checks; --long adds the larger searches
model --rule NAME                            disable one rule and print the counterexample
model --list                                 list the rules";

/// Time limit for one search, with a wide margin for busy machines.
const TIMEOUT_SECONDS: u64 = 600;
const LONG_TIMEOUT_SECONDS: u64 = 7200;
/// Limits memory use to about 6 GB.
const STATES_MAX: usize = 60_000_000;

struct Arguments {
    is_long: bool,
    is_list: bool,
    rule: Option<Mutant>,
    seconds: Option<u64>,
    threads: usize,
}

impl Arguments {
    /// # Errors
    /// Returns a message that describes the invalid argument.
    fn parse(mut args: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = Self {
            is_long: false,
            is_list: false,
            rule: None,
            seconds: None,
            threads: 2,
        };
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--long" => arguments.is_long = true,
                "--list" => arguments.is_list = true,
                "--rule" => {
                    let name = args.next().unwrap_or_default();
                    let mutant = MUTANTS.iter().find(|mutant| mutant.rule.name() == name);
                    let unknown =
                        || format!("unknown rule {name:?}; use `model --list` to list the rules");
                    arguments.rule = Some(*mutant.ok_or_else(unknown)?);
                }
                "--seconds" => arguments.seconds = Some(number(&arg, args.next())?),
                "--threads" => arguments.threads = number(&arg, args.next())?.max(1) as usize,
                _ => return Err(format!("unknown argument {arg:?}")),
            }
        }
        Ok(arguments)
    }
}

fn number(flag: &str, arg: Option<String>) -> Result<u64, String> {
    let number = arg.and_then(|arg| arg.parse().ok());
    number.ok_or_else(|| format!("{flag} requires a number"))
}

fn main() -> ExitCode {
    if std::env::args().any(|arg| ["--help", "-h"].contains(&arg.as_str())) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let arguments = match Arguments::parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(reason) => {
            eprintln!("error: {reason}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    if arguments.is_list {
        for mutant in MUTANTS {
            println!("{:<30}{}", mutant.rule.name(), mutant.description);
        }
        return ExitCode::SUCCESS;
    }
    let default_seconds = if arguments.is_long {
        LONG_TIMEOUT_SECONDS
    } else {
        TIMEOUT_SECONDS
    };
    let budget = Budget {
        seconds: arguments.seconds.unwrap_or(default_seconds),
        states: STATES_MAX,
        threads: arguments.threads,
    };
    let passed = match arguments.rule {
        Some(mutant) => check_mutant(&mutant, budget, true),
        None => check_all(arguments.is_long, budget),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn check_all(is_long: bool, budget: Budget) -> bool {
    let long = LONG_SAFETY_CASES.iter().filter(|_| is_long);
    let mut failures = 0;
    println!("With all rules:");
    for bounds in SAFETY_CASES.iter().chain(long) {
        failures += u32::from(!check_protocol(bounds, budget));
    }
    println!("With one rule disabled:");
    for mutant in &MUTANTS {
        failures += u32::from(!check_mutant(mutant, budget, false));
    }
    println!("{failures} checks failed");
    failures == 0
}

/// Returns whether a complete search with all rules enabled finds no violation and reaches every
/// coverage property.
fn check_protocol(bounds: &Bounds, budget: Budget) -> bool {
    let outcome = search(protocol(*bounds, None), budget);
    let (passed, summary) = match &outcome.verdict {
        Verdict::Complete(missing) if missing.is_empty() => {
            (true, "complete, invariants hold".to_owned())
        }
        Verdict::Complete(missing) => (false, format!("never reached: {}", missing.join(", "))),
        Verdict::Incomplete => (false, "INCOMPLETE: budget exhausted".to_owned()),
        Verdict::Violated(violation, ..) => (false, format!("VIOLATION: {violation}")),
        Verdict::Failed => (false, "THE SEARCH FAILED".to_owned()),
    };
    print_row(&bounds.to_string(), &outcome, &summary);
    print_steps(&outcome);
    passed
}

/// Returns whether disabling the mutant's rule produces a violation.
fn check_mutant(mutant: &Mutant, budget: Budget, print_trace: bool) -> bool {
    let outcome = search(protocol(mutant.bounds, Some(mutant.rule)), budget);
    let (passed, summary) = match &outcome.verdict {
        Verdict::Violated(violation, steps, _) => {
            (true, format!("{} steps: {violation}", steps.len()))
        }
        Verdict::Complete(_) => (false, "MUTANT SURVIVED".to_owned()),
        Verdict::Incomplete => (false, "MUTANT SURVIVED an incomplete search".to_owned()),
        Verdict::Failed => (false, "THE SEARCH FAILED".to_owned()),
    };
    let Mutant { rule, bounds, .. } = mutant;
    print_row(&format!("{:<29}{bounds}", rule.name()), &outcome, &summary);
    if print_trace {
        println!("Without this rule, {}:", mutant.description);
        print_steps(&outcome);
    }
    passed
}

fn print_row(label: &str, outcome: &Outcome, summary: &str) {
    let Outcome {
        states,
        depth,
        seconds,
        ..
    } = outcome;
    println!("  {label:<90}{states:>9} states {depth:>3} deep {seconds:>6.1} s  {summary}");
}

fn print_steps(outcome: &Outcome) {
    if let Verdict::Violated(_, steps, last) = &outcome.verdict {
        for line in display::trace_lines(steps, last) {
            println!("{line}");
        }
    }
}

//! Model-checks the replication protocol. The invariants must hold with all rules enabled, and
//! disabling any one rule must produce a violation.

use std::process::ExitCode;

use corelog_model::cases::{MUTANTS, Mutant, SAFETY_CASES, protocol};
use corelog_model::display;
use corelog_model::protocol::Bounds;
use corelog_model::search::{Budget, Outcome, Verdict, search};

const USAGE: &str = "model [--seconds N] [--threads N]   run all checks
model --checks                      list the checks
model --check NAME                  run one check
model --rule NAME                   disable one rule and print the counterexample
model --list                        list the rules";

/// The check that disables each rule in turn. The others are named after their bounds.
const MUTANTS_CHECK: &str = "disabled rules";
/// Time limit for one search, with a wide margin for busy machines.
const TIMEOUT_SECONDS: u64 = 3600;
/// Limits memory use to about 10 GB.
const STATES_MAX: usize = 100_000_000;

struct Arguments {
    lists_checks: bool,
    check: Option<String>,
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
            lists_checks: false,
            check: None,
            is_list: false,
            rule: None,
            seconds: None,
            threads: 2,
        };
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--checks" => arguments.lists_checks = true,
                "--check" => {
                    let name = args.next().filter(|name| checks().contains(name));
                    let unknown = "unknown check; use `model --checks` to list the checks";
                    arguments.check = Some(name.ok_or(unknown)?);
                }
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
    if arguments.lists_checks {
        println!("{}", checks().join("\n"));
        return ExitCode::SUCCESS;
    }
    let budget = Budget {
        seconds: arguments.seconds.unwrap_or(TIMEOUT_SECONDS),
        states: STATES_MAX,
        threads: arguments.threads,
    };
    let passed = match arguments.rule {
        Some(mutant) => check_mutant(&mutant, budget, true),
        None => run_checks(arguments.check.as_deref(), budget),
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn checks() -> Vec<String> {
    let searches = SAFETY_CASES.iter().map(Bounds::to_string);
    searches.chain([MUTANTS_CHECK.to_owned()]).collect()
}

/// Runs the named check, or all of them.
fn run_checks(only: Option<&str>, budget: Budget) -> bool {
    let is_selected = |name: &str| only.is_none_or(|only| only == name);
    let mut failures = 0;
    for bounds in &SAFETY_CASES {
        if is_selected(&bounds.to_string()) {
            failures += u32::from(!check_protocol(bounds, budget));
        }
    }
    if is_selected(MUTANTS_CHECK) {
        println!("With one rule disabled:");
        for mutant in &MUTANTS {
            failures += u32::from(!check_mutant(mutant, budget, false));
        }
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

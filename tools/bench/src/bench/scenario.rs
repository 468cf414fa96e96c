//! `bench run`: runs a scenario against a whole cluster.

use clap::Args;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_tuning::quantity::parse_count;

use super::library;
use super::run_flags::RunFlags;

/// Arguments of `bench run`.
#[derive(Args, Debug)]
pub struct RunArguments {
    /// A scenario file, or the name of a built-in scenario.
    #[arg(required_unless_present = "list")]
    scenario: Option<String>,
    /// List the built-in scenarios.
    #[arg(long, conflicts_with = "scenario")]
    list: bool,
    /// Print the scenario file instead of running it, for use as a template.
    #[arg(long)]
    print: bool,
    /// Multiply all durations in the scenario, including retention, by this factor, such as 0.1.
    #[arg(long, default_value_t = 1.0, value_name = "FACTOR", value_parser = parse_positive)]
    time_scale: f64,
    /// The steady rate in records per second. Overrides the configured or measured rate.
    #[arg(long, value_name = "RECORDS_PER_S", value_parser = parse_positive)]
    steady_rate: Option<f64>,
    #[command(flatten)]
    flags: RunFlags,
}

fn parse_positive(text: &str) -> Result<f64, String> {
    match parse_count(text) {
        Ok(number) if number > 0.0 => Ok(number),
        _ => Err("expected a number above 0, such as 0.5 or 20k".to_owned()),
    }
}

/// Runs a scenario and prints the result.
pub fn run(arguments: &RunArguments, output: &Output) -> Result<(), Failure> {
    if arguments.list {
        return library::list(output);
    }
    let Some(name_or_path) = arguments.scenario.as_ref() else {
        return library::list(output);
    };
    let (name, file) = library::find(name_or_path)?;
    let scenario = library::parse(&file)
        .map_err(|error| Failure::usage(format!("{name_or_path}: {error}")))?;
    if arguments.print {
        return output.result(&scenario, |_| file.trim_end().to_owned());
    }
    let flags = &arguments.flags;
    if !flags.is_local() && !scenario.events.is_empty() {
        return Err(Failure::usage(format!(
            "{name} kills or slows brokers, so it must start its own: run it without --bootstrap and --profile"
        )));
    }
    if scenario.phases.iter().any(|phase| phase.stop_zone) != flags.stop_zone.is_some() {
        return Err(Failure::usage(format!(
            "{name}: pass --stop-zone if, and only if, a phase has stop_zone"
        )));
    }
    let mut scaled = scenario.scaled(arguments.time_scale);
    scaled.load.records_per_s = arguments.steady_rate.or(scaled.load.records_per_s);
    scaled
        .validate()
        .map_err(|error| Failure::usage(format!("--time-scale: {error}")))?;
    let options = flags.options(&name, Some(1))?;
    flags.run(&scaled, &options, output)
}

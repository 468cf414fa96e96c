//! `bench run`: runs a scenario against a whole cluster.

use std::fs;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use corelog_cli::connection::Bootstrap;
use corelog_cli::failure::Failure;
use corelog_cli::output::{Output, Unit};
use corelog_cli::profile::Profile;
use corelog_cli::signals::stop_on_signal;
use corelog_cli::units::parse_setting;
use corelog_cluster::TemporaryClusterOptions;
use corelog_load::scenario::{self, RunOptions};
use corelog_tuning::quantity::parse_count;

use super::{library, scenario_report};

/// Arguments of `bench run`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("running").multiple(true).args(["bootstrap", "profile"])
    .conflicts_with_all(["data_dir", "cores", "settings", "broker_cpus"]))]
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
    /// Also write the result to this file as JSON.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Use running Kafka-compatible brokers, given as a comma-separated list of HOST:PORT. The
    /// scenario must not inject broker failures. --profile also selects running brokers, whereas
    /// CORELOG_PROFILE only supplies their credentials.
    #[arg(short, visible_alias = "brokers", long, value_name = "BROKERS")]
    bootstrap: Option<String>,
    /// Comma-separated process IDs of local brokers, for reporting their CPU and memory usage.
    #[arg(long, value_delimiter = ',', requires = "running")]
    broker_pid: Vec<u32>,
    /// A directory on the disk to measure. The brokers use a subdirectory, which is removed
    /// afterward. Defaults to a disk-backed temporary directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Cores per broker. With 0, a single broker uses all available CPUs and multiple brokers use
    /// one each.
    #[arg(long, default_value_t = 0)]
    cores: usize,
    /// A broker setting, as in the configuration file. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
    /// CPUs that a broker may use, such as 0-3,8. Repeat to give each broker its own list.
    #[arg(long, value_name = "CPUS")]
    broker_cpus: Vec<String>,
    #[command(flatten)]
    profile: Profile,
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
    let uses_running = arguments.bootstrap.is_some() || arguments.profile.path.is_some();
    let running = uses_running
        .then(|| Bootstrap::from_flags(arguments.bootstrap.clone(), arguments.profile.clone()));
    if uses_running && !scenario.events.is_empty() {
        return Err(Failure::usage(format!(
            "{name} kills or slows brokers, so it must start its own: run it without --bootstrap and --profile"
        )));
    }
    let scaled = scenario.scaled(arguments.time_scale);
    scaled
        .validate()
        .map_err(|error| Failure::usage(format!("--time-scale: {error}")))?;
    if let Some(path) = &arguments.save {
        // Fail early if the file is not writable, because a scenario may run for hours.
        let opened = fs::File::options().create(true).append(true).open(path);
        opened.map_err(|error| Failure::io(path.display(), &error))?;
    }
    let options = RunOptions {
        bootstrap: running.as_ref().map(Bootstrap::addresses).transpose()?,
        client: running
            .as_ref()
            .map(Bootstrap::client_settings)
            .transpose()?
            .unwrap_or_default(),
        broker_pid: arguments.broker_pid.clone(),
        brokers: TemporaryClusterOptions {
            data_dir: arguments.data_dir.clone(),
            cores: arguments.cores,
            settings: arguments.settings.clone(),
            broker_cpus: arguments.broker_cpus.clone(),
        },
        steady_rate: arguments.steady_rate,
    };
    let bar = output.progress(Some(scaled.seconds().ceil() as u64), Unit::Steps);
    let result = scenario::run(&name, &scaled, &options, &bar, &stop_on_signal()?)?;
    let printed = output.result(&result, scenario_report::result_text);
    if let Some(path) = &arguments.save {
        let text = serde_json::to_string_pretty(&result)
            .map_err(|error| Failure::new(format!("failed to serialize the result: {error}")))?;
        fs::write(path, text + "\n").map_err(|error| Failure::io(path.display(), &error))?;
    }
    match result.violations.first() {
        Some(violation) => Err(Failure::new(violation.clone())),
        None => printed,
    }
}

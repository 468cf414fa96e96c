//! `bench acceptance`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use corelog_analysis::acceptance::{Measurements, Plan, Verdict};
use corelog_analysis::report::acceptance::page;
use corelog_cli::connection::Bootstrap;
use corelog_cli::failure::Failure;
use corelog_cli::http_client::fetch_http_addresses;
use corelog_cli::output::{Output, Unit};
use corelog_cli::profile::Profile;
use corelog_cli::signals::{runtime, stop_on_signal};
use corelog_cli::units::{MILLISECONDS, parse_setting};
use corelog_cluster::TemporaryClusterOptions;
use corelog_load::acceptance::{self, AcceptanceOptions, RunningCluster, ZoneCommands};
use corelog_load::generators::Target;
use serde::Serialize;

use super::GeneratorArguments;

/// Three local brokers and the generator get equal shares of the CPUs.
const LOCAL_SHARES: usize = 4;

/// Arguments of `bench acceptance`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("running").multiple(true).args(["bootstrap", "profile"])
    .conflicts_with_all(["data_dir", "cores", "settings"]))]
pub struct AcceptanceArguments {
    /// Multiply all rates and durations by this factor, such as 0.01.
    #[arg(long, default_value_t = 1.0, value_name = "FACTOR")]
    scale: f64,
    /// Multiply the durations by this factor instead.
    #[arg(long, value_name = "FACTOR")]
    time_scale: Option<f64>,
    /// The highest p99 acknowledgment latency that passes, in milliseconds.
    #[arg(long, default_value_t = 50, value_parser = MILLISECONDS.range::<u64>(1..=3_600_000))]
    target_ms: u64,
    /// The HTML page to write.
    #[arg(long, default_value = "acceptance.html", value_name = "FILE")]
    report: PathBuf,
    /// A shell command that stops all brokers of one zone. It runs before the peak. For a local
    /// cluster, use 'kill -9 $ZONE_PID'.
    #[arg(long, value_name = "COMMAND")]
    stop_zone: Option<String>,
    /// A shell command that starts the zone again. It runs at the end, also after an error or Ctrl-C.
    #[arg(long, value_name = "COMMAND", requires = "stop_zone")]
    start_zone: Option<String>,
    /// Run even if the records may not fit on the brokers' drives.
    #[arg(long)]
    skip_space_check: bool,
    /// Test running brokers, given as a comma-separated list of HOST:PORT, instead of a local
    /// cluster. --profile also selects running brokers, whereas CORELOG_PROFILE only supplies their
    /// credentials.
    #[arg(short, visible_alias = "brokers", long, value_name = "BROKERS")]
    bootstrap: Option<String>,
    /// A directory on the disk for a local cluster. The brokers use a subdirectory, which is removed
    /// afterward. Defaults to a disk-backed temporary directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Cores per local broker. Defaults to a quarter of the CPUs.
    #[arg(long)]
    cores: Option<usize>,
    /// A setting of the local brokers, as in the configuration file. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
    #[command(flatten)]
    generators: GeneratorArguments,
    #[command(flatten)]
    profile: Profile,
}

impl AcceptanceArguments {
    fn options(&self) -> Result<AcceptanceOptions, Failure> {
        let is_local = self.bootstrap.is_none() && self.profile.path.is_none();
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let local_cpus = (cpus / LOCAL_SHARES).max(1);
        let generators = self
            .generators
            .generators(is_local.then_some(local_cpus as u16))?;
        if is_local && !generators.agents.is_empty() {
            return Err(Failure::usage(
                "agents need a running cluster; pass --bootstrap or --profile",
            ));
        }
        Ok(AcceptanceOptions {
            plan: Plan {
                rate_scale: self.scale,
                time_scale: self.time_scale.unwrap_or(self.scale),
                stops_zone: self.stop_zone.is_some(),
            },
            target_ms: self.target_ms as f64,
            cluster: (!is_local).then(|| self.discover()).transpose()?,
            local: TemporaryClusterOptions {
                data_dir: self.data_dir.clone(),
                cores: self.cores.unwrap_or(local_cpus),
                settings: self.settings.clone(),
                ..TemporaryClusterOptions::default()
            },
            generators,
            zone: ZoneCommands {
                stop: self.stop_zone.clone(),
                start: self.start_zone.clone(),
            },
            skip_space_check: self.skip_space_check,
        })
    }

    fn discover(&self) -> Result<RunningCluster, Failure> {
        let bootstrap = Bootstrap::from_flags(self.bootstrap.clone(), self.profile.clone());
        Ok(RunningCluster {
            target: Target {
                bootstrap: bootstrap.addresses()?,
                client: bootstrap.client_settings()?,
            },
            http: runtime()?.block_on(fetch_http_addresses(&bootstrap))?,
            admin: bootstrap.profile()?.admin_settings()?,
        })
    }
}

#[derive(Serialize)]
struct Outcome<'a> {
    #[serde(flatten)]
    verdict: Verdict,
    report: &'a Path,
    #[serde(flatten)]
    measurements: Measurements,
}

/// Runs the test, writes the page and prints the verdict.
pub fn run(arguments: &AcceptanceArguments, output: &Output) -> Result<(), Failure> {
    let options = arguments.options()?;
    let report = arguments.report.as_path();
    let write_error = |error| Failure::io(format!("failed to write {}", report.display()), &error);
    check_writable(report).map_err(write_error)?;
    let bar = output.progress(Some(0), Unit::Steps);
    let stop = stop_on_signal()?;
    let measurements = match acceptance::run(&options, &bar, &|warning| output.note(warning), &stop)
    {
        Err(error) if stop.is_requested() => return Err(Failure::interrupted(error.to_string())),
        result => result?,
    };
    let written = fs::write(report, page(&measurements));
    let outcome = Outcome {
        verdict: measurements.verdict(),
        report,
        measurements,
    };
    let printed = output.result(&outcome, outcome_text);
    written.map_err(write_error)?;
    if !outcome.verdict.passed {
        return Err(Failure::new(format!(
            "the acceptance test failed; see {}",
            report.display()
        )));
    }
    printed
}

/// Fails before a long run instead of after it, and leaves an earlier report intact.
fn check_writable(path: &Path) -> std::io::Result<()> {
    match fs::File::create_new(path) {
        Ok(_) => fs::remove_file(path),
        Err(_) if path.exists() => fs::File::options().append(true).open(path).map(drop),
        Err(error) => Err(error),
    }
}

fn outcome_text(outcome: &Outcome<'_>) -> String {
    let mut lines = Vec::new();
    for check in &outcome.verdict.checks {
        let result = if check.passed { "pass" } else { "FAIL" };
        lines.push(format!("{result}  {:<46} {}", check.name, check.measured));
    }
    lines.push(format!("\nBottleneck: {}", outcome.verdict.bottleneck));
    lines.extend_from_slice(&outcome.measurements.notes);
    lines.push(format!("Report: {}", outcome.report.display()));
    lines.join("\n")
}

//! What `bench run` and `bench acceptance` share: where a scenario runs, and where its report goes.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use corelog_analysis::report::scenario::page;
use corelog_analysis::scenario::Scenario;
use corelog_cli::connection::Bootstrap;
use corelog_cli::failure::Failure;
use corelog_cli::http_client::fetch_http_addresses;
use corelog_cli::output::{Output, Unit};
use corelog_cli::profile::Profile;
use corelog_cli::signals::{runtime, stop_on_signal};
use corelog_cli::units::parse_setting;
use corelog_cluster::TemporaryClusterOptions;
use corelog_load::generators::Target;
use corelog_load::scenario::{self, RunOptions, RunningCluster, ZoneCommands};

use super::GeneratorArguments;
use super::scenario_report::result_text;

/// The flags of every command that runs a scenario.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("running").multiple(true).args(["bootstrap", "profile"])
    .conflicts_with_all(["data_dir", "cores", "settings", "broker_cpus"]))]
pub struct RunFlags {
    /// Write the report to this file as an HTML page. The acceptance test defaults to acceptance.html.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the report to this file as JSON.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Use running brokers, given as a comma-separated list of HOST:PORT, instead of a local
    /// cluster. --profile also selects running brokers, whereas CORELOG_PROFILE only supplies the
    /// credentials of its own brokers.
    #[arg(short, visible_alias = "brokers", long, value_name = "BROKERS")]
    bootstrap: Option<String>,
    /// Comma-separated process IDs of running brokers on this host, for reporting their CPU and
    /// memory usage.
    #[arg(long, value_delimiter = ',', requires = "running")]
    broker_pid: Vec<u32>,
    /// A directory on the disk for a local cluster. The brokers use a subdirectory, which is removed
    /// afterward. Defaults to a disk-backed temporary directory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Cores per local broker. By default, a single broker uses all CPUs, and several use one each or,
    /// in the acceptance test, a quarter of the CPUs.
    #[arg(long)]
    pub cores: Option<usize>,
    /// A setting of the local brokers, as in the configuration file. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
    /// CPUs that a local broker may use, such as 0-3,8. Repeat to give each broker its own list.
    #[arg(long, value_name = "CPUS")]
    broker_cpus: Vec<String>,
    /// A shell command that stops all brokers of one zone. It runs in a phase with stop_zone, or before the
    /// peak of the acceptance test. For a local cluster, use 'kill -9 $ZONE_PID'.
    #[arg(long, value_name = "COMMAND")]
    pub stop_zone: Option<String>,
    /// A shell command that starts the zone again. It runs at the end, also after an error or Ctrl-C.
    #[arg(long, value_name = "COMMAND", requires = "stop_zone")]
    start_zone: Option<String>,
    #[command(flatten)]
    generators: GeneratorArguments,
    #[command(flatten)]
    profile: Profile,
}

impl RunFlags {
    pub fn is_local(&self) -> bool {
        self.bootstrap.is_none() && self.profile.path.is_none()
    }

    /// The options for the scenario `name`. `default_threads` applies without agents, and `None` means one per CPU.
    pub fn options(&self, name: &str, default_threads: Option<u16>) -> Result<RunOptions, Failure> {
        let generators = self.generators.generators(default_threads)?;
        if self.is_local() && !generators.agents.is_empty() {
            return Err(Failure::usage(
                "agents need a running cluster; pass --bootstrap or --profile",
            ));
        }
        Ok(RunOptions {
            name: name.to_owned(),
            prefix: "scenario",
            cluster: (!self.is_local()).then(|| self.discover()).transpose()?,
            broker_pid: self.broker_pid.clone(),
            local: TemporaryClusterOptions {
                data_dir: self.data_dir.clone(),
                cores: self.cores.unwrap_or(0),
                settings: self.settings.clone(),
                broker_cpus: self.broker_cpus.clone(),
            },
            generators,
            zone: ZoneCommands {
                stop: self.stop_zone.clone(),
                start: self.start_zone.clone(),
            },
            checks_space: false,
        })
    }

    fn discover(&self) -> Result<RunningCluster, Failure> {
        let bootstrap = Bootstrap::from_flags(self.bootstrap.clone(), self.profile.clone());
        // Other Kafka brokers have no HTTP API. A run that needs it says so, and the report of any other has a note.
        let http = runtime()?.block_on(fetch_http_addresses(&bootstrap));
        Ok(RunningCluster {
            target: Target {
                bootstrap: bootstrap.addresses()?,
                client: bootstrap.client_settings()?,
            },
            http: http.unwrap_or_default(),
            admin: bootstrap.profile()?.admin_settings()?,
        })
    }

    /// Runs a scenario, and prints and writes its report. Fails if a check does.
    pub fn run(
        &self,
        scenario: &Scenario,
        options: &RunOptions,
        output: &Output,
    ) -> Result<(), Failure> {
        for path in self.report.iter().chain(&self.save) {
            check_writable(path).map_err(|error| write_failure(path, &error))?;
        }
        let bar = output.progress(Some(scenario.seconds().ceil() as u64), Unit::Steps);
        let stop = stop_on_signal()?;
        let warn = |warning: &str| output.note(warning);
        let result = match scenario::run(scenario, options, &bar, &warn, &stop) {
            Err(error) if stop.is_requested() => {
                return Err(Failure::interrupted(error.to_string()));
            }
            result => result?,
        };
        let printed = output.result(&result, result_text);
        if let Some(path) = &self.report {
            fs::write(path, page(&result)).map_err(|error| write_failure(path, &error))?;
            output.note(&format!("wrote {}", path.display()));
        }
        if let Some(path) = &self.save {
            let json = serde_json::to_string_pretty(&result).map_err(|error| {
                Failure::new(format!("failed to serialize the report: {error}"))
            })?;
            fs::write(path, json + "\n").map_err(|error| write_failure(path, &error))?;
        }
        match result.verdict.violations.first() {
            Some(violation) if result.is_interrupted => {
                Err(Failure::interrupted(violation.clone()))
            }
            Some(violation) => Err(Failure::new(violation.clone())),
            None => printed,
        }
    }
}

fn write_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::io(format!("failed to write {}", path.display()), error)
}

/// Fails before a long run instead of after it, and leaves an earlier report intact.
fn check_writable(path: &Path) -> std::io::Result<()> {
    match fs::File::create_new(path) {
        Ok(_) => fs::remove_file(path),
        Err(_) if path.exists() => fs::File::options().append(true).open(path).map(drop),
        Err(error) => Err(error),
    }
}

//! `tune calibrate`: measures the sustainable throughput of real brokers on this machine.
//! `corelog_tuning::search` selects the runs; this module executes them and saves each result
//! immediately.

pub mod measurement;
mod usage;

use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_tuning::calibration::{
    Brokers, CALIBRATION_FORMAT, Calibration, Cell, Interval, ServeSettings, Trial,
};
use corelog_tuning::plan::quantity::pluralize;
use corelog_tuning::prediction::CELLS_MIN;
use corelog_tuning::search::Grid;
use corelog_tuning::search::settings::{TRIAL_WORKLOAD, next_trial, select_settings, trials_left};
use indicatif::ProgressBar;

use self::measurement::Measurement;
use crate::bench::brokers::BrokerArguments;
use crate::bench::publish::Rate;
use crate::calibration_file;
use crate::command::zones::parse_zones;
use crate::failure::Failure;
use crate::machine::{current_machine, utc_now};
use crate::output::{Output, Unit};
use crate::signals::{StopRequest, runtime};
use crate::table::{Table, cell};

/// Approximate duration of one run including setup, in seconds.
const RUN_DURATION_S: f64 = 2.5;
/// Additional seconds for a run that starts its own brokers.
const BROKER_STARTUP_S: f64 = 1.0;

/// Arguments of `tune calibrate`.
#[derive(Args, Debug)]
pub struct CalibrateArguments {
    /// Output file, updated after each result. An existing calibration in it is resumed.
    #[arg(long, default_value = "calibration.toml")]
    file: PathBuf,
    /// Number of zones, each with one broker: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = parse_zones)]
    zones: u16,
    /// Target p99 acknowledgment latency, in milliseconds.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    target_p99_ms: u64,
    /// Measure fewer workloads with fewer repetitions, in about five minutes. A later full run
    /// reuses the results.
    #[arg(long)]
    quick: bool,
    /// Stop after this many minutes and keep the partial results.
    #[arg(long, value_name = "MINUTES", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: Option<u64>,
    /// Measure throughput only, without tuning broker settings.
    #[arg(long)]
    keep_settings: bool,
    /// Discard the existing results and start over.
    #[arg(long)]
    anew: bool,
    #[command(flatten)]
    placement: PlacementArguments,
}

/// The disk and cores on which the measured brokers run.
#[derive(Args, Clone, Debug)]
pub struct PlacementArguments {
    /// Directory on the disk to measure. The brokers use a temporary subdirectory.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Cores per broker. With 0, a single broker uses all CPUs except one for the load generator,
    /// and multiple brokers use one each.
    #[arg(long, default_value_t = 0)]
    cores: usize,
}

impl PlacementArguments {
    /// Builds the arguments for starting `count` brokers with these settings.
    pub fn brokers(&self, count: u16, settings: &[(&str, u64)]) -> BrokerArguments {
        let cpus = available_parallelism().map_or(1, |cpus| cpus.get());
        let cores = match (self.cores, count) {
            (0, 1) => cpus.saturating_sub(1).max(1),
            (0, _) => 1,
            (cores, _) => cores,
        };
        let settings = settings.iter();
        BrokerArguments {
            data_dir: self.data_dir.clone(),
            cores,
            settings: settings
                .map(|(key, value)| ((*key).to_owned(), value.to_string()))
                .collect(),
            broker_cpus: Vec::new(),
        }
    }
}

/// Runs the calibration and prints the results.
pub fn run(arguments: &CalibrateArguments, output: &Output) -> Result<(), Failure> {
    let mut calibration = load_or_create(arguments)?;
    let grid = match arguments.quick {
        true => Grid::quick(),
        false => Grid::full(),
    };
    let trials = match arguments.keep_settings || !calibration.cells.is_empty() {
        true => 0,
        false => trials_left(&calibration.serve.trials),
    };
    let runs = trials as f64 + grid.runs_left(&calibration.cells);
    let expected_s = runs * RUN_DURATION_S + trials as f64 * BROKER_STARTUP_S;
    output.note(&format!(
        "estimated time: {:.0} minutes; press Ctrl-C to stop, and rerun the command to resume from {}",
        (expected_s / 60.0).ceil(),
        arguments.file.display()
    ));
    let bar = output.progress(Some(runs.ceil() as u64), Unit::Steps);
    let is_complete = runtime()?.block_on(async {
        let stop = StopRequest::listen()?;
        let calibrator = Calibrator {
            arguments,
            bar: bar.clone(),
            deadline: arguments
                .minutes
                .map(|minutes| Instant::now() + Duration::from_secs(minutes * 60)),
            stop,
        };
        if trials > 0 {
            calibrator.choose_settings(&mut calibration).await?;
        }
        calibrator.measure(&mut calibration, grid, output).await
    });
    bar.finish_and_clear();
    if !is_complete? {
        output.note("the calibration is incomplete; rerun the command to resume");
    }
    output.result(&calibration, |calibration| {
        format_summary(calibration, arguments)
    })
}

/// Loads the calibration to resume, or creates an empty one. Fails if the existing one is
/// incompatible.
fn load_or_create(arguments: &CalibrateArguments) -> Result<Calibration, Failure> {
    let new = Calibration {
        format: CALIBRATION_FORMAT,
        made_at: utc_now(),
        corelog_version: env!("CARGO_PKG_VERSION").to_owned(),
        target_ack_p99_us: arguments.target_p99_ms * 1_000,
        machine: current_machine(),
        brokers: Brokers {
            count: u32::from(arguments.zones),
            cores: arguments.placement.brokers(arguments.zones, &[]).cores as u32,
            durability: String::new(),
        },
        serve: ServeSettings::default(),
        cells: Vec::new(),
    };
    if arguments.anew || !arguments.file.exists() {
        return Ok(new);
    }
    let (existing, _) = calibration_file::read_partial(&arguments.file)?;
    let differs = [
        ("a different machine", existing.machine != new.machine),
        (
            "a different corelog version",
            existing.corelog_version != new.corelog_version,
        ),
        (
            "a different latency target",
            existing.target_ack_p99_us != new.target_ack_p99_us,
        ),
        (
            "a different broker or core count",
            (existing.brokers.count, existing.brokers.cores)
                != (new.brokers.count, new.brokers.cores),
        ),
    ];
    match differs.iter().find(|(_, differs)| *differs) {
        Some((property, _)) => Err(Failure::usage(format!(
            "{} was calibrated for {property}; choose another --file, or start over with --anew",
            arguments.file.display()
        ))),
        None => Ok(existing),
    }
}

/// State shared by the two phases of a calibration: tuning settings and measuring workloads.
struct Calibrator<'a> {
    arguments: &'a CalibrateArguments,
    bar: ProgressBar,
    deadline: Option<Instant>,
    stop: StopRequest,
}

impl Calibrator<'_> {
    fn should_stop(&self) -> bool {
        self.stop.is_requested()
            || self
                .deadline
                .is_some_and(|deadline| Instant::now() >= deadline)
    }

    async fn start(&self, settings: &[(&str, u64)]) -> Result<Measurement, Failure> {
        let count = self.arguments.zones;
        let brokers = self.arguments.placement.brokers(count, settings);
        Measurement::start(count, &brokers, &self.stop, &self.bar).await
    }

    fn write(&self, calibration: &Calibration) -> Result<(), Failure> {
        calibration_file::write(&self.arguments.file, calibration)
    }

    /// Tries candidate values, each on newly started brokers, until all settings are chosen.
    async fn choose_settings(&self, calibration: &mut Calibration) -> Result<(), Failure> {
        while let Some((tunable, value)) = next_trial(&calibration.serve.trials) {
            if self.should_stop() {
                return Ok(());
            }
            self.bar
                .set_message(format!("{} = {value}", tunable.setting));
            let mut settings = calibration.serve.values();
            settings.retain(|(name, _)| *name != tunable.setting);
            settings.push((tunable.setting, value));
            let mut measurement = self.start(&settings).await?;
            let run = measurement
                .run(&TRIAL_WORKLOAD, Rate::Max, tunable.in_flight)
                .await?;
            let Some(run) = run else { return Ok(()) };
            let mut trials = std::mem::take(&mut calibration.serve.trials);
            let is_same =
                |trial: &&mut Trial| trial.setting == tunable.setting && trial.value == value;
            match trials.iter_mut().find(is_same) {
                Some(trial) => trial.runs.push(run),
                None => trials.push(Trial {
                    setting: tunable.setting.to_owned(),
                    value,
                    runs: vec![run],
                }),
            }
            calibration.serve = select_settings(trials);
            self.write(calibration)?;
        }
        Ok(())
    }

    /// Searches for the highest rate of each workload until the results are precise enough. Returns
    /// `false` if stopped early.
    async fn measure(
        &self,
        calibration: &mut Calibration,
        mut grid: Grid,
        output: &Output,
    ) -> Result<bool, Failure> {
        if self.should_stop() {
            return Ok(false);
        }
        let mut measurement = self.start(&calibration.serve.values()).await?;
        let target_us = calibration.target_ack_p99_us;
        while let Some(workload) = grid.next(&calibration.cells) {
            if self.should_stop() {
                return Ok(false);
            }
            self.bar
                .set_length(self.bar.position() + grid.runs_left(&calibration.cells).ceil() as u64);
            self.bar.set_message(workload.to_string());
            let index = calibration
                .cells
                .iter()
                .position(|cell| cell.workload == workload);
            let existing = index.and_then(|index| calibration.cells.get(index));
            let start = existing.map(|cell| cell.records_per_s.median);
            let repetition = existing.map_or(0, Cell::repetitions) + 1;
            let mut runs = existing.map_or_else(Vec::new, |cell| cell.runs.clone());
            let new_runs = measurement
                .search(&workload, start, repetition, target_us)
                .await?;
            let Some(new_runs) = new_runs else {
                return Ok(false);
            };
            runs.extend(new_runs);
            match (
                Cell::from_runs(workload, runs, target_us),
                index.and_then(|index| calibration.cells.get_mut(index)),
            ) {
                (Some(cell), Some(existing)) => *existing = cell,
                (Some(cell), None) => calibration.cells.push(cell),
                (None, _) => {
                    output.note(&format!(
                        "skipped because no rate met the latency target: {workload}"
                    ));
                    grid.workloads.retain(|candidate| *candidate != workload);
                }
            }
            calibration
                .brokers
                .durability
                .clone_from(&measurement.durability);
            self.write(calibration)?;
        }
        Ok(true)
    }
}

fn format_summary(calibration: &Calibration, arguments: &CalibrateArguments) -> String {
    let brokers = &calibration.brokers;
    let rows = calibration.cells.iter().map(|result| {
        let Interval { median, low, high } = result.records_per_s;
        let workload = &result.workload;
        [
            cell(workload.record_bytes),
            cell(workload.batch_bytes),
            cell(workload.producers),
            cell(workload.keys),
            cell(workload.partitions),
            cell(format!("{median:.0}")),
            cell(format!("{low:.0}..{high:.0}")),
            cell(format!(
                "{:.0}",
                median * workload.record_bytes as f64 / 1e6
            )),
            cell(format!("{:.1}", result.ack_p99_us as f64 / 1e3)),
            cell(format!("{:.2}", result.broker_cpu_s_per_gb)),
            cell(&result.limited_by),
        ]
    });
    let header = [
        "RECORD",
        "BATCH",
        "PRODUCERS",
        "KEYS",
        "PARTITIONS",
        "RECORDS/S",
        "INTERVAL",
        "MB/S",
        "P99 MS",
        "CPU-S/GB",
        "LIMITED BY",
    ];
    let settings: Vec<String> = calibration
        .serve
        .values()
        .iter()
        .map(|(name, value)| format!("{name} = {value}"))
        .collect();
    let settings = match settings.is_empty() {
        true if calibration.cells.is_empty() => "unknown (no measurements yet)".to_owned(),
        true => "all defaults".to_owned(),
        false => settings.join(", "),
    };
    let too_few_note = match calibration.cells.len() < CELLS_MIN {
        true => format!(
            "\n`corelog tune plan` needs at least {CELLS_MIN} workloads for predictions; rerun \
             the command to measure more"
        ),
        false => String::new(),
    };
    let disturbance = calibration.disturbance_warning();
    let disturbance =
        disturbance.map_or_else(String::new, |warning| format!("\nWarning: {warning}"));
    format!(
        "{}\n\nHighest rates with a p99 acknowledgment latency within {} ms, on {} with {} \
         each.\nSettings for this machine: {settings}\nApply them with calibration_file = \
         \"{}\"{too_few_note}{disturbance}",
        Table::new(header, rows),
        calibration.target_ack_p99_us / 1_000,
        pluralize(brokers.count.into(), "broker", "brokers"),
        pluralize(brokers.cores.into(), "core", "cores"),
        arguments.file.display()
    )
}

//! `tune calibrate`: measures the sustainable throughput of real brokers on this machine.

use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_bench::calibration::Calibrator;
use corelog_bench::machine::{current_machine, utc_now};
use corelog_cluster::TemporaryClusterOptions;
use corelog_tuning::calibration::{
    Brokers, CALIBRATION_FORMAT, Calibration, Interval, ServeSettings,
};
use corelog_tuning::calibration_file;
use corelog_tuning::plan::quantity::pluralize;
use corelog_tuning::prediction::CELLS_MIN;
use corelog_tuning::search::Grid;
use corelog_tuning::search::settings::trials_left;

use crate::command::zones::parse_zones;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::stop_on_signal;
use crate::table::{Table, cell};
use crate::units::{MILLISECONDS, MINUTES};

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
    #[arg(long, default_value_t = 50, value_parser = MILLISECONDS.range::<u64>(1..=60_000))]
    target_p99_ms: u64,
    /// Measure fewer workloads with fewer repetitions, in about five minutes. A later full run
    /// reuses the results.
    #[arg(long)]
    quick: bool,
    /// Stop after this many minutes and keep the partial results.
    #[arg(long, value_name = "MINUTES", value_parser = MINUTES.range::<u64>(1..=10_000))]
    minutes: Option<u64>,
    /// Measure throughput only, without tuning broker settings.
    #[arg(long)]
    keep_settings: bool,
    /// Discard the existing results and start over.
    #[arg(long)]
    restart: bool,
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
    /// The options for starting `count` brokers.
    pub fn brokers(&self, count: u32) -> TemporaryClusterOptions {
        let cpus = available_parallelism().map_or(1, |cpus| cpus.get());
        let cores = match (self.cores, count) {
            (0, 1) => cpus.saturating_sub(1).max(1),
            (0, _) => 1,
            (cores, _) => cores,
        };
        TemporaryClusterOptions {
            data_dir: self.data_dir.clone(),
            cores,
            ..TemporaryClusterOptions::default()
        }
    }
}

/// Runs the calibration and prints the results.
pub fn run(arguments: &CalibrateArguments, output: &Output) -> Result<(), Failure> {
    let mut calibration = load_or_create(arguments)?;
    let grid = if arguments.quick {
        Grid::quick()
    } else {
        Grid::full()
    };
    let trials = if arguments.keep_settings || !calibration.cells.is_empty() {
        0
    } else {
        trials_left(&calibration.serve.trials)
    };
    let runs = trials as f64 + grid.runs_left(&calibration.cells);
    let expected_s = runs * RUN_DURATION_S + trials as f64 * BROKER_STARTUP_S;
    output.note(&format!(
        "estimated time: {:.0} minutes; press Ctrl-C to stop, and rerun the command to resume from {}",
        (expected_s / 60.0).ceil(),
        arguments.file.display()
    ));
    let bar = output.progress(Some(runs.ceil() as u64), Unit::Steps);
    let calibrator = Calibrator {
        placement: arguments.placement.brokers(calibration.brokers.count),
        bar: &bar,
        deadline: arguments
            .minutes
            .map(|minutes| Instant::now() + Duration::from_secs(minutes * 60)),
        stop: stop_on_signal()?,
        save: &|calibration| calibration_file::write(&arguments.file, calibration),
        warn: &|warning| output.note(warning),
    };
    if trials > 0 {
        calibrator.choose_settings(&mut calibration)?;
    }
    let is_complete = calibrator.measure(&mut calibration, grid);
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
        created_at: utc_now(),
        corelog_version: env!("CARGO_PKG_VERSION").to_owned(),
        target_ack_p99_us: arguments.target_p99_ms * 1_000,
        machine: current_machine(),
        brokers: Brokers {
            count: u32::from(arguments.zones),
            cores: arguments.placement.brokers(arguments.zones.into()).cores as u32,
            durability: String::new(),
        },
        serve: ServeSettings::default(),
        cells: Vec::new(),
    };
    if arguments.restart || !arguments.file.exists() {
        return Ok(new);
    }
    let loaded = calibration_file::read_partial(&arguments.file).map_err(Failure::usage)?;
    let existing = loaded.calibration;
    match existing.difference_from(&new) {
        Some(property) => Err(Failure::usage(format!(
            "{} was calibrated for {property}; choose another --file, or start over with --restart",
            arguments.file.display()
        ))),
        None => Ok(existing),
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
    let settings = if !settings.is_empty() {
        settings.join(", ")
    } else if calibration.cells.is_empty() {
        "unknown (no measurements yet)".to_owned()
    } else {
        "all defaults".to_owned()
    };
    let too_few_note = if calibration.cells.len() < CELLS_MIN {
        format!(
            "\n`corelog tune plan` needs at least {CELLS_MIN} workloads for predictions; rerun \
             the command to measure more"
        )
    } else {
        String::new()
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

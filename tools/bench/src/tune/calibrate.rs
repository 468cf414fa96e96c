//! `tune calibrate`: measures the sustainable throughput of real brokers, on this machine or in an existing cluster.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_analysis::search::settings::trials_left;
use corelog_analysis::search::{Grid, disturbance_warning};
use corelog_cli::failure::Failure;
use corelog_cli::output::{Output, Unit};
use corelog_cli::signals::stop_on_signal;
use corelog_cli::table::{Table, cell};
use corelog_cli::units::{MILLISECONDS, MINUTES, parse_zones};
use corelog_load::calibration::{Calibrator, Target};
use corelog_load::machine::{current_machine, utc_now};
use corelog_tuning::calibration::{
    Brokers, CALIBRATION_FORMAT, CELLS_MIN, Calibration, Interval, ServeSettings,
};
use corelog_tuning::calibration_file;
use corelog_tuning::quantity::{format_number, pluralize};

use super::setup::SetupArguments;

/// Approximate time that a run needs besides its warm-up and its measurement, in seconds.
const RUN_SETUP_S: f64 = 1.0;
/// Additional seconds for a run that starts its own brokers.
const BROKER_STARTUP_S: f64 = 1.0;

/// Arguments of `tune calibrate`.
#[derive(Args, Debug)]
pub struct CalibrateArguments {
    /// Output file, updated after each result. An existing calibration in it is resumed.
    #[arg(long, default_value = "calibration.toml")]
    file: PathBuf,
    /// Number of zones, each with one broker: 1, 3 or 5.
    #[arg(long, default_value_t = 1, value_parser = parse_zones, conflicts_with = "cluster")]
    zones: u16,
    /// Target p99 acknowledgment latency.
    #[arg(long = "target-p99", value_name = "DURATION", default_value = "50ms", value_parser = MILLISECONDS.range::<u64>(1..=60_000))]
    target_p99_ms: u64,
    /// Measure fewer workloads with fewer repetitions, in about five minutes. A later full run
    /// reuses the results.
    #[arg(long)]
    quick: bool,
    /// Measure only keyed workloads, with enough partitions and producers for every core. --cluster implies this.
    #[arg(long)]
    keyed: bool,
    /// Stop after this time, in whole minutes, and keep the partial results.
    #[arg(long = "max-duration", value_name = "DURATION", value_parser = MINUTES.range::<u64>(1..=10_000))]
    minutes: Option<u64>,
    /// Measure throughput only, without tuning broker settings.
    #[arg(long)]
    keep_settings: bool,
    /// Discard the existing results and start over.
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    setup: SetupArguments,
}

/// Runs the calibration and prints the results.
pub fn run(arguments: &CalibrateArguments, output: &Output) -> Result<(), Failure> {
    let setup = arguments.setup.resolve(arguments.zones.into())?;
    let mut calibration = load_or_create(arguments, &setup.target)?;
    let brokers = &calibration.brokers;
    let is_existing = brokers.cluster_id.is_some();
    if !is_existing {
        output.note(
            "measuring temporary brokers on this machine; pass --cluster for an existing cluster",
        );
    }
    let grid = if arguments.keyed || is_existing {
        Grid::keyed(brokers.count * brokers.cores, arguments.quick)
    } else if arguments.quick {
        Grid::quick()
    } else {
        Grid::full()
    };
    let trials = if is_existing || arguments.keep_settings || !calibration.cells.is_empty() {
        0
    } else {
        trials_left(&calibration.serve.trials)
    };
    let runs = trials as f64 + grid.runs_left(&calibration.cells);
    let warm_ups = grid.workloads.iter().map(|load| setup.warm_up_s(load));
    let warm_up_s = warm_ups.sum::<u64>() as f64 / grid.workloads.len() as f64;
    let expected_s =
        runs * (warm_up_s + setup.run_s as f64 + RUN_SETUP_S) + trials as f64 * BROKER_STARTUP_S;
    output.note(&format!(
        "estimated time: {:.0} minutes; press Ctrl-C to stop, and rerun the command to resume from {}",
        (expected_s / 60.0).ceil(),
        arguments.file.display()
    ));
    let bar = output.progress(Some(runs.ceil() as u64), Unit::Steps);
    let calibrator = Calibrator {
        setup,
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
fn load_or_create(arguments: &CalibrateArguments, target: &Target) -> Result<Calibration, Failure> {
    let (machine, brokers) = match target {
        Target::Existing(cluster) => (cluster.machine.clone(), cluster.brokers.clone()),
        Target::Temporary(placement) => {
            let brokers = Brokers {
                count: u32::from(arguments.zones),
                cores: placement.cores as u32,
                durability: String::new(),
                cluster_id: None,
            };
            (current_machine(), brokers)
        }
    };
    let new = Calibration {
        format: CALIBRATION_FORMAT,
        created_at: utc_now(),
        corelog_version: env!("CARGO_PKG_VERSION").to_owned(),
        target_ack_p99_us: arguments.target_p99_ms * 1_000,
        machine,
        brokers,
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
    let too_few_note = if calibration.cells.len() < CELLS_MIN {
        format!(
            "\n`corelog tune plan` needs at least {CELLS_MIN} workloads for predictions; rerun \
             the command to measure more"
        )
    } else {
        String::new()
    };
    let disturbance = disturbance_warning(calibration);
    let disturbance =
        disturbance.map_or_else(String::new, |warning| format!("\nWarning: {warning}"));
    let keyed = calibration
        .keyed_cells()
        .next()
        .map_or_else(String::new, |cell| {
            format!(
                "\nKeyed rate: {} records/s, limited by {} ({}).",
                format_number(cell.records_per_s.median.round()),
                cell.limited_by,
                cell.workload
            )
        });
    format!(
        "{}\n\nHighest rates with a p99 acknowledgment latency within {} ms, on {} with {} \
         each.{keyed}{}{too_few_note}{disturbance}",
        Table::new(header, rows),
        calibration.target_ack_p99_us / 1_000,
        pluralize(brokers.count.into(), "broker", "brokers"),
        pluralize(brokers.cores.into(), "core", "cores"),
        format_settings(calibration, arguments)
    )
}

fn format_settings(calibration: &Calibration, arguments: &CalibrateArguments) -> String {
    if calibration.brokers.cluster_id.is_some() {
        return String::new();
    }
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
    format!(
        "\nSettings for this machine: {settings}\nApply them with calibration_file = \"{}\"",
        arguments.file.display()
    )
}

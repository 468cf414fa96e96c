//! `tune check`: validates a calibration's predictions.

use std::path::PathBuf;

use clap::Args;
use corelog_analysis::validation::{
    RELATIVE_ERROR_MAX, REPETITIONS, ValidationResult, validation_cases,
};
use corelog_cli::failure::Failure;
use corelog_cli::output::{Output, Unit};
use corelog_cli::signals::stop_on_signal;
use corelog_cli::table::{Severity, Table, cell};
use corelog_cli::units::counted;
use corelog_load::calibration::{Target, validate};
use corelog_tuning::calibration::Brokers;
use corelog_tuning::calibration_file;

use super::setup::SetupArguments;

/// Arguments of `tune check`.
#[derive(Args, Debug)]
pub struct CheckArguments {
    /// File written by `corelog tune calibrate`.
    #[arg(long, default_value = "calibration.toml")]
    file: PathBuf,
    /// Searches per workload. Fewer are faster and less precise.
    #[arg(long, default_value_t = REPETITIONS, value_parser = clap::value_parser!(u32).range(1..=100))]
    repetitions: u32,
    #[command(flatten)]
    setup: SetupArguments,
}

/// Measures the check workloads and prints predicted and measured rates.
pub fn run(arguments: &CheckArguments, output: &Output) -> Result<(), Failure> {
    let file = calibration_file::read(&arguments.file).map_err(Failure::usage)?;
    let calibration = file.calibration;
    let checks = validation_cases(&calibration);
    let checks = checks.map_err(|error| Failure::new(error.to_string()))?;
    let setup = arguments.setup.resolve(calibration.brokers.count)?;
    require_same_brokers(&calibration.brokers, &setup.target).map_err(Failure::usage)?;
    let repetitions = arguments.repetitions;
    let bar = output.progress(Some(0), Unit::Steps);
    let results = validate(
        &calibration,
        checks,
        &setup,
        repetitions,
        &bar,
        &stop_on_signal()?,
    )?;
    let printed = output.list(&results, table);
    let failed = results.iter().filter(|result| !result.passed()).count();
    if failed > 0 {
        return Err(Failure::new(format!(
            "{failed} of {} predictions failed: the median of {repetitions} searches must be \
             inside the interval and within {:.0}% of the prediction, both scaled to the \
             machine's current speed. Check for background load, or run `corelog tune calibrate \
             --restart`",
            results.len(),
            RELATIVE_ERROR_MAX * 100.0
        )));
    }
    printed
}

fn require_same_brokers(calibrated: &Brokers, target: &Target) -> Result<(), String> {
    let identity = |brokers: &Brokers| (brokers.cluster_id.clone(), brokers.count, brokers.cores);
    let cores = counted(calibrated.cores, "core");
    match (target, &calibrated.cluster_id) {
        (Target::Existing(cluster), _) if identity(&cluster.brokers) == identity(calibrated) => {
            Ok(())
        }
        (Target::Temporary(placement), None) if placement.cores == calibrated.cores as usize => {
            Ok(())
        }
        (_, None) => Err(format!(
            "the calibration is valid only for temporary brokers with {cores}; use --cores {}",
            calibrated.cores
        )),
        (_, Some(id)) => Err(format!(
            "the calibration is valid only for cluster {id}, with {} of {cores}; use --cluster with its address",
            counted(calibrated.count, "broker")
        )),
    }
}

fn table(results: &[ValidationResult]) -> Table {
    let rows = results.iter().map(|result| {
        let workload = &result.workload;
        let verdict = |passed: bool| {
            if passed {
                cell("yes").with_severity(Severity::Good)
            } else {
                cell("no").with_severity(Severity::Bad)
            }
        };
        [
            cell(workload.record_bytes),
            cell(workload.batch_bytes),
            cell(workload.producers),
            cell(workload.partitions),
            cell(format!("{:.0}", result.predicted.median)),
            cell(format!(
                "{:.0}..{:.0}",
                result.predicted.low, result.predicted.high
            )),
            cell(format!("{:.2}", result.speed_factor)),
            cell(format!("{:.0}", result.median)),
            verdict(result.is_in_interval),
            cell(format!("{:+.0}%", result.relative_error * 100.0)),
            verdict(result.is_close),
        ]
    });
    Table::new(
        [
            "RECORD",
            "BATCH",
            "PRODUCERS",
            "PARTITIONS",
            "PREDICTED",
            "INTERVAL",
            "SPEED",
            "MEASURED",
            "IN INTERVAL",
            "DEVIATION",
            "IN TOLERANCE",
        ],
        rows,
    )
}

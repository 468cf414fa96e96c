//! `tune check`: validates a calibration's predictions on this machine.

use std::path::PathBuf;

use clap::Args;
use corelog_bench::calibration::validate;
use corelog_tuning::calibration_file;
use corelog_tuning::validation::{RELATIVE_ERROR_MAX, REPETITIONS, ValidationResult};

use super::calibrate::PlacementArguments;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::stop_on_signal;
use crate::table::{Severity, Table, cell};
use crate::units::counted;

/// Arguments of `tune check`.
#[derive(Args, Debug)]
pub struct CheckArguments {
    /// File written by `corelog tune calibrate`.
    #[arg(long, default_value = "calibration.toml")]
    file: PathBuf,
    #[command(flatten)]
    placement: PlacementArguments,
}

/// Measures the check workloads and prints predicted and measured rates.
pub fn run(arguments: &CheckArguments, output: &Output) -> Result<(), Failure> {
    let file = calibration_file::read(&arguments.file).map_err(Failure::usage)?;
    let calibration = file.calibration;
    let checks = calibration.validation_cases();
    let checks = checks.map_err(|error| Failure::new(error.to_string()))?;
    let brokers = arguments.placement.brokers(calibration.brokers.count);
    if brokers.cores != calibration.brokers.cores as usize {
        return Err(Failure::usage(format!(
            "the calibration is valid only for brokers with {}; use --cores {}",
            counted(calibration.brokers.cores, "core"),
            calibration.brokers.cores
        )));
    }
    let bar = output.progress(Some(0), Unit::Steps);
    let results = validate(&calibration, checks, &brokers, &bar, &stop_on_signal()?)?;
    let printed = output.list(&results, table);
    let failed = results.iter().filter(|result| !result.passed()).count();
    if failed > 0 {
        return Err(Failure::new(format!(
            "{failed} of {} predictions failed: the median of {REPETITIONS} searches must be \
             inside the interval and within {:.0}% of the prediction, both scaled to the \
             machine's current speed. Check for background load, or run `corelog tune calibrate \
             --restart`",
            results.len(),
            RELATIVE_ERROR_MAX * 100.0
        )));
    }
    printed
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

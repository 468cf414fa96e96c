//! `tune check`: validates a calibration's predictions on this machine.

use std::path::PathBuf;

use clap::Args;
use corelog_tuning::search::best_run;
use corelog_tuning::validation::{
    MeasuredRates, RELATIVE_ERROR_MAX, REPETITIONS, ValidationCase, ValidationResult, evaluate,
};

use super::calibrate::PlacementArguments;
use super::calibrate::measurement::Measurement;
use crate::calibration_file;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::{StopRequest, runtime};
use crate::table::{Severity, Table, cell};

/// Average number of runs per search.
const RUNS_PER_SEARCH: u32 = 4;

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
    let (calibration, _) = calibration_file::read(&arguments.file)?;
    let checks = calibration.validation_cases();
    let checks = checks.map_err(|error| Failure::new(error.to_string()))?;
    let count = u16::try_from(calibration.brokers.count).unwrap_or(u16::MAX);
    let brokers = arguments
        .placement
        .brokers(count, &calibration.serve.values());
    if brokers.cores != calibration.brokers.cores as usize {
        return Err(Failure::usage(format!(
            "the calibration is valid only for brokers with {} cores; use --cores {}",
            calibration.brokers.cores, calibration.brokers.cores
        )));
    }
    // Each check searches its own workload and the nearest calibrated workload.
    let searches = REPETITIONS * checks.len() as u32 * 2;
    let bar = output.progress(Some(u64::from(searches * RUNS_PER_SEARCH)), Unit::Steps);
    let target_us = calibration.target_ack_p99_us;
    let samples = runtime()?.block_on(async {
        let stop = StopRequest::listen()?;
        let mut measurement = Measurement::start(count, &brokers, &stop, &bar).await?;
        let mut samples = vec![MeasuredRates::default(); checks.len()];
        // Interleave the checks so that drift in machine performance affects them equally.
        for repetition in 1..=REPETITIONS {
            for (check, samples) in checks.iter().zip(&mut samples) {
                let ValidationCase {
                    workload,
                    predicted,
                } = check;
                let expected = predicted.records_per_s.median;
                let nearest_expected = predicted.nearest_records_per_s;
                let targets = [
                    (workload, expected, &mut samples.measured),
                    (&predicted.nearest, nearest_expected, &mut samples.nearest),
                ];
                for (workload, expected, rates) in targets {
                    bar.set_message(workload.to_string());
                    let start = rates.last().copied().unwrap_or(expected);
                    let search = measurement.search(workload, Some(start), repetition, target_us);
                    let Some(runs) = search.await? else {
                        return Err(Failure::new(
                            "interrupted before all workloads were measured",
                        ));
                    };
                    let best = best_run(&runs, target_us);
                    rates.push(best.map_or(0.0, |run| run.scheduled_records_per_s));
                }
            }
        }
        Ok::<_, Failure>(samples)
    });
    bar.finish_and_clear();
    let results = evaluate(checks.into_iter().zip(samples?).collect());
    output.list(&results, table)?;
    let failed = results.iter().filter(|result| !result.passed()).count();
    if failed > 0 {
        return Err(Failure::new(format!(
            "{failed} of {} predictions failed: the median of {REPETITIONS} searches must be \
             inside the interval and within {:.0}% of the prediction, both scaled to the \
             machine's current speed. Check for background load, or run `corelog tune calibrate \
             --anew`",
            results.len(),
            RELATIVE_ERROR_MAX * 100.0
        )));
    }
    Ok(())
}

fn table(results: &[ValidationResult]) -> Table {
    let rows = results.iter().map(|result| {
        let workload = &result.workload;
        let verdict = |passed: bool| match passed {
            true => cell("yes").with_severity(Severity::Good),
            false => cell("no").with_severity(Severity::Bad),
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
            cell(format!("{:.2}", result.pace)),
            cell(format!("{:.0}", result.median)),
            verdict(result.is_in_interval),
            cell(format!("{:+.0}%", result.off * 100.0)),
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

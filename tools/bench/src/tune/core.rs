//! `tune core`: measures the CPU cost per record.

use std::path::PathBuf;

use clap::Args;
use corelog_analysis::core_cost::{CoreMeasurement, CorePlan, CoreReport, Stage, StageCost};
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::table::{Cell, Table, cell, optional_cell};
use corelog_cli::units::SECONDS;

use super::progress::{measure_in, no_results_error};

/// Arguments of `tune core`.
#[derive(Args, Debug)]
pub struct CoreArguments {
    /// Directory on the disk to append to. A temporary log of up to 256 MiB is created in it.
    #[arg(long, default_value = "corelog-data")]
    data_dir: PathBuf,
    /// How long to measure.
    #[arg(long = "duration", value_name = "DURATION", default_value = "27s", value_parser = SECONDS.range::<u64>(1..=3_600))]
    seconds: u64,
}

/// Runs the measurement and prints the results.
pub fn run(arguments: &CoreArguments, output: &Output) -> Result<(), Failure> {
    let plan = CorePlan::standard(arguments.seconds);
    let measurements = measure_in(&arguments.data_dir, output, |progress| {
        corelog_hardware::tune_core(&arguments.data_dir, plan, progress)
    })?;
    if measurements.is_empty() {
        return Err(no_results_error());
    }
    output.result(&CoreReport { measurements }, |report| {
        format_report(&report.measurements)
    })
}

fn format_report(measurements: &[CoreMeasurement]) -> String {
    let per_record = table(measurements, |cost| cost.ns_per_record);
    let per_byte = table(measurements, |cost| cost.ns_per_byte * 1e3);
    format!(
        "CPU time per record, in ns\n{per_record}\n\nCPU time per 1,000 bytes, in \
         ns\n{per_byte}\n\nPUBLISHES/S: records per second that a dedicated core can receive, \
         verify and append.\nCHECKSUM and COPY are baselines: the minimum cost of checksumming \
         or copying the data."
    )
}

fn table(measurements: &[CoreMeasurement], metric: impl Fn(&StageCost) -> f64) -> Table {
    let header = Stage::ALL.map(|stage| stage.name().to_uppercase());
    let [receive, verify, append, send, checksum, copy] = header.each_ref().map(String::as_str);
    let rows = measurements.iter().map(|measurement| {
        let cost = |stage: Stage| -> Cell {
            let cost = measurement.cost(stage).map(&metric);
            optional_cell(cost.map(|cost| format!("{cost:.1}")))
        };
        [
            cell(measurement.record_bytes),
            cell(measurement.batch_bytes),
            cost(Stage::Receive),
            cost(Stage::Verify),
            cost(Stage::Append),
            cost(Stage::Send),
            cost(Stage::Checksum),
            cost(Stage::Copy),
            cell(format!("{:.0}", measurement.publish_records_per_s)),
        ]
    });
    Table::new(
        [
            "RECORD",
            "BATCH",
            receive,
            verify,
            append,
            send,
            checksum,
            copy,
            "PUBLISHES/S",
        ],
        rows,
    )
}

//! `tune disk`: measures disk throughput and latency.

use std::path::PathBuf;

use clap::Args;
use corelog_analysis::disk::DiskPlan;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::table::{Table, cell};
use corelog_cli::units::SECONDS;

use super::progress::{measure_in, no_results_error};

/// Arguments of `tune disk`.
#[derive(Args, Debug)]
pub struct DiskArguments {
    /// Directory on the disk to measure. A temporary file of 512 MiB is created in it.
    #[arg(long, default_value = "corelog-data")]
    data_dir: PathBuf,
    /// How long to measure.
    #[arg(long = "duration", value_name = "DURATION", default_value = "24s", value_parser = SECONDS.range::<u64>(1..=3_600))]
    seconds: u64,
}

/// Runs the measurement and prints the results.
pub fn run(arguments: &DiskArguments, output: &Output) -> Result<(), Failure> {
    let plan = DiskPlan::standard(arguments.seconds);
    let report = measure_in(&arguments.data_dir, output, |progress| {
        corelog_hardware::tune_disk(&arguments.data_dir, plan, progress)
    })?;
    if report.append.is_empty() {
        return Err(no_results_error());
    }
    output.result(&report, |report| {
        let appends = report.append.iter().map(|result| ("append", result));
        let reads = report.read.iter().map(|result| ("read", result));
        let rows = appends.chain(reads).map(|(operation, result)| {
            [
                cell(operation),
                cell(result.block_bytes),
                cell(result.in_flight),
                cell(format!("{:.1}", result.mb_per_s)),
                cell(result.p50_us),
                cell(result.p99_us),
            ]
        });
        let header = ["TEST", "BYTES", "IN FLIGHT", "MB/S", "P50 US", "P99 US"];
        Table::new(header, rows).to_string()
    })
}

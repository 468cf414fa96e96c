//! `tune disk`: measures disk throughput and latency.

use std::path::PathBuf;

use clap::Args;
use corelog_bench::hardware;
use corelog_tuning::{DiskMeasurement, DiskPlan};

use super::progress::{measure_in, no_results_error};
use crate::failure::Failure;
use crate::output::Output;

/// Arguments of `tune disk`.
#[derive(Args, Debug)]
pub struct DiskArguments {
    /// Directory on the disk to measure. A temporary file of 512 MiB is created in it.
    #[arg(long, default_value = "corelog-data")]
    data_dir: PathBuf,
    /// How long to measure, in seconds.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
}

/// Runs the measurement and prints the results.
pub fn run(arguments: &DiskArguments, output: &Output) -> Result<(), Failure> {
    let plan = DiskPlan::standard(arguments.seconds);
    let report = measure_in(&arguments.data_dir, output, |progress| {
        hardware::tune_disk(&arguments.data_dir, plan, progress)
    })?;
    if report.append.is_empty() {
        return Err(no_results_error());
    }
    output.result(&report, |report| {
        let append = report
            .append
            .iter()
            .map(|measurement| format_line("append", measurement));
        let read = report
            .read
            .iter()
            .map(|measurement| format_line("read", measurement));
        append.chain(read).collect::<Vec<_>>().join("\n")
    })
}

fn format_line(operation: &str, measurement: &DiskMeasurement) -> String {
    format!(
        "{operation:<6} {:>8} bytes, {} in flight: {:>8.1} MB/s, p50 {} us, p99 {} us",
        measurement.block_bytes,
        measurement.in_flight,
        measurement.mb_per_s,
        measurement.p50_us,
        measurement.p99_us
    )
}

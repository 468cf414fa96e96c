//! `bench acceptance`.

use clap::Args;
use corelog_analysis::scenario::Acceptance;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_cli::units::MILLISECONDS;
use corelog_load::scenario::RunOptions;

use super::run_flags::RunFlags;

/// Three local brokers and the generator get equal shares of the CPUs.
const LOCAL_SHARES: usize = 4;

/// Arguments of `bench acceptance`.
#[derive(Args, Debug)]
pub struct AcceptanceArguments {
    /// Multiply all rates and durations by this factor, such as 0.01.
    #[arg(long, default_value_t = 1.0, value_name = "FACTOR")]
    scale: f64,
    /// Multiply the durations by this factor instead.
    #[arg(long, value_name = "FACTOR")]
    time_scale: Option<f64>,
    /// The highest p99 acknowledgment latency that passes.
    #[arg(long = "target-p99", value_name = "DURATION", default_value = "50ms", value_parser = MILLISECONDS.range::<u64>(1..=3_600_000))]
    target_ms: u64,
    /// Run even if the records may not fit on the brokers' drives.
    #[arg(long)]
    skip_space_check: bool,
    #[command(flatten)]
    flags: RunFlags,
}

/// Runs the test, writes the page and prints the verdict.
pub fn run(arguments: &AcceptanceArguments, output: &Output) -> Result<(), Failure> {
    let mut flags = arguments.flags.clone();
    let test = Acceptance {
        rate_scale: arguments.scale,
        time_scale: arguments.time_scale.unwrap_or(arguments.scale),
        target_ms: arguments.target_ms as f64,
        stops_zone: flags.stop_zone.is_some(),
    };
    let scenario = test.scenario().map_err(Failure::usage)?;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let local_cpus = (cpus / LOCAL_SHARES).max(1);
    flags.cores.get_or_insert(local_cpus);
    flags.report.get_or_insert_with(|| "acceptance.html".into());
    let threads = flags.is_local().then_some(local_cpus as u16);
    let options = RunOptions {
        prefix: "acceptance",
        checks_space: !arguments.skip_space_check,
        ..flags.options("acceptance", threads)?
    };
    flags.run(&scenario, &options, output)
}

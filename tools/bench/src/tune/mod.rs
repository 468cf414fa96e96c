//! `corelog tune`: hardware measurement, calibration and capacity planning.

mod calibrate;
mod check;
mod core;
mod disk;
mod net;
mod plan;
mod report;
mod progress;
mod setup;

use clap::Subcommand;
use corelog_cli::failure::Failure;
use corelog_cli::output::Output;
use corelog_runtime::{IoBackend, check_io_uring};

/// Subcommands of `tune`. Their summaries are in [`corelog_cli::forwarded`].
#[derive(Debug, Subcommand)]
pub enum TuneCommand {
    Disk(disk::DiskArguments),
    Net(net::NetArguments),
    Core(core::CoreArguments),
    Plan(plan::PlanArguments),
    Report(report::ReportArguments),
    Calibrate(calibrate::CalibrateArguments),
    Check(check::CheckArguments),
}

/// Runs the command.
pub fn run(command: &TuneCommand, output: &Output) -> Result<(), Failure> {
    let runs_cores = !matches!(command, TuneCommand::Plan(_) | TuneCommand::Report(_));
    if runs_cores && let Err(error) = check_io_uring() {
        output.note(&IoBackend::fallback_warning(&error));
    }
    match command {
        TuneCommand::Disk(arguments) => disk::run(arguments, output),
        TuneCommand::Net(arguments) => net::run(arguments, output),
        TuneCommand::Core(arguments) => core::run(arguments, output),
        TuneCommand::Plan(arguments) => plan::run(arguments, output),
        TuneCommand::Report(arguments) => report::run(arguments, output),
        TuneCommand::Calibrate(arguments) => calibrate::run(arguments, output),
        TuneCommand::Check(arguments) => check::run(arguments, output),
    }
}

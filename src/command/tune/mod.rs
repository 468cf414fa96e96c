//! `corelog tune`: hardware measurement, calibration and capacity planning.

mod apply;
mod calibrate;
mod check;
mod core;
mod disk;
mod net;
mod plan;
mod probe;
mod report;
mod progress;
mod setup;

use clap::Subcommand;
use corelog_node::{IoBackend, check_io_uring};

use crate::failure::Failure;
use crate::output::Output;

/// Subcommands of `tune`.
#[derive(Debug, Subcommand)]
pub enum TuneCommand {
    /// Measure durable appends and reads using the broker's I/O path.
    Disk(disk::DiskArguments),
    /// Measure network performance by message size, over loopback or between two machines.
    Net(net::NetArguments),
    /// Measure the CPU cost of receiving, verifying, appending and sending a record.
    Core(core::CoreArguments),
    /// Inspect this machine and report problems that would affect a broker, with remedies.
    Probe(probe::ProbeArguments),
    /// Make the changes to this machine that `probe` recommends, or undo them. A dry run by default.
    Apply(apply::ApplyArguments),
    /// Size a cluster for a workload from measurements.
    Plan(plan::PlanArguments),
    /// Write an HTML report of a calibration with plots and raw data, optionally compared with
    /// another.
    Report(report::ReportArguments),
    /// Find the highest sustainable publish rates and the best broker settings for this machine, or the highest keyed
    /// rates of an existing cluster.
    Calibrate(calibrate::CalibrateArguments),
    /// Measure three workloads and compare the results with a calibration's predictions.
    Check(check::CheckArguments),
}

/// Runs the command.
pub fn run(command: &TuneCommand, output: &Output) -> Result<(), Failure> {
    let runs_cores = !matches!(
        command,
        TuneCommand::Probe(_)
            | TuneCommand::Apply(_)
            | TuneCommand::Plan(_)
            | TuneCommand::Report(_)
    );
    if runs_cores && let Err(error) = check_io_uring() {
        output.note(&IoBackend::fallback_warning(&error));
    }
    match command {
        TuneCommand::Disk(arguments) => disk::run(arguments, output),
        TuneCommand::Net(arguments) => net::run(arguments, output),
        TuneCommand::Core(arguments) => core::run(arguments, output),
        TuneCommand::Probe(arguments) => probe::run(arguments, output),
        TuneCommand::Apply(arguments) => apply::run(arguments, output),
        TuneCommand::Plan(arguments) => plan::run(arguments, output),
        TuneCommand::Report(arguments) => report::run(arguments, output),
        TuneCommand::Calibrate(arguments) => calibrate::run(arguments, output),
        TuneCommand::Check(arguments) => check::run(arguments, output),
    }
}

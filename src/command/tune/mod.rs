//! `corelog tune`: what this hardware can promise.

mod calibrate;
mod check;
mod core;
mod disk;
mod net;
mod plan;
mod probe;
mod report;
mod stopping;

use clap::Subcommand;
use corelog_shard::{IoBackend, check_rings};

use crate::failure::Failure;
use crate::output::Output;

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum TuneCommand {
    /// Measure durable appends and reads through the broker's own disk code.
    Disk(disk::DiskArguments),
    /// Measure the network by message size, over the loopback or between two machines.
    Net(net::NetArguments),
    /// Measure what one core pays for a record: to receive, verify, append and send it.
    Core(core::CoreArguments),
    /// Tell what this machine is, and what of it will hurt a broker, each with its remedy.
    Probe(probe::ProbeArguments),
    /// Work out the cluster that a workload needs, from what was measured.
    Plan(plan::PlanArguments),
    /// Write what was measured as one page, with plots and all data, alone or beside another calibration.
    Report(report::ReportArguments),
    /// Search the highest rates that real brokers carry on this machine, and settings for it.
    Calibrate(calibrate::CalibrateArguments),
    /// Measure three workloads that a calibration predicts, and compare.
    Check(check::CheckArguments),
}

/// Runs the command.
pub fn run(command: &TuneCommand, output: &Output) -> Result<(), Failure> {
    let runs_cores = !matches!(
        command,
        TuneCommand::Probe(_) | TuneCommand::Plan(_) | TuneCommand::Report(_)
    );
    if runs_cores && let Err(error) = check_rings() {
        output.note(&IoBackend::fallback_warning(&error));
    }
    match command {
        TuneCommand::Disk(arguments) => disk::run(arguments, output),
        TuneCommand::Net(arguments) => net::run(arguments, output),
        TuneCommand::Core(arguments) => core::run(arguments, output),
        TuneCommand::Probe(arguments) => probe::run(arguments, output),
        TuneCommand::Plan(arguments) => plan::run(arguments, output),
        TuneCommand::Report(arguments) => report::run(arguments, output),
        TuneCommand::Calibrate(arguments) => calibrate::run(arguments, output),
        TuneCommand::Check(arguments) => check::run(arguments, output),
    }
}

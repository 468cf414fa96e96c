//! `tune probe` and `tune apply`. The other `tune` commands are in `corelog-bench`.

mod apply;
mod probe;

use clap::Subcommand;

use crate::failure::Failure;
use crate::output::Output;

/// Subcommands of `tune`.
#[derive(Debug, Subcommand)]
pub enum TuneCommand {
    /// Inspect this machine and report problems that would affect a broker, with remedies.
    Probe(probe::ProbeArguments),
    /// Make the changes to this machine that `probe` recommends, or undo them. A dry run by default.
    Apply(apply::ApplyArguments),
}

/// Runs the command.
pub fn run(command: &TuneCommand, output: &Output) -> Result<(), Failure> {
    match command {
        TuneCommand::Probe(arguments) => probe::run(arguments, output),
        TuneCommand::Apply(arguments) => apply::run(arguments, output),
    }
}

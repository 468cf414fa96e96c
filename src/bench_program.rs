//! Runs `corelog-bench`, which has the commands of [`corelog_cli::forwarded`].

use std::convert::Infallible;
use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use corelog_cli::definition::Definition;
use corelog_cli::forwarded::DEFINITION_COMMAND;
use corelog_cluster::{CORELOG_VARIABLE, find_program};

use crate::failure::Failure;
use crate::output::Output;

const PROGRAM: &str = "corelog-bench";

fn find() -> Result<Command, Failure> {
    let program = find_program(PROGRAM).ok_or_else(|| {
        Failure::new(format!(
            "{PROGRAM}, which runs benchmarks and measurements, was not found beside corelog or in PATH; build it with \
             `cargo build --release -p {PROGRAM}`, or install it from the same release as corelog"
        ))
    })?;
    let own = env::current_exe()
        .map_err(|error| Failure::io("failed to locate the corelog executable", &error))?;
    let mut command = Command::new(program);
    command.env(CORELOG_VARIABLE, own);
    Ok(command)
}

fn run_failure(command: &Command, cause: impl std::fmt::Display) -> Failure {
    Failure::new(format!(
        "failed to run {}: {cause}; check that it is from the same release as corelog",
        command.get_program().display()
    ))
}

/// Replaces this process, so that signals and the exit code need no relay. `arguments` starts with the program's
/// name, which is kept for usage messages.
pub fn exec(arguments: &[OsString]) -> Result<Infallible, Failure> {
    let mut command = find()?;
    if let Some((name, rest)) = arguments.split_first() {
        command.arg0(name).args(rest);
    }
    let error = command.exec();
    Err(run_failure(&command, error))
}

/// Adds the flags and subcommands of the forwarded commands to `root`, or prints why they are missing.
pub fn add_commands(root: clap::Command, output: &Output) -> clap::Command {
    match read_definition() {
        Ok(definition) => definition.add_to(root),
        Err(failure) => {
            output.note(&format!(
                "omitting the options of `bench` and of most `tune` commands: {}",
                failure.message
            ));
            root
        }
    }
}

fn read_definition() -> Result<Definition, Failure> {
    let mut command = find()?;
    let printed = command
        .arg(DEFINITION_COMMAND)
        .stderr(Stdio::inherit())
        .output();
    let printed = printed.map_err(|error| run_failure(&command, error))?;
    serde_json::from_slice(&printed.stdout).map_err(|error| run_failure(&command, error))
}

//! `completion` and `man`: generate shell completions and manual pages from the command-line
//! definition.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Args, Command, ValueEnum};
use clap_complete::Shell;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::Output;

/// Arguments of `completion`.
#[derive(Args, Debug)]
pub struct CompletionArguments {
    /// Target shell.
    #[arg(value_enum)]
    shell: SupportedShell,
}

/// Shells whose completion scripts are tested.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum SupportedShell {
    Bash,
    Zsh,
    Fish,
}

/// Arguments of `man`.
#[derive(Args, Debug)]
pub struct ManArguments {
    /// Output directory. Created if it does not exist.
    directory: PathBuf,
}

#[derive(Serialize)]
struct ManSummary {
    directory: String,
    pages: usize,
}

/// Prints the completion script for a shell.
pub fn completion(mut command: Command, arguments: &CompletionArguments) -> Result<(), Failure> {
    let shell = match arguments.shell {
        SupportedShell::Bash => Shell::Bash,
        SupportedShell::Zsh => Shell::Zsh,
        SupportedShell::Fish => Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "corelog", &mut script);
    io::stdout().lock().write_all(&script)?;
    Ok(())
}

/// Writes a manual page for each command.
pub fn man(command: Command, arguments: &ManArguments, output: &Output) -> Result<(), Failure> {
    let directory = arguments.directory.display().to_string();
    let io_error = |error: io::Error| {
        Failure::io(
            format!("failed to write manual pages to {directory}"),
            &error,
        )
    };
    fs::create_dir_all(&arguments.directory).map_err(io_error)?;
    let pages = pages(&command);
    clap_mangen::generate_to(command, &arguments.directory).map_err(io_error)?;
    output.result(&ManSummary { directory, pages }, |summary| {
        format!("wrote {} pages to {}", summary.pages, summary.directory)
    })
}

/// Counts a command and its visible subcommands recursively.
fn pages(command: &Command) -> usize {
    let subcommands = command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set());
    1 + subcommands.map(pages).sum::<usize>()
}

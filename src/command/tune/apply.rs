//! `tune apply`: makes the changes that `tune probe` recommends, or undoes them.

use clap::Args;
use corelog_tuning::apply::{self, Change, Mode, Outcome};

use super::probe::ProbeArguments;
use crate::failure::Failure;
use crate::output::Output;

/// Arguments of `tune apply`.
#[derive(Args, Debug)]
pub struct ApplyArguments {
    #[command(flatten)]
    broker: ProbeArguments,
    /// The account whose locked-memory and open-file limits are raised.
    #[arg(long, default_value = "corelog", value_parser = parse_account)]
    broker_user: String,
    /// Restore all values that earlier runs have replaced.
    #[arg(long, conflicts_with_all = ["config", "data_dir", "cores", "cpus", "broker_user"])]
    undo: bool,
    /// Make the changes, which requires root. Without this flag they are only listed.
    #[arg(long)]
    execute: bool,
}

fn parse_account(name: &str) -> Result<String, &'static str> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_valid) {
        return Err("expected a name of letters, digits, '.', '_' and '-'");
    }
    Ok(name.to_owned())
}

/// Lists or makes the changes. Fails if any of them fails.
pub fn run(arguments: &ApplyArguments, output: &Output) -> Result<(), Failure> {
    let mode = if arguments.execute {
        Mode::Execute
    } else {
        Mode::DryRun
    };
    let root = arguments.broker.root()?;
    let changes = if arguments.undo {
        apply::undo(&root, mode)
    } else {
        let report = arguments.broker.probe(output)?;
        for finding in &report.findings {
            if finding.settings.is_empty() && !finding.id.starts_with("limits.") {
                output.note(&format!(
                    "needs a manual change: {} (see `corelog tune probe`)",
                    finding.condition
                ));
            }
        }
        apply::apply(&root, &report, &arguments.broker_user, mode)
    };
    let changes = changes.map_err(|error| Failure::io("failed to access the undo file", &error))?;
    for change in &changes {
        output.result(change, format_change)?;
    }
    if changes.is_empty() {
        output.note("nothing to change");
    } else if mode == Mode::DryRun {
        output.note("dry run: add --execute to make these changes");
    } else if changes
        .iter()
        .any(|change| change.path.contains("irqbalance"))
    {
        output.note("now run `systemctl daemon-reload && systemctl try-restart irqbalance`");
    }
    let failures = changes
        .iter()
        .filter(|change| matches!(change.outcome, Outcome::Failed(_)));
    match failures.count() {
        0 => Ok(()),
        count => Err(Failure::new(format!(
            "{count} of {} changes failed; the command needs root on the host, outside any container",
            changes.len()
        ))),
    }
}

fn format_change(change: &Change) -> String {
    let value = |value: &Option<String>| match value {
        Some(text) => text.trim().replace('\n', "; "),
        None => String::from("(no file)"),
    };
    let path = &change.path;
    let from = value(&change.from);
    let to = value(&change.to);
    match &change.outcome {
        Outcome::Planned => format!("planned  {path}: {from} -> {to}"),
        Outcome::Changed => format!("changed  {path}: {from} -> {to}"),
        Outcome::Skipped(reason) => format!("skipped  {path}: {reason}"),
        Outcome::Failed(error) => format!("failed   {path}: {error}"),
    }
}

//! Says which messages a command would delete or skip, and asks first. Names the cluster of a destructive command.

use std::io::{self, IsTerminal, Write};

use clap::{ArgMatches, Args};
use corelog_cli::connection::addressed_clusters;

use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;

/// The subcommands that destroy something even if they have no [`Confirmation`].
const DESTRUCTIVE: [&str; 9] = [
    "abort",
    "abort-restore",
    "cancel",
    "decommission",
    "delete",
    "failback",
    "promote",
    "switchover",
    "unsafe-recover",
];

/// The flag of the commands that can delete or skip messages.
#[derive(Args, Debug)]
pub struct Confirmation {
    /// Do not ask before messages are deleted or skipped. Without a terminal, that requires this flag.
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    /// Succeeds if `describe_loss` finds nothing that would be lost, or if the user agrees.
    pub fn ask(
        &self,
        describe_loss: impl FnOnce() -> Result<Option<String>, Failure>,
    ) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let Some(loss) = describe_loss()? else {
            return Ok(());
        };
        let loss = in_cluster(loss);
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(Failure::new(format!("{loss}; pass --yes to confirm")));
        }
        let mut answer = String::new();
        write!(io::stderr(), "{}\nContinue? [y/N] ", escape(&loss))
            .and_then(|()| io::stdin().read_line(&mut answer))
            .map_err(|error| Failure::io("failed to ask for a confirmation", &error))?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::new("not confirmed, so nothing was changed")),
        }
    }
}

/// Prefixes `text` with the cluster, unless it names it already.
fn in_cluster(text: String) -> String {
    match addressed_clusters() {
        Some(cluster) if !text.contains(&cluster) => format!("in {cluster}, {text}"),
        _ => text,
    }
}

/// Whether the command line selects a command that can destroy something.
pub fn is_destructive(matches: &ArgMatches) -> bool {
    matches.subcommand().is_some_and(|(name, matches)| {
        DESTRUCTIVE.contains(&name)
            || matches.ids().any(|id| id == "yes")
            || is_destructive(matches)
    })
}

/// Adds the cluster to the outcome of a destructive command.
pub fn name_cluster(outcome: Result<(), Failure>, output: Output) -> Result<(), Failure> {
    outcome.map_err(|failure| Failure {
        message: in_cluster(failure.message),
        ..failure
    })?;
    let Some(cluster) = addressed_clusters() else {
        return Ok(());
    };
    let text = format!("in {cluster}");
    if output.is_json() {
        // Standard output has only the objects of the result.
        output.note(&text);
        return Ok(());
    }
    output.result(&(), |()| escape(&text).to_string())
}

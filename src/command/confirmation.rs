//! Shows what the broker says that a command would give up, and asks first. Names the cluster of a destructive command.

use std::io::{self, IsTerminal, Write};

use clap::{ArgMatches, Args};
use corelog_api::changes::{ChangePreview, Consequence, ConsequenceKind};
use corelog_api::{Operation, operations};
use corelog_cli::connection::addressed_clusters;
use corelog_client::admin::{AdminClient, AdminError};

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

/// The subcommands that have a [`Confirmation`], but rarely destroy anything. Only their question names the cluster.
const ROUTINE: [&str; 3] = ["config", "quota", "settings"];

/// The flag of the commands that can give up work.
#[derive(Args, Debug)]
pub struct Confirmation {
    /// Do not ask before work or access is given up. Without a terminal, that requires this flag.
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    /// Asks if `operation` gives up anything. Returns the operation to send, which is confined to what was counted.
    pub fn confirm<T>(
        &self,
        brokers: &AdminClient,
        operation: Operation<T>,
        output: &Output,
    ) -> Result<Operation<T>, Failure> {
        if self.yes {
            return Ok(operation);
        }
        let preview = preview(brokers, &operation)?;
        self.review(&preview, output)?;
        Ok(operation.as_counted(&preview))
    }

    /// Like [`Self::confirm`], but also shows the notes and the advice of the preview if the flag is set.
    pub fn confirm_with_notes<T>(
        &self,
        brokers: &AdminClient,
        operation: Operation<T>,
        output: &Output,
    ) -> Result<Operation<T>, Failure> {
        // The change itself reports any error that matters.
        if self.yes
            && let Ok(preview) = preview(brokers, &operation)
        {
            self.review(&preview, output)?;
        }
        self.confirm(brokers, operation, output)
    }

    fn review(&self, preview: &ChangePreview, output: &Output) -> Result<(), Failure> {
        show_notes(preview, output);
        if self.must_confirm(preview) {
            return self.ask(|| Ok(preview.warning.clone()));
        }
        for advice in preview
            .consequences
            .iter()
            .filter(|consequence| consequence.is_advisory)
        {
            output.note(&format!("warning: {}", advice.text));
        }
        Ok(())
    }

    /// Whether `preview` has a consequence to ask about. Advice does not stop a script.
    pub fn must_confirm(&self, preview: &ChangePreview) -> bool {
        let mut consequences = preview.consequences.iter();
        !self.yes && consequences.any(|consequence| !consequence.is_advisory || has_terminal())
    }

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
        if !has_terminal() {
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

fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks the brokers what `operation` would give up.
pub fn preview<T>(
    brokers: &AdminClient,
    operation: &Operation<T>,
) -> Result<ChangePreview, AdminError> {
    match brokers.call(&operations::preview(operation)) {
        Err(AdminError::Rejected(problem)) if problem.kind == "no_such_route" => {
            let text =
                "the broker is older than this command, and cannot say what the change gives up";
            Ok(ChangePreview {
                consequences: vec![Consequence {
                    kind: ConsequenceKind::Delete.into(),
                    text: text.to_owned(),
                    topic: None,
                    group: None,
                    count: None,
                    is_advisory: false,
                }],
                warning: Some(text.to_owned()),
                ..ChangePreview::default()
            })
        }
        preview => preview,
    }
}

/// Shows the whole preview of `operation`, for a dry run.
pub fn show_preview<T>(
    brokers: &AdminClient,
    operation: &Operation<T>,
    output: &Output,
) -> Result<(), Failure> {
    let preview = preview(brokers, operation)?;
    show_notes(&preview, output);
    if let Some(warning) = &preview.warning {
        output.note(warning);
    }
    Ok(())
}

fn show_notes(preview: &ChangePreview, output: &Output) {
    for note in &preview.notes {
        output.note(note);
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
        !ROUTINE.contains(&name)
            && (DESTRUCTIVE.contains(&name)
                || matches.ids().any(|id| id == "yes")
                || is_destructive(matches))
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

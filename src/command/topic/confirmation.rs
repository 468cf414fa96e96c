//! Says what a change of a topic would delete, and asks first.

use std::io::{self, IsTerminal, Write};

use bytesize::ByteSize;
use clap::Args;
use corelog_api::operations;
use corelog_api::topics::PreviewDeletionRequest;
use corelog_client::admin::AdminClient;

use crate::escape::escape;
use crate::failure::Failure;
use crate::units::counted;

const NAMED_GROUPS_MAX: usize = 5;

/// The flag of the commands that can delete messages.
#[derive(Args, Debug)]
pub struct Confirmation {
    /// Do not ask before deleting messages. Without a terminal, a deletion requires this flag.
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    /// Succeeds if `change` deletes nothing, or if the user agrees.
    pub fn ask(
        &self,
        brokers: &AdminClient,
        topic: &str,
        change: &PreviewDeletionRequest,
    ) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let Some(loss) = describe_loss(brokers, topic, change)? else {
            return Ok(());
        };
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(Failure::new(format!("{loss}; pass --yes to confirm")));
        }
        let mut answer = String::new();
        write!(io::stderr(), "{}\nContinue? [y/N] ", escape(&loss))
            .and_then(|()| io::stdin().read_line(&mut answer))
            .map_err(|error| Failure::io("failed to ask for a confirmation", &error))?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::new("not confirmed, so the topic is unchanged")),
        }
    }
}

/// Describes what `change` would delete, or returns `None` if that is nothing.
pub fn describe_loss(
    brokers: &AdminClient,
    topic: &str,
    change: &PreviewDeletionRequest,
) -> Result<Option<String>, Failure> {
    let preview = brokers.call(&operations::preview_deletion(topic, change))?;
    let unavailable = preview.unavailable_partitions;
    if preview.messages == 0 && unavailable == 0 {
        return Ok(None);
    }
    let mut text = format!(
        "this permanently deletes up to {} ({}) of topic {topic}",
        counted(preview.messages, "message"),
        ByteSize(preview.bytes)
    );
    if unavailable > 0 {
        text += &format!(
            "; that omits {}",
            counted(unavailable, "unavailable partition")
        );
    }
    for behind in preview.groups.iter().take(NAMED_GROUPS_MAX) {
        text += &format!(
            "; group {} has not processed {} of them",
            behind.group, behind.messages
        );
    }
    let unnamed = preview.groups.len().saturating_sub(NAMED_GROUPS_MAX);
    if unnamed > 0 {
        text += &format!("; the same holds for {}", counted(unnamed, "more group"));
    }
    if preview.has_unknown_groups {
        text += "; not all groups could be checked";
    } else if preview.groups.is_empty() && unavailable == 0 {
        text += "; no group has any of them left to process";
    }
    Ok(Some(text))
}

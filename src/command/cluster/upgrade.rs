//! `cluster finalize-upgrade`.

use std::io::{self, IsTerminal};

use clap::Args;
use corelog_api::cluster::Cluster;
use corelog_api::config::UpgradePreview;
use corelog_api::operations;

use crate::command::confirmation::Confirmation;
use crate::command::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell};

/// Arguments of `finalize-upgrade`.
#[derive(Args, Debug)]
#[command(mut_arg("yes", |flag| flag.help("Do not ask if retention would begin to wait for a group")))]
pub struct FinalizeArguments {
    /// Only list the groups for which retention would begin to wait.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

pub(super) fn finalize(arguments: &FinalizeArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let preview = brokers.call(&operations::preview_upgrade())?;
    let holds = describe_holds(&preview);
    if arguments.dry_run {
        let nothing = || match preview.next_feature_level {
            Some(_) => String::from("retention would begin to wait for no group"),
            None => format!(
                "the cluster is at feature level {}, the highest that all of its brokers support",
                preview.feature_level
            ),
        };
        return output.result(&preview, |_| holds.clone().unwrap_or_else(nothing));
    }
    if let Some(holds) = holds {
        holds.lines().for_each(|line| output.note(line));
        // No message is lost either way, so a script needs no flag.
        if io::stdin().is_terminal() && io::stderr().is_terminal() {
            let question = String::from("this finalizes the upgrade, which cannot be rolled back");
            arguments.confirmation.ask(|| Ok(Some(question)))?;
        }
    }
    let finalized = brokers.call(&operations::finalize_upgrade())?;
    output.result(&finalized, |finalized| {
        let previous = finalized.previous_feature_level;
        let level = finalized.feature_level;
        if previous == level {
            format!("nothing to finalize: the cluster is at feature level {level}")
        } else {
            format!("upgrade finalized: the feature level rose from {previous} to {level}")
        }
    })
}

/// `None` if retention would begin to wait for no group.
fn describe_holds(preview: &UpgradePreview) -> Option<String> {
    if preview.holding_groups.is_empty() && !preview.has_unknown_groups {
        return None;
    }
    let rows = preview.holding_groups.iter().map(|holding| {
        [
            cell(&holding.tenant),
            cell(&holding.group),
            cell(&holding.topic),
            cell(holding.messages),
            cell(holding.dead_letters),
        ]
    });
    let table = Table::new(
        ["TENANT", "GROUP", "TOPIC", "UNFINISHED", "DEAD LETTERS"],
        rows,
    );
    let unknown = if preview.has_unknown_groups {
        "\nsome groups are not listed, because they are unavailable or too many"
    } else {
        ""
    };
    Some(format!(
        "once the upgrade is finalized, retention waits for these groups:\n{table}{unknown}\n\
         delete those that are abandoned with `corelog group delete`, or afterward set corelog.retention.wait=false on them"
    ))
}

/// The line of `cluster status` about an upgrade that waits for the operator.
pub(super) fn upgrade_notice(status: &Cluster) -> Option<String> {
    let levels = status.members().map(|broker| broker.feature_level_max);
    let level = levels.min()?;
    (level > status.feature_level).then(|| {
        format!("\nall brokers support feature level {level}; `corelog cluster finalize-upgrade` enables it and rules out a rollback")
    })
}

//! `group`: commands for consumer groups and share groups.

mod delivery;
mod describe;

use clap::{Args, Subcommand};
use corelog_api::groups::{ResetRequest, ResetTarget};
use corelog_api::operations;
use corelog_client::core::StartAt;
use serde::Serialize;

pub use self::delivery::SubscriptionArguments;
use super::Bootstrap;
use super::consume::parse_start;
use super::http_client::HttpAddress;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;
use crate::table::{Table, cell, optional_cell};

/// Subcommands of `group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show the members, offsets, lag and catch-up time of a group.
    Describe(GroupArguments),
    /// Reset the offsets of a group that has no members. A share group loses its pending retries.
    #[command(visible_alias = "seek")]
    Reset(ResetArguments),
    /// Delete a group that has no members, including its offsets and pending retries.
    #[command(visible_alias = "rm")]
    Delete(GroupArguments),
    /// List the keys or partitions of a share group that wait for a failed message.
    Paused(SubscriptionArguments),
    /// Give up the failed message of a paused key or partition, so that its successors are delivered.
    Skip(delivery::SkipArguments),
    /// Show or change the settings of a group.
    #[command(visible_alias = "alter")]
    Settings(delivery::SettingsArguments),
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Arguments of `reset`.
#[derive(Args, Debug)]
pub struct ResetArguments {
    /// Group id.
    #[arg(value_parser = crate::units::parse_id)]
    group: String,
    /// Topic whose offsets are reset.
    #[arg(short, long)]
    topic: String,
    /// New position: earliest, latest, an offset, an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_parser = parse_start)]
    to: StartAt,
    /// Reset only these partitions, separated by commas.
    #[arg(short, long, value_delimiter = ',')]
    partitions: Option<Vec<u32>>,
    /// Show the current and new offsets without changing them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

/// Arguments of `describe` and `delete`.
#[derive(Args, Debug)]
pub struct GroupArguments {
    /// Group id.
    #[arg(value_parser = crate::units::parse_id)]
    group: String,
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

#[derive(Serialize)]
struct DeletedGroup<'a> {
    group: &'a str,
    status: &'static str,
}

#[derive(Serialize)]
struct GroupListing {
    group: String,
    #[serde(rename = "type")]
    kind: String,
    state: String,
    protocol_type: String,
}

/// Runs the command.
pub fn run(command: &GroupCommand, output: &Output) -> Result<(), Failure> {
    match command {
        GroupCommand::List(arguments) => runtime()?.block_on(list(arguments, output)),
        GroupCommand::Describe(arguments) => {
            runtime()?.block_on(describe::describe(arguments, output))
        }
        GroupCommand::Reset(arguments) => runtime()?.block_on(reset(arguments, output)),
        GroupCommand::Delete(arguments) => runtime()?.block_on(delete(arguments, output)),
        GroupCommand::Paused(arguments) => delivery::paused(arguments, output),
        GroupCommand::Skip(arguments) => delivery::skip(arguments, output),
        GroupCommand::Settings(arguments) => delivery::settings(arguments, output),
    }
}

async fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    let groups = client.groups().await?;
    let listings = groups.iter().map(|group| GroupListing {
        group: group.group_id.to_string(),
        kind: group.group_type.as_str().to_lowercase(),
        state: group.group_state.to_string(),
        protocol_type: group.protocol_type.to_string(),
    });
    output.list(&listings.collect::<Vec<_>>(), |listings| {
        let rows = listings.iter();
        Table::new(
            ["GROUP", "TYPE", "STATE"],
            rows.map(|listing| {
                [
                    cell(&listing.group),
                    cell(&listing.kind),
                    cell(&listing.state),
                ]
            }),
        )
    })
}

async fn reset(arguments: &ResetArguments, output: &Output) -> Result<(), Failure> {
    let request = ResetRequest {
        topic: arguments.topic.clone(),
        to: reset_target(arguments.to)?,
        isolation: None,
        partitions: arguments.partitions.clone(),
        dry_run: arguments.dry_run,
    };
    let brokers = arguments.address.discover(&arguments.bootstrap).await?;
    let reset = brokers.call(&operations::reset_offsets(&arguments.group, &request))?;
    if !output.is_json() {
        for warning in &reset.warnings {
            output.note(&format!("warning: {warning}"));
        }
    }
    output.result(&reset, |reset| {
        let rows = reset.offsets.iter().map(|position| {
            [
                cell(position.partition),
                optional_cell(position.previous_offset),
                cell(position.offset),
            ]
        });
        let table = Table::new(["PARTITION", "FROM", "TO"], rows);
        let summary = if reset.dry_run {
            "dry run, no offsets were changed"
        } else {
            "offsets were reset"
        };
        format!("topic {}: {summary}\n\n{table}", reset.topic)
    })
}

/// Converts a position to the `to` field of the HTTP request.
fn reset_target(to: StartAt) -> Result<ResetTarget, Failure> {
    let non_negative = |number: i64| {
        u64::try_from(number)
            .map_err(|_| Failure::usage("--to must not be earlier than 1970-01-01"))
    };
    Ok(match to {
        StartAt::Earliest => ResetTarget::Earliest,
        StartAt::Latest => ResetTarget::Latest,
        StartAt::Offset(offset) => ResetTarget::Offset(non_negative(offset)?),
        StartAt::Time(time_ms) => ResetTarget::TimeMs(non_negative(time_ms)?),
    })
}

async fn delete(arguments: &GroupArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.address.discover(&arguments.bootstrap).await?;
    brokers.call(&operations::delete_group(&arguments.group))?;
    let deleted = DeletedGroup {
        group: &arguments.group,
        status: "deleted",
    };
    output.result(&deleted, |deleted| {
        format!("deleted group {}", escape(deleted.group))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use serde_json::json;

    use super::*;

    #[test]
    fn reset_accepts_same_positions_as_consume() {
        for (text, target) in [
            ("earliest", json!("earliest")),
            ("latest", json!("latest")),
            ("17", json!({ "offset": 17 })),
            ("1970-01-02", json!({ "time_ms": 86_400_000 })),
        ] {
            let to = parse_start(text).unwrap();
            assert_eq!(json!(reset_target(to).unwrap()), target, "{text}");
        }
        let before_epoch = parse_start("1969-12-31").unwrap();
        assert_eq!(reset_target(before_epoch).unwrap_err().code, 2);
    }
}

//! `group`: commands for consumer groups and share groups.

mod delivery;
mod describe;
mod retry;
mod settings;
mod subscriptions;

use clap::{Args, Subcommand};
use corelog_api::groups::{ResetRequest, ResetTarget};
use corelog_api::operations;
use corelog_client::core::StartAt;
use serde_json::json;

pub use self::delivery::SubscriptionArguments;
pub use self::subscriptions::SubscriptionFilter;
use super::confirmation::Confirmation;
use super::consume::parse_start;
use super::http_client::{ConnectionArguments, items};
use super::tenant::{TenantConnection, in_tenant};
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell, optional_cell};

/// Subcommands of `group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups.
    #[command(visible_alias = "ls")]
    List(TenantConnection),
    /// Show the members, offsets, lag and catch-up time of a group.
    Describe(describe::DescribeArguments),
    /// Reset the offsets of a group that has no members. Asks first if that would discard or revive work.
    #[command(visible_alias = "seek")]
    Reset(ResetArguments),
    /// Delete a group that has no members or running workers. Asks first if that would discard work.
    #[command(visible_alias = "rm")]
    Delete(DeleteArguments),
    /// Stop leasing messages to the workers of a share group.
    Pause(TenantGroup),
    /// Resume a paused share group.
    Resume(TenantGroup),
    /// List the keys or partitions of share groups that wait for a failed message.
    Paused(SubscriptionFilter),
    /// Make the waiting retries of a share group due now, or only those of a topic or a key. Dead letters need `dlq redrive`.
    Retry(retry::RetryArguments),
    /// Give up the failed message of a paused key or partition, so that its successors are delivered, or cancel a delayed message.
    Skip(delivery::SkipArguments),
    /// Give up the dead letters of all paused keys that match a filter.
    SkipMatching(delivery::SkipMatchingArguments),
    /// Show or change the settings of a group. Asks first if that would release or reorder its messages.
    #[command(visible_alias = "alter")]
    Settings(settings::SettingsArguments),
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
    #[arg(long, value_parser = parse_start, required_unless_present = "to_group")]
    to: Option<StartAt>,
    /// Continue where this stopped group has left off. Either group may be a consumer group or a share group.
    #[arg(long, value_name = "GROUP", conflicts_with = "to", value_parser = crate::units::parse_id)]
    to_group: Option<String>,
    /// Create the group as a share group if it does not exist.
    #[arg(long)]
    share: bool,
    /// Reset only these partitions, separated by commas.
    #[arg(short, long = "partition", value_delimiter = ',')]
    partitions: Option<Vec<u32>>,
    /// Show the current and new offsets without changing them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `delete`.
#[derive(Args, Debug)]
pub struct DeleteArguments {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: TenantGroup,
}

/// A group that an operator can change in any tenant.
#[derive(Args, Debug)]
pub struct TenantGroup {
    /// Group id.
    #[arg(value_parser = crate::units::parse_id)]
    group: String,
    #[command(flatten)]
    owner: TenantConnection,
}

/// A group and its cluster.
#[derive(Args, Debug)]
pub struct GroupArguments {
    /// Group id.
    #[arg(value_parser = crate::units::parse_id)]
    group: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs the command.
pub fn run(command: &GroupCommand, output: &Output) -> Result<(), Failure> {
    match command {
        GroupCommand::List(connection) => list(connection, output),
        GroupCommand::Describe(arguments) => describe::run(arguments, output),
        GroupCommand::Reset(arguments) => reset(arguments, output),
        GroupCommand::Delete(arguments) => delete(arguments, output),
        GroupCommand::Pause(arguments) => settings::set_paused(arguments, true, output),
        GroupCommand::Resume(arguments) => settings::set_paused(arguments, false, output),
        GroupCommand::SkipMatching(arguments) => delivery::skip_matching(arguments, output),
        GroupCommand::Paused(arguments) => delivery::paused(arguments, output),
        GroupCommand::Retry(arguments) => retry::run(arguments, output),
        GroupCommand::Skip(arguments) => delivery::skip(arguments, output),
        GroupCommand::Settings(arguments) => settings::settings(arguments, output),
    }
}

fn list(target: &TenantConnection, output: &Output) -> Result<(), Failure> {
    let listing = in_tenant(operations::list_groups(), target.tenant.as_deref());
    let brokers = target.connection.discover()?;
    output.stream(
        items(&brokers, listing),
        ["GROUP", "TYPE", "STATE"],
        |group| {
            [
                cell(&group.group),
                cell(&group.group_type),
                cell(&group.state),
            ]
        },
    )?;
    Ok(())
}

fn reset(arguments: &ResetArguments, output: &Output) -> Result<(), Failure> {
    let to = match (arguments.to, &arguments.to_group) {
        (Some(position), _) => reset_target(position)?,
        (None, Some(source)) => ResetTarget::Group(source.clone()),
        (None, None) => return Err(Failure::usage("specify --to or --to-group")),
    };
    let request = ResetRequest {
        topic: arguments.topic.clone(),
        to,
        share: arguments.share,
        isolation: None,
        partitions: arguments.partitions.clone(),
        dry_run: arguments.dry_run,
    };
    let brokers = arguments.connection.discover()?;
    let group = &arguments.group;
    let mut operation = operations::reset_offsets(group, &request);
    if !request.dry_run {
        operation = arguments
            .confirmation
            .confirm(&brokers, operation, output)?;
    }
    let reset = brokers.call(&operation)?;
    if !output.is_json() {
        if let Some(consequences) = &reset.consequences {
            output.note(consequences);
        }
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

fn delete(arguments: &DeleteArguments, output: &Output) -> Result<(), Failure> {
    let TenantGroup { group, owner } = &arguments.target;
    let (brokers, tenant) = (owner.connection.discover()?, owner.tenant.as_deref());
    let deletion = in_tenant(operations::delete_group(group), tenant);
    brokers.call(&arguments.confirmation.confirm(&brokers, deletion, output)?)?;
    output.result(&json!({ "group": group, "status": "deleted" }), |_| {
        format!("deleted group {}", escape(group))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn reset_accepts_same_positions_as_consume() {
        for (text, target) in [
            ("earliest", json!("earliest")),
            ("latest", json!("latest")),
            ("17", json!({ "offset": 17 })),
            ("1970-01-02T00:00Z", json!({ "time_ms": 86_400_000 })),
        ] {
            let to = parse_start(text).unwrap();
            assert_eq!(json!(reset_target(to).unwrap()), target, "{text}");
        }
        let before_epoch = parse_start("1969-12-31").unwrap();
        assert_eq!(reset_target(before_epoch).unwrap_err().code, 2);
    }
}

//! `group list|describe|reset|delete`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use corelog_client::core::StartAt;
use corelog_tuning::plan::quantity::pluralize;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Bootstrap;
use super::consume::parse_start;
use super::http_client::{HttpAddress, encode_path_segment};
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;
use crate::table::{Severity, Table, cell, optional_cell};

/// Subcommands of `group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show the members, committed offsets and lag of a group.
    Describe(DescribeArguments),
    /// Reset the committed offsets of a group that has no members.
    #[command(visible_alias = "seek")]
    Reset(ResetArguments),
    /// Delete a group that has no members, including its committed offsets.
    #[command(visible_alias = "rm")]
    Delete(DeleteArguments),
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub struct DescribeArguments {
    /// Group id.
    group: String,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Arguments of `reset`.
#[derive(Args, Debug)]
pub struct ResetArguments {
    /// Group id.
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

/// Arguments of `delete`.
#[derive(Args, Debug)]
pub struct DeleteArguments {
    /// Group id.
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

/// The response body of `offsets:reset`.
#[derive(Debug, Serialize, Deserialize)]
struct ResetResponse {
    topic: String,
    dry_run: bool,
    offsets: Vec<ResetPosition>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ResetPosition {
    partition: u32,
    previous_offset: Option<u64>,
    offset: u64,
}

#[derive(Serialize)]
struct GroupListing {
    group: String,
    state: String,
    protocol_type: String,
}

#[derive(Serialize)]
struct GroupDescription {
    group: String,
    state: String,
    members: Vec<MemberDescription>,
    positions: Vec<PartitionPosition>,
    lag_records: i64,
}

#[derive(Serialize)]
struct MemberDescription {
    member: String,
    client: String,
    host: String,
}

#[derive(Serialize)]
struct PartitionPosition {
    topic: String,
    partition: i32,
    /// The member to which the partition is assigned.
    member: Option<String>,
    /// The committed offset, if any.
    offset: Option<i64>,
    latest: Option<i64>,
    lag_records: Option<i64>,
}

/// Runs the command.
pub fn run(command: &GroupCommand, output: &Output) -> Result<(), Failure> {
    runtime()?.block_on(async {
        match command {
            GroupCommand::List(arguments) => list(arguments, output).await,
            GroupCommand::Describe(arguments) => describe(arguments, output).await,
            GroupCommand::Reset(arguments) => reset(arguments, output).await,
            GroupCommand::Delete(arguments) => delete(arguments, output).await,
        }
    })
}

async fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    let groups = client.groups().await?;
    let listings = groups.iter().map(|group| GroupListing {
        group: group.group_id.to_string(),
        state: group.group_state.to_string(),
        protocol_type: group.protocol_type.to_string(),
    });
    output.list(&listings.collect::<Vec<_>>(), |listings| {
        let rows = listings.iter();
        Table::new(
            ["GROUP", "STATE"],
            rows.map(|listing| [cell(&listing.group), cell(&listing.state)]),
        )
    })
}

async fn reset(arguments: &ResetArguments, output: &Output) -> Result<(), Failure> {
    let to = reset_target(arguments.to)?;
    let mut body = json!({ "topic": arguments.topic, "to": to, "dry_run": arguments.dry_run });
    if let (Some(partitions), Some(body)) = (&arguments.partitions, body.as_object_mut()) {
        body.insert("partitions".into(), json!(partitions));
    }
    let brokers = arguments.address.discover(&arguments.bootstrap).await?;
    let path = format!(
        "/v1/groups/{}/offsets:reset",
        encode_path_segment(&arguments.group)
    );
    let reset: ResetResponse = brokers.post_json(&path, &body)?;
    output.result(&reset, |reset| {
        let rows = reset.offsets.iter().map(|position| {
            [
                cell(position.partition),
                optional_cell(position.previous_offset),
                cell(position.offset),
            ]
        });
        let table = Table::new(["PARTITION", "FROM", "TO"], rows);
        let summary = match reset.dry_run {
            true => "dry run, no offsets were changed",
            false => "offsets were reset",
        };
        format!("topic {}: {summary}\n\n{table}", reset.topic)
    })
}

/// Converts a position to the `to` field of the HTTP request.
fn reset_target(to: StartAt) -> Result<Value, Failure> {
    let non_negative = |number: i64| {
        u64::try_from(number)
            .map_err(|_| Failure::usage("--to must not be earlier than 1970-01-01"))
    };
    Ok(match to {
        StartAt::Earliest => json!("earliest"),
        StartAt::Latest => json!("latest"),
        StartAt::Offset(offset) => json!({ "offset": non_negative(offset)? }),
        StartAt::Time(time_ms) => json!({ "time_ms": non_negative(time_ms)? }),
    })
}

async fn delete(arguments: &DeleteArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.address.discover(&arguments.bootstrap).await?;
    brokers.delete(&format!(
        "/v1/groups/{}",
        encode_path_segment(&arguments.group)
    ))?;
    let deleted = DeletedGroup {
        group: &arguments.group,
        status: "deleted",
    };
    output.result(&deleted, |deleted| {
        format!("deleted group {}", deleted.group)
    })
}

async fn describe(arguments: &DescribeArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    let (group, group_offsets) = client.describe_group(&arguments.group).await?;
    let mut positions: BTreeMap<(String, i32), PartitionPosition> = BTreeMap::new();
    let mut topics: Vec<&String> = group_offsets.iter().map(|entry| &entry.topic).collect();
    topics.dedup();
    for topic in topics {
        // If the topic was deleted, its committed offsets are still shown, without lag.
        if let Ok(offsets) = client.partition_offsets(topic).await {
            // For a partition without a committed offset, all records count as lag.
            positions.extend(offsets.into_iter().map(|entry| {
                let position = PartitionPosition {
                    topic: topic.clone(),
                    partition: entry.partition,
                    member: None,
                    offset: None,
                    latest: Some(entry.latest),
                    lag_records: Some(entry.latest - entry.earliest),
                };
                ((topic.clone(), entry.partition), position)
            }));
        }
    }
    let members = group.members.iter().map(|member| MemberDescription {
        member: member.member_id.to_string(),
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
    });
    for entry in group_offsets {
        let key = (entry.topic.clone(), entry.partition);
        let position = positions.entry(key).or_insert(PartitionPosition {
            topic: entry.topic,
            partition: entry.partition,
            member: None,
            offset: None,
            latest: None,
            lag_records: None,
        });
        position.member = entry.member;
        if let Some(offset) = entry.committed {
            position.offset = Some(offset);
            position.lag_records = position.latest.map(|latest| (latest - offset).max(0));
        }
    }
    let positions: Vec<PartitionPosition> = positions.into_values().collect();
    let description = GroupDescription {
        group: arguments.group.clone(),
        state: group.group_state.to_string(),
        members: members.collect(),
        lag_records: positions
            .iter()
            .filter_map(|position| position.lag_records)
            .sum(),
        positions,
    };
    output.result(&description, format_description)
}

fn format_description(description: &GroupDescription) -> String {
    let lag = match description.positions.is_empty() {
        true => "no committed offsets".to_owned(),
        false => format!(
            "{} behind",
            pluralize(description.lag_records as u64, "record", "records")
        ),
    };
    let mut text = format!("group {}: {}, {lag}", description.group, description.state);
    if !description.members.is_empty() {
        let members = description.members.iter();
        let members =
            members.map(|entry| [cell(&entry.member), cell(&entry.client), cell(&entry.host)]);
        let table = Table::new(["MEMBER", "CLIENT", "HOST"], members);
        text += &format!("\n\n{table}");
    }
    let positions = description.positions.iter().map(|entry| {
        let severity = match entry.lag_records {
            None | Some(0) => Severity::Plain,
            Some(_) => Severity::Warning,
        };
        [
            cell(&entry.topic),
            cell(entry.partition),
            optional_cell(entry.offset),
            optional_cell(entry.latest),
            optional_cell(entry.lag_records).with_severity(severity),
            optional_cell(entry.member.as_ref()),
        ]
    });
    if !description.positions.is_empty() {
        let table = Table::new(
            ["TOPIC", "PARTITION", "OFFSET", "LATEST", "LAG", "MEMBER"],
            positions,
        );
        text += &format!("\n\n{table}");
    }
    text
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
            ("1970-01-02", json!({ "time_ms": 86_400_000 })),
        ] {
            let to = parse_start(text).unwrap();
            assert_eq!(reset_target(to).unwrap(), target, "{text}");
        }
        let before_epoch = parse_start("1969-12-31").unwrap();
        assert_eq!(reset_target(before_epoch).unwrap_err().code, 2);
    }
}

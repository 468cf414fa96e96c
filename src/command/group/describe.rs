//! `group describe`. The Kafka protocol provides members and committed offsets. The HTTP API adds the
//! lag in bytes and age, the catch-up time, and the state of share groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytesize::ByteSize;
use corelog_api::groups::{Group, GroupType, SharePartition, WithheldPartition};
use corelog_api::{Open, Verbatim, operations};
use corelog_client::tokio::Client;
use corelog_client::transport::GroupPosition;
use corelog_client::wire::WireString;
use corelog_tuning::quantity::pluralize;
use serde::Serialize;

use super::GroupArguments;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Severity, Table, cell, optional_cell};
use crate::units::format_duration_ms;

/// A broker derives the net rate from two requests that are at least a second apart.
const RATE_INTERVAL: Duration = Duration::from_millis(1_050);

#[derive(Serialize)]
struct GroupDescription {
    group: String,
    state: String,
    members: Vec<MemberDescription>,
    positions: Vec<PartitionPosition>,
    /// `None` if the lag of a partition is unknown.
    lag_records: Option<i64>,
    #[serde(flatten)]
    details: GroupDetails,
}

/// The totals that only the HTTP API reports.
#[derive(Default, Serialize)]
struct GroupDetails {
    #[serde(rename = "type")]
    kind: Option<Open<GroupType>>,
    lag_bytes: Option<u64>,
    lag_ms: Option<u64>,
    net_records_per_s: Option<f64>,
    catch_up_ms: Option<u64>,
    withheld: Vec<WithheldPartition>,
}

impl GroupDetails {
    fn new(group: &Group<'_>) -> Self {
        Self {
            kind: Some(group.group_type.clone()),
            lag_bytes: group.lag_bytes,
            lag_ms: group.lag_ms,
            net_records_per_s: group.net_records_per_s,
            catch_up_ms: group.catch_up_ms,
            withheld: group.withheld.to_vec(),
        }
    }
}

#[derive(Serialize)]
struct MemberDescription {
    member: String,
    client: String,
    host: String,
}

#[derive(Default, Serialize)]
struct PartitionPosition {
    topic: String,
    partition: i32,
    /// The member of a consumer group to which the partition is assigned.
    member: Option<String>,
    /// The committed offset, or the oldest unfinished offset of a share group.
    offset: Option<i64>,
    latest: Option<i64>,
    /// Whether `offset` is greater than `latest`, for example after records were lost.
    past_end: bool,
    lag_records: Option<i64>,
    lag_bytes: Option<u64>,
    lag_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    share: Option<Verbatim<SharePartition>>,
}

type Positions = BTreeMap<(String, i32), PartitionPosition>;

/// Runs the command.
pub async fn describe(arguments: &GroupArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    let member = |id: &WireString, client: &WireString, host: &WireString| MemberDescription {
        member: id.to_string(),
        client: client.to_string(),
        host: host.to_string(),
    };
    let (state, members, mut positions, detailed);
    if let Ok(group) = client.describe_share_group(&arguments.group).await {
        state = group.group_state;
        members = group
            .members
            .iter()
            .map(|described| {
                member(
                    &described.member_id,
                    &described.client_id,
                    &described.client_host,
                )
            })
            .collect();
        positions = Positions::new();
        detailed = Some(http_group(arguments).await?);
    } else {
        let (group, committed) = client.describe_group(&arguments.group).await?;
        state = group.group_state;
        members = group
            .members
            .iter()
            .map(|described| {
                member(
                    &described.member_id,
                    &described.client_id,
                    &described.client_host,
                )
            })
            .collect();
        positions = consumer_positions(&mut client, committed).await;
        // Other Kafka-compatible brokers have no HTTP API.
        detailed = http_group(arguments).await.ok();
    }
    for partition in detailed.iter().flat_map(Verbatim::verbatim_items) {
        let position = position_mut(
            &mut positions,
            &partition.topic,
            partition.partition.cast_signed(),
        );
        if let Some(lag) = partition.lag {
            position.offset = partition.committed_offset.map(u64::cast_signed);
            position.latest = Some(lag.high_watermark.cast_signed());
            position.lag_records = Some(lag.lag_records.cast_signed());
            position.lag_bytes = Some(lag.lag_bytes);
            position.lag_ms = lag.lag_ms;
            position.share = partition.verbatim_share();
        }
    }
    for position in positions.values_mut() {
        position.past_end = position.latest.is_some() && position.offset > position.latest;
    }
    let description = GroupDescription {
        group: arguments.group.clone(),
        state: state.to_string(),
        members,
        lag_records: positions
            .values()
            .map(|position| position.lag_records)
            .sum(),
        positions: positions.into_values().collect(),
        details: detailed
            .as_deref()
            .map(GroupDetails::new)
            .unwrap_or_default(),
    };
    output.result(&description, format_description)
}

async fn http_group(arguments: &GroupArguments) -> Result<Verbatim<Group<'static>>, Failure> {
    let brokers = arguments.address.discover(&arguments.bootstrap).await?;
    let describe = operations::describe_group(&arguments.group).verbatim();
    let group = brokers.call(&describe)?;
    if group.catch_up_ms.is_some() || group.net_records_per_s.is_some() {
        return Ok(group);
    }
    tokio::time::sleep(RATE_INTERVAL).await;
    Ok(brokers.call(&describe)?)
}

fn position_mut<'a>(
    positions: &'a mut Positions,
    topic: &str,
    partition: i32,
) -> &'a mut PartitionPosition {
    let empty = PartitionPosition {
        topic: topic.into(),
        partition,
        ..PartitionPosition::default()
    };
    positions.entry((topic.into(), partition)).or_insert(empty)
}

async fn consumer_positions(client: &mut Client, committed: Vec<GroupPosition>) -> Positions {
    let mut positions = Positions::new();
    let mut topics: Vec<&String> = committed.iter().map(|entry| &entry.topic).collect();
    topics.dedup();
    for topic in topics {
        // If the topic was deleted, its committed offsets are still shown, without lag.
        for offsets in client.partition_offsets(topic).await.unwrap_or_default() {
            let position = position_mut(&mut positions, topic, offsets.partition);
            position.latest = Some(offsets.latest);
            // For a partition without a committed offset, all records count as lag.
            position.lag_records = Some(offsets.latest - offsets.earliest);
        }
    }
    for entry in committed {
        let position = position_mut(&mut positions, &entry.topic, entry.partition);
        position.member = entry.member;
        if let Some(offset) = entry.committed {
            position.offset = Some(offset);
            position.lag_records = position.latest.map(|latest| (latest - offset).max(0));
        }
    }
    positions
}

fn format_lag(description: &GroupDescription) -> String {
    if description.positions.is_empty() {
        return "no committed offsets".to_owned();
    }
    let Some(records) = description.lag_records else {
        let positions = &description.positions;
        let unknown = positions
            .iter()
            .filter(|position| position.lag_records.is_none());
        return format!(
            "lag unknown ({} of {} partitions unavailable)",
            unknown.count(),
            positions.len()
        );
    };
    let details = &description.details;
    let mut text = pluralize(records as u64, "record", "records") + " behind";
    if records > 0 {
        text.extend(
            details
                .lag_bytes
                .map(|bytes| format!(", {}", ByteSize(bytes).display().si())),
        );
        text.extend(
            details
                .lag_ms
                .map(|age_ms| format!(", oldest {}", format_duration_ms(age_ms))),
        );
        text.extend(
            details
                .net_records_per_s
                .map(|rate| match details.catch_up_ms {
                    Some(time_ms @ 1..) => format!(
                        "; catches up in {} at {rate:.1} records/s",
                        format_duration_ms(time_ms)
                    ),
                    _ => "; not catching up".to_owned(),
                }),
        );
    }
    text
}

fn format_description(description: &GroupDescription) -> String {
    let GroupDescription {
        group,
        state,
        members,
        positions,
        details,
        ..
    } = description;
    let kind = details
        .kind
        .as_ref()
        .map_or(String::new(), |kind| format!("{kind} "));
    let mut tables = Vec::new();
    if !members.is_empty() {
        let rows = members
            .iter()
            .map(|entry| [cell(&entry.member), cell(&entry.client), cell(&entry.host)]);
        tables.push(Table::new(["MEMBER", "CLIENT", "HOST"], rows));
    }
    if !positions.is_empty() {
        tables.push(lag_table(positions));
    }
    if positions.iter().any(|position| position.share.is_some()) {
        tables.push(share_table(positions));
    }
    let group = escape(group);
    let mut text = format!("{kind}group {group}: {state}, {}", format_lag(description));
    text.extend(tables.iter().map(|table| format!("\n\n{table}")));
    text.extend(shadow_notes(positions));
    text.extend(positions.iter().filter_map(share_wait_note));
    text.extend(positions.iter().filter_map(share_loss_note));
    if !details.withheld.is_empty() {
        text.push('\n');
        text.extend(details.withheld.iter().map(withheld_note));
    }
    if positions.iter().any(|position| position.past_end) {
        text += "\n\nAn offset is past the end of its partition, so the group can miss the next \
                 records. Correct it with `corelog group reset`.";
    }
    text
}

/// Names the topics of which the group receives no new messages.
fn shadow_notes(positions: &[PartitionPosition]) -> impl Iterator<Item = String> {
    let shadowed = positions
        .iter()
        .filter(|position| position.share.as_ref().is_some_and(|share| share.shadow));
    let topics = BTreeSet::from_iter(shadowed.map(|position| &position.topic));
    topics.into_iter().map(|topic| {
        format!("\n\nThe subscription to {topic} is a shadow: it receives only the redriven dead letters of another group.")
    })
}

/// Says what an added partition of a consumer group waits for.
fn withheld_note(withheld: &WithheldPartition) -> String {
    let WithheldPartition {
        topic,
        partition,
        source,
        position,
        ..
    } = withheld;
    let condition = match withheld.cutover_offset {
        None => format!("the leader of partition {source} records its cutover offset"),
        Some(offset) if *position < offset => {
            format!("the group commits offset {offset} of partition {source}; it is at {position}")
        }
        Some(_) => format!("the group has started to read partition {source}"),
    };
    format!("\n{topic}/{partition} is withheld until {condition}.")
}

/// Says what an added partition of a share group waits for.
fn share_wait_note(position: &PartitionPosition) -> Option<String> {
    let PartitionPosition {
        topic,
        partition,
        share,
        ..
    } = position;
    let share = share.as_ref()?;
    if let Some(source) = &share.waits_for {
        return Some(format!(
            "\n\n{topic}/{partition} waits until the group reaches offset {} of partition {}.",
            source.offset, source.partition
        ));
    }
    let held = Some(share.held_keys).filter(|count| *count > 0)?;
    Some(format!(
        "\n\n{topic}/{partition} holds {} with unfinished messages in an earlier partition. See `corelog group paused`.",
        pluralize(held, "key", "keys")
    ))
}

/// Says how many messages of a partition a share group has lost.
fn share_loss_note(position: &PartitionPosition) -> Option<String> {
    let lost = Some(position.share.as_ref()?.expired).filter(|count| *count > 0)?;
    Some(format!(
        "\n\n{}/{} has lost {}, which the topic removed before the group had finished.",
        position.topic,
        position.partition,
        pluralize(lost, "message", "messages")
    ))
}

fn lag_table(positions: &[PartitionPosition]) -> Table {
    let rows = positions.iter().map(|entry| {
        let severity = match entry.lag_records {
            None | Some(0) => Severity::Plain,
            Some(_) => Severity::Warning,
        };
        let offset = match entry.offset {
            Some(offset) if entry.past_end => {
                cell(format!("{offset} (past end)")).with_severity(Severity::Warning)
            }
            offset => optional_cell(offset),
        };
        [
            cell(&entry.topic),
            cell(entry.partition),
            offset,
            optional_cell(entry.latest),
            optional_cell(entry.lag_records).with_severity(severity),
            optional_cell(entry.lag_bytes),
            optional_cell(entry.lag_ms.map(format_duration_ms)),
            optional_cell(entry.member.as_ref()),
        ]
    });
    Table::new(
        [
            "TOPIC",
            "PARTITION",
            "OFFSET",
            "LATEST",
            "LAG",
            "BYTES",
            "AGE",
            "MEMBER",
        ],
        rows,
    )
}

fn share_table(positions: &[PartitionPosition]) -> Table {
    let rows = positions.iter().map(|entry| {
        let share = entry.share.as_deref();
        let count = |field: fn(&SharePartition) -> u64| optional_cell(share.map(field));
        [
            cell(&entry.topic),
            cell(entry.partition),
            count(|share| share.leased),
            count(|share| share.retrying),
            count(|share| share.delayed),
            count(|share| share.paused_keys),
            count(|share| share.held_keys),
            count(|share| share.dead_lettered),
            optional_cell(share.and_then(|share| share.stall.as_ref())),
        ]
    });
    Table::new(
        [
            "TOPIC",
            "PARTITION",
            "LEASED",
            "RETRYING",
            "DELAYED",
            "PAUSED",
            "HELD",
            "DEAD-LETTERED",
            "STALL",
        ],
        rows,
    )
}

//! `group describe`.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use corelog_api::groups::{
    BlockedRecords, Group, GroupState, GroupType, LostOffsets, OrderSource, PartitionLag,
    SharePartition, TopicOrder, WithheldPartition,
};
use corelog_api::share::Stall;
use corelog_api::users::Role;
use corelog_api::{Open, Verbatim, operations};
use corelog_cli::shell::ShellCommand;
use corelog_client::admin::{AdminClient, AdminError};

use crate::command::tenant::{TenantConnection, in_tenant};
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Severity, Table, cell, optional_cell};
use crate::units::{counted, format_duration_ms, format_time};

/// A broker derives the net rate from two requests that are at least a second apart.
const RATE_INTERVAL: Duration = Duration::from_millis(1_050);

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub struct DescribeArguments {
    /// Group id.
    #[arg(value_parser = crate::units::parse_id)]
    group: String,
    #[command(flatten)]
    target: TenantConnection,
}

pub(super) fn run(arguments: &DescribeArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.target.connection.discover()?;
    let tenant = arguments.target.tenant.as_deref();
    let mut group = describe(&brokers, tenant, &arguments.group)?;
    if group.catch_up_ms.is_none() && group.net_records_per_s.is_none() {
        thread::sleep(RATE_INTERVAL);
        group = describe(&brokers, tenant, &arguments.group)?;
    }
    output.result(&group, |group| format_description(group))
}

pub(super) fn describe(
    brokers: &AdminClient,
    tenant: Option<&str>,
    group: &str,
) -> Result<Verbatim<Group<'static>>, Failure> {
    match brokers.call(&in_tenant(operations::describe_group(group), tenant).verbatim()) {
        Err(AdminError::Rejected(problem)) if problem.kind == "group_id_not_found" => {
            let failure = Failure::new(format!(
                "group {} does not exist; `corelog group list` shows the existing groups",
                escape(group)
            ));
            Err(match tenant {
                Some(_) => failure,
                None => not_in_own_tenant(brokers, failure),
            })
        }
        result => Ok(result?),
    }
}

/// Explains a missing group or topic to an operator, whom an alert or a finding may have sent to that of another tenant.
pub(super) fn not_in_own_tenant(brokers: &AdminClient, failure: Failure) -> Failure {
    match brokers.call(&operations::whoami()) {
        Ok(own) if own.authenticated && own.role == Role::Operator => Failure::new(format!(
            "in your tenant {}, {}; for a group of another tenant, use `corelog group describe GROUP --tenant TENANT`; its keys and dead letters need a user of that tenant, which `corelog user create NAME --tenant TENANT --admin` creates",
            own.tenant, failure.message
        )),
        _ => failure,
    }
}

fn format_description(group: &Group<'_>) -> String {
    let partitions = &group.partitions;
    let mut text = format!(
        "{} group {}: {}, {}",
        group.group_type,
        escape(&group.group),
        group.state,
        format_lag(group)
    );
    text.extend(group.orders.iter().map(order_note));
    if !group.members.is_empty() {
        text += &format!("\n\n{}", member_table(group));
    }
    text.extend(unlisted_note(group));
    if !partitions.is_empty() {
        text += &format!("\n\n{}", lag_table(group));
    }
    if partitions.iter().any(|entry| entry.share.is_some()) {
        text += &format!("\n\n{}", share_table(partitions));
    }
    if !group.blocked.is_empty() {
        text.push('\n');
        text.extend(group.blocked.iter().map(blocked_note));
    }
    text.extend(shadow_notes(partitions));
    text.extend(partitions.iter().filter_map(share_wait_note));
    text.extend(
        partitions
            .iter()
            .filter_map(|entry| loss_note(&group.group, entry)),
    );
    text.extend(group.lost_offsets.iter().map(lost_offsets_note));
    if !group.withheld.is_empty() {
        text.push('\n');
        text.extend(group.withheld.iter().map(withheld_note));
    }
    if partitions.iter().any(is_past_end) {
        text += "\n\nAn offset is past the end of its partition, so the group can miss the next \
                 records. Correct it with `corelog group reset`.";
    }
    text
}

fn order_note(
    TopicOrder {
        topic,
        order,
        source,
    }: &TopicOrder,
) -> String {
    let source = match source {
        Open::Known(OrderSource::Default) if order == "none" => String::from(
            "by default, because a Kafka share consumer has started the group or it is older than 0.3.0",
        ),
        Open::Known(OrderSource::Default) => String::from("by default"),
        source => format!("set by the {source}"),
    };
    format!(
        "\norder in topic {}: {}, {source}",
        escape(topic),
        escape(order)
    )
}

fn format_lag(group: &Group<'_>) -> String {
    if group.partitions.is_empty() {
        return "no committed offsets".to_owned();
    }
    let Some(records) = group.lag_records else {
        let unknown = group.partitions.iter().filter(|entry| entry.lag.is_none());
        return format!(
            "lag unknown ({} of {} partitions unavailable)",
            unknown.count(),
            group.partitions.len()
        );
    };
    let mut text = counted(records, "record") + " behind";
    let lags = group.partitions.iter().filter_map(|entry| entry.lag);
    let lost: u64 = lags.map(|lag| lag.expired_records).sum();
    if lost > 0 {
        text = format!("has lost {}, {text}", counted(lost, "message"));
    }
    if records == 0 {
        return text;
    }
    if let Some(bytes) = group.lag_bytes {
        text += &format!(", {}", ByteSize(bytes).display().si());
    }
    if let Some(age_ms) = group.lag_ms {
        text += &format!(", oldest {}", format_duration_ms(age_ms));
    }
    match (group.net_records_per_s, group.catch_up_ms) {
        (Some(rate), Some(time_ms @ 1..)) => {
            let time = format_duration_ms(time_ms);
            let rate = if rate >= 1.0 {
                format!("{rate:.1} records/s")
            } else {
                format!("{:.1} records/min", 60.0 * rate)
            };
            text += &format!("; catches up in {time} at {rate}");
        }
        (Some(_), _) => text += "; not catching up",
        (None, _) => {}
    }
    text
}

/// Whether the committed offset exceeds the end of the partition, for example after records were lost.
fn is_past_end(entry: &PartitionLag<'_>) -> bool {
    match (entry.committed_offset, entry.lag) {
        (Some(offset), Some(lag)) => offset > lag.high_watermark,
        _ => false,
    }
}

/// Says why a part of the lag is not ready for a worker.
fn blocked_note(blocked: &BlockedRecords) -> String {
    let records = counted(blocked.records, "record");
    let mut text = format!("\n{records} waiting, because {}", escape(&blocked.cause));
    if let Some(remedy) = &blocked.remedy {
        text += &format!("; {}", escape(remedy));
    }
    text + "."
}

/// Names the topics of which the group receives no new messages.
fn shadow_notes(partitions: &[PartitionLag<'_>]) -> impl Iterator<Item = String> {
    let shadowed = partitions
        .iter()
        .filter(|entry| entry.share.as_ref().is_some_and(|share| share.shadow));
    let topics = BTreeSet::from_iter(shadowed.map(|entry| &entry.topic));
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
fn share_wait_note(entry: &PartitionLag<'_>) -> Option<String> {
    let PartitionLag {
        topic,
        partition,
        share,
        ..
    } = entry;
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
        counted(held, "key")
    ))
}

/// Says how many messages of a partition the group has lost.
fn loss_note(group: &str, entry: &PartitionLag<'_>) -> Option<String> {
    let lost = entry.lag?.expired_records;
    if lost == 0 {
        return None;
    }
    let stall = entry.share.as_ref().and_then(|share| share.stall.as_ref());
    let remedy = if stall.is_some_and(|stall| *stall == Stall::Gap) {
        format!(
            " To keep order, it delivers nothing until you run `{}`.",
            ShellCommand::new("group skip")
                .operand(group)
                .option("topic", &entry.topic)
                .option("partition", entry.partition)
        )
    } else {
        String::new()
    };
    Some(format!(
        "\n\n{}/{} has lost {}, which the topic removed before the group had finished.{remedy}",
        entry.topic,
        entry.partition,
        counted(lost, "message")
    ))
}

fn lost_offsets_note(lost: &LostOffsets) -> String {
    format!(
        "\n\nThe group had abandoned {}, and lost its offsets there at {} to a limit on groups or offsets.",
        lost.topic,
        format_time(lost.time_ms / 1_000)
    )
}

/// Accounts for the workers of a share group that are not among its members.
fn unlisted_note(group: &Group<'_>) -> Option<&'static str> {
    let shares = group.partitions.iter().flat_map(|entry| &entry.share);
    let leased: u64 = shares.map(|share| share.leased).sum();
    let holdings = group.members.iter().flat_map(|member| &member.holding);
    let listed: u64 = holdings.map(|holding| holding.messages).sum();
    let is_active = group.group_type == GroupType::Share && group.state == GroupState::Stable;
    (leased > listed || (is_active && group.members.is_empty())).then_some(
        "\n\nThe group has workers that are not listed. An HTTP worker is listed if it sends a worker_id.",
    )
}

fn worker_table(group: &Group<'_>) -> Table {
    let rows =
        group.members.iter().map(|member| {
            let holding = member.holding.as_ref();
            [
                cell(&member.member_id),
                cell(&member.client_id),
                cell(&member.client_host),
                cell(holding.map_or(0, |held| held.messages)),
                optional_cell(holding.map(|held| {
                    format!("{}/{} offset {}", held.topic, held.partition, held.offset)
                })),
                optional_cell(holding.map(|held| format_duration_ms(held.age_ms))),
            ]
        });
    Table::new(
        ["MEMBER", "CLIENT", "HOST", "LEASED", "OLDEST", "AGE"],
        rows,
    )
}

fn member_table(group: &Group<'_>) -> Table {
    if group.group_type == GroupType::Share {
        return worker_table(group);
    }
    let rows = group.members.iter().map(|member| {
        [
            cell(&member.member_id),
            cell(&member.client_id),
            cell(&member.client_host),
        ]
    });
    Table::new(["MEMBER", "CLIENT", "HOST"], rows)
}

/// The member to which each topic and partition is assigned. The members of a share group own no partitions.
fn owners<'a>(group: &'a Group<'_>) -> BTreeMap<(&'a str, u32), &'a str> {
    let mut owners = BTreeMap::new();
    if group.group_type == GroupType::Share {
        return owners;
    }
    for member in &group.members {
        for assigned in member.assignment.iter().flatten() {
            for partition in &assigned.partitions {
                owners.insert((assigned.topic.as_str(), *partition), &*member.member_id);
            }
        }
    }
    owners
}

fn lag_table(group: &Group<'_>) -> Table {
    let owners = owners(group);
    let rows = group.partitions.iter().map(|entry| {
        let lag_records = entry.lag.map(|lag| lag.lag_records);
        let severity = match lag_records {
            None | Some(0) => Severity::Plain,
            Some(_) => Severity::Warning,
        };
        let offset = match entry.committed_offset {
            Some(offset) if is_past_end(entry) => {
                cell(format!("{offset} (past end)")).with_severity(Severity::Warning)
            }
            offset => optional_cell(offset),
        };
        [
            cell(&entry.topic),
            cell(entry.partition),
            offset,
            optional_cell(entry.lag.map(|lag| lag.high_watermark)),
            optional_cell(lag_records).with_severity(severity),
            optional_cell(entry.lag.map(|lag| lag.lag_bytes)),
            optional_cell(entry.lag.and_then(|lag| lag.lag_ms).map(format_duration_ms)),
            optional_cell(owners.get(&(&*entry.topic, entry.partition))),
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

fn share_table(partitions: &[PartitionLag<'_>]) -> Table {
    let rows = partitions.iter().map(|entry| {
        let share = entry.share.as_ref();
        let count = |field: fn(&SharePartition) -> u64| optional_cell(share.map(field));
        [
            cell(&entry.topic),
            cell(entry.partition),
            count(|share| share.ready),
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
            "READY",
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

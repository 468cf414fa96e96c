//! `topic alter|delete-records`.

use std::collections::BTreeMap;

use clap::Args;
use corelog_api::operations;
use corelog_api::topics::{ChangeTopicRequest, TopicDescription};
use corelog_client::admin::AdminClient;
use serde::Serialize;

use super::http_client::HttpAddress;
use super::{Bootstrap, check_partition};
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell};
use crate::units::{format_duration_ms, parse_setting};

const RETENTION: &str = "retention.ms";

/// Arguments of `alter`.
#[derive(Args, Debug)]
#[group(id = "changes", required = true, multiple = true, args = ["partitions", "move_slots", "move_keys", "configs", "delete_configs"])]
pub struct AlterArguments {
    /// Topic name.
    topic: String,
    /// New number of partitions, which must exceed the current one. Keys may then map to different
    /// partitions. An ordered, versioned or routed topic keeps their order.
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Move this slot of a routed topic to a new partition. May be repeated, and adds one partition.
    #[arg(long = "move-slot", value_name = "SLOT", conflicts_with = "partitions")]
    move_slots: Vec<u32>,
    /// Like --move-slot, for the slot of this key.
    #[arg(long = "move-key", value_name = "KEY", conflicts_with = "partitions")]
    move_keys: Vec<String>,
    /// Topic setting by its Kafka name, such as retention.ms=7d. May be repeated.
    #[arg(short, long = "config", value_name = "NAME=VALUE", value_parser = parse_setting)]
    configs: Vec<(String, String)>,
    /// Reset this setting to its default. May be repeated.
    #[arg(long = "delete-config", value_name = "NAME")]
    delete_configs: Vec<String>,
    /// Validate the change without applying it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

/// Arguments of `delete-records`.
#[derive(Args, Debug)]
pub struct DeleteRecordsArguments {
    /// Topic name.
    topic: String,
    /// Partition number. Omit it with `--before latest` to select all partitions.
    #[arg(short, long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// First offset to keep, or `latest` to delete all records.
    #[arg(long, value_name = "OFFSET|latest", value_parser = parse_before)]
    before: DeleteBefore,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// The exclusive upper bound of a deletion.
#[derive(Clone, Copy, Debug)]
enum DeleteBefore {
    Offset(i64),
    Latest,
}

fn parse_before(text: &str) -> Result<DeleteBefore, String> {
    match text.parse() {
        _ if text == "latest" => Ok(DeleteBefore::Latest),
        Ok(offset) if offset >= 0 => Ok(DeleteBefore::Offset(offset)),
        _ => Err("expected an offset, such as 1000, or latest".to_owned()),
    }
}

#[derive(Serialize)]
struct AlteredTopic<'a> {
    topic: &'a str,
    status: &'static str,
    partitions: Option<i32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    moved_slots: Vec<u32>,
    settings: BTreeMap<String, Option<String>>,
}

#[derive(Serialize)]
struct PartitionStart {
    partition: i32,
    earliest: i64,
}

/// Alters a topic. Uses the HTTP API, which changes settings and partition count atomically.
pub async fn alter(arguments: &AlterArguments, output: &Output) -> Result<(), Failure> {
    let topic = &arguments.topic;
    let dry_run = arguments.dry_run;
    let settings = changed_settings(&arguments.configs, &arguments.delete_configs)?;

    let mut moved_slots = arguments.move_slots.clone();
    if !arguments.move_keys.is_empty() {
        let mut client = arguments.bootstrap.connect().await?;
        let table = client.topic(topic).await?.slot_table.as_ref();
        for key in &arguments.move_keys {
            let slot = table.and_then(|table| table.slot_of(key.as_bytes()));
            moved_slots.push(slot.ok_or_else(|| {
                Failure::new(format!("--move-key requires corelog.partitioner=routed, which topic {topic} does not have"))
            })?);
        }
    }
    let request = ChangeTopicRequest {
        settings,
        partitions: arguments.partitions.map(i32::unsigned_abs),
        move_slots: moved_slots,
        validate_only: dry_run,
    };
    let brokers = arguments.address.discover(&arguments.bootstrap).await?;

    // Only a warning depends on the description, so a principal that may not read it can still alter the topic.
    let describe = || brokers.call(&operations::describe_topic(topic));
    let had_unchecked_records =
        !request.settings.is_empty() && describe().is_ok_and(has_unchecked_records);
    let retention = request.settings.get(RETENTION);
    let previous_retention_ms = retention.and_then(|_| retention_ms(&brokers, topic));
    let changed = brokers.call(&operations::change_topic(topic, &request))?;
    let new_retention_ms = retention.and_then(|value| match value {
        Some(value) => parse_retention(value),
        None => retention_ms(&brokers, topic),
    });
    // The broker knows a delay only once a group has read the message, so any stored message may have one.
    if let Some((previous_ms, new_ms)) = previous_retention_ms.zip(new_retention_ms)
        && new_ms < previous_ms
        && describe().is_ok_and(|topic| has_records(&topic))
    {
        output.note(&format!(
            "the shorter retention also applies to the stored messages of {topic}; any with a delay of more than {} can be \
             deleted before their delivery (docs/semantics.md#delays-and-retention)",
            format_duration_ms(new_ms)
        ));
    }
    if had_unchecked_records && describe().is_ok_and(is_partitioner_undecided) {
        output.note(&format!(
            "the existing records of {topic} were not checked, so the next keys choose its partitioner; name that of its producers \
             with `corelog topic alter {topic} --config corelog.partitioner=murmur2|crc32|fnv1a` (docs/partitions.md)"
        ));
    } else if arguments.partitions.is_some() && describe().is_ok_and(is_partitioner_undecided) {
        output.note(&format!(
            "the keys of {topic} fit several partitioners, so the next keys choose one; if different clients publish to it, name that of \
             its Kafka producers with `corelog topic alter {topic} --config corelog.partitioner=murmur2|crc32|fnv1a` (docs/partitions.md)"
        ));
    }
    let status = if dry_run {
        "would be altered"
    } else {
        "altered"
    };
    let altered = AlteredTopic {
        topic,
        status,
        partitions: arguments.partitions,
        moved_slots: request.move_slots,
        settings: request.settings,
    };
    output.result(&altered, |altered| {
        let mut text = format!("topic {topic}: {status}");
        text.extend(
            altered
                .partitions
                .map(|count| format!("\n  partitions = {count}")),
        );
        for slot in &altered.moved_slots {
            text += &match changed.partitions {
                count @ 1.. => {
                    format!("\n  slot {slot} moves to the new partition {}", count - 1)
                }
                _ => format!("\n  slot {slot} moves to a new partition"),
            };
        }
        for (name, value) in &altered.settings {
            text += &format!("\n  {name} = {}", value.as_deref().unwrap_or("(default)"));
        }
        text
    })
}

/// The retention in effect, unless the principal may not read it.
fn retention_ms(brokers: &AdminClient, topic: &str) -> Option<u64> {
    let settings = brokers
        .call(&operations::describe_topic_settings(topic))
        .ok()?
        .settings;
    let setting = settings.iter().find(|setting| setting.name == RETENTION)?;
    parse_retention(&setting.value)
}

/// A negative retention is unlimited.
fn parse_retention(value: &str) -> Option<u64> {
    let retention_ms: i64 = value.parse().ok()?;
    Some(retention_ms.try_into().unwrap_or(u64::MAX))
}

/// Whether the topic has records and does not check their keys against a partitioner.
fn has_unchecked_records(topic: TopicDescription<'_>) -> bool {
    topic.placement.is_none() && has_records(&topic)
}

fn has_records(topic: &TopicDescription<'_>) -> bool {
    let mut logs = topic
        .partition_states
        .iter()
        .filter_map(|partition| partition.log.as_ref());
    logs.any(|log| log.high_watermark > log.log_start_offset)
}

/// Whether the next keys choose among several partitioners.
fn is_partitioner_undecided(topic: TopicDescription<'_>) -> bool {
    topic
        .placement
        .is_some_and(|placement| placement.partitioners.len() > 1)
}

/// Maps setting names to their new values. `None` resets a setting to its default.
pub fn changed_settings(
    set: &[(String, String)],
    reset: &[String],
) -> Result<BTreeMap<String, Option<String>>, Failure> {
    let set = set.iter().map(|(name, value)| (name, Some(value.clone())));
    let mut settings = BTreeMap::new();
    for (name, value) in set.chain(reset.iter().map(|name| (name, None))) {
        if settings.insert(name.clone(), value).is_some() {
            return Err(Failure::usage(format!(
                "setting {name} is specified more than once"
            )));
        }
    }
    Ok(settings)
}

/// Deletes records and prints the new log start offset of each partition.
pub async fn delete_records(
    arguments: &DeleteRecordsArguments,
    output: &Output,
) -> Result<(), Failure> {
    let before = match (arguments.before, arguments.partition) {
        (DeleteBefore::Latest, _) => None,
        (DeleteBefore::Offset(offset), Some(_)) => Some(offset),
        (DeleteBefore::Offset(_), None) => {
            return Err(Failure::usage(
                "--before OFFSET requires --partition; use --before latest to delete from all partitions",
            ));
        }
    };
    let mut client = arguments.bootstrap.connect().await?;
    let topic = &arguments.topic;
    let metadata = client.topic(topic).await?;
    let partitions: Vec<i32> = match arguments.partition {
        Some(partition) => {
            check_partition(topic, metadata, partition)?;
            vec![partition]
        }
        None => metadata.partitions.keys().copied().collect(),
    };
    let mut starts = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let earliest = client.delete_records(topic, partition, before).await?;
        starts.push(PartitionStart {
            partition,
            earliest,
        });
    }
    output.list(&starts, |starts| {
        let rows = starts.iter();
        Table::new(
            ["PARTITION", "EARLIEST"],
            rows.map(|start| [cell(start.partition), cell(start.earliest)]),
        )
    })
}

//! `topic alter|delete-records`.

use std::collections::BTreeMap;

use clap::Args;
use corelog_api::topics::{
    ChangeTopicRequest, DeleteBefore, DeleteMessagesRequest, Topic, TopicDescription,
};
use corelog_api::{Verbatim, operations};
use corelog_cli::shell::ShellCommand;
use corelog_client::batch::{SlotRange, SlotTable};
use serde::Serialize;

use crate::command::confirmation::{Confirmation, show_preview};
use crate::command::http_client::ConnectionArguments;
use crate::command::no_such_partition;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Table, cell, optional_cell};
use crate::units::parse_setting;

/// Arguments of `alter`.
#[derive(Args, Debug)]
#[group(id = "changes", required = true, multiple = true, args = ["partitions", "move_slots", "move_keys", "configs", "delete_configs"])]
pub struct AlterArguments {
    /// Topic name. An operator can name another tenant's topic as TENANT/TOPIC.
    topic: String,
    /// New number of partitions, which must exceed the current one. Keys may then map to different
    /// partitions. An ordered, versioned or routed topic keeps their order.
    #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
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
    /// Validate the change and show its consequences, without applying it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `delete-records`.
#[derive(Args, Debug)]
pub struct DeleteRecordsArguments {
    /// Topic name.
    topic: String,
    /// Partition number. Omit it with `--before latest` to select all partitions.
    #[arg(short, long)]
    partition: Option<u32>,
    /// First offset to keep, or `latest` to delete all records.
    #[arg(long, value_name = "OFFSET|latest", value_parser = parse_before)]
    before: Bound,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// The exclusive upper bound of a deletion.
#[derive(Clone, Copy, Debug)]
enum Bound {
    Offset(u64),
    Latest,
}

fn parse_before(text: &str) -> Result<Bound, String> {
    match text.parse() {
        _ if text == "latest" => Ok(Bound::Latest),
        Ok(offset) => Ok(Bound::Offset(offset)),
        Err(_) => Err("expected an offset, such as 1000, or latest".to_owned()),
    }
}

/// The result of `alter`.
#[derive(Serialize)]
struct Altered {
    #[serde(flatten)]
    topic: Verbatim<Topic<'static>>,
    dry_run: bool,
}

/// Changes the settings and the partition count of a topic atomically.
pub fn alter(arguments: &AlterArguments, output: &Output) -> Result<(), Failure> {
    let topic = &arguments.topic;
    let dry_run = arguments.dry_run;
    let settings = changed_settings(&arguments.configs, &arguments.delete_configs)?;
    let brokers = arguments.connection.discover()?;
    let mut move_slots = arguments.move_slots.clone();
    if !arguments.move_keys.is_empty() {
        let description = brokers.call(&operations::describe_topic(topic))?;
        for key in &arguments.move_keys {
            move_slots.push(slot_of(&description, key).ok_or_else(|| {
                Failure::new(format!("--move-key requires corelog.partitioner=routed, which topic {topic} does not have"))
            })?);
        }
    }
    let request = ChangeTopicRequest {
        settings,
        partitions: arguments.partitions,
        move_slots,
        validate_only: dry_run,
    };

    let mut operation = operations::change_topic(topic, &request).verbatim();
    if dry_run {
        show_preview(&brokers, &operation, output)?;
    } else {
        operation = (arguments.confirmation).confirm_with_notes(&brokers, operation, output)?;
    }
    let changed = brokers.call(&operation)?;

    // Only a note depends on the description, so a principal that may not read it can still alter the topic.
    let describe = || brokers.call(&operations::describe_topic(topic));
    let grows = request.partitions.is_some() || !request.move_slots.is_empty();
    let order = request.settings.get("corelog.order");
    let sets_order = order.is_some_and(|order| order.as_ref().is_some_and(|order| order != "none"));
    if (grows || sets_order) && describe().is_ok_and(is_partitioner_undecided) {
        output.note(&format!(
            "the keys of {topic} fit several partitioners, so the next keys choose one; if different clients publish to it, name that of \
             its Kafka producers with `{}`, where NAME is murmur2, crc32 or fnv1a (docs/partitions.md)",
            ShellCommand::new("topic alter")
                .operand(topic)
                .option("config", "corelog.partitioner=NAME")
        ));
    }
    let status = if dry_run {
        "would be altered"
    } else {
        "altered"
    };
    let result = Altered {
        topic: changed,
        dry_run,
    };
    output.result(&result, |result| {
        let mut text = format!("topic {topic}: {status}");
        if let Some(count) = request.partitions {
            text += &format!("\n  partitions = {count}");
        }
        for slot in &request.move_slots {
            let added = result.topic.partitions.saturating_sub(1);
            text += &format!("\n  slot {slot} moves to the new partition {added}");
        }
        for (name, value) in &request.settings {
            text += &format!("\n  {name} = {}", value.as_deref().unwrap_or("(default)"));
        }
        text
    })
}

/// `None` unless the topic is routed.
fn slot_of(description: &TopicDescription<'_>, key: &str) -> Option<u32> {
    let slots = description.slots.as_ref()?;
    let ranges = slots.ranges.iter().map(|range| SlotRange {
        first_slot: range.first_slot,
        partition: range.partition,
    });
    let table = SlotTable::from_parts(
        description.topic.partitions,
        slots.hash_seed,
        ranges.collect(),
    )?;
    table.slot_of(key.as_bytes())
}

/// Whether the next keys choose among several partitioners.
fn is_partitioner_undecided(topic: TopicDescription<'_>) -> bool {
    topic.topic.partitions > 1
        && topic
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
pub fn delete_records(arguments: &DeleteRecordsArguments, output: &Output) -> Result<(), Failure> {
    if matches!(arguments.before, Bound::Offset(_)) && arguments.partition.is_none() {
        return Err(Failure::usage(
            "--before OFFSET requires --partition; use --before latest to delete from all partitions",
        ));
    }
    let topic = &arguments.topic;
    let brokers = arguments.connection.discover()?;
    let description = brokers.call(&operations::describe_topic(topic))?;
    let offsets = deletions(arguments, &description)?;
    let deletion = operations::delete_messages(topic, &DeleteMessagesRequest { offsets });
    let results = brokers.list(arguments.confirmation.confirm(&brokers, deletion, output)?)?;
    let printed = output.list(&results, |results| {
        let rows = results.iter().map(|result| {
            [
                cell(result.partition),
                optional_cell(result.log_start_offset),
            ]
        });
        Table::new(["PARTITION", "EARLIEST"], rows)
    });
    for result in &results {
        if let Some(error) = &result.error {
            return Err(Failure::new(format!(
                "failed to delete records from partition {} of {topic}: {}",
                result.partition, error.title
            )));
        }
    }
    printed
}

/// The first offset to keep in each of the selected partitions.
fn deletions(
    arguments: &DeleteRecordsArguments,
    description: &TopicDescription<'_>,
) -> Result<Vec<DeleteBefore>, Failure> {
    let topic = &arguments.topic;
    let all = description.partition_states.as_slice();
    let selected = match arguments.partition {
        None => all,
        Some(partition) => {
            let state = all.iter().find(|state| state.partition == partition);
            std::slice::from_ref(
                state.ok_or_else(|| no_such_partition(topic, partition, all.len()))?,
            )
        }
    };
    let mut deletions = Vec::new();
    for state in selected {
        let partition = state.partition;
        let offset = match (arguments.before, &state.log) {
            (Bound::Offset(offset), _) => offset,
            (Bound::Latest, Some(log)) => log.high_watermark,
            (Bound::Latest, None) => {
                return Err(Failure::new(format!(
                    "partition {partition} of {topic} is unavailable, so nothing was deleted; see `corelog cluster health`"
                )));
            }
        };
        deletions.push(DeleteBefore { partition, offset });
    }
    Ok(deletions)
}

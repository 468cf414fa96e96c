//! `topic describe`.

use bytesize::ByteSize;
use corelog_api::operations;
use corelog_api::topics::{Cutover, KeyPlacement, PartitionState, TopicDescription, TopicSetting};
use corelog_client::admin::{AdminClient, AdminError};
use serde_json::json;

use super::NameArguments;
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Cell, Severity, Table, bytes_text, cell, comma_separated, optional_cell};
use crate::units::{counted, format_time};

pub(super) fn run(arguments: &NameArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let description = brokers.call(&operations::describe_topic(&arguments.topic).verbatim())?;
    let settings = all_settings(&brokers, &arguments.topic, output)?;
    let mut result = json!(description);
    result["all_settings"] = json!(settings);
    output.result(&result, |_| format_description(&description, &settings))
}

/// The settings including the defaults, which a description omits.
fn all_settings(
    brokers: &AdminClient,
    topic: &str,
    output: &Output,
) -> Result<Vec<TopicSetting>, Failure> {
    match brokers.call(&operations::describe_topic_settings(topic)) {
        Err(AdminError::Forbidden(_)) => {
            output.note("settings are omitted because they require a describe-configs ACL and a role other than monitor");
            Ok(Vec::new())
        }
        // An operator can describe a retry topic, which has no settings of its own.
        Err(AdminError::Rejected(problem)) if problem.kind == "unknown_topic_or_partition" => {
            Ok(Vec::new())
        }
        result => Ok(result?.settings),
    }
}

fn format_description(description: &TopicDescription<'_>, settings: &[TopicSetting]) -> String {
    let partitions = &description.partition_states;
    let sections = [
        Some(summary(description)),
        partition_table(partitions),
        open_transactions(partitions),
        replica_table(partitions),
        tier_table(partitions),
        compaction_table(partitions),
        hot_key_table(partitions),
        description
            .slots
            .as_ref()
            .and_then(|slots| cutover_table(&slots.cutovers)),
        description.placement.as_ref().map(format_placement),
        setting_table(settings),
    ];
    Vec::from_iter(sections.into_iter().flatten()).join("\n\n")
}

/// `None` if there are no rows.
fn table<const COLUMNS: usize>(
    header: [&str; COLUMNS],
    rows: impl Iterator<Item = [Cell; COLUMNS]>,
) -> Option<String> {
    let mut rows = rows.peekable();
    rows.peek()?;
    Some(Table::new(header, rows).to_string())
}

fn summary(description: &TopicDescription<'_>) -> String {
    let topic = &description.topic;
    let partitions = &description.partition_states;
    let logs = partitions.iter().filter_map(|state| state.log.as_ref());
    let size = ByteSize(logs.clone().map(|log| log.log_bytes).sum());
    let mut text = format!(
        "topic {} ({}): {size} on disk, counting one replica",
        topic.name, topic.id
    );
    let unavailable = partitions.len() - logs.count();
    if unavailable > 0 {
        text += &format!(
            " and omitting {}",
            counted(unavailable, "unavailable partition")
        );
    }
    text
}

fn partition_table(partitions: &[PartitionState<'_>]) -> Option<String> {
    let rows = partitions.iter().map(|state| {
        let log = state.log.as_ref();
        let replicas = Vec::from_iter(state.replicas.iter().map(|replica| replica.broker));
        let in_sync = state.replicas.iter().filter(|replica| replica.in_sync);
        let in_sync = Vec::from_iter(in_sync.map(|replica| replica.broker));
        let leader_severity = match state.leader {
            Some(_) => Severity::Plain,
            None => Severity::Bad,
        };
        let in_sync_severity = if in_sync.len() < replicas.len() {
            Severity::Warning
        } else {
            Severity::Plain
        };
        [
            cell(state.partition),
            optional_cell(state.leader).with_severity(leader_severity),
            optional_cell(log.map(|log| log.leader_epoch)),
            optional_cell(log.map(|log| log.log_start_offset)),
            optional_cell(log.map(|log| log.high_watermark)),
            optional_cell(log.map(|log| ByteSize(log.log_bytes))),
            cell(comma_separated(&replicas)),
            cell(comma_separated(&in_sync)).with_severity(in_sync_severity),
        ]
    });
    table(
        [
            "PARTITION",
            "LEADER",
            "EPOCH",
            "EARLIEST",
            "LATEST",
            "ON DISK",
            "REPLICAS",
            "IN SYNC",
        ],
        rows,
    )
}

fn open_transactions(partitions: &[PartitionState<'_>]) -> Option<String> {
    let mut lines = Vec::new();
    for state in partitions {
        if let Some(log) = &state.log
            && log.last_stable_offset < log.high_watermark
        {
            lines.push(format!(
                "partition {} has an open transaction; its last stable offset is {}",
                state.partition, log.last_stable_offset
            ));
        }
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

fn replica_table(partitions: &[PartitionState<'_>]) -> Option<String> {
    let rows = partitions.iter().flat_map(|state| {
        state.replicas.iter().map(|replica| {
            [
                cell(state.partition),
                cell(replica.broker),
                cell(&replica.zone),
                cell(replica.core),
                cell(&replica.role),
                optional_cell(replica.match_offset),
            ]
        })
    });
    table(
        [
            "PARTITION",
            "BROKER",
            "ZONE",
            "CORE",
            "ROLE",
            "MATCH OFFSET",
        ],
        rows,
    )
}

fn tier_table(partitions: &[PartitionState<'_>]) -> Option<String> {
    let rows = partitions.iter().filter_map(|state| {
        let remote = state.log.as_ref()?.remote?;
        Some([
            cell(state.partition),
            cell(remote.local_start_offset),
            cell(ByteSize(remote.bytes)),
            cell(ByteSize(remote.pending_bytes)),
        ])
    });
    table(
        [
            "PARTITION",
            "EARLIEST LOCAL",
            "REMOTE SIZE",
            "AWAITING UPLOAD",
        ],
        rows,
    )
}

fn compaction_table(partitions: &[PartitionState<'_>]) -> Option<String> {
    let rows = partitions.iter().filter_map(|state| {
        let progress = state.log.as_ref()?.compaction?;
        Some([
            cell(state.partition),
            cell(progress.clean_offset),
            cell(progress.horizon_offset),
            cell(ByteSize(progress.dirty_bytes)),
        ])
    });
    table(
        [
            "PARTITION",
            "COMPACTED TO",
            "ON ALL REPLICAS",
            "UNCOMPACTED SIZE",
        ],
        rows,
    )
}

fn hot_key_table(partitions: &[PartitionState<'_>]) -> Option<String> {
    let rows = partitions.iter().flat_map(|state| {
        state.hot_keys.iter().flatten().map(|key| {
            let text = bytes_text(
                key.message_key.as_deref(),
                key.message_key_base64.as_deref(),
            );
            [
                cell(state.partition),
                cell(text).with_severity(Severity::Warning),
                cell(key.key_bytes),
                cell(key.records_per_s),
                cell(ByteSize(key.bytes_per_s)),
                cell(format!("{}%", key.percent)),
            ]
        })
    });
    table(
        [
            "PARTITION",
            "HOT KEY",
            "KEY BYTES",
            "RECORDS/S",
            "BYTES/S",
            "SHARE",
        ],
        rows,
    )
}

fn cutover_table(cutovers: &[Cutover]) -> Option<String> {
    let rows = cutovers.iter().map(|cutover| {
        let offset = match cutover.offset {
            Some(offset) => cell(offset),
            None => cell("paused").with_severity(Severity::Warning),
        };
        [
            cell(cutover.partition),
            cell(cutover.epoch),
            cell(cutover.source),
            offset,
        ]
    });
    table(
        ["PARTITION", "SLOT EPOCH", "SOURCE", "CUTOVER OFFSET"],
        rows,
    )
}

fn format_placement(placement: &KeyPlacement) -> String {
    let mut text = format!(
        "keys are placed with {}",
        placement.partitioners.join(" or ")
    );
    if let Some(conflict) = &placement.conflict {
        let time = format_time(conflict.rejected_at_ms / 1_000);
        text += &format!("\nrejected a publish at {time}: {}", conflict.detail);
    }
    text
}

fn setting_table(settings: &[TopicSetting]) -> Option<String> {
    let rows = settings
        .iter()
        .map(|setting| [cell(&setting.name), cell(&setting.value)]);
    table(["SETTING", "VALUE"], rows)
}

//! `topic create|list|describe|alter|delete-records|delete`.

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use corelog_api::topics::{
    Compaction, Cutover, HotKey, PartitionerConflict, RemoteLog, ReplicaRole, ReplicaState,
};
use corelog_api::{Open, Verbatim, operations};
use corelog_client::core::Isolation;
use corelog_client::transport::{ClientError, ClientSettings, NewTopic};
use corelog_client::wire::ErrorCode;
use serde::Serialize;

use super::http_client::{ConnectionArguments, HttpAddress};
use super::topic_changes::{AlterArguments, DeleteRecordsArguments, alter, delete_records};
use super::{Bootstrap, consume, publish};
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;
use crate::table::{Severity, Table, bytes_text, cell, comma_separated, optional_cell};
use crate::units::{format_time, parse_setting};

/// Exceeds the duration of a normal leader election. A partition that remains leaderless is still
/// described.
const LEADER_TIMEOUT_MS: u64 = 3_000;

/// Subcommands of `topic`.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create topics.
    Create(CreateArguments),
    /// List the topics of your tenant.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show partitions, leaders, in-sync replicas, offsets, hot keys and settings of a topic.
    Describe(DescribeArguments),
    /// Show the local and tiered size of each topic.
    Usage(ConnectionArguments),
    /// Change the settings of a topic or add partitions.
    Alter(AlterArguments),
    /// Delete the oldest records of a topic, regardless of its retention.
    DeleteRecords(DeleteRecordsArguments),
    /// Delete a topic and all its records.
    #[command(visible_alias = "rm")]
    Delete(NameArguments),
    /// Publish records, like `corelog publish`.
    Produce(publish::PublishArguments),
    /// Print records, like `corelog consume`.
    Consume(consume::ConsumeArguments),
}

/// Arguments of `create`.
#[derive(Args, Debug)]
pub struct CreateArguments {
    /// Topic names.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Number of partitions. The default, -1, uses the broker's setting.
    #[arg(short, long, allow_negative_numbers = true, value_parser = parse_count_or_default::<i32>)]
    partitions: Option<i32>,
    /// Number of replicas per partition. The default, -1, leaves the choice to the broker.
    #[arg(short, visible_alias = "replicas", long, allow_negative_numbers = true, value_parser = parse_count_or_default::<i16>)]
    replication_factor: Option<i16>,
    /// Topic setting by its Kafka name, such as retention.ms=7d. May be repeated.
    #[arg(short, long = "config", value_name = "NAME=VALUE", value_parser = parse_setting)]
    configs: Vec<(String, String)>,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn parse_count_or_default<T: TryFrom<i64>>(text: &str) -> Result<T, &'static str> {
    match text.parse::<i64>() {
        Ok(count @ (-1 | 1..)) => T::try_from(count).map_err(|_| "the number is too large"),
        _ => Err("expected a positive number, or -1 for the default"),
    }
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// Include internal topics.
    #[arg(long)]
    internal: bool,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub struct DescribeArguments {
    #[command(flatten)]
    name: NameArguments,
    #[command(flatten)]
    address: HttpAddress,
}

/// Arguments of `delete`.
#[derive(Args, Debug)]
pub struct NameArguments {
    /// Topic name. An operator can name another tenant's topic as TENANT/TOPIC.
    topic: String,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

#[derive(Serialize)]
struct TopicChange<'a> {
    topic: &'a str,
    status: &'static str,
}

#[derive(Serialize)]
struct TopicListing {
    topic: String,
    partitions: usize,
    internal: bool,
}

#[derive(Serialize)]
struct TopicDescription {
    topic: String,
    id: String,
    partitions: Vec<PartitionDescription>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cutovers: Vec<Cutover>,
    /// `None` unless the topic checks keys with the hashes of Kafka clients.
    placement: Option<PlacementDescription>,
    settings: Vec<SettingDescription>,
}

#[derive(Serialize)]
struct PartitionDescription {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    in_sync_replicas: Vec<i32>,
    /// `None` while the partition has no leader.
    earliest: Option<i64>,
    latest: Option<i64>,
    /// Below `latest` while a transaction is open.
    last_stable: Option<i64>,
    /// The size of the leader's local log, from the HTTP API.
    local_bytes: Option<u64>,
    /// `None` unless the topic is tiered.
    remote: Option<RemoteLog>,
    /// `None` unless the topic is or was compacted.
    compaction: Option<Compaction>,
    /// Replica details from the HTTP API.
    replica_states: Vec<ReplicaDescription>,
    /// As in the HTTP API. `None` if they are unknown, or without Read on the topic.
    hot_keys: Option<Vec<Verbatim<HotKey<'static>>>>,
}

/// One replica of a partition.
#[derive(Clone, Debug, Serialize)]
struct ReplicaDescription {
    broker: u32,
    zone: String,
    core: u16,
    role: Open<ReplicaRole>,
    match_offset: Option<u64>,
}

impl From<&ReplicaState> for ReplicaDescription {
    fn from(replica: &ReplicaState) -> Self {
        Self {
            broker: replica.broker,
            zone: replica.zone.clone(),
            core: replica.core,
            role: replica.role.clone(),
            match_offset: replica.match_offset,
        }
    }
}

/// The partitioners that agree with every stored key.
#[derive(Clone, Serialize)]
struct PlacementDescription {
    partitioners: Vec<String>,
    conflict: Option<PartitionerConflict>,
}

#[derive(Serialize)]
struct SettingDescription {
    name: String,
    value: Option<String>,
}

/// Runs the command.
pub fn run(command: &TopicCommand, output: &Output) -> Result<(), Failure> {
    match command {
        TopicCommand::Create(arguments) => runtime()?.block_on(create(arguments, output)),
        TopicCommand::List(arguments) => runtime()?.block_on(list(arguments, output)),
        TopicCommand::Describe(arguments) => runtime()?.block_on(describe(arguments, output)),
        TopicCommand::Usage(connection) => usage(connection, output),
        TopicCommand::Alter(arguments) => runtime()?.block_on(alter(arguments, output)),
        TopicCommand::DeleteRecords(arguments) => {
            runtime()?.block_on(delete_records(arguments, output))
        }
        TopicCommand::Delete(arguments) => runtime()?.block_on(delete(arguments, output)),
        TopicCommand::Produce(arguments) => publish::run(arguments, output),
        TopicCommand::Consume(arguments) => consume::run(arguments, output),
    }
}

async fn create(arguments: &CreateArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    let mut errors = Vec::new();
    let mut printed = Ok(());
    for topic in &arguments.topics {
        let new_topic = NewTopic {
            name: topic.clone(),
            partitions: arguments.partitions.unwrap_or(-1),
            replication_factor: arguments.replication_factor.unwrap_or(-1),
            configs: arguments.configs.clone(),
        };
        let change = TopicChange {
            topic,
            status: "created",
        };
        match client.create_topic(&new_topic).await {
            Ok(_) => {
                printed = printed.and(output.result(&change, |_| format!("created topic {topic}")))
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    if errors.is_empty() {
        printed
    } else {
        Err(Failure::new(errors.join("; ")))
    }
}

async fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    client.refresh_metadata(None).await?;
    let topics = client.metadata().topics().iter();
    let shown = topics.filter(|(_, topic)| arguments.internal || !topic.is_internal);
    let listings: Vec<TopicListing> = shown
        .map(|(name, topic)| TopicListing {
            topic: name.clone(),
            partitions: topic.partitions.len(),
            internal: topic.is_internal,
        })
        .collect();
    output.list(&listings, |listings| {
        let rows = listings.iter();
        Table::new(
            ["TOPIC", "PARTITIONS"],
            rows.map(|listing| [cell(&listing.topic), cell(listing.partitions)]),
        )
    })
}

fn usage(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    let topics = connection
        .discover()?
        .list(operations::list_topic_usage())?;
    output.list(&topics, |topics| {
        let rows = topics.iter().map(|topic| {
            [
                cell(&topic.name),
                cell(ByteSize(topic.log_bytes)),
                cell(ByteSize(topic.remote_bytes)),
                cell(topic.unavailable_partitions),
            ]
        });
        Table::new(["TOPIC", "LOCAL", "TIERED", "UNAVAILABLE PARTITIONS"], rows)
    })
}

async fn describe(arguments: &DescribeArguments, output: &Output) -> Result<(), Failure> {
    let settings = ClientSettings {
        leader_timeout_ms: LEADER_TIMEOUT_MS,
        ..arguments.name.bootstrap.client_settings()?
    };
    let mut client = arguments.name.bootstrap.connect_with(settings).await?;
    let name = &arguments.name.topic;
    // If any leader is missing or unresponsive, all offsets come from the HTTP API instead.
    let mut list = async |isolation| match client.partition_offsets_with(name, isolation).await {
        Err(ClientError::NoLeader { .. }) => Ok(Vec::new()),
        Err(error) if error.is_retriable() => Ok(Vec::new()),
        offsets => offsets,
    };
    let offsets = list(Isolation::ReadUncommitted).await?;
    // In this order, a publish between the two requests does not look like an open transaction.
    let stable_offsets = if offsets.is_empty() {
        Vec::new()
    } else {
        list(Isolation::ReadCommitted).await?
    };
    let settings = match client.topic_settings(name).await {
        Err(ClientError::Rejected {
            code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ..
        }) => {
            output.note("settings are omitted because they require a describe-configs ACL and a role other than monitor");
            Vec::new()
        }
        settings => settings?,
    };
    let Some(topic) = client.metadata().topic(name) else {
        return Err(Failure::new(format!(
            "topic {name} was deleted while it was being described"
        )));
    };
    // The HTTP address may be unreachable or belong to another cluster. In both cases the details
    // are omitted.
    let brokers = arguments.address.discover(&arguments.name.bootstrap).await;
    let details = brokers
        .ok()
        .and_then(|brokers| {
            brokers
                .call(&operations::describe_topic(name).verbatim())
                .ok()
        })
        .filter(|details| details.topic.id == topic.id.to_string());
    let states = details
        .as_ref()
        .map(Verbatim::verbatim_items)
        .unwrap_or_default();
    let partitions = topic.partitions.iter().map(|(partition, metadata)| {
        let kafka_offsets = offsets.iter().find(|entry| entry.partition == *partition);
        let state = states
            .iter()
            .find(|state| state.partition.cast_signed() == *partition);
        let log = state.and_then(|state| state.log.as_ref());
        let stable = stable_offsets
            .iter()
            .find(|offset| offset.partition == *partition);
        let stable = stable
            .zip(kafka_offsets)
            .map(|(stable, offsets)| stable.latest.min(offsets.latest));
        // Without a controller, Metadata still names a leader that is down or has lost its quorum.
        let has_lost_quorum = state.is_some_and(|state| {
            let mut replicas = state.replicas.iter();
            replicas.all(|replica| replica.role != ReplicaRole::Leader)
        });
        PartitionDescription {
            partition: *partition,
            leader: metadata
                .leader
                .filter(|leader| metadata.in_sync_replicas.contains(leader) && !has_lost_quorum),
            leader_epoch: metadata.leader_epoch,
            replicas: metadata.replicas.clone(),
            in_sync_replicas: metadata.in_sync_replicas.clone(),
            earliest: kafka_offsets
                .map(|offsets| offsets.earliest)
                .or(log.map(|log| log.log_start_offset.cast_signed())),
            latest: kafka_offsets
                .map(|offsets| offsets.latest)
                .or(log.map(|log| log.high_watermark.cast_signed())),
            last_stable: stable.or(log.map(|log| log.last_stable_offset.cast_signed())),
            local_bytes: log.map(|log| log.log_bytes),
            remote: log.and_then(|log| log.remote),
            compaction: log.and_then(|log| log.compaction),
            replica_states: state
                .iter()
                .flat_map(|state| state.replicas.iter())
                .map(ReplicaDescription::from)
                .collect(),
            hot_keys: state.and_then(Verbatim::verbatim_hot_keys),
        }
    });
    let slots = details.as_ref().and_then(|details| details.slots.as_ref());
    let placement = details
        .as_ref()
        .and_then(|details| details.placement.clone());
    let description = TopicDescription {
        topic: name.clone(),
        id: topic.id.to_string(),
        partitions: partitions.collect(),
        cutovers: slots.map_or_else(Vec::new, |slots| slots.cutovers.clone()),
        placement: placement.map(|placement| PlacementDescription {
            partitioners: placement.partitioners,
            conflict: placement.conflict,
        }),
        settings: settings
            .into_iter()
            .map(|(name, value)| SettingDescription { name, value })
            .collect(),
    };
    output.result(&description, format_description)
}

fn format_description(description: &TopicDescription) -> String {
    let partitions = description.partitions.iter().map(|entry| {
        let leader = optional_cell(entry.leader);
        let in_sync = cell(comma_separated(&entry.in_sync_replicas));
        [
            cell(entry.partition),
            match entry.leader {
                Some(_) => leader,
                None => leader.with_severity(Severity::Bad),
            },
            cell(entry.leader_epoch),
            optional_cell(entry.earliest),
            optional_cell(entry.latest),
            cell(comma_separated(&entry.replicas)),
            if entry.in_sync_replicas.len() < entry.replicas.len() {
                in_sync.with_severity(Severity::Warning)
            } else {
                in_sync
            },
        ]
    });
    let partitions = Table::new(
        [
            "PARTITION",
            "LEADER",
            "EPOCH",
            "EARLIEST",
            "LATEST",
            "REPLICAS",
            "IN SYNC",
        ],
        partitions,
    );
    let replicas = description.partitions.iter().flat_map(|entry| {
        entry.replica_states.iter().map(|replica| {
            [
                cell(entry.partition),
                cell(replica.broker),
                cell(&replica.zone),
                cell(replica.core),
                cell(&replica.role),
                optional_cell(replica.match_offset),
            ]
        })
    });
    let replicas = Table::new(
        [
            "PARTITION",
            "BROKER",
            "ZONE",
            "CORE",
            "ROLE",
            "MATCH OFFSET",
        ],
        replicas,
    );
    let tiers = description.partitions.iter().filter_map(|entry| {
        let remote = entry.remote?;
        Some([
            cell(entry.partition),
            cell(remote.local_start_offset),
            optional_cell(entry.local_bytes.map(ByteSize)),
            cell(ByteSize(remote.bytes)),
            cell(ByteSize(remote.pending_bytes)),
        ])
    });
    let tiers = Table::new(
        [
            "PARTITION",
            "EARLIEST LOCAL",
            "LOCAL SIZE",
            "REMOTE SIZE",
            "AWAITING UPLOAD",
        ],
        tiers,
    );
    let compaction = description.partitions.iter().filter_map(|entry| {
        let progress = entry.compaction?;
        Some([
            cell(entry.partition),
            cell(progress.clean_offset),
            cell(progress.horizon_offset),
            cell(ByteSize(progress.dirty_bytes)),
        ])
    });
    let compaction = Table::new(
        [
            "PARTITION",
            "COMPACTED TO",
            "ON ALL REPLICAS",
            "UNCOMPACTED SIZE",
        ],
        compaction,
    );
    let settings = description.settings.iter();
    let settings = Table::new(
        ["SETTING", "VALUE"],
        settings.map(|entry| [cell(&entry.name), optional_cell(entry.value.as_ref())]),
    );
    let mut text = format!(
        "topic {} ({})\n\n{partitions}",
        description.topic, description.id
    );
    for entry in &description.partitions {
        if let Some(offset) = entry
            .last_stable
            .filter(|offset| Some(*offset) < entry.latest)
        {
            text += &format!(
                "\npartition {} has an open transaction; its last stable offset is {offset}",
                entry.partition
            );
        }
    }
    if description
        .partitions
        .iter()
        .any(|entry| !entry.replica_states.is_empty())
    {
        text += &format!("\n\n{replicas}");
    }
    if description
        .partitions
        .iter()
        .any(|partition| partition.remote.is_some())
    {
        text += &format!("\n\n{tiers}");
    }
    if description
        .partitions
        .iter()
        .any(|partition| partition.compaction.is_some())
    {
        text += &format!("\n\n{compaction}");
    }
    if let Some(hot_keys) = hot_key_table(description) {
        text += &format!("\n\n{hot_keys}");
    }
    if !description.cutovers.is_empty() {
        let rows = description.cutovers.iter().map(|cutover| {
            let offset = cutover
                .offset
                .map_or(cell("paused").with_severity(Severity::Warning), cell);
            [
                cell(cutover.partition),
                cell(cutover.epoch),
                cell(cutover.source),
                offset,
            ]
        });
        let columns = ["PARTITION", "SLOT EPOCH", "SOURCE", "CUTOVER OFFSET"];
        text += &format!("\n\n{}", Table::new(columns, rows));
    }
    if let Some(placement) = &description.placement {
        text += &format!(
            "\n\nkeys are placed with {}",
            placement.partitioners.join(" or ")
        );
        if let Some(conflict) = &placement.conflict {
            let time = format_time(conflict.rejected_at_ms / 1_000);
            text += &format!("\nrejected a publish at {time}: {}", conflict.detail);
        }
    }
    if !description.settings.is_empty() {
        text += &format!("\n\n{settings}");
    }
    text
}

/// `None` if the topic has no hot keys.
fn hot_key_table(description: &TopicDescription) -> Option<Table> {
    let rows = description.partitions.iter().flat_map(|entry| {
        entry.hot_keys.iter().flatten().map(|key| {
            let text = bytes_text(
                key.message_key.as_deref(),
                key.message_key_base64.as_deref(),
            );
            [
                cell(entry.partition),
                cell(text).with_severity(Severity::Warning),
                cell(key.key_bytes),
                cell(key.records_per_s),
                cell(ByteSize(key.bytes_per_s)),
                cell(format!("{}%", key.percent)),
            ]
        })
    });
    let header = [
        "PARTITION",
        "HOT KEY",
        "KEY BYTES",
        "RECORDS/S",
        "BYTES/S",
        "SHARE",
    ];
    let mut rows = rows.peekable();
    rows.peek().is_some().then(|| Table::new(header, rows))
}

async fn delete(arguments: &NameArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    // Look up the topic first for a clear error if it does not exist.
    client.topic(&arguments.topic).await?;
    client.delete_topic(&arguments.topic).await?;
    let change = TopicChange {
        topic: &arguments.topic,
        status: "deleted",
    };
    output.result(&change, |change| format!("deleted topic {}", change.topic))
}

//! `topic create|list|describe|alter|delete-records|delete`.

use clap::{Args, Subcommand};
use corelog_client::transport::{ClientError, ClientSettings, NewTopic};
use serde::{Deserialize, Serialize};

use super::Bootstrap;
use super::topic_changes::{AlterArguments, DeleteRecordsArguments, alter, delete_records};
use super::web::{HttpAddress, in_path};
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;
use crate::table::{Table, Tone, cell, cell_if, comma_separated};

/// Longer than partitions are without a leader where all is well. One that stays without is described all the same.
const LEADER_PATIENCE_MS: u64 = 3_000;

/// What to do with topics.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic.
    Create(CreateArguments),
    /// List the topics.
    List(ListArguments),
    /// Show partitions, leaders, in-sync replicas, offsets and settings of a topic.
    Describe(DescribeArguments),
    /// Change settings of a topic, or give it more partitions.
    Alter(AlterArguments),
    /// Delete the oldest records of a topic, whatever its retention.
    DeleteRecords(DeleteRecordsArguments),
    /// Delete a topic and all its records.
    Delete(NameArguments),
}

/// Arguments of `create`.
#[derive(Args, Debug)]
pub struct CreateArguments {
    /// The topic.
    topic: String,
    /// How many partitions; without it the broker's default.
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// How many replicas of each partition; without it the broker's default.
    #[arg(long, value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A setting by its Kafka name, such as retention.ms=86400000. May be given several times.
    #[arg(long = "config", value_name = "NAME=VALUE", value_parser = parse_config)]
    configs: Vec<(String, String)>,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// Also those that belong to the broker.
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
    /// The topic.
    topic: String,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

#[derive(Serialize)]
struct Changed<'a> {
    topic: &'a str,
    status: &'static str,
}

#[derive(Serialize)]
struct Listed {
    topic: String,
    partitions: usize,
    internal: bool,
}

#[derive(Serialize)]
struct Described {
    topic: String,
    id: String,
    partitions: Vec<DescribedPartition>,
    settings: Vec<DescribedSetting>,
}

#[derive(Serialize)]
struct DescribedPartition {
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    in_sync_replicas: Vec<i32>,
    /// Unknown while nobody leads it.
    earliest: Option<i64>,
    latest: Option<i64>,
    /// What is told over HTTP of each copy.
    copies: Vec<Copy>,
}

/// One copy of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Copy {
    broker: u32,
    zone: String,
    core: u16,
    role: String,
    agreed_end: Option<u64>,
}

/// `GET /v1/topics/TOPIC`, as far as Kafka's protocol does not tell it.
#[derive(Default, Deserialize)]
struct TopicOverHttp {
    id: String,
    partition_states: Vec<PartitionOverHttp>,
}

#[derive(Deserialize)]
struct PartitionOverHttp {
    partition: i32,
    log_start: Option<i64>,
    watermark: Option<i64>,
    replicas: Vec<Copy>,
}

#[derive(Serialize)]
struct DescribedSetting {
    name: String,
    value: Option<String>,
}

/// A setting and its value.
pub(super) fn parse_config(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or("give NAME=VALUE, such as retention.ms=86400000")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Runs the command.
pub fn run(command: &TopicCommand, output: &Output) -> Result<(), Failure> {
    runtime()?.block_on(async {
        match command {
            TopicCommand::Create(arguments) => create(arguments, output).await,
            TopicCommand::List(arguments) => list(arguments, output).await,
            TopicCommand::Describe(arguments) => describe(arguments, output).await,
            TopicCommand::Alter(arguments) => alter(arguments, output).await,
            TopicCommand::DeleteRecords(arguments) => delete_records(arguments, output).await,
            TopicCommand::Delete(arguments) => delete(arguments, output).await,
        }
    })
}

async fn create(arguments: &CreateArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    client
        .create_topic(&NewTopic {
            name: arguments.topic.clone(),
            partitions: arguments.partitions.unwrap_or(-1),
            replication_factor: arguments.replication_factor.unwrap_or(-1),
            configs: arguments.configs.clone(),
        })
        .await?;
    let changed = Changed {
        topic: &arguments.topic,
        status: "created",
    };
    output.result(&changed, |changed| {
        format!("created topic {}", changed.topic)
    })
}

async fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    client.refresh(None).await?;
    let topics = client.metadata().topics().iter();
    let shown = topics.filter(|(_, topic)| arguments.internal || !topic.is_internal);
    let listed: Vec<Listed> = shown
        .map(|(name, topic)| Listed {
            topic: name.clone(),
            partitions: topic.partitions.len(),
            internal: topic.is_internal,
        })
        .collect();
    output.list(&listed, |listed| {
        let rows = listed.iter();
        Table::new(
            ["TOPIC", "PARTITIONS"],
            rows.map(|one| [cell(&one.topic), cell(one.partitions)]),
        )
    })
}

async fn describe(arguments: &DescribeArguments, output: &Output) -> Result<(), Failure> {
    let settings = ClientSettings {
        leader_timeout_ms: LEADER_PATIENCE_MS,
        ..ClientSettings::default()
    };
    let mut client = arguments.name.bootstrap.connect_with(settings).await?;
    let name = &arguments.name.topic;
    // Where a partition has no leader, or one that does not answer, all offsets are asked over HTTP.
    let offsets = match client.partition_offsets(name).await {
        Err(ClientError::NoLeader { .. }) => Vec::new(),
        Err(error) if error.is_retriable() => Vec::new(),
        offsets => offsets?,
    };
    let settings = client.topic_settings(name).await?;
    let Some(topic) = client.metadata().topic(name) else {
        return Err(Failure::new(format!("topic {name} was deleted meanwhile")));
    };
    // Another broker may answer there, or nobody: then there is less to tell.
    let told = arguments.address.find(&arguments.name.bootstrap).await;
    let told = told
        .and_then(|brokers| brokers.get::<TopicOverHttp>(&format!("/v1/topics/{}", in_path(name))));
    let told = told.unwrap_or_default();
    let is_same = told.id == topic.id.to_string();
    let partitions = topic.partitions.iter().map(|(partition, metadata)| {
        let asked = offsets.iter().find(|one| one.partition == *partition);
        let mut states = told.partition_states.iter().filter(|_| is_same);
        let state = states.find(|one| one.partition == *partition);
        DescribedPartition {
            partition: *partition,
            // Without a controller, Metadata still names a leader that is down.
            leader: metadata
                .leader
                .filter(|leader| metadata.in_sync_replicas.contains(leader)),
            leader_epoch: metadata.leader_epoch,
            replicas: metadata.replicas.clone(),
            in_sync_replicas: metadata.in_sync_replicas.clone(),
            earliest: asked.map_or(state.and_then(|one| one.log_start), |one| {
                Some(one.earliest)
            }),
            latest: asked.map_or(state.and_then(|one| one.watermark), |one| Some(one.latest)),
            copies: state.map_or_else(Vec::new, |one| one.replicas.clone()),
        }
    });
    let described = Described {
        topic: name.clone(),
        id: topic.id.to_string(),
        partitions: partitions.collect(),
        settings: settings
            .into_iter()
            .map(|(name, value)| DescribedSetting { name, value })
            .collect(),
    };
    output.result(&described, describe_text)
}

fn describe_text(described: &Described) -> String {
    let partitions = described.partitions.iter().map(|one| {
        let leader = cell_if(one.leader);
        let in_sync = cell(comma_separated(&one.in_sync_replicas));
        [
            cell(one.partition),
            match one.leader {
                Some(_) => leader,
                None => leader.toned(Tone::Bad),
            },
            cell(one.leader_epoch),
            cell_if(one.earliest),
            cell_if(one.latest),
            cell(comma_separated(&one.replicas)),
            match one.in_sync_replicas.len() < one.replicas.len() {
                true => in_sync.toned(Tone::Warning),
                false => in_sync,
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
    let copies = described.partitions.iter().flat_map(|one| {
        one.copies.iter().map(|copy| {
            [
                cell(one.partition),
                cell(copy.broker),
                cell(&copy.zone),
                cell(copy.core),
                cell(&copy.role),
                cell_if(copy.agreed_end),
            ]
        })
    });
    let copies = Table::new(
        [
            "PARTITION",
            "BROKER",
            "ZONE",
            "CORE",
            "ROLE",
            "COPIED UP TO",
        ],
        copies,
    );
    let settings = described.settings.iter();
    let settings = Table::new(
        ["SETTING", "VALUE"],
        settings.map(|one| [cell(&one.name), cell_if(one.value.as_ref())]),
    );
    let mut text = format!(
        "topic {} ({})\n\n{partitions}",
        described.topic, described.id
    );
    if described
        .partitions
        .iter()
        .any(|one| !one.copies.is_empty())
    {
        text += &format!("\n\n{copies}");
    }
    text + &format!("\n\n{settings}")
}

async fn delete(arguments: &NameArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    // Asked first for the sake of a clear answer about a topic that is not there.
    client.topic(&arguments.topic).await?;
    client.delete_topic(&arguments.topic).await?;
    let changed = Changed {
        topic: &arguments.topic,
        status: "deleted",
    };
    output.result(&changed, |changed| {
        format!("deleted topic {}", changed.topic)
    })
}

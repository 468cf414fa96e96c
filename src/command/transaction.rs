//! `transaction list|describe|abort`.

use clap::{Args, Subcommand};
use corelog_api::operations;
use corelog_client::tokio::Client;
use corelog_client::transport::OpenTransaction;
use serde_json::{Value, json};

use super::Bootstrap;
use super::http_client::HttpAddress;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::runtime;
use crate::table::{Table, cell, time_cell};

/// Subcommands of `transaction`.
#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List the transactional ids, or the open transactions of partitions.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show the state, the producer and the partitions of a transactional id.
    Describe(DescribeArguments),
    /// Abort a transaction and fence its producer, or abort a hanging transaction in one partition.
    Abort(AbortArguments),
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// List the open transactions in the partitions of this topic.
    #[arg(short, long)]
    topic: Option<String>,
    /// List the open transactions that no coordinator will end, in --topic or in all topics.
    #[arg(long)]
    hanging: bool,
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub struct DescribeArguments {
    /// Transactional id.
    id: String,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Arguments of `abort`.
#[derive(Args, Debug)]
pub struct AbortArguments {
    /// Transactional id.
    #[arg(required_unless_present = "topic", conflicts_with = "topic")]
    id: Option<String>,
    /// Topic of a hanging transaction.
    #[arg(short, long, requires_all = ["partition", "first_offset"])]
    topic: Option<String>,
    /// Partition of the hanging transaction.
    #[arg(short, long, requires = "topic")]
    partition: Option<i32>,
    /// Offset of its first record, as shown by `list --hanging`.
    #[arg(
        long,
        alias = "start-offset",
        value_name = "OFFSET",
        requires = "topic"
    )]
    first_offset: Option<i64>,
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(flatten)]
    address: HttpAddress,
}

/// Runs the command.
pub fn run(command: &TransactionCommand, output: &Output) -> Result<(), Failure> {
    match command {
        TransactionCommand::List(arguments) => runtime()?.block_on(list(arguments, output)),
        TransactionCommand::Describe(arguments) => runtime()?.block_on(describe(arguments, output)),
        TransactionCommand::Abort(arguments) => runtime()?.block_on(abort(arguments, output)),
    }
}

async fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    if arguments.topic.is_none() && !arguments.hanging {
        let rows = Vec::from_iter(client.transactions().await?.iter().map(
            |transaction| json!({ "transactional_id": transaction.id, "state": transaction.state, "producer_id": transaction.producer_id }),
        ));
        return output.list(&rows, |rows| {
            Table::of_fields(["transactional_id", "state", "producer_id"], rows)
        });
    }
    let mut rows = Vec::new();
    for topic in topics(&mut client, arguments).await? {
        let mut open = client.open_transactions(&topic).await?;
        if arguments.hanging {
            open = select_hanging(open, &arguments.address, &arguments.bootstrap).await?;
        }
        rows.extend(open.iter().map(open_row));
    }
    output.list(&rows, |rows| {
        let fields = [
            "topic",
            "partition",
            "first_offset",
            "producer_id",
            "producer_epoch",
            "transactional_id",
        ];
        Table::of_fields(fields, rows)
    })
}

/// Selects the hanging transactions among those of one topic. In the Kafka protocol, a transaction also lacks its id if the
/// user may not describe that, or if its coordinator has no leader.
async fn select_hanging(
    mut open: Vec<OpenTransaction>,
    address: &HttpAddress,
    bootstrap: &Bootstrap,
) -> Result<Vec<OpenTransaction>, Failure> {
    open.retain(|transaction| transaction.id.is_none());
    if open.is_empty() {
        return Ok(open);
    }
    let brokers = address.discover(bootstrap).await?;
    let mut hanging = Vec::new();
    for candidates in open.chunk_by(|left, right| left.partition == right.partition) {
        let operation = operations::list_open_transactions(
            &candidates[0].topic,
            candidates[0].partition.unsigned_abs(),
        );
        let listed = brokers.call(&operation)?.transactions;
        let is_hanging = |candidate: &&OpenTransaction| {
            let offset = candidate.first_offset.unsigned_abs();
            listed
                .iter()
                .any(|transaction| transaction.hanging && transaction.first_offset == offset)
        };
        hanging.extend(candidates.iter().filter(is_hanging).cloned());
    }
    Ok(hanging)
}

async fn topics(client: &mut Client, arguments: &ListArguments) -> Result<Vec<String>, Failure> {
    if let Some(topic) = &arguments.topic {
        return Ok(vec![topic.clone()]);
    }
    client.refresh_metadata(None).await?;
    let topics = client.metadata().topics().iter();
    let topics = topics.filter(|(_, topic)| !topic.is_internal);
    Ok(topics.map(|(name, _)| name.clone()).collect())
}

fn open_row(open: &OpenTransaction) -> Value {
    json!({
        "topic": open.topic,
        "partition": open.partition,
        "first_offset": open.first_offset,
        "producer_id": open.producer_id,
        "producer_epoch": open.producer_epoch,
        "transactional_id": open.id,
    })
}

async fn describe(arguments: &DescribeArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    let described = client.describe_transaction(&arguments.id).await?;
    let partitions = described.partitions.iter();
    let partitions = Vec::from_iter(
        partitions.map(|(topic, partition)| json!({ "topic": topic, "partition": partition })),
    );
    let row = json!({
        "transactional_id": described.id,
        "state": described.state,
        "producer_id": described.producer_id,
        "producer_epoch": described.producer_epoch,
        "timeout_ms": described.timeout_ms,
        "started_ms": described.started_ms,
        "partitions": partitions,
    });
    output.result(&row, |_| {
        let started_ms = described
            .started_ms
            .and_then(|time_ms| u64::try_from(time_ms).ok());
        let header = [
            "TRANSACTIONAL ID",
            "STATE",
            "PRODUCER ID",
            "EPOCH",
            "TIMEOUT MS",
            "STARTED",
        ];
        let cells = [
            cell(&described.id),
            cell(&described.state),
            cell(described.producer_id),
            cell(described.producer_epoch),
            cell(described.timeout_ms),
            started_ms.map_or(cell(""), time_cell),
        ];
        let mut text = Table::new(header, [cells]).to_string();
        if !partitions.is_empty() {
            text += &format!(
                "\n\n{}",
                Table::of_fields(["topic", "partition"], &partitions)
            );
        }
        text
    })
}

async fn abort(arguments: &AbortArguments, output: &Output) -> Result<(), Failure> {
    let mut client = arguments.bootstrap.connect().await?;
    if let Some(id) = &arguments.id {
        client.abort_transaction(id).await?;
        return output.result(
            &json!({ "transactional_id": id, "status": "fenced" }),
            |_| {
                format!(
                    "fenced the producer of {} and aborted its open transaction, if any",
                    escape(id)
                )
            },
        );
    }
    let topic = arguments.topic.as_deref().unwrap_or_default();
    let partition = arguments.partition.unwrap_or_default();
    let offset = arguments.first_offset.unwrap_or_default();
    let name = format!("offset {offset} of {topic}/{partition}");
    let mut open = client.open_transactions(topic).await?.into_iter();
    let Some(open) = open.find(|transaction| {
        (transaction.partition, transaction.first_offset) == (partition, offset)
    }) else {
        return Err(Failure::new(format!(
            "no open transaction starts at {name}; see `corelog transaction list --topic {topic}`"
        )));
    };
    if let Some(id) = &open.id {
        return Err(Failure::new(format!(
            "the transaction at {name} is not hanging; abort it in all partitions with \
             `corelog transaction abort {id}`"
        )));
    }
    let hanging = select_hanging(vec![open], &arguments.address, &arguments.bootstrap);
    let Some(open) = hanging.await?.pop() else {
        return Err(Failure::new(format!(
            "the transaction at {name} is not hanging; wait for its timeout, or ask an admin to abort its transactional id"
        )));
    };
    client.abort_hanging_transaction(&open).await?;
    output.result(&open_row(&open), |_| {
        format!("aborted the transaction at {name}")
    })
}

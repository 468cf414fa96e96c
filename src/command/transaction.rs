//! `transaction list|describe|abort`.

use clap::{Args, Subcommand};
use corelog_api::operations;
use corelog_api::transactions::Transaction;
use corelog_client::admin::AdminClient;
use serde_json::{Value, json};

use super::http_client::{ConnectionArguments, items};
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;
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
    connection: ConnectionArguments,
}

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub struct DescribeArguments {
    /// Transactional id.
    id: String,
    #[command(flatten)]
    connection: ConnectionArguments,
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
    partition: Option<u32>,
    /// Offset of its first record, as shown by `list --hanging`.
    #[arg(
        long,
        alias = "start-offset",
        value_name = "OFFSET",
        requires = "topic"
    )]
    first_offset: Option<u64>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs the command.
pub fn run(command: &TransactionCommand, output: &Output) -> Result<(), Failure> {
    match command {
        TransactionCommand::List(arguments) => list(arguments, output),
        TransactionCommand::Describe(DescribeArguments { id, connection }) => {
            let describe = operations::describe_transaction(id).verbatim();
            let transaction = connection.discover()?.call(&describe)?;
            output.result(&transaction, |transaction| format_transaction(transaction))
        }
        TransactionCommand::Abort(arguments) => abort(arguments, output),
    }
}

fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let topics = match &arguments.topic {
        Some(topic) => vec![topic.clone()],
        None if arguments.hanging => {
            let topics = brokers.list(operations::list_topics())?;
            topics.iter().map(|topic| topic.name.to_string()).collect()
        }
        None => return list_ids(&brokers, output),
    };
    let mut rows = Vec::new();
    for topic in &topics {
        rows.extend(open_transactions(&brokers, topic, arguments.hanging)?);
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

fn list_ids(brokers: &AdminClient, output: &Output) -> Result<(), Failure> {
    let transactions = items(brokers, operations::list_transactions());
    let header = ["TRANSACTIONAL ID", "STATE", "PRODUCER ID"];
    output.stream(transactions, header, |transaction| {
        [
            cell(&transaction.transactional_id),
            cell(&transaction.state),
            cell(transaction.producer_id),
        ]
    })?;
    Ok(())
}

/// The open transactions of a topic as the API lists them, each with its `topic` and `partition`.
fn open_transactions(
    brokers: &AdminClient,
    topic: &str,
    only_hanging: bool,
) -> Result<Vec<Value>, Failure> {
    let mut rows = Vec::new();
    for state in brokers
        .call(&operations::describe_topic(topic))?
        .partition_states
    {
        // Each partition costs a request. An unavailable one is not skipped, so that the command reports its error.
        if state
            .log
            .is_some_and(|log| log.last_stable_offset == log.log_end_offset)
        {
            continue;
        }
        for transaction in
            brokers.list(operations::list_open_transactions(topic, state.partition))?
        {
            if transaction.hanging || !only_hanging {
                let mut row = json!(transaction);
                row["topic"] = topic.into();
                row["partition"] = state.partition.into();
                rows.push(row);
            }
        }
    }
    Ok(rows)
}

fn format_transaction(transaction: &Transaction<'_>) -> String {
    let summary = &transaction.summary;
    let header = [
        "TRANSACTIONAL ID",
        "STATE",
        "PRODUCER ID",
        "EPOCH",
        "TIMEOUT MS",
        "STARTED",
    ];
    let cells = [
        cell(&summary.transactional_id),
        cell(&summary.state),
        cell(summary.producer_id),
        cell(summary.producer_epoch),
        cell(summary.timeout_ms),
        summary.started_ms.map_or(cell(""), time_cell),
    ];
    let mut text = Table::new(header, [cells]).to_string();
    if !transaction.partitions.is_empty() {
        let rows = transaction
            .partitions
            .iter()
            .map(|entry| [cell(&entry.topic), cell(entry.partition)]);
        text += &format!("\n\n{}", Table::new(["TOPIC", "PARTITION"], rows));
    }
    if !transaction.groups.is_empty() {
        let rows = transaction.groups.iter().map(|group| [cell(group)]);
        text += &format!("\n\n{}", Table::new(["GROUP"], rows));
    }
    text
}

fn abort(arguments: &AbortArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    if let Some(id) = &arguments.id {
        brokers.call(&operations::abort_transaction(id))?;
        let result = json!({ "transactional_id": id, "status": "fenced" });
        return output.result(&result, |_| {
            format!(
                "fenced the producer of {} and aborted its open transaction, if any",
                escape(id)
            )
        });
    }
    // Without an id, the parser has required these three.
    let topic = arguments.topic.as_deref().unwrap_or_default();
    let partition = arguments.partition.unwrap_or_default();
    let offset = arguments.first_offset.unwrap_or_default();
    brokers.call(&operations::abort_hanging_transaction(
        topic, partition, offset,
    ))?;
    let result = json!({ "topic": topic, "partition": partition, "first_offset": offset, "status": "aborted" });
    output.result(&result, |_| {
        format!("aborted the transaction at offset {offset} of {topic}/{partition}")
    })
}

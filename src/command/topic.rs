//! `topic`: commands for topics.

mod changes;
mod describe;

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use corelog_api::operations;
use corelog_api::topics::CreateTopicRequest;
use serde_json::{Value, json};

pub use self::changes::changed_settings;
use self::changes::{AlterArguments, DeleteRecordsArguments, alter, delete_records};
use super::confirmation::Confirmation;
use super::creation::IfNotExists;
use super::http_client::{ConnectionArguments, items};
use super::tenant::{TenantConnection, in_tenant};
use super::{consume, publish};
use crate::failure::Failure;
use crate::output::Output;
use crate::table::{Severity, cell};
use crate::units::parse_setting;

/// Subcommands of `topic`.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create topics.
    Create(CreateArguments),
    /// List the topics of a tenant, with their sizes.
    #[command(visible_alias = "ls")]
    List(TenantConnection),
    /// Show the size, partitions, leaders, in-sync replicas, offsets, hot keys and settings of a topic.
    Describe(NameArguments),
    /// Change the settings of a topic or add partitions.
    Alter(AlterArguments),
    /// Delete the oldest records of a topic, regardless of its retention.
    DeleteRecords(DeleteRecordsArguments),
    /// Delete topics and all their records.
    #[command(visible_alias = "rm")]
    Delete(DeleteArguments),
    /// Publish records, like `corelog publish`.
    Produce(publish::PublishArguments),
    /// Print records, like `corelog consume`.
    Consume(consume::ConsumeArguments),
}

/// Arguments of `create`.
#[derive(Args, Debug)]
pub struct CreateArguments {
    /// Topic names. An operator can name another tenant's topic as TENANT/TOPIC.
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
    existing: IfNotExists,
    #[command(flatten)]
    connection: ConnectionArguments,
}

fn parse_count_or_default<T: TryFrom<i64>>(text: &str) -> Result<T, &'static str> {
    match text.parse::<i64>() {
        Ok(count @ (-1 | 1..)) => T::try_from(count).map_err(|_| "the number is too large"),
        _ => Err("expected a positive number, or -1 for the default"),
    }
}

/// Arguments of `delete`.
#[derive(Args, Debug)]
pub struct DeleteArguments {
    /// Topic names. An operator can name another tenant's topic as TENANT/TOPIC.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `describe`.
#[derive(Args, Debug)]
pub struct NameArguments {
    /// Topic name. An operator can name another tenant's topic as TENANT/TOPIC.
    topic: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs the command.
pub fn run(command: &TopicCommand, output: &Output) -> Result<(), Failure> {
    match command {
        TopicCommand::Create(arguments) => create(arguments, output),
        TopicCommand::List(connection) => list(connection, output),
        TopicCommand::Describe(arguments) => describe::run(arguments, output),
        TopicCommand::Alter(arguments) => alter(arguments, output),
        TopicCommand::DeleteRecords(arguments) => delete_records(arguments, output),
        TopicCommand::Delete(arguments) => delete(arguments, output),
        TopicCommand::Produce(arguments) => publish::run(arguments, output),
        TopicCommand::Consume(arguments) => consume::run(arguments, output),
    }
}

fn create(arguments: &CreateArguments, output: &Output) -> Result<(), Failure> {
    let settings = changed_settings(&arguments.configs, &[])?.into_iter();
    let mut request = CreateTopicRequest {
        name: String::new(),
        // The conversions fail only for -1, which selects the default.
        partitions: arguments.partitions.and_then(|count| count.try_into().ok()),
        replication_factor: arguments
            .replication_factor
            .and_then(|count| count.try_into().ok()),
        settings: settings
            .filter_map(|(name, value)| Some((name, value?)))
            .collect(),
    };
    let brokers = arguments.connection.discover()?;
    for_each_topic(&arguments.topics, "create", output, |name| {
        request.name = name.to_owned();
        let created = brokers.call(&operations::create_topic(&request).verbatim());
        Ok(match arguments.existing.tolerate(created)? {
            Some(topic) => (json!(topic), format!("created topic {name}")),
            None => (
                json!({ "name": name, "status": "exists" }),
                format!("topic {name} already exists"),
            ),
        })
    })
}

/// Applies `change` to every topic, also after a failure, and prints the results, which are JSON and text. `verb` is `create` or `delete`.
fn for_each_topic(
    topics: &[String],
    verb: &str,
    output: &Output,
    mut change: impl FnMut(&str) -> Result<(Value, String), Failure>,
) -> Result<(), Failure> {
    let mut errors = Vec::new();
    // A closed pipe must not prevent the change of the remaining topics.
    let mut printed = Ok(());
    for name in topics {
        match change(name) {
            Ok((result, text)) => printed = printed.and(output.result(&result, |_| text)),
            Err(Failure { message, .. }) => {
                errors.push(format!("failed to {verb} topic {name}: {message}"));
            }
        }
    }
    if errors.is_empty() {
        printed
    } else {
        Err(Failure::new(errors.join("; ")))
    }
}

/// Lists the topics with their sizes.
pub fn list(target: &TenantConnection, output: &Output) -> Result<(), Failure> {
    let listing = in_tenant(operations::list_topic_usage(), target.tenant.as_deref());
    let brokers = target.connection.discover()?;
    let header = ["TOPIC", "PARTITIONS", "ON DISK", "TIERED"];
    output.stream(items(&brokers, listing), header, |topic| {
        let partitions = match topic.unavailable_partitions {
            0 => cell(topic.partitions),
            count => cell(format!("{} ({count} unavailable)", topic.partitions))
                .with_severity(Severity::Bad),
        };
        [
            cell(&topic.name),
            partitions,
            cell(ByteSize(topic.log_bytes)),
            cell(ByteSize(topic.remote_bytes)),
        ]
    })?;
    Ok(())
}

fn delete(arguments: &DeleteArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    for_each_topic(&arguments.topics, "delete", output, |topic| {
        let deletion = operations::delete_topic(topic);
        brokers.call(&arguments.confirmation.confirm(&brokers, deletion, output)?)?;
        let result = json!({ "topic": topic, "status": "deleted" });
        Ok((result, format!("deleted topic {topic}")))
    })
}

//! `store check|list|restore`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::http_client::{ConnectionArguments, HttpBrokers};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::table::{Table, cell, comma_separated, plain_text, time_cell};
use crate::units::{counted, format_time, parse_setting};

/// Subcommands of `store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Check that the store has every tiered segment and large payload, and report orphans.
    Check(CheckArguments),
    /// List the tiered topics of all clusters that use the store.
    #[command(visible_alias = "ls")]
    List(ConnectionArguments),
    /// Copy a tiered topic of another cluster into this one. Repeat the command to resume.
    Restore(RestoreArguments),
}

/// Arguments of `check`.
#[derive(Args, Debug)]
pub struct CheckArguments {
    /// Check only this topic, given as TOPIC or TENANT/TOPIC.
    topic: Option<String>,
    /// Read all data and verify its checksums, instead of comparing sizes.
    #[arg(long)]
    deep: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `restore`.
#[derive(Args, Debug)]
pub struct RestoreArguments {
    /// The original topic, given as TOPIC, TENANT/TOPIC or its id from `corelog store list`.
    topic: String,
    /// The id of the original cluster. By default, all other clusters are searched.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// The new topic, given as TOPIC or TENANT/TOPIC. Defaults to the original tenant and name.
    #[arg(long = "as", value_name = "TOPIC")]
    name: Option<String>,
    /// Number of replicas per partition. Defaults to the broker's setting.
    #[arg(short, visible_alias = "replicas", long)]
    replication_factor: Option<u8>,
    /// Replace a setting of the original topic, such as retention.ms=-1. May be repeated.
    #[arg(short, long = "config", value_name = "NAME=VALUE", value_parser = parse_setting)]
    configs: Vec<(String, String)>,
    /// Create the topic even if objects are missing or corrupt. Reads of their records will fail.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// The response to one step.
#[derive(Deserialize)]
struct Step {
    objects: u64,
    bytes: u64,
    total_bytes: Option<u64>,
    findings: Vec<Value>,
    restored: Option<RestoredTopic>,
    next_page_token: Option<String>,
}

/// The settings of a restored topic, and their effect on its records.
#[derive(Deserialize, PartialEq, Serialize)]
struct RestoredTopic {
    settings: BTreeMap<String, String>,
    trimmed_partitions: Vec<u32>,
    first_expiry_ms: Option<u64>,
}

impl RestoredTopic {
    fn report(&self, output: &Output) {
        let settings = self.settings.iter();
        let settings = Vec::from_iter(settings.map(|(name, value)| format!("{name}={value}")));
        output.note(&format!("settings: {}", settings.join(" ")));
        if !self.trimmed_partitions.is_empty() {
            output.note(&format!(
                "retention deletes the oldest records of these partitions immediately: {}",
                comma_separated(&self.trimmed_partitions)
            ));
        } else if let Some(time_ms) = self.first_expiry_ms {
            output.note(&format!(
                "retention starts to delete the restored records at {}; set retention.ms=-1 to keep them",
                format_time(time_ms / 1_000)
            ));
        }
    }
}

/// The totals of all steps.
#[derive(Default, Serialize)]
struct Summary {
    objects: u64,
    bytes: u64,
    missing: u64,
    corrupt: u64,
    orphans: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    restored: Option<RestoredTopic>,
}

/// Runs the command.
pub fn run(command: &StoreCommand, output: &Output) -> Result<(), Failure> {
    match command {
        StoreCommand::Check(arguments) => check(arguments, output),
        StoreCommand::Restore(arguments) => restore(arguments, output),
        StoreCommand::List(connection) => {
            output.list(&stored_topics(&connection.discover()?, output)?, |topics| {
                let row = |topic: &Value| {
                    let own = if topic["is_own_cluster"] == true {
                        " (this)"
                    } else {
                        ""
                    };
                    [
                        cell(qualified_name(topic)),
                        cell(&topic["partitions"]),
                        cell(size_text(topic["bytes"].as_u64().unwrap_or(0))),
                        time_cell(&topic["updated_at_ms"]),
                        cell(plain_text(&topic["topic_id"])),
                        cell(plain_text(&topic["cluster_id"]) + own),
                    ]
                };
                let readable = topics.iter().filter(|topic| topic["error"].is_null());
                Table::new(
                    ["TOPIC", "PARTITIONS", "SIZE", "UPDATED", "ID", "CLUSTER"],
                    readable.map(row),
                )
            })
        }
    }
}

fn check(arguments: &CheckArguments, output: &Output) -> Result<(), Failure> {
    let body = json!({ "topic": arguments.topic, "deep": arguments.deep });
    let summary = run_steps(
        &arguments.connection.discover()?,
        "/v1/store:check",
        body,
        output,
    )?;
    output.result(&summary, |summary| {
        let (objects, size, orphans) = (
            counted(summary.objects, "object"),
            size_text(summary.bytes),
            counted(summary.orphans, "orphan"),
        );
        format!(
            "checked {objects} ({size}): {} missing, {} corrupt, {orphans}",
            summary.missing, summary.corrupt
        )
    })?;
    match summary.missing + summary.corrupt {
        0 => Ok(()),
        count => Err(Failure::new(format!(
            "found {}; copy intact versions from a backup of the store to the reported paths",
            counted(count, "missing or corrupt object")
        ))),
    }
}

fn restore(arguments: &RestoreArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let source = find_source(stored_topics(&brokers, output)?, arguments)?;
    let tenant = plain_text(&source["tenant"]);
    let name = arguments
        .name
        .clone()
        .unwrap_or_else(|| plain_text(&source["name"]));
    let (tenant, name) = name.split_once('/').unwrap_or((&tenant, &name));
    let updated_at_ms = source["updated_at_ms"].as_u64().unwrap_or(0);
    output.note(&format!(
        "the topic last changed in the store at {}; later records and settings are not restored",
        format_time(updated_at_ms / 1_000)
    ));
    let empty = plain_text(&source["empty_partitions"]);
    if !empty.is_empty() {
        output.note(&format!(
            "these partitions have no records in the store and start empty: {empty}"
        ));
    }
    let settings = arguments
        .configs
        .iter()
        .map(|(name, value)| (name.clone(), json!(value)));
    let body = json!({
        "cluster_id": source["cluster_id"],
        "topic_id": source["topic_id"],
        "tenant": tenant,
        "name": name,
        "replication_factor": arguments.replication_factor,
        "settings": Map::from_iter(settings),
        "accept_loss": arguments.accept_loss,
    });
    let summary = run_steps(&brokers, "/v1/store:restore", body, output)?;
    output.result(&summary, |summary| {
        format!(
            "restored topic {tenant}/{name} from {} ({})",
            counted(summary.objects, "object"),
            size_text(summary.bytes)
        )
    })
}

fn stored_topics(brokers: &HttpBrokers, output: &Output) -> Result<Vec<Value>, Failure> {
    let topics = brokers.pages("/v1/store/topics", Value::Null, "topics", usize::MAX)?;
    let errors = topics.iter().filter_map(|topic| topic["error"].as_str());
    errors.for_each(|error| output.note(&format!("a topic cannot be restored: {error}")));
    Ok(topics)
}

fn find_source(mut topics: Vec<Value>, arguments: &RestoreArguments) -> Result<Value, Failure> {
    let wanted = arguments.topic.as_str();
    topics.retain(|topic| {
        let is_in_cluster = match &arguments.cluster {
            Some(cluster) => topic["cluster_id"] == *cluster,
            None => topic["is_own_cluster"] == false,
        };
        let is_named = topic["name"] == wanted
            || topic["topic_id"] == wanted
            || qualified_name(topic) == wanted;
        is_in_cluster && is_named && topic["error"].is_null()
    });
    match topics.len() {
        0 => Err(Failure::new(format!(
            "the store has no topic {wanted} of {}; see `corelog store list`, which omits topics that were deleted or are not tiered, and check that both clusters have the same object_store_url",
            if arguments.cluster.is_some() {
                "that cluster"
            } else {
                "another cluster"
            }
        ))),
        1 => Ok(topics.remove(0)),
        count => Err(Failure::usage(format!(
            "the store has {count} topics named {wanted}; pass the id that `corelog store list` shows instead of the name"
        ))),
    }
}

/// Repeats a request until the broker has no further step, and prints the findings as they arrive.
fn run_steps(
    brokers: &HttpBrokers,
    path: &str,
    mut body: Value,
    output: &Output,
) -> Result<Summary, Failure> {
    let (bar, mut summary) = (output.progress(Some(0), Unit::Bytes), Summary::default());
    loop {
        let step: Step = brokers.post_json(path, &body)?;
        summary.objects += step.objects;
        summary.bytes += step.bytes;
        // The total does not include large payloads.
        bar.set_length(
            step.total_bytes
                .or(bar.length())
                .unwrap_or(0)
                .max(summary.bytes),
        );
        bar.set_position(summary.bytes);
        if let Some(restored) = step.restored
            && summary.restored.as_ref() != Some(&restored)
        {
            bar.suspend(|| restored.report(output));
            summary.restored = Some(restored);
        }
        for finding in &step.findings {
            let [kind, path, detail] =
                ["kind", "path", "detail"].map(|field| plain_text(&finding[field]));
            *match kind.as_str() {
                "orphan" => &mut summary.orphans,
                "missing" => &mut summary.missing,
                _ => &mut summary.corrupt,
            } += 1;
            let topic = finding["topic"]
                .as_str()
                .map(|topic| format!(" of topic {topic}"))
                .unwrap_or_default();
            bar.suspend(|| output.result(finding, |_| format!("{kind}: {path}{topic}: {detail}")))?;
        }
        match step.next_page_token {
            Some(token) => body["page_token"] = token.into(),
            None => return Ok(summary),
        }
    }
}

fn qualified_name(topic: &Value) -> String {
    format!(
        "{}/{}",
        plain_text(&topic["tenant"]),
        plain_text(&topic["name"])
    )
}

fn size_text(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

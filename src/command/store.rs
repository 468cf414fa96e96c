//! `store check|list|restore|abort-restore`.

use clap::{Args, Subcommand};
use corelog_api::store::{
    AbortRestoreRequest, FindingKind, RestoredTopic, StoreCheckRequest, StoreFinding,
    StoreProgress, StoreRestoreRequest, StoredTopic,
};
use corelog_api::{Operation, Verbatim, operations};
use corelog_client::admin::AdminClient;
use serde::Serialize;

use super::http_client::ConnectionArguments;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::table::{Table, cell, comma_separated, time_cell};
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
    /// Give up an unfinished restore, and delete its copies.
    AbortRestore(AbortArguments),
}

/// Arguments of `abort-restore`.
#[derive(Args, Debug)]
pub struct AbortArguments {
    /// The id of the unfinished restore, from `corelog store list`.
    id: String,
    #[command(flatten)]
    connection: ConnectionArguments,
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

fn report_restored(topic: &RestoredTopic, output: &Output) {
    let settings = topic.settings.iter();
    let settings = Vec::from_iter(settings.map(|(name, value)| format!("{name}={value}")));
    output.note(&format!("settings: {}", settings.join(" ")));
    if !topic.trimmed_partitions.is_empty() {
        output.note(&format!(
            "retention deletes the oldest records of these partitions immediately: {}",
            comma_separated(&topic.trimmed_partitions)
        ));
    } else if let Some(time_ms) = topic.first_expiry_ms {
        output.note(&format!(
            "retention starts to delete the restored records at {}; set retention.ms=-1 to keep them",
            format_time(time_ms / 1_000)
        ));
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
        StoreCommand::AbortRestore(arguments) => abort_restore(arguments, output),
        StoreCommand::List(connection) => {
            output.list(&stored_topics(&connection.discover()?, output)?, |topics| {
                let row = |topic: &Verbatim<StoredTopic>| {
                    let updated_at_ms = u64::try_from(topic.updated_at_ms)
                        .ok()
                        .filter(|time_ms| *time_ms > 0);
                    let own = if topic.is_own_cluster { " (this)" } else { "" };
                    [
                        cell(listed_name(topic)),
                        cell(topic.partitions),
                        cell(size_text(topic.bytes)),
                        updated_at_ms.map_or(cell(""), time_cell),
                        cell(&topic.topic_id),
                        cell(format!("{}{own}", topic.cluster_id)),
                    ]
                };
                let readable = topics.iter().filter(|topic| topic.error.is_none());
                Table::new(
                    ["TOPIC", "PARTITIONS", "SIZE", "UPDATED", "ID", "CLUSTER"],
                    readable.map(row),
                )
            })
        }
    }
}

fn check(arguments: &CheckArguments, output: &Output) -> Result<(), Failure> {
    let step = |page_token| {
        operations::check_store(&StoreCheckRequest {
            topic: arguments.topic.clone(),
            deep: arguments.deep,
            page_token,
        })
    };
    let summary = run_steps(&arguments.connection.discover()?, step, output)?;
    output.result(&summary, |summary| {
        let objects = counted(summary.objects, "object");
        let size = size_text(summary.bytes);
        let orphans = counted(summary.orphans, "orphan");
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
    let name = arguments.name.as_ref().unwrap_or(&source.name);
    let (tenant, name) = name.split_once('/').unwrap_or((&source.tenant, name));
    let updated_at_ms = u64::try_from(source.updated_at_ms).unwrap_or(0);
    output.note(&format!(
        "the topic last changed in the store at {}; later records and settings are not restored",
        format_time(updated_at_ms / 1_000)
    ));
    let empty = comma_separated(&source.empty_partitions);
    if !empty.is_empty() {
        output.note(&format!(
            "these partitions have no records in the store, and start empty: {empty}"
        ));
    }
    let step = |page_token| {
        operations::restore_topic(&StoreRestoreRequest {
            cluster_id: source.cluster_id.clone(),
            topic_id: source.topic_id.clone(),
            tenant: tenant.to_owned(),
            name: name.to_owned(),
            replication_factor: arguments.replication_factor,
            settings: arguments.configs.iter().cloned().collect(),
            accept_loss: arguments.accept_loss,
            page_token,
        })
    };
    let summary = run_steps(&brokers, step, output)?;
    output.result(&summary, |summary| {
        format!(
            "restored topic {tenant}/{name} from {} ({})",
            counted(summary.objects, "object"),
            size_text(summary.bytes)
        )
    })
}

fn abort_restore(arguments: &AbortArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let id = &arguments.id;
    let topics = brokers.list(operations::list_stored_topics())?;
    let request = AbortRestoreRequest {
        topic_id: id.clone(),
    };
    // The broker explains why objects are not those of a restore, but accepts an id that has none.
    brokers.call(&operations::abort_restore(&request))?;
    if !topics
        .iter()
        .any(|topic| topic.is_unfinished_restore && topic.topic_id.eq_ignore_ascii_case(id))
    {
        return Err(Failure::new(format!(
            "no unfinished restore has the id {id}; see `corelog store list`"
        )));
    }
    output.result(&request, |_| {
        format!("aborted restore {id}; the brokers delete its copies in the background")
    })
}

fn stored_topics(
    brokers: &AdminClient,
    output: &Output,
) -> Result<Vec<Verbatim<StoredTopic>>, Failure> {
    let topics = brokers.list(operations::list_stored_topics())?;
    let errors = topics.iter().filter_map(|topic| topic.error.as_ref());
    errors.for_each(|error| output.note(&format!("a topic cannot be restored: {error}")));
    for topic in topics
        .iter()
        .filter(|topic| !topic.corrupt_partitions.is_empty())
    {
        output.note(&format!(
            "these partitions of {} have a corrupt manifest, and their records cannot be restored until it is repaired: {}",
            qualified_name(topic),
            comma_separated(&topic.corrupt_partitions)
        ));
    }
    Ok(topics)
}

fn find_source(
    mut topics: Vec<Verbatim<StoredTopic>>,
    arguments: &RestoreArguments,
) -> Result<Verbatim<StoredTopic>, Failure> {
    let wanted = arguments.topic.as_str();
    let has_unreadable = topics.iter().any(|topic| topic.error.is_some());
    topics.retain(|topic| {
        let is_in_cluster = match &arguments.cluster {
            Some(cluster) => topic.cluster_id == *cluster,
            None => !topic.is_own_cluster,
        };
        let is_named =
            topic.name == wanted || topic.topic_id == wanted || qualified_name(topic) == wanted;
        is_in_cluster && is_named && topic.error.is_none()
    });
    match topics.len() {
        // The name of an unreadable topic is unknown.
        0 if has_unreadable => Err(Failure::new(format!(
            "the store has no topic {wanted} that can be restored; it may be one of the unreadable topics that `corelog store list` reports"
        ))),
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

/// Repeats a request with each page token until the broker has no further step, and prints the findings as they arrive.
fn run_steps(
    brokers: &AdminClient,
    request: impl Fn(Option<String>) -> Operation<StoreProgress>,
    output: &Output,
) -> Result<Summary, Failure> {
    let bar = output.progress(Some(0), Unit::Bytes);
    let mut summary = Summary::default();
    let mut page_token = None;
    loop {
        let step = brokers.call(&request(page_token).verbatim())?;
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
        if let Some(restored) = &step.restored
            && summary.restored.as_ref() != Some(restored)
        {
            bar.suspend(|| report_restored(restored, output));
            summary.restored = Some(restored.clone());
        }
        for finding in step.verbatim_items() {
            match finding.kind.known() {
                Some(FindingKind::Orphan) => summary.orphans += 1,
                Some(FindingKind::Missing) => summary.missing += 1,
                Some(FindingKind::Corrupt) | None => summary.corrupt += 1,
            }
            bar.suspend(|| output.result(&finding, |finding| format_finding(finding)))?;
        }
        page_token = step.next_page_token.clone();
        if page_token.is_none() {
            return Ok(summary);
        }
    }
}

fn format_finding(finding: &StoreFinding) -> String {
    let StoreFinding {
        kind,
        path,
        topic,
        detail,
    } = finding;
    match topic {
        Some(topic) => format!("{kind}: {path} of topic {topic}: {detail}"),
        None => format!("{kind}: {path}: {detail}"),
    }
}

fn listed_name(topic: &StoredTopic) -> String {
    if !topic.is_unfinished_restore {
        qualified_name(topic)
    } else if topic.name.is_empty() {
        String::from("(unfinished restore)")
    } else {
        format!("{} (unfinished restore)", qualified_name(topic))
    }
}

fn qualified_name(topic: &StoredTopic) -> String {
    format!("{}/{}", topic.tenant, topic.name)
}

fn size_text(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

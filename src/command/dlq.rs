//! `dlq`: lists, shows and redrives the dead letters of a group.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;
use serde_json::{Value, json};

use super::consume::parse_start;
use super::group::{SubscriptionArguments, group_path};
use super::http_client::{ConnectionArguments, HttpBrokers, encode_path_segment};
use super::spool::Spool;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::{runtime, stop_on_signal};
use crate::table::{Table, bytes_text, cell, error_cell, plain_text, time_cell};
use crate::units::counted;

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a running redrive makes no progress before `--wait` explains why.
const STALL_NOTICE_DELAY: Duration = Duration::from_secs(5);

/// How long `show --payload-file` waits for the dead letter's record, in milliseconds.
const FETCH_TIMEOUT_MS: u64 = 15_000;

/// Subcommands of `dlq`.
#[derive(Debug, Subcommand)]
pub enum DlqCommand {
    /// List dead letters.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show the values, headers and failed attempts of dead letters.
    Show(ShowArguments),
    /// Deliver dead letters to their group again.
    Redrive(RedriveArguments),
    /// Show the progress of redrives.
    Status(StatusArguments),
    /// Pause a redrive.
    Pause(ControlArguments),
    /// Resume a paused redrive.
    Resume(ControlArguments),
    /// Cancel a redrive. Messages that it has already queued are still delivered.
    Cancel(ControlArguments),
}

/// Selects dead letters. Partitions and offsets refer to the source topic.
#[derive(Args, Debug)]
#[command(next_help_heading = "Filters")]
struct Filter {
    /// Only this key.
    #[arg(short, long)]
    key: Option<String>,
    /// Only this key, in base64.
    #[arg(long, conflicts_with = "key")]
    key_base64: Option<String>,
    /// Only this class of the last error.
    #[arg(long, value_parser = ["transient", "permanent", "lease_expired"])]
    error_class: Option<String>,
    /// Only failures from this time on: an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<i64>,
    /// Only failures before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<i64>,
    /// Only this source partition.
    #[arg(short, long)]
    partition: Option<u32>,
    /// Only this source offset.
    #[arg(short, long, conflicts_with_all = ["from_offset", "to_offset"])]
    offset: Option<u64>,
    /// Only source offsets from this one on.
    #[arg(long)]
    from_offset: Option<u64>,
    /// Only source offsets below this one.
    #[arg(long)]
    to_offset: Option<u64>,
    /// Read this former dead-letter topic of the group instead of the current one.
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
}

impl Filter {
    fn to_json(&self, topic: &str) -> Value {
        json!({
            "topic": topic,
            "dead_letter_topic": self.dead_letter_topic,
            "message_key": self.key,
            "message_key_base64": self.key_base64,
            "error_class": self.error_class,
            "from_ms": self.since,
            "to_ms": self.until,
            "partition": self.partition,
            "from_offset": self.offset.or(self.from_offset),
            "to_offset": self.offset.map(|offset| offset.saturating_add(1)).or(self.to_offset),
        })
    }
}

fn parse_time(text: &str) -> Result<i64, &'static str> {
    match parse_start(text) {
        Ok(StartAt::Time(time_ms)) => Ok(time_ms.max(0)),
        _ => Err("expected an age such as 1h, or a time such as 2026-01-31T12:00:00Z"),
    }
}

/// Arguments of `list` and `show`.
#[derive(Args, Debug)]
pub struct ListArguments {
    /// Print at most this many dead letters.
    #[arg(short = 'n', long, default_value_t = 1_000)]
    max_records: usize,
    #[command(flatten)]
    subscription: SubscriptionArguments,
    #[command(flatten)]
    filter: Filter,
}

/// Arguments of `show`.
#[derive(Args, Debug)]
pub struct ShowArguments {
    /// Write the payload of the only matching dead letter to this file, byte for byte. `-` writes it to
    /// standard output in place of the description.
    #[arg(long, value_name = "FILE")]
    payload_file: Option<PathBuf>,
    #[command(flatten)]
    list: ListArguments,
}

/// Arguments of `redrive`.
#[derive(Args, Debug)]
pub struct RedriveArguments {
    /// Count the matching dead letters without delivering them.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Deliver to this group instead, to test a fix. The original group is unchanged.
    #[arg(long, value_name = "GROUP")]
    shadow_group: Option<String>,
    /// Maximum number of messages per second.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Show the progress until all messages are queued for delivery.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    subscription: SubscriptionArguments,
    #[command(flatten)]
    filter: Filter,
}

/// Arguments of `status`.
#[derive(Args, Debug)]
pub struct StatusArguments {
    /// Group id.
    group: String,
    /// Redrive id. Omit it to list the recent redrives.
    id: Option<String>,
    /// Show the progress until all messages are queued for delivery.
    #[arg(long, requires = "id")]
    wait: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Arguments of `pause`, `resume` and `cancel`.
#[derive(Args, Debug)]
pub struct ControlArguments {
    /// Group id.
    group: String,
    /// Redrive id, as shown by `dlq status`.
    id: String,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs the command.
pub fn run(command: &DlqCommand, output: &Output) -> Result<(), Failure> {
    match command {
        DlqCommand::List(arguments) => {
            output.list(&dead_letters(arguments, output)?, dead_letter_table)
        }
        DlqCommand::Show(arguments) => show(arguments, output),
        DlqCommand::Redrive(arguments) => redrive(arguments, output),
        DlqCommand::Status(arguments) => status(arguments, output),
        DlqCommand::Pause(arguments) => control(arguments, ":pause", output),
        DlqCommand::Resume(arguments) => control(arguments, ":resume", output),
        DlqCommand::Cancel(arguments) => control(arguments, ":cancel", output),
    }
}

fn dead_letters(arguments: &ListArguments, output: &Output) -> Result<Vec<Value>, Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let (path, query, limit) = (
        group_path(group, "/dead-letters"),
        arguments.filter.to_json(topic),
        arguments.max_records,
    );
    let brokers = connection.discover()?;
    let note = |page: &Value| note_pending(page, output);
    let mut entries = brokers.inspect_pages(&path, query, "dead_letters", limit, note)?;
    if entries.len() > limit {
        entries.truncate(limit);
        output.note(&format!(
            "showing the first {}; add filters or raise --max-records",
            counted(limit, "dead letter")
        ));
    }
    Ok(entries)
}

/// Warns if the group has dead letters that their topic does not accept, since they cannot be selected.
fn note_pending(response: &Value, output: &Output) {
    let pending = response["dead_letters_pending"].as_u64().unwrap_or(0);
    if pending > 0 {
        output.note(&format!(
            "{} not included, because the dead-letter topic is unavailable or behind; check that it exists, and the quotas `partitions` and `stored_bytes`",
            counted(pending, "dead letter")
        ));
    }
}

fn dead_letter_table(entries: &[Value]) -> Table {
    let rows = entries.iter().map(|entry| {
        [
            cell(&entry["partition"]),
            cell(&entry["offset"]),
            cell(bytes_text(entry, "message_key")),
            cell(&entry["attempts"]),
            time_cell(&entry["failed_ms"]),
            cell(plain_text(&entry["redriven"])),
            cell(plain_text(&entry["error_class"])),
            error_cell(&entry["error"]),
        ]
    });
    Table::new(
        [
            "PARTITION",
            "OFFSET",
            "KEY",
            "ATTEMPTS",
            "FAILED",
            "REDRIVEN",
            "CLASS",
            "ERROR",
        ],
        rows,
    )
}

fn show(show: &ShowArguments, output: &Output) -> Result<(), Failure> {
    let arguments = &show.list;
    let entries = dead_letters(arguments, output)?;
    if entries.is_empty() {
        let SubscriptionArguments { group, topic, .. } = &arguments.subscription;
        return Err(Failure::new(format!(
            "no dead letter matches; list them with `corelog dlq list {group} --topic {topic}`"
        )));
    }
    if let Some(path) = &show.payload_file {
        let [entry] = entries.as_slice() else {
            return Err(Failure::usage(format!(
                "--payload-file needs one dead letter, but {} match; select one with --partition, --offset or --since",
                entries.len()
            )));
        };
        let spool = download_payload(arguments, entry, output)?;
        if path == Path::new("-") {
            let mut out = io::stdout().lock();
            spool.for_each_chunk(|chunk| out.write_all(chunk))?;
            return Ok(out.flush()?);
        }
        let copied = File::create(path).and_then(|mut file| io::copy(&mut &spool.file, &mut file));
        copied.map_err(|error| Failure::io(path.display(), &error))?;
    }
    entries
        .iter()
        .try_for_each(|entry| output.result(entry, format_dead_letter))
}

/// Reads the value of a dead letter from its record in the dead-letter topic.
fn download_payload(
    arguments: &ListArguments,
    entry: &Value,
    output: &Output,
) -> Result<Spool, Failure> {
    if entry["content_omitted"] == true {
        return Err(Failure::new(
            "the dead letter has no copy of the payload; read it from the source topic",
        ));
    }
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let topic = match &arguments.filter.dead_letter_topic {
        Some(former) => former.clone(),
        None => {
            let query = format!(
                "/dead-letters?page_size=1&topic={}",
                encode_path_segment(topic)
            );
            let page: Value = connection.discover()?.get(&group_path(group, &query))?;
            plain_text(&page["dead_letter_topic"])
        }
    };
    let number = |field: &str| entry[field].as_i64().unwrap_or_default();
    let (partition, offset) = (
        number("dead_letter_partition") as i32,
        number("dead_letter_offset"),
    );
    runtime()?.block_on(async {
        let settings = ConsumerSettings { load_payloads: false, ..ConsumerSettings::default() };
        let mut consumer = Consumer::new(connection.connect().await?, settings);
        consumer.assign(&topic, partition, StartAt::Offset(offset)).await?;
        let batch = consumer.next(FETCH_TIMEOUT_MS).await?;
        let found = batch.as_ref().and_then(|batch| {
            Some((batch, batch.records.iter().find(|record| record.offset(&batch.header) == offset)?))
        });
        let (batch, record) = found.ok_or_else(|| {
            Failure::new(format!("failed to fetch offset {offset} of {topic}/{partition}; check `corelog cluster health`"))
        })?;
        Ok(Spool::read(&mut consumer, batch, record, output).await?)
    })
}

fn format_dead_letter(entry: &Value) -> String {
    let items = |field: &str| entry[field].as_array().into_iter().flatten();
    let value = match &entry["payload_ref"] {
        Value::Null => bytes_text(entry, "payload"),
        stored => format!(
            "{} in the object store, SHA-256 {}; save it with --payload-file",
            counted(&stored["size"], "byte"),
            plain_text(&stored["sha256"])
        ),
    };
    let mut fields = vec![
        ("id", plain_text(&entry["message_id"])),
        ("key", bytes_text(entry, "message_key")),
        ("value", value),
        ("redriven", plain_text(&entry["redriven"])),
    ];
    fields.extend(items("headers").map(|header| {
        (
            "header",
            format!(
                "{}={}",
                bytes_text(header, "name"),
                bytes_text(header, "value")
            ),
        )
    }));
    let mut text = format!(
        "{}/{} offset {}\n",
        plain_text(&entry["topic"]),
        entry["partition"],
        entry["offset"]
    );
    // Producers choose these values, which must not control the terminal.
    text.extend(
        fields
            .iter()
            .map(|(name, value)| format!("  {name:10}{}\n", value.replace(char::is_control, " "))),
    );
    let history = items("history").map(|failure| {
        [
            cell(&failure["attempt"]),
            time_cell(&failure["failed_ms"]),
            cell(plain_text(&failure["error_class"])),
            cell(plain_text(&failure["error"])),
        ]
    });
    format!(
        "{text}\n{}\n",
        Table::new(["ATTEMPT", "FAILED", "CLASS", "ERROR"], history)
    )
}

fn redrive(arguments: &RedriveArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let mut body = arguments.filter.to_json(topic);
    body["dry_run"] = json!(arguments.dry_run);
    body["shadow_group"] = json!(arguments.shadow_group);
    body["rate_per_s"] = json!(arguments.rate);
    let brokers = connection.discover()?;
    let response: Value = brokers.post_json(&group_path(group, "/redrives"), &body)?;
    note_pending(&response, output);
    if arguments.dry_run {
        return output.result(&response, |counts| {
            let bound = if counts["truncated"] == true {
                "at least "
            } else {
                ""
            };
            let mut text = format!(
                "dry run: {bound}{} matched, {} already redriven",
                counted(&counts["matched"], "dead letter"),
                counts["already_redriven"]
            );
            if let Some(eligible) = counts["eligible"].as_u64() {
                text += &format!(", {eligible} would be delivered");
            }
            text
        });
    }
    let id = plain_text(&response["id"]);
    if arguments.wait {
        return wait(&brokers, group, &id, output);
    }
    output.result(&response, |_| {
        format!("started redrive {id}; follow it with `corelog dlq status {group} {id} --wait`")
    })
}

fn status(arguments: &StatusArguments, output: &Output) -> Result<(), Failure> {
    let (brokers, group) = (arguments.connection.discover()?, &arguments.group);
    let redrives = match &arguments.id {
        Some(id) if arguments.wait => return wait(&brokers, group, id, output),
        Some(id) => vec![brokers.get(&redrive_path(group, id))?],
        None => brokers.pages(
            &group_path(group, "/redrives"),
            Value::Null,
            "redrives",
            usize::MAX,
        )?,
    };
    output.list(&redrives, redrive_table)
}

fn control(arguments: &ControlArguments, action: &str, output: &Output) -> Result<(), Failure> {
    let path = redrive_path(&arguments.group, &arguments.id) + action;
    output.list(
        &[arguments
            .connection
            .discover()?
            .post_json(&path, &json!({}))?],
        redrive_table,
    )
}

/// Waits until a redrive completes, and fails if it is canceled.
fn wait(brokers: &HttpBrokers, group: &str, id: &str, output: &Output) -> Result<(), Failure> {
    let (stop, bar) = (stop_on_signal()?, output.progress(None, Unit::Steps));
    let (mut progress, mut changed_at) = (Value::Null, None);
    while !stop.is_requested() {
        let redrive: Value = brokers.get(&redrive_path(group, id))?;
        let state = plain_text(&redrive["state"]);
        bar.set_position(redrive["progress"]["redriven"].as_u64().unwrap_or(0));
        bar.set_message(format!("redrive {id} is {state}"));
        if state == "canceled" {
            return Err(Failure::new(format!(
                "redrive {id} was canceled; start another one for the remaining dead letters"
            )));
        }
        if state == "completed" {
            bar.finish_and_clear();
            return output.list(&[redrive], redrive_table);
        }
        if progress != redrive["progress"] {
            (progress, changed_at) = (redrive["progress"].clone(), Some(Instant::now()));
        }
        if state == "running"
            && changed_at
                .take_if(|instant| instant.elapsed() > STALL_NOTICE_DELAY)
                .is_some()
        {
            let receiver = redrive["shadow_group"].as_str().unwrap_or(group);
            bar.suspend(|| output.note(&format!(
                "redrive {id} is not advancing; it continues when workers of group {receiver} process the queued messages"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::interrupted(format!(
        "interrupted; the redrive continues unless you run `corelog dlq cancel {group} {id}`"
    )))
}

fn redrive_path(group: &str, id: &str) -> String {
    group_path(group, "/redrives/") + &encode_path_segment(id)
}

fn redrive_table(redrives: &[Value]) -> Table {
    let rows = redrives.iter().map(|redrive| {
        let (field, progress) = (
            |name: &str| cell(plain_text(&redrive[name])),
            &redrive["progress"],
        );
        [
            field("id"),
            field("topic"),
            field("state"),
            cell(format!(
                "{}/{}",
                progress["partitions_completed"], progress["partitions"]
            )),
            cell(&progress["redriven"]),
            cell(&progress["ignored"]),
            cell(&progress["deferred"]),
            cell(&progress["expired"]),
            field("shadow_group"),
        ]
    });
    Table::new(
        [
            "ID",
            "TOPIC",
            "STATE",
            "PARTITIONS",
            "REDRIVEN",
            "IGNORED",
            "DEFERRED",
            "EXPIRED",
            "SHADOW",
        ],
        rows,
    )
}

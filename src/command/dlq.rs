//! `dlq`: lists, shows, redrives and discards the dead letters of a group.

mod discard;

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::iter::once;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use corelog_api::dead_letters::{
    CorrectionRequest, DeadLetter, DeadLetterQuery, EmptyRequest, Redrive, RedrivePreview,
    RedriveRequest, RedriveState, Selection,
};
use corelog_api::share::ErrorClass;
use corelog_api::{Field, Operation, Verbatim, operations};
use corelog_cli::shell::{self, ShellCommand};
use corelog_client::admin::{AdminClient, AdminError};
use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;
use serde_json::json;

use super::consume::parse_start;
use super::group::{SubscriptionArguments, SubscriptionFilter};
use super::http_client::{ConnectionArguments, flatten_pages};
use super::spool::Spool;
use crate::escape::{escape, write_escaped};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::schemas::{Key, SchemaDecoder, WithDecoded, decoded_text};
use crate::signals::{runtime, stop_on_signal};
use crate::table::{Cell, Table, bytes_text, cell, error_cell, optional_cell, time_cell};
use crate::units::{counted, one_of};

/// Interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a running redrive makes no progress before the command explains why.
const STALL_NOTICE_DELAY: Duration = Duration::from_secs(5);

/// How long `show --payload-file` waits for the dead letter's record, in milliseconds.
const FETCH_TIMEOUT_MS: u64 = 15_000;

/// `correct` reads at most this many bytes, which is more than a broker accepts.
const CORRECTION_BYTES_MAX: u64 = 1 << 20;

type Entry = WithDecoded<Verbatim<DeadLetter>>;

/// Subcommands of `dlq`.
#[derive(Debug, Subcommand)]
pub enum DlqCommand {
    /// List dead letters, the waiting ones first.
    #[command(visible_alias = "ls")]
    List(ListArguments),
    /// Show the values, headers and failed attempts of dead letters.
    Show(ShowArguments),
    /// Deliver dead letters to their group again.
    Redrive(RedriveArguments),
    /// Deliver one dead letter again with another payload. It keeps its id, key and headers.
    Correct(CorrectArguments),
    /// Give dead letters up, so that their keys resume and retention can delete them.
    Discard(discard::DiscardArguments),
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
    #[arg(long, value_parser = one_of::<ErrorClass>(&["transient", "permanent", "lease_expired"]))]
    error_class: Option<ErrorClass>,
    /// Only failures from this time on: an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<u64>,
    /// Only failures before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<u64>,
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
    /// The stored keys of the group's dead letters that `--key` or `--key-base64` names.
    fn keys(
        &self,
        brokers: &AdminClient,
        group: &str,
        topic: &str,
    ) -> Result<Vec<Key>, AdminError> {
        let query = DeadLetterQuery::from(self.selection(topic, Key::default()));
        let listing = operations::list_dead_letters(group, &query);
        let scan = |_: Option<&str>| {
            let pages = brokers.pages(listing.clone()).map(|page| {
                let entries = page?.verbatim_items().into_iter();
                Ok(Vec::from_iter(entries.map(|entry| {
                    Key::new(
                        entry.message.message_key.as_deref(),
                        entry.message.message_key_base64.as_deref(),
                    )
                })))
            });
            // A page is empty if it covers only the dead letters of other groups.
            pages.filter(|page: &Result<Vec<Key>, _>| !page.as_ref().is_ok_and(Vec::is_empty))
        };
        let typed = Key::new(self.key.as_deref(), self.key_base64.as_deref());
        SchemaDecoder::new(brokers.clone()).stored_keys(topic, typed, scan)
    }

    fn selection(&self, topic: &str, key: Key) -> Selection {
        Selection {
            topic: topic.to_owned(),
            dead_letter_topic: self.dead_letter_topic.clone(),
            message_key: key.text,
            message_key_base64: key.base64,
            error_class: self.error_class,
            from_ms: self.from,
            to_ms: self.to,
            partition: self.partition,
            from_offset: self.offset.or(self.from_offset),
            to_offset: self
                .offset
                .map(|offset| offset.saturating_add(1))
                .or(self.to_offset),
        }
    }
}

pub(super) fn parse_time(text: &str) -> Result<u64, &'static str> {
    match parse_start(text) {
        Ok(StartAt::Time(time_ms)) => Ok(u64::try_from(time_ms).unwrap_or(0)),
        _ => Err("expected an age such as 1h, or a time such as 2026-01-31T12:00:00Z"),
    }
}

/// Arguments of `list`.
#[derive(Args, Debug)]
pub struct ListArguments {
    #[command(flatten)]
    subscriptions: SubscriptionFilter,
    #[command(flatten)]
    printed: Printed,
}

/// The dead letters that `list` and `show` print.
#[derive(Args, Debug)]
struct Printed {
    /// Print at most this many dead letters of each group and topic.
    #[arg(short = 'n', long, default_value_t = 1_000)]
    max_records: usize,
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
    subscription: SubscriptionArguments,
    #[command(flatten)]
    printed: Printed,
}

/// Arguments of `redrive`.
#[derive(Args, Debug)]
pub struct RedriveArguments {
    /// Count the matching dead letters without delivering them.
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    /// Deliver to this group instead, to test a fix. The original group is unchanged.
    #[arg(long, value_name = "GROUP")]
    shadow_group: Option<String>,
    /// Maximum number of messages per second.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Return at once, instead of waiting until all messages are queued for delivery.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    subscription: SubscriptionArguments,
    #[command(flatten)]
    filter: Filter,
}

/// Arguments of `correct`.
#[derive(Args, Debug)]
pub struct CorrectArguments {
    /// The file with the new payload, which must fit the topic's max.message.bytes. `-` reads standard input.
    #[arg(long, value_name = "FILE")]
    payload_file: PathBuf,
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
    follow: bool,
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
        DlqCommand::List(arguments) => list(arguments, output),
        DlqCommand::Show(arguments) => show(arguments, output),
        DlqCommand::Redrive(arguments) => redrive(arguments, output),
        DlqCommand::Correct(arguments) => correct(arguments, output),
        DlqCommand::Discard(arguments) => discard::run(arguments, output),
        DlqCommand::Status(arguments) => status(arguments, output),
        DlqCommand::Pause(arguments) => control(arguments, operations::pause_redrive, output),
        DlqCommand::Resume(arguments) => control(arguments, operations::resume_redrive, output),
        DlqCommand::Cancel(arguments) => control(arguments, operations::cancel_redrive, output),
    }
}

fn list(arguments: &ListArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.subscriptions.discover()?;
    let header = [
        "PARTITION",
        "OFFSET",
        "KEY",
        "ATTEMPTS",
        "FAILED",
        "STATUS",
        "CLASS",
        "ERROR",
    ];
    arguments.subscriptions.print(
        &brokers,
        output,
        |group, topic| dead_letters(&brokers, group, topic, &arguments.printed, *output),
        header,
        dead_letter_row,
    )
}

/// The dead letters to print, which are loaded one page at a time. The open ones come first.
fn dead_letters<'a>(
    brokers: &'a AdminClient,
    group: &str,
    topic: &str,
    printed: &Printed,
    output: Output,
) -> Result<impl Iterator<Item = Result<Entry, AdminError>> + use<'a>, AdminError> {
    let keys = printed.filter.keys(brokers, group, topic)?;
    let mut listings = Vec::new();
    for is_open in [true, false] {
        for key in &keys {
            let query = DeadLetterQuery {
                open: Some(is_open),
                ..printed.filter.selection(topic, key.clone()).into()
            };
            listings.push(operations::list_dead_letters(group, &query));
        }
    }
    let pages = listings
        .into_iter()
        .flat_map(|listing| brokers.pages(listing));
    let pages = pages.enumerate().map(move |(index, page)| {
        let page = page?;
        if index == 0 {
            note_pending(page.dead_letters_pending, &output);
            for other in &page.other_dead_letter_topics {
                let flag = shell::option("dead-letter-topic", other);
                output.note(&format!("the group has also sent dead letters to another topic; add {flag} to reach those"));
            }
        }
        Ok::<_, AdminError>(page.verbatim_items())
    });
    let limit = printed.max_records;
    let decoder = SchemaDecoder::new(brokers.clone());
    let topic = topic.to_owned();
    let entries = flatten_pages(pages).enumerate();
    let entries = entries.map_while(move |(index, entry)| {
        if index == limit && entry.is_ok() {
            output.note(&format!(
                "showing the first {}; add filters or raise --max-records",
                counted(limit, "dead letter")
            ));
            return None;
        }
        Some(entry.map(|entry| decoder.attach(&topic, entry, |entry| &entry.message)))
    });
    Ok(entries.fuse())
}

/// Warns if the group has dead letters that their topic does not accept, since they cannot be selected.
fn note_pending(pending: Option<u64>, output: &Output) {
    let Some(pending) = pending else {
        output.note("recent dead letters may not be included, because a partition of the group is unavailable; repeat the command when `corelog group describe` shows all partitions");
        return;
    };
    if pending > 0 {
        output.note(&format!(
            "{} not included, because the dead-letter topic is unavailable or behind; check that it exists, the quotas `partitions` and `stored_bytes`, and the setting `partitions_per_broker_max`",
            counted(pending, "dead letter")
        ));
    }
}

fn dead_letter_row(entry: &Entry) -> [Cell; 8] {
    [
        cell(entry.message.partition),
        cell(entry.message.offset),
        cell(key_text(entry)),
        cell(entry.attempts),
        time_cell(entry.failed_ms),
        optional_cell(entry.status.as_ref()),
        cell(&entry.error_class),
        error_cell(&entry.error),
    ]
}

fn show(show: &ShowArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &show.subscription;
    let brokers = connection.discover()?;
    let mut others = dead_letters(&brokers, group, topic, &show.printed, *output)?;
    let Some(entry) = others.next().transpose()? else {
        return Err(Failure::new(format!(
            "no dead letter matches; list them with `{}`",
            ShellCommand::new("dlq list")
                .operand(group)
                .option("topic", topic)
        )));
    };
    if let Some(path) = &show.payload_file {
        let count = others.try_fold(1_usize, |count, other| other.map(|_| count + 1))?;
        if count > 1 {
            return Err(Failure::usage(format!(
                "--payload-file needs one dead letter, but {count} match; select one with --partition, --offset or --from"
            )));
        }
        let spool = download_payload(show, &entry, output)?;
        if path == Path::new("-") {
            let mut out = io::stdout().lock();
            if out.is_terminal() {
                spool.for_each_chunk(|chunk| write_escaped(&mut out, chunk))?;
            } else {
                spool.for_each_chunk(|chunk| out.write_all(chunk))?;
            }
            return Ok(out.flush()?);
        }
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let copied = options
            .open(path)
            .and_then(|mut file| io::copy(&mut &spool.file, &mut file));
        copied.map_err(|error| Failure::io(path.display(), &error))?;
    }
    once(Ok(entry))
        .chain(others)
        .try_for_each(|entry| output.result(&entry?, format_dead_letter))
}

/// Reads the value of a dead letter from its record in the dead-letter topic.
fn download_payload(
    arguments: &ShowArguments,
    entry: &DeadLetter,
    output: &Output,
) -> Result<Spool, Failure> {
    if entry.content_omitted {
        return Err(Failure::new(
            "the dead letter has no copy of the payload; read it from the source topic",
        ));
    }
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let topic = match &arguments.printed.filter.dead_letter_topic {
        Some(former) => former.clone(),
        None => {
            let query = DeadLetterQuery {
                topic: topic.clone(),
                page_size: Some(1),
                ..DeadLetterQuery::default()
            };
            let page = connection
                .discover()?
                .call(&operations::list_dead_letters(group, &query))?;
            page.dead_letter_topic
        }
    };
    let partition = entry.dead_letter_partition.cast_signed();
    let offset = entry.dead_letter_offset.cast_signed();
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

fn key_text(entry: &Entry) -> String {
    let message = &entry.message;
    decoded_text(
        entry.message_key_decoded.as_ref(),
        message.message_key.as_deref(),
        message.message_key_base64.as_deref(),
    )
}

fn format_dead_letter(entry: &Entry) -> String {
    let message = &entry.message;
    let value = match &message.payload_ref {
        None => decoded_text(
            entry.payload_decoded.as_ref(),
            message.payload.as_deref(),
            message.payload_base64.as_deref(),
        ),
        Some(stored) => format!(
            "{} in the object store, SHA-256 {}; save it with --payload-file",
            counted(stored.size, "byte"),
            stored.sha256
        ),
    };
    let mut text = format!(
        "{}/{} offset {}\n",
        message.topic, message.partition, message.offset
    );
    let mut add_field = |name: &str, value: &str| {
        text += &format!("  {name:10}{}\n", escape(value));
    };
    let status = entry.status.as_ref().map(ToString::to_string);
    add_field("id", message.message_id.as_deref().unwrap_or_default());
    add_field("key", &key_text(entry));
    add_field("value", &value);
    add_field("status", &status.unwrap_or_default());
    for header in &message.headers {
        let name = bytes_text(header.name.as_deref(), header.name_base64.as_deref());
        let value = bytes_text(header.value.as_deref(), header.value_base64.as_deref());
        add_field("header", &format!("{name}={value}"));
    }
    let history = entry.history.iter().map(|failure| {
        [
            cell(failure.attempt),
            time_cell(failure.failed_ms),
            cell(&failure.error_class),
            cell(&failure.error),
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
    let brokers = connection.discover()?;
    let key = Key::only(arguments.filter.keys(&brokers, group, topic)?)?;
    let request = RedriveRequest {
        shadow_group: arguments.shadow_group.clone(),
        rate_per_s: Some(arguments.rate),
        ..arguments.filter.selection(topic, key).into()
    };
    if arguments.dry_run {
        let preview = brokers.call(&operations::preview_redrive(group, request).verbatim())?;
        note_pending(Some(preview.dead_letters_pending), output);
        return output.result(&preview, |preview| format_preview(preview));
    }
    let redrive = brokers.call(&operations::create_redrive(group, &request).verbatim())?;
    note_pending(redrive.dead_letters_pending, output);
    let id = &redrive.id;
    if !arguments.no_wait {
        return wait(&brokers, group, id, output);
    }
    output.result(&redrive, |_| {
        format!(
            "started redrive {id}; follow it with `{}`",
            ShellCommand::new("dlq status")
                .operand(group)
                .operand(id)
                .flag("follow")
        )
    })
}

fn correct(arguments: &CorrectArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let path = &arguments.payload_file;
    let mut payload = Vec::new();
    let mut read =
        |input: &mut dyn Read| input.take(CORRECTION_BYTES_MAX).read_to_end(&mut payload);
    let result = if path == Path::new("-") {
        read(&mut io::stdin())
    } else {
        File::open(path).and_then(|mut file| read(&mut file))
    };
    result.map_err(|error| Failure::io(path.display(), &error))?;

    let brokers = connection.discover()?;
    let key = Key::only(arguments.filter.keys(&brokers, group, topic)?)?;
    let query = DeadLetterQuery::from(arguments.filter.selection(topic, key));
    let mut found = Vec::new();
    for page in brokers.pages(operations::list_dead_letters(group, &query)) {
        let entries = page?.verbatim_items().into_iter();
        found.extend(entries.filter(|entry| entry.redriven != Some(true)));
        if found.len() > 1 {
            return Err(Failure::usage(
                "several dead letters match; select one with --partition, --offset or --from",
            ));
        }
    }
    let entry = found.pop().ok_or_else(|| {
        Failure::new(format!(
            "no dead letter matches that was not redriven; list them with `{}`",
            ShellCommand::new("dlq list")
                .operand(group)
                .option("topic", topic)
        ))
    })?;
    let request = CorrectionRequest {
        topic: topic.clone(),
        dead_letter_topic: query.dead_letter_topic,
        dead_letter_partition: entry.dead_letter_partition,
        dead_letter_offset: entry.dead_letter_offset,
        payload: Field::Absent,
        payload_base64: STANDARD.encode(payload).into(),
    };
    brokers.call(&operations::correct_dead_letter(group, &request))?;
    let partition = entry.message.partition;
    let offset = entry.message.offset;
    output.result(
        &json!({ "partition": partition, "offset": offset, "status": "redriven" }),
        |_| format!("redrove {topic}/{partition} offset {offset} with the new payload"),
    )
}

fn format_preview(preview: &RedrivePreview) -> String {
    let bound = if preview.truncated { "at least " } else { "" };
    let mut text = format!(
        "dry run: {bound}{} matched, {} already redriven",
        counted(preview.matched, "dead letter"),
        preview.already_redriven
    );
    text += &format!(", {} would be delivered", preview.eligible);
    let others = preview
        .matched
        .saturating_sub(preview.already_redriven + preview.eligible);
    if others > 0 {
        text += &format!(
            "; {others} cannot be, for example after a skip or a reset (see --shadow-group)"
        );
    }
    text
}

fn status(arguments: &StatusArguments, output: &Output) -> Result<(), Failure> {
    let brokers = arguments.connection.discover()?;
    let group = &arguments.group;
    let redrives = match &arguments.id {
        Some(id) if arguments.follow => return wait(&brokers, group, id, output),
        Some(id) => vec![brokers.call(&operations::describe_redrive(group, id).verbatim())?],
        None => brokers.list(operations::list_redrives(group))?,
    };
    output.list(&redrives, redrive_table)
}

fn control(
    arguments: &ControlArguments,
    action: fn(&str, &str, &EmptyRequest) -> Operation<Redrive>,
    output: &Output,
) -> Result<(), Failure> {
    let operation = action(&arguments.group, &arguments.id, &EmptyRequest {}).verbatim();
    let redrive = arguments.connection.discover()?.call(&operation)?;
    output.list(&[redrive], redrive_table)
}

/// Waits until a redrive completes, and fails if it is canceled.
fn wait(brokers: &AdminClient, group: &str, id: &str, output: &Output) -> Result<(), Failure> {
    let stop = stop_on_signal()?;
    let bar = output.progress(None, Unit::Steps);
    let mut progress = None;
    let mut changed_at = None;
    while !stop.is_requested() {
        let redrive = brokers.call(&operations::describe_redrive(group, id).verbatim())?;
        let state = redrive.state.clone();
        bar.set_position(redrive.progress.redriven);
        bar.set_message(format!("redrive {id} is {state}"));
        if state == RedriveState::Canceled {
            return Err(Failure::new(format!(
                "redrive {id} was canceled; start another one for the remaining dead letters"
            )));
        }
        if state == RedriveState::Completed || state == RedriveState::NothingRedriven {
            bar.finish_and_clear();
            let progress = &redrive.progress;
            if progress.redriven + progress.ignored + progress.deferred + progress.expired == 0 {
                output.note(&format!(
                    "no dead letter matches; a message that still waits for a retry is not one yet, and `{}` shows its next attempt; if the dead letter of a paused key was deleted, resume the key with `corelog group skip`",
                    ShellCommand::new("trace").operand(&redrive.topic).option("key", "KEY")
                ));
            }
            if redrive.progress.redriven == 0 && redrive.progress.ignored > 0 {
                output.note(
                    "the ignored dead letters were already redriven or discarded, or could overtake later messages because they pause no key, as after \
                     a skip or from before the topic was ordered; to redrive those out of order, set corelog.after_last_attempt=continue",
                );
            }
            return output.list(&[redrive], redrive_table);
        }
        if progress.as_ref() != Some(&redrive.progress) {
            progress = Some(redrive.progress.clone());
            changed_at = Some(Instant::now());
        }
        if state == RedriveState::Running
            && changed_at
                .take_if(|instant| instant.elapsed() > STALL_NOTICE_DELAY)
                .is_some()
        {
            let receiver = redrive.shadow_group.as_deref().unwrap_or(group);
            bar.suspend(|| output.note(&format!(
                "redrive {id} is not advancing; it continues when workers of group {receiver} process the queued messages"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::interrupted(format!(
        "interrupted; the redrive continues unless you run `{}`",
        ShellCommand::new("dlq cancel").operand(group).operand(id)
    )))
}

fn redrive_table(redrives: &[Verbatim<Redrive>]) -> Table {
    let rows = redrives.iter().map(|redrive| {
        let progress = &redrive.progress;
        [
            cell(&redrive.id),
            cell(&redrive.topic),
            cell(&redrive.state),
            cell(format!(
                "{}/{}",
                progress.partitions_completed, progress.partitions
            )),
            cell(progress.redriven),
            cell(progress.ignored),
            cell(progress.deferred),
            cell(progress.expired),
            optional_cell(redrive.shadow_group.as_ref()),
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

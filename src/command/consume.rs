//! `consume`: prints records, one per line.

mod decoder;
pub mod exec;
mod post;
mod retry_after;
mod share;

use std::collections::BTreeSet;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use corelog_cli::shell::ShellCommand;
use corelog_client::core::{
    ConsumedRecords, ConsumerSettings, FetchError, GroupError, GroupProtocol, GroupSettings,
    Isolation, StartAt, StoredPayload,
};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::{ClientError, wall_ms};
use corelog_client::wire::ErrorCode;
use corelog_tools::StopRequest;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::timeout;

use self::decoder::RecordDecoder;
use super::http_client::ConnectionArguments;
use super::record_format::{RecordFormat, RecordView, unescape};
use super::spool::Spool;
use super::{check_own_topic, check_partition};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::{runtime, stop_on_signal};
use crate::units::{parse_duration, parse_time_ms};

/// Timeout of one poll for records. Signals are checked between polls.
const POLL_TIMEOUT_MS: u64 = 250;
/// How often the topic is checked for added partitions, in milliseconds.
const METADATA_MAX_AGE_MS: u64 = 2_000;
/// Maximum time that output stays buffered while records keep arriving.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between offset commits, in milliseconds. Offsets are also committed on exit.
const COMMIT_INTERVAL_MS: i64 = 1_000;
/// Timeout for the group lookup in [`start_hint`].
const HINT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a periodic commit may delay output.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the commit on exit.
const FINAL_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `consume`.
#[derive(Args, Debug)]
pub struct ConsumeArguments {
    /// Topic name.
    #[arg(required_unless_present = "topic_flag", conflicts_with = "topic_flag")]
    topic: Option<String>,
    /// Topic name, instead of the positional argument.
    #[arg(short, long = "topic", value_name = "TOPIC")]
    topic_flag: Option<String>,
    /// Join this consumer group and commit offsets.
    #[arg(short, long, value_parser = crate::units::parse_id)]
    group: Option<String>,
    /// With `consumer`, a rebalance interrupts only the partitions that move (KIP-848). The default is `classic`.
    #[arg(
        long,
        value_name = "PROTOCOL",
        requires = "group",
        conflicts_with = "share"
    )]
    #[arg(value_parser = protocol_parser())]
    group_protocol: Option<GroupProtocol>,
    /// Read from replicas in this zone where possible (KIP-392).
    #[arg(long, value_name = "ZONE", conflicts_with = "share")]
    rack: Option<String>,
    /// Start position: earliest, latest (the default), an offset, -N for the last N records of each
    /// partition, an age such as 1h, or a time such as 2026-01-31T12:00:00Z. With --group, applies
    /// only to partitions without a committed offset. With --share, applies only to a new group, which
    /// starts at the earliest message by default.
    #[arg(short = 'o', long, visible_alias = "offset", allow_hyphen_values = true, value_parser = parse_position)]
    from: Option<Position>,
    /// Exit after this many records.
    #[arg(short = 'n', visible_short_alias = 'c', alias = "num", long)]
    max_records: Option<u64>,
    /// Exit after reaching the end of all partitions. With --share, exit when no message is available.
    #[arg(short, long)]
    exit_at_end: bool,
    /// With read_uncommitted, also print the records of open and aborted transactions.
    #[arg(
        long,
        alias = "isolation-level",
        value_name = "LEVEL",
        conflicts_with = "share"
    )]
    #[arg(default_value = "read_committed", value_parser = isolation_parser())]
    isolation: Isolation,
    /// Print NULL for a null key or value, such as that of a tombstone, instead of nothing.
    #[arg(short = 'Z', long, conflicts_with_all = ["exec", "post"])]
    print_null: bool,
    /// Print Avro, Protobuf and JSON Schema messages as bytes instead of JSON.
    #[arg(long)]
    no_decode: bool,
    /// Print the key and a tab before each value.
    #[arg(long)]
    print_key: bool,
    /// Print the key and this delimiter before each value.
    #[arg(short = 'K', long, conflicts_with = "print_key", value_parser = unescape)]
    key_delimiter: Option<String>,
    /// Print records with a template such as '%t %p %o %k %v\n': %t topic, %p partition, %o offset,
    /// %k key, %v or %s value, %K key size, %V or %S value size, %T or %d timestamp, %h headers, %I id.
    /// Keys and values take {json}, {hex} or {base64}. `json` prints JSON objects. '%v' writes payloads byte
    /// for byte, except to a terminal.
    #[arg(short, long, value_name = "TEMPLATE", conflicts_with_all = ["print_key", "key_delimiter", "json"])]
    format: Option<RecordFormat>,
    /// Read only these partitions, separated by commas. -1 selects all.
    #[arg(
        short,
        long,
        alias = "partitions",
        conflicts_with = "group",
        value_delimiter = ',',
        allow_negative_numbers = true
    )]
    partition: Vec<i32>,
    #[command(flatten)]
    share: share::ShareArguments,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl ConsumeArguments {
    fn topic(&self) -> &str {
        let topic = self.topic_flag.as_deref().or(self.topic.as_deref());
        topic.unwrap_or_default()
    }

    fn record_format(&self, output: &Output) -> RecordFormat {
        let tab = self.print_key.then_some("\t");
        let format = match &self.format {
            _ if output.is_json() => RecordFormat::json(),
            Some(format) => format.clone(),
            None => RecordFormat::lines(self.key_delimiter.as_deref().or(tab)),
        };
        format
            .for_stdout()
            .with_null(if self.print_null { "NULL" } else { "" })
    }
}

fn isolation_parser() -> impl TypedValueParser<Value = Isolation> {
    PossibleValuesParser::new(["read_uncommitted", "read_committed"]).map(|name| match &*name {
        "read_committed" => Isolation::ReadCommitted,
        _ => Isolation::ReadUncommitted,
    })
}

fn protocol_parser() -> impl TypedValueParser<Value = GroupProtocol> {
    PossibleValuesParser::new(["classic", "consumer"]).map(|name| match &*name {
        "consumer" => GroupProtocol::Consumer,
        _ => GroupProtocol::Classic,
    })
}

/// The value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Position {
    At(StartAt),
    /// This many offsets before the end of each partition.
    BeforeEnd(u64),
}

fn parse_position(text: &str) -> Result<Position, String> {
    match text.strip_prefix('-').map(str::parse) {
        Some(Ok(records)) => Ok(Position::BeforeEnd(records)),
        _ => parse_start(text)
            .map(Position::At)
            .map_err(|expected| format!("{expected}, or -N for the last N records")),
    }
}

/// Parses a position that is the same for all partitions: a keyword, an offset, an age or a time.
pub fn parse_start(text: &str) -> Result<StartAt, String> {
    // rpk marks a time with `@`, and kcat with `s@`.
    let time = text.strip_prefix('@').or(text.strip_prefix("s@"));
    if let Some(digits) = time
        && let Ok(number @ 0..) = digits.parse::<i64>()
    {
        let is_seconds = text.starts_with('@') && digits.len() <= 10;
        return Ok(StartAt::Time(if is_seconds {
            number * 1_000
        } else {
            number
        }));
    }
    let from_age = || {
        // jiff would read a time of day such as 12:00:00 as a duration.
        if text.contains(':') {
            return None;
        }
        let age = parse_duration(text.trim_start_matches(['@', '-'])).ok()?;
        // Negative timestamps have special meanings in ListOffsets.
        Some((wall_ms() - i64::try_from(age.as_millis()).ok()?).max(0))
    };
    match (text, text.parse()) {
        ("earliest" | "beginning" | "start", _) => Ok(StartAt::Earliest),
        ("latest" | "end", _) => Ok(StartAt::Latest),
        (_, Ok(offset @ 0..)) => Ok(StartAt::Offset(offset)),
        _ => parse_time_ms(time.unwrap_or(text))
            .or_else(from_age)
            .map(StartAt::Time)
            .ok_or_else(|| {
                "expected earliest, latest, an offset, an age such as 1h, or a time such as \
             2026-01-31T12:00:00Z"
                    .to_owned()
            }),
    }
}

/// Runs the command.
pub fn run(arguments: &ConsumeArguments, output: &Output) -> Result<(), Failure> {
    let runtime = runtime()?;
    let consumed = runtime.block_on(consume(arguments, output));
    // A write to standard output can block indefinitely and cannot be canceled.
    runtime.shutdown_background();
    consumed
}

async fn consume(arguments: &ConsumeArguments, output: &Output) -> Result<(), Failure> {
    check_own_topic(arguments.topic())?;
    if arguments.share.share {
        return share::consume(arguments, output).await;
    }
    let stop = stop_on_signal()?;
    let mut client_settings = arguments.connection.bootstrap().client_settings()?;
    client_settings.rack.clone_from(&arguments.rack);
    let mut client = arguments
        .connection
        .bootstrap()
        .connect_with(client_settings)
        .await?;
    let metadata = client.topic(arguments.topic()).await?;
    let slot_partitions = metadata
        .slot_table
        .as_ref()
        .map_or(0, |_| metadata.partitions.len());
    let selected: BTreeSet<i32> = match arguments.partition.as_slice() {
        [-1] => BTreeSet::new(),
        partitions => partitions.iter().copied().collect(),
    };
    for &partition in &selected {
        check_partition(arguments.topic(), metadata, partition)?;
    }
    if io::stderr().is_terminal()
        && let Some(hint) = start_hint(arguments, &mut client).await
    {
        output.note(hint);
    }
    let mut starts = Vec::new();
    let from = match arguments.from {
        None => StartAt::Latest,
        Some(Position::At(start)) => start,
        Some(Position::BeforeEnd(records)) if arguments.group.is_some() => {
            return Err(Failure::usage(format!(
                "--from -{records} cannot be used with --group; use an offset, an age or a time"
            )));
        }
        Some(Position::BeforeEnd(records)) => {
            let offsets = client.partition_offsets_with(arguments.topic(), arguments.isolation);
            for offsets in offsets.await? {
                let start = offsets.latest.saturating_sub_unsigned(records);
                if start > offsets.earliest
                    && (selected.is_empty() || selected.contains(&offsets.partition))
                {
                    starts.push((offsets.partition, StartAt::Offset(start)));
                }
            }
            StartAt::Earliest
        }
    };
    let settings = ConsumerSettings {
        metadata_max_age_ms: METADATA_MAX_AGE_MS,
        load_payloads: false,
        isolation: arguments.isolation,
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(client, settings);
    match &arguments.group {
        Some(group) => {
            let settings = GroupSettings {
                // Safe because each batch is printed before the next poll.
                commit_before_rebalance: true,
                protocol: arguments.group_protocol.unwrap_or_default(),
                metadata_max_age_ms: METADATA_MAX_AGE_MS,
                ..GroupSettings::new(group, &[arguments.topic()])
            };
            consumer.join(settings, from);
        }
        None if !selected.is_empty() => {
            for partition in selected {
                consumer.assign(arguments.topic(), partition, from).await?;
            }
        }
        None => {
            consumer.assign_topic(arguments.topic(), from).await?;
        }
    }
    for (partition, start) in starts {
        consumer.assign(arguments.topic(), partition, start).await?;
    }
    let format = arguments.record_format(output);
    let mut printer = RecordPrinter {
        out: BufWriter::with_capacity(256 << 10, io::stdout().lock()),
        decoder: RecordDecoder::new(arguments, &format, *output),
        format,
        remaining: arguments.max_records.unwrap_or(u64::MAX),
    };
    let read_result = print_records(
        arguments,
        &mut consumer,
        slot_partitions,
        &mut printer,
        &stop,
        output,
    )
    .await;
    let flushed = printer.out.flush().map_err(Failure::from);
    let result = match read_result.and(flushed) {
        Ok(()) if arguments.max_records.is_none() || printer.remaining > 0 => {
            match commit_within(FINAL_COMMIT_TIMEOUT, &mut consumer).await {
                Ok(false) => Err(Failure::new(
                    "failed to commit the group's offsets; the most recently printed records \
                     will be delivered again",
                )),
                committed => committed.map(drop),
            }
        }
        result => result,
    };
    // Leave even after an error, so that the partitions can be reassigned to other members.
    let leave_result = consumer.leave().await;
    result?;
    Ok(leave_result?)
}

/// Returns a hint for interactive users if the start position may be unexpected.
async fn start_hint(arguments: &ConsumeArguments, client: &mut Client) -> Option<&'static str> {
    let starts_at_end = arguments
        .from
        .is_none_or(|from| from == Position::At(StartAt::Latest));
    let Some(group) = &arguments.group else {
        let hint = "showing new records only; use `--from earliest` to include existing records";
        return starts_at_end.then_some(hint);
    };
    // The hint is optional. Joining the group reports any persistent error.
    let described = timeout(HINT_TIMEOUT, client.describe_group(group)).await;
    let (_, positions) = described.ok()?.ok()?;
    let mut positions = positions.iter();
    let has_committed_offset = positions
        .any(|position| position.topic == arguments.topic() && position.committed.is_some());
    match has_committed_offset {
        true if arguments.from.is_some() => Some(
            "resuming from the group's committed offsets; --from applies only to partitions \
             without one. Use `corelog group reset` to change them",
        ),
        false if starts_at_end => Some(
            "the group has no committed offsets for this topic and reads new records only; use \
             `--from earliest` to include existing records",
        ),
        _ => None,
    }
}

/// Suggests `group reset` for an out-of-range offset, because `--from` does not override committed
/// offsets, and `--share` for a group of another type.
fn with_hint(arguments: &ConsumeArguments, error: ClientError) -> Failure {
    match (&arguments.group, &error) {
        (Some(group), ClientError::Fetch(FetchError::OutOfRange { topic, .. })) => {
            Failure::new(format!(
                "{error}; reset the offsets with `{}`",
                ShellCommand::new("group reset")
                    .operand(group)
                    .option("topic", topic)
                    .option("to", "earliest")
            ))
        }
        (Some(group), _)
            if matches!(
                error.code(),
                Some(ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
            ) =>
        {
            Failure::new(format!("{error}; if {group} is a share group, add --share"))
        }
        _ => error.into(),
    }
}

/// Finds out whether the coordinator still withholds partitions that a cutover added, or that another member
/// has yet to give up.
struct WithheldCheck {
    /// The partition count of a topic with a slot table, and otherwise zero.
    slot_partitions: usize,
    /// Connected by the first check that needs it.
    client: Option<Client>,
}

impl WithheldCheck {
    /// Whether this consumer will get more partitions once it has committed. After a transient error, it may.
    async fn awaits_partitions(
        &mut self,
        arguments: &ConsumeArguments,
        consumer: &Consumer,
    ) -> Result<bool, Failure> {
        let lacks_partitions = consumer.positions().count() < self.slot_partitions;
        let is_incremental = arguments.group_protocol == Some(GroupProtocol::Consumer);
        if !lacks_partitions && !is_incremental {
            return Ok(false);
        }
        let Some(group) = arguments.group.as_ref() else {
            return Ok(false);
        };
        if self.client.is_none() {
            // The consumer has connected with the same settings, so a failure is an outage, which it reports.
            self.client = arguments.connection.connect().await.ok();
        }
        let Some(client) = &mut self.client else {
            return Ok(true);
        };
        match client.describe_group(group).await {
            Ok((described, _)) => {
                let is_rebalancing = !matches!(described.group_state.as_str(), "Stable" | "Dead");
                Ok((is_incremental && is_rebalancing)
                    || (lacks_partitions && described.members.len() == 1))
            }
            // Apache Kafka describes only classic groups with this request.
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(false),
            Err(error) if error.is_retriable() => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

async fn print_records(
    arguments: &ConsumeArguments,
    consumer: &mut Consumer,
    slot_partitions: usize,
    printer: &mut RecordPrinter<'_>,
    stop: &StopRequest,
    output: &Output,
) -> Result<(), Failure> {
    let bar = output.progress(None, Unit::Steps);
    let mut committed_ms = wall_ms();
    let mut is_stalled = false;
    let mut withheld = WithheldCheck {
        slot_partitions,
        client: None,
    };
    let mut flushed_at = Instant::now();
    while printer.remaining > 0 && !stop.is_requested() {
        let polled = consumer.next(POLL_TIMEOUT_MS).await;
        let polled = polled.map_err(|error| with_hint(arguments, error))?;
        if consumer.stall_reason().is_some() != is_stalled {
            is_stalled = !is_stalled;
            output.note(&match consumer.stall_reason() {
                Some(reason) => format!("{reason}; retrying"),
                None => "resumed".to_owned(),
            });
        }
        match polled {
            Some(batch) => {
                let remaining = printer.remaining;
                let failure = printer.print_batch(&batch, consumer, stop, output).await?;
                let printed = (remaining - printer.remaining) as usize;
                bar.inc(printed as u64);
                // In a group, the next poll may commit this batch, so flush it first. Otherwise
                // flush periodically for downstream readers.
                if arguments.group.is_some() || flushed_at.elapsed() >= FLUSH_INTERVAL {
                    printer.out.flush()?;
                    flushed_at = Instant::now();
                }
                if let Some(error) = failure {
                    // The position is the record that failed, so the next poll returns it again.
                    if !error.is_retriable() {
                        commit_within(FINAL_COMMIT_TIMEOUT, consumer).await?;
                        return Err(error.into());
                    }
                    output.note(&format!("{error}; retrying"));
                } else if printed < batch.records.len() {
                    // Commit only the records that were printed.
                    let next_offset = match batch.records.get(printed) {
                        Some(record) => record.offset(&batch.header),
                        None => batch.next_offset,
                    };
                    printer.out.flush()?;
                    consumer
                        .commit_at(&batch.topic, batch.partition, next_offset)
                        .await?;
                    break;
                }
                if printer.remaining == 0 {
                    printer.out.flush()?;
                    consumer.commit().await?;
                    break;
                }
            }
            None => {
                printer.out.flush()?;
                if is_stdout_closed() {
                    return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
                }
                if arguments.exit_at_end
                    && consumer.is_at_end()
                    && !withheld.awaits_partitions(arguments, consumer).await?
                {
                    break;
                }
            }
        }
        if arguments.group.is_some() && wall_ms() - committed_ms >= COMMIT_INTERVAL_MS {
            printer.out.flush()?;
            // If this commit does not complete, the next one covers its offsets.
            commit_within(COMMIT_TIMEOUT, consumer).await?;
            committed_ms = wall_ms();
        }
    }
    bar.finish_and_clear();
    Ok(())
}

/// Commits the group's offsets. Returns `false` on a timeout or a transient error, such as a
/// rebalance or an unavailable coordinator.
async fn commit_within(limit: Duration, consumer: &mut Consumer) -> Result<bool, Failure> {
    match timeout(limit, consumer.commit()).await {
        Err(_) | Ok(Err(ClientError::Group(GroupError::StaleGeneration { .. }))) => Ok(false),
        Ok(Err(error)) if error.is_retriable() => Ok(false),
        Ok(committed) => Ok(committed.map(|()| true)?),
    }
}

/// Whether the reader of standard output has closed it. A write would detect this too, but an idle
/// topic causes no writes.
pub(super) fn is_stdout_closed() -> bool {
    let out = io::stdout();
    let mut fds = [PollFd::new(&out, PollFlags::empty())];
    let polled = poll(&mut fds, Some(&Timespec::default()));
    polled.is_ok() && fds.iter().any(|fd| !fd.revents().is_empty())
}

struct RecordPrinter<'a> {
    out: BufWriter<StdoutLock<'a>>,
    format: RecordFormat,
    decoder: RecordDecoder<'a>,
    remaining: u64,
}

impl RecordPrinter<'_> {
    /// Prints the records of a batch until the limit is reached, a signal interrupts a download, or a
    /// download fails. Returns the error of that download.
    async fn print_batch(
        &mut self,
        batch: &ConsumedRecords,
        consumer: &mut Consumer,
        stop: &StopRequest,
        output: &Output,
    ) -> Result<Option<ClientError>, Failure> {
        for record in &batch.records {
            if self.remaining == 0 {
                break;
            }
            let mut spool = None;
            if record.value.is_none()
                && self.format.has_value()
                && StoredPayload::of(&batch.topic, &record.headers).is_some()
            {
                self.out.flush()?;
                let read = tokio::select! {
                    biased;
                    read = Spool::read(consumer, batch, record, output) => read,
                    () = stop.until_requested() => break,
                };
                match read {
                    Ok(read) => spool = Some(read),
                    Err(error @ ClientError::Fetch(_)) => return Ok(Some(error)),
                    // The position may be past this record, so nothing must be committed.
                    Err(error) => return Err(error.into()),
                }
            }
            let decoded = self
                .decoder
                .decode(record.key.as_deref(), record.value.as_deref())
                .await;
            let view = RecordView::new(batch, record)
                .with_decoded(decoded)
                .with_spool(spool.as_ref());
            self.format.write(&mut self.out, &view)?;
            self.remaining -= 1;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]

    use super::*;

    #[test]
    fn parses_start_keyword_offset_and_time() {
        assert_eq!(parse_start("earliest"), Ok(StartAt::Earliest));
        assert_eq!(parse_start("latest"), Ok(StartAt::Latest));
        assert_eq!(parse_start("17"), Ok(StartAt::Offset(17)));
        assert_eq!(
            parse_start("1970-01-02T00:00:00Z"),
            Ok(StartAt::Time(86_400_000))
        );
        for text in [
            "@2026-01-01",
            "@1767225600",
            "@1767225600000",
            "s@1767225600000",
        ] {
            assert_eq!(
                parse_start(text),
                Ok(StartAt::Time(1_767_225_600_000)),
                "{text}"
            );
        }
        assert!(parse_start("-1").is_err());
        assert!(parse_start("soon").is_err());
    }
}

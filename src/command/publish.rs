//! `publish`: publishes each argument or input line as a record, or a whole file as one record.

mod keys;
mod lines;
mod window;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::batch::payload::PAYLOAD_BYTES_MAX;
use corelog_client::batch::{Codec, HeaderRef};
use corelog_client::core::{ProducerRecord, ProducerSettings, PublishError, Receipt};
use corelog_client::tokio::{Delivery, Producer, Transaction, TransactionalProducer};
use corelog_client::transport::{TransactionSettings, wall_ms};
use corelog_tools::StopRequest;
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::fs::File;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::keys::Entry;
use self::lines::{Input, Record};
use self::window::Window;
use super::record_format::unescape;
use super::spool::temporary_file;
use super::{Bootstrap, check_own_topic};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::{runtime, stop_on_signal};
use crate::units::{BYTES, MILLISECONDS, counted, parse_duration_ms, parse_time_ms};

/// Interval between signal checks while waiting for acknowledgments.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time without progress of an upload before printing a notice.
const UPLOAD_NOTICE_DELAY: Duration = Duration::from_secs(5);
/// Time to wait for acknowledgments before printing a notice.
const DRAIN_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// Time to wait for acknowledgments after a shutdown request.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum deliveries that are in flight or whose outcome has not been collected.
const DELIVERIES_MAX: usize = 100_000;
/// The longest delay that a broker accepts.
const DELAY_MS_MAX: u64 = 30 * 24 * 3_600_000;
const NOTHING_PUBLISHED: &str = "interrupted: nothing was published";

/// Arguments of `publish`.
#[derive(Args, Debug)]
pub struct PublishArguments {
    /// Topic name.
    #[arg(required_unless_present = "topic_flag")]
    topic: Option<String>,
    /// Topic name, instead of the positional argument.
    #[arg(short, long = "topic", value_name = "TOPIC")]
    topic_flag: Option<String>,
    /// Values to publish, one record each. Without any, each line of the input is a record.
    #[arg(value_name = "MESSAGE")]
    messages: Vec<String>,
    /// Text file with one record on each line. Defaults to standard input. A byte order mark, CRLF line ends
    /// and empty lines at the end are not part of the records.
    #[arg(short = 'l', long)]
    file: Option<PathBuf>,
    /// Publish this whole file as one record. `-` reads standard input. It must fit the topic's
    /// max.message.bytes, or 100 MiB if the topic sets corelog.inline.max.bytes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "key_field", "key_delimiter"])]
    payload_file: Option<PathBuf>,
    /// Use this field of each line as the key, numbered from 1. The value is the whole line.
    /// Fields may be quoted as in CSV. A line without the field separator is an error.
    #[arg(long, conflicts_with = "key", value_parser = clap::value_parser!(u32).range(1..))]
    key_field: Option<u32>,
    /// Field separator. Defaults to a tab, which is written \t.
    #[arg(long, default_value = "\t", requires = "key_field", value_parser = parse_separator)]
    field_separator: String,
    /// Use this key for all records.
    #[arg(short, long)]
    key: Option<String>,
    /// Split each line into key and value at the first occurrence of this delimiter. A line without
    /// it is an error.
    #[arg(short = 'K', long, conflicts_with_all = ["key", "key_field"], value_parser = parse_separator)]
    key_delimiter: Option<String>,
    /// Publish an empty value as a tombstone, which deletes its key from a compacted topic.
    #[arg(short = 'Z', long, conflicts_with_all = ["payload_file", "key_field"])]
    tombstone: bool,
    /// Publish all input in one transaction, which commits at the end of the input. This fences any
    /// other producer with the same id.
    #[arg(long, value_name = "ID", value_parser = crate::units::parse_id)]
    transactional_id: Option<String>,
    /// The time after which the broker aborts the transaction. At most 1h.
    #[arg(long, value_name = "DURATION", requires = "transactional_id")]
    #[arg(default_value = "1min", value_parser = parse_duration_ms)]
    transaction_timeout: u64,
    /// The id of the message, for a single MESSAGE or --payload-file. A topic with a deduplication window
    /// stores each key and id once.
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// Add a header to all records, as NAME=VALUE or NAME:VALUE. May be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    headers: Vec<String>,
    /// Target partition. By default, or with -1, the key selects it; records without a key go to
    /// any partition.
    #[arg(short, long, allow_negative_numbers = true)]
    partition: Option<i32>,
    /// Deliver each record to share groups only after this delay, such as 10min. At most 30d.
    #[arg(long, value_name = "DURATION", value_parser = parse_delay_ms)]
    delay: Option<u64>,
    /// Deliver the records to share groups only from this time on, such as 2026-01-31T12:00:00Z.
    /// A time without a zone is local.
    #[arg(long, value_name = "TIME", conflicts_with = "delay", value_parser = parse_delivery_time_ms)]
    deliver_at: Option<u64>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(short = 'z', long, default_value = "none", value_parser = parse_codec)]
    compression: Codec,
    /// Maximum batch size in bytes. A longer line is sent in its own batch.
    #[arg(long, default_value_t = 256 << 10, value_parser = BYTES.range(0..=usize::MAX))]
    batch_bytes: usize,
    /// How long a batch waits for more lines.
    #[arg(long = "linger", value_name = "DURATION", default_value = "5ms", value_parser = MILLISECONDS.range(0..=u64::MAX))]
    linger_ms: u64,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

impl PublishArguments {
    fn topic(&self) -> &str {
        let topic = self.topic_flag.as_deref().or(self.topic.as_deref());
        topic.unwrap_or_default()
    }

    /// With `--topic`, the first positional argument is also a message.
    fn messages(&self) -> Vec<&String> {
        if self.topic_flag.is_some() {
            self.topic.iter().chain(&self.messages).collect()
        } else {
            self.messages.iter().collect()
        }
    }
}

fn check_delay(delay_ms: u64) -> Result<u64, String> {
    match delay_ms {
        ..=DELAY_MS_MAX => Ok(delay_ms),
        _ => Err("the delay must not exceed 30 days".into()),
    }
}

fn parse_delay_ms(text: &str) -> Result<u64, String> {
    check_delay(parse_duration_ms(text)?)
}

fn parse_delivery_time_ms(text: &str) -> Result<u64, String> {
    let time_ms = parse_time_ms(text).and_then(|time_ms| u64::try_from(time_ms).ok());
    let time_ms = time_ms.ok_or(
        "expected a time such as 2026-01-31T12:00:00Z, or a local time that occurs exactly once",
    )?;
    check_delay(time_ms.saturating_sub_signed(wall_ms())).map(|_| time_ms)
}

fn parse_separator(text: &str) -> Result<String, String> {
    match text {
        "" => Err("expected at least one character".into()),
        _ => unescape(text),
    }
}

fn parse_codec(text: &str) -> Result<Codec, String> {
    let codec = Codec::ALL.into_iter().find(|codec| codec.name() == text);
    codec.ok_or_else(|| format!("expected one of {}", Codec::ALL.map(Codec::name).join(", ")))
}

/// A header without a separator has a null value, as in kcat.
fn parse_header(text: &str) -> HeaderRef<'_> {
    let (key, value) = text.split_once(['=', ':']).unzip();
    HeaderRef {
        key: key.unwrap_or(text).as_bytes(),
        value: value.map(str::as_bytes),
    }
}

/// Totals printed on exit.
#[derive(Debug, Default, Serialize)]
struct Summary {
    records: u64,
    acknowledged: u64,
    /// The acknowledged records that the topic's deduplication window has left out.
    duplicates: u64,
    failed: u64,
    unknown: u64,
    bytes: u64,
}

impl Summary {
    /// The number of records whose outcome has been recorded.
    fn completed(&self) -> u64 {
        self.acknowledged + self.failed + self.unknown
    }
}

/// Runs the command.
pub fn run(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let runtime = runtime()?;
    let published = runtime.block_on(publish(arguments, output));
    // A read from standard input can block indefinitely and cannot be canceled.
    runtime.shutdown_background();
    published
}

async fn publish(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let messages = arguments.messages();
    if !messages.is_empty() && arguments.file.is_some() {
        return Err(Failure::usage("pass either messages or --file, not both"));
    }
    if !messages.is_empty() && arguments.payload_file.is_some() {
        return Err(Failure::usage(
            "pass either messages or --payload-file, not both",
        ));
    }
    if arguments.message_id.is_some() && messages.len() != 1 && arguments.payload_file.is_none() {
        return Err(Failure::usage(
            "--message-id requires exactly one message, or --payload-file",
        ));
    }
    let records = lines::of_messages(arguments)?;
    check_own_topic(arguments.topic())?;
    let stop = stop_on_signal()?;
    let (source, total) = open(arguments).await?;
    let mut client = arguments.bootstrap.connect().await?;
    client.topic(arguments.topic()).await?;
    let settings = ProducerSettings {
        batch_bytes_max: arguments.batch_bytes,
        linger_ms: arguments.linger_ms,
        codec: arguments.compression,
        ..ProducerSettings::default()
    };
    // A transaction stores nothing after a failure, and a single message has no successor.
    let is_single = arguments.payload_file.is_some() || messages.len() == 1;
    let window = if is_single || arguments.transactional_id.is_some() {
        None
    } else {
        Window::of_topic(&mut client, arguments.topic(), arguments.batch_bytes).await
    };
    let mut transactional;
    let sink = match &arguments.transactional_id {
        None => Sink::Plain(Producer::start(client, settings)),
        Some(id) => {
            let transaction = TransactionSettings {
                id: id.clone(),
                timeout_ms: arguments.transaction_timeout.try_into().unwrap_or(i32::MAX),
            };
            transactional = tokio::select! {
                started = TransactionalProducer::init(client, settings, transaction) => started?,
                () = stop.until_requested() => return Err(Failure::interrupted(NOTHING_PUBLISHED)),
            };
            Sink::Transaction(transactional.begin().await?)
        }
    };
    let started_ms = wall_ms();
    let total = total.or(arguments.payload_file.as_ref().map(|_| 0));
    let bar = output.progress(total, Unit::Bytes);
    let headers: Vec<_> = arguments
        .headers
        .iter()
        .map(|text| parse_header(text))
        .collect();
    let mut publisher = Publisher {
        template: ProducerRecord {
            partition: arguments.partition.filter(|partition| *partition != -1),
            headers: &headers,
            message_id: arguments.message_id.as_deref(),
            deliver_at_ms: arguments.deliver_at,
            delay_ms: arguments.delay,
            ..ProducerRecord::to(arguments.topic())
        },
        arguments,
        output,
        stop: &stop,
        sink,
        window,
        deliveries: VecDeque::new(),
        last_line: 0,
        summary: Summary::default(),
        first_failure: None,
        bar,
    };
    let read = async {
        if let Some(path) = &arguments.payload_file {
            return publisher.publish_file(path).await;
        }
        if messages.is_empty() {
            return publisher.read_lines(source).await;
        }
        publisher.publish_records(&records).await
    };
    let read = tokio::select! {
        biased;
        // A partially read line is discarded.
        () = stop.until_requested() => Ok(false),
        read = read => read.map(|()| true),
    };
    // Wait for the enqueued records even if reading failed.
    publisher.drain().await;
    publisher.bar.finish_and_clear();
    if let Sink::Transaction(transaction) = publisher.sink {
        let first_failure = publisher.first_failure.map(Failure::new);
        let failure = match read {
            Ok(true) => first_failure,
            Ok(false) => Some(Failure::interrupted("interrupted")),
            Err(failure) => first_failure.or(Some(failure)),
        };
        // The broker reports a timeout as a fenced producer or an invalid state.
        let timeout_ms = arguments.transaction_timeout;
        let is_overdue = wall_ms().abs_diff(started_ms) >= timeout_ms;
        let ended = end_transaction(transaction, failure, &stop).await;
        ended.map_err(|mut failure| {
            if is_overdue {
                failure.message += &format!(
                    "; the input took longer than --transaction-timeout ({timeout_ms} ms), \
                     after which the broker aborts the transaction"
                );
            }
            failure
        })?;
        return output.result(&publisher.summary, |summary| {
            let bytes = counted(summary.bytes, "byte");
            format!("{} committed ({bytes})", counted(summary.records, "record"))
        });
    }
    if arguments.payload_file.is_some() {
        match read {
            Ok(true) => {}
            Ok(false) => return Err(Failure::interrupted(NOTHING_PUBLISHED)),
            Err(failure) => return Err(failure),
        }
    }
    let reached_eof = read.map_err(|failure| {
        Failure::new(format!(
            "{}; of the preceding {}, the brokers have acknowledged {}",
            failure.message,
            counted(publisher.summary.records, "record"),
            publisher.summary.acknowledged
        ))
    })?;
    let printed = output.result(&publisher.summary, |summary| {
        let duplicates = match summary.duplicates {
            0 => String::new(),
            count => format!("; {} not stored again", counted(count, "duplicate")),
        };
        format!(
            "{} acknowledged of {} ({}){duplicates}",
            counted(summary.acknowledged, "record"),
            summary.records,
            counted(summary.bytes, "byte")
        )
    });
    match publisher.first_failure {
        // Ctrl-C is a normal way to end interactive input.
        None if reached_eof || arguments.file.is_none() && messages.is_empty() => printed,
        None => Err(Failure::interrupted(format!(
            "interrupted after line {}: the rest of the input was not published",
            publisher.last_line
        ))),
        Some(first) => Err(Failure::new(format!(
            "topic {}: {} failed, {} unconfirmed; first error: {first}",
            arguments.topic(),
            counted(publisher.summary.failed, "record"),
            publisher.summary.unknown
        ))),
    }
}

/// Commits the transaction, or aborts it and returns `failure`.
async fn end_transaction(
    transaction: Transaction<'_>,
    failure: Option<Failure>,
    stop: &StopRequest,
) -> Result<(), Failure> {
    let given_up = async {
        stop.until_requested().await;
        tokio::time::sleep(STOP_TIMEOUT).await;
    };
    let Some(mut failure) = failure else {
        return tokio::select! {
            committed = transaction.commit() => Ok(committed?),
            () = given_up => Err(Failure::interrupted(
                "interrupted: the transaction may have committed; see `corelog transaction describe`",
            )),
        };
    };
    // If the abort fails, the transaction times out.
    tokio::select! {
        _ = transaction.abort() => {}
        () = given_up => {}
    }
    failure.message += "; no record was committed";
    Err(failure)
}

/// Where the records are enqueued.
enum Sink<'a> {
    Plain(Producer),
    Transaction(Transaction<'a>),
}

/// Calls a method that both variants of a [`Sink`] have.
macro_rules! on_sink {
    ($sink:expr, $($call:tt)*) => {
        match &$sink {
            Sink::Plain(producer) => producer.$($call)*.await,
            Sink::Transaction(producer) => producer.$($call)*.await,
        }
    };
}

type Source = Box<dyn Read + Send>;

async fn open(arguments: &PublishArguments) -> Result<(Source, Option<u64>), Failure> {
    let Some(path) = &arguments.file else {
        return Ok((Box::new(io::stdin()), None));
    };
    let io_error = |error| Failure::io(path.display(), &error);
    let file = File::open(path).await.map_err(io_error)?;
    let bytes = file.metadata().await.map_err(io_error)?.len();
    Ok((Box::new(file.into_std().await), Some(bytes)))
}

/// Opens the value of `--payload-file`. An upload reads its source twice, so a pipe is first copied to
/// a temporary file.
fn open_payload(path: &Path) -> io::Result<std::fs::File> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        match std::fs::File::open(path)? {
            file if file.metadata()?.is_file() => return Ok(file),
            file => Box::new(file),
        }
    };
    let mut copy = temporary_file()?;
    match io::copy(&mut source.take(PAYLOAD_BYTES_MAX + 1), &mut copy)? {
        ..=PAYLOAD_BYTES_MAX => Ok(copy),
        _ => Err(io::Error::other(format!(
            "the payload exceeds the limit of {PAYLOAD_BYTES_MAX} bytes; split the payload"
        ))),
    }
}

struct Publisher<'a> {
    arguments: &'a PublishArguments,
    /// The fields that all records share.
    template: ProducerRecord<'a>,
    output: &'a Output,
    stop: &'a StopRequest,
    sink: Sink<'a>,
    /// `None` if a line may be stored although an earlier one has failed.
    window: Option<Window>,
    /// Outstanding deliveries, in input order, each with the number of its line.
    deliveries: VecDeque<(u64, Delivery)>,
    /// The line of the latest record that was enqueued.
    last_line: u64,
    summary: Summary,
    first_failure: Option<String>,
    bar: ProgressBar,
}

impl Publisher<'_> {
    async fn publish_file(&mut self, path: &Path) -> Result<(), Failure> {
        let owned = path.to_owned();
        let file = spawn_blocking(move || open_payload(&owned)).await;
        let file = file.unwrap_or_else(|error| Err(error.into()));
        let file = file.map_err(|error| Failure::io(path.display(), &error))?;
        let record = ProducerRecord {
            key: self.arguments.key.as_deref().map(str::as_bytes),
            ..self.template
        };
        let mut bytes = 0;
        // A retry starts at zero, and makes progress only once it gets further than the earlier attempts.
        let mut sent_max = 0;
        let progressed_at = Cell::new(Instant::now());
        let on_progress = |sent, size| {
            if sent > sent_max {
                sent_max = sent;
                progressed_at.set(Instant::now());
            }
            if std::mem::replace(&mut bytes, size) == 0 {
                // The rate excludes the time spent on the digest.
                self.bar.reset();
            }
            self.bar.set_length(size);
            self.bar.set_position(sent);
        };
        let report_stall = async {
            while progressed_at.get().elapsed() < UPLOAD_NOTICE_DELAY {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
            }
            let notice = "waiting for the upload: the brokers or the object store have not accepted the payload yet \
                          (see `corelog cluster health` and the brokers' logs); press Ctrl-C to abort";
            self.bar.suspend(|| self.output.note(notice));
            std::future::pending().await
        };
        let enqueued = tokio::select! {
            enqueued = async { on_sink!(self.sink, enqueue_from(&record, file, on_progress)) } => enqueued,
            never = report_stall => never,
        };
        let delivery = enqueued
            .map_err(|error| Failure::new(format!("{}: {}", path.display(), error.failure())))?;
        self.deliveries.push_back((1, delivery));
        self.summary.records = 1;
        self.summary.bytes = bytes;
        Ok(())
    }

    async fn read_lines(&mut self, source: Source) -> Result<(), Failure> {
        let mut unread = Some(Input::new(self.bar.wrap_read(source), self.arguments));
        while let Some(input) = unread {
            let (records, rest) = input.read().await;
            self.publish_records(&records).await?;
            unread = rest?;
            self.collect_outcomes();
            // The producer sends while the next lines are read, which would split the window into two batches.
            self.close_window().await;
        }
        Ok(())
    }

    async fn publish_records(&mut self, records: &[Record]) -> Result<(), Failure> {
        for record in records {
            for line in record.line - record.empty_before..record.line {
                self.publish_entry(line, &Entry::default()).await?;
            }
            self.publish_entry(record.line, &record.entry).await?;
        }
        Ok(())
    }

    async fn publish_entry(&mut self, number: u64, entry: &Entry) -> Result<(), Failure> {
        let arguments = self.arguments;
        let is_tombstone = arguments.tombstone && entry.value.is_empty();
        let record = ProducerRecord {
            key: (entry.key.as_deref()).or(arguments.key.as_deref().map(str::as_bytes)),
            value: (!is_tombstone).then_some(entry.value.as_bytes()),
            ..self.template
        };
        while let Some(window) = &mut self.window
            && !window.try_add(&record)
        {
            self.close_window().await;
        }
        if let Some(first) = self.window.as_ref().and(self.first_failure.as_ref()) {
            return Err(Failure::new(format!(
                "topic {}: {first}; line {number} and the rest were not published, because they would overtake it",
                arguments.topic()
            )));
        }
        let enqueued = on_sink!(self.sink, enqueue(&record));
        let delivery = enqueued
            .map_err(|error| Failure::new(format!("line {number}: {}", error.failure())))?;
        self.deliveries.push_back((number, delivery));
        self.last_line = number;
        self.summary.records += 1;
        self.summary.bytes += self.input_bytes(entry) as u64;
        // This wait is cancel safe: the new record is already counted, and the oldest delivery
        // stays queued until it completes.
        if self.deliveries.len() > DELIVERIES_MAX
            && let Some(&mut (line, ref mut oldest)) = self.deliveries.front_mut()
        {
            let outcome = oldest.await;
            self.deliveries.pop_front();
            self.record_outcome(line, outcome);
        }
        Ok(())
    }

    /// The size of the line from which `entry` was read.
    fn input_bytes(&self, entry: &Entry) -> usize {
        let prefix = entry
            .key
            .as_ref()
            .zip(self.arguments.key_delimiter.as_ref());
        prefix.map_or(0, |(key, delimiter)| key.len() + delimiter.len()) + entry.value.len()
    }

    /// On an ordered topic, waits for the outcome of the enqueued lines.
    async fn close_window(&mut self) {
        if let Some(window) = &mut self.window {
            window.clear();
            self.drain().await;
        }
    }

    /// Waits for outstanding acknowledgments, for at most [`STOP_TIMEOUT`] after a shutdown
    /// request.
    async fn drain(&mut self) {
        let started_at = Instant::now();
        let mut stop_requested_at = None;
        let mut is_notice_printed = false;
        loop {
            let flushed =
                timeout(DRAIN_POLL_INTERVAL, async { on_sink!(self.sink, flush()) }).await;
            self.collect_outcomes();
            if flushed.is_ok() {
                return;
            }
            if !is_notice_printed && started_at.elapsed() >= DRAIN_NOTICE_DELAY {
                is_notice_printed = true;
                self.output.note(
                    "waiting for acknowledgments: the topic's brokers are not accepting records \
                 (see `corelog attention`); press Ctrl-C to abort",
                );
            }
            if self.stop.is_requested() {
                let requested_at = stop_requested_at.get_or_insert_with(Instant::now);
                if requested_at.elapsed() >= STOP_TIMEOUT {
                    self.summary.unknown += self.summary.records - self.summary.completed();
                    self.first_failure.get_or_insert_with(|| {
                        String::from("interrupted while waiting for acknowledgment")
                    });
                    return;
                }
            }
        }
    }

    /// Records the outcomes of the completed deliveries at the front of the queue.
    fn collect_outcomes(&mut self) {
        while let Some(&mut (line, ref mut oldest)) = self.deliveries.front_mut()
            && let Some(outcome) = oldest.take_outcome()
        {
            self.deliveries.pop_front();
            self.record_outcome(line, outcome);
        }
    }

    fn record_outcome(&mut self, line: u64, outcome: Result<Receipt, PublishError>) {
        self.summary.duplicates +=
            u64::from(matches!(&outcome, Ok(receipt) if receipt.is_duplicate));
        let counter = match &outcome {
            Ok(_) => &mut self.summary.acknowledged,
            Err(PublishError::Failed(_)) => &mut self.summary.failed,
            Err(PublishError::Unknown(_)) => &mut self.summary.unknown,
        };
        *counter += 1;
        if let Err(error) = outcome {
            let failure = error.failure();
            self.first_failure
                .get_or_insert_with(|| match &self.arguments.payload_file {
                    Some(path) => format!("{}: {failure}", path.display()),
                    None => format!("line {line}: {failure}"),
                });
        }
    }
}

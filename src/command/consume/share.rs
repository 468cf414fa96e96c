//! `consume --share`: prints or processes messages as a worker of a share group.

use std::cell::{Cell, OnceCell, RefCell};
use std::io::{self, BufWriter, Write};
use std::num::NonZeroU32;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use corelog_client::core::{Message, Nack, PayloadErrorKind, ShareSettings, StartAt};
use corelog_client::tokio::{ShareConsumer, Worker};
use corelog_client::transport::WorkerEvent;
use corelog_client::wire::ErrorCode;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Duration, sleep, timeout};

use super::decoder::RecordDecoder;
use super::post::{Forwarder, PostArguments};
use super::{
    ConsumeArguments, METADATA_MAX_AGE_MS, POLL_TIMEOUT_MS, Position, exec, is_stdout_closed,
};
use crate::command::record_format::{DecodedFields, RecordFormat, RecordView};
use crate::command::spool::Spool;
use crate::failure::Failure;
use crate::output::Output;
use crate::signals::stop_on_signal;
use crate::units::{MILLISECONDS, counted, parse_duration_ms};

/// The default concurrency for printing. Each fetch waits for a disk write, so it should be large.
const PRINT_CONCURRENCY: u16 = 100;
/// The default concurrency with `--post`.
const POST_CONCURRENCY: u16 = 64;
/// The longest delay that a broker accepts.
const DELAY_MS_MAX: u64 = 30 * 86_400_000;
/// Maximum number of payloads that are being downloaded or are waiting to be printed.
const DOWNLOADS_MAX: usize = 4;
/// How long a message waits for one of these downloads to end before it is released.
const DOWNLOAD_WAIT_MAX: Duration = Duration::from_secs(30);

/// The share group flags of `consume`.
#[derive(Args, Debug)]
#[command(next_help_heading = "Share groups")]
#[command(group = clap::ArgGroup::new("handler").args(["exec", "post"]).multiple(true))]
pub struct ShareArguments {
    /// Use --group as a share group, which leases, retries and dead-letters single messages.
    #[arg(long, requires = "group", conflicts_with = "partition")]
    pub share: bool,
    /// Run this shell command for each message, with the value on standard input.
    /// Exit status 0 acknowledges the message, 65 dead-letters it, 75 hands it back
    /// without using an attempt, and any other status retries it.
    ///
    /// The command gets CORELOG_GROUP, CORELOG_TOPIC, CORELOG_PARTITION, CORELOG_OFFSET, CORELOG_KEY, CORELOG_MESSAGE_ID,
    /// CORELOG_TIMESTAMP_MS, CORELOG_ATTEMPT (from 1), CORELOG_FIRST_SEEN_MS, CORELOG_LAST_ERROR and, with
    /// corelog.order=version, CORELOG_MESSAGE_VERSION. The end of its standard error becomes the error text. It is killed
    /// if the lease is lost.
    ///
    /// With status 75, the message waits for a second, or as long as a line such as `Retry-After: 30` at the end of
    /// standard error says.
    #[arg(long, value_name = "COMMAND", requires = "share", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["format", "print_key", "key_delimiter"])]
    exec: Option<String>,
    /// Maximum number of messages in progress. Defaults to 1 with --exec, to 64 with --post, and otherwise to 100.
    #[arg(long, value_name = "N", requires = "share", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    concurrency: Option<u16>,
    /// Maximum number of messages that are started in a second. Unlimited by default.
    #[arg(long, value_name = "N", requires = "share")]
    rate: Option<NonZeroU32>,
    /// The longest time for which a handler or a command can hand a message back with Retry-After.
    #[arg(long, value_name = "DURATION", requires = "handler", default_value = "1h", value_parser = MILLISECONDS.range(1..=DELAY_MS_MAX))]
    max_retry_after: u64,
    /// Lease duration, from 100ms to 1h. Leases are extended while a command or a request runs. Defaults to the
    /// group's setting.
    #[arg(long, value_name = "DURATION", requires = "share", value_parser = parse_lease_ms)]
    lease: Option<u32>,
    /// The most consecutive messages of an ordered key to lease together. They are still processed one at a
    /// time. Defaults to 4096; with 1, a crash repeats at most one message of each key.
    #[arg(long, value_name = "N", requires = "share", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    max_run_length: Option<u16>,
    /// Exit after no message has been available for this long, such as 5s.
    #[arg(long, value_name = "DURATION", requires = "share", conflicts_with = "exit_at_end", value_parser = parse_duration_ms)]
    exit_when_idle: Option<u64>,
    #[command(flatten)]
    post: PostArguments,
}

fn parse_lease_ms(text: &str) -> Result<u32, String> {
    match u32::try_from(parse_duration_ms(text)?) {
        Ok(lease_ms @ 100..=3_600_000) => Ok(lease_ms),
        _ => Err("expected 100ms to 1h".into()),
    }
}

fn settings(arguments: &ConsumeArguments, group: &str) -> Result<ShareSettings, Failure> {
    let start = match arguments.from {
        Some(Position::At(StartAt::Offset(_)) | Position::BeforeEnd(_)) => {
            return Err(Failure::usage(
                "with --share, --from takes earliest, latest, an age or a time; use `corelog group reset --share` to start at an offset or where another group has left off",
            ));
        }
        Some(Position::At(start)) => Some(start),
        None => None,
    };
    let defaults = ShareSettings::new(group, &[arguments.topic()]);
    let run_length_max = arguments.share.max_run_length;
    Ok(ShareSettings {
        start,
        run_length_max: run_length_max.unwrap_or(defaults.run_length_max),
        lease_ms: arguments.share.lease,
        metadata_max_age_ms: METADATA_MAX_AGE_MS,
        load_payloads: false,
        ..defaults
    })
}

/// Runs the worker until a signal, a limit or a local I/O error.
pub async fn consume(arguments: &ConsumeArguments, output: &Output) -> Result<(), Failure> {
    let flags = &arguments.share;
    let group = arguments.group.as_deref().unwrap_or_default();
    let settings = settings(arguments, group)?;
    let forwarder = Forwarder::new(&flags.post, flags.max_retry_after, *output)?;
    let stop = stop_on_signal()?;
    let mut client = arguments.connection.connect().await?;
    client.topic(arguments.topic()).await?;
    if let Some(forwarder) = &forwarder {
        forwarder.listen().await?;
    }

    // Writes are asynchronous, so that leases are extended while the reader is slow.
    let format = arguments.record_format(output);
    let printer = Printer::new();
    let payloads = client.payloads();
    let downloads = Semaphore::new(DOWNLOADS_MAX);
    let decoder = RecordDecoder::new(arguments, &format, *output);
    let process = async |message: &Message| {
        let mut spool = None;
        let mut permit = None;
        if format.has_value()
            && let Some(payload) = message.stored_payload()
        {
            // While the store is down, a waiting message must not use up its lease and an attempt.
            let Ok(acquired) = timeout(DOWNLOAD_WAIT_MAX, downloads.acquire()).await else {
                return Ok(Err(Nack::unprocessed()));
            };
            permit = acquired.ok();

            let downloaded = tokio::select! {
                downloaded = Spool::download(&payloads, &payload, output) => downloaded,
                () = stop.until_requested() => return Ok(Err(Nack::unprocessed())),
            };
            match downloaded {
                Ok(downloaded) => spool = Some(downloaded),
                Err(error) => {
                    let topic = &message.topic;
                    let partition = message.partition;
                    let text = format!("{topic}/{partition} offset {}: {error}", message.offset);
                    if let PayloadErrorKind::Local | PayloadErrorKind::Rejected(_) = error.kind() {
                        return Err(Failure::new(text));
                    }
                    output.note(&text);
                    return Ok(Err(error.into()));
                }
            }
        }
        if let Some(forwarder) = &forwarder {
            drop(permit);
            return Ok(forwarder.forward(message, spool).await);
        }
        if let Some(command) = &flags.exec {
            drop(permit);
            let delay_ms_max = flags.max_retry_after;
            let result = exec::run(command, group, message, spool, delay_ms_max, output).await;
            return result.map_err(|error| Failure::io("failed to run the --exec command", &error));
        }
        let decoded = decoder
            .decode(message.key.as_deref(), message.value.as_deref())
            .await;
        if let Some(spool) = spool {
            let _stdout = printer.stdout.lock().await;
            print_spooled(format.clone(), message.clone(), decoded, spool).await?;
            return Ok(Ok(()));
        }
        let mut line = Vec::new();
        format.write(&mut line, &RecordView::from(message).with_decoded(decoded))?;
        printer.print(&line).await?;
        Ok(Ok(()))
    };
    let failure = OnceCell::new();
    let handle = async |message: Message| {
        // A local error is not a failure of the message.
        process(&message).await.unwrap_or_else(|error| {
            let _ = failure.set(error);
            stop.request();
            Err(Nack::unprocessed())
        })
    };
    let shutdown = async {
        // A forwarder prints nothing, so it needs no reader.
        while forwarder.is_some() || !is_stdout_closed() {
            tokio::select! {
                () = stop.until_requested() => break,
                () = sleep(Duration::from_millis(POLL_TIMEOUT_MS)) => {}
            }
        }
    };

    let concurrency = flags
        .concurrency
        .unwrap_or(match (&flags.exec, &forwarder) {
            (Some(_), _) => 1,
            (None, Some(_)) => POST_CONCURRENCY,
            (None, None) => PRINT_CONCURRENCY,
        });
    let idle_timeout_ms = flags.exit_when_idle.or(arguments.exit_at_end.then_some(0));
    let mut worker = Worker::new(ShareConsumer::new(client, settings), concurrency.into());
    if let Some(rate) = flags.rate {
        worker = worker.rate_max(rate);
    }
    if let Some(forwarder) = &forwarder {
        worker = worker.shutdown_timeout_ms(forwarder.drain_timeout_ms());
        worker = worker.prefetch_unordered();
    }
    let counts = worker
        .messages_max(arguments.max_records.unwrap_or(u64::MAX))
        .idle_timeout_ms(idle_timeout_ms.unwrap_or(u64::MAX))
        .on_event(|event| {
            if let Some(forwarder) = &forwarder {
                forwarder.on_event(&event);
            }
            match event {
                WorkerEvent::LeaseLost(lost) => output.note(&lost.to_string()),
                WorkerEvent::Stalled(reason) => output.note(&format!("{reason}; retrying")),
                WorkerEvent::Resumed => output.note("resumed"),
                _ => {}
            }
        })
        .run(&handle, shutdown)
        .await
        .map_err(|error| match error.code() {
            Some(ErrorCode::GROUP_ID_NOT_FOUND) => Failure::new(format!(
                "{error}; if {group} is a consumer group, omit --share"
            )),
            _ => error.into(),
        })?;
    if flags.exec.is_some() || forwarder.is_some() {
        output.note(&format!(
            "{} acknowledged, {}, {}",
            counts.acked,
            counted(counts.nacked, "failed attempt"),
            counted(counts.lost, "lost lease")
        ));
    }
    failure.into_inner().map_or(Ok(()), Err)
}

/// Prints the lines of concurrent handlers with one write. If they finished one by one, each would cause its own fetch.
struct Printer {
    stdout: Mutex<tokio::io::Stdout>,
    /// The lines that are not known to be printed.
    pending: RefCell<Vec<u8>>,
    printed_bytes: Cell<usize>,
}

impl Printer {
    /// A line waits outside the buffer while it has this many bytes.
    const PENDING_BYTES_MAX: usize = 256 << 10;

    fn new() -> Self {
        Self {
            stdout: Mutex::new(tokio::io::stdout()),
            pending: RefCell::default(),
            printed_bytes: Cell::new(0),
        }
    }

    /// Returns once the line is flushed.
    async fn print(&self, line: &[u8]) -> io::Result<()> {
        while self.pending.borrow().len() >= Self::PENDING_BYTES_MAX {
            self.flush().await?;
        }
        self.pending.borrow_mut().extend_from_slice(line);
        self.flush().await
    }

    async fn flush(&self) -> io::Result<()> {
        let end = self.printed_bytes.get() + self.pending.borrow().len();
        let mut stdout = self.stdout.lock().await;
        if self.printed_bytes.get() < end {
            // The lines stay pending, because this handler may fail or be canceled while others rely on it.
            let lines = self.pending.borrow().clone();
            stdout.write_all(&lines).await?;
            stdout.flush().await?;
            self.pending.borrow_mut().drain(..lines.len());
            self.printed_bytes.update(|bytes| bytes + lines.len());
        }
        Ok(())
    }
}

/// Prints on another thread. Its lock on standard output keeps the record whole even if the lease is lost.
async fn print_spooled(
    format: RecordFormat,
    message: Message,
    decoded: DecodedFields,
    spool: Spool,
) -> io::Result<()> {
    let print = move || {
        let mut out = BufWriter::new(io::stdout().lock());
        format.write(
            &mut out,
            &RecordView::from(&message)
                .with_decoded(decoded)
                .with_spool(Some(&spool)),
        )?;
        out.flush()
    };
    spawn_blocking(print).await?
}

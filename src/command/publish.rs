//! `publish`: lines to records.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::core::{ProducerSettings, PublishError, Receipt, RecordToPublish};
use corelog_client::tokio::{Delivery, Producer};
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::fs::File;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, BufReader, stdin};
use tokio::time::timeout;

use super::Bootstrap;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::{StopRequest, runtime};

const READ_BYTES: usize = 256 << 10;
/// How often signals are looked at while acknowledgements are awaited.
const SETTLE_LOOK: Duration = Duration::from_millis(250);
/// How long that goes on without a word.
const SETTLE_SILENCE: Duration = Duration::from_secs(3);
/// How long acknowledgements may still take once the end was asked for.
const STOP_PATIENCE: Duration = Duration::from_secs(2);
/// Most lines whose outcome is open or was not looked at.
const DELIVERIES_MAX: usize = 100_000;
/// No topic accepts a longer line.
const LINE_BYTES_MAX: usize = 32 << 20;

/// Arguments of `publish`.
#[derive(Args, Debug)]
pub struct PublishArguments {
    /// The topic.
    topic: String,
    /// The file to read; without it the standard input.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Which field of each line is its key, from 1. The record's value is the whole line.
    #[arg(long, conflicts_with = "key", value_parser = clap::value_parser!(u32).range(1..))]
    key_field: Option<u32>,
    /// What stands between fields; a tab without it.
    #[arg(long, default_value = "\t", requires = "key_field")]
    field_separator: String,
    /// One key for every record.
    #[arg(long)]
    key: Option<String>,
    /// The partition; without it the key's, or any.
    #[arg(long)]
    partition: Option<i32>,
    /// Largest batch in bytes. A longer line is sent in its own batch.
    #[arg(long, default_value_t = 256 << 10)]
    batch_bytes: usize,
    /// How long a batch waits for more lines, in milliseconds.
    #[arg(long, default_value_t = 5)]
    linger_ms: u64,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// What came of it.
#[derive(Debug, Default, Serialize)]
struct Summary {
    records: u64,
    acknowledged: u64,
    failed: u64,
    unknown: u64,
    bytes: u64,
}

impl Summary {
    /// Records whose outcome was counted.
    fn told(&self) -> u64 {
        self.acknowledged + self.failed + self.unknown
    }
}

/// Runs the command.
pub fn run(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let runtime = runtime()?;
    let published = runtime.block_on(publish(arguments, output));
    // A read of the standard input may wait for ever, and cannot be called off.
    runtime.shutdown_background();
    published
}

async fn publish(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let stop = StopRequest::listen()?;
    let (mut source, total) = open(arguments).await?;
    let mut client = arguments.bootstrap.connect().await?;
    client.topic(&arguments.topic).await?;
    let producer = Producer::start(
        client,
        ProducerSettings {
            batch_bytes_max: arguments.batch_bytes,
            linger_ms: arguments.linger_ms,
            ..ProducerSettings::default()
        },
    );
    let bar = output.progress(total, Unit::Bytes);
    let mut publishing = Publishing {
        arguments,
        producer,
        deliveries: VecDeque::new(),
        summary: Summary::default(),
        first_failure: None,
        bar,
    };
    let read = tokio::select! {
        biased;
        // A line whose end has not been read is no record.
        () = stop.until_requested() => Ok(false),
        read = publishing.read_lines(&mut source) => read.map(|()| true),
    };
    // What was taken is settled also when reading failed.
    publishing.settle(&stop, output).await?;
    publishing.bar.finish_and_clear();
    let is_read = read.map_err(|failure| {
        Failure::new(format!(
            "{}; the {} lines before it were published, {} of them acknowledged",
            failure.message, publishing.summary.records, publishing.summary.acknowledged
        ))
    })?;
    output.result(&publishing.summary, |summary| {
        format!(
            "{} records acknowledged of {} ({} bytes)",
            summary.acknowledged, summary.records, summary.bytes
        )
    })?;
    match publishing.first_failure {
        // Standard input has no other end where somebody types.
        None if is_read || arguments.file.is_none() => Ok(()),
        None => Err(Failure::interrupted(format!(
            "interrupted after line {}: the rest of the file was not published",
            publishing.summary.records
        ))),
        Some(first) => Err(Failure::new(format!(
            "{} records were not stored and of {} it is not known; the first: {first}",
            publishing.summary.failed, publishing.summary.unknown
        ))),
    }
}

type Source = Box<dyn AsyncBufRead + Unpin>;

async fn open(arguments: &PublishArguments) -> Result<(Source, Option<u64>), Failure> {
    let Some(path) = &arguments.file else {
        return Ok((
            Box::new(BufReader::with_capacity(READ_BYTES, stdin())),
            None,
        ));
    };
    let failed = |error| Failure::io(path.display(), &error);
    let file = File::open(path).await.map_err(failed)?;
    let bytes = file.metadata().await.map_err(failed)?.len();
    Ok((
        Box::new(BufReader::with_capacity(READ_BYTES, file)),
        Some(bytes),
    ))
}

struct Publishing<'a> {
    arguments: &'a PublishArguments,
    producer: Producer,
    /// Of the last lines, in their order.
    deliveries: VecDeque<Delivery>,
    summary: Summary,
    first_failure: Option<String>,
    bar: ProgressBar,
}

impl Publishing<'_> {
    async fn read_lines(&mut self, source: &mut Source) -> Result<(), Failure> {
        // The start of a line whose end has not been read yet.
        let mut start: Vec<u8> = Vec::new();
        loop {
            let chunk = source.fill_buf().await;
            let chunk = chunk.map_err(|error| Failure::io("reading lines", &error))?;
            if chunk.is_empty() {
                break;
            }
            let chunk_bytes = chunk.len();
            let mut rest = chunk;
            while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let (line, after) = rest.split_at(end);
                rest = after.get(1..).unwrap_or_default();
                if start.is_empty() {
                    self.line(line).await?;
                } else {
                    start.extend_from_slice(line);
                    self.line(&start).await?;
                    start.clear();
                }
            }
            if start.len() + rest.len() > LINE_BYTES_MAX {
                return Err(Failure::new(format!(
                    "line {} is longer than {LINE_BYTES_MAX} bytes; is this a text file?",
                    self.summary.records + 1
                )));
            }
            start.extend_from_slice(rest);
            source.consume(chunk_bytes);
            self.bar.inc(chunk_bytes as u64);
            self.take_outcomes();
        }
        if !start.is_empty() {
            self.line(&start).await?;
        }
        Ok(())
    }

    async fn line(&mut self, line: &[u8]) -> Result<(), Failure> {
        let arguments = self.arguments;
        let number = self.summary.records + 1;
        let key = match (&arguments.key, arguments.key_field) {
            (Some(key), _) => Some(key.as_bytes()),
            (None, Some(field)) => {
                let key = nth_field(line, arguments.field_separator.as_bytes(), field);
                let key = key.ok_or_else(|| {
                    Failure::new(format!(
                        "line {number} has no field {field}; check --key-field and --field-separator"
                    ))
                })?;
                Some(key)
            }
            (None, None) => None,
        };
        let record = RecordToPublish {
            partition: arguments.partition,
            key,
            value: Some(line),
            ..RecordToPublish::to(&arguments.topic)
        };
        let taken = self.producer.enqueue(&record).await;
        let delivery =
            taken.map_err(|error| Failure::new(format!("line {number}: {}", error.failure())))?;
        self.deliveries.push_back(delivery);
        self.summary.records += 1;
        self.summary.bytes += line.len() as u64;
        // A signal may end this wait: whatever was taken is counted by now, and what is waited for keeps its place.
        if self.deliveries.len() > DELIVERIES_MAX
            && let Some(oldest) = self.deliveries.front_mut()
        {
            let outcome = oldest.await;
            self.deliveries.pop_front();
            self.count(outcome);
        }
        Ok(())
    }

    /// Waits for what is not acknowledged yet. Whoever asks for the end meanwhile does not wait for long.
    async fn settle(&mut self, stop: &StopRequest, output: &Output) -> Result<(), Failure> {
        let began = Instant::now();
        let mut asked_to_stop = None;
        let mut is_told = false;
        loop {
            let settled = timeout(SETTLE_LOOK, self.producer.flush()).await;
            self.take_outcomes();
            if settled.is_ok() {
                return Ok(());
            }
            if !is_told && began.elapsed() >= SETTLE_SILENCE {
                is_told = true;
                output.note("waiting for acknowledgements: the topic's brokers take no records now (see `corelog cluster health`); Ctrl-C gives up");
            }
            if stop.is_requested() {
                let asked = asked_to_stop.get_or_insert_with(Instant::now);
                if asked.elapsed() >= STOP_PATIENCE {
                    self.summary.unknown += self.summary.records - self.summary.told();
                    self.first_failure
                        .get_or_insert_with(|| String::from("not acknowledged before the end"));
                    return Ok(());
                }
            }
        }
    }

    /// Counts what is known of the oldest lines.
    fn take_outcomes(&mut self) {
        while let Some(oldest) = self.deliveries.front_mut()
            && let Some(outcome) = oldest.take_outcome()
        {
            self.deliveries.pop_front();
            self.count(outcome);
        }
    }

    fn count(&mut self, outcome: Result<Receipt, PublishError>) {
        let line = self.summary.told() + 1;
        let count = match &outcome {
            Ok(_) => &mut self.summary.acknowledged,
            Err(PublishError::No(_)) => &mut self.summary.failed,
            Err(PublishError::Unknown(_)) => &mut self.summary.unknown,
        };
        *count += 1;
        if let Err(error) = outcome {
            let failure = error.failure();
            self.first_failure
                .get_or_insert_with(|| format!("line {line}: {failure}"));
        }
    }
}

/// Field `number`, from 1.
fn nth_field<'a>(line: &'a [u8], separator: &[u8], number: u32) -> Option<&'a [u8]> {
    let mut rest = line;
    for _ in 1..number {
        rest = rest.get(find(rest, separator)? + separator.len()..)?;
    }
    rest.get(..find(rest, separator).unwrap_or(rest.len()))
}

fn find(bytes: &[u8], sought: &[u8]) -> Option<usize> {
    if sought.is_empty() {
        return None;
    }
    bytes
        .windows(sought.len())
        .position(|window| window == sought)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_from_one_and_a_missing_one_is_none() {
        let line = b"a, b, ,d";
        assert_eq!(nth_field(line, b", ", 1), Some(&b"a"[..]));
        assert_eq!(nth_field(line, b", ", 2), Some(&b"b"[..]));
        assert_eq!(nth_field(line, b", ", 3), Some(&b",d"[..]));
        assert_eq!(nth_field(line, b", ", 4), None);
        assert_eq!(nth_field(line, b"\t", 1), Some(&line[..]));
        assert_eq!(nth_field(b"", b"\t", 1), Some(&b""[..]));
        assert_eq!(nth_field(b"\tx", b"\t", 1), Some(&b""[..]));
    }
}

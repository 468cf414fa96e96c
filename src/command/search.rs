//! `search`: prints the stored or the new messages of a topic that match a filter.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clap::Args;
use corelog_api::messages::{
    HeaderFilter, Isolation, Message, MessageFilter, MessageTransaction, PartitionError, Position,
    ReadRequest,
};
use corelog_api::search::{SearchProgress, SearchRequest};
use corelog_api::{Open, operations};
use corelog_cli::shell::ShellCommand;
use corelog_client::admin::{AdminClient, AdminError};
use corelog_tools::StopRequest;

use super::check_own_topic;
use super::consume::is_stdout_closed;
use super::dlq::parse_time;
use super::http_client::ConnectionArguments;
use super::record_format::{HttpRecord, RecordFormat};
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::schemas::{Key, SchemaDecoder};
use crate::signals::stop_on_signal;
use crate::units::{counted, format_time, one_of, parse_duration_ms};

/// Maximum number of messages per request.
const PAGE_MESSAGES: u64 = 1_000;
/// The wait of one read with `--follow`, in milliseconds. Signals are checked between reads.
const FOLLOW_WAIT_MS: u64 = 1_000;
/// How often `--follow` checks for added partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `search`.
#[derive(Args, Debug)]
pub struct SearchArguments {
    /// Topic name.
    topic: String,
    /// Only messages with this key.
    #[arg(short, long)]
    key: Option<String>,
    /// Like --key, for a binary key.
    #[arg(long, value_name = "BASE64", conflicts_with = "key")]
    key_base64: Option<String>,
    /// Only messages with this id.
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// Only messages with this header. Can be repeated.
    #[arg(short = 'H', long, value_name = "NAME[=VALUE]")]
    header: Vec<String>,
    /// Only messages with this text in the key, the value or a header value. Case matters.
    #[arg(long)]
    text: Option<String>,
    /// Only timestamps from this time on: an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<u64>,
    /// Only timestamps before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<u64>,
    /// Leave each partition at its first timestamp that is this far past --to, instead of reading to its end.
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = parse_duration_ms)]
    max_lateness: Option<u64>,
    /// Read only these partitions, separated by commas.
    #[arg(short, long, value_delimiter = ',')]
    partition: Vec<u32>,
    /// Read all partitions, even if the key or the id points to some.
    #[arg(long, conflicts_with = "partition")]
    all_partitions: bool,
    /// With read_committed, skip aborted transactions and stop at the oldest open one. By default, their messages are marked,
    /// or omitted with --format and --follow.
    #[arg(long, value_name = "LEVEL")]
    #[arg(value_parser = one_of::<Isolation>(&["read_uncommitted", "read_committed"]))]
    isolation: Option<Isolation>,
    /// Print new messages as they arrive, instead of the stored ones.
    #[arg(long, visible_alias = "tail", conflicts_with_all = ["from", "to"])]
    follow: bool,
    /// Exit after this many messages.
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u64).range(1..))]
    max_records: Option<u64>,
    /// Print messages with a template, as in `consume`.
    #[arg(short, long, value_name = "TEMPLATE", conflicts_with = "json")]
    format: Option<RecordFormat>,
    /// Print JSON that includes the producer, the sequence and the checksum.
    #[arg(long, conflicts_with = "format")]
    envelope: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

impl SearchArguments {
    fn filter(&self, key: Key) -> MessageFilter {
        let header = |text: &String| match text.split_once('=') {
            Some((name, value)) => HeaderFilter {
                name: name.to_owned(),
                value: Some(value.to_owned()),
            },
            None => HeaderFilter {
                name: text.clone(),
                value: None,
            },
        };
        MessageFilter {
            message_key: key.text,
            message_key_base64: key.base64,
            message_id: self.message_id.clone(),
            headers: self.header.iter().map(header).collect(),
            text: self.text.clone(),
            from_ms: self.from,
            to_ms: self.to,
        }
    }
}

/// Runs the command.
pub fn run(arguments: &SearchArguments, output: &Output) -> Result<(), Failure> {
    check_own_topic(&arguments.topic)?;
    let client = arguments.connection.discover()?;
    let chosen = if output.is_json() || arguments.envelope {
        Some(RecordFormat::json())
    } else {
        arguments.format.clone().map(RecordFormat::for_stdout)
    };
    let decoder = SchemaDecoder::new(client.clone());
    let typed = Key::new(arguments.key.as_deref(), arguments.key_base64.as_deref());
    let times = (arguments.from, arguments.to);
    let key = decoder.key_in_topic(&arguments.topic, &typed, times, *output)?;
    let mut searcher = Searcher {
        arguments,
        filter: arguments.filter(key),
        client: &client,
        output,
        stop: stop_on_signal()?,
        has_prefix: chosen.is_none(),
        format: chosen.unwrap_or_else(RecordFormat::escaped_lines),
        decoder,
        printed: 0,
        omitted: 0,
    };
    if arguments.follow {
        searcher.follow()
    } else {
        searcher.search()
    }
}

struct Searcher<'a> {
    arguments: &'a SearchArguments,
    filter: MessageFilter,
    client: &'a AdminClient,
    output: &'a Output,
    stop: StopRequest,
    format: RecordFormat,
    decoder: SchemaDecoder,
    /// Whether each line starts with the position and the time.
    has_prefix: bool,
    printed: u64,
    /// The uncommitted messages that were found, but not printed.
    omitted: u64,
}

impl Searcher<'_> {
    fn remaining(&self) -> u64 {
        self.arguments.max_records.unwrap_or(u64::MAX) - self.printed
    }

    fn search(&mut self) -> Result<(), Failure> {
        let arguments = self.arguments;
        let client = self.client;
        let request = SearchRequest {
            filter: Some(self.filter.clone()),
            partitions: Some(arguments.partition.clone()).filter(|list| !list.is_empty()),
            all_partitions: Some(arguments.all_partitions),
            max_lateness_ms: arguments.max_lateness,
            isolation: arguments.isolation,
            envelope: Some(arguments.envelope),
            max_messages: Some(self.remaining().min(PAGE_MESSAGES) as u32),
            ..SearchRequest::default()
        };
        let bar = self.output.progress(Some(100), Unit::Fraction);
        let mut summary = String::new();
        let mut has_gaps = false;
        for page in client.search(&arguments.topic, request) {
            let page = page?;
            bar.suspend(|| self.print(&page.messages, &page.errors))?;
            summary = self.summary(&page.progress);
            has_gaps |= !page.errors.is_empty();
            bar.set_position(page.progress.percent.into());
            bar.set_message(summary.clone());
            if self.remaining() == 0 || self.stop.is_requested() || is_stdout_closed() {
                break;
            }
        }
        bar.finish_and_clear();
        if self.stop.is_requested() {
            return Err(Failure::interrupted(format!("canceled; {summary}")));
        }
        self.output.note(&summary);
        if self.omitted > 0 {
            self.output.note(&format!(
                "omitted {} of aborted or open transactions, which --format cannot mark; add --isolation read_uncommitted to print them",
                counted(self.omitted, "message")
            ));
        }
        if has_gaps {
            return Err(Failure::new(
                "the search is incomplete, because some offsets could not be read; check `corelog cluster health`",
            ));
        }
        Ok(())
    }

    fn summary(&self, progress: &SearchProgress) -> String {
        format!(
            "found {} after reading {} ({}); {} of {} done",
            self.printed,
            counted(progress.scanned_messages, "message"),
            ByteSize(progress.scanned_bytes),
            progress.partitions_done,
            counted(progress.partitions, "partition")
        )
    }

    fn follow(&mut self) -> Result<(), Failure> {
        let arguments = self.arguments;
        let mut offsets = self.end_offsets()?;
        self.output.note("waiting for new messages");
        let mut refreshed_at = Instant::now();
        while self.remaining() > 0 && !self.stop.is_requested() && !is_stdout_closed() {
            let positions = offsets.iter().map(|(&partition, &offset)| Position {
                partition,
                offset,
                ..Position::default()
            });
            let request = ReadRequest {
                positions: positions.collect(),
                filter: Some(self.filter.clone()),
                isolation: arguments.isolation,
                envelope: Some(arguments.envelope),
                max_wait_ms: Some(FOLLOW_WAIT_MS),
                ..ReadRequest::default()
            };
            let has_failed = match self
                .client
                .call(&operations::read_messages(&arguments.topic, &request))
            {
                Ok(read) => {
                    self.print(&read.messages, &read.errors)?;
                    offsets.extend(
                        read.next_offsets
                            .iter()
                            .map(|next| (next.partition, next.offset)),
                    );
                    read.messages.is_empty() && !read.errors.is_empty()
                }
                Err(AdminError::Rejected(problem)) if problem.kind == "offset_out_of_range" => {
                    self.output.note(problem.message());
                    true
                }
                Err(error) => return Err(error.into()),
            };
            if has_failed {
                // A read with an error does not wait.
                thread::sleep(Duration::from_millis(FOLLOW_WAIT_MS));
            }
            if has_failed || refreshed_at.elapsed() >= REFRESH_INTERVAL {
                self.refresh(&mut offsets)?;
                refreshed_at = Instant::now();
            }
        }
        Ok(())
    }

    /// The end of each selected partition.
    fn end_offsets(&self) -> Result<BTreeMap<u32, u64>, Failure> {
        let topic = &self.arguments.topic;
        let states = self
            .client
            .call(&operations::describe_topic(topic))?
            .partition_states;
        let mut selected = self.arguments.partition.clone();
        if selected.is_empty() {
            selected.extend(states.iter().map(|state| state.partition));
        }
        let end_of = |partition: u32| {
            let state = states.get(partition as usize);
            let log = state.and_then(|state| state.log.as_ref()).ok_or_else(|| {
                Failure::new(format!(
                    "partition {partition} of topic {topic} does not exist or has no leader; check `{}`", ShellCommand::new("topic describe").operand(topic)
                ))
            })?;
            let end = match self.arguments.isolation {
                Some(Isolation::ReadUncommitted) => log.high_watermark,
                Some(Isolation::ReadCommitted) | None => log.last_stable_offset,
            };
            Ok((partition, end))
        };
        selected.into_iter().map(end_of).collect()
    }

    /// Adds new partitions, and passes the offsets that retention has deleted.
    fn refresh(&self, offsets: &mut BTreeMap<u32, u64>) -> Result<(), Failure> {
        let topic = self
            .client
            .call(&operations::describe_topic(&self.arguments.topic))?;
        for state in topic.partition_states {
            if let Some(log) = state.log
                && (self.arguments.partition.is_empty() || offsets.contains_key(&state.partition))
            {
                let offset = offsets.entry(state.partition).or_default();
                *offset = log.log_start_offset.max(*offset);
            }
        }
        Ok(())
    }

    fn print(
        &mut self,
        messages: &[Message],
        errors: &[PartitionError<'_>],
    ) -> Result<(), Failure> {
        let mut out = BufWriter::new(io::stdout().lock());
        let omits_uncommitted =
            self.arguments.format.is_some() && self.arguments.isolation.is_none();
        for message in messages {
            if self.remaining() == 0 {
                break;
            }
            if omits_uncommitted && uncommitted_outcome(message).is_some() {
                self.omitted += 1;
                continue;
            }
            if self.has_prefix {
                write_prefix(&mut out, message)?;
            }
            let record = HttpRecord::new(message)?;
            let decoded = record.decode(&self.decoder, &self.format, *self.output);
            self.format
                .write(&mut out, &record.view().with_decoded(decoded))?;
            self.printed += 1;
        }
        out.flush()?;
        for PartitionError {
            topic,
            partition,
            error,
            ..
        } in errors
        {
            let reason = error.detail.as_deref().unwrap_or(&error.title);
            self.output.note(&format!("{topic}/{partition}: {reason}"));
        }
        Ok(())
    }
}

/// The outcome of the message's transaction, unless that is known to be committed.
fn uncommitted_outcome(message: &Message) -> Option<&Open<MessageTransaction>> {
    let outcome = message.transaction.as_ref();
    outcome.filter(|outcome| **outcome != MessageTransaction::Committed)
}

fn write_prefix(out: &mut impl Write, message: &Message) -> io::Result<()> {
    write!(out, "{}:{}", message.partition, message.offset)?;
    if let Some(outcome) = uncommitted_outcome(message) {
        write!(out, " ({outcome})")?;
    }
    let time = message
        .timestamp_ms
        .map(|time_ms| format_time(time_ms / 1_000));
    write!(out, "\t{}\t", time.unwrap_or_default())
}

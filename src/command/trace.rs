//! `trace`: shows what has happened to messages in each group.

use std::collections::BTreeSet;

use clap::Args;
use corelog_api::trace::{GroupTrace, TraceEvent, TraceRemedy, TraceRequest, TracedMessage};

use super::check_own_topic;
use super::dlq::parse_time;
use super::http_client::ConnectionArguments;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::schemas::{Key, MessagePart, SchemaDecoder, decoded_text};
use crate::units::format_time;

/// Arguments of `trace`.
#[derive(Args, Debug)]
#[group(id = "messages", required = true, multiple = false, args = ["key", "key_base64", "message_id", "offset"])]
pub struct TraceArguments {
    /// Topic name.
    topic: String,
    /// Trace the messages with this key.
    #[arg(short, long)]
    key: Option<String>,
    /// Like --key, for a binary key.
    #[arg(long, value_name = "BASE64")]
    key_base64: Option<String>,
    /// Trace the messages with this id.
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// Trace the message at this offset of --partition, even if the topic has removed it.
    #[arg(short, long, requires = "partition")]
    offset: Option<u64>,
    /// Read only this partition.
    #[arg(short, long)]
    partition: Option<u32>,
    /// Read all partitions, even if the key or the id points to some.
    #[arg(long, conflicts_with = "partition")]
    all_partitions: bool,
    /// Show only this group.
    #[arg(short, long)]
    group: Option<String>,
    /// Only timestamps from this time on: an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<u64>,
    /// Only timestamps before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<u64>,
    /// Print at most this many messages.
    #[arg(short = 'n', long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    max_records: u64,
    #[command(flatten)]
    connection: ConnectionArguments,
}

/// Runs the command.
pub fn run(arguments: &TraceArguments, output: &Output) -> Result<(), Failure> {
    let topic = &arguments.topic;
    check_own_topic(topic)?;
    let client = arguments.connection.discover()?;
    let decoder = SchemaDecoder::new(client.clone());
    let typed = Key::new(arguments.key.as_deref(), arguments.key_base64.as_deref());
    let key = decoder.key_in_topic(topic, &typed, (arguments.from, arguments.to), *output)?;
    let request = TraceRequest {
        message_key: key.text,
        message_key_base64: key.base64,
        message_id: arguments.message_id.clone(),
        partition: arguments.partition,
        offset: arguments.offset,
        all_partitions: Some(arguments.all_partitions),
        from_ms: arguments.from,
        to_ms: arguments.to,
        group: arguments.group.clone(),
        cursor: None,
    };
    let flags = arguments.connection.to_flags();
    let bar = output.progress(Some(100), Unit::Fraction);
    let mut notes = BTreeSet::new();
    let mut suggested = BTreeSet::new();
    let mut printed = 0;
    'pages: for page in client.trace(topic, request) {
        let page = page?;
        notes.extend(page.notes);
        bar.set_position(page.progress.percent.into());
        for mut message in page.messages {
            add_connection_flags(&mut message, &flags);
            if !output.is_json() {
                // All messages behind a failed one have its remedies.
                for group in &mut message.groups {
                    let is_new = |remedy: &TraceRemedy| suggested.insert(remedy.command.clone());
                    group.remedies.retain(is_new);
                }
            }
            bar.suspend(|| {
                output.result(&message, |message| format_message(topic, message, &decoder))
            })?;
            printed += 1;
            if printed == arguments.max_records {
                notes.insert(
                    "Stopped at --max-records. Use --from and --to to see other messages."
                        .to_owned(),
                );
                break 'pages;
            }
        }
    }
    bar.finish_and_clear();
    if printed == 0 {
        output.note("No message matches.");
    }
    notes.iter().for_each(|note| output.note(&escape(note)));
    Ok(())
}

/// Without these flags, a suggested command could act on another cluster or tenant.
fn add_connection_flags(message: &mut TracedMessage, flags: &[String]) {
    for remedy in message
        .groups
        .iter_mut()
        .flat_map(|group| &mut group.remedies)
    {
        remedy.command = with_flags(&remedy.command, flags);
    }
}

/// Inserts `flags` right after the name of the command, because its arguments may contain `--`.
pub(super) fn with_flags(command: &str, flags: &[String]) -> String {
    let name = command.split(' ').nth(1);
    let name_words = if name == Some("trace") { 2 } else { 3 };
    let accepts_http = name != Some("transaction");
    let flags = flags
        .iter()
        .filter(|flag| accepts_http || !flag.starts_with("--http="));
    let mut parts = command.split(' ');
    let mut words = Vec::from_iter(parts.by_ref().take(name_words));
    words.extend(flags.map(String::as_str).chain(parts));
    words.join(" ")
}

fn format_message(topic: &str, message: &TracedMessage, decoder: &SchemaDecoder) -> String {
    let mut heading = vec![format!(
        "{topic} partition {} offset {}",
        message.partition, message.offset
    )];
    heading.extend(
        message
            .timestamp_ms
            .map(|time_ms| format!("published {}", time(time_ms))),
    );
    let text = message.message_key.as_deref();
    let base64 = message.message_key_base64.as_deref();
    let key = decoded_text(
        decoder
            .decode(topic, MessagePart::Key, text, base64)
            .as_ref(),
        text,
        base64,
    );
    heading.extend((!key.is_empty()).then(|| format!("key {key}")));
    heading.extend(message.message_id.iter().map(|id| format!("id {id}")));
    heading.extend(
        message
            .transaction
            .iter()
            .map(|outcome| format!("transaction {outcome}")),
    );
    heading.extend(message.removed.then(|| "removed from the topic".to_owned()));

    let mut lines = vec![heading.join(", ")];
    lines.extend(message.groups.iter().flat_map(format_group));
    if message.groups.is_empty() {
        lines.push(
            "  No group was found. A trace shows only the groups that you may describe.".to_owned(),
        );
    }
    // A key or an error text must not forge a line with a command.
    lines
        .iter()
        .map(|line| escape(line).into_owned() + "\n")
        .collect()
}

fn format_group(trace: &GroupTrace) -> Vec<String> {
    let kind = if trace.share { "share" } else { "consumer" };
    let until = trace
        .until_ms
        .map(|time_ms| format!(" until {}", time(time_ms)));
    let state = trace.state.to_string().replace('_', "-") + &until.unwrap_or_default();
    let mut lines = vec![format!(
        "  {} ({kind} group): {state}. {}",
        trace.group, trace.detail
    )];
    lines.extend(trace.events.iter().map(format_event));
    for remedy in &trace.remedies {
        lines.push(format!("    {}:", remedy.description));
        lines.push(format!("      {}", remedy.command));
    }
    lines
}

fn format_event(event: &TraceEvent) -> String {
    let at = event
        .at_ms
        .map_or_else(|| "(time unknown)".to_owned(), time);
    let mut line = format!("    {at:20}  {}", event.kind.to_string().replace('_', "-"));
    line.extend(event.attempt.map(|attempt| format!(", attempt {attempt}")));
    line.extend(event.error_class.iter().map(|class| format!(", {class}")));
    let error = event
        .error
        .as_deref()
        .and_then(|error| error.lines().last());
    line.extend(error.map(|error| format!(": {error}")));
    line
}

fn time(time_ms: u64) -> String {
    format_time(time_ms / 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_flags_follow_the_name_of_the_command() {
        let flags = ["--profile=p", "--http=h"].map(String::from);
        for (command, expected) in [
            (
                "corelog trace -- -t",
                "corelog trace --profile=p --http=h -- -t",
            ),
            (
                "corelog group describe 'a  b'",
                "corelog group describe --profile=p --http=h 'a  b'",
            ),
            (
                "corelog transaction list",
                "corelog transaction list --profile=p",
            ),
        ] {
            assert_eq!(with_flags(command, &flags), expected);
        }
    }
}

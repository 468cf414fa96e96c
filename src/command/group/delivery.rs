//! `group paused|skip|skip-matching`.

use std::iter::from_fn;

use clap::Args;
use corelog_api::share::{
    ErrorClass, PausedKey, PausedQuery, SkipMatchingRequest, SkipRequest, SkippedMessage,
    SourcePosition,
};
use corelog_api::{Field, Verbatim, operations};
use corelog_client::admin::{AdminClient, AdminError};

use super::SubscriptionFilter;
use crate::command::confirmation::Confirmation;
use crate::command::dlq::parse_time;
use crate::command::http_client::{ConnectionArguments, flatten_pages, items};
use crate::failure::Failure;
use crate::output::Output;
use crate::schemas::{Decoded, Key, SchemaDecoder, WithDecoded, decoded_text};
use crate::table::{Cell, Severity, cell, error_cell, time_cell};
use crate::units::{counted, format_time, one_of};

const PAUSED_HEADER: [&str; 8] = [
    "KEY",
    "PARTITION",
    "OFFSET",
    "ATTEMPTS",
    "WAITING",
    "SINCE",
    "RETRY",
    "ERROR",
];

/// A group and one of its topics.
#[derive(Args, Debug)]
pub struct SubscriptionArguments {
    /// Group id.
    pub group: String,
    /// The topic that the group consumes.
    #[arg(short, long)]
    pub topic: String,
    #[command(flatten)]
    pub connection: ConnectionArguments,
}

/// Arguments of `skip`.
#[derive(Args, Debug)]
#[group(id = "target", required = true, multiple = true, args = ["key", "key_base64", "partition"])]
pub struct SkipArguments {
    /// The paused key.
    #[arg(short, long)]
    key: Option<String>,
    /// The paused key in base64, if it is not text.
    #[arg(long, conflicts_with = "key")]
    key_base64: Option<String>,
    /// The paused partition, or the partition of the key.
    #[arg(short, long)]
    partition: Option<u32>,
    /// Skip the message only if it has this offset. The offset of a delayed message cancels it.
    #[arg(long)]
    offset: Option<u64>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    subscription: SubscriptionArguments,
}

/// Arguments of `skip-matching`.
#[derive(Args, Debug)]
#[group(id = "filter", required = true, multiple = true)]
#[group(args = ["all", "key_prefix", "error_class", "error_contains", "from", "to", "partition"])]
pub struct SkipMatchingArguments {
    /// List the matching keys without skipping them.
    #[arg(long)]
    dry_run: bool,
    /// Match every key, unless another filter excludes it.
    #[arg(long)]
    all: bool,
    /// Only keys that start with this text.
    #[arg(long, value_name = "TEXT")]
    key_prefix: Option<String>,
    /// Only this class of the last error.
    #[arg(long, value_parser = one_of::<ErrorClass>(&["transient", "permanent", "lease_expired"]))]
    error_class: Option<ErrorClass>,
    /// Only errors that have this text in their first 128 bytes.
    #[arg(long, value_name = "TEXT")]
    error_contains: Option<String>,
    /// Only keys that are blocked from this time on: an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<u64>,
    /// Only keys that were blocked before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<u64>,
    /// Only this partition.
    #[arg(short, long)]
    partition: Option<u32>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    subscription: SubscriptionArguments,
}

/// Lists the keys and partitions that wait for a failed or delayed message.
pub fn paused(subscriptions: &SubscriptionFilter, output: &Output) -> Result<(), Failure> {
    let brokers = subscriptions.discover()?;
    let decoder = &SchemaDecoder::new(brokers.clone());
    let list = |group: &str, topic: &str| {
        let listing = operations::list_paused_keys(group, &PausedQuery::of(topic));
        let topic = topic.to_owned();
        let decode =
            move |entry: Verbatim<PausedKey>| decoder.attach_key(&topic, &key_of(&entry), entry);
        Ok(items(&brokers, listing).map(move |entry| entry.map(&decode)))
    };
    let row = |entry: &WithDecoded<Verbatim<PausedKey>>| {
        paused_row(entry, entry.message_key_decoded.as_ref())
    };
    subscriptions.print(&brokers, output, list, PAUSED_HEADER, row)
}

fn key_of(entry: &PausedKey) -> Key {
    let text = entry.message_key.as_ref().and_then(Option::as_deref);
    Key::new(text, entry.message_key_base64.as_deref())
}

/// Why a listed key waits. The command line knows only the HTTP API, so it cannot use the engine's type of this name.
enum KeyState<'a> {
    Retrying {
        due_ms: u64,
    },
    DeadLettered,
    Delayed {
        due_ms: u64,
    },
    Held {
        waits_for: &'a SourcePosition,
        due_ms: Option<u64>,
    },
    Lost {
        messages: u64,
    },
}

fn state_of(entry: &PausedKey) -> KeyState<'_> {
    match (&entry.waits_for, entry.retry_at_ms) {
        (Some(waits_for), due_ms) => KeyState::Held { waits_for, due_ms },
        (None, _) if entry.lost > 0 => KeyState::Lost {
            messages: entry.lost,
        },
        (None, None) => KeyState::DeadLettered,
        (None, Some(due_ms)) if entry.error_class.is_none() => KeyState::Delayed { due_ms },
        (None, Some(due_ms)) => KeyState::Retrying { due_ms },
    }
}

fn paused_row(entry: &PausedKey, decoded: Option<&Decoded>) -> [Cell; 8] {
    let key = entry.message_key.as_ref().and_then(Option::as_deref);
    let bad = |text| cell(text).with_severity(Severity::Bad);
    let (retry, error) = match state_of(entry) {
        KeyState::Retrying { due_ms } => (time_cell(due_ms), error_cell(&entry.error)),
        KeyState::DeadLettered => (bad("dead-lettered"), error_cell(&entry.error)),
        KeyState::Delayed { due_ms } => (time_cell(due_ms), cell("(delayed)")),
        KeyState::Held { waits_for, due_ms } => {
            let SourcePosition { partition, offset } = waits_for;
            let delay =
                |due_ms: u64| cell(format!("(delayed until {})", format_time(due_ms / 1_000)));
            (
                cell(format!("held for partition {partition} offset {offset}")),
                due_ms.map_or_else(|| error_cell(""), delay),
            )
        }
        KeyState::Lost { messages } => (
            bad("after a skip"),
            cell(format!("(gap: {messages} deleted before delivery)")),
        ),
    };
    let base64 = entry.message_key_base64.as_deref();
    [
        cell(decoded_text(decoded, key, base64)),
        cell(entry.partition),
        cell(entry.offset),
        cell(entry.attempts),
        cell(entry.waiting),
        time_cell(entry.since_ms),
        retry,
        error,
    ]
}

/// Gives up the failed or delayed message of a paused key or partition.
pub fn skip(arguments: &SkipArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let brokers = connection.discover()?;
    // The listing needs all partitions, but the skip needs only one.
    let listing = operations::list_paused_keys(group, &PausedQuery::of(topic));
    let scan = |_: Option<&str>| {
        let pages = brokers.pages(listing.clone()).map_while(Result::ok);
        let keys = pages.map(|page| Vec::from_iter(page.paused.iter().map(key_of)));
        keys.filter(|keys| !keys.is_empty()).map(Ok)
    };
    let typed = Key::new(arguments.key.as_deref(), arguments.key_base64.as_deref());
    let key = Key::only(SchemaDecoder::new(brokers.clone()).stored_keys(topic, typed, scan)?)?;
    let field = |key: &Option<String>| key.clone().map_or(Field::Absent, Field::from);
    let request = SkipRequest {
        topic: topic.clone(),
        message_key: field(&key.text),
        message_key_base64: field(&key.base64),
        partition: arguments.partition,
        offset: arguments.offset,
    };
    let blocking = match arguments.offset {
        Some(_) => None,
        None => find_blocking_message(items(&brokers, listing), &key, arguments.partition),
    };
    arguments.confirmation.ask(|| {
        let what = match blocking.or(arguments.partition.zip(arguments.offset)) {
            Some((partition, offset)) => format!("offset {offset} in partition {partition}"),
            None => String::from("what blocks this key or partition"),
        };
        Ok(Some(describe_skip(&what, &arguments.subscription)))
    })?;
    let located = match blocking {
        Some(message) => skip_located(&brokers, group, &request, message)?,
        None => None,
    };
    let send = || brokers.list(operations::skip_key(group, &request));
    let messages = match located {
        Some(messages) => messages,
        None if request.offset.is_some() => send()?,
        None => send().map_err(skip_failure)?,
    };
    for skipped in messages {
        output.result(&skipped, |skipped| {
            format!(
                "skipped {topic}/{} offset {}",
                skipped.partition, skipped.offset
            )
        })?;
    }
    Ok(())
}

fn describe_skip(what: &str, subscription: &SubscriptionArguments) -> String {
    let SubscriptionArguments { group, topic, .. } = subscription;
    format!("group {group} gives up {what} of topic {topic}, which cannot be undone")
}

/// The partition and the offset of the message to skip, if `key` and `partition` match one paused key of a complete listing.
fn find_blocking_message(
    paused: impl Iterator<Item = Result<Verbatim<PausedKey>, AdminError>>,
    key: &Key,
    partition: Option<u32>,
) -> Option<(u32, u64)> {
    let has_key = *key != Key::default();
    let mut found = None;
    for entry in paused {
        let entry = entry.ok()?;
        if (has_key && *key != key_of(&entry))
            || partition.is_some_and(|partition| partition != entry.partition)
        {
            continue;
        }
        match (state_of(&entry), found) {
            (KeyState::Held { .. }, _) => {}
            (_, None) => found = Some((entry.partition, entry.offset)),
            // The dead letter of a key precedes its gaps.
            (KeyState::Lost { .. }, Some((first, _))) if has_key && first == entry.partition => {}
            (_, Some(_)) => return None,
        }
    }
    found
}

/// Skips a message by its offset, which makes the request repeatable during a failover. Returns `None` if the cluster accepts
/// no offsets, because its upgrade is not finalized.
fn skip_located(
    brokers: &AdminClient,
    group: &str,
    request: &SkipRequest<'_>,
    (partition, offset): (u32, u64),
) -> Result<Option<Vec<Verbatim<SkippedMessage>>>, Failure> {
    let request = SkipRequest {
        partition: Some(partition),
        offset: Some(offset),
        ..request.clone()
    };
    match brokers.list(operations::skip_key(group, &request)) {
        Err(AdminError::Rejected(problem)) if problem.kind == "unsupported_version" => Ok(None),
        Err(AdminError::Rejected(problem)) if problem.kind == "not_paused" => {
            Err(Failure::new(format!(
                "partition {partition} offset {offset} blocks no matching key now, possibly because an interrupted attempt has skipped it; check `corelog group paused` before you repeat the command"
            )))
        }
        Err(error) if may_be_applied(&error) => Err(Failure::new(format!(
            "{error}; the message may have been skipped, so repeat the command only with --partition {partition} --offset {offset}"
        ))),
        result => Ok(Some(result?)),
    }
}

fn may_be_applied(error: &AdminError) -> bool {
    match error {
        AdminError::Connection { .. } | AdminError::InvalidResponse(_) => true,
        AdminError::Rejected(problem) => problem.status >= 500,
        _ => false,
    }
}

fn skip_failure(error: AdminError) -> Failure {
    if !may_be_applied(&error) {
        return error.into();
    }
    Failure::new(format!(
        "{error}; the message may have been skipped, so check `corelog group paused` before you repeat the command, or name the message with --partition and --offset, which also waits for a failover"
    ))
}

/// Gives up the matching dead letters of paused keys, and lists those keys.
pub fn skip_matching(arguments: &SkipMatchingArguments, output: &Output) -> Result<(), Failure> {
    let SubscriptionArguments {
        group,
        topic,
        connection,
    } = &arguments.subscription;
    let request = SkipMatchingRequest {
        topic: topic.clone(),
        partition: arguments.partition,
        key_prefix: arguments.key_prefix.clone(),
        error_class: arguments.error_class,
        error_contains: arguments.error_contains.clone(),
        from_ms: arguments.from,
        to_ms: arguments.to,
        dry_run: arguments.dry_run,
        page_token: None,
    };
    let brokers = connection.discover()?;
    if !request.dry_run {
        let dry_run = SkipMatchingRequest {
            dry_run: true,
            ..request.clone()
        };
        arguments.confirmation.ask(|| {
            let mut keys = skip_pages(&brokers, group, dry_run);
            let count = keys.try_fold(0_usize, |count, key| key.map(|_| count + 1))?;
            let what = counted(count, "dead letter");
            Ok((count > 0).then(|| describe_skip(&what, &arguments.subscription)))
        })?;
    }
    let keys = skip_pages(&brokers, group, request);
    let count = output.stream(keys, PAUSED_HEADER, |entry| paused_row(entry, None))?;
    let verb = if arguments.dry_run {
        "dry run: would skip"
    } else {
        "skipped"
    };
    output.note(&format!("{verb} {}", counted(count, "message")));
    Ok(())
}

/// Skips one page at a time, and yields the keys that were skipped, or that would be in a dry run.
fn skip_pages(
    brokers: &AdminClient,
    group: &str,
    first: SkipMatchingRequest,
) -> impl Iterator<Item = Result<PausedKey, Failure>> {
    let mut next = Some(first);
    let mut has_skipped = false;
    flatten_pages(from_fn(move || {
        let mut request = next.take()?;
        let response = brokers.call(&operations::skip_matching_keys(group, &request));
        Some(match response {
            Ok(page) => {
                has_skipped |= !page.paused.is_empty();
                request.page_token = page.next_page_token;
                next = request.page_token.is_some().then_some(request);
                Ok(page.paused)
            }
            Err(error) if !request.dry_run && (may_be_applied(&error) || has_skipped) => {
                Err(Failure::new(format!(
                    "{error}; some messages may have been skipped, so check the remaining ones with --dry-run"
                )))
            }
            Err(error) => Err(error.into()),
        })
    }))
}

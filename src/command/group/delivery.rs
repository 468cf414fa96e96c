//! `group paused|skip|skip-matching`.

use std::collections::VecDeque;
use std::iter::from_fn;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use corelog_api::share::{
    ErrorClass, KeyState, PausedKey, PausedQuery, SkipMatchingRequest, SkipRequest, SkippedMessage,
    SourcePosition,
};
use corelog_api::{Field, PAGE_SIZE_DEFAULT, Verbatim, operations};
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

/// The length to which the list of paused keys truncates a key, in bytes.
const LISTED_KEY_BYTES_MAX: usize = 256;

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

fn state_of(entry: &PausedKey) -> Option<KeyState> {
    entry.state.as_ref()?.known()
}

fn position_of(entry: &PausedKey) -> SourcePosition {
    SourcePosition {
        partition: entry.partition,
        offset: entry.offset,
    }
}

fn paused_row(entry: &PausedKey, decoded: Option<&Decoded>) -> [Cell; 8] {
    let key = entry.message_key.as_ref().and_then(Option::as_deref);
    let bad = |text| cell(text).with_severity(Severity::Bad);
    let due = || entry.retry_at_ms.map_or_else(|| error_cell(""), time_cell);
    let (retry, error) = match (state_of(entry), &entry.waits_for) {
        (_, Some(SourcePosition { partition, offset })) => {
            let delay =
                |due_ms: u64| cell(format!("(delayed until {})", format_time(due_ms / 1_000)));
            (
                cell(format!("held for partition {partition} offset {offset}")),
                entry.retry_at_ms.map_or_else(|| error_cell(""), delay),
            )
        }
        (Some(KeyState::DeadLettered), _) => (bad("dead-lettered"), error_cell(&entry.error)),
        (Some(KeyState::Redriven), _) => (cell("redriven"), error_cell(&entry.error)),
        (Some(KeyState::Leased), _) => (cell("leased"), error_cell(&entry.error)),
        (Some(KeyState::Delayed), _) => (due(), cell("(delayed)")),
        (Some(KeyState::Deferred), _) => (due(), cell("(delayed by a worker)")),
        (Some(KeyState::Lost), _) => (
            bad("after a skip"),
            cell(format!("(gap: {} deleted before delivery)", entry.lost)),
        ),
        (Some(KeyState::Retrying | KeyState::Held) | None, _) => (due(), error_cell(&entry.error)),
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
    let mut request = SkipRequest {
        topic: topic.clone(),
        message_key: field(&key.text),
        message_key_base64: field(&key.base64),
        partition: arguments.partition,
        offset: arguments.offset,
        lost: None,
    };
    let find = || find_blocking_message(items(&brokers, listing.clone()), &key, arguments);
    let blocking = arguments.offset.is_none().then(find);
    arguments.confirmation.ask(|| {
        let what = match (blocking.clone().unwrap_or_else(find), arguments.offset) {
            (Ok(entry), _) => {
                request.lost = Some(entry.lost).filter(|lost| *lost > 0);
                describe_blocker(&entry)
            }
            // A delayed message that blocks nothing is not listed.
            (Err(_), Some(offset)) => match arguments.partition {
                Some(partition) => format!("the message at offset {offset} in partition {partition}"),
                None => format!("the message of this key at offset {offset}"),
            },
            // Without an offset, the answer would apply to whatever blocks the key by then.
            (Err(reason), None) => {
                return Err(Failure::new(format!(
                    "{reason}, so nothing was skipped; check `corelog group paused`, and name the message with --partition and --offset"
                )));
            }
        };
        Ok(Some(describe_skip(&what, &arguments.subscription)))
    })?;
    let send = || brokers.list(operations::skip_key(group, &request));
    let messages = match blocking {
        Some(Ok(entry)) => skip_located(&brokers, group, &request, &position_of(&entry))?,
        Some(Err(_)) => send().map_err(skip_failure)?,
        None => send()?,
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

/// What a skip of `entry` gives up, with its position.
fn describe_blocker(entry: &PausedKey) -> String {
    let what = match (state_of(entry), entry.retry_at_ms) {
        (Some(KeyState::Lost), _) => counted(entry.lost, "lost message"),
        (Some(KeyState::DeadLettered), _) => String::from("the dead letter"),
        (Some(KeyState::Retrying), _) => String::from("the failed message that waits for a retry"),
        (Some(KeyState::Redriven), _) => String::from("the redriven message"),
        (Some(KeyState::Delayed | KeyState::Deferred), Some(due_ms)) => {
            format!(
                "the message that is delayed until {}",
                format_time(due_ms / 1_000)
            )
        }
        _ => String::from("the message"),
    };
    format!(
        "{what} at offset {} in partition {}",
        entry.offset, entry.partition
    )
}

/// Whether `entry` lists `key`. A listing truncates long keys, which can turn text into base64.
fn lists_key(entry: &PausedKey, key: &Key) -> bool {
    let listed_bytes = |key: &Key| {
        let mut bytes = match (&key.text, &key.base64) {
            (Some(text), _) => text.clone().into_bytes(),
            (None, base64) => STANDARD.decode(base64.as_ref()?).ok()?,
        };
        bytes.truncate(LISTED_KEY_BYTES_MAX);
        Some(bytes)
    };
    listed_bytes(&key_of(entry)) == listed_bytes(key)
}

/// The one paused key of a complete listing that `key` and the position in `arguments` select, or why there is none.
fn find_blocking_message(
    paused: impl Iterator<Item = Result<Verbatim<PausedKey>, AdminError>>,
    key: &Key,
    arguments: &SkipArguments,
) -> Result<PausedKey, String> {
    let has_key = *key != Key::default();
    let mut found: Option<PausedKey> = None;
    let mut is_ambiguous = false;
    for entry in paused {
        let entry = entry.map_err(|error| format!("failed to list the paused keys: {error}"))?;
        if (has_key && !lists_key(&entry, key))
            || arguments
                .partition
                .is_some_and(|partition| partition != entry.partition)
            || arguments
                .offset
                .is_some_and(|offset| offset != entry.offset)
        {
            continue;
        }
        let is_own_gap = |entry: &PausedKey| !has_key && entry.lost > 0 && key_of(entry) == *key;
        match (state_of(&entry), &found) {
            (Some(KeyState::Held), _) => {}
            // Without a key, a skip passes the gap of the partition before anything else.
            _ if is_own_gap(&entry) => return Ok(PausedKey::clone(&entry)),
            (_, None) => found = Some(PausedKey::clone(&entry)),
            // The dead letter of a key precedes its gaps.
            (Some(KeyState::Lost), Some(first))
                if has_key && first.partition == entry.partition => {}
            (_, Some(_)) => is_ambiguous = true,
        }
    }
    match found {
        Some(_) if is_ambiguous => Err(String::from("several paused keys match")),
        Some(entry) => Ok(entry),
        None => Err(String::from("no matching key or partition is paused")),
    }
}

/// Skips a message by its offset, which makes the request repeatable during a failover.
fn skip_located(
    brokers: &AdminClient,
    group: &str,
    request: &SkipRequest<'_>,
    &SourcePosition { partition, offset }: &SourcePosition,
) -> Result<Vec<Verbatim<SkippedMessage>>, Failure> {
    let request = SkipRequest {
        partition: Some(partition),
        offset: Some(offset),
        ..request.clone()
    };
    match brokers.list(operations::skip_key(group, &request)) {
        Err(AdminError::Rejected(problem))
            if problem.kind == "not_paused" && request.lost.is_none() =>
        {
            Err(Failure::new(format!(
                "partition {partition} offset {offset} blocks no matching key now, possibly because an interrupted attempt has skipped it; check `corelog group paused` before you repeat the command"
            )))
        }
        Err(error) if may_be_applied(&error) => Err(Failure::new(format!(
            "{error}; the message may have been skipped, so repeat the command only with --partition {partition} --offset {offset}"
        ))),
        result => Ok(result?),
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
        only: None,
        dry_run: arguments.dry_run,
        page_token: None,
    };
    let brokers = connection.discover()?;
    let mut requests = vec![request.clone()];
    if !request.dry_run {
        let dry_run = SkipMatchingRequest {
            dry_run: true,
            ..request.clone()
        };
        arguments.confirmation.ask(|| {
            let listed = skip_pages(&brokers, group, vec![dry_run]);
            let positions: Vec<_> = listed
                .map(|key| key.map(|key| position_of(&key)))
                .collect::<Result<_, _>>()?;
            // The answer covers no key that is paused meanwhile.
            let confirmed =
                positions
                    .chunks(PAGE_SIZE_DEFAULT)
                    .map(|positions| SkipMatchingRequest {
                        only: Some(positions.iter().cloned().collect()),
                        ..request.clone()
                    });
            requests = confirmed.collect();
            let what = counted(positions.len(), "dead letter");
            Ok((!positions.is_empty()).then(|| describe_skip(&what, &arguments.subscription)))
        })?;
    }
    let keys = skip_pages(&brokers, group, requests);
    let count = output.stream(keys, PAUSED_HEADER, |entry| paused_row(entry, None))?;
    let verb = if arguments.dry_run {
        "dry run: would skip"
    } else {
        "skipped"
    };
    output.note(&format!("{verb} {}", counted(count, "message")));
    Ok(())
}

/// Sends all pages of each request, and yields the keys that were skipped, or that would be in a dry run.
fn skip_pages(
    brokers: &AdminClient,
    group: &str,
    requests: Vec<SkipMatchingRequest>,
) -> impl Iterator<Item = Result<PausedKey, Failure>> {
    let mut remaining = VecDeque::from(requests);
    let mut has_skipped = false;
    flatten_pages(from_fn(move || {
        let mut request = remaining.pop_front()?;
        let response = brokers.call(&operations::skip_matching_keys(group, &request));
        if response.is_err() {
            remaining.clear();
        }
        Some(match response {
            Ok(page) => {
                has_skipped |= !page.paused.is_empty();
                request.page_token = page.next_page_token;
                if request.page_token.is_some() {
                    remaining.push_front(request);
                }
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

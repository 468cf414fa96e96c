//! `POST /v1/topics/{topic}/messages:trace`. A page is a page of a search, with the verdicts for its messages.
//!
//! If a key has unfinished messages, one search reads from the oldest of them on, and a second one reads the rest.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use corelog_api::messages::{MessageFilter, MessageTransaction};
use corelog_api::search::{SearchRequest, SearchScope};
use corelog_api::trace::{self as api, TraceEventKind};
use corelog_batch::headers;
use corelog_engine::ids::{PartitionId, PartitionIndex};
use corelog_engine::metadata::Topic;
use corelog_engine::share::SourcePosition;
use corelog_engine::shell::{ShellCommand, quote};
use corelog_engine::trace::{Event, Remedy, Subject, Verdict};
use minicbor::{Decode, Encode};

use super::body::BASE64;
use super::enums::{ToApi, ToEngine};
use super::fetch::validate_offset;
use super::messages::Message;
use super::search::{Part, Search, SearchPage, validate_search};
use super::{HttpResponse, Problem};
use crate::operations::trace::{GroupVerdicts, Trace, TraceMemory, TraceQuery};

/// Maximum number of stored messages in a page.
const PAGE_MESSAGES_MAX: u32 = 50;

/// A longer key is left out of commands, which would repeat it for each group.
const COMMAND_KEY_BYTES_MAX: usize = 512;

/// Maximum size of a cursor before its base64 encoding. One that would be larger forgets the dead letters.
const CURSOR_BYTES_MAX: usize = 32 << 10;

/// A validated request for one page.
#[derive(Debug)]
pub struct TraceRequest {
    search: Search,
    /// What the earlier pages have found out.
    pub memory: TraceMemory,
    pass: Pass,
    group: Option<String>,
    is_first_page: bool,
}

/// Which of the two searches a page belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
enum Pass {
    /// The only one, unless the key has unfinished messages.
    #[default]
    #[n(0)]
    First,
    #[n(1)]
    Earlier,
}

#[derive(Debug, Default, Encode, Decode)]
struct Cursor {
    #[n(0)]
    pass: Pass,
    /// `None` at the start of a pass.
    #[n(1)]
    search: Option<String>,
    #[n(2)]
    memory: TraceMemory,
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let text = Some(text).filter(|text| text.len() <= CURSOR_BYTES_MAX.div_ceil(3) * 4)?;
        minicbor::decode(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
    }

    fn into_text(mut self) -> String {
        let mut bytes = corelog_engine::encoding::encode(&self, 0);
        if bytes.len() > CURSOR_BYTES_MAX {
            self.memory.dead_letters.clear();
            bytes = corelog_engine::encoding::encode(&self, 0);
        }
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

/// Performs the validation that does not depend on the topic.
///
/// # Errors
/// 400 unless the body selects messages in exactly one way, or if it is not a valid search.
pub fn validate_trace(body: api::TraceRequest) -> Result<TraceRequest, Problem> {
    let texts = [
        &body.message_key,
        &body.message_key_base64,
        &body.message_id,
    ];
    if texts.into_iter().flatten().count() + usize::from(body.offset.is_some()) != 1 {
        return Err(Problem::invalid(
            "specify exactly one of message_key, message_key_base64, message_id and offset",
        ));
    }
    if body.offset.is_some() && body.partition.is_none() {
        return Err(Problem::invalid("offset requires partition"));
    }
    let is_first_page = body.cursor.is_none();
    let cursor = match &body.cursor {
        Some(text) => Cursor::parse(text).ok_or_else(|| {
            Problem::invalid(
                "the cursor is not from a trace; repeat the previous request with its next_cursor",
            )
        })?,
        None => Cursor::default(),
    };
    let search = SearchRequest {
        filter: Some(MessageFilter {
            message_key: body.message_key,
            message_key_base64: body.message_key_base64,
            message_id: body.message_id,
            from_ms: body.from_ms,
            to_ms: body.to_ms,
            ..MessageFilter::default()
        }),
        partitions: body.partition.map(|partition| vec![partition]),
        all_partitions: body.all_partitions,
        max_messages: Some(PAGE_MESSAGES_MAX),
        cursor: cursor.search,
        ..SearchRequest::default()
    };
    let mut search = validate_search(search)?;
    search.offset = body.offset.map(validate_offset).transpose()?;
    Ok(TraceRequest {
        search,
        memory: cursor.memory,
        pass: cursor.pass,
        group: body.group,
        is_first_page,
    })
}

impl TraceRequest {
    /// The search that finds the page's messages, as far as the topic still has them.
    pub fn search(&self, memory: &TraceMemory) -> Search {
        let offsets = memory.unfinished_from.clone();
        let mut search = self.search.clone();
        search.part = match self.pass {
            Pass::First if offsets.is_empty() => Part::Whole,
            Pass::First => Part::From(offsets),
            Pass::Earlier => Part::Below(offsets),
        };
        search
    }

    /// The request for the service layer.
    ///
    /// # Errors
    /// 404 for a partition that does not exist.
    pub fn query(&self, topic: &Topic) -> Result<TraceQuery, Problem> {
        let (scope, partitions) = self.search.scope(topic)?;
        let filter = &self.search.filter;
        let derived = if scope == SearchScope::MessageId {
            filter.position
        } else {
            None
        };
        let partitions = partitions.into_iter().map(|index| PartitionId {
            topic: topic.id,
            partition: PartitionIndex(index),
        });
        Ok(TraceQuery {
            topic: topic.name.clone(),
            source: topic.id,
            partitions: partitions.collect(),
            key: filter.key.clone(),
            message_id: filter.message_id.clone(),
            offset: self.search.offset.or(derived.map(|(_, offset)| offset)),
            from_ms: filter.from_ms,
            to_ms: filter.to_ms,
            group: self.group.clone(),
            is_first_page: self.is_first_page,
        })
    }
}

/// The part of a found message that a trace needs. It does not keep the batch in memory.
pub fn subject(message: Message) -> Subject {
    let deliver_at = headers::last(message.headers.refs(), headers::DELIVER_AT);
    Subject {
        position: SourcePosition {
            partition: message.partition,
            offset: message.offset,
        },
        timestamp_ms: message.timestamp_ms,
        key: message.key.as_deref().map(Bytes::copy_from_slice),
        deliver_at_ms: deliver_at.and_then(headers::number),
        id: message.message_id,
        transaction: message.transaction.map(MessageTransaction::to_engine),
        is_unstable: message.transaction == Some(MessageTransaction::Undecided),
        is_removed: false,
    }
}

/// Builds the response. The messages of `page` are ignored.
pub fn trace_response(
    topic: &str,
    request: &TraceRequest,
    trace: Trace,
    mut page: SearchPage,
) -> HttpResponse {
    let has_two_passes = !trace.memory.unfinished_from.is_empty();
    if has_two_passes {
        let before = if request.pass == Pass::Earlier { 50 } else { 0 };
        page.progress.percent = before + page.progress.percent / 2;
    }
    let next_pass = match (&page.next_cursor, request.pass) {
        (Some(_), pass) => Some(pass),
        (None, Pass::First) if has_two_passes => Some(Pass::Earlier),
        (None, _) => None,
    };
    let next_cursor = next_pass.map(|pass| Cursor {
        pass,
        search: page.next_cursor,
        memory: trace.memory,
    });
    let message = |(index, subject): (usize, &Subject)| {
        let key = subject.key.as_deref();
        let text = key.and_then(|key| str::from_utf8(key).ok());
        let groups = trace.groups.iter().filter_map(|group| {
            Some(group_view(
                topic,
                subject,
                group,
                group.verdicts.get(index)?,
            ))
        });
        api::TracedMessage {
            partition: subject.position.partition.get(),
            offset: subject.position.offset.get(),
            timestamp_ms: subject.timestamp_ms,
            message_id: subject.id.clone(),
            message_key: text.map(str::to_owned),
            message_key_base64: if text.is_none() {
                key.map(|key| BASE64.encode(key))
            } else {
                None
            },
            transaction: subject.transaction.map(ToApi::to_api),
            removed: subject.is_removed,
            groups: groups.collect(),
        }
    };
    let skipped = page
        .errors
        .iter()
        .filter_map(|skip| skip.error.detail.as_deref());
    let skipped = skipped.map(|detail| format!("The search {detail}."));
    let response = api::TracePage {
        messages: trace.subjects.iter().enumerate().map(message).collect(),
        notes: skipped.chain(trace.notes).collect(),
        next_cursor: next_cursor.map(Cursor::into_text),
        scope: page.scope,
        progress: page.progress,
    };
    HttpResponse::json(200, &response)
}

fn group_view(
    topic: &str,
    subject: &Subject,
    group: &GroupVerdicts,
    verdict: &Verdict,
) -> api::GroupTrace {
    let remedy = |remedy: &Remedy| remedy_view(*remedy, topic, &group.group, subject);
    api::GroupTrace {
        group: group.group.clone(),
        share: group.is_share,
        state: verdict.state.to_api(),
        detail: verdict.detail.clone(),
        attempts: verdict.attempts,
        until_ms: verdict.until_ms,
        blocked_by: verdict
            .blocked_by
            .map(|position| corelog_api::share::SourcePosition {
                partition: position.partition.get(),
                offset: position.offset.get(),
            }),
        events: verdict.events.iter().map(event_view).collect(),
        remedies: verdict.remedies.iter().map(remedy).collect(),
    }
}

fn event_view(event: &Event) -> api::TraceEvent {
    let plain = |kind: TraceEventKind, at_ms| api::TraceEvent {
        kind: kind.into(),
        at_ms,
        attempt: None,
        error_class: None,
        error: None,
    };
    match event {
        Event::Delivered { attempt, at_ms } => api::TraceEvent {
            attempt: Some(*attempt),
            ..plain(TraceEventKind::Delivered, Some(*at_ms))
        },
        Event::Failed(failure) => api::TraceEvent {
            kind: TraceEventKind::Failed.into(),
            at_ms: Some(failure.at_ms).filter(|at_ms| *at_ms > 0),
            attempt: Some(failure.attempt),
            error_class: Some(failure.class.to_api()),
            error: Some(failure.error.clone()),
        },
        Event::DeadLettered(at_ms) => plain(TraceEventKind::DeadLettered, *at_ms),
        Event::Redriven(at_ms) => plain(TraceEventKind::Redriven, *at_ms),
    }
}

fn remedy_view(remedy: Remedy, topic: &str, group: &str, subject: &Subject) -> api::TraceRemedy {
    let partition = subject.position.partition;
    let on_topic = |name| {
        ShellCommand::new(name)
            .operand(group)
            .option("topic", topic)
    };
    let select = |name, offset| {
        on_topic(name)
            .option("partition", partition)
            .option("offset", offset)
    };
    let (description, command) = match remedy {
        Remedy::Redrive(offset) => (
            format!("Deliver offset {offset} again, once the cause is fixed"),
            select("dlq redrive", offset),
        ),
        Remedy::RedriveToShadow(offset) => (
            "Deliver it to a separate share group".to_owned(),
            select("dlq redrive", offset).option("shadow-group", format!("{group}.shadow")),
        ),
        Remedy::RetryKey if let Some((name, key)) = subject.key.as_deref().and_then(key_option) => {
            (
                "Retry its key now".to_owned(),
                on_topic("group retry").option(name, key),
            )
        }
        Remedy::RetryKey | Remedy::RetryPartition => (
            "Retry the messages of its partition now".to_owned(),
            on_topic("group retry").option("partition", partition),
        ),
        Remedy::SkipKey(offset) => match subject.key.as_deref().and_then(key_option) {
            Some((name, key)) => (
                format!("Give up offset {offset} for good"),
                select("group skip", offset).option(name, key),
            ),
            None => ("Find the key to skip".to_owned(), on_topic("group paused")),
        },
        Remedy::SkipPartition(offset) => (
            format!("Give up offset {offset} for good"),
            select("group skip", offset),
        ),
        Remedy::Trace(SourcePosition { partition, offset }) => (
            "Trace the message that it waits for".to_owned(),
            ShellCommand::new("trace")
                .operand(topic)
                .option("partition", partition)
                .option("offset", offset)
                .option("group", group),
        ),
        Remedy::ListDeadLetters => (
            "Search all dead letters".to_owned(),
            select("dlq list", subject.position.offset),
        ),
        Remedy::CheckDeadLetterTopic => (
            "Check how many dead letters wait, and the possible causes".to_owned(),
            on_topic("dlq list"),
        ),
        Remedy::DescribeGroup => (
            "Check the members, the lag and the stalls".to_owned(),
            ShellCommand::new("group describe").operand(group),
        ),
        Remedy::ListTransactions => (
            "Find the open transaction".to_owned(),
            ShellCommand::new("transaction list"),
        ),
    };
    api::TraceRemedy {
        description,
        command: command.to_string(),
    }
}

/// The option that selects `key`, and its value.
fn key_option(key: &[u8]) -> Option<(&'static str, String)> {
    (key.len() <= COMMAND_KEY_BYTES_MAX).then(|| match str::from_utf8(key) {
        Ok(text) if text.is_ascii() && quote(text) == text => ("key", text.to_owned()),
        _ => ("key-base64", BASE64.encode(key)),
    })
}

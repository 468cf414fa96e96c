//! `POST /v1/groups/{group}/messages:fetch`, and `POST /v1/topics/{topic}/messages:read`.
//!
//! A fetch has three modes:
//!
//! - **With `lease_ms`**: leases single messages for a share group; see [`super::share`].
//! - **Without membership**: reads all partitions of the requested topics. Each partition starts at
//!   its `positions` entry, otherwise at the group's committed offset, otherwise at `from`
//!   (`earliest` by default, or `latest`). Partitions are not assigned, so two consumers in the
//!   same group receive the same messages.
//! - **As a member** (`member_id` and `generation` from `members:join`): reads the member's
//!   assigned partitions, restricted to the requested topics if there are any. A stale generation
//!   is rejected. The shard obtains the assignment with an empty sync request, which validates the
//!   generation and counts as a heartbeat.
//!
//! A fetch does not commit offsets; `offsets:commit` does. Between commits, the client passes the
//! `next_offsets` of each response as the `positions` of the next request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corelog_api::messages as api;
use corelog_api::share::SettleResult;
use corelog_engine::ids::{Generation, Offset, PartitionIndex};
use corelog_engine::limits::{FETCH_WAIT_MS_MAX, TOPIC_NAME_BYTES_MAX};
use corelog_engine::metadata::Isolation;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::MemberFence;
use serde::Serialize;

use super::enums::ToEngine;
use super::filter::Filter;
use super::limits::{
    FETCH_BYTES_DEFAULT, FETCH_BYTES_MAX, FETCH_MESSAGES_DEFAULT, FETCH_MESSAGES_MAX,
};
use super::messages::{Message, MessageReader, Transactions};
use super::problem::{Problem, RetainedRange, all_rejected, item_problem};
use super::response::HttpResponse;
use super::share::{ReceiptOutcome, validate_lease, validate_settlement};

pub use corelog_api::messages::FetchFrom;

/// The approximate size of an entry of `next_offsets` without its topic, in bytes.
const POSITION_JSON_BYTES: usize = 160;

/// Converts the body to a fetch of `topic`.
///
/// # Errors
///
/// 400 if there is no position, and as in [`validate_fetch`].
pub fn validate_read(body: api::ReadRequest, topic: &str) -> Result<FetchRequest, Problem> {
    if body.positions.is_empty() {
        return Err(Problem::invalid("positions must not be empty"));
    }
    let fetch = api::FetchRequest {
        topic: Some(topic.to_owned()),
        positions: body.positions,
        max_messages: body.max_messages,
        max_bytes: body.max_bytes,
        max_wait_ms: body.max_wait_ms,
        isolation: body.isolation,
        envelope: body.envelope,
        ..api::FetchRequest::default()
    };
    Ok(FetchRequest {
        filter: body.filter.map(Filter::new).transpose()?.map(Arc::new),
        ..validate_fetch(fetch)?
    })
}

/// A partition by the name of its topic, which the partitions of a topic share.
pub type TopicPartition = (Arc<str>, PartitionIndex);

/// A validated fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// The requested topics. May be empty for a group member.
    pub topics: BTreeSet<String>,
    /// Explicit start offsets, by topic and partition.
    pub positions: BTreeMap<TopicPartition, Offset>,
    /// The start position for partitions with neither an explicit nor a committed offset, if the request has one.
    pub from: Option<FetchFrom>,
    /// Which records are readable.
    pub isolation: Isolation,
    /// The caller's identity, if it is a group member.
    pub fence: Option<MemberFence>,
    /// Maximum number of messages to return.
    pub messages_max: usize,
    /// Maximum total size of the returned keys, payloads and headers, in bytes.
    pub bytes_max: usize,
    /// Maximum time to wait for the first message, in milliseconds.
    pub wait_ms: u64,
    /// The lease duration, if the group is a share group.
    pub lease_ms: Option<u32>,
    /// The process that holds the leased messages together with those of its other fetches.
    pub worker_id: Option<String>,
    /// The outcomes of earlier deliveries.
    pub settlements: Vec<ReceiptOutcome>,
    /// The most consecutive messages of one ordered key that are leased.
    pub run_max: u32,
    /// Selects the messages of a read without a group.
    pub filter: Option<Arc<Filter>>,
    /// Whether each message is returned with its envelope.
    pub has_envelopes: bool,
    /// Whether the messages of aborted transactions are returned too, and each with the outcome of its transaction. With
    /// `read_uncommitted`, the request must start at or after the last stable offset.
    pub labels_transactions: bool,
}

impl FetchRequest {
    /// Creates a request that reads one message without waiting.
    pub const fn single_message(isolation: Isolation) -> Self {
        Self {
            topics: BTreeSet::new(),
            positions: BTreeMap::new(),
            from: None,
            isolation,
            fence: None,
            messages_max: 1,
            bytes_max: 1,
            wait_ms: 0,
            lease_ms: None,
            worker_id: None,
            settlements: Vec::new(),
            run_max: 1,
            filter: None,
            has_envelopes: false,
            labels_transactions: true,
        }
    }

    /// Creates a reader with this request's limits.
    pub fn reader(&self) -> MessageReader {
        let transactions = match self.isolation {
            _ if !self.labels_transactions => Transactions::Unlabeled,
            Isolation::ReadCommitted => Transactions::Decided,
            Isolation::ReadUncommitted => Transactions::Undecided,
        };
        MessageReader::new(self.messages_max, self.bytes_max)
            .with_transactions(transactions)
            .with_filter(self.filter.clone())
            .with_envelopes(self.has_envelopes)
    }
}

/// Performs the validation that does not depend on broker state.
///
/// # Errors
///
/// 400 if neither a topic nor a member is given, a position is duplicated or refers to a topic
/// that is not requested, or a number is out of range.
pub fn validate_fetch(body: api::FetchRequest) -> Result<FetchRequest, Problem> {
    let fence = member_fence(body.member_id, body.generation, body.instance_id)?;
    let topics = match (body.topic, body.topics) {
        (Some(_), Some(_)) => {
            return Err(Problem::invalid("topic and topics are mutually exclusive"));
        }
        (Some(topic), None) => BTreeSet::from([topic]),
        (None, Some(topics)) => topics.into_iter().collect(),
        (None, None) => BTreeSet::new(),
    };
    if topics.is_empty() && fence.is_none() {
        return Err(Problem::invalid(
            "specify a topic, or the member_id and generation from members:join",
        ));
    }
    if body.lease_ms.is_some() && (fence.is_some() || !body.positions.is_empty()) {
        return Err(Problem::invalid(
            "a fetch with lease_ms takes neither positions nor a member_id",
        ));
    }
    if body.lease_ms.is_some() && body.isolation.is_some() {
        return Err(Problem::invalid(
            "a fetch with lease_ms takes no isolation; set share.isolation.level on the group",
        ));
    }
    let has_envelopes = body.envelope.unwrap_or(false);
    // A share group encodes its deliveries again, so their batches are not the stored ones.
    if body.lease_ms.is_some() && has_envelopes {
        return Err(Problem::invalid(
            "a fetch with lease_ms has no envelopes; read the message by partition and offset with ?envelope=true",
        ));
    }
    if !body.settlements.is_empty() && body.lease_ms.is_none() {
        return Err(Problem::invalid("settlements require lease_ms"));
    }
    let settlements = body.settlements.iter().map(validate_settlement);
    let settlements = settlements.collect::<Result<Vec<_>, _>>()?;
    if (body.worker_id.as_ref()).is_some_and(|id| id.is_empty() || body.lease_ms.is_none()) {
        return Err(Problem::invalid(
            "worker_id must not be empty, and requires lease_ms",
        ));
    }
    if body
        .max_run_length
        .is_some_and(|length| length == 0 || body.lease_ms.is_none())
    {
        return Err(Problem::invalid(
            "max_run_length must be at least 1, and requires lease_ms",
        ));
    }
    let only_topic = if topics.len() == 1 {
        topics.first()
    } else {
        None
    };
    let default_topic = only_topic.map(|name| shared_name(name)).transpose()?;
    let mut positions = BTreeMap::new();
    for position in body.positions {
        let topic = resolve_topic(position.topic, default_topic.as_ref())?;
        if !topics.is_empty() && !topics.contains(&*topic) {
            return Err(Problem::invalid(format!(
                "positions contains topic {topic}, which is not being fetched"
            )));
        }
        let offset = validate_offset(position.offset)?;
        let key = (topic, PartitionIndex(position.partition));
        if positions.contains_key(&key) {
            let (topic, partition) = key;
            return Err(Problem::invalid(format!(
                "duplicate partition {partition} of topic {topic} in positions"
            )));
        }
        positions.insert(key, offset);
    }
    let messages_max = body.max_messages.unwrap_or(FETCH_MESSAGES_DEFAULT);
    let bytes_max = body.max_bytes.unwrap_or(FETCH_BYTES_DEFAULT);
    let wait_ms = body.max_wait_ms.unwrap_or(0);
    // A worker that is full or stopping only settles.
    let only_settles = messages_max == 0 && !settlements.is_empty();
    check_response_limits(if only_settles { 1 } else { messages_max }, bytes_max)?;
    if wait_ms > FETCH_WAIT_MS_MAX {
        return Err(Problem::invalid(format!(
            "max_wait_ms must be between 0 and {FETCH_WAIT_MS_MAX}, got {wait_ms}"
        )));
    }
    Ok(FetchRequest {
        topics,
        positions,
        from: body.from,
        isolation: body
            .isolation
            .map_or(Isolation::ReadCommitted, |level| level.to_engine()),
        fence,
        messages_max: messages_max as usize,
        bytes_max,
        wait_ms,
        lease_ms: body.lease_ms.map(validate_lease).transpose()?,
        worker_id: body.worker_id,
        settlements,
        run_max: body.max_run_length.unwrap_or(1),
        filter: None,
        has_envelopes,
        labels_transactions: false,
    })
}

/// Validates `max_messages` and `max_bytes`.
pub(super) fn check_response_limits(messages_max: u32, bytes_max: usize) -> Result<(), Problem> {
    if !(1..=FETCH_MESSAGES_MAX).contains(&messages_max) {
        return Err(Problem::invalid(format!(
            "max_messages must be between 1 and {FETCH_MESSAGES_MAX}, got {messages_max}"
        )));
    }
    if !(1..=FETCH_BYTES_MAX).contains(&bytes_max) {
        return Err(Problem::invalid(format!(
            "max_bytes must be between 1 and {FETCH_BYTES_MAX}, got {bytes_max}"
        )));
    }
    Ok(())
}

/// Validates that `member_id` and `generation` are both present or both absent. `instance_id`
/// requires both.
pub(super) fn member_fence(
    member_id: Option<String>,
    generation: Option<u32>,
    instance_id: Option<String>,
) -> Result<Option<MemberFence>, Problem> {
    match (member_id, generation) {
        (Some(member_id), Some(generation)) if !member_id.is_empty() => Ok(Some(MemberFence {
            generation: Generation(generation),
            member_id,
            instance_id,
        })),
        (None, None) if instance_id.is_none() => Ok(None),
        _ => Err(Problem::invalid(
            "a member must specify both member_id and generation, as returned by members:join",
        )),
    }
}

/// Prepares the name of a topic for use by many entries, each of which repeats it in the response.
///
/// # Errors
/// `InvalidTopic` if it is longer than any topic's name, or if JSON would expand it.
pub fn shared_name(name: &str) -> Result<Arc<str>, Problem> {
    if name.len() > TOPIC_NAME_BYTES_MAX || name.contains(char::is_control) {
        check_topic_name(name)?;
    }
    Ok(name.into())
}

/// Returns the topic of an entry, which defaults to the request's only topic.
pub(super) fn resolve_topic(
    entry_topic: Option<String>,
    default_topic: Option<&Arc<str>>,
) -> Result<Arc<str>, Problem> {
    let topic = entry_topic.map(Arc::from);
    topic.or_else(|| default_topic.cloned()).ok_or_else(|| {
        Problem::invalid(
            "each partition entry must specify its topic unless the request has exactly one topic",
        )
    })
}

/// Validates that an offset fits in Kafka's signed 64-bit range.
pub(super) fn validate_offset(offset: u64) -> Result<Offset, Problem> {
    match i64::try_from(offset) {
        Ok(_) => Ok(Offset(offset)),
        Err(_) => Err(Problem::invalid(format!(
            "offset must be at most 2^63 - 1, got {offset}"
        ))),
    }
}

/// The start position in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchStart {
    /// A known offset.
    At(Offset),
    /// The log start offset, which the caller must look up.
    Earliest,
    /// The end of the readable records, which the caller must look up.
    Latest,
}

/// One partition to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFetch {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The start position.
    pub start: FetchStart,
}

/// Selects the start position for each partition in `readable`, which contains either all
/// partitions of the requested topics or the member's assignment. `committed` contains the group's
/// offsets. `rotation` selects the first partition, so that a busy partition cannot starve the
/// others across requests.
///
/// # Errors
///
/// 400 for a position whose partition is not in `readable`. For a member, this means that the
/// partition is not currently assigned to it.
pub fn plan_fetch(
    request: &FetchRequest,
    readable: &BTreeSet<TopicPartition>,
    committed: &BTreeMap<TopicPartition, Offset>,
    rotation: usize,
) -> Result<Vec<PlannedFetch>, Problem> {
    if let Some((topic, partition)) = request
        .positions
        .keys()
        .find(|key| !readable.contains(*key))
    {
        return Err(Problem::invalid(format!(
            "positions contains partition {partition} of topic {topic}, which does not exist or \
             is not assigned to this member"
        )));
    }
    let is_requested = |topic: &str| request.topics.is_empty() || request.topics.contains(topic);
    let mut planned: Vec<PlannedFetch> = readable
        .iter()
        .filter(|(topic, _)| is_requested(topic))
        .map(|key @ (topic, partition)| PlannedFetch {
            topic: topic.clone(),
            partition: *partition,
            start: match (
                request.positions.get(key).or(committed.get(key)),
                request.from.unwrap_or_default(),
            ) {
                (Some(&offset), _) => FetchStart::At(offset),
                (None, FetchFrom::Earliest) => FetchStart::Earliest,
                (None, FetchFrom::Latest) => FetchStart::Latest,
            },
        })
        .collect();
    if !planned.is_empty() {
        let first = rotation % planned.len();
        planned.rotate_left(first);
    }
    Ok(planned)
}

/// The fetch result for one partition.
#[derive(Clone, Debug)]
pub struct FetchedPartition {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The next offset to fetch. For a rejected partition, the requested offset if it is known.
    pub next_offset: Option<Offset>,
    /// The log start offset, if known.
    pub log_start_offset: Option<Offset>,
    /// The high watermark, if known.
    pub high_watermark: Option<Offset>,
    /// The last stable offset, if the read is `read_committed`.
    pub last_stable_offset: Option<Offset>,
    /// The error that prevented or interrupted the read, with optional detail.
    pub rejection: Option<(Rejection, Option<String>)>,
}

/// The extension members of a fetch in which all partitions failed.
#[derive(Serialize)]
struct FetchErrors<'a> {
    errors: Vec<api::PartitionError<'a>>,
    retained: Vec<RetainedRange>,
}

/// Returns 200 with `messages`, `next_offsets` (the next fetch position of each partition) and
/// per-partition `errors`. If there are no messages and all partitions failed, returns a problem
/// for the first error, with the valid offset ranges in `retained`.
pub fn fetch_response(messages: &[Message], partitions: &[FetchedPartition]) -> HttpResponse {
    leased_response(messages, partitions, Vec::new())
}

/// Like [`fetch_response`], with the results of the request's settlements.
pub fn leased_response(
    messages: &[Message],
    partitions: &[FetchedPartition],
    settled: Vec<SettleResult>,
) -> HttpResponse {
    let errors: Vec<api::PartitionError<'_>> = partitions
        .iter()
        .filter_map(|fetched| {
            let (rejection, detail) = fetched.rejection.clone()?;
            Some(api::PartitionError {
                topic: (*fetched.topic).into(),
                partition: fetched.partition.get(),
                log_start_offset: fetched.log_start_offset.map(Offset::get),
                high_watermark: fetched.high_watermark.map(Offset::get),
                error: item_problem(rejection, detail),
            })
        })
        .collect();
    let rejections = partitions
        .iter()
        .map(|fetched| fetched.rejection.as_ref().map(|(rejection, _)| *rejection));
    if messages.is_empty()
        && let Some(rejected) = all_rejected(rejections)
    {
        let retained = retained_ranges(partitions);
        let problem = rejected.into_problem("errors");
        return problem.into_response_with(&FetchErrors { errors, retained });
    }
    let next_offsets = partitions
        .iter()
        .filter_map(|fetched| {
            Some(api::NextOffset {
                topic: (*fetched.topic).into(),
                partition: fetched.partition.get(),
                offset: fetched.next_offset?.get(),
                last_stable_offset: fetched.last_stable_offset.map(Offset::get),
                high_watermark: fetched.high_watermark.map(Offset::get),
            })
        })
        .collect();
    let message_bytes: usize = messages.iter().map(Message::capacity_bytes).sum();
    let position_bytes: usize = partitions
        .iter()
        .map(|fetched| POSITION_JSON_BYTES + fetched.topic.len())
        .sum();
    let body = api::FetchResponse {
        messages,
        next_offsets,
        errors,
        settled,
    };
    HttpResponse::json_with_capacity(200, &body, message_bytes + position_bytes)
}

pub(super) fn retained_ranges(partitions: &[FetchedPartition]) -> Vec<RetainedRange> {
    partitions
        .iter()
        .filter_map(|fetched| {
            Some(RetainedRange {
                topic: fetched.topic.to_string(),
                partition: fetched.partition.get(),
                log_start_offset: fetched.log_start_offset?.get(),
                high_watermark: fetched.high_watermark?.get(),
            })
        })
        .collect()
}

//! `POST /v1/groups/{group}/messages:fetch`, and `POST /v1/topics/{topic}/messages:read`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::limits::SESSION_TIMEOUT_MS;
use corelog_engine::metadata::{Isolation, OffsetQuery, Topic};
use corelog_engine::operation::Heartbeat;
use corelog_engine::partition::readers::ReaderId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    FetchPartition, FetchRejection, Fetched, FindOffset, MemberFence, OffsetFetch, Sync,
};
use corelog_engine::tenant::TopicAccess;
use corelog_engine::time::Monotonic;
use corelog_net::http::fetch::{
    FetchFrom, FetchRequest, FetchStart, FetchedPartition, PlannedFetch, TopicPartition,
    fetch_response, plan_fetch, shared_name, validate_fetch, validate_read,
};
use corelog_net::http::group::decode_partition_counts;
use corelog_net::http::limits::{PARTITIONS_MAX, SCAN_BYTES_MAX};
use corelog_net::http::single_message::MessageQuery;
use corelog_net::http::{HttpResponse, Message, Problem, ToEngine};
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::consumer_protocol::{Assignment, decode_assignment};
use futures_lite::future::or;

use super::context::{RequestContext, entry_work, next_request_number, offload_if_large};
use super::decoder::BatchDecoder;
use super::{payloads, share};
use crate::counters::Counter;
use crate::reservation::Reservation;
use crate::service::{
    Consumer, Delivery, FetchParameters, NextRecords, ReadPosition, is_retriable,
};

/// Once this many sources of withheld partitions have messages for a reader, the others are left to its later fetches.
const SEARCHED_SOURCES_MAX: usize = 16;

/// Maximum wait for a member without partitions, because it may receive an assignment meanwhile.
const UNASSIGNED_WAIT: Duration = Duration::from_secs(1);

/// Maximum wait while partitions are withheld, because another request may commit the offsets that release them.
const DRAINING_WAIT_MS: u64 = 1_000;

/// How often a waiting fetch renews its lease and checks for new partitions: a third of the minimum
/// session timeout.
const WATCH_INTERVAL: Duration = Duration::from_millis(*SESSION_TIMEOUT_MS.start() as u64 / 3);

/// The minimum time that a fetch spends on skipping offsets without a visible message, or on waiting for a
/// transaction that commits offsets of its group, in milliseconds.
const TRANSACTION_WAIT_MS_MIN: u64 = 1_000;

/// After this time, a read that has passed messages outside its filter returns its progress, in milliseconds.
const FILTER_MS_MAX: u64 = 1_000;

/// The first and the longest interval at which a fetch checks whether the group's offsets are stable.
const STABLE_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(250));

/// The number of partitions of each topic when a fetch was planned, or a group's partitions were assigned.
type PartitionCounts = BTreeMap<String, u32>;

/// Reads from the group's partitions, waiting up to the requested time for records.
pub(super) async fn fetch(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = context.parse(validate_fetch).await?;
    reserve_request(context, &request).await?;
    if let Some(lease_ms) = request.lease_ms {
        return share::fetch_leased(context, group, &request, lease_ms).await;
    }
    // A fetch with positions may not involve the coordinator, which checks the type otherwise.
    if share::is_share_group(&context.service, group) {
        return Err(Rejection::WrongGroupType.into());
    }
    let mut wait_until = context.shard.now().monotonic.plus_ms(request.wait_ms);
    let mut assignment = Assignment::new();
    let (mut readable, mut counts) = match &request.fence {
        Some(fence) => {
            let counts;
            (assignment, counts) = member_assignment(context, group, fence).await?;
            (expand(context, &assignment).await?, counts)
        }
        None => all_partitions(context, &request.topics).await?,
    };
    let renew = async || renew_lease(context, group, &request, &assignment).await;
    let (committed, uncommitted) =
        committed_offsets(context, group, &request, &readable, wait_until, &renew).await?;
    let rotation = next_request_number() as usize;
    let planned = plan_fetch(&request, &readable, &committed, rotation);
    if let (Err(_), Some(fence)) = (&planned, &request.fence) {
        // A position in a partition that is being revoked is not a mistake of the client.
        context
            .service
            .groups()
            .call(group, Heartbeat(fence.clone()))
            .await?;
    }
    let mut planned = planned?;
    for part in planned
        .iter_mut()
        .filter(|part| part.start == FetchStart::At(Offset::ZERO))
    {
        if uncommitted.contains(&(part.topic.clone(), part.partition)) {
            part.start = FetchStart::Earliest;
        }
    }
    if request.fence.is_none()
        && withhold_undrained(context, &request, &committed, &mut planned).await
    {
        wait_until = wait_until.min(context.shard.now().monotonic.plus_ms(DRAINING_WAIT_MS));
    }
    let mut starts = Vec::new();
    let consumer = session_of(group, &request);
    let mut read = loop {
        starts.extend(resolve_starts(context, &planned[starts.len()..], &request).await);
        context.retain_entries(readable.len().max(request.topics.len()));
        let read_future = async {
            if planned.is_empty() {
                sleep(Duration::from_millis(request.wait_ms).min(UNASSIGNED_WAIT)).await;
            }
            let read = read_visible(
                context,
                &request,
                consumer,
                &planned,
                &mut starts,
                wait_until,
            )
            .await;
            Ok::<_, Problem>(Some(read))
        };
        let watch_future = async {
            while !has_new_partitions(context, &counts).await {
                sleep(WATCH_INTERVAL).await;
                renew().await?;
            }
            Ok(None)
        };
        if let Some(read) = or(read_future, watch_future).await? {
            break read;
        }
        if request.fence.is_some() {
            return Err(Rejection::RebalanceInProgress.into());
        }
        // All records of an added partition are newer than this request, so `from` does not apply.
        let previous = readable;
        (readable, counts) = all_partitions(context, &request.topics).await?;
        for (topic, partition) in readable.difference(&previous) {
            consume_budget().await;
            let has_slots = context
                .service
                .topics()
                .read(topic, |topic| topic.slot_map.is_some());
            if has_slots.unwrap_or(false) {
                // The next request decides whether the partitions of a cutover are drained.
                wait_until = context.shard.now().monotonic;
            } else {
                planned.push(PlannedFetch {
                    topic: topic.clone(),
                    partition: *partition,
                    start: FetchStart::Earliest,
                });
            }
        }
    };
    payloads::link(context, &mut read.messages).await;
    // The partitions may have moved to another member since the last renewal.
    renew().await?;
    Ok(respond(context, read).await)
}

/// Reads only the partitions for which the request gives a position. No group is involved.
pub(super) async fn read_messages(
    context: &mut RequestContext,
    topic: &str,
) -> Result<HttpResponse, Problem> {
    context
        .service
        .topics()
        .read_for(TopicAccess::Read, topic, |_| ())?;
    let name = topic.to_owned();
    let request = context
        .parse(move |body| validate_read(body, &name))
        .await?;
    reserve_request(context, &request).await?;
    let wait_until = context.shard.now().monotonic.plus_ms(request.wait_ms);
    let readable: BTreeSet<TopicPartition> = request.positions.keys().cloned().collect();
    let rotation = next_request_number() as usize;
    let planned = plan_fetch(&request, &readable, &BTreeMap::new(), rotation)?;
    let mut starts = resolve_starts(context, &planned, &request).await;
    context.retain_entries(planned.len());
    let mut read = read_visible(
        context,
        &request,
        Consumer::Unknown,
        &planned,
        &mut starts,
        wait_until,
    )
    .await;
    payloads::link(context, &mut read.messages).await;
    Ok(respond(context, read).await)
}

/// Moves the request's memory out of the pool of request bodies, which a long poll must not occupy.
async fn reserve_request(
    context: &mut RequestContext,
    request: &FetchRequest,
) -> Result<(), Rejection> {
    let entries = request.topics.len().max(request.positions.len());
    context.reserve_entries(entries).await?;
    context.body_reservation = None;
    Ok(())
}

async fn respond(context: &mut RequestContext, read: ReadResult) -> HttpResponse {
    let work = read.json_bytes + entry_work(read.messages.len() + read.partitions.len());
    context.response_reservation = Some(read.reservation);
    let encode = move || fetch_response(&read.messages, &read.partitions);
    offload_if_large(&context.service, work, encode).await
}

/// Removes the partitions whose sources a reader without membership has not finished, and returns whether there are any.
/// The coordinator does this for members.
async fn withhold_undrained(
    context: &RequestContext,
    request: &FetchRequest,
    committed: &BTreeMap<TopicPartition, Offset>,
    planned: &mut Vec<PlannedFetch>,
) -> bool {
    let mut added = AddedPartitions::find(context, request, committed, &BTreeMap::new()).await;
    if !added.unfinished.is_empty() {
        let position = |(partition, offset)| ReadPosition {
            partition,
            offset,
            isolation: request.isolation,
        };
        let positions = Vec::from_iter(added.unfinished.into_iter().map(position));
        let service = &context.service;
        let found = service
            .lag()
            .next_messages(&positions, SEARCHED_SOURCES_MAX)
            .await;
        added = AddedPartitions::find(context, request, committed, &found).await;
    }
    let count = planned.len();
    planned.retain_mut(|part| {
        let key = (part.topic.clone(), part.partition);
        if part.start == FetchStart::Latest && added.from_earliest.contains(&key) {
            part.start = FetchStart::Earliest;
        }
        !added.withheld.contains(&key)
    });
    planned.len() < count
}

/// How a reader without membership treats the partitions that cutovers have added.
struct AddedPartitions {
    withheld: BTreeSet<TopicPartition>,
    from_earliest: BTreeSet<TopicPartition>,
    /// The reader's position in each source that it has not read up to a cutover offset.
    unfinished: BTreeMap<PartitionId, Offset>,
}

impl AddedPartitions {
    /// `found` has the next records of sources, up to which the reader has nothing to process.
    async fn find(
        context: &RequestContext,
        request: &FetchRequest,
        committed: &BTreeMap<TopicPartition, Offset>,
        found: &NextRecords,
    ) -> Self {
        let mut withheld = BTreeSet::new();
        let mut from_earliest = BTreeSet::new();
        let mut unfinished = BTreeMap::new();
        for name in &request.topics {
            consume_budget().await;
            // The read reports a deleted topic.
            let _ = context.service.topics().read(name, |topic| {
                let Some(map) = &topic.slot_map else { return };
                let name = Arc::<str>::from(name.as_str());
                let key = |index| (name.clone(), PartitionIndex(index));
                let position = |index| {
                    let key = key(index);
                    request.positions.get(&key).or(committed.get(&key)).copied()
                };
                let indexes = 0..topic.partition_count();
                let has_started = indexes.clone().any(|index| position(index).is_some());
                // A reader that has started must not skip the messages that arrived while a partition was withheld.
                let reads_all = |index| has_started && map.epoch_of(index) > 0;
                let unread = |index| {
                    if request.from != Some(FetchFrom::Latest) || reads_all(index) {
                        Offset::ZERO
                    } else {
                        Offset(u64::MAX)
                    }
                };
                let id = |index| PartitionId {
                    topic: topic.id,
                    partition: PartitionIndex(index),
                };
                let finished = |index| match found.get(&id(index)) {
                    Some(next) => next.offset,
                    None => position(index).unwrap_or(unread(index)),
                };
                let undrained = map.undrained(finished);
                for (source, cutover) in undrained.iter().flat_map(|index| map.sources(*index)) {
                    let offset = finished(source);
                    if cutover.is_some_and(|cutover| offset < cutover) {
                        unfinished.insert(id(source), offset);
                    }
                }
                withheld.extend(undrained.into_iter().map(key));
                from_earliest.extend(indexes.filter(|index| reads_all(*index)).map(key));
            });
        }
        Self {
            withheld,
            from_earliest,
            unfinished,
        }
    }
}

/// Renews the lease if the request is from a group member. Fails if its generation is stale, or if the
/// partitions that it may read have changed.
async fn renew_lease(
    context: &RequestContext,
    group: &str,
    request: &FetchRequest,
    assignment: &Assignment,
) -> Result<(), Problem> {
    if let Some(fence) = &request.fence
        && member_assignment(context, group, fence).await?.0 != *assignment
    {
        return Err(Rejection::RebalanceInProgress.into());
    }
    Ok(())
}

async fn has_new_partitions(context: &RequestContext, counts: &PartitionCounts) -> bool {
    for (topic, count) in counts {
        consume_budget().await;
        let current = context
            .service
            .catalog(|catalog| catalog.unaudited().topic(topic).map(Topic::partition_count));
        if current.is_ok_and(|current| current > *count) {
            return true;
        }
    }
    false
}

/// The messages and per-partition results of a fetch.
pub(super) struct ReadResult {
    pub(super) messages: Vec<Message>,
    pub(super) partitions: Vec<FetchedPartition>,
    /// The approximate size of the messages in JSON.
    pub(super) json_bytes: usize,
    /// Memory reserved for the messages.
    pub(super) reservation: Reservation,
    /// The size of the batches that were decoded.
    scanned_bytes: u64,
}

/// Like [`read_from`], but continues after batches that have no visible message, and advances `starts` past them.
async fn read_visible(
    context: &RequestContext,
    request: &FetchRequest,
    consumer: Consumer<'_>,
    planned: &[PlannedFetch],
    starts: &mut [Result<(PartitionId, Offset), Rejection>],
    wait_until: Monotonic,
) -> ReadResult {
    let now = || context.shard.now().monotonic;
    let deadline = wait_until.max(now().plus_ms(TRANSACTION_WAIT_MS_MIN));
    let mut previous = None;
    let mut has_awaited_leaders = false;
    let mut filtered_bytes = 0;
    let filter_deadline = now().plus_ms(FILTER_MS_MAX);
    loop {
        let mut read = read_from(context, request, consumer, planned, starts, wait_until).await;
        if request.filter.is_some() && read.scanned_bytes > 0 {
            let counters = &context.shard.counters;
            counters.add(Counter::SearchedBytes, read.scanned_bytes);
            filtered_bytes += read.scanned_bytes;
            if filtered_bytes >= SCAN_BYTES_MAX || now() >= filter_deadline {
                return read;
            }
        }
        if !read.messages.is_empty() {
            return read;
        }
        // The partitions may be new or failing over, and a lookup waits for their leaders.
        let unresolved = (0..).zip(&read.partitions).filter(|(index, part)| {
            let lacks_leader = part.rejection.as_ref().is_some_and(|(rejection, _)| {
                is_retriable(*rejection) || *rejection == Rejection::RequestTimedOut
            });
            lacks_leader && part.next_offset.is_none() && starts[*index].is_ok()
        });
        let queries = Vec::from_iter(unresolved.map(|(index, _)| (index, OffsetQuery::Earliest)));
        if !queries.is_empty() && !std::mem::replace(&mut has_awaited_leaders, true) {
            drop(read);
            look_up_starts(context, request, queries, starts).await;
            continue;
        }
        if read
            .partitions
            .iter()
            .any(|partition| partition.rejection.is_some())
        {
            // The client must learn of the progress, or a quota could keep it from ever passing these offsets.
            read.partitions = previous.unwrap_or(read.partitions);
            return read;
        }
        let mut has_advanced = false;
        let mut has_more = false;
        for (start, part) in starts.iter_mut().zip(&read.partitions) {
            if let (Ok((_, offset)), Some(next)) = (start, part.next_offset) {
                has_advanced |= next > std::mem::replace(offset, next);
                has_more |= Some(next) < part.last_stable_offset.or(part.high_watermark);
            }
        }
        if !has_advanced || now() >= if has_more { deadline } else { wait_until } {
            return read;
        }
        previous = Some(read.partitions);
    }
}

/// Reads the planned partitions from `starts`. If there are no records, waits until `wait_until`.
async fn read_from(
    context: &RequestContext,
    request: &FetchRequest,
    consumer: Consumer<'_>,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    wait_until: Monotonic,
) -> ReadResult {
    let entry = |part: &PlannedFetch, (partition, offset)| FetchPartition {
        partition,
        offset,
        bytes_max: request.bytes_max,
        leader_epoch: None,
        last_fetched_epoch: None,
        skips_deleted: part.start == FetchStart::Earliest,
    };
    let starts_by_part = planned.iter().zip(starts);
    let requested =
        Vec::from_iter(starts_by_part.map(|(part, start)| start.map(|start| entry(part, start))));
    let parameters = FetchParameters {
        consumer,
        bytes_min: 1,
        bytes_max: request.bytes_max,
        records_max: request.filter.is_none().then_some(request.messages_max),
        wait_until,
        client_zone: None,
        // The plan is already rotated.
        rotation: 0,
        isolation: request.isolation,
        delivery: Delivery::Decoded,
        reader: reader_id(request),
    };
    let fetched = context
        .service
        .fetcher()
        .fetch(&requested, &parameters)
        .await;
    let mut decoder = BatchDecoder::new(&context.service, request.reader(), fetched.reservation);
    let partitions =
        decode_partitions(&mut decoder, request, planned, starts, fetched.partitions).await;
    let scanned_bytes = decoder.reader().scanned().bytes;
    let decoded = decoder.finish();
    ReadResult {
        messages: decoded.messages,
        partitions,
        json_bytes: decoded.json_bytes,
        reservation: decoded.reservation,
        scanned_bytes,
    }
}

/// Reads the first message at or after `offset` without waiting.
pub(super) async fn read_next(
    context: &RequestContext,
    id: PartitionId,
    offset: Offset,
) -> ReadResult {
    let request = FetchRequest::single_message(Isolation::ReadUncommitted);
    let planned = plan_one("", id, offset);
    let now = context.shard.now().monotonic;
    read_visible(
        context,
        &request,
        Consumer::Unknown,
        &planned,
        &mut [Ok((id, offset))],
        now,
    )
    .await
}

/// Reads the batch that contains `offset`, up to its first message from there on. `topic` only labels the result.
pub(super) async fn read_one(
    context: &RequestContext,
    topic: &str,
    id: PartitionId,
    offset: Offset,
    query: MessageQuery,
) -> ReadResult {
    let request = FetchRequest {
        has_envelopes: query.envelope,
        ..FetchRequest::single_message(query.isolation.to_engine())
    };
    let planned = plan_one(topic, id, offset);
    let now = context.shard.now().monotonic;
    read_from(
        context,
        &request,
        Consumer::Unknown,
        &planned,
        &[Ok((id, offset))],
        now,
    )
    .await
}

fn plan_one(topic: &str, id: PartitionId, offset: Offset) -> [PlannedFetch; 1] {
    [PlannedFetch {
        topic: topic.into(),
        partition: id.partition,
        start: FetchStart::At(offset),
    }]
}

/// Returns the member's assignment. The empty sync request also validates its generation and renews
/// its lease.
async fn member_assignment(
    context: &RequestContext,
    group: &str,
    fence: &MemberFence,
) -> Result<(Assignment, PartitionCounts), Problem> {
    let sync = Sync {
        fence: fence.clone(),
        protocol_type: None,
        protocol: None,
        assignments: Vec::new(),
    };
    let assignment = context.service.groups().call(group, sync).await?.assignment;
    // In a classic group, added partitions are assigned only after the group leader rejoins.
    let counts = decode_partition_counts(&assignment);
    if has_new_partitions(context, &counts).await {
        return Err(Rejection::RebalanceInProgress.into());
    }
    let mut topics =
        decode_assignment(&assignment).map_err(|_| Rejection::InconsistentGroupProtocol)?;
    // Equal sets of partitions must compare as equal.
    topics.retain(|_, partitions| {
        partitions.sort_unstable();
        !partitions.is_empty()
    });
    Ok((topics, counts))
}

/// Lists the partitions of an assignment, once their memory is reserved.
async fn expand(
    context: &RequestContext,
    assignment: &Assignment,
) -> Result<BTreeSet<TopicPartition>, Problem> {
    context
        .reserve_entries(assignment.values().map(Vec::len).sum())
        .await?;
    let mut topic_partitions = BTreeSet::new();
    for (topic, partitions) in assignment {
        let topic = shared_name(topic)?;
        for partition in partitions {
            consume_budget().await;
            topic_partitions.insert((topic.clone(), PartitionIndex(*partition)));
        }
    }
    Ok(topic_partitions)
}

/// All partitions of the topics.
pub(super) async fn all_partitions(
    context: &RequestContext,
    topics: &BTreeSet<String>,
) -> Result<(BTreeSet<TopicPartition>, PartitionCounts), Problem> {
    let mut assignment = Assignment::new();
    let mut counts = PartitionCounts::new();
    let mut total = 0;
    for name in topics {
        consume_budget().await;
        let count =
            context
                .service
                .topics()
                .read_for(TopicAccess::Read, name, Topic::partition_count)?;
        total += count as usize;
        if total > PARTITIONS_MAX {
            return Err(
                Problem::rejected(Rejection::RecordListTooLarge).with_detail(format!(
                    "a fetch can read at most {PARTITIONS_MAX} partitions; request fewer topics"
                )),
            );
        }
        assignment.insert(name.clone(), (0..count).collect());
        counts.insert(name.clone(), count);
    }
    Ok((expand(context, &assignment).await?, counts))
}

/// Returns the committed offsets of the readable partitions for which the request gives no
/// position. Waits for the transactions that may change them (KIP-447). Also returns the added partitions whose offset 0
/// the coordinator has supplied, which may be below the log start.
async fn committed_offsets(
    context: &RequestContext,
    group: &str,
    request: &FetchRequest,
    readable: &BTreeSet<TopicPartition>,
    wait_until: Monotonic,
    renew_lease: impl AsyncFn() -> Result<(), Problem>,
) -> Result<(BTreeMap<TopicPartition, Offset>, BTreeSet<TopicPartition>), Problem> {
    let mut requested = BTreeMap::new();
    for topic_partition in readable {
        consume_budget().await;
        let (topic, index) = topic_partition;
        if !request.positions.contains_key(topic_partition)
            && let Ok(id) = context.service.partitions().find(topic, index.get())
        {
            requested.insert(id, topic_partition);
        }
    }
    if requested.is_empty() {
        return Ok(Default::default());
    }
    let offsets = OffsetFetch {
        fence: request.fence.clone(),
        partitions: Some(requested.keys().copied().collect()),
        requires_stable: true,
    };
    let now = || context.shard.now().monotonic;
    let deadline = wait_until.max(now().plus_ms(TRANSACTION_WAIT_MS_MIN));
    let (mut interval, interval_max) = STABLE_POLL_INTERVALS;
    let offsets = loop {
        match context.service.groups().call(group, offsets.clone()).await {
            Err(Rejection::UnstableOffsetCommit) if now() < deadline => sleep(interval).await,
            result => break result?,
        }
        interval = interval_max.min(2 * interval);
        renew_lease().await?;
    };
    let mut committed = BTreeMap::new();
    let mut uncommitted = BTreeSet::new();
    for stored in offsets {
        if let Some(&key) = requested.get(&stored.partition)
            && let Some(position) = stored.offset.position()
        {
            committed.insert(key.clone(), position);
            uncommitted.extend((stored.commit_time_ms == 0).then(|| key.clone()));
        }
    }
    Ok((committed, uncommitted))
}

/// Identifies the fetches that one consumer repeats.
fn session_of(group: &str, request: &FetchRequest) -> Consumer<'static> {
    let member = request.fence.as_ref().map(|fence| &fence.member_id);
    let mut hasher = DefaultHasher::new();
    (group, member, &request.topics).hash(&mut hasher);
    Consumer::Session(hasher.finish())
}

/// The id under which the coordinator finds out where a member has started.
fn reader_id(request: &FetchRequest) -> Option<ReaderId> {
    let fence = request.fence.as_ref()?;
    Some(ReaderId::of_member(&fence.member_id))
}

/// Resolves the partition id and start offset of each planned fetch. For [`FetchStart::Earliest`], the offset may be below the log start.
async fn resolve_starts(
    context: &RequestContext,
    planned: &[PlannedFetch],
    request: &FetchRequest,
) -> Vec<Result<(PartitionId, Offset), Rejection>> {
    let mut starts = Vec::with_capacity(planned.len());
    let mut queries = Vec::new();
    for (index, part) in planned.iter().enumerate() {
        consume_budget().await;
        let (offset, query) = match part.start {
            FetchStart::At(offset) => (offset, None),
            // A group may never commit an offset in an idle partition, and a lookup would visit its core in every fetch.
            FetchStart::Earliest => (Offset::ZERO, None),
            FetchStart::Latest => (Offset::ZERO, Some(OffsetQuery::Latest)),
        };
        let partition = context
            .service
            .partitions()
            .find(&part.topic, part.partition.get());
        starts.push(partition.map(|partition| (partition, offset)));
        queries.extend(query.map(|query| (index, query)));
    }
    look_up_starts(context, request, queries, &mut starts).await;
    starts
}

/// Replaces the offsets at the given indexes of `starts`. Each lookup waits until its partition has a leader.
async fn look_up_starts(
    context: &RequestContext,
    request: &FetchRequest,
    queries: Vec<(usize, OffsetQuery)>,
    starts: &mut [Result<(PartitionId, Offset), Rejection>],
) {
    let lookups = Vec::from_iter(queries.into_iter().filter_map(|(index, query)| {
        let lookup = FindOffset {
            partition: starts[index].ok()?.0,
            query,
            leader_epoch: None,
            isolation: request.isolation,
            reader: reader_id(request),
        };
        Some((index, lookup))
    }));
    let operations = lookups.iter().map(|(_, lookup)| Ok(*lookup));
    let results = context.service.partitions().call_each(operations).await;
    for ((index, lookup), found) in lookups.into_iter().zip(results) {
        let offset = found.and_then(|found| found.offset.ok_or(Rejection::OffsetNotAvailable));
        starts[index] = offset.map(|offset| (lookup.partition, offset));
    }
}

/// Decodes the fetched batches and builds each partition's entry in the response.
async fn decode_partitions(
    decoder: &mut BatchDecoder<'_>,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    parts: Vec<Result<Fetched, FetchRejection>>,
) -> Vec<FetchedPartition> {
    let mut partitions = Vec::with_capacity(planned.len());
    for ((part, start), read) in planned.iter().zip(starts).zip(parts) {
        consume_budget().await;
        let source = start.map(|(id, _)| id).map_err(FetchRejection::from);
        let mut start = start.ok().map(|(_, offset)| offset);
        if part.start == FetchStart::Earliest {
            start = match &read {
                Ok(read) => start.max(Some(read.log_start_offset)),
                Err(_) => start.filter(|offset| *offset > Offset::ZERO),
            };
        }
        let mut fetched = FetchedPartition {
            topic: part.topic.clone(),
            partition: part.partition,
            next_offset: start,
            log_start_offset: None,
            high_watermark: None,
            last_stable_offset: None,
            rejection: None,
        };
        match read.and_then(|read| Ok((source?, read))) {
            Ok((source, read)) => {
                fetched.log_start_offset = Some(read.log_start_offset);
                fetched.high_watermark = Some(read.high_watermark);
                fetched.last_stable_offset =
                    (request.isolation == Isolation::ReadCommitted).then(|| read.stable_end());
                decoder.reader().set_visibility(read.visibility());
                let mut next = start.unwrap_or(read.log_start_offset);
                let decoded = decoder.read(&part.topic, source, &mut next, read.batches);
                fetched.rejection = decoded.await.err();
                fetched.next_offset = Some(next);
            }
            Err(error) => {
                fetched.log_start_offset = error.log_start_offset;
                fetched.high_watermark = error.high_watermark;
                fetched.rejection = Some((error.rejection, None));
            }
        }
        partitions.push(fetched);
    }
    partitions
}

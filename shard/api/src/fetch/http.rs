//! `POST /v1/topics/{topic}/messages:read`, and the reads that other handlers share with it.

pub mod decoder;
pub mod messages;
pub mod search;

use std::collections::{BTreeMap, BTreeSet};

use corelog_api::messages::MessageTransaction;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::metadata::{Isolation, OffsetQuery, Topic};
use corelog_engine::partition::readers::ReaderId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{FetchPartition, FetchRejection, Fetched, FindOffset};
use corelog_engine::tenant::TopicAccess;
use corelog_engine::time::Monotonic;
use corelog_net::http::fetch::{
    FetchRequest, FetchStart, FetchedPartition, PlannedFetch, TopicPartition, fetch_response,
    plan_fetch, shared_name, validate_read,
};
use corelog_net::http::limits::{PARTITIONS_MAX, SCAN_BYTES_MAX};
use corelog_net::http::single_message::MessageQuery;
use corelog_net::http::{HttpResponse, Message, Problem, ToEngine};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::consumer_protocol::Assignment;

use self::decoder::BatchDecoder;
use super::service::{Consumer, Delivery, FetchParameters};
use crate::counters::Counter;
use crate::http::context::{RequestContext, entry_work, next_request_number, offload_if_large};
use crate::payloads;
use crate::reservation::Reservation;
use crate::service::is_retriable;

/// The minimum time that a fetch spends on skipping offsets without a visible message, or on waiting for a
/// transaction that commits offsets of its group, in milliseconds.
pub(crate) const TRANSACTION_WAIT_MS_MIN: u64 = 1_000;

/// After this time, a read that has passed messages outside its filter returns its progress, in milliseconds.
const FILTER_MS_MAX: u64 = 1_000;

/// The number of partitions of each topic when a fetch was planned, or a group's partitions were assigned.
pub(crate) type PartitionCounts = BTreeMap<String, u32>;

/// Reads only the partitions for which the request gives a position. No group is involved.
pub(crate) async fn read_messages(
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
    payloads::http::link(context, &mut read.messages).await;
    Ok(respond(context, read).await)
}

/// Moves the request's memory out of the pool of request bodies, which a long poll must not occupy.
pub(crate) async fn reserve_request(
    context: &mut RequestContext,
    request: &FetchRequest,
) -> Result<(), Rejection> {
    let entries = request.topics.len().max(request.positions.len());
    context.reserve_entries(entries).await?;
    context.body_reservation = None;
    Ok(())
}

pub(crate) async fn respond(context: &mut RequestContext, read: ReadResult) -> HttpResponse {
    let work = read.json_bytes + entry_work(read.messages.len() + read.partitions.len());
    context.response_reservation = Some(read.reservation);
    let encode = move || fetch_response(&read.messages, &read.partitions);
    offload_if_large(&context.service, work, encode).await
}

/// The messages and per-partition results of a fetch.
pub(crate) struct ReadResult {
    pub(crate) messages: Vec<Message>,
    pub(crate) partitions: Vec<FetchedPartition>,
    /// The approximate size of the messages in JSON.
    pub(crate) json_bytes: usize,
    /// Memory reserved for the messages.
    pub(crate) reservation: Reservation,
    /// The size of the batches that were decoded.
    scanned_bytes: u64,
}

/// Like [`read_from`], but continues after batches that have no visible message, and advances `starts` past them.
pub(crate) async fn read_visible(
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
        bytes_max: FetchPartition::PARTIAL,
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

/// Reads the batch that contains `offset`, up to its first message from there on. `topic` only labels the result.
pub(crate) async fn read_one(
    context: &RequestContext,
    topic: &str,
    id: PartitionId,
    offset: Offset,
    query: MessageQuery,
) -> ReadResult {
    let planned = plan_one(topic, id, offset);
    let read = async |isolation| {
        let request = FetchRequest {
            has_envelopes: query.envelope,
            ..FetchRequest::single_message(isolation)
        };
        let now = context.shard.now().monotonic;
        let starts = [Ok((id, offset))];
        read_from(context, &request, Consumer::Unknown, &planned, &starts, now).await
    };
    let isolation = query.isolation.map(ToEngine::to_engine);
    // Only such a fetch tells which transactions were aborted.
    let mut result = read(Isolation::ReadCommitted).await;
    let stable_end = result
        .partitions
        .first()
        .and_then(|part| part.last_stable_offset);
    if stable_end.is_some_and(|end| end <= offset) && isolation != Some(Isolation::ReadCommitted) {
        // The next read waits for the memory of this one.
        drop(result);
        result = read(Isolation::ReadUncommitted).await;
        for part in &mut result.partitions {
            part.last_stable_offset = stable_end;
        }
    }
    if isolation != Some(Isolation::ReadUncommitted) {
        let is_committed = |outcome| outcome == MessageTransaction::Committed;
        (result.messages).retain(|message| message.transaction.is_none_or(is_committed));
    }
    result
}

fn plan_one(topic: &str, id: PartitionId, offset: Offset) -> [PlannedFetch; 1] {
    [PlannedFetch {
        topic: topic.into(),
        partition: id.partition,
        start: FetchStart::At(offset),
    }]
}

/// Lists the partitions of an assignment, once their memory is reserved.
pub(crate) async fn expand(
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
pub(crate) async fn all_partitions(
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

/// The id under which the coordinator finds out where a member has started.
fn reader_id(request: &FetchRequest) -> Option<ReaderId> {
    let fence = request.fence.as_ref()?;
    Some(ReaderId::of_member(&fence.member_id))
}

/// Resolves the partition id and start offset of each planned fetch. For [`FetchStart::Earliest`], the offset may be below the log start.
pub(crate) async fn resolve_starts(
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

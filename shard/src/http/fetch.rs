//! `POST /v1/groups/{group}/messages:fetch`.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::limits::SESSION_TIMEOUT_MS;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    self as engine, FetchPartition, FetchRejection, Fetched, FindOffset, GroupAction,
    GroupResponse, MemberFence, OffsetFetch, OffsetQuery, Request, Response, ResponseLimit, Sync,
};
use corelog_engine::time::Monotonic;
use corelog_net::http::fetch::{
    FetchBody, FetchRequest, FetchStart, FetchedPartition, PlannedFetch, fetch_response, plan_fetch,
};
use corelog_net::http::group::decode_partition_counts;
use corelog_net::http::limits::{FETCH_BYTES_MAX, PARTITIONS_MAX};
use corelog_net::http::{HttpResponse, Message, Problem, parse_body};
use corelog_runtime::sleep;
use corelog_wire::consumer_protocol::decode_assignment;
use futures_lite::future::or;

use super::body::reserve;
use super::context::{RequestContext, next_request_number, offload_if_large};
use super::decoder::BatchDecoder;
use crate::forwarding::Owner;
use crate::reservation::Reservation;
use crate::shard::PendingResponse;
use crate::shard::retry::{RETRY_DELAY, RETRY_TIMEOUT_MS, is_retriable};

/// Maximum wait for a member without partitions, because it may receive an assignment meanwhile.
const UNASSIGNED_WAIT: Duration = Duration::from_secs(1);

/// How often a waiting fetch renews its lease and checks for new partitions: a third of the minimum
/// session timeout.
const WATCH_INTERVAL: Duration = Duration::from_millis(*SESSION_TIMEOUT_MS.start() as u64 / 3);

/// Fetched data is in memory twice, as batches and as JSON. Decompressed data is reserved
/// separately.
const MEMORY_FACTOR: usize = 2;

type TopicPartition = (String, PartitionIndex);

/// The number of partitions of each topic when a fetch was planned, or a group's partitions were assigned.
type PartitionCounts = BTreeMap<String, u32>;

/// Reads from the group's partitions, waiting up to the requested time for records.
pub(super) async fn fetch(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    context.authorize(Action::UseGroup(group))?;
    context.admit(RequestClass::Other)?;
    let body = context.read_body(1).await?;
    let request = parse_body::<FetchBody>(&body)?.validate()?;
    let wait_until = context.shard.now().monotonic.plus_ms(request.wait_ms);
    let (mut readable, mut counts) = match &request.fence {
        Some(fence) => assigned_partitions(context, group, fence).await?,
        None => all_partitions(context, &request.topics)?,
    };
    let topics: BTreeSet<&String> = readable.iter().map(|(topic, _)| topic).collect();
    for topic in topics {
        context.authorize(Action::ReadTopic(topic))?;
    }
    let committed = committed_offsets(context, group, &request, &readable).await?;
    let rotation = next_request_number() as usize;
    let mut planned = plan_fetch(&request, &readable, &committed, rotation)?;
    let mut starts = Vec::new();
    let read = loop {
        starts.extend(resolve_starts(context, &planned[starts.len()..]).await);
        let read_future = async {
            if planned.is_empty() {
                sleep(Duration::from_millis(request.wait_ms).min(UNASSIGNED_WAIT)).await;
            }
            read_from(context, &request, &planned, &starts, wait_until)
                .await
                .map(Some)
        };
        let watch_future = async {
            while !has_new_partitions(context, &counts) {
                sleep(WATCH_INTERVAL).await;
                renew_lease(context, group, &request).await?;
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
        (readable, counts) = all_partitions(context, &request.topics)?;
        planned.extend(
            readable
                .difference(&previous)
                .map(|(topic, partition)| PlannedFetch {
                    topic: topic.clone(),
                    partition: *partition,
                    start: FetchStart::Earliest,
                }),
        );
    };
    // The partitions may have moved to another member since the last renewal.
    renew_lease(context, group, &request).await?;
    context.response_reservation = Some(read.reservation);
    let encode = move || fetch_response(&read.messages, &read.partitions);
    Ok(offload_if_large(read.fetched_bytes, encode).await)
}

/// Sends a heartbeat if the request is from a group member. Fails if the member must join again.
async fn renew_lease(
    context: &RequestContext,
    group: &str,
    request: &FetchRequest,
) -> Result<(), Rejection> {
    if let Some(fence) = &request.fence {
        let heartbeat = GroupAction::Heartbeat(fence.clone());
        context.request_group(group, heartbeat).await?;
    }
    Ok(())
}

fn has_new_partitions(context: &RequestContext, counts: &PartitionCounts) -> bool {
    counts.iter().any(|(topic, count)| {
        let topic_info = context.topic(topic);
        topic_info.is_ok_and(|topic_info| topic_info.partitions > *count)
    })
}

/// The messages and per-partition results of a fetch.
pub(super) struct ReadResult {
    pub(super) messages: Vec<Message>,
    pub(super) partitions: Vec<FetchedPartition>,
    /// Total size of the fetched batches.
    fetched_bytes: usize,
    /// Memory reserved for the messages.
    pub(super) reservation: Reservation,
}

/// Reads the planned partitions from their leaders. If there are no records, waits until
/// `wait_until`.
pub(super) async fn read_planned(
    context: &RequestContext,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    wait_until: Monotonic,
) -> Result<ReadResult, Problem> {
    let starts = resolve_starts(context, planned).await;
    read_from(context, request, planned, &starts, wait_until).await
}

/// As [`read_planned`], with the start offsets already resolved.
async fn read_from(
    context: &RequestContext,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    wait_until: Monotonic,
) -> Result<ReadResult, Problem> {
    let retry_deadline = context.shard.now().monotonic.plus_ms(RETRY_TIMEOUT_MS);
    let mut parts = loop {
        let parts = fetch_from_leaders(context, request, planned, starts, wait_until).await;
        let should_retry = |part: &Result<Fetched, FetchRejection>| {
            part.as_ref()
                .is_err_and(|error| is_retriable(error.rejection))
        };
        let is_standalone = context.shard.settings().peers.is_none();
        let timed_out = context.shard.now().monotonic >= retry_deadline;
        if is_standalone || timed_out || parts.is_empty() || !parts.iter().all(should_retry) {
            break parts;
        }
        sleep(RETRY_DELAY).await;
    };
    // Every core may return an oversized batch, and together they could exceed the memory budget.
    let mut limit = ResponseLimit::new(FETCH_BYTES_MAX);
    parts
        .iter_mut()
        .flatten()
        .for_each(|part| limit.apply(part));
    let fetched_bytes = parts
        .iter()
        .flatten()
        .flat_map(|fetched| &fetched.batches)
        .map(Bytes::len)
        .sum::<usize>();
    let reservation = reserve(&context.shard, fetched_bytes.saturating_mul(MEMORY_FACTOR)).await?;
    let mut decoder = BatchDecoder::new(request.reader(), reservation);
    let partitions = decode_partitions(&mut decoder, planned, starts, parts).await;
    let (messages, reservation) = decoder.finish();
    Ok(ReadResult {
        messages,
        partitions,
        fetched_bytes,
        reservation,
    })
}

/// Returns the member's assignment. The empty sync request also validates its generation and renews
/// its lease.
async fn assigned_partitions(
    context: &RequestContext,
    group: &str,
    fence: &MemberFence,
) -> Result<(BTreeSet<TopicPartition>, PartitionCounts), Problem> {
    let sync = Sync {
        fence: fence.clone(),
        protocol_type: None,
        protocol: None,
        assignments: Vec::new(),
    };
    let synced = context
        .request_group(group, GroupAction::Sync(sync))
        .await?;
    let GroupResponse::Synced { assignment, .. } = synced else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    // Partitions added since the assignment require a rebalance, which starts when the group leader
    // rejoins.
    let counts = decode_partition_counts(&assignment);
    if has_new_partitions(context, &counts) {
        return Err(Rejection::RebalanceInProgress.into());
    }
    let topics =
        decode_assignment(&assignment).map_err(|_| Rejection::InconsistentGroupProtocol)?;
    let topic_partitions = topics.into_iter().flat_map(|(topic, partitions)| {
        let topic_partition = move |partition| (topic.clone(), PartitionIndex(partition));
        partitions.into_iter().map(topic_partition)
    });
    Ok((topic_partitions.collect(), counts))
}

/// All partitions of the topics.
fn all_partitions(
    context: &RequestContext,
    topics: &BTreeSet<String>,
) -> Result<(BTreeSet<TopicPartition>, PartitionCounts), Problem> {
    let mut topic_partitions = BTreeSet::new();
    let mut counts = PartitionCounts::new();
    for name in topics {
        let partitions = context.topic(name).map_err(|rejection| {
            Problem::rejected(rejection).with_detail(format!("topic {name} does not exist"))
        })?;
        if topic_partitions.len() + partitions.partitions as usize > PARTITIONS_MAX {
            return Err(
                Problem::rejected(Rejection::RecordListTooLarge).with_detail(format!(
                    "a fetch can read at most {PARTITIONS_MAX} partitions; request fewer topics"
                )),
            );
        }
        let topic_partition = |partition| (name.clone(), PartitionIndex(partition));
        topic_partitions.extend((0..partitions.partitions).map(topic_partition));
        counts.insert(name.clone(), partitions.partitions);
    }
    Ok((topic_partitions, counts))
}

/// Returns the committed offsets of the readable partitions for which the request gives no
/// position.
async fn committed_offsets(
    context: &RequestContext,
    group: &str,
    request: &FetchRequest,
    readable: &BTreeSet<TopicPartition>,
) -> Result<BTreeMap<TopicPartition, Offset>, Problem> {
    let requested: BTreeMap<PartitionId, &TopicPartition> = readable
        .iter()
        .filter(|topic_partition| !request.positions.contains_key(*topic_partition))
        .filter_map(|topic_partition| {
            Some((
                context
                    .partition(&topic_partition.0, topic_partition.1)
                    .ok()?,
                topic_partition,
            ))
        })
        .collect();
    if requested.is_empty() {
        return Ok(BTreeMap::new());
    }
    let offsets = GroupAction::FetchOffsets(OffsetFetch {
        fence: request.fence.clone(),
        partitions: Some(requested.keys().copied().collect()),
    });
    let GroupResponse::Offsets(offsets) = context.request_group(group, offsets).await? else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    let by_name = offsets.into_iter().filter_map(|stored| {
        let topic_partition = requested.get(&stored.partition)?;
        Some(((*topic_partition).clone(), stored.offset))
    });
    Ok(by_name.collect())
}

/// Resolves the partition id and start offset of each planned fetch.
async fn resolve_starts(
    context: &RequestContext,
    planned: &[PlannedFetch],
) -> Vec<Result<(PartitionId, Offset), Rejection>> {
    let partitions: Vec<Result<PartitionId, Rejection>> = planned
        .iter()
        .map(|part| context.partition(&part.topic, part.partition))
        .collect();
    let mut queries = BTreeMap::new();
    for (part, partition) in planned.iter().zip(&partitions) {
        let query = match part.start {
            FetchStart::At(_) => continue,
            FetchStart::Earliest => OffsetQuery::Earliest,
            FetchStart::Latest => OffsetQuery::Latest,
        };
        if let Ok(partition) = partition {
            queries.insert(*partition, query);
        }
    }
    let queried: Vec<PartitionId> = queries.keys().copied().collect();
    let responses = context.request_each(&queried, |partition| {
        Request::FindOffset(FindOffset {
            partition,
            query: queries
                .get(&partition)
                .copied()
                .unwrap_or(OffsetQuery::Earliest),
            leader_epoch: None,
        })
    });
    let found: BTreeMap<PartitionId, Result<Offset, Rejection>> = queried
        .iter()
        .copied()
        .zip(responses.await.into_iter().map(found_offset))
        .collect();
    let start = |(part, partition): (&PlannedFetch, Result<PartitionId, Rejection>)| {
        let partition = partition?;
        let offset = match part.start {
            FetchStart::At(offset) => offset,
            FetchStart::Earliest | FetchStart::Latest => found
                .get(&partition)
                .copied()
                .unwrap_or(Err(Rejection::NotLeader))?,
        };
        Ok((partition, offset))
    };
    planned.iter().zip(partitions).map(start).collect()
}

/// Extracts the offset from the response to an earliest or latest offset query.
fn found_offset(response: engine::RequestResult) -> Result<Offset, Rejection> {
    match response? {
        Response::OffsetFound(found) => found.offset.ok_or(Rejection::OffsetNotAvailable),
        _ => Err(Rejection::NotLeader),
    }
}

/// Fetches from all leader cores concurrently. Returns one result per planned partition.
async fn fetch_from_leaders(
    context: &RequestContext,
    request: &FetchRequest,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    wait_until: Monotonic,
) -> Vec<Result<Fetched, FetchRejection>> {
    let shard = &context.shard;
    let mut parts: Vec<Result<Fetched, FetchRejection>> = Vec::with_capacity(planned.len());
    let mut owners: BTreeMap<Owner, Vec<(usize, FetchPartition)>> = BTreeMap::new();
    for (index, start) in starts.iter().enumerate() {
        let routed = start.and_then(|(partition, offset)| {
            let owner = shard.leader_of(partition).ok_or(Rejection::NotLeader)?;
            Ok((owner, partition, offset))
        });
        if let Ok((owner, partition, offset)) = routed {
            let part = FetchPartition {
                partition,
                offset,
                bytes_max: request.bytes_max,
                leader_epoch: None,
                last_fetched_epoch: None,
            };
            owners.entry(owner).or_default().push((index, part));
        }
        parts.push(Err(fetch_error(
            routed.err().unwrap_or(Rejection::NotLeader),
        )));
    }
    // If a partition has already failed, report the error without waiting for records in the
    // others.
    let wait_until = if owners.values().map(Vec::len).sum::<usize>() < planned.len() {
        shard.now().monotonic
    } else {
        wait_until
    };
    let send = |(&owner, parts): (&Owner, &Vec<(usize, FetchPartition)>)| {
        let fetch = engine::Fetch {
            partitions: parts.iter().map(|(_, part)| *part).collect(),
            bytes_min: 1,
            bytes_max: request.bytes_max,
            wait_until,
            client_zone: None,
        };
        shard.send_to_owner(owner, Request::Fetch(fetch))
    };
    let pending: Vec<PendingResponse> = owners.iter().map(send).collect();
    for (response, pending) in collect_responses(pending)
        .await
        .into_iter()
        .zip(owners.values())
    {
        match response {
            Ok(Response::Fetched(fetched)) => {
                for ((index, _), part) in pending.iter().zip(fetched) {
                    parts[*index] = part.result;
                }
            }
            Ok(_) => {}
            Err(rejection) => {
                for (index, _) in pending {
                    parts[*index] = Err(fetch_error(rejection));
                }
            }
        }
    }
    parts
}

const fn fetch_error(rejection: Rejection) -> FetchRejection {
    FetchRejection {
        rejection,
        log_start_offset: None,
        high_watermark: None,
    }
}

/// Waits for all responses. The first response makes the remaining fetches complete early.
async fn collect_responses(mut pending: Vec<PendingResponse>) -> Vec<engine::RequestResult> {
    let mut responses: Vec<Option<engine::RequestResult>> = pending.iter().map(|_| None).collect();
    let mut waits_canceled = false;
    poll_fn(|context| {
        for (pending, response) in pending.iter_mut().zip(&mut responses) {
            if response.is_none()
                && let Poll::Ready(result) = Pin::new(pending).poll(context)
            {
                *response = Some(result);
            }
        }
        if !waits_canceled && responses.iter().any(Option::is_some) {
            waits_canceled = true;
            let waiting = pending.iter().zip(&responses);
            for (pending, _) in waiting.filter(|(_, response)| response.is_none()) {
                pending.complete_early();
            }
        }
        if responses.iter().all(Option::is_some) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    responses.into_iter().flatten().collect()
}

/// Decodes the fetched batches and builds each partition's entry in the response.
async fn decode_partitions(
    decoder: &mut BatchDecoder,
    planned: &[PlannedFetch],
    starts: &[Result<(PartitionId, Offset), Rejection>],
    parts: Vec<Result<Fetched, FetchRejection>>,
) -> Vec<FetchedPartition> {
    let mut partitions = Vec::with_capacity(planned.len());
    for ((part, start), read) in planned.iter().zip(starts).zip(parts) {
        let start = start.ok().map(|(_, offset)| offset);
        let mut fetched = FetchedPartition {
            topic: part.topic.clone(),
            partition: part.partition,
            next_offset: start,
            log_start_offset: None,
            high_watermark: None,
            rejection: None,
        };
        match read {
            Ok(read) => {
                fetched.log_start_offset = Some(read.log_start_offset);
                fetched.high_watermark = Some(read.high_watermark);
                let mut next = start.unwrap_or(read.log_start_offset);
                let decoded = decoder.read(&part.topic, part.partition, &mut next, read.batches);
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

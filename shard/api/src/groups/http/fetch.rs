//! `POST /v1/groups/{group}/messages:fetch`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionId, PartitionIndex};
use corelog_engine::limits::SESSION_TIMEOUT_MS;
use corelog_engine::metadata::Topic;
use corelog_engine::rejection::{GroupKind, Rejection};
use corelog_engine::request::{Heartbeat, MemberFence, OffsetFetch, Sync};
use corelog_engine::time::Monotonic;
use corelog_net::http::fetch::{
    FetchFrom, FetchRequest, FetchStart, PlannedFetch, TopicPartition, plan_fetch, validate_fetch,
};
use corelog_net::http::group::decode_partition_counts;
use corelog_net::http::{HttpResponse, Problem};
use corelog_runtime::sleep;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::consumer_protocol::{Assignment, decode_assignment};
use futures_lite::future::or;

use crate::fetch::http::{
    PartitionCounts, TRANSACTION_WAIT_MS_MIN, all_partitions, expand, read_visible,
    reserve_request, resolve_starts, respond,
};
use crate::fetch::service::{Consumer, ReadPosition};
use crate::groups::service::lag::NextRecords;
use crate::http::context::{RequestContext, next_request_number};
use crate::payloads;
use crate::share;

/// Once this many sources of withheld partitions have messages for a reader, the others are left to its later fetches.
const SEARCHED_SOURCES_MAX: usize = 16;

/// Maximum wait for a member without partitions, because it may receive an assignment meanwhile.
const UNASSIGNED_WAIT: Duration = Duration::from_secs(1);

/// Maximum wait while partitions are withheld, because another request may commit the offsets that release them.
const DRAINING_WAIT_MS: u64 = 1_000;

/// How often a waiting fetch renews its lease and checks for new partitions: a third of the minimum
/// session timeout.
const WATCH_INTERVAL: Duration = Duration::from_millis(*SESSION_TIMEOUT_MS.start() as u64 / 3);

/// The first and the longest interval at which a fetch checks whether the group's offsets are stable.
const STABLE_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(250));

/// Reads from the group's partitions, waiting up to the requested time for records.
pub(crate) async fn fetch(
    context: &mut RequestContext,
    group: &str,
) -> Result<HttpResponse, Problem> {
    let request = context.parse(validate_fetch).await?;
    reserve_request(context, &request).await?;
    if let Some(lease_ms) = request.lease_ms {
        return share::http::fetch_leased(context, group, &request, lease_ms).await;
    }
    // A fetch with positions may not involve the coordinator, which checks the type otherwise.
    if share::http::is_share_group(&context.service, group) {
        let error = Rejection::WrongGroupType(Some(GroupKind::Share)).for_group(group);
        let detail = format!("{error}; or add lease_ms to lease its messages");
        return Err(Problem::rejected(error.rejection).with_detail(detail));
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
    payloads::http::link(context, &mut read.messages).await;
    // The partitions may have moved to another member since the last renewal.
    renew().await?;
    Ok(respond(context, read).await)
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

//! Computes a consumer group's lag per partition.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_engine::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{
    CommittedOffset, Fetch, FetchPartition, GroupAction, GroupDescription, GroupResponse,
    OffsetFetch, PartitionDescription, Request, RequestResult, Response,
};
use corelog_net::http::group::{LogStats, PartitionLag};
use corelog_net::http::{MessageReader, Problem};
use corelog_wire::consumer_protocol::decode_assignment;

use super::body::reserve;
use super::context::RequestContext;
use super::decoder::BatchDecoder;
use crate::shard::Shard;

/// Maximum partitions per request whose oldest unread record is looked up, because each lookup
/// costs a read. The age of the others is reported as unknown.
const AGE_LOOKUPS_MAX: usize = 1_000;

/// Returns the lag of every assigned partition and of all partitions of topics with committed
/// offsets, sorted by topic and index.
pub(super) async fn partition_lags(
    context: &RequestContext,
    group: &str,
    description: &GroupDescription,
) -> Result<Vec<PartitionLag>, Problem> {
    let action = GroupAction::FetchOffsets(OffsetFetch {
        fence: None,
        partitions: None,
    });
    let GroupResponse::Offsets(stored) = context.request_group(group, action).await? else {
        return Err(Rejection::CoordinatorUnavailable.into());
    };
    let mut offsets = positions(&context.shard, stored);
    for assignment in description.members.iter().map(|member| &member.assignment) {
        for (topic, partitions) in decode_assignment(assignment).unwrap_or_default() {
            let partitions = partitions.into_iter().map(PartitionIndex);
            let known = partitions.filter_map(|index| context.partition(&topic, index).ok());
            for partition in known {
                offsets.entry(partition).or_default();
            }
        }
    }
    let partitions: Vec<PartitionId> = offsets.keys().copied().collect();
    let log_state = context.describe_partitions(&partitions).await;
    let mut timestamps = oldest_unread_timestamps(context, &offsets, &partitions, &log_state).await;
    let mut lags = Vec::with_capacity(partitions.len());
    for ((partition, committed), log_state) in offsets.into_iter().zip(log_state) {
        let topic = context
            .shard
            .image(|image| image.topic(partition.topic).map(|topic| topic.name.clone()));
        // Ignore the offsets of deleted topics.
        let Some(topic) = topic else { continue };
        lags.push(PartitionLag {
            topic,
            partition: partition.partition.get(),
            committed,
            stats: log_state.map(|log_state| LogStats {
                log_start_offset: log_state.log_start_offset,
                high_watermark: log_state.high_watermark,
                log_bytes: log_state.log_bytes,
                oldest_unread_ms: timestamps.remove(&partition),
            }),
        });
    }
    lags.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok(lags)
}

/// Returns the committed offset for every partition of the topics that the group has committed to.
/// `None` means that the partition has no commit, so all its records count as lag.
pub(super) fn positions(
    shard: &Shard,
    committed: Vec<CommittedOffset>,
) -> BTreeMap<PartitionId, Option<Offset>> {
    let topics: BTreeSet<TopicId> = committed
        .iter()
        .map(|entry| entry.partition.topic)
        .collect();
    let mut positions: BTreeMap<_, _> = shard.image(|image| {
        let topics = topics.iter().filter_map(|topic| image.topic(*topic));
        let partitions = topics.flat_map(|topic| topic.iter());
        partitions.map(|(partition, _)| (partition, None)).collect()
    });
    let committed = committed.into_iter();
    positions.extend(committed.map(|entry| (entry.partition, Some(entry.offset))));
    positions
}

/// Returns the timestamp of the oldest unread record of each partition that has one.
async fn oldest_unread_timestamps(
    context: &RequestContext,
    offsets: &BTreeMap<PartitionId, Option<Offset>>,
    partitions: &[PartitionId],
    log_state: &[Result<PartitionDescription, Rejection>],
) -> BTreeMap<PartitionId, u64> {
    let mut unread = BTreeMap::new();
    for (partition, log_state) in partitions.iter().zip(log_state) {
        let Ok(log_state) = log_state else { continue };
        let committed = offsets.get(partition).copied().flatten();
        let next = committed
            .unwrap_or(log_state.log_start_offset)
            .max(log_state.log_start_offset);
        if next < log_state.high_watermark && unread.len() < AGE_LOOKUPS_MAX {
            unread.insert(*partition, next);
        }
    }
    let lagging: Vec<PartitionId> = unread.keys().copied().collect();
    let now = context.shard.now().monotonic;
    let responses = context.request_each(&lagging, |partition| {
        Request::Fetch(Fetch {
            partitions: vec![FetchPartition {
                partition,
                offset: unread.get(&partition).copied().unwrap_or(Offset::ZERO),
                bytes_max: 1,
                leader_epoch: None,
                last_fetched_epoch: None,
            }],
            bytes_min: 1,
            bytes_max: 1,
            wait_until: now,
            client_zone: None,
        })
    });
    let mut timestamps = BTreeMap::new();
    for ((partition, next), response) in unread.iter().zip(responses.await) {
        if let Some(timestamp_ms) = first_timestamp_ms(context, *next, response).await {
            timestamps.insert(*partition, timestamp_ms);
        }
    }
    timestamps
}

async fn first_timestamp_ms(
    context: &RequestContext,
    next: Offset,
    response: RequestResult,
) -> Option<u64> {
    let Ok(Response::Fetched(parts)) = response else {
        return None;
    };
    let fetched = parts.into_iter().next()?.result.ok()?;
    let fetched_bytes = fetched.batches.iter().map(Bytes::len).sum();
    let reservation = reserve(&context.shard, fetched_bytes).await.ok()?;
    let mut decoder = BatchDecoder::new(MessageReader::new(1, usize::MAX), reservation);
    let mut next = next;
    // An unreadable batch only leaves the age unknown. The lag in records and bytes is still
    // reported.
    let _ = decoder
        .read("", PartitionIndex::ZERO, &mut next, fetched.batches)
        .await;
    let (messages, _) = decoder.finish();
    messages.first()?.timestamp_ms
}

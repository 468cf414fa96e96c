//! Computes a consumer group's lag per partition.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use corelog_engine::ids::{Offset, PartitionId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupDescription, PartitionDescription};
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::http::Problem;
use corelog_net::http::group::{LogStats, PartitionLag, unread_offsets};
use corelog_runtime::timeout;
use corelog_wire::consumer_protocol::decode_assignment;
use futures_lite::future::zip;

use super::context::RequestContext;
use super::fetch::read_one;
use crate::service::Positions;

/// Maximum partitions per request whose oldest unread record is looked up, because each lookup
/// costs a read. The age of the others is reported as unknown.
const AGE_LOOKUPS_MAX: usize = 1_000;

/// Ages that are not looked up within this time are also reported as unknown.
const AGE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the lag of every assigned partition and of all partitions of topics with committed
/// offsets, sorted by topic and index.
pub(super) async fn partition_lags(
    context: &RequestContext,
    group: &str,
    description: &GroupDescription,
) -> Result<Vec<PartitionLag>, Problem> {
    let service = &context.service;
    let mut offsets = service.positions(group).await?;
    for assignment in description.members.iter().map(|member| &member.assignment) {
        for (topic, partitions) in decode_assignment(assignment).unwrap_or_default() {
            if !service.permits(Action::Topic(TopicAccess::Describe, &topic)) {
                continue;
            }
            let partitions = partitions.into_iter();
            let known = partitions.filter_map(|index| service.partition(&topic, index).ok());
            for partition in known {
                offsets.entry(partition).or_default();
            }
        }
    }
    let log_state = service.describe_partitions(offsets.keys()).await;
    let mut timestamps = oldest_unread_timestamps(context, &offsets, &log_state).await;
    let mut lags = Vec::with_capacity(offsets.len());
    for ((partition, committed), log_state) in offsets.into_iter().zip(log_state) {
        let topic =
            service.catalog(|catalog| catalog.topic(partition.topic).map(|it| it.name.clone()));
        // Ignore the offsets of deleted topics.
        let Ok(topic) = topic else { continue };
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

/// Returns the timestamp of the oldest unread record of each partition that has one.
async fn oldest_unread_timestamps(
    context: &RequestContext,
    positions: &Positions,
    logs: &[Result<PartitionDescription, Rejection>],
) -> BTreeMap<PartitionId, u64> {
    let lagging = positions
        .iter()
        .zip(logs)
        .filter(|((id, _), _)| context.service.permits_topic(TopicAccess::Read, id.topic))
        .filter_map(|((id, committed), log)| {
            let log = log.ok()?;
            let mut unread = unread_offsets(*committed, log.log_start_offset, log.high_watermark);
            Some((*id, Offset(unread.next()?)))
        });
    let lagging = RefCell::new(lagging.take(AGE_LOOKUPS_MAX));
    let next = || lagging.borrow_mut().next();
    let timestamps = RefCell::new(BTreeMap::new());
    let reader = async || {
        while let Some((id, offset)) = next() {
            // An unreadable batch only leaves the age unknown.
            let read = read_one(context, "", id, offset).await;
            if let Some(timestamp_ms) = read.messages.first().and_then(|it| it.timestamp_ms) {
                timestamps.borrow_mut().insert(id, timestamp_ms);
            }
        }
    };
    // Only four reads at a time, because the size of a batch is unknown until it is in memory.
    let readers = zip(zip(reader(), reader()), zip(reader(), reader()));
    timeout(AGE_LOOKUP_TIMEOUT, readers).await;
    timestamps.into_inner()
}

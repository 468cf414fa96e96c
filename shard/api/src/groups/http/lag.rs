//! Computes a group's lag per partition.

use std::collections::BTreeMap;

use corelog_engine::group::{GroupProgress, SubscribedTopic};
use corelog_engine::ids::{Offset, PartitionId, TopicId};
use corelog_engine::metadata::Isolation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupDescription, PartitionDescription};
use corelog_engine::share::SubscriptionKind;
use corelog_engine::tenant::{Action, TopicAccess};
use corelog_net::http::Problem;
use corelog_net::http::group::{LogStats, PartitionLag};
use corelog_runtime::tenants::consume_budget;
use corelog_wire::consumer_protocol::decode_assignment;

use crate::fetch::service::ReadPosition;
use crate::groups::service::lag::ShareStatuses;
use crate::groups::service::offsets::Positions;
use crate::http::context::RequestContext;
use crate::service::Service;

/// Maximum partitions per request whose oldest unread record is looked up, because each lookup
/// costs a read. The age of the others is reported as unknown.
const AGE_LOOKUPS_MAX: usize = 1_000;

/// Once this many partitions have messages, the lag of the others may include offsets without one.
const SEARCHED_BACKLOGS_MAX: usize = 64;

/// The lag of a group by partition.
pub(crate) type Lags = BTreeMap<PartitionId, PartitionLag>;

/// Returns the lag of every assigned partition and of all partitions of topics with committed
/// offsets or a subscription, sorted by topic and index. Also returns the net rate of their sum, and the retry logs.
/// `reserved_entries` are those for which the request already holds memory.
pub(crate) async fn partition_lags(
    context: &RequestContext,
    group: &str,
    description: &GroupDescription,
    progress: &GroupProgress,
    reserved_entries: usize,
) -> Result<(Vec<PartitionLag>, Option<f64>, ShareStatuses), Problem> {
    let service = &context.service;
    let mut offsets = service.offsets().positions(group).await?;
    let holding = progress
        .subscriptions
        .iter()
        .filter(|found| !found.is_evicted);
    service
        .offsets()
        .add_topics(&mut offsets, holding.map(|found| found.topic));
    context.shrink_listing(reserved_entries + 2 * offsets.len());
    for assignment in description.members.iter().map(|member| &member.assignment) {
        for (topic, partitions) in decode_assignment(assignment).unwrap_or_default() {
            consume_budget().await;
            if !service.permits(Action::Topic(TopicAccess::Describe, &topic)) {
                continue;
            }
            let topic = service.viewed_topic(topic);
            for index in partitions {
                consume_budget().await;
                if let Ok(partition) = service.partitions().find(&topic, index) {
                    offsets.entry(partition).or_default();
                }
            }
        }
    }
    let shares = service
        .lag()
        .share_statuses(service.viewed_tenant_id(), group)
        .await;
    for partition in shares.keys() {
        offsets.entry(*partition).or_default();
    }
    context
        .reserve_entries(reserved_entries + 2 * offsets.len())
        .await?;
    let logs = service.partitions().describe(offsets.keys()).await;
    let mut lags = combine(&offsets, &shares, logs);
    skip_to_starts(&mut lags, progress);
    add_losses(&mut lags, &progress.subscriptions);
    skip_empty_offsets(service, group, AGE_LOOKUPS_MAX, &mut lags).await;
    exclude_deleted_voids(service, &mut lags).await;
    let net_rate = net_rate(service, group, &lags).await;

    let mut named = Vec::with_capacity(lags.len());
    for (id, lag) in lags {
        consume_budget().await;
        // Ignore the offsets of deleted topics.
        let name =
            service.catalog(|catalog| catalog.topic(id.topic).map(|topic| topic.name.clone()));
        named.extend(name.map(|topic| PartitionLag { topic, ..lag }));
    }
    named.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    Ok((named, net_rate, shares))
}

/// Builds the lags without topic names and ages. `logs` has one entry for each position.
pub(crate) fn combine(
    positions: &Positions,
    shares: &ShareStatuses,
    logs: impl IntoIterator<Item = Result<PartitionDescription, Rejection>>,
) -> Lags {
    let lags = positions
        .iter()
        .zip(logs)
        .map(|((id, committed), mut log)| {
            let retry_log = shares.get(id);
            let share = match retry_log.map(|log| (log.kind, &log.status)) {
                None | Some((SubscriptionKind::Consumer, _)) => None,
                Some((_, Err(rejection))) => {
                    log = Err(*rejection);
                    None
                }
                Some((kind, Ok(status))) => {
                    let mut status = status.clone();
                    // A shadow group receives only redrives, so the source is not part of its lag.
                    if let (SubscriptionKind::Shadow, Ok(log)) = (kind, log) {
                        status.read_offset = log.high_watermark;
                        status.source_cursor = log.high_watermark;
                    }
                    Some(status)
                }
            };
            let waits_for_transactions =
                retry_log.is_none_or(|log| log.isolation == Isolation::ReadCommitted);
            let lag = PartitionLag {
                topic: String::new(),
                partition: id.partition.get(),
                committed: share
                    .as_ref()
                    .map(|share| share.start_offset)
                    .or(*committed),
                share,
                is_shadow: retry_log.is_some_and(|log| log.kind == SubscriptionKind::Shadow),
                empty_until: None,
                given_up: Default::default(),
                stats: log.map(|log| LogStats {
                    log_start_offset: log.log_start_offset,
                    deleted_voids: log.deleted_voids,
                    high_watermark: log.high_watermark,
                    open_transaction: log.last_stable_offset.filter(|_| waits_for_transactions),
                    log_bytes: retained_bytes(&log),
                    oldest_unread_ms: None,
                }),
            };
            (*id, lag)
        });
    lags.collect()
}

/// Like [`combine`], except that it describes the logs, and that the lag of a group with nothing to receive is zero.
pub(super) async fn combine_exactly(
    service: &Service,
    group: &str,
    positions: &Positions,
    shares: &ShareStatuses,
) -> Lags {
    let logs = service.partitions().describe(positions.keys()).await;
    let mut lags = combine(positions, shares, logs);
    skip_empty_offsets(service, group, SEARCHED_BACKLOGS_MAX, &mut lags).await;
    lags
}

/// Excludes the markers and the aborted or compacted records from the losses of a consumer group. The description of a log has
/// only those directly below its start. A share group counts its own losses.
pub(crate) async fn exclude_deleted_voids(service: &Service, lags: &mut Lags) {
    let mut ends = Vec::new();
    let mut losses = Vec::new();
    for (id, lag) in lags {
        consume_budget().await;
        let has_loss = lag.stats.is_ok_and(|stats| lag.expired_records(&stats) > 0);
        if let (true, None, Some(committed), Ok(stats)) =
            (has_loss, &lag.share, lag.committed, &mut lag.stats)
        {
            ends.push((*id, stats.log_start_offset));
            losses.push((committed, stats));
        }
    }
    let found = service.partitions().voids(&ends).await;
    for ((committed, stats), voids) in losses.into_iter().zip(found) {
        if let Some(voids) = voids {
            let count = voids.count(committed..stats.log_start_offset);
            stats.deleted_voids = stats.deleted_voids.max(count);
        }
    }
}

/// Adds what a consumer group has lost by giving way.
pub(crate) fn add_losses(lags: &mut Lags, subscriptions: &[SubscribedTopic]) {
    for SubscribedTopic { topic, loss, .. } in subscriptions {
        for (&partition, lost) in loss.iter().flat_map(|loss| &loss.messages) {
            let id = PartitionId {
                topic: *topic,
                partition,
            };
            lags.entry(id).and_modify(|lag| lag.given_up = *lost);
        }
    }
}

/// Excludes the records that the members have skipped by starting at the latest offset.
fn skip_to_starts(lags: &mut Lags, progress: &GroupProgress) {
    for (partition, start) in &progress.starts {
        if let Some(lag) = lags.get_mut(partition)
            && let Ok(stats) = lag.stats
            && lag.committed < Some(stats.log_start_offset)
        {
            lag.empty_until = Some(*start);
        }
    }
}

/// Excludes the markers and the aborted or compacted records that the group would pass next, and finds the age of what
/// follows them, until `found_max` partitions have a message.
async fn skip_empty_offsets(service: &Service, group: &str, found_max: usize, lags: &mut Lags) {
    let mut positions = Vec::new();
    for (&partition, lag) in lags.iter() {
        consume_budget().await;
        positions.extend(lag.first_unread().map(|offset| ReadPosition {
            partition,
            offset,
            isolation: service.lag().isolation(group, partition),
        }));
    }
    let found = service.lag().next_messages(&positions, found_max);
    for (partition, next) in found.await {
        let Some(lag) = lags.get_mut(&partition) else {
            continue;
        };
        lag.empty_until = Some(next.offset);
        // An operator or a monitor who may not read the record still gets its age, as in the metrics.
        if let Ok(stats) = &mut lag.stats
            && (service.sees_all_tenants()
                || service.permits_topic(TopicAccess::Read, partition.topic))
        {
            stats.oldest_unread_ms = next.timestamp_ms.and_then(|ms| ms.try_into().ok());
        }
    }
}

/// The records per second by which the total lag shrinks, if it is known for all partitions.
async fn net_rate(service: &Service, group: &str, lags: &Lags) -> Option<f64> {
    let mut topics: BTreeMap<TopicId, u64> = BTreeMap::new();
    for (id, lag) in lags {
        let total = topics.entry(id.topic).or_default();
        *total = total.saturating_add(lag.records(&lag.stats.ok()?));
    }
    let tenant = service.viewed_tenant_id();
    let observed = topics
        .into_iter()
        .map(|(topic, records)| ((tenant, group.to_owned(), topic), records));
    service
        .lag()
        .rates(observed.collect())
        .await?
        .into_iter()
        .try_fold(0.0, |sum, rate| Some(sum + rate?))
}

/// Estimates the size of both tiers. Local records that are already uploaded count once.
pub(crate) fn retained_bytes(log: &PartitionDescription) -> u64 {
    let Some(remote) = log.remote else {
        return log.log_bytes;
    };
    let records_from = |offset: Offset| log.log_end_offset.get().saturating_sub(offset.get());
    let local_only = records_from(remote.end.max(remote.local_start));
    let scaled = u128::from(log.log_bytes) * u128::from(local_only);
    let local_bytes = scaled / u128::from(records_from(remote.local_start).max(1));
    remote.bytes.saturating_add(local_bytes as u64)
}

//! Counts the messages that a group has not processed, for the preview of a change.

use std::collections::BTreeMap;

use corelog_engine::ids::{Offset, PartitionId, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::PartitionDescription;
use corelog_engine::share::ShareStatus;
use corelog_engine::tenant::{Action, GroupAccess, TopicAccess};

use super::lag::{Lags, combine, combine_exactly};
use crate::groups::service::lag::ShareStatuses;
use crate::groups::service::offsets::Positions;
use crate::http::context::RequestContext;
use crate::service::Service;

/// The part of each partition that would be deleted or passed, as a log that ends at the first offset that remains.
pub(crate) type Prefixes = BTreeMap<PartitionId, PartitionDescription>;

/// The offsets and the retry logs of a group of the viewed tenant. Each retry log has an entry in the offsets.
pub(super) async fn progress_of(
    service: &Service,
    group: &str,
) -> Result<(Positions, ShareStatuses), Rejection> {
    let tenant = service.viewed_tenant_id();
    let subscribed = service.offsets().subscribed_positions(tenant, group);
    let mut positions = subscribed.await?.positions;
    let logs = service.lag().share_statuses(tenant, group).await;
    for partition in logs.keys() {
        positions.entry(*partition).or_default();
    }
    Ok((positions, logs))
}

/// The unfinished messages of a group, in the topics that the principal may describe.
pub(crate) struct Backlog {
    pub logs: ShareStatuses,
    pub lags: Lags,
}

impl Backlog {
    /// Measures the result of [`progress_of`].
    pub(super) async fn measure(
        context: &RequestContext,
        service: &Service,
        group: &str,
        (positions, logs): (Positions, ShareStatuses),
    ) -> Result<Self, Rejection> {
        context.reserve_entries(2 * positions.len()).await?;
        let lags = combine_exactly(service, group, &positions, &logs).await;
        Ok(Self { logs, lags })
    }

    /// The backlog in `topic`, or in all topics. `None` if part of it is unavailable, or the principal may not describe it.
    pub(crate) async fn if_known(
        context: &RequestContext,
        service: &Service,
        group: &str,
        topic: Option<TopicId>,
    ) -> Option<Self> {
        if !service.permits(Action::Group(GroupAccess::Describe, group))
            || topic.is_some_and(|topic| !service.permits_topic(TopicAccess::Describe, topic))
        {
            return None;
        }
        let (mut positions, mut logs) = progress_of(service, group).await.ok()?;
        let is_counted = |id: &PartitionId| topic.is_none_or(|topic| id.topic == topic);
        positions.retain(|id, _| is_counted(id));
        logs.retain(|id, _| is_counted(id));
        let backlog = Self::measure(context, service, group, (positions, logs)).await;
        backlog.ok().filter(Self::is_complete)
    }

    /// Whether the counts include every partition.
    pub(crate) fn is_complete(&self) -> bool {
        // The offsets of a deleted topic remain for a while.
        let mut lags = self.lags.values();
        lags.all(|lag| matches!(lag.stats, Ok(_) | Err(Rejection::UnknownTopicOrPartition)))
            && self.logs.values().all(|log| log.status.is_ok())
    }

    /// An upper bound of the messages in each topic.
    pub(crate) fn by_topic(&self) -> BTreeMap<TopicId, u64> {
        let mut topics = BTreeMap::<TopicId, u64>::new();
        for (id, lag) in &self.lags {
            let total = topics.entry(id.topic).or_default();
            *total = total.saturating_add(lag.stats.map_or(0, |stats| lag.records(&stats)));
        }
        topics
    }

    /// Their sum.
    pub(crate) fn messages(&self) -> u64 {
        self.by_topic().into_values().fold(0, u64::saturating_add)
    }

    pub(crate) fn partitions_of(&self, topic: TopicId) -> Vec<PartitionId> {
        let partitions = self.lags.keys().copied();
        partitions.filter(|id| id.topic == topic).collect()
    }

    /// The sum of a figure over the retry logs.
    pub(crate) fn sum(&self, figure: fn(&ShareStatus) -> u64) -> u64 {
        let statuses = self.logs.values().flat_map(|log| &log.status);
        statuses.map(figure).fold(0, u64::saturating_add)
    }
}

/// The lag of the group if the partitions ended with their prefixes.
pub(crate) async fn count_unprocessed(
    service: &Service,
    group: &str,
    prefixes: &Prefixes,
) -> Result<u64, Rejection> {
    let (mut positions, shares) = progress_of(service, group).await?;
    positions.retain(|id, _| prefixes.contains_key(id));
    let logs = positions.keys().map(|id| Ok(prefixes[id]));
    let mut total = 0;
    for lag in combine(&positions, &shares, logs).into_values() {
        let stats = lag.stats?;
        // The unfinished messages of a share group may lie beyond the prefix, or below the log start.
        let first = lag.committed.unwrap_or(Offset::ZERO).get();
        let span = stats.high_watermark.get().saturating_sub(first);
        total += lag.records(&stats).min(span);
    }
    Ok(total)
}

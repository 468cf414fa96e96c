//! Collects the lag and the share state of groups, for the metrics and for the list of what needs attention.
//!
//! Invariants:
//! 1. A topic's lag covers all of its partitions or is omitted. A topic is included if the group
//!    leases from it or has committed to any of its partitions, or if it holds or has lost data there and has commits elsewhere.
//!    In partitions without a commit, all records count as
//!    lag, as in [`crate::groups::http::lag`].
//! 2. The number of groups queried, the number of series and the collection time are bounded.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use corelog_engine::fairness::SharedLimit;
use corelog_engine::group::SubscribedTopic;
use corelog_engine::ids::{CoreIndex, Offset, PartitionId, TenantId, TopicId};
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{GroupListing, HeldData, PartitionDescription};
use corelog_engine::tenant::{Action, GroupAccess};
use corelog_net::http::backlog::Backlog;
use corelog_runtime::{clock, timeout};

use super::exposition::Labels;
use super::groups::ShareMetrics;
use super::selection::{magnitude, select_fairly};
use crate::fetch::service::ReadPosition;
use crate::groups::http::lag::{Lags, add_losses, combine, exclude_deleted_voids};
use crate::groups::service::lag::ShareStatuses;
use crate::groups::service::offsets::{GroupPositions, Positions};
use crate::mesh::CoreReport;
use crate::service::{Routing, Service};

/// Maximum number of groups queried.
const GROUPS_MAX: usize = 1_000;

/// The [`SharedLimit`] on (group, topic) series.
const LAGS_MAX: usize = 1_000;

/// Maximum number of committed offsets exported.
const OFFSETS_MAX: usize = 1_000;

/// Smaller lags rank equally in the selection of offsets, so that a group that keeps up does not change it.
const RANKED_LAG_MIN: u64 = 1_000;

/// Lags that are not collected within this time are omitted from the metrics.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The age of unread records costs a read, so it covers this many partitions per series: those with the
/// largest backlog. Partitions without a message do not count.
const AGE_LOOKUPS_MAX: usize = 16;

/// Maximum number of further partitions, over all series, that are searched in case the first ones have no message.
const SPARE_CURSORS_MAX: usize = 100_000;

/// The state of the source partitions.
pub(super) type Logs = BTreeMap<PartitionId, Result<PartitionDescription, Rejection>>;

/// The metrics of some groups.
#[derive(Debug, Default)]
pub(super) struct GroupLags {
    pub series: Vec<GroupMetrics>,
    pub offsets: Vec<CommittedOffset>,
    /// Groups that were not queried, or that lack the series of a topic.
    pub omitted_groups: usize,
    /// Those of them that exceed a limit. The others are unavailable, or were not reached in time.
    pub excess_groups: usize,
    /// Offsets of `series` that are not in `offsets`.
    pub omitted_offsets: usize,
}

impl GroupLags {
    fn add_offsets(&mut self, new: impl Iterator<Item = CommittedOffset>) {
        self.offsets.extend(new);
        // Trimming sorts, so it is not done for every series.
        if self.offsets.len() > 2 * OFFSETS_MAX {
            self.trim_offsets();
        }
    }

    /// Keeps the offsets with the largest lag.
    fn trim_offsets(&mut self) {
        let offsets = std::mem::take(&mut self.offsets);
        let count = offsets.len();
        self.offsets = select_fairly(offsets, OFFSETS_MAX, |offset| {
            let lag = Reverse(magnitude(offset.lag / RANKED_LAG_MIN));
            (offset.tenant, (lag, offset.series, offset.partition))
        });
        self.omitted_offsets += count - self.offsets.len();
    }
}

/// The position of a group in one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommittedOffset {
    pub tenant: TenantId,
    /// An index into [`GroupLags::series`].
    pub series: usize,
    pub partition: u32,
    pub offset: Offset,
    pub lag: u64,
}

/// The metrics of one group and topic.
#[derive(Debug, Default)]
pub(super) struct GroupMetrics {
    pub tenant: String,
    pub group: String,
    pub topic: String,
    pub records: u64,
    /// What those wait for.
    pub backlog: Backlog,
    pub bytes: u64,
    pub age_ms: Option<u64>,
    /// Records per second by which the lag shrinks.
    pub net_rate: Option<f64>,
    pub retention_percent: u64,
    /// The size of the expired records that retention keeps for the group.
    pub held_bytes: Option<u64>,
    /// Whether a partition refuses publishes because of them.
    pub refuses_publishes: bool,
    /// The records that the topic removed before the group had finished them.
    pub expired_records: u64,
    /// The same, without the losses after which the group has continued.
    pub unresolved_records: u64,
    /// When a consumer group last gave way, or continued after that, in milliseconds since the Unix epoch.
    pub gave_way_at_ms: Option<u64>,
    /// Whether it has lost its offsets, and has not returned since.
    pub is_evicted: bool,
    pub share: Option<ShareMetrics>,
}

impl GroupMetrics {
    pub(super) fn labels(&self) -> Labels {
        vec![
            ("tenant", self.tenant.clone()),
            ("group", self.group.clone()),
            ("topic", self.topic.clone()),
        ]
    }
}

/// A series whose age is not yet known.
#[derive(Default)]
struct Series {
    metrics: GroupMetrics,
    retention_ms: Option<u64>,
    oldest_parked_ms: Option<u64>,
    /// Whether a mirror has set all positions of the share group.
    is_copied: bool,
    /// The partitions with records that must still be read, the largest backlog first.
    cursors: Vec<Cursor>,
    /// The partition, committed offset and lag of each partition with a commit.
    offsets: Vec<(u32, Offset, u64)>,
    /// The partitions that keep expired records which the group has not finished, each with the group's position.
    held: Vec<(Offset, HeldData)>,
}

/// The oldest record that a group must still read from a partition.
struct Cursor {
    partition: PartitionId,
    offset: Offset,
    /// The size of the records from there.
    bytes: u64,
    /// The offsets that count toward the lag without having been read.
    unread: Range<u64>,
}

impl Series {
    /// Attributes the held data to the group. In a mirror, one that is behind the lowest holder only has copied offsets.
    fn add_held(&mut self, is_mirror: bool) {
        for (cursor, held) in &self.held {
            if !is_mirror || *cursor >= held.position {
                *self.metrics.held_bytes.get_or_insert(0) += held.bytes;
                self.metrics.refuses_publishes |= held.refuses_publishes;
            }
        }
    }

    /// Also removes the offsets without a message from the lag, as far as it passes them.
    async fn look_up_age(&mut self, service: &Service) -> Option<()> {
        let age = |timestamp_ms| clock::now().wall.0.saturating_sub(timestamp_ms);
        let positions = Vec::from_iter(self.cursors.iter().map(|cursor| {
            ReadPosition {
                partition: cursor.partition,
                offset: cursor.offset,
                isolation: service
                    .lag()
                    .isolation(&self.metrics.group, cursor.partition),
            }
        }));
        let found = service
            .lag()
            .next_messages(&positions, AGE_LOOKUPS_MAX)
            .await;
        for Cursor {
            partition, unread, ..
        } in &self.cursors
        {
            let end = found.get(partition).map_or(0, |next| next.offset.get());
            let empty = end.min(unread.end).saturating_sub(unread.start);
            self.metrics.records = self.metrics.records.saturating_sub(empty);
            self.metrics.backlog.remove_empty(empty);
        }
        if self.metrics.records == 0 {
            self.metrics.bytes = 0;
            self.metrics.retention_percent = 0;
        }
        let mut largest = self.cursors.iter().take(AGE_LOOKUPS_MAX);
        let is_known = |cursor: &Cursor| {
            let next = found.get(&cursor.partition);
            next.is_some_and(|next| next.is_final)
        };
        if !largest.all(is_known) {
            return None;
        }
        let mut age_ms = 0;
        for timestamp_ms in found.values().filter_map(|next| next.timestamp_ms) {
            age_ms = age(timestamp_ms.try_into().ok()?).max(age_ms);
        }
        let metrics = &mut self.metrics;
        metrics.retention_percent = metrics
            .retention_percent
            .max(percent(age_ms, self.retention_ms));
        metrics.age_ms = Some(self.oldest_parked_ms.map_or(0, age).max(age_ms));
        Some(())
    }
}

fn percent(used: u64, limit: Option<u64>) -> u64 {
    limit.map_or(0, |limit| used.saturating_mul(100) / limit.max(1))
}

/// Returns the metrics of the groups that this broker coordinates and that the principal may describe.
pub(super) async fn group_lags(service: &Service, cores: &[(CoreIndex, CoreReport)]) -> GroupLags {
    let local = cores.iter().flat_map(|(_, core)| &core.partitions);
    let mut logs: Logs = local.map(|(id, log)| (*id, Ok(*log))).collect();
    service.lag().retain_current(&mut logs);
    let on_broker = service.with_routing(Routing::Broker);
    let listed = timeout(COLLECT_TIMEOUT, visible_groups(&on_broker)).await;
    let (groups, _) = listed.unwrap_or_default();
    lags_of(service, groups, logs, COLLECT_TIMEOUT).await
}

/// The groups that the principal may describe, and whether those are all.
pub(super) async fn visible_groups(service: &Service) -> (Vec<(TenantId, String)>, bool) {
    if service.sees_all_tenants() {
        let responses = service.groups().of_all_tenants().await;
        let is_complete = responses.iter().all(Result::is_ok);
        return (
            responses.into_iter().flatten().flatten().collect(),
            is_complete,
        );
    }
    let mut groups = Vec::new();
    let visit = async |listing: GroupListing| {
        // One more than are examined shows that some were omitted.
        if groups.len() > GROUPS_MAX {
            return ControlFlow::Break(());
        }
        if service.permits(Action::Group(GroupAccess::Describe, &listing.group)) {
            groups.push((service.principal().tenant_id, listing.group));
        }
        ControlFlow::Continue(())
    };
    let is_complete = service.groups().list("", visit).await.is_ok();
    (groups, is_complete)
}

/// Returns the metrics of each of `groups` on each of its topics. `logs` are those that need not be queried. The lags and
/// their ages may each take `time_max`.
pub(super) async fn lags_of(
    service: &Service,
    groups: Vec<(TenantId, String)>,
    mut logs: Logs,
    time_max: Duration,
) -> GroupLags {
    // Retries for one offline partition would use up the time of all other groups.
    let service = &service.with_routing(Routing::ClusterWithoutRetries);
    let mut collected = Vec::<Series>::new();
    let mut observed = Vec::new();
    let mut result = GroupLags {
        omitted_groups: groups.len(),
        excess_groups: groups.len().saturating_sub(GROUPS_MAX),
        ..GroupLags::default()
    };
    let collect_all = async {
        let mut limit = SharedLimit::new(LAGS_MAX);
        let mut spare_cursors = SPARE_CURSORS_MAX;
        for (tenant, group) in select_groups(groups) {
            if !limit.fits(tenant, 1) {
                result.excess_groups += 1;
                continue;
            }
            let found = service.offsets().subscribed_positions(tenant, &group).await;
            let Ok(GroupPositions {
                mut positions,
                topics,
            }) = found
            else {
                continue;
            };
            // A group that never commits has no known lag, and what it holds is bounded.
            let has_commits = positions.values().any(Option::is_some);
            let mut uncommitted = uncommitted_topics(&positions, &topics);
            positions.retain(|id, _| has_commits || !uncommitted.contains(&id.topic));
            let shares = service.lag().share_statuses(tenant, &group).await;
            for partition in shares.keys() {
                positions.entry(*partition).or_default();
                uncommitted.remove(&partition.topic);
            }
            describe_remote_logs(service, &positions, &mut logs).await;
            omit_harmless(&mut positions, uncommitted, &logs);
            let mut missing = BTreeSet::from_iter(positions.keys().map(|id| id.topic));
            missing.retain(|id| service.catalog(|catalog| catalog.unaudited().topic(*id).is_ok()));
            let mut lags = combine(&positions, &shares, positions.keys().map(|id| logs[id]));
            exclude_deleted_voids(service, &mut lags).await;
            add_losses(&mut lags, &topics);
            let mut all_series = BTreeMap::from_iter(topic_series(lags, &shares, &logs));
            note_giving_way(&mut all_series, &topics);
            for (id, mut series) in all_series {
                service.catalog(|catalog| {
                    if !limit.fits(tenant, 1) {
                        return;
                    }
                    let Some(topic) = catalog.unaudited().topic(id).ok() else {
                        return;
                    };
                    limit.add(tenant, 1);
                    missing.remove(&id);
                    series.metrics.tenant.clone_from(&topic.tenant);
                    series.metrics.group.clone_from(&group);
                    series.metrics.topic.clone_from(&topic.name);
                    let unread_bytes = series.cursors.first().map_or(0, |cursor| cursor.bytes);
                    // The limits do not apply to a topic that is only compacted.
                    let retention = topic.settings.retention();
                    series.metrics.retention_percent = percent(unread_bytes, retention.bytes);
                    if service.lag().retention_waits(topic, &group) && !series.is_copied {
                        series.add_held(topic.settings.mirror_source().is_some());
                    } else {
                        series.retention_ms = retention.ms;
                    }
                    series.cursors.truncate(AGE_LOOKUPS_MAX + spare_cursors);
                    series.cursors.shrink_to_fit();
                    spare_cursors -= series.cursors.len().saturating_sub(AGE_LOOKUPS_MAX);
                    observed.push((tenant, group.clone(), id));
                    let offsets = std::mem::take(&mut series.offsets).into_iter();
                    result.add_offsets(offsets.map(|(partition, offset, lag)| CommittedOffset {
                        tenant,
                        series: collected.len(),
                        partition,
                        offset,
                        lag,
                    }));
                    collected.push(series);
                });
            }
            if missing.is_empty() {
                result.omitted_groups -= 1;
            } else if !limit.fits(tenant, 1) {
                result.excess_groups += 1;
            }
        }
    };
    // On timeout, return the values collected so far.
    timeout(time_max, collect_all).await;
    let look_up_ages = async {
        for series in &mut collected {
            series.look_up_age(service).await;
        }
    };
    timeout(time_max, look_up_ages).await;
    let records = collected.iter().map(|series| series.metrics.records);
    let observed = observed.into_iter().zip(records).collect();
    let rates = service.lag().rates(observed).await.unwrap_or_default();
    for (series, rate) in collected.iter_mut().zip(rates) {
        series.metrics.net_rate = rate;
    }
    result.trim_offsets();
    result.series = collected.into_iter().map(|series| series.metrics).collect();
    result
}

/// The topics in which a consumer group has neither a commit nor a loss.
fn uncommitted_topics(positions: &Positions, topics: &[SubscribedTopic]) -> BTreeSet<TopicId> {
    let lossless = topics.iter().filter(|found| found.loss.is_none());
    let mut uncommitted = BTreeSet::from_iter(lossless.map(|found| found.topic));
    for (id, _) in positions.iter().filter(|(_, position)| position.is_some()) {
        uncommitted.remove(&id.topic);
    }
    uncommitted
}

/// Removes the `uncommitted` topics that hold no data. All their records would count as lag, although the members may have read them.
fn omit_harmless(positions: &mut Positions, mut uncommitted: BTreeSet<TopicId>, logs: &Logs) {
    for id in positions.keys() {
        if logs[id].is_ok_and(|log| log.held.is_some()) {
            uncommitted.remove(&id.topic);
        }
    }
    positions.retain(|id, _| !uncommitted.contains(&id.topic));
}

/// Marks the series in which a consumer group has given way. A topic whose offsets it has lost has only that to report.
fn note_giving_way(series: &mut BTreeMap<TopicId, Series>, topics: &[SubscribedTopic]) {
    for found in topics {
        if found.is_evicted {
            series.entry(found.topic).or_default().metrics.is_evicted = true;
        }
        if let Some((series, loss)) = series.get_mut(&found.topic).zip(found.loss.as_ref()) {
            series.metrics.gave_way_at_ms = (!loss.messages.is_empty()).then_some(loss.at_ms);
        }
    }
}

/// Selects the groups to query: round robin over the tenants, and by name within a tenant.
fn select_groups(mut groups: Vec<(TenantId, String)>) -> Vec<(TenantId, String)> {
    groups.sort_unstable();
    let by_tenant = groups.chunk_by(|(left, _), (right, _)| left == right);
    let mut ranked = Vec::from_iter(by_tenant.flat_map(|groups| (0..GROUPS_MAX).zip(groups)));
    ranked.sort_unstable();
    ranked
        .into_iter()
        .take(GROUPS_MAX)
        .map(|(_, group)| group.clone())
        .collect()
}

/// Queries the leaders of partitions without a current local replica, once per partition and scrape.
async fn describe_remote_logs(service: &Service, positions: &Positions, logs: &mut Logs) {
    let missing = Vec::from_iter(
        positions
            .keys()
            .filter(|id| !logs.contains_key(id))
            .copied(),
    );
    let described = service.partitions().describe(&missing).await;
    logs.extend(missing.into_iter().zip(described));
}

/// Returns the series of each topic whose partitions are all available.
fn topic_series(lags: Lags, shares: &ShareStatuses, logs: &Logs) -> Vec<(TopicId, Series)> {
    let lags = Vec::from_iter(lags);
    let topics = lags
        .chunk_by(|(left, _), (right, _)| left.topic == right.topic)
        .filter_map(|lags| {
            let mut series = Series::default();
            let mut statuses = Vec::new();
            let metrics = &mut series.metrics;
            for (id, lag) in lags {
                let stats = lag.stats.ok()?;
                metrics.records = metrics.records.saturating_add(lag.records(&stats));
                metrics.backlog.add(&lag.backlog());
                metrics.bytes = metrics.bytes.saturating_add(lag.bytes(&stats));
                let expired = lag.expired_records(&stats);
                metrics.expired_records = metrics.expired_records.saturating_add(expired);
                let unresolved = match &lag.share {
                    None => lag.unpassed_losses(&stats),
                    Some(share) if share.gaps > 0 => expired,
                    Some(_) => 0,
                };
                metrics.unresolved_records = metrics.unresolved_records.saturating_add(unresolved);
                let unread_from = lag.first_unread().unwrap_or(stats.high_watermark);
                series.cursors.extend(lag.cursor().map(|offset| Cursor {
                    partition: *id,
                    offset,
                    bytes: stats.bytes_from(Some(offset)),
                    unread: unread_from.get()..stats.high_watermark.get(),
                }));
                let held = logs[id].ok().and_then(|log| log.held);
                let position = lag
                    .cursor()
                    .filter(|_| (lag.committed.is_some() || lag.share.is_none()) && !lag.is_shadow);
                series.held.extend(
                    position
                        .zip(held)
                        .filter(|(cursor, held)| *cursor < held.end),
                );
                let offset = |offset| (lag.partition, offset, lag.records(&stats));
                series.offsets.extend(lag.committed.map(offset));
                statuses.extend(shares.get(id).and_then(|share| share.status.as_ref().ok()));
            }
            metrics.share = (statuses.len() == lags.len()).then(|| ShareMetrics::sum(&statuses));
            series.is_copied =
                !statuses.is_empty() && statuses.iter().all(|status| status.is_copied);
            series.oldest_parked_ms = statuses
                .iter()
                .filter_map(|status| status.oldest_timestamp_ms)
                .min();
            series.cursors.sort_by_key(|cursor| Reverse(cursor.bytes));
            let (first, _) = lags.first()?;
            Some((first.topic, series))
        });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use corelog_engine::ids::{LeaderEpoch, PartitionIndex};

    use super::*;

    fn partition(topic: u8, index: u32) -> PartitionId {
        PartitionId {
            topic: TopicId([topic; 16]),
            partition: PartitionIndex(index),
        }
    }

    #[test]
    fn lag_counts_retained_records_and_omits_incomplete_topics() {
        let range = |start, end| {
            Ok(PartitionDescription {
                leader_epoch: LeaderEpoch(1),
                log_start_offset: Offset(start),
                high_watermark: Offset(end),
                log_end_offset: Offset(end),
                log_bytes: 0,
                remote: None,
                compaction: None,
                last_stable_offset: None,
                deleted_voids: 0,
                held: None,
            })
        };
        let ranges = Logs::from([
            (partition(1, 0), range(0, 10)),
            (partition(1, 1), range(50, 60)),
            (partition(2, 0), range(0, 10)),
            (partition(2, 1), Err(Rejection::NotLeader)),
            (partition(3, 0), range(0, 10)),
            (partition(3, 1), range(3, 7)),
        ]);
        let positions = Positions::from([
            (partition(1, 0), Some(Offset(7))),
            // Below the log start offset.
            (partition(1, 1), Some(Offset(20))),
            (partition(2, 0), None),
            (partition(2, 1), None),
            // The local replica may briefly lag the leader that the consumer reads from.
            (partition(3, 0), Some(Offset(12))),
            (partition(3, 1), None),
        ]);
        let shares = ShareStatuses::new();
        let lags = BTreeMap::from_iter(
            topic_series(
                combine(&positions, &shares, ranges.values().copied()),
                &shares,
                &ranges,
            )
            .iter()
            .map(|(id, series)| (*id, series.metrics.records)),
        );
        assert_eq!(
            lags,
            BTreeMap::from([(TopicId([1; 16]), 13), (TopicId([3; 16]), 4)])
        );
    }

    #[test]
    fn offsets_with_the_largest_lag_are_kept() {
        let mut lags = GroupLags::default();
        for series in 0..5 {
            lags.add_offsets((0..600).map(|partition| CommittedOffset {
                tenant: TenantId(1),
                series,
                partition,
                offset: Offset(1),
                lag: match partition {
                    599 => RANKED_LAG_MIN,
                    _ => u64::from(partition),
                },
            }));
        }
        lags.trim_offsets();
        let behind = lags
            .offsets
            .iter()
            .filter(|offset| offset.partition == 599)
            .count();
        let counts = (lags.offsets.len(), lags.omitted_offsets, behind);
        assert_eq!(counts, (OFFSETS_MAX, 2_000, 5));
        // The small lags do not displace the first series.
        let first = lags.offsets.iter().filter(|offset| offset.series == 0);
        assert_eq!(first.count(), 600);
    }

    #[test]
    fn groups_of_one_tenant_do_not_displace_those_of_another() {
        let flood = (0..2 * GROUPS_MAX).map(|index| (TenantId(1), index.to_string()));
        let selected = select_groups(flood.chain([(TenantId(2), "g".into())]).collect());
        assert_eq!((selected.len(), selected[1].0), (GROUPS_MAX, TenantId(2)));
    }
}

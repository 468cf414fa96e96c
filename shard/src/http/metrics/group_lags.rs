//! Consumer lag in records for the groups that this broker coordinates.
//!
//! Invariants:
//! 1. A topic's lag covers all of its partitions or is omitted. A topic is included if the group
//!    has committed to any of its partitions. In partitions without a commit, all records count as
//!    lag, as in [`crate::http::lag`].
//! 2. The number of groups queried, the number of series and the collection time are bounded.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_engine::fairness::SharedLimit;
use corelog_engine::ids::{CoreIndex, Offset, PartitionId, TenantId, TopicId};
use corelog_net::http::group::unread_offsets;
use corelog_runtime::timeout;

use super::exposition::Labels;
use crate::mesh::CoreReport;
use crate::service::{Positions, Routing, Service};

/// Maximum number of groups queried.
const GROUPS_MAX: usize = 1_000;

/// The [`SharedLimit`] on (group, topic) series.
const LAGS_MAX: usize = 1_000;

/// Lags that are not collected within this time are omitted.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Log start offset and high watermark per partition; `None` if unavailable.
type Ranges = BTreeMap<PartitionId, Option<(Offset, Offset)>>;

/// Returns the number of records between the committed offsets and the high watermarks, per group
/// and topic.
pub(super) async fn group_lags(
    service: &Service,
    cores: &[(CoreIndex, CoreReport)],
) -> Vec<(Labels, u64)> {
    let description = cores.iter().flat_map(|(_, core)| &core.partitions);
    let mut ranges: Ranges = description
        .map(|(partition, description)| {
            (
                *partition,
                Some((description.log_start_offset, description.high_watermark)),
            )
        })
        .collect();
    // Retries for one offline partition would use up the time of all other groups.
    let service = &service.with_routing(Routing::ClusterWithoutRetries);
    let mut samples = Vec::new();
    let collect_all = async {
        let mut series = SharedLimit::new(LAGS_MAX);
        for (tenant, group) in select_groups(service.coordinated_groups().await) {
            if !series.fits(tenant, 1) {
                continue;
            }
            let positions = service
                .positions_in(tenant, &group)
                .await
                .unwrap_or_default();
            fetch_remote_ranges(service, &positions, &mut ranges).await;
            for (topic, lag) in topic_lags(&positions, &ranges) {
                let name = service.catalog(|catalog| {
                    catalog
                        .topic(topic)
                        .map(|it| (it.tenant.clone(), it.name.clone()))
                });
                if !series.fits(tenant, 1) {
                    break;
                }
                series.add(tenant, usize::from(name.is_ok()));
                if let Ok((tenant, name)) = name {
                    samples.push((
                        vec![
                            ("tenant", tenant),
                            ("group", group.clone()),
                            ("topic", name),
                        ],
                        lag,
                    ));
                }
            }
        }
    };
    // On timeout, return the samples collected so far.
    let _ = timeout(COLLECT_TIMEOUT, collect_all).await;
    samples
}

/// Selects the groups to query: round robin over the tenants, and by name within a tenant.
fn select_groups(mut groups: Vec<(TenantId, String)>) -> Vec<(TenantId, String)> {
    groups.sort_unstable();
    let by_tenant = groups.chunk_by(|a, b| a.0 == b.0);
    let mut ranked = Vec::from_iter(by_tenant.flat_map(|groups| (0..GROUPS_MAX).zip(groups)));
    ranked.sort_unstable();
    ranked
        .into_iter()
        .take(GROUPS_MAX)
        .map(|(_, group)| group.clone())
        .collect()
}

/// Queries the leaders of partitions without a local replica, once per partition and scrape.
async fn fetch_remote_ranges(service: &Service, positions: &Positions, ranges: &mut Ranges) {
    let missing = positions.keys().filter(|id| !ranges.contains_key(id));
    let missing: Vec<PartitionId> = missing.copied().collect();
    for (id, log) in missing
        .iter()
        .zip(service.describe_partitions(&missing).await)
    {
        let range = log.map(|log| (log.log_start_offset, log.high_watermark));
        ranges.insert(*id, range.ok());
    }
}

/// Returns the lag of each topic whose partition ranges are all known.
fn topic_lags(positions: &Positions, ranges: &Ranges) -> BTreeMap<TopicId, u64> {
    let mut lags: BTreeMap<TopicId, Option<u64>> = BTreeMap::new();
    for (partition, offset) in positions {
        let range = ranges.get(partition).copied().flatten();
        let partition_lag = range.map(|(start, end)| {
            let unread = unread_offsets(*offset, start, end);
            unread.end - unread.start
        });
        let lag = lags.entry(partition.topic).or_insert(Some(0));
        *lag = lag
            .zip(partition_lag)
            .map(|(lag, partition_lag)| lag.saturating_add(partition_lag));
    }
    let known = lags.into_iter();
    known
        .filter_map(|(topic, lag)| Some((topic, lag?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use corelog_engine::ids::PartitionIndex;

    use super::*;

    fn partition(topic: u8, index: u32) -> PartitionId {
        PartitionId {
            topic: TopicId([topic; 16]),
            partition: PartitionIndex(index),
        }
    }

    #[test]
    fn lag_counts_retained_records_and_omits_incomplete_topics() {
        let range = |start, end| Some((Offset(start), Offset(end)));
        let ranges = Ranges::from([
            (partition(1, 0), range(0, 10)),
            (partition(1, 1), range(50, 60)),
            (partition(2, 0), range(0, 10)),
            (partition(2, 1), None),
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
        let lags = topic_lags(&positions, &ranges);
        assert_eq!(
            lags,
            BTreeMap::from([(TopicId([1; 16]), 13), (TopicId([3; 16]), 4)])
        );
    }

    #[test]
    fn groups_of_one_tenant_do_not_displace_those_of_another() {
        let flood = (0..2 * GROUPS_MAX).map(|index| (TenantId(1), index.to_string()));
        let selected = select_groups(flood.chain([(TenantId(2), "g".into())]).collect());
        assert_eq!((selected.len(), selected[1].0), (GROUPS_MAX, TenantId(2)));
    }
}

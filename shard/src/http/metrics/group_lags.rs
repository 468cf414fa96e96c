//! Consumer lag in records for the groups that this broker coordinates.
//!
//! Invariants:
//! 1. A topic's lag covers all of its partitions or is omitted. A topic is included if the group
//!    has committed to any of its partitions. In partitions without a commit, all records count as
//!    lag, as in [`crate::http::lag`].
//! 2. The number of groups queried, the number of series and the collection time are bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use corelog_engine::ids::{CoreIndex, Offset, PartitionId, TopicId};
use corelog_engine::request::{
    CommittedOffset, GroupAction, GroupRequest, GroupResponse, OffsetFetch, Request, Response,
};
use corelog_runtime::timeout;

use super::exposition::Labels;
use crate::http::lag::positions;
use crate::mesh::CoreReport;
use crate::shard::Shard;

/// Maximum number of groups queried, in name order.
const GROUPS_MAX: usize = 1_000;

/// Maximum number of (group, topic) series.
const LAGS_MAX: usize = 1_000;

/// Lags that are not collected within this time are omitted.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Log start offset and high watermark per partition; `None` if unavailable.
type Ranges = BTreeMap<PartitionId, Option<(Offset, Offset)>>;

/// A group's committed offset per partition, if any.
type Positions = BTreeMap<PartitionId, Option<Offset>>;

/// Returns the number of records between the committed offsets and the high watermarks, per group
/// and topic.
pub(super) async fn group_lags(
    shard: &Rc<Shard>,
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
    let mut samples = Vec::new();
    let collect_all = async {
        for (group, coordinator) in coordinated_groups(shard).await {
            let positions = positions(shard, committed_offsets(shard, coordinator, &group).await);
            fetch_remote_ranges(shard, &positions, &mut ranges).await;
            for (topic, lag) in topic_lags(&positions, &ranges) {
                let name = shard.image(|image| image.topic(topic).map(|topic| topic.name.clone()));
                if samples.len() == LAGS_MAX {
                    return;
                }
                if let Some(name) = name {
                    samples.push((vec![("group", group.clone()), ("topic", name)], lag));
                }
            }
        }
    };
    // On timeout, return the samples collected so far.
    let _ = timeout(COLLECT_TIMEOUT, collect_all).await;
    samples
}

/// Returns the groups that this broker coordinates, each with its offsets topic partition.
async fn coordinated_groups(shard: &Rc<Shard>) -> BTreeSet<(String, PartitionId)> {
    let mut coordinators: Vec<PartitionId> = shard.image(|image| {
        let topic = image.offsets_topic().into_iter();
        topic
            .flat_map(|topic| topic.iter())
            .map(|(partition, _)| partition)
            .collect()
    });
    let local_broker = shard.settings().broker;
    coordinators.retain(|partition| {
        shard
            .leader_of(*partition)
            .is_some_and(|(broker, _)| broker == local_broker)
    });
    let mut groups = BTreeSet::new();
    for coordinator in coordinators {
        let Some(GroupResponse::Listed(listed)) =
            request_group(shard, coordinator, "", GroupAction::List).await
        else {
            continue;
        };
        for group in listed {
            groups.insert((group.group, coordinator));
            if groups.len() > GROUPS_MAX {
                groups.pop_last();
            }
        }
    }
    groups
}

async fn committed_offsets(
    shard: &Rc<Shard>,
    coordinator: PartitionId,
    group: &str,
) -> Vec<CommittedOffset> {
    let action = GroupAction::FetchOffsets(OffsetFetch {
        fence: None,
        partitions: None,
    });
    match request_group(shard, coordinator, group, action).await {
        Some(GroupResponse::Offsets(offsets)) => offsets,
        _ => Vec::new(),
    }
}

async fn request_group(
    shard: &Rc<Shard>,
    coordinator: PartitionId,
    group: &str,
    action: GroupAction,
) -> Option<GroupResponse> {
    let request = GroupRequest {
        coordinator,
        group: group.to_owned(),
        action,
    };
    match shard
        .send_request(coordinator, Request::Group(request))
        .await
    {
        Ok(Response::Group(response)) => Some(response),
        _ => None,
    }
}

/// Queries the leaders of partitions without a local replica, once per partition and scrape.
async fn fetch_remote_ranges(shard: &Rc<Shard>, positions: &Positions, ranges: &mut Ranges) {
    for partition in positions.keys().copied() {
        if ranges.contains_key(&partition) {
            continue;
        }
        let pending = shard.send_to_leader(partition, Request::DescribePartition(partition));
        let range = match pending.await {
            Ok(Response::Partition(description)) => {
                Some((description.log_start_offset, description.high_watermark))
            }
            _ => None,
        };
        ranges.insert(partition, range);
    }
}

/// Returns the lag of each topic whose partition ranges are all known.
fn topic_lags(positions: &Positions, ranges: &Ranges) -> BTreeMap<TopicId, u64> {
    let mut lags: BTreeMap<TopicId, Option<u64>> = BTreeMap::new();
    for (partition, offset) in positions {
        let range = ranges.get(partition).copied().flatten();
        let partition_lag = range.map(|(start, end)| {
            let next = offset.map_or(start, |offset| offset.max(start));
            end.get().saturating_sub(next.get())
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
}

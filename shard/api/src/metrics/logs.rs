//! Metrics for retained data and replication state.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use corelog_engine::ids::{CoreIndex, PartitionId, TopicId};
use corelog_engine::load::Traffic;
use corelog_engine::metadata::Topic;
use corelog_engine::request::PartitionDescription;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use super::selection::{magnitude, select_fairly};
use super::tenant_series::TenantSeries;
use crate::mesh::{CoreReport, ReplicaActivity};

/// Maximum number of partitions exported.
const PARTITIONS_MAX: usize = 1_000;

/// A smaller follower lag, in records, is normal under load.
const FOLLOWER_LAG_NOTABLE: u64 = 1_000;

/// Maximum number of topics exported, ordered by tenant and name.
const TOPICS_MAX: usize = 1_000;

/// Retained data per partition and per topic.
#[derive(Debug)]
pub(super) struct LogMetrics {
    pub(super) partitions: Vec<(Labels, PartitionMetrics)>,
    pub(super) topics: Vec<(Labels, TopicTotals)>,
    pub(super) omitted_partitions: usize,
    pub(super) omitted_topics: usize,
}

/// The values of a local replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionMetrics {
    pub(super) log: PartitionDescription,
    pub(super) activity: ReplicaActivity,
}

impl PartitionMetrics {
    /// Orders partitions by the need to export them: first those with an open transaction or a lagging
    /// follower, then by load.
    pub(super) fn priority(&self) -> (bool, Option<u32>) {
        let is_open = self.log.stable_end() < self.log.high_watermark;
        let is_notable = is_open || self.activity.follower_lag >= FOLLOWER_LAG_NOTABLE;
        // An open transaction in an idle partition is the most likely to be hanging.
        let load = magnitude(self.activity.load).or(is_open.then_some(u32::MAX));
        (is_notable, load)
    }
}

/// Totals over a topic's partitions on this broker.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TopicTotals {
    partitions: u64,
    log_bytes: u64,
    remote_bytes: u64,
    records: u64,
    unstable_records: u64,
    /// The highest rates of any hot key.
    hot_key: Traffic,
}

/// Collects per-topic totals, and the values of at most [`PARTITIONS_MAX`] partitions. It omits the topics
/// that `find_topic` does not return.
pub(super) fn collect_log_metrics<'t>(
    cores: &[(CoreIndex, CoreReport)],
    find_topic: impl Fn(TopicId) -> Option<&'t Topic>,
) -> LogMetrics {
    let replicas: BTreeMap<PartitionId, PartitionMetrics> = cores
        .iter()
        .flat_map(|(_, core)| {
            core.partitions.iter().map(|(id, &log)| {
                let activity = core.activity.get(id).copied().unwrap_or_default();
                (*id, PartitionMetrics { log, activity })
            })
        })
        .collect();
    let mut partitions = Vec::new();
    let mut topics: BTreeMap<(&str, &str), TopicTotals> = BTreeMap::new();
    for (id, replica) in &replicas {
        let log_state = &replica.log;
        let Some(topic) = find_topic(id.topic) else {
            continue;
        };
        let totals = topics.entry((&topic.tenant, &topic.name)).or_default();
        totals.partitions += 1;
        totals.log_bytes = totals.log_bytes.saturating_add(log_state.log_bytes);
        let remote_bytes = log_state.remote.map_or(0, |remote| remote.bytes);
        totals.remote_bytes = totals.remote_bytes.saturating_add(remote_bytes);
        let records = log_state
            .high_watermark
            .get()
            .saturating_sub(log_state.log_start_offset.get());
        totals.records = totals.records.saturating_add(records);
        let unstable = log_state
            .high_watermark
            .get()
            .saturating_sub(log_state.stable_end().get());
        totals.unstable_records = totals.unstable_records.saturating_add(unstable);
        partitions.push((topic, *id, replica));
    }
    let omitted_partitions = partitions.len().saturating_sub(PARTITIONS_MAX);
    let partitions = select_fairly(partitions, PARTITIONS_MAX, |&(topic, id, replica)| {
        // Among idle partitions, a large topic must not displace the small ones.
        let rank = (
            Reverse(replica.priority()),
            topic.internal,
            id.partition,
            id,
        );
        (topic.tenant.as_str(), rank)
    });
    let partitions = partitions.into_iter().map(|(topic, id, replica)| {
        let labels = vec![
            ("tenant", topic.tenant.clone()),
            ("topic", topic.name.clone()),
            ("partition", id.partition.to_string()),
        ];
        (labels, *replica)
    });
    for (id, rate) in cores.iter().flat_map(|(_, core)| &core.hot_keys) {
        if let Some(topic) = find_topic(*id) {
            let totals = topics.entry((&topic.tenant, &topic.name)).or_default();
            totals.hot_key.records = totals.hot_key.records.max(rate.records);
            totals.hot_key.bytes = totals.hot_key.bytes.max(rate.bytes);
        }
    }
    let omitted_topics = topics.len().saturating_sub(TOPICS_MAX);
    let topics = topics
        .into_iter()
        .take(TOPICS_MAX)
        .map(|((tenant, name), totals)| {
            (
                vec![("tenant", tenant.to_owned()), ("topic", name.to_owned())],
                totals,
            )
        });
    LogMetrics {
        partitions: partitions.collect(),
        topics: topics.collect(),
        omitted_partitions,
        omitted_topics,
    }
}

impl Snapshot {
    pub(super) fn cluster(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let totals = &self.partition_sums;
        out.gauges(
            "corelog_cluster_partitions",
            "Partitions in the cluster",
            [(Vec::new(), totals.partitions)],
        )?;
        out.gauges(
            "corelog_cluster_leaderless_partitions",
            "Partitions without a leader that can commit",
            [(Vec::new(), totals.leaderless)],
        )?;
        out.gauges(
            "corelog_cluster_under_replicated_partitions",
            "Partitions with fewer in-sync replicas than their replication factor",
            [(Vec::new(), totals.under_replicated)],
        )?;
        out.gauges(
            "corelog_cluster_misplaced_replicas",
            "Replicas on brokers outside their tenant's pool",
            [(Vec::new(), totals.misplaced_replicas)],
        )?;
        out.gauges(
            "corelog_cluster_misplaced_leaders",
            "Partitions that are led outside their topic's leader zone",
            [(Vec::new(), totals.misplaced_leaders)],
        )?;
        out.gauges(
            "corelog_follower_lag_records",
            "Maximum follower lag, in committed records, over the partitions that the core leads",
            self.by_core(|core| {
                let lags = core.activity.values().map(|activity| activity.follower_lag);
                lags.max().unwrap_or(0)
            }),
        )?;
        out.gauges(
            "corelog_replica_load_bytes_per_second",
            "Write load of all replicas on the core",
            self.by_core(|core| core.load),
        )?;
        out.gauges(
            "corelog_leader_load_bytes_per_second",
            "Write load of the partitions that the core leads",
            self.by_core(|core| core.leader_load),
        )
    }
}

impl TenantSeries {
    pub(super) fn logs(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let topics = |value: fn(&TopicTotals) -> u64| {
            let topics = self.logs.topics.iter();
            topics.map(move |(labels, totals)| (labels.clone(), value(totals)))
        };
        out.gauges(
            "corelog_topic_partitions",
            "Partitions of the topic on this broker",
            topics(|totals| totals.partitions),
        )?;
        out.gauges(
            "corelog_topic_retained_records",
            "High watermark minus log start offset, summed over the topic's partitions",
            topics(|totals| totals.records),
        )?;
        out.gauges(
            "corelog_topic_unstable_records",
            "High watermark minus last stable offset, summed over the topic's partitions",
            topics(|totals| totals.unstable_records),
        )?;
        out.gauges(
            "corelog_topic_log_bytes",
            "Bytes of the topic's local logs",
            topics(|totals| totals.log_bytes),
        )?;
        out.gauges(
            "corelog_topic_remote_bytes",
            "Bytes in the remote tier of the topic's partitions on this broker",
            topics(|totals| totals.remote_bytes),
        )?;
        out.gauges(
            "corelog_topic_hot_key_records_per_second",
            "Highest record rate of a hot key in the topic's partitions that this broker leads",
            topics(|totals| totals.hot_key.records),
        )?;
        out.gauges(
            "corelog_topic_hot_key_bytes_per_second",
            "Highest byte rate of a hot key in the topic's partitions that this broker leads",
            topics(|totals| totals.hot_key.bytes),
        )?;
        let partitions = |value: fn(&PartitionMetrics) -> u64| {
            let partitions = self.logs.partitions.iter();
            partitions.map(move |(labels, replica)| (labels.clone(), value(replica)))
        };
        out.counters(
            "corelog_partition_published_records",
            "Records that this replica has appended as the leader",
            partitions(|replica| replica.activity.ingress.records),
        )?;
        out.counters(
            "corelog_partition_published_bytes",
            "Bytes of record batches that this replica has appended as the leader",
            partitions(|replica| replica.activity.ingress.bytes),
        )?;
        out.gauges(
            "corelog_partition_follower_lag_records",
            "Committed records that the slowest follower lacks; 0 unless this replica is the leader",
            partitions(|replica| replica.activity.follower_lag),
        )?;
        out.gauges(
            "corelog_partition_log_start_offset",
            "The oldest retained offset",
            partitions(|replica| replica.log.log_start_offset.get()),
        )?;
        out.gauges(
            "corelog_partition_high_watermark",
            "The high watermark: the first offset that is not readable yet",
            partitions(|replica| replica.log.high_watermark.get()),
        )?;
        out.gauges(
            "corelog_partition_last_stable_offset",
            "The first offset that read_committed consumers cannot read yet",
            partitions(|replica| replica.log.stable_end().get()),
        )?;
        out.gauges(
            "corelog_partition_log_bytes",
            "Bytes of the local log",
            partitions(|replica| replica.log.log_bytes),
        )
    }
}

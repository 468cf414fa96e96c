//! Metrics for retained data and replication state.

use std::collections::BTreeMap;
use std::fmt;

use corelog_engine::ids::{CoreIndex, PartitionId};
use corelog_engine::load::Traffic;
use corelog_engine::metadata::Image;
use corelog_engine::request::PartitionDescription;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use crate::mesh::CoreReport;

/// With this many partitions or more, only per-topic totals are exported.
const PARTITIONS_MAX: usize = 1_000;

/// Maximum number of topics exported, ordered by tenant and name.
const TOPICS_MAX: usize = 1_000;

/// Retained data per partition and per topic.
#[derive(Debug)]
pub(super) struct LogMetrics {
    pub(super) partitions: Vec<(Labels, PartitionDescription)>,
    pub(super) topics: Vec<(Labels, TopicTotals)>,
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

/// Collects per-topic totals and, below [`PARTITIONS_MAX`] partitions, per-partition values.
pub(super) fn collect_log_metrics(image: &Image, cores: &[(CoreIndex, CoreReport)]) -> LogMetrics {
    let log_state: BTreeMap<PartitionId, PartitionDescription> = cores
        .iter()
        .flat_map(|(_, core)| {
            core.partitions
                .iter()
                .map(|(id, log_state)| (*id, *log_state))
        })
        .collect();
    let exports_partitions = log_state.len() < PARTITIONS_MAX;
    let mut partitions = Vec::new();
    let mut topics: BTreeMap<(&str, &str), TopicTotals> = BTreeMap::new();
    for (id, log_state) in log_state {
        let Some(topic) = image.topic(id.topic) else {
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
        if exports_partitions {
            let labels = vec![
                ("tenant", topic.tenant.clone()),
                ("topic", topic.name.clone()),
                ("partition", id.partition.to_string()),
            ];
            partitions.push((labels, log_state));
        }
    }
    for (id, rate) in cores.iter().flat_map(|(_, core)| &core.hot_keys) {
        if let Some(topic) = image.topic(*id) {
            let totals = topics.entry((&topic.tenant, &topic.name)).or_default();
            totals.hot_key.records = totals.hot_key.records.max(rate.records);
            totals.hot_key.bytes = totals.hot_key.bytes.max(rate.bytes);
        }
    }
    let topics = topics
        .into_iter()
        .take(TOPICS_MAX)
        .map(|((tenant, name), totals)| {
            (
                vec![("tenant", tenant.to_owned()), ("topic", name.to_owned())],
                totals,
            )
        });
    let topics = topics.collect();
    LogMetrics { partitions, topics }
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
            "corelog_follower_lag_records",
            "Maximum follower lag, in committed records, over the partitions that the core leads",
            self.by_core(|core| core.follower_lag),
        )?;
        out.gauges(
            "corelog_replica_load_bytes_per_second",
            "Write load of all replicas on the core",
            self.by_core(|core| core.load.0),
        )?;
        out.gauges(
            "corelog_leader_load_bytes_per_second",
            "Write load of the partitions that the core leads",
            self.by_core(|core| core.load.1),
        )
    }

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
        let partitions = |value: fn(&PartitionDescription) -> u64| {
            let partitions = self.logs.partitions.iter();
            partitions.map(move |(labels, log_state)| (labels.clone(), value(log_state)))
        };
        out.gauges(
            "corelog_partition_log_start_offset",
            "The oldest retained offset",
            partitions(|log_state| log_state.log_start_offset.get()),
        )?;
        out.gauges(
            "corelog_partition_high_watermark",
            "The high watermark: the first offset that is not readable yet",
            partitions(|log_state| log_state.high_watermark.get()),
        )?;
        out.gauges(
            "corelog_partition_last_stable_offset",
            "The first offset that read_committed consumers cannot read yet",
            partitions(|log_state| log_state.stable_end().get()),
        )?;
        out.gauges(
            "corelog_partition_log_bytes",
            "Bytes of the local log",
            partitions(|log_state| log_state.log_bytes),
        )
    }
}

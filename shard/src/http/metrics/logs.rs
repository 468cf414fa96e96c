//! Metrics for retained data and replication state.

use std::collections::BTreeMap;
use std::fmt;

use corelog_engine::ids::{CoreIndex, PartitionId};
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

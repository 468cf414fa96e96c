//! What is kept, partition by partition and topic by topic.

use std::collections::BTreeMap;
use std::fmt;

use corelog_engine::identity::{CoreIndex, PartitionId};
use corelog_engine::metadata::Image;
use corelog_engine::request::PartitionDescription;

use super::Snapshot;
use super::exposition::{Exposition, Labels};
use crate::mesh::CoreReport;

/// From so many partitions on, they are summed up for each topic.
const PARTITIONS_MAX: usize = 1_000;

/// Topics that are told one by one, in the order of their names.
const TOPICS_MAX: usize = 1_000;

/// What is kept, partition by partition and topic by topic.
#[derive(Debug)]
pub(super) struct Logs {
    pub(super) partitions: Vec<(Labels, PartitionDescription)>,
    pub(super) topics: Vec<(Labels, TopicSums)>,
}

/// The partitions of one topic together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TopicSums {
    partitions: u64,
    log_bytes: u64,
    records: u64,
}

/// Partitions one by one while they are few, and topics.
pub(super) fn logs_of(image: &Image, cores: &[(CoreIndex, CoreReport)]) -> Logs {
    let held: BTreeMap<PartitionId, PartitionDescription> = cores
        .iter()
        .flat_map(|(_, core)| core.partitions.iter().map(|(id, held)| (*id, *held)))
        .collect();
    let is_each_told = held.len() < PARTITIONS_MAX;
    let mut partitions = Vec::new();
    let mut topics: BTreeMap<&str, TopicSums> = BTreeMap::new();
    for (id, held) in held {
        let Some(topic) = image.topic(id.topic) else {
            continue;
        };
        let sums = topics.entry(&topic.name).or_default();
        sums.partitions += 1;
        sums.log_bytes = sums.log_bytes.saturating_add(held.log_bytes);
        let records = held.watermark.get().saturating_sub(held.log_start.get());
        sums.records = sums.records.saturating_add(records);
        if is_each_told {
            let labels = vec![
                ("topic", topic.name.clone()),
                ("partition", id.partition.to_string()),
            ];
            partitions.push((labels, held));
        }
    }
    let topics = topics
        .into_iter()
        .take(TOPICS_MAX)
        .map(|(name, sums)| (vec![("topic", name.to_owned())], sums));
    let topics = topics.collect();
    Logs { partitions, topics }
}

impl Snapshot {
    pub(super) fn cluster(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let sums = &self.partition_sums;
        out.gauges(
            "corelog_cluster_partitions",
            "Partitions of the cluster",
            [(Vec::new(), sums.partitions)],
        )?;
        out.gauges(
            "corelog_cluster_leaderless_partitions",
            "Partitions without a leader that can commit",
            [(Vec::new(), sums.leaderless)],
        )?;
        out.gauges(
            "corelog_cluster_under_replicated_partitions",
            "Partitions with fewer in-sync replicas than their replication factor",
            [(Vec::new(), sums.under_replicated)],
        )?;
        out.gauges(
            "corelog_follower_lag_records",
            "Committed records that the furthest follower of a partition led here lacks",
            self.by_core(|core| core.follower_lag),
        )
    }

    pub(super) fn logs(&self, out: &mut Exposition<'_>) -> fmt::Result {
        let topics = |value: fn(&TopicSums) -> u64| {
            let topics = self.logs.topics.iter();
            topics.map(move |(labels, sums)| (labels.clone(), value(sums)))
        };
        out.gauges(
            "corelog_topic_partitions",
            "Partitions of the topic on this broker",
            topics(|sums| sums.partitions),
        )?;
        out.gauges(
            "corelog_topic_retained_records",
            "Offsets between log start and watermark, over the topic's partitions",
            topics(|sums| sums.records),
        )?;
        out.gauges(
            "corelog_topic_log_bytes",
            "Bytes of the topic's retained logs",
            topics(|sums| sums.log_bytes),
        )?;
        let partitions = |value: fn(&PartitionDescription) -> u64| {
            let partitions = self.logs.partitions.iter();
            partitions.map(move |(labels, held)| (labels.clone(), value(held)))
        };
        out.gauges(
            "corelog_partition_log_start_offset",
            "The oldest retained offset",
            partitions(|held| held.log_start.get()),
        )?;
        out.gauges(
            "corelog_partition_watermark_offset",
            "The first offset that cannot be read yet",
            partitions(|held| held.watermark.get()),
        )?;
        out.gauges(
            "corelog_partition_log_bytes",
            "Bytes of the retained log",
            partitions(|held| held.log_bytes),
        )
    }
}

//! Log inspection: DescribeLogDirs and DescribeProducers.

use std::collections::{BTreeMap, BTreeSet};

use corelog_engine::ids::PartitionId;
use corelog_engine::metadata::{DetailedRejection, Image};
use corelog_engine::request::{ActiveProducer, PartitionDescription};
use corelog_wire::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
    DescribeProducersResponsePartition, ProducerDescription, WireString,
};

use super::error_code_and_message;

/// Describes the logs in the broker's data directory, sorted by topic name and partition.
/// `requested` filters the logs; `None` selects all.
pub fn describe_log_dir(
    log_dir: &str,
    image: &Image,
    tenant: &str,
    requested: Option<&[DescribableLogDirTopic]>,
    logs: impl IntoIterator<Item = (PartitionId, PartitionDescription)>,
) -> DescribeLogDirsResult {
    let requested = requested.map(|topics| {
        let mut requested: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
        for topic in topics {
            let partitions = requested.entry(topic.topic.as_str()).or_default();
            partitions.extend(&topic.partitions);
        }
        requested
    });
    let mut topics: BTreeMap<&str, BTreeMap<i32, DescribeLogDirsPartition>> = BTreeMap::new();
    for (id, log) in logs {
        let Some(topic) = image.topic(id.topic).filter(|it| it.tenant == tenant) else {
            continue;
        };
        let name = topic.name.as_str();
        let index = i32::try_from(id.partition.0).unwrap_or(i32::MAX);
        let is_requested = requested.as_ref().is_none_or(|requested| {
            let partitions = requested.get(name);
            partitions.is_some_and(|partitions| partitions.contains(&index))
        });
        if is_requested {
            let topic_logs = topics.entry(name).or_default();
            topic_logs.insert(index, describe_log(index, &log));
        }
    }
    let topic = |(name, logs): (&str, BTreeMap<i32, DescribeLogDirsPartition>)| {
        let partitions = logs.into_values().collect();
        let name = WireString::from(name);
        DescribeLogDirsTopic { name, partitions }
    };
    DescribeLogDirsResult {
        log_dir: WireString::from(log_dir),
        topics: topics.into_iter().map(topic).collect(),
        ..DescribeLogDirsResult::default()
    }
}

fn describe_log(partition_index: i32, log: &PartitionDescription) -> DescribeLogDirsPartition {
    let lag = log
        .high_watermark
        .get()
        .saturating_sub(log.log_end_offset.get());
    DescribeLogDirsPartition {
        partition_index,
        partition_size: i64::try_from(log.log_bytes).unwrap_or(i64::MAX),
        offset_lag: i64::try_from(lag).unwrap_or(i64::MAX),
        is_future_key: false,
    }
}

/// Builds the DescribeProducers result for a partition. Transactions are not supported, so no
/// producer has an open one.
pub fn describe_producers(
    partition_index: i32,
    outcome: Result<Vec<ActiveProducer>, DetailedRejection>,
) -> DescribeProducersResponsePartition {
    let (error_code, error_message) = error_code_and_message(&outcome);
    let producer = |active: ActiveProducer| ProducerDescription {
        producer_id: i64::try_from(active.producer.id.get()).unwrap_or(i64::MAX),
        producer_epoch: i32::from(active.producer.epoch.get()),
        last_sequence: active
            .last_sequence
            .map_or(-1, |last| i32::try_from(last.get()).unwrap_or(i32::MAX)),
        last_timestamp: i64::try_from(active.appended_ms).unwrap_or(i64::MAX),
        coordinator_epoch: -1,
        ..ProducerDescription::default()
    };
    DescribeProducersResponsePartition {
        partition_index,
        error_code,
        error_message,
        active_producers: outcome
            .unwrap_or_default()
            .into_iter()
            .map(producer)
            .collect(),
    }
}

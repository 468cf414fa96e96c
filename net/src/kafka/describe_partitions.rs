//! DescribeTopicPartitions: paginated topic and partition metadata.

use std::collections::BTreeSet;

use corelog_engine::catalog::Catalog;
use corelog_engine::health::ClusterView;
use corelog_engine::metadata::Topic;
use corelog_wire::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
    MetadataResponsePartition, TopicPartitionsCursor, WireString,
};

use super::cluster::{find_topic, metadata_topic};
use super::{Addressing, error_code};

/// Maximum number of partitions per response, regardless of the requested limit.
const PARTITIONS_MAX: usize = 2_000;

/// Returns the next page of the requested topics, in name order.
pub fn describe(
    catalog: Catalog<'_>,
    view: &ClusterView,
    addressing: Addressing,
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let all_topics = request.topics.is_empty();
    let names: BTreeSet<&str> = match all_topics {
        true => catalog.topics().map(|it| it.name.as_str()).collect(),
        false => request.topics.iter().map(|it| it.name.as_str()).collect(),
    };
    let (start, start_index) = match &request.cursor {
        Some(cursor) => (
            cursor.topic_name.as_str(),
            usize::try_from(cursor.partition_index).unwrap_or(0),
        ),
        None => ("", 0),
    };
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    let mut remaining = limit.clamp(1, PARTITIONS_MAX);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names.range(start..).copied() {
        if remaining == 0 {
            response.next_cursor = Some(cursor(name, 0));
            break;
        }
        let topic = match find_topic(catalog, name) {
            Ok(topic) => topic,
            Err(_) if all_topics => continue,
            Err(rejection) => {
                response.topics.push(DescribeTopicPartitionsResponseTopic {
                    error_code: error_code(rejection),
                    name: Some(WireString::from(name)),
                    ..DescribeTopicPartitionsResponseTopic::default()
                });
                continue;
            }
        };
        let first = if name == start { start_index } else { 0 };
        let described =
            describe_partition_range(catalog, view, addressing, topic, first, remaining);
        let end = first + described.partitions.len();
        remaining -= described.partitions.len();
        response.topics.push(described);
        if end < topic.partitions.len() {
            response.next_cursor = Some(cursor(name, end));
            break;
        }
    }
    response
}

fn cursor(topic: &str, partition: usize) -> TopicPartitionsCursor {
    TopicPartitionsCursor {
        topic_name: WireString::from(topic),
        partition_index: i32::try_from(partition).unwrap_or(i32::MAX),
    }
}

fn describe_partition_range(
    catalog: Catalog<'_>,
    view: &ClusterView,
    addressing: Addressing,
    topic: &Topic,
    first: usize,
    count_max: usize,
) -> DescribeTopicPartitionsResponseTopic {
    let partition =
        |metadata: MetadataResponsePartition| DescribeTopicPartitionsResponsePartition {
            error_code: metadata.error_code,
            partition_index: metadata.partition_index,
            leader_id: metadata.leader_id,
            leader_epoch: metadata.leader_epoch,
            replica_nodes: metadata.replica_nodes,
            isr_nodes: metadata.isr_nodes,
            offline_replicas: metadata.offline_replicas,
            ..DescribeTopicPartitionsResponsePartition::default()
        };
    let metadata = metadata_topic(catalog, view, addressing, topic, true);
    let page = metadata.partitions.into_iter().skip(first).take(count_max);
    DescribeTopicPartitionsResponseTopic {
        name: metadata.name,
        topic_id: metadata.topic_id,
        is_internal: metadata.is_internal,
        partitions: page.map(partition).collect(),
        topic_authorized_operations: metadata.topic_authorized_operations,
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

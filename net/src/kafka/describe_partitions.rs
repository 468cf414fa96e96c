//! DescribeTopicPartitions: paginated topic and partition metadata.

use corelog_engine::catalog::Catalog;
use corelog_engine::health::ClusterView;
use corelog_engine::metadata::Topic;
use corelog_wire::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
    MetadataResponsePartition, TopicPartitionsCursor, WireString,
};

use super::cluster::{find_topic, metadata_topic};
use super::{Addressing, TopicKey, error_code};

/// Maximum number of partitions per response, regardless of the requested limit.
const PARTITIONS_MAX: usize = 2_000;

/// Builds the next page of the requested topics, one topic at a time.
#[derive(Debug)]
pub struct Page {
    addressing: Addressing,
    start: TopicPartitionsCursor,
    /// The number of partitions that the page still has room for.
    remaining: usize,
    response: DescribeTopicPartitionsResponse,
}

impl Page {
    /// Creates an empty page at the cursor of `request`.
    pub fn new(request: &DescribeTopicPartitionsRequest, addressing: Addressing) -> Self {
        let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
        Self {
            addressing,
            start: request.cursor.clone().unwrap_or_default(),
            remaining: limit.clamp(1, PARTITIONS_MAX),
            response: DescribeTopicPartitionsResponse::default(),
        }
    }

    /// Adds the next topic in name order, until the page is full. A topic with an id is part of a
    /// listing, and is omitted if the principal cannot see it.
    pub fn add(&mut self, catalog: Catalog<'_>, view: &ClusterView, key: &TopicKey) {
        let name = match key {
            TopicKey::Name(name) => name.as_str(),
            TopicKey::Id(_) => match catalog.unaudited().topic(key) {
                Ok(topic) => topic.name.as_str(),
                Err(_) => return,
            },
        };
        let start_name: &[u8] = self.start.topic_name.as_bytes();
        if self.is_full() || name.as_bytes() < start_name {
            return;
        }
        if self.remaining == 0 {
            self.response.next_cursor = Some(cursor(name, 0));
            return;
        }
        let topic = match find_topic(catalog, name) {
            Ok(topic) => topic,
            Err(rejection) => {
                self.response
                    .topics
                    .push(DescribeTopicPartitionsResponseTopic {
                        error_code: error_code(rejection),
                        name: Some(WireString::from(name)),
                        ..DescribeTopicPartitionsResponseTopic::default()
                    });
                return;
            }
        };
        let first = if name.as_bytes() == start_name {
            usize::try_from(self.start.partition_index).unwrap_or(0)
        } else {
            0
        };
        let described =
            describe_partition_range(catalog, view, self.addressing, topic, first, self.remaining);
        let end = first + described.partitions.len();
        self.remaining -= described.partitions.len();
        self.response.topics.push(described);
        if end < topic.partitions.len() {
            self.response.next_cursor = Some(cursor(name, end));
        }
    }

    /// Whether the remaining topics belong to the next page.
    pub fn is_full(&self) -> bool {
        self.response.next_cursor.is_some()
    }

    /// Returns the response.
    pub fn finish(self) -> DescribeTopicPartitionsResponse {
        self.response
    }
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

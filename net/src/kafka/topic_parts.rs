//! Topics and their partitions, part by part: DescribeTopicPartitions.

use std::collections::BTreeSet;

use corelog_engine::health::ClusterView;
use corelog_engine::metadata::topic_name::check_topic_name;
use corelog_engine::metadata::{Image, Topic};
use corelog_engine::rejection::Rejection;
use corelog_wire::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
    MetadataResponsePartition, TopicPartitionsCursor, WireString,
};

use super::cluster::metadata_topic;
use super::{Addressing, error_code};

/// Most partitions in one answer, whatever is asked for.
const PARTITIONS_MAX: usize = 2_000;

/// The next part of what is asked for, by name. `authorize` says whether the asker may read a topic of that name.
pub fn describe(
    image: &Image,
    view: &ClusterView,
    addressing: Addressing,
    tenant: &str,
    request: &DescribeTopicPartitionsRequest,
    authorize: impl Fn(&str) -> Result<(), Rejection>,
) -> DescribeTopicPartitionsResponse {
    let find = |name: &str| -> Result<&Topic, Rejection> {
        check_topic_name(name).map_err(|refusal| refusal.rejection)?;
        authorize(name)?;
        let topic = image.topic_named(tenant, name);
        topic.ok_or(Rejection::UnknownTopicOrPartition)
    };
    let is_all = request.topics.is_empty();
    let names: BTreeSet<&str> = match is_all {
        true => image.topics_of(tenant).map(|it| it.name.as_str()).collect(),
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
    let mut room = limit.clamp(1, PARTITIONS_MAX);
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names.range(start..).copied() {
        if room == 0 {
            response.next_cursor = Some(cursor(name, 0));
            break;
        }
        let topic = match find(name) {
            Ok(topic) => topic,
            Err(_) if is_all => continue,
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
        let described = some_partitions(image, view, addressing, topic, first, room);
        let end = first + described.partitions.len();
        room -= described.partitions.len();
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

fn some_partitions(
    image: &Image,
    view: &ClusterView,
    addressing: Addressing,
    topic: &Topic,
    first: usize,
    count_max: usize,
) -> DescribeTopicPartitionsResponseTopic {
    let partition = |known: MetadataResponsePartition| DescribeTopicPartitionsResponsePartition {
        error_code: known.error_code,
        partition_index: known.partition_index,
        leader_id: known.leader_id,
        leader_epoch: known.leader_epoch,
        replica_nodes: known.replica_nodes,
        isr_nodes: known.isr_nodes,
        offline_replicas: known.offline_replicas,
        ..DescribeTopicPartitionsResponsePartition::default()
    };
    let known = metadata_topic(image, view, addressing, topic, true);
    let some = known.partitions.into_iter().skip(first).take(count_max);
    DescribeTopicPartitionsResponseTopic {
        name: known.name,
        topic_id: known.topic_id,
        is_internal: known.is_internal,
        partitions: some.map(partition).collect(),
        topic_authorized_operations: known.topic_authorized_operations,
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

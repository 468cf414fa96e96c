//! Partition administration: CreatePartitions, DeleteRecords.

use std::collections::BTreeMap;

use corelog_engine::operation::DeleteRecords;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::tenant::TopicAccess;
use corelog_net::kafka::partitions::{
    create_partitions_change, create_partitions_result, delete_before_offset, delete_records_result,
};
use corelog_net::kafka::reject_duplicates;
use corelog_runtime::tenants::consume_budget;
use corelog_wire::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopicResult,
};

use crate::kafka::call::Call;

/// CreatePartitions: processes the topics sequentially and independently.
pub(crate) async fn create(
    call: &Call,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut response = CreatePartitionsResponse::default();
    for (topic, uniqueness) in reject_duplicates(&request.topics, |topic| &topic.name) {
        consume_budget().await;
        let outcome = match uniqueness {
            Ok(()) => add_partitions(call, topic, request.validate_only).await,
            Err(rejection) => Err(rejection),
        };
        response
            .results
            .push(create_partitions_result(topic.name.clone(), &outcome));
    }
    response
}

async fn add_partitions(
    call: &Call,
    requested: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), DetailedRejection> {
    let change = call
        .service
        .topics()
        .read_for(TopicAccess::Alter, &requested.name, |topic| {
            create_partitions_change(topic, requested, call.addressing, validate_only)
        })?;
    if requested.assignments.as_ref().is_some_and(Vec::is_empty) {
        let detail = "the list of replica assignments is empty; list the brokers of each new partition, or send null";
        return Err(DetailedRejection::new(
            Rejection::InvalidReplicaAssignment,
            detail.to_owned(),
        ));
    }
    call.service.topics().alter(change).await.map(drop)
}

/// DeleteRecords: responds once the deletions are durable.
pub(crate) async fn delete_records(
    call: &Call,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    // As in Kafka, only the last entry of a partition applies and has a result.
    let mut topics: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for topic in request.topics {
        let entries = topic.partitions.iter();
        let offsets = topics.entry(topic.name).or_default();
        offsets.extend(entries.map(|entry| (entry.partition_index, entry.offset)));
    }
    let operations = topics.iter().flat_map(|(name, offsets)| {
        offsets.iter().map(move |(index, offset)| {
            let partitions = call.service.partitions();
            let partition = partitions.find_for(TopicAccess::Delete, name, *index)?;
            Ok(DeleteRecords(partition, delete_before_offset(*offset)?))
        })
    });
    let mut results = call
        .service
        .partitions()
        .call_each(operations)
        .await
        .into_iter();
    let mut response = DeleteRecordsResponse::default();
    for (name, offsets) in topics {
        let entries = offsets.into_keys().zip(&mut results);
        let partitions = entries.map(|(index, result)| delete_records_result(index, result));
        response.topics.push(DeleteRecordsTopicResult {
            name,
            partitions: partitions.collect(),
        });
    }
    response
}

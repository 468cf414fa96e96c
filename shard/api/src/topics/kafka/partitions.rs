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
    let entries = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|entry| {
            let partition = call.service.partitions().find_for(
                TopicAccess::Delete,
                &topic.name,
                entry.partition_index,
            )?;
            Ok((partition, delete_before_offset(entry.offset)?))
        })
    });
    let entries: Vec<Result<_, Rejection>> = entries.collect();
    // As in Kafka, the last entry of a partition applies. Each repetition would otherwise purge all of its share groups again.
    let deletions = BTreeMap::from_iter(entries.iter().flatten().copied());
    let operations = deletions
        .iter()
        .map(|(partition, before)| Ok(DeleteRecords(*partition, *before)));
    let outcomes = call.service.partitions().call_each(operations).await;
    let outcomes = BTreeMap::from_iter(deletions.into_keys().zip(outcomes));
    let mut results = entries
        .into_iter()
        .map(|entry| entry.and_then(|(partition, _)| outcomes[&partition]));
    let mut response = DeleteRecordsResponse::default();
    for topic in request.topics {
        let entries = topic.partitions.iter().zip(&mut results);
        let partitions =
            entries.map(|(entry, result)| delete_records_result(entry.partition_index, result));
        response.topics.push(DeleteRecordsTopicResult {
            name: topic.name,
            partitions: partitions.collect(),
        });
    }
    response
}

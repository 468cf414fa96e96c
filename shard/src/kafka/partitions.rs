//! Partition administration: CreatePartitions, DeleteRecords.

use corelog_engine::admission::{Action, RequestClass};
use corelog_engine::metadata::DetailedRejection;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{Request, Response};
use corelog_net::kafka::partitions::{
    create_partitions_change, create_partitions_result, delete_before_offset, delete_records_result,
};
use corelog_net::kafka::{TopicKey, reject_duplicates, resolve_partition};
use corelog_wire::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
    WireString,
};

use super::call::{Call, Pending, expect_response};
use crate::shard::PendingResponse;

/// A partition index and its submitted deletion.
type PendingDeletion = (i32, Result<PendingResponse, Rejection>);

/// CreatePartitions: processes the topics sequentially and independently.
pub(super) fn create(call: Call, request: CreatePartitionsRequest) -> Pending {
    Pending::deferred(async move {
        let mut response = CreatePartitionsResponse::default();
        for (topic, uniqueness) in reject_duplicates(&request.topics, |topic| &topic.name) {
            let outcome = match uniqueness {
                Ok(()) => add_partitions(&call, topic, request.validate_only).await,
                Err(rejection) => Err(rejection),
            };
            response
                .results
                .push(create_partitions_result(topic.name.clone(), &outcome));
        }
        call.respond(&response)
    })
}

async fn add_partitions(
    call: &Call,
    requested: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), DetailedRejection> {
    call.authorize(Action::AlterTopic(&requested.name))?;
    call.admit(RequestClass::Creation)?;
    let change = call.shard.image(|image| {
        let topic = TopicKey::Name(requested.name.clone()).find(image, call.tenant())?;
        let addressing = call.addressing();
        Ok::<_, Rejection>(create_partitions_change(
            topic,
            requested,
            addressing,
            validate_only,
        ))
    })?;
    call.shard.alter_topic(change).await.map(drop)
}

/// DeleteRecords: submits to all owning cores concurrently and responds once the deletions are
/// durable.
pub(super) fn delete_records(call: Call, request: DeleteRecordsRequest) -> Pending {
    let pending = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let partitions = partitions.map(|partition| {
            (
                partition.partition_index,
                submit_deletion(&call, &topic.name, partition),
            )
        });
        (topic.name.detached(), partitions.collect())
    });
    let pending: Vec<(WireString, Vec<PendingDeletion>)> = pending.collect();
    Pending::deferred(async move {
        let mut response = DeleteRecordsResponse::default();
        for (name, pending) in pending {
            let mut partitions = Vec::with_capacity(pending.len());
            for (index, pending) in pending {
                let outcome = match pending {
                    Ok(pending) => expect_response(pending.await, |response| match response {
                        Response::RecordsDeleted(start) => Some(start),
                        _ => None,
                    }),
                    Err(rejection) => Err(rejection),
                };
                partitions.push(delete_records_result(index, outcome));
            }
            response
                .topics
                .push(DeleteRecordsTopicResult { name, partitions });
        }
        call.respond(&response)
    })
}

fn submit_deletion(
    call: &Call,
    name: &WireString,
    partition: &DeleteRecordsPartition,
) -> Result<PendingResponse, Rejection> {
    call.authorize(Action::AlterTopic(name))?;
    let id = call.shard.image(|image| {
        let topic = TopicKey::Name(name.clone()).find(image, call.tenant())?;
        resolve_partition(topic, partition.partition_index)
    })?;
    let before = delete_before_offset(partition.offset)?;
    Ok(call
        .shard
        .send_request(id, Request::DeleteRecords(id, before)))
}

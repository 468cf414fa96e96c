//! ListOffsets, OffsetForLeaderEpoch and InitProducerId.

use corelog_engine::admission::Action;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{FindOffset, Request, Response};
use corelog_net::kafka::offsets::{
    OffsetSpec, current_leader_epoch, epoch_end_request, epoch_end_result,
    init_producer_id_response, list_offsets_result, previous_producer,
};
use corelog_net::kafka::{TopicKey, resolve_partition};
use corelog_wire::{
    ErrorCode, InitProducerIdRequest, LeaderEpochEndOffset, ListOffsetsPartition,
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult, WireString,
};

use super::call::{Call, Pending, expect_response};
use crate::shard::PendingResponse;

/// First ListOffsets version that supports OFFSET_NOT_AVAILABLE (KIP-207).
const NOT_AVAILABLE_FROM: i16 = 5;

enum Lookup {
    Ready(ListOffsetsPartitionResponse),
    Pending(i32, PendingResponse),
}

/// ListOffsets: queries the owning cores of all partitions concurrently.
pub(super) fn list_offsets(call: Call, request: ListOffsetsRequest) -> Pending {
    let mut topics: Vec<(WireString, Vec<Lookup>)> = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let lookups = topic.partitions.iter().map(|partition| {
            let pending = start_lookup(&call, &topic.name, partition);
            pending.unwrap_or_else(|rejection| {
                Lookup::Ready(list_offsets_result(
                    partition.partition_index,
                    Err(rejection),
                ))
            })
        });
        let lookups = lookups.collect();
        topics.push((topic.name.detached(), lookups));
    }
    Pending::deferred(async move {
        let mut response = ListOffsetsResponse::default();
        for (name, lookups) in topics {
            let mut partitions = Vec::with_capacity(lookups.len());
            for lookup in lookups {
                partitions.push(match lookup {
                    Lookup::Ready(response) => response,
                    Lookup::Pending(index, pending) => {
                        let result = expect_response(pending.await, |response| match response {
                            Response::OffsetFound(found) => Some(found),
                            _ => None,
                        });
                        let mut partition_response = list_offsets_result(index, result.map(Some));
                        if partition_response.error_code == ErrorCode::OFFSET_NOT_AVAILABLE
                            && call.version < NOT_AVAILABLE_FROM
                        {
                            partition_response.error_code = ErrorCode::LEADER_NOT_AVAILABLE;
                        }
                        partition_response
                    }
                });
            }
            response
                .topics
                .push(ListOffsetsTopicResponse { name, partitions });
        }
        call.respond(&response)
    })
}

fn start_lookup(
    call: &Call,
    name: &WireString,
    partition: &ListOffsetsPartition,
) -> Result<Lookup, Rejection> {
    call.authorize(Action::ReadTopic(name))?;
    let id = call.shard.image(|image| {
        let topic = TopicKey::Name(name.clone()).find(image, call.tenant())?;
        resolve_partition(topic, partition.partition_index)
    })?;
    Ok(match OffsetSpec::from_request(partition)? {
        OffsetSpec::Tiered => {
            Lookup::Ready(list_offsets_result(partition.partition_index, Ok(None)))
        }
        OffsetSpec::Query(query) => {
            let query = FindOffset {
                partition: id,
                query,
                leader_epoch: current_leader_epoch(partition),
            };
            Lookup::Pending(
                partition.partition_index,
                call.submit(id, Request::FindOffset(query)),
            )
        }
    })
}

enum EpochLookup {
    Ready(LeaderEpochEndOffset),
    Pending(i32, PendingResponse),
}

/// OffsetForLeaderEpoch: queries the owning cores of all partitions concurrently.
pub(super) fn offset_for_leader_epoch(call: Call, request: OffsetForLeaderEpochRequest) -> Pending {
    let mut topics: Vec<(WireString, Vec<EpochLookup>)> = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let lookups = topic.partitions.iter().map(|partition| {
            start_epoch_lookup(&call, &topic.topic, partition).unwrap_or_else(|rejection| {
                EpochLookup::Ready(epoch_end_result(partition.partition, Err(rejection)))
            })
        });
        let lookups = lookups.collect();
        topics.push((topic.topic.detached(), lookups));
    }
    Pending::deferred(async move {
        let mut response = OffsetForLeaderEpochResponse::default();
        for (topic, lookups) in topics {
            let mut partitions = Vec::with_capacity(lookups.len());
            for lookup in lookups {
                partitions.push(match lookup {
                    EpochLookup::Ready(response) => response,
                    EpochLookup::Pending(index, pending) => {
                        let result = expect_response(pending.await, |response| match response {
                            Response::EpochEnd(end) => Some(end),
                            _ => None,
                        });
                        epoch_end_result(index, result)
                    }
                });
            }
            response
                .topics
                .push(OffsetForLeaderTopicResult { topic, partitions });
        }
        call.respond(&response)
    })
}

fn start_epoch_lookup(
    call: &Call,
    name: &WireString,
    partition: &OffsetForLeaderPartition,
) -> Result<EpochLookup, Rejection> {
    call.authorize(Action::ReadTopic(name))?;
    let id = call.shard.image(|image| {
        let topic = TopicKey::Name(name.clone()).find(image, call.tenant())?;
        resolve_partition(topic, partition.partition)
    })?;
    let query = epoch_end_request(id, partition)?;
    Ok(EpochLookup::Pending(
        partition.partition,
        call.submit(id, Request::FindEpochEnd(query)),
    ))
}

/// InitProducerId: allocates an id for an idempotent producer, or bumps its epoch.
pub(super) fn init_producer_id(call: Call, request: InitProducerIdRequest) -> Pending {
    Pending::deferred(async move {
        let previous = call
            .authorize(Action::UseCluster)
            .and_then(|()| previous_producer(&request));
        let outcome = match previous {
            Ok(previous) => call
                .shard
                .init_producer(previous)
                .await
                .map_err(|rejection| rejection.rejection),
            Err(rejection) => Err(rejection),
        };
        call.respond(&init_producer_id_response(outcome))
    })
}

//! ListOffsets, OffsetForLeaderEpoch and InitProducerId.

use std::cell::RefCell;
use std::collections::BTreeSet;

use corelog_engine::metadata::OffsetQuery;
use corelog_engine::partition::readers::ReaderId;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::FindOffset;
use corelog_engine::tenant::TransactionAccess;
use corelog_net::kafka::offsets::{
    OffsetSpec, current_leader_epoch, epoch_end_request, epoch_end_result,
    init_producer_id_response, list_offsets_result, previous_producer,
};
use corelog_net::kafka::transactions::{coordinator_error_code, isolation};
use corelog_wire::{
    ApiKey, ErrorCode, InitProducerIdRequest, InitProducerIdResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopicResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};

use crate::kafka::call::Call;

/// First ListOffsets version that supports OFFSET_NOT_AVAILABLE (KIP-207).
const NOT_AVAILABLE_FROM: i16 = 5;

/// ListOffsets: looks up offsets by timestamp or position.
pub(crate) async fn list_offsets(
    call: &Call,
    reader: ReaderId,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let searched = RefCell::new(BTreeSet::new());
    let operations = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|entry| {
            let partition = call
                .service
                .partitions()
                .find(&topic.name, entry.partition_index)?;
            let query = match OffsetSpec::from_request(entry)? {
                OffsetSpec::Query(query) => query,
                OffsetSpec::PendingUpload => OffsetQuery::LatestTiered,
            };
            // A search reads and decompresses records. Kafka rejects any repeated partition.
            let is_search = matches!(
                query,
                OffsetQuery::AtOrAfterMs(_) | OffsetQuery::MaxTimestamp
            );
            // Version 0 defines the result of a search by the modification times of segment files.
            if is_search && call.version == 0 {
                return Err(Rejection::UnsupportedVersion);
            }
            if is_search && !searched.borrow_mut().insert(partition) {
                return Err(Rejection::InvalidRequest);
            }
            Ok(FindOffset {
                partition,
                query,
                leader_epoch: current_leader_epoch(entry),
                isolation: isolation(request.isolation_level),
                reader: Some(reader),
            })
        })
    });
    let mut results = call
        .service
        .partitions()
        .call_each(operations)
        .await
        .into_iter();
    let mut response = ListOffsetsResponse::default();
    for topic in request.topics {
        let entries = topic.partitions.iter().zip(&mut results);
        let partitions = entries.map(|(entry, result)| {
            let mut result = list_offsets_result(entry.partition_index, result.map(Some));
            if result.offset >= 0
                && OffsetSpec::from_request(entry) == Ok(OffsetSpec::PendingUpload)
            {
                // The next record may belong to a later epoch.
                result.offset = result.offset.saturating_add(1);
                result.leader_epoch = -1;
            }
            if result.error_code == ErrorCode::OFFSET_NOT_AVAILABLE
                && call.version < NOT_AVAILABLE_FROM
            {
                result.error_code = ErrorCode::LEADER_NOT_AVAILABLE;
            }
            if call.version == 0 && result.offset >= 0 && entry.max_num_offsets > 0 {
                result.old_style_offsets = vec![result.offset];
            }
            result
        });
        response.topics.push(ListOffsetsTopicResponse {
            name: topic.name,
            partitions: partitions.collect(),
        });
    }
    response
}

/// OffsetForLeaderEpoch: looks up the end offsets of leader epochs (KIP-101).
pub(crate) async fn offset_for_leader_epoch(
    call: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let operations = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|entry| {
            let partition = call
                .service
                .partitions()
                .find(&topic.topic, entry.partition)?;
            epoch_end_request(partition, entry)
        })
    });
    let mut results = call
        .service
        .partitions()
        .call_each(operations)
        .await
        .into_iter();
    let mut response = OffsetForLeaderEpochResponse::default();
    for topic in request.topics {
        let entries = topic.partitions.iter().zip(&mut results);
        let partitions = entries.map(|(entry, result)| epoch_end_result(entry.partition, result));
        response.topics.push(OffsetForLeaderTopicResult {
            topic: topic.topic,
            partitions: partitions.collect(),
        });
    }
    response
}

/// InitProducerId: allocates an id for an idempotent or transactional producer, or bumps the epoch of the latter.
pub(crate) async fn init_producer_id(
    call: &Call,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let service = &call.service;
    let previous = previous_producer(&request);
    let Some(id) = &request.transactional_id else {
        let producer = async { service.publisher().init_producer(previous?).await };
        return init_producer_id_response(producer.await.map_err(|error| error.rejection));
    };
    let producer = async {
        service.require_transaction(TransactionAccess::Write, id)?;
        let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
        service
            .transactions()
            .init(id, timeout_ms, previous?, false)
            .await
    };
    let producer = producer.await;
    let mut response = init_producer_id_response(producer);
    if let Err(rejection) = producer {
        response.error_code =
            coordinator_error_code(rejection, ApiKey::InitProducerId, call.version);
    }
    response
}

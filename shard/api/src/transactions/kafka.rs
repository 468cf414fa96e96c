//! Transactions and their administration. InitProducerId is in [`crate::topics::kafka::offsets`].

use corelog_engine::group::Pattern;
use corelog_engine::ids::{PartitionId, ProducerId};
use corelog_engine::rejection::Rejection;
use corelog_engine::tenant::{GroupAccess, TopicAccess, TransactionAccess};
use corelog_engine::transaction::{Outcome, Participant, TransactionRef};
use corelog_net::kafka::group_offsets::{CommitPlan, commit_error_response, committed_topics};
use corelog_net::kafka::transactions::{
    self, UNUSED_STATE_NAMES, coordinator_error_code, producer, producer_to_wire, protocol,
    state_named,
};
use corelog_net::kafka::{error_code, unique_by};
use corelog_runtime::tenants::{collect_yielding, consume_budget};
use corelog_wire::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, ApiKey, DescribeTransactionsRequest, DescribeTransactionsResponse,
    EndTxnRequest, EndTxnResponse, ErrorCode, ListTransactionsRequest, ListTransactionsResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnPartitionResult, TxnTopicResult,
    WireString, WritableTxnMarker, WritableTxnMarkerResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};

use super::service::TransactionFilter;
use crate::kafka::call::Call;

fn result_code<T>(call: &Call, api: ApiKey, result: &Result<T, Rejection>) -> ErrorCode {
    match result {
        Ok(_) => ErrorCode::NONE,
        Err(rejection) => coordinator_error_code(*rejection, api, call.version),
    }
}

/// AddPartitionsToTxn. If a partition is unknown or forbidden, the others get OPERATION_NOT_ATTEMPTED.
pub(crate) async fn add_partitions(
    call: &Call,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let service = &call.service;
    let id = &request.transactional_id;
    let allowed = service.require_transaction(TransactionAccess::Write, id);
    let resolve = |name: &WireString, index: i32| -> Result<PartitionId, Rejection> {
        allowed?;
        match service
            .partitions()
            .find_for(TopicAccess::Write, name, index)
        {
            // An internal topic.
            Err(Rejection::InvalidTopic) => Err(Rejection::TopicAuthorizationFailed),
            resolved => resolved,
        }
    };
    let requested = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|index| resolve(&topic.name, *index))
    });
    let resolved = collect_yielding(requested).await;
    let participants = resolved.iter().map(|partition| {
        partition.map(|partition| Participant {
            partition,
            group: None,
        })
    });
    let code = match participants.collect::<Result<Vec<_>, _>>() {
        Ok(participants) => {
            let added = async {
                let producer = producer(request.producer_id, request.producer_epoch)?;
                service
                    .transactions()
                    .add_participants(id, producer, participants)
                    .await
            };
            result_code(call, ApiKey::AddPartitionsToTxn, &added.await)
        }
        Err(_) => ErrorCode::OPERATION_NOT_ATTEMPTED,
    };
    let mut codes = resolved.iter().map(|resolved| match resolved {
        Ok(_) => code,
        Err(_) => result_code(call, ApiKey::AddPartitionsToTxn, resolved),
    });
    let results = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().zip(&mut codes);
        let partitions = partitions.map(|(partition_index, error_code)| TxnPartitionResult {
            partition_index,
            error_code,
        });
        TxnTopicResult {
            name: topic.name,
            partitions: partitions.collect(),
        }
    });
    AddPartitionsToTxnResponse {
        results: results.collect(),
        ..AddPartitionsToTxnResponse::default()
    }
}

/// AddOffsetsToTxn.
pub(crate) async fn add_offsets(
    call: &Call,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let service = &call.service;
    let id = &request.transactional_id;
    let added = async {
        service.require_transaction(TransactionAccess::Write, id)?;
        let group = service
            .transactions()
            .group_participant(&request.group_id)?;
        let producer = producer(request.producer_id, request.producer_epoch)?;
        service
            .transactions()
            .add_participants(id, producer, vec![group])
            .await
    };
    AddOffsetsToTxnResponse {
        error_code: result_code(call, ApiKey::AddOffsetsToTxn, &added.await),
        ..AddOffsetsToTxnResponse::default()
    }
}

/// EndTxn: responds once the outcome is durable, which may be before the markers are written.
pub(crate) async fn end(call: &Call, request: EndTxnRequest) -> EndTxnResponse {
    let service = &call.service;
    let id = &request.transactional_id;
    let outcome = if request.committed {
        Outcome::Commit
    } else {
        Outcome::Abort
    };
    let ended = async {
        service.require_transaction(TransactionAccess::Write, id)?;
        let producer = producer(request.producer_id, request.producer_epoch)?;
        let protocol = protocol(ApiKey::EndTxn, call.version);
        service
            .transactions()
            .end(id, producer, outcome, protocol)
            .await
    };
    let ended = ended.await;
    let (producer_id, producer_epoch) = ended.map_or((-1, -1), producer_to_wire);
    EndTxnResponse {
        error_code: result_code(call, ApiKey::EndTxn, &ended),
        producer_id,
        producer_epoch,
        ..EndTxnResponse::default()
    }
}

/// TxnOffsetCommit, which clients send to the group's coordinator.
pub(crate) async fn commit_offsets(
    call: &Call,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let service = &call.service;
    let transaction = TransactionRef {
        id: request.transactional_id.to_string(),
        protocol: protocol(ApiKey::TxnOffsetCommit, call.version),
    };
    let producer = producer(request.producer_id, request.producer_epoch);
    let request = transactions::offset_commit_request(request);
    let committed = async {
        service.require_transaction(TransactionAccess::Write, &transaction.id)?;
        service.require_group(GroupAccess::Read, &request.group_id)?;
        let topics = committed_topics(&request, 0);
        let checked = service.catalog_of(TopicAccess::Read, topics).await;
        let mut plan = checked.read(|catalog| CommitPlan::from_request(&request, 0, catalog));
        let commit = plan.take_commit();
        let results = if commit.offsets.is_empty() {
            Ok(Vec::new())
        } else {
            service
                .transactions()
                .commit_offsets(transaction, producer?, &request.group_id, commit)
                .await
        };
        Ok(plan.response(&results))
    };
    let response = committed
        .await
        .unwrap_or_else(|rejection| commit_error_response(&request, rejection));
    transactions::offset_commit_response(response, call.version)
}

/// WriteTxnMarkers, for an administrator's abort (KIP-664). Coordinators do not use the Kafka protocol.
pub(crate) async fn write_markers(
    call: &Call,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let allowed = call.service.require_abort_permission();
    let abort = async |marker: &WritableTxnMarker, name: &WireString, index: i32| {
        allowed?;
        let producer = producer(marker.producer_id, marker.producer_epoch).ok();
        let producer = if !marker.transaction_result {
            producer
        } else {
            None
        };
        let producer = producer.ok_or(Rejection::InvalidRequest)?;
        let partition = call.service.partitions().find(name, index)?;
        call.service.transactions().abort(partition, producer).await
    };
    let mut response = WriteTxnMarkersResponse::default();
    for marker in &request.markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for &partition_index in &topic.partition_indexes {
                consume_budget().await;
                let error_code = match abort(marker, &topic.name, partition_index).await {
                    Ok(()) => ErrorCode::NONE,
                    Err(Rejection::ProducerFenced) => ErrorCode::INVALID_PRODUCER_EPOCH,
                    Err(rejection) => error_code(rejection),
                };
                partitions.push(TxnPartitionResult {
                    partition_index,
                    error_code,
                });
            }
            let name = topic.name.clone();
            topics.push(TxnTopicResult { name, partitions });
        }
        response.markers.push(WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            topics,
        });
    }
    response
}

/// DescribeTransactions. A repeated id is reported once, so that repetition cannot multiply its partitions.
pub(crate) async fn describe(
    call: &Call,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut response = DescribeTransactionsResponse::default();
    call.reserve_read().await;
    for id in unique_by(&request.transactional_ids, Clone::clone) {
        let result = call.service.transactions().describe(id).await;
        let participants = result.iter().flat_map(|found| &found.participants);
        let topics = participants.map(|participant| participant.partition.topic);
        let checked = call.service.catalog_of(TopicAccess::Describe, topics).await;
        let entry = checked
            .read(|catalog| transactions::described_transaction(id.clone(), catalog, result));
        response
            .transaction_states
            .push(call.reserve_for(entry).await);
    }
    response
}

/// ListTransactions: queries every coordinator on this broker, or on the virtual node that the client connected to.
pub(crate) async fn list(
    call: &Call,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let names: Vec<&WireString> = unique_by(&request.state_filters, Clone::clone).collect();
    let is_unknown = |name: &&&WireString| {
        state_named(name).is_none() && !UNUSED_STATE_NAMES.contains(&name.as_str())
    };
    let ids = &request.producer_id_filters;
    let listed = async {
        let pattern = request.transactional_id_pattern.as_ref();
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let filter = TransactionFilter {
            states: (!names.is_empty())
                .then(|| names.iter().filter_map(|name| state_named(name)).collect()),
            producers: (!ids.is_empty()).then(|| {
                let valid = ids.iter().filter_map(|id| u64::try_from(*id).ok());
                valid.map(ProducerId).collect()
            }),
            older_than_ms: u64::try_from(request.duration_filter).ok(),
            pattern: pattern.map(|pattern| Pattern::new(pattern)).transpose()?,
        };
        call.reserve_read().await;
        let reserve = async |bytes: usize| call.reserve(2 * bytes).await;
        let service = call.listing_service(request.is_cluster_wide);
        let listed = service.transactions().list(filter, reserve).await;
        listed.map_err(|error| match error.rejection {
            // The only error that the Java client retries in this response.
            rejection if rejection.is_retriable() => Rejection::CoordinatorLoading,
            rejection => rejection,
        })
    };
    let listed = listed.await;
    ListTransactionsResponse {
        error_code: result_code(call, ApiKey::ListTransactions, &listed),
        unknown_state_filters: names
            .iter()
            .filter(is_unknown)
            .map(|name| (*name).clone())
            .collect(),
        transaction_states: collect_yielding(
            listed
                .into_iter()
                .flatten()
                .map(transactions::listed_transaction),
        )
        .await,
        ..ListTransactionsResponse::default()
    }
}

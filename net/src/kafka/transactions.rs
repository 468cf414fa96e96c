//! Transactions: the error codes of each request version, and the messages that need no service.

use std::collections::BTreeMap;

use corelog_engine::catalog::Catalog;
use corelog_engine::ids::{Producer, ProducerEpoch, ProducerId};
use corelog_engine::metadata::Isolation;
use corelog_engine::rejection::Rejection;
use corelog_engine::transaction::{Outcome, Protocol, TransactionDescription, TransactionState};
use corelog_wire::{
    ApiKey, DescribedTransaction, DescribedTransactionTopic, ErrorCode, ListedTransaction,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnPartitionResult,
    TxnTopicResult, WireString,
};

use super::error_code;

/// The states that Kafka accepts in a filter, but that corelog never reports.
pub const UNUSED_STATE_NAMES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// The protocol that a request version implies.
pub const fn protocol(api: ApiKey, version: i16) -> Protocol {
    match (api, version) {
        (ApiKey::Produce, 12..) | (ApiKey::EndTxn | ApiKey::TxnOffsetCommit, 5..) => Protocol::V2,
        _ => Protocol::V1,
    }
}

/// Decodes the `isolation_level` field of Fetch and ListOffsets.
pub const fn isolation(level: i8) -> Isolation {
    match level {
        1 => Isolation::ReadCommitted,
        _ => Isolation::ReadUncommitted,
    }
}

/// Converts the producer of a request.
///
/// # Errors
/// [`Rejection::InvalidProducerIdMapping`] for a negative id, or [`Rejection::ProducerFenced`] for a negative epoch.
pub fn producer(id: i64, epoch: i16) -> Result<Producer, Rejection> {
    Ok(Producer {
        id: ProducerId(u64::try_from(id).map_err(|_| Rejection::InvalidProducerIdMapping)?),
        epoch: ProducerEpoch(u16::try_from(epoch).map_err(|_| Rejection::ProducerFenced)?),
    })
}

/// The id and the epoch of a producer, as in a response.
pub fn producer_to_wire(producer: Producer) -> (i64, i16) {
    (
        i64::try_from(producer.id.get()).unwrap_or(i64::MAX),
        i16::try_from(producer.epoch.get()).unwrap_or(i16::MAX),
    )
}

/// The error code of a request to a transaction coordinator.
pub fn coordinator_error_code(rejection: Rejection, api: ApiKey, version: i16) -> ErrorCode {
    version_error_code(error_code(rejection), api, version)
}

/// Replaces a code that clients do not expect in this request version. They treat most such codes as fatal.
fn version_error_code(code: ErrorCode, api: ApiKey, version: i16) -> ErrorCode {
    use ApiKey::{AddOffsetsToTxn, AddPartitionsToTxn, EndTxn, InitProducerId, TxnOffsetCommit};
    match (code, api, version) {
        // KIP-588
        (ErrorCode::PRODUCER_FENCED, InitProducerId, ..4)
        | (ErrorCode::PRODUCER_FENCED, AddPartitionsToTxn | AddOffsetsToTxn | EndTxn, ..2)
        | (ErrorCode::PRODUCER_FENCED, TxnOffsetCommit, _) => ErrorCode::INVALID_PRODUCER_EPOCH,
        // The group is not part of the transaction (KIP-890).
        (ErrorCode::INVALID_TXN_STATE, TxnOffsetCommit, 4) => ErrorCode::TRANSACTION_ABORTABLE,
        (ErrorCode::STALE_MEMBER_EPOCH | ErrorCode::GROUP_ID_NOT_FOUND, TxnOffsetCommit, _) => {
            ErrorCode::ILLEGAL_GENERATION
        }
        // KAFKA-7296
        (ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, TxnOffsetCommit, ..2)
        | (ErrorCode::CONCURRENT_TRANSACTIONS, TxnOffsetCommit, _) => {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
        (
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::NOT_COORDINATOR
            | ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ..,
        ) => code,
        _ if code.is_retriable() => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        _ => code,
    }
}

/// The offsets and the member of a TxnOffsetCommit, as an OffsetCommit that names its topics.
pub fn offset_commit_request(request: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions =
            topic
                .partitions
                .into_iter()
                .map(|partition| OffsetCommitRequestPartition {
                    partition_index: partition.partition_index,
                    committed_offset: partition.committed_offset,
                    committed_leader_epoch: partition.committed_leader_epoch,
                    committed_metadata: partition.committed_metadata,
                });
        OffsetCommitRequestTopic {
            name: topic.name,
            partitions: partitions.collect(),
            ..OffsetCommitRequestTopic::default()
        }
    });
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    }
}

/// Converts the response to an [`offset_commit_request`].
pub fn offset_commit_response(
    response: OffsetCommitResponse,
    version: i16,
) -> TxnOffsetCommitResponse {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic
            .partitions
            .into_iter()
            .map(|partition| TxnPartitionResult {
                partition_index: partition.partition_index,
                error_code: version_error_code(
                    partition.error_code,
                    ApiKey::TxnOffsetCommit,
                    version,
                ),
            });
        TxnTopicResult {
            name: topic.name,
            partitions: partitions.collect(),
        }
    });
    TxnOffsetCommitResponse {
        topics: topics.collect(),
        ..TxnOffsetCommitResponse::default()
    }
}

/// Builds the DescribeTransactions entry for an id. Only an operator sees a group, as a partition of the offsets topic.
pub fn described_transaction(
    transactional_id: WireString,
    catalog: Catalog<'_>,
    result: Result<TransactionDescription, Rejection>,
) -> DescribedTransaction {
    let description = match result {
        Ok(description) => description,
        Err(rejection) => {
            return DescribedTransaction {
                error_code: coordinator_error_code(rejection, ApiKey::DescribeTransactions, 0),
                transactional_id,
                ..DescribedTransaction::default()
            };
        }
    };
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for participant in &description.participants {
        if let Ok(topic) = catalog.unaudited().topic(participant.partition.topic) {
            let index = i32::try_from(participant.partition.partition.get()).unwrap_or(i32::MAX);
            topics.entry(&topic.name).or_default().push(index);
        }
    }
    let topics = topics.into_iter().map(|(name, mut partitions)| {
        partitions.sort_unstable();
        partitions.dedup();
        DescribedTransactionTopic {
            topic: name.into(),
            partitions,
        }
    });
    let (producer_id, producer_epoch) = producer_to_wire(description.producer);
    DescribedTransaction {
        error_code: ErrorCode::NONE,
        transactional_id,
        transaction_state: WireString::from_static(description.state.name()),
        transaction_timeout_ms: i32::try_from(description.timeout_ms).unwrap_or(i32::MAX),
        transaction_start_time_ms: description
            .started_ms
            .map_or(-1, |ms| i64::try_from(ms).unwrap_or(i64::MAX)),
        producer_id,
        producer_epoch,
        topics: topics.collect(),
    }
}

/// The state that has Kafka's name `name`.
pub fn state_named(name: &str) -> Option<TransactionState> {
    use TransactionState::{Complete, Empty, Ongoing, Prepare};
    let commit = Outcome::Commit;
    let abort = Outcome::Abort;
    [
        Empty,
        Ongoing,
        Prepare(commit),
        Prepare(abort),
        Complete(commit),
        Complete(abort),
    ]
    .into_iter()
    .find(|state| state.name() == name)
}

/// Builds the ListTransactions entry for an id.
pub fn listed_transaction(description: TransactionDescription) -> ListedTransaction {
    ListedTransaction {
        producer_id: producer_to_wire(description.producer).0,
        transaction_state: WireString::from_static(description.state.name()),
        transactional_id: description.id.into(),
    }
}

//! Produce requests and responses.

use bytes::Bytes;
use corelog_engine::batch_validation::{InvalidRecords, PublishRejection};
use corelog_engine::limits::TOPIC_NAME_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_engine::transaction::TransactionRef;
use corelog_wire::{
    ApiKey, BatchIndexAndErrorMessage, DecodeError, DecodeLimits, ErrorCode, LeaderIdAndEpoch,
    PartitionProduceResponse, ProduceResponse, ProduceView, TopicProduceResponse, WireString,
};

use super::{Node, TopicKey, error_code};

/// First version that identifies topics by id.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// First version whose batches may be compressed with zstd (KIP-110).
const ZSTD_MIN_VERSION: i16 = 7;
/// Position of the magic byte in a record batch or a legacy message set.
const MAGIC_POSITION: usize = 16;
/// Position of the low byte of the batch attributes. Its low three bits are the codec.
const ATTRIBUTES_POSITION: usize = 22;
const CODEC_MASK: u8 = 0b111;
const ZSTD: u8 = 4;
/// Minimum timeout for `acks=0`, `acks=1` and a request without a positive timeout, in milliseconds. Kafka
/// accepts such writes without waiting, but here every write waits until it meets the topic's durability.
const WEAK_ACKS_TIMEOUT_MS_MIN: u64 = 30_000;

/// The number of error messages in a response that name their topic and partition. The name of a topic
/// would otherwise be repeated for each of its partitions.
const NAMED_ERRORS_MAX: usize = 64;

/// A decoded Produce request. Only the records reference the request frame, so the records of a
/// single-partition request own the buffer exclusively and the log can assign offsets in place.
#[derive(Debug)]
pub struct ProducePlan {
    /// -1, 0 or 1 in a valid request.
    pub acks: i16,
    /// The effective request timeout, in milliseconds.
    pub timeout_ms: u64,
    /// The transaction of the request's transactional batches.
    pub transaction: Option<TransactionRef>,
    /// The topics, in order.
    pub topics: Vec<TopicKey>,
    /// The partitions, in order.
    pub partitions: Vec<PlannedPartition>,
}

/// The batches for one partition.
#[derive(Debug)]
pub struct PlannedPartition {
    /// The topic's index in [`ProducePlan::topics`].
    pub topic: usize,
    /// The partition number.
    pub index: i32,
    /// The record batches to append.
    pub records: Bytes,
}

impl ProducePlan {
    /// Decodes a request body.
    ///
    /// # Errors
    /// [`DecodeError`] if the body is malformed.
    pub fn decode(body: Bytes, version: i16) -> Result<Self, DecodeError> {
        let request = ProduceView::decode(body, version, DecodeLimits::REQUEST)?;
        let mut plan = Self {
            acks: request.acks,
            timeout_ms: effective_timeout_ms(request.acks, request.timeout_ms),
            transaction: request.transactional_id.as_ref().map(|id| TransactionRef {
                id: id.to_string(),
                protocol: super::transactions::protocol(ApiKey::Produce, version),
            }),
            topics: Vec::with_capacity(1),
            partitions: Vec::with_capacity(request.partitions_len()),
        };
        let uses_topic_ids = version >= TOPIC_IDS_MIN_VERSION;
        for partition in request.partitions() {
            let is_same_topic = plan
                .topics
                .last()
                .is_some_and(|last| matches_topic(last, &partition, uses_topic_ids));
            if !is_same_topic {
                let key = TopicKey::new(&partition.topic_name, partition.topic_id, uses_topic_ids);
                plan.topics.push(key);
            }
            plan.partitions.push(PlannedPartition {
                topic: plan.topics.len() - 1,
                index: partition.index,
                records: partition.records,
            });
        }
        Ok(plan)
    }
}

fn matches_topic(
    key: &TopicKey,
    partition: &corelog_wire::ProducePartition,
    uses_topic_ids: bool,
) -> bool {
    match key {
        TopicKey::Name(name) => !uses_topic_ids && *name == partition.topic_name,
        TopicKey::Id(id) => uses_topic_ids && *id.bytes() == partition.topic_id.0,
    }
}

fn effective_timeout_ms(acks: i16, timeout_ms: i32) -> u64 {
    let requested_ms = u64::try_from(timeout_ms).unwrap_or(0);
    if acks == -1 && requested_ms > 0 {
        requested_ms
    } else {
        requested_ms.max(WEAK_ACKS_TIMEOUT_MS_MIN)
    }
}

/// Checks the record format and codec against the request version, before full batch validation.
///
/// # Errors
/// - [`Rejection::UnsupportedForMessageFormat`]: message sets older than format 2;
/// - [`Rejection::UnsupportedCompressionType`]: zstd below version 7.
pub fn check_records(records: &[u8], version: i16) -> Result<(), Rejection> {
    if records.get(MAGIC_POSITION).is_some_and(|magic| *magic < 2) {
        return Err(Rejection::UnsupportedForMessageFormat);
    }
    let codec = records
        .get(ATTRIBUTES_POSITION)
        .map(|byte| byte & CODEC_MASK);
    if version < ZSTD_MIN_VERSION && codec == Some(ZSTD) {
        return Err(Rejection::UnsupportedCompressionType);
    }
    Ok(())
}

/// Builds the result for a partition that stored the batch.
pub fn partition_success(index: i32, published: &Published) -> PartitionProduceResponse {
    let append_time_ms = published.append_time_ms.map(i64::try_from);
    let repeated = published
        .repeated
        .iter()
        .map(|record| corelog_wire::RepeatedRecord {
            batch_index: record.index.cast_signed(),
            partition: record.partition.get().cast_signed(),
            offset: record.offset.to_wire(),
        });
    PartitionProduceResponse {
        index,
        base_offset: published.first_offset.to_wire(),
        log_append_time_ms: append_time_ms.and_then(Result::ok).unwrap_or(-1),
        log_start_offset: published.log_start_offset.to_wire(),
        repeated_records: repeated.collect(),
        ..PartitionProduceResponse::default()
    }
}

/// Builds the result for a partition that rejected the batch.
pub fn partition_error(index: i32, rejection: &PublishRejection) -> PartitionProduceResponse {
    let text = WireString::from(rejection.to_string());
    let record_errors = match &rejection.error {
        Some(corelog_batch::BatchError::Record { index, .. }) => vec![BatchIndexAndErrorMessage {
            batch_index: i32::try_from(*index).unwrap_or(i32::MAX),
            batch_index_error_message: Some(text.clone()),
        }],
        _ => Vec::new(),
    };
    PartitionProduceResponse {
        index,
        error_code: produce_error_code(rejection.rejection),
        base_offset: -1,
        record_errors,
        error_message: Some(text),
        ..PartitionProduceResponse::default()
    }
}

/// Lists the invalid records of a batch (KIP-467). Clients use the partition's message for those without their own.
pub fn record_errors(invalid: &InvalidRecords) -> Vec<BatchIndexAndErrorMessage> {
    let mut causes = invalid.causes.iter();
    let entry = |index: &u32| BatchIndexAndErrorMessage {
        batch_index: i32::try_from(*index).unwrap_or(i32::MAX),
        batch_index_error_message: causes.next().map(|cause| cause.to_string().into()),
    };
    invalid.indexes.iter().map(entry).collect()
}

/// Reports overload as NOT_ENOUGH_REPLICAS, which clients retry and which implies that nothing was
/// stored. Kafka never returns THROTTLING_QUOTA_EXCEEDED for Produce, and clients drop the message
/// if they receive it.
fn produce_error_code(rejection: Rejection) -> ErrorCode {
    match rejection {
        Rejection::Overloaded | Rejection::Throttled(_) => ErrorCode::NOT_ENOUGH_REPLICAS,
        // Clients abort the transaction after this code, and learn from the coordinator whether they are fenced (KIP-588).
        Rejection::ProducerFenced => ErrorCode::INVALID_PRODUCER_EPOCH,
        other => error_code(other),
    }
}

/// The result for one partition of a Produce request.
#[derive(Debug)]
pub struct PartitionResult {
    /// The topic's index in [`ProducePlan::topics`].
    pub topic: usize,
    /// The partition's response entry.
    pub response: PartitionProduceResponse,
    /// The current leader and its epoch, if the client must be redirected (KIP-951).
    pub leader: Option<(Node, i32)>,
}

/// Builds the Produce response, and prefixes the first error messages with their topic and partition.
/// `partitions` must be in plan order.
pub fn response(topics: &[TopicKey], partitions: Vec<PartitionResult>) -> ProduceResponse {
    let mut response = ProduceResponse::default();
    let topic_response = |key: &TopicKey| TopicProduceResponse {
        name: key.name(),
        topic_id: key.id(),
        // Most requests have one topic.
        partition_responses: Vec::with_capacity(partitions.len() / topics.len()),
    };
    response.responses = topics.iter().map(topic_response).collect();
    let mut named_errors = 0;
    for mut partition in partitions {
        if let Some((node, leader_epoch)) = partition.leader {
            partition.response.current_leader = LeaderIdAndEpoch {
                leader_id: node.id,
                leader_epoch,
            };
            super::fetch::add_endpoint(&mut response.node_endpoints, node);
        }
        if let Some(message) = &mut partition.response.error_message
            && let Some(topic) = topics.get(partition.topic)
            && named_errors < NAMED_ERRORS_MAX
        {
            named_errors += 1;
            let index = partition.response.index;
            *message = WireString::from(match topic {
                // The name comes from the request and is not validated, so it is truncated.
                TopicKey::Name(name) => format!(
                    "{:.TOPIC_NAME_BYTES_MAX$}/{index}: {message}",
                    name.as_str()
                ),
                TopicKey::Id(id) => format!("{id}/{index}: {message}"),
            });
        }
        if let Some(topic) = response.responses.get_mut(partition.topic) {
            topic.partition_responses.push(partition.response);
        }
    }
    response
}

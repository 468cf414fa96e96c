//! Produce requests and responses.

use corelog_engine::batch_validation::{InvalidRecords, PublishRejection};
use corelog_engine::limits::TOPIC_NAME_BYTES_MAX;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::Published;
use corelog_engine::transaction::TransactionRef;
use corelog_wire::{
    ApiKey, BatchIndexAndErrorMessage, EncodeError, EncodedBytes, ErrorCode, LeaderIdAndEpoch,
    NodeEndpoint, PartitionProduceResponse, ProduceWriter, WireString,
};

use super::{Node, TopicKey, error_code};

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

/// The transaction of a request's transactional batches.
pub fn transaction(id: &WireString, version: i16) -> TransactionRef {
    TransactionRef {
        id: id.to_string(),
        protocol: super::transactions::protocol(ApiKey::Produce, version),
    }
}

/// How long a request waits for its batches, in milliseconds.
#[inline]
pub fn effective_timeout_ms(acks: i16, timeout_ms: i32) -> u64 {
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
#[inline]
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
#[inline(always)]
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

/// Encodes a Produce response from the results of its partitions.
#[derive(Debug)]
pub struct ResponseBuilder {
    writer: ProduceWriter,
    endpoints: Vec<NodeEndpoint>,
    named_errors: usize,
}

impl ResponseBuilder {
    /// Starts a response with this many topics.
    #[inline]
    pub fn new(correlation_id: i32, version: i16, topics: usize) -> Self {
        Self {
            writer: ProduceWriter::new(correlation_id, version, topics),
            endpoints: Vec::new(),
            named_errors: 0,
        }
    }

    /// Starts the next topic, of which this many partitions must follow.
    #[inline]
    pub fn start_topic(&mut self, topic: &TopicKey, partitions: usize) {
        self.writer.start_topic(topic.into(), partitions);
    }

    /// Adds the next partition, which has stored its batch.
    #[inline]
    pub fn add(&mut self, partition: &PartitionProduceResponse) {
        self.writer.add(partition);
    }

    /// Like [`Self::add`], for an error. The first messages get their topic and partition as a prefix. `leader` is the
    /// current leader and its epoch, if the client must be redirected (KIP-951).
    pub fn add_error(
        &mut self,
        topic: &TopicKey,
        mut partition: PartitionProduceResponse,
        leader: Option<(Node, i32)>,
    ) {
        if let Some((node, leader_epoch)) = leader {
            partition.current_leader = LeaderIdAndEpoch {
                leader_id: node.id,
                leader_epoch,
            };
            super::fetch::add_endpoint(&mut self.endpoints, node);
        }
        if let Some(message) = &mut partition.error_message
            && self.named_errors < NAMED_ERRORS_MAX
        {
            self.named_errors += 1;
            let index = partition.index;
            *message = WireString::from(match topic {
                // The name comes from the request and is not validated, so it is truncated.
                TopicKey::Name(name) => format!(
                    "{:.TOPIC_NAME_BYTES_MAX$}/{index}: {message}",
                    name.as_str()
                ),
                TopicKey::Id(id) => format!("{id}/{index}: {message}"),
            });
        }
        self.add(&partition);
    }

    /// Returns the frame.
    ///
    /// # Errors
    /// If a message is too long for the protocol.
    #[inline]
    pub fn finish(self, throttle_time_ms: i32) -> Result<EncodedBytes, EncodeError> {
        self.writer.finish(throttle_time_ms, &self.endpoints)
    }
}

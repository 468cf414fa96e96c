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
        Ok(Self::decode_within(body, version, DecodeLimits::REQUEST)?.0)
    }

    /// Decodes a body that has not been measured. Returns `None` if it has more than `entries_max` entries, or if a
    /// measurement could reject it.
    pub fn decode_small(body: Bytes, version: i16, entries_max: usize) -> Option<Self> {
        let limits = DecodeLimits {
            elements_total_max: entries_max,
            ..DecodeLimits::REQUEST
        };
        let (plan, string_bytes_max) = Self::decode_within(body, version, limits).ok()?;
        (string_bytes_max <= corelog_wire::NAME_BYTES_MAX).then_some(plan)
    }

    /// Also returns the length of the longest string.
    fn decode_within(
        body: Bytes,
        version: i16,
        limits: DecodeLimits,
    ) -> Result<(Self, usize), DecodeError> {
        let mut topics = Vec::with_capacity(1);
        let mut partitions = Vec::new();
        let uses_topic_ids = version >= TOPIC_IDS_MIN_VERSION;
        let request = ProduceView::decode(body, version, limits, |partition| {
            let is_same = |last| matches_topic(last, &partition, uses_topic_ids);
            if !topics.last().is_some_and(is_same) {
                if topics.is_empty() {
                    partitions = Vec::with_capacity(1 + partition.following);
                }
                let (name, id) = (partition.topic_name, partition.topic_id);
                topics.push(TopicKey::new(name, id, uses_topic_ids));
            }
            partitions.push(PlannedPartition {
                topic: topics.len() - 1,
                index: partition.index,
                records: partition.records,
            });
        })?;
        let plan = Self {
            acks: request.acks,
            timeout_ms: effective_timeout_ms(request.acks, request.timeout_ms),
            transaction: request.transactional_id.map(|id| TransactionRef {
                id: id.to_string(),
                protocol: super::transactions::protocol(ApiKey::Produce, version),
            }),
            topics,
            partitions,
        };
        Ok((plan, request.string_bytes_max))
    }
}

fn matches_topic(
    key: &TopicKey,
    partition: &corelog_wire::ProducePartition<'_>,
    uses_topic_ids: bool,
) -> bool {
    match key {
        TopicKey::Name(name) => !uses_topic_ids && name == partition.topic_name,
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
#[inline]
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

/// Builds a Produce response from the results of its partitions.
#[derive(Debug)]
pub struct ResponseBuilder<'a> {
    topics: &'a [TopicKey],
    response: ProduceResponse,
    named_errors: usize,
}

impl<'a> ResponseBuilder<'a> {
    /// Starts the response to a plan with these topics and this many partitions.
    pub fn new(topics: &'a [TopicKey], partitions: usize) -> Self {
        let topic_response = |key: &TopicKey| TopicProduceResponse {
            name: key.name(),
            topic_id: key.id(),
            // Most requests have one topic.
            partition_responses: Vec::with_capacity(partitions / topics.len()),
        };
        let response = ProduceResponse {
            responses: topics.iter().map(topic_response).collect(),
            ..ProduceResponse::default()
        };
        Self {
            topics,
            response,
            named_errors: 0,
        }
    }

    /// Adds the next partition of the topic with this index, which has stored its batch.
    #[inline]
    pub fn add(&mut self, topic: usize, partition: PartitionProduceResponse) {
        let partitions = &mut self.response.responses[topic].partition_responses;
        partitions.push(partition);
    }

    /// Like [`Self::add`], for an error. The first messages get their topic and partition as a prefix. `leader` is the
    /// current leader and its epoch, if the client must be redirected (KIP-951).
    pub fn add_error(
        &mut self,
        topic: usize,
        mut partition: PartitionProduceResponse,
        leader: Option<(Node, i32)>,
    ) {
        if let Some((node, leader_epoch)) = leader {
            partition.current_leader = LeaderIdAndEpoch {
                leader_id: node.id,
                leader_epoch,
            };
            super::fetch::add_endpoint(&mut self.response.node_endpoints, node);
        }
        if let Some(message) = &mut partition.error_message
            && self.named_errors < NAMED_ERRORS_MAX
        {
            self.named_errors += 1;
            let index = partition.index;
            *message = WireString::from(match &self.topics[topic] {
                // The name comes from the request and is not validated, so it is truncated.
                TopicKey::Name(name) => format!(
                    "{:.TOPIC_NAME_BYTES_MAX$}/{index}: {message}",
                    name.as_str()
                ),
                TopicKey::Id(id) => format!("{id}/{index}: {message}"),
            });
        }
        self.add(topic, partition);
    }

    /// The response so far.
    pub fn response(&self) -> &ProduceResponse {
        &self.response
    }
}

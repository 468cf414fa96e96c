//! ShareFetch and ShareAcknowledge (KIP-932): acknowledgments, limits and responses.

use std::collections::BTreeMap;
use std::ops::Range;

use corelog_engine::ids::{Offset, TopicId};
use corelog_engine::limits::{DELAY_MS_MAX, FETCH_BYTES_MAX, LEASE_MS};
use corelog_engine::metadata::OffsetQuery;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_engine::share::{
    ERROR_BYTES_MAX, ErrorClass, Failure, Holder, LeaseId, LeaseRequest, Leased, Outcome,
    Settlement,
};
use corelog_wire::{
    AcknowledgementBatch, AcquiredRecords, ErrorCode, LeaderIdAndEpoch, NodeEndpoint,
    START_TIMESTAMP_UNSET, ShareAcknowledgePartitionData, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse, ShareFetchPartitionData, ShareFetchRequest, ShareFetchResponse,
    ShareFetchTopicResponse, ShareRequestTopic, Uuid, WireString,
};

use super::fetch::add_endpoint;
use super::share_session::UNACKNOWLEDGED_MAX;
use super::{Node, invalid_request};

/// A source partition as the client names it. It may not exist.
pub type PartitionKey = (TopicId, i32);

/// The partitions of a request, with their acknowledgments.
pub fn requested_partitions(
    topics: &[ShareRequestTopic],
) -> impl Iterator<Item = (PartitionKey, &[AcknowledgementBatch])> {
    topics.iter().flat_map(|topic| {
        let id = TopicId(topic.topic_id.0);
        topic.partitions.iter().map(move |partition| {
            (
                (id, partition.partition_index),
                partition.acknowledgement_batches.as_slice(),
            )
        })
    })
}

/// Whether a request acknowledges any records.
pub fn has_acknowledgments(topics: &[ShareRequestTopic]) -> bool {
    requested_partitions(topics).any(|(_, batches)| !batches.is_empty())
}

/// The limits of a fetch, with `max_records` as an exact limit.
///
/// # Errors
/// [`Rejection::InvalidLease`], or [`Rejection::InvalidRequest`] if a renewal also asks for records (KIP-1222).
pub fn lease_request(
    request: &ShareFetchRequest,
    group_lease_ms: u32,
) -> Result<LeaseRequest, Rejection> {
    let limits = [
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        request.max_records,
    ];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(Rejection::InvalidRequest);
    }
    let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0);
    // As in Kafka, the first batch may exceed any limit but zero.
    let messages_max = if bytes_max == 0 {
        0
    } else {
        request.max_records
    };
    Ok(LeaseRequest {
        messages_max: u32::try_from(messages_max)
            .unwrap_or(0)
            .min(UNACKNOWLEDGED_MAX),
        bytes_max: bytes_max.min(FETCH_BYTES_MAX),
        lease_ms: lease_duration(request.lease_ms, group_lease_ms)?,
        session: None,
        is_combined: false,
        messages_extra: 0,
        run_max: u32::try_from(request.max_run_length).unwrap_or(0).max(1),
    })
}

fn lease_duration(requested_ms: i32, group_lease_ms: u32) -> Result<u32, Rejection> {
    match u32::try_from(requested_ms) {
        Ok(0) => Ok(group_lease_ms),
        Ok(lease_ms) if LEASE_MS.contains(&lease_ms) => Ok(lease_ms),
        _ => Err(Rejection::InvalidLease),
    }
}

/// The start of a new subscription, or `None` for the group's setting.
///
/// # Errors
/// If the timestamp is invalid.
pub fn start_position(
    request: &ShareFetchRequest,
) -> Result<Option<OffsetQuery>, DetailedRejection> {
    match request.start_timestamp {
        START_TIMESTAMP_UNSET => Ok(None),
        -2 => Ok(Some(OffsetQuery::Earliest)),
        -1 => Ok(Some(OffsetQuery::Latest)),
        time_ms @ 0.. => Ok(Some(OffsetQuery::AtOrAfterMs(time_ms.unsigned_abs()))),
        other => Err(invalid_request(format!(
            "start timestamp {other} must be -2, -1 or a Unix time in milliseconds"
        ))),
    }
}

/// Splits the acknowledgments of one partition into ascending ranges with one outcome. `renewal_ms` is the
/// lease duration if the request may renew.
///
/// # Errors
/// If any batch is malformed.
pub fn acknowledged_ranges(
    batches: &[AcknowledgementBatch],
    renewal_ms: Option<u32>,
) -> Result<Vec<(Range<u64>, Outcome)>, DetailedRejection> {
    let mut ranges = Vec::with_capacity(batches.len());
    let mut next = 0;
    for batch in batches {
        let invalid = |reason| {
            invalid_request(format!(
                "the acknowledgment of offsets {} to {} {reason}",
                batch.first_offset, batch.last_offset
            ))
        };
        let offsets = offsets(batch)
            .filter(|offsets| offsets.start >= next)
            .ok_or_else(|| invalid("is not in ascending order"))?;
        let types = &batch.acknowledge_types;
        let count = offsets.end - offsets.start;
        if types.len() != 1 && types.len() as u64 != count {
            return Err(invalid("needs one type, or one for each offset"));
        }
        next = offsets.start;
        for run in types.chunk_by(|a, b| a == b) {
            let outcome = outcome(run[0], renewal_ms)
                .ok_or_else(|| invalid("has an unknown type, or RENEW without IsRenewAck"))?;
            let end = if types.len() == 1 {
                offsets.end
            } else {
                next + run.len() as u64
            };
            ranges.push((next..end, outcome));
            next = end;
        }
    }
    Ok(ranges)
}

/// Converts an acknowledgment whose receipt names `lease`.
///
/// # Errors
/// If the batch is malformed, or its lease duration or delay is out of range.
pub fn receipt_settlement(
    batch: &AcknowledgementBatch,
    lease: LeaseId,
    group_lease_ms: u32,
) -> Result<Settlement, Rejection> {
    let (Some(offsets), &[kind]) = (offsets(batch), batch.acknowledge_types.as_slice()) else {
        return Err(Rejection::InvalidRequest);
    };
    let lease_ms = lease_duration(batch.lease_ms, group_lease_ms)?;
    let delay_ms = match u64::try_from(batch.delay_ms) {
        Ok(delay_ms @ ..=DELAY_MS_MAX) => Some(delay_ms),
        _ if batch.delay_ms == -1 => None,
        _ => return Err(Rejection::InvalidDelay),
    };
    let outcome = match outcome(kind, Some(lease_ms)).ok_or(Rejection::InvalidRequest)? {
        _ if batch.is_return && kind == AcknowledgementBatch::RELEASE => delay_ms
            .filter(|delay_ms| *delay_ms > 0)
            .map_or(Outcome::Return, Outcome::Defer),
        Outcome::Nack(Failure { class, .. }) => {
            let error = batch.error[..batch.error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned();
            Outcome::Nack(Failure {
                class,
                error,
                delay_ms,
            })
        }
        other => other,
    };
    let count = u32::try_from(offsets.end - offsets.start)
        .ok()
        .filter(|count| *count <= UNACKNOWLEDGED_MAX);
    Ok(Settlement {
        holder: Holder::Receipt(lease),
        first: Offset(offsets.start),
        count: count.ok_or(Rejection::StaleReceipt)?,
        outcome,
    })
}

fn offsets(batch: &AcknowledgementBatch) -> Option<Range<u64>> {
    let first = u64::try_from(batch.first_offset).ok()?;
    let last = u64::try_from(batch.last_offset).ok()?;
    (first <= last).then_some(first..last + 1)
}

fn outcome(kind: i8, renewal_ms: Option<u32>) -> Option<Outcome> {
    let (class, error) = match kind {
        AcknowledgementBatch::ACCEPT => return Some(Outcome::Ack),
        AcknowledgementBatch::RENEW => return renewal_ms.map(Outcome::Extend),
        // Only real records are leased. The attempt counts, or an unreadable record would repeat forever.
        AcknowledgementBatch::GAP => (ErrorClass::Transient, "reported as a gap by the consumer"),
        AcknowledgementBatch::RELEASE => (ErrorClass::Transient, "released by the consumer"),
        AcknowledgementBatch::REJECT => (ErrorClass::Permanent, "rejected by the consumer"),
        _ => return None,
    };
    Some(Outcome::Nack(Failure {
        class,
        error: error.to_owned(),
        delay_ms: None,
    }))
}

/// The error code of an acknowledgment. Clients discard acknowledgments after NOT_LEADER_OR_FOLLOWER, but
/// leases survive a leader change, so transient errors get a code that they retry on the same session.
fn acknowledge_error_code(rejection: Rejection) -> ErrorCode {
    transient_as(ErrorCode::REQUEST_TIMED_OUT, rejection)
}

fn transient_as(code: ErrorCode, rejection: Rejection) -> ErrorCode {
    let is_unknown = matches!(
        rejection,
        Rejection::UnknownTopicId | Rejection::UnknownTopicOrPartition
    );
    if rejection.is_retriable() && !is_unknown {
        code
    } else {
        super::error_code(rejection)
    }
}

/// The results of the acknowledgments of a request.
#[derive(Debug, Default)]
pub struct Acknowledged(BTreeMap<PartitionKey, ShareAcknowledgePartitionData>);

impl Acknowledged {
    /// Adds a result. A partition reports its first error.
    pub fn add(&mut self, key: PartitionKey, error: Option<impl Into<DetailedRejection>>) {
        let (_, index) = key;
        let data = self.0.entry(key).or_default();
        data.partition_index = index;
        if data.error_code.is_none()
            && let Some(error) = error.map(Into::<DetailedRejection>::into)
        {
            data.error_code = acknowledge_error_code(error.rejection);
            data.error_message = Some(error.detail.into());
        }
    }

    /// Like [`Self::add`], and also reports the result of each batch with a receipt.
    pub fn add_batches(&mut self, key: PartitionKey, errors: &[Option<Rejection>]) {
        self.add(key, errors.iter().copied().flatten().next());
        let codes = errors.iter().map(|error| match error {
            // Kafka's code would not show that the lease is still valid.
            Some(Rejection::LeaseLimitReached) => ErrorCode::POLICY_VIOLATION,
            _ => error.map_or(ErrorCode::NONE, acknowledge_error_code),
        });
        let data = self.0.entry(key).or_default();
        data.batch_error_codes.extend(codes);
    }

    /// The ShareAcknowledge response.
    pub fn finish(self, lease_ms: u32) -> ShareAcknowledgeResponse {
        let topic = |(topic_id, partitions)| ShareAcknowledgeTopicResponse {
            topic_id,
            partitions,
        };
        ShareAcknowledgeResponse {
            acquisition_lock_timeout_ms: lease_ms.cast_signed(),
            responses: by_topic(self.0).map(topic).collect(),
            ..Default::default()
        }
    }
}

/// Builds a ShareFetch response, in which each partition appears once.
#[derive(Debug, Default)]
pub struct ShareFetchBuilder {
    partitions: BTreeMap<PartitionKey, ShareFetchPartitionData>,
    endpoints: Vec<NodeEndpoint>,
}

impl ShareFetchBuilder {
    /// The entry of a partition, which is added if necessary.
    pub fn partition(&mut self, key: PartitionKey) -> &mut ShareFetchPartitionData {
        let (_, index) = key;
        let data = self.partitions.entry(key).or_default();
        data.partition_index = index;
        data
    }

    /// Adds a fetch error, with the leader and its epoch if the client must be redirected. The Java client
    /// fails on most retriable codes here, so transient errors become NOT_LEADER_OR_FOLLOWER.
    pub fn add_error(
        &mut self,
        key: PartitionKey,
        error: DetailedRejection,
        leader: Option<(Node, i32)>,
    ) {
        let data = self.partition(key);
        data.error_code = transient_as(ErrorCode::NOT_LEADER_OR_FOLLOWER, error.rejection);
        data.error_message = Some(WireString::from(error.detail));
        if let Some((node, leader_epoch)) = leader {
            data.current_leader = LeaderIdAndEpoch {
                leader_id: node.id,
                leader_epoch,
            };
            add_endpoint(&mut self.endpoints, node);
        }
    }

    /// Whether any partition has a fetch error.
    pub fn has_errors(&self) -> bool {
        self.partitions
            .values()
            .any(|partition| !partition.error_code.is_none())
    }

    /// Removes the errors after which a client refreshes its metadata.
    pub fn remove_redirects(&mut self) {
        self.endpoints.clear();
        for data in self.partitions.values_mut() {
            if data.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                data.error_code = ErrorCode::NONE;
                data.error_message = None;
                data.current_leader = LeaderIdAndEpoch::default();
            }
        }
    }

    /// Adds leased records. `is_extended` includes the tagged fields for the native client.
    pub fn add_records(&mut self, key: PartitionKey, leased: Leased, is_extended: bool) {
        let data = self.partition(key);
        let ranges = leased.ranges.iter().map(|range| AcquiredRecords {
            first_offset: range.first.to_wire(),
            last_offset: range
                .first
                .to_wire()
                .saturating_add(i64::from(range.count) - 1),
            delivery_count: i16::try_from(range.attempt).unwrap_or(i16::MAX),
            first_seen_ms: if is_extended {
                range.first_seen_ms.cast_signed()
            } else {
                0
            },
        });
        data.acquired_records = ranges.collect();
        data.records = leased.batches.into();
        if is_extended {
            data.available = i32::try_from(leased.available).unwrap_or(i32::MAX);
            data.is_isolated = leased.is_isolated;
        }
    }

    /// Adds the results of the request's acknowledgments.
    pub fn add_acknowledged(&mut self, acknowledged: Acknowledged) {
        for (key, result) in acknowledged.0 {
            let data = self.partition(key);
            data.acknowledge_error_code = result.error_code;
            data.acknowledge_error_message = result.error_message;
        }
    }

    /// Returns the response.
    pub fn finish(self, lease_ms: u32) -> ShareFetchResponse {
        let topic = |(topic_id, partitions)| ShareFetchTopicResponse {
            topic_id,
            partitions,
        };
        ShareFetchResponse {
            acquisition_lock_timeout_ms: lease_ms.cast_signed(),
            responses: by_topic(self.partitions).map(topic).collect(),
            node_endpoints: self.endpoints,
            ..Default::default()
        }
    }
}

fn by_topic<T>(partitions: BTreeMap<PartitionKey, T>) -> impl Iterator<Item = (Uuid, Vec<T>)> {
    let mut topics: BTreeMap<TopicId, Vec<T>> = BTreeMap::new();
    for ((topic, _), data) in partitions {
        topics.entry(topic).or_default().push(data);
    }
    topics.into_iter().map(|(id, data)| (Uuid(id.0), data))
}

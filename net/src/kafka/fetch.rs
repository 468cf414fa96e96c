//! Fetch requests and responses.

use bytes::Bytes;
use corelog_engine::ids::{LeaderEpoch, Offset};
use corelog_engine::limits::{FETCH_BYTES_MAX, FETCH_WAIT_MS_MAX};
use corelog_engine::metadata::Isolation;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{EpochEnd, Fetched};
use corelog_wire::{
    AbortedTransaction, EpochAndEndOffset, ErrorCode, FetchPartitionData, FetchRequest,
    FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, Records,
};

use super::{Node, TopicKey, error_code, node_id};

/// First version that identifies topics by id.
pub const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// First version that supports zstd (KIP-110).
const ZSTD_MIN_VERSION: i16 = 10;
const ATTRIBUTES_POSITION: usize = 22;
const CODEC_MASK: u8 = 0b111;
const ZSTD: u8 = 4;

/// One partition of a Fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedPartition {
    /// The topic.
    pub topic: TopicKey,
    /// The partition number.
    pub index: i32,
    /// The fetch offset, or `None` if the requested offset is negative.
    pub offset: Option<Offset>,
    /// Maximum number of bytes to return for this partition.
    pub bytes_max: usize,
    /// The client's current leader epoch, if specified.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The epoch of the client's last fetched record, if it requests divergence detection.
    pub last_fetched_epoch: Option<LeaderEpoch>,
}

/// The request-level parameters of a Fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchOptions {
    /// Maximum time to wait for data, in milliseconds.
    pub wait_ms: u64,
    /// The fetch completes once this many bytes are available.
    pub bytes_min: usize,
    /// Maximum number of bytes to return.
    pub bytes_max: usize,
    /// The isolation level.
    pub isolation: Isolation,
    /// The consumer's rack id (KIP-392), if specified.
    pub reader_zone: Option<String>,
}

impl FetchOptions {
    /// Extracts the parameters from a request and clamps them to the broker's limits.
    pub fn from_request(request: &FetchRequest) -> Self {
        let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
        let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
        Self {
            // An empty response satisfies `min_bytes = 0`, so there is no need to wait.
            wait_ms: if bytes_min == 0 {
                0
            } else {
                wait_ms.min(FETCH_WAIT_MS_MAX)
            },
            bytes_min: bytes_min.min(FETCH_BYTES_MAX),
            bytes_max: usize::try_from(request.max_bytes)
                .unwrap_or(0)
                .clamp(1, FETCH_BYTES_MAX),
            isolation: super::transactions::isolation(request.isolation_level),
            reader_zone: Some(request.rack_id.to_string()).filter(|zone| !zone.is_empty()),
        }
    }
}

/// Returns the partitions of a request, in request order.
pub fn requested_partitions(request: &FetchRequest, version: i16) -> Vec<RequestedPartition> {
    let mut requested = Vec::with_capacity(request.topics.iter().map(|t| t.partitions.len()).sum());
    for topic in &request.topics {
        let key = TopicKey::new(
            &topic.topic,
            topic.topic_id,
            version >= TOPIC_IDS_MIN_VERSION,
        );
        requested.extend(topic.partitions.iter().map(|partition| RequestedPartition {
            topic: key.clone(),
            index: partition.partition,
            offset: Offset::from_wire(partition.fetch_offset),
            bytes_max: usize::try_from(partition.partition_max_bytes).unwrap_or(0),
            leader_epoch: LeaderEpoch::from_wire(partition.current_leader_epoch),
            last_fetched_epoch: LeaderEpoch::from_wire(partition.last_fetched_epoch),
        }));
    }
    requested
}

/// Builds the result for a successfully read partition.
pub fn partition_data(
    index: i32,
    fetched: Fetched,
    options: &FetchOptions,
    version: i16,
) -> FetchPartitionData {
    if version < ZSTD_MIN_VERSION && fetched.batches.iter().any(has_zstd) {
        return partition_error(index, Rejection::UnsupportedCompressionType);
    }
    let aborted = fetched
        .aborted
        .iter()
        .map(|transaction| AbortedTransaction {
            producer_id: i64::try_from(transaction.producer.get()).unwrap_or(i64::MAX),
            first_offset: transaction.first_offset.to_wire(),
        });
    FetchPartitionData {
        partition_index: index,
        high_watermark: fetched.high_watermark.to_wire(),
        last_stable_offset: fetched.stable_end().to_wire(),
        log_start_offset: fetched.log_start_offset.to_wire(),
        diverging_epoch: fetched.diverging.map(diverging_epoch).unwrap_or_default(),
        aborted_transactions: (options.isolation == Isolation::ReadCommitted)
            .then(|| aborted.collect()),
        preferred_read_replica: fetched.preferred_replica.map_or(-1, node_id),
        records: records(fetched.batches),
        ..FetchPartitionData::default()
    }
}

fn diverging_epoch(diverging: EpochEnd) -> EpochAndEndOffset {
    EpochAndEndOffset {
        epoch: diverging.epoch.to_wire(),
        end_offset: diverging.end.to_wire(),
    }
}

fn records(mut batches: Vec<Bytes>) -> Records {
    match batches.len() {
        0 => Records::Empty,
        1 => batches.pop().map_or(Records::Empty, Records::from),
        _ => Records::Chunks(batches),
    }
}

fn has_zstd(chunk: &Bytes) -> bool {
    let mut rest = &chunk[..];
    while let Some(attributes) = rest.get(ATTRIBUTES_POSITION) {
        if attributes & CODEC_MASK == ZSTD {
            return true;
        }
        match corelog_batch::peek_batch_bytes(rest) {
            Some(bytes) if bytes > 0 && bytes < rest.len() => rest = &rest[bytes..],
            _ => return false,
        }
    }
    false
}

/// Builds the error result for a partition.
pub fn partition_error(index: i32, rejection: Rejection) -> FetchPartitionData {
    // The Java consumer treats unexpected fetch errors as fatal, but retries
    // NOT_LEADER_OR_FOLLOWER.
    let rejection = match rejection {
        Rejection::Overloaded | Rejection::CredentialsStale => Rejection::NotLeader,
        other => other,
    };
    // Fetch has no error message, so the offset fields report the valid range (KIP-392).
    let range = match rejection {
        Rejection::OffsetOutOfRange(range) => range,
        _ => None,
    };
    FetchPartitionData {
        partition_index: index,
        error_code: error_code(rejection),
        high_watermark: range.map_or(-1, |range| range.high_watermark.to_wire()),
        log_start_offset: range.map_or(-1, |range| range.log_start_offset.to_wire()),
        ..FetchPartitionData::default()
    }
}

/// Builds the response for a fetch session error.
pub fn session_error(error_code: ErrorCode) -> FetchResponse {
    FetchResponse {
        error_code,
        ..FetchResponse::default()
    }
}

/// Builds a Fetch response one partition at a time, in request order.
#[derive(Debug, Default)]
pub struct FetchResponseBuilder {
    response: FetchResponse,
    last_topic: Option<TopicKey>,
}

impl FetchResponseBuilder {
    /// Creates a builder. `session_id` is 0 for a sessionless fetch.
    pub fn new(session_id: i32) -> Self {
        let response = FetchResponse {
            session_id,
            ..FetchResponse::default()
        };
        Self {
            response,
            last_topic: None,
        }
    }

    /// Adds a partition's result. `leader` is the current leader and its epoch, if the client must
    /// be redirected (KIP-951).
    pub fn add(
        &mut self,
        topic: &TopicKey,
        mut data: FetchPartitionData,
        leader: Option<(Node, i32)>,
    ) {
        if let Some((node, leader_epoch)) = leader {
            data.current_leader = LeaderIdAndEpoch {
                leader_id: node.id,
                leader_epoch,
            };
            add_endpoint(&mut self.response.node_endpoints, node);
        }
        if self.last_topic.as_ref() != Some(topic) {
            self.last_topic = Some(topic.clone());
            self.response.responses.push(FetchableTopicResponse {
                topic: topic.name(),
                topic_id: topic.id(),
                partitions: Vec::new(),
            });
        }
        if let Some(last) = self.response.responses.last_mut() {
            last.partitions.push(data);
        }
    }

    /// Returns the completed response.
    pub fn finish(self) -> FetchResponse {
        self.response
    }
}

/// Adds a node's endpoint unless it is already listed.
pub(super) fn add_endpoint(endpoints: &mut Vec<NodeEndpoint>, node: Node) {
    if endpoints.iter().all(|endpoint| endpoint.node_id != node.id) {
        endpoints.push(NodeEndpoint {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: Some(node.rack),
        });
    }
}

//! ListOffsets, OffsetForLeaderEpoch and InitProducerId.

use corelog_engine::ids::{LeaderEpoch, Offset, PartitionId, Producer};
use corelog_engine::metadata::OffsetQuery;
use corelog_engine::rejection::Rejection;
use corelog_engine::request::{EpochEnd, FindEpochEnd, FoundOffset};
use corelog_wire::{
    InitProducerIdRequest, InitProducerIdResponse, LeaderEpochEndOffset, ListOffsetsPartition,
    ListOffsetsPartitionResponse, OffsetForLeaderPartition,
};

use super::error_code;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The offset requested for one partition of a ListOffsets request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// An offset to look up in the log.
    Query(OffsetQuery),
    /// The first offset that awaits upload (KIP-1023), which follows the latest tiered one.
    PendingUpload,
}

impl OffsetSpec {
    /// Decodes the `timestamp` field.
    ///
    /// # Errors
    /// [`Rejection::UnsupportedVersion`] for an unknown negative timestamp, as in Kafka.
    pub fn from_request(partition: &ListOffsetsPartition) -> Result<Self, Rejection> {
        Ok(Self::Query(match partition.timestamp {
            LATEST => OffsetQuery::Latest,
            EARLIEST => OffsetQuery::Earliest,
            EARLIEST_LOCAL => OffsetQuery::EarliestLocal,
            LATEST_TIERED => OffsetQuery::LatestTiered,
            MAX_TIMESTAMP => OffsetQuery::MaxTimestamp,
            EARLIEST_PENDING_UPLOAD => return Ok(Self::PendingUpload),
            time_ms => match u64::try_from(time_ms) {
                Ok(time_ms) => OffsetQuery::AtOrAfterMs(time_ms),
                Err(_) => return Err(Rejection::UnsupportedVersion),
            },
        }))
    }
}

/// Returns the client's current leader epoch, if specified.
pub fn current_leader_epoch(partition: &ListOffsetsPartition) -> Option<LeaderEpoch> {
    LeaderEpoch::from_wire(partition.current_leader_epoch)
}

/// Builds the ListOffsets result for one partition. `Ok(None)` means that the offset does not
/// exist.
pub fn list_offsets_result(
    partition_index: i32,
    outcome: Result<Option<FoundOffset>, Rejection>,
) -> ListOffsetsPartitionResponse {
    let mut response = ListOffsetsPartitionResponse {
        partition_index,
        ..ListOffsetsPartitionResponse::default()
    };
    match outcome {
        Err(rejection) => response.error_code = error_code(rejection),
        Ok(None) => {}
        Ok(Some(found)) => {
            let timestamp = found.timestamp_ms.map(i64::try_from).and_then(Result::ok);
            response.offset = found.offset.map_or(-1, Offset::to_wire);
            response.timestamp = timestamp.unwrap_or(-1);
            if found.offset.is_some() {
                response.leader_epoch = found.leader_epoch.map_or(-1, LeaderEpoch::to_wire);
            }
        }
    }
    response
}

/// Converts one partition of an OffsetForLeaderEpoch request to an engine request.
///
/// # Errors
/// [`Rejection::InvalidRequest`] for a negative epoch.
pub fn epoch_end_request(
    id: PartitionId,
    partition: &OffsetForLeaderPartition,
) -> Result<FindEpochEnd, Rejection> {
    Ok(FindEpochEnd {
        partition: id,
        epoch: LeaderEpoch::from_wire(partition.leader_epoch).ok_or(Rejection::InvalidRequest)?,
        leader_epoch: LeaderEpoch::from_wire(partition.current_leader_epoch),
    })
}

/// Builds the OffsetForLeaderEpoch result for one partition. If the end offset is unknown, the
/// epoch and offset are -1 and there is no error.
pub fn epoch_end_result(
    partition: i32,
    outcome: Result<Option<EpochEnd>, Rejection>,
) -> LeaderEpochEndOffset {
    let mut response = LeaderEpochEndOffset {
        partition,
        ..LeaderEpochEndOffset::default()
    };
    match outcome {
        Err(rejection) => response.error_code = error_code(rejection),
        Ok(None) => {}
        Ok(Some(found)) => {
            response.leader_epoch = found.epoch.to_wire();
            response.end_offset = found.end.to_wire();
        }
    }
    response
}

/// Returns the transactional producer whose epoch is to be bumped (KIP-360), or `None` for a new producer.
///
/// As in Kafka, an idempotent producer always gets a new id. @platformatic/kafka sends id 0 and epoch 0 for each of them.
///
/// # Errors
/// [`Rejection::InvalidRequest`] if only one of the id and epoch is set, or [`Rejection::ProducerFenced`] if they are
/// out of range.
pub fn previous_producer(request: &InitProducerIdRequest) -> Result<Option<Producer>, Rejection> {
    match (request.producer_id, request.producer_epoch) {
        (-1, -1) => Ok(None),
        (-1, _) | (_, -1) => Err(Rejection::InvalidRequest),
        _ if request.transactional_id.is_none() => Ok(None),
        (id, epoch) => super::transactions::producer(id, epoch)
            .map(Some)
            .map_err(|_| Rejection::ProducerFenced),
    }
}

/// Builds the InitProducerId response.
pub fn init_producer_id_response(outcome: Result<Producer, Rejection>) -> InitProducerIdResponse {
    match outcome {
        Ok(producer) => InitProducerIdResponse {
            producer_id: i64::try_from(producer.id.get()).unwrap_or(i64::MAX),
            producer_epoch: i16::try_from(producer.epoch.get()).unwrap_or(i16::MAX),
            ..InitProducerIdResponse::default()
        },
        Err(rejection) => InitProducerIdResponse {
            error_code: match rejection {
                // Some clients treat THROTTLING_QUOTA_EXCEEDED as fatal in this response.
                Rejection::Overloaded | Rejection::Throttled(_) => {
                    error_code(Rejection::CoordinatorLoading)
                }
                other => error_code(other),
            },
            producer_epoch: -1,
            ..InitProducerIdResponse::default()
        },
    }
}

//! CreatePartitions and DeleteRecords.

use corelog_engine::controller::TopicChange;
use corelog_engine::ids::Offset;
use corelog_engine::metadata::Topic;
use corelog_engine::rejection::{DetailedRejection, Rejection};
use corelog_wire::{
    CreatePartitionsTopic, CreatePartitionsTopicResult, DeleteRecordsPartitionResult, WireString,
};

use super::{Addressing, error_code, error_code_and_message};

/// The DeleteRecords offset that selects the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Converts one topic of a CreatePartitions request to a topic change. A negative count becomes 0,
/// which the engine rejects like any count that is not an increase.
pub fn create_partitions_change(
    topic: &Topic,
    request: &CreatePartitionsTopic,
    addressing: Addressing,
    validate_only: bool,
) -> TopicChange {
    let assignments = request.assignments.iter().flatten();
    let brokers = |nodes: &[i32]| nodes.iter().map(|node| addressing.broker(*node)).collect();
    TopicChange {
        topic: topic.id,
        partitions: Some(u32::try_from(request.count).unwrap_or(0)),
        assignments: assignments
            .map(|assignment| brokers(&assignment.broker_ids))
            .collect(),
        validate_only,
        ..TopicChange::default()
    }
}

/// Builds the CreatePartitions result for a topic.
pub fn create_partitions_result<T>(
    name: WireString,
    outcome: &Result<T, DetailedRejection>,
) -> CreatePartitionsTopicResult {
    let (error_code, error_message) = error_code_and_message(outcome);
    CreatePartitionsTopicResult {
        name,
        error_code,
        error_message,
    }
}

/// Returns the offset before which records are deleted, or `None` for the high watermark.
///
/// # Errors
/// [`Rejection::OffsetOutOfRange`] for an offset below -1.
pub fn delete_before_offset(offset: i64) -> Result<Option<Offset>, Rejection> {
    match (offset, u64::try_from(offset)) {
        (HIGH_WATERMARK, _) => Ok(None),
        (_, Ok(offset)) => Ok(Some(Offset(offset))),
        _ => Err(Rejection::OffsetOutOfRange(None)),
    }
}

/// Builds the DeleteRecords result for a partition, with its new log start offset.
pub fn delete_records_result(
    partition_index: i32,
    outcome: Result<Offset, Rejection>,
) -> DeleteRecordsPartitionResult {
    let (low_watermark, error_code) = match outcome {
        Ok(start) => (start.to_wire(), corelog_wire::ErrorCode::NONE),
        Err(rejection) => (-1, error_code(rejection)),
    };
    DeleteRecordsPartitionResult {
        partition_index,
        low_watermark,
        error_code,
    }
}

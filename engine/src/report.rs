//! The events that a core logs for operators.

use alloc::string::String;

use crate::ids::{Generation, LogId, Offset, PartitionId, TenantId};
use crate::partitioner::PartitionerConflict;

/// An event of interest to operators.
#[derive(Clone, Debug)]
pub enum Report {
    /// A partition's log has stopped, for the given reason.
    LogStopped(PartitionId, String),
    /// Follows [`Report::LogStopped`] if recovery has found a loss that no other replica can repair.
    DataLost(PartitionId, String),
    /// The corrupt batch at this offset was repaired from another replica.
    BatchRepaired(PartitionId, Offset),
    /// A partition's producer snapshot was unusable for the given reason, and the producer table
    /// was rebuilt from the log.
    ProducersRebuilt(PartitionId, String),
    /// A follower rejected a message from the log with this ID, for the given reason. Consecutive
    /// rejections for the same reason are reported once.
    PeerMessageRejected(PartitionId, LogId, &'static str),
    /// The object at this path, which the partition's manifest refers to, is missing or corrupt.
    ObjectLost(PartitionId, String),
    /// A read found corrupt or unreadable data, for the given reason. A replica reports this at most once a minute.
    ReadFailed(PartitionId, String),
    /// A compaction pass failed or skipped a batch, for the given reason.
    CompactionFailed(PartitionId, String),
    /// A partition of the topic with this name rejected a producer's partitioner. A core reports a topic at most once a minute.
    PartitionerConflict(PartitionId, String, PartitionerConflict),
    /// A consumer group started or completed a rebalance.
    Rebalance(RebalanceEvent),
    /// Recovery of a partition completed.
    Recovered {
        /// The partition.
        partition: PartitionId,
        /// Bytes read above the checkpoint.
        scanned_bytes: u64,
        /// Bytes truncated from the end of the log.
        truncated_bytes: u64,
    },
}

/// The start or the completion of a rebalance.
#[derive(Clone, Debug)]
pub struct RebalanceEvent {
    /// The group's tenant.
    pub tenant: TenantId,
    /// The group id.
    pub group: String,
    /// The old generation at the start, the new one at completion.
    pub generation: Generation,
    /// The number of members.
    pub members: usize,
    /// The cause of a rebalance that starts; `None` at completion.
    pub reason: Option<&'static str>,
}

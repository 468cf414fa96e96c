//! Client requests that await a response.

use std::collections::BTreeMap;

use corelog_engine::ids::PartitionId;
use corelog_engine::request::FetchPartition;

use super::consumers::ReferenceScan;
use super::group_ledger::RejectReason;
use super::ledger::BatchIndex;

/// The request data needed to check a response.
#[derive(Debug)]
pub(super) enum PendingRequest {
    /// A publish.
    Publish {
        client: usize,
        partition: PartitionId,
        batches: Vec<BatchIndex>,
        /// Whether the batch deliberately uses a fenced producer epoch.
        is_fenced: bool,
    },
    /// A fetch.
    Fetch {
        client: usize,
        partitions: Vec<FetchPartition>,
        /// Partitions whose deletion the core had applied before the request.
        deleted: Vec<PartitionId>,
    },
    /// A timestamp lookup, with the expected result if the ledger knows all records.
    TimestampLookup {
        partition: PartitionId,
        expected: Option<ReferenceScan>,
    },
    /// A query for a partition's offsets.
    Describe { partition: PartitionId },
    /// A join, sync, heartbeat or leave request.
    Membership { client: usize },
    /// The client has disconnected.
    Abandoned,
    /// A commit of one offset.
    Commit {
        client: usize,
        partition: PartitionId,
        number: u64,
        reject_reason: RejectReason,
    },
    /// A query for committed offsets.
    OffsetFetch {
        client: usize,
        floors: BTreeMap<PartitionId, u64>,
    },
}

impl PendingRequest {
    pub(super) fn is_fetch(&self) -> bool {
        matches!(self, Self::Fetch { .. })
    }
}

//! Ids of disk operations and their mapping to partitions.

use alloc::vec::Vec;

use corelog_base::disk::{DiskRequest, OperationId};
use corelog_base::ids::PartitionId;
use hashbrown::HashMap;

/// An operation in flight.
#[derive(Clone, Copy, Debug)]
struct Operation {
    partition: PartitionId,
    small_append: Option<SmallAppend>,
}

/// An append that the journal may take over.
#[derive(Clone, Copy, Debug)]
pub(super) struct SmallAppend {
    /// The position of the new bytes.
    pub from: u64,
    /// Their CRC-32C.
    pub crc: u32,
    /// Whether the log's writes are so small that their padding is a large part of them.
    pub is_tiny: bool,
}

/// Allocates operation ids and tracks the partition of each in-flight operation.
///
/// Each core has one instance, which never reuses an id.
#[derive(Debug)]
pub struct OperationIds {
    last: u64,
    /// The appends of a few blocks since the journal last asked.
    tiny_appends: usize,
    in_flight: HashMap<OperationId, Operation, ahash::RandomState>,
}

impl Default for OperationIds {
    fn default() -> Self {
        Self::new()
    }
}

impl OperationIds {
    /// Creates an empty allocator. Fixed hash seeds are safe because clients do not control the
    /// keys.
    pub fn new() -> Self {
        Self {
            last: 0,
            tiny_appends: 0,
            in_flight: HashMap::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4)),
        }
    }

    /// A new id for a request of this partition.
    pub fn issue(&mut self, partition: PartitionId) -> OperationId {
        self.last += 1;
        let operation = OperationId(self.last);
        self.in_flight.insert(
            operation,
            Operation {
                partition,
                small_append: None,
            },
        );
        operation
    }

    /// Stops tracking `operation` and returns its partition, or `None` if it is not in flight.
    pub fn finish(&mut self, operation: OperationId) -> Option<PartitionId> {
        Some(self.in_flight.remove(&operation)?.partition)
    }

    /// Marks the latest operation as an append that the journal may take over.
    pub(super) fn mark_small_append(&mut self, append: SmallAppend) {
        self.tiny_appends += usize::from(append.is_tiny);
        let latest = self.in_flight.get_mut(&OperationId(self.last));
        latest.expect("no operation in flight").small_append = Some(append);
    }

    /// What [`OperationIds::mark_small_append`] has recorded.
    pub(super) fn small_append(&self, operation: OperationId) -> Option<SmallAppend> {
        self.in_flight.get(&operation)?.small_append
    }

    /// The number of tiny appends that were marked since the last call.
    pub(super) fn take_tiny_appends(&mut self) -> usize {
        core::mem::take(&mut self.tiny_appends)
    }

    /// Stops tracking the operations of the partitions for which `is_abandoned` holds.
    pub fn abandon(&mut self, is_abandoned: impl Fn(PartitionId) -> bool) {
        self.in_flight
            .retain(|_, operation| !is_abandoned(operation.partition));
    }

    /// Replaces the count that [`OperationIds::take_tiny_appends`] returns.
    pub(super) fn set_tiny_appends(&mut self, count: usize) {
        self.tiny_appends = count;
    }

    /// The number of operations in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}

/// A disk request of a log or of the journal.
#[derive(Debug)]
pub struct IssuedRequest {
    /// The id to return with the result.
    pub operation: OperationId,
    /// The operation.
    pub request: DiskRequest,
    /// Whether this is background work, which is paced and has lower priority.
    pub background: bool,
}

/// The sink for disk requests. Its owner performs them after the current step, in order.
pub trait DiskQueue {
    /// The allocator of operation ids.
    fn operations(&mut self) -> &mut OperationIds;

    /// Adds a request that already has its id.
    fn emit(&mut self, issued: IssuedRequest);

    /// Visits the requests from index `first` on, and removes those for which `is_taken` returns true.
    fn take_from(
        &mut self,
        first: usize,
        is_taken: &mut dyn FnMut(&OperationIds, &mut IssuedRequest) -> bool,
    );
}

impl dyn DiskQueue + '_ {
    /// Emits `request` and returns its id.
    pub fn push(
        &mut self,
        partition: PartitionId,
        request: DiskRequest,
        background: bool,
    ) -> OperationId {
        request.assert_aligned();
        let operation = self.operations().issue(partition);
        self.emit(IssuedRequest {
            operation,
            request,
            background,
        });
        operation
    }
}

/// A [`DiskQueue`] for logs that are used without a core.
#[derive(Debug, Default)]
pub struct RequestList {
    /// The allocator of operation ids.
    pub operations: OperationIds,
    /// The requests that have yet to be performed.
    pub requests: Vec<IssuedRequest>,
}

impl DiskQueue for RequestList {
    fn operations(&mut self) -> &mut OperationIds {
        &mut self.operations
    }

    fn emit(&mut self, issued: IssuedRequest) {
        self.requests.push(issued);
    }

    fn take_from(
        &mut self,
        first: usize,
        is_taken: &mut dyn FnMut(&OperationIds, &mut IssuedRequest) -> bool,
    ) {
        let taken = self
            .requests
            .extract_if(first.., |issued| is_taken(&self.operations, issued));
        taken.for_each(drop);
    }
}

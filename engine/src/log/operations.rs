//! Ids of disk operations and their mapping to partitions.

use hashbrown::HashMap;

use crate::disk::{DiskRequest, OperationId};
use crate::effect::{Effect, Effects};
use crate::ids::PartitionId;

/// Allocates operation ids and tracks the partition of each in-flight operation.
///
/// Each core has one instance, which never reuses an id.
#[derive(Debug)]
pub struct OperationIds {
    last: u64,
    /// The partition of each operation, and its [`OperationIds::small_append`].
    in_flight: HashMap<OperationId, (PartitionId, Option<u64>), ahash::RandomState>,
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
            in_flight: HashMap::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4)),
        }
    }

    /// A new id for a request of this partition.
    pub fn issue(&mut self, partition: PartitionId) -> OperationId {
        self.last += 1;
        let operation = OperationId(self.last);
        self.in_flight.insert(operation, (partition, None));
        operation
    }

    /// Stops tracking `operation` and returns its partition, or `None` if it is not in flight.
    pub fn finish(&mut self, operation: OperationId) -> Option<PartitionId> {
        Some(self.in_flight.remove(&operation)?.0)
    }

    /// Marks the latest operation as an append that the journal may take over. Its new bytes start at `position`.
    pub(super) fn mark_small_append(&mut self, position: u64) {
        let latest = self.in_flight.get_mut(&OperationId(self.last));
        latest.expect("no operation in flight").1 = Some(position);
    }

    /// The position that [`OperationIds::mark_small_append`] has recorded.
    pub(super) fn small_append(&self, operation: OperationId) -> Option<u64> {
        self.in_flight.get(&operation)?.1
    }

    /// The number of operations in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}

/// The sink for a log's disk requests.
#[derive(Debug)]
pub struct DiskQueue<'a> {
    /// The core's operation id allocator.
    pub operations: &'a mut OperationIds,
    /// The effects of the current step.
    pub effects: &'a mut Effects,
}

impl DiskQueue<'_> {
    /// Emits `request` as an effect and returns its id.
    pub(crate) fn push(
        &mut self,
        partition: PartitionId,
        request: DiskRequest,
        background: bool,
    ) -> OperationId {
        request.assert_aligned();
        let operation = self.operations.issue(partition);
        self.effects.push(Effect::Disk {
            operation,
            request,
            background,
        });
        operation
    }
}

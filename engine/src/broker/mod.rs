//! Decisions that a broker makes once for all of its cores. The support thread and the simulator
//! drive them.

mod producer_ids;
mod topic_deletion;
#[cfg(test)]
mod tests;

pub use producer_ids::{ProducerIdAllocator, ProducerIdBlock};
pub use topic_deletion::{DeletionRecovery, DeletionStep, StepOutcome, TopicDeletions};

use crate::disk::DiskLevel;
use crate::ids::{BrokerId, PartitionId};
use crate::metadata::Image;
use crate::quota::DiskPressure;

/// Whether a log that `broker` finds at startup belongs to a partition that was reassigned to other
/// brokers. A log is kept if its partition is unknown, or if a recovery marked every replica as
/// lost, because it may then be the last copy.
pub fn is_reassigned(image: &Image, id: PartitionId, broker: BrokerId) -> bool {
    let mut replicas = image
        .partition(id)
        .into_iter()
        .flat_map(|partition| &partition.replicas);
    replicas.any(|replica| !replica.marked_lost) && image.replica(id, broker).is_none()
}

/// The free space below which a disk is at each level.
#[derive(Clone, Copy, Debug)]
pub struct DiskThresholds {
    /// The threshold of [`DiskLevel::Low`].
    pub low_free_bytes: u64,
    /// The threshold of [`DiskLevel::Full`].
    pub full_free_bytes: u64,
}

impl DiskThresholds {
    /// The restrictions on tenants, which tighten after each third of the way from low to full.
    pub fn pressure(self, free_bytes: u64) -> DiskPressure {
        let third = self.low_free_bytes.saturating_sub(self.full_free_bytes) / 3;
        if free_bytes < self.full_free_bytes + third {
            DiskPressure::RejectOverQuota
        } else if free_bytes < self.full_free_bytes + 2 * third {
            DiskPressure::NoBursts
        } else {
            DiskPressure::None
        }
    }

    /// The level that follows `current`. Leaving a level requires 10% more free space than its
    /// threshold, so that the level does not oscillate.
    pub fn level(self, current: DiskLevel, free_bytes: u64) -> DiskLevel {
        let is_below = |threshold: u64, level: DiskLevel| {
            let hysteresis = if current >= level { threshold / 10 } else { 0 };
            free_bytes < threshold.saturating_add(hysteresis)
        };
        if is_below(self.full_free_bytes, DiskLevel::Full) {
            DiskLevel::Full
        } else if is_below(self.low_free_bytes, DiskLevel::Low) {
            DiskLevel::Low
        } else {
            DiskLevel::Normal
        }
    }
}

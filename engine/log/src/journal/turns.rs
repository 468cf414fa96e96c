//! Spreads the flushes of a journal evenly over its writes.
//!
//! The partitions take turns, and the size of each group decides how many turns follow it. Flushes therefore keep pace with any
//! load, and need no timer.
//!
//! Invariants:
//! 1. Each of a fixed set of partitions has a turn while groups of a *round's* size are written.

use core::ops::Bound;

use corelog_base::ids::PartitionId;
use corelog_base::partition_map::PartitionMap;

/// The most bytes of groups between two turns. Under an even load, this is also the size of a flush.
pub(super) const INTERVAL_BYTES_MAX: u64 = 384 << 10;

/// Decides which partition is considered for a flush next, and when.
#[derive(Debug)]
pub(super) struct Turns {
    round_bytes: u64,
    /// The bytes that have not been spent on a turn.
    credit_bytes: u64,
    previous: Bound<PartitionId>,
}

impl Turns {
    /// The replicas of a partition write the same groups at the same time, so a random `phase` keeps their flushes apart.
    pub fn new(round_bytes: u64, phase: u64) -> Self {
        Self {
            round_bytes,
            credit_bytes: phase % INTERVAL_BYTES_MAX.min(round_bytes),
            previous: Bound::Unbounded,
        }
    }

    pub fn on_group(&mut self, bytes: u64) {
        self.credit_bytes = self.round_bytes.min(self.credit_bytes + bytes);
    }

    /// The partition whose turn has come, if there is one.
    pub fn next<T>(&mut self, partitions: &PartitionMap<T>) -> Option<PartitionId> {
        let share_bytes = self.round_bytes.checked_div(partitions.len() as u64)?;
        let interval_bytes = share_bytes.clamp(1, INTERVAL_BYTES_MAX);
        self.credit_bytes = self.credit_bytes.checked_sub(interval_bytes)?;
        let following = partitions.first_in((self.previous, Bound::Unbounded));
        let id = following.or_else(|| partitions.first_in(..))?;
        self.previous = Bound::Excluded(id);
        Some(id)
    }
}

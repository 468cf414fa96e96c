//! The mapping of keys to partitions in a topic that keeps key order while it grows.
//!
//! Invariants:
//! 1. The ranges are empty, or they start at slot 0, ascend, and lie below [`ROUTED_SLOTS`].
//! 2. Every range belongs to a partition below the partition count.

use std::num::NonZeroU32;

use crate::partitioner::{KeyHash, murmur2, murmur2_with_seed, to_positive};

/// The number of key slots of a topic with the `routed` partitioner.
pub const ROUTED_SLOTS: u32 = 1 << 16;

/// Consecutive slots of one partition. The range ends where the next one starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// The first slot.
    pub first_slot: u32,
    /// The partition of the slots.
    pub partition: u32,
}

/// Maps keys to partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotTable {
    partitions: NonZeroU32,
    seed: u32,
    ranges: Vec<SlotRange>,
    hash: KeyHash,
}

impl SlotTable {
    /// The table of the `murmur2` partitioner, which matches Kafka's Java client.
    pub const fn murmur2(partitions: NonZeroU32) -> Self {
        Self {
            partitions,
            seed: 0,
            ranges: Vec::new(),
            hash: KeyHash::Murmur2,
        }
    }

    /// Replaces the hash of a table without ranges. It has no effect on the keys of a `routed` table.
    #[must_use]
    pub fn with_hash(self, hash: KeyHash) -> Self {
        Self { hash, ..self }
    }

    /// The hash that places keys if the table has no ranges.
    pub const fn hash(&self) -> KeyHash {
        self.hash
    }

    /// The first table of a topic with the `routed` partitioner. Each partition has an equal range of slots.
    pub fn routed(tenant: &str, topic: &str, partitions: NonZeroU32) -> Self {
        let count = partitions.get().min(ROUTED_SLOTS);
        let range_of = |partition| SlotRange {
            first_slot: (u64::from(partition * ROUTED_SLOTS) / u64::from(count)) as u32,
            partition,
        };
        Self {
            partitions,
            seed: murmur2(format!("{tenant}/{topic}").as_bytes()).cast_unsigned(),
            ranges: (0..count).map(range_of).collect(),
            hash: KeyHash::Murmur2,
        }
    }

    /// Rebuilds a table from its parts. Returns `None` if they are inconsistent.
    pub fn from_parts(partitions: u32, seed: u32, ranges: Vec<SlotRange>) -> Option<Self> {
        let is_valid = ranges.first().is_none_or(|range| range.first_slot == 0)
            && ranges.is_sorted_by(|left, right| left.first_slot < right.first_slot)
            && ranges
                .iter()
                .all(|range| range.first_slot < ROUTED_SLOTS && range.partition < partitions);
        is_valid.then_some(Self {
            partitions: NonZeroU32::new(partitions)?,
            seed,
            ranges,
            hash: KeyHash::Murmur2,
        })
    }

    /// The partition count.
    pub const fn partitions(&self) -> NonZeroU32 {
        self.partitions
    }

    /// The seed of the `routed` hash, which is derived from the tenant and the topic.
    pub const fn seed(&self) -> u32 {
        self.seed
    }

    /// The ranges of slots, in slot order. Empty for `murmur2`.
    pub fn ranges(&self) -> &[SlotRange] {
        &self.ranges
    }

    /// The slot of `key`, or `None` for `murmur2`, whose slots cannot move individually.
    pub fn slot_of(&self, key: &[u8]) -> Option<u32> {
        let slot = || to_positive(murmur2_with_seed(key, self.seed)) % ROUTED_SLOTS;
        (!self.ranges.is_empty()).then(slot)
    }

    /// The partition of `key`.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        match self.slot_of(key) {
            Some(slot) => {
                let after = self
                    .ranges
                    .partition_point(|range| range.first_slot <= slot);
                self.ranges[after - 1].partition
            }
            None => self.hash.of(key) % self.partitions,
        }
    }
}

//! A map by partition for the write path, where the lookups of a B-tree would dominate the cost of a small batch.
//!
//! Invariants:
//! 1. Iteration is in partition order, so no decision depends on the hash function.
//! 2. `keys` has exactly the keys of `values`.

use alloc::collections::BTreeSet;
use core::ops::{Bound, Index, RangeBounds};

use hashbrown::HashMap;

use crate::ids::PartitionId;
use crate::invariants::invariant_eq;

/// A map with constant-time lookups and ordered keys.
#[derive(Debug)]
pub struct PartitionMap<T> {
    values: HashMap<PartitionId, T, ahash::RandomState>,
    keys: BTreeSet<PartitionId>,
}

impl<T> Default for PartitionMap<T> {
    fn default() -> Self {
        Self {
            // Fixed seeds are safe because the controller chooses topic ids at random.
            values: HashMap::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4)),
            keys: BTreeSet::new(),
        }
    }
}

impl<T> PartitionMap<T> {
    /// The number of partitions.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether the map has no partition.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether the partition has a value.
    pub fn contains_key(&self, id: &PartitionId) -> bool {
        self.values.contains_key(id)
    }

    /// The value of a partition.
    pub fn get(&self, id: &PartitionId) -> Option<&T> {
        self.values.get(id)
    }

    /// The value of a partition, for a change.
    pub fn get_mut(&mut self, id: &PartitionId) -> Option<&mut T> {
        self.values.get_mut(id)
    }

    /// Like [`Self::get_mut`], but inserts the default for a new partition.
    pub fn get_or_default(&mut self, id: PartitionId) -> &mut T
    where
        T: Default,
    {
        self.values.entry(id).or_insert_with(|| {
            self.keys.insert(id);
            T::default()
        })
    }

    /// Sets the value of a partition, and returns the previous one.
    pub fn insert(&mut self, id: PartitionId, value: T) -> Option<T> {
        self.keys.insert(id);
        self.values.insert(id, value)
    }

    /// Removes a partition, and returns its value.
    pub fn remove(&mut self, id: &PartitionId) -> Option<T> {
        self.values.remove(id).inspect(|_| _ = self.keys.remove(id))
    }

    /// The first key in `range`.
    pub fn first_in(&self, range: impl RangeBounds<PartitionId>) -> Option<PartitionId> {
        self.keys.range(range).next().copied()
    }

    /// The entries, in the order of their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (PartitionId, &T)> {
        self.keys.iter().map(|id| (*id, &self.values[id]))
    }

    /// Visits the entries in `range`, in the order of their ids.
    pub fn update(
        &mut self,
        range: impl RangeBounds<PartitionId>,
        mut visit: impl FnMut(PartitionId, &mut T),
    ) {
        for id in self.keys.range(range) {
            visit(*id, self.values.get_mut(id).expect("a key has no value"));
        }
    }

    /// Visits at most `count` entries from `cursor` on. Returns the cursor of the next page, which starts over once
    /// a page has fewer.
    pub fn update_page(
        &mut self,
        cursor: Bound<PartitionId>,
        count: usize,
        mut visit: impl FnMut(PartitionId, &mut T),
    ) -> Bound<PartitionId> {
        for (visited, id) in (1..).zip(self.keys.range((cursor, Bound::Unbounded))) {
            visit(*id, self.values.get_mut(id).expect("a key has no value"));
            if visited == count {
                return Bound::Excluded(*id);
            }
        }
        Bound::Unbounded
    }

    /// Visits every entry, and removes those for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(PartitionId, &mut T) -> bool) {
        self.keys.retain(|id| {
            let value = self.values.get_mut(id).expect("a key has no value");
            keep(*id, value) || self.values.remove(id).is_none()
        });
    }

    /// Panics if an invariant is violated. Iteration also panics on a key without a value.
    pub fn check_invariants(&self) {
        invariant_eq!(2, self.keys.len(), self.values.len());
    }
}

impl<T> Index<&PartitionId> for PartitionMap<T> {
    type Output = T;

    fn index(&self, id: &PartitionId) -> &T {
        &self.values[id]
    }
}

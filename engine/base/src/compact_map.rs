//! An ordered map for millions of small entries. A `BTreeMap` that is filled in key order leaves its
//! nodes half empty, whereas this map has about 5% of overhead.
//!
//! Invariants:
//! 1. A chunk is sorted and not empty.
//! 2. Its keys are at least its own key in `chunks`, and less than that of the next chunk.
//! 3. `len` and `capacity` are the sums over all chunks.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::invariants::{Checker, invariant, invariant_eq};

const CHUNK_ENTRIES_MAX: usize = 128;
const GROWTH_ENTRIES: usize = 8;
const CHUNK_OVERHEAD_BYTES: usize = 80;

/// An ordered map of small values.
#[derive(Debug, Default)]
pub struct CompactMap<K, V> {
    chunks: BTreeMap<K, Vec<(K, V)>>,
    len: usize,
    /// The total capacity of the chunks, in entries.
    capacity: usize,
}

impl<K: Copy + Default + Ord, V: Copy> CompactMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory in use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.capacity * size_of::<(K, V)>() + self.chunks.len() * CHUNK_OVERHEAD_BYTES
    }

    /// The value of `key`.
    pub fn get(&self, key: K) -> Option<V> {
        let (_, chunk) = self.chunks.range(..=key).next_back()?;
        let index = chunk.binary_search_by_key(&key, |entry| entry.0).ok()?;
        Some(chunk[index].1)
    }

    /// The highest key.
    pub fn last_key(&self) -> Option<K> {
        let (_, chunk) = self.chunks.last_key_value()?;
        chunk.last().map(|(key, _)| *key)
    }

    /// The highest key below `key`.
    pub fn key_before(&self, key: K) -> Option<K> {
        self.chunks.range(..key).rev().find_map(|(_, chunk)| {
            let earlier = &chunk[..chunk.partition_point(|entry| entry.0 < key)];
            earlier.last().map(|(found, _)| *found)
        })
    }

    /// The entries at or after `key`.
    pub fn iter_from(&self, key: K) -> impl Iterator<Item = (K, V)> {
        let first = self.chunks.range(..=key).next_back();
        self.chunks
            .range(first.map_or(key, |chunk| *chunk.0)..)
            .flat_map(move |(_, chunk)| &chunk[chunk.partition_point(|entry| entry.0 < key)..])
            .copied()
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, key: K, value: V) {
        let Some((_, chunk)) = self.chunks.range_mut(..=key).next_back() else {
            self.chunks
                .insert(key.min(K::default()), [(key, value)].into());
            self.len += 1;
            self.capacity += 1;
            return;
        };
        self.capacity -= chunk.capacity();
        match chunk.binary_search_by_key(&key, |entry| entry.0) {
            Ok(index) => chunk[index].1 = value,
            Err(index) => {
                if chunk.len() == chunk.capacity() {
                    chunk.reserve_exact(GROWTH_ENTRIES);
                }
                chunk.insert(index, (key, value));
                self.len += 1;
            }
        }
        if chunk.len() == CHUNK_ENTRIES_MAX {
            let upper = chunk.split_off(CHUNK_ENTRIES_MAX / 2);
            chunk.shrink_to_fit();
            self.capacity += chunk.capacity() + upper.capacity();
            self.chunks.insert(upper[0].0, upper);
        } else {
            self.capacity += chunk.capacity();
        }
    }

    /// Removes an entry.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let (&bound, chunk) = self.chunks.range_mut(..=key).next_back()?;
        let index = chunk.binary_search_by_key(&key, |entry| entry.0).ok()?;
        let (_, value) = chunk.remove(index);
        self.len -= 1;
        self.capacity -= chunk.capacity();
        if chunk.is_empty() {
            self.chunks.remove(&bound);
        } else {
            if chunk.capacity() > chunk.len() + GROWTH_ENTRIES {
                chunk.shrink_to_fit();
            }
            self.capacity += chunk.capacity();
        }
        Some(value)
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        let mut len = 0;
        let mut capacity = 0;
        let mut previous = None;
        for (bound, chunk) in checker.walk(&self.chunks) {
            let keys = checker.walk(chunk).map(|(key, _)| *key);
            let is_valid = !chunk.is_empty() && keys.is_sorted_by(|key, next| key < next);
            invariant!(
                1,
                is_valid,
                "the chunk at index {len} is empty or not sorted"
            );
            let is_in_bounds = previous.is_none_or(|previous| previous < *bound)
                && chunk.first().is_none_or(|(key, _)| bound <= key);
            invariant!(
                2,
                is_in_bounds,
                "the chunk at index {len} overlaps its predecessor"
            );
            previous = chunk.last().map(|(key, _)| *key);
            len += chunk.len();
            capacity += chunk.capacity();
        }
        invariant_eq!(3, self.len, len);
        invariant_eq!(3, self.capacity, capacity);
    }
}

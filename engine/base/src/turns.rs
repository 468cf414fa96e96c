//! A queue without duplicates, from which any element can be removed.

use alloc::collections::BTreeMap;

/// The estimated memory of an element in both maps.
const ELEMENT_BYTES: usize = 56;

/// A queue in which an element occurs at most once.
#[derive(Debug, Default)]
pub struct Turns<T> {
    by_position: BTreeMap<u64, T>,
    positions: BTreeMap<T, u64>,
    last_position: u64,
}

impl<T: Copy + Ord> Turns<T> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.positions.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory in use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.len() * ELEMENT_BYTES
    }

    /// The elements, first in first.
    pub fn iter(&self) -> impl Iterator<Item = T> {
        self.by_position.values().copied()
    }

    /// Adds an element at the end, unless it is already queued.
    pub fn push(&mut self, element: T) {
        self.positions.entry(element).or_insert_with(|| {
            self.last_position += 1;
            self.by_position.insert(self.last_position, element);
            self.last_position
        });
    }

    /// Removes the first element.
    pub fn pop(&mut self) -> Option<T> {
        let (_, element) = self.by_position.pop_first()?;
        self.positions.remove(&element);
        Some(element)
    }

    /// Removes an entry.
    pub fn remove(&mut self, element: T) {
        if let Some(position) = self.positions.remove(&element) {
            self.by_position.remove(&position);
        }
    }
}

//! A map for keys that are mostly consecutive, such as the offsets of a log. A lookup takes constant time.
//!
//! A key also belongs to *classes*, each of which can be visited in key order. Class 0 has all keys.
//!
//! Invariant 1: no page is empty, and the index of a class lists exactly the pages that have one of its keys.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use core::iter::from_fn;

use hashbrown::HashMap;

use crate::invariants::{Checker, invariant, invariant_eq};

/// Small pages bound the memory that a lone key takes.
const PAGE_KEYS: u64 = u16::BITS as u64;

/// The estimated memory of the references to a page.
const PAGE_OVERHEAD_BYTES: usize = 96;

#[derive(Debug)]
struct Page<V, const CLASSES: usize> {
    /// A bit for each key of each class.
    masks: [u16; CLASSES],
    values: [V; PAGE_KEYS as usize],
}

/// A map from numbers to small values.
#[derive(Debug)]
pub struct PagedMap<V, const CLASSES: usize> {
    pages: HashMap<u64, Box<Page<V, CLASSES>>, ahash::RandomState>,
    indexes: [BTreeSet<u64>; CLASSES],
}

impl<V, const CLASSES: usize> Default for PagedMap<V, CLASSES> {
    fn default() -> Self {
        Self {
            // Fixed seeds are safe because clients cannot choose the keys.
            pages: HashMap::with_hasher(ahash::RandomState::with_seeds(1, 2, 3, 4)),
            indexes: [const { BTreeSet::new() }; CLASSES],
        }
    }
}

impl<V: Copy + Default, const CLASSES: usize> PagedMap<V, CLASSES> {
    /// The memory in use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.pages.len() * (size_of::<Page<V, CLASSES>>() + PAGE_OVERHEAD_BYTES)
    }

    /// The value of `key`.
    pub fn get(&self, key: u64) -> Option<&V> {
        let page = self.pages.get(&(key / PAGE_KEYS))?;
        let index = (key % PAGE_KEYS) as usize;
        (page.masks[0] >> index & 1 == 1).then(|| &page.values[index])
    }

    /// The entries of `class` at or after the key `from`.
    pub fn iter(&self, class: usize, from: u64) -> impl Iterator<Item = (u64, &V)> {
        let numbers = self.indexes[class].range(from / PAGE_KEYS..);
        numbers.flat_map(move |number| {
            let page = &self.pages[number];
            let first = number * PAGE_KEYS;
            let mut mask = page.masks[class] & (u16::MAX << from.saturating_sub(first));
            from_fn(move || {
                let index = mask.trailing_zeros();
                mask &= mask.checked_sub(1)?;
                Some((first + u64::from(index), &page.values[index as usize]))
            })
        })
    }

    /// The highest key.
    pub fn last_key(&self) -> Option<u64> {
        let number = self.indexes[0].last()?;
        Some(number * PAGE_KEYS + u64::from(self.pages[number].masks[0].ilog2()))
    }

    /// Sets the value and the classes of `key`, and returns its previous value. A key without classes is removed.
    pub fn set(&mut self, key: u64, value: V, classes: [bool; CLASSES]) -> Option<V> {
        let number = key / PAGE_KEYS;
        let index = (key % PAGE_KEYS) as usize;
        let page = self.pages.entry(number).or_insert_with(|| {
            Box::new(Page {
                masks: [0; CLASSES],
                values: [V::default(); PAGE_KEYS as usize],
            })
        });
        let old = (page.masks[0] >> index & 1 == 1).then(|| page.values[index]);
        page.values[index] = value;
        for (class, is_member) in classes.into_iter().enumerate() {
            let before = page.masks[class];
            page.masks[class] = before & !(1 << index) | u16::from(is_member) << index;
            match (before, page.masks[class]) {
                (0, 1..) => _ = self.indexes[class].insert(number),
                (1.., 0) => _ = self.indexes[class].remove(&number),
                _ => {}
            }
        }
        if page.masks[0] == 0 {
            self.pages.remove(&number);
            self.pages.shrink_to(4 * self.pages.len() + 16);
        }
        old
    }

    /// Panics if an invariant is violated.
    pub fn check_invariants(&self, checker: &mut Checker) {
        for (class, index) in self.indexes.iter().enumerate() {
            let pages = checker.walk(self.pages.values());
            let used = pages.filter(|page| page.masks[class] != 0);
            invariant_eq!(1, index.len(), used.count());
        }
        let pages = self.pages.len();
        invariant!(1, pages == self.indexes[0].len(), "a page is empty");
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn behaves_like_an_ordered_map() {
        let mut map = PagedMap::<u64, 2>::default();
        let mut model = BTreeMap::new();
        for step in 0..5_000_u64 {
            let random = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
            let key = random % 97 * (1 + random % 3);
            let is_kept = step < 4_000 && !random.is_multiple_of(5);
            let expected = if is_kept {
                model.insert(key, step)
            } else {
                model.remove(&key)
            };
            let classes = [is_kept, is_kept && step % 2 == 1];
            assert_eq!(map.set(key, step, classes), expected);
            assert_eq!(map.get(key), model.get(&key));
            assert_eq!(map.last_key(), model.keys().next_back().copied());
            let odd = model.range(key..).filter(|(_, step)| *step % 2 == 1);
            let odd = odd.map(|(key, step)| (*key, step));
            assert_eq!(Vec::from_iter(map.iter(1, key)), Vec::from_iter(odd));
            map.check_invariants(&mut Checker::default());
        }
    }
}

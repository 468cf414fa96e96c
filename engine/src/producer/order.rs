//! The producers of a table, ordered by their last append.
//!
//! An append nearly always moves a producer to the end. A sorted queue does that without the rebalancing of a tree. An entry
//! that is removed from the middle stays there until enough others have joined it.
//!
//! Invariants:
//! 1. The entries are sorted and distinct, and the first and the last are not removed.
//! 2. At most a third of the entries are removed.

use alloc::collections::VecDeque;

use crate::ids::{Offset, ProducerId};
use crate::invariants::{Checker, invariant, invariant_eq};

/// A producer's last batch. The order of the fields is the order of eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LastAppend {
    pub appended_ms: u64,
    pub end: Offset,
    pub producer: ProducerId,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    key: LastAppend,
    is_removed: bool,
}

/// A sorted set.
#[derive(Clone, Debug, Default)]
pub(super) struct AppendOrder {
    entries: VecDeque<Entry>,
    removed: usize,
}

impl AppendOrder {
    pub fn len(&self) -> usize {
        self.entries.len() - self.removed
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &LastAppend> {
        let present = self.entries.iter().filter(|entry| !entry.is_removed);
        present.map(|entry| &entry.key)
    }

    pub fn first(&self) -> Option<LastAppend> {
        self.entries.front().map(|entry| entry.key)
    }

    pub fn last(&self) -> Option<LastAppend> {
        self.entries.back().map(|entry| entry.key)
    }

    pub fn contains(&self, key: LastAppend) -> bool {
        self.search(key)
            .is_ok_and(|index| !self.entries[index].is_removed)
    }

    /// Adds a key that is not in the set. Takes constant time only if it is the largest.
    #[inline(always)]
    pub fn insert(&mut self, key: LastAppend) {
        let entry = Entry {
            key,
            is_removed: false,
        };
        if self.last().is_none_or(|last| last < key) {
            return self.entries.push_back(entry);
        }
        match self.search(key) {
            Ok(index) => {
                invariant!(
                    1,
                    self.entries[index].is_removed,
                    "{key:?} is inserted twice"
                );
                self.entries[index] = entry;
                self.removed -= 1;
            }
            Err(index) => self.entries.insert(index, entry),
        }
    }

    pub fn remove(&mut self, key: LastAppend) {
        // Producers that take turns are found at the front.
        if self
            .entries
            .pop_front_if(|entry| entry.key == key)
            .is_none()
        {
            match self.search(key) {
                Ok(index) if !self.entries[index].is_removed => {
                    self.entries[index].is_removed = true
                }
                _ => return,
            }
            self.removed += 1;
        }
        while self.removed > 0
            && (self
                .entries
                .pop_front_if(|entry| entry.is_removed)
                .is_some()
                || self.entries.pop_back_if(|entry| entry.is_removed).is_some())
        {
            self.removed -= 1;
        }
        if 3 * self.removed > self.entries.len() {
            self.entries.retain(|entry| !entry.is_removed);
            self.removed = 0;
        }
        if self.entries.capacity() > 4 * (self.entries.len() + 1) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    fn search(&self, key: LastAppend) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| entry.key.cmp(&key))
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let keys = checker.walk(&self.entries).map(|entry| entry.key);
        let mut ends = self.entries.front().into_iter().chain(self.entries.back());
        invariant!(
            1,
            keys.is_sorted_by(|earlier, later| earlier < later)
                && ends.all(|entry| !entry.is_removed),
            "the order is {:?}",
            self.entries
        );
        invariant_eq!(2, self.len(), self.iter().count());
        invariant!(
            2,
            3 * self.removed <= self.entries.len(),
            "{} of {} entries are removed",
            self.removed,
            self.entries.len()
        );
    }
}

impl FromIterator<LastAppend> for AppendOrder {
    fn from_iter<I: IntoIterator<Item = LastAppend>>(keys: I) -> Self {
        let entries = keys.into_iter().map(|key| Entry {
            key,
            is_removed: false,
        });
        let mut entries = VecDeque::from_iter(entries);
        entries
            .make_contiguous()
            .sort_unstable_by_key(|entry| entry.key);
        Self {
            entries,
            removed: 0,
        }
    }
}

impl PartialEq for AppendOrder {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for AppendOrder {}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::tests::rng::Rng;

    #[test]
    fn behaves_like_a_sorted_set() {
        let mut order = AppendOrder::default();
        let mut expected = BTreeSet::new();
        let mut random = Rng::new(1);
        for _ in 0..20_000 {
            let key = LastAppend {
                appended_ms: random.below(6),
                end: Offset(random.below(3)),
                producer: ProducerId(random.below(2)),
            };
            if random.below(2) == 0 {
                expected.remove(&key);
                order.remove(key);
            } else if expected.insert(key) {
                order.insert(key);
            }
            assert!(order.iter().eq(&expected) && order.len() == expected.len());
            assert_eq!(
                (order.first().as_ref(), order.last().as_ref()),
                (expected.first(), expected.last())
            );
        }
    }
}

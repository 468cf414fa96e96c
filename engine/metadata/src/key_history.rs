//! Which partitions may have the messages of a key, given how the topic has grown and checked its keys.
//!
//! Invariant: a topic has a history only if that covers all its records. A topic that was restored,
//! or has ever been a mirror or left the placement to its producers has none.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::encoding::bounded;
use corelog_base::partitioner::KeyHashes;
use minicbor::{Decode, Encode};

use crate::settings::{KeyPlacement, TopicSettings};

/// A topic that has had more partition counts loses its history.
const COUNTS_MAX: usize = 32;

/// How the keys of a topic have been placed since its creation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeyHistory {
    /// Every partition count that the topic has had, in ascending order.
    #[cbor(n(0), decode_with = "bounded::<COUNTS_MAX, _, _>")]
    counts: Vec<u32>,
    /// The candidate hashes, if every key has been checked.
    #[n(1)]
    checked: Option<KeyHashes>,
}

impl KeyHistory {
    /// The history of a new, empty topic.
    pub(crate) fn new(settings: &TopicSettings, count: u32) -> Option<Self> {
        let empty = Self {
            counts: Vec::new(),
            checked: Some(KeyHashes::ALL),
        };
        empty.after_change(settings, count, false)
    }

    /// The history once the topic has these settings and `count` partitions.
    pub(crate) fn after_change(
        mut self,
        settings: &TopicSettings,
        count: u32,
        has_slot_map: bool,
    ) -> Option<Self> {
        if self.counts.last() != Some(&count) {
            self.counts.push(count);
        }
        // Every remaining candidate agrees with all stored keys (invariant 1 of `crate::placement`).
        self.checked = self.checked.and(settings.enforced_hashes(has_slot_map));
        let is_complete = self.counts.len() <= COUNTS_MAX
            && settings.mirror_source().is_none()
            && settings.placement != Some(KeyPlacement::Client);
        is_complete.then_some(self)
    }

    /// Whether the topic has had more than one partition count.
    pub(crate) fn has_grown(&self) -> bool {
        self.counts.len() > 1
    }

    /// The only partitions that have accepted `key`, if the topic has checked all its keys.
    pub(crate) fn partitions_of(&self, key: &[u8]) -> Option<BTreeSet<u32>> {
        if KeyHashes::ALL.iter().any(|hash| hash.scatters(key)) {
            return None;
        }
        let mut partitions = BTreeSet::new();
        for hash in self.checked?.iter() {
            let value = hash.of(key);
            let counts = self.counts.iter();
            partitions.extend(counts.filter_map(|count| value.checked_rem(*count)));
        }
        Some(partitions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded() {
        let settings = TopicSettings::default();

        let mut history = KeyHistory::new(&settings, 1);
        for count in 1..=COUNTS_MAX as u32 + 1 {
            assert!(history.is_some(), "before {count} partitions");
            history = history.and_then(|history| history.after_change(&settings, count, false));
        }
        assert_eq!(history, None);
    }
}

//! The keys of an added partition that wait for their earlier messages in another partition.
//!
//! Like a parked message, a held key blocks its messages from one offset on. They wait in its lane.
//!
//! Invariants:
//! 1. `by_offset` and `memory_bytes` agree with `keys`.

use alloc::collections::{BTreeMap, BTreeSet};

use super::entry::KeyHash;
use crate::invariants::{Checker, invariant_eq};
use crate::mutations::{Rule, holds};
use crate::share::PausedKey;

/// The estimated memory of a held key and its index entry, without the bytes of the key.
const HELD_KEY_BYTES: usize = 240;

#[derive(Debug, Default)]
pub struct HeldKeys {
    keys: BTreeMap<KeyHash, PausedKey>,
    by_offset: BTreeSet<(u64, KeyHash)>,
    pub memory_bytes: usize,
}

impl HeldKeys {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn get(&self, key: KeyHash) -> Option<&PausedKey> {
        self.keys.get(&key)
    }

    /// Whether the message of `key` at `offset` must wait.
    pub fn blocks(&self, key: KeyHash, offset: u64) -> bool {
        self.get(key).is_some_and(|held| held.offset.0 <= offset) && holds(Rule::HeldKeyBlocked)
    }

    /// The keys at or after `first`, in hash order.
    pub fn iter_from(&self, first: KeyHash) -> impl Iterator<Item = (KeyHash, &PausedKey)> {
        self.keys.range(first..).map(|(key, held)| (*key, held))
    }

    /// The keys whose first blocked message is at or after `offset`, in offset order.
    pub fn listed_from(&self, offset: u64) -> impl Iterator<Item = (KeyHash, &PausedKey)> {
        self.by_offset
            .range((offset, KeyHash::default())..)
            .filter_map(|(_, key)| Some((*key, self.get(*key)?)))
    }

    /// Holds `key`, replacing any earlier entry, or releases it if `held` is `None`.
    pub fn set(&mut self, key: KeyHash, held: Option<PausedKey>) {
        if let Some(old) = self.keys.remove(&key) {
            self.by_offset.remove(&(old.offset.0, key));
            self.memory_bytes -= row_bytes(&old);
        }
        if let Some(new) = held {
            self.by_offset.insert((new.offset.0, key));
            self.memory_bytes += row_bytes(&new);
            self.keys.insert(key, new);
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        invariant_eq!(1, self.by_offset.len(), self.keys.len());
        invariant_eq!(
            1,
            self.memory_bytes,
            checker
                .walk(self.keys.values())
                .map(row_bytes)
                .sum::<usize>()
        );
    }
}

fn row_bytes(held: &PausedKey) -> usize {
    HELD_KEY_BYTES + held.key.as_ref().map_or(0, |key| key.len())
}

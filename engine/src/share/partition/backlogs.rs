//! The source cursors of hot and paused keys.
//!
//! Invariants:
//! 1. `cursors` has exactly the cursors of `keys`, and the totals equal their recomputed values.

use alloc::collections::{BTreeMap, BTreeSet};
use core::mem;

use super::entry::{Backlog, KeyHash};
use crate::invariants::{Checker, invariant, invariant_eq};

/// The estimated memory of a backlog and its index entries.
const BACKLOG_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Backlogs {
    keys: BTreeMap<KeyHash, Backlog>,
    cursors: BTreeSet<(u64, KeyHash)>,
    /// Keys that need a rescan. A round serves them in cursor order, so that they share reads.
    this_round: BTreeSet<(u64, KeyHash)>,
    next_round: BTreeSet<(u64, KeyHash)>,
    messages: u64,
    bytes: u64,
}

impl Backlogs {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Assumes that the messages of a backlog are evenly spaced.
    pub fn messages_below(&self, offset: u64) -> u64 {
        let counts = self.keys.values().map(|backlog| {
            let span = backlog.last + 1 - backlog.cursor;
            let below = offset.saturating_sub(backlog.cursor).min(span);
            (u128::from(backlog.count) * u128::from(below)).div_ceil(span.into()) as u64
        });
        counts.fold(0, u64::saturating_add)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn memory_bytes(&self) -> usize {
        self.len() * BACKLOG_BYTES
    }

    pub fn get(&self, key: KeyHash) -> Option<Backlog> {
        self.keys.get(&key).copied()
    }

    /// The first backlog at or after `key`.
    pub fn next(&self, key: KeyHash) -> Option<(KeyHash, Backlog)> {
        self.keys
            .range(key..)
            .next()
            .map(|(key, backlog)| (*key, *backlog))
    }

    /// The backlog with the lowest cursor.
    pub fn oldest(&self) -> Option<(KeyHash, Backlog)> {
        let (_, key) = self.cursors.first()?;
        self.next(*key)
    }

    /// The keys whose cursor is below `offset`.
    pub fn keys_below(&self, offset: u64) -> impl Iterator<Item = KeyHash> {
        let cursors = self.cursors.range(..(offset, KeyHash::default()));
        cursors.map(|(_, key)| *key)
    }

    pub fn set(&mut self, key: KeyHash, backlog: Option<Backlog>) {
        let mut keeps_round = false;
        if let Some(old) = self.keys.remove(&key) {
            self.cursors.remove(&(old.cursor, key));
            self.next_round.remove(&(old.cursor, key));
            keeps_round = self.this_round.remove(&(old.cursor, key));
            // The amounts come from the disk, so their sums must not panic.
            self.messages = self.messages.wrapping_sub(old.count);
            self.bytes = self.bytes.wrapping_sub(old.bytes);
        }
        if let Some(new) = backlog {
            self.keys.insert(key, new);
            self.cursors.insert((new.cursor, key));
            if keeps_round {
                self.this_round.insert((new.cursor, key));
            }
            self.messages = self.messages.wrapping_add(new.count);
            self.bytes = self.bytes.wrapping_add(new.bytes);
        }
    }

    pub fn request_rescan(&mut self, key: KeyHash, cursor: u64) {
        if !self.this_round.contains(&(cursor, key)) {
            self.next_round.insert((cursor, key));
        }
    }

    /// Removes and returns the next cursor and key to rescan.
    pub fn pop_rescan(&mut self) -> Option<(u64, KeyHash)> {
        if self.this_round.is_empty() {
            mem::swap(&mut self.this_round, &mut self.next_round);
        }
        self.this_round.pop_first()
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        let mut messages = 0_u64;
        let mut bytes = 0_u64;
        for (key, backlog) in checker.walk(&self.keys) {
            invariant!(
                1,
                self.cursors.contains(&(backlog.cursor, *key)),
                "{backlog:?} is not indexed"
            );
            messages = messages.wrapping_add(backlog.count);
            bytes = bytes.wrapping_add(backlog.bytes);
        }
        invariant_eq!(1, self.cursors.len(), self.keys.len());
        invariant_eq!(1, self.messages, messages);
        invariant_eq!(1, self.bytes, bytes);
    }
}

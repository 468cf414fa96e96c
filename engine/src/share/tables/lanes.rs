//! The index of the *lanes*, which keep the messages that wait behind a paused, delayed or slow key.
//!
//! A lane is a sequence of *chunks* in the retry log. `spill` moves messages from the window into chunks, and `opening` turns
//! the next chunk of a key into parked messages. Only a chunk has a row here, so memory and snapshots take about 50 bytes for
//! up to [`ShareSettings::chunk_bytes`](crate::share::ShareSettings::chunk_bytes) of messages.
//!
//! The messages of one key can interleave between chunks, the window and the parked messages. Their order is that of
//! their offsets.
//!
//! Invariants:
//! 1. `lanes` and `fronts` have exactly the keys that have chunks, and the totals equal their recomputed values.

use alloc::collections::{BTreeMap, BTreeSet};

use super::entry::{Chunk, KeyHash};
use crate::invariants::{Checker, invariant, invariant_eq};
use corelog_base::compact_map::CompactMap;
use corelog_base::turns::Turns;

/// The estimated memory of a lane and its index entries, without its chunks.
const LANE_BYTES: usize = 96;

/// The messages of one key that are in chunks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lane {
    /// The offset of the oldest message.
    pub first: u64,
    /// An upper bound of the offset of the newest message.
    pub last: u64,
    pub messages: u64,
}

#[derive(Debug, Default)]
pub struct Lanes {
    /// By key and the offset of their first message.
    chunks: CompactMap<(KeyHash, u64), Chunk>,
    lanes: BTreeMap<KeyHash, Lane>,
    fronts: BTreeSet<(u64, KeyHash)>,
    /// The keys that may need their next chunk. They are not logged.
    pub requests: Turns<KeyHash>,
    pub messages: u64,
    pub bytes: u64,
    pub small_chunks: usize,
    small_chunk_bytes: usize,
}

impl Lanes {
    /// A chunk below `small_chunk_bytes` counts as small.
    pub fn new(small_chunk_bytes: usize) -> Self {
        Self {
            small_chunk_bytes,
            ..Self::default()
        }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.small_chunk_bytes);
    }

    /// The number of keys that have a lane.
    pub fn len(&self) -> usize {
        self.lanes.len()
    }

    pub fn is_small(&self, chunk: &Chunk) -> bool {
        (chunk.bytes as usize) < self.small_chunk_bytes
    }

    /// The mean size of a chunk.
    pub fn chunk_bytes(&self) -> u64 {
        self.bytes / self.chunks.len().max(1) as u64
    }

    pub fn memory_bytes(&self) -> usize {
        self.len() * LANE_BYTES + self.chunks.memory_bytes() + self.requests.memory_bytes()
    }

    /// Assumes that the messages of a chunk are evenly spaced.
    pub fn messages_below(&self, offset: u64) -> u64 {
        let counts = self
            .chunks_from(Default::default())
            .map(|((_, first), chunk)| {
                let span = chunk.last + 1 - first;
                let below = offset.saturating_sub(first).min(span);
                (u128::from(chunk.count) * u128::from(below)).div_ceil(span.into()) as u64
            });
        counts.sum()
    }

    pub fn get(&self, key: KeyHash) -> Option<Lane> {
        self.lanes.get(&key).copied()
    }

    /// The lowest key above `after`.
    pub fn next_key(&self, after: KeyHash) -> Option<KeyHash> {
        let next = KeyHash(after.0.checked_add(1)?);
        self.lanes.range(next..).next().map(|(key, _)| *key)
    }

    /// The offset of the oldest message of all lanes, and its chunk.
    pub fn oldest(&self) -> Option<(u64, Chunk)> {
        let &(first, key) = self.fronts.first()?;
        Some((first, self.chunk(key, first)?))
    }

    /// The keys that have a message below `offset`.
    pub fn keys_below(&self, offset: u64) -> impl Iterator<Item = KeyHash> {
        let fronts = self.fronts.range(..(offset, KeyHash::default()));
        fronts.map(|(_, key)| *key)
    }

    pub fn chunk(&self, key: KeyHash, first: u64) -> Option<Chunk> {
        self.chunks.get((key, first))
    }

    /// The chunks at or after a key and an offset, in that order.
    pub fn chunks_from(
        &self,
        position: (KeyHash, u64),
    ) -> impl Iterator<Item = ((KeyHash, u64), Chunk)> {
        self.chunks.iter_from(position)
    }

    /// The chunks of `key`, with their first offsets.
    pub fn chunks_of(&self, key: KeyHash) -> impl Iterator<Item = (u64, Chunk)> {
        self.chunks_from((key, 0))
            .map_while(move |((found, first), chunk)| (found == key).then_some((first, chunk)))
    }

    /// Adds, replaces or removes the chunk of `key` that starts at the offset `first`.
    pub fn set(&mut self, key: KeyHash, first: u64, chunk: Option<Chunk>) {
        let mut lane = self.lanes.remove(&key).unwrap_or_default();
        self.fronts.remove(&(lane.first, key));
        if let Some(old) = self.chunks.remove((key, first)) {
            lane.messages -= u64::from(old.count);
            self.messages -= u64::from(old.count);
            self.bytes -= u64::from(old.bytes);
            self.small_chunks -= usize::from(self.is_small(&old));
        }
        if let Some(new) = chunk {
            self.chunks.insert((key, first), new);
            lane.last = lane.last.max(new.last);
            lane.messages += u64::from(new.count);
            self.messages += u64::from(new.count);
            self.bytes += u64::from(new.bytes);
            self.small_chunks += usize::from(self.is_small(&new));
        }
        let front = self.chunks_of(key).next();
        if let Some((first, _)) = front {
            self.lanes.insert(key, Lane { first, ..lane });
            self.fronts.insert((first, key));
        } else {
            self.requests.remove(key);
        }
    }

    pub fn check_invariants(&self, checker: &mut Checker) {
        self.chunks.check_invariants(checker);
        let mut messages = 0;
        let mut bytes = 0;
        for ((key, first), chunk) in self.chunks_from(Default::default()) {
            let is_covered = self
                .get(key)
                .is_some_and(|lane| lane.first <= first && chunk.last <= lane.last);
            invariant!(1, is_covered, "no lane covers {chunk:?}");
            messages += u64::from(chunk.count);
            bytes += u64::from(chunk.bytes);
        }
        invariant_eq!(1, self.fronts.len(), self.lanes.len());
        invariant_eq!(1, self.messages, messages);
        invariant_eq!(1, self.bytes, bytes);
    }
}

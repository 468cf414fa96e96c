//! Reads ahead of a frontier that lacks room, to learn whether making room would help. A backlog of a few keys that are all being
//! delivered then stays in the source, and is not copied into lanes.

use alloc::collections::BTreeMap;
use core::mem::replace;

use crate::share::ShareContext;
use crate::share::source::{Lookup, SourceCache};
use crate::share::state::State;
use crate::share::tables::entry::KeyHash;
use crate::time::Monotonic;

/// With more unread keys than this, some of them are assumed to be idle.
const KEYS_MAX: usize = 256;

/// A finding holds for this many milliseconds, so that a backlog that is being copied is not also searched.
const FINDING_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub struct Scout {
    /// The next offset to examine.
    pub cursor: u64,
    /// The last examined offset of each key, unless the frontier has passed it.
    keys: BTreeMap<KeyHash, u64>,
    found_until: Monotonic,
}

impl Scout {
    /// Whether an unread message has a key that is idle or stopped. If not, the search continues once the cursor is buffered.
    pub fn finds_key(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        cx: &ShareContext,
    ) -> bool {
        let (now, frontier) = (cx.now.monotonic, state.progress.frontier);
        if now < self.found_until {
            return true;
        }
        self.cursor = self.cursor.max(frontier);
        self.keys.retain(|_, last| *last >= frontier);
        state.begin_work(cx);
        while self.keys.len() <= KEYS_MAX && state.has_budget() {
            match source.lookup(self.cursor) {
                Lookup::Batch(batch) => {
                    for (offset, record) in batch.records(replace(&mut self.cursor, batch.end())) {
                        state.spend(32 + record.key.map_or(0, <[u8]>::len));
                        self.keys.insert(state.key_hash(record.key, cx), offset);
                        if self.keys.len() > KEYS_MAX || !state.has_budget() {
                            self.cursor = offset + 1;
                            break;
                        }
                    }
                }
                Lookup::Gap(end) | Lookup::Deleted(end) => self.cursor = end,
                Lookup::Uncached => break,
            }
        }
        let is_found =
            |(&key, &last)| state.oldest_of(key).is_none() || state.is_stopped(key, last);
        if self.keys.len() > KEYS_MAX || self.keys.iter().any(is_found) {
            self.found_until = now.plus_ms(FINDING_MS);
        }
        now < self.found_until
    }
}

//! Moves messages between the window and the backlogs of their keys.
//!
//! A *pass* reads the source from the cursor of one key until that key has enough messages in the
//! window. It also serves every other key whose cursor it crosses.
//!
//! Invariant 1: a pass admits a message only if it has seen every offset since the cursor of its key.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use corelog_batch::RecordRef;

use super::Budget;
use super::admission::{extend_backlog, key_has_capacity, key_hash, pending_run, window_capacity};
use super::delays::{self, Delayed};
use super::entry::{Backlog, Entry, KeyHash};
use super::source_batch::SourceBatch;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::limits::COPY_BYTES_MAX;
use crate::share::ShareContext;

/// A pass ends after this many transitions, so that a sparse key does not delay the others.
const PASS_STEPS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Rescan {
    pass: Option<Pass>,
}

#[derive(Debug)]
struct Pass {
    key: KeyHash,
    start: u64,
    position: u64,
    steps: usize,
    /// The keys of which the pass has left a message behind.
    excluded: BTreeSet<KeyHash>,
    /// The backlogs to log at the end of the transition.
    changed: BTreeMap<KeyHash, Backlog>,
    /// The size of the delayed message at `position`, if the pass waits for room to copy it.
    awaited_bytes: Option<usize>,
}

impl Rescan {
    /// The next source offset to read.
    pub fn position(&self) -> Option<u64> {
        self.pass.as_ref().map(|pass| pass.position)
    }

    /// Moves the pending messages of a blocked key from the window to its backlog.
    pub fn evict(&mut self, key: KeyHash, state: &mut State) {
        let offsets = Vec::from_iter(state.window.queue(key));
        if key == KeyHash::PARTITION || offsets.is_empty() {
            return;
        }
        let mut backlog = state.backlogs.get(key);
        for offset in offsets {
            if let Some((_, run)) = state.window.find(offset) {
                backlog = Some(extend_backlog(backlog, offset, run));
            }
            state.write(Entry::RunRemoved(offset, 1));
        }
        state.write(Entry::Backlog(key, backlog));
        self.exclude(key);
    }

    /// Must be called when a cursor moves outside of a pass, which may have ignored messages of that key
    /// after the new cursor (invariant 1).
    pub fn exclude(&mut self, key: KeyHash) {
        if let Some(pass) = &mut self.pass {
            pass.excluded.insert(key);
        }
    }

    /// Performs one transition, and returns whether there was work to do.
    pub fn advance(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        budget: &mut Budget,
        cx: &mut ShareContext,
    ) -> bool {
        if window_capacity(state, cx) == 0 {
            return false;
        }
        // Expiry comes first, because a pass cannot tell deleted messages from compacted ones.
        let oldest = state.backlogs.oldest();
        if oldest.is_some_and(|(_, backlog)| backlog.cursor < source.log_start)
            && cx.is_source_compacted()
        {
            return false;
        }
        if self.pass.is_none() {
            let Some((cursor, key)) = state.backlogs.pop_rescan() else {
                return false;
            };
            budget.spend_row(0);
            // A key without capacity has another message, whose settlement requests the rescan again.
            self.pass = key_has_capacity(state, key, cursor, cx).then(|| Pass {
                key,
                start: cursor,
                position: cursor,
                steps: 0,
                excluded: BTreeSet::new(),
                changed: BTreeMap::new(),
                awaited_bytes: None,
            });
        }
        let Some(pass) = &mut self.pass else {
            return true;
        };
        if let Some(bytes) = pass.awaited_bytes
            && !has_room_for_copy(bytes, state, cx)
        {
            return false;
        }
        pass.awaited_bytes = None;
        pass.position = pass.position.max(source.log_start);
        if pass.position < state.progress.frontier && source.needs_read(pass.position) {
            return false;
        }
        budget.spend_row(0);
        pass.scan(state, source, budget, cx);
        if pass.end_step(state, cx) {
            self.pass = None;
        }
        state.end_transition(cx);
        true
    }
}

impl Pass {
    fn scan(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        budget: &mut Budget,
        cx: &ShareContext,
    ) {
        let frontier = state.progress.frontier;
        let mut records_left = cx.settings.scan_records;
        while self.position < frontier {
            let end = match source.lookup(self.position) {
                Lookup::Batch(batch) => {
                    for (offset, record) in batch.records(self.position) {
                        self.position = offset.min(frontier);
                        let is_useless = self.excluded.len() >= state.backlogs.len()
                            && self.excluded.contains(&self.key);
                        if offset >= frontier || records_left == 0 || is_useless {
                            return;
                        }
                        records_left -= 1;
                        budget.spend_row(record.key.map_or(0, <[u8]>::len));
                        self.visit(&record, batch, state, budget, cx);
                        if self.awaited_bytes.is_some() {
                            return;
                        }
                    }
                    batch.end()
                }
                Lookup::Gap(end) | Lookup::Deleted(end) => end,
                Lookup::Uncached => return,
            };
            self.position = end.min(frontier);
        }
    }

    /// The backlog of `key`, if the pass serves it (invariant 1).
    fn backlog(&self, key: KeyHash, state: &State) -> Option<Backlog> {
        let backlog = self
            .changed
            .get(&key)
            .copied()
            .or_else(|| state.backlogs.get(key))?;
        let is_covered = (self.start..=self.position).contains(&backlog.cursor);
        (is_covered && !self.excluded.contains(&key)).then_some(backlog)
    }

    /// Examines the record at `position`.
    fn visit(
        &mut self,
        record: &RecordRef,
        batch: &SourceBatch,
        state: &mut State,
        budget: &mut Budget,
        cx: &ShareContext,
    ) {
        let offset = self.position;
        let key = key_hash(record.key, cx);
        let run = pending_run(key, record, batch);
        let Some(mut backlog) = self
            .backlog(key, state)
            .filter(|backlog| offset <= backlog.last)
        else {
            return;
        };
        backlog.timestamp_ms = run.timestamp_ms;
        if state.parked.get(offset).is_some() {
            backlog.cursor = offset + 1;
        } else if window_capacity(state, cx) > 0 && key_has_capacity(state, key, offset, cx) {
            backlog.cursor = offset + 1;
            backlog.count = backlog.count.saturating_sub(1);
            backlog.bytes = backlog.bytes.saturating_sub(run.bytes());
            let delayed = Delayed::find(batch, offset, cx);
            if let Some(delayed) = delayed.filter(|delayed| delayed.bytes() <= COPY_BYTES_MAX) {
                if !has_room_for_copy(delayed.bytes(), state, cx) {
                    self.awaited_bytes = Some(delayed.bytes());
                    return;
                }
                budget.spend(delayed.bytes());
                delayed.park(key, state);
                delays::list_blocker(backlog.last, key, record.key, state, cx);
            } else {
                state.write(Entry::Run(offset, run));
            }
        } else {
            self.excluded.insert(key);
            // Logging the backlog of the pass's own key requests its next rescan.
            if backlog.cursor == offset && key != self.key {
                return;
            }
            backlog.cursor = offset;
            backlog.first = Some(offset);
        }
        self.changed.insert(key, backlog);
    }

    /// Logs the new cursors, and returns whether the pass is complete.
    fn end_step(&mut self, state: &mut State, cx: &ShareContext) -> bool {
        if let Some(mut backlog) = self.backlog(self.key, state) {
            let is_at_frontier = self.position >= state.progress.frontier;
            backlog.cursor = if is_at_frontier {
                // Nothing is left to scan, so the backlog ends.
                backlog.last.saturating_add(1)
            } else {
                self.position
            };
            self.changed.insert(self.key, backlog);
        }
        while let Some((key, backlog)) = self.changed.pop_first() {
            let missing = write_backlog(state, key, backlog);
            if backlog.is_truncated {
                state.count_expired(missing);
            } else {
                state.count_missing(missing, cx);
            }
        }
        self.steps += 1;
        self.steps >= PASS_STEPS_MAX || self.backlog(self.key, state).is_none()
    }
}

/// The limit of parked messages does not apply, because a backlog counts toward it and ends only through such copies.
fn has_room_for_copy(bytes: usize, state: &mut State, cx: &ShareContext) -> bool {
    !cx.is_congested && !state.exceeds_quota(cx) && state.admits_copy(bytes, cx)
}

/// Logs a backlog whose cursor has advanced. If it has ended, returns the number of messages that were not found.
pub(super) fn write_backlog(state: &mut State, key: KeyHash, backlog: Backlog) -> u64 {
    let is_finished = backlog.cursor > backlog.last;
    state.write(Entry::Backlog(key, (!is_finished).then_some(backlog)));
    if is_finished { backlog.count } else { 0 }
}

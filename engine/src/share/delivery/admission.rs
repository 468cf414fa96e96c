//! Advances the frontier: each new source message enters the window, or is stored until its delivery time.

use core::mem::take;

use crate::share::ShareContext;
use crate::share::changes::aborted;
use crate::share::changes::draining::Draining;
use crate::share::source::{Lookup, SourceBatch, SourceCache};
use crate::share::state::State;
use crate::share::tables::entry::Admitted;
use crate::share::waiting::delays::{self, Delayed};

/// The cost of admitting a message, in bytes of the work budget.
const MESSAGE_COST: usize = 32;

/// An entry has one timestamp, from which the age of the lag is computed. It covers the batches within this many milliseconds.
const TIMESTAMP_SPAN_MS: u64 = 1_000;

/// Performs one transition, and returns whether the frontier moved.
pub fn advance(
    state: &mut State,
    source: &SourceCache,
    draining: &mut Draining,
    cx: &mut ShareContext,
) -> bool {
    let start = state.progress.frontier;
    let records_left = state
        .window_capacity(cx)
        .min(cx.settings.scan_records as u64);
    let mut step = Step {
        state,
        draining,
        records_left,
        admitted: Admitted::default(),
        admitted_bytes: 0,
    };
    while step.has_room(cx) {
        let frontier = step.state.progress.frontier;
        step.state.progress.frontier = match source.lookup(frontier) {
            Lookup::Batch(batch) => step.admit_batch(batch, frontier, cx),
            Lookup::Gap(end) => end,
            // `retention::expire` passes deleted offsets.
            Lookup::Deleted(_) | Lookup::Uncached => break,
        };
        if step.state.progress.frontier == frontier {
            break;
        }
    }
    step.write();
    aborted::note_frontier(state, cx);
    state.end_transition(cx);
    state.progress.frontier > start
}

/// Collects the messages of a transition, so that they share an entry.
struct Step<'a> {
    state: &'a mut State,
    draining: &'a mut Draining,
    records_left: u64,
    admitted: Admitted,
    admitted_bytes: usize,
}

impl Step<'_> {
    fn has_room(&self, cx: &ShareContext) -> bool {
        self.records_left > 0 && !self.state.is_full(cx) && !self.state.is_batch_full(cx)
    }

    /// Returns the new frontier.
    fn admit_batch(&mut self, batch: &SourceBatch, first: u64, cx: &ShareContext) -> u64 {
        let record_bytes = batch.record_bytes();
        let mut checked_at = self.state.journal.next_offset;
        for (offset, record) in batch.records(first) {
            // Only an entry for a delayed message or a held key brings the state closer to its limits.
            let log_offset = self.state.journal.next_offset;
            if self.records_left == 0 || (log_offset != checked_at && !self.has_room(cx)) {
                return offset;
            }
            checked_at = log_offset;
            if batch.has_delays && self.state.take_canceled(offset) {
                continue;
            }
            let key = self.state.key_hash(record.key, cx);
            delays::list_blocker(offset, key, record.key, self.state, cx);
            if !self.draining.admit(offset, key, record.key, self.state, cx) {
                return offset;
            }
            if key.is_ordered() && self.state.parked.is_tombstone(offset) {
                // A reset has kept its copy.
            } else if let Some(delayed) = Delayed::find(batch, offset, cx) {
                if !delayed.store(key, self.state, cx) {
                    return offset;
                }
            } else {
                let timestamp_ms = record.timestamp_ms(&batch.header).max(0) as u64;
                let is_far = timestamp_ms.abs_diff(self.admitted.timestamp_ms) >= TIMESTAMP_SPAN_MS;
                if self.admitted.keys.is_empty() || (offset == first && is_far) {
                    self.write();
                    self.admitted.timestamp_ms = timestamp_ms;
                }
                self.admitted.push(offset, key);
                self.admitted_bytes += record_bytes;
            }
            self.records_left -= 1;
            self.state
                .spend(MESSAGE_COST + record.key.map_or(0, <[u8]>::len));
        }
        batch.end()
    }

    fn write(&mut self) {
        let mut admitted = take(&mut self.admitted);
        if let Some(bytes) = take(&mut self.admitted_bytes).checked_div(admitted.keys.len()) {
            admitted.bytes = bytes as u32;
            self.state.write(admitted.into_entry());
        }
    }
}

//! Drops the copies of aborted records once a group has changed from `read_uncommitted` to `read_committed`.
//!
//! A copy does not tell its transaction, and a redrive can bring back a dead letter at any time. So each copy from below the
//! frontier of that change is checked against the source when it is loaded: retries, delayed and waiting messages and redrives
//! alike. A copy whose record the source has already removed counts as committed.
//!
//! Invariant 1: under `read_committed`, no copy is leased while its record is in an open or aborted transaction of the source.

use crate::metadata::FeatureLevel;
use crate::share::ShareContext;
use crate::share::source::{Buffers, Lookup};
use crate::share::state::State;
use crate::share::tables::entry::Entry;

/// Records how far the group has read under `read_uncommitted`.
pub fn note_frontier(state: &mut State, cx: &ShareContext) {
    let progress = &mut state.progress;
    if cx.policy.isolation.is_uncommitted() && cx.image.feature_level() >= FeatureLevel::V0_3 {
        progress.uncommitted_end = progress.uncommitted_end.max(Some(progress.frontier));
    }
}

/// Checks the buffered copies as far as the source is buffered. Must precede each lease.
pub fn screen(state: &mut State, buffers: &mut Buffers, cx: &mut ShareContext) {
    buffers.doubted = None;
    if cx.policy.isolation.is_uncommitted() {
        // The group may have read nothing since the feature level was raised.
        note_frontier(state, cx);
        return buffers.copies.doubt_below(0);
    }
    let Buffers { source, copies, .. } = buffers;
    copies.doubt_below(state.progress.uncommitted_end.unwrap_or(0));
    state.begin_work(cx);
    let mut from = (0, 0);
    while let Some((offset, log_offset)) = copies.next_doubted(from)
        && state.has_budget()
    {
        from = (offset, log_offset + 1);
        // The copy may be part of a chunk or of a dead letter, or a worker may still hold its message.
        let Some(row) = state.parked.get(offset).filter(|row| {
            row.reason.has_copy()
                && row.copy.log_offset == log_offset
                && state.window.get(offset).is_none()
        }) else {
            continue;
        };
        // While the transaction is open, the read waits for its end.
        if matches!(source.lookup(offset), Lookup::Uncached) {
            buffers.doubted = Some(offset);
            return;
        }
        if source.is_aborted(offset) {
            copies.take(row.copy);
            state.progress.totals.count_skipped(1);
            state.write(Entry::Unparked(offset));
            state.end_transition(cx);
            // The next message of its key may have to be read.
            state.has_more_work = true;
        } else {
            copies.confirm(offset, row.copy);
        }
        state.spend_row(0);
    }
}

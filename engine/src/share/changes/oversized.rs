//! Retries messages that are too large to be copied into the retry log.
//!
//! The copy of such a message has only its id and its history. When it is the next due message, its content is read
//! from the source again.
//!
//! Invariant 1: a copy without content is never delivered.

use super::retention::pause_key;
use crate::share::ShareContext;
use crate::share::source::{Copies, Lookup, SourceCache};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, Reason};

/// Adds the buffered source content to the next due message, or counts it as lost if the source has removed it.
pub fn restore_next(
    state: &mut State,
    source: &SourceCache,
    copies: &mut Copies,
    cx: &mut ShareContext,
) {
    while let Some((offset, parked)) = copies.next_omitted(&state.parked, cx.now.wall.0) {
        if matches!(source.lookup(offset), Lookup::Uncached) {
            return;
        }
        if let Some(message) = source.message(offset) {
            copies.restore(parked.copy, message);
        } else {
            copies.take(parked.copy);
            if source.is_aborted(offset) {
                state.progress.totals.count_skipped(1);
            } else {
                state.count_expired(1);
            }
            if offset < source.log_start {
                pause_key(parked.key, offset, parked.timestamp_ms, state, cx);
            }
            if state.parked.reason(offset) != Some(Reason::Lost) {
                state.write(Entry::Unparked(offset));
            }
            state.end_transition(cx);
        }
    }
}

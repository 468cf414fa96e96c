//! Retries messages that are too large to be copied into the retry log.
//!
//! The copy of such a message has only its id and its history. When it is the next due message, its content is read
//! from the source again.
//!
//! Invariant 1: a copy without content is never delivered.

use super::copies::Copies;
use super::entry::{Entry, ParkedMessage, Reason};
use super::retention::pause_key;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::share::ShareContext;

/// The next due message, if only its content is missing.
pub(super) struct Omitted {
    pub offset: u64,
    parked: ParkedMessage,
}

pub(super) fn next_omitted(state: &State, copies: &Copies, cx: &ShareContext) -> Option<Omitted> {
    let parked = state.parked.due(cx.now.wall.0).next()?;
    let message = copies.get(parked.copy)?;
    message.history.is_content_omitted.then_some(Omitted {
        offset: message.offset.0,
        parked,
    })
}

/// Adds the buffered source content to the next due message, or counts it as lost if the source has removed it.
pub(super) fn restore_next(
    state: &mut State,
    source: &SourceCache,
    copies: &mut Copies,
    cx: &mut ShareContext,
) {
    while let Some(Omitted { offset, parked }) = next_omitted(state, copies, cx) {
        if matches!(source.lookup(offset), Lookup::Uncached) {
            return;
        }
        if let Some(message) = source.message(offset) {
            copies.restore(parked.copy, message);
        } else {
            copies.take(parked.copy);
            state.count_expired(1);
            if offset < source.log_start {
                let offsets = offset..offset + 1;
                pause_key(parked.key, offsets, parked.timestamp_ms, state, cx);
            }
            if state
                .parked
                .get(offset)
                .is_some_and(|row| row.reason != Reason::Lost)
            {
                state.write(Entry::Unparked(offset));
            }
            state.end_transition(cx);
        }
    }
}

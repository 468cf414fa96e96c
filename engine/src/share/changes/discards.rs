//! Tells what has become of dead letters, and discards those that are open.

use alloc::vec::Vec;

use super::admin::{is_paused, is_redrivable};
use crate::share::state::State;
use crate::share::tables::entry::Entry;
use crate::share::{DeadLetterRef, DeadLetterState, Redrives, ShareContext, SubscriptionKind};

pub fn describe(
    dead_letter: &DeadLetterRef,
    redrives: &Redrives,

    state: &State,
    cx: &ShareContext,
) -> DeadLetterState {
    if let Some(closed) = redrives.closure_of(dead_letter.sequence) {
        return closed;
    }
    let offset = dead_letter.message.offset.0;

    if cx.subscription.kind == SubscriptionKind::Consumer
        || is_redrivable(&dead_letter.message, state, cx)
    {
        return DeadLetterState::Waiting;
    }
    // A skip leaves no record of its own. It is the only way past a dead letter that has paused its key.
    let progress = &state.progress;
    let has_paused = cx.policy.pauses_after_last_attempt && Some(offset) > progress.last_unpaused;
    let is_passed = offset < progress.frontier && !state.has_row(offset);
    if has_paused && is_passed && progress.totals.skipped > 0 {
        DeadLetterState::Skipped
    } else {
        DeadLetterState::Obsolete
    }
}

/// Closes the open dead letters, and resumes the keys that they pause. Returns their previous states, and `None` for one that stays
/// open because there is no room for its mark.
pub fn discard(
    dead_letters: &[DeadLetterRef],
    redrives: &mut Redrives,

    state: &mut State,
    cx: &mut ShareContext,
) -> Vec<Option<DeadLetterState>> {
    let discard = |dead_letter: &DeadLetterRef| {
        let previous = describe(dead_letter, redrives, state, cx);
        if !previous.is_open() {
            return Some(previous);
        }
        let entry = redrives.close(dead_letter.sequence, true)?;
        state.write(Entry::Redrive(entry));
        let totals = &mut state.progress.totals;
        totals.discarded = Some(totals.discarded.unwrap_or(0).saturating_add(1));
        let offset = dead_letter.message.offset.0;
        state.progress.totals.record_skip(offset + 1);
        if is_paused(offset, state) {
            state.write(Entry::Unparked(offset));
        }
        state.end_transition(cx);
        Some(previous)
    };
    dead_letters.iter().map(discard).collect()
}

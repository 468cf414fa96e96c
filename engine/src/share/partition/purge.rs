//! Removes the messages that DeleteRecords has deleted, unless a worker has already received them.
//!
//! Invariant 1: nothing is leased from the transition that records a purge until all of its messages are removed, also
//! under a new leader.

use super::Budget;
use super::entry::{Entry, KeyHash, Phase, Reason};
use super::state::{PurgeCursor, State};
use crate::mutations::{Rule, holds};
use crate::producer::Voids;
use crate::share::{ShareContext, SubscriptionKind};

/// Records that the messages below `end` are deleted. The operator has asked for that, so they are not a gap.
pub(super) fn start(end: u64, voids: &Voids, state: &mut State, cx: &ShareContext) {
    if cx.subscription.kind == SubscriptionKind::Share && holds(Rule::PurgeApplied) {
        if state.progress.frontier < end {
            state.expire_unread(end, voids);
        }
        // The group may have noticed the deletion before this request.
        state.progress.gap.take_if(|gap| gap.end <= end);
        state.progress.purged_below = state.progress.purged_below.max(end);
        state.restart_purge();
    }
    // A deposed leader cannot commit this entry, so it never reports success.
    state.write(Entry::Progress(state.progress.clone()));
}

/// Removes the next deleted messages.
pub(super) fn advance(state: &mut State, budget: &mut Budget, cx: &mut ShareContext) {
    while state.progress.is_purging && !budget.is_spent() {
        match step(state) {
            Some(cursor) => state.purge_cursor = cursor,
            None => state.progress.is_purging = false,
        }
        budget.spend_row(0);
        state.end_transition(cx);
    }
}

/// Examines one row, and returns the position of the next.
fn step(state: &mut State) -> Option<PurgeCursor> {
    let end = state.progress.purged_below;
    match state.purge_cursor {
        PurgeCursor::Window(offset) => {
            let next = state.window.next(offset).filter(|(first, _)| *first < end);
            let Some((first, run)) = next else {
                return Some(PurgeCursor::Parked(0));
            };
            let run_end = run.end(first).min(end);
            if matches!(run.phase, Phase::Pending) {
                state.expire(first..run_end);
                state.write(Entry::RunRemoved(first, (run_end - first) as u32));
            }
            Some(PurgeCursor::Window(run_end))
        }
        PurgeCursor::Parked(offset) => {
            let next = state
                .parked
                .next(offset)
                .filter(|(offset, _)| *offset < end);
            let Some((offset, parked)) = next else {
                return Some(PurgeCursor::Lanes(KeyHash::default(), 0));
            };
            let is_leased = state.window.find(offset).is_some();
            match parked.reason {
                Reason::Waiting | Reason::Delayed if !is_leased => {
                    // A tombstone that a reset has kept was counted with the offsets that the frontier has skipped.
                    if !state.parked.is_tombstone(offset)
                        || !state.expired.overlaps(&(offset..offset + 1))
                    {
                        state.expire(offset..offset + 1);
                    }
                    state.write(Entry::Unparked(offset));
                }
                Reason::Lost => {
                    let last_lost = state.parked.failure(offset).and_then(|gap| gap.last_lost);
                    // The rest of a longer gap is still a loss.
                    if last_lost.is_some_and(|last| last.0 < end) {
                        state.write(Entry::Unparked(offset));
                    }
                }
                _ => {}
            }
            Some(PurgeCursor::Parked(offset + 1))
        }
        PurgeCursor::Lanes(key, offset) => {
            let ((key, first), chunk) = state.lanes.chunks_from((key, offset)).next()?;
            if first >= end {
                return Some(PurgeCursor::Lanes(KeyHash(key.0.checked_add(1)?), 0));
            }
            if chunk.last < end {
                state.count_expired(chunk.count.into());
                state.write(Entry::Chunk(key, first, None));
            }
            Some(PurgeCursor::Lanes(key, first + 1))
        }
    }
}

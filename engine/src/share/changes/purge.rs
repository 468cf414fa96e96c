//! Removes the messages that DeleteRecords has deleted, including their retries. Dead letters and their pauses remain. A leased
//! message is removed when it comes back.
//!
//! Invariant 1: nothing is leased or redriven from the transition that records a purge until all of its messages are removed, also
//! under a new leader.

use crate::mutations::{Rule, holds};
use crate::producer::Voids;
use crate::share::state::State;
use crate::share::tables::entry::{Entry, KeyHash, Reason};
use crate::share::{LeaseId, ShareContext, SubscriptionKind};

/// The next row that a purge examines. It is not logged, so a new leader starts again.
#[derive(Clone, Copy, Debug)]
pub enum Purge {
    Window(u64),
    Parked(u64),
    Lanes(KeyHash, u64),
}

impl Purge {
    pub const START: Self = Self::Window(0);

    /// Records that the messages below `end` are deleted. The operator has asked for that, so they are not a gap.
    pub fn start(&mut self, end: u64, voids: &Voids, state: &mut State, cx: &ShareContext) {
        if cx.subscription.kind == SubscriptionKind::Share && holds(Rule::PurgeApplied) {
            if state.progress.frontier < end {
                state.expire_unread(end, voids);
            }
            let progress = &mut state.progress;
            // The group may have noticed the deletion before this request.
            progress.gap.take_if(|gap| gap.end <= end);
            progress.purged_below = progress.purged_below.max(end);
            progress.purged_after = Some(LeaseId(progress.last_lease));
            progress.is_purging = true;
            *self = Self::START;
        }
        state.write_progress();
    }

    /// Removes the next deleted messages.
    pub fn advance(&mut self, state: &mut State, cx: &mut ShareContext) {
        state.begin_work(cx);
        while state.progress.is_purging && state.has_budget() {
            match self.step(state) {
                Some(next) => *self = next,
                None => state.progress.is_purging = false,
            }
            state.spend_row(0);
            state.end_transition(cx);
        }
    }

    /// Examines one row, and returns the position of the next.
    fn step(self, state: &mut State) -> Option<Self> {
        let end = state.progress.purged_below;
        match self {
            Self::Window(offset) => {
                let Some((offset, _)) = state
                    .window
                    .rows_from(offset)
                    .next()
                    .filter(|row| row.0 < end)
                else {
                    return Some(Self::Parked(0));
                };
                if state.window.is_pending(offset) {
                    state.write_purged(offset);
                }
                Some(Self::Window(offset + 1))
            }
            Self::Parked(offset) => {
                let Some((offset, parked)) = state
                    .parked
                    .rows_from(offset)
                    .next()
                    .filter(|row| row.0 < end)
                else {
                    return Some(Self::Lanes(KeyHash::default(), 0));
                };
                let last_lost = || state.parked.failure(offset)?.last_lost;
                // The rest of a longer gap is still a loss.
                let is_purged_gap =
                    parked.reason == Reason::Lost && last_lost().is_some_and(|last| last.0 < end);
                // A tombstone that a reset has kept was counted with the offsets that the frontier has skipped.
                let is_counted = state.parked.is_tombstone(offset)
                    && state.expired.overlaps(&(offset..offset + 1));
                if state.window.get(offset).is_some() {
                    // It is leased, or has just failed.
                } else if is_purged_gap || is_counted {
                    state.write(Entry::Unparked(offset));
                } else if parked.reason.has_copy() {
                    state.write_purged(offset);
                }
                Some(Self::Parked(offset + 1))
            }
            Self::Lanes(key, offset) => {
                let ((key, first), chunk) = state.lanes.chunks_from((key, offset)).next()?;
                if first >= end {
                    return Some(Self::Lanes(KeyHash(key.0.checked_add(1)?), 0));
                }
                if chunk.last < end {
                    state.count_expired(chunk.count.into());
                    state.write(Entry::Chunk(key, first, None));
                }
                Some(Self::Lanes(key, first + 1))
            }
        }
    }
}

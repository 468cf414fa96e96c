//! Applies a change of `corelog.order` to the unfinished messages.
//!
//! Each row has the [`KeyHash`] of the partition's own order, `Progress::order`. Once the topic has another, the partition grants no
//! lease until the current ones have ended. It then *rekeys* every row in offset order, for which it reads the messages again.
//!
//! The change is deferred while a row cannot be rekeyed: a chunk or a held key stands for several messages, a paused or lost
//! message has no content, and only an ordered key can keep a tombstone across a reset. Only an ordered partition has such rows.
//!
//! Invariants:
//! 1. Every lease is granted under the order of all rows, and none is outstanding when that order changes.
//! 2. While rows are being rekeyed, also under a new leader, nothing derives a new row from the key of an old one.
//! 3. An unordered partition leases nothing once its topic is ordered. A deferred change to `partition` stops the frontier.

use alloc::vec::Vec;
use core::iter::successors;

use super::Budget;
use super::admission::key_hash;
use super::buffers::capacity_bytes;
use super::copies::{Copies, within};
use super::delays;
use super::entry::{CopyRef, Entry, KeyHash, Order, ParkedMessage, Reason, Run};
use super::failures::listed_key;
use super::losses::Losses;
use super::retention::{give_up, pause_partition};
use super::settlement::prefix;
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::mutations::{Rule, holds};
use crate::share::{FailedAttempt, LISTED_ERROR_BYTES_MAX, PausedKey, ShareContext};

/// The most copies that are read together.
const COPIES_MAX: usize = 256;

/// How far a partition is from the order of its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderStage {
    /// It has that order.
    Current,
    /// It delivers in its previous order, because some rows cannot be rekeyed.
    Deferred,
    /// It waits for its leases to end.
    AwaitingLeases,
    Rekeying,
}

impl OrderStage {
    pub fn of(state: &State, cx: &ShareContext) -> Self {
        let parked = &state.parked;
        if state.progress.is_rekeying {
            Self::Rekeying
        } else if state.progress.order == Order::from(cx.policy.contract) {
            Self::Current
        } else if state.lanes.len() > 0
            || state.held_keys.len() > 0
            || parked.count(Reason::Paused) + parked.count(Reason::Lost) > 0
            || parked.has_tombstones()
        {
            Self::Deferred
        } else {
            Self::AwaitingLeases
        }
    }

    pub fn withholds_leases(self) -> bool {
        matches!(self, Self::AwaitingLeases | Self::Rekeying)
    }
}

/// Whether new messages must wait, because the partition's order is weaker than that of its topic (invariant 3).
pub(super) fn stops_frontier(state: &State, cx: &ShareContext) -> bool {
    // The tombstones that a reset has kept defer the change until the frontier has passed them.
    state.has_weaker_order(cx) && !state.needs_frontier()
}

/// Whether the last lease of the previous order has ended, so that the rows can be rekeyed.
pub(super) fn is_due(state: &State, cx: &ShareContext) -> bool {
    OrderStage::of(state, cx) == OrderStage::AwaitingLeases && state.window.counts().leased == 0
}

#[derive(Debug, Default)]
pub(super) struct Rekeying {
    /// The next offset. It is not logged, so a new leader starts again.
    cursor: u64,
    /// Set while the message at the cursor must be read from the source.
    awaits_source: bool,
}

impl Rekeying {
    /// The source offset whose content is needed next.
    pub fn position(&self, state: &State) -> Option<u64> {
        if !state.progress.is_rekeying {
            None
        } else if self.awaits_source {
            Some(self.cursor)
        } else {
            state.window.next(self.cursor).map(|(first, _)| first)
        }
    }

    /// Adds the copies that are needed next.
    pub fn add_needs(&self, copies: &mut Vec<CopyRef>, state: &State, cx: &ShareContext) {
        if state.progress.is_rekeying {
            let parked = &state.parked;
            let rows = successors(parked.next(self.cursor), |row| parked.next(row.0 + 1));
            let rows = rows.take(COPIES_MAX).filter(|row| row.1.reason.has_copy());
            let bytes_max = capacity_bytes(state, cx) / 16;
            copies.extend(within(rows.map(|row| row.1.copy), bytes_max));
        }
    }

    /// Starts to rekey if that is due, and continues as far as the content is buffered.
    pub fn advance(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        copies: &Copies,
        losses: &mut Losses,
        budget: &mut Budget,
        cx: &mut ShareContext,
    ) {
        if is_due(state, cx) {
            state.progress.order = cx.policy.contract.into();
            state.progress.is_rekeying = holds(Rule::UnfinishedRekeyed);
            state.expired_runs.clear();
            self.cursor = 0;
        }
        self.awaits_source = false;
        while state.progress.is_rekeying && !budget.is_spent() {
            let in_window = state.window.next(self.cursor).map(|(first, _)| first);
            let in_parked = state.parked.next(self.cursor).map(|(offset, _)| offset);
            let Some(offset) = in_window.into_iter().chain(in_parked).min() else {
                state.progress.is_rekeying = false;
                return;
            };
            self.cursor = offset;
            if cx.is_congested || !self.visit(state, source, copies, losses, cx) {
                return;
            }
            self.cursor = offset + 1;
            budget.spend_row(0);
            state.end_transition(cx);
        }
    }

    /// Rekeys the message at the cursor. Returns `false` if it must be read first.
    fn visit(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        copies: &Copies,
        losses: &mut Losses,
        cx: &ShareContext,
    ) -> bool {
        let offset = self.cursor;
        let copy = match state.parked.get(offset) {
            // The previous leader has found this message lost while it rekeyed the rows.
            Some(row) if !row.reason.has_copy() => return true,
            Some(row) => match copies.get(row.copy) {
                None => return false,
                copy => copy,
            },
            None => None,
        };
        let failure = copy.and_then(|copy| copy.history.failures.last());
        let content = match copy.filter(|copy| !copy.history.is_content_omitted) {
            Some(copy) => Some(copy.key.clone()),
            None if matches!(source.lookup(offset), Lookup::Uncached) => {
                self.awaits_source = true;
                return false;
            }
            None => source.message(offset).map(|message| message.key),
        };
        // The source has removed the message, which may have had any key.
        let is_lost = content.is_none();
        if is_lost && copy.is_none() {
            // Left in the window, it could be read from a replica that still has it, and overtake messages of its key.
            let offsets = offset..offset + 1;
            give_up(offsets, KeyHash::PARTITION, state, source, losses, cx);
            return true;
        }
        let key = content.flatten();
        let hash = key_hash(key.as_deref(), state, cx);
        rekey(offset, hash, key.as_deref(), failure, state, cx);
        // `oversized` gives up the copy once it is due, but without a key that pauses nothing.
        if is_lost && !hash.is_ordered() && offset < source.log_start {
            pause_partition(offset..offset + 1, 1, state, cx);
        }
        true
    }
}

/// Writes the rows of the message at `offset` again with `hash`. `failure` is the last one that its copy records.
fn rekey(
    offset: u64,
    hash: KeyHash,
    key: Option<&[u8]>,
    failure: Option<&FailedAttempt>,
    state: &mut State,
    cx: &ShareContext,
) {
    let run = state.window.find(offset).map(|(_, run)| Run {
        key: hash,
        ..run.with(1, run.phase.clone())
    });
    let parked = state.parked.get(offset);
    // A row that is only overwritten would keep its place in the queues of its old key.
    if run.is_some() {
        state.write(Entry::RunRemoved(offset, 1));
    }
    if parked.is_some() {
        state.write(Entry::Unparked(offset));
    }
    delays::list_blocker(offset, hash, key, state, cx);
    if let Some(row) = parked {
        state.write(Entry::ParkedRow(offset, ParkedMessage { key: hash, ..row }));
    }
    if let Some(failure) = failure
        && hash.is_ordered()
    {
        state.write(Entry::LastFailure(PausedKey {
            attempts: failure.attempt,
            error_class: failure.class,
            error: prefix(&failure.error, LISTED_ERROR_BYTES_MAX).into(),
            ..PausedKey::new(key.map(listed_key), offset, failure.at_ms)
        }));
    }
    if let Some(run) = run {
        state.write(Entry::Run(offset, run));
    }
}

//! Applies new settings to the unfinished messages, in a pass over their rows in offset order.
//!
//! Each row has the [`KeyHash`] of the partition's own order, `Progress::order`. Once the group has another, a pass *rekeys* every
//! row, for which it reads the messages again. A leased message keeps its lease, and holds back its new key.
//!
//! That is deferred while a row cannot be rekeyed: a chunk or a held key stands for several messages, a paused or lost message has
//! no content, and only an ordered key can keep a tombstone across a reset. The service refuses the change if it sees such rows.
//!
//! Another pass applies the retry settings to the messages that wait for a retry, and resumes paused keys if the topic no longer pauses.
//!
//! Invariants:
//! 1. Every lease is granted under the order of all rows, and no run is outstanding when that order changes.
//! 2. While rows are being rekeyed, also under a new leader, nothing derives a new row from the key of an old one.
//! 3. An unordered partition leases nothing once its group is ordered. A deferred change to `partition` stops the frontier.

use alloc::vec::Vec;

use super::retention::{give_up, pause_partition};
use crate::mutations::{Rule, holds};
use crate::share::failures::retries;
use crate::share::source::{Buffers, Lookup, capacity_bytes, within};
use crate::share::state::State;
use crate::share::tables::entry::{CopyRef, Entry, KeyHash, Order, ParkedMessage, Reason, Row};
use crate::share::waiting::delays;
use crate::share::{LeaseId, ShareContext};

/// The most copies that are read together.
const COPIES_MAX: usize = 256;

/// How far a partition is from the order of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderStage {
    /// It has that order.
    Current,
    /// It delivers in its previous order, because some rows cannot be rekeyed.
    Deferred,
    /// It waits until no worker holds a run, whose messages would no longer be settled in order.
    AwaitingRuns,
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
        } else if state.window.counts.followers > 0 {
            Self::AwaitingRuns
        } else {
            Self::Rekeying
        }
    }
}

/// Whether new messages must wait, because the partition's order is weaker than that of its group (invariant 3).
pub fn stops_frontier(state: &State, cx: &ShareContext) -> bool {
    // The tombstones that a reset has kept defer the change until the frontier has passed them.
    state.has_weaker_order(cx) && !state.needs_frontier()
}

/// Whether the next poll starts to rekey.
pub fn is_due(state: &State, cx: &ShareContext) -> bool {
    OrderStage::of(state, cx) == OrderStage::Rekeying && !state.progress.is_rekeying
}

/// The pass in progress. It is not logged, so a new leader starts again.
#[derive(Debug, Default)]
pub struct Revision {
    /// The next offset.
    cursor: u64,
    /// The [`retries::settings_hash`] that the pass applies, unless it rekeys.
    settings: Option<u32>,
    /// The source offset whose content is needed next.
    pub position: Option<u64>,
}

impl Revision {
    /// Adds the copies that are needed next.
    pub fn add_needs(&self, copies: &mut Vec<CopyRef>, state: &State, cx: &ShareContext) {
        let is_rekeying = state.progress.is_rekeying;
        if is_rekeying || self.settings.is_some() {
            let rows = state.parked.rows_from(self.cursor).take(COPIES_MAX);
            let rows = rows.filter(|(_, row)| {
                row.reason == Reason::Retry || (is_rekeying && row.reason.has_copy())
            });
            copies.extend(within(
                rows.map(|(_, row)| row.copy),
                capacity_bytes(state, cx) / 16,
            ));
        }
    }

    /// Starts a pass if one is due, and continues as far as the content is buffered.
    pub fn advance(&mut self, state: &mut State, buffers: &mut Buffers, cx: &mut ShareContext) {
        self.start_if_due(state, cx);
        state.begin_work(cx);
        self.position = None;
        while (state.progress.is_rekeying || self.settings.is_some()) && state.has_budget() {
            let is_rekeying = state.progress.is_rekeying;
            let in_window = state
                .window
                .rows_from(self.cursor)
                .next()
                .filter(|_| is_rekeying)
                .map(|row| row.0);
            let in_parked = state.parked.rows_from(self.cursor).next().map(|row| row.0);
            let Some(offset) = in_window.into_iter().chain(in_parked).min() else {
                state.progress.is_rekeying = false;
                state.progress.retry_settings =
                    self.settings.take().or(state.progress.retry_settings);
                // The other kind of pass may be due now.
                state.has_more_work = true;
                return;
            };
            self.cursor = offset;
            let is_done = !cx.is_congested()
                && if is_rekeying {
                    self.rekey(state, buffers, cx)
                } else {
                    retries::revise(offset, state, &mut buffers.copies, cx)
                };
            if !is_done {
                return;
            }
            self.cursor = offset + 1;
            state.spend_row(0);
            state.end_transition(cx);
        }
    }

    fn start_if_due(&mut self, state: &mut State, cx: &ShareContext) {
        if is_due(state, cx) {
            let progress = &mut state.progress;
            progress.order = cx.policy.contract.into();
            progress.is_rekeying = holds(Rule::UnfinishedRekeyed);
            progress.reordered_after = Some(LeaseId(progress.last_lease));
            state.expired_runs.clear();
            *self = Self::default();
        }
        let settings = Some(retries::settings_hash(cx));
        let has_retries =
            state.parked.count(Reason::Retry) > 0 && state.progress.retry_settings != settings;
        let has_pauses =
            state.parked.count(Reason::Paused) > 0 && !cx.policy.pauses_after_last_attempt;
        if (has_retries || has_pauses || self.settings.is_some())
            && self.settings != settings
            && !state.progress.is_rekeying
        {
            // The rows have mixed settings until the pass ends.
            state.progress.retry_settings = None;
            *self = Self {
                settings,
                ..Self::default()
            };
        }
    }

    /// Rekeys the message at the cursor. Returns `false` if it must be read first.
    fn rekey(&mut self, state: &mut State, buffers: &Buffers, cx: &ShareContext) -> bool {
        let Buffers { source, copies, .. } = buffers;
        let offset = self.cursor;
        let parked = state.parked.get(offset);
        let copy = match parked.map(|row| (row.reason.has_copy(), copies.get(row.copy))) {
            // The previous leader has found this message lost while it rekeyed the rows.
            Some((false, _)) => return true,
            Some((true, None)) => return false,
            copy => copy.and_then(|(_, copy)| copy),
        };
        let content = match copy.filter(|copy| !copy.history.is_content_omitted) {
            Some(copy) => Some(copy.key.clone()),
            None if matches!(source.lookup(offset), Lookup::Uncached) => {
                self.position = Some(offset);
                return false;
            }
            None => source.message(offset).map(|message| message.key),
        };
        // The source has removed the message, which may have had any key.
        let is_lost = content.is_none();
        if is_lost && state.window.leased_at(offset).is_some() {
            return false;
        } else if is_lost && copy.is_none() {
            // Left in the window, it could be read from a replica that still has it, and overtake messages of its key.
            give_up(offset, KeyHash::PARTITION, state, source, cx);
            return true;
        }
        let key = content.flatten();
        let mut hash = state.key_hash(key.as_deref(), cx);
        let is_delayed =
            |row: ParkedMessage| row.reason == Reason::Delayed && row.due_ms > cx.now.wall.0;
        if parked.is_some_and(is_delayed) && state.window.get(offset).is_none() {
            hash = delays::key_while_delayed(hash, cx);
        }
        let in_window = state
            .window
            .get(offset)
            .map(|row| Entry::Row(offset, Row { key: hash, ..row }, state.window.phase(offset)));
        let history = state.parked.history(offset);
        // The row must have left its old key before its copy does.
        if in_window.is_some() {
            state.write_removal(offset);
        }
        if parked.is_some() {
            state.write(Entry::Unparked(offset));
        }
        delays::list_blocker(offset, hash, key.as_deref(), state, cx);
        let row = parked.map(|row| Entry::ParkedRow(offset, ParkedMessage { key: hash, ..row }));
        let history = history.map(|history| Entry::History(offset, history));
        for entry in [row, history, in_window].into_iter().flatten() {
            state.write(entry);
        }
        if let Some(copy) = copy.filter(|_| hash.is_ordered()) {
            retries::list_failure(copy, key.as_deref(), state);
        }
        // `oversized` gives up the copy once it is due, but without a key that pauses nothing.
        if is_lost && !hash.is_ordered() && offset < source.log_start {
            pause_partition(offset..offset + 1, 1, state, cx);
        }
        true
    }
}

//! Follows the removal of source records, also while no worker fetches.
//!
//! The content of a leased message is only in the source and in the buffers, which a failover loses. Once the
//! source has deleted it, or compaction may remove it, the message is copied into the retry log. It is then
//! in the same state as a leased message of a lane. A new leader has empty buffers, so it reads and copies all messages whose
//! leases it has inherited.
//!
//! Invariant 1: a copy changes neither the lease nor the order of its key.

use core::ops::Range;

use super::Budget;
use super::entry::{Entry, Phase, Reason, Run};
use super::source_cache::{Lookup, SourceCache};
use super::state::State;
use crate::ids::PartitionId;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::share::message::Message;
use crate::share::{
    CallResponse, CallResult, CallToken, ShareCall, ShareContext, ShareEffect, SubscriptionKind,
};
use crate::time::Monotonic;

/// The interval between checks of the source while messages are leased, in milliseconds.
const LEASED_INTERVAL_MS: u64 = 250;

/// The interval between checks at other times, in milliseconds.
const IDLE_INTERVAL_MS: u64 = 5_000;

/// A younger lease is not copied, because most leases end sooner. In milliseconds.
const COPIED_LEASE_AGE_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct SourceWatch {
    source: PartitionId,
    checked_at: Monotonic,
    is_querying: bool,
    /// The end of the records that the group may read, as of the latest check.
    end: u64,
    /// The offsets whose leased messages remain to be copied.
    endangered: Range<u64>,
    /// The offsets at which messages of inherited leases remain to be copied.
    inherited: Range<u64>,
    /// The id of the latest inherited lease.
    last_inherited: u64,
    /// The next of those messages, if it has to be read.
    uncached: Option<u64>,
}

impl SourceWatch {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 16);

    pub fn new(source: PartitionId, now: Monotonic) -> Self {
        Self {
            source,
            checked_at: now,
            is_querying: false,
            end: 0,
            endangered: 0..0,
            inherited: 0..0,
            last_inherited: 0,
            uncached: None,
        }
    }

    /// Starts to copy the messages that earlier leaders have leased.
    pub fn inherit(&mut self, state: &State) {
        if state.window.counts().leased > 0 && holds(Rule::InheritedLeaseCopied) {
            self.inherited = 0..state.window.end();
            self.last_inherited = state.progress.last_lease;
        }
    }

    /// Whether the source had records at or after `offset` at the latest check.
    pub fn has_records_from(&self, offset: u64) -> bool {
        offset < self.end
    }

    /// The source offset whose content a copy waits for.
    pub fn position(&self) -> Option<u64> {
        self.uncached
    }

    /// Queries the log start offset if that is due, and copies the leased messages that need it.
    pub fn poll(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        budget: &mut Budget,
        cx: &mut ShareContext,
    ) {
        let idle_check = self.checked_at.plus_ms(IDLE_INTERVAL_MS);
        if cx.subscription.kind == SubscriptionKind::Share
            && !self.is_querying
            && cx.now.monotonic >= self.next_wake(state).unwrap_or(idle_check)
        {
            self.checked_at = cx.now.monotonic;
            self.is_querying = true;
            let request = ShareCall::DescribePartition;
            cx.effects
                .push(ShareEffect::Call(Self::TOKEN, self.source, request));
        }
        self.copy_leased(state, source, budget, cx);
        self.copy_inherited(state, source, budget, cx);
    }

    pub fn on_response(
        &mut self,
        result: &CallResult,
        state: &State,
        source: &mut SourceCache,
        cx: &ShareContext,
    ) {
        self.is_querying = false;
        if let Ok(CallResponse::Partition(described)) = result
            && holds(Rule::IdleExpiryCounted)
        {
            source.log_start = source.log_start.max(described.log_start_offset.0);
            self.end = match described.last_stable_offset {
                Some(stable) if !cx.policy.isolation.is_uncommitted() => stable.0,
                _ => described.high_watermark.0,
            };
        }
        if self.endangered.is_empty()
            && holds(Rule::LeasedMessageCopied)
            && let Some((first, _)) = state.window.first_unparked()
        {
            // Compaction removes records without moving the log start, so it may remove any leased message.
            self.endangered = if cx.is_source_compacted() {
                first..state.window.end()
            } else {
                first..source.log_start
            };
        }
    }

    /// When the next check is due, unless the poll of every second suffices.
    pub fn next_wake(&self, state: &State) -> Option<Monotonic> {
        let counts = state.window.counts();
        (counts.leased > 0 && counts.messages > 0 && !self.is_querying)
            .then(|| self.checked_at.plus_ms(LEASED_INTERVAL_MS))
    }

    fn copy_leased(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        budget: &mut Budget,
        cx: &mut ShareContext,
    ) {
        while !self.endangered.is_empty() && !budget.is_spent() {
            let window = &state.window;
            let cursor = self.endangered.start;
            let next = window.find(cursor).or_else(|| window.next(cursor));
            let (first, run) = match next {
                Some(next) if has_room(state, cx) => next,
                _ => {
                    self.endangered = 0..0;
                    return;
                }
            };
            let offset = first.max(cursor);
            let run = run.clone();
            self.endangered.start = run.end(first);
            budget.spend_row(0);
            if offset < self.endangered.end
                && is_worth_copying(&run, cx)
                && matches!(source.lookup(offset), Lookup::Batch(_))
            {
                self.endangered.start = offset + 1;
                if let Some(message) = source.message(offset) {
                    copy(message, run, state, budget, cx);
                }
            }
        }
    }

    fn copy_inherited(
        &mut self,
        state: &mut State,
        source: &SourceCache,
        budget: &mut Budget,
        cx: &mut ShareContext,
    ) {
        while !self.inherited.is_empty() && !budget.is_spent() {
            self.uncached = None;
            let window = &state.window;
            let cursor = self.inherited.start;
            let Some((first, run)) = window.find(cursor).or_else(|| window.next(cursor)) else {
                self.inherited = 0..0;
                return;
            };
            let offset = first.max(cursor);
            let end = run.end(first);
            let run = run.clone();
            let is_inherited =
                matches!(run.phase, Phase::Leased(lease) if lease.id.0 <= self.last_inherited);
            self.inherited.start = match source.lookup(offset) {
                _ if run.is_parked || !is_inherited => end,
                // Unlike `endangered`, this range is never computed again, so the copy resumes here once there is room.
                _ if !has_room(state, cx) => return,
                Lookup::Uncached => {
                    self.uncached = Some(offset);
                    return;
                }
                Lookup::Gap(next) | Lookup::Deleted(next) => next.min(end),
                Lookup::Batch(_) => {
                    if let Some(message) = source.message(offset) {
                        copy(message, run, state, budget, cx);
                    }
                    offset + 1
                }
            };
            budget.spend_row(0);
        }
    }
}

fn has_room(state: &State, cx: &ShareContext) -> bool {
    !cx.is_congested && !cx.is_over_quota && !state.is_full(cx)
}

/// Copies one message of a leased run into the retry log.
fn copy(message: Message, run: Run, state: &mut State, budget: &mut Budget, cx: &mut ShareContext) {
    if message.bytes() > COPY_BYTES_MAX {
        return;
    }
    let offset = message.offset.0;
    budget.spend(message.bytes());
    state.write(Entry::Parked(run.key, Reason::Waiting, 0, message));
    let copied = Run {
        count: 1,
        message_bytes: 0,
        is_parked: true,
        ..run
    };
    state.write(Entry::Run(offset, copied));
    state.end_transition(cx);
}

fn is_worth_copying(run: &Run, cx: &ShareContext) -> bool {
    let Phase::Leased(lease) = run.phase else {
        return false;
    };
    let remaining_ms = lease.deadline.ms_since(cx.now.monotonic);
    !run.is_parked && lease.total_ms.saturating_sub(remaining_ms) >= COPIED_LEASE_AGE_MS
}

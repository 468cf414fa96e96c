//! Follows the removal of source records, also while no worker fetches.
//!
//! The content of a leased message is only in the source and in the buffers, which a failover loses. Once the
//! source has deleted it, or compaction may remove it, the message is copied into the retry log. It is then
//! in the same state as a leased message of a lane. A new leader has empty buffers, so it reads and copies all messages whose
//! leases it has inherited.
//!
//! Invariant 1: a copy changes neither the lease nor the order of its key.

use alloc::collections::VecDeque;

use super::cache::{Lookup, SourceCache};
use crate::ids::PartitionId;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::share::state::Budget;
use crate::share::state::State;
use crate::share::tables::entry::{Entry, Lease, Origin, Phase, Reason, Row};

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
pub struct SourceWatch {
    source: PartitionId,
    checked_at: Monotonic,
    is_querying: bool,
    /// The end of the records that the group may read, as of the latest check.
    end: u64,
    /// The offsets of the leased messages that remain to be copied.
    endangered: VecDeque<u64>,
    /// The id of the latest inherited lease.
    last_inherited: u64,
    /// The next of those messages, if it has to be read.
    pub uncached: Option<u64>,
}

impl SourceWatch {
    pub const TOKEN: CallToken = CallToken(u64::MAX - 16);

    pub fn new(source: PartitionId, now: Monotonic) -> Self {
        Self {
            source,
            checked_at: now,
            is_querying: false,
            end: 0,
            endangered: VecDeque::new(),
            last_inherited: 0,
            uncached: None,
        }
    }

    /// Starts to copy the messages that earlier leaders have leased.
    pub fn inherit(&mut self, state: &State) {
        if holds(Rule::InheritedLeaseCopied) {
            self.endangered = state.window.leased_offsets(|_| true).into();
            self.last_inherited = state.progress.last_lease;
        }
    }

    /// Whether the source had records at or after `offset` at the latest check.
    pub fn has_records_from(&self, offset: u64) -> bool {
        offset < self.end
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
        // Compaction removes records without moving the log start, so it may remove any leased message.
        let end = if cx.is_source_compacted() {
            u64::MAX
        } else {
            source.log_start
        };
        let oldest = state.window.unparked().next();
        if self.endangered.is_empty()
            && oldest.is_some_and(|(offset, _)| offset < end)
            && holds(Rule::LeasedMessageCopied)
        {
            let age_ms = |lease: &Lease| {
                lease
                    .total_ms
                    .saturating_sub(lease.deadline.ms_since(cx.now.monotonic))
            };
            self.endangered = state
                .window
                .leased_offsets(|lease| age_ms(lease) >= COPIED_LEASE_AGE_MS)
                .into();
            self.endangered.retain(|offset| *offset < end);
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
        self.uncached = None;
        while let Some(&offset) = self.endangered.front()
            && !budget.is_spent()
        {
            if let Some((row, &lease)) = state
                .window
                .leased_at(offset)
                .filter(|(row, _)| !row.is_parked())
            {
                if cx.is_congested
                    || cx.is_over_quota
                    || state.is_full(cx)
                    || state.progress.is_rekeying
                {
                    return;
                }
                if lease.id.0 <= self.last_inherited
                    && matches!(source.lookup(offset), Lookup::Uncached)
                {
                    self.uncached = Some(offset);
                    return;
                }
                if let Some(message) = source
                    .message(offset)
                    .filter(|message| message.bytes() <= COPY_BYTES_MAX)
                {
                    budget.spend(message.bytes());
                    state.write(Entry::Parked(row.key, Reason::Waiting, 0, message));
                    let copied = Row {
                        bytes: 0,
                        origin: Origin::Parked,
                        ..row
                    };
                    state.write(Entry::Row(offset, copied, Phase::Leased(lease)));
                    state.end_transition(cx);
                }
            }
            self.endangered.pop_front();
            budget.spend_row(0);
        }
    }
}

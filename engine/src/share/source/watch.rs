//! Follows the removal of source records, also while no worker fetches.
//!
//! The content of a leased message is only in the source and in the buffers, which a failover loses. Once the
//! source has deleted it, or compaction may remove it, the message is copied into the retry log. It is then
//! in the same state as a leased message of a lane. A new leader has empty buffers, so it reads and copies all messages whose
//! leases it has inherited.
//!
//! Invariants:
//! 1. A copy changes neither the lease nor the order of its key.
//! 2. No deleted offset is given up before the source has said whether it had a message.

use alloc::collections::VecDeque;

use super::cache::{Lookup, SourceCache};
use crate::ids::Offset;
use crate::limits::COPY_BYTES_MAX;
use crate::mutations::{Rule, holds};
use crate::share::state::State;
use crate::share::tables::entry::{Entry, Origin, Phase, Reason, Row};
use crate::share::{
    CallResponse, CallResult, CallToken, ShareCall, ShareContext, SubscriptionKind,
};
use crate::time::Monotonic;

/// The interval between checks of the source while messages are leased, in milliseconds.
const LEASED_INTERVAL_MS: u64 = 250;

/// The interval between checks at other times, in milliseconds.
const IDLE_INTERVAL_MS: u64 = 5_000;

/// A younger lease is not copied, because most leases end sooner. In milliseconds.
const COPIED_LEASE_AGE_MS: u64 = 100;

#[derive(Debug, Default)]
pub struct SourceWatch {
    checked_at: Monotonic,
    is_querying: bool,
    /// Whether the source was unavailable at the latest check.
    pub is_failing: bool,
    /// [`SourceCache::voids`] covers the offsets below the first of these, and the latest query those below the second.
    voids_end: (u64, u64),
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

    /// Starts to copy the messages that earlier leaders have leased.
    pub fn inherit(&mut self, state: &State, now: Monotonic) {
        self.checked_at = now;
        if holds(Rule::InheritedLeaseCopied) {
            self.endangered = state.window.leased_offsets(|_| true).into();
            self.last_inherited = state.progress.last_lease;
        }
    }

    /// Whether the source had records at or after `offset` at the latest check.
    pub fn has_records_from(&self, offset: u64) -> bool {
        offset < self.end
    }

    /// Whether the source has deleted offsets that the group needs, and has yet to say which of them had no message.
    pub fn needs_voids(&self, state: &State, source: &SourceCache) -> bool {
        let oldest = state.window.unparked().next();
        let needed = oldest.map_or(state.progress.frontier, |(offset, _)| offset);
        needed.max(self.voids_end.0) < source.log_start
    }

    /// Queries the source if that is due, and copies the leased messages that need it.
    pub fn poll(&mut self, state: &mut State, source: &SourceCache, cx: &mut ShareContext) {
        let now = cx.now.monotonic;
        let idle_check = self.checked_at.plus_ms(IDLE_INTERVAL_MS);
        let is_due = now >= self.next_wake(state).unwrap_or(idle_check);
        let may_repeat =
            !self.is_failing || now.ms_since(self.checked_at) >= cx.settings.read_backoff_ms;
        let asks_voids = may_repeat && self.needs_voids(state, source);
        if !self.is_querying
            && (asks_voids || (is_due && cx.subscription.kind == SubscriptionKind::Share))
        {
            self.checked_at = now;
            self.is_querying = true;
            self.voids_end.1 = source.log_start;
            let request = if asks_voids {
                ShareCall::FindVoids(Offset(source.log_start))
            } else {
                ShareCall::DescribePartition
            };
            cx.call(Self::TOKEN, cx.source(), request);
        }
        self.copy_leased(state, source, cx);
    }

    pub fn on_response(
        &mut self,
        result: CallResult,
        state: &State,
        source: &mut SourceCache,
        cx: &ShareContext,
    ) {
        self.is_querying = false;
        self.is_failing = result.is_err();
        match result {
            Ok(CallResponse::Partition(described)) if holds(Rule::IdleExpiryCounted) => {
                source.log_start = source.log_start.max(described.log_start_offset.0);
                let stable = described
                    .last_stable_offset
                    .filter(|_| !cx.policy.isolation.is_uncommitted());
                self.end = stable.unwrap_or(described.high_watermark).0;
            }
            Ok(CallResponse::Voids(voids)) => {
                self.voids_end.0 = self.voids_end.1;
                source.voids = voids;
            }
            _ => {}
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
            self.endangered = state
                .window
                .leased_offsets(|lease| lease.age_ms(cx.now.monotonic) >= COPIED_LEASE_AGE_MS)
                .into();
            self.endangered.retain(|offset| *offset < end);
        }
    }

    /// When the next check is due, unless the poll of every second suffices.
    pub fn next_wake(&self, state: &State) -> Option<Monotonic> {
        let counts = &state.window.counts;
        (counts.leased > 0 && counts.messages > 0 && !self.is_querying)
            .then(|| self.checked_at.plus_ms(LEASED_INTERVAL_MS))
    }

    fn copy_leased(&mut self, state: &mut State, source: &SourceCache, cx: &mut ShareContext) {
        state.begin_work(cx);
        self.uncached = None;
        while let Some(&offset) = self.endangered.front()
            && state.has_budget()
        {
            if let Some((row, &lease)) = state
                .window
                .leased_at(offset)
                .filter(|(row, _)| !row.is_parked())
            {
                if cx.is_congested()
                    || cx.is_over_quota
                    || state.shortage.stops_copies(cx)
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
                    state.spend(message.bytes());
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
            state.spend_row(0);
        }
    }
}

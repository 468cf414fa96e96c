//! Decides whether a partition may lease and read messages, and reports why not.

use super::SharePartition;
use crate::metadata::FeatureLevel;
use crate::share::changes::admin;
use crate::share::changes::revision::{OrderStage, stops_frontier};
use crate::share::tables::entry::KeyHash;
use crate::share::{Outbox, ShareContext, Stall, SubscriptionKind};

/// Whether messages may be leased. Settlements, retries and dead letters are recorded in every state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    /// Not until the purged messages are removed, which takes a few polls.
    Purging,
    /// Not until the rows have the new order, which takes a few reads.
    Rekeying,
    /// Not until the sources of a cutover have responded.
    AwaitingSources,
    Closed(Stall),
}

impl Gate {
    /// Whether nothing is read for workers either.
    pub fn is_shut(self) -> bool {
        matches!(self, Self::Rekeying | Self::Closed(_))
    }
}

impl SharePartition {
    /// Every lease, wait and status report starts here.
    pub(super) fn gate(&self, cx: &ShareContext) -> Gate {
        let state = &self.state;
        let is_reached = |limit: u32| {
            state.dead_letters.in_last_minute(cx.now.wall.0) >= u64::from(limit.max(1))
        };
        match OrderStage::of(state, cx) {
            _ if cx.policy.is_paused => Gate::Closed(Stall::Paused),
            _ if state.progress.gap.is_some() => Gate::Closed(Stall::Gap),
            _ if cx
                .policy
                .dead_letters_per_minute_max
                .is_some_and(is_reached) =>
            {
                Gate::Closed(Stall::DeadLetterRate)
            }
            OrderStage::AwaitingRuns => Gate::Closed(Stall::OrderChange),
            OrderStage::Rekeying => Gate::Rekeying,
            _ if state.progress.is_purging => Gate::Purging,
            _ if !self.draining.allows_leases(state) => Gate::AwaitingSources,
            OrderStage::Current | OrderStage::Deferred => Gate::Open,
        }
    }

    /// Why the gate is shut, or why messages do not reach it.
    pub(super) fn stall(&self, cx: &ShareContext) -> Option<Stall> {
        let state = &self.state;
        let counts = &state.window.counts;
        // A sweep makes room in a window that has pending messages.
        let is_window_full = state.window_capacity(cx) == 0
            && counts.ready == 0
            && (counts.queued == 0 || cx.is_congested() || !state.admits_chunks(cx));
        let is_at_limit = state.is_full(cx)
            || state.awaits_quota
            || is_window_full
            || self.buffers.awaits_memory();
        let lacks_space = state.shortage.stops_reading() || state.shortage.stops_copies(cx);
        Some(match self.gate(cx) {
            Gate::Closed(stall) => stall,
            // A broker of an earlier version cannot decode this stall.
            _ if lacks_space && cx.image.feature_level() >= FeatureLevel::V0_3 => Stall::DiskSpace,
            _ if state.outage.is_ongoing() => Stall::Outage,
            _ if self.draining.stalled_by(state).is_some() && self.has_demand(cx) => {
                Stall::Draining
            }
            _ if self.outbox.is_failing() => Stall::DeadLetterTopic,
            _ if self.buffers.readers().any(|reader| reader.is_failing) => Stall::Unreadable,
            Gate::Rekeying => Stall::OrderChange,
            _ if stops_frontier(state, cx) => Stall::OrderChange,
            _ if admin::failed_head(state, KeyHash::PARTITION).is_some() => Stall::FailedMessage,
            _ if is_at_limit => Stall::StateLimit,
            _ if OrderStage::of(state, cx) == OrderStage::Deferred => Stall::OrderChange,
            _ => return None,
        })
    }

    pub(super) fn has_demand(&self, cx: &ShareContext) -> bool {
        cx.now.monotonic < self.demand_until && !self.gate(cx).is_shut()
    }

    pub(super) fn reads_source(&self, cx: &ShareContext) -> bool {
        cx.subscription.kind == SubscriptionKind::Share
            && (self.has_demand(cx) || self.looks_ahead(cx))
            && !stops_frontier(&self.state, cx)
    }

    /// Whether new messages are read although no worker fetches. That tells whether a worker would have anything to do, and
    /// stores the messages that are delayed or behind a paused key.
    fn looks_ahead(&self, cx: &ShareContext) -> bool {
        let state = &self.state;
        let counts = &state.window.counts;
        let is_undecided = counts.messages < cx.settings.ready_messages as u64
            || (counts.ready == 0 && state.has_stopped_messages());
        // A group that nobody uses any more would otherwise keep a copy of the whole topic.
        let has_room = state.lane_bytes() < cx.settings.abandoned_lane_bytes_max
            || state.parked.next_due_after(cx.now.wall.0).is_some()
            || self.has_dead_letters(cx);
        is_undecided
            && has_room
            && self.watch.has_records_from(state.progress.frontier)
            && cx.now.monotonic >= self.looks_ahead_from
            && !self.gate(cx).is_shut()
            && !state.is_full(cx)
            && state.window_capacity(cx) > 0
    }

    /// Whether a dead letter of this partition may still be within its retention.
    fn has_dead_letters(&self, cx: &ShareContext) -> bool {
        let published_at_ms = self.state.progress.dead_letter_at_ms;
        self.state.dead_letters.len() > 0
            || published_at_ms.is_some_and(|at_ms| Outbox::may_retain(at_ms, cx))
    }
}

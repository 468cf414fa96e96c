//! Runs the timer of a group, which expires member sessions and unused member ids, and starts its reviews (`retention`).
//!
//! Sessions use the monotonic clock. Offset retention must survive restarts, so it uses the wall
//! clock, in a way that lets a clock step only delay expiry. The wall time is also extrapolated
//! from startup using the monotonic clock: timestamps take the later of the two values, and ages
//! are computed from the earlier one. No offset or group expires during a grace period after
//! startup.

use alloc::string::String;
use alloc::vec::Vec;

use super::pending::Context;
use super::rebalance::Phase;
use super::retention::REVIEW_INTERVAL_MS;
use super::settings::RETRY_MS;
use super::state::Group;
use super::{GroupEffect, Settings};
use crate::metadata::Image;
use crate::time::{Monotonic, Now};

/// The clock for offset retention.
#[derive(Debug)]
pub(super) struct ExpiryClock {
    start: Now,
}

impl ExpiryClock {
    pub(super) fn new(start: Now) -> Self {
        Self { start }
    }

    /// The wall time, ignoring clock steps since startup.
    fn unstepped_ms(&self, now: Now) -> u64 {
        let elapsed_ms = now.monotonic.ms_since(self.start.monotonic);
        self.start.wall.0.saturating_add(elapsed_ms)
    }

    /// The timestamp for an event that happens at `now`.
    pub(super) fn timestamp_ms(&self, now: Now) -> u64 {
        now.wall.0.max(self.unstepped_ms(now))
    }

    /// A lower bound on the age of a timestamp, in milliseconds.
    pub(super) fn age_ms(&self, timestamp_ms: u64, now: Now) -> u64 {
        now.wall
            .0
            .min(self.unstepped_ms(now))
            .saturating_sub(timestamp_ms)
    }

    /// The remainder of the startup grace period, in milliseconds.
    pub(super) fn grace_remaining_ms(&self, settings: &Settings, now: Now) -> u64 {
        let elapsed_ms = now.monotonic.ms_since(self.start.monotonic);
        settings.expiry_grace_ms.saturating_sub(elapsed_ms)
    }
}

impl Group {
    /// Processes all expired deadlines. Runs before any request for the group is handled, so that
    /// no decision depends on a timer firing on time.
    pub(super) fn wake(&mut self, image: &Image, ctx: &mut Context<'_>) {
        self.follow_members(image, ctx);
        if let Some(group) = &mut self.incremental {
            group.wake(ctx);
            self.settle(ctx);
        }
        self.start_static_replacements(ctx);
        self.expire_members(ctx);
        self.expire_pending_members(ctx);
        self.end_join_phase_if_due(ctx);
        self.end_sync_phase_if_due(ctx);
        if self.empty_unrecorded {
            self.record_empty(ctx);
        }
        self.follow_members(image, ctx);
        self.review(image, ctx);
        self.update_next_wake(ctx);
        self.store_subscriptions(image, ctx);
    }

    /// Removes members whose sessions have expired.
    fn expire_members(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.monotonic;
        let expired: Vec<String> = self
            .members
            .iter()
            .filter(|(_, member)| !member.is_waiting() && member.session_deadline <= now)
            .map(|(id, _)| id.clone())
            .collect();
        if expired.is_empty() {
            return;
        }
        for id in &expired {
            self.remove_member(id, ctx);
            ctx.out.push(GroupEffect::MemberEvicted);
        }
        self.members_changed("a member's session timed out", ctx);
    }

    /// Removes pending members that did not rejoin with their assigned id in time.
    fn expire_pending_members(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.monotonic;
        let pending = self.pending_members.iter();
        let expired: Vec<String> = pending
            .filter(|(_, deadline)| **deadline <= now)
            .map(|(id, _)| id.clone())
            .collect();
        for id in &expired {
            self.remove_pending_member(id);
        }
        if !expired.is_empty() {
            self.try_complete_join(ctx);
        }
    }

    /// Recomputes the group's next timer deadline.
    pub(super) fn update_next_wake(&mut self, ctx: &Context<'_>) {
        let now = ctx.now.monotonic;
        let sessions = self
            .members
            .values()
            .filter(|member| !member.is_waiting())
            .map(|member| member.session_deadline);
        let mut next: Option<Monotonic> =
            sessions.chain(self.pending_members.values().copied()).min();
        let mut consider = |at: Monotonic| next = Some(next.map_or(at, |next| next.min(at)));
        if let Some(at) = self
            .incremental
            .as_ref()
            .and_then(|group| group.next_wake(self.rewrite_after))
        {
            consider(at);
        }
        if let Phase::PreparingRebalance { deadline, .. } = self.phase {
            consider(deadline);
        } else if self.may_expire() {
            // A review that is overdue has found the group busy.
            consider(
                self.next_review
                    .max(now.plus_ms(*REVIEW_INTERVAL_MS.start())),
            );
        }
        if !self.queued_replacements.is_empty() && self.records_in_flight == 0 {
            consider(self.rewrite_after);
        }
        if let Some(deadline) = self.sync_deadline {
            consider(deadline);
        }
        if self.empty_unrecorded {
            consider(now.plus_ms(RETRY_MS));
        }
        self.requested_wake = next;
    }
}

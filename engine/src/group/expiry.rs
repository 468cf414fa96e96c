//! Expires member sessions, unused member ids and the offsets of empty groups.
//!
//! Sessions use the monotonic clock. Offset retention must survive restarts, so it uses the wall
//! clock, in a way that lets a clock step only delay expiry. The wall time is also extrapolated
//! from startup using the monotonic clock: timestamps take the later of the two values, and ages
//! are computed from the earlier one. No offset or group expires during a grace period after
//! startup.

use alloc::string::String;
use alloc::vec::Vec;

use super::GroupEffect;
use super::pending::{Change, Context};
use super::rebalance::Phase;
use super::record::Key;
use super::settings::{REMOVALS_PER_APPEND_MAX, RETRY_MS};
use super::state::Group;
use super::transactions::OffsetChanges;
use crate::ids::PartitionId;
use crate::time::{Monotonic, Now};

/// Minimum and maximum interval between expiry checks, in milliseconds.
const CHECK_INTERVAL_MS: core::ops::RangeInclusive<u64> = 1_000..=3_600_000;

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
    fn grace_remaining_ms(&self, ctx: &Context<'_>) -> u64 {
        let elapsed_ms = ctx.now.monotonic.ms_since(self.start.monotonic);
        ctx.settings.expiry_grace_ms.saturating_sub(elapsed_ms)
    }
}

impl Group {
    /// Processes all expired deadlines. Runs before any request for the group is handled, so that
    /// no decision depends on a timer firing on time.
    pub(super) fn wake(&mut self, ctx: &mut Context<'_>) {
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
        self.expire_offsets(ctx);
        self.update_next_wake(ctx);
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

    /// Removes the expired offsets of an empty group, and the group itself when no offsets remain.
    fn expire_offsets(&mut self, ctx: &mut Context<'_>) {
        if self.phase != Phase::Empty
            || self
                .incremental
                .as_ref()
                .is_some_and(|group| !group.may_expire())
            || self.is_busy()
            || self.pending_offsets.is_unstable(None)
            || !self.pending_members.is_empty()
            || ctx.clock.grace_remaining_ms(ctx) > 0
        {
            return;
        }
        let expired = self.expired_offsets(ctx);
        if expired.len() == self.offsets.len() {
            let is_group_expired = self.empty_since_ms.is_none_or(|since| {
                ctx.clock.age_ms(since, ctx.now) >= ctx.settings.empty_group_retention_ms
            });
            if is_group_expired && (self.has_persisted_metadata() || !expired.is_empty()) {
                self.delete(None, ctx);
            }
        } else if !expired.is_empty() {
            let records = expired
                .iter()
                .map(|partition| Key::Offset(self.id.clone(), *partition).without_value())
                .collect();
            let change = Change::OffsetsRemoved {
                id: None,
                partitions: expired,
                changes: OffsetChanges::default(),
                results: Vec::new(),
            };
            let _retried_later = self.append(records, None, change, ctx);
        }
    }

    /// Returns the expired offsets. Unless all have expired, the result is limited to the number
    /// that one append may remove.
    fn expired_offsets(&self, ctx: &Context<'_>) -> Vec<PartitionId> {
        let is_expired = |commit_time_ms: u64| {
            let last_used_ms = commit_time_ms.max(self.empty_since_ms.unwrap_or(0));
            ctx.clock.age_ms(last_used_ms, ctx.now) >= ctx.settings.offsets_retention_ms
        };
        let mut expired: Vec<PartitionId> = self
            .offsets
            .iter()
            .filter(|(_, stored)| is_expired(stored.commit_time_ms))
            .map(|(partition, _)| *partition)
            .collect();
        if expired.len() < self.offsets.len() {
            expired.truncate(REMOVALS_PER_APPEND_MAX);
        }
        expired
    }

    /// The delay until the next expiry check of an empty group, in milliseconds.
    fn next_expiry_ms(&self, ctx: &Context<'_>) -> u64 {
        let since = self.empty_since_ms.unwrap_or(0);
        let oldest = self
            .offsets
            .values()
            .map(|stored| stored.commit_time_ms)
            .min();
        let (timestamp_ms, retention_ms) = match oldest {
            Some(commit) => (commit.max(since), ctx.settings.offsets_retention_ms),
            None => (since, ctx.settings.empty_group_retention_ms),
        };
        let remaining_ms = retention_ms.saturating_sub(ctx.clock.age_ms(timestamp_ms, ctx.now));
        let grace_ms = ctx.clock.grace_remaining_ms(ctx);
        remaining_ms
            .max(grace_ms)
            .clamp(*CHECK_INTERVAL_MS.start(), *CHECK_INTERVAL_MS.end())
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
        match self.phase {
            Phase::Empty
                if self
                    .incremental
                    .as_ref()
                    .is_some_and(|group| !group.may_expire()) => {}
            Phase::Empty => consider(now.plus_ms(self.next_expiry_ms(ctx))),
            Phase::PreparingRebalance { deadline, .. } => consider(deadline),
            Phase::CompletingRebalance | Phase::Stable => {}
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

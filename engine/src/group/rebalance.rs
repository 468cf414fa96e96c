//! The rebalance state machine of a group.
//!
//! ```text
//! Empty               -> PreparingRebalance   a member joins
//! PreparingRebalance  -> CompletingRebalance  all members joined, or the timeout expired
//! PreparingRebalance  -> Empty                no members remain
//! CompletingRebalance -> Stable               the leader's assignment is committed
//! CompletingRebalance -> PreparingRebalance   a member joins, leaves or changes
//! Stable              -> PreparingRebalance   a member joins, leaves or changes
//! ```
//!
//! Invariants:
//! 1. A generation is never reused, even after a restart, because it is reserved in the log before
//!    any member receives it. A restart between a generation's join phase and its assignment
//!    restores the previous generation with its members and assignment, and the interrupted
//!    generation is skipped.
//! 2. A member receives its assignment only after the assignment is committed to the log.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::effect::{GroupEffect, RebalanceEvent};
use super::pending::{Change, Context};
use super::record::{Key, encode_generation};
use super::settings::{GENERATION_BLOCK, RETRY_MS};
use super::state::{Group, Member};
use crate::group::request::{GroupResponse, JoinOutcome, Joined, JoinedMember};
use crate::ids::{Generation, RequestId};
use crate::rejection::Rejection;
use crate::time::Monotonic;

/// The rebalance phase of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// No members.
    Empty,
    /// Members are joining.
    PreparingRebalance {
        /// Dynamic members that have not joined by this time are removed.
        deadline: Monotonic,
        /// Set while a previously empty group waits for more members.
        initial_delay: Option<InitialDelay>,
    },
    /// The generation has started and is waiting for the leader's assignment.
    CompletingRebalance,
    /// The assignment is committed.
    Stable,
}

/// Delays the first rebalance of an empty group, so that consumers that start together join the
/// same generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InitialDelay {
    /// The delay is not extended past this time.
    max_deadline: Monotonic,
    /// Whether a member has joined since the deadline was last set.
    has_new_members: bool,
}

impl Group {
    /// The longest rebalance timeout of any member, in milliseconds.
    fn rebalance_timeout_ms(&self) -> u64 {
        let longest = self
            .members
            .values()
            .map(|member| member.rebalance_timeout_ms)
            .max();
        u64::from(longest.unwrap_or(0))
    }

    /// Starts or continues a rebalance after a member joined or changed its protocols.
    pub(super) fn rebalance(&mut self, ctx: &mut Context<'_>) {
        match self.phase {
            Phase::PreparingRebalance {
                deadline,
                initial_delay,
            } => {
                let initial_delay = initial_delay.map(|initial_delay| InitialDelay {
                    has_new_members: true,
                    ..initial_delay
                });
                self.phase = Phase::PreparingRebalance {
                    deadline,
                    initial_delay,
                };
                self.try_complete_join(ctx);
            }
            Phase::Empty | Phase::CompletingRebalance | Phase::Stable => {
                self.begin_join_phase("a member joined or rejoined", ctx)
            }
        }
    }

    /// Starts or continues a rebalance after members were removed.
    pub(super) fn members_changed(&mut self, reason: &'static str, ctx: &mut Context<'_>) {
        match self.phase {
            Phase::Empty => {}
            Phase::PreparingRebalance { .. } => self.try_complete_join(ctx),
            Phase::CompletingRebalance | Phase::Stable => self.begin_join_phase(reason, ctx),
        }
    }

    /// Reports the start of a rebalance with its `reason`, or its completion.
    pub(super) fn report_rebalance(
        &self,
        reason: Option<&'static str>,
        members: usize,
        ctx: &mut Context<'_>,
    ) {
        ctx.out.push(GroupEffect::Rebalance(RebalanceEvent {
            tenant: self.id.tenant,
            group: String::from(&*self.id.name),
            generation: self.generation,
            members,
            reason,
        }));
    }

    fn begin_join_phase(&mut self, reason: &'static str, ctx: &mut Context<'_>) {
        self.report_rebalance(Some(reason), self.members.len(), ctx);
        let now = ctx.now.monotonic;
        let timeout_ms = self.rebalance_timeout_ms();
        let delay_ms = ctx.settings.initial_rebalance_delay_ms.min(timeout_ms);
        let is_initial = self.phase == Phase::Empty && delay_ms > 0;
        let deadline = if is_initial {
            now.plus_ms(delay_ms)
        } else {
            // Static members that do not rejoin stay in the record, so small requests could rewrite a large one.
            now.plus_ms(timeout_ms).max(self.rewrite_after)
        };
        self.phase = Phase::PreparingRebalance {
            deadline,
            initial_delay: is_initial.then(|| InitialDelay {
                max_deadline: now.plus_ms(timeout_ms),
                has_new_members: false,
            }),
        };
        self.sync_deadline = None;
        self.assignment_in_flight = false;
        self.empty_since_ms = None;
        self.empty_unrecorded = false;
        self.reject_syncs(Rejection::RebalanceInProgress, ctx);
        self.wake_by(deadline);
        if !self.members.is_empty() {
            self.reserve_generation(ctx);
        }
        self.try_complete_join(ctx);
    }

    /// Removes the parked request that `take` selects from each member, and renews the sessions of
    /// the members that had one.
    fn take_waiting(
        &mut self,
        now: Monotonic,
        take: impl Fn(&mut Member) -> Option<RequestId>,
    ) -> Vec<(String, RequestId)> {
        let mut taken = Vec::new();
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            if let Some(request) = self.update_member(&id, &take).flatten() {
                self.renew_session(&id, now);
                taken.push((id, request));
            }
        }
        taken
    }

    /// Rejects all parked syncs.
    pub(super) fn reject_syncs(&mut self, rejection: Rejection, ctx: &mut Context<'_>) {
        let waiting = self.take_waiting(ctx.now.monotonic, |member| member.pending_sync.take());
        for (_, id) in waiting {
            ctx.reject(id, rejection);
        }
    }

    /// Rejects all parked joins and restarts the rebalance timeout.
    fn reject_joins(&mut self, rejection: Rejection, ctx: &mut Context<'_>) {
        let waiting = self.take_waiting(ctx.now.monotonic, |member| member.pending_join.take());
        for (_, id) in waiting {
            ctx.reject(id, rejection);
        }
        if matches!(self.phase, Phase::PreparingRebalance { .. }) {
            let timeout_ms = self.rebalance_timeout_ms().max(RETRY_MS);
            self.extend_join_phase(timeout_ms, ctx);
        }
    }

    /// The generation that the next rebalance starts.
    fn next_generation(&self) -> Generation {
        let last = self.generation.max(self.max_used_generation).get();
        Generation(if last >= i32::MAX as u32 { 1 } else { last + 1 })
    }

    /// Reserves a block of generations in the log, unless the next generation is already reserved.
    fn reserve_generation(&mut self, ctx: &mut Context<'_>) {
        let next = self.next_generation();
        if next <= self.reserved_generation || self.reservation_in_flight {
            return;
        }
        let up_to = Generation(
            next.get()
                .saturating_add(GENERATION_BLOCK - 1)
                .min(i32::MAX as u32),
        );
        let record = Key::Generation(self.id.clone()).with_value(encode_generation(up_to));
        match self.append(vec![record], None, Change::GenerationsReserved(up_to), ctx) {
            Ok(_) => self.reservation_in_flight = true,
            Err(rejection) => self.reject_joins(rejection, ctx),
        }
    }

    /// Handles the result of appending a generation reservation.
    pub(super) fn complete_reservation(
        &mut self,
        up_to: Generation,
        result: Result<(), Rejection>,
        ctx: &mut Context<'_>,
    ) {
        self.reservation_in_flight = false;
        match result {
            Ok(()) => {
                self.reserved_generation = self.reserved_generation.max(up_to);
                self.try_complete_join(ctx);
                self.end_join_phase_if_due(ctx);
            }
            Err(rejection) => self.reject_joins(rejection, ctx),
        }
    }

    /// Ends the join phase early if all members have joined.
    pub(super) fn try_complete_join(&mut self, ctx: &mut Context<'_>) {
        let Phase::PreparingRebalance { initial_delay, .. } = self.phase else {
            return;
        };
        let all_joined = initial_delay.is_none()
            && self.pending_members.is_empty()
            && self.joining == self.members.len();
        if self.members.is_empty() {
            self.become_empty(ctx);
        } else if all_joined {
            self.begin_generation(ctx);
        }
    }

    /// Ends the join phase or extends the initial delay if the deadline has passed.
    pub(super) fn end_join_phase_if_due(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.monotonic;
        let Phase::PreparingRebalance {
            deadline,
            initial_delay,
        } = self.phase
        else {
            return;
        };
        if now < deadline {
            return;
        }
        match initial_delay {
            Some(InitialDelay {
                max_deadline,
                has_new_members: true,
            }) if now < max_deadline => {
                let delay_ms = ctx.settings.initial_rebalance_delay_ms;
                let deadline = now.plus_ms(delay_ms).min(max_deadline);
                let initial_delay = Some(InitialDelay {
                    max_deadline,
                    has_new_members: false,
                });
                self.phase = Phase::PreparingRebalance {
                    deadline,
                    initial_delay,
                };
                self.wake_by(deadline);
            }
            _ => self.begin_generation(ctx),
        }
    }

    /// Moves the deadline of the join phase to `by_ms` from now.
    fn extend_join_phase(&mut self, by_ms: u64, ctx: &Context<'_>) {
        let deadline = ctx.now.monotonic.plus_ms(by_ms);
        self.phase = Phase::PreparingRebalance {
            deadline,
            initial_delay: None,
        };
        self.wake_by(deadline);
    }

    /// Starts the next generation. Dynamic members that have not rejoined are removed; static
    /// members remain until their session expires (KIP-345).
    fn begin_generation(&mut self, ctx: &mut Context<'_>) {
        let missing: Vec<String> = self
            .members
            .iter()
            .filter(|(_, member)| member.pending_join.is_none() && member.instance_id.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        for id in missing {
            self.remove_member(&id, ctx);
            ctx.out.push(GroupEffect::MemberEvicted);
        }
        if self.members.is_empty() {
            return self.become_empty(ctx);
        }
        if self.joining == 0 {
            let timeout_ms = self.rebalance_timeout_ms().max(RETRY_MS);
            return self.extend_join_phase(timeout_ms, ctx);
        }
        if self.next_generation() > self.reserved_generation {
            self.extend_join_phase(RETRY_MS, ctx);
            return self.reserve_generation(ctx);
        }
        self.elect_leader();
        self.protocol = self.choose_protocol();
        self.generation = self.next_generation();
        self.max_used_generation = self.generation;
        self.phase = Phase::CompletingRebalance;
        let deadline = ctx
            .now
            .monotonic
            .plus_ms(self.rebalance_timeout_ms().max(RETRY_MS));
        self.sync_deadline = Some(deadline);
        self.wake_by(deadline);
        self.respond_to_joins(ctx);
    }

    /// Keeps the leader if it has rejoined, and otherwise picks the joined member with the lowest
    /// id.
    fn elect_leader(&mut self) {
        let has_joined = |id: &String| {
            self.members
                .get(id)
                .is_some_and(|member| member.pending_join.is_some())
        };
        if !self.leader.as_ref().is_some_and(has_joined) {
            self.leader = self.members.keys().find(|id| has_joined(id)).cloned();
        }
    }

    /// Chooses the protocol that most members prefer among those that all members support. Ties are
    /// broken by name.
    pub(super) fn choose_protocol(&self) -> String {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        let supported_by_all =
            |name: &&str| self.protocol_counts.get(*name) == Some(&self.members.len());
        for member in self.members.values() {
            let mut preferred = member.protocols.iter().map(|(name, _)| name.as_str());
            if let Some(vote) = preferred.find(supported_by_all) {
                *votes.entry(vote).or_default() += 1;
            }
        }
        let max_votes = votes.values().max().copied().unwrap_or(0);
        let winner = votes.into_iter().find(|(_, count)| *count == max_votes);
        winner.map_or_else(String::new, |(name, _)| String::from(name))
    }

    fn respond_to_joins(&mut self, ctx: &mut Context<'_>) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            self.update_member(&id, |member| {
                member.assignment = Bytes::new();
                member.synced = false;
            });
            self.renew_session(&id, ctx.now.monotonic);
        }
        let waiting = self.take_waiting(ctx.now.monotonic, |member| member.pending_join.take());
        for (member_id, request) in waiting {
            self.respond_to_join(request, &member_id, false, ctx);
        }
    }

    /// Sends a member the JoinGroup response for the current generation.
    pub(super) fn respond_to_join(
        &mut self,
        request: RequestId,
        member_id: &str,
        skip_assignment: bool,
        ctx: &mut Context<'_>,
    ) {
        let generation = self.generation;
        if let Some(member) = self.members.get_mut(member_id) {
            member.generation = Some(generation);
        }
        let leader = self.leader.clone().unwrap_or_default();
        let members = if leader == member_id {
            self.joined_members()
        } else {
            Vec::new()
        };
        let joined = Joined {
            generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            member_id: String::from(member_id),
            members,
            skip_assignment,
        };
        ctx.reply(
            request,
            Ok(GroupResponse::Join(JoinOutcome::Joined(joined))),
        );
    }

    fn joined_members(&self) -> Vec<JoinedMember> {
        let members = self.members.iter().map(|(id, member)| JoinedMember {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(&self.protocol),
        });
        members.collect()
    }

    /// Transitions to `Empty`. The empty state must reach the log no later than any change that
    /// depends on it; see [`Group::record_empty`].
    fn become_empty(&mut self, ctx: &mut Context<'_>) {
        self.phase = Phase::Empty;
        self.generation = self.next_generation();
        self.max_used_generation = self.generation;
        self.protocol = String::new();
        self.leader = None;
        self.set_withheld(None);
        self.sync_deadline = None;
        self.empty_since_ms = Some(ctx.clock.timestamp_ms(ctx.now));
        self.empty_unrecorded = true;
        self.empty_record_in_flight = false;
        self.report_rebalance(None, 0, ctx);
        self.record_empty(ctx);
        self.update_next_wake(ctx);
    }

    /// Appends a group record with no members. A failed append is retried later.
    pub(super) fn record_empty(&mut self, ctx: &mut Context<'_>) {
        if self.empty_record_in_flight || self.deleting {
            return;
        }
        let value = self.to_recorded().encode();
        let record = self.record(value.clone());
        let change = Change::Emptied(self.generation);
        match self.append(vec![record], Some(value), change, ctx) {
            Ok(_) => self.empty_record_in_flight = true,
            Err(_) => self.wake_by(ctx.now.monotonic.plus_ms(RETRY_MS)),
        }
    }

    /// Handles the result of recording that the group became empty in `generation`.
    pub(super) fn complete_record_empty(
        &mut self,
        generation: Generation,
        committed: bool,
        ctx: &Context<'_>,
    ) {
        if self.phase != Phase::Empty || self.generation != generation {
            return;
        }
        self.empty_record_in_flight = false;
        if committed {
            self.empty_unrecorded = false;
        } else {
            self.wake_by(ctx.now.monotonic.plus_ms(RETRY_MS));
        }
    }
}

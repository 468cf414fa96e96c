//! Handles JoinGroup requests from new, rejoining and static members.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::Settings;
use super::pending::{Change, Context};
use super::rebalance::Phase;
use super::record::{CBOR_HEADER, RecordedGroup};
use super::settings::{NAME_BYTES_MAX, PROTOCOLS_MAX};
use super::state::{Group, Member};
use crate::group::request::{GroupResponse, Join, JoinOutcome};
use crate::ids::RequestId;
use crate::limits::MEMBER_BLOB_BYTES_MAX;
use crate::rejection::{GroupLimit, Rejection};

/// Validates the fields of a join request, independently of the group's state.
pub(super) fn validate_join(join: &Join, settings: &Settings) -> Result<(), Rejection> {
    if !settings
        .session_timeout_ms
        .contains(&join.session_timeout_ms)
    {
        return Err(Rejection::InvalidSessionTimeout);
    }
    if join.protocol_type.is_empty() || join.protocols.is_empty() {
        return Err(Rejection::InconsistentGroupProtocol);
    }
    let names = [&join.member_id, &join.new_member_id, &join.protocol_type];
    let too_long = names
        .into_iter()
        .chain(&join.instance_id)
        .chain(join.protocols.iter().map(|(name, _)| name))
        .any(|name| name.len() > NAME_BYTES_MAX);
    let needs_id = join.member_id.is_empty() && join.new_member_id.is_empty();
    if too_long || needs_id || join.protocols.len() > PROTOCOLS_MAX {
        return Err(Rejection::InvalidRequest);
    }
    let sizes = join.protocols.iter().map(|(_, metadata)| metadata.len());
    if sizes.max().unwrap_or(0) > MEMBER_BLOB_BYTES_MAX {
        return Err(Rejection::RecordListTooLarge);
    }
    Ok(())
}

impl Group {
    /// Handles a JoinGroup request.
    pub(super) fn join(&mut self, id: RequestId, join: Join, ctx: &mut Context<'_>) {
        match self.admit_join(&join, ctx) {
            Err(rejection) => ctx.reject(id, rejection),
            Ok(()) if join.member_id.is_empty() => self.join_without_id(id, join, ctx),
            Ok(()) if self.pending_members.contains_key(&join.member_id) => {
                self.remove_pending_member(&join.member_id);
                let member_id = join.member_id.clone();
                self.join_as_new(id, member_id, join, ctx);
            }
            Ok(()) => self.rejoin(id, join, ctx),
        }
    }

    /// Checks that the member is valid, shares a protocol with the other members, and fits within
    /// the size limits.
    fn admit_join(&self, join: &Join, ctx: &Context<'_>) -> Result<(), Rejection> {
        if self.deleting {
            return Err(Rejection::CoordinatorUnavailable);
        }
        let instance = join.instance_id.as_deref();
        let is_pending = self.pending_members.contains_key(&join.member_id);
        if is_pending && instance.is_some() {
            return Err(Rejection::InvalidRequest);
        }
        let holder = instance.and_then(|instance| self.instances.get(instance));
        let replaced = match holder {
            Some(holder) if join.member_id.is_empty() => Some(holder.as_str()),
            _ if join.member_id.is_empty() || is_pending => None,
            _ => {
                self.check_member(&join.member_id, instance)?;
                Some(join.member_id.as_str())
            }
        };
        if !self.shares_protocol(join, replaced) {
            return Err(Rejection::InconsistentGroupProtocol);
        }
        let is_new = replaced.is_none() && !is_pending;
        if is_new
            && self.members.len() + self.pending_members.len() >= ctx.config.members_per_group_max
        {
            return Err(GroupLimit::Members(ctx.config.members_per_group_max).exceeded());
        }
        let added_bytes = Member::new(join.clone(), ctx.now.monotonic).bytes(&join.new_member_id);
        let previous_bytes = replaced.and_then(|id| Some(self.members.get(id)?.bytes(id)));
        let added_bytes = added_bytes.saturating_sub(previous_bytes.unwrap_or(0));
        // An existing member may rejoin even if assignments have pushed the group over its size
        // limit.
        if added_bytes == 0 {
            return Ok(());
        }
        if self.members_bytes + self.replacement_bytes + added_bytes
            > ctx.settings.group_members_bytes_max
        {
            return Err(GroupLimit::MemberBytes(ctx.settings.group_members_bytes_max).exceeded());
        }
        if ctx.other_bytes + self.bytes + added_bytes > ctx.settings.bytes_max {
            return Err(Rejection::Overloaded);
        }
        Ok(())
    }

    /// Whether at least one protocol of the request is supported by all other members.
    fn shares_protocol(&self, join: &Join, replaced: Option<&str>) -> bool {
        let replaced = replaced.and_then(|id| self.members.get(id));
        let others = self.members.len() - usize::from(replaced.is_some());
        let supported_by_others = |name: &str| {
            let count = self.protocol_counts.get(name).copied().unwrap_or(0);
            let counts_replaced = replaced.is_some_and(|member| member.supports(name));
            count - usize::from(counts_replaced) == others
        };
        let mut names = join.protocols.iter().map(|(name, _)| name.as_str());
        others == 0 || (join.protocol_type == self.protocol_type && names.any(supported_by_others))
    }

    /// Whether the request's instance id belongs to a current member or to a member in the group's
    /// last committed record.
    fn is_static_replacement(&self, join: &Join) -> bool {
        let Some(instance) = &join.instance_id else {
            return false;
        };
        let recorded = || {
            let group = self.recorded_group()?;
            let mut members = group.members.iter();
            members
                .find(|member| member.instance_id == join.instance_id)
                .map(drop)
        };
        self.instances.contains_key(instance) || recorded().is_some()
    }

    fn join_without_id(&mut self, id: RequestId, join: Join, ctx: &mut Context<'_>) {
        let member_id = join.new_member_id.clone();
        // This is a retry of a request that failed because the coordinator was about to move.
        if self.members.contains_key(&member_id) {
            let join = Join { member_id, ..join };
            return self.rejoin(id, join, ctx);
        }
        if self.is_static_replacement(&join) {
            return self.join_as_replacement(id, join, ctx);
        }
        if self.pending_members.contains_key(&member_id) {
            return ctx.reply(
                id,
                Ok(GroupResponse::Join(JoinOutcome::MemberIdRequired(
                    member_id,
                ))),
            );
        }
        if join.member_id_required && join.instance_id.is_none() {
            let timeout_ms = u64::from(join.session_timeout_ms);
            let deadline = ctx.now.monotonic.plus_ms(timeout_ms);
            self.add_pending_member(member_id.clone(), deadline);
            return ctx.reply(
                id,
                Ok(GroupResponse::Join(JoinOutcome::MemberIdRequired(
                    member_id,
                ))),
            );
        }
        self.join_as_new(id, member_id, join, ctx);
    }

    fn join_as_new(&mut self, id: RequestId, member_id: String, join: Join, ctx: &mut Context<'_>) {
        if self.members.is_empty() {
            self.protocol_type = join.protocol_type.clone();
        }
        let deadline = ctx
            .now
            .monotonic
            .plus_ms(u64::from(join.session_timeout_ms));
        let mut member = Member::new(join, deadline);
        member.pending_join = Some(id);
        ctx.outstanding.park(id, &self.id);
        self.put_member(member_id, member);
        self.rebalance(ctx);
    }

    /// Handles a join from an existing member.
    fn rejoin(&mut self, id: RequestId, join: Join, ctx: &mut Context<'_>) {
        let member_id = join.member_id.clone();
        let unchanged = self
            .members
            .get(&member_id)
            .is_some_and(|member| member.protocols == join.protocols);
        let can_skip_rebalance = match self.phase {
            Phase::CompletingRebalance => unchanged,
            Phase::Stable => unchanged && self.leader.as_ref() != Some(&member_id),
            Phase::Empty | Phase::PreparingRebalance { .. } => false,
        };
        self.renew_session(&member_id, ctx.now.monotonic);
        if can_skip_rebalance {
            return self.respond_to_join(id, &member_id, false, ctx);
        }
        self.wait_for_rebalance(id, &member_id, join, ctx);
    }

    /// Updates the member's protocols and timeouts, and parks its join until the next generation
    /// starts.
    fn wait_for_rebalance(
        &mut self,
        id: RequestId,
        member_id: &str,
        join: Join,
        ctx: &mut Context<'_>,
    ) {
        if self.members.len() == 1 {
            self.protocol_type = join.protocol_type;
        }
        let previous = self.update_member(member_id, |member| {
            member.protocols = join.protocols;
            member.session_timeout_ms = join.session_timeout_ms;
            member.rebalance_timeout_ms = join.rebalance_timeout_ms;
            member.pending_join.replace(id)
        });
        if let Some(previous) = previous.flatten() {
            ctx.reject(previous, Rejection::RebalanceInProgress);
        }
        ctx.outstanding.park(id, &self.id);
        self.rebalance(ctx);
    }

    /// Handles a static member that rejoins without a member id and replaces the previous holder of
    /// its instance id (KIP-345). If the log contains the old member, the replacement must be
    /// committed first. Otherwise a coordinator restart would unfence the old member.
    fn join_as_replacement(&mut self, id: RequestId, join: Join, ctx: &mut Context<'_>) {
        if self.members.contains_key(&join.new_member_id) {
            return ctx.reject(id, Rejection::InvalidRequest);
        }
        let earlier = self
            .queued_replacements
            .iter()
            .position(|(_, waiting)| waiting.instance_id == join.instance_id);
        if let Some(earlier) = earlier {
            let (previous, join) = self.queued_replacements.remove(earlier);
            self.account_replacement(&join, false);
            ctx.reject(previous, Rejection::FencedInstanceId);
        }
        self.account_replacement(&join, true);
        self.queued_replacements.push((id, join));
        ctx.outstanding.park(id, &self.id);
        self.start_static_replacements(ctx);
    }

    /// Starts all queued static member replacements. Does nothing while another group record is in
    /// flight, because the next record is derived from it. Large records are spaced out, because a small request
    /// rewrites all of it.
    pub(super) fn start_static_replacements(&mut self, ctx: &mut Context<'_>) {
        if self.queued_replacements.is_empty() || self.records_in_flight > 0 {
            return;
        }
        if ctx.now.monotonic < self.rewrite_after {
            return self.wake_by(self.rewrite_after);
        }
        let mut replacements = Vec::with_capacity(self.queued_replacements.len());
        for (id, join) in core::mem::take(&mut self.queued_replacements) {
            if ctx.outstanding.is_waiting(id) {
                replacements.push((id, join));
            } else {
                self.account_replacement(&join, false);
            }
        }
        let Some(mut group) = self.recorded_group() else {
            return self.complete_static_replacements(replacements, Ok(()), ctx);
        };
        let mut changed = false;
        for (_, join) in &replacements {
            changed |= replace_recorded_member(&mut group, join);
        }
        if !changed {
            return self.complete_static_replacements(replacements, Ok(()), ctx);
        }
        let value = group.encode();
        let record = self.record(value.clone());
        let ids: Vec<RequestId> = replacements.iter().map(|(id, _)| *id).collect();
        let change = Change::StaticReplacements(replacements);
        match self.append(vec![record], Some(value), change, ctx) {
            Ok(_) => self.replacement_in_flight = true,
            Err(rejection) => {
                // No other replacement is queued or in flight, so all of these bytes can be
                // released.
                self.bytes -= core::mem::take(&mut self.replacement_bytes);
                ids.into_iter().for_each(|id| ctx.reject(id, rejection));
            }
        }
    }

    /// Decodes the group's last committed record. Returns `None` if there is none or it has no
    /// members.
    fn recorded_group(&self) -> Option<RecordedGroup> {
        // A classic group may still have the record of the empty consumer group that it replaced.
        let recorded = self
            .recorded
            .as_ref()
            .filter(|recorded| !recorded.starts_with(&CBOR_HEADER))?;
        let group = RecordedGroup::decode(recorded);
        // `recorded` only holds values that this coordinator has encoded or replayed.
        assert!(group.is_ok(), "failed to decode the stored group record");
        group.ok().filter(|group| !group.members.is_empty())
    }

    /// Handles the result of appending static member replacements.
    pub(super) fn complete_static_replacements(
        &mut self,
        replacements: Vec<(RequestId, Join)>,
        result: Result<(), Rejection>,
        ctx: &mut Context<'_>,
    ) {
        self.replacement_in_flight = false;
        for (id, join) in replacements {
            self.account_replacement(&join, false);
            match result {
                Ok(()) => self.replace_static_member(id, join, ctx),
                Err(rejection) => ctx.reject(id, rejection),
            }
        }
    }

    fn replace_static_member(&mut self, id: RequestId, join: Join, ctx: &mut Context<'_>) {
        let instance = join.instance_id.as_deref().unwrap_or_default();
        let member_id = join.new_member_id.clone();
        let Some(old_id) = self.instances.get(instance).cloned() else {
            // The old member was removed in the meantime.
            return match self.admit_join(&join, ctx) {
                Ok(()) if !ctx.outstanding.is_waiting(id) => {}
                Ok(()) => self.join_as_new(id, member_id, join, ctx),
                Err(rejection) => ctx.reject(id, rejection),
            };
        };
        let was_leader = self.leader.as_ref() == Some(&old_id);
        let Some(mut member) = self.take_member(&old_id) else {
            return ctx.reject(id, Rejection::UnknownMember);
        };
        let waiting = [member.pending_join.take(), member.pending_sync.take()];
        for waiting in waiting.into_iter().flatten() {
            ctx.reject(waiting, Rejection::FencedInstanceId);
        }
        let unchanged = member.protocols == join.protocols;
        member.generation = None;
        self.put_member(member_id.clone(), member);
        if was_leader {
            self.leader = Some(member_id.clone());
        }
        self.renew_session(&member_id, ctx.now.monotonic);
        if !self.shares_protocol(&join, Some(&member_id)) {
            // The other members changed while the append was in flight.
            ctx.reject(id, Rejection::InconsistentGroupProtocol);
        } else if !ctx.outstanding.is_waiting(id) {
            // The request was canceled while the append was in flight. Its retry replaces the
            // member again.
        } else if self.phase == Phase::Stable && unchanged {
            self.respond_to_join(id, &member_id, was_leader, ctx);
        } else {
            self.wait_for_rebalance(id, &member_id, join, ctx);
        }
    }
}

/// Gives the recorded member with the request's instance id its new member id. Returns whether such
/// a member exists.
fn replace_recorded_member(group: &mut RecordedGroup, join: &Join) -> bool {
    let old_member = group
        .members
        .iter_mut()
        .find(|member| member.instance_id == join.instance_id);
    let Some(old_member) = old_member else {
        return false;
    };
    if group.leader.as_ref() == Some(&old_member.member_id) {
        group.leader = Some(join.new_member_id.clone());
    }
    old_member.member_id = join.new_member_id.clone();
    true
}

//! Handles SyncGroup, Heartbeat and LeaveGroup requests.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::GroupEffect;
use super::incremental::topic_entries;
use super::pending::{Change, Context};
use super::rebalance::Phase;
use super::state::Group;
use crate::group::request::{GroupResponse, LeavingMember, MemberFence, Sync, Synced};
use crate::ids::{Generation, RequestId};
use crate::limits::{GROUP_TOPIC_ENTRIES_MAX, MEMBER_BLOB_BYTES_MAX};
use crate::rejection::Rejection;

impl Group {
    /// Handles a SyncGroup request.
    pub(super) fn sync(&mut self, id: RequestId, sync: Sync, ctx: &mut Context<'_>) {
        if let Err(rejection) = self.validate_sync(&sync) {
            return ctx.reject(id, rejection);
        }
        let member_id = sync.fence.member_id;
        self.renew_session(&member_id, ctx.now.monotonic);
        match self.phase {
            Phase::Empty => ctx.reject(id, Rejection::UnknownMember),
            Phase::PreparingRebalance { .. } => ctx.reject(id, Rejection::RebalanceInProgress),
            Phase::Stable => {
                self.members
                    .entry(member_id.clone())
                    .and_modify(|member| member.synced = true);
                self.respond_to_sync(id, &member_id, ctx);
            }
            Phase::CompletingRebalance => {
                self.wait_for_assignment(id, &member_id, ctx);
                if self.leader.as_ref() == Some(&member_id) && !self.assignment_in_flight {
                    self.assign(sync.assignments, ctx);
                    if !self.assignment_in_flight {
                        // The assignment was rejected, perhaps for the memory of these partitions.
                        self.set_withheld(None);
                    }
                }
            }
        }
    }

    pub(super) fn validate_sync(&self, sync: &Sync) -> Result<(), Rejection> {
        self.check_fence(&sync.fence)?;
        let type_mismatch = sync
            .protocol_type
            .as_ref()
            .is_some_and(|requested| *requested != self.protocol_type);
        let protocol_mismatch = sync
            .protocol
            .as_ref()
            .is_some_and(|requested| *requested != self.protocol);
        if type_mismatch || protocol_mismatch {
            return Err(Rejection::InconsistentGroupProtocol);
        }
        let sizes = sync
            .assignments
            .iter()
            .map(|(_, assignment)| assignment.len());
        if sizes.max().unwrap_or(0) > MEMBER_BLOB_BYTES_MAX {
            return Err(Rejection::RecordListTooLarge);
        }
        let entries = sync
            .assignments
            .iter()
            .map(|(_, assignment)| topic_entries(assignment));
        if self.has_consumer_protocol() && entries.sum::<usize>() > GROUP_TOPIC_ENTRIES_MAX {
            return Err(Rejection::RecordListTooLarge);
        }
        Ok(())
    }

    fn wait_for_assignment(&mut self, id: RequestId, member_id: &str, ctx: &mut Context<'_>) {
        let previous = self.update_member(member_id, |member| member.pending_sync.replace(id));
        if let Some(previous) = previous.flatten() {
            ctx.reject(previous, Rejection::RebalanceInProgress);
        }
        ctx.outstanding.park(id, &self.id);
    }

    /// Appends the leader's assignment to the log. Waiting members receive it after the append is
    /// committed.
    fn assign(&mut self, assignments: Vec<(String, Bytes)>, ctx: &mut Context<'_>) {
        if self.replacement_in_flight {
            // A static member is being replaced, which is about to start a rebalance.
            return self.reject_syncs(Rejection::RebalanceInProgress, ctx);
        }
        let mut recorded = self.to_recorded();
        let mut assignments: BTreeMap<String, Bytes> = assignments.into_iter().collect();
        assignments.retain(|member_id, _| self.members.contains_key(member_id));
        for member in &mut recorded.members {
            let assignment = assignments.get(&member.member_id);
            member.assignment = assignment.cloned().unwrap_or_default();
        }
        let added_bytes: usize = assignments.values().map(Bytes::len).sum();
        if ctx.other_bytes + self.bytes + 2 * added_bytes > ctx.settings.bytes_max {
            return self.reject_syncs(Rejection::CoordinatorUnavailable, ctx);
        }
        let value = recorded.encode();
        let record = self.record(value.clone());
        let change = Change::Assignment {
            generation: self.generation,
            assignments,
        };
        match self.append(vec![record], Some(value), change, ctx) {
            Ok(_) => self.assignment_in_flight = true,
            Err(rejection) => self.reject_syncs(rejection, ctx),
        }
    }

    /// Handles the result of appending an assignment.
    pub(super) fn complete_assignment(
        &mut self,
        generation: Generation,
        assignments: BTreeMap<String, Bytes>,
        result: Result<(), Rejection>,
        ctx: &mut Context<'_>,
    ) {
        if self.phase != Phase::CompletingRebalance || self.generation != generation {
            return;
        }
        self.assignment_in_flight = false;
        if let Err(rejection) = result {
            return self.reject_syncs(rejection, ctx);
        }
        self.phase = Phase::Stable;
        self.report_rebalance(None, self.members.len(), ctx);
        for (member_id, assignment) in assignments {
            self.update_member(&member_id, |member| member.assignment = assignment);
        }
        for member_id in self.members.keys().cloned().collect::<Vec<_>>() {
            let waiting = self.update_member(&member_id, |member| member.pending_sync.take());
            if let Some(id) = waiting.flatten() {
                self.members
                    .entry(member_id.clone())
                    .and_modify(|member| member.synced = true);
                self.renew_session(&member_id, ctx.now.monotonic);
                self.respond_to_sync(id, &member_id, ctx);
            }
        }
    }

    fn respond_to_sync(&self, id: RequestId, member_id: &str, ctx: &mut Context<'_>) {
        let member = self.members.get(member_id);
        let synced = GroupResponse::Sync(Synced {
            assignment: member.map_or_else(Bytes::new, |member| member.assignment.clone()),
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
        });
        ctx.reply(id, Ok(synced));
    }

    /// Removes members that have not sent SyncGroup by the deadline.
    pub(super) fn end_sync_phase_if_due(&mut self, ctx: &mut Context<'_>) {
        if self
            .sync_deadline
            .is_none_or(|deadline| ctx.now.monotonic < deadline)
        {
            return;
        }
        self.sync_deadline = None;
        let missing: Vec<String> = self
            .members
            .iter()
            .filter(|(_, member)| !member.synced && member.pending_sync.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        if missing.is_empty() {
            return;
        }
        for member_id in missing {
            self.remove_member(&member_id, ctx);
            ctx.out.push(GroupEffect::MemberEvicted);
        }
        self.members_changed("a member did not send SyncGroup in time", ctx);
    }

    /// Handles a heartbeat.
    pub(super) fn heartbeat(
        &mut self,
        fence: &MemberFence,
        ctx: &Context<'_>,
    ) -> Result<(), Rejection> {
        self.check_member(&fence.member_id, fence.instance_id.as_deref())?;
        if fence.generation != self.generation {
            return Err(Rejection::stale_generation(
                fence.generation,
                self.generation,
            ));
        }
        self.renew_session(&fence.member_id, ctx.now.monotonic);
        match self.phase {
            Phase::PreparingRebalance { .. } => Err(Rejection::RebalanceInProgress),
            Phase::Empty | Phase::CompletingRebalance | Phase::Stable => Ok(()),
        }
    }

    /// Handles a LeaveGroup request. Returns one result per member.
    pub(super) fn leave(
        &mut self,
        leaving: Vec<LeavingMember>,
        ctx: &mut Context<'_>,
    ) -> Vec<Result<(), Rejection>> {
        let mut any_left = false;
        let mut results = Vec::with_capacity(leaving.len());
        for member in leaving {
            let result = self.resolve_leaving_member(&member);
            if let Ok(member_id) = &result {
                self.remove_pending_member(member_id);
                any_left |= self.members.contains_key(member_id);
                self.remove_member(member_id, ctx);
            }
            results.push(result.map(drop));
        }
        if any_left {
            self.members_changed("a member left", ctx);
        } else {
            self.try_complete_join(ctx);
        }
        results
    }

    fn resolve_leaving_member(&self, leaving: &LeavingMember) -> Result<String, Rejection> {
        let instance = leaving.instance_id.as_deref();
        if self.pending_members.contains_key(&leaving.member_id) && instance.is_none() {
            return Ok(leaving.member_id.clone());
        }
        if let (true, Some(instance)) = (leaving.member_id.is_empty(), instance) {
            let holder = self.instances.get(instance).cloned();
            return holder.ok_or(Rejection::UnknownMember);
        }
        self.check_member(&leaving.member_id, instance)?;
        Ok(leaving.member_id.clone())
    }
}

//! Routes a request by the type of its group, and changes that type where the request calls for it.

use alloc::boxed::Box;

use super::IncrementalGroup;
use super::member::Protocol;
use super::subscription::{GroupMetadata, Scope};
use crate::group::MemberHeartbeat;
use crate::group::pending::Context;
use crate::group::progress::Positions;
use crate::group::request::{GroupAction, GroupResponse, Join, JoinOutcome};
use crate::group::state::Group;
use crate::ids::RequestId;
use crate::metadata::GroupType;
use crate::rejection::{GroupKind, GroupLimit, Rejection};

impl Group {
    /// Handles a membership request of a consumer or share group. Returns any other request that is valid
    /// for the group's type.
    pub(in crate::group) fn dispatch_incremental(
        &mut self,
        id: RequestId,
        action: GroupAction,
        metadata: GroupMetadata<'_>,
        ctx: &mut Context<'_>,
    ) -> Option<GroupAction> {
        let result = self
            .check_type(&action)
            .and_then(|()| self.route(id, action, metadata, ctx));
        self.settle(ctx);
        result.unwrap_or_else(|rejection| {
            ctx.reject(id, rejection);
            None
        })
    }

    fn check_type(&self, action: &GroupAction) -> Result<(), Rejection> {
        let Some(group) = &self.incremental else {
            return Ok(());
        };
        let required = match action {
            GroupAction::DescribeGroup
            | GroupAction::DescribeProgress
            | GroupAction::DeleteGroup
            | GroupAction::EndTransaction(_) => group.group_type,
            GroupAction::FetchOffsets(fetch) if fetch.partitions.is_none() => group.group_type,
            GroupAction::MemberHeartbeat(heartbeat) => heartbeat.group_type,
            GroupAction::ClaimShareGroup => GroupType::Share,
            _ => GroupType::Consumer,
        };
        if required != group.group_type {
            let actual = match group.group_type {
                GroupType::Share => GroupKind::Share,
                GroupType::Classic | GroupType::Consumer => GroupKind::Consumer,
            };
            return Err(Rejection::WrongGroupType(Some(actual)));
        }
        let relies_on_empty_group = match action {
            GroupAction::Commit(commit) => commit.is_standalone(),
            GroupAction::Join(_)
            | GroupAction::DeleteGroup
            | GroupAction::DeleteOffsets(_, None) => true,
            _ => false,
        };
        // Until the empty state is committed, a failover would restore the former members.
        if relies_on_empty_group && group.members.is_empty() && !group.writes.is_clean() {
            return Err(Rejection::CoordinatorLoading);
        }
        Ok(())
    }

    fn route(
        &mut self,
        id: RequestId,
        mut action: GroupAction,
        metadata: GroupMetadata<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<Option<GroupAction>, Rejection> {
        let members = self.incremental.as_ref().map(|group| group.members.len());
        let group_type = match (&mut action, members) {
            (GroupAction::MemberHeartbeat(heartbeat), None)
                if heartbeat.member_epoch != MemberHeartbeat::JOIN =>
            {
                return Err(Rejection::UnknownMember);
            }
            (GroupAction::MemberHeartbeat(heartbeat), _) => heartbeat.group_type,
            (GroupAction::ClaimShareGroup, _) => GroupType::Share,
            (GroupAction::Join(_), Some(0)) => {
                self.clear_incremental();
                return Ok(Some(action));
            }
            (GroupAction::Join(join), Some(members)) => {
                if let Some(response) = self.require_member_id(join, members, ctx)? {
                    ctx.reply(id, Ok(response));
                    return Ok(None);
                }
                GroupType::Consumer
            }
            (GroupAction::JoinIncrementally(_), _)
            | (GroupAction::Sync(_) | GroupAction::Heartbeat(_) | GroupAction::Leave(_), Some(_)) => {
                GroupType::Consumer
            }
            _ => return Ok(Some(action)),
        };
        if self.deleting {
            return Err(Rejection::CoordinatorUnavailable);
        }
        let own_bytes = self
            .incremental
            .as_ref()
            .map_or(self.members_bytes, |group| group.accounted_bytes);
        let tenant = metadata.image.registry().tenant(self.id.tenant);
        let scope = Scope {
            metadata,
            tenant: &tenant.ok_or(Rejection::CoordinatorUnavailable)?.name,
            config: metadata.image.group_config(self.id.tenant, &self.id.name),
            bytes_max: ctx
                .settings
                .bytes_max
                .saturating_sub(ctx.other_bytes + self.bytes - own_bytes),
            positions: (group_type != GroupType::Share).then_some(Positions {
                offsets: &self.offsets,
                progress: &self.progress,
            }),
        };
        if let Some(group) = &mut self.incremental {
            group.handle(id, action, &scope, ctx)?;
        } else {
            match (
                IncrementalGroup::from_classic(self, group_type, &scope, ctx),
                action,
            ) {
                (
                    Err(
                        Rejection::InconsistentGroupProtocol
                        | Rejection::GroupFull(Some(GroupLimit::MemberBytes(_))),
                    ),
                    action @ GroupAction::JoinIncrementally(_),
                ) => return Ok(Some(action)),
                (Err(rejection), _) => return Err(rejection),
                (Ok(mut group), action) => {
                    // A rejected request leaves the classic group unchanged.
                    group.handle(id, action, &scope, ctx)?;
                    self.replace_classic_members(group, ctx);
                }
            }
        }
        ctx.outstanding.park(id, &self.id);
        Ok(None)
    }

    /// Returns the response for a new classic member that must rejoin with an id (KIP-394). Turns that
    /// second request into the join of a new member.
    fn require_member_id(
        &mut self,
        join: &mut Join,
        members: usize,
        ctx: &Context<'_>,
    ) -> Result<Option<GroupResponse>, Rejection> {
        if self.pending_members.contains_key(&join.member_id) {
            self.remove_pending_member(&join.member_id);
            join.new_member_id = core::mem::take(&mut join.member_id);
            return Ok(None);
        }
        if !join.member_id_required || !join.member_id.is_empty() || join.instance_id.is_some() {
            return Ok(None);
        }
        self.remove_pending_member(&join.new_member_id);
        if members + self.pending_members.len() >= ctx.config.members_per_group_max {
            return Err(GroupLimit::Members(ctx.config.members_per_group_max).exceeded());
        }
        if ctx.other_bytes + self.bytes >= ctx.settings.bytes_max {
            return Err(Rejection::Overloaded);
        }
        let deadline = ctx.now.monotonic.plus_ms(join.session_timeout_ms.into());
        self.add_pending_member(join.new_member_id.clone(), deadline);
        Ok(Some(GroupResponse::Join(JoinOutcome::MemberIdRequired(
            join.new_member_id.clone(),
        ))))
    }

    fn replace_classic_members(&mut self, group: IncrementalGroup, ctx: &mut Context<'_>) {
        self.reject_syncs(Rejection::RebalanceInProgress, ctx);
        while let Some(id) = self.members.keys().next().cloned() {
            self.take_member(&id);
        }
        self.protocol.clear();
        self.set_withheld(None);
        self.leader = None;
        self.sync_deadline = None;
        self.empty_unrecorded = false;
        self.assignment_in_flight = false;
        self.incremental = Some(Box::new(group));
    }
}

impl IncrementalGroup {
    /// Whether the group and its offsets may expire once it is empty.
    pub(in crate::group) fn may_expire(&self) -> bool {
        (!self.is_share() || self.is_tenant_deleted) && self.writes.is_clean()
    }

    fn handle(
        &mut self,
        id: RequestId,
        action: GroupAction,
        scope: &Scope<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        match action {
            GroupAction::MemberHeartbeat(request) => self.heartbeat(id, *request, scope, ctx)?,
            GroupAction::ClaimShareGroup => {
                self.writes
                    .respond_when_clean(id, GroupResponse::ClaimShareGroup(()), ctx)
            }
            GroupAction::Join(join) => self.join(id, join, Protocol::Classic, scope, ctx)?,
            GroupAction::JoinIncrementally(join) => {
                self.join(id, join, Protocol::Http, scope, ctx)?
            }
            GroupAction::Sync(sync) => self.sync(id, &sync.fence, scope, ctx)?,
            GroupAction::Heartbeat(fence) => self.classic_heartbeat(id, &fence, scope, ctx)?,
            GroupAction::Leave(leaving) => self.classic_leave(id, &leaving, ctx),
            _ => unreachable!("not a membership request"),
        }
        Ok(())
    }
}

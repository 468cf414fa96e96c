//! Handles ConsumerGroupHeartbeat (KIP-848) and ShareGroupHeartbeat (KIP-932) requests.

use alloc::string::String;

use super::assignor::Assignor;
use super::member::{Member, Profile, Protocol};
use super::subscription::{PatternScan, Scope, validate_pattern};
use super::{IncrementalGroup, Partitions};
use crate::group::pending::Context;
use crate::group::request::GroupResponse;
use crate::group::settings::{HEARTBEAT_INTERVAL_MS, NAME_BYTES_MAX, RECONCILING_INTERVAL_MS};
use crate::group::state::truncate_name;
use crate::group::{MemberHeartbeat, MemberStatus};
use crate::ids::{Generation, RequestId};
use crate::metadata::GroupType;
use crate::rejection::Rejection;

/// Validates the fields of a heartbeat, independently of the group's state.
pub(in crate::group) fn validate_heartbeat(request: &MemberHeartbeat) -> Result<(), Rejection> {
    let has_valid_type = match request.group_type {
        GroupType::Classic => false,
        GroupType::Consumer => true,
        GroupType::Share => request.instance_id.is_none() && request.pattern.is_none(),
    };
    let has_required_fields = match request.member_epoch {
        MemberHeartbeat::JOIN => {
            (request.topics.is_some() || request.pattern.is_some())
                && (request.rebalance_timeout_ms.is_some()
                    || request.group_type == GroupType::Share)
                && request.owned.as_ref().is_none_or(Partitions::is_empty)
        }
        MemberHeartbeat::LEAVE_TEMPORARILY => request.instance_id.is_some(),
        epoch => epoch >= MemberHeartbeat::LEAVE,
    };
    let mut names = request
        .topics
        .iter()
        .flatten()
        .chain(&request.instance_id)
        .chain([&request.member_id]);
    if !has_valid_type
        || !has_required_fields
        || names.any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX)
    {
        return Err(Rejection::InvalidRequest);
    }
    if let Some(name) = &request.assignor {
        Assignor::from_name(name).ok_or(Rejection::UnsupportedAssignor)?;
    }
    request.pattern.as_deref().map_or(Ok(()), validate_pattern)
}

impl IncrementalGroup {
    pub(super) fn heartbeat(
        &mut self,
        id: RequestId,
        mut request: MemberHeartbeat,
        scope: &Scope<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        let Ok(epoch) = u32::try_from(request.member_epoch).map(Generation) else {
            return self.leave(id, &request, ctx);
        };
        let member_id = request.member_id.clone();
        let now = ctx.now.monotonic;
        let (previous_id, mut profile, mut scan) = if epoch == Generation::ZERO {
            request.owned = Some(Partitions::new());
            (
                self.replaced_member(&request)?,
                Profile::default(),
                PatternScan::default(),
            )
        } else {
            let member = self.check_member(&member_id, request.instance_id.as_deref())?;
            self.check_epoch(member, epoch, request.owned.as_ref())?;
            (
                member_id.clone(),
                member.profile.clone(),
                member.scan.clone(),
            )
        };
        // A client repeats its subscription after any failed request.
        let is_full = request.topics.is_some() || request.pattern.is_some();
        let owned = request.owned.take();
        let principal = request.principal.take();
        let group_type = request.group_type;
        let session_ms = scope.config.session_timeout_ms(group_type);
        let session_ms = session_ms.unwrap_or(ctx.config.group_session_timeout_ms);
        profile.session_timeout_ms = session_ms;
        apply_fields(&mut profile, &mut scan, request);
        scan.advance(&mut profile, principal.as_ref(), scope)?;
        self.put_member(&member_id, &previous_id, profile, scope, ctx)?;
        self.refresh_topics(scope)?;
        self.set_has_left(&member_id, false);
        let member = self.member_mut(&member_id);
        member.scan = scan;
        member.reported_epoch = epoch;
        let revision = member.revision;
        self.renew_session(&member_id, now);
        self.update_target(now);
        self.reconcile(&member_id, owned.as_ref(), now);

        let member = &self.members[&member_id];
        let is_outdated = member.revision != revision
            || member.epoch != epoch
            || owned.is_some_and(|owned| owned != member.assigned);
        let is_settled =
            self.has_current_target() && member.is_reconciled() && !member.scan.is_incomplete();
        let settled_ms = scope
            .config
            .heartbeat_interval_ms(group_type)
            .filter(|interval_ms| *interval_ms < session_ms)
            .unwrap_or(HEARTBEAT_INTERVAL_MS.min(session_ms / 3));
        let interval_ms = if is_settled {
            settled_ms
        } else {
            settled_ms.min(RECONCILING_INTERVAL_MS)
        };
        let status = MemberStatus {
            member_epoch: member.epoch.get().cast_signed(),
            heartbeat_interval_ms: interval_ms,
            assignment: (is_full || is_outdated)
                .then(|| self.assignment_by_id(member, &member.assigned)),
        };
        self.writes.respond(
            member.revision,
            id,
            GroupResponse::MemberHeartbeat(status),
            ctx,
        );
        Ok(())
    }

    /// The id of the member whose partitions a joining member inherits, or else its own id.
    fn replaced_member(&self, request: &MemberHeartbeat) -> Result<String, Rejection> {
        let Some(id) = self.holder_of(request.instance_id.as_deref()) else {
            return Ok(request.member_id.clone());
        };
        let holder = &self.members[id];
        // A static member of the classic protocol does not leave when it shuts down.
        if *id != request.member_id
            && !holder.has_left
            && holder.profile.protocol == Protocol::Heartbeat
        {
            return Err(Rejection::UnreleasedInstanceId);
        }
        Ok(id.clone())
    }

    /// Accepts the current epoch. Also accepts the previous one, because the response that advanced it
    /// may have been lost, if the client consumes only partitions that the member holds.
    fn check_epoch(
        &self,
        member: &Member,
        epoch: Generation,
        owned: Option<&Partitions>,
    ) -> Result<(), Rejection> {
        let is_held = |owned: &Partitions| {
            owned
                .difference(&member.assigned)
                .all(|partition| member.revoking.contains(partition))
        };
        let is_retry =
            || epoch == member.reported_epoch && (self.is_share() || owned.is_some_and(is_held));
        if member.profile.protocol != Protocol::Heartbeat {
            Err(Rejection::UnknownMember)
        } else if !member.has_left && (epoch == member.epoch || is_retry()) {
            Ok(())
        } else {
            Err(Rejection::FencedMemberEpoch)
        }
    }

    fn leave(
        &mut self,
        id: RequestId,
        request: &MemberHeartbeat,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        let member_id = &request.member_id;
        let now = ctx.now.monotonic;
        self.check_member(member_id, request.instance_id.as_deref())?;
        if request.member_epoch == MemberHeartbeat::LEAVE {
            self.remove_member(member_id, "a member left", ctx);
        } else {
            self.set_has_left(member_id, true);
            self.renew_session(member_id, now);
            self.reconcile(member_id, Some(&Partitions::new()), now);
        }
        let status = MemberStatus {
            member_epoch: request.member_epoch,
            heartbeat_interval_ms: 0,
            assignment: None,
        };
        self.writes
            .respond_when_clean(id, GroupResponse::MemberHeartbeat(status), ctx);
        Ok(())
    }

    pub(super) fn set_has_left(&mut self, id: &str, has_left: bool) {
        if core::mem::replace(&mut self.member_mut(id).has_left, has_left) != has_left {
            self.member_mut(id).revision = self.writes.modify();
        }
    }
}

/// Applies the fields that the request contains.
fn apply_fields(profile: &mut Profile, scan: &mut PatternScan, request: MemberHeartbeat) {
    if request.member_epoch == MemberHeartbeat::JOIN {
        profile.instance_id = request.instance_id;
        profile.client_id = truncate_name(request.client_id);
        profile.client_host = truncate_name(request.client_host);
    }
    if let Some(rack) = request.rack_id {
        profile.rack_id = Some(truncate_name(rack));
    }
    if let Some(timeout_ms) = request.rebalance_timeout_ms {
        profile.rebalance_timeout_ms = timeout_ms;
    }
    if let Some(topics) = request.topics {
        profile.topics = topics;
    }
    if let Some(name) = request.assignor {
        profile.assignor = Assignor::from_name(&name);
    }
    if request.pattern.is_some() && request.pattern != profile.pattern {
        profile.pattern = request.pattern.filter(|pattern| !pattern.is_empty());
        *scan = PatternScan::default();
    }
}

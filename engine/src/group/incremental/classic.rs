//! Serves JoinGroup, SyncGroup, Heartbeat and LeaveGroup in a consumer group, for classic Kafka
//! consumers and HTTP members.
//!
//! The generation of such a member is its member epoch, and no member is the leader. A heartbeat reports
//! a rebalance only if the member's own assignment must change. The member then rejoins, which reports
//! the partitions that it still owns, and reads its new assignment with a sync.

use alloc::string::String;
use alloc::vec::Vec;

use super::assignor::Assignor;
use super::consumer_protocol::{decode_subscription, encode_assignment};
use super::member::{PendingJoin, Profile, Protocol};
use super::subscription::Scope;
use super::{IncrementalGroup, Partitions};
use crate::group::pending::Context;
use crate::group::request::{
    GroupResponse, Join, JoinOutcome, Joined, LeavingMember, MemberFence, Synced,
};
use crate::group::state;
use crate::ids::RequestId;
use crate::metadata::GroupType;
use crate::rejection::Rejection;
use crate::time::Monotonic;

pub(super) const PROTOCOL_TYPE: &str = GroupType::Consumer.name();

impl Profile {
    /// Converts a classic member. Also returns the partitions that it owned when it last joined.
    pub(super) fn from_classic(
        member: state::Member,
        protocol: Protocol,
        scope: &Scope<'_>,
    ) -> Result<(Self, Partitions), Rejection> {
        let (name, metadata) = member
            .protocols
            .first()
            .ok_or(Rejection::InconsistentGroupProtocol)?;
        let (topics, owned) =
            decode_subscription(metadata).ok_or(Rejection::InconsistentGroupProtocol)?;
        let profile = Self {
            protocol,
            instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            topics,
            assignor: Assignor::from_name(name),
            classic_protocols: member.protocols,
            ..Self::default()
        };
        Ok((profile, scope.partitions(owned)))
    }

    fn classic_protocol(&self) -> String {
        self.classic_protocols
            .first()
            .map(|protocol| protocol.0.clone())
            .unwrap_or_default()
    }
}

impl IncrementalGroup {
    pub(super) fn join(
        &mut self,
        id: RequestId,
        join: Join,
        protocol: Protocol,
        scope: &Scope<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        if join.protocol_type != PROTOCOL_TYPE {
            return Err(Rejection::InconsistentGroupProtocol);
        }
        let instance = join.instance_id.as_deref();
        let now = ctx.now.monotonic;
        let (member_id, instance_id) = if join.member_id.is_empty() {
            (join.new_member_id.clone(), join.instance_id.clone())
        } else {
            let member = self.check_member(&join.member_id, instance)?;
            (join.member_id.clone(), member.profile.instance_id.clone())
        };
        let previous_id = self.holder_of(instance).unwrap_or(&member_id).clone();
        let timeout_ms = u64::from(join.rebalance_timeout_ms);
        let classic = state::Member::new(
            Join {
                instance_id,
                ..join
            },
            now,
        );
        let (profile, mut owned) = Profile::from_classic(classic, protocol, scope)?;
        let was_empty = self.members.is_empty();
        self.put_member(&member_id, &previous_id, profile, scope, ctx)?;
        self.refresh_topics(scope)?;
        self.set_has_left(&member_id, false);
        if was_empty {
            self.assign_after =
                now.plus_ms(ctx.settings.initial_rebalance_delay_ms.min(timeout_ms));
        }
        self.update_target(now);
        let member = self.member_mut(&member_id);
        owned.retain(|partition| {
            member.assigned.contains(partition) || member.revoking.contains(partition)
        });
        // A member that has nothing to consume waits for its partitions, which saves it another join.
        let is_idle = owned.is_empty() && member.assigned.is_disjoint(&member.target);
        let deadline = if is_idle {
            now.plus_ms(timeout_ms)
        } else {
            now
        };
        if let Some(previous) = member.pending_join.replace(PendingJoin {
            id,
            owned,
            deadline,
        }) {
            ctx.reject(previous.id, Rejection::RebalanceInProgress);
        }
        self.try_complete_join(&member_id, ctx);
        Ok(())
    }

    /// Responds to the pending joins that have their partitions or have timed out.
    pub(super) fn complete_joins(&mut self, ctx: &mut Context<'_>) {
        // The second pass assigns the partitions that the first one has released.
        for _ in 0..2 {
            for id in self.select(|member| member.pending_join.is_some()) {
                self.try_complete_join(&id, ctx);
            }
        }
    }

    fn try_complete_join(&mut self, id: &str, ctx: &mut Context<'_>) {
        let now = ctx.now.monotonic;
        let has_target = self.has_current_target();
        let Some(join) = self.member_mut(id).pending_join.take() else {
            return;
        };
        self.reconcile(id, Some(&join.owned), now);
        let member = self.members.get_mut(id).expect("unknown member");
        if now < join.deadline && !(has_target && member.is_reconciled()) {
            let deadline = member.pending_join.insert(join).deadline;
            return self.wake_by(deadline);
        }
        if has_target && member.revoking.is_empty() && member.epoch != self.epoch {
            member.epoch = self.epoch;
            member.revision = self.writes.modify();
        }
        member.is_notified = false;
        let joined = Joined {
            generation: member.epoch,
            protocol_type: PROTOCOL_TYPE.into(),
            protocol: member.profile.classic_protocol(),
            leader: String::new(),
            member_id: id.into(),
            members: Vec::new(),
            skip_assignment: false,
        };
        self.writes.respond(
            member.revision,
            join.id,
            GroupResponse::Join(JoinOutcome::Joined(joined)),
            ctx,
        );
        self.renew_session(id, now);
    }

    /// Renews the member's session, and returns whether it must rejoin.
    fn poll(
        &mut self,
        fence: &MemberFence,
        scope: &Scope<'_>,
        now: Monotonic,
    ) -> Result<bool, Rejection> {
        self.check_fence(fence)?;
        if self.members[&fence.member_id].profile.protocol == Protocol::Heartbeat {
            return Err(Rejection::UnknownMember);
        }
        self.refresh_topics(scope)?;
        self.renew_session(&fence.member_id, now);
        self.update_target(now);
        let member = self
            .members
            .get_mut(&fence.member_id)
            .expect("unknown member");
        // The members of a classic group need a common generation.
        let must_rejoin = member.can_reconcile(&self.held)
            || self.downgrade_protocol.is_some() && member.epoch != self.epoch;
        if must_rejoin {
            let deadline = member.start_rebalance_timeout(now);
            self.wake_by(deadline);
        } else {
            member.rebalance_deadline = None;
            member.is_notified = false;
        }
        Ok(must_rejoin)
    }

    pub(super) fn classic_heartbeat(
        &mut self,
        id: RequestId,
        fence: &MemberFence,
        scope: &Scope<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        if self.poll(fence, scope, ctx.now.monotonic)? {
            self.member_mut(&fence.member_id).is_notified = true;
            return Err(Rejection::RebalanceInProgress);
        }
        ctx.reply(id, Ok(GroupResponse::Heartbeat(())));
        Ok(())
    }

    /// Returns the member's assignment. An HTTP member that must rejoin gets the partitions that it keeps,
    /// but only after a heartbeat has reported the rebalance: some clients send nothing but fetches.
    pub(super) fn sync(
        &mut self,
        id: RequestId,
        fence: &MemberFence,
        scope: &Scope<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        let must_rejoin = self.poll(fence, scope, ctx.now.monotonic)?;
        let member = &self.members[&fence.member_id];
        let partitions = if !must_rejoin || member.profile.protocol != Protocol::Http {
            &member.assigned
        } else if member.is_notified {
            &(&member.assigned & &member.target)
        } else {
            return Err(Rejection::RebalanceInProgress);
        };
        let synced = GroupResponse::Sync(Synced {
            assignment: encode_assignment(&self.assignment(member, partitions)),
            protocol_type: PROTOCOL_TYPE.into(),
            protocol: member.profile.classic_protocol(),
        });
        self.writes.respond(member.revision, id, synced, ctx);
        Ok(())
    }

    /// Removes members of any protocol, because administrators use LeaveGroup too.
    pub(super) fn classic_leave(
        &mut self,
        id: RequestId,
        leaving: &[LeavingMember],
        ctx: &mut Context<'_>,
    ) {
        // The request may be long, so the members are searched only once.
        let instances = self
            .members
            .iter()
            .filter_map(|(id, member)| Some((member.profile.instance_id.clone()?, id.clone())));
        let instances: alloc::collections::BTreeMap<_, _> = instances.collect();
        let mut removed = alloc::collections::BTreeSet::new();
        let remove = |leaving: &LeavingMember| {
            let member_id = match &leaving.instance_id {
                Some(instance) => instances.get(instance).ok_or(Rejection::UnknownMember)?,
                None => &leaving.member_id,
            };
            if !leaving.member_id.is_empty() && leaving.member_id != *member_id {
                return Err(Rejection::FencedInstanceId);
            }
            if !removed.contains(member_id) {
                self.check_member(member_id, None)?;
                self.remove_member(member_id, "a member left", ctx);
                removed.insert(member_id.clone());
            }
            Ok(())
        };
        let results = leaving.iter().map(remove).collect();
        self.writes
            .respond_when_clean(id, GroupResponse::Leave(results), ctx);
    }
}

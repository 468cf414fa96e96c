//! Groups that rebalance incrementally, because the coordinator assigns their partitions: consumer
//! groups (KIP-848) and share groups (KIP-932).
//!
//! A change of members, subscriptions or topics advances the *group epoch*. The assignor then computes
//! a target assignment, whose *assignment epoch* is that group epoch. Each member moves to its target
//! with its own requests: it first revokes the partitions that it loses, and then receives its new
//! partitions as other members release them. Its *member epoch* becomes the assignment epoch whenever it
//! releases or receives partitions. A share member simply has all partitions of its topics.
//!
//! Invariants:
//! 1. A partition is held (assigned or being revoked) by at most one member of a consumer group, and
//!    `held` is the set of these partitions.
//! 2. A member that releases a partition gets a new epoch, which fences its earlier requests.
//! 3. A member learns its epoch and assignment only after they are committed to the log.
//! 4. A share group never changes its type, and no other group becomes a share group.

mod assignor;
mod classic;
mod consumer_protocol;
mod describe;
mod dispatch;
mod heartbeat;
mod member;
mod migration;
mod persistence;
mod subscription;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use minicbor::{Decode, Encode};

use crate::invariants::{Checker, invariant, invariant_eq};

#[cfg(test)]
pub(super) use consumer_protocol::encode_assignment;
pub(super) use consumer_protocol::{
    decode_assignment, metadata_bytes, replace_partitions, subscribed_topics, topic_entries,
};
pub(super) use heartbeat::validate_heartbeat;
pub use subscription::{GroupMetadata, Pattern};

use self::assignor::Assignor;
use self::member::{Member, Profile, Protocol};
use self::persistence::WriteState;
use self::subscription::{Scope, Topics};
use super::GroupEffect;
use super::pending::Context;
use super::settings::{ASSIGNMENT_ITEMS_PER_MS, GROUP_PARTITIONS_MAX, HTTP_WORKER_PREFIX};
use crate::group::request::{GroupState, MemberFence};
use crate::ids::{Generation, PartitionId, RequestId};
use crate::metadata::GroupType;
use crate::rejection::{GroupLimit, Rejection};
use crate::time::Monotonic;

/// Estimated memory of a partition of a consumer group, in bytes.
const PARTITION_BYTES: usize = 128;

type Partitions = BTreeSet<PartitionId>;

/// The members and assignments of a consumer or share group. The numbered fields are its record.
#[derive(Debug, Default, Encode, Decode)]
pub(super) struct IncrementalGroup {
    #[n(0)]
    group_type: GroupType,
    #[n(1)]
    epoch: Generation,
    #[n(2)]
    assignment_epoch: Generation,
    /// The group epoch in which `topics` last changed.
    #[n(3)]
    topics_epoch: Generation,
    /// The subscribed topics that exist.
    #[n(4)]
    topics: Topics,
    #[n(5)]
    members: BTreeMap<String, Member>,
    #[n(6)]
    empty_since_ms: Option<u64>,
    #[cbor(skip)]
    held: Partitions,
    /// The [`GroupMetadata::version`] from which `topics` was resolved.
    #[cbor(skip)]
    metadata_version: Option<u64>,
    /// The earliest time for the next run of the assignor.
    #[cbor(skip)]
    assign_after: Monotonic,
    /// The earliest deadline that was set since the group's timer was last updated.
    #[cbor(skip)]
    new_deadline: Option<Monotonic>,
    /// Why the group epoch advanced, until that has been reported.
    #[cbor(skip)]
    rebalance_reason: Option<&'static str>,
    #[cbor(skip)]
    is_rebalancing: bool,
    #[cbor(skip)]
    pub is_tenant_deleted: bool,
    /// Set if only classic members remain and all of them support this protocol.
    #[cbor(skip)]
    downgrade_protocol: Option<String>,
    /// The memory that is included in the size of the enclosing group, in bytes.
    #[cbor(skip)]
    accounted_bytes: usize,
    #[cbor(skip)]
    writes: WriteState,
}

impl IncrementalGroup {
    pub(super) fn group_type(&self) -> GroupType {
        self.group_type
    }

    pub(super) fn is_share(&self) -> bool {
        self.group_type == GroupType::Share
    }

    fn is_http_worker(&self, id: &str) -> bool {
        self.is_share() && id.starts_with(HTTP_WORKER_PREFIX)
    }

    fn has_current_target(&self) -> bool {
        self.assignment_epoch == self.epoch
    }

    pub(super) fn state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if !self.has_current_target() {
            GroupState::Assigning
        } else if self.members.values().all(Member::is_reconciled) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// Estimated memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let members = self
            .members
            .iter()
            .map(|(id, member)| member.profile.bytes(id));
        members.sum::<usize>() + self.topics_bytes(&self.topics)
    }

    fn topics_bytes(&self, topics: &Topics) -> usize {
        let partition_bytes = if self.is_share() { 0 } else { PARTITION_BYTES };
        let names = topics.values().map(|topic| topic.name.len() + 64);
        names.sum::<usize>() + partition_bytes * partition_count(topics)
    }

    fn advance_epoch(&mut self, reason: &'static str) {
        self.epoch = Generation(self.epoch.get() % i32::MAX as u32 + 1);
        self.rebalance_reason.get_or_insert(reason);
        self.writes.modify();
    }

    fn wake_by(&mut self, at: Monotonic) {
        self.new_deadline = Some(self.new_deadline.map_or(at, |deadline| deadline.min(at)));
    }

    /// The member with an id that the caller has checked.
    fn member_mut(&mut self, id: &str) -> &mut Member {
        self.members.get_mut(id).expect("unknown member")
    }

    /// The id of the static member with this instance id.
    fn holder_of(&self, instance: Option<&str>) -> Option<&String> {
        let instance = Some(instance?);
        let mut members = self.members.iter();
        Some(
            members
                .find(|(_, member)| member.profile.instance_id.as_deref() == instance)?
                .0,
        )
    }

    /// Rejects an unknown member, and a static member whose instance id has been taken over.
    fn check_member(&self, id: &str, instance: Option<&str>) -> Result<&Member, Rejection> {
        match self.members.get(id) {
            Some(member)
                if instance.is_none() || member.profile.instance_id.as_deref() == instance =>
            {
                Ok(member)
            }
            _ if self.holder_of(instance).is_some() => Err(Rejection::FencedInstanceId),
            _ => Err(Rejection::UnknownMember),
        }
    }

    /// Rejects a caller that is not a member in its current epoch.
    pub(super) fn check_fence(&self, fence: &MemberFence) -> Result<(), Rejection> {
        let member = self.check_member(&fence.member_id, fence.instance_id.as_deref())?;
        match member.profile.protocol {
            _ if member.has_left => Err(Rejection::UnknownMember),
            _ if fence.generation == member.epoch => Ok(()),
            Protocol::Heartbeat => Err(Rejection::StaleMemberEpoch),
            Protocol::Classic | Protocol::Http => {
                Err(Rejection::stale_generation(fence.generation, member.epoch))
            }
        }
    }

    /// Restarts a member's session timeout.
    pub(super) fn renew_session(&mut self, id: &str, now: Monotonic) {
        if let Some(member) = self.members.get_mut(id) {
            let deadline = now.plus_ms(member.profile.session_timeout_ms.into());
            member.session_deadline = deadline;
            self.wake_by(deadline);
        }
    }

    /// Adds or updates a member, if the limits allow it. `previous_id` differs from `id` if the member
    /// replaces a static member, whose partitions it inherits.
    fn put_member(
        &mut self,
        id: &str,
        previous_id: &str,
        profile: Profile,
        scope: &Scope<'_>,
        ctx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        match self.members.get(id) {
            Some(_) if id != previous_id => return Err(Rejection::FencedInstanceId),
            Some(member) if member.profile == profile => return Ok(()),
            _ => {}
        }
        let previous = self.members.get(previous_id).map(|member| &member.profile);
        let others = self
            .members
            .iter()
            .filter(|(other, _)| *other != previous_id);
        let members_bytes = profile.bytes(id)
            + others
                .clone()
                .map(|(id, member)| member.profile.bytes(id))
                .sum::<usize>();
        let grows = previous.is_none_or(|previous| previous.bytes(previous_id) < profile.bytes(id));
        // An HTTP worker also runs without membership, so it leaves half of each limit to the clients that need one.
        let divisor = if self.is_http_worker(id) { 2 } else { 1 };
        let members_max = ctx.config.members_per_group_max / divisor;
        if previous.is_none() && self.members.len() >= members_max {
            return Err(GroupLimit::Members(members_max).exceeded());
        }
        let bytes_max = ctx.settings.group_members_bytes_max / divisor;
        if grows && members_bytes > bytes_max {
            return Err(GroupLimit::MemberBytes(bytes_max).exceeded());
        }
        let topics = scope.resolve(others.map(|(_, member)| &member.profile).chain([&profile]))?;
        if members_bytes + self.topics_bytes(&topics) > scope.bytes_max.max(self.accounted_bytes) {
            return Err(Rejection::Overloaded);
        }
        let reason = match previous {
            None => Some("a member joined"),
            Some(previous) if !previous.has_same_subscription(&profile) => {
                Some("a member changed its subscription")
            }
            Some(_) => None,
        };
        self.set_topics(topics, reason, scope);
        let mut member = self
            .members
            .remove(previous_id)
            .unwrap_or_else(|| Member::new(self.epoch));
        if id != previous_id
            && let Some(join) = member.pending_join.take()
        {
            ctx.reject(join.id, Rejection::FencedInstanceId);
        }
        if self.is_share() && reason.is_some() {
            member.epoch = self.epoch;
        }
        member.profile = profile;
        member.revision = self.writes.modify();
        self.members.insert(id.into(), member);
        Ok(())
    }

    /// Applies the changes to topics since the previous request.
    fn refresh_topics(&mut self, scope: &Scope<'_>) -> Result<(), Rejection> {
        if self.metadata_version != Some(scope.metadata.version) {
            let topics = scope.resolve(self.members.values().map(|member| &member.profile))?;
            let added_bytes = self
                .topics_bytes(&topics)
                .saturating_sub(self.topics_bytes(&self.topics));
            // Without memory for new partitions, the group keeps consuming its current ones.
            if added_bytes <= scope.bytes_max.saturating_sub(self.accounted_bytes) {
                self.set_topics(topics, None, scope);
            }
        }
        Ok(())
    }

    /// Advances the group epoch if the topics have changed or there is another `reason`.
    fn set_topics(&mut self, topics: Topics, reason: Option<&'static str>, scope: &Scope<'_>) {
        // Withheld partitions also depend on the offsets, so every request resolves them again.
        let is_final = topics.values().all(|topic| topic.withheld.is_empty());
        self.metadata_version = is_final.then_some(scope.metadata.version);
        if topics != self.topics {
            self.advance_epoch(reason.unwrap_or("a subscribed topic changed"));
            self.topics = topics;
            self.topics_epoch = self.epoch;
        } else if let Some(reason) = reason {
            self.advance_epoch(reason);
        }
    }

    fn remove_member(&mut self, id: &str, reason: &'static str, ctx: &mut Context<'_>) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        for partition in member.assigned.iter().chain(&member.revoking) {
            self.held.remove(partition);
        }
        if let Some(join) = member.pending_join {
            ctx.reject(join.id, Rejection::UnknownMember);
        }
        self.advance_epoch(reason);
    }

    /// The assignor that most members prefer.
    fn assignor(&self) -> Assignor {
        let votes = |assignor| {
            self.members
                .values()
                .filter(|member| member.profile.assignor == Some(assignor))
                .count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    /// Computes the target assignment if it is outdated. A large group pauses between runs, which limits
    /// its use of the core and combines the changes in between.
    fn update_target(&mut self, now: Monotonic) {
        if self.has_current_target() {
            return;
        }
        // An empty group has no deferred work, so that no record can follow its tombstone.
        if now < self.assign_after && !self.members.is_empty() {
            return self.wake_by(self.assign_after);
        }
        let mut subscribers: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
        for (index, member) in self.members.values().enumerate() {
            for name in member.profile.subscribed() {
                subscribers.entry(name).or_default().push(index);
            }
        }
        self.topics
            .retain(|_, topic| subscribers.contains_key(&topic.name));
        self.assignment_epoch = self.epoch;
        self.writes.modify();
        if self.is_share() {
            return;
        }
        let items =
            partition_count(&self.topics) + subscribers.values().map(Vec::len).sum::<usize>();
        self.assign_after = now.plus_ms((items / ASSIGNMENT_ITEMS_PER_MS) as u64);
        let topics = self
            .topics
            .iter()
            .map(|(id, topic)| (*id, topic.partitions, &subscribers[&topic.name][..]));
        let previous: Vec<_> = self.members.values().map(|member| &member.target).collect();
        let targets = self.assignor().assign(topics, &previous);
        let withheld = self.topics.iter().flat_map(|(id, topic)| {
            (!topic.withheld.is_empty())
                .then(|| (*id, Vec::from_iter(topic.withheld.iter().copied())))
        });
        let withheld = member::by_topic::flatten(withheld);
        for (member, mut target) in self.members.values_mut().zip(targets) {
            target.retain(|partition| !withheld.contains(partition));
            member.target = target;
        }
        for id in self.select(|member| member.has_left) {
            self.reconcile(&id, Some(&Partitions::new()), now);
        }
    }

    /// Moves a member toward its target. `owned` is the set of partitions that the client reports.
    fn reconcile(&mut self, id: &str, owned: Option<&Partitions>, now: Monotonic) {
        let member = self.members.get_mut(id).expect("unknown member");
        let has_changed = match self.group_type {
            GroupType::Share => member.epoch < self.topics_epoch,
            _ => member.reconcile(owned, &mut self.held),
        };
        if has_changed {
            member.revision = self.writes.modify();
        }
        if member.revoking.is_empty() {
            member.rebalance_deadline = None;
            if has_changed {
                member.epoch = self.assignment_epoch;
            }
        } else {
            let deadline = member.start_rebalance_timeout(now);
            self.wake_by(deadline);
        }
    }

    fn select(&self, matches: impl Fn(&Member) -> bool) -> Vec<String> {
        let selected = self.members.iter().filter(|(_, member)| matches(member));
        selected.map(|(id, _)| id.clone()).collect()
    }

    /// Processes all expired deadlines.
    pub(super) fn wake(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.monotonic;
        for id in self.select(|member| member.pending_join.is_none() && member.deadline() <= now) {
            let reason = if self.members[&id].session_deadline <= now {
                "a member's session timed out"
            } else {
                "a member exceeded its rebalance timeout"
            };
            self.remove_member(&id, reason, ctx);
            // A timeout is the normal way for an HTTP worker to leave.
            if !self.is_http_worker(&id) {
                ctx.out.push(GroupEffect::MemberEvicted);
            }
        }
        self.update_target(now);
        self.complete_joins(ctx);
    }

    /// The earliest deadline of the group, whose record may be written from `rewrite_after`.
    pub(super) fn next_wake(&self, rewrite_after: Monotonic) -> Option<Monotonic> {
        let assignment = (!self.has_current_target()).then_some(self.assign_after);
        let members = self.members.values().map(Member::deadline);
        let write = self.writes.needs_write().then_some(rewrite_after);
        members.chain(assignment).chain(write).min()
    }

    /// Gives the members full timeouts after a failover.
    pub(super) fn finish_loading(&mut self, now: Monotonic) {
        for id in self.select(|_| true) {
            self.renew_session(&id, now);
        }
    }

    /// Drops a canceled request.
    pub(super) fn cancel_request(&mut self, request: RequestId, now: Monotonic) {
        self.writes.cancel(request);
        for id in self.select(|member| {
            member
                .pending_join
                .as_ref()
                .is_some_and(|join| join.id == request)
        }) {
            self.member_mut(&id).pending_join = None;
            self.renew_session(&id, now);
        }
    }

    pub(super) fn check_invariants(&self, checker: &mut Checker) {
        let mut held = 0;
        for (id, member) in checker.walk(&self.members) {
            checker.count(member.profile.topics.len() + member.profile.matched.len());
            for partition in checker
                .walk(&member.assigned)
                .chain(checker.walk(&member.revoking))
            {
                invariant!(
                    1,
                    self.held.contains(partition),
                    "partition {partition} of member {id} is not held"
                );
                held += 1;
            }
        }
        invariant_eq!(1, self.held.len(), held);
        self.writes.check_invariants(checker);
    }
}

fn partition_count(topics: &Topics) -> usize {
    topics.values().map(|topic| topic.partitions as usize).sum()
}

fn check_partition_count(topics: &Topics) -> Result<(), Rejection> {
    if partition_count(topics) > GROUP_PARTITIONS_MAX {
        return Err(GroupLimit::Partitions(GROUP_PARTITIONS_MAX).exceeded());
    }
    Ok(())
}

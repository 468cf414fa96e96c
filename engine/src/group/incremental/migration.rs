//! Converts a classic group to a consumer group and back, while its members keep their partitions.
//!
//! A classic group is converted when a KIP-848 consumer or an HTTP member joins it. After the last such
//! member has left, the classic members rejoin until they have the same epoch. The group is then stored
//! as a classic group without a leader, and rebalances to elect one.

use alloc::string::String;

use super::IncrementalGroup;
use super::classic::PROTOCOL_TYPE;
use super::consumer_protocol::{decode_assignment, encode_assignment, topic_entries};
use super::member::{ENTRY_BYTES, Member, PendingJoin, Profile, Protocol};
use super::subscription::Scope;
use crate::group::pending::Context;
use crate::group::record::{RecordedGroup, RecordedMember};
use crate::group::request::GroupState;
use crate::group::settings::{GROUP_PARTITIONS_MAX, HTTP_USER_DATA_PREFIX};
use crate::group::state::Group;
use crate::metadata::GroupType;
use crate::rejection::{GroupKind, GroupLimit, Rejection};

impl IncrementalGroup {
    /// Builds the equivalent of a classic group, which is not modified.
    pub(super) fn from_classic(
        classic: &Group,
        group_type: GroupType,
        scope: &Scope<'_>,
        ctx: &Context<'_>,
    ) -> Result<Self, Rejection> {
        let now = ctx.now.monotonic;
        let inconsistent = Rejection::InconsistentGroupProtocol;
        if group_type == GroupType::Share && !classic.is_removable() {
            return Err(Rejection::WrongGroupType(Some(GroupKind::Consumer)));
        }
        if !classic.members.is_empty() && classic.protocol_type != PROTOCOL_TYPE {
            return Err(inconsistent);
        }
        if classic.replacement_in_flight || !classic.queued_replacements.is_empty() {
            return Err(Rejection::CoordinatorLoading);
        }
        // A small request can repeat a rejected conversion, so a group that would be too large is not decoded.
        let members = classic.members.values();
        let subscriptions = members.filter_map(|member| member.protocols.first());
        let entries = subscriptions.map(|(_, metadata)| topic_entries(metadata));
        let bytes_max = ctx.settings.group_members_bytes_max;
        if entries.sum::<usize>() * ENTRY_BYTES > bytes_max {
            return Err(GroupLimit::MemberBytes(bytes_max).exceeded());
        }
        let epoch = classic.generation.max(classic.max_used_generation);
        let mut group = Self {
            group_type,
            epoch,
            assignment_epoch: epoch,
            ..Self::default()
        };
        group.writes.modify();
        for (id, old) in &classic.members {
            let (profile, owned) = Profile::from_classic(old.clone(), Protocol::Classic, scope)?;
            let (assigned, user_data) = decode_assignment(&old.assignment).ok_or(inconsistent)?;
            let assigned = scope.partitions(assigned);
            // The server cannot replace an assignor that sends its own data or shares partitions.
            let is_custom = !user_data.is_empty() && !user_data.starts_with(HTTP_USER_DATA_PREFIX);
            if is_custom
                || !assigned
                    .iter()
                    .all(|partition| group.held.insert(*partition))
            {
                return Err(inconsistent);
            }
            let mut member = Member {
                profile,
                assigned,
                session_deadline: old.session_deadline,
                ..Member::new(classic.generation)
            };
            member.pending_join = old.pending_join.map(|id| PendingJoin {
                id,
                owned: owned.clone(),
                deadline: now,
            });
            member.revoking = owned;
            member.revision = group.writes.modify();
            group.members.insert(id.clone(), member);
            if old.is_waiting() {
                group.renew_session(id, now);
            }
        }
        // During a cooperative rebalance, a member may still consume partitions that are in no assignment.
        for member in group.members.values_mut() {
            member
                .revoking
                .retain(|partition| group.held.insert(*partition));
            member.target = &member.assigned | &member.revoking;
        }
        if group.held.len() > GROUP_PARTITIONS_MAX {
            return Err(GroupLimit::Partitions(GROUP_PARTITIONS_MAX).exceeded());
        }
        if !group.members.is_empty() {
            group.advance_epoch("the classic group became a consumer group");
        }
        Ok(group)
    }

    /// A protocol that all members support, if all of them are classic members.
    pub(super) fn common_classic_protocol(&self) -> Option<String> {
        let profiles = || self.members.values().map(|member| &member.profile);
        let is_common = |name: &&String| {
            profiles().all(|profile| {
                profile.protocol == Protocol::Classic
                    && profile
                        .classic_protocols
                        .iter()
                        .any(|protocol| protocol.0 == **name)
            })
        };
        profiles()
            .next()?
            .classic_protocols
            .iter()
            .map(|protocol| &protocol.0)
            .find(is_common)
            .cloned()
    }

    /// The equivalent classic group, if there is one.
    pub(super) fn to_classic(&self) -> Option<RecordedGroup> {
        let protocol = self.downgrade_protocol.clone()?;
        let is_ready =
            |member: &Member| member.epoch == self.epoch && member.pending_join.is_none();
        if self.state() != GroupState::Stable || !self.members.values().all(is_ready) {
            return None;
        }
        let members = self.members.iter().map(|(id, member)| {
            let profile = member.profile.clone();
            RecordedMember {
                member_id: id.clone(),
                instance_id: profile.instance_id,
                client_id: profile.client_id,
                client_host: profile.client_host,
                session_timeout_ms: profile.session_timeout_ms,
                rebalance_timeout_ms: profile.rebalance_timeout_ms,
                protocols: profile.classic_protocols,
                assignment: encode_assignment(&self.assignment(member, &member.assigned)),
            }
        });
        Some(RecordedGroup {
            generation: self.epoch,
            protocol_type: PROTOCOL_TYPE.into(),
            protocol,
            leader: None,
            empty_since_ms: None,
            members: members.collect(),
        })
    }
}

//! Describes consumer and share groups.

use alloc::vec::Vec;

use super::consumer_protocol::{encode_assignment, encode_subscription};
use super::member::{Member, Protocol, by_topic};
use super::{IncrementalGroup, Partitions, partition_count};
use crate::group::record::{RecordedGroup, RecordedMember};
use crate::group::request::{GroupDescription, MemberDescription};
use crate::group::{MemberDetails, TopicAssignment};

/// Kafka's name for the assignor of share groups.
const SHARE_ASSIGNOR: &str = "simple";

/// Maximum number of partitions in the description of a share group, where every member may have all of
/// them. Further members are listed without their partitions.
const DESCRIBED_PARTITIONS_MAX: usize = 1_000_000;

impl IncrementalGroup {
    /// `partitions` by topic, without deleted topics. A share member has all partitions of its topics instead.
    pub(super) fn assignment(
        &self,
        member: &Member,
        partitions: &Partitions,
    ) -> Vec<TopicAssignment> {
        let mut topics = self.assignment_by_id(member, partitions);
        topics.retain(|topic| !topic.name.is_empty());
        topics
    }

    /// Also lists deleted and unsubscribed topics, without their names. A client confirms only an
    /// assignment that has changed, so a topic must stay listed until its revocation.
    pub(super) fn assignment_by_id(
        &self,
        member: &Member,
        partitions: &Partitions,
    ) -> Vec<TopicAssignment> {
        let mut topics = by_topic::group(partitions);
        if self.is_share() {
            let subscribed = self
                .topics
                .iter()
                .filter(|(_, topic)| member.profile.topics.contains(&topic.name));
            topics.extend(subscribed.map(|(id, topic)| (*id, (0..topic.partitions).collect())));
        }
        let named = topics
            .into_iter()
            .map(|(topic, partitions)| TopicAssignment {
                topic,
                name: self
                    .topics
                    .get(&topic)
                    .map(|topic| topic.name.clone())
                    .unwrap_or_default(),
                partitions,
            });
        named.collect()
    }

    /// The subscribed topics that exist.
    pub(in crate::group) fn topic_ids(&self) -> impl ExactSizeIterator<Item = crate::ids::TopicId> {
        self.topics.keys().copied()
    }

    /// Calls `visit` with the id, the client id and the host of each member.
    pub(in crate::group) fn for_each_client(&self, mut visit: impl FnMut(&str, &str, &str)) {
        for (id, member) in &self.members {
            visit(id, &member.profile.client_id, &member.profile.client_host);
        }
    }

    pub(in crate::group) fn describe(&self) -> GroupDescription {
        let complete_members = DESCRIBED_PARTITIONS_MAX / partition_count(&self.topics).max(1);
        let members = self
            .members
            .iter()
            .enumerate()
            .map(|(index, (id, member))| {
                let profile = &member.profile;
                let assignment = |partitions| {
                    if self.is_share() && index >= complete_members {
                        Vec::new()
                    } else {
                        self.assignment(member, partitions)
                    }
                };
                let details = MemberDetails {
                    epoch: member.epoch,
                    rack_id: profile.rack_id.clone(),
                    topics: profile.topics.iter().cloned().collect(),
                    pattern: profile.pattern.clone(),
                    assignment: assignment(&member.assigned),
                    target: assignment(&member.target),
                    is_classic: profile.protocol == Protocol::Classic,
                };
                MemberDescription {
                    member_id: id.clone(),
                    instance_id: profile.instance_id.clone(),
                    client_id: profile.client_id.clone(),
                    client_host: profile.client_host.clone(),
                    metadata: encode_subscription(&profile.subscribed().collect::<Vec<_>>()),
                    assignment: encode_assignment(&details.assignment),
                    details: Some(details),
                }
            });
        let assignor = if self.is_share() {
            SHARE_ASSIGNOR
        } else {
            self.assignor().name()
        };
        GroupDescription {
            state: self.state(),
            generation: self.epoch,
            protocol_type: self.group_type.name().into(),
            protocol: assignor.into(),
            members: members.collect(),
            group_type: self.group_type,
            assignment_epoch: Some(self.assignment_epoch),
            standalone_idle_ms: None,
        }
    }

    /// The record of a classic group with the same members and assignments.
    pub(in crate::group) fn describe_as_record(&self) -> RecordedGroup {
        let group = self.describe();
        let members = group.members.into_iter().zip(self.members.values());
        let members = members.map(|(described, member)| RecordedMember {
            member_id: described.member_id,
            instance_id: described.instance_id,
            client_id: described.client_id,
            client_host: described.client_host,
            session_timeout_ms: member.profile.session_timeout_ms,
            rebalance_timeout_ms: member.profile.rebalance_timeout_ms,
            protocols: alloc::vec![(group.protocol.clone(), described.metadata)],
            assignment: described.assignment,
        });
        RecordedGroup {
            members: members.collect(),
            generation: group.generation,
            protocol_type: group.protocol_type,
            protocol: group.protocol,
            leader: None,
            empty_since_ms: self.empty_since_ms,
        }
    }
}

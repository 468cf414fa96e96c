//! Builds DescribeGroups and ListGroups responses.

use alloc::string::String;
use alloc::vec::Vec;

use super::state::Group;
use crate::group::request::{GroupDescription, GroupListing, GroupState, MemberDescription};
use crate::ids::{Generation, TopicId};
use crate::metadata::GroupType;

/// The description of a group that does not exist.
pub(super) fn dead_group() -> GroupDescription {
    GroupDescription {
        state: GroupState::Dead,
        generation: Generation::ZERO,
        protocol_type: String::new(),
        protocol: String::new(),
        members: Vec::new(),
        group_type: GroupType::Classic,
        assignment_epoch: None,
        standalone_idle_ms: None,
    }
}

impl Group {
    /// The group's entry in a ListGroups response.
    pub(super) fn list(&self) -> GroupListing {
        GroupListing {
            group: String::from(&*self.id.name),
            protocol_type: self.protocol_type.clone(),
            state: self.state(),
            group_type: self
                .incremental
                .as_ref()
                .map_or(GroupType::Classic, |group| group.group_type()),
            topics: self.listed_topics(),
        }
    }

    fn listed_topics(&self) -> Option<Vec<TopicId>> {
        let topics = Vec::from_iter(self.topics().take(GroupListing::TOPICS_MAX + 1));
        (topics.len() <= GroupListing::TOPICS_MAX).then_some(topics)
    }

    /// Describes the group, with each member's metadata for the chosen protocol.
    pub(super) fn describe(&self) -> GroupDescription {
        if let Some(group) = &self.incremental {
            return GroupDescription {
                state: self.state(),
                ..group.describe()
            };
        }
        let members = self.members.iter().map(|(id, member)| MemberDescription {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: member.metadata(&self.protocol),
            assignment: member.assignment.clone(),
            details: None,
        });
        GroupDescription {
            state: self.state(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: members.collect(),
            group_type: GroupType::Classic,
            assignment_epoch: None,
            standalone_idle_ms: None,
        }
    }
}

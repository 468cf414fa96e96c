//! Withholds the partitions of a cutover from a group until it has committed the cutover offsets of their sources
//! ([`crate::metadata::slots`]).
//!
//! The coordinator removes these partitions from the assignment of a classic group's leader, and starts a rebalance when
//! one of them is released. A consumer group omits them from its target assignment.
//!
//! Invariant: the decision depends only on the committed offsets and the metadata, so it survives a failover.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::GroupType;
use super::incremental::{decode_assignment, decode_subscription, replace_partitions};
use super::pending::Context;
use super::rebalance::Phase;
use super::record::StoredOffset;
use super::state::Group;
use crate::ids::{Offset, PartitionId, PartitionIndex, TopicId};
use crate::limits::TOPIC_PARTITIONS_MAX;
use crate::metadata::{Image, Topic};
use crate::partition::protocol::mutations::{Rule, holds};
use crate::request::{CommittedOffset, GroupAction};

/// Partition indexes by topic.
pub(super) type Withheld = BTreeMap<TopicId, BTreeSet<u32>>;

/// The partitions of `topic` that a group with these offsets must not read yet.
pub(super) fn undrained(
    topic: &Topic,
    offsets: &BTreeMap<PartitionId, StoredOffset>,
) -> BTreeSet<u32> {
    let committed = |index| {
        let id = PartitionId {
            topic: topic.id,
            partition: PartitionIndex(index),
        };
        let position = offsets.get(&id).and_then(|stored| stored.offset.position());
        position.unwrap_or(Offset::ZERO)
    };
    let map = topic
        .slot_map
        .as_deref()
        .filter(|_| holds(Rule::SourcesCommitted));
    map.map(|it| it.undrained(committed)).unwrap_or_default()
}

impl Group {
    /// Prepares a SyncGroup or Heartbeat request of a classic group.
    pub(super) fn enforce_draining(
        &mut self,
        action: &mut GroupAction,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        if self.protocol_type != GroupType::Consumer.name() {
            return;
        }
        match (action, self.phase) {
            (GroupAction::Sync(sync), Phase::CompletingRebalance)
                if self.leader.as_ref() == Some(&sync.fence.member_id)
                    && !self.assignment_in_flight =>
            {
                self.withheld = Some(self.remove_undrained(&mut sync.assignments, image));
            }
            (GroupAction::Sync(_) | GroupAction::Heartbeat(_), Phase::Stable) => {
                let withheld = self.withheld.take();
                let withheld = withheld.unwrap_or_else(|| self.find_unassigned(image));
                let is_released = withheld.iter().any(|(id, indexes)| {
                    image.topic(*id).is_some_and(|topic| {
                        let undrained = undrained(topic, &self.offsets);
                        let mut known = indexes.range(..topic.partition_count());
                        known.any(|it| !undrained.contains(it))
                    })
                });
                self.withheld = Some(withheld);
                if is_released {
                    self.members_changed("the sources of an added partition are drained", ctx);
                }
            }
            _ => {}
        }
    }

    fn topic<'a>(&self, name: &str, image: &'a Image) -> Option<&'a Topic> {
        image.topic_named(&image.registry().tenant(self.id.tenant)?.name, name)
    }

    fn remove_undrained(&self, assignments: &mut [(String, Bytes)], image: &Image) -> Withheld {
        let (mut removed, mut by_topic) = (Withheld::new(), Withheld::new());
        for (_, assignment) in assignments {
            let Some((mut topics, _)) = decode_assignment(assignment) else {
                continue;
            };
            let mut has_changed = false;
            for (name, indexes) in &mut topics {
                let Some(topic) = self.topic(name, image).filter(|it| it.keeps_key_order()) else {
                    continue;
                };
                let undrained = by_topic
                    .entry(topic.id)
                    .or_insert_with(|| undrained(topic, &self.offsets));
                // The group's leader may have newer metadata than this core.
                let unknown = topic.partition_count()..TOPIC_PARTITIONS_MAX;
                for index in
                    indexes.extract_if(.., |it| unknown.contains(it) || undrained.contains(it))
                {
                    removed.entry(topic.id).or_default().insert(index);
                    has_changed = true;
                }
            }
            topics.retain(|it| !it.1.is_empty());
            if has_changed {
                *assignment = replace_partitions(assignment, &topics);
            }
        }
        removed
    }

    /// The added partitions that a previous coordinator may have withheld.
    fn find_unassigned(&self, image: &Image) -> Withheld {
        let mut unassigned = Withheld::new();
        for member in self.members.values() {
            let subscription = decode_subscription(&member.metadata(&self.protocol));
            for name in subscription.unwrap_or_default().0 {
                if let Some(topic) = self.topic(&name, image)
                    && let Some(map) = &topic.slot_map
                {
                    let added = (0..topic.partition_count()).filter(|it| map.epoch_of(*it) > 0);
                    unassigned
                        .entry(topic.id)
                        .or_insert_with(|| added.collect());
                }
            }
        }
        for member in self.members.values() {
            for (name, indexes) in decode_assignment(&member.assignment).unwrap_or_default().0 {
                let topic = self.topic(&name, image);
                if let Some(unassigned) = topic.and_then(|it| unassigned.get_mut(&it.id)) {
                    indexes.iter().for_each(|it| _ = unassigned.remove(it));
                }
            }
        }
        unassigned.retain(|_, it| !it.is_empty());
        unassigned
    }

    /// Offset 0 for each added partition that a group that reads its topic has not committed yet. A consumer that starts
    /// at the latest offset would otherwise skip the messages that arrived while the partition was withheld.
    pub(super) fn initial_offsets(
        &self,
        requested: &[PartitionId],
        image: &Image,
    ) -> Vec<CommittedOffset> {
        let is_added = |id: &&PartitionId| {
            (image.slot_map(id.topic)).is_some_and(|map| map.epoch_of(id.partition.get()) > 0)
        };
        let missing = requested.iter().filter(|id| !self.offsets.contains_key(id));
        let added = missing
            .filter(is_added)
            .filter(|id| self.has_topic(id.topic));
        let initial = |id: &PartitionId| CommittedOffset {
            partition: *id,
            offset: Offset::ZERO.into(),
            leader_epoch: None,
            metadata: String::new(),
            commit_time_ms: 0,
        };
        added.map(initial).collect()
    }
}

//! Withholds the partitions of a cutover from a group until it has finished their sources up to the cutover offsets
//! ([`crate::metadata::slots`]).
//!
//! The coordinator removes these partitions from the assignment of a classic group's leader, and starts a rebalance when
//! one of them is released. A consumer group omits them from its target assignment. Kafka Streams is exempt.
//!
//! Invariants:
//! 1. The decision depends only on the metadata and on the group's positions (`progress`).
//! 2. The withheld partitions count toward the memory of the groups.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::incremental::{decode_assignment, replace_partitions, subscribed_topics};
use super::pending::Context;
use super::rebalance::Phase;
use super::state::{Group, Member};
use crate::group::request::{CommittedOffset, GroupAction};
use crate::ids::{Offset, PartitionId, TopicId};
use crate::limits::TOPIC_PARTITIONS_MAX;
use crate::metadata::{GroupType, Image, Topic};

/// Deriving the withheld partitions decodes the assignments of all members, which is too costly for every heartbeat.
const DERIVE_INTERVAL_MS: u64 = 1_000;

/// The assignor of Kafka Streams. Its members fail if a partition is removed from their assignment.
const STREAMS_PROTOCOL: &str = "stream";

/// The partitions whose release starts a rebalance of a classic group.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// Partition indexes by topic.
    pub partitions: BTreeMap<TopicId, BTreeSet<u32>>,
    /// The names of topics that this core's metadata lacks. They are released when they appear in it.
    unknown_topics: BTreeSet<String>,
}

/// The estimated memory of a topic and of a partition in [`Withheld`], in bytes.
const TOPIC_BYTES: usize = 128;
const PARTITION_BYTES: usize = 16;

pub(super) fn withheld_bytes(withheld: &Withheld) -> usize {
    let topic_bytes = |indexes: &BTreeSet<u32>| TOPIC_BYTES + indexes.len() * PARTITION_BYTES;
    let known = withheld.partitions.values();
    let unknown = withheld.unknown_topics.iter();
    let unknown = unknown.map(|name| TOPIC_BYTES + name.len());
    known.map(topic_bytes).chain(unknown).sum()
}

impl Group {
    /// Replaces the withheld partitions, and returns the previous ones (invariant 2).
    pub(super) fn set_withheld(&mut self, withheld: Option<Withheld>) -> Option<Withheld> {
        self.bytes += withheld.as_ref().map_or(0, withheld_bytes);
        let previous = core::mem::replace(&mut self.withheld, withheld);
        self.bytes -= previous.as_ref().map_or(0, withheld_bytes);
        previous
    }

    /// Prepares a SyncGroup or Heartbeat request of a classic group.
    pub(super) fn enforce_draining(
        &mut self,
        action: &mut GroupAction,
        image: &Image,
        ctx: &mut Context<'_>,
    ) {
        if !self.has_consumer_protocol() || self.is_streams() {
            return;
        }
        match (action, self.phase) {
            (GroupAction::Sync(sync), Phase::CompletingRebalance)
                if self.leader.as_ref() == Some(&sync.fence.member_id)
                    && !self.assignment_in_flight
                    && self.validate_sync(sync).is_ok() =>
            {
                let removed = self.remove_undrained(&mut sync.assignments, image);
                self.set_withheld(Some(removed));
            }
            (GroupAction::Sync(_) | GroupAction::Heartbeat(_), Phase::Stable) => {
                let known = self.set_withheld(None);
                let is_known = known.is_some();
                if !is_known && ctx.now.monotonic < self.derive_withheld_after {
                    return;
                }
                let withheld = known.unwrap_or_else(|| self.find_unassigned(image));
                let is_released = self.is_any_released(&withheld, image);
                let free_bytes = self.remaining_offset_capacity(ctx).memory_bytes;
                if is_known || withheld_bytes(&withheld) <= free_bytes {
                    self.set_withheld(Some(withheld));
                } else {
                    self.derive_withheld_after = ctx.now.monotonic.plus_ms(DERIVE_INTERVAL_MS);
                }
                if is_released {
                    self.members_changed("the sources of an added partition are drained", ctx);
                }
            }
            _ => {}
        }
    }

    fn is_any_released(&self, withheld: &Withheld, image: &Image) -> bool {
        let mut names = withheld.unknown_topics.iter();
        names.any(|name| self.topic(name, image).is_some())
            || withheld.partitions.iter().any(|(id, indexes)| {
                // The group's leader may have assigned the partitions of a recreated topic.
                image.topic(*id).is_none_or(|topic| {
                    let undrained = self.positions().undrained(topic);
                    let mut known = indexes.range(..topic.partition_count());
                    known.any(|index| !undrained.contains(index))
                })
            })
    }

    /// Whether the members' metadata and assignments are in Kafka's consumer protocol. Others are opaque.
    pub(super) fn has_consumer_protocol(&self) -> bool {
        self.protocol_type == GroupType::Consumer.name()
    }

    /// Whether this is the classic group of a Kafka Streams application.
    pub(super) fn is_streams(&self) -> bool {
        self.incremental.is_none() && self.protocol == STREAMS_PROTOCOL
    }

    /// Whether the coordinator cannot tell which topics the members of a classic group read.
    pub(super) fn has_opaque_members(&self) -> bool {
        self.members.values().any(|member| {
            !self.has_consumer_protocol()
                || subscribed_topics(&member.metadata(&self.protocol)).is_empty()
        })
    }

    /// The members of a classic group, if they are consumers.
    fn consumers(&self) -> impl Iterator<Item = &Member> {
        let has_consumers = self.has_consumer_protocol();
        self.members.values().filter(move |_| has_consumers)
    }

    fn topic<'a>(&self, name: &str, image: &'a Image) -> Option<&'a Topic> {
        image.topic_named(&image.registry().tenant(self.id.tenant)?.name, name)
    }

    /// The topics that the members of a classic or consumer group read.
    fn assigned_topics(&self, image: &Image) -> BTreeSet<TopicId> {
        let mut topics = BTreeSet::new();
        if let Some(group) = self.incremental.as_ref().filter(|group| !group.is_share()) {
            topics.extend(group.topic_ids());
        }
        for member in self.consumers() {
            for (name, _) in decode_assignment(&member.assignment).unwrap_or_default().0 {
                topics.extend(self.topic(&name, image).map(|topic| topic.id));
            }
        }
        topics
    }

    /// Like [`Self::assigned_topics`], but also has the topics that the members subscribe to during a rebalance.
    pub(super) fn read_topics(&self, image: &Image) -> BTreeSet<TopicId> {
        let mut topics = self.assigned_topics(image);
        self.for_each_subscribed_topic(image, |topic| _ = topics.insert(topic.id));
        topics
    }

    /// Visits the existing topics in the members' subscriptions, some of them repeatedly.
    fn for_each_subscribed_topic(&self, image: &Image, mut visit: impl FnMut(&Topic)) {
        let Some(tenant) = image.registry().tenant(self.id.tenant) else {
            return;
        };
        let metadata = self
            .consumers()
            .map(|member| member.metadata(&self.protocol));
        let metadata = Vec::from_iter(metadata);
        let mut previous = Vec::new();
        for names in metadata.iter().map(|metadata| subscribed_topics(metadata)) {
            // The members of a large group usually have the same subscription.
            if names != previous {
                let topics = names
                    .iter()
                    .filter_map(|name| image.topic_named(&tenant.name, name));
                topics.for_each(&mut visit);
                previous = names;
            }
        }
    }

    fn remove_undrained(&self, assignments: &mut [(String, Bytes)], image: &Image) -> Withheld {
        let mut removed = Withheld::default();
        let mut by_topic = BTreeMap::new();
        for (_, assignment) in assignments {
            let Some((mut topics, _)) = decode_assignment(assignment) else {
                continue;
            };
            let mut has_changed = false;
            for (name, indexes) in &mut topics {
                let Some(topic) = self.topic(name, image) else {
                    // The topic may be new to this core, and a cutover may have added any partition but the first.
                    let may_be_added = |index: &u32| (1..TOPIC_PARTITIONS_MAX).contains(index);
                    if indexes.iter().any(may_be_added) {
                        indexes.retain(|index| !may_be_added(index));
                        removed.unknown_topics.insert(name.clone());
                        has_changed = true;
                    }
                    continue;
                };
                let undrained = by_topic.entry(topic.id).or_insert_with(|| {
                    if topic.keeps_key_order() {
                        self.positions().undrained(topic)
                    } else {
                        BTreeSet::new()
                    }
                });
                // The group's leader may have newer metadata than this core, in which the topic also keeps key order.
                let unknown = topic.partition_count()..TOPIC_PARTITIONS_MAX;
                for index in indexes.extract_if(.., |index| {
                    unknown.contains(index) || undrained.contains(index)
                }) {
                    let withheld = removed.partitions.entry(topic.id).or_default();
                    withheld.insert(index);
                    has_changed = true;
                }
            }
            topics.retain(|topic| !topic.1.is_empty());
            if has_changed {
                *assignment = replace_partitions(assignment, &topics);
            }
        }
        removed
    }

    /// The added partitions that a previous coordinator may have withheld.
    fn find_unassigned(&self, image: &Image) -> Withheld {
        let mut unassigned = BTreeMap::<TopicId, BTreeSet<u32>>::new();
        self.for_each_subscribed_topic(image, |topic| {
            if let Some(map) = &topic.slot_map {
                let added = (0..topic.partition_count()).filter(|index| map.epoch_of(*index) > 0);
                unassigned
                    .entry(topic.id)
                    .or_insert_with(|| added.collect());
            }
        });
        // That coordinator may not have known the partitions after the last assigned one. The first stands for all of them:
        // if it is undrained, the others were added too, and are listed above. This core may not know them yet either, so
        // the next partition that the topic can get is included.
        let mut trailing = BTreeMap::new();
        let mut unknown_topics = BTreeSet::new();
        for member in self.consumers() {
            for (name, indexes) in decode_assignment(&member.assignment).unwrap_or_default().0 {
                let Some(last) = indexes.iter().max() else {
                    continue;
                };
                let Some(topic) = self.topic(&name, image) else {
                    unknown_topics.insert(name);
                    continue;
                };
                let (first, _) = trailing
                    .entry(topic.id)
                    .or_insert((0, topic.partition_count()));
                *first = last.saturating_add(1).max(*first);
                if let Some(unassigned) = unassigned.get_mut(&topic.id) {
                    indexes
                        .iter()
                        .for_each(|index| _ = unassigned.remove(index));
                }
            }
        }
        for (topic, (first, next)) in trailing {
            unassigned.entry(topic).or_default().extend([first, next]);
        }
        unassigned.retain(|_, indexes| !indexes.is_empty());
        Withheld {
            partitions: unassigned,
            unknown_topics,
        }
    }

    /// The offset at which the group starts a partition of a grown topic that it has not committed yet. A consumer that starts
    /// at the latest offset would otherwise skip the messages that arrived while the group was stopped, or while the partition
    /// was withheld or not yet assigned.
    pub(super) fn initial_offset(&self, id: PartitionId, image: &Image) -> Option<Offset> {
        if self.offsets.contains_key(&id) {
            return None;
        }
        let cutovers = image.slot_map(id.topic).filter(|map| map.epoch() > 0);
        let has_started = || self.has_topic(id.topic) || self.progress.has_start_in(id.topic);
        let starts_at_zero = self.is_added_later(id)
            || cutovers.is_some_and(|map| map.epoch_of(id.partition.get()) > 0 && has_started());
        let start = cutovers.and(self.progress.start_of(id));
        start.or(starts_at_zero.then_some(Offset::ZERO))
    }

    /// The results of [`Self::initial_offset`]. They have no commit time.
    pub(super) fn initial_offsets(
        &self,
        requested: &[PartitionId],
        image: &Image,
    ) -> Vec<CommittedOffset> {
        let initial = |id: &PartitionId| {
            Some(CommittedOffset {
                partition: *id,
                offset: self.initial_offset(*id, image)?.into(),
                leader_epoch: None,
                metadata: String::new(),
                commit_time_ms: 0,
            })
        };
        requested.iter().filter_map(initial).collect()
    }
}

//! What consumer groups hold of the expired segments of a partition ([`crate::partition::hold`]), and what they lose when
//! they give way.
//!
//! [`Group::hold`] is the rule. The surveys of retention, the expiry of offsets and the record of losses all follow it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::offsets::topic_range;
use super::pending::Context;
use super::request::{DeletedRecords, GroupPosition};
use super::state::Group;
use super::subscriptions::{SubscribedTopic, Usage};
use crate::ids::{Offset, PartitionId, TopicId};
use crate::metadata::{FeatureLevel, Image};

/// How firmly a group holds a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Strength {
    /// Publishes are refused before the group loses a message.
    Firm,
    /// The group gives way when its tenant or a drive is short of space.
    Abandoned,
    /// The group has no commit at all, and may never make one. It also gives up the messages that are days old.
    Uncommitted,
}

/// What the holds on the partitions of one topic have in common.
#[derive(Clone, Copy)]
struct TopicHold {
    /// The time of the latest commit in the topic, if there is one.
    commit_time_ms: Option<u64>,
    /// Whether the group must read every partition, and not only those that it has chosen.
    reads_all: bool,
}

/// For each of the sorted `partitions`, the lowest position of each [`Strength`].
pub(super) fn find_lowest<'a>(
    groups: impl Iterator<Item = &'a Group>,
    partitions: &[PartitionId],
    image: &Image,
    ctx: &Context<'_>,
) -> Vec<GroupPosition> {
    let mut lowest = BTreeMap::<(PartitionId, Strength), (Offset, &Group)>::new();
    for group in groups {
        for (&id, offset, strength) in group.holds_among(partitions, |id| *id, image, ctx) {
            let entry = lowest.entry((id, strength)).or_insert((offset, group));
            if offset < entry.0 {
                *entry = (offset, group);
            }
        }
    }
    let position = |((partition, strength), (offset, group)): (_, (_, &Group))| GroupPosition {
        partition,
        group: (*group.id.name).into(),
        offset,
        is_abandoned: strength != Strength::Firm,
        is_uncommitted: strength == Strength::Uncommitted,
    };
    lowest.into_iter().map(position).collect()
}

impl Group {
    /// Whether the retention of `topic` waits for the group.
    pub(super) fn is_waited_for(&self, topic: TopicId, image: &Image) -> bool {
        image.topic(topic).is_some_and(|topic| {
            !topic.internal
                && image.retention_waits(&topic.settings)
                && image.group_may_hold(&topic.tenant, &self.id.name)
        })
    }

    /// Whether the group holds the unread messages of `topic`.
    pub(super) fn holds_topic(&self, topic: TopicId, image: &Image) -> bool {
        self.topic_hold(topic, image).is_some()
    }

    fn topic_hold(&self, topic: TopicId, image: &Image) -> Option<TopicHold> {
        if !self.is_waited_for(topic, image)
            || self.subscriptions.usage(topic) == Some(Usage::Evicted)
            // A leader of an earlier version would never release what such a group holds.
            || (self.offsets.is_empty() && image.feature_level() < FeatureLevel::V0_3)
        {
            return None;
        }
        let offsets = self.offsets.range(topic_range(topic));
        let own = offsets.filter(|(_, stored)| !stored.is_copied);
        let commit_time_ms = own.map(|(_, stored)| stored.commit_time_ms).max();
        let is_only_mirrored =
            commit_time_ms.is_none() && self.has_offsets_in(topic) && !self.is_reading(topic);
        (!is_only_mirrored).then(|| TopicHold {
            commit_time_ms,
            reads_all: !self.protocol_type.is_empty() || image.slot_map(topic).is_some(),
        })
    }

    /// The first offset of a partition that the group may still need. `None` if it does not read the partition.
    pub(super) fn held_offset(&self, id: PartitionId, image: &Image) -> Option<Offset> {
        let committed = self
            .offsets
            .get(&id)
            .and_then(|stored| stored.offset.position());
        // Members read all partitions of a topic, but some clients commit only those in which they have read something.
        let has_had_members = !self.protocol_type.is_empty();
        committed
            .or_else(|| self.initial_offset(id, image))
            .or_else(|| self.progress.start_of(id))
            .or(has_had_members.then_some(Offset::ZERO))
    }

    /// The group's position in a partition, and how firmly it holds the records from there.
    fn hold(
        &self,
        id: PartitionId,
        topic: TopicHold,
        image: &Image,
        ctx: &Context<'_>,
    ) -> Option<(Offset, Strength)> {
        let is_stale = |ms| ctx.clock.age_ms(ms, ctx.now) >= ctx.settings.offsets_retention_ms;
        let commit_time_ms = match self.offsets.get(&id) {
            // Kafka would have expired this offset, so commits in other partitions do not keep it firm.
            Some(stored) if is_stale(stored.commit_time_ms) => Some(stored.commit_time_ms),
            // A consumer that chooses its partitions may never read an added one.
            None if !topic.reads_all => None,
            _ => topic.commit_time_ms,
        };
        let strength = self.strength(id.topic, commit_time_ms, ctx);
        Some((self.held_offset(id, image)?, strength))
    }

    fn strength(&self, topic: TopicId, commit_time_ms: Option<u64>, ctx: &Context<'_>) -> Strength {
        let is_recent = |ms| ctx.clock.age_ms(ms, ctx.now) < ctx.settings.abandoned_after_ms;
        match commit_time_ms {
            _ if self.offsets.is_empty() => Strength::Uncommitted,
            // Only a commit needs the permission to read the topic, so nothing less may stop its publishes.
            None if !self.has_offsets_in(topic) => Strength::Abandoned,
            _ if self.is_reading(topic) => Strength::Firm,
            Some(ms) if is_recent(ms.max(self.unread_since_ms(topic))) => Strength::Firm,
            _ => Strength::Abandoned,
        }
    }

    /// When a member last read `topic`, which none does now, in milliseconds since the Unix epoch.
    pub(super) fn unread_since_ms(&self, topic: TopicId) -> u64 {
        match self.subscriptions.usage(topic) {
            Some(Usage::Unread(since_ms)) => since_ms,
            _ => self.empty_since_ms.unwrap_or(0),
        }
    }

    /// The group's holds on those of the `items` that it reads. They must be sorted by partition.
    fn holds_among<'a, T>(
        &self,
        items: &'a [T],
        partition: fn(&T) -> PartitionId,
        image: &Image,
        ctx: &Context<'_>,
    ) -> Vec<(&'a T, Offset, Strength)> {
        let mut holds = Vec::new();
        for topic in self.topics() {
            let later = &items[items.partition_point(|item| partition(item).topic < topic)..];
            let own = &later[..later.partition_point(|item| partition(item).topic == topic)];
            if !own.is_empty()
                && let Some(topic) = self.topic_hold(topic, image)
            {
                holds.extend(own.iter().filter_map(|item| {
                    let (offset, strength) = self.hold(partition(item), topic, image, ctx)?;
                    Some((item, offset, strength))
                }));
            }
        }
        holds
    }

    /// The parts of `deleted` that the group had not finished, each with its position.
    pub(super) fn find_losses<'a>(
        &self,
        deleted: &'a [DeletedRecords],
        image: &Image,
        ctx: &Context<'_>,
    ) -> Vec<(&'a DeletedRecords, Offset)> {
        let holds = self.holds_among(deleted, |records| records.partition, image, ctx);
        let lost = holds.into_iter().filter(|(records, offset, strength)| {
            let id = records.partition;
            let is_known = match strength {
                // The group has returned since it gave way, unless it has only just begun to read the partition.
                Strength::Firm => self.offsets.contains_key(&id),
                // Members that do not commit in the topic may have read everything.
                Strength::Abandoned => !self.is_reading(id.topic),
                Strength::Uncommitted => false,
            };
            is_known && *offset < records.end
        });
        lost.map(|(records, offset, _)| (records, offset)).collect()
    }

    /// Adds the messages from `position` to the group's loss. A repeated report changes nothing.
    pub(super) fn record_loss(
        &mut self,
        deleted: &DeletedRecords,
        position: Offset,
        ctx: &Context<'_>,
    ) {
        let PartitionId { topic, partition } = deleted.partition;
        let loss = self
            .subscriptions
            .get(topic)
            .and_then(|found| found.loss.as_ref());
        let mut lost = loss
            .and_then(|loss| loss.messages.get(&partition).copied())
            .unwrap_or_default();
        let from = position.max(deleted.start).max(lost.end);
        let count = deleted.voids.messages(from.get()..deleted.end.get());
        if count == 0 {
            return;
        }
        lost.count = lost.count.saturating_add(count);
        lost.end = deleted.end;
        self.change_subscription(topic, |subscription| {
            let loss = subscription.loss.get_or_insert_default();
            loss.at_ms = ctx.clock.timestamp_ms(ctx.now);
            loss.messages.insert(partition, lost);
        });
    }

    /// Whether the group gives way in all partitions of `topic`.
    pub(super) fn has_abandoned(&self, topic: TopicId, ctx: &Context<'_>) -> bool {
        self.strength(topic, self.commit_time_ms(topic), ctx) != Strength::Firm
    }

    /// The time of the latest commit in `topic`, even if it is still being appended.
    pub(super) fn commit_time_ms(&self, topic: TopicId) -> Option<u64> {
        let offsets = self.offsets.range(topic_range(topic));
        let stored = offsets.map(|(_, stored)| stored.commit_time_ms).max();
        let requested = self
            .subscriptions
            .get(topic)
            .map(|found| found.commit_time_ms);
        stored.max(requested.filter(|ms| *ms > 0))
    }

    pub(super) fn describe_subscriptions(&self, ctx: &Context<'_>) -> Vec<SubscribedTopic> {
        let described = self
            .subscriptions
            .iter()
            .map(|(topic, found)| SubscribedTopic {
                topic,
                is_abandoned: self.has_abandoned(topic, ctx),
                is_evicted: found.usage == Usage::Evicted,
                loss: found.loss.as_deref().cloned(),
            });
        described.collect()
    }
}

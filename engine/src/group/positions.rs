//! Finds the consumer groups that hold the expired segments of a partition ([`crate::partition::hold`]).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::LazyCell;
use core::ops::Bound;

use super::expiry::ExpiryClock;
use super::offsets::topic_range;
use super::rebalance::Phase;
use super::request::GroupPosition;
use super::state::Group;
use crate::ids::{Offset, PartitionId, TopicId};
use crate::metadata::Image;
use crate::time::Now;

/// A group that has had no member and no commit for three days is abandoned.
const ABANDONED_AFTER_MS: u64 = 3 * 24 * 3_600_000;

/// For each of the sorted `partitions`, the lowest position of an abandoned group and that of any other.
pub(super) fn find_lowest<'a>(
    groups: impl Iterator<Item = &'a Group>,
    partitions: &[PartitionId],
    image: &Image,
    clock: &ExpiryClock,
    now: Now,
) -> Vec<GroupPosition> {
    let mut lowest = BTreeMap::<(PartitionId, bool), (Offset, &Group)>::new();
    for group in groups {
        let read_topics = LazyCell::new(|| group.read_topics(image));
        for topic in group.committed_topics() {
            let later = &partitions[partitions.partition_point(|id| id.topic < topic)..];
            let requested = &later[..later.partition_point(|id| id.topic == topic)];
            let may_hold = || {
                let topic = image.topic(topic);
                topic.is_some_and(|topic| image.group_may_hold(&topic.tenant, &group.id.name))
            };
            if requested.is_empty() || !may_hold() {
                continue;
            }
            let is_read = match group.phase {
                Phase::Empty => false,
                Phase::Stable if group.has_consumer_protocol() => read_topics.contains(&topic),
                // The subscriptions are changing, or are opaque.
                _ => true,
            };
            let idle_ms = if is_read {
                Some(0)
            } else {
                group.idle_ms(topic, clock, now)
            };
            let Some(idle_ms) = idle_ms else {
                continue;
            };
            for &id in requested {
                let committed = group
                    .offsets
                    .get(&id)
                    .and_then(|stored| stored.offset.position());
                // Members read all partitions of a topic, but some clients commit only those in which they have read something.
                let unread = (!group.protocol_type.is_empty()).then_some(Offset::ZERO);
                let initial = || group.initial_offset(id, image).or(unread);
                let Some(offset) = committed.or_else(initial) else {
                    continue;
                };
                let key = (id, idle_ms >= ABANDONED_AFTER_MS);
                let entry = lowest.entry(key).or_insert((offset, group));
                if offset < entry.0 {
                    *entry = (offset, group);
                }
            }
        }
    }
    let position = |((partition, is_abandoned), (offset, group)): (_, (_, &Group))| GroupPosition {
        partition,
        group: (*group.id.name).into(),
        offset,
        is_abandoned,
    };
    lowest.into_iter().map(position).collect()
}

impl Group {
    /// The topics in which the group has offsets. The cost does not depend on their partitions.
    fn committed_topics(&self) -> impl Iterator<Item = TopicId> {
        let first = self.offsets.keys().next().map(|id| id.topic);
        core::iter::successors(first, |topic| {
            let later = (
                Bound::Excluded(*topic_range(*topic).end()),
                Bound::Unbounded,
            );
            self.offsets.range(later).next().map(|(id, _)| id.topic)
        })
    }

    /// The time since the group last committed to `topic` or became empty. `None` if a mirror has written all those offsets.
    fn idle_ms(&self, topic: TopicId, clock: &ExpiryClock, now: Now) -> Option<u64> {
        let offsets = self.offsets.range(topic_range(topic));
        let own = offsets.filter(|(_, stored)| !stored.is_copied);
        let committed_ms = own.map(|(_, stored)| stored.commit_time_ms).max()?;
        Some(clock.age_ms(committed_ms.max(self.empty_since_ms.unwrap_or(0)), now))
    }
}

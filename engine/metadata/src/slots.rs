//! Key slots, and the cutovers that move them to new partitions (`docs/partitions.md`).
//!
//! A cutover adds partitions and starts a slot epoch. The partitions that lose slots are its *sources*. The leader of
//! each source stops accepting the moved keys, after a grace period for Kafka producers with old metadata, and then records its *cutover offset*, below which all their messages lie.
//! A new partition is paused until its sources have recorded their offsets, and a group reads it only after it has
//! finished the sources up to those offsets.

use alloc::format;
use core::num::NonZeroU32;

use corelog_base::ids::TopicId;
use corelog_base::rejection::DetailedRejection;
use corelog_batch::SlotTable;

use crate::slot_map::invalid;
use crate::{Image, Topic};

pub use crate::placement::KeyCheck;
pub use crate::record::{SlotsMirrored, SlotsMoved};
pub use crate::slot_map::{KeyRouting, RetainedCutover, SOURCES_PER_TOPIC_MAX, SlotMap};

impl Topic {
    /// Whether partitions are added with a cutover.
    pub fn keeps_key_order(&self) -> bool {
        self.slot_map.is_some() || self.settings.contract().needs_cutover()
    }

    /// The map from which the next cutover starts.
    pub fn current_slots(&self) -> SlotMap {
        let count = NonZeroU32::new(self.partition_count()).unwrap_or(NonZeroU32::MIN);
        let stored = self.slot_map.as_deref().cloned();
        stored.unwrap_or_else(|| SlotMap::new(SlotTable::murmur2(count)))
    }
}

impl Image {
    /// The slot map of a topic, if it has the `routed` partitioner or has had a cutover.
    pub fn slot_map(&self, topic: TopicId) -> Option<&SlotMap> {
        self.topic(topic)?.slot_map.as_deref()
    }
}

impl SlotMap {
    /// Checks that a map of another cluster can replace that of `topic`, once it has `partitions` partitions.
    pub fn check_mirrored(&self, topic: &Topic, partitions: u32) -> Result<(), DetailedRejection> {
        let is_valid = topic.settings.mirror_source().is_some()
            && self.is_valid(partitions)
            && self.is_complete()
            && self.is_bounded()
            && self.partitioner() == topic.partitioner
            && (topic.slot_map.as_ref()).is_none_or(|current| current.epoch() <= self.epoch());
        is_valid.then_some(()).ok_or_else(|| {
            invalid(format!(
                "the slot map does not match topic {} with {partitions} partitions, or is older than its own",
                topic.name
            ))
        })
    }
}

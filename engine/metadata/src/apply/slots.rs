//! Applies the records that move key slots ([`crate::slots`]).

use alloc::boxed::Box;
use core::num::NonZeroU32;

use corelog_base::ids::{Offset, PartitionId};
use corelog_batch::SlotTable;

use crate::record::{SlotsMirrored, SlotsMoved};
use crate::slot_map::SlotMap;
use crate::{Applied, ApplyError, Image, Partitioner, TopicCreated};

impl SlotMap {
    /// The map of a new topic. With `murmur2`, a topic has none before its first cutover.
    pub(super) fn initial(created: &TopicCreated) -> Option<Box<Self>> {
        let partitions = NonZeroU32::new(created.partitions.len() as u32)?;
        (created.partitioner == Partitioner::Routed).then(|| {
            let table = SlotTable::routed(&created.tenant, &created.name, partitions);
            Box::new(Self::new(table))
        })
    }
}

impl Image {
    pub(super) fn move_slots(&mut self, moved: &SlotsMoved) -> Result<Applied, ApplyError> {
        let topic = self.topic_with_tag(moved.topic, Some(moved.expected))?;
        let total = topic.partitions.len() + moved.added.len();
        if topic.internal || moved.table.partitions().get() as usize != total {
            return Err(ApplyError::InvalidPartitionCount(moved.topic, total));
        }
        let map = topic.current_slots().after(moved.table.clone());
        let map = map.map_err(ApplyError::Delivery)?;
        let applied =
            self.change_topic(moved.topic, moved.expected, &moved.settings, &moved.added)?;
        if let Some(topic) = self.topics.get_mut(&moved.topic) {
            topic.slot_map = Some(Box::new(map));
        }
        Ok(applied)
    }

    pub(super) fn mirror_slots(&mut self, mirrored: &SlotsMirrored) -> Result<Applied, ApplyError> {
        let id = mirrored.topic;
        let expected = mirrored.expected;
        let topic = self.topic_with_tag(id, Some(expected))?;
        let total = topic.partition_count() + mirrored.added.len() as u32;
        let checked = mirrored.map.check_mirrored(topic, total);
        checked.map_err(ApplyError::Delivery)?;
        let settings = topic.settings.clone();
        let applied = self.change_topic(id, expected, &settings, &mirrored.added)?;
        if let Some(topic) = self.topics.get_mut(&id) {
            topic.slot_map = Some(Box::new(mirrored.map.clone()));
            topic.revise(1);
        }
        Ok(if mirrored.added.is_empty() {
            Applied::TopicSettings(id)
        } else {
            applied
        })
    }

    /// Leaders repeat their proposals, so a record that no longer applies is not an error.
    pub(super) fn record_cutover(&mut self, source: PartitionId, epoch: u32, offset: Offset) {
        let Some(topic) = self.topics.get_mut(&source.topic) else {
            return;
        };
        if let Some(map) = topic.slot_map.as_deref_mut()
            && map.record_offset(epoch, source.partition.get(), offset)
        {
            topic.revise(1);
        }
    }
}

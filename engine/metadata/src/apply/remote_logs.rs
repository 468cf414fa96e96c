//! Applies the changes of remote logs, and restores topics from them.

use alloc::boxed::Box;

use corelog_base::ids::{LeaderEpoch, PartitionId, TopicId};
use corelog_base::mutations::{Rule, holds};

use crate::slot_map::SlotMap;
use crate::{Applied, ApplyError, Image, Leadership, RemoteChange, TopicRestored};

impl Image {
    /// The first epoch needs no election, as in any new partition: the local logs are empty.
    pub(super) fn restore_topic(
        &mut self,
        restored: &TopicRestored,
    ) -> Result<Applied, ApplyError> {
        let id = restored.topic.topic;
        let count = restored.logs.len();
        if self.deleted_remote_topics.contains(&id) {
            return Err(ApplyError::TopicIdTaken(id));
        }
        let slot_map = restored.slot_map.as_ref();
        let fits_topic = |map: &SlotMap| {
            map.is_valid(count as u32) && map.partitioner() == restored.topic.partitioner
        };
        if count != restored.topic.partitions.len() || !slot_map.is_none_or(fits_topic) {
            return Err(ApplyError::InvalidPartitionCount(id, count));
        }
        let applied = self.create_topic(&restored.topic)?;
        if let Some(topic) = self.topics.get_mut(&id) {
            topic.key_history = None;
        }
        if let Some((topic, map)) = self.topics.get_mut(&id).zip(slot_map) {
            topic.slot_map = Some(Box::new(map.clone()));
        }
        let partitions = self
            .topics
            .get_mut(&id)
            .into_iter()
            .flat_map(|topic| &mut topic.partitions);
        for (partition, log) in partitions.zip(&restored.logs) {
            partition.leader_epoch = restored.epoch;
            partition.established_epoch = restored.epoch;
            partition.remote = Some(Box::new(*log));
        }
        Ok(applied)
    }

    /// Fails if the restore has created the topic first.
    pub(super) fn abort_restore(&mut self, id: TopicId) -> Result<Applied, ApplyError> {
        if self.topic(id).is_some() {
            return Err(ApplyError::TopicIdTaken(id));
        }
        self.deleted_remote_topics.insert(id);
        Ok(Applied::Nothing)
    }

    /// Makes the uploads to a topic's empty remote logs obsolete when its tiering is disabled. Its replicas then delete
    /// records on their own, and a late manifest would restore them or leave a gap before the local log.
    pub(super) fn cancel_first_uploads(&mut self, id: TopicId) {
        let partitions = self
            .topics
            .get_mut(&id)
            .into_iter()
            .flat_map(|topic| &mut topic.partitions);
        let logs = partitions.filter_map(|partition| partition.remote.as_deref_mut());
        for log in logs.filter(|log| !log.has_records()) {
            log.version = log.version.saturating_add(1);
        }
    }

    /// An obsolete change has no effect. The leader repeats its proposals, so that is not an error.
    pub(super) fn change_remote_log(
        &mut self,
        id: PartitionId,
        epoch: LeaderEpoch,
        change: RemoteChange,
    ) -> Result<Applied, ApplyError> {
        let current = self.remote_log(id);
        let partition = self.partition_mut(id);
        let partition = partition.ok_or(ApplyError::UnknownPartition(id))?;
        let is_leader = partition.leader_epoch == epoch
            && matches!(partition.leadership, Leadership::Held { .. });
        match current.unwrap_or_default().changed(change) {
            Some(next) if Some(next) != current && (is_leader || !holds(Rule::ManifestFenced)) => {
                partition.remote = Some(Box::new(next));
                Ok(Applied::RemoteLog(id))
            }
            _ => Ok(Applied::Nothing),
        }
    }
}

//! Applies the records that start and end a rebalance or an increase of a replication factor.

use alloc::vec::Vec;

use corelog_base::ids::{PartitionId, TopicId};

use super::Applied;
use crate::image::{Image, RebalanceState};
use crate::{FAULT_TOLERANT_REPLICAS, REPLICAS_MAX};

impl Image {
    /// Has no effect if the state is no longer `from`.
    pub(super) fn change_rebalance(&mut self, from: RebalanceState, to: RebalanceState) -> Applied {
        if self.rebalance == from {
            self.rebalance = to;
        }
        Applied::Nothing
    }

    pub(super) fn set_pinned(&mut self, id: PartitionId, pinned: bool) -> Applied {
        if let Some(topic) = self.topics.get_mut(&id.topic)
            && let Some(partition) = topic.partitions.get_mut(id.partition.0 as usize)
        {
            partition.pinned = pinned;
        }
        Applied::Nothing
    }

    pub(super) fn unpin_partitions(&mut self) -> Applied {
        for partition in self
            .topics
            .values_mut()
            .flat_map(|topic| &mut topic.partitions)
        {
            partition.pinned = false;
        }
        Applied::Nothing
    }

    pub(super) fn request_replication(&mut self, topic: TopicId, factor: u8) -> Applied {
        if self.topic(topic).is_some_and(|topic| !topic.internal)
            && usize::from(factor) <= REPLICAS_MAX
        {
            self.replication_targets.insert(topic, factor);
        }
        Applied::Nothing
    }

    /// Has no effect if another factor has been requested in the meantime.
    pub(super) fn complete_replication(&mut self, topic: TopicId, factor: u8) -> Applied {
        if self.replication_targets.get(&topic) == Some(&factor) {
            self.replication_targets.remove(&topic);
        }
        Applied::Nothing
    }

    /// Remembers the topics that have one replica when the second failure domain joins. A topic
    /// that is created with one replica after that could have had two, so it is not raised.
    fn mark_early_topics(&mut self) {
        let early = self
            .topics()
            .filter(|topic| !topic.internal && topic.min_replication_factor() == 1);
        self.early_topics = early.map(|topic| topic.id).collect();
    }

    /// Requests three replicas, once a third failure domain joins, for the topics that could not have had more than they have.
    /// A second domain adds no replicas, because that would make the topics less available. `previous` is the number of
    /// domains before the broker registered.
    pub(super) fn follow_new_failure_domain(&mut self, previous: usize) {
        let domains = self.failure_domain_count();
        if domains <= previous {
            return;
        }
        if previous == 1 {
            self.mark_early_topics();
        }
        if domains != FAULT_TOLERANT_REPLICAS {
            return;
        }
        let limited = self.topics().filter(|topic| {
            let requested = self.replication_target(topic.id);
            let factor = requested.map_or(topic.min_replication_factor(), usize::from);
            let is_early = factor == 1 && self.early_topics.contains(&topic.id);
            (factor == previous || is_early) && self.expects_replicas(topic, domains)
        });
        let targets = Vec::from_iter(limited.map(|topic| (topic.id, domains as u8)));
        self.replication_targets.extend(targets);
    }
}

//! Applies the records that start and end a rebalance or an increase of a replication factor.

use alloc::vec::Vec;

use corelog_base::ids::TopicId;

use super::Applied;
use crate::image::{Image, RebalanceState};
use crate::{ClusterSetting, FeatureLevel, REPLICAS_MAX, Setting};

/// Topics follow new zones up to the default replication factor.
const FOLLOWED_ZONES_MAX: usize = 3;

impl Image {
    pub(super) fn change_rebalance(&mut self, from: RebalanceState, to: RebalanceState) -> Applied {
        if self.rebalance == from {
            self.rebalance = to;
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

    pub(super) fn complete_replication(&mut self, topic: TopicId, factor: u8) -> Applied {
        if self.replication_targets.get(&topic) == Some(&factor) {
            self.replication_targets.remove(&topic);
        }
        Applied::Nothing
    }

    /// Requests a replica in a new zone for the topics that span all `previous` zones, because they could not have had more.
    pub(super) fn follow_new_zone(&mut self, previous: usize) {
        let zones = self.zone_count();
        let default = self
            .config()
            .get::<usize>(ClusterSetting::DefaultReplicationFactor);
        let zones_max = default
            .filter(|factor| *factor > 0)
            .unwrap_or(FOLLOWED_ZONES_MAX)
            .min(FOLLOWED_ZONES_MAX);
        if self.feature_level < FeatureLevel::OPERATIONS || zones <= previous || zones > zones_max {
            return;
        }
        let limited = self.topics().filter(|topic| {
            let settings = &topic.settings;
            let wants_one_disk = settings.explicit.contains(Setting::Durability)
                && settings.durability.min_replicas() == 1;
            let requested = self.replication_targets.get(&topic.id);
            let factor = requested.map_or(topic.min_replication_factor(), |factor| {
                usize::from(*factor)
            });
            !topic.internal && !wants_one_disk && factor == previous
        });
        let targets = Vec::from_iter(limited.map(|topic| (topic.id, zones as u8)));
        self.replication_targets.extend(targets);
    }
}

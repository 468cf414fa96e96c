//! Replica changes that span many partitions, and that a new controller continues.

use corelog_base::ids::TopicId;
use minicbor::{Decode, Encode};

use super::{Image, Partition, Topic};
use crate::{ClusterSetting, Durability, Setting};

/// Whether the controller is moving replicas to even out the brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum RebalanceState {
    /// A rebalance may start automatically.
    #[default]
    #[n(0)]
    Idle,
    /// Replicas are moving.
    #[n(1)]
    Running,
    /// Only an operator can start the next rebalance.
    #[n(2)]
    Cancelled,
}

impl RebalanceState {
    pub(super) fn is_idle(&self) -> bool {
        *self == Self::Idle
    }
}

impl Image {
    /// The state of replica balancing.
    pub fn rebalance(&self) -> RebalanceState {
        self.rebalance
    }

    /// The topics that have one replica because they predate the other failure domains.
    pub fn unreplicated_topics(&self) -> impl Iterator<Item = &Topic> {
        let has_other_domains = self.failure_domain_count() > 1;
        let early = self.early_topics.iter().filter_map(|id| self.topic(*id));
        early.filter(move |topic| {
            has_other_domains
                && topic.min_replication_factor() == 1
                && self.expects_replicas(topic, 2)
        })
    }

    /// Whether the topic is a user's, and neither its durability nor the cluster's default asks for fewer than `count` replicas.
    pub(crate) fn expects_replicas(&self, topic: &Topic, count: usize) -> bool {
        let settings = &topic.settings;
        let wants_one_disk = settings.explicit.contains(Setting::Durability)
            && settings.durability.min_replicas() == 1;
        let default = self
            .config()
            .get::<usize>(ClusterSetting::DefaultReplicationFactor);
        !topic.internal
            && !wants_one_disk
            && default.is_none_or(|factor| factor == 0 || factor >= count)
    }

    /// The replication factor to which a topic is being raised.
    pub fn replication_target(&self, topic: TopicId) -> Option<u8> {
        self.replication_targets.get(&topic).copied()
    }

    /// All topics with a [`Self::replication_target`].
    pub fn replication_targets(&self) -> impl Iterator<Item = (&Topic, u8)> {
        let targets = self.replication_targets.iter();
        targets.filter_map(|(id, factor)| Some((self.topic(*id)?, *factor)))
    }
}

impl Topic {
    /// The lowest replication factor of the partitions.
    pub fn min_replication_factor(&self) -> usize {
        let factors = self.partitions.iter().map(Partition::replication_factor);
        factors.min().unwrap_or(0)
    }
}

impl Topic {
    /// The durability to which a reassignment may lower the topic: `one-disk`, unless the topic is internal or its
    /// settings ask for more replicas.
    pub fn lowest_durability(&self) -> Durability {
        let wants_replicas = self.internal
            || self.settings.explicit.contains(Setting::Durability)
            || self.settings.min_insync_replicas() > 1;
        if wants_replicas {
            self.settings.durability
        } else {
            Durability::OneDisk
        }
    }
}

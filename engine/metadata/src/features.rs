//! The cluster feature level, which keeps new metadata out of the log until every broker can apply
//! it. It corresponds to Kafka's `metadata.version` (KIP-584, KIP-778).
//!
//! Invariants:
//! 1. The level never decreases.
//! 2. A broker registers or starts only if it supports the level, and the level rises only if all
//!    registered brokers support the new one. Decommissioned brokers do not count.
//! 3. A record above the level is rejected by every build, whether or not it can decode the record.

use core::fmt;

use corelog_base::ids::BrokerId;
use minicbor::{Decode, Encode};

use super::{Applied, ApplyError, Image, MetadataRecord, Partitioner};
use crate::tenant::{RegistryChange, Role, UserPatch};

/// A version of the set of metadata records and their fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// Brokers, topics, elections and producer ids. The level of an empty image.
    pub const INITIAL: Self = Self(1);

    /// Tenants, users, ACLs, quotas and broker pools.
    pub const TENANTS: Self = Self(2);

    /// Share groups, the consumer group protocol of KIP-848, and group settings.
    pub const DELIVERY: Self = Self(3);
    /// Tiered storage and large payloads.
    pub const OBJECTS: Self = Self(4);

    /// Transactions and compaction.
    pub const TRANSACTIONS: Self = Self(5);

    /// The journal for small writes, cutovers of key slots, and the query for hot keys.
    pub const SCALE: Self = Self(6);

    /// Moves of replicas between the cores of a running broker.
    pub const CORE_MOVES: Self = Self(7);

    /// Read-only topics that mirror a topic of another cluster.
    pub const MIRRORS: Self = Self(8);

    /// The `monitor` role.
    pub const HARDENING: Self = Self(9);

    /// Partitioner checks, and share groups that follow a cutover key by key.
    pub const KEY_ORDER: Self = Self(10);
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The feature levels that a build supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FeatureRange {
    /// The lowest level.
    #[n(0)]
    pub min: FeatureLevel,
    /// The highest level, inclusive.
    #[n(1)]
    pub max: FeatureLevel,
}

impl FeatureRange {
    /// The range of this build.
    pub const SUPPORTED: Self = Self {
        min: FeatureLevel::INITIAL,
        max: FeatureLevel::KEY_ORDER,
    };

    /// Checks that `broker`, which supports this range, can run at `level`.
    ///
    /// # Errors
    /// [`ApplyError::IncompatibleBroker`].
    pub fn check(self, broker: BrokerId, level: FeatureLevel) -> Result<(), ApplyError> {
        if (self.min..=self.max).contains(&level) {
            return Ok(());
        }
        Err(ApplyError::IncompatibleBroker {
            broker,
            supported: self,
            level,
        })
    }
}

impl MetadataRecord {
    /// The lowest feature level at which this record may be applied. It depends on the values: a
    /// record that uses a field or setting of a later level requires that level.
    pub fn min_feature_level(&self) -> FeatureLevel {
        match self {
            Self::Unsupported { level } => *level,
            Self::LogMarkedLost {
                keeps_last_voter: Some(_),
                ..
            } => FeatureLevel::KEY_ORDER,
            Self::CoreMoved(_) => FeatureLevel::CORE_MOVES,
            Self::SlotsMirrored(_) => FeatureLevel::MIRRORS,
            Self::CutoverRecorded { .. } => FeatureLevel::SCALE,
            Self::SlotsMoved(moved) => FeatureLevel::SCALE.max(moved.settings.min_feature_level()),
            Self::TopicCreated(created) if created.partitioner == Partitioner::Routed => {
                FeatureLevel::SCALE.max(created.settings.min_feature_level())
            }
            Self::TopicRestored(restored) if restored.slot_map.is_some() => {
                FeatureLevel::HARDENING.max(restored.topic.settings.min_feature_level())
            }
            Self::TopicRestored(restored) if restored.topic.partitioner == Partitioner::Routed => {
                FeatureLevel::SCALE.max(restored.topic.settings.min_feature_level())
            }
            Self::TopicRestored(restored) => {
                FeatureLevel::OBJECTS.max(restored.topic.settings.min_feature_level())
            }
            Self::RegistryChanged {
                change:
                    RegistryChange::CreateUser {
                        role: Role::Monitor,
                        ..
                    }
                    | RegistryChange::AlterUser {
                        patch:
                            UserPatch {
                                role: Some(Role::Monitor),
                                ..
                            },
                        ..
                    },
                ..
            } => FeatureLevel::HARDENING,
            Self::RegistryChanged {
                change:
                    RegistryChange::CreateTenant {
                        settings: patch, ..
                    }
                    | RegistryChange::AlterTenant { patch, .. },
                ..
            } if patch.quotas.keys().any(|quota| quota.limits_objects()) => FeatureLevel::OBJECTS,
            Self::RegistryChanged { .. } | Self::TenantProducerEpochBumped(..) => {
                FeatureLevel::TENANTS
            }
            Self::RemoteLogChanged { .. } | Self::RemoteTopicPurged(_) => FeatureLevel::OBJECTS,
            Self::TopicCreated(created)
                if created.internal && created.name == super::OBJECTS_TOPIC =>
            {
                FeatureLevel::OBJECTS
            }
            Self::TopicCreated(created)
                if created.internal && created.name == super::TRANSACTIONS_TOPIC =>
            {
                FeatureLevel::TRANSACTIONS
            }
            Self::TopicCreated(created) if created.tenant_id.is_some() => {
                FeatureLevel::TENANTS.max(created.settings.min_feature_level())
            }
            Self::SubscriptionCreated(_)
            | Self::SubscribedTopicDeleted { .. }
            | Self::GroupConfigChanged(_)
            | Self::RedriveChanged(..) => FeatureLevel::DELIVERY,
            Self::BrokerPoolChanged { .. } => FeatureLevel::TENANTS,
            Self::TopicCreated(created) => created.settings.min_feature_level(),
            Self::TopicChanged { settings, .. } => settings.min_feature_level(),
            Self::FeatureLevel { .. }
            | Self::BrokerRegistered(_)
            | Self::BrokerStarted { .. }
            | Self::CoresChanged { .. }
            | Self::TopicDeleted { .. }
            | Self::LogInitialized { .. }
            | Self::ProducerIdBlockGranted { .. }
            | Self::ProducerEpochBumped(_)
            | Self::ElectionsStarted(_)
            | Self::LeadersAssigned(_)
            | Self::EpochsEstablished(_)
            | Self::ReplicaAdded { .. }
            | Self::ReplicaRemoved { .. }
            | Self::ReplicasReassigned { .. }
            | Self::LogMarkedLost { .. }
            | Self::LossAccepted(_)
            | Self::BrokerCordoned { .. }
            | Self::BrokerFenced { .. } => FeatureLevel::INITIAL,
        }
    }
}

impl Image {
    /// The cluster's feature level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Checks that the cluster has reached the `required` level.
    ///
    /// # Errors
    /// [`ApplyError::FeatureLevelTooLow`].
    pub fn require_feature_level(&self, required: FeatureLevel) -> Result<(), ApplyError> {
        let current = self.feature_level;
        if required > current {
            return Err(ApplyError::FeatureLevelTooLow { required, current });
        }
        Ok(())
    }

    /// The highest level that all brokers support, if it is above the current one.
    pub fn next_feature_level(&self) -> Option<FeatureLevel> {
        let common = self.feature_ranges().map(|(_, range)| range.max).min();
        common.filter(|level| *level > self.feature_level)
    }

    pub(super) fn raise_feature_level(
        &mut self,
        level: FeatureLevel,
    ) -> Result<Applied, ApplyError> {
        let current = self.feature_level;
        if level < current {
            return Err(ApplyError::FeatureLevelDowngrade { level, current });
        }
        self.feature_ranges()
            .try_for_each(|(broker, range)| range.check(broker, level))?;
        self.feature_level = level;
        Ok(Applied::FeatureLevel(level))
    }

    fn feature_ranges(&self) -> impl Iterator<Item = (BrokerId, FeatureRange)> {
        self.brokers()
            .filter(|(_, broker)| !broker.is_decommissioned())
            .map(|(id, broker)| (id, broker.feature_levels))
    }
}

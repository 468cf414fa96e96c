//! Checks and raises the feature level, as [`crate::FeatureLevel`] requires.

use alloc::vec;
use alloc::vec::Vec;

use corelog_base::ids::BrokerId;

use crate::{Applied, ApplyError, FeatureLevel, FeatureRange, Image};

impl FeatureRange {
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

impl Image {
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
        let mut parts = vec![Applied::FeatureLevel(level)];
        if current < FeatureLevel::V0_2 && level >= FeatureLevel::V0_2 {
            self.pin_isolation_levels();
            let topics = self.topics.values();
            let changes =
                topics.filter_map(|topic| Some((topic.id, topic.settings_after_upgrade()?)));
            for (id, settings) in Vec::from_iter(changes) {
                parts.push(self.update_topic(id, &settings, &[]));
            }
        }
        self.feature_level = level;
        Ok(Applied::from_parts(parts))
    }

    fn feature_ranges(&self) -> impl Iterator<Item = (BrokerId, FeatureRange)> {
        self.brokers()
            .filter(|(_, broker)| !broker.is_decommissioned())
            .map(|(id, broker)| (id, broker.feature_levels))
    }
}

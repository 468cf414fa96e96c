//! Reads and changes the cluster settings.

use corelog_base::ids::BrokerId;

use crate::settings::StoredConfig;
use crate::{Applied, ApplyError, ClusterConfig, ClusterConfigChange, Image};

impl Image {
    /// The settings that are stored for the whole cluster.
    pub fn config(&self) -> ClusterConfig<'_> {
        self.config.view(None)
    }

    /// The stored settings that apply to `broker`: its own, and then the cluster's.
    pub fn config_of(&self, broker: BrokerId) -> ClusterConfig<'_> {
        self.config.view(Some(broker))
    }

    /// Whether `change` would alter a stored value.
    ///
    /// # Errors
    /// The error that applying it would return.
    pub fn is_config_changed_by(&self, change: &ClusterConfigChange) -> Result<bool, ApplyError> {
        Ok(self.changed_config(change)? != self.config)
    }

    pub(super) fn change_config(
        &mut self,
        change: &ClusterConfigChange,
    ) -> Result<Applied, ApplyError> {
        self.config = self.changed_config(change)?;
        Ok(Applied::ClusterConfig)
    }

    /// The values that would be stored after `change`.
    ///
    /// # Errors
    /// If the change is invalid or names an unknown broker.
    pub fn changed_config(&self, change: &ClusterConfigChange) -> Result<StoredConfig, ApplyError> {
        if let Some(broker) = change.broker {
            self.broker(broker)
                .ok_or(ApplyError::UnknownBroker(broker))?;
        }
        self.config.with_change(change).map_err(ApplyError::Config)
    }
}

//! Cluster settings and the finalization of an upgrade. These functions need no controller state, so a standalone broker runs them too.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::brokers::reject_removed;
use super::placement::check_coordinator_zone;
use super::topics::TopicDefaults;
use crate::ids::BrokerId;
use crate::metadata::{
    ApplyError, ClusterConfig, ClusterConfigChange, ClusterSetting, Config, ConfigSource, Image,
    MetadataRecord,
};
use crate::rejection::{DetailedRejection, Rejection};

/// Returns the record that changes settings, or none if they already have these values.
///
/// # Errors
/// [`Rejection::InvalidConfig`] naming the setting, or [`Rejection::InvalidRequest`] for an unknown or removed broker.
pub fn change_config(
    image: &Image,
    change: &ClusterConfigChange,
) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let change = change.normalized()?;
    if let Some(broker) = change.broker
        && change.values.iter().any(|(_, value)| value.is_some())
    {
        reject_removed(broker, image)?;
    }
    check_replication_factor(image, &change)?;
    check_coordinator_zone(image, &change)?;
    match image.is_config_changed_by(&change) {
        Ok(true) => Ok(vec![MetadataRecord::ClusterConfigChanged(change)]),
        Ok(false) => Ok(Vec::new()),
        Err(ApplyError::Config(rejection)) => Err(rejection),
        Err(error) => Err(DetailedRejection::new(
            Rejection::InvalidRequest,
            error.to_string(),
        )),
    }
}

/// Rejects a default with which no topic could be created.
fn check_replication_factor(
    image: &Image,
    change: &ClusterConfigChange,
) -> Result<(), DetailedRejection> {
    let key = ClusterSetting::DefaultReplicationFactor.name();
    let entry = change.values.iter().find(|(name, _)| name == key);
    let Some(factor) = entry.and_then(|(_, value)| value.as_ref()?.parse::<usize>().ok()) else {
        return Ok(());
    };
    let members = image
        .brokers()
        .filter(|(_, broker)| !broker.is_decommissioned());
    let brokers = members.count();
    if factor > brokers {
        let detail = format!(
            "{key} ({factor}) exceeds the number of brokers ({brokers}); each replica needs its own broker"
        );
        return Err(DetailedRejection::new(Rejection::InvalidConfig, detail));
    }
    Ok(())
}

/// Returns the record that raises the feature level to that of the newest broker, or none if the cluster has that level.
///
/// # Errors
/// [`Rejection::InvalidRequest`], naming the brokers that last ran an older version or are down. Decommissioned brokers do not count.
pub fn finalize_upgrade(image: &Image) -> Result<Vec<MetadataRecord>, DetailedRejection> {
    let members = image
        .brokers()
        .filter(|(_, broker)| !broker.is_decommissioned());
    let mut levels =
        BTreeMap::from_iter(members.map(|(id, broker)| (id.get(), broker.feature_levels.max)));
    let newest = levels.values().copied().max().unwrap_or_default();
    levels.retain(|_, level| *level < newest);
    if !levels.is_empty() {
        let older = Vec::from_iter(levels.keys());
        let detail = format!(
            "brokers {older:?} do not support feature level {newest}; upgrade or decommission them first"
        );
        return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
    }
    let Some(level) = image.next_feature_level() else {
        return Ok(Vec::new());
    };
    // It may have been stopped for a rollback, and could then not start.
    let mut brokers = image.brokers();
    if let Some((id, _)) = brokers.find(|(_, broker)| broker.fenced && !broker.is_decommissioned())
    {
        let detail = format!("broker {id} is down; start or decommission it first");
        return Err(DetailedRejection::new(Rejection::InvalidRequest, detail));
    }
    Ok(vec![MetadataRecord::FeatureLevel { level }])
}

impl TopicDefaults {
    /// These defaults, overridden by the cluster settings.
    pub fn with_config(&self, image: &Image) -> Self {
        let mut defaults = self.clone();
        defaults.config = self.config.with_stored(image.config());
        image.config().apply_topic_defaults(&mut defaults.topic);
        defaults
    }
}

/// The values of cluster settings with which a broker was started.
#[derive(Clone, Debug, Default)]
pub struct StartupConfig(BTreeMap<ClusterSetting, String>);

/// A cluster setting as described to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigDescription {
    /// The setting.
    pub setting: ClusterSetting,
    /// The effective value.
    pub value: String,
    /// Where that value comes from.
    pub source: ConfigSource,
    /// The values that it overrides, in order of precedence.
    pub overridden: Vec<(ConfigSource, String)>,
}

impl StartupConfig {
    /// Records the values in `config`.
    pub fn new(config: &Config) -> Self {
        let mut startup = Self::default();
        for &setting in ClusterSetting::ALL {
            if let Some(value) = config.get(setting) {
                startup.set(setting, value);
            }
        }
        startup
    }

    /// Records a value, unless it is the default.
    pub fn set(&mut self, setting: ClusterSetting, value: impl ToString) {
        let value = value.to_string();
        if value != setting.default_value() {
            self.0.insert(setting, value);
        }
    }

    /// Describes all settings, with the stored values of `broker` or with only those of the cluster.
    pub fn describe(&self, image: &Image, broker: Option<BrokerId>) -> Vec<ConfigDescription> {
        let config = broker.map_or(image.config(), |broker| image.config_of(broker));
        self.describe_with(config)
    }

    /// Describes all settings as if `config` were stored.
    pub fn describe_with(&self, config: ClusterConfig<'_>) -> Vec<ConfigDescription> {
        let describe = |&setting: &ClusterSetting| {
            let mut values = Vec::from_iter(
                config
                    .values(setting)
                    .map(|(source, value)| (source, value.into())),
            );
            let startup = self.0.get(&setting).cloned();
            values.extend(startup.map(|value| (ConfigSource::Startup, value)));
            values.push((ConfigSource::Default, setting.default_value()));
            let (source, value) = values.remove(0);
            ConfigDescription {
                setting,
                value,
                source,
                overridden: values,
            }
        };
        ClusterSetting::ALL.iter().map(describe).collect()
    }
}

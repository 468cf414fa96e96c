//! Cluster settings, and the finalization of an upgrade.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::field::settings;
use crate::open::Open;
#[cfg(feature = "openapi")]
use crate::schema;

/// The body of `PATCH /v1/cluster/config`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeConfigRequest {
    /// Settings to change, by name. Null removes the stored value.
    #[serde(deserialize_with = "settings")]
    #[cfg_attr(feature = "openapi", schema(value_type = schema::ClusterSettingChanges))]
    pub settings: BTreeMap<String, Option<String>>,
    /// Changes the values of this broker instead of those of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broker: Option<u32>,
    /// Validates the change without applying it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The settings that can change without a restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterConfig {
    /// The responding broker. Values with the source `startup` are its own.
    pub broker: u32,
    /// The settings, sorted by name.
    pub settings: Vec<ConfigEntry>,
}

/// One cluster setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigEntry {
    pub name: String,
    /// The value on the brokers that have no override.
    pub value: String,
    #[cfg_attr(feature = "openapi", schema(value_type = ConfigSource))]
    pub source: Open<ConfigSource>,
    /// Whether a broker can have its own value.
    pub per_broker: bool,
    pub overrides: Vec<ConfigOverride>,
    pub description: String,
}

/// The value of a setting that is stored for one broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigOverride {
    pub broker: u32,
    pub value: String,
}

/// Where a value comes from: the metadata, the configuration that the broker was started with, or neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ConfigSource {
    Cluster,
    Startup,
    Default,
}

/// What finalizing an upgrade would change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UpgradePreview {
    pub feature_level: u32,
    /// The level that all brokers support, if it is higher.
    #[cfg_attr(feature = "openapi", schema(required))]
    pub next_feature_level: Option<u32>,
    /// The groups for which retention would begin to wait, the one that is furthest behind first.
    pub holding_groups: Vec<HoldingGroup>,
    /// Whether there may be further such groups, which are unavailable or too many.
    pub has_unknown_groups: bool,
}

/// A group for which retention would wait.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HoldingGroup {
    pub tenant: String,
    pub group: String,
    pub topic: String,
    /// Its unfinished messages, or zero if the topic does not wait.
    pub messages: u64,
    /// An upper bound of its open dead letters.
    pub dead_letters: u64,
}

/// The result of finalizing an upgrade. The levels are equal if there was nothing to finalize.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FinalizedUpgrade {
    pub previous_feature_level: u32,
    pub feature_level: u32,
}

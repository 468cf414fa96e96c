//! Cluster settings, which correspond to Kafka's dynamic broker configuration (KIP-226).
//!
//! A broker uses the first value that exists: its own in the metadata, the cluster's, the one that it was started with, or the default.
//!
//! Invariants, which hold because changes and snapshots pass through the same validation:
//! 1. Stored values are valid and normalized.
//! 2. A broker's own values apply only to the settings that may differ between brokers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use corelog_base::encoding::{bounded, bounded_map};
use corelog_base::ids::BrokerId;
use corelog_base::rejection::DetailedRejection;
use minicbor::{Decode, Decoder, Encode, decode};

use super::row::Value;
use super::spelling::closest;
use super::{ClusterSetting, Config, TopicSettings, flag_of, invalid};
use crate::BROKERS_MAX;

/// A change to the settings of the cluster or of one broker. It applies completely or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClusterConfigChange {
    /// The broker, or `None` for the cluster.
    #[n(0)]
    pub broker: Option<BrokerId>,
    /// Whether all unlisted settings are reset.
    #[n(1)]
    pub replaces: bool,
    /// New values by key or by Kafka name. `None` resets a setting.
    #[cbor(n(2), decode_with = "bounded::<{ ClusterSetting::ALL.len() }, _, _>")]
    pub values: Vec<(String, Option<String>)>,
}

impl ClusterConfigChange {
    /// The same change with keys and normalized values, which bounds its size.
    ///
    /// # Errors
    /// `InvalidConfig` for an unknown or repeated setting, an invalid value, or a broker's value for a cluster-wide setting.
    pub fn normalized(&self) -> Result<Self, DetailedRejection> {
        let mut seen = BTreeSet::new();
        let mut values = Vec::new();
        for (name, value) in &self.values {
            let setting = ClusterSetting::find(name)?;
            if !seen.insert(setting) {
                return Err(invalid(name, "is given twice"));
            }
            if self.broker.is_some() && !setting.is_per_broker() {
                let reason = "must be equal on all brokers; change it for the whole cluster";
                return Err(invalid(name, reason));
            }
            let value = value
                .as_ref()
                .map(|value| setting.domain().validate(name, value));
            values.push((setting.name().into(), value.transpose()?));
        }
        Ok(Self { values, ..*self })
    }
}

impl fmt::Display for ClusterConfigChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.broker {
            Some(broker) => write!(f, "broker {broker}")?,
            None => f.write_str("cluster")?,
        }
        if self.replaces {
            f.write_str(", all settings replaced")?;
        }
        for (name, value) in &self.values {
            write!(f, ", {name}={}", value.as_deref().unwrap_or("default"))?;
        }
        Ok(())
    }
}

impl ClusterSetting {
    /// The setting with this key or Kafka name.
    ///
    /// # Errors
    /// `InvalidConfig` if there is none.
    pub fn find(name: &str) -> Result<Self, DetailedRejection> {
        let mut all = Self::ALL.iter().copied();
        all.find(|setting| setting.name() == name || setting.kafka_name() == name)
            .ok_or_else(|| Self::unknown(name))
    }

    fn unknown(name: &str) -> DetailedRejection {
        let names = Self::ALL
            .iter()
            .flat_map(|setting| [setting.name(), setting.kafka_name()]);
        let suggestion = closest(name, names)
            .map_or_else(String::new, |similar| format!(" (did you mean {similar}?)"));
        let reason = format!(
            "is not a setting that can change at runtime{suggestion}; `corelog cluster config list` shows those that can, and the others belong in the configuration file"
        );
        invalid(name, &reason)
    }

    /// The value that applies if the setting is not set anywhere.
    pub fn default_value(self) -> String {
        self.domain().text(None)
    }
}

impl Config {
    /// Sets the value with which a broker starts. Has no effect for a setting without a field.
    ///
    /// # Errors
    /// `InvalidConfig`, with the key and its valid values.
    pub fn set(&mut self, setting: ClusterSetting, value: &str) -> Result<(), DetailedRejection> {
        self.assign(setting, &setting.domain().validate(setting.name(), value)?);
        Ok(())
    }

    /// These startup values, overridden by those in the metadata.
    #[must_use]
    pub fn with_stored(&self, stored: ClusterConfig<'_>) -> Self {
        let mut config = *self;
        for &setting in ClusterSetting::ALL {
            if let Some((_, value)) = stored.values(setting).next() {
                config.assign(setting, value);
            }
        }
        // A stored value was not checked against the startup value of the other one, and a payload must outlive its URLs.
        let is_overridden = config.object_url_ttl_ms != self.object_url_ttl_ms
            || config.object_grace_ms != self.object_grace_ms;
        if is_overridden && config.object_grace_ms <= config.object_url_ttl_ms {
            config.object_grace_ms += config.object_url_ttl_ms;
        }
        config
    }
}

/// Normalized values by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
#[cbor(transparent)]
struct Values(BTreeMap<String, String>);

impl Values {
    fn get(&self, setting: ClusterSetting) -> Option<&str> {
        self.0.get(setting.name()).map(String::as_str)
    }
}

impl<C> Decode<'_, C> for Values {
    fn decode(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Self, decode::Error> {
        let mut values = BTreeMap::new();
        for entry in decoder.map_iter::<&str, &str>()? {
            let (name, value) = entry?;
            let setting = ClusterSetting::find(name).map_err(decode::Error::message)?;
            let value = setting.domain().validate(name, value);
            let value = value.map_err(decode::Error::message)?;
            values.insert(setting.name().into(), value);
        }
        Ok(Self(values))
    }
}

/// All values that are stored in the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoredConfig {
    #[n(0)]
    cluster: Values,
    #[cbor(n(1), decode_with = "bounded_map::<BROKERS_MAX, _, _, _>")]
    brokers: BTreeMap<BrokerId, Values>,
}

impl StoredConfig {
    pub(crate) fn is_empty(&self) -> bool {
        self.cluster.0.is_empty() && self.brokers.is_empty()
    }

    /// The values that apply to `broker`, or only those of the cluster.
    pub fn view(&self, broker: Option<BrokerId>) -> ClusterConfig<'_> {
        ClusterConfig {
            cluster: &self.cluster,
            broker: broker.and_then(|broker| self.brokers.get(&broker)),
        }
    }

    pub(crate) fn with_change(
        &self,
        change: &ClusterConfigChange,
    ) -> Result<Self, DetailedRejection> {
        let mut config = self.clone();
        let Values(values) = match change.broker {
            Some(broker) => config.brokers.entry(broker).or_default(),
            None => &mut config.cluster,
        };
        if change.replaces {
            values.clear();
        }
        for (name, value) in change.normalized()?.values {
            match value {
                Some(value) => values.insert(name, value),
                None => values.remove(&name),
            };
        }
        config.brokers.retain(|_, values| !values.0.is_empty());
        config.view(None).check_relations()?;
        Ok(config)
    }
}

/// Where the value of a cluster setting comes from, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    /// Set in the metadata for one broker.
    Broker,
    /// Set in the metadata for all brokers.
    Cluster,
    /// A flag, an environment variable or the configuration file of a broker.
    Startup,
    /// Not set.
    Default,
}

/// The stored settings that apply to the cluster or to one broker.
#[derive(Clone, Copy, Debug)]
pub struct ClusterConfig<'a> {
    cluster: &'a Values,
    broker: Option<&'a Values>,
}

impl<'a> ClusterConfig<'a> {
    /// The stored values of a setting, in order of precedence.
    pub fn values(self, setting: ClusterSetting) -> impl Iterator<Item = (ConfigSource, &'a str)> {
        let broker = if setting.is_per_broker() {
            self.broker
        } else {
            None
        };
        [
            (ConfigSource::Broker, broker),
            (ConfigSource::Cluster, Some(self.cluster)),
        ]
        .into_iter()
        .filter_map(move |(source, values)| Some((source, values?.get(setting)?)))
    }

    /// The number of settings that have a stored value.
    pub fn stored_count(self) -> usize {
        let is_stored = |setting: &&ClusterSetting| self.values(**setting).next().is_some();
        ClusterSetting::ALL.iter().filter(is_stored).count()
    }

    /// The stored value of a setting, if it has one that `T` can hold.
    pub fn get<T: FromStr>(self, setting: ClusterSetting) -> Option<T> {
        let (_, value) = self.values(setting).next()?;
        value.parse().ok()
    }

    /// The stored value or the default of an integer setting.
    ///
    /// # Panics
    /// If `setting` is not an integer.
    pub fn integer(self, setting: ClusterSetting) -> i64 {
        self.read(setting)
    }

    /// The stored value or the default of a boolean setting.
    pub fn flag(self, setting: ClusterSetting) -> bool {
        self.read(setting)
    }

    fn read<T: Value<'a>>(self, setting: ClusterSetting) -> T {
        let stored = self.values(setting).next().map(|(_, value)| value);
        setting.domain().read(stored)
    }

    /// Applies the stored topic defaults to `topic`. A setting without a field can only be stored as an explicit one.
    pub fn apply_topic_defaults(self, topic: &mut TopicSettings) {
        for &default in ClusterSetting::ALL {
            if let Some(setting) = default.topic_setting()
                && let Some(value) = self.cluster.get(default)
            {
                let result = topic.set(setting, value);
                debug_assert!(result.is_ok(), "invariant 1: {result:?}");
                topic.explicit.flags &= !flag_of(setting);
            }
        }
    }

    /// Checks the rules that involve several settings. The values with which brokers were started are not in the metadata, so
    /// a setting without a stored value counts with its default.
    fn check_relations(self) -> Result<(), DetailedRejection> {
        use ClusterSetting::{
            DefaultPartitions, ObjectGraceMs, ObjectUrlTtlMs, PartitionsPerTopicMax,
        };
        for (lower, upper, may_equal) in [
            (ObjectUrlTtlMs, ObjectGraceMs, false),
            (DefaultPartitions, PartitionsPerTopicMax, true),
        ] {
            let value = self.integer(lower);
            let limit = self.integer(upper);
            if value > limit || (value == limit && !may_equal) {
                let relation = if may_equal { "at most" } else { "less than" };
                let reason = format!(
                    "({value}) must be {relation} {} ({limit}); change both together",
                    upper.name()
                );
                return Err(invalid(lower.name(), &reason));
            }
        }
        Ok(())
    }
}

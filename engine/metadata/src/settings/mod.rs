//! Topic settings: validation, storage and descriptions.
//!
//! Settings that exist in Kafka have the same names. The others start with `corelog.`.

mod catalog;
mod cluster;
mod cluster_catalog;
mod group;
mod key_placement;
mod row;
mod spelling;
#[cfg(test)]
mod tests;
mod values;

pub use key_placement::KeyPlacement;
pub use values::{
    AfterLastAttempt, CleanupPolicy, Contract, Durability, GroupType, Isolation, OffsetQuery,
    OnGap, ReplicaList,
};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_batch::{Codec, Compression};
use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use self::catalog::list_items;
pub use self::catalog::{Domain, Setting};
pub use self::cluster::{ClusterConfig, ClusterConfigChange, ConfigSource, StoredConfig};
pub use self::cluster_catalog::{ClusterSetting, Config};
pub use self::group::{GroupConfig, GroupSetting, StartPosition};
use self::row::{Value, choices};
use crate::features::FeatureLevel;
use corelog_base::limits::{
    BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, INLINE_BYTES_V0_1, RetentionLimits,
    SEGMENT_BYTES_DEFAULT, SETTING_VALUE_BYTES_MAX,
};
use corelog_base::rejection::{DetailedRejection, Rejection};

/// The minimum of `segment.bytes`.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// The maximum of `segment.bytes`. Positions in a Kafka index are 32 bits wide.
pub const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;
/// The `retention.ms` of a new topic: 24 hours.
pub const NEW_TOPIC_RETENTION_MS: u64 = 24 * 60 * 60 * 1_000;
/// The default of `segment.ms`: seven days, as in Kafka.
pub const SEGMENT_MS_DEFAULT: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Segments of retry logs are small, because truncation frees only whole segments.
const RETRY_SEGMENT_BYTES: u64 = 8 << 20;

/// The kind of mapping from keys to partitions. Fixed when the topic is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Partitioner {
    /// The hash of a Kafka client, modulo the partition count. It is murmur2 unless the topic has a [`KeyPlacement`].
    #[default]
    #[n(0)]
    Murmur2,
    /// A hash of tenant, topic and key. It selects a slot, and the topic's slot table maps that to a partition.
    #[n(1)]
    Routed,
}

choices!(Partitioner: Murmur2 = "murmur2", Routed = "routed");

/// The source of a batch's timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum TimestampType {
    /// Set by the producer.
    #[default]
    #[n(0)]
    CreateTime,
    /// Set by the broker on append.
    #[n(1)]
    LogAppendTime,
}

choices!(TimestampType: CreateTime = "CreateTime", LogAppendTime = "LogAppendTime");

/// A topic's settings. The fields are always stored, so a later change of their defaults affects no existing topic.
/// All other settings are stored only when they are set explicitly.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TopicSettings {
    /// The age in milliseconds at which closed segments are deleted, or `None` for no limit.
    #[n(0)]
    pub retention_ms: Option<u64>,
    /// The partition size in bytes above which the oldest segments are deleted, or `None` for no
    /// limit.
    #[n(1)]
    pub retention_bytes: Option<u64>,
    /// A segment rolls at this size, in bytes.
    #[n(2)]
    pub segment_bytes: u64,
    /// A segment rolls at this age, in milliseconds.
    #[n(3)]
    pub segment_ms: u64,
    /// Largest batch, in bytes.
    #[n(4)]
    pub max_message_bytes: u32,
    /// The source of timestamps.
    #[n(5)]
    pub timestamp_type: TimestampType,
    /// Where a record must be stored before it is acknowledged.
    #[n(6)]
    pub durability: Durability,
    /// The value of `corelog.order`.
    #[n(7)]
    pub order: Contract,
    /// The explicitly set settings.
    #[n(8)]
    pub explicit: ExplicitSettings,
    /// The value of `corelog.partitioner`, with the candidates that remain.
    #[n(9)]
    pub placement: Option<KeyPlacement>,
}

/// Appends items to a list setting, or removes items from it (KIP-339).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEdit {
    /// The configuration key.
    pub name: String,
    /// Comma-separated items.
    pub items: String,
    /// Whether the items are appended rather than removed.
    pub appends: bool,
}

/// The explicitly set settings of a topic; the others have their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ExplicitSettings {
    /// See [`flag_of`].
    #[n(0)]
    flags: u16,
    /// Normalized values of the settings that have no field in [`TopicSettings`].
    #[cbor(n(1), decode_with = "decode_values")]
    values: BTreeMap<Setting, String>,
}

/// The bit that marks `setting` as explicit; 0 for a setting that only its stored value marks.
fn flag_of(setting: Setting) -> u16 {
    if setting <= Setting::SegmentMs {
        1 << setting as u16
    } else {
        0
    }
}

impl ExplicitSettings {
    /// Whether `setting` was set explicitly.
    pub fn contains(&self, setting: Setting) -> bool {
        self.flags & flag_of(setting) != 0 || self.values.contains_key(&setting)
    }

    /// The total length of the values that are stored as text, in bytes. The source of a mirror does not count, so that
    /// a topic at its limit can still be mirrored and frozen.
    pub fn value_bytes(&self) -> usize {
        let values = self.values.iter();
        let counted = values.filter(|(setting, _)| **setting != Setting::MirrorSource);
        counted.map(|(_, value)| value.len()).sum()
    }

    fn remove(&mut self, setting: Setting) {
        self.flags &= !flag_of(setting);
        self.values.remove(&setting);
    }
}

/// A setting is stored by name.
impl<C> Encode<C> for Setting {
    fn encode<W: encode::Write>(
        &self,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        encoder.str(self.name())?.ok()
    }
}

/// Decodes settings by name and validates their values.
fn decode_values<C>(
    decoder: &mut Decoder<'_>,
    _: &mut C,
) -> Result<BTreeMap<Setting, String>, decode::Error> {
    let validate = |(name, value)| -> Result<_, DetailedRejection> {
        let setting = Setting::named(name).ok_or_else(|| unknown_setting(name))?;
        Ok((setting, setting.domain().validate(name, value)?))
    };
    decoder
        .map_iter::<&str, &str>()?
        .map(|entry| validate(entry?).map_err(decode::Error::message))
        .collect()
}

impl Default for TopicSettings {
    fn default() -> Self {
        Self {
            retention_ms: Some(NEW_TOPIC_RETENTION_MS),
            retention_bytes: None,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            segment_ms: SEGMENT_MS_DEFAULT,
            max_message_bytes: BATCH_BYTES_DEFAULT as u32,
            timestamp_type: TimestampType::CreateTime,
            durability: Durability::OneDisk,
            order: Contract::DeadLetter,
            explicit: ExplicitSettings::default(),
            placement: None,
        }
    }
}

/// The type of a setting's value, by Kafka's numbering (DescribeConfigs).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingKind {
    /// true or false.
    Boolean = 1,
    /// Text.
    String = 2,
    /// 32 bits, signed.
    Int = 3,
    /// 64 bits, signed.
    Long = 5,
    /// A floating-point number.
    Double = 6,
    /// A comma-separated list.
    List = 7,
}

impl SettingKind {
    /// The number on the wire.
    pub const fn code(self) -> i8 {
        self as i8
    }
}

/// One setting as described to administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingDescription {
    /// The configuration key.
    pub name: &'static str,
    /// The effective value.
    pub value: String,
    /// Whether the value is the default rather than set explicitly.
    pub is_default: bool,
    /// Whether the setting cannot be altered.
    pub read_only: bool,
    /// The value's type.
    pub kind: SettingKind,
    /// A description of the setting.
    pub documentation: &'static str,
}

impl TopicSettings {
    /// Returns these settings with `configs` applied, and the partitioner if `configs` specifies
    /// one.
    ///
    /// # Errors
    /// [`Rejection::InvalidConfig`], naming the key, for an unknown or duplicate key or a missing
    /// or invalid value.
    pub fn with_configs(
        &self,
        configs: &[(String, Option<String>)],
    ) -> Result<(Self, Option<Partitioner>), DetailedRejection> {
        let mut settings = self.clone();
        let mut partitioner = None;
        let mut seen = BTreeSet::new();
        for (key, value) in configs {
            let setting = Setting::named(key).ok_or_else(|| unknown_setting(key))?;
            if !seen.insert(setting) {
                return Err(invalid(key, "is given twice"));
            }
            let value = value.as_ref().ok_or_else(|| invalid(key, "has no value"))?;
            settings.set(setting, value)?;
            if setting == Setting::Partitioner {
                partitioner = Some(Partitioner::from_text(value.trim()).unwrap_or_default());
            }
        }
        let min_ms = settings.min_compaction_lag_ms();
        let max_ms = settings.max_compaction_lag_ms();
        if min_ms > max_ms {
            let conflict = format!("({min_ms}) exceeds max.compaction.lag.ms ({max_ms})");
            return Err(invalid(Setting::MinCompactionLagMs.name(), &conflict));
        }
        if settings.is_compacted() && settings.is_tiered() {
            let conflict = "cannot include compact while remote.storage.enable is true, because \
                remote segments are not compacted; disable one of them";
            return Err(invalid(Setting::CleanupPolicy.name(), conflict));
        }
        settings.check_local_retention()?;
        settings.check_deduplication()?;
        Ok((settings, partitioner))
    }

    fn check_deduplication(&self) -> Result<(), DetailedRejection> {
        let conflict = if self.deduplication_window_ms() == 0 {
            return Ok(());
        } else if !self.has_key_contract() {
            "must be 0 while corelog.order is none, because a key may then be in several partitions"
        } else if self.is_compacted() {
            "must be 0 while cleanup.policy includes compact, because replicas read the message ids from the log"
        } else if self.codec().is_some_and(|codec| codec != Codec::None) {
            "must be 0 while compression.type names a codec, because replicas read the message ids of uncompressed batches"
        } else {
            return Ok(());
        };
        Err(invalid(Setting::DeduplicationWindowMs.name(), conflict))
    }

    /// These settings with the `corelog.inline.max.bytes` that was the default in version 0.1.0.
    #[must_use]
    pub fn with_references(&self) -> Self {
        let mut settings = self.clone();
        let values = &mut settings.explicit.values;
        values.insert(Setting::InlineMaxBytes, INLINE_BYTES_V0_1.to_string());
        settings
    }

    /// The lowest feature level at which every broker can decode these settings.
    pub(crate) fn min_feature_level(&self) -> FeatureLevel {
        if self.inline_bytes_max() > Some(INLINE_BYTES_V0_1)
            || self.explicit.contains(Setting::RetentionWait)
        {
            FeatureLevel::V0_2
        } else {
            FeatureLevel::INITIAL
        }
    }

    /// Applies Kafka's rules for the local retention of a tiered topic.
    fn check_local_retention(&self) -> Result<(), DetailedRejection> {
        if !self.is_tiered() {
            return Ok(());
        }
        let (ms, bytes) = (self.local_retention_ms(), self.local_retention_bytes());
        for (setting, local, total) in [
            (Setting::RetentionMs, ms, self.retention_ms),
            (Setting::RetentionBytes, bytes, self.retention_bytes),
        ] {
            let local = local_limit(local, total);
            let name = setting.name();
            let problem = if local.unwrap_or(u64::MAX) > total.unwrap_or(u64::MAX) {
                "must not exceed"
            } else if local != total && self.is_remote_copy_disabled() {
                "must be -2 while remote.log.copy.disable is true, or equal"
            } else {
                continue;
            };
            let [local, total] = [local, total].map(format_limit);
            let reason = format!("({local}) {problem} {name} ({total})");
            return Err(invalid(&format!("local.{name}"), &reason));
        }
        Ok(())
    }

    fn stored(&self, setting: Setting) -> Option<&str> {
        self.explicit.values.get(&setting).map(String::as_str)
    }

    /// The retention limits of both tiers together.
    pub fn retention(&self) -> RetentionLimits {
        if !self.cleanup_policy().deletes {
            return RetentionLimits::default();
        }
        RetentionLimits {
            ms: self.retention_ms,
            bytes: self.retention_bytes,
        }
    }

    /// The effective value of `corelog.retention.wait`. A topic that sets its own `retention.ms` expects data to be gone by then.
    pub fn waits_for_groups(&self) -> bool {
        let default = || !self.explicit.contains(Setting::RetentionMs);
        self.retention_wait().unwrap_or_else(default)
    }

    /// Stores `corelog.retention.wait=true` if the `retention.ms` of these settings would end the wait of `previous`, although it
    /// is no shorter. Only a shorter one can be a promise to delete.
    pub fn keep_wait_of(&mut self, previous: &Self) {
        let limit_ms = |settings: &Self| settings.retention_ms.unwrap_or(u64::MAX);
        if previous.waits_for_groups()
            && !self.waits_for_groups()
            && limit_ms(self) >= limit_ms(previous)
        {
            let wait = self.explicit.values.entry(Setting::RetentionWait);
            wait.or_insert_with(|| true.to_string());
        }
    }

    /// The retention limits of the local log.
    pub fn local_retention(&self) -> RetentionLimits {
        let total = self.retention();
        if !self.is_tiered() {
            return total;
        }
        RetentionLimits {
            ms: local_limit(self.local_retention_ms(), total.ms),
            bytes: local_limit(self.local_retention_bytes(), total.bytes),
        }
    }

    /// The ordering contract.
    pub fn contract(&self) -> Contract {
        self.order
    }

    /// The settings of this topic's retry topics. They are derived when a record is applied, so
    /// changing them requires a new feature level.
    pub(super) fn for_retry_topic(&self) -> Self {
        let mut values = self.explicit.values.clone();
        values.retain(|setting, _| *setting == Setting::MinInsyncReplicas);
        Self {
            retention_ms: None,
            segment_bytes: RETRY_SEGMENT_BYTES,
            max_message_bytes: BATCH_BYTES_MAX as u32,
            durability: self.durability,
            explicit: ExplicitSettings { flags: 0, values },
            ..Self::default()
        }
    }

    /// Restores `setting` to its value in `defaults` and marks it as not explicit, unless it is explicit there.
    ///
    /// A cluster default that the topic received earlier is kept. Otherwise AlterConfigs, which resets every unlisted
    /// setting, would shorten the retention of a topic that is older than the current default.
    pub fn reset(&mut self, setting: Setting, defaults: &Self) -> Result<(), DetailedRejection> {
        let is_its_default = |default: &ClusterSetting| default.topic_setting() == Some(setting);
        if !self.explicit.contains(setting) && ClusterSetting::ALL.iter().any(is_its_default) {
            return Ok(());
        }
        if setting == Setting::Partitioner && self.placement.is_some() {
            self.set(setting, "auto")?;
        } else {
            self.set(setting, &defaults.value(setting, Partitioner::default()))?;
        }
        if !defaults.explicit.contains(setting) {
            self.explicit.remove(setting);
        }
        Ok(())
    }

    fn set(&mut self, setting: Setting, value: &str) -> Result<(), DetailedRejection> {
        let domain = setting.domain();
        let value = domain.validate(setting.name(), value)?;
        let text = Some(value.as_str());
        match setting {
            Setting::Durability => self.durability = domain.read(text),
            Setting::Order => self.order = domain.read(text),
            Setting::TimestampType => self.timestamp_type = domain.read(text),
            Setting::Partitioner => {
                self.placement = KeyPlacement::configured(self.placement, &value)
            }
            Setting::MaxMessageBytes => self.max_message_bytes = domain.read(text),
            Setting::RetentionBytes => self.retention_bytes = domain.read(text),
            Setting::RetentionMs => self.retention_ms = domain.read(text),
            Setting::SegmentBytes => self.segment_bytes = domain.read(text),
            Setting::SegmentMs => self.segment_ms = domain.read(text),
            // "No limit" is the default, and has no stored form.
            Setting::InlineMaxBytes if domain.read::<i64>(text) < 0 => {
                self.explicit.remove(setting)
            }
            _ => drop(self.explicit.values.insert(setting, value)),
        }
        self.explicit.flags |= flag_of(setting);
        Ok(())
    }

    /// Describes all settings, including `partitioner`, sorted by name.
    pub fn describe(&self, partitioner: Partitioner) -> Vec<SettingDescription> {
        let describe = |&setting: &Setting| SettingDescription {
            name: setting.name(),
            value: self.value(setting, partitioner),
            is_default: !self.explicit.contains(setting),
            read_only: setting == Setting::Partitioner && partitioner == Partitioner::Routed,
            kind: setting.kind(),
            documentation: setting.documentation(),
        };
        let mut described: Vec<_> = Setting::ALL.iter().map(describe).collect();
        described.sort_unstable_by_key(|setting| setting.name);
        described
    }

    /// The values of the explicitly set settings.
    pub fn explicit_values(&self, partitioner: Partitioner) -> BTreeMap<String, String> {
        let settings = Setting::ALL.iter();
        settings
            .filter(|setting| self.explicit.contains(**setting))
            .map(|setting| (setting.name().into(), self.value(*setting, partitioner)))
            .collect()
    }

    /// The values that the topic has from earlier cluster defaults, and that one with `defaults` must set to behave alike.
    pub fn inherited(&self, defaults: &Self) -> BTreeMap<String, String> {
        let value = |settings: &Self, setting| settings.value(setting, Partitioner::default());
        let with_default = ClusterSetting::ALL.iter();
        let mut inherited = Vec::from_iter(with_default.filter_map(|row| row.topic_setting()));
        inherited.retain(|setting| value(self, *setting) != value(defaults, *setting));
        // An explicit retention would end the wait for groups.
        if inherited.contains(&Setting::RetentionMs) && self.waits_for_groups() {
            inherited.push(Setting::RetentionWait);
        }
        inherited.retain(|setting| !self.explicit.contains(*setting));
        let entry = |setting: Setting| (setting.name().into(), value(self, setting));
        inherited.into_iter().map(entry).collect()
    }

    fn value(&self, setting: Setting, partitioner: Partitioner) -> String {
        match setting {
            Setting::Durability => self.durability.name().to_string(),
            Setting::Order => self.order.name().to_string(),
            Setting::Partitioner => self
                .placement
                .map_or(partitioner.name(), KeyPlacement::name)
                .to_string(),
            Setting::MaxMessageBytes => self.max_message_bytes.to_string(),
            Setting::TimestampType => self.timestamp_type.name().to_string(),
            Setting::RetentionBytes => format_limit(self.retention_bytes),
            Setting::RetentionMs => format_limit(self.retention_ms),
            Setting::SegmentBytes => self.segment_bytes.to_string(),
            Setting::SegmentMs => self.segment_ms.to_string(),
            Setting::RetentionWait => self.waits_for_groups().to_string(),
            _ => setting.domain().text(self.stored(setting)),
        }
    }

    /// Whether `cleanup.policy` includes `compact`.
    pub fn is_compacted(&self) -> bool {
        self.cleanup_policy().compacts
    }

    /// Whether DeleteRecords is allowed. As in Kafka, it is not if the only policy is `compact`.
    pub fn allows_record_deletion(&self) -> bool {
        self.cleanup_policy().deletes || !self.is_compacted()
    }

    /// The age at which a segment rolls, and by how much it may roll earlier, in milliseconds.
    ///
    /// Only whole segments expire, so the default `segment.ms` would keep the records of a slow partition for a week beyond a
    /// shorter retention. Such a topic rolls after an eighth of its retention, with a jitter that spreads its partitions.
    pub fn roll_and_jitter_ms(&self) -> (u64, u64) {
        const AGE_MS_MIN: u64 = 60 * 60 * 1_000;
        let is_default =
            self.segment_ms == SEGMENT_MS_DEFAULT && !self.explicit.contains(Setting::SegmentMs);
        let retention_ms = self
            .retention()
            .ms
            .filter(|ms| is_default && *ms < self.segment_ms);
        match retention_ms.map(|ms| AGE_MS_MIN.max(ms / 8)) {
            Some(age_ms) if age_ms < self.roll_ms() => (age_ms, age_ms / 4),
            _ => (self.roll_ms(), self.segment_jitter_ms()),
        }
    }

    /// The age in milliseconds at which a segment rolls, which `max.compaction.lag.ms` can lower.
    pub fn roll_ms(&self) -> u64 {
        let lag_ms = self.is_compacted().then(|| self.max_compaction_lag_ms());
        self.segment_ms.min(lag_ms.unwrap_or(u64::MAX))
    }

    /// The compression of stored batches; `None` keeps the producer's.
    pub fn compression(&self) -> Option<Compression> {
        let deduplicates = || self.deduplication_window_ms() > 0;
        let codec = self
            .codec()
            .or_else(|| deduplicates().then_some(Codec::None))?;
        let level = match codec {
            Codec::Gzip => Some(self.gzip_level()),
            Codec::Zstd => Some(self.zstd_level()),
            Codec::None | Codec::Snappy | Codec::Lz4 => None,
        };
        Some(Compression { codec, level })
    }

    /// The value that a list setting has after `edit`.
    pub fn edited_list(&self, edit: &ListEdit) -> Result<String, DetailedRejection> {
        let key = &edit.name;
        let setting = Setting::named(key).ok_or_else(|| unknown_setting(key))?;
        if setting.kind() != SettingKind::List {
            return Err(invalid(key, "is not a list: it can only be set or deleted"));
        }
        if edit.items.len() > SETTING_VALUE_BYTES_MAX {
            return Err(setting.domain().reject(key, &edit.items));
        }
        let current = self.value(setting, Partitioner::default());
        let (added, removed) = if edit.appends {
            (edit.items.as_str(), "")
        } else {
            ("", edit.items.as_str())
        };
        let mut excluded: BTreeSet<&str> = list_items(removed).collect();
        let items = list_items(&current).chain(list_items(added));
        let items: Vec<&str> = items.filter(|item| excluded.insert(item)).collect();
        Ok(items.join(","))
    }
}

/// Whether Kafka's AlterConfigs resets a setting of a topic or a group that it does not name. Its tools know none of corelog's own.
pub fn is_reset_if_omitted(name: &str) -> bool {
    !name.starts_with("corelog.")
}

/// The error for an unknown key, with suggestions.
pub fn unknown_setting(key: &str) -> DetailedRejection {
    let names = Setting::ALL.iter().map(|setting| setting.name());
    let similar: Vec<&str> = names.filter(|name| name.get(..3) == key.get(..3)).collect();
    let reason = if similar.is_empty() {
        "is not a topic setting; `corelog topic describe` lists them".into()
    } else {
        format!(
            "is not a topic setting; did you mean {}?",
            similar.join(" or ")
        )
    };
    invalid(key, &reason)
}

/// Truncates the key, which is client input and may be as long as a frame.
fn invalid(key: &str, reason: &str) -> DetailedRejection {
    DetailedRejection::new(Rejection::InvalidConfig, format!("{key:.100} {reason}"))
}

/// The value of a local retention setting, for which -2 means `total`.
fn local_limit(local: i64, total: Option<u64>) -> Option<u64> {
    match local {
        -2 => total,
        limit => u64::try_from(limit).ok(),
    }
}

fn format_limit(value: Option<u64>) -> String {
    value.map_or_else(|| "-1".to_string(), |number| number.to_string())
}

//! Scenarios: a load in phases, consumer groups, broker faults and the results that are expected.
//!
//! This module defines a [`Scenario`], which a file or the code supplies, and its report ([`ScenarioResult`]).
//! `corelog-load` runs it.

mod presets;
mod result;
mod verdict;

use std::collections::BTreeMap;
use std::fmt;

use corelog_tuning::bounds::{require, require_non_negative, require_positive, require_range};
use serde::{Deserialize, Serialize};

pub use presets::Acceptance;
pub use result::{
    AppliedEvent, Audit, BrokerUsage, Busiest, GroupPhaseResult, GroupResult, Host, Interval,
    LatencySummary, PhaseResult, SCENARIO_FORMAT, ScenarioResult, Stage,
};
pub use verdict::{Check, GENERATOR_SATURATION, Verdict};

/// Maximum number of producers in a scenario. Each producer opens its own connections.
pub const PRODUCERS_MAX: u32 = 10_000;
/// Maximum number of consumers per group.
const CONSUMERS_MAX: u32 = 1_000;
/// Maximum number of partitions.
const PARTITIONS_MAX: u32 = 1_000_000;
/// Maximum number of phases.
const PHASES_MAX: usize = 1_000;
/// Minimum value size, which fits the producer, the sequence and the record's number in its partition.
const BYTES_MIN: u64 = 20;
/// Maximum record and batch size, in bytes. Exceeds the limit that brokers accept.
const BYTES_MAX: u64 = 64 << 20;
/// Maximum phase duration (one year).
const SECONDS_MAX: f64 = 365.0 * 86_400.0;
/// Topic settings in milliseconds that scale with the phase durations.
const TIME_SETTINGS: [&str; 2] = ["retention.ms", "segment.ms"];

/// The contents of a scenario file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// A one-line description.
    pub description: String,
    /// Number of brokers to start: 1, or 3 in separate zones.
    pub brokers: u16,
    /// Whether a record that is rejected, unconfirmed or never sent fails the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_acknowledge_all: bool,
    /// The topic to create.
    pub topic: TopicSpec,
    /// The producer load.
    pub load: LoadSpec,
    /// The consumer groups. Each group receives every record.
    pub groups: Vec<GroupSpec>,
    /// The phases, in execution order.
    pub phases: Vec<Phase>,
    /// The broker faults and recoveries, in chronological order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<BrokerEvent>,
}

/// The topic of a scenario.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSpec {
    /// Number of partitions.
    pub partitions: u32,
    /// Settings by their Kafka names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// The producer load of a scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadSpec {
    /// How the clients behave. Files and agents have only the default.
    #[serde(skip)]
    pub style: Style,
    /// The total steady rate of all producers, in records per second. Defaults to a quarter of the
    /// maximum rate, which is measured before the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_per_s: Option<f64>,
    /// Number of producers, each a separate client.
    pub producers: u32,
    /// Replaces the numbers of producers and of each group's consumers with the number of generator threads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_client_per_thread: bool,
    /// Number of distinct keys, or 0 for unkeyed records.
    #[serde(default)]
    pub keys: u64,
    /// The fraction of records that use a single hot key.
    #[serde(default)]
    pub hot_key_share: f64,
    /// Size of each record value, in bytes.
    pub record_bytes: u64,
    /// Maximum batch size, in bytes.
    pub batch_bytes: u64,
    /// How long a batch that is not full waits for more records, in milliseconds.
    pub linger_ms: u64,
}

/// The behavior of a scenario's clients.
///
/// The styles for tests have no schedule: a producer sends a record as soon as an earlier one is acknowledged, and
/// retries for as long as a fault lasts. The offset of every acknowledgment and read is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// Producers send records of one size on a schedule, and consumers are members of their group.
    #[default]
    Application,
    /// Each producer sends one record at a time to its own partition, and notes when it is acknowledged.
    Probe,
    /// Values vary in size and keys change over time. Each producer has another codec, and the last one publishes over
    /// HTTP. A consumer assigns itself all partitions, and commits continuously over HTTP.
    Varied,
}

/// A consumer group of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupSpec {
    /// The name by which phases refer to the group.
    pub name: String,
    /// Number of consumers.
    pub consumers: u32,
    /// Makes each fetch wait up to 20 ms for this many bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch_bytes_min: Option<i32>,
}

impl GroupSpec {
    /// The name that the brokers know the group by, in a run on `topic`.
    pub fn name_for(&self, topic: &str) -> String {
        format!("{topic}-{}", self.name)
    }
}

/// A period of constant load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Phase {
    /// The name shown in the result.
    pub name: String,
    /// The duration, in seconds.
    pub seconds: f64,
    /// The publish rate, as a multiple of the steady rate.
    pub publish: f64,
    /// Number of producers that share the publish rate. Defaults to all producers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producers: Option<u32>,
    /// The maximum read rate per group, as a multiple of the steady rate. Unlisted groups are not
    /// throttled.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub read: BTreeMap<String, f64>,
    /// Whether the phase ends early once no group has a backlog.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_drained: bool,
    /// Whether the command that stops a zone runs one second into the phase.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_zone: bool,
    /// What the phase must achieve.
    #[serde(default)]
    pub expect: Expectation,
}

/// What a phase must achieve for the run to pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    /// The highest p99 acknowledgment latency, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_p99_ms: Option<f64>,
    /// Whether [`Phase::until_drained`] must end the phase.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Whether exactly one zone must be down at the start and the end of the phase.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub zone_down: bool,
}

/// A scheduled broker fault or recovery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokerEvent {
    /// The time since the start of the first phase, in seconds.
    pub at_s: f64,
    /// The target broker, numbered from 1.
    pub broker: u32,
    /// The action to apply.
    pub action: BrokerAction,
}

/// An action that a scenario applies to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BrokerAction {
    /// Kills the broker. To its peers, this resembles a power failure.
    Kill,
    /// Restarts the broker with its existing data.
    Restart,
    /// Slows down the broker's disk.
    SlowDisk,
    /// Restores normal disk speed.
    NormalDisk,
}

impl fmt::Display for BrokerAction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Kill => "killed",
            Self::Restart => "restarted",
            Self::SlowDisk => "disk slowed",
            Self::NormalDisk => "disk speed restored",
        })
    }
}

impl Scenario {
    /// Checks that the scenario can be run.
    ///
    /// # Errors
    /// Returns a message that names the invalid field and its valid values.
    pub fn validate(&self) -> Result<(), String> {
        let load = &self.load;
        let brokers = self.brokers;
        require(matches!(brokers, 1 | 3), "brokers", brokers, "1 or 3")?;
        require_range(
            "topic.partitions",
            self.topic.partitions,
            1..=PARTITIONS_MAX,
        )?;
        if let Some(rate) = load.records_per_s {
            require_positive("load.records_per_s", rate)?;
        }
        require_range("load.producers", load.producers, 1..=PRODUCERS_MAX)?;
        let bytes = BYTES_MIN..=BYTES_MAX;
        require_range("load.record_bytes", load.record_bytes, bytes.clone())?;
        require_range("load.batch_bytes", load.batch_bytes, bytes)?;
        require_range("load.hot_key_share", load.hot_key_share, 0.0..=1.0)?;
        require(
            load.hot_key_share == 0.0 || load.keys >= 2,
            "load.keys",
            load.keys,
            "at least 2 if load.hot_key_share is set",
        )?;
        self.validate_groups()?;
        self.validate_phases()?;
        self.validate_events()
    }

    fn validate_groups(&self) -> Result<(), String> {
        for (index, group) in self.groups.iter().enumerate() {
            let name = format!("group {}: consumers", group.name);
            require_range(&name, group.consumers, 1..=CONSUMERS_MAX)?;
            let others = self.groups.iter().skip(index + 1);
            if others.into_iter().any(|other| other.name == group.name) {
                return Err(format!("duplicate group name {}", group.name));
            }
        }
        Ok(())
    }

    fn validate_phases(&self) -> Result<(), String> {
        require_range("the number of phases", self.phases.len(), 1..=PHASES_MAX)?;
        for phase in &self.phases {
            let name = &phase.name;
            let field = |field: &str| format!("phase {name}: {field}");
            require_positive(&field("seconds"), phase.seconds)?;
            require_range(&field("seconds"), phase.seconds, 0.0..=SECONDS_MAX)?;
            require_non_negative(&field("publish"), phase.publish)?;
            if phase.expect.drained && !phase.until_drained {
                return Err(field("expect.drained requires until_drained"));
            }
            if let Some(producers) = phase.producers {
                require_range(&field("producers"), producers, 1..=self.load.producers)?;
            }
            for (group, rate) in &phase.read {
                if !self.groups.iter().any(|known| known.name == *group) {
                    return Err(format!("phase {name}: unknown group {group}"));
                }
                require_positive(&field(&format!("read.{group}")), *rate)?;
            }
        }
        Ok(())
    }

    fn validate_events(&self) -> Result<(), String> {
        let end_s = self.seconds();
        for event in &self.events {
            if !(1..=u32::from(self.brokers)).contains(&event.broker) {
                return Err(format!("events: unknown broker {}", event.broker));
            }
            if !(0.0..end_s).contains(&event.at_s) {
                return Err(format!(
                    "events: time {} s is outside the scenario duration of {end_s} s",
                    event.at_s
                ));
            }
        }
        for pair in self.events.windows(2) {
            let first = pair[0].at_s;
            let second = pair[1].at_s;
            if first > second {
                return Err(format!(
                    "events must be sorted by at_s, but {second} follows {first}"
                ));
            }
        }
        Ok(())
    }

    /// The maximum total duration of all phases, in seconds.
    pub fn seconds(&self) -> f64 {
        self.phases.iter().map(|phase| phase.seconds).sum()
    }

    /// The number of records that all phases schedule at a steady rate.
    pub fn records(&self, steady_records_per_s: f64) -> f64 {
        let phases = self.phases.iter();
        let steady_s: f64 = phases.map(|phase| phase.seconds * phase.publish).sum();
        steady_s * steady_records_per_s
    }

    /// Multiplies the phase durations, event times, `retention.ms` and `segment.ms` by `factor`.
    #[must_use]
    pub fn scaled(mut self, factor: f64) -> Self {
        for phase in &mut self.phases {
            phase.seconds *= factor;
        }
        for event in &mut self.events {
            event.at_s *= factor;
        }
        for name in TIME_SETTINGS {
            if let Some(value) = self.topic.settings.get_mut(name)
                && let Ok(ms) = value.parse::<u64>()
            {
                // Retention and segment times below one second are not meaningful.
                *value = format!("{:.0}", (ms as f64 * factor).max(1_000.0));
            }
        }
        self
    }
}

#[cfg(test)]
mod tests;

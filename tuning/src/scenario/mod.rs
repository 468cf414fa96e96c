//! A load on a whole system, as a file says it: phases, readers, and what happens to brokers meanwhile.
//!
//! Everything here is decided without a clock and without a socket: when records are due ([`Schedule`]), what they hold
//! ([`RecordForm`]), whether what was read is what was published ([`Delivery`]), and what is told of it
//! ([`ScenarioResult`]).

mod delivery;
mod record;
mod result;
mod retention;
mod schedule;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use delivery::{Delivery, Seen, SequenceSet};
pub use record::RecordForm;
pub use result::{
    GroupResult, LatencySummary, PhaseReading, PhaseResult, ReadingResult, SCENARIO_FORMAT,
    ScenarioResult,
};
pub use retention::Retention;
pub use schedule::{Due, Schedule};

/// Most producers of a scenario: each has connections of its own.
pub const PRODUCERS_MAX: u32 = 10_000;
/// Most readers of a group.
const READERS_MAX: u32 = 1_000;
/// Most bytes of a record and of a batch; above what brokers accept.
const BYTES_MAX: u64 = 64 << 20;
/// Longest phase: a year.
const SECONDS_MAX: f64 = 365.0 * 86_400.0;
/// Settings of a topic that are times in milliseconds; they shrink with the phases.
const TIME_SETTINGS: [&str; 2] = ["retention.ms", "segment.ms"];

/// One scenario, as its file says it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// What it shows, in a line.
    pub about: String,
    /// Brokers to start: 1, or 3 in zones of their own.
    pub brokers: u16,
    /// The topic that it makes.
    pub topic: TopicForm,
    /// What is published.
    pub load: LoadForm,
    /// Who reads. Each group gets every record.
    pub groups: Vec<GroupForm>,
    /// What is done one after another.
    pub phases: Vec<Phase>,
    /// What happens to brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<BrokerEvent>,
}

/// The topic of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicForm {
    /// How many partitions.
    pub partitions: u32,
    /// Settings by their Kafka names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// What is published, and by how many.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadForm {
    /// The steady rate of all producers together, in records per second. Without it, it is measured before: a quarter of
    /// the highest rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_per_s: Option<f64>,
    /// Producers, each a client of its own.
    pub producers: u32,
    /// Different keys; 0 for none.
    #[serde(default)]
    pub keys: u64,
    /// Share of all records that have one and the same key.
    #[serde(default)]
    pub hot_key_share: f64,
    /// Bytes of each record's value.
    pub record_bytes: u64,
    /// Largest batch in bytes.
    pub batch_bytes: u64,
    /// How long a batch that is not full waits for more records, in milliseconds.
    pub linger_ms: u64,
}

/// Readers that share the topic's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupForm {
    /// Its name, by which phases call it.
    pub name: String,
    /// Readers in it.
    pub readers: u32,
}

/// A stretch of the load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Phase {
    /// What it is called in the result.
    pub name: String,
    /// How long it lasts.
    pub seconds: f64,
    /// Records published per second, in steady rates.
    pub publish: f64,
    /// How many producers share that; all without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producers: Option<u32>,
    /// Records that a group reads per second at most, in steady rates. A group that is not named reads as they come.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub read: BTreeMap<String, f64>,
    /// Whether it ends as soon as no group has a backlog; it lasts `seconds` at most.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub until_drained: bool,
}

/// Something that happens to a broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokerEvent {
    /// When, in seconds from the beginning of the first phase.
    pub at_s: f64,
    /// To whom: 1 is the first one.
    pub broker: u32,
    /// What.
    pub action: BrokerAction,
}

/// What may happen to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BrokerAction {
    /// It is killed, as a loss of power would end it for the others.
    Kill,
    /// It is started again on its data.
    Restart,
    /// Its disk becomes slow.
    SlowDisk,
    /// Its disk is as fast as before.
    NormalDisk,
}

impl fmt::Display for BrokerAction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Kill => "killed",
            Self::Restart => "started again",
            Self::SlowDisk => "its disk is slow",
            Self::NormalDisk => "its disk is as fast as before",
        })
    }
}

impl Scenario {
    /// Whether it can be run.
    ///
    /// # Errors
    /// What to change in the file.
    pub fn check(&self) -> Result<(), String> {
        let load = &self.load;
        if ![1, 3].contains(&self.brokers) {
            return Err("brokers: give 1, or 3 in zones of their own".to_owned());
        }
        if self.topic.partitions == 0 {
            return Err("topic.partitions: give 1 or more".to_owned());
        }
        if load.records_per_s.is_some_and(|rate| !is_rate(rate)) {
            return Err("load.records_per_s: give a number above 0, or leave it out".to_owned());
        }
        if !(1..=PRODUCERS_MAX).contains(&load.producers) {
            return Err(format!("load.producers: give 1 to {PRODUCERS_MAX}"));
        }
        let bytes = RecordForm::RECORD_BYTES_MIN..=BYTES_MAX;
        if !bytes.contains(&load.record_bytes) || !bytes.contains(&load.batch_bytes) {
            return Err(format!(
                "load.record_bytes and load.batch_bytes: give {} to {BYTES_MAX}",
                bytes.start()
            ));
        }
        if !(0.0..=1.0).contains(&load.hot_key_share) || (load.hot_key_share > 0.0 && load.keys < 2)
        {
            return Err(
                "load.hot_key_share: give 0 to 1, and at least 2 load.keys with it".to_owned(),
            );
        }
        self.check_groups()?;
        self.check_phases()?;
        self.check_events()
    }

    fn check_groups(&self) -> Result<(), String> {
        for (index, group) in self.groups.iter().enumerate() {
            if !(1..=READERS_MAX).contains(&group.readers) {
                return Err(format!(
                    "group {}: give 1 to {READERS_MAX} readers",
                    group.name
                ));
            }
            let others = self.groups.iter().skip(index + 1);
            if others.into_iter().any(|other| other.name == group.name) {
                return Err(format!("two groups are called {}", group.name));
            }
        }
        Ok(())
    }

    fn check_phases(&self) -> Result<(), String> {
        if self.phases.is_empty() {
            return Err("phases: give one or more".to_owned());
        }
        for phase in &self.phases {
            let name = &phase.name;
            if !is_rate(phase.seconds) || phase.seconds > SECONDS_MAX {
                return Err(format!("phase {name}: give seconds above 0, up to a year"));
            }
            if phase.publish != 0.0 && !is_rate(phase.publish) {
                return Err(format!(
                    "phase {name}: publish is a number of steady rates, 0 or more"
                ));
            }
            if phase
                .producers
                .is_some_and(|some| !(1..=self.load.producers).contains(&some))
            {
                return Err(format!(
                    "phase {name}: producers are 1 up to load.producers"
                ));
            }
            for (group, rate) in &phase.read {
                if !self.groups.iter().any(|known| known.name == *group) {
                    return Err(format!("phase {name}: there is no group {group}"));
                }
                if !is_rate(*rate) {
                    return Err(format!("phase {name}: {group} has to read more than 0"));
                }
            }
        }
        Ok(())
    }

    fn check_events(&self) -> Result<(), String> {
        let end_s = self.seconds();
        for event in &self.events {
            if !(1..=u32::from(self.brokers)).contains(&event.broker) {
                return Err(format!("events: there is no broker {}", event.broker));
            }
            if !(0.0..end_s).contains(&event.at_s) {
                return Err(format!(
                    "events: {} s is not within the phases, which end after {end_s} s",
                    event.at_s
                ));
            }
        }
        if self.events.windows(2).any(|two| two[0].at_s > two[1].at_s) {
            return Err("events: put them in the order of their times".to_owned());
        }
        Ok(())
    }

    /// How long all phases last together, at most.
    pub fn seconds(&self) -> f64 {
        self.phases.iter().map(|phase| phase.seconds).sum()
    }

    /// The same with every time multiplied: phases, events, and how long the topic keeps records.
    #[must_use]
    pub fn scaled(mut self, times: f64) -> Self {
        for phase in &mut self.phases {
            phase.seconds *= times;
        }
        for event in &mut self.events {
            event.at_s *= times;
        }
        for name in TIME_SETTINGS {
            if let Some(value) = self.topic.settings.get_mut(name)
                && let Ok(ms) = value.parse::<u64>()
            {
                // Below a second there is nothing to keep apart.
                *value = format!("{:.0}", (ms as f64 * times).max(1_000.0));
            }
        }
        self
    }
}

fn is_rate(number: f64) -> bool {
    number.is_finite() && number > 0.0
}

#[cfg(test)]
mod tests;

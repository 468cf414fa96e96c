//! The load of an acceptance run, which is also the default demand of `tune plan`.

use serde::{Deserialize, Serialize};

/// Partitions of the topic.
pub const PARTITIONS: u32 = 128;
/// Size of each value, in bytes.
pub const RECORD_BYTES: usize = 1_000;
/// Distinct keys.
pub const KEYS: u64 = 1_000_000;

const STEADY_RECORDS_PER_S: f64 = 1e6;
const PEAK_FACTOR: f64 = 3.0;
/// The group's capacity during the peak and at other times, as multiples of the steady rate.
const PEAK_CONSUMER_FACTOR: f64 = 1.0;
const CONSUMER_FACTOR: f64 = 1.5;
const WARM_UP_S: f64 = 30.0;
const STEADY_S: f64 = 300.0;
const FAILOVER_S: f64 = 60.0;
const PEAK_S: f64 = 900.0;
/// Connecting and electing leaders take as long at any scale.
const WARM_UP_S_MIN: f64 = 2.0;
const FAILOVER_S_MIN: f64 = 10.0;
/// The catch-up may take this multiple of the time that the group's capacity implies, plus the grace.
const CATCH_UP_FACTOR: f64 = 1.25;
const CATCH_UP_GRACE_S: f64 = 10.0;
/// Stored bytes per byte of value, for keys, batch headers and indexes.
const STORAGE_FACTOR: f64 = 1.15;

/// The purpose of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PhaseKind {
    /// The steady rate, while connections and files are opened.
    WarmUp,
    /// The steady rate.
    Steady,
    /// The steady rate, while a zone stops.
    Failover,
    /// Three times the steady rate.
    Peak,
    /// The steady rate, until the group has consumed its backlog.
    CatchUp,
}

impl PhaseKind {
    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::WarmUp => "warm-up",
            Self::Steady => "steady",
            Self::Failover => "failover",
            Self::Peak => "peak",
            Self::CatchUp => "catch-up",
        }
    }

    /// Whether the latency target applies.
    pub fn has_target(self) -> bool {
        !matches!(self, Self::WarmUp | Self::Failover)
    }
}

/// A period with a constant publish rate.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Phase {
    /// Its purpose.
    pub kind: PhaseKind,
    /// Seconds since the start of the run.
    pub start_s: f64,
    /// Its duration. The catch-up can end earlier.
    pub seconds: f64,
    /// The total rate of all producers.
    pub records_per_s: f64,
}

/// The parameters from which the coordinator and every generator derive the same phases.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Multiplies all rates.
    pub rate_scale: f64,
    /// Multiplies all durations.
    pub time_scale: f64,
    /// Whether a zone stops before the peak.
    pub stops_zone: bool,
}

impl Plan {
    /// Checks the scales.
    ///
    /// # Errors
    /// If one is out of range.
    pub fn validate(&self) -> Result<(), String> {
        for scale in [self.rate_scale, self.time_scale] {
            if !(0.0001..=10.0).contains(&scale) {
                return Err(format!("invalid scale {scale}; expected 0.0001 to 10"));
            }
        }
        Ok(())
    }

    /// The phases, in order.
    pub fn phases(&self) -> Vec<Phase> {
        let scaled = |seconds: f64| (seconds * self.time_scale).max(1.0);
        let backlog_s =
            scaled(PEAK_S) * (PEAK_FACTOR - PEAK_CONSUMER_FACTOR) / (CONSUMER_FACTOR - 1.0);
        let mut phases = Vec::new();
        let mut start_s = 0.0;
        let mut add = |kind, seconds: f64, factor: f64| {
            let records_per_s = STEADY_RECORDS_PER_S * self.rate_scale * factor;
            phases.push(Phase {
                kind,
                start_s,
                seconds,
                records_per_s,
            });
            start_s += seconds;
        };
        add(PhaseKind::WarmUp, scaled(WARM_UP_S).max(WARM_UP_S_MIN), 1.0);
        add(PhaseKind::Steady, scaled(STEADY_S), 1.0);
        if self.stops_zone {
            add(
                PhaseKind::Failover,
                scaled(FAILOVER_S).max(FAILOVER_S_MIN),
                1.0,
            );
        }
        add(PhaseKind::Peak, scaled(PEAK_S), PEAK_FACTOR);
        add(
            PhaseKind::CatchUp,
            backlog_s * CATCH_UP_FACTOR + CATCH_UP_GRACE_S,
            1.0,
        );
        phases
    }

    /// The highest rate at which the group consumes, `at_s` seconds after the start.
    pub fn consumer_records_per_s(&self, at_s: f64) -> f64 {
        let phase = self
            .phases()
            .into_iter()
            .rfind(|phase| phase.start_s <= at_s);
        let factor = match phase.map(|phase| phase.kind) {
            Some(PhaseKind::Peak) => PEAK_CONSUMER_FACTOR,
            _ => CONSUMER_FACTOR,
        };
        STEADY_RECORDS_PER_S * self.rate_scale * factor
    }

    /// The longest duration of the load.
    pub fn seconds(&self) -> f64 {
        self.phases().iter().map(|phase| phase.seconds).sum()
    }

    /// The number of records that are scheduled in the first `at_s` seconds.
    pub fn scheduled_by(&self, at_s: f64) -> f64 {
        let records =
            |phase: &Phase| (at_s - phase.start_s).clamp(0.0, phase.seconds) * phase.records_per_s;
        self.phases().iter().map(records).sum()
    }

    /// The disk space for one replica of one partition, in bytes.
    pub fn replica_bytes(&self) -> f64 {
        self.scheduled_by(self.seconds()) * RECORD_BYTES as f64 * STORAGE_FACTOR
            / f64::from(PARTITIONS)
    }
}

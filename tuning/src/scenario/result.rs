//! What a scenario found, as it is printed and kept.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Scenario;
use crate::calibration::Machine;
use crate::latency::Latencies;

/// Version of the result's form; a newer one is refused by name.
pub const SCENARIO_FORMAT: u32 = 1;

/// One run of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScenarioResult {
    /// [`SCENARIO_FORMAT`] at the time of writing.
    pub format: u32,
    /// Name of the scenario.
    pub name: String,
    /// When it began: UTC, as in `2026-12-19T08:30:00Z`.
    pub made_at: String,
    /// Version of this program, which made the load and, without `bootstrap`, ran the brokers.
    pub corelog_version: String,
    /// What it ran on.
    pub machine: Machine,
    /// Brokers that ran already, and carried the load.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<String>,
    /// Settings of the brokers that were started, beyond their defaults.
    pub broker_settings: BTreeMap<String, String>,
    /// What an acknowledgement stood for.
    pub durability: String,
    /// The scenario with its times as they were run.
    pub scenario: Scenario,
    /// The steady rate, in records per second.
    pub steady_records_per_s: f64,
    /// Whether that was measured before, and not given.
    pub is_steady_measured: bool,
    /// Each phase in turn.
    pub phases: Vec<PhaseResult>,
    /// What each group has read in the end.
    pub groups: Vec<GroupResult>,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Records that retention had removed by the end.
    pub removed_by_retention: u64,
    /// Records whose segment had expired when the load ended and that the brokers did not delete.
    #[serde(default)]
    pub retention_overdue: u64,
    /// Records that the brokers deleted before their retention had ended.
    #[serde(default)]
    pub deleted_early: u64,
    /// What happened to brokers, and when, in seconds from the beginning.
    pub events: Vec<(f64, String)>,
    /// Whether it was ended before its time.
    pub is_cut_short: bool,
    /// What is wrong with the data; empty if all is well.
    pub faults: Vec<String>,
}

/// One phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PhaseResult {
    /// Its name.
    pub name: String,
    /// How long it lasted.
    pub seconds: f64,
    /// Records per second that were due.
    pub scheduled_records_per_s: f64,
    /// Records per second that were acknowledged.
    pub records_per_s: f64,
    /// The same in 10^6 bytes of values.
    pub mb_per_s: f64,
    /// From when records of this phase were due to their acknowledgement.
    pub acknowledged_after: LatencySummary,
    /// What each group did, by its name.
    pub groups: BTreeMap<String, PhaseReading>,
    /// Processor seconds of all brokers for 10^9 bytes of values; `None` if their processes are not known.
    pub broker_cpu_s_per_gb: Option<f64>,
    /// Most memory that they had together, in 10^6 bytes.
    pub broker_memory_mb: Option<f64>,
    /// Share of one processor that the load took. Near 1 it was itself the limit.
    pub generator_cpu: f64,
    /// Records that were not stored, or perhaps not, and other trouble, by what was said of it.
    pub errors: BTreeMap<String, u64>,
}

/// What a group did in a phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PhaseReading {
    /// Records read per second.
    pub records_per_s: f64,
    /// From when records of this phase were due until the group had them, also if that was in a later phase.
    pub read_after: LatencySummary,
    /// Most records that it was behind.
    pub backlog_max: u64,
    /// Records that it was behind when the phase ended.
    pub backlog_at_end: u64,
}

/// What a group has read in the end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupResult {
    /// Its name.
    pub name: String,
    /// What it has.
    #[serde(flatten)]
    pub reading: ReadingResult,
}

/// What was read, beside what was published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadingResult {
    /// Records, each counted once.
    pub records: u64,
    /// Records that came once more, from the same offset: a group goes on from its last commit.
    pub read_again: u64,
    /// Acknowledged records that the group did not read and that had not expired.
    pub unread: u64,
    /// Acknowledged records that retention deleted before the group read them.
    #[serde(default)]
    pub expired: u64,
    /// Records that came once more from another offset.
    pub stored_twice: u64,
    /// Records that came behind later ones of their producer and partition.
    pub out_of_order: u64,
    /// Records that are none of those that were published.
    pub changed: u64,
}

/// Latencies in microseconds, over records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencySummary {
    /// Half took at most this.
    pub p50_us: u64,
    /// 99 of 100 took at most this.
    pub p99_us: u64,
    /// 999 of 1,000 took at most this.
    pub p999_us: u64,
    /// The longest.
    pub max_us: u64,
}

impl LatencySummary {
    /// Of these latencies; zeros without any.
    pub fn of(latencies: &Latencies) -> Self {
        Self {
            p50_us: latencies.at_quantile(0.5),
            p99_us: latencies.at_quantile(0.99),
            p999_us: latencies.at_quantile(0.999),
            max_us: latencies.max_us(),
        }
    }
}

impl ScenarioResult {
    /// What is wrong with the data that groups have read. Records that were not read yet are no fault of a run that was
    /// cut short.
    pub fn find_faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        if self.acknowledged == 0 {
            faults.push("nothing was acknowledged".to_owned());
        }
        for (records, what) in [
            (self.retention_overdue, "expired records were not deleted"),
            (
                self.deleted_early,
                "records were deleted before their retention ended",
            ),
        ] {
            if records > 0 {
                faults.push(format!("{records} {what}"));
            }
        }
        for GroupResult { name, reading } in &self.groups {
            let unread = if self.is_cut_short { 0 } else { reading.unread };
            for (records, what) in [
                (unread, "acknowledged records never came"),
                (reading.stored_twice, "records are stored twice"),
                (reading.out_of_order, "records came out of order"),
                (reading.changed, "records are not as they were published"),
            ] {
                if records > 0 {
                    faults.push(format!("group {name}: {records} {what}"));
                }
            }
        }
        faults
    }
}

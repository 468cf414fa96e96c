//! The serializable results of a scenario run.

use std::collections::BTreeMap;

use corelog_tuning::calibration::Machine;
use corelog_tuning::latency::Latencies;
use corelog_tuning::workload::DeliveryResult;
use serde::{Deserialize, Serialize};

use super::Scenario;

/// The result format version. Results with a newer version are rejected.
pub const SCENARIO_FORMAT: u32 = 1;

/// A broker event that a run has applied. It is serialized as an array of its two fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "(f64, String)", into = "(f64, String)")]
pub struct AppliedEvent {
    /// Seconds since the start of the first phase.
    pub at_s: f64,
    /// The broker and what happened to it.
    pub description: String,
}

impl From<(f64, String)> for AppliedEvent {
    fn from((at_s, description): (f64, String)) -> Self {
        Self { at_s, description }
    }
}

impl From<AppliedEvent> for (f64, String) {
    fn from(event: AppliedEvent) -> Self {
        (event.at_s, event.description)
    }
}

/// One run of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScenarioResult {
    /// [`SCENARIO_FORMAT`] at the time of writing.
    pub format: u32,
    /// Name of the scenario.
    pub name: String,
    /// Start time in UTC, such as `2026-12-19T08:30:00Z`.
    pub created_at: String,
    /// Version of the load generator and, unless `bootstrap` is set, of the brokers.
    pub corelog_version: String,
    /// The machine that ran the scenario.
    pub machine: Machine,
    /// The bootstrap address, if the scenario ran against an existing cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<String>,
    /// Non-default settings of the brokers that the scenario started.
    pub broker_settings: BTreeMap<String, String>,
    /// The durability guarantee of an acknowledgment.
    pub durability: String,
    /// The scenario after time scaling.
    pub scenario: Scenario,
    /// The steady rate, in records per second.
    pub steady_records_per_s: f64,
    /// Whether the steady rate was measured instead of configured.
    pub is_steady_measured: bool,
    /// The result of each phase, in order.
    pub phases: Vec<PhaseResult>,
    /// The final result of each consumer group.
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
    /// The broker events, in order.
    pub events: Vec<AppliedEvent>,
    /// Whether the run was interrupted.
    pub is_interrupted: bool,
    /// The correctness violations. Empty if the run passed.
    pub violations: Vec<String>,
}

/// The result of one phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PhaseResult {
    /// The phase name.
    pub name: String,
    /// The actual duration, in seconds.
    pub seconds: f64,
    /// The offered rate, in records per second.
    pub scheduled_records_per_s: f64,
    /// The acknowledged rate, in records per second.
    pub records_per_s: f64,
    /// The acknowledged rate, in 10^6 bytes of record values per second.
    pub mb_per_s: f64,
    /// Latency from scheduled send time to acknowledgment, for the records of this phase.
    pub ack_latency: LatencySummary,
    /// The result of each consumer group, by name.
    pub groups: BTreeMap<String, GroupPhaseResult>,
    /// Total broker CPU seconds per 10^9 bytes of record values. `None` if the broker processes are
    /// unknown.
    pub broker_cpu_s_per_gb: Option<f64>,
    /// Peak total memory of the brokers, in 10^6 bytes.
    pub broker_memory_mb: Option<f64>,
    /// The fraction of one CPU that the load generator used. A value near 1 means that the
    /// generator was the bottleneck.
    pub generator_cpu: f64,
    /// Counts of failed records, unconfirmed records and other errors, by message.
    pub errors: BTreeMap<String, u64>,
}

/// The result of one consumer group in one phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupPhaseResult {
    /// Records read per second.
    pub records_per_s: f64,
    /// Latency from scheduled send time to consumption for the records of this phase, including
    /// those consumed in a later phase.
    pub end_to_end_latency: LatencySummary,
    /// The maximum lag, in records.
    pub backlog_max: u64,
    /// The lag at the end of the phase, in records.
    pub backlog_at_end: u64,
}

/// The final result of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupResult {
    /// The group name.
    pub name: String,
    /// The delivery counts.
    #[serde(flatten)]
    pub delivery: DeliveryResult,
}

/// Per-record latency percentiles, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencySummary {
    /// The median.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The 99.9th percentile.
    pub p999_us: u64,
    /// The maximum.
    pub max_us: u64,
}

impl LatencySummary {
    /// Summarizes a histogram. All values are zero if it is empty.
    pub fn from_latencies(latencies: &Latencies) -> Self {
        Self {
            p50_us: latencies.at_quantile(0.5),
            p99_us: latencies.at_quantile(0.99),
            p999_us: latencies.at_quantile(0.999),
            max_us: latencies.max_us(),
        }
    }
}

impl ScenarioResult {
    /// Lists the delivery and retention violations. Unread records are not a violation if the run
    /// was interrupted.
    pub fn find_violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        if self.acknowledged == 0 {
            violations.push("no records were acknowledged".to_owned());
        }
        for (records, description) in [
            (self.retention_overdue, "expired records were not deleted"),
            (
                self.deleted_early,
                "records were deleted before their retention ended",
            ),
        ] {
            if records > 0 {
                violations.push(format!("{records} {description}"));
            }
        }
        for GroupResult { name, delivery } in &self.groups {
            let unread = if self.is_interrupted {
                0
            } else {
                delivery.unread
            };
            for (records, description) in [
                (unread, "acknowledged records were never delivered"),
                (delivery.duplicates, "records were stored twice"),
                (delivery.out_of_order, "records were delivered out of order"),
                (delivery.corrupt, "records were corrupt"),
            ] {
                if records > 0 {
                    violations.push(format!("group {name}: {records} {description}"));
                }
            }
        }
        violations
    }
}

//! The report of a scenario run.

use std::collections::BTreeMap;

use corelog_tuning::calibration::Machine;
use corelog_tuning::latency::Latencies;
use corelog_tuning::workload::DeliveryResult;
use serde::Serialize;

use super::{Expectation, Scenario, Verdict};

/// The version of the report's JSON format.
pub const SCENARIO_FORMAT: u32 = 2;

/// One run of a scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ScenarioResult {
    /// [`SCENARIO_FORMAT`] at the time of writing.
    pub format: u32,
    /// Name of the scenario.
    pub name: String,
    /// The conclusion, which [`ScenarioResult::judge`] draws from the other fields.
    #[serde(flatten)]
    pub verdict: Verdict,
    /// Start time in UTC, such as `2026-12-19T08:30:00Z`.
    pub created_at: String,
    /// Version of the load generator and, unless `bootstrap` is set, of the brokers.
    pub corelog_version: String,
    /// The bootstrap address, if the scenario ran against an existing cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<String>,
    /// Non-default settings of the brokers that the scenario started.
    pub broker_settings: BTreeMap<String, String>,
    /// The brokers that described themselves over HTTP.
    pub brokers: Vec<Host>,
    /// The hosts that generated the load.
    pub generators: Vec<Host>,
    /// The durability guarantee of an acknowledgment.
    pub durability: String,
    /// The scenario after scaling.
    pub scenario: Scenario,
    /// The steady rate, in records per second.
    pub steady_records_per_s: f64,
    /// Whether the steady rate was measured instead of configured.
    pub is_steady_measured: bool,
    /// The result of each phase, in order.
    pub phases: Vec<PhaseResult>,
    /// The run in intervals of about equal length.
    pub timeline: Vec<Interval>,
    /// The broker events, in order.
    pub events: Vec<AppliedEvent>,
    /// Records that were acknowledged.
    pub acknowledged: u64,
    /// Records that were rejected, unconfirmed or never sent.
    pub unacknowledged: u64,
    /// The errors of the clients, with the number of records that each affected. Those of consumers affect none.
    pub errors: BTreeMap<String, u64>,
    /// The error codes in Produce responses by their Kafka names, including those of attempts that were retried.
    pub produce_errors: BTreeMap<&'static str, u64>,
    /// Batches that got no response and were sent again.
    pub lost_responses: u64,
    /// The final result of each consumer group.
    pub groups: Vec<GroupResult>,
    /// The latest read of the whole log, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit: Option<Audit>,
    /// Records that retention had removed by the end.
    pub removed_by_retention: u64,
    /// Records whose segment had expired when the load ended and that the brokers did not delete.
    pub retention_overdue: u64,
    /// Records that the brokers deleted before their retention had ended.
    pub deleted_early: u64,
    /// Whether the run ended before the groups could read the last records.
    pub is_interrupted: bool,
    /// Circumstances that a reader of the results should know.
    pub notes: Vec<String>,
}

/// The hardware of a broker or a generator.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Host {
    /// The broker's id and zone, or the agent's address.
    pub name: String,
    /// The machine.
    pub machine: Machine,
    /// The cores of a broker, or the threads of a generator.
    pub threads: u32,
    /// The model or the name of each of a broker's drives.
    pub drives: Vec<String>,
}

/// A broker event that a run has applied.
#[derive(Clone, Debug, Serialize)]
pub struct AppliedEvent {
    /// Seconds since the start of the first phase.
    pub at_s: f64,
    /// The broker and what happened to it.
    pub description: String,
}

/// The result of one phase.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PhaseResult {
    /// The phase name.
    pub name: String,
    /// What the phase had to achieve.
    pub expect: Expectation,
    /// Seconds since the load began.
    pub start_s: f64,
    /// The actual duration, in seconds.
    pub seconds: f64,
    /// The offered rate, in records per second.
    pub scheduled_records_per_s: f64,
    /// The acknowledged rate, in records per second.
    pub records_per_s: f64,
    /// The acknowledged rate, in 10^6 bytes of record values per second.
    pub mb_per_s: f64,
    /// Latency from scheduled send time to the outcome, for the records of this phase.
    pub ack_latency: LatencySummary,
    /// The result of each consumer group, by name.
    pub groups: BTreeMap<String, GroupPhaseResult>,
    /// Whether the phase ended early because no group had a backlog.
    pub is_drained: bool,
    /// The zones that were down at its start and its end, also according to the other brokers.
    pub stopped_zones: Vec<String>,
    /// Total broker CPU seconds per 10^9 bytes of record values. `None` if the broker processes are
    /// unknown.
    pub broker_cpu_s_per_gb: Option<f64>,
    /// Peak total memory of the brokers, in 10^6 bytes.
    pub broker_memory_mb: Option<f64>,
    /// The brokers' view.
    pub brokers: BrokerUsage,
    /// The busiest generator thread, including its waits for a CPU.
    pub generator: Option<Busiest>,
    /// The part of [`ScenarioResult::errors`] that occurred during the phase.
    pub errors: BTreeMap<String, u64>,
}

/// The result of one consumer group in one phase.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupPhaseResult {
    /// Records read per second.
    pub records_per_s: f64,
    /// Latency from scheduled send time to consumption for the records of this phase, including
    /// those consumed in a later phase. It covers the records that were consumed on their producer's host.
    pub end_to_end_latency: LatencySummary,
    /// The maximum lag, in records.
    pub backlog_max: u64,
    /// The lag at the end of the phase, in records.
    pub backlog_at_end: u64,
}

/// The final result of a consumer group.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupResult {
    /// The group name.
    pub name: String,
    /// The delivery counts.
    #[serde(flatten)]
    pub delivery: DeliveryResult,
    /// Offset commits that failed because the group had rebalanced.
    pub stale_commits: u64,
}

/// A comparison of what the brokers store with what the clients had observed before.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Audit {
    /// The records in the log.
    #[serde(flatten)]
    pub log: DeliveryResult,
    /// Describes each acknowledged offset commit that is missing.
    pub lost_commits: Vec<String>,
}

/// The busiest resource of one kind.
#[derive(Clone, Debug, Serialize)]
pub struct Busiest {
    /// The broker or generator that has it.
    pub host: String,
    /// The share of the time that it was busy, from 0 to 1.
    pub utilization: f64,
}

/// The time that produce requests spent in one stage, over all brokers.
#[derive(Clone, Debug, Serialize)]
pub struct Stage {
    /// `queue`, `collection`, `disk` or `replication`.
    pub name: &'static str,
    /// The mean, in milliseconds.
    pub mean_ms: f64,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
}

/// What the brokers measured during a phase. It is empty if they did not report.
#[derive(Clone, Debug, Default, Serialize)]
pub struct BrokerUsage {
    /// The p99 from the arrival of a request to its response, in milliseconds.
    pub p99_ms: Option<f64>,
    /// The parts of that latency.
    pub stages: Vec<Stage>,
    /// The busiest core.
    pub core: Option<Busiest>,
    /// The busiest drive.
    pub drive: Option<Busiest>,
    /// The host on which tasks waited for a CPU for the largest share of the time.
    pub cpu_pressure: Option<Busiest>,
    /// The host with the largest share of steal time.
    pub steal: Option<Busiest>,
}

/// One point of the plots.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Interval {
    /// The end of the interval, in seconds since the load began.
    pub at_s: f64,
    /// Records scheduled per second.
    pub scheduled_per_s: f64,
    /// Records acknowledged per second.
    pub acknowledged_per_s: f64,
    /// Records consumed per second by all groups.
    pub consumed_per_s: f64,
    /// Records that were acknowledged and that the slowest group had not consumed.
    pub lag: u64,
    /// The latency of the acknowledgments that arrived.
    pub ack_latency: LatencySummary,
}

/// Per-record latency percentiles, in microseconds. All are zero if there were no records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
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
    /// Summarizes a histogram.
    pub fn from_latencies(latencies: &Latencies) -> Self {
        Self {
            p50_us: latencies.at_quantile(0.5),
            p99_us: latencies.at_quantile(0.99),
            p999_us: latencies.at_quantile(0.999),
            max_us: latencies.max_us(),
        }
    }

    /// One of the percentiles in milliseconds, or `None` if there were no records.
    pub fn ms(&self, percentile: fn(&Self) -> u64) -> Option<f64> {
        (*self != Self::default()).then(|| percentile(self) as f64 / 1e3)
    }
}

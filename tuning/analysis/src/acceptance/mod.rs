//! The plan, the measurements and the verdict of `bench acceptance`.

mod plan;
#[cfg(test)]
mod tests;
mod verdict;

use serde::Serialize;

pub use self::plan::{KEYS, PARTITIONS, Phase, PhaseKind, Plan, RECORD_BYTES};
pub use self::verdict::{Check, Verdict};
use corelog_tuning::Latencies;
use corelog_tuning::calibration::Machine;
use corelog_tuning::workload::spans::Verification;

/// A generator thread that runs or waits for a CPU for this share of the time limits the load.
pub const GENERATOR_SATURATION: f64 = 0.9;

/// Everything that a run measured.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Measurements {
    /// The version of the coordinator.
    pub corelog_version: String,
    /// The start of the run, in RFC 3339 format.
    pub created_at: String,
    /// The load.
    pub plan: Plan,
    /// The highest p99 acknowledgment latency that passes, in milliseconds.
    pub target_ms: f64,
    /// The guarantee of an acknowledgment.
    pub durability: String,
    /// The brokers that described themselves.
    pub brokers: Vec<Host>,
    /// The hosts that generated the load.
    pub generators: Vec<Host>,
    /// The results of the phases, in order.
    pub phases: Vec<PhaseResult>,
    /// The run in intervals of about equal length.
    pub timeline: Vec<Interval>,
    /// Seconds from the end of the peak until the group had caught up, if it did.
    pub catch_up_s: Option<f64>,
    /// The zones that were down at the start and the end of the peak, also according to the other brokers.
    pub stopped_zones: Vec<String>,
    /// Scheduled records that were not acknowledged.
    pub unacknowledged: u64,
    /// Consumed records with a wrong value, key or partition.
    pub corrupt: u64,
    /// Delivery and order.
    pub verification: Verification,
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

/// Latency percentiles, in milliseconds.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Percentiles {
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The maximum.
    pub max: f64,
}

impl Percentiles {
    /// Returns `None` for an empty histogram.
    pub fn of(latencies: &Latencies) -> Option<Self> {
        let ms = |quantile| latencies.at_quantile(quantile) as f64 / 1e3;
        (latencies.count() > 0).then(|| Self {
            p50: ms(0.5),
            p99: ms(0.99),
            p999: ms(0.999),
            max: ms(1.0),
        })
    }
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
}

/// The result of one phase.
#[derive(Clone, Debug, Serialize)]
pub struct PhaseResult {
    /// The phase, with its actual duration.
    #[serde(flatten)]
    pub phase: Phase,
    /// The rate of acknowledgments during the phase.
    pub acknowledged_per_s: f64,
    /// From the scheduled time to the acknowledgment, of the records scheduled in the phase.
    pub ack_ms: Option<Percentiles>,
    /// From the scheduled time to the receipt, of those that were consumed on their producer's host.
    pub end_to_end_ms: Option<Percentiles>,
    /// The busiest generator thread, including its waits for a CPU.
    pub generator: Option<Busiest>,
    /// The brokers' view.
    pub brokers: BrokerUsage,
}

/// One point of the plots.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Interval {
    /// The end of the interval, in seconds since the start.
    pub at_s: f64,
    /// Records scheduled per second.
    pub scheduled_per_s: f64,
    /// Records acknowledged per second.
    pub acknowledged_per_s: f64,
    /// Records consumed per second.
    pub consumed_per_s: f64,
    /// Records that were acknowledged and not yet consumed.
    pub lag: u64,
    /// The latency of the acknowledgments that arrived.
    pub ack_ms: Option<Percentiles>,
}

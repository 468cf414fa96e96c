//! Benchmark results. `docs/cli.md` describes their fields.
#![allow(missing_docs, reason = "most fields repeat an option of the benchmark")]

use corelog_tools::Error;
use corelog_tuning::Latencies;
use serde::Serialize;

/// Per-record latency percentiles, in microseconds.
#[derive(Debug, Serialize)]
pub struct LatencyReport {
    pub p50: u64,
    pub p99: u64,
    pub p999: u64,
    pub max: u64,
}

impl LatencyReport {
    /// Summarizes a histogram.
    pub fn from_histogram(histogram: &Latencies) -> Self {
        Self {
            p50: histogram.at_quantile(0.5),
            p99: histogram.at_quantile(0.99),
            p999: histogram.at_quantile(0.999),
            max: histogram.max_us(),
        }
    }
}

/// The result of `bench publish`.
#[derive(Debug, Serialize)]
pub struct PublishReport {
    pub topic: String,
    pub partitions: i32,
    pub producers: usize,
    pub record_bytes: usize,
    pub batch_bytes: usize,
    pub batches_per_request: usize,
    pub in_flight: usize,
    pub linger_ms: u64,
    pub keys: u64,
    /// The target rate in records per second, or `None` for `max`.
    pub scheduled_records_per_s: Option<f64>,
    pub idempotent: bool,
    pub seconds: f64,
    pub records: u64,
    pub records_per_s: f64,
    /// Throughput of record values, in 10^6 bytes per second.
    pub mb_per_s: f64,
    pub requests: u64,
    pub ack_us: LatencyReport,
    pub errors: u64,
    pub first_error: Option<String>,
    /// The durability guarantee of an acknowledgment.
    pub durability: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_cpu_s_per_gb: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_rss_mb: Option<f64>,
    /// CPU seconds used by all generator threads.
    pub generator_cpu_s: f64,
    pub generator_threads: usize,
    /// The share of the time that the busiest thread used a CPU, from 0 to 1.
    pub generator_utilization: f64,
    /// Whether a thread ran or waited for a CPU nearly all the time, so that the brokers may sustain more.
    pub generator_limited: bool,
}

impl PublishReport {
    /// Checks that the benchmark produced a result.
    ///
    /// # Errors
    /// If no record was acknowledged.
    pub fn check(&self) -> Result<(), Error> {
        if self.records > 0 {
            return Ok(());
        }
        Err(Error::new(format!(
            "no records were acknowledged; first error: {}",
            self.first_error.as_deref().unwrap_or("none")
        )))
    }
}

/// The result of `bench round-trip`.
#[derive(Debug, Serialize)]
pub struct RoundTripReport {
    #[serde(flatten)]
    pub publish: PublishReport,
    /// Latency from a record's scheduled send time until the consumer received it.
    pub round_trip_us: LatencyReport,
    /// Acknowledged records that the consumer did not receive within ten seconds.
    pub unseen_records: u64,
}

/// The result of `bench consume`.
#[derive(Debug, Serialize)]
pub struct ConsumeReport {
    pub topic: String,
    pub partitions: usize,
    pub seconds: f64,
    pub records: u64,
    pub batches: u64,
    pub records_per_s: f64,
    /// Throughput of whole batches, in 10^6 bytes per second.
    pub mb_per_s: f64,
    pub checksums_verified: bool,
    pub reached_end: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_cpu_s_per_gb: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_rss_mb: Option<f64>,
}

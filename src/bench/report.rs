//! Benchmark results and their text format.

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::failure::Failure;

/// Histograms cover latencies of up to one hour.
const LATENCY_US_MAX: u64 = 3_600_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;

/// An empty histogram of microseconds.
pub fn latency_histogram() -> Result<Histogram<u64>, Failure> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, SIGNIFICANT_DIGITS)
        .map_err(|error| Failure::new(format!("failed to create a histogram: {error}")))
}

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
    pub fn from_histogram(histogram: &Histogram<u64>) -> Self {
        Self {
            p50: histogram.value_at_quantile(0.5),
            p99: histogram.value_at_quantile(0.99),
            p999: histogram.value_at_quantile(0.999),
            max: histogram.max(),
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
    /// CPU seconds used by the load generator. A value near `seconds` means that it was the
    /// bottleneck.
    pub generator_cpu_s: f64,
}

impl PublishReport {
    /// Checks that the benchmark produced a result.
    ///
    /// # Errors
    /// If no record was acknowledged.
    pub fn check(&self) -> Result<(), Failure> {
        if self.records > 0 {
            return Ok(());
        }
        Err(Failure::new(format!(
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

/// Formats the result of `bench publish`.
pub fn publish_text(report: &PublishReport) -> String {
    let mut text = format!(
        "{} records in {:.1} s: {:.0} records/s, {:.1} MB/s, {} requests\nack latency (us): p50 {}, p99 \
         {}, p99.9 {}, max {}\nerrors: {}",
        report.records,
        report.seconds,
        report.records_per_s,
        report.mb_per_s,
        report.requests,
        report.ack_us.p50,
        report.ack_us.p99,
        report.ack_us.p999,
        report.ack_us.max,
        report.errors
    );
    if let Some(first) = &report.first_error {
        text += &format!(" (first: {first})");
    }
    if let (Some(cpu), Some(rss)) = (report.broker_cpu_s_per_gb, report.broker_rss_mb) {
        text += &format!("\nbroker: {cpu:.2} CPU seconds per GB, {rss:.0} MB resident");
    }
    text += &format!("\ndurability: {}", report.durability);
    text
}

/// Formats the result of `bench round-trip`.
pub fn round_trip_text(report: &RoundTripReport) -> String {
    format!(
        "{}\nend-to-end latency (us): p50 {}, p99 {}, p99.9 {}, max {}\nacknowledged and not consumed: {}",
        publish_text(&report.publish),
        report.round_trip_us.p50,
        report.round_trip_us.p99,
        report.round_trip_us.p999,
        report.round_trip_us.max,
        report.unseen_records
    )
}

/// Formats the result of `bench consume`.
pub fn consume_text(report: &ConsumeReport) -> String {
    format!(
        "{} records in {:.1} s: {:.0} records/s, {:.1} MB/s",
        report.records, report.seconds, report.records_per_s, report.mb_per_s
    )
}

//! `bench publish|consume|round-trip`.

use clap::Args;
use corelog_cli::connection::Bootstrap;
use corelog_cli::failure::Failure;
use corelog_cli::output::{Output, Unit};
use corelog_cli::signals::stop_on_signal;
use corelog_cli::units::{BYTES, MILLISECONDS, SECONDS, counted};
use corelog_load::consume::{self, ConsumeOptions};
use corelog_load::publish::{self, BYTES_MAX, KEYS_MAX, PublishOptions, Rate};
use corelog_load::report::{ConsumeReport, PublishReport, RoundTripReport};
use corelog_load::round_trip;
use corelog_tuning::quantity::parse_count;

use super::GeneratorArguments;

/// Maximum benchmark duration: one year.
const SECONDS_MAX: u64 = 365 * 24 * 3_600;

/// Arguments of `bench publish`.
#[derive(Args, Debug)]
pub struct PublishArguments {
    /// The topic. It is created if it does not exist.
    #[arg(short, long)]
    topic: String,
    /// Partition count if the topic is created. All partitions of an existing topic are used.
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,
    /// Number of producers, each with its own connection. By default, every thread has one per broker
    /// that leads a partition of the topic.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    producers: Option<u16>,
    /// Size of each record value, in bytes.
    #[arg(long, default_value_t = 1_000, value_parser = BYTES.range(0..=BYTES_MAX))]
    record_bytes: usize,
    /// Maximum batch size in bytes, including the header.
    #[arg(long, default_value_t = 1_000_000, value_parser = BYTES.range(0..=BYTES_MAX))]
    batch_bytes: usize,
    /// Batches per request, each for a different partition.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    batches_per_request: u16,
    /// Maximum in-flight requests per producer.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// How long a partial batch waits for more records. Applies only with a fixed
    /// rate.
    #[arg(long = "linger", value_name = "DURATION", default_value = "0", value_parser = MILLISECONDS.range(0..=SECONDS_MAX * 1_000))]
    linger_ms: u64,
    /// Number of distinct record keys, or 0 for no keys.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=KEYS_MAX))]
    keys: u64,
    /// Total records per second across all producers, or max.
    #[arg(long, default_value = "max", value_parser = parse_rate)]
    rate: Rate,
    /// How long to measure.
    #[arg(long = "duration", value_name = "DURATION", default_value = "10s", value_parser = SECONDS.range(1..=SECONDS_MAX))]
    seconds: u64,
    /// How long to publish before measuring.
    #[arg(long = "warm-up", value_name = "DURATION", default_value = "2s", value_parser = SECONDS.range(0..=SECONDS_MAX))]
    warm_up_seconds: u64,
    /// Publish as idempotent producers.
    #[arg(long)]
    idempotent: bool,
    /// Comma-separated process IDs of local brokers, for reporting their CPU and memory usage.
    #[arg(long, value_delimiter = ',')]
    broker_pid: Vec<u32>,
    /// Durability description for the report, for brokers that do not expose it.
    #[arg(long)]
    durability: Option<String>,
    #[command(flatten)]
    generators: GeneratorArguments,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

impl PublishArguments {
    fn options(&self) -> Result<PublishOptions, Failure> {
        Ok(PublishOptions {
            topic: self.topic.clone(),
            partitions: self.partitions,
            producers: self.producers,
            record_bytes: self.record_bytes,
            batch_bytes: self.batch_bytes,
            batches_per_request: self.batches_per_request,
            in_flight: self.in_flight,
            linger_ms: self.linger_ms,
            keys: self.keys,
            rate: self.rate,
            seconds: self.seconds,
            warm_up_seconds: self.warm_up_seconds,
            idempotent: self.idempotent,
            broker_pid: self.broker_pid.clone(),
            durability: self.durability.clone(),
            generators: self.generators.generators(Some(1))?,
            bootstrap: self.bootstrap.addresses()?,
            client: self.bootstrap.client_settings()?,
        })
    }
}

/// Arguments of `bench consume`.
#[derive(Args, Debug)]
pub struct ConsumeArguments {
    /// The topic.
    #[arg(short, long)]
    topic: String,
    /// Start at the latest offset instead of the earliest.
    #[arg(long)]
    tail: bool,
    /// Maximum duration. Without --tail, the benchmark also stops at the end of the
    /// topic.
    #[arg(long = "duration", value_name = "DURATION", default_value = "30s", value_parser = SECONDS.range(1..=SECONDS_MAX))]
    seconds: u64,
    /// Maximum bytes per partition in a fetch response.
    #[arg(long, default_value_t = 4 << 20, value_parser = BYTES.range(1..=i32::MAX))]
    partition_bytes: i32,
    /// Maximum bytes in a fetch response.
    #[arg(long, default_value_t = 16 << 20, value_parser = BYTES.range(1..=i32::MAX))]
    fetch_bytes: i32,
    /// Verify the checksum of every batch.
    #[arg(long)]
    verify: bool,
    /// Comma-separated process IDs of local brokers, for reporting their CPU and memory usage.
    #[arg(long, value_delimiter = ',')]
    broker_pid: Vec<u32>,
    #[command(flatten)]
    bootstrap: Bootstrap,
}

impl ConsumeArguments {
    fn options(&self) -> Result<ConsumeOptions, Failure> {
        Ok(ConsumeOptions {
            topic: self.topic.clone(),
            tail: self.tail,
            seconds: self.seconds,
            partition_bytes: self.partition_bytes,
            fetch_bytes: self.fetch_bytes,
            verify: self.verify,
            broker_pid: self.broker_pid.clone(),
            bootstrap: self.bootstrap.addresses()?,
            client: self.bootstrap.client_settings()?,
        })
    }
}

/// An upper bound that no machine reaches, in records per second.
const RATE_MAX: f64 = 1e12;

fn parse_rate(text: &str) -> Result<Rate, String> {
    if text == "max" {
        return Ok(Rate::Max);
    }
    match parse_count(text) {
        Ok(rate) if rate > 0.0 && rate <= RATE_MAX => Ok(Rate::RecordsPerS(rate)),
        _ => Err("expected records per second, such as 250k, or max".to_owned()),
    }
}

/// Runs `bench publish`.
pub fn publish(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let bar = output.progress(Some(0), Unit::Steps);
    let report = publish::run(&arguments.options()?, &bar, &stop_on_signal()?)?;
    let printed = output.result(&report, publish_text);
    report.check()?;
    printed
}

/// Runs `bench round-trip`.
pub fn round_trip(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let bar = output.progress(Some(0), Unit::Steps);
    let report = round_trip::run(&arguments.options()?, &bar, &stop_on_signal()?)?;
    let printed = output.result(&report, round_trip_text);
    report.publish.check()?;
    printed
}

/// Runs `bench consume`.
pub fn consume(arguments: &ConsumeArguments, output: &Output) -> Result<(), Failure> {
    let bar = output.progress(None, Unit::Steps);
    let report = consume::run(&arguments.options()?, &bar, &stop_on_signal()?)?;
    output.result(&report, consume_text)
}

/// Formats the result of `bench publish`.
fn publish_text(report: &PublishReport) -> String {
    let mut text = format!(
        "{} in {:.1} s: {:.0} records/s, {:.1} MB/s, {}\nack latency (us): p50 {}, p99 \
         {}, p99.9 {}, max {}\nerrors: {}",
        counted(report.records, "record"),
        report.seconds,
        report.records_per_s,
        report.mb_per_s,
        counted(report.requests, "request"),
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
    if report.generator_limited {
        text += "\na generator thread was saturated, so the brokers may sustain more; raise --threads or add agents";
    }
    text
}

/// Formats the result of `bench round-trip`.
fn round_trip_text(report: &RoundTripReport) -> String {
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
fn consume_text(report: &ConsumeReport) -> String {
    format!(
        "{} in {:.1} s: {:.0} records/s, {:.1} MB/s",
        counted(report.records, "record"),
        report.seconds,
        report.records_per_s,
        report.mb_per_s
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_a_positive_number_or_max() {
        assert_eq!(parse_rate("max"), Ok(Rate::Max));
        assert_eq!(parse_rate("1500"), Ok(Rate::RecordsPerS(1_500.0)));
        assert_eq!(parse_rate("20k"), Ok(Rate::RecordsPerS(20_000.0)));
        for text in ["0", "-1", "fast", "inf", "NaN", ""] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}

//! `bench publish`: runs multiple producers on one thread.

use std::cell::RefCell;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::RangedU64ValueParser;
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, NewTopic};
use corelog_tuning::plan::quantity::parse_count;
use tokio::task::LocalSet;

use super::broker_process::BrokerProcesses;
use super::producer::{LoadProducer, Plan, ProducerStats};
use super::report::{LatencyReport, PublishReport, latency_histogram, publish_text};
use super::round_trip::RoundTripTracker;
use super::workload::build_partition_batches;
use crate::command::Bootstrap;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::StopRequest;

const MB: f64 = 1e6;
const GB: f64 = 1e9;

/// Maximum record and batch size, which exceeds the limits of brokers.
const BYTES_MAX: u64 = 64 << 20;
/// Maximum distinct keys, all of which are held in memory.
const KEYS_MAX: u64 = 10_000_000;
/// Maximum benchmark duration: one year.
pub const SECONDS_MAX: u64 = 365 * 24 * 3_600;

/// Arguments of `bench publish`.
#[derive(Args, Debug)]
pub struct PublishArguments {
    /// The topic. It is created if it does not exist.
    #[arg(long)]
    pub topic: String,
    /// Partition count if the topic is created. All partitions of an existing topic are used.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: i32,
    /// Number of producers, each with its own connection. Defaults to one per broker that leads a
    /// partition of the topic.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub producers: Option<u16>,
    /// Size of each record value, in bytes.
    #[arg(long, default_value_t = 1_000, value_parser = bytes_parser())]
    pub record_bytes: usize,
    /// Maximum batch size in bytes, including the header.
    #[arg(long, default_value_t = 1_000_000, value_parser = bytes_parser())]
    pub batch_bytes: usize,
    /// Batches per request, each for a different partition.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub batches_per_request: u16,
    /// Maximum in-flight requests per producer.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    pub in_flight: u16,
    /// How long a partial batch waits for more records, in milliseconds. Applies only with a fixed
    /// rate.
    #[arg(long, default_value_t = 0)]
    pub linger_ms: u64,
    /// Number of distinct record keys, or 0 for no keys.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=KEYS_MAX))]
    pub keys: u64,
    /// Total records per second across all producers, or max.
    #[arg(long, default_value = "max", value_parser = parse_rate)]
    pub rate: Rate,
    /// How long to measure, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    pub seconds: u64,
    /// How long to publish before measuring, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    pub warm_up_seconds: u64,
    /// Publish as idempotent producers.
    #[arg(long)]
    pub idempotent: bool,
    /// Comma-separated process IDs of local brokers, for reporting their CPU and memory usage.
    #[arg(long, value_delimiter = ',')]
    pub broker_pid: Vec<u32>,
    /// Durability description for the report, for brokers that do not expose it.
    #[arg(long)]
    pub durability: Option<String>,
    #[command(flatten)]
    pub bootstrap: Bootstrap,
}

fn bytes_parser() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(..=BYTES_MAX)
}

/// The target publish rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rate {
    /// As fast as the in-flight limit allows.
    Max,
    /// Records per second.
    RecordsPerS(f64),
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

/// The brokers' CPU time during the measurement and their resident memory at its end.
#[derive(Debug, Default)]
struct BrokerUsage {
    cpu_s: f64,
    rss_mb: f64,
}

/// Runs the benchmark and prints the results.
pub async fn run(arguments: &PublishArguments, output: &Output) -> Result<(), Failure> {
    let report = measure(arguments, output, None, None).await?;
    output.result(&report, publish_text)?;
    report.check()
}

/// Runs the benchmark. `round_trips` receives acknowledged batches. A caller that already handles
/// signals passes its `stop`.
pub async fn measure(
    arguments: &PublishArguments,
    output: &Output,
    round_trips: Option<&Rc<RefCell<RoundTripTracker>>>,
    stop: Option<StopRequest>,
) -> Result<PublishReport, Failure> {
    let broker = BrokerProcesses::new(&arguments.broker_pid)?;
    let mut client = arguments.bootstrap.connect().await?;
    let partitions = prepare_topic(&mut client, arguments).await?;
    let durability = match &arguments.durability {
        Some(durability) => durability.clone(),
        None => durability(&mut client, &arguments.topic).await,
    };
    let mut producers = connect_producers(&client, arguments, partitions, round_trips).await?;
    let stop = stop.map_or_else(StopRequest::listen, Ok)?;
    let start = Instant::now();
    let measured_from = start + Duration::from_secs(arguments.warm_up_seconds);
    let mut end = measured_from + Duration::from_secs(arguments.seconds);
    for producer in &mut producers {
        producer.set_times(start, measured_from, end);
    }
    let local = LocalSet::new();
    let tasks: Vec<_> = producers
        .into_iter()
        .map(|producer| local.spawn_local(producer.run(stop.clone())))
        .collect();
    let bar = output.progress(
        Some(arguments.warm_up_seconds + arguments.seconds),
        Unit::Steps,
    );
    let (stats, broker_usage, generator_cpu_s) = local
        .run_until(async {
            let generator = BrokerProcesses(vec![std::process::id()]);
            wait_until(measured_from, &bar, &stop).await;
            if stop.is_requested() {
                return Err(Failure::new("interrupted before the measurement started"));
            }
            let (cpu_before, generator_cpu_before) = (cpu_s(broker.as_ref())?, generator.cpu_s()?);
            wait_until(end, &bar, &stop).await;
            end = end.min(Instant::now());
            let broker_usage = match &broker {
                Some(broker) => Some(BrokerUsage {
                    cpu_s: broker.cpu_s()? - cpu_before,
                    rss_mb: broker.rss_mb()?,
                }),
                None => None,
            };
            let generator_cpu_s = generator.cpu_s()? - generator_cpu_before;
            let mut stats = Vec::new();
            for task in tasks {
                let joined = task.await;
                stats.push(joined.map_err(|error| Failure::new(error.to_string()))??);
            }
            Ok::<_, Failure>((stats, broker_usage, generator_cpu_s))
        })
        .await?;
    bar.finish_and_clear();
    let measured = end.duration_since(measured_from);
    let mut report = report(arguments, partitions, stats, measured, broker_usage)?;
    report.durability = durability;
    report.generator_cpu_s = generator_cpu_s;
    Ok(report)
}

/// Creates the topic if necessary and returns its partition count.
pub async fn prepare_topic(
    client: &mut Client,
    arguments: &PublishArguments,
) -> Result<NonZeroU32, Failure> {
    let name = &arguments.topic;
    match client.topic(name).await {
        Ok(_) => {}
        Err(ClientError::UnknownTopic { .. }) => {
            client
                .create_topic(&NewTopic::new(name, arguments.partitions))
                .await?;
            client.topic(name).await?;
        }
        Err(error) => return Err(error.into()),
    }
    let partitions = client.metadata().partition_count(name);
    partitions.ok_or_else(|| Failure::new(format!("topic {name} has no partitions")))
}

/// Describes the durability of an acknowledged record, based on the topic's settings.
pub async fn durability(client: &mut Client, topic: &str) -> String {
    let settings = client.topic_settings(topic).await.unwrap_or_default();
    let value = |name: &str| {
        let setting = settings.iter().find(|(key, _)| key == name);
        setting.and_then(|(_, value)| value.as_deref())
    };
    match (value("corelog.durability"), value("flush.messages")) {
        (Some(durability), _) => format!("acks=all; {durability}"),
        (None, Some("1")) => "acks=all; synced before the acknowledgment".to_owned(),
        (None, Some(_)) => "acks=all; acknowledged before a sync".to_owned(),
        (None, None) => "acks=all; sync policy unknown".to_owned(),
    }
}

/// Connects the producers, spread over the leaders; each publishes to all partitions of its leader.
async fn connect_producers(
    client: &Client,
    arguments: &PublishArguments,
    partitions: NonZeroU32,
    round_trips: Option<&Rc<RefCell<RoundTripTracker>>>,
) -> Result<Vec<LoadProducer>, Failure> {
    let topic = &arguments.topic;
    let batches = build_partition_batches(
        partitions,
        arguments.keys,
        arguments.record_bytes,
        arguments.batch_bytes,
    )?;
    let metadata = client.metadata();
    let leader_of = |partition: i32| metadata.leader(topic, partition);
    let mut leaders: Vec<i32> = batches
        .iter()
        .filter_map(|(partition, _)| leader_of(*partition))
        .collect();
    leaders.sort_unstable();
    leaders.dedup();
    let producers = arguments
        .producers
        .map_or(leaders.len().max(1), usize::from);
    if leaders.len() > producers {
        return Err(Failure::usage(format!(
            "the topic has leaders on {} brokers; set --producers to at least that number",
            leaders.len()
        )));
    }
    let now = Instant::now();
    let plan = Plan {
        topic: topic.as_str().into(),
        rate: match arguments.rate {
            Rate::Max => None,
            Rate::RecordsPerS(rate) => Some(rate / producers as f64),
        },
        in_flight: usize::from(arguments.in_flight),
        linger: Duration::from_millis(arguments.linger_ms),
        batches_per_request: usize::from(arguments.batches_per_request),
        idempotent: arguments.idempotent,
        phase: 0.5,
        start: now,
        measured_from: now,
        end: now,
        round_trips: round_trips.cloned(),
    };
    let mut connected = Vec::with_capacity(producers);
    for (index, leader) in leaders.iter().cycle().take(producers).enumerate() {
        let address = metadata.broker(*leader).map(|address| address.host_port());
        let mut targets: Vec<_> = batches
            .iter()
            .filter(|(partition, _)| leader_of(*partition) == Some(*leader))
            .cloned()
            .collect();
        // Each producer starts at a different partition, so that the load is even from the first
        // request.
        let first = index * targets.len() / producers;
        targets.rotate_left(first);
        let mut plan = plan.clone();
        plan.batches_per_request = plan.batches_per_request.min(targets.len());
        plan.phase = (index as f64 + 0.5) / producers as f64;
        let address = address.unwrap_or_default();
        connected.push(LoadProducer::connect(plan, address, targets.into_iter()).await?);
    }
    Ok(connected)
}

/// Returns early if a stop is requested.
async fn wait_until(at: Instant, bar: &indicatif::ProgressBar, stop: &StopRequest) {
    while Instant::now() < at && !stop.is_requested() {
        let remaining = at.saturating_duration_since(Instant::now());
        let step = remaining.min(Duration::from_secs(1));
        let _ = tokio::time::timeout(step, stop.until_requested()).await;
        if step == Duration::from_secs(1) {
            bar.inc(1);
        }
    }
}

fn cpu_s(broker: Option<&BrokerProcesses>) -> Result<f64, Failure> {
    broker.map_or(Ok(0.0), BrokerProcesses::cpu_s)
}

fn report(
    arguments: &PublishArguments,
    partitions: NonZeroU32,
    stats: Vec<ProducerStats>,
    measured: Duration,
    broker_usage: Option<BrokerUsage>,
) -> Result<PublishReport, Failure> {
    let mut histogram = latency_histogram()?;
    let (mut records, mut requests, mut errors) = (0, 0, 0);
    let mut first_error = None;
    let producers = stats.len();
    for producer in stats {
        histogram
            .add(&producer.latencies)
            .map_err(|error| Failure::new(format!("failed to merge histograms: {error}")))?;
        records += producer.records;
        requests += producer.requests;
        errors += producer.errors;
        first_error = first_error.or(producer.first_error);
    }
    let seconds = measured.as_secs_f64();
    let bytes = records as f64 * arguments.record_bytes as f64;
    Ok(PublishReport {
        topic: arguments.topic.clone(),
        partitions: i32::try_from(partitions.get()).unwrap_or(i32::MAX),
        producers,
        record_bytes: arguments.record_bytes,
        batch_bytes: arguments.batch_bytes,
        batches_per_request: usize::from(arguments.batches_per_request),
        in_flight: usize::from(arguments.in_flight),
        linger_ms: arguments.linger_ms,
        keys: arguments.keys,
        scheduled_records_per_s: match arguments.rate {
            Rate::Max => None,
            Rate::RecordsPerS(rate) => Some(rate),
        },
        idempotent: arguments.idempotent,
        seconds,
        records,
        records_per_s: records as f64 / seconds,
        mb_per_s: bytes / seconds / MB,
        requests,
        ack_us: LatencyReport::from_histogram(&histogram),
        errors,
        first_error,
        durability: String::new(),
        broker_cpu_s_per_gb: broker_usage
            .as_ref()
            .filter(|_| bytes > 0.0)
            .map(|broker| broker.cpu_s / (bytes / GB)),
        broker_rss_mb: broker_usage.map(|broker| broker.rss_mb),
        generator_cpu_s: 0.0,
    })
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

//! `bench publish`: runs multiple producers on each generator thread.

mod load;
mod producer;
mod tracker;
mod workload;

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::GENERATOR_SATURATION;
use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, ClientSettings, NewTopic};
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;

use crate::connect;
use crate::generators::sample::Sample;
use crate::generators::workers::{Stage, wait_for_topic};
use crate::generators::{Coordinator, Generators, POLL_INTERVAL, Target};
use crate::processes::Processes;
use crate::report::{LatencyReport, PublishReport};

pub(crate) use self::load::PublishLoad;
pub use self::load::{BYTES_MAX, KEYS_MAX};
pub(crate) use self::producer::DRAIN_TIMEOUT;
pub(crate) use self::tracker::SharedTracker;
pub use crate::schedule::Rate;

const MB: f64 = 1e6;
const GB: f64 = 1e9;

/// The workload of a publish or round-trip benchmark.
#[derive(Debug)]
pub struct PublishOptions {
    /// The topic. It is created if it does not exist.
    pub topic: String,
    /// Partition count if the topic is created. All partitions of an existing topic are used.
    pub partitions: i32,
    /// Number of producers, each with its own connection. By default, every thread has one per broker
    /// that leads a partition of the topic.
    pub producers: Option<u16>,
    /// Size of each record value, in bytes.
    pub record_bytes: usize,
    /// Maximum batch size in bytes, including the header.
    pub batch_bytes: usize,
    /// Batches per request, each for a different partition.
    pub batches_per_request: u16,
    /// Maximum in-flight requests per producer.
    pub in_flight: u16,
    /// How long a partial batch waits for more records, in milliseconds. Applies only with a fixed
    /// rate.
    pub linger_ms: u64,
    /// Number of distinct record keys, or 0 for no keys.
    pub keys: u64,
    /// Total records per second across all producers.
    pub rate: Rate,
    /// How long to measure, in seconds.
    pub seconds: u64,
    /// How long to publish before measuring, in seconds.
    pub warm_up_seconds: u64,
    /// Publish as idempotent producers.
    pub idempotent: bool,
    /// Process IDs of local brokers, for reporting their CPU and memory usage.
    pub broker_pid: Vec<u32>,
    /// Durability description for the report, for brokers that do not expose it.
    pub durability: Option<String>,
    /// Comma-separated `HOST:PORT` addresses of brokers.
    pub bootstrap: String,
    /// TLS and credentials for all connections.
    pub client: ClientSettings,
    /// The threads and hosts that share the producers and the rate.
    pub generators: Generators,
}

/// The brokers' CPU time during the measurement and their resident memory at its end.
#[derive(Debug, Default)]
struct BrokerUsage {
    cpu_s: f64,
    rss_mb: f64,
}

/// Runs the benchmark until it ends or `stop` is requested. `bar` counts seconds.
///
/// # Errors
/// Fails if the options are invalid, the brokers are unreachable or a monitored process exits.
pub fn run(
    options: &PublishOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<PublishReport, Error> {
    block_on(measure(options, bar, stop, None))
}

/// Runs the benchmark. `round_trips` receives acknowledged batches.
pub(crate) async fn measure(
    options: &PublishOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
    round_trips: Option<&SharedTracker>,
) -> Result<PublishReport, Error> {
    let broker = Processes::of_brokers(&options.broker_pid)?;
    let mut client = connect(&options.bootstrap, &options.client).await?;
    let partitions = prepare_topic(&mut client, options).await?;
    let durability = match &options.durability {
        Some(durability) => durability.clone(),
        None => durability(&mut client, &options.topic).await,
    };
    let load = PublishLoad::new(options, round_trips);
    let target = Target {
        bootstrap: options.bootstrap.clone(),
        client: options.client.clone(),
    };
    let interrupted = || Error::new("interrupted before the measurement started");
    let cluster_id = client.metadata().cluster_id();
    let prepare = async {
        let mut coordinator = Coordinator::connect(&options.generators).await?;
        coordinator.prepare(&load, &target, cluster_id).await?;
        Ok::<_, Error>(coordinator)
    };
    let mut coordinator = tokio::select! {
        prepared = prepare => prepared?,
        () = stop.until_requested() => return Err(interrupted()),
    };
    bar.set_length(options.warm_up_seconds + options.seconds);
    let measured_from = Instant::now() + Duration::from_secs(options.warm_up_seconds);
    let end = measured_from + Duration::from_secs(options.seconds);
    run_until(&mut coordinator, measured_from, bar, stop).await?;
    if stop.is_requested() {
        return Err(interrupted());
    }
    let cpu_before = cpu_s(broker.as_ref())?;
    let during = run_until(&mut coordinator, end, bar, stop).await?;
    let measured = end.min(Instant::now()).duration_since(measured_from);
    let broker_usage = match &broker {
        Some(broker) => Some(BrokerUsage {
            cpu_s: broker.cpu_s()? - cpu_before,
            rss_mb: broker.rss_mb()?,
        }),
        None => None,
    };
    // Unless it is interrupted, each host ends the schedule by its own clock.
    let stage = if stop.is_requested() {
        Stage::Draining
    } else {
        Stage::Running
    };
    coordinator.finish(stage).await?;
    bar.finish_and_clear();
    let mut report = report(
        options,
        partitions,
        coordinator.total(),
        measured,
        broker_usage,
    );
    report.durability = durability;
    for thread in during.threads.values() {
        let utilization = thread.cpu_s / thread.elapsed_s;
        report.generator_cpu_s += utilization * report.seconds;
        report.generator_utilization = report.generator_utilization.max(utilization);
        report.generator_limited |= thread.demand() >= GENERATOR_SATURATION;
    }
    Ok(report)
}

/// Creates the topic if necessary and returns its partition count.
pub(crate) async fn prepare_topic(
    client: &mut Client,
    options: &PublishOptions,
) -> Result<NonZeroU32, Error> {
    let name = &options.topic;
    match client.topic(name).await {
        Ok(_) => {}
        Err(ClientError::UnknownTopic { .. }) => {
            client
                .create_topic(&NewTopic::new(name, options.partitions))
                .await?;
            wait_for_topic(client, name).await?;
        }
        Err(error) => return Err(error.into()),
    }
    let partitions = client.metadata().partition_count(name);
    partitions.ok_or_else(|| Error::new(format!("topic {name} has no partitions")))
}

/// Describes the durability of an acknowledged record, based on the topic's settings.
pub(crate) async fn durability(client: &mut Client, topic: &str) -> String {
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

/// Lets the generators run until `end` or a stop request, and returns what they reported meanwhile.
async fn run_until(
    coordinator: &mut Coordinator,
    end: Instant,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<Sample, Error> {
    let since = Instant::now();
    let position = bar.position();
    let mut during = Sample::default();
    loop {
        during.add(&coordinator.poll(Stage::Running).await?);
        bar.set_position(position + since.elapsed().as_secs());
        let remaining = end.saturating_duration_since(Instant::now());
        if remaining.is_zero() || stop.is_requested() {
            return Ok(during);
        }
        let _ = tokio::time::timeout(remaining.min(POLL_INTERVAL), stop.until_requested()).await;
    }
}

fn cpu_s(broker: Option<&Processes>) -> Result<f64, Error> {
    broker.map_or(Ok(0.0), Processes::cpu_s)
}

fn report(
    options: &PublishOptions,
    partitions: NonZeroU32,
    total: &Sample,
    measured: Duration,
    broker_usage: Option<BrokerUsage>,
) -> PublishReport {
    let records = total.acknowledged;
    let seconds = measured.as_secs_f64();
    let bytes = records as f64 * options.record_bytes as f64;
    PublishReport {
        topic: options.topic.clone(),
        partitions: i32::try_from(partitions.get()).unwrap_or(i32::MAX),
        producers: total.producers,
        record_bytes: options.record_bytes,
        batch_bytes: options.batch_bytes,
        batches_per_request: usize::from(options.batches_per_request),
        in_flight: usize::from(options.in_flight),
        linger_ms: options.linger_ms,
        keys: options.keys,
        scheduled_records_per_s: match options.rate {
            Rate::Max => None,
            Rate::RecordsPerS(rate) => Some(rate),
        },
        idempotent: options.idempotent,
        seconds,
        records,
        records_per_s: records as f64 / seconds,
        mb_per_s: bytes / seconds / MB,
        requests: total.requests,
        ack_us: LatencyReport::from_histogram(&total.all_acks()),
        errors: total.errors,
        first_error: total.first_error.clone(),
        durability: String::new(),
        broker_cpu_s_per_gb: match &broker_usage {
            Some(broker) if bytes > 0.0 => Some(broker.cpu_s / (bytes / GB)),
            _ => None,
        },
        broker_rss_mb: broker_usage.map(|broker| broker.rss_mb),
        generator_cpu_s: 0.0,
        generator_threads: total.finished as usize,
        generator_utilization: 0.0,
        generator_limited: false,
    }
}

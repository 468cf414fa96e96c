//! `bench publish`: runs multiple producers on one thread.

mod producer;
mod tracker;
mod workload;

use std::cell::RefCell;
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::tokio::Client;
use corelog_client::transport::{ClientError, ClientSettings, NewTopic};
use corelog_tools::{Error, StopRequest, block_on};
use corelog_tuning::Latencies;
use indicatif::ProgressBar;
use tokio::task::LocalSet;

use self::producer::{LoadProducer, Plan, ProducerStats};
use self::workload::build_partition_batches;
use crate::connect;
use crate::processes::Processes;
use crate::report::{LatencyReport, PublishReport};
use crate::schedule::Pace;

pub(crate) use self::producer::DRAIN_TIMEOUT;
pub(crate) use self::tracker::RoundTripTracker;

const MB: f64 = 1e6;
const GB: f64 = 1e9;

/// The workload of a publish or round-trip benchmark.
#[derive(Debug)]
pub struct PublishOptions {
    /// The topic. It is created if it does not exist.
    pub topic: String,
    /// Partition count if the topic is created. All partitions of an existing topic are used.
    pub partitions: i32,
    /// Number of producers, each with its own connection. Defaults to one per broker that leads a
    /// partition of the topic.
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
}

/// The target publish rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rate {
    /// As fast as the in-flight limit allows.
    Max,
    /// Records per second.
    RecordsPerS(f64),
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
    round_trips: Option<&Rc<RefCell<RoundTripTracker>>>,
) -> Result<PublishReport, Error> {
    let broker = Processes::of_brokers(&options.broker_pid)?;
    let mut client = connect(&options.bootstrap, &options.client).await?;
    let partitions = prepare_topic(&mut client, options).await?;
    let durability = match &options.durability {
        Some(durability) => durability.clone(),
        None => durability(&mut client, &options.topic).await,
    };
    let mut producers = connect_producers(&client, options, partitions, round_trips).await?;
    let start = Instant::now();
    let measured_from = start + Duration::from_secs(options.warm_up_seconds);
    let mut end = measured_from + Duration::from_secs(options.seconds);
    for producer in &mut producers {
        producer.set_times(start, measured_from, end);
    }
    let local = LocalSet::new();
    let tasks: Vec<_> = producers
        .into_iter()
        .map(|producer| local.spawn_local(producer.run(stop.clone())))
        .collect();
    bar.set_length(options.warm_up_seconds + options.seconds);
    let (stats, broker_usage, generator_cpu_s) = local
        .run_until(async {
            let generator = Processes::new(vec![std::process::id()]);
            wait_until(measured_from, bar, stop).await;
            if stop.is_requested() {
                return Err(Error::new("interrupted before the measurement started"));
            }
            let (cpu_before, generator_cpu_before) = (cpu_s(broker.as_ref())?, generator.cpu_s()?);
            wait_until(end, bar, stop).await;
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
                stats.push(joined.map_err(|error| Error::new(error.to_string()))??);
            }
            Ok::<_, Error>((stats, broker_usage, generator_cpu_s))
        })
        .await?;
    bar.finish_and_clear();
    let measured = end.duration_since(measured_from);
    let mut report = report(options, partitions, stats, measured, broker_usage);
    report.durability = durability;
    report.generator_cpu_s = generator_cpu_s;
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
            client.topic(name).await?;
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

/// Connects the producers, spread over the leaders; each publishes to all partitions of its leader.
async fn connect_producers(
    client: &Client,
    options: &PublishOptions,
    partitions: NonZeroU32,
    round_trips: Option<&Rc<RefCell<RoundTripTracker>>>,
) -> Result<Vec<LoadProducer>, Error> {
    let topic = &options.topic;
    let batches = build_partition_batches(
        partitions,
        options.keys,
        options.record_bytes,
        options.batch_bytes,
    )?;
    let metadata = client.metadata();
    let leader_of = |partition: i32| metadata.leader(topic, partition);
    let mut leaders: Vec<i32> = batches
        .iter()
        .filter_map(|workload| leader_of(workload.partition))
        .collect();
    leaders.sort_unstable();
    leaders.dedup();
    let producers = options.producers.map_or(leaders.len().max(1), usize::from);
    if leaders.len() > producers {
        return Err(Error::Usage(format!(
            "the topic has leaders on {} brokers; set --producers to at least that number",
            leaders.len()
        )));
    }
    let now = Instant::now();
    let plan = Plan {
        client: options.client.clone(),
        topic: topic.as_str().into(),
        pace: None,
        in_flight: usize::from(options.in_flight),
        linger: Duration::from_millis(options.linger_ms),
        batches_per_request: usize::from(options.batches_per_request),
        idempotent: options.idempotent,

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
            .filter(|workload| leader_of(workload.partition) == Some(*leader))
            .cloned()
            .collect();
        // Each producer starts at a different partition, so that the load is even from the first
        // request.
        let first = index * targets.len() / producers;
        targets.rotate_left(first);
        let mut plan = plan.clone();
        plan.batches_per_request = plan.batches_per_request.min(targets.len());
        plan.pace = match options.rate {
            Rate::Max => None,
            Rate::RecordsPerS(rate) => Some(Pace {
                records_per_s: rate / producers as f64,
                stagger: (index as f64 + 0.5) / producers as f64,
            }),
        };
        let address = address.unwrap_or_default();
        connected.push(LoadProducer::connect(plan, address, targets.into_iter()).await?);
    }
    Ok(connected)
}

/// Returns early if a stop is requested.
async fn wait_until(at: Instant, bar: &ProgressBar, stop: &StopRequest) {
    while Instant::now() < at && !stop.is_requested() {
        let remaining = at.saturating_duration_since(Instant::now());
        let step = remaining.min(Duration::from_secs(1));
        let _ = tokio::time::timeout(step, stop.until_requested()).await;
        if step == Duration::from_secs(1) {
            bar.inc(1);
        }
    }
}

fn cpu_s(broker: Option<&Processes>) -> Result<f64, Error> {
    broker.map_or(Ok(0.0), Processes::cpu_s)
}

fn report(
    options: &PublishOptions,
    partitions: NonZeroU32,
    stats: Vec<ProducerStats>,
    measured: Duration,
    broker_usage: Option<BrokerUsage>,
) -> PublishReport {
    let mut histogram = Latencies::new();
    let (mut records, mut requests, mut errors) = (0, 0, 0);
    let mut first_error = None;
    let producers = stats.len();
    for producer in stats {
        histogram.add(&producer.latencies);
        records += producer.records;
        requests += producer.requests;
        errors += producer.errors;
        first_error = first_error.or(producer.first_error);
    }
    let seconds = measured.as_secs_f64();
    let bytes = records as f64 * options.record_bytes as f64;
    PublishReport {
        topic: options.topic.clone(),
        partitions: i32::try_from(partitions.get()).unwrap_or(i32::MAX),
        producers,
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
    }
}

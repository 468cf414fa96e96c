//! The work of one generator thread in `bench publish`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_tools::Error;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::producer::{LoadProducer, Plan};
use super::workload::build_partition_batches;
use super::{PublishOptions, Rate, SharedTracker};
use crate::generators::workers::{Load, Worker};
use crate::schedule::Pace;

/// Maximum record and batch size, which exceeds the limits of brokers.
pub const BYTES_MAX: usize = 64 << 20;
/// Maximum distinct keys.
pub const KEYS_MAX: u64 = 10_000_000;

/// The fields of [`PublishOptions`] that an agent may receive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PublishLoad {
    topic: String,
    producers: Option<u16>,
    record_bytes: usize,
    batch_bytes: usize,
    batches_per_request: u16,
    in_flight: u16,
    linger_ms: u64,
    keys: u64,
    rate: Rate,
    seconds: u64,
    warm_up_seconds: u64,
    idempotent: bool,
    #[serde(skip)]
    round_trips: Option<SharedTracker>,
}

impl PublishLoad {
    pub fn new(options: &PublishOptions, round_trips: Option<&SharedTracker>) -> Self {
        Self {
            topic: options.topic.clone(),
            producers: options.producers,
            record_bytes: options.record_bytes,
            batch_bytes: options.batch_bytes,
            batches_per_request: options.batches_per_request,
            in_flight: options.in_flight,
            linger_ms: options.linger_ms,
            keys: options.keys,
            rate: options.rate,
            seconds: options.seconds,
            warm_up_seconds: options.warm_up_seconds,
            idempotent: options.idempotent,
            round_trips: round_trips.cloned(),
        }
    }
}

impl Load for PublishLoad {
    const NAME: &'static str = "publish";

    fn validate(&self) -> Result<f64, String> {
        let is_valid = self.record_bytes.max(self.batch_bytes) <= BYTES_MAX
            && self.keys <= KEYS_MAX
            && self.batches_per_request > 0
            && !matches!(self.rate, Rate::RecordsPerS(rate) if rate <= 0.0);
        if !is_valid {
            return Err(format!("a size, count or rate is out of range in {self:?}"));
        }
        Ok(self.warm_up_seconds as f64 + self.seconds as f64)
    }

    async fn run(&self, worker: &Arc<Worker>) -> Result<(), Error> {
        let producers = connect_producers(self, worker).await?;
        let start = worker.ready().await;
        let measured_from = start + Duration::from_secs(self.warm_up_seconds);
        let end = measured_from + Duration::from_secs(self.seconds);
        let mut tasks = JoinSet::new();
        for mut producer in producers {
            producer.set_times(start, measured_from, end);
            tasks.spawn_local(producer.run(worker.signals.draining.clone()));
        }
        while let Some(joined) = tasks.join_next().await {
            let stats = joined.map_err(|error| Error::new(error.to_string()))??;
            let mut sample = worker.sample();
            sample.producers += 1;
            sample.requests += stats.requests;
            sample.acknowledged += stats.records;
            sample.errors += stats.errors;
            sample.first_error = sample.first_error.take().or(stats.first_error);
            sample.ack.entry(0).or_default().add(&stats.latencies);
        }
        Ok(())
    }
}

/// Connects the producers of this thread. The producers of all threads are spread over the leaders,
/// and each publishes to all partitions of its leader.
async fn connect_producers(
    load: &PublishLoad,
    worker: &Worker,
) -> Result<Vec<LoadProducer>, Error> {
    let topic = &load.topic;
    let threads = worker.share.total_threads as usize;
    let client = worker.connect(topic).await?;
    let partitions = client.metadata().partition_count(topic);
    let partitions =
        partitions.ok_or_else(|| Error::new(format!("topic {topic} has no partitions")))?;
    let batches =
        build_partition_batches(partitions, load.keys, load.record_bytes, load.batch_bytes)?;
    let metadata = client.metadata();
    let leader_of = |partition: i32| metadata.leader(topic, partition);
    let mut leaders: Vec<i32> = batches
        .iter()
        .filter_map(|workload| leader_of(workload.partition))
        .collect();
    leaders.sort_unstable();
    leaders.dedup();
    let producers = load
        .producers
        .map_or(leaders.len().max(1) * threads, usize::from);
    if leaders.len() > producers {
        return Err(Error::Usage(format!(
            "the topic has leaders on {} brokers; set --producers to at least that number",
            leaders.len()
        )));
    }
    let now = Instant::now();
    let plan = Plan {
        client: client.settings().clone(),
        topic: topic.as_str().into(),
        pace: None,
        in_flight: usize::from(load.in_flight),
        linger: Duration::from_millis(load.linger_ms),
        batches_per_request: usize::from(load.batches_per_request),
        idempotent: load.idempotent,
        start: now,
        measured_from: now,
        end: now,
        round_trips: load.round_trips.clone(),
    };
    let mut connected = Vec::new();
    for (index, leader) in leaders.iter().cycle().take(producers).enumerate() {
        if index * threads / producers != worker.index as usize {
            continue;
        }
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
        plan.pace = match load.rate {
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

//! `bench consume`: measures consumer throughput.

use std::time::{Duration, Instant};

use corelog_client::batch::verify_stored_batch;
use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;
use corelog_client::transport::ClientSettings;
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;

use crate::connect;
use crate::processes::Processes;
use crate::report::ConsumeReport;

/// Timeout of one poll for batches.
const POLL_TIMEOUT_MS: u64 = 200;

/// The workload of a consume benchmark.
#[derive(Debug)]
pub struct ConsumeOptions {
    /// The topic.
    pub topic: String,
    /// Start at the latest offset instead of the earliest.
    pub tail: bool,
    /// Maximum duration, in seconds. Without `tail`, the benchmark also stops at the end of the
    /// topic.
    pub seconds: u64,
    /// Maximum bytes per partition in a fetch response.
    pub partition_bytes: i32,
    /// Maximum bytes in a fetch response.
    pub fetch_bytes: i32,
    /// Verify the checksum of every batch.
    pub verify: bool,
    /// Process IDs of local brokers, for reporting their CPU and memory usage.
    pub broker_pid: Vec<u32>,
    /// Comma-separated `HOST:PORT` addresses of brokers.
    pub bootstrap: String,
    /// TLS and credentials for all connections.
    pub client: ClientSettings,
}

/// Runs the benchmark until it ends or `stop` is requested. `bar` counts records.
///
/// # Errors
/// Fails if the options are invalid, the brokers are unreachable or a monitored process exits.
pub fn run(
    options: &ConsumeOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<ConsumeReport, Error> {
    block_on(measure(options, bar, stop))
}

async fn measure(
    options: &ConsumeOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<ConsumeReport, Error> {
    let broker = Processes::of_brokers(&options.broker_pid)?;
    let client = connect(&options.bootstrap, &options.client).await?;
    let mut consumer = Consumer::new(
        client,
        ConsumerSettings {
            partition_bytes_max: options.partition_bytes,
            fetch_bytes_max: options.fetch_bytes,
            reset_to: Some(StartAt::Earliest),
            ..ConsumerSettings::default()
        },
    );
    let start_at = if options.tail {
        StartAt::Latest
    } else {
        StartAt::Earliest
    };
    consumer.assign_topic(&options.topic, start_at).await?;
    let cpu_before = broker.as_ref().map_or(Ok(0.0), Processes::cpu_s)?;
    let start = Instant::now();
    let end = start + Duration::from_secs(options.seconds);
    let mut records = 0_u64;
    let mut batches = 0_u64;
    let mut bytes = 0_u64;
    let mut reached_end = false;
    let mut last_batch_at = start;
    while Instant::now() < end && !stop.is_requested() {
        match consumer.next_batch(POLL_TIMEOUT_MS).await? {
            Some(batch) => {
                if options.verify {
                    verify_stored_batch(&batch.batch).map_err(|error| {
                        Error::new(format!(
                            "partition {} at offset {}: {error}",
                            batch.partition, batch.header.base_offset
                        ))
                    })?;
                }
                let batch_records = u64::try_from(batch.header.record_count).unwrap_or(0);
                records += batch_records;
                batches += 1;
                bytes += batch.batch.len() as u64;
                last_batch_at = Instant::now();
                bar.inc(batch_records);
            }
            None if !options.tail && consumer.is_at_end() => {
                reached_end = true;
                break;
            }
            None => {}
        }
    }
    bar.finish_and_clear();
    // Exclude the final empty poll from the measured time.
    let elapsed = if reached_end {
        last_batch_at
    } else {
        Instant::now()
    }
    .duration_since(start);
    let seconds = elapsed.as_secs_f64().max(1e-6);
    let mut broker_cpu_s_per_gb = None;
    let mut broker_rss_mb = None;
    if let Some(broker) = broker {
        let cpu_s = broker.cpu_s()? - cpu_before;
        broker_cpu_s_per_gb = (bytes > 0).then(|| cpu_s / (bytes as f64 / 1e9));
        broker_rss_mb = Some(broker.rss_mb()?);
    }
    Ok(ConsumeReport {
        topic: options.topic.clone(),
        partitions: consumer.positions().count(),
        seconds,
        records,
        batches,
        records_per_s: records as f64 / seconds,
        mb_per_s: bytes as f64 / seconds / 1e6,
        checksums_verified: options.verify,
        reached_end,
        broker_cpu_s_per_gb,
        broker_rss_mb,
    })
}

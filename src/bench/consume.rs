//! `bench consume`: measures consumer throughput.

use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::batch::verify_stored_batch;
use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;

use super::broker_process::BrokerProcesses;
use super::publish::SECONDS_MAX;
use super::report::{ConsumeReport, consume_text};
use crate::command::Bootstrap;
use crate::failure::Failure;
use crate::output::{Output, Unit};
use crate::signals::StopRequest;

/// Timeout of one poll for batches.
const POLL_TIMEOUT_MS: u64 = 200;

/// Arguments of `bench consume`.
#[derive(Args, Debug)]
pub struct ConsumeArguments {
    /// The topic.
    #[arg(long)]
    topic: String,
    /// Start at the latest offset instead of the earliest.
    #[arg(long)]
    tail: bool,
    /// Maximum duration, in seconds. Without --tail, the benchmark also stops at the end of the
    /// topic.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    seconds: u64,
    /// Maximum bytes per partition in a fetch response.
    #[arg(long, default_value_t = 4 << 20, value_parser = clap::value_parser!(i32).range(1..))]
    partition_bytes: i32,
    /// Maximum bytes in a fetch response.
    #[arg(long, default_value_t = 16 << 20, value_parser = clap::value_parser!(i32).range(1..))]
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

/// Runs the benchmark and prints the results.
pub async fn run(arguments: &ConsumeArguments, output: &Output) -> Result<(), Failure> {
    let stop = StopRequest::listen()?;
    let broker = BrokerProcesses::new(&arguments.broker_pid)?;
    let client = arguments.bootstrap.connect().await?;
    let mut consumer = Consumer::new(
        client,
        ConsumerSettings {
            partition_bytes_max: arguments.partition_bytes,
            fetch_bytes_max: arguments.fetch_bytes,
            reset_to: Some(StartAt::Earliest),
            ..ConsumerSettings::default()
        },
    );
    let start_at = match arguments.tail {
        true => StartAt::Latest,
        false => StartAt::Earliest,
    };
    consumer.assign_topic(&arguments.topic, start_at).await?;
    let bar = output.progress(None, Unit::Steps);
    let cpu_before = broker.as_ref().map_or(Ok(0.0), BrokerProcesses::cpu_s)?;
    let start = Instant::now();
    let end = start + Duration::from_secs(arguments.seconds);
    let (mut records, mut batches, mut bytes) = (0_u64, 0_u64, 0_u64);
    let mut reached_end = false;
    let mut last_batch_at = start;
    while Instant::now() < end && !stop.is_requested() {
        match consumer.next_batch(POLL_TIMEOUT_MS).await? {
            Some(batch) => {
                if arguments.verify {
                    verify_stored_batch(&batch.batch).map_err(|error| {
                        Failure::new(format!(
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
            None if !arguments.tail && consumer.is_at_end() => {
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
    let (mut broker_cpu_s_per_gb, mut broker_rss_mb) = (None, None);
    if let Some(broker) = broker {
        let cpu_s = broker.cpu_s()? - cpu_before;
        broker_cpu_s_per_gb = (bytes > 0).then(|| cpu_s / (bytes as f64 / 1e9));
        broker_rss_mb = Some(broker.rss_mb()?);
    }
    let report = ConsumeReport {
        topic: arguments.topic.clone(),
        partitions: consumer.positions().count(),
        seconds,
        records,
        batches,
        records_per_s: records as f64 / seconds,
        mb_per_s: bytes as f64 / seconds / 1e6,
        checksums_verified: arguments.verify,
        reached_end,
        broker_cpu_s_per_gb,
        broker_rss_mb,
    };
    output.result(&report, consume_text)
}

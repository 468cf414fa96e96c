//! `bench round-trip`: measures the latency from a record's scheduled send time until it is
//! consumed.
//!
//! Batches are matched by partition and offset. Records therefore need no marker, and the workload
//! is identical to that of `bench publish`.

use std::pin::pin;
use std::time::{Duration, Instant};

use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;

use super::publish::{self, DRAIN_TIMEOUT, PublishOptions, SharedTracker, prepare_topic};
use crate::connect;
use crate::report::{LatencyReport, RoundTripReport};

/// Timeout of one poll for batches.
const POLL_TIMEOUT_MS: u64 = 200;
/// Runs the benchmark until it ends or `stop` is requested. `bar` counts seconds.
///
/// # Errors
/// Fails if the options are invalid, the brokers are unreachable or a monitored process exits.
pub fn run(
    options: &PublishOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<RoundTripReport, Error> {
    if !options.generators.agents.is_empty() {
        return Err(Error::Usage("a round trip is measured on one host's clock; omit --agent, or use `corelog bench acceptance`".into()));
    }
    block_on(measure(options, bar, stop))
}

async fn measure(
    options: &PublishOptions,
    bar: &ProgressBar,
    stop: &StopRequest,
) -> Result<RoundTripReport, Error> {
    let mut client = connect(&options.bootstrap, &options.client).await?;
    prepare_topic(&mut client, options).await?;
    let ends = client.partition_offsets(&options.topic).await?;
    let mut consumer = Consumer::new(client, ConsumerSettings::default());
    for end in ends {
        let start = StartAt::Offset(end.latest);
        consumer
            .assign(&options.topic, end.partition, start)
            .await?;
    }
    let tracker = SharedTracker::default();
    let consume = async {
        loop {
            if let Some(batch) = consumer.next_batch(POLL_TIMEOUT_MS).await? {
                let partition = batch.partition;
                let offset = batch.header.base_offset;
                tracker
                    .lock()
                    .on_consumed(partition, offset, Instant::now());
            }
        }
    };
    let mut consume = pin!(consume);
    let published = tokio::select! {
        result = &mut consume => return result,
        published = publish::measure(options, bar, stop, Some(&tracker)) => published?,
    };
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    while tracker.lock().unseen_records > 0 && Instant::now() < deadline {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(1), &mut consume).await {
            return result;
        }
    }
    let tracker = tracker.lock();
    Ok(RoundTripReport {
        publish: published,
        round_trip_us: LatencyReport::from_histogram(&tracker.latencies),
        unseen_records: tracker.unseen_records,
    })
}

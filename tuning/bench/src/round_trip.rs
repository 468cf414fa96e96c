//! `bench round-trip`: measures the latency from a record's scheduled send time until it is
//! consumed.
//!
//! Batches are matched by partition and offset. Records therefore need no marker, and the workload
//! is identical to that of `bench publish`.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;
use corelog_tools::{Error, StopRequest, block_on};
use indicatif::ProgressBar;

use super::publish::{self, DRAIN_TIMEOUT, PublishOptions, RoundTripTracker, prepare_topic};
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
    let tracker = Rc::new(RefCell::new(RoundTripTracker::default()));
    let consume = async {
        loop {
            if let Some(batch) = consumer.next_batch(POLL_TIMEOUT_MS).await? {
                let (partition, offset) = (batch.partition, batch.header.base_offset);
                tracker
                    .borrow_mut()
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
    while tracker.borrow().unseen_records > 0 && Instant::now() < deadline {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(1), &mut consume).await {
            return result;
        }
    }
    let tracker = tracker.borrow();
    Ok(RoundTripReport {
        publish: published,
        round_trip_us: LatencyReport::from_histogram(&tracker.latencies),
        unseen_records: tracker.unseen_records,
    })
}

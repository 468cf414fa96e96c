//! `bench round-trip`: measures the latency from a record's scheduled send time until it is
//! consumed.
//!
//! Acknowledgments and consumed batches are matched by partition and offset, and may arrive in
//! either order. Records therefore need no marker, and the workload is identical to that of
//! `bench publish`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_client::core::{ConsumerSettings, StartAt};
use corelog_client::tokio::Consumer;
use corelog_tuning::Latencies;
use indicatif::ProgressBar;

use super::producer::DRAIN_TIMEOUT;
use super::publish::{self, PublishOptions, prepare_topic};
use super::report::{LatencyReport, RoundTripReport};
use crate::{Error, StopRequest, block_on, connect};

/// Timeout of one poll for batches.
const POLL_TIMEOUT_MS: u64 = 200;
/// Maximum unmatched batches. Further batches are not measured and count as unseen.
const UNMATCHED_MAX: usize = 1 << 20;

/// Pairs of a due time and a record count.
type DueRecords = Vec<(Instant, u64)>;

/// Matches acknowledged and consumed batches. The producers and the consumer share it on one
/// thread.
#[derive(Debug, Default)]
pub(crate) struct RoundTripTracker {
    unmatched: HashMap<(i32, i64), UnmatchedBatch>,
    latencies: Latencies,
    /// Measured records that are acknowledged but not yet consumed.
    unseen_records: u64,
}

/// A batch that has been either acknowledged or consumed, but not both.
#[derive(Debug)]
enum UnmatchedBatch {
    Acknowledged(DueRecords),
    Consumed(Instant),
}

impl RoundTripTracker {
    /// Records the acknowledgment of a batch. `due` covers only the records within the measurement.
    pub fn on_acknowledged(&mut self, partition: i32, base_offset: i64, due: DueRecords) {
        self.unseen_records += due.iter().map(|(_, records)| records).sum::<u64>();
        let is_full = self.unmatched.len() >= UNMATCHED_MAX;
        match self.unmatched.entry((partition, base_offset)) {
            Entry::Occupied(entry) => {
                if let UnmatchedBatch::Consumed(at) = entry.remove() {
                    self.record(&due, at);
                }
            }
            Entry::Vacant(entry) if !is_full => {
                entry.insert(UnmatchedBatch::Acknowledged(due));
            }
            Entry::Vacant(_) => {}
        }
    }

    /// Records that the consumer received a batch.
    fn on_consumed(&mut self, partition: i32, base_offset: i64, at: Instant) {
        let is_full = self.unmatched.len() >= UNMATCHED_MAX;
        match self.unmatched.entry((partition, base_offset)) {
            Entry::Occupied(entry) => {
                if let UnmatchedBatch::Acknowledged(due) = entry.remove() {
                    self.record(&due, at);
                }
            }
            Entry::Vacant(entry) if !is_full => {
                entry.insert(UnmatchedBatch::Consumed(at));
            }
            Entry::Vacant(_) => {}
        }
    }

    fn record(&mut self, due: &DueRecords, at: Instant) {
        for (due, records) in due {
            let latency = at.saturating_duration_since(*due).as_micros();
            let latency_us = u64::try_from(latency).unwrap_or(u64::MAX);
            self.latencies.record_n(latency_us, *records);
            self.unseen_records = self.unseen_records.saturating_sub(*records);
        }
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_measured_once_acknowledged_and_consumed_in_either_order() {
        let mut tracker = RoundTripTracker::default();
        let due = Instant::now();
        let at = due + Duration::from_millis(5);
        tracker.on_acknowledged(0, 10, vec![(due, 3)]);
        assert_eq!((tracker.unseen_records, tracker.latencies.count()), (3, 0));
        tracker.on_consumed(0, 10, at);
        tracker.on_consumed(1, 10, at);
        tracker.on_acknowledged(1, 10, vec![(due, 2)]);
        assert_eq!((tracker.unseen_records, tracker.latencies.count()), (0, 5));
        assert_eq!(tracker.latencies.at_quantile(0.5) / 10, 500);
        assert!(tracker.unmatched.is_empty());
    }

    #[test]
    fn warm_up_records_are_not_measured() {
        let mut tracker = RoundTripTracker::default();
        tracker.on_acknowledged(0, 0, Vec::new());
        tracker.on_consumed(0, 0, Instant::now());
        assert_eq!((tracker.latencies.count(), tracker.unmatched.len()), (0, 0));
    }
}

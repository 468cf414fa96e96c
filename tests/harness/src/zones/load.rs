//! A producer workload for cluster failure tests. It verifies that every acknowledged record is
//! stored at its acknowledged offset, exactly once and in order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions};
use corelog_tuning::workload::{RecordGenerator, RecordId};
use corelog_wire::ErrorCode;

use super::leader;
use crate::crash::check::{RecordFormat, StoredRecord, check_records, decode_records, end_offset};
use crate::crash::ledger::Ledger;
use crate::kafka::Connection;

const VALUE_BYTES: usize = 200;

/// The records of a producer. Each partition is checked on its own, so all producers have the index 0.
static RECORDS: LazyLock<RecordFormat> = LazyLock::new(|| RecordFormat {
    values: RecordGenerator::new(VALUE_BYTES, 0, 0.0),
    key: |_| String::new(),
});

/// After this time the broker is assumed to be paused, and the producer reconnects.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Time within which a healthy cluster must accept records for every partition, even on a slow
/// machine.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// The acknowledgements of one producer, which sends one record at a time to one partition.
#[derive(Debug)]
pub struct ProducerHistory {
    partition: i32,
    /// The offset of each record that was acknowledged, in order.
    acknowledged: Vec<i64>,
    /// The time of each acknowledgement.
    times: Vec<Instant>,
}

impl ProducerHistory {
    /// Compares the acknowledgements with the records of the partition.
    fn violations(&self, stored: Vec<StoredRecord>) -> Vec<String> {
        let ledger = Ledger::new(1, self.partition as usize + 1);
        for offset in &self.acknowledged {
            ledger.record_acknowledgement(self.partition, *offset, &[ledger.next_record(0)]);
        }
        // One more record may have been in flight when the producer stopped.
        ledger.next_record(0);
        let history = ledger.history();
        let partitions = BTreeMap::from([(self.partition, stored)]);
        let violations = check_records(&RECORDS, &partitions, &history, history.attempted.clone());
        [history.violations, violations].concat()
    }

    /// The longest time without an acknowledgement.
    pub fn longest_gap(&self) -> Duration {
        let pairs = self.times.iter().zip(self.times.iter().skip(1));
        pairs
            .map(|(previous, next)| next.duration_since(*previous))
            .max()
            .unwrap_or_default()
    }

    /// The longest time without an acknowledgement from `start` until the first acknowledgement at
    /// or after `end`, or until `end` if there is none.
    pub fn longest_gap_between(&self, start: Instant, end: Instant) -> Duration {
        let from = self.times.partition_point(|time| *time < start);
        let to = self.times.partition_point(|time| *time < end);
        let times = self.times.iter().skip(from).take(to - from + 1);
        let mut last = start;
        let mut longest = Duration::ZERO;
        for time in times {
            longest = longest.max(time.duration_since(last));
            last = *time;
        }
        longest.max(end.saturating_duration_since(last))
    }

    /// The number of records acknowledged in `start..end`.
    pub fn count_between(&self, start: Instant, end: Instant) -> usize {
        let before = |instant| self.times.partition_point(|time| *time < instant);
        before(end).saturating_sub(before(start))
    }

    /// The time from `instant` to the next acknowledgement.
    pub fn time_to_next_acknowledgement(&self, instant: Instant) -> Option<Duration> {
        let next = self.times.partition_point(|time| *time < instant);
        Some(self.times.get(next)?.duration_since(instant))
    }
}

/// A set of running producers.
#[derive(Debug)]
pub struct Load {
    is_stopping: Arc<AtomicBool>,
    topic: String,
    addresses: Vec<String>,
    producers: Vec<Producer>,
}

/// A producer thread.
#[derive(Debug)]
struct Producer {
    partition: i32,
    /// Number of records acknowledged so far.
    acknowledged: Arc<AtomicUsize>,
    thread: JoinHandle<ProducerHistory>,
}

/// The value of a producer's record `number`.
pub fn value(number: usize) -> Bytes {
    let id = RecordId {
        producer: 0,
        sequence: number as u64,
    };
    RECORDS.values.value(id).into()
}

/// Encodes a producer's record `number` as a batch.
pub fn batch(producer: (i64, i16), number: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: producer.0,
        producer_epoch: producer.1,
        base_sequence: number as i32,
        ..BatchOptions::default()
    });
    let appended = builder.append(1_700_000_000_000, None, Some(&value(number)), &[]);
    assert!(
        appended.is_ok(),
        "failed to add a record to the batch: {appended:?}"
    );
    let built = builder.build();
    built.map(bytes::BytesMut::freeze).unwrap_or_default()
}

impl Load {
    /// Starts one producer per partition.
    pub fn start(addresses: &[String], topic: &str, partitions: i32) -> Self {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let producers = (0..partitions).map(|partition| {
            let is_stopping = Arc::clone(&is_stopping);
            let topic = topic.to_owned();
            let addresses = addresses.to_vec();
            let acknowledged = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&acknowledged);
            let thread = thread::spawn(move || {
                produce(&addresses, &topic, partition, &is_stopping, &counter)
            });
            Producer {
                partition,
                acknowledged,
                thread,
            }
        });
        let producers = producers.collect();
        Self {
            is_stopping,
            topic: topic.to_owned(),
            addresses: addresses.to_vec(),
            producers,
        }
    }

    /// Waits until every partition has acknowledged another record.
    ///
    /// # Panics
    /// If a partition makes no progress within a minute.
    pub fn wait_for_progress(&self) {
        let started_at = Instant::now();
        let acknowledged_count =
            |producer: &Producer| producer.acknowledged.load(Ordering::Relaxed);
        let before: Vec<usize> = self.producers.iter().map(acknowledged_count).collect();
        for (producer, before) in self.producers.iter().zip(before) {
            while acknowledged_count(producer) == before {
                assert!(
                    started_at.elapsed() < PROGRESS_TIMEOUT && !producer.thread.is_finished(),
                    "partition {} no longer accepts records after {before}; the leaders according to {:?} are {:?}",
                    producer.partition,
                    self.addresses,
                    Vec::from_iter(self.addresses.chunks(1).map(|address| leader(
                        address,
                        &self.topic,
                        producer.partition
                    )))
                );
                thread::sleep(RETRY_BACKOFF);
            }
        }
    }

    /// Waits for progress on every partition, stops the producers and verifies the stored records.
    ///
    /// # Panics
    /// If a partition makes no progress, an acknowledged record is not at its offset, or a record
    /// is duplicated or out of order.
    pub fn check(self) -> Vec<ProducerHistory> {
        self.wait_for_progress();
        self.is_stopping.store(true, Ordering::Relaxed);
        let producers = self.producers.len();
        let joined = self
            .producers
            .into_iter()
            .map(|producer| producer.thread.join());
        let histories: Vec<ProducerHistory> = joined.flatten().collect();
        assert_eq!(histories.len(), producers, "a producer failed");
        for producer in &histories {
            let end = producer.acknowledged.last().map_or(0, |last| last + 1);
            let stored = read_records(&self.addresses, &self.topic, producer.partition, end);
            let violations = producer.violations(stored);
            assert!(violations.is_empty(), "{violations:#?}");
        }
        histories
    }
}

fn produce(
    addresses: &[String],
    topic: &str,
    partition: i32,
    is_stopping: &AtomicBool,
    acknowledged: &AtomicUsize,
) -> ProducerHistory {
    let mut history = ProducerHistory {
        partition,
        acknowledged: Vec::new(),
        times: Vec::new(),
    };
    let mut connection: Option<Connection> = None;
    let mut producer = None;
    // Rotated after each lookup, because an isolated broker may report a stale leader.
    let mut addresses = addresses.to_vec();
    while !is_stopping.load(Ordering::Relaxed) {
        let Some(active) = &mut connection else {
            connection = leader(&addresses, topic, partition)
                .and_then(|address| Connection::open(&address).ok());
            if let Some(active) = &connection {
                let _ = active.set_read_timeout(REQUEST_TIMEOUT);
            }
            addresses.rotate_left(1);
            thread::sleep(RETRY_BACKOFF);
            continue;
        };
        let Some(identity) = producer else {
            producer = active.init_producer().ok();
            if producer.is_none() {
                // Reconnect, or a late response would be taken for the response to the next
                // request.
                connection = None;
            }
            continue;
        };
        let number = history.acknowledged.len();
        match active.produce(topic, partition, batch(identity, number)) {
            Ok(response) if response.error_code == ErrorCode::NONE => {
                history.acknowledged.push(response.base_offset);
                history.times.push(Instant::now());
                acknowledged.store(number + 1, Ordering::Relaxed);
            }
            Ok(response) => {
                assert!(response.error_code.is_retriable(), "{response:?}");
                connection = None;
            }
            Err(_) => connection = None,
        }
    }
    history
}

/// Reads all `(offset, value)` pairs of a partition, at least up to `end`.
///
/// # Panics
/// If reading takes more than a minute, or a batch is invalid.
pub fn read(addresses: &[String], topic: &str, partition: i32, end: i64) -> Vec<(i64, Bytes)> {
    let records = read_records(addresses, topic, partition, end).into_iter();
    records
        .map(|record| (record.offset, record.value))
        .collect()
}

fn read_records(addresses: &[String], topic: &str, partition: i32, end: i64) -> Vec<StoredRecord> {
    let started_at = Instant::now();
    let mut stored = Vec::new();
    let mut next = 0;
    loop {
        assert!(
            started_at.elapsed() < Duration::from_secs(60),
            "timed out reading {topic} up to offset {end}"
        );
        let fetched = leader(addresses, topic, partition)
            .and_then(|address| Connection::open(&address).ok())
            .and_then(|mut connection| connection.fetch(topic, partition, next).ok());
        let Some(data) = fetched.filter(|data| data.error_code == ErrorCode::NONE) else {
            thread::sleep(RETRY_BACKOFF);
            continue;
        };
        let bytes = data.records.to_bytes();
        if bytes.is_empty() && next >= end {
            return stored;
        }
        let records = decode_records(bytes.clone());
        assert!(
            records.is_ok(),
            "{topic}/{partition} at {next}: {records:?}"
        );
        stored.extend(
            records
                .into_iter()
                .flatten()
                .filter(|record| record.offset >= next),
        );
        next = end_offset(bytes).unwrap_or(next);
    }
}

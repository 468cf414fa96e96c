//! Producers, a consumer and an offset committer that keep running across broker restarts.

use std::io;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use corelog_batch::{BatchBuilder, BatchOptions, Codec, partition_for_key};
use corelog_tuning::workload::{RecordGenerator, RecordId, splitmix64};
use corelog_wire::ErrorCode;
use serde_json::{Value, json};

use super::check::RecordFormat;
use super::ledger::Ledger;
use super::{GROUP, PARTITIONS, TOPIC, check};
use crate::power_cut::rng::SplitMix64;
use crate::{http, kafka};

const KAFKA_PRODUCERS: u32 = 3;
const KEYS_PER_PRODUCER: u64 = 20;
/// A producer replaces its oldest key after this many records, so that old segments keep some latest values.
const RECORDS_PER_KEY: u64 = 50;
/// A producer keeps a key for this many consecutive records, which it divides into batches.
const RECORDS_PER_RUN: u64 = 20;
const VALUE_BYTES_MAX: usize = 2_000;
/// Throttles each producer so that the log stays small enough to be reread in full repeatedly.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(4);
const RETRY_BACKOFF: Duration = Duration::from_millis(15);

/// The records of all producers.
pub(super) static RECORDS: LazyLock<RecordFormat> = LazyLock::new(|| RecordFormat {
    values: RecordGenerator::new(VALUE_BYTES_MAX, 0, 0.0).with_varying_sizes(),
    key,
});

fn key(RecordId { producer, sequence }: RecordId) -> String {
    let run = sequence / RECORDS_PER_RUN;
    let oldest = run * RECORDS_PER_RUN / RECORDS_PER_KEY;
    format!(
        "producer{producer}-key{}",
        oldest + splitmix64(run) % KEYS_PER_PRODUCER
    )
}

/// The broker's listener addresses.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// `host:port` of the Kafka listener.
    pub kafka: String,
    /// `host:port` of the HTTP listener.
    pub http: String,
}

/// A workload that runs until it is stopped.
#[derive(Debug)]
pub struct Load {
    ledger: Arc<Ledger>,
    is_stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// Per-thread state.
#[derive(Clone)]
struct Worker {
    addresses: Addresses,
    ledger: Arc<Ledger>,
    is_stopping: Arc<AtomicBool>,
    seed: u64,
}

impl Load {
    /// Starts three Kafka producers, an HTTP producer, a consumer and an offset committer.
    pub fn start(addresses: &Addresses, seed: u64) -> Self {
        let ledger = Arc::new(Ledger::new(
            KAFKA_PRODUCERS as usize + 1,
            PARTITIONS as usize,
        ));
        let is_stopping = Arc::new(AtomicBool::new(false));
        let worker = |number: u64| Worker {
            addresses: addresses.clone(),
            ledger: Arc::clone(&ledger),
            is_stopping: Arc::clone(&is_stopping),
            seed: seed.wrapping_mul(100).wrapping_add(number),
        };
        let mut threads = Vec::new();
        for index in 0..KAFKA_PRODUCERS {
            let worker = worker(index.into());
            threads.push(std::thread::spawn(move || worker.produce_kafka(index)));
        }
        let http_producer = worker(3);
        threads.push(std::thread::spawn(move || {
            http_producer.produce_http(KAFKA_PRODUCERS)
        }));
        let consumer = worker(4);
        threads.push(std::thread::spawn(move || consumer.read()));
        let committer = worker(5);
        threads.push(std::thread::spawn(move || committer.commit()));
        Self {
            ledger,
            is_stopping,
            threads,
        }
    }

    /// The history recorded so far.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Stops the workload. An in-flight publish completes if the broker responds.
    pub fn stop(mut self) -> Arc<Ledger> {
        self.join_workers();
        Arc::clone(&self.ledger)
    }

    fn join_workers(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                self.ledger
                    .record_violation("a workload thread panicked".to_owned());
            }
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Do not join the threads: in a failing test, their requests may never complete.
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// Records with one key, in one partition.
struct Publish {
    partition: i32,
    key: String,
    records: Vec<RecordId>,
    codec: Codec,
}

impl Worker {
    fn is_running(&self) -> bool {
        !self.is_stopping.load(Ordering::Relaxed)
    }

    /// Generates a producer's next publish.
    fn next_publish(&self, index: u32, rng: &mut SplitMix64) -> Publish {
        let first = self.ledger.next_record(index);
        let rest_of_run = RECORDS_PER_RUN - first.sequence % RECORDS_PER_RUN;
        let more = rng.below(RECORDS_PER_RUN).min(rest_of_run - 1);
        let mut records = vec![first];
        records.extend((0..more).map(|_| self.ledger.next_record(index)));
        let key = key(first);
        Publish {
            partition: partition_for_key(key.as_bytes(), partitions()).cast_signed(),
            key,
            records,
            codec: Codec::ALL[rng.below(Codec::ALL.len() as u64) as usize],
        }
    }

    /// Produces through the Kafka protocol, retrying each batch until its outcome is known.
    fn produce_kafka(&self, index: u32) {
        let mut rng = SplitMix64::new(self.seed);
        let mut sequences = [0_i32; PARTITIONS as usize];
        let mut connection = None;
        let producer = self.retry_kafka(&mut connection, kafka::Connection::init_producer);
        let Some((producer_id, producer_epoch)) = producer else {
            return;
        };
        while self.is_running() {
            let publish = self.next_publish(index, &mut rng);
            let sequence = &mut sequences[publish.partition as usize];
            let batch = encode(&publish, producer_id, producer_epoch, *sequence);
            loop {
                let response = self.retry_kafka(&mut connection, |connection| {
                    connection.produce(TOPIC, publish.partition, batch.clone())
                });
                let Some(response) = response else { return };
                match response.error_code {
                    ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER
                        if response.base_offset >= 0 =>
                    {
                        let partition = publish.partition;
                        let offset = response.base_offset;
                        self.ledger
                            .record_acknowledgement(partition, offset, &publish.records);
                        break;
                    }
                    code if is_transient(code) && self.is_running() => {
                        std::thread::sleep(RETRY_BACKOFF);
                    }
                    code if is_transient(code) => return,
                    code => {
                        let violation = format!(
                            "publish by producer {index} was rejected: {code:?} {response:?}"
                        );
                        return self.ledger.record_violation(violation);
                    }
                }
            }
            *sequence += publish.records.len() as i32;
            std::thread::sleep(PUBLISH_INTERVAL);
        }
    }

    /// Retries `call`, reconnecting after each error. Returns `None` if the workload stops first.
    fn retry_kafka<T>(
        &self,
        connection: &mut Option<kafka::Connection>,
        mut call: impl FnMut(&mut kafka::Connection) -> io::Result<T>,
    ) -> Option<T> {
        loop {
            if connection.is_none() {
                *connection = kafka::Connection::open(&self.addresses.kafka).ok();
            }
            if let Some(active) = connection {
                match call(active) {
                    Ok(response) => return Some(response),
                    Err(_) => *connection = None,
                }
            }
            if !self.is_running() {
                return None;
            }
            std::thread::sleep(RETRY_BACKOFF);
        }
    }

    /// Publishes through HTTP as an idempotent producer.
    fn produce_http(&self, index: u32) {
        let mut rng = SplitMix64::new(self.seed);
        let mut sequences = [0_u64; PARTITIONS as usize];
        let mut connection = None;
        let Some(producer) = self.retry_http(&mut connection, "/v1/producers", &json!({})) else {
            return;
        };
        let path = format!("/v1/topics/{TOPIC}/messages:publish");
        while self.is_running() {
            let publish = self.next_publish(index, &mut rng);
            let sequence = &mut sequences[publish.partition as usize];
            let messages: Vec<Value> = (*sequence..)
                .zip(&publish.records)
                .map(|(sequence, record)| {
                    let value = BASE64_STANDARD.encode(RECORDS.values.value(*record));
                    json!({ "message_key": publish.key, "payload_base64": value, "partition": publish.partition,
                            "sequence": sequence })
                })
                .collect();
            let body = json!({ "messages": messages, "producer_id": producer["producer_id"],
                               "producer_epoch": producer["producer_epoch"] });
            loop {
                let Some(response) = self.retry_http(&mut connection, &path, &body) else {
                    return;
                };
                match publish_outcome(&response, publish.records.len()) {
                    PublishOutcome::Stored(offset) => {
                        self.ledger.record_acknowledgement(
                            publish.partition,
                            offset,
                            &publish.records,
                        );
                        break;
                    }
                    PublishOutcome::Unknown if self.is_running() => {
                        std::thread::sleep(RETRY_BACKOFF)
                    }
                    PublishOutcome::Unknown => return,
                    PublishOutcome::Rejected => {
                        let violation =
                            format!("publish by producer {index} was rejected: {response:.500}");
                        return self.ledger.record_violation(violation);
                    }
                }
            }
            *sequence += publish.records.len() as u64;
            std::thread::sleep(PUBLISH_INTERVAL);
        }
    }

    /// The HTTP counterpart of [`Worker::retry_kafka`]. Error responses are returned, not retried.
    fn retry_http(
        &self,
        connection: &mut Option<http::Connection>,
        path: &str,
        body: &Value,
    ) -> Option<Value> {
        loop {
            if connection.is_none() {
                *connection = http::Connection::open(&self.addresses.http).ok();
            }
            if let Some(active) = connection {
                let response = active.request("POST", path, body.to_string().as_bytes());
                match response.and_then(|response| response.json()) {
                    Ok(response) => return Some(response),
                    Err(_) => *connection = None,
                }
            }
            if !self.is_running() {
                return None;
            }
            std::thread::sleep(RETRY_BACKOFF);
        }
    }

    /// Consumes all partitions, restarting from offset 0 after each reconnect.
    fn read(&self) {
        while self.is_running() {
            let Ok(mut connection) = kafka::Connection::open(&self.addresses.kafka) else {
                std::thread::sleep(RETRY_BACKOFF);
                continue;
            };
            let mut positions = [0; PARTITIONS as usize];
            while self.is_running() {
                if self.read_round(&mut connection, &mut positions).is_err() {
                    break;
                }
            }
        }
    }

    fn read_round(
        &self,
        connection: &mut kafka::Connection,
        positions: &mut [i64],
    ) -> io::Result<()> {
        for (partition, position) in (0..).zip(positions) {
            let fetched = connection.fetch(TOPIC, partition, *position)?;
            if fetched.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                let violation = format!(
                    "previously read offset {position} of partition {partition} is out of range"
                );
                self.ledger.record_violation(violation);
            }
            if fetched.error_code != ErrorCode::NONE {
                return Err(io::ErrorKind::Other.into());
            }
            let records = match check::decode_records(fetched.records.to_bytes()) {
                Ok(records) => records,
                Err(violation) => {
                    self.ledger
                        .record_violation(format!("partition {partition}: {violation}"));
                    return Err(io::ErrorKind::InvalidData.into());
                }
            };
            for record in records.iter().filter(|record| record.offset >= *position) {
                let location = (partition, record.offset);
                match RECORDS.identify(record) {
                    Some(id) => self.ledger.record_read(location, id),
                    None => self
                        .ledger
                        .record_violation(format!("{location:?} is corrupt")),
                }
            }
            *position = check::end_offset(fetched.records.to_bytes()).unwrap_or(*position);
        }
        Ok(())
    }

    /// Repeatedly commits the consumed offset of each partition.
    fn commit(&self) {
        let mut connection = None;
        let path = format!("/v1/groups/{GROUP}/offsets:commit");
        while self.is_running() {
            for partition in 0..PARTITIONS {
                let offset = self.ledger.seen_end(partition);
                let body = json!({ "topic": TOPIC, "offsets": [{ "partition": partition, "offset": offset }] });
                self.ledger.record_commit(partition, offset, false);
                let Some(response) = self.retry_http(&mut connection, &path, &body) else {
                    return;
                };
                if response["failed"].as_u64() == Some(0) {
                    self.ledger.record_commit(partition, offset, true);
                } else if response["type"] == "commit_past_end" {
                    let violation = format!(
                        "previously read offset {offset} of partition {partition} is past the log end"
                    );
                    self.ledger.record_violation(violation);
                }
            }
            std::thread::sleep(PUBLISH_INTERVAL);
        }
    }
}

fn partitions() -> NonZeroU32 {
    NonZeroU32::new(PARTITIONS.unsigned_abs()).unwrap_or(NonZeroU32::MIN)
}

fn encode(publish: &Publish, producer_id: i64, producer_epoch: i16, base_sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: publish.codec,
        producer_id,
        producer_epoch,
        base_sequence,
        ..BatchOptions::default()
    });
    for record in &publish.records {
        let key = publish.key.as_bytes();
        let value = RECORDS.values.value(*record);
        let appended = builder.append(1_700_000_000_000, Some(key), Some(&value), &[]);
        assert!(
            appended.is_ok(),
            "failed to add a record to the batch: {appended:?}"
        );
    }
    builder
        .build()
        .map(bytes::BytesMut::freeze)
        .unwrap_or_default()
}

/// Whether the error is expected while a broker stops or restarts.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::REQUEST_TIMED_OUT
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::NOT_ENOUGH_REPLICAS
            | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::THROTTLING_QUOTA_EXCEEDED
    )
}

enum PublishOutcome {
    /// Stored at this base offset, by this attempt or an earlier one.
    Stored(i64),
    Unknown,
    Rejected,
}

fn publish_outcome(response: &Value, count: usize) -> PublishOutcome {
    let Some(messages) = response["messages"].as_array() else {
        return match response["retry"].as_str() {
            Some("later" | "after_refresh") => PublishOutcome::Unknown,
            _ => PublishOutcome::Rejected,
        };
    };
    let is_stored =
        |message: &&Value| matches!(message["status"].as_str(), Some("stored" | "duplicate"));
    let offsets: Vec<i64> = messages
        .iter()
        .filter(is_stored)
        .filter_map(|message| message["offset"].as_i64())
        .collect();
    match offsets.as_slice() {
        [first, ..]
            if offsets.len() == count
                && (*first..)
                    .zip(&offsets)
                    .all(|(expected, actual)| expected == *actual) =>
        {
            PublishOutcome::Stored(*first)
        }
        _ if messages.iter().any(|message| {
            message["status"] == "unknown"
                || message["error"]["retry"] != "never" && message["status"] == "rejected"
        }) =>
        {
            PublishOutcome::Unknown
        }
        _ => PublishOutcome::Rejected,
    }
}

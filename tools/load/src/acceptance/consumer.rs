//! A member of the consumer group, which checks every record and has a limited capacity.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_analysis::acceptance::PARTITIONS;
use corelog_client::core::{ConsumedRecords, ConsumerSettings, GroupError, GroupSettings, StartAt};
use corelog_client::tokio::Consumer;
use corelog_client::transport::ClientError;
use corelog_tools::Error;
use corelog_tuning::workload::spans::{Mark, SpanRecorder, Stream};
use tokio::time::{sleep, timeout};

use super::load::{RecordFormat, Timetable, VerifiedLoad};
use crate::generators::workers::Worker;

const POLL_TIMEOUT_MS: u64 = 100;
/// Members learn of a rebalance from their heartbeats.
const HEARTBEAT_INTERVAL_MS: u64 = 500;
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Small responses keep the producer on the same thread punctual.
const FETCH_BYTES_MAX: i32 = 4 << 20;
const PARTITION_BYTES_MAX: i32 = 1 << 20;
/// A member that fetches each batch at once keeps its thread busy at any rate.
const FETCH_BYTES_MIN: i32 = 64 << 10;
const FETCH_WAIT_MS: i32 = 20;
/// Records that are checked before the other tasks of the thread run.
const BURST_RECORDS: usize = 128;
/// How far a member may run ahead of its capacity, which absorbs the waits for fetches.
const CAPACITY_LEAD: Duration = Duration::from_millis(250);

pub struct Member<'a> {
    load: &'a VerifiedLoad,
    worker: &'a Worker,
    consumer: Consumer,
    format: RecordFormat,
    /// Only the producers of this host share the member's clock.
    local_producers: BTreeMap<u32, Timetable>,
    spans: SpanRecorder,
}

impl<'a> Member<'a> {
    /// Joins the group and waits for the first assignment.
    pub async fn join(load: &'a VerifiedLoad, worker: &'a Worker) -> Result<Self, Error> {
        let timetable = |producer| {
            (
                producer,
                Timetable::new(&load.plan, producer, worker.share.total_threads, f64::MAX),
            )
        };
        let mut member = Self {
            load,
            worker,
            consumer: connect(load, worker).await?,
            format: RecordFormat::new(),
            local_producers: worker.share.threads.clone().map(timetable).collect(),
            spans: SpanRecorder::default(),
        };
        while !member.consumer.is_at_end() {
            member.poll().await?;
        }
        Ok(member)
    }

    /// Consumes until the run finishes.
    pub async fn run(mut self) -> Result<(), Error> {
        let worker = self.worker;
        tokio::select! {
            () = self.consume_and_rejoin() => {}
            () = worker.signals.finishing.until_requested() => {}
        }
        let _ = timeout(LEAVE_TIMEOUT, self.consumer.leave()).await;
        self.spans.finish(&mut worker.sample().read_spans);
        Ok(())
    }

    /// After an error, resumes from the group's committed offsets as an application would.
    async fn consume_and_rejoin(&mut self) {
        while let Err(error) = self.consume().await {
            self.worker
                .sample()
                .first_error
                .get_or_insert_with(|| format!("a consumer failed: {error}"));
            let _ = timeout(LEAVE_TIMEOUT, self.consumer.leave()).await;
            self.consumer = loop {
                sleep(RETRY_DELAY).await;
                if let Ok(consumer) = connect(self.load, self.worker).await {
                    break consumer;
                }
            };
        }
    }

    async fn consume(&mut self) -> Result<(), ClientError> {
        let mut committed_at = Instant::now();
        let mut busy_until = Instant::now();
        let mut records = 0;
        loop {
            records += self.poll().await?;
            if records >= BURST_RECORDS {
                let now = Instant::now();
                busy_until =
                    busy_until.max(now) + self.processing_time(std::mem::take(&mut records));
                match (busy_until - now).checked_sub(CAPACITY_LEAD) {
                    Some(excess) => sleep(excess.min(COMMIT_INTERVAL)).await,
                    None => tokio::task::yield_now().await,
                }
            }
            if committed_at.elapsed() >= COMMIT_INTERVAL {
                match self.consumer.commit().await {
                    // The member rejoins, and commits at the next interval.
                    Err(ClientError::Group(GroupError::StaleGeneration { .. })) => {}
                    result => result?,
                }
                committed_at = Instant::now();
            }
        }
    }

    /// The group's capacity is divided by partition, and is unlimited once the load has ended.
    fn processing_time(&self, records: usize) -> Duration {
        if self.worker.signals.draining.is_requested() {
            return Duration::ZERO;
        }
        let share = self.consumer.positions().count().max(1) as f64 / f64::from(PARTITIONS);
        Duration::from_secs_f64(
            records as f64 / (self.load.plan.consumer_records_per_s(self.now_s()) * share),
        )
    }

    /// Checks the next batch, and returns its number of records.
    async fn poll(&mut self) -> Result<usize, ClientError> {
        let Some(batch) = self.consumer.next(POLL_TIMEOUT_MS).await? else {
            return Ok(0);
        };
        self.check(&batch);
        Ok(batch.records.len())
    }

    fn now_s(&self) -> f64 {
        let start = self.worker.signals.start.get();
        start.map_or(0.0, |start| start.elapsed().as_secs_f64())
    }

    fn check(&mut self, batch: &ConsumedRecords) {
        let now_s = self.now_s();
        let partition = batch.partition;
        let mut sample = self.worker.sample();
        sample.consumed += batch.records.len() as u64;
        sample.partitions.entry(partition).or_default().consumed = batch.next_offset;
        for record in &batch.records {
            let key = record.key.as_deref().unwrap_or_default();
            let value = record.value.as_deref().unwrap_or_default();
            let Some((id, number)) = self.format.read(partition, key, value) else {
                sample.corrupt += 1;
                continue;
            };
            let stream = Stream {
                partition,
                producer: id.producer,
            };
            let mark = Mark {
                number,
                offset: record.offset(&batch.header),
            };
            self.spans.record_read(stream, mark, &mut sample.read_spans);
            if let Some(timetable) = self.local_producers.get(&id.producer)
                && let Some((phase, age_us)) = timetable.age(id.sequence, now_s)
            {
                sample.end_to_end.entry(phase).or_default().record(age_us);
            }
        }
    }
}

async fn connect(load: &VerifiedLoad, worker: &Worker) -> Result<Consumer, Error> {
    let settings = ConsumerSettings {
        min_bytes: FETCH_BYTES_MIN,
        max_wait_ms: FETCH_WAIT_MS,
        fetch_bytes_max: FETCH_BYTES_MAX,
        partition_bytes_max: PARTITION_BYTES_MAX,
        // If a log loses records, the member continues with what is left, and the loss is counted.
        reset_to: Some(StartAt::Earliest),
        ..ConsumerSettings::default()
    };
    let mut consumer = Consumer::new(worker.connect(&load.topic).await?, settings);
    let group = GroupSettings {
        commit_before_rebalance: true,
        heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
        ..GroupSettings::new(&load.topic, &[&load.topic])
    };
    consumer.join(group, StartAt::Earliest);
    Ok(consumer)
}

//! Feeds the native producer, which follows leader changes and retries, on an open-loop schedule.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use corelog_analysis::acceptance::PARTITIONS;
use corelog_client::core::{EnqueueError, ProducerRecord, ProducerSettings};
use corelog_client::tokio::{Delivery, Producer};
use corelog_tools::Error;
use corelog_tuning::workload::RecordId;
use corelog_tuning::workload::spans::{SpanRecorder, Stream};

use super::load::{RecordFormat, Timetable, VerifiedLoad};
use crate::generators::workers::Worker;
use crate::precise_timer::PreciseTimer;
use crate::publish::DRAIN_TIMEOUT;

/// The interval at which records are enqueued and outcomes are collected. It adds to the latency.
const TICK: Duration = Duration::from_millis(1);
/// Maximum records enqueued before the other tasks of the thread run.
const BURST_RECORDS: usize = 512;
/// Time after which an unacknowledged record counts as failed, in milliseconds.
const DELIVERY_TIMEOUT_MS: u64 = 60_000;
/// Records that were never sent enter the histograms as at most this many samples.
const UNSENT_SAMPLES: u64 = 10_000;

/// The records of one stream that have no outcome yet. The producer's buffer bounds them.
#[derive(Default)]
struct Pending {
    /// The number of the first record in the stream.
    first_number: u64,
    /// The sequence and the delivery of each record.
    records: VecDeque<(u64, Delivery)>,
}

pub struct Publisher<'a> {
    load: &'a VerifiedLoad,
    worker: &'a Worker,
    producer: Producer,
    format: RecordFormat,
    timetable: Timetable,
    next_sequence: u64,
    /// By partition.
    pending: Vec<Pending>,
    spans: SpanRecorder,
}

impl<'a> Publisher<'a> {
    pub async fn connect(load: &'a VerifiedLoad, worker: &'a Worker) -> Result<Self, Error> {
        let settings = ProducerSettings {
            // Message IDs would make the records larger than stated.
            message_ids: false,
            delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
            ..ProducerSettings::default()
        };
        Ok(Self {
            load,
            worker,
            producer: Producer::start(worker.connect(&load.topic).await?, settings),
            format: RecordFormat::new(),
            timetable: Timetable::new(
                &load.plan,
                worker.index,
                worker.share.total_threads,
                f64::MAX,
            ),
            next_sequence: 0,
            pending: (0..PARTITIONS).map(|_| Pending::default()).collect(),
            spans: SpanRecorder::default(),
        })
    }

    /// Publishes until the run drains and every record has an outcome.
    pub async fn run(mut self) -> Result<(), Error> {
        let worker = self.worker;
        let timer = PreciseTimer::new()?;
        let start = worker.ready().await;
        let now_s = || start.elapsed().as_secs_f64();
        while !worker.signals.draining.is_requested() {
            self.step(now_s(), &timer).await?;
        }
        self.timetable = Timetable::new(
            &self.load.plan,
            worker.index,
            worker.share.total_threads,
            now_s(),
        );
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while self.next_sequence < self.timetable.records() && Instant::now() < deadline {
            self.step(now_s(), &timer).await?;
        }
        self.abandon_unsent(now_s());
        while self
            .pending
            .iter()
            .any(|pending| !pending.records.is_empty())
        {
            self.step(now_s(), &timer).await?;
        }
        let mut sample = worker.sample();
        self.spans.finish(&mut sample.acknowledged_spans);
        sample.drained += 1;
        Ok(())
    }

    async fn step(&mut self, now_s: f64, timer: &PreciseTimer) -> Result<(), Error> {
        self.collect_outcomes(now_s);
        let mut value = Vec::new();
        for _ in 0..BURST_RECORDS {
            if !self.enqueue_next(now_s, &mut value)? {
                return timer.sleep_until(Instant::now() + TICK).await;
            }
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Returns whether a record was due and the producer accepted it.
    fn enqueue_next(&mut self, now_s: f64, value: &mut Vec<u8>) -> Result<bool, Error> {
        let id = RecordId {
            producer: self.worker.index,
            sequence: self.next_sequence,
        };
        if self.timetable.age(id.sequence, now_s).is_none() {
            return Ok(false);
        }
        let (key, partition) = self.format.route(id);
        let pending = &mut self.pending[partition as usize];
        self.format.write(
            id,
            pending.first_number + pending.records.len() as u64,
            value,
        );
        let record = ProducerRecord {
            partition: Some(partition),
            key: Some(&key),
            value: Some(value),
            ..ProducerRecord::to(&self.load.topic)
        };
        match self.producer.try_enqueue(&record) {
            Ok(delivery) => pending.records.push_back((id.sequence, delivery)),
            Err(EnqueueError::BufferFull { .. } | EnqueueError::UnknownTopic) => return Ok(false),
            Err(rejection) => return Err(Error::new(rejection.to_string())),
        }
        self.next_sequence += 1;
        Ok(true)
    }

    fn collect_outcomes(&mut self, now_s: f64) {
        let mut sample = self.worker.sample();
        for (partition, pending) in (0..).zip(&mut self.pending) {
            let stream = Stream {
                partition,
                producer: self.worker.index,
            };
            while let Some((sequence, delivery)) = pending.records.front_mut()
                && let Some(outcome) = delivery.take_outcome()
            {
                if let Some((phase, age_us)) = self.timetable.age(*sequence, now_s) {
                    sample.ack.entry(phase).or_default().record(age_us);
                }
                match outcome {
                    Ok(receipt) => {
                        sample.acknowledged += 1;
                        self.spans.record_acknowledged(
                            stream,
                            pending.first_number,
                            &mut sample.acknowledged_spans,
                        );
                        if let Some(offset) = receipt.offset {
                            sample.partitions.entry(partition).or_default().acknowledged =
                                offset + 1;
                        }
                    }
                    Err(error) => {
                        sample.errors += 1;
                        sample.first_error.get_or_insert_with(|| error.to_string());
                    }
                }
                pending.records.pop_front();
                pending.first_number += 1;
            }
        }
    }

    /// Counts overdue records as errors, with their age as their latency. Omitting them would flatter
    /// an overloaded cluster.
    fn abandon_unsent(&mut self, now_s: f64) {
        let mut sample = self.worker.sample();
        let end = self.timetable.records();
        let step = end
            .saturating_sub(self.next_sequence)
            .div_ceil(UNSENT_SAMPLES);
        while self.next_sequence < end {
            let records = step.min(end - self.next_sequence);
            if let Some((phase, age_us)) = self.timetable.age(self.next_sequence, now_s) {
                sample
                    .ack
                    .entry(phase)
                    .or_default()
                    .record_n(age_us, records);
            }
            sample.errors += records;
            sample
                .first_error
                .get_or_insert_with(|| "records could not be sent in time".into());
            self.next_sequence += records;
        }
    }
}

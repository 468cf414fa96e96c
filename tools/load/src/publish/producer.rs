//! A load generator that sends scheduled produce requests over one connection.
//!
//! With a fixed rate, record `i` is due at `start + i / rate` regardless of the broker's progress.
//! Latency is measured from that time, which avoids coordinated omission. Without a rate, a request
//! is sent as soon as the in-flight limit allows, and latency is measured from the send.
//!
//! The producer ignores `throttle_time_ms`, so it measures what the broker enforces.

use std::collections::VecDeque;
use std::future::pending;
use std::time::{Duration, Instant};

use corelog_client::core::{BatchStamp, ConnectionSettings};
use corelog_client::tokio::BrokerConnection;
use corelog_client::transport::{ClientSettings, wall_ms};
use corelog_client::wire::{
    InitProducerIdRequest, PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
    WireString,
};
use corelog_tools::{Error, StopRequest};
use corelog_tuning::Latencies;

use super::tracker::{DueRecords, SharedTracker};
use super::workload::{PartitionWorkload, SharedBatches};
use crate::precise_timer::PreciseTimer;
use crate::schedule::Pace;

const ACKS_ALL: i16 = -1;
const BROKER_TIMEOUT_MS: i32 = 30_000;
const CALL_TIMEOUT_MS: u64 = 10_000;
/// Delay before reconnecting.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long after the end the producer keeps sending and awaiting records that were already due.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum latency samples per request. In larger requests, each sample represents several records.
const SAMPLES_PER_REQUEST: u64 = 16;

/// The settings and schedule of a producer.
#[derive(Clone, Debug)]
pub struct Plan {
    pub client: ClientSettings,
    pub topic: WireString,
    /// `None` to send as fast as the in-flight limit allows.
    pub pace: Option<Pace>,
    pub in_flight: usize,
    pub linger: Duration,
    pub batches_per_request: usize,
    pub idempotent: bool,
    pub start: Instant,
    /// The start of the measurement, after the warm-up.
    pub measured_from: Instant,
    /// The end of the measurement.
    pub end: Instant,
    /// Receives acknowledged batches when end-to-end latency is measured.
    pub round_trips: Option<SharedTracker>,
}

impl Plan {
    fn is_measured(&self, at: Instant) -> bool {
        at >= self.measured_from && at < self.end
    }

    /// The time at which a record is due.
    fn due(&self, record: u64) -> Instant {
        let due_s = self.pace.map_or(0.0, |pace| pace.due_s(record));
        self.start + Duration::from_secs_f64(due_s)
    }

    /// Samples the due times of records that were sent together.
    fn due_times(&self, first: u64, records: u64, sent: Instant) -> DueTimes<'_> {
        DueTimes {
            plan: self,
            first,
            records,
            sent,
            samples: match self.pace {
                Some(_) => records.min(SAMPLES_PER_REQUEST),
                None => 1,
            },
            sample: 0,
        }
    }
}

/// See [`Plan::due_times`].
struct DueTimes<'a> {
    plan: &'a Plan,
    first: u64,
    records: u64,
    sent: Instant,
    samples: u64,
    sample: u64,
}

impl Iterator for DueTimes<'_> {
    type Item = DueRecords;

    fn next(&mut self) -> Option<Self::Item> {
        if self.sample == self.samples {
            return None;
        }
        let from = self.records * self.sample / self.samples;
        self.sample += 1;
        let up_to = self.records * self.sample / self.samples;
        let due = match self.plan.pace {
            Some(_) => self.plan.due(self.first + from),
            None => self.sent,
        };
        Some(DueRecords {
            due,
            records: up_to - from,
        })
    }
}

/// The results of one producer.
#[derive(Debug)]
pub struct ProducerStats {
    pub latencies: Latencies,
    /// Records acknowledged during the measurement.
    pub records: u64,
    pub requests: u64,
    /// Records that were rejected, unconfirmed or never sent.
    pub errors: u64,
    pub first_error: Option<String>,
}

/// A partition to publish to.
#[derive(Debug)]
struct Target {
    partition: i32,
    batches: SharedBatches,
    next_sequence: i32,
}

/// A request that awaits its response.
#[derive(Debug)]
struct InFlightRequest {
    /// The index of the request's first record in the schedule.
    first: u64,
    records: u64,
    sent_at: Instant,
    /// Empty unless end-to-end latency is measured.
    batches: Vec<SentBatch>,
}

/// One batch of an [`InFlightRequest`].
#[derive(Debug)]
struct SentBatch {
    partition: i32,
    /// The index of the batch's first record in the schedule.
    first: u64,
    records: u64,
}

/// A benchmark producer.
pub struct LoadProducer {
    plan: Plan,
    address: String,
    targets: Vec<Target>,
    next_target: usize,
    connection: Option<BrokerConnection>,
    /// -1 unless the producer is idempotent.
    producer_id: i64,
    producer_epoch: i16,
    /// A new producer ID must be requested once no request is in flight.
    needs_producer_id: bool,
    in_flight: VecDeque<InFlightRequest>,
    sent_records: u64,
    timer: PreciseTimer,
    stats: ProducerStats,
}

impl LoadProducer {
    /// Connects to the broker and, if idempotent, obtains a producer ID.
    pub async fn connect(
        plan: Plan,
        address: String,
        targets: impl Iterator<Item = PartitionWorkload>,
    ) -> Result<Self, Error> {
        let targets = targets.map(|PartitionWorkload { partition, batches }| Target {
            partition,
            batches,
            next_sequence: 0,
        });
        let mut producer = Self {
            address,
            targets: targets.collect(),
            next_target: 0,
            connection: None,
            producer_id: -1,
            producer_epoch: -1,
            needs_producer_id: plan.idempotent,
            in_flight: VecDeque::new(),
            sent_records: 0,
            timer: PreciseTimer::new()?,
            stats: ProducerStats {
                latencies: Latencies::new(),
                records: 0,
                requests: 0,
                errors: 0,
                first_error: None,
            },
            plan,
        };
        producer.prepare().await.map_err(Error::new)?;
        Ok(producer)
    }

    /// Sets the schedule after all producers have connected.
    pub fn set_times(&mut self, start: Instant, measured_from: Instant, end: Instant) {
        self.plan.start = start;
        self.plan.measured_from = measured_from;
        self.plan.end = end;
    }

    /// Publishes until the plan ends or a stop is requested, then drains the records that were
    /// already due.
    pub async fn run(mut self, stop: StopRequest) -> Result<ProducerStats, Error> {
        let mut deadline = self.plan.end + DRAIN_TIMEOUT;
        let deadline_timer = tokio::time::sleep_until(deadline.into());
        tokio::pin!(deadline_timer);
        let stopping = stop.until_requested();
        tokio::pin!(stopping);
        let mut is_stopped = false;
        loop {
            let now = Instant::now();
            if !is_stopped && stop.is_requested() {
                is_stopped = true;
                self.plan.end = self.plan.end.min(now);
                deadline = self.plan.end + DRAIN_TIMEOUT;
                deadline_timer.as_mut().reset(deadline.into());
            }
            if now >= deadline || (now >= self.plan.end && self.is_done()) {
                break;
            }
            if (self.connection.is_none() || self.needs_producer_id)
                && self.in_flight.is_empty()
                && let Err(message) = self.prepare().await
            {
                // The schedule keeps advancing during the outage.
                self.record_error(message);
                self.timer
                    .sleep_until(Instant::now() + RECONNECT_DELAY)
                    .await?;
                continue;
            }
            let wake = self.send_due(now)?;
            let timer = &self.timer;
            let sleep = async {
                match wake {
                    Some(at) => timer.sleep_until(at).await,
                    None => pending().await,
                }
            };
            let connection = self.connection.as_mut();
            let response = async {
                match connection {
                    Some(connection) => connection.receive().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut stopping, if !is_stopped => {}
                response = response => self.on_response(response),
                slept = sleep => slept?,
                () = &mut deadline_timer => break,
            }
        }
        let unconfirmed: u64 = self.in_flight.iter().map(|sent| sent.records).sum();
        let unsent = self
            .scheduled(self.plan.end)
            .saturating_sub(self.sent_records);
        if unconfirmed + unsent > 0 {
            self.stats.errors += unconfirmed + unsent;
            self.record_error(format!(
                "{unconfirmed} records got no response and {unsent} could not be sent in time"
            ));
        }
        Ok(self.stats)
    }

    fn is_done(&self) -> bool {
        self.in_flight.is_empty() && self.sent_records >= self.scheduled(self.plan.end)
    }

    /// The number of records due by `at`, or zero without a rate.
    fn scheduled(&self, at: Instant) -> u64 {
        let Some(pace) = self.plan.pace else { return 0 };
        let elapsed_s = at
            .min(self.plan.end)
            .saturating_duration_since(self.plan.start)
            .as_secs_f64();
        pace.due_by(elapsed_s)
    }

    /// Sends due requests up to the in-flight limit. Returns the next wakeup time, if a timer is
    /// needed.
    fn send_due(&mut self, now: Instant) -> Result<Option<Instant>, Error> {
        if self.connection.is_none() || self.needs_producer_id {
            return Ok(None);
        }
        while self.in_flight.len() < self.plan.in_flight {
            let full = self.full_request_records();
            let records = if self.plan.pace.is_some() {
                let waiting = self.scheduled(now).saturating_sub(self.sent_records);
                let lingers_until = self.plan.due(self.sent_records) + self.plan.linger;
                let full_at = self.plan.due(self.sent_records + full - 1);
                if waiting < full && (waiting == 0 || now < lingers_until) {
                    let is_finished = now >= self.plan.end && waiting == 0;
                    return Ok((!is_finished).then_some(full_at.min(lingers_until)));
                }
                waiting.min(full)
            } else if now >= self.plan.end {
                return Ok(None);
            } else {
                full
            };
            self.send(records, now)?;
        }
        Ok(None)
    }

    /// The number of records in the next request if all its batches are full.
    fn full_request_records(&self) -> u64 {
        (0..self.plan.batches_per_request)
            .filter_map(|index| {
                let target = (self.next_target + index) % self.targets.len();
                let target = self.targets.get(target)?;
                Some(u64::from(target.batches.borrow().records_max()))
            })
            .sum()
    }

    fn send(&mut self, records: u64, now: Instant) -> Result<(), Error> {
        let timestamp_ms = wall_ms();
        let mut remaining = records;
        let mut sent_batches = Vec::new();
        let mut partition_data = Vec::with_capacity(self.plan.batches_per_request);
        while remaining > 0 {
            let count = self.targets.len();
            let Some(target) = self.targets.get_mut(self.next_target) else {
                break;
            };
            self.next_target = (self.next_target + 1) % count;
            let mut batches = target.batches.borrow_mut();
            let batch_records = remaining.min(u64::from(batches.records_max()));
            let batch_records_u32 = u32::try_from(batch_records).unwrap_or(u32::MAX);
            let stamp = BatchStamp {
                producer_id: self.producer_id,
                producer_epoch: self.producer_epoch,
                base_sequence: if self.plan.idempotent {
                    target.next_sequence
                } else {
                    -1
                },
                base_timestamp_ms: timestamp_ms,
            };
            let batch = batches.batch(batch_records_u32, stamp)?;
            target.next_sequence = target
                .next_sequence
                .wrapping_add(batch_records_u32.cast_signed())
                & i32::MAX;
            partition_data.push(PartitionProduceData {
                index: target.partition,
                records: batch,
            });
            if self.plan.round_trips.is_some() {
                let first = self.sent_records + records - remaining;
                sent_batches.push(SentBatch {
                    partition: target.partition,
                    first,
                    records: batch_records,
                });
            }
            remaining -= batch_records;
        }
        let request = ProduceRequest {
            acks: ACKS_ALL,
            timeout_ms: BROKER_TIMEOUT_MS,
            topic_data: vec![TopicProduceData {
                name: self.plan.topic.clone(),
                partition_data,
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        if let Some(connection) = &mut self.connection {
            connection.send(&request)?;
        }
        self.in_flight.push_back(InFlightRequest {
            first: self.sent_records,
            records,
            sent_at: now,
            batches: sent_batches,
        });
        self.sent_records += records;
        Ok(())
    }

    fn on_response(
        &mut self,
        result: Result<corelog_client::core::ResponseFrame, corelog_client::transport::ClientError>,
    ) {
        let now = Instant::now();
        let connection = self.connection.as_mut();
        let response = result.and_then(|result| match connection {
            Some(connection) => connection.decode::<ProduceRequest>(result),
            None => Ok(ProduceResponse::default()),
        });
        let response = match response {
            Ok(response) => response,
            Err(error) => return self.on_disconnect(&error.to_string()),
        };
        let Some(sent) = self.in_flight.pop_front() else {
            return;
        };
        let mut partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses);
        if let Some(rejected) = partitions.find(|partition| !partition.error_code.is_none()) {
            let detail = rejected
                .error_message
                .as_ref()
                .map_or("", |message| message.as_str());
            let description = format!(
                "partition {}: {} {detail}",
                rejected.index, rejected.error_code
            );
            self.stats.errors += sent.records;
            self.record_error(description);
            self.needs_producer_id = self.plan.idempotent;
            return;
        }
        if let Some(round_trips) = &self.plan.round_trips {
            let responses = response.responses.iter();
            for result in responses.flat_map(|topic| &topic.partition_responses) {
                let batches = sent.batches.iter();
                // A request holds at most one batch per partition.
                for batch in batches.filter(|batch| batch.partition == result.index) {
                    let due = self
                        .plan
                        .due_times(batch.first, batch.records, sent.sent_at);
                    let due = due
                        .filter(|sample| self.plan.is_measured(sample.due))
                        .collect();
                    round_trips
                        .lock()
                        .on_acknowledged(batch.partition, result.base_offset, due);
                }
            }
        }
        self.record(&sent, now);
    }

    fn on_disconnect(&mut self, message: &str) {
        self.stats.errors += self.in_flight.iter().map(|sent| sent.records).sum::<u64>();
        self.in_flight.clear();
        self.record_error(message.to_owned());
        self.connection = None;
        self.needs_producer_id = self.plan.idempotent;
    }

    fn record(&mut self, sent: &InFlightRequest, now: Instant) {
        let plan = &self.plan;
        if plan.is_measured(now) {
            self.stats.requests += 1;
        }
        for DueRecords { due, records } in plan.due_times(sent.first, sent.records, sent.sent_at) {
            // Records that were due during the warm-up are excluded, because they would raise the
            // measured rate above the scheduled rate.
            if plan.is_measured(now) && (plan.pace.is_none() || plan.is_measured(due)) {
                self.stats.records += records;
            }
            if plan.is_measured(due) {
                let latency = now.saturating_duration_since(due).as_micros();
                let latency_us = u64::try_from(latency).unwrap_or(u64::MAX);
                self.stats.latencies.record_n(latency_us, records);
            }
        }
    }

    fn record_error(&mut self, message: String) {
        self.stats.first_error.get_or_insert(message);
    }

    /// Connects and requests a producer ID, each if necessary.
    async fn prepare(&mut self) -> Result<(), String> {
        let mut settings = self.plan.client.clone();
        settings.connect_timeout_ms = CALL_TIMEOUT_MS;
        settings.connection = ConnectionSettings {
            client_id: WireString::from_static("corelog-bench"),
            requests_in_flight_max: self.plan.in_flight.max(1),
            ..ConnectionSettings::default()
        };
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BrokerConnection::open_with(&self.address, settings)
                .await
                .map_err(|error| error.to_string())?,
        };
        if self.needs_producer_id {
            let request = InitProducerIdRequest {
                transaction_timeout_ms: i32::MAX,
                ..InitProducerIdRequest::default()
            };
            let response = connection
                .call(&request, CALL_TIMEOUT_MS)
                .await
                .map_err(|error| error.to_string())?;
            if !response.error_code.is_none() {
                self.connection = Some(connection);
                return Err(format!(
                    "failed to obtain a producer ID: {}",
                    response.error_code
                ));
            }
            self.producer_id = response.producer_id;
            self.producer_epoch = response.producer_epoch;
            self.needs_producer_id = false;
            for target in &mut self.targets {
                target.next_sequence = 0;
            }
        }
        self.connection = Some(connection);
        Ok(())
    }
}

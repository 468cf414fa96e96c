//! The producer of a scenario, which feeds the native client on a schedule. As in an application, the
//! client follows leader changes and retries unconfirmed records.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use corelog_analysis::scenario::Style;
use corelog_client::batch::Codec;
use corelog_client::core::{EnqueueError, ProducerRecord, ProducerSettings};
use corelog_client::tokio::{Delivery, Producer};
use corelog_tools::Error;
use corelog_tuning::workload::{AckRecorder, Entry, Mark, RecordId, Stream};

use super::http::{HttpDelivery, HttpProducer};
use super::load::Context;
use crate::generators::sample::Sample;
use crate::precise_timer::PreciseTimer;
use crate::publish::DRAIN_TIMEOUT;
use crate::schedule::Slot;

/// Maximum records enqueued before the other tasks of the thread run.
const BURST_RECORDS: usize = 256;
/// Minimum sleep. Records that become due during it are sent together.
const SLEEP_MIN: Duration = Duration::from_micros(250);
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// Time after which an unacknowledged record counts as failed, in milliseconds.
const DELIVERY_TIMEOUT_MS: u64 = 60_000;
/// The same in a test, which may keep a partition unavailable for a long time.
const TEST_DELIVERY_TIMEOUT_MS: u64 = 3_600_000;
/// Maximum pending records of a [`Style::Varied`] producer.
const VARIED_PENDING_MAX: usize = 6;
/// Total buffer memory of a host's producers for unacknowledged records.
const BUFFERED_BYTES_MAX: usize = 512 << 20;
/// Minimum buffer size per producer, in batches.
const BATCHES_MIN: usize = 8;
/// The records of a phase that were never sent enter the histogram as at most this many samples.
const UNSENT_SAMPLES: u64 = 10_000;

/// The API through which a producer publishes.
enum Transport {
    Kafka(Producer),
    Http(HttpProducer),
}

/// The future outcome of a record.
enum Outcome {
    Kafka(Delivery),
    Http(HttpDelivery),
}

impl Outcome {
    /// Yields the offset, which the acknowledgment of a retry may lack, or the error.
    fn poll(&mut self, context: &mut task::Context<'_>) -> Poll<Result<Option<i64>, String>> {
        match self {
            Self::Kafka(delivery) => pin!(delivery)
                .poll(context)
                .map_ok(|receipt| receipt.offset)
                .map_err(|error| error.to_string()),
            Self::Http(delivery) => Pin::new(delivery)
                .poll(context)
                .map(|outcome| outcome.unwrap_or_else(|error| Err(error.to_string()))),
        }
    }
}

/// A record without an outcome.
struct PendingRecord {
    slot: Slot,
    number: u64,
    outcome: Outcome,
}

/// Why a producer stopped enqueuing.
enum Obstacle {
    /// The other tasks of the thread must run.
    BurstEnded,
    NothingDue,
    /// Only a response, or the metadata of the topic, allows progress.
    Blocked,
}

pub struct Publisher {
    context: Rc<Context>,
    index: u32,
    transport: Transport,
    next: Slot,
    /// The number of records sent to each partition.
    sent: BTreeMap<i32, u64>,
    /// By partition, in the order in which they complete. The producer's buffer bounds them.
    pending: BTreeMap<i32, VecDeque<PendingRecord>>,
    pending_count: usize,
    acks: AckRecorder,
    /// This producer's part of [`Sample::outstanding`].
    outstanding: i64,
    /// The latest phase in which the producer has reported that it is idle.
    idle_phase: Option<usize>,
}

fn producer_settings(context: &Context, index: u32) -> ProducerSettings {
    let load = &context.load.scenario.load;
    let batch_bytes_max = load.batch_bytes as usize;
    let local = (0..load.producers).filter(|producer| context.is_local(*producer));
    let defaults = ProducerSettings::default();
    let settings = ProducerSettings {
        // Scenarios measure the log, whatever the size of their messages.
        inline_bytes_max: Some(usize::MAX),
        batch_bytes_max,
        linger_ms: load.linger_ms,
        // Message IDs would make records larger than the scenario specifies.
        message_ids: false,
        delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
        buffered_bytes_max: (BUFFERED_BYTES_MAX / local.count())
            .min(defaults.buffered_bytes_max)
            .max(batch_bytes_max * BATCHES_MIN),
        ..defaults
    };
    if !context.load.is_test() {
        return settings;
    }
    ProducerSettings {
        delivery_timeout_ms: TEST_DELIVERY_TIMEOUT_MS,
        // The next fault may come soon, and must find records in flight.
        retry_backoff_ms: 10,
        retry_backoff_ms_max: 50,
        // A broker knows the offset of a producer's latest batch, so every acknowledgment has one.
        batches_in_flight_per_partition_max: 1,
        codec: match load.style {
            Style::Varied => Codec::ALL[index as usize % Codec::ALL.len()],
            Style::Application | Style::Probe => Codec::None,
        },
        ..settings
    }
}

impl Publisher {
    pub async fn connect(context: Rc<Context>, index: u32) -> Result<Self, Error> {
        let load = &context.load;
        let spec = &load.scenario.load;
        let transport = match &load.admin {
            Some(admin) if spec.style == Style::Varied && index + 1 == spec.producers => {
                let linger = Duration::from_millis(spec.linger_ms);
                Transport::Http(HttpProducer::start(admin, &load.topic, linger))
            }
            _ => {
                let client = context.worker.connect(&load.topic).await?;
                Transport::Kafka(Producer::start(client, producer_settings(&context, index)))
            }
        };
        Ok(Self {
            context,
            index,
            transport,
            next: Slot::default(),
            sent: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_count: 0,
            acks: AckRecorder::default(),
            outstanding: 0,
            idle_phase: None,
        })
    }

    /// Publishes until the run finishes.
    pub async fn run(mut self) -> Result<(), Error> {
        let context = Rc::clone(&self.context);
        let signals = &context.worker.signals;
        let timer = PreciseTimer::new()?;
        let mut timetable = signals.timetable.subscribe();
        let mut abandon_at = None;
        while !signals.finishing.is_requested() {
            if signals.draining.is_requested()
                && Instant::now() >= *abandon_at.get_or_insert(Instant::now() + DRAIN_TIMEOUT)
            {
                self.abandon_unsent();
            }
            let obstacle = self.enqueue_due()?;
            let completed = poll_fn(|waker| Poll::Ready(self.collect_outcomes(waker))).await;
            self.report_progress();
            let delay = match obstacle {
                Obstacle::BurstEnded => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Obstacle::Blocked if completed > 0 => continue,
                Obstacle::NothingDue => self.time_until_due(),
                Obstacle::Blocked => SLEEP_MAX,
            };
            let sleep = timer.sleep_until(Instant::now() + delay);
            tokio::select! {
                biased;
                _ = timetable.changed() => {}
                () = signals.finishing.until_requested() => {}
                () = until_woken() => {}
                result = sleep => result?,
            }
        }
        self.finish();
        Ok(())
    }

    fn enqueue_due(&mut self) -> Result<Obstacle, Error> {
        let context = &*self.context;
        let now_s = context.worker.signals.now_s();
        let timetable = context.worker.signals.timetable.borrow();
        let pending_max = match context.load.scenario.load.style {
            Style::Application => usize::MAX,
            Style::Probe => 1,
            Style::Varied => VARIED_PENDING_MAX,
        };
        let mut value = Vec::new();
        for _ in 0..BURST_RECORDS {
            if !timetable.advance(self.index, &mut self.next, now_s) {
                return Ok(Obstacle::NothingDue);
            }
            if self.pending_count >= pending_max {
                return Ok(Obstacle::Blocked);
            }
            let id = RecordId {
                producer: self.index,
                sequence: self.next.sequence(),
            };
            let route = context.format.route(id);
            let partition = route.stream.partition;
            let sent = self.sent.entry(partition).or_default();
            let key = context.format.key(route, *sent);
            let key = key.as_ref().map(<[u8; 8]>::as_slice);
            context.format.write(id, *sent, &mut value);
            let record = ProducerRecord {
                partition: Some(partition),
                key,
                value: Some(&value),
                ..ProducerRecord::to(&context.load.topic)
            };
            let outcome = match &self.transport {
                Transport::Http(producer) => Outcome::Http(producer.enqueue(&record)),
                Transport::Kafka(producer) => match producer.try_enqueue(&record) {
                    Ok(delivery) => Outcome::Kafka(delivery),
                    Err(EnqueueError::BufferFull { .. } | EnqueueError::UnknownTopic) => {
                        return Ok(Obstacle::Blocked);
                    }
                    Err(rejection) => return Err(Error::new(rejection.to_string())),
                },
            };
            let pending = self.pending.entry(partition).or_default();
            pending.push_back(PendingRecord {
                slot: self.next,
                number: *sent,
                outcome,
            });
            *sent += 1;
            self.pending_count += 1;
            self.next.index += 1;
        }
        Ok(Obstacle::BurstEnded)
    }

    fn time_until_due(&self) -> Duration {
        let signals = &self.context.worker.signals;
        let due_s = signals.timetable.borrow().due_s(self.index, self.next);
        due_s.map_or(SLEEP_MAX, |due_s| {
            let seconds = due_s - signals.now_s();
            Duration::from_secs_f64(seconds.clamp(SLEEP_MIN.as_secs_f64(), SLEEP_MAX.as_secs_f64()))
        })
    }

    /// Notes the outcomes that have arrived, and returns their number. The next one of each partition wakes the task.
    fn collect_outcomes(&mut self, waker: &mut task::Context<'_>) -> usize {
        let context = Rc::clone(&self.context);
        let signals = &context.worker.signals;
        let now_s = signals.now_s();
        let timetable = signals.timetable.borrow();
        let mut sample = context.worker.sample();
        let mut pending = std::mem::take(&mut self.pending);
        let mut completed = 0;
        for (partition, records) in &mut pending {
            while let Some(record) = records.front_mut()
                && let Poll::Ready(outcome) = record.outcome.poll(waker)
            {
                let due_s = timetable.due_s(self.index, record.slot);
                if let Some(due_s) = due_s {
                    let latencies = sample.ack.entry(record.slot.phase).or_default();
                    latencies.record(((now_s - due_s) * 1e6) as u64);
                }
                match outcome {
                    Ok(offset) => {
                        self.acknowledge(*partition, record.number, offset, &mut sample);
                        if let Some(offset) = offset {
                            sample.record_offset(*partition, offset, due_s.unwrap_or(0.0));
                        }
                    }
                    Err(message) => sample.record_error(message, 1),
                }
                records.pop_front();
                completed += 1;
            }
        }
        pending.retain(|_, records| !records.is_empty());
        self.pending = pending;
        self.pending_count -= completed;
        completed
    }

    fn acknowledge(
        &mut self,
        partition: i32,
        number: u64,
        offset: Option<i64>,
        sample: &mut Sample,
    ) {
        let stream = Stream {
            partition,
            producer: self.index,
        };
        sample.acknowledged += 1;
        self.acks.acknowledge(stream, number, &mut sample.ledger);
        let load = &self.context.load;
        match offset {
            _ if !load.is_test() => {}
            Some(offset) => self
                .acks
                .place(stream, Mark { number, offset }, &mut sample.ledger),
            None => sample.record_error("an acknowledgment had no offset".to_owned(), 0),
        }
        if load.scenario.load.style == Style::Probe {
            sample.ack_times.push((partition, Instant::now()));
        }
    }

    /// Reports the records without an outcome, and completes the ledger once a pause has left none.
    fn report_progress(&mut self) {
        let context = Rc::clone(&self.context);
        let signals = &context.worker.signals;
        let timetable = signals.timetable.borrow();
        let overdue = timetable.overdue(self.index, self.next, signals.now_s());
        let outstanding = overdue.cast_signed() + self.pending_count as i64;
        let mut sample = context.worker.sample();
        sample.outstanding += outstanding - self.outstanding;
        self.outstanding = outstanding;
        if outstanding == 0
            && timetable.is_idle(self.index, self.next)
            && self.idle_phase != Some(self.next.phase)
        {
            self.idle_phase = Some(self.next.phase);
            self.flush(&mut sample);
            *sample.idle_producers.entry(self.next.phase).or_default() += 1;
        }
    }

    /// Counts overdue records as errors, with their age as their latency. Omitting them would flatter
    /// an overloaded cluster.
    fn abandon_unsent(&mut self) {
        let worker = &self.context.worker;
        let now_s = worker.signals.now_s();
        let timetable = worker.signals.timetable.borrow();
        let mut sample = worker.sample();
        while timetable.advance(self.index, &mut self.next, now_s)
            && let Some(due_s) = timetable.due_s(self.index, self.next)
        {
            let end = timetable.due_records(self.index, self.next.phase, now_s);
            let records = end.div_ceil(UNSENT_SAMPLES).min(end - self.next.index);
            let latencies = sample.ack.entry(self.next.phase).or_default();
            latencies.record_n(((now_s - due_s) * 1e6) as u64, records);
            sample.record_error("records could not be sent in time".to_owned(), records);
            self.next.index += records;
        }
    }

    fn flush(&mut self, sample: &mut Sample) {
        self.acks.flush(&mut sample.ledger);
        for (&partition, &records) in &self.sent {
            let stream = Stream {
                partition,
                producer: self.index,
            };
            sample.ledger.entries.push(Entry::Sent(stream, records));
        }
    }

    fn finish(mut self) {
        let context = Rc::clone(&self.context);
        let mut sample = context.worker.sample();
        self.flush(&mut sample);
        let Transport::Kafka(producer) = &self.transport else {
            return;
        };
        sample.lost_responses += producer.lost_responses();
        for (code, count) in producer.error_counts() {
            *sample.produce_errors.entry(code.0).or_default() += count;
            // The client recovers from some of these with a new producer ID, which a test must not need.
            if context.load.is_test() && !code.is_retriable() {
                sample.record_error(format!("a batch was rejected with {}", code.name()), 0);
            }
        }
    }
}

/// Completes when anything wakes the task, such as the outcome of a record.
async fn until_woken() {
    let mut is_asleep = false;
    poll_fn(|_| {
        if std::mem::replace(&mut is_asleep, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

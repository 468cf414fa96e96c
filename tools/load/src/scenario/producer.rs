//! A scenario producer, which feeds the native client on a schedule. As in an application, the
//! client follows leader changes and retries unconfirmed records.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::num::NonZeroU32;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use corelog_analysis::scenario::Scenario;
use corelog_client::batch::partition_for_key;
use corelog_client::core::{EnqueueError, ProducerRecord, ProducerSettings};
use corelog_client::tokio::{Client, Delivery, Producer};
use corelog_tools::Error;

use super::load::SharedLoad;
use crate::precise_timer::PreciseTimer;

/// Maximum records enqueued before outcomes are polled again.
const BURST_RECORDS: usize = 256;
/// Minimum sleep. Records that become due during it are sent together.
const SLEEP_MIN: Duration = Duration::from_micros(250);
/// Maximum sleep.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// Time after which an unacknowledged record counts as failed, in milliseconds.
const DELIVERY_TIMEOUT_MS: u64 = 60_000;
/// Total buffer memory of all producers for unacknowledged records.
const BUFFERED_BYTES_MAX: usize = 512 << 20;
/// Minimum buffer size per producer, in batches.
const BATCHES_MIN: usize = 8;

/// Returns the producer settings for a scenario.
pub fn producer_settings(scenario: &Scenario) -> ProducerSettings {
    let batch_bytes_max = usize::try_from(scenario.load.batch_bytes).unwrap_or(usize::MAX);
    let share = BUFFERED_BYTES_MAX / scenario.load.producers as usize;
    let defaults = ProducerSettings::default();
    ProducerSettings {
        // Scenarios measure the log, whatever the size of their messages.
        inline_bytes_max: Some(usize::MAX),
        batch_bytes_max,
        linger_ms: scenario.load.linger_ms,
        // Message IDs would make records larger than the scenario specifies.
        message_ids: false,
        delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
        buffered_bytes_max: share
            .min(defaults.buffered_bytes_max)
            .max(batch_bytes_max.saturating_mul(BATCHES_MIN)),
        ..defaults
    }
}

/// A producer and its pending records, which complete in sequence order within each partition.
struct Publisher {
    producer: Producer,
    index: usize,
    topic: String,
    partitions: NonZeroU32,
    /// Records without a key go to one partition until they fill a batch.
    records_per_batch: u64,
    pending: BTreeMap<i32, VecDeque<PendingRecord>>,
    load: SharedLoad,
}

/// A record without an outcome.
struct PendingRecord {
    sequence: u64,
    delivery: Delivery,
}

/// Publishes due records until the load stops and every record has an outcome.
pub async fn publish(
    mut client: Client,
    settings: ProducerSettings,
    index: usize,
    topic: String,
    load: SharedLoad,
) -> Result<(), Error> {
    client.topic(&topic).await?;
    let partitions = client.metadata().partition_count(&topic);
    let record_bytes = load.borrow().record_format.record_bytes();
    let mut publisher = Publisher {
        partitions: partitions.ok_or_else(|| Error::new("the topic has no partitions"))?,
        producer: Producer::start(client, settings),
        index,
        topic,
        records_per_batch: (settings.batch_bytes_max / record_bytes).max(1) as u64,
        pending: BTreeMap::new(),
        load: Rc::clone(&load),
    };
    let timer = PreciseTimer::new()?;
    let phase_started = Rc::clone(&load.borrow().phase_started);
    loop {
        let Enqueued { records, is_full } = publisher.enqueue_due().await?;
        poll_fn(|context| {
            publisher.poll_outcomes(context);
            Poll::Ready(())
        })
        .await;
        if load.borrow().stop_producers && publisher.pending.is_empty() {
            let mut load = load.borrow_mut();
            for (code, count) in publisher.producer.error_counts() {
                *load.produce_errors.entry(code.name()).or_default() += count;
            }
            load.lost_responses += publisher.producer.lost_responses();
            return Ok(());
        }
        if records == BURST_RECORDS {
            tokio::task::yield_now().await;
            continue;
        }
        let now = Instant::now();
        // With a full buffer, only a response allows progress.
        let due = if !is_full {
            load.borrow().next_due_time(index)
        } else {
            None
        };
        let wake = due.map_or(now + SLEEP_MAX, |at| {
            at.clamp(now + SLEEP_MIN, now + SLEEP_MAX)
        });
        tokio::select! {
            result = sleep_or_wake(timer.sleep_until(wake)) => result?,
            () = phase_started.notified() => {}
        }
    }
}

/// The result of [`Publisher::enqueue_due`].
struct Enqueued {
    records: usize,
    /// Whether the producer's buffer is full.
    is_full: bool,
}

impl Publisher {
    /// Enqueues the due records that fit in the producer's buffer.
    async fn enqueue_due(&mut self) -> Result<Enqueued, Error> {
        let now = Instant::now();
        let mut value = Vec::new();
        for records in 0..BURST_RECORDS {
            let next = self
                .load
                .borrow()
                .next_due_record(self.index, now, &mut value);
            let Some(sequence) = next else {
                let is_full = false;
                return Ok(Enqueued { records, is_full });
            };
            let key = self
                .load
                .borrow()
                .record_format
                .key(self.index as u32, sequence);
            let partition = self.partition_of(sequence, key.as_ref());
            let record = ProducerRecord {
                partition: Some(partition),
                key: key.as_ref().map(<[u8; 8]>::as_slice),
                value: Some(&value),
                ..ProducerRecord::to(&self.topic)
            };
            let delivery = match self.producer.try_enqueue(&record) {
                Ok(delivery) => delivery,
                Err(EnqueueError::BufferFull { .. }) => {
                    let is_full = true;
                    return Ok(Enqueued { records, is_full });
                }
                // `enqueue` fetches the topic metadata, which the first record needs.
                Err(EnqueueError::UnknownTopic) => match self.producer.enqueue(&record).await {
                    Ok(delivery) => delivery,
                    Err(error) => {
                        self.load.borrow_mut().record_error(error.to_string(), 0);
                        let is_full = true;
                        return Ok(Enqueued { records, is_full });
                    }
                },
                Err(rejection) => return Err(Error::new(rejection.to_string())),
            };
            self.load.borrow_mut().delivery.next_sequence(self.index);
            let pending = self.pending.entry(partition).or_default();
            pending.push_back(PendingRecord { sequence, delivery });
        }
        Ok(Enqueued {
            records: BURST_RECORDS,
            is_full: false,
        })
    }

    fn partition_of(&self, sequence: u64, key: Option<&[u8; 8]>) -> i32 {
        let partition = match key {
            Some(key) => partition_for_key(key, self.partitions),
            None => {
                let batch = sequence / self.records_per_batch + self.index as u64;
                (batch % u64::from(self.partitions.get())) as u32
            }
        };
        i32::try_from(partition).unwrap_or(i32::MAX)
    }

    /// Records completed deliveries and registers the task's waker with the next pending delivery
    /// of each partition.
    fn poll_outcomes(&mut self, context: &mut Context<'_>) {
        let now = Instant::now();
        for pending in self.pending.values_mut() {
            while let Some(PendingRecord { sequence, delivery }) = pending.front_mut()
                && let Poll::Ready(outcome) = pin!(delivery).poll(context)
            {
                let mut load = self.load.borrow_mut();
                load.record_outcome(self.index, *sequence, outcome, now);
                pending.pop_front();
            }
        }
        self.pending.retain(|_, pending| !pending.is_empty());
    }
}

/// Completes when `sleep` does, or earlier if a completed delivery wakes the task.
async fn sleep_or_wake(sleep: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let mut sleep = pin!(sleep);
    let mut is_asleep = false;
    poll_fn(|context| match sleep.as_mut().poll(context) {
        Poll::Pending if std::mem::replace(&mut is_asleep, true) => Poll::Ready(Ok(())),
        polled => polled,
    })
    .await
}

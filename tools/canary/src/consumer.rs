//! Consumes in the group, stores the results, and then commits.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use corelog_client::core::{ConsumedRecords, ConsumerSettings, FetchError, GroupSettings, StartAt};
use corelog_client::tokio::{Client, Consumer};
use corelog_client::transport::ClientError;
use corelog_tools::Error;

use super::finding::Finding;
use super::ledger::Key;
use super::message::{self, Message};
use super::{Canary, wall_us};

/// After a crash, the canary's next process waits this long for its partitions.
const SESSION_TIMEOUT_MS: i32 = 6_000;
const POLL_WAIT_MS: u64 = 250;
/// A backlog is processed in transactions of this many batches.
const BATCHES_PER_COMMIT_MAX: usize = 1_000;
/// A shorter stall, such as the rebalance at every start, is not worth a warning.
const STALL_WARNING_AFTER: Duration = Duration::from_secs(10);
const ERROR_BACKOFF: Duration = Duration::from_millis(250);

struct Delivery {
    key: Key,
    offset: i64,
    sent_us: i64,
    received_us: i64,
}

pub struct GroupMember<'a> {
    canary: &'a Canary<'a>,
    consumer: Consumer,
    /// Whether records were delivered since the last successful commit.
    needs_commit: bool,
}

impl<'a> GroupMember<'a> {
    pub fn new(canary: &'a Canary<'a>, client: Client) -> Self {
        let settings = ConsumerSettings {
            buffered_bytes_max: 1 << 20,
            partition_bytes_max: 256 << 10,
            load_payloads: false,
            ..ConsumerSettings::default()
        };
        let group = GroupSettings {
            session_timeout_ms: SESSION_TIMEOUT_MS,
            heartbeat_interval_ms: 1_000,
            metadata_max_age_ms: 2_000,
            ..GroupSettings::new(&canary.options.group, &[&canary.options.topic])
        };
        let mut consumer = Consumer::new(client, settings);
        consumer.join(group, StartAt::Earliest);
        Self {
            canary,
            consumer,
            needs_commit: false,
        }
    }

    /// Returns only if the state directory fails.
    pub async fn run(&mut self) -> Result<Infallible, Error> {
        let mut unstalled_at = Instant::now();
        loop {
            let mut deliveries = Vec::new();
            let polled = self.poll(&mut deliveries).await;
            // The positions are past these records even if the poll has failed.
            let measured = self.process(deliveries).await?;
            if let Err(error) = polled {
                self.recover(&error).await;
            } else if self.canary.needs_rewind.take() {
                // If the group has lost a commit, the member resumes before it and reports that.
                self.consumer.rewind();
            } else if self.needs_commit {
                self.commit(&measured).await;
            }
            match self.consumer.stall_reason() {
                None => unstalled_at = Instant::now(),
                Some(_) if unstalled_at.elapsed() < STALL_WARNING_AFTER => {}
                Some(reason) => self.canary.warn("consume", &reason),
            }
        }
    }

    pub async fn leave(&mut self) {
        // If this fails, the session expires instead.
        let _ = tokio::time::timeout(Duration::from_secs(2), self.consumer.leave()).await;
    }

    /// Waits for one batch, and adds those that are already buffered.
    async fn poll(&mut self, deliveries: &mut Vec<Delivery>) -> Result<(), ClientError> {
        for index in 0..BATCHES_PER_COMMIT_MAX {
            let wait_ms = if index == 0 { POLL_WAIT_MS } else { 0 };
            let Some(batch) = self.consumer.next(wait_ms).await? else {
                break;
            };
            self.needs_commit = true;
            self.add(&batch, deliveries);
        }
        Ok(())
    }

    fn add(&self, batch: &ConsumedRecords, deliveries: &mut Vec<Delivery>) {
        for record in &batch.records {
            let offset = record.offset(&batch.header);
            self.check_position(batch.partition, offset);
            let parsed = message::parse(self.canary.id, record);
            if let Some(Message { key, sent_us }) = parsed
                && key.partition == batch.partition
            {
                deliveries.push(Delivery {
                    key,
                    offset,
                    sent_us,
                    received_us: wall_us(),
                });
            }
        }
    }

    fn check_position(&self, partition: i32, offset: i64) {
        let lost = (self.canary.ledger.borrow_mut()).check_position(partition, offset);
        if let Some(committed) = lost {
            let detail = format!("partition {partition} resumed at {offset}, not at {committed}");
            self.canary.report(Finding::CommitLost, 1, &detail);
        }
    }

    /// Stores the results. Returns the first deliveries of the messages that this process has published,
    /// because the latencies of older ones would measure the downtime of the canary.
    async fn process(&mut self, deliveries: Vec<Delivery>) -> Result<Vec<Delivery>, Error> {
        let canary = self.canary;
        let started = Instant::now();
        let mut measured = Vec::new();
        if deliveries.is_empty() {
            return Ok(measured);
        }
        let messages = deliveries
            .iter()
            .map(|delivery| (delivery.key, delivery.offset))
            .collect();
        let existing = canary.state.process(messages).await?;
        let elapsed = started.elapsed();
        for (delivery, existing) in deliveries.into_iter().zip(existing) {
            if !canary.ledger.borrow_mut().on_processed(delivery.key) {
                continue;
            }
            // The reconciliation counts a copy at another offset.
            if existing == Some(delivery.offset) {
                canary.metrics.count_finding(Finding::Redelivered, 1);
            } else if existing.is_none() && delivery.sent_us >= canary.started_us {
                let broker = canary.leader(delivery.key.partition);
                let latency = between(delivery.sent_us, delivery.received_us);
                canary.metrics.observe("deliver", broker, latency);
                canary.metrics.observe("process", broker, elapsed);
                measured.push(delivery);
            }
        }
        Ok(measured)
    }

    async fn commit(&mut self, measured: &[Delivery]) {
        let canary = self.canary;
        let started = Instant::now();
        let positions = self.consumer.positions();
        let positions: Vec<(i32, i64)> = positions.map(|(_, index, next)| (index, next)).collect();
        for &(partition, offset) in &positions {
            self.check_position(partition, offset);
        }
        if let Err(error) = self.consumer.commit().await {
            return canary.on_error("commit", &error);
        }
        self.needs_commit = false;
        canary.has_committed.set(true);
        for &(partition, offset) in &positions {
            canary.ledger.borrow_mut().set_committed(partition, offset);
        }
        for delivery in measured {
            let broker = canary.leader(delivery.key.partition);
            canary.metrics.observe("commit", broker, started.elapsed());
            let latency = between(delivery.sent_us, wall_us());
            canary.metrics.observe("end_to_end", broker, latency);
        }
    }

    async fn recover(&mut self, error: &ClientError) {
        self.canary.on_error("consume", error);
        match error {
            // Starting over skips nothing. The reconciliation decides whether records were lost.
            ClientError::Fetch(FetchError::OutOfRange { partition, .. }) => {
                let topic = &self.canary.options.topic;
                // A partition that is no longer assigned needs no seek.
                let _ = self.consumer.seek(topic, *partition, StartAt::Earliest);
                self.canary.ledger.borrow_mut().set_committed(*partition, 0);
                return;
            }
            // The partition has stopped until it is assigned again.
            ClientError::Fetch(_) => self.consumer.rewind(),
            _ => {}
        }
        tokio::time::sleep(ERROR_BACKOFF).await;
    }
}

fn between(start_us: i64, end_us: i64) -> Duration {
    Duration::from_micros(u64::try_from(end_us.saturating_sub(start_us)).unwrap_or(0))
}

//! The consumer of a scenario, which checks every record, commits its offsets and may have a limited capacity.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::Style;
use corelog_client::admin::AdminClient;
use corelog_client::core::{
    ConsumedRecords, ConsumerSettings, FetchError, GroupError, GroupSettings, StartAt,
};
use corelog_client::tokio::Consumer;
use corelog_client::transport::ClientError;
use corelog_tools::Error;
use tokio::time::{sleep, timeout};

use super::http;
use super::load::Context;
use crate::schedule::Slot;

const POLL_TIMEOUT_MS: u64 = 100;
/// Members learn of a rebalance from their heartbeats.
const HEARTBEAT_INTERVAL_MS: u64 = 500;
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// A crash should find a commit in flight.
const VARIED_COMMIT_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Small responses keep the producers on the same thread punctual.
const FETCH_BYTES_MAX: i32 = 4 << 20;
const PARTITION_BYTES_MAX: i32 = 1 << 20;
/// How long a fetch waits for the group's `fetch_bytes_min`.
const FETCH_WAIT_MS: i32 = 20;
/// Records that are checked before the other tasks of the thread run.
const BURST_RECORDS: usize = 128;
/// How far a member may run ahead of its capacity, which absorbs the waits for fetches.
const CAPACITY_LEAD: Duration = Duration::from_millis(250);
/// Maximum sleep of a member at its capacity, so that it commits and notices the next phase in time.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// Longer than any run.
const PROCESSING_S_MAX: f64 = 365.0 * 86_400.0;

pub struct Member {
    context: Rc<Context>,
    group: usize,
    consumer: Consumer,
    has_received: bool,
    /// The group's limit in records per second, and when the member will have processed what it received under it.
    capacity: Option<(f64, Instant)>,
}

async fn new_consumer(context: &Context, group: usize) -> Result<Consumer, Error> {
    let load = &context.load;
    let client = context.worker.connect(&load.topic).await?;
    let mut settings = ConsumerSettings {
        fetch_bytes_max: FETCH_BYTES_MAX,
        partition_bytes_max: PARTITION_BYTES_MAX,
        ..ConsumerSettings::default()
    };
    if let Some(bytes) = load.scenario.groups[group].fetch_bytes_min {
        settings.min_bytes = bytes;
        settings.max_wait_ms = FETCH_WAIT_MS;
    }
    if load.scenario.load.style == Style::Varied {
        // Joining a group would take longer than the time between two crashes.
        settings.retry_backoff_ms = 10;
        settings.retry_backoff_ms_max = 50;
        let mut consumer = Consumer::new(client, settings);
        consumer
            .assign_topic(&load.topic, StartAt::Earliest)
            .await?;
        return Ok(consumer);
    }
    // If a log loses records, the member continues with what is left, and the ledger shows the loss.
    settings.reset_to = Some(StartAt::Earliest);
    let mut consumer = Consumer::new(client, settings);
    let membership = GroupSettings {
        commit_before_rebalance: true,
        heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
        ..GroupSettings::new(&load.group_name(group), &[&load.topic])
    };
    consumer.join(membership, StartAt::Earliest);
    Ok(consumer)
}

impl Member {
    pub async fn connect(context: Rc<Context>, group: usize) -> Result<Self, Error> {
        Ok(Self {
            consumer: new_consumer(&context, group).await?,
            context,
            group,
            has_received: false,
            capacity: None,
        })
    }

    /// Consumes until the run finishes.
    pub async fn run(mut self) -> Result<(), Error> {
        let context = Rc::clone(&self.context);
        tokio::select! {
            never = self.consume_and_rejoin() => match never {},
            () = context.worker.signals.finishing.until_requested() => {}
        }
        let _ = timeout(LEAVE_TIMEOUT, self.consumer.leave()).await;
        Ok(())
    }

    /// After an error, resumes from the group's committed offsets as an application would.
    async fn consume_and_rejoin(&mut self) -> Infallible {
        loop {
            let Err(error) = self.consume().await;
            // A test kills its brokers, which explains every error but these.
            let is_fault_of_log = matches!(
                error,
                ClientError::Fetch(FetchError::OutOfRange { .. } | FetchError::Batch { .. })
            );
            if is_fault_of_log || !self.context.load.is_test() {
                let message = format!("consumer failed: {error}");
                self.context.worker.sample().record_error(message, 0);
            }
            // Leaving lets the group reassign the partitions at once.
            let _ = timeout(LEAVE_TIMEOUT, self.consumer.leave()).await;
            self.consumer = loop {
                sleep(RETRY_DELAY).await;
                if let Ok(consumer) = new_consumer(&self.context, self.group).await {
                    break consumer;
                }
            };
        }
    }

    async fn consume(&mut self) -> Result<Infallible, ClientError> {
        let context = Rc::clone(&self.context);
        let admin = match context.load.scenario.load.style {
            Style::Varied => context.load.admin.as_ref(),
            Style::Application | Style::Probe => None,
        };
        let commit_interval = admin.map_or(COMMIT_INTERVAL, |_| VARIED_COMMIT_INTERVAL);
        let mut committed_at = Instant::now();
        let mut burst = 0;
        loop {
            if let Some(delay) = self.throttle_delay() {
                sleep(delay.min(SLEEP_MAX)).await;
            } else if let Some(batch) = self.consumer.next(POLL_TIMEOUT_MS).await? {
                self.check(&batch);
                self.charge(batch.records.len());
                burst += batch.records.len();
            }
            // Without yielding, buffered records would starve the producers on this thread.
            if burst >= BURST_RECORDS {
                burst = 0;
                tokio::task::yield_now().await;
            }
            if committed_at.elapsed() >= commit_interval {
                match admin {
                    Some(admin) => self.commit_over_http(admin).await,
                    None => self.commit().await?,
                }
                committed_at = Instant::now();
            }
        }
    }

    async fn commit(&mut self) -> Result<(), ClientError> {
        match self.consumer.commit().await {
            // The group has rebalanced. The member rejoins and commits at the next interval.
            Err(ClientError::Group(GroupError::StaleGeneration { .. })) => {
                self.context.worker.sample().group(self.group).stale_commits += 1;
                Ok(())
            }
            result => result,
        }
    }

    async fn commit_over_http(&self, admin: &AdminClient) {
        let Context { load, worker, .. } = &*self.context;
        // A consumer that has started over must not move the committed offsets back.
        let offsets: BTreeMap<i32, i64> = self.context.reads[self.group].borrow().ends().collect();
        if offsets.is_empty() {
            return;
        }
        match http::commit(admin, &load.group_name(self.group), &load.topic, &offsets).await {
            Ok(true) => worker.sample().group(self.group).committed = offsets,
            Ok(false) => {}
            Err(message) => worker.sample().record_error(message, 0),
        }
    }

    /// How long the member must pause to stay within its capacity.
    fn throttle_delay(&mut self) -> Option<Duration> {
        let timetable = self.context.worker.signals.timetable.borrow();
        let limit = timetable.read_limit(self.group);
        if limit != self.capacity.map(|(limit, _)| limit) {
            self.capacity = limit.map(|limit| (limit, Instant::now()));
        }
        let (_, busy_until) = self.capacity?;
        busy_until.checked_duration_since(Instant::now() + CAPACITY_LEAD)
    }

    /// Accounts for the time to process records. The group's capacity is divided by partition.
    fn charge(&mut self, records: usize) {
        if let Some((limit, busy_until)) = &mut self.capacity {
            let partitions = f64::from(self.context.load.scenario.topic.partitions);
            let share = self.consumer.positions().count().max(1) as f64 / partitions;
            let seconds = (records as f64 / (*limit * share)).min(PROCESSING_S_MAX);
            let duration = Duration::try_from_secs_f64(seconds).unwrap_or_default();
            *busy_until = (*busy_until).max(Instant::now()) + duration;
        }
    }

    fn check(&mut self, batch: &ConsumedRecords) {
        let context = &*self.context;
        let signals = &context.worker.signals;
        let now_s = signals.now_s();
        let timetable = signals.timetable.borrow();
        let mut recorder = context.reads[self.group].borrow_mut();
        let sample = &mut *context.worker.sample();
        let group = sample.groups.entry(self.group).or_default();
        group.consumed += batch.records.len() as u64;
        let position = group.positions.entry(batch.partition).or_default();
        *position = batch.next_offset.max(*position);
        if !std::mem::replace(&mut self.has_received, true) {
            group.active_members += 1;
        }
        let ledger = &mut sample.ledger;
        context.format.check(batch, &mut recorder, ledger, |id| {
            let slot = Slot::from_sequence(id.sequence);
            if context.is_local(id.producer)
                && let Some(due_s) = timetable.due_s(id.producer, slot)
            {
                let latencies = group.end_to_end.entry(slot.phase).or_default();
                latencies.record(((now_s - due_s) * 1e6) as u64);
            }
        });
        // A test audits the log while its consumers are running.
        if context.load.is_test() {
            recorder.flush(ledger);
        }
    }
}

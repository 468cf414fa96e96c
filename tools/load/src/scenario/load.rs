//! State shared by the producers and consumers of a scenario, which all run on one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use corelog_analysis::scenario::{LatencySummary, Scenario};
use corelog_client::core::{ConsumedRecords, PublishError, Receipt};
use corelog_tuning::Latencies;
use corelog_tuning::workload::{
    DeliveryResult, DeliveryTracker, ReadOutcome, RecordGenerator, RecordPosition,
};
use tokio::sync::Notify;

use super::retention::Retention;
use crate::schedule::Schedule;

/// Maximum distinct error messages per phase. Further errors are counted under `others`.
const ERRORS_MAX: usize = 20;

/// A shared handle to the [`Load`].
pub type SharedLoad = Rc<RefCell<Load>>;

/// Tracks the scheduled, published and consumed records of a scenario.
#[derive(Debug)]
pub struct Load {
    pub(super) record_format: RecordGenerator,
    pub(super) delivery: DeliveryTracker,
    pub(super) retention: Option<Retention>,
    gaps: Vec<Gap>,
    pub(super) phases: Vec<PhaseStats>,
    /// Wakes idle producers when a phase starts.
    pub(super) phase_started: Rc<Notify>,
    started_at: Instant,
    schedules: Vec<Schedule>,
    rate_limits: Vec<Option<RateLimit>>,
    /// Records that have been acknowledged or have failed.
    completed: u64,
    /// Consumers that have received records.
    pub(super) active_consumers: u32,
    /// Offset commits that failed because the group had rebalanced.
    pub stale_commits: u64,
    /// The errors that the exited producers received, including retried ones, by the name of the code.
    pub produce_errors: BTreeMap<&'static str, u64>,
    /// The batches of the exited producers that got no response.
    pub lost_responses: u64,
    /// When set, producers send the records that are due and exit.
    pub(super) stop_producers: bool,
    /// When set, consumers exit.
    pub(super) stop_consumers: bool,
}

/// Offsets that a group skipped, and when it did.
#[derive(Debug)]
struct Gap {
    group: usize,
    partition: usize,
    offsets: Range<i64>,
    at_s: f64,
}

/// The consumption rate limit of a group.
#[derive(Clone, Copy, Debug)]
struct RateLimit {
    since: Instant,
    records_before: u64,
    records_per_s: f64,
}

/// The statistics of one phase.
#[derive(Debug)]
pub struct PhaseStats {
    pub acknowledged: u64,
    pub ack_latency: Latencies,
    pub groups: Vec<GroupStats>,
    pub errors: BTreeMap<String, u64>,
}

/// The statistics of one group in one phase.
#[derive(Clone, Debug, Default)]
pub struct GroupStats {
    pub records: u64,
    pub end_to_end_latency: Latencies,
    pub backlog_max: u64,
}

impl PhaseStats {
    fn new(groups: usize) -> Self {
        Self {
            acknowledged: 0,
            ack_latency: Latencies::new(),
            groups: vec![GroupStats::default(); groups],
            errors: BTreeMap::new(),
        }
    }

    fn record_error(&mut self, message: String, records: u64) {
        let is_full = self.errors.len() >= ERRORS_MAX && !self.errors.contains_key(&message);
        let message = if is_full {
            "others".to_owned()
        } else {
            message
        };
        *self.errors.entry(message).or_default() += records;
    }
}

impl Load {
    /// Creates the state with no records scheduled.
    pub fn new(scenario: &Scenario) -> Self {
        let load = &scenario.load;
        let producers = load.producers;
        let groups = scenario.groups.len();
        let record_bytes = usize::try_from(load.record_bytes).unwrap_or(usize::MAX);
        Self {
            record_format: RecordGenerator::new(record_bytes, load.keys, load.hot_key_share),
            delivery: DeliveryTracker::new(
                producers as usize,
                scenario.topic.partitions as usize,
                groups,
            ),
            retention: Retention::for_topic(&scenario.topic),
            gaps: Vec::new(),
            phases: Vec::new(),
            phase_started: Rc::default(),
            started_at: Instant::now(),
            schedules: (0..producers)
                .map(|index| Schedule::new(index, producers))
                .collect(),
            rate_limits: vec![None; groups],
            completed: 0,
            active_consumers: 0,
            stale_commits: 0,
            produce_errors: BTreeMap::new(),
            lost_responses: 0,
            stop_producers: false,
            stop_consumers: false,
        }
    }

    /// Starts a phase in which the first `producers` producers share `records_per_s`. `None` means
    /// unlimited.
    pub fn begin_phase(&mut self, records_per_s: Option<f64>, producers: u32) {
        let phase = self.phases.len();
        let at_s = self.started_at.elapsed().as_secs_f64();
        self.phases.push(PhaseStats::new(self.rate_limits.len()));
        for (index, schedule) in self.schedules.iter_mut().enumerate() {
            let producer_rate = if index < producers as usize {
                records_per_s.map(|rate| rate / f64::from(producers))
            } else {
                Some(0.0)
            };
            schedule.set_rate(phase, at_s, producer_rate, self.delivery.sent(index));
        }
        self.phase_started.notify_waiters();
    }

    /// Limits a group to `records_per_s` from now on. `None` means unlimited.
    pub(super) fn set_rate_limit(&mut self, group: usize, records_per_s: Option<f64>) {
        let limit = records_per_s.map(|records_per_s| RateLimit {
            since: Instant::now(),
            records_before: self.delivery.records_read(group),
            records_per_s,
        });
        if let Some(slot) = self.rate_limits.get_mut(group) {
            *slot = limit;
        }
    }

    /// How long a group must pause to stay within its rate limit.
    pub(super) fn throttle_delay(&self, group: usize, now: Instant) -> Option<Duration> {
        let limit = self.rate_limits.get(group).copied().flatten()?;
        let read = self.delivery.records_read(group) - limit.records_before;
        let at = add_seconds(limit.since, read as f64 / limit.records_per_s);
        (at > now).then(|| at - now)
    }

    /// If a producer's next record is due by `now`, writes it to `value` and returns its sequence
    /// number.
    pub(super) fn next_due_record(
        &self,
        producer: usize,
        now: Instant,
        value: &mut Vec<u8>,
    ) -> Option<u64> {
        let sequence = self.delivery.sent(producer);
        if sequence >= self.schedules.get(producer)?.due_by(self.elapsed_s(now)) {
            return None;
        }
        self.record_format.write(producer as u32, sequence, value);
        Some(sequence)
    }

    /// The time at which a producer's next record is due.
    pub(super) fn next_due_time(&self, producer: usize) -> Option<Instant> {
        let next = self.delivery.sent(producer);
        let due = self.schedules.get(producer)?.send_time(next)?;
        Some(add_seconds(self.started_at, due.at_s))
    }

    /// The number of acknowledged records.
    pub fn acknowledged(&self) -> u64 {
        self.delivery.acknowledged()
    }

    /// The errors of each phase, with the number of records that they affected. Those of consumers
    /// affect none.
    pub fn errors(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.phases.iter().flat_map(|phase| &phase.errors)
    }

    /// The number of enqueued records that have no outcome yet.
    pub fn pending_records(&self) -> u64 {
        let producers = 0..self.schedules.len();
        let enqueued: u64 = producers.map(|index| self.delivery.sent(index)).sum();
        enqueued.saturating_sub(self.completed)
    }

    /// Records the acknowledgment or failure of a record.
    pub(super) fn record_outcome(
        &mut self,
        producer: usize,
        sequence: u64,
        outcome: Result<Receipt, PublishError>,
        now: Instant,
    ) {
        self.completed += 1;
        let receipt = match outcome {
            Ok(receipt) => receipt,
            Err(error) => return self.record_error(error.to_string(), 1),
        };
        let now_s = self.elapsed_s(now);
        if let (Some(retention), Some(offset)) = (&mut self.retention, receipt.offset) {
            let due = self
                .schedules
                .get(producer)
                .and_then(|schedule| schedule.send_time(sequence));
            let scheduled_s = due.map_or(0.0, |due| due.at_s);
            retention.acknowledge(receipt.partition as usize, offset, scheduled_s, now_s);
        }
        self.delivery.acknowledge(producer, sequence);
        self.record_latency(producer, sequence, now, |phase| {
            Some(&mut phase.ack_latency)
        });
        if let Some(phase) = self.phases.last_mut() {
            phase.acknowledged += 1;
        }
    }

    /// Verifies and counts a batch that a group consumed.
    pub fn record_consumed(&mut self, group: usize, batch: &ConsumedRecords, now: Instant) {
        let partition = usize::try_from(batch.partition).unwrap_or(usize::MAX);
        let mut new_records = 0;
        for record in &batch.records {
            let value = record.value.as_deref().unwrap_or_default();
            let record_id = self.record_format.read(value).filter(|id| {
                let key = self.record_format.key(id.producer, id.sequence);
                key.as_ref().map(<[u8; 8]>::as_slice) == record.key.as_deref()
            });
            let offset = record.offset(&batch.header);
            let offsets = self.delivery.position(group, partition).unwrap_or(0)..offset;
            if !offsets.is_empty() {
                let at_s = self.elapsed_s(now);
                self.gaps.push(Gap {
                    group,
                    partition,
                    offsets,
                    at_s,
                });
            }
            let seen =
                self.delivery
                    .record_read(group, RecordPosition { partition, offset }, record_id);
            if let (ReadOutcome::New | ReadOutcome::OutOfOrder, Some(id)) = (seen, record_id) {
                new_records += 1;
                self.record_latency(id.producer as usize, id.sequence, now, |phase| {
                    phase
                        .groups
                        .get_mut(group)
                        .map(|stats| &mut stats.end_to_end_latency)
                });
            }
        }
        let phase = self.phases.last_mut();
        if let Some(stats) = phase.and_then(|phase| phase.groups.get_mut(group)) {
            stats.records += new_records;
        }
    }

    /// The result of a group. Records that expired before it read them are counted separately from
    /// missing ones.
    pub fn group_result(&self, group: usize) -> DeliveryResult {
        let mut result = self.delivery.summarize(group);
        if let Some(retention) = &self.retention {
            let gaps = self.gaps.iter().filter(|gap| gap.group == group);
            let skipped =
                gaps.map(|gap| retention.expired(gap.partition, gap.offsets.clone(), gap.at_s));
            let not_reached = (0..).map_while(|partition| {
                let position = self.delivery.position(group, partition)?;
                Some(retention.expired(partition, position..i64::MAX, f64::INFINITY))
            });
            result.expired = result.unread.min(skipped.chain(not_reached).sum());
            result.unread -= result.expired;
        }
        result
    }

    /// Counts an error in the current phase.
    pub(super) fn record_error(&mut self, message: String, records: u64) {
        if let Some(phase) = self.phases.last_mut() {
            phase.record_error(message, records);
        }
    }

    /// Samples the lag of every group and returns the largest, in records.
    pub(super) fn sample_backlogs(&mut self) -> u64 {
        let Some(phase) = self.phases.last_mut() else {
            return 0;
        };
        let mut backlog_max = 0;
        for (group, stats) in phase.groups.iter_mut().enumerate() {
            let backlog = self.delivery.backlog(group);
            stats.backlog_max = stats.backlog_max.max(backlog);
            backlog_max = backlog_max.max(backlog);
        }
        backlog_max
    }

    /// The acknowledgment latency of the current phase so far.
    pub fn current_ack_latency(&self) -> LatencySummary {
        let phase = self.phases.last();
        phase.map_or_else(LatencySummary::default, |phase| {
            LatencySummary::from_latencies(&phase.ack_latency)
        })
    }

    /// Seconds from the start of the run until `now`.
    pub(super) fn elapsed_s(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.started_at).as_secs_f64()
    }

    /// Records the time since a record was due, in the phase that scheduled it.
    fn record_latency(
        &mut self,
        producer: usize,
        sequence: u64,
        now: Instant,
        select_histogram: impl FnOnce(&mut PhaseStats) -> Option<&mut Latencies>,
    ) {
        let now_s = self.elapsed_s(now);
        let schedule = self.schedules.get(producer);
        let Some(due) = schedule.and_then(|schedule| schedule.send_time(sequence)) else {
            return;
        };
        if let Some(latencies) = self.phases.get_mut(due.phase).and_then(select_histogram) {
            latencies.record(((now_s - due.at_s) * 1e6).max(0.0) as u64);
        }
    }
}

/// Adds `seconds`, capped at one year, which is longer than any run.
fn add_seconds(since: Instant, seconds: f64) -> Instant {
    since + Duration::from_secs_f64(seconds.clamp(0.0, 365.0 * 86_400.0))
}
